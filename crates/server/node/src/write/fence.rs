//! Keeps a request that its sender has abandoned from being committed. `docs/design/consistency.md` explains why.
//!
//! A request can wait at many points, and begin several transactions. Its fence therefore belongs to its future, and each
//! transaction checks it whenever it has confirmed that this node leads. Work that is spawned, such as a flush, has none.

use overlay_cluster::consensus::Attempt;
use overlay_core::api::failure::Failure;
use overlay_core::moment::Moment;
use overlay_membership::Membership;
use tokio::task::LocalKey;

tokio::task_local! {
    static FENCE: Fence;
}

/// The condition under which a request may still take effect.
pub enum Fence {
    /// No other Leader has committed a change since the request arrived at this time.
    Arrival(Moment),
    /// None of these attempts, which are written as one group, has been abandoned.
    Attempts(Vec<Attempt>),
}

impl Fence {
    /// Applies the fence to the transactions of `work`.
    pub fn around<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        LocalKey::scope(&FENCE, self, work)
    }

    fn check(&self, membership: &Membership) -> Result<(), Failure> {
        match self {
            Fence::Arrival(arrived_at) => membership.check_led_since(*arrived_at),
            Fence::Attempts(attempts) => attempts.iter().try_for_each(|attempt| membership.check_attempt(attempt)),
        }
    }
}

/// Fails with `NOT_SYNCHRONIZED` if the caller runs within a fence that no longer holds.
pub fn check_fence(membership: &Membership) -> Result<(), Failure> {
    FENCE.try_with(|fence| fence.check(membership)).unwrap_or(Ok(()))
}
