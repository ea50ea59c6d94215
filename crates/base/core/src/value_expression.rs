//! The text of the SQL expression of a declared value.
//!
//! A stored expression has the names of its columns in double quotes, so the catalog finds and renames them without a
//! parser. The views and the console put it in parentheses into statements that other users run. It is therefore limited
//! to a part of SQL's lexical syntax in which it cannot end those parentheses or read a table: no comments, no escapes or
//! prefixes of strings, and no queries. The air-quality views check its types and functions.

use crate::quote::identifier;

/// The maximum length of an expression. The statement of a view repeats it several times.
pub const BYTES_MAX: usize = 1000;
/// The maximum number of names, numbers and symbols, which bounds the depth of the planner's recursion.
pub const TOKENS_MAX: usize = 200;

const SYMBOLS: &str = "()+-*/%^<>=!,:|";
/// The words that start a query.
const QUERY_WORDS: &str = "select from table values with summarize pivot unpivot";
/// The words that are not the name of a column unless they are quoted.
const KEYWORDS: &str = "case when then else end and or not null is in between like ilike true false as precision";

#[derive(Debug, PartialEq)]
enum Token<'a> {
    /// A name in double quotes, without them.
    Column(String),
    /// A number, a keyword or a name without quotes.
    Word(&'a str),
    /// A string with its quotes, or a symbol.
    Other(&'a str),
    Space,
}

/// Converts an expression as a user writes it to its stored form. Names without quotes match `columns` ignoring case.
///
/// # Errors
/// Returns a message if the text is too long, or has syntax that is not permitted.
pub fn quote_columns(sql: &str, columns: &[&str]) -> Result<String, String> {
    let tokens = tokenize(sql.trim())?;
    let is_visible = |token: &&Token| !matches!(token, Token::Space);
    let mut quoted = String::new();
    for (index, token) in tokens.iter().enumerate() {
        let is_function = tokens[index + 1..].iter().find(is_visible) == Some(&Token::Other("("));
        let is_type = match tokens[..index].iter().rfind(is_visible) {
            Some(Token::Word(word)) => is_listed(word, "as"),
            previous => previous == Some(&Token::Other(":")),
        };
        match token {
            Token::Word(word) if !is_function && !is_type && is_name(word) => {
                let exact = columns.iter().find(|name| *name == word);
                let name = exact.or_else(|| columns.iter().find(|name| name.eq_ignore_ascii_case(word)));
                quoted.push_str(&identifier(name.unwrap_or(word)));
            }
            _ => push_token(&mut quoted, token),
        }
    }
    Ok(quoted)
}

/// Returns the distinct columns of a stored expression, in alphabetical order.
///
/// # Errors
/// Returns a message if the text is too long, has syntax that is not permitted, or has no column.
pub fn columns(sql: &str) -> Result<Vec<String>, String> {
    let mut names = Vec::new();
    for token in tokenize(sql)? {
        if let Token::Column(name) = token {
            names.push(name);
        }
    }
    names.sort_unstable();
    names.dedup();
    if names.is_empty() { Err("it uses no column".to_owned()) } else { Ok(names) }
}

/// Returns the name of a value that is computed by a stored expression, unless the user gives one.
pub fn default_name(sql: &str) -> String {
    sql.replace('"', "")
}

/// Returns a stored expression after the renaming of a column. An invalid one is unchanged.
pub fn rename_column(sql: &str, from: &str, to: &str) -> String {
    let Ok(tokens) = tokenize(sql) else { return sql.to_owned() };
    let mut renamed = String::new();
    for token in &tokens {
        match token {
            Token::Column(name) if name == from => renamed.push_str(&identifier(to)),
            _ => push_token(&mut renamed, token),
        }
    }
    renamed
}

fn tokenize(sql: &str) -> Result<Vec<Token<'_>>, String> {
    if sql.len() > BYTES_MAX {
        return Err(format!("it has {} bytes, and the limit is {BYTES_MAX}", sql.len()));
    }
    if sql.contains('\\') {
        return Err("it must not contain a backslash".to_owned());
    }
    let mut tokens = Vec::new();
    let mut rest = sql;
    while !rest.is_empty() {
        let (token, length) = first_token(rest)?;
        rest = &rest[length..];
        if matches!(token, Token::Word(_)) && rest.starts_with(['\'', '"']) {
            return Err("a space must separate a word from a quote".to_owned());
        }
        tokens.push(token);
    }
    let count = tokens.iter().filter(|token| !matches!(token, Token::Space)).count();
    if count > TOKENS_MAX {
        return Err(format!("it has {count} names, numbers and symbols, and the limit is {TOKENS_MAX}"));
    }
    check_parentheses(&tokens)?;
    Ok(tokens)
}

