//! Layouts that agencies, loggers and APIs produce.

use overlay_import::{ErrorKind, PresetChoice};

use super::*;

#[test]
fn skips_units_but_not_rows() {
    for (text, expected) in [
        ("TOA5,Mast,CR1000X,1\nt,v\nTS,m/s\n\"\",Avg\n2024-01-01,2\n", "t DATE, v BIGINT"),
        ("t;v\n;ppb\n2024-01-01;2\n", "t DATE, v BIGINT"),
        ("Limit,0-60\nDate,v\n,ppb\n2024-01-01,2\n2024-01-02,2\n2024-01-03,2\n", "date DATE, v BIGINT"),
        ("depth,v\nm,K\n1,2\n", "depth BIGINT, v BIGINT"),
        ("t,v\n2024-01-01,off\n2024-01-02,2\n", "t DATE, v VARCHAR"),
        ("site,v\na,unknown\nb,2\nc,3\n", "site VARCHAR, v VARCHAR"),
    ] {
        let prepared = import(text, "");
        assert_eq!(columns(&prepared), expected);
        assert_eq!(has_note(&prepared, "below the header"), expected.ends_with("BIGINT"), "{text}");
    }
    assert_eq!(rows(&import("a,b\n0,1\n2,3\n", "unit_lines = 1")), ["2|3"]);
    assert_eq!(rows(&import("a,b\nm,K\n2,3\n", "unit_lines = 0")), ["m|K", "2|3"]);
}

#[test]
fn numbers_can_name_columns() {
    for (text, second_name) in [
        ("time,10,2.5\n2024-01-01,1,2\n", "10"),
        ("year,1,2,3\n2024,5,4,6\n", "1"),
        ("site,1,2,3,4,5,6\na,5,4,6,1,1,1\n", "1"),
        ("a,1,2,3\nb,5,4,6\n", "column2"),
    ] {
        assert_eq!(import(text, "").report.columns[1].name, second_name, "{text}");
    }
}

#[test]
fn rows_may_omit_their_last_fields() {
    assert_eq!(rows(&import("a,b,\n1,2\n3,4,\n", "")), ["1|2", "3|4"]);
    assert_eq!(rows(&import("a,b,c\n1,2,\n3,4\n5,6\n", "")), ["1|2|~", "3|4|~", "5|6|~"]);
    assert_eq!(rejects(&import("a,b\n1,2\n3,,\n4,5,\n6,7\n", "")), [(4, "")]);
    let once = "a,b,c\n1,2,3\n4,5\n";
    assert_eq!(rejects(&import(once, "")), [(3, "")]);
    assert_eq!(rows(&import(once, "pad_rows = true")), ["1|2|3", "4|5|~"]);
    assert_eq!(rejects(&import("a,b,c\n1,x,3\n4,5\n6,7\n", "")), [(3, ""), (4, "")]);
}

#[test]
fn hour_24_is_the_next_midnight() {
    for (text, spec) in [
        ("t\n2024012424\n", "time_format = '%Y%m%d%H'"),
        ("d,h\n2024-01-24,24\n", "time = 'd,h'"),
        ("n;t\n1;'2024-01-24 24:00'\n", ""),
    ] {
        assert!(rows(&import(text, spec))[0].ends_with("2024-01-25T00:00:00Z"), "{text}");
    }
}

/// Each row has its site, its time in Vienna, and its time in UTC.
#[test]
fn order_of_rows_decides_the_repeated_hour() {
    for lines in [
        "a,02:00,00:00 a,02:00,01:00 a,03:00,02:00",
        "a,03:00,02:00 a,02:00,01:00 a,02:00,00:00",
        "a,02:00,00:00 b,02:00,00:00 a,02:00,01:00 b,02:00,01:00",
        "a,02:00,00:00 a,02:30,00:30 a,02:00,01:00 a,02:30,01:30",
        "a,02:00,00:00 a,02:00,01:00 a,02:30,00:30 a,02:30,01:30 a,03:00,02:00",
        "a,02:00,00:00 a,03:00,01:00 a,03:00,02:00",
        "a,02:00,01:00 b,02:00,01:00",
    ] {
        let text: String = lines.split(' ').map(|line| line.replacen(',', ",2021-10-31 ", 1) + "\n").collect();
        for key in ["", "key = ['site']"] {
            let rows =
                rows(&import(format!("site,t,expected\n{text}"), &format!("time_zone = 'Europe/Vienna'\n{key}")));
            assert_eq!(rows.len(), text.lines().count());
            assert!(rows.iter().all(|row| row.contains(&format!("T{}:00Z", &row[row.len() - 5..]))), "{rows:?}");
        }
    }
    assert_eq!(rows(&import("t\n2021-03-28 02:00\n", "time_zone = 'Europe/Vienna'")), ["2021-03-28T01:00:00Z"]);
}

