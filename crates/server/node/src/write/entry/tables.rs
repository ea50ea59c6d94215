//! Serves the table calls of clients: listing, uploading, writing, editing and downloading.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::future::join_all;
use overlay_cluster::consensus::WriteMode;
use overlay_cluster::tables::names::is_object_name;
use overlay_cluster::tables::{ChangeId, ChangeKind, Origin, TableCatalog, TableEntry};
use overlay_cluster::tokens::AccessRole;
use overlay_config::DatasetConfig;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::lengths::to_u32;
use overlay_core::{Date, DateRange, PartitionId};
use overlay_membership::AGREEMENT_TIMEOUT;
use overlay_membership::context::CONFIRMATION_TIMEOUT;
use overlay_rpc::dialer::Dialer;
use overlay_rpc::link_tasks::reconcile_shared_state;
use overlay_transport::principal::Principal;
use overlay_transport::services::{ReplicaStream, TableEdit, TableService, TableWrite, UploadFragment, WriteOutcome};
use tokio::time::Instant;

use super::proofs::{UploadProofs, check_download, required_proof};
use crate::air::write::privacy::Purpose;
use crate::write::adoption::{Target, check_not_configured, configuration_author, configured_table};
use crate::write::fence::Fence;
use crate::write::maintenance::history::{is_removal_for_space, wait_until_deleted};
use crate::write::maintenance::reconciler::{self, Reconciler};
use crate::write::permissions::{check_undo, may_caretaker_create};
use crate::write::plan::upsert::Keys;
use crate::write::plan::{expiry, merge, undo, upsert};
use crate::write::transaction::{Change, Committed, Plan, Transaction, count_placed_replicas, outcome_of};
use crate::write::workspace::Workspace;
use crate::write::writer::{TableWriter, WRITE_OPERATION};

/// The timeout for flushing the logs before a listing. A flush may have to wait for a large import.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of logs that a listing flushes at once. They share their placements and the rounds that load them.
const CONCURRENT_FLUSHES_MAX: usize = 64;

/// Serves the table calls of clients, and their SQL statements that write.
pub struct TableApi {
    pub(super) writer: Arc<TableWriter>,
    pub(super) reconciler: Arc<Reconciler>,
    proofs: UploadProofs,
    dialer: Dialer,
}

