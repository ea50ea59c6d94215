//! Tests every output format against the rows of the CSV files.

use std::io::{Cursor, Read};
use std::process::Stdio;

use arrow::array::RecordBatch;
use arrow::error::ArrowError;
use arrow::ipc::reader::{FileReader, StreamReader};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::{Value, json};

use crate::support::csv_text::{self, CONCENTRATION, FULL_AQS_ID, HEADER, PARAMETER, UTC, assert_same, concentration};
use crate::support::program::{Process, TestSandbox};

/// Returns whether a row has the given parameter and a concentration within the bounds.
fn matches_range(row: &[String], parameter: &str, min: f64, max: f64) -> bool {
    row[PARAMETER] == parameter && concentration(row).is_some_and(|value| (min..=max).contains(&value))
}

type RowPredicate = fn(&[String]) -> bool;

/// Query arguments, each with a predicate that selects the expected rows.
const CASES: &[(&[&str], RowPredicate)] = &[
    (&[], |_| true),
    // Only a bound excludes rows without a concentration.
    (&["PM2.5"], |row| row[PARAMETER] == "PM2.5"),
    (&["PM2.5", "5", "35"], |row| matches_range(row, "PM2.5", 5.0, 35.0)),
    (&["pm2.5", "5", "35"], |row| matches_range(row, "PM2.5", 5.0, 35.0)),
    (&["NO2", "-5", "0"], |row| matches_range(row, "NO2", -5.0, 0.0)),
    (&["no2", "-4.8", "-0.1"], |row| matches_range(row, "NO2", -4.8, -0.1)),
    (&["OZONE", "500", "1000"], |row| matches_range(row, "OZONE", 500.0, 1000.0)),
    (&["XENON"], |_| false),
    (&["OZONE", "0", "30", "--from", "20200820", "--to", "20200821"], |row| {
        matches_range(row, "OZONE", 0.0, 30.0) && ("2020-08-20".."2020-08-22").contains(&&row[UTC][..10])
    }),
    (&["--from", "2020-08-25"], |row| &row[UTC][..10] >= "2020-08-25"),
    (&["--to", "20190101"], |_| false),
    (&["PM10", "--bbox", "30,-120,40.5,-90"], |row| {
        let [latitude, longitude] = [0, 1].map(|column| row[column].parse::<f64>().unwrap());
        let inside = (30.0..=40.5).contains(&latitude) && (-120.0..=-90.0).contains(&longitude);
        row[PARAMETER] == "PM10" && inside
    }),
    // West is greater than east, so the box crosses the antimeridian.
    (&["PM10", "--bbox", "30,-90,40.5,-120"], |row| {
        let [latitude, longitude] = [0, 1].map(|column| row[column].parse::<f64>().unwrap());
        row[PARAMETER] == "PM10" && (30.0..=40.5).contains(&latitude) && !(-120.0 < longitude && longitude < -90.0)
    }),
    (&["--agency", "california AIR resources board"], |row| row[AGENCY] == "California Air Resources Board"),
    (&["PM2.5", "--site-contains", "AMA"], |row| {
        row[PARAMETER] == "PM2.5" && row[SITE_NAME].to_lowercase().contains("ama")
    }),
    (&["OZONE", "--hour", "5"], |row| row[PARAMETER] == "OZONE" && &row[UTC][11..13] == "05"),
    (&["--aqi-min", "100"], |row| row[AQI].parse::<i32>().is_ok_and(|index| index >= 100)),
];

/// Column indices. Expected rows join their cells with the unit separator, U+001F.
const AQI: usize = 7;
const SITE_NAME: usize = 9;
const AGENCY: usize = 10;

const CSV_FORMAT: [&str; 2] = ["--format", "csv"];

