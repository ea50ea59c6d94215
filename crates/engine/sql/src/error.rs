//! Translates the errors of DataFusion, Arrow and sqlparser into a kind and a message for users.
//!
//! Many of these errors differ only in their text, and this is the only module that matches it. The text also quotes
//! the user's names and values, which must not decide the outcome:
//! - A known message is recognized by its beginning, which precedes anything that it quotes.
//! - Other messages are searched for syntax trees, generated names and advice meant for DataFusion's developers, after
//!   the user's own text has been masked.
//! - In every message, Arrow's names of types are replaced by SQL's, and labels such as `Cast error` are removed.
//!
//! Overlay's own errors pass through DataFusion as a [`SqlError`], and are returned unchanged.

use std::error::Error;
use std::iter::successors;

use arrow::error::ArrowError;
use datafusion::common::{Column, SchemaError};
use datafusion::error::DataFusionError;
use datafusion::functions_window::all_default_window_functions;
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::ParserError;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};
use overlay_core::api::request::{CATALOG, SCHEMA};
use overlay_core::api::sql_state::{SqlError, SqlState};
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

/// The maximum length of the parentheses after a type. A quoted value may have thousands that are never closed.
const TYPE_ARGUMENTS_BYTES_MAX: usize = 512;

/// The message for a subquery that DataFusion cannot turn into a join.
pub(crate) const UNSUPPORTED_SUBQUERY: &str = "a subquery of this form is not supported here; write it as a join, or see \
    docs/reference/sql_dialect.md for the supported forms";

/// The message for a conflict between names that DataFusion has generated.
const NAME_CONFLICT: &str = "column names conflict; use distinct aliases for tables and computed columns";

/// The advice for errors that have no specific alternative.
const SEE_REFERENCE_HINT: &str = "see docs/reference/sql_dialect.md for the supported syntax";

/// Begins an error of execution that DataFusion has made a part of another message.
const EXECUTION_PREFIX: &str = "Execution error: ";

/// The labels that DataFusion and Arrow put before a message, also in the middle of another.
const LABELS: &[&str] = &[
    EXECUTION_PREFIX,
    "Arrow error: ",
    "Cast error: ",
    "Compute error: ",
    "Error during planning: ",
    "External error: ",
    "Internal error: ",
    "Invalid argument error: ",
    "Not yet implemented: ",
    "Parser error: ",
    "Schema error: ",
    "This feature is not implemented: ",
];

/// Precedes a call in the message for arguments that fit no signature of a function.
const NO_SIGNATURE: &str = " No function matches the given name and argument types '";

/// The beginnings of DataFusion's messages that are shown as they are, by their kind. The first match applies.
const KINDS: &[(SqlState, &[&str])] = &[
    (
        SqlState::SyntaxError,
        &[
            "UNION queries have different number",
            "INTERSECT queries have different number",
            "EXCEPT queries have different number",
            "INTERSECT/EXCEPT query must have the same number",
            "Inconsistent data length across values list",
            "Too many columns!",
            "SELECT * with no tables",
        ],
    ),
    (
        SqlState::DatatypeMismatch,
        &[
            "Cannot infer common argument type for logical boolean",
            "Unary operator 'NOT'",
            "Failed to coerce then",
            "Incompatible inputs for Union",
            "Inconsistent data type across values list",
            "Join condition must be boolean",
            "Expected LIMIT to be",
            "Expected OFFSET to be",
            "Cannot automatically convert",
        ],
    ),
    // PostgreSQL treats an operator as a function.
    (
        SqlState::UndefinedFunction,
        &[
            "Cannot infer common ",
            "Cannot coerce arithmetic expression",
            "Cannot get result type for ",
            "There isn't a common type to coerce",
            "Can not find compatible types to compare",
            "Failed to coerce case",
            "Failed to coerce types ",
            "Negation only supports",
            "Unary operator '+'",
            "expr type ",
        ],
    ),
    (SqlState::CannotCoerce, &["Unsupported CAST from"]),
    (SqlState::GroupingError, &["Aggregate functions are not allowed"]),
    (SqlState::InvalidPrecedingOrFollowingSize, &["Invalid window frame: frame offsets for ROWS"]),
    (
        SqlState::WindowingError,
        &["The window ", "Invalid window frame", "RANGE requires exactly", "GROUPS requires an"],
    ),
    (
        SqlState::InvalidColumnReference,
        &[
            "Cannot find column with position",
            "Order by column out of",
            "Order by index starts",
            "Source table contains",
        ],
    ),
    (
        SqlState::UndefinedTable,
        &["table '", "failed to resolve schema", "failed to resolve catalog", "Invalid qualifier"],
    ),
    (SqlState::DuplicateAlias, &["WITH query name "]),
    (SqlState::CardinalityViolation, &["Scalar subquery returned more than one row"]),
    (SqlState::InvalidRowCountInLimitClause, &["LIMIT must be >="]),
    (SqlState::InvalidRowCountInResultOffsetClause, &["OFFSET must be >="]),
    (SqlState::InvalidArgumentForPowerFunction, &["cannot take square root", "zero raised to a negative power"]),
    (SqlState::NumericValueOutOfRange, &["Overflow happened on", "Arithmetic Overflow", "Arithmetic overflow"]),
    (SqlState::InvalidDatetimeFormat, &["Error parsing timestamp from"]),
    (SqlState::DatetimeFieldOverflow, &["Month value '", "Day value '", "Unable to parse date from"]),
    (SqlState::InvalidRegularExpression, &["regex parse error"]),
    (
        SqlState::InvalidParameterValue,
        &[
            "field position must not be zero",
            "invalid Unicode scalar value",
            "Failed to decode value",
            "There is no built-in encoding named",
        ],
    ),
    (SqlState::InvalidEscapeSequence, &["Invalid escape character"]),
];

