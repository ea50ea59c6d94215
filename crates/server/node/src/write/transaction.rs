//! The one way to change the catalog. `docs/design/consistency.md` explains the protocol.
//!
//! 1. [`Transaction::begin`] locks the table, and waits until a quorum of members agrees on the catalog. If that has a
//!    receipt for the change, this is a retry, and there is nothing left to do.
//! 2. The caller computes partitions from that catalog, and describes the change as a [`Plan`].
//! 3. [`Transaction::commit`] takes newly private sites off the public list; see [`Review`]. It then places the new
//!    partitions, and waits until their replica nodes have stored them.
//! 4. It locks the catalog, validates the plan against its latest state, and proposes the change, which is committed once
//!    a quorum has stored the proposal.
//! 5. It acknowledges the change once a quorum has stored the commit. If it affects a public page, all reachable members must
//!    have it.
//!
//! Steps 2 and 3 take time in proportion to the rows, so other tables commit meanwhile. Step 4 therefore checks the token,
//! the limits and the other tables again, and that neither another Leader nor a rename has changed this one.
//!
//! The changes that small writes need come in bursts, so those that wait for step 4 together share a proposal; see
//! [`Batch`].
//!
//! A failure before the proposal changes nothing else. A later one is reported as `OUTCOME_UNKNOWN`, and the client retries.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use overlay_cluster::routing::Placement;
use overlay_cluster::tables::merges::SET_ASIDE_TAG;
use overlay_cluster::tables::objects::Object;
use overlay_cluster::tables::{
    Author, ChangeId, ChangeKind, ChangeSummary, PartitionWrite, Proposal, TableCatalog, TableEntry, TableLog,
    TableVersion,
};
use overlay_config::is_table_name;
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::status::LOG_GAP_DATE;
use overlay_core::lengths::to_u32;
use overlay_core::plural::{agree, plural};
use overlay_core::public_list::PublicList;
use overlay_core::supporting::SITE_EDITS;
use overlay_membership::Membership;
use overlay_transport::principal::Principal;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::adoption::Target;
use super::batch::Batch;
use super::fence::check_fence;
use super::permissions::check_token;
use super::queues::{Pause, changed_meanwhile};
use super::workspace::Workspace;
use super::writer::{TableWriter, WRITE_OPERATION};
use crate::air::write::jurisdiction;
use crate::air::write::privacy::{Precautions, Purpose, Review};
use crate::air::write::supporting::add_rows;
use crate::replicas::progress::{Replica, Stage, StallTimer};
use crate::replicas::uploads::announce_available;

/// The maximum time for which replication may continue without [progress](crate::replicas::progress).
const REPLICATION_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Replaces [`REPLICATION_STALL_TIMEOUT`] if too few nodes have disk space. It lets the placement react first.
const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between checks for that progress. Most writes end before the first.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A change of one table that has begun. Dropping it abandons the change.
pub struct Transaction<'a> {
    pub writer: &'a TableWriter,
    /// Holds the partitions that planning computes.
    pub workspace: Workspace<'a>,
    change: Change<'a>,
    catalog: Arc<TableCatalog>,
    author: Author,
    _table_lock: OwnedMutexGuard<()>,
}

/// Identifies a change, and states the conditions under which it may be made.
#[derive(Clone, Copy)]
pub struct Change<'a> {
    pub id: ChangeId,
    pub table: &'a str,
    pub target: Target,
    /// The user, whose token must be valid until the commit. `None` if the node acts by itself.
    pub caller: Option<&'a Principal>,
    /// The operation that the history shows, if it is not the one that the proposal implies.
    pub kind: Option<ChangeKind>,
    /// See [`Author::arrival_ms`].
    pub arrival_ms: Option<(u64, u64)>,
    /// The pause of the table's queue, if the change relies on an empty log.
    pub pause: Option<&'a Pause>,
}

