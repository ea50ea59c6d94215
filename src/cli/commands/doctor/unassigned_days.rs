//! Reports unassigned days: days that have data but that no node serves, so no query result includes them. They are
//! found in this host's files and in the Leader's status.

use overlay_cluster::routing::TableId;
use overlay_config::Config;
use overlay_core::api::response::UnassignedDays;
use overlay_core::{Date, Team, date_summary};
use overlay_membership::unassigned_days::{UnassignedDay, UnassignedDaySet};
use overlay_node::local_row_counts;
use overlay_output::unassigned_days::summary_lines;

use super::finding::Finding;
use super::probe::{Probe, leader_status};

/// Returns, for each dataset, the days on this host that are outside every team's date range.
pub fn find_local(config: &Config) -> Vec<UnassignedDaySet> {
    let tables = config.tables();
    let for_dataset = |(id, dataset)| {
        let mut unassigned = UnassignedDaySet::new(id, &tables);
        for (date, rows) in local_row_counts(dataset) {
            if config.team_of_date(date).is_none() {
                unassigned.insert(date, UnassignedDay { team: None, rows });
            }
        }
        unassigned
    };
    TableId::enumerate(&config.datasets).map(for_dataset).collect()
}

/// Returns one warning per cause. `local_days` is the result of [`find_local`].
pub fn check(config: &Config, local_days: &[UnassignedDaySet], probes: &[Probe]) -> Vec<Finding> {
    let status = leader_status(probes, &config.leader().id);
    let mut unassigned: Vec<UnassignedDays> = status.map(|status| status.unassigned_days.clone()).unwrap_or_default();
    // The Leader only has the days that nodes found at startup, so add any that appeared since.
    let is_reported = |table: &Option<String>, date: Date| {
        unassigned.iter().any(|days| days.table == *table && days.range().contains(date))
    };
    let unreported: Vec<UnassignedDays> =
        local_days.iter().flat_map(|days| days.ranges(|date| !is_reported(days.table(), *date))).collect();
    unassigned.extend(unreported);
    unassigned.sort_by_key(|days| days.from);
    let hint = |team: Option<&Team>| match team {
        None => {
            "extend a team's range (teams.NAME.from and .to) to include them, in the configuration file of every host"
                .to_owned()
        }
        Some(team) => format!("copy their files to a host that runs a node of team {team}"),
    };
    let finding = |(team, line): (Option<&Team>, String)| {
        Finding::warning(format!("{line}; queries do not include them"), hint(team))
    };
    summary_lines(&unassigned).into_iter().map(finding).collect()
}

/// Returns a hint for a team without data on this host, if the host has days outside every team's range.
pub fn date_range_hint(team: &Team, local_days: &UnassignedDaySet) -> Option<String> {
    let ranges = date_summary::ranges(local_days.dates());
    let has_days = !ranges.is_empty();
    has_days.then(|| {
        format!(
            "this host has data for {}; correct teams.{team}.from and .to in the configuration file of every host",
            date_summary::format_ranges(&ranges)
        )
    })
}
