//! Replaces the files that a cluster cannot read by their copies in a backup.
//!
//! An id stands for the same rows in every snapshot, so a repair needs no particular snapshot, and undoes no change.

use std::time::Duration;

use overlay_client::Client;
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_storage::PartitionReplica;

use crate::backup::{STATUS_TIMEOUT, is_unavailable};

/// With [`POLL_PAUSE`], 30 s. A node tries to load a partition at least every 10 s.
const POLLS_MAX: u32 = 120;
const POLL_PAUSE: Duration = Duration::from_millis(250);

/// Uploads a partition that a gap has replaced, and returns whether the Leader then ends the gap in time.
pub async fn fill_gap(client: &Client, replica: &PartitionReplica) -> Result<bool, Failure> {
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
pub async fn replace(client: &Client, replica: &PartitionReplica) -> Result<bool, Failure> {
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

/// Downloads a partition, and returns whether a node has an intact file of it.
pub async fn is_readable(client: &Client, id: PartitionId) -> Result<bool, Failure> {
    match client.download_partition(&id).await {
        Ok(_) => Ok(true),
        Err(failure) if is_unavailable(&failure) => Ok(false),
        Err(failure) => Err(failure),
    }
}
