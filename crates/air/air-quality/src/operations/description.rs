//! Describes the rules and the networks to the console, so that it repeats neither.

use std::hash::{DefaultHasher, Hash, Hasher};

use overlay_air_rules::HOUR_S;
use overlay_air_rules::indices::regulated_unit;
use overlay_air_rules::names::UNIT_SYMBOLS;
use overlay_air_rules::silence::{
    AGENCY_STALE_HOURS, UNRATED_DAY_STALE_S, UNRATED_HOUR_STALE_S, UNRATED_READING_STALE_S,
};
use overlay_air_rules::site_status::SiteStatus;
use overlay_air_rules::units::{Unit, units_of};
use overlay_core::air_index::AirIndex;
use overlay_core::aqi::Parameter;
use overlay_core::jurisdiction::Jurisdiction;
use overlay_core::supporting::KINDS;
use serde::Serialize;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::error::Result;
use super::tables::{Member, Tables};
use crate::views::health::ALERT_INTERVAL_S;
use crate::views::sites::CLOCK_LEAD_MAX_S;

/// Sorts the rows that `TABLE_daily` has for one site and day. The map shows the first, with its own index.
const DAY_ORDER: &str = "complete DESC NULLS LAST, value IS NULL, aqi IS NULL, source, variant NULLS FIRST, monitor_id";

/// The facts about a network that need no query.
#[derive(Debug, Serialize)]
pub struct Description {
    pub name: String,
    /// The other tables that the caller may use.
    pub added: Vec<String>,
    pub jurisdiction: Jurisdiction,
    /// The index of that jurisdiction.
    pub index: AirIndex,
    /// The tables with the flags, calibrations and sites. They need not exist.
    pub supporting_tables: Vec<String>,
    /// Changes when the meaning of a column does.
    pub layout_version: String,
    /// Whether some table is known not to be an agency's, and whether some may be.
    pub has_sensors: bool,
    pub may_have_monitors: bool,
    pub may_have_positions: bool,
    /// The quoted view whose names, positions and statuses take precedence over those of a scan.
    pub sites_view: String,
    /// A query that returns a row if any site has a position.
    pub position_query: String,
}

/// Describes the network of a table.
///
/// # Errors
/// Fails if it has no views.
pub fn describe(cluster: &dyn Cluster, table: &str) -> Result<Description> {
    let tables = Tables::find(cluster, table)?;
    let has_site_tables = !tables.site_tables(cluster)?.is_empty();
    let mut supporting_tables = Vec::from(KINDS.map(|kind| kind.table_name(&tables.name)));
    let mut may_have_positions = has_site_tables || tables.has_hidden_members;
    let mut version = DefaultHasher::new();
    tables.jurisdiction().hash(&mut version);
    for Member { name, layout } in &tables.members {
        supporting_tables.extend(layout.schema.sites_table().map(str::to_owned));
        may_have_positions |= layout.properties.position.is_some();
        json!([name, layout.schema.declaration.as_deref()]).hash(&mut version);
    }

    let mut sites_view = tables.view("site_states") + "(skip_lost => true)";
    let mut placed = format!("{sites_view} WHERE latitude IS NOT NULL");
    // That view reads all rows. The scans of a normalized table have the names and positions already.
    if let Some(member) = tables.only_member().filter(|member| member.layout.is_normalized) {
        sites_view = tables.view("site_details");
        if !has_site_tables {
            let sql = member.sql(&[])?;
            placed = format!("{} WHERE {} IS NOT NULL", sql.table, sql.site.latitude);
        }
    }
    Ok(Description {
        added: tables.members.iter().skip(1).map(|member| member.name.clone()).collect(),
        jurisdiction: tables.jurisdiction(),
        index: tables.jurisdiction().index(),
        supporting_tables,
        layout_version: format!("{:x}", version.finish()),
        has_sensors: !tables.members.iter().all(Member::may_have_monitors),
        may_have_monitors: tables.may_have_monitors(),
        may_have_positions,
        sites_view,
        position_query: format!("SELECT 1 FROM {placed} LIMIT 1"),
        name: tables.name,
    })
}

/// Returns an object with the indices, the statuses of sites, and some limits and defaults.
pub fn rules() -> Value {
    let statuses = SiteStatus::ALL.map(|status| {
        json!({
            "name": status.name(),
            "is_public": status.is_public(),
            "is_ambient": status.is_ambient(),
            "is_in_service": status.is_in_service(),
        })
    });
    json!({
        "indices": AirIndex::ALL.map(AirIndex::scale),
        "jurisdictions": Jurisdiction::ALL.map(|jurisdiction| [jurisdiction.name(), jurisdiction.label()]),
        "aqi_units": Vec::from_iter(Parameter::names().filter_map(|name| Some([name, aqi_unit(name)?]))),
        "unit_symbols": UNIT_SYMBOLS,
        "statuses": statuses,
        "day_order": DAY_ORDER,
        "unrated_stale_ms": {
            "reading": UNRATED_READING_STALE_S * 1000,
            "hour": UNRATED_HOUR_STALE_S * 1000,
            "day": UNRATED_DAY_STALE_S * 1000,
        },
        "fresh_max_ms": i64::from(AGENCY_STALE_HOURS) * HOUR_S * 1000,
        "clock_lead_max_ms": CLOCK_LEAD_MAX_S * 1000,
        "health_interval_s": ALERT_INTERVAL_S,
    })
}

/// Returns the unit in which the SQL function `aqi` takes a parameter, if it rates it.
fn aqi_unit(parameter: &str) -> Option<&'static str> {
    let Parameter::Pollutant(pollutant) = Parameter::from_name(parameter)? else { return None };
    units_of(parameter)
        .into_iter()
        .find(|name| name.parse::<Unit>().is_ok_and(|unit| unit == regulated_unit(pollutant)))
}
