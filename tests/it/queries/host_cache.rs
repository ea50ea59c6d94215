//! Tests the host cache through the client: hits return identical results without a scan, and results that must not be
//! cached never are.

use std::time::Duration;

use arrow::datatypes::{DataType, TimeUnit};
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::QueryState;
use overlay_host::EntryKind;
use overlay_node::query::host_cache;
use serde_json::json;

use crate::support::client::{CollectedResult, range, sql};
use crate::support::cluster::{Cluster, Setup, parse_config, wait_until};
use crate::support::oracle::OracleQuery;
use crate::support::rows::{assert_same, row_strings};

pub async fn start_with_host_cache() -> Cluster {
    Cluster::start_with_overrides(Setup::default(), |config| config["host_cache"] = json!({ "bytes_max": "64MiB" }))
        .await
}

async fn run_query(cluster: &Cluster, spec: &QuerySpec) -> CollectedResult {
    cluster.query(spec.clone()).await.unwrap_or_else(|failure| panic!("{spec:?}: {failure}"))
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs the host cache")]
async fn repeated_query_is_served_from_cache() {
    let cluster = start_with_host_cache().await;
    let cache = host_cache::open(&parse_config(&cluster.config_json)).expect("the host cache is enabled");
    let pm25_query = OracleQuery { parameter: Some("PM2.5"), ..OracleQuery::default() };
    // Each query differs from the first in one field.
    let queries = [
        pm25_query.clone(),
        OracleQuery { parameter: Some("OZONE"), ..pm25_query },
        OracleQuery { min: Some(20.0), ..pm25_query },
        OracleQuery { max: Some(20.0), ..pm25_query },
        OracleQuery { min: Some(f64::INFINITY), ..pm25_query },
        OracleQuery { dates: Some(("2020-08-17", "2020-08-22")), ..pm25_query },
        OracleQuery { bbox: Some([30.0, -125.0, 42.0, -110.0]), ..pm25_query },
        OracleQuery { columns: &["aqs_id", "utc"], ..pm25_query },
    ];
    let range_cases = queries.iter().map(|query| (range(query), Some(cluster.oracle.expected_rows(query))));
    let other_specs = [
        QuerySpec { limit: Some(7), ..range(&pm25_query) },
        sql("SELECT site_name, avg(aqi), max(utc), min(utc)::date, NULL FROM observations GROUP BY 1 ORDER BY 2, 1"),
        sql("SELECT count(*) FROM observations"),
    ];
    for (spec, expected) in range_cases.chain(other_specs.map(|spec| (spec, None))) {
        let first = run_query(&cluster, &spec).await;
        assert!(!first.footer.is_cached && expected.is_none_or(|rows| rows == first.rows), "{spec:?}");
        for encoding in ["packed", "arrow_ipc", "json"] {
            let repeated = run_query(&cluster, &QuerySpec { encoding, ..spec.clone() }).await;
            assert!(repeated.footer.is_cached && repeated.footer.work.is_empty(), "{spec:?}");
            assert_same(&repeated.ordered_rows, &first.ordered_rows, encoding);
            assert_eq!((&repeated.schema, &repeated.footer.coverage), (&first.schema, &first.footer.coverage));
        }
        let admitted = cluster.metrics().await.queries_admitted;
        wait_until("the client reads the result from shared memory", async || {
            let cached_result = cluster.client().cached_result(&cache, &spec, Duration::ZERO).await.ok_or("a miss")?;
            let rows: Vec<String> = cached_result
                .rows
                .iter()
                .flat_map(|slice| row_strings(&slice.to_batch().expect("the cached rows decode")))
                .collect();
            assert_same(&rows, &first.ordered_rows, "from shared memory");
            Ok(())
        })
        .await;
        assert_eq!(cluster.metrics().await.queries_admitted, admitted);
    }
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs the host cache")]
async fn results_are_cached_per_time_zone() {
    let cluster = start_with_host_cache().await;
    let rows = &cluster.oracle.rows;
    let in_utc = rows.iter().filter(|row| row.date == "2020-08-20").count();
    let in_los_angeles = rows.iter().filter(|row| row.is_on_local_day()).count();
    let range_query = range(&OracleQuery { dates: Some(("2020-08-20", "2020-08-20")), ..OracleQuery::default() });
    for spec in [range_query, sql("SELECT utc FROM observations WHERE utc::date = DATE '2020-08-20'")] {
        for is_cached in [false, true] {
            let mut results = Vec::new();
            for (time_zone, expected) in [("UTC", in_utc), ("America/Los_Angeles", in_los_angeles)] {
                let result =
                    run_query(&cluster, &QuerySpec { time_zone: time_zone.parse().expect(time_zone), ..spec.clone() })
                        .await;
                assert_eq!(
                    (result.rows.len(), result.footer.is_cached),
                    (expected, is_cached),
                    "{time_zone}: {spec:?}"
                );
                let utc = result.schema.field_with_name("utc").expect("the result has a utc column");
                assert_eq!(utc.data_type(), &DataType::Timestamp(TimeUnit::Second, Some(time_zone.into())));
                results.push(result.rows);
            }
            assert_ne!(results[0], results[1]);
        }
    }
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs the host cache")]
#[cfg_attr(not(windows), ignore = "long")]
async fn volatile_and_partial_results_are_not_cached() {
    let mut cluster = start_with_host_cache().await;
    for statement in [
        "SELECT to_unixtime(now())",
        "SELECT count(*) FROM observations WHERE utc < current_date",
        "SELECT sum(aqi * random()) FROM observations",
        "SELECT count(*) FROM observations WHERE aqi > (SELECT max(aqi) * random() FROM observations)",
        "EXPLAIN SELECT count(*) FROM observations",
        "EXPLAIN ANALYZE SELECT count(*) FROM observations",
    ] {
        for _ in 0..2 {
            assert!(!run_query(&cluster, &sql(statement)).await.footer.is_cached, "{statement}");
        }
    }
    cluster.kill("F");
    for _ in 0..2 {
        let footer =
            run_query(&cluster, &QuerySpec { allow_partial: true, ..range(&OracleQuery::default()) }).await.footer;
        assert_eq!((footer.state, footer.is_cached), (QueryState::Partial, false));
    }
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs the host cache")]
#[cfg_attr(not(windows), ignore = "long")]
async fn concurrent_identical_queries_execute_once() {
    let cluster = start_with_host_cache().await;
    let query = OracleQuery { min: Some(10.0), ..OracleQuery::default() };
    let tasks: Vec<_> = (0..20).map(|_| cluster.spawn_query(range(&query))).collect();
    let mut execution_count = 0;
    for task in tasks {
        let result = task.await.expect("the task does not panic").expect("the query succeeds");
        assert_same(&result.rows, &cluster.oracle.expected_rows(&query), "one of many");
        execution_count += usize::from(!result.footer.is_cached);
    }
    assert_eq!(execution_count, 1);
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs the host cache")]
#[cfg_attr(not(windows), ignore = "long")]
async fn different_statement_reuses_cached_scan() {
    for (columns, group_by) in [("utc, aqi", ""), ("parameter, avg(aqi)", "GROUP BY 1")] {
        // Use a new cluster. Nodes cache a scan after responding, which could happen after the cache was cleared.
        let cluster = start_with_host_cache().await;
        let cache = host_cache::open(&parse_config(&cluster.config_json)).expect("the host cache is enabled");
        let statement =
            |min, order| sql(&format!("SELECT {columns} FROM observations WHERE aqi > {min} {group_by} {order}"));
        let first = run_query(&cluster, &statement(20, "")).await;
        wait_until("all five nodes have cached their scan", async || {
            let scans = cache.report().entries.iter().filter(|entry| entry.kind == EntryKind::Scan).count();
            if scans == 5 { Ok(()) } else { Err(format!("{scans} scans are cached")) }
        })
        .await;
        let sorted = run_query(&cluster, &statement(20, "ORDER BY 2")).await;
        assert_same(&sorted.rows, &first.rows, columns);
        assert!(first.footer.rows_scanned() > 0 && sorted.footer.rows_scanned() == 0 && !sorted.footer.is_cached);
        assert_ne!(run_query(&cluster, &statement(40, "")).await.rows, first.rows);
    }
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs the host cache")]
#[cfg_attr(not(windows), ignore = "long")]
async fn cached_result_of_a_minority_is_marked_as_stale() {
    // With two replicas, B has all rows of the green team.
    let setup = Setup { replicas: json!(2), ..Setup::default() };
    let settings = json!({ "bytes_max": "64MiB" });
    let mut cluster = Cluster::start_with_overrides(setup, |config| config["host_cache"] = settings).await;
    let cache = host_cache::open(&parse_config(&cluster.config_json)).expect("the host cache is enabled");
    let spec = range(&OracleQuery { dates: Some(("2020-08-17", "2020-08-18")), ..OracleQuery::default() });
    let current = run_query(&cluster, &spec).await;
    assert_eq!(current.footer.stale, None);
    ["C", "D", "E", "F"].into_iter().for_each(|id| cluster.kill(id));
    wait_until("the lease ends", async || {
        let result = run_query(&cluster, &spec).await;
        assert_same(&result.rows, &current.rows, "without a majority");
        (result.footer.is_cached && result.footer.stale.is_some()).then_some(()).ok_or(format!("{:?}", result.footer))
    })
    .await;
    assert!(cluster.client().cached_result(&cache, &spec, Duration::ZERO).await.is_none());
    let failure = cluster.query(QuerySpec { require_current: true, ..spec }).await.err();
    assert_eq!(failure.map(|failure| failure.reason_code()), Some("NO_MAJORITY"));
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs the host cache")]
async fn cached_result_expires() {
    let settings = json!({ "bytes_max": "64MiB", "ttl_ms": 1000 });
    let cluster = Cluster::start_with_overrides(Setup::default(), |config| config["host_cache"] = settings).await;
    let spec = sql("SELECT max(aqi) FROM observations");
    for is_cached in [true, false] {
        wait_until(&format!("the result is cached: {is_cached}"), async || {
            let footer = run_query(&cluster, &spec).await.footer;
            if footer.is_cached == is_cached { Ok(()) } else { Err(format!("{footer:?}")) }
        })
        .await;
    }
}
