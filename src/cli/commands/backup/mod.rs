//! `overlay backup`: adds a snapshot of all tables to an [`archive`], which [`restore`] loads.
//!
//! Partitions are immutable, so one listing of the catalog defines a consistent snapshot, and the cluster holds no state
//! for a backup. If a listed partition is merged away or a node fails, the backup continues from a new listing.

mod archive;
pub mod restore;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, stream};
use overlay_client::Client;
use overlay_cluster::datasets::Origin;
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_core::plural::plural;

use self::archive::{Archive, Snapshot, Table};
pub use self::restore::RestoreArgs;
use super::dataset::export::check_complete;
use super::dataset::{hidden_table_message, to_cli_error};
use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::table::format_bytes;
use crate::cli::output::unassigned_days;
use crate::cli::target;

/// The number of partitions in transit. Each is held in memory, and occupies one of a node's few transfer slots.
const CONCURRENT_COPIES: usize = 2;
/// With [`RETRY_PAUSE`], enough attempts for several failovers.
const ATTEMPTS_MAX: u32 = 30;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub struct BackupArgs {
    /// A directory, or s3://BUCKET/PREFIX
    location: String,
    /// Also read the partitions that the backup already has, and replace corrupt ones
    #[arg(long)]
    verify: bool,
}

/// Runs `overlay backup`.
pub fn run(global: &GlobalArgs, arguments: &BackupArgs) -> Result<Exit, CliError> {
    let runtime = target::io_runtime()?;
    let client = target::leader_client(global, &runtime)?;
    runtime.block_on(async {
        let backup =
            Backup { client: &client, archive: Archive::create(&arguments.location)?, verify: arguments.verify };
        // Report an inaccessible location before anything is downloaded.
        backup.archive.snapshot_numbers().await?;
        let (mut progress, mut attempts) = (Progress::default(), 1);
        let snapshot = loop {
            match backup.attempt(&mut progress).await {
                Ok(snapshot) => break snapshot,
                Err(AttemptError::Transient(error)) if attempts < ATTEMPTS_MAX => {
                    eprintln!("retrying ({attempts} of {ATTEMPTS_MAX}): {}", error.to_single_line());
                }
                Err(AttemptError::Transient(error) | AttemptError::Permanent(error)) => return Err(error),
            }
            attempts += 1;
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        let number = backup.archive.write_snapshot(&snapshot).await?;
        let (copied, bytes) = (plural(progress.copied, "partition"), format_bytes(progress.copied_bytes));
        println!("snapshot {number} in {}: {}; copied {copied}, {bytes}", arguments.location, snapshot.summary());
        Ok(snapshot.report_omissions())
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

impl Backup<'_> {
    /// Lists the tables and copies their partitions.
    async fn attempt(&self, progress: &mut Progress) -> Result<Snapshot, AttemptError> {
        let snapshot = self.list().await.map_err(|error| match error {
            AttemptError::Transient(error) if error.exit == Exit::UNREACHABLE && !progress.has_reached_cluster => {
                AttemptError::Permanent(error)
            }
            error => error,
        })?;
        progress.has_reached_cluster = true;
        // Start with the newest partitions, which appends replace soonest.
        let missing = (&snapshot.partition_ids() - &progress.stored).into_iter().rev();
        let mut copies = stream::iter(missing)
            .map(|id| async move { (id, self.copy(id).await) })
            .buffer_unordered(CONCURRENT_COPIES);
        while let Some((id, outcome)) = copies.next().await {
            if let Some(bytes) = outcome? {
                progress.copied += 1;
                progress.copied_bytes += bytes;
            }
            progress.stored.insert(id);
        }
        Ok(snapshot)
    }

    async fn list(&self) -> Result<Snapshot, AttemptError> {
        let entries = self.client.call_leader(async |node| node.datasets().list().await).await;
        let entries = entries.map_err(|failure| self.classify(failure))?;
        let mut snapshot = Snapshot::default();
        for sides in entries.chunk_by(|a, b| a.0 == b.0) {
            let (name, entry) = &sides[0];
            if sides.len() > 1 {
                snapshot.omissions.push(format!("table {name}, which has a conflict; see `overlay dataset conflicts`"));
                continue;
            }
            if let Some(version) = entry.current().filter(|_| entry.origin == Origin::Configured) {
                let unassigned =
                    check_complete(self.client, name, version.rows()).await.map_err(AttemptError::Transient)?;
                snapshot
                    .omissions
                    .extend(unassigned_days::summary_lines(&unassigned).into_iter().map(|(_, line)| line));
            }
            if entry.origin == Origin::Hidden {
                snapshot.omissions.push(format!("the configured table {name}: {}", hidden_table_message(name)));
            }
            snapshot.tables.extend(Table::new(name, entry));
        }
        Ok(snapshot)
    }

    /// Copies a partition and returns its size, or returns `None` if the archive already has it.
    async fn copy(&self, id: PartitionId) -> Result<Option<u64>, AttemptError> {
        let is_stored = match self.verify {
            true => self.archive.read_partition(id).await.is_ok(),
            false => self.archive.has_partition(id).await,
        };
        if is_stored {
            return Ok(None);
        }
        let replica = self.client.download_partition(&id).await.map_err(|failure| {
            self.classify(Failure { message: format!("cannot copy partition {id}: {}", failure.message), ..failure })
        })?;
        let bytes = replica.entry().file_bytes;
        self.archive.write_partition(replica).await.map_err(AttemptError::Permanent)?;
        Ok(Some(bytes))
    }

    fn classify(&self, failure: Failure) -> AttemptError {
        let error = to_cli_error(self.client)(failure);
        // A dying node causes failures of many kinds, but never a usage error such as a lack of permission.
        if error.exit == Exit::USAGE { AttemptError::Permanent(error) } else { AttemptError::Transient(error) }
    }
}
