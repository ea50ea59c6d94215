//! Stops the planning of a statement once it is cancelled or overdue.
//!
//! Planning never yields, so dropping its future cannot stop it. Instead, the parser, each optimizer rule and each node
//! of a [walk](crate::walk) call [`checkpoint`], which unwinds the stack to [`interruptible`]. Returning an error would
//! not do: many callers have no way to return one, and others take it as a reason to plan in another way.
//!
//! Invariant: no walk runs in the initializer of a `LazyLock`, or while shared state is half updated.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use futures::future::BoxFuture;
use overlay_scheduler::cancellation::CancelReason;

/// The checkpoints that pass before the first check. The smallest statements therefore always get a plan, whose scans
/// can tell why the deadline was missed.
const FIRST_CHECK: u32 = 256;
/// The checkpoints between two checks, each of which reads a clock.
const CHECK_INTERVAL: u32 = 16;

thread_local! {
    /// The statement that this thread is planning.
    static WATCH: RefCell<Option<Arc<Watch>>> = const { RefCell::new(None) };
    static CHECKPOINTS_LEFT: Cell<u32> = const { Cell::new(0) };
}

struct Watch {
    reason_to_stop: Box<dyn Fn() -> Option<CancelReason> + Send + Sync>,
    stopped_for: OnceLock<CancelReason>,
}

/// The payload of the unwinding.
struct Interrupted;

/// Runs `planning` until it ends, or until `reason_to_stop` returns a reason.
///
/// # Errors
/// Returns that reason, also if `planning` has caught the unwinding.
pub async fn interruptible<T>(
    reason_to_stop: impl Fn() -> Option<CancelReason> + Send + Sync + 'static,
    mut planning: BoxFuture<'_, T>,
) -> Result<T, CancelReason> {
    let watch = Arc::new(Watch { reason_to_stop: Box::new(reason_to_stop), stopped_for: OnceLock::new() });
    poll_fn(move |context| {
        let outer = WATCH.replace(Some(Arc::clone(&watch)));
        CHECKPOINTS_LEFT.set(FIRST_CHECK);
        let polled = catch_unwind(AssertUnwindSafe(|| planning.as_mut().poll(context)));
        WATCH.set(outer);
        match (watch.stopped_for.get(), polled) {
            (Some(reason), _) => Poll::Ready(Err(*reason)),
            (None, Ok(poll)) => poll.map(Ok),
            (None, Err(panic)) => resume_unwind(panic),
        }
    })
    .await
}

/// Unwinds to the enclosing [`interruptible`] if its statement must stop. Has no effect outside of one.
#[inline]
pub fn checkpoint() {
    match CHECKPOINTS_LEFT.get().checked_sub(1) {
        Some(left) => CHECKPOINTS_LEFT.set(left),
        None => check(),
    }
}

#[cold]
fn check() {
    let must_stop = WATCH.with_borrow(|watch| {
        let Some(watch) = watch else { return false };
        (watch.reason_to_stop)().map(|reason| watch.stopped_for.get_or_init(|| reason)).is_some()
    });
    // A second unwinding during the first would abort the process.
    if must_stop && !std::thread::panicking() {
        resume_unwind(Box::new(Interrupted));
    }
    CHECKPOINTS_LEFT.set(CHECK_INTERVAL);
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn work() {
        (0..2 * FIRST_CHECK).for_each(|_| checkpoint());
    }

    #[test]
    fn stops_only_the_work_that_has_a_reason() {
        let run = |reason, work: fn()| interruptible(move || reason, async move { work() }.boxed()).now_or_never();
        let deadline = Some(CancelReason::Deadline);
        assert_eq!(run(deadline, work), Some(Err(CancelReason::Deadline)));
        assert_eq!(run(deadline, || drop(catch_unwind(work))), Some(Err(CancelReason::Deadline)));
        assert_eq!(run(None, work), Some(Ok(())));
        work();
    }
}
