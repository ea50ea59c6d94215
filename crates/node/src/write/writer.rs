//! Executes table writes on the Leader, one at a time.
//!
//! A write takes these steps; `docs/design/consistency.md` explains why.
//!
//! 1. Wait until a quorum of members agrees on the catalog. If it has a receipt for the change id, return that.
//! 2. Merge the uploaded partitions ([`crate::replicas::uploads`]) with the existing ones ([`super::plan::rewriter`]).
//! 3. Place the resulting partitions and wait until their replica nodes have stored them.
//! 4. Propose the change. It is committed once a quorum has stored the proposal.
//! 5. Acknowledge it once a quorum has stored the commit, and all reachable members have it.
//!
//! The first write to a configured table adopts it: its partitions become version 1 in the catalog, and from then on
//! it is like any other table.
//!
//! A failure before step 4 changes nothing. A later one is reported as `OUTCOME_UNKNOWN`, and the client retries.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use overlay_cluster::routing::KnownPartition;
use overlay_cluster::routing::inventory::TableId;
use overlay_cluster::tables::objects::is_object_name;
use overlay_cluster::tables::{
    Author, ChangeId, ChangeKind, ChangeSummary, Origin, Proposal, TableCatalog, TableEntry, TableError,
};
use overlay_cluster::tokens::AccessRole;
use overlay_config::{DatasetConfig, is_table_name};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::lengths::to_u32;
use overlay_core::plural::{agree, plural};
use overlay_core::{Date, DateRange, NodeId, PartitionId, flags};
use overlay_membership::catalog_snapshot::CatalogSnapshot;
use overlay_membership::context::{CONFIRMATION_TIMEOUT, NodeContext};
use overlay_membership::table_partitions::TablePartitions;
use overlay_membership::{AGREEMENT_TIMEOUT, Membership};
use overlay_results::billing::Billing;
use overlay_runtime::periodic;
use overlay_sql::policy;
use overlay_transport::principal::Principal;
use overlay_transport::services::{ReplicaStream, TableEdit, TableService, TableWrite, UploadFragment, WriteOutcome};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::maintenance::retention::LastPasses;
use super::permissions::{UploadProofs, required_proof};
use super::plan::rewriter::{Keys, count_rows};
use super::plan::sides::FailedMerge;
use super::queues::{Pause, Queues, changed_meanwhile};
use crate::partitions::to_known_partition;
use crate::replicas::ReplicaTransfers;
use crate::replicas::logs::LogReplicas;
use crate::replicas::uploads;

/// How long replication may continue without completing another partition.
const REPLICATION_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Replaces [`REPLICATION_STALL_TIMEOUT`] if too few nodes have disk space. It lets the placement react first.
const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a listing waits for the logs to be flushed, which may have to wait for a large import.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);
const UPLOAD_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Serves the table calls of clients.
pub struct TableWriter {
    pub node: Arc<NodeContext>,
    pub transfers: Arc<ReplicaTransfers>,
    pub logs: Arc<LogReplicas>,
    pub queues: Arc<Queues>,
    /// Schedules and bills the CPU time of writes together with that of queries.
    pub billing: Arc<Billing>,
    pub upload_proofs: parking_lot::Mutex<UploadProofs>,
    /// Serialises writes: each is planned against the result of the previous one.
    pub write_lock: Mutex<()>,
    /// Has at most one item for each table that is in conflict.
    pub failed_merges: parking_lot::Mutex<BTreeMap<String, FailedMerge>>,
    pub last_passes: parking_lot::Mutex<LastPasses>,
}

/// A proposed catalog change, and the partitions that must be replicated before it is proposed.
pub(crate) type Plan = (Proposal, BTreeSet<PartitionId>);

/// While this guard exists, the placement includes a write's new partitions, although they are not in the catalog yet.
struct PendingPlacementGuard<'a>(&'a Membership);

impl<'a> PendingPlacementGuard<'a> {
    fn begin(membership: &'a Membership, next: TableCatalog) -> PendingPlacementGuard<'a> {
        membership.catalog().set_pending(Some(next));
        PendingPlacementGuard(membership)
    }
}

impl Drop for PendingPlacementGuard<'_> {
    fn drop(&mut self) {
        self.0.catalog().set_pending(None);
    }
}

