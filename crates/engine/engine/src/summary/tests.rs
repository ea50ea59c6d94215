use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, AsArray, BooleanArray, DictionaryArray, Float64Array, Int32Array, RecordBatch, TimestampMicrosecondArray,
};
use arrow::datatypes::{DataType, Int32Type};
use datafusion::common::{ScalarValue, ToDFSchema};
use datafusion::logical_expr::{Expr, cast, when};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::prelude::{SessionContext, col, floor, lit};
use futures::{FutureExt, StreamExt};
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_columnar::float_order::order_key;
use overlay_core::api::query_id::QueryId;
use overlay_core::moment::Moment;
use overlay_core::table::{ColumnDef, ColumnRole, Granularity, TableDefinition};
use overlay_core::{NodeId, TableSchema, second_set};
use overlay_functions::datetime;
use overlay_scheduler::executor::InlinePool;
use overlay_scheduler::share::{Flow, Share};
use overlay_storage::{Disk, Layout, Partition, PartitionReplica, ReplicaStore};
use tempfile::TempDir;

use super::*;
use crate::aggregation::exact_float_sum::ExactFloatSum;
use crate::aggregation::merge::from_halves;
use crate::aggregation::{PartialAggregate, PartialState, StateKind, WireExpression};
use crate::message::{PartialStage, ScanPath, ZoneAccess, ZonePayload};
use crate::scan::predicate::ZoneFilter;
use crate::scan::zone_groups::ZoneGroups;
use crate::scan::zone_stage::ZoneStage;
use crate::scan::{Output, PART_BYTES_MAX, RowBudget, ScanJobs, SummaryScan, ZoneOutcome};
use crate::segment::Measure::{Count, First, LastTime, Max, Min, Seconds, SumHigh, SumLow};
use crate::segment::{Boundaries, HOUR_S, Resolution, SegmentStage, ValueBoundaries};
use crate::storage::disk_partition::PartitionOnDisk;
use crate::storage::store::{MemoryPartition, PartitionStorage};

const SITE: usize = 0;
const TIME: usize = 1;
const VALUE: usize = 2;
const LEVEL: usize = 3;
const MARK: usize = 4;

/// 2024-11-01, two days before daylight saving time ended in the US. The rows span eight days.
const START_S: i64 = 1_730_419_200;
/// With this size, the partition has two blocks of hours.
const ZONE_ROWS: usize = 1000;

struct Row {
    site: Option<&'static str>,
    second: i64,
    value: Option<f64>,
    level: i32,
    mark: Option<bool>,
}

/// The smallest partition that has files of summaries.
struct Fixture {
    random: fastrand::Rng,
    rows: Vec<Row>,
    batch: RecordBatch,
    table: TableSchema,
    /// In memory and on disk.
    partitions: [PartitionStorage; 2],
    replicas: Arc<ReplicaStore>,
    summaries: Arc<Summaries>,
    session: SessionContext,
    _dir: TempDir,
}

fn generate(random: &mut fastrand::Rng) -> Vec<Row> {
    let mut rows = Vec::new();
    for site in [Some("a"), Some("b"), Some("c"), None] {
        let mut second = START_S;
        let mut level = -5;
        for step in 0..ROWS_MIN / 4 {
            second += random.i64(1..170);
            level += i32::from(random.u16(..500) == 0);
            let value = match random.u16(..1000) {
                _ if step % 2000 < 100 => None,
                0 => None,
                1 if step < 3000 => Some(f64::NAN),
                2 => Some(500.25),
                other => Some(f64::from(other) / 100.0),
            };
            rows.push(Row { site, second, value, level, mark: (random.u16(..2000) == 0).then_some(true) });
        }
    }
    rows
}

