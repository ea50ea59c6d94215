//! Generates random values of every type that a table can have.
//!
//! Values are written as text and parsed by Arrow, so they do not depend on the encodings under test.

use std::sync::Arc;

use arrow::array::{ArrayRef, ListArray, StringArray};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::DataType::{self, *};
use arrow::datatypes::{Int32Type, TimeUnit};
use fastrand::Rng;
use overlay_core::table::dictionary_type;

/// The values that a column may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueRange {
    /// Values on which all databases agree: integers of up to 16 bits, multiples of 1/16, and half seconds of 2020.
    Moderate,
    /// Also the limits of each type, NaN, infinities, negative zero and all fractional digits.
    Extreme,
}

/// Returns the types that the fast paths cover.
pub fn covered_types() -> Vec<DataType> {
    let mut types = vec![Boolean, Int8, Int16, Int32, Int64, UInt8, UInt16, UInt32, UInt64, Float32, Float64];
    types.extend([Decimal128(9, 4), Decimal128(18, 6), Decimal128(38, 18), Date32, Utf8, dictionary_type()]);
    for unit in [TimeUnit::Second, TimeUnit::Millisecond, TimeUnit::Microsecond, TimeUnit::Nanosecond] {
        types.extend([Timestamp(unit, None), Timestamp(unit, Some("UTC".into()))]);
    }
    types
}

/// Returns one of the covered types for which `is_wanted` holds.
pub fn covered_type(rng: &mut Rng, is_wanted: impl Fn(&DataType) -> bool) -> DataType {
    let types: Vec<DataType> = covered_types().into_iter().filter(is_wanted).collect();
    rng.choice(types).unwrap()
}

/// Returns a covered type, or occasionally another one.
pub fn any_type(rng: &mut Rng) -> DataType {
    match rng.u8(..10) {
        0 => rng.choice([Binary, DataType::new_list(Int32, true), Time64(TimeUnit::Microsecond)]).unwrap(),
        1 => dictionary_type(),
        _ => covered_type(rng, |_| true),
    }
}

/// Returns whether the type is a plain or dictionary-encoded string.
pub fn is_string(data_type: &DataType) -> bool {
    matches!(data_type, Utf8 | Dictionary(..))
}

/// Returns `count` values that are not null.
pub fn random_values(rng: &mut Rng, data_type: &DataType, range: ValueRange, count: usize) -> ArrayRef {
    if data_type.is_nested() {
        let list = |_| Some(Vec::from_iter((0..rng.i32(0..4)).map(|item| (item != 1).then_some(item))));
        return Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>((0..count).map(list)));
    }
    // A column without limits has other statistics and encodings than one with them.
    let has_limits = range == ValueRange::Extreme && rng.bool();
    let text = |_| match range {
        ValueRange::Extreme if has_limits && rng.u8(..4) == 0 => Some(limit(rng, data_type)),
        ValueRange::Extreme if rng.bool() => Some(precise_value(rng, data_type)),
        _ => Some(moderate_value(rng, data_type)),
    };
    parse((0..count).map(text), data_type)
}

/// Returns the value with each number, which must be below 28, or below 2 for booleans. The values ascend with the
/// numbers.
pub fn numbered_values(numbers: impl Iterator<Item = Option<usize>>, data_type: &DataType) -> ArrayRef {
    let text = |number: usize| match data_type {
        Date32 => format!("2020-08-{:02}", number + 1),
        Timestamp(..) => format!("2020-08-01T{:02}:{number:02}:00", number / 2),
        Float32 | Float64 | Decimal128(..) => format!("{number}.5"),
        Utf8 | Dictionary(..) => format!("s{number:02}"),
        _ => number.to_string(),
    };
    parse(numbers.map(|number| number.map(text)), data_type)
}

fn parse(texts: impl Iterator<Item = Option<String>>, data_type: &DataType) -> ArrayRef {
    let options = CastOptions { safe: false, ..CastOptions::default() };
    cast_with_options(&StringArray::from_iter(texts), data_type, &options).unwrap()
}

