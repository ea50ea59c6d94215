//! Finds the row of `TABLE_calibrations` that covers an hour.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Float64Type, TimeUnit, TimestampMicrosecondType};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::{cast, ident, lit};
use overlay_air_rules::calibration::model::{CLEAN_RAW_MAX, Line, Model};
use overlay_air_rules::calibration::uncertainty::Errors;
use overlay_air_rules::names::parameter_name;
use overlay_core::Date;
use overlay_engine::series::LookupTarget;
use overlay_functions::datetime::calendar::SECOND;
use overlay_functions::sql_err;
use overlay_planner::tables::query_tables::QueryTable;
use overlay_planner::tables::series_view::Lookup;

use super::makes::KIND_MODEL;
use crate::functions::scalar::finite;

/// The columns of the lookup, in this order.
const TEXTS: [&str; 6] = ["site_id", "parameter", "model", "make", "reference_table", "reference_site"];
const TIMES: [&str; 3] = ["from_utc", "to_utc", "created_utc"];
const NUMBERS: [&str; 7] = ["intercept", "slope", "humidity_slope", "raw_min", "raw_max", "error_low", "error_high"];

/// The texts in the column `calibration` for EPA's correction, and for any line of a whole make.
pub const EPA_NAME: &str = "epa";
pub const NETWORK_NAME: &str = "network";

/// The calibrations of a table.
#[derive(Debug)]
pub struct Calibrations {
    table_name: Arc<str>,
    by_parameter: OnceLock<BTreeMap<String, Scopes>>,
}

/// The calibrations of one parameter.
#[derive(Debug, Default)]
struct Scopes {
    by_site: BTreeMap<String, Timeline>,
    by_make: BTreeMap<String, Timeline>,
    for_all: Timeline,
    /// The kinds of sites, which are part of their makes.
    kinds: BTreeMap<String, String>,
}

/// The calibrations that may apply to a parameter of a site.
#[derive(Default)]
pub struct Applicable<'a> {
    own: Option<&'a Timeline>,
    shared: Option<&'a Scopes>,
}

/// A row of `TABLE_calibrations`.
#[derive(Debug)]
pub struct Calibration {
    /// The starts of the hours that it covers, in Unix seconds.
    times: Range<i64>,
    created: Option<i64>,
    pub model: Model,
    pub errors: Option<Errors>,
    /// The text in the column `calibration`.
    pub name: Option<String>,
    /// `TABLE:SITE`, or `TABLE` for the monitors near a sensor.
    pub reference: Option<String>,
}

/// Rows whose times may overlap.
#[derive(Debug, Default)]
struct Timeline {
    rows: Vec<Calibration>,
    /// Ascending times, each with the index of the row that applies from then on.
    changes: Vec<(i64, Option<usize>)>,
}

impl Calibrations {
    /// Returns the lookup of `table`, and the calibrations that it fills.
    pub fn lookup(table: &QueryTable) -> (Lookup, Arc<Calibrations>) {
        let calibrations =
            Arc::new(Calibrations { table_name: Arc::clone(&table.name), by_parameter: OnceLock::new() });
        let time_type = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
        let texts = TEXTS.map(|name| (name, DataType::Utf8));
        let times = TIMES.map(|name| (name, time_type.clone()));
        let numbers = NUMBERS.map(|name| (name, DataType::Float64));
        let mut columns = Vec::new();
        for (name, data_type) in texts.into_iter().chain(times).chain(numbers) {
            let exists = table.schema().columns.iter().any(|column| column.name == name);
            columns.push(cast(if exists { ident(name) } else { lit(ScalarValue::Null) }, data_type));
        }
        let target = Arc::clone(&calibrations) as Arc<dyn LookupTarget>;
        (Lookup { table: Arc::clone(&table.table), columns, target }, calibrations)
    }

