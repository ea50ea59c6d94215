//! Standard `SIMILAR TO`: the pattern must match the whole string, and `%` and `_` work as in LIKE.
//!
//! DataFusion 55 treats the pattern as an unanchored regular expression. The pattern is therefore translated to an
//! equivalent regular expression, and the operator is replaced by `~`.

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Value};

use crate::rejection::SqlRejection;

/// Replaces `SIMILAR TO` by `~`. Other expressions are left unchanged. Fails if the pattern is not a string constant.
pub fn rewrite(expr: &mut Expr) -> Result<(), SqlRejection> {
    let Expr::SimilarTo { negated, expr: text, pattern, escape_char } = expr else { return Ok(()) };
    let Expr::Value(value) = pattern.as_ref() else { return Err(SqlRejection::PatternNotConstant) };
    let escape = match escape_char.as_ref().map(|escape| &escape.value) {
        None => Some('\\'),
        Some(Value::SingleQuotedString(escape)) if escape.chars().count() <= 1 => escape.chars().next(),
        Some(Value::SingleQuotedString(escape)) => return Err(SqlRejection::InvalidEscape(escape.clone())),
        Some(other) => return Err(SqlRejection::InvalidEscape(other.to_string())),
    };
    let op = if *negated { BinaryOperator::PGRegexNotMatch } else { BinaryOperator::PGRegexMatch };
    let regex = match &value.value {
        Value::SingleQuotedString(pattern) => Value::SingleQuotedString(to_regex(pattern, escape)),
        Value::Null => Value::Null,
        _ => return Err(SqlRejection::PatternNotConstant),
    };
    let left = std::mem::replace(text, Box::new(Expr::value(Value::Null)));
    *expr = Expr::Nested(Box::new(Expr::BinaryOp { left, op, right: Box::new(Expr::value(regex)) }));
    Ok(())
}

/// Translates a `SIMILAR TO` pattern. The metacharacters `| * + ? { } ( ) [ ]` keep their meaning; all other regular
/// expression metacharacters are escaped.
fn to_regex(pattern: &str, escape: Option<char>) -> String {
    let mut regex = String::from("^(?s:");
    let mut characters = pattern.chars().peekable();
    // Inside a bracket expression: the number of characters read so far.
    let mut bracket_position: Option<usize> = None;
    while let Some(character) = characters.next() {
        if Some(character) == escape {
            push_literal(characters.next().unwrap_or(character), &mut regex);
        } else if let Some(position) = bracket_position {
            match character {
                ']' if position > 0 => regex.push(']'),
                '^' if position == 0 => regex.push('^'),
                '-' => regex.push('-'),
                // A class such as [:alpha:].
                '[' if characters.peek() == Some(&':') => {
                    regex.push('[');
                    for inner in characters.by_ref() {
                        regex.push(inner);
                        if inner == ']' {
                            break;
                        }
                    }
                }
                other => push_literal(other, &mut regex),
            }
            bracket_position = match character {
                ']' if position > 0 => None,
                '^' if position == 0 => Some(0),
                _ => Some(position + 1),
            };
        } else {
            match character {
                '%' => regex.push_str(".*"),
                '_' => regex.push('.'),
                '[' => {
                    regex.push('[');
                    bracket_position = Some(0);
                }
                '|' | '*' | '+' | '?' | '{' | '}' | '(' | ')' => regex.push(character),
                literal => push_literal(literal, &mut regex),
            }
        }
    }
    regex.push_str(")$");
    regex
}

/// Appends a literal character, escaped so that it is valid both inside and outside brackets.
fn push_literal(character: char, regex: &mut String) {
    if "\\.+*?()|[]{}^$#&-~".contains(character) {
        regex.push('\\');
    }
    regex.push(character);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn translates_pattern_to_anchored_regex() {
        for (pattern, escape, regex) in [
            ("PM%", Some('\\'), "^(?s:PM.*)$"),
            ("(CO|NO)_?", Some('\\'), "^(?s:(CO|NO).?)$"),
            ("PM2.5", Some('\\'), r"^(?s:PM2\.5)$"),
            (r"100\%", Some('\\'), "^(?s:100%)$"),
            ("100!%!", Some('!'), "^(?s:100%!)$"),
            (r"a\b", None, r"^(?s:a\\b)$"),
            ("[^a-c%.]+", Some('\\'), r"^(?s:[^a-c%\.]+)$"),
            ("[[:digit:]]{3}", Some('\\'), "^(?s:[[:digit:]]{3})$"),
            ("^$", Some('\\'), r"^(?s:\^\$)$"),
            ("", Some('\\'), "^(?s:)$"),
        ] {
            assert_eq!(to_regex(pattern, escape), regex, "{pattern}");
        }
    }
}
