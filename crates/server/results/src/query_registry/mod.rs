//! The Leader's registry of queued, running and ended queries and their results.
//!
//! A query's state moves from accepted to running, and then to ready, partial, cancelled, expired or failed. Every
//! query ends through [`QueryRegistry::end`], which releases its permit and records the outcome. `billing` charges
//! queries for their costs. The registry only holds state; the tasks that run queries are in `query`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use overlay_columnar::encoding::Encoding;
use overlay_columnar::encoding::packing::{MessagePacker, TARGET_MESSAGE_BYTES};
use overlay_columnar::encoding::size::{CHUNK_BYTES_MAX, Portion};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::{Footer, QueryState, QueryStatus};
use overlay_core::moment::Moment;
use overlay_delivery::result::ChunkingParams;
use overlay_delivery::spill::SpilledBatch;
use overlay_delivery::store::{ExpiryReason, ResultStore, RowPlacement, SpillCandidate, StoreCounters, StoreError};
use overlay_delivery::{ChunkPlan, ChunkState, GoneReason};
use overlay_runtime::change_signal::ChangeSignal;
use overlay_scheduler::admission::{Admission, AdmissionCounters, AdmissionRejection, ExpiredQuery};
use overlay_scheduler::cancellation::{CancelReason, CancelToken};
use overlay_scheduler::fairness::{Cost, Share};
use overlay_scheduler::meter::Meter;
use overlay_scheduler::share::Flow;
use tokio::sync::watch;

use super::query_log::QueryLog;

mod billing;

/// The number of ended queries to retain. Beyond it, the oldest is removed with its result.
const ENDED_QUERIES_MAX: usize = 10_000;

/// The grace period after its deadline in which a running query may still report missing data. Its task normally ends
/// it within half a second; this limit covers a task that is busy computing.
const DEADLINE_GRACE_PERIOD: Duration = Duration::from_millis(800);

/// One query.
pub struct Query {
    pub spec: Arc<QuerySpec>,
    /// The share that is billed.
    pub share: Share,
    /// Measures the query's costs on all nodes, once it is planned.
    meter: Option<Arc<Meter>>,
    pub state: QueryState,
    pub cancel_token: CancelToken,
    /// When the query times out.
    pub deadline: Moment,
    submitted_at: Moment,
    started_at: Option<Moment>,
    failure: Option<Failure>,
    footer: Option<Footer>,
    /// Whether some data is known to be missing.
    partial: bool,
    /// See [`Footer::stale`].
    stale: Option<String>,
    /// See [`QueryRegistry::record_plan`].
    tables_version: Option<u128>,
    /// The chunk count, retained after a fully read result has been released.
    total_chunks: Option<u64>,
    /// See [`QueryRegistry::begin_commit`].
    may_have_written: bool,
    changed: ChangeSignal,
}

/// All queries of a Leader.
pub struct QueryRegistry {
    pub log: QueryLog,
    admission: Admission,
    results: ResultStore,
    /// Boxed, because an insertion moves its neighbours.
    queries: BTreeMap<QueryId, Box<Query>>,
    /// Saves the periodic checks from visiting thousands of ended queries.
    running_ids: BTreeSet<QueryId>,
    ended_ids: VecDeque<QueryId>,
    rejected_count: u64,
    admitted_count: u64,
    /// The time up to which results have been charged for memory.
    memory_charged_until: Moment,
}

/// The outcome of a request for chunks.
pub enum ChunkLookup {
    Ready(Box<ReadyChunks>),
    /// The chunk is not available yet; wait on `changed` and retry.
    NotYet {
        changed: watch::Receiver<()>,
    },
    Failed(Failure),
}

