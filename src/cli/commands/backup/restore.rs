//! `overlay restore`: loads a snapshot through ordinary writes, so that the cluster places and replicates it.
//!
//! Each table is built under a staging name, and then renamed or merged into the table that has its name. Either is one
//! change, so devices can write throughout. Every step can be repeated, which is how an interrupted restore continues.
//! A table that cannot be merged keeps its staging name, so that later backups have its rows, and the others proceed,
//! except for a page that needs it.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use overlay_air_quality::reserved_names::has_views;
use overlay_client::Client;
use overlay_client::tables::new_change_id;
use overlay_cluster::held::Held;
use overlay_cluster::jobs::Job;
use overlay_cluster::publications::Publication;
use overlay_cluster::tables::names::{INSTRUMENTS_PREFIX, is_object_name};
use overlay_cluster::tables::networks::stored_network;
use overlay_cluster::tables::objects::Object;
use overlay_cluster::tables::{LostRows, Origin, TableEntry, TableVersion};
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::sql_state::SqlState;
use overlay_core::network::{Network, Rules};
use overlay_core::plural::plural;
use overlay_core::public_list::PublicList;
use overlay_export::archive::Archive;
use overlay_export::restore::{Batch, Relation, Step, batches, relation, source_digest, staging_name};
use overlay_export::snapshot::{Snapshot, Table};
use overlay_node::write::check_table_name;
use overlay_transport::devices::DeviceRequest;
use overlay_transport::objects::{ListChange, ObjectRequest, RulesChange};
use overlay_transport::services::{TableEdit, TableWrite};

use super::{CONCURRENT_COPIES, repair, report_omissions, take_over, tokens};
use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit, to_cli_error};
use crate::cli::target;

#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// A directory, or s3://BUCKET/PREFIX
    #[arg(required_unless_present = "take_over")]
    location: Option<String>,
    /// Replace the original cluster: send its heartbeat and messages, and use its sessions at MQTT brokers
    ///
    /// Without this, a restored cluster holds those back. Without a location, it only releases them.
    #[arg(long, conflicts_with_all = ["dry_run", "repair"])]
    take_over: bool,
    /// The snapshot to restore [default: the latest that has rows]
    #[arg(long, value_name = "NUMBER", requires = "location")]
    snapshot: Option<u32>,
    /// Restore only this table with its sites, flags and calibrations, and no tokens
    #[arg(long, value_name = "NAME", requires = "location")]
    table: Option<String>,
    /// Give that table another name
    #[arg(long = "as", value_name = "NEW_NAME", requires = "table", value_parser = parse_name)]
    new_name: Option<String>,
    /// Only verify the snapshot; needs no cluster
    #[arg(long)]
    dry_run: bool,
    /// Leave retention off, so that rows that have expired since the backup are kept
    #[arg(long, requires = "location")]
    no_retention: bool,
    /// Only replace the cluster's corrupt and lost files by their copies in the backup
    #[arg(long, conflicts_with_all = ["snapshot", "new_name", "dry_run", "no_retention"])]
    repair: bool,
}

fn parse_name(name: &str) -> Result<String, String> {
    check_table_name(name).map(|()| name.to_owned())
}

