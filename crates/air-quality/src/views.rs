//! The views `TABLE_sites`, `TABLE_hourly` and `TABLE_daily`, for tables of readings, tables of AirNow observations and
//! tables with a declaration. They exclude the readings that `TABLE_flags` covers.
//!
//! The console also reads views that are not listed, so that it has no rules of its own.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::DataType;
use overlay_core::api::sql_state::SqlError;
use overlay_core::table::{ColumnDef, ColumnRole, Granularity, TableDefinition, dictionary_type};
use overlay_core::{TableSchema, observations, readings};
use overlay_planner::extension::{View, ViewArguments, ViewDefinition};
use overlay_planner::tables::query_tables::{QueryTable, QueryTables};

use super::averaging::{Daily, Hourly};
use super::current;
use super::daily_rules::HOURS_MIN_DEFAULT;
use super::functions::parse_standard;
use super::lookups::SupportingTables;
use super::scalar::{WALL_CLOCK_TYPE, instant_type};
use super::series_layout::series_views;
use super::site_tables::{self, SiteTable};
use super::sql_layout::SqlLayout;
use super::time_zones::{DAY_S, HOUR_S};

pub static VIEWS: [View; 6] = [
    super::health::VIEW,
    View {
        suffix: "_sites",
        applies_to: has_views,
        listed_schema: Some(|| SITES.clone()),
        parameters: &[],
        define: sites,
    },
    View { suffix: "_site_details", applies_to: has_views, listed_schema: None, parameters: &[], define: site_details },
    View {
        suffix: "_hourly",
        applies_to: has_views,
        listed_schema: Some(|| HOURLY.clone()),
        parameters: &[],
        define: hourly,
    },
    View {
        suffix: "_daily",
        applies_to: has_views,
        listed_schema: Some(|| DAILY.clone()),
        parameters: &["hours_min", "standard"],
        define: daily,
    },
    View {
        suffix: "_current",
        applies_to: has_views,
        listed_schema: Some(current_schema),
        parameters: current::PARAMETERS,
        define: |table, _, arguments| Ok(ViewDefinition::OfViews(current::query(&table.name, arguments)?)),
    },
];

/// The columns that identify a series. Values in different units are never averaged.
pub const SERIES: [&str; 6] = ["source", "site_id", "monitor_id", "parameter", "unit", "variant"];
/// The columns that describe a site.
pub const SITE: [&str; 5] = ["site_name", "latitude", "longitude", "time_zone", "site_status"];
/// The `source` of observations.
pub const AIRNOW: &str = "airnow";

static SITES: LazyLock<TableSchema> = LazyLock::new(|| {
    let computed = vec![
        field("parameters", dictionary_type(), "parameters that have a valid reading, separated by commas"),
        field("first_utc", instant_type(), "start of the first reading, valid or not"),
        field("last_utc", instant_type(), "start of the last reading, valid or not"),
        field("readings", DataType::Int64, "number of valid readings"),
        flagged(),
        field("last_seen", instant_type(), "start of the last reading that has a value, even a flagged one"),
        field("state_code", dictionary_type(), "two-digit FIPS code of the state, if site_id is an AQS ID"),
        field("county_code", dictionary_type(), "three-digit FIPS code of the county, if site_id is an AQS ID"),
    ];
    schema([copied(&SERIES[..2]), copied(&SITE), computed].concat())
});

static HOURLY: LazyLock<TableSchema> = LazyLock::new(|| {
    series_schema(vec![
        ColumnDef::new("utc", instant_type(), ColumnRole::Time).described("start of the hour"),
        field("local_time", WALL_CLOCK_TYPE, "start of the hour in local standard time"),
        field("readings", DataType::Int64, "number of valid readings"),
        field("value", DataType::Float64, "mean of the valid readings"),
    ])
});

static DAILY: LazyLock<TableSchema> = LazyLock::new(|| {
    series_schema(vec![
        ColumnDef::new("day", DataType::Date32, ColumnRole::Time).described("date in local standard time"),
        field("hours", DataType::Int32, "hours with a value; null for a reading that was published as daily"),
        field("complete", DataType::Boolean, "whether the day has enough hours: 18, or the argument hours_min"),
        field("value", DataType::Float64, "the statistic, truncated as in 40 CFR 50"),
        field("aqi", DataType::Int32, "US AQI of value, by the breakpoints of that day or the argument standard"),
        field("category", DataType::Int8, "category of aqi, from 1 (Good) to 6 (Hazardous)"),
        field("statistic", dictionary_type(), "mean, max 1-hour mean or max 8-hour mean"),
        field("mean", DataType::Float64, "mean of the hours, not truncated"),
        field("duration", DataType::Int64, "86400 seconds, unless a published reading has another length"),
    ])
});

pub fn has_views(table: &TableSchema) -> bool {
    table.declaration.is_some() || readings::is_table(table) || table.starts_with(&observations::table().columns)
}

