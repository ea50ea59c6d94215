//! CSV and JSON: structure, encodings and type inference.

use std::fmt::Write;

use super::*;

#[test]
fn infers_the_narrowest_type_that_loses_nothing() {
    for (values, sql_type, expected) in [
        ("1;-2;NA", "BIGINT", "1;-2;~"),
        ("1;M;N.A.;--", "BIGINT", "1;~;~;~"),
        ("1;2.5;1e3; nan", "DOUBLE", "1.0;2.5;1000.0;~"),
        ("TRUE;false;\"\"", "BOOLEAN", "true;false;~"),
        ("1;007", "VARCHAR", "1;007"),
        ("1;9223372036854775808", "VARCHAR", "1;9223372036854775808"),
        ("1;9007199254740993", "BIGINT", "1;9007199254740993"),
        ("0.5;9007199254740993", "VARCHAR", "0.5;9007199254740993"),
        ("US;NA;\"\";", "VARCHAR", "US;NA;;~"),
        ("\"1,234\";5", "VARCHAR", "1,234;5"),
        ("2024-02-29;2024/3/1", "DATE", "2024-02-29;2024-03-01"),
        ("06/01/2023;06/13/2023", "DATE", "2023-06-01;2023-06-13"),
        ("06/01/2023;13/06/2023", "DATE", "2023-01-06;2023-06-13"),
        ("06/01/2023;06/02/2023", "VARCHAR", "06/01/2023;06/02/2023"),
        ("06/13/2023;13/06/2023", "VARCHAR", "06/13/2023;13/06/2023"),
        ("2024-01-01;2024-01-01T01:00:00+02:00", "TIMESTAMP", "2024-01-01T00:00:00Z;2023-12-31T23:00:00Z"),
        ("2024-01-01 00:00:00.000000001", "TIMESTAMP(9)", "2024-01-01T00:00:00.000000001Z"),
    ] {
        let csv: String = values.split(';').map(|value| format!("x,{value}\n")).collect();
        let prepared = import(format!("k,v\n{csv}"), "time = 'none'");
        assert_eq!(columns(&prepared), format!("k VARCHAR, v {sql_type}"), "{values}");
        assert_eq!(rows(&prepared), expected.split(';').map(|value| format!("x|{value}")).collect::<Vec<_>>());
    }
}

#[test]
fn last_row_of_a_large_file_decides_the_type() {
    let prepared = import(format!("a,b\n{}2.5,01\n", "1,1\n".repeat(140_000)), "");
    assert_eq!(columns(&prepared), "a DOUBLE, b VARCHAR");
}

#[test]
fn finds_the_structure_of_a_file() {
    for (text, names, expected) in [
        ("Name;Wert\r\nä;1,5\r\nb;2\r\n", "name VARCHAR, wert DOUBLE", &["ä|1.5", "b|2.0"][..]),
        ("a\tb\r1\tx,y\r", "a BIGINT, b VARCHAR", &["1|x,y"]),
        ("1|a, b|\n2|c|\n", "column1 BIGINT, column2 VARCHAR", &["1|a, b", "2|c"]),
        ("a,b\n1,2,\n3,4,\n", "a BIGINT, b BIGINT", &["1|2", "3|4"]),
        (" 1  -2\t3\n10 20 30 \n", "column1 BIGINT, column2 BIGINT, column3 BIGINT", &["1|-2|3", "10|20|30"]),
        ("city\nNew York\nSan Jose\n", "city VARCHAR", &["New York", "San Jose"]),
        (",A,a,A\n1,2,3,4", "column1 BIGINT, a BIGINT, a_2 BIGINT, a_2_2 BIGINT", &["1|2|3|4"]),
        ("land,1990,1991\nx,5,6\n", "land VARCHAR, 1990 BIGINT, 1991 BIGINT", &["x|5|6"]),
        ("Title\nSite,,\n\na,b,c\n1,2,3\n,,\nEnd,,\n", "a BIGINT, b BIGINT, c BIGINT", &["1|2|3"]),
        ("a,b,c\nx,2,3\ny,,\n", "a VARCHAR, b BIGINT, c BIGINT", &["x|2|3", "y|~|~"]),
        ("a, b\n5\" pipe, \"x,\"\"\n\ny\"\n", "a VARCHAR, b VARCHAR", &["5\" pipe|x,\"\n\ny"]),
        ("a,b\n", "a VARCHAR, b VARCHAR", &[]),
        ("a;b\n1,5;1.234\n", "a DOUBLE, b VARCHAR", &["1.5|1.234"]),
    ] {
        let prepared = import(text, "");
        assert_eq!((columns(&prepared).as_str(), rejects(&prepared)), (names, vec![]), "{text:?}");
        assert_eq!(rows(&prepared), expected, "{text:?}");
    }
}

#[test]
fn header_above_ragged_words_is_not_a_preamble() {
    let prepared = import("name,city,country\nAl,Paris\nBo,Rome\nCy,Oslo,NO\nDi,Bern\n", "pad_rows = false");
    assert_eq!(columns(&prepared), "name VARCHAR, city VARCHAR, country VARCHAR");
    assert_eq!((prepared.report.rows_accepted, prepared.report.rows_rejected), (1, 3));
}

