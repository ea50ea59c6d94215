//! Reconciles the tables that were written on several sides of a network split, unless that needs a decision.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::tables::Stamp;
use overlay_cluster::tables::ancestry::remove_idle_sides;
use overlay_cluster::tables::names::is_object_name;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::air::write::privacy::Purpose;
use crate::write::adoption::Target;
use crate::write::plan::sides::plan_resolution;
use crate::write::transaction::{Change, Plan, Transaction};
use crate::write::writer::TableWriter;

/// The delay after a failed attempt. It doubles with each failure, because only an operator ends a real conflict.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(600);
/// The longest delay after a failure other than a conflict. Writes wait for the attempt, and are retried for 30 s.
const TRANSIENT_RETRY_DELAY_MAX: Duration = Duration::from_secs(16);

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
        loop {
            let _ = tokio::time::timeout(RETRY_DELAY_MIN, changes.changed()).await;
            self.reconcile_all().await;
        }
    }

    /// Reconciles every table that has several sides and needs no decision.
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
        let Some((sides, retry_delay)) = self.due_attempt(name)? else { return Ok(()) };
        self.commit(name).await.inspect_err(|failure| {
            if retry_delay == RETRY_DELAY_MIN {
                let hint = "see `overlay table conflicts`";
                tracing::warn!(table = name, error = %failure, hint, "cannot reconcile the sides of a network split");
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
            Some(last) => {
                let is_conflict = last.failure.reason == Some(Reason::TableConflict);
                let delay_max = if is_conflict { RETRY_DELAY_MAX } else { TRANSIENT_RETRY_DELAY_MAX };
                Ok(Some((sides, delay_max.min(2 * last.retry_delay))))
            }
            None => Ok(Some((sides, RETRY_DELAY_MIN))),
        }
    }

    async fn commit(&self, name: &str) -> Result<(), Failure> {
        let writer = &self.writer;
        let change = Change::automatic(writer, name, Target::Entry)?;
        let Some(transaction) = Transaction::begin(writer, change).await? else { return Ok(()) };
        let Ok(mut sides) = transaction.catalog().conflict(name, None) else { return Ok(()) };
        let side_count = sides.len();
        remove_idle_sides(&mut sides);
        let plan = if is_object_name(name) {
            Plan::new(|catalog, author| catalog.resolve_object(name, author))
        } else if sides.len() > 1 && sides.iter().any(|side| side.current().is_none()) {
            let message = format!("table {name:?} was removed or renamed on one side, and changed on another");
            return Err(writer.node.fail(Reason::TableConflict, message));
        } else {
            // Each side has reviewed its own changes.
            plan_resolution(&transaction, None, false).await?.with_purpose(Purpose::CorrectRows)
        };
        transaction.commit(plan).await?;
        tracing::info!(table = name, sides = side_count, "reconciled the sides of a network split");
        Ok(())
    }
}
