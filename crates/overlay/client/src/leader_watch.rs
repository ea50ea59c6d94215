//! Detects that a silent Leader has been replaced.
//!
//! Connection keepalives have long timeouts, because busy nodes can be silent too. The other nodes detect a failure
//! within seconds, so the client checks whether one of them has become the Leader.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_ok;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::node_connection::NodeConnection;

use crate::Client;

/// How long the Leader may be silent before it is probed, and the interval between probes.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// The timeout for a status request to the Leader or another candidate.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// Awaits `work` as long as the candidate at `index` has not been replaced as Leader.
    ///
    /// # Errors
    /// `LEADER_SILENT` if it does not respond to a probe and another node reports being the Leader.
    pub(super) async fn unless_leader_replaced<T>(
        &self,
        index: usize,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            result = work => result,
            failure = self.wait_until_replaced(index) => Err(failure),
        }
    }

    async fn wait_until_replaced(&self, index: usize) -> Failure {
        let monitor = self.candidates.monitor(index);
        monitor.wait_for_silence(SILENCE_MAX).await;
        let mut addresses = self.candidates.addresses();
        let suspect_address = addresses.remove(index);
        // Use new connections, because the existing ones may be broken.
        let connect = |address: &String| {
            NodeConnection::new(Arc::clone(&self.connector), address.clone(), self.credential.clone())
        };
        let suspect = connect(&suspect_address);
        let other_nodes = addresses.iter().map(connect).collect::<Vec<_>>();
        while !other_nodes.is_empty() {
            // A busy node may send no rows for a long time but still responds to probes. So does a former Leader that
            // is finishing its queries.
            if suspect.node_status(PROBE_TIMEOUT).await.is_err()
                && let Ok((leader, _)) =
                    select_ok(other_nodes.iter().map(|other| node_id_if_leader(other).boxed())).await
            {
                self.candidates.advance_from(index);
                let message = format!("Leader {suspect_address} stopped responding; {leader} is the new Leader");
                return Failure::new(Reason::LeaderSilent, message);
            }
            monitor.wait_for_silence(SILENCE_MAX).await;
        }
        std::future::pending().await
    }
}

async fn node_id_if_leader(node: &NodeConnection) -> Result<String, ()> {
    let status = node.node_status(PROBE_TIMEOUT).await.map_err(drop)?;
    if status.leader == status.process_id { Ok(status.leader.to_string()) } else { Err(()) }
}
