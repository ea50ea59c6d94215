//! The recent changes of a table, from which its earlier versions are reconstructed.
//!
//! The history is an undo log, like the reverse deltas of RCS (Tichy, 1985): each change lists the partitions in which
//! the version before it differs from the version after it. Its size therefore depends on the changes, and not on the
//! size of the table. It is always a suffix of the table's changes; [`super::limits`] decides where it begins.
//!
//! Each flush of a log is a change. Consecutive ones are *joined* as they age, like the buckets of an exponential
//! histogram (Datar et al., 2002), so that a week of them leaves about 40 versions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use overlay_core::row_counts::RowCounts;
use overlay_core::{Date, PartitionId, TableSchema};
use serde::{Deserialize, Serialize};

use super::catalog::{TableCatalog, effective_entry};
use super::compaction::{CompactionJob, RESTORING_PREFIX};
use super::entry::{ChangeId, TableEntry, TablePartition, TableVersion};
use super::retention::Retention;
use super::sources::Source;
use super::writes::Author;

/// The time for which consecutive live writes always form one change. It is the age at which a log is flushed.
const LIVE_CHANGE_MS_MIN: u64 = 600 * 1000;
/// Live changes are joined once they are this many times as old as they are long.
const LIVE_CHANGE_AGE_FACTOR: u64 = 4;
/// The longest time for which consecutive live writes form one change. Without a limit, that change would never become
/// old, and the version before it would be kept forever.
const LIVE_CHANGE_MS_MAX: u64 = 24 * 3600 * 1000;

/// The retained changes of a table.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct History {
    /// Oldest first. The last one created the current version, or removed the table.
    pub changes: Vec<Arc<Change>>,
    /// The last time that older changes were dropped.
    pub truncation: Option<Truncation>,
}

/// The last version that has no write after a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// The index for [`TableEntry::version_before`].
    pub index: usize,
    /// The Unix time in milliseconds from which the version may lack writes, or `None` if it has all up to the given time.
    pub inexact_since: Option<u64>,
}

/// Records that the oldest changes were dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Truncation {
    pub reason: TruncationReason,
    pub unix_ms: u64,
}

/// The reason why changes were dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TruncationReason {
    Age,
    Limit,
    FullDisk,
    Purge,
    Split,
}

/// One change of a table's rows or columns.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// The number of the version that the change created. A removal also has one.
    pub version: u32,
    pub id: ChangeId,
    pub kind: ChangeKind,
    /// See [`Author::user`].
    pub user: String,
    /// The version whose change this one reverts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoes: Option<u32>,
    /// The Unix times in milliseconds between which the change took effect. They are equal if it was atomic.
    pub started_at: u64,
    pub ended_at: u64,
    /// The numbers of affected rows.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub inserted: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub updated: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub deleted: u64,
    /// The number of rows afterwards, or `None` if the change removed the table.
    pub rows: Option<u64>,
    /// `None` if the table did not exist.
    pub before: Option<VersionDelta>,
    /// The digests of the files that the change imported.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub added_sources: BTreeSet<u64>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub removed_sources: BTreeSet<Source>,
}

/// The operation that made a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    Create,
    Import,
    Replace,
    Insert,
    Update,
    Delete,
    /// A change of the columns or of another part of the definition.
    Alter,
    /// Several changes of the columns at once, including a rename or a removal. The two schemas do not tell which column
    /// became which.
    Restructure,
    Drop,
    /// A removal for which the log could not be flushed, so that the version before it lacks the latest rows.
    DropWithoutLog,
    /// Moves a table to a name that has a history of its own. Otherwise the history moves too, and gains no change.
    Rename,
    Retention,
    Undo,
    /// Consecutive [small writes](super::log), with their corrections and new columns.
    Live,
}

/// The version before a change, relative to the version after it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VersionDelta {
    pub number: u32,
    /// See [`TableVersion::created_at`].
    pub created_at: u64,
    /// `None` if the change kept the schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<TableSchema>,
    /// The partitions that the change removed, ordered by id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<TablePartition>,
    /// The partitions that it added.
    pub added: BTreeSet<PartitionId>,
    /// The settings of the table, if the change removed it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tags: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,
    /// Whether the version may lack acknowledged rows, because of a [gap](super::closed_log) or an unflushed log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_gap: bool,
}

