use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::api::request::QueryKind;
use overlay_core::api::response::CoverageSummary;
use overlay_delivery::store::StoreLimits;
use overlay_scheduler::admission::AdmissionLimits;
use overlay_scheduler::fairness::{self, Flow};
use overlay_scheduler::meter::Usage;

use super::*;

fn registry() -> QueryRegistry {
    let limits = AdmissionLimits { queue_capacity: 2, concurrent_max: 1, team_concurrent_max: 1, cores: 1 };
    let strategy = fairness::by_name("strict").expect("the strategy exists");
    let store = StoreLimits { bytes_max: 1 << 20, ttl: Duration::from_secs(300), idle: Duration::from_secs(30) };
    QueryRegistry::new(Admission::new(limits, strategy), ResultStore::new(store))
}

fn spec() -> QuerySpec {
    QuerySpec { encoding: "json", ..QuerySpec::new(QueryKind::Sql("SELECT 1".into())) }
}

fn params() -> ChunkingParams {
    let strategy = overlay_scheduler::chunking::by_name("fixed").expect("the strategy exists").into();
    let encoding = overlay_columnar::encoding::by_name("json").expect("the encoding exists").into();
    ChunkingParams { strategy, rows_estimate: 0, limit: None, chunk_size: 10, chunk_rows_max: 10, encoding }
}

fn share(query: QueryId) -> Share {
    Share { flow: Flow(None), client: 1, query, weight: 1 }
}

#[test]
fn work_is_billed_while_a_query_runs_and_when_it_is_cancelled() {
    let at = |ms| Moment::after(Duration::from_millis(ms));
    let mut registry = registry();
    let id = QueryId(1);
    registry.offer(id, spec(), share(id), at(60_000), at(0)).unwrap();
    assert_eq!(registry.start_next(at(0)), Some(id));
    let meter = Arc::new(Meter::default());
    registry.record_plan(id, 1000, Arc::clone(&meter), None);
    let charged = |registry: &QueryRegistry| registry.admission_counters().flows[&Flow(None)].cpu_charged;
    for (spent, expected) in [(500, 500), (0, 500), (250, 750)] {
        meter.add(Usage { cpu: Duration::from_millis(spent), ..Usage::default() });
        registry.expire(at(100));
        assert_eq!(charged(&registry), Duration::from_millis(expected), "costs are charged before any row is produced");
    }
    meter.add(Usage { cpu: Duration::from_millis(50), ..Usage::default() });
    registry.cancel(id, "on purpose", at(200)).unwrap();
    assert_eq!((charged(&registry), registry.load()), (Duration::from_millis(800), (0, 0)));
}

#[test]
fn reader_is_woken_only_when_the_first_chunk_is_ready() {
    let now = Moment::START;
    let mut registry = registry();
    let id = QueryId(1);
    let column: arrow::array::ArrayRef = Arc::new(arrow::array::Int64Array::from(vec![1; 5]));
    let rows = arrow::array::RecordBatch::try_from_iter([("n", column)]).unwrap();
    registry.offer(id, spec(), share(id), now + Duration::from_secs(60), now).unwrap();
    assert_eq!(registry.start_next(now), Some(id));
    registry.open_result(id, rows.schema(), params(), now).unwrap();
    let changes = registry.subscribe(id).unwrap();
    // A chunk has ten rows, and only a further row shows that it is not the last.
    for is_ready in [false, false, true] {
        registry.append_in_memory(id, rows.clone().into()).unwrap();
        assert_eq!(changes.has_changed().unwrap(), is_ready);
        assert_eq!(matches!(registry.next_chunks(id, 0, None, now), ChunkLookup::Ready(_)), is_ready);
    }
}

