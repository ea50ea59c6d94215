//! Reconstructs the earlier versions of a table from its [`History`](super::History).

use std::collections::BTreeMap;
use std::sync::Arc;

use overlay_core::TableSchema;

use super::entry::TableEntry;
use super::history::{Change, VersionDelta, format_time};
use super::version::{TablePartition, TableVersion};

/// The last version that has no write after a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// The index for [`TableEntry::version_before`].
    pub index: usize,
    /// The Unix time in milliseconds from which the version may lack writes, or `None` if it has all up to the given time.
    pub inexact_since: Option<u64>,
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
}