#[async_trait]
impl TableService for TableWriter {
    async fn confirm_current(&self, caller: &Principal) -> Result<(), Failure> {
        self.node.ensure_synchronized_leader("the catalog is confirmed").await?;
        let is_current = self.node.membership.confirm_current(CONFIRMATION_TIMEOUT).await;
        // In the write mode `available`, a side can flush without being current.
        if self.node.membership.check_majority().is_err() {
            is_current
        } else {
            is_current.and(self.flush_logs(caller).await)
        }
    }

    async fn list(&self) -> Result<Vec<(String, TableEntry)>, Failure> {
        self.node.membership.wait_until_synchronized(AGREEMENT_TIMEOUT).await?;
        let membership = &self.node.membership;
        let tables = membership.catalog().current();
        let snapshot = membership.catalog().snapshot();
        let author = self.configuration_author();
        let configured = membership.config().datasets.iter().filter_map(|DatasetConfig { table, .. }| {
            let version = snapshot.configured_version(self.adoptable_table(&tables, &snapshot, table)?, 0);
            Some((table.clone(), tables.initial_entry(table, version, Origin::Configured, &author)))
        });
        let added = tables.existing_tables().into_iter().map(|(name, entry)| {
            let origin = self.configured_table(&tables, &snapshot, name).map_or(entry.origin, |_| Origin::Hidden);
            (name.to_owned(), TableEntry { origin, ..entry.clone() })
        });
        let removed = tables.iter().filter(|(name, _)| tables.is_absent(name)).filter_map(|(name, _)| {
            let entry = tables.latest(name).filter(|entry| !entry.history.changes.is_empty())?;
            self.configured_table(&tables, &snapshot, name).is_none().then(|| (name.to_owned(), entry.clone()))
        });
        Ok(configured.chain(added).chain(removed).collect())
    }

    async fn offer(
        &self,
        partitions: Vec<PartitionId>,
        caller: &Principal,
    ) -> Result<BTreeMap<PartitionId, u64>, Failure> {
        self.node.ensure_synchronized_leader(WRITE_OPERATION).await?;
        // Reject the write before its upload. Waiting in every case would queue it behind other writes.
        if self.node.membership.check_majority().is_err() {
            self.node.ensure_writable(WRITE_OPERATION).await?;
        }
        // Every write begins here, and its client may list the tables next.
        self.reconcile_all().await;
        let missing =
            partitions.into_iter().filter(|id| self.lacks_proof(caller, *id) || self.partition_metadata(id).is_none());
        Ok(missing.map(|id| (id, self.transfers.uploads.received_bytes(&id))).collect())
    }

    async fn upload(&self, fragment: UploadFragment, caller: &Principal) -> Result<u64, Failure> {
        self.node.ensure_leader(WRITE_OPERATION)?;
        if let Some(proof) = required_proof(caller, fragment.partition) {
            return self
                .upload_as_proof(fragment, proof, caller)
                .await
                .map_err(|failure| self.redirect_if_full(failure));
        }
        if self.transfers.uploads.entry(&fragment.partition).is_none()
            && self.partition_metadata(&fragment.partition).is_some()
        {
            // The cluster already has this partition. The maximum offset makes the client skip the rest of the upload.
            return Ok(u64::MAX);
        }
        let received = self.transfers.uploads.receive(fragment, self.transfers.threads, &self.billing).await;
        received.map_err(|failure| self.redirect_if_full(failure).with_node(self.node.me()))
    }

