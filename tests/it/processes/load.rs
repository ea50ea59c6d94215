//! `overlay bench`, `overlay test`, and what a client does that is refused: as a user runs them.

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::program::{Place, Process, eventually};

/// One process that holds everything.
fn embedded() -> Place {
    Place::with_data("embedded.json")
}

/// The Leader's address.
fn address(place: &Place) -> String {
    let status: Value = serde_json::from_str(&place.check(&["status", "--format", "json"], 0, &[])).unwrap();
    status["members"][0]["address"].as_str().unwrap().to_owned()
}

#[test]
fn every_request_of_a_load_is_counted_and_checked() {
    let place = embedded();
    let _up = place.up(&[]);
    let bench = |arguments: &[&str], code| {
        let all = [&["bench", "--json", "--warm-up", "0.1"], arguments].concat();
        let report: Value = serde_json::from_str(&place.check(&all, code, &["report: logs/bench-"])).unwrap();
        report
    };
    let rows = place.check(&["query", "PM2.5", "5", "35", "--format", "csv"], 0, &[]).lines().count() as u64 - 1;

    let closed =
        bench(&["--requests", "20", "--concurrency", "4", "--query", "PM2.5 5 35", "--raw", "requests.csv"], 0);
    let figures = &closed["figures"]["all"];
    assert_eq!((&figures["total"], &figures["ok"], &figures["records"]), (&json!(20), &json!(20), &json!(20 * rows)));
    assert_eq!(closed["settings"]["queries and their rows"]["PM2.5 5 35"], rows);
    assert_eq!(closed["nodes"]["A"]["fairness_strategy"], "fair_queue");
    let raw = std::fs::read_to_string(place.path("requests.csv")).unwrap();
    assert_eq!(raw.lines().filter(|line| line.ends_with(",ok")).count(), 20, "{raw}");

    let wrong = bench(&["--requests", "5", "--expect", &(rows + 1).to_string(), "--query", "PM2.5 5 35"], 1);
    assert_eq!((&wrong["figures"]["all"]["wrong"], &wrong["figures"]["all"]["ok"]), (&json!(5), &json!(0)));

    let open = bench(
        &[
            "--rate",
            "60",
            "--duration",
            "1",
            "--as",
            "all=3",
            "--query",
            "no2 --limit 7",
            "--sql",
            "SELECT 1",
            "--seed",
            "4",
        ],
        0,
    );
    let figures = &open["figures"]["all"];
    assert!(figures["total"].as_u64().unwrap() > 20, "{figures}");
    assert_eq!((&figures["ok"], &figures["wrong"]), (&figures["total"], &json!(0)));
    let queries = open["figures"]["queries"].as_object().unwrap();
    let each: u64 = queries.values().map(|query| query["total"].as_u64().unwrap()).sum();
    assert_eq!((queries.len(), json!(each)), (2, figures["total"].clone()));
    assert_eq!(queries["no2 --limit 7"]["records"], json!(7 * queries["no2 --limit 7"]["ok"].as_u64().unwrap()));

    let mut reports: Vec<_> = std::fs::read_dir(place.path("logs"))
        .unwrap()
        .map(|entry| entry.unwrap().path().display().to_string())
        .filter(|path| path.ends_with(".json"))
        .collect();
    reports.sort();
    assert_eq!(reports.len(), 3);
    let compared = place.check(&["bench", "compare", &reports[0], &reports[2]], 0, &[]);
    assert!(compared.contains("figures.all.p99_ms"), "{compared}");
    place.check(&["bench", "compare", &reports[0], "requests.csv"], 2, &["requests.csv is no report"]);
}

