//! Clusters at the limit of 10,000 partitions, and start-ups that take long.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use overlay_core::Date;
use serde_json::{Value, json};

use crate::support::program::{Place, eventually};

/// The documented limit; see docs/bounds.md.
const PARTITIONS_MAX: usize = 10_000;
/// For one step of an unoptimised build on a busy machine.
const STEP_MAX: Duration = Duration::from_secs(900);

/// Writes one row for each of `count` days, beginning `skipped` days after 1990-01-01.
fn write_days(root: &Path, skipped: usize, count: usize) {
    let days = std::iter::successors("19900101".parse::<Date>().ok(), |date| Some(date.next()));
    for day in days.skip(skipped).take(count).map(|date| date.to_string()) {
        let directory = root.join("data").join(&day);
        std::fs::create_dir_all(&directory).unwrap();
        let utc = format!("{}-{}-{}T01:00", &day[..4], &day[4..6], &day[6..]);
        let row = |parameter| {
            let fields =
                ["41.7", "-124.2", &utc, parameter, "17.3", "UG/M3", "18.0", "1", "2", "Harbor", "North Shore"];
            format!("\"{}\",\"060150007\",\"840060150007\"\n", fields.join("\",\""))
        };
        std::fs::write(directory.join(format!("{day}-01.csv")), row("PM2.5")).unwrap();
    }
}

/// Configures one team for all dates, with `days` partitions in the configured dataset.
fn place(shipped: &str, days: usize, replicas: u32) -> Place {
    let place = Place::with(shipped, |config| {
        config["teams"] = json!({ "all": { "from": "19900101", "to": "20301231" } });
        for process in config["processes"].as_object_mut().unwrap().values_mut() {
            process["team"] = json!("all");
            // A team has one team leader.
            if process["id"] == "E" {
                process["role"] = json!("worker");
            }
        }
        (config["replicas"], config["repair_after_s"]) = (json!(replicas), json!(5));
    });
    write_days(&place.data_set(), 0, days);
    place.ingest();
    place
}

/// Checks a sum that has to read every partition, each of which contributes 1.
#[track_caller]
fn check_partitions(place: &Place, table: &str, expected: usize) {
    let sql = format!("SELECT sum(aqi) AS n FROM {table} WHERE concentration + aqi > 0");
    assert_eq!(place.check(&["sql", &sql, "--format", "csv"], 0, &[]), format!("n\n{expected}\n"));
}

/// Waits until every partition has `replicas` holders, none of them `dead`.
fn until_replicated(place: &Place, replicas: usize, dead: &str) {
    let begun = Instant::now();
    let is_replicated = |partition: &Value| {
        partition["holders"].as_array().is_some_and(|all| all.len() == replicas && !all.contains(&json!(dead)))
    };
    loop {
        let status: Value =
            serde_json::from_slice(&place.run(&["status", "--format", "json"]).stdout).unwrap_or_default();
        if status["partitions"].as_array().is_some_and(|all| all.iter().all(is_replicated)) {
            return;
        }
        assert!(begun.elapsed() < STEP_MAX, "not replicated: {}", place.run(&["status"]));
    }
}

fn timed<T>(step: &str, work: impl FnOnce() -> T) -> T {
    let begun = Instant::now();
    let result = work();
    println!("{step}: {:.1?}", begun.elapsed());
    result
}

#[test]
fn node_starts_with_ten_years_of_partitions() {
    let place = place("embedded.json", 3_650, 1);
    place.check(&["up", "--detach"], 0, &[]);
    check_partitions(&place, "observations", 3_650);
}

#[test]
fn up_fails_if_a_node_dies_while_loading() {
    let place = place("embedded.json", 1, 1);
    // Opening a named pipe blocks, so the node never finishes loading.
    let mut files = std::fs::read_dir(place.path("cache")).unwrap().map(|file| file.unwrap().path());
    let partition = files.find(|path| path.extension().is_some_and(|extension| extension == "parquet")).unwrap();
    std::fs::remove_file(&partition).unwrap();
    assert!(Command::new("mkfifo").arg(&partition).status().unwrap().success());
    // The loader compares lengths first. A manifest without a digest is accepted as edited.
    let path = place.path("cache").join(overlay_ingest::manifest::FILE_NAME);
    let mut manifest: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    manifest["digest"] = json!("");
    manifest["partitions"][0]["file_bytes"] = json!(0);
    std::fs::write(&path, manifest.to_string()).unwrap();
    let up = place.start(&["up", "--detach"]);
    eventually("up reports the delay", || (up.errors().contains("still loading") || up.has_ended()).then_some(()));
    place.kill("A");
    up.end().check(1, &["A ended while starting"]);
}

#[test]
#[ignore = "takes several minutes; see CONTRIBUTING.md"]
fn configured_dataset_works_at_the_partition_limit() {
    let place = timed("ingest", || place("one_host.json", PARTITIONS_MAX - 1, 2));
    timed("start", || {
        place.check(&["up", "--detach"], 0, &[]);
        until_replicated(&place, 2, "");
    });
    let status = timed("status", || place.check(&["status", "--wait", "60"], 0, &[]));
    assert!(status.contains("9,999 rows in 9999 partitions; complete"), "{status}");
    timed("query", || check_partitions(&place, "observations", PARTITIONS_MAX - 1));
    write_days(&place.path("next"), PARTITIONS_MAX, 1);
    timed("add", || place.check(&["dataset", "add", "live", "next"], 0, &[]));
    check_partitions(&place, "live", 1);
    place.kill("F");
    timed("repair", || until_replicated(&place, 2, "F"));
    check_partitions(&place, "observations", PARTITIONS_MAX - 1);

    for id in ["B", "C", "D", "E"] {
        place.kill(id);
    }
    let status =
        eventually("status lists holes", || Some(place.run(&["status"]).text()).filter(|text| text.contains("hole: ")));
    assert!(status.lines().count() < 40, "{status}");
}

#[test]
#[ignore = "takes several minutes; see CONTRIBUTING.md"]
fn added_dataset_works_at_the_partition_limit() {
    let place = place("one_host.json", 1, 2);
    place.check(&["up", "--detach"], 0, &[]);
    // In parts, to stay within the time limit of one command.
    for (skipped, count) in [(0, 2_500), (2_500, 2_500), (5_000, 2_500), (7_500, 2_499), (9_999, 1)] {
        let part = format!("from-{skipped}");
        write_days(&place.path(&part), skipped, count);
        timed(&format!("add {count} to {skipped}"), || place.check(&["dataset", "add", "live", &part], 0, &[]));
    }
    timed("query", || check_partitions(&place, "live", PARTITIONS_MAX));
    place.kill("F");
    timed("repair", || until_replicated(&place, 2, "F"));
    check_partitions(&place, "live", PARTITIONS_MAX);
    place.check(&["down"], 0, &[]);
    timed("restart", || {
        place.check(&["up", "--detach"], 0, &[]);
        until_replicated(&place, 2, "");
    });
    timed("status", || place.check(&["status", "--wait", "60"], 0, &[]));
    check_partitions(&place, "live", PARTITIONS_MAX);
}
