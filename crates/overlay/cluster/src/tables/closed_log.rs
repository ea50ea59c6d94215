//! The catalog's record of a log that was closed before all its copies were read.
//!
//! A copy that was unreachable may have records that the table lacks. It is kept until the Leader has read it. If no
//! copy that was read was intact, the table has a *gap*, and the results that may need its rows are incomplete. A gap
//! can also stand for a partition whose only file is damaged, or for rows that a restored backup lacked.
//!
//! Invariant: no statement removes or changes rows while a table has a gap, so adding its rows reverts nothing.

use overlay_core::ids::join_ids;
use overlay_core::stats::Bounds;
use overlay_core::{Date, NodeId, PartitionId};
use serde::{Deserialize, Serialize};

use super::log::TableLog;
use super::version_vector::Stamp;

/// The start of a gap whose oldest row is unknown: the year 1900, in Unix seconds.
pub const EARLIEST_LOST_S: i64 = -2_208_988_800;

/// The number of a segment, and an offset in it. Intact copies have the same bytes at the same position.
pub type LogPosition = (u64, u64);

/// A log that takes no more records.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClosedLog {
    /// Its `nodes` are those whose copies are still needed.
    pub log: TableLog,
    /// The table has received all records up to this offset in the first segment of `log`.
    pub offset: u64,
    /// Whether acknowledged records may follow, because no intact copy has been read.
    pub is_gap: bool,
    /// Whether an undo or a statement other than `INSERT` has followed; see [`ClosedLog::needed_records`].
    pub has_later_edits: bool,
    /// If set, the log was read, and the gap consists only of its updates within these Unix times in seconds. A partition
    /// with such rows was unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deferred_s: Option<Bounds<i64>>,
    /// If set, damage has caused the gap, and its rows are within these Unix times in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_s: Option<Bounds<i64>>,
    /// The damaged partition for which the gap stands, if any. Its `log` then has no nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<PartitionId>,
    /// The change that closed it, or the last one that read more of it. Earlier formats lack this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub added_by: Option<Stamp>,
}

// `Bounds` lacks this only because it may have floats.
impl Eq for ClosedLog {}

/// Rows that a table lacks, and that no log has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct LostRows {
    /// Their Unix times in seconds, if known.
    pub times_s: Option<Bounds<i64>>,
    /// The partition with which a repair can add them by their key, if any.
    pub partition: Option<PartitionId>,
}

impl Eq for LostRows {}

impl ClosedLog {
    /// Returns the rows that the gap stands for.
    pub fn lost_rows(&self) -> LostRows {
        LostRows { times_s: self.lost_s.or(self.deferred_s), partition: self.partition }
    }

    /// Describes a log of which no copy has been read.
    pub fn unread(log: &TableLog) -> ClosedLog {
        ClosedLog {
            log: log.clone(),
            offset: 0,
            is_gap: true,
            has_later_edits: false,
            deferred_s: None,
            lost_s: None,
            partition: None,
            added_by: None,
        }
    }

    /// Describes the gap in `table`, with its times if they are known, and its remedies.
    pub fn describe(&self, table: &str) -> String {
        let Some(times) = self.lost_s else { return describe_gap(table, &self.log.nodes) };
        let name = table.split_once('@').map_or(table, |(name, _side)| name);
        let repair = if self.partition.is_some() { "run `overlay restore BACKUP --repair`, or " } else { "" };
        format!(
            "table {table:?} may lack rows {}, because a file is damaged or missing; {repair}give up those \
             rows with `overlay table resolve {name} --abandon-log`",
            describe_times(times)
        )
    }

    /// Returns the state after the records on `nodes` were added. `end` is their end, if one of the copies was intact.
    pub fn after_reading(&self, nodes: &[NodeId], end: Option<LogPosition>) -> ClosedLog {
        let mut next = self.clone();
        if let Some(end) = end {
            next.advance(end);
            next.is_gap = false;
            next.deferred_s = None;
            next.lost_s = None;
            next.partition = None;
        }
        // A damaged copy is kept during a gap, because an operator may repair it.
        if !next.is_gap {
            next.log.nodes.retain(|node| !nodes.contains(node));
        }
        next
    }

    /// Returns the position up to which the table has received all records.
    pub fn end(&self) -> LogPosition {
        (self.log.first_segment, self.offset)
    }

    /// Moves the end forward to `position`, unless it is beyond that.
    pub fn advance(&mut self, position: LogPosition) {
        (self.log.first_segment, self.offset) = position.max(self.end());
    }

    /// Selects the records to add, given the position at which each ends. Damaged copies may repeat a position.
    ///
    /// A crash during an append leaves one copy longer by a single unacknowledged record. That is ignored after an edit,
    /// because its rows may have been repeated and then deleted. A crash cannot explain two further records, since the
    /// second is appended only after every copy has the first. The shorter copy has then lost acknowledged records.
    pub fn needed_records<T>(&self, mut records: Vec<(LogPosition, T)>) -> Vec<T> {
        records.retain(|(end, _)| *end > self.end());
        let is_single_record = records.windows(2).all(|pair| pair[0].0 == pair[1].0);
        if is_single_record && self.has_later_edits && !self.is_gap {
            return Vec::new();
        }
        records.into_iter().map(|(_, record)| record).collect()
    }

    /// Returns whether the table needs none of the copies.
    pub(super) fn is_settled(&self) -> bool {
        !self.is_gap && self.log.nodes.is_empty()
    }
}

/// Describes a gap in `table`, which may name a side of a conflict, and its remedies.
pub fn describe_gap(table: &str, nodes: &[NodeId]) -> String {
    let name = table.split_once('@').map_or(table, |(name, _side)| name);
    let abandon = format!("give up those rows with `overlay table resolve {name} --abandon-log`");
    if nodes.is_empty() {
        return format!("table {table:?} may lack rows, because one of its logs or its backup did; {abandon}");
    }
    let nodes = join_ids(nodes, " or ");
    format!(
        "table {table:?} may lack rows, because the copies of one of its logs are damaged or unreachable, or it \
         updates an unavailable partition; bring back that partition or an intact copy on {nodes}. Only if neither can ever \
         return, {abandon}"
    )
}

/// Describes the days in UTC that Unix times in seconds cover, as in "from 2024-05-01 to 2024-05-03".
pub fn describe_times(times_s: Bounds<i64>) -> String {
    let [first, last] = [times_s.min, times_s.max].map(|time| Date::from_unix_seconds(time).unwrap_or(Date::NONE));
    if times_s.min <= EARLIEST_LOST_S {
        format!("up to {last}")
    } else if first == last {
        format!("on {first}")
    } else {
        format!("from {first} to {last}")
    }
}
