use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use arrow::datatypes::DataType;
use datafusion::common::{ScalarValue, ToDFSchema};
use datafusion::logical_expr::{Operator, binary_expr, cast};
use datafusion::prelude::{SessionContext, col, lit};
use futures::{FutureExt, StreamExt};
use overlay_core::api::query_id::QueryId;
use overlay_core::moment::Moment;
use overlay_core::{DateRange, NodeId};
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_ingest::run::{RunOptions, run};
use overlay_ingest::{Dataset, parse_date, progress};
use overlay_scheduler::cancellation::{CancelReason, CancelToken};
use overlay_scheduler::executor::{InlinePool, Job, ScanPool};
use overlay_scheduler::share::{Flow, Share};
use overlay_storage::{Layout, PartitionDir};
use tempfile::TempDir;

use super::super::{JOBS_PER_THREAD, Output, PART_BYTES_MAX, RowBudget, plan_slice};
use super::*;
use crate::message::ScanPath;
use crate::scan::evaluation::RowCost;
use crate::scan::predicate::ZoneFilter;

type ScanTargets = Vec<ScanTarget>;

/// Returns five partitions of a few zones each.
fn small_partitions() -> Vec<Arc<MemoryPartition>> {
    partitions_with_zone_rows(100)
}

fn generate_dataset(dir: &TempDir) -> Dataset {
    let root = dir.path().join("set");
    generate(&root, &GenerateOptions { days: 5, sites: 4, ..GenerateOptions::default() }).unwrap();
    Dataset::open(&root).unwrap()
}

fn partitions_with_zone_rows(zone_rows: usize) -> Vec<Arc<MemoryPartition>> {
    let dir = tempfile::tempdir().unwrap();
    let dataset = generate_dataset(&dir);
    let partition = |date| parse_date(&dataset, date, Layout { zone_rows }).unwrap().partition;
    dataset.dates(DateRange::ALL).map(|date| Arc::new(MemoryPartition::new(&partition(date)))).collect()
}

/// Writes the generated dataset to a Parquet cache and returns all its partitions.
fn partitions_on_disk(dir: &TempDir, zone_rows: usize) -> ScanTargets {
    let dataset = generate_dataset(dir);
    let path = dir.path().join("cache");
    let options = RunOptions { cache: path.clone(), range: DateRange::ALL, layout: Layout { zone_rows }, force: false };
    run(&dataset, &options, &progress::NoProgress).unwrap();
    let cache = Arc::new(PartitionDir::open(&path).unwrap());
    let on_disk = |id| PartitionStorage::OnDisk(Arc::new(PartitionOnDisk::new(&cache, id).unwrap()));
    cache.manifest().partitions.iter().map(|entry| (entry.id, on_disk(entry.id), None)).collect()
}

/// Returns a scan with no predicate and the given projection.
fn scan_jobs(projection: Vec<usize>, cancel: CancelToken) -> Arc<ScanJobs> {
    let schema = overlay_core::observations::table();
    Arc::new(ScanJobs {
        node: NodeId::from("a"),
        pool: Arc::new(InlinePool),
        share: Share { flow: Flow(None), client: 0, query: QueryId(1), weight: 0 },
        work_clock: Arc::new(|| Moment::START),
        filter: Arc::new(ZoneFilter::new(None, projection, &schema, ScanPath::Any).unwrap()),
        stage: None,
        summary_scan: None,
        needs_only_latest: false,
        needed_ranges: None,
        row_budget: Arc::new(RowBudget::new(None)),
        copy_budget: Default::default(),
        row_cost: RowCost::default(),
        cancel_token: cancel,
        output: Output::Packed,
        part_bytes_max: PART_BYTES_MAX,
    })
}

fn targets(partitions: &[Arc<MemoryPartition>], zones: impl Fn(usize) -> Option<Vec<u32>>) -> ScanTargets {
    let to_target = |(index, partition): (usize, &Arc<MemoryPartition>)| {
        (partition.id, PartitionStorage::InMemory(Arc::clone(partition)), zones(index))
    };
    partitions.iter().enumerate().map(to_target).collect()
}

