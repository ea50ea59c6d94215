//! Tests nodes that have the Parquet cache, the CSV files, both or neither. They serve the same partitions and rows,
//! and report their data source.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use overlay_core::DateRange;
use overlay_ingest::Dataset;
use overlay_ingest::progress::NoProgress;
use overlay_ingest::run::{RunOptions, run};
use overlay_storage::{LAYOUT_VERSION, Layout, PartitionDir};
use serde_json::{Value, json};

use crate::support::csv_text;
use crate::support::program::{DATASET_NAME, TestSandbox, eventually};

/// Creates a sandbox whose cache has the default zone size, which a node also uses when it parses CSV files.
fn new_sandbox() -> TestSandbox {
    let sandbox = TestSandbox::with_data("one_host.json");
    let options =
        RunOptions { cache: sandbox.path("cache"), range: DateRange::ALL, layout: Layout::default(), force: true };
    fs::remove_dir_all(sandbox.path("cache")).unwrap();
    run(&Dataset::open(sandbox.dataset_dir()).unwrap().with_name(DATASET_NAME), &options, &NoProgress).unwrap();
    sandbox
}

/// Writes the cluster's configuration for a host with different data directories.
fn write_config(sandbox: &TestSandbox, file: &str, root: &str, cache: &str) {
    let mut config: Value = serde_json::from_slice(&fs::read(sandbox.path("overlay.json")).unwrap()).unwrap();
    config["dataset"]["root"] = json!(root);
    config["dataset"]["cache"] = json!(cache);
    fs::write(sandbox.path(file), config.to_string()).unwrap();
}

/// The sandbox's cache directory is named `cache`, so messages about it read "the cache cache".
#[test]
#[ignore = "long"]
fn hosts_with_and_without_cache_return_same_rows() {
    let sandbox = new_sandbox();
    let expected = csv_text::select(&sandbox.dataset_dir(), |_| true);
    let cache = PartitionDir::open(sandbox.path("cache")).unwrap();
    let partition_ids: BTreeSet<String> =
        cache.manifest().partitions.iter().map(|entry| entry.id.to_string()).collect();
    write_config(&sandbox, "csv.json", "data-set", "no-cache");
    write_config(&sandbox, "cache.json", "no-data-set", "cache");
    let csv_notice = "no cache in no-cache: parsing the CSV files";
    let cache_only_notice = "no CSV files in no-data-set: serving the cache cache without validating it";
    let hosts = [
        ("A", "csv.json", "", ""),
        ("B", "overlay.json", "cache", ""),
        ("C", "csv.json", "CSV", csv_notice),
        ("D", "csv.json", "CSV", csv_notice),
        ("E", "cache.json", "cache without CSV", cache_only_notice),
        ("F", "overlay.json", "cache", ""),
    ];
    let nodes = hosts.map(|(id, config, _, _)| sandbox.start(&["node", "--id", id, "--config", config]));
    sandbox.wait_until_ready();

    let result = csv_text::parse_result(&sandbox.run_expecting(&["query"], 0, &[]));
    csv_text::assert_same(&result, &expected, "a mixed cluster");
    let status: Value = serde_json::from_str(&sandbox.run_expecting(&["status", "--format", "json"], 0, &[])).unwrap();
    let partitions = status["partitions"].as_array().unwrap();
    let as_string = |value: &Value| value.as_str().unwrap().to_owned();
    assert_eq!(partitions.iter().map(|item| as_string(&item["partition"])).collect::<BTreeSet<_>>(), partition_ids);
    let total_rows: u64 =
        partitions.iter().map(|item| item["rows"].as_u64().expect("a stored partition has a row count")).sum();
    assert_eq!(total_rows, expected.len() as u64);
    let replica_nodes: BTreeSet<String> =
        partitions.iter().flat_map(|item| item["replica_nodes"].as_array().unwrap()).map(as_string).collect();
    assert_eq!(
        replica_nodes.into_iter().collect::<Vec<_>>(),
        ["B", "C", "D", "E", "F"],
        "every kind of host stores partitions"
    );

    let metrics: Vec<Value> =
        serde_json::from_str(&sandbox.run_expecting(&["metrics", "--all", "--format", "json"], 0, &[])).unwrap();
    let sources: BTreeMap<String, String> =
        metrics.iter().map(|item| (as_string(&item["process_id"]), as_string(&item["data_source"]))).collect();
    for ((id, _, source, notice), node) in hosts.iter().zip(nodes) {
        assert_eq!(sources[*id], *source, "{id}");
        let log = sandbox.run_expecting(&["logs", id, "--lines", "200"], 0, &[]);
        assert_eq!(log.contains("no cache in") || log.contains("no CSV files in"), !notice.is_empty(), "{id}: {log}");
        assert!(log.contains(notice), "{id}: {log}");
        node.terminate().assert_exit(0, &[notice]);
    }
}

