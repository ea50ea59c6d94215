//! Tests that compaction changes no result, and that every kind of write stays correct on a compacted table.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, TimestampSecondArray};
use arrow::datatypes::{DataType, TimeUnit};
use fastrand::Rng;
use overlay_cluster::tables::{IdempotencyKey, TableVersion};
use overlay_core::api::request::QuerySpec;
use overlay_core::row_counts::RowCounts;
use overlay_core::stats::ColumnStats;
use overlay_core::table::{ColumnDef, ColumnRole, Granularity, TableDefinition};
use overlay_core::{Date, TableSchema};
use overlay_ingest::CsvExporter;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_storage::compaction::Compaction;
use overlay_storage::{Layout, PartitionDir, PartitionDirWriter, PartitionReplica};
use overlay_transport::services::TableWrite;
use serde_json::json;

use super::live_cluster::LiveCluster;
use super::scripted_cluster::{Row, START_S, ScriptedCluster};
use crate::support::client::{collect_result, sql};
use crate::support::cluster::ingest;
use crate::support::stored_table::write_cache;

/// The time within which a few jobs that have just become due are finished, in seconds.
const COMPACTION_S: u64 = 75;

/// Returns a row of `sensor` on a day before the start. Days 1 to 30 are in November, 31 to 61 in October, 62 to 91 in
/// September and 92 to 122 in August.
fn row(day: i64, sensor: char, value: u32) -> Row {
    (24 * day, sensor, value)
}

/// Returns the rows of two sensors from August to November, whose first three months are due.
fn history() -> Vec<Row> {
    (29..=99).flat_map(|day| [row(day, 'a', 1), row(day, 'b', 1)]).collect()
}

/// The expected rows of the table.
#[derive(Clone)]
struct Model {
    has_key: bool,
    rows: Vec<Row>,
}

impl Model {
    /// Writes the history to a new daily table.
    fn create(cluster: &mut ScriptedCluster, has_key: bool) -> Model {
        cluster.has_key = has_key;
        cluster.granularity = Granularity::Day;
        let mut model = Model { has_key, rows: Vec::new() };
        model.write(cluster, "a", &history());
        model
    }

    #[track_caller]
    fn write(&mut self, cluster: &mut ScriptedCluster, host: &str, rows: &[Row]) {
        let mut expected = RowCounts::default();
        for new in rows {
            match self.rows.iter_mut().find(|old| self.has_key && (old.0, old.1) == (new.0, new.1)) {
                Some(old) if old.2 == new.2 => expected.unchanged += 1,
                Some(old) => {
                    *old = *new;
                    expected.updated += 1;
                }
                None => {
                    self.rows.push(*new);
                    expected.inserted += 1;
                }
            }
        }
        assert_eq!(cluster.write_with(host, rows, |_| {}).unwrap().written, expected);
    }

    #[track_caller]
    fn check(&self, cluster: &mut ScriptedCluster, table: &str) {
        let line = |(age_h, sensor, value): &Row| format!("{}|{sensor}|{value}", START_S - 3600 * age_h);
        let mut expected: Vec<String> = self.rows.iter().map(line).collect();
        expected.sort();
        let text = format!("SELECT extract(epoch FROM \"time\")::BIGINT, sensor, pm FROM \"{table}\"");
        assert_eq!(query(cluster, &text), expected);
    }
}

fn query(cluster: &mut ScriptedCluster, text: &str) -> Vec<String> {
    let query = sql(text);
    cluster.call("a", async move |client| collect_result(&client, query).await.unwrap().rows)
}

fn debt(cluster: &mut ScriptedCluster, host: &str) -> u64 {
    let metrics = cluster.call(host, async |client| client.metrics(Duration::from_secs(5)).await.unwrap());
    metrics.tables.iter().map(|table| table.compaction_debt).sum()
}

fn current(cluster: &mut ScriptedCluster) -> TableVersion {
    cluster.entry().current().unwrap().clone()
}

/// Returns the dates of each partition, without the year.
fn layout(version: &TableVersion) -> String {
    let labels =
        version.partitions.iter().map(|it| it.metadata.id.span_label(it.metadata.stats.as_ref(), &version.schema));
    Vec::from_iter(labels).join(" ").replace("2020-", "")
}

