//! Tracks when data last arrived from a node, and limits how long the client waits for a silent one.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::connector::{Connection, Connector, SharedConnector};
use overlay_transport::node_connection::NodeConnection;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long the Leader may stay silent after a query's deadline. A live Leader reports missing data within half this
/// time.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How long after the deadline an active Leader may take to deliver its first message, which can be megabytes on a slow
/// link.
const FIRST_MESSAGE_DELAY_MAX: Duration = Duration::from_secs(60);
/// The longest pause allowed once the Leader has sent data after the deadline: rows may be in transit, and networks
/// stall briefly. It exceeds the keepalive interval, so a keepalive response counts as activity.
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// A connector wrapper that records when data last arrived on any of its connections.
pub(super) struct ActivityMonitor {
    connector: SharedConnector,
    last_received: Arc<Mutex<Instant>>,
    /// Whether data has arrived since the latest attempt to connect began.
    has_responded: Arc<AtomicBool>,
}

impl ActivityMonitor {
    /// Creates a monitor whose last activity is the current time.
    pub(super) fn new(connector: SharedConnector) -> ActivityMonitor {
        ActivityMonitor {
            connector,
            last_received: Arc::new(Mutex::new(Instant::now())),
            has_responded: Arc::default(),
        }
    }

    /// Returns a separate monitor that connects in the same way.
    pub(super) fn for_other_connections(&self) -> ActivityMonitor {
        ActivityMonitor::new(Arc::clone(&self.connector))
    }

    /// Returns whether the latest connection has received data. If it has not, a call has probably not reached a node.
    pub(super) fn has_responded(&self) -> bool {
        self.has_responded.load(Ordering::Relaxed)
    }

    /// Completes once no data has arrived for `duration`, measured from this call at the earliest.
    pub(super) async fn wait_for_silence(&self, duration: Duration) {
        let started = Instant::now();
        loop {
            let last_activity = self.last_received.lock().max(started);
            tokio::time::sleep_until(last_activity + duration).await;
            if self.last_received.lock().max(started) == last_activity {
                return;
            }
        }
    }

    /// Awaits `work` as long as the Leader remains responsive. When the query's `deadline` passes, probes the Leader
    /// with a status request.
    ///
    /// # Errors
    /// `DEADLINE` if the Leader is silent after the deadline or does not start sending rows in time.
    pub(super) async fn while_responsive<T>(
        &self,
        node: &NodeConnection,
        deadline: Option<Instant>,
        has_rows: bool,
        work: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        let Some(deadline) = deadline else { return Ok(work.await) };
        let started = Instant::now();
        let mut work = pin!(work);
        loop {
            let last_activity = self.last_received.lock().max(started);
            let (give_up_at, message) = match last_activity > deadline {
                false => (deadline + SILENCE_MAX, "query deadline exceeded; the Leader is not responding"),
                true => (last_activity + PAUSE_MAX, "query deadline exceeded; the Leader stopped responding"),
            };
            let probe = async {
                tokio::time::sleep_until(deadline).await;
                let _ = node.node_status(SILENCE_MAX).await;
                std::future::pending().await
            };
            tokio::select! {
                biased;
                output = &mut work => return Ok(output),
                () = probe => {}
                () = tokio::time::sleep_until(give_up_at) => {}
            }
            if *self.last_received.lock() <= last_activity {
                return Err(Failure::new(Reason::Deadline, message));
            }
            if !has_rows && Instant::now() >= deadline + FIRST_MESSAGE_DELAY_MAX {
                let message = "query deadline exceeded before the Leader returned any rows";
                return Err(Failure::new(Reason::Deadline, message));
            }
        }
    }
}

impl Connector for ActivityMonitor {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        let connecting = self.connector.connect(address);
        let last_received = Arc::clone(&self.last_received);
        let has_responded = Arc::clone(&self.has_responded);
        has_responded.store(false, Ordering::Relaxed);
        let on_read = move || {
            *last_received.lock() = Instant::now();
            has_responded.store(true, Ordering::Relaxed);
        };
        async move { Ok(connecting.await?.with_read_callback(on_read)) }.boxed()
    }

    fn is_encrypted(&self) -> bool {
        self.connector.is_encrypted()
    }
}
