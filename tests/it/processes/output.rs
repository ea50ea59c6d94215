//! Answers in every form, compared with the text of the CSV files.

use std::io::{Cursor, Read};
use std::process::Stdio;

use arrow::array::RecordBatch;
use arrow::error::ArrowError;
use arrow::ipc::reader::{FileReader, StreamReader};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::{Value, json};

use crate::support::csv_text::{self, CONCENTRATION, FULL_AQS_ID, HEADER, PARAMETER, UTC, assert_same, concentration};
use crate::support::program::{Place, Process};

/// Whether a row in normal form has a parameter and a concentration within bounds.
fn within(row: &[String], parameter: &str, min: f64, max: f64) -> bool {
    row[PARAMETER] == parameter && concentration(row).is_some_and(|value| (min..=max).contains(&value))
}

type Wanted = fn(&[String]) -> bool;

/// What is asked, and which rows must come.
const CASES: &[(&[&str], Wanted)] = &[
    (&[], |_| true),
    // Only a bound excludes rows without a concentration.
    (&["PM2.5"], |row| row[PARAMETER] == "PM2.5"),
    (&["PM2.5", "5", "35"], |row| within(row, "PM2.5", 5.0, 35.0)),
    (&["pm2.5", "5", "35"], |row| within(row, "PM2.5", 5.0, 35.0)),
    (&["NO2", "-5", "0"], |row| within(row, "NO2", -5.0, 0.0)),
    (&["no2", "-4.8", "-0.1"], |row| within(row, "NO2", -4.8, -0.1)),
    (&["OZONE", "500", "1000"], |row| within(row, "OZONE", 500.0, 1000.0)),
    (&["XENON"], |_| false),
    (&["OZONE", "0", "30", "--from", "20200820", "--to", "20200821"], |row| {
        within(row, "OZONE", 0.0, 30.0) && ("2020-08-20".."2020-08-22").contains(&&row[UTC][..10])
    }),
    (&["--from", "2020-08-25"], |row| &row[UTC][..10] >= "2020-08-25"),
    (&["--to", "20190101"], |_| false),
    (&["PM10", "--bbox", "30,-120,40.5,-90"], |row| {
        let [latitude, longitude] = [0, 1].map(|column| row[column].parse::<f64>().unwrap());
        let inside = (30.0..=40.5).contains(&latitude) && (-120.0..=-90.0).contains(&longitude);
        row[PARAMETER] == "PM10" && inside
    }),
    // West of its west and east of its east: the box that crosses 180 degrees.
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

const AQI: usize = 7;
const SITE_NAME: usize = 9;
const AGENCY: usize = 10;

const DIRECT: [&str; 2] = ["--format", "csv"];

/// By their ids in the order that was asked for, by how these begin, and all.
#[test]
fn rows_are_had_by_their_keys() {
    let place = Place::with_data("one_host.json");
    let up = place.up(&[]);
    let all = csv_text::select(&place.data_set(), |_| true);
    let key = |row: &str| row.rsplit('\u{1f}').next().expect("a key").to_owned();
    let mut keys: Vec<String> = all.iter().map(|row| key(row)).collect();
    keys.sort();
    keys.dedup();
    let (last, first) = (keys[keys.len() - 1].as_str(), keys[0].as_str());

    let ended = place.run(&["get", "--format", "csv", "--key", last, "8400", first, last]);
    ended.check(0, &["note: no rows of 8400\n"]);
    let text = ended.text();
    let mut in_order: Vec<String> =
        text.lines().skip(1).map(|line| csv_text::cells(line).remove(FULL_AQS_ID)).collect();
    in_order.dedup();
    assert_eq!(in_order, [last, first]);
    let of = |wanted: &dyn Fn(&str) -> bool| -> Vec<String> {
        all.iter().filter(|row| wanted(&key(row))).cloned().collect()
    };
    assert_same(&csv_text::answer(&text), &of(&|key| key == last || key == first), "two keys");

    let prefix = &first[..7];
    let begun = place.check(&["get", "--format", "csv", "--prefix", prefix], 0, &[]);
    assert_same(&csv_text::answer(&begun), &of(&|key| key.starts_with(prefix)), "a prefix");
    assert_same(&csv_text::answer(&place.check(&["get", "--all", "--format", "csv"], 0, &[])), &all, "all");
    place.check(&["get"], 2, &["--all"]);
    let odd = place.check(&["get", "--key", "x' OR '1'='1", "--quiet", "--format", "csv"], 0, &[]);
    assert_eq!(odd.lines().count(), 1, "a header, and no row");
    assert_eq!(up.terminate().code, Some(0));
}

#[test]
fn the_manual_and_completions_know_every_command() {
    let place = Place::new("one_host.json");
    let script = place.check(&["completions", "bash"], 0, &[]);
    assert!(script.contains("overlay__subcmd__query") && script.contains("--allow-partial"), "{script}");
    assert!(place.check(&["man"], 0, &[]).contains(".TH overlay 1"));
    place.check(&["man", "pages"], 0, &[]);
    assert!(place.path("pages/overlay-control-fairness.1").exists());
    place.check(&["completions", "tcl"], 2, &["possible values: bash"]);
}

#[test]
fn days_without_room_in_memory_are_answered_from_disk() {
    let place = Place::with_data_and("one_host.json", |config| config["limits"]["data_bytes_max"] = json!(100_000));
    let up = place.up(&[]);
    for (question, wanted) in CASES {
        let arguments = [&["query"], *question, &DIRECT].concat();
        let answer = csv_text::answer(&place.check(&arguments, 0, &[]));
        assert_same(&answer, &csv_text::select(&place.data_set(), wanted), &arguments.join(" "));
    }
    let status = place.check(&["status"], 0, &[]);
    assert!(status.contains("of its partitions from disk: limits.data_bytes_max is full"), "{status}");
    let figures: Vec<Value> =
        serde_json::from_str(&place.check(&["metrics", "--all", "--format", "json"], 0, &[])).unwrap();
    let sum = |name: &str| figures.iter().map(|node| node[name].as_u64().unwrap()).sum::<u64>();
    let [entries, hits, misses] = ["entries", "hits", "misses"].map(|name| sum(&format!("footer_cache_{name}")));
    assert!(
        entries > 0 && entries <= misses && misses < hits,
        "each file is read whole once: {entries}, {misses}, {hits}"
    );
    let partitions = place.check(&["partitions"], 0, &[]);
    let on_disk = partitions.lines().filter(|line| line.contains(" on disk")).count();
    // The header is none of them.
    assert!((1..partitions.lines().count() - 1).contains(&on_disk), "{partitions}");
    up.terminate().check(0, &[]);
}

#[test]
fn ranges_are_answered_as_the_files_say_and_locally_the_same() {
    let place = Place::with_data("one_host.json");
    let up = place.up(&[]);
    for (question, wanted) in CASES {
        let expected = csv_text::select(&place.data_set(), wanted);
        for how in [&["--format", "csv"][..], &["--encoding", "json", "--quiet"], &["--local"]] {
            let arguments = [&["query"], *question, how].concat();
            let answer = csv_text::answer(&place.check(&arguments, 0, &[]));
            assert_same(&answer, &expected, &arguments.join(" "));
        }
    }
    up.terminate().check(0, &[]);
}

#[test]
fn every_form_has_the_same_rows() {
    let place = Place::with_data("embedded.json");
    let _up = place.up(&[]);
    let expected = csv_text::select(&place.data_set(), |row| within(row, "PM2.5", 5.0, 35.0));
    let ask = |more: &[&str]| place.run(&[&["query", "PM2.5", "5", "35"], more].concat());

    let csv = ask(&DIRECT);
    csv.check(0, &["rows in", "coverage: 16 partitions", "query "]);
    assert_same(&csv_text::answer(&csv.text()), &expected, "csv");
    assert_same(&from_json(&ask(&["--format", "json"]).stdout), &expected, "json");
    assert_same(&from_arrow(&ask(&["--format", "arrow"]).stdout), &expected, "arrow");
    let table = ask(&["--format", "table"]).text();
    assert_eq!(table.lines().count(), expected.len() + 1, "a header and every row, although it is long");
    assert_eq!(table.lines().next().unwrap().split_whitespace().collect::<Vec<_>>().join(","), HEADER);

    let quiet = ask(&["--quiet"]);
    assert_eq!(quiet.stderr, "", "no footer");
    assert_eq!(quiet.text().lines().count(), expected.len() + 1, "a pipe gets csv");
    assert_eq!(ask(&["--limit", "7"]).text().lines().count(), 8);
    assert_eq!(ask(&["--limit", "0"]).text().lines().count(), 1);
    let empty = [
        ("csv", format!("{HEADER}\n")),
        ("tsv", HEADER.replace(',', "\t") + "\n"),
        ("json", "[]\n".to_owned()),
        ("jsonl", String::new()),
    ];
    for (format, expected) in empty {
        assert_eq!(place.check(&["query", "XENON", "--format", format], 0, &[]), expected);
    }
    // Some readers take an answer without a batch for a broken one.
    let none = place.run(&["query", "XENON", "--format", "arrow"]).stdout;
    let none: Vec<_> = StreamReader::try_new(Cursor::new(none), None).unwrap().map(Result::unwrap).collect();
    assert_eq!(none.iter().map(RecordBatch::num_rows).collect::<Vec<_>>(), [0]);
    let columns = place.check(&["query", "PM2.5", "5", "35", "--columns", "full_aqs_id,concentration"], 0, &[]);
    assert_eq!(columns.lines().next(), Some("full_aqs_id,concentration"));
    let mut got: Vec<_> = columns.lines().skip(1).map(|line| csv_text::cells(line).join(",")).collect();
    let pick = |row: &String| {
        let cells: Vec<&str> = row.split('\u{1f}').collect();
        format!("{},{}", cells[FULL_AQS_ID], cells[CONCENTRATION])
    };
    let mut wanted: Vec<_> = expected.iter().map(pick).collect();
    got.sort();
    wanted.sort();
    assert_same(&got, &wanted, "two columns");
}

#[test]
fn a_file_appears_whole_and_in_the_form_of_its_name() {
    let place = Place::with_data("embedded.json");
    let _up = place.up(&[]);
    let expected = csv_text::select(&place.data_set(), |row| within(row, "OZONE", 20.0, 40.0));
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    let unpacked = |bytes: &[u8]| {
        let mut text = String::new();
        flate2::read::GzDecoder::new(bytes).read_to_string(&mut text).unwrap();
        text
    };
    type Read<'a> = &'a dyn Fn(Vec<u8>) -> Vec<String>;
    let csv: Read = &|bytes| csv_text::answer(&text(bytes));
    let as_list = |lines: &str| format!("[{}]", lines.lines().collect::<Vec<_>>().join(","));
    let lines: Read = &|bytes| from_json(as_list(&text(bytes)).as_bytes());
    // A form of its own beside the name, where the name has none.
    let files: [(&[&str], &str, Read); 13] = [
        (&[], "answer.csv", csv),
        (&[], "answer.CSV.gz", &|bytes| csv_text::answer(&unpacked(&bytes))),
        (&[], "answer", csv),
        (&["--format", "csv"], "answer.2020", csv),
        (&[], "answer.tsv", &|bytes| {
            let text = text(bytes);
            let mut lines = text.lines();
            assert_eq!(lines.next().unwrap().replace('\t', ","), HEADER);
            csv_text::sorted(lines.map(|line| line.split('\t').map(|cell| cell.trim_matches('"').to_owned()).collect()))
        }),
        (&[], "answer.json", &|bytes| from_json(&bytes)),
        (&[], "answer.jsonl", lines),
        (&[], "answer.ndjson.gz", &|bytes| from_json(as_list(&unpacked(&bytes)).as_bytes())),
        (&["--format", "jsonl"], "lines", lines),
        (&[], "answer.arrows", &|bytes| from_arrow(&bytes)),
        (&[], "answer.arrow", &|bytes| rows_of(FileReader::try_new(Cursor::new(bytes), None).unwrap())),
        (&["--format", "arrow"], "answer.feather", &|bytes| {
            rows_of(FileReader::try_new(Cursor::new(bytes), None).unwrap())
        }),
        (&[], "answer.parquet", &|bytes| {
            let reader = ParquetRecordBatchReaderBuilder::try_new(bytes::Bytes::from(bytes)).unwrap();
            rows_of(reader.build().unwrap())
        }),
    ];
    for (how, name, read) in files {
        let ask = ["query", "OZONE", "20", "40", "-o", name];
        let stdout = place.check(&[&ask, how].concat(), 0, &["rows in"]);
        assert_eq!(stdout, "");
        assert_same(&read(std::fs::read(place.path(name)).unwrap()), &expected, name);
    }
    for (how, name, why) in [
        (
            &["--format", "csv"][..],
            "other.parquet",
            "--format csv and a file that ends in .parquet contradict each other",
        ),
        (&[], "other.xlsx", "no format is known by .xlsx; there are .csv, .tsv, .json"),
        (&[], "other.parquet.gz", "leave out .gz"),
    ] {
        place.check(&[&["query", "OZONE", "-o", name], how].concat(), 2, &[why]);
        assert!(!place.path(name).exists());
    }
    place.check(&["query", "--columns", "nothing", "-o", "none.csv"], 2, &["error: ", "nothing"]);
    let left: Vec<_> = std::fs::read_dir(place.path("")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(!left.iter().any(|name| name.to_string_lossy().contains("none.csv")), "{left:?}");
}

#[test]
fn sql_is_taken_from_an_argument_a_file_or_a_pipe() {
    let place = Place::with_data("embedded.json");
    let _up = place.up(&[]);
    let rows = csv_text::select(&place.data_set(), |_| true);
    let mut counts = std::collections::BTreeMap::<&str, usize>::new();
    for row in &rows {
        *counts.entry(row.split('\u{1f}').nth(PARAMETER).unwrap()).or_default() += 1;
    }
    let lines: String = counts.iter().map(|(parameter, count)| format!("{parameter},{count}\n")).collect();
    let expected = format!("parameter,n\n{lines}");
    let sql = "SELECT parameter, count(*) AS n FROM observations GROUP BY parameter ORDER BY parameter";
    assert_eq!(place.check(&["sql", sql], 0, &["6 rows in"]), expected);
    assert_eq!(place.check(&["sql", sql, "--local"], 0, &["6 rows in"]), expected);
    std::fs::write(place.path("count.sql"), format!("-- a comment\n{sql}\n;\n")).unwrap();
    assert_eq!(place.check(&["sql", "-f", "count.sql"], 0, &[]), expected);
    let piped = place.command(&["sql", "-"]).stdin(std::fs::File::open(place.path("count.sql")).unwrap()).output();
    assert_eq!(String::from_utf8(piped.unwrap().stdout).unwrap(), expected);
}

#[test]
fn a_query_that_nothing_can_match_is_told_which_condition() {
    let place = Place::with_data("embedded.json");
    let _up = place.up(&[]);
    let check = |arguments: &[&str], words: &str| {
        for how in [&["--format", "csv"][..], &["--local"]] {
            let ended = place.run(&[&["query"], arguments, how].concat());
            ended.check(0, &["0 rows in", "note: ", words]);
            assert_eq!(
                ended.stderr.contains("is there a parameter"),
                words.contains("is there a parameter"),
                "{ended}"
            );
        }
    };
    check(&["PM25"], "is there a parameter \"PM25\"? did you mean PM2.5?");
    check(&["lead"], "is there a parameter \"lead\"? there are CO, NO2, OZONE, PM10, PM2.5, SO2");
    check(
        &["PM2.5", "--from", "20300101"],
        "of PM2.5 there is no day from 20300101 on; the first is 20200810, the last 2020",
    );
    check(&["PM2.5", "90000", "90001"], "no concentration from 90000 up to 90001; there are ");
    check(&["--bbox=10,10,20,20"], "nothing from south 10, west 10 to north 20, east 20; there are latitudes ");
    // Among the sites, so that no partition is left out.
    check(&["--bbox=33.00001,-99.00002,33.00002,-99.00001"], "nothing from south 33.00001, west -99.00002 to north ");
    // As other services order it.
    check(&["--bbox=-89,20,-67,50"], "if that was west,south,east,north: --bbox=20,-89,50,-67");
}

#[test]
fn a_reader_that_has_had_enough_is_no_error() {
    let place = Place::with_data("embedded.json");
    let _up = place.up(&[]);
    for format in ["csv", "json", "arrow", "table"] {
        let mut command = place.command(&["query", "--format", format]);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // As `head -c 64` does: the beginning is read, then the pipe is closed. The answer is larger than a pipe.
        child.stdout.take().unwrap().read_exact(&mut [0; 64]).unwrap();
        let ended = child.wait_with_output().unwrap();
        let said = String::from_utf8(ended.stderr).unwrap();
        assert_eq!((ended.status.code(), said.as_str()), (Some(0), ""), "{format}");
    }
}

fn from_json(bytes: &[u8]) -> Vec<String> {
    let rows: Vec<serde_json::Map<String, Value>> = serde_json::from_slice(bytes).unwrap();
    csv_text::sorted(rows.iter().map(|row| {
        let cell = |name| match &row[name] {
            Value::Null => String::new(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        HEADER.split(',').map(cell).collect()
    }))
}

fn from_arrow(bytes: &[u8]) -> Vec<String> {
    rows_of(StreamReader::try_new(Cursor::new(bytes), None).unwrap())
}

fn rows_of(batches: impl Iterator<Item = Result<RecordBatch, ArrowError>>) -> Vec<String> {
    let batches = batches.map(Result::unwrap);
    csv_text::sorted(batches.collect::<Vec<RecordBatch>>().iter().flat_map(|batch| {
        let options = FormatOptions::default();
        let columns: Vec<_> =
            batch.columns().iter().map(|column| ArrayFormatter::try_new(column, &options).unwrap()).collect();
        let row = |row| columns.iter().map(|column| column.value(row).to_string()).collect();
        (0..batch.num_rows()).map(row).collect::<Vec<_>>()
    }))
}

#[test]
fn partition_that_supplies_rows_below_a_limit_counts_as_answered() {
    let place = Place::with_data("one_host.json");
    let one_day = ["query", "--local", "--from", "20200820", "--to", "20200820", "--limit", "1"];
    let rows = place.check(&one_day, 0, &["1 row in ", " partitions: 1 answered, "]);
    assert_eq!(rows.lines().count(), 2);
}

/// Uses `script` from util-linux to give the program a terminal.
#[cfg(target_os = "linux")]
#[test]
fn table_fits_a_terminal_and_is_complete_in_a_pipe() {
    let place = Place::with_data("one_host.json");
    let run = |shell: &str| {
        let mut command = place.command_after(shell, &["query", "--local", "--limit", "3", "--format", "table"]);
        let ended = Process::start(command.env("COLUMNS", "80").stdin(Stdio::null()), shell.to_owned()).end();
        ended.check(0, &[]);
        ended.text()
    };
    let terminal = run(r#"exec script -qec "COLUMNS=80 '$0' query --local --limit 3 -q" /dev/null"#);
    assert!(terminal.lines().all(|line| line.chars().count() <= 80), "{terminal}");
    assert!(terminal.contains("columns not shown (") && terminal.contains("--format"), "{terminal}");
    let pipe = run("true");
    assert!(pipe.contains("full_aqs_id") && !pipe.contains('…'), "{pipe}");
}