#[test]
fn old_months_are_merged_in_all_versions_without_displacing_any() {
    let mut cluster = ScriptedCluster::start(&["a"], "majority");
    let first = Model::create(&mut cluster, true);
    let mut second = first.clone();
    second.write(&mut cluster, "a", &[row(70, 'a', 2)]);
    let before = cluster.entry();
    cluster.advance(50);
    assert_eq!(debt(&mut cluster, "a"), 69);
    cluster.advance(25);
    assert_eq!(debt(&mut cluster, "a"), 0);

    first.check(&mut cluster, "t@1");
    second.check(&mut cluster, "t");
    let after = cluster.entry();
    let old = &after.version_numbered(1).unwrap();
    let new = after.current().unwrap();
    assert_eq!(layout(new), "08-24/08-31 09-01/09-30 10-01/10-31 11-01 11-02");
    // Only the corrected month differs.
    assert_eq!(old.partitions.iter().filter(|partition| new.find(partition).is_none()).count(), 30);
    assert_eq!((old.number, new.number, &after.receipts), (1, 2, &before.receipts));
    assert_eq!((new.dates(), new.days()), (before.current().unwrap().dates(), before.current().unwrap().days()));
    cluster.restart("a");
    let restarted = cluster.entry();
    assert_eq!((&restarted.version, &restarted.history), (&after.version, &after.history));
    second.check(&mut cluster, "t");
}

#[test]
fn replaced_files_are_deleted_soon_after_a_restart() {
    let mut cluster = ScriptedCluster::start(&["a"], "majority");
    let model = Model::create(&mut cluster, true);
    cluster.advance(COMPACTION_S);
    let needed = current(&mut cluster).partitions.len();
    cluster.restart("a");
    assert!(cluster.replica_count("a") > needed, "the grace period has not passed");
    cluster.advance(75);
    assert_eq!(cluster.replica_count("a"), needed);
    model.check(&mut cluster, "t");
}

#[test]
fn a_version_with_fewer_columns_shares_the_compacted_partitions() {
    let mut cluster = ScriptedCluster::start(&["a"], "majority");
    let model = Model::create(&mut cluster, true);
    let version = current(&mut cluster);
    let mut definition = TableDefinition::clone(&version.schema);
    definition.columns.push(ColumnDef::new("added", DataType::Int64, ColumnRole::Field));
    let schema = TableSchema::new(definition).unwrap();
    cluster.write_with("a", &[row(29, 'a', 1)], |request| request.schema = schema).unwrap();
    cluster.advance(COMPACTION_S);
    let entry = cluster.entry();
    let old = entry.version_numbered(1).unwrap().partitions;
    assert_eq!((old.len(), &old[..]), (5, entry.current_partitions()));
    model.check(&mut cluster, "t@1");
    assert_eq!(query(&mut cluster, "SELECT count(*), count(added) FROM t"), ["142|0"]);
}

#[test]
#[ignore = "long"]
fn random_writes_to_a_compacted_table_match_a_model() {
    for seed in 0..4 {
        println!("seed {seed}");
        let mut rng = Rng::with_seed(seed);
        let mut cluster = ScriptedCluster::start(&["a"], "majority");
        let mut model = Model::create(&mut cluster, seed.is_multiple_of(2));
        for step in 0..12 {
            if step % 4 == 0 {
                cluster.advance(COMPACTION_S);
                assert_eq!(debt(&mut cluster, "a"), 0);
            }
            let key = |_| (rng.i64(25..110), rng.char('a'..='c'));
            let keys: BTreeSet<_> = (0..[1, 40][step % 2]).map(key).collect();
            let rows: Vec<Row> = keys.into_iter().map(|(day, sensor)| row(day, sensor, rng.u32(1..3))).collect();
            model.write(&mut cluster, "a", &rows);
            model.check(&mut cluster, "t");
        }
    }
}

#[test]
fn repeated_writes_change_nothing_and_replace_removes_compacted_days() {
    let mut cluster = ScriptedCluster::start(&["a"], "majority");
    let mut model = Model::create(&mut cluster, true);
    cluster.advance(COMPACTION_S);
    for replace in [false, true] {
        let summary = cluster.write_with("a", &history(), |request| request.replace = replace).unwrap();
        assert_eq!((summary.version, summary.days, summary.written.unchanged), (1, 71, 142));
    }
    model.rows = vec![row(40, 'a', 2), row(95, 'c', 3)];
    let summary = cluster.write_with("a", &model.rows, |request| request.replace = true).unwrap();
    assert_eq!((summary.version, summary.days, summary.days_removed), (2, 2, 69));
    model.check(&mut cluster, "t");
}

#[test]
fn an_upload_is_still_recognized_after_compaction() {
    let mut cluster = ScriptedCluster::start(&["a"], "majority");
    let mut model = Model::create(&mut cluster, false);
    let with_key = |request: &mut TableWrite| request.idempotency_key = Some(IdempotencyKey { digest: 1, content: 1 });
    model.rows.push(row(40, 'a', 1));
    for _ in 0..2 {
        cluster.write_with("a", &[row(40, 'a', 1)], with_key).unwrap();
        cluster.advance(COMPACTION_S);
        model.check(&mut cluster, "t");
    }
}

