//! `width_bucket(x, low, high, count)`: the number of the bin of a histogram, as in PostgreSQL.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::datatypes::DataType::{Float64, Int64};
use arrow::datatypes::{Float64Type, Int64Type};
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;

use crate::sql_err;
use crate::strict::{self, Notation};

/// Returns the function, for registration in a session.
pub fn function() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        strict::function("width_bucket", Notation::Call, Some([Float64, Float64, Float64, Int64]), |_| Int64, bins)
    });
    Arc::clone(&FUNCTION)
}

fn bins([value, low, high, count]: [&ArrayRef; 4]) -> Result<ArrayRef> {
    let floats = [value, low, high].map(|values| values.as_primitive::<Float64Type>());
    let bins = count.as_primitive::<Int64Type>().iter().enumerate().map(|(row, count)| {
        let count = count.filter(|_| floats.iter().all(|values| values.is_valid(row)));
        count.map(|count| bin(floats.map(|values| values.value(row)), count)).transpose()
    });
    Ok(Arc::new(bins.collect::<Result<Int64Array>>()?))
}

/// Returns 0 for a value before `low`, and `count + 1` for one at or beyond `high`. The bounds may descend.
fn bin([value, low, high]: [f64; 3], count: i64) -> Result<i64> {
    if !(1..i64::from(i32::MAX)).contains(&count) {
        return sql_err!(
            InvalidArgumentForWidthBucketFunction,
            "the count of width_bucket must be from 1 to 2147483646, not {count}"
        );
    }
    if value.is_nan() || !(high - low).is_finite() || low == high {
        return sql_err!(
            InvalidArgumentForWidthBucketFunction,
            "width_bucket requires a number and two different finite bounds, not {value}, {low} and {high}"
        );
    }
    let direction = (high - low).signum();
    Ok(if value * direction < low * direction {
        0
    } else if value * direction >= high * direction {
        count + 1
    } else {
        // Rounding must not move a value below `high` out of the last bin.
        ((count as f64 * (value - low) / (high - low)) as i64).min(count - 1) + 1
    })
}