/// The beginnings of DataFusion's messages that are replaced, each with its kind and its replacement.
const REPLACEMENTS: &[(&str, SqlState, &str)] = &[
    (
        "Cannot create filter with non-boolean predicate",
        SqlState::DatatypeMismatch,
        "a condition must be of type BOOLEAN; compare the value, as in x <> 0",
    ),
    (
        "Aggregate function calls cannot be nested",
        SqlState::GroupingError,
        "aggregate function calls cannot be nested; compute the inner one in a subquery",
    ),
    (
        "Window function calls cannot be nested",
        SqlState::WindowingError,
        "window function calls cannot be nested; compute the inner one in a subquery",
    ),
    (
        "Aggregate function calls cannot contain window",
        SqlState::GroupingError,
        "aggregate function calls cannot contain window function calls; compute the window in a subquery",
    ),
    ("HAVING clause references", SqlState::GroupingError, "HAVING requires GROUP BY or an aggregate; use WHERE"),
    (
        "For SELECT DISTINCT, ORDER BY",
        SqlState::InvalidColumnReference,
        "for SELECT DISTINCT, ORDER BY expressions must appear in the select list",
    ),
    ("Substring without", SqlState::UndefinedFunction, "substring requires a start position, as in substring(x, 2)"),
    (
        "Unary operator '-' only supports",
        SqlState::UndefinedFunction,
        "negating this type is not supported; for an unsigned integer x, write 0 - x",
    ),
    (
        "Physical plan does not support logical expression WindowFunction",
        SqlState::WindowingError,
        "a window function is not supported in WHERE, GROUP BY or another function; use QUALIFY or compute it in a subquery",
    ),
    (
        "Physical plan does not support logical expression AggregateFunction",
        SqlState::GroupingError,
        "an aggregate is not supported here; compute it in a subquery",
    ),
    ("Physical plan does not support logical expression Exists", SqlState::FeatureNotSupported, UNSUPPORTED_SUBQUERY),
    // The planner reads `a.b` as a field if `a` is a column.
    (
        "Cannot access field at argument",
        SqlState::UndefinedTable,
        "the name before a period must be a table, not a column",
    ),
    (
        "[return_type] SUM not supported",
        SqlState::UndefinedFunction,
        "sum requires a number or an interval; add a cast",
    ),
    (
        "Decimal(precision = ",
        SqlState::InvalidParameterValue,
        "invalid precision or scale of DECIMAL; use a precision from 1 to 38, and a scale from 0 to the precision",
    ),
    ("Projections require unique expression names", SqlState::FeatureNotSupported, REPEATED_COLUMN),
];

const REPEATED_COLUMN: &str = "repeating a column with * is not supported; list the columns";

/// Fragments of DataFusion's other messages about unsupported features, each with a replacement for the whole message.
/// The first match applies.
const UNSUPPORTED: &[(&[&str], &str)] = &[
    (&["Unnest should be rewritten"], "generate_series and unnest are not supported in this clause; use them in FROM"),
    (&["Subquery", "SetComparison", "OuterRef", "outer_ref(", "outer reference", "__scalar_sq"], UNSUPPORTED_SUBQUERY),
    (&["Exists", "__correlated_", "Correlated scalar", "correlated subquery", "<subquery>"], UNSUPPORTED_SUBQUERY),
    (&["require unique expression names"], REPEATED_COLUMN),
    (&["Unsupported Value"], "this kind of literal is not supported; write a number or a string in single quotes"),
    (
        &["Unsupported Interval Expression", "Unsupported interval"],
        "this form of INTERVAL is not supported; write INTERVAL '1 year 2 months' or n * INTERVAL '1 hour'",
    ),
    (&["Unsupported binary operator"], "this operator is not supported; use the equivalent function"),
];

/// The beginnings of the names that DataFusion and Overlay's rewrites generate.
const GENERATED_PREFIXES: &[&str] = &[
    "__always_true",
    "__asof_",
    "__common_expr",
    "__correlated_",
    "__datafusion_extracted",
    "__distinct_",
    "__fill_",
    "__first_",
    "__grouping_id",
    "__key_",
    "__nearest_",
    "__qualify_subquery",
    "__running_",
    "__scalar_sq",
    "__series",
    "__summary_",
    "__unnest_placeholder",
    "__value",
    "__volatile_",
];

/// Returns the kind of an error, and a message that shows no internals. `sql` is the statement, or empty if it is not
/// available.
pub fn translate(error: &DataFusionError, sql: &str) -> SqlError {
    if let Some(own) = find_cause::<SqlError>(error) {
        return own.clone();
    }
    let translated = translate_foreign(error, sql);
    SqlError { message: in_sql_terms(&translated.message, sql), ..translated }
}

fn translate_foreign(error: &DataFusionError, sql: &str) -> SqlError {
    // The outer errors only name optimizer rules, which mean nothing to the user.
    match error.find_root() {
        // `translate_with_names` handles the names that the user wrote. Any other comes from failed decorrelation.
        DataFusionError::SchemaError(..) => SqlError::new(SqlState::FeatureNotSupported, UNSUPPORTED_SUBQUERY),
        DataFusionError::SQL(..) => SqlError::new(SqlState::SyntaxError, syntax_error_message(error, sql)),
        DataFusionError::ArrowError(arrow, _) => translate_arrow(arrow),
        DataFusionError::Execution(text) if let Some((error, _)) = argument_error(text) => error,
        DataFusionError::Execution(text) if let Some(error) = replacement(text) => error,
        DataFusionError::Execution(text) => {
            let masked = mask_quoted(&mask_names(text, sql));
            SqlError::new(state_of(text), without_internals(text, &masked))
        }
        DataFusionError::Plan(text) | DataFusionError::Internal(text) => translate_plan(text, sql, false),
        DataFusionError::NotImplemented(text) => translate_plan(text, sql, true),
        DataFusionError::External(cause) if let Some(state) = state_of(&cause.to_string()) => {
            SqlError::new(state, cause.to_string())
        }
        other => SqlError::new(None, other.strip_backtrace()),
    }
}

