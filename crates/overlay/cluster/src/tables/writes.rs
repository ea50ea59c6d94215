//! Validates each kind of write against the catalog and builds its [`Proposal`]. The catalog itself is not modified.

use std::collections::{BTreeMap, BTreeSet};

use overlay_core::declaration::Declaration;
use overlay_core::row_counts::RowCounts;
use overlay_core::supporting::MOVING_KINDS;
use overlay_core::{DateRange, PartitionId, TableSchema};

use super::catalog::{Proposal, TableCatalog};
use super::entry::TableEntry;
use super::error::TableError;
use super::history::{ChangeKind, History};
use super::receipt::ChangeSummary;
use super::retention::{Expiry, Retention};
use super::sources::{IdempotencyKey, KeyedUpload, Source};
use super::successor::Author;
use super::version::{TablePartition, TableVersion};
use super::version_vector::Stamp;
use crate::routing::KnownPartition;

const TAGS_MAX: usize = 32;
const TAG_BYTES_MAX: usize = 64;

/// The partitions of a write.
#[derive(Debug, Clone)]
pub struct PartitionWrite {
    /// The table's schema after the write.
    pub schema: TableSchema,
    /// The digests of the imported files; see [`TableEntry::sources`].
    pub sources: BTreeSet<u64>,
    pub idempotency_key: Option<IdempotencyKey>,
    /// The time of the oldest incoming row; see [`TablePartition::oldest_unix_s`].
    pub oldest_unix_s: Option<i64>,
    /// The time of the newest incoming row.
    pub newest_unix_s: Option<i64>,
    /// See [`ChangeSummary::rows_expired`].
    pub rows_expired: u64,
    /// The partitions of the dates that are written. They replace all partitions whose [dates](TablePartition::dates)
    /// overlap theirs, so they must include any existing rows that should remain.
    pub partitions: Vec<TablePartition>,
    /// The effect of the write on individual rows, as reported in the receipt.
    pub written: RowCounts,
    pub tags: BTreeSet<String>,
    /// Whether to remove the partitions of all other dates.
    pub replace: bool,
    /// Whether `partitions` are all partitions of the new version. Unlike `replace`, this keeps the sources.
    pub is_complete: bool,
    /// Whether the files that were imported may be imported again, because some of their rows are deleted.
    pub forgets_sources: bool,
}

impl PartitionWrite {
    /// Creates a write that has no partitions yet.
    pub fn new(schema: TableSchema) -> PartitionWrite {
        PartitionWrite {
            schema,
            sources: BTreeSet::new(),
            idempotency_key: None,
            oldest_unix_s: None,
            newest_unix_s: None,
            rows_expired: 0,
            partitions: Vec::new(),
            written: RowCounts::default(),
            tags: BTreeSet::new(),
            replace: false,
            is_complete: false,
            forgets_sources: false,
        }
    }

    /// Returns the partitions of the version that follows `previous`, sorted by id.
    fn applied_to(&self, previous: &TableVersion, stamp: &Stamp) -> Vec<TablePartition> {
        let written = DateRange::join_overlapping(self.partitions.iter().map(|new| new.dates(&self.schema)));
        let is_kept = |old: &&TablePartition| {
            let dates = old.dates(&previous.schema);
            let next = written.get(written.partition_point(|range| range.to < dates.from));
            !self.replace && !self.is_complete && next.is_none_or(|range| !range.overlaps(&dates))
        };
        let stamped = |new: &TablePartition| {
            previous.find(new).cloned().unwrap_or_else(|| TablePartition { stamp: Some(stamp.clone()), ..new.clone() })
        };
        let kept = previous.partitions.iter().filter(is_kept).cloned();
        let mut partitions: Vec<_> = kept.chain(self.partitions.iter().map(stamped)).collect();
        partitions.sort_by_key(|partition| partition.metadata.id);
        partitions.dedup_by_key(|partition| partition.metadata.id);
        partitions
    }
}

impl ChangeSummary {
    fn count_days(&mut self, previous: &TableVersion, next: &TableVersion) {
        let before = previous.days();
        let after = next.days();
        let mut changed = previous.days_of(previous.partitions.iter().filter(|old| next.find(old).is_none()));
        changed.extend(next.days_of(next.partitions.iter().filter(|new| previous.find(new).is_none())));
        self.days = after.len() as u64;
        self.days_added = after.difference(&before).count() as u64;
        self.days_removed = before.difference(&after).count() as u64;
        self.days_replaced = changed.iter().filter(|day| before.contains(day) && after.contains(day)).count() as u64;
    }
}

