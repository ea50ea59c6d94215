//! `SIMILAR TO` as SQL means it: about the whole text, with `%` and `_` as in LIKE.
//!
//! DataFusion 55 takes the pattern as a regular expression that may match anywhere. So the pattern is written as the
//! regular expression that it means, and the operator becomes `~`.

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Value};

use crate::planning::sql_rejection::SqlRefusal;

/// Puts `~` in the place of a `SIMILAR TO`; other expressions stay. Fails on a pattern that is no constant text.
pub fn rewrite(expr: &mut Expr) -> Result<(), SqlRefusal> {
    let Expr::SimilarTo { negated, expr: text, pattern, escape_char } = expr else { return Ok(()) };
    let Expr::Value(value) = pattern.as_ref() else { return Err(SqlRefusal::PatternNotConstant) };
    let escape = match escape_char.as_ref().map(|escape| &escape.value) {
        None => Some('\\'),
        Some(Value::SingleQuotedString(escape)) => {
            let mut characters = escape.chars();
            match (characters.next(), characters.next()) {
                (escape, None) => escape,
                _ => return Err(SqlRefusal::Escape(escape.clone())),
            }
        }
        Some(other) => return Err(SqlRefusal::Escape(other.to_string())),
    };
    let op = if *negated { BinaryOperator::PGRegexNotMatch } else { BinaryOperator::PGRegexMatch };
    let meant = match &value.value {
        Value::SingleQuotedString(pattern) => Value::SingleQuotedString(to_regex(pattern, escape)),
        Value::Null => Value::Null,
        _ => return Err(SqlRefusal::PatternNotConstant),
    };
    let left = std::mem::replace(text, Box::new(Expr::value(Value::Null)));
    *expr = Expr::Nested(Box::new(Expr::BinaryOp { left, op, right: Box::new(Expr::value(meant)) }));
    Ok(())
}

/// Of the pattern's own signs `| * + ? { } ( ) [ ]` mean the same in both; what else a regular expression knows is a
/// letter.
fn to_regex(pattern: &str, escape: Option<char>) -> String {
    let mut regex = String::from("^(?s:");
    let mut characters = pattern.chars().peekable();
    // In brackets: how many characters were there before.
    let mut in_brackets: Option<usize> = None;
    while let Some(character) = characters.next() {
        if Some(character) == escape {
            push_letter(characters.next().unwrap_or(character), &mut regex);
        } else if let Some(before) = in_brackets {
            match character {
                ']' if before > 0 => regex.push(']'),
                '^' if before == 0 => regex.push('^'),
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
                other => push_letter(other, &mut regex),
            }
            in_brackets = match character {
                ']' if before > 0 => None,
                '^' if before == 0 => Some(0),
                _ => Some(before + 1),
            };
        } else {
            match character {
                '%' => regex.push_str(".*"),
                '_' => regex.push('.'),
                '[' => {
                    regex.push('[');
                    in_brackets = Some(0);
                }
                '|' | '*' | '+' | '?' | '{' | '}' | '(' | ')' => regex.push(character),
                letter => push_letter(letter, &mut regex),
            }
        }
    }
    regex.push_str(")$");
    regex
}

/// A character that stands for itself, inside brackets or not.
fn push_letter(letter: char, regex: &mut String) {
    if "\\.+*?()|[]{}^$#&-~".contains(letter) {
        regex.push('\\');
    }
    regex.push(letter);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_becomes_the_regular_expression_that_it_means() {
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
