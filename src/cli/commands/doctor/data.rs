//! Checks this host's CSV files and Parquet caches for the teams that have nodes here.

use overlay_config::{Config, DatasetConfig};
use overlay_core::plural::{agree, plural};
use overlay_core::{Date, DateRange, NodeId, Team};
use overlay_membership::unassigned_days::UnassignedDaySet;
use overlay_node::{DataSource, LocalDates};
use overlay_output::table::{abbreviate, format_bytes, format_count};
use overlay_storage::{Error, PartitionDir};
use rayon::prelude::*;

use super::finding::Finding;
use super::unassigned_days::date_range_hint;
use crate::cli::target::{ingest_command, repair_command};

/// Maximum cache size for which digests are verified. For a larger cache, only file lengths are compared.
const VERIFY_BYTES_MAX: u64 = 2 << 30;

/// Returns at least one finding for each dataset and each team that has a data node on this host.
pub fn check_data(
    config: &Config,
    local_nodes: &[NodeId],
    unassigned: &[UnassignedDaySet],
    config_flag: &str,
) -> Vec<Finding> {
    let members = |team: &Team| -> Vec<NodeId> {
        config.data_members(team).into_iter().filter(|id| local_nodes.contains(id)).collect()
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
            let team_findings = check_team(config, dataset, team, *range, members, unassigned, config_flag);
            findings.extend(team_findings.into_iter().map(|finding| finding.with_prefix(&name)));
        }
    }
    findings.extend(local_teams.iter().filter_map(|(team, range, _)| check_memory(config, team, *range)));
    findings
}

/// Returns the name under which a team's findings are listed. A single node has no use for teams.
fn label<'a>(config: &Config, team: &'a Team) -> &'a str {
    if config.processes.len() == 1 { "dataset" } else { team.as_str() }
}

fn check_team(
    config: &Config,
    dataset: &DatasetConfig,
    team: &Team,
    range: DateRange,
    members: &[NodeId],
    unassigned: &UnassignedDaySet,
    config_flag: &str,
) -> Vec<Finding> {
    let label = label(config, team);
    let ids = overlay_core::ids::join_ids(members, " ");
    let ingest = ingest_command(&dataset.root, config_flag);
    let local_data = match LocalDates::inspect(dataset, range) {
        Ok(dates) => dates,
        Err(error) => return vec![unusable_data(label, &ids, &error, &ingest)],
    };
    if local_data.dates.is_empty() {
        let text = format!("{label}: this host has no data for its dates, so {ids} will have no data");
        let default_hint =
            || format!("copy the files for {} to {} into {}/data", range.from, range.to, dataset.root.display());
        return vec![Finding::warning(text, date_range_hint(team, unassigned).unwrap_or_else(default_hint))];
    }
    let present = local_data.dates.len();
    // The only team of a node without a configuration owns all dates, so none of them is expected.
    let is_unbounded = range == DateRange::ALL;
    let days = match is_unbounded {
        true => format!("{ids}: {}", plural(present, "day")),
        false => format!("{label} ({ids}): {present} of {}", plural(range.to.days() - range.from.days() + 1, "day")),
    };
    let mut text = format!("{days} {} on this host", agree(present, "is", "are"));
    if let (Some(first), Some(last)) = (local_data.dates.first(), local_data.dates.last()) {
        text.push_str(&format!(", {first} to {last}"));
    }
    let all_dates = std::iter::successors(Some(range.from), |date| Some(date.next()))
        .take_while(|date| !is_unbounded && *date <= range.to);
    let missing = all_dates.filter(|date| local_data.dates.binary_search(date).is_err());
    let missing: Vec<Date> = missing.collect();
    if !missing.is_empty() {
        text.push_str(&format!("; missing: {}", abbreviate(&missing)));
    }
    if let Some(rows) = local_data.rows {
        text.push_str(&format!("; {}", plural(format_count(rows), "row")));
    }
    let cache = dataset.cache.display();
    let mut findings = vec![match local_data.source {
        DataSource::Cache => Finding::ok(format!("{text}; cache {cache} is up to date")),
        DataSource::CacheOnly => {
            Finding::ok(format!("{text}; using only the cache {cache}, because the CSV files are not on this host"))
        }
        DataSource::Csv => {
            let text = format!("{text}; no cache, so every start parses {} of CSV", format_bytes(local_data.csv_bytes));
            Finding::warning(text, ingest.clone())
        }
        DataSource::Replicas => Finding::ok(text),
        DataSource::CsvFallback => {
            let reason = PartitionDir::open(&dataset.cache).err().map(|error| error.to_string()).unwrap_or_default();
            let text = format!("{text}; {reason}, so every start parses {} of CSV", format_bytes(local_data.csv_bytes));
            Finding::problem(text, format!("{ingest} --force"))
        }
    }];
    if !local_data.source.is_csv() {
        findings.extend(verify_cache(dataset, label, range, &ingest));
    }
    findings
}

