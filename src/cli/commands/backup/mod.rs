//! `overlay backup`: adds a snapshot of all tables to an [`Archive`], which [`restore`] loads.
//!
//! Partitions are immutable, so one listing of the catalog defines a consistent snapshot, and the cluster holds no state
//! for a backup. If a listed partition is merged away or a node fails, the backup continues from a new listing.

mod repair;
pub mod restore;
mod tokens;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::time::Duration;

use futures::{StreamExt, stream};
use overlay_client::Client;
use overlay_cluster::tables::networks::stored_network;
use overlay_cluster::tables::objects::is_object_name;
use overlay_cluster::tables::{Origin, TableEntry, describe_gap};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::plural::plural;
use overlay_core::{PartitionId, site_edits};
use overlay_export::archive::{Archive, Omission, Snapshot, Table};

pub use self::restore::RestoreArgs;
use overlay_output::table::{format_bytes, format_count};
use overlay_output::unassigned_days;

use super::doctor::missing_partitions::abbreviate;
use super::table::export::check_complete;
use super::table::{hidden_table_message, to_cli_error};
use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::target;

/// The number of partitions in transit. Each is held in memory, and occupies one of a node's few transfer slots.
const CONCURRENT_COPIES: usize = 2;
/// With [`RETRY_PAUSE`], enough attempts for several failovers.
const ATTEMPTS_MAX: u32 = 30;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub struct BackupArgs {
    /// A directory, or s3://BUCKET/PREFIX
    location: String,
    /// Also read the partitions that the backup already has, and replace corrupt ones
    #[arg(long)]
    verify: bool,
    /// Then delete all but the latest COUNT snapshots, and the files that only the others need
    #[arg(long, value_name = "COUNT")]
    keep: Option<NonZeroUsize>,
}

/// Runs `overlay backup`.
pub fn run(global: &GlobalArgs, arguments: &BackupArgs) -> Result<Exit, CliError> {
    let runtime = target::io_runtime()?;
    let client = target::leader_client(global, &runtime)?;
    runtime.block_on(async {
        let archive = Archive::create(&arguments.location).map_err(CliError::from_export)?;
        let backup = Backup { client: &client, archive, verify: arguments.verify };
        // Report an inaccessible or unsupported location before anything is downloaded.
        backup.archive.check_format().await.map_err(CliError::from_export)?;
        let mut progress = Progress::default();
        let snapshot = backup.take_snapshot(&mut progress).await?;
        let number = backup.archive.write_snapshot(&snapshot).await.map_err(CliError::from_export)?;
        let copied = plural(progress.copied, "partition");
        let bytes = format_bytes(progress.copied_bytes);
        println!("snapshot {number} in {}: {}; copied {copied}, {bytes}", arguments.location, summarize(&snapshot));
        if snapshot.tokens.is_none() {
            eprintln!("note: {}", tokens::NOT_SAVED);
        }
        if let Some(count) = arguments.keep {
            let pruned = backup.archive.prune(count).await.map_err(CliError::from_export)?;
            println!("deleted {}, {}", plural(pruned.snapshots, "older snapshot"), format_bytes(pruned.bytes));
        }
        Ok(report_omissions(&snapshot))
    })
}

struct Backup<'a> {
    client: &'a Client,
    archive: Archive,
    verify: bool,
}

/// The work of all attempts so far.
#[derive(Default)]
struct Progress {
    has_reached_cluster: bool,
    /// The partitions that are known to be in the archive.
    stored: BTreeSet<PartitionId>,
    copied: usize,
    copied_bytes: u64,
}

enum AttemptError {
    Transient(CliError),
    Permanent(CliError),
}

impl AttemptError {
    fn into_inner(self) -> CliError {
        let (AttemptError::Transient(error) | AttemptError::Permanent(error)) = self;
        error
    }
}

/// The outcome of copying one partition.
enum Copied {
    Bytes(u64),
    AlreadyStored,
    /// No reachable node has an intact file.
    Unavailable(Failure),
}

/// The tables that one attempt has copied.
struct Attempt {
    snapshot: Snapshot,
    /// Further omissions, which another attempt may avoid.
    gaps: Vec<Omission>,
}

