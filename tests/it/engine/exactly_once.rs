//! Tests exactly-once delivery on random graphs with cycles, replicas and failing links.
//!
//! Either each row of each partition appears in the result exactly once, or the reader reports the missing partitions
//! after trying every path that the retry rules allow. The tests use no sockets, threads or clocks, so a seed
//! determines the entire history. `OVERLAY_SEED=n` replays one seed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{DataType, Field, Int64Type, Schema};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{Column, binary, lit};
use fastrand::Rng;
use futures::StreamExt;
use overlay_cluster::routing::assignment::{FailedPaths, assign};
use overlay_cluster::routing::cost::ScanSize;
use overlay_core::api::query_id::QueryId;
use overlay_core::{NodeInstance, PartitionId};
use overlay_engine::aggregation::merge::{FinalAggregate, GroupMerger};
use overlay_engine::aggregation::{PartialAggregate, PartialState, StateKind, WireExpression};
use overlay_engine::exchange::coverage::PartitionOutcome;
use overlay_engine::exchange::leaf_reader::{LeafReader, LeafRows, ReadError};
use overlay_engine::message::{PartialStage, ScanMessage, ScanRequest};
use overlay_engine::scan::Output;
use overlay_planner::session::Planner;
use overlay_scheduler::cancellation::CancelToken;

use crate::support::cluster::WAIT_TIMEOUT;
use crate::support::random_cluster::{FaultMode, HOUR, SimulatedCluster, generate_cluster, row_scan, row_table};
use crate::support::scan_faults::{Fault, decode_rows};

const SEEDS: u64 = 600;

fn values(batch: &RecordBatch) -> Vec<i64> {
    batch.column(0).as_primitive::<Int64Type>().values().to_vec()
}

fn sorted(rows: impl IntoIterator<Item = i64>) -> Vec<i64> {
    let mut rows: Vec<i64> = rows.into_iter().collect();
    rows.sort_unstable();
    rows
}

fn is_unique(sorted: &[i64]) -> bool {
    sorted.windows(2).all(|pair| pair[0] < pair[1])
}

/// The outcome of one seed, counted to check that the seeds cover every case.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Clone, Copy)]
enum SeedOutcome {
    Complete,
    Limited,
    Missing,
    Partial,
    DuplicateDetected,
}

async fn check_seed(seed: u64, planner: &Planner) -> SeedOutcome {
    let (cluster, _relays) = generate_cluster(seed, planner, FaultMode::Random);
    let mut random = Rng::with_seed(seed ^ 0x5eed);
    let all_rows = sorted(cluster.rows.values().flatten().copied());
    let limit = (random.u8(0..4) == 0).then(|| random.u64(0..all_rows.len() as u64 + 20));
    let allow_partial = random.u8(0..3) == 0;
    let context = cluster.context(allow_partial);
    let mut reader = LeafReader::new(Arc::clone(&context), cluster.leaf(limit));
    let mut rows = Vec::new();
    let mut error = None;
    while let Some(batch) = reader.next().await {
        match batch {
            Ok(block) => rows.extend(values(&block.into_batch().expect("the batch decodes"))),
            Err(read_error) => error = Some(read_error),
        }
    }
    let rows = sorted(rows);
    assert!(is_unique(&rows), "a row was delivered twice");
    let faults = cluster.traffic.faults.lock().unwrap().clone();
    let unknown_rows: Vec<&i64> = rows.iter().filter(|row| all_rows.binary_search(row).is_err()).collect();
    assert!(unknown_rows.is_empty(), "received rows that do not exist: {unknown_rows:?}; limit {limit:?}, {faults:?}");
    match error {
        Some(ReadError::Missing(gaps)) => {
            assert!(!allow_partial, "a gap must not be an error if partial results are allowed");
            gaps.iter().for_each(|unread| cluster.assert_all_paths_tried(&unread.id, limit));
            SeedOutcome::Missing
        }
        Some(ReadError::Violation(violation)) => {
            assert!(
                faults.contains("duplicate"),
                "a violation was reported although no duplicate was sent: {violation}"
            );
            SeedOutcome::DuplicateDetected
        }
        Some(error) => panic!("{error}"),
        None => {
            let leaves = context.coverage.leaves();
            let outcomes = &leaves[&0].outcomes;
            assert_eq!(outcomes.len(), cluster.rows.len(), "every partition has an outcome");
            let missing: Vec<PartitionId> = outcomes
                .iter()
                .filter(|(_, outcome)| matches!(outcome, PartitionOutcome::Missing(_)))
                .map(|(id, _)| *id)
                .collect();
            let limit_reached = limit.is_some_and(|limit| rows.len() as u64 >= limit);
            if missing.is_empty() {
                let expected = limit.map_or(all_rows.len(), |limit| all_rows.len().min(limit as usize));
                assert_eq!(
                    rows.len(),
                    expected,
                    "row count of a complete result, with limit {limit:?} and {} rows",
                    all_rows.len()
                );
                return if limit_reached { SeedOutcome::Limited } else { SeedOutcome::Complete };
            }
            assert!(allow_partial && !limit_reached, "a gap was silently ignored");
            missing.iter().for_each(|id| cluster.assert_all_paths_tried(id, limit));
            let available_rows = cluster.rows.iter().filter(|(id, _)| !missing.contains(id)).flat_map(|(_, rows)| rows);
            assert_eq!(
                rows,
                sorted(available_rows.copied()),
                "the result has exactly the rows of the partitions that are not missing"
            );
            SeedOutcome::Partial
        }
    }
}