/// Fetches rows by key (in the requested order), by key prefix, and all together.
#[test]
fn get_fetches_rows_by_key() {
    let sandbox = TestSandbox::with_data("one_host.json");
    let up = sandbox.up(&[]);
    let all_rows = csv_text::select(&sandbox.dataset_dir(), |_| true);
    let key_of = |row: &str| row.rsplit('\u{1f}').next().expect("the row has a key column").to_owned();
    let mut keys: Vec<String> = all_rows.iter().map(|row| key_of(row)).collect();
    keys.sort();
    keys.dedup();
    let last = keys[keys.len() - 1].as_str();
    let first = keys[0].as_str();

    let output = sandbox.run(&["get", "--format", "csv", "--key", last, "8400", first, last]);
    output.assert_exit(0, &["note: no rows found for 8400\n"]);
    let text = output.stdout_text();
    let mut returned_keys: Vec<String> =
        text.lines().skip(1).map(|line| csv_text::cells(line).remove(FULL_AQS_ID)).collect();
    returned_keys.dedup();
    assert_eq!(returned_keys, [last, first]);
    let rows_with_key = |predicate: &dyn Fn(&str) -> bool| -> Vec<String> {
        all_rows.iter().filter(|row| predicate(&key_of(row))).cloned().collect()
    };
    assert_same(&csv_text::parse_result(&text), &rows_with_key(&|key| key == last || key == first), "two keys");

    let prefix = &first[..7];
    let by_prefix = sandbox.run_expecting(&["get", "--format", "csv", "--prefix", prefix], 0, &[]);
    assert_same(&csv_text::parse_result(&by_prefix), &rows_with_key(&|key| key.starts_with(prefix)), "a prefix");
    assert_same(
        &csv_text::parse_result(&sandbox.run_expecting(&["get", "--all", "--format", "csv"], 0, &[])),
        &all_rows,
        "all",
    );
    sandbox.run_expecting(&["get"], 2, &["--all"]);
    let injection = sandbox.run_expecting(&["get", "--key", "x' OR '1'='1", "--quiet", "--format", "csv"], 0, &[]);
    assert_eq!(injection.lines().count(), 1, "a header, and no row");
    assert_eq!(up.terminate().code, Some(0));
}

#[test]
fn manual_and_completions_cover_commands() {
    let sandbox = TestSandbox::new("one_host.json");
    let script = sandbox.run_expecting(&["completions", "bash"], 0, &[]);
    assert!(script.contains("overlay__subcmd__query") && script.contains("--allow-partial"), "{script}");
    assert!(sandbox.run_expecting(&["man"], 0, &[]).contains(".TH overlay 1"));
    sandbox.run_expecting(&["man", "pages"], 0, &[]);
    assert!(sandbox.path("pages/overlay-cluster-control-fairness.1").exists());
    sandbox.run_expecting(&["completions", "tcl"], 2, &["possible values: bash"]);
}

#[test]
#[ignore = "long"]
fn partitions_beyond_memory_limit_are_read_from_disk() {
    let sandbox =
        TestSandbox::with_data_and_config("one_host.json", |config| config["limits"]["data_bytes_max"] = json!(50_000));
    let up = sandbox.up(&[]);
    for (query_args, predicate) in CASES {
        let arguments = [&["query"], *query_args, &CSV_FORMAT].concat();
        let result = csv_text::parse_result(&sandbox.run_expecting(&arguments, 0, &[]));
        assert_same(&result, &csv_text::select(&sandbox.dataset_dir(), predicate), &arguments.join(" "));
    }
    let status = sandbox.run_expecting(&["status"], 0, &[]);
    assert!(status.contains("of its partitions from disk: limits.data_bytes_max is reached"), "{status}");
    let metrics: Vec<Value> =
        serde_json::from_str(&sandbox.run_expecting(&["metrics", "--all", "--format", "json"], 0, &[])).unwrap();
    let sum = |name: &str| metrics.iter().map(|node| node[name].as_u64().unwrap()).sum::<u64>();
    let [entries, hits, misses] = ["entries", "hits", "misses"].map(|name| sum(&format!("footer_cache_{name}")));
    assert!(
        entries > 0 && entries <= misses && misses < hits,
        "each file is read in full only once: {entries}, {misses}, {hits}"
    );
    let partitions = sandbox.run_expecting(&["partitions"], 0, &[]);
    let on_disk = partitions.lines().filter(|line| line.contains(" on disk")).count();
    // Exclude the header line.
    assert!((1..partitions.lines().count() - 1).contains(&on_disk), "{partitions}");
    up.terminate().assert_exit(0, &[]);
}

#[test]
fn range_queries_match_csv_files_remotely_and_locally() {
    let sandbox = TestSandbox::with_data("one_host.json");
    let up = sandbox.up(&[]);
    for (query_args, predicate) in CASES {
        let expected = csv_text::select(&sandbox.dataset_dir(), predicate);
        for options in [&["--format", "csv"][..], &["--encoding", "json", "--quiet"], &["--local"]] {
            let arguments = [&["query"], *query_args, options].concat();
            let result = csv_text::parse_result(&sandbox.run_expecting(&arguments, 0, &[]));
            assert_same(&result, &expected, &arguments.join(" "));
        }
    }
    up.terminate().assert_exit(0, &[]);
}

