//! Tests the plans that pass work or values between operators and leaves against DataFusion's plain plans.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, Float64Array, Int64Array, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use fastrand::Rng;
use overlay_core::TableSchema;
use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition, dictionary_type};
use overlay_engine::message::ScanPath;
use overlay_storage::Layout;

use super::scan_paths::SingleNodeFixture;
use super::stages::{check_against_equivalent, check_against_reference, explain};
use crate::support::stored_table::StoredTable;

/// Returns a node with two partitions, each with `series_rows` rows for 50 sensors in 4 regions.
fn network(seed: u64, series_rows: usize) -> SingleNodeFixture {
    let columns = vec![
        ColumnDef::new("sensor", dictionary_type(), ColumnRole::Tag),
        ColumnDef::new("region", dictionary_type(), ColumnRole::Tag),
        ColumnDef::new("id", DataType::Int64, ColumnRole::Field),
        ColumnDef::new("pm", DataType::Float64, ColumnRole::Field),
        ColumnDef::new("level", DataType::Int64, ColumnRole::Field),
        ColumnDef::new("status", dictionary_type(), ColumnRole::Field),
        ColumnDef::new("ok", DataType::Boolean, ColumnRole::Field),
    ];
    let schema = TableSchema::new(TableDefinition { columns, series_key: vec![0], ..Default::default() }).unwrap();
    let mut random = Rng::with_seed(seed);
    let count = 50 * series_rows;
    let parts = [0, 1].map(|partition| {
        let mut noise =
            |bound: i64| Vec::from_iter((0..count).map(|_| (random.u8(..9) > 0).then(|| random.i64(0..bound))));
        let strings = |strings: StringArray| cast(&strings, &dictionary_type()).unwrap();
        let tag = |modulus: usize| {
            strings((0..count).map(|row| Some(format!("t{:02}", row / series_rows % modulus))).collect())
        };
        let columns: Vec<ArrayRef> = vec![
            tag(50),
            tag(4),
            Arc::new(Int64Array::from_iter_values((0..count).map(|row| (2 * row + partition) as i64))),
            Arc::new(Float64Array::from_iter(noise(100_000).into_iter().map(|it| Some(it? as f64 / 1e3)))),
            Arc::new(Int64Array::from(noise(6))),
            strings(noise(900).into_iter().map(|it| Some(format!("code {}", it?))).collect()),
            Arc::new(BooleanArray::from_iter(noise(5).into_iter().map(|it| Some(it? > 0)))),
        ];
        (&schema, RecordBatch::try_new(Arc::clone(schema.arrow()), columns).unwrap())
    });
    let table = StoredTable::from_parts(&schema, &parts, Layout { zone_rows: 1000 });
    SingleNodeFixture::from_table(table.store(|_| false), table.pinned())
}

const CONDITIONS: [&str; 14] = [
    "region <> 't01'",
    "sensor LIKE '%3'",
    "pm > 20.5",
    "pm BETWEEN 1 AND 3",
    "pm IS NULL",
    "level IN (1, 4)",
    "coalesce(level, 2) = 2",
    "NOT ok",
    "status LIKE '%7'",
    "status IS NULL",
    "length(status || sensor) = 10",
    "pm * level > 90",
    "(level <> 0 AND 10 / level > 2)",
    "pm > (SELECT avg(pm) FROM observations)",
];

#[tokio::test]
async fn combined_conditions_match_the_reference() {
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let node = network(seed, 100);
    let mut random = Rng::with_seed(seed);
    let mut rows = 0;
    for _ in 0..60 {
        let [a, b, c] = [(); 3].map(|()| CONDITIONS[random.usize(..CONDITIONS.len())]);
        let [inner, outer] = [(); 2].map(|()| if random.bool() { "AND" } else { "OR" });
        let from = format!("FROM observations WHERE ({a} {inner} {b}) {outer} {c}");
        for (sql, key_count) in [
            (format!("SELECT region, ok, count(*), sum(pm), avg(pm), max(id) {from} GROUP BY 1, 2"), 2),
            (format!("SELECT id / 700, count(DISTINCT status), sum(pm * level) {from} GROUP BY 1"), 1),
            (format!("SELECT sensor, median(pm), max(status || id) {from} GROUP BY 1"), 1),
        ] {
            // Beside a subquery, the reference uses DataFusion's filter, in which one condition does not guard another.
            let equivalent = sql.replace("10 / level", "10 / nullif(level, 0)");
            rows += check_against_equivalent(&node, &sql, &equivalent, key_count).await;
        }
    }
    assert!(rows > 1000, "{rows}");
}

