//! The view `TABLE_health`, which lists the sensors to distrust, and the alert template that reads it.
//!
//! The view is one statement over `TABLE_checked` and `TABLE_sites`, in four parts:
//!
//! - `series.sql` summarizes the hours of each sensor.
//! - `neighbours.sql` finds the nearest sensors.
//! - `comparison.sql` compares each sensor with them.
//! - `problems.sql` names and explains the problems.
//!
//! The planner computes a `WITH` query at each use, so those that read weeks of hours are used once.
//!
//! Drift, rooms and unlike sensors are found with a cumulative sum (Page, "Continuous inspection schemes", 1954). Each day
//! votes 1 for the problem, -1 against it, or 0 if it cannot tell. The votes are added from the newest day backwards. The
//! highest sum is the evidence, and its day is the start of the problem. A problem is therefore found equally soon
//! whenever it began, and days of clean air or of a plume neither start nor end it.

use std::sync::LazyLock;

use arrow::datatypes::DataType;
use overlay_core::TableSchema;
use overlay_core::api::sql_state::SqlError;
use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition, dictionary_type};
use overlay_functions::datetime::calendar::SECOND;
use overlay_functions::datetime::text::parse_timestamp;
use overlay_functions::datetime::time_zone_rules::TimeZoneRules;
use overlay_planner::extension::{View, ViewArguments, ViewDefinition};
use overlay_planner::tables::query_tables::{QueryTable, QueryTables};

use crate::functions::scalar::instant_type;
use crate::model::layout::has_views;
use crate::sql_text::{identifier, literal};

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

/// The parameters whose own hours are examined. Weather is only evidence about the place.
const POLLUTANTS: [&str; 7] = ["PM1", "PM2.5", "PM10", "OZONE", "NO2", "SO2", "CO"];