    async fn write(&self, write: TableWrite, caller: &Principal) -> Result<WriteOutcome, Failure> {
        self.node.ensure_leader(WRITE_OPERATION)?;
        self.check_name(&write.name)?;
        let membership = &self.node.membership;
        let teams = membership.config().team_ranges();
        if let Some(team) = write.team.as_ref().filter(|team| !teams.contains_key(*team)) {
            let names = teams.keys().map(|team| team.as_str()).collect::<Vec<_>>().join(", ");
            return Err(self.node.fail(
                Reason::InvalidQuery,
                format!("team {team:?} does not exist or stores no data; omit the team, or use one of: {names}"),
            ));
        }
        if write.partitions.is_empty() {
            return Err(self.node.fail(Reason::InvalidTableRequest, "a table must have at least one partition"));
        }
        self.reconcile(&write.name).await?;
        let mut change = write.change;
        let pause = self.queues.pause(&write.name).await?;
        let _guard = self.write_lock.lock().await;
        let before = membership.catalog().current();
        if let Some((catalog, author)) = self.begin_write(write.change).await? {
            let author = author.by(caller.name());
            self.check_write(caller, &write)?;
            pause.check(&catalog)?;
            self.check_not_hidden(&catalog, &write.name)?;
            let adopted = self.with_adopted(&catalog, &write.name, !write.replace, &author)?;
            if let Some(earlier) = self.earlier_upload(&catalog, &write)? {
                change = earlier;
            } else {
                let plan = self.plan_write(&adopted, &write, &author, caller, Keys::MayExist).await;
                let plan = plan.map_err(|failure| self.redirect_if_full(failure))?;
                if write.replace {
                    log_deletion(&adopted, &plan.0, &write.name, "replace");
                }
                self.apply(&catalog, plan).await?;
            }
        }
        let (summary, nodes_notified) = self.acknowledge(change).await?;
        self.discard_uploads(&before, &write.partitions);

        let catalog = membership.catalog().current();
        let current = catalog.current_version(&write.name);
        let dates: BTreeSet<Date> = write.partitions.iter().map(|id| id.date).collect();
        let written_partitions = current.into_iter().flat_map(|version| {
            version.partitions.iter().filter(|partition| {
                let DateRange { from, to } = partition.dates(&version.schema);
                dates.range(from..=to).next().is_some()
            })
        });
        let replicas =
            written_partitions.map(|partition| self.count_placed_replicas(&partition.metadata.id)).min().unwrap_or(0);
        tracing::info!(
            table = write.name,
            version = summary.version,
            rows = summary.rows,
            "added partitions to the table"
        );
        Ok(WriteOutcome { summary, replicas: to_u32(replicas), nodes_notified })
    }

