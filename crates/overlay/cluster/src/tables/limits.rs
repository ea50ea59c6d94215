//! Bounds the catalog. The current versions have priority: a write is rejected only if they alone exceed a limit, and
//! otherwise the oldest history makes room for it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::catalog::{Proposal, TableCatalog, is_removed};
use super::entry::TableEntry;
use super::error::TableError;
use super::history::{CHANGES_MAX, Change, TruncationReason};
use super::receipt::{ChangeSummary, Receipt};
use super::sources::SOURCE_BYTES;
use super::successor::Author;
use super::version::{PARTITIONS_MAX, RETAINED_PARTITIONS_MAX, TablePartition, TableVersion};

/// The maximum number of tables. Every query takes a snapshot of all of them.
pub(super) const TABLES_MAX: usize = 1000;
/// The maximum size of the metadata of all tables, in bytes. Every entry must fit in one 16 MiB message.
const METADATA_BYTES_MAX: usize = 12 << 20;
/// The rows in a table's history may be this many times as large as the table or its largest change.
const HISTORY_SIZE_FACTOR: u64 = 4;
/// The size as CSV, in bytes, that the rows in a table's history may always have.
const HISTORY_CSV_BYTES_MIN: u64 = 8 << 30;
/// The versions within a day of live writes are kept only within the limits divided by this. The rest is left for the
/// changes of users, because a table that is no longer written does not give its versions up.
const LIVE_LIMITS_DIVISOR: usize = 2;
/// The least space for which a full disk displaces history: what a disk needs in order not to count as full.
pub const FREED_BYTES_MIN: u64 = 256 << 10;

impl TableCatalog {
    /// Checks that the current versions could gain this many partitions.
    pub fn check_room_for(&self, partitions: usize) -> Result<(), TableError> {
        let entries = self.iter().flat_map(|(_, entries)| entries);
        let count = partitions + entries.map(|entry| entry.current_partitions().len()).sum::<usize>();
        if count <= PARTITIONS_MAX {
            return Ok(());
        }
        Err(TableError::LimitExceeded(format!(
            "the catalog would have {count} partitions, and the limit is {PARTITIONS_MAX}; remove a table first"
        )))
    }

