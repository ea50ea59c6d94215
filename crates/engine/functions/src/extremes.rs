//! `min` and `max` that order floats as a sort does, with NaN above infinity.
//!
//! With GROUP BY, DataFusion's own functions forget all values that precede a NaN. They also start from the largest
//! finite value, which becomes the result for a group of infinities.

use std::cmp::Ordering;

use arrow::array::{ArrowNativeTypeOp, ArrowPrimitiveType};
use arrow::datatypes::{DataType, Float32Type, Float64Type};
use datafusion::common::Result;
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Documentation, GroupsAccumulator, ReversedUDAF, SetMonotonicity,
    Signature,
};
use datafusion_functions_aggregate_common::aggregate::groups_accumulator::prim_op::PrimitiveGroupsAccumulator;

use crate::{batch_totals, delegate};

/// Wraps DataFusion's `min` or `max`.
pub fn with_total_order(function: &AggregateUDF) -> AggregateUDF {
    AggregateUDF::from(Extreme(function.clone()))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Extreme(AggregateUDF);

impl AggregateUDFImpl for Extreme {
    delegate! {
        to self.0;
        fn name(&self) -> &str;
        fn signature(&self) -> &Signature;
        fn coerce_types(&self, arg_types: &[DataType]) -> Result<Vec<DataType>>;
        fn return_type(&self, arg_types: &[DataType]) -> Result<DataType>;
        fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>>;
        fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool;
        fn is_descending(&self) -> Option<bool>;
        fn order_sensitivity(&self) -> AggregateOrderSensitivity;
        fn documentation(&self) -> Option<&Documentation>;
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }

    fn set_monotonicity(&self, data_type: &DataType) -> SetMonotonicity {
        self.0.inner().set_monotonicity(data_type)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if *args.return_type() != DataType::Utf8 {
            return self.0.accumulator(args);
        }
        let direction = if self.name() == "max" { Ordering::Greater } else { Ordering::Less };
        Ok(batch_totals::extreme(self.0.accumulator(args)?, direction))
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        let is_max = self.name() == "max";
        match args.return_type() {
            DataType::Float32 => Ok(accumulator::<Float32Type>(is_max)),
            DataType::Float64 => Ok(accumulator::<Float64Type>(is_max)),
            _ => self.0.create_groups_accumulator(args),
        }
    }
}

fn accumulator<T: ArrowPrimitiveType + Send>(is_max: bool) -> Box<dyn GroupsAccumulator> {
    let update = move |best: &mut T::Native, value: T::Native| {
        if value.is_gt(*best) == is_max {
            *best = value;
        }
    };
    let start = if is_max { T::Native::MIN_TOTAL_ORDER } else { T::Native::MAX_TOTAL_ORDER };
    Box::new(PrimitiveGroupsAccumulator::<T, _>::new(&T::DATA_TYPE, update).with_starting_value(start))
}
