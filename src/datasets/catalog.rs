//! All data sets that were added, as one node knows them: what is kept on its disk, compared with neighbours, and asked.
//!
//! Invariant: of the entries under one name none has seen all changes of another. Where there are several, the changes
//! that made them knew nothing of each other.

use std::collections::{BTreeMap, BTreeSet};

use overlay_ingest::Date;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::entry::{ChangeSummary, DatasetEntry, DatasetPartition, DatasetVersion};
use super::version_vector::VersionVector;
use crate::routing::{self, NodeId};

/// Data sets that there can be at the same time. Every query is pinned to all of them.
const DATASETS_MAX: usize = 1000;
/// Traces of removed ones; then those go that were removed longest ago. A node that was away since, and knows such a
/// data set, would bring it back.
const TOMBSTONES_MAX: usize = 10_000;
/// Days of all data sets and versions: nodes tell each other which they hold.
const DAYS_MAX: usize = 10_000;
/// As it is written to disk.
const ENTRY_BYTES_MAX: usize = 4 << 20;
const CATALOG_BYTES_MAX: usize = 32 << 20;
const TAGS_MAX: usize = 32;
/// Bytes of a tag.
const TAG_MAX: usize = 64;
/// What one message to a neighbour has of entries; the rest goes with the next.
const EXCHANGED_BYTES_MAX: usize = 8 << 20;

/// What somebody has seen of each data set.
pub type DatasetClocks = BTreeMap<String, Vec<VersionVector>>;

/// Why a data set cannot be changed so.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DatasetFault {
    #[error("there is no data set {0:?} among those that were added")]
    Unknown(String),
    #[error("a data set {0:?} is there already")]
    Taken(String),
    #[error("data set {name:?} was changed on both sides of a split, by {by}")]
    Conflict { name: String, by: String },
    #[error("data set {0:?} has no changes that contradict each other")]
    Settled(String),
    #[error("{by} did not change data set {name:?}; {known} did")]
    NotBy { name: String, by: NodeId, known: String },
    #[error("the changes of data set {name:?} have different rows for {dates}; say whose stays, of {by}")]
    Contradiction { name: String, dates: String, by: String },
    #[error("{0}")]
    Full(String),
}

/// The data sets, by name.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DatasetCatalog(BTreeMap<String, Vec<DatasetEntry>>);

/// Who changes something, and when.
#[derive(Debug, Clone, Copy)]
pub struct Author<'a> {
    pub node: &'a NodeId,
    /// Its clock, in milliseconds of Unix time.
    pub unix_ms: u64,
}

