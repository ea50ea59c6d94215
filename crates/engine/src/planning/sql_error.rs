//! What is wrong with a statement, in the words of who wrote it, with a mark below the place.
//!
//! DataFusion speaks of fields, schemas and its own catalog. Names that there are not, what is not grouped by, and what
//! the parser did not expect are told here. Every other message passes through [`planner_message`], which keeps syntax
//! trees, generated names and advice for DataFusion's developers from the user.

use datafusion::common::SchemaError;
use datafusion::error::DataFusionError;
use datafusion::functions_window::all_default_window_functions;
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::parser::ParserError;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use overlay_core::api::request::{CATALOG, SCHEMA};
use overlay_core::suggestion::{closest, suggestion};

use crate::functions::nowcast;
use crate::planning::allow_list;
use crate::planning::information_schema::DESCRIPTIONS;
use crate::planning::sql::column_scope::untagged;
use crate::planning::sql::table_functions;

/// As much of a line is shown; a statement may be one line of many pages.
const SHOWN_MAX: usize = 100;
/// Of those before the place.
const SHOWN_BEFORE: usize = 60;

/// Functions of PostgreSQL and DuckDB that are often tried, and what to write instead.
const ALTERNATIVES: [(&[&str], &str); 8] = [
    (&["age", "date_diff", "datediff", "date_sub"], "subtract the times, as in extract(epoch FROM b - a) / 3600"),
    (&["date_add", "dateadd"], "add an interval, as in utc + INTERVAL '3 hours'"),
    (&["make_interval"], "multiply an interval, as in n * INTERVAL '1 hour'"),
    (&["make_timestamp", "make_timestamptz"], "write make_date(y, m, d) + make_time(h, mi, s)"),
    (&["strptime"], "write to_timestamp(text, '%d.%m.%Y %H:%M')"),
    (&["mod"], "write a % b"),
    (&["width_bucket"], "write floor((x - low) / width)"),
    (&["format", "printf"], "join the parts with || or concat"),
];

/// A fault of a statement, and the word of it that is to blame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatementFault {
    words: String,
    word: String,
}

impl StatementFault {
    /// What the planner's error says of a name; `None` for any other. `tables` are those that can be named.
    pub fn of(error: &DataFusionError, tables: &[String]) -> Option<StatementFault> {
        let fault = |words: String, word: &str| Some(StatementFault { words, word: word.to_owned() });
        let text = match error {
            DataFusionError::SchemaError(schema, _) => {
                let (field, valid_fields) = match schema.as_ref() {
                    SchemaError::FieldNotFound { field, valid_fields } if !shows_internals(&field.name) => {
                        (field, valid_fields)
                    }
                    SchemaError::AmbiguousReference { field } if !shows_internals(&field.name) => {
                        let name = &field.name;
                        return fault(format!("column {name} is ambiguous; qualify it or give it another alias"), name);
                    }
                    SchemaError::DuplicateQualifiedField { qualifier, .. } => {
                        let name = qualifier.table();
                        return fault(format!("table {name} is named twice; give one an alias"), name);
                    }
                    _ => return fault(NAME_CONFLICT.to_owned(), ""),
                };
                let mut known: Vec<&str> = valid_fields.iter().map(|column| untagged(&column.name)).collect();
                known.retain(|name| !shows_internals(name));
                known.sort_unstable();
                known.dedup();
                let choice =
                    if known.is_empty() { "there is none here".to_owned() } else { suggestion(&field.name, &known) };
                return fault(format!("no column {}; {choice}", field.name), &field.name);
            }
            DataFusionError::Plan(text) => text,
            _ => return None,
        };
        // What a function of ours says of its arguments, without what is put around it.
        if let Some(said) = between(text, "coercion failed with: Error during planning: ", " No function matches") {
            return fault(said.to_owned(), between(text, "Function '", "'").unwrap_or_default());
        }
        if let Some(name) = between(text, "table function '", "' not found") {
            return fault(
                format!("no function {name} that gives a table; {}", suggestion(name, &table_functions::NAMES)),
                name,
            );
        }
        if let Some(name) = between(text, &format!("table '{CATALOG}."), "' not found") {
            let schemas = [SCHEMA, DESCRIPTIONS].into_iter();
            let within = schemas.filter_map(|schema| name.strip_prefix(schema)?.strip_prefix('.')).next();
            let name = within.unwrap_or(name);
            let known: Vec<&str> = tables.iter().map(String::as_str).collect();
            return fault(no_table(name, &known), name);
        }
        if let Some(name) = between(text, "Invalid function '", "'") {
            let of_windows = all_default_window_functions();
            if name == nowcast::NAME || of_windows.iter().any(|function| function.name() == name) {
                return fault(format!("{name} is over a window: write {name}(…) OVER (…)"), name);
            }
            if let Some((_, alternative)) = ALTERNATIVES.iter().find(|(names, _)| names.contains(&name)) {
                return fault(format!("no function {name}; {alternative}"), name);
            }
            // The planner always has a guess, however unlike; but it knows the aliases.
            let known: Vec<&str> = allow_list::listed().chain(between(text, "Did you mean '", "'")).collect();
            let meant = closest(name, &known).map(|meant| format!("; did you mean {meant}?"));
            return fault(format!("no function {name}{}", meant.unwrap_or_default()), name);
        }
        let column = between(text, "column \"", "\" must appear in the GROUP BY clause")?;
        let column = column.rsplit('.').next().unwrap_or(column);
        fault(format!("{column} is neither in GROUP BY nor in an aggregate such as max({column})"), column)
    }

