//! Several data sets of one schema in one cluster, with days in common: each is asked by its table, alone and together,
//! and what happens to one leaves the others alone.

use std::fs;
use std::path::Path;
use std::time::Duration;

use overlay::node::query::local::LocalOverlay;
use overlay_core::api::request::{Ask, QuerySpec};
use overlay_core::api::status::NodeStatus;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use serde_json::json;

use crate::support::client::{range, sql};
use crate::support::cluster::{Cluster, Setup, ZONES, ingest, parse, until};
use crate::support::oracle::{Oracle, Question};

const ALL: Question = Question {
    parameter: Some("PM2.5"),
    min: None,
    max: None,
    dates: None,
    bbox: None,
    columns: &["utc", "concentration"],
};

/// Six weeks from the first day of the cluster's own data set on; the last day is in no team's dates.
fn write_other(root: &Path, seed: u64) {
    let options = GenerateOptions {
        days: 42,
        sites: 5,
        seed,
        from: "20200815".parse().expect("a date"),
        ..GenerateOptions::default()
    };
    let made = root.with_extension("made");
    generate(&made, &options).expect("generated");
    if root.exists() {
        fs::remove_dir_all(root.join("data")).expect("removed");
        fs::rename(made.join("data"), root.join("data")).expect("renamed");
        fs::remove_dir_all(made).expect("removed");
    } else {
        fs::rename(made, root).expect("renamed");
    }
    ingest(root, ZONES);
}

pub fn of_table(table: &str, question: &Question) -> QuerySpec {
    let mut spec = range(question);
    if let Ask::Range(filter) = &mut spec.ask {
        filter.table = Some(table.to_owned());
    }
    spec
}

fn expected(oracle: &Oracle) -> Vec<String> {
    let is_owned = |date: &str| date <= "20200924";
    let rows = oracle.matching(&ALL).filter(|row| is_owned(&row.date));
    let mut texts: Vec<String> = rows.map(|row| row.canonical(ALL.columns())).collect();
    texts.sort();
    texts
}

#[tokio::test(flavor = "multi_thread")]
async fn each_data_set_is_asked_by_its_table() {
    let mut cluster = Cluster::prepare(&Setup::default());
    let root = cluster.folder().join("other");
    write_other(&root, 8);
    let mut text = cluster.text.clone();
    let first = text["dataset"].take();
    text.as_object_mut().expect("an object").remove("dataset");
    text["datasets"] = json!([first, { "name": "other", "root": root, "table": "other" }]);
    cluster.configure(text.clone());
    for id in cluster.ids() {
        cluster.start_node(&id).await;
    }
    cluster.until_complete().await;

    let (ours, theirs) = (expected(&cluster.oracle), expected(&Oracle::read(&root)));
    assert_ne!(ours, theirs);
    let answer = cluster.ask(range(&ALL)).await.expect("the first, where none is named");
    assert_eq!((answer.rows, answer.footer.coverage.partitions), (ours.clone(), 12));
    assert!(answer.footer.coverage.left_out.is_empty(), "the other's days are none of its own");
    let answer = cluster.ask(of_table("other", &ALL)).await.expect("the other");
    assert_eq!((answer.rows, answer.footer.coverage.partitions), (theirs.clone(), 41));
    let left_out = &answer.footer.coverage.left_out;
    assert_eq!((left_out.len(), left_out[0].table.as_deref()), (1, Some("other")), "{left_out:?}");
    let failure = cluster.ask(of_table("third", &ALL)).await.err().expect("there is none");
    assert!(failure.message.contains("there are observations, other"), "{failure}");

    let of_pm = "WHERE parameter = 'PM2.5'";
    let counts = [
        (format!("SELECT count(*) FROM observations {of_pm}"), ours.len(), 12),
        (format!("SELECT count(*) FROM other {of_pm}"), theirs.len(), 41),
        (format!("SELECT count(utc) FROM other {of_pm}"), theirs.len(), 41),
        (
            format!(
                "SELECT count(*) FROM (SELECT utc FROM observations {of_pm} UNION ALL SELECT utc FROM other {of_pm})"
            ),
            ours.len() + theirs.len(),
            53,
        ),
    ];
    let local = parse(&text);
    let local =
        tokio::task::spawn_blocking(move || LocalOverlay::open(&local)).await.expect("no panic").expect("opened");
    // Twice, because plans are kept.
    for (statement, count, partitions) in counts.iter().chain(&counts) {
        let answer = cluster.ask(sql(statement)).await.unwrap_or_else(|failure| panic!("{statement}: {failure}"));
        assert_eq!(
            (answer.rows, answer.footer.coverage.partitions),
            (vec![count.to_string()], *partitions),
            "{statement}"
        );
        let ask = Ask::Sql(statement.clone());
        let footer = local.answer(&ask, None, Duration::from_secs(30), |_, _| Ok(())).await.expect("answered");
        assert_eq!(footer.coverage.partitions, *partitions, "{statement}");
    }

    // The other is ingested again: its old partitions go, and none of the first.
    let before = tables(&cluster.status("A").await);
    write_other(&root, 9);
    let theirs = expected(&Oracle::read(&root));
    until("the new one is answered", async || match cluster.ask(of_table("other", &ALL)).await {
        Ok(answer) if answer.rows == theirs => Ok(()),
        other => Err(format!("{:?}", other.map(|answer| answer.rows.len()))),
    })
    .await;
    until("the old one is given up", async || {
        let held: usize = ["B", "C", "D", "E", "F"].iter().map(|id| cluster.held(id).len()).sum();
        if held == 53 { Ok(()) } else { Err(format!("{held} partitions are held")) }
    })
    .await;
    assert_eq!(cluster.ask(range(&ALL)).await.expect("as before").rows, ours);
    let after = tables(&cluster.status("A").await);
    assert_eq!((&after.0, after.1 == before.1), (&before.0, false));
}

/// The partitions of the first data set, and of the other.
fn tables(status: &NodeStatus) -> (Vec<String>, Vec<String>) {
    let (first, other): (Vec<_>, Vec<_>) =
        status.partitions.iter().partition(|partition| partition.table == "observations");
    let names = |partitions: Vec<&overlay_core::api::status::PartitionStatus>| {
        partitions.into_iter().map(|partition| partition.partition.clone()).collect()
    };
    (names(first), names(other))
}
