//! Averages the latest hours of a series as an index requires, for `TABLE_current`.
//!
//! The window function `index_mean` takes the rows that `TABLE_recent` has for one series, in any order, and gives each
//! the same result: the concentration to rate, in the unit of the series, or NULL.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{DataFusionError, Result, internal_err};
use datafusion::logical_expr::WindowUDF;
use overlay_air_rules::units::Unit;
use overlay_core::air_index::AirIndex;
use overlay_functions::sql_err;

use super::nowcast::{WINDOW_HOURS, nowcast};
use super::scalar::{finite, text};
use super::window::{self, Arguments};

const NAME: &str = "index_mean";
/// `lag_max` is the number of hours by which the mean may end before the newest hour, if the later ones are too few.
const USAGE: &str = "index_mean(index, lag_max, parameter, unit, hours_ago, value, status, is_agency, expected)";
const ARGUMENTS: [DataType; 9] = {
    use DataType::{Boolean, Float64, Int64, Utf8};
    [Utf8, Int64, Utf8, Utf8, Int64, Float64, Utf8, Boolean, Float64]
};

/// The longest period of any index, in hours.
const PERIOD_HOURS_MAX: usize = 24;
/// The limit of `lag_max`. It bounds the work for a series.
const LAG_HOURS_MAX: i64 = 7 * 24;
/// The hours of which the NowCast and the AQHI need two.
const LATEST_HOURS: usize = 3;

/// The way in which an index combines the hours of a pollutant.
#[derive(Debug, Clone, Copy)]
pub enum Averaging {
    /// EPA's NowCast, truncated to this many decimal places of a µg/m³.
    NowCast { digits: u32 },
    /// The newest valid hour of the last three, which AirNow rates for ozone if it cannot predict the 8-hour mean.
    Latest,
    /// The mean of a period, of which `hours_min` must be valid.
    Mean { hours: usize, hours_min: usize },
}

impl Averaging {
    /// Returns the rule of an index, as listed in `docs/reference/air_quality_functions.md`.
    pub fn of(index: AirIndex, parameter: &str) -> Averaging {
        match (index, parameter) {
            (AirIndex::Us, "PM2.5") => Averaging::NowCast { digits: 1 },
            (AirIndex::Us, "PM10") => Averaging::NowCast { digits: 0 },
            (AirIndex::Us, "OZONE") => Averaging::Latest,
            (AirIndex::Us | AirIndex::India, "CO") | (AirIndex::Uk | AirIndex::India, "OZONE") => {
                Averaging::Mean { hours: 8, hours_min: 6 }
            }
            (AirIndex::Uk, "PM2.5" | "PM10") => Averaging::Mean { hours: PERIOD_HOURS_MAX, hours_min: 18 },
            (AirIndex::India, "PM2.5" | "PM10" | "NO2" | "SO2" | "NH3") => {
                Averaging::Mean { hours: PERIOD_HOURS_MAX, hours_min: 16 }
            }
            (AirIndex::Canada, "PM2.5" | "OZONE" | "NO2") => Averaging::Mean { hours: LATEST_HOURS, hours_min: 2 },
            _ => Averaging::Mean { hours: 1, hours_min: 1 },
        }
    }

