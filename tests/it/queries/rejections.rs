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
    let healthy = cluster.query(sql("SELECT count(*) FROM observations")).await.expect("the node still serves queries");
    assert_eq!(healthy.rows, [cluster.oracle.rows.len().to_string()], "after {label}");
}

#[tokio::test]
async fn rejects_oversized_statements() {
    let cluster = Cluster::start(Setup { graph: TestTopology::Embedded, ..Setup::default() }).await;
    for (text, pattern) in [
        ("SELECT * FROM observations WHERE lpad(site_name, 100000000, 'x') = ''", "lpad"),
        (&format!("SELECT {}1", "1 + ".repeat(3000)), "operators"),
        (&format!("SELECT '{}'", "x".repeat(70_000)), "bytes"),
    ] {
        check_rejected(&cluster, sql(text), pattern).await;
    }
}

#[tokio::test]
async fn rejects_invalid_range_queries() {
    let cluster = Cluster::start(Setup { graph: TestTopology::Embedded, ..Setup::default() }).await;
    let all = OracleQuery::default();
    check_rejected(
        &cluster,
        range(&OracleQuery { columns: &["nothing"], ..all.clone() }),
        "column \"nothing\" does not exist",
    )
    .await;
    check_rejected(&cluster, range(&OracleQuery { columns: &["aqi", "aqi"], ..all.clone() }), "more than once").await;
    check_rejected(&cluster, range(&OracleQuery { min: Some(f64::NAN), ..all.clone() }), "not a number").await;
    check_rejected(&cluster, range(&OracleQuery { dates: Some(("20200820", "20200819")), ..all.clone() }), "before")
        .await;
    let unknown_team = QuerySpec { team: Some("blue".into()), ..range(&all) };
    check_rejected(&cluster, unknown_team, "unknown team \"blue\"").await;
    let mut long = range(&all);
    if let QueryKind::Range(filter) = &mut long.kind {
        filter.parameter = Some("x".repeat(300));
    }
    check_rejected(&cluster, long, "longer than").await;
}
