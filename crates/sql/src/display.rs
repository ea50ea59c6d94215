//! Formats planned expressions for messages.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::ScalarUDF;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_expr_common::physical_expr::fmt_sql;
use overlay_functions::{canonical, opaque};

use crate::walk::Walk;

/// Formats a condition as SQL, omitting the internal functions that only pass a value through.
pub fn display_condition(condition: &Arc<dyn PhysicalExpr>) -> String {
    let functions: Vec<Arc<ScalarUDF>> = canonical::functions().chain([opaque::function()]).collect();
    let stripped = Arc::clone(condition).transform_up(|expr| {
        let value = expr.downcast_ref::<ScalarFunctionExpr>().and_then(|call| {
            let is_internal = functions.iter().any(|function| function.name() == call.name());
            call.args().first().filter(|_| is_internal).cloned()
        });
        Ok(value.map_or_else(|| Transformed::no(expr), Transformed::yes))
    });
    fmt_sql(stripped.map_or_else(|_| Arc::clone(condition), |stripped| stripped.data).as_ref()).to_string()
}