impl Fixture {
    fn new() -> Fixture {
        let seed = std::env::var("OVERLAY_SEED").map_or(1, |text| text.parse().unwrap());
        println!("OVERLAY_SEED={seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        let rows = generate(&mut random);
        let times = TimestampMicrosecondArray::from_iter_values(rows.iter().map(|row| row.second * 1_000_000));
        let arrays: [(&str, ColumnRole, ArrayRef); 5] = [
            ("site", ColumnRole::Tag, Arc::new(DictionaryArray::<Int32Type>::from_iter(rows.iter().map(|it| it.site)))),
            ("time", ColumnRole::Time, Arc::new(times.with_timezone("UTC"))),
            ("value", ColumnRole::Field, Arc::new(Float64Array::from_iter(rows.iter().map(|row| row.value)))),
            ("level", ColumnRole::Field, Arc::new(Int32Array::from_iter_values(rows.iter().map(|row| row.level)))),
            ("mark", ColumnRole::Field, Arc::new(BooleanArray::from_iter(rows.iter().map(|row| row.mark)))),
        ];
        let definition = TableDefinition {
            columns: arrays
                .iter()
                .map(|(name, role, it)| ColumnDef::new(*name, it.data_type().clone(), *role))
                .collect(),
            series_key: vec![SITE],
            granularity: Some(Granularity::Month),
            ..TableDefinition::default()
        };
        let table = TableSchema::new(definition).unwrap();
        let batch = RecordBatch::try_new(Arc::clone(table.arrow()), arrays.map(|(.., it)| it).into()).unwrap();
        let replica =
            PartitionReplica::from_rows_with_layout(&table, &batch, 0, Layout { zone_rows: ZONE_ROWS }).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let replicas = Arc::new(ReplicaStore::open(dir.path(), &Disk::default(), |_, _| {}).unwrap().0);
        replicas.store(&replica).unwrap();
        let id = replica.id();
        let stats = replica.entry().stats.clone();
        let partition = Partition { id, schema: table.clone(), batch, zone_rows: ZONE_ROWS, csv_bytes: 0, stats };
        let partitions = [
            PartitionStorage::InMemory(Arc::new(MemoryPartition::new(&partition))),
            PartitionStorage::OnDisk(Arc::new(PartitionOnDisk::new(&replicas.get(&id).unwrap(), id).unwrap())),
        ];
        let session = SessionContext::new();
        datetime::functions().for_each(|function| session.register_udf(Arc::unwrap_or_clone(function)));
        let batch = partition.batch;
        Fixture { random, rows, batch, table, partitions, replicas, summaries: Arc::default(), session, _dir: dir }
    }

    fn plan(&self, expr: Expr) -> Arc<dyn PhysicalExpr> {
        self.session.create_physical_expr(expr, &Arc::clone(self.table.arrow()).to_dfschema().unwrap()).unwrap()
    }

    fn hour_block(&self, index: usize) -> BlockSource {
        BlockSource::all(&self.summaries, &self.partitions[0], &self.table, Resolution::Hour).remove(index)
    }

    fn read_hours(&self, block: usize, boundaries: &Boundaries) -> Option<Segments> {
        let request = SegmentRequest::new(&stage(Resolution::Hour, boundaries.clone()), None, &self.table).unwrap();
        let mut source = self.hour_block(block);
        let zones = Vec::from_iter(source.zones());
        finish(source.read_summary(&request, &zones)).unwrap()
    }

    fn random_second(&mut self) -> i64 {
        START_S + self.random.i64(0..200 * HOUR_S)
    }

    fn random_boundaries(&mut self) -> Boundaries {
        let mut all = Boundaries { tag: Some(SITE), are_recurring: self.random.bool(), ..Boundaries::default() };
        for _ in 0..4 {
            let series = if self.random.bool() { &mut all.common } else { all.by_tag.entry("b".into()).or_default() };
            match self.random.u8(..8) {
                0 => series.instants.extend([self.random_second(), self.random_second()]),
                1 => series.phases.extend([self.random.u16(..3600)]),
                2 => series.has_constant_values = true,
                3 => all.constants.extend([LEVEL]),
                4 => all.single_rows = Some(MARK),
                5 => all.values.entry(VALUE).or_default().separate(0.0, 500.25),
                6 => all.values.entry(VALUE).or_default().separates_nulls = true,
                _ => all.values.entry(LEVEL).or_default().separate(-2.5, 3.0),
            }
        }
        all
    }

    /// Checks the boundaries and the statistics of `segments`, and returns the rows that they cover.
    fn check(&self, stage: &SegmentStage, segments: &Segments) -> Vec<usize> {
        let columns = &segments.columns;
        let mut covered = Vec::new();
        for (index, first) in segments.first_rows.iter().enumerate() {
            let range = *first as usize..*first as usize + counts(columns, TIME)[index] as usize;
            assert_eq!(range.start / ZONE_ROWS, (range.end - 1) / ZONE_ROWS);
            let rows = &self.rows[range.clone()];
            covered.extend(range);
            check_boundaries(stage, rows);
            let values = Vec::from_iter(rows.iter().filter_map(|row| row.value));
            let last_time = rows.iter().rfind(|row| row.value.is_some()).map(|row| row.second * 1_000_000);
            for (statistic, expected) in [
                (First.of(LEVEL), ScalarValue::from(rows[0].level)),
                (Count.of(VALUE), ScalarValue::from(values.len() as i32)),
                (Min.of(VALUE), ScalarValue::Int64(values.iter().copied().map(order_key).min())),
                (Max.of(VALUE), ScalarValue::Int64(values.iter().copied().map(order_key).max())),
                (LastTime.of(VALUE), ScalarValue::Int64(last_time)),
                (SumLow.of(LEVEL), ScalarValue::Int64(Some(rows.iter().map(|row| i64::from(row.level)).sum()))),
            ] {
                assert_eq!(ScalarValue::try_from_array(&columns[&statistic], index).unwrap(), expected, "{statistic}");
            }
            let [high, low] = [SumHigh, SumLow].map(|measure| integers(columns, measure.of(VALUE))[index]);
            assert_eq!(from_halves(high, low), values.iter().map(|it| ExactFloatSum::new(*it).units).sum::<i128>());
            if let Some(sets) = columns.get(&Seconds.of(TIME)) {
                let mut seconds = Vec::new();
                append_seconds(rows[0].second, sets.as_binary::<i32>().value(index), &mut seconds);
                assert!(rows.iter().map(|row| row.second).eq(seconds));
            }
        }
        covered
    }

    /// Scans all zones but one, as a retry would. Returns the output, and whether summaries provided some of it.
    fn scan(
        &self,
        requested: &PartialStage,
        predicate: &Expr,
        path: ScanPath,
        output: Output,
    ) -> (Vec<RecordBatch>, bool) {
        let projection = Vec::from_iter(SITE..=MARK);
        let filter = ZoneFilter::new(Some(self.plan(predicate.clone())), projection, &self.table, path).unwrap();
        let stage = ZoneStage::new(requested, &self.session.task_ctx(), &self.table, &filter).unwrap();
        let schema = match (requested, &stage) {
            (PartialStage::Segments(segments), _) => segments.schema(&self.table).unwrap(),
            (_, Some(ZoneStage::Groups(groups))) => Arc::clone(groups.schema()),
            _ => panic!("{requested:?} never reads summaries"),
        };
        let partition = &self.partitions[usize::from(output == Output::ForPeer)];
        let zones = Vec::from_iter((0..partition.zone_count() as u32).filter(|zone| *zone != 3));
        let targets = vec![(partition.id(), partition.clone(), Some(zones.clone()))];
        let summary_scan =
            SummaryScan::new(&self.summaries, Some(requested), stage.as_ref(), &filter, &targets).unwrap();
        let jobs = ScanJobs {
            node: NodeId::from("a"),
            pool: Arc::new(InlinePool),
            share: Share { flow: Flow(None), client: 0, query: QueryId(1), weight: 0 },
            work_clock: Arc::new(|| Moment::START),
            filter: Arc::new(filter),
            stage,
            summary_scan: summary_scan.map(Arc::new),
            needs_only_latest: false,
            needed_ranges: None,
            row_budget: Arc::new(RowBudget::new(None)),
            copy_budget: Default::default(),
            row_cost: Default::default(),
            cancel_token: Default::default(),
            output,
            part_bytes_max: PART_BYTES_MAX,
        };
        let mut results = Vec::new();
        for outcome in finish(jobs.run(targets).collect::<Vec<_>>()) {
            let ZoneOutcome::Completed(completed, _) = outcome else { panic!("the scan failed") };
            results.extend(completed);
        }
        let mut reported = Vec::from_iter(results.iter().flat_map(|it| it.zone..=it.zone + it.following_zones));
        reported.sort_unstable();
        assert_eq!(reported, zones);
        let batches = results.iter().filter_map(|result| match &result.payload {
            ZonePayload::Batch(batch) => Some(batch.clone()),
            ZonePayload::Packed { bytes, .. } => {
                Some(RowBlock::open(bytes.clone(), &schema).unwrap().to_batch().unwrap())
            }
            _ => None,
        });
        (batches.collect(), results.iter().any(|result| result.access == ZoneAccess::Index))
    }
}

fn check_boundaries(stage: &SegmentStage, rows: &[Row]) {
    let Boundaries { constants, values, single_rows, common, by_tag, .. } = &stage.boundaries;
    let first = rows[0].second;
    let last = rows[rows.len() - 1].second;
    assert!(rows.iter().all(|row| row.site == rows[0].site && (constants.is_empty() || row.level == rows[0].level)));
    assert!(stage.resolution == Resolution::Zone || first / HOUR_S == last / HOUR_S);
    assert!(single_rows.is_none() || rows.len() == 1 || rows.iter().all(|row| row.mark.is_none()));
    for series in rows[0].site.and_then(|site| by_tag.get(site)).into_iter().chain([common]) {
        assert!(series.instants.iter().all(|instant| (first < *instant) == (last < *instant)));
        assert!(series.phases.iter().map(|it| i64::from(*it)).all(|it| (first - it) / HOUR_S == (last - it) / HOUR_S));
        for (column, ValueBoundaries { thresholds, separates_nulls }) in values {
            let floats =
                rows.iter().filter_map(|row| if *column == VALUE { row.value } else { Some(row.level.into()) });
            let keys = Vec::from_iter(floats.map(order_key));
            let Some((min, max)) = keys.iter().min().zip(keys.iter().max()) else { continue };
            assert!(thresholds.iter().all(|threshold| (min < threshold) == (max < threshold)));
            assert!(!series.has_constant_values || min == max);
            assert!(!separates_nulls || keys.len() == rows.len());
        }
    }
}

fn stage(resolution: Resolution, boundaries: Boundaries) -> SegmentStage {
    let mut statistics = BTreeSet::from([Count, Min, Max, SumHigh, SumLow, LastTime].map(|it| it.of(VALUE)));
    statistics.extend([First.of(SITE), Count.of(TIME), First.of(LEVEL), SumLow.of(LEVEL), First.of(MARK)]);
    statistics.extend((resolution == Resolution::Hour).then_some(Seconds.of(TIME)));
    SegmentStage { resolution, statistics, boundaries }
}

fn finish<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        if let Some(output) = future.as_mut().now_or_never() {
            return output;
        }
    }
}

