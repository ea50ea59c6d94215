//! Tests `overlay-devbench engine` against results computed from the CSV files.

use std::fs;

use serde_json::Value;

use crate::csv_text::{self, FULL_AQS_ID, PARAMETER, UTC, concentration, tenths};
use crate::{PROGRAM, Sandbox};

/// The workloads that count or return the rows of the range.
const RANGE_WORKLOADS: [&str; 5] = ["cold_count", "warm_count", "warm_count_scan", "warm_rows", "remote_rows"];

#[test]
fn every_workload_returns_the_expected_rows() {
    let sandbox = Sandbox::with_dataset();
    let dataset = sandbox.path("dataset");
    let days = csv_text::days(&dataset).into_iter();
    let all_rows: Vec<Vec<String>> = days.flat_map(|day| csv_text::rows_of_day(&dataset, &day)).collect();
    let is_in_range = |row: &&Vec<String>| {
        row[PARAMETER] == "OZONE" && concentration(row).is_some_and(|value| (20.0..=41.5).contains(&value))
    };
    let range_rows: Vec<Vec<String>> = all_rows.iter().filter(is_in_range).cloned().collect();
    assert!(!range_rows.is_empty());
    let sum = |rows: &[Vec<String>]| rows.iter().map(|row| tenths(row)).sum::<i64>();
    let row = &all_rows[all_rows.len() / 2];
    let has_same_key =
        |other: &&Vec<String>| [FULL_AQS_ID, PARAMETER, UTC].iter().all(|column| other[*column] == row[*column]);
    let point_row_count = all_rows.iter().filter(has_same_key).count();
    let point = format!("{},{},{}", row[FULL_AQS_ID], row[PARAMETER], row[UTC].trim_end_matches('Z'));

    let arguments = ["engine", "--dataset", "dataset", "--range", "OZONE,20,41.5", "--point", &point, "--json"];
    let text = sandbox.check(&arguments, 0, &[]);
    let report: Value = serde_json::from_str(&text).unwrap();
    let check = |name: &str, rows: usize, tenths: Option<i64>| {
        let result = &report[name];
        assert_eq!(result["rows"].as_u64(), Some(rows as u64), "{name}: {result}");
        assert_eq!(result.get("tenths").and_then(Value::as_i64), tenths, "{name}: {result}");
        assert!(result["ms"].as_f64().is_some_and(|ms| ms > 0.0), "{name}: {result}");
    };
    check("csv_to_memory", all_rows.len(), Some(sum(&all_rows)));
    check("csv_to_parquet", all_rows.len(), None);
    for name in RANGE_WORKLOADS {
        let tenths = ["warm_rows", "remote_rows"].contains(&name).then(|| sum(&range_rows));
        check(name, range_rows.len(), tenths);
    }
    check("remote_point", point_row_count, None);
    // With `--json`, the Parquet files are kept for inspection.
    let cache = report["csv_to_parquet"]["path"].as_str().unwrap();
    let files = fs::read_dir(cache).unwrap().map(|entry| entry.unwrap().path());
    assert!(files.filter(|path| path.extension().is_some_and(|extension| extension == "parquet")).count() > 1);
    let leftovers = sandbox.leftovers();
    assert_eq!(leftovers.len(), 1, "{leftovers:?}");
    assert_eq!(fs::read_dir(&leftovers[0]).unwrap().count(), 1, "only the cache remains");
}

#[test]
fn table_output_leaves_no_temporary_files() {
    let sandbox = Sandbox::with_dataset();
    let table = sandbox.check(&["engine", "--dataset", "dataset", "--only", "warm_count,csv_to_parquet"], 0, &[]);
    assert!(table.contains("warm_count") && table.contains("csv_to_parquet") && !table.contains("remote"), "{table}");
    assert!(sandbox.leftovers().is_empty(), "{:?}", sandbox.leftovers());
}

#[test]
fn rejects_invalid_arguments() {
    let sandbox = Sandbox::default();
    sandbox.check(&["engine", "--dataset", "dataset", "--range", "OZONE,5"], 2, &["PARAMETER,MIN,MAX"]);
    sandbox.check(&["engine", "--dataset", "dataset", "--range", "OZONE,5,x"], 2, &["not a number"]);
    sandbox.check(&["engine", "--dataset", "dataset", "--only", "hot_count"], 2, &["hot_count", "warm_count"]);
    sandbox.check(&["engine", "--dataset", "nowhere"], 1, &["nowhere"]);
}

#[test]
fn reports_a_missing_overlay_program() {
    // A hard link avoids copying a large executable, and must be on the same file system.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let program = directory.path().join(format!("overlay-devbench{}", std::env::consts::EXE_SUFFIX));
    fs::hard_link(PROGRAM, &program).unwrap();
    let arguments = ["engine", "--dataset", "dataset", "--only", "remote_rows"];
    Sandbox::with_dataset().check_program(&program, &arguments, 1, &["cannot find the overlay program", "cargo build"]);
}