impl Backup<'_> {
    /// Makes attempts until one has no gaps. The last is accepted with its gaps, so that one unavailable partition does
    /// not prevent the backup of the others.
    async fn take_snapshot(&self, progress: &mut Progress) -> Result<Snapshot, CliError> {
        for number in 1..ATTEMPTS_MAX {
            let problem = match self.attempt(progress).await {
                Ok(Attempt { snapshot, gaps }) if gaps.is_empty() => return Ok(snapshot),
                Ok(Attempt { gaps, .. }) => format!("missing {}", gaps[0]),
                Err(AttemptError::Transient(error))
                    if progress.has_reached_cluster || error.exit != Exit::UNREACHABLE =>
                {
                    error.to_single_line()
                }
                Err(error) => return Err(error.into_inner()),
            };
            eprintln!("retrying ({number} of {ATTEMPTS_MAX}): {problem}");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        let Attempt { mut snapshot, gaps } = self.attempt(progress).await.map_err(AttemptError::into_inner)?;
        if snapshot.tables.is_empty() && !gaps.is_empty() {
            let descriptions = Vec::from_iter(gaps.iter().map(Omission::to_string));
            let message = format!("no snapshot was added; missing {}", descriptions.join("; "));
            return Err(
                CliError::new(Exit::FAILED, message).hint("start the nodes that are down; see `overlay status`")
            );
        }
        snapshot.omissions.extend(gaps);
        Ok(snapshot)
    }

    /// Lists the tables and copies their partitions.
    async fn attempt(&self, progress: &mut Progress) -> Result<Attempt, AttemptError> {
        let (entries, stale) = self.client.list_for_backup().await.map_err(|failure| self.classify(failure))?;
        let members = self.client.status(STATUS_TIMEOUT).await.map_err(|failure| self.classify(failure))?.members;
        progress.has_reached_cluster = true;
        let mut snapshot = Snapshot::default();
        let mut gaps = Vec::new();
        // An isolated node also leads, but its catalog may be far behind, whatever the write mode.
        let unreachable = members.iter().filter(|member| !member.is_reachable()).count();
        if 2 * unreachable >= members.len() {
            let total = members.len();
            let description = format!("any writes that only the unreachable members have ({unreachable} of {total})");
            gaps.push(Omission::General(description));
        }
        if let Some(reason) = stale {
            gaps.push(Omission::General(format!("any recent writes, because the catalog is possibly stale: {reason}")));
        }
        let tokens = self.client.call_leader(|node| node.members().list_access_tokens()).await;
        match tokens.map_err(|failure| self.classify(failure)) {
            Ok(tokens) => snapshot.tokens = Some(tokens),
            // The caller is not an administrator.
            Err(AttemptError::Permanent(_)) => {}
            Err(AttemptError::Transient(error)) => {
                gaps.push(Omission::General(format!("the access tokens: {}", error.to_single_line())))
            }
        }
        for sides in entries.chunk_by(|a, b| a.0 == b.0) {
            let (name, entry) = &sides[0];
            if sides.len() > 1 {
                let description = format!("table {name}, which has a conflict; see `overlay table conflicts`");
                snapshot.omissions.push(Omission::Table { table: name.clone(), description });
                continue;
            }
            if let Some(network) = stored_network(name, entry)
                && entries.iter().all(|(listed, _)| *listed != network.name)
            {
                let description = format!("the statuses of the sites, which need access to table {}", network.name);
                snapshot.omissions.push(Omission::Table { table: site_edits::table_name(&network.name), description });
            }
            match self.add_table(name, entry, &mut snapshot, progress).await {
                Err(AttemptError::Transient(error)) => {
                    let description = format!("table {name}: {}", error.to_single_line());
                    gaps.push(Omission::Table { table: name.clone(), description });
                }
                outcome => gaps.extend(outcome?),
            }
        }
        Ok(Attempt { snapshot, gaps })
    }

    /// Copies the available partitions of a table, and then adds it to `snapshot`. Describes the others, if there are any.
    async fn add_table(
        &self,
        name: &str,
        entry: &TableEntry,
        snapshot: &mut Snapshot,
        progress: &mut Progress,
    ) -> Result<Option<Omission>, AttemptError> {
        let Some(version) = entry.current() else { return Ok(None) };
        match entry.origin {
            Origin::Configured => {
                let unassigned =
                    check_complete(self.client, name, version.rows()).await.map_err(AttemptError::Transient)?;
                for (_, description) in unassigned_days::summary_lines(&unassigned) {
                    snapshot.omissions.push(Omission::Table { table: name.to_owned(), description });
                }
            }
            Origin::Hidden => {
                let description = format!("the configured table {name}: {}", hidden_table_message(name));
                snapshot.omissions.push(Omission::Table { table: name.to_owned(), description });
            }
            Origin::Imported | Origin::Adopted => {}
        }
        // Another attempt would not help, because the gap may last until an operator ends it.
        if let Some(log) = entry.gaps().next() {
            snapshot.omissions.push(partial_table(name, &describe_gap(name, &log.nodes)));
        }
        // Start with the newest partitions, which appends replace soonest.
        let ids = version.partitions.iter().rev().map(|partition| partition.metadata.id);
        let missing: Vec<_> = ids.filter(|id| !progress.stored.contains(id)).collect();
        let mut copies = stream::iter(missing)
            .map(|id| async move { (id, self.copy(id).await) })
            .buffer_unordered(CONCURRENT_COPIES);
        let mut last_failure = None;
        while let Some((id, outcome)) = copies.next().await {
            match outcome? {
                Copied::Bytes(bytes) => {
                    progress.copied += 1;
                    progress.copied_bytes += bytes;
                }
                Copied::AlreadyStored => {}
                Copied::Unavailable(failure) => {
                    last_failure = Some(failure);
                    continue;
                }
            }
            progress.stored.insert(id);
        }
        let Some(mut table) = Table::new(name, entry) else { return Ok(None) };
        let gap = last_failure.map(|failure| omit_partitions(&mut table, &progress.stored, &failure));
        snapshot.tables.push(table);
        Ok(gap)
    }

    /// Copies a partition, unless the archive already has it.
    async fn copy(&self, id: PartitionId) -> Result<Copied, AttemptError> {
        let is_stored = match self.verify {
            true => self.archive.read_partition(id).await.is_ok(),
            false => self.archive.has_partition(id).await,
        };
        if is_stored {
            return Ok(Copied::AlreadyStored);
        }
        let replica = match self.client.download_partition(&id).await {
            Ok(replica) => replica,
            Err(failure) if is_unavailable(&failure) => return Ok(Copied::Unavailable(failure)),
            Err(failure) => {
                let message = format!("cannot copy partition {id}: {}", failure.message);
                return Err(self.classify(Failure { message, ..failure }));
            }
        };
        let bytes = replica.entry().file_bytes;
        self.archive.write_partition(replica).await.map_err(CliError::from_export).map_err(AttemptError::Permanent)?;
        Ok(Copied::Bytes(bytes))
    }

    fn classify(&self, failure: Failure) -> AttemptError {
        let error = to_cli_error(self.client)(failure);
        // A dying node causes failures of many kinds, but never a usage error such as a lack of permission.
        if error.exit == Exit::USAGE { AttemptError::Permanent(error) } else { AttemptError::Transient(error) }
    }
}