/// Runs `overlay restore`.
pub fn run(global: &GlobalArgs, arguments: &RestoreArgs) -> Result<Exit, CliError> {
    let runtime = target::io_runtime()?;
    let client = (!arguments.dry_run).then(|| target::leader_client(global, &runtime)).transpose()?;
    runtime.block_on(async {
        let Some(location) = &arguments.location else {
            if let Some(client) = &client {
                take_over::release(client).await?;
            }
            return Ok(Exit::OK);
        };
        let archive = Archive::open(location).map_err(CliError::from_export)?;
        if arguments.repair
            && let Some(client) = &client
        {
            archive.check_format().await.map_err(CliError::from_export)?;
            return repair::run(client, &archive, arguments.table.as_deref()).await;
        }
        let (number, mut snapshot) = select_snapshot(&archive, arguments.snapshot).await?;
        let restore = match &client {
            Some(client) => Some(Restore::new(client, &archive).await?),
            None => None,
        };
        let mut selected_rules = Rules::default();
        let mut selected_list = None;
        if let Some(name) = &arguments.table {
            let Network { name: network, rules, .. } = snapshot.network_of(name);
            selected_rules = rules;
            selected_list = Some(ListChange::Restore { saved: snapshot.public_list(&network), network });
            let new_name = arguments.new_name.as_ref().unwrap_or(name);
            if is_object_name(name) && new_name != name {
                return Err(CliError::new(Exit::USAGE, format!("{name} is an alert or a public page; omit --as")));
            }
            let network = restore.as_ref().map_or_else(|| new_name.clone(), |restore| restore.network_name(new_name));
            snapshot.select(name, new_name, &network).map_err(CliError::from_export)?;
        }
        if arguments.no_retention {
            snapshot.tables.iter_mut().for_each(|table| table.retention = None);
        }
        let Some(restore) = restore else {
            verify(&archive, &snapshot).await?;
            println!("snapshot {number} is intact: {}", snapshot.summary());
            return Ok(report_omissions(&snapshot));
        };
        let client = restore.client;
        let selected = arguments.new_name.as_ref().or(arguments.table.as_ref());
        for table in snapshot.tables.iter().filter(|table| Some(&table.name) == selected) {
            if restore.existing.get(&table.name).is_some_and(|entry| relation(table, entry) == Relation::Later) {
                let message = format!("table {:?} already exists, and has changed since the backup", table.name);
                let hint = "choose another name with --as NEW_NAME, or replace its corrupt files with --repair";
                return Err(CliError::new(Exit::FAILED, message).hint(hint));
            }
        }
        verify(&archive, &snapshot).await?;
        // A cluster that only tests the backup must not begin to write to it.
        let schedules =
            snapshot.tables.extract_if(.., |table| table.object::<Job>().is_some_and(|job| job.is_backup()));
        let had_schedule = schedules.count() > 0;
        snapshot.tables.retain(|table| table.object::<Held>().is_none());
        if !arguments.take_over {
            let known = BTreeMap::from_iter(client.list_with_tombstones().await.map_err(to_cli_error(client))?);
            // A cluster that has removed the very object of the backup is the original.
            let created = snapshot.tables.iter().filter(|table| match known.get(&table.name) {
                Some(entry) => entry.current().is_none() && !entry.clock.includes(&table.last_change.0),
                None => true,
            });
            take_over::hold(client, created).await?;
        }
        let is_empty = snapshot.tables.is_empty();
        let mut new_tables = snapshot.tables.iter().filter(|table| !restore.existing.contains_key(&table.name));
        let has_new_page = new_tables.any(|table| table.object::<Publication>().is_some());
        let saved_tokens = snapshot.tokens.take();
        snapshot.tables.sort_by_key(Step::of);
        let before_tokens = snapshot.tables.partition_point(|table| Step::of(table) <= Step::Instruments);
        let (supporting, others) = snapshot.tables.split_at(before_tokens);
        let mut outcome = Outcome { is_complete: true, left_out: BTreeSet::new(), problems: BTreeMap::new() };
        if let Some((name, list)) = selected.zip(selected_list)
            && snapshot.tables.iter().any(|table| table.name == *name && has_views(&table.schema))
        {
            restore.change_list(name, list).await.map_err(to_cli_error(client))?;
        }
        restore.restore_tables(&snapshot, supporting, &mut outcome).await?;
        // The tokens precede the readings, because a device does not repeat one that was rejected.
        if arguments.table.is_none() {
            outcome.is_complete &= tokens::restore(client, &archive, number, saved_tokens).await?;
        }
        restore.restore_tables(&snapshot, others, &mut outcome).await?;
        if let Some(name) = selected
            && !selected_rules.is_empty()
            && outcome.problems.is_empty()
        {
            restore.restore_rules(name, selected_rules).await.map_err(to_cli_error(client))?;
        }
        let Outcome { is_complete, mut left_out, problems } = outcome;
        for (name, problem) in &problems {
            eprintln!("{name} was not restored: {problem}");
            left_out.insert(name.clone());
        }
        snapshot.tables.retain(|table| !left_out.contains(&table.name));
        if is_empty {
            let error = CliError::new(Exit::FAILED, format!("snapshot {number} has no tables, so none was restored"));
            return Err(error.hint("it is the backup of an empty node; check the location and --snapshot"));
        }
        if had_schedule {
            eprintln!("note: a restore schedules no backups; run `overlay backup {location} --every 1d`");
        }
        if has_new_page {
            eprintln!(
                "warning: a restored page shows the sites that were public at the time of the backup; if one was made \
                 private later, repeat that now with `overlay site`"
            );
        }
        println!("restored snapshot {number}: {}", snapshot.summary());
        let exit = report_omissions(&snapshot);
        let entries = client.list_for_write().await.map_err(to_cli_error(client))?;
        if arguments.take_over {
            take_over::release(client).await?;
        } else {
            take_over::explain(&entries);
        }
        let has_expired_rows = report_expired(&entries, &snapshot);
        if !problems.is_empty() {
            let names: Vec<&str> = problems.keys().map(String::as_str).collect();
            let message = format!("could not restore {}: {}", plural(names.len(), "table"), names.join(", "));
            return Err(CliError::new(Exit::FAILED, message).hint("keep this snapshot until all tables are restored"));
        }
        Ok(if has_expired_rows || !is_complete { Exit::PARTIAL } else { exit })
    })
}

