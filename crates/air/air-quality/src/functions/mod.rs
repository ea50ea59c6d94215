//! The air-quality functions. They apply the rules of [`overlay_air_rules`] to columns.
//!
//! Input that a rule cannot interpret, such as an unknown parameter or an unsuitable unit, is an error. The result is
//! NULL if an argument is NULL, or if the rule defines no result for valid input.

pub mod index_mean;
pub mod index_warning;
pub mod nowcast;
pub mod nowcast_arguments;
pub mod records;
pub mod scalar;
pub mod site_problems;
pub mod time_zones;
mod trend;
mod window;

use std::sync::{Arc, LazyLock};

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int8Array, Int32Array, StringArray, TimestampSecondArray,
};
use arrow::datatypes::{DataType, Float64Type, TimestampSecondType};
use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::{Expr, ScalarUDF};
use overlay_air_rules::indices::{self, Index};
use overlay_air_rules::names::{parameter_name, unit_name};
use overlay_air_rules::stuck;
use overlay_air_rules::units::{self, KnownUnit, Unit};
use overlay_air_rules::wind::compass_degrees;
use overlay_core::Date;
use overlay_core::air_index::AirIndex;
use overlay_core::aqi::{Parameter, Pollutant, Standard, category, category_color, category_name, is_mobile};
use overlay_functions::{sql_err, sql_error};
use overlay_sql::extension::SqlExtension;

use self::scalar::Argument::{self, Instant, Name, Number, Text, WallClock};
use self::scalar::{Strings, WALL_CLOCK_TYPE, each_row, finite, function, instant_type};
use self::time_zones::StandardTime;

/// Returns all functions, and the rewrite that they need.
pub fn sql_extension() -> SqlExtension {
    SqlExtension {
        scalar_functions: functions(),
        aggregate_functions: trend::functions(),
        window_functions: vec![
            nowcast::function(),
            index_mean::function(),
            index_warning::function(),
            site_problems::function(),
        ],
        rewrites: &[nowcast_arguments::rewrite],
        explain_missing_view: None,
    }
}

/// Returns a call of one of the [`functions`].
pub fn call(name: &str, args: Vec<Expr>) -> Expr {
    static FUNCTIONS: LazyLock<Vec<Arc<ScalarUDF>>> = LazyLock::new(functions);
    FUNCTIONS.iter().find(|function| function.name() == name).expect("the function exists").call(args)
}