/// Replaces Arrow's names of types in `text` by SQL's, and removes [`LABELS`]. Words that occur in the statement `sql`
/// are kept. If that is empty, so is everything in single quotes, where a stored value may be.
pub fn in_sql_terms(text: &str, sql: &str) -> String {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut translated = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let length = if is_word(first) {
            rest.find(|c| !is_word(c)).unwrap_or(rest.len())
        } else if first == '\'' && sql.is_empty() && !translated.ends_with(is_word) {
            rest.rfind('\'').unwrap_or(0) + 1
        } else {
            first.len_utf8()
        };
        let (word, after) = rest.split_at(length);
        let arguments = leading_parentheses(after);
        if let Some(label) = LABELS.iter().find(|label| rest.starts_with(**label) && !sql.contains(**label)) {
            rest = &rest[label.len()..];
        } else if let Some(name) = sql_type_name(word, arguments).filter(|_| !sql.contains(word)) {
            translated.push_str(name);
            // The precision and the scale are written as in SQL.
            rest = if name == "DECIMAL" { after } else { &after[arguments.len()..] };
        } else {
            translated.push_str(word);
            rest = after;
        }
    }
    translated
}

/// Returns the balanced parentheses with which `text` begins, or an empty string.
fn leading_parentheses(text: &str) -> &str {
    let mut depth = 0;
    for (index, byte) in text.bytes().enumerate().take(TYPE_ARGUMENTS_BYTES_MAX) {
        match byte {
            b'(' => depth += 1,
            _ if depth == 0 => break,
            b')' if depth == 1 => return &text[..=index],
            b')' => depth -= 1,
            _ => {}
        }
    }
    ""
}

/// Returns SQL's name for the type that Arrow prints as `word`, followed by `arguments` in parentheses.
fn sql_type_name(word: &str, arguments: &str) -> Option<&'static str> {
    Some(match word.strip_suffix("Array").unwrap_or(word) {
        "Null" => "NULL",
        "Boolean" => "BOOLEAN",
        "Int8" => "TINYINT",
        "Int16" => "SMALLINT",
        "Int32" => "INTEGER",
        "Int64" => "BIGINT",
        "UInt8" => "TINYINT UNSIGNED",
        "UInt16" => "SMALLINT UNSIGNED",
        "UInt32" => "INTEGER UNSIGNED",
        "UInt64" => "BIGINT UNSIGNED",
        "Float16" | "Float32" => "REAL",
        "Float64" => "DOUBLE PRECISION",
        "Decimal32" | "Decimal64" | "Decimal128" | "Decimal256" => "DECIMAL",
        "Utf8" | "LargeUtf8" | "Utf8View" => "TEXT",
        "Binary" | "LargeBinary" | "BinaryView" | "FixedSizeBinary" => "BYTEA",
        "Date32" | "Date64" => "DATE",
        "Time32" | "Time64" => "TIME",
        // The remaining names are also English words.
        _ if arguments.is_empty() => return None,
        "Timestamp" if arguments.contains('"') => "TIMESTAMPTZ",
        "Timestamp" => "TIMESTAMP",
        "Interval" | "Duration" => "INTERVAL",
        "List" | "LargeList" | "FixedSizeList" => "ARRAY",
        "Struct" => "ROW",
        "Dictionary" => {
            let (_, values) = arguments.strip_suffix(')')?.split_once(", ")?;
            let (name, rest) = values.split_at(values.find('(').unwrap_or(values.len()));
            return sql_type_name(name, rest);
        }
        _ => return None,
    })
}

/// Finds an error of type `E` at any depth of the error chain.
pub fn find_cause<E: Error + 'static>(error: &DataFusionError) -> Option<&E> {
    let first: &(dyn Error + 'static) = error;
    successors(Some(first), |&error| error.source()).find_map(|error| error.downcast_ref())
}

fn state_of(text: &str) -> Option<SqlState> {
    // The cause follows the quoted value and format.
    if text.starts_with("Error parsing timestamp from") && text.ends_with("': input is out of range") {
        return Some(SqlState::DatetimeFieldOverflow);
    }
    let kind = KINDS.iter().find(|(_, prefixes)| prefixes.iter().any(|prefix| text.starts_with(prefix)));
    kind.map(|(state, _)| *state)
}

/// Returns the kind of error for arguments that the function `name` does not accept.
fn argument_state(name: &str) -> SqlState {
    match name {
        // In PostgreSQL these are expressions, whose arguments need a common type.
        "coalesce" | "greatest" | "least" => SqlState::DatatypeMismatch,
        _ => SqlState::UndefinedFunction,
    }
}

fn replacement(text: &str) -> Option<SqlError> {
    let (_, state, message) = REPLACEMENTS.iter().find(|(prefix, ..)| text.starts_with(prefix))?;
    Some(SqlError::new(*state, *message))
}

fn translate_plan(text: &str, sql: &str, is_unimplemented: bool) -> SqlError {
    if let Some(error) = replacement(text) {
        return error;
    }
    if let Some(name) = text.strip_prefix("Unsupported SQL type ") {
        let message =
            format!("type {name} is not supported; use TEXT, BIGINT, DOUBLE PRECISION, DECIMAL or a time type");
        return SqlError::new(SqlState::UndefinedObject, message);
    }
    let masked = mask_names(text, sql);
    let line_end = masked.find('\n').unwrap_or(masked.len());
    let line = &text[..line_end];
    let masked_line = &masked[..line_end];
    let state = state_of(text);
    if state.is_none() {
        if let Some(message) = unsupported_feature(&masked) {
            return SqlError::new(SqlState::FeatureNotSupported, message);
        }
        if let Some(call) = substring_between(&masked, NO_SIGNATURE, "'") {
            let message =
                format!("function {call} does not exist; check the number of arguments or add explicit casts");
            let name = call.split_once('(').map_or(call, |(name, _)| name);
            return SqlError::new(argument_state(name), message);
        }
        if let Some(name) = substring_between(masked_line, "Function '", "' ")
            && (exposes_internals(masked_line) || masked_line.contains("' failed to match any signature"))
        {
            let message =
                format!("invalid arguments for function {name}; check the number of arguments or add explicit casts");
            return SqlError::new(SqlState::UndefinedFunction, message);
        }
    }
    if state.is_some() && !is_unimplemented {
        // A function may raise this while it runs, and quote a stored value.
        return SqlError::new(state, without_internals(line, &mask_quoted(masked_line)));
    }
    let state = state.or(is_unimplemented.then_some(SqlState::FeatureNotSupported));
    if !is_unimplemented || exposes_internals(masked_line) {
        return SqlError::new(state, without_internals(line, masked_line));
    }
    // DataFusion gives either a sentence or the name of a feature.
    let line = line.trim_end().trim_end_matches(" yet");
    if line.to_lowercase().contains("support") || line.contains(" must ") {
        return SqlError::new(state, format!("{line}; {SEE_REFERENCE_HINT}"));
    }
    let feature = line.trim_end_matches(" not implemented").trim_end_matches(" is");
    SqlError::new(state, format!("{feature} is not supported; {SEE_REFERENCE_HINT}"))
}

