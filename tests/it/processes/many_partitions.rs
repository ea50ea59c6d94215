//! Tests clusters at the limit of 10,000 partitions, and slow startups.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use overlay_cluster::tables::names::RESTORING_PREFIX;
use overlay_core::Date;
use serde_json::{Value, json};

use crate::support::program::{TestSandbox, eventually};

/// The documented limit; see docs/reference/bounds.md.
const PARTITIONS_MAX: usize = 10_000;
/// The timeout of one step, for an unoptimized build on a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(900);

/// Writes one row for each of `count` days, beginning `offset` days after 1990-01-01.
fn write_days(root: &Path, offset: usize, count: usize) {
    let days = std::iter::successors("19900101".parse::<Date>().ok(), |date| Some(date.next()));
    for date in days.skip(offset).take(count) {
        let day = date.compact();
        let directory = root.join("data").join(&day);
        std::fs::create_dir_all(&directory).unwrap();
        let utc = format!("{date}T01:00");
        let row = |parameter| {
            let fields =
                ["41.7", "-124.2", &utc, parameter, "17.3", "UG/M3", "18.0", "1", "2", "Harbor", "North Shore"];
            format!("\"{}\",\"060150007\",\"840060150007\"\n", fields.join("\",\""))
        };
        std::fs::write(directory.join(format!("{day}-01.csv")), row("PM2.5")).unwrap();
    }
}

