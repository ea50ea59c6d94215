//! Decides whether a change can be reverted, and which columns the table then has. The node compares the rows.
//!
//! An undo is a new change, as in `git revert`. It does not shorten the history, and can itself be undone.

use std::sync::Arc;

use overlay_core::TableSchema;
use overlay_core::row_counts::RowCounts;
use overlay_core::supporting::MOVING_KINDS;
use overlay_core::table::TableDefinition;

use super::catalog::{Proposal, TableCatalog};
use super::closed_log::ClosedLog;
use super::entry::TableEntry;
use super::error::TableError;
use super::history::{Change, ChangeKind};
use super::log::TableLog;
use super::names::is_object_name;
use super::receipt::ChangeSummary;
use super::retention::Expiry;
use super::sources::Source;
use super::successor::Author;
use super::version::{TablePartition, TableVersion, have_same_content};

/// A change to revert, with the three versions to compare. A version is `None` if the table did not exist.
pub struct Undo<'a> {
    pub name: &'a str,
    pub change: &'a Change,
    pub before: Option<TableVersion>,
    pub after: Option<TableVersion>,
    pub current: Option<&'a TableVersion>,
}

/// The columns of a table after an undo.
pub struct RevertedColumns {
    pub schema: TableSchema,
    /// For each column of `schema`, the current column that has its values. `None` if the undo keeps the current schema.
    pub sources: Option<Vec<Option<usize>>>,
}

impl TableCatalog {
    /// Finds the change that created `version`, by default the latest that is not automatic.
    ///
    /// # Errors
    /// Fails if it is not retained, or if later changes rule out an undo whatever their rows.
    pub fn find_undo<'a>(&'a self, name: &'a str, version: Option<u32>) -> Result<Undo<'a>, TableError> {
        let exists = self.get(name)?.is_some();
        let entry = self.latest(name).filter(|entry| exists || !entry.history.changes.is_empty());
        let entry = entry.ok_or_else(|| TableError::Unknown(name.to_owned()))?;
        let changes = &entry.history.changes;
        let is_meant = |change: &Arc<Change>| version.map_or(!change.is_automatic(), |it| it == change.version);
        let index = changes.iter().rposition(is_meant).ok_or_else(|| TableError::UnknownChange {
            name: name.to_owned(),
            change: version.map_or("by a user".to_owned(), |version| format!("with version {version}")),
        })?;
        let change = &*changes[index];
        let before = entry.version_before(index);
        let undo = Undo { name, change, before, after: entry.version_before(index + 1), current: entry.current() };
        let undone = entry.history.undone();
        if let Some(version) = undone.get(&change.version) {
            return Err(undo.refusal(&format!("version {version} has already undone it")));
        }
        // Removing a table that was created later does not concern this one.
        let is_removal = |later: &&Arc<Change>| {
            later.rows.is_none()
                && !undone.contains_key(&later.version)
                && (!exists || later.undoes.is_none_or(|version| version <= change.version))
        };
        if let Some(removal) = changes[index + 1..].iter().rfind(is_removal).filter(|_| undo.after.is_some()) {
            return Err(undo.refusal(&format!("version {} removed the table; undo that first", removal.version)));
        }
        let is_view = |version: Option<&TableVersion>| version.is_some_and(|version| version.schema.is_view());
        let has_view = is_view(undo.before.as_ref()) || is_view(undo.after.as_ref()) || is_view(undo.current);
        let reason = match change.kind {
            ChangeKind::Rename => Some("rename the table back instead"),
            _ if undo.is_latest() => None,
            _ if has_view => {
                Some("the name has since been given to another table or query; drop that, or undo it first")
            }
            ChangeKind::Restructure => {
                Some("it moved several columns at once, and the table has changed since; undo the later changes first")
            }
            _ => None,
        };
        if let Some(reason) = reason {
            return Err(undo.refusal(reason));
        }
        if change.kind == ChangeKind::Retention && undo.would_expire_again(entry) {
            return Err(undo.refusal(&format!(
                "its rows would expire again; first extend the period, or run `overlay table retain {name} off`"
            )));
        }
        Ok(undo)
    }