fn instant(second: i64) -> Expr {
    lit(ScalarValue::TimestampMicrosecond(Some(second * 1_000_000), Some("UTC".into())))
}

fn minutes(count: i64) -> Expr {
    lit(ScalarValue::new_interval_mdn(0, 0, count * 60_000_000_000))
}

fn of_time(function: &str, first: Expr, last: Option<Expr>) -> Expr {
    datetime::call(function, [first, col("time")].into_iter().chain(last).collect()).unwrap()
}

fn lines(batch: &RecordBatch) -> Vec<Vec<String>> {
    let cells = |row| batch.columns().iter().map(move |it| ScalarValue::try_from_array(it, row).unwrap().to_string());
    (0..batch.num_rows()).map(|row| cells(row).collect()).collect()
}

fn append_seconds(base: i64, bytes: &[u8], seconds: &mut Vec<i64>) {
    let mut gaps = Vec::new();
    seconds.push(second_set::decode(base, bytes, &mut gaps));
    for gap in gaps {
        seconds.push(seconds[seconds.len() - 1] + i64::from(gap));
    }
}

#[test]
fn segments_match_their_rows() {
    let mut fixture = Fixture::new();
    for case in 0..24_usize {
        if case.is_multiple_of(5) {
            fixture.summaries = Arc::default();
        }
        let stage = stage(
            if case.is_multiple_of(3) { Resolution::Zone } else { Resolution::Hour },
            fixture.random_boundaries(),
        );
        let from = fixture.random_second();
        let to = from + 40 * HOUR_S;
        let is_one_site = fixture.random.bool();
        let sites =
            if is_one_site { cast(col("site"), DataType::Utf8).eq(lit("b")) } else { col("site").is_not_null() };
        let predicate = sites.and(col("time").gt_eq(instant(from))).and(col("time").lt(instant(to)));
        println!("{predicate} {stage:?}");
        let request = SegmentRequest::new(&stage, Some(&fixture.plan(predicate)), &fixture.table).unwrap();
        assert!(!request.has_other_conditions());
        let mut covered = Vec::new();
        let partition = &fixture.partitions[case % 2];
        for mut source in BlockSource::all(&fixture.summaries, partition, &fixture.table, stage.resolution) {
            let zones = source.candidates(&request, &Vec::from_iter(source.zones()));
            let rows = fixture.check(&stage, &finish(source.read_rows(&request, &zones)).unwrap());
            if let Some(segments) = finish(source.read_summary(&request, &zones)).unwrap() {
                assert_eq!(fixture.check(&stage, &segments), rows);
            }
            covered.extend(rows);
        }
        let expected = fixture.rows.iter().enumerate().filter(|(_, row)| {
            (from..to).contains(&row.second) && row.site.is_some_and(|site| site == "b" || !is_one_site)
        });
        assert!(expected.map(|(index, _)| index).eq(covered));
    }
}