/// The chunks of one message, with the metadata needed to encode it.
pub struct ReadyChunks {
    /// One or more consecutive chunks.
    pub chunks: Vec<ChunkPlan>,
    /// The estimated encoded size.
    pub bytes: u64,
    pub schema: SchemaRef,
    pub encoding: Arc<dyn Encoding>,
    /// The share under which the encoding is scheduled.
    pub share: Share,
    /// Whether some data is known to be missing.
    pub partial: bool,
    pub stale: Option<String>,
    pub tables_version: Option<u128>,
    pub total_chunks: Option<u64>,
    /// Present only with the last chunk.
    pub footer: Option<Footer>,
}

impl QueryRegistry {
    /// Creates an empty registry.
    pub fn new(admission: Admission, results: ResultStore) -> QueryRegistry {
        QueryRegistry {
            log: QueryLog::default(),
            admission,
            results,
            queries: BTreeMap::new(),
            running_ids: BTreeSet::new(),
            ended_ids: VecDeque::new(),
            rejected_count: 0,
            admitted_count: 0,
            memory_charged_until: Moment::START,
        }
    }

    /// Offers a new query, which is either rejected or queued for [`QueryRegistry::start_next`]. If the queue is full,
    /// it may displace another query, which is then rejected.
    pub fn offer(
        &mut self,
        id: QueryId,
        spec: QuerySpec,
        share: Share,
        deadline: Moment,
        now: Moment,
    ) -> Result<(), Failure> {
        match self.admission.offer(id, share.clone(), deadline, now) {
            Ok(None) => {}
            Ok(Some(displaced)) => {
                self.rejected_count += 1;
                self.end(displaced.id, Err(rejection_failure(&displaced.rejection)), now);
            }
            Err(error) => {
                let failure = rejection_failure(&error);
                self.reject(id, &spec, share.flow, &failure, now);
                return Err(failure);
            }
        }
        self.admitted_count += 1;
        self.log.submit(id, &spec.kind, share.flow.clone(), now);
        let query = Query {
            spec: Arc::new(spec),
            share,
            meter: None,
            state: QueryState::Accepted,
            cancel_token: CancelToken::default(),
            deadline,
            submitted_at: now,
            started_at: None,
            failure: None,
            footer: None,
            partial: false,
            stale: None,
            tables_version: None,
            total_chunks: None,
            may_have_written: false,
            changed: ChangeSignal::default(),
        };
        self.queries.insert(id, Box::new(query));
        Ok(())
    }

    /// Counts and logs a query that is rejected before it is queued.
    pub fn reject(&mut self, id: QueryId, spec: &QuerySpec, flow: Flow, failure: &Failure, now: Moment) {
        self.rejected_count += 1;
        self.log.reject(id, &spec.kind, flow, failure, now);
    }

    /// Starts the next eligible query in queue order. It holds a permit until it ends.
    pub fn start_next(&mut self, now: Moment) -> Option<QueryId> {
        let id = self.admission.start_next(now)?;
        self.log.start(id, now);
        if let Some(query) = self.queries.get_mut(&id) {
            self.running_ids.insert(id);
            query.state = QueryState::Running;
            query.started_at = Some(now);
            query.changed.notify();
        }
        Some(id)
    }

    /// Returns the specification, cancellation token and deadline of a running query.
    pub fn running_query(&self, id: QueryId) -> Option<(Arc<QuerySpec>, CancelToken, Moment)> {
        let query = self.queries.get(&id).filter(|query| query.state == QueryState::Running)?;
        Some((Arc::clone(&query.spec), query.cancel_token.clone(), query.deadline))
    }

    /// Returns when a query was submitted, unless it has been forgotten.
    pub fn submitted_at(&self, id: QueryId) -> Option<Moment> {
        self.queries.get(&id).map(|query| query.submitted_at)
    }

    /// Records why a query may miss acknowledged writes. Its header, its chunks and its footer then carry the reason.
    pub fn mark_stale(&mut self, id: QueryId, reason: String) {
        if let Some(query) = self.queries.get_mut(&id) {
            query.stale = Some(reason);
        }
    }