impl TableService for TableApi {
    fn confirm_current<'a>(&'a self, caller: &'a Principal) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let node = &self.writer.node;
            node.ensure_synchronized_leader("the catalog is confirmed").await?;
            let is_current = node.membership.confirm_current(CONFIRMATION_TIMEOUT).await;
            // In the write mode `available`, a side can flush without being current.
            is_current.and(self.flush_logs(caller).await)
        })
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<(String, TableEntry)>, Failure>> {
        Box::pin(async move {
            let node = &self.writer.node;
            let membership = &node.membership;
            membership.wait_until_synchronized(AGREEMENT_TIMEOUT).await?;
            self.catch_up().await?;
            let tables = membership.catalog().current();
            let snapshot = membership.catalog().snapshot();
            let author = configuration_author(node);
            let mut listing = Vec::new();
            for DatasetConfig { table, .. } in &membership.config().datasets {
                if let Some(table_id) = configured_table(node, &tables, &snapshot, table)
                    && tables.is_absent(table)
                {
                    let version = snapshot.configured_version(table_id, 0);
                    listing.push((table.clone(), tables.initial_entry(table, version, Origin::Configured, &author)));
                }
            }
            for (name, entry) in tables.existing_tables() {
                let is_hidden = configured_table(node, &tables, &snapshot, name).is_some();
                let origin = if is_hidden { Origin::Hidden } else { entry.origin };
                listing.push((name.to_owned(), TableEntry { origin, ..entry.clone() }));
            }
            for (name, _) in tables.iter().filter(|(name, _)| tables.is_absent(name)) {
                if let Some(removed) = tables.latest(name)
                    && configured_table(node, &tables, &snapshot, name).is_none()
                {
                    listing.push((name.to_owned(), removed.clone()));
                }
            }
            Ok(listing)
        })
    }

    fn offer<'a>(
        &'a self,
        partitions: Vec<PartitionId>,
        caller: &'a Principal,
    ) -> BoxFuture<'a, Result<BTreeMap<PartitionId, u64>, Failure>> {
        Box::pin(async move {
            let writer = &self.writer;
            writer.node.ensure_synchronized_leader(WRITE_OPERATION).await?;
            // Reject the write before its upload. Waiting in every case would queue it behind other writes.
            if writer.node.membership.check_majority().is_err() {
                writer.node.ensure_writable(WRITE_OPERATION).await?;
            }
            // Every write begins here, and its client may list the tables next.
            self.reconciler.reconcile_all().await;
            let is_missing = |id: &PartitionId| self.proofs.is_missing(caller, *id) || !writer.has_intact_partition(id);
            let missing = partitions.into_iter().filter(is_missing);
            Ok(missing.map(|id| (id, writer.transfers.uploads.received_bytes(&id))).collect())
        })
    }

    fn upload<'a>(&'a self, fragment: UploadFragment, caller: &'a Principal) -> BoxFuture<'a, Result<u64, Failure>> {
        Box::pin(async move {
            let writer = &self.writer;
            let uploads = &writer.transfers.uploads;
            writer.node.ensure_leader(WRITE_OPERATION)?;
            if let Some(proof) = required_proof(caller, fragment.partition) {
                let received = self.proofs.receive(writer, fragment, proof, caller).await;
                return received.map_err(|failure| writer.redirect_if_full(failure));
            }
            if uploads.entry(&fragment.partition).is_none() && writer.has_intact_partition(&fragment.partition) {
                // The cluster already has this partition. The maximum offset makes the client skip the rest of the upload.
                return Ok(u64::MAX);
            }
            let received = uploads.receive(fragment, writer.transfers.threads, &writer.billing).await;
            received.map_err(|failure| writer.redirect_if_full(failure).with_node(writer.node.me()))
        })
    }

    fn write<'a>(&'a self, request: TableWrite, caller: &'a Principal) -> BoxFuture<'a, Result<WriteOutcome, Failure>> {
        Box::pin(async move {
            let writer = &self.writer;
            writer.node.ensure_leader(WRITE_OPERATION)?;
            self.check_request(&request)?;
            let received = Workspace::new(writer);
            request.partitions.iter().for_each(|id| received.hold(*id));
            let fence = Fence::Arrival(writer.node.now());
            let Committed { summary, nodes, catalog } = fence.around(self.write_partitions(&request, caller)).await?;
            received.mark_temporary();

            let dates: BTreeSet<Date> = request.partitions.iter().map(|id| id.date).collect();
            let written_partitions = catalog.current_version(&request.name).into_iter().flat_map(|version| {
                version.partitions.iter().filter(|partition| {
                    let DateRange { from, to } = partition.dates(&version.schema);
                    dates.range(from..=to).next().is_some()
                })
            });
            let membership = &writer.node.membership;
            let replicas =
                written_partitions.map(|partition| count_placed_replicas(membership, &partition.metadata.id));
            let replicas = to_u32(replicas.min().unwrap_or(0));
            tracing::info!(
                table = request.name,
                version = summary.version,
                rows = summary.rows,
                "added partitions to the table"
            );
            Ok(WriteOutcome { summary, replicas, nodes_notified: nodes })
        })
    }

    fn edit<'a>(
        &'a self,
        name: &'a str,
        edit: TableEdit,
        change: ChangeId,
        caller: &'a Principal,
    ) -> BoxFuture<'a, Result<u32, Failure>> {
        Box::pin(async move {
            let fence = Fence::Arrival(self.writer.node.now());
            Ok(fence.around(self.edit_table(name, &edit, change, caller)).await?.nodes)
        })
    }

    fn download<'a>(
        &'a self,
        partition: PartitionId,
        caller: &'a Principal,
    ) -> BoxFuture<'a, Result<ReplicaStream, Failure>> {
        Box::pin(async move {
            let membership = &self.writer.node.membership;
            check_download(membership, caller, &partition)?;
            // A backup or an export goes on to download the other partitions of this version.
            membership.catalog().hold_snapshot(membership.catalog().snapshot());
            self.writer.transfers.download(partition).await
        })
    }
}

impl TableApi {
    pub fn new(writer: Arc<TableWriter>, reconciler: Arc<Reconciler>, dialer: Dialer) -> TableApi {
        TableApi { writer, reconciler, proofs: UploadProofs::default(), dialer }
    }

    /// Fetches the Leader's catalog, because a change is acknowledged before every follower has it.
    async fn catch_up(&self) -> Result<(), Failure> {
        let node = &self.writer.node;
        let leader = node.membership.leader().id;
        if leader == *node.me() || node.membership.write_mode() == WriteMode::Available {
            return Ok(());
        }
        reconcile_shared_state(&node.membership, &self.dialer.member(&leader)).await.map_err(|failure| {
            node.fail(Reason::NotSynchronized, format!("cannot fetch the catalog of {leader}: {}", failure.message))
        })
    }

