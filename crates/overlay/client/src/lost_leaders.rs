//! Counts the Leaders that failed while they had a statement. The statement may be the cause, and repeating it at each
//! successor would then end every node.
//!
//! A node that was down before, or that refused the statement, does not count. Nor does a broken connection to a node
//! that still responds.

use std::sync::Arc;
use std::time::Duration;

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_transport::node_connection::NodeConnection;
use parking_lot::Mutex;

use crate::Client;

/// One failure is probably a coincidence, and the statement then needs a second Leader.
const LOST_LEADERS_MAX: usize = 2;
/// The time in which a node must respond to a new connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The addresses of the Leaders that one statement has lost. Clones share them.
#[derive(Clone, Default)]
pub struct LostLeaders(Arc<Mutex<Vec<String>>>);

impl LostLeaders {
    /// Checks that the statement may be sent again.
    ///
    /// # Errors
    /// `LEADERS_LOST` if it has lost two Leaders.
    pub fn check(&self) -> Result<(), Failure> {
        let addresses = self.0.lock();
        if addresses.len() < LOST_LEADERS_MAX {
            return Ok(());
        }
        let message = format!(
            "the Leaders at {} failed while they had the statement; it may be the cause, so it was not sent again",
            addresses.join(" and ")
        );
        Err(Failure::new(Reason::LeadersLost, message))
    }

    /// Records the failure of a call that has carried the statement to the candidate at `index`.
    pub(super) async fn record(&self, client: &Client, index: usize, failure: &Failure) {
        let is_lost = match failure.reason {
            Some(reason) => matches!(reason, Reason::LeaderSilent | Reason::LeaderRestarted),
            None => failure.kind == FailureKind::Unavailable && !responds(client, index).await,
        };
        if is_lost {
            self.add(client.candidates.address(index));
        }
    }

    /// Counts the Leader at `address` as lost.
    pub fn add(&self, address: &str) {
        self.0.lock().push(address.to_owned());
    }
}

/// Returns whether a new connection to the candidate at `index` receives any data.
async fn responds(client: &Client, index: usize) -> bool {
    let monitor = Arc::new(client.candidates.monitor(index).for_other_connections());
    let address = client.candidates.address(index).to_owned();
    let node = NodeConnection::new(Arc::clone(&monitor) as _, address, client.credential.clone());
    // The call's own timeout does not include connecting.
    let _ = tokio::time::timeout(PROBE_TIMEOUT, node.node_status(PROBE_TIMEOUT)).await;
    monitor.has_responded()
}
