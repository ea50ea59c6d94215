//! Compares ingestion totals, range queries and SQL with the oracle's known results, on a cluster and with `--local`.

use std::path::Path;
use std::process::Command;

use overlay_core::DateRange;
use serde_json::Value;

use super::{REFERENCE_QUERY, REFERENCE_ROW_COUNT, assert_reference_result, lock_real_data, oracle_path};
use crate::support::csv_text::{cells, tenths};
use crate::support::program::TestSandbox;

#[test]
#[ignore = "needs the real dataset in datasets/2020-fire"]
fn ingests_complete_dataset() {
    let real_data = lock_real_data();
    let manifest = real_data.manifest;
    assert_eq!(manifest.partitions.len(), 43);
    assert_eq!(manifest.partitions.iter().map(|entry| entry.sources.len()).sum::<usize>(), 516);
    assert!(!manifest.has_rejects());
    let rows = |from: &str, to: &str| -> u64 {
        let range = DateRange { from: from.parse().unwrap(), to: to.parse().unwrap() };
        manifest.partitions(range).map(|entry| entry.rows).sum()
    };
    assert_eq!(rows("20200810", "20200924"), 1_167_525);
    assert_eq!(rows("20200810", "20200820"), 214_636);
    assert_eq!(rows("20200821", "20200924"), 952_889);
}

#[test]
#[ignore = "needs the real dataset in datasets/2020-fire"]
fn six_nodes_match_oracle() {
    let real_data = lock_real_data();
    let sandbox = real_data.sandbox("one_host.json");
    let up = sandbox.up(&[]);
    check_ranges(&sandbox, &[]);
    check_sql(&sandbox, &[]);
    let one_day_query = ["query", "--from", "20200910", "--to", "20200910", "-o", "day.csv"];
    sandbox.run_expecting(&one_day_query, 0, &["coverage: 43 partitions: 1 answered, 42 pruned"]);
    up.terminate().assert_exit(0, &[]);
}

#[test]
#[ignore = "needs the real dataset in datasets/2020-fire"]
fn local_results_match_oracle() {
    let real_data = lock_real_data();
    let sandbox = real_data.sandbox("one_host.json");
    check_ranges(&sandbox, &["--local"]);
    check_sql(&sandbox, &["--local"]);
}

#[test]
#[ignore = "needs the real dataset in datasets/2020-fire"]
fn five_processes_and_one_process_have_the_same_totals() {
    let real_data = lock_real_data();
    for config_name in ["five_process.json", "embedded.json"] {
        let sandbox = real_data.sandbox(config_name);
        let up = sandbox.up(&[]);
        let output = sandbox.run(&REFERENCE_QUERY);
        output.assert_exit(0, &["225,521 rows in", "coverage: 43 partitions"]);
        assert_reference_result(&output.stdout_text(), config_name);
        let totals_sql = "SELECT count(*), count(DISTINCT parameter), min(utc), max(utc) FROM observations";
        let totals = sandbox.run_expecting(&["sql", totals_sql], 0, &[]);
        assert_eq!(totals.lines().nth(1), Some("1167525,6,2020-08-10T01:00:00Z,2020-09-24T23:00:00Z"), "{config_name}");
        let per_team_sql =
            "SELECT utc < TIMESTAMP '2020-08-21 00:00:00' AS green, count(*) FROM observations GROUP BY 1 ORDER BY 1";
        let per_team_counts = sandbox.run_expecting(&["sql", per_team_sql], 0, &[]);
        assert_eq!(
            per_team_counts.lines().skip(1).collect::<Vec<_>>(),
            ["false,952889", "true,214636"],
            "{config_name}"
        );
        up.terminate().assert_exit(0, &[]);
    }
}

