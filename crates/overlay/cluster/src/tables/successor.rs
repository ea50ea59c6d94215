//! Derives the next entry of a table from its present ones, and records the change in its history.

use std::collections::BTreeSet;
use std::sync::Arc;

use overlay_core::NodeId;
use overlay_core::row_counts::RowCounts;

use super::catalog::{Proposal, TableCatalog};
use super::entry::{LastChanges, Origin, TableEntry};
use super::history::{Change, ChangeKind, History, VersionDelta};
use super::names::RESTORING_PREFIX;
use super::receipt::ChangeId;
use super::retention::Expiry;
use super::version::TableVersion;
use super::version_vector::{Stamp, WriterId};

/// The origin of a change.
#[derive(Debug, Clone)]
pub struct Author {
    pub node: NodeId,
    pub writer: WriterId,
    pub change: ChangeId,
    /// Milliseconds of Unix time.
    pub unix_ms: u64,
    /// The name of the caller's token, or `(operator)`. Empty if the node acts by itself.
    pub user: String,
    /// The operation to record in the history, if it is not the one that the catalog's method implies.
    pub kind: Option<ChangeKind>,
    /// The Unix times in milliseconds at which the first and the last row arrived, if they come from a log. The first is
    /// 0 if it is unknown.
    pub arrival_ms: Option<(u64, u64)>,
    /// Whether earlier versions are retained at all.
    pub keeps_history: bool,
}

impl Author {
    /// Creates the author of a change that no user has requested.
    pub fn new(node: NodeId, writer: WriterId, change: ChangeId, unix_ms: u64) -> Author {
        Author { node, writer, change, unix_ms, user: String::new(), kind: None, arrival_ms: None, keeps_history: true }
    }

    /// Sets the user that the history shows.
    pub fn by(self, user: &str) -> Author {
        Author { user: user.to_owned(), ..self }
    }

    /// Sets the operation that the history shows.
    pub fn doing(self, kind: ChangeKind) -> Author {
        Author { kind: Some(kind), ..self }
    }
}

impl TableCatalog {
    /// Returns an entry that includes all entries of the table and has its current content.
    pub(super) fn successor(&self, name: &str, author: &Author) -> TableEntry {
        let mut entry = self.tombstone(name, author);
        if let Ok(Some(current)) = self.get(name) {
            entry.version = current.version.clone();
            entry.log = current.log.clone();
            entry.inherit(&Vec::from_iter(self.entries(name).iter().map(Arc::as_ref)));
        }
        entry
    }

    /// Returns an entry of the table that knows the writes of the others, which have then only flushed the same rows.
    pub(super) fn entry_with_all_writes(&self, name: &str) -> Option<&Arc<TableEntry>> {
        let entries = self.entries(name);
        entries.iter().find(|entry| entries.iter().all(|other| entry.clock.includes(other.last_write())))
    }

    /// Returns an entry that includes all entries of the table, and has only its history.
    pub(super) fn tombstone(&self, name: &str, author: &Author) -> TableEntry {
        // Counting across all tables keeps a writer's stamps unique after a tombstone has been dropped.
        let stamp = Stamp { counter: self.next_counter(), writer: author.writer.clone() };
        let parents = self.entries(name);
        let mut entry = TableEntry {
            clock: parents.iter().flat_map(|parent| parent.clock.stamps()).chain([stamp.clone()]).collect(),
            last_changes: LastChanges {
                tags: Some(stamp.clone()),
                retention: Some(stamp.clone()),
                discard: Some(stamp.clone()),
                declaration: None,
                log: None,
                write: None,
            },
            stamp,
            changed_by: author.node.clone(),
            changed_at: author.unix_ms,
            tags: BTreeSet::new(),
            origin: parents.iter().map(|parent| parent.origin).max().unwrap_or_default(),
            retention: None,
            expiry: Expiry::default(),
            uploads: BTreeSet::new(),
            superseded: BTreeSet::new(),
            sources: BTreeSet::new(),
            log: None,
            closed_logs: Vec::new(),
            version: None,
            history: self.latest(name).map(|latest| latest.history.clone()).unwrap_or_default(),
            receipts: Vec::new(),
        };
        entry.add_receipts(parents.iter().flat_map(|parent| &parent.receipts).cloned());
        entry
    }

    /// Returns the entry that makes `version` the only version of a table.
    pub fn initial_entry(&self, name: &str, version: TableVersion, origin: Origin, author: &Author) -> TableEntry {
        // The partitions get no stamp, so that two sides that adopt the same files have them as their ancestor.
        TableEntry {
            origin,
            version: Some(version),
            history: History::default(),
            last_changes: LastChanges::default(),
            ..self.tombstone(name, author)
        }
    }