fn seeds() -> impl Iterator<Item = u64> {
    let replay_seed: Option<u64> =
        std::env::var("OVERLAY_SEED").ok().map(|seed| seed.parse().expect("OVERLAY_SEED is a number"));
    (0..SEEDS).filter(move |_| replay_seed.is_none()).chain(replay_seed)
}

fn planner() -> Planner {
    Planner::new(1 << 20, 1, Default::default()).expect("the planner can be created")
}

/// A guard that prints the seed if the test panics.
struct SeedGuard(u64);

impl Drop for SeedGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("replay with OVERLAY_SEED={}", self.0);
        }
    }
}

#[tokio::test]
#[ignore = "long"]
async fn every_row_arrives_once_or_its_partition_is_reported_missing() {
    let planner = planner();
    let mut outcomes: BTreeMap<SeedOutcome, usize> = BTreeMap::new();
    for seed in seeds() {
        let _guard = SeedGuard(seed);
        *outcomes.entry(check_seed(seed, &planner).await).or_default() += 1;
    }
    // The test is only meaningful if the seeds produce every kind of outcome.
    let is_replay = std::env::var("OVERLAY_SEED").is_ok();
    assert!(is_replay || (outcomes.len() == 5 && outcomes.values().all(|count| *count >= 10)), "{outcomes:?}");
    println!("{outcomes:?}");
}

#[tokio::test]
#[ignore = "long"]
async fn result_is_complete_without_faults() {
    let planner = planner();
    for seed in seeds() {
        let _guard = SeedGuard(seed);
        let (cluster, _relays) = generate_cluster(seed, &planner, FaultMode::Random);
        let has_faults =
            |cluster: &SimulatedCluster| cluster.traffic.faults.lock().unwrap().iter().any(|fault| *fault != "none");
        let mut reader = LeafReader::new(cluster.context(false), cluster.leaf(None));
        let mut rows = Vec::new();
        let mut failed = false;
        while let Some(batch) = reader.next().await {
            match batch {
                Ok(block) => rows.extend(values(&block.into_batch().expect("the batch decodes"))),
                Err(_) => failed = true,
            }
        }
        if !has_faults(&cluster) && cluster.false_claims.is_empty() {
            assert!(!failed);
            assert_eq!(sorted(rows), sorted(cluster.rows.values().flatten().copied()));
        }
    }
}

/// Concatenates zones and retries failed partitions, without the real reader's validation and deduplication. It shows
/// that the injected faults matter.
async fn read_naively(cluster: &SimulatedCluster) -> Vec<i64> {
    let mut rows = Vec::new();
    let mut pending: Vec<PartitionId> = cluster.rows.keys().copied().collect();
    let mut failed_paths = FailedPaths::default();
    for attempt in 0..3 {
        let assignment =
            assign(&cluster.snapshot, &pending, &*cluster.forwarding, true, 1, &failed_paths, ScanSize::default());
        failed_paths.record(&assignment.orders);
        let request = ScanRequest {
            query: QueryId(1),
            attempt,
            team: None,
            client: 1,
            weight: 1,
            time_left: HOUR,
            hops: Vec::new(),
            leader: NodeInstance { id: cluster.reader.clone(), incarnation: 1 },
            orders: assignment.orders,
            zones: BTreeMap::new(),
            branch_concurrency: 9,
            scan: Arc::new(row_scan()),
            limit: None,
        };
        let schema = row_table()
            .arrow()
            .project(&request.scan.projection)
            .expect("the projection is within the table's columns");
        let schema = Arc::new(schema);
        let mut messages = cluster.relays[&cluster.reader].run(request, CancelToken::default(), Output::ForPeer);
        pending.clear();
        while let Some(message) = messages.next().await {
            match message {
                ScanMessage::Zones(results) => {
                    rows.extend(
                        results.iter().flat_map(|result| decode_rows(result, &schema)).flat_map(|b| values(&b)),
                    );
                }
                ScanMessage::Failed(failure) => pending.extend(failure.partitions),
                ScanMessage::Done { .. } => {}
            }
        }
        if pending.is_empty() {
            break;
        }
    }
    sorted(rows)
}