    /// The fault, and below it the place in the statement.
    pub fn in_statement(&self, sql: &str) -> String {
        let Ok(tokens) = Tokenizer::new(&GenericDialect {}, sql).tokenize_with_location() else {
            return self.words.clone();
        };
        let place = tokens.iter().find(|token| match &token.token {
            _ if self.word.is_empty() => false,
            Token::Word(word) => word.value.eq_ignore_ascii_case(&self.word),
            Token::SingleQuotedString(text) => *text == self.word,
            _ => false,
        });
        match place.map(|token| token.span) {
            Some(span) => {
                let width = span.end.column.saturating_sub(span.start.column);
                format!("{}{}", self.words, marked(sql, span.start.line, span.start.column, width))
            }
            None => self.words.clone(),
        }
    }
}

/// The message for a subquery that DataFusion cannot turn into a join.
const SUBQUERY: &str = "a subquery of this form is not supported here; write it as a join, or use it in WHERE and \
    correlate it by equalities only";

/// The message for a conflict between names that DataFusion has generated.
const NAME_CONFLICT: &str = "columns of the same name conflict here; give tables and computed columns distinct aliases";

/// Parts of DataFusion's messages, each with the message that replaces the whole. The first match counts.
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
        SUBQUERY,
    ),
    (&["Correlated scalar", "correlated subquery", "<subquery>"], SUBQUERY),
    (&["require unique expression names"], "repeating a column with * is not supported; list the columns"),
    (&["non-boolean predicate"], "a condition must be of type BOOLEAN; compare the value, as in x <> 0"),
    (&["HAVING clause references"], "HAVING needs GROUP BY or an aggregate; use WHERE"),
    (&["For SELECT DISTINCT, ORDER BY"], "for SELECT DISTINCT, ORDER BY expressions must appear in the select list"),
    (&["Substring without"], "substring needs a start position, as in substring(x, 2)"),
    (&["Unsupported Value"], "this kind of literal is not supported; write a number or a string in single quotes"),
    (
        &["Unsupported Interval Expression", "Unsupported interval"],
        "this form of INTERVAL is not supported; write INTERVAL '1 year 2 months' or n * INTERVAL '1 hour'",
    ),
    (&["Unsupported binary operator"], "this operator is not supported; use the equivalent function"),
];

