//! Reconciles the tables that were written on several sides of a network split, and reports what lost.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::consensus::WriteMode;
use overlay_cluster::tables::merges::SET_ASIDE_TAG;
use overlay_cluster::tables::{Stamp, TableCatalog, TableEntry};
use overlay_core::api::failure::Failure;
use overlay_runtime::problems::ProblemKind;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::air::write::splits;
use crate::write::adoption::Target;
use crate::write::plan::rewriter::ids;
use crate::write::transaction::{Change, Plan, Transaction};
use crate::write::writer::TableWriter;

/// The delay after a failed attempt. It doubles with each failure.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
/// Writes wait for the next attempt, and are retried for 30 s.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(16);
/// The time for which a merge that has overruled a change is a problem: one hour. The history shows it for longer.
const REPORTED_MS: u64 = 3_600_000;

/// Ends conflicts in the background, and for the writes that find one.
pub struct Reconciler {
    writer: Arc<TableWriter>,
    /// Has at most one item for each table that is in conflict.
    failures: Mutex<BTreeMap<String, FailedAttempt>>,
    /// Held during an attempt, so that the writes which wait for it do not each repeat one that fails.
    attempt_lock: tokio::sync::Mutex<()>,
}

/// The last attempt to reconcile a table.
struct FailedAttempt {
    sides: Vec<Stamp>,
    failure: Failure,
    failed_at: Instant,
    retry_delay: Duration,
}

impl Reconciler {
    pub fn new(writer: Arc<TableWriter>) -> Reconciler {
        Reconciler { writer, failures: Mutex::default(), attempt_lock: Default::default() }
    }

    /// Reconciles concurrent changes whenever this node leads, until it stops.
    pub async fn run(self: Arc<Self>) -> Infallible {
        let mut changes = self.writer.node.membership.changes();
        let mut checked_members = 1;
        loop {
            let _ = tokio::time::timeout(RETRY_DELAY_MIN, changes.changed()).await;
            self.reconcile_all().await;
            checked_members = self.check_returned_members(checked_members).await;
            self.report();
        }
    }

    /// Completes the public lists if more members are reachable than the `checked` ones, and returns the new number of those.
    async fn check_returned_members(&self, checked: usize) -> usize {
        let membership = &self.writer.node.membership;
        if !membership.is_leader() || membership.write_mode() != WriteMode::Available {
            return 1;
        }
        let reachable = self.reachable_members();
        if reachable <= checked {
            return reachable;
        }
        let is_agreed = membership.is_synchronized() && membership.catalog().lacking_members().is_empty();
        if is_agreed && splits::forward_withdrawals(&self.writer).await.is_ok() { reachable } else { checked }
    }

    /// Counts the members that this node reaches, including itself.
    fn reachable_members(&self) -> usize {
        self.writer.node.membership.topology().members.keys().filter(|id| self.writer.logs.can_reach(id)).count()
    }

    /// Raises a problem on the Leader for each recent change that was overruled, and each table that was set aside.
    fn report(&self) {
        let node = &self.writer.node;
        let catalog = if node.membership.is_leader() { self.writer.current_catalog() } else { Arc::default() };
        let now_ms = node.membership.unix_ms();
        let mut subjects = Vec::new();
        let mut raise = |subject: String, message: String, remedy: String| {
            node.problems().raise(ProblemKind::Merge, &subject, message, remedy);
            subjects.push(subject);
        };
        for (name, entries) in catalog.iter() {
            let [entry] = entries else { continue };
            if entry.tags.contains(SET_ASIDE_TAG) {
                let message =
                    format!("Table {name} has the rows of one side of a network split, which could not be merged.");
                let remedy = format!(
                    "Copy the rows that you need, and remove it. To keep it, run `overlay table untag {name} {SET_ASIDE_TAG}`."
                );
                raise(name.to_owned(), message, remedy);
            }
            let changes = entry.history.changes.iter().rev();
            for change in changes.take_while(|change| now_ms.saturating_sub(change.ended_at) < REPORTED_MS) {
                if let Some(description) = &change.overrules
                    && !entry.history.undone().contains_key(&change.version)
                {
                    let message = format!("Both sides of a network split changed {name}. {description}");
                    raise(format!("{name}@{}", change.version), message, change.remedy(name));
                }
            }
        }
        node.problems().retain(ProblemKind::Merge, |subject| subjects.iter().any(|other| other == subject));
    }