    /// Records that a write may take effect from now on, so that an interruption is reported as `OUTCOME_UNKNOWN`. Fails
    /// if the statement has ended.
    pub fn begin_commit(&mut self, id: QueryId) -> Result<(), Failure> {
        let query = self.queries.get_mut(&id).filter(|query| !query.state.has_ended());
        query.ok_or_else(|| Failure::new(Reason::Cancelled, "the statement was cancelled"))?.may_have_written = true;
        Ok(())
    }

    /// Returns the reason given to [`QueryRegistry::mark_stale`].
    pub fn stale(&self, id: QueryId) -> Option<String> {
        self.queries.get(&id)?.stale.clone()
    }

    /// Creates the result of a planned query.
    ///
    /// Fails if the query has ended meanwhile. Its task notices that only when it next yields, and no client would read
    /// the result.
    pub fn open_result(
        &mut self,
        id: QueryId,
        schema: SchemaRef,
        chunking: ChunkingParams,
        now: Moment,
    ) -> Result<(), Failure> {
        let Some(query) = self.queries.get(&id).filter(|query| !query.state.has_ended()) else {
            return Err(self.unavailable_failure(id));
        };
        self.results.open(id, &query.share.flow, schema, chunking, now).map_err(store_failure)
    }

    /// Returns rows, of any result, that should be spilled before this query stores more; see
    /// [`ResultStore::next_spill`].
    pub fn next_spill(&mut self, id: QueryId) -> Option<SpillCandidate> {
        self.results.next_spill(&self.queries.get(&id)?.share.flow)
    }

    /// Records that in-memory rows are now on disk.
    pub fn mark_spilled(&mut self, id: QueryId, end: u64, batch: SpilledBatch) {
        self.results.mark_spilled(id, end, batch);
    }

    /// Registers a client that is waiting for this query or reading its result. The query is retained until
    /// [`QueryRegistry::remove_reader`].
    pub fn add_reader(&mut self, id: QueryId) {
        self.results.add_reader(id);
    }

    /// Unregisters a reader.
    pub fn remove_reader(&mut self, id: QueryId) {
        self.results.remove_reader(id);
    }

    /// Appends rows to a result. If they belong on disk, returns them instead; the caller then writes them and calls
    /// [`QueryRegistry::append_spilled`].
    pub fn append(&mut self, id: QueryId, portion: Portion, partial: bool) -> Result<Option<Portion>, Failure> {
        self.charge_metered_costs(id);
        if let Some(query) = self.queries.get_mut(&id) {
            query.partial |= partial;
        }
        match self.results.choose_placement(id, &portion.rows).map_err(store_failure)? {
            RowPlacement::Memory => self.append_in_memory(id, portion).map(|()| None),
            RowPlacement::Disk => Ok(Some(portion)),
        }
    }

    /// Appends rows in memory, for example because the disk turned out to be full.
    pub fn append_in_memory(&mut self, id: QueryId, portion: Portion) -> Result<(), Failure> {
        self.results.append(id, portion).map_err(store_failure)?;
        // The reader of a short result is woken only once, when the query ends.
        if !self.results.get(id).is_ok_and(|result| result.awaits_first_chunk()) {
            self.notify(id);
        }
        Ok(())
    }

    /// Appends rows that were written to disk.
    pub fn append_spilled(&mut self, id: QueryId, batch: SpilledBatch) -> Result<(), Failure> {
        self.results.append_spilled(id, batch).map_err(store_failure)?;
        self.notify(id);
        Ok(())
    }

