//! The reasons for rejecting a SQL statement, and the limits that they refer to.

use std::fmt;

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::sql_state::SqlState;
use overlay_core::api::write::write_verb;
use overlay_core::plural::{agree, plural};

pub use overlay_core::api::request::SQL_BYTES_MAX;

/// The maximum number of operators and nestable keywords. A flat chain of about 2,000 `+` overflows a small stack
/// (datafusion issue 22229); a hand-written query has a few dozen.
pub const SQL_OPERATORS_MAX: usize = 500;
/// The maximum nesting depth of parentheses and brackets.
pub const SQL_NESTING_MAX: usize = 32;
/// The maximum number of items in a list, and of columns in a query: twice the columns of a table, which an `UPDATE`
/// needs. Planning takes quadratic time in this number. PostgreSQL allows 1,664 columns.
pub const LIST_ITEMS_MAX: usize = 2048;
/// The maximum nesting depth of queries after WITH queries and views are inlined. The planner and the running plan
/// recurse several times for each.
pub const QUERY_DEPTH_MAX: u64 = 256;
/// The maximum nesting depth of WITH queries in the definitions of others. DataFusion visits each definition twice.
pub const WITH_NESTING_MAX: usize = 8;
/// The maximum nesting depth of subqueries in expressions. Each level of scalar subqueries doubles the time of a step that
/// cannot be interrupted.
pub const SUBQUERY_NESTING_MAX: usize = 12;
/// The maximum number of table references after every WITH query is inlined. Typical queries join only a few tables.
pub const TABLES_MAX: u64 = 64;
/// The maximum number of stored views that a statement reads, directly or through other views.
pub const VIEWS_MAX: usize = 32;
/// The maximum number of grouping sets in one SELECT, which equals a CUBE of six columns.
pub const GROUPINGS_MAX: u64 = 64;
/// The maximum number of preceding or following rows in the window frame of an aggregate that collects its inputs, such
/// as `string_agg`. Concatenating a hundred names takes several kilobytes, and the window produces such a string for
/// every row.
pub const COLLECTED_ROWS_MAX: u64 = 100;
/// The maximum size of the SQL that a statement's PIVOT clauses may expand to: about a thousand columns.
pub const PIVOT_BYTES_MAX: usize = SQL_BYTES_MAX;

/// A place in the text of a statement. Both numbers count from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub line: u64,
    pub column: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}", self.line, self.column)
    }
}

/// The reason a statement was rejected. Each message explains how to fix the statement.
#[derive(Debug, thiserror::Error)]
pub enum SqlRejection {
    #[error("statement is too long: {0} bytes exceeds the limit of {SQL_BYTES_MAX}")]
    TooLong(usize),
    #[error("statement has more than {SQL_OPERATORS_MAX} operators at {0}; split it into smaller queries")]
    TooManyOperators(Position),
    #[error("statement is nested deeper than {SQL_NESTING_MAX} levels at {0}; move inner parts into WITH queries")]
    TooDeep(Position),
    #[error("list has more than {LIST_ITEMS_MAX} items at {0}; remove some, or split the statement")]
    ListTooLong(Position),
    #[error(
        "statement takes too many attempts to parse; check its innermost parts for a syntax error, or nest it less"
    )]
    TooAmbiguous,
    #[error(
        "a query has {0} columns after * is expanded; the limit is {LIST_ITEMS_MAX}, so name the columns to select"
    )]
    TooManyColumns(u64),
    #[error(
        "queries are nested {0} levels deep after WITH queries and views are inlined; the limit is {QUERY_DEPTH_MAX}, \
         so store a part with CREATE TABLE AS"
    )]
    QueriesTooDeep(u64),
    #[error(
        "WITH queries are defined within each other more than {WITH_NESTING_MAX} levels deep; list them in one WITH"
    )]
    WithTooDeep,
    #[error(
        "subqueries in expressions are nested more than {SUBQUERY_NESTING_MAX} levels deep after inlining; use joins"
    )]
    SubqueriesTooDeep,
    #[error(
        "the type of column {0:?} has more than {SQL_NESTING_MAX} levels or {LIST_ITEMS_MAX} parts; use rows instead of \
         nested values"
    )]
    TypeTooLarge(String),
    #[error("query contains no statement")]
    Empty,
    #[error("query contains {0} statements; send one at a time")]
    SeveralStatements(usize),
    #[error("expected a query, not {0}; {remedy}", remedy = remedy_for(.0))]
    NotAQuery(String),
    #[error("function {0} is not available; see docs/reference/sql_dialect.md for the supported functions")]
    DeniedFunction(String),
    #[error("statement references {0} tables after WITH queries and views are inlined; the limit is {TABLES_MAX}")]
    TooManyTables(u64),
    #[error("statement has more than {0} {1} with the views that it reads; store a part with CREATE TABLE AS")]
    ViewsTooLarge(usize, &'static str),
    #[error("view {0:?} reads itself: {1} -> {0}; let one of these views read a table instead")]
    ViewCycle(String, String),
    #[error("in view {0:?}: {1}")]
    InView(String, Box<SqlRejection>),
    #[error("statement has {0} grouping sets; the limit is {GROUPINGS_MAX}")]
    TooManyGroupings(u64),
    #[error(
        "window function {0} requires a ROWS frame of at most {COLLECTED_ROWS_MAX} rows on each side; narrow the \
             frame or use GROUP BY"
    )]
    WindowFrameTooLarge(String),
    #[error("HAVING and QUALIFY cannot refer to {0:?}, which calls random() or uuid(); filter in an outer query")]
    VolatileAlias(String),
    #[error("{feature} is not supported; {alternative}")]
    Unsupported { feature: String, alternative: &'static str },
    #[error("column reference \"{0}\" is ambiguous; order by position or use distinct aliases for the output columns")]
    AmbiguousKey(String),
    #[error("PIVOT or UNPIVOT expands to more than {PIVOT_BYTES_MAX} bytes of SQL; list fewer values or aggregates")]
    PivotTooLarge,
    #[error("recursive queries are not supported; use a window function or a fixed number of joins")]
    Recursive,
    #[error("{0} is not supported; {alternative}", alternative = alternative_to(.0))]
    IgnoredClause(&'static str),
    #[error("the pattern of SIMILAR TO must be a string constant")]
    PatternNotConstant,
    #[error("regular expression must be a string constant; patterns that vary by row are not supported")]
    RegexNotConstant,
    #[error(
        "fixed-size types are not supported, because even NULL values occupy the full size; use a variable-size type"
    )]
    FixedSizeType,
    #[error(
        "time format {0:?} is not supported; use patterns such as YYYY-MM-DD HH24:MI:SS with other letters in double \
         quotes, or specifiers such as %Y-%m-%d %H:%M:%S"
    )]
    TimeFormat(String),
    #[error("window {0:?} does not exist; define it in a WINDOW clause")]
    NoSuchWindow(String),
    #[error(
        "cannot override the PARTITION BY, ORDER BY or frame clause of window \"{0}\"; OVER ({0} …) may only add an \
         ORDER BY or a frame"
    )]
    WindowOverride(String),
    #[error("nested expressions in the statement would be duplicated {0} times; compute them in a subquery")]
    TooManyCopies(u64),
    #[error("integer {0} is out of the 64-bit range; add a decimal point to use a floating-point number")]
    LargeInteger(String),
    #[error("invalid escape string {0:?}; it must be empty or one character")]
    InvalidEscape(String),
    #[error(
        "column {0:?} is ambiguous because it appears in several USING joins; qualify it, as in a.{0}, and join with \
         ON"
    )]
    AmbiguousUsingColumn(String),
    #[error("column name {0:?} appears more than once in USING; list it once")]
    RepeatedUsingColumn(String),
    #[error("NATURAL RIGHT JOIN and NATURAL FULL JOIN are not supported; list the columns with USING")]
    NaturalJoin,
    #[error(
        "statement has {}, but {} {} supplied",
        plural(parameters, "parameter"),
        plural(values, "value"),
        agree(values, "was", "were")
    )]
    ParameterCountMismatch { parameters: usize, values: usize },
    #[error("invalid parameter {0}; use ? for each value, or $1 to $500; for many rows, use COPY or an upload")]
    NamedParameter(String),
    #[error("cannot mix parameter styles; use either ? or $1")]
    MixedParameters,
    #[error("parameter values of type {0} are not supported")]
    ParameterType(String),
    #[error(
        "a parameter is not allowed after {0:?}; parameters can replace only values, not names or column positions"
    )]
    ParameterPosition(String),
    #[error("{0}")]
    FunctionArguments(String),
    #[error("{0}")]
    Syntax(String),
}

