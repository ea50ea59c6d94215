//! The state and the services that all writes of a node share.

use std::sync::Arc;

use overlay_cluster::routing::KnownPartition;
use overlay_cluster::tables::names::is_object_name;
use overlay_cluster::tables::{ChangeId, TableCatalog, TableEntry, TableError};
use overlay_config::is_table_name;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::memory;
use overlay_core::{NodeId, PartitionId, Team};
use overlay_membership::context::NodeContext;
use overlay_planner::extension::Extension;
use overlay_results::billing::Billing;
use overlay_sql::policy;
use overlay_storage::PartitionReplica;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::expiry_clock::ExpiryClock;
use super::locks::Locks;
use super::queues::Queues;
use crate::air::write::device_records::DeviceRecords;
use crate::partitions::to_known_partition;
use crate::replicas::ReplicaTransfers;
use crate::replicas::logs::LogReplicas;
use crate::replicas::uploads::to_failure;

/// Describes writes in the error that a node other than the Leader returns: "tables are changed by the Leader".
pub const WRITE_OPERATION: &str = "tables are changed";

/// The number of values up to which work runs on the calling thread, because a thread switch would cost as much.
const INLINE_CELLS_MAX: usize = 2048;
/// The maximum number of large rewrites in all tables together, and that of small ones. Each takes the memory of about
/// three partitions.
const REWRITES_MAX: usize = 4;
/// The number of rows up to which a rewrite is small. It then does not wait for the large ones, which can take minutes.
const SMALL_REWRITE_ROWS: u64 = 1 << 18;

/// Holds what the writes of a node share.
pub struct TableWriter {
    pub node: Arc<NodeContext>,
    pub transfers: Arc<ReplicaTransfers>,
    pub logs: Arc<LogReplicas>,
    pub queues: Arc<Queues>,
    /// Schedules and bills the CPU time of writes together with that of queries.
    pub billing: Arc<Billing>,
    /// The functions and views that the planner adds.
    pub extension: Extension,
    pub(crate) devices: Arc<DeviceRecords>,
    pub(super) locks: Locks,
    pub(super) expiry_clock: ExpiryClock,
    small_rewrite_slots: Semaphore,
    large_rewrite_slots: Semaphore,
}

/// The amount of work in a job.
#[derive(Clone, Copy)]
pub enum JobSize {
    /// The job processes this many values.
    Cells(usize),
    Large,
}

impl TableWriter {
    pub fn new(
        transfers: Arc<ReplicaTransfers>,
        logs: Arc<LogReplicas>,
        queues: Arc<Queues>,
        billing: Arc<Billing>,
        extension: Extension,
    ) -> TableWriter {
        TableWriter {
            node: Arc::clone(&transfers.node),
            devices: Arc::new(DeviceRecords::load(Arc::clone(&transfers.node))),
            transfers,
            logs,
            queues,
            billing,
            extension,
            locks: Locks::default(),
            expiry_clock: ExpiryClock::default(),
            small_rewrite_slots: Semaphore::new(memory::scaled(REWRITES_MAX)),
            large_rewrite_slots: Semaphore::new(memory::scaled(REWRITES_MAX)),
        }
    }

    /// Returns this node's current catalog. It may change at any time, unlike that of a transaction.
    pub fn current_catalog(&self) -> Arc<TableCatalog> {
        self.node.membership.catalog().current()
    }

    /// Generates the id of a write that originates on this node.
    pub fn new_change_id(&self) -> Result<ChangeId, Failure> {
        Ok(ChangeId((self.node.new_query_id()?.0 as u64).max(1)))
    }

