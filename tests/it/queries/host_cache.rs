//! The cache of a host, as clients see it: the same answers without a scan, and never one that it should not give.

use std::time::Duration;

use arrow::datatypes::{DataType, TimeUnit};
use overlay::node::runtime::host_cache;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::QueryState;
use overlay_host::EntryKind;
use serde_json::json;

use crate::support::client::{Answer, range, sql};
use crate::support::cluster::{Cluster, Setup, parse, until};
use crate::support::oracle::Question;
use crate::support::rows::{assert_same, texts};

pub async fn with_cache() -> Cluster {
    Cluster::start_changed(Setup::default(), |text| text["host_cache"] = json!({ "bytes_max": "64MiB" })).await
}

async fn ask(cluster: &Cluster, spec: &QuerySpec) -> Answer {
    cluster.ask(spec.clone()).await.unwrap_or_else(|failure| panic!("{spec:?}: {failure}"))
}

#[tokio::test]
async fn what_was_asked_before_is_answered_the_same_by_nobody() {
    let cluster = with_cache().await;
    let cache = host_cache::open(&parse(&cluster.text)).expect("the nodes keep one");
    let pm = Question { parameter: Some("PM2.5"), ..Question::default() };
    // Each differs from the first in one thing.
    let questions = [
        pm.clone(),
        Question { parameter: Some("OZONE"), ..pm },
        Question { min: Some(20.0), ..pm },
        Question { max: Some(20.0), ..pm },
        Question { min: Some(f64::INFINITY), ..pm },
        Question { dates: Some(("20200817", "20200822")), ..pm },
        Question { bbox: Some([30.0, -125.0, 42.0, -110.0]), ..pm },
        Question { columns: &["aqs_id", "utc"], ..pm },
    ];
    let ranges = questions.iter().map(|question| (range(question), Some(cluster.oracle.answer(question))));
    let others = [
        QuerySpec { limit: Some(7), ..range(&pm) },
        sql("SELECT site_name, avg(aqi), max(utc), min(utc)::date, NULL FROM observations GROUP BY 1 ORDER BY 2, 1"),
        sql("SELECT count(*) FROM observations"),
    ];
    for (spec, expected) in ranges.chain(others.map(|spec| (spec, None))) {
        let first = ask(&cluster, &spec).await;
        assert!(!first.footer.is_cached && expected.is_none_or(|rows| rows == first.rows), "{spec:?}");
        for encoding in ["packed", "arrow_ipc", "json"] {
            let again = ask(&cluster, &QuerySpec { encoding, ..spec.clone() }).await;
            assert!(again.footer.is_cached && again.footer.work.is_empty(), "{spec:?}");
            assert_same(&again.in_order, &first.in_order, encoding);
            assert_eq!((&again.schema, &again.footer.coverage), (&first.schema, &first.footer.coverage));
        }
        let admitted = cluster.metrics().await.queries_admitted;
        until("it is read in place", async || {
            let found = cluster.client().cached(&cache, &spec, Duration::ZERO).await.ok_or("a miss")?;
            let rows: Vec<String> =
                found.rows.iter().flat_map(|slice| texts(&slice.to_batch().expect("rows"))).collect();
            assert_same(&rows, &first.in_order, "in place");
            Ok(())
        })
        .await;
        assert_eq!(cluster.metrics().await.queries_admitted, admitted);
    }
}

#[tokio::test]
async fn results_are_cached_per_time_zone() {
    let cluster = with_cache().await;
    let rows = &cluster.oracle.rows;
    let in_utc = rows.iter().filter(|row| row.date == "20200820").count();
    let in_los_angeles = rows.iter().filter(|row| row.is_of_local_day()).count();
    let by_range = range(&Question { dates: Some(("2020-08-20", "2020-08-20")), ..Question::default() });
    for spec in [by_range, sql("SELECT utc FROM observations WHERE utc::date = DATE '2020-08-20'")] {
        for is_cached in [false, true] {
            let mut results = Vec::new();
            for (zone, expected) in [("UTC", in_utc), ("America/Los_Angeles", in_los_angeles)] {
                let answer = ask(&cluster, &QuerySpec { time_zone: zone.parse().expect(zone), ..spec.clone() }).await;
                assert_eq!((answer.rows.len(), answer.footer.is_cached), (expected, is_cached), "{zone}: {spec:?}");
                let utc = answer.schema.field_with_name("utc").expect("utc");
                assert_eq!(utc.data_type(), &DataType::Timestamp(TimeUnit::Second, Some(zone.into())));
                results.push(answer.rows);
            }
            assert_ne!(results[0], results[1]);
        }
    }
}

#[tokio::test]
async fn what_depends_on_the_moment_or_lacks_a_day_is_not_kept() {
    let mut cluster = with_cache().await;
    for statement in [
        "SELECT to_unixtime(now())",
        "SELECT count(*) FROM observations WHERE utc < current_date",
        "SELECT sum(aqi * random()) FROM observations",
        "SELECT count(*) FROM observations WHERE aqi > (SELECT max(aqi) * random() FROM observations)",
        "EXPLAIN SELECT count(*) FROM observations",
        "EXPLAIN ANALYZE SELECT count(*) FROM observations",
    ] {
        for _ in 0..2 {
            assert!(!ask(&cluster, &sql(statement)).await.footer.is_cached, "{statement}");
        }
    }
    cluster.kill("F");
    for _ in 0..2 {
        let footer = ask(&cluster, &QuerySpec { allow_partial: true, ..range(&Question::default()) }).await.footer;
        assert_eq!((footer.state, footer.is_cached), (QueryState::Partial, false));
    }
}

#[tokio::test]
async fn many_who_ask_at_once_have_it_computed_once() {
    let cluster = with_cache().await;
    let question = Question { min: Some(10.0), ..Question::default() };
    let asking: Vec<_> = (0..20).map(|_| cluster.ask_later(range(&question))).collect();
    let mut computed = 0;
    for asked in asking {
        let answer = asked.await.expect("no panic").expect("answered");
        assert_same(&answer.rows, &cluster.oracle.answer(&question), "one of many");
        computed += usize::from(!answer.footer.is_cached);
    }
    assert_eq!(computed, 1);
}

#[tokio::test]
async fn another_statement_over_the_same_scan_looks_at_no_row() {
    for (columns, rest) in [("utc, aqi", ""), ("parameter, avg(aqi)", "GROUP BY 1")] {
        // One of its own: holders keep a scan after they have answered, which may be after the cache was cleared.
        let cluster = with_cache().await;
        let cache = host_cache::open(&parse(&cluster.text)).expect("the nodes keep one");
        let statement =
            |least, order| sql(&format!("SELECT {columns} FROM observations WHERE aqi > {least} {rest} {order}"));
        let first = ask(&cluster, &statement(20, "")).await;
        until("all five holders have kept theirs", async || {
            let scans = cache.report().entries.iter().filter(|entry| entry.kind == EntryKind::Scan).count();
            if scans == 5 { Ok(()) } else { Err(format!("{scans} have")) }
        })
        .await;
        let sorted = ask(&cluster, &statement(20, "ORDER BY 2")).await;
        assert_same(&sorted.rows, &first.rows, columns);
        assert!(first.footer.rows_scanned() > 0 && sorted.footer.rows_scanned() == 0 && !sorted.footer.is_cached);
        assert_ne!(ask(&cluster, &statement(40, "")).await.rows, first.rows);
    }
}
