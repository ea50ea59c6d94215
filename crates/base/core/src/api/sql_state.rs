//! The kinds of error in a SQL statement that programs tell apart.
//!
//! A [`Reason`] says how a caller can react to a failure, and determines its gRPC code, HTTP status and exit code. A
//! [`SqlState`] adds what is wrong with the statement. It is chosen where the error occurs, and never derived from the
//! message, which contains the user's own names and values.
//!
//! To raise a state inside DataFusion, use `overlay_functions::sql_err!`, or list DataFusion's own message in
//! `overlay_sql::error`. Add a case to `tests/postgres/test_errors.py`.

use super::failure::Failure;
use super::reason::Reason;

macro_rules! sql_states {
    ($($state:ident = $code:literal,)*) => {
        /// A condition of appendix A of the PostgreSQL manual, under the name that it has there.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum SqlState {
            $($state,)*
        }

        impl SqlState {
            /// Returns the five-character SQLSTATE.
            pub fn code(self) -> &'static str {
                match self {
                    $(SqlState::$state => $code,)*
                }
            }

            /// Returns the state with this SQLSTATE, or `None` if it is unknown to this release.
            pub fn from_code(code: &str) -> Option<SqlState> {
                match code {
                    $($code => Some(SqlState::$state),)*
                    _ => None,
                }
            }
        }
    };
}

sql_states! {
    FeatureNotSupported = "0A000",
    CardinalityViolation = "21000",
    NumericValueOutOfRange = "22003",
    InvalidDatetimeFormat = "22007",
    DatetimeFieldOverflow = "22008",
    DivisionByZero = "22012",
    InvalidPrecedingOrFollowingSize = "22013",
    InvalidRegularExpression = "2201B",
    InvalidArgumentForPowerFunction = "2201F",
    InvalidArgumentForWidthBucketFunction = "2201G",
    InvalidRowCountInLimitClause = "2201W",
    InvalidRowCountInResultOffsetClause = "2201X",
    InvalidParameterValue = "22023",
    InvalidEscapeSequence = "22025",
    InvalidTextRepresentation = "22P02",
    NotNullViolation = "23502",
    UniqueViolation = "23505",
    SyntaxError = "42601",
    DuplicateColumn = "42701",
    AmbiguousColumn = "42702",
    UndefinedColumn = "42703",
    UndefinedObject = "42704",
    DuplicateAlias = "42712",
    GroupingError = "42803",
    DatatypeMismatch = "42804",
    WrongObjectType = "42809",
    CannotCoerce = "42846",
    UndefinedFunction = "42883",
    UndefinedTable = "42P01",
    DuplicateTable = "42P07",
    InvalidColumnReference = "42P10",
    InvalidObjectDefinition = "42P17",
    WindowingError = "42P20",
    ProgramLimitExceeded = "54000",
}

/// An error that a statement causes, before it is given a reason and a location.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    /// `None` if no state is more specific than that of the reason.
    pub state: Option<SqlState>,
    pub message: String,
    /// The name of the table that could not be found, if that is the error.
    pub missing_table: Option<String>,
}

impl SqlError {
    pub fn new(state: impl Into<Option<SqlState>>, message: impl Into<String>) -> SqlError {
        SqlError { state: state.into(), message: message.into(), missing_table: None }
    }

    /// Creates the error for the table `name`, which could not be found.
    pub fn undefined_table(name: &str, message: impl Into<String>) -> SqlError {
        SqlError { missing_table: Some(name.to_owned()), ..SqlError::new(SqlState::UndefinedTable, message) }
    }

    /// Converts the error to a failure with this reason.
    pub fn into_failure(self, reason: Reason) -> Failure {
        Failure::new(reason, self.message).with_state(self.state)
    }
}

impl From<String> for SqlError {
    fn from(message: String) -> SqlError {
        SqlError::new(None, message)
    }
}