/// Describes what a transaction commits.
pub struct Plan<'a> {
    propose: Box<Propose<'a>>,
    partitions: BTreeSet<PartitionId>,
    deletion_reason: Option<String>,
    purpose: Purpose<'a>,
}

type Propose<'a> = dyn Fn(&TableCatalog, &Author) -> Result<Proposal, Failure> + Send + Sync + 'a;

/// An acknowledged change.
pub struct Committed {
    /// All counts are zero for a change without a receipt.
    pub summary: ChangeSummary,
    /// The number of nodes that have the change on disk.
    pub nodes: u32,
    /// A catalog that includes the change.
    pub catalog: Arc<TableCatalog>,
}

impl<'a> Change<'a> {
    /// Describes a change that a user has requested under `id`, which is the same for all attempts.
    pub fn requested(id: ChangeId, caller: &'a Principal, table: &'a str, target: Target) -> Change<'a> {
        Change { id, table, target, caller: Some(caller), kind: None, arrival_ms: None, pause: None }
    }

    /// Describes a change that this node makes by itself, and does not retry under the same id.
    pub fn automatic(writer: &TableWriter, table: &'a str, target: Target) -> Result<Change<'a>, Failure> {
        Ok(Change {
            id: writer.new_change_id()?,
            table,
            target,
            caller: None,
            kind: None,
            arrival_ms: None,
            pause: None,
        })
    }

    /// Returns the latest catalog and the identity with which to change it, or `None` if it has this change already.
    /// The caller holds the lock of the catalog.
    async fn check(&self, writer: &TableWriter) -> Result<Option<(Arc<TableCatalog>, Author)>, Failure> {
        let node = &writer.node;
        node.ensure_writable(WRITE_OPERATION).await?;
        let (catalog, mut author) = node.membership.catalog().begin_change(self.id);
        if catalog.receipt(self.id).is_some() {
            return Ok(None);
        }
        check_fence(&node.membership)?;
        author.kind = self.kind;
        author.arrival_ms = self.arrival_ms;
        if let Some(caller) = self.caller {
            check_token(node, caller)?;
            author = author.by(caller.name());
        }
        if let Some(pause) = self.pause {
            pause.check(&catalog)?;
        }
        let catalog = self.target.resolve(node, catalog, self.table, &author)?;
        Ok(Some((catalog, author)))
    }
}

impl<'a> Plan<'a> {
    /// Creates a plan that commits the result of `propose`.
    ///
    /// That function must be quick and have no effects, because it runs under the lock of the catalog, and may also run
    /// once before. In its catalog, the table has the rows, schema, settings and log that the transaction saw. Its
    /// history and the other tables may have changed, so checks that involve them belong in the function.
    pub fn new<E: Into<Failure>>(
        propose: impl Fn(&TableCatalog, &Author) -> Result<Proposal, E> + Send + Sync + 'a,
    ) -> Plan<'a> {
        Plan {
            propose: Box::new(move |catalog, author| propose(catalog, author).map_err(Into::into)),
            partitions: BTreeSet::new(),
            deletion_reason: None,
            purpose: Purpose::Other,
        }
    }

    /// Like [`Plan::new`], for a change that the catalog never rejects.
    pub fn infallible(propose: impl Fn(&TableCatalog, &Author) -> Proposal + Send + Sync + 'a) -> Plan<'a> {
        Plan::new(move |catalog, author| Ok::<_, Failure>(propose(catalog, author)))
    }

    /// Creates a plan that commits the result of [`add_rows`].
    pub fn adding_rows(table: &'a str, write: PartitionWrite) -> Plan<'a> {
        let partitions = write.partitions.iter().map(|partition| partition.metadata.id).collect();
        let plan = Plan::new(move |catalog, author| catalog.write(table, write.clone(), author));
        // The log is empty, but flushing it would restore its schema.
        plan.replicating(partitions).leaving_log(None)
    }

    /// States what the change may do to the statuses of sites.
    pub fn with_purpose(self, purpose: Purpose<'a>) -> Plan<'a> {
        Plan { purpose, ..self }
    }

    /// Sets the partitions that must be replicated before the change is proposed.
    pub fn replicating(self, partitions: BTreeSet<PartitionId>) -> Plan<'a> {
        Plan { partitions, ..self }
    }

    /// Has the commit log that it deletes rows, and why.
    pub fn deleting(self, reason: impl Into<String>) -> Plan<'a> {
        Plan { deletion_reason: Some(reason.into()), ..self }
    }

    /// Makes the change also advance the table's log, or close it with `None`.
    pub fn leaving_log(self, log: Option<TableLog>) -> Plan<'a> {
        self.amended(move |proposal, _| proposal.set_log(log.clone()))
    }

    /// Has `amend` change the proposal, given the catalog that it is made for.
    pub fn amended(self, amend: impl Fn(&mut Proposal, &TableCatalog) + Send + Sync + 'a) -> Plan<'a> {
        let Plan { propose, partitions, deletion_reason, purpose } = self;
        let propose = move |catalog: &TableCatalog, author: &Author| {
            let mut proposal = propose(catalog, author)?;
            amend(&mut proposal, catalog);
            Ok(proposal)
        };
        Plan { propose: Box::new(propose), partitions, deletion_reason, purpose }
    }
}

