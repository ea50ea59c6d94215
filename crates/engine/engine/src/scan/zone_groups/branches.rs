//! Evaluates a `CASE` whose results are constants, such as a category or the `1` of a conditional count.
//!
//! DataFusion copies the rows of each branch and merges the results. Here each condition yields a bit per row, and the
//! number of the row's branch serves as a dictionary code.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::buffer::BooleanBuffer;
use datafusion::common::ScalarValue;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{CaseExpr, Literal};
use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::TableSchema;

use crate::scan::conditions::{Condition, Effort};

/// The conditions and results of a `CASE`.
pub(super) struct Branches {
    conditions: Vec<Condition>,
    /// One value for each condition, followed by that of `ELSE`.
    pub results: ArrayRef,
}

impl Branches {
    /// Returns `None` unless `expr` is a `CASE WHEN` with constant results.
    pub fn new(expr: &Arc<dyn PhysicalExpr>, table: &TableSchema) -> Option<Branches> {
        let case = expr.downcast_ref::<CaseExpr>().filter(|case| case.expr().is_none())?;
        let data_type = expr.data_type(table.arrow()).ok()?;
        let constant =
            |result: &Arc<dyn PhysicalExpr>| result.downcast_ref::<Literal>()?.value().cast_to(&data_type).ok();
        let otherwise = case.else_expr().map_or_else(|| ScalarValue::try_from(&data_type).ok(), constant);
        let results = case.when_then_expr().iter().map(|(_, result)| constant(result)).chain([otherwise]);
        let results = ScalarValue::iter_to_array(results.collect::<Option<Vec<_>>>()?).ok()?;
        let conditions = case.when_then_expr().iter().map(|(condition, _)| Condition::new(condition, table));
        Some(Branches { conditions: conditions.collect::<Option<_>>()?, results })
    }

    /// Returns the index of each row's result, or `None` if a condition fails.
    pub fn codes(&self, zone: &ZoneRows) -> Option<Vec<u16>> {
        let mut codes = vec![[0_u16; 16]; zone.len().div_ceil(16)];
        let mut undecided = BooleanBuffer::new_set(zone.len());
        for condition in &self.conditions {
            undecided = &undecided & &!&condition.mask(zone, undecided.clone(), Effort::Any)?;
            // A row's code is the number of conditions that it has failed.
            for (codes, word) in codes.chunks_mut(4).zip(undecided.bit_chunks().iter_padded()) {
                for (codes, shift) in codes.iter_mut().zip([0, 16, 32, 48]) {
                    let bits = (word >> shift) as u16;
                    *codes = std::array::from_fn(|bit| codes[bit] + u16::from(bits & 1 << bit != 0));
                }
            }
        }
        let mut codes = codes.into_flattened();
        codes.truncate(zone.len());
        Some(codes)
    }
}
