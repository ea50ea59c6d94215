use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use datafusion::common::ToDFSchema;
use datafusion::prelude::{SessionContext, col, lit};
use futures::{FutureExt, StreamExt};
use overlay_core::api::query_id::QueryId;
use overlay_core::api::request::RangeFilter;
use overlay_core::moment::Moment;
use overlay_core::{DateRange, NodeId};
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_ingest::run::{RunOptions, run};
use overlay_ingest::{Cache, Dataset, Layout, parse_date, progress};
use overlay_scheduler::cancellation::{Stop, StopReason};
use overlay_scheduler::executor::{InlinePool, Job, ScanPool};
use overlay_scheduler::share::{Flow, Share};
use tempfile::TempDir;

use super::super::{JOBS_PER_THREAD, Output, PART_BYTES_MAX, Remaining};
use super::*;
use crate::exchange::leaf_reader::PinnedPartition;
use crate::message::ScanPath;
use crate::scan::evaluation::RowCost;
use crate::scan::predicate::ZoneFilter;

type Wanted = Vec<(PartitionId, PartitionStorage, Option<Vec<u32>>)>;

/// Some days of few zones.
fn days() -> Vec<Arc<HeldPartition>> {
    days_in_zones_of(100)
}

fn data_set(folder: &TempDir) -> Dataset {
    let root = folder.path().join("set");
    generate(&root, &GenerateOptions { days: 5, sites: 4, ..GenerateOptions::default() }).unwrap();
    Dataset::open(&root).unwrap()
}

fn days_in_zones_of(zone_rows: usize) -> Vec<Arc<HeldPartition>> {
    let folder = tempfile::tempdir().unwrap();
    let dataset = data_set(&folder);
    let day = |date| parse_date(&dataset, date, Layout { zone_rows }).unwrap().partition;
    dataset.dates(DateRange::ALL).map(|date| Arc::new(HeldPartition::new(&day(date)))).collect()
}

/// The same days in the files of a cache, whole.
fn days_on_disk(folder: &TempDir, zone_rows: usize) -> Wanted {
    let (dataset, path) = (data_set(folder), folder.path().join("cache"));
    let options = RunOptions { cache: path.clone(), range: DateRange::ALL, layout: Layout { zone_rows }, force: false };
    run(&dataset, &options, &progress::Silent).unwrap();
    let cache = Arc::new(Cache::open(&path).unwrap());
    let on_disk = |id| PartitionStorage::OnDisk(Arc::new(PartitionOnDisk::new(&cache, id).unwrap()));
    cache.manifest().partitions.iter().map(|entry| (entry.id, on_disk(entry.id), None)).collect()
}

/// Every row, with these columns.
fn jobs(projection: Vec<usize>, stop: Stop) -> Arc<ScanJobs> {
    let schema = overlay_ingest::schema::observations();
    Arc::new(ScanJobs {
        me: NodeId::from("a"),
        pool: Arc::new(InlinePool),
        share: Share { flow: Flow(None), client: 0, query: QueryId(1), weight: 0 },
        work_clock: Arc::new(|| Moment::START),
        filter: Arc::new(ZoneFilter::new(None, projection, &schema, ScanPath::Any).unwrap()),
        stage: None,
        remaining: Arc::new(Remaining::new(None)),
        row_cost: RowCost::default(),
        stop,
        output: Output::Packed,
        part_bytes_max: PART_BYTES_MAX,
    })
}

fn wanted(days: &[Arc<HeldPartition>], zones: impl Fn(usize) -> Option<Vec<u32>>) -> Wanted {
    let each =
        |(day, held): (usize, &Arc<HeldPartition>)| (held.id, PartitionStorage::InMemory(Arc::clone(held)), zones(day));
    days.iter().enumerate().map(each).collect()
}

/// The zones of each job, and how many partitions it tells of.
fn read(tasks: Tasks) -> Vec<(Vec<(PartitionId, u32)>, usize)> {
    let read = |task| match task {
        Task::Zones(zones) => (zones.looks.iter().map(|look| (look.asked, look.zone)).collect(), zones.told.len()),
        Task::Read(_) => panic!("all of it is in memory"),
    };
    tasks.map(read).collect()
}

