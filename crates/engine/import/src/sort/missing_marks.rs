//! Finds numbers such as -999 that probably stand for a missing value.

use arrow::array::{ArrayRef, AsArray};
use arrow::compute::{cast, max, min};
use arrow::datatypes::{DataType, Float64Type};

use crate::Error;

/// Marks that do not consist of nines: round numbers, those of the DS18B20, NOAA and Campbell loggers, and
/// the limits of 16 bits.
const OTHER_MARKS: [f64; 14] = [
    -100.0, -127.0, -200.0, -1000.0, -888.0, -8888.0, -7777.0, -6999.0, -7999.0, -9900.0, -32767.0, -32768.0, 32767.0,
    65535.0,
];
/// The fill values of netCDF and GrADS are above this, and no measurement is.
const FILL_VALUE_MIN: f64 = 1e20;

/// The extreme values of a column.
#[derive(Clone, Default)]
pub struct Extremes {
    low: Side,
    high: Side,
}

/// The greatest distances from zero in one direction.
#[derive(Clone, Default)]
struct Side {
    mark: f64,
    other: f64,
}

impl Extremes {
    pub fn of(column: &ArrayRef) -> Result<Extremes, Error> {
        let mut extremes = Extremes::default();
        if column.data_type().is_numeric() {
            let column = cast(column, &DataType::Float64)?;
            let numbers = column.as_primitive::<Float64Type>();
            let bounds = [min(numbers), max(numbers)].into_iter().flatten();
            if bounds.clone().any(|bound| bound.is_nan() || as_mark(bound).is_some()) {
                numbers.iter().flatten().for_each(|value| extremes.add(value));
            } else {
                bounds.for_each(|bound| extremes.add(bound));
            }
        }
        Ok(extremes)
    }

    fn add(&mut self, value: f64) {
        let side = if value < 0.0 { &mut self.low } else { &mut self.high };
        if value.abs() > side.other && value.abs() != side.mark {
            match as_mark(value) {
                Some(mark) => side.mark = side.mark.max(mark.abs()),
                None => side.other = value.abs(),
            }
        }
    }

    pub fn merge(&mut self, other: &Extremes) {
        for (side, other) in [(&mut self.low, &other.low), (&mut self.high, &other.high)] {
            side.mark = side.mark.max(other.mark);
            side.other = side.other.max(other.other);
        }
    }

    /// Returns the marks that are far beyond all other values. A pressure of 999.9 is not.
    pub fn marks(&self) -> impl Iterator<Item = String> {
        let sides = [(-1.0, &self.low), (1.0, &self.high)].into_iter();
        sides
            .filter(|(_, side)| side.mark > 2.0 * side.other)
            .filter(|(sign, side)| *sign < 0.0 || side.other > 0.0 || side.mark > 100.0)
            .map(|(sign, side)| format!("{:?}", sign * side.mark).trim_end_matches(".0").to_owned())
    }
}

/// Returns the usual mark that equals `value` in single precision.
fn as_mark(value: f64) -> Option<f64> {
    if OTHER_MARKS.contains(&value) || (FILL_VALUE_MIN..f64::INFINITY).contains(&value.abs()) {
        return Some(value);
    }
    if value.abs() % 100.0 < 99.0 {
        return None;
    }
    let digits = (value as f32).to_string();
    digits.bytes().all(|byte| b"-9.".contains(&byte)).then(|| digits.parse().ok())?
}