    /// Returns the rows for a parameter of a site. An agency's site has only its own.
    ///
    /// # Errors
    /// Fails if the table has not been loaded.
    pub fn of(&self, site: &str, parameter: &str, is_agency: bool) -> Result<Applicable<'_>> {
        let Some(all) = self.by_parameter.get() else { return internal_err!("the calibrations were not loaded") };
        let Some(scopes) = all.get(parameter) else { return Ok(Applicable::default()) };
        Ok(Applicable { own: scopes.by_site.get(site), shared: if is_agency { None } else { Some(scopes) } })
    }

    /// Returns the kind of the sensor that measures a parameter at a site, if a loaded row states one.
    pub fn kind_of(&self, site: &str, parameter: &str) -> Option<&str> {
        self.by_parameter.get()?.get(parameter)?.kinds.get(site).map(String::as_str)
    }

    fn parse(&self, rows: &RecordBatch, row: usize, parameter: &str) -> Result<Calibration> {
        let [site, _, model_name, make, reference_table, reference_site] = read_texts(rows, row);
        let [from, to, created] = read_times(rows, row);
        let [from, to] = [from, to].map(|time| time.map(|time| time.div_euclid(SECOND)));
        let [intercept, slope, humidity_slope, raw_min, mut raw_max, error_low, error_high] = read_numbers(rows, row);
        let errors = error_low.zip(error_high).map(|(low, high)| Errors::between(low, high));
        // Version 0.2.0 stored fits that it had not tested, and whose range may end at a fault.
        if parameter == "PM2.5" && reference_site.is_some() && errors.is_none() {
            raw_max = raw_max.map(|raw| raw.min(CLEAN_RAW_MAX));
        }
        let model_name = model_name.unwrap_or_default();
        let model = match (model_name.to_ascii_lowercase().as_str(), slope) {
            ("none", _) if !parameter.is_empty() => Model::Unchanged,
            ("epa", _) if parameter == "PM2.5" => Model::Epa,
            ("linear", Some(slope)) if !parameter.is_empty() => Model::Linear(Line {
                intercept: intercept.unwrap_or(0.0),
                slope,
                humidity_slope: humidity_slope.unwrap_or(0.0),
                raw_min: raw_min.unwrap_or(f64::MIN),
                raw_max: raw_max.unwrap_or(f64::MAX),
            }),
            _ => {
                return sql_err!(
                    InvalidParameterValue,
                    "correct the row of table \"{}\" with the parameter {parameter:?} and the model {model_name:?}: a \
                     calibration needs a parameter, and the model 'linear' with a slope, 'epa' for PM2.5, or 'none'",
                    self.table_name
                );
            }
        };
        let name = match (model, from.and_then(Date::from_unix_seconds)) {
            (Model::Unchanged, _) => None,
            (Model::Epa, _) => Some(EPA_NAME.to_owned()),
            (Model::Linear(_), _) if site.is_none() && make.is_some() => Some(NETWORK_NAME.to_owned()),
            (Model::Linear(_), Some(day)) => Some(format!("linear from {day}")),
            (Model::Linear(_), None) => Some("linear".to_owned()),
        };
        let reference = match reference_table.zip(reference_site) {
            Some((table, site)) => Some(format!("{table}:{site}")),
            None => reference_table.map(str::to_owned),
        };
        let times = from.unwrap_or(i64::MIN)..to.unwrap_or(i64::MAX);
        Ok(Calibration { times, created, model, errors, name, reference })
    }
}

impl LookupTarget for Calibrations {
    fn load(&self, rows: &RecordBatch) -> Result<()> {
        let mut by_parameter = BTreeMap::<String, Scopes>::new();
        let mut usual_names = BTreeMap::<Option<&str>, String>::new();
        for row in 0..rows.num_rows() {
            let [site, name, model, make, ..] = read_texts(rows, row);
            let parameter: &str = usual_names.entry(name).or_insert_with(|| parameter_name(name.unwrap_or_default()));
            let scopes = by_parameter.entry(parameter.to_owned()).or_default();
            if let Some((site, kind)) = site.zip(make)
                && model.is_some_and(|model| model.eq_ignore_ascii_case(KIND_MODEL))
            {
                // The greatest of several prevails, because rows arrive in any order.
                if scopes.kinds.get(site).is_none_or(|other| other.as_str() < kind) {
                    scopes.kinds.insert(site.to_owned(), kind.to_owned());
                }
                continue;
            }
            let timeline = match (site, make) {
                (Some(site), _) => scopes.by_site.entry(site.to_owned()).or_default(),
                (None, Some(make)) => scopes.by_make.entry(make.to_owned()).or_default(),
                (None, None) => &mut scopes.for_all,
            };
            timeline.rows.push(self.parse(rows, row, parameter)?);
        }
        for Scopes { by_site, by_make, for_all, .. } in by_parameter.values_mut() {
            by_site.values_mut().chain(by_make.values_mut()).chain([for_all]).for_each(Timeline::find_changes);
        }
        self.by_parameter.get_or_init(|| by_parameter);
        Ok(())
    }
}