    /// Moves the rows in the logs of the caller's tables into partitions. Tries all of them, even if one fails.
    async fn flush_logs(&self, caller: &Principal) -> Result<(), Failure> {
        let catalog = self.writer.current_catalog();
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let mut outcome = Ok(());
        let mut names: Vec<String> = catalog.logs().into_iter().map(|(name, _)| name).collect();
        // The sides of a conflict cannot be flushed.
        names.retain(|name| !name.contains('@') && caller.may_use(name));
        for group in names.chunks(CONCURRENT_FLUSHES_MAX) {
            let mut flushes = Vec::new();
            for name in group {
                flushes.push(self.flush_log(name, deadline));
            }
            for flushed in join_all(flushes).await {
                outcome = flushed.and(outcome);
            }
        }
        outcome
    }

    async fn flush_log(&self, name: &str, deadline: Instant) -> Result<(), Failure> {
        let flush = async {
            // This also fails if the node's own disk is full or read-only.
            self.writer.node.membership.check_majority()?;
            self.writer.queues.flush(name).await
        };
        let cause = match tokio::time::timeout_at(deadline, flush).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(failure)) => failure.message,
            Err(_) => "flushing its log takes too long".to_owned(),
        };
        let message = format!("the latest rows of table {name:?} are not in its partitions yet: {cause}");
        Err(self.writer.node.fail(Reason::NotReplicated, message))
    }

    /// Checks the parts of a request that do not depend on the catalog.
    fn check_request(&self, request: &TableWrite) -> Result<(), Failure> {
        let node = &self.writer.node;
        self.writer.check_name(&request.name)?;
        let teams = node.membership.config().team_ranges();
        if let Some(team) = request.team.as_ref().filter(|team| !teams.contains_key(*team)) {
            let names = teams.keys().map(|team| team.as_str()).collect::<Vec<_>>().join(", ");
            return Err(node.fail(
                Reason::InvalidQuery,
                format!("team {team:?} does not exist or stores no data; omit the team, or use one of: {names}"),
            ));
        }
        if request.partitions.is_empty() {
            return Err(node.fail(Reason::InvalidTableRequest, "a table must have at least one partition"));
        }
        Ok(())
    }

    /// Fails if the caller may not make this request.
    fn check_permission(&self, request: &TableWrite, caller: &Principal) -> Result<(), Failure> {
        if caller.role() < AccessRole::Write && request.replace {
            return Err(caller.deny(&format!("replace the table {}", request.name)));
        }
        if caller.role() < AccessRole::Write && (request.team.is_some() || !request.tags.is_empty()) {
            return Err(caller.deny(&format!("set the team or the tags of {}", request.name)));
        }
        let Some(id) = request.partitions.iter().find(|id| self.proofs.is_missing(caller, **id)) else { return Ok(()) };
        // This also happens after a failover, and makes the client upload the partition again.
        let message = format!("partition {id} was not uploaded with this token; import the rows again");
        Err(self.writer.node.fail(Reason::ReplicaUnavailable, message))
    }

    async fn write_partitions(&self, request: &TableWrite, caller: &Principal) -> Result<Committed, Failure> {
        let writer = &self.writer;
        self.reconciler.reconcile(&request.name).await?;
        let pause = writer.queues.pause(&request.name).await?;
        let target = Target::Visible { keeps_rows: !request.replace };
        let change = Change { pause: Some(&pause), ..Change::requested(request.change, caller, &request.name, target) };
        let Some(transaction) = Transaction::begin(writer, change).await? else {
            return outcome_of(writer, request.change).await;
        };
        self.check_permission(request, caller)?;
        if let Some(earlier) = earlier_upload(&transaction, request)? {
            return outcome_of(writer, earlier).await;
        }
        let plan = upsert::plan(&transaction, request, caller, Keys::MayExist).await?.with_purpose(Purpose::WriteRows);
        transaction.commit(if request.replace { plan.deleting("replace") } else { plan }).await
    }

    /// Makes a change that has no rows of its own.
    pub(super) async fn edit_table(
        &self,
        name: &str,
        edit: &TableEdit,
        id: ChangeId,
        caller: &Principal,
    ) -> Result<Committed, Failure> {
        let writer = &self.writer;
        writer.node.ensure_leader(WRITE_OPERATION)?;
        if let TableEdit::Rename(to) = edit {
            writer.check_name(to)?;
        }
        let is_for_caretaker = matches!(edit, TableEdit::Create(schema) if may_caretaker_create(caller, name, schema));
        if caller.role() < AccessRole::Write && !is_for_caretaker {
            return Err(caller.deny(&format!("change the table {name}")));
        }
        if matches!(edit, TableEdit::Purge) && caller.role() < AccessRole::Admin {
            return Err(caller.deny(&format!("purge the history of {name}")));
        }
        if !matches!(edit, TableEdit::Resolve { .. } | TableEdit::AbandonLog { .. }) {
            self.reconciler.reconcile(name).await?;
        }
        let pause = match edit {
            TableEdit::Rename(_) | TableEdit::Undo(_) | TableEdit::Declare(_) | TableEdit::MergeEarlier(_) => {
                Some(writer.queues.pause(name).await?)
            }
            TableEdit::Remove => writer.queues.pause_for_removal(name).await?,
            // Logged rows also expire when they are flushed later, and the flush may need the space that this frees.
            TableEdit::Retain(_) => writer.queues.pause(name).await.ok(),
            _ => None,
        };
        if matches!(edit, TableEdit::Purge) {
            // A member deletes a file at once only if it has seen the version that had it.
            writer.node.ensure_writable(WRITE_OPERATION).await?;
            writer.node.membership.wait_until_everywhere().await?;
        }
        let change = Change { pause: pause.as_ref(), ..Change::requested(id, caller, name, target_of(edit)) };
        let Some(transaction) = Transaction::begin(writer, change).await? else { return outcome_of(writer, id).await };
        let before = transaction.catalog().entries(name).to_vec();
        let plan = self.plan_edit(&transaction, edit, caller, pause.is_some()).await?;
        let committed = transaction.commit(plan).await?;
        tracing::info!(table = name, %edit, "changed the table");
        if matches!(edit, TableEdit::Purge) {
            wait_until_deleted(&writer.node.membership, &before).await;
        }
        Ok(committed)
    }

    async fn plan_edit<'a>(
        &'a self,
        transaction: &Transaction<'a>,
        edit: &'a TableEdit,
        caller: &'a Principal,
        is_flushed: bool,
    ) -> Result<Plan<'a>, Failure> {
        let name = transaction.table();
        Ok(match edit {
            TableEdit::Remove => {
                let has_log = transaction.catalog().latest(name).is_some_and(|entry| entry.log.is_some());
                let lacks_rows = has_log && !is_flushed || transaction.check_no_gap().is_err();
                let kind = if lacks_rows { ChangeKind::DropWithoutLog } else { ChangeKind::Drop };
                let is_for_space = is_removal_for_space(&self.writer, transaction.catalog(), name);
                let plan = Plan::new(move |catalog, author| {
                    let mut author = author.clone().doing(kind);
                    author.keeps_history &= !is_for_space;
                    catalog.remove(name, &author)
                });
                plan.deleting(edit.to_string())
            }
            TableEdit::Undo(version) => {
                check_undo(caller, name, transaction.catalog().latest(name))?;
                transaction.check_no_gap()?;
                undo::plan(transaction, *version, caller).await?
            }
            TableEdit::Purge => Plan::new(move |catalog, author| catalog.purge(name, author)),
            TableEdit::Rename(to) => Plan::new(move |catalog, author| {
                self.check_rename(catalog, name, to, caller)?;
                catalog.rename(name, to, author).map_err(Failure::from)
            })
            .with_purpose(Purpose::Move { from: name, to }),
            TableEdit::MergeEarlier(source) => merge::plan(transaction, source, caller).await?,
            TableEdit::MarkLost(losses) => {
                // A repair would copy that partition, which may belong to any table.
                let mut losses = losses.clone();
                if caller.is_restricted() {
                    losses.iter_mut().for_each(|lost| lost.partition = None);
                }
                Plan::new(move |catalog, author| catalog.mark_lost(name, &losses, author))
            }
            TableEdit::Retain(retention) => expiry::plan_retention(transaction, *retention).await?,
            TableEdit::Create(schema) => {
                // A view reads every table that it names, and only CREATE VIEW checks that the caller may.
                if schema.is_view() && caller.is_restricted() {
                    return Err(caller.deny(&format!("create the view {name} other than with CREATE VIEW")));
                }
                // A backup restores objects in this way too.
                if !(is_object_name(name) && schema.is_view()) {
                    self.writer.check_name(name)?;
                    schema.sites_table().map_or(Ok(()), |sites| caller.check_table(sites))?;
                }
                Plan::new(move |catalog, author| catalog.create(name, schema.clone(), author))
            }
            TableEdit::Declare(declaration) => {
                // The views reveal the columns of that table.
                let sites = declaration.as_ref().and_then(|declaration| declaration.sites.as_ref());
                sites.map_or(Ok(()), |sites| caller.check_table(&sites.table))?;
                Plan::new(move |catalog, author| catalog.declare(name, declaration.as_deref(), author))
            }
            TableEdit::Tag { added, removed } => {
                Plan::new(move |catalog, author| catalog.tag(name, added, removed, author))
            }
            TableEdit::Resolve { keep } => {
                transaction.catalog().conflict(name, keep.as_deref())?;
                reconciler::plan_now(transaction, keep.as_deref()).await?
            }
            TableEdit::AbandonLog { keep } => {
                let mut sides = transaction.catalog().entries(name).iter();
                if sides.all(|side| side.log.is_none() && side.gaps().next().is_none()) {
                    return Err(self.writer.invalid_request(format!("table {name:?} has no log")));
                }
                tracing::warn!(table = name, "abandoning the rows of its log that cannot be read");
                let plan = reconciler::plan_now(transaction, keep.as_deref()).await?;
                let mut waiting = Vec::new();
                for side in transaction.catalog().entries(name) {
                    for gap in side.closed_logs.iter().filter(|gap| !side.later_gaps(gap.log.id).is_empty()) {
                        if self.writer.logs.may_have_unread_rows(name, gap).await {
                            waiting.push(gap.log.id);
                        }
                    }
                }
                plan.amended(move |proposal, _| proposal.abandon_gaps(&waiting))
            }
        })
    }

    /// Fails if the new name belongs to a configured table, or if a supporting table cannot be renamed too.
    fn check_rename(
        &self,
        catalog: &TableCatalog,
        name: &str,
        new_name: &str,
        caller: &Principal,
    ) -> Result<(), Failure> {
        let writer = &self.writer;
        check_not_configured(&writer.node, catalog, new_name)?;
        for kind in catalog.supporting_kinds(name)? {
            let supporting = kind.table_name(name);
            let renamed = kind.table_name(new_name);
            writer.check_name(&renamed)?;
            check_not_configured(&writer.node, catalog, &renamed)?;
            caller.check_table(&supporting)?;
            caller.check_table(&renamed)?;
            if catalog.entries(&supporting).iter().any(|entry| entry.log.is_some()) {
                return Err(
                    writer.invalid_request(format!("table {supporting:?} is being written to; retry in ten minutes"))
                );
            }
        }
        Ok(())
    }
}

