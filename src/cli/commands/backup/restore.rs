//! `overlay restore`: loads a snapshot through ordinary writes, so that the cluster places and replicates it.
//!
//! Each table is built under a staging name and then renamed, so a table that has its own name is complete. Every step
//! can be repeated, which is how an interrupted restore continues.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use overlay_client::Client;
use overlay_client::tables::new_change_id;
use overlay_cluster::tables::TableEntry;
use overlay_cluster::tables::compaction::RESTORING_PREFIX;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::plural::plural;
use overlay_core::{Date, DateRange, PartitionId, Team};
use overlay_export::archive::{Archive, Partition, Snapshot, Table};
use overlay_transport::services::{TableEdit, TableWrite};
use xxhash_rust::xxh3::Xxh3;

use super::{CONCURRENT_COPIES, report_omissions, summarize};
use crate::cli::arguments::GlobalArgs;
use crate::cli::commands::table::to_cli_error;
use crate::cli::error::{CliError, Exit};
use crate::cli::target;

/// The size of the rows as CSV at which a write is ended. The Leader holds at most 16 GiB of uploads, for an hour.
const BATCH_CSV_BYTES: u64 = 4 << 30;

#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// A directory, or s3://BUCKET/PREFIX
    location: String,
    /// The snapshot to restore [default: the latest]
    #[arg(long, value_name = "NUMBER")]
    snapshot: Option<u32>,
    /// Only verify the snapshot; needs no cluster
    #[arg(long)]
    dry_run: bool,
    /// Leave retention off, so that rows that have expired since the backup are kept
    #[arg(long)]
    no_retention: bool,
}

/// Runs `overlay restore`.
pub fn run(global: &GlobalArgs, arguments: &RestoreArgs) -> Result<Exit, CliError> {
    let runtime = target::io_runtime()?;
    let client = (!arguments.dry_run).then(|| target::leader_client(global, &runtime)).transpose()?;
    runtime.block_on(async {
        let archive = Archive::open(&arguments.location).map_err(CliError::from_export)?;
        let (number, mut snapshot) = archive.read_snapshot(arguments.snapshot).await.map_err(CliError::from_export)?;
        if arguments.no_retention {
            snapshot.tables.iter_mut().for_each(|table| table.retention = None);
        }
        let Some(client) = &client else {
            verify(&archive, &snapshot).await?;
            println!("snapshot {number} is intact: {}", summarize(&snapshot));
            return Ok(report_omissions(&snapshot));
        };
        let entries = client.list_for_write().await.map_err(to_cli_error(client))?;
        check_empty(&entries, &snapshot)?;
        verify(&archive, &snapshot).await?;
        let restore = Restore { client, archive, existing: entries.into_iter().collect() };
        for table in &snapshot.tables {
            restore.restore_table(table).await.map_err(|failure| {
                eprintln!("{} was not restored; run the same command again to continue", table.name);
                to_cli_error(client)(failure)
            })?;
            eprintln!("restored {}", table.name);
        }
        println!("restored snapshot {number}: {}", summarize(&snapshot));
        let exit = report_omissions(&snapshot);
        let entries = client.list_for_write().await.map_err(to_cli_error(client))?;
        Ok(if report_expired(&entries, &snapshot) { Exit::PARTIAL } else { exit })
    })
}

/// Warns about the rows of the snapshot that retention has dropped. Returns whether there are any.
fn report_expired(entries: &[(String, TableEntry)], snapshot: &Snapshot) -> bool {
    let mut has_expired_rows = false;
    for table in snapshot.tables.iter().filter(|table| table.retention.is_some()) {
        let version = entries.iter().find(|(name, _)| *name == table.name).and_then(|(_, entry)| entry.current());
        let rows = table.partitions.iter().map(|partition| partition.rows).fold(0, u64::saturating_add);
        let expired = version.map_or(0, |version| rows.saturating_sub(version.rows()));
        if expired > 0 {
            has_expired_rows = true;
            eprintln!(
                "warning: dropped {} of {}; to keep all rows, remove the table and restore with --no-retention",
                plural(expired, "expired row"),
                table.name
            );
        }
    }
    has_expired_rows
}