#[test]
fn decodes_every_encoding() {
    let text = "n,µg\n1,Québec\n";
    let utf16 =
        |mark: &str, bytes: fn(u16) -> [u8; 2]| format!("{mark}{text}").encode_utf16().flat_map(bytes).collect();
    let encoded: [Vec<u8>; 5] = [
        format!("\u{feff}{text}").into(),
        text.chars().map(|c| c as u8).collect(),
        utf16("\u{feff}", u16::to_le_bytes),
        utf16("\u{feff}", u16::to_be_bytes),
        utf16("", u16::to_le_bytes),
    ];
    for bytes in encoded {
        let prepared = import(bytes, "");
        assert_eq!((columns(&prepared).as_str(), rows(&prepared)), ("n BIGINT, µg VARCHAR", vec!["1|Québec".into()]));
    }
}

#[test]
fn writes_each_bad_record_to_the_rejects_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("out.csv");
    let options = Options { rejects_path: Some(path.clone()), ..options("types = { N = 'TINYINT' }") };
    import_with("N,s\n1,é\n", &options);
    assert!(!path.exists());

    let prepared = import_with(b"N,s\n1,\xc3\xa9\n2\n300,x\n3,\"open\n4,\"y\"\n5,\xff\nN,s\n6,z\n7", &options);
    assert_eq!(rows(&prepared), ["1|é", "4|y", "6|z"]);
    let expected = "file,line,column,value,reason\n\
        data,3,,2,\"expected 2 fields, found 1\"\n\
        data,4,n,300,not a valid TINYINT\n\
        data,5,,\"3,\"\"open\",a quoted field has a stray quote\n\
        data,7,,\"5,\u{fffd}\",the record has bytes that are invalid in the file's encoding\n\
        data,8,,\"N,s\",the record repeats the header\n\
        data,10,,7,\"expected 2 fields, found 1\"\n";
    assert_eq!(std::fs::read_to_string(path).unwrap(), expected);
    assert_eq!((prepared.report.rows_rejected, prepared.report.rejects.len()), (6, 5));
}

#[test]
fn header_is_kept_when_most_rows_are_ragged() {
    let prepared = import("a,b,c\n1,2\n3,4\n5,6,7\n", "pad_rows = false");
    assert_eq!((rows(&prepared), rejects(&prepared)), (vec!["5|6|7".into()], vec![(2, ""), (3, "")]));
}

#[test]
fn rejects_records_above_one_mebibyte() {
    let record = |bytes: usize| format!("1,{}\n", "x".repeat(bytes - 3));
    let text = format!("a,b\n{}{}{}2,y\n", record(1 << 20), record((1 << 20) + 1), record(9 << 20));
    let prepared = import(text, "");
    assert_eq!((prepared.report.rows_accepted, rejects(&prepared)), (2, vec![(3, ""), (4, "")]));
}

#[test]
fn quoted_line_ends_survive_block_boundaries() {
    let mut random = seeded();
    let mut text = "n,s\n".to_owned();
    let mut expected = Vec::new();
    let mut lines = 1;
    while text.len() < 9 << 20 {
        let parts = ["\n", "\n7,", "\"", "\r\n", ",", "é", "some longer words of text"];
        let value: String = (0..random.usize(1..40)).map(|_| parts[random.usize(..parts.len())]).collect();
        writeln!(text, "{},\"{}\"", expected.len(), value.replace('"', "\"\"")).unwrap();
        lines += 1 + value.matches('\n').count() as u64;
        expected.push(format!("{}|{value}", expected.len()));
    }
    let prepared = prepare(vec![file("data", text + "ragged\n")], &options("")).unwrap();
    assert!(rows(&prepared) == expected);
    assert_eq!(rejects(&prepared), [(lines + 1, "")]);
}

#[test]
fn arbitrary_bytes_are_imported_or_refused_without_a_panic() {
    let mut random = seeded();
    let parts: Vec<&[u8]> =
        b", ; \t \" \n \n \r 1 0 . a - : 2024-01-01 { } [ ] \"a\": \\ \xff \0".split(|b| *b == b' ').collect();
    for _ in 0..500 {
        let part = |_| if random.u8(..12) == 0 { b" " } else { parts[random.usize(..parts.len())] };
        let bytes = (0..25).map(part).collect::<Vec<_>>().concat();
        let spec = ["", "format = 'json'", "delimiter = ' '"][random.usize(..3)];
        if let Ok(Prepared { report, .. }) =
            prepare(vec![file("data", &bytes)], &Options { dry_run: true, ..options(spec) })
        {
            assert_eq!(report.rows_read, report.rows_accepted + report.rows_rejected, "{}", bytes.escape_ascii());
        }
    }
}

#[test]
fn null_values_match_every_spelling_of_a_number() {
    let prepared = import("a,b\n-999.0,No data\n-999,x\n1,-999\n", "nulls = ['-999', 'No data']");
    assert_eq!(columns(&prepared), "a BIGINT, b VARCHAR");
    assert_eq!(rows(&prepared), ["~|~", "~|x", "1|~"]);
}

