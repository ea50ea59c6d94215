//! The sum of integers that may be large: collected in 128 bits, an error if the end does not fit into 64.
//!
//! DataFusion 55 adds in 64 bits and wraps. Its sum of decimals has 128, which hold 2^63 as often as there can be rows;
//! so the values go there as decimals without a fraction, and come back as the integer that a sum of integers is.
//! Likewise, decimals of many digits are collected in 256 bits and come back in 128.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DECIMAL256_MAX_PRECISION, DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, GroupsAccumulator, ReversedUDAF, Signature, Volatility,
};

use super::finalized_accumulator::{OwnEnd, OwnGroupsEnd};

/// What the function is called.
pub const NAME: &str = "exact_sum";

/// What it takes: 64 bits with or without a sign have at most 20 digits.
pub const SUMMED_TYPE: DataType = DataType::Decimal128(20, 0);

/// The function. It has a name of its own, because the optimizer knows more of `sum` than holds for it.
pub fn exact_sum() -> Arc<AggregateUDF> {
    static FUNCTION: LazyLock<Arc<AggregateUDF>> = LazyLock::new(|| {
        let signature = Signature::any(1, Volatility::Immutable);
        Arc::new(AggregateUDF::from(ExactSum { signature }))
    });
    Arc::clone(&FUNCTION)
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ExactSum {
    signature: Signature,
}

/// Returns the field in which a sum with this result is collected.
fn collected_field(result: &FieldRef) -> FieldRef {
    let collected = match result.data_type() {
        DataType::Decimal128(_, scale) => DataType::Decimal256(DECIMAL256_MAX_PRECISION, *scale),
        _ => DataType::Decimal128(DECIMAL128_MAX_PRECISION, 0),
    };
    Arc::new(Field::new(result.name(), collected, true))
}

fn collecting(args: AccumulatorArgs<'_>) -> AccumulatorArgs<'_> {
    AccumulatorArgs { return_field: collected_field(&args.return_field), ..args }
}

/// Casts the sums to the result type; fails if one does not fit.
fn narrowed(sums: &dyn Array, result: &DataType) -> Result<ArrayRef> {
    let options = CastOptions { safe: false, ..CastOptions::default() };
    Ok(cast_with_options(sums, result, &options)?)
}

fn ending(result: DataType, collected: Box<dyn Accumulator>) -> Box<dyn Accumulator> {
    let end = move |sum: &mut dyn Accumulator| {
        ScalarValue::try_from_array(&narrowed(&sum.evaluate()?.to_array()?, &result)?, 0)
    };
    Box::new(OwnEnd { collected, end: Arc::new(end) })
}

impl AggregateUDFImpl for ExactSum {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        Ok(match arg_types {
            [DataType::Decimal256(_, scale)] => DataType::Decimal128(DECIMAL128_MAX_PRECISION, *scale),
            _ => DataType::Int64,
        })
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let return_field = collected_field(&args.return_field);
        sum_udaf().state_fields(StateFieldsArgs { return_field, ..args })
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(ending(args.return_type().clone(), sum_udaf().accumulator(collecting(args))?))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(ending(args.return_type().clone(), sum_udaf().create_sliding_accumulator(collecting(args))?))
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        sum_udaf().groups_accumulator_supported(collecting(args))
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        let result = args.return_type().clone();
        let collected = sum_udaf().create_groups_accumulator(collecting(args))?;
        Ok(Box::new(OwnGroupsEnd {
            collected,
            end: Arc::new(move |sums, emit_to| narrowed(&sums.evaluate(emit_to)?, &result)),
        }))
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }
}