/// Returns the token with which `text` starts, and its length in bytes.
fn first_token(text: &str) -> Result<(Token<'_>, usize), String> {
    if text.starts_with("--") || text.starts_with("/*") {
        return Err("it must not contain a comment".to_owned());
    }
    let is_in_word = |character: char| character.is_alphanumeric() || character == '_' || character == '.';
    match text.chars().next().unwrap_or_default() {
        '"' => {
            let length = quoted_length(text, '"')?;
            Ok((Token::Column(text[1..length - 1].replace("\"\"", "\"")), length))
        }
        '\'' => {
            let length = quoted_length(text, '\'')?;
            Ok((Token::Other(&text[..length]), length))
        }
        first if first.is_ascii_whitespace() => Ok((Token::Space, 1)),
        first if SYMBOLS.contains(first) => Ok((Token::Other(&text[..1]), 1)),
        first if is_in_word(first) => {
            let word = text.split(|character: char| !is_in_word(character)).next().unwrap_or(text);
            // The parser reads `1.from` as two words.
            let start = word.trim_start_matches(|character: char| character.is_ascii_digit() || character == '.');
            if is_listed(start, QUERY_WORDS) {
                return Err(format!("it must not contain a query; if {word} is a column, put it in double quotes"));
            }
            Ok((Token::Word(word), word.len()))
        }
        first => Err(format!("it must not contain {first:?} outside quotes")),
    }
}

/// Returns the length of the quoted text with which `text` starts, including the quotes. A doubled quote is a character.
fn quoted_length(text: &str, quote: char) -> Result<usize, String> {
    let mut length = 0;
    while text[length..].starts_with(quote) {
        length += 2 + text[length + 1..].find(quote).ok_or_else(|| format!("a closing {quote} is missing"))?;
    }
    Ok(length)
}

fn check_parentheses(tokens: &[Token]) -> Result<(), String> {
    let mut depth = 0_usize;
    for token in tokens {
        match token {
            Token::Other("(") => depth += 1,
            Token::Other(")") => depth = depth.checked_sub(1).ok_or("an opening parenthesis is missing")?,
            _ => {}
        }
    }
    if depth == 0 { Ok(()) } else { Err("a closing parenthesis is missing".to_owned()) }
}

fn is_name(word: &str) -> bool {
    word.starts_with(|first: char| first.is_alphabetic() || first == '_') && !is_listed(word, KEYWORDS)
}

fn is_listed(word: &str, list: &str) -> bool {
    list.split(' ').any(|listed| listed.eq_ignore_ascii_case(word))
}

fn push_token(sql: &mut String, token: &Token) {
    match token {
        Token::Column(name) => sql.push_str(&identifier(name)),
        Token::Word(text) | Token::Other(text) => sql.push_str(text),
        Token::Space => sql.push(' '),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_columns_and_nothing_else() {
        for (written, stored) in [
            ("round(ROUND) * 1e-3", r#"round("round") * 1e-3"#),
            ("pm2.5_atm::float8 + CAST(rh AS real)", r#""pm2.5_atm"::float8 + CAST("RH" AS real)"#),
            (r#"CASE WHEN "a""b" = 'it''s rh' THEN rh END"#, r#"CASE WHEN "a""b" = 'it''s rh' THEN "RH" END"#),
        ] {
            for text in [written, stored] {
                assert_eq!(quote_columns(text, &["round", "pm2.5_atm", "RH", "end"]).unwrap(), stored);
            }
        }
    }

    #[test]
    fn finds_and_renames_columns_outside_strings() {
        let sql = r#"f("b", '"a"', "a", "a""")"#;
        assert_eq!(columns(sql).unwrap(), ["a", "a\"", "b"]);
        assert_eq!(rename_column(sql, "a", "x\") --"), r#"f("b", '"a"', "x"") --", "a""")"#);
    }

    #[test]
    fn rejects_text_that_could_leave_its_parentheses() {
        for end in
            [") + (1", "+ (1", "--", "/* */", ";", "+ 'a", "+ e'a'", r"+ '\'", "+ $$a$$", "+ `a`", "+ (SELECT 1)"]
        {
            assert!(columns(&format!("\"a\" {end}")).is_err(), "{end}");
        }
    }

    #[test]
    fn limits_bytes_and_tokens() {
        let long = |bytes: usize| format!("\"{}\"", "a".repeat(bytes - 2));
        assert!(columns(&long(BYTES_MAX)).is_ok());
        assert!(columns(&long(BYTES_MAX + 1)).is_err());
        let negated = |tokens: usize| format!("{}\"a\"", "- ".repeat(tokens - 1));
        assert!(columns(&negated(TOKENS_MAX)).is_ok());
        assert!(columns(&negated(TOKENS_MAX + 1)).is_err());
    }
}
