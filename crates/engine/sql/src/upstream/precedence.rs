//! Corrects operator precedence where the parser (sqlparser 0.62, generic dialect) differs from SQL.
//!
//! - `a IS DISTINCT FROM b AND c`: the parser reads all of `b AND c` as the right operand.
//! - `a + b || c`: the parser groups `b || c` first. In PostgreSQL and DuckDB, `||` has lower precedence than
//!   arithmetic.
//! - `a * b ^ 2`: the parser reads `^` as a low-precedence bitwise operator. In PostgreSQL and DuckDB it is
//!   exponentiation, with the highest precedence. It is rewritten to a call of `power`.
//!
//! Parentheses are separate nodes in the syntax tree, so an in-order traversal of an unparenthesized chain yields its
//! operands and operators in source order. The tree is rebuilt from them by precedence climbing.

use std::iter::Peekable;
use std::vec::IntoIter;

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, UnaryOperator, Value};

use crate::syntax::function_call::call;
use crate::syntax::subqueries::binary;

type RemainingOperations = Peekable<IntoIter<(BinaryOperator, Expr)>>;

/// Operands and the operators between them, in source order.
#[derive(Default)]
struct Chain {
    operands: Vec<Expr>,
    operators: Vec<BinaryOperator>,
}

/// Rebuilds the operator chain rooted at `expr` if the parser may have grouped it incorrectly. Does not descend into
/// the operands.
pub fn regroup_operators(expr: &mut Expr) {
    let flatten = if has_misparsed_distinct(expr) {
        flatten_conditions
    } else if has_misparsed_terms(expr) {
        flatten_terms
    } else {
        return;
    };
    let mut chain = Chain::default();
    flatten(take(expr), &mut chain);
    let mut operands = chain.operands.into_iter();
    // There is one more operand than operators, so at least one.
    let Some(first) = operands.next() else { return };
    let mut rest = chain.operators.into_iter().zip(operands).collect::<Vec<_>>().into_iter().peekable();
    *expr = climb(first, &mut rest, 0);
}

/// Returns the precedence of an operator. Values are comparable only within one kind of chain.
fn precedence(operator: &BinaryOperator) -> u8 {
    match operator {
        BinaryOperator::Or => 0,
        BinaryOperator::And => 1,
        BinaryOperator::Plus | BinaryOperator::Minus => 3,
        BinaryOperator::Multiply | BinaryOperator::Divide | BinaryOperator::Modulo => 4,
        BinaryOperator::BitwiseXor => 5,
        // PostgreSQL has a single precedence level for all other operators.
        _ => 2,
    }
}

fn climb(mut left: Expr, rest: &mut RemainingOperations, min_precedence: u8) -> Expr {
    while let Some((op, mut right)) = rest.next_if(|(operator, _)| precedence(operator) >= min_precedence) {
        let current = precedence(&op);
        while let Some(next) = rest.peek().map(|(operator, _)| precedence(operator)).filter(|next| *next > current) {
            right = climb(right, rest, next);
        }
        left = match op {
            // Compute in floating point, because a power of integers may be a fraction.
            BinaryOperator::BitwiseXor => {
                call("power", vec![binary(float_one(), BinaryOperator::Multiply, left), right])
            }
            op => binary(left, op, right),
        };
    }
    left
}

fn float_one() -> Expr {
    Expr::value(Value::Number("1e0".to_owned(), false))
}

fn is_connective(operator: &BinaryOperator) -> bool {
    matches!(operator, BinaryOperator::And | BinaryOperator::Or)
}

fn is_value_operator(operator: &BinaryOperator) -> bool {
    use BinaryOperator::{
        BitwiseAnd, BitwiseOr, BitwiseXor, Divide, Minus, Modulo, Multiply, PGBitwiseShiftLeft, PGBitwiseShiftRight,
        Plus, StringConcat,
    };
    let is_bitwise = matches!(operator, BitwiseAnd | BitwiseOr | BitwiseXor | PGBitwiseShiftLeft | PGBitwiseShiftRight);
    is_bitwise || matches!(operator, Plus | Minus | Multiply | Divide | Modulo | StringConcat)
}

/// Returns whether the right operand of an `IS DISTINCT FROM` in the chain wrongly extends over AND or OR.
fn has_misparsed_distinct(expr: &Expr) -> bool {
    match expr {
        Expr::BinaryOp { left, op, right } if is_connective(op) => {
            has_misparsed_distinct(left) || has_misparsed_distinct(right)
        }
        Expr::UnaryOp { op: UnaryOperator::Not, expr } => has_misparsed_distinct(expr),
        Expr::IsDistinctFrom(_, right) | Expr::IsNotDistinctFrom(_, right) => match right.as_ref() {
            Expr::BinaryOp { op, .. } => is_connective(op),
            other => has_misparsed_distinct(other),
        },
        _ => false,
    }
}