    /// Reconciles every table that has several sides.
    pub async fn reconcile_all(&self) {
        let catalog = self.writer.current_catalog();
        self.failures.lock().retain(|name, _| catalog.is_in_conflict(name));
        for (name, _) in catalog.iter().filter(|(_, entries)| entries.len() > 1) {
            // The failure has been logged.
            let _ = self.reconcile(name).await;
        }
    }

    /// Reconciles the sides of a table, if it has several. The caller must not have begun a transaction.
    pub async fn reconcile(&self, name: &str) -> Result<(), Failure> {
        if self.due_attempt(name)?.is_none() {
            return Ok(());
        }
        let _guard = self.attempt_lock.lock().await;
        self.attempt(name).await
    }

    async fn attempt(&self, name: &str) -> Result<(), Failure> {
        let Some((sides, retry_delay)) = self.due_attempt(name)? else { return Ok(()) };
        self.commit(name).await.inspect_err(|failure| {
            if retry_delay == RETRY_DELAY_MIN {
                tracing::warn!(table = name, error = %failure, "cannot merge the sides of a network split; retrying");
            }
            let failed = FailedAttempt { sides, failure: failure.clone(), failed_at: Instant::now(), retry_delay };
            self.failures.lock().insert(name.to_owned(), failed);
        })
    }

    /// Returns the sides to reconcile and the delay if that fails, or else the failure of a recent attempt.
    fn due_attempt(&self, name: &str) -> Result<Option<(Vec<Stamp>, Duration)>, Failure> {
        let catalog = self.writer.current_catalog();
        if !catalog.is_in_conflict(name) || !self.writer.node.membership.is_leader() {
            return Ok(None);
        }
        let sides = catalog.conflict(name, None).into_iter().flatten().map(|side| side.stamp.clone()).collect();
        match self.failures.lock().get(name).filter(|last| last.sides == sides) {
            Some(last) if last.failed_at.elapsed() < last.retry_delay => Err(last.failure.clone()),
            Some(last) => Ok(Some((sides, RETRY_DELAY_MAX.min(2 * last.retry_delay)))),
            None => Ok(Some((sides, RETRY_DELAY_MIN))),
        }
    }

    async fn commit(&self, name: &str) -> Result<(), Failure> {
        let writer = &self.writer;
        let change = Change::automatic(writer, name, Target::Entry)?;
        let Some(transaction) = Transaction::begin(writer, change).await? else { return Ok(()) };
        let Ok(sides) = transaction.catalog().conflict(name, None) else { return Ok(()) };
        if self.has_split_again(transaction.catalog(), name).await {
            tracing::info!(table = name, "the other side of a network split is gone again; merging when it returns");
            writer.node.membership.catalog().keep_own_sides(name);
            return Ok(());
        }
        let sides = sides.len();
        let plan = splits::plan(&transaction, None, false).await?;
        transaction.commit(plan).await?;
        tracing::info!(table = name, sides, "reconciled the sides of a network split");
        Ok(())
    }

    /// Returns whether this node has a side of a table, is alone, and lacks rows of another side.
    async fn has_split_again(&self, catalog: &TableCatalog, name: &str) -> bool {
        let node = &self.writer.node;
        let (own, others): (Vec<&TableEntry>, Vec<&TableEntry>) =
            catalog.entries(name).iter().map(Arc::as_ref).partition(|side| side.changed_by == *node.me());
        if own.is_empty() || self.reachable_members() > 1 {
            return false;
        }
        let known = ids(own.iter().flat_map(|side| side.current_partitions()));
        for side in others {
            if side.log.as_ref().is_some_and(|log| !log.nodes.contains(node.me())) {
                return true;
            }
            for id in &ids(side.current_partitions()) - &known {
                if self.writer.read(id).await.is_err() {
                    return true;
                }
            }
        }
        false
    }
}

/// Plans the end of a conflict that an operator has requested, which does not wait for unavailable rows.
pub async fn plan_now<'a>(transaction: &Transaction<'a>, keep: Option<&str>) -> Result<Plan<'a>, Failure> {
    splits::plan(transaction, keep, true).await
}
