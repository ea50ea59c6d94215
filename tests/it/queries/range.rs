//! Range queries on a full cluster return the rows of the CSV files under every strategy.

use std::collections::BTreeMap;
use std::sync::Arc;

use overlay_cluster::routing::forwarding;
use overlay_columnar::encoding::ENCODINGS;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::QueryState;
use overlay_scheduler::chunking;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::support::client::range;
use crate::support::cluster::{Cluster, Setup, TestTopology};
use crate::support::oracle::OracleQuery;
use crate::support::rows::assert_same;

/// Returns the oracle's rows. All clusters here have the same data, so each result is computed once for all tests.
fn expected_rows(cluster: &Cluster, query: &OracleQuery) -> Arc<Vec<String>> {
    static RESULTS: Mutex<BTreeMap<String, Arc<Vec<String>>>> = Mutex::new(BTreeMap::new());
    let compute = || Arc::new(cluster.oracle.expected_rows(query));
    Arc::clone(RESULTS.lock().entry(format!("{query:?}")).or_insert_with(compute))
}

/// Asserts that the result is complete and equals the oracle's as a multiset.
async fn check_query(cluster: &Cluster, query: &OracleQuery, encoding: &'static str, label: &str) {
    let label = format!("{query:?} as {encoding}, {label}");
    let result = cluster.query(QuerySpec { encoding, ..range(query) }).await;
    let result = result.unwrap_or_else(|error| panic!("{label}: {error}"));
    assert_same(&result.rows, &expected_rows(cluster, query), &label);
    assert_eq!(result.footer.state, QueryState::Ready, "{label}");
    assert_eq!(result.footer.rows, result.rows.len() as u64, "{label}");
    assert!(result.footer.coverage.is_complete(), "{label}");
    let columns: Vec<&str> = result.schema.fields().iter().map(|field| field.name().as_str()).collect();
    assert_eq!(columns, query.columns(), "{label}");
    assert!(result.rows.is_empty() == (result.chunk_rows == [0]), "{label}: {:?}", result.chunk_rows);
}

/// Asserts that a query with a limit returns the right number of rows, all correct and none repeated.
async fn check_limit(cluster: &Cluster, query: &OracleQuery, limit: u64, label: &str) {
    let label = format!("{query:?} limit {limit}, {label}");
    let result = cluster.query(QuerySpec { limit: Some(limit), ..range(query) }).await;
    let result = result.unwrap_or_else(|error| panic!("{label}: {error}"));
    let mut remaining = expected_rows(cluster, query).to_vec();
    assert_eq!(result.rows.len(), remaining.len().min(limit as usize), "{label}");
    for row in &result.rows {
        let index =
            remaining.binary_search(row).unwrap_or_else(|_| panic!("{label}: unexpected or repeated row: {row}"));
        remaining.remove(index);
    }
}

fn cases() -> Vec<OracleQuery> {
    let unfiltered = OracleQuery::default();
    vec![
        unfiltered.clone(),
        OracleQuery { parameter: Some("PM2.5"), min: Some(5.0), max: Some(35.0), ..unfiltered.clone() },
        OracleQuery { parameter: Some("pm2.5"), min: Some(5.0), ..unfiltered.clone() },
        OracleQuery {
            parameter: Some("Ozone"),
            max: Some(-0.1),
            columns: &["concentration", "utc"],
            ..unfiltered.clone()
        },
        OracleQuery { min: Some(-30.5), max: Some(-0.1), ..unfiltered.clone() },
        OracleQuery { min: Some(-999.0), max: Some(-999.0), ..unfiltered.clone() },
        OracleQuery { parameter: Some("RADON"), ..unfiltered.clone() },
        OracleQuery { min: Some(8.0), max: Some(3.0), ..unfiltered.clone() },
        OracleQuery { dates: Some(("2020-08-20", "2020-08-21")), ..unfiltered.clone() },
        OracleQuery { dates: Some(("2020-08-21", "2020-08-21")), parameter: Some("CO"), ..unfiltered.clone() },
        OracleQuery { dates: Some(("2019-01-01", "2019-01-02")), ..unfiltered.clone() },
        OracleQuery { bbox: Some([30.0, -115.0, 42.0, -90.0]), ..unfiltered.clone() },
        OracleQuery {
            bbox: Some([30.0, -115.0, 42.0, -90.0]),
            parameter: Some("NO2"),
            min: Some(3.0),
            ..unfiltered.clone()
        },
        OracleQuery { columns: &["full_aqs_id", "latitude", "parameter", "category"], ..unfiltered.clone() },
        OracleQuery { columns: &["utc"], parameter: Some("SO2"), ..unfiltered.clone() },
        OracleQuery { bbox: Some([30.0, -90.0, 42.0, -115.0]), max: Some(20.0), ..unfiltered },
    ]
}