fn unusable_data(label: &str, ids: &str, error: &Error, ingest: &str) -> Finding {
    let fallback_hint = || error.hint().unwrap_or("check the directory's permissions and symbolic links").to_owned();
    let hint = repair_command(error, ingest).unwrap_or_else(fallback_hint);
    Finding::problem(format!("{label}: {ids} will not start: {error}"), hint)
}

/// Verifies the cache's files against the digests in its manifest.
fn verify_cache(dataset: &DatasetConfig, label: &str, range: DateRange, ingest: &str) -> Vec<Finding> {
    let cache = match PartitionDir::open(&dataset.cache) {
        Ok(cache) => cache,
        Err(error) => return vec![Finding::problem(format!("{label}: {error}"), ingest)],
    };
    let entries: Vec<_> = cache.manifest().partitions(range).collect();
    let size: u64 = entries.iter().map(|entry| entry.file_bytes).sum();
    if size > VERIFY_BYTES_MAX {
        let text =
            format!("{label}: {} of Parquet is too large to verify; digests were not checked", format_bytes(size));
        return vec![Finding::ok(text)];
    }
    let corrupt: Vec<(String, Error)> =
        entries.par_iter().filter_map(|entry| Some((entry.id.date.to_string(), cache.verify(entry).err()?))).collect();
    let Some((_, first_error)) = corrupt.first() else {
        return vec![Finding::ok(format!("{label}: verified {} of Parquet; all digests match", format_bytes(size)))];
    };
    let dates: Vec<&str> = corrupt.iter().map(|(date, _)| date.as_str()).collect();
    let text = format!("{label}: the cache is corrupt for {}: {first_error}", abbreviate(&dates));
    vec![Finding::problem(text, format!("{ingest} --force"))]
}

/// Compares the memory that a team's partitions need with the limit per node. Placement spreads them over the team's
/// members, but a single surviving member may have to store them all. Returns `None` if the team has no data on this
/// host.
fn check_memory(config: &Config, team: &Team, range: DateRange) -> Option<Finding> {
    let inspected = config.datasets.iter().filter_map(|dataset| LocalDates::inspect(dataset, range).ok());
    let datasets: Vec<LocalDates> = inspected.filter(|datasets| !datasets.dates.is_empty()).collect();
    if datasets.is_empty() {
        return None;
    }
    let needed_bytes: u64 = datasets.iter().map(|dataset| dataset.memory_bytes).sum();
    let limit_bytes = config.limits.data_bytes_max;
    let member_count = config.data_members(team).len().max(1) as u64;
    let text = format!(
        "{}: its local data needs about {} of memory (data nodes: {member_count}); data_bytes_max is {} per node",
        label(config, team),
        format_bytes(needed_bytes),
        format_bytes(limit_bytes)
    );
    let hint = "raise limits.data_bytes_max, or add data nodes to the team";
    let can_read_from_disk = !datasets.iter().any(|dataset| dataset.source.is_csv());
    Some(match needed_bytes {
        total if total <= limit_bytes => Finding::ok(text),
        total if total / member_count <= limit_bytes => {
            Finding::warning(format!("{text}: not enough if only one node is running"), hint)
        }
        _ if can_read_from_disk => Finding::warning(format!("{text}: every scan reads the remainder from disk"), hint),
        _ => Finding::problem(format!("{text}: not enough"), hint),
    })
}
