//! Finds the column that identifies the sites of a table, from a sample of its rows.
//!
//! A column has the sites if its values recur, and if it tells apart the rows of one time, determines the position, or
//! takes turns as sensors do that report at different seconds. Names only choose among such columns.

use std::collections::HashSet;

use arrow::array::RecordBatch;
use overlay_core::TableSchema;
use overlay_core::declaration::{ColumnKind, Declaration};
use overlay_core::quote::identifier;
use overlay_devices::vocabulary::{self, Role};
use overlay_output::format_cells;

use crate::model::layout::is_key;
use crate::sql_text::unix_seconds;

/// The greatest number of rows and of possible columns of sites in a sample.
const ROWS_MAX: u64 = 20_000;
const CANDIDATES_MAX: usize = 32;
/// The length of the periods that are sampled. They show which rows share a time, and which follow each other.
const PERIOD_S: u64 = 600;

/// The result of [`Sample::statement`], as text. If it is empty, only the key and the names of the columns decide.
#[derive(Debug, Default)]
pub struct Sample(pub Vec<Vec<String>>);

/// The sites of a table.
#[derive(Debug, PartialEq, Eq)]
pub enum Sites {
    /// Nothing shows that there are several. The column, if any, would identify those that are added.
    One(Option<String>),
    Several(String),
    /// Rows of one time have different positions, but no column identifies them.
    Unidentified,
}

/// The positions in a row of a sample. The candidates follow.
const TIME: usize = 0;
const POSITION: usize = 1;
const FIRST_CANDIDATE: usize = 2;

struct Candidate<'a> {
    name: &'a str,
    /// The number of its values, and that of the readings that it tells apart.
    sites: usize,
    readings: usize,
    has_positions: bool,
}

impl Sample {
    /// Returns the query of a sample of a table that has about `rows` rows, unless it has no time column.
    pub fn statement(table: &str, schema: &TableSchema, rows: u64) -> Option<String> {
        let time = &schema.columns[schema.time_column()?];
        let seconds = unix_seconds(time);
        // A thousandth of a degree is about 100 m, which hides most of the noise of a satellite receiver.
        let rounded = |name| format!("round(try_cast({} AS float8) * 1000)::text", identifier(name));
        let position = vocabulary::position(&names_of(schema)).map(|names| names.map(rounded).join(" || ' ' || "));
        let mut columns = vec![identifier(&time.name), position.unwrap_or("''".to_owned())];
        columns.extend(candidates(schema).into_iter().map(identifier));
        // An hour has six periods, so a step that shares no factor with six meets every hour of the day.
        let step = rows / ROWS_MAX * 6 + 1;
        let columns = columns.join(", ");
        let table = identifier(table);
        Some(format!("SELECT {columns} FROM {table} WHERE {seconds} / {PERIOD_S} % {step} = 0 LIMIT {ROWS_MAX}"))
    }

    /// Adds rows of the result.
    pub fn add(&mut self, batch: &RecordBatch) {
        self.0.extend(format_cells(batch).unwrap_or_default());
    }