    /// Returns the catalog with the configured table `name` in it, against which the first write to that table is
    /// planned. The write's entry includes the added one, so the adoption takes effect only together with the write.
    pub fn with_adopted(&self, name: &str, version: TableVersion, author: &Author) -> TableCatalog {
        let mut next = self.clone();
        next.merge(name, Arc::new(self.initial_entry(name, version, Origin::Adopted, author)));
        next
    }

    /// Returns the number of a table's next version. Numbering continues after a removal for as long as that is retained.
    pub(super) fn next_version(&self, name: &str) -> u32 {
        let last = |entry: &Arc<TableEntry>| {
            entry.current().map(|version| version.number).max(entry.history.changes.last().map(|last| last.version))
        };
        self.entries(name).iter().filter_map(last).max().unwrap_or(0).saturating_add(1)
    }

    /// Adds the change from the table's latest entry to `entry` to the history of `entry`. It is of the given `kind`
    /// unless the author states another.
    pub(super) fn record(
        &self,
        name: &str,
        entry: &mut TableEntry,
        kind: ChangeKind,
        written: RowCounts,
        author: &Author,
    ) {
        entry.record(self.latest(name), self.next_version(name), kind, written, author);
        if name.starts_with(RESTORING_PREFIX) {
            entry.history.changes.clear();
        }
    }
}

impl TableEntry {
    /// Adds the change from `parent` to this entry to the history, as the one that created `version`.
    pub(super) fn record(
        &mut self,
        parent: Option<&TableEntry>,
        version: u32,
        kind: ChangeKind,
        written: RowCounts,
        author: &Author,
    ) {
        let before = parent.and_then(TableEntry::current);
        // A time is rounded up, so that a change never seems to precede its request.
        let (started_at, ended_at) = author.arrival_ms.unwrap_or((author.unix_ms + 1, author.unix_ms + 1));
        let rows = self.current().map(TableVersion::rows);
        let rows_before = before.map_or(0, TableVersion::rows);
        let inserted = written.inserted.max(rows.unwrap_or(0).saturating_sub(rows_before));
        let no_sources = BTreeSet::new();
        let old_sources = parent.map_or(&no_sources, |parent| &parent.sources);
        let kind = author.kind.unwrap_or(kind);
        let has_gap = kind == ChangeKind::DropWithoutLog || parent.is_some_and(|parent| parent.gaps().next().is_some());
        let mut change = Change {
            version,
            id: author.change,
            kind,
            user: author.user.clone(),
            undoes: None,
            overrules: None,
            started_at: if started_at == 0 { before.map_or(0, |version| version.created_at) } else { started_at },
            ended_at,
            inserted,
            updated: written.updated,
            deleted: rows_before.saturating_add(inserted).saturating_sub(rows.unwrap_or(0)),
            rows,
            before: before.map(|before| VersionDelta::new(before, self.current(), has_gap)),
            added_sources: self.sources.difference(old_sources).map(|source| source.digest).collect(),
            removed_sources: old_sources - &self.sources,
        };
        if let Some((parent, delta)) = parent.zip(change.before.as_mut()).filter(|_| rows.is_none()) {
            delta.tags = parent.tags.clone();
            delta.retention = parent.retention;
        }
        if let Some(version) = &mut self.version {
            version.created_at = change.ended_at;
            if before.and_then(|before| before.schema.declaration.as_ref()) != version.schema.declaration.as_ref() {
                self.last_changes.declaration = Some(self.stamp.clone());
            }
        }
        self.history.changes.push(Arc::new(change));
        if !author.keeps_history {
            self.history.changes.clear();
        }
    }
}

impl Proposal {
    /// Records that the change only moves rows that table `name` has in `catalog`, and so is not a write of this side.
    pub fn mark_as_flush(&mut self, catalog: &TableCatalog, name: &str) {
        if let Some(parent) = catalog.entry_with_all_writes(name) {
            self.mark_as_copy_of(parent);
        }
    }

    /// Records that the change adds no write to those of `side`. Another split may follow before the others have it.
    pub fn mark_as_copy_of(&mut self, side: &TableEntry) {
        Arc::make_mut(&mut self.0[0].1).last_changes.write = Some(side.last_write().clone());
    }

    /// Forgets the partitions that earlier changes superseded, and the logs that they settled. Call it if no member can
    /// write to an earlier catalog.
    pub fn forget_ancestors(&mut self) {
        for (_, entry) in &mut self.0 {
            if entry.superseded.is_empty() && entry.closed_logs.len() <= 1 {
                continue;
            }
            let entry = Arc::make_mut(entry);
            entry.superseded.retain(|old| old.removed_by == entry.stamp && entry.version.is_some());
            // This change may have closed the last one.
            let last = entry.closed_logs.pop();
            entry.closed_logs.retain(|closed| !closed.is_settled());
            entry.closed_logs.extend(last);
        }
    }
}