    /// Proposes to make `result` the next version, or to remove the table if it is `None`. This also reverts what the
    /// change did to the table's flags and calibrations, unless they have changed since.
    pub fn undo(
        &self,
        undo: &Undo<'_>,
        result: Option<(TableSchema, Vec<TablePartition>)>,
        written: RowCounts,
        author: &Author,
    ) -> Result<Proposal, TableError> {
        let mut proposal = self.undo_one(undo, result, written, author)?;
        for kind in MOVING_KINDS {
            let name = kind.table_name(undo.name);
            if let Ok(part) = self.find_undo(&name, None)
                && part.change.id == undo.change.id
                && part.is_latest()
            {
                let result = part.before.clone().map(|before| (before.schema, before.partitions));
                let reverted = self.with_committed(&proposal).undo_one(&part, result, RowCounts::default(), author)?;
                proposal.0.extend(reverted.0);
            }
        }
        Ok(proposal)
    }

    fn undo_one(
        &self,
        undo: &Undo<'_>,
        result: Option<(TableSchema, Vec<TablePartition>)>,
        written: RowCounts,
        author: &Author,
    ) -> Result<Proposal, TableError> {
        let Undo { name, change, current, .. } = *undo;
        let mut entry = if result.is_some() { self.successor(name, author) } else { self.tombstone(name, author) };
        let number = self.next_version(name);
        if let Some((schema, mut partitions)) = result {
            for partition in &mut partitions {
                let existing = current.and_then(|current| current.find(partition));
                partition.stamp = existing.map_or(Some(entry.stamp.clone()), |existing| existing.stamp.clone());
            }
            partitions.sort_by_key(|partition| partition.metadata.id);
            // The log is empty, but flushing it would bring back the schema of its records.
            entry.log.take_if(|_| current.is_none_or(|current| current.schema != schema));
            entry.record_edit();
            entry.version = Some(TableVersion { number, created_at: author.unix_ms, schema, partitions });

            entry.sources.retain(|source| !change.added_sources.contains(&source.digest));
            entry.uploads.retain(|upload| upload.change != change.id);
            let known = entry.source_digests();
            let restored = change.removed_sources.iter().filter(|source| !known.contains(&source.digest));
            entry.sources.extend(restored.map(|source| Source { counter: entry.stamp.counter, ..*source }));
            if let Some(before) = change.before.as_ref().filter(|_| undo.after.is_none()) {
                if !before.tags.is_empty() && entry.tags.is_empty() {
                    entry.tags = before.tags.clone();
                    entry.last_changes.tags = Some(entry.stamp.clone());
                }
                if before.retention.is_some() && entry.retention.is_none() {
                    entry.retention = before.retention;
                    entry.last_changes.retention = Some(entry.stamp.clone());
                    entry.expiry = Expiry { unix_ms: change.ended_at, is_paused: false };
                }
            }
            self.check_limits(name, &entry)?;
        }
        let kind = if change.kind == ChangeKind::Restructure { change.kind } else { ChangeKind::Undo };
        self.record(name, &mut entry, kind, written, author);
        if let Some(recorded) = entry.history.changes.last_mut() {
            Arc::make_mut(recorded).undoes = Some(change.version);
        }
        let stamp = entry.stamp.clone();
        let summary = ChangeSummary { version: number, ..ChangeSummary::default() };
        let mut proposal = self.build_proposal([(name, entry)], author, summary);
        // These changes discarded the gap together with the rows. Its copies are deleted, so only an operator can end it.
        if matches!(change.kind, ChangeKind::Replace | ChangeKind::Drop | ChangeKind::DropWithoutLog)
            && change.follows_gap()
        {
            let log = TableLog::new(author.change.0, stamp, Vec::new());
            proposal.add_closed_log(ClosedLog::unread(&log));
        }
        Ok(proposal)
    }
}

