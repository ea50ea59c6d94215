//! Computes floating-point sums and averages over sliding frames with [`overlay_functions::sliding_window`], so that
//! rows that have left the frame leave no rounding error behind.
//!
//! DataFusion cannot remove rows from `bool_and` and `bool_or` at all, so they become `min` and `max`.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::functions_aggregate::min_max::{max_udaf, min_udaf};
use datafusion::logical_expr::{Expr, ExprSchemable, WindowFunctionDefinition};
use overlay_functions::sliding_window::MovingAggregate;

/// Replaces DataFusion's aggregate by its sliding-window version, if the frame slides.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::WindowFunction(mut call) = expr else { return Ok(Transformed::no(expr)) };
    if matches!(call.fun.name(), "bool_and" | "bool_or") && !call.params.window_frame.is_ever_expanding() {
        let extreme = if call.fun.name() == "bool_and" { min_udaf() } else { max_udaf() };
        call.fun = WindowFunctionDefinition::AggregateUDF(extreme);
        call.params.distinct = false;
        return Ok(Transformed::yes(Expr::WindowFunction(call)));
    }
    let params = &call.params;
    let is_sliding = !params.window_frame.is_ever_expanding() && !params.distinct;
    let aggregate = match &call.fun {
        WindowFunctionDefinition::AggregateUDF(function) if is_sliding => MovingAggregate::from_name(function.name()),
        _ => None,
    };
    let is_float = |arg: &Expr| arg.get_type(columns).is_ok_and(|data_type| data_type == DataType::Float64);
    match aggregate.filter(|_| params.args.iter().all(is_float)) {
        Some(aggregate) => {
            call.fun = WindowFunctionDefinition::AggregateUDF(aggregate.function());
            Ok(Transformed::yes(Expr::WindowFunction(call)))
        }
        None => Ok(Transformed::no(Expr::WindowFunction(call))),
    }
}
