//! Checks that the fast and slow paths agree, on repetitive input and on mutations of it.

use arrow::array::RecordBatch;
use fastrand::Rng;

use crate::airnow::day_files::{push_record, read_records};
use crate::airnow::records::{RawRecord, Records};
use crate::airnow::row::{DayRows, FilePass, NotAccepted};
use crate::airnow::sorted::sorted_batch;

type Rejected = Vec<(u64, Vec<u8>, NotAccepted)>;

fn empty_day() -> DayRows {
    DayRows::new("20200810".parse().unwrap(), 0)
}

/// Pairs each file with its hour, starting at 0.
fn with_passes(files: &[Vec<u8>]) -> impl Iterator<Item = (&Vec<u8>, FilePass)> {
    files.iter().zip(0..).map(|(file, file_index)| (file, FilePass { file_index, hour: Some(file_index.into()) }))
}

fn parse_with_fast_path(files: &[Vec<u8>]) -> (RecordBatch, Rejected) {
    let mut rows = empty_day();
    let mut rejected = Vec::new();
    for (file, pass) in with_passes(files) {
        rows.begin_file(pass);
        let on_skipped = |record: &RawRecord, cause| rejected.push((record.line, record.text.to_vec(), cause));
        read_records(&mut Records::new(file, 0, true), &mut rows, on_skipped);
    }
    (sorted_batch(&rows), rejected)
}

fn parse_with_slow_path(files: &[Vec<u8>]) -> (RecordBatch, Rejected) {
    let mut rows = empty_day();
    let mut rejected = Vec::new();
    for (file, pass) in with_passes(files) {
        rows.begin_file(pass);
        for record in Records::new(file, 0, true) {
            if let Err(cause) = push_record(&mut rows, &record, &mut Vec::new()) {
                rejected.push((record.line, record.text.to_vec(), cause));
            }
        }
    }
    (sorted_batch(&rows), rejected)
}

fn check(files: &[Vec<u8>], context: &str) {
    assert_eq!(
        parse_with_fast_path(files),
        parse_with_slow_path(files),
        "{context}: {:?}",
        files.iter().map(|file| String::from_utf8_lossy(file))
    );
}

/// Returns the number of rows that take the fast path, and the total number of rows.
fn count_fast_path_rows(files: &[Vec<u8>]) -> (usize, usize) {
    let mut rows = empty_day();
    let mut fast = 0;
    let mut total = 0;
    for (file, pass) in with_passes(files) {
        rows.begin_file(pass);
        let mut records = Records::new(file, 0, true);
        while !records.rest().is_empty() {
            total += 1;
            if let Some(bytes) = rows.try_push_fast(records.rest(), records.next_line_number()) {
                fast += 1;
                records.skip_line(bytes);
            } else if let Some(record) = records.next() {
                let _ = push_record(&mut rows, &record, &mut Vec::new());
            }
        }
    }
    (fast, total)
}

fn random_measurement(random: &mut Rng) -> String {
    match random.u8(0..8) {
        0 => "-999".into(),
        1 => "-999.0".into(),
        2 => format!("-{}.{}", random.u8(0..20), random.u8(0..10)),
        3 => format!("{}", random.u32(0..200_000)),
        _ => format!("{}.{}", random.u16(0..300), random.u8(0..10)),
    }
}

/// Generates a few hourly files for a few sites, most of which appear in every file.
fn random_files(random: &mut Rng) -> Vec<Vec<u8>> {
    let parameters = [("PM2.5", "UG/M3"), ("OZONE", "PPB"), ("PM2.5\"", "UG/M3"), ("CO", "")];
    let names = ["Fort Bragg", "A, B", "Ä-Straße", "N/A", "\"x\"", ""];
    let escaped = |text: &str| text.replace('"', "\"\"");
    let series: Vec<[String; 2]> = (0..random.usize(1..8))
        .map(|site| {
            let (parameter, unit) = *random.choice(&parameters[..2 + 2 * usize::from(site == 3)]).unwrap();
            let name = escaped(names[random.usize(0..names.len() - 2 * usize::from(site != 3))]);
            let site = random.usize(0..site + 1);
            let head = format!("\"{site}.5\",\"-{}\"", random.choice(["124.2", "0", "0.0"]).unwrap());
            let tail = format!("\"{name}\",\"Agency \",\"{site}\",\"840{site}\"");
            [format!("{head}|\"{}\"|\"{unit}\"", escaped(parameter)), tail]
        })
        .collect();
    (0..random.usize(1..6))
        .map(|hour| {
            let mut file = String::new();
            for [front, tail] in &series {
                if random.u8(0..8) == 0 {
                    continue;
                }
                let [head, parameter, unit]: [&str; 3] =
                    front.split('|').collect::<Vec<_>>().try_into().expect("the prefix has three parts");
                let minute = if random.u8(0..16) == 0 { 30 } else { 0 };
                let is_edge_case = random.u8(0..16) == 0;
                let aqi = random
                    .choice(if is_edge_case { ["40000", "-40000", "3.0"] } else { ["12", "-999", "62"] })
                    .unwrap();
                let category =
                    random.choice(if is_edge_case { ["200", "1.5", "-128"] } else { ["1", "-999", "6"] }).unwrap();
                let value = random_measurement(random);
                let raw = random_measurement(random);
                file += &format!(
                    "{head},\"2020-08-10T0{hour}:{minute:02}\",{parameter},\"{value}\",{unit},\"{raw}\",\"{aqi}\",\
                     \"{category}\",{tail}\n"
                );
                if random.u8(0..16) == 0 {
                    let last = file.trim_end().rfind('\n').map_or(0, |end| end + 1);
                    file.extend_from_within(last..);
                }
            }
            file.into_bytes()
        })
        .collect()
}