#[test]
fn adopts_recurring_boundaries_unless_segments_become_short() {
    let fixture = Fixture::new();
    let mut boundaries = Boundaries { constants: [LEVEL].into(), ..Boundaries::default() };
    assert!(!fixture.read_hours(0, &boundaries).unwrap().read_zones.is_empty());
    boundaries.are_recurring = true;
    assert!(fixture.read_hours(0, &boundaries).unwrap().read_zones.is_empty());
    let block = fixture.hour_block(0);
    assert_eq!(fixture.summaries.outdated(), [block.id()]);

    let segments = block.cached_segments();
    boundaries.constants.insert(VALUE);
    assert!(fixture.read_hours(0, &boundaries).is_none());
    assert!(fixture.summaries.saturated.lock().contains(&block.id()));
    assert_eq!(block.cached_segments(), segments);
}

#[test]
fn full_cache_evicts_the_least_recently_used_block() {
    let mut fixture = Fixture::new();
    let expected = [0, 1].map(|block| fixture.read_hours(block, &Boundaries::default()).unwrap().columns);
    let bytes = fixture.summaries.memory_bytes();
    for (bytes_max, are_cached) in [(bytes, [true, true]), (bytes - 1, [false, true]), (0, [false, false])] {
        fixture.summaries = Arc::new(Summaries::new(bytes_max));
        assert_eq!([0, 1].map(|block| fixture.read_hours(block, &Boundaries::default()).unwrap().columns), expected);
        assert_eq!([0, 1].map(|block| fixture.hour_block(block).cached_segments().is_some()), are_cached);
        fixture.summaries.retain(|_| false);
        assert_eq!(fixture.summaries.memory_bytes(), 0);
    }
}