    /// Returns the number of hours on which the result depends.
    pub fn period_hours(self) -> usize {
        match self {
            Averaging::NowCast { .. } => WINDOW_HOURS,
            Averaging::Latest => LATEST_HOURS,
            Averaging::Mean { hours, .. } => hours.max(LATEST_HOURS),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Hour {
    Valid(f64),
    /// The hour has no readings, or too few.
    Missing,
    /// The hour failed a check, or is flagged.
    Faulty,
}

impl Hour {
    fn value(&self) -> Option<f64> {
        match self {
            Hour::Valid(value) => Some(*value),
            Hour::Missing | Hour::Faulty => None,
        }
    }
}

struct Series {
    /// The hours, from the newest.
    hours: Vec<Hour>,
    /// Whether a valid hour may be a single reading of a sensor. It then counts only beside another valid hour.
    has_single_readings: bool,
    /// Whether the publisher reports only every second hour. A long mean then needs half as many.
    has_alternate_hours: bool,
    /// The size of the unit in µg/m³, or 1 if it is not by mass.
    micrograms: f64,
}

impl Series {
    /// Returns the latest mean that ends at most `lag_max` hours before the newest hour, and after any faulty one.
    fn latest_mean(&self, averaging: Averaging, lag_max: usize) -> Option<f64> {
        for (lag, hour) in self.hours.iter().enumerate().take(lag_max + 1) {
            if *hour == Hour::Faulty {
                return None;
            }
            if let Some(mean) = self.mean(averaging, &self.hours[lag..]) {
                return Some(mean);
            }
        }
        None
    }

    fn mean(&self, averaging: Averaging, hours: &[Hour]) -> Option<f64> {
        if self.has_single_readings && valid(hours, LATEST_HOURS).count() < 2 {
            return None;
        }
        match averaging {
            Averaging::NowCast { digits } => {
                let micrograms = std::array::from_fn(|ago| Some(hours.get(ago)?.value()? * self.micrograms));
                Some(nowcast(&micrograms, digits)? / self.micrograms)
            }
            Averaging::Latest => valid(hours, LATEST_HOURS).next(),
            Averaging::Mean { hours: period, hours_min } => {
                let is_halved = self.has_alternate_hours && period > LATEST_HOURS;
                let needed = if is_halved { hours_min.div_ceil(2) } else { hours_min };
                let count = valid(hours, period).count();
                (count >= needed).then(|| valid(hours, period).sum::<f64>() / count as f64)
            }
        }
    }
}

/// Returns the values among the first `period` hours.
fn valid(hours: &[Hour], period: usize) -> impl Iterator<Item = f64> {
    hours.iter().take(period).filter_map(Hour::value)
}

/// Returns the function, for registration in a session.
pub fn function() -> Arc<WindowUDF> {
    window::function(NAME, Arguments::Coerced(coerce_types), DataType::Float64, evaluate_all)
}

fn coerce_types(given: &[DataType]) -> Result<Vec<DataType>> {
    let types = Vec::from(ARGUMENTS);
    if given.len() != types.len() {
        return sql_err!(UndefinedFunction, "invalid arguments; use {USAGE}");
    }
    Ok(types)
}

fn evaluate_all(values: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
    let mut columns = Vec::new();
    for (column, data_type) in values.iter().zip(ARGUMENTS) {
        columns.push(cast(column, &data_type)?);
    }
    Ok(Arc::new(Float64Array::from(vec![evaluate(&columns)?; rows])))
}

/// Computes the result for the rows of one series. The columns have the types [`ARGUMENTS`].
fn evaluate(columns: &[ArrayRef]) -> Result<Option<f64>> {
    let [index, lag_max, parameter, unit, hours_ago, value, status, is_agency, expected] = columns else {
        return internal_err!("{NAME} was called with {} arguments", columns.len());
    };
    let hours_ago = hours_ago.as_primitive::<Int64Type>();
    let Some(newest) = hours_ago.iter().position(|ago| ago == Some(0)) else { return Ok(None) };
    let index: AirIndex = text(index, newest).parse().map_err(DataFusionError::Execution)?;
    let lag_max = lag_max.as_primitive::<Int64Type>().value(newest).clamp(0, LAG_HOURS_MAX) as usize;

    let mut hours = vec![Hour::Missing; lag_max + PERIOD_HOURS_MAX];
    for (row, ago) in hours_ago.iter().enumerate() {
        let Some(ago) = ago.and_then(|ago| usize::try_from(ago).ok()) else { continue };
        let Some(hour) = hours.get_mut(ago) else { continue };
        *hour = match finite(value.as_primitive(), row) {
            Some(value) => Hour::Valid(value),
            None if text(status, row) == "incomplete" => Hour::Missing,
            None => Hour::Faulty,
        };
    }
    let is_agency = is_agency.is_valid(newest) && is_agency.as_boolean().value(newest);
    let is_frequent = finite(expected.as_primitive(), newest).is_some_and(|readings| readings > 1.0);
    let unit = text(unit, newest).parse::<Unit>().ok();
    let series = Series {
        hours,
        has_single_readings: !is_agency && !is_frequent,
        has_alternate_hours: is_agency && hours_ago.iter().flatten().all(|ago| ago % 2 == 0),
        micrograms: unit.and_then(|unit| unit.scale(1.0, Unit::MICROGRAMS)).unwrap_or(1.0),
    };
    Ok(series.latest_mean(Averaging::of(index, text(parameter, newest)), lag_max))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads hours from the newest: a number, `-` for a missing hour, or `x` for a faulty one.
    fn series(hours: &str) -> Series {
        let mut parsed = Vec::new();
        for hour in hours.split_whitespace() {
            parsed.push(match hour {
                "-" => Hour::Missing,
                "x" => Hour::Faulty,
                value => Hour::Valid(value.parse().unwrap()),
            });
        }
        Series { hours: parsed, has_single_readings: false, has_alternate_hours: false, micrograms: 1.0 }
    }

    fn mean(series: &Series, index: AirIndex, parameter: &str) -> Option<f64> {
        series.latest_mean(Averaging::of(index, parameter), 0)
    }

    #[test]
    fn each_index_has_its_period_and_completeness() {
        let repeated = |count| "10 ".repeat(count);
        for (index, parameter, hours, expected) in [
            (AirIndex::Us, "PM2.5", "10 100".to_owned(), Some(40.0)),
            (AirIndex::Us, "PM2.5", "- 10 100".to_owned(), Some(40.0)),
            (AirIndex::Us, "PM2.5", "10 - - 10 10".to_owned(), None),
            (AirIndex::Us, "PM2.5", "x 10 10 10".to_owned(), None),
            (AirIndex::Us, "PM10", "20 10".to_owned(), Some(16.0)),
            (AirIndex::Us, "OZONE", "- - 70 10".to_owned(), Some(70.0)),
            (AirIndex::Us, "OZONE", "- - - 70".to_owned(), None),
            (AirIndex::Us, "CO", "7 1 1 - x 1 1 1 99".to_owned(), Some(2.0)),
            (AirIndex::Us, "CO", "7 1 1 - x 1 1 - 99".to_owned(), None),
            (AirIndex::Eu, "PM2.5", "30 10".to_owned(), Some(30.0)),
            (AirIndex::Eu, "PM2.5", "- 10".to_owned(), None),
            (AirIndex::Uk, "PM2.5", format!("28 {}", repeated(17)), Some(11.0)),
            (AirIndex::Uk, "PM2.5", repeated(17), None),
            (AirIndex::India, "NO2", repeated(16), Some(10.0)),
            (AirIndex::India, "NO2", repeated(15), None),
            (AirIndex::Canada, "NO2", "10 - 20 99".to_owned(), Some(15.0)),
        ] {
            assert_eq!(mean(&series(&hours), index, parameter), expected, "{index:?} {parameter} {hours}");
        }
    }

    #[test]
    fn a_single_reading_of_a_sensor_has_no_mean() {
        let hourly = |hours| Series { has_single_readings: true, ..series(hours) };
        assert_eq!(mean(&hourly("400 - - 5"), AirIndex::Eu, "NO2"), None);
        assert_eq!(mean(&hourly("400 - 5"), AirIndex::Eu, "NO2"), Some(400.0));
    }

    #[test]
    fn alternate_hours_halve_the_requirement_of_long_means() {
        let alternate = |count| Series { has_alternate_hours: true, ..series(&"10 - ".repeat(count)) };
        assert_eq!(mean(&alternate(9), AirIndex::Uk, "PM10"), Some(10.0));
        assert_eq!(mean(&alternate(8), AirIndex::Uk, "PM10"), None);
        assert_eq!(mean(&alternate(1), AirIndex::Canada, "NO2"), None);
    }

    #[test]
    fn the_nowcast_is_truncated_in_micrograms() {
        let milligrams = Series { micrograms: 1000.0, ..series("0.02 0.01") };
        assert_eq!(mean(&milligrams, AirIndex::Us, "PM2.5"), Some(16.6 / 1000.0));
    }

    #[test]
    fn a_lag_bridges_gaps_but_not_faults() {
        let nowcast = Averaging::of(AirIndex::Us, "PM2.5");
        assert_eq!(series("5 - - - 80 80").latest_mean(nowcast, 3), Some(80.0));
        assert_eq!(series("5 - - - 80 80").latest_mean(nowcast, 2), None);
        assert_eq!(series("- x x 80 80").latest_mean(nowcast, 24), None);
    }
}