    /// Ends a query: releases its permit and retains its result or failure for reading. Only the first call has an
    /// effect.
    pub fn end(&mut self, id: QueryId, outcome: Result<Footer, Failure>, now: Moment) {
        self.charge_metered_costs(id);
        self.running_ids.remove(&id);
        if !self.admission.finish(id, now) {
            self.admission.withdraw(id);
        }
        let Some(query) = self.queries.get_mut(&id).filter(|query| !query.state.has_ended()) else { return };
        match outcome {
            Ok(mut footer) => {
                footer.elapsed = now.since(query.submitted_at);
                footer.queue_time = query.started_at.unwrap_or(now).since(query.submitted_at);
                footer.rows = self.results.get(id).map_or(0, |result| result.rows_so_far());
                footer.stale.clone_from(&query.stale);
                query.state = footer.state;
                query.partial |= footer.state == QueryState::Partial;
                query.footer = Some(footer);
                self.results.finish(id, now);
                if query.spec.wait_for_totals || query.spec.is_read_in_parts {
                    // The client needs the total chunk count, so fix all boundaries now.
                    self.results.fix_all_boundaries(id);
                }
                if query.spec.is_read_in_parts {
                    self.results.set_in_parts(id);
                }
            }
            Err(mut failure) => {
                use Reason::{Abandoned, Cancelled, Deadline, Draining, Panic, ShuttingDown};
                let is_interruption =
                    matches!(failure.reason, Some(Abandoned | Cancelled | Deadline | Draining | Panic | ShuttingDown));
                if query.may_have_written && is_interruption {
                    let message = format!("the write was interrupted and may have taken effect: {failure}");
                    failure = Failure::new(Reason::OutcomeUnknown, message);
                }
                // The table, version or column that the statement names may exist by now.
                if let (Some(reason), Some(Reason::InvalidQuery)) = (&query.stale, failure.reason) {
                    failure.message = [&failure.message, "\nthe catalog is possibly stale: ", reason].concat();
                }
                query.state = match failure.kind {
                    FailureKind::Cancelled => QueryState::Cancelled,
                    FailureKind::DeadlineExceeded => QueryState::Expired,
                    _ => QueryState::Failed,
                };
                // Stop the remaining work, whose output would not be read.
                query.cancel_token.cancel(CancelReason::Cancelled);
                if failure.kind == FailureKind::Cancelled {
                    self.results.cancel(id);
                } else {
                    self.results.fail(id, &failure.message, now);
                }
                query.failure = Some(failure);
            }
        }
        self.log.end(id, query.state, query.footer.as_ref(), query.failure.as_ref(), now);
        // Drop the statement: it may be long, and thousands of ended queries are retained.
        query.spec = Arc::new(query.spec.options_only());
        query.changed.notify();
        self.ended_ids.push_back(id);
        // Skip queries that are being read. Their number is bounded by the number of connections.
        while self.ended_ids.len() > ENDED_QUERIES_MAX {
            let removable_index = self.ended_ids.iter().position(|id| !self.results.has_reader(*id));
            let Some(oldest) = removable_index.and_then(|index| self.ended_ids.remove(index)) else { break };
            self.results.cancel(oldest);
            self.queries.remove(&oldest);
        }
    }

    /// Cancels a query at a client's request, or frees its result. Returns the previous state.
    pub fn cancel(&mut self, id: QueryId, message: &str, now: Moment) -> Result<QueryState, Failure> {
        let Some(query) = self.queries.get(&id) else { return Err(self.unavailable_failure(id)) };
        let previous_state = query.state;
        if previous_state.has_ended() {
            self.results.cancel(id);
        } else {
            query.cancel_token.cancel(CancelReason::Cancelled);
            self.end(id, Err(Failure::new(Reason::Cancelled, message)), now);
        }
        Ok(previous_state)
    }