/// Compares the computed AQI of every row with the one that AirNow published. CO is excluded, because it has no
/// published AQI.
#[test]
#[ignore = "needs the real dataset in datasets/2020-fire"]
fn computed_aqi_matches_published_aqi() {
    let sandbox = lock_real_data().sandbox("one_host.json");
    let sql =
        "SELECT count(*), count(aqi), count(*) FILTER (WHERE aqi(parameter, concentration, utc) IS DISTINCT FROM aqi),
                 count(*) FILTER (WHERE aqi_category(aqi) IS DISTINCT FROM category),
                 count(DISTINCT full_aqs_id) FILTER (WHERE is_mobile(full_aqs_id))
               FROM observations WHERE parameter <> 'CO'";
    let totals = sandbox.run_expecting(&["sql", sql, "--local"], 0, &[]);
    assert_eq!(totals.lines().nth(1), Some("1107859,1098520,0,0,126"));
}

/// Checks the row count, rows per team and exact sum of every case in `ranges.json`, using the CSV output.
#[track_caller]
fn check_ranges(sandbox: &TestSandbox, options: &[&str]) {
    let expected_ranges: Value =
        serde_json::from_str(&std::fs::read_to_string(oracle_path("ranges.json")).unwrap()).unwrap();
    let cases = expected_ranges["cases"].as_array().unwrap();
    assert_eq!(cases.len(), 8);
    for case in cases {
        let text = |name: &str| case[name].as_str().unwrap().to_owned();
        let number = |name: &str| case[name].to_string();
        let mut arguments = vec!["query".to_owned(), text("parameter"), number("min"), number("max")];
        arguments.extend(["--from".into(), text("from").replace('-', ""), "--to".into(), text("to").replace('-', "")]);
        if let Some(bbox) = case["bbox"].as_object() {
            let edges = ["south", "west", "north", "east"].map(|edge| bbox[edge].to_string()).join(",");
            arguments.extend(["--bbox".into(), edges]);
        }
        let mut arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        arguments.extend(["--format", "csv"]);
        arguments.extend(options);
        let name = text("name");
        let stdout = sandbox.run_expecting(&arguments, 0, &[]);
        let rows: Vec<Vec<String>> = stdout.lines().skip(1).map(cells).collect();
        let green_rows = rows.iter().filter(|row| row[2].as_str() < "2020-08-21").count();
        let row_counts = [rows.len(), green_rows, rows.len() - green_rows].map(|rows| rows as i64);
        let sum: i64 = rows.iter().map(|row| tenths(row)).sum();
        let expected = ["rows", "green_rows", "pink_rows"].map(|name| case[name].as_i64().unwrap());
        assert_eq!((row_counts, sum), (expected, case["sum_tenths"].as_i64().unwrap()), "{name} {options:?}");
        if arguments[..4] == REFERENCE_QUERY {
            assert_eq!(rows.len(), REFERENCE_ROW_COUNT);
        }
    }
}

/// Runs every statement in `sql/` and compares the results with the oracle's `compare.py`.
#[track_caller]
fn check_sql(sandbox: &TestSandbox, options: &[&str]) {
    let dir = oracle_path("sql");
    let mut statements: Vec<_> = std::fs::read_dir(&dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "sql"))
        .collect();
    statements.sort();
    assert_eq!(statements.len(), 20);
    for statement in statements {
        let path = |path: &Path| path.to_str().unwrap().to_owned();
        let output_path = sandbox.path("answer.csv");
        let sql_file = path(&statement);
        let output_file = path(&output_path);
        let output = sandbox.run(&[&["sql", "-f", &sql_file, "-o", &output_file][..], options].concat());
        output.assert_exit(0, &["coverage: 43 partitions"]);
        let mut compare = Command::new("python3");
        compare.arg(oracle_path("compare.py")).arg(statement.with_extension("csv")).arg(&output_path);
        if std::fs::read_to_string(&statement).unwrap().starts_with("-- unordered") {
            compare.arg("--unordered");
        }
        let comparison = compare.output().unwrap();
        let stdout = String::from_utf8_lossy(&comparison.stdout);
        assert!(
            comparison.status.success(),
            "{sql_file} {options:?}: {stdout}{}",
            String::from_utf8_lossy(&comparison.stderr)
        );
        std::fs::remove_file(output_path).unwrap();
    }
}
