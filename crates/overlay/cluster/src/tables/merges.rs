//! Ends the conflict between the sides of a network split with the content that the node has computed.
//!
//! The result continues the history of the side that a user changed last, with up to two changes. The first adds the other
//! sides. If the merge has overruled anything, the first has what lost, and the second replaces that by what won. Undoing
//! the second therefore brings back exactly what lost.

use std::collections::BTreeSet;
use std::sync::Arc;

use overlay_core::TableSchema;
use overlay_core::row_counts::RowCounts;
use overlay_core::supporting::MOVING_KINDS;

use super::catalog::{Proposal, TableCatalog};
use super::entry::TableEntry;
use super::history::{Change, ChangeKind, History, TruncationReason};
use super::names::{NETWORK_PREFIX, PUBLIC_LIST_PREFIX, PUBLICATION_PREFIX, is_object_name};
use super::receipt::{ChangeSummary, Receipt};
use super::successor::Author;
use super::version::{TablePartition, TableVersion};

/// The tag of a table that holds a side which could not be merged, until an operator removes either.
pub const SET_ASIDE_TAG: &str = "split-conflict";

/// The columns and rows of a table.
#[derive(Debug, Clone)]
pub struct Content {
    pub schema: TableSchema,
    pub partitions: Vec<TablePartition>,
}

/// The changes that a merge has decided against.
#[derive(Debug, Clone)]
pub struct Overruled {
    /// See [`Change::overrules`].
    pub description: String,
    /// The table as it would be if they had won. A removal of the table is only described.
    pub content: Content,
    /// The number of rows that have other values in `content`.
    pub updated: u64,
}

impl Content {
    fn into_version(mut self, number: u32, author: &Author) -> TableVersion {
        self.partitions.sort_by_key(|partition| partition.metadata.id);
        TableVersion { number, created_at: author.unix_ms, schema: self.schema, partitions: self.partitions }
    }
}

impl TableCatalog {
    /// Proposes to replace all entries of a table by one with `content`, or by a tombstone. It takes the settings, the
    /// sources and a history from `sides`. Limits are not checked, because a conflict must always be resolvable.
    pub fn resolve(
        &self,
        name: &str,
        sides: &[&TableEntry],
        content: Option<Content>,
        overruled: Option<Overruled>,
        author: &Author,
    ) -> Proposal {
        let mut entry = self.tombstone(name, author);
        let mut sides = sides.to_vec();
        if content.is_some() {
            sides.retain(|side| side.current().is_some());
            entry.inherit(&sides);
        }
        if self.is_in_conflict(name) {
            // The next merge must not take their rows for its ancestor.
            entry.closed_logs.retain(|closed| !closed.is_settled());
        }
        let parent = sides.iter().copied().max_by_key(|side| side.history_rank());
        entry.history = parent.map(|parent| parent.history.clone()).unwrap_or_default();

        let author = Author { user: String::new(), kind: None, ..author.clone() };
        let mut number = self.next_version(name);
        let first = overruled.as_ref().map(|overruled| &overruled.content).or(content.as_ref());
        entry.version = first.map(|first| first.clone().into_version(number, &author));
        if entry.version.is_some() && !is_object_name(name) {
            let started_ms = parent.map_or(0, |parent| parent.first_unknown_ms(&sides));
            let author = Author { arrival_ms: Some((started_ms, author.unix_ms)), ..author.clone() };
            entry.record(parent, number, ChangeKind::Live, RowCounts::default(), &author);
        }
        if let Some(Overruled { description, updated, .. }) = overruled {
            let loser = entry.clone();
            number += 1;
            entry.version = content.map(|content| content.into_version(number, &author));
            let written = RowCounts { updated, ..RowCounts::default() };
            entry.record(
                Some(&loser),
                number,
                ChangeKind::Update,
                written,
                &Author { keeps_history: true, ..author.clone() },
            );
            if let Some(change) = entry.history.changes.last_mut() {
                Arc::make_mut(change).overrules = Some(description);
            }
        }
        for partition in entry.version.iter_mut().flat_map(|version| &mut version.partitions) {
            // A partition that one side has removed counts as written again.
            let mut lacking = self.entries(name).iter().filter(|side| !side.has_partition(partition));
            if lacking.any(|side| partition.stamp.as_ref().is_none_or(|stamp| side.clock.includes(stamp))) {
                partition.stamp = Some(entry.stamp.clone());
            }
        }
        self.build_proposal([(name, entry)], &author, ChangeSummary::default())
    }

    /// Extends the `proposal` that resolves the conflict of `name` by a new table for a `side` that it leaves out, such as
    /// `NAME_conflict`. That has the tag [`SET_ASIDE_TAG`], and no retention period.
    pub fn set_aside(&self, proposal: &mut Proposal, name: &str, side: &TableEntry, content: Content, author: &Author) {
        let catalog = self.with_committed(proposal);
        let mut new_name = format!("{name:.48}_conflict");
        let mut number = 1;
        while !catalog.is_absent(&new_name) {
            number += 1;
            new_name = format!("{name:.48}_conflict_{number}");
        }
        let tags = BTreeSet::from([SET_ASIDE_TAG.to_owned()]);
        let entry = TableEntry { tags, closed_logs: side.closed_logs.clone(), ..catalog.tombstone(&new_name, author) };
        catalog.add_table(proposal, &new_name, entry, content, author);
    }