    /// Returns the chunk at `index`, followed by as many ready chunks as fit in the same message. Stops before `until`.
    pub fn next_chunks(&mut self, id: QueryId, index: u64, until: Option<u64>, now: Moment) -> ChunkLookup {
        let first = match self.chunk(id, index, now, ResultStore::read_chunk) {
            Ok(chunk) => chunk,
            Err(other) => return other,
        };
        let Ok(result) = self.results.get(id) else { return ChunkLookup::Failed(self.unavailable_failure(id)) };
        let schema = Arc::clone(result.schema());
        let encoding = Arc::clone(result.encoding());
        let mut packer = MessagePacker::new(TARGET_MESSAGE_BYTES);
        let mut bytes_max = first.bytes;
        let mut chunks = vec![first];
        while let Some(last) = chunks.last()
            && packer.add(last.estimate_bytes(&*encoding))
            && !(last.is_last || until == Some(last.index + 1))
        {
            let Ok(next) = self.chunk(id, last.index + 1, now, ResultStore::read_chunk) else { break };
            bytes_max = bytes_max.saturating_add(next.incremental_bytes);
            if bytes_max > CHUNK_BYTES_MAX {
                break;
            }
            chunks.push(next);
        }
        let includes_last_chunk = chunks.last().is_some_and(|chunk| chunk.is_last);
        let query = self.queries.get(&id);
        ChunkLookup::Ready(Box::new(ReadyChunks {
            chunks,
            bytes: packer.bytes(),
            schema,
            encoding,
            share: self.scheduling_share(id),
            partial: query.is_some_and(|query| query.partial),
            stale: self.stale(id),
            tables_version: query.and_then(|query| query.tables_version),
            total_chunks: self.results.get(id).ok().and_then(|result| result.total_chunks()),
            footer: query.filter(|_| includes_last_chunk).and_then(|query| query.footer.clone()),
        }))
    }

    /// Returns the schema of a result once its first rows are available.
    pub fn result_schema(&mut self, id: QueryId, now: Moment) -> Result<SchemaRef, ChunkLookup> {
        self.chunk(id, 0, now, ResultStore::peek_chunk)?;
        let result = self.results.get(id).map_err(|_| ChunkLookup::Failed(self.unavailable_failure(id)))?;
        Ok(Arc::clone(result.schema()))
    }

    /// Returns one chunk, or the reason that it is unavailable. The last chunk is withheld until coverage has been
    /// verified, because the result may still turn out to be invalid.
    fn chunk(
        &mut self,
        id: QueryId,
        index: u64,
        now: Moment,
        fetch: impl Fn(&mut ResultStore, QueryId, u64, Moment) -> ChunkState,
    ) -> Result<ChunkPlan, ChunkLookup> {
        let Some(query) = self.queries.get(&id) else { return Err(ChunkLookup::Failed(self.unavailable_failure(id))) };
        if let Some(failure) = &query.failure {
            return Err(ChunkLookup::Failed(failure.clone()));
        }
        let not_yet = || Err(ChunkLookup::NotYet { changed: query.changed.subscribe() });
        let failure = match fetch(&mut self.results, id, index, now) {
            ChunkState::Ready(chunk) if chunk.is_last && query.footer.is_none() => return not_yet(),
            ChunkState::Ready(chunk) => return Ok(chunk),
            ChunkState::NotYet => return not_yet(),
            ChunkState::OutOfRange { total_chunks } => {
                let message = format!("chunk {index} is out of range: the result's chunk count is {total_chunks}");
                Failure::new(Reason::ChunkOutOfRange, message)
            }
            ChunkState::Failed(reason) => Failure::new(Reason::ResultState, reason.to_string()),
            // The result does not exist until the query is planned.
            ChunkState::Gone(GoneReason::Unknown) if !query.state.has_ended() => return not_yet(),
            ChunkState::Gone(GoneReason::Unknown) if query.total_chunks.is_some() => {
                unavailable(id, GoneReason::Acknowledged)
            }
            ChunkState::Gone(reason) => unavailable(id, reason),
        };
        Err(ChunkLookup::Failed(failure))
    }

    /// Returns the footer of a query that has finished.
    pub fn footer(&self, id: QueryId) -> Option<Footer> {
        self.queries.get(&id).and_then(|query| query.footer.clone())
    }

    /// Returns the chunk count of a finished result once all boundaries are fixed, even after the result is released.
    pub fn total_chunks(&self, id: QueryId) -> Option<u64> {
        let stored = self.results.get(id).ok().and_then(|result| result.total_chunks());
        stored.or_else(|| self.queries.get(&id).and_then(|query| query.total_chunks))
    }