impl DatasetCatalog {
    /// Each data set with what is known of it: one entry, or several that contradict each other. Removed ones too.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[DatasetEntry])> {
        self.0.iter().map(|(name, entries)| (name.as_str(), entries.as_slice()))
    }

    /// Equal digests are equal catalogs: changes are numbered, so what was seen of them says what there is.
    pub fn digest(&self) -> u64 {
        let mut hash = Xxh3::new();
        for (name, entries) in &self.0 {
            hash.update(name.as_bytes());
            for (node, count) in entries.iter().flat_map(|entry| entry.clock.counts()) {
                hash.update(&[0]);
                hash.update(node.as_str().as_bytes());
                hash.update(&count.to_le_bytes());
            }
            hash.update(&[1]);
        }
        hash.digest()
    }

    /// Those that there are, with one entry or, where changes contradict each other, what each left.
    pub fn present(&self) -> Vec<(&str, &DatasetEntry)> {
        let mut present = Vec::new();
        for (name, entries) in self.iter().filter(|(_, entries)| entries.iter().any(|entry| !entry.versions.is_empty()))
        {
            match latest(entries).filter(|_| is_one(entries)) {
                Some(entry) => present.push((name, entry)),
                None => present.extend(entries.iter().map(|entry| (name, entry))),
            }
        }
        present
    }

    /// What can be asked, by the name under which it is: the current version of a data set by its own, an older one as
    /// `name@2`, and where changes contradict each other what each left, as `name@NODE`.
    pub fn tables(&self) -> Vec<(String, &DatasetVersion)> {
        let mut tables = Vec::new();
        for (name, entries) in &self.0 {
            if let Some(entry) = latest(entries).filter(|_| is_one(entries)) {
                let versions = entry.versions.iter().rev().enumerate();
                tables.extend(versions.map(|(age, version)| match age {
                    0 => (name.clone(), version),
                    _ => (format!("{name}@{}", version.number), version),
                }));
            } else {
                let left = entries.iter().filter_map(|entry| Some((&entry.changed_by, entry.current()?)));
                tables.extend(left.map(|(by, version)| (format!("{name}@{by}"), version)));
                // Of one that has lost its disk there may be two.
                tables.dedup_by(|next, one| next.0 == one.0);
            }
        }
        tables
    }

    // --- changes ---

    /// Adds days to a data set, or makes it. They take the place of those of the same dates; with `replace`, of all.
    /// At most `kept` versions stay.
    pub fn add(
        &mut self,
        name: &str,
        partitions: Vec<DatasetPartition>,
        tags: &BTreeSet<String>,
        replace: bool,
        kept: usize,
        by: Author,
    ) -> Result<ChangeSummary, DatasetFault> {
        let is_new = self.settled(name)?.is_none_or(|entry| entry.versions.is_empty());
        let live = self.0.values().filter(|entries| entries.iter().any(|entry| !entry.versions.is_empty())).count();
        if is_new && live >= DATASETS_MAX {
            return Err(DatasetFault::Full(format!("there are {live} data sets, and there can be no more")));
        }
        self.change(name, by, |entry| {
            entry.tags.extend(tags.iter().cloned());
            Ok(entry.with_partitions(partitions, replace, kept, by.unix_ms))
        })
    }

    /// Removes a data set with all its versions.
    pub fn remove(&mut self, name: &str, by: Author) -> Result<(), DatasetFault> {
        self.existing(name)?;
        self.change(name, by, |entry| {
            entry.versions.clear();
            entry.tags.clear();
            Ok(())
        })?;
        self.forget_oldest();
        Ok(())
    }

    /// Gives a data set tags and takes others from it.
    pub fn tag(
        &mut self,
        name: &str,
        added: &BTreeSet<String>,
        removed: &BTreeSet<String>,
        by: Author,
    ) -> Result<(), DatasetFault> {
        self.existing(name)?;
        self.change(name, by, |entry| {
            entry.tags.extend(added.iter().cloned());
            entry.tags.retain(|tag| !removed.contains(tag));
            Ok(())
        })
    }

    /// Calls a data set otherwise, if nothing is called that yet.
    pub fn rename(&mut self, name: &str, to: &str, by: Author) -> Result<(), DatasetFault> {
        let DatasetEntry { tags, versions, .. } = self.existing(name)?.clone();
        if self.settled(to)?.is_some_and(|entry| !entry.versions.is_empty()) {
            return Err(DatasetFault::Taken(to.to_owned()));
        }
        self.change(to, by, |entry| {
            (entry.tags, entry.versions) = (tags, versions);
            Ok(())
        })?;
        self.remove(name, by)
    }

    /// Ends a conflict: what that node's change left stays or, without one, the days of all, if no two have different
    /// rows. A removal on one side does not take away what the other has.
    pub fn resolve(&mut self, name: &str, keep: Option<&NodeId>, by: Author) -> Result<(), DatasetFault> {
        let entries = self.0.get(name).ok_or_else(|| DatasetFault::Unknown(name.to_owned()))?;
        if is_one(entries) {
            return Err(DatasetFault::Settled(name.to_owned()));
        }
        let (mut tags, mut partitions) = (BTreeSet::new(), BTreeMap::<Date, &DatasetPartition>::new());
        let mut differing = BTreeSet::new();
        let kept: Vec<&DatasetEntry> =
            entries.iter().filter(|entry| keep.is_none_or(|keep| entry.changed_by == *keep)).collect();
        if let (true, Some(keep)) = (kept.is_empty(), keep) {
            let (name, by) = (name.to_owned(), keep.clone());
            return Err(DatasetFault::NotBy { name, by, known: authors(entries) });
        }
        for entry in &kept {
            tags.extend(entry.tags.iter().cloned());
            for partition in entry.current().into_iter().flat_map(|version| &version.partitions) {
                let date = partition.known.id.date;
                if partitions.insert(date, partition).is_some_and(|other| other.known.id != partition.known.id) {
                    differing.insert(date);
                }
            }
        }
        if !differing.is_empty() {
            let dates = differing.iter().map(Date::to_string).collect::<Vec<_>>().join(" ");
            return Err(DatasetFault::Contradiction { name: name.to_owned(), dates, by: authors(entries) });
        }
        let number = entries.iter().filter_map(|entry| Some(entry.current()?.number)).max().unwrap_or(0) + 1;
        let partitions: Vec<DatasetPartition> = partitions.into_values().cloned().collect();
        let version = DatasetVersion { number, made_at: by.unix_ms, partitions };
        self.change(name, by, |entry| {
            entry.tags = tags;
            entry.versions = if version.partitions.is_empty() { Vec::new() } else { vec![version] };
            Ok(())
        })
    }

    /// The one entry of a name, the trace of a removed one too; `None` if there is nothing of that name.
    fn settled(&self, name: &str) -> Result<Option<&DatasetEntry>, DatasetFault> {
        match self.0.get(name).map(Vec::as_slice) {
            None | Some([]) => Ok(None),
            Some([entry]) => Ok(Some(entry)),
            Some(entries) if is_one(entries) => Ok(latest(entries)),
            Some(entries) => Err(DatasetFault::Conflict { name: name.to_owned(), by: authors(entries) }),
        }
    }

    /// The entry of a data set that is there, and not in conflict.
    pub fn existing(&self, name: &str) -> Result<&DatasetEntry, DatasetFault> {
        let entry = self.settled(name)?.filter(|entry| !entry.versions.is_empty());
        entry.ok_or_else(|| DatasetFault::Unknown(name.to_owned()))
    }

    /// A change that has seen all before it. Nothing is changed if it fails or what is left is too large.
    fn change<T>(
        &mut self,
        name: &str,
        by: Author,
        change: impl FnOnce(&mut DatasetEntry) -> Result<T, DatasetFault>,
    ) -> Result<T, DatasetFault> {
        let before = self.0.get(name).map_or(&[][..], Vec::as_slice);
        let mut clock = VersionVector::default();
        before.iter().for_each(|entry| clock.merge(&entry.clock));
        clock.advance(by.node, by.unix_ms);
        let mut entry = DatasetEntry {
            clock,
            changed_by: by.node.clone(),
            changed_at: by.unix_ms,
            tags: before.first().map(|entry| entry.tags.clone()).unwrap_or_default(),
            versions: before.first().map(|entry| entry.versions.clone()).unwrap_or_default(),
        };
        let outcome = change(&mut entry)?;
        let is_long = |tag: &String| tag.is_empty() || tag.len() > TAG_MAX;
        if entry.tags.len() > TAGS_MAX || entry.tags.iter().any(is_long) {
            let bounds = format!("a data set has at most {TAGS_MAX} tags of 1 to {TAG_MAX} bytes");
            return Err(DatasetFault::Full(bounds));
        }
        let days_of =
            |entry: &DatasetEntry| entry.versions.iter().map(|version| version.partitions.len()).sum::<usize>();
        let others = self.0.iter().filter(|(other, _)| *other != name).flat_map(|(_, entries)| entries);
        let days = others.map(days_of).sum::<usize>() + days_of(&entry);
        if days > DAYS_MAX {
            let message = format!("all data sets together would have {days} days; there is room for {DAYS_MAX}");
            return Err(DatasetFault::Full(message));
        }
        let (bytes, of_others) = (bytes_of(&entry), self.0.iter().filter(|(other, _)| *other != name));
        let all = of_others.flat_map(|(_, entries)| entries).map(bytes_of).sum::<usize>() + bytes;
        if bytes > ENTRY_BYTES_MAX || all > CATALOG_BYTES_MAX {
            let message = format!("what is known of the data set would take {bytes} bytes, and of all {all}");
            let bounds = format!("; there is room for {ENTRY_BYTES_MAX} and {CATALOG_BYTES_MAX}");
            return Err(DatasetFault::Full(message + &bounds));
        }
        self.0.insert(name.to_owned(), vec![entry]);
        Ok(outcome)
    }

    fn forget_oldest(&mut self) {
        let is_removed = |entries: &[DatasetEntry]| entries.iter().all(|entry| entry.versions.is_empty());
        let removed = self.iter().filter(|(_, entries)| is_removed(entries));
        let mut removed: Vec<(u64, String)> =
            removed.map(|(name, entries)| (entries[0].changed_at, name.to_owned())).collect();
        removed.sort_unstable();
        for (_, name) in removed.iter().rev().skip(TOMBSTONES_MAX) {
            self.0.remove(name);
        }
    }

    // --- exchange with neighbours ---

    /// What this node has seen.
    pub fn clocks(&self) -> DatasetClocks {
        let clocks = |entries: &Vec<DatasetEntry>| entries.iter().map(|entry| entry.clock.clone()).collect();
        self.0.iter().map(|(name, entries)| (name.clone(), clocks(entries))).collect()
    }

    /// What somebody lacks who has seen that, and nothing else, some at a time.
    pub fn lacked_by(&self, theirs: &DatasetClocks) -> Vec<(String, DatasetEntry)> {
        self.lacked(theirs, |_| true)
    }

    /// The same of the data sets alone that are named there; see [`DatasetCatalog::lacks_of`].
    pub fn lacked_of(&self, theirs: &DatasetClocks) -> Vec<(String, DatasetEntry)> {
        self.lacked(theirs, |name| theirs.contains_key(name))
    }

    fn lacked(&self, theirs: &DatasetClocks, is_meant: impl Fn(&str) -> bool) -> Vec<(String, DatasetEntry)> {
        let is_lacking = |name: &str, entry: &DatasetEntry| {
            !theirs.get(name).is_some_and(|clocks| clocks.iter().any(|clock| entry.clock.is_seen_by(clock)))
        };
        let meant = self.0.iter().filter(|(name, _)| is_meant(name));
        let all = meant.flat_map(|(name, entries)| entries.iter().map(move |entry| (name, entry)));
        let mut bytes = 0;
        let some = all.filter(|(name, entry)| is_lacking(name, entry)).take_while(|(_, entry)| {
            let is_first = bytes == 0;
            bytes += bytes_of(entry);
            is_first || bytes <= EXCHANGED_BYTES_MAX
        });
        some.map(|(name, entry)| (name.clone(), entry.clone())).collect()
    }

    /// What this node has seen of the data sets of which somebody with these clocks has seen more; to be answered with
    /// what is lacking here.
    pub fn lacks_of(&self, theirs: &DatasetClocks) -> DatasetClocks {
        let own = |name: &String| self.0.get(name).map_or(&[][..], Vec::as_slice);
        let is_known = |name: &String, clock: &VersionVector| own(name).iter().any(|own| clock.is_seen_by(&own.clock));
        let more = theirs.iter().filter(|(name, clocks)| !clocks.iter().all(|clock| is_known(name, clock)));
        more.map(|(name, _)| (name.clone(), own(name).iter().map(|entry| entry.clock.clone()).collect())).collect()
    }

    /// Takes in an entry that a neighbour has; true if it is news. It takes the place of those whose changes it has all
    /// seen, and stands beside others.
    pub fn merge(&mut self, name: &str, entry: DatasetEntry) -> bool {
        let entries = self.0.entry(name.to_owned()).or_default();
        if entries.iter().any(|own| entry.clock.is_seen_by(&own.clock)) {
            return false;
        }
        entries.retain(|own| !own.clock.is_seen_by(&entry.clock));
        entries.push(entry);
        // In one order on all nodes.
        entries.sort_by(|one, other| (&one.changed_by, &one.clock).cmp(&(&other.changed_by, &other.clock)));
        self.forget_oldest();
        true
    }
}

/// Whether all say the same: who did the same on both sides of a split has no conflict.
fn is_one(entries: &[DatasetEntry]) -> bool {
    entries.first().is_some_and(|first| entries.iter().all(|entry| entry.is_same(first)))
}

fn latest(entries: &[DatasetEntry]) -> Option<&DatasetEntry> {
    entries.iter().max_by_key(|entry| (entry.changed_at, &entry.changed_by))
}

fn authors(entries: &[DatasetEntry]) -> String {
    routing::names(entries.iter().map(|entry| &entry.changed_by), ", ")
}

fn bytes_of(entry: &DatasetEntry) -> usize {
    // A map with other keys than text could not be written, and there is none.
    serde_json::to_vec(entry).map_or(0, |text| text.len())
}

#[cfg(test)]
#[path = "catalog_tests.rs"]
mod tests;