    async fn edit(&self, name: &str, edit: TableEdit, change: ChangeId, caller: &Principal) -> Result<u32, Failure> {
        self.node.ensure_leader(WRITE_OPERATION)?;
        if let TableEdit::Rename(to) = &edit {
            self.check_name(to)?;
        }
        if matches!(edit, TableEdit::Purge) && caller.role() < AccessRole::Admin {
            return Err(caller.deny(&format!("purge the history of {name}")));
        }
        if !matches!(edit, TableEdit::Resolve { .. } | TableEdit::AbandonLog { .. }) {
            self.reconcile(name).await?;
        }
        let pause = match edit {
            TableEdit::Rename(_) | TableEdit::Undo(_) | TableEdit::Declare(_) => Some(self.queues.pause(name).await?),
            TableEdit::Remove => self.pause_for_removal(name).await?,
            // Logged rows also expire when they are flushed later, and the flush may need the space that this frees.
            TableEdit::Retain(_) => self.queues.pause(name).await.ok(),
            _ => None,
        };
        let guard = self.write_lock.lock().await;
        let before = self.node.membership.catalog().current();
        if let Some((catalog, author)) = self.begin_write(change).await? {
            let author = author.by(caller.name());
            self.check_token(caller)?;
            pause.iter().try_for_each(|pause| pause.check(&catalog))?;
            let without_partitions = |proposed: Result<Proposal, TableError>| {
                proposed.map(|proposal| (proposal, BTreeSet::new())).map_err(|error| self.rejection_failure(&error))
            };
            let adopted = self.with_adopted(&catalog, name, !matches!(edit, TableEdit::Remove), &author)?;
            let plan = match &edit {
                TableEdit::Remove if pause.is_none() && catalog.latest(name).is_some_and(|it| it.log.is_some()) => {
                    without_partitions(adopted.remove(name, &author.doing(ChangeKind::DropWithoutLog)))
                }
                TableEdit::Remove => without_partitions(adopted.remove(name, &author)),
                TableEdit::Undo(version) => {
                    self.check_not_configured(&catalog, name)?;
                    self.plan_undo(&catalog, name, *version, &author, caller).await
                }
                TableEdit::Purge => without_partitions(catalog.purge(name, &author)),
                TableEdit::Rename(to) => {
                    self.check_not_configured(&catalog, to)?;
                    self.check_flags_can_follow(&catalog, name, to, caller)?;
                    without_partitions(adopted.rename(name, to, &author))
                }
                TableEdit::Retain(retention) => {
                    self.check_not_hidden(&catalog, name)?;
                    self.plan_retention(&adopted, name, *retention, &author).await
                }
                // This is how a backup restores an object.
                TableEdit::Create(schema) if is_object_name(name) && schema.is_view() => {
                    without_partitions(adopted.create(name, schema.clone(), &author))
                }
                TableEdit::Create(schema) => {
                    self.check_name(name)?;
                    schema.sites_table().map_or(Ok(()), |sites| caller.check_table(sites))?;
                    without_partitions(adopted.create(name, schema.clone(), &author))
                }
                TableEdit::Declare(declaration) => {
                    self.check_not_hidden(&catalog, name)?;
                    // The views reveal the columns of that table.
                    let sites = declaration.as_ref().and_then(|declaration| declaration.sites.as_ref());
                    sites.map_or(Ok(()), |sites| caller.check_table(&sites.table))?;
                    without_partitions(adopted.declare(name, declaration.as_deref(), &author))
                }
                TableEdit::Tag { added, removed } => without_partitions(adopted.tag(name, added, removed, &author)),
                TableEdit::Resolve { keep, replace } => {
                    self.plan_resolution(&catalog, name, keep.as_deref(), *replace, &author).await
                }
                TableEdit::AbandonLog { keep } => self.plan_abandonment(&catalog, name, keep.as_deref(), &author).await,
            }?;
            if matches!(edit, TableEdit::Remove | TableEdit::Resolve { keep: Some(_), .. }) {
                log_deletion(&adopted, &plan.0, name, &edit.to_string());
            }
            self.apply(&catalog, plan).await?;
        }
        let (_, nodes_notified) = self.acknowledge(change).await?;
        self.discard_uploads(&before, &[]);
        tracing::info!(table = name, %edit, "changed the table");
        drop(guard);
        if matches!(edit, TableEdit::Purge) {
            self.wait_until_deleted(&before).await;
        }
        Ok(nodes_notified)
    }

    async fn download(&self, partition: PartitionId, caller: &Principal) -> Result<ReplicaStream, Failure> {
        self.check_download(caller, &partition)?;
        // A backup or an export goes on to download the other partitions of this version.
        self.node.membership.catalog().hold_snapshot(self.node.membership.catalog().snapshot());
        self.transfers.download(partition).await
    }
}

/// Describes writes in the error that a node other than the Leader returns: "tables are changed by the Leader".
pub(crate) const WRITE_OPERATION: &str = "tables are changed";

impl TableWriter {
    /// Returns the catalog to plan against, or `None` if this is a retry of a change that was committed.
    pub(crate) async fn begin_write(&self, change: ChangeId) -> Result<Option<(Arc<TableCatalog>, Author)>, Failure> {
        self.node.ensure_writable(WRITE_OPERATION).await?;
        let (catalog, author) = self.node.membership.catalog().begin_change(change);
        Ok(catalog.receipt(change).is_none().then_some((catalog, author)))
    }

    /// Pauses a table, so that the version before its removal has all its rows. Returns `None` if the log cannot be
    /// flushed for a lasting reason, such as a full disk or lost copies, which the removal may be meant to remedy.
    pub(crate) async fn pause_for_removal(&self, name: &str) -> Result<Option<Pause>, Failure> {
        use Reason::{NoMajority, NotSynchronized, NotTheLeader, OutcomeUnknown, ShuttingDown};
        let transient = [NoMajority, NotSynchronized, NotTheLeader, ShuttingDown];
        match self.queues.pause(name).await {
            Err(failure) if failure.reason.is_some_and(|reason| transient.contains(&reason)) => Err(failure),
            Err(failure) if failure.reason == Some(OutcomeUnknown) => Err(changed_meanwhile(name)),
            outcome => Ok(outcome.ok()),
        }
    }

