//! Ranks and estimated counts are signed 64-bit integers, as in PostgreSQL.
//!
//! DataFusion 55 returns `UInt64`. Combined with a signed integer that becomes a decimal, so `row_number() / 8` keeps
//! its fraction. The cast is added while the statement is planned, because the planner checks operand types itself.

use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::expr::{AggregateFunction, WindowFunction, WindowFunctionParams};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawAggregateExpr, RawWindowExpr};
use datafusion::logical_expr::{Expr, cast};

/// The functions that return `UInt64`.
const UNSIGNED_FUNCTIONS: [&str; 5] = ["row_number", "rank", "dense_rank", "ntile", "approx_distinct"];

/// Casts the results of the `UNSIGNED_FUNCTIONS` to `Int64`.
#[derive(Debug)]
pub struct SignedResults;

impl ExprPlanner for SignedResults {
    fn plan_aggregate(&self, call: RawAggregateExpr) -> Result<PlannerResult<RawAggregateExpr>> {
        if !UNSIGNED_FUNCTIONS.contains(&call.func.name()) {
            return Ok(PlannerResult::Original(call));
        }
        let RawAggregateExpr { func, args, distinct, filter, order_by, null_treatment } = call;
        let call = AggregateFunction::new_udf(func, args, distinct, filter, order_by, null_treatment);
        Ok(PlannerResult::Planned(cast(Expr::AggregateFunction(call), DataType::Int64)))
    }

    fn plan_window(&self, call: RawWindowExpr) -> Result<PlannerResult<RawWindowExpr>> {
        if !UNSIGNED_FUNCTIONS.contains(&call.func_def.name()) {
            return Ok(PlannerResult::Original(call));
        }
        let RawWindowExpr { func_def, args, partition_by, order_by, window_frame, filter, null_treatment, distinct } =
            call;
        let params =
            WindowFunctionParams { args, partition_by, order_by, window_frame, filter, null_treatment, distinct };
        Ok(PlannerResult::Planned(cast(Expr::from(WindowFunction { fun: func_def, params }), DataType::Int64)))
    }
}
