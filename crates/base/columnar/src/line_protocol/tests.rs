use std::fmt::Write as _;

use arrow::array::{Array, AsArray};
use arrow::datatypes::{DataType, TimestampNanosecondType};
use arrow::util::display::array_value_to_string;
use overlay_core::table::COLUMNS_MAX;

use super::*;

const ARRIVAL_NS: i64 = 1_597_453_261_123_456_789;

fn is_table_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    let is_word = name.starts_with(|first: char| first.is_ascii_lowercase()) && name.bytes().all(is_allowed);
    is_word && name.len() <= 63 && name != "select"
}

fn parser(text: impl AsRef<[u8]>, precision: Precision) -> LineParser {
    LineParser::new(Bytes::copy_from_slice(text.as_ref()), precision, ARRIVAL_NS, is_table_name)
}

/// Formats each row as `line table time name:type=value…`, without its nulls.
fn format_rows(part: &Part) -> Vec<String> {
    let mut formatted = Vec::new();
    for TableRows { table, rows, lines } in &part.tables {
        for (row, line) in lines.iter().enumerate() {
            let time = rows.column(0).as_primitive::<TimestampNanosecondType>().value(row);
            let mut text = format!("{line} {table} {time}");
            for (field, array) in rows.schema_ref().fields().iter().zip(rows.columns()).skip(1) {
                let kind = match field.data_type() {
                    DataType::Dictionary(..) => "tag".to_owned(),
                    other => other.to_string(),
                };
                if array.is_valid(row) {
                    write!(text, " {}:{kind}={}", field.name(), array_value_to_string(array, row).unwrap()).unwrap();
                }
            }
            formatted.push(text);
        }
    }
    formatted
}

/// Returns the rows and the numbers of the rejected lines.
fn parse(text: impl AsRef<[u8]>) -> (Vec<String>, Vec<u32>) {
    let mut parser = parser(text, Precision::NANOSECOND);
    let rows = format_rows(&parser.next_part(PART_BYTES_MAX));
    assert!(parser.is_finished());
    (rows, parser.rejected.listed.into_keys().collect())
}

