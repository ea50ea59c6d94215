//! The data set and the cache of this host, for the teams of the nodes that run here.

use overlay_core::plural::{agree, plural};
use overlay_core::{Date, DateRange, NodeId, Team};
use overlay_ingest::{Cache, Error};
use rayon::prelude::*;

use super::finding::Finding;
use super::missing_partitions::few;
use super::unassigned_days::wrong_dates;
use crate::cli::output::table::{bytes, grouped};
use crate::cli::target::{ingest_command, mending};
use crate::config::{Config, DatasetConfig};
use crate::leader::unassigned_days::LeftOut;
use crate::node::{DataSource, LocalDates};

/// Bytes of the cache that are read to compare them with their digests; of a larger one only lengths are compared.
const VERIFY_BYTES_MAX: u64 = 2 << 30;

/// One finding or more for each data set and team that has a node here which holds data.
pub fn data(config: &Config, local: &[NodeId], of_no_team: &[LeftOut], flag: &str) -> Vec<Finding> {
    let members = |team: &Team| -> Vec<NodeId> {
        config.data_members(team).into_iter().filter(|id| local.contains(id)).collect()
    };
    let ranges = config.team_ranges();
    let teams = ranges.iter().map(|(team, range)| (team, *range, members(team)));
    let here: Vec<_> = teams.filter(|(_, _, members)| !members.is_empty()).collect();
    let mut findings = Vec::new();
    for (dataset, of_no_team) in config.datasets.iter().zip(of_no_team).filter(|(dataset, _)| config.has_files(dataset))
    {
        // It says something only where there are several.
        let name = if config.datasets.len() > 1 { format!("{}: ", dataset.name) } else { String::new() };
        for (team, range, members) in &here {
            let found = of_team(dataset, team, *range, members, of_no_team, flag);
            findings.extend(found.into_iter().map(|finding| finding.about(&name)));
        }
    }
    findings.extend(here.iter().filter_map(|(team, range, _)| memory(config, team, *range)));
    findings
}

fn of_team(
    dataset: &DatasetConfig,
    team: &Team,
    range: DateRange,
    members: &[NodeId],
    of_no_team: &LeftOut,
    flag: &str,
) -> Vec<Finding> {
    let ids = overlay_core::ids::names(members, " ");
    let ingest = ingest_command(&dataset.root, flag);
    let dates = match LocalDates::look(dataset, range) {
        Ok(dates) => dates,
        Err(error) => return vec![unusable(team, &ids, &error, &ingest)],
    };
    if dates.dates.is_empty() {
        let text = format!("{team}: none of its days is on this host, so {ids} will hold nothing");
        let bring = || format!("put days of {} to {} into {}/data", range.from, range.to, dataset.root.display());
        return vec![Finding::warning(text, wrong_dates(team, of_no_team).unwrap_or_else(bring))];
    }
    let days = range.to.days() - range.from.days() + 1;
    let mut text = format!(
        "{team} ({ids}): {} of {} {} on this host",
        dates.dates.len(),
        plural(days, "day"),
        agree(dates.dates.len(), "is", "are")
    );
    if let (Some(first), Some(last)) = (dates.dates.first(), dates.dates.last()) {
        text.push_str(&format!(", {first} to {last}"));
    }
    let every = std::iter::successors(Some(range.from), |date| Some(date.next())).take_while(|date| *date <= range.to);
    let missing = every.filter(|date| dates.dates.binary_search(date).is_err());
    let missing: Vec<Date> = missing.collect();
    if !missing.is_empty() {
        text.push_str(&format!("; not {}", few(&missing)));
    }
    if let Some(rows) = dates.rows {
        text.push_str(&format!("; {}", plural(grouped(rows), "row")));
    }
    let mut findings = vec![match dates.source {
        DataSource::Cache => Finding::ok(format!("{text}; the cache {} is fresh", dataset.cache.display())),
        DataSource::CacheAlone => Finding::ok(format!(
            "{text}; from the cache {} alone, as there are no CSV files of them here",
            dataset.cache.display()
        )),
        DataSource::Csv => {
            let text = format!("{text}; no cache: every start parses {} of CSV", bytes(dates.csv_bytes));
            Finding::warning(text, ingest.clone())
        }
        DataSource::Copies => Finding::ok(text),
        DataSource::CsvFallback => {
            let why = Cache::open(&dataset.cache).err().map(|error| error.to_string()).unwrap_or_default();
            let text = format!("{text}; {why}, so every start parses {} of CSV", bytes(dates.csv_bytes));
            Finding::problem(text, format!("{ingest} --force"))
        }
    }];
    if !dates.source.is_parsed() {
        findings.extend(damage(dataset, team, range, &ingest));
    }
    findings
}

fn unusable(team: &Team, ids: &str, error: &Error, ingest: &str) -> Finding {
    let other = || error.hint().unwrap_or("look at the folder's rights and links").to_owned();
    let hint = mending(error, ingest).unwrap_or_else(other);
    Finding::problem(format!("{team}: {ids} will not start: {error}"), hint)
}

/// Whether the cache's files are those that were committed; nothing to say if they are.
fn damage(dataset: &DatasetConfig, team: &Team, range: DateRange, ingest: &str) -> Vec<Finding> {
    let cache = match Cache::open(&dataset.cache) {
        Ok(cache) => cache,
        Err(error) => return vec![Finding::problem(format!("{team}: {error}"), ingest)],
    };
    let entries: Vec<_> = cache.manifest().partitions(range).collect();
    let size: u64 = entries.iter().map(|entry| entry.file_bytes).sum();
    if size > VERIFY_BYTES_MAX {
        return vec![Finding::ok(format!("{team}: {} of Parquet were not read to be verified", bytes(size)))];
    }
    let damaged: Vec<(String, Error)> =
        entries.par_iter().filter_map(|entry| Some((entry.id.date.to_string(), cache.verify(entry).err()?))).collect();
    let Some((_, first)) = damaged.first() else {
        return vec![Finding::ok(format!("{team}: {} of Parquet were read; every digest is right", bytes(size)))];
    };
    let dates: Vec<&str> = damaged.iter().map(|(date, _)| date.as_str()).collect();
    let text = format!("{team}: the cache is damaged at {}: {first}", few(&dates));
    vec![Finding::problem(text, format!("{ingest} --force"))]
}

/// Placement shares a team's days among its members; one of them may be alone with all. `None` if there are none here.
fn memory(config: &Config, team: &Team, range: DateRange) -> Option<Finding> {
    let looked = config.datasets.iter().filter_map(|dataset| LocalDates::look(dataset, range).ok());
    let found: Vec<LocalDates> = looked.filter(|found| !found.dates.is_empty()).collect();
    if found.is_empty() {
        return None;
    }
    let needed: u64 = found.iter().map(|found| found.memory_bytes).sum();
    let max = config.limits.data_bytes_max;
    let members = config.data_members(team).len().max(1) as u64;
    let text = format!(
        "{team}: about {} of memory for its days here, shared by {members}; data_bytes_max is {} a node",
        bytes(needed),
        bytes(max)
    );
    let hint = "raise limits.data_bytes_max, or let more nodes hold the team's dates";
    let reads = !found.iter().any(|found| found.source.is_parsed());
    Some(match needed {
        all if all <= max => Finding::ok(text),
        all if all / members <= max => Finding::warning(format!("{text}: too little for one alone"), hint),
        _ if reads => Finding::warning(format!("{text}: the rest is read from disk by every scan"), hint),
        _ => Finding::problem(format!("{text}: too little"), hint),
    })
}
