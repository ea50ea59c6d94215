//! What is no query of rows is refused in words, and the node goes on.

use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::{Ask, QuerySpec};

use crate::support::client::{range, sql};
use crate::support::cluster::{Cluster, Graph, Setup};
use crate::support::oracle::Question;

/// Refused as the client's fault, in words; the node goes on.
async fn check_refused(cluster: &Cluster, spec: QuerySpec, words: &str) {
    let what = format!("{:?}", spec.ask);
    let Err(failure) = cluster.ask(spec).await else { panic!("{what}: was answered") };
    assert_eq!(failure.kind, FailureKind::InvalidArgument, "{what}: {failure:?}");
    let message = failure.message.to_lowercase();
    assert!(message.contains(&words.to_lowercase()), "{what}: no {words:?} in {message}");
    let healthy = cluster.ask(sql("SELECT count(*) FROM observations")).await.expect("the node answers");
    assert_eq!(healthy.rows, [cluster.oracle.rows.len().to_string()], "after {what}");
}

#[tokio::test]
async fn what_is_too_much_is_refused() {
    let cluster = Cluster::start(Setup { graph: Graph::Embedded, ..Setup::default() }).await;
    for (text, words) in [
        ("SELECT * FROM observations WHERE lpad(site_name, 100000000, 'x') = ''", "lpad"),
        (&format!("SELECT {}1", "1 + ".repeat(3000)), "operators"),
        (&format!("SELECT '{}'", "x".repeat(70_000)), "bytes"),
    ] {
        check_refused(&cluster, sql(text), words).await;
    }
}

#[tokio::test]
async fn a_range_query_that_makes_no_sense_is_refused() {
    let cluster = Cluster::start(Setup { graph: Graph::Embedded, ..Setup::default() }).await;
    let all = Question::default();
    check_refused(&cluster, range(&Question { columns: &["nothing"], ..all.clone() }), "no column \"nothing\"").await;
    check_refused(&cluster, range(&Question { columns: &["aqi", "aqi"], ..all.clone() }), "named twice").await;
    check_refused(&cluster, range(&Question { min: Some(f64::NAN), ..all.clone() }), "not a number").await;
    check_refused(&cluster, range(&Question { dates: Some(("20200820", "20200819")), ..all.clone() }), "before").await;
    let nobody = QuerySpec { team: Some("blue".into()), ..range(&all) };
    check_refused(&cluster, nobody, "no team \"blue\"").await;
    let mut long = range(&all);
    if let Ask::Range(filter) = &mut long.ask {
        filter.parameter = Some("x".repeat(300));
    }
    check_refused(&cluster, long, "longer than").await;
}
