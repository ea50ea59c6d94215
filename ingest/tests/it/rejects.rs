//! Tests for invalid rows, unexpected files and rejected files.

use std::fs;

use overlay_core::DateRange;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_ingest::parse_date;
use overlay_ingest::rejects::RAW_BYTES_MAX;
use overlay_storage::PartitionDir;
use overlay_storage::sources::FileRejection;

use crate::tree::{LAYOUT, Tree, date, row};

const FILE: &str = "20200810/20200810-01.csv";

/// Ingests one file, asserts the number of accepted rows and the (line, reason) of each reject, and returns the
/// rejects.
#[track_caller]
fn check_ingest(contents: impl AsRef<[u8]>, accepted_rows: u64, expected: &[(u64, &str)]) -> Vec<serde_json::Value> {
    let tree = Tree::empty();
    tree.write(FILE, contents);
    let outcome = tree.run();
    let source = &outcome.manifest.partitions[0].sources[0];
    let rejects = tree.rejects();
    let actual: Vec<(u64, &str)> =
        rejects.iter().map(|reject| (reject["line"].as_u64().unwrap(), reject["reason"].as_str().unwrap())).collect();
    assert_eq!(actual, expected);
    assert_eq!(
        (source.accepted, source.rejected, source.rows_in),
        (accepted_rows, actual.len() as u64, accepted_rows + actual.len() as u64)
    );
    assert_eq!(source.reasons.values().sum::<u64>(), source.rejected);
    assert!(rejects.iter().all(|reject| reject["file"] == format!("data/{FILE}")));
    assert_eq!(outcome.manifest.has_rejects(), !expected.is_empty());
    // A partition must be loadable even if it is empty.
    let loaded = PartitionDir::open(tree.cache()).unwrap().load(&outcome.manifest.partitions[0]).unwrap();
    assert_eq!(loaded.batch, parse_date(&tree.dataset(), date("20200810"), LAYOUT).unwrap().partition.batch);
    assert_eq!(loaded.stats.rows, accepted_rows);
    rejects
}

#[test]
fn accepts_csv_variants() {
    let valid_row = row("a");
    check_ingest(&valid_row, 1, &[]);
    check_ingest(valid_row.trim_end(), 1, &[]);
    check_ingest(format!("\u{feff}{}\r\n\r\n{}\r\n", valid_row.trim_end(), row("b").trim_end()), 2, &[]);
    check_ingest(valid_row.replace("\"41.7\"", "41.7").replace("\"PM2.5\"", "PM2.5"), 1, &[]);
    check_ingest(valid_row.replace("Agency ", "The \"\"Agency\"\", no. 1"), 1, &[]);
}

#[test]
fn reports_file_without_rows() {
    for text in ["", "\u{feff}", "\n\r\n\n"] {
        let tree = Tree::empty();
        tree.write(FILE, text);
        let manifest = tree.run().manifest;
        assert_eq!(
            (manifest.partitions[0].rows, manifest.partitions[0].sources[0].rejection),
            (0, Some(FileRejection::Empty))
        );
        // A partition must be loadable even if it is empty.
        PartitionDir::open(tree.cache()).unwrap().load(&manifest.partitions[0]).unwrap();
    }
}

#[test]
fn invalid_row_does_not_affect_other_rows() {
    let valid_row = row("a");
    let lines = [
        row("a"),
        valid_row.replace("\"PM2.5\"", "\"PM2.5"),
        "latitude,longitude\n".into(),
        valid_row.replace("\"62\"", "\"62\",\"\""),
        "latitude,b,c,d,e,f,g,h,i,j,k,l,m\n".into(),
        valid_row.replace("T01:00", "T25:00"),
        valid_row.replace("08-10T", "08-11T"),
        valid_row.replace("17.3", ""),
        valid_row.replace("17.3", "inf"),
        valid_row.replace("41.7", "-999"),
        row("a"),
        row("b"),
    ];
    let expected = [
        (2, "unterminated_quote"),
        (3, "missing_fields"),
        (4, "extra_fields"),
        (5, "header"),
        (6, "bad_timestamp"),
        (7, "wrong_day"),
        (8, "bad_number"),
        (9, "not_finite"),
        (10, "out_of_range"),
        (11, "duplicate"),
    ];
    let rejects = check_ingest(lines.concat(), 2, &expected);
    for reject in rejects {
        let line = &lines[reject["line"].as_u64().unwrap() as usize - 1];
        assert_eq!(reject["raw"].as_str().unwrap(), line.trim_end_matches('\n'));
    }
}