impl TableCatalog {
    /// Returns the entry that has the history of a table, which may be a tombstone. A table in conflict has none.
    pub fn latest(&self, name: &str) -> Option<&TableEntry> {
        effective_entry(self.entries(name))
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
        let parent = self.latest(name);
        let before = parent.and_then(TableEntry::current);
        // A time is rounded up, so that a change never seems to precede its request.
        let (started_at, ended_at) = author.arrival_ms.unwrap_or((author.unix_ms + 1, author.unix_ms + 1));
        let rows = entry.current().map(TableVersion::rows);
        let rows_before = before.map_or(0, TableVersion::rows);
        let inserted = written.inserted.max(rows.unwrap_or(0).saturating_sub(rows_before));
        let no_sources = BTreeSet::new();
        let old_sources = parent.map_or(&no_sources, |parent| &parent.sources);
        let kind = author.kind.unwrap_or(kind);
        let has_gap = kind == ChangeKind::DropWithoutLog || parent.is_some_and(|parent| parent.gaps().next().is_some());
        let mut change = Change {
            version: self.next_version(name),
            id: author.change,
            kind,
            user: author.user.clone(),
            undoes: None,
            started_at: if started_at == 0 { before.map_or(0, |version| version.created_at) } else { started_at },
            ended_at,
            inserted,
            updated: written.updated,
            deleted: rows_before.saturating_add(inserted).saturating_sub(rows.unwrap_or(0)),
            rows,
            before: before.map(|before| VersionDelta::new(before, entry.current(), has_gap)),
            added_sources: entry.sources.difference(old_sources).map(|source| source.digest).collect(),
            removed_sources: old_sources - &entry.sources,
        };
        if let Some((parent, delta)) = parent.zip(change.before.as_mut()).filter(|_| rows.is_none()) {
            delta.tags = parent.tags.clone();
            delta.retention = parent.retention;
        }
        if let Some(version) = &mut entry.version {
            version.created_at = change.ended_at;
        }
        entry.history.changes.push(Arc::new(change));
        if !author.keeps_history || name.starts_with(RESTORING_PREFIX) {
            entry.history.changes.clear();
        }
    }
}

impl TableEntry {
    /// Returns the schemas that the retained versions have, newest first.
    pub fn schemas(&self) -> impl Iterator<Item = &TableSchema> {
        let earlier = self.history.changes.iter().rev().filter_map(|change| change.before.as_ref()?.schema.as_ref());
        self.current().map(|version| &version.schema).into_iter().chain(earlier)
    }

    /// Returns the version with this number, if it is retained.
    pub fn version_numbered(&self, number: u32) -> Option<TableVersion> {
        let follows = |change: &Arc<Change>| change.before.as_ref().is_some_and(|before| before.number == number);
        let index = self.history.changes.iter().position(follows).unwrap_or(self.history.changes.len());
        self.version_before(index).filter(|version| version.number == number)
    }

    /// Returns whether the retained version with this number may lack acknowledged rows.
    pub fn version_has_gap(&self, number: u32) -> bool {
        if self.current().is_some_and(|current| current.number == number) {
            return self.gaps().next().is_some();
        }
        let mut earlier = self.history.changes.iter().filter_map(|change| change.before.as_ref());
        earlier.any(|before| before.number == number && before.has_gap)
    }

    /// Returns the version before the change at `index`, or the current one if that is the number of changes. Returns
    /// `None` if the table did not exist.
    pub fn version_before(&self, index: usize) -> Option<TableVersion> {
        let mut partitions = BTreeMap::from_iter(self.current_partitions().iter().map(|it| (it.metadata.id, it)));
        let mut version = self.current().map(|current| (current.number, current.created_at, &current.schema));
        for change in self.history.changes.get(index..)?.iter().rev() {
            let Some(before) = &change.before else {
                partitions.clear();
                version = None;
                continue;
            };
            for id in &before.added {
                partitions.remove(id);
            }
            partitions.extend(before.removed.iter().map(|partition| (partition.metadata.id, partition)));
            let schema = before.schema.as_ref().or(version.map(|(_, _, schema)| schema))?;
            version = Some((before.number, before.created_at, schema));
        }
        let (number, created_at, schema) = version?;
        let partitions = partitions.into_values().cloned().collect();
        Some(TableVersion { number, created_at, schema: schema.clone(), partitions })
    }

