//! Records how recent queries ran, for the console, `system.queries`, the metrics and the query log file.
//!
//! A record outlives the query's result. It is published under a prefix of the query's id, because the full id allows
//! any client to read or cancel the result.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use overlay_columnar::encoding::ChunkMeta;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::request::QueryKind;
use overlay_core::api::response::{Footer, QueryState};
use overlay_core::api::snapshot::{
    ChunkDetail, CoverageDetail, PlanOperator, QueryDetail, QuerySummary, ScanDetail, ScanOutcome,
};
use overlay_core::moment::Moment;
use overlay_engine::exchange::timeline::{GAPS_MAX, ScanFault, ScanSpan, Timeline};
use overlay_scheduler::share::Flow;

use crate::query_outcome::{Outcome, QueryTotals};

/// The number of ended queries that are retained. Admission bounds the number of active ones.
const ENDED_MAX: usize = 1000;
/// The maximum length of a recorded statement or error message.
pub const TEXT_BYTES_MAX: usize = 4096;
/// The number of chunks that are recorded per query.
const CHUNKS_MAX: usize = 200;

/// The records of all active queries and of the most recently ended ones.
#[derive(Default)]
pub struct QueryLog {
    /// Copied on write, so that readers can format records without holding the registry's lock.
    records: BTreeMap<QueryId, Arc<Record>>,
    /// The ended queries, oldest first.
    ended: VecDeque<QueryId>,
    totals: QueryTotals,
    subscriber: Option<SyncSender<EndedQuery>>,
}

/// A query that has just ended.
pub struct EndedQuery {
    pub record: Arc<Record>,
    pub outcome: Outcome,
    /// The reason code of its failure.
    pub reason: Option<&'static str>,
}

/// The current time, by the node's clock and as Unix time.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    pub moment: Moment,
    pub unix_time: Duration,
}

/// The history of one query.
#[derive(Clone)]
pub struct Record {
    pub id: QueryId,
    pub state: QueryState,
    statement: String,
    flow: Flow,
    submitted_at: Moment,
    started_at: Option<Moment>,
    ended_at: Option<Moment>,
    execution: Execution,
}

/// The parts of a record that are filled in as the query runs.
#[derive(Clone, Default)]
struct Execution {
    planning_time: Option<Duration>,
    plan: Vec<PlanOperator>,
    timeline: Option<Arc<Timeline>>,
    chunk_count: u64,
    chunks: Vec<ChunkDetail>,
    rows: u64,
    is_cached: bool,
    coverage: Option<CoverageDetail>,
    error: Option<String>,
}

impl QueryLog {
    /// Sends each query that ends from now on to `subscriber`, unless its channel is full.
    pub fn subscribe(&mut self, subscriber: SyncSender<EndedQuery>) {
        self.subscriber = Some(subscriber);
    }

    /// Returns the totals since the node started.
    pub fn totals(&self) -> QueryTotals {
        self.totals.clone()
    }

    /// Records that a query was queued.
    pub(crate) fn submit(&mut self, id: QueryId, kind: &QueryKind, flow: Flow, now: Moment) {
        self.records.insert(id, Arc::new(Record::new(id, kind, flow, now)));
    }

    /// Reports a query that failed before it was queued. Its record is not retained, so that a flood of such queries
    /// cannot displace the others.
    pub fn reject(&mut self, id: QueryId, kind: &QueryKind, flow: Flow, failure: &Failure, now: Moment) {
        let mut record = Record { state: QueryState::Failed, ended_at: Some(now), ..Record::new(id, kind, flow, now) };
        record.execution.error = Some(truncate(&failure.message, TEXT_BYTES_MAX));
        self.report(Arc::new(record), Some(failure), now);
    }

    /// Adds an ended query to the totals, and passes it to the subscriber.
    fn report(&mut self, record: Arc<Record>, failure: Option<&Failure>, now: Moment) {
        let outcome = Outcome::of(record.state, failure);
        self.totals.count(outcome);
        if failure.is_none() {
            self.totals.duration.record(now.since(record.submitted_at));
        }
        if let Some(subscriber) = &self.subscriber {
            let query = EndedQuery { record, outcome, reason: failure.map(Failure::reason_code) };
            self.totals.unlogged += u64::from(subscriber.try_send(query).is_err());
        }
    }

    /// Records that a query left the queue.
    pub(crate) fn start(&mut self, id: QueryId, now: Moment) {
        if let Some(record) = self.records.get_mut(&id).map(Arc::make_mut) {
            (record.state, record.started_at) = (QueryState::Running, Some(now));
            self.totals.queue_wait.record(now.since(record.submitted_at));
        }
    }

    /// Records a query's plan, and the timeline to which its scans will report.
    pub fn plan(&mut self, id: QueryId, plan: Vec<PlanOperator>, planning_time: Duration, timeline: Arc<Timeline>) {
        if let Some(Record { execution, .. }) = self.records.get_mut(&id).map(Arc::make_mut) {
            (execution.plan, execution.planning_time, execution.timeline) = (plan, Some(planning_time), Some(timeline));
        }
    }