async fn verify(archive: &Archive, snapshot: &Snapshot) -> Result<(), CliError> {
    let reads = stream::iter(snapshot.partition_ids()).map(|id| archive.read_partition(id));
    reads.buffered(CONCURRENT_COPIES).map_ok(drop).try_collect::<()>().await.map_err(CliError::from_export)
}

/// Fails if the cluster has anything that an earlier restore of this snapshot would not have left.
fn check_empty(entries: &[(String, TableEntry)], snapshot: &Snapshot) -> Result<(), CliError> {
    let staging_names: BTreeSet<String> = snapshot.tables.iter().map(staging_name).collect();
    for (name, entry) in entries.iter().filter(|(name, _)| !staging_names.contains(name)) {
        if !snapshot.tables.iter().any(|table| table.name == *name && is_restored(table, entry)) {
            let message = format!("the cluster is not empty: its table {name:?} does not match the snapshot");
            let hint = format!("restore into a new cluster, or discard the table with `overlay table remove {name}`");
            return Err(CliError::new(Exit::FAILED, message).hint(hint));
        }
    }
    Ok(())
}

/// Returns whether `entry` has exactly the partitions of `table`, apart from any rows that have expired. If it has been
/// compacted since, only the number of rows and the newest time can be compared.
fn is_restored(table: &Table, entry: &TableEntry) -> bool {
    let Some(version) = entry.current() else { return false };
    let limit_s = entry.retention.map(|retention| retention.limit_s(entry.expiry.unix_ms));
    // A partition that has lost some rows has another id, but still has its newest row.
    let identify = |id: PartitionId, newest_s: Option<i64>| match limit_s.zip(newest_s) {
        Some((limit_s, newest_s)) if id.date.unix_seconds() < limit_s => {
            (newest_s >= limit_s).then_some((None, newest_s))
        }
        _ => Some((Some(id), 0)),
    };
    let actual = version
        .partitions
        .iter()
        .filter_map(|partition| identify(partition.metadata.id, partition.newest_unix_s(&version.schema)));
    let expected = table.partitions.iter().filter_map(|partition| identify(partition.id, partition.newest_unix_s));
    let rows = table.partitions.iter().map(|partition| partition.rows).fold(0, u64::saturating_add);
    let newest_s = version.partitions.iter().filter_map(|partition| partition.newest_unix_s(&version.schema)).max();
    let is_compacted_copy = version.partitions.iter().any(|partition| partition.is_compacted)
        && newest_s == table.partitions.iter().filter_map(|partition| partition.newest_unix_s).max()
        && (version.rows() == rows || (limit_s.is_some() && version.rows() < rows));
    version.schema == table.schema
        && (entry.retention.is_none() || entry.retention == table.retention)
        && (is_compacted_copy || BTreeSet::from_iter(actual) == BTreeSet::from_iter(expected))
}

/// Returns a name that depends on the table's content, so that the rows of two snapshots are never mixed.
fn staging_name(table: &Table) -> String {
    let mut hash = Xxh3::new();
    hash.update(table.name.as_bytes());
    hash.update(table.schema.json().as_bytes());
    table.partitions.iter().for_each(|partition| hash.update(&partition.id.digest.to_le_bytes()));
    format!("{RESTORING_PREFIX}{:016x}", hash.digest())
}

struct Restore<'a> {
    client: &'a Client,
    archive: Archive,
    /// The tables of the cluster before this run.
    existing: BTreeMap<String, TableEntry>,
}

