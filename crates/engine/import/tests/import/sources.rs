//! Locations, compression, limits and cancellation.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use overlay_import::{ErrorKind, Phase, Progress, list_files};
use parking_lot::Mutex;

use super::*;

const TEXT: &[u8] = b"a,b\n1,2\n";

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

pub fn zip(members: &[(&str, &[u8])]) -> Vec<u8> {
    let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, bytes) in members {
        writer.start_file(*name, zip::write::SimpleFileOptions::default()).unwrap();
        writer.write_all(bytes).unwrap();
    }
    writer.finish().unwrap().into_inner()
}

#[test]
fn compression_changes_neither_rows_nor_digest_and_truncation_fails() {
    let plain = import(TEXT, "");
    for bytes in [
        gzip(TEXT),
        [gzip(&TEXT[..5]), gzip(&TEXT[5..])].concat(),
        zstd::encode_all(TEXT, 1).unwrap(),
        zip(&[("README.txt", b"words"), ("__MACOSX/x", b"words"), ("dir/data.csv.gz", &gzip(TEXT))]),
    ] {
        let prepared = import(&bytes, "");
        assert_eq!((rows(&prepared), &prepared.sources), (vec!["1|2".into()], &plain.sources));
        assert_eq!(failure(&bytes[..bytes.len() - 3], &options("")).kind, ErrorKind::Input);
    }
}

#[test]
fn unpacks_at_most_four_layers() {
    let four = (0..4).fold(TEXT.to_vec(), |bytes, _| gzip(&bytes));
    import(&four, "");
    assert!(failure(gzip(&four), &options("")).message.contains("4 layers"));
}

#[test]
fn limit_applies_to_decompressed_bytes() {
    let limited = |bytes| Options { input_bytes_max: Some(bytes), ..options("") };
    import_with(gzip(TEXT), &limited(8));
    assert_eq!(failure(gzip(TEXT), &limited(7)).kind, ErrorKind::TooLarge);
    let small_file = typed::parquet(vec![("a", Arc::new(arrow::array::Int64Array::from(vec![0; 50_000])))]);
    assert_eq!(failure(small_file, &limited(100_000)).kind, ErrorKind::TooLarge);
}

#[test]
fn expands_directories_and_patterns() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("sub")).unwrap();
    for (index, name) in ["b.csv", "sub/a.csv", ".hidden.csv", "_SUCCESS", "b.rejects.csv"].iter().enumerate() {
        fs::write(dir.path().join(name), format!("n\n{index}\n")).unwrap();
    }
    fs::write(
        dir.path().join("c.parquet"),
        typed::parquet(vec![("n", Arc::new(arrow::array::Int8Array::from(vec![9])))]),
    )
    .unwrap();
    let location = |suffix: &str| format!("{}/{suffix}", dir.path().display());
    let imported = |suffix| prepare(vec![Input::Location(location(suffix))], &options("")).map(|done| rows(&done));
    assert_eq!(imported("").unwrap(), ["0", "9", "1"]);
    assert_eq!(imported("**/*.csv").unwrap(), ["0", "1"]);
    assert_eq!(imported("_SUCCESS").unwrap(), ["3"]);
    assert!(imported("missing").is_err() && imported("*.json").is_err());
    assert!(list_files(&location("*.json")).unwrap().is_empty());
}

#[test]
fn one_error_names_every_bad_file() {
    let spec = "names = ['a', 'b']\nheader = false\ndelimiter = ','\nfile_columns = { n = '[0-9]' }";
    let archive = zip(&[("3.csv", b"<html>\n"), ("4.csv", b"4,4\n"), ("5.csv", b"\0\x01\x02")]);
    let inputs = vec![
        file("1.csv", "1,1\n"),
        file("page2.csv", "<html>\n"),
        file("all.zip", archive),
        file("cut6.csv.gz", &gzip(TEXT)[..20]),
        file("unnumbered.csv", "7,7\n"),
        file("8.csv", "8,8\n"),
    ];
    let message = prepare(inputs, &options(spec)).unwrap_err().message;
    let lines = Vec::from_iter(message.lines());
    assert_eq!((lines[0], lines.len()), ("5 files cannot be imported:", 6), "{message}");
    for name in ["page2.csv", "all.zip/3.csv", "all.zip/5.csv", "cut6.csv.gz", "unnumbered.csv"] {
        assert_eq!(message.matches(name).count(), 1, "{name}: {message}");
    }
    let missing = ["absent1", "absent2"].map(|name| Input::Location(name.to_owned()));
    assert!(prepare(missing.into(), &options("")).unwrap_err().message.contains("absent2"));
}