#[test]
fn ambiguous_dates_need_a_format() {
    let text = "Date,Time\n06/01/2023,24:00\n";
    assert!(has_note(&import(text, ""), "--time-format '%d/%m/%Y' or --time-format '%m/%d/%Y'"));
    assert!(failure(text, &options("time = 'Date'")).is_usage());
    assert_eq!(rows(&import(text, "time_format = '%m/%d/%Y'")), ["2023-06-01|24:00"]);
    let joined = import(text, "time = 'Date,Time'\ntime_format = '%d/%m/%Y'");
    assert_eq!(rows(&joined), ["2023-01-06|24:00|2023-01-07T00:00:00Z"]);
}

#[test]
fn reads_epoch_times() {
    let text = "id,ts\n5,1700000000500\n";
    assert_eq!(import(text, "types = { ts = 'BIGINT' }").report.time, None);
    assert!(failure(text, &options("time = 'ts'")).is_usage());
    assert_eq!(rows(&import(text, "time_format = 'epoch_ms'")), ["5|2023-11-14T22:13:20.500Z"]);
}

#[test]
fn converts_local_times_across_changes_of_summer_time() {
    let text = "t,n\n2024-03-10 01:30,1\n2024-03-10 02:30,2\n2024-11-03 01:30,3\n2024-12-01T00:00Z,4\n,5\n";
    let prepared = import(text, "time = 't'\ntime_zone = 'America/New_York'");
    assert_eq!(rows(&prepared), ["2024-03-10T06:30:00Z|1", "2024-11-03T06:30:00Z|3", "2024-12-01T00:00:00Z|4"]);
    assert_eq!(rejects(&prepared), [(3, "t"), (6, "t")]);
    assert!(has_note(&prepared, "occur twice"));
    assert_eq!(rows(&import("t\n2024-01-01 00:00\n", "time_zone = '+05:30'")), ["2023-12-31T18:30:00Z"]);
}

#[test]
fn reads_json_lines_and_arrays() {
    let objects =
        [r#"{"T": "2024-01-01", "id": "12", "v": 1}"#, r#"{"v": 2.5, "T": "2024-01-02", "o": {"a": ["]\""]}}"#];
    for text in [objects.join("\n"), format!("[{}]", objects.join(",")), format!("[\n {}\n]\n", objects.join(",\n "))] {
        let prepared = import(text, "");
        assert_eq!(columns(&prepared), "t DATE, id VARCHAR, v DOUBLE, o VARCHAR");
        assert_eq!(rows(&prepared), ["2024-01-01|12|1.0|~", r#"2024-01-02|~|2.5|{"a": ["]\""]}"#]);
    }
    let prepared = import("{\"a\": 1}\n{\"a\": \n\n[2]\n{\"a\": 0, \"a\": 3}", "");
    assert_eq!((rows(&prepared), rejects(&prepared)), (vec!["1".into(), "3".into()], vec![(2, ""), (4, "")]));
    assert!(!failure("[{\"a\": 1}, {\"a\"", &options("")).is_usage());
}

#[test]
fn accepts_at_most_1024_columns() {
    let text = |width: usize| format!("{}\n", vec!["1"; width].join(",")).repeat(2);
    assert_eq!(import(text(1024), "").schema.columns.len(), 1024);
    assert!(failure(text(1025), &options("")).message.contains("1024 columns"));
}

#[test]
fn mistakes_in_a_spec_are_usage_errors() {
    assert!(ImportSpec::from_toml("tiem = 'a'").unwrap_err().is_usage());
    for spec in [
        "time = 'missing'",
        "time = 't,missing'",
        "time_zone = 'Mars'",
        "time_format = '%d.%m.%Y'",
        "key = ['missing']",
        "types = { missing = 'INT' }",
        "types = { s = 'WORD' }",
        "types = { s = 'INT' }",
        "time = 'none'\ngranularity = 'day'",
        "unpivot = { columns = ['s', 'missing'] }",
        "select = 'SELECT 1'",
    ] {
        assert!(failure("t,s\n2024-01-01,x\n", &options(spec)).is_usage(), "{spec}");
    }
}

#[test]
fn report_states_what_was_inferred() {
    let expected = "\
Format:     CSV, delimiter ',', header
Columns:    time    TIMESTAMP  time
            sensor  VARCHAR    tag
            value   DOUBLE     field
Time:       time; times without a time zone are read as UTC
Key:        sensor, time
Partitions: 1, by year
Rows:       3 read = 2 accepted + 1 rejected
Rejected:   data:4: expected 3 fields, found 1: \"x\"
Note:       Warning: 1 row was replaced by a later row with the same key (sensor, time).";
    let prepared = import("time,sensor,value\n2024-01-01 00:00,a,1\n2024-01-01 00:00,a,2.5\nx\n", "key = ['Sensor']");
    assert_eq!(prepared.report.to_string(), expected);
}
