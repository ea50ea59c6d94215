//! A node's data: finding, loading and replicating partitions, and serving table writes.
//!
//! - `source` determines whether rows come from a Parquet cache or from CSV files.
//! - `local_partitions` lists one dataset's partitions on this host, and `local_datasets` those of all datasets.
//! - `read_partitions` loads partitions into memory.
//! - `placement_follower` loads and drops partitions as the placement changes.
//! - `reload` switches to a dataset that was ingested again.
//! - `replicas` copies partitions between nodes.
//! - `uploads` and `writes` handle clients' uploads and table changes, and `merging` plans the partitions.
//! - `statements` executes SQL that writes, and `row_changes` removes and adds its rows.
//! - `objects` changes alerts and publications.
//! - `live` commits small writes to a replicated log.
//! - `retention` drops rows that have expired.
//! - `undo` reverts a change, and `history` drops the changes that are too old to be kept.
//! - `compaction` merges small partitions, and cuts large time ranges by series.
//! - `resolution` merges the sides of a network split.
//! - `permissions` confines the writes and downloads of access tokens.
//! - `garbage` deletes the files that no table needs.
//! - `importer` imports the files that arrive over HTTP and Flight SQL, and `lines` writes line protocol.

pub(crate) mod compaction;
pub(crate) mod garbage;
pub(crate) mod history;
pub mod importer;
pub(crate) mod lines;
pub mod live;
pub(crate) mod local_datasets;
pub(crate) mod local_partitions;
mod merging;
mod objects;
mod permissions;
pub(crate) mod placement_follower;
pub(crate) mod read_partitions;
pub(crate) mod reload;
pub(crate) mod replicas;
pub(crate) mod resolution;
pub(crate) mod retention;
mod row_changes;
pub(crate) mod source;
pub(crate) mod statements;
mod undo;
pub(crate) mod uploads;
pub mod writes;

use overlay_engine::storage::store::Store;
use overlay_membership::ServedPartitions;

/// Lists the partitions in `store` for an announcement.
fn served_partitions(store: &Store) -> ServedPartitions {
    ServedPartitions { all: store.ids(), on_disk: store.ids_on_disk() }
}