#[test]
fn every_format_has_same_rows() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let _up = sandbox.up(&[]);
    let expected = csv_text::select(&sandbox.dataset_dir(), |row| matches_range(row, "PM2.5", 5.0, 35.0));
    let run_query = |extra_arguments: &[&str]| sandbox.run(&[&["query", "PM2.5", "5", "35"], extra_arguments].concat());

    let csv = run_query(&CSV_FORMAT);
    csv.assert_exit(0, &["rows in", "coverage: 16 partitions", "query "]);
    assert_same(&csv_text::parse_result(&csv.stdout_text()), &expected, "csv");
    assert_same(&from_json(&run_query(&["--format", "json"]).stdout), &expected, "json");
    assert_same(&from_arrow(&run_query(&["--format", "arrow"]).stdout), &expected, "arrow");
    let table = run_query(&["--format", "table"]).stdout_text();
    assert_eq!(table.lines().count(), expected.len() + 1, "a header and every row, although it is long");
    assert_eq!(table.lines().next().unwrap().split_whitespace().collect::<Vec<_>>().join(","), HEADER);

    let quiet = run_query(&["--quiet"]);
    assert_eq!(quiet.stderr, "", "no footer");
    assert_eq!(quiet.stdout_text().lines().count(), expected.len() + 1, "a pipe gets csv");
    assert_eq!(run_query(&["--limit", "7"]).stdout_text().lines().count(), 8);
    assert_eq!(run_query(&["--limit", "0"]).stdout_text().lines().count(), 1);
    let empty_outputs = [
        ("csv", format!("{HEADER}\n")),
        ("tsv", HEADER.replace(',', "\t") + "\n"),
        ("json", "[]\n".to_owned()),
        ("jsonl", String::new()),
    ];
    for (format, expected) in empty_outputs {
        assert_eq!(sandbox.run_expecting(&["query", "XENON", "--format", format], 0, &[]), expected);
    }
    // Some readers treat a stream without batches as corrupt.
    let empty_stream = sandbox.run(&["query", "XENON", "--format", "arrow"]).stdout;
    let empty_batches: Vec<_> =
        StreamReader::try_new(Cursor::new(empty_stream), None).unwrap().map(Result::unwrap).collect();
    assert_eq!(empty_batches.iter().map(RecordBatch::num_rows).collect::<Vec<_>>(), [0]);
    let columns =
        sandbox.run_expecting(&["query", "PM2.5", "5", "35", "--columns", "full_aqs_id,concentration"], 0, &[]);
    assert_eq!(columns.lines().next(), Some("full_aqs_id,concentration"));
    let mut actual_cells: Vec<_> = columns.lines().skip(1).map(|line| csv_text::cells(line).join(",")).collect();
    let select_cells = |row: &String| {
        let cells: Vec<&str> = row.split('\u{1f}').collect();
        format!("{},{}", cells[FULL_AQS_ID], cells[CONCENTRATION])
    };
    let mut expected_cells: Vec<_> = expected.iter().map(select_cells).collect();
    actual_cells.sort();
    expected_cells.sort();
    assert_same(&actual_cells, &expected_cells, "two columns");
}