#[test]
fn every_zone_is_looked_at_once_by_jobs_of_one_size() {
    let days = days();
    assert!(days.iter().all(|day| day.zones.len() > 1), "several zones a day");
    for few in [false, true] {
        // All zones of each day, or of every second day the last.
        let zones =
            |day: usize| few.then(|| Vec::from_iter(day.is_multiple_of(2).then(|| days[day].zones.len() as u32 - 1)));
        let found = read(Tasks::new(&jobs(vec![0, 4], Stop::default()), wanted(&days, zones)));
        let expected: Vec<(PartitionId, u32)> = days
            .iter()
            .enumerate()
            .flat_map(|(at, day)| {
                let all = zones(at).unwrap_or_else(|| (0..day.zones.len() as u32).collect());
                all.into_iter().map(|zone| (day.id, zone))
            })
            .collect();
        // Every row is taken, which weighs twice what comparing does.
        let jobs = expected.chunks(ZONES_PER_JOB / 2).map(|zones| (zones.to_vec(), 0)).collect::<Vec<_>>();
        assert_eq!(found, jobs);
    }
}

#[test]
fn what_needs_no_look_is_told_together() {
    let days = days();
    // No column is wanted, so the bounds know the counts.
    assert_eq!(read(Tasks::new(&jobs(vec![], Stop::default()), wanted(&days, |_| None))), [(vec![], days.len())]);
    let stop = Stop::default();
    stop.set(StopReason::Cancelled);
    let found = read(Tasks::new(&jobs(vec![0], stop), wanted(&days, |_| None)));
    assert_eq!(found, [(vec![], days.len())], "each is said to be skipped");
    // A zone that there is not fails for itself.
    let found = read(Tasks::new(&jobs(vec![0], Stop::default()), wanted(&days[..1], |_| Some(vec![0, 99]))));
    assert_eq!(found, [(vec![(days[0].id, 0)], 1)]);
}

#[test]
fn only_what_is_quickly_compared_is_done_by_who_asks() {
    let day = days().swap_remove(0);
    let check = |looks: Vec<RowRange>, expected: bool| {
        let look = |look| ZoneLook { asked: day.id, held: Arc::clone(&day), zone: 0, look };
        let looks = looks.into_iter().map(look).collect();
        assert_eq!(Task::Zones(Zones { told: Vec::new(), looks }).is_tiny(), expected);
    };
    let compare = || RowRange::Compare(vec![0]);
    check(vec![compare()], true);
    check(vec![compare(), compare()], true);
    check(vec![compare(), compare(), compare()], false);
    check(vec![RowRange::TakeAll], false);
    check(vec![compare(), RowRange::Evaluate(Evaluation::new())], false);
}

/// A pool in which no turn ever comes.
struct Full;

impl ScanPool for Full {
    fn spawn(&self, _: &Share, _: Job) {}

    fn resume(&self, _: &Share, _: Job) {}

    fn width(&self) -> usize {
        1
    }
}

/// Keeps every job, and runs none before it is told to.
struct Keeping {
    width: usize,
    jobs: Mutex<VecDeque<Job>>,
}

impl ScanPool for Keeping {
    fn spawn(&self, _: &Share, job: Job) {
        self.jobs.lock().unwrap().push_back(job);
    }

    fn resume(&self, _: &Share, rest: Job) {
        self.jobs.lock().unwrap().push_front(rest);
    }

    fn width(&self) -> usize {
        self.width
    }
}

#[test]
fn of_a_scan_that_nobody_reads_only_so_many_jobs_are_under_way() {
    let days = days_in_zones_of(5);
    for width in [1, 2] {
        let pool = Arc::new(Keeping { width, jobs: Mutex::default() });
        let one = Arc::into_inner(jobs(vec![0, 4], Stop::default())).expect("nobody else has it");
        let jobs = ScanJobs { pool: Arc::clone(&pool) as Arc<dyn ScanPool>, ..one };
        let mut outcomes = Box::pin(jobs.run(wanted(&days, |_| None)));
        let waiting = || pool.jobs.lock().unwrap().len();
        assert!(outcomes.next().now_or_never().is_none());
        assert_eq!(waiting(), width * JOBS_PER_THREAD);
        // As many more as were taken, each with its zones.
        let done = pool.jobs.lock().unwrap().drain(..3).collect::<Vec<_>>();
        done.into_iter().for_each(|job| job());
        let taken = std::iter::from_fn(|| outcomes.next().now_or_never()).count();
        assert!(taken >= 3, "{taken} outcomes");
        assert_eq!(waiting(), width * JOBS_PER_THREAD);
    }
}

