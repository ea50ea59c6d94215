//! An integer sum that accumulates in 128 bits and fails if the final result does not fit in 64.
//!
//! DataFusion 55 sums integers in 64 bits and wraps on overflow. Its decimal sum has 128 bits, which no realistic
//! number of 64-bit values can overflow. Integers are therefore summed as decimals with scale 0 and cast back at the
//! end. Similarly, high-precision decimals are summed in 256 bits and cast back to 128.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DECIMAL256_MAX_PRECISION, DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, GroupsAccumulator, ReversedUDAF, Signature, Volatility,
};

use crate::finalized_accumulator::{FinalizedAccumulator, FinalizedGroupsAccumulator};
use crate::{batch_totals, exact_cast};

/// The SQL name of the function.
pub const NAME: &str = "exact_sum";

/// The input type. A signed or unsigned 64-bit integer has at most 20 digits.
pub const SUMMED_TYPE: DataType = DataType::Decimal128(20, 0);

/// Returns the function. It is not named `sum`, because the optimizer would apply rewrites that are valid only for
/// DataFusion's own `sum`.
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

/// Returns the wider field in which a sum with this result type is accumulated.
fn accumulator_field(result: &FieldRef) -> FieldRef {
    let wide_type = match result.data_type() {
        DataType::Decimal128(_, scale) => DataType::Decimal256(DECIMAL256_MAX_PRECISION, *scale),
        _ => DataType::Decimal128(DECIMAL128_MAX_PRECISION, 0),
    };
    Arc::new(Field::new(result.name(), wide_type, true))
}

fn widened_args(args: AccumulatorArgs<'_>) -> AccumulatorArgs<'_> {
    AccumulatorArgs { return_field: accumulator_field(&args.return_field), ..args }
}

fn with_narrowing(result_type: DataType, inner: Box<dyn Accumulator>) -> Box<dyn Accumulator> {
    let finalize = move |sum: &mut dyn Accumulator| {
        ScalarValue::try_from_array(&exact_cast(&sum.evaluate()?.to_array()?, &result_type)?, 0)
    };
    Box::new(FinalizedAccumulator { inner, finalize: Arc::new(finalize) })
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
        let return_field = accumulator_field(&args.return_field);
        sum_udaf().state_fields(StateFieldsArgs { return_field, ..args })
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let result_type = args.return_type().clone();
        Ok(with_narrowing(result_type, batch_totals::sum(sum_udaf().accumulator(widened_args(args))?)))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(with_narrowing(args.return_type().clone(), sum_udaf().create_sliding_accumulator(widened_args(args))?))
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        sum_udaf().groups_accumulator_supported(widened_args(args))
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        let result_type = args.return_type().clone();
        let inner = sum_udaf().create_groups_accumulator(widened_args(args))?;
        let finalize =
            move |sums: &mut dyn GroupsAccumulator, emit_to| Ok(exact_cast(&sums.evaluate(emit_to)?, &result_type)?);
        Ok(Box::new(FinalizedGroupsAccumulator { inner, finalize: Arc::new(finalize) }))
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }
}
