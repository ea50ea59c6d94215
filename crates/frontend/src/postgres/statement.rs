//! Splits a message into statements, and separates the commands that a session handles from queries.
//!
//! The engine's own tokenizer is used, so both agree on where strings and comments end. Queries are not parsed here.

use std::ops::Range;

use sqlparser::dialect::GenericDialect;
use sqlparser::tokenizer::{Location, Token, Tokenizer};

use super::error::{Error, FEATURE_NOT_SUPPORTED, READ_ONLY_SQL_TRANSACTION, Result, SYNTAX_ERROR};

#[derive(Clone)]
pub enum Statement {
    Empty,
    Query(String),
    Command(Command),
}

/// A statement that changes only the session.
#[derive(Clone)]
pub enum Command {
    Begin,
    Commit,
    Rollback,
    RollbackToSavepoint,
    /// Sets a value, or restores the one from the start of the session.
    Set(String, Option<String>),
    ResetAll,
    /// Closes one prepared statement, or all.
    Deallocate(Option<String>),
    DiscardAll,
    /// Does nothing, and responds with this tag.
    Ignored(&'static str),
}

/// A token other than white space or a comment.
pub struct Lexeme {
    /// The token as written, in lower case unless it is quoted. Every string literal is `'`.
    pub text: String,
    /// The contents of a string literal or a quoted name; otherwise equal to `text`.
    pub value: String,
    pub bytes: Range<usize>,
}

/// Splits SQL into tokens, whose byte ranges ascend and do not overlap.
pub fn tokenize(sql: &str) -> Result<Vec<Lexeme>> {
    let tokens = Tokenizer::new(&GenericDialect {}, sql).tokenize_with_location();
    let tokens = tokens.map_err(|error| Error::new(SYNTAX_ERROR, format!("syntax error: {error}")))?;
    let mut characters = sql.char_indices();
    let mut position = (1, 1);
    let mut offset = |location: Location| {
        while position < (location.line, location.column)
            && let Some((_, character)) = characters.next()
        {
            position = if character == '\n' { (position.0 + 1, 1) } else { (position.0, position.1 + 1) };
        }
        characters.offset()
    };
    let lexemes = tokens.into_iter().filter_map(|token| {
        let (text, value) = match token.token {
            Token::Whitespace(_) => return None,
            Token::SingleQuotedString(value) | Token::EscapedStringLiteral(value) => ("'".to_owned(), Some(value)),
            Token::Word(word) if word.quote_style.is_some() => (format!("\"{}\"", word.value), Some(word.value)),
            other => (other.to_string().to_lowercase(), None),
        };
        let bytes = offset(token.span.start)..offset(token.span.end);
        Some(Lexeme { value: value.unwrap_or_else(|| text.clone()), text, bytes })
    });
    Ok(lexemes.collect())
}

/// Returns the text of each token, for matching against slice patterns.
pub fn texts(tokens: &[Lexeme]) -> Vec<&str> {
    tokens.iter().map(|token| token.text.as_str()).collect()
}

/// Replaces byte ranges, which must ascend and not overlap.
pub fn replace(sql: &str, edits: impl IntoIterator<Item = (Range<usize>, String)>) -> String {
    let mut replaced = String::new();
    let mut end = 0;
    for (bytes, text) in edits {
        replaced.extend([&sql[end..bytes.start], " ", &text, " "]);
        end = bytes.end;
    }
    replaced + &sql[end..]
}

/// Returns the statements of a message; at least one.
pub fn split(sql: &str) -> Result<Vec<Statement>> {
    let tokens = tokenize(sql)?;
    let statements = tokens.split(|token| token.text == ";").filter_map(|tokens| {
        let query = &sql[tokens.first()?.bytes.start..tokens.last()?.bytes.end];
        Some(command(tokens).map(|command| command.map_or_else(|| Statement::Query(query.into()), Statement::Command)))
    });
    let statements: Vec<Statement> = statements.collect::<Result<_>>()?;
    Ok(if statements.is_empty() { vec![Statement::Empty] } else { statements })
}

fn command(tokens: &[Lexeme]) -> Result<Option<Command>> {
    let words = texts(tokens);
    let unsupported = |message: &str| Err(Error::new(FEATURE_NOT_SUPPORTED, message));
    let values =
        |rest: &[&str]| tokens[tokens.len() - rest.len()..].iter().map(|token| &*token.value).collect::<String>();
    let set = |name: &str, value: &[&str]| {
        Command::Set(
            name.trim_matches('"').to_owned(),
            (!matches!(value, ["default" | "local"])).then(|| values(value)),
        )
    };
    Ok(Some(match &words[..] {
        ["begin" | "start" | "set", ..] if words.contains(&"serializable") || words.contains(&"repeatable") => {
            return unsupported("each statement reads its own snapshot; use the isolation level READ COMMITTED");
        }
        ["commit" | "end" | "rollback" | "abort", .., "and", "chain"] => {
            return unsupported("AND CHAIN is not supported");
        }
        ["begin", ..] | ["start", "transaction", ..] => Command::Begin,
        ["commit" | "end", ..] => Command::Commit,
        ["rollback", rest @ ..] if rest.contains(&"to") => Command::RollbackToSavepoint,
        ["rollback" | "abort", ..] => Command::Rollback,
        ["savepoint", _] => Command::Ignored("SAVEPOINT"),
        ["release", _, ..] => Command::Ignored("RELEASE"),
        ["set", "session", rest @ ..] | ["set", rest @ ..] => match rest {
            ["transaction" | "characteristics", ..] => Command::Ignored("SET"),
            ["time", "zone", value @ ..] => set("timezone", value),
            ["names", value @ ..] => set("client_encoding", value),
            [name, "=" | "to", value @ ..] => set(name, value),
            _ => return unsupported("this form of SET is not supported; use SET name = value"),
        },
        ["reset", "all"] => Command::ResetAll,
        ["reset", name @ ..] => Command::Set(values(name), None),
        ["deallocate", .., "all"] => Command::Deallocate(None),
        ["deallocate", "prepare", name @ ..] | ["deallocate", name @ ..] => Command::Deallocate(Some(values(name))),
        ["discard", "all"] => Command::DiscardAll,
        [verb @ ("copy" | "declare" | "prepare" | "listen"), ..] => {
            return unsupported(&format!("{} is not supported; send the query itself", verb.to_uppercase()));
        }
        ["insert" | "update" | "delete" | "merge" | "truncate" | "create" | "alter" | "drop", ..] => {
            return Err(Error::new(READ_ONLY_SQL_TRANSACTION, "this port is read-only; write with `overlay import`"));
        }
        _ => return Ok(None),
    }))
}
