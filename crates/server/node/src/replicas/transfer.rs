//! Transfers replicas between nodes in fragments, over the links of the overlay network.
//!
//! Each fragment is scheduled as background work, so queries take priority. If a source or link fails, the transfer
//! resumes from the next source at the offset already received.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use overlay_cluster::routing::Announcement;
use overlay_cluster::routing::cost::LinkCost;
use overlay_cluster::routing::path::{Path, shortest};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::{REPAIR_HINT, Reason};
use overlay_core::partition_id::DAY_BYTES_MAX;
use overlay_core::plural::plural;
use overlay_core::{NodeId, PartitionId};
use overlay_membership::context::NodeContext;
use overlay_rpc::peer_link::PeerLinks;
use overlay_runtime::environment::Threads;
use overlay_scheduler::cpu_pool::CpuPool;
use overlay_scheduler::share::{Flow, Share};
use overlay_storage::{PartitionReplica, ReplicaManifest};
use overlay_transport::services::{FetchRequest, ReplicaFragment, ReplicaStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::progress::OutgoingTransfers;
use super::quarantine;
use super::uploads::Uploads;
use crate::configured::local_datasets::HostData;

/// The fragment size. One must arrive within its timeout while the transfer yields to queries on a link of 1 Mbit/s.
const FRAGMENT_BYTES: usize = 64 << 10;
/// The timeout for one fragment. The first also includes reading the file or parsing a day of CSV.
const FRAGMENT_TIMEOUT: Duration = Duration::from_secs(20);
/// Replaces [`FRAGMENT_TIMEOUT`] once a link of the path is down, so that a transfer which merely delays heartbeats
/// continues. One that has not begun ends at once.
const BROKEN_PATH_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of replicas that this node sends or relays concurrently. Each may be held in memory.
const TRANSFERS_MAX: usize = 8;

/// The share for background work, which has no weight and runs in order of arrival.
const BACKGROUND_SHARE: Share = Share { flow: Flow(None), client: 0, query: QueryId(0), weight: 0 };

/// The reason why a replica could not be obtained.
#[derive(Debug, thiserror::Error)]
pub enum ObtainError {
    #[error(transparent)]
    Local(#[from] overlay_storage::Error),
    #[error("{0}")]
    Remote(Failure),
}

/// Sends replicas to other nodes and clients, and fetches them from other nodes.
pub struct ReplicaTransfers {
    pub node: Arc<NodeContext>,
    pub links: Arc<PeerLinks>,
    /// `None` on a node that stores no data.
    pub data: Option<Arc<HostData>>,
    /// The partitions that clients have uploaded to this node.
    pub uploads: Arc<Uploads>,
    pub pool: CpuPool,
    pub threads: Threads,
    /// The slots for replicas being sent or relayed to other nodes.
    pub peer_transfers: Arc<Semaphore>,
    /// The slots for transfers to clients. They are separate so that clients cannot block replication.
    pub client_transfers: Arc<Semaphore>,
    pub(crate) outgoing: OutgoingTransfers,
}

impl ReplicaTransfers {
    /// Streams a local replica, or relays one from a node further along the path.
    pub async fn serve_fetch(&self, request: FetchRequest) -> Result<ReplicaStream, Failure> {
        let me = self.node.me();
        let permit = self.acquire_permit(&self.peer_transfers)?;
        let fragments = match request.path.next_after(me) {
            _ if request.path.destination() == me => return self.serve_local(request, permit).await,
            Some(next) => match self.links.get(next) {
                Some(link) => link.fetch(request, FRAGMENT_TIMEOUT).await?,
                None => return Err(self.node.fail(Reason::NoLink, format!("no link to {next}"))),
            },
            None => return Err(self.node.fail(Reason::Malformed, format!("{me} is not on the path {}", request.path))),
        };
        Ok(with_permit(fragments, permit))
    }

    async fn serve_local(&self, request: FetchRequest, permit: Permit) -> Result<ReplicaStream, Failure> {
        if request.confirm_only {
            // A node that has stopped serving a partition may be about to delete it, and must not vouch for it.
            let is_served =
                || self.node.membership.placement().replica_nodes(&request.partition).contains(self.node.me());
            return match self.verify(request.partition).await > 0 && is_served() {
                true => Ok(stream::empty().boxed()),
                false => Err(self.no_replica("it does not serve a valid replica")),
            };
        }
        // The permit moves into the blocking task, which continues even if the requester times out.
        let (replica, permit) = self.read_local(request.partition, permit).await?;
        let replica = replica.ok_or_else(|| self.no_replica("the partition is not stored there"))?;
        let fragments = self.stream_fragments(replica, request.offset, permit);
        // A path is never empty.
        let requester = request.path.nodes()[0].clone();
        Ok(self.outgoing.track((requester, request.partition), request.offset, fragments))
    }

    /// Reads a partition from this node's own files.
    async fn read_local(&self, id: PartitionId, permit: Permit) -> Result<(Option<PartitionReplica>, Permit), Failure> {
        let uploads = Arc::clone(&self.uploads);
        let data = self.data.clone();
        let read = self.threads.run_blocking(move || {
            let replica = match (uploads.read(&id), data) {
                (Ok(None), Some(data)) => {
                    let replica = data.read_replica(&id);
                    // Queries of a partition in memory never notice that its file is corrupt.
                    if matches!(replica, Ok(None))
                        && let Err(error) = data.replicas().verify(&id)
                        && error.is_corruption()
                    {
                        quarantine(data.replicas(), &id, &error);
                    }
                    replica
                }
                (uploaded, _) => uploaded,
            };
            (replica, permit)
        });
        let (replica, permit) = read.await.map_err(|error| self.no_replica(&error.to_string()))?;
        Ok((replica.map_err(|error| self.no_replica(&error.to_string()))?, permit))
    }

    /// Streams a partition to a client.
    pub async fn download(&self, id: PartitionId) -> Result<ReplicaStream, Failure> {
        let (replica, permit) = self.read_with_permit(id, self.acquire_permit(&self.client_transfers)?).await?;
        Ok(self.stream_fragments(replica, 0, permit))
    }

    /// Reads a partition from this node's disk, or else from another node.
    pub async fn read(&self, id: PartitionId) -> Result<PartitionReplica, Failure> {
        // Writes read one partition at a time, and must not wait for clients that download.
        self.read_with_permit(id, self.acquire_permit(&transfer_slots())?).await.map(|(replica, _)| replica)
    }

    async fn read_with_permit(&self, id: PartitionId, permit: Permit) -> Result<(PartitionReplica, Permit), Failure> {
        match self.read_local(id, permit).await? {
            (Some(replica), permit) => Ok((replica, permit)),
            (None, permit) => match self.fetch(id).await {
                Ok(replica) => Ok((replica, permit)),
                Err(failure) => Err(Failure { message: format!("{}; {REPAIR_HINT}", failure.message), ..failure }),
            },
        }
    }

    /// Returns whether every node that serves a partition has quarantined its file.
    pub fn is_only_in_memory(&self, id: &PartitionId) -> bool {
        let membership = &self.node.membership;
        let has_quarantined = |node: &NodeId| {
            if node == self.node.me() {
                let replicas = self.data.as_ref().map(|data| data.replicas());
                return replicas.is_some_and(|replicas| replicas.is_quarantined(id) && replicas.get(id).is_none());
            }
            membership.with_announcements(|announcements| {
                announcements.iter().any(|peer| peer.origin == *node && peer.quarantined.binary_search(id).is_ok())
            })
        };
        let nodes = membership.placement().replica_nodes(id);
        nodes.iter().all(has_quarantined)
    }

    /// Returns whether a partition is placed on enough nodes and each has just verified its replica on disk.
    /// Announcements are not sufficient: they can be seconds old, and do not reveal a corrupt file.
    pub async fn is_confirmed_by_replica_nodes(&self, id: PartitionId) -> bool {
        let membership = &self.node.membership;
        let me = self.node.me();
        let placed = membership.placement().current().and_then(|placement| placement.replica_nodes.get(&id).cloned());
        let Some(placed) = placed.filter(|placed| membership.placement().is_held_by_all(&id, placed)) else {
            return false;
        };
        if placed.len() < membership.placement().replicas_required(&placed[0]) {
            return false;
        }
        let graph = membership.with_announcements(|announcements| announcements.graph());
        for replica_node in &placed {
            let path = match replica_node == me {
                true => Path::try_from(vec![me.clone()]).ok(),
                false => shortest(&graph, me, replica_node, &|_| false, &BTreeSet::new()),
            };
            let Some(path) = path else { return false };
            if self.serve_fetch(FetchRequest { path, partition: id, offset: 0, confirm_only: true }).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Returns whether this node may delete its replica, because the nodes that the partition is placed on have
    /// confirmed theirs.
    ///
    /// This node must have stopped serving the partition before it requests the confirmations. Otherwise, two nodes
    /// with different placements could each rely on the other's replica, and both delete their own.
    pub async fn is_redundant(&self, id: PartitionId) -> bool {
        let membership = &self.node.membership;
        let is_released = || {
            membership.placement().is_held_elsewhere(&id)
                && !membership.placement().replica_nodes(&id).contains(self.node.me())
        };
        is_released() && self.is_confirmed_by_replica_nodes(id).await && is_released()
    }

    fn stream_fragments(&self, replica: PartitionReplica, offset: u64, permit: Permit) -> ReplicaStream {
        let header = replica.header().to_bytes();
        let file = Bytes::from(replica.into_file());
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(file.len());
        let pool = self.pool.clone();
        let fragments = stream::unfold((Some(header), start), move |(header, start)| {
            let pool = pool.clone();
            let file = file.clone();
            async move {
                if header.is_none() && start == file.len() {
                    return None;
                }
                let _slice = pool.time_slice(&BACKGROUND_SHARE).await;
                let end = file.len().min(start + FRAGMENT_BYTES);
                Some((Ok(ReplicaFragment { manifest: header, data: file.slice(start..end) }), (None, end)))
            }
        });
        with_permit(fragments.boxed(), permit)
    }

    fn acquire_permit(&self, slots: &Arc<Semaphore>) -> Result<Permit, Failure> {
        Arc::clone(slots).try_acquire_owned().map_err(|_| {
            self.no_replica(&format!("the limit of {TRANSFERS_MAX} concurrent transfers is reached; retry later"))
        })
    }

    fn no_replica(&self, cause: &str) -> Failure {
        self.node.fail(Reason::ReplicaUnavailable, format!("{} cannot provide the replica: {cause}", self.node.me()))
    }

    /// Stores a replica in this node's directory, created from the dataset on this host or fetched from another node.
    pub async fn obtain(&self, id: PartitionId) -> Result<(), ObtainError> {
        let Some(data) = self.data.clone() else {
            return Err(ObtainError::Remote(self.no_replica("it does not store data")));
        };
        let to_obtain_error = |error: tokio::task::JoinError| ObtainError::Remote(self.no_replica(&error.to_string()));
        let host_data = Arc::clone(&data);
        let uploads = Arc::clone(&self.uploads);
        let read = move || match uploads.read(&id) {
            Ok(None) => host_data.read_from_datasets(&id),
            uploaded => uploaded,
        };
        let replica = match self.threads.run_blocking(read).await.map_err(to_obtain_error)? {
            Ok(Some(replica)) => replica,
            Ok(None) => self.fetch(id).await.map_err(ObtainError::Remote)?,
            Err(error) => {
                // The caller logs a warning, once, if the fetch fails too.
                tracing::debug!(%error, "cannot create a replica from this host's files");
                self.fetch(id).await.map_err(ObtainError::Remote)?
            }
        };
        let bytes = replica.entry().file_bytes;
        let stored =
            self.threads.run_blocking(move || data.replicas().store(&replica)).await.map_err(to_obtain_error)?;
        Ok(stored.inspect_err(|error| self.node.membership.state_dir().disk().record_failed_write(error, bytes))?)
    }

    /// Reads this node's replica in full and quarantines it if it is corrupt. Returns its size in bytes, or 0 if there
    /// is no intact replica.
    pub async fn verify(&self, id: PartitionId) -> u64 {
        let Some(data) = self.data.clone() else { return 0 };
        let verify_task = self.threads.run_blocking(move || match data.replicas().verify(&id) {
            Ok(bytes) => bytes,
            Err(error) => {
                if error.is_corruption() {
                    quarantine(data.replicas(), &id, &error);
                }
                0
            }
        });
        // The task fails only if the process is exiting.
        verify_task.await.unwrap_or(0)
    }

    /// Verifies this node's replica or creates one, on explicit request. Returns whether it created one.
    pub async fn replicate(&self, id: PartitionId) -> Result<bool, Failure> {
        let _permit = self.acquire_permit(&self.client_transfers)?;
        let team = self.node.membership.own_role().team;
        if self
            .node
            .membership
            .catalog()
            .snapshot()
            .entry(&id)
            .is_none_or(|entry| entry.team.as_ref().is_some_and(|owner| *owner != team))
        {
            return Err(self
                .node
                .fail(Reason::ReplicaUnavailable, format!("partition {id} does not belong to team {team}")));
        }
        if self.node.membership.placement().is_held_elsewhere(&id) {
            let message =
                format!("partition {id} is already fully replicated on other nodes; see the replicas setting");
            return Err(self.node.fail(Reason::ReplicaUnavailable, message));
        }
        if self.verify(id).await > 0 {
            return Ok(false);
        }
        match self.obtain(id).await {
            Ok(()) => Ok(true),
            Err(ObtainError::Remote(failure)) => Err(failure),
            Err(ObtainError::Local(error)) => Err(self.node.fail(Reason::Storage, error.to_string())),
        }
    }

    /// Deletes this node's replica on explicit request, after fetching an intact one from another node. If this node
    /// still needs a replica, the fetched one replaces it in the same step. Returns whether a replica existed.
    pub async fn delete(&self, id: PartitionId) -> Result<bool, Failure> {
        let Some(data) = self.data.clone().filter(|data| data.replicas().get(&id).is_some()) else { return Ok(false) };
        let _permit = self.acquire_permit(&self.client_transfers)?;
        let last_replica_error = |cause| {
            let message = format!("cannot delete the replica of {id} because it may be the last one: {cause}");
            self.node.fail(Reason::ReplicaUnavailable, message)
        };
        let fetched = self.fetch(id).await.map_err(last_replica_error)?;
        // Check for redundancy as well. If two nodes receive this request concurrently, each can fetch the other's
        // replica, so a successful fetch does not prove that another replica will remain.
        let is_redundant = self.is_redundant(id).await;
        let reason = "its deletion was requested, and other nodes have verified their replicas";
        let apply =
            move || if is_redundant { data.replicas().remove(&id, reason) } else { data.replicas().store(&fetched) };
        let done = self.threads.run_blocking(apply);
        let storage_failure = |error: &dyn std::fmt::Display| self.node.fail(Reason::Storage, error.to_string());
        done.await.map_err(|error| storage_failure(&error))?.map_err(|error| storage_failure(&error))?;
        Ok(true)
    }

    /// Returns whether another reachable node can supply a partition.
    pub fn is_fetchable(&self, id: &PartitionId) -> bool {
        !self.source_paths(id).is_empty()
    }

    /// Fetches a replica from another node.
    async fn fetch(&self, id: PartitionId) -> Result<PartitionReplica, Failure> {
        let mut received = None;
        let mut last_failure = self.no_replica("no other reachable node has the partition");
        for path in self.source_paths(&id) {
            match self.fetch_over(&path, id, &mut received).await {
                Ok(replica) => {
                    tracing::info!(partition = %id, %path, bytes = replica.file().len(), "fetched a replica");
                    return Ok(replica);
                }
                Err(failure) => last_failure = failure,
            }
        }
        Err(last_failure)
    }

    /// Returns the paths to nodes that can supply a partition: nodes with a replica first, then nodes with its source
    /// files. Within each group, shorter paths come first.
    fn source_paths(&self, id: &PartitionId) -> Vec<Path> {
        let me = self.node.me();
        self.node.membership.with_announcements(|announcements| {
            let graph = announcements.graph();
            let has_source_files = |announcement: &Announcement| {
                announcement.partition_list.iter().any(|known| known.binary_search_by_key(id, |known| known.id).is_ok())
            };
            let peers = announcements.iter().filter(|peer| peer.origin != *me);
            let mut candidates: Vec<(bool, (u64, usize), Path)> = peers
                .map(|peer| {
                    (
                        peer.loaded_partitions.binary_search(id).is_ok()
                            || peer.stored_replicas.binary_search(id).is_ok(),
                        peer,
                    )
                })
                .filter(|(has_replica, peer)| *has_replica || has_source_files(peer))
                .filter_map(|(has_replica, peer)| {
                    let path = shortest(&graph, me, &peer.origin, &|_| false, &BTreeSet::new())?;
                    let length_ms = LinkCost::of_path(path.nodes(), &graph).length_ms();
                    Some((!has_replica, (length_ms, path.hops()), path))
                })
                .collect();
            candidates.sort();
            candidates.into_iter().map(|(_, _, path)| path).collect()
        })
    }

    /// Fetches a replica over one path, resuming after the bytes already received. If the source has a different file,
    /// the transfer starts again.
    async fn fetch_over(
        &self,
        path: &Path,
        id: PartitionId,
        received: &mut Option<PartialReplica>,
    ) -> Result<PartitionReplica, Failure> {
        let next = path.next_after(self.node.me()).ok_or_else(|| self.no_replica("the path has no next hop"))?;
        let link = self.links.get(next).ok_or_else(|| self.node.fail(Reason::NoLink, format!("no link to {next}")))?;
        let offset = received.as_ref().map_or(0, |received| received.file.len() as u64);
        let request = FetchRequest { path: path.clone(), partition: id, offset, confirm_only: false };
        let mut fragments = self.unless_stalled(path, Duration::ZERO, link.fetch(request, FRAGMENT_TIMEOUT)).await??;
        while let Some(fragment) = self.unless_stalled(path, BROKEN_PATH_TIMEOUT, fragments.next()).await? {
            let ReplicaFragment { manifest, data } = fragment?;
            if let Some(header_bytes) = manifest {
                let header = self.parse_header(&header_bytes, id)?;
                let is_same_file = received.as_ref().is_some_and(|partial| partial.header == header);
                if !is_same_file {
                    *received = Some(PartialReplica { header, file: Vec::new() });
                    if offset > 0 {
                        return Err(self.corruption_failure("two nodes have different files for the same partition"));
                    }
                }
            }
            let Some(received) = received.as_mut() else {
                return Err(self.corruption_failure("replica transfer started without a header"));
            };
            received.file.extend_from_slice(&data);
            if received.file.len() as u64 > received.header.entry().file_bytes {
                break;
            }
        }
        let PartialReplica { header, file } =
            received.take().ok_or_else(|| self.corruption_failure("replica transfer contained no data"))?;
        if (file.len() as u64) < header.entry().file_bytes {
            *received = Some(PartialReplica { header, file });
            return Err(self.corruption_failure("replica transfer ended before the file was complete"));
        }
        header.with_file(file).map_err(|error| self.corruption_failure(&error.to_string()))
    }

    /// Awaits one step of a transfer, unless it takes over `timeout` and its path has broken. The partitions of writes
    /// wait behind the transfer.
    async fn unless_stalled<T>(
        &self,
        path: &Path,
        timeout: Duration,
        step: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        let stalled = async { tokio::join!(self.node.wait_until_broken(path), tokio::time::sleep(timeout)) };
        tokio::select! {
            biased;
            output = step => Ok(output),
            (failure, ()) = stalled => Err(self.no_replica(&failure.message)),
        }
    }

    /// Parses a replica's header and checks that it describes the requested partition.
    fn parse_header(&self, encoded: &[u8], id: PartitionId) -> Result<ReplicaManifest, Failure> {
        let header = ReplicaManifest::read(encoded).map_err(|error| self.corruption_failure(&error.to_string()))?;
        let entry = header.entry();
        let catalog = self.node.membership.catalog().snapshot();
        let expected_rows = catalog.entry(&id).and_then(|entry| entry.partition.stats.as_ref()).map(|stats| stats.rows);
        if entry.id != id || expected_rows.is_some_and(|rows| rows != entry.rows) || entry.file_bytes > DAY_BYTES_MAX {
            let actual = format!("{} with {} and {} bytes", entry.id, plural(entry.rows, "row"), entry.file_bytes);
            return Err(self.corruption_failure(&format!("requested partition {id} but received {actual}")));
        }
        Ok(header)
    }

    fn corruption_failure(&self, message: &str) -> Failure {
        self.node.fail(Reason::Corrupt, message)
    }
}

/// Holds `permit` until the stream is dropped.
fn with_permit(fragments: ReplicaStream, permit: Permit) -> ReplicaStream {
    let hold_permit = move |fragment| {
        let _permit = &permit;
        fragment
    };
    fragments.map(hold_permit).boxed()
}

/// The part of a replica that has been received so far.
struct PartialReplica {
    header: ReplicaManifest,
    file: Vec<u8>,
}

/// One of the [`TRANSFERS_MAX`] transfer slots, released on drop.
type Permit = OwnedSemaphorePermit;

/// Creates the slots for one class of transfers.
pub fn transfer_slots() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(TRANSFERS_MAX))
}
