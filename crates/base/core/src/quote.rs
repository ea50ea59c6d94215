//! Quotes names and strings for SQL statements.

/// Returns a name as a quoted identifier.
pub fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Returns a string as a literal. A backslash is an ordinary character, as in standard SQL.
pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_only_the_enclosing_quote() {
        assert_eq!(identifier(r#"a"b'c\"#), r#""a""b'c\""#);
        assert_eq!(literal(r#"a"b'c\"#), r#"'a"b''c\'"#);
    }
}
