//! Finds the row of `TABLE_calibrations` that covers an hour, and applies it.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Float64Type, TimeUnit, TimestampMicrosecondType};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::{cast, ident, lit};
use overlay_air_rules::checks::Status;
use overlay_air_rules::indices::{purpleair_cf_1, purpleair_pm25};
use overlay_air_rules::names::parameter_name;
use overlay_core::Date;
use overlay_engine::series::LookupTarget;
use overlay_functions::datetime::calendar::SECOND;
use overlay_functions::sql_err;
use overlay_planner::tables::query_tables::QueryTable;
use overlay_planner::tables::series_view::Lookup;

use crate::functions::scalar::finite;

/// The calibrations of a table by site, or `None` for all sites. Each list is in order of precedence.
#[derive(Debug)]
pub struct Calibrations {
    table_name: Arc<str>,
    by_site: OnceLock<HashMap<Option<String>, Vec<Calibration>>>,
}

/// A row of `TABLE_calibrations`.
#[derive(Debug)]
pub struct Calibration {
    parameter: String,
    /// The starts of the hours that it covers, in Unix seconds.
    pub times: Range<i64>,
    created: Option<i64>,
    pub model: Model,
}

/// A correction of an hour's mean.
#[derive(Debug)]
pub enum Model {
    /// Leaves the mean as it is, even if the instrument has a default correction.
    Unchanged,
    /// EPA's correction for Plantower sensors.
    Epa,
    /// The form of [`Model::Epa`] for the variant `cf_1` of PurpleAir's files.
    EpaCf1,
    Linear {
        name: String,
        intercept: f64,
        slope: f64,
        humidity_slope: f64,
        fitted: RangeInclusive<f64>,
    },
}

impl Model {
    /// Returns the text in the column `calibration`.
    pub fn name(&self) -> Option<&str> {
        match self {
            Model::Unchanged => None,
            Model::Epa | Model::EpaCf1 => Some("epa"),
            Model::Linear { name, .. } => Some(name.as_str()),
        }
    }

    pub fn needs_humidity(&self) -> bool {
        match self {
            Model::Unchanged => false,
            Model::Epa | Model::EpaCf1 => true,
            Model::Linear { humidity_slope, .. } => *humidity_slope != 0.0,
        }
    }

    /// Corrects a mean, given the relative humidity in percent. There is no value without a humidity that is needed.
    pub fn apply(&self, raw: f64, humidity: Option<f64>) -> (Status, Option<f64>) {
        if self.needs_humidity() && humidity.is_none() {
            return (Status::NoHumidity, None);
        }
        let humidity = humidity.unwrap_or(0.0);
        match self {
            Model::Unchanged => (Status::Ok, Some(raw)),
            Model::Epa => (Status::Ok, Some(purpleair_pm25([raw, humidity]))),
            Model::EpaCf1 => (Status::Ok, Some(purpleair_cf_1(raw, humidity))),
            Model::Linear { intercept, slope, humidity_slope, fitted, .. } => {
                let status = if fitted.contains(&raw) { Status::Ok } else { Status::Extrapolated };
                (status, Some(intercept + slope * raw + humidity_slope * humidity))
            }
        }
    }
}

impl Calibrations {
    /// Returns the lookup of `table`, and the calibrations that it fills.
    pub fn lookup(table: &QueryTable) -> (Lookup, Arc<Calibrations>) {
        let calibrations = Arc::new(Calibrations { table_name: Arc::clone(&table.name), by_site: OnceLock::new() });
        let time_type = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
        let texts = ["site_id", "parameter", "model"].map(|name| (name, DataType::Utf8));
        let times = ["from_utc", "to_utc", "created_utc"].map(|name| (name, time_type.clone()));
        let numbers =
            ["intercept", "slope", "humidity_slope", "raw_min", "raw_max"].map(|name| (name, DataType::Float64));
        let mut columns = Vec::new();
        for (name, data_type) in texts.into_iter().chain(times).chain(numbers) {
            let exists = table.schema().columns.iter().any(|column| column.name == name);
            columns.push(cast(if exists { ident(name) } else { lit(ScalarValue::Null) }, data_type));
        }
        let target = Arc::clone(&calibrations) as Arc<dyn LookupTarget>;
        (Lookup { table: Arc::clone(&table.table), columns, target }, calibrations)
    }

