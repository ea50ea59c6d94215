//! The client API of every node: queries, which it delegates to [`QueryService`] or forwards to the Leader, and status.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use overlay_cluster::routing::trace::Trace;
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::{Footer, QueryHandle, QueryState, QueryStatus, ResultHeader, UnassignedDays};
use overlay_core::api::snapshot::{ClusterSnapshot, QueryDetail, Strategies, StrategyChange};
use overlay_core::api::status::NodeStatus;
use overlay_core::api::write_report::WriteReport;
use overlay_membership::context::{CONFIRMATION_TIMEOUT, NodeContext};
use overlay_runtime::log_stream::LogStreams;
use overlay_transport::chunk_message::ChunkMessage;
use overlay_transport::node_connection::NodeConnection;
use overlay_transport::principal::Principal;
use overlay_transport::services::{ClientService, LogRequest};
use overlay_transport::statement_outcome::StatementOutcome;
use tokio::runtime::Handle;

use super::status::StatusView;
use super::trace::Tracer;
use crate::monitor::Monitor;
use crate::query::forwarding::{QueryForwarder, explain_if_unreachable};
use crate::query::service::QueryService;

/// How long the Leader may take to respond to a forwarded call, other than a query.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The implementation of [`ClientService`].
pub struct ClientApi {
    pub queries: QueryService,
    pub node: Arc<NodeContext>,
    pub status_view: StatusView,
    pub monitor: Arc<Monitor>,
    pub tracer: Tracer,
    pub log: Arc<LogStreams>,
    /// Forwards queries to the Leader. `None` in the instance that serves clients that locate the Leader themselves.
    pub forwarder: Option<QueryForwarder>,
}

impl ClientApi {
    /// Returns a connection to the Leader, or `None` if this node must handle the request.
    fn remote_leader(&self) -> Option<NodeConnection> {
        self.forwarder.as_ref().and_then(|_| self.monitor.connection(&self.node.membership.leader().id))
    }

    /// Returns a connection to the node that runs the query, or `None` if this node must handle the request.
    fn remote_owner(&self, id: QueryId) -> Option<NodeConnection> {
        self.forwarder.as_ref().filter(|_| self.queries.status(id).is_err())?.connection_for(id)
    }

    /// Gives a write its change id, before any attempt is made.
    fn with_change_id(&self, mut spec: QuerySpec) -> Result<QuerySpec, Failure> {
        if let Some(write) = spec.write.as_mut().filter(|write| write.change == 0) {
            write.change = (self.node.new_query_id()?.0 as u64).max(1);
        }
        Ok(spec)
    }

    async fn submit_to_leader(&self, spec: QuerySpec, client: &str) -> Result<QueryHandle, Failure> {
        if let Some(forwarder) = &self.forwarder
            && let Some(handle) = forwarder.submit(&spec, client).await?
        {
            return Ok(handle);
        }
        // Submit locally. If this node is not the Leader, the error names the Leader, so the client can try it directly.
        self.queries.submit(spec, client).await
    }
}

impl ClientService for ClientApi {
    fn submit<'a>(&'a self, spec: QuerySpec, client: &'a str) -> BoxFuture<'a, Result<QueryHandle, Failure>> {
        Box::pin(async move {
            let spec = self.with_change_id(spec)?;
            if spec.write.is_none() || self.forwarder.is_none() || self.node.membership.is_leader() {
                return self.submit_to_leader(spec, client).await;
            }
            // The first call outlasts a failover. The second finds the receipt, and stores the result for the client.
            self.execute(spec.clone(), client).await?;
            self.submit_to_leader(spec, client).await.map_err(|failure| {
                let message = format!("the statement was applied, but its result is unavailable: {failure}");
                self.node.fail(Reason::OutcomeUnknown, message)
            })
        })
    }

