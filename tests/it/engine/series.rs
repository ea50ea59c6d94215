//! Tests windows, groupings and joins that are computed one series at a time against DataFusion's own operators.

use std::sync::Arc;

use arrow::array::{Int32Array, RecordBatch};
use arrow::datatypes::DataType;
use fastrand::Rng;
use overlay_core::TableSchema;
use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition};
use overlay_engine::message::ScanPath;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_planner::session::Planner;
use overlay_storage::Layout;

use super::scan_paths::{IngestedDataset, SingleNodeFixture};
use super::stages::{check_against_reference, explain};
use crate::support::client::sql;
use crate::support::cluster::{Cluster, Setup};
use crate::support::stored_table::StoredTable;

/// Conditions that select all rows, whole runs, most rows of a run, very few rows and none.
const CONDITIONS: [&str; 6] =
    ["true", "parameter = 'OZONE'", "aqi % 5 <> 0", "aqi % 37 = 0", "site_name > 'H'", "aqi % 2 = 2"];

/// Returns nodes with edge-case values in memory, and with partitions on disk.
fn nodes(ingested: &IngestedDataset) -> [SingleNodeFixture; 2] {
    [SingleNodeFixture::new(41), ingested.node(1)]
}

/// Checks that the statement uses the operator and returns the reference result, and returns the number of rows. The
/// first `key_count` columns must identify a row. The others may have rounding errors.
async fn check(node: &SingleNodeFixture, sql: &str, key_count: usize) -> usize {
    assert!(explain(node, sql).await.contains("SeriesExec"), "{sql}");
    check_against_reference(node, sql, key_count).await
}

#[tokio::test]
#[ignore = "long"]
async fn window_frames_match_the_reference() {
    let functions = [
        "avg(abs(concentration))",
        "sum(abs(concentration))",
        "min(concentration)",
        "max(raw_concentration) FILTER (WHERE aqi > 20)",
        "count(concentration)",
        "count(*) FILTER (WHERE aqi > 20)",
        "sum(aqi)",
        "first_value(agency)",
    ];
    let windows = [
        ", parameter ORDER BY utc ROWS 7 PRECEDING",
        ", parameter ORDER BY utc DESC ROWS BETWEEN 2 PRECEDING AND 3 FOLLOWING",
        ", parameter ORDER BY utc ROWS BETWEEN 5 PRECEDING AND 2 PRECEDING",
        ", parameter ORDER BY utc ROWS BETWEEN 2 FOLLOWING AND UNBOUNDED FOLLOWING",
        "ORDER BY utc, parameter ROWS CURRENT ROW",
        "ORDER BY utc",
        "ORDER BY utc RANGE INTERVAL '7 hours' PRECEDING",
        "ORDER BY utc RANGE BETWEEN INTERVAL '1 day' PRECEDING AND INTERVAL '90 minutes' PRECEDING",
        "ORDER BY utc DESC RANGE BETWEEN CURRENT ROW AND INTERVAL '2 hours' FOLLOWING",
        "ORDER BY coalesce(aqi, 0)::bigint RANGE BETWEEN 3 PRECEDING AND 1 FOLLOWING",
        "ORDER BY aqi GROUPS 1 PRECEDING",
        "",
    ];
    let ingested = IngestedDataset::new(41);
    let mut random = Rng::with_seed(41);
    let mut rows = 0;
    let nodes = nodes(&ingested);
    for window in windows {
        let calls = functions.map(|function| format!("{function} OVER (PARTITION BY full_aqs_id {window})")).join(", ");
        for condition in ["true", CONDITIONS[random.usize(1..CONDITIONS.len())]] {
            let sql = format!(
                "SELECT full_aqs_id, parameter, utc, site_name, latitude, {calls} FROM observations WHERE {condition}"
            );
            rows += check(&nodes[random.usize(..2)], &sql, 5).await;
        }
    }
    assert!(rows > 10_000, "{rows}");
}

#[tokio::test]
#[ignore = "long"]
async fn aggregates_match_the_reference() {
    let aggregates = "stddev(aqi), var_pop(raw_concentration), median(concentration), median(aqi), count(*), \
        percentile_cont(0.98) WITHIN GROUP (ORDER BY concentration), mode(category), bool_or(aqi > 50), \
        percentile_cont(0.3) WITHIN GROUP (ORDER BY raw_concentration DESC) FILTER (WHERE aqi > 20), \
        arg_max(utc, utc), arg_min(utc, utc) FILTER (WHERE aqi > 30), first_value(aqi ORDER BY utc DESC, parameter), \
        first_value(aqi ORDER BY aqi DESC), avg(abs(concentration)) FILTER (WHERE aqi > 30), max(site_name)";
    let ingested = IngestedDataset::new(42);
    for node in nodes(&ingested) {
        for keys in [
            "parameter",
            "latitude, full_aqs_id",
            "full_aqs_id, utc::date",
            "date_trunc('hour', utc), parameter, aqs_id",
            "site_name, category",
        ] {
            let key_count = keys.replace("',", "").split(',').count();
            for condition in CONDITIONS {
                let sql = format!("SELECT {keys}, {aggregates} FROM observations WHERE {condition} GROUP BY {keys}");
                check(&node, &sql, key_count).await;
            }
        }
    }
}