impl<'a> Transaction<'a> {
    /// Waits for the table and for a majority. Returns `None` if the change was already made; see [`outcome_of`].
    ///
    /// # Errors
    /// Fails if this node cannot write as the Leader, or if one of the conditions of `change` does not hold.
    pub async fn begin(writer: &'a TableWriter, change: Change<'a>) -> Result<Option<Transaction<'a>>, Failure> {
        let table_lock = writer.locks.lock_table(change.table).await;
        // The identity of the next change depends on the outcome of the previous one, so none may be in progress.
        let _catalog_lock = writer.locks.lock_catalog().await;
        let checked = change.check(writer).await.map_err(|failure| writer.redirect_if_full(failure))?;
        let Some((catalog, author)) = checked else { return Ok(None) };
        let workspace = Workspace::new(writer);
        Ok(Some(Transaction { writer, workspace, change, catalog, author, _table_lock: table_lock }))
    }

    /// Returns the id of the change.
    pub fn id(&self) -> ChangeId {
        self.change.id
    }

    /// Returns the name of the table.
    pub fn table(&self) -> &'a str {
        self.change.table
    }

    /// Returns the catalog to plan against. It has every change that was acknowledged before the transaction began.
    pub fn catalog(&self) -> &TableCatalog {
        &self.catalog
    }

    /// Returns the current version of the table, or `None` if it does not exist.
    ///
    /// # Errors
    /// `TABLE_CONFLICT`.
    pub fn version(&self) -> Result<Option<&TableVersion>, Failure> {
        let entry = self.catalog.get(self.table()).map_err(|error| self.writer.rejection_failure(&error))?;
        Ok(entry.and_then(|entry| entry.current()))
    }

    /// Fails if the table may lack rows, which a change that removes or edits rows would have to see.
    pub fn check_no_gap(&self) -> Result<(), Failure> {
        let Some(gap) = self.catalog.entry(self.table()).and_then(|entry| entry.first_gap()) else { return Ok(()) };
        let failure = self.writer.node.fail(Reason::MissingPartitions, gap.describe(self.table()));
        Err(Failure { dates: vec![LOG_GAP_DATE.to_owned()], ..failure })
    }

    /// Replicates the partitions of `plan`, commits it, and returns once that may be acknowledged.
    ///
    /// # Errors
    /// After `OUTCOME_UNKNOWN`, the change may still take effect. After any other error, nothing was changed.
    pub async fn commit(self, plan: Plan<'_>) -> Result<Committed, Failure> {
        self.replicate_and_propose(&plan).await.map_err(|failure| self.writer.redirect_if_full(failure))
    }

    async fn replicate_and_propose(&self, plan: &Plan<'_>) -> Result<Committed, Failure> {
        let Transaction { writer, change, .. } = *self;
        let membership = &writer.node.membership;
        let propose = |catalog: &TableCatalog, author: &Author| {
            (plan.propose)(catalog, author).map_err(|failure| failure.with_node(writer.node.me()))
        };
        let mut implication = None;
        // The statuses in a log were reviewed when they arrived.
        if change.kind != Some(ChangeKind::Live) && plan.purpose != Purpose::KeepStatuses {
            let draft = propose(&self.catalog, &self.author)?;
            self.keep_sites_private(&draft, plan.purpose).await?;
            implication = Box::pin(jurisdiction::find(writer, &self.catalog, &draft, change.table, plan.purpose)).await;
        }
        let mut staged = Vec::new();
        if !plan.partitions.is_empty() {
            let draft = propose(&self.catalog, &self.author)?;
            check_retained(writer, &plan.partitions)?;
            // Replica nodes can fetch only partitions that have been announced.
            announce_available(&writer.transfers.uploads, membership, writer.transfers.data.as_deref());
            for (table, entry) in draft.entries() {
                if table == change.table || entry.tags.contains(SET_ASIDE_TAG) {
                    staged.push(Staged::new(membership, table, entry));
                }
            }
            wait_until_replicated(writer, &plan.partitions).await?;
        }

        if change.kind == Some(ChangeKind::Live)
            && plan.deletion_reason.is_none()
            && let Some(committed) = Box::pin(self.commit_in_batch(plan)).await?
        {
            return Ok(committed);
        }

        let mut catalog_lock = writer.locks.lock_catalog().await;
        // This change would make it invalid.
        if let Some(batch) = catalog_lock.take() {
            Box::pin(propose_batch(writer, batch)).await;
        }
        let Some((catalog, author)) = change.check(writer).await? else {
            drop(catalog_lock);
            return outcome_of(writer, change.id).await;
        };
        self.check_plan(plan, &catalog)?;
        let mut proposal = propose(&catalog, &author)?;
        jurisdiction::check_alerts(&catalog, &proposal)?;
        if let Some(implication) = implication {
            jurisdiction::record(implication, &catalog, &mut proposal, change.table, &author);
        }
        create_logs(writer, &proposal).await?;
        if let Some(reason) = &plan.deletion_reason {
            log_deletion(&catalog, &proposal, change.table, reason);
        }
        start_deciding(writer, proposal.clone())?;
        membership.wait_until_durable().await?;
        let committed = acknowledge(membership, change.id, Some(&proposal)).await?;
        drop(catalog_lock);
        finish(writer, &proposal, &catalog, &committed.catalog).await?;
        Ok(committed)
    }

    /// Commits the changes without which `draft` could make a private site public.
    fn keep_sites_private<'b>(&'b self, draft: &Proposal, purpose: Purpose<'b>) -> BoxFuture<'b, Result<(), Failure>> {
        let after = self.catalog.with_committed(draft);
        Box::pin(async move {
            let review =
                Review { writer: self.writer, table: self.table(), purpose, before: &self.catalog, after: &after };
            for precautions in review.precautions().await? {
                take_precautions(self.writer, precautions).await?;
            }
            Ok(())
        })
    }

    /// Commits a plan together with the others that wait for the catalog. Returns `None` if it has had no effect, and must
    /// be committed alone.
    async fn commit_in_batch(&self, plan: &Plan<'_>) -> Result<Option<Committed>, Failure> {
        let Transaction { writer, change, .. } = *self;
        let membership = &writer.node.membership;
        let mut catalog_lock = writer.locks.lock_catalog().await;
        if let Some(batch) = catalog_lock.take_if(|batch| batch.is_full()) {
            propose_batch(writer, batch).await;
        }
        let Some((catalog, author)) = change.check(writer).await? else { return Ok(None) };
        self.check_plan(plan, &catalog)?;
        let member = Batch::join(&mut catalog_lock, &catalog, |catalog| (plan.propose)(catalog, &author).ok());
        let Some(member) = member else { return Ok(None) };

        // The lock is fair, so the transactions that are ready now join before this one has it again.
        drop(catalog_lock);
        tokio::task::yield_now().await;
        let mut catalog_lock = writer.locks.lock_catalog().await;
        if let Some(batch) = catalog_lock.take_if(|batch| batch.contains(&member)) {
            propose_batch(writer, batch).await;
        }
        match member.outcome() {
            Some(Ok(())) => {}
            // The copies of its log may exist, and have the stamp of this proposal.
            Some(Err(failure)) if !member.proposal.opened_logs().is_empty() => return Err(failure),
            Some(Err(_)) | None => return Ok(None),
        }
        membership.wait_until_durable().await?;
        let committed = acknowledge(membership, change.id, Some(&member.proposal)).await?;
        drop(catalog_lock);
        finish(writer, &member.proposal, &catalog, &committed.catalog).await?;
        Ok(Some(committed))
    }

    /// Fails unless `plan` still holds for the latest catalog.
    fn check_plan(&self, plan: &Plan<'_>, catalog: &TableCatalog) -> Result<(), Failure> {
        if !catalog.is_unchanged_since(&self.catalog, self.change.table) {
            return Err(changed_meanwhile(self.change.table));
        }
        check_retained(self.writer, &plan.partitions)
    }
}

