//! `IN` over constants only; what else stands in its list is compared by itself.
//!
//! DataFusion 55 merges two lists about one column as sets and forgets a NULL in them: `x IN ('a', 'b') AND x NOT IN
//! ('c', NULL)` gives rows, though it is never true. `x IN (a, b)` means `x = a OR x = b`, so the elements that may be
//! NULL leave the list.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{Expr, lit};

/// Divides the list of an IN.
pub fn rewrite(expr: Expr, _: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::InList(InList { expr, list, negated }) = expr else { return Ok(Transformed::no(expr)) };
    if list.iter().all(is_value) {
        return Ok(Transformed::no(Expr::InList(InList { expr, list, negated })));
    }
    let (values, others): (Vec<Expr>, Vec<Expr>) = list.into_iter().partition(is_value);
    let in_values = (!values.is_empty()).then(|| Expr::InList(InList { expr: expr.clone(), list: values, negated }));
    let compared = others.into_iter().map(|other| match (is_null(&other), negated) {
        (true, _) => lit(ScalarValue::Boolean(None)),
        (false, true) => expr.as_ref().clone().not_eq(other),
        (false, false) => expr.as_ref().clone().eq(other),
    });
    let all =
        in_values.into_iter().chain(compared).reduce(|one, next| if negated { one.and(next) } else { one.or(next) });
    // The parser lets no empty list in.
    Ok(Transformed::yes(all.unwrap_or_else(|| lit(negated))))
}

/// A constant that is not NULL, whatever type it is given.
fn is_value(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(value, _) => !value.is_null(),
        Expr::Cast(cast) => is_value(&cast.expr),
        Expr::Negative(inner) => is_value(inner),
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