    /// Moves the rows in the logs of the caller's tables into partitions. Tries all of them, even if one fails.
    async fn flush_logs(&self, caller: &Principal) -> Result<(), Failure> {
        let catalog = self.node.membership.catalog().current();
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let mut outcome = Ok(());
        // The sides of a conflict cannot be flushed.
        for (name, _) in catalog.logs().into_iter().filter(|(name, _)| !name.contains('@') && caller.may_use(name)) {
            let cause = match tokio::time::timeout_at(deadline, self.queues.flush(&name)).await {
                Ok(Ok(())) => continue,
                Ok(Err(failure)) => failure.message,
                Err(_) => "flushing its log takes too long".to_owned(),
            };
            let message = format!("the latest rows of table {name:?} are not in its partitions yet: {cause}");
            outcome = Err(self.node.fail(Reason::NotReplicated, message));
        }
        outcome
    }

    /// Replicates the plan's partitions, proposes it, and waits for the commit.
    pub(crate) async fn commit(&self, catalog: &TableCatalog, (proposal, partitions): Plan) -> Result<(), Failure> {
        let membership = &self.node.membership;
        // Replica nodes can fetch only partitions that have been announced.
        uploads::announce_available(&self.transfers.uploads, membership, self.transfers.data.as_deref());
        let _placement_guard = PendingPlacementGuard::begin(membership, catalog.with_committed(&proposal));
        self.wait_until_replicated(&partitions).await?;
        self.node.ensure_writable(WRITE_OPERATION).await?;
        if !membership.catalog().propose(proposal) {
            self.node.ensure_leader(WRITE_OPERATION)?;
            let message = "another Leader changed the catalog during the write; nothing was changed";
            return Err(self.node.fail(Reason::NotSynchronized, message));
        }
        membership.wait_until_durable().await.map(drop)
    }

    /// Deletes the uploads that an acknowledged change has dropped from `before`, or has `received` and merged into
    /// other partitions. They would otherwise stay for up to an hour.
    pub(crate) fn discard_uploads(&self, before: &TableCatalog, received: &[PartitionId]) {
        let referenced = self.node.membership.catalog().current().referenced_partitions();
        for id in received.iter().chain(&before.referenced_partitions()).filter(|id| !referenced.contains(id)) {
            self.transfers.uploads.remove(id, "a committed change merged, removed or replaced the upload");
        }
    }

    /// Checks that a change is committed and durable. Returns its summary and how many nodes have it on disk.
    pub(crate) async fn acknowledge(&self, change: ChangeId) -> Result<(ChangeSummary, u32), Failure> {
        let membership = &self.node.membership;
        // A receipt that arrives during the wait might not be durable yet.
        let catalog = membership.catalog().current();
        let stored = membership.wait_until_durable().await?;
        let receipt = catalog.receipt(change).ok_or_else(|| membership.unknown_outcome("another Leader intervened"))?;
        Ok((receipt.summary.clone(), to_u32(stored)))
    }

    /// Commits a plan, without the ancestors that no merge can need any more.
    pub(crate) async fn apply(&self, catalog: &TableCatalog, mut plan: Plan) -> Result<(), Failure> {
        if self.node.membership.catalog().is_final() {
            plan.0.forget_ancestors();
        }
        self.commit(catalog, plan).await
    }

    /// Returns the author of an entry that describes a configured table, and is never committed.
    pub(crate) fn configuration_author(&self) -> Author {
        Author::new(self.node.me().clone(), "configuration".into(), ChangeId(0), 0)
    }

    /// Generates the id of a write that originates on this node.
    pub(crate) fn new_change_id(&self) -> Result<ChangeId, Failure> {
        Ok(ChangeId((self.node.new_query_id()?.0 as u64).max(1)))
    }

