//! Reads the result of [`super::public_hours()`].

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Int32Type, Int64Type};
use arrow::error::ArrowError;
use overlay_air_rules::public_air::Correction;

use crate::functions::scalar::text;

/// A checked hour of one site and pollutant.
pub struct PublicHour<'a> {
    pub site_id: &'a str,
    pub parameter: &'a str,
    /// Empty if it is unknown.
    pub unit: &'a str,
    /// The start of the hour, in Unix milliseconds.
    pub time: i64,
    pub value: f64,
    /// The 90% interval of `value`, if its error is known.
    pub interval: Option<(f64, f64)>,
    /// The value on the page's index.
    pub aqi: Option<i32>,
    pub us_aqi: Option<i32>,
    pub correction: Correction,
    /// Whether the value is that of an agency's monitor.
    pub is_reference: bool,
    /// The exact latitude and longitude.
    pub position: Option<(f64, f64)>,
}

/// Calls `visit` with each row.
///
/// # Errors
/// Fails if a column is missing, or cannot be converted.
pub fn read(rows: &RecordBatch, mut visit: impl FnMut(PublicHour<'_>)) -> Result<(), ArrowError> {
    let sites = column(rows, "site_id", &DataType::Utf8)?;
    let parameters = column(rows, "parameter", &DataType::Utf8)?;
    let units = column(rows, "unit", &DataType::Utf8)?;
    let times = column(rows, "time", &DataType::Int64)?;
    let values = column(rows, "value", &DataType::Float64)?;
    let lows = column(rows, "value_low", &DataType::Float64)?;
    let highs = column(rows, "value_high", &DataType::Float64)?;
    let indices = column(rows, "aqi", &DataType::Int32)?;
    let us_indices = column(rows, "us_aqi", &DataType::Int32)?;
    let calibrations = column(rows, "calibration", &DataType::Utf8)?;
    let references = column(rows, "is_agency", &DataType::Boolean)?;
    let latitudes = column(rows, "latitude", &DataType::Float64)?;
    let longitudes = column(rows, "longitude", &DataType::Float64)?;
    for row in 0..rows.num_rows() {
        visit(PublicHour {
            site_id: text(&sites, row),
            parameter: text(&parameters, row),
            unit: text(&units, row),
            time: times.as_primitive::<Int64Type>().value(row),
            value: values.as_primitive::<Float64Type>().value(row),
            interval: float(&lows, row).zip(float(&highs, row)),
            aqi: integer(&indices, row),
            us_aqi: integer(&us_indices, row),
            correction: Correction::of(calibrations.is_valid(row).then(|| text(&calibrations, row))),
            is_reference: references.as_boolean().value(row),
            position: float(&latitudes, row).zip(float(&longitudes, row)),
        });
    }
    Ok(())
}

fn column(rows: &RecordBatch, name: &str, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    cast(rows.column(rows.schema_ref().index_of(name)?), data_type)
}

fn integer(column: &ArrayRef, row: usize) -> Option<i32> {
    column.is_valid(row).then(|| column.as_primitive::<Int32Type>().value(row))
}

fn float(column: &ArrayRef, row: usize) -> Option<f64> {
    column.is_valid(row).then(|| column.as_primitive::<Float64Type>().value(row))
}
