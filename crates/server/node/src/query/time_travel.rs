//! Adds the table versions that a query names, as `"t@4"` or with `AS OF TIMESTAMP`, to its snapshot.
//!
//! A numbered version never changes, so it excludes the tail even while it is the current one. A time in the middle of
//! live writes selects the last version before it, and marks the result as possibly stale. A version that had a gap is
//! reported as incomplete.

use std::collections::BTreeSet;
use std::sync::Arc;

use overlay_cluster::routing::TableId;
use overlay_cluster::tables::earlier_versions::Position;
use overlay_cluster::tables::history::format_time;
use overlay_cluster::tables::{TableEntry, TablePartition, TableVersion};
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::sql_state::SqlError;
use overlay_core::pinned_table::{PinnedPartition, PinnedTable};
use overlay_functions::datetime::text::parse_timestamp;
use overlay_sql::error::translate;
use overlay_sql::syntax::time_travel::{VersionSelector, named_versions, split_name};

use crate::write::live::tail::{QuerySnapshot, VERSION_GAP};

/// The maximum number of versions that one query may name. Each is reconstructed from the history.
const NAMED_VERSIONS_MAX: usize = 64;

/// Appends the versions that `spec` names to the tables of `snapshot`. `now_ms` is the Unix time.
///
/// # Errors
/// Explains why a version of a table that the query may use cannot be read.
pub(super) fn add_named_versions(snapshot: &mut QuerySnapshot, spec: &QuerySpec, now_ms: u64) -> Result<(), SqlError> {
    let names: BTreeSet<String> = match &spec.kind {
        QueryKind::Sql(sql) => named_versions(sql),
        QueryKind::Range(filter) => filter.table.iter().cloned().collect(),
    };
    if names.len() > NAMED_VERSIONS_MAX {
        return Err(
            format!("the statement names {} table versions; the limit is {NAMED_VERSIONS_MAX}", names.len()).into()
        );
    }
    for name in names.iter().filter(|name| spec.tables.includes(name)) {
        let Some((table, selector)) = split_name(name) else { continue };
        let current = TableId::enumerate(&snapshot.tables).find(|(_, pinned)| &*pinned.name == table);
        let is_configured = current.is_some_and(|(_, pinned)| pinned.version.is_none());
        let entry = snapshot.catalog.imported().latest(table).filter(|_| !is_configured);
        let pinned = match (entry, selector) {
            // The planner reports a table that does not exist. The name may also be that of a side of a conflict.
            (None, VersionSelector::Number(_)) => continue,
            (None, VersionSelector::Time(_)) => {
                return Err(format!(
                    "\"{table}\" has no history; write AS OF directly after the name of a stored table, before any alias"
                ).into());
            }
            (Some(entry), VersionSelector::Number(number)) => pin(
                name,
                entry,
                entry.version_numbered(number).ok_or_else(|| {
                    format!("table \"{table}\" has no version {number}; see `overlay table history {table}`")
                })?,
            ),
            (Some(entry), VersionSelector::Time(text)) => {
                let micros = parse_timestamp(text, Some(spec.time_zone.into())).map_err(|it| translate(&it, ""))?;
                let unix_ms = u64::try_from(micros / 1000).unwrap_or(0);
                let tail = current.map(|(id, pinned)| (pinned, snapshot.arrivals_ms.get(&id).copied()));
                let outcome = match unix_ms <= now_ms {
                    true => version_at(table, entry, tail, unix_ms),
                    false => Err(format!("it is only {} now", format_time(now_ms))),
                };
                let explain =
                    |reason: String| format!("cannot read table \"{table}\" as of {}: {reason}", format_time(unix_ms));
                let (pinned, inexact_since) = outcome.map_err(explain)?;
                if let Some(since) = inexact_since.map(format_time) {
                    if spec.require_current {
                        let reason = format!(
                            "the times of its writes from {since} on are not kept, and this statement needs exact rows; \
                             name a version from `overlay table history {table}` instead"
                        );
                        return Err(explain(reason).into());
                    }
                    snapshot.stale_reasons.push(format!(
                        "table \"{table}\" is read as it was before {since}, because the times of its next writes are not kept"
                    ));
                }
                PinnedTable { name: name.as_str().into(), ..pinned }
            }
        };
        if pinned.schema.is_view() {
            return Err(format!(
                "\"{table}\" is a view, which has no earlier rows; use its query, with a version of each table"
            )
            .into());
        }
        let network = snapshot.catalog.imported().network_of(table).into_record().map(Arc::new);
        let public_list = snapshot.catalog.imported().public_list(table).map(Arc::new);
        Arc::make_mut(&mut snapshot.tables).push(PinnedTable { network, public_list, ..pinned });
    }
    Ok(())
}

/// Returns a table as it was at `unix_ms` or earlier, and its [`Position::inexact_since`]. `tail` is the current table,
/// with the times at which its logged rows arrived.
fn version_at(
    table: &str,
    entry: &TableEntry,
    tail: Option<(&PinnedTable, Option<(u64, u64)>)>,
    unix_ms: u64,
) -> Result<(PinnedTable, Option<u64>), String> {
    let Position { index, mut inexact_since } = entry.position_at(unix_ms)?;
    if let Some((current, arrivals_ms)) = tail {
        // This includes a log that is not recovered yet, which makes the planner recover it and start again.
        if index == entry.history.changes.len() && arrivals_ms.is_none_or(|(_, last_ms)| last_ms <= unix_ms) {
            return Ok((current.clone(), None));
        }
        let first_ms = match arrivals_ms {
            Some((0, _)) => entry.current().map(|version| version.created_at),
            other => other.map(|(first_ms, _)| first_ms),
        };
        inexact_since = inexact_since.into_iter().chain(first_ms).filter(|since_ms| *since_ms <= unix_ms).min();
    }
    let mut version = entry.version_before(index);
    // The writes that created the table had begun, so it existed.
    if version.is_none() && inexact_since.is_some() {
        let created = entry.version_before(index + 1);
        version = created.map(|created| TableVersion { number: 0, partitions: Vec::new(), ..created });
    }
    Ok((pin(table, entry, version.ok_or("it did not exist then")?), inexact_since))
}

fn pin(name: &str, entry: &TableEntry, version: TableVersion) -> PinnedTable {
    let pin_partition = |it: TablePartition| PinnedPartition { id: it.metadata.id, stats: it.metadata.stats };
    let partitions = version.partitions.into_iter().map(pin_partition).collect();
    let mut table =
        PinnedTable { version: Some(version.number), ..PinnedTable::new(name, version.schema, partitions, []) };
    if entry.version_has_gap(version.number) {
        let partitions = Arc::make_mut(&mut table.partitions);
        let index = partitions.partition_point(|other| other.id < VERSION_GAP);
        partitions.insert(index, PinnedPartition { id: VERSION_GAP, stats: None });
    }
    table
}