/// Changes the public list and the site edits of a network, each in a transaction of its own.
pub async fn take_precautions(writer: &TableWriter, precautions: Precautions) -> Result<(), Failure> {
    // The low bits of a random ID are enough to tell a few withdrawals of one site apart.
    let id = writer.new_change_id()?.0 as u32;
    update_list(writer, &precautions.network, |list| precautions.apply(list, id)).await?;
    if precautions.edits.is_empty() {
        return Ok(());
    }
    let name = SITE_EDITS.table_name(&precautions.network);
    writer.check_name(&name)?;
    let pause = writer.queues.pause(&name).await?;
    let change = Change {
        kind: Some(ChangeKind::Insert),
        pause: Some(&pause),
        ..Change::automatic(writer, &name, Target::NotConfigured)?
    };
    let Some(transaction) = Transaction::begin(writer, change).await? else { return Ok(()) };
    transaction.catalog().check_not_view(&name)?;
    let write = add_rows(&transaction.workspace, SITE_EDITS, &name, transaction.version()?, precautions.edits).await?;
    let Some(write) = write else { return Ok(()) };
    transaction.commit(Plan::adding_rows(&name, write).with_purpose(Purpose::KeepStatuses)).await.map(drop)
}

/// Changes the public list of a network on the node's own behalf, unless `update` leaves it as it is.
pub async fn update_list(
    writer: &TableWriter,
    network: &str,
    update: impl Fn(&mut PublicList) + Send + Sync,
) -> Result<(), Failure> {
    let updated = |catalog: &TableCatalog| {
        let mut list = catalog.object(network).unwrap_or_default();
        update(&mut list);
        list
    };
    let name = format!("{}{network}", PublicList::PREFIX);
    let catalog = writer.current_catalog();
    // No site can be accepted under a name that is too long for an entry.
    if !is_table_name(&name) || updated(&catalog) == catalog.object(network).unwrap_or_default() {
        return Ok(());
    }
    let change = Change::automatic(writer, &name, Target::Entry)?;
    let Some(transaction) = Transaction::begin(writer, change).await? else { return Ok(()) };
    let plan = Plan::new(|catalog, author| catalog.put_object(network, Some(&updated(catalog)), author));
    transaction.commit(plan.with_purpose(Purpose::KeepStatuses)).await.map(drop)
}

