//! When something last arrived from one node, whatever it was, and how long one is waited for that is silent.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::connector::{Connection, Connector, SharedConnector};
use overlay_transport::node_connection::NodeConnection;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long after a query's time its Leader may be silent. One that is there says within half of it what is missing.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// The same of a Leader that is heard: what it says first may be megabytes, on a slow link.
const LATE_MAX: Duration = Duration::from_secs(60);
/// How long it may fall silent once it was heard after that time: rows may be on their way, and a network may have its
/// hiccups. Longer than until a silent connection is probed, so that the answer to that counts.
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// Makes connections like another connector, and notes when something arrives over one of them.
pub(super) struct ActivityMonitor {
    connector: SharedConnector,
    at: Arc<Mutex<Instant>>,
}

impl ActivityMonitor {
    /// Counts from now.
    pub(super) fn new(connector: SharedConnector) -> ActivityMonitor {
        ActivityMonitor { connector, at: Arc::new(Mutex::new(Instant::now())) }
    }

    /// Ends once nothing has arrived for so long, counted from now.
    pub(super) async fn silent_for(&self, time: Duration) {
        let begun = Instant::now();
        loop {
            let heard = self.at.lock().max(begun);
            tokio::time::sleep_until(heard + time).await;
            if self.at.lock().max(begun) == heard {
                return;
            }
        }
    }

    /// Waits for something that the Leader does for a query whose time is over then; asks it for a sign of life when it
    /// is.
    ///
    /// # Errors
    /// If it is silent, or does not begin to answer.
    pub(super) async fn while_heard<T>(
        &self,
        node: &NodeConnection,
        over: Option<Instant>,
        has_rows: bool,
        work: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        let Some(over) = over else { return Ok(work.await) };
        let (begun, mut work) = (Instant::now(), pin!(work));
        loop {
            let heard = self.at.lock().max(begun);
            let (until, why) = match heard > over {
                false => (over + SILENCE_MAX, "the Leader was silent when the query's time was over"),
                true => (heard + PAUSE_MAX, "the Leader fell silent after the query's time was over"),
            };
            let sign_of_life = async {
                tokio::time::sleep_until(over).await;
                let _ = node.node_status(SILENCE_MAX).await;
                std::future::pending().await
            };
            tokio::select! {
                biased;
                done = &mut work => return Ok(done),
                () = sign_of_life => {}
                () = tokio::time::sleep_until(until) => {}
            }
            if *self.at.lock() <= heard {
                return Err(Failure::new(Reason::Deadline, why));
            }
            if !has_rows && Instant::now() >= over + LATE_MAX {
                let why = "the Leader had not begun to answer when the query's time was over";
                return Err(Failure::new(Reason::Deadline, why));
            }
        }
    }
}

impl Connector for ActivityMonitor {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        let (connecting, at) = (self.connector.connect(address), Arc::clone(&self.at));
        async move { Ok(connecting.await?.telling(move || *at.lock() = Instant::now())) }.boxed()
    }
}