#[test]
#[ignore = "long"]
fn cache_alone_suffices_and_no_data_is_rejected() {
    let sandbox = new_sandbox();
    let expected = csv_text::select(&sandbox.dataset_dir(), |_| true);
    fs::rename(sandbox.dataset_dir(), sandbox.path("away")).unwrap();
    let up = sandbox.up(&[]);
    csv_text::assert_same(&csv_text::parse_result(&sandbox.run_expecting(&["query"], 0, &[])), &expected, "six nodes");
    up.terminate().assert_exit(0, &[]);
    let local_output =
        sandbox.run_expecting(&["query", "--local"], 0, &["no CSV files in data-set: serving the cache cache"]);
    csv_text::assert_same(&csv_text::parse_result(&local_output), &expected, "--local");
    fs::rename(sandbox.path("cache"), sandbox.path("away-too")).unwrap();
    // With its state directory, a node would continue from its own replicas.
    fs::remove_dir_all(sandbox.path("state")).unwrap();
    sandbox.run_expecting(&["node", "--id", "F"], 1, &["the dataset directory data-set does not exist", "hint: "]);
}

#[test]
#[ignore = "long"]
fn team_without_cache_parses_csv_files() {
    let sandbox = new_sandbox();
    fs::remove_dir_all(sandbox.path("cache")).unwrap();
    let range = DateRange { from: "20200821".parse().unwrap(), to: "20200924".parse().unwrap() };
    let options = RunOptions { cache: sandbox.path("cache"), range, layout: Layout::default(), force: false };
    run(&Dataset::open(sandbox.dataset_dir()).unwrap().with_name(DATASET_NAME), &options, &NoProgress).unwrap();
    let up = sandbox.up(&[]);
    let expected = csv_text::select(&sandbox.dataset_dir(), |_| true);
    csv_text::assert_same(
        &csv_text::parse_result(&sandbox.run_expecting(&["query"], 0, &[])),
        &expected,
        "only pink has a cache",
    );
    for (id, parses_csv) in [("B", true), ("F", false)] {
        let log = sandbox.run_expecting(&["logs", id], 0, &[]);
        assert_eq!(log.contains("parsing the CSV files"), parses_csv, "{id}: {log}");
    }
    up.terminate().assert_exit(0, &[]);
}