fn remedy_for(verb: &str) -> &'static str {
    match write_verb(verb) {
        Some(_) => "a write must be a statement of its own, without EXPLAIN, a leading WITH, --local or a direct read",
        None => "the other statements are INSERT, UPDATE, DELETE, TRUNCATE, CREATE, ALTER and DROP",
    }
}

fn alternative_to(clause: &str) -> &'static str {
    match clause {
        "TABLESAMPLE or SAMPLE" => "use WHERE random() < 0.1",
        "WITH ORDINALITY" => "use row_number() OVER (ORDER BY ...)",
        "FROM without a SELECT" => "write SELECT * FROM",
        _ => "remove it",
    }
}

impl SqlRejection {
    /// Rejects a feature by name and suggests what to write instead.
    pub fn unsupported(feature: impl Into<String>, alternative: &'static str) -> SqlRejection {
        SqlRejection::Unsupported { feature: feature.into(), alternative }
    }

    /// Converts the rejection to the failure that a client receives.
    pub fn to_failure(&self) -> Failure {
        Failure::new(Reason::SqlRejected, self.to_string()).with_state(self.state())
    }

    /// Returns `None` for what PostgreSQL accepts and Overlay does not support.
    fn state(&self) -> Option<SqlState> {
        Some(match self {
            SqlRejection::InView(_, rejection) => return rejection.state(),
            SqlRejection::Syntax(_) => SqlState::SyntaxError,
            SqlRejection::FunctionArguments(_) => SqlState::UndefinedFunction,
            SqlRejection::AmbiguousKey(_) | SqlRejection::AmbiguousUsingColumn(_) => SqlState::AmbiguousColumn,
            SqlRejection::RepeatedUsingColumn(_) => SqlState::DuplicateColumn,
            SqlRejection::NoSuchWindow(_) => SqlState::UndefinedObject,
            SqlRejection::WindowOverride(_) => SqlState::WindowingError,
            SqlRejection::ViewCycle(..) => SqlState::InvalidObjectDefinition,
            SqlRejection::LargeInteger(_) => SqlState::NumericValueOutOfRange,
            SqlRejection::InvalidEscape(_) => SqlState::InvalidEscapeSequence,
            SqlRejection::ListTooLong(_)
            | SqlRejection::TooAmbiguous
            | SqlRejection::TooManyColumns(_)
            | SqlRejection::QueriesTooDeep(_)
            | SqlRejection::WithTooDeep
            | SqlRejection::SubqueriesTooDeep
            | SqlRejection::TypeTooLarge(_) => SqlState::ProgramLimitExceeded,
            _ => return None,
        })
    }
}
