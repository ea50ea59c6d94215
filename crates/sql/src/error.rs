//! Translates parser and planner errors into messages for users, with a caret under the offending token.
//!
//! DataFusion's messages refer to fields, schemas and its own catalog. This module rewrites errors about unknown names,
//! ungrouped columns and syntax. Every other message passes through [`planner_message`], which removes syntax trees,
//! generated names and advice meant for DataFusion's developers.

use datafusion::common::SchemaError;
use datafusion::error::DataFusionError;
use datafusion::functions_window::all_default_window_functions;
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::parser::ParserError;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};
use overlay_core::api::request::{CATALOG, SCHEMA};
use overlay_core::suggestion::suggestion;

use crate::extension::SqlExtension;
use crate::function_hints;
use crate::information_schema::DESCRIPTIONS_SCHEMA;
use crate::limits::allow_list;
use crate::rejection::SqlRejection;
use crate::syntax::column_scope::strip_position_tag;
use crate::syntax::table_functions;

/// The maximum number of characters quoted from a line. A statement may be one very long line.
const EXCERPT_CHARS_MAX: usize = 100;
/// The maximum number of quoted characters before the error position.
const EXCERPT_CHARS_BEFORE: usize = 60;

/// An error in a statement, with the token that caused it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatementError {
    message: String,
    token: String,
}

impl StatementError {
    /// Translates a planner error about a name. Returns `None` for other errors. `tables` lists the valid table names.
    pub fn from_planner_error(
        error: &DataFusionError,
        tables: &[String],
        extension: &SqlExtension,
    ) -> Option<StatementError> {
        let error_at = |message: String, token: &str| Some(StatementError { message, token: token.to_owned() });
        let text = match error {
            DataFusionError::SchemaError(schema, _) => {
                let (field, valid_fields) = match schema.as_ref() {
                    SchemaError::FieldNotFound { field, valid_fields } if !exposes_internals(&field.name) => {
                        (field, valid_fields)
                    }
                    SchemaError::AmbiguousReference { field } if !exposes_internals(&field.name) => {
                        let name = &field.name;
                        let message =
                            format!("column reference \"{name}\" is ambiguous; qualify it or use a different alias");
                        return error_at(message, name);
                    }
                    SchemaError::DuplicateQualifiedField { qualifier, .. } => {
                        let name = qualifier.table();
                        return error_at(format!("table name \"{name}\" specified more than once; add an alias"), name);
                    }
                    _ => return error_at(NAME_CONFLICT.to_owned(), ""),
                };
                let mut candidates: Vec<&str> =
                    valid_fields.iter().map(|column| strip_position_tag(&column.name)).collect();
                candidates.retain(|name| !exposes_internals(name));
                candidates.sort_unstable();
                candidates.dedup();
                let hint = if candidates.is_empty() {
                    "no columns are available here".to_owned()
                } else {
                    suggestion(&field.name, &candidates)
                };
                return error_at(format!("column \"{}\" does not exist; {hint}", field.name), &field.name);
            }
            DataFusionError::Plan(text) => text,
            _ => return None,
        };
        if text.starts_with("Unary operator '-' only supports") {
            let message = "negating this type is not supported; for an unsigned integer x, write 0 - x";
            return error_at(message.to_owned(), "");
        }
        // Extract an argument error raised by one of our functions from DataFusion's wrapper.
        if let Some(message) =
            substring_between(text, "coercion failed with: Error during planning: ", " No function matches")
        {
            return error_at(message.to_owned(), substring_between(text, "Function '", "'").unwrap_or_default());
        }
        let missing_view = |name: &str| extension.explain_missing_view.and_then(|explain| explain(name, tables));
        if let Some(name) = substring_between(text, "table function '", "' not found") {
            if let Some(message) = missing_view(name) {
                return error_at(message, name);
            }
            let hint = function_hints::hint(name, table_functions::NAMES.into_iter())
                .unwrap_or_else(|| format!("the table functions are {}", table_functions::NAMES.join(" and ")));
            return error_at(format!("table function {name} does not exist; {hint}"), name);
        }
        if let Some(name) = substring_between(text, &format!("table '{CATALOG}."), "' not found") {
            let schemas = [SCHEMA, DESCRIPTIONS_SCHEMA].into_iter();
            let unqualified = schemas.filter_map(|schema| name.strip_prefix(schema)?.strip_prefix('.')).next();
            if let Some(file) = unqualified.filter(|name| name.contains(['.', '/'])) {
                let hint = "nodes do not read files, so use `overlay sql --local` or load it with `overlay import`";
                return error_at(format!("table \"{file}\" does not exist; {hint}"), file);
            }
            let name = unqualified.unwrap_or(name);
            let candidates: Vec<&str> = tables.iter().map(String::as_str).collect();
            return error_at(missing_view(name).unwrap_or_else(|| unknown_table_message(name, &candidates)), name);
        }
        if let Some(name) = substring_between(text, "Invalid function '", "'") {
            let window_functions = all_default_window_functions();
            if window_functions.iter().chain(&extension.window_functions).any(|function| function.name() == name) {
                let message = format!("window function {name} requires an OVER clause; write {name}(…) OVER (…)");
                return error_at(message, name);
            }
            // The planner always suggests a name, however dissimilar. Use it only as a candidate, because it covers
            // aliases.
            let added: Vec<_> = allow_list::overlay_scalar_functions().collect();
            let is_internal = |name: &str| crate::internal_functions().any(|function| function.name() == name);
            let candidates = allow_list::listed_function_names()
                .chain(added.iter().map(|function| function.name()))
                .chain(extension.function_names())
                .chain(substring_between(text, "Did you mean '", "'"))
                .filter(|name| !allow_list::is_denied(name) && !is_internal(name));
            let hint = function_hints::hint(name, candidates).map(|hint| format!("; {hint}"));
            return error_at(format!("function {name} does not exist{}", hint.unwrap_or_default()), name);
        }
        let column = substring_between(text, "column \"", "\" must appear in the GROUP BY clause")?;
        let column = column.rsplit('.').next().unwrap_or(column);
        error_at(
            format!(
                "column \"{column}\" must appear in the GROUP BY clause or be used in an aggregate function such as \
             max({column})"
            ),
            column,
        )
    }

