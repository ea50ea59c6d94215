//! Tests the `overlay-ingest` program: its arguments, exit codes, and output on stdout and stderr.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;

use crate::tree::{Tree, row};

fn overlay_ingest(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_overlay-ingest"));
    // Avoid picking up the developer's or the repository's configuration.
    command.env_remove("OVERLAY_CONFIG").current_dir(std::env::temp_dir());
    command.args(arguments).output().unwrap()
}

/// Runs the program, asserts its exit code and that stderr contains each expected fragment, and returns stdout.
#[track_caller]
fn run_and_check(arguments: &[&str], expected_code: i32, expected_stderr: &[&str]) -> String {
    let output = overlay_ingest(arguments);
    let actual_stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(expected_code), "{arguments:?}: {actual_stderr}");
    for fragment in expected_stderr {
        assert!(actual_stderr.contains(fragment), "{fragment:?} is not in {actual_stderr:?}");
    }
    assert_eq!(actual_stderr.is_empty(), expected_stderr.is_empty(), "{actual_stderr}");
    String::from_utf8(output.stdout).unwrap()
}

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

const CONFIG: &str = r#"{"teams": {"green": {"from": "20200810", "to": "20200811", "weight": 1},
    "pink": {"from": "20200812", "to": "20200924"}}, "unknown": 1}"#;

#[test]
fn generate_ingest_and_count() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("made");
    let config = dir.path().join("c.json");
    fs::write(&config, CONFIG).unwrap();
    let output = run_and_check(&["generate", path_str(&root), "--days", "3", "--sites", "20", "--seed", "5"], 0, &[]);
    assert!(output.starts_with("36 files, "), "{output}");
    run_and_check(&["generate", path_str(&root)], 1, &["error: ", "is not empty", "hint: "]);
    let count_lines = |day: &str| -> u64 {
        let files = fs::read_dir(root.join("data").join(day)).unwrap();
        files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap().lines().count() as u64).sum()
    };
    let rows_per_day = ["20200810", "20200811", "20200812"].map(count_lines);

    let report = run_and_check(&[path_str(&root), "--config", path_str(&config), "--threads", "2"], 0, &[]);
    for fragment in ["36   ", " ok + 0 rejected", "rows/s", "green", "pink", "2020-08-12 to 2020-09-24", "3 written"] {
        assert!(report.contains(fragment), "{fragment}: {report}");
    }
    assert!(root.join(".overlay/_manifest.json").exists());

    let json_report = |extra_arguments: &[&str]| -> Value {
        let mut arguments = vec![path_str(&root), "--config", path_str(&config), "--json"];
        arguments.extend(extra_arguments);
        serde_json::from_str(&run_and_check(&arguments, 0, &[])).unwrap()
    };
    let full_report = json_report(&[]);
    let totals = &full_report["totals"];
    assert_eq!(totals["redone"], 0);
    assert_eq!((&totals["files"], &totals["partitions"]), (&36.into(), &3.into()));
    assert_eq!(totals["teams"]["green"], rows_per_day[0] + rows_per_day[1]);
    assert_eq!(totals["teams"]["pink"], rows_per_day[2]);
    assert_eq!(full_report["files"].as_object().unwrap().len(), 36, "files of up-to-date days are listed too");
    let pink = json_report(&["--team", "pink", "--force"]);
    assert_eq!((&pink["totals"]["rows_in"], &pink["totals"]["redone"]), (&rows_per_day[2].into(), &1.into()));
    let first_day = json_report(&["--to", "20200810"]);
    assert_eq!((&first_day["totals"]["ok"], &first_day["totals"]["partitions"]), (&rows_per_day[0].into(), &1.into()));
    assert_eq!(json_report(&["--from", "20200811", "--team", "green"])["totals"]["ok"], rows_per_day[1]);
    assert_eq!(totals["no_team"], serde_json::json!({}));

    fs::write(&config, r#"{"teams": {"green": {"from": "20200810", "to": "20200811"}, "billed": {"weight": 2}}}"#)
        .unwrap();
    assert_eq!(json_report(&[])["totals"]["no_team"], serde_json::json!({ "2020-08-12": rows_per_day[2] }));
    let report = run_and_check(&[path_str(&root), "--config", path_str(&config)], 0, &[]);
    assert!(report.lines().any(|line| line.contains("no team") && line.ends_with(" rows   2020-08-12")), "{report}");
}