    /// Finds the sites among the columns to which `declaration` gives no other meaning.
    pub(super) fn sites(&self, declaration: &Declaration, schema: &TableSchema) -> Sites {
        let names = candidates(schema);
        let index_of = |name: &str| Some(FIRST_CANDIDATE + names.iter().position(|other| *other == name)?);
        // The columns that tell apart the series of one site.
        let mut labels = Vec::from_iter(declaration.monitor.as_deref().and_then(index_of));
        for value in &declaration.values {
            let terms = [Some(&value.parameter), value.unit.as_ref()];
            labels.extend(terms.into_iter().filter_map(|term| index_of(term?.column()?)));
        }
        let mut rows = Vec::from_iter(self.0.iter().map(Vec::as_slice));
        rows.sort_by_cached_key(|&row| (cells(row, &labels, &[]), row));
        let placed = Vec::from_iter(rows.iter().copied().filter(|row| !row[POSITION].is_empty()));
        let series = distinct(&rows, &labels, &[]);
        let readings = distinct(&rows, &labels, &[TIME]);
        let positions = distinct(&placed, &[], &[POSITION]);

        let mut several = Vec::new();
        let mut possible = Vec::new();
        for (index, &name) in (FIRST_CANDIDATE..).zip(&names) {
            if labels.contains(&index) || declaration.values.iter().any(|value| value.column == name) {
                continue;
            }
            let sites = distinct(&rows, &[], &[index]);
            let placed_sites = distinct(&placed, &[], &[index]);
            // Some sites may have moved, and some may share a position.
            let has_positions = positions > 1
                && 2 * distinct(&placed, &[], &[POSITION, index]) < 3 * placed_sites
                && placed_sites < 2 * positions;
            let candidate =
                Candidate { name, sites, readings: distinct(&rows, &labels, &[TIME, index]), has_positions };
            let is_listed = Role::Site.rank(name).is_some();
            // Integers may be measurements, which tell rows apart by chance, but need many more values for it.
            let is_label = is_listed || is_id(name) || ColumnKind::Text.check(schema, name).is_ok();
            let rows_per_time = candidate.readings as f64 / readings as f64;
            let separates = rows_per_time > 1.05 && (is_label || (sites as f64) < rows_per_time.powi(2));
            let turns = rows.array_windows().filter(|[a, b]| a[index] != b[index]).count();
            // Sensors with different periods do not alternate strictly, but a state lasts for several rows.
            let takes_turns = is_label && 2 * turns > rows.len();
            let recurs = 2 * sites <= rows.len();
            let varies = distinct(&rows, &labels, &[index]) > series;
            let has_evidence = varies && (separates || has_positions || takes_turns);
            let is_keyed = is_key(schema, name) && (varies || rows.is_empty() || (is_listed && sites == 1));
            if is_keyed || (has_evidence && recurs) || (separates && is_listed) {
                several.push(candidate);
            } else if (is_listed && (recurs || sites <= 1 || !name.eq_ignore_ascii_case("id")))
                || (is_id(name) && sites == 1)
            {
                possible.push(name);
            }
        }

        // A city tells some rows apart too, and a row number all of them.
        let recurring = several.iter().filter(|candidate| 2 * candidate.sites <= rows.len());
        let most = recurring.map(|candidate| candidate.readings).max().unwrap_or(0);
        let best = several.iter().min_by_key(|candidate| {
            let is_complete = candidate.has_positions || 10 * candidate.readings >= 9 * most;
            let Candidate { name, sites, has_positions, .. } = **candidate;
            // A county or a model may also determine the position.
            let is_identifier = Role::Site.rank(name).is_some() || is_id(name);
            (2 * sites > rows.len(), !is_complete, !is_identifier, !has_positions, sites <= 1, name_rank(name), sites)
        });
        match best {
            Some(best) => Sites::Several(best.name.to_owned()),
            None if 10 * distinct(&placed, &labels, &[TIME, POSITION]) > 11 * distinct(&placed, &labels, &[TIME]) => {
                Sites::Unidentified
            }
            None => Sites::One(possible.into_iter().min_by_key(|name| name_rank(name)).map(str::to_owned)),
        }
    }
}

/// Returns the names of the columns of a table.
pub fn names_of(schema: &TableSchema) -> Vec<&str> {
    schema.columns.iter().map(|column| column.name.as_str()).collect()
}

/// Returns the columns that could have IDs. If there are too many, those with the best names remain.
fn candidates(schema: &TableSchema) -> Vec<&str> {
    let mut names = names_of(schema);
    let quantities = vocabulary::quantities(&names);
    names.retain(|name| {
        let is_other = quantities.iter().any(|it| it.name == *name) || Role::Clock.rank(name).is_some();
        !is_other && ColumnKind::Id.check(schema, name).is_ok()
    });
    names.sort_by_key(|name| (!is_key(schema, name), name_rank(name)));
    names.truncate(CANDIDATES_MAX);
    names
}

/// Orders names from the best to the worst. The names of sites come last, because they change and repeat.
fn name_rank(name: &str) -> (bool, usize, bool) {
    (Role::SiteName.rank(name).is_some(), Role::Site.rank(name).unwrap_or(usize::MAX), !is_id(name))
}

fn is_id(name: &str) -> bool {
    name.rsplit(['_', ' ']).next().is_some_and(|word| word.eq_ignore_ascii_case("id"))
}

/// Counts the combinations of values that the `labels` and the `further` columns have.
fn distinct(rows: &[&[String]], labels: &[usize], further: &[usize]) -> usize {
    HashSet::<_>::from_iter(rows.iter().map(|row| cells(row, labels, further))).len()
}

