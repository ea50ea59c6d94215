//! Records the files and uploads that a table has received, so that repeating one adds nothing.
//!
//! Invariant: a record ends with the rows that it stands for. In contrast, a [`Receipt`](super::Receipt) outlives them,
//! because a late retry of one request must not undo a removal.

use serde::{Deserialize, Serialize};

use super::receipt::ChangeId;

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
