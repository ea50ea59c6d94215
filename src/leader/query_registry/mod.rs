//! The Leader's book of queries: who waits, who runs, what came of each, and the results they are read from.
//!
//! accepted → running → ready | partial | cancelled | expired | failed. Every way to an end goes through
//! [`QueryRegistry::end`], which frees the permit and says what is left. Plain state; the tasks that run queries are in
//! `node`.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use overlay_columnar::encoding::Encoding;
use overlay_columnar::encoding::packing::{MESSAGE_BYTES, Packing};
use overlay_columnar::encoding::size::{CHUNK_BYTES_MAX, Portion};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::{Footer, QueryState, QueryStatus};
use overlay_core::moment::Moment;
use overlay_scheduler::admission::{Admission, AdmissionCounters, ExpiredQuery, Refusal};
use overlay_scheduler::cancellation::{Stop, StopReason};
use overlay_scheduler::fairness::{Cost, Share};
use overlay_scheduler::meter::Meter;
use overlay_scheduler::share::Flow;
use tokio::sync::watch;

use crate::delivery::result::ChunkingParams;
use crate::delivery::spill::SpilledBatch;
use crate::delivery::store::{ResultStore, RowPlacement, StoreCounters, StoreError, ToMove, Why};
use crate::delivery::{ChunkPlan, ChunkState, GoneReason};

mod billing;

/// Ended queries that are remembered; beyond that the oldest is forgotten with its result.
const ENDED_MAX: usize = 10_000;

/// How long after its deadline a running query may still tell what is missing. Its task ends it within half a
/// second; this is for one that computes and does not hear.
const OVERDUE_MAX: Duration = Duration::from_millis(800);

/// One query.
pub struct Query {
    pub spec: Arc<QuerySpec>,
    /// Whom it is billed to.
    pub share: Share,
    /// What its nodes spend, once it is planned.
    meter: Option<Arc<Meter>>,
    pub state: QueryState,
    pub stop: Stop,
    /// When its time is over.
    pub deadline: Moment,
    submitted: Moment,
    started: Option<Moment>,
    failure: Option<Failure>,
    footer: Option<Footer>,
    /// A gap is known.
    partial: bool,
    /// See [`QueryRegistry::planned`].
    tables_version: Option<u128>,
    /// Of a result that was read to its end and let go.
    total_chunks: Option<u64>,
    changed: watch::Sender<()>,
}

/// All queries of a Leader.
pub struct QueryRegistry {
    admission: Admission,
    results: ResultStore,
    queries: HashMap<QueryId, Query>,
    ended: VecDeque<QueryId>,
    refused: u64,
    admitted: u64,
    /// Up to when results were charged for being held.
    held_until: Moment,
}

/// What to do with somebody who asks for chunks.
pub enum ChunkLookup {
    Ready(Box<ReadyChunks>),
    /// Wait for a change.
    NotYet {
        changed: watch::Receiver<()>,
    },
    Failed(Failure),
}

/// Chunks for one message, with all that is needed to make it.
pub struct ReadyChunks {
    /// At least one, in a row.
    pub chunks: Vec<ChunkPlan>,
    /// About how many bytes they take.
    pub bytes: u64,
    pub schema: SchemaRef,
    pub encoding: Arc<dyn Encoding>,
    /// By which they are encoded in turn with other work.
    pub share: Share,
    /// A gap is known.
    pub partial: bool,
    pub tables_version: Option<u128>,
    pub total_chunks: Option<u64>,
    /// With the last chunk.
    pub footer: Option<Footer>,
}

impl QueryRegistry {
    /// An empty book.
    pub fn new(admission: Admission, results: ResultStore) -> QueryRegistry {
        QueryRegistry {
            admission,
            results,
            queries: HashMap::new(),
            ended: VecDeque::new(),
            refused: 0,
            admitted: 0,
            held_until: Moment::START,
        }
    }