#[test]
fn rows_of_a_compacted_partition_expire() {
    let mut cluster = ScriptedCluster::start(&["a"], "majority");
    let mut model = Model::create(&mut cluster, true);
    cluster.advance(COMPACTION_S);
    cluster.retain("70d");
    model.rows.retain(|(age_h, ..)| *age_h < 24 * 70);
    assert_eq!(layout(&current(&mut cluster)), "09-23/09-30 10-01/10-31 11-01 11-02");
    model.write(&mut cluster, "a", &[row(65, 'a', 2)]);
    model.check(&mut cluster, "t");
}

#[test]
#[ignore = "long"]
fn sides_merge_after_one_has_compacted() {
    for has_key in [true, false] {
        let mut cluster = ScriptedCluster::start(&["a", "b"], "available");
        let mut model = Model::create(&mut cluster, has_key);
        cluster.set_isolated("a", true);
        cluster.advance(COMPACTION_S);
        assert_eq!(debt(&mut cluster, "a"), 69, "compaction must not be the only change of a side");
        model.write(&mut cluster, "a", &[row(45, 'b', 2)]);
        cluster.advance(COMPACTION_S);
        assert_eq!(debt(&mut cluster, "a"), 0);
        // These are the first day of a compacted month, a later day, and a day of the month that both sides changed.
        model.write(&mut cluster, "b", &[row(91, 'a', 3), row(70, 'a', 3), row(70, 'c', 3), row(50, 'a', 3)]);
        cluster.set_isolated("a", false);
        model.check(&mut cluster, "t");
    }
}

#[test]
fn sides_merge_after_both_have_changed_a_compacted_ancestor() {
    let mut cluster = ScriptedCluster::start(&["a", "b"], "available");
    let mut model = Model::create(&mut cluster, true);
    cluster.advance(COMPACTION_S);
    cluster.set_isolated("a", true);
    // Neither side keeps a partition that starts on the first day of September.
    for (host, sensor) in [("a", 'a'), ("b", 'b')] {
        let rows =
            [row(70, 'a', 1), row(70, 'b', 1), row(40, 'a', 1)].map(|it| (it.0, it.1, 1 + u32::from(it.1 == sensor)));
        cluster.write_with(host, &rows, |request| request.replace = true).unwrap();
    }
    cluster.set_isolated("a", false);
    model.rows = vec![row(70, 'a', 2), row(70, 'b', 2), row(40, 'a', 2)];
    model.check(&mut cluster, "t");
}

#[test]
#[ignore = "long"]
fn later_correction_of_a_compacted_row_wins() {
    let mut cluster = ScriptedCluster::start(&["a", "b"], "available");
    let mut model = Model::create(&mut cluster, true);
    cluster.set_isolated("a", true);
    model.write(&mut cluster, "a", &[row(70, 'a', 2)]);
    cluster.advance(COMPACTION_S);
    assert_eq!(debt(&mut cluster, "a"), 0);
    model.write(&mut cluster, "b", &[row(70, 'a', 3)]);
    cluster.set_isolated("a", false);
    model.check(&mut cluster, "t");
}

#[test]
#[ignore = "long"]
fn compaction_continues_after_the_leader_fails_in_the_middle() {
    let mut cluster = ScriptedCluster::start(&["a", "b", "c"], "majority");
    let mut model = Model::create(&mut cluster, true);
    cluster.advance(55);
    let debts = std::iter::repeat_with(|| debt(&mut cluster, "a"));
    assert!(debts.take(500).find(|debt| *debt < 69).is_some_and(|debt| debt > 0));
    cluster.set_isolated("a", true);
    model.write(&mut cluster, "b", &[row(40, 'a', 2), row(95, 'a', 2)]);
    cluster.advance(COMPACTION_S);
    assert_eq!(debt(&mut cluster, "b"), 0);
    cluster.restart("a");
    cluster.set_isolated("a", false);
    model.check(&mut cluster, "t");
}

