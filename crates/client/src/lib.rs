//! The client: opens a query, reads its chunks in order, decodes them, acknowledges, cancels, reconnects, and comes
//! back when it was refused.
//!
//! A broken connection is mended by asking for the next chunk of the same query, unless the query was opened to end
//! with its connection. A query whose Leader is gone is asked anew, of whoever leads then; what its reader has already
//! is left out (`handed_out`).

// The client owns its timers and tasks.
#![allow(clippy::disallowed_methods)]

mod activity_monitor;
pub mod cached_result;
pub mod datasets;
mod delivered_rows;
mod host_results;
mod leader_search;
mod leader_watch;
mod result_reader;
mod retry;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use overlay_cluster::routing::trace::Trace;
use overlay_columnar::encoding;
use overlay_core::api::failure::Failure;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::status::NodeStatus;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::{SharedConnector, Tcp};
use overlay_transport::node_connection::NodeConnection;
use tokio::time::Instant;

use delivered_rows::HandedOut;
use leader_search::{Candidates, LeaderSearch};
use result_reader::AskedQuery;
pub use result_reader::{Answer, MessageCounts};
use retry::{Budget, Tries};

/// A connection to the Leader. Clones share it, and the budget of retries.
#[derive(Clone)]
pub struct Client {
    candidates: Arc<Candidates>,
    connector: SharedConnector,
    /// What it calls itself. Clones are one client.
    id: Arc<str>,
    budget: Arc<Budget>,
    key: ClusterKey,
    resumes: bool,
}

impl Client {
    /// A client over TCP. Dials with the first call. To be made within a tokio runtime, on which its connection lives.
    pub fn new(address: &str) -> Client {
        Client::over(Arc::new(Tcp), address)
    }

    /// A client over any kind of connection.
    pub fn over(connector: SharedConnector, address: &str) -> Client {
        Client::among(connector, vec![address.to_owned()])
    }

    /// A client of whoever leads of several nodes. It asks them in this order, and stays with the one that answers.
    pub fn among(connector: SharedConnector, addresses: Vec<String>) -> Client {
        // Without random bytes it shares a name, and so a share of its team, with others of this process.
        let number = getrandom::u64().unwrap_or_else(|_| u64::from(std::process::id()));
        let key = ClusterKey::default();
        let candidates = Arc::new(Candidates::new(&connector, addresses, &key));
        Client {
            candidates,
            connector,
            id: format!("overlay-{number:016x}").into(),
            budget: Arc::default(),
            key,
            resumes: true,
        }
    }

    /// The same client over a connection of its own: for who asks more at a time than one connection takes.
    pub fn on_another_connection(&self) -> Client {
        let candidates = Candidates::new(&self.connector, self.candidates.addresses(), &self.key);
        Client { candidates: Arc::new(candidates), ..self.clone() }
    }

    /// The same client with the cluster's key, for calls that not everybody may make.
    pub fn with_key(self, key: ClusterKey) -> Client {
        Client { key, ..self }.on_another_connection()
    }

    /// Returns the cluster key that this client presents.
    pub fn key(&self) -> &ClusterKey {
        &self.key
    }

    /// The same client under a name of its own choice, as which it is known from one process to the next.
    pub fn named(self, id: &str) -> Client {
        Client { id: id.into(), ..self }
    }

    /// The same client, whose answers break off when their Leader is gone in the middle of them.
    pub fn without_resuming(self) -> Client {
        Client { resumes: false, ..self }
    }

    /// What it calls itself, unlike every other client: those of a team share what the team gets.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The address it dials.
    pub fn address(&self) -> &str {
        self.candidates.address()
    }

    /// The calls one by one.
    pub fn node(&self) -> &NodeConnection {
        self.candidates.node()
    }

    /// The same as [`Client::open`], but a query that is refused with a hint when to come back does so, within its own
    /// time; also one that had a place in the queue and lost it. Each wait is told before it begins, and each loss of a
    /// Leader whose answer another one is to go on with, as a wait of no time; the last refusal is the error, here or
    /// of the first read.
    pub async fn open_patiently(
        &self,
        spec: QuerySpec,
        told: impl FnMut(&Failure, Duration) + Send + 'static,
    ) -> Result<Answer, Failure> {
        self.budget.earn();
        let mut patience =
            Patience { tries: Tries::new(spec.time_left), begun: Instant::now(), spec, told: Box::new(told) };
        let answer = self.persist(&mut patience, None).await?;
        Ok(Answer { patience: Some(patience), ..answer })
    }