    /// Runs work under the same scheduling as queries, and bills it to `team`.
    pub async fn run_job<T: Send + 'static>(
        &self,
        team: Option<&Team>,
        size: JobSize,
        work: impl FnOnce() -> Result<T, overlay_storage::Error> + Send + 'static,
    ) -> Result<T, Failure> {
        let threads = self.transfers.threads;
        let is_small = matches!(size, JobSize::Cells(..=INLINE_CELLS_MAX));
        let work = async move { if is_small { Ok(work()) } else { threads.run_blocking(work).await } };
        let outcome = self.billing.run_as_write(QueryId(0), team, work).await;
        let outcome = outcome.map_err(|error| self.node.fail(Reason::Panic, error.to_string()))?;
        outcome.map_err(to_failure)
    }

    /// Waits until there is memory for a rewrite that reads `rows` rows. The caller must not have such a slot already.
    pub async fn rewrite_slot(&self, rows: u64) -> SemaphorePermit<'_> {
        let slots = if rows <= SMALL_REWRITE_ROWS { &self.small_rewrite_slots } else { &self.large_rewrite_slots };
        slots.acquire().await.expect("the semaphore is never closed")
    }

    /// Reads a partition from this node's disk, or else from another node.
    pub async fn read(&self, id: PartitionId) -> Result<PartitionReplica, Failure> {
        self.transfers.read(id).await.map_err(|failure| {
            let message =
                format!("nothing was changed: cannot read the existing rows of {}: {failure}", id.date_label());
            Failure { dates: vec![id.date_label()], ..self.node.fail(Reason::ReplicaUnavailable, message) }
        })
    }

    /// Returns the metadata of a partition that was uploaded to this node or has a replica in the cluster.
    pub fn partition_metadata(&self, id: &PartitionId) -> Option<KnownPartition> {
        if let Some(entry) = self.transfers.uploads.entry(id) {
            return Some(to_known_partition(&entry));
        }
        let membership = &self.node.membership;
        let metadata = membership.catalog().snapshot().entry(id)?.partition.clone();
        let is_available = metadata.stats.is_some() && !membership.placement().replica_nodes(id).is_empty();
        is_available.then_some(KnownPartition { table_id: Default::default(), ..metadata })
    }

    /// Returns whether a partition was uploaded to this node, or has a replica whose file is not known to be corrupt.
    pub fn has_intact_partition(&self, id: &PartitionId) -> bool {
        let is_uploaded = self.transfers.uploads.entry(id).is_some();
        is_uploaded || (self.partition_metadata(id).is_some() && !self.transfers.is_only_in_memory(id))
    }

    /// Returns whether this is the only node, and has no intact file of an imported partition.
    pub fn is_only_file_damaged(&self, id: &PartitionId) -> bool {
        let membership = &self.node.membership;
        let Some(replicas) = self.transfers.data.as_ref().map(|data| data.replicas()) else { return false };
        replicas.is_quarantined(id)
            && self.transfers.uploads.entry(id).is_none()
            && replicas.get(id).is_none()
            && membership.topology().members.len() == 1
            && membership.placement().current().is_some_and(|placement| placement.added.contains(id))
    }

    /// Like [`TableWriter::is_only_file_damaged`], if the rows are not in memory either. Only a backup has them then.
    pub fn is_lost(&self, id: &PartitionId) -> bool {
        self.is_only_file_damaged(id)
            && self.node.membership.with_announcements(|announcements| {
                let own = announcements.get(self.node.me());
                own.is_some_and(|own| own.loaded_partitions.binary_search(id).is_err() || own.on_disk.contains(id))
            })
    }

    /// Returns the Unix time in seconds before which incoming rows have expired, if the table has a retention period.
    pub async fn incoming_limit_s(&self, name: &str, entry: Option<&TableEntry>) -> Option<i64> {
        self.expiry_clock.incoming_limit_s(&self.node.membership, name, entry).await
    }

    /// Fails if full disks leave one of the partitions with fewer than `replicas_min` nodes.
    pub fn check_disk_space(&self, ids: &[&PartitionId], replicas_min: usize) -> Result<(), Failure> {
        let membership = &self.node.membership;
        let full = membership.placement().full_members();
        let Some(placement) = membership.placement().current().filter(|_| !full.is_empty()) else { return Ok(()) };
        let can_store = |node: &&NodeId| membership.is_alive(node) && !full.contains(*node);
        let mut placed = ids.iter().filter_map(|id| placement.replica_nodes.get(id));
        if !membership.is_majority_out_of_space()
            && placed.all(|nodes| nodes.iter().filter(can_store).count() >= replicas_min)
        {
            return Ok(());
        }
        let names = overlay_core::ids::join_ids(&full, ", ");
        let message = format!("nothing was added: the disk is full on {names}; free some space, or remove a table");
        Err(self.node.fail(Reason::Storage, message))
    }

    pub fn check_name(&self, name: &str) -> Result<(), Failure> {
        check_table_name(name).map_err(|message| self.node.fail(Reason::InvalidTableRequest, message))
    }

    /// Turns a failure to store an upload into `NOT_THE_LEADER` if another node takes over because of it.
    pub fn redirect_if_full(&self, failure: Failure) -> Failure {
        if failure.reason != Some(Reason::Storage) {
            return failure;
        }
        self.node.membership.announce_self();
        self.node.ensure_leader(WRITE_OPERATION).err().unwrap_or(failure)
    }

    pub fn rejection_failure(&self, error: &TableError) -> Failure {
        Failure::from(error.clone()).with_node(self.node.me())
    }

    pub fn invalid_request(&self, reason: String) -> Failure {
        self.node.fail(Reason::InvalidTableRequest, format!("nothing was changed: {reason}"))
    }
}

/// Checks that a table may have this name, which SQL can then use without quotes.
pub fn check_table_name(name: &str) -> Result<(), String> {
    let reason = if !is_table_name(name) {
        "expected a lower-case letter followed by up to 62 characters from a-z, 0-9 and _"
    } else if is_object_name(name) {
        "its prefix is reserved for alerts, jobs, public pages, networks and devices"
    } else if policy::parse(&format!("SELECT count(*) FROM {name}"), &[]).is_err() {
        "it is a reserved SQL keyword"
    } else {
        return Ok(());
    };
    Err(format!("invalid table name {:?}: {reason}", name.chars().take(64).collect::<String>()))
}
