//! The manifests of all data sets, as known at one moment.
//!
//! Invariant: there is one for each data set of the configuration, in its order, and one for each table of those that
//! were added; they were made of the same words. So a data set's number holds within one catalog, and those of the
//! configuration have the same in all.

use std::collections::BTreeSet;
use std::sync::Arc;

use overlay_cluster::datasets::DatasetCatalog;
use overlay_cluster::routing::{Announcement, DatasetId};
use overlay_core::api::response::LeftOutDays;
use overlay_core::{Date, NodeId, PartitionId};
use overlay_engine::exchange::leaf_reader::{PinnedPartition, PinnedTable};
use xxhash_rust::xxh3::Xxh3;

use super::manifest::{ExpectedData, Manifest, ManifestEntry, StoredManifest};

/// All partitions there are.
#[derive(Debug, Clone)]
pub struct CatalogSnapshot {
    manifests: Vec<Manifest>,
    tables: Arc<Vec<PinnedTable>>,
}

impl CatalogSnapshot {
    /// Makes the view of each data set of the configuration, as [`Manifest::build`] does, and behind them of each that
    /// was `added`.
    pub fn build<'a>(
        expected: &ExpectedData,
        alive: impl IntoIterator<Item = &'a Announcement>,
        stored: &StoredManifest,
        added: &DatasetCatalog,
    ) -> CatalogSnapshot {
        let alive: Vec<&Announcement> = alive.into_iter().collect();
        let of_each = DatasetId::each(&expected.tables);
        let build = |(dataset, _)| Manifest::build(expected, dataset, alive.iter().copied(), stored);
        let mut manifests: Vec<Manifest> = of_each.map(build).collect();
        let mut names = expected.tables.clone();
        let mut numbers = vec![None; names.len()];
        let added = added.tables();
        // The placeholder keeps its index, because the index tells configured datasets from added ones.
        if expected.has_placeholder && !added.is_empty() && manifests.iter().all(|of| of.partitions.is_empty()) {
            names.fill(String::new());
        }
        let holders = if added.is_empty() { Default::default() } else { stored.last_held() };
        for (name, version) in added {
            // One of the configuration that came later has the name; this one can be renamed.
            if names.contains(&name) {
                continue;
            }
            let dataset = DatasetId(u32::try_from(names.len()).unwrap_or(u32::MAX));
            names.push(name);
            numbers.push(Some(version.number));
            manifests.push(Manifest::of_added(expected, dataset, &names, version, &holders));
        }
        let pinned = |entry: &ManifestEntry| PinnedPartition { id: entry.known.id, stats: entry.known.stats.clone() };
        let table = |(name, manifest): (&String, &Manifest)| {
            PinnedTable::new(name, manifest.partitions.values().map(pinned).collect(), manifest.left_out.dates())
        };
        let tables = names.iter().zip(&manifests).map(table).zip(numbers);
        let tables = Arc::new(tables.map(|(table, version)| PinnedTable { version, ..table }).collect());
        CatalogSnapshot { manifests, tables }
    }

    /// The manifests, by data set.
    pub fn manifests(&self) -> &[Manifest] {
        &self.manifests
    }

    /// What a query is pinned to, by data set.
    pub fn tables(&self) -> &Arc<Vec<PinnedTable>> {
        &self.tables
    }

    /// What the data set is called where it is asked.
    pub fn table_name(&self, dataset: DatasetId) -> &str {
        dataset.of(&self.tables).map_or("", |table| &table.name)
    }

    /// Equal versions are the same data, cut the same way, under the same names. That of one data set is its manifest's.
    pub fn version(&self) -> u128 {
        if let [only] = self.manifests.as_slice() {
            return only.version;
        }
        let mut hash = Xxh3::new();
        for (manifest, table) in self.manifests.iter().zip(self.tables.iter()) {
            hash.update(&manifest.version.to_be_bytes());
            hash.update(table.name.as_bytes());
            hash.update(&[0]);
        }
        hash.digest128()
    }

    /// Returns a digest of the names and contents of these tables. Version numbers are not part of it: they start again
    /// when a dataset is removed and re-created.
    pub fn version_of(&self, datasets: &BTreeSet<DatasetId>) -> u128 {
        let mut hash = Xxh3::new();
        for dataset in datasets {
            hash.update(&dataset.of(&self.manifests).map_or(0, |manifest| manifest.version).to_be_bytes());
            hash.update(self.table_name(*dataset).as_bytes());
            hash.update(&[0]);
        }
        hash.digest128()
    }

    /// A digest of all that an answer and its footer depend on; `None` while it is not known what there is.
    pub fn data_version(&self) -> Option<u128> {
        if !self.unheard().is_empty() || self.manifests.iter().any(|manifest| !manifest.conflicts.is_empty()) {
            return None;
        }
        let mut hash = Xxh3::new();
        hash.update(&self.version().to_be_bytes());
        let numbers: Vec<Option<u32>> = self.tables.iter().map(|table| table.version).collect();
        hash.update(&serde_json::to_vec(&(numbers, self.left_out(|_, _| true))).ok()?);
        Some(hash.digest128())
    }

    /// Configured members that hold data whose list is not known, by id. A list has the partitions of all data sets.
    pub fn unheard(&self) -> &[NodeId] {
        self.manifests.first().map_or(&[], |manifest| &manifest.unheard)
    }

    /// The partitions, those of the first data set first.
    pub fn entries(&self) -> impl Iterator<Item = &ManifestEntry> {
        self.manifests.iter().flat_map(|manifest| manifest.partitions.values())
    }

    /// The partition of that id.
    pub fn entry(&self, id: &PartitionId) -> Option<&ManifestEntry> {
        self.manifests.iter().find_map(|manifest| manifest.entry(id))
    }

    /// Rows of these partitions, as far as they were counted.
    pub fn rows_of<'a>(&self, partitions: impl IntoIterator<Item = &'a PartitionId>) -> u64 {
        let entries = partitions.into_iter().filter_map(|id| self.entry(id));
        entries.filter_map(|entry| entry.known.stats.as_ref()).map(|stats| stats.rows).sum()
    }

    /// Those days that the data sets have and the partitions lack which are meant.
    pub fn left_out(&self, is_meant: impl Fn(DatasetId, &Date) -> bool) -> Vec<LeftOutDays> {
        let of = |(dataset, manifest): (DatasetId, &Manifest)| manifest.left_out.days(|date| is_meant(dataset, date));
        DatasetId::each(&self.manifests).flat_map(of).collect()
    }
}
