//! Caches one value that is expensive to compute, for any number of visitors.
//!
//! An expired value is served while its successor is computed, as with `stale-while-revalidate` of RFC 5861. A value of
//! another version is never served, because an edit may have hidden a part of it. Visitors then wait for its successor.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep_until};

/// An outcome is reused for at least this many times as long as it took, so that a large table cannot keep a core busy.
pub(super) const LIFETIME_FACTOR: u32 = 10;
/// The minimum time for which a failure is reused.
const FAILURE_LIFETIME: Duration = Duration::from_secs(2);

/// A digest of the inputs whose changes must show at once.
pub(super) type Version = blake3::Hash;

/// Computes a value and the time for which it is reused. It must read its inputs only when it is polled.
pub(super) type Computation<T> = BoxFuture<'static, Result<(T, Duration), Failure>>;

pub(super) struct Slot<T> {
    entry: Mutex<Option<Entry<T>>>,
    /// Held while the value is computed.
    computing: Arc<tokio::sync::Mutex<()>>,
    /// How long after its lifetime a value is still served while it is being replaced.
    grace: Duration,
}

struct Entry<T> {
    /// A version that was current before `started`.
    version: Version,
    started: Instant,
    /// The earliest start of its successor, so that constant edits keep a statement running at most half of the time.
    next_start: Instant,
    expires: Instant,
    /// `None` after a failure, which is cached too.
    value: Option<Arc<T>>,
}

impl<T: Send + Sync + 'static> Slot<T> {
    pub(super) fn new(grace: Duration) -> Arc<Slot<T>> {
        Arc::new(Slot { entry: Mutex::new(None), computing: Arc::default(), grace })
    }

    /// Returns a value that includes the edits of `version`. Calls `compute` if there is none or it has expired, unless
    /// another visitor's computation will do.
    pub(super) async fn get(
        self: &Arc<Self>,
        version: Version,
        compute: impl FnOnce() -> Computation<T>,
    ) -> Result<Arc<T>, Failure> {
        let arrived = Instant::now();
        if let Some(outcome) = self.usable(version, arrived, Duration::ZERO) {
            return outcome;
        }
        if let Some(Ok(expired)) = self.usable(version, arrived, self.grace) {
            if let Ok(guard) = Arc::clone(&self.computing).try_lock_owned()
                && self.usable(version, arrived, Duration::ZERO).is_none()
            {
                tokio::spawn(Arc::clone(self).replace(version, compute(), guard));
            }
            return Ok(expired);
        }
        let guard = Arc::clone(&self.computing).lock_owned().await;
        if let Some(outcome) = self.usable(version, arrived, Duration::ZERO) {
            return outcome;
        }
        // The task goes on if the visitor leaves. Otherwise each aborted request would cause another statement.
        let task = tokio::spawn(Arc::clone(self).replace(version, compute(), guard));
        task.await.ok().flatten().ok_or_else(unavailable)
    }

    /// Returns the cached value, even if it has expired, provided that it has `version` and is younger than `age_max`.
    pub(super) fn recent(&self, version: Version, age_max: Duration) -> Option<Arc<T>> {
        let locked = self.entry.lock();
        let entry = locked.as_ref()?;
        if entry.version == version && entry.started.elapsed() < age_max { entry.value.clone() } else { None }
    }

    /// Returns the cached outcome, unless it expired more than `grace` ago or may lack an edit that preceded a request.
    fn usable(&self, version: Version, arrived: Instant, grace: Duration) -> Option<Result<Arc<T>, Failure>> {
        let locked = self.entry.lock();
        let entry = locked.as_ref()?;
        let has_edits = entry.version == version || entry.started > arrived;
        (has_edits && Instant::now() < entry.expires + grace).then(|| entry.value.clone().ok_or_else(unavailable))
    }

    async fn replace(
        self: Arc<Self>,
        version: Version,
        computation: Computation<T>,
        _computing: OwnedMutexGuard<()>,
    ) -> Option<Arc<T>> {
        let next_start = self.entry.lock().as_ref().map(|previous| previous.next_start);
        if let Some(start) = next_start {
            sleep_until(start).await;
        }
        let started = Instant::now();
        let (value, lifetime) = match computation.await {
            Ok((value, lifetime)) => (Some(Arc::new(value)), lifetime),
            Err(error) => {
                tracing::warn!(%error, "cannot update a public page");
                (None, FAILURE_LIFETIME.max(started.elapsed() * LIFETIME_FACTOR))
            }
        };
        let elapsed = started.elapsed();
        let finished = started + elapsed;
        let expires = finished + lifetime;
        let entry = Entry { version, started, next_start: finished + elapsed, expires, value: value.clone() };
        // The previous value may be large, so it is freed after the lock is released.
        let _previous = self.entry.lock().replace(entry);
        value
    }
}