fn unsupported_feature(text: &str) -> Option<&'static str> {
    let found = UNSUPPORTED.iter().find(|(fragments, _)| fragments.iter().any(|fragment| text.contains(fragment)));
    found.map(|(_, message)| *message)
}

fn translate_arrow(error: &ArrowError) -> SqlError {
    let state = arrow_state(error);
    let message = match error {
        ArrowError::ParseError(text) if text.starts_with("Invalid input syntax for type interval") => {
            "invalid interval; write '3 days', '1 year 2 months' or '3 days 02:00:00'".to_owned()
        }
        ArrowError::CastError(text) if text == "Format error" => {
            "invalid time format; use the specifiers of strftime, as in '%Y-%m-%d %H:%M'".to_owned()
        }
        ArrowError::ArithmeticOverflow(text)
        | ArrowError::CastError(text)
        | ArrowError::ComputeError(text)
        | ArrowError::InvalidArgumentError(text)
        | ArrowError::ParseError(text)
            if state.is_some() =>
        {
            text.strip_prefix(EXECUTION_PREFIX).unwrap_or(text).to_owned()
        }
        _ => {
            let text = error.to_string();
            without_internals(&text, &mask_quoted(&text))
        }
    };
    SqlError::new(state, message)
}

/// Returns the kind of an error of one of Arrow's kernels, if a value caused it.
pub fn arrow_state(error: &ArrowError) -> Option<SqlState> {
    let text = match error {
        ArrowError::DivideByZero => return Some(SqlState::DivisionByZero),
        ArrowError::ArithmeticOverflow(_) => return Some(SqlState::NumericValueOutOfRange),
        ArrowError::CastError(text)
        | ArrowError::ComputeError(text)
        | ArrowError::InvalidArgumentError(text)
        | ArrowError::ParseError(text) => text,
        _ => return None,
    };
    if let Some(rest) = text.strip_prefix("Cannot cast string '").or(text.strip_prefix("Cannot cast value '")) {
        let (value, type_name) = rest.rsplit_once("' to value of ")?;
        return Some(string_cast_state(value.trim(), type_name));
    }
    let starts_with = |prefixes: &[&str]| prefixes.iter().any(|prefix| text.starts_with(prefix));
    // This message begins with the number.
    let exceeds_precision = text.split_once(' ').is_some_and(|(_, rest)| {
        rest.starts_with("is too large to store in a Decimal") || rest.starts_with("is too small to store in a Decimal")
    });
    if exceeds_precision || starts_with(&["Can't cast value ", "Cannot cast to Decimal", "value of "]) {
        Some(SqlState::NumericValueOutOfRange)
    } else if starts_with(&["Error parsing timestamp from", "Invalid input syntax for type interval"]) {
        Some(SqlState::InvalidDatetimeFormat)
    } else if starts_with(&["Overflow converting ", "Timestamp out of range", "Date arithmetic overflow"]) {
        Some(SqlState::DatetimeFieldOverflow)
    } else if starts_with(&["Regular expression did not compile"]) {
        Some(SqlState::InvalidRegularExpression)
    } else {
        // DataFusion's mathematical functions wrap their errors as text.
        state_of(text.strip_prefix(EXECUTION_PREFIX)?)
    }
}

/// Tells a malformed string from one that is out of range for the type. Arrow has one message for both.
fn string_cast_state(value: &str, type_name: &str) -> SqlState {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_type = |prefixes: &[&str]| prefixes.iter().any(|prefix| type_name.starts_with(prefix));
    if is_type(&["Time", "Date"]) {
        let is_time_of_day = value.contains(':') && value.split([':', '.']).all(is_digits);
        return if is_time_of_day && is_type(&["Time32", "Time64"]) {
            SqlState::DatetimeFieldOverflow
        } else {
            SqlState::InvalidDatetimeFormat
        };
    }
    let is_large_integer = is_type(&["Int", "UInt"]) && is_digits(value.strip_prefix(['+', '-']).unwrap_or(value));
    let is_large_decimal = is_type(&["Decimal"]) && value.parse::<f64>().is_ok_and(f64::is_finite);
    if is_large_integer || is_large_decimal {
        SqlState::NumericValueOutOfRange
    } else {
        SqlState::InvalidTextRepresentation
    }
}

/// Translates an error about a name in the statement `sql`, and marks the name in an excerpt. Returns `None` for other
/// errors. `tables` lists the valid table names.
pub fn translate_with_names(
    error: &DataFusionError,
    sql: &str,
    tables: &[String],
    extension: &SqlExtension,
) -> Option<SqlError> {
    let (error, token) = match error.find_root() {
        DataFusionError::SchemaError(schema, _) => schema_error(schema, sql),
        DataFusionError::Plan(text) if let Some((error, name)) = argument_error(text) => {
            (SqlError { message: in_sql_terms(&error.message, sql), ..error }, name)
        }
        DataFusionError::Plan(text) => table_error(text, tables, extension)
            .or_else(|| function_error(text, extension))
            .or_else(|| grouping_error(text, sql))?,
        _ => return None,
    };
    Some(SqlError { message: error.message + &token_excerpt(sql, token), ..error })
}

/// An error with the token that caused it, which is empty if it is unknown.
type ErrorAt<'a> = (SqlError, &'a str);