/// Whoever has seen enough keeps what there is.
#[test]
fn a_load_that_is_interrupted_is_reported() {
    let place = embedded();
    let _up = place.up(&[]);
    let arguments = ["bench", "--json", "--rate", "50", "--duration", "600", "--warm-up", "0", "--raw", "requests.csv"];
    let bench = place.start(&[&arguments[..], &["--update-interval", "0.1"]].concat());
    let has_some = |line: &str| line.contains(" ok, ") && !line.contains(" 0 ok, ");
    eventually("some requests have ended", || bench.errors().lines().any(has_some).then_some(()));
    bench.signal(Signal::INT);
    let ended = bench.end();
    ended.check(130, &["report: logs/bench-", "interrupted: these figures are of what was sent until then"]);
    let report: Value = serde_json::from_str(&ended.text()).unwrap();
    assert_eq!(report["about"]["interrupted"], true);
    let figures = &report["figures"]["all"];
    assert!(figures["ok"].as_u64().unwrap() > 0, "{figures}");
    let raw = std::fs::read_to_string(place.path("requests.csv")).unwrap();
    assert_eq!(raw.lines().count() as u64 - 1, figures["total"].as_u64().unwrap());
}

#[test]
fn a_load_that_makes_no_sense_is_refused_before_it_begins() {
    let place = Place::new("embedded.json");
    place.check(&["bench", "--rate", "2000000"], 2, &["more than 1,000,000 requests"]);
    place.check(&["bench", "--query", "PM2.5 35 5", "--leader", "127.0.0.1:1"], 2, &["the range is empty"]);
    place.check(&["bench", "--leader", "127.0.0.1:1"], 4, &["no node can be reached"]);
}

#[test]
fn developer_benchmarks_point_to_overlay_devbench() {
    let place = Place::new("embedded.json");
    place.check(&["bench", "engine", "--dataset", "data", "--json"], 2, &["`overlay-devbench engine`"]);
    place.check(&["bench", "host", "--help"], 2, &["`overlay-devbench host`"]);
    place.check(&["bench", "fairness"], 2, &["`overlay-devbench fairness`"]);
}

#[test]
fn the_system_test_finds_all_well_or_nobody_there() {
    let place = embedded();
    let _up = place.up(&[]);
    let said = place.check(&["test", &address(&place)], 0, &[]);
    assert_eq!(said.lines().filter(|line| line.starts_with("✓ ")).count(), 6, "{said}");
    assert!(said.contains("fetched singly are the same") && said.ends_with("all is well\n"), "{said}");
    let said = place.check(&["test", &address(&place), "--as", "nobody"], 1, &[]);
    assert!(said.contains("✗ single request: INVALID_ARGUMENT") && said.contains("tests failed"), "{said}");
    place.check(&["test", "127.0.0.1:1"], 4, &["no node can be reached"]);
}

#[test]
fn a_refused_query_comes_back_while_it_has_time() {
    let limits = |config: &mut Value| {
        config["limits"]["concurrent_max"] = json!(1);
        config["limits"]["team_concurrent_max"] = json!(1);
        config["limits"]["queue_capacity"] = json!(1);
    };
    let place = Place::with_data_and("embedded.json", limits);
    let _up = place.up(&[]);
    let endless = "SELECT count(*) FROM observations a, observations b, observations c WHERE a.aqi + b.aqi + c.aqi < 0";
    let busy: Vec<Process> = (0..2).map(|_| place.start(&["sql", endless])).collect();
    eventually("one query runs and one waits", || {
        let metrics: Value = serde_json::from_str(&place.check(&["metrics", "--format", "json"], 0, &[])).unwrap();
        (metrics["active_requests"] == 1 && metrics["queue_size"] == 1).then_some(())
    });
    place.check(&["query", "--limit", "1", "--timeout", "3"], 5, &["refused: ", "trying again in ", "error: "]);
    let patient = place.start(&["query", "--limit", "1", "--timeout", "60", "--format", "csv"]);
    eventually("it is refused", || patient.errors().contains("trying again in ").then_some(()));
    drop(busy);
    let ended = patient.end();
    ended.check(0, &["1 row in"]);
    assert_eq!(ended.text().lines().count(), 2, "{ended}");
}
