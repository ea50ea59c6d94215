//! `percentile_disc` and `mode`, which DataFusion 55 lacks.
//!
//! Both are accepted in PostgreSQL's form, `percentile_disc(0.98) WITHIN GROUP (ORDER BY x)` and `mode() WITHIN GROUP
//! (ORDER BY x)`, and in DuckDB's, `quantile_disc(x, 0.98)` and `mode(x)`. They collect the values that are not NULL
//! with the accumulator of `array_agg`, sort them, and return one of them.

use std::cmp::Reverse;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::compute::{partition, sort};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::functions_aggregate::array_agg::ArrayAggAccumulator;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::{AggregateOrderSensitivity, format_state_name};
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature, Volatility};

use crate::finalized_accumulator::FinalizedAccumulator;
use crate::percentile;
use crate::sql_err;

/// Returns `mode` and `percentile_disc`.
pub fn functions() -> [AggregateUDF; 2] {
    let new =
        |is_mode| AggregateUDF::from(OrderedSet { is_mode, signature: Signature::user_defined(Volatility::Immutable) });
    [new(true), new(false).with_aliases(["quantile_disc"])]
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct OrderedSet {
    is_mode: bool,
    signature: Signature,
}

/// Returns the index of the discrete percentile: the first position that covers at least `fraction` of the sorted
/// values.
fn percentile_index(sorted: &ArrayRef, fraction: f64) -> usize {
    ((fraction * sorted.len() as f64).ceil() as usize).saturating_sub(1)
}

/// Returns the index of the most frequent value. In a tie, the value that sorts first wins.
fn mode_index(sorted: &ArrayRef) -> Result<usize> {
    let runs = partition(std::slice::from_ref(sorted))?.ranges();
    Ok(runs.into_iter().min_by_key(|run| Reverse(run.len())).map_or(0, |run| run.start))
}

impl AggregateUDFImpl for OrderedSet {
    fn name(&self) -> &str {
        if self.is_mode { "mode" } else { "percentile_disc" }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, arg_types: &[DataType]) -> Result<Vec<DataType>> {
        let value_type = |value: &DataType| match value {
            DataType::Dictionary(_, values) => values.as_ref().clone(),
            other => other.clone(),
        };
        match (self.is_mode, arg_types) {
            (true, [value]) => Ok(vec![value_type(value)]),
            (false, [value, fraction]) if fraction.is_numeric() => Ok(vec![value_type(value), DataType::Float64]),
            (true, _) => {
                sql_err!(UndefinedFunction, "invalid arguments for mode; use mode() WITHIN GROUP (ORDER BY value)")
            }
            (false, _) => sql_err!(
                UndefinedFunction,
                "invalid arguments for percentile_disc; use percentile_disc(fraction) WITHIN GROUP (ORDER BY value) \
                 with a single fraction"
            ),
        }
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        Ok(self.coerce_types(arg_types)?.swap_remove(0))
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let value = Field::new_list_field(args.return_type().clone(), true);
        Ok(vec![Arc::new(Field::new_list(format_state_name(args.name, "values"), value, true))])
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if args.is_distinct {
            return sql_err!(
                FeatureNotSupported,
                "{}(DISTINCT …) is not supported; use SELECT DISTINCT in a subquery",
                self.name()
            );
        }
        let fraction = if self.is_mode { None } else { Some(percentile::fraction_argument(self.name(), &args)?) };
        let order = args.order_bys.first().map(|key| key.options);
        let finalize = move |accumulator: &mut dyn Accumulator| {
            let ScalarValue::List(list) = accumulator.evaluate()? else {
                return internal_err!("array_agg did not return a list");
            };
            if list.values().is_empty() {
                return ScalarValue::try_from(list.value_type());
            }
            let sorted = sort(list.values(), order)?;
            let index = match fraction {
                Some(fraction) => percentile_index(&sorted, fraction),
                None => mode_index(&sorted)?,
            };
            // A slice would keep all values alive.
            Ok(ScalarValue::try_from_array(&sorted, index)?.compacted())
        };
        let inner = Box::new(ArrayAggAccumulator::try_new(args.return_type(), true)?);
        Ok(Box::new(FinalizedAccumulator { inner, finalize: Arc::new(finalize) }))
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn supports_within_group_clause(&self) -> bool {
        true
    }
}
