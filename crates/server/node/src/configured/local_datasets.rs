//! The data that a node can load from its own host: the configured datasets and its own replicas.

use std::path::PathBuf;
use std::sync::Arc;

use overlay_cluster::routing::inventory::{KnownPartition, TableId};
use overlay_config::{Config, DatasetConfig};
use overlay_core::{DateRange, PartitionId};
use overlay_engine::storage::disk_partition::PartitionOnDisk;
use overlay_storage::{Error, PartitionReplica, ReplicaStore};

use super::local_partitions::LocalDataset;
use crate::partitions::{PartitionFiles, read_replica};

/// The partitions of all datasets that are available on this host, for one date range.
pub struct HostData {
    datasets: Vec<Arc<LocalDataset>>,
    replicas: Arc<ReplicaStore>,
    /// Whether this node is expected to work without dataset files, because it joined at run time or no dataset has
    /// any.
    files_are_optional: bool,
}

impl HostData {
    /// Finds the partitions in `range`.
    ///
    /// A dataset that is missing from this host is normally an error. It is merely marked as absent if the node has
    /// served data before, has replicas, or needs no files.
    ///
    /// # Errors
    /// Returns the root directory and the error of a dataset that cannot be used.
    pub fn open(
        config: &Config,
        range: DateRange,
        replicas: ReplicaStore,
        has_served_before: bool,
    ) -> Result<HostData, (PathBuf, Error)> {
        let files_are_optional =
            config.joined.is_some() || !config.datasets.iter().any(|dataset| config.has_files(dataset));
        let may_be_absent = has_served_before || !replicas.ids().is_empty() || files_are_optional;
        let open = |dataset: &DatasetConfig| match LocalDataset::open(dataset, range) {
            Err(error) if may_be_absent && error.is_not_found() => Ok(Arc::new(LocalDataset::absent(dataset, range))),
            result => result.map(Arc::new).map_err(|error| (dataset.root.clone(), error)),
        };
        Ok(HostData {
            datasets: config.datasets.iter().map(open).collect::<Result<_, _>>()?,
            replicas: Arc::new(replicas),
            files_are_optional,
        })
    }

    /// Returns the datasets in configuration order.
    pub fn datasets(&self) -> &[Arc<LocalDataset>] {
        &self.datasets
    }

    /// Returns this node's own replicas of all datasets.
    pub fn replicas(&self) -> &Arc<ReplicaStore> {
        &self.replicas
    }

    /// Reads a partition's file from this node's replicas or else from the datasets. Returns `None` if it is not on
    /// this host.
    pub fn read_replica(&self, id: &PartitionId) -> Result<Option<PartitionReplica>, Error> {
        match read_replica(&self.replicas, id) {
            Ok(Some(replica)) => Ok(Some(replica)),
            // A corrupt replica is quarantined when it is next loaded.
            Ok(None) | Err(_) => self.read_from_datasets(id),
        }
    }

    /// Reads a partition's file from the datasets only.
    pub fn read_from_datasets(&self, id: &PartitionId) -> Result<Option<PartitionReplica>, Error> {
        self.datasets.iter().find_map(|data| data.snapshot().read_replica(id).transpose()).transpose()
    }

    /// Returns the partition as a file that scans can read on demand, preferring this node's own replica.
    pub fn on_disk(&self, id: &PartitionId) -> Option<PartitionOnDisk> {
        self.replicas.on_disk(id).or_else(|| self.datasets.iter().find_map(|data| data.snapshot().on_disk(id)))
    }

    /// Returns the table of a replica; `None` if there is no such replica or its dataset is no longer configured.
    pub fn table_of_replica(&self, id: &PartitionId) -> Option<TableId> {
        let replica = self.replicas.get(id)?;
        let name = &replica.manifest().dataset;
        TableId::enumerate(&self.datasets).find(|(_, data)| data.name() == name).map(|(table_id, _)| table_id)
    }

    /// Returns all partitions of all datasets, ordered by id; see [`LocalDataset::all_partitions`]. `previous` is the
    /// list that this node last reported.
    ///
    /// Returns `None` if all datasets have disappeared from this host. The previous list then remains valid until a
    /// node that has the files reports a different one. If only some datasets are absent, their partitions are copied
    /// from `previous`.
    pub fn all_partitions(&self, previous: Option<&[KnownPartition]>) -> Option<Vec<KnownPartition>> {
        if self.datasets.iter().all(|data| data.is_absent()) {
            return self.files_are_optional.then(Vec::new);
        }
        let previous = previous.or_else(|| self.files_are_optional.then_some(&[]));
        let mut partitions = Vec::new();
        for (table_id, data) in TableId::enumerate(&self.datasets) {
            match data.is_absent() {
                true => partitions.extend(previous?.iter().filter(|partition| partition.table_id == table_id).cloned()),
                false => partitions.extend(
                    data.all_partitions().into_iter().map(|partition| KnownPartition { table_id, ..partition }),
                ),
            }
        }
        partitions.sort_by_key(|partition| (partition.id, partition.table_id));
        Some(partitions)
    }

    /// Returns the number of CSV files from which these partitions are built.
    pub fn csv_file_count(&self, ids: &[PartitionId]) -> u64 {
        self.datasets.iter().map(|data| data.csv_file_count(ids)).sum()
    }

    /// Describes the sources of the rows, listing a source once if all datasets share it.
    pub fn describe_sources(&self) -> String {
        let mut sources: Vec<String> = self.datasets.iter().map(|data| data.source().to_string()).collect();
        sources.dedup();
        sources.join(", ")
    }

    /// Returns a note for the operator if any data source is unusual.
    pub fn source_warning(&self) -> Option<String> {
        // A node that joined later is not expected to have files.
        if self.files_are_optional && self.datasets.iter().all(|data| data.is_absent()) {
            return None;
        }
        let warnings: Vec<String> = self.datasets.iter().filter_map(|data| data.source_warning()).collect();
        (!warnings.is_empty()).then(|| warnings.join("; "))
    }
}