/// Proposes a batch if it is still valid, and tells its members. The caller holds the lock of the catalog.
async fn propose_batch(writer: &TableWriter, batch: Batch) {
    let membership = &writer.node.membership;
    let is_writable = writer.node.ensure_writable(WRITE_OPERATION).await.is_ok();
    if !is_writable || !batch.is_valid_for(&membership.catalog().current()) {
        return;
    }
    // This outcome also stands if the caller is cancelled.
    let message = "the change of the catalog was interrupted; nothing was changed";
    batch.set_outcome(Err(writer.node.fail(Reason::NotSynchronized, message)));
    if let Err(failure) = create_logs(writer, batch.proposal()).await {
        batch.set_outcome(Err(failure));
    } else if batch.is_valid_for(&membership.catalog().current()) {
        batch.set_outcome(start_deciding(writer, batch.proposal().clone()));
    }
}

/// Creates the copies of the logs that `proposal` opens.
///
/// The copies come first, so that recovery can tell an empty copy from a lost one. Unlike partitions, they cannot be
/// created before the catalog is locked, because they record the stamp of the proposal.
async fn create_logs(writer: &TableWriter, proposal: &Proposal) -> Result<(), Failure> {
    let mut creations = Vec::new();
    for (table, log) in proposal.opened_logs() {
        creations.push(writer.logs.create(table, log));
    }
    if creations.is_empty() {
        return Ok(());
    }
    for outcome in join_all(creations).await {
        outcome?;
    }
    writer.node.ensure_writable(WRITE_OPERATION).await
}