    /// Returns the query's specification. Its statement is cleared once the query has ended.
    pub fn spec(&self, id: QueryId) -> Result<Arc<QuerySpec>, Failure> {
        self.queries.get(&id).map(|query| Arc::clone(&query.spec)).ok_or_else(|| self.unavailable_failure(id))
    }

    /// Releases a successful result that has been read completely and will not be requested again.
    pub fn release_result(&mut self, id: QueryId) {
        let total_chunks = self.total_chunks(id);
        if let Some(query) = self.queries.get_mut(&id).filter(|query| query.footer.is_some()) {
            query.total_chunks = total_chunks;
            self.results.release(id);
        }
    }

    /// Frees the chunks up to and including `through`.
    pub fn acknowledge(&mut self, id: QueryId, through: u64, now: Moment) {
        self.results.acknowledge_through(id, through, now);
    }

    /// Records that the last requested chunks have been encoded, and charges the query for it.
    pub fn record_encoding(&mut self, id: QueryId, cost: Cost, now: Moment) {
        self.charge(id, cost, 0);
        self.results.mark_encoded(id, now);
    }

    /// Resets the query's idle timeout, because a client is waiting for it.
    pub fn touch(&mut self, id: QueryId, now: Moment) {
        self.results.touch(id, now);
    }

    /// Returns the progress of a query.
    pub fn status(&self, id: QueryId) -> Result<QueryStatus, Failure> {
        let query = self.queries.get(&id).ok_or_else(|| self.unavailable_failure(id))?;
        let result = self.results.get(id).ok();
        Ok(QueryStatus {
            id,
            state: query.state,
            total_chunks: self.total_chunks(id),
            total_records: query.footer.as_ref().map(|footer| footer.rows),
            records_so_far: result.map_or(0, |result| result.rows_so_far()),
            partial: query.partial,
            footer: query.footer.clone(),
        })
    }

    /// Returns the query's failure, if it has failed.
    pub fn failure(&self, id: QueryId) -> Option<Failure> {
        self.queries.get(&id).and_then(|query| query.failure.clone())
    }

    /// Returns the running query whose plan uses the most memory on this node, with its bytes; `None` if no plan uses
    /// any.
    pub fn largest_memory_user(&self) -> Option<(QueryId, usize)> {
        let usage = self.plan_memory().map(|(id, _, bytes)| (id, bytes));
        usage.filter(|(_, bytes)| *bytes > 0).max_by_key(|(_, bytes)| *bytes)
    }

    /// Returns whether this flow's plans use at least as much memory as those of any other flow.
    pub fn uses_most_memory(&self, flow: &Flow) -> bool {
        let mut by_flow: BTreeMap<&Flow, usize> = BTreeMap::new();
        self.plan_memory().for_each(|(_, flow, bytes)| *by_flow.entry(flow).or_default() += bytes);
        let flow_bytes = by_flow.get(flow).copied().unwrap_or(0);
        by_flow.values().all(|bytes| *bytes <= flow_bytes)
    }

    /// Returns each running query with its flow and the memory that its plan uses on this node.
    fn plan_memory(&self) -> impl Iterator<Item = (QueryId, &Flow, usize)> {
        let running = self.running_queries();
        running.map(|(id, query)| (*id, &query.share.flow, query.meter.as_ref().map_or(0, |meter| meter.bytes_held())))
    }

    fn running_queries(&self) -> impl Iterator<Item = (&QueryId, &Query)> {
        self.running_ids.iter().filter_map(|id| Some((id, &**self.queries.get(id)?)))
    }

    /// Subscribes to changes in a query's progress.
    pub fn subscribe(&self, id: QueryId) -> Option<watch::Receiver<()>> {
        self.queries.get(&id).map(|query| query.changed.subscribe())
    }

