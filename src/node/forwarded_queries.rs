//! Queries of clients that ask a node that does not lead: it asks the Leader for them, as a client of its own, and
//! passes on what comes. So every address of the cluster is as good as any other for those who know one: over HTTP,
//! Flight SQL, and gRPC from other programs.
//!
//! Whoever can find the Leader alone asks for that ([`crate::transport::leader`]), and is told who it is. So nothing is
//! forwarded twice. What this node holds of the time when it led is still had from it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use futures::stream::BoxStream;
use futures::{StreamExt, TryFutureExt};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::clients::ClientApi;
use crate::api::answer::{AnswerHead, LeftOutDays, QueryHandle, QueryState, QueryStatus};
use crate::api::failure::Failure;
use crate::api::metrics::Metrics;
use crate::api::query_id::QueryId;
use crate::api::reason::FailureKind;
use crate::api::request::QuerySpec;
use crate::api::status::NodeStatus;
use crate::delivery::message::ChunkMessage;
use crate::routing::trace::Trace;
use crate::transport::cluster_key::ClusterKey;
use crate::transport::connector::SharedConnector;
use crate::transport::leader::NodeConnection;
use crate::transport::services::{ClientService, LogRequest};

/// Queries of which is remembered who took them; beyond that the oldest is looked for where the Leader is by then.
const TAKEN_MAX: usize = 10_000;
/// How long after its time a query may still be answered.
const LATE_MAX: Duration = Duration::from_secs(1);
/// How often the next Leader is asked, if one goes while it is.
const LEADERS_MAX: usize = 3;

/// The service of clients who may ask any node.
pub struct ForwardedQueries {
    own: Arc<ClientApi>,
    connector: SharedConnector,
    key: ClusterKey,
    /// Where queries were taken, the newest last: a Leader may have given way since, and has them still.
    taken: Mutex<VecDeque<(QueryId, String)>>,
}

impl ForwardedQueries {
    /// Asks the Leader over such connections.
    pub fn new(own: Arc<ClientApi>, connector: SharedConnector, key: ClusterKey) -> ForwardedQueries {
        ForwardedQueries { own, connector, key, taken: Mutex::default() }
    }

    /// Where the Leader is, unless it is this node, or nobody knows.
    fn leader(&self) -> Option<String> {
        let membership = &self.own.node.membership;
        let leader = (!membership.is_leader()).then(|| membership.leader().id)?;
        membership.dial_address(&leader)
    }

    /// A connection for one call: a client that does not read, or waits for long, holds up none of the others.
    fn connection(&self, address: String) -> NodeConnection {
        NodeConnection::of_node(Arc::clone(&self.connector), address, self.key.clone())
    }

    /// Who has this query, if it is not this node.
    fn holder(&self, id: QueryId) -> Option<NodeConnection> {
        if self.own.queries.status(id).is_ok() {
            return None;
        }
        let taken = self.taken.lock().iter().rev().find(|(taken, _)| *taken == id).map(|(_, address)| address.clone());
        taken.or_else(|| self.leader()).map(|address| self.connection(address))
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

#[async_trait]
impl ClientService for ForwardedQueries {
    async fn submit(&self, spec: QuerySpec, client: &str) -> Result<QueryHandle, Failure> {
        let membership = &self.own.node.membership;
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
                    handle.hops.insert(0, self.own.node.me().clone());
                    return Ok(handle);
                }
                Err(failure) if is_unreachable(&failure) => break,
                Err(failure) => return Err(failure),
            }
        }
        // Takes it if it leads by now, else it says who does: the client may reach that node.
        self.own.submit(spec, client).await
    }

    async fn chunk(&self, id: QueryId, index: u64, acknowledged_through: Option<u64>) -> Result<ChunkMessage, Failure> {
        match self.holder(id) {
            Some(leader) => leader.chunk(id, index, acknowledged_through, None).await,
            None => self.own.chunk(id, index, acknowledged_through).await,
        }
    }

    async fn head(&self, id: QueryId) -> Result<AnswerHead, Failure> {
        match self.holder(id) {
            Some(leader) => leader.head(id).await,
            None => self.own.head(id).await,
        }
    }

    fn stream(
        &self,
        id: QueryId,
        from_index: u64,
        until_index: Option<u64>,
        acknowledged_through: Option<u64>,
    ) -> BoxStream<'static, Result<ChunkMessage, Failure>> {
        match self.holder(id) {
            Some(leader) => {
                let opened = async move { leader.stream_part(id, from_index, until_index, acknowledged_through).await };
                opened.try_flatten_stream().boxed()
            }
            None => self.own.stream(id, from_index, until_index, acknowledged_through),
        }
    }

    async fn cancel(&self, id: QueryId) -> Result<QueryState, Failure> {
        match self.holder(id) {
            Some(leader) => leader.cancel(id).await,
            None => self.own.cancel(id).await,
        }
    }

    fn abandon(&self, id: QueryId) {
        match self.holder(id) {
            Some(leader) => {
                // On the runtime of whoever gave up.
                Handle::current().spawn(async move { leader.cancel(id).await });
            }
            None => self.own.abandon(id),
        }
    }

    fn bill_sent(&self, id: QueryId, bytes: u64) {
        self.own.bill_sent(id, bytes);
    }

    async fn compute(&self, id: QueryId, work: Box<dyn FnOnce() + Send>) -> Result<(), Failure> {
        self.own.compute(id, work).await
    }

    async fn query_status(&self, id: QueryId) -> Result<QueryStatus, Failure> {
        match self.holder(id) {
            Some(leader) => leader.query_status(id).await,
            None => self.own.query_status(id).await,
        }
    }

    fn tables(&self) -> Vec<(String, SchemaRef)> {
        self.own.tables()
    }

    fn number_parameters(&self, sql: &str) -> Result<(String, usize), Failure> {
        self.own.number_parameters(sql)
    }

    fn bind_parameters(&self, sql: &str, values: &RecordBatch) -> Result<String, Failure> {
        self.own.bind_parameters(sql, values)
    }

    fn node_status(&self) -> NodeStatus {
        self.own.node_status()
    }

    fn left_out(&self) -> Vec<LeftOutDays> {
        self.own.left_out()
    }

    fn data_version(&self) -> Result<Option<u128>, Failure> {
        self.own.data_version()
    }

    fn metrics(&self) -> Metrics {
        self.own.metrics()
    }

    async fn forward(&self, time_left: Duration) -> Trace {
        self.own.forward(time_left).await
    }

    fn logs(&self, asked: LogRequest) -> Result<BoxStream<'static, Result<Vec<String>, Failure>>, Failure> {
        self.own.logs(asked)
    }

    fn control(&self, fairness_strategy: Option<&str>) -> Result<String, Failure> {
        self.own.control(fairness_strategy)
    }

    fn shutdown(&self, graceful: bool) {
        self.own.shutdown(graceful);
    }
}