impl Restore<'_> {
    async fn restore_table(&self, table: &Table) -> Result<(), Failure> {
        if !self.existing.contains_key(&table.name) {
            let staging = staging_name(table);
            if table.partitions.is_empty() && !self.existing.contains_key(&staging) {
                self.edit(&staging, TableEdit::Create(table.schema.clone())).await?;
            }
            self.add_partitions(&staging, table).await?;
            self.edit(&staging, TableEdit::Rename(table.name.clone())).await?;
        }
        if !table.tags.is_empty() {
            self.edit(&table.name, TableEdit::Tag { added: table.tags.clone(), removed: BTreeSet::new() }).await?;
        }
        if table.retention.is_some() {
            self.edit(&table.name, TableEdit::Retain(table.retention)).await?;
        }
        Ok(())
    }

    async fn add_partitions(&self, name: &str, table: &Table) -> Result<(), Failure> {
        let read = async |id: PartitionId| {
            self.archive
                .read_partition(id)
                .await
                .map_err(|error| Failure::new(Reason::Storage, CliError::from_export(error).to_single_line()))
        };
        let mut batches = batches(table).into_iter().peekable();
        while let Some(Batch { team, partitions, .. }) = batches.next() {
            let mut table_write = TableWrite {
                name: name.to_owned(),
                schema: table.schema.clone(),
                partitions,
                // The Leader ignores a write whose sources it already has.
                sources: if batches.peek().is_none() { table.sources.clone() } else { BTreeSet::new() },
                tags: BTreeSet::new(),
                team,
                billed_team: None,
                idempotency_key: None,
                skips_expired_rows: false,
                unstated_columns: Default::default(),
                replace: false,
                change: new_change_id()?,
            };
            let mut outcome = self.client.add_replicas(&table_write, &read).await;
            if outcome.as_ref().is_err_and(|failure| failure.reason == Some(Reason::InvalidQuery))
                && let Some(team) = table_write.team.take()
            {
                eprintln!("note: team {team} stores no data here, so its part of {} is placed by date", table.name);
                outcome = self.client.add_replicas(&table_write, &read).await;
            }
            outcome?;
        }
        Ok(())
    }

    async fn edit(&self, name: &str, edit: TableEdit) -> Result<(), Failure> {
        self.client.edit_table(name, &edit, new_change_id()?).await.map(drop)
    }
}

/// The partitions of one write.
struct Batch {
    team: Option<Team>,
    partitions: Vec<PartitionId>,
    csv_bytes: u64,
}

/// Divides a table into writes. Partitions whose dates overlap stay together, because the Leader would otherwise merge
/// them.
fn batches(table: &Table) -> Vec<Batch> {
    let mut batches: Vec<Batch> = Vec::new();
    let dates = |partition: &Partition| {
        let from = partition.id.date;
        DateRange { from, to: partition.newest_unix_s.and_then(Date::from_unix_seconds).unwrap_or(from).max(from) }
    };
    let groups = DateRange::join_overlapping(table.partitions.iter().map(dates));
    let group_of = |partition: &Partition| groups.partition_point(|group| group.to < partition.id.date);
    for day in table.partitions.chunk_by(|a, b| group_of(a) == group_of(b)) {
        let team = &day[0].team;
        let ids = day.iter().map(|partition| partition.id);
        let csv_bytes = day.iter().map(|partition| partition.csv_bytes).fold(0, u64::saturating_add);
        let has_room = |batch: &Batch| batch.csv_bytes.saturating_add(csv_bytes) <= BATCH_CSV_BYTES;
        match batches.iter_mut().find(|batch| batch.team == *team && has_room(batch)) {
            Some(batch) => {
                batch.partitions.extend(ids);
                batch.csv_bytes += csv_bytes;
            }
            None => batches.push(Batch { team: team.clone(), partitions: ids.collect(), csv_bytes }),
        }
    }
    // The last write registers the table's files, which are remembered until its newest row expires.
    batches.sort_by_key(|batch| batch.partitions.last().copied());
    batches
}