fn seed() -> u64 {
    std::env::var("OVERLAY_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(4_121_957)
}

#[test]
fn fast_path_matches_slow_path() {
    let mut totals = (0, 0);
    for case in 0..3000 {
        let random = &mut Rng::with_seed(seed() + case);
        let files = random_files(random);
        check(&files, &format!("seed {}, case {case}", seed()));
        let (fast, total) = count_fast_path_rows(&files);
        totals = (totals.0 + fast, totals.1 + total);
    }
    assert!(totals.0 * 6 > totals.1, "only {} of {} rows took the fast path", totals.0, totals.1);
}

#[test]
fn both_paths_agree_on_mutated_input() {
    let fragments: [&[u8]; 22] = [
        b"\"",
        b"\"\"",
        b",",
        b"\",\"",
        b"\n",
        b"\r",
        b"\r\n",
        b"\0",
        b"\xff",
        "é".as_bytes(),
        b" ",
        b".",
        b"-",
        b"7",
        b"12345678",
        b"e",
        b"",
        b"",
        b"-999",
        b"\"\n",
        b"0",
        b"latitude",
    ];
    for case in 0..20_000 {
        let random = &mut Rng::with_seed(seed() + case);
        let mut files = random_files(random);
        for _ in 0..random.usize(1..4) {
            let file = random.choice(&mut files).unwrap();
            let at = random.usize(0..=file.len());
            let end = (at + random.usize(0..3)).min(file.len());
            file.splice(at..end, random.choice(&fragments).unwrap().iter().copied());
        }
        check(&files, &format!("seed {}, case {case}", seed()));
    }
}

#[test]
fn recognizes_rows_of_known_series() {
    let line = |hour: u8, site: u8| {
        format!(
            "\"4{site}.1\",\"-124.2\",\"2020-08-10T0{hour}:00\",\"PM2.5\",\"17.3\",\"UG/M3\",\"18.0\",\"62\",\"2\",\
             \"S\",\"A\",\"{site}\",\"840{site}\"\n"
        )
    };
    let file = |hour: u8, sites: &[u8]| sites.iter().map(|&site| line(hour, site)).collect::<String>().into_bytes();
    let check = |files: &[&[u8]], expected: usize| {
        let files: Vec<_> = files.iter().zip(0..).map(|(sites, hour)| file(hour, sites)).collect();
        assert_eq!(count_fast_path_rows(&files).0, expected, "{files:?}");
    };
    check(&[&[1, 2, 3]], 0);
    // The first row of a file takes the slow path, because it has a new timestamp.
    check(&[&[1, 2, 3], &[1, 2, 3]], 2);
    // A site is missing, new or in a different position.
    check(&[&[1, 2, 3], &[1, 3]], 1);
    check(&[&[1, 2, 3], &[1, 9, 2, 3]], 2);
    check(&[&[1, 2, 3], &[3, 2, 1]], 2);
}

#[test]
fn field_with_quote_is_not_used_as_template() {
    let line = |hour: u8, site: u8, name: &str| {
        format!(
            "\"4{site}.7\",\"-124.2\",\"2020-08-10T0{hour}:00\",\"PM2.5\",\"17.3\",\"UG/M3\",\"18.0\",\"62\",\"2\",\
             \"{name}\",\"A\",\"{site}\",\"840{site}\"\n"
        )
    };
    let first = line(0, 1, "y") + &line(0, 2, "the \"\"x\"\"");
    // The same name, but with unescaped quotes.
    let second = line(1, 1, "y") + &line(1, 2, "the \"x\"");
    let files = [first, second].map(String::into_bytes);
    check(&files, "quotes");
    assert_eq!(parse_with_fast_path(&files).1.len(), 1, "text after a closing quote");
}
