//! What SQL is refused for, in words that say what to change, and the bounds that they name.

use overlay_core::plural::{agree, plural};

/// Longest statement. An order of magnitude above what people write by hand.
pub const SQL_BYTES_MAX: usize = 64 * 1024;
/// Most operators, and keywords that may stand inside one another. A flat chain of about 2,000 `+` ends a process with
/// a small stack (datafusion issue 22229); a query written by a person has some dozens.
pub const SQL_OPERATORS_MAX: usize = 500;
/// Deepest nesting of parentheses and brackets.
pub const SQL_NESTING_MAX: usize = 32;
/// The most tables that a statement reads when every WITH is written out where it is named. People join a handful.
pub const TABLES_MAX: u64 = 64;
/// The most ways in which one SELECT groups its rows: a CUBE of six columns.
pub const GROUPINGS_MAX: u64 = 64;
/// Rows before and behind its own that a row may collect. A text of a hundred names has some kilobytes, and every row
/// has one.
pub const COLLECTED_ROWS_MAX: u64 = 100;
/// The most SQL that the PIVOT clauses of a statement may expand to: about a thousand columns.
pub const PIVOT_BYTES_MAX: usize = SQL_BYTES_MAX;

/// SQL that is not let in; the words say what to change.
#[derive(Debug, thiserror::Error)]
pub enum SqlRefusal {
    #[error("the statement has {0} bytes; at most {SQL_BYTES_MAX} are taken")]
    TooLong(usize),
    #[error("the statement has more than {SQL_OPERATORS_MAX} operators")]
    TooManyOperators,
    #[error("the statement is nested deeper than {SQL_NESTING_MAX}")]
    TooDeep,
    #[error("there is no statement")]
    Empty,
    #[error("there are {0} statements; send one at a time")]
    SeveralStatements(usize),
    #[error("only queries are answered, not {0}: this table is read-only")]
    NotAQuery(String),
    #[error("the function {0} is not available here; see docs/sql_dialect.md for the supported functions")]
    DeniedFunction(String),
    #[error("the statement reads {0} tables once each WITH is written out where it is named; at most {TABLES_MAX}")]
    TooManyTables(u64),
    #[error("the statement groups its rows in {0} ways; at most {GROUPINGS_MAX}")]
    TooManyGroupings(u64),
    #[error(
        "{0} OVER gives every row all that is collected before it; give it a frame of at most {COLLECTED_ROWS_MAX} ROWS on both \
         sides, or GROUP BY"
    )]
    CollectingWindow(String),
    #[error(
        "the WITH query {0:?} calls random() or uuid() and is referenced more than once, which is not supported; \
         reference it once, for example with FILTER or a window function"
    )]
    VolatileWith(String),
    #[error("HAVING and QUALIFY cannot refer to {0:?}, which calls random() or uuid(); filter in an outer query")]
    VolatileAlias(String),
    #[error("{feature} is not supported; {alternative}")]
    Unsupported { feature: String, alternative: &'static str },
    #[error("{0} is the name of several output columns; order by a position or give them different aliases")]
    AmbiguousKey(String),
    #[error("PIVOT expands to more than {PIVOT_BYTES_MAX} bytes of SQL; list fewer values or aggregates")]
    PivotTooLarge,
    #[error("recursive queries are not available here; use a window function or a fixed number of joins")]
    Recursive,
    #[error("{0} is not known here; {alternative}", alternative = alternative_to(.0))]
    UnreadClause(&'static str),
    #[error("the pattern of SIMILAR TO must be a constant text")]
    PatternNotConstant,
    #[error("a regular expression must be a constant text here: each other one would be made anew, and kept")]
    RegexNotConstant,
    #[error("types of a fixed size are not available here: a value takes all of it, also where there is none")]
    FixedSize,
    #[error("the time format {0:?} is not supported; write its fields as in %Y-%m-%d %H:%M:%S")]
    TimeFormat(String),
    #[error("there is no window {0:?}")]
    NoSuchWindow(String),
    #[error("OVER ({0} …) may add an order or a frame that {0} does not have, and cannot change what it has")]
    ChangedWindow(String),
    #[error("the statement writes the same expressions out {0} times, one in the other; name them in a subquery")]
    TooManyCopies(u64),
    #[error("{0} has no place in 64 bits; write it with a point to have it as a float")]
    LargeInteger(String),
    #[error("{0:?} cannot be an escape character; it must be a single one, or none")]
    Escape(String),
    #[error("column {0:?} is shared by several joins with USING; name its table, as in a.{0}, and join with ON")]
    SharedColumn(String),
    #[error("a natural RIGHT or FULL JOIN is not available here; name the columns with USING")]
    NaturalJoin,
    #[error(
        "the statement has {}, and {} {} given",
        plural(parameters, "parameter"),
        plural(values, "value"),
        agree(values, "was", "were")
    )]
    Parameters { parameters: usize, values: usize },
    #[error("there is no parameter {0}; write ? for each value, or $1 for the first")]
    NamedParameter(String),
    #[error("write either ? or $1 for parameters, not both")]
    MixedParameters,
    #[error("a value of the type {0} cannot be given for a parameter")]
    ParameterType(String),
    #[error("a value of the type {0} cannot be given for a parameter; write one ? for each value, as in IN (?, ?)")]
    ParameterList(String),
    #[error("no value can stand after {0:?}; a parameter is a value, not a name")]
    ParameterPlace(String),
    #[error("{0}")]
    Syntax(String),
}

fn alternative_to(clause: &str) -> &'static str {
    match clause {
        "TABLESAMPLE or SAMPLE" => "use WHERE random() < 0.1",
        "WITH ORDINALITY" => "use row_number() OVER (ORDER BY ...)",
        "FROM without a SELECT" => "write SELECT * FROM",
        _ => "remove it",
    }
}

impl SqlRefusal {
    /// Rejects a feature by name and suggests what to write instead.
    pub fn unsupported(feature: impl Into<String>, alternative: &'static str) -> SqlRefusal {
        SqlRefusal::Unsupported { feature: feature.into(), alternative }
    }
}
