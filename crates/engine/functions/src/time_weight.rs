//! `time_weight(method, time, value)`: the mean of a value over time, as TimescaleDB's `average(time_weight(…))`.
//!
//! The result is the area under the curve from the first reading to the last, divided by the time between them. It is
//! NULL if there is no such time. Rows with a NULL are ignored.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Float64Array, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Schema};
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::{AggregateOrderSensitivity, format_state_name};
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, ColumnarValue, Signature, Volatility};
use overlay_columnar::ordered;

use crate::sql_err;

/// Returns the function, for registration in a session.
pub fn function() -> AggregateUDF {
    AggregateUDF::from(TimeWeight(Signature::user_defined(Volatility::Immutable)))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct TimeWeight(Signature);

impl AggregateUDFImpl for TimeWeight {
    fn name(&self) -> &str {
        "time_weight"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn coerce_types(&self, arg_types: &[DataType]) -> Result<Vec<DataType>> {
        match arg_types {
            [method, time @ (DataType::Timestamp(..) | DataType::Date32), value]
                if (method.is_string() || method.is_null()) && (value.is_numeric() || value.is_null()) =>
            {
                Ok(vec![DataType::Utf8, time.clone(), DataType::Float64])
            }
            _ => sql_err!(
                UndefinedFunction,
                "invalid arguments; use average(time_weight('linear', utc, value)), or 'locf'"
            ),
        }
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let list = |name, item| Field::new(format_state_name(args.name, name), DataType::new_list(item, true), true);
        Ok(vec![Arc::new(list("times", DataType::Int64)), Arc::new(list("values", DataType::Float64))])
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let empty_batch = RecordBatch::new_empty(Arc::new(Schema::empty()));
        let method = match args.exprs.first().map(|method| method.evaluate(&empty_batch)) {
            Some(Ok(ColumnarValue::Scalar(ScalarValue::Utf8(Some(method))))) => method.to_lowercase(),
            _ => String::new(),
        };
        match method.as_str() {
            _ if args.is_distinct => {
                sql_err!(FeatureNotSupported, "time_weight(DISTINCT …) is not supported; remove DISTINCT")
            }
            "linear" | "trapezoidal" => Ok(Box::new(Readings { is_linear: true, points: Vec::new() })),
            "locf" => Ok(Box::new(Readings { is_linear: false, points: Vec::new() })),
            _ => sql_err!(InvalidParameterValue, "the method of time_weight must be the constant 'linear' or 'locf'"),
        }
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }
}

/// The readings of one group, in any order.
#[derive(Debug)]
struct Readings {
    /// Whether the value changes linearly between two readings, instead of staying at the earlier one.
    is_linear: bool,
    points: Vec<(i64, f64)>,
}

impl Readings {
    fn add(&mut self, times: &ArrayRef, values: &ArrayRef) -> Result<()> {
        let (Some(times), Some(values)) = (ordered::keys(times), values.as_primitive_opt::<Float64Type>()) else {
            return internal_err!("time_weight expected times and floats");
        };
        self.points.extend(times.iter().zip(values).filter_map(|(time, value)| time.zip(value)));
        Ok(())
    }
}

impl Accumulator for Readings {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(&values[1], &values[2])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        // Ordering equal times by value makes the result independent of the order of arrival.
        self.points.sort_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        let mut area = 0.0;
        let mut duration = 0.0;
        for (earlier, later) in self.points.iter().zip(self.points.iter().skip(1)) {
            let length = later.0.abs_diff(earlier.0) as f64;
            area += length * if self.is_linear { earlier.1.midpoint(later.1) } else { earlier.1 };
            duration += length;
        }
        Ok(ScalarValue::Float64((duration > 0.0).then(|| area / duration)))
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.points.capacity() * size_of::<(i64, f64)>()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let (times, values): (Vec<i64>, Vec<f64>) = self.points.iter().copied().unzip();
        let columns: [ArrayRef; 2] = [Arc::new(Int64Array::from(times)), Arc::new(Float64Array::from(values))];
        Ok(columns.map(|column| SingleRowListArrayBuilder::new(column).build_list_scalar()).into())
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        let lists = states[0].as_list::<i32>().iter().zip(states[1].as_list::<i32>().iter());
        lists.filter_map(|(times, values)| times.zip(values)).try_for_each(|(times, values)| self.add(&times, &values))
    }
}
