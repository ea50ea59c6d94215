//! What SQL is refused for, in words that say what to change, and the bounds that they name.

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
    #[error("the function {0} is not available here")]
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
    #[error("recursive queries are not available here")]
    Recursive,
    #[error("{0} is not known here; the answer would be that of the statement without it")]
    UnreadClause(&'static str),
    #[error("the pattern of SIMILAR TO must be a constant text")]
    PatternNotConstant,
    #[error("a regular expression must be a constant text here: each other one would be made anew, and kept")]
    RegexNotConstant,
    #[error("types of a fixed size are not available here: a value takes all of it, also where there is none")]
    FixedSize,
    #[error("to_char writes parts of a time as %Y-%m-%d %H:%M:%S, and {0:?} as it stands there")]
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
    #[error("the statement has {parameters} parameters, and {values} values were given")]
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