#[tokio::test]
async fn rewritten_plans_match_the_reference() {
    let node = network(1, 100);
    let aggregates = "count(*), count(pm), avg(pm), sum(level), min(pm)";
    let sensors = "(SELECT sensor AS s, min(id) % 3 AS owner FROM observations WHERE id < 7000 GROUP BY 1) i";
    let frame = "PARTITION BY level ORDER BY id / 500 DESC, status, id ROWS 2 PRECEDING";
    let windows = ["lag(pm)", "sum(id)", "sum(level::smallint)", "min(id)", "max(ok)", "max(pm::real)"];
    let window = windows.map(|call| format!("{call} OVER ({frame})")).join(", ");
    for condition in ["true", "pm > 70", "pm * level > 1000"] {
        let table = format!("(SELECT * FROM observations WHERE {condition}) o");
        for (sql, key_count, in_plan) in [
            (
                format!("SELECT region, level, {aggregates} FROM {table} GROUP BY ROLLUP (region, level)"),
                2,
                "stage=partial",
            ),
            (format!("SELECT region, ok, {aggregates} FROM {table} GROUP BY CUBE (region, ok)"), 2, "stage=partial"),
            (
                format!("SELECT owner, {aggregates} FROM {table} JOIN {sensors} ON s = sensor GROUP BY 1"),
                1,
                "__partial_0",
            ),
            (
                format!("SELECT owner, {aggregates} FROM {table} LEFT JOIN {sensors} ON s = sensor GROUP BY 1"),
                1,
                "__partial_0",
            ),
            (
                format!("SELECT {aggregates} FROM {table} WHERE pm > (SELECT avg(pm) FROM observations)"),
                0,
                "late_predicate=pm",
            ),
            (format!("SELECT n + 1 FROM (SELECT count(*) AS n FROM {table}) c"), 0, "RowCountExec"),
            (
                format!(
                    "SELECT upper(status), region, id % 2, {aggregates} FROM observations WHERE {condition} GROUP BY 1, 2, 3"
                ),
                3,
                "__partial_0",
            ),
            (format!("SELECT id, {window} FROM {table}"), 1, "SeriesExec"),
        ] {
            let plan = explain(&node, &sql).await;
            assert!(plan.contains(in_plan), "{sql}\n{plan}");
            check_against_reference(&node, &sql, key_count).await;
        }
    }
}

/// The table is large enough for a parallel plan.
#[tokio::test(flavor = "multi_thread")]
async fn joins_pass_their_keys_to_the_other_leaf() {
    let node = network(2, 3000);
    for (key, rows, in_plan) in [
        ("sensor", 4096, "IN (1 join keys)"),
        ("sensor", 4097, "IN (join keys, if they are few)"),
        ("id", 5000, "IN (bitmap of join keys)"),
        ("id", 0, "IN (join keys, if they are few)"),
    ] {
        let build = format!("SELECT {key} AS k, pm AS limit_pm FROM observations WHERE id BETWEEN 10 AND {}", rows + 9);
        let sql = format!("SELECT count(*), sum(pm) FROM ({build}) b JOIN observations ON k = {key} AND pm = limit_pm");
        let plan = node.query(&format!("EXPLAIN ANALYZE {sql}"), ScanPath::Any).await.unwrap().join("\n");
        assert!(plan.contains(in_plan), "{sql}\n{plan}");
        check_against_reference(&node, &sql, 0).await;
    }
    let sql = "SELECT region, stddev(pm), count(*) FROM observations WHERE level < 3 OR id % 9000 = 1 GROUP BY 1 \
        UNION ALL SELECT status, stddev(pm), count(*) FROM observations GROUP BY 1";
    assert!(explain(&node, sql).await.contains("SharedScanExec"));
    check_against_reference(&node, sql, 1).await;
}