#[test]
fn rejects_file_preserves_invalid_bytes_and_truncates_long_rows() {
    let mut contents = row("a").into_bytes();
    contents.extend_from_slice(row("b\0").as_bytes());
    contents.extend_from_slice(b"caf\xe9,1\r\n");
    contents.extend_from_slice(row(&"x".repeat((1 << 20) + 1)).as_bytes());
    let rejects = check_ingest(contents, 1, &[(2, "nul_byte"), (3, "invalid_utf8"), (4, "field_too_long")]);
    assert_eq!(rejects[0]["raw"].as_str().unwrap(), row("b\0").trim_end());
    assert_eq!(rejects[1]["raw_hex"], "636166e92c31");
    assert_eq!(rejects[2]["bytes"], row("").len() - 1 + 3 * ((1 << 20) + 1));
    assert_eq!(rejects[2]["raw"].as_str().unwrap().len(), RAW_BYTES_MAX);
}

#[test]
fn duplicate_key_prefers_file_of_matching_hour() {
    let tree = Tree::empty();
    // Every row has the time 01:00.
    let write_hour = |name: &str, rows: &[(&str, &str)]| {
        let rows: String = rows.iter().map(|(site, value)| row(site).replace("17.3", value)).collect();
        tree.write(&format!("20200810/20200810-{name}.csv"), rows);
    };
    write_hour("00", &[("a", "10"), ("b", "11"), ("b", "12")]);
    write_hour("01", &[("a", "20"), ("a", "21")]);
    write_hour("02", &[("c", "30"), ("b", "31"), ("a", "32")]);
    let outcome = tree.run();
    let partition = PartitionDir::open(tree.cache()).unwrap().load(&outcome.manifest.partitions[0]).unwrap();
    let values: &arrow::array::Float64Array = partition.batch.column(4).as_any().downcast_ref().unwrap();
    assert_eq!(values.values().as_ref(), [20.0, 11.0, 30.0]);
    let counts = outcome.manifest.partitions[0].sources.iter();
    let counts: Vec<_> =
        counts.map(|source| (source.rows_in, source.accepted, source.other_hour, source.rejected)).collect();
    assert_eq!(counts, [(3, 1, 1, 2), (2, 1, 0, 1), (3, 1, 1, 2)]);
    let location = |value: &serde_json::Value| {
        let file = value["file"].as_str().unwrap().strip_prefix("data/20200810/20200810-").unwrap();
        format!("{file}:{}", value["line"])
    };
    let rejects = tree.rejects();
    assert!(rejects.iter().all(|reject| reject["reason"] == "duplicate"));
    let locations: Vec<_> = rejects.iter().map(|reject| (location(reject), location(&reject["taken"]))).collect();
    let expected = [
        ("00.csv:1", "01.csv:1"),
        ("00.csv:3", "00.csv:2"),
        ("01.csv:2", "01.csv:1"),
        ("02.csv:2", "00.csv:2"),
        ("02.csv:3", "01.csv:1"),
    ];
    assert_eq!(
        locations,
        expected.map(|(rejected_row, retained_row)| (rejected_row.to_owned(), retained_row.to_owned()))
    );
}

