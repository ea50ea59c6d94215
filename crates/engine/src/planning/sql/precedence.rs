//! Operators bound as SQL binds them, where the parser does otherwise (sqlparser 0.62, generic dialect).
//!
//! - `a IS DISTINCT FROM b AND c`: the parser takes all of `b AND c` as the right side.
//! - `a + b || c`: the parser joins `b || c` first; in PostgreSQL and DuckDB `||` binds weaker than arithmetic.
//! - `a * b ^ 2`: to the parser `^` is a bitwise operator that binds weakly; in PostgreSQL and DuckDB it is the power,
//!   and binds most strongly. It is written out as a function.
//!
//! Parentheses stay in the tree as nodes of their own, so operands and operators of a chain without any, read from left
//! to right, are those of the text. They are put together anew, by precedence climbing.

use std::iter::Peekable;
use std::vec::IntoIter;

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, UnaryOperator, Value};

use super::function_call::call;

type OperatorChain = Peekable<IntoIter<(BinaryOperator, Expr)>>;

/// Operands and the operators between them, as in the text.
#[derive(Default)]
struct Chain {
    operands: Vec<Expr>,
    operators: Vec<BinaryOperator>,
}

/// Binds the chain that starts at this expression anew, if the parser may have got it wrong. Its operands are not
/// looked into.
pub fn rebind(expr: &mut Expr) {
    let flatten = if has_swallowed(expr) {
        flatten_conditions
    } else if has_other_strength(expr) {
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

/// How strongly an operator binds, among those of one kind of chain.
fn strength(operator: &BinaryOperator) -> u8 {
    match operator {
        BinaryOperator::Or => 0,
        BinaryOperator::And => 1,
        BinaryOperator::Plus | BinaryOperator::Minus => 3,
        BinaryOperator::Multiply | BinaryOperator::Divide | BinaryOperator::Modulo => 4,
        BinaryOperator::BitwiseXor => 5,
        // PostgreSQL has one strength for all others.
        _ => 2,
    }
}

fn climb(mut left: Expr, rest: &mut OperatorChain, least: u8) -> Expr {
    while let Some((op, mut right)) = rest.next_if(|(operator, _)| strength(operator) >= least) {
        let own = strength(&op);
        while let Some(next) = rest.peek().map(|(operator, _)| strength(operator)).filter(|next| *next > own) {
            right = climb(right, rest, next);
        }
        left = match op {
            // Of floats, as everywhere: the power of whole numbers may be a fraction.
            BinaryOperator::BitwiseXor => call("power", vec![product(float_one(), left), right]),
            op => Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) },
        };
    }
    left
}

fn float_one() -> Expr {
    Expr::value(Value::Number("1e0".to_owned(), false))
}

fn product(left: Expr, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op: BinaryOperator::Multiply, right: Box::new(right) }
}

fn is_connective(operator: &BinaryOperator) -> bool {
    matches!(operator, BinaryOperator::And | BinaryOperator::Or)
}

fn is_term(operator: &BinaryOperator) -> bool {
    use BinaryOperator::{
        BitwiseAnd, BitwiseOr, BitwiseXor, Divide, Minus, Modulo, Multiply, PGBitwiseShiftLeft, PGBitwiseShiftRight,
        Plus, StringConcat,
    };
    let is_bitwise = matches!(operator, BitwiseAnd | BitwiseOr | BitwiseXor | PGBitwiseShiftLeft | PGBitwiseShiftRight);
    is_bitwise || matches!(operator, Plus | Minus | Multiply | Divide | Modulo | StringConcat)
}

/// Whether the right side of some `IS DISTINCT FROM` of the chain goes on over a connective.
fn has_swallowed(expr: &Expr) -> bool {
    match expr {
        Expr::BinaryOp { left, op, right } if is_connective(op) => has_swallowed(left) || has_swallowed(right),
        Expr::UnaryOp { op: UnaryOperator::Not, expr } => has_swallowed(expr),
        Expr::IsDistinctFrom(_, right) | Expr::IsNotDistinctFrom(_, right) => match right.as_ref() {
            Expr::BinaryOp { op, .. } => is_connective(op),
            other => has_swallowed(other),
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
        Expr::IsDistinctFrom(left, right) => {
            flatten_around(*right, chain, |right| Expr::IsDistinctFrom(left, right));
        }
        Expr::IsNotDistinctFrom(left, right) => {
            flatten_around(*right, chain, |right| Expr::IsNotDistinctFrom(left, right));
        }
        operand => chain.operands.push(operand),
    }
}

/// Flattens what stands behind an operator that binds more strongly than the connectives: only the first operand is its
/// own.
fn flatten_around(behind: Expr, chain: &mut Chain, wrap: impl FnOnce(Box<Expr>) -> Expr) {
    let first = chain.operands.len();
    flatten_conditions(behind, chain);
    let operand = take(&mut chain.operands[first]);
    chain.operands[first] = wrap(Box::new(operand));
}

/// The expression; something small stays in its place.
fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::value(Value::Null))
}

/// Whether `||` stands in a chain with arithmetic, or `^` anywhere in one.
fn has_other_strength(expr: &Expr) -> bool {
    fn look(expr: &Expr, joins: &mut bool, computes: &mut bool, raises: &mut bool) {
        if let Expr::BinaryOp { left, op, right } = expr
            && is_term(op)
        {
            match op {
                BinaryOperator::StringConcat => *joins = true,
                BinaryOperator::BitwiseXor => *raises = true,
                _ => *computes = true,
            }
            look(left, joins, computes, raises);
            look(right, joins, computes, raises);
        }
    }
    let (mut joins, mut computes, mut raises) = (false, false, false);
    look(expr, &mut joins, &mut computes, &mut raises);
    raises || (joins && computes)
}

fn flatten_terms(expr: Expr, chain: &mut Chain) {
    match expr {
        Expr::BinaryOp { left, op, right } if is_term(&op) => {
            flatten_terms(*left, chain);
            chain.operators.push(op);
            flatten_terms(*right, chain);
        }
        operand => chain.operands.push(operand),
    }
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use datafusion::sql::sqlparser::ast::visit_expressions_mut;
    use datafusion::sql::sqlparser::dialect::GenericDialect;
    use datafusion::sql::sqlparser::parser::Parser;

    use super::*;

    fn parse(text: &str) -> Expr {
        let dialect = GenericDialect {};
        Parser::new(&dialect).try_with_sql(text).and_then(|mut parser| parser.parse_expr()).unwrap()
    }

    /// The same without parentheses, so that only the tree counts.
    fn bare(mut expr: Expr) -> Expr {
        let _ = visit_expressions_mut(&mut expr, |expr| {
            if let Expr::Nested(inner) = expr {
                *expr = take(inner);
            }
            ControlFlow::<()>::Continue(())
        });
        expr
    }

    #[test]
    fn a_chain_without_parentheses_reads_as_with_them() {
        for (text, meant) in [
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
            let mut read = parse(text);
            rebind(&mut read);
            assert_eq!(bare(read), bare(parse(meant)), "{text}");
        }
        assert_ne!(
            bare(parse("a IS DISTINCT FROM b AND c")),
            bare(parse("(a IS DISTINCT FROM b) AND c")),
            "mended upstream"
        );
        assert_ne!(bare(parse("a + 1 || b")), bare(parse("(a + 1) || b")), "mended upstream");
    }
}
