//! Records the files and uploads that a table has received, so that repeating one adds nothing.
//!
//! Invariant: a record ends with the rows that it stands for. In contrast, a [`Receipt`](super::Receipt) outlives them,
//! because a late retry of one request must not undo a removal.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::entry::{ChangeId, TableEntry};

/// The encoded size of a [`Source`], in bytes.
pub(super) const SOURCE_BYTES: usize = 24;

/// A file or an upload whose rows are in a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "StoredSource", into = "StoredSource")]
pub struct Source {
    /// The digest of the file, or of the upload's idempotency key.
    pub digest: u64,
    /// The counter of the change that wrote the rows.
    pub counter: u64,
    /// The time of the newest row of that change, if it is known.
    pub newest_unix_s: Option<i64>,
}

#[derive(Serialize, Deserialize)]
struct StoredSource(u64, u64, Option<i64>);

impl From<StoredSource> for Source {
    fn from(StoredSource(digest, counter, newest_unix_s): StoredSource) -> Source {
        Source { digest, counter, newest_unix_s }
    }
}

impl From<Source> for StoredSource {
    fn from(source: Source) -> StoredSource {
        StoredSource(source.digest, source.counter, source.newest_unix_s)
    }
}

/// Identifies an upload across separate requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// The digest of the key that the client chose.
    pub digest: u64,
    /// The digest of the upload's body and options.
    pub content: u64,
}

/// An upload that had an [`IdempotencyKey`]. It is retained no longer than its receipt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyedUpload {
    pub source: Source,
    /// See [`IdempotencyKey::content`].
    pub content: u64,
    pub change: ChangeId,
    pub oldest_unix_s: Option<i64>,
    /// Whether some of the rows have expired since, while others remain.
    pub is_partly_expired: bool,
}

impl TableEntry {
    /// Returns the digests of the imported files.
    pub fn source_digests(&self) -> BTreeSet<u64> {
        self.sources.iter().map(|source| source.digest).collect()
    }

    /// Forgets all files and uploads, because the entry's change discards their rows.
    pub(super) fn forget_sources(&mut self) {
        self.sources.clear();
        self.uploads.clear();
        self.last_changes.discard = Some(self.stamp.clone());
    }

    /// Forgets the files and uploads whose rows were all older than the oldest remaining row.
    pub(super) fn forget_expired_sources(&mut self) {
        let Some(version) = self.current().filter(|version| !version.partitions.is_empty()) else {
            return self.forget_sources();
        };
        let times = version.partitions.iter().map(|partition| partition.oldest_unix_s(&version.schema));
        let Some(oldest_s) = times.min().flatten() else { return };
        let is_gone = |time_s: Option<i64>| time_s.is_some_and(|time_s| time_s < oldest_s);
        self.sources.retain(|source| !is_gone(source.newest_unix_s));
        let remaining = self.uploads.iter().filter(|upload| !is_gone(upload.source.newest_unix_s));
        let marked = remaining.map(|upload| KeyedUpload {
            is_partly_expired: upload.is_partly_expired || is_gone(upload.oldest_unix_s),
            ..*upload
        });
        self.uploads = marked.collect();
    }
}
