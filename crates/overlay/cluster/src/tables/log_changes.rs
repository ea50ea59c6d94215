//! Opens, advances and closes the logs of tables, and finds the logs that a node must keep.

use std::sync::Arc;

use overlay_core::{NodeId, PartitionId};

use super::catalog::{Proposal, TableCatalog, effective_entry, side_names};
use super::closed_log::{ClosedLog, LostRows};
use super::entry::TableEntry;
use super::error::TableError;
use super::log::TableLog;
use super::receipt::ChangeSummary;
use super::successor::Author;
use super::writes::PartitionWrite;

/// The maximum number of closed logs of a table. Each recovery without one of the copies adds one, and so does each
/// log that is closed during a split.
pub(super) const CLOSED_LOGS_MAX: usize = 16;

impl Proposal {
    /// Makes a change of one table also advance its log, or close it with `None`.
    pub fn set_log(&mut self, log: Option<TableLog>) {
        Arc::make_mut(&mut self.0[0].1).log = log;
    }

    /// Makes a change of one table also open a log. The table must have none.
    pub fn open_log(&mut self, id: u64, nodes: Vec<NodeId>) {
        Arc::make_mut(&mut self.0[0].1).open_log(id, nodes);
    }

    /// Sets [`TableLog::horizon_s`] in the open log of a change of one table.
    pub fn set_log_horizon(&mut self, horizon_s: Option<i64>) {
        if let Some(log) = &mut Arc::make_mut(&mut self.0[0].1).log {
            log.horizon_s = horizon_s;
        }
    }

    /// Returns the logs that the change opens, each with the name of its table.
    pub fn opened_logs(&self) -> Vec<(&str, &TableLog)> {
        let mut logs = Vec::new();
        for (name, entry) in &self.0 {
            logs.extend(entry.log.iter().filter(|log| log.opened_by == entry.stamp).map(|log| (name.as_str(), log)));
        }
        logs
    }

    /// Records how much of the log that the change closes has been read.
    pub fn add_closed_log(&mut self, mut closed: ClosedLog) {
        closed.added_by = Some(self.0[0].1.stamp.clone());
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
        let entry = Arc::make_mut(&mut self.0[0].1);
        let Some(listed) = entry.closed_logs.iter_mut().find(|listed| listed.log.id == closed.log.id) else { return };
        let has_new_records = listed.is_gap || closed.end() > listed.end();
        listed.clone_from(closed);
        if has_new_records {
            listed.added_by = Some(entry.stamp.clone());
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

    /// Gives up the rows that are missing from the table, except those of the logs with the ids `kept`.
    pub fn abandon_gaps(&mut self, kept: &[u64]) {
        Arc::make_mut(&mut self.0[0].1).closed_logs.retain(|closed| !closed.is_gap || kept.contains(&closed.log.id));
    }
}

impl TableCatalog {
    /// Proposes to open a log for a table that has none.
    pub fn open_log(&self, name: &str, id: u64, nodes: Vec<NodeId>, author: &Author) -> Result<Proposal, TableError> {
        self.get_existing(name)?;
        let mut entry = self.successor(name, author);
        entry.open_log(id, nodes);
        Ok(self.build_proposal([(name, entry)], author, ChangeSummary::default()))
    }

    /// Proposes to change [`TableLog::horizon_s`] in the open log of a table.
    pub fn move_log_horizon(&self, name: &str, horizon_s: i64, author: &Author) -> Result<Proposal, TableError> {
        self.get_existing(name)?;
        let entry = self.successor(name, author);
        let mut proposal = self.build_proposal([(name, entry)], author, ChangeSummary::default());
        proposal.set_log_horizon(Some(horizon_s));
        Ok(proposal)
    }

    /// Returns the log of each table that has one, under the names of [`TableCatalog::tables`].
    pub fn logs(&self) -> Vec<(String, &TableLog)> {
        self.logs_of_sides(|entry| entry.log.iter().collect())
    }

    /// Returns the logs that `select` finds in each table, or in each side of a conflict.
    fn logs_of_sides(&self, select: fn(&TableEntry) -> Vec<&TableLog>) -> Vec<(String, &TableLog)> {
        let mut logs = Vec::new();
        for (name, entries) in self.iter().filter(|(_, entries)| entries.iter().any(|entry| !select(entry).is_empty()))
        {
            if let Some(entry) = effective_entry(entries) {
                logs.extend(select(entry).into_iter().map(|log| (name.to_owned(), log)));
                continue;
            }
            for (side, entry) in side_names(entries.iter().map(Arc::as_ref)).into_iter().zip(entries) {
                logs.extend(select(entry).into_iter().map(|log| (format!("{name}@{side}"), log)));
            }
        }
        logs
    }

    /// Returns the first segment of `log` that may have unflushed rows, or `None` if the log was closed.
    ///
    /// A catalog that has not heard of the log returns 0, so that an outdated one causes no deletion.
    pub fn first_needed_segment(&self, name: &str, log: &TableLog) -> Option<u64> {
        let entries = self.entries(name);
        // If one side of a split removed the table, the operator may yet keep the other.
        let is_listed = entries.iter().any(|entry| entry.log_with_id(log.id).is_some());
        let sides = entries.iter().filter(|entry| !is_listed || entry.current().is_some());
        let mut informed = sides.filter(|entry| entry.clock.includes(&log.opened_by));
        informed.try_fold(0, |first, entry| Some(entry.log_with_id(log.id)?.first_segment.max(first)))
    }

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

    /// Returns whether some side of a table still lists a log as closed.
    pub fn has_closed_log(&self, name: &str, id: u64) -> bool {
        self.entries(name).iter().any(|entry| entry.closed_log(id).is_some())
    }

    /// Returns the ids of the closed logs whose copies on `node` may have records that the table lacks.
    pub fn closed_logs_on(&self, node: &NodeId) -> impl Iterator<Item = u64> {
        let closed = self.iter().flat_map(|(_, entries)| entries).flat_map(|entry| &entry.closed_logs);
        closed.filter(move |closed| closed.log.nodes.contains(node)).map(|closed| closed.log.id)
    }
}
