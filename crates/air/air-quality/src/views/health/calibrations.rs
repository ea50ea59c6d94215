//! The unlisted view `TABLE_retests`, which has the calibrations that have become worse than none.

use overlay_air_rules::calibration::network::DISTANCE_KM_MAX;
use overlay_air_rules::calibration::report::FAR_KM;
use overlay_air_rules::calibration::targets::US_CELSIUS;
use overlay_air_rules::site_status::SiteStatus;
use overlay_core::api::sql_state::SqlError;
use overlay_core::quote::{identifier, literal};
use overlay_planner::extension::{View, ViewArguments, ViewDefinition};
use overlay_planner::tables::query_tables::{QueryTable, QueryTables};

use crate::model::layout::has_views;
use crate::model::network::{Member, PinnedNetwork};
use crate::model::site_tables::has_status;

/// The days that are tested, and the hours that they must have. Shorter periods differ by the weather alone.
const DAYS: i64 = 14;
const HOURS_MIN: i64 = 72;
/// A calibration is worse than none if it raises the median error by this factor, and by this share of the reference's
/// mean.
const ERROR_RATIO_MIN: f64 = 1.2;
const EXCESS_MIN: f64 = 0.05;

pub(crate) const VIEW: View =
    View { suffix: "_retests", applies_to: has_views, listed_schema: None, parameters: &[], define };

fn define(table: &QueryTable, tables: &QueryTables, _: &ViewArguments) -> Result<ViewDefinition, SqlError> {
    let mut references = reference_tables(table, tables)?;
    if references.is_empty() {
        references.push(&table.name);
    }
    Ok(ViewDefinition::OfViews(statement(&table.name, &references, "now()")))
}

/// Extends the query of the other `problems` of `TABLE_health` by at most one for each site. `at` is SQL for an instant.
pub(super) fn add_to(problems: String, table: &QueryTable, tables: &QueryTables, at: &str) -> Result<String, SqlError> {
    let references = reference_tables(table, tables)?;
    if references.is_empty() {
        return Ok(problems);
    }
    Ok(format!(
        "SELECT * FROM ({problems}) AS others
        UNION ALL SELECT site_id, max(site_name) AS site_name, min(parameter) AS parameter,
            'calibration worse' AS problem, first_value(reason ORDER BY parameter, reason) AS reason,
            min(first_utc) AS since_utc, false AS removes_values
        FROM ({}) AS retests GROUP BY site_id ORDER BY site_id, problem",
        statement(&table.name, &references, at)
    ))
}

/// Returns the tables with monitors that the query may read, if `table` has calibrations.
fn reference_tables<'a>(table: &'a QueryTable, tables: &'a QueryTables) -> Result<Vec<&'a str>, SqlError> {
    let mut names = Vec::new();
    if PinnedNetwork::of(table, tables)?.calibrations.is_none() {
        return Ok(names);
    }
    for other in tables.iter().filter(|other| other.name != table.name && !other.name.contains('@')).chain([table]) {
        // A reference without working views must not hide the other problems.
        if has_views(other.schema())
            && let Ok(network) = PinnedNetwork::of(other, tables)
            && network.members.iter().any(Member::may_have_references)
        {
            names.push(&*other.name);
        }
    }
    Ok(names)
}

fn statement(table: &str, reference_tables: &[&str], at: &str) -> String {
    let is_tested = format!("utc > {at} - INTERVAL '{DAYS} days' AND utc <= {at} AND value IS NOT NULL");
    let mut references = Vec::new();
    for name in reference_tables {
        references.push(format!(
            "SELECT {} AS table_name, site_id::text AS site_id, parameter::text AS parameter, unit::text AS unit, utc,
                value, latitude, longitude, is_agency
            FROM {} WHERE {is_tested}",
            literal(name),
            identifier(&format!("{name}_checked"))
        ));
    }
    format!(
        include_str!("calibrations.sql"),
        checked = identifier(&format!("{table}_checked")),
        references = references.join(" UNION ALL "),
        is_tested = is_tested,
        is_ambient = has_status("site_status", SiteStatus::is_ambient),
        US_CELSIUS = US_CELSIUS,
        DISTANCE_KM_MAX = DISTANCE_KM_MAX,
        FAR_KM = FAR_KM,
        DAYS = DAYS,
        HOURS_MIN = HOURS_MIN,
        ERROR_RATIO_MIN = ERROR_RATIO_MIN,
        EXCESS_MIN = EXCESS_MIN,
    )
}