    /// Checks that the current versions would stay within the limits if `entry` replaced the table's entries.
    pub(super) fn check_limits(&self, name: &str, entry: &TableEntry) -> Result<(), TableError> {
        let other_tables = || self.iter().filter(|(other, entries)| *other != name && !is_removed(entries));
        let entries = || other_tables().flat_map(|(_, entries)| entries).map(Arc::as_ref).chain([entry]);
        let limits = [
            (other_tables().count() + 1, TABLES_MAX, "tables"),
            (entries().map(|entry| entry.current_partitions().len()).sum(), PARTITIONS_MAX, "partitions"),
            (entries().map(TableEntry::current_bytes).sum(), METADATA_BYTES_MAX, "bytes of metadata"),
        ];
        match limits.into_iter().find(|(count, max, _)| count > max) {
            Some((count, max, unit)) => Err(TableError::LimitExceeded(format!(
                "the catalog would have {count} {unit}, and the limit is {max}; remove a table first"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the proposal of `entries`, each with the receipt of the change, within the limits.
    pub(super) fn build_proposal<const N: usize>(
        &self,
        entries: [(&str, TableEntry); N],
        author: &Author,
        summary: ChangeSummary,
    ) -> Proposal {
        let complete = |(name, mut entry): (&str, TableEntry)| {
            entry.add_receipts([Receipt { change: author.change, summary: summary.clone() }]);
            entry.uploads.retain(|upload| entry.receipts.iter().any(|receipt| receipt.change == upload.change));
            entry.record_superseded(self.entries(name));
            (name.to_owned(), entry)
        };
        self.within_limits(entries.map(complete).into(), author)
    }

    /// Returns the proposal of `entries`, with as much history dropped as the limits require. If the catalog as a whole
    /// is too large, the table with the most changes loses its oldest, so a frequent feed displaces its own history first.
    pub(super) fn within_limits(&self, mut entries: Vec<(String, TableEntry)>, author: &Author) -> Proposal {
        for (name, entry) in &mut entries {
            self.join_live_changes(name, entry, author.unix_ms);
        }
        let is_unchanged = |name: &str| entries.iter().all(|(changed, _)| changed != name);
        let others = self.iter().filter(|(name, _)| is_unchanged(name));
        let others = others.flat_map(|(name, sides)| sides.iter().map(move |side| (name, &**side, sides.len() == 1)));
        let mut partitions = 0;
        let mut bytes = 0;
        // Each table that may lose history, with its length and the changes that remain.
        let mut histories: Vec<(&str, usize, &[Arc<Change>])> = Vec::new();
        for (name, entry, may_change) in entries.iter().map(|(name, entry)| (&**name, entry, true)).chain(others) {
            let changes = &entry.history.changes;
            let kept = &changes[if may_change { entry.excess_changes(1) } else { 0 }..];
            partitions += entry.current_partitions().len();
            partitions += kept.iter().map(|change| change.removed_partitions().len()).sum::<usize>();
            bytes += entry.current_bytes() + kept.iter().map(|change| change.encoded_bytes()).sum::<usize>();
            if may_change && !changes.is_empty() {
                histories.push((name, changes.len(), kept));
            }
        }
        while partitions > RETAINED_PARTITIONS_MAX || bytes > METADATA_BYTES_MAX {
            let longest = histories.iter_mut().map(|(_, _, kept)| kept).max_by_key(|kept| kept.len());
            let Some(oldest) = longest.and_then(|kept| kept.split_off_first()) else { break };
            partitions -= oldest.removed_partitions().len();
            bytes -= oldest.encoded_bytes();
        }
        histories.retain(|(_, length, kept)| kept.len() < *length);
        let excess: Vec<(String, usize)> =
            histories.into_iter().map(|(name, length, kept)| (name.to_owned(), length - kept.len())).collect();
        for (name, count) in excess {
            let index = entries.iter().position(|(changed, _)| *changed == name).unwrap_or(entries.len());
            if index == entries.len() {
                let mut entry = self.successor(&name, author);
                entry.record_superseded(self.entries(&name));
                entries.push((name, entry));
            }
            entries[index].1.history.truncate(count, TruncationReason::Limit, author.unix_ms);
        }
        Proposal(entries.into_iter().map(|(name, entry)| (name, Arc::new(entry))).collect())
    }

    /// Joins the live changes of `entry` that are due at `unix_ms`, and further ones while the histories are crowded.
    fn join_live_changes(&self, name: &str, entry: &mut TableEntry, unix_ms: u64) {
        while let Some(index) = entry.history.find_joinable(unix_ms) {
            entry.join_changes(index);
        }
        while let Some(index) = entry.history.find_joinable(u64::MAX) {
            if !self.is_crowded(name, entry) {
                break;
            }
            entry.join_changes(index);
        }
    }

    /// Returns whether the share of a limit for live versions would be exceeded if `entry` replaced the table's entries.
    fn is_crowded(&self, name: &str, entry: &TableEntry) -> bool {
        if entry.excess_changes(LIVE_LIMITS_DIVISOR) > 0 {
            return true;
        }
        let others = self.iter().filter(|(other, _)| *other != name).flat_map(|(_, entries)| entries);
        let mut partitions = 0;
        let mut bytes = 0;
        for entry in others.map(Arc::as_ref).chain([entry]) {
            partitions += entry.current_partitions().len() + entry.history.partitions().count();
            bytes += entry.current_bytes();
            bytes += entry.history.changes.iter().map(|change| change.encoded_bytes()).sum::<usize>();
        }
        partitions > RETAINED_PARTITIONS_MAX / LIVE_LIMITS_DIVISOR || bytes > METADATA_BYTES_MAX / LIVE_LIMITS_DIVISOR
    }

    /// Proposes to drop the `count` oldest changes of a table. It creates no receipt, which would displace a user's.
    pub fn truncate_history(&self, name: &str, count: usize, reason: TruncationReason, author: &Author) -> Proposal {
        let mut entry = self.successor(name, author);
        entry.history.truncate(count, reason, author.unix_ms);
        entry.record_superseded(self.entries(name));
        Proposal(vec![(name.to_owned(), Arc::new(entry))])
    }

    /// Chooses the history to drop for a full disk: a table, and the number of its oldest changes. They hold at least half
    /// of the space of the largest history. Returns `None` if all histories together hold less than [`FREED_BYTES_MIN`].
    pub fn history_to_displace(&self, file_bytes: impl Fn(&TablePartition) -> u64) -> Option<(&str, usize)> {
        let current = self.iter().flat_map(|(_, entries)| entries).flat_map(|entry| entry.current_partitions());
        let mut counted: BTreeSet<_> = current.map(|partition| partition.metadata.id).collect();
        let mut histories = Vec::new();
        for (name, _) in self.iter() {
            let Some(entry) = self.latest(name) else { continue };
            // A file is freed with the newest change that refers to it.
            let mut sizes = Vec::new();
            for change in entry.history.changes.iter().rev() {
                let freed = change.removed_partitions().iter().filter(|old| counted.insert(old.metadata.id));
                sizes.push(freed.map(&file_bytes).sum::<u64>());
            }
            histories.push((sizes.iter().sum::<u64>(), name, sizes));
        }
        if histories.iter().map(|(bytes, ..)| bytes).sum::<u64>() < FREED_BYTES_MIN {
            return None;
        }
        let (bytes, name, sizes) = histories.into_iter().max()?;
        let wanted = (bytes / 2).max(FREED_BYTES_MIN).min(bytes);
        let mut freed = 0;
        let last = sizes.iter().rev().position(|size| {
            freed += size;
            freed >= wanted
        });
        Some((name, last? + 1))
    }

    /// Proposes to drop the whole history of a table, which may have been removed.
    pub fn purge(&self, name: &str, author: &Author) -> Result<Proposal, TableError> {
        if self.get(name)?.is_none() && self.entries(name).is_empty() {
            return Err(TableError::Unknown(name.to_owned()));
        }
        let mut entry = self.successor(name, author);
        entry.history.truncate(usize::MAX, TruncationReason::Purge, author.unix_ms);
        Ok(self.build_proposal([(name, entry)], author, ChangeSummary::default()))
    }

    /// Returns whether a history was purged since the catalog `earlier`.
    pub fn has_purge_since(&self, earlier: &TableCatalog) -> bool {
        let truncation = |catalog: &TableCatalog, name: &str| catalog.latest(name)?.history.truncation;
        self.changed_since(earlier).into_iter().any(|(name, _)| {
            let purge = truncation(self, name).filter(|truncation| truncation.reason == TruncationReason::Purge);
            purge.is_some() && purge != truncation(earlier, name)
        })
    }
}

impl TableEntry {
    /// Returns an upper bound on the encoded size of the current version and the sources, in bytes.
    fn current_bytes(&self) -> usize {
        self.current_partitions().iter().map(TablePartition::encoded_bytes).sum::<usize>()
            + self.current().map_or(0, |version| version.schema.json().len())
            + self.sources.len() * SOURCE_BYTES
    }

    /// Returns the number of changes that exceed the limits of one table, divided by `divisor`.
    fn excess_changes(&self, divisor: usize) -> usize {
        let sizes = self.history.changes.iter().map(|change| {
            change.removed_partitions().iter().map(|old| old.metadata.csv_bytes).fold(0, u64::saturating_add)
        });
        let largest = sizes.clone().chain(self.current().map(TableVersion::csv_bytes)).max().unwrap_or(0);
        let budget = largest.saturating_mul(HISTORY_SIZE_FACTOR).max(HISTORY_CSV_BYTES_MIN) / divisor as u64;
        let mut total: u64 = 0;
        let fits = |size: &u64| {
            total = total.saturating_add(*size);
            total <= budget
        };
        self.history.changes.len() - sizes.rev().take(CHANGES_MAX / divisor).take_while(fits).count()
    }
}

impl Change {
    /// Returns an upper bound on the encoded size, in bytes.
    pub(super) fn encoded_bytes(&self) -> usize {
        const FIXED_BYTES: usize = 160;
        const ID_BYTES: usize = 48;
        let delta_bytes = self.before.as_ref().map_or(0, |before| {
            before.added.len() * ID_BYTES
                + before.schema.as_ref().map_or(0, |schema| schema.json().len())
                + before.tags.iter().map(|tag| tag.len() + 2).sum::<usize>()
        });
        FIXED_BYTES
            + self.user.len()
            + self.overrules.as_ref().map_or(0, String::len)
            + delta_bytes
            + self.removed_partitions().iter().map(TablePartition::encoded_bytes).sum::<usize>()
            + (self.added_sources.len() + self.removed_sources.len()) * SOURCE_BYTES
    }
}