/// Returns, for each task, its zones to scan and its number of resolved outcomes.
fn summarize(tasks: Tasks) -> Vec<(Vec<(PartitionId, u32)>, usize)> {
    let summary = |task| match task {
        Task::Zones(zones) => {
            (zones.pending.iter().map(|pending| (pending.requested, pending.zone)).collect(), zones.resolved.len())
        }
        Task::Read(_) | Task::Summaries(_) => panic!("all partitions are in memory"),
    };
    tasks.map(summary).collect()
}

#[test]
fn scans_each_zone_once_in_equal_jobs() {
    let partitions = small_partitions();
    assert!(partitions.iter().all(|partition| partition.zones.len() > 1), "each partition has several zones");
    for is_sparse in [false, true] {
        // Either all zones of every partition, or the last zone of every second partition.
        let zones = |index: usize| {
            is_sparse.then(|| Vec::from_iter(index.is_multiple_of(2).then(|| partitions[index].zones.len() as u32 - 1)))
        };
        let actual = summarize(Tasks::new(&scan_jobs(vec![0, 4], CancelToken::default()), targets(&partitions, zones)));
        let expected: Vec<(PartitionId, u32)> = partitions
            .iter()
            .enumerate()
            .flat_map(|(index, partition)| {
                let zone_ids = zones(index).unwrap_or_else(|| (0..partition.zones.len() as u32).collect());
                zone_ids.into_iter().map(|zone| (partition.id, zone))
            })
            .collect();
        // Returning every row weighs twice as much as comparing.
        let jobs = expected.chunks(ZONES_PER_JOB / 2).map(|zones| (zones.to_vec(), 0)).collect::<Vec<_>>();
        assert_eq!(actual, jobs);
    }
}

#[test]
fn reports_resolved_zones_in_one_task() {
    let partitions = small_partitions();
    // No column is projected, so the zone map provides the counts.
    assert_eq!(
        summarize(Tasks::new(&scan_jobs(vec![], CancelToken::default()), targets(&partitions, |_| None))),
        [(vec![], partitions.len())]
    );
    let cancel = CancelToken::default();
    cancel.cancel(CancelReason::Cancelled);
    let actual = summarize(Tasks::new(&scan_jobs(vec![0], cancel), targets(&partitions, |_| None)));
    assert_eq!(actual, [(vec![], partitions.len())], "each partition is reported as skipped");
    // A nonexistent zone fails without affecting the others.
    let actual = summarize(Tasks::new(
        &scan_jobs(vec![0], CancelToken::default()),
        targets(&partitions[..1], |_| Some(vec![0, 99])),
    ));
    assert_eq!(actual, [(vec![(partitions[0].id, 0)], 1)]);
}

#[test]
fn only_small_comparisons_run_inline() {
    let partition = small_partitions().swap_remove(0);
    let check = |filter_methods: Vec<FilterMethod>, expected: bool| {
        let pending_zone = |filter_method| PendingZone {
            requested: partition.id,
            partition: Arc::clone(&partition),
            zone: 0,
            chosen_rows: None,
            filter_method,
        };
        let pending = filter_methods.into_iter().map(pending_zone).collect();
        assert_eq!(Task::Zones(JobZones { resolved: Vec::new(), pending }).should_run_inline(), expected);
    };
    let compare = || FilterMethod::Compare(Default::default(), vec![0]);
    check(vec![compare()], true);
    check(vec![compare(), compare()], true);
    check(vec![compare(), compare(), compare()], false);
    check(vec![FilterMethod::TakeAll], false);
    check(vec![compare(), FilterMethod::Evaluate(Evaluation::new())], false);
}