    /// Returns the change that has already written the rows of `write`, according to its idempotency key.
    fn earlier_upload(&self, catalog: &TableCatalog, write: &TableWrite) -> Result<Option<ChangeId>, Failure> {
        let Some(key) = write.idempotency_key else { return Ok(None) };
        catalog.get(&write.name).map_err(|error| self.rejection_failure(&error))?;
        let mut uploads = catalog.entries(&write.name).iter().flat_map(|entry| &entry.uploads);
        let problem = match uploads.find(|upload| upload.source.digest == key.digest) {
            None => return Ok(None),
            Some(upload) if upload.content != key.content => "had another body or other options; use a new key",
            Some(upload) if !upload.is_partly_expired => return Ok(Some(upload.change)),
            // Writing the remaining rows again does not duplicate them.
            Some(_) if write.replace || write.schema.has_unique_key => return Ok(None),
            Some(_) => "was applied, but some of its rows have expired since; send only those, with a new key",
        };
        Err(self.invalid_request(format!("an earlier upload to {:?} with this Idempotency-Key {problem}", write.name)))
    }

    /// Returns the configured table of this name if queries still read its files.
    fn configured_table(&self, catalog: &TableCatalog, snapshot: &CatalogSnapshot, name: &str) -> Option<TableId> {
        let config = self.node.membership.config();
        let (table_id, _) = TableId::enumerate(&config.datasets).find(|(_, dataset)| dataset.table == name)?;
        let is_placeholder = config.has_only_placeholder_dataset()
            && table_id.get_in(snapshot.partitions_by_table())?.partitions.is_empty();
        (!is_placeholder && !catalog.is_adopted(name)).then_some(table_id)
    }

    /// Like [`Self::configured_table`], but only if it does not hide a table that was imported under its name earlier.
    fn adoptable_table(&self, catalog: &TableCatalog, snapshot: &CatalogSnapshot, name: &str) -> Option<TableId> {
        self.configured_table(catalog, snapshot, name).filter(|_| catalog.is_absent(name))
    }

    /// Returns the catalog against which a write to `name` is planned, adopting the table if it is a configured one.
    /// `keeps_rows` is false if the write discards the existing rows.
    pub(crate) fn with_adopted(
        &self,
        catalog: &TableCatalog,
        name: &str,
        keeps_rows: bool,
        author: &Author,
    ) -> Result<TableCatalog, Failure> {
        let snapshot = self.node.membership.catalog().snapshot();
        let Some(table_id) = self.adoptable_table(catalog, &snapshot, name) else { return Ok(catalog.clone()) };
        let version = snapshot.configured_version(table_id, author.unix_ms);
        // A partition that is unknown now would be missing from the table for good.
        let is_known = |table_partitions: &TablePartitions| {
            table_partitions.unreported_nodes.is_empty() && table_partitions.conflicts.is_empty()
        };
        let is_loaded = version.partitions.iter().all(|partition| partition.metadata.stats.is_some());
        if !is_loaded || !table_id.get_in(snapshot.partitions_by_table()).is_some_and(is_known) {
            let message = format!(
                "nothing was changed: not all nodes have loaded the same files of table {name:?}; see `overlay status`"
            );
            return Err(self.node.fail(Reason::NotSynchronized, message));
        }
        let unassigned = table_id
            .get_in(snapshot.partitions_by_table())
            .map(|table_partitions| table_partitions.unassigned_days.dates());
        if keeps_rows && unassigned.is_some_and(|mut dates| dates.next().is_some()) {
            let message = format!(
                "nothing was changed: some days of table {name:?} are stored by no team, and would be left out of it \
                 permanently; `overlay doctor` lists them and the remedy"
            );
            return Err(self.node.fail(Reason::InvalidTableRequest, message));
        }
        Ok(catalog.with_adopted(name, version, author))
    }

    /// Fails if an imported table of this name is hidden by a configured one, so that no query would see a write to it.
    pub(crate) fn check_not_hidden(&self, catalog: &TableCatalog, name: &str) -> Result<(), Failure> {
        if catalog.is_absent(name) { Ok(()) } else { self.check_not_configured(catalog, name) }
    }

