//! The view `TABLE_health`, which lists the sensors to distrust.
//!
//! The view is one statement over `TABLE_checked` and `TABLE_site_states`. It only aggregates, and leaves the
//! decisions to [`overlay_air_rules::health`]. It has four parts:
//!
//! - `series.sql` summarizes the hours of each sensor.
//! - `neighbours.sql` finds the nearest sensors.
//! - `comparison.sql` summarizes each sensor beside them.
//! - `problems.sql` passes both summaries to the rules.
//!
//! `calibrations` adds the sites whose calibration has become worse than none.
//!
//! The planner computes a `WITH` query at each use, so those that read weeks of hours are used once.

pub(crate) mod calibrations;

use std::sync::LazyLock;

use arrow::datatypes::DataType;
use overlay_air_rules::health::{CLEAN_AIR, ONSET_HOURS, POLLUTANTS, SERIES_DAYS};
use overlay_air_rules::neighbours::{NEIGHBOUR_KM, NEIGHBOURS_MAX, NEIGHBOURS_MIN};
use overlay_air_rules::site_status::SiteStatus;
use overlay_core::TableSchema;
use overlay_core::api::sql_state::SqlError;
use overlay_core::quote::{identifier, literal};
use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition, dictionary_type};
use overlay_functions::datetime::calendar::SECOND;
use overlay_functions::datetime::text::parse_timestamp;
use overlay_functions::datetime::time_zone_rules::TimeZoneRules;
use overlay_planner::extension::{View, ViewArguments, ViewDefinition};
use overlay_planner::tables::query_tables::{QueryTable, QueryTables};

use crate::functions::scalar::instant_type;
use crate::functions::site_problems;
use crate::model::layout::has_views;
use crate::model::site_tables::has_status;

/// The column of the alert template that describes an instance without identifying it, because its figures change.
pub const REASON_COLUMN: &str = "reason";
/// The default time between evaluations of the template. The view reads weeks of readings, and changes by the hour.
pub const ALERT_INTERVAL_S: u32 = 15 * 60;

pub(crate) const VIEW: View = View {
    suffix: "_health",
    applies_to: has_views,
    listed_schema: Some(|| SCHEMA.clone()),
    parameters: &["at"],
    define,
};

const STATEMENT: &str = concat!(
    "WITH\n",
    include_str!("series.sql"),
    ",\n",
    include_str!("neighbours.sql"),
    ",\n",
    include_str!("comparison.sql"),
    ",\n",
    include_str!("problems.sql"),
);

/// The values of the `{NAME}` placeholders of [`STATEMENT`], which select the hours and the neighbours to aggregate.
const THRESHOLDS: &[(&str, f64)] = &[
    ("SERIES_DAYS", SERIES_DAYS as f64),
    ("ONSET_HOURS", ONSET_HOURS as f64),
    ("CLEAN_AIR", CLEAN_AIR),
    // The days that are compared with the neighbours. They outlast most episodes of smoke, which cannot be judged.
    ("COMPARISON_DAYS", 14.0),
    ("NEIGHBOUR_KM", NEIGHBOUR_KM as f64),
    ("NEIGHBOURS_MIN", NEIGHBOURS_MIN as f64),
    ("NEIGHBOURS_MAX", NEIGHBOURS_MAX as f64),
    // From this relative humidity in percent, optical sensors count droplets, and fog is patchy.
    ("FOG_HUMIDITY", 95.0),
];

static SCHEMA: LazyLock<TableSchema> = LazyLock::new(|| {
    let columns = [
        ("site_id", dictionary_type(), "the site of the sensor"),
        ("site_name", dictionary_type(), "latest name of the site"),
        ("parameter", dictionary_type(), "the affected pollutant; null if the problem is the whole site's"),
        ("problem", dictionary_type(), "the kind of problem, such as silent, stuck or probably indoors"),
        ("reason", dictionary_type(), "the evidence, as a sentence with figures"),
        ("since_utc", instant_type(), "estimated start of the problem"),
        ("removes_values", DataType::Boolean, "whether hours have no value because of the problem"),
    ];
    let columns = columns.map(|(name, kind, text)| ColumnDef::new(name, kind, ColumnRole::Field).described(text));
    let definition = TableDefinition { columns: columns.into(), ..TableDefinition::default() };
    TableSchema::new(definition).expect("the definition is valid")
});

fn define(table: &QueryTable, tables: &QueryTables, arguments: &ViewArguments) -> Result<ViewDefinition, SqlError> {
    let at = match arguments.get("at") {
        Some(text) => {
            let microseconds = parse_timestamp(text, Some(TimeZoneRules::Fixed(0)))
                .map_err(|_| format!("at must be a time such as '2024-06-01 12:00Z', not {text}"))?;
            format!("to_timestamp_seconds({})", microseconds.div_euclid(SECOND))
        }
        None => "now()".to_owned(),
    };
    Ok(ViewDefinition::OfViews(calibrations::add_to(statement(&table.name, &at), table, tables, &at)?))
}

/// Fills in the placeholders of [`STATEMENT`]. `at` is SQL for an instant. Inserted text is not searched for placeholders.
fn statement(table: &str, at: &str) -> String {
    let mut values = vec![
        ("at", at.to_owned()),
        ("at_s", format!("to_unixtime({at})")),
        ("checked", identifier(&format!("{table}_checked"))),
        ("site_states", identifier(&format!("{table}_site_states"))),
        ("pollutants", POLLUTANTS.map(literal).join(", ")),
        ("is_ambient", has_status("site_status", SiteStatus::is_ambient)),
        ("is_public", has_status("site_status", SiteStatus::is_public)),
        ("site_problems", site_problems::call("sites", "days", "compared_days")),
    ];
    values.extend(THRESHOLDS.iter().map(|(name, value)| (*name, value.to_string())));

    let mut sql = String::new();
    for (position, part) in STATEMENT.split(['{', '}']).enumerate() {
        if position % 2 == 0 {
            sql.push_str(part);
        } else {
            let (_, value) = values.iter().find(|(name, _)| *name == part).expect("every placeholder has a value");
            sql.push_str(value);
        }
    }
    sql
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_threshold_is_used_and_every_placeholder_is_filled() {
        for (name, _) in THRESHOLDS {
            assert!(STATEMENT.contains(&format!("{{{name}}}")), "{name}");
        }
        assert!(!statement("air", "now()").contains(['{', '}']));
    }

    #[test]
    fn arguments_are_not_searched_for_placeholders() {
        assert!(statement("{at}", "'{at_s}'").contains("FROM \"{at}_checked\"\n  WHERE utc > '{at_s}' - "));
    }
}
