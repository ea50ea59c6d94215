//! Rewrites `x IS [NOT] TRUE` and `x IS [NOT] FALSE` as comparisons.
//!
//! DataFusion 55 treats these tests as non-nullable in the logical plan but as nullable in the physical plan. DISTINCT
//! and GROUP BY on one then fail with an internal error about the mismatch.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{BinaryExpr, Expr, Operator, lit};

/// Replaces a Boolean test with `IS [NOT] DISTINCT FROM`.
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