/// Returns the functions, for registration in a session.
pub fn functions() -> Vec<Arc<ScalarUDF>> {
    use DataType::{Boolean, Float64, Int8, Int32, Utf8};
    const INDEX: &[Argument] = &[Argument::Index];
    const READING: &[Argument] = &[Text, Number, Text];
    vec![
        function(
            "aqi(parameter, concentration, '2012' | '2024' | utc), for example aqi(parameter, concentration, utc)",
            &[Text, Number, Argument::Standard],
            Int32,
            aqi,
        ),
        function("aqi_category(aqi) with an index value, not a category", INDEX, Int8, |args| {
            Ok(Arc::new(categories(args).collect::<Int8Array>()))
        }),
        function("aqi_category_name(aqi) with an index value, not a category", INDEX, Utf8, |args| {
            Ok(Arc::new(categories(args).map(|category| category_name(category?)).collect::<StringArray>()))
        }),
        function("aqi_color(aqi) with an index value, not a category", INDEX, Utf8, |args| {
            Ok(Arc::new(categories(args).map(|category| category_color(category?)).collect::<StringArray>()))
        }),
        function(
            "eu_aqi(parameter, value, unit [, 'revised' | 'original'])",
            &[Text, Number, Text, Text],
            Int32,
            |args| index(args, &indices::EUROPE),
        ),
        function("uk_daqi(parameter, value, unit)", READING, Int32, |args| index(args, &indices::UNITED_KINGDOM)),
        function("uk_trigger(parameter, previous, newest, unit)", &[Text, Number, Number, Text], Int32, uk_trigger),
        function("india_aqi(parameter, value, unit)", READING, Int32, |args| index(args, &indices::INDIA)),
        function("aqhi(ozone_ppb, no2_ppb, pm25)", &[Number; 3], Int32, |args| {
            each_row::<Int32Array, _>(args, |row| Ok(numbers(args, row).map(indices::aqhi)))
        }),
        function("aqhi_plus(pm25)", &[Number], Int32, |args| {
            each_row::<Int32Array, _>(args, |row| Ok(number(&args[0], row).map(indices::aqhi_plus)))
        }),
        function("hourly_index(index, parameter, value, unit)", &[Text, Text, Number, Text], Int32, hourly_index),
        function("index_category(index, aqi)", &[Text, Argument::Index], Int8, |args| {
            let mut names = Strings::new(&args[0], str::parse::<AirIndex>)?;
            each_row::<Int8Array, _>(args, |row| Ok(names.get(row)?.and_then(|index| category_of(index, args, row))))
        }),
        function("index_category_name(index, aqi)", &[Text, Argument::Index], Utf8, |args| {
            let mut names = Strings::new(&args[0], str::parse::<AirIndex>)?;
            each_row::<StringArray, _>(args, |row| {
                let Some(index) = names.get(row)? else { return Ok(None) };
                let category = category_of(index, args, row).and_then(|number| index.scale().category(number));
                Ok(category.map(|category| category.name))
            })
        }),
        function("purpleair_pm25(pm25_atm, humidity)", &[Number; 2], Float64, |args| {
            // Failed sensors send such values, and EPA's ASNAT rejects them too.
            let is_possible = |[raw, humidity]: &[f64; 2]| *raw >= 0.0 && (0.0..=100.0).contains(humidity);
            each_row::<Float64Array, _>(args, |row| {
                Ok(numbers(args, row).filter(is_possible).map(indices::purpleair_pm25))
            })
        }),
        function(
            "convert_unit(parameter, value, unit, new_unit [, celsius])",
            &[Text, Number, Text, Text, Number],
            Float64,
            convert_unit,
        ),
        function("can_be_stuck(parameter, value, unit)", READING, Boolean, can_be_stuck),
        function("skip_lost(number)", &[Number], Boolean, |args| each_row::<BooleanArray, _>(args, |_| Ok(Some(true)))),
        function("parameter_name(text)", &[Name], Utf8, |args| {
            map_strings::<StringArray, _>(args, shared_parameter_name)
        }),
        function("compass_degrees(text)", &[Text], Float64, |args| {
            let mut points = Strings::new(&args[0], |text| Ok(compass_degrees(text).or(text.trim().parse().ok())))?;
            each_row::<Float64Array, _>(args, |row| Ok(points.get(row)?.flatten()))
        }),
        function("unit_name(text)", &[Name], Utf8, |args| map_strings::<StringArray, _>(args, shared_unit_name)),
        function("is_mobile(full_aqs_id)", &[Text], Boolean, |args| {
            map_strings::<BooleanArray, _>(args, |id| Ok(is_mobile(id)))
        }),
        function("time_zone_at(latitude, longitude)", &[Number, Number], Utf8, time_zone_at),
        function("time_zone_of_offset(hours_ahead_of_utc)", &[Number], Utf8, |args| {
            each_row::<StringArray, _>(args, |row| {
                number(&args[0], row).map(time_zones::of_offset).transpose().map_err(DataFusionError::Execution)
            })
        }),
        function("standard_time(utc, time_zone)", &[Instant, Text], WALL_CLOCK_TYPE, |args| {
            let times = args[0].as_primitive::<TimestampSecondType>();
            let mut time_zone = StandardTime::new(&args[1])?;
            each_row::<TimestampSecondArray, _>(args, |row| {
                if times.is_valid(row) { time_zone.local(row, times.value(row)) } else { Ok(None) }
            })
        }),
        function("from_standard_time(timestamp, time_zone)", &[WallClock, Text], instant_type(), |args| {
            let times = args[0].as_primitive::<TimestampSecondType>();
            let mut time_zone = StandardTime::new(&args[1])?;
            let instants =
                times.iter().enumerate().map(|(row, time)| time.map_or(Ok(None), |time| time_zone.instant(row, time)));
            Ok(Arc::new(instants.collect::<Result<TimestampSecondArray>>()?.with_timezone("UTC")))
        }),
    ]
}

fn number(column: &ArrayRef, row: usize) -> Option<f64> {
    finite(column.as_primitive(), row)
}

/// Returns the first `N` arguments of a row, if they are all finite.
fn numbers<const N: usize>(args: &[ArrayRef], row: usize) -> Option<[f64; N]> {
    let values: [Option<f64>; N] = std::array::from_fn(|index| number(&args[index], row));
    values.iter().all(Option::is_some).then(|| values.map(Option::unwrap_or_default))
}

