//! What every front end calls: opens queries, hands out their chunks, cancels them, tells how they stand.
//!
//! It judges what can be judged before anything is parsed or queued; who may start is admission's to say, and what a
//! chunk is, delivery's. A front end turns its protocol into these calls, and never goes around them.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use overlay_columnar::encoding::EncodedBytes;
use overlay_columnar::encoding::schema::encode_schema;
use overlay_columnar::{Chunk, RowSlice};
use overlay_core::Team;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{Ask, QuerySpec, TIME_LEFT_MAX};
use overlay_core::api::response::{AnswerHead, QueryHandle, QueryState, QueryStatus};
use overlay_engine::planning::sql_parameters;
use overlay_engine::planning::sql_rejection::{SQL_BYTES_MAX, SqlRefusal};
use overlay_scheduler::executor::ScanPool;
use overlay_scheduler::fairness::{self, Cost, Share};
use overlay_transport::chunk_message::ChunkMessage;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use super::runner::QueryRunner;
use crate::delivery::SpillReadCache;
use crate::leader::query_registry::{ChunkLookup, ReadyChunks};
use crate::node::runtime::context::NodeContext;

/// How often a waiting reader shows that it is still there, well within `idle_s`.
const TOUCH_INTERVAL: Duration = Duration::from_secs(2);
/// A message of no more bytes, made from no larger blocks, is encoded by the thread that sends it: that takes less than
/// to hand it to another. So does one that is only copied.
const ENCODED_HERE_BYTES: u64 = 32 << 10;
/// How long the end of an answer is waited for that could be read in parts. Longer has more of them read by several
/// readers at the same time, and lets the first rows of the others wait.
const PARTS_WAIT: Duration = Duration::from_millis(50);
/// A query's text parts beyond the SQL statement.
const NAME_BYTES_MAX: usize = 256;
/// What a client may call itself.
const CLIENT_BYTES_MAX: usize = 64;

/// The queries of clients. Cheap to clone.
#[derive(Clone)]
pub struct QueryService {
    runner: Arc<QueryRunner>,
}

impl QueryService {
    /// Of the queries that this runs.
    pub fn new(runner: Arc<QueryRunner>) -> QueryService {
        QueryService { runner }
    }

    /// Lets a query in, or says why not. With `wait` it returns when the query has ended.
    ///
    /// Errors: what can be judged at once, as `INVALID_ARGUMENT`; `RESOURCE_EXHAUSTED` with a time to come back when
    /// the queue is full or memory short; with `wait`, whatever the query fails with.
    pub async fn submit(&self, spec: QuerySpec, client: &str) -> Result<QueryHandle, Failure> {
        self.check(&spec, client)?;
        let (runner, node) = (&self.runner, &self.runner.node);
        runner.memory.check_memory(&spec)?;
        let now = node.now();
        let time_left = spec.time_left.unwrap_or(Duration::from_secs(node.membership.config().limits.deadline_s));
        let time_left = time_left.min(TIME_LEFT_MAX);
        let id = node.new_query_id()?;
        let QuerySpec { wait, allow_partial: partial_allowed, cancel_on_disconnect, .. } = spec;
        let share = runner.billing.share_for(id, &spec, client);
        let cores = runner.cores.snapshot();
        let offered = {
            let mut registry = runner.registry();
            registry.tell_cores(cores.most, cores.is_one_idle);
            registry.offer(id, spec, share.clone(), now + time_left, now)
        };
        if let Err(failure) = offered {
            runner.billing.bill_refusal(&share);
            return Err(failure.at(node.me()));
        }
        let _connected = ReaderGuard::new(runner, id);
        runner.pump();
        if wait {
            self.until_ended(id, cancel_on_disconnect).await?;
        }
        let status = self.status(id)?;
        let mut hops = vec![node.me().clone()];
        for node in status.footer.iter().flat_map(|footer| &footer.work).flat_map(|work| &work.route) {
            if !hops.contains(node) {
                hops.push(node.clone());
            }
        }
        Ok(QueryHandle {
            id,
            state: status.state,
            total_chunks: status.total_chunks,
            total_records: status.total_records,
            hops,
            partial_allowed,
        })
    }

