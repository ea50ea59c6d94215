//! Finds the string literals that a statement compares a column with.

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Value, ValueWithSpan};

use crate::ast_walk;
use crate::limits::{metered_parser, shape};

/// Returns the literals in every `column = 'text'` and `column IN ('text', …)` of the statement. Returns nothing if
/// `sql` does not parse.
pub fn strings_compared_with(column: &str, sql: &str) -> Vec<String> {
    let is_column = |expr: &Expr| match expr {
        Expr::Identifier(name) => name.value.eq_ignore_ascii_case(column),
        Expr::CompoundIdentifier(names) => names.last().is_some_and(|name| name.value.eq_ignore_ascii_case(column)),
        _ => false,
    };
    let mut strings = Vec::new();
    let Ok(shape::Checked { tokens, operators }) = shape::check(sql) else { return strings };
    for statement in shape::with_stack(operators, || metered_parser::parse_statements(sql, tokens)).unwrap_or_default()
    {
        let Statement::Statement(statement) = statement else { continue };
        ast_walk::for_each_expr(&statement, |expr| {
            let operands: Vec<&Expr> = match expr {
                Expr::BinaryOp { left, op: BinaryOperator::Eq, right } if is_column(left) => vec![right],
                Expr::BinaryOp { left, op: BinaryOperator::Eq, right } if is_column(right) => vec![left],
                Expr::InList { expr, list, negated: false } if is_column(expr) => list.iter().collect(),
                _ => Vec::new(),
            };
            strings.extend(operands.into_iter().filter_map(|expr| match expr {
                Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. }) => Some(text.clone()),
                _ => None,
            }));
        });
    }
    strings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_literals_compared_with_column() {
        let sql = "SELECT 'x' FROM t AS o WHERE (o.parameter = 'pm2.5' OR 'CO' = Parameter) AND unit = 'PPB' \
                   AND parameter IN ('a', 'b''c') AND parameter <> 'd' AND parameter NOT IN ('e')";
        assert_eq!(strings_compared_with("parameter", sql), ["pm2.5", "CO", "a", "b'c"]);
        assert!(strings_compared_with("parameter", "SELECT").is_empty());
    }
}