/// The expected values are those that InfluxDB 1.6.7 stores.
#[test]
fn reads_values_and_escapes_as_influxdb_does() {
    for (line, expected) in [
        (r"a,t=x\ y\,z\=w v=1 1", r"t:tag=x y,z=w v:Float64=1.0"),
        (r"a,t=x\\y v=1 1", r"t:tag=x\\y v:Float64=1.0"),
        (r"a,t=x\\\ y v=1 1", r"t:tag=x\\ y v:Float64=1.0"),
        (r#"a,t=x\"\n v=1 1"#, r#"t:tag=x\"\n v:Float64=1.0"#),
        (r#"a,t="x" "v"=1 1"#, r#"t:tag="x" "v":Float64=1.0"#),
        (r#"a k\ \,\=\"\\x=1 1"#, r#"k ,="\\x:Float64=1.0"#),
        (r#"a v="a\"b\\c\nd\,e f=" 1"#, r#"v:Utf8=a"b\c\nd\,e f="#),
        (r#"a v="a\\",w="" 1"#, r"v:Utf8=a\ w:Utf8="),
        ("a v=\"x\ny\" 1", "v:Utf8=x\ny"),
        ("a v=.5,w=5.,x=1e+21,y=-1E-07 1", "v:Float64=0.5 w:Float64=5.0 x:Float64=1e21 y:Float64=-1e-7"),
        ("a v=007i,w=-9223372036854775808i 1", "v:Int64=7 w:Int64=-9223372036854775808"),
        ("a v=t,w=TRUE,x=F,y=False 1", "v:Boolean=true w:Boolean=true x:Boolean=false y:Boolean=false"),
        ("a v=1,v=2 1", "v:Float64=2.0"),
        ("a time=1,v=2 1", "v:Float64=2.0"),
        (" \ta   v=1   1  ", "v:Float64=1.0"),
    ] {
        assert_eq!(parse(line), (vec![format!("1 a 1 {expected}")], vec![]), "{line}");
    }
}

#[test]
fn accepts_unsigned_integers_and_crlf() {
    let (rows, rejected) = parse("# comment\r\n\r\na v=18446744073709551615u -1\r\na s=\"x\"\r\n");
    assert_eq!(rows, ["3 a -1 v:UInt64=18446744073709551615".to_owned(), format!("4 a {ARRIVAL_NS} s:Utf8=x")]);
    assert!(rejected.is_empty());
}

#[test]
fn rejects_only_the_invalid_line() {
    let values = "nan NaN inf -inf 1e400 1e +1 1.5i 9223372036854775808i -1u tRUE 1597453200t \"x \"x\"y i -";
    let values = values.split(' ').map(|value| format!("a v={value} 1").into_bytes());
    let lines = "a|a,site=b  1|,t=1 v=1|a,t= v=1|a,=1 v=1|a,t v=1|a,t=a=b v=1|a,t=1,t=2 v=1|a,time=1 v=1|a time=1|\
                 a v=|a =1|a v=1,|a v=1, 1|a v=1 1 2|a v=1 1.5|a v=1 +1|a,t=x\\\\ v=1 1|a,_measurement=A v=1|a\\|\
                 a,_database=x v=1|a _retention_policy=1|a,t::tag=x v=1|a v::field=1";
    for line in values.chain(lines.split('|').map(Vec::from)).chain([b"a,t=\xff v=1".to_vec()]) {
        let (rows, rejected) = parse([b"a w=1i 1\n", &line[..], b"\na w=3i 3"].concat());
        let line = String::from_utf8_lossy(&line);
        assert_eq!(rows, ["1 a 1 w:Int64=1", "3 a 3 w:Int64=3"], "{line}");
        assert_eq!(rejected, [2], "{line}");
    }
}

#[test]
fn lines_within_a_string_are_counted_but_never_become_rows() {
    for start in ["a v=nan,", "a,t= ", "a,t=x y "] {
        let (rows, rejected) = parse(format!("{start}s=\"x\nb v=1 1\n\" 1\nc v=4i 4\nd"));
        assert_eq!((rows, rejected), (vec!["4 c 4 v:Int64=4".to_owned()], vec![1, 5]), "{start}");
    }
}

#[test]
fn orders_columns_and_separates_types() {
    let mut parser =
        parser("A v=1 1\nb v=1 2\na,y=1 v=2i 3\na,z=1,z=2 u=1\na,x=2,y=3 v=3,x=t 5", Precision::NANOSECOND);
    let part = parser.next_part(PART_BYTES_MAX);
    let names: Vec<_> = part.tables[0].rows.schema_ref().fields().iter().map(|field| field.name().as_str()).collect();
    assert_eq!(names, ["time", "y", "x", "_measurement", "v", "v", "x"]);
    let expected = [
        "1 a 1 _measurement:tag=A v:Float64=1.0",
        "3 a 3 y:tag=1 v:Int64=2",
        "5 a 5 y:tag=3 x:tag=2 v:Float64=3.0 x:Boolean=true",
        "2 b 2 v:Float64=1.0",
    ];
    assert_eq!(format_rows(&part), expected);
}

#[test]
fn maps_measurements_to_tables() {
    let table = |measurement: &str| table_names::table_name(measurement, is_table_name);
    for (measurement, expected) in [
        ("a__b_", "a__b_"),
        ("\u{3bc}g/m³", "ug_m3"),
        ("\u{b5}g/m³", "ug_m3"),
        ("%", "percent"),
        ("°C", "deg_c"),
        ("pm2.5", "pm2_5"),
        ("CO₂", "co2"),
        ("Température extérieure", "temperature_exterieure"),
        ("select", "m_select"),
        ("1wire", "m_1wire"),
        ("温度", "m_afe27b3b"),
    ] {
        assert_eq!(table(measurement), expected);
    }
    let long = "9".repeat(70);
    let mut tables = ["温度", "湿度", "$", "?", &long, &long[1..]].map(table);
    tables.sort();
    assert!(tables.iter().all(|name| is_table_name(name)) && tables.is_sorted_by(|a, b| a < b), "{tables:?}");
    assert_eq!(parse(r#"e\ f\,g\=h\"i v=1i 1"#).0, [r#"1 e_f_g_h_i 1 _measurement:tag=e f,g=h"i v:Int64=1"#]);
}

#[test]
fn database_and_retention_policy_become_the_last_tags() {
    for (database, policy, expected) in [
        ("", "autogen", ""),
        ("home", "", " _database:tag=home"),
        ("home/autogen", "", " _database:tag=home"),
        ("home", "daily", " _retention_policy:tag=daily _database:tag=home"),
        ("home/daily", "", " _retention_policy:tag=daily _database:tag=home"),
    ] {
        let mut parser = parser("a v=1i 1", Precision::NANOSECOND);
        parser.source = Source::new(database.to_owned(), policy.to_owned()).unwrap();
        assert_eq!(format_rows(&parser.next_part(PART_BYTES_MAX)), [format!("1 a 1 v:Int64=1{expected}")]);
    }
    assert!(Source::new("x".repeat(255), "y".repeat(255)).is_ok());
    assert!(Source::new("x".repeat(256), String::new()).is_err());
}

#[test]
fn applies_the_precision() {
    let times = |precision: &str, timestamp: &str| {
        let part = parser(format!("a v=1 {timestamp}\na v=1"), precision.parse().unwrap()).next_part(PART_BYTES_MAX);
        part.tables[0].rows.column(0).as_primitive::<TimestampNanosecondType>().values().to_vec()
    };
    assert_eq!(times("n", "2"), [2, ARRIVAL_NS]);
    assert_eq!(times("us", "2"), [2000, 1_597_453_261_123_456_000]);
    assert_eq!(times("millisecond", "-2"), [-2_000_000, 1_597_453_261_123_000_000]);
    assert_eq!(times("m", "2"), [120_000_000_000, 1_597_453_260_000_000_000]);
    assert_eq!(times("h", "2"), [7_200_000_000_000, 1_597_453_200_000_000_000]);
    assert_eq!(times("s", "9223372036"), [9_223_372_036_000_000_000, 1_597_453_261_000_000_000]);
    assert_eq!(times("s", "9223372037"), [1_597_453_261_000_000_000], "the first line is rejected");
    for zeros in ["", "000", "000000", "000000000"] {
        assert_eq!(times("auto", &format!("1597453200{zeros}")), [1_597_453_200_000_000_000, ARRIVAL_NS]);
    }
}

#[test]
fn notices_times_in_january_1970() {
    let mut parser = parser("a v=1\nb v=1 1597453200000000000\nc v=1 1597453200000000", Precision::NANOSECOND);
    parser.next_part(PART_BYTES_MAX);
    assert_eq!(parser.table_with_early_time.as_deref(), Some("c"));
}

#[test]
fn enforces_each_limit_exactly() {
    let long_line = |bytes: usize| format!("a v=\"{}\"\n", "x".repeat(bytes - 6));
    assert_eq!(parse(long_line(LINE_BYTES_MAX) + &long_line(LINE_BYTES_MAX + 1)).1, [2]);
    let wide_line = |count: usize| format!("a{} v=1\n", (1..count).map(|tag| format!(",t{tag}=1")).collect::<String>());
    assert_eq!(parse(wide_line(COLUMNS_MAX - 1) + &wide_line(COLUMNS_MAX)).1, [2]);
    let measurements: String = (0..=MEASUREMENTS_MAX).chain([0]).map(|number| format!("m{number} v=1\n")).collect();
    assert_eq!(parse(measurements).1, [MEASUREMENTS_MAX as u32 + 1]);

    let mut rejected = RejectedLines::default();
    (2..=101).chain([102, 1]).for_each(|line| rejected.add(line, "invalid"));
    assert_eq!(rejected.count, 102);
    assert!(rejected.listed.into_keys().eq(1..=LISTED_LINES_MAX as u32));
}

#[test]
fn sparse_text_is_cut_into_small_parts() {
    let dense = "a v=1\n".repeat(100_000);
    let sparse: String = (0..5000).map(|number| format!("a v{number}=1\n")).collect();
    let mut parser = parser(dense + &sparse, Precision::NANOSECOND);
    let mut lines = Vec::new();
    while !parser.is_finished() {
        for table in parser.next_part(PART_BYTES_MAX).tables {
            assert!(table.rows.num_rows() * table.rows.num_columns() <= 500_000);
            assert!(table.rows.get_array_memory_size() <= 2 * PART_BYTES_MAX);
            lines.extend(table.lines);
        }
    }
    assert!(lines.into_iter().eq(1..=105_000));
}

#[test]
fn result_does_not_depend_on_the_size_of_parts() {
    let pieces = ["a v=1", "B,t=é s=\"", "\n", "\n", "\"", ",", "=", " ", "\\", "1", "w=2i", "#", "\r", "é", ",u=3"];
    let mut row_count = 0;
    for seed in 0..2000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let text: String = (0..40).map(|_| pieces[random.usize(..pieces.len())]).collect();
        let mut parser = parser(&text, Precision::NANOSECOND);
        let mut rows = Vec::new();
        while !parser.is_finished() {
            rows.extend(format_rows(&parser.next_part(random.usize(..2000))));
        }
        // The order of the columns depends on the other lines of a part.
        let normalize = |rows: Vec<String>| {
            let mut words: Vec<String> = rows.iter().flat_map(|row| row.split(' ')).map(str::to_owned).collect();
            words.sort();
            words
        };
        let (expected_rows, expected_rejected) = parse(&text);
        row_count += rows.len();
        assert_eq!(normalize(rows), normalize(expected_rows), "seed {seed}");
        assert!(parser.rejected.listed.into_keys().eq(expected_rejected), "seed {seed}");
    }
    assert!(row_count > 100, "{row_count}");
}

#[test]
fn texts_that_are_parsed_together_keep_their_lines_and_arrival_times() {
    let together = |texts: [&'static str; 2], bytes_max| {
        let first = RequestText { text: texts[0].into(), arrival_ns: 7, confinement: Confinement::default() };
        let second = RequestText { text: texts[1].into(), arrival_ns: 8, confinement: Confinement::default() };
        parser("", Precision::NANOSECOND).parse_together(&[&first, &second], bytes_max)
    };
    let (part, requests) = together(["a,s=x v=1i", "b v=2i 5\na,s=x v=3i\n"], PART_BYTES_MAX).unwrap();
    assert_eq!(format_rows(&part), ["1 a 7 s:tag=x v:Int64=1", "3 a 8 s:tag=x v:Int64=3", "2 b 5 v:Int64=2"]);
    assert_eq!(requests[0], RequestLines { numbers: 1..2, has_timestamps: false });
    assert_eq!(requests[1], RequestLines { numbers: 2..5, has_timestamps: true });
    assert!(together(["a v=\"x", "a v=\" 5"], PART_BYTES_MAX).is_none(), "a string must end within its text");
    assert!(together(["a v=1i", "b v=1i"], 1000).is_none());
}

#[test]
fn texts_that_are_parsed_together_keep_their_confinements() {
    let confined = |text: &'static str, site: &str| RequestText {
        text: text.into(),
        arrival_ns: 7,
        confinement: Confinement { site: Some(("s", site.to_owned())), ..Confinement::default() },
    };
    let together = |texts: &[&RequestText]| parser("", Precision::NANOSECOND).parse_together(texts, PART_BYTES_MAX);
    let first = confined("a v=1i 5", "x");
    let (part, requests) = together(&[&first, &confined("a v=2i", "y")]).unwrap();
    assert_eq!(format_rows(&part), ["1 a 5 s:tag=x v:Int64=1", "2 a 7 s:tag=y v:Int64=2"]);
    assert!(!requests[1].has_timestamps);
    assert!(together(&[&first, &confined("a,s=x v=2i", "y")]).is_none());

    let mut home = confined("a value=1", "z");
    home.confinement.home_assistant_table = Some("home".to_owned());
    let (part, _) = together(&[&first, &home, &first]).unwrap();
    let tables = Vec::from_iter(part.tables.iter().map(|rows| (rows.table.as_str(), rows.lines.len())));
    assert_eq!(tables, [("a", 2), ("home", 1)]);
}
