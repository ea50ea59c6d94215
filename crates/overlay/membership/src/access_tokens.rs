//! This node's replica of the access tokens. It is reconciled together with the catalog, so a new Leader has every
//! change that its predecessor acknowledged.

use std::sync::Arc;

use overlay_cluster::tokens::{AccessToken, TokenTable};
use overlay_runtime::journal::Journal;
use overlay_runtime::state_dir::{StateDir, StateError, TOKENS_FILE};
use parking_lot::RwLock;

use super::Membership;

/// Invariant: the file holds `table` unless [`TokenReplica::has_unsaved_changes`].
pub(crate) struct TokenReplica {
    /// Has its own lock, so that authenticating a request never waits for the membership lock.
    table: Arc<RwLock<TokenTable>>,
    file: Journal,
}

impl TokenReplica {
    pub(crate) fn open(state_dir: &StateDir) -> Result<TokenReplica, StateError> {
        let (file, stored) =
            Journal::open::<Vec<AccessToken>, ()>(state_dir.path().join(TOKENS_FILE), state_dir.disk())?;
        let mut table = TokenTable::default();
        table.merge(stored.into_iter().flat_map(|(tokens, _)| tokens));
        Ok(TokenReplica { table: Arc::new(RwLock::new(table)), file })
    }

    pub(crate) fn digest(&self) -> u64 {
        self.table.read().digest()
    }

    pub(crate) fn has_unsaved_changes(&self) -> bool {
        self.file.last_write_failed()
    }

    pub(crate) fn save(&mut self) {
        let tokens = self.table.read().to_vec();
        let is_retry = self.has_unsaved_changes();
        if let Err(error) = self.file.rewrite(&tokens)
            && !is_retry
        {
            tracing::warn!(error = &error as &dyn std::error::Error, "cannot store the access tokens; retrying");
        }
    }
}

/// Reads and changes the access tokens. Each call takes the membership lock; the handle does not hold it.
#[derive(Clone, Copy)]
pub struct TokensHandle<'a> {
    membership: &'a Membership,
}

impl Membership {
    /// Returns the handle to the access tokens.
    pub fn tokens(&self) -> TokensHandle<'_> {
        TokensHandle { membership: self }
    }
}

impl TokensHandle<'_> {
    /// Returns the live table of access tokens.
    pub fn table(&self) -> Arc<RwLock<TokenTable>> {
        Arc::clone(&self.membership.lock().tokens.table)
    }

    /// Applies new tokens and revocations. They take effect even if they cannot be stored yet.
    pub fn merge(&self, tokens: Vec<AccessToken>) {
        if tokens.is_empty() {
            return;
        }
        {
            let replica = &mut self.membership.lock().tokens;
            if !replica.table.write().merge(tokens) {
                return;
            }
            replica.save();
        }
        self.membership.announce_self();
    }
}