fn map_strings<A: Array + FromIterator<Option<T>> + 'static, T: Clone>(
    args: &[ArrayRef],
    parse: fn(&str) -> Result<T, String>,
) -> Result<ArrayRef> {
    let mut strings = Strings::new(&args[0], parse)?;
    each_row::<A, _>(args, |row| strings.get(row))
}

fn shared_parameter_name(name: &str) -> Result<Arc<str>, String> {
    Ok(parameter_name(name).into())
}

fn shared_unit_name(name: &str) -> Result<Arc<str>, String> {
    Ok(unit_name(name).into())
}

fn parse_unit(name: &str) -> Result<Unit, String> {
    name.parse::<Unit>().map_err(|error| error.to_string())
}

/// Parses the name of an AQI standard.
pub fn parse_standard(name: &str) -> Result<Standard, String> {
    match name {
        "2012" => Ok(Standard::Revision2012),
        "2024" => Ok(Standard::Revision2024),
        _ => Err(format!(
            "unrecognized AQI standard {name:?}; use '2012', '2024', or a timestamp such as the column utc"
        )),
    }
}

fn aqi(args: &[ArrayRef]) -> Result<ArrayRef> {
    let mut parameters = Strings::new(&args[0], |name| {
        Parameter::from_name(name).ok_or_else(|| {
            let valid_names = Parameter::names().collect::<Vec<_>>().join(", ");
            format!("unrecognized AirNow parameter {name:?}; valid parameters are {valid_names}")
        })
    })?;
    let values = args[1].as_primitive();
    let times = args[2].as_primitive_opt::<TimestampSecondType>();
    let mut names = times.is_none().then(|| Strings::new(&args[2], parse_standard)).transpose()?;
    each_row::<Int32Array, _>(args, |row| {
        let Some(Parameter::Pollutant(pollutant)) = parameters.get(row)? else { return Ok(None) };
        let standard = match (&mut names, times) {
            (Some(names), _) => names.get(row)?,
            (None, Some(times)) if times.is_valid(row) => Some(standard_at(times.value(row), pollutant)?),
            (None, _) => None,
        };
        Ok(standard.zip(finite(values, row)).and_then(|(standard, value)| pollutant.aqi(standard, value)))
    })
}

fn uk_trigger(args: &[ArrayRef]) -> Result<ArrayRef> {
    let mut parameters = Strings::new(&args[0], shared_parameter_name)?;
    let mut units = Strings::new(&args[3], |name| Ok(name.parse::<Unit>().ok()))?;
    each_row::<Int32Array, _>(args, |row| {
        let Some(parameter) = parameters.get(row)? else { return Ok(None) };
        let Some(unit) = units.get(row)?.flatten() else { return Ok(None) };
        Ok(numbers(&args[1..], row).and_then(|hours| indices::uk_trigger(&parameter, hours, unit)))
    })
}

fn standard_at(seconds: i64, pollutant: Pollutant) -> Result<Standard> {
    match Date::from_unix_seconds(seconds).and_then(|day| Standard::in_effect_on(day, pollutant)) {
        Some(standard) => Ok(standard),
        None => sql_err!(
            InvalidParameterValue,
            "no AQI standard is available for this date (from 2015-12-28 for ozone, 2013-03-18 for other \
             pollutants); name a standard, as in aqi(parameter, concentration, '2012')"
        ),
    }
}

fn categories(args: &[ArrayRef]) -> impl Iterator<Item = Option<i8>> {
    let indices = args[0].as_primitive::<Float64Type>().iter();
    indices.map(|index| category(index.filter(|index| !index.is_nan())?.round() as i64))
}