    /// Returns the message, followed by an excerpt of `sql` that marks the offending token.
    pub fn with_excerpt(&self, sql: &str) -> String {
        let tokens = tokenize(sql).unwrap_or_default();
        let offending = tokens.iter().find(|token| match &token.token {
            _ if self.token.is_empty() => false,
            Token::Word(word) => word.value.eq_ignore_ascii_case(&self.token),
            Token::SingleQuotedString(text) => *text == self.token,
            _ => false,
        });
        match offending.map(|token| token.span) {
            Some(span) => {
                let width = span.end.column.saturating_sub(span.start.column);
                format!("{}{}", self.message, marked_excerpt(sql, span.start.line, span.start.column, width))
            }
            None => self.message.clone(),
        }
    }
}

/// The message for a subquery that DataFusion cannot turn into a join.
pub(crate) const UNSUPPORTED_SUBQUERY: &str = "a subquery of this form is not supported here; write it as a join, or use it in WHERE and \
    correlate it by equalities only";

/// The message for a conflict between names that DataFusion has generated.
const NAME_CONFLICT: &str = "column names conflict; use distinct aliases for tables and computed columns";

/// Fragments of DataFusion's messages, each with a replacement for the whole message. The first match applies.
const REPLACEMENTS: [(&[&str], &str); 14] = [
    (&["Unnest should be rewritten"], "generate_series and unnest are not supported in this clause; use them in FROM"),
    (&["for type interval"], "invalid interval; write '3 days', '1 year 2 months' or '3 days 02:00:00'"),
    (
        &["logical expression WindowFunction"],
        "a window function is not supported in WHERE, GROUP BY or another function; use QUALIFY or compute it in a subquery",
    ),
    (&["logical expression AggregateFunction"], "an aggregate is not supported here; compute it in a subquery"),
    (
        &["Subquery", "Exists", "SetComparison", "OuterRef", "outer_ref(", "outer reference", "__scalar_sq", "__corr"],
        UNSUPPORTED_SUBQUERY,
    ),
    (&["Correlated scalar", "correlated subquery", "<subquery>"], UNSUPPORTED_SUBQUERY),
    (&["require unique expression names"], "repeating a column with * is not supported; list the columns"),
    (&["non-boolean predicate"], "a condition must be of type BOOLEAN; compare the value, as in x <> 0"),
    (&["HAVING clause references"], "HAVING requires GROUP BY or an aggregate; use WHERE"),
    (&["For SELECT DISTINCT, ORDER BY"], "for SELECT DISTINCT, ORDER BY expressions must appear in the select list"),
    (&["Substring without"], "substring requires a start position, as in substring(x, 2)"),
    (&["Unsupported Value"], "this kind of literal is not supported; write a number or a string in single quotes"),
    (
        &["Unsupported Interval Expression", "Unsupported interval"],
        "this form of INTERVAL is not supported; write INTERVAL '1 year 2 months' or n * INTERVAL '1 hour'",
    ),
    (&["Unsupported binary operator"], "this operator is not supported; use the equivalent function"),
];