    /// A query arrives. It is refused, or waits for [`QueryRegistry::start_next`]. In a full queue it may take the
    /// place of another, which then is refused.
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
                self.refused += 1;
                self.end(displaced.id, Err(refusal(&displaced.why)), now);
            }
            Err(refused) => {
                self.refused += 1;
                return Err(refusal(&refused));
            }
        }
        self.admitted += 1;
        let query = Query {
            spec: Arc::new(spec),
            share,
            meter: None,
            state: QueryState::Accepted,
            stop: Stop::default(),
            deadline,
            submitted: now,
            started: None,
            failure: None,
            footer: None,
            partial: false,
            tables_version: None,
            total_chunks: None,
            changed: watch::Sender::new(()),
        };
        self.queries.insert(id, query);
        Ok(())
    }

    /// The next query that may start, in the order of the queue; it holds its permit until it ends.
    pub fn start_next(&mut self, now: Moment) -> Option<QueryId> {
        let id = self.admission.start_next(now)?;
        if let Some(query) = self.queries.get_mut(&id) {
            query.state = QueryState::Running;
            query.started = Some(now);
            query.changed.send_replace(());
        }
        Some(id)
    }

    /// What the task that runs a query needs.
    pub fn running(&self, id: QueryId) -> Option<(Arc<QuerySpec>, Stop, Moment)> {
        let query = self.queries.get(&id).filter(|query| query.state == QueryState::Running)?;
        Some((Arc::clone(&query.spec), query.stop.clone(), query.deadline))
    }

    /// The query was planned: chunks can be cut. Not any more for one that has ended meanwhile: its task hears of that
    /// at its next pause only, and nobody would come for what it began.
    pub fn open_result(
        &mut self,
        id: QueryId,
        schema: SchemaRef,
        chunking: ChunkingParams,
        now: Moment,
    ) -> Result<(), Failure> {
        let Some(query) = self.queries.get(&id).filter(|query| !query.state.has_ended()) else {
            return Err(self.unknown(id));
        };
        self.results.open(id, &query.share.flow, schema, chunking, now).map_err(|error| out_of_room(&error))
    }

    /// Rows of any result that should go to disk before this query keeps more; see [`ResultStore::to_move`].
    pub fn to_move(&mut self, id: QueryId) -> Option<ToMove> {
        self.results.to_move(&self.queries.get(&id)?.share.flow)
    }

    /// Rows that were in memory are on disk now.
    pub fn moved(&mut self, id: QueryId, end: u64, batch: SpilledBatch) {
        self.results.moved(id, end, batch);
    }

    /// Somebody is connected who waits for this query or reads its result: it stays until
    /// [`QueryRegistry::reader_went`].
    pub fn reader_came(&mut self, id: QueryId) {
        self.results.reader_came(id);
    }

    /// One of those has gone.
    pub fn reader_went(&mut self, id: QueryId) {
        self.results.reader_went(id);
    }

    /// Rows were accepted. Gives them back if they are to be written to disk, and [`QueryRegistry::append_spooled`]
    /// then.
    pub fn append(&mut self, id: QueryId, portion: Portion, partial: bool) -> Result<Option<Portion>, Failure> {
        self.charge_spent(id);
        if let Some(query) = self.queries.get_mut(&id) {
            query.partial |= partial;
        }
        match self.results.place(id, &portion.rows).map_err(|error| out_of_room(&error))? {
            RowPlacement::Memory => self.append_in_memory(id, portion).map(|()| None),
            RowPlacement::Disk => Ok(Some(portion)),
        }
    }

    /// Rows that the disk had no room for after all.
    pub fn append_in_memory(&mut self, id: QueryId, portion: Portion) -> Result<(), Failure> {
        self.results.append(id, portion).map_err(|error| out_of_room(&error))?;
        self.notify(id);
        Ok(())
    }

    /// Rows were accepted and written to disk.
    pub fn append_spooled(&mut self, id: QueryId, batch: SpilledBatch) -> Result<(), Failure> {
        self.results.append_spooled(id, batch).map_err(|error| out_of_room(&error))?;
        self.notify(id);
        Ok(())
    }

    /// The one end of every query: gives the permit back, keeps what is left to be read. Only the first end counts.
    pub fn end(&mut self, id: QueryId, end: Result<Footer, Failure>, now: Moment) {
        self.charge_spent(id);
        if !self.admission.finish(id, now) {
            self.admission.withdraw(id);
        }
        let Some(query) = self.queries.get_mut(&id).filter(|query| !query.state.has_ended()) else { return };
        match end {
            Ok(mut footer) => {
                footer.elapsed = now.since(query.submitted);
                footer.queued = query.started.unwrap_or(now).since(query.submitted);
                footer.rows = self.results.get(id).map_or(0, |result| result.rows_so_far());
                query.state = footer.state;
                query.partial |= footer.state == QueryState::Partial;
                query.footer = Some(footer);
                self.results.finish(id, now);
                if query.spec.wait || query.spec.in_parts {
                    // The client wants totals, so the boundaries are all asked for now.
                    self.results.fix_all(id);
                }
                if query.spec.in_parts {
                    self.results.set_in_parts(id);
                }
            }
            Err(failure) => {
                query.state = match failure.kind {
                    FailureKind::Cancelled => QueryState::Cancelled,
                    FailureKind::DeadlineExceeded => QueryState::Expired,
                    _ => QueryState::Failed,
                };
                // What still runs for it has no reader any more.
                query.stop.set(StopReason::Cancelled);
                if failure.kind == FailureKind::Cancelled {
                    self.results.cancel(id);
                } else {
                    self.results.fail(id, &failure.message, now);
                }
                query.failure = Some(failure);
            }
        }
        // Thousands of ended ones are remembered, and statements may be long.
        query.spec = Arc::new(query.spec.without_ask());
        query.changed.send_replace(());
        self.ended.push_back(id);
        // One that is being read stays, however many end meanwhile; there are no more such than connections.
        while self.ended.len() > ENDED_MAX {
            let unread = self.ended.iter().position(|id| !self.results.has_reader(*id));
            let Some(oldest) = unread.and_then(|place| self.ended.remove(place)) else { break };
            self.results.cancel(oldest);
            self.queries.remove(&oldest);
        }
    }

    /// Ends a query on a client's word, or frees its result; gives the state before.
    pub fn cancel(&mut self, id: QueryId, why: &str, now: Moment) -> Result<QueryState, Failure> {
        let Some(query) = self.queries.get(&id) else { return Err(self.unknown(id)) };
        let before = query.state;
        if before.has_ended() {
            self.results.cancel(id);
        } else {
            query.stop.set(StopReason::Cancelled);
            self.end(id, Err(Failure::new(Reason::Cancelled, why)), now);
        }
        Ok(before)
    }

    /// Somebody asks for the chunk with this index, and for those behind it, up to `until`, that are ready and fit into
    /// the same message.
    pub fn next_chunks(&mut self, id: QueryId, index: u64, until: Option<u64>, now: Moment) -> ChunkLookup {
        let first = match self.chunk(id, index, now, ResultStore::ask) {
            Ok(chunk) => chunk,
            Err(other) => return other,
        };
        let Ok(result) = self.results.get(id) else { return ChunkLookup::Failed(self.unknown(id)) };
        let (schema, encoding) = (Arc::clone(result.schema()), Arc::clone(result.encoding()));
        let (mut packing, mut bytes_max) = (Packing::new(MESSAGE_BYTES), first.bytes);
        let mut chunks = vec![first];
        while let Some(last) = chunks.last()
            && packing.add(last.estimate(&*encoding))
            && !(last.is_last || until == Some(last.index + 1))
        {
            let Ok(next) = self.chunk(id, last.index + 1, now, ResultStore::ask) else { break };
            bytes_max = bytes_max.saturating_add(next.bytes_after_another);
            if bytes_max > CHUNK_BYTES_MAX {
                break;
            }
            chunks.push(next);
        }
        let ends = chunks.last().is_some_and(|chunk| chunk.is_last);
        let query = self.queries.get(&id);
        ChunkLookup::Ready(Box::new(ReadyChunks {
            chunks,
            bytes: packing.bytes(),
            schema,
            encoding,
            share: self.turn_share(id),
            partial: query.is_some_and(|query| query.partial),
            tables_version: query.and_then(|query| query.tables_version),
            total_chunks: self.results.get(id).ok().and_then(|result| result.total_chunks()),
            footer: query.filter(|_| ends).and_then(|query| query.footer.clone()),
        }))
    }

    /// The columns of an answer, once its first rows are there.
    pub fn columns(&mut self, id: QueryId, now: Moment) -> Result<SchemaRef, ChunkLookup> {
        self.chunk(id, 0, now, ResultStore::look)?;
        self.results
            .get(id)
            .map(|result| Arc::clone(result.schema()))
            .map_err(|_| ChunkLookup::Failed(self.unknown(id)))
    }

    /// One chunk, or what else there is to say. The last one is there only with the verdict on coverage: before that it
    /// is open whether this is an answer.
    fn chunk(
        &mut self,
        id: QueryId,
        index: u64,
        now: Moment,
        ask: impl Fn(&mut ResultStore, QueryId, u64, Moment) -> ChunkState,
    ) -> Result<ChunkPlan, ChunkLookup> {
        let Some(query) = self.queries.get(&id) else { return Err(ChunkLookup::Failed(self.unknown(id))) };
        if let Some(failure) = &query.failure {
            return Err(ChunkLookup::Failed(failure.clone()));
        }
        let not_yet = || Err(ChunkLookup::NotYet { changed: query.changed.subscribe() });
        let failure = match ask(&mut self.results, id, index, now) {
            ChunkState::Ready(chunk) if chunk.is_last && query.footer.is_none() => return not_yet(),
            ChunkState::Ready(chunk) => return Ok(chunk),
            ChunkState::NotYet => return not_yet(),
            ChunkState::OutOfRange { total_chunks } => {
                let message = format!("there is no chunk {index}: the result has {total_chunks}");
                Failure::new(Reason::PastTheEnd, message)
            }
            ChunkState::Failed(reason) => Failure::new(Reason::ResultState, reason.to_string()),
            // Before the plan is made there is no result yet.
            ChunkState::Gone(GoneReason::Unknown) if !query.state.has_ended() => return not_yet(),
            ChunkState::Gone(GoneReason::Unknown) if query.total_chunks.is_some() => gone(id, GoneReason::Acknowledged),
            ChunkState::Gone(why) => gone(id, why),
        };
        Err(ChunkLookup::Failed(failure))
    }

    /// The end of a query that has one, for a reader who has every chunk.
    pub fn footer(&self, id: QueryId) -> Option<Footer> {
        self.queries.get(&id).and_then(|query| query.footer.clone())
    }

    /// How many chunks a finished result has, once every boundary is fixed, or had before it was let go.
    pub fn total_chunks(&self, id: QueryId) -> Option<u64> {
        let held = self.results.get(id).ok().and_then(|result| result.total_chunks());
        held.or_else(|| self.queries.get(&id).and_then(|query| query.total_chunks))
    }

    /// The query as it was opened; once it has ended, without what was asked.
    pub fn spec(&self, id: QueryId) -> Result<Arc<QuerySpec>, Failure> {
        self.queries.get(&id).map(|query| Arc::clone(&query.spec)).ok_or_else(|| self.unknown(id))
    }

    /// Somebody has read all of a result that has ended well, and nobody will ask for any of it again.
    pub fn read_to_the_end(&mut self, id: QueryId) {
        let total_chunks = self.total_chunks(id);
        if let Some(query) = self.queries.get_mut(&id).filter(|query| query.footer.is_some()) {
            query.total_chunks = total_chunks;
            self.results.let_go(id);
        }
    }

    /// These chunks will not be asked for again.
    pub fn acknowledge(&mut self, id: QueryId, through: u64, now: Moment) {
        self.results.acknowledge_through(id, through, now);
    }

    /// The chunks that were asked for last are encoded, which cost so much, and can be read from now on.
    pub fn encoded(&mut self, id: QueryId, cost: Cost, now: Moment) {
        self.charge(id, cost, 0);
        self.results.made(id, now);
    }

    /// Somebody waits for this query.
    pub fn touch(&mut self, id: QueryId, now: Moment) {
        self.results.touch(id, now);
    }

    /// How far a query is.
    pub fn status(&self, id: QueryId) -> Result<QueryStatus, Failure> {
        let query = self.queries.get(&id).ok_or_else(|| self.unknown(id))?;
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

    /// Why a query failed, if it did.
    pub fn failure(&self, id: QueryId) -> Option<Failure> {
        self.queries.get(&id).and_then(|query| query.failure.clone())
    }

    /// The running query whose plan holds most memory at this node, and how much; none if no plan holds any.
    pub fn holds_most(&self) -> Option<(QueryId, usize)> {
        let held = self.held_by_plans().map(|(id, _, bytes)| (id, bytes));
        held.filter(|(_, bytes)| *bytes > 0).max_by_key(|(_, bytes)| *bytes)
    }

    /// Whether the plans of no other flow hold more than those of this one.
    pub fn is_flow_with_most(&self, flow: &Flow) -> bool {
        let mut by_flow: BTreeMap<&Flow, usize> = BTreeMap::new();
        self.held_by_plans().for_each(|(_, flow, bytes)| *by_flow.entry(flow).or_default() += bytes);
        let own = by_flow.get(flow).copied().unwrap_or(0);
        by_flow.values().all(|bytes| *bytes <= own)
    }

    /// Running queries, and what their plans hold at this node.
    fn held_by_plans(&self) -> impl Iterator<Item = (QueryId, &Flow, usize)> {
        let running = self.queries.iter().filter(|(_, query)| query.state == QueryState::Running);
        running.map(|(id, query)| (*id, &query.share.flow, query.meter.as_ref().map_or(0, |meter| meter.bytes_held())))
    }

    /// Follows a query's progress.
    pub fn changes(&self, id: QueryId) -> Option<watch::Receiver<()>> {
        self.queries.get(&id).map(|query| query.changed.subscribe())
    }

    /// Ends what waited or ran past its deadline and what nobody attends to; to be called a few times a second, from
    /// where no plan can be in the way.
    pub fn expire(&mut self, now: Moment) {
        self.charge_all_spent();
        self.charge_for_holding(now);
        for ExpiredQuery { id, why } in self.admission.expired(now) {
            let failure = match &why {
                Some(why) => {
                    self.refused += 1;
                    refusal(why)
                }
                None => {
                    let message = "the deadline came while the query waited in the queue";
                    Failure::new(Reason::Deadline, message)
                }
            };
            self.end(id, Err(failure), now);
        }
        let is_overdue = |query: &Query| query.state == QueryState::Running && now >= query.deadline;
        let overdue: Vec<(QueryId, Moment)> = self
            .queries
            .iter()
            .filter(|(_, query)| is_overdue(query))
            .map(|(id, query)| (*id, query.deadline))
            .collect();
        for (id, deadline) in overdue {
            if let Some(query) = self.queries.get(&id) {
                query.stop.set(StopReason::Deadline);
            }
            if now >= deadline + OVERDUE_MAX {
                let message = "the query's time was over before it ended";
                self.end(id, Err(Failure::new(Reason::Deadline, message)), now);
            }
        }
        for (id, why) in self.results.expire(now) {
            match why {
                Why::Idle => {
                    let message = "nobody attended to the query: abandoned";
                    self.end(id, Err(Failure::new(Reason::Unattended, message)), now);
                }
                Why::Ttl => {}
            }
            self.forget(id);
        }
    }

    fn forget(&mut self, id: QueryId) {
        self.queries.remove(&id);
        if let Some(position) = self.ended.iter().position(|ended| *ended == id) {
            self.ended.remove(position);
        }
    }

    /// Ends everything; the node stops.
    pub fn end_all(&mut self, why: &str, now: Moment) {
        let running: Vec<QueryId> =
            self.queries.iter().filter(|(_, query)| !query.state.has_ended()).map(|(id, _)| *id).collect();
        for id in running {
            self.end(id, Err(Failure::new(Reason::Draining, why)), now);
        }
    }

    /// How many queries run, and how many wait.
    pub fn load(&self) -> (usize, usize) {
        self.admission.load()
    }

    /// Admission's figures.
    pub fn admission(&self) -> AdmissionCounters {
        self.admission.counters()
    }

    /// The store's figures.
    pub fn results(&self) -> StoreCounters {
        self.results.counters()
    }

    /// Queries let in, and refused, since the start.
    pub fn totals(&self) -> (u64, u64) {
        (self.admitted, self.refused)
    }

    fn notify(&self, id: QueryId) {
        if let Some(query) = self.queries.get(&id) {
            query.changed.send_replace(());
        }
    }

    fn unknown(&self, id: QueryId) -> Failure {
        gone(id, self.results.get(id).err().unwrap_or(GoneReason::Unknown))
    }
}

fn gone(id: QueryId, why: GoneReason) -> Failure {
    Failure::new(why.reason(), format!("the result of query {id} is not here: {why}"))
}

fn out_of_room(error: &StoreError) -> Failure {
    match error {
        StoreError::OverBudget { .. } => Failure::new(Reason::ResultBytes, error.to_string()),
        StoreError::Gone(_) => Failure::new(Reason::Cancelled, error.to_string()),
        StoreError::NotAccepted(_) => Failure::new(Reason::ResultState, error.to_string()),
    }
}

fn refusal(refused: &Refusal) -> Failure {
    let reason = match refused {
        Refusal::QueueFull { .. } => Reason::QueueFull,
        Refusal::Displaced { .. } => Reason::Displaced,
        Refusal::DeadlineCannotBeMet { .. } | Refusal::TooLate { .. } => Reason::DeadlineCannotBeMet,
    };
    Failure { retry_after: Some(refused.retry_after()), ..Failure::new(reason, refused.to_string()) }
}

#[cfg(test)]
mod tests;
