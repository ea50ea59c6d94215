//! Texts in plain types, where a function of DataFusion 55 knows no dictionaries.
//!
//! The table's texts are dictionaries. Comparing, grouping, counting and sorting them is known; most aggregates, and
//! patterns that are computed, end in an error about the type, some of them only at the nodes that hold the rows. The
//! length of such a text is a dictionary as well, of numbers, which functions of numbers do not take.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, cast};

use crate::wire_predicate::is_regex;

/// Aggregates that take dictionaries.
const KNOWING: [&str; 3] = ["count", "min", "max"];

/// Spells the texts out that such a function is given.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let mut changed = false;
    let mut plain = |expr: Expr| match expr.get_type(columns) {
        Ok(DataType::Dictionary(_, values)) if values.is_string() => {
            changed = true;
            cast(expr, DataType::Utf8View)
        }
        _ => expr,
    };
    let expr = match expr {
        Expr::AggregateFunction(mut call) if !KNOWING.contains(&call.func.name()) => {
            call.params.args = call.params.args.into_iter().map(&mut plain).collect();
            for key in &mut call.params.order_by {
                key.expr = plain(key.expr.clone());
            }
            Expr::AggregateFunction(call)
        }
        Expr::Like(mut like) if !matches!(*like.pattern, Expr::Literal(..)) => {
            like.expr = Box::new(plain(*like.expr));
            like.pattern = Box::new(plain(*like.pattern));
            Expr::Like(like)
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_regex(op) && !matches!(*right, Expr::Literal(..)) => {
            let (left, right) = (Box::new(plain(*left)), Box::new(plain(*right)));
            Expr::BinaryExpr(BinaryExpr { left, op, right })
        }
        Expr::ScalarFunction(mut call) => {
            for argument in &mut call.args {
                if let Ok(DataType::Dictionary(_, values)) = argument.get_type(columns)
                    && !values.is_string()
                {
                    changed = true;
                    *argument = cast(std::mem::take(argument), *values);
                }
            }
            Expr::ScalarFunction(call)
        }
        other => other,
    };
    Ok(Transformed::new_transformed(expr, changed))
}
