//! `x IS TRUE` and its like, as the comparisons that they are.
//!
//! DataFusion 55 knows while planning that they are never NULL, and forgets it in the plan that runs: DISTINCT and
//! GROUP BY over one fail with an internal error about that difference.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{BinaryExpr, Expr, Operator, lit};

/// Puts a comparison in the place of a test for true or false.
pub fn rewrite(expr: Expr, _: &DFSchema) -> Result<Transformed<Expr>> {
    let (inner, op, value) = match expr {
        Expr::IsTrue(inner) => (inner, Operator::IsNotDistinctFrom, true),
        Expr::IsFalse(inner) => (inner, Operator::IsNotDistinctFrom, false),
        Expr::IsNotTrue(inner) => (inner, Operator::IsDistinctFrom, true),
        Expr::IsNotFalse(inner) => (inner, Operator::IsDistinctFrom, false),
        other => return Ok(Transformed::no(other)),
    };
    Ok(Transformed::yes(Expr::BinaryExpr(BinaryExpr::new(inner, op, Box::new(lit(value))))))
}
