//! The catalog's record of a table's write-ahead log, which holds the rows that are not in a partition yet.
//!
//! A log has one writer and a fixed set of copies, like a ledger in BookKeeper (Junqueira et al., "Durability with
//! BookKeeper", 2013). Opening, flushing and closing it are changes of the catalog. Appending to it is not.
//!
//! Invariant: the unflushed segments of an entry's log insert no key that its current partitions have. They may update one.

use std::sync::Arc;

use overlay_core::NodeId;
use serde::{Deserialize, Serialize};

use super::catalog::{Proposal, TableCatalog, effective_entry, side_names};
use super::entry::{ChangeSummary, TableEntry};
use super::version_vector::Stamp;
use super::writes::{Author, TableError};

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
    pub(super) fn logs_of_sides(&self, select: fn(&TableEntry) -> Vec<&TableLog>) -> Vec<(String, &TableLog)> {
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
}

impl TableEntry {
    /// Returns the open log if it has this id.
    pub fn log_with_id(&self, id: u64) -> Option<&TableLog> {
        self.log.as_ref().filter(|log| log.id == id)
    }

    fn open_log(&mut self, id: u64, nodes: Vec<NodeId>) {
        self.log = Some(TableLog::new(id, self.stamp.clone(), nodes));
        self.last_changes.log = Some(self.stamp.clone());
    }
}
