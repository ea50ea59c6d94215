//! The error of an import. A bad row is not an error but a [`crate::Reject`].

use std::fmt::Display;

/// The reason why an import failed as a whole.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    /// A description of the failure, including the location and the offending value.
    pub message: String,
    /// The remedy, if one is known.
    pub hint: Option<String>,
    /// Whether the message names the preset of the import.
    pub(crate) names_preset: bool,
    /// Whether the message names the file in which the error occurred.
    pub(crate) names_file: bool,
}

/// The class of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The spec is invalid, or does not fit the input or the existing table.
    Usage,
    /// An input is missing, unreadable or corrupt, or its columns do not fit the existing table.
    Input,
    /// The input exceeds [`crate::Options::input_bytes_max`].
    TooLarge,
    /// A temporary file or the rejects file could not be written.
    Storage,
    /// [`crate::Options::cancel`] was set.
    Cancelled,
}

impl Error {
    /// Returns whether the request was wrong (exit code 2), as opposed to having failed (exit code 1).
    pub fn is_usage(&self) -> bool {
        self.kind == ErrorKind::Usage
    }

    /// Returns whether the content of the input or the spec is at fault.
    pub(crate) fn is_about_input(&self) -> bool {
        matches!(self.kind, ErrorKind::Input | ErrorKind::Usage)
    }

    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error { kind, message: message.into(), hint: None, names_preset: false, names_file: false }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Usage, message)
    }

    pub(crate) fn input(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Input, message)
    }

    pub(crate) fn unreadable(name: &str, cause: impl Display) -> Error {
        Error::input(format!("cannot read {name}: {cause}")).naming_file()
    }

    pub(crate) fn storage(cause: impl Display) -> Error {
        Error::new(ErrorKind::Storage, format!("cannot use the temporary files of the import: {cause}"))
            .with_hint("check the free space in the temporary directory, or set TMPDIR (TMP on Windows)")
    }

    /// Declares that the message names its file.
    pub(crate) fn naming_file(self) -> Error {
        Error { names_file: true, ..self }
    }

    pub(crate) fn with_hint(self, hint: impl Into<String>) -> Error {
        Error { hint: Some(hint.into()), ..self }
    }
}

impl From<arrow::error::ArrowError> for Error {
    fn from(error: arrow::error::ArrowError) -> Error {
        Error::input(format!("cannot convert the input: {error}"))
    }
}