#[test]
fn output_file_is_atomic_and_format_follows_extension() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let _up = sandbox.up(&[]);
    let expected = csv_text::select(&sandbox.dataset_dir(), |row| matches_range(row, "OZONE", 20.0, 40.0));
    let to_string = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    let gunzip = |bytes: &[u8]| {
        let mut text = String::new();
        flate2::read::GzDecoder::new(bytes).read_to_string(&mut text).unwrap();
        text
    };
    type FileParser<'a> = &'a dyn Fn(Vec<u8>) -> Vec<String>;
    let parse_csv: FileParser = &|bytes| csv_text::parse_result(&to_string(bytes));
    let to_json_array = |lines: &str| format!("[{}]", lines.lines().collect::<Vec<_>>().join(","));
    let parse_jsonl: FileParser = &|bytes| from_json(to_json_array(&to_string(bytes)).as_bytes());
    // `--format` applies where the file name implies no format.
    let files: [(&[&str], &str, FileParser); 13] = [
        (&[], "answer.csv", parse_csv),
        (&[], "answer.CSV.gz", &|bytes| csv_text::parse_result(&gunzip(&bytes))),
        (&[], "answer", parse_csv),
        (&["--format", "csv"], "answer.2020", parse_csv),
        (&[], "answer.tsv", &|bytes| {
            let text = to_string(bytes);
            let mut lines = text.lines();
            assert_eq!(lines.next().unwrap().replace('\t', ","), HEADER);
            csv_text::normalize_and_sort(
                lines.map(|line| line.split('\t').map(|cell| cell.trim_matches('"').to_owned()).collect()),
            )
        }),
        (&[], "answer.json", &|bytes| from_json(&bytes)),
        (&[], "answer.jsonl", parse_jsonl),
        (&[], "answer.ndjson.gz", &|bytes| from_json(to_json_array(&gunzip(&bytes)).as_bytes())),
        (&["--format", "jsonl"], "lines", parse_jsonl),
        (&[], "answer.arrows", &|bytes| from_arrow(&bytes)),
        (&[], "answer.arrow", &|bytes| batch_rows(FileReader::try_new(Cursor::new(bytes), None).unwrap())),
        (&["--format", "arrow"], "answer.feather", &|bytes| {
            batch_rows(FileReader::try_new(Cursor::new(bytes), None).unwrap())
        }),
        (&[], "answer.parquet", &|bytes| {
            let reader = ParquetRecordBatchReaderBuilder::try_new(bytes::Bytes::from(bytes)).unwrap();
            batch_rows(reader.build().unwrap())
        }),
    ];
    for (options, name, parse) in files {
        let arguments = ["query", "OZONE", "20", "40", "-o", name];
        let stdout = sandbox.run_expecting(&[&arguments, options].concat(), 0, &["rows in"]);
        assert_eq!(stdout, "");
        assert_same(&parse(std::fs::read(sandbox.path(name)).unwrap()), &expected, name);
    }
    for (options, name, message) in [
        (&["--format", "csv"][..], "other.parquet", "--format csv conflicts with the file extension .parquet"),
        (&[], "other.ods", "unknown file extension .ods; pass --format, or use one of .csv, .tsv, .json"),
        (&[], "other.parquet.gz", "remove .gz"),
    ] {
        sandbox.run_expecting(&[&["query", "OZONE", "-o", name], options].concat(), 2, &[message]);
        assert!(!sandbox.path(name).exists());
    }
    sandbox.run_expecting(&["query", "--columns", "nothing", "-o", "none.csv"], 2, &["error: ", "nothing"]);
    let remaining_files: Vec<_> =
        std::fs::read_dir(sandbox.path("")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(!remaining_files.iter().any(|name| name.to_string_lossy().contains("none.csv")), "{remaining_files:?}");
}

#[test]
fn sql_is_taken_from_an_argument_a_file_or_a_pipe() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let _up = sandbox.up(&[]);
    let rows = csv_text::select(&sandbox.dataset_dir(), |_| true);
    let mut counts = std::collections::BTreeMap::<&str, usize>::new();
    for row in &rows {
        *counts.entry(row.split('\u{1f}').nth(PARAMETER).unwrap()).or_default() += 1;
    }
    let lines: String = counts.iter().map(|(parameter, count)| format!("{parameter},{count}\n")).collect();
    let expected = format!("parameter,n\n{lines}");
    let sql = "SELECT parameter, count(*) AS n FROM observations GROUP BY parameter ORDER BY parameter";
    assert_eq!(sandbox.run_expecting(&["sql", sql], 0, &["6 rows in"]), expected);
    assert_eq!(sandbox.run_expecting(&["sql", sql, "--local"], 0, &["6 rows in"]), expected);
    std::fs::write(sandbox.path("count.sql"), format!("-- a comment\n{sql}\n;\n")).unwrap();
    assert_eq!(sandbox.run_expecting(&["sql", "-f", "count.sql"], 0, &[]), expected);
    let piped = sandbox.command(&["sql", "-"]).stdin(std::fs::File::open(sandbox.path("count.sql")).unwrap()).output();
    assert_eq!(String::from_utf8(piped.unwrap().stdout).unwrap(), expected);
}

#[test]
fn verbose_footer_lists_chunk_sizes() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let _up = sandbox.up(&["--chunking-strategy", "fixed", "--chunk-size", "30"]);
    let line = "\nchunks: 4 (3 × 30 rows, 1 × 10 rows)\n";
    sandbox.run_expecting(&["query", "--limit", "100", "-v"], 0, &[line]);
    sandbox.run_expecting(&["sql", "SELECT utc FROM observations LIMIT 100", "-v"], 0, &[line]);
    assert!(!sandbox.run(&["query", "--limit", "100"]).stderr.contains("chunks:"));
}