impl TableCatalog {
    /// Proposes to create a table or to write partitions to it. No version is created if nothing changes.
    pub fn write(&self, name: &str, write: PartitionWrite, author: &Author) -> Result<Proposal, TableError> {
        let previous_version = self.get(name)?.and_then(TableEntry::current);
        let mut entry = self.successor(name, author);
        let mut summary =
            ChangeSummary { written: write.written, rows_expired: write.rows_expired, ..ChangeSummary::default() };
        let empty = TableVersion { number: 0, created_at: 0, schema: write.schema.clone(), partitions: Vec::new() };
        let previous = previous_version.unwrap_or(&empty);
        let version = TableVersion {
            number: self.next_version(name),
            created_at: author.unix_ms,
            schema: write.schema.clone(),
            partitions: write.applied_to(previous, &entry.stamp),
        };
        if write.replace || write.forgets_sources {
            entry.forget_sources();
        }
        if write.replace {
            entry.closed_logs.clear();
        } else if write.is_complete && author.kind != Some(ChangeKind::Insert) {
            entry.record_edit();
        }
        if !write.partitions.is_empty() {
            let source = |digest| Source { digest, counter: entry.stamp.counter, newest_unix_s: write.newest_unix_s };
            entry.sources.extend((&write.sources - &entry.source_digests()).into_iter().map(source));
            if let Some(IdempotencyKey { digest, content }) = write.idempotency_key {
                entry.uploads.retain(|upload| upload.source.digest != digest);
                entry.uploads.insert(KeyedUpload {
                    source: source(digest),
                    content,
                    change: author.change,
                    oldest_unix_s: write.oldest_unix_s,
                    is_partly_expired: false,
                });
            }
        }
        summary.count_days(previous, &version);
        summary.version = previous.number;
        summary.rows_before = previous.rows();
        if !summary.is_unchanged() || previous.schema != version.schema {
            summary.version = version.number;
            if previous.schema != version.schema && previous_version.is_some() {
                self.check_dependents(name, Some(&version.schema))?;
            }
            if previous.schema.declaration.is_some() && version.schema.declaration.is_none() {
                self.check_not_in_network(name)?;
            }
            entry.version = Some(version);
            self.check_limits(name, &entry)?;
            let kind = match previous_version {
                Some(_) if write.replace => ChangeKind::Replace,
                Some(_) if write.partitions.is_empty() && summary.is_unchanged() => ChangeKind::Alter,
                _ => ChangeKind::Import,
            };
            self.record(name, &mut entry, kind, write.written, author);
        }
        summary.rows = entry.current().map_or(0, TableVersion::rows);
        if !write.tags.is_subset(&entry.tags) {
            entry.last_changes.tags = Some(entry.stamp.clone());
        }
        entry.tags.extend(write.tags);
        check_tags(&entry.tags)?;
        Ok(self.build_proposal([(name, entry)], author, summary))
    }

    /// Proposes to create a table without rows.
    pub fn create(&self, name: &str, schema: TableSchema, author: &Author) -> Result<Proposal, TableError> {
        if self.get(name)?.is_some() {
            return Err(TableError::AlreadyExists(name.to_owned()));
        }
        let number = self.next_version(name);
        let version = TableVersion { number, created_at: author.unix_ms, schema, partitions: Vec::new() };
        let mut entry = TableEntry { version: Some(version), ..self.tombstone(name, author) };
        self.check_limits(name, &entry)?;
        self.record(name, &mut entry, ChangeKind::Create, RowCounts::default(), author);
        Ok(self.build_proposal([(name, entry)], author, ChangeSummary { version: number, ..ChangeSummary::default() }))
    }

    /// Proposes to remove a table with its flags and calibrations. Their histories remain.
    pub fn remove(&self, name: &str, author: &Author) -> Result<Proposal, TableError> {
        self.check_not_in_network(name)?;
        self.check_not_supporting(name)?;
        self.get_existing(name)?;
        let mut proposal = self.remove_one(name, author);
        // A gap in the readings is none in these tables.
        let author = author.clone().doing(ChangeKind::Drop);
        for kind in self.existing_kinds(name, &MOVING_KINDS)? {
            let removal = self.with_committed(&proposal).remove_one(&kind.table_name(name), &author);
            proposal.0.extend(removal.0);
        }
        Ok(proposal)
    }