#[test]
fn warns_about_likely_missing_marks() {
    for (values, flag) in [
        ("1 -999", Some("--null v=-999 ")),
        ("1.5 -99.9", Some("--null v=-99.9 ")),
        ("360 9999", Some("--null v=9999 ")),
        ("1 2 off", Some("--null v=off ")),
        ("998 999.9", None),
        ("-80 -99", None),
        ("1 -998", None),
    ] {
        let prepared = import(format!("v\n{}\n", values.replace(' ', "\n")), "");
        assert_eq!(has_note(&prepared, flag.unwrap_or("--null")), flag.is_some(), "{}", prepared.report);
    }
}

#[test]
fn takes_no_advice_from_the_name_of_a_column() {
    let prepared = import("--pad-rows\n1\n2\noff\n", "header = true");
    let advising = prepared.report.notes.iter().filter(|note| note.value.is_some());
    let advice: Vec<_> =
        advising.map(|note| (note.is_warning, note.options.join(","), note.value.as_deref())).collect();
    assert_eq!(advice, [(true, "null".to_owned(), Some("--pad-rows=off"))], "{}", prepared.report);
}

#[test]
fn finds_the_records_of_a_response() {
    for text in [
        r#"{"id": 7, "sent": "2025-01-01", "results": [{"at": {"utc": "2024-01-01"}, "v": 1}, {"at": {"utc": "2024-01-02"}}]}"#,
        r#"{"id": 7, "units": {"v": "K"}, "daily": {"at_utc": ["2024-01-01", "2024-01-02"], "v": [1, null]}}"#,
        r#"{"id": 7, "fields": ["at_utc", "v"], "data": [["2024-01-01", 1], ["2024-01-02", null]]}"#,
        r#"{"series": [{"id": 7, "values": [{"at_utc": "2024-01-01", "v": 1}, {"at_utc": "2024-01-02"}]}]}"#,
    ] {
        // The padding makes the document longer than a chunk.
        let prepared = import(text.replacen(':', &format!(":{}\n", " ".repeat(5 << 20)), 1), "");
        assert_eq!(columns(&prepared), "at_utc DATE, v BIGINT, id BIGINT");
        assert_eq!(rows(&prepared), ["2024-01-01|1|7", "2024-01-02|~|7"]);
    }
    let two = r#"{"a": [{"n": 1}], "b": [{"n": 2}, 3]}"#;
    let largest = import(two, "");
    assert!(has_note(&largest, "--records") && rows(&largest) == ["2"] && rejects(&largest) == [(2, "")]);
    assert_eq!(rows(&import(two, "records = 'a'")), ["1"]);
    assert!(failure(two, &options("records = 'c'")).is_usage());
    assert_eq!(rows(&import(r#"{"t": "2024-01-01", "bins": [1,2], "counts": [3,4]}"#, "")), ["2024-01-01|[1,2]|[3,4]"]);
}

/// Returns a workbook with the sheets `Notes` and `Data`. Style 1 is a date and time.
fn workbook() -> Vec<u8> {
    let text = |cell, text| format!(r#"<c r="{cell}" t="inlineStr"><is><t>{text}</t></is></c>"#);
    let sheet = |rows: &[String]| {
        format!("<worksheet><sheetData><row>{}</row></sheetData></worksheet>", rows.join("</row><row>"))
    };
    let notes = sheet(&[text("A1", "times in CET"), text("A2", "a, \"b\"")]);
    let data = sheet(&[
        text("B1", "Station 7"),
        text("B3", "Time") + &text("C3", "NO2"),
        r#"<c r="B4" s="1"><v>45292</v></c><c r="C4"><v>1.5</v></c>"#.to_owned(),
        r#"<c r="B5" s="1"><v>45292.041666666664</v></c><c r="C5" t="e"><v>#N/A</v></c>"#.to_owned(),
    ]);
    let namespace = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
    let link = |kind, target| format!(r#"<Relationship Id="{target}" Type="{namespace}/{kind}" Target="{target}"/>"#);
    let links = |links: String| format!("<Relationships>{links}</Relationships>");
    let sheets = r#"<sheet name="Notes" r:id="worksheets/1.xml"/><sheet name="Data" r:id="worksheets/2.xml"/>"#;
    sources::zip(&[
        ("_rels/.rels", links(link("officeDocument", "xl/workbook.xml")).as_bytes()),
        (
            "xl/workbook.xml",
            format!(r#"<workbook xmlns:r="{namespace}"><sheets>{sheets}</sheets></workbook>"#).as_bytes(),
        ),
        (
            "xl/_rels/workbook.xml.rels",
            links(link("worksheet", "worksheets/1.xml") + &link("worksheet", "worksheets/2.xml")).as_bytes(),
        ),
        ("xl/styles.xml", br#"<styleSheet><cellXfs><xf numFmtId="0"/><xf numFmtId="22"/></cellXfs></styleSheet>"#),
        ("xl/worksheets/1.xml", notes.as_bytes()),
        ("xl/worksheets/2.xml", data.as_bytes()),
        ("xl/media/padding", &[0; 10_000]),
    ])
}

#[test]
fn reads_a_sheet_of_a_workbook() {
    let prepared = import(workbook(), "");
    assert_eq!(columns(&prepared), "time TIMESTAMP, no2 DOUBLE");
    assert_eq!(rows(&prepared), ["2024-01-01T00:00:00Z|1.5", "2024-01-01T01:00:00Z|~"]);
    assert!(has_note(&prepared, "--sheet"));
    assert!(has_note(&prepared, "times in CET") && has_note(&import(workbook(), "sheet = 'data'"), "times in CET"));
    assert_eq!(rows(&import(workbook(), "sheet = 'notes'")), ["a, \"b\""]);
    assert!(failure(workbook(), &options("sheet = 'other'")).is_usage());
}

#[test]
fn documents_that_are_held_in_memory_have_a_limit() {
    let limited = |document_bytes_max| Options { document_bytes_max, ..options("") };
    assert_eq!(failure(workbook(), &limited(10_000)).kind, ErrorKind::TooLarge);
    let json = format!(r#"{{"a": [{{"n": 1}}]{}}}"#, " ".repeat(5 << 20));
    import_with(&json, &limited(json.len()));
    assert_eq!(failure(&json, &limited(json.len() - 1)).kind, ErrorKind::TooLarge);
}

#[test]
fn reports_a_near_match_of_a_preset() {
    let text = "Samplingpoint,Pollutant,Start,End,Value,Unit,AggType\na,5,2024-01-01,2024-01-02,1,ug.m-3,day\n";
    let prepared = import_with(text, &Options { preset: PresetChoice::Recognized, ..options("") });
    assert!(has_note(&prepared, "(preset eea), but no column matches Validity"));
}

#[test]
fn infers_times_that_are_split_or_have_another_format() {
    for (text, expected) in [
        ("Date,Time\n2024-03-05,01:30\n", "2024-03-05T01:30:00Z"),
        ("Data;Hora UTC\n2024/03/05;0100 UTC\n2024/03/05;0200 UTC\n", "2024-03-05T01:00:00Z"),
        ("YYYYMMDD,HH\n20240305,23\n20240305,24\n", "2024-03-05T23:00:00Z"),
        ("#YY,MM,DD,hh,mm\n2024,03,05,01,30\n", "2024-03-05T01:30:00Z"),
        ("vuosi,kk,pv,aika\n2024,3,5,23:00\n2024,3,6,00:00\n", "2024-03-05T23:00:00Z"),
        ("Fecha (YYMMDD)\n000305\n", "2000-03-05"),
        ("Year,Month,Day\n1859,3,5\n", "1859-03-05"),
        ("date\n05-mar-1942\n", "1942-03-05"),
        ("MESS_DATUM\n2024030501\n", "2024-03-05T01:00:00Z"),
        ("ts\n1709600400\n", "2024-03-05T01:00:00Z"),
        ("t\n05/03/24 23:00\n06/03/24 00:00\n", "2024-03-05T23:00:00Z"),
        ("t\n03/05/2024 23:00\n03/06/2024 00:00\n", "2024-03-05T23:00:00Z"),
    ] {
        let first = import(text, "key = []");
        assert!(rows(&first)[0].ends_with(expected), "{text}{:?}", rows(&first));
        assert_eq!(rows(&import_with(text, &appending(&first, ""))), rows(&first));
    }
    for text in [
        "t\n01/01/2024\n01/02/2024\n01/03/2024\n",
        "t\n05/03/2024 23:00\n05/03/2024 24:00\n",
        "date\n13/03/55\n",
        "a,b,c\n2024,3,5\n2024,3,6\n",
        "serial\n20240305\n",
        "time\n3600\n",
        "firmware\n1.2.13\n",
    ] {
        assert_eq!(import(text, "").report.time, None, "{text}");
    }
    assert_eq!(import("day,sunrise\n2024-03-05,06:30\n2024-03-06,06:28\n", "").report.time.unwrap(), "day");
    let joined = "Date,Time\n2024-03-05,01:30\n";
    assert!(failure(format!("{joined}2024-03-05,02:30\n"), &appending(&import(joined, ""), "")).is_usage());
}

#[test]
fn unusual_rows_are_not_mistaken_for_structure() {
    for (text, expected) in [
        ("site,lead,zinc\nA,<0.5,<0.1\nB,1.2,3\nC,2.2,4\n", "A|<0.5|<0.1"),
        ("name,city,opened,staff\nA,Rome,unknown,5\nB,Oslo,2020-01-01,6\nC,Bern,2021-01-01,7\n", "A|Rome|unknown|5"),
        ("year,month,day,hour,min,max\n2024,1,1,0,12,20\n", "2024|1|1|0|12|20|2024-01-01T00:00:00Z"),
        ("date,hour\n2024-01-01,1\n", "2024-01-01|1|2024-01-01T01:00:00Z"),
        (r#"{"d":{"at":"2024-01-01"},"tags":[{"k":1}]}"#, r#"{"at":"2024-01-01"}|[{"k":1}]"#),
        (r#"{"time":"2024-01-01","via":[{"time":"2024-01-02"}]}"#, r#"2024-01-01|[{"time":"2024-01-02"}]"#),
        (r#"{"station":{"id":"A"},"rows":[{"v":1}]}"#, "1|A"),
    ] {
        assert_eq!(rows(&import(text, ""))[0], expected);
    }
    assert_eq!(import("TOA5,Mast\nt,v\nTS,C\n,Avg\n", "").report.rows_read, 0);
    assert!(failure(r#"{"meta":{"found":0},"results":[]}"#, &options("")).message.contains("empty"));
    let heights = "t,m\n2024-10-27 01:00,2\n2024-10-27 01:00,9\n2024-10-27 02:00,2\n2024-10-27 02:00,9\n";
    assert!(has_note(&import(heights, "time_zone = 'Europe/Berlin'"), "the later instant"));
}

#[test]
fn finds_rows_among_comments_summaries_and_rules() {
    for text in [
        "# by Ann\n#\n# t v\n2024-01-01 1\n2024-01-02 2\n",
        "t,v\nISO,C\n,55\n2024-01-01,1\n2024-01-02,2\n",
        "Summary,PM\nMean,1.5\nMax,2\n\nDate,v\n2024-01-01,1\n2024-01-02,2\n",
        "t,v\n2024-01-01,1\n2024-01-02,2\n-----\n",
    ] {
        let prepared = import(text, "");
        assert_eq!(rows(&prepared), ["2024-01-01|1", "2024-01-02|2"], "{text}");
        assert_eq!(rejects(&prepared), []);
    }
    assert!(has_note(&import(format!("{}\n", "12.34V".repeat(9)).repeat(3), ""), "no delimiter"));
}

#[test]
fn reads_other_scripts() {
    let days: String = (1..20).map(|day| format!("202401{day:02},강남구\n")).collect();
    let prepared = import(encoding_rs::EUC_KR.encode(&format!("측정일시,측정소명\n{days}")).0, "");
    assert_eq!(columns(&prepared), "측정일시 DATE, 측정소명 VARCHAR");
}

#[test]
fn searches_stop_at_their_limits() {
    let rows_read = |text: String| import(text, "").report.rows_read;
    let units = |lines| format!("t,v\n{}{}", "TS,ppb\n".repeat(lines), "2024-01-01,1\n".repeat(20));
    assert_eq!([16, 17].map(units).map(rows_read), [20, 21]);

    let records = r#"[{"n": 1}, {"n": 2}]"#;
    let nested = |depth| format!("{}{records}{}", r#"{"a": "#.repeat(depth), "}".repeat(depth));
    assert_eq!([6, 7].map(nested).map(rows_read), [2, 1]);

    let lists = |count| {
        let smaller: String = (1..count).map(|key| format!(r#""k{key}": [{{"n": 0}}], "#)).collect();
        format!(r#"{{{smaller}"last": {records}}}"#)
    };
    assert_eq!([64, 65].map(lists).map(rows_read), [2, 1]);
}