    /// Returns the rows for a parameter of a site, in order of precedence. An agency's site has only its own.
    ///
    /// # Errors
    /// Fails if the table has not been loaded.
    pub fn of(&self, site: &str, parameter: &str, is_agency: bool) -> Result<Vec<&Calibration>> {
        let Some(by_site) = self.by_site.get() else { return internal_err!("the calibrations were not loaded") };
        let own = by_site.get(&Some(site.to_owned()));
        let shared = if is_agency { None } else { by_site.get(&None::<String>) };
        Ok(own.into_iter().chain(shared).flatten().filter(|row| row.parameter == parameter).collect())
    }

    fn parse(&self, rows: &RecordBatch, row: usize) -> Result<Calibration> {
        let [from, to, created] = [3, 4, 5].map(|column| {
            let times = rows.column(column).as_primitive::<TimestampMicrosecondType>();
            times.is_valid(row).then(|| times.value(row))
        });
        let [from, to] = [from, to].map(|time| time.map(|time| time.div_euclid(SECOND)));
        let [intercept, slope, humidity_slope, raw_min, raw_max] =
            [6, 7, 8, 9, 10].map(|column| finite(rows.column(column).as_primitive::<Float64Type>(), row));
        let parameter = parameter_name(text(rows, 1, row).unwrap_or_default());
        let name = text(rows, 2, row).unwrap_or_default();
        let model = match (name.to_ascii_lowercase().as_str(), slope) {
            ("none", _) if !parameter.is_empty() => Model::Unchanged,
            ("epa", _) if parameter == "PM2.5" => Model::Epa,
            ("linear", Some(slope)) if !parameter.is_empty() => Model::Linear {
                name: from
                    .and_then(Date::from_unix_seconds)
                    .map_or("linear".to_owned(), |day| format!("linear from {day}")),
                intercept: intercept.unwrap_or(0.0),
                slope,
                humidity_slope: humidity_slope.unwrap_or(0.0),
                fitted: raw_min.unwrap_or(f64::MIN)..=raw_max.unwrap_or(f64::MAX),
            },
            _ => {
                return sql_err!(
                    InvalidParameterValue,
                    "correct the row of table \"{}\" with the parameter {parameter:?} and the model {name:?}: a \
                     calibration needs a parameter, and the model 'linear' with a slope, 'epa' for PM2.5, or 'none'",
                    self.table_name
                );
            }
        };
        Ok(Calibration { parameter, times: from.unwrap_or(i64::MIN)..to.unwrap_or(i64::MAX), created, model })
    }
}

impl LookupTarget for Calibrations {
    fn load(&self, rows: &RecordBatch) -> Result<()> {
        let mut by_site = HashMap::<Option<String>, Vec<Calibration>>::new();
        for row in 0..rows.num_rows() {
            by_site.entry(text(rows, 0, row).map(str::to_owned)).or_default().push(self.parse(rows, row)?);
        }
        for calibrations in by_site.values_mut() {
            // The model breaks ties, so that the order in which the rows arrive does not matter.
            calibrations.sort_by_cached_key(|row| Reverse((row.times.start, row.created, format!("{:?}", row.model))));
        }
        self.by_site.get_or_init(|| by_site);
        Ok(())
    }
}

fn text(rows: &RecordBatch, column: usize, row: usize) -> Option<&str> {
    let texts = rows.column(column).as_string::<i32>();
    texts.is_valid(row).then(|| texts.value(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_linear_model_marks_values_beyond_its_fit() {
        let linear = |humidity_slope| Model::Linear {
            name: String::new(),
            intercept: 1.0,
            slope: 0.5,
            humidity_slope,
            fitted: 2.0..=10.0,
        };
        assert_eq!(linear(0.0).apply(10.0, None), (Status::Ok, Some(6.0)));
        assert_eq!(linear(0.0).apply(12.0, None), (Status::Extrapolated, Some(7.0)));
        assert_eq!(linear(0.25).apply(2.0, Some(40.0)), (Status::Ok, Some(12.0)));
        assert_eq!(linear(0.25).apply(2.0, None), (Status::NoHumidity, None));
        assert_eq!(Model::Epa.apply(20.0, None), (Status::NoHumidity, None));
    }
}
