//! Forwards queries from a node that does not lead to the Leader, and relays the results. HTTP, Flight SQL and
//! third-party gRPC clients can therefore use any address of the cluster.
//!
//! Clients that can locate the Leader themselves ([`overlay_transport::node_connection`]) opt out of forwarding and are
//! redirected instead, so no query is forwarded twice. Results from a period in which this node led are still served
//! locally.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::{Footer, QueryHandle};
use overlay_membership::context::NodeContext;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::node_connection::NodeConnection;
use overlay_transport::statement_outcome::StatementOutcome;
use parking_lot::Mutex;

use crate::write::entry::importer::leader_client;

/// The number of queries whose accepting node is remembered. Older queries are looked up at the current Leader.
const TRACKED_QUERIES_MAX: usize = 10_000;
/// How long to wait for a response after the query's deadline.
const DEADLINE_GRACE: Duration = Duration::from_secs(1);
/// The maximum number of attempts if the Leader changes during submission.
const SUBMIT_ATTEMPTS_MAX: usize = 20;
/// How long to wait for a successor before trying a Leader again that has stepped down, or has not taken over yet.
const HANDOVER_PAUSE: Duration = Duration::from_millis(250);

/// Submits queries to the Leader and tracks which node accepted each.
pub struct QueryForwarder {
    node: Arc<NodeContext>,
    connector: SharedConnector,
    key: ClusterKey,
    /// The address of the node that accepted each query, newest last. A former Leader keeps its queries.
    accepted_queries: Mutex<VecDeque<(QueryId, String)>>,
}

impl QueryForwarder {
    /// Creates a forwarder that reaches the Leader through `connector`.
    pub fn new(node: Arc<NodeContext>, connector: SharedConnector, key: ClusterKey) -> QueryForwarder {
        QueryForwarder { node, connector, key, accepted_queries: Mutex::default() }
    }

    /// Returns the Leader's address, or `None` if this node leads or the address is unknown.
    fn leader_address(&self) -> Option<String> {
        let membership = &self.node.membership;
        let leader = (!membership.is_leader()).then(|| membership.leader().id)?;
        membership.member_address(&leader)
    }

    /// Opens a connection for one call, so that a slow or waiting client does not block others.
    fn connect(&self, address: String) -> NodeConnection {
        NodeConnection::for_forwarding(Arc::clone(&self.connector), address, self.key.clone())
    }

    /// Returns a connection to the node that accepted the query, or else to the current Leader.
    pub fn connection_for(&self, id: QueryId) -> Option<NodeConnection> {
        let accepting_address = self
            .accepted_queries
            .lock()
            .iter()
            .rev()
            .find(|(query_id, _)| *query_id == id)
            .map(|(_, address)| address.clone());
        accepting_address.or_else(|| self.leader_address()).map(|address| self.connect(address))
    }

    /// Submits a query to the Leader. Returns `None` if this node leads or the Leader is unreachable.
    pub async fn submit(&self, spec: &QuerySpec, client: &str) -> Result<Option<QueryHandle>, Failure> {
        let membership = &self.node.membership;
        let time_left = spec.time_left.unwrap_or(Duration::from_secs(membership.config().limits.deadline_s));
        for _ in 0..SUBMIT_ATTEMPTS_MAX {
            let mut changes = membership.leader_changes();
            let Some(address) = self.leader_address() else { break };
            let connection = self.connect(address.clone());
            let response = tokio::select! {
                biased;
                response = connection.submit(spec.clone(), client, Some(time_left.saturating_add(DEADLINE_GRACE))) => response,
                // The Leader failed or was replaced. No rows were delivered yet, so it is safe to resubmit.
                _ = changes.changed() => continue,
            };
            match response {
                Ok(mut handle) => {
                    self.record_accepted(handle.id, address);
                    handle.hops.insert(0, self.node.me().clone());
                    return Ok(Some(handle));
                }
                Err(failure) if matches!(failure.reason, Some(Reason::Draining | Reason::NotTheLeader)) => {
                    let _ = tokio::time::timeout(HANDOVER_PAUSE, changes.changed()).await;
                }
                Err(failure) if is_unreachable(&failure) => break,
                Err(failure) => return Err(failure),
            }
        }
        Ok(None)
    }

    /// Executes a write through the Leader, which may be this node, and repeats it across a failover.
    pub async fn execute(&self, spec: QuerySpec, client: &str) -> Result<(StatementOutcome, Footer), Failure> {
        let _call = Arc::clone(&self.node.forwarded_calls);
        leader_client(&self.node, &self.connector, self.key.clone().into()).named(client).execute(spec).await
    }

    fn record_accepted(&self, id: QueryId, address: String) {
        let mut queries = self.accepted_queries.lock();
        if queries.len() == TRACKED_QUERIES_MAX {
            queries.pop_front();
        }
        queries.push_back((id, address));
    }
}

/// Adds the cause and the remedy to the failure of a forwarded call that has lost the Leader. The client would otherwise
/// take a message such as "Connection refused" for one about its own connection.
pub fn explain_if_unreachable(mut failure: Failure) -> Failure {
    if is_unreachable(&failure) {
        failure.message = format!("lost the Leader that accepted the query ({}); run the query again", failure.message);
    }
    failure
}

/// Returns whether the Leader could not be reached. Failures that the Leader itself returns carry a reason.
fn is_unreachable(failure: &Failure) -> bool {
    failure.kind == FailureKind::Unavailable && failure.reason.is_none()
}