#[test]
fn a_file_without_any_usual_column_is_named() {
    let texts = ["<html>\n<p>busy</p>\n", "a,b\n1,2\n", "a,c\n3,4\n", "a,b\n5,6\n"];
    let inputs = Vec::from_iter(texts.iter().enumerate().map(|(number, text)| file(&format!("{number}.csv"), text)));
    let error = prepare(inputs, &options("constants = { site = 'roof' }")).unwrap_err();
    assert!(error.message.contains("0.csv: it has none of the columns"), "{error}");
}

#[test]
fn at_most_twenty_files_are_listed() {
    let files = |count: usize, text: fn(usize) -> String| {
        Vec::from_iter((0..count).map(|number| file(&format!("{number:02}.csv"), text(number))))
    };
    for (count, end) in [(20, "19.csv: it is not CSV, JSON, Excel, Parquet or Arrow data"), (21, "and 1 more")] {
        let message = prepare(files(count, |_| "\0\x01\x02".to_owned()), &options("")).unwrap_err().message;
        assert!(message.ends_with(end), "{message}");
    }
    let ragged = files(21, |number| format!("a,b\n{number},1\n{number},2\n{}", "1,2,3\n".repeat(6)));
    let report = prepare(ragged, &options("header = true\nskip_lines = 0")).unwrap().report;
    assert_eq!((report.rejects.len(), report.rejects[23].file.as_str()), (24, "19.csv"));
    let empty = files(22, |number| if number == 0 { "a,b\n1,2\n".to_owned() } else { format!("error{number}\n") });
    let text = prepare(empty, &options("header = true")).unwrap().report.to_string();
    assert!(text.contains("21 files: 01.csv, ") && text.contains("20.csv\n"), "{text}");
}

#[test]
fn downloads_over_http() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/data.csv?token=secret", listener.local_addr().unwrap());
    let responses = [
        "200 OK\r\nContent-Length: 8\r\n\r\na,b\n1,2\n",
        "200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\na,b\n\r\n4\r\n1,2\n\r\n0\r\n\r\n",
        "200 OK\r\nContent-Length: 20\r\n\r\na,b\n1,2\n",
        "404 Not Found\r\nContent-Length: 0\r\n\r\n",
    ];
    let outcomes = std::thread::scope(|scope| {
        scope.spawn(|| {
            for (response, stream) in responses.iter().zip(listener.incoming()) {
                let mut stream = stream.unwrap();
                let request: Vec<_> =
                    BufReader::new(&stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
                assert_eq!(request[0], "GET /data.csv?token=secret HTTP/1.1");
                stream.write_all(format!("HTTP/1.1 {response}").as_bytes()).unwrap();
            }
        });
        responses.map(|_| prepare(vec![Input::Location(url.clone())], &options("")).map(|done| rows(&done)))
    });
    let [sized, chunked, truncated, missing] = outcomes;
    assert_eq!([sized.unwrap(), chunked.unwrap()], [["1|2"]; 2]);
    assert_eq!(truncated.unwrap_err().kind, ErrorKind::Input);
    assert!(missing.unwrap_err().message.ends_with("/data.csv: the server responded with 404 Not Found"));
}

#[test]
fn cancelled_or_dry_import_leaves_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let text = "a,b\n1,2\nragged\n";
    let seen = Arc::new(Mutex::new(Vec::new()));
    let base =
        || Options { temp_dir: Some(dir.path().into()), rejects_path: Some(dir.path().join("r")), ..options("") };

    let mut cancelled = base();
    let phases = Arc::clone(&seen);
    let cancel = Arc::clone(&cancelled.cancel);
    cancelled.progress = Some(Arc::new(move |progress: Progress| {
        phases.lock().push(progress.phase);
        cancel.fetch_or(progress.phase == Phase::Converting, Ordering::Relaxed);
    }));
    assert_eq!(failure(text, &cancelled).kind, ErrorKind::Cancelled);
    assert_eq!(seen.lock().first(), Some(&Phase::Reading));

    let dry = prepare(vec![file("data", text)], &Options { dry_run: true, ..base() }).unwrap();
    assert_eq!((dry.report.rows_accepted, dry.report.rows_rejected, rows(&dry).len()), (1, 1, 0));
    drop(dry);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}