#[test]
fn a_few_zones_need_no_turn() {
    let days = days();
    let schema = overlay_ingest::schema::observations();
    let filter = RangeFilter { min: Some(5.0), ..RangeFilter::default() };
    let pinned = [PinnedPartition { id: days[0].id, stats: None }];
    let expr = crate::planning::range_filter::filter_expr(&filter, &pinned, Default::default()).unwrap().unwrap();
    let predicate =
        SessionContext::new().create_physical_expr(expr, &Arc::clone(&schema).to_dfschema().unwrap()).unwrap();
    let scanned = |count: usize| {
        let one = Arc::into_inner(jobs(vec![0, 4], Stop::default())).expect("nobody else has it");
        let filter = ZoneFilter::new(Some(Arc::clone(&predicate)), vec![0, 4], &schema, ScanPath::Any).unwrap();
        let jobs = ScanJobs { pool: Arc::new(Full), filter: Arc::new(filter), ..one };
        let is_open = |held: &HeldPartition, zone: u32| {
            let terms = jobs.filter.resolve(&held.typed).expect("it is compared");
            matches!(terms.verdict(zone as usize), Verdict::Open(_))
        };
        // The first ones, wherever they are.
        let all = days.iter().enumerate().flat_map(|(day, held)| (0..held.zones.len()).map(move |zone| (day, zone)));
        let open = all.filter(|(day, zone)| is_open(&days[*day], *zone as u32)).take(count).collect::<Vec<_>>();
        assert_eq!(open.len(), count, "zones of which some rows match");
        let of_day = |day| open.iter().filter(|(of, _)| *of == day).map(|(_, zone)| *zone as u32).collect();
        futures::executor::block_on_stream(Box::pin(jobs.run(wanted(&days, |day| Some(of_day(day))))))
            .map(|outcome| match outcome {
                ZoneOutcome::Answered(answers, _) => answers.iter().map(|answer| answer.rows).sum::<u64>(),
                ZoneOutcome::Failed(..) | ZoneOutcome::Refused(..) | ZoneOutcome::Skipped(_) => 0,
            })
            .sum::<u64>()
    };
    assert!(scanned(1) > 0 && scanned(2) > scanned(1));
    assert_eq!(scanned(3), 0, "more wait for a turn");
}

/// Runs every job at once, and counts those that gave their turn back.
#[derive(Default)]
struct Counting(AtomicUsize);

impl ScanPool for Counting {
    fn spawn(&self, _: &Share, job: Job) {
        job();
    }

    fn resume(&self, _: &Share, rest: Job) {
        self.0.fetch_add(1, Ordering::Relaxed);
        rest();
    }

    fn width(&self) -> usize {
        1
    }
}

#[test]
fn what_takes_long_to_evaluate_gives_its_turn_back_in_between() {
    let folder = tempfile::tempdir().unwrap();
    let (in_memory, on_disk) = (wanted(&days_in_zones_of(1000), |_| None), days_on_disk(&folder, 1000));
    let schema = overlay_ingest::schema::observations();
    let condition = (col("concentration") * lit(2.0)).gt(lit(20.0));
    let predicate =
        SessionContext::new().create_physical_expr(condition, &Arc::clone(&schema).to_dfschema().unwrap()).unwrap();
    // By a clock that stands, and by one that goes on by 5 ms whenever somebody looks at it.
    let scan = |days: &Wanted, step: u64| {
        let filter = ZoneFilter::new(Some(Arc::clone(&predicate)), vec![0], &schema, ScanPath::Any).unwrap();
        let (pool, looks) = (Arc::new(Counting::default()), AtomicU64::new(0));
        let jobs = ScanJobs {
            pool: Arc::clone(&pool) as Arc<dyn ScanPool>,
            filter: Arc::new(filter),
            work_clock: Arc::new(move || {
                Moment::after(Duration::from_millis(step * looks.fetch_add(1, Ordering::Relaxed)))
            }),
            ..Arc::into_inner(jobs(vec![0], Stop::default())).expect("nobody else has it")
        };
        let outcomes = futures::executor::block_on_stream(Box::pin(jobs.run(days.clone())));
        let answers = outcomes.flat_map(|outcome| match outcome {
            ZoneOutcome::Answered(answers, _) => answers,
            ZoneOutcome::Failed(..) | ZoneOutcome::Refused(..) | ZoneOutcome::Skipped(_) => Vec::new(),
        });
        let mut found: Vec<_> = answers.map(|answer| (answer.partition, answer.zone, answer.rows)).collect();
        found.sort_unstable();
        (found, pool.0.load(Ordering::Relaxed))
    };
    let (expected, never) = scan(&in_memory, 0);
    assert!(never == 0 && expected.iter().any(|(_, _, rows)| *rows > 0), "{never} pauses");
    for (days, step) in [(&in_memory, 5), (&on_disk, 0), (&on_disk, 5)] {
        let (found, pauses) = scan(days, step);
        assert_eq!(found, expected);
        assert!(if step == 0 { pauses == 0 } else { pauses >= days.len() }, "{pauses} pauses");
    }
}
