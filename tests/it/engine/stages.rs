//! Tests the plan stages that scanning nodes execute. Partial aggregates and top-k must match DataFusion's result over
//! all rows, and must be bit-identical for any number of nodes.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int32Array, Int64Array, RecordBatch};
use arrow::datatypes::DataType;
use fastrand::Rng;
use overlay_core::TableSchema;
use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition};
use overlay_engine::message::ScanPath;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_runtime::threads::BackgroundRuntime;
use overlay_storage::Layout;
use serde_json::json;

use crate::engine::scan_paths::{IngestedDataset, SingleNodeFixture};
use crate::support::client::sql;
use crate::support::cluster::{Cluster, Setup, TestTopology};
use crate::support::stored_table::StoredTable;

const KEYS: [&str; 15] = [
    "parameter",
    "full_aqs_id",
    "site_name",
    "agency",
    "latitude",
    "aqi",
    "concentration",
    "date_trunc('hour', utc)",
    "extract(hour FROM utc)",
    "utc::date",
    "concentration > 12.5",
    "aqi % 3",
    "CASE WHEN unit = 'PPB' THEN 1 WHEN aqi > 40 THEN 2 END",
    "CASE WHEN aqi > 40 AND concentration < 9 THEN 'odd' WHEN aqi > 20 OR unit = 'PPB' THEN 'high' WHEN aqi > 9 THEN 'odd' END",
    "(concentration / 7)::int",
];

const AGGREGATES: [&str; 32] = [
    "count(*)",
    "count(concentration)",
    "count(site_name)",
    "count(*) FILTER (WHERE aqi > 30)",
    "sum(concentration)",
    "avg(concentration)",
    "min(concentration)",
    "max(concentration)",
    "avg(latitude)",
    "max(longitude)",
    "sum(aqi)",
    "avg(aqi)",
    "min(aqi)",
    "max(utc)",
    "min(concentration * aqi)",
    "sum(CASE WHEN concentration > 20 THEN 1 ELSE 0 END)",
    "avg(concentration) FILTER (WHERE parameter = 'OZONE')",
    "max(aqi) FILTER (WHERE false)",
    "min(aqi::double)",
    "max(category::double)",
    "sum(latitude * 1e-20)",
    "avg(concentration * 1e-9)",
    "max(greatest(aqi, concentration) * abs(latitude - 30))",
    "stddev(aqi)",
    "var_pop(aqi) FILTER (WHERE unit = 'PPB')",
    "regr_count(aqi, concentration)",
    "count(DISTINCT full_aqs_id)",
    "count(DISTINCT agency)",
    "count(DISTINCT extract(hour FROM utc))",
    "count(DISTINCT aqi)",
    "min(site_name)",
    "max(agency)",
];

const CONDITIONS: [&str; 14] = [
    "lower(parameter) = 'pm2.5' AND aqi > 9",
    "true",
    "parameter = 'OZONE'",
    "parameter = 'OZONE' AND concentration > 20",
    "concentration BETWEEN 3 AND 17.5",
    "concentration IS NULL",
    "concentration IS NOT NULL AND category IS NOT NULL",
    "full_aqs_id LIKE '%3%' AND nullif(parameter, 'CO') <> 'NO2'",
    "aqi <> 7 AND site_name > 'H' AND 100 / (aqi - 7) > 2",
    "length(unit) = 3 AND aqi < 44",
    "utc >= TIMESTAMP '2020-08-16 07:00:00'",
    "aqi IN (3, 5, 8, 13, 21, 34, 55) OR latitude > 40",
    "parameter = 'XENON'",
    "false",
];