#[test]
fn quoted_field_may_span_lines_and_unterminated_quote_rejects_one_line() {
    let valid_row = row("a");
    check_ingest(valid_row.replace("Agency ", "The\r\n\nAgency") + &row("b"), 2, &[]);
    check_ingest((row("a") + &row("b") + &row("c")).replace('\n', "\r"), 3, &[]);
    let unquoted = |site: &str| row(site).replace(&format!("Site, {site}"), "Site").replace('"', "");
    let opening_quote_row = unquoted("a").replace("Site", "\"Site");
    let closing_quote_row = unquoted("b").replace("Site", "Site\"");
    let text = [opening_quote_row.as_str(), &unquoted("c"), &unquoted("d"), &closing_quote_row].concat();
    check_ingest(text, 3, &[(1, "unterminated_quote")]);
}

#[test]
fn sorts_rows_within_an_hour() {
    let tree = Tree::empty();
    let row_at =
        |minute: &str, site: &str| row(site).replace("T01:00", &format!("T01:{minute}")).replace("17.3", minute);
    tree.write(
        FILE,
        [row_at("30", "b"), row_at("15", "b"), row_at("59", "a"), row_at("00", "b"), row_at("15", "a")].concat(),
    );
    let partition = parse_date(&tree.dataset(), date("20200810"), LAYOUT).unwrap().partition;
    let values: &arrow::array::Float64Array = partition.batch.column(4).as_any().downcast_ref().unwrap();
    assert_eq!(values.values().as_ref(), [15.0, 59.0, 0.0, 15.0, 30.0]);
}

#[test]
fn retains_rejects_of_unchanged_partitions() {
    let tree = Tree::empty();
    tree.write(FILE, "bad\n");
    tree.write("20200811/20200811-01.csv", "worse\n");
    tree.run();
    tree.write(FILE, "bad again\nand again\n");
    let outcome = tree.run();
    assert_eq!(outcome.rebuilt_dates, [date("20200810")]);
    let raw_rows: Vec<_> = tree.rejects().iter().map(|reject| reject["raw"].as_str().unwrap().to_owned()).collect();
    assert_eq!(raw_rows, ["bad again", "and again", "worse"]);
    // A run without changes preserves the rejects.
    let before = tree.cache_files();
    assert!(!tree.run().committed);
    assert_eq!((tree.cache_files(), tree.rejects().len()), (before, 3));
    // Fixing the rows removes the rejects and their file.
    tree.write(FILE, row("a"));
    tree.write("20200811/20200811-01.csv", row("a").replace("08-10T", "08-11T"));
    assert!(!tree.run().manifest.has_rejects());
    assert!(!tree.cache_files().iter().any(|name| name.starts_with("_rejects")));
}

#[test]
fn reports_ignored_and_rejected_files() {
    let tree = Tree::empty();
    tree.write(FILE, row("a"));
    tree.write("20200810/20200810-03.csv", b"\x1f\x8b\x08rest");
    for ignored in ["20200810/20200810-24.csv", "20200810/20200811-01.csv", "20200810/merged.csv", "notes.txt"] {
        tree.write(ignored, row("z"));
    }
    tree.write("20201301/20201301-01.csv", row("z"));
    tree.write("2020-08-10/20200810-05.csv", row("z"));
    tree.write("old/readme.txt", "");
    let dataset = tree.dataset();
    assert_eq!(
        dataset.ignored(),
        [
            "data/20200810/20200810-24.csv",
            "data/20200810/20200811-01.csv",
            "data/20200810/merged.csv",
            "data/notes.txt",
            "data/old/readme.txt"
        ]
    );
    let manifest = tree.run().manifest;
    let rejections: Vec<_> = manifest.partitions[0].sources.iter().map(|source| source.rejection).collect();
    assert_eq!(rejections, [None, Some(FileRejection::Gzip)]);
    let paths: Vec<_> = manifest.rejected_files.iter().map(|source| source.path.as_str()).collect();
    assert_eq!(paths, ["data/2020-08-10/20200810-05.csv", "data/20201301/20201301-01.csv"]);
    assert!(manifest.rejected_files.iter().all(|source| source.rejection == Some(FileRejection::BadDirectoryName)));
    assert_eq!(manifest.partitions[0].rows, 1);
    // A run without changes still reports the rejected files.
    let second_run = tree.run();
    assert!(!second_run.committed && second_run.manifest.has_rejects());
}

