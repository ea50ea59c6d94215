//! Statements that exceed the memory limit spill to disk. They return the same rows as with enough memory, and their
//! files are removed however they end.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use fastrand::Rng;
use futures::future::join_all;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use serde_json::{Value, json};

use crate::support::client;
use crate::support::cluster::{Cluster, Setup, TestTopology, WAIT_TIMEOUT, wait_until};

const MEMORY: &str = "4MiB";
const SORT: &str = "SELECT * FROM observations ORDER BY concentration, site_name, full_aqs_id, parameter, utc";

/// Each needs more than [`MEMORY`], and has a defined order.
const STATEMENTS: [&str; 9] = [
    SORT,
    "SELECT * FROM observations ORDER BY aqi, full_aqs_id, parameter, utc LIMIT 9 OFFSET 60000",
    "SELECT latitude, parameter, utc, count(*), max(aqi), sum(aqi), min(agency) FROM observations GROUP BY 1, 2, 3 \
     ORDER BY 4, 5, 1, 2, 3 LIMIT 500",
    "SELECT count(*) FROM (SELECT DISTINCT site_name || agency || parameter || utc::text FROM observations)",
    "SELECT sum(abs(step)), max(name) FROM (SELECT aqi - lag(aqi) OVER w AS step, lead(site_name || agency) OVER w AS name \
     FROM observations WINDOW w AS (PARTITION BY parameter ORDER BY utc, full_aqs_id))",
    // With only columns as their keys, this window and the next would be computed by series, and fit.
    "SELECT sum(n * aqi), sum(length(name)) FROM (SELECT aqi, count(*) OVER w AS n, max(site_name || agency) OVER w AS name \
     FROM observations WINDOW w AS (PARTITION BY utc, category % 7))",
    // The frame is far longer than any partition.
    "SELECT sum(n), max(site_name || agency) FROM (SELECT *, sum(aqi) OVER (PARTITION BY utc, category % 7 \
     ORDER BY full_aqs_id, parameter, site_name, agency ROWS 1000000 PRECEDING) AS n FROM observations)",
    // The grouping's input is sorted by its last key. Its output is not, once it has spilled.
    "SELECT parameter, max(n) > 0 FROM (SELECT *, row_number() OVER (PARTITION BY parameter ORDER BY aqi) AS n \
     FROM observations) GROUP BY utc, site_name, agency, parameter ORDER BY parameter",
    "SELECT count(*), count(carried), sum(carried), sum(line) FROM (SELECT time_bucket_gapfill('30 minutes', utc, \
     '2020-08-15', '2020-08-17'), latitude, site_name || agency, parameter, locf(max(aqi)) AS carried, \
     interpolate(max(aqi)) AS line FROM observations GROUP BY 1, 2, 3, 4)",
];

/// Allows more time than usual, because statements wait for each other to finish spilling.
fn sql(statement: &str) -> QuerySpec {
    QuerySpec { time_left: Some(Duration::from_secs(300)), ..client::sql(statement) }
}

async fn start(topology: TestTopology, limits: Value) -> Cluster {
    let setup = Setup { topology, limits, sites: 300, ..Setup::default() };
    // On the mesh, some of the statements would fit in memory.
    Cluster::start_with_overrides(setup, |config| config["strategies"]["exchange"] = json!("tree")).await
}

fn spill_dir(cluster: &Cluster) -> PathBuf {
    let dirs = fs::read_dir(cluster.dir().join("state")).unwrap();
    dirs.map(|entry| entry.unwrap().path().join("A/spill")).find(|dir| dir.is_dir()).unwrap()
}

async fn wait_for_files(cluster: &Cluster, should_exist: bool) {
    wait_until("spill files appear or disappear", async || match fs::read_dir(spill_dir(cluster)).unwrap().count() {
        count if (count > 0) == should_exist => Ok(()),
        count => Err(format!("{count} files")),
    })
    .await;
}

async fn assert_fails(cluster: &Cluster, statement: &str, reason: Reason, text: &str) {
    let failure = cluster.query(sql(statement)).await.err().expect(statement);
    assert!(failure.reason == Some(reason) && failure.message.contains(text), "{statement}: {failure:?}");
}