/// The values of the `{NAME}` placeholders of [`STATEMENT`].
const THRESHOLDS: &[(&str, f64)] = &[
    // The days of a sensor's own hours that are read. Drift needs weeks to show.
    ("SERIES_DAYS", 21.0),
    // The days that are compared with the neighbours. They outlast most episodes of smoke, which cannot be judged.
    ("COMPARISON_DAYS", 14.0),
    // A problem that is found by votes ends when this many of the newest days are against it, with at most one other day.
    ("RECOVERY_DAYS", 2.0),
    // Below this many µg/m³, the offsets of optical sensors make ratios meaningless.
    ("CLEAN_AIR", 4.0),
    // Silence must outlast a restart of a router, and the two hours by which agencies publish late.
    ("SILENT_HOURS", 4.0),
    // A site that reports less often than hourly must also have missed this many readings.
    ("SILENT_INTERVALS", 4.0),
    // This many faulty hours in a row are a fault. One or two can be an insect in the inlet.
    ("ONSET_HOURS", 3.0),
    // A day can lose this many hours and still have the 75 % that a daily value needs.
    ("BAD_DAY_HOURS", 6.0),
    // A fault that comes and goes is listed if it takes a tenth of a week.
    ("FAULTY_WEEK_HOURS", 17.0),
    // Gaps are listed if they take a fifth of a week, because many days are then incomplete.
    ("LOST_WEEK_HOURS", 34.0),
    // The share of its usual readings that a sensor must send, as for a complete hour.
    ("READINGS_SHARE", 0.75),
    // A channel that reads less than this share of the other is dead, even if the air is too clean for EPA's rule.
    ("DEAD_SHARE", 0.1),
    // The gap of two channels is their difference over their mean. Plantower specifies ±10 % for each, so 0.2 is normal.
    ("DRIFT_GAP", 0.3),
    // A smaller gap is drift if it has changed by `GAP_GROWTH` since the days from `DRIFT_BASELINE_DAY` backwards.
    ("GROWN_GAP", 0.18),
    ("GAP_GROWTH", 0.1),
    ("DRIFT_BASELINE_DAY", 14.0),
    // The channels must also be this many µg/m³ apart, which is more than their resolution of 1.
    ("DRIFT_DIFFERENCE", 1.5),
    // The votes that show drift. Both channels sample the same air, so one repetition suffices.
    ("DRIFT_DAYS", 2.0),
    // Fine particles and weather are similar across a town, but not across a region.
    ("NEIGHBOUR_KM", 15.0),
    // A median needs three values to outvote a faulty one. With eight, the quartiles tolerate one at each end.
    ("NEIGHBOURS_MIN", 3.0),
    ("NEIGHBOURS_MAX", 8.0),
    // The blocks of three hours that a day needs for a comparison: half of them.
    ("BLOCKS_MIN", 4.0),
    // From this relative humidity in percent, optical sensors count droplets, and fog is patchy.
    ("FOG_HUMIDITY", 95.0),
    // Sensors of one type differ by up to about 30 % (EPA's target for their CV), and sites by about as much again.
    ("UNLIKE_FACTOR", 1.8),
    // A sensor is like its neighbours within this factor of their quartiles, or of their calibrated median.
    ("ALIKE_FACTOR", 1.3),
    // Air above this many µg/m³, EPA's daily standard, may be smoke. It is judged only if the neighbours are alike.
    ("SMOKE", 35.0),
    // The votes that show an unlike sensor. A plume seldom covers one sensor and spares its neighbours for so long.
    ("UNLIKE_DAYS", 3.0),
    // The daily ranges of the neighbours, in °C and in percentage points, below which outdoors is as steady as a room.
    ("TEMPERATURE_RANGE", 3.0),
    ("HUMIDITY_RANGE", 12.0),
    // The swing is a sensor's daily range over that of its neighbours. Shade does not reduce it this far.
    ("INDOOR_SWING", 0.3),
    // Deep shade or a shore can cause this swing, so the particles must be unlike the neighbours' too.
    ("SHELTERED_SWING", 0.55),
    // A day with a higher mean humidity in percent is steady because of fog or rain.
    ("INDOOR_HUMIDITY", 85.0),
    // Particles follow those of the neighbours from this correlation, at which they share half of their variance.
    ("FOLLOWING", 0.7),
    // The votes that show a room. One day can be a local cloud or a visit to the workshop.
    ("INDOOR_DAYS", 2.0),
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

/// Selects the problems of the sensors of `table`. `site_id` and `problem` identify a row; see [`REASON_COLUMN`].
/// `join_sites` is a join that adds the column `time_zone`.
pub(crate) fn alert(table: &str, join_sites: &str) -> String {
    format!(
        "SELECT site_id, health.site_name, time_zone, problem, {REASON_COLUMN}, since_utc, removes_values
FROM {} AS health {join_sites}",
        identifier(&format!("{table}_health"))
    )
}

fn define(table: &QueryTable, _: &QueryTables, arguments: &ViewArguments) -> Result<ViewDefinition, SqlError> {
    let at = match arguments.get("at") {
        Some(text) => {
            let microseconds = parse_timestamp(text, Some(TimeZoneRules::Fixed(0)))
                .map_err(|_| format!("at must be a time such as '2024-06-01 12:00Z', not {text}"))?;
            format!("to_timestamp_seconds({})", microseconds.div_euclid(SECOND))
        }
        None => "now()".to_owned(),
    };
    Ok(ViewDefinition::OfViews(statement(&table.name, &at)))
}

/// Fills in the placeholders of [`STATEMENT`]. `at` is SQL for an instant. Inserted text is not searched for placeholders.
fn statement(table: &str, at: &str) -> String {
    let mut values = vec![
        ("at", at.to_owned()),
        ("at_s", format!("to_unixtime({at})")),
        ("checked", identifier(&format!("{table}_checked"))),
        ("sites", identifier(&format!("{table}_sites"))),
        ("pollutants", POLLUTANTS.map(literal).join(", ")),
        ("pollutant_pattern", literal(&format!("(^|,)({})(,|$)", POLLUTANTS.join("|")))),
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
        assert!(statement("{at}", "'{sites}'").contains("FROM \"{at}_checked\"\n  WHERE utc > '{sites}' - "));
    }
}