/// Creating a symbolic link needs a privilege on Windows.
#[cfg(unix)]
#[test]
fn follows_symlinks_only_within_dataset() {
    use std::os::unix::fs::symlink;
    let tree = Tree::empty();
    let inside = tree.root().join("store.csv");
    let outside = tree.dir.path().join("outside.csv");
    fs::write(&inside, row("a")).unwrap();
    fs::write(&outside, row("b")).unwrap();
    tree.write(FILE, "");
    let day_dir = tree.root().join("data/20200810");
    symlink(&inside, day_dir.join("20200810-03.csv")).unwrap();
    symlink(&outside, day_dir.join("20200810-05.csv")).unwrap();
    symlink(tree.dir.path().join("nothing"), day_dir.join("20200810-07.csv")).unwrap();
    symlink(tree.dir.path(), tree.root().join("data/20200812")).unwrap();
    symlink(tree.dir.path(), tree.root().join("data/strange")).unwrap();
    let manifest = tree.run().manifest;
    assert_eq!(manifest.partitions[0].rows, 1);
    let outside_rejection = Some(FileRejection::SymlinkOutside);
    let rejections: Vec<_> = manifest.partitions[0].sources.iter().map(|source| source.rejection).collect();
    assert_eq!(rejections, [Some(FileRejection::Empty), None, outside_rejection, outside_rejection]);
    assert_eq!(manifest.partitions[1].sources[0].path, "data/20200812");
    assert_eq!((manifest.partitions[1].rows, manifest.partitions[1].sources[0].rejection), (0, outside_rejection));
    assert_eq!(
        (manifest.rejected_files[0].path.as_str(), manifest.rejected_files[0].rejection),
        ("data/strange", outside_rejection)
    );
    assert!(tree.dataset().check_fresh(&manifest, DateRange::ALL).is_ok());
    // The link is read once it points into the dataset.
    fs::remove_file(day_dir.join("20200810-05.csv")).unwrap();
    symlink(&inside, day_dir.join("20200810-05.csv")).unwrap();
    let manifest = tree.run().manifest;
    assert_eq!(
        (manifest.partitions[0].rows, manifest.partitions[0].sources[2].rejected),
        (1, 1),
        "the row is a duplicate"
    );
}

#[test]
fn reads_file_larger_than_window_and_rejects_binary_data() {
    let tree = Tree::empty();
    let rows = |sites: std::ops::Range<u32>| sites.map(|site| row(&site.to_string())).collect::<String>().into_bytes();
    let mut contents = rows(0..100);
    for _ in 0..70 {
        contents.resize(contents.len() + (1 << 20), b'x');
        contents.extend(b"\r\n");
    }
    contents.extend(rows(100..200));
    // Binary data longer than one read window.
    contents.resize(contents.len() + (140 << 20), 0);
    contents.extend(b"\r\n");
    // This row belongs to the next hour, so it is read a second time, at a large file offset.
    contents.extend(row("later").replace("T01:", "T02:").into_bytes());
    contents.extend(rows(200..300));
    tree.write(FILE, contents);
    let outcome = tree.run();
    let source = &outcome.manifest.partitions[0].sources[0];
    assert_eq!((source.accepted, source.other_hour, source.rejected), (301, 1, 71));
    let rejects = tree.rejects();
    let actual = rejects.iter().map(|reject| (reject["line"].as_u64().unwrap(), reject["bytes"].as_u64().unwrap()));
    let expected = (101..=170).map(|line| (line, 1 << 20)).chain([(271, 140 << 20)]);
    assert!(actual.eq(expected), "{rejects:?}");
    assert_eq!(rejects[70]["reason"], "record_too_long");
    assert!(!tree.run().committed, "the file is unchanged");
}