#[tokio::test]
async fn naive_reader_duplicates_and_loses_rows() {
    let planner = planner();
    let mut duplicated = 0;
    let mut lost = 0;
    for seed in 0..SEEDS / 4 {
        let (cluster, _relays) = generate_cluster(seed, &planner, FaultMode::Random);
        let rows = read_naively(&cluster).await;
        let all_rows = sorted(cluster.rows.values().flatten().copied());
        duplicated += usize::from(!is_unique(&rows));
        lost += usize::from(all_rows.iter().any(|row| rows.binary_search(row).is_err()));
    }
    assert!(duplicated > 0 && lost > 0, "duplicated {duplicated}, lost {lost}");
}

/// With two replicas of every partition, cutting one redundant link in mid-stream loses no row. The naive reader
/// returns a wrong result for the same history.
#[tokio::test]
#[ignore = "long"]
async fn one_cut_link_loses_no_rows_with_two_replicas() {
    let planner = planner();
    let mut cut_runs = 0;
    let mut naive_wrong_runs = 0;
    for seed in seeds() {
        let _guard = SeedGuard(seed);
        let (cluster, _relays) = generate_cluster(seed, &planner, FaultMode::OneCut);
        let all_rows = sorted(cluster.rows.values().flatten().copied());
        let mut reader = LeafReader::new(cluster.context(false), cluster.leaf(None));
        let mut rows = Vec::new();
        while let Some(batch) = reader.next().await {
            rows.extend(values(&batch.expect("no partition is lost").into_batch().expect("the batch decodes")));
        }
        assert_eq!(sorted(rows), all_rows);
        cut_runs += u64::from(cluster.was_cut());
        let (cluster, _relays) = generate_cluster(seed, &planner, FaultMode::OneCut);
        naive_wrong_runs += u64::from(read_naively(&cluster).await != all_rows);
    }
    println!("{cut_runs} cut in mid-stream, {naive_wrong_runs} wrong with the naive reader");
    let is_replay = std::env::var("OVERLAY_SEED").is_ok();
    assert!(
        is_replay || (cut_runs > SEEDS / 3 && naive_wrong_runs > SEEDS / 10),
        "{cut_runs} cut, {naive_wrong_runs} wrong"
    );
}

