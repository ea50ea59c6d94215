//! Tracks what a transaction block has written. Each write is committed at once, so the block cannot be rolled back.

use super::error::{Error, FEATURE_NOT_SUPPORTED, Result};

/// The state of one block, or the default outside a block.
#[derive(Default)]
pub struct Transaction {
    /// The mode that the block has chosen instead of the session's.
    pub is_read_only: Option<bool>,
    /// Whether a write was applied, or may have been.
    pub has_written: bool,
    /// The latest savepoint, unless a write has followed it.
    pub savepoint: Option<String>,
}

impl Transaction {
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
