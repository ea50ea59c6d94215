//! `last_value(value) FILTER (WHERE condition)` in a window, as a function of both arguments.
//!
//! An ASOF join carries the latest row of one side forward with it. The engine computes it for a whole series at once,
//! but cannot read the filter of DataFusion's window expression.

use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, BooleanArray};
use arrow::datatypes::DataType;
use datafusion::common::cast::as_boolean_array;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature, Volatility};

use crate::sql_err;

/// The name of the function in plans.
pub const NAME: &str = "last_where";

/// Returns the function. Its frame must start at the first row.
pub fn function() -> Arc<AggregateUDF> {
    static FUNCTION: LazyLock<Arc<AggregateUDF>> =
        LazyLock::new(|| Arc::new(AggregateUDF::from(LastWhere(Signature::any(2, Volatility::Immutable)))));
    Arc::clone(&FUNCTION)
}

/// Returns for each row the index of the last row up to it for which the condition holds.
pub fn last_rows(conditions: &BooleanArray) -> impl Iterator<Item = Option<usize>> {
    let mut last = None;
    conditions.iter().enumerate().map(move |(row, holds)| {
        last = if holds == Some(true) { Some(row) } else { last };
        last
    })
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct LastWhere(Signature);

impl AggregateUDFImpl for LastWhere {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(types.first().cloned().unwrap_or(DataType::Null))
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Last(ScalarValue::try_from(args.return_type())?)))
    }
}

#[derive(Debug)]
struct Last(ScalarValue);

impl Accumulator for Last {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        if let Some(row) = last_rows(as_boolean_array(&values[1])?).last().flatten() {
            self.0 = ScalarValue::try_from_array(&values[0], row)?.compacted();
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(self.0.clone())
    }

    fn size(&self) -> usize {
        self.0.size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        sql_err!(WrongObjectType, "{NAME} is only a window function")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        sql_err!(WrongObjectType, "{NAME} is only a window function")
    }
}