    /// Returns the position after the changes that had ended at `unix_ms`.
    ///
    /// # Errors
    /// Returns the reason, to follow the table's name, if the history begins later.
    pub fn position_at(&self, unix_ms: u64) -> Result<Position, String> {
        let changes = &self.history.changes;
        let oldest_ms = match changes.first() {
            Some(first) => first.before.as_ref().map_or(first.started_at, |before| before.created_at),
            None => self.current().map_or(self.changed_at, |current| current.created_at),
        };
        if unix_ms < oldest_ms {
            return Err(format!("its history begins at {}", format_time(oldest_ms)));
        }
        let index = changes.iter().take_while(|change| change.ended_at <= unix_ms).count();
        let next_ms = changes[index..].iter().map(|change| change.started_at).min();
        Ok(Position { index, inexact_since: next_ms.filter(|next_ms| *next_ms <= unix_ms) })
    }

    /// Joins the change at `index` and the next, which drops the version between them.
    pub(super) fn join_changes(&mut self, index: usize) {
        let before = self.version_before(index);
        let after = self.version_before(index + 2);
        let first = self.history.changes.remove(index);
        let joined = Arc::make_mut(&mut self.history.changes[index]);
        joined.before = before.map(|before| VersionDelta::new(&before, after.as_ref(), first.follows_gap()));
        joined.started_at = joined.started_at.min(first.started_at);
        joined.ended_at = joined.ended_at.max(first.ended_at);
        joined.inserted = joined.inserted.saturating_add(first.inserted);
        joined.updated = joined.updated.saturating_add(first.updated);
        joined.deleted = joined.deleted.saturating_add(first.deleted);
    }

    /// Returns the schemas of the versions that have all of `partitions`, from the current version backwards.
    pub(super) fn schemas_with<'a>(&'a self, partitions: &[TablePartition]) -> Vec<&'a TableSchema> {
        let mut schemas = Vec::from_iter(self.current().map(|current| &current.schema));
        for change in self.history.changes.iter().rev() {
            let has_all = |before: &&VersionDelta| !partitions.iter().any(|it| before.added.contains(&it.metadata.id));
            let Some((before, next)) = change.before.as_ref().filter(has_all).zip(schemas.last().copied()) else {
                break;
            };
            schemas.push(before.schema.as_ref().unwrap_or(next));
        }
        schemas
    }

    /// Keeps the inputs of `job` in the earlier versions that cannot share its `outputs` with the current one.
    pub(super) fn retain_inputs(&mut self, job: &CompactionJob, outputs: &[TablePartition]) {
        let sharing = self.schemas_with(&job.inputs).iter().take_while(|schema| schema.extends(&job.schema)).count();
        let index = self.history.changes.len().checked_sub(sharing);
        let change = index.and_then(|index| self.history.changes.get_mut(index));
        let Some(before) = change.and_then(|change| Arc::make_mut(change).before.as_mut()) else { return };
        for input in &job.inputs {
            if !before.added.remove(&input.metadata.id) {
                before.removed.push(TablePartition { stamp: None, ..input.clone() });
            }
        }
        before.removed.sort_by_key(|partition| partition.metadata.id);
        before.added.extend(outputs.iter().map(|output| output.metadata.id));
    }
}

impl History {
    /// Returns the partitions that the changes have removed. Some may be in the current version again.
    pub fn partitions(&self) -> impl Iterator<Item = &TablePartition> {
        self.changes.iter().flat_map(|change| change.removed_partitions())
    }

    /// Returns the versions whose changes are reverted, each with the version of the undo that is still in effect.
    pub fn undone(&self) -> BTreeMap<u32, u32> {
        let mut undone = BTreeMap::new();
        for change in self.changes.iter().rev() {
            if let Some(target) = change.undoes.filter(|_| !undone.contains_key(&change.version)) {
                undone.insert(target, change.version);
            }
        }
        undone
    }