#[test]
fn small_partition_in_memory_has_cached_summaries_and_no_file() {
    let mut fixture = Fixture::new();
    fixture.summaries.read_files_of(&fixture.replicas);
    let id = fixture.partitions[0].id();
    for (rows, is_cached) in [(block::CACHED_ROWS_MIN - 1, false), (block::CACHED_ROWS_MIN, true)] {
        let batch = fixture.batch.slice(0, rows as usize);
        let stats = overlay_storage::batch_stats(&fixture.table, &batch);
        let schema = fixture.table.clone();
        let partition = Partition { id, schema, batch, zone_rows: ZONE_ROWS, csv_bytes: 0, stats };
        fixture.partitions[0] = PartitionStorage::InMemory(Arc::new(MemoryPartition::new(&partition)));
        assert_eq!(fixture.read_hours(0, &Boundaries::default()).is_some(), is_cached);
        assert_eq!(fixture.hour_block(0).cached_segments().is_some(), is_cached);
        assert!(fixture.summaries.outdated().is_empty());
    }
}

#[test]
fn damaged_file_changes_no_result() {
    let mut fixture = Fixture::new();
    let expected = fixture.read_hours(1, &Boundaries::default()).unwrap().columns;
    let id = fixture.hour_block(1).id();
    let intact = finish(fixture.hour_block(1).encode()).unwrap().unwrap();
    for case in 0..20 {
        let mut content = intact.clone();
        match case {
            0 => {}
            1 => content.clear(),
            _ => content[fixture.random.usize(..intact.len())] ^= 1,
        }
        fixture.replicas.write_summary(&id.partition, &id.file_stem(), &content).unwrap();
        fixture.summaries = Arc::default();
        fixture.summaries.read_files_of(&fixture.replicas);
        assert_eq!(fixture.read_hours(1, &Boundaries::default()).unwrap().columns, expected);
        // A flipped bit may be in a column that is not read.
        assert!(case > 1 || fixture.summaries.outdated().len() == case);
    }
}

