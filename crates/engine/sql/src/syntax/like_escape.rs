//! Supports `LIKE … ESCAPE '!'`. DataFusion 55 accepts only the backslash as an escape character, so the pattern is
//! rewritten to use it.

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Value};

use super::function_call::{string, string_constant};
use crate::rejection::SqlRejection;

/// Rewrites a LIKE pattern that has a custom escape character. Other expressions are left unchanged.
pub fn rewrite(expr: &mut Expr) -> Result<(), SqlRejection> {
    let (Expr::Like { pattern, escape_char, .. } | Expr::ILike { pattern, escape_char, .. }) = expr else {
        return Ok(());
    };
    let escape = match escape_char.as_ref().map(|escape| &escape.value) {
        None => return Ok(()),
        Some(Value::SingleQuotedString(escape)) if escape.chars().count() <= 1 => escape.chars().next(),
        Some(other) => return Err(SqlRejection::InvalidEscape(other.to_string())),
    };
    if let Some(text) = concatenation(pattern) {
        **pattern = string(&with_backslash_escape(&text, escape));
        *escape_char = None;
    }
    Ok(())
}

/// Evaluates string constants that are joined by `||`, as SQLAlchemy writes `startswith` and `contains`.
fn concatenation(pattern: &Expr) -> Option<String> {
    match pattern {
        Expr::Nested(inner) => concatenation(inner),
        Expr::BinaryOp { left, op: BinaryOperator::StringConcat, right } => {
            Some(concatenation(left)? + &concatenation(right)?)
        }
        _ => string_constant(pattern).map(str::to_owned),
    }
}

fn with_backslash_escape(pattern: &str, escape: Option<char>) -> String {
    let mut rewritten = String::with_capacity(pattern.len());
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        let is_escape = Some(character) == escape;
        let literal = if is_escape { characters.next().unwrap_or(character) } else { character };
        if literal == '\\' || (is_escape && matches!(literal, '%' | '_')) {
            rewritten.push('\\');
        }
        rewritten.push(literal);
    }
    rewritten
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewrites_escape_character_to_backslash() {
        for (pattern, escape, expected) in [
            ("100!%%", Some('!'), r"100\%%"),
            ("a!!_", Some('!'), "a!_"),
            (r"a\_", Some('!'), r"a\\_"),
            (r"a\%", Some('\\'), r"a\%"),
            (r"a\%", None, r"a\\%"),
        ] {
            assert_eq!(with_backslash_escape(pattern, escape), expected, "{pattern}");
        }
    }
}
