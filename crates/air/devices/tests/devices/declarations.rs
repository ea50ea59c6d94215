//! Tests how a declaration follows the columns of a table.

use arrow::datatypes::{DataType, TimeUnit};
use overlay_core::TableSchema;
use overlay_core::declaration::{Declaration, Number, SitesTable, Term, VALUES_MAX};
use overlay_core::table::{ColumnDef, ColumnRole, Granularity, TableDefinition, dictionary_type};
use overlay_devices::declare::{extension, undeclared_column};
use overlay_devices::instrument::Instrument;
use overlay_devices::{Columns, Mapping};

/// Returns a table with a time, the site, and these fields.
fn table(current: Option<&Declaration>, fields: &str) -> TableSchema {
    let time = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    let mut columns = vec![
        ColumnDef::new("time", time, ColumnRole::Time),
        ColumnDef::new("sensor", dictionary_type(), ColumnRole::Tag),
    ];
    for name in fields.split(' ') {
        let data_type = if name == "site_status" { DataType::Utf8 } else { DataType::Float64 };
        columns.push(ColumnDef::new(name, data_type, ColumnRole::Field));
    }
    let definition = TableDefinition {
        columns,
        series_key: vec![1],
        has_unique_key: true,
        granularity: Some(Granularity::Month),
        declaration: current.cloned().map(Box::new),
        ..TableDefinition::default()
    };
    TableSchema::new(definition).unwrap()
}

fn written(fields: &str) -> Columns {
    let mut instrument = Instrument::default();
    fields.split(' ').for_each(|field| instrument.note_key(field));
    instrument.columns(None)
}

/// Returns the next declaration of a table whose fields are all written by devices.
fn next(current: Option<&Declaration>, fields: &str) -> Option<Declaration> {
    Some(extension(&table(current, fields), &written(fields), None)?.declaration)
}

/// Lists the values, with `|` after a channel and `*` after a corrected value.
fn summary(declaration: &Declaration) -> String {
    let mut names = Vec::new();
    for value in &declaration.values {
        let channel = if value.checks.is_channel { "|" } else { "" };
        let correction = if value.checks.correction.is_some() { "*" } else { "" };
        names.push(format!("{}{channel}{correction}", value.column));
    }
    names.join(" ")
}

#[test]
fn mixed_devices_share_a_declaration() {
    let first = next(None, "humidity pm25_atm").unwrap();
    assert_eq!(summary(&first), "humidity pm25_atm*");
    let fields = "humidity pm25_atm latitude longitude pm25_atm_a pm25_atm_b site_status pm25 unknown";
    let second = next(Some(&first), fields).unwrap();
    assert_eq!(summary(&second), "humidity pm25_atm_a|* pm25_atm_b|* pm25 pm25_atm*");
    assert_eq!(second.longitude.as_deref(), Some("longitude"));
    assert_eq!(next(Some(&second), fields), None);
}

#[test]
fn correction_and_channels_do_not_wait_for_other_devices() {
    let first = extension(&table(None, "pm25_atm_a"), &written("pm25_atm_a"), None).unwrap();
    assert_eq!(summary(&first.declaration), "pm25_atm_a|* pm25_atm_b|* humidity");
    assert_eq!(first.missing_columns, ["pm25_atm_b", "humidity"]);
}

#[test]
fn every_pair_is_checked_in_any_order_of_arrival() {
    let all = "humidity pm25_a pm25_b pm25_atm_a pm25_atm_b";
    let expected = next(None, all).unwrap();
    assert_eq!(summary(&expected), "humidity pm25_a| pm25_b| pm25_atm_a|* pm25_atm_b|*");
    for first in ["humidity pm25_a pm25_b", "humidity pm25_atm_a pm25_atm_b"] {
        assert_eq!(next(next(None, first).as_ref(), all).unwrap(), expected);
    }
    let mut of_earlier_release = expected.clone();
    of_earlier_release.values[3..].iter_mut().for_each(|value| value.checks.is_channel = false);
    assert_eq!(next(Some(&of_earlier_release), all).unwrap(), expected);
}

#[test]
fn changes_of_a_user_are_kept() {
    let fields = "humidity latitude longitude temperature pm25_atm";
    let mut changed = next(None, fields).unwrap();
    changed.values.retain(|value| value.column != "temperature");
    changed.values[0].checks.range = Some([Number(5.0), Number(95.0)]);
    changed.values[1].checks.correction = None;
    changed.removed.extend(["temperature", "latitude"].map(str::to_owned));
    changed.latitude = None;
    changed.longitude = None;
    changed.interval_s = Some(120);
    assert_eq!(next(Some(&changed), fields), None);

    let mut extended = next(Some(&changed), &format!("{fields} co2")).unwrap();
    assert_eq!(extended.values.pop().unwrap().column, "co2");
    assert_eq!(extended, changed);
}

