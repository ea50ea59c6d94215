//! Describes the rules and the networks to the console, so that it repeats neither.

use std::hash::{DefaultHasher, Hash, Hasher};

use overlay_air_rules::HOUR_S;
use overlay_air_rules::names::UNIT_SYMBOLS;
use overlay_air_rules::silence::AGENCY_STALE_HOURS;
use overlay_air_rules::site_status::SiteStatus;
use overlay_core::air_index::AirIndex;
use overlay_core::jurisdiction::Jurisdiction;
use overlay_core::supporting::KINDS;
use serde::Serialize;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::error::Result;
use super::series::{SITES_MAX, STEPS_MAX};
use super::tables::{Member, Tables};
use crate::views::health::ALERT_INTERVAL_S;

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
    /// The column of site IDs in the first table, if it has one.
    pub site_column: Option<String>,
    /// Whether some table is known not to be an agency's, and whether some may be.
    pub has_sensors: bool,
    pub may_have_monitors: bool,
    pub may_have_positions: bool,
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

    Ok(Description {
        added: tables.members.iter().skip(1).map(|member| member.name.clone()).collect(),
        jurisdiction: tables.jurisdiction(),
        index: tables.jurisdiction().index(),
        supporting_tables,
        layout_version: format!("{:x}", version.finish()),
        site_column: tables.members[0].layout.site.column().map(str::to_owned),
        has_sensors: !tables.members.iter().all(Member::may_have_monitors),
        may_have_monitors: tables.may_have_monitors(),
        may_have_positions,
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
        "unit_symbols": UNIT_SYMBOLS,
        "statuses": statuses,
        "map_sites_max": SITES_MAX,
        "map_steps_max": STEPS_MAX,
        "fresh_max_ms": i64::from(AGENCY_STALE_HOURS) * HOUR_S * 1000,
        "health_interval_s": ALERT_INTERVAL_S,
    })
}
