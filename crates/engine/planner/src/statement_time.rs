//! Keeps `now()` in an optimized plan, so that the plan can be cached, and replaces it for each execution.
//!
//! Alerts and public pages repeat the same statements over built-in views, which take longer to plan than to execute.

use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan, Volatility};
use overlay_sql::walk::{PlanWalk, Walk, any_expr, any_node};

/// Returns whether an unoptimized plan can be optimized without the time, and calls no other function that [`may_vary`].
pub(crate) fn can_defer(plan: &LogicalPlan) -> bool {
    any_node(plan, needs_time).is_ok_and(|needs_time| !needs_time)
}

/// Replaces `now()` with the start time of `session`, and folds the constants that result.
pub(crate) fn bind(plan: LogicalPlan, session: &SessionState) -> Result<LogicalPlan> {
    let Some(simplify) = session.optimizers().iter().find(|rule| rule.name() == "simplify_expressions") else {
        return Ok(plan);
    };
    let bound = plan.transform_up_deep(|node| {
        if any_expr(&node, is_now)? { simplify.rewrite(node, session) } else { Ok(Transformed::no(node)) }
    });
    Ok(bound?.data)
}

/// Returns whether `expr` itself is a call such as `now()`, whose result does not depend only on its arguments.
pub(crate) fn may_vary(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.func.signature().volatility != Volatility::Immutable)
}

fn needs_time(node: &LogicalPlan) -> Result<bool> {
    use LogicalPlan::{Aggregate, Analyze, Explain, Extension, Filter, Join, Projection, Sort, Window};
    match node {
        // These describe or inspect the conditions below them.
        Analyze(_) | Explain(_) | Extension(_) => Ok(true),
        Aggregate(_) | Filter(_) | Join(_) | Projection(_) | Sort(_) | Window(_) => {
            any_expr(node, |expr| (may_vary(expr) && !is_now(expr)) || has_time_as_option(expr))
        }
        _ => any_expr(node, may_vary),
    }
}

/// Returns whether a call has the time in an argument that may have to be a constant, such as the origin of `date_bin`.
/// The optimizer could move it to a column.
fn has_time_as_option(expr: &Expr) -> bool {
    let arguments = match expr {
        Expr::ScalarFunction(call) => &call.args,
        Expr::AggregateFunction(call) => &call.params.args,
        Expr::WindowFunction(call) => &call.params.args,
        _ => return false,
    };
    expr.any_column_refs() && arguments.iter().any(is_constant_with_time)
}

fn is_constant_with_time(expr: &Expr) -> bool {
    !expr.any_column_refs() && expr.exists(|part| Ok(is_now(part))).unwrap_or(true)
}

fn is_now(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.name() == "now")
}