#[test]
fn rejects_are_reported_and_exit_with_3() {
    let tree = Tree::empty();
    tree.write("20200810/20200810-01.csv", format!("{}bad\n", row("a")));
    tree.write("20200810/20200810-03.csv", b"\x1f\x8b");
    tree.write("20200810/notes.md", "");
    let root = tree.root();
    for _ in 0..2 {
        let report: Value = serde_json::from_str(&run_and_check(&[path_str(&root), "--json"], 3, &[])).unwrap();
        let file = &report["files"]["data/20200810/20200810-01.csv"];
        let expected = serde_json::json!(
            {"rows_in": 2, "ok": 1, "rejected": 1, "reasons": {"missing_fields": 1}, "refused": null});
        assert_eq!(*file, expected);
        assert_eq!(report["files"]["data/20200810/20200810-03.csv"]["refused"], "gzip");
        assert_eq!(report["ignored"], serde_json::json!(["data/20200810/notes.md"]));
        let totals = &report["totals"];
        assert_eq!((&totals["refused"], &totals["ignored"], &totals["rejected"]), (&1.into(), &1.into(), &1.into()));
        assert_eq!(crate::tree::read_json_lines(Path::new(totals["rejects_file"].as_str().unwrap()))[0]["raw"], "bad");
    }
    let report = run_and_check(&[path_str(&root)], 3, &[]);
    for fragment in ["missing_fields", "_rejects-", "gzip", "data/20200810/notes.md", "1 ok + 1 rejected"] {
        assert!(report.contains(fragment), "{fragment}: {report}");
    }
    // A run over other days still reports that the cache has rejects.
    run_and_check(&[path_str(&root), "--from", "20210101"], 3, &[]);
    tree.write("20200810/20200810-01.csv", row("a"));
    fs::remove_file(root.join("data/20200810/20200810-03.csv")).unwrap();
    run_and_check(&[path_str(&root)], 0, &[]);
}

#[test]
fn failed_runs_exit_with_1() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    run_and_check(&[path_str(&path("none"))], 1, &["error: the dataset directory", "does not exist", "hint: "]);
    fs::write(path("file"), "").unwrap();
    run_and_check(&[path_str(&path("file"))], 1, &["is not a directory"]);
    fs::create_dir_all(path("bare")).unwrap();
    run_and_check(&[path_str(&path("bare"))], 1, &["has no data/ directory"]);
    fs::create_dir_all(path("bare/data/20200810")).unwrap();
    fs::write(path("bare/data/20200810/x.csv"), "").unwrap();
    run_and_check(&[path_str(&path("bare"))], 1, &["contains no CSV files"]);
    assert!(!path("bare/.overlay").exists(), "a failed run must not create a cache directory");
    fs::create_dir_all(path("bare/.overlay")).unwrap();
    fs::write(path("bare/.overlay/_manifest.json"), "{").unwrap();
    fs::write(path("bare/data/20200810/20200810-01.csv"), row("a")).unwrap();
    run_and_check(&[path_str(&path("bare"))], 1, &["_manifest.json cannot be used", "--force"]);
    run_and_check(&[path_str(&path("bare")), "--force"], 0, &[]);
}