#[test]
#[ignore = "long"]
fn a_write_during_a_job_is_kept() {
    let mut cluster = ScriptedCluster::start_with(&["a", "b"], "majority", |config| {
        // The Leader must fetch each input, which takes simulated time.
        config["processes"]["A"]["holds_data"] = json!(false);
    });
    let mut model = Model::create(&mut cluster, true);
    cluster.advance(55);
    let debts = std::iter::repeat_with(|| debt(&mut cluster, "a"));
    assert_eq!(debts.take(500).find(|debt| *debt < 69), Some(61));
    // The job for September has begun, and reads this day first.
    model.write(&mut cluster, "a", &[row(91, 'a', 2)]);
    cluster.advance(20);
    assert_eq!(debt(&mut cluster, "a"), 30);
    cluster.advance(COMPACTION_S);
    assert_eq!(debt(&mut cluster, "a"), 0);
    model.check(&mut cluster, "t");
}

#[test]
fn compaction_waits_for_disk_space() {
    let mut cluster = ScriptedCluster::start(&["a"], "majority");
    let model = Model::create(&mut cluster, true);
    cluster.set_disk_full("a", true);
    cluster.advance(COMPACTION_S);
    assert_eq!(debt(&mut cluster, "a"), 69);
    model.check(&mut cluster, "t");
    cluster.set_disk_full("a", false);
    cluster.advance(320);
    assert_eq!(debt(&mut cluster, "a"), 0);
    model.check(&mut cluster, "t");
}

#[test]
#[ignore = "long"]
fn teams_keep_their_days_and_a_missing_partition_names_its_first_and_last() {
    let mut cluster = ScriptedCluster::start_with(&["a", "b", "c"], "majority", |config| {
        config["teams"] =
            json!({ "old": { "from": "20000101", "to": "20200910" }, "all": { "from": "20200911", "to": "20991231" } });
        config["processes"]["C"]["team"] = json!("old");
    });
    let model = Model::create(&mut cluster, true);
    cluster.advance(COMPACTION_S);
    assert_eq!(layout(&current(&mut cluster)), "08-24/08-31 09-01/09-10 09-11/09-30 10-01/10-31 11-01 11-02");
    model.check(&mut cluster, "t");

    cluster.set_isolated("c", true);
    let expected = ["2020-08-24/2020-08-31", "2020-09-01/2020-09-10"];
    let (failure, partial, status) = cluster.call("a", async |client| {
        let query = sql("SELECT sum(pm) FROM t");
        let failure = collect_result(&client, query.clone()).await.err().unwrap();
        let partial = collect_result(&client, QuerySpec { allow_partial: true, ..query }).await.unwrap();
        (failure, partial, client.status(Duration::from_secs(5)).await.unwrap())
    });
    assert_eq!(failure.dates, expected);
    assert!(expected.iter().all(|dates| failure.message.contains(dates)), "{failure}");
    assert_eq!(partial.rows, ["106"]);
    assert_eq!(Vec::from_iter(partial.footer.coverage.gaps.iter().map(|gap| gap.date.as_str())), expected);
    let missing = status.partitions.iter().filter(|partition| partition.replica_nodes.is_empty());
    assert_eq!(Vec::from_iter(missing.map(|partition| partition.date.as_str())), expected);
}

#[test]
#[ignore = "long"]
fn an_old_month_in_arrival_order_is_cut_by_series() {
    const SERIES: i64 = 1000;
    let column = |name, data_type, role| ColumnDef { nullable: false, ..ColumnDef::new(name, data_type, role) };
    let columns = vec![
        column("sensor", DataType::Int64, ColumnRole::Tag),
        column("at", DataType::Timestamp(TimeUnit::Second, None), ColumnRole::Time),
    ];
    let granularity = Some(Granularity::Month);
    let definition =
        TableDefinition { columns, series_key: vec![0], has_unique_key: true, granularity, ..Default::default() };
    let schema = TableSchema::new(definition).unwrap();
    let mut cluster = ScriptedCluster::start(&["a"], "majority");
    let directory = tempfile::tempdir().unwrap();
    let mut write = |seconds: Range<i64>| {
        let path = directory.path().join(seconds.start.to_string());
        let keys = (0..SERIES).flat_map(|sensor| seconds.clone().map(move |second| (sensor, START_S + second)));
        let (sensors, times): (Vec<_>, Vec<_>) = keys.unzip();
        let columns: Vec<ArrayRef> =
            vec![Arc::new(Int64Array::from(sensors)), Arc::new(TimestampSecondArray::from(times))];
        let rows = RecordBatch::try_new(Arc::clone(schema.arrow()), columns).unwrap();
        cluster.write_partitions("a", write_cache(&path, &schema, &rows, 0, Layout::default()), |_| {}).unwrap();
    };
    [-1600..-800, -800..0, 0..1].into_iter().for_each(&mut write);
    assert_eq!(debt(&mut cluster, "a"), 2);
    cluster.advance(COMPACTION_S);
    assert_eq!(debt(&mut cluster, "a"), 0);

    let version = current(&mut cluster);
    let has_sensor = |sensor: i64| {
        let stats =
            version.partitions[..2].iter().map(|partition| partition.metadata.stats.as_ref().unwrap().column(0));
        stats.filter(|it| matches!(it, Some(ColumnStats::Integers(it)) if (it.min..=it.max).contains(&sensor))).count()
    };
    assert_eq!([0, 490, 510, 999].map(has_sensor), [1; 4]);
    let text = "SELECT sensor, count(DISTINCT \"at\"), count(*) FROM t WHERE sensor IN (7, 500) GROUP BY 1";
    assert_eq!(query(&mut cluster, text), ["500|1601|1601", "7|1601|1601"]);
    assert_eq!(query(&mut cluster, "SELECT sum(sensor) FROM t WHERE sensor = 300"), ["480300"]);
    assert_eq!(query(&mut cluster, "SELECT count(*) FROM t"), ["1601000"]);
}