/// Explains that `name` does not exist if it would be a view of one of `tables`.
pub fn explain_missing_view(name: &str, tables: &[String]) -> Option<String> {
    let table = VIEWS.iter().find_map(|view| name.strip_suffix(view.suffix))?;
    let message = || format!("table \"{name}\" does not exist; {}", missing_views_message(table));
    tables.iter().any(|stored| stored == table).then(message)
}

pub fn missing_views_message(table: &str) -> String {
    format!("\"{table}\" has no air-quality views until you name its columns with `overlay table declare {table}`")
}

fn sites(table: &QueryTable, tables: &QueryTables, _: &ViewArguments) -> Result<ViewDefinition, SqlError> {
    let SupportingTables { rules, sites, .. } = SupportingTables::of(table, tables)?;
    let layout = SqlLayout::new(&table.name, table.schema(), &described_by(table, &sites)?)?;
    Ok(ViewDefinition::Sql(layout.sites(rules.map(|rules| (&*rules.name, rules.schema())))))
}

fn site_details(table: &QueryTable, tables: &QueryTables, _: &ViewArguments) -> Result<ViewDefinition, SqlError> {
    let sites = SupportingTables::of(table, tables)?.sites;
    Ok(ViewDefinition::Sql(site_tables::present(&described_by(table, &sites)?)))
}

fn described_by(table: &QueryTable, sites: &[&QueryTable]) -> Result<Vec<SiteTable>, String> {
    sites.iter().map(|sites| SiteTable::new(&sites.name, sites.schema(), table.schema())).collect()
}

fn hourly(table: &QueryTable, tables: &QueryTables, _: &ViewArguments) -> Result<ViewDefinition, SqlError> {
    let parts = series_views(table, tables, Arc::new(Hourly), 2 * HOUR_S)?;
    Ok(ViewDefinition::Series { parts, schema: HOURLY.clone() })
}

fn daily(table: &QueryTable, tables: &QueryTables, arguments: &ViewArguments) -> Result<ViewDefinition, SqlError> {
    let hours_min = arguments.get("hours_min").map_or(Ok(HOURS_MIN_DEFAULT), |text| {
        let hours = text.parse().ok().filter(|hours| (1..=24).contains(hours));
        hours.ok_or_else(|| format!("hours_min must be a whole number from 1 to 24, not {text}"))
    })?;
    let standard = arguments
        .get("standard")
        .map(|name| parse_standard(name).map_err(|_| format!("standard must be '2012' or '2024', not {name}")));
    let reducer = Arc::new(Daily { hours_min, standard: standard.transpose()? });
    // The last 8-hour mean ends 31 hours after midnight, and a time zone is less than a day from UTC.
    let parts = series_views(table, tables, reducer, 31 * HOUR_S + DAY_S)?;
    Ok(ViewDefinition::Series { parts, schema: DAILY.clone() })
}

fn current_schema() -> TableSchema {
    let computed = vec![
        field("last_utc", instant_type(), "start of the pollutant's last reading"),
        field("raw", DataType::Float64, "mean of the newest hour, before checks and calibration"),
        field("value", DataType::Float64, "checked concentration, averaged as the index requires; null if unusable"),
        field("status", dictionary_type(), "ok, extrapolated, or the reason why there is no index"),
        field("calibration", dictionary_type(), "calibration of the newest hour"),
        field("aqi", DataType::Int32, "US AQI of value, or the index that the argument index names"),
        field("category", DataType::Int8, "category of aqi, from 1"),
        field("category_name", dictionary_type(), "name of the category"),
    ];
    let states = vec![
        field("site_status", dictionary_type(), "outdoor, indoor, private or retired"),
        field("is_stale", DataType::Boolean, "whether the last reading is too old to describe the present"),
    ];
    let series = copied(&["site_id", "parameter", "unit"]);
    schema([series, computed, copied(&["site_name", "latitude", "longitude"]), states].concat())
}

fn flagged() -> ColumnDef {
    field("flagged", DataType::Int64, "number of readings that would be valid without the rules in TABLE_flags")
}

fn field(name: &str, data_type: DataType, description: &str) -> ColumnDef {
    ColumnDef::new(name, data_type, ColumnRole::Field).described(description)
}

/// Returns columns of a reading and of its site.
fn copied(names: &[&str]) -> Vec<ColumnDef> {
    let status = ColumnDef::new("site_status", dictionary_type(), ColumnRole::Tag)
        .described("outdoor, indoor, private or retired");
    let columns = readings::columns().iter().chain([&status]).filter(|column| names.contains(&column.name.as_str()));
    columns.map(|column| ColumnDef { nullable: true, ..column.clone() }).collect()
}

fn series_schema(computed: Vec<ColumnDef>) -> TableSchema {
    schema([copied(&SERIES[..4]), computed, copied(&SERIES[4..]), copied(&SITE), vec![flagged()]].concat())
}

fn schema(columns: Vec<ColumnDef>) -> TableSchema {
    let definition = TableDefinition { columns, ..TableDefinition::default() };
    let granularity = definition.time_column().map(|_| Granularity::Day);
    TableSchema::new(TableDefinition { granularity, ..definition }).expect("the definition is valid")
}
