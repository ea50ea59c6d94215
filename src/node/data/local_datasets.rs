//! What a node can load on its host: the data sets of the configuration, and copies of its own.

use std::path::PathBuf;
use std::sync::Arc;

use overlay_cluster::routing::inventory::{DatasetId, KnownPartition};
use overlay_core::{DateRange, PartitionId};
use overlay_engine::storage::disk_partition::PartitionOnDisk;
use overlay_ingest::{Copies, Error, PartitionCopy};

use super::local_partitions::LocalData;
use super::read_partitions::RowFiles;
use crate::config::{Config, DatasetConfig};

/// Some dates of every data set.
pub struct HostData {
    sets: Vec<Arc<LocalData>>,
    copies: Arc<Copies>,
    /// Whether nobody ever counted on files of this host: the node joined later, or began without any.
    is_newcomers: bool,
}

impl HostData {
    /// Finds the partitions of the range. Fails if a data set cannot be used, and names its folder. One that is not on
    /// this host is none, if this node `had_data` or has copies.
    pub fn open(
        config: &Config,
        range: DateRange,
        copies: Copies,
        had_data: bool,
    ) -> Result<HostData, (PathBuf, Error)> {
        let is_newcomers = config.joined.is_some() || !config.datasets.iter().any(|dataset| config.has_files(dataset));
        let may_be_absent = had_data || !copies.ids().is_empty() || is_newcomers;
        let open = |dataset: &DatasetConfig| match LocalData::open(dataset, range) {
            Err(error) if may_be_absent && error.is_absence() => Ok(Arc::new(LocalData::absent(dataset, range))),
            opened => opened.map(Arc::new).map_err(|error| (dataset.root.clone(), error)),
        };
        Ok(HostData {
            sets: config.datasets.iter().map(open).collect::<Result<_, _>>()?,
            copies: Arc::new(copies),
            is_newcomers,
        })
    }

    /// Each data set, in the order of the configuration.
    pub fn sets(&self) -> &[Arc<LocalData>] {
        &self.sets
    }

    /// This node's own copies, of whichever data set.
    pub fn copies(&self) -> &Arc<Copies> {
        &self.copies
    }

    /// A copy of a partition, from wherever it is here; `None` if it is not.
    pub fn copy(&self, id: &PartitionId) -> Result<Option<PartitionCopy>, Error> {
        let own = self.copies.get(id).and_then(|cache| {
            let entry = cache.manifest().partition(id.date)?;
            Some(PartitionCopy::of_cache(&cache, entry))
        });
        match own {
            Some(Ok(copy)) => Ok(Some(copy)),
            // Whoever reads it again sets it aside.
            Some(Err(_)) | None => self.copy_of_sets(id),
        }
    }

    /// The same from the data sets alone.
    pub fn copy_of_sets(&self, id: &PartitionId) -> Result<Option<PartitionCopy>, Error> {
        self.sets.iter().find_map(|set| set.view().copy(id).transpose()).transpose()
    }

    /// The partition as a file that can be read whenever it is needed, this node's own if there is one.
    pub fn on_disk(&self, id: &PartitionId) -> Option<PartitionOnDisk> {
        self.copies.on_disk(id).or_else(|| self.sets.iter().find_map(|set| set.view().on_disk(id)))
    }

    /// Which data set there is a copy of; `None` if there is no copy, or the data set is not configured any more.
    pub fn dataset_of_copy(&self, id: &PartitionId) -> Option<DatasetId> {
        let copy = self.copies.get(id)?;
        let name = &copy.manifest().dataset;
        DatasetId::each(&self.sets).find(|(_, set)| set.name() == name).map(|(dataset, _)| dataset)
    }

    /// Every day of every data set, by id; see [`LocalData::all_days`]. `None` if none of them is on this host any
    /// more: what this node said last stands then, for as long as nobody who has the files says otherwise. Of one that
    /// is not here beside others that are, those that it has told of `before`.
    pub fn all_days(&self, before: Option<&[KnownPartition]>) -> Option<Vec<KnownPartition>> {
        if self.sets.iter().all(|data| data.is_absent()) {
            return self.is_newcomers.then(Vec::new);
        }
        let before = before.or_else(|| self.is_newcomers.then_some(&[]));
        let mut all = Vec::new();
        for (dataset, data) in DatasetId::each(&self.sets) {
            match data.is_absent() {
                true => all.extend(before?.iter().filter(|known| known.dataset == dataset).cloned()),
                false => all.extend(data.all_days().into_iter().map(|known| KnownPartition { dataset, ..known })),
            }
        }
        all.sort_by_key(|known| (known.id, known.dataset));
        Some(all)
    }

    /// CSV files behind the partitions.
    pub fn csv_files(&self, ids: &[PartitionId]) -> u64 {
        self.sets.iter().map(|data| data.csv_files(ids)).sum()
    }

    /// Where the rows come from; one word if that is the same for all.
    pub fn source(&self) -> String {
        let mut sources: Vec<String> = self.sets.iter().map(|data| data.source().to_string()).collect();
        sources.dedup();
        sources.join(", ")
    }

    /// What a person should know of where the rows come from; `None` if all is as usual.
    pub fn remark(&self) -> Option<String> {
        // Nobody expects files on a host that came later.
        if self.is_newcomers && self.sets.iter().all(|data| data.is_absent()) {
            return None;
        }
        let remarks: Vec<String> = self.sets.iter().filter_map(|data| data.remark()).collect();
        (!remarks.is_empty()).then(|| remarks.join("; "))
    }
}
