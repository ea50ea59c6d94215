//! The Rust client for Overlay. It submits queries, reads and decodes their chunks in order, and writes tables.
//!
//! The client recovers from three kinds of failure:
//!
//! - After a broken connection it requests the next chunk of the same query, unless the query is cancelled on
//!   disconnect (`result_reader`).
//! - After losing the Leader it finds the new one (`leader_search`, `leader_watch`, `activity_monitor`), runs the query
//!   again and skips the rows already delivered (`delivered_rows`).
//! - After a rejection, [`Client::open_with_retry`] retries with exponential backoff (`retry`).
//!
//! `statements` executes SQL that writes. [`tables`] uploads and downloads partitions. [`cached_result`] and `host_results` read results from the host
//! cache.
//!
//! The crate does not depend on the query engine or on DataFusion.
//!
//! # Example
//!
//! ```
//! use overlay_client::Client;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() {
//! // The client connects on its first call, such as `client.open(spec)`.
//! let client = Client::new("127.0.0.1:7000").named("notebook");
//! assert_eq!(client.address(), "127.0.0.1:7000");
//! assert_eq!(client.id(), "notebook");
//! # }
//! ```

mod activity_monitor;
pub mod cached_result;
mod delivered_rows;
mod host_results;
mod leader_search;
mod leader_watch;
mod result_reader;
mod retry;
mod statements;
pub mod tables;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use overlay_cluster::routing::trace::Trace;
use overlay_columnar::encoding;
use overlay_core::api::failure::Failure;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::problem::Problem;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::snapshot::{ClusterSnapshot, Strategies, StrategyChange};
use overlay_core::api::status::NodeStatus;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::{SharedConnector, Tcp};
use overlay_transport::credential::Credential;
use overlay_transport::node_connection::NodeConnection;
use tokio::time::Instant;

use delivered_rows::DeliveredRows;
pub use delivered_rows::row_digests;
use leader_search::{Candidates, LeaderSearch};
use result_reader::OriginalQuery;
pub use result_reader::{MessageCounts, ResultReader};
use retry::{RetryAttempts, RetryBudget};

/// A client of the cluster's Leader. Clones share connections and the retry budget.
#[derive(Clone)]
pub struct Client {
    candidates: Arc<Candidates>,
    connector: SharedConnector,
    /// The name that the client reports to the Leader. Clones share it.
    id: Arc<str>,
    retry_budget: Arc<RetryBudget>,
    credential: Credential,
    /// Whether a partly read result continues on a new Leader after a failover.
    resume_enabled: bool,
    /// Whether the client also tries a Leader that is not among its addresses.
    accepts_referral: bool,
}

impl Client {
    /// Creates a TCP client that connects on its first call. Must be called within a Tokio runtime, which drives the
    /// connection.
    pub fn new(address: &str) -> Client {
        Client::with_connector(Arc::new(Tcp), address)
    }

    /// Creates a client that connects through `connector`.
    pub fn with_connector(connector: SharedConnector, address: &str) -> Client {
        Client::with_candidates(connector, vec![address.to_owned()])
    }

    /// Creates a client that tries `addresses` in order and stays with the node that is the Leader.
    pub fn with_candidates(connector: SharedConnector, addresses: Vec<String>) -> Client {
        // If the system provides no random bytes, all clients of this process get the same name and are scheduled as
        // one client.
        let suffix = getrandom::u64().unwrap_or_else(|_| u64::from(std::process::id()));
        let credential = Credential::default();
        let candidates = Arc::new(Candidates::new(&connector, addresses, &credential, false));
        Client {
            candidates,
            connector,
            id: format!("overlay-{suffix:016x}").into(),
            retry_budget: Arc::default(),
            credential,
            resume_enabled: true,
            accepts_referral: false,
        }
    }