#[test]
fn every_output_has_the_segments_that_match() {
    let fixture = Fixture::new();
    let stage = PartialStage::Segments(Box::new(stage(Resolution::Hour, Boundaries::default())));
    let [stored, batches, packed] = [Output::Stored, Output::Batches, Output::ForPeer].map(|output| {
        Vec::from_iter(fixture.scan(&stage, &col("level").gt(lit(0)), ScanPath::Any, output).0.iter().flat_map(lines))
    });
    assert!(stored == batches && stored == packed);
    let matching = fixture.rows.iter().enumerate().filter(|(index, row)| index / ZONE_ROWS != 3 && row.level > 0);
    assert_eq!(stored.iter().map(|line| line[1].parse::<usize>().unwrap()).sum::<usize>(), matching.count());
}

#[test]
fn aggregates_equal_those_of_the_rows() {
    let fixture = Fixture::new();
    let is_finite = col("value").gt_eq(lit(-1e308)).and(col("value").lt_eq(lit(1e308)));
    let states = [
        (StateKind::Count, None),
        (StateKind::Count, Some(when(is_finite.clone(), col("value")).end().unwrap())),
        (StateKind::Max, Some(when(is_finite, col("time")).end().unwrap())),
        (StateKind::Min, Some(col("time"))),
        (StateKind::Max, Some(col("value"))),
        (StateKind::Sum, Some(col("value"))),
        (StateKind::Sum, Some(cast(col("level"), DataType::Int64))),
        (StateKind::Sum, Some(cast(col("level"), DataType::Float64))),
    ];
    let encode = |expr: Expr| WireExpression::new(&fixture.plan(expr)).unwrap();
    let states = states.map(|(kind, it)| PartialState { kind, arguments: it.into_iter().map(encode).collect() });
    let all = col("site").is_not_null();
    let later = col("time").gt(instant(START_S + 100_000));
    let short = later.clone().and(col("time").lt(instant(START_S + 100_000 + 6 * HOUR_S)));
    let afternoons = of_time("date_part", lit("hour"), None).gt(lit(11.0)).or(col("site").is_null());
    for (keys, predicate, reads_summaries) in [
        (vec![col("site"), col("mark")], &all, true),
        (vec![], &later, true),
        (vec![cast(col("time"), DataType::Date32), col("site").is_null()], &afternoons, true),
        (vec![of_time("date_trunc", lit("day"), Some(lit("America/Los_Angeles")))], &later, true),
        (vec![of_time("time_bucket", minutes(2880), Some(lit("Asia/Kathmandu")))], &all, true),
        (vec![floor(of_time("date_part", lit("epoch"), None) / lit(3600.0))], &all, true),
        (vec![of_time("date_bin", minutes(60), Some(instant(1800)))], &later, false),
        (vec![of_time("date_bin", minutes(2880), Some(instant(60)))], &all, false),
        (vec![of_time("date_part", lit("minute"), None)], &all, false),
        (vec![col("site")], &col("value").gt(lit(5.0)), false),
        (vec![col("site")], &short, false),
    ] {
        println!("{keys:?} {predicate}");
        let keys = keys.into_iter().map(encode).collect();
        let aggregate = PartialAggregate { keys, extra_keys: 0, states: states.to_vec() };
        let bound = aggregate.bind(&fixture.session.task_ctx(), fixture.table.arrow()).unwrap();
        let groups = ZoneGroups::new(bound, &fixture.table).unwrap();
        let stage = PartialStage::Aggregate(aggregate);
        let scans =
            [(ScanPath::NoIndex, Output::Stored), (ScanPath::Any, Output::Stored), (ScanPath::Any, Output::ForPeer)];
        let [expected, local, for_peer] = scans.map(|(path, output)| {
            let (batches, has_read) = fixture.scan(&stage, predicate, path, output);
            assert!(output == Output::ForPeer || has_read == (reads_summaries && path == ScanPath::Any));
            let mut merger = groups.new_merger();
            batches.iter().for_each(|states| merger.add(states).unwrap());
            BTreeSet::from_iter(lines(&merger.states(groups.schema()).unwrap()))
        });
        assert_eq!(local, expected);
        assert_eq!(for_peer, expected);
    }
}