#[test]
#[ignore = "long"]
fn empty_result_explains_unmatched_condition() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let _up = sandbox.up(&[]);
    let check = |arguments: &[&str], expected_note: &str| {
        for options in [&["--format", "csv"][..], &["--local"]] {
            let output = sandbox.run(&[&["query"], arguments, options].concat());
            output.assert_exit(0, &["0 rows in", "note: ", expected_note]);
            assert_eq!(
                output.stderr.contains("no rows have parameter"),
                expected_note.contains("no rows have parameter"),
                "{output}"
            );
        }
    };
    check(&["PM25"], "no rows have parameter \"PM25\"; did you mean PM2.5?");
    check(&["lead"], "no rows have parameter \"lead\"; the valid names are CO, NO2, OZONE, PM10, PM2.5, SO2");
    check(
        &["PM2.5", "--from", "20300101"],
        "for PM2.5, there is no data from 2030-01-01 on; the data covers 2020-08-10 to 2020",
    );
    check(&["PM2.5", "90000", "90001"], "no concentration from 90000 up to 90001; observed values: ");
    check(
        &["--bbox=10,10,20,20"],
        "no data in the box from south 10, west 10 to north 20, east 20; the data covers latitudes ",
    );
    // The box lies between the sites, so no partition is pruned.
    check(
        &["--bbox=33.00001,-99.00002,33.00002,-99.00001"],
        "no data in the box from south 33.00001, west -99.00002 to north ",
    );
    // The coordinate order that other services use.
    check(&["--bbox=-89,20,-67,50"], "if you meant west,south,east,north, use --bbox=20,-89,50,-67");
}

#[test]
fn closed_stdout_is_not_an_error() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let _up = sandbox.up(&[]);
    for format in ["csv", "json", "arrow", "table"] {
        let mut command = sandbox.command(&["query", "--format", format]);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // Read the first bytes and close the pipe, as `head -c 64` does. The result is larger than the pipe buffer.
        child.stdout.take().unwrap().read_exact(&mut [0; 64]).unwrap();
        let output = child.wait_with_output().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!((output.status.code(), stderr.as_str()), (Some(0), ""), "{format}");
    }
}

fn from_json(bytes: &[u8]) -> Vec<String> {
    let rows: Vec<serde_json::Map<String, Value>> = serde_json::from_slice(bytes).unwrap();
    csv_text::normalize_and_sort(rows.iter().map(|row| {
        let cell = |name| match &row[name] {
            Value::Null => String::new(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        HEADER.split(',').map(cell).collect()
    }))
}

fn from_arrow(bytes: &[u8]) -> Vec<String> {
    batch_rows(StreamReader::try_new(Cursor::new(bytes), None).unwrap())
}

fn batch_rows(batches: impl Iterator<Item = Result<RecordBatch, ArrowError>>) -> Vec<String> {
    let batches = batches.map(Result::unwrap);
    csv_text::normalize_and_sort(batches.collect::<Vec<RecordBatch>>().iter().flat_map(|batch| {
        let options = FormatOptions::default();
        let columns: Vec<_> =
            batch.columns().iter().map(|column| ArrayFormatter::try_new(column, &options).unwrap()).collect();
        let row = |row| columns.iter().map(|column| column.value(row).to_string()).collect();
        (0..batch.num_rows()).map(row).collect::<Vec<_>>()
    }))
}

#[test]
fn partition_that_supplies_rows_below_a_limit_counts_as_answered() {
    let sandbox = TestSandbox::with_data("one_host.json");
    let one_day = ["query", "--local", "--from", "20200820", "--to", "20200820", "--limit", "1"];
    let rows = sandbox.run_expecting(&one_day, 0, &["1 row in ", " partitions: 1 answered, "]);
    assert_eq!(rows.lines().count(), 2);
}

/// Uses `script` from util-linux to give the program a terminal.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs util-linux")]
fn table_fits_a_terminal_and_is_complete_in_a_pipe() {
    let sandbox = TestSandbox::with_data("one_host.json");
    let run = |shell: &str| {
        let mut command =
            sandbox.command_with_prelude(shell, &["query", "--local", "--limit", "3", "--format", "table"]);
        let output = Process::start(command.env("COLUMNS", "80").stdin(Stdio::null()), shell.to_owned()).wait();
        output.assert_exit(0, &[]);
        output.stdout_text()
    };
    let terminal = run(r#"exec script -qec "COLUMNS=80 '$0' query --local --limit 3 -q" /dev/null"#);
    assert!(terminal.lines().all(|line| line.chars().count() <= 80), "{terminal}");
    assert!(terminal.contains("columns not shown (") && terminal.contains("--format"), "{terminal}");
    let pipe = run("true");
    assert!(pipe.contains("full_aqs_id") && !pipe.contains('…'), "{pipe}");
}
