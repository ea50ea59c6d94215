//! ICARTT and NASA Ames files.

use super::*;

fn icartt(date: &str, scales: &str, records: &str) -> String {
    format!(
        "19, 1001, V02_2016\nDoe, Jane\nInstitute\nPhotometer\nCAMPAIGN\n1, 1\n{date}, 2021, 01, 01\n0\n\
         Time_Start, seconds, from 0 hours UTC\n2\n{scales}\n-9999, -99\nO3, ppbv\nTemp, K\n0\n3\n\
         ULOD_FLAG: -7777\nLLOD_FLAG: -8888\nTime_Start, O3, Temp\n{records}"
    )
}

fn ames(independent: &str, comments: &str, records: &str) -> String {
    let count = comments.lines().count();
    format!(
        "{} 1001 {{NLHEAD FFI}}\nDoe, Jane\nInstitute\nSonde\nCAMPAIGN\n1 1\n2019 1 1 2020 1 1\n0\n{independent}\n2\n\
         1\n1.E+01\n999.9 99\nOzone (ppb)\nHeight (m)\n0\n{count}\n{comments}{records}",
        17 + count
    )
}

#[test]
fn each_file_has_its_own_date_and_scales() {
    let first =
        icartt("2020, 01, 01", "0.1, 1", "36000, 459, -99\n86400.5, -9999.0, -9999\n86460, -8888, -7777\n5, 1\n");
    let second = icartt("2020, 03, 01", "1, 2", "60, 45, 140\n").replace('\n', "\r\n");
    assert_eq!(rejects(&import(&first, "")), [(23, "")]);
    let prepared = prepare(vec![file("a.ict", first), file("b.ict", second)], &options("sort = []")).unwrap();
    assert_eq!(columns(&prepared), "datetime TIMESTAMP, time_start DOUBLE, o3 DOUBLE, temp DOUBLE");
    assert_eq!(prepared.report.time.as_deref(), Some("datetime"));
    let expected = [
        "2020-01-01T10:00:00Z|36000.0|45.9|~",
        "2020-01-02T00:00:00.500Z|86400.5|~|-9999.0",
        "2020-01-02T00:01:00Z|86460.0|~|~",
        "2020-03-01T00:01:00Z|60.0|45.0|280.0",
    ];
    assert_eq!(rows(&prepared), expected);
    assert!(has_note(&prepared, "O3, ppbv"));
}

#[test]
fn ebas_counts_days_and_names_its_columns_last() {
    let comments = "Data definition: EBAS_1.1\nstarttime O3 z\n";
    let prepared = import(ames("days from file reference point", comments, "  1.041667 999.9 3\n"), "");
    assert_eq!(columns(&prepared), "datetime TIMESTAMP, starttime DOUBLE, o3 DOUBLE, z DOUBLE");
    assert_eq!(rows(&prepared), ["2019-01-02T01:00:00Z|1.041667|~|30.0"]);
}

#[test]
fn header_may_lack_the_numbers_of_comment_lines() {
    let text = icartt("2020, 01, 01", "1, 1", "60, 1, 2\n").replace("\n0\n3\n", "\n").replace("19, 1001", "17, 1001");
    let text = text.replace("seconds, from 0 hours UTC", "s, start of a 1 min mean");
    assert_eq!(rows(&import(text, "")), ["2020-01-01T00:01:00Z|60.0|1.0|2.0"]);
}

#[test]
fn records_may_have_several_lines() {
    let prepared = import(ames("Time (s)", "s ppb m\n", "10 1.5\n2\n3\n20 2.5\n99\n30 1\n"), "sort = []");
    assert_eq!(columns(&prepared), "datetime TIMESTAMP, time DOUBLE, ozone DOUBLE, height DOUBLE");
    assert_eq!(rows(&prepared), ["2019-01-01T00:00:10Z|10.0|1.5|20.0", "2019-01-01T00:00:20Z|20.0|2.5|~"]);
    assert_eq!(rejects(&prepared), [(21, ""), (24, "")]);
}

#[test]
fn other_independent_variables_give_no_time() {
    for independent in ["Altitude (km)", "Seconds since 1970-01-01", "Day of year (days)"] {
        let prepared = import(ames(independent, "", "1 2 3\n"), "");
        assert_eq!(rows(&prepared), ["1.0|2.0|30.0"]);
        assert!(has_note(&prepared, "is not a time"), "{independent}");
    }
}

#[test]
fn refuses_what_the_header_does_not_describe() {
    let valid = icartt("2020, 01, 01", "1, 1", "0, 1, 2\n");
    for (text, line, reason) in [
        (valid.replace("1001", "2110"), 1, "only 1001"),
        (valid.replace("19, 1001", "20, 1001"), 20, "states 20 lines"),
        (valid.replace("19, 1001", "18, 1001"), 18, "states 18 lines"),
        (valid.replace("2020, 01", "2020, 13"), 7, "date is invalid"),
        (valid.replace("-9999, -99", "-9999"), 13, "a missing mark"),
        (valid.replace("19, 1001", "99, 1001"), 14, "ends within the header"),
        (valid.repeat(2), 21, "another header"),
    ] {
        let message = failure(text, &options("")).message;
        assert!(message.starts_with(&format!("data:{line}: ")) && message.contains(reason), "{message}");
    }
    assert_eq!(rows(&import(valid, "skip_lines = 18")), ["0|1|2"]);
    assert_eq!(rows(&import("33,1001\n34,1002\n", "sort = []")), ["33|1001", "34|1002"]);
}