    /// Returns a clone with its own connection, for more concurrent requests than one connection allows.
    pub fn with_new_connection(&self) -> Client {
        let candidates =
            Candidates::new(&self.connector, self.candidates.addresses(), &self.credential, self.accepts_referral);
        Client { candidates: Arc::new(candidates), ..self.clone() }
    }

    /// Returns a separately named client for another node of the cluster, with the same connector and credential.
    pub fn for_node(&self, address: &str) -> Client {
        Client::with_connector(Arc::clone(&self.connector), address).with_credential(self.credential.clone())
    }

    /// Sets the cluster key, which grants every permission.
    pub fn with_key(self, key: ClusterKey) -> Client {
        self.with_credential(key.into())
    }

    /// Sets the cluster key or an access token.
    pub fn with_credential(self, credential: Credential) -> Client {
        Client { credential, ..self }.with_new_connection()
    }

    /// Returns the credential that this client presents.
    pub fn credential(&self) -> &Credential {
        &self.credential
    }

    /// Returns whether the client connects with TLS.
    pub fn uses_tls(&self) -> bool {
        self.connector.is_encrypted()
    }

    /// Sets the client's name, so that it keeps its identity across processes.
    pub fn named(self, id: &str) -> Client {
        Client { id: id.into(), ..self }
    }

    /// Lets the client go to the Leader that one of its nodes names, for callers that do not know every member.
    pub fn accepting_referral(self) -> Client {
        Client { accepts_referral: true, ..self }.with_new_connection()
    }

    /// Disables resuming: a result fails if the Leader is lost after rows were delivered.
    pub fn without_resuming(self) -> Client {
        Client { resume_enabled: false, ..self }
    }

    /// Returns the client's name, which is unique by default. A team's share is divided between its clients by name.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the address of the node currently in use.
    pub fn address(&self) -> &str {
        self.candidates.current_address()
    }

    /// Returns the connection to the current node, for making individual calls.
    pub fn node(&self) -> &NodeConnection {
        self.candidates.connection(self.candidates.current_index())
    }

    /// Opens a query like [`Client::open`], and retries within its deadline if it is rejected with a retry hint or
    /// evicted from the queue.
    ///
    /// `on_retry` is called before each wait, and with a zero duration when the query resumes on a new Leader. The last
    /// rejection is returned by this call or by the first read.
    pub async fn open_with_retry(
        &self,
        spec: QuerySpec,
        on_retry: impl FnMut(&Failure, Duration) + Send + 'static,
    ) -> Result<ResultReader, Failure> {
        self.retry_budget.deposit();
        let mut retry = RetryState {
            attempts: RetryAttempts::new(spec.time_left),
            started: Instant::now(),
            spec,
            on_retry: Box::new(on_retry),
        };
        let reader = self.retry_open(&mut retry, None).await?;
        Ok(ResultReader { retry: Some(retry), ..reader })
    }

    async fn retry_open(
        &self,
        retry: &mut RetryState,
        mut rejection: Option<Failure>,
    ) -> Result<ResultReader, Failure> {
        loop {
            if let Some(failure) = rejection {
                let elapsed = retry.started.elapsed();
                let Some(pause) = retry.attempts.next_delay(&failure, elapsed, fastrand::f64(), &self.retry_budget)
                else {
                    return Err(failure);
                };
                (retry.on_retry)(&failure, pause);
                tokio::time::sleep(pause).await;
            }
            let elapsed = retry.started.elapsed();
            let time_left = retry.spec.time_left.map(|left| left.saturating_sub(elapsed));
            match self.open(QuerySpec { time_left, ..retry.spec.clone() }).await {
                Ok(reader) => return Ok(reader),
                Err(failure) => rejection = Some(failure),
            }
        }
    }

