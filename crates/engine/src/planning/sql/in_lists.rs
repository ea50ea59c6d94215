//! Restricts `IN` lists to non-NULL constants, and compares the other elements individually.
//!
//! DataFusion 55 merges two lists on the same column as sets and loses any NULL in them. `x IN ('a', 'b') AND x NOT IN
//! ('c', NULL)` then returns rows, although it is never true. Because `x IN (a, b)` is equivalent to `x = a OR x = b`,
//! elements that may be NULL can be moved out of the list.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{Expr, lit};

/// Splits an IN list into its non-NULL constants and individual comparisons.
pub fn rewrite(expr: Expr, _: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::InList(InList { expr, list, negated }) = expr else { return Ok(Transformed::no(expr)) };
    if list.iter().all(is_non_null_constant) {
        return Ok(Transformed::no(Expr::InList(InList { expr, list, negated })));
    }
    let (values, non_constants): (Vec<Expr>, Vec<Expr>) = list.into_iter().partition(is_non_null_constant);
    let in_values = (!values.is_empty()).then(|| Expr::InList(InList { expr: expr.clone(), list: values, negated }));
    let comparisons = non_constants.into_iter().map(|element| match (is_null(&element), negated) {
        (true, _) => lit(ScalarValue::Boolean(None)),
        (false, true) => expr.as_ref().clone().not_eq(element),
        (false, false) => expr.as_ref().clone().eq(element),
    });
    let all = in_values.into_iter().chain(comparisons).reduce(if negated { Expr::and } else { Expr::or });
    // The parser rejects empty lists.
    Ok(Transformed::yes(all.unwrap_or_else(|| lit(negated))))
}

/// Returns whether `expr` is a non-NULL constant, ignoring casts and negation.
fn is_non_null_constant(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(value, _) => !value.is_null(),
        Expr::Cast(cast) => is_non_null_constant(&cast.expr),
        Expr::Negative(inner) => is_non_null_constant(inner),
        _ => false,
    }
}

fn is_null(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(value, _) => value.is_null(),
        Expr::Cast(cast) => is_null(&cast.expr),
        _ => false,
    }
}
