//! Notices that a Leader which has fallen silent leads no more.
//!
//! Its connection says so late: nodes at work may be silent too, so that is probed with patience. The others know
//! within seconds, and whoever leads in its place is asked whether it does.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_ok;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::node_connection::NodeConnection;

use crate::Client;

/// For how long a Leader may be silent before it is asked for a sign of life, and how often it is.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How long that may take, and the others.
const ANSWER_MAX: Duration = Duration::from_secs(1);

impl Client {
    /// Waits for something that the Leader at this place among the candidates does.
    ///
    /// # Errors
    /// If it gives no sign of life, and another one says that it leads.
    pub(super) async fn while_leading<T>(
        &self,
        index: usize,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            done = work => done,
            failure = self.superseded(index) => Err(failure),
        }
    }

    async fn superseded(&self, index: usize) -> Failure {
        let monitor = self.candidates.monitor(index);
        monitor.silent_for(SILENCE_MAX).await;
        let mut addresses = self.candidates.addresses();
        let silent = addresses.remove(index);
        // Over connections of their own: those that there are may be what has broken.
        let node =
            |address: &String| NodeConnection::new(Arc::clone(&self.connector), address.clone(), self.key.clone());
        let (suspect, others) = (node(&silent), addresses.iter().map(node).collect::<Vec<_>>());
        while !others.is_empty() {
            // Who computes has nothing to say for long, and answers all the same: also one that leads no more, and ends
            // what it has begun.
            if suspect.node_status(ANSWER_MAX).await.is_err()
                && let Ok((leader, _)) = select_ok(others.iter().map(|other| own_name_if_leader(other).boxed())).await
            {
                self.candidates.turn_from(index);
                let message = format!("{silent} has fallen silent, and {leader} leads now");
                return Failure::new(Reason::LeaderSilent, message);
            }
            monitor.silent_for(SILENCE_MAX).await;
        }
        std::future::pending().await
    }
}

async fn own_name_if_leader(node: &NodeConnection) -> Result<String, ()> {
    let status = node.node_status(ANSWER_MAX).await.map_err(drop)?;
    if status.leader == status.process_id { Ok(status.leader.to_string()) } else { Err(()) }
}