    pub(crate) fn check_not_configured(&self, catalog: &TableCatalog, name: &str) -> Result<(), Failure> {
        if self.configured_table(catalog, &self.node.membership.catalog().snapshot(), name).is_none() {
            return Ok(());
        }
        let message = format!(
            "the name {name:?} belongs to a dataset in the configuration file; give the imported table another name"
        );
        Err(self.node.fail(Reason::InvalidTableRequest, message))
    }

    /// Fails if the table `name` has flags that cannot be renamed together with it.
    fn check_flags_can_follow(
        &self,
        catalog: &TableCatalog,
        name: &str,
        new_name: &str,
        caller: &Principal,
    ) -> Result<(), Failure> {
        let Some(rules) = catalog.flags_table(name).map_err(|error| self.rejection_failure(&error))? else {
            return Ok(());
        };
        let renamed = flags::table_name(new_name);
        self.check_name(&renamed)?;
        self.check_not_configured(catalog, &renamed)?;
        caller.check_table(&rules).and_then(|()| caller.check_table(&renamed))?;
        if catalog.entries(&rules).iter().any(|entry| entry.log.is_some()) {
            return Err(self.invalid_request(format!("table {rules:?} is being written to; rename it first")));
        }
        Ok(())
    }

    pub(crate) fn rejection_failure(&self, error: &TableError) -> Failure {
        let reason = match error {
            TableError::Conflict { .. } => Reason::TableConflict,
            TableError::CannotUndo(_) => Reason::CannotUndo,
            TableError::LimitExceeded(_) => Reason::CatalogLimit,
            _ => Reason::InvalidTableRequest,
        };
        self.node.fail(reason, error.to_string())
    }

    /// Turns a failure to store an upload into `NOT_THE_LEADER` if another node takes over because of it.
    pub(crate) fn redirect_if_full(&self, failure: Failure) -> Failure {
        if failure.reason != Some(Reason::Storage) {
            return failure;
        }
        self.node.membership.announce_self();
        self.node.ensure_leader(WRITE_OPERATION).err().unwrap_or(failure)
    }