    fn execute<'a>(
        &'a self,
        spec: QuerySpec,
        client: &'a str,
    ) -> BoxFuture<'a, Result<(StatementOutcome, Footer), Failure>> {
        Box::pin(async move {
            match self.forwarder.as_ref().filter(|_| spec.write.is_some()) {
                Some(forwarder) => forwarder.execute(self.with_change_id(spec)?, client).await,
                None => Err(self.node.fail(Reason::Forbidden, "the statement has no permission to write")),
            }
        })
    }

    fn chunk(
        &self,
        id: QueryId,
        index: u64,
        acknowledged_through: Option<u64>,
    ) -> BoxFuture<'_, Result<ChunkMessage, Failure>> {
        Box::pin(async move {
            match self.remote_owner(id) {
                Some(leader) => {
                    let _call = Arc::clone(&self.node.forwarded_calls);
                    leader.chunk(id, index, acknowledged_through, None).await.map_err(explain_if_unreachable)
                }
                None => self.queries.chunk(id, index, acknowledged_through).await,
            }
        })
    }

    fn result_header(&self, id: QueryId) -> BoxFuture<'_, Result<ResultHeader, Failure>> {
        Box::pin(async move {
            match self.remote_owner(id) {
                Some(leader) => {
                    let _call = Arc::clone(&self.node.forwarded_calls);
                    leader.result_header(id).await.map_err(explain_if_unreachable)
                }
                None => self.queries.head(id).await,
            }
        })
    }

    fn stream_unencoded(
        &self,
        id: QueryId,
        from_index: u64,
        until_index: Option<u64>,
    ) -> BoxStream<'static, Result<ChunkMessage, Failure>> {
        match self.remote_owner(id) {
            Some(_) => self.stream(id, from_index, until_index, None),
            None => self.queries.without_encoding().stream(id, from_index, until_index, None),
        }
    }

    fn stream(
        &self,
        id: QueryId,
        from_index: u64,
        until_index: Option<u64>,
        acknowledged_through: Option<u64>,
    ) -> BoxStream<'static, Result<ChunkMessage, Failure>> {
        match self.remote_owner(id) {
            Some(leader) => {
                let open_stream =
                    async move { leader.stream_range(id, from_index, until_index, acknowledged_through).await };
                let call = Arc::clone(&self.node.forwarded_calls);
                open_stream
                    .try_flatten_stream()
                    .map_err(explain_if_unreachable)
                    .inspect(move |_| {
                        let _owned_by_stream = &call;
                    })
                    .boxed()
            }
            None => self.queries.stream(id, from_index, until_index, acknowledged_through),
        }
    }

    fn cancel(&self, id: QueryId) -> BoxFuture<'_, Result<QueryState, Failure>> {
        Box::pin(async move {
            match self.remote_owner(id) {
                Some(leader) => leader.cancel(id).await.map_err(explain_if_unreachable),
                None => self.queries.cancel(id),
            }
        })
    }

    fn abandon(&self, id: QueryId) {
        match self.remote_owner(id) {
            Some(leader) => {
                // Cancel in the background, on the caller's runtime.
                Handle::current().spawn(async move { leader.cancel(id).await });
            }
            // A failure means that there is nothing to cancel.
            None => drop(self.queries.cancel(id)),
        }
    }

    fn bill_bytes_sent(&self, id: QueryId, bytes: u64) {
        self.queries.bill_sent(id, bytes);
    }

    fn compute(&self, id: QueryId, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(self.queries.compute(id, work))
    }

    fn compute_inline(&self, id: QueryId, work: Box<dyn FnOnce() + '_>) {
        self.queries.compute_inline(id, work);
    }

    fn query_status(&self, id: QueryId) -> BoxFuture<'_, Result<QueryStatus, Failure>> {
        Box::pin(async move {
            match self.remote_owner(id) {
                Some(leader) => leader.query_status(id).await.map_err(explain_if_unreachable),
                None => self.queries.status(id),
            }
        })
    }

    fn tables(&self, principal: &Principal) -> Vec<(String, TableSchema)> {
        self.queries.tables(principal)
    }

    fn number_parameters(&self, sql: &str) -> Result<(String, usize), Failure> {
        self.queries.number_parameters(sql)
    }

    fn bind_parameters(&self, sql: &str, values: &RecordBatch) -> Result<String, Failure> {
        self.queries.bind_parameters(sql, values)
    }

    fn node_status(&self) -> NodeStatus {
        self.status_view.status()
    }

    fn unassigned_days(&self) -> Vec<UnassignedDays> {
        self.node.membership.catalog().snapshot().unassigned_days(|_, _| true)
    }

    fn data_version(&self) -> BoxFuture<'_, Result<Option<u128>, Failure>> {
        Box::pin(async move {
            self.node.ensure_leader("the data version is reported")?;
            // Without a version, the client runs the query instead of reading the host cache, and so learns that it is stale.
            let is_current = self.node.membership.confirm_current(CONFIRMATION_TIMEOUT).await.is_ok();
            Ok(is_current.then(|| self.status_view.runner.planner.tails.snapshot(true).data_version()).flatten())
        })
    }

    fn metrics(&self) -> Metrics {
        self.status_view.metrics()
    }

    fn trace_routes(&self, time_left: Duration) -> BoxFuture<'_, Trace> {
        Box::pin(self.tracer.trace_all(time_left))
    }

    fn logs(&self, request: LogRequest) -> Result<BoxStream<'static, Result<Vec<String>, Failure>>, Failure> {
        self.log.open(self.node.me(), &request)
    }

    fn snapshot(&self) -> BoxFuture<'_, Result<Arc<ClusterSnapshot>, Failure>> {
        Box::pin(async move {
            if self.node.is_shutting_down() {
                return Err(self.node.fail(Reason::ShuttingDown, format!("{} is shutting down", self.node.me())));
            }
            Ok(match self.forwarder {
                Some(_) => self.monitor.leader_snapshot().await,
                None => self.monitor.own_snapshot().await,
            })
        })
    }

    fn write_report(&self, own_view: bool) -> BoxFuture<'_, WriteReport> {
        Box::pin(self.monitor.write_report(own_view))
    }

    fn describe_query<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<QueryDetail, Failure>> {
        Box::pin(async move {
            match self.remote_leader() {
                Some(leader) => leader.describe_query(id, FORWARD_TIMEOUT).await,
                None => self.monitor.describe_query(id),
            }
        })
    }

    fn kill_query<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<QueryState, Failure>> {
        Box::pin(async move {
            if let Some(leader) = self.remote_leader() {
                return leader.kill_query(id, FORWARD_TIMEOUT).await;
            }
            // Cancelling a query that has ended would free a result that its client may still be reading.
            match self.monitor.find_query(id)? {
                record if record.state.has_ended() => Ok(record.state),
                record => self.queries.cancel_with_message(record.id, "cancelled by an operator"),
            }
        })
    }

    fn control(&self, change: StrategyChange) -> BoxFuture<'_, Result<Strategies, Failure>> {
        Box::pin(async move {
            match self.remote_leader() {
                Some(leader) => leader.control(change, FORWARD_TIMEOUT).await,
                None => self.queries.control(&change),
            }
        })
    }

    fn shutdown(&self, graceful: bool) {
        self.node.shutdown.send_replace(Some(graceful));
    }
}