#[test]
fn unresponsive_query_is_ended_after_grace_period() {
    let at = |ms| Moment::after(Duration::from_millis(ms));
    let mut registry = registry();
    let first = QueryId(1);
    let second = QueryId(2);
    registry.offer(first, spec(), share(first), at(1000), at(0)).unwrap();
    registry.offer(second, spec(), share(second), at(9000), at(0)).unwrap();
    assert_eq!(registry.start_next(at(0)), Some(first));
    let (_, cancel_token, _) = registry.running_query(first).unwrap();
    for (now, state, reason) in [
        (999, QueryState::Running, None),
        (1000, QueryState::Running, Some(CancelReason::Deadline)),
        (1799, QueryState::Running, Some(CancelReason::Deadline)),
        (1800, QueryState::Expired, Some(CancelReason::Deadline)),
    ] {
        registry.expire(at(now));
        assert_eq!((registry.status(first).unwrap().state, cancel_token.reason()), (state, reason), "at {now} ms");
    }
    assert_eq!(registry.failure(first).unwrap().kind, FailureKind::DeadlineExceeded);
    assert_eq!(registry.start_next(at(2500)), Some(second), "its permit is free");
    // A later outcome from the query's task is ignored.
    registry.end(first, Err(Failure::new(Reason::Panic, "late")), at(9000));
    assert_eq!(registry.status(first).unwrap().state, QueryState::Expired);
}

/// However a query ends, before or after planning, its permit is released and no result remains or can be opened.
#[test]
fn ended_query_leaks_no_permit_or_result() {
    let at = |ms| Moment::after(Duration::from_millis(ms));
    let schema: SchemaRef = Arc::new(arrow::datatypes::Schema::empty());
    type EndQuery = fn(&mut QueryRegistry, QueryId);
    let ends: [(&str, EndQuery); 4] = [
        ("cancel", |registry, id| drop(registry.cancel(id, "on purpose", Moment::after(Duration::from_millis(10))))),
        ("failure", |registry, id| {
            let failure = Failure::new(Reason::MissingPartitions, "lost");
            registry.end(id, Err(failure), Moment::after(Duration::from_millis(10)));
        }),
        ("deadline", |registry, _| registry.expire(Moment::after(Duration::from_secs(70)))),
        ("drain", |registry, _| registry.end_all("A was shut down", Moment::after(Duration::from_millis(10)))),
    ];
    for (name, end) in ends {
        for is_planned in [false, true] {
            let mut registry = registry();
            let id = QueryId(1);
            registry.offer(id, spec(), share(id), at(60_000), at(0)).unwrap();
            assert_eq!(registry.start_next(at(0)), Some(id));
            if is_planned {
                registry.open_result(id, Arc::clone(&schema), params(), at(1)).unwrap();
            }
            end(&mut registry, id);
            assert_eq!(registry.load(), (0, 0), "{name}");
            assert_eq!(
                registry.spec(id).unwrap().kind,
                QueryKind::Sql(String::new()),
                "{name}: the statement must be cleared"
            );
            // The query's task has not noticed the end yet.
            assert!(registry.open_result(id, Arc::clone(&schema), params(), at(20)).is_err() || is_planned, "{name}");
            registry.end(id, Err(Failure::new(Reason::Cancelled, "late")), at(30));
            registry.expire(at(2_000_000));
            let counters = registry.result_counters();
            assert_eq!((counters.results, counters.bytes), (0, 0), "{name}, planned: {is_planned}");
        }
    }
}

