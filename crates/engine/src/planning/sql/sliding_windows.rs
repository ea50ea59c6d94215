//! Sums and means of floats over windows that lose rows: computed by
//! [`moving`](crate::functions::sliding_window), where nothing that has left is felt any more.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, ExprSchemable, WindowFunctionDefinition};

use crate::functions::sliding_window::Moving;

/// Puts our function in the place of DataFusion's.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::WindowFunction(mut call) = expr else { return Ok(Transformed::no(expr)) };
    let params = &call.params;
    let loses_rows = !params.window_frame.is_ever_expanding() && !params.distinct;
    let moving = match &call.fun {
        WindowFunctionDefinition::AggregateUDF(function) if loses_rows => Moving::of(function.name()),
        _ => None,
    };
    let of_floats = |arg: &Expr| arg.get_type(columns).is_ok_and(|data_type| data_type == DataType::Float64);
    match moving.filter(|_| params.args.iter().all(of_floats)) {
        Some(moving) => {
            call.fun = WindowFunctionDefinition::AggregateUDF(moving.function());
            Ok(Transformed::yes(Expr::WindowFunction(call)))
        }
        None => Ok(Transformed::no(Expr::WindowFunction(call))),
    }
}
