//! Supplies the implicit arguments of `nowcast(x) OVER (PARTITION BY …, parameter ORDER BY utc)`.
//!
//! A window function sees only its arguments, so the window's time and parameter keys are appended to them.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, ExprSchemable, WindowFunctionDefinition};
use overlay_functions::sql_err;

use super::nowcast::NAME;

/// The column that determines whether a NowCast is defined for a row.
const PARAMETER: &str = "parameter";

/// Appends the time and parameter arguments, or fails if the window does not specify them.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::WindowFunction(mut call) = expr else { return Ok(Transformed::no(expr)) };
    let is_nowcast = matches!(&call.fun, WindowFunctionDefinition::WindowUDF(function) if function.name() == NAME);
    if !is_nowcast || call.params.args.len() != 1 {
        return Ok(Transformed::no(Expr::WindowFunction(call)));
    }
    let is_parameter = |key: &&Expr| key.column_refs().iter().any(|column| column.name == PARAMETER);
    let parameter = call.params.partition_by.iter().find(is_parameter).cloned();
    let time = match call.params.order_by.as_slice() {
        [key] if key.asc && matches!(key.expr.get_type(columns), Ok(DataType::Timestamp(..))) => Some(key.expr.clone()),
        _ => None,
    };
    let (Some(parameter), Some(time)) = (parameter, time) else {
        return sql_err!(
            WindowingError,
            "{NAME} requires a window over the hours of one site and parameter; use OVER (PARTITION BY \
                 full_aqs_id, parameter ORDER BY utc)"
        );
    };
    call.params.args.extend([time, parameter]);
    Ok(Transformed::yes(Expr::WindowFunction(call)))
}