    /// Returns the index of the oldest change that is due to be joined with the next at `unix_ms`.
    pub(super) fn find_joinable(&self, unix_ms: u64) -> Option<usize> {
        // An undo names the change that it has reverted, which therefore must keep its extent.
        let is_undone = |change: &Arc<Change>| self.changes.iter().any(|later| later.undoes == Some(change.version));
        self.changes.windows(2).position(|pair| pair[0].joins(&pair[1], unix_ms) && !pair.iter().any(is_undone))
    }

    /// Drops the `count` oldest changes.
    pub(super) fn truncate(&mut self, count: usize, reason: TruncationReason, unix_ms: u64) {
        self.changes.drain(..count.min(self.changes.len()));
        self.truncation = Some(Truncation { reason, unix_ms });
    }
}

impl Change {
    /// Returns whether no request caused the change as a whole.
    pub fn is_automatic(&self) -> bool {
        self.kind == ChangeKind::Live || (self.kind == ChangeKind::Retention && self.user.is_empty())
    }

    /// Describes the operation, such as `delete` or `undo 4`.
    pub fn operation(&self) -> String {
        self.undoes.map_or_else(|| self.kind.to_string(), |version| format!("undo {version}"))
    }

    pub(super) fn removed_partitions(&self) -> &[TablePartition] {
        self.before.as_ref().map_or(&[], |before| &before.removed)
    }

    /// Returns whether the version before the change may lack acknowledged rows.
    pub(super) fn follows_gap(&self) -> bool {
        self.before.as_ref().is_some_and(|before| before.has_gap)
    }

    /// Returns whether this change and the `next` are live, and together short enough for their age at `unix_ms`.
    fn joins(&self, next: &Change, unix_ms: u64) -> bool {
        let ended_at = self.ended_at.max(next.ended_at);
        let length_ms = ended_at.saturating_sub(self.started_at.min(next.started_at));
        let age_ms = unix_ms.saturating_sub(ended_at);
        (self.kind, next.kind) == (ChangeKind::Live, ChangeKind::Live)
            && length_ms <= (age_ms / LIVE_CHANGE_AGE_FACTOR).clamp(LIVE_CHANGE_MS_MIN, LIVE_CHANGE_MS_MAX)
    }
}

impl VersionDelta {
    fn new(before: &TableVersion, after: Option<&TableVersion>, has_gap: bool) -> VersionDelta {
        let removed = before.partitions.iter().filter(|old| after.is_none_or(|after| after.find(old).is_none()));
        let added = after.into_iter().flat_map(|after| &after.partitions).filter(|new| before.find(new).is_none());
        VersionDelta {
            number: before.number,
            created_at: before.created_at,
            schema: after.is_none_or(|after| after.schema != before.schema).then(|| before.schema.clone()),
            removed: removed.map(|old| TablePartition { stamp: None, ..old.clone() }).collect(),
            added: added.map(|new| new.metadata.id).collect(),
            tags: BTreeSet::new(),
            retention: None,
            has_gap,
        }
    }
}

impl fmt::Display for ChangeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A formatter is a serializer that writes the serde name of a unit variant.
        self.serialize(f)
    }
}

impl fmt::Display for Truncation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.reason {
            TruncationReason::Age => "they were older than history_hours",
            TruncationReason::Limit => "the history had reached its size limit",
            TruncationReason::FullDisk => "the disks were full",
            TruncationReason::Purge => "the history was purged",
            TruncationReason::Split => "the sides of a network split were merged",
        };
        write!(f, "earlier changes were dropped at {}, because {reason}", format_time(self.unix_ms))
    }
}

pub(super) fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// Formats a Unix time in milliseconds so that `AS OF TIMESTAMP` accepts it, such as `2020-09-10 01:00:00.000Z`.
pub fn format_time(unix_ms: u64) -> String {
    let seconds = unix_ms / 1000;
    let date = Date::from_unix_seconds(seconds.cast_signed()).unwrap_or(Date::NONE);
    format!("{date} {:02}:{:02}:{:02}.{:03}Z", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60, unix_ms % 1000)
}