/// Reads the snapshot `requested`, or else the latest. Skips empty ones, which release 0.2.0 let a new node add.
async fn select_snapshot(archive: &Archive, requested: Option<u32>) -> Result<(u32, Snapshot), CliError> {
    let (number, snapshot) = archive.read_snapshot(requested).await.map_err(CliError::from_export)?;
    if requested.is_none()
        && snapshot.rows() == 0
        && let Some((earlier, snapshot)) = archive.latest_with_rows().await.map_err(CliError::from_export)?
    {
        eprintln!("note: using snapshot {earlier}, because snapshot {number} has no rows");
        return Ok((earlier, snapshot));
    }
    Ok((number, snapshot))
}

/// Says what to do about a table whose restore has failed, given the cluster's `entries` after the failure.
fn remedy(table: &Table, entries: &[(String, TableEntry)]) -> String {
    let name = &table.name;
    let staging = staging_name(table);
    if rows_of(entries, &staging) != Some(table.rows()) || rows_of(entries, name).is_none() {
        return "  Remove the cause, and run the same command again.".to_owned();
    }
    format!(
        "  {name} is unchanged, and the snapshot's table is loaded as {staging}.\n  Make {name} fit with ALTER TABLE, or \
         run `overlay table rename {name} NEW_NAME`. Then run the same command again."
    )
}

/// Returns the number of rows of the table `name`, if it exists.
fn rows_of(entries: &[(String, TableEntry)], name: &str) -> Option<u64> {
    let (_, entry) = entries.iter().find(|(listed, _)| listed == name)?;
    entry.current().map(TableVersion::rows)
}

/// Reports that a later version of a table is kept. Returns whether that has at least as many rows.
fn report_later(table: &Table, entry: &TableEntry) -> bool {
    let name = &table.name;
    if is_object_name(name) {
        return true;
    }
    let rows = entry.current().map_or(0, TableVersion::rows);
    eprintln!(
        "kept {name}, which has changed since the backup and has {} instead of {}; for its earlier rows, use --table \
         {name} --as NEW_NAME",
        plural(rows, "row"),
        table.rows()
    );
    rows >= table.rows()
}

