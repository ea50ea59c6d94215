//! `LIKE … ESCAPE '!'`: DataFusion 55 knows the backslash only, so the pattern is written with that.

use datafusion::sql::sqlparser::ast::{Expr, Value};

use crate::planning::sql_rejection::SqlRefusal;

/// Writes the pattern of a LIKE with another escape character; other expressions stay.
pub fn rewrite(expr: &mut Expr) -> Result<(), SqlRefusal> {
    let (Expr::Like { pattern, escape_char, .. } | Expr::ILike { pattern, escape_char, .. }) = expr else {
        return Ok(());
    };
    let escape = match escape_char.as_ref().map(|escape| &escape.value) {
        None => return Ok(()),
        Some(Value::SingleQuotedString(escape)) if escape.chars().count() <= 1 => escape.chars().next(),
        Some(other) => return Err(SqlRefusal::Escape(other.to_string())),
    };
    if let Expr::Value(value) = pattern.as_mut()
        && let Value::SingleQuotedString(text) = &mut value.value
    {
        *text = with_backslash(text, escape);
        *escape_char = None;
    }
    Ok(())
}

fn with_backslash(pattern: &str, escape: Option<char>) -> String {
    let mut written = String::with_capacity(pattern.len());
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        let is_escape = Some(character) == escape;
        let letter = if is_escape { characters.next().unwrap_or(character) } else { character };
        if letter == '\\' || (is_escape && matches!(letter, '%' | '_')) {
            written.push('\\');
        }
        written.push(letter);
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_written_with_the_backslash() {
        for (pattern, escape, written) in [
            ("100!%%", Some('!'), r"100\%%"),
            ("a!!_", Some('!'), "a!_"),
            (r"a\_", Some('!'), r"a\\_"),
            (r"a\%", Some('\\'), r"a\%"),
            (r"a\%", None, r"a\\%"),
        ] {
            assert_eq!(with_backslash(pattern, escape), written, "{pattern}");
        }
    }
}
