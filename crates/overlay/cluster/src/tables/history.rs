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

use overlay_core::{Date, PartitionId, TableSchema};
use serde::{Deserialize, Serialize};

use super::receipt::{ChangeId, is_zero};
use super::retention::Retention;
use super::sources::Source;
use super::version::{TablePartition, TableVersion};

/// The maximum number of changes in the history of a table.
pub(super) const CHANGES_MAX: usize = 1000;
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
    /// Only release 0.3.0 and earlier drop changes for this reason.
    Split,
}

/// One change of a table's rows or columns.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// The number of the version that the change created. A removal also has one.
    pub version: u32,
    pub id: ChangeId,
    pub kind: ChangeKind,
    /// See [`super::Author::user`].
    pub user: String,
    /// The version whose change this one reverts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoes: Option<u32>,
    /// Set if the merge after a network split has decided against some changes, which the version before has. It describes
    /// them in complete sentences.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overrules: Option<String>,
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
    /// Consecutive [small writes](super::log), with their corrections and new columns. Also the changes of the other
    /// sides of a network split.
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
        if self.overrules.is_some() {
            return "merge".to_owned();
        }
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
    pub(super) fn new(before: &TableVersion, after: Option<&TableVersion>, has_gap: bool) -> VersionDelta {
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

/// Formats a Unix time in milliseconds so that `AS OF TIMESTAMP` accepts it, such as `2020-09-10 01:00:00.000Z`.
pub fn format_time(unix_ms: u64) -> String {
    let seconds = unix_ms / 1000;
    let date = Date::from_unix_seconds(seconds.cast_signed()).unwrap_or(Date::NONE);
    format!("{date} {:02}:{:02}:{:02}.{:03}Z", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60, unix_ms % 1000)
}
