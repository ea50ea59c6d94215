//! Expands row comparisons such as `(a, b) IN ((1, 2), (3, 4))` and `(a, b) = (1, 2)` into column comparisons.
//!
//! DataFusion 55 would build a struct from each side, and structs are not allowed here. The expansion repeats the left
//! side, so that side must consist of plain columns.

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, UnaryOperator};

use super::subqueries::binary;

/// Expands a row comparison. Other expressions are left unchanged.
pub fn rewrite(expr: &mut Expr) {
    let expanded = match expr {
        Expr::InList { expr: row, list, negated } => {
            let Some(columns) = as_column_tuple(row) else { return };
            let rows = list.iter().map(|other| row_equality(columns, other)).collect::<Option<Vec<Expr>>>();
            let disjunction = rows.and_then(|rows| combine_conditions(rows, BinaryOperator::Or));
            disjunction.map(|condition| if *negated { not(condition) } else { condition })
        }
        Expr::BinaryOp { left, op: op @ (BinaryOperator::Eq | BinaryOperator::NotEq), right } => {
            let equality = as_column_tuple(left).and_then(|columns| row_equality(columns, right));
            equality.map(|equality| if *op == BinaryOperator::NotEq { not(equality) } else { equality })
        }
        _ => return,
    };
    if let Some(expanded) = expanded {
        *expr = expanded;
    }
}

fn as_column_tuple(row: &Expr) -> Option<&[Expr]> {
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
    combine_conditions(columns.iter().zip(values).map(equal).collect(), BinaryOperator::And)
}

/// Combines the conditions with `op`, in parentheses.
fn combine_conditions(conditions: Vec<Expr>, op: BinaryOperator) -> Option<Expr> {
    let joined = conditions.into_iter().reduce(|left, right| binary(left, op.clone(), right));
    joined.map(|joined| Expr::Nested(Box::new(joined)))
}

fn not(condition: Expr) -> Expr {
    Expr::Nested(Box::new(Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(condition) }))
}
