//! Rounds floats with vector instructions. The baseline of x86-64 has none, and calls a function for each value.

use std::sync::Arc;

use arrow::array::{Array, AsArray, Float64Array};
use arrow::datatypes::Float64Type;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF};
use overlay_columnar::vectorized::vectorized;

use crate::wrapped_function::wrap_function;

/// Wraps DataFusion's `floor`, `ceil` and `round` without changing their results. Returns other functions unchanged.
pub fn with_vectors(function: Arc<ScalarUDF>) -> Arc<ScalarUDF> {
    if matches!(function.name(), "floor" | "ceil" | "round") { wrap_function(function, invoke) } else { function }
}

fn invoke(function: &ScalarUDF, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
    if let [ColumnarValue::Array(values), digits @ ..] = args.args.as_slice()
        && let Some(floats) = values.as_primitive_opt::<Float64Type>()
    {
        match (function.name(), digits) {
            ("floor", []) => return Ok(apply(floats, f64::floor)),
            ("ceil", []) => return Ok(apply(floats, f64::ceil)),
            ("round", []) => return Ok(apply(floats, f64::round)),
            ("round", [ColumnarValue::Scalar(ScalarValue::Int32(Some(digits @ 0..=15)))]) => {
                let factor = 10_f64.powi(*digits);
                return Ok(apply(floats, move |value| (value * factor).round() / factor));
            }
            _ => {}
        }
    }
    function.inner().invoke_with_args(args)
}

fn apply(floats: &Float64Array, round: impl Fn(f64) -> f64) -> ColumnarValue {
    let mut results = floats.values().to_vec();
    let values = results.as_mut_slice();
    vectorized(
        #[inline(always)]
        move || {
            for value in values {
                *value = round(*value);
            }
        },
    );
    ColumnarValue::Array(Arc::new(Float64Array::new(results.into(), floats.nulls().cloned())))
}
