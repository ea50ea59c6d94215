//! Decodes dictionary arguments for the DataFusion 55 functions that do not accept them.
//!
//! The table's string columns are dictionary-encoded. Comparing, grouping, counting and sorting support this. Most
//! aggregates and non-constant patterns fail with a type error, some only on the scanning nodes. The length of such a
//! string is a dictionary of integers, which numeric functions reject as well.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, cast};

use crate::wire_predicate::is_regex;

/// Aggregates that accept dictionaries.
const DICTIONARY_AGGREGATES: [&str; 3] = ["count", "min", "max"];

/// Casts dictionary arguments to plain types where the function requires it.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let mut changed = false;
    let mut decode = |expr: Expr| match expr.get_type(columns) {
        Ok(DataType::Dictionary(_, values)) if values.is_string() => {
            changed = true;
            cast(expr, DataType::Utf8View)
        }
        _ => expr,
    };
    let expr = match expr {
        Expr::AggregateFunction(mut call) if !DICTIONARY_AGGREGATES.contains(&call.func.name()) => {
            call.params.args = call.params.args.into_iter().map(&mut decode).collect();
            for key in &mut call.params.order_by {
                key.expr = decode(key.expr.clone());
            }
            Expr::AggregateFunction(call)
        }
        Expr::Like(mut like) if !matches!(*like.pattern, Expr::Literal(..)) => {
            like.expr = Box::new(decode(*like.expr));
            like.pattern = Box::new(decode(*like.pattern));
            Expr::Like(like)
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_regex(op) && !matches!(*right, Expr::Literal(..)) => {
            let (left, right) = (Box::new(decode(*left)), Box::new(decode(*right)));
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