    /// A client that goes away while it waits has no stream yet whose end would tell.
    async fn until_ended(&self, id: QueryId, cancel_on_disconnect: bool) -> Result<(), Failure> {
        let mut guard = CancelOnDrop { runner: Arc::clone(&self.runner), id, armed: cancel_on_disconnect };
        let changes = self.runner.registry().changes(id);
        if let Some(mut changes) = changes {
            while !self.status(id)?.state.has_ended() {
                self.wait_for_change(id, &mut changes).await;
            }
        }
        guard.armed = false;
        self.runner.registry().failure(id).map_or(Ok(()), Err)
    }

    /// One chunk, as soon as it is there. Everything up to `acknowledged_through` was read, and may go.
    pub async fn chunk(
        &self,
        id: QueryId,
        index: u64,
        acknowledged_through: Option<u64>,
    ) -> Result<ChunkMessage, Failure> {
        if let Some(through) = acknowledged_through {
            self.runner.registry().acknowledge(id, through, self.runner.node.now());
        }
        let _connected = ReaderGuard::new(&self.runner, id);
        self.next_message(id, index, Some(index.saturating_add(1)), true).await
    }

    /// The columns of an answer, once its first rows are there. One that is to be read in parts is waited for a little
    /// longer, since it has parts only once it has ended. Counts as attention, not as a read.
    pub async fn head(&self, id: QueryId) -> Result<AnswerHead, Failure> {
        let _connected = ReaderGuard::new(&self.runner, id);
        let schema = loop {
            let now = self.runner.node.now();
            let asked = self.runner.registry().columns(id, now);
            match asked {
                Ok(schema) => break schema,
                Err(ChunkLookup::Failed(failure)) => return Err(failure),
                Err(ChunkLookup::NotYet { mut changed }) => self.wait_for_change(id, &mut changed).await,
                // Chunks are not looked up here.
                Err(ChunkLookup::Ready(ready)) => break ready.schema,
            }
        };
        let mut head = AnswerHead { schema, total_chunks: None, total_records: None };
        if self.runner.registry().spec(id).is_ok_and(|spec| spec.in_parts) {
            if let Ok(ended) = tokio::time::timeout(PARTS_WAIT, self.until_ended(id, false)).await {
                ended?;
            }
            let status = self.status(id)?;
            (head.total_chunks, head.total_records) = (status.total_chunks, status.total_records);
        }
        Ok(head)
    }

