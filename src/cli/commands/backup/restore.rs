//! `overlay restore`: loads a snapshot through ordinary writes, so that the cluster places and replicates it.
//!
//! Each table is built under a staging name and then renamed, so a table that has its own name is complete. Every step
//! can be repeated, which is how an interrupted restore continues.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use overlay_client::Client;
use overlay_client::tables::new_change_id;
use overlay_cluster::tables::TableEntry;
use overlay_cluster::tables::objects::is_object_name;
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::plural::plural;
use overlay_export::archive::{Archive, Snapshot, Table};
use overlay_export::restore::{Batch, batches, is_restored, staging_name};
use overlay_node::write::check_table_name;
use overlay_transport::services::{TableEdit, TableWrite};

use super::{CONCURRENT_COPIES, report_omissions, summarize};
use crate::cli::arguments::GlobalArgs;
use crate::cli::commands::table::to_cli_error;
use crate::cli::error::{CliError, Exit};
use crate::cli::target;

#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// A directory, or s3://BUCKET/PREFIX
    location: String,
    /// The snapshot to restore [default: the latest]
    #[arg(long, value_name = "NUMBER")]
    snapshot: Option<u32>,
    /// Restore only this table; the cluster may have others
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// Give that table another name
    #[arg(long = "as", value_name = "NEW_NAME", requires = "table", value_parser = parse_name)]
    new_name: Option<String>,
    /// Only verify the snapshot; needs no cluster
    #[arg(long)]
    dry_run: bool,
    /// Leave retention off, so that rows that have expired since the backup are kept
    #[arg(long)]
    no_retention: bool,
}

fn parse_name(name: &str) -> Result<String, String> {
    check_table_name(name).map(|()| name.to_owned())
}

/// Runs `overlay restore`.
pub fn run(global: &GlobalArgs, arguments: &RestoreArgs) -> Result<Exit, CliError> {
    let runtime = target::io_runtime()?;
    let client = (!arguments.dry_run).then(|| target::leader_client(global, &runtime)).transpose()?;
    runtime.block_on(async {
        let archive = Archive::open(&arguments.location).map_err(CliError::from_export)?;
        let (number, mut snapshot) = archive.read_snapshot(arguments.snapshot).await.map_err(CliError::from_export)?;
        if let Some(name) = &arguments.table {
            let new_name = arguments.new_name.as_ref().unwrap_or(name);
            if is_object_name(name) && new_name != name {
                return Err(CliError::new(Exit::USAGE, format!("{name} is an alert or a public page; omit --as")));
            }
            let [rules, new_rules] = [name, new_name].map(|table| overlay_core::flags::table_name(table));
            if snapshot.tables.iter().any(|table| table.name == rules) {
                eprintln!("note: the flags of {name} are a table of their own; restore them with --table {rules} --as {new_rules}");
            }
            snapshot.select(name, new_name).map_err(CliError::from_export)?;
        }
        if arguments.no_retention {
            snapshot.tables.iter_mut().for_each(|table| table.retention = None);
        }
        let Some(client) = &client else {
            verify(&archive, &snapshot).await?;
            println!("snapshot {number} is intact: {}", summarize(&snapshot));
            return Ok(report_omissions(&snapshot));
        };
        let mut entries = client.list_for_write().await.map_err(to_cli_error(client))?;
        if let (Some(_), [table]) = (&arguments.table, &snapshot.tables[..]) {
            entries.retain(|(name, _)| *name == table.name || *name == staging_name(table));
            if entries.iter().any(|(name, entry)| *name == table.name && !is_restored(table, entry)) {
                let message = format!("table {:?} already exists", table.name);
                return Err(CliError::new(Exit::FAILED, message).hint("choose another name with --as NEW_NAME"));
            }
        }
        check_empty(&entries, &snapshot)?;
        verify(&archive, &snapshot).await?;
        let restore = Restore { client, archive, existing: entries.into_iter().collect() };
        // An alert runs as soon as it exists, and would report its table as missing.
        snapshot.tables.sort_by_key(|table| is_object_name(&table.name));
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
    // The state of an alert changes by itself. An existing object is kept.
    for (name, entry) in entries.iter().filter(|(name, _)| !staging_names.contains(name) && !is_object_name(name)) {
        if !snapshot.tables.iter().any(|table| table.name == *name && is_restored(table, entry)) {
            let message = format!("the cluster is not empty: its table {name:?} does not match the snapshot");
            let hint = "restore into a new cluster, or restore one table with --table NAME --as NEW_NAME";
            return Err(CliError::new(Exit::FAILED, message).hint(hint));
        }
    }
    Ok(())
}

struct Restore<'a> {
    client: &'a Client,
    archive: Archive,
    /// The tables of the cluster before this run.
    existing: BTreeMap<String, TableEntry>,
}

impl Restore<'_> {
    async fn restore_table(&self, table: &Table) -> Result<(), Failure> {
        if is_object_name(&table.name) && !self.existing.contains_key(&table.name) {
            // Under a staging name, any reader could see the address of a webhook.
            self.edit(&table.name, TableEdit::Create(table.schema.clone())).await?;
        } else if !self.existing.contains_key(&table.name) {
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
