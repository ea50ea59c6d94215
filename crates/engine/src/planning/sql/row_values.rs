//! Expands row comparisons such as `(a, b) IN ((1, 2), (3, 4))` and `(a, b) = (1, 2)` into column comparisons.
//!
//! DataFusion 55 would build a struct from each side, and structs are not allowed here. The expansion repeats the left
//! side, so that side must consist of plain columns.

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, UnaryOperator};

use crate::planning::sql::subqueries::binary;

/// Expands a row comparison. Other expressions are left unchanged.
pub fn rewrite(expr: &mut Expr) {
    let expanded = match expr {
        Expr::InList { expr: row, list, negated } => {
            let Some(columns) = columns(row) else { return };
            let rows = list.iter().map(|other| row_equality(columns, other)).collect::<Option<Vec<Expr>>>();
            let any = rows.and_then(|rows| join(rows, BinaryOperator::Or));
            any.map(|any| if *negated { not(any) } else { any })
        }
        Expr::BinaryOp { left, op: op @ (BinaryOperator::Eq | BinaryOperator::NotEq), right } => {
            let equal = columns(left).and_then(|columns| row_equality(columns, right));
            equal.map(|equal| if *op == BinaryOperator::NotEq { not(equal) } else { equal })
        }
        _ => return,
    };
    if let Some(expanded) = expanded {
        *expr = expanded;
    }
}

fn columns(row: &Expr) -> Option<&[Expr]> {
    let Expr::Tuple(columns) = row else { return None };
    let is_column = |expr: &Expr| matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_));
    columns.iter().all(is_column).then_some(columns)
}

fn row_equality(columns: &[Expr], values: &Expr) -> Option<Expr> {
    let Expr::Tuple(values) = values else { return None };
    if values.len() != columns.len() {
        return None;
    }
    let equal = |(column, value): (&Expr, &Expr)| binary(column.clone(), BinaryOperator::Eq, value.clone());
    join(columns.iter().zip(values).map(equal).collect(), BinaryOperator::And)
}

/// Combines the conditions with `op`, in parentheses.
fn join(conditions: Vec<Expr>, op: BinaryOperator) -> Option<Expr> {
    let joined = conditions.into_iter().reduce(|left, right| binary(left, op.clone(), right));
    joined.map(|joined| Expr::Nested(Box::new(joined)))
}

fn not(condition: Expr) -> Expr {
    Expr::Nested(Box::new(Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(condition) }))
}