#[test]
fn scans_only_the_rows_around_the_chosen_series() {
    let partitions = partitions_with_zone_rows(100);
    let schema = overlay_core::observations::table();
    let column = schema.arrow().index_of("full_aqs_id").unwrap();
    let sites = partitions[0].zones[0].rows.select(&[column], None).unwrap();
    let site = ScalarValue::try_from_array(sites.column(0), 0).unwrap();
    // A second conjunct keeps the predicate from being compared directly.
    let condition =
        col("full_aqs_id").in_list(vec![lit(site); 4], false).and((col("concentration") + lit(1.0)).gt(lit(-1e9)));
    let predicate = SessionContext::new()
        .create_physical_expr(condition, &Arc::clone(schema.arrow()).to_dfschema().unwrap())
        .unwrap();
    // Returns whether fewer rows are filtered than the zones have, and the number of matches.
    let scan = |path: ScanPath| {
        let filter = ZoneFilter::new(Some(Arc::clone(&predicate)), vec![column], &schema, path).unwrap();
        let base = Arc::into_inner(scan_jobs(vec![column], CancelToken::default())).expect("the Arc is not shared");
        let jobs = ScanJobs { filter: Arc::new(filter), output: Output::Batches, ..base };
        let mut zones = JobZones::default();
        partitions.iter().for_each(|partition| jobs.plan_partition(partition.id, partition, None, &mut zones));
        let filtered: usize = zones.pending.iter().map(|pending| pending.rows().len()).sum();
        let stored: usize = zones.pending.iter().map(|pending| pending.stored_zone().rows.len()).sum();
        let matching: usize = zones.pending.iter().map(|pending| jobs.matches(pending).unwrap().rows).sum();
        (filtered < stored, matching)
    };
    let (is_narrowed, expected) = scan(ScanPath::Reference);
    assert!(!is_narrowed && expected > 0, "{expected} rows");
    assert_eq!(scan(ScanPath::Any), (true, expected));
}

#[test]
fn interleaved_partitions_keep_their_place_among_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let dataset = generate_dataset(&dir);
    let parse = |date| parse_date(&dataset, date, Layout::default()).unwrap().partition;
    let mut parsed: Vec<_> = dataset.dates(DateRange::ALL).take(4).map(parse).collect();
    let separate = MemoryPartition::new(&parsed.pop().unwrap());
    let partitions: Vec<_> = MemoryPartition::new_all(parsed).into_iter().chain([separate]).map(Arc::new).collect();
    let base = Arc::into_inner(scan_jobs(vec![2, 12], CancelToken::default())).expect("the Arc is not shared");
    let outcomes = ScanJobs { output: Output::Stored, ..base }.run(targets(&partitions, |_| None));
    let results = outcomes.collect::<Vec<_>>().now_or_never().unwrap().into_iter().flat_map(|outcome| match outcome {
        ZoneOutcome::Completed(results, _) => results,
        _ => panic!("a zone was not scanned"),
    });
    let order: Vec<PartitionId> = results.map(|result| result.partition).collect();
    assert_eq!(order, Vec::from_iter(partitions.iter().map(|partition| partition.id)));
}

/// A pool that never runs a job.
struct StalledPool;

impl ScanPool for StalledPool {
    fn spawn(&self, _: &Share, _: Job) {}

    fn resume(&self, _: &Share, _: Job) {}

    fn threads(&self) -> usize {
        1
    }
}

/// A pool that queues jobs until the test runs them.
struct ManualPool {
    threads: usize,
    jobs: Mutex<VecDeque<Job>>,
}

impl ScanPool for ManualPool {
    fn spawn(&self, _: &Share, job: Job) {
        self.jobs.lock().unwrap().push_back(job);
    }

    fn resume(&self, _: &Share, rest: Job) {
        self.jobs.lock().unwrap().push_front(rest);
    }

    fn threads(&self) -> usize {
        self.threads
    }
}