/// Hands a proposal to the consensus. After a failure, nothing was changed.
fn start_deciding(writer: &TableWriter, mut proposal: Proposal) -> Result<(), Failure> {
    let membership = &writer.node.membership;
    if membership.catalog().is_final() {
        proposal.forget_ancestors();
    }
    if membership.catalog().propose(proposal) {
        return Ok(());
    }
    writer.node.ensure_leader(WRITE_OPERATION)?;
    let message = "another Leader changed the catalog during the write; nothing was changed";
    Err(writer.node.fail(Reason::NotSynchronized, message))
}

/// Completes a commit without the lock of the catalog. A site is private only once no member's page shows it.
async fn finish(
    writer: &TableWriter,
    proposal: &Proposal,
    before: &TableCatalog,
    after: &TableCatalog,
) -> Result<(), Failure> {
    remove_dropped_uploads(writer, proposal, before, after);
    if after.has_same_pages(before) { Ok(()) } else { writer.node.membership.wait_until_everywhere().await }
}

/// Deletes the uploads that only the catalog `before` the commit of `proposal` refers to.
fn remove_dropped_uploads(writer: &TableWriter, proposal: &Proposal, before: &TableCatalog, after: &TableCatalog) {
    let uploads = &writer.transfers.uploads;
    if uploads.ids().is_empty() || !before.may_drop_partitions(proposal) {
        return;
    }
    for id in before.referenced_partitions().difference(&after.referenced_partitions()) {
        uploads.remove(id, "a committed change removed or replaced the upload");
    }
}

/// Fails unless each partition is an upload or belongs to some table.
///
/// A client does not upload a partition that another table has. If that table has dropped it since, nodes may be deleting
/// the replicas that they still announce. The failure makes the client upload it.
fn check_retained(writer: &TableWriter, partitions: &BTreeSet<PartitionId>) -> Result<(), Failure> {
    let catalog = writer.node.membership.catalog();
    let snapshot = LazyCell::new(|| catalog.snapshot());
    let referenced = LazyCell::new(|| catalog.current().referenced_partitions());
    for id in partitions {
        if writer.transfers.uploads.entry(id).is_none() && snapshot.entry(id).is_none() && !referenced.contains(id) {
            let message = format!("nothing was changed: partition {id} was deleted during the write; repeat it");
            return Err(writer.node.fail(Reason::ReplicaUnavailable, message));
        }
    }
    Ok(())
}

