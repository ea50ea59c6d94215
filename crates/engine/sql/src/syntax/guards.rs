//! Rewrites the text of an expression so that a row outside the domain of an operation gives NULL or NaN instead of an
//! error. It serves stored expressions, where one such row would fail every later statement.

use std::convert::Infallible;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{BinaryOperator, CastKind, Expr, UnaryOperator, Value, VisitorMut};

use super::function_call::{arguments, call, name_of};
use crate::ast_walk;
use crate::limits::{metered_parser, shape};
use crate::upstream::precedence::regroup_operators;

/// Guards the divisions, casts, square roots and negative constant powers in the expression `sql`. Returns `None` if it
/// is malformed or needs no guard, which is also true of the result.
pub fn guard_expression(sql: &str) -> Option<String> {
    let shape::Checked { tokens, operators } = shape::check(sql).ok()?;
    shape::with_stack(operators, || {
        let mut expr = metered_parser::parse_expression(tokens)?;
        let mut guards = Guards { has_changed: false };
        let _ = ast_walk::visit_mut(&mut expr, &mut guards);
        guards.has_changed.then(|| expr.to_string())
    })
}

struct Guards {
    has_changed: bool,
}

impl VisitorMut for Guards {
    type Break = Infallible;

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Infallible> {
        regroup_operators(expr);
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Infallible> {
        if let Some(replacement) = guarded(expr) {
            *expr = replacement;
            self.has_changed = true;
        }
        ControlFlow::Continue(())
    }
}

/// Returns the replacement for one operation, if it needs one.
fn guarded(expr: &Expr) -> Option<Expr> {
    match expr {
        Expr::BinaryOp { left, op: op @ (BinaryOperator::Divide | BinaryOperator::Modulo), right } => {
            Some(Expr::BinaryOp { left: left.clone(), op: op.clone(), right: Box::new(without_zero(right)?) })
        }
        Expr::Cast { kind: CastKind::Cast | CastKind::DoubleColon, .. } => {
            let mut cast = expr.clone();
            if let Expr::Cast { kind, .. } = &mut cast {
                *kind = CastKind::TryCast;
            }
            Some(cast)
        }
        Expr::Function(function) => {
            let (name, operands) = match (name_of(function).as_str(), arguments(function).as_slice()) {
                ("sqrt", &[operand]) => ("power", vec![operand.clone(), number("0.5")]),
                ("mod", &[dividend, divisor]) => ("mod", vec![dividend.clone(), without_zero(divisor)?]),
                ("pow" | "power", &[base, exponent]) if constant(exponent)? < 0.0 => {
                    ("power", vec![without_zero(base)?, exponent.clone()])
                }
                _ => return None,
            };
            Some(call(name, operands))
        }
        _ => None,
    }
}

/// Returns `nullif(expr, 0)`, unless `expr` is evidently never zero.
fn without_zero(expr: &Expr) -> Option<Expr> {
    if constant(expr).is_some_and(|value| value != 0.0) {
        return None;
    }
    if let Expr::Function(function) = expr
        && name_of(function) == "nullif"
        && arguments(function).get(1).copied().and_then(constant) == Some(0.0)
    {
        return None;
    }
    Some(call("nullif", vec![expr.clone(), number("0")]))
}

/// Returns the value of a literal number, which may have a sign and parentheses.
fn constant(expr: &Expr) -> Option<f64> {
    match expr {
        Expr::Nested(inner) => constant(inner),
        Expr::UnaryOp { op: UnaryOperator::Minus, expr: inner } => Some(-constant(inner)?),
        Expr::Value(literal) => literal.to_string().parse().ok(),
        _ => None,
    }
}

fn number(digits: &str) -> Expr {
    Expr::value(Value::Number(digits.to_owned(), false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guards_each_operation_once() {
        for (sql, expected) in [
            ("a / b * c % (d - 1)", "a / nullif(b, 0) * c % nullif((d - 1), 0)"),
            ("SQRT(a / 0) + mod(a, b)", "power(a / nullif(0, 0), 0.5) + mod(a, nullif(b, 0))"),
            ("a::INT + CAST(b AS REAL)", "TRY_CAST(a AS INT) + TRY_CAST(b AS REAL)"),
            ("a / b ^ 2", "a / nullif(power(1e0 * b, 2), 0)"),
            ("2 * a ^ (-1.5)", "2 * power(nullif(1e0 * a, 0), (-1.5))"),
        ] {
            assert_eq!(guard_expression(sql).as_deref(), Some(expected));
            assert_eq!(guard_expression(expected), None);
        }
    }

    #[test]
    fn leaves_safe_and_malformed_expressions() {
        for sql in ["(a - b) / 0.3", "a ^ 2 / -4", "power(a, b)", "a / b c", "a / "] {
            assert_eq!(guard_expression(sql), None, "{sql}");
        }
    }
}