    /// Ends queries that are past their deadline or idle. Call a few times per second, from a thread that plan
    /// execution cannot block.
    pub fn expire(&mut self, now: Moment) {
        self.charge_all_metered_costs();
        self.charge_result_memory(now);
        for ExpiredQuery { id, rejection } in self.admission.remove_expired(now) {
            let failure = match &rejection {
                Some(cause) => {
                    self.rejected_count += 1;
                    rejection_failure(cause)
                }
                None => Failure::new(Reason::Deadline, "query deadline exceeded while waiting in the queue"),
            };
            self.end(id, Err(failure), now);
        }
        let overdue = self.running_queries().filter(|(_, query)| now >= query.deadline);
        let overdue: Vec<(QueryId, Moment)> = overdue.map(|(id, query)| (*id, query.deadline)).collect();
        for (id, deadline) in overdue {
            if let Some(query) = self.queries.get(&id) {
                query.cancel_token.cancel(CancelReason::Deadline);
            }
            if now >= deadline + DEADLINE_GRACE_PERIOD {
                let message = "query deadline exceeded during execution";
                self.end(id, Err(Failure::new(Reason::Deadline, message)), now);
            }
        }
        for (id, expiry) in self.results.expire(now) {
            if expiry == ExpiryReason::Idle {
                let message = "query abandoned: no client waited for or read it within limits.idle_s";
                self.end(id, Err(Failure::new(Reason::Unattended, message)), now);
            }
            self.remove_query(id);
        }
    }

    fn remove_query(&mut self, id: QueryId) {
        self.queries.remove(&id);
        if let Some(position) = self.ended_ids.iter().position(|ended| *ended == id) {
            self.ended_ids.remove(position);
        }
    }

    /// Ends all queries because the node is shutting down.
    pub fn end_all(&mut self, message: &str, now: Moment) {
        let unfinished: Vec<QueryId> =
            self.queries.iter().filter(|(_, query)| !query.state.has_ended()).map(|(id, _)| *id).collect();
        for id in unfinished {
            self.end(id, Err(Failure::new(Reason::Draining, message)), now);
        }
    }

    /// Returns the numbers of running and queued queries.
    pub fn load(&self) -> (usize, usize) {
        self.admission.load()
    }

    /// Returns whether a client is fetching a result, or is about to.
    pub fn has_active_readers(&self, now: Moment) -> bool {
        self.results.has_active_readers(now)
    }

    /// Returns the admission counters.
    pub fn admission_counters(&self) -> AdmissionCounters {
        self.admission.counters()
    }

    /// Returns the result store's counters.
    pub fn result_counters(&self) -> StoreCounters {
        self.results.counters()
    }

    /// Returns the numbers of queries admitted and rejected since startup.
    pub fn admission_totals(&self) -> (u64, u64) {
        (self.admitted_count, self.rejected_count)
    }

    fn notify(&self, id: QueryId) {
        if let Some(query) = self.queries.get(&id) {
            query.changed.notify();
        }
    }

    fn unavailable_failure(&self, id: QueryId) -> Failure {
        unavailable(id, self.results.get(id).err().unwrap_or(GoneReason::Unknown))
    }
}

fn unavailable(id: QueryId, cause: GoneReason) -> Failure {
    Failure::new(cause.reason(), format!("the result of query {id} is not available: {cause}"))
}

fn store_failure(error: StoreError) -> Failure {
    match error {
        StoreError::OverBudget { .. } => Failure::new(Reason::ResultBytes, error.to_string()),
        StoreError::Gone(_) => Failure::new(Reason::Cancelled, error.to_string()),
        StoreError::NotAccepted(_) => Failure::new(Reason::ResultState, error.to_string()),
    }
}

fn rejection_failure(rejection: &AdmissionRejection) -> Failure {
    let reason = match rejection {
        AdmissionRejection::QueueFull { .. } => Reason::QueueFull,
        AdmissionRejection::Displaced { .. } => Reason::Displaced,
        AdmissionRejection::DeadlineCannotBeMet { .. } | AdmissionRejection::TooLate { .. } => {
            Reason::DeadlineCannotBeMet
        }
    };
    Failure { retry_after: Some(rejection.retry_after()), ..Failure::new(reason, rejection.to_string()) }
}

#[cfg(test)]
mod tests;
