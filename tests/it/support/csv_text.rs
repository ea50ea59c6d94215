//! The oracle for process tests: reads rows from CSV text, and shares no code with the program.
//!
//! A row in *normal form* has thirteen cells, with floats in one canonical format, -999 replaced by an empty cell in
//! the four measured columns, and timestamps with seconds. A dataset row and a result row are equal exactly if their
//! normal forms are.

use std::fs;
use std::path::{Path, PathBuf};

/// The header of a result that has all columns.
pub const HEADER: &str = "latitude,longitude,utc,parameter,concentration,unit,raw_concentration,aqi,category,site_name,\
                          agency,aqs_id,full_aqs_id";
pub const COLUMN_COUNT: usize = 13;

pub const UTC: usize = 2;
pub const PARAMETER: usize = 3;
pub const CONCENTRATION: usize = 4;
pub const FULL_AQS_ID: usize = 12;

/// The indexes of latitude, longitude, concentration and raw_concentration.
const FLOAT_COLUMNS: [usize; 4] = [0, 1, CONCENTRATION, 6];
const MEASURED_FLOAT_COLUMNS: [usize; 2] = [CONCENTRATION, 6];
/// The indexes of aqi and category.
const MEASURED_INTEGER_COLUMNS: [usize; 2] = [7, 8];

/// Splits one CSV line into cells.
pub fn cells(line: &str) -> Vec<String> {
    let line = line.trim_end_matches(['\r', '\n']);
    let bytes = line.as_bytes();
    let mut cells = Vec::with_capacity(COLUMN_COUNT);
    let mut start = 0;
    let mut quotes = 0;
    // This reads gigabytes of real data in an unoptimised build, in which each step of an iterator is a call.
    let mut index = 0;
    while index < bytes.len() {
        if bytes[index] == b'"' {
            quotes += 1;
        } else if bytes[index] == b',' && quotes % 2 == 0 {
            cells.push(unquote(&line[start..index], quotes));
            start = index + 1;
            quotes = 0;
        }
        index += 1;
    }
    assert!(quotes % 2 == 0, "the line ends inside quotes: {line}");
    cells.push(unquote(&line[start..], quotes));
    cells
}

/// Returns the value of a cell that contains `quotes` quotation marks.
fn unquote(cell: &str, quotes: usize) -> String {
    match (quotes, cell.as_bytes()) {
        (0, _) => cell.to_owned(),
        (2, [b'"', .., b'"']) => cell[1..cell.len() - 1].to_owned(),
        (_, [b'"', .., b'"']) => cell[1..cell.len() - 1].replace("\"\"", "\""),
        _ => panic!("a cell with quotation marks is not quoted: {cell}"),
    }
}

/// Converts the cells of a result row to normal form.
pub fn normalize(mut cells: Vec<String>) -> Vec<String> {
    assert_eq!(cells.len(), COLUMN_COUNT, "{cells:?}");
    for column in FLOAT_COLUMNS {
        if !cells[column].is_empty() {
            cells[column] = format!("{:?}", parse_number(&cells[column]));
        }
    }
    cells
}

/// Converts the cells of a dataset row to normal form.
fn normalize_dataset_row(mut cells: Vec<String>) -> Vec<String> {
    assert_eq!(cells.len(), COLUMN_COUNT, "{cells:?}");
    for column in MEASURED_FLOAT_COLUMNS.into_iter().chain(MEASURED_INTEGER_COLUMNS) {
        if parse_number(&cells[column]) == -999.0 {
            cells[column].clear();
        }
    }
    cells[UTC].push_str(":00Z");
    normalize(cells)
}

/// Parses a number, mapping -0.0 to 0.0.
fn parse_number(cell: &str) -> f64 {
    cell.parse::<f64>().unwrap_or_else(|_| panic!("{cell:?} is not a number")) + 0.0
}

/// Returns the concentration of a row in normal form.
pub fn concentration(row: &[String]) -> Option<f64> {
    (!row[CONCENTRATION].is_empty()).then(|| parse_number(&row[CONCENTRATION]))
}

/// Returns the concentration in tenths, which is exact because concentrations have one decimal place.
pub fn tenths(row: &[String]) -> i64 {
    concentration(row).map_or(0, |value| (value * 10.0).round() as i64)
}

/// Returns the names of a dataset's day directories in ascending order.
pub fn days(root: &Path) -> Vec<String> {
    let names = sorted_paths(&root.join("data")).into_iter();
    names
        .map(|path| {
            path.file_name()
                .expect("a directory entry has a name")
                .to_str()
                .expect("the name is valid UTF-8")
                .to_owned()
        })
        .collect()
}

/// Returns all rows of a day in normal form.
pub fn rows_of_day(root: &Path, day: &str) -> Vec<Vec<String>> {
    let files = sorted_paths(&root.join("data").join(day)).into_iter();
    files
        .flat_map(|file| {
            fs::read_to_string(file).unwrap().lines().map(cells).map(normalize_dataset_row).collect::<Vec<_>>()
        })
        .collect()
}

/// Returns the dataset rows that match `predicate`, normalized, joined and sorted.
pub fn select(root: &Path, predicate: impl Fn(&[String]) -> bool) -> Vec<String> {
    let mut rows = Vec::new();
    for day in days(root) {
        rows.extend(rows_of_day(root, &day).into_iter().filter(|row| predicate(row)).map(join_row));
    }
    rows.sort_unstable();
    rows
}

/// Parses a CSV result that has all columns. Returns its rows normalized, joined and sorted.
pub fn parse_result(text: &str) -> Vec<String> {
    let mut lines = text.lines();
    assert_eq!(lines.next(), Some(HEADER));
    normalize_and_sort(lines.map(cells))
}

/// Normalizes, joins and sorts rows.
pub fn normalize_and_sort(rows: impl Iterator<Item = Vec<String>>) -> Vec<String> {
    let mut rows: Vec<String> = rows.map(normalize).map(join_row).collect();
    rows.sort_unstable();
    rows
}

/// Joins a row into one string with the ASCII unit separator (U+001F), which occurs in no cell.
pub fn join_row(row: Vec<String>) -> String {
    row.join("\u{1f}")
}

/// Compares two sorted multisets without printing hundreds of thousands of rows.
#[track_caller]
pub fn assert_same(actual: &[String], expected: &[String], label: &str) {
    let mismatch = actual.iter().zip(expected).position(|(actual, expected)| actual != expected);
    let first_difference = mismatch.or((actual.len() != expected.len()).then(|| actual.len().min(expected.len())));
    if let Some(index) = first_difference {
        let actual_row = actual.get(index);
        let expected_row = expected.get(index);
        panic!(
            "{label}: got {} rows, expected {}; first difference: got {actual_row:?}, expected {expected_row:?}",
            actual.len(),
            expected.len()
        );
    }
}

fn sorted_paths(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}
