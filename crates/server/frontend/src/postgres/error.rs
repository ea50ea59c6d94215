//! Errors with the SQLSTATE that the client receives. The names are those of appendix A of the PostgreSQL manual.

use std::io;

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use pgwire::error::PgWireError;
use pgwire::messages::response::{ErrorResponse, NoticeResponse};

const WARNING: &str = "01000";
pub const CONNECTION_FAILURE: &str = "08006";
pub const PROTOCOL_VIOLATION: &str = "08P01";
pub const FEATURE_NOT_SUPPORTED: &str = "0A000";
pub const INVALID_PARAMETER_VALUE: &str = "22023";
pub const INVALID_TEXT_REPRESENTATION: &str = "22P02";
pub const BAD_COPY_FILE_FORMAT: &str = "22P04";
pub const READ_ONLY_SQL_TRANSACTION: &str = "25006";
pub const NO_ACTIVE_SQL_TRANSACTION: &str = "25P01";
pub const IN_FAILED_SQL_TRANSACTION: &str = "25P02";
pub const INVALID_SQL_STATEMENT_NAME: &str = "26000";
pub const INVALID_AUTHORIZATION: &str = "28000";
pub const INVALID_CURSOR_NAME: &str = "34000";
pub const SERIALIZATION_FAILURE: &str = "40001";
pub const SYNTAX_ERROR: &str = "42601";
pub const UNDEFINED_OBJECT: &str = "42704";
pub const DUPLICATE_CURSOR: &str = "42P03";
pub const DUPLICATE_PREPARED_STATEMENT: &str = "42P05";
pub const PROGRAM_LIMIT_EXCEEDED: &str = "54000";
pub const QUERY_CANCELED: &str = "57014";
pub const INTERNAL_ERROR: &str = "XX000";

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The failure of a statement or of a session.
#[derive(Debug)]
pub struct Error {
    sqlstate: &'static str,
    failure: Failure,
    /// Whether the session ends.
    pub is_fatal: bool,
}

impl Error {
    /// Creates an error that has no reason code.
    pub fn new(sqlstate: &'static str, message: impl Into<String>) -> Error {
        Error { sqlstate, failure: Failure::without_reason(FailureKind::FailedPrecondition, message), is_fatal: false }
    }

    /// Makes the error end the session.
    pub fn fatal(self) -> Error {
        Error { is_fatal: true, ..self }
    }

    /// Returns whether the engine rejected the statement, which might succeed with other parameter values.
    pub fn is_caused_by_query(&self) -> bool {
        self.failure.kind.is_caused_by_query() || self.failure.reason == Some(Reason::Plan)
    }

    /// Converts the error of a write that was interrupted here, and may still take effect.
    pub fn of_interrupted_write(self) -> Error {
        let message = format!("the write was interrupted and may have taken effect: {}", self.failure.message);
        Error { is_fatal: self.is_fatal, ..Failure::new(Reason::OutcomeUnknown, message).into() }
    }

    /// Returns whether a write that failed in this way may have been applied.
    pub fn is_outcome_unknown(&self) -> bool {
        self.failure.reason == Some(Reason::OutcomeUnknown)
    }

    /// Builds the message for the client. Its detail field is the reason code.
    pub fn response(&self) -> ErrorResponse {
        let severity = if self.is_fatal { "FATAL" } else { "ERROR" };
        let message = self.failure.message.as_str();
        let reason = self.failure.reason_code();
        let fields = [(b'S', severity), (b'V', severity), (b'C', self.sqlstate), (b'M', message), (b'D', reason)];
        let fields = fields.into_iter().filter(|(_, text)| !text.is_empty());
        ErrorResponse::new(fields.map(|(field, text)| (field, text.replace('\0', " "))).collect())
    }
}

/// Builds a notice with the severity of a warning.
pub fn warning(message: &str) -> NoticeResponse {
    let fields = [(b'S', "WARNING"), (b'V', "WARNING"), (b'C', WARNING), (b'M', message)];
    NoticeResponse::new(fields.map(|(field, text)| (field, text.replace('\0', " "))).into())
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        let sqlstate = match (failure.sqlstate(), failure.kind) {
            // The class of a lost result, "no data", does not denote an error in this protocol.
            (_, FailureKind::NotFound) => QUERY_CANCELED,
            (Some(sqlstate), _) => sqlstate,
            (None, FailureKind::Unavailable) => CONNECTION_FAILURE,
            (None, FailureKind::DeadlineExceeded | FailureKind::Cancelled) => QUERY_CANCELED,
            (None, _) => INTERNAL_ERROR,
        };
        Error { sqlstate, failure, is_fatal: false }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::new(CONNECTION_FAILURE, error.to_string()).fatal()
    }
}

impl From<PgWireError> for Error {
    fn from(error: PgWireError) -> Error {
        Error::new(PROTOCOL_VIOLATION, error.to_string()).fatal()
    }
}