fn cells<'a>(row: &'a [String], labels: &[usize], further: &[usize]) -> Vec<&'a String> {
    labels.iter().chain(further).map(|column| &row[*column]).collect()
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::{DataType, TimeUnit};
    use overlay_core::table::{ColumnDef, ColumnRole, Granularity, TableDefinition};

    use super::*;

    /// Finds the sites of 120 rows. `row` returns the time, the position and the `columns`, of which those that start with
    /// `n_` are integers. A column `parameter` is declared as such.
    fn sites(columns: &str, row: impl Fn(usize) -> String) -> Sites {
        let time = ColumnDef::new("time", DataType::Timestamp(TimeUnit::Second, None), ColumnRole::Time);
        let mut definition =
            TableDefinition { columns: vec![time], granularity: Some(Granularity::Day), ..Default::default() };
        let names = Vec::from_iter(columns.split(' '));
        for name in &names {
            let data_type = if name.starts_with("n_") { DataType::Int64 } else { DataType::Utf8 };
            definition.columns.push(ColumnDef::new(*name, data_type, ColumnRole::Field));
        }
        let schema = TableSchema::new(definition).unwrap();
        let mut sample = Sample::default();
        for text in (0..120).map(row) {
            let given = Vec::from_iter(text.split(','));
            let cell = |name| given[FIRST_CANDIDATE + names.iter().position(|other| *other == name).unwrap()];
            let cells = [given[TIME], given[POSITION]].into_iter().chain(candidates(&schema).into_iter().map(cell));
            sample.0.push(cells.map(str::to_owned).collect());
        }
        let json = r#"{"site": {"constant": "t"}, "is_end_stamped": false,
            "values": [{"column": "value", "parameter": {"column": "parameter"}}]}"#;
        sample.sites(&Declaration::from_json(json).unwrap(), &schema)
    }

    fn several(column: &str) -> Sites {
        Sites::Several(column.to_owned())
    }

    #[test]
    fn finds_the_column_by_shared_times_positions_or_turns() {
        assert_eq!(sites("n_dust n_box", |i| format!("{:03},,{},{}", i / 4, i * 7 % 31, i % 4)), several("n_box"));
        assert_eq!(sites("n_box", |i| format!("{i:03},{0},{0}", i / 40)), several("n_box"));
        assert_eq!(sites("state box", |i| format!("{i:03},,{},{}", i / 50, i % 3)), several("box"));
        assert_eq!(sites("box", |i| format!("{i:03},,{}", [0, 0, 1, 0, 0, 2][i % 6])), several("box"));
    }

    #[test]
    fn a_usual_name_does_not_outweigh_the_rows() {
        let row = |i| format!("{:03},,{i},{},NL,{}", i / 6, i % 6 / 3, i % 6);
        assert_eq!(sites("id location site box", row), several("box"));
        // Two instruments at each position.
        let row = |i| format!("{:03},{1},{2},{1},{1}", i / 6, i % 6 / 2, i % 6);
        assert_eq!(sites("sensor name station", row), several("station"));
        let row = |i| format!("{:03},{1},{2},{1}", i / 6, i % 6 / 3, i % 6);
        assert_eq!(sites("station county", row), several("station"));
    }

    #[test]
    fn one_site_stays_one() {
        assert_eq!(sites("id weather n_dust", |i| format!("{i:03},1,{i},{},{}", i / 7 % 3, i % 9)), Sites::One(None));
        // Times that are cut to the minute, a vehicle, and a long table.
        assert_eq!(sites("n_dust", |i| format!("{:03},,{}", i / 2, i % 17)), Sites::One(None));
        assert_eq!(sites("trip", |i| format!("{i:03},{i},{}", i / 30)), Sites::One(None));
        assert_eq!(sites("parameter method", |i| format!("{:03},,{1},{1}", i / 3, i % 3)), Sites::One(None));
        assert_eq!(sites("kit_id", |i| format!("{i:03},,7")), Sites::One(Some("kit_id".to_owned())));
    }

    #[test]
    fn positions_without_ids_are_not_one_site() {
        assert_eq!(sites("state", |i| format!("{:03},{},ok", i / 3, i % 3)), Sites::Unidentified);
    }
}