    /// Records the chunks of one message. A chunk that is sent again is ignored.
    pub fn send(&mut self, id: QueryId, chunks: &[ChunkMeta], now: Moment) {
        let Some(Record { execution, submitted_at, .. }) = self.records.get_mut(&id).map(Arc::make_mut) else { return };
        for &ChunkMeta { index, rows, bytes, .. } in chunks {
            execution.chunk_count = execution.chunk_count.max(index + 1);
            if index < CHUNKS_MAX as u64
                && let Err(position) = execution.chunks.binary_search_by_key(&index, |chunk| chunk.index)
            {
                let sent_ms = millis(now.since(*submitted_at));
                execution.chunks.insert(position, ChunkDetail { index, rows, bytes, sent_ms });
            }
        }
    }

    /// Records the end of a query, and discards the oldest record if there are too many. Call once per query.
    pub(crate) fn end(
        &mut self,
        id: QueryId,
        state: QueryState,
        footer: Option<&Footer>,
        failure: Option<&Failure>,
        now: Moment,
    ) {
        let Some(shared) = self.records.get_mut(&id) else { return };
        let record = Arc::make_mut(shared);
        (record.state, record.ended_at) = (state, Some(now));
        let execution = &mut record.execution;
        execution.error = failure.map(|failure| truncate(&failure.message, TEXT_BYTES_MAX));
        if let Some(Footer { rows, is_cached, coverage, .. }) = footer {
            (execution.rows, execution.is_cached) = (*rows, *is_cached);
            execution.coverage = Some(CoverageDetail {
                partitions: coverage.partitions,
                answered: coverage.answered,
                pruned: coverage.pruned,
                not_needed: coverage.not_needed,
                missing: coverage.gaps.len() as u64,
                gaps: coverage.gaps.iter().take(GAPS_MAX).cloned().collect(),
            });
        } else {
            execution.coverage = execution.timeline.as_ref().and_then(|timeline| timeline.failed_read());
        }
        let record = Arc::clone(shared);
        self.report(record, failure, now);
        self.ended.push_back(id);
        if self.ended.len() > ENDED_MAX
            && let Some(oldest) = self.ended.pop_front()
        {
            self.records.remove(&oldest);
        }
    }

    /// Returns the retained query whose id has this [`QueryId::prefix`].
    pub fn find(&self, prefix: &str) -> Option<Arc<Record>> {
        let first: QueryId = format!("{prefix:0<32}").get(..32)?.parse().ok()?;
        self.records.range(first..).next().filter(|(id, _)| id.prefix() == prefix).map(|(_, record)| Arc::clone(record))
    }

    /// Returns up to `count` active and `count` ended queries, newest first. Running queries take precedence over
    /// queued ones.
    pub fn recent(&self, count: usize) -> Vec<Arc<Record>> {
        let mut records: Vec<_> = self.records.values().filter(|record| record.ended_at.is_none()).cloned().collect();
        records.sort_by_key(|record| (record.started_at.is_none(), record.submitted_at));
        records.truncate(count);
        records.extend(self.ended.iter().rev().take(count).filter_map(|id| self.records.get(id)).cloned());
        records.sort_by_key(|record| std::cmp::Reverse(record.submitted_at));
        records
    }

    /// Returns the flow and the latency of each retained query that has succeeded since `since`.
    pub fn latencies(&self, since: Moment) -> Vec<(Flow, Duration)> {
        let records = self.ended.iter().rev().filter_map(|id| self.records.get(id));
        let recent = records.map_while(|record| Some((record, record.ended_at.filter(|at| *at >= since)?)));
        let succeeded = recent.filter(|(record, _)| record.execution.error.is_none());
        succeeded.map(|(record, ended_at)| (record.flow.clone(), ended_at.since(record.submitted_at))).collect()
    }
}

impl Record {
    fn new(id: QueryId, kind: &QueryKind, flow: Flow, now: Moment) -> Record {
        let statement = match kind {
            QueryKind::Sql(sql) => truncate(sql, TEXT_BYTES_MAX),
            QueryKind::Range(filter) => truncate(&filter.to_string(), TEXT_BYTES_MAX),
        };
        let state = QueryState::Accepted;
        let execution = Execution::default();
        Record { id, state, statement, flow, submitted_at: now, started_at: None, ended_at: None, execution }
    }

    /// Returns everything that is recorded about the query.
    pub fn detail(&self, now: Now) -> QueryDetail {
        let execution = &self.execution;
        let spans = self.spans();
        let summary = self.summary(TEXT_BYTES_MAX, now);
        let scans = spans.into_iter().map(
            |ScanSpan { requested_at, updated_at, work, outcome, fault, replaced_by, .. }| ScanDetail {
                node: work.node,
                route: work.route,
                start_ms: millis(requested_at.since(self.submitted_at)),
                end_ms: millis(updated_at.since(self.submitted_at)),
                outcome,
                error: fault.map(|ScanFault { route, cause }| match route.last() {
                    Some(node) => format!("{node}: {cause}"),
                    None => cause,
                }),
                replaced_by,
                cpu_ms: millis(work.cpu),
                rows_scanned: work.rows_scanned,
                bytes_scanned: work.bytes_scanned,
                bytes_sent: work.bytes_sent,
            },
        );
        QueryDetail {
            summary,
            planning_ms: execution.planning_time.map(millis),
            scans: scans.collect(),
            chunk_count: execution.chunk_count,
            chunks: execution.chunks.clone(),
            coverage: execution.coverage.clone(),
            plan: execution.plan.clone(),
        }
    }