impl Undo<'_> {
    /// Returns whether the table is still as the change left it.
    pub fn is_latest(&self) -> bool {
        match (&self.after, self.current) {
            // The Leader keeps storing its state in an object, which is restored as a whole.
            _ if is_object_name(self.name) => true,
            (Some(after), Some(current)) => {
                after.schema == current.schema && have_same_content(&after.partitions, &current.partitions)
            }
            (after, current) => after.is_none() && current.is_none(),
        }
    }

    /// Returns the error that explains why the change stays.
    pub fn refusal(&self, reason: &str) -> TableError {
        let Undo { name, change, .. } = self;
        TableError::CannotUndo(format!(
            "cannot undo version {} ({}) of table {name:?}: {reason}",
            change.version,
            change.operation()
        ))
    }

    /// Returns the columns that the table gets, given its `current` schema. Columns that were added later remain, and
    /// so do those that a write of rows has added or widened, because later rows may need them.
    pub fn columns(&self, current: &TableSchema) -> Result<RevertedColumns, TableError> {
        let after = self.after.as_ref().map(|after| &after.schema);
        let before = self.before.as_ref().map(|before| &before.schema).or(after).unwrap_or(current);
        let changed_later =
            || self.refusal("its columns were changed later; first undo that change, which the history lists as alter");
        let is_definition = matches!(self.change.kind, ChangeKind::Alter | ChangeKind::Replace | ChangeKind::Undo)
            || self.change.overrules.is_some();
        if after.is_some_and(|after| after == before || (!is_definition && after.includes(before))) {
            let fits = after.is_some_and(|after| current.includes(after)) && current.includes(before);
            return fits.then(|| RevertedColumns { schema: current.clone(), sources: None }).ok_or_else(changed_later);
        }
        let kept_count = after.map_or(0, |after| after.columns.len());
        let find = |schema: &TableDefinition, name: &str| schema.columns.iter().position(|column| column.name == name);
        if after.is_some_and(|after| !only_adds_columns(after, current)) {
            return Err(changed_later());
        }

        let mut definition = TableDefinition::clone(before);
        let mut sources = Vec::new();
        for (index, column) in before.columns.iter().enumerate() {
            let is_renamed = after.filter(|_| self.change.kind != ChangeKind::Replace).is_some_and(|after| {
                after.columns.len() == before.columns.len()
                    && find(after, &column.name).is_none()
                    && find(before, &after.columns[index].name).is_none()
            });
            let namesake = find(current, &column.name);
            if is_renamed && namesake.is_some() {
                return Err(self.refusal(&format!("a new column {:?} was added later; drop it first", column.name)));
            }
            sources.push(if is_renamed { Some(index) } else { namesake });
        }
        for (index, column) in current.columns.iter().enumerate().skip(kept_count) {
            if !sources.contains(&Some(index)) {
                definition.series_key.extend(current.series_key.contains(&index).then_some(sources.len()));
                definition.columns.push(column.clone());
                sources.push(Some(index));
            }
        }
        let schema = TableSchema::new(definition).ok().filter(|schema| schema.extends(before));
        let schema =
            schema.ok_or_else(|| self.refusal("the table now has columns that its earlier rows cannot have"))?;
        Ok(RevertedColumns { schema, sources: Some(sources) })
    }

    fn would_expire_again(&self, entry: &TableEntry) -> bool {
        let Some((retention, before)) = entry.retention.zip(self.before.as_ref()) else { return false };
        let limit_s = retention.limit_s(entry.expiry.unix_ms);
        before.partitions.iter().any(|partition| partition.has_rows_before(&before.schema, limit_s))
    }
}

impl RevertedColumns {
    /// Returns whether rows of the `current` schema keep their time ranges and stay distinct when they are converted.
    pub fn has_layout_of(&self, current: &TableSchema) -> bool {
        let Some(sources) = &self.sources else { return true };
        let schema = &self.schema;
        let is_key = |column: &usize| schema.series_key.iter().any(|key| sources[*key] == Some(*column));
        (schema.granularity, schema.has_unique_key) == (current.granularity, current.has_unique_key)
            && schema.time_column().and_then(|column| sources[column]) == current.time_column()
            && (!schema.has_unique_key || current.series_key.iter().all(is_key))
            // A later row without a dropped key column could not be matched with the row that it has updated.
            && (!schema.has_unique_key || schema.series_key.iter().all(|key| sources[*key].is_some()))
    }
}

/// Returns whether `later` differs from `earlier` only in what an append can add.
fn only_adds_columns(earlier: &TableSchema, later: &TableSchema) -> bool {
    let shared_part = TableDefinition {
        columns: earlier.columns.clone(),
        series_key: earlier.series_key.clone(),
        series_labels: earlier.series_labels.clone(),
        reader_options: earlier.reader_options.clone(),
        ..TableDefinition::clone(later)
    };
    later.extends(earlier) && shared_part == **earlier
}