#[tokio::test]
#[ignore = "long"]
async fn concurrent_statements_spill_and_return_the_same_rows() {
    let unlimited = start(TestTopology::Embedded, json!({})).await;
    let without_disk = start(TestTopology::Embedded, json!({ "memory_bytes_max": MEMORY, "spill_bytes_max": 0 })).await;
    let spilling = start(TestTopology::SixNodes, json!({ "memory_bytes_max": MEMORY, "threads": 2 })).await;
    let results = join_all(STATEMENTS.map(|statement| Box::pin(spilling.query(sql(statement))))).await;
    for (statement, actual) in STATEMENTS.into_iter().zip(results) {
        assert_fails(&without_disk, statement, Reason::Memory, "limits.memory_bytes_max").await;
        let actual = actual.expect(statement);
        let expected = unlimited.query(sql(statement)).await.unwrap();
        assert_eq!(actual.schema, expected.schema, "{statement}");
        assert!(!expected.rows.is_empty() && actual.ordered_rows == expected.ordered_rows, "{statement}");
        assert_eq!(actual.footer.coverage.answered, expected.footer.coverage.partitions, "{statement}");
    }
    wait_for_files(&spilling, false).await;

    // A repartition that spills can deadlock.
    let plan = spilling.query(sql(&format!("EXPLAIN ANALYZE {}", STATEMENTS[5]))).await.unwrap().rows.concat();
    assert!(plan.contains("SortExec") && !plan.contains("RepartitionExec"), "{plan}");
}

/// Starts a node with little memory, and a table that is large enough for Overlay's own groupings. Its rows are numbered
/// from 1 to 3 (`lap`), and from 1 to 100,000 (`n`).
async fn start_with_passes(memory_bytes_max: &str, spill_bytes_max: &str) -> Cluster {
    let limits = json!({ "memory_bytes_max": memory_bytes_max, "spill_bytes_max": spill_bytes_max, "threads": 2 });
    let cluster = start(TestTopology::Embedded, limits).await;
    let create = "CREATE TABLE passes AS SELECT n, lap, nullif(n * 7919 % 100000 - 50000, 0)::int AS segment, \
                  CASE WHEN n % 100 > 1 THEN 'note ' || n || ' ' || lap WHEN n % 100 = 1 THEN '' END AS note, \
                  'van ' || n % 7 AS van FROM generate_series(1, 3) AS s(lap), generate_series(1, 100000) AS t(n)";
    cluster.client().execute(sql(create)).await.unwrap();
    cluster
}

#[tokio::test]
#[ignore = "long"]
async fn many_groups_and_shared_rows_spill() {
    let cluster = start_with_passes("8MiB", "1GiB").await;
    let grouping = "ShardedAggregateExec";
    let cases: [(&str, &str, &[&str]); 6] = [
        (
            grouping,
            "SELECT count(*), count(segment), sum(segment), sum(c), sum(top) FROM \
             (SELECT segment, count(*) AS c, max(lap) AS top FROM passes GROUP BY segment, lap)",
            &["300000|299997|-150000|300000|600000"],
        ),
        (grouping, "SELECT count(DISTINCT note) FROM passes", &["294001"]),
        // The first key is the same in nearly all groups, and the second is a string.
        (
            "top=3",
            "SELECT coalesce(note, 'none'), count(*), sum(n) FROM passes GROUP BY note ORDER BY 2 DESC, note LIMIT 3",
            &["|3000|149853000", "none|3000|150150000", "note 10 1|1|10"],
        ),
        // An operand has a dictionary, and all sort keys are numbers.
        (
            "top=4",
            "SELECT n, lap, max(van) FROM passes GROUP BY n, lap ORDER BY count(*), n DESC, lap LIMIT 2 OFFSET 2",
            &["100000|3|van 5", "99999|1|van 4"],
        ),
        (
            grouping,
            "SELECT count(*), count(DISTINCT van) FROM (SELECT DISTINCT van, segment, note FROM passes)",
            &["296000|7"],
        ),
        (
            "MaterializeExec",
            "WITH s AS (SELECT note, van, random() < 0.5 AS fit FROM passes) SELECT sum(n), max(last) FROM \
             (SELECT count(note) AS n, max(van) AS last FROM s WHERE fit \
              UNION ALL SELECT count(note), max(van) FROM s WHERE NOT fit)",
            &["297000|van 6"],
        ),
    ];
    for (operator, statement, expected) in cases {
        assert_eq!(cluster.query(sql(statement)).await.expect(statement).ordered_rows, expected, "{statement}");
        let plan = cluster.query(sql(&format!("EXPLAIN ANALYZE {statement}"))).await.unwrap().rows.concat();
        // The second plan has no sharded groupings, so those have spilled without starting again.
        assert!(plan.contains(operator), "{statement}\n{plan}");
    }
    wait_for_files(&cluster, false).await;

    // Each statement needs the disk.
    let cluster = start_with_passes("8MiB", "64KiB").await;
    for (_, statement, _) in cases {
        assert_fails(&cluster, statement, Reason::SpillFull, "limits.spill_bytes_max").await;
    }
}