fn flatten_conditions(expr: Expr, chain: &mut Chain) {
    match expr {
        Expr::BinaryOp { left, op, right } if is_connective(&op) => {
            flatten_conditions(*left, chain);
            chain.operators.push(op);
            flatten_conditions(*right, chain);
        }
        Expr::UnaryOp { op: UnaryOperator::Not, expr } => {
            flatten_around(*expr, chain, |expr| Expr::UnaryOp { op: UnaryOperator::Not, expr });
        }
        Expr::IsDistinctFrom(left, right) => flatten_around(*right, chain, |right| Expr::IsDistinctFrom(left, right)),
        Expr::IsNotDistinctFrom(left, right) => {
            flatten_around(*right, chain, |right| Expr::IsNotDistinctFrom(left, right))
        }
        operand => chain.operands.push(operand),
    }
}

/// Flattens the expression that follows an operator with higher precedence than AND and OR, and applies `wrap` to its
/// first operand only.
fn flatten_around(following: Expr, chain: &mut Chain, wrap: impl FnOnce(Box<Expr>) -> Expr) {
    let first = chain.operands.len();
    flatten_conditions(following, chain);
    let operand = take(&mut chain.operands[first]);
    chain.operands[first] = wrap(Box::new(operand));
}

/// Takes the expression, leaving a NULL literal in its place.
fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::value(Value::Null))
}

/// Returns whether the chain contains `^`, or mixes `||` with arithmetic.
fn has_misparsed_terms(expr: &Expr) -> bool {
    let has_concat = has_term(expr, |op| *op == BinaryOperator::StringConcat);
    has_term(expr, |op| *op == BinaryOperator::BitwiseXor)
        || (has_concat && has_term(expr, |op| *op != BinaryOperator::StringConcat))
}

/// Returns whether `test` holds for any operator in a chain of terms.
fn has_term(expr: &Expr, test: fn(&BinaryOperator) -> bool) -> bool {
    let Expr::BinaryOp { left, op, right } = expr else { return false };
    is_value_operator(op) && (test(op) || has_term(left, test) || has_term(right, test))
}

fn flatten_terms(expr: Expr, chain: &mut Chain) {
    match expr {
        Expr::BinaryOp { left, op, right } if is_value_operator(&op) => {
            flatten_terms(*left, chain);
            chain.operators.push(op);
            flatten_terms(*right, chain);
        }
        operand => chain.operands.push(operand),
    }
}

#[cfg(test)]
mod tests {
    use datafusion::sql::sqlparser::dialect::GenericDialect;
    use datafusion::sql::sqlparser::parser::Parser;

    use super::*;
    use crate::ast_walk;

    fn parse(text: &str) -> Expr {
        let dialect = GenericDialect {};
        Parser::new(&dialect).try_with_sql(text).and_then(|mut parser| parser.parse_expr()).unwrap()
    }

    /// Removes parentheses, so that only the tree structure is compared.
    fn without_parentheses(mut expr: Expr) -> Expr {
        ast_walk::rewrite_exprs(&mut expr, |expr| {
            if let Expr::Nested(inner) = expr {
                *expr = take(inner);
            }
        });
        expr
    }

    #[test]
    fn applies_postgresql_precedence() {
        for (text, expected) in [
            ("a IS DISTINCT FROM b AND c", "(a IS DISTINCT FROM b) AND c"),
            ("a IS NOT DISTINCT FROM b OR c AND d", "(a IS NOT DISTINCT FROM b) OR (c AND d)"),
            ("x AND a IS DISTINCT FROM b OR c", "(x AND (a IS DISTINCT FROM b)) OR c"),
            ("NOT a IS DISTINCT FROM b AND c", "(NOT (a IS DISTINCT FROM b)) AND c"),
            (
                "a IS DISTINCT FROM b AND c IS DISTINCT FROM d OR e",
                "((a IS DISTINCT FROM b) AND (c IS DISTINCT FROM d)) OR e",
            ),
            ("a IS DISTINCT FROM b = c AND d", "(a IS DISTINCT FROM (b = c)) AND d"),
            ("a IS DISTINCT FROM (b AND c)", "a IS DISTINCT FROM (b AND c)"),
            ("a + 1 || b", "(a + 1) || b"),
            ("a || b * 2 - 1 || c", "(a || ((b * 2) - 1)) || c"),
            ("a - b - c * d", "(a - b) - (c * d)"),
            ("a * b ^ 2", "a * power(1e0 * b, 2)"),
            ("a ^ b ^ c", "power(1e0 * power(1e0 * a, b), c)"),
            ("a & b ^ 2 + c", "a & (power(1e0 * b, 2) + c)"),
        ] {
            let mut parsed = parse(text);
            regroup_operators(&mut parsed);
            assert_eq!(without_parentheses(parsed), without_parentheses(parse(expected)), "{text}");
        }
        assert_ne!(
            without_parentheses(parse("a IS DISTINCT FROM b AND c")),
            without_parentheses(parse("(a IS DISTINCT FROM b) AND c")),
            "fixed upstream; remove the workaround"
        );
        assert_ne!(
            without_parentheses(parse("a + 1 || b")),
            without_parentheses(parse("(a + 1) || b")),
            "fixed upstream; remove the workaround"
        );
    }
}