/// Configures one team for all dates, with `days` partitions in the configured dataset.
fn new_sandbox(config_name: &str, days: usize, replicas: u32) -> TestSandbox {
    let sandbox = TestSandbox::with_config(config_name, |config| {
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
    write_days(&sandbox.dataset_dir(), 0, days);
    sandbox.ingest();
    sandbox
}

/// Checks that the table has `expected` partitions. Each has one row with an AQI of 1, so the sum of the AQI counts
/// them, and computing it reads them all.
#[track_caller]
fn check_partitions(sandbox: &TestSandbox, table: &str, expected: usize) {
    let sql = format!("SELECT sum(aqi) AS n FROM {table} WHERE concentration + aqi > 0");
    assert_eq!(sandbox.run_expecting(&["sql", &sql, "--format", "csv"], 0, &[]), format!("n\n{expected}\n"));
}

/// Waits until every partition has `replicas` replicas, none of them on the node `dead`.
fn wait_until_replicated(sandbox: &TestSandbox, replicas: usize, dead: &str) {
    let start = Instant::now();
    let is_replicated = |partition: &Value| {
        partition["replica_nodes"]
            .as_array()
            .is_some_and(|replica_nodes| replica_nodes.len() == replicas && !replica_nodes.contains(&json!(dead)))
    };
    loop {
        let status: Value =
            serde_json::from_slice(&sandbox.run(&["status", "--format", "json"]).stdout).unwrap_or_default();
        if status["partitions"].as_array().is_some_and(|partitions| partitions.iter().all(is_replicated)) {
            return;
        }
        assert!(start.elapsed() < STEP_TIMEOUT, "not replicated: {}", sandbox.run(&["status"]));
    }
}

fn timed<T>(step: &str, work: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = work();
    println!("{step}: {:.1?}", start.elapsed());
    result
}

#[test]
#[ignore = "long"]
fn node_starts_with_ten_years_of_partitions() {
    let sandbox = new_sandbox("embedded.json", 3_650, 1);
    sandbox.run_expecting(&["up", "--detach"], 0, &[]);
    check_partitions(&sandbox, "observations", 3_650);
}

#[test]
#[cfg_attr(windows, ignore = "needs a named pipe in a directory")]
fn up_fails_if_a_node_dies_while_loading() {
    let sandbox = new_sandbox("embedded.json", 1, 1);
    // Opening a named pipe blocks, so the node never finishes loading.
    let mut files = std::fs::read_dir(sandbox.path("cache")).unwrap().map(|file| file.unwrap().path());
    let partition = files.find(|path| path.extension().is_some_and(|extension| extension == "parquet")).unwrap();
    std::fs::remove_file(&partition).unwrap();
    assert!(Command::new("mkfifo").arg(&partition).status().unwrap().success());
    // The loader checks the file size first, so record the pipe's size of 0.
    let path = sandbox.path("cache").join(overlay_storage::manifest::FILE_NAME);
    let mut manifest = overlay_storage::Manifest::read(&sandbox.path("cache")).unwrap();
    manifest.partitions[0].file_bytes = 0;
    std::fs::write(&path, manifest.to_bytes()).unwrap();
    let up = sandbox.start(&["up", "--detach"]);
    eventually("up reports the delay", || {
        (up.stderr_text().contains("still loading") || up.has_exited()).then_some(())
    });
    sandbox.kill("A");
    up.wait().assert_exit(1, &["A exited during startup"]);
}

#[test]
#[ignore = "takes several minutes; see CONTRIBUTING.md"]
fn configured_table_works_at_the_partition_limit() {
    let sandbox = timed("ingest", || new_sandbox("one_host.json", PARTITIONS_MAX - 1, 2));
    timed("start", || {
        sandbox.run_expecting(&["up", "--detach"], 0, &[]);
        wait_until_replicated(&sandbox, 2, "");
    });
    let status = timed("status", || sandbox.run_expecting(&["status", "--wait", "60"], 0, &[]));
    assert!(status.contains("9,999 rows in 9999 partitions; complete"), "{status}");
    timed("query", || check_partitions(&sandbox, "observations", PARTITIONS_MAX - 1));
    write_days(&sandbox.path("next"), PARTITIONS_MAX, 1);
    timed("add", || sandbox.run_expecting(&["import", "--table", "live", "next"], 0, &[]));
    check_partitions(&sandbox, "live", 1);
    sandbox.kill("F");
    timed("repair", || wait_until_replicated(&sandbox, 2, "F"));
    check_partitions(&sandbox, "observations", PARTITIONS_MAX - 1);

    for id in ["B", "C", "D", "E"] {
        sandbox.kill(id);
    }
    let status = eventually("status lists missing partitions", || {
        Some(sandbox.run(&["status"]).stdout_text()).filter(|text| text.contains("missing: "))
    });
    assert!(status.lines().count() < 40, "{status}");
}

#[test]
#[ignore = "takes several minutes; see CONTRIBUTING.md"]
fn imported_table_works_at_the_partition_limit() {
    // Compaction leaves a table with such a name alone, so it stays at the limit.
    let table = &format!("{RESTORING_PREFIX}live");
    let sandbox = new_sandbox("one_host.json", 1, 2);
    sandbox.run_expecting(&["up", "--detach"], 0, &[]);
    // Add the days in several steps, so that no command exceeds its timeout.
    for (offset, count) in [(0, 2_500), (2_500, 2_500), (5_000, 2_500), (7_500, 2_499), (9_999, 1)] {
        let dir_name = format!("from-{offset}");
        write_days(&sandbox.path(&dir_name), offset, count);
        timed(&format!("add {count} to {offset}"), || {
            sandbox.run_expecting(&["import", "--table", table, &dir_name], 0, &[])
        });
    }
    timed("query", || check_partitions(&sandbox, table, PARTITIONS_MAX));
    sandbox.kill("F");
    timed("repair", || wait_until_replicated(&sandbox, 2, "F"));
    check_partitions(&sandbox, table, PARTITIONS_MAX);
    sandbox.run_expecting(&["down"], 0, &[]);
    timed("restart", || {
        sandbox.run_expecting(&["up", "--detach"], 0, &[]);
        wait_until_replicated(&sandbox, 2, "");
    });
    timed("status", || sandbox.run_expecting(&["status", "--wait", "60"], 0, &[]));
    check_partitions(&sandbox, table, PARTITIONS_MAX);
}