#[test]
fn an_export_of_a_compacted_table_can_be_imported() {
    let mut source = ScriptedCluster::start(&["a"], "majority");
    let mut model = Model::create(&mut source, true);
    source.advance(COMPACTION_S);
    let version = current(&mut source);
    let directory = tempfile::tempdir().unwrap();
    let mut export = PartitionDirWriter::create(directory.path(), "t", &version.schema).unwrap();
    for id in version.partitions.iter().map(|partition| partition.metadata.id) {
        export.add(&source.call("a", async move |client| client.download_partition(&id).await.unwrap())).unwrap();
    }
    export.commit().unwrap();

    let mut target = ScriptedCluster::start(&["a"], "majority");
    target.granularity = Granularity::Day;
    target.write("a", &[row(70, 'a', 2), row(71, 'c', 2)]);
    let summary =
        target.write_partitions("a", Arc::new(PartitionDir::open(directory.path()).unwrap()), |_| {}).unwrap();
    assert_eq!(summary.written, RowCounts { inserted: 141, updated: 1, unchanged: 0 });
    model.rows.push(row(71, 'c', 2));
    model.check(&mut target, "t");
}

#[test]
fn a_compacted_airnow_partition_is_exported_as_its_hourly_files() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("generated");
    let from = Date::new(2020, 8, 30).unwrap();
    generate(&root, &GenerateOptions { days: 3, sites: 4, from, ..GenerateOptions::default() }).unwrap();
    ingest(&root, Layout::default());
    let cache = PartitionDir::open(root.join(".overlay")).unwrap();
    let mut compaction = Compaction::new(&cache.manifest().schema, 3, 1).unwrap();
    for (index, entry) in cache.manifest().partitions.iter().enumerate() {
        compaction.collect(index, &PartitionReplica::from_dir(&cache, entry).unwrap()).unwrap();
    }
    let exported = directory.path().join("exported");
    let exporter = CsvExporter::create(&exported).unwrap();
    exporter.add(&compaction.finish_output(0).unwrap().unwrap()).unwrap();
    exporter.commit().unwrap();

    let files = |root: &Path| -> BTreeMap<PathBuf, BTreeSet<String>> {
        let list = |directory: PathBuf| fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
        // The generator writes whole numbers with a fraction.
        let lines =
            |path: &Path| fs::read_to_string(path).unwrap().lines().map(|it| it.replace(".0\"", "\"")).collect();
        let paths = list(root.join("data")).flat_map(list);
        paths.map(|path| (path.strip_prefix(root).unwrap().to_owned(), lines(&path))).collect()
    };
    assert_eq!(files(&exported), files(&root));
}

#[test]
fn the_finished_months_of_a_sensor_table_are_merged_by_year() {
    let mut cluster = LiveCluster::start(&["a"], 0);
    // These are in September, August and July 2020, and in December and November 2019.
    let days = [0, -10, -40, -260, -290];
    cluster.write("a", &days.map(|day| ("t,s=a v=1", day * 86_400)));
    let count_partitions = |cluster: &mut LiveCluster| {
        let (entries, _) = cluster.call("a", async |client| client.list_histories().await.unwrap());
        entries[0].1.current_partitions().len()
    };
    assert_eq!(count_partitions(&mut cluster), 5);
    cluster.advance(COMPACTION_S);
    assert_eq!(count_partitions(&mut cluster), 3);
    cluster.write("a", &[("t,s=a v=2", -10 * 86_400), ("t,s=a v=4", 1)]);
    assert_eq!(cluster.query("a", "SELECT count(*), sum(v)::INT FROM t").unwrap(), "6|10");
}