/// Warns about the rows of the snapshot that retention has dropped. Returns whether there are any.
fn report_expired(entries: &[(String, TableEntry)], snapshot: &Snapshot) -> bool {
    let mut has_expired_rows = false;
    for table in snapshot.tables.iter().filter(|table| table.retention.is_some()) {
        let expired = rows_of(entries, &table.name).map_or(0, |rows| table.rows().saturating_sub(rows));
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

struct Restore<'a> {
    client: &'a Client,
    archive: &'a Archive,
    /// The tables of the cluster before this run.
    existing: BTreeMap<String, TableEntry>,
    /// Those of them that have a conflict.
    conflicts: BTreeSet<String>,
}

/// The result of the tables so far.
struct Outcome {
    is_complete: bool,
    /// The tables of which the cluster keeps a later version.
    left_out: BTreeSet<String>,
    /// The cause and the remedy for each table that has failed.
    problems: BTreeMap<String, String>,
}

impl<'a> Restore<'a> {
    async fn new(client: &'a Client, archive: &'a Archive) -> Result<Restore<'a>, CliError> {
        client.list_for_write().await.map_err(to_cli_error(client))?;
        // This listing also moves the latest readings into partitions, where they can be checked.
        let (entries, _) = client.list_histories().await.map_err(to_cli_error(client))?;
        let conflicts =
            entries.windows(2).filter(|pair| pair[0].0 == pair[1].0).map(|pair| pair[0].0.clone()).collect();
        let existing = entries.into_iter().filter(|(_, entry)| entry.current().is_some()).collect();
        Ok(Restore { client, archive, existing, conflicts })
    }

    /// Restores some `tables` of `snapshot`. Fails only if the others would fail too.
    async fn restore_tables(
        &self,
        snapshot: &Snapshot,
        tables: &[Table],
        outcome: &mut Outcome,
    ) -> Result<(), CliError> {
        let client = self.client;
        for table in tables {
            let obstacle = self.obstacle(table).map(str::to_owned);
            if let Some(obstacle) = obstacle.or_else(|| self.page_obstacle(snapshot, table, outcome)) {
                outcome.problems.insert(table.name.clone(), obstacle);
                continue;
            }
            if let Some(entry) = self.existing.get(&table.name) {
                outcome.is_complete &= repair::repair_table(client, self.archive, &table.name, entry).await?.lost == 0;
                if relation(table, entry) == Relation::Later {
                    outcome.is_complete &= report_later(table, entry);
                    outcome.left_out.insert(table.name.clone());
                    continue;
                }
            }
            let Err(failure) = self.restore_table(snapshot, table).await else { continue };
            let error = to_cli_error(client)(failure);
            // If the cluster accepts no writes, each further table would only wait for its own timeout.
            let Ok(entries) = client.list_for_write().await else {
                eprintln!("{} was not restored; run the same command again to continue", table.name);
                return Err(error);
            };
            let problem = format!("{}\n{}", error.to_single_line(), remedy(table, &entries));
            outcome.problems.insert(table.name.clone(), problem);
        }
        Ok(())
    }

    /// Returns the reason and the remedy if `table` is a public page that could show other sites than it did.
    fn page_obstacle(&self, snapshot: &Snapshot, table: &Table, outcome: &Outcome) -> Option<String> {
        let page: Publication = table.object().filter(|_| self.needs_rows(table))?;
        let needed = snapshot.status_tables(&page.table);
        if let Some(failed) = needed.iter().find(|name| outcome.problems.contains_key(*name)) {
            return Some(format!("it needs {failed}, which decides about its sites; restore that first"));
        }
        if page.has_list {
            return None;
        }
        // The Leader would accept every outdoor site that it finds.
        let differs = |name: &&String| {
            let saved = snapshot.tables.iter().find(|table| table.name == **name);
            let is_kept = |entry| saved.is_none_or(|saved| relation(saved, entry) != Relation::Restored);
            snapshot.omits(name) || self.existing.get(*name).is_some_and(is_kept)
        };
        let other = needed.iter().filter(|name| !is_object_name(name)).find(differs)?;
        Some(format!("it has no list of its sites, and {other} is not as it was; run `overlay publish {}`", page.table))
    }

    /// Returns the name of the network that `table` had in the cluster before this run.
    fn network_name(&self, table: &str) -> String {
        let stored = Vec::from_iter(self.existing.iter().filter_map(|(name, entry)| stored_network(name, entry)));
        Network::find(&stored, table).map_or_else(|| table.to_owned(), |network| network.name.clone())
    }

    /// Gives the network `name` those of the `saved` rules that it lacked before this run.
    async fn restore_rules(&self, name: &str, saved: Rules) -> Result<(), Failure> {
        let entry_name = format!("{}{name}", Network::PREFIX);
        let stored = self.existing.get(&entry_name).and_then(|entry| stored_network(&entry_name, entry));
        let mut kept = stored.map(|network| network.rules).unwrap_or_default();
        kept.implied = kept.implied.or(saved.implied);
        let rules = RulesChange::Restore(kept.or_choices_of(saved));
        self.client.manage_objects(&ObjectRequest::SetRules { table: name.to_owned(), rules }).await.map(drop)
    }

    async fn change_list(&self, table: &str, list: ListChange) -> Result<(), Failure> {
        self.client.manage_objects(&ObjectRequest::ChangePublicList { table: table.to_owned(), list }).await.map(drop)
    }

    /// Returns whether the rows of `table` have yet to be added to the cluster.
    fn needs_rows(&self, table: &Table) -> bool {
        let Some(entry) = self.existing.get(&table.name) else { return true };
        // An existing view, alert or page is kept. So is a table to which the snapshot has nothing to add.
        let has_no_effect = table.partitions.is_empty() && !table.schema.has_unique_key;
        if has_no_effect && table.schema.is_view() == entry.view().is_some() {
            return false;
        }
        relation(table, entry) == Relation::Separate
    }

    /// Returns the reason and the remedy if the name of `table` cannot be written at all.
    fn obstacle(&self, table: &Table) -> Option<&'static str> {
        let entry = self.existing.get(&table.name)?;
        if is_object_name(&table.name) {
            return None;
        }
        if self.conflicts.contains(&table.name) {
            return Some("it has a conflict; resolve that with `overlay table conflicts`, and restore again");
        }
        if matches!(entry.origin, Origin::Configured | Origin::Hidden) && self.needs_rows(table) {
            return Some("its name belongs to a dataset in the configuration file; use --table with --as NEW_NAME");
        }
        None
    }

    async fn restore_table(&self, snapshot: &Snapshot, table: &Table) -> Result<(), Failure> {
        if let Some(Network { name, added, rules, .. }) = table.object() {
            // Unlike the stored entry, these requests respect the networks that the cluster has.
            for table in added {
                self.client.manage_objects(&ObjectRequest::AddToNetwork { network: name.clone(), table }).await?;
            }
            self.restore_rules(&name, rules).await?;
            eprintln!("restored the network {name}");
            return Ok(());
        }
        let name = &table.name;
        if let Some(owner) = name.strip_prefix(INSTRUMENTS_PREFIX)
            && self.existing.contains_key(name)
        {
            // The Leader adds the backup's instruments to those of the devices that were added since.
            let document = table.schema.view.as_ref().map(|view| &view.document);
            let findings = serde_json::json!({ "backup": document }).to_string();
            let request = DeviceRequest::Record { table: owner.to_owned(), findings };
            return self.client.manage_objects(&ObjectRequest::Devices(request)).await.map(drop);
        }
        if let Some((network, saved)) = name.strip_prefix(PublicList::PREFIX).zip(table.object()) {
            return self.change_list(network, ListChange::Restore { network: network.to_owned(), saved }).await;
        }
        let staging = staging_name(table);
        let is_staged = self.existing.contains_key(&staging);
        if !self.needs_rows(table) {
            if is_staged {
                self.edit(&staging, TableEdit::Remove).await?;
            }
            eprintln!("{name} is already present");
        } else if is_object_name(name) {
            // Under a staging name, any reader could see the address of a webhook.
            self.edit(name, TableEdit::Create(table.schema.clone())).await?;
            eprintln!("restored {name}");
        } else {
            if table.partitions.is_empty() && !is_staged {
                self.edit(&staging, TableEdit::Create(table.schema.clone())).await?;
            }
            self.add_partitions(&staging, table).await?;
            self.rename_or_merge(&staging, name, &snapshot.losses(table)).await?;
        }
        if !table.tags.is_empty() {
            self.edit(name, TableEdit::Tag { added: table.tags.clone(), removed: BTreeSet::new() }).await?;
        }
        // A period that was set since may be longer.
        if table.retention.is_some() && self.existing.get(name).is_none_or(|entry| entry.retention.is_none()) {
            self.edit(name, TableEdit::Retain(table.retention)).await?;
        }
        Ok(())
    }

    /// Moves the rows of a staging table to the table `name`, which a device may create at any moment. They are never
    /// visible there without the marks for `losses`.
    async fn rename_or_merge(&self, staging: &str, name: &str, losses: &[LostRows]) -> Result<(), Failure> {
        self.mark_lost(staging, losses).await?;
        match self.edit(staging, TableEdit::Rename(name.to_owned())).await {
            Ok(()) => eprintln!("restored {name}"),
            Err(failure) if failure.state == Some(SqlState::DuplicateTable) => {
                self.mark_lost(name, losses).await?;
                self.edit(name, TableEdit::MergeEarlier(staging.to_owned())).await?;
                self.edit(staging, TableEdit::Remove).await?;
                eprintln!("restored {name}, and merged it with the rows that have arrived since");
            }
            Err(failure) => return Err(failure),
        }
        Ok(())
    }

    async fn mark_lost(&self, name: &str, losses: &[LostRows]) -> Result<(), Failure> {
        if losses.is_empty() {
            return Ok(());
        }
        self.edit(name, TableEdit::MarkLost(losses.to_vec())).await
    }

    async fn add_partitions(&self, name: &str, table: &Table) -> Result<(), Failure> {
        let read = async |id: PartitionId| {
            self.archive
                .read_partition(id)
                .await
                .map_err(|error| Failure::new(Reason::Storage, CliError::from_export(error).to_single_line()))
        };
        let mut sources = table.sources.clone();
        sources.insert(source_digest(table));
        let mut batches = batches(table).into_iter().peekable();
        while let Some(Batch { team, partitions, .. }) = batches.next() {
            let mut table_write = TableWrite {
                name: name.to_owned(),
                schema: table.schema.clone(),
                partitions,
                // The Leader ignores a write whose sources it already has.
                sources: if batches.peek().is_none() { sources.clone() } else { BTreeSet::new() },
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