/// Returns the outcome of a change that an earlier attempt has committed, once that may be acknowledged.
pub async fn outcome_of(writer: &TableWriter, change: ChangeId) -> Result<Committed, Failure> {
    let catalog_lock = writer.locks.lock_catalog().await;
    let committed = acknowledge(&writer.node.membership, change, None).await?;
    drop(catalog_lock);
    // The catalog before the change is unknown, so it may have affected a page.
    writer.node.membership.wait_until_everywhere().await?;
    Ok(committed)
}

/// Checks that a change is committed and durable. One without a receipt is recognised by its `proposal`.
async fn acknowledge(
    membership: &Membership,
    change: ChangeId,
    proposal: Option<&Proposal>,
) -> Result<Committed, Failure> {
    // A commit that arrives during the wait might not be durable yet.
    let catalog = membership.catalog().current();
    let nodes = to_u32(membership.wait_until_durable().await?);
    let summary = match catalog.receipt(change) {
        Some(receipt) => receipt.summary.clone(),
        None if proposal.is_some_and(|proposal| catalog.has_committed(proposal)) => ChangeSummary::default(),
        None => return Err(membership.unknown_outcome("another Leader intervened")),
    };
    Ok(Committed { summary, nodes, catalog })
}

/// While this guard exists, the placement includes a table's new partitions, although they are not in the catalog yet.
struct Staged<'a> {
    membership: &'a Membership,
    table: String,
}

impl<'a> Staged<'a> {
    fn new(membership: &'a Membership, table: &str, entry: &Arc<TableEntry>) -> Staged<'a> {
        membership.catalog().stage(table, Some(Arc::clone(entry)));
        Staged { membership, table: table.to_owned() }
    }
}

impl Drop for Staged<'_> {
    fn drop(&mut self) {
        self.membership.catalog().stage(&self.table, None);
    }
}

/// Counts the partition's replicas, ignoring those on nodes where it is not placed, or that have failed.
pub fn count_placed_replicas(membership: &Membership, id: &PartitionId) -> usize {
    let placement = membership.placement().current();
    let failed = membership.failed_members();
    let mut replica_nodes = membership.placement().replica_nodes(id);
    replica_nodes.retain(|node| !failed.contains(node));
    let placed = placement.iter().filter_map(|placement| placement.replica_nodes.get(id)).flatten();
    placed.filter(|node| replica_nodes.contains(node)).count()
}