/// Returns the message of a DataFusion error as one line that shows no internals.
pub fn planner_message(error: &DataFusionError) -> String {
    // Errors in the names that the user wrote are a `StatementFault`. The others come from failed decorrelation.
    if matches!(error, DataFusionError::SchemaError(..)) {
        return SUBQUERY.to_owned();
    }
    let text = error.strip_backtrace();
    if text.contains(INVALID_STRING) {
        return text;
    }
    if let Some((_, message)) = REPLACEMENTS.iter().find(|(parts, _)| parts.iter().any(|part| text.contains(part))) {
        return (*message).to_owned();
    }
    if let Some(call) = between(&text, "No function matches the given name and argument types '", "'") {
        return format!("no function {call}; check the number of arguments or cast them");
    }
    if let Some(name) = text.split_once("Unsupported SQL type ").map(|(_, name)| name) {
        return format!("the type {name} is not supported; use TEXT, BIGINT, DOUBLE PRECISION, DECIMAL or a time type");
    }
    let mut line = text.lines().next().unwrap_or_default();
    for prefix in ["Error during planning: ", "This feature is not implemented: ", "Internal error: "] {
        line = line.strip_prefix(prefix).unwrap_or(line);
    }
    if let Some(name) = between(line, "Function '", "' ").filter(|_| shows_internals(line)) {
        return format!("the arguments of {name} are invalid; check their number or cast them");
    }
    match error {
        DataFusionError::NotImplemented(_) if !shows_internals(line) => {
            let feature = line.trim_end().trim_end_matches(" yet").trim_end_matches(" not implemented");
            let verb = if feature.to_lowercase().contains("support") { "" } else { " is not supported" };
            format!("{feature}{verb}; {REFERENCE}")
        }
        _ => without_internals(line),
    }
}

/// Starts a message that quotes the user's data, which may look like anything.
const INVALID_STRING: &str = "Cannot cast string '";

/// The alternative for errors that have no better one.
const REFERENCE: &str = "see docs/sql_dialect.md for the supported syntax";

/// Returns a message unchanged, or else only those of its leading clauses that show no internals.
pub fn without_internals(message: &str) -> String {
    if message.contains(INVALID_STRING) || !shows_internals(message) {
        return message.to_owned();
    }
    let ends = message
        .match_indices([':', '.', ','])
        .map(|(end, _)| end)
        .filter(|end| message[end + 1..].starts_with([' ', '\n']));
    match ends.map(|end| &message[..end]).take_while(|start| !shows_internals(start)).last() {
        Some(start) => format!("{start}; {REFERENCE}"),
        None => format!("an expression or clause of this statement is not supported; {REFERENCE}"),
    }
}

/// Tests for Rust's debug format, generated names, Cargo features and requests for bug reports.
fn shows_internals(text: &str) -> bool {
    const SIGNS: [&str; 14] = [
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
    let is_type = |word: &str| {
        ["Timestamp", "Time", "Duration", "Interval", "Decimal", "Dictionary", "List"]
            .iter()
            .any(|name| word.starts_with(name))
    };
    let mut called =
        text.match_indices('(').filter_map(|(at, _)| text[..at].rsplit(|c: char| !c.is_alphanumeric()).next());
    SIGNS.iter().any(|sign| text.contains(sign)) || called.any(|word| is_variant(word) && !is_type(word))
}

/// Of a table that is not among those. A data set that was changed on both sides of a split is there as `name@NODE`.
pub fn no_table(name: &str, known: &[&str]) -> String {
    let sides: Vec<&str> =
        known.iter().filter(|known| known.split_once('@').is_some_and(|(of, _)| of == name)).copied().collect();
    if sides.is_empty() {
        return format!("no table {name}; {}", suggestion(name, known));
    }
    format!(
        "{name} was changed on both sides of a split, which left {}; `overlay dataset resolve` decides",
        sides.join(", ")
    )
}

/// What the parser did not expect, and where.
pub fn syntax_fault(error: &DataFusionError, sql: &str) -> String {
    match error.find_root() {
        DataFusionError::SQL(parser, _) => match parser.as_ref() {
            ParserError::ParserError(said) | ParserError::TokenizerError(said) => placed(said, sql),
            ParserError::RecursionLimitExceeded => "it is nested too deep".to_owned(),
        },
        other => other.strip_backtrace(),
    }
}

/// What the parser or tokenizer said, its place shown instead of named.
pub fn placed(said: &str, sql: &str) -> String {
    let place = said.rsplit_once(" at Line: ").and_then(|(what, place)| {
        let (line, column) = place.split_once(", Column: ")?;
        Some((what, line.parse().ok()?, column.parse().ok()?))
    });
    let what = place.map_or(said, |(what, ..)| what);
    let what = what.replace("Expected: ", "expected ").replace(", found: ", ", found ");
    let what = what.replace("found EOF", "found the end of the statement");
    let Some((_, line, column)) = place else { return what };
    let width = what.rsplit_once("found ").map_or(1, |(_, found)| found.chars().count() as u64);
    format!("{what}{}", marked(sql, line, column, width))
}

fn between<'a>(text: &'a str, before: &str, after: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(before)?;
    Some(rest.split_once(after)?.0)
}