/// Computes `default`, or the version of the European index that a fourth argument names.
fn index(args: &[ArrayRef], default: &'static Index) -> Result<ArrayRef> {
    let mut parameters = Strings::new(&args[0], shared_parameter_name)?;
    let mut units = Strings::new(&args[2], parse_unit)?;
    let version = |name: &str| match name {
        "revised" => Ok(&indices::EUROPE),
        "original" => Ok(&indices::EUROPE_ORIGINAL),
        _ => Err(format!("unrecognized version {name:?}; use 'revised' or 'original'")),
    };
    let mut versions = args.get(3).map(|names| Strings::new(names, version)).transpose()?;
    each_row::<Int32Array, _>(args, |row| {
        let index = versions.as_mut().map_or(Ok(Some(default)), |versions| versions.get(row))?;
        let Some((index, parameter)) = index.zip(parameters.get(row)?) else { return Ok(None) };
        let Some((bands, value)) = index.bands(&parameter).zip(number(&args[1], row)) else { return Ok(None) };
        let Some(unit): Option<Unit> = units.get(row)? else { return Ok(None) };
        let value = unit.scale(value, Unit::MICROGRAMS).ok_or_else(|| {
            sql_error!(
                InvalidParameterValue,
                "this index needs {parameter} by mass, not by volume; pass convert_unit(parameter, value, unit, \
                 'UG/M3', 20) and 'UG/M3' to convert it at 20 °C"
            )
        })?;
        Ok(Some((index.rate)(bands, value)))
    })
}

/// Returns the number of the category of the second argument.
fn category_of(index: AirIndex, args: &[ArrayRef], row: usize) -> Option<i8> {
    index.scale().category_number(number(&args[1], row)?.round() as i64)
}

/// Rates each row. An unknown unit is not an error here, so that one sensor cannot fail the statement of a whole network.
fn hourly_index(args: &[ArrayRef]) -> Result<ArrayRef> {
    let mut names = Strings::new(&args[0], str::parse::<AirIndex>)?;
    let mut parameters = Strings::new(&args[1], shared_parameter_name)?;
    let mut units = Strings::new(&args[3], |name| Ok(name.parse::<Unit>().ok()))?;
    each_row::<Int32Array, _>(args, |row| {
        let Some(index) = names.get(row)? else { return Ok(None) };
        let Some(parameter) = parameters.get(row)? else { return Ok(None) };
        let Some(unit) = units.get(row)?.flatten() else { return Ok(None) };
        Ok(number(&args[2], row).and_then(|value| indices::hourly_index(index, &parameter, value, unit)))
    })
}

fn convert_unit(args: &[ArrayRef]) -> Result<ArrayRef> {
    let mut parameters = Strings::new(&args[0], shared_parameter_name)?;
    let mut known_old = Strings::new(&args[2], |name| Ok(KnownUnit::find(name)))?;
    let mut known_new = Strings::new(&args[3], |name| Ok(KnownUnit::find(name)))?;
    let mut old_units = Strings::new(&args[2], parse_unit)?;
    let mut new_units = Strings::new(&args[3], parse_unit)?;
    each_row::<Float64Array, _>(args, |row| {
        let celsius = args.get(4).map(|column| number(column, row));
        let Some(value) = number(&args[1], row).filter(|_| celsius != Some(None)) else { return Ok(None) };
        let Some(parameter) = parameters.get(row)? else { return Ok(None) };
        if let Some((from, to)) = known_old.get(row)?.flatten().zip(known_new.get(row)?.flatten())
            && let Some(converted) = from.convert(value, to)
        {
            return Ok(Some(converted));
        }
        let Some((from, to)) = old_units.get(row)?.zip(new_units.get(row)?) else { return Ok(None) };
        let converted = units::convert(&parameter, value, from, to, celsius.flatten());
        converted.map(Some).map_err(|error| DataFusionError::Execution(error.to_string()))
    })
}

fn can_be_stuck(args: &[ArrayRef]) -> Result<ArrayRef> {
    let mut parameters = Strings::new(&args[0], shared_parameter_name)?;
    let mut units = Strings::new(&args[2], shared_unit_name)?;
    each_row::<BooleanArray, _>(args, |row| {
        let Some((parameter, unit)) = parameters.get(row)?.zip(units.get(row)?) else { return Ok(None) };
        Ok(number(&args[1], row).map(|value| stuck::can_be_stuck(&parameter, value, &unit)))
    })
}

fn time_zone_at(args: &[ArrayRef]) -> Result<ArrayRef> {
    // The rows of a site are adjacent, and a lookup can take microseconds.
    let mut previous = (None, None);
    each_row::<StringArray, _>(args, |row| {
        let position = numbers(args, row);
        if position != previous.0 {
            previous = (position, position.map_or(Ok(None), time_zones::at).map_err(DataFusionError::Execution)?);
        }
        Ok(previous.1)
    })
}