#[tokio::test]
#[ignore = "long"]
async fn joins_match_the_reference() {
    let ingested = IngestedDataset::new(43);
    let mut random = Rng::with_seed(43);
    let mut rows = 0;
    for node in nodes(&ingested) {
        for (join, on) in [
            ("JOIN", "a.utc = b.utc"),
            ("JOIN", "a.utc = b.utc AND a.aqi < b.aqi"),
            ("JOIN", "a.parameter = b.parameter AND a.utc = b.utc - INTERVAL '1 hour'"),
            // The values repeat, are unordered and include nulls.
            ("JOIN", "a.aqi = b.aqi"),
            ("LEFT JOIN", "a.aqi = b.aqi"),
            ("LEFT JOIN", "a.utc = b.utc AND b.parameter = 'CO'"),
        ] {
            for condition in ["true", CONDITIONS[random.usize(1..CONDITIONS.len())]] {
                let sql = format!(
                    "SELECT a.full_aqs_id, a.utc, a.concentration, b.full_aqs_id, b.parameter, b.utc, b.aqi \
                     FROM (SELECT * FROM observations WHERE {condition}) a {join} observations b \
                     ON a.full_aqs_id = b.full_aqs_id AND {on}"
                );
                rows += check(&node, &sql, 7).await;
            }
        }
    }
    assert!(rows > 50_000, "{rows}");
}

#[tokio::test]
#[ignore = "long"]
async fn long_series_are_reduced_in_parts_and_windows_need_little_memory() {
    let directory = tempfile::tempdir().expect("the temporary directory is writable");
    let root = directory.path().join("generated");
    generate(&root, &GenerateOptions { days: 12, sites: 1500, seed: 44, ..GenerateOptions::default() })
        .expect("the dataset can be generated");
    let node = SingleNodeFixture::from_directory(&root);
    // The second median has more distinct values than a histogram holds.
    let sql = "SELECT unit, median(concentration), median(concentration + latitude), stddev(aqi), arg_max(utc, utc) \
               FROM observations GROUP BY unit";
    assert_eq!(check(&node, sql, 1).await, 3);

    let planner = Planner::new(12 << 20, 1, overlay_air_quality::extension()).expect("the planner can be created");
    let small = node.with_planner(planner);
    let sql = "SELECT count(*), max(previous) FROM (SELECT lag(concentration) OVER (PARTITION BY full_aqs_id, parameter \
               ORDER BY utc) AS previous FROM observations)";
    assert_eq!(small.query(sql, ScanPath::Any).await, Ok(node.query(sql, ScanPath::Reference).await.expect(sql)));

    // Copying these five columns would take 3.3 MB.
    let smaller = node.with_planner(Planner::new(3 << 20, 1, Default::default()).expect("the planner can be created"));
    let sql = "SELECT full_aqs_id, median(concentration + raw_concentration + aqi + category), max(utc) \
               FROM observations GROUP BY 1";
    assert_eq!(smaller.query(sql, ScanPath::Any).await, Ok(node.query(sql, ScanPath::Any).await.expect(sql)));
}

/// The first or last partition decides the result, unless it has no usable row or overlaps its neighbour.
#[tokio::test]
async fn first_and_last_values_of_long_series_match_the_reference() {
    let columns = [("series", ColumnRole::Tag), ("step", ColumnRole::Field), ("reading", ColumnRole::Field)];
    let columns = columns.map(|(name, role)| ColumnDef::new(name, DataType::Int32, role)).into();
    let schema = TableSchema::new(TableDefinition { columns, series_key: vec![0], ..Default::default() }).unwrap();
    // The steps of a partition are 3,001 higher than those of the previous one, and span 6,000.
    let parts = [0, 1, 2].map(|partition| {
        let step = |row: i32| partition * 3001 + row % 2000 * 3;
        let has_reading = |row: i32| match row / 2000 {
            0 => partition == 1,
            1 => partition != 2 || row % 2000 < 10,
            2 => partition != 0 || row % 2000 > 1990,
            _ => true,
        };
        let column = |value: &dyn Fn(i32) -> Option<i32>| Arc::new(Int32Array::from_iter((0..10_000).map(value))) as _;
        let columns = vec![
            column(&|row| Some(row / 2000)),
            column(&|row| Some(step(row))),
            column(&|row| has_reading(row).then(|| step(row))),
        ];
        (&schema, RecordBatch::try_new(Arc::clone(schema.arrow()), columns).unwrap())
    });
    let table = StoredTable::from_parts(&schema, &parts, Layout { zone_rows: 1500 });
    let node = SingleNodeFixture::from_table(table.store(|_| false), table.pinned());
    for aggregates in [
        "arg_max(reading, step)",
        "arg_min(reading, step)",
        "arg_max(step, step), arg_max(reading, step) FILTER (WHERE step < 7000)",
        "arg_max(reading, step), arg_min(reading, step)",
        "arg_max(reading, step), count(*)",
    ] {
        assert_eq!(check(&node, &format!("SELECT series, {aggregates} FROM observations GROUP BY 1"), 1).await, 5);
    }
}

#[tokio::test]
async fn rows_of_other_nodes_are_put_in_time_order() {
    let cluster = Cluster::start(Setup::default()).await;
    let statement = |key: &str| {
        format!(
            "SELECT full_aqs_id, parameter, utc, lag(utc) OVER (PARTITION BY {key}, parameter ORDER BY utc) \
             FROM observations ORDER BY 1, 2, 3"
        )
    };
    let rows = async |statement: String| cluster.query(sql(&statement)).await.expect("the query succeeds").rows;
    // A computed key is left to DataFusion.
    let by_series = statement("full_aqs_id");
    let sorted = statement("full_aqs_id || '.'");
    assert!(rows(format!("EXPLAIN {by_series}")).await.join("\n").contains("SeriesExec"));
    assert!(!rows(format!("EXPLAIN {sorted}")).await.join("\n").contains("SeriesExec"));
    assert!(rows(by_series).await == rows(sorted).await);
}