/// Returns the failure that visitors see. The cause may name other tables and nodes, so it is only logged.
pub(super) fn unavailable() -> Failure {
    Failure::new(Reason::PageUnavailable, "the readings are unavailable; try again in a minute")
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const STATEMENT_TIME: Duration = Duration::from_secs(1);
    const LIFETIME: Duration = Duration::from_secs(20);
    const GRACE: Duration = Duration::from_secs(30);

    /// Requests the value after `delay`, when the sites have had `edits` edits. Returns the start of its statement.
    async fn visit(slot: &Arc<Slot<Instant>>, delay: Duration, edits: u64) -> Instant {
        sleep(delay).await;
        let version = blake3::hash(&edits.to_le_bytes());
        let computation: Computation<Instant> = async {
            let started = Instant::now();
            sleep(STATEMENT_TIME).await;
            Ok((started, LIFETIME))
        }
        .boxed();
        *slot.get(version, move || computation).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn constant_edits_are_seen_at_once_and_statements_take_half_of_the_time() {
        let slot = Slot::new(GRACE);
        let first = visit(&slot, Duration::ZERO, 0).await;
        assert_eq!(visit(&slot, Duration::ZERO, 0).await, first);

        let begin = Instant::now();
        let delay = |edits: u64| Duration::from_millis(70 * edits);
        let mut starts = join_all((1..=100).map(|edits| visit(&slot, delay(edits), edits))).await;
        for (edits, start) in (1..=100).zip(&starts) {
            let arrived = begin + delay(edits);
            assert!((arrived..arrived + 3 * STATEMENT_TIME).contains(start), "{edits}");
        }
        starts.dedup();
        for pair in starts.windows(2) {
            assert!(pair[1] >= pair[0] + 2 * STATEMENT_TIME);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_recent_value_outlasts_its_lifetime_but_not_an_edit() {
        let slot = Slot::new(GRACE);
        visit(&slot, Duration::ZERO, 0).await;
        sleep(2 * LIFETIME).await;
        let [same, edited] = [0_u64, 1].map(|edits| blake3::hash(&edits.to_le_bytes()));
        assert!(slot.recent(same, 3 * LIFETIME).is_some());
        assert!(slot.recent(same, 2 * LIFETIME).is_none());
        assert!(slot.recent(edited, 3 * LIFETIME).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn an_expired_value_is_served_without_waiting_until_its_grace_ends() {
        let slot = Slot::new(GRACE);
        let first = visit(&slot, Duration::ZERO, 0).await;
        sleep(LIFETIME + STATEMENT_TIME).await;
        let expired = Instant::now();
        assert_eq!(visit(&slot, Duration::ZERO, 0).await, first);
        assert!(expired.elapsed() < STATEMENT_TIME / 2);

        let second = visit(&slot, 2 * STATEMENT_TIME, 0).await;
        assert!((expired..expired + STATEMENT_TIME).contains(&second));
        assert!(visit(&slot, LIFETIME + GRACE, 0).await > second + LIFETIME + GRACE);
    }
}