#[test]
fn limits_jobs_in_flight_for_unread_scan() {
    let partitions = partitions_with_zone_rows(5);
    for threads in [1, 2] {
        let pool = Arc::new(ManualPool { threads, jobs: Mutex::default() });
        let base = Arc::into_inner(scan_jobs(vec![0, 4], CancelToken::default())).expect("the Arc is not shared");
        let jobs = ScanJobs { pool: Arc::clone(&pool) as Arc<dyn ScanPool>, ..base };
        let mut outcomes = Box::pin(jobs.run(targets(&partitions, |_| None)));
        let queued_jobs = || pool.jobs.lock().unwrap().len();
        assert!(outcomes.next().now_or_never().is_none());
        assert_eq!(queued_jobs(), threads * JOBS_PER_THREAD);
        // Each consumed job is replaced by a new one.
        let queued = pool.jobs.lock().unwrap().drain(..3).collect::<Vec<_>>();
        queued.into_iter().for_each(|job| job());
        let outcome_count = std::iter::from_fn(|| outcomes.next().now_or_never()).count();
        assert!(outcome_count >= 3, "{outcome_count} outcomes");
        assert_eq!(queued_jobs(), threads * JOBS_PER_THREAD);
    }
}

#[test]
fn tiny_scan_bypasses_pool() {
    let partitions = small_partitions();
    let schema = overlay_core::observations::table();
    let expr = datafusion::prelude::col("concentration").gt_eq(datafusion::prelude::lit(5.0));
    let predicate =
        SessionContext::new().create_physical_expr(expr, &Arc::clone(schema.arrow()).to_dfschema().unwrap()).unwrap();
    let matching_rows = |count: usize| {
        let base = Arc::into_inner(scan_jobs(vec![0, 4], CancelToken::default())).expect("the Arc is not shared");
        let filter = ZoneFilter::new(Some(Arc::clone(&predicate)), vec![0, 4], &schema, ScanPath::Any).unwrap();
        let jobs = ScanJobs { pool: Arc::new(StalledPool), filter: Arc::new(filter), ..base };
        let is_undecided = |partition: &MemoryPartition, zone: u32| {
            let terms = jobs.filter.resolve(&partition.index).expect("the predicate is a range predicate");
            matches!(terms.verdict(zone as usize), Verdict::Undecided(_))
        };
        // Pick the first `count` undecided zones, from any partition.
        let all_zones = partitions
            .iter()
            .enumerate()
            .flat_map(|(index, partition)| (0..partition.zones.len()).map(move |zone| (index, zone)));
        let undecided = all_zones
            .filter(|(index, zone)| is_undecided(&partitions[*index], *zone as u32))
            .take(count)
            .collect::<Vec<_>>();
        assert_eq!(undecided.len(), count, "there are enough partly matching zones");
        let zones_of = |index| {
            undecided
                .iter()
                .filter(|(partition_index, _)| *partition_index == index)
                .map(|(_, zone)| *zone as u32)
                .collect()
        };
        futures::executor::block_on_stream(Box::pin(jobs.run(targets(&partitions, |index| Some(zones_of(index))))))
            .map(|outcome| match outcome {
                ZoneOutcome::Completed(results, _) => results.iter().map(|result| result.rows).sum::<u64>(),
                ZoneOutcome::Failed(..) | ZoneOutcome::QueryFailed(..) | ZoneOutcome::Skipped(_) => 0,
            })
            .sum::<u64>()
    };
    assert!(matching_rows(1) > 0 && matching_rows(2) > matching_rows(1));
    assert_eq!(matching_rows(3), 0, "three zones must wait for the pool");
}