/// Waits until each partition is stored on `replicas_min` nodes. If that is not configured, waits for the live
/// nodes on which it is placed; see [`overlay_membership::PlacementHandle::replicas_awaited`].
async fn wait_until_replicated(writer: &TableWriter, ids: &BTreeSet<PartitionId>) -> Result<(), Failure> {
    let membership = &writer.node.membership;
    let replicas_min = membership.config().replicas_min.map(|replicas_min| replicas_min as usize);
    let mut changes = membership.changes();
    let mut checked_at = Instant::now();
    let mut stall = StallTimer::start(checked_at);
    let mut has_backlog = false;
    loop {
        changes.mark_unchanged();
        // Another Leader would not place these partitions.
        writer.node.ensure_leader(WRITE_OPERATION)?;
        let placement = membership.placement().current();
        // Declaring a silent node down takes seconds longer than replacing it as the Leader.
        let failed = membership.failed_members();
        let is_pending = |id: &&PartitionId| {
            let placed = placement.iter().filter_map(|placement| placement.replica_nodes.get(id)).flatten();
            let alive = Vec::from_iter(placed.filter(|node| membership.is_alive(node) && !failed.contains(*node)));
            let awaited = replicas_min.unwrap_or_else(|| membership.placement().replicas_awaited(&alive));
            count_placed_replicas(membership, id) < awaited.max(1)
        };
        let pending: Vec<&PartitionId> = ids.iter().filter(is_pending).collect();
        if pending.is_empty() {
            // The placement avoids full disks, so the rows may be on a single one.
            return writer.check_disk_space(&[], 0);
        }
        if checked_at.elapsed() >= PROGRESS_INTERVAL {
            checked_at = Instant::now();
            if let Some(placement) = &placement {
                // Later writes could otherwise prolong the wait for ever.
                let with_backlog = !std::mem::replace(&mut has_backlog, true);
                check_progress(writer, &mut stall, placement, &pending, with_backlog);
            }
        }
        if stall.elapsed(Instant::now()) >= FULL_DISK_TIMEOUT {
            writer.check_disk_space(&pending, replicas_min.unwrap_or(1))?;
        }
        if stall.elapsed(checked_at) >= REPLICATION_STALL_TIMEOUT {
            let requirement = replicas_min
                .map_or(String::new(), |min| format!(" on {}, as replicas_min requires", plural(min, "node")));
            let stored_count = ids.len() - pending.len();
            let message = format!(
                "nothing was added: only {stored_count} of {} {} stored{requirement}, after {} s without progress",
                plural(ids.len(), "partition"),
                agree(stored_count, "is", "are"),
                REPLICATION_STALL_TIMEOUT.as_secs()
            );
            let dates = pending.iter().map(|id| id.date_label()).collect();
            return Err(Failure { dates, ..writer.node.fail(Reason::NotReplicated, message) });
        }
        let is_placed = |id: &PartitionId| placement.as_ref().is_some_and(|it| it.replica_nodes.contains_key(id));
        if !ids.iter().all(is_placed) {
            let interval = membership.placement().update_interval();
            // Otherwise a placement that was put off would wait for the next tick.
            if !interval.is_zero() {
                tokio::time::sleep(interval).await;
                membership.announce_self();
                continue;
            }
        }
        // The membership signals a change at least once per second.
        let _ = tokio::time::timeout(PROGRESS_INTERVAL, changes.changed()).await;
    }
}

/// Updates `stall` with the replicas of the `pending` partitions. `with_backlog` adds the other replicas that their
/// nodes do not serve yet, because a node may fetch those first.
fn check_progress(
    writer: &TableWriter,
    stall: &mut StallTimer,
    placement: &Placement,
    pending: &[&PartitionId],
    with_backlog: bool,
) {
    let replicas_of =
        |id: PartitionId| placement.replica_nodes.get(&id).into_iter().flatten().map(move |node| (node.clone(), id));
    let awaited: Vec<Replica> = pending.iter().flat_map(|id| replicas_of(**id)).collect();
    let nodes: BTreeSet<_> = awaited.iter().map(|(node, _)| node.clone()).collect();
    awaited.into_iter().for_each(|replica| stall.watch(replica));
    writer.node.membership.with_announcements(|announcements| {
        let stage_of = |replica: &Replica| writer.transfers.outgoing.stage(replica, announcements.get(&replica.0));
        if with_backlog {
            for replica in placement.replica_nodes.keys().flat_map(|id| replicas_of(*id)) {
                if nodes.contains(&replica.0) && stage_of(&replica) < Stage::Served {
                    stall.watch(replica);
                }
            }
        }
        stall.update(stage_of, Instant::now());
    });
}

/// Logs that `proposal` deletes rows of a table, counting those of all sides. This precedes the commit, because another
/// Leader may complete it.
fn log_deletion(catalog: &TableCatalog, proposal: &Proposal, name: &str, reason: &str) {
    let rows = |catalog: &TableCatalog| -> u64 {
        catalog.entries(name).iter().filter_map(|entry| entry.current()).map(TableVersion::rows).sum()
    };
    if !catalog.is_absent(name) {
        let rows_after = rows(&catalog.with_committed(proposal));
        tracing::info!(table = name, reason, rows_before = rows(catalog), rows_after, "deleting rows");
    }
}
