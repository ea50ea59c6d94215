//! Computes expected results directly from a dataset's CSV files. It has its own CSV parser, comparisons and sums, and
//! shares no code with the system under test.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::OnceLock;

use crate::support::csv_text::cells;

pub const COLUMNS: [&str; 13] = [
    "latitude",
    "longitude",
    "utc",
    "parameter",
    "concentration",
    "unit",
    "raw_concentration",
    "aqi",
    "category",
    "site_name",
    "agency",
    "aqs_id",
    "full_aqs_id",
];

/// The numeric columns. In those also listed in `MEASURED_COLUMNS`, -999 marks a missing value.
const NUMERIC_COLUMNS: [&str; 6] = ["latitude", "longitude", "concentration", "raw_concentration", "aqi", "category"];
const MEASURED_COLUMNS: [&str; 4] = ["concentration", "raw_concentration", "aqi", "category"];

/// One CSV record.
#[derive(Debug, Clone)]
pub struct Row {
    /// The date of the record's directory, as `YYYY-MM-DD`.
    pub date: String,
    line: String,
    /// Parsed on first use, because most tests only count the rows.
    fields: OnceLock<Vec<String>>,
}

impl Row {
    fn new(date: &str, line: &str) -> Row {
        Row { date: date.to_owned(), line: line.to_owned(), fields: OnceLock::new() }
    }

    pub fn text(&self, column: &str) -> &str {
        &self.fields.get_or_init(|| parse_record(&self.line))[column_index(column)]
    }

    /// Returns whether the row falls on 20 August 2020 in Los Angeles (UTC-7 on that date).
    pub fn is_on_local_day(&self) -> bool {
        ("2020-08-20T07:00".."2020-08-21T07:00").contains(&self.text("utc"))
    }

    /// Returns the number in a column, or `None` if the value is missing (-999).
    pub fn number(&self, column: &str) -> Option<f64> {
        let number: f64 = self.text(column).parse().expect("the generator writes numbers");
        (number != -999.0 || !MEASURED_COLUMNS.contains(&column)).then_some(number)
    }

    /// Formats the given columns canonically, for comparison with a result row.
    pub fn canonical(&self, columns: &[&str]) -> String {
        let formatted = columns.iter().map(|column| match NUMERIC_COLUMNS.contains(column) {
            true => self.number(column).map_or("null".to_owned(), |number| number.to_string()),
            false => self.text(column).to_owned(),
        });
        formatted.collect::<Vec<_>>().join("|")
    }
}

fn column_index(column: &str) -> usize {
    COLUMNS.iter().position(|name| *name == column).unwrap_or_else(|| panic!("no column {column}"))
}

/// A range query for the oracle: a conjunction of filters, and a projection.
#[derive(Debug, Clone, Default)]
pub struct OracleQuery {
    pub parameter: Option<&'static str>,
    pub min: Option<f64>,
    pub max: Option<f64>,
    /// An inclusive range of `YYYY-MM-DD` dates.
    pub dates: Option<(&'static str, &'static str)>,
    /// Inclusive bounds: south, west, north, east. The box crosses the antimeridian if west is greater than east.
    pub bbox: Option<[f64; 4]>,
    /// The columns to return; all columns if empty.
    pub columns: &'static [&'static str],
}

impl OracleQuery {
    fn matches(&self, row: &Row) -> bool {
        self.parameter.is_none_or(|parameter| parameter.eq_ignore_ascii_case(row.text("parameter")))
            && self.min.is_none_or(|min| row.number("concentration").is_some_and(|value| value >= min))
            && self.max.is_none_or(|max| row.number("concentration").is_some_and(|value| value <= max))
            && self.dates.is_none_or(|(from, to)| (from..=to).contains(&row.date.as_str()))
            && self.bbox.is_none_or(|[south, west, north, east]| {
                let lat_lon = [row.number("latitude"), row.number("longitude")]
                    .map(|degrees| degrees.expect("coordinates are never missing"));
                let is_east_of_west = lat_lon[1] >= west;
                let is_west_of_east = lat_lon[1] <= east;
                let is_between = match west <= east {
                    true => is_east_of_west && is_west_of_east,
                    false => is_east_of_west || is_west_of_east,
                };
                (south..=north).contains(&lat_lon[0]) && is_between
            })
    }

    pub fn columns(&self) -> &'static [&'static str] {
        if self.columns.is_empty() { &COLUMNS } else { self.columns }
    }
}

/// All rows of a dataset.
pub struct Oracle {
    pub rows: Vec<Row>,
}

impl Oracle {
    /// Reads every `root/data/YYYYMMDD/*.csv`.
    pub fn read(root: &Path) -> Oracle {
        let mut rows = Vec::new();
        for day in fs::read_dir(root.join("data")).expect("the dataset has a data directory") {
            let day = day.expect("the directory entry is readable").path();
            let name = day.file_name().expect("a valid name").to_string_lossy();
            let date = format!("{}-{}-{}", &name[..4], &name[4..6], &name[6..]);
            for file in fs::read_dir(&day).expect("the day's directory is readable") {
                let text =
                    fs::read_to_string(file.expect("the directory entry is readable").path()).expect("valid UTF-8");
                rows.extend(text.lines().map(|line| Row::new(&date, line)));
            }
        }
        Oracle { rows }
    }

    pub fn matching(&self, query: &OracleQuery) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(move |row| query.matches(row))
    }

    /// Returns the expected result as a sorted multiset with one string per row.
    pub fn expected_rows(&self, query: &OracleQuery) -> Vec<String> {
        let columns = query.columns();
        let mut rows: Vec<String> = self.matching(query).map(|row| row.canonical(columns)).collect();
        rows.sort();
        rows
    }

    /// Groups the rows by a string column and reduces each group to one value.
    pub fn group_by<T>(&self, column: &str, reduce: impl Fn(&[&Row]) -> T) -> BTreeMap<String, T> {
        let mut groups: BTreeMap<String, Vec<&Row>> = BTreeMap::new();
        for row in &self.rows {
            groups.entry(row.text(column).to_owned()).or_default().push(row);
        }
        groups.into_iter().map(|(key, rows)| (key, reduce(&rows))).collect()
    }
}

/// Parses a CSV record with quoted or unquoted fields.
fn parse_record(line: &str) -> Vec<String> {
    let fields = cells(line);
    assert_eq!(fields.len(), COLUMNS.len(), "{line}");
    fields
}

#[test]
fn oracle_parses_quoted_fields() {
    let line =
        |name: &str| format!("\"1.50\",\"-2.0\",\"t\",\"CO\",\"-999.0\",\"u\",\"-3.5\",\"-999\",\"1\",{name},b,c,d\n");
    for (text, name) in [("\"a, b\"", "a, b"), ("\"say \"\"x\"\" \"", "say \"x\" "), ("plain", "plain"), ("\"\"", "")] {
        let row = Row::new("2020-08-10", &line(text));
        assert_eq!(row.text("site_name"), name);
        let numbers = row.canonical(&["latitude", "longitude", "concentration", "raw_concentration", "aqi"]);
        assert_eq!(numbers, "1.5|-2|null|-3.5|null");
    }
}