    /// Fails if full disks leave one of the partitions with fewer than `replicas_min` nodes.
    pub(crate) fn check_disk_space(&self, ids: &[&PartitionId], replicas_min: usize) -> Result<(), Failure> {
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

    pub(crate) fn check_name(&self, name: &str) -> Result<(), Failure> {
        check_table_name(name).map_err(|message| self.node.fail(Reason::InvalidTableRequest, message))
    }

    /// Returns the metadata of a partition that was uploaded to this node or has a replica in the cluster.
    pub(crate) fn partition_metadata(&self, id: &PartitionId) -> Option<KnownPartition> {
        if let Some(entry) = self.transfers.uploads.entry(id) {
            return Some(to_known_partition(&entry));
        }
        let membership = &self.node.membership;
        let metadata = membership.catalog().snapshot().entry(id)?.partition.clone();
        let is_available = metadata.stats.is_some() && !membership.placement().replica_nodes(id).is_empty();
        is_available.then_some(KnownPartition { table_id: Default::default(), ..metadata })
    }

    /// Counts the partition's replicas, ignoring those on nodes where it is not placed.
    fn count_placed_replicas(&self, id: &PartitionId) -> usize {
        let placement = self.node.membership.placement().current();
        let replica_nodes = self.node.membership.placement().replica_nodes(id);
        let placed = placement.iter().filter_map(|placement| placement.replica_nodes.get(id)).flatten();
        placed.filter(|node| replica_nodes.contains(node)).count()
    }

    /// Waits until each partition is stored on `replicas_min` nodes. If that is not configured, waits for all live
    /// nodes on which it is placed.
    async fn wait_until_replicated(&self, ids: &BTreeSet<PartitionId>) -> Result<(), Failure> {
        let membership = &self.node.membership;
        let replicas_min = membership.config().replicas_min.map(|replicas_min| replicas_min as usize);
        let mut changes = membership.changes();
        let mut min_pending = usize::MAX;
        let mut last_progress_at = Instant::now();
        loop {
            changes.mark_unchanged();
            // Another Leader would not place these partitions.
            self.node.ensure_leader(WRITE_OPERATION)?;
            let placement = membership.placement().current();
            let is_pending = |id: &&PartitionId| {
                let placed = placement.iter().filter_map(|placement| placement.replica_nodes.get(id)).flatten();
                let alive_count = placed.filter(|node| membership.is_alive(node)).count();
                self.count_placed_replicas(id) < replicas_min.unwrap_or(alive_count).max(1)
            };
            let pending: Vec<&PartitionId> = ids.iter().filter(is_pending).collect();
            if pending.is_empty() {
                // The placement avoids full disks, so the rows may be on a single one.
                return if ids.is_empty() { Ok(()) } else { self.check_disk_space(&[], 0) };
            }
            if pending.len() < min_pending {
                (min_pending, last_progress_at) = (pending.len(), Instant::now());
            }
            if last_progress_at.elapsed() >= FULL_DISK_TIMEOUT {
                self.check_disk_space(&pending, replicas_min.unwrap_or(1))?;
            }
            if last_progress_at.elapsed() >= REPLICATION_STALL_TIMEOUT {
                let requirement = replicas_min
                    .map_or(String::new(), |min| format!(" on {}, as replicas_min requires", plural(min, "node")));
                let stored_count = ids.len() - pending.len();
                let message = format!(
                    "nothing was added: only {stored_count} of {} {} stored{requirement}",
                    plural(ids.len(), "partition"),
                    agree(stored_count, "is", "are")
                );
                let dates = pending.iter().map(|id| id.date_label()).collect();
                return Err(Failure { dates, ..self.node.fail(Reason::NotReplicated, message) });
            }
            // The membership signals a change at least once per second.
            let _ = tokio::time::timeout(REPLICATION_STALL_TIMEOUT / 30, changes.changed()).await;
        }
    }
}

/// Logs that `proposal` deletes rows of a table, counting those of all sides. This precedes the commit, because another
/// Leader may complete it.
pub(crate) fn log_deletion(catalog: &TableCatalog, proposal: &Proposal, name: &str, reason: &str) {
    let rows = |catalog: &TableCatalog| -> u64 {
        catalog.entries(name).iter().map(|entry| count_rows(entry.current_partitions())).sum()
    };
    if !catalog.is_absent(name) {
        let rows_after = rows(&catalog.with_committed(proposal));
        tracing::info!(table = name, reason, rows_before = rows(catalog), rows_after, "deleting rows");
    }
}

/// Checks that a table may have this name, which SQL can then use without quotes.
pub fn check_table_name(name: &str) -> Result<(), String> {
    let reason = if !is_table_name(name) {
        "expected a lower-case letter followed by up to 62 characters from a-z, 0-9 and _"
    } else if is_object_name(name) {
        "its prefix is reserved for alerts and public pages"
    } else if policy::parse(&format!("SELECT count(*) FROM {name}"), &[]).is_err() {
        "it is a reserved SQL keyword"
    } else {
        return Ok(());
    };
    Err(format!("invalid table name {:?}: {reason}", name.chars().take(64).collect::<String>()))
}

/// Deletes uploads that their replica nodes have confirmed and incomplete ones that were abandoned, until the node stops.
pub async fn expire_uploads(transfers: Arc<ReplicaTransfers>) -> Infallible {
    let uploads = &transfers.uploads;
    let membership = &transfers.node.membership;
    let mut checks = periodic(UPLOAD_CHECK_INTERVAL);
    loop {
        checks.tick().await;
        uploads.expire_partial();
        let ids = uploads.ids();
        let referenced =
            if ids.is_empty() { BTreeSet::new() } else { membership.catalog().current().referenced_partitions() };
        for id in ids.into_iter().filter(|id| referenced.contains(id)) {
            if transfers.is_confirmed_by_replica_nodes(id).await {
                uploads.remove(&id, "the replica nodes have verified their copies of the upload");
            }
        }
        uploads::announce_available(uploads, membership, transfers.data.as_deref());
    }
}