fn sample(random: &mut Rng, choices: &[&'static str], max_count: usize) -> Vec<&'static str> {
    let count = random.usize(0..=max_count);
    random.choose_multiple(choices.iter().copied(), count)
}

/// Returns a random grouping statement and its number of key columns.
fn random_grouping(random: &mut Rng) -> (String, usize) {
    let keys = sample(random, &KEYS, 3);
    let mut aggregates = sample(random, &AGGREGATES, 4);
    if keys.is_empty() && aggregates.is_empty() {
        aggregates.push("avg(concentration)");
    }
    let columns = [keys.as_slice(), aggregates.as_slice()].concat().join(", ");
    let condition = CONDITIONS[random.usize(..CONDITIONS.len())];
    let positions: Vec<String> = (1..=keys.len()).map(|position| position.to_string()).collect();
    let groups = if keys.is_empty() { String::new() } else { format!(" GROUP BY {}", positions.join(", ")) };
    (format!("SELECT {columns} FROM observations WHERE {condition}{groups}"), keys.len())
}

/// Returns whether the statement has an aggregate that needs the distinct values of each group.
fn needs_distinct_values(sql: &str) -> bool {
    ["DISTINCT", "min(site_name)", "max(agency)"].iter().any(|aggregate| sql.contains(aggregate))
}

/// Returns whether two rows are equal, allowing for rounding errors in the aggregates.
pub(super) fn rows_match(row: &str, other: &str, key_count: usize) -> bool {
    let row: Vec<&str> = row.split('|').collect();
    let other: Vec<&str> = other.split('|').collect();
    let is_close = |(index, (cell, expected)): (usize, (&&str, &&str))| {
        let numbers = cell.parse::<f64>().ok().zip(expected.parse::<f64>().ok()).filter(|_| index >= key_count);
        cell == expected || numbers.is_some_and(|(a, b)| (a - b).abs() <= 1e-9 * a.abs().max(b.abs()))
    };
    row.len() == other.len() && row.iter().zip(&other).enumerate().all(is_close)
}

pub(super) async fn explain(node: &SingleNodeFixture, sql: &str) -> String {
    node.query(&format!("EXPLAIN {sql}"), ScanPath::Any).await.expect("EXPLAIN succeeds").join("\n")
}

#[tokio::test]
#[ignore = "long"]
async fn partial_aggregates_match_the_reference() {
    let ingested = IngestedDataset::new(21);
    let nodes = [SingleNodeFixture::new(21), SingleNodeFixture::new(22), ingested.node(1)];
    let mut random = Rng::with_seed(21);
    // Each pair counts (all statements, pushed-down statements). Statements that need distinct values are counted
    // separately.
    let mut distinct_counts = (0, 0);
    let mut plain_counts = (0, 0);
    let mut groups = 0;
    for _ in 0..280 {
        let (sql, keys) = random_grouping(&mut random);
        let node = random.choice(&nodes).expect("there is at least one node");
        let counts = if needs_distinct_values(&sql) { &mut distinct_counts } else { &mut plain_counts };
        let is_pushed_down = explain(node, &sql).await.contains("stage=partial aggregate");
        *counts = (counts.0 + 1, counts.1 + usize::from(is_pushed_down));
        let expected = node.query(&sql, ScanPath::Reference).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
        let result = node.query(&sql, ScanPath::Any).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
        let mismatch = result.iter().zip(&expected).find(|(row, other)| !rows_match(row, other, keys));
        assert!(result.len() == expected.len() && mismatch.is_none(), "{sql}: {mismatch:?}");
        groups += result.len();
    }
    assert!(
        plain_counts.1 * 5 > plain_counts.0 * 4 && distinct_counts.1 > 10,
        "too few statements were pushed down: {plain_counts:?}, {distinct_counts:?}"
    );
    assert!(groups > 15_000, "{groups} groups");
}

/// Each series has hundreds of rows in a partition, so a scan copies whole runs to aggregate them.
#[tokio::test]
async fn aggregates_of_long_runs_match_the_reference() {
    let columns = vec![
        ColumnDef::new("series", DataType::Int32, ColumnRole::Tag),
        ColumnDef::new("reading", DataType::Float64, ColumnRole::Field),
        ColumnDef::new("step", DataType::Int64, ColumnRole::Field),
    ];
    let schema = TableSchema::new(TableDefinition { columns, series_key: vec![0], ..Default::default() }).unwrap();
    let parts = [0, 1, 2].map(|partition| {
        let rows = || partition * 200..6000;
        let columns: Vec<ArrayRef> = vec![
            Arc::new(Int32Array::from_iter_values(rows().map(|row| row / 150))),
            Arc::new(Float64Array::from_iter(
                rows().map(|row| (row % 7 > 0).then(|| f64::from(row % 90 + partition) / 100.0)),
            )),
            Arc::new(Int64Array::from_iter_values(rows().map(i64::from))),
        ];
        (&schema, RecordBatch::try_new(Arc::clone(schema.arrow()), columns).unwrap())
    });
    let table = StoredTable::from_parts(&schema, &parts, Layout { zone_rows: 1000 });
    let node = SingleNodeFixture::from_table(table.store(|_| false), table.pinned());
    for key in ["series", "series % 4", "step % 5"] {
        for condition in ["true", "series % 3 = 1", "step BETWEEN 1100 AND 1400", "reading > 0.5"] {
            let sql = format!(
                "SELECT {key}, count(*), avg(reading), sum(step), max(series) FROM observations WHERE {condition} GROUP BY 1"
            );
            assert!(check_against_reference(&node, &sql, 1).await > 0, "{sql}");
        }
    }
}

/// Checks that a statement returns the reference result, and returns its number of rows.
pub(super) async fn check_against_reference(node: &SingleNodeFixture, sql: &str, key_count: usize) -> usize {
    check_against_equivalent(node, sql, sql, key_count).await
}

/// Like [`check_against_reference`], but computes the reference result from an equivalent statement.
pub(super) async fn check_against_equivalent(
    node: &SingleNodeFixture,
    sql: &str,
    equivalent: &str,
    key_count: usize,
) -> usize {
    let actual = node.query(sql, ScanPath::Any).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
    let expected =
        node.query(equivalent, ScanPath::Reference).await.unwrap_or_else(|error| panic!("{equivalent}: {error}"));
    assert_eq!(actual.len(), expected.len(), "{sql}");
    for (actual, expected) in actual.iter().zip(&expected) {
        assert!(rows_match(actual, expected, key_count), "{sql}\n{actual}\n{expected}");
    }
    actual.len()
}

/// Sites come and go, so some of the shared runs are empty in each partition. The scans are long enough for larger jobs,
/// and selective enough for the matches of several zones to be aggregated together.
#[tokio::test]
#[ignore = "long"]
async fn long_scans_of_changing_sites_match_the_reference() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("generated");
    generate(&root, &GenerateOptions { days: 24, sites: 60, ..GenerateOptions::default() }).unwrap();
    let node = SingleNodeFixture::from_directory(&root);
    let mut groups = 0;
    for condition in
        ["true", "aqi = 31", "utc = '2020-08-20 03:00'", "site_name LIKE '%1%' AND aqi % 40 = 1", "agency LIKE '%a%'"]
    {
        for (sql, key_count) in [
            (
                format!(
                    "SELECT agency, utc::date, count(aqi), avg(concentration), max(latitude) FROM observations WHERE {condition} GROUP BY 1, 2"
                ),
                2,
            ),
            (
                format!(
                    "SELECT count(DISTINCT aqs_id), count(DISTINCT aqi), sum(aqi) FROM observations WHERE {condition}"
                ),
                0,
            ),
            (format!("SELECT full_aqs_id, median(aqi), min(agency) FROM observations WHERE {condition} GROUP BY 1"), 1),
            (format!("SELECT aqi FROM observations WHERE {condition} AND aqi > 0 ORDER BY 1 DESC LIMIT 9"), 1),
            (format!("SELECT concentration FROM observations WHERE {condition} ORDER BY 1 DESC LIMIT 3"), 1),
        ] {
            groups += check_against_reference(&node, &sql, key_count).await;
        }
    }
    assert!(groups > 500, "{groups}");
}

/// Each distinct value is counted once, regardless of the other distinct aggregates in the group.
#[tokio::test]
async fn multiple_distinct_counts_are_pushed_down() {
    let node = SingleNodeFixture::new(27);
    let aggregates =
        "count(DISTINCT full_aqs_id), count(DISTINCT agency), count(DISTINCT unit), min(site_name), count(*)";
    let mixed = "count(DISTINCT agency), count(DISTINCT utc), count(DISTINCT category), count(*), min(aqi), avg(aqi)";
    let keys = ["parameter, ", "agency, parameter, ", "utc::date, ", "utc, ", ""];
    for (keys, totals) in keys.into_iter().flat_map(|keys| [(keys, aggregates), (keys, mixed)]) {
        let groups = keys.trim_end_matches(", ");
        let group_by = if groups.is_empty() { String::new() } else { format!("GROUP BY {groups}") };
        let sql = format!("SELECT {keys}{totals} FROM observations {group_by}");
        assert!(explain(&node, &sql).await.contains("stage=partial aggregate"), "{sql}");
        let expected = node.query(&sql, ScanPath::Reference).await;
        assert!(expected.as_ref().is_ok_and(|rows| !rows.is_empty()), "{expected:?}");
        assert_eq!(node.query(&sql, ScanPath::Any).await, expected, "{sql}");
    }
}

#[tokio::test]
#[ignore = "long"]
async fn top_k_per_zone_matches_the_reference() {
    const COLUMNS: [&str; 8] =
        ["concentration", "aqi", "utc", "site_name", "parameter", "latitude", "category", "full_aqs_id"];
    let ingested = IngestedDataset::new(23);
    let nodes = [SingleNodeFixture::new(23), ingested.node(1)];
    let mut random = Rng::with_seed(23);
    for _ in 0..120 {
        let count = random.usize(1..=3);
        let columns = random.choose_multiple(COLUMNS, count);
        let order: Vec<String> = columns
            .iter()
            .map(|column| {
                let direction = random.choice(["ASC", "DESC"]).expect("there are two choices");
                format!(
                    "{column} {direction} NULLS {}",
                    random.choice(["FIRST", "LAST"]).expect("there are two choices")
                )
            })
            .collect();
        let condition = CONDITIONS[random.usize(..CONDITIONS.len())];
        let limit = random.usize(1..90);
        let sql = format!(
            "SELECT {} FROM observations WHERE {condition} ORDER BY {} LIMIT {limit}",
            columns.join(", "),
            order.join(", ")
        );
        // Only the first fixture has -0.0, which is never stored. DataFusion's top-k is not consistent for it.
        let nodes = &nodes[usize::from(columns.contains(&"concentration"))..];
        let node = random.choice(nodes).expect("there is at least one node");
        assert!(condition == "false" || explain(node, &sql).await.contains("stage=top"), "{sql}");
        // Ties may be broken either way, but only the sort columns are selected, so the result is deterministic.
        let columns = columns.join(", ");
        let order = order.join(", ");
        let numbered =
            format!("SELECT *, row_number() OVER (ORDER BY {order}) AS n FROM observations WHERE {condition}");
        let reference = format!("SELECT {columns} FROM ({numbered}) t WHERE n <= {limit}");
        let expected = node.query(&reference, ScanPath::Reference).await.expect("the reference is valid");
        assert_eq!(node.query(&sql, ScanPath::Any).await, Ok(expected), "{sql}");
    }
}

/// Aggregates that are too numerous or too long for a scanning node still succeed, on the Leader.
#[tokio::test]
#[ignore = "long"]
async fn oversized_aggregates_fall_back_to_sending_rows() {
    // Unoptimised, the long expression needs the stack of a node's plan threads, which is larger than a test's.
    let plan_threads = BackgroundRuntime::for_plans(1).expect("threads can be started");
    let comparison = plan_threads.handle().spawn(async {
        let node = SingleNodeFixture::new(26);
        let counts: Vec<String> = (0..161).map(|aqi| format!("count(*) FILTER (WHERE aqi > {aqi})")).collect();
        let terms: Vec<String> = (0..60).map(|term| format!("- latitude * {term}.5 + longitude")).collect();
        for columns in [counts.join(", "), format!("max(concentration {})", terms.join(" "))] {
            let sql = format!("SELECT {columns} FROM observations");
            assert!(!explain(&node, &sql).await.contains("stage="), "{sql}");
            let expected = node.query(&sql, ScanPath::Reference).await;
            assert!(expected.is_ok(), "{expected:?}");
            assert_eq!(node.query(&sql, ScanPath::Any).await, expected, "{sql}");
        }
    });
    comparison.await.expect("the results are equal");
}

/// An error in a selected row fails the query, but a row that is filtered out cannot cause one.
#[tokio::test]
async fn expression_fails_only_on_selected_rows() {
    let node = SingleNodeFixture::new(24);
    let sql = "SELECT parameter, sum(100 / (aqi - 7)) FROM observations WHERE aqi > 7 GROUP BY parameter";
    let expected = node.query(sql, ScanPath::Reference).await;
    assert!(expected.as_ref().is_ok_and(|rows| !rows.is_empty()), "{expected:?}");
    assert_eq!(node.query(sql, ScanPath::Any).await, expected);
    assert!(explain(&node, sql).await.contains("stage=partial aggregate"));
    let outcome = node.query(&sql.replace("aqi > 7", "aqi > 6"), ScanPath::Any).await;
    assert!(outcome.as_ref().is_err_and(|error| error.contains("zero")), "{outcome:?}");
}

#[tokio::test]
#[ignore = "long"]
async fn result_is_bit_identical_for_any_number_of_nodes() {
    let replicas = json!(2);
    let single_node = Cluster::start(Setup { topology: TestTopology::Embedded, ..Setup::default() }).await;
    let six_nodes = Cluster::start(Setup { replicas, ..Setup::default() }).await;
    let mut random = Rng::with_seed(25);
    // Exclude statements whose sums depend on the order of addition. Tiny values (`1e-9`, `1e-20`) are summed in
    // floating point, as are moments, and statements that need distinct values may be aggregated on the Leader.
    let is_exact = |text: &String| {
        !["1e-", "stddev", "var_pop"].iter().any(|it| text.contains(it)) && !needs_distinct_values(text)
    };
    let statements = std::iter::repeat_with(|| random_grouping(&mut random).0).filter(is_exact);
    for statement in statements.take(40) {
        let [single_result, distributed_result] =
            [&single_node, &six_nodes].map(|cluster| cluster.query(sql(&statement)));
        let single_result = single_result.await.expect("the query succeeds");
        let distributed_result = distributed_result.await.expect("the query succeeds");
        assert_eq!(distributed_result.rows, single_result.rows, "{statement}");
        assert!(distributed_result.footer.coverage.is_complete());
    }

    // Traffic is proportional to the number of groups, which each node sends once.
    for (key, groups) in [("parameter", 6), ("full_aqs_id", 20)] {
        let statement = format!("SELECT {key}, avg(concentration) FROM observations GROUP BY {key}");
        let result = six_nodes.query(sql(&statement)).await.expect("the query succeeds");
        assert!(result.rows.len() >= groups, "{statement}: {} groups", result.rows.len());
        let bytes = result.footer.work.iter().map(|work| work.bytes_sent).max().expect("at least one node scanned");
        let bound = 32 * result.rows.len() as u64 + 400;
        assert!(bytes > 0 && bytes <= bound, "{statement}: a node sent {bytes} bytes, but the limit is {bound}");
    }
}

#[tokio::test]
#[ignore = "long"]
async fn pre_aggregates_by_parameter_need_only_one_scan() {
    let cluster = Cluster::start(Setup::default()).await;
    let query = async |aggregates: &str, condition: &str| {
        let statement =
            format!("SELECT parameter, {aggregates} FROM observations WHERE {condition} GROUP BY 1 ORDER BY 1");
        let result = cluster.query(sql(&statement)).await.expect("the query succeeds");
        (result.footer.work.iter().any(|work| work.rows_scanned > 0), result.rows)
    };
    // A filtered aggregate must not be cached as the pre-aggregate of all rows.
    query("avg(concentration), sum(aqi)", "aqi > 30").await;
    for (aggregates, needs_scan) in [
        ("avg(concentration), sum(aqi)", true),
        ("avg(aqi)", true),
        ("avg(raw_concentration), min(aqi), count(*)", true),
        ("max(aqi), count(aqi)", true),
        ("max(aqi + 1)", true),
        ("count(*), max(aqi), sum(concentration), avg(aqi), sum(aqi), count(aqi), min(aqi)", false),
    ] {
        // This condition holds for every row, but the statistics cannot prove it.
        let (was_scanned, expected) = query(aggregates, "length(unit) < 99").await;
        assert!(was_scanned && expected.len() >= 6);
        assert_eq!(query(aggregates, "true").await, (needs_scan, expected), "{aggregates}");
    }
}

#[tokio::test]
async fn pre_aggregates_do_not_hide_a_dead_node() {
    let mut cluster = Cluster::start(Setup::default()).await;
    let statement = "SELECT parameter, count(*), max(aqi) FROM observations GROUP BY 1";
    cluster.query(sql(statement)).await.expect("the query succeeds");
    let second_result = cluster.query(sql(statement)).await.expect("the query succeeds");
    assert!(
        second_result.footer.work.iter().all(|work| work.rows_scanned == 0),
        "the second query uses pre-aggregates"
    );
    let days = cluster.stored_dates("F");
    cluster.kill("F");
    assert_eq!(
        cluster.query(sql(statement)).await.err().expect("the query fails because partitions are missing").dates,
        days
    );
}

#[tokio::test]
async fn explain_analyze_reports_the_work_of_each_node() {
    let cluster = Cluster::start(Setup::default()).await;
    let statement = "SELECT parameter, avg(concentration) FROM observations GROUP BY parameter ORDER BY 1";
    let planned = cluster.query(sql(&format!("EXPLAIN {statement}"))).await.expect("EXPLAIN succeeds").rows.join("\n");
    let analysed = cluster
        .query(sql(&format!("EXPLAIN ANALYZE {statement}")))
        .await
        .expect("EXPLAIN ANALYZE succeeds")
        .rows
        .join("\n");
    for node in ["B", "C", "D", "E", "F"] {
        assert!(planned.contains(&format!("{node}: ")), "{planned}");
        assert!(analysed.contains(&format!("{node}: ")), "{analysed}");
    }
    assert!(analysed.contains("bytes sent") && analysed.contains("elapsed_compute"), "{analysed}");
    // Both outputs show the same operator tree.
    let operators = |text: &str| {
        let lines = text.lines().filter(|line| line.contains("Exec"));
        lines.map(|line| line.split([':', ',']).next().unwrap_or_default().to_owned()).collect::<Vec<_>>()
    };
    let planned = operators(&planned);
    let analysed = operators(&analysed);
    assert_eq!(planned[1..], analysed[1..], "{analysed:?}");
}

#[tokio::test]
async fn explain_reports_why_rows_are_sent() {
    let node = SingleNodeFixture::new(1);
    for (columns, keys, reason) in [
        ("parameter, median(aqi)", "1", "median(observations.aqi) cannot be pushed down"),
        ("upper(agency || aqi::text), max(aqi)", "1", "grouping by upper"),
        ("parameter, median(aqi)", "ROLLUP (parameter)", "grouping sets cannot be pushed down"),
    ] {
        let plan = explain(&node, &format!("SELECT {columns} FROM observations GROUP BY {keys}")).await;
        assert!(plan.contains(&format!("sends rows because {reason}")), "{plan}");
    }
    for (sql, reason) in [
        ("SELECT max(a.aqi) FROM observations a JOIN observations b USING (utc)", "joins are computed at the Leader"),
        ("SELECT rank() OVER (ORDER BY aqi) FROM observations", "windows are computed at the Leader"),
        ("SELECT max(aqi) FROM observations WHERE random() < 2", "the condition cannot be pushed down completely"),
        ("SELECT max(aqi) FROM (SELECT aqi FROM observations LIMIT 5)", "the aggregate is not directly above"),
        ("SELECT aqi FROM observations ORDER BY aqi LIMIT 4097", "top-k pushdown requires ordering by columns"),
    ] {
        let plan = explain(&node, sql).await;
        assert!(plan.contains(&format!("sends rows because {reason}")) && plan.contains("exchange=tree"), "{plan}");
    }
}

#[tokio::test]
async fn high_cardinality_groups_are_sent_as_rows_with_identical_sums() {
    let directory = tempfile::tempdir().expect("the temporary directory is writable");
    let root = directory.path().join("generated");
    generate(&root, &GenerateOptions { days: 4, sites: 400, seed: 28, ..GenerateOptions::default() })
        .expect("the dataset can be generated");
    let node = SingleNodeFixture::from_directory(&root);
    let grouping_sql = |time: &str, condition: &str| {
        format!(
            "SELECT full_aqs_id, {time}, sum(concentration), max(aqi) FROM observations WHERE {condition} GROUP BY 1, 2"
        )
    };
    let plan = explain(&node, &grouping_sql("utc", "true")).await;
    assert!(plan.contains("sends rows because there could be nearly as many groups as rows"), "{plan}");
    for coarser in ["date_trunc('day', utc)", "extract(hour FROM utc)"] {
        assert!(explain(&node, &grouping_sql(coarser, "true")).await.contains("stage=partial aggregate"), "{coarser}");
    }
    // This condition selects the same rows, but the planner estimates a fifth of them, which is few enough to push
    // down.
    let pushed_down = grouping_sql("utc", "length(unit) < 99");
    assert!(explain(&node, &pushed_down).await.contains("stage=partial aggregate"));
    let result = node.query(&grouping_sql("utc", "true"), ScanPath::Any).await.expect("the query succeeds");
    assert!(
        result.len() > 10_000 && result == node.query(&pushed_down, ScanPath::Any).await.expect("the query succeeds")
    );
}

#[tokio::test]
async fn string_views_preserve_rows_order_and_types() {
    let directory = tempfile::tempdir().expect("the temporary directory is writable");
    let root = directory.path().join("generated");
    // Generate more rows than fit in one batch.
    generate(&root, &GenerateOptions { days: 2, sites: 300, seed: 29, ..GenerateOptions::default() })
        .expect("the dataset can be generated");
    let node = SingleNodeFixture::from_directory(&root);
    let previous_aqi = "lag(aqi) OVER (PARTITION BY full_aqs_id, parameter ORDER BY utc)";
    let self_join = "observations p LEFT JOIN observations o ON o.full_aqs_id = p.full_aqs_id AND o.utc = p.utc AND o.parameter = 'CO'";
    for sql in [
        format!("SELECT site_name, {previous_aqi} FROM observations ORDER BY utc DESC, full_aqs_id, parameter"),
        format!("SELECT upper(site_name), {previous_aqi} FROM observations ORDER BY utc, full_aqs_id, parameter"),
        format!("SELECT o.agency, count(*), max(o.aqi) FROM {self_join} GROUP BY 1 ORDER BY 1 LIMIT 7"),
        format!("SELECT lower(p.unit) AS u, min(o.aqi) FROM {self_join} GROUP BY p.unit ORDER BY 1"),
        format!(
            "SELECT rank() OVER (PARTITION BY aqs_id ORDER BY aqi), {previous_aqi} FROM observations ORDER BY 1, 2"
        ),
        "SELECT agency, median(aqi) FROM observations GROUP BY 1 ORDER BY 1".to_owned(),
    ] {
        assert!(explain(&node, &sql).await.contains("AS Utf8View) as"), "{sql}");
        let result = async |path| {
            let (batches, _) = node.batches(&sql, path).await.expect("the query succeeds");
            (
                batches[0].schema(),
                arrow::util::pretty::pretty_format_batches(&batches).expect("the batches are printable").to_string(),
            )
        };
        assert!(result(ScanPath::Any).await == result(ScanPath::Reference).await, "{sql}");
    }
}

#[tokio::test]
async fn case_insensitive_parameter_filter_uses_comparisons() {
    let node = SingleNodeFixture::new(30);
    let cluster = Cluster::start(Setup::default()).await;
    let filter_sql = |condition: &str| format!("SELECT utc, aqi FROM observations WHERE {condition} ORDER BY 1, 2");
    for (condition, equivalent, uses_comparisons) in [
        ("upper(parameter) = 'PM2.5'", "parameter = 'PM2.5'", true),
        ("lower(parameter) = 'ozone' AND aqi > 9", "parameter = 'OZONE' AND aqi > 9", true),
        ("lower(parameter) = 'OZONE'", "false", false),
        ("lower(unit) = 'ppb'", "unit = 'PPB'", false),
    ] {
        let plan = explain(&node, &filter_sql(condition)).await;
        assert_eq!(plan.contains("path=comparisons"), uses_comparisons, "{plan}");
        let rows = async |condition| cluster.query(sql(&filter_sql(condition))).await.expect("the query succeeds").rows;
        assert_eq!(rows(condition).await, rows(equivalent).await, "{condition}");
    }
}

/// The Leader has nothing to compute for a statement that only filters, so it forwards the rows without decoding them.
/// This holds even if the statement goes through the full planner.
#[tokio::test]
async fn filter_only_statement_plans_to_a_bare_leaf() {
    let node = SingleNodeFixture::new(33);
    let is_forwarded = async |sql| node.plan(sql, ScanPath::Any).await.expect("planning succeeds").1.is_pass_through();
    assert!(is_forwarded("SELECT * FROM observations WHERE upper(parameter) = 'CO' AND site_name LIKE 'A%'").await);
    assert!(!is_forwarded("SELECT aqi + 1 FROM observations WHERE site_name LIKE 'A%'").await);
}

#[tokio::test]
async fn window_preserves_sharing_of_long_strings() {
    let sql = "SELECT long, lag(aqi) OVER (PARTITION BY site_name ORDER BY utc) FROM observations \
               CROSS JOIN (SELECT string_agg(site_name, ',')::varchar AS long FROM observations)";
    let node = SingleNodeFixture::new(34);
    assert!(explain(&node, sql).await.contains("SeriesExec"));
    let (batches, _) = node.batches(sql, ScanPath::Any).await.expect("the query succeeds");
    let strings = batches[0].column(0).as_string_view();
    assert!(strings.len() > 100 && strings.get_buffer_memory_size() < strings.len() / 8 * strings.value(0).len());
}

#[tokio::test]
#[ignore = "long"]
async fn series_windows_match_sorted_windows() {
    let node = SingleNodeFixture::new(31);
    let rows = "(SELECT o.* EXCLUDE (site_name), c.site_name FROM observations o LEFT JOIN observations c \
                ON c.full_aqs_id = o.full_aqs_id AND c.utc = o.utc AND c.parameter = 'CO')";
    let total_order = "utc DESC, latitude, longitude, concentration, aqi";
    for (function, order) in [
        ("lag(aqi)", total_order),
        ("lead(aqi, 3, -1)", total_order),
        ("lag(aqi, 2) IGNORE NULLS", total_order),
        ("lead(utc, 100000)", total_order),
        ("row_number()", total_order),
        ("rank()", "concentration DESC NULLS LAST"),
        ("dense_rank()", "category NULLS FIRST, utc"),
    ] {
        for (keys, condition) in [("full_aqs_id", "true"), ("site_name, parameter", "true"), ("aqs_id", "aqi % 2 = 2")]
        {
            let sql = format!(
                "SELECT {keys}, utc, aqi, {function} OVER (PARTITION BY {keys} ORDER BY {order}) FROM {rows} WHERE {condition}"
            );
            assert!(explain(&node, &sql).await.contains("SeriesExec"), "{sql}");
            let expected = node.query(&sql, ScanPath::Reference).await.expect("the query succeeds");
            assert!(node.query(&sql, ScanPath::Any).await.expect("the query succeeds") == expected, "{sql}");
        }
    }
}
