//! The query API that every frontend calls: submits queries, delivers their chunks, cancels them and reports their
//! status.
//!
//! This module performs the validation that is possible before a query is parsed or queued. Admission decides when a
//! query starts, and [`overlay_delivery`] forms its chunks. Frontends translate their protocols into these calls and
//! never bypass them.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use overlay_cluster::publications::PUBLIC_TEAM;
use overlay_cluster::routing::forwarding;
use overlay_columnar::encoding::schema::encode_schema;
use overlay_columnar::encoding::{ChunkMeta, EncodedBytes};
use overlay_columnar::{Chunk, RowSlice};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec, TIME_LEFT_MAX};
use overlay_core::api::response::{QueryHandle, QueryState, QueryStatus, ResultHeader};
use overlay_core::api::snapshot::{Strategies, StrategyChange};
use overlay_core::pinned_table::is_listed;
use overlay_core::{TableSchema, Team};
use overlay_delivery::SpillReadCache;
use overlay_membership::context::NodeContext;
use overlay_planner::views::stored::with_built_in;
use overlay_results::query_registry::{ChunkLookup, ReadyChunks};
use overlay_scheduler::chunking;
use overlay_scheduler::executor::ScanPool;
use overlay_scheduler::fairness::{self, Cost, Flow, Share};
use overlay_sql::parameters;
use overlay_sql::rejection::{SQL_BYTES_MAX, SqlRejection};
use overlay_transport::chunk_message::ChunkMessage;
use overlay_transport::principal::{Principal, bind_to_owner};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use super::runner::QueryRunner;

/// How often a waiting reader marks its query as active. Well below `idle_s`.
const TOUCH_INTERVAL: Duration = Duration::from_secs(2);
/// The size limit for encoding a message on the sending thread, which is cheaper than switching threads. It applies
/// both to the message and to its source blocks. A message that needs only copying is encoded there at any size.
const INLINE_ENCODE_BYTES_MAX: u64 = 32 << 10;
/// How long to wait for a result to finish so that it can be read in parts. A longer wait lets more results be read in
/// parallel, but delays the first rows of the others.
const PARTS_WAIT: Duration = Duration::from_millis(50);
/// The maximum length of a query's strings, other than the SQL statement.
const NAME_BYTES_MAX: usize = 256;
/// The maximum length of a client id.
const CLIENT_BYTES_MAX: usize = 64;
/// The client id of the statements that evaluate alerts.
pub(crate) const ALERTS_CLIENT: &str = "alerts";
/// The client id of the statements that compare sites in advance.
pub(crate) const VERDICTS_CLIENT: &str = "verdicts";
/// The clients that repeat their statements all day. Logging those would wear out the memory card of a small node.
const BACKGROUND_CLIENTS: [&str; 4] = [ALERTS_CLIENT, VERDICTS_CLIENT, PUBLIC_TEAM, "console"];

/// The query API for clients. Cheap to clone.
#[derive(Clone)]
pub struct QueryService {
    runner: Arc<QueryRunner>,
    encodes_rows: bool,
}

impl QueryService {
    /// Creates the API for the queries that `runner` executes.
    pub fn new(runner: Arc<QueryRunner>) -> QueryService {
        QueryService { runner, encodes_rows: true }
    }

    /// Returns an API whose messages have [`ChunkMessage::slices`] instead of encoded rows.
    pub fn without_encoding(&self) -> QueryService {
        QueryService { encodes_rows: false, ..self.clone() }
    }