    /// The chunks from an index on, several in a message, to the end or the first failure. With `until_index` they are a
    /// part, which ends before that one, and losing it ends nothing.
    pub fn stream(
        &self,
        id: QueryId,
        from_index: u64,
        until_index: Option<u64>,
        acknowledged_through: Option<u64>,
    ) -> BoxStream<'static, Result<ChunkMessage, Failure>> {
        let service = self.clone();
        let armed = {
            let mut registry = service.runner.registry();
            if let Some(through) = acknowledged_through {
                registry.acknowledge(id, through, service.runner.node.now());
            }
            // Everything is acknowledged: only the footer is left to be told.
            if let (Some(total), Some(footer)) = (registry.total_chunks(id), registry.footer(id))
                && from_index == total
                && until_index.is_none()
            {
                let data = EncodedBytes::default();
                let message = ChunkMessage {
                    chunks: Vec::new(),
                    checksum: data.checksum(),
                    data,
                    partial: !footer.coverage.is_complete(),
                    schema: Vec::new(),
                    tables_version: None,
                    total_chunks: Some(total),
                    footer: Some(footer),
                };
                return stream::iter([Ok(message)]).boxed();
            }
            until_index.is_none() && registry.spec(id).is_ok_and(|spec| spec.cancel_on_disconnect)
        };
        let runner = Arc::clone(&service.runner);
        let (guard, reader) = (CancelOnDrop { runner, id, armed }, ReaderGuard::new(&service.runner, id));
        let first = Some((guard, from_index, true, None::<Ahead>));
        stream::unfold(first, move |state| {
            // Also while the last message is written and sent.
            let _as_long_as_the_stream = &reader;
            let service = service.clone();
            async move {
                let (mut guard, index, with_schema, ahead) = state?;
                let message = match ahead {
                    Some(ahead) => ahead.message(&service.runner.node).await,
                    None => service.next_message(id, index, until_index, with_schema).await,
                };
                let end = message.as_ref().map_or(index, |message| index + message.chunks.len() as u64);
                let next = match &message {
                    Ok(_) if until_index.is_some_and(|until| end >= until) => None,
                    Ok(message) if message.footer.is_none() => {
                        Some((guard, end, false, Some(Ahead::make(&service, id, end, until_index))))
                    }
                    // The end. One that would not have come back for the rows before will not come back for them now.
                    Ok(_) => {
                        if std::mem::take(&mut guard.armed) {
                            service.runner.registry().read_to_the_end(id);
                        }
                        None
                    }
                    // Nobody reads on: what still runs ends with the stream.
                    Err(_) => {
                        guard.armed &= service.status(id).is_ok_and(|status| !status.state.has_ended());
                        None
                    }
                };
                Some((message, next))
            }
            .boxed()
        })
        .boxed()
    }

    /// Ends the query, or frees its result; gives the state that it was in.
    pub fn cancel(&self, id: QueryId) -> Result<QueryState, Failure> {
        let before = self.runner.registry().cancel(id, "cancelled by the client", self.runner.node.now())?;
        self.runner.pump();
        Ok(before)
    }

    /// How far a query is.
    pub fn status(&self, id: QueryId) -> Result<QueryStatus, Failure> {
        self.runner.registry().status(id)
    }

    /// The tables that a statement can name, with their columns.
    pub fn tables(&self) -> Vec<(String, SchemaRef)> {
        let (catalog, schema) = (self.runner.node.membership.catalog(), self.runner.planner.engine().schema());
        let tables = catalog.tables().iter().filter(|table| !table.is_hidden());
        tables.map(|table| (table.name.to_string(), Arc::clone(schema))).collect()
    }

    /// Returns the statement with its parameters written as `$n`, for [`QuerySpec::parameters_only`], and their number.
    pub fn number_parameters(&self, sql: &str) -> Result<(String, usize), Failure> {
        sql_parameters::numbered(sql).map_err(|refused| self.refused(&refused))
    }

    /// The statement with the values of this row in the places of its parameters.
    pub fn bind_parameters(&self, sql: &str, values: &RecordBatch) -> Result<String, Failure> {
        sql_parameters::bind(sql, values).map_err(|refused| self.refused(&refused))
    }

    fn refused(&self, refused: &SqlRefusal) -> Failure {
        self.runner.node.fail(Reason::SqlRefused, refused.to_string())
    }

    /// Puts another fairness strategy in force, unless none is named; gives the one in force.
    pub fn control(&self, fairness_strategy: Option<&str>) -> Result<String, Failure> {
        let (runner, node) = (&self.runner, &self.runner.node);
        if !node.membership.is_leader() {
            let leader = node.membership.leader().id;
            let message = format!("{} decides nothing; {leader} is the Leader", node.me());
            return Err(node.fail(Reason::NotTheLeader, message));
        }
        if let Some(name) = fairness_strategy {
            let Some(strategy) = fairness::by_name(name) else {
                let known = fairness::STRATEGIES.iter().map(|line| line.name).collect::<Vec<_>>().join(", ");
                let shown: String = name.chars().take(64).collect();
                let message = format!("there is no fairness strategy {shown:?}; there are {known}");
                return Err(node.fail(Reason::Strategy, message));
            };
            runner.registry().set_fairness(strategy);
            tracing::info!(strategy = name, "another fairness strategy is in force");
            // What had to wait under the last one may be free to start.
            runner.pump();
        }
        Ok(runner.registry().admission().strategy.to_owned())
    }

    /// Looks at what can be judged before anything is parsed or queued.
    fn check(&self, spec: &QuerySpec, client: &str) -> Result<(), Failure> {
        let config = self.runner.node.membership.config();
        if self.runner.node.is_ending() {
            return Err(self.runner.node.fail(Reason::Draining, format!("{} is draining", self.runner.node.me())));
        }
        if !self.runner.node.membership.is_leader() {
            let leader = self.runner.node.membership.leader().id;
            let message = format!(
                "{} takes no queries; ask the Leader, {leader} at {}",
                self.runner.node.me(),
                self.runner.node.address_of(&leader)
            );
            return Err(self.runner.node.fail(Reason::NotTheLeader, message));
        }
        let invalid = |message: String| Err(self.runner.node.fail(Reason::Query, message));
        if client.len() > CLIENT_BYTES_MAX {
            return invalid(format!("client_id has {} bytes; at most {CLIENT_BYTES_MAX} are taken", client.len()));
        }
        match &spec.ask {
            Ask::Sql(sql) if sql.len() > SQL_BYTES_MAX => {
                return invalid(format!("the statement has {} bytes; at most {SQL_BYTES_MAX} are taken", sql.len()));
            }
            Ask::Sql(_) => {}
            Ask::Range(filter) => {
                let names = filter.columns.iter().chain(&filter.parameter).chain(&filter.table);
                let names = names.chain(&filter.agency).chain(&filter.site_contains);
                if names.clone().any(|name| name.len() > NAME_BYTES_MAX) || filter.columns.len() > NAME_BYTES_MAX {
                    return invalid(format!("a name is longer than {NAME_BYTES_MAX} bytes, or there are too many"));
                }
                if let Some(dates) = filter.dates
                    && dates.from > dates.to
                {
                    return invalid(format!("the dates end ({}) before they begin ({})", dates.to, dates.from));
                }
                let bounds = [filter.min, filter.max].into_iter().flatten();
                let bbox = filter.bbox.iter().flat_map(|bbox| [bbox.south, bbox.west, bbox.north, bbox.east]);
                if bounds.chain(bbox).any(f64::is_nan) {
                    return invalid("a bound is not a number".to_owned());
                }
            }
        }
        if let Some(team) = &spec.team
            && !config.teams.contains_key(team)
        {
            let teams = config.teams.keys().map(Team::as_str).collect::<Vec<_>>().join(", ");
            let shown: String = team.as_str().chars().take(64).collect();
            return invalid(format!("there is no team {shown:?}; there are {teams}"));
        }
        Ok(())
    }

    /// Waits for a change of the query, showing from time to time that somebody waits.
    async fn wait_for_change(&self, id: QueryId, changed: &mut watch::Receiver<()>) {
        if tokio::time::timeout(TOUCH_INTERVAL, changed.changed()).await.is_err() {
            let now = self.runner.node.now();
            self.runner.registry().touch(id, now);
        }
    }

    /// As many chunks from `index` on as one message holds, none from `until` on, once there is one.
    async fn next_message(
        &self,
        id: QueryId,
        index: u64,
        until: Option<u64>,
        with_schema: bool,
    ) -> Result<ChunkMessage, Failure> {
        loop {
            let now = self.runner.node.now();
            let asked = self.runner.registry().next_chunks(id, index, until, now);
            match asked {
                ChunkLookup::Failed(failure) => return Err(failure),
                // The state may have changed between the question and here: the receiver was made under the lock, so
                // nothing is missed.
                ChunkLookup::NotYet { mut changed } => self.wait_for_change(id, &mut changed).await,
                ChunkLookup::Ready(ready) => return self.encode(id, *ready, with_schema).await,
            }
        }
    }

    async fn encode(&self, id: QueryId, ready: ReadyChunks, with_schema: bool) -> Result<ChunkMessage, Failure> {
        let ReadyChunks {
            chunks: plans,
            bytes,
            schema,
            encoding,
            share,
            partial,
            tables_version,
            total_chunks,
            footer,
        } = ready;
        let (mut chunks, mut loaded) = (Vec::with_capacity(plans.len()), SpillReadCache::default());
        for plan in plans {
            let (chunk, read) = self.runner.results.load_chunk(plan, loaded).await?;
            chunks.push(chunk);
            loaded = read;
        }
        let head =
            if with_schema { encode_schema(&schema).map_err(|error| self.encode_failure(&error))? } else { Vec::new() };
        let is_little = encoding.passes_on(&chunks) || (bytes <= ENCODED_HERE_BYTES && chunks.iter().all(reads_little));
        let make = move || encoding.message(&chunks, &schema);
        let (encoded, cpu) = match is_little {
            true => {
                let start = (self.runner.relay.work_clock)();
                (make(), (self.runner.relay.work_clock)().since(start))
            }
            false => self.in_turn(&share, make).await?,
        };
        let node = &self.runner.node;
        let (data, metas) = encoded.map_err(|error| self.encode_failure(&error))?;
        let (now, bytes) = (node.now(), data.len() as u64);
        self.runner.registry().encoded(id, Cost { bytes_sent: bytes, ..Cost::cpu(cpu) }, now);
        self.runner.pool().charge(&share, Cost::sent(bytes).core_time());
        node.traffic().add(metas.iter().map(|meta| meta.rows).sum(), bytes, now);
        Ok(ChunkMessage {
            chunks: metas,
            checksum: data.checksum(),
            data,
            partial,
            schema: head,
            tables_version,
            total_chunks,
            footer,
        })
    }

    /// Computes something for a query on the CPU pool, in turn with other work, and says for how long.
    async fn in_turn<T: Send + 'static>(
        &self,
        share: &Share,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<(T, Duration), Failure> {
        let (tell, told) = oneshot::channel();
        let clock = Arc::clone(&self.runner.relay.work_clock);
        let backlog = self.runner.billing.backlog(share);
        let job = Box::new(move || {
            let _until_it_is_done = backlog;
            // Nobody reads any more.
            if tell.is_closed() {
                return;
            }
            let start = clock();
            let done = work();
            let _ = tell.send((done, clock().since(start)));
        });
        self.runner.pool().spawn(share, job);
        let node = &self.runner.node;
        // The pool's threads report no panic; they end only with the node.
        told.await.map_err(|_| match node.is_ending() {
            true => node.fail(Reason::Ending, format!("{} is ending", node.me())),
            false => node.fail(Reason::Encoding, "rows could not be encoded: their encoder panicked"),
        })
    }

    /// The same for a front end, billed to its query.
    pub async fn compute(&self, id: QueryId, work: Box<dyn FnOnce() + Send>) -> Result<(), Failure> {
        let share = self.runner.billing.turn_share(id);
        let ((), cpu) = self.in_turn(&share, work).await?;
        self.runner.registry().charge(id, Cost::cpu(cpu), 0);
        Ok(())
    }

    /// Bills a query for what a front end sends.
    pub fn bill_sent(&self, id: QueryId, bytes: u64) {
        self.runner.registry().charge(id, Cost::sent(bytes), 0);
        self.runner.pool().charge(&self.runner.billing.turn_share(id), Cost::sent(bytes).core_time());
    }

    fn encode_failure(&self, error: &dyn std::error::Error) -> Failure {
        self.runner.node.fail(Reason::Encoding, error.to_string())
    }
}

