//! `percentile_cont` (alias `quantile_cont`) with full-precision interpolation.
//!
//! DataFusion 55 truncates the interpolation weight to six decimal places (datafusion#25266), which makes a 98th
//! percentile too low. Only the final step is replaced. Argument handling, value collection and the simplification to
//! `min` or `max` are delegated to DataFusion.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Float64Type, Schema};
use datafusion::common::{Result, ScalarValue, exec_err};
use datafusion::logical_expr::function::{AccumulatorArgs, AggregateFunctionSimplification, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, ColumnarValue, GroupsAccumulator, Signature,
};

use crate::delegate;
use crate::finalized_accumulator::{FinalizedAccumulator, FinalizedGroupsAccumulator};
use crate::sql_err;

/// Returns the replacement for DataFusion's function.
pub fn exact(function: Arc<AggregateUDF>) -> AggregateUDF {
    AggregateUDF::from(ExactPercentile(function))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ExactPercentile(Arc<AggregateUDF>);

/// Returns the percentile at `fraction` (0 to 1), or `None` if `values` is empty. Interpolates linearly between
/// adjacent values, as SQL:2003 defines.
fn interpolate(values: &mut [f64], fraction: f64) -> Option<f64> {
    let last = values.len().checked_sub(1)?;
    let position = fraction * last as f64;
    let low_index = (position.floor() as usize).min(last);
    let (_, low, larger_values) = values.select_nth_unstable_by(low_index, f64::total_cmp);
    let low = *low;
    let high = larger_values.iter().copied().min_by(f64::total_cmp).unwrap_or(low);
    let weight = position - low_index as f64;
    Some(if weight > 0.0 { low + (high - low) * weight } else { low })
}

fn percentile_of(values: &dyn Array, fraction: f64) -> Result<Option<f64>> {
    let values = cast(values, &DataType::Float64)?;
    let mut values: Vec<f64> = values.as_primitive::<Float64Type>().iter().flatten().collect();
    Ok(interpolate(&mut values, fraction))
}

/// Returns the second argument of the percentile function `name`.
pub fn fraction_argument(name: &str, args: &AccumulatorArgs<'_>) -> Result<f64> {
    let empty_batch = RecordBatch::new_empty(Arc::new(Schema::empty()));
    match args.exprs.get(1).map(|fraction| fraction.evaluate(&empty_batch)) {
        Some(Ok(ColumnarValue::Scalar(ScalarValue::Float64(Some(fraction))))) if (0.0..=1.0).contains(&fraction) => {
            Ok(fraction)
        }
        _ => sql_err!(NumericValueOutOfRange, "the fraction of {name} must be a constant from 0 to 1"),
    }
}

/// Returns the requested fraction, converted to ascending order.
fn ascending_fraction(args: &AccumulatorArgs<'_>) -> Result<f64> {
    let requested = fraction_argument("percentile_cont", args)?;
    let is_descending = args.order_bys.first().is_some_and(|order| order.options.descending);
    Ok(if is_descending { 1.0 - requested } else { requested })
}

impl AggregateUDFImpl for ExactPercentile {
    delegate! {
        to self.0;
        fn name(&self) -> &str;
        fn aliases(&self) -> &[String];
        fn signature(&self) -> &Signature;
        fn return_type(&self, arg_types: &[DataType]) -> Result<DataType>;
        fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>>;
        fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool;
        fn simplify(&self) -> Option<AggregateFunctionSimplification>;
        fn supports_within_group_clause(&self) -> bool;
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if args.return_type().is_null() || args.expr_fields.first().is_none_or(|field| field.data_type().is_null()) {
            return self.0.accumulator(args);
        }
        let fraction = ascending_fraction(&args)?;
        let data_type = args.return_type().clone();
        let finalize = move |accumulator: &mut dyn Accumulator| {
            let state = accumulator.state()?.iter().map(ScalarValue::to_array).collect::<Result<Vec<ArrayRef>>>()?;
            let value = match state.first().and_then(|lists| lists.as_list_opt::<i32>()) {
                Some(lists) if lists.len() == 1 => percentile_of(&lists.value(0), fraction)?,
                _ => return exec_err!("the state of percentile_cont is not a single list"),
            };
            // Restore the state, because a window function continues to use this accumulator.
            accumulator.merge_batch(&state)?;
            ScalarValue::Float64(value).cast_to(&data_type)
        };
        Ok(Box::new(FinalizedAccumulator { inner: self.0.accumulator(args)?, finalize: Arc::new(finalize) }))
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        let fraction = ascending_fraction(&args)?;
        let data_type = args.return_type().clone();
        let finalize = move |accumulator: &mut dyn GroupsAccumulator, emit_to| {
            let state = accumulator.state(emit_to)?;
            let Some(lists) = state.first().and_then(|lists| lists.as_list_opt::<i32>()) else {
                return exec_err!("the state of percentile_cont is not a list array");
            };
            let values = (0..lists.len()).map(|group| percentile_of(&lists.value(group), fraction));
            Ok(cast(&values.collect::<Result<Float64Array>>()?, &data_type)?)
        };
        let inner = self.0.create_groups_accumulator(args)?;
        Ok(Box::new(FinalizedGroupsAccumulator { inner, finalize: Arc::new(finalize) }))
    }

    /// Requires no sorted input, so that one query can have percentiles of several columns.
    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interpolates_linearly_between_adjacent_values() {
        let check = |values: &[f64], fraction, expected: Option<f64>| {
            assert_eq!(interpolate(&mut values.to_vec(), fraction), expected, "{fraction} of {values:?}");
        };
        check(&[], 0.5, None);
        check(&[4.0], 0.98, Some(4.0));
        check(&[11.0, 1.0, 7.0, 3.0, 5.0], 0.75, Some(7.0));
        check(&[11.0, 1.0, 7.0, 3.0, 5.0], 0.5625, Some(5.5));
        check(&[11.0, 1.0, 7.0, 3.0, 5.0], 0.0, Some(1.0));
        check(&[11.0, 1.0, 7.0, 3.0, 5.0], 1.0, Some(11.0));
        check(&[f64::INFINITY, 1.0], 0.0, Some(1.0));
    }
}