/// Ingests six weeks of hourly files, some of which are replaced by each known kind of malformed file.
#[test]
fn reports_malformed_files_and_ingests_the_rest() {
    let tree = Tree { dir: tempfile::tempdir().unwrap() };
    let options = GenerateOptions { days: 42, sites: 12, every_hour: true, ..GenerateOptions::default() };
    let generated = generate(&tree.root(), &options).unwrap();
    assert_eq!(generated.files, 1008);
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let without_last_field = |text: &str| text.rsplit_once(',').unwrap().0.to_owned();
    type Corruption<'a> = &'a dyn Fn(&str) -> Vec<u8>;
    // Each case is (corruption, reason for rejecting the whole file, valid rows lost, rows rejected). The two counts
    // apply only if the file is accepted. `u64::MAX` stands for the row count of the original file.
    let cases: [(Corruption, Option<FileRejection>, u64, u64); 14] = [
        (&|_| b"<html><title>502 Bad Gateway</title></html>\n".to_vec(), Some(FileRejection::Html), 0, 0),
        (&|_| b"{\"WebServiceError\":[{\"Message\":\"No data\"}]}".to_vec(), Some(FileRejection::ApiError), 0, 0),
        (&|_| b"[{\"Latitude\":41.7,\"Value\":1}]".to_vec(), Some(FileRejection::Json), 0, 0),
        (&|text| utf16(text), Some(FileRejection::Utf16), 0, 0),
        (&|text| text.replace("\",\"", "\";\"").into_bytes(), Some(FileRejection::OtherDelimiter), 0, 0),
        (&|text| text.replace("\",\"", "\"\t\"").into_bytes(), Some(FileRejection::OtherDelimiter), 0, 0),
        (
            &|text| text.lines().map(|line| without_last_field(line) + "\n").collect::<String>().into(),
            Some(FileRejection::OtherColumns),
            0,
            0,
        ),
        (&|_| b"\x1f\x8b\x08".to_vec(), Some(FileRejection::Gzip), 0, 0),
        (&|_| Vec::new(), Some(FileRejection::Empty), 0, 0),
        // A truncated download.
        (&|text| text[..text.len() - 20].into(), None, 1, 1),
        (&|text| format!("Latitude,Longitude,UTC\n{text}").into_bytes(), None, 0, 1),
        (&|text| format!("{text}{text}").into_bytes(), None, 0, u64::MAX),
        (&|text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(), None, 0, 0),
        (&|text| text.replace("\"", "").replace(", ", " ").into_bytes(), None, 0, 0),
    ];
    let mut accepted_rows = generated.rows;
    let mut rejected_rows = 0;
    let mut expected_rejections = Vec::new();
    for (index, (corrupt, rejection, lost_rows, invalid_rows)) in cases.iter().enumerate() {
        let name = format!("202008{}/202008{}-{:02}.csv", 10 + index, 10 + index, index);
        let path = tree.root().join("data").join(&name);
        let text = fs::read_to_string(&path).unwrap();
        let rows = text.lines().count() as u64;
        fs::write(&path, corrupt(&text)).unwrap();
        accepted_rows -= if rejection.is_some() { rows } else { rows.min(*lost_rows) };
        rejected_rows += rows.min(*invalid_rows);
        expected_rejections.extend(rejection.map(|rejection| (format!("data/{name}"), rejection)));
    }
    // Stray files created by other programs.
    for name in
        [".DS_Store", "__MACOSX/20200810/._20200810-01.csv", "20200810/.ipynb_checkpoints/20200810-01-checkpoint.csv"]
    {
        tree.write(name, row("a"));
    }
    let manifest = tree.run().manifest;
    let sources = || manifest.partitions.iter().flat_map(|entry| &entry.sources);
    let rejected_files: Vec<_> =
        sources().filter_map(|source| Some((source.path.clone(), source.rejection?))).collect();
    assert_eq!(rejected_files, expected_rejections);
    assert_eq!(manifest.rejected_files, [], "stray files are ignored, not rejected");
    assert_eq!(tree.dataset().ignored().len(), 3);
    assert_eq!(
        (sources().map(|source| source.accepted).sum::<u64>(), tree.rejects().len() as u64),
        (accepted_rows, rejected_rows)
    );
    assert_eq!(manifest.partitions.iter().map(|entry| entry.rows).sum::<u64>(), accepted_rows);
}
