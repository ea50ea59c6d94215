//! The explicit options, the preview of a dry run, and the advice of a report.

use super::*;

/// Returns the values that the notes advise for an option.
fn advised<'a>(prepared: &'a Prepared, option: &str) -> Vec<&'a str> {
    let notes = prepared.report.notes.iter().filter(|note| note.options == [option]);
    notes.filter_map(|note| note.value.as_deref()).collect()
}

/// Imports the text again with the null values that its first import advises.
fn with_advised_nulls(text: &str) -> Prepared {
    let mut options = options("");
    advised(&import(text, ""), "null")[0].split("; ").for_each(|null| options.spec.add_null(null));
    import_with(text, &options)
}

fn two_files(first: &str, second: &str, spec: &str) -> Prepared {
    prepare(vec![file("a/unit01.csv", first), file("a/unit02.csv", second)], &options(spec)).unwrap()
}

#[test]
fn advised_nulls_keep_the_values_of_other_columns() {
    let text = "gust,pressure\n12.5,1000.2\n999.9,999.9\n";
    assert!(has_note(&import(text, ""), "--null gust=999.9 "));
    let first = with_advised_nulls(text);
    assert_eq!(rows(&first), ["12.5|1000.2", "~|999.9"]);
    assert_eq!(rows(&import_with("gust,pressure\n999.9,999.9\n", &appending(&first, ""))), ["~|999.9"]);
    assert!(failure(text, &options("column_nulls = { gusts = ['999.9'] }")).is_usage());
}

#[test]
fn null_values_may_contain_an_equals_sign() {
    let mut options = options("sort = []");
    ["<=1", "=a=b", "v=c=d"].into_iter().for_each(|null| options.spec.add_null(null));
    assert_eq!(rows(&import_with("n,v\n1,<=1\n2,a=b\n3,c=d\n4,5\n", &options)), ["1|~", "2|~", "3|~", "4|5"]);
}