    /// Extends the `proposal` that overrules the `removal` or renaming of table `name` by the flags and calibrations that
    /// went with it.
    pub fn restore_supporting(&self, proposal: &mut Proposal, name: &str, removal: &TableEntry, author: &Author) {
        let Some(receipt) = removal.receipts.last() else { return };
        for kind in MOVING_KINDS {
            let table = kind.table_name(name);
            let Some(removed) = self.latest(&table).filter(|it| it.version.is_none() && it.has_receipt(receipt)) else {
                continue;
            };
            let mut tables = self.existing_tables().into_iter();
            let version = match tables.find(|(other, entry)| other.ends_with(kind.suffix) && entry.has_receipt(receipt))
            {
                Some((_, renamed)) => renamed.version.clone(),
                None => removed.version_before(removed.history.changes.len().saturating_sub(1)),
            };
            if let Some(TableVersion { schema, partitions, .. }) = version {
                let catalog = self.with_committed(proposal);
                catalog.add_table(
                    proposal,
                    &table,
                    catalog.tombstone(&table, author),
                    Content { schema, partitions },
                    author,
                );
            }
        }
    }

    /// Returns the other tables that a change of `name` has also changed, which includes its earlier and later names.
    pub fn tables_changed_with(&self, name: &str) -> Vec<&str> {
        let receipts = Vec::from_iter(self.entries(name).iter().flat_map(|entry| &entry.receipts));
        let mut tables = self.existing_tables();
        tables.retain(|(other, entry)| *other != name && receipts.iter().any(|receipt| entry.has_receipt(receipt)));
        tables.into_iter().map(|(other, _)| other).collect()
    }

    /// Extends `proposal`, which this catalog has, by a table whose `entry` is still a tombstone.
    fn add_table(&self, proposal: &mut Proposal, name: &str, mut entry: TableEntry, content: Content, author: &Author) {
        let mut version = content.into_version(self.next_version(name), author);
        for partition in &mut version.partitions {
            partition.stamp = Some(entry.stamp.clone());
        }
        entry.version = Some(version);
        self.record(name, &mut entry, ChangeKind::Create, RowCounts::default(), author);
        proposal.0.extend(self.build_proposal([(name, entry)], author, ChangeSummary::default()).0);
    }
}

impl Change {
    /// Says how to bring back what this merge of `name` has overruled.
    pub fn remedy(&self, name: &str) -> String {
        let has_effect =
            self.before.as_ref().is_some_and(|it| it.schema.is_some() || it.removed.len() + it.added.len() > 0);
        // An undo would also drop what the stricter side has hidden.
        let is_about_privacy =
            [PUBLICATION_PREFIX, PUBLIC_LIST_PREFIX, NETWORK_PREFIX].iter().any(|it| name.starts_with(it));
        if is_about_privacy || !has_effect {
            return "Make that change again if you still want it.".to_owned();
        }
        format!("To bring back what lost, run `overlay table undo {name} {}`.", self.version)
    }
}

impl TableEntry {
    /// Ranks the history by the times of its last purge, overruled change and request. Another history would have the
    /// purged rows, lack what lost, or make an undo revert an earlier request.
    fn history_rank(&self) -> [Option<u64>; 3] {
        let History { changes, truncation } = &self.history;
        let purge = truncation.filter(|truncation| truncation.reason == TruncationReason::Purge);
        let merge = changes.iter().rfind(|change| change.overrules.is_some());
        let request = changes.iter().rfind(|change| !change.is_automatic());
        [purge.map(|purge| purge.unix_ms), merge.map(|change| change.ended_at), request.map(|change| change.ended_at)]
    }

    /// Returns the Unix time in milliseconds from which this entry's history may lack writes of `sides` or their logs.
    fn first_unknown_ms(&self, sides: &[&TableEntry]) -> u64 {
        let known = BTreeSet::from_iter(self.history.changes.iter().map(|change| change.id.0));
        let changes = sides.iter().flat_map(|side| &side.history.changes);
        let unknown = changes.filter(|change| !known.contains(&change.id.0)).map(|change| change.started_at);
        let logged = sides.iter().filter_map(|side| side.current()).map(|version| version.created_at);
        unknown.chain(logged).min().unwrap_or(0)
    }

    fn has_receipt(&self, receipt: &Receipt) -> bool {
        self.receipts.iter().any(|own| own.change == receipt.change)
    }

    fn has_partition(&self, partition: &TablePartition) -> bool {
        self.current_partitions().binary_search_by_key(&partition.metadata.id, |other| other.metadata.id).is_ok()
    }
}
