//! Adds PostgreSQL's [`column_names`] and its catalog to the statements of the PostgreSQL port.
//!
//! Tools list tables and columns with long queries on `pg_catalog`. These are planned like any other query:
//! - [`catalog`] provides the relations that have rows.
//! - [`empty_relations`] removes the parts of a statement that read indexes, constraints and other objects that Overlay
//!   does not have. Nearly all uses of arrays and JSON are in those parts.
//! - [`expressions`] expands the functions, casts and operators that remain, with the help of [`privileges`] and
//!   [`functions`].
//! - [`row_ids`] provides the system column `ctid`.

pub mod catalog;
pub mod column_names;
pub mod empty_relations;
pub mod expressions;
pub mod functions;
pub mod privileges;
pub mod row_ids;

use datafusion::sql::sqlparser::ast::Statement;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};
use overlay_core::pinned_table::PinnedTable;

use crate::information_schema::INFORMATION_SCHEMA;
use crate::rejection::SqlRejection;

/// Returns whether a statement names anything in the catalog. No other statement is rewritten.
pub fn uses_catalog(tokens: &[TokenWithSpan]) -> bool {
    let words = tokens.iter().map(|token| word(&token.token));
    words.flatten().any(|word| word.starts_with("pg_") || word == INFORMATION_SCHEMA || expressions::defines(&word))
}

/// Removes what psql writes to be independent of the search path: `pg_catalog.`, `OPERATOR()` and the default
/// collation.
pub fn rewrite_tokens(tokens: &mut Vec<TokenWithSpan>) {
    for token in std::mem::take(tokens).into_iter().filter(|token| !matches!(token.token, Token::Whitespace(_))) {
        let is_word = |back: usize, expected: &str| {
            tokens.iter().nth_back(back).and_then(|token| word(&token.token)).is_some_and(|word| word == expected)
        };
        match &token.token {
            Token::Period if is_word(0, catalog::NAME) => drop(tokens.pop()),
            Token::Word(name) if is_word(0, "collate") && ["default", "C"].contains(&&*name.value) => {
                tokens.pop();
            }
            Token::RParen if is_word(2, "operator") && is_parenthesized_operator(&tokens[tokens.len() - 2..]) => {
                tokens.drain(tokens.len() - 3..tokens.len() - 1);
            }
            // The parser goes by the keyword. Under another name, `ARRAY (SELECT …)` is not rejected before it is pruned.
            Token::LParen if is_word(0, "array") => {
                if let Some(TokenWithSpan { token: Token::Word(array), .. }) = tokens.last_mut() {
                    array.value.insert_str(0, "pg_");
                }
                tokens.push(token);
            }
            _ => tokens.push(token),
        }
    }
}

fn is_parenthesized_operator(tokens: &[TokenWithSpan]) -> bool {
    tokens[0].token == Token::LParen && tokens[1].to_string().chars().all(|character| "~!*<=>".contains(character))
}

fn word(token: &Token) -> Option<String> {
    match token {
        Token::Word(word) => Some(word.value.to_lowercase()),
        _ => None,
    }
}

/// Rewrites a statement that [uses the catalog](uses_catalog) in terms of what the planner has.
///
/// # Errors
/// Fails if the expansion is too large.
pub fn rewrite_catalog_query(statement: &mut Statement, tables: &[PinnedTable]) -> Result<(), SqlRejection> {
    empty_relations::rewrite(statement, tables);
    row_ids::rewrite(statement, tables);
    expressions::rewrite(statement)
}
