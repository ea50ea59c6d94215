//! Cooperative cancellation. Scan jobs check the token between zones, and streams await it.

use std::fmt;
use std::sync::Arc;

use tokio::sync::watch;

/// The reason why work is stopped before it completes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CancelReason {
    /// The consumer cancelled the request, disconnected, or has received enough rows.
    Cancelled,
    /// The deadline passed.
    Deadline,
}

impl fmt::Display for CancelReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CancelReason::Cancelled => "cancelled",
            CancelReason::Deadline => "deadline exceeded",
        })
    }
}

/// A cancellation flag shared by all its clones. Only the first reason is recorded.
#[derive(Clone, Debug, Default)]
pub struct CancelToken(Arc<watch::Sender<Option<CancelReason>>>);

impl CancelToken {
    /// Cancels the work. Has no effect if the token is already cancelled.
    pub fn cancel(&self, reason: CancelReason) {
        self.0.send_if_modified(|current| {
            let is_first = current.is_none();
            if is_first {
                *current = Some(reason);
            }
            is_first
        });
    }

    /// Returns the reason if the token is cancelled.
    pub fn reason(&self) -> Option<CancelReason> {
        *self.0.borrow()
    }

    /// Returns a guard that cancels the token when it is dropped.
    pub fn cancel_on_drop(&self) -> impl Drop + use<> {
        struct CancelGuard(CancelToken);
        impl Drop for CancelGuard {
            fn drop(&mut self) {
                self.0.cancel(CancelReason::Cancelled);
            }
        }
        CancelGuard(self.clone())
    }

    /// Waits until the token is cancelled and returns the reason.
    pub async fn cancelled(&self) -> CancelReason {
        let mut receiver = self.0.subscribe();
        match receiver.wait_for(Option::is_some).await {
            Ok(reason) => reason.unwrap_or(CancelReason::Cancelled),
            // The sender lives in `self`, so the channel cannot be closed here.
            Err(_) => CancelReason::Cancelled,
        }
    }
}