fn target_of(edit: &TableEdit) -> Target {
    match edit {
        TableEdit::Remove => Target::Hidden { keeps_rows: false },
        TableEdit::Rename(_) | TableEdit::Create(_) | TableEdit::Tag { .. } => Target::Hidden { keeps_rows: true },
        TableEdit::Retain(_) | TableEdit::Declare(_) => Target::Visible { keeps_rows: true },
        TableEdit::Undo(_) | TableEdit::MergeEarlier(_) | TableEdit::MarkLost(_) => Target::NotConfigured,
        TableEdit::Purge | TableEdit::Resolve { .. } | TableEdit::AbandonLog { .. } => Target::Entry,
    }
}

/// Returns the change that has already written the rows of `write`, according to its idempotency key.
fn earlier_upload(transaction: &Transaction<'_>, write: &TableWrite) -> Result<Option<ChangeId>, Failure> {
    let Some(key) = write.idempotency_key else { return Ok(None) };
    transaction.version()?;
    let mut uploads = transaction.catalog().entries(&write.name).iter().flat_map(|entry| &entry.uploads);
    let problem = match uploads.find(|upload| upload.source.digest == key.digest) {
        None => return Ok(None),
        Some(upload) if upload.content != key.content => "had another body or other options; use a new key",
        Some(upload) if !upload.is_partly_expired => return Ok(Some(upload.change)),
        // Writing the remaining rows again does not duplicate them.
        Some(_) if write.replace || write.schema.has_unique_key => return Ok(None),
        Some(_) => "was applied, but some of its rows have expired since; send only those, with a new key",
    };
    let reason = format!("an earlier upload to {:?} with this Idempotency-Key {problem}", write.name);
    Err(transaction.writer.invalid_request(reason))
}