#[test]
fn usage_and_configuration_errors_exit_with_2() {
    let tree = Tree::empty();
    tree.write("20200810/20200810-01.csv", row("a"));
    let root = tree.root();
    let config = tree.dir.path().join("c.json");
    fs::write(&config, CONFIG).unwrap();
    let assert_usage_error = |extra_arguments: &[&str], expected: &str| {
        let mut arguments = vec![path_str(&root)];
        arguments.extend(extra_arguments);
        run_and_check(&arguments, 2, &[expected]);
    };
    run_and_check(&[], 2, &["Usage"]);
    assert_usage_error(&["--no-such-flag"], "--no-such-flag");
    assert_usage_error(&["--from", "20200230"], "is not a date");
    assert_usage_error(&["--config", "/no/such/file"], "cannot read the configuration file");
    assert_usage_error(&["--team", "green"], "unknown team");
    assert_usage_error(&["--config", path_str(&config), "--team", "gren"], "configured teams: green, pink");
    assert_usage_error(
        &["--config", path_str(&config), "--team", "green", "--from", "20200812"],
        "the date range from 2020-08-12 to 2020-08-11 is empty",
    );
    fs::write(&config, r#"{"teams": {"green": {"from": "2020/08/10", "to": "20200811"}}}"#).unwrap();
    assert_usage_error(&["--config", path_str(&config)], "caused by: \"2020/08/10\" is not a date");
}

#[test]
fn configured_cache_applies_only_to_its_dataset() {
    let tree = Tree::empty();
    tree.write("20200810/20200810-01.csv", row("a"));
    let root = tree.root();
    let config = tree.dir.path().join("c.json");
    let write_config = |dataset: &Path| {
        let cache = tree.dir.path().join("elsewhere");
        let json = serde_json::json!({"dataset": {"root": dataset, "cache": cache}});
        fs::write(&config, json.to_string()).unwrap();
    };
    write_config(tree.dir.path());
    run_and_check(&[path_str(&root), "--config", path_str(&config)], 0, &[]);
    assert!(root.join(".overlay").exists() && !tree.dir.path().join("elsewhere").exists());
    write_config(&root);
    run_and_check(&[path_str(&root), "--config", path_str(&config)], 0, &[]);
    assert!(tree.dir.path().join("elsewhere/_manifest.json").exists());
    run_and_check(&[path_str(&root), "--cache", path_str(&tree.dir.path().join("third"))], 0, &[]);
    assert!(tree.dir.path().join("third/_manifest.json").exists());
}

#[test]
fn configured_name_overrides_directory_name() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("some-folder");
    let config = dir.path().join("c.json");
    run_and_check(&["generate", path_str(&root), "--days", "1", "--sites", "3"], 0, &[]);
    let ingested_name = |dataset: Value| {
        fs::write(&config, serde_json::json!({ "dataset": dataset }).to_string()).unwrap();
        run_and_check(&[path_str(&root), "--config", path_str(&config)], 0, &[]);
        overlay_storage::PartitionDir::open(root.join(".overlay")).unwrap().manifest().dataset.clone()
    };
    assert_eq!(
        ingested_name(serde_json::json!({ "name": "fire", "root": dir.path() })),
        "some-folder",
        "the configuration describes another dataset"
    );
    assert_eq!(ingested_name(serde_json::json!({ "name": "fire", "root": root })), "fire");
}

#[test]
fn report_names_files_without_rows_on_every_run() {
    let tree = Tree::empty();
    tree.write("20200810/20200810-01.csv", row("a"));
    tree.write("20200810/20200810-02.csv", "");
    // Each of these files only repeats the row of the first file.
    for hour in 3..24 {
        tree.write(&format!("20200810/20200810-{hour:02}.csv"), row("a"));
    }
    for partitions in ["1 written", "1 up to date"] {
        let report = run_and_check(&[path_str(&tree.root())], 3, &[]);
        for fragment in [partitions, "20200810-02.csv", "valid row: 21\n", "-03.csv: 1 row rejected (", "and 1 more"] {
            assert!(report.contains(fragment), "{fragment:?} is not in {report}");
        }
        assert!(!report.contains("20200810-01.csv"), "{report}");
    }
}
