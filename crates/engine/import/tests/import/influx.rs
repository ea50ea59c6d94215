//! InfluxDB's formats. `tests/collectors/test_moving.py` tests the import of line protocol.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use overlay_import::{Points, Progress};
use parking_lot::Mutex;

use super::*;

/// The start of an export, by which it is recognized even if its lines are very long.
const HEADER: &str = "# DDL\n# DML\n";

/// Returns the points of a text, or the error if they are incomplete.
fn points(text: &str, options: Options) -> Result<Points, Error> {
    let points = Arc::new(Mutex::new(Points::default()));
    let error = failure(text, &Options { points: Some(Arc::clone(&points)), ..options });
    let points = std::mem::take(&mut *points.lock());
    if points.is_complete { Ok(points) } else { Err(error) }
}

fn batch_lines(points: &Points) -> Vec<usize> {
    points.batches.iter().map(|batch| batch.columns.rows).collect()
}

#[test]
fn full_window_ends_with_a_series() {
    let text = "m,s=a v=1 1\nm,s=a v=1 2\nm,s=a w=1 1\nm,s=ab v=1 1\nm,s=ab w=1 1\nm,s=c v=1 1\n";
    assert_eq!(batch_lines(&points(text, options("")).unwrap()), [6]);
    assert_eq!(batch_lines(&points(text, Options { buffer_bytes_max: 1, ..options("") }).unwrap()), [3, 2, 1]);
}

#[test]
fn long_series_is_divided_among_windows_with_progress() {
    let line = format!("m v=\"{}\" 1\n", "x".repeat(100_000));
    let reports = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&reports);
    let mut options = Options { buffer_bytes_max: 1 << 20, ..options("") };
    options.progress = Some(Arc::new(move |_: Progress| {
        counter.fetch_add(1, Ordering::Relaxed);
    }));
    let lines = batch_lines(&points(&(HEADER.to_owned() + &line.repeat(50)), options).unwrap());
    assert_eq!((lines.len(), lines.iter().sum::<usize>()), (2, 50));
    assert!(reports.load(Ordering::Relaxed) >= 2);
}

#[test]
fn batch_ends_with_a_point_unless_that_exceeds_a_request() {
    // Seven MiB are reached by the eighth line, and eight by the ninth.
    let lines = |time: u32, count: usize| format!("m v=\"{}\" {time}\n", "x".repeat(1_000_000)).repeat(count);
    let text = HEADER.to_owned() + &lines(1, 9) + &lines(2, 10);
    let points = points(&text, options("")).unwrap();
    assert_eq!(batch_lines(&points), [9, 9, 1]);
    assert!(points.has_divided_points);
}

#[test]
fn point_in_two_windows_is_divided() {
    let small = || Options { buffer_bytes_max: 1, ..options("") };
    assert!(!points("m,s=a v=1 1\nm,s=a w=1 1\nm,s=b v=1 1\nm,s=a v=2 2\n", small()).unwrap().has_divided_points);
    assert!(points("m,s=a v=1 1\nm,s=b v=1 1\nm,s=a v=2 1\n", small()).unwrap().has_divided_points);
}

#[test]
fn measurements_are_limited() {
    let lines: Vec<String> = (0..1001).map(|index| format!("m{index} v=1 1\n")).collect();
    assert_eq!(points(&lines[..1000].concat(), options("")).unwrap().measurements.len(), 1000);
    assert!(points(&lines.concat(), options("")).is_err_and(|error| error.message.contains("1000 measurements")));
}

#[test]
fn annotated_tables_are_matched_by_their_headers() {
    let text = "#group,false,false,true\r\n#datatype,string,long,string\r\n#default,_result,,north\r\n\
                ,result,_value,site\r\n,,1,\r\n,,2,\"a\n#group,b\"\r\n,,3\r\n\r\n\
                #datatype,string,long,string\r\n,site,_value,result\r\n,south,4,mean\r\n";
    let prepared = import(text, "");
    assert_eq!(columns(&prepared), "result VARCHAR, _value BIGINT, site VARCHAR");
    let mut rows = rows(&prepared);
    rows.sort();
    assert_eq!(rows, ["_result|1|north", "_result|2|a\n#group,b", "mean|4|south"]);
    assert_eq!(rejects(&prepared), [(8, "")]);
}

#[test]
fn time_of_a_point_is_preferred_to_that_of_the_query() {
    let text = "#default,,\n,_start,_time\n,2024-03-01T00:00:00Z,2024-03-01T10:00:00Z\n";
    assert_eq!(import(text, "").report.time.as_deref(), Some("_time"));
}

#[test]
fn file_for_influx_write_keeps_its_names() {
    let text = "#constant measurement,air\n#datatype tag,double,long\n#default north,,\nsite,humidity,light\n,1.5,2\n";
    let prepared = import(text, "");
    assert_eq!(
        prepared.report.columns.iter().map(|column| &column.name).collect::<Vec<_>>(),
        ["site", "humidity", "light"]
    );
    assert_eq!(rows(&prepared), ["north|1.5|2"]);
    for annotation in ["#timezone -0600", "#constant tag,site,north"] {
        let text = format!("#datatype long\n{annotation}\nlight\n1\n");
        assert!(failure(text, &options("")).message.contains("line 2"), "{annotation}");
    }
}

#[test]
fn result_of_a_failed_query_is_an_error() {
    let text = "#datatype,long\n,_value\n,1\n\n#datatype,string,string\n,error,reference\n,out of memory,\n";
    assert!(failure(text, &options("")).message.contains("line 6"));
}

#[test]
fn line_protocol_is_not_stored_as_text() {
    for text in ["air,site=a v=1 1\n", "damaged\nair v=1\nair v=2\n", "# DDL\nCREATE DATABASE a\n"] {
        assert!(failure(text, &options("")).message.contains("line protocol"), "{text}");
    }
    assert_eq!(import("Station id=7\nn,m\n1,2\n3,4\n", "").report.rows_accepted, 2);
}
