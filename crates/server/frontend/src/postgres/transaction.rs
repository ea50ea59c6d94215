//! Tracks what a transaction block has written. Each write is committed at once, so the block cannot be rolled back.
//!
//! Each statement reads its own snapshot. `REPEATABLE READ` therefore fails a query that has read other data than the
//! first of its block.

use super::error::{Error, FEATURE_NOT_SUPPORTED, Result, SERIALIZATION_FAILURE};

/// The options of `BEGIN` or `SET TRANSACTION`.
#[derive(Clone, Copy)]
pub struct Mode {
    /// The value of `READ ONLY` or `READ WRITE`, if one is given.
    pub is_read_only: Option<bool>,
    pub is_repeatable: bool,
}

/// The state of one block, or the default outside a block.
#[derive(Default)]
pub struct Transaction {
    /// The mode that the block has chosen instead of the session's.
    pub is_read_only: Option<bool>,
    /// Whether a write was applied, or may have been.
    pub has_written: bool,
    /// The latest savepoint, unless a write has followed it.
    pub savepoint: Option<String>,
    is_repeatable: bool,
    /// The version of the data that the block has read first.
    version: Option<String>,
}

impl Transaction {
    pub fn set_mode(&mut self, mode: Mode) {
        self.is_read_only = mode.is_read_only.or(self.is_read_only);
        self.is_repeatable |= mode.is_repeatable;
    }

    /// Fails if the block needs repeatable reads, and has read another version of the data.
    pub fn check_version(&mut self, version: &str) -> Result<()> {
        if !self.is_repeatable || self.version.get_or_insert_with(|| version.to_owned()) == version {
            return Ok(());
        }
        let message = "could not serialize access: the data has changed since the first query of this transaction; \
            retry, or use READ COMMITTED";
        Err(Error::new(SERIALIZATION_FAILURE, message))
    }

    pub fn record_write(&mut self) {
        self.has_written = true;
        self.savepoint = None;
    }

    /// Fails if a rollback, of the whole block or to a savepoint, would have to revert a write.
    pub fn check_rollback(&self, savepoint: Option<&String>) -> Result<()> {
        if !self.has_written || (savepoint.is_some() && savepoint == self.savepoint.as_ref()) {
            return Ok(());
        }
        let message = "cannot roll back: each write was committed when it ran; revert it with `overlay table undo`";
        Err(Error::new(FEATURE_NOT_SUPPORTED, message))
    }
}