    /// Submits a query for admission. If `spec.wait` is set, returns when the query has finished.
    ///
    /// # Errors
    ///
    /// - `INVALID_ARGUMENT` if validation fails.
    /// - `RESOURCE_EXHAUSTED`, with a retry delay, if the queue is full or memory is low.
    /// - With `spec.wait`, any failure of the query.
    pub async fn submit(&self, spec: QuerySpec, client: &str) -> Result<QueryHandle, Failure> {
        self.validate(&spec, client)?;
        let runner = &self.runner;
        let node = &self.runner.node;
        let now = node.now();
        let time_left = spec.time_left.unwrap_or(Duration::from_secs(node.membership.config().limits.deadline_s));
        let time_left = time_left.min(TIME_LEFT_MAX);
        let is_background = spec.parameters_only || BACKGROUND_CLIENTS.contains(&client);
        let is_logged = !is_background && node.query_log_budget.lock().admit(now);
        let id = node.new_query_id()?.with_logging(is_logged);
        let id = match &spec.team {
            Some(team) if node.membership.config().uses_tls() => bind_to_owner(id, team, &spec.tables),
            _ => id,
        };
        if let Err(failure) = runner.memory.check_memory(&spec) {
            runner.registry().reject(id, &spec, Flow(spec.team.clone()), &failure, now);
            return Err(failure);
        }
        let QuerySpec { wait_for_totals, allow_partial: partial_allowed, cancel_on_disconnect, .. } = spec;
        let share = runner.billing.query_share(id, &spec, client);
        let cores = runner.cores.snapshot();
        let admission = {
            let mut registry = runner.registry();
            registry.set_cores(cores.max_per_node, cores.has_idle_core);
            registry.offer(id, spec, share.clone(), now + time_left, now)
        };
        if let Err(failure) = admission {
            // Under overload, rejections would use up the lines of the admitted queries.
            if !is_background {
                node.query_log_budget.lock().cancel(is_logged);
            }
            runner.billing.bill_rejection(&share);
            return Err(failure.with_node(node.me()));
        }
        let _reader = ReaderGuard::new(runner, id);
        runner.start_queued();
        if wait_for_totals {
            self.wait_until_finished(id, cancel_on_disconnect).await?;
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

    /// Waits until the query has finished. If `cancel_on_disconnect` is set, dropping this future cancels the query: a
    /// waiting client has no stream yet, so this is the only sign that it has disconnected.
    async fn wait_until_finished(&self, id: QueryId, cancel_on_disconnect: bool) -> Result<(), Failure> {
        let mut guard = CancelOnDrop { runner: Arc::clone(&self.runner), id, armed: cancel_on_disconnect };
        let changes = self.runner.registry().subscribe(id);
        if let Some(mut changes) = changes {
            while !self.status(id)?.state.has_ended() {
                self.wait_for_change(id, &mut changes).await;
            }
        }
        guard.armed = false;
        self.runner.registry().failure(id).map_or(Ok(()), Err)
    }

    /// Returns one chunk as soon as it is available. Chunks up to `acknowledged_through` have been read and may be
    /// freed.
    pub async fn chunk(
        &self,
        id: QueryId,
        index: u64,
        acknowledged_through: Option<u64>,
    ) -> Result<ChunkMessage, Failure> {
        if let Some(through) = acknowledged_through {
            self.runner.registry().acknowledge(id, through, self.runner.node.now());
        }
        let _reader = ReaderGuard::new(&self.runner, id);
        self.next_message(id, index, Some(index.saturating_add(1)), true).await
    }

    /// Returns the columns of a result once its first rows are available. If the result is to be read in parts, waits
    /// briefly for it to finish, because only a finished result has parts. Keeps the query alive, but does not count as
    /// a read.
    pub async fn head(&self, id: QueryId) -> Result<ResultHeader, Failure> {
        let _reader = ReaderGuard::new(&self.runner, id);
        let schema = loop {
            let now = self.runner.node.now();
            let lookup = self.runner.registry().result_schema(id, now);
            match lookup {
                Ok(schema) => break schema,
                Err(ChunkLookup::Failed(failure)) => return Err(failure),
                Err(ChunkLookup::NotYet { mut changed }) => self.wait_for_change(id, &mut changed).await,
                // Not expected here, because this lookup returns only the schema.
                Err(ChunkLookup::Ready(ready)) => break ready.schema,
            }
        };
        let stale = self.runner.registry().stale(id);
        let mut header = ResultHeader { schema, stale, total_chunks: None, total_records: None };
        if self.runner.registry().spec(id).is_ok_and(|spec| spec.is_read_in_parts) {
            if let Ok(outcome) = tokio::time::timeout(PARTS_WAIT, self.wait_until_finished(id, false)).await {
                outcome?;
            }
            let status = self.status(id)?;
            (header.total_chunks, header.total_records) = (status.total_chunks, status.total_records);
        }
        Ok(header)
    }

    /// Streams the chunks from `from_index`, several per message, until the end or the first failure. With
    /// `until_index`, streams only the part before that index, and a disconnect does not cancel the query.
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
            // All chunks are acknowledged; only the footer remains to be sent.
            if let (Some(total), Some(footer)) = (registry.total_chunks(id), registry.footer(id))
                && from_index == total
                && until_index.is_none()
            {
                let data = EncodedBytes::default();
                let message = ChunkMessage {
                    chunks: Vec::new(),
                    checksum: data.checksum(),
                    data,
                    slices: Vec::new(),
                    partial: !footer.coverage.is_complete(),
                    stale: footer.stale.clone(),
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
        let guard = CancelOnDrop { runner, id, armed };
        let reader = ReaderGuard::new(&service.runner, id);
        let initial_state = Some((guard, from_index, true, None::<PrefetchedMessage>));
        stream::unfold(initial_state, move |state| {
            // Keep the reader registered until the last message has been sent.
            let _reader = &reader;
            let service = service.clone();
            async move {
                let (mut guard, index, with_schema, prefetch) = state?;
                let message = match prefetch {
                    Some(prefetch) => prefetch.message(&service.runner.node).await,
                    None => service.next_message(id, index, until_index, with_schema).await,
                };
                let end = message.as_ref().map_or(index, |message| index + message.chunks.len() as u64);
                let next = match &message {
                    Ok(_) if until_index.is_some_and(|until| end >= until) => None,
                    Ok(message) if message.footer.is_none() => {
                        Some((guard, end, false, Some(PrefetchedMessage::spawn(&service, id, end, until_index))))
                    }
                    // The last message. A client that cancels on disconnect will not return for the rows.
                    Ok(_) => {
                        if std::mem::take(&mut guard.armed) {
                            service.runner.registry().release_result(id);
                        }
                        None
                    }
                    // The client stops reading after a failure, so a query that is still running is cancelled with the
                    // stream.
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

    /// Cancels the query or frees its result. Returns its previous state.
    pub fn cancel(&self, id: QueryId) -> Result<QueryState, Failure> {
        self.cancel_with_message(id, "cancelled by the client")
    }

    /// Like [`QueryService::cancel`], with the message that the query's readers receive.
    pub fn cancel_with_message(&self, id: QueryId, message: &str) -> Result<QueryState, Failure> {
        let previous_state = self.runner.registry().cancel(id, message, self.runner.node.now())?;
        self.runner.start_queued();
        Ok(previous_state)
    }

    /// Returns a query's status.
    pub fn status(&self, id: QueryId) -> Result<QueryStatus, Failure> {
        self.runner.registry().status(id)
    }

    /// Returns the tables and views that `principal` can query, without earlier versions and supporting tables.
    pub fn tables(&self, principal: &Principal) -> Vec<(String, TableSchema)> {
        let catalog = self.runner.node.membership.catalog().snapshot();
        let tables =
            catalog.tables().iter().filter(|table| !table.is_hidden() && is_listed(&table.name, &table.schema));
        let tables = tables.map(|table| (Arc::clone(&table.name), table.schema.clone()));
        let (usable, others): (Vec<_>, Vec<_>) = tables.partition(|(name, _)| principal.may_use(name));
        let extension = self.runner.planner.inner().extension();
        let mut tables = with_built_in(usable, extension);
        // A token may name a built-in view without its table.
        for (name, view) in with_built_in(others, extension) {
            if principal.may_use(&name) && tables.iter().all(|(listed, _)| *listed != name) {
                tables.push((name, view));
            }
        }
        tables.into_iter().map(|(name, schema)| (name.to_string(), schema)).collect()
    }

    /// Returns the statement with its parameters written as `$n`, for [`QuerySpec::parameters_only`], and their number.
    pub fn number_parameters(&self, sql: &str) -> Result<(String, usize), Failure> {
        parameters::number_parameters(sql).map_err(|rejection| self.rejection(&rejection))
    }

    /// Returns the statement with its parameters replaced by the values in the row.
    pub fn bind_parameters(&self, sql: &str, values: &RecordBatch) -> Result<String, Failure> {
        parameters::bind(sql, values).map_err(|rejection| self.rejection(&rejection))
    }

    fn rejection(&self, rejection: &SqlRejection) -> Failure {
        rejection.to_failure().with_node(self.runner.node.me())
    }

    /// Switches strategies, and returns those in effect. Running queries keep their forwarding and chunking strategies.
    pub fn control(&self, change: &StrategyChange) -> Result<Strategies, Failure> {
        let runner = &self.runner;
        runner.node.ensure_leader("strategies are switched")?;
        let names = forwarding::STRATEGIES.iter().map(|strategy| strategy.name);
        let forwarding = self.find_strategy("forwarding", change.forwarding.as_deref(), forwarding::by_name, names)?;
        let names = chunking::STRATEGIES.iter().map(|strategy| strategy.name);
        let chunking = self.find_strategy("chunking", change.chunking.as_deref(), chunking::by_name, names)?;
        let names = fairness::STRATEGIES.iter().map(|strategy| strategy.name);
        let fairness = self.find_strategy("fairness", change.fairness.as_deref(), fairness::by_name, names)?;
        if let Some(strategy) = forwarding {
            *runner.planner.forwarding.lock() = strategy.into();
        }
        if let Some(strategy) = chunking {
            *runner.results.chunking.lock() = strategy.into();
        }
        if let Some(strategy) = fairness {
            runner.registry().set_fairness(strategy);
            // The new strategy may allow waiting queries to start.
            runner.start_queued();
        }
        let strategies = runner.strategies();
        if *change != StrategyChange::default() {
            let Strategies { forwarding, chunking, fairness } = &strategies;
            tracing::info!(forwarding, chunking, fairness, "switched strategies");
            runner.node.membership.set_strategies(runner.own_strategies());
            runner.node.membership.announce_self();
        }
        Ok(strategies)
    }

    fn find_strategy<T>(
        &self,
        kind: &str,
        name: Option<&str>,
        by_name: fn(&str) -> Option<T>,
        names: impl Iterator<Item = &'static str>,
    ) -> Result<Option<T>, Failure> {
        let Some(name) = name else { return Ok(None) };
        by_name(name).map(Some).ok_or_else(|| {
            let name = format!("{name:.64}");
            let names = names.collect::<Vec<_>>().join(", ");
            self.runner
                .node
                .fail(Reason::Strategy, format!("unknown {kind} strategy {name:?}; available strategies: {names}"))
        })
    }

    /// Performs the validation that is possible before the query is parsed or queued.
    fn validate(&self, spec: &QuerySpec, client: &str) -> Result<(), Failure> {
        let node = &self.runner.node;
        let config = node.membership.config();
        if node.is_shutting_down() {
            return Err(node.fail(Reason::Draining, format!("{} is draining", node.me())));
        }
        if !node.membership.is_leader() {
            let leader = node.membership.leader().id;
            let address = node.address_of(&leader);
            let message = format!("{} is not the Leader; send queries to {leader} at {address}", node.me());
            return Err(Failure { leader_address: Some(address), ..node.fail(Reason::NotTheLeader, message) });
        }
        let invalid = |message: String| Err(node.fail(Reason::InvalidQuery, message));
        if client.len() > CLIENT_BYTES_MAX {
            return invalid(format!("client_id is too long: {} bytes, the limit is {CLIENT_BYTES_MAX}", client.len()));
        }
        match &spec.kind {
            QueryKind::Sql(sql) if sql.len() > SQL_BYTES_MAX => {
                let bytes = sql.len();
                return invalid(format!("the statement is too long: {bytes} bytes, the limit is {SQL_BYTES_MAX}"));
            }
            QueryKind::Sql(_) => {}
            QueryKind::Range(filter) => {
                let names = filter.columns.iter().chain(&filter.parameter).chain(&filter.table);
                let names = names.chain(&filter.agency).chain(&filter.site_contains);
                if names.clone().any(|name| name.len() > NAME_BYTES_MAX) || filter.columns.len() > NAME_BYTES_MAX {
                    return invalid(format!(
                        "a name is longer than {NAME_BYTES_MAX} bytes, or the query lists too many columns"
                    ));
                }
                if let Some(dates) = filter.dates
                    && dates.from > dates.to
                {
                    return invalid(format!(
                        "invalid date range: the end date {} is before the start date {}",
                        dates.to, dates.from
                    ));
                }
                let bounds = [filter.min, filter.max].into_iter().flatten();
                let bbox = filter.bbox.iter().flat_map(|bbox| [bbox.south, bbox.west, bbox.north, bbox.east]);
                if bounds.chain(bbox).any(f64::is_nan) {
                    return invalid("a concentration bound or bounding box coordinate is not a number".to_owned());
                }
            }
        }
        if let Some(team) = &spec.team
            && !config.teams.contains_key(team)
            && team.as_str() != PUBLIC_TEAM
        {
            let teams = config.teams.keys().map(Team::as_str).collect::<Vec<_>>().join(", ");
            let truncated_name: String = team.as_str().chars().take(64).collect();
            return invalid(format!("unknown team {truncated_name:?}; available teams: {teams}"));
        }
        Ok(())
    }

    /// Waits for the query to change, and periodically marks it as active so that it does not expire.
    async fn wait_for_change(&self, id: QueryId, changed: &mut watch::Receiver<()>) {
        if tokio::time::timeout(TOUCH_INTERVAL, changed.changed()).await.is_err() {
            let now = self.runner.node.now();
            self.runner.registry().touch(id, now);
        }
    }

    /// Waits for the chunk at `index`, and returns a message with as many chunks before `until` as fit.
    async fn next_message(
        &self,
        id: QueryId,
        index: u64,
        until: Option<u64>,
        with_schema: bool,
    ) -> Result<ChunkMessage, Failure> {
        loop {
            let now = self.runner.node.now();
            let lookup = self.runner.registry().next_chunks(id, index, until, now);
            match lookup {
                ChunkLookup::Failed(failure) => return Err(failure),
                // The receiver was created under the lock, so a change since the lookup is not missed.
                ChunkLookup::NotYet { mut changed } => self.wait_for_change(id, &mut changed).await,
                ChunkLookup::Ready(ready) => return self.encode(id, *ready, with_schema).await,
            }
        }
    }

    async fn encode(&self, id: QueryId, ready: ReadyChunks, with_schema: bool) -> Result<ChunkMessage, Failure> {
        let ReadyChunks {
            bytes, schema, encoding, share, partial, stale, tables_version, total_chunks, footer, ..
        } = ready;
        let mut chunks = Vec::with_capacity(ready.chunks.len());
        let mut read_cache = SpillReadCache::default();
        for plan in ready.chunks {
            let (chunk, updated_cache) = self.runner.results.load_chunk(plan, read_cache).await?;
            chunks.push(chunk);
            read_cache = updated_cache;
        }
        let encoded_schema =
            if with_schema { encode_schema(&schema).map_err(|error| self.encode_failure(&error))? } else { Vec::new() };
        let mut slices = Vec::new();
        let (encoded, cpu) = if !self.encodes_rows {
            let metas = chunks.iter().map(|chunk| ChunkMeta::new(chunk, encoding.estimate_bytes(&chunk.slices)));
            let metas: Vec<ChunkMeta> = metas.collect();
            slices.extend(chunks.into_iter().flat_map(|chunk| chunk.slices));
            (Ok((EncodedBytes::default(), metas)), Duration::ZERO)
        } else if encoding.is_pass_through(&chunks)
            || (bytes <= INLINE_ENCODE_BYTES_MAX && chunks.iter().all(has_small_blocks))
        {
            let start = (self.runner.relay.work_clock)();
            (encoding.encode_message(&chunks, &schema), (self.runner.relay.work_clock)().since(start))
        } else {
            self.run_on_pool(&share, move || encoding.encode_message(&chunks, &schema)).await?
        };
        let node = &self.runner.node;
        let (data, metas) = encoded.map_err(|error| self.encode_failure(&error))?;
        let now = node.now();
        let bytes: u64 = metas.iter().map(|meta| meta.bytes).sum();
        {
            let mut registry = self.runner.registry();
            registry.record_encoding(id, Cost { bytes_sent: bytes, ..Cost::cpu(cpu) }, now);
            registry.log.send(id, &metas, now);
        }
        self.runner.pool().charge(&share, Cost::network(bytes).core_time());
        node.traffic.lock().add(metas.iter().map(|meta| meta.rows).sum(), bytes, now);
        let checksum = data.checksum();
        Ok(ChunkMessage {
            chunks: metas,
            checksum,
            data,
            slices,
            partial,
            stale,
            schema: encoded_schema,
            tables_version,
            total_chunks,
            footer,
        })
    }

    /// Runs a query's work on the CPU pool under its share, and returns the output and the CPU time.
    async fn run_on_pool<T: Send + 'static>(
        &self,
        share: &Share,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<(T, Duration), Failure> {
        let (sender, receiver) = oneshot::channel();
        let clock = Arc::clone(&self.runner.relay.work_clock);
        let backlog = self.runner.billing.register_backlog(share);
        let job = Box::new(move || {
            let _backlog = backlog;
            // The reader has disconnected.
            if sender.is_closed() {
                return;
            }
            let start = clock();
            let output = work();
            let _ = sender.send((output, clock().since(start)));
        });
        self.runner.pool().spawn(share, job);
        let node = &self.runner.node;
        // The pool does not report panics, and its threads stop only with the node, so any other error is a panic.
        receiver.await.map_err(|_| match node.is_shutting_down() {
            true => node.fail(Reason::ShuttingDown, format!("{} is shutting down", node.me())),
            false => node.fail(Reason::Encoding, "cannot encode the rows: the encoder panicked"),
        })
    }

    /// Runs a frontend's work on the CPU pool and bills it to the query.
    pub async fn compute(&self, id: QueryId, work: Box<dyn FnOnce() + Send>) -> Result<(), Failure> {
        let share = self.runner.billing.scheduling_share(id);
        let ((), cpu) = self.run_on_pool(&share, work).await?;
        self.runner.registry().charge(id, Cost::cpu(cpu), 0);
        Ok(())
    }

    /// Runs a frontend's short work on this thread, and bills it as if it had run on the CPU pool.
    pub fn compute_inline(&self, id: QueryId, work: Box<dyn FnOnce() + '_>) {
        let start = (self.runner.relay.work_clock)();
        work();
        let cpu = (self.runner.relay.work_clock)().since(start);
        self.runner.registry().charge(id, Cost::cpu(cpu), 0);
        self.runner.pool().charge(&self.runner.billing.scheduling_share(id), cpu);
    }

    /// Bills a query for the bytes that a frontend sends.
    pub fn bill_sent(&self, id: QueryId, bytes: u64) {
        self.runner.registry().charge(id, Cost::network(bytes), 0);
        self.runner.pool().charge(&self.runner.billing.scheduling_share(id), Cost::network(bytes).core_time());
    }

    fn encode_failure(&self, error: &dyn std::error::Error) -> Failure {
        self.runner.node.fail(Reason::Encoding, error.to_string())
    }
}

/// Returns whether a chunk can be encoded without decoding a large block, of which its rows may be a small part.
fn has_small_blocks(chunk: &Chunk) -> bool {
    let block_bytes = |slice: &RowSlice| match slice {
        RowSlice::Batch(_) => 0,
        RowSlice::Packed { block, .. } => block.bytes().len() as u64,
    };
    chunk.slices.iter().map(block_bytes).sum::<u64>() <= INLINE_ENCODE_BYTES_MAX
}

/// The next message of a stream, encoded while the previous one is being sent. On a busy node, encoding waits for the
/// CPU pool and would otherwise stall sending.
///
/// Only one message is prefetched, so a stalled reader holds two messages in addition to its current one. The task is
/// aborted with the stream.
struct PrefetchedMessage(JoinSet<Result<ChunkMessage, Failure>>);

impl PrefetchedMessage {
    fn spawn(service: &QueryService, id: QueryId, index: u64, until: Option<u64>) -> PrefetchedMessage {
        let service = service.clone();
        let mut task = JoinSet::new();
        task.spawn(async move { service.next_message(id, index, until, false).await });
        PrefetchedMessage(task)
    }

    async fn message(mut self, node: &NodeContext) -> Result<ChunkMessage, Failure> {
        match self.0.join_next().await {
            Some(Ok(message)) => message,
            Some(Err(_)) | None => {
                Err(node.fail(Reason::Encoding, "cannot encode the next message: its task panicked"))
            }
        }
    }
}

/// Marks a client as waiting for a query or reading its result. The result is not evicted while a guard exists.
struct ReaderGuard {
    runner: Arc<QueryRunner>,
    id: QueryId,
}

impl ReaderGuard {
    fn new(runner: &Arc<QueryRunner>, id: QueryId) -> ReaderGuard {
        runner.registry().add_reader(id);
        ReaderGuard { runner: Arc::clone(runner), id }
    }
}

impl Drop for ReaderGuard {
    fn drop(&mut self) {
        if let Some(mut registry) = self.runner.registry.lock_unless_poisoned() {
            registry.remove_reader(self.id);
        }
    }
}

/// Cancels a query when its reader disconnects, if the client requested that.
struct CancelOnDrop {
    runner: Arc<QueryRunner>,
    id: QueryId,
    armed: bool,
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        if self.armed {
            let now = self.runner.node.now();
            let Some(mut registry) = self.runner.registry.lock_unless_poisoned() else { return };
            // If the query no longer exists, there is nothing to cancel.
            let _ = registry.cancel(self.id, "the client disconnected", now);
            drop(registry);
            if !std::thread::panicking() {
                self.runner.start_queued();
            }
        }
    }
}