fn schema_error<'a>(error: &'a SchemaError, sql: &str) -> ErrorAt<'a> {
    let is_internal = |name: &str| exposes_internals(&mask_names(name, sql));
    match error {
        SchemaError::FieldNotFound { field, valid_fields } if !is_internal(&field.name) => {
            if let Some(table) = field.relation.as_ref().map(|relation| relation.table())
                && is_missing_table(table, field, valid_fields, sql)
            {
                let message = format!("missing FROM-clause entry for table \"{table}\"");
                return (SqlError::new(SqlState::UndefinedTable, message), table);
            }
            let message =
                format!("column \"{}\" does not exist; {}", field.name, column_hint(field, valid_fields, sql));
            (SqlError::new(SqlState::UndefinedColumn, message), &field.name)
        }
        SchemaError::AmbiguousReference { field } if !is_internal(&field.name) => {
            let name = &field.name;
            let message = format!("column reference \"{name}\" is ambiguous; qualify it or use a different alias");
            (SqlError::new(SqlState::AmbiguousColumn, message), name)
        }
        SchemaError::DuplicateQualifiedField { qualifier, .. } => {
            let name = qualifier.table();
            let message = format!("table name \"{name}\" specified more than once; add an alias");
            (SqlError::new(SqlState::DuplicateAlias, message), name)
        }
        _ => (SqlError::new(SqlState::AmbiguousColumn, NAME_CONFLICT), ""),
    }
}

fn column_hint(missing: &Column, columns: &[Column], sql: &str) -> String {
    let mut candidates = Vec::new();
    for column in columns {
        let name = strip_position_tag(&column.name);
        // A column without a table may be named after its expression.
        let is_internal = match column.relation {
            Some(_) => has_generated_name(name),
            None => exposes_internals(&mask_names(name, sql)),
        };
        if !is_internal {
            candidates.push(name);
        }
    }
    candidates.sort_unstable();
    candidates.dedup();
    if candidates.is_empty() {
        "no columns are available here".to_owned()
    } else {
        overlay_core::suggestion::column_suggestion(&missing.name, &candidates)
    }
}

/// Returns whether `column` was not found because the statement has no table with its qualifier, `table`.
fn is_missing_table(table: &str, column: &Column, valid: &[Column], sql: &str) -> bool {
    if valid.iter().any(|other| other.relation.as_ref().is_some_and(|relation| relation.table() == table)) {
        return false;
    }
    let mut tokens = tokenize(sql).unwrap_or_default();
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_) | Token::SingleQuotedString(_)));
    let is_select =
        |token: &&TokenWithSpan| matches!(&token.token, Token::Word(word) if word.keyword == Keyword::SELECT);
    if tokens.iter().filter(is_select).count() == 1 && valid.iter().any(|other| other.name == column.name) {
        return true;
    }
    // `valid` lacks the tables of outer queries. No table has a name that is always followed by a period.
    let is_name = |index: &usize| text_of(&tokens[*index].token).is_some_and(|text| text == table);
    let positions: Vec<usize> = (0..tokens.len()).filter(is_name).collect();
    !positions.is_empty()
        && positions.iter().all(|index| tokens.get(index + 1).is_some_and(|next| next.token == Token::Period))
}

/// Extracts a function's own message about its arguments from DataFusion's wrapper.
fn argument_error(text: &str) -> Option<ErrorAt<'_>> {
    let rest = text.strip_prefix(EXECUTION_PREFIX).unwrap_or(text).strip_prefix("Function '")?;
    let (name, cause) = rest.split_once("' user-defined coercion failed with: ")?;
    let cause = cause.strip_prefix("External error: ").or(cause.strip_prefix("Error during planning: "))?;
    let message = cause.rsplit_once(NO_SIGNATURE).map_or(cause, |(message, _)| message);
    Some((SqlError::new(argument_state(name), message), name))
}

fn table_error<'a>(text: &'a str, tables: &[String], extension: &SqlExtension) -> Option<ErrorAt<'a>> {
    let text = text.strip_suffix("' not found")?;
    let missing_view = |name: &str| {
        let message = extension.explain_missing_view.and_then(|explain| explain(name, tables))?;
        Some(SqlError::undefined_table(name, message))
    };
    if let Some(name) = text.strip_prefix("table function '") {
        if let Some(error) = missing_view(name) {
            return Some((error, name));
        }
        let hint = function_hints::hint(name, table_functions::NAMES.into_iter())
            .unwrap_or_else(|| format!("the table functions are {}", table_functions::NAMES.join(" and ")));
        // A built-in view with arguments is written as a table function.
        let error = SqlError::undefined_table(name, format!("table function {name} does not exist; {hint}"));
        return Some((SqlError { state: Some(SqlState::UndefinedFunction), ..error }, name));
    }
    let name = text.strip_prefix("table '")?.strip_prefix(CATALOG)?.strip_prefix('.')?;
    let mut schemas = [SCHEMA, DESCRIPTIONS_SCHEMA].into_iter();
    let unqualified = schemas.find_map(|schema| name.strip_prefix(schema)?.strip_prefix('.'));
    if let Some(file) = unqualified.filter(|name| name.contains(['.', '/'])) {
        let hint = "nodes do not read files, so use `overlay sql --local` or load it with `overlay import`";
        return Some((SqlError::undefined_table(file, format!("table \"{file}\" does not exist; {hint}")), file));
    }
    let name = unqualified.unwrap_or(name);
    let candidates: Vec<&str> = tables.iter().map(String::as_str).collect();
    Some((missing_view(name).unwrap_or_else(|| unknown_table(name, &candidates)), name))
}

fn function_error<'a>(text: &'a str, extension: &SqlExtension) -> Option<ErrorAt<'a>> {
    let rest = text.strip_prefix("Invalid function '")?;
    let (name, suggested) = match rest.rsplit_once("'.\nDid you mean '") {
        Some((name, suggested)) => (name, suggested.strip_suffix("'?")),
        None => (rest.rsplit_once('\'')?.0, None),
    };
    let window_functions = all_default_window_functions();
    if window_functions.iter().chain(&extension.window_functions).any(|function| function.name() == name) {
        let message = format!("window function {name} requires an OVER clause; write {name}(…) OVER (…)");
        return Some((SqlError::new(SqlState::WrongObjectType, message), name));
    }
    // The planner always suggests a name, however dissimilar. Use it only as a candidate, because it covers aliases.
    let added: Vec<_> = allow_list::overlay_scalar_functions().collect();
    let is_internal = |name: &str| crate::internal_functions().any(|function| function.name() == name);
    let candidates = allow_list::listed_function_names()
        .chain(added.iter().map(|function| function.name()))
        .chain(extension.function_names())
        .chain(suggested)
        .filter(|name| !allow_list::is_denied(name) && !is_internal(name));
    let hint = function_hints::hint(name, candidates).map(|hint| format!("; {hint}"));
    let message = format!("function {name} does not exist{}", hint.unwrap_or_default());
    Some((SqlError::new(SqlState::UndefinedFunction, message), name))
}

