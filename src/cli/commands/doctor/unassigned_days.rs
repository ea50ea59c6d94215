//! Days of the data set that no answer has, as this host's files and the Leader tell.

use overlay_cluster::routing::DatasetId;
use overlay_core::api::response::LeftOutDays;
use overlay_core::{Date, Team, date_summary};

use super::finding::Finding;
use super::probe::Probe;
use crate::cli::output::unassigned_days::lines;
use crate::config::Config;
use crate::leader::unassigned_days::{LeftOut, LeftOutDay};
use crate::node::days_here;

/// The days on this host that are in no team's dates, by data set.
pub fn of_no_team(config: &Config) -> Vec<LeftOut> {
    let tables = config.tables();
    let of = |(id, dataset)| {
        let mut left_out = LeftOut::of(id, &tables);
        for (date, rows) in days_here(dataset) {
            if config.team_of_date(date).is_none() {
                left_out.insert(date, LeftOutDay { team: None, rows });
            }
        }
        left_out
    };
    DatasetId::each(&config.datasets).map(of).collect()
}

/// A finding for each reason; `here` are the days of this host that are in no team's dates.
pub fn left_out(config: &Config, here: &[LeftOut], probes: &[Probe]) -> Vec<Finding> {
    let leader = &config.leader().id;
    let status = probes.iter().find(|probe| probe.id == *leader).and_then(Probe::status);
    let mut known: Vec<LeftOutDays> = status.map(|status| status.left_out.clone()).unwrap_or_default();
    // The Leader knows what nodes found when they started.
    let is_told = |table: &Option<String>, date: Date| {
        known.iter().any(|days| days.table == *table && days.range().contains(date))
    };
    let untold: Vec<LeftOutDays> = here.iter().flat_map(|of| of.days(|date| !is_told(of.table(), *date))).collect();
    known.extend(untold);
    known.sort_by_key(|days| days.from);
    let hint = |team: Option<&Team>| match team {
        None => "let the dates of a team (teams.NAME.from and to) include them, in every host's file".to_owned(),
        Some(team) => format!("copy their files to a host of {team}'s nodes"),
    };
    let finding =
        |(team, line): (Option<&Team>, String)| Finding::warning(format!("{line}; no answer has them"), hint(team));
    lines(&known).into_iter().map(finding).collect()
}

/// What to do where a team has no day on this host, although there are days of no team.
pub fn wrong_dates(team: &Team, here: &LeftOut) -> Option<String> {
    let here = date_summary::ranges(here.dates());
    let is_any = !here.is_empty();
    is_any.then(|| {
        format!(
            "the days here are {}: correct teams.{team}.from and to in every host's file",
            date_summary::named(&here)
        )
    })
}