#[tokio::test]
#[ignore = "long"]
async fn joins_spill() {
    let cluster = start_with_passes("8MiB", "1GiB").await;
    // Only the notes of the second lap occur on both sides. Each side also has 2,000 empty ones and as many NULLs.
    let sides = "WITH a AS (SELECT * FROM passes WHERE lap < 3), \
                 b AS (SELECT n, nullif(note, '') AS note FROM passes WHERE lap > 1)";
    for (query, expected) in [
        ("count(*), sum(a.n - b.n) FROM a JOIN b USING (note)", "98000|0"),
        (
            "count(*), count(a.n), count(b.n) FROM a FULL JOIN b ON a.note = b.note AND a.n + b.n > 100000",
            "351000|200000|200000",
        ),
        (
            "count(*), min(lap) FROM a WHERE NOT EXISTS (SELECT 1 FROM b WHERE b.note = a.note AND b.n <= a.n)",
            "102000|1",
        ),
        (
            "count(*), max(a.lap) FROM a JOIN (SELECT note FROM b UNION ALL SELECT note FROM b) u USING (note)",
            "196000|2",
        ),
        // Nearly all keys are NULL.
        (
            "count(*), count(x.van || y.note) FROM passes x FULL JOIN passes y ON CASE WHEN x.n = 2 THEN x.note END = y.note",
            "599997|3",
        ),
    ] {
        let statement = format!("{sides} SELECT {query}");
        assert_eq!(cluster.query(sql(&statement)).await.expect(query).rows, [expected], "{query}");
    }
    let statement = "EXPLAIN ANALYZE SELECT count(*), sum(a.lap - b.lap) FROM passes a JOIN passes b USING (n)";
    let analysis = cluster.query(sql(statement)).await.unwrap().rows.concat();
    assert!(analysis.contains("index=shared") && analysis.ends_with("strategies.exchange is tree"), "{analysis}");
    wait_for_files(&cluster, false).await;
}