fn grouping_error<'a>(text: &'a str, sql: &str) -> Option<ErrorAt<'a>> {
    let qualified = substring_between(text.strip_prefix("Column in ")?, "column \"", "\" must appear in the GROUP BY")?;
    // The name itself may contain a period.
    let names = names_in(sql);
    let mut suffixes = successors(Some(qualified), |name| Some(name.split_once('.')?.1));
    let written = suffixes.find(|suffix| names.iter().any(|name| name == suffix));
    let column = written.or(qualified.rsplit('.').next())?;
    let message = format!(
        "column \"{column}\" must appear in the GROUP BY clause or be used in an aggregate function such as max({column})"
    );
    Some((SqlError::new(SqlState::GroupingError, message), column))
}

/// Returns the error for a table that is not in `tables`. A table that was modified on both sides of a network split is
/// listed as `name@NODE`.
pub fn unknown_table(name: &str, tables: &[&str]) -> SqlError {
    let is_version = |table: &&str| table.split_once('@').is_some_and(|(base, _)| base == name);
    let versions: Vec<&str> = tables.iter().copied().filter(is_version).collect();
    if versions.is_empty() {
        return SqlError::undefined_table(
            name,
            format!("table \"{name}\" does not exist; {}", suggestion(name, tables)),
        );
    }
    let message = format!(
        "table \"{name}\" was modified on both sides of a network split and has conflicting versions {}; the Leader \
         merges them once it can read both",
        versions.join(", ")
    );
    // A program that takes the table for missing would try to create it.
    SqlError { state: None, ..SqlError::undefined_table(name, message) }
}

/// Returns a name as the planner spells it, or the value of a string.
fn text_of(token: &Token) -> Option<String> {
    match token {
        Token::Word(word) if word.quote_style.is_none() => Some(word.value.to_ascii_lowercase()),
        Token::Word(word) => Some(word.value.clone()),
        Token::SingleQuotedString(text) => Some(text.clone()),
        _ => None,
    }
}

/// Returns the names and the strings of a statement.
fn names_in(sql: &str) -> Vec<String> {
    tokenize(sql).unwrap_or_default().iter().filter_map(|token| text_of(&token.token)).collect()
}

/// Overwrites those names and strings of `sql` in `text` that could be taken for DataFusion's own words. All positions
/// in `text` stay the same.
fn mask_names(text: &str, sql: &str) -> String {
    let mut masked = text.to_owned();
    // Most texts have nothing to mask, and the statement is not tokenized for them.
    if !is_significant(text) {
        return masked;
    }
    for name in names_in(sql).iter().filter(|name| is_significant(name)) {
        masked = masked.replace(name, &"x".repeat(name.len()));
    }
    masked
}

fn is_significant(text: &str) -> bool {
    exposes_internals(text) || unsupported_feature(text).is_some() || text.contains(NO_SIGNATURE)
}

/// Overwrites everything from the first single quote to the last, where the errors of execution quote a stored value.
/// All positions in `text` stay the same.
fn mask_quoted(text: &str) -> String {
    let mut masked = text.to_owned();
    if let Some((start, end)) = text.find('\'').zip(text.rfind('\'')) {
        masked.replace_range(start..end, &"x".repeat(end - start));
    }
    masked
}

/// Truncates a message before its first clause that exposes internals. `masked` is the message without the user's text.
fn without_internals(message: &str, masked: &str) -> String {
    if !exposes_internals(masked) {
        return message.to_owned();
    }
    let ends = masked
        .match_indices([':', '.', ','])
        .map(|(end, _)| end)
        .filter(|end| masked[end + 1..].starts_with([' ', '\n']));
    match ends.take_while(|end| !exposes_internals(&masked[..*end])).last().map(|end| &message[..end]) {
        // A label such as `Plan` or `Cast error` explains nothing.
        Some(start) if start.split_whitespace().count() < 3 => {
            format!("the query engine cannot run the statement in this form; {SEE_REFERENCE_HINT}")
        }
        Some(start) => format!("{start}; {SEE_REFERENCE_HINT}"),
        None => format!("an expression or clause of this statement is not supported; {SEE_REFERENCE_HINT}"),
    }
}

/// Returns whether a word of `text` is a generated name.
fn has_generated_name(text: &str) -> bool {
    let mut words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    text.contains('\u{2063}') || words.any(|word| GENERATED_PREFIXES.iter().any(|prefix| word.starts_with(prefix)))
}

