//! The catalog's record of a log that was closed before all its copies were read.
//!
//! A copy that was unreachable may have records that the table lacks. It is kept until the Leader has read it. If no
//! copy that was read was intact, the table has a *gap*, and the results that may need its rows are incomplete. A gap
//! can also stand for a partition whose only file is damaged, or for rows that a restored backup lacked.
//!
//! Invariant: no statement removes or changes rows while a table has a gap, so adding its rows reverts nothing.

use std::cmp::Reverse;
use std::sync::Arc;

use overlay_core::ids::join_ids;
use overlay_core::stats::Bounds;
use overlay_core::{Date, NodeId, PartitionId};
use serde::{Deserialize, Serialize};

use super::catalog::{Proposal, TableCatalog};
use super::entry::{ChangeSummary, TableEntry};
use super::log::TableLog;
use super::writes::{Author, PartitionWrite, TableError};

/// The maximum number of closed logs of a table. Each recovery without one of the copies adds one, and so does each
/// log that is closed during a split.
pub(super) const CLOSED_LOGS_MAX: usize = 16;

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
         updates an unavailable partition; bring back that partition or an intact copy on {nodes}, or {abandon}"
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

impl Proposal {
    /// Records how much of the log that the change closes has been read.
    pub fn add_closed_log(&mut self, closed: ClosedLog) {
        let logs = &mut Arc::make_mut(&mut self.0[0].1).closed_logs;
        logs.retain(|other| other.log.id != closed.log.id);
        while logs.len() >= CLOSED_LOGS_MAX {
            // The other side of a split knows only the oldest ones, so a merge compares those.
            let settled = logs.iter().rposition(ClosedLog::is_settled);
            let complete = logs.iter().position(|other| !other.is_gap);
            let dropped = logs.remove(settled.or(complete).unwrap_or(0));
            if dropped.is_gap {
                // A gap without nodes stands for both, and only an operator can end it.
                logs[0].log.nodes.clear();
                logs[0].lost_s = logs[0].lost_s.zip(dropped.lost_s).map(|(kept, other)| kept.hull(other));
                logs[0].partition = None;
            }
        }
        logs.push(closed);
    }

    /// Records that further copies of a closed log have been read.
    pub fn update_closed_log(&mut self, closed: &ClosedLog) {
        let logs = &mut Arc::make_mut(&mut self.0[0].1).closed_logs;
        if let Some(listed) = logs.iter_mut().find(|listed| listed.log.id == closed.log.id) {
            listed.clone_from(closed);
        }
    }

    /// Adds a gap with a random `id`, unless the table has the same one.
    fn add_gap(&mut self, id: u64, lost: LostRows) {
        let entry = &self.0[0].1;
        if entry.closed_logs.iter().any(|gap| gap.is_gap && gap.log.nodes.is_empty() && gap.lost_rows() == lost) {
            return;
        }
        let log = TableLog::new(id, entry.stamp.clone(), Vec::new());
        self.add_closed_log(ClosedLog { lost_s: lost.times_s, partition: lost.partition, ..ClosedLog::unread(&log) });
    }

    /// Gives up the rows that are missing from the table.
    pub fn abandon_gaps(&mut self) {
        Arc::make_mut(&mut self.0[0].1).closed_logs.retain(|closed| !closed.is_gap);
    }
}

impl TableCatalog {
    /// Proposes to replace a damaged partition by a gap with its times, if the table still has it.
    pub fn replace_by_gap(&self, name: &str, id: PartitionId, author: &Author) -> Result<Proposal, TableError> {
        let entry = self.get_existing(name)?;
        let version = entry.current().ok_or_else(|| TableError::Unknown(name.to_owned()))?;
        let (lost, partitions): (Vec<_>, Vec<_>) =
            version.partitions.iter().cloned().partition(|partition| partition.metadata.id == id);
        let write = PartitionWrite { partitions, is_complete: true, ..PartitionWrite::new(version.schema.clone()) };
        let mut proposal = self.write(name, write, author)?;
        if let Some(lost) = lost.first() {
            let times_s = lost.metadata.stats.as_ref().and_then(|stats| stats.time_bounds(&version.schema));
            proposal.add_gap(author.change.0, LostRows { times_s, partition: Some(id) });
        }
        Ok(proposal)
    }

