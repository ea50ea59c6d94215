//! Splits a message into statements, and separates the commands that a session handles from queries.
//!
//! The engine's own tokenizer is used, so both agree on where strings and comments end. Queries are not parsed here.

use std::ops::Range;

use sqlparser::dialect::GenericDialect;
use sqlparser::tokenizer::{Location, Token, Tokenizer};

use super::copy::{self, CopyFrom, Format};
use super::error::{Error, FEATURE_NOT_SUPPORTED, Result, SYNTAX_ERROR};
use super::transaction::Mode;

#[derive(Clone)]
pub enum Statement {
    Empty,
    Query(String),
    /// Opens a cursor for a query.
    Declare {
        name: String,
        sql: String,
        is_binary: bool,
    },
    /// Reads at most this many rows of a cursor.
    Fetch(String, usize),
    CopyTo(String, Format),
    CopyFrom(CopyFrom),
    Command(Command),
}

impl Statement {
    /// Returns the text that may have parameters.
    pub fn sql_mut(&mut self) -> Option<&mut String> {
        match self {
            Statement::Query(sql) | Statement::Declare { sql, .. } => Some(sql),
            _ => None,
        }
    }
}

/// A statement that changes only the session.
#[derive(Clone)]
pub enum Command {
    Begin(Mode),
    SetTransaction(Mode),
    Commit,
    Rollback,
    Savepoint(String),
    RollbackToSavepoint(String),
    /// Sets a value, or restores the one from the start of the session.
    Set(String, Option<String>),
    ResetAll,
    /// Closes one prepared statement, or all.
    Deallocate(Option<String>),
    /// Closes one cursor, or all.
    Close(Option<String>),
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
    let statements = tokens.split(|token| token.text == ";").filter(|tokens| !tokens.is_empty());
    let statements: Vec<Statement> = statements.map(|tokens| parse(sql, tokens)).collect::<Result<_>>()?;
    Ok(if statements.is_empty() { vec![Statement::Empty] } else { statements })
}

/// Classifies one statement of `sql`, which has at least one token.
fn parse(sql: &str, tokens: &[Lexeme]) -> Result<Statement> {
    let words = texts(tokens);
    let last = &tokens[tokens.len() - 1];
    let text_from = |start: usize| sql[tokens[start].bytes.start..last.bytes.end].to_owned();
    let unsupported = |message: &str| Err(Error::new(FEATURE_NOT_SUPPORTED, message));
    Ok(match &words[..] {
        ["copy", ..] => copy::parse(sql, tokens)?,
        ["declare", _, rest @ ..] => {
            let options = rest.iter().position(|word| *word == "for").map_or(rest, |end| &rest[..end]);
            let is_binary = options.contains(&"binary");
            match &options[usize::from(is_binary)..] {
                ["cursor", hold @ ..] | ["no", "scroll", "cursor", hold @ ..]
                    if matches!(hold, [] | ["without", "hold"]) && options.len() + 1 < rest.len() =>
                {
                    Statement::Declare { name: tokens[1].value.clone(), sql: text_from(options.len() + 3), is_binary }
                }
                _ => return unsupported("only DECLARE name [BINARY] [NO SCROLL] CURSOR FOR query is supported"),
            }
        }
        ["fetch", direction @ .., _] => {
            let is_noise = |word: &&str| matches!(*word, "forward" | "next" | "from" | "in");
            let count = match direction.iter().copied().filter(|word| !is_noise(word)).collect::<Vec<_>>()[..] {
                [] => 1,
                ["all"] => usize::MAX,
                [count] if let Ok(count) = count.parse() => count,
                _ => return unsupported("a cursor moves only forward; use FETCH [count | ALL] FROM name"),
            };
            Statement::Fetch(last.value.clone(), count)
        }
        _ => command(tokens)?.map_or_else(|| Statement::Query(text_from(0)), Statement::Command),
    })
}

/// Returns the tag with which PostgreSQL completes a write of `rows` rows.
pub fn write_tag(sql: &str, rows: i64) -> Result<String> {
    let tokens = tokenize(sql)?;
    let words = texts(&tokens);
    Ok(match words[..] {
        ["insert", ..] => format!("INSERT 0 {rows}"),
        [verb @ ("update" | "delete"), ..] => format!("{} {rows}", verb.to_uppercase()),
        ["create", "table", ..] if words.contains(&"as") => format!("SELECT {rows}"),
        [verb @ "create", "or", "replace", object, ..] | [verb @ ("create" | "alter" | "drop"), object, ..] => {
            format!("{verb} {object}").to_uppercase()
        }
        _ => "TRUNCATE TABLE".to_owned(),
    })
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
    let is_read_only = words.windows(2).find_map(|pair| match pair {
        ["read", mode @ ("only" | "write")] => Some(*mode == "only"),
        _ => None,
    });
    let mode = Mode { is_read_only, is_repeatable: words.contains(&"repeatable") };
    Ok(Some(match &words[..] {
        ["begin" | "start" | "set", ..] if words.contains(&"serializable") => {
            return unsupported("each statement reads its own snapshot; use READ COMMITTED or REPEATABLE READ");
        }
        ["commit" | "end" | "rollback" | "abort", .., "and", "chain"] => {
            return unsupported("AND CHAIN is not supported");
        }
        ["begin", ..] | ["start", "transaction", ..] => Command::Begin(mode),
        ["commit" | "end", ..] => Command::Commit,
        ["rollback", rest @ .., name] if rest.contains(&"to") => Command::RollbackToSavepoint(values(&[name])),
        ["rollback" | "abort", ..] => Command::Rollback,
        ["savepoint", name] => Command::Savepoint(values(&[name])),
        ["release", _, ..] => Command::Ignored("RELEASE"),
        ["set", "session", rest @ ..] | ["set", rest @ ..] => match rest {
            ["transaction", ..] => Command::SetTransaction(mode),
            ["characteristics", ..] if mode.is_repeatable => {
                return unsupported("use BEGIN ISOLATION LEVEL REPEATABLE READ");
            }
            ["characteristics", ..] => is_read_only.map_or(Command::Ignored("SET"), |is_read_only| {
                Command::Set("default_transaction_read_only".to_owned(), Some(is_read_only.to_string()))
            }),
            // The user of a session never changes.
            ["authorization", "default"] => Command::Ignored("SET"),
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
        ["close", "all"] => Command::Close(None),
        ["close", name] => Command::Close(Some(values(&[name]))),
        ["discard", "plans" | "sequences" | "temp" | "temporary"] => Command::Ignored("DISCARD"),
        // pandas indexes the frame's index. Scans need none.
        ["create", "index", ..] => Command::Ignored("CREATE INDEX"),
        ["unlisten", _] => Command::Ignored("UNLISTEN"),
        ["analyze"] | ["analyze", _] => Command::Ignored("ANALYZE"),
        [verb @ ("prepare" | "listen" | "move"), ..] => {
            return unsupported(&format!("{} is not supported; see docs/analyse/postgres.md", verb.to_uppercase()));
        }
        _ => return Ok(None),
    }))
}
