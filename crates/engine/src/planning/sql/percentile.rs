//! `percentile_cont`, also called `quantile_cont`, interpolated with all digits.
//!
//! DataFusion 55 cuts the way between two values to a millionth (datafusion#25266), so that a 98th percentile comes out
//! too low. Everything else stays its own: which values it takes, how it collects them, when it is a minimum or a
//! maximum.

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

use crate::functions::delegate;
use crate::functions::finalized_accumulator::{OwnEnd, OwnGroupsEnd};

/// Returns the replacement for DataFusion's function.
pub fn exact(function: Arc<AggregateUDF>) -> AggregateUDF {
    AggregateUDF::from(ExactPercentile(function))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ExactPercentile(Arc<AggregateUDF>);

/// The value below which this part of them lies, between 0 and 1; `None` without values. What lies between two values
/// is on the straight line between them, as SQL:2003 defines it.
fn interpolate(values: &mut [f64], part: f64) -> Option<f64> {
    let last = values.len().checked_sub(1)?;
    let place = part * last as f64;
    let below = (place.floor() as usize).min(last);
    let (_, low, above) = values.select_nth_unstable_by(below, f64::total_cmp);
    let low = *low;
    let high = above.iter().copied().min_by(f64::total_cmp).unwrap_or(low);
    let way = place - below as f64;
    Some(if way > 0.0 { low + (high - low) * way } else { low })
}

fn of_values(values: &dyn Array, part: f64) -> Result<Option<f64>> {
    let values = cast(values, &DataType::Float64)?;
    let mut values: Vec<f64> = values.as_primitive::<Float64Type>().iter().flatten().collect();
    Ok(interpolate(&mut values, part))
}

/// Returns the second argument of the percentile function `name`.
pub fn fraction(name: &str, args: &AccumulatorArgs<'_>) -> Result<f64> {
    let nothing = RecordBatch::new_empty(Arc::new(Schema::empty()));
    match args.exprs.get(1).map(|fraction| fraction.evaluate(&nothing)) {
        Some(Ok(ColumnarValue::Scalar(ScalarValue::Float64(Some(fraction))))) if (0.0..=1.0).contains(&fraction) => {
            Ok(fraction)
        }
        _ => exec_err!("the fraction of {name} must be a constant from 0 to 1"),
    }
}

/// The part that is asked for, from the lower end.
fn part_asked(args: &AccumulatorArgs<'_>) -> Result<f64> {
    let part = fraction("percentile_cont", args)?;
    let is_descending = args.order_bys.first().is_some_and(|order| order.options.descending);
    Ok(if is_descending { 1.0 - part } else { part })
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
        let (part, data_type) = (part_asked(&args)?, args.return_type().clone());
        let end = move |collected: &mut dyn Accumulator| {
            let state = collected.state()?.iter().map(ScalarValue::to_array).collect::<Result<Vec<ArrayRef>>>()?;
            let value = match state.first().and_then(|lists| lists.as_list_opt::<i32>()) {
                Some(lists) if lists.len() == 1 => of_values(&lists.value(0), part)?,
                _ => return exec_err!("percentile_cont collected no list"),
            };
            // A window goes on from here.
            collected.merge_batch(&state)?;
            ScalarValue::Float64(value).cast_to(&data_type)
        };
        Ok(Box::new(OwnEnd { collected: self.0.accumulator(args)?, end: Arc::new(end) }))
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        let (part, data_type) = (part_asked(&args)?, args.return_type().clone());
        let end = move |collected: &mut dyn GroupsAccumulator, emit_to| {
            let state = collected.state(emit_to)?;
            let Some(lists) = state.first().and_then(|lists| lists.as_list_opt::<i32>()) else {
                return exec_err!("percentile_cont collected no lists");
            };
            let values = (0..lists.len()).map(|group| of_values(&lists.value(group), part));
            Ok(cast(&values.collect::<Result<Float64Array>>()?, &data_type)?)
        };
        Ok(Box::new(OwnGroupsEnd { collected: self.0.create_groups_accumulator(args)?, end: Arc::new(end) }))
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
    fn a_percentile_lies_on_the_line_between_two_values() {
        let check = |values: &[f64], part, expected: Option<f64>| {
            assert_eq!(interpolate(&mut values.to_vec(), part), expected, "{part} of {values:?}");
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