#[test]
fn aggregate_of_few_zones_reads_a_summary_only_if_it_exists() {
    let mut fixture = Fixture::new();
    let one_site = cast(col("site"), DataType::Utf8).eq(lit("b"));
    let [of_value, of_level] = [col("value"), cast(col("level"), DataType::Int64)].map(|argument| {
        let arguments = vec![WireExpression::new(&fixture.plan(argument)).unwrap()];
        let states = vec![PartialState { kind: StateKind::Sum, arguments }];
        PartialStage::Aggregate(PartialAggregate { keys: Vec::new(), extra_keys: 0, states })
    });
    fixture.scan(&of_value, &one_site, ScanPath::Any, Output::Stored);
    assert_eq!(fixture.summaries.memory_bytes(), 0);

    fixture.scan(&of_value, &col("site").is_not_null(), ScanPath::Any, Output::Stored);
    let bytes = fixture.summaries.memory_bytes();
    assert!(bytes > 0);
    assert!(fixture.scan(&of_value, &one_site, ScanPath::Any, Output::Stored).1);
    fixture.scan(&of_level, &one_site, ScanPath::Any, Output::Stored);
    assert_eq!(fixture.summaries.memory_bytes(), bytes);

    let block =
        BlockSource::all(&fixture.summaries, &fixture.partitions[0], &fixture.table, Resolution::Zone).remove(0);
    let id = block.id();
    let content = finish(block.encode()).unwrap().unwrap();
    fixture.replicas.write_summary(&id.partition, &id.file_stem(), &content).unwrap();
    fixture.summaries = Arc::default();
    fixture.summaries.read_files_of(&fixture.replicas);
    fixture.scan(&of_level, &one_site, ScanPath::Any, Output::Stored);
    assert!(fixture.summaries.memory_bytes() > 0);
}