#[test]
#[ignore = "long"]
fn corrupt_partition_is_reported_until_reingested() {
    let sandbox = new_sandbox();
    let cache = PartitionDir::open(sandbox.path("cache")).unwrap();
    let corrupt_entries: Vec<_> = cache.manifest().partitions.iter().take(3).collect();
    let paths: Vec<_> = corrupt_entries.iter().map(|entry| sandbox.path("cache").join(&entry.file)).collect();
    let mut bytes = fs::read(&paths[0]).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&paths[0], bytes).unwrap();
    fs::write(&paths[1], "short").unwrap();
    fs::remove_file(&paths[2]).unwrap();
    sandbox.run_expecting(&["up", "--detach"], 0, &[]);

    sandbox.run_expecting(
        &["query"],
        1,
        &["3 partitions are missing", "is reachable but no longer stores the partition: 2020"],
    );
    let dates: Vec<String> = corrupt_entries.iter().map(|entry| entry.id.date.to_string()).collect();
    let patterns: Vec<&str> = dates.iter().map(String::as_str).collect();
    let available_rows = csv_text::parse_result(&sandbox.run_expecting(&["query", "--allow-partial"], 3, &patterns));
    let is_corrupt = |row: &[String]| dates.contains(&row[csv_text::UTC][..10].to_owned());
    csv_text::assert_same(
        &available_rows,
        &csv_text::select(&sandbox.dataset_dir(), |row| !is_corrupt(row)),
        "the other days",
    );

    let options =
        RunOptions { cache: sandbox.path("cache"), range: DateRange::ALL, layout: Layout::default(), force: true };
    run(&Dataset::open(sandbox.dataset_dir()).unwrap().with_name(DATASET_NAME), &options, &NoProgress).unwrap();
    let all_rows = eventually("the partitions are loaded again", || {
        let output = sandbox.run(&["query"]);
        (output.code == Some(0)).then(|| csv_text::parse_result(&output.stdout_text()))
    });
    csv_text::assert_same(&all_rows, &csv_text::select(&sandbox.dataset_dir(), |_| true), "all days");
}

#[test]
fn outdated_cache_is_rejected_with_repair_command() {
    let sandbox = new_sandbox();
    let path = sandbox.path("cache/_manifest.json");
    let current_version = format!("\"layout_version\": {LAYOUT_VERSION}");
    let outdated_manifest = fs::read_to_string(&path).unwrap().replace(&current_version, "\"layout_version\": 2");
    fs::write(&path, outdated_manifest).unwrap();
    let patterns = ["built for layout version 2", "hint: run overlay-ingest data-set --config overlay.json"];
    for arguments in [&["node", "--id", "C"][..], &["up"], &["query", "--local"]] {
        let output = sandbox.run(arguments);
        output.assert_exit(1, &patterns);
        assert!(!output.stderr.contains("--force"), "{output}");
    }
    let doctor = sandbox.run(&["doctor"]).stdout_text();
    assert!(doctor.contains("overlay-ingest data-set --config overlay.json\n"), "{doctor}");
}

#[test]
fn corrupt_manifest_falls_back_to_csv_files() {
    let sandbox = new_sandbox();
    let path = sandbox.path("cache/_manifest.json");
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, &text[..text.len() / 2]).unwrap();
    let result = csv_text::parse_result(&sandbox.run_expecting(
        &["query", "--local"],
        0,
        &["is unusable: parsing the CSV files"],
    ));
    csv_text::assert_same(&result, &csv_text::select(&sandbox.dataset_dir(), |_| true), "from the CSV files");
    let doctor = sandbox.run(&["doctor"]).stdout_text();
    assert!(doctor.contains("_manifest.json cannot be used"), "{doctor}");
    assert!(doctor.contains("overlay-ingest data-set --config overlay.json --force"), "{doctor}");
}

#[test]
fn rejects_cache_of_another_dataset() {
    let sandbox = new_sandbox();
    fs::remove_dir_all(sandbox.path("cache")).unwrap();
    let options =
        RunOptions { cache: sandbox.path("cache"), range: DateRange::ALL, layout: Layout::default(), force: false };
    run(&Dataset::open(sandbox.dataset_dir()).unwrap().with_name("other"), &options, &NoProgress).unwrap();
    let patterns =
        ["was built for dataset \"other\", but this run is for dataset \"2020-fire\"", "--config overlay.json --force"];
    sandbox.run_expecting(&["node", "--id", "C"], 1, &patterns);
}
