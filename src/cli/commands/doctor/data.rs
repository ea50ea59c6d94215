//! Checks this host's CSV files and Parquet caches for the teams that have nodes here.

use overlay_core::plural::{agree, plural};
use overlay_core::{Date, DateRange, NodeId, Team};
use overlay_ingest::{Cache, Error};
use rayon::prelude::*;

use super::finding::Finding;
use super::missing_partitions::abbreviate;
use super::unassigned_days::date_range_hint;
use crate::cli::output::table::{bytes, grouped};
use crate::cli::target::{ingest_command, repair_command};
use crate::config::{Config, DatasetConfig};
use crate::leader::unassigned_days::UnassignedDaySet;
use crate::node::{DataSource, LocalDates};

/// Maximum cache size for which digests are verified. For a larger cache, only file lengths are compared.
const VERIFY_BYTES_MAX: u64 = 2 << 30;

/// Returns at least one finding for each dataset and each team that has a data node on this host.
pub fn data(config: &Config, local: &[NodeId], unassigned: &[UnassignedDaySet], flag: &str) -> Vec<Finding> {
    let members = |team: &Team| -> Vec<NodeId> {
        config.data_members(team).into_iter().filter(|id| local.contains(id)).collect()
    };
    let ranges = config.team_ranges();
    let teams = ranges.iter().map(|(team, range)| (team, *range, members(team)));
    let local_teams: Vec<_> = teams.filter(|(_, _, members)| !members.is_empty()).collect();
    let mut findings = Vec::new();
    for (dataset, unassigned) in config.datasets.iter().zip(unassigned).filter(|(dataset, _)| config.has_files(dataset))
    {
        // The dataset name is only useful if there are several datasets.
        let name = if config.datasets.len() > 1 { format!("{}: ", dataset.name) } else { String::new() };
        for (team, range, members) in &local_teams {
            let found = check_team(dataset, team, *range, members, unassigned, flag);
            findings.extend(found.into_iter().map(|finding| finding.with_prefix(&name)));
        }
    }
    findings.extend(local_teams.iter().filter_map(|(team, range, _)| check_memory(config, team, *range)));
    findings
}

fn check_team(
    dataset: &DatasetConfig,
    team: &Team,
    range: DateRange,
    members: &[NodeId],
    unassigned: &UnassignedDaySet,
    flag: &str,
) -> Vec<Finding> {
    let ids = overlay_core::ids::names(members, " ");
    let ingest = ingest_command(&dataset.root, flag);
    let dates = match LocalDates::inspect(dataset, range) {
        Ok(dates) => dates,
        Err(error) => return vec![unusable_data(team, &ids, &error, &ingest)],
    };
    if dates.dates.is_empty() {
        let text = format!("{team}: none of its days is on this host, so {ids} will have no data");
        let default_hint =
            || format!("copy the files for {} to {} into {}/data", range.from, range.to, dataset.root.display());
        return vec![Finding::warning(text, date_range_hint(team, unassigned).unwrap_or_else(default_hint))];
    }
    let days = range.to.days() - range.from.days() + 1;
    let present = dates.dates.len();
    let mut text =
        format!("{team} ({ids}): {present} of {} {} on this host", plural(days, "day"), agree(present, "is", "are"));
    if let (Some(first), Some(last)) = (dates.dates.first(), dates.dates.last()) {
        text.push_str(&format!(", {first} to {last}"));
    }
    let all_dates =
        std::iter::successors(Some(range.from), |date| Some(date.next())).take_while(|date| *date <= range.to);
    let missing = all_dates.filter(|date| dates.dates.binary_search(date).is_err());
    let missing: Vec<Date> = missing.collect();
    if !missing.is_empty() {
        text.push_str(&format!("; missing: {}", abbreviate(&missing)));
    }
    if let Some(rows) = dates.rows {
        text.push_str(&format!("; {}", plural(grouped(rows), "row")));
    }
    let cache = dataset.cache.display();
    let mut findings = vec![match dates.source {
        DataSource::Cache => Finding::ok(format!("{text}; cache {cache} is up to date")),
        DataSource::CacheOnly => {
            Finding::ok(format!("{text}; using only the cache {cache}, because the CSV files are not on this host"))
        }
        DataSource::Csv => {
            let text = format!("{text}; no cache, so every start parses {} of CSV", bytes(dates.csv_bytes));
            Finding::warning(text, ingest.clone())
        }
        DataSource::Replicas => Finding::ok(text),
        DataSource::CsvFallback => {
            let reason = Cache::open(&dataset.cache).err().map(|error| error.to_string()).unwrap_or_default();
            let text = format!("{text}; {reason}, so every start parses {} of CSV", bytes(dates.csv_bytes));
            Finding::problem(text, format!("{ingest} --force"))
        }
    }];
    if !dates.source.is_parsed() {
        findings.extend(verify_cache(dataset, team, range, &ingest));
    }
    findings
}

