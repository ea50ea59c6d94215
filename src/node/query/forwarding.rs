//! Queries of clients that ask a node that does not lead: it asks the Leader for them, as a client of its own, and
//! passes on what comes. So every address of the cluster is as good as any other for those who know one: over HTTP,
//! Flight SQL, and gRPC from other programs.
//!
//! Whoever can find the Leader alone asks for that ([`overlay_transport::node_connection`]), and is told who it is. So nothing is
//! forwarded twice. What this node holds of the time when it led is still had from it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::QueryHandle;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::node_connection::NodeConnection;
use parking_lot::Mutex;

use crate::node::runtime::context::NodeContext;

/// Queries of which is remembered who took them; beyond that the oldest is looked for where the Leader is by then.
const TAKEN_MAX: usize = 10_000;
/// How long after its time a query may still be answered.
const LATE_MAX: Duration = Duration::from_secs(1);
/// How often the next Leader is asked, if one goes while it is.
const LEADERS_MAX: usize = 3;

/// Submits queries to the Leader and tracks which node accepted each.
pub struct ForwardedQueries {
    node: Arc<NodeContext>,
    connector: SharedConnector,
    key: ClusterKey,
    /// Where queries were taken, the newest last: a Leader may have given way since, and has them still.
    taken: Mutex<VecDeque<(QueryId, String)>>,
}

impl ForwardedQueries {
    /// Asks the Leader over such connections.
    pub fn new(node: Arc<NodeContext>, connector: SharedConnector, key: ClusterKey) -> ForwardedQueries {
        ForwardedQueries { node, connector, key, taken: Mutex::default() }
    }

    /// Where the Leader is, unless it is this node, or nobody knows.
    fn leader(&self) -> Option<String> {
        let membership = &self.node.membership;
        let leader = (!membership.is_leader()).then(|| membership.leader().id)?;
        membership.dial_address(&leader)
    }

    /// A connection for one call: a client that does not read, or waits for long, holds up none of the others.
    fn connection(&self, address: String) -> NodeConnection {
        NodeConnection::of_node(Arc::clone(&self.connector), address, self.key.clone())
    }

    /// Returns a connection to the node that accepted the query, or else to the current Leader.
    pub fn holder(&self, id: QueryId) -> Option<NodeConnection> {
        let taken = self.taken.lock().iter().rev().find(|(taken, _)| *taken == id).map(|(_, address)| address.clone());
        taken.or_else(|| self.leader()).map(|address| self.connection(address))
    }

    /// Submits a query to the Leader. Returns `None` if this node leads or the Leader is unreachable.
    pub async fn submit(&self, spec: &QuerySpec, client: &str) -> Result<Option<QueryHandle>, Failure> {
        let membership = &self.node.membership;
        let time = spec.time_left.unwrap_or(Duration::from_secs(membership.config().limits.deadline_s));
        for _ in 0..LEADERS_MAX {
            let mut changes = membership.leader_changes();
            let Some(address) = self.leader() else { break };
            let connection = self.connection(address.clone());
            let answered = tokio::select! {
                answered = connection.submit(spec.clone(), client, Some(time.saturating_add(LATE_MAX))) => answered,
                // It was silent, or another took its place: nobody has heard of the query's rows yet.
                _ = changes.changed() => continue,
            };
            match answered {
                Ok(mut handle) => {
                    self.note(handle.id, address);
                    handle.hops.insert(0, self.node.me().clone());
                    return Ok(Some(handle));
                }
                Err(failure) if is_unreachable(&failure) => break,
                Err(failure) => return Err(failure),
            }
        }
        Ok(None)
    }

    fn note(&self, id: QueryId, address: String) {
        let mut taken = self.taken.lock();
        if taken.len() == TAKEN_MAX {
            taken.pop_front();
        }
        taken.push_back((id, address));
    }
}

/// Whether the Leader was not there to answer. What it says itself has a reason.
fn is_unreachable(failure: &Failure) -> bool {
    failure.kind == FailureKind::Unavailable && failure.reason.is_none()
}