    async fn persist(&self, patience: &mut Patience, mut refused: Option<Failure>) -> Result<Answer, Failure> {
        loop {
            if let Some(failure) = refused {
                let spent = patience.begun.elapsed();
                let Some(pause) = patience.tries.pause(&failure, spent, fastrand::f64(), &self.budget) else {
                    return Err(failure);
                };
                (patience.told)(&failure, pause);
                tokio::time::sleep(pause).await;
            }
            let spent = patience.begun.elapsed();
            let time_left = patience.spec.time_left.map(|left| left.saturating_sub(spent));
            match self.open(QuerySpec { time_left, ..patience.spec.clone() }).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => refused = Some(failure),
            }
        }
    }

    /// Opens a query and begins to read its answer. While another node takes the place of a Leader that is gone, it
    /// waits.
    pub async fn open(&self, spec: QuerySpec) -> Result<Answer, Failure> {
        let mut search = LeaderSearch::new(spec.time_left);
        loop {
            let time_left = spec.time_left.map(|left| left.saturating_sub(search.elapsed()));
            if time_left.is_some_and(|left| left.is_zero()) {
                return Err(Failure::new(Reason::Deadline, "nobody who leads was found in the query's time"));
            }
            let index = self.candidates.index();
            match self.open_at(index, QuerySpec { time_left, ..spec.clone() }).await {
                Err(failure) => self.candidates.turn_to_next(index, failure, &mut search).await?,
                opened => return opened,
            }
        }
    }

    async fn open_at(&self, index: usize, spec: QuerySpec) -> Result<Answer, Failure> {
        let encoding = encoding::by_name(spec.encoding)
            .ok_or_else(|| Failure::new(Reason::NoEncoding, format!("there is no encoding {}", spec.encoding)))?;
        let resumable = !spec.cancel_on_disconnect;
        let (begun, node) = (Instant::now(), self.candidates.at(index).clone());
        let over = spec.time_left.and_then(|left| begun.checked_add(left));
        let asking = node.ask(spec.clone(), &self.id);
        let asking = self.candidates.monitor(index).while_heard(&node, over, false, asking);
        let (id, messages) = self.while_leading(index, asking.map(Result::flatten)).await?;
        Ok(Answer {
            client: self.clone(),
            node,
            index,
            id,
            encoding,
            schema: None,
            messages: Some(messages),
            next_index: 0,
            decoded: Vec::new(),
            footer: None,
            resumable,
            over,
            reconnects: 0,
            patience: None,
            asked: AskedQuery { spec, begun, again: 0 },
            handed_out: self.resumes.then(HandedOut::default),
        })
    }

    /// The node's view of the overlay.
    pub async fn status(&self, timeout: Duration) -> Result<NodeStatus, Failure> {
        self.candidates.at_any(async |node| node.node_status(timeout).await).await
    }

    /// The node's figures.
    pub async fn metrics(&self, timeout: Duration) -> Result<Metrics, Failure> {
        self.candidates.at_any(async |node| node.metrics(timeout).await).await
    }

    /// The route probe from this node.
    pub async fn trace(&self, time_left: Duration) -> Result<Trace, Failure> {
        self.candidates.at_any(async |node| node.forward(time_left).await).await
    }
}

/// Whether the Leader is gone, or leads no more, and with it the answer. Whoever leads now can be asked the same.
pub fn is_leader_lost(failure: &Failure) -> bool {
    let is_lost = |reason| matches!(reason, Reason::LeaderRestarted | Reason::AnswerChanged);
    leader_search::is_elsewhere(failure) || failure.reason.is_some_and(is_lost)
}

/// Hears of each refusal, and how long is waited for the next try.
type RetryObserver = Box<dyn FnMut(&Failure, Duration) + Send>;

/// A query that comes back when it is refused.
struct Patience {
    spec: QuerySpec,
    begun: Instant,
    tries: Tries,
    told: RetryObserver,
}