/// Only the totals remain after a client has read a stream completely and will not return.
#[test]
fn fully_read_result_is_released() {
    let at = |ms| Moment::after(Duration::from_millis(ms));
    let mut registry = registry();
    let id = QueryId(1);
    registry.offer(id, spec(), share(id), at(60_000), at(0)).unwrap();
    assert_eq!(registry.start_next(at(0)), Some(id));
    registry.open_result(id, Arc::new(arrow::datatypes::Schema::empty()), params(), at(1)).unwrap();
    registry.release_result(id);
    assert_eq!(registry.result_counters().results, 1, "it has not ended");
    let zero = Duration::ZERO;
    let coverage = CoverageSummary::default();
    let state = QueryState::Ready;
    let work = Vec::new();
    let adopted_links = Vec::new();
    registry.end(
        id,
        Ok(Footer {
            id,
            state,
            rows: 0,
            elapsed: zero,
            queue_time: zero,
            planning_time: zero,
            is_cached: false,
            stale: None,
            work,
            adopted_links,
            retries: None,
            coverage,
        }),
        at(2),
    );
    assert!(matches!(registry.next_chunks(id, 0, None, at(3)), ChunkLookup::Ready(ready) if ready.footer.is_some()));
    // A second reader may also reach the end.
    for _ in 0..2 {
        registry.release_result(id);
    }
    assert_eq!((registry.result_counters().results, registry.result_counters().bytes), (0, 0));
    let status = registry.status(id).unwrap();
    assert_eq!((status.state, status.total_chunks, status.total_records), (QueryState::Ready, Some(1), Some(0)));
    assert!(
        matches!(registry.next_chunks(id, 0, None, at(4)), ChunkLookup::Failed(failure) if failure.kind == FailureKind::NotFound
        && failure.reason == Some(Reason::Acknowledged))
    );
}

/// A query dropped before its deadline because it cannot finish in time is rejected with a retry hint. One dropped at
/// its deadline has expired.
#[test]
fn queued_query_that_cannot_meet_deadline_is_rejected() {
    let at = |seconds| Moment::after(Duration::from_secs(seconds));
    let mut registry = registry();
    let ids = [1, 2, 3].map(QueryId);
    for (id, deadline) in [(ids[0], at(600)), (ids[1], at(19)), (ids[2], at(10))] {
        registry.offer(id, spec(), share(id), deadline, at(0)).unwrap();
    }
    assert_eq!(registry.start_next(at(0)), Some(ids[0]));
    registry.end(ids[0], Err(Failure::new(Reason::Panic, "after 10 s")), at(10));
    registry.expire(at(10));
    let outcome = |id| registry.failure(id).and_then(|failure| Some((failure.reason?, failure.retry_after.is_some())));
    let rejected = (Reason::DeadlineCannotBeMet, true);
    assert_eq!(outcome(ids[1]), Some(rejected), "9 s of 19 remain, and the previous query took 10 s");
    assert_eq!(outcome(ids[2]), Some((Reason::Deadline, false)));
    assert_eq!(registry.admission_totals(), (3, 1));
}

#[test]
fn finds_query_and_flow_using_most_memory() {
    let at = |ms| Moment::after(Duration::from_millis(ms));
    let limits = AdmissionLimits { queue_capacity: 9, concurrent_max: 9, team_concurrent_max: 9, cores: 9 };
    let results = ResultStore::new(StoreLimits {
        bytes_max: 1 << 20,
        ttl: Duration::from_millis(1),
        idle: Duration::from_millis(1),
    });
    let mut registry = QueryRegistry::new(Admission::new(limits, fairness::by_name("strict").unwrap()), results);
    let flows = ["green", "pink"].map(|team| Flow(Some(team.into())));
    assert_eq!(registry.largest_memory_user(), None);
    assert!(registry.uses_most_memory(&flows[0]), "no flow uses more");
    for (query, flow, bytes) in [(1, &flows[0], 50), (2, &flows[0], 40), (3, &flows[1], 70)] {
        let id = QueryId(query);
        registry.offer(id, spec(), Share { flow: flow.clone(), ..share(id) }, at(9000), at(0)).unwrap();
        assert_eq!(registry.start_next(at(0)), Some(id));
        let meter = Arc::new(Meter::default());
        registry.record_plan(id, 1000, Arc::clone(&meter), None);
        meter.record_allocation(bytes);
    }
    assert_eq!(registry.largest_memory_user(), Some((QueryId(3), 70)));
    assert_eq!(flows.each_ref().map(|flow| registry.uses_most_memory(flow)), [true, false]);
    registry.cancel(QueryId(3), "on purpose", at(1)).unwrap();
    assert_eq!(registry.largest_memory_user(), Some((QueryId(1), 50)), "ended queries do not count");
}