impl<'a> Applicable<'a> {
    /// Returns the row for the hour that starts at a Unix time: the site's own, that of its make, or that of all sites.
    pub fn at(&self, utc: i64, make: &str) -> Option<&'a Calibration> {
        if let Some(row) = self.own.and_then(|own| own.at(utc)) {
            return Some(row);
        }
        let shared = self.shared?;
        let of_make = shared.by_make.get(make).and_then(|rows| rows.at(utc));
        of_make.or_else(|| shared.for_all.at(utc))
    }
}

impl Calibration {
    /// Returns a key that is greater for the row that wins. Its contents break ties, because rows arrive in any order.
    fn precedence(&self) -> (i64, Option<i64>, &Model, Option<Errors>, Option<&str>) {
        (self.times.start, self.created, &self.model, self.errors, self.reference.as_deref())
    }
}

impl Timeline {
    fn at(&self, utc: i64) -> Option<&Calibration> {
        let past = &self.changes[..self.changes.partition_point(|(time, _)| *time <= utc)];
        let &(_, index) = past.last()?;
        self.rows.get(index?)
    }

    /// Fills `changes`. The row that started last wins, so the rows that have started form a stack.
    fn find_changes(&mut self) {
        // All numbers are finite, so the order is total.
        self.rows.sort_by(|a, b| a.precedence().partial_cmp(&b.precedence()).unwrap_or(Ordering::Equal));
        let mut started = Vec::<usize>::new();
        for (index, row) in self.rows.iter().enumerate() {
            let next_start = self.rows.get(index + 1).map_or(i64::MAX, |next| next.times.start);
            let mut time = row.times.start;
            started.push(index);
            self.changes.push((time, Some(index)));
            while let Some(ended) = started.pop_if(|top| self.rows[*top].times.end <= next_start) {
                time = time.max(self.rows[ended].times.end);
                self.changes.push((time, started.last().copied()));
            }
        }
    }
}

fn read_texts(rows: &RecordBatch, row: usize) -> [Option<&str>; TEXTS.len()] {
    std::array::from_fn(|index| {
        let texts = rows.column(index).as_string::<i32>();
        texts.is_valid(row).then(|| texts.value(row))
    })
}

fn read_times(rows: &RecordBatch, row: usize) -> [Option<i64>; TIMES.len()] {
    std::array::from_fn(|index| {
        let times = rows.column(TEXTS.len() + index).as_primitive::<TimestampMicrosecondType>();
        times.is_valid(row).then(|| times.value(row))
    })
}

fn read_numbers(rows: &RecordBatch, row: usize) -> [Option<f64>; NUMBERS.len()] {
    let first = TEXTS.len() + TIMES.len();
    std::array::from_fn(|index| finite(rows.column(first + index).as_primitive::<Float64Type>(), row))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(times: Range<i64>, created: i64) -> Calibration {
        Calibration { times, created: Some(created), model: Model::Epa, errors: None, name: None, reference: None }
    }

    #[test]
    fn the_latest_start_wins_among_any_three_rows() {
        for digits in 0..6_i64.pow(6) {
            let [a, b, c, d, e, f] = [0, 1, 2, 3, 4, 5].map(|place| digits / 6_i64.pow(place) % 6);
            let mut timeline = Timeline { rows: vec![row(a..b, 0), row(c..d, 1), row(e..f, 2)], changes: Vec::new() };
            timeline.find_changes();
            for utc in 0..6 {
                let covering = timeline.rows.iter().filter(|row| row.times.contains(&utc));
                let expected = covering.map(|row| (row.times.start, row.created)).max();
                assert_eq!(timeline.at(utc).map(|row| (row.times.start, row.created)), expected, "{timeline:?}");
            }
        }
    }
}
