//! Rewrites `t AS OF TIMESTAMP 'TIME'` to the table name `"t@TIME"`, and finds such names in a statement.
//!
//! The planner treats an earlier version like any other table. Its caller provides those that a statement names.

use std::collections::BTreeSet;

use datafusion::sql::sqlparser::ast::TableFactor;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Whitespace};

use super::subqueries::table_alias;
use crate::error::tokenize;
use crate::rejection::{SQL_BYTES_MAX, SqlRejection};

/// Identifies one version of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionSelector<'a> {
    Number(u32),
    /// The text of a timestamp.
    Time(&'a str),
}

/// Splits a name such as `t@4` or `t@2020-09-10 01:00` into the table and its version.
pub fn split_name(name: &str) -> Option<(&str, VersionSelector<'_>)> {
    let (table, version) = name.split_once('@')?;
    match version.parse() {
        Ok(number) => Some((table, VersionSelector::Number(number))),
        Err(_) => is_time(version).then_some((table, VersionSelector::Time(version))),
    }
}

/// Returns whether a text begins like a date.
fn is_time(text: &str) -> bool {
    matches!(text.as_bytes(), [a, b, c, d, b'-', ..] if [a, b, c, d].into_iter().all(u8::is_ascii_digit))
}

/// Returns the names of versions that a statement may read. Some may be aliases or columns instead.
pub fn named_versions(sql: &str) -> BTreeSet<String> {
    let may_have_clause = || sql.split(|c: char| !c.is_ascii_alphabetic()).any(|word| word.eq_ignore_ascii_case("OF"));
    if sql.len() > SQL_BYTES_MAX || !(sql.contains('@') || may_have_clause()) {
        return BTreeSet::new();
    }
    // The parser reports any error.
    let mut tokens = tokenize(sql).unwrap_or_default();
    let _ = rewrite_tokens(&mut tokens);
    let version = |token: TokenWithSpan| {
        let Token::Word(word) = token.token else { return None };
        // The view of a version is written `"t@4_daily"`.
        let (table, rest) = word.value.split_once('@')?;
        let version = if is_time(rest) { rest } else { rest.split('_').next()? };
        Some(format!("{table}@{version}")).filter(|name| split_name(name).is_some())
    };
    tokens.into_iter().filter_map(version).collect()
}

/// Merges each clause `[FOR SYSTEM_TIME] AS OF TIMESTAMP 'TIME'` into the name before it.
pub fn rewrite_tokens(tokens: &mut [TokenWithSpan]) -> Result<(), SqlRejection> {
    let positions = Vec::from_iter((0..tokens.len()).filter(|at| !matches!(tokens[*at].token, Token::Whitespace(_))));
    for index in 1..positions.len() {
        let token = |index: usize| positions.get(index).map(|at| &tokens[*at].token);
        let is_word = |index: usize, expected: &str| {
            matches!(token(index), Some(Token::Word(word))
                if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(expected))
        };
        let has_type = is_word(index + 2, "TIMESTAMP") || is_word(index + 2, "TIMESTAMPTZ");
        let last = index + 2 + usize::from(has_type);
        let time = match token(last) {
            Some(Token::SingleQuotedString(time)) => Some(time.trim()),
            _ => None,
        };
        // Otherwise `of` is an alias.
        if !is_word(index, "AS") || !is_word(index + 1, "OF") || !(has_type || time.is_some()) {
            continue;
        }
        let first = if index > 2 && is_word(index - 2, "FOR") && is_word(index - 1, "SYSTEM_TIME") { 3 } else { 1 };
        let (Some(Token::Word(table)), Some(time)) = (token(index - first), time.filter(|time| is_time(time))) else {
            let example = "write a table and a constant, as in readings AS OF TIMESTAMP '2020-09-10 01:00:00Z'";
            return Err(SqlRejection::unsupported("this form of AS OF", example));
        };
        let table = if table.quote_style.is_some() { table.value.clone() } else { table.value.to_lowercase() };
        let name = Token::make_word(&format!("{table}@{time}"), Some('"'));
        tokens[positions[index - first]].token = name;
        for at in &positions[index - first + 1..=last] {
            tokens[*at].token = Token::Whitespace(Whitespace::Space);
        }
    }
    Ok(())
}

/// Lets the columns of a table with `AS OF` be qualified by the table's own name.
pub fn add_alias(factor: &mut TableFactor) {
    if let TableFactor::Table { name, alias: alias @ None, .. } = factor
        && let Some(name) = name.0.last().and_then(|part| part.as_ident())
        && let Some((table, VersionSelector::Time(_))) = split_name(&name.value)
        && name.quote_style == Some('"')
    {
        *alias = Some(table_alias(table));
    }
}
