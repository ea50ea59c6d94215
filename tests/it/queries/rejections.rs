//! Invalid and oversized queries are rejected with an explanation, and the node keeps serving.

use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::{QueryKind, QuerySpec};

use crate::support::client::{range, sql};
use crate::support::cluster::{Cluster, Setup, TestTopology};
use crate::support::oracle::OracleQuery;

/// Asserts that the query is rejected as a client error that contains `pattern`, and that the node still works.
async fn check_rejected(cluster: &Cluster, spec: QuerySpec, pattern: &str) {
    let label = format!("{:?}", spec.kind);
    let Err(failure) = cluster.query(spec).await else { panic!("{label}: was not rejected") };
    assert_eq!(failure.kind, FailureKind::InvalidArgument, "{label}: {failure:?}");
    let message = failure.message.to_lowercase();
    assert!(message.contains(&pattern.to_lowercase()), "{label}: no {pattern:?} in {message}");
    let count_result =
        cluster.query(sql("SELECT count(*) FROM observations")).await.expect("the node still serves queries");
    assert_eq!(count_result.rows, [cluster.oracle.rows.len().to_string()], "after {label}");
}

#[tokio::test]
async fn rejects_oversized_statements() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Embedded, ..Setup::default() }).await;
    for (statement, pattern) in [
        ("SELECT * FROM observations WHERE lpad(site_name, 100000000, 'x') = ''", "lpad"),
        (&format!("SELECT {}1", "1 + ".repeat(3000)), "operators"),
        (&format!("SELECT '{}'", "x".repeat(70_000)), "bytes"),
    ] {
        check_rejected(&cluster, sql(statement), pattern).await;
    }
}

#[tokio::test]
async fn rejects_invalid_range_queries() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Embedded, ..Setup::default() }).await;
    let unfiltered = OracleQuery::default();
    check_rejected(
        &cluster,
        range(&OracleQuery { columns: &["nothing"], ..unfiltered.clone() }),
        "column \"nothing\" does not exist",
    )
    .await;
    check_rejected(&cluster, range(&OracleQuery { columns: &["aqi", "aqi"], ..unfiltered.clone() }), "more than once")
        .await;
    check_rejected(&cluster, range(&OracleQuery { min: Some(f64::NAN), ..unfiltered.clone() }), "not a number").await;
    check_rejected(
        &cluster,
        range(&OracleQuery { dates: Some(("2020-08-20", "2020-08-19")), ..unfiltered.clone() }),
        "before",
    )
    .await;
    let unknown_team = QuerySpec { team: Some("blue".into()), ..range(&unfiltered) };
    check_rejected(&cluster, unknown_team, "unknown team \"blue\"").await;
    let mut long_parameter_query = range(&unfiltered);
    if let QueryKind::Range(filter) = &mut long_parameter_query.kind {
        filter.parameter = Some("x".repeat(300));
    }
    check_rejected(&cluster, long_parameter_query, "longer than").await;
}