/// Returns the message of a DataFusion error as one line that shows no internals.
pub fn planner_message(error: &DataFusionError) -> String {
    // Errors in names that the user wrote are handled by `StatementError`. Any other schema error comes from failed
    // decorrelation.
    if matches!(error, DataFusionError::SchemaError(..)) {
        return UNSUPPORTED_SUBQUERY.to_owned();
    }
    let text = error.strip_backtrace();
    if text.contains(STRING_CAST_ERROR_PREFIX) {
        return text;
    }
    if let Some((_, message)) = REPLACEMENTS.iter().find(|(parts, _)| parts.iter().any(|part| text.contains(part))) {
        return (*message).to_owned();
    }
    if let Some(call) = substring_between(&text, "No function matches the given name and argument types '", "'") {
        return format!("function {call} does not exist; check the number of arguments or add explicit casts");
    }
    if let Some(name) = text.split_once("Unsupported SQL type ").map(|(_, name)| name) {
        return format!("type {name} is not supported; use TEXT, BIGINT, DOUBLE PRECISION, DECIMAL or a time type");
    }
    let mut line = text.lines().next().unwrap_or_default();
    for prefix in ["Error during planning: ", "This feature is not implemented: ", "Internal error: "] {
        line = line.strip_prefix(prefix).unwrap_or(line);
    }
    if let Some(name) = substring_between(line, "Function '", "' ").filter(|_| exposes_internals(line)) {
        return format!("invalid arguments for function {name}; check the number of arguments or add explicit casts");
    }
    match error {
        DataFusionError::NotImplemented(_) if !exposes_internals(line) => {
            let feature = line.trim_end().trim_end_matches(" yet").trim_end_matches(" not implemented");
            let verb = if feature.to_lowercase().contains("support") { "" } else { " is not supported" };
            format!("{feature}{verb}; {SEE_REFERENCE_HINT}")
        }
        _ => without_internals(line),
    }
}

/// The prefix of a message that quotes user data, which must not be mistaken for internals.
const STRING_CAST_ERROR_PREFIX: &str = "Cannot cast string '";

/// The advice for errors that have no specific alternative.
const SEE_REFERENCE_HINT: &str = "see docs/reference/sql_dialect.md for the supported syntax";

/// Truncates a message before its first clause that exposes internals. Other messages are returned unchanged.
pub fn without_internals(message: &str) -> String {
    if message.contains(STRING_CAST_ERROR_PREFIX) || !exposes_internals(message) {
        return message.to_owned();
    }
    let ends = message
        .match_indices([':', '.', ','])
        .map(|(end, _)| end)
        .filter(|end| message[end + 1..].starts_with([' ', '\n']));
    match ends.map(|end| &message[..end]).take_while(|start| !exposes_internals(start)).last() {
        Some(start) => format!("{start}; {SEE_REFERENCE_HINT}"),
        None => format!("an expression or clause of this statement is not supported; {SEE_REFERENCE_HINT}"),
    }
}

/// Tests for Rust's debug format, generated names, Cargo features and requests for bug reports.
fn exposes_internals(text: &str) -> bool {
    const MARKERS: [&str; 14] = [
        " { ",
        " BY [",
        "[\"",
        "(\"",
        "Some(",
        "__",
        "\u{2063}",
        "DataFusion",
        "datafusion",
        "feature flag",
        "ExprPlanner",
        "ast node",
        "TypeSignature",
        "Native(",
    ];
    // A typed constant such as `Int64(1)`, or one enum variant inside another.
    let is_variant = |word: &str| word.starts_with(char::is_uppercase) && word.contains(char::is_lowercase);
    let types = ["Timestamp", "Time", "Duration", "Interval", "Decimal", "Dictionary", "List"];
    let is_type = |word: &str| types.iter().any(|name| word.starts_with(name));
    let mut words_before_paren =
        text.match_indices('(').filter_map(|(at, _)| text[..at].rsplit(|c: char| !c.is_alphanumeric()).next());
    MARKERS.iter().any(|marker| text.contains(marker))
        || words_before_paren.any(|word| is_variant(word) && !is_type(word))
}

/// Returns the error message for a table that is not in `tables`. A table that was modified on both sides of a
/// network split is listed as `name@NODE`.
pub fn unknown_table_message(name: &str, tables: &[&str]) -> String {
    let is_version = |table: &&str| table.split_once('@').is_some_and(|(base, _)| base == name);
    let versions: Vec<&str> = tables.iter().copied().filter(is_version).collect();
    if versions.is_empty() {
        return format!("table \"{name}\" does not exist; {}", suggestion(name, tables));
    }
    format!(
        "table \"{name}\" was modified on both sides of a network split and has conflicting versions {}; run \
             `overlay table resolve` to choose one",
        versions.join(", ")
    )
}