/// Tests for Rust's debug format, generated names, Cargo features and requests for bug reports.
fn exposes_internals(text: &str) -> bool {
    const MARKERS: [&str; 14] = [
        " { ",
        " BY [",
        "[\"",
        "(\"",
        "Some(",
        "DataFusion",
        "datafusion",
        "feature flag",
        "ExprPlanner",
        "ast node",
        "TypeSignature",
        "Native(",
        "ScalarValue",
        "LogicalPlan",
    ];
    // A typed constant such as `Int64(1)`, or one enum variant inside another.
    let is_variant = |word: &str| word.starts_with(char::is_uppercase) && word.contains(char::is_lowercase);
    let types = ["Timestamp", "Time", "Duration", "Interval", "Decimal", "Dictionary", "List"];
    let is_type = |word: &str| types.iter().any(|name| word.starts_with(name));
    let mut words_before_paren =
        text.match_indices('(').filter_map(|(at, _)| text[..at].rsplit(|c: char| !c.is_alphanumeric()).next());
    has_generated_name(text)
        || MARKERS.iter().any(|marker| text.contains(marker))
        || words_before_paren.any(|word| is_variant(word) && !is_type(word))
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
fn mark_position(message: &str, sql: &str) -> String {
    let location = message.rsplit_once(" at Line: ").and_then(|(description, location)| {
        let (line, column) = location.split_once(", Column: ")?;
        Some((description, (line.parse().ok()?, column.parse().ok()?)))
    });
    let (description, position) = location.unzip();
    let description = description.unwrap_or(message);
    match description.strip_prefix("Expected: ").and_then(|rest| rest.split_once(", found: ")) {
        // A word with this spelling has a position.
        Some((expected, "EOF")) if position.is_none() => unexpected_token(expected, None, sql),
        Some((expected, found)) => mismatch(expected, found, position, sql),
        None => {
            let excerpt = position.map(|(line, column)| marked_excerpt(sql, line, column, 1));
            format!("{description}{}", excerpt.unwrap_or_default())
        }
    }
}

/// Returns the message for a token of `sql`, or for its end, in the place of `expected`.
pub(crate) fn unexpected_token(expected: &str, found: Option<&TokenWithSpan>, sql: &str) -> String {
    match found {
        Some(TokenWithSpan { token, span }) => {
            mismatch(expected, &token.to_string(), Some((span.start.line, span.start.column)), sql)
        }
        None => mismatch(expected, "the end of the statement", None, sql),
    }
}

fn mismatch(expected: &str, found: &str, position: Option<(u64, u64)>, sql: &str) -> String {
    let excerpt = position.map(|(line, column)| marked_excerpt(sql, line, column, found.chars().count() as u64));
    let excerpt = excerpt.unwrap_or_default();
    match position.and_then(|position| name_with_decimals(sql, position)) {
        Some(name) => format!("the name {name} needs double quotes, as in \"{name}\"{excerpt}"),
        None => format!("expected {expected}, found {found}{excerpt}"),
    }
}

/// Returns the word that continues at a line and column, if it is like `pm2.5`, which is read as a name and a number.
fn name_with_decimals(sql: &str, (line, column): (u64, u64)) -> Option<&str> {
    let line = sql.lines().nth(usize::try_from(line).ok()?.checked_sub(1)?)?;
    let (offset, _) = line.char_indices().nth(usize::try_from(column).ok()?.checked_sub(1)?)?;
    let is_in_word = |character: char| character.is_alphanumeric() || character == '_' || character == '.';
    let start = line[..offset].trim_end_matches(is_in_word).len();
    let end = line.len() - line[offset..].trim_start_matches(is_in_word).len();
    let word = &line[start..end];
    let (point, _) = word.match_indices('.').find(|(point, _)| word[point + 1..].starts_with(char::is_numeric))?;
    // The name of a table may precede it.
    let name = &word[word[..point].rfind('.').map_or(0, |point| point + 1)..];
    (start < offset && name.starts_with(char::is_alphabetic)).then_some(name)
}

/// Returns an excerpt of `sql` that marks the first name or string with this text. It is empty if there is none.
fn token_excerpt(sql: &str, text: &str) -> String {
    let tokens = tokenize(sql).unwrap_or_default();
    let offending = tokens.iter().find(|token| match &token.token {
        _ if text.is_empty() => false,
        Token::Word(word) => word.value.eq_ignore_ascii_case(text),
        Token::SingleQuotedString(string) => string == text,
        _ => false,
    });
    let Some(TokenWithSpan { span, .. }) = offending else { return String::new() };
    marked_excerpt(sql, span.start.line, span.start.column, span.end.column.saturating_sub(span.start.column))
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
    use arrow::array::StringArray;
    use arrow::compute::{CastOptions, cast_with_options};
    use arrow::datatypes::{DataType, TimeUnit};
    use overlay_functions::datetime::text::parse_timestamp;
    use overlay_functions::sql_error;

    use super::*;

    /// Names and values that look like internals, or like the wording of another error.
    const AWKWARD: [&str; 9] = [
        "Temp(C)",
        "a__b",
        "__common_expr_1",
        "Subquery",
        "Plan",
        "does not exist",
        "for type interval",
        "x' to value of Date32 type",
        "Divide by zero",
    ];

    fn plan_error(text: &str, sql: &str) -> SqlError {
        translate(&DataFusionError::Plan(text.to_owned()), sql)
    }

    fn cast_error(value: &str, to: &DataType) -> SqlError {
        let strict = CastOptions { safe: false, ..CastOptions::default() };
        translate(&cast_with_options(&StringArray::from(vec![value]), to, &strict).unwrap_err().into(), "")
    }

    fn missing_column(field: Column, valid: &[&str], sql: &str) -> SqlError {
        let valid_fields = valid.iter().map(|name| Column::new(Some("t"), *name)).collect();
        schema_error(&SchemaError::FieldNotFound { field: Box::new(field), valid_fields }, sql).0
    }

    #[test]
    fn returns_own_errors_unchanged() {
        for name in AWKWARD {
            let error = sql_error!(UndefinedColumn, "{name}: Some(x)").context("a rule failed");
            assert_eq!(translate(&error, ""), SqlError::new(SqlState::UndefinedColumn, format!("{name}: Some(x)")));
        }
    }

    #[test]
    fn names_do_not_change_the_kind_or_the_message() {
        for name in AWKWARD {
            let sql = format!("SELECT \"{name}\" FROM t");
            let error = missing_column(Column::from_name(name), &["b"], &sql);
            let message = format!("column \"{name}\" does not exist; the valid name is b");
            assert_eq!(error, SqlError::new(SqlState::UndefinedColumn, message));

            let unknown = format!("Cannot do that with t.{name}, which is a column");
            assert_eq!(plan_error(&unknown, &sql), SqlError::new(None, &unknown));
            let known = format!("Cannot create filter with non-boolean predicate 't.{name}' returning Int64");
            assert_eq!(plan_error(&known, "").state, Some(SqlState::DatatypeMismatch));
        }
    }

    #[test]
    fn suggests_stored_columns_but_no_generated_ones() {
        let error = missing_column(Column::from_name("x"), &["Temp(C)", "__common_expr_1", "a__b"], "SELECT x FROM t");
        assert_eq!(error.message, "column \"x\" does not exist; the valid names are \"Temp(C)\", a__b");
        assert_eq!(missing_column(Column::from_name("__common_expr_1"), &[], "SELECT 1").message, NAME_CONFLICT);
    }

    #[test]
    fn tells_a_missing_table_from_a_missing_column() {
        let state = |sql| missing_column(Column::new(Some("u"), "a"), &["b"], sql).state;
        assert_eq!(state("SELECT u.a FROM t"), Some(SqlState::UndefinedTable));
        assert_eq!(state("SELECT (SELECT u.a FROM t) FROM t AS U"), Some(SqlState::UndefinedColumn));
    }

    #[test]
    fn classifies_failed_casts() {
        for value in AWKWARD {
            for to in [DataType::Int32, DataType::Float64, DataType::Boolean, DataType::Decimal128(9, 2)] {
                let error = cast_error(value, &to);
                assert_eq!(error.state, Some(SqlState::InvalidTextRepresentation), "{error}");
                assert!(error.message.to_lowercase().contains(&value.to_lowercase()), "{error}");
            }
        }
        let time = DataType::Time64(TimeUnit::Microsecond);
        for (value, to, state) in [
            ("-40000", DataType::Int16, SqlState::NumericValueOutOfRange),
            ("1.5", DataType::Int16, SqlState::InvalidTextRepresentation),
            ("1000", DataType::Decimal128(3, 1), SqlState::NumericValueOutOfRange),
            ("25:00", time.clone(), SqlState::DatetimeFieldOverflow),
            ("noon", time, SqlState::InvalidDatetimeFormat),
        ] {
            assert_eq!(cast_error(value, &to).state, Some(state), "{value}");
        }
    }

    #[test]
    fn names_types_as_sql_does() {
        let dictionary = DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8));
        for (data_type, name) in [
            (DataType::Utf8View, "TEXT"),
            (dictionary, "TEXT"),
            (DataType::Decimal128(9, 2), "DECIMAL(9, 2)"),
            (DataType::Timestamp(TimeUnit::Microsecond, None), "TIMESTAMP"),
            (DataType::Timestamp(TimeUnit::Second, Some("UTC".into())), "TIMESTAMPTZ"),
            (DataType::Duration(TimeUnit::Second), "INTERVAL"),
            (DataType::new_list(DataType::Int64, true), "ARRAY"),
        ] {
            let message = in_sql_terms(&format!("Cast error: Can't add f({data_type}) to Int64"), "");
            assert_eq!(message, format!("Can't add f({name}) to BIGINT"));
        }
    }

    #[test]
    fn keeps_values_and_names_that_look_like_types() {
        let message = cast_error("it's Utf8", &DataType::Int32).message;
        assert_eq!(message, "Cannot cast string 'it's Utf8' to value of INTEGER type");
        assert_eq!(in_sql_terms("t.Int64 is Utf8", "SELECT \"Int64\" FROM t"), "t.Int64 is TEXT");
        assert_eq!(in_sql_terms("Timestamp out of range (", ""), "Timestamp out of range (");
    }

    #[test]
    fn tells_a_malformed_timestamp_from_an_impossible_one() {
        let state = |text| translate(&parse_timestamp(text, None).unwrap_err(), "").state;
        for text in ["2020-02-30", "20201301", "2020-01-01 25:00:00+02"] {
            assert_eq!(state(text), Some(SqlState::DatetimeFieldOverflow), "{text}");
        }
        for text in ["Plan", "2020-01", "2020-01-01 soon"] {
            assert_eq!(state(text), Some(SqlState::InvalidDatetimeFormat), "{text}");
        }
    }

    #[test]
    fn never_shortens_a_message_to_its_label() {
        let error = plan_error("Plan: [\"SortExec\"] does not satisfy order requirements", "");
        assert!(error.message.starts_with("the query engine cannot run the statement"), "{error}");
    }

    #[test]
    fn marks_position_of_parser_error() {
        let sql = "SELECT aqi\nFORM t u";
        let message = "Expected: end of statement, found: u at Line: 2, Column: 8";
        assert_eq!(mark_position(message, sql), "expected end of statement, found u\n  FORM t u\n         ^");
        assert_eq!(mark_position("Expected: ), found: EOF", sql), "expected ), found the end of the statement");
        assert_eq!(
            mark_position("Expected: ), found: EOF at Line: 1, Column: 4", "(a EOF"),
            "expected ), found EOF\n  (a EOF\n     ^^^"
        );
    }

    #[test]
    fn says_that_a_name_with_decimals_needs_quotes() {
        for (sql, column, name) in [
            ("SELECT pm2.5 FROM air", 11, Some("pm2.5")),
            ("SELECT avg(é.pm2.5_atm)", 19, Some("pm2.5_atm")),
            ("SELECT 1 2.5", 10, None),
            ("SELECT 2.5x", 11, None),
            ("SELECT a.b c.d", 13, None),
            ("SELECT", 99, None),
        ] {
            assert_eq!(name_with_decimals(sql, (1, column)), name, "{sql}");
        }
    }

    #[test]
    fn strips_internals_from_unknown_messages() {
        for text in [
            "Unsupported node Foo { span: Span(Location(1,1)..Location(1,2)) }",
            "Cannot plan it: Some(Identifier(x))",
            "column '__common_expr_1' is missing.\nThis issue was likely caused by a bug in DataFusion's code",
            "Expected Int64(1)",
        ] {
            let message = plan_error(text, "").message;
            assert!(
                message.strip_suffix(SEE_REFERENCE_HINT).is_some_and(|start| !start.contains(['(', '{', '_', '\n'])),
                "{message}"
            );
        }
        let readable = "Cannot compare Timestamp(s, \"UTC\") with max(aqi)";
        assert_eq!(without_internals(readable, readable), readable);
    }

    #[test]
    fn places_carets_under_offending_token() {
        let check = |sql: &str, word: &str, expected: &str| assert_eq!(token_excerpt(sql, word), expected);
        check("SELECT aqii FROM t", "aqii", "\n  SELECT aqii FROM t\n         ^^^^");
        check("SELECT 1,\n\tAQII -- é\nFROM t", "aqii", "\n   AQII -- é\n   ^^^^");
        check("SELECT 'aqi", "aqi", "");
        check("SELECT 1", "aqi", "");
        let long = format!("SELECT {} x FROM t", "1 + ".repeat(90));
        let marked = token_excerpt(&long, "x");
        let lines: Vec<&str> = marked.lines().collect();
        assert!(
            lines[1].len() <= EXCERPT_CHARS_MAX + 2 && lines[1].chars().nth(lines[2].len() - 1) == Some('x'),
            "{marked}"
        );
    }
}
