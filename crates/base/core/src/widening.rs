//! The changes of a column's type that an append may make.

use arrow_schema::DataType;

/// Returns whether a column of type `from` may become one of the different type `to`. The relation has no cycles.
///
/// A few values may still not fit, such as an integer above 2^53 in a `DOUBLE`, so a conversion must check each one.
pub fn is_widening(from: &DataType, to: &DataType) -> bool {
    use DataType::{Date32, Decimal128, Float64, Timestamp};
    let whole_digits = |precision: &u8, scale: &i8| i16::from(*precision) - i16::from(*scale);
    match (from, to) {
        _ if from == to => false,
        (Date32, Timestamp(..)) => true,
        (Timestamp(from_unit, from_zone), Timestamp(to_unit, to_zone)) => from_unit < to_unit && from_zone == to_zone,
        (_, Float64) => from.is_numeric(),
        (Decimal128(from_precision, from_scale), Decimal128(to_precision, to_scale)) => {
            from_scale <= to_scale && whole_digits(from_precision, from_scale) <= whole_digits(to_precision, to_scale)
        }
        (_, Decimal128(precision, scale)) => {
            from.is_integer() && whole_digits(precision, scale) > i64::MAX.ilog10() as i16
        }
        _ => from.is_integer() && to.is_signed_integer() && from.primitive_width() < to.primitive_width(),
    }
}
