//! `overlay restore --repair`: replaces the files that the cluster cannot read by their copies in a backup.
//!
//! An id stands for the same rows in every snapshot, so a repair needs no particular snapshot.

use std::time::Duration;

use overlay_client::Client;
use overlay_cluster::tables::{Origin, TableEntry};
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_core::plural::plural;
use overlay_export::archive::Archive;
use overlay_export::backup::{STATUS_TIMEOUT, is_unavailable};
use overlay_storage::PartitionReplica;

use crate::cli::commands::table::to_cli_error;
use crate::cli::error::{CliError, Exit};

/// With [`POLL_PAUSE`], 30 s. A node tries to load a partition at least every 10 s.
const POLLS_MAX: u32 = 120;
const POLL_PAUSE: Duration = Duration::from_millis(250);
const NOT_IN_BACKUP: &str = "the backup has no intact copy of this version; see docs/operate/backup.md#repair";

/// Counts the partitions that the cluster could not read.
#[derive(Default)]
pub struct Outcome {
    pub repaired: usize,
    pub lost: usize,
}

/// Repairs all tables, or only `table`.
pub async fn run(client: &Client, archive: &Archive, table: Option<&str>) -> Result<Exit, CliError> {
    let mut entries = client.list_for_write().await.map_err(to_cli_error(client))?;
    if let Some(table) = table {
        entries.retain(|(name, _)| name == table);
        if entries.is_empty() {
            let message = format!("table {table:?} does not exist");
            return Err(CliError::new(Exit::USAGE, message).hint("to restore it, omit --repair"));
        }
    }
    let mut total = Outcome::default();
    for (name, entry) in &entries {
        let outcome = repair_table(client, archive, name, entry).await?;
        total.repaired += outcome.repaired;
        total.lost += outcome.lost;
    }
    println!("repaired {}", plural(total.repaired, "partition"));
    Ok(if total.lost == 0 { Exit::OK } else { Exit::PARTIAL })
}

/// Reads every partition of a table, which makes the nodes notice corrupt files, and repairs those that fail.
pub async fn repair_table(
    client: &Client,
    archive: &Archive,
    name: &str,
    entry: &TableEntry,
) -> Result<Outcome, CliError> {
    let mut outcome = Outcome::default();
    // Nodes rebuild the replicas of a configured table from its files.
    if entry.origin == Origin::Configured {
        return Ok(outcome);
    }
    for partition in entry.current_partitions() {
        let id = partition.metadata.id;
        if is_readable(client, id).await.map_err(to_cli_error(client))? {
            continue;
        }
        let subject = format!("{} of {name} from {}", plural(partition.rows(), "row"), id.date_label());
        let problem = match archive.read_partition(id).await {
            Ok(replica) if replace(client, &replica).await.map_err(to_cli_error(client))? => {
                eprintln!("repaired {subject}");
                outcome.repaired += 1;
                continue;
            }
            Ok(_) => "no node serves the uploaded file yet; see `overlay doctor`",
            Err(_) => NOT_IN_BACKUP,
        };
        eprintln!("cannot repair {subject} (partition {id}): {problem}");
        outcome.lost += 1;
    }
    for id in entry.closed_logs.iter().filter_map(|gap| gap.partition) {
        let subject = format!("the gap in {name} from {}", id.date_label());
        let problem = match archive.read_partition(id).await {
            Ok(replica) if fill_gap(client, &replica).await.map_err(to_cli_error(client))? => {
                eprintln!("repaired {subject}");
                outcome.repaired += 1;
                continue;
            }
            Ok(_) => "the Leader has not added the uploaded rows yet; see `overlay doctor`",
            Err(_) => NOT_IN_BACKUP,
        };
        eprintln!("cannot repair {subject} (partition {id}): {problem}");
        outcome.lost += 1;
    }
    Ok(outcome)
}

/// Uploads a partition that a gap has replaced, and returns whether the Leader then ends the gap in time.
async fn fill_gap(client: &Client, replica: &PartitionReplica) -> Result<bool, Failure> {
    for _ in 0..POLLS_MAX {
        client.offer_replica(replica).await?;
        tokio::time::sleep(POLL_PAUSE).await;
        let entries = client.list_for_write().await?;
        if entries.iter().flat_map(|(_, entry)| &entry.closed_logs).all(|gap| gap.partition != Some(replica.id())) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Uploads a partition, and returns whether the cluster then serves it in time.
async fn replace(client: &Client, replica: &PartitionReplica) -> Result<bool, Failure> {
    let label = replica.id().to_string();
    for _ in 0..POLLS_MAX {
        // The Leader declines the file until it learns that the other nodes have none.
        client.offer_replica(replica).await?;
        let partitions = client.status(STATUS_TIMEOUT).await?.partitions;
        let is_served = partitions.iter().any(|status| status.partition == label && !status.replica_nodes.is_empty());
        if is_served && is_readable(client, replica.id()).await? {
            return Ok(true);
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
    Ok(false)
}

async fn is_readable(client: &Client, id: PartitionId) -> Result<bool, Failure> {
    match client.download_partition(&id).await {
        Ok(_) => Ok(true),
        Err(failure) if is_unavailable(&failure) => Ok(false),
        Err(failure) => Err(failure),
    }
}