    /// Proposes to add a gap for each of `losses`.
    pub fn mark_lost(&self, name: &str, losses: &[LostRows], author: &Author) -> Result<Proposal, TableError> {
        self.get_existing(name)?;
        self.check_not_view(name)?;
        let entry = self.successor(name, author);
        let mut proposal = self.build_proposal([(name, entry)], author, ChangeSummary::default());
        for (index, lost) in losses.iter().enumerate() {
            proposal.add_gap(author.change.0.wrapping_add(index as u64), *lost);
        }
        Ok(proposal)
    }

    /// Proposes to record that further copies of a closed log have been read, and had no rows to add.
    pub fn update_closed_log(&self, name: &str, closed: &ClosedLog, author: &Author) -> Result<Proposal, TableError> {
        self.get_existing(name)?;
        let entry = self.successor(name, author);
        let mut proposal = self.build_proposal([(name, entry)], author, ChangeSummary::default());
        proposal.update_closed_log(closed);
        proposal.mark_as_flush(self, name);
        Ok(proposal)
    }

    /// Returns the logs whose rows may be missing, under the names of [`TableCatalog::tables`].
    pub fn gaps(&self) -> Vec<(String, &TableLog)> {
        self.logs_of_sides(|entry| entry.gaps().collect())
    }

    /// Returns the ids of the closed logs whose copies on `node` must be kept.
    pub fn closed_logs_on(&self, node: &NodeId) -> impl Iterator<Item = u64> {
        let closed = self.iter().flat_map(|(_, entries)| entries).flat_map(|entry| &entry.closed_logs);
        closed.filter(move |closed| closed.log.nodes.contains(node)).map(|closed| closed.log.id)
    }
}

impl TableEntry {
    /// Returns the logs whose rows may be missing.
    pub fn gaps(&self) -> impl Iterator<Item = &TableLog> {
        self.closed_logs.iter().filter(|closed| closed.is_gap).map(|closed| &closed.log)
    }

    /// Returns the oldest gap.
    pub fn first_gap(&self) -> Option<&ClosedLog> {
        self.closed_logs.iter().find(|closed| closed.is_gap)
    }

    /// Returns the closed log with this id.
    pub fn closed_log(&self, id: u64) -> Option<&ClosedLog> {
        self.closed_logs.iter().find(|closed| closed.log.id == id)
    }

    /// Sets [`ClosedLog::has_later_edits`].
    pub(super) fn record_edit(&mut self) {
        for closed in &mut self.closed_logs {
            closed.has_later_edits = true;
        }
    }

    /// Takes over the closed logs of `sides`, each in the state of the side that has read the most of it.
    pub(super) fn inherit_closed_logs(&mut self, sides: &[&TableEntry]) {
        for closed in sides.iter().flat_map(|side| &side.closed_logs) {
            let id = closed.log.id;
            let is_done_with_it = |side: &&TableEntry| {
                side.clock.includes(&closed.log.opened_by)
                    && side.log_with_id(id).is_none()
                    && side.closed_log(id).is_none()
            };
            if self.closed_log(id).is_some() || sides.iter().any(is_done_with_it) {
                continue;
            }
            let states = || sides.iter().filter_map(|side| side.closed_log(id));
            let best = states().max_by_key(|state| (!state.is_gap, state.end(), Reverse(state.log.nodes.len())));
            let mut merged = best.unwrap_or(closed).clone();
            merged.has_later_edits = states().any(|state| state.has_later_edits);
            for open in sides.iter().filter_map(|side| side.log_with_id(id)) {
                merged.advance((open.first_segment, 0));
            }
            self.closed_logs.push(merged);
        }
    }
}