/// Whether a chunk's rows can be had without reading a large block, of which they may be a small part.
fn reads_little(chunk: &Chunk) -> bool {
    let read = |piece: &RowSlice| match piece {
        RowSlice::Batch(_) => 0,
        RowSlice::Packed { block, .. } => block.bytes().len() as u64,
    };
    chunk.pieces.iter().map(read).sum::<u64>() <= ENCODED_HERE_BYTES
}

/// The next message of a stream, made while the one before it is sent: on a busy node each waits for its turn, and else
/// sending would wait as well. One ahead and no more, so a reader that stops holds two messages beside the one it is
/// at. Dropped with its stream.
struct Ahead(JoinSet<Result<ChunkMessage, Failure>>);

impl Ahead {
    fn make(service: &QueryService, id: QueryId, index: u64, until: Option<u64>) -> Ahead {
        let service = service.clone();
        let mut task = JoinSet::new();
        task.spawn(async move { service.next_message(id, index, until, false).await });
        Ahead(task)
    }

    async fn message(mut self, node: &NodeContext) -> Result<ChunkMessage, Failure> {
        match self.0.join_next().await {
            Some(Ok(message)) => message,
            Some(Err(_)) | None => Err(node.fail(Reason::Encoding, "a message could not be made: its task panicked")),
        }
    }
}

/// A connected client that waits for a query or reads its result. As long as there is one, its result is not evicted.
struct ReaderGuard {
    runner: Arc<QueryRunner>,
    id: QueryId,
}

impl ReaderGuard {
    fn new(runner: &Arc<QueryRunner>, id: QueryId) -> ReaderGuard {
        runner.registry().reader_came(id);
        ReaderGuard { runner: Arc::clone(runner), id }
    }
}

impl Drop for ReaderGuard {
    fn drop(&mut self) {
        if let Some(mut registry) = self.runner.registry.lock_if_sound() {
            registry.reader_went(self.id);
        }
    }
}

/// Ends a query whose reader went away, if that is what its client wanted.
struct CancelOnDrop {
    runner: Arc<QueryRunner>,
    id: QueryId,
    armed: bool,
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        if self.armed {
            let now = self.runner.node.now();
            let Some(mut registry) = self.runner.registry.lock_if_sound() else { return };
            // Gone already: then there is nothing to cancel.
            let _ = registry.cancel(self.id, "the client went away", now);
            drop(registry);
            if !std::thread::panicking() {
                self.runner.pump();
            }
        }
    }
}