/// The line of the statement with a mark below, each after a line break; both count from 1.
fn marked(sql: &str, line: u64, column: u64, width: u64) -> String {
    let line = usize::try_from(line).ok().and_then(|line| sql.lines().nth(line.checked_sub(1)?));
    let (Some(line), Ok(column)) = (line, usize::try_from(column)) else { return String::new() };
    let before = column.saturating_sub(1);
    let left_out = before.saturating_sub(SHOWN_BEFORE);
    let shown: String = line.chars().skip(left_out).take(SHOWN_MAX).map(|c| if c == '\t' { ' ' } else { c }).collect();
    let width = usize::try_from(width).unwrap_or(1).clamp(1, SHOWN_MAX - SHOWN_BEFORE);
    format!("\n  {shown}\n  {}{}", " ".repeat(before - left_out), "^".repeat(width))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_parser_says_is_shown_at_its_place() {
        let sql = "SELECT aqi\nFORM t u";
        let said = "Expected: end of statement, found: u at Line: 2, Column: 8";
        assert_eq!(placed(said, sql), "expected end of statement, found u\n  FORM t u\n         ^");
        assert_eq!(placed("Expected: ), found: EOF", sql), "expected ), found the end of the statement");
    }

    #[test]
    fn unknown_messages_lose_their_internals() {
        for text in [
            "Unsupported node Foo { span: Span(Location(1,1)..Location(1,2)) }",
            "Cannot plan it: Some(Identifier(x))",
            "column '__common_expr_1' is missing.\nThis issue was likely caused by a bug in DataFusion's code",
            "Expected Int64(1)",
        ] {
            let message = planner_message(&DataFusionError::Plan(text.to_owned()));
            assert!(
                message.strip_suffix(REFERENCE).is_some_and(|start| !start.contains(['(', '{', '_', '\n'])),
                "{message}"
            );
        }
        let readable = "Cannot compare Timestamp(s, \"UTC\") with max(aqi)";
        assert_eq!(without_internals(readable), readable);
    }

    #[test]
    fn the_mark_stands_below_the_word() {
        let check = |sql: &str, word: &str, expected: &str| {
            let fault = StatementFault { words: "no".to_owned(), word: word.to_owned() };
            assert_eq!(fault.in_statement(sql), expected);
        };
        check("SELECT aqii FROM t", "aqii", "no\n  SELECT aqii FROM t\n         ^^^^");
        check("SELECT 1,\n\tAQII -- é\nFROM t", "aqii", "no\n   AQII -- é\n   ^^^^");
        check("SELECT 'aqi", "aqi", "no");
        check("SELECT 1", "aqi", "no");
        let long = format!("SELECT {} x FROM t", "1 + ".repeat(90));
        let marked = StatementFault { words: "no".to_owned(), word: "x".to_owned() }.in_statement(&long);
        let lines: Vec<&str> = marked.lines().collect();
        assert!(lines[1].len() <= SHOWN_MAX + 2 && lines[1].chars().nth(lines[2].len() - 1) == Some('x'), "{marked}");
    }
}