    /// Returns the scans. None outlasts the query, although its plan may be dropped later.
    fn spans(&self) -> Vec<ScanSpan> {
        let mut spans = self.execution.timeline.as_ref().map_or_else(Vec::new, |timeline| timeline.spans());
        let Some(ended_at) = self.ended_at else { return spans };
        for span in &mut spans {
            if span.outcome == ScanOutcome::Running {
                let is_expired = self.state == QueryState::Expired;
                span.outcome = if is_expired { ScanOutcome::TimedOut } else { ScanOutcome::Cancelled };
                span.updated_at = ended_at;
            }
            span.updated_at = span.updated_at.min(ended_at);
        }
        spans
    }

    /// Summarizes the query, with its statement and error truncated to `text_bytes`.
    pub fn summary(&self, text_bytes: usize, now: Now) -> QuerySummary {
        let spans = self.spans();
        let end = self.ended_at.unwrap_or(now.moment);
        let serving = spans
            .iter()
            .filter(|span| span.fault.is_none() && (span.has_responded || span.outcome == ScanOutcome::Running));
        let routes: BTreeSet<_> = serving.map(|span| &span.work.route).collect();
        let failed_routes: BTreeSet<_> = spans.iter().filter_map(|span| Some(&span.fault.as_ref()?.route)).collect();
        QuerySummary {
            id: self.id.prefix(),
            state: self.state,
            team: self.flow.to_string(),
            statement: truncate(&self.statement, text_bytes),
            submitted_ms: now.unix_time.saturating_sub(now.moment.since(self.submitted_at)).as_millis() as u64,
            queued_ms: millis(self.started_at.unwrap_or(end).since(self.submitted_at)),
            elapsed_ms: millis(end.since(self.submitted_at)),
            rows: self.execution.rows,
            rows_scanned: spans.iter().fold(0, |sum, span| sum.saturating_add(span.work.rows_scanned)),
            cached: self.execution.is_cached,
            routes: routes.into_iter().cloned().collect(),
            failed_routes: failed_routes.into_iter().cloned().collect(),
            shuffles: self.execution.timeline.as_ref().map_or_else(Vec::new, |timeline| timeline.shuffles()),
            error: self.execution.error.as_ref().map(|error| truncate(error, text_bytes)),
        }
    }
}

/// Converts to milliseconds, with a precision of one microsecond.
pub fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e3
}

/// Shortens `text` to at most `bytes_max` bytes, including an ellipsis.
fn truncate(text: &str, bytes_max: usize) -> String {
    match text.len() > bytes_max {
        true => format!("{}…", &text[..text.floor_char_boundary(bytes_max - '…'.len_utf8())]),
        false => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Now = Now { moment: Moment::START, unix_time: Duration::ZERO };

    fn submit(log: &mut QueryLog, number: u128, sql: &str) -> QueryId {
        let id = QueryId(number << 80 | 7);
        log.submit(id, &QueryKind::Sql(sql.to_owned()), Flow(None), Moment::START);
        id
    }

    #[test]
    fn discards_the_oldest_ended_query_but_no_active_one() {
        let mut log = QueryLog::default();
        let ids: Vec<QueryId> = (0..ENDED_MAX as u128 + 2).map(|number| submit(&mut log, number, "SELECT 1")).collect();
        ids[1..].iter().for_each(|id| log.end(*id, QueryState::Ready, None, None, Moment::START));
        let found: Vec<_> = ids[..3].iter().map(|id| log.find(&id.prefix()).map(|record| record.id)).collect();
        assert_eq!(found, [Some(ids[0]), None, Some(ids[2])]);
        assert_eq!(log.recent(usize::MAX).len(), ENDED_MAX + 1);
        assert_eq!(log.recent(5).len(), 6);
        for invalid in ["", "0", "é", &"é".repeat(31), &ids[0].to_string()] {
            assert!(log.find(invalid).is_none(), "{invalid}");
        }
    }

    #[test]
    fn truncates_statements_and_chunk_lists() {
        let mut log = QueryLog::default();
        let id = submit(&mut log, 1, &"é".repeat(TEXT_BYTES_MAX));
        let chunks: Vec<_> =
            (0..300).rev().map(|index| ChunkMeta { index, rows: 1, is_last: false, bytes: 8 }).collect();
        (0..2).for_each(|_| log.send(id, &chunks, Moment::START));
        let detail = log.find(&id.prefix()).unwrap().detail(NOW);
        assert!(detail.summary.statement.len() <= TEXT_BYTES_MAX && detail.summary.statement.ends_with("é…"));
        assert_eq!(detail.chunk_count, 300);
        assert!(detail.chunks.iter().map(|chunk| chunk.index).eq(0..CHUNKS_MAX as u64));
    }
}