/// Returns whether a download has failed for lack of an intact file, while the cluster responds.
fn is_unavailable(failure: &Failure) -> bool {
    matches!(failure.reason, Some(Reason::ReplicaUnavailable | Reason::Corrupt))
}

/// Removes the partitions that are not `stored` from a table, and describes them.
fn omit_partitions(table: &mut Table, stored: &BTreeSet<PartitionId>, cause: &Failure) -> Omission {
    let total = table.rows();
    let omitted = table.partitions.extract_if(.., |partition| !stored.contains(&partition.id));
    let dates: Vec<String> = omitted.map(|partition| partition.id.date_label()).collect();
    // The missing rows may then come from any source again. Without a key, that would duplicate the others.
    if table.schema.has_unique_key {
        table.sources.clear();
    }
    let rows = plural(format_count(total - table.rows()), "row");
    partial_table(&table.name, &format!("{rows} in the partitions from {}: {}", abbreviate(&dates), cause.message))
}

fn partial_table(name: &str, detail: &str) -> Omission {
    Omission::Table { table: name.to_owned(), description: format!("a part of table {name}: {detail}") }
}

/// Formats the numbers of tables and rows.
fn summarize(snapshot: &Snapshot) -> String {
    let rows = snapshot.tables.iter().map(Table::rows).fold(0, u64::saturating_add);
    let objects = snapshot.tables.iter().filter(|table| is_object_name(&table.name)).count();
    let summary =
        format!("{}, {}", plural(snapshot.tables.len() - objects, "table"), plural(format_count(rows), "row"));
    if objects == 0 { summary } else { format!("{summary}, alerts, public pages and settings of devices: {objects}") }
}

/// Prints the omissions and returns the exit code that they imply.
fn report_omissions(snapshot: &Snapshot) -> Exit {
    for omission in &snapshot.omissions {
        eprintln!("not in the snapshot: {omission}");
    }
    if snapshot.omissions.is_empty() { Exit::OK } else { Exit::PARTIAL }
}