    fn remove_one(&self, name: &str, author: &Author) -> Proposal {
        let mut entry = self.tombstone(name, author);
        self.record(name, &mut entry, ChangeKind::Drop, RowCounts::default(), author);
        self.build_proposal([(name, entry)], author, ChangeSummary::default())
    }

    /// Proposes to add `table` to the network `name`, and to remove its [`MOVING_KINDS`], which the caller has copied.
    pub fn add_to_network(&self, name: &str, table: &str, author: &Author) -> Result<Proposal, TableError> {
        let mut proposal = self.put_object(name, Some(&self.network_with(name, table)?), author)?;
        for supporting in MOVING_KINDS.map(|kind| kind.table_name(table)) {
            if self.is_absent(&supporting) {
                continue;
            }
            let removal = self.with_committed(&proposal).remove_one(&supporting, author);
            proposal.0.extend(removal.0);
        }
        Ok(proposal)
    }

    /// Proposes a version of a table that has the same rows and another declaration, or none.
    pub fn declare(
        &self,
        name: &str,
        declaration: Option<&Declaration>,
        author: &Author,
    ) -> Result<Proposal, TableError> {
        self.check_not_view(name)?;
        let invalid = |reason: String| TableError::InvalidDeclaration { name: name.to_owned(), reason };
        let schema = self.current_schema(name)?.with_declaration(declaration).map_err(|error| invalid(error.0))?;
        if let Some((declaration, sites)) = declaration.zip(schema.sites_table()) {
            let checked = declaration.check_sites(self.current_schema(sites)?);
            checked.map_err(|reason| invalid(format!("in table {sites:?}, {reason}")))?;
        }
        self.write(name, PartitionWrite::new(schema), author)
    }

    fn current_schema(&self, name: &str) -> Result<&TableSchema, TableError> {
        let version = self.get_existing(name)?.current().ok_or_else(|| TableError::Unknown(name.to_owned()))?;
        Ok(&version.schema)
    }

    /// Proposes to add and remove tags.
    pub fn tag(
        &self,
        name: &str,
        added: &BTreeSet<String>,
        removed: &BTreeSet<String>,
        author: &Author,
    ) -> Result<Proposal, TableError> {
        self.get_existing(name)?;
        let mut entry = self.successor(name, author);
        entry.tags = &(&entry.tags | added) - removed;
        entry.last_changes.tags = Some(entry.stamp.clone());
        if !added.is_empty() {
            check_tags(&entry.tags)?;
        }
        Ok(self.build_proposal([(name, entry)], author, ChangeSummary::default()))
    }

    /// Proposes to set or clear the retention period, without dropping rows.
    pub fn retain(&self, name: &str, retention: Option<Retention>, author: &Author) -> Result<Proposal, TableError> {
        self.check_not_view(name)?;
        self.get_existing(name)?;
        if retention.is_some() {
            self.check_can_expire(name)?;
        }
        Ok(self.build_proposal(
            [(name, self.with_retention(name, retention, author))],
            author,
            ChangeSummary::default(),
        ))
    }

    /// Fails unless `name` is a table whose rows have an age.
    pub fn check_can_expire(&self, name: &str) -> Result<(), TableError> {
        self.check_not_view(name)?;
        match self.get_existing(name)?.current().and_then(|version| version.schema.time_column()) {
            Some(_) => Ok(()),
            None => Err(TableError::NoTimeColumn(name.to_owned())),
        }
    }