#[test]
fn small_scan_runs_in_the_time_slice_of_its_plan() {
    let partitions = partitions_with_zone_rows(5);
    // Returns the results of the first `count` zones. The pool drops every job.
    let scan = |count: usize| {
        let base = Arc::into_inner(scan_jobs(vec![0, 4], CancelToken::default())).expect("the Arc is not shared");
        let millis = AtomicU64::new(0);
        let clock = move || Moment::after(Duration::from_millis(millis.fetch_add(1, Ordering::Relaxed)));
        let jobs =
            ScanJobs { pool: Arc::new(StalledPool), work_clock: Arc::new(clock), output: Output::Batches, ..base };
        let zones_of = |index: usize| {
            let before: usize = partitions[..index].iter().map(|partition| partition.zones.len()).sum();
            Some(Vec::from_iter(0..to_u32(count.saturating_sub(before).min(partitions[index].zones.len()))))
        };
        let mut results = Vec::new();
        for outcome in futures::executor::block_on_stream(Box::pin(jobs.run(targets(&partitions, zones_of)))) {
            if let ZoneOutcome::Completed(completed, _) = outcome {
                results.extend(completed);
            }
        }
        results
    };
    assert!(scan(SMALL_SCAN_ZONES_MAX).is_empty(), "without a time slice, the scan waits for the pool");

    plan_slice::begin();
    assert!(scan(SMALL_SCAN_ZONES_MAX + 1).is_empty());
    let results = scan(SMALL_SCAN_ZONES_MAX);
    assert_eq!(results.len(), SMALL_SCAN_ZONES_MAX);
    let reported: Duration = results.iter().map(|result| result.cpu).sum();
    assert!(reported > Duration::ZERO);
    assert_eq!(plan_slice::end(), reported);
    assert!(!plan_slice::is_active());
}

/// A pool that runs each job immediately and counts how often jobs yield.
#[derive(Default)]
struct YieldCountingPool(AtomicUsize);

impl ScanPool for YieldCountingPool {
    fn spawn(&self, _: &Share, job: Job) {
        job();
    }

    fn resume(&self, _: &Share, rest: Job) {
        self.0.fetch_add(1, Ordering::Relaxed);
        rest();
    }

    fn threads(&self) -> usize {
        1
    }
}

#[test]
fn slow_evaluation_yields_between_time_slices() {
    let dir = tempfile::tempdir().unwrap();
    let in_memory = targets(&partitions_with_zone_rows(1000), |_| None);
    let on_disk = partitions_on_disk(&dir, 1000);
    let schema = overlay_core::observations::table();
    // Arithmetic is cheap enough to be evaluated for a whole zone at once.
    let text = cast(col("concentration"), DataType::Utf8);
    let condition = binary_expr(text, Operator::RegexMatch, lit("^1"));
    let predicate = SessionContext::new()
        .create_physical_expr(condition, &Arc::clone(schema.arrow()).to_dfschema().unwrap())
        .unwrap();
    // The clock advances by `step` milliseconds on each read. A step of 0 freezes it.
    let scan = |partitions: &ScanTargets, step: u64| {
        let filter = ZoneFilter::new(Some(Arc::clone(&predicate)), vec![0], &schema, ScanPath::Any).unwrap();
        let pool = Arc::new(YieldCountingPool::default());
        let clock_reads = AtomicU64::new(0);
        let jobs = ScanJobs {
            pool: Arc::clone(&pool) as Arc<dyn ScanPool>,
            filter: Arc::new(filter),
            work_clock: Arc::new(move || {
                Moment::after(Duration::from_millis(step * clock_reads.fetch_add(1, Ordering::Relaxed)))
            }),
            ..Arc::into_inner(scan_jobs(vec![0], CancelToken::default())).expect("the Arc is not shared")
        };
        let outcomes = futures::executor::block_on_stream(Box::pin(jobs.run(partitions.clone())));
        let results = outcomes.flat_map(|outcome| match outcome {
            ZoneOutcome::Completed(results, _) => results,
            ZoneOutcome::Failed(..) | ZoneOutcome::QueryFailed(..) | ZoneOutcome::Skipped(_) => Vec::new(),
        });
        let mut zone_rows: Vec<_> = results.map(|result| (result.partition, result.zone, result.rows)).collect();
        zone_rows.sort_unstable();
        (zone_rows, pool.0.load(Ordering::Relaxed))
    };
    let (expected, baseline_pauses) = scan(&in_memory, 0);
    assert!(baseline_pauses == 0 && expected.iter().any(|(_, _, rows)| *rows > 0), "{baseline_pauses} pauses");
    for (partitions, step) in [(&in_memory, 5), (&on_disk, 0), (&on_disk, 5)] {
        let (actual, pauses) = scan(partitions, step);
        assert_eq!(actual, expected);
        assert!(if step == 0 { pauses == 0 } else { pauses >= partitions.len() }, "{pauses} pauses");
    }
}