#[test]
fn removed_last_value_does_not_return() {
    let mut changed = next(None, "pm25 temperature").unwrap();
    let last = changed.values.pop().unwrap();
    changed.removed.insert(last.column);
    assert_eq!(next(Some(&changed), "pm25 temperature"), None);
}

#[test]
fn first_uncorrected_column_brings_in_an_undeclared_humidity() {
    let mut own = next(None, "humidity pm25").unwrap();
    own.values.retain(|value| value.column == "pm25");
    let table = table(Some(&own), "humidity pm25 pm25_atm");
    assert_eq!(extension(&table, &written("pm25"), None), None);
    assert_eq!(summary(&extension(&table, &written("pm25_atm"), None).unwrap().declaration), "pm25 pm25_atm* humidity");
}

#[test]
fn other_declarations_are_left_alone() {
    let own = next(None, "pm25").unwrap();
    let other_site = Declaration { site: Term::Constant("roof".to_owned()), ..own.clone() };
    let checked = Declaration { is_checked: true, ..own.clone() };
    assert_eq!(next(Some(&other_site), "pm25 pm10"), None);
    assert_eq!(next(Some(&checked), "pm25 pm10"), None);
    let sites = Some(SitesTable { table: "sites".to_owned(), site: "id".to_owned() });
    assert_eq!(next(Some(&Declaration { sites, ..own }), "pm25 latitude longitude site_status"), None);
    assert_eq!(next(None, "unknown"), None);
}

#[test]
fn columns_of_a_mapping_are_declared_up_to_the_limit() {
    let mut text = "name = 'many'\nusual = '.*'\n".to_owned();
    let mut fields = "pm25".to_owned();
    for index in 10..80 {
        text.push_str(&format!("columns.gas{index} = {{ parameter = 'GAS{index}', unit = 'PPB' }}\n"));
        fields.push_str(&format!(" gas{index}"));
    }
    let mapping = Mapping::parse(&text).unwrap();
    let full = extension(&table(None, &fields), &mapping.columns, None).unwrap().declaration;
    assert_eq!(full.values.len(), VALUES_MAX);
    assert_eq!(summary(&full).split(' ').next(), Some("pm25"));
    assert_eq!(full.values[63].parameter, Term::Constant("GAS72".to_owned()));
    assert_eq!(extension(&table(Some(&full), &fields), &mapping.columns, None), None);
}

/// Lists each value as `NAME=PARAMETER:UNIT`, followed by its expression.
fn meanings(declaration: &Declaration) -> Vec<String> {
    let mut meanings = Vec::new();
    for value in &declaration.values {
        let (Term::Constant(parameter), Some(Term::Constant(unit))) = (&value.parameter, &value.unit) else { panic!() };
        let expression = value.expression.as_deref().unwrap_or_default();
        meanings.push(format!("{}={parameter}:{unit} {expression}", value.column).trim().to_owned());
    }
    meanings.sort();
    meanings
}

#[test]
fn fields_have_the_meanings_of_keys() {
    let fields = "pm2_5_a pm2_5_b temp_f case_temp_f rh no2 o3_ppm indoor_co2 pm10_raw barometer";
    let expected =
        ["o3_ppm=OZONE:PPM", "pm2_5_a=PM2.5:UG/M3", "pm2_5_b=PM2.5:UG/M3", "rh=RHUM:PERCENT", "temp_f=TEMP:F"];
    assert_eq!(meanings(&next(None, fields).unwrap()), expected);
    let expected = ["pm100_env=PM10:UG/M3", "pm10_env=PM1:UG/M3"];
    assert_eq!(meanings(&next(None, "pm10_standard pm100_standard pm10_env pm100_env").unwrap()), expected);
}

#[test]
fn pm10_is_pm1_only_in_the_rows_that_have_pm100() {
    let expected = [
        "pm100=PM10:UG/M3",
        r#"pm10=PM10:UG/M3 CASE WHEN "pm100" IS NULL THEN "pm10" END"#,
        r#"pm10_as_pm1=PM1:UG/M3 CASE WHEN "pm100" IS NOT NULL THEN "pm10" END"#,
    ];
    for earlier in [None, next(None, "pm10"), next(None, "pm100")] {
        let declaration = next(earlier.as_ref(), "pm10 pm100").unwrap();
        assert_eq!(meanings(&declaration), expected);
        assert_eq!(next(Some(&declaration), "pm10 pm100"), None);
    }
}

#[test]
fn a_stored_column_that_a_field_could_declare_is_found() {
    let declaration = next(None, "pm25").unwrap();
    assert_eq!(undeclared_column(&table(Some(&declaration), "pm25 dust rh"), Columns::new()), Some("rh"));
    assert_eq!(undeclared_column(&table(Some(&declaration), "pm25 dust"), Columns::new()), None);
}