    /// Proposes a pass of expiry at `unix_ms`, which replaces partitions by what remains of them. It creates a version
    /// if there are any.
    pub fn expire(
        &self,
        name: &str,
        retention: Retention,
        unix_ms: u64,
        remainders: &BTreeMap<PartitionId, Option<KnownPartition>>,
        author: &Author,
    ) -> Proposal {
        let mut entry = self.with_retention(name, Some(retention), author);
        entry.expiry = Expiry { unix_ms, is_paused: false };
        let remainder = |old: TablePartition| match remainders.get(&old.metadata.id) {
            Some(rest) => Some(TablePartition { metadata: rest.clone()?, stamp: Some(entry.stamp.clone()), ..old }),
            None => Some(old),
        };
        if let Some(version) = entry.version.as_mut().filter(|_| !remainders.is_empty()) {
            version.number = self.next_version(name);
            version.partitions = version.partitions.drain(..).filter_map(remainder).collect();
            version.partitions.sort_by_key(|partition| partition.metadata.id);
        }
        entry.forget_expired_sources();
        entry.closed_logs.retain(|closed| closed.lost_s.is_none_or(|times| times.max >= retention.limit_s(unix_ms)));
        if !remainders.is_empty() {
            self.record(name, &mut entry, ChangeKind::Retention, RowCounts::default(), author);
        }
        self.build_proposal([(name, entry)], author, ChangeSummary::default())
    }

    /// Proposes to record that expiry is paused.
    pub fn pause_expiry(&self, name: &str, author: &Author) -> Proposal {
        let mut entry = self.successor(name, author);
        entry.expiry.is_paused = true;
        self.build_proposal([(name, entry)], author, ChangeSummary::default())
    }

    fn with_retention(&self, name: &str, retention: Option<Retention>, author: &Author) -> TableEntry {
        let mut entry = self.successor(name, author);
        if entry.retention != retention {
            entry.retention = retention;
            entry.last_changes.retention = Some(entry.stamp.clone());
        }
        entry
    }

    /// Proposes to rename a table, and its tables of flags and calibrations, to names that are not in use. The history
    /// moves with a table, unless that would replace the history of a removed one.
    pub fn rename(&self, name: &str, new_name: &str, author: &Author) -> Result<Proposal, TableError> {
        self.check_not_supporting(name)?;
        let mut proposal = self.rename_one(name, new_name, author)?;
        for kind in self.existing_kinds(name, &MOVING_KINDS)? {
            let renamed = self.with_committed(&proposal).rename_one(
                &kind.table_name(name),
                &kind.table_name(new_name),
                author,
            )?;
            proposal.0.extend(renamed.0);
        }
        self.rename_in_network(proposal, name, new_name, author)
    }

    fn rename_one(&self, name: &str, new_name: &str, author: &Author) -> Result<Proposal, TableError> {
        self.get_existing(name)?;
        self.check_dependents(name, None)?;
        if self.get(new_name)?.is_some() {
            return Err(TableError::AlreadyExists(new_name.to_owned()));
        }
        let TableEntry { tags, retention, expiry, sources, uploads, closed_logs, version, history, receipts, .. } =
            self.successor(name, author);
        let mut renamed =
            TableEntry { tags, retention, expiry, closed_logs, version, ..self.tombstone(new_name, author) };
        // The existing stamps and counters belong to the history of the old name.
        for partition in renamed.version.iter_mut().flat_map(|version| &mut version.partitions) {
            partition.stamp = Some(renamed.stamp.clone());
        }
        let moved = |source: Source| Source { counter: renamed.stamp.counter, ..source };
        renamed.sources = sources.into_iter().map(moved).collect();
        renamed.uploads =
            uploads.iter().map(|upload| KeyedUpload { source: moved(upload.source), ..*upload }).collect();
        renamed.add_receipts(
            receipts.into_iter().filter(|receipt| uploads.iter().any(|upload| upload.change == receipt.change)),
        );
        let mut removed = self.tombstone(name, author);
        if renamed.history.changes.is_empty() {
            renamed.history = history;
            removed.history = History::default();
        } else {
            renamed.version.iter_mut().for_each(|version| version.number = self.next_version(new_name));
            self.record(new_name, &mut renamed, ChangeKind::Rename, RowCounts::default(), author);
            self.record(name, &mut removed, ChangeKind::Rename, RowCounts::default(), author);
        }
        Ok(self.build_proposal([(new_name, renamed), (name, removed)], author, ChangeSummary::default()))
    }
}

fn check_tags(tags: &BTreeSet<String>) -> Result<(), TableError> {
    if tags.len() > TAGS_MAX || tags.iter().any(|tag| tag.is_empty() || tag.len() > TAG_BYTES_MAX) {
        return Err(TableError::LimitExceeded(format!(
            "a table can have at most {TAGS_MAX} tags, each 1 to {TAG_BYTES_MAX} bytes long"
        )));
    }
    Ok(())
}