#[tokio::test]
async fn persistently_corrupt_rows_are_not_retried_forever() {
    let planner = planner();
    let mut missing = 0;
    for seed in 0..60 {
        let _guard = SeedGuard(seed);
        let (cluster, _relays) = generate_cluster(seed, &planner, FaultMode::Always(Fault::CorruptAll));
        // The corrupt rows count toward the limit, so each hop skips its remaining zones and the reader has to retry.
        let mut reader = LeafReader::new(cluster.context(false), cluster.leaf(Some(5)));
        let drain = async {
            while let Some(batch) = reader.next().await {
                missing += usize::from(matches!(batch, Err(ReadError::Missing(_))));
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, drain).await.expect("the reader gives up in time");
    }
    assert!(missing > 0, "no seed lost any partition");
}

/// The count and sum of the row values, grouped by their last digit.
type Groups = BTreeMap<i64, (i64, i64)>;

/// Runs a partial aggregate whose states are merged along the route. Returns the groups and the missing partitions.
async fn run_grouping(
    cluster: &SimulatedCluster,
    planner: &Planner,
    allow_partial: bool,
) -> Result<(Groups, Vec<PartitionId>), ReadError> {
    let table_schema = &Arc::clone(row_table().arrow());
    let row: Arc<dyn PhysicalExpr> = Arc::new(Column::new("row", 0));
    let digit =
        binary(Arc::clone(&row), Operator::Modulo, lit(10_i64), table_schema).expect("the key expression is valid");
    let to_wire = |expr| WireExpression::new(expr).expect("the expression is serializable");
    let states = vec![
        PartialState { kind: StateKind::Count, arguments: Vec::new() },
        PartialState { kind: StateKind::Sum, arguments: vec![to_wire(&row)] },
    ];
    let aggregate = PartialAggregate { keys: vec![to_wire(&digit)], extra_keys: 0, states };
    let schema =
        aggregate.bind(&planner.functions(), table_schema).expect("scanning nodes accept the aggregate").schema;
    let mut merger = GroupMerger::new(&schema, 1, &[FinalAggregate::Count, FinalAggregate::IntegerSum]);
    let leaf = cluster.staged_leaf(PartialStage::Aggregate(aggregate), schema);
    let context = cluster.context(allow_partial);
    let mut reader = LeafReader::new(Arc::clone(&context), leaf);
    while let Some(states) = reader.next().await {
        merger.add(&states?.into_batch().expect("the batch decodes")).expect("the batch contains valid states");
    }
    let outcomes = context.coverage.leaves().remove(&0).expect("leaf 0 has a report").outcomes;
    let missing = outcomes.into_iter().filter(|(_, outcome)| matches!(outcome, PartitionOutcome::Missing(_)));
    let field = |name| Field::new(name, DataType::Int64, true);
    let totals = Arc::new(Schema::new(vec![field("digit"), field("rows"), field("sum")]));
    let groups = merger.rows(0..merger.len(), &totals).expect("the totals can be computed");
    let column = |index: usize| groups.column(index).as_primitive::<Int64Type>().values().to_vec();
    let totals = column(1).into_iter().zip(column(2));
    Ok((column(0).into_iter().zip(totals).collect(), missing.map(|(id, _)| id).collect()))
}

/// Computes the expected groups directly from the rows.
fn expected_groups<'a>(rows: impl Iterator<Item = &'a Vec<i64>>) -> Groups {
    let mut groups = Groups::new();
    for row in rows.flatten() {
        let (count, sum) = groups.entry(row % 10).or_default();
        (*count, *sum) = (*count + 1, *sum + row);
    }
    groups
}

#[tokio::test]
#[ignore = "long"]
async fn groups_count_every_row_once_wherever_they_are_merged() {
    let planner = planner();
    let mut complete = 0;
    let mut partial = 0;
    let mut rejected = 0;
    // The numbers of blocks and calls in runs without faults.
    let mut blocks = 0;
    let mut calls = 0;
    for seed in seeds() {
        let _guard = SeedGuard(seed);
        let (cluster, _relays) = generate_cluster(seed, &planner, FaultMode::Random);
        let outcome = run_grouping(&cluster, &planner, seed % 2 == 0).await;
        let faults = cluster.traffic.faults.lock().unwrap().clone();
        if faults.iter().all(|fault| *fault == "none") {
            blocks += cluster.traffic.blocks.load(Ordering::Relaxed);
            calls += cluster.traffic.calls.load(Ordering::Relaxed);
        }
        match outcome {
            Ok((groups, missing)) => {
                partial += usize::from(!missing.is_empty());
                complete += usize::from(missing.is_empty());
                let available_rows = cluster.rows.iter().filter(|(id, _)| !missing.contains(id)).map(|(_, rows)| rows);
                assert_eq!(groups, expected_groups(available_rows), "without {missing:?}; {faults:?}");
            }
            // A state is rejected entirely if it is a duplicate or overlaps zones that were already received.
            Err(ReadError::Missing(_) | ReadError::Violation(_)) => {
                assert!(
                    faults.iter().any(|fault| *fault != "none") || !cluster.false_claims.is_empty(),
                    "the query failed without an injected fault"
                );
                rejected += 1;
            }
            Err(error) => panic!("{error}"),
        }
    }
    let is_replay = std::env::var("OVERLAY_SEED").is_ok();
    println!("{complete} complete, {partial} partial, {rejected} rejected; {blocks} blocks in {calls} calls");
    assert!(is_replay || complete > 200 && partial > 10 && rejected > 10, "{complete}, {partial}, {rejected}");
    assert!(
        is_replay || blocks * 5 < calls * 6,
        "a neighbor should send one merged block for all nodes behind it: {blocks} blocks in {calls} calls"
    );
}

/// Decodes the rows of a reader that has not requested views.
trait IntoBatch {
    fn into_batch(self) -> Result<arrow::array::RecordBatch, arrow::error::ArrowError>;
}

impl IntoBatch for LeafRows {
    fn into_batch(self) -> Result<arrow::array::RecordBatch, arrow::error::ArrowError> {
        let LeafRows::Slice(rows) = self else { panic!("the reader returned a view") };
        rows.to_batch()
    }
}