#[test]
fn one_command_handles_all_unparsed_values() {
    let text = "n,PM 10\n1,1.5\n2,ERR\n3,<1\n4,-999\n5,ERR\n6,2.5\n";
    let first = import(text, "");
    assert!(has_note(&first, r#""<1" (1), "ERR" (2)"#), "{}", first.report);
    assert!(has_note(&first, "--null 'pm 10=<1' --null 'pm 10=ERR' --null 'pm 10=-999' "), "{}", first.report);
    assert_eq!(rows(&with_advised_nulls(text)), ["1|1.5", "2|~", "3|~", "4|~", "5|~", "6|2.5"]);
    assert!(advised(&import("n,v\n1,1\n2,2\n3,12 ppb\n", ""), "null").is_empty());
}

#[test]
fn unparsed_values_have_a_limit() {
    let advises = |words: u8| {
        let numbers: String = (0..30).map(|number| format!("{number}\n")).collect();
        let words: String = (0..words).map(|word| format!("x{}\n", char::from(b'a' + word))).collect();
        !advised(&import(format!("v\n{numbers}{words}"), ""), "null").is_empty()
    };
    assert_eq!([20, 21].map(advises), [true, false]);
}

#[test]
fn advised_time_keeps_the_hours() {
    let text = |clock: &str| format!("date,time,v\n2024-01-13,00:00,1\n2024-01-13,{clock},2\n,,3\n");
    assert_eq!(advised(&import(text("01:00"), ""), "time"), ["date,time"]);
    assert_eq!(import(text("01:00"), "time = 'date,time'").report.rows_accepted, 2);
    assert!(advised(&import(text("noon"), ""), "time").is_empty());
    assert!(advised(&import("date,stunde\n2024-01-13,0\n2024-01-13,1\n,2\n", ""), "time").is_empty());
    assert!(advised(&import("day,sunrise\n2024-03-05,06:30\n2024-03-06,06:28\n", ""), "time").is_empty());
    assert!(!has_note(&import("d\n13/01/2024\n01/13/2024\n", ""), "%d"));
}

#[test]
fn warns_about_hours_that_need_a_format() {
    let text = "Date;Time;v\n13/03/2004;18.00.00;1\n13/03/2004;19.00.00;2\n13/03/2004;20.00.00;3\n";
    let first = import(text, "");
    assert!(has_note(&first, "has no time of day") && !has_note(&first, "Pass --time"), "{}", first.report);
    let stated = import(text, "time = 'date,time'\ntime_format = '%d/%m/%Y %H.%M.%S'");
    assert!(rows(&stated)[2].ends_with("|2004-03-13T20:00:00Z"));
}

#[test]
fn first_import_inherits_no_options() {
    let first = import("t,v\n2024-01-01,1\n2024-01-02,ERR\n", "nulls = ['ERR', '-999']");
    assert!(!has_note(&first, "As in the table's first import"), "{}", first.report);
}

#[test]
fn counts_times_from_an_origin() {
    let spec = "time = 'start'\ntime_format = 'days since 2020-01-01'\ntime_zone = '+01:00'";
    let prepared = import("start,v\n0,1\n31.041667,2\n", spec);
    assert_eq!(rows(&prepared), ["2019-12-31T23:00:00Z|1", "2020-02-01T00:00:00Z|2"]);
    assert!(failure("t\n1\n", &options("time_format = 'months since 2020-01-01'")).is_usage());
}

#[test]
fn adds_columns_that_can_be_in_the_key() {
    let text = "t,v\n2024-01-01,1\n";
    let spec = "key = ['sensor']\nfile_columns = { sensor = 'unit([0-9]+)' }\nconstants = { town = 'Bend' }";
    let first = two_files(text, text, spec);
    assert_eq!(rows(&first), ["2024-01-01|1|Bend|01", "2024-01-01|1|Bend|02"]);
    let later = prepare(vec![file("unit03.csv", text)], &appending(&first, "")).unwrap();
    assert_eq!(rows(&later), ["2024-01-01|1|~|03"]);
    assert!(has_note(&later, "first import: file_columns.sensor = "), "{}", later.report);
    assert!(failure(text, &appending(&first, "")).is_usage());
    assert!(failure(text, &options("constants = { V = '1' }")).is_usage());
    assert_eq!(two_files(text, text, "file_columns = { sensor = '' }").report.rows_accepted, 2);
}

#[test]
fn adding_or_omitting_a_column_does_not_store_a_file_twice() {
    let text = "t,v\n2024-01-01,1\n";
    let constant = "constants = { sensor = 'roof' }";
    for (first, second) in [("", constant), (constant, "")] {
        assert!(failure(text, &appending(&import(text, first), second)).message.contains("with other options"));
    }
    let repeated = prepare(vec![file("data", text)], &appending(&import(text, constant), constant)).unwrap();
    assert_eq!(repeated.report.skipped_files, ["data"]);
}

#[test]
fn warns_about_files_with_equal_times() {
    let day = |day: u8, site: &str, value: u8| -> String {
        let lines = (0..5).map(|hour| format!("2024-01-0{day} 0{hour}:00,{site},{value}.{hour}\n"));
        format!("t,place,v\n{}", lines.collect::<String>())
    };
    let warns = |first: String, second: String, spec: &str| has_note(&two_files(&first, &second, spec), "equal times");
    assert_eq!(advised(&two_files(&day(1, "a", 1), &day(1, "a", 2), ""), "file_column"), ["file"]);
    assert!(!warns(day(1, "a", 1), day(1, "a", 2), "file_columns = { file = '' }"));
    assert!(!warns(day(1, "a", 1), day(1, "b", 2), ""));
    assert!(!warns(day(1, "45.1", 1), day(1, "45.2", 2), ""));
    assert!(!warns(day(1, "a", 1), day(2, "a", 2), ""));
    assert!(has_note(&import("t,v\n2024-01-01,1\n2024-01-01,2\n2024-01-01,1\n", ""), "1 repeated row,"));
}

#[test]
fn dry_run_shows_its_work() {
    let text = "Logger 7\nt,v\nTS,ppb\n2024-01-02,NA\n2024-01-03,9\n2024-01-01,-2\n";
    let report = prepare(vec![file("a.csv", text)], &Options { dry_run: true, ..options("") }).unwrap().report;
    let expected = [
        r#"Skipped preamble of a.csv: "Logger 7""#,
        r#"Skipped units of a.csv: "TS,ppb""#,
        "Time range: 2024-01-01 to 2024-01-03",
        "Range of v: -2 to 9",
        r#"Unparsed in v: "NA" (1)"#,
    ];
    assert_eq!(report.preview, expected);
    assert!(report.to_string().contains("First rows: 2024-01-02 | NULL"), "{report}");
}

/// Returns the time zone that a warning advises, which is empty if it advises none.
fn advised_time_zone(prepared: &Prepared) -> Option<&str> {
    let note = prepared.report.notes.iter().find(|note| note.is_warning && note.options == ["time_zone"])?;
    Some(note.value.as_deref().unwrap_or_default())
}

const LOCAL_ROWS: &str = "2024-01-15 09:00,1,5\n2024-01-15 09:01,2,6\n2024-01-15 09:02,3,7\n2024-01-15 09:03,4,8\n";

#[test]
fn reports_the_time_zone_of_a_note_or_header() {
    for (statement, expected) in [
        ("Timezone: Europe/Copenhagen", Some("Europe/Copenhagen")),
        ("america/new_york", Some("America/New_York")),
        ("(UTC+01:00) Brussels", Some("+01:00")),
        ("GMT−5", Some("-05:00")),
        ("utc +0530", Some("+05:30")),
        ("UTC+10", Some("+10:00")),
        ("UTC+5.5", Some("")),
        ("(UTC+00:00) London", Some("")),
        ("(AEST)", Some("")),
        ("Pacific Standard Time", Some("")),
        ("Time zone: -8", Some("")),
        ("Time zone: Etc/UTC", None),
        ("GMT+00:00", None),
        ("uS/cm at WEST", None),
    ] {
        for text in [
            format!("{statement}\n\nTime,a,b\n{LOCAL_ROWS}"),
            format!("Time {statement},a,b\n{LOCAL_ROWS}"),
            format!("Time,a,b\n{statement},ppb,ppm\n{LOCAL_ROWS}"),
            format!("Time,a,b\n{LOCAL_ROWS}\n{statement}\n"),
            format!("Time,a,b\n2024-01-15 09:00,1,{statement}\n"),
        ] {
            assert_eq!(advised_time_zone(&import(&text, "")), expected, "{text}");
        }
    }
}

#[test]
fn reports_only_a_time_zone_that_contradicts_the_import() {
    for (head, spec, expected) in [
        ("GMT-04:00\n\ntime", "time_zone = '-0400'", None),
        ("GMT-04:00\n\ntime", "time_zone = 'America/New_York'", None),
        ("GMT-04:00\n\ntime", "time_zone = '-05:00'", Some("-04:00")),
        ("Asia/Tokyo\n\ntime", "time_zone = 'Asia/Tokyo'", None),
        ("Asia/Tokyo\n\ntime", "time_zone = 'Asia/Dubai'", Some("Asia/Tokyo")),
        ("Asia/Tokyo\n\ntime_utc", "", None),
        ("time_utc", "time_zone = 'Asia/Tokyo'", Some("UTC")),
        ("Exported in UTC\n\ntime", "time_zone = 'Asia/Tokyo'", None),
        ("time_est", "", Some("")),
    ] {
        assert_eq!(advised_time_zone(&import(format!("{head},a,b\n{LOCAL_ROWS}"), spec)), expected, "{head} {spec}");
    }
    assert_eq!(advised_time_zone(&import("time,tz\n2024-01-15 09:00Z,Asia/Tokyo\n", "")), None);
}