/// Returns the message for a parser error, with its position marked.
pub fn syntax_error_message(error: &DataFusionError, sql: &str) -> String {
    match error.find_root() {
        DataFusionError::SQL(parser, _) => match parser.as_ref() {
            ParserError::ParserError(message) | ParserError::TokenizerError(message) => mark_position(message, sql),
            ParserError::RecursionLimitExceeded => "statement is nested too deeply".to_owned(),
        },
        other => other.strip_backtrace(),
    }
}

/// Reformats a parser or tokenizer message, replacing its line and column by a marked excerpt of `sql`.
pub fn mark_position(message: &str, sql: &str) -> String {
    let location = message.rsplit_once(" at Line: ").and_then(|(description, location)| {
        let (line, column) = location.split_once(", Column: ")?;
        Some((description, line.parse().ok()?, column.parse().ok()?))
    });
    let description = location.map_or(message, |(description, ..)| description);
    let description = description.replace("Expected: ", "expected ").replace(", found: ", ", found ");
    let description = description.replace("found EOF", "found the end of the statement");
    let Some((_, line, column)) = location else { return description };
    let width = description.rsplit_once("found ").map_or(1, |(_, found)| found.chars().count() as u64);
    format!("{description}{}", marked_excerpt(sql, line, column, width))
}

fn substring_between<'a>(text: &'a str, before: &str, after: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(before)?;
    Some(rest.split_once(after)?.0)
}

/// Returns an excerpt of a line and a row of carets, each preceded by a newline. `line` and `column` are 1-based.
fn marked_excerpt(sql: &str, line: u64, column: u64, width: u64) -> String {
    let line = usize::try_from(line).ok().and_then(|line| sql.lines().nth(line.checked_sub(1)?));
    let (Some(line), Ok(column)) = (line, usize::try_from(column)) else { return String::new() };
    let chars_before = column.saturating_sub(1);
    let skipped = chars_before.saturating_sub(EXCERPT_CHARS_BEFORE);
    let excerpt: String =
        line.chars().skip(skipped).take(EXCERPT_CHARS_MAX).map(|c| if c == '\t' { ' ' } else { c }).collect();
    let width = usize::try_from(width).unwrap_or(1).clamp(1, EXCERPT_CHARS_MAX - EXCERPT_CHARS_BEFORE);
    format!("\n  {excerpt}\n  {}{}", " ".repeat(chars_before - skipped), "^".repeat(width))
}

/// Splits a statement into tokens with their positions.
pub fn tokenize(sql: &str) -> Result<Vec<TokenWithSpan>, SqlRejection> {
    let tokens = Tokenizer::new(&GenericDialect {}, sql).tokenize_with_location();
    tokens.map_err(|error| SqlRejection::Syntax(mark_position(&error.to_string(), sql)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_position_of_parser_error() {
        let sql = "SELECT aqi\nFORM t u";
        let message = "Expected: end of statement, found: u at Line: 2, Column: 8";
        assert_eq!(mark_position(message, sql), "expected end of statement, found u\n  FORM t u\n         ^");
        assert_eq!(mark_position("Expected: ), found: EOF", sql), "expected ), found the end of the statement");
    }

    #[test]
    fn strips_internals_from_unknown_messages() {
        for text in [
            "Unsupported node Foo { span: Span(Location(1,1)..Location(1,2)) }",
            "Cannot plan it: Some(Identifier(x))",
            "column '__common_expr_1' is missing.\nThis issue was likely caused by a bug in DataFusion's code",
            "Expected Int64(1)",
        ] {
            let message = planner_message(&DataFusionError::Plan(text.to_owned()));
            assert!(
                message.strip_suffix(SEE_REFERENCE_HINT).is_some_and(|start| !start.contains(['(', '{', '_', '\n'])),
                "{message}"
            );
        }
        let readable = "Cannot compare Timestamp(s, \"UTC\") with max(aqi)";
        assert_eq!(without_internals(readable), readable);
    }

    #[test]
    fn places_carets_under_offending_token() {
        let check = |sql: &str, word: &str, expected: &str| {
            let error = StatementError { message: "no".to_owned(), token: word.to_owned() };
            assert_eq!(error.with_excerpt(sql), expected);
        };
        check("SELECT aqii FROM t", "aqii", "no\n  SELECT aqii FROM t\n         ^^^^");
        check("SELECT 1,\n\tAQII -- é\nFROM t", "aqii", "no\n   AQII -- é\n   ^^^^");
        check("SELECT 'aqi", "aqi", "no");
        check("SELECT 1", "aqi", "no");
        let long = format!("SELECT {} x FROM t", "1 + ".repeat(90));
        let marked = StatementError { message: "no".to_owned(), token: "x".to_owned() }.with_excerpt(&long);
        let lines: Vec<&str> = marked.lines().collect();
        assert!(
            lines[1].len() <= EXCERPT_CHARS_MAX + 2 && lines[1].chars().nth(lines[2].len() - 1) == Some('x'),
            "{marked}"
        );
    }
}
