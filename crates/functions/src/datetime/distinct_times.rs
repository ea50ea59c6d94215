//! Evaluates a function once for each distinct time of a batch.
//!
//! A batch of hourly readings has at most 24 distinct times. Applying the calendar to every row would cost more than
//! the rest of a query that groups by hour or day.

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, UInt32Array};
use arrow::compute::{cast, take};
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::Result;
use datafusion::logical_expr::ColumnarValue;
use overlay_columnar::dictionary_column::CodeAssigner;

/// The minimum number of rows per distinct time for which deduplication is used.
const ROWS_PER_TIME_MIN: usize = 4;

/// Applies a row-wise function. Deduplicates only if the arguments are constants and one column of timestamps
/// without NULLs.
pub fn evaluate(args: &[ColumnarValue], function: impl Fn(&[ColumnarValue]) -> Result<ArrayRef>) -> Result<ArrayRef> {
    let mut columns = args.iter().enumerate().filter_map(|(index, value)| match value {
        ColumnarValue::Array(array) => Some((index, array)),
        ColumnarValue::Scalar(_) => None,
    });
    if let (Some((index, column)), None) = (columns.next(), columns.next())
        && matches!(column.data_type(), DataType::Timestamp(..))
        && column.null_count() == 0
        && let Some((times, positions)) = distinct_times(cast(column, &DataType::Int64)?.as_primitive::<Int64Type>())
    {
        let mut args = args.to_vec();
        args[index] = ColumnarValue::Array(cast(&times, column.data_type())?);
        return Ok(take(&function(&args)?, &positions, None)?);
    }
    function(args)
}

/// Returns the distinct times, and for each row the position of its time among them; `None` if there are too many.
fn distinct_times(times: &Int64Array) -> Option<(Int64Array, UInt32Array)> {
    let mut distinct = CodeAssigner::new((times.len() / ROWS_PER_TIME_MIN).min(usize::from(u16::MAX)));
    let mut positions = Vec::with_capacity(times.len());
    for time in times.values() {
        positions.push(u32::from(distinct.code(*time as u64)?));
    }
    let values = Int64Array::from_iter_values(distinct.values().iter().map(|bits| *bits as i64));
    Some((values, UInt32Array::from(positions)))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use arrow::array::TimestampMillisecondArray;

    use super::*;

    #[test]
    fn evaluates_each_distinct_time_once_if_there_are_few() {
        for (distinct, expected) in [(25, 25), (26, 100)] {
            let times: ArrayRef =
                Arc::new(TimestampMillisecondArray::from_iter_values((0..100).map(|row| row % distinct)));
            let evaluated_rows = Cell::new(0);
            let identity =
                |args: &[ColumnarValue]| args[0].to_array(1).inspect(|times| evaluated_rows.set(times.len()));
            assert_eq!(&evaluate(&[ColumnarValue::Array(Arc::clone(&times))], identity).unwrap(), &times);
            assert_eq!(evaluated_rows.get(), expected);
        }
    }
}