fn moderate_value(rng: &mut Rng, data_type: &DataType) -> String {
    const STRINGS: [&str; 10] = ["", "CO", "PM2.5", "NO2", "reno", "Reno ", "O'Neil", "S_1", "Zürich 7", "50%"];
    const DATES: [&str; 6] = ["2020-02-29", "2020-03-08", "2020-08-31", "2020-09-01", "2020-10-25", "2020-11-01"];
    match data_type {
        Boolean => rng.bool().to_string(),
        integer if integer.is_integer() => {
            let (min, max) = integer_limits(integer);
            let value = rng.choice([0, 1, -1, 2, 50, 100, 32_767, -128]).filter(|_| rng.bool());
            value.unwrap_or_else(|| rng.i128(0..500)).clamp(min, max).to_string()
        }
        Float32 | Float64 | Decimal128(..) => {
            let value = rng.choice([0.0, -0.25, 1.5, 2.0, 35.5]).filter(|_| rng.bool());
            value.unwrap_or_else(|| f64::from(rng.i16(-80..800)) / 16.0).to_string()
        }
        Date32 => rng.choice(DATES).unwrap().to_owned(),
        Timestamp(unit, _) => {
            let fraction = if *unit != TimeUnit::Second && rng.bool() { ".5" } else { "" };
            format!("{}T{:02}:{}0:00{fraction}", rng.choice(DATES).unwrap(), rng.u8(..12), 3 * rng.u8(..2))
        }
        Time64(_) => format!("{:02}:30:00", rng.u8(..24)),
        _ if rng.u8(..4) == 0 => format!("x{}", rng.u16(..)),
        _ => rng.choice(STRINGS).unwrap().to_owned(),
    }
}

/// Returns a value of ordinary size whose fraction is not exact in binary.
fn precise_value(rng: &mut Rng, data_type: &DataType) -> String {
    match data_type {
        Float32 | Float64 => format!("{}.{}", rng.i16(-99..999), rng.u8(..100)),
        Decimal128(_, scale) => format!("{}.{}", rng.i16(-99..999), digits(rng, *scale as usize)),
        Timestamp(unit, _) => format!("2020-08-31T00:00:0{}.{}0", rng.u8(..2), digits(rng, 3 * *unit as usize)),
        _ => moderate_value(rng, data_type),
    }
}

fn digits(rng: &mut Rng, count: usize) -> String {
    (0..count).map(|_| rng.digit(10)).collect()
}

fn limit(rng: &mut Rng, data_type: &DataType) -> String {
    let sign = if rng.bool() { "-" } else { "" };
    let limits: &[&str] = match data_type {
        integer if integer.is_integer() => {
            let (min, max) = integer_limits(integer);
            return rng.choice([min, min + 1, max / 2, max / 2 + 1, max - 1, max]).unwrap().to_string();
        }
        Decimal128(precision, scale) => {
            let [whole, fraction] = [*precision - *scale as u8, *scale as u8].map(|count| "9".repeat(count.into()));
            return format!("{sign}{whole}.{fraction}");
        }
        Float32 => &["NaN", "-NaN", "inf", "-inf", "-0.0", "3.4028235e38", "-3.4028235e38", "1e-45"],
        Float64 => &["NaN", "-NaN", "inf", "-inf", "-0.0", "1.7976931348623157e308", "-1e300", "5e-324"],
        Date32 => &["0001-01-01", "1969-12-31", "1970-01-01", "9999-12-31"],
        Timestamp(TimeUnit::Nanosecond, _) => &["1678-01-01", "1969-12-31T23:59:59.999999999", "2262-01-01"],
        Timestamp(..) => &["0001-01-01", "1969-12-31T23:59:59", "1970-01-01", "9999-12-31T23:59:59"],
        // Parquet truncates the bounds of strings after 64 bytes.
        Utf8 | Dictionary(..) => return format!("{}{sign}", rng.choice(["z", "\u{10ffff}"]).unwrap().repeat(70)),
        _ => return moderate_value(rng, data_type),
    };
    rng.choice(limits).unwrap().to_string()
}

fn integer_limits(data_type: &DataType) -> (i128, i128) {
    let count = 1 << (8 * data_type.primitive_width().unwrap());
    if data_type.is_signed_integer() { (-count / 2, count / 2 - 1) } else { (0, count - 1) }
}
