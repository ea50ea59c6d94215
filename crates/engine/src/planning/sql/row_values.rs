//! `(a, b) IN ((1, 2), (3, 4))` and `(a, b) = (1, 2)`: rows of values, compared column by column.
//!
//! DataFusion 55 makes a struct of each side, which is not available here. So the comparison is written out. What
//! stands on the left is repeated, so it must be columns.

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, UnaryOperator};

/// Writes out a comparison of rows; everything else stays as it is.
pub fn rewrite(expr: &mut Expr) {
    let written = match expr {
        Expr::InList { expr: row, list, negated } => {
            let Some(columns) = columns(row) else { return };
            let rows = list.iter().map(|other| same(columns, other)).collect::<Option<Vec<Expr>>>();
            let any = rows.and_then(|rows| join(rows, BinaryOperator::Or));
            any.map(|any| if *negated { not(any) } else { any })
        }
        Expr::BinaryOp { left, op: op @ (BinaryOperator::Eq | BinaryOperator::NotEq), right } => {
            let equal = columns(left).and_then(|columns| same(columns, right));
            equal.map(|equal| if *op == BinaryOperator::NotEq { not(equal) } else { equal })
        }
        _ => return,
    };
    if let Some(written) = written {
        *expr = written;
    }
}

fn columns(row: &Expr) -> Option<&[Expr]> {
    let Expr::Tuple(columns) = row else { return None };
    let is_column = |expr: &Expr| matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_));
    columns.iter().all(is_column).then_some(columns)
}

fn same(columns: &[Expr], values: &Expr) -> Option<Expr> {
    let Expr::Tuple(values) = values else { return None };
    if values.len() != columns.len() {
        return None;
    }
    let equal = |(column, value): (&Expr, &Expr)| Expr::BinaryOp {
        left: Box::new(column.clone()),
        op: BinaryOperator::Eq,
        right: Box::new(value.clone()),
    };
    join(columns.iter().zip(values).map(equal).collect(), BinaryOperator::And)
}

/// All of them with this operator between, in parentheses.
fn join(conditions: Vec<Expr>, op: BinaryOperator) -> Option<Expr> {
    let joined = conditions.into_iter().reduce(|left, right| Expr::BinaryOp {
        left: Box::new(left),
        op: op.clone(),
        right: Box::new(right),
    });
    joined.map(|joined| Expr::Nested(Box::new(joined)))
}

fn not(condition: Expr) -> Expr {
    Expr::Nested(Box::new(Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(condition) }))
}