    /// Submits a query and returns a reader for its result. Waits for a Leader failover that is in progress.
    pub async fn open(&self, spec: QuerySpec) -> Result<ResultReader, Failure> {
        let mut search = LeaderSearch::new(spec.time_left);
        loop {
            let time_left = spec.time_left.map(|left| left.saturating_sub(search.elapsed()));
            if time_left.is_some_and(|left| left.is_zero()) {
                let message = "no Leader was found before the query's deadline; run `overlay status`";
                return Err(Failure::new(Reason::Deadline, message));
            }
            let index = self.candidates.current_index();
            match self.open_at(index, QuerySpec { time_left, ..spec.clone() }).await {
                Err(failure) => self.candidates.fail_over(index, failure, &mut search).await?,
                opened => return opened,
            }
        }
    }

    async fn open_at(&self, candidate_index: usize, spec: QuerySpec) -> Result<ResultReader, Failure> {
        let encoding = encoding::by_name(spec.encoding)
            .ok_or_else(|| Failure::new(Reason::NoEncoding, format!("unknown encoding {}", spec.encoding)))?;
        let can_reconnect = !spec.cancel_on_disconnect;
        let started = Instant::now();
        let node = self.candidates.connection(candidate_index).clone();
        let deadline = spec.time_left.and_then(|left| started.checked_add(left));
        let request = node.submit_and_stream(spec.clone(), &self.id);
        let request = self.candidates.monitor(candidate_index).while_responsive(&node, deadline, false, request);
        let (id, messages) = self.unless_leader_replaced(candidate_index, request.map(Result::flatten)).await?;
        Ok(ResultReader {
            client: self.clone(),
            node,
            candidate_index,
            id,
            encoding,
            schema: None,
            messages: Some(messages),
            next_chunk_index: 0,
            decoded: Vec::new(),
            footer: None,
            stale: None,
            can_reconnect,
            deadline,
            reconnects: 0,
            retry: None,
            query: OriginalQuery { spec, started, resubmissions: 0 },
            delivered: self.resume_enabled.then(DeliveredRows::default),
        })
    }

    /// Returns the cluster status as seen by the first reachable node.
    pub async fn status(&self, timeout: Duration) -> Result<NodeStatus, Failure> {
        self.candidates.call_any(|node| node.node_status(timeout)).await
    }

    /// Returns the metrics of the first reachable node.
    pub async fn metrics(&self, timeout: Duration) -> Result<Metrics, Failure> {
        self.candidates.call_any(|node| node.metrics(timeout)).await
    }

    /// Returns the problems of the first reachable node.
    pub async fn problems(&self, timeout: Duration) -> Result<Vec<Problem>, Failure> {
        self.candidates.call_any(|node| node.problems(timeout)).await
    }

    /// Returns the Leader's snapshot of the cluster, through the first reachable node.
    pub async fn snapshot(&self, timeout: Duration) -> Result<ClusterSnapshot, Failure> {
        self.candidates.call_any(|node| node.snapshot(false, timeout)).await
    }

    /// Switches the Leader's strategies, and returns those in effect. Requires the cluster key.
    pub async fn control(&self, change: StrategyChange, timeout: Duration) -> Result<Strategies, Failure> {
        self.candidates.call_any(|node| node.control(change.clone(), timeout)).await
    }

    /// Traces the routes from the first reachable node to all others.
    pub async fn trace(&self, time_left: Duration) -> Result<Trace, Failure> {
        self.candidates.call_any(|node| node.trace_routes(time_left)).await
    }
}

/// Returns whether the result was lost because its Leader failed or was replaced. The query can be sent to the new
/// Leader.
pub fn is_leader_lost(failure: &Failure) -> bool {
    let indicates_lost_result = |reason| matches!(reason, Reason::LeaderRestarted | Reason::ChangedDuringFailover);
    leader_search::should_try_other_node(failure) || failure.reason.is_some_and(indicates_lost_result)
}

/// A callback that receives each rejection and the delay before the next attempt.
type RetryObserver = Box<dyn FnMut(&Failure, Duration) + Send>;

/// The state needed to retry a rejected query.
struct RetryState {
    spec: QuerySpec,
    started: Instant,
    attempts: RetryAttempts,
    on_retry: RetryObserver,
}
