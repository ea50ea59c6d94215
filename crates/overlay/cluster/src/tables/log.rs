//! The catalog's record of a table's write-ahead log, which holds the rows that are not in a partition yet.
//!
//! A log has one writer and a fixed set of copies, like a ledger in BookKeeper (Junqueira et al., "Durability with
//! BookKeeper", 2013). Opening, flushing and closing it are changes of the catalog. Appending to it is not.
//!
//! Invariant: the unflushed segments of an entry's log insert no key that its current partitions have. They may update one.

use overlay_core::NodeId;
use serde::{Deserialize, Serialize};

use super::version_vector::Stamp;

/// An open log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableLog {
    /// A random number.
    pub id: u64,
    pub opened_by: Stamp,
    /// The nodes that have a copy. Each has synced every acknowledged record.
    pub nodes: Vec<NodeId>,
    /// The first segment whose rows are not in the table's partitions.
    pub first_segment: u64,
    /// If set, no unflushed row is later than this Unix time in seconds. It bounds a loss that has no labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub horizon_s: Option<i64>,
}

impl TableLog {
    /// Describes a log that has no records.
    pub(super) fn new(id: u64, opened_by: Stamp, nodes: Vec<NodeId>) -> TableLog {
        TableLog { id, opened_by, nodes, first_segment: 0, horizon_s: None }
    }
}