fn unusable_data(team: &Team, ids: &str, error: &Error, ingest: &str) -> Finding {
    let fallback_hint = || error.hint().unwrap_or("check the directory's permissions and symbolic links").to_owned();
    let hint = repair_command(error, ingest).unwrap_or_else(fallback_hint);
    Finding::problem(format!("{team}: {ids} will not start: {error}"), hint)
}

/// Verifies the cache's files against the digests in its manifest.
fn verify_cache(dataset: &DatasetConfig, team: &Team, range: DateRange, ingest: &str) -> Vec<Finding> {
    let cache = match Cache::open(&dataset.cache) {
        Ok(cache) => cache,
        Err(error) => return vec![Finding::problem(format!("{team}: {error}"), ingest)],
    };
    let entries: Vec<_> = cache.manifest().partitions(range).collect();
    let size: u64 = entries.iter().map(|entry| entry.file_bytes).sum();
    if size > VERIFY_BYTES_MAX {
        let text = format!("{team}: {} of Parquet is too large to verify; digests were not checked", bytes(size));
        return vec![Finding::ok(text)];
    }
    let corrupt: Vec<(String, Error)> =
        entries.par_iter().filter_map(|entry| Some((entry.id.date.to_string(), cache.verify(entry).err()?))).collect();
    let Some((_, first)) = corrupt.first() else {
        return vec![Finding::ok(format!("{team}: verified {} of Parquet; all digests match", bytes(size)))];
    };
    let dates: Vec<&str> = corrupt.iter().map(|(date, _)| date.as_str()).collect();
    let text = format!("{team}: the cache is corrupt for {}: {first}", abbreviate(&dates));
    vec![Finding::problem(text, format!("{ingest} --force"))]
}

/// Compares the memory that a team's partitions need with the limit per node. Placement spreads them over the team's
/// members, but a single surviving member may have to store them all. Returns `None` if the team has no data on this
/// host.
fn check_memory(config: &Config, team: &Team, range: DateRange) -> Option<Finding> {
    let scanned = config.datasets.iter().filter_map(|dataset| LocalDates::inspect(dataset, range).ok());
    let found: Vec<LocalDates> = scanned.filter(|found| !found.dates.is_empty()).collect();
    if found.is_empty() {
        return None;
    }
    let needed: u64 = found.iter().map(|found| found.memory_bytes).sum();
    let max = config.limits.data_bytes_max;
    let members = config.data_members(team).len().max(1) as u64;
    let text = format!(
        "{team}: its local data needs about {} of memory (data nodes: {members}); data_bytes_max is {} per node",
        bytes(needed),
        bytes(max)
    );
    let hint = "raise limits.data_bytes_max, or add data nodes to the team";
    let can_read_from_disk = !found.iter().any(|found| found.source.is_parsed());
    Some(match needed {
        all if all <= max => Finding::ok(text),
        all if all / members <= max => {
            Finding::warning(format!("{text}: not enough if only one node is running"), hint)
        }
        _ if can_read_from_disk => Finding::warning(format!("{text}: every scan reads the remainder from disk"), hint),
        _ => Finding::problem(format!("{text}: not enough"), hint),
    })
}