fn strategies(forwarding: &str, asynchronous: bool, chunking: &str) -> Value {
    json!({ "forwarding_strategy": forwarding, "async_forwarding": asynchronous, "chunking_strategy": chunking,
        "fairness_strategy": "strict", "chunk_size": 150 })
}

/// Runs the queries under every chunking strategy and encoding, restarting the Leader for each strategy.
async fn check_all_combinations(forwarding: &str, asynchronous: bool) {
    let initial_strategies = strategies(forwarding, asynchronous, chunking::STRATEGIES[0].name);
    let mut cluster = Cluster::start(Setup { strategies: initial_strategies, ..Setup::default() }).await;
    for (round, entry) in chunking::STRATEGIES.iter().enumerate() {
        let label = format!("{forwarding} async={asynchronous} {}", entry.name);
        if round > 0 {
            cluster.restart_leader(strategies(forwarding, asynchronous, entry.name)).await;
        }
        // Run the first two queries in every round and half of the others, because the debug build is slow.
        for (number, query) in cases().iter().enumerate().filter(|(number, _)| *number < 2 || number % 2 == round % 2) {
            for encoding in ENCODINGS {
                // Fetch the whole table as JSON only once per forwarding strategy.
                if number > 0 || encoding.name != "json" || round == 0 {
                    check_query(&cluster, query, encoding.name, &label).await;
                }
            }
        }
        let ozone_query = OracleQuery { parameter: Some("OZONE"), ..OracleQuery::default() };
        let match_count = expected_rows(&cluster, &ozone_query).len() as u64;
        for limit in [0, 1, 65, match_count - 1, match_count + 1] {
            check_limit(&cluster, &ozone_query, limit, &label).await;
        }
        check_limit(&cluster, &cases()[4], 5, &label).await;
        check_limit(&cluster, &cases()[6], 5, &label).await;
    }
}

#[tokio::test]
async fn parallel_async_matches_oracle() {
    check_all_combinations("parallel", true).await;
}

#[tokio::test]
async fn parallel_blocking_matches_oracle() {
    check_all_combinations("parallel", false).await;
}

#[tokio::test]
async fn capacity_async_matches_oracle() {
    check_all_combinations("capacity", true).await;
}

#[tokio::test]
async fn capacity_blocking_matches_oracle() {
    check_all_combinations("capacity", false).await;
}

#[tokio::test]
async fn round_robin_async_matches_oracle() {
    check_all_combinations("round_robin", true).await;
}

#[tokio::test]
async fn round_robin_blocking_matches_oracle() {
    check_all_combinations("round_robin", false).await;
}

#[test]
fn every_forwarding_strategy_is_tested() {
    let names: Vec<&str> = forwarding::STRATEGIES.iter().map(|entry| entry.name).collect();
    assert_eq!(names, ["round_robin", "parallel", "capacity"], "add two tests above for the new strategy");
}

#[tokio::test]
async fn other_topologies_and_replica_counts_match_oracle() {
    for (topology, replicas) in [
        (TestTopology::Embedded, json!(1)),
        (TestTopology::FiveNodes, json!(1)),
        (TestTopology::SixNodes, json!("all")),
    ] {
        let cluster = Cluster::start(Setup { topology, replicas, ..Setup::default() }).await;
        for query in cases() {
            check_query(&cluster, &query, "arrow_ipc", &format!("{topology:?}")).await;
        }
        check_limit(&cluster, &OracleQuery::default(), 1000, &format!("{topology:?}")).await;
    }
}

#[tokio::test]
async fn fixed_chunks_have_configured_size() {
    let cluster = Cluster::start(Setup { strategies: strategies("parallel", true, "fixed"), ..Setup::default() }).await;
    for query in [cases().remove(0), cases().remove(1)] {
        let result = cluster.query(range(&query)).await.expect("the query succeeds");
        let (last, full_chunks) = result.chunk_rows.split_last().expect("at least one chunk");
        assert!(full_chunks.iter().all(|rows| *rows == 150), "{:?}", result.chunk_rows);
        assert!((1..=150).contains(last), "{last}");
    }
}