/// Returns a statement that forms many groups of `passes`.
fn random_grouping(rng: &mut Rng) -> String {
    let mut keys = vec!["note", "segment", "n", "nullif(n * 7919, 15838)", "segment % 5000", "n * 0.5::double"];
    let mut calls = vec!["count(note)", "sum(segment)", "avg(n / 8.0::double)", "min(note)", "max(van)", "median(lap)"];
    calls.extend(["count(DISTINCT lap)", "count(DISTINCT note)", "sum(n) FILTER (WHERE lap = 2)", "bool_or(lap > 2)"]);
    rng.shuffle(&mut keys);
    keys.truncate(rng.usize(1..3));
    keys.extend(rng.choice([Some("van"), Some("lap"), None]).unwrap());
    rng.shuffle(&mut calls);
    calls.truncate(rng.usize(..4));
    let columns =
        Vec::from_iter(keys.iter().chain(&calls).zip(0..).map(|(value, index)| format!("{value} AS c{index}")));
    let names = Vec::from_iter((0..columns.len()).rev().map(|index| format!("c{index}"))).join(", ");
    let top = if rng.bool() { format!("ORDER BY {names} LIMIT {}", rng.usize(1..3000)) } else { String::new() };
    format!("SELECT {} FROM passes GROUP BY {} {top}", columns.join(", "), keys.join(", "))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn random_groupings_need_little_memory() {
    let seed = std::env::var("OVERLAY_SEED").map_or(1, |seed| seed.parse().unwrap());
    let count = std::env::var("OVERLAY_STATEMENTS").map_or(4, |count| count.parse().unwrap());
    println!("OVERLAY_SEED={seed}");
    let mut rng = Rng::with_seed(seed);
    let (small, ample) = tokio::join!(start_with_passes("12MiB", "1GiB"), start_with_passes("1GiB", "1GiB"));
    for _ in 0..count {
        let statement = random_grouping(&mut rng);
        // Above a union, DataFusion groups the rows.
        let reference = statement
            .replace("passes", "(SELECT * FROM passes WHERE lap = 1 UNION ALL SELECT * FROM passes WHERE lap > 1)");
        let (rows, expected) = tokio::join!(small.query(sql(&statement)), ample.query(sql(&reference)));
        let mut rows = rows.expect(&statement).rows;
        let mut expected = expected.expect(&reference).rows;
        rows.sort_unstable();
        expected.sort_unstable();
        assert_eq!(rows.len(), expected.len(), "{statement}");
        assert_eq!(rows.iter().zip(&expected).find(|(row, expected)| row != expected), None, "{statement}");
    }
}

/// The groups fit in memory, but not the rows that the first tables pass on.
#[tokio::test]
#[ignore = "long"]
async fn memory_of_a_grouping_grows_with_its_groups_and_not_with_its_rows() {
    let limits = json!({ "memory_bytes_max": "40MiB", "spill_bytes_max": 0, "threads": 2 });
    let cluster = start(TestTopology::Embedded, limits).await;
    let create = "CREATE TABLE passes AS SELECT (n + lap % 2 * 100000) * 7919 AS segment, lap \
                  FROM generate_series(1, 80) AS s(lap), generate_series(1, 100000) AS t(n)";
    cluster.client().execute(sql(create)).await.unwrap();
    let statement =
        "SELECT count(*), min(n), sum(laps) FROM (SELECT count(*) AS n, sum(lap) AS laps FROM passes GROUP BY segment)";
    let plan = cluster.query(sql(&format!("EXPLAIN {statement}"))).await.unwrap().rows.concat();
    assert!(plan.contains("ShardedAggregateExec"), "{plan}");
    assert_eq!(cluster.query(sql(statement)).await.unwrap().rows, ["200000|40|324000000"]);
}

/// The sorts together need a fraction of the limit, but the first needs more than an equal share of it.
#[tokio::test]
async fn small_sorts_leave_their_memory_to_a_large_one() {
    let cluster = start_with_passes("32MiB", "0MiB").await;
    let mut parts = Vec::new();
    for last in std::iter::once(100_000).chain(1..16) {
        parts.push(format!("SELECT row_number() OVER (ORDER BY n * lap) AS place FROM passes WHERE n <= {last}"));
    }
    let statement = format!("SELECT count(*), max(place) FROM ({})", parts.join(" UNION ALL "));
    assert_eq!(cluster.query(sql(&statement)).await.unwrap().ordered_rows, ["300360|300000"]);
}

/// The sort writes more files than the whole limit could buffer.
#[tokio::test]
#[ignore = "long"]
async fn merge_leaves_memory_for_the_window_that_reads_it() {
    let cluster = start(TestTopology::Embedded, json!({ "memory_bytes_max": "1200KiB", "threads": 2 })).await;
    assert_eq!(cluster.query(sql(STATEMENTS[4])).await.unwrap().rows.len(), 1);
}

/// Few batches have a bitmap of nulls, so together they need less memory than their concatenation.
#[tokio::test]
#[ignore = "long"]
async fn sorts_a_column_with_few_nulls() {
    let cluster = start(TestTopology::Embedded, json!({ "memory_bytes_max": MEMORY })).await;
    let statement = "SELECT nullif(n % 5000, 0) FROM generate_series(1, 4) AS s(m), generate_series(1, 100000) AS t(n) \
                     ORDER BY 1 LIMIT 1 OFFSET 390000";
    // Each value occurs 80 times.
    assert_eq!(cluster.query(sql(statement)).await.unwrap().rows, ["4876"]);
}

#[tokio::test]
#[ignore = "long"]
async fn reports_what_fits_neither_in_memory_nor_on_disk() {
    let cluster = start(TestTopology::Embedded, json!({ "memory_bytes_max": MEMORY, "spill_bytes_max": "1MiB" })).await;
    assert_fails(&cluster, SORT, Reason::SpillFull, "limits.spill_bytes_max").await;
    wait_for_files(&cluster, false).await;
    for (statement, text) in [
        ("SELECT *, count(*) OVER () FROM observations", "WindowAggExec needs"),
        (
            "SELECT max(n) FROM (SELECT sum(aqi) OVER (ROWS 100000 PRECEDING) AS n FROM observations)",
            "WindowAggExec needs",
        ),
        ("SELECT * FROM observations a JOIN observations b ON a.aqi > b.aqi + 9000", "join fewer rows"),
    ] {
        assert_fails(&cluster, statement, Reason::Memory, text).await;
    }
}

#[tokio::test]
#[ignore = "long"]
async fn cancellation_and_restart_remove_the_files() {
    let mut cluster = start(TestTopology::Embedded, json!({ "memory_bytes_max": MEMORY })).await;
    let endless = "SELECT aqi * n FROM generate_series(1, 10000) AS s(n), observations ORDER BY 1";
    // Only two grants exist, so the third round shows that they are released too.
    for _ in 0..3 {
        let id = cluster.client().node().submit(sql(endless), "test", Some(WAIT_TIMEOUT)).await.unwrap().id;
        wait_for_files(&cluster, true).await;
        cluster.client().node().cancel(id).await.unwrap();
        wait_for_files(&cluster, false).await;
    }
    let dir = spill_dir(&cluster);
    cluster.kill("A");
    fs::create_dir_all(&dir).and_then(|()| fs::write(dir.join("left.rows"), "rows")).unwrap();
    cluster.start_node(&"A".into()).await;
    assert!(!dir.join("left.rows").exists());
}
