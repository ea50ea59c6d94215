//! The files of a backup, in a directory or on S3.
//!
//! ```text
//! partitions/ID.parquet      a partition's file, unchanged
//! partitions/ID.json         its manifest, with the file's digest and a checksum of its own
//! snapshots/00000001.json    the tables and their partitions, with a checksum
//! ```
//!
//! Invariant: each file is durable before the file that refers to it is written, and is deleted after it.
//! Snapshots are never overwritten.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::num::NonZeroUsize;
use std::path::Path;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use overlay_cluster::tables::objects::Object;
use overlay_cluster::tables::{Retention, Stamp, TableEntry, TablePartition};
use overlay_cluster::tokens::AccessToken;
use overlay_core::network::Network;
use overlay_core::{PartitionId, TableSchema, Team, supporting};
use overlay_host::files::{WritableFile, sync_dir};
use overlay_storage::{Error, PartitionReplica, ReplicaManifest};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_128;

use crate::ExportError;
use crate::store::{access_error, open_store};

/// The version of the snapshots that this build writes; see `docs/reference/disk_formats.md#changing-a-format`.
const FORMAT: u32 = 2;

/// The current version of every table in one state of the catalog.
#[derive(Default, Serialize, Deserialize)]
pub struct Snapshot {
    pub tables: Vec<Table>,
    pub omissions: Vec<Omission>,
    /// The access tokens, which have only the hashes of their secrets. `None` unless an administrator made the backup.
    #[serde(default)]
    pub tokens: Option<Vec<AccessToken>>,
}

/// Data that a snapshot could not include. `Display` describes it.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub enum Omission {
    /// All or a part of one table.
    Table { table: String, description: String },
    /// Data that may belong to any table.
    General(String),
}

impl Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Omission::Table { description, .. } | Omission::General(description)) = self;
        f.write_str(description)
    }
}

/// One version of a table, with the settings of its [`TableEntry`].
#[derive(Serialize, Deserialize)]
pub struct Table {
    pub name: String,
    pub schema: TableSchema,
    pub tags: BTreeSet<String>,
    #[serde(rename = "retention_hours")]
    pub retention: Option<Retention>,
    pub sources: BTreeSet<u64>,
    /// The latest change of the table and the number of its version.
    pub last_change: (Stamp, u32),
    /// Sorted by id.
    pub partitions: Vec<Partition>,
}

/// The part of a [`TablePartition`] that a restore needs.
#[derive(Serialize, Deserialize)]
pub struct Partition {
    pub id: PartitionId,
    pub rows: u64,
    pub csv_bytes: u64,
    /// The time of the newest row.
    pub newest_unix_s: Option<i64>,
    pub team: Option<Team>,
}

#[derive(Serialize, Deserialize)]
struct SnapshotFile {
    format: u32,
    /// Covers the text of `snapshot`.
    checksum: String,
    snapshot: Box<RawValue>,
}

/// The part of a [`SnapshotFile`] that every format has.
#[derive(Deserialize)]
struct SnapshotHeader {
    format: u32,
}

/// What [`Archive::prune`] has deleted.
#[derive(Default)]
pub struct Pruned {
    pub snapshots: usize,
    /// The size of the partitions' files.
    pub bytes: u64,
}

impl Snapshot {
    /// Reduces the snapshot to the table `name`, which becomes `new_name`, its table of sites, and the supporting tables
    /// of its network, which become those of `new_network`. Fails if it has no such table.
    pub fn select(&mut self, name: &str, new_name: &str, new_network: &str) -> Result<(), ExportError> {
        let Some(selected) = self.tables.iter().find(|table| table.name == name) else {
            let names = Vec::from_iter(self.tables.iter().map(|table| table.name.as_str())).join(", ");
            let error = ExportError::usage(format!("the snapshot has no table {name:?}; its tables are: {names}"));
            return Err(error.hint("an earlier --snapshot may have it"));
        };
        let network = self.network_name(name);
        let mut new_names = BTreeMap::new();
        for kind in supporting::KINDS {
            let old = kind.table_name(&network);
            if self.tables.iter().all(|table| table.name != old || table.is_supporting()) {
                new_names.insert(old, kind.table_name(new_network));
            }
        }
        new_names.extend(selected.schema.sites_table().map(|sites| (sites.to_owned(), sites.to_owned())));
        new_names.insert(name.to_owned(), new_name.to_owned());

        self.tables.retain(|table| new_names.contains_key(&table.name));
        for table in &mut self.tables {
            let renamed = &new_names[&table.name];
            if table.is_supporting() && table.name != *renamed {
                // No table of another network is a later version of this one.
                table.last_change.1 = 0;
            }
            table.name.clone_from(renamed);
        }
        self.omissions.retain_mut(|omission| {
            let Omission::Table { table, .. } = omission else { return true };
            let Some(renamed) = new_names.get(table) else { return false };
            table.clone_from(renamed);
            true
        });
        Ok(())
    }

    /// Returns the name under which `table` has its supporting tables.
    pub fn network_name(&self, table: &str) -> String {
        let mut networks = self.tables.iter().filter_map(Table::object::<Network>);
        networks.find(|network| network.contains(table)).map_or_else(|| table.to_owned(), |network| network.name)
    }

    /// Returns the names of the other tables that may make a site of the table `name` private.
    pub fn status_tables(&self, name: &str) -> Vec<String> {
        let mut names = vec![supporting::SITE_EDITS.table_name(&self.network_name(name))];
        let table = self.tables.iter().find(|table| table.name == name);
        names.extend(table.and_then(|table| table.schema.sites_table()).map(str::to_owned));
        names
    }

    /// Returns whether the snapshot lacks all or a part of the table `name`.
    pub fn omits(&self, name: &str) -> bool {
        self.omissions.iter().any(|omission| matches!(omission, Omission::Table { table, .. } if table == name))
    }

    /// Returns the partitions of all tables.
    pub fn partition_ids(&self) -> BTreeSet<PartitionId> {
        self.tables.iter().flat_map(|table| &table.partitions).map(|partition| partition.id).collect()
    }
}

impl Table {
    /// Returns the object that this entry stores, if it is of the kind `T`.
    pub fn object<T: Object>(&self) -> Option<T> {
        self.name.strip_prefix(T::PREFIX)?;
        T::deserialize(self.schema.view.as_ref()?.document.as_ref()?).ok()
    }

    /// Returns whether this has the flags, calibrations or site edits of a network.
    pub fn is_supporting(&self) -> bool {
        supporting::is_supporting(&self.name, &self.schema)
    }

    /// Describes the current version of a table. Returns `None` if it was removed.
    pub fn new(name: &str, entry: &TableEntry) -> Option<Table> {
        let version = entry.current()?;
        let partition = |partition: &TablePartition| Partition {
            id: partition.metadata.id,
            rows: partition.rows(),
            csv_bytes: partition.metadata.csv_bytes,
            newest_unix_s: partition.newest_unix_s(&version.schema),
            team: partition.team.clone(),
        };
        Some(Table {
            name: name.to_owned(),
            schema: version.schema.clone(),
            tags: entry.tags.clone(),
            retention: entry.retention,
            sources: entry.source_digests(),
            last_change: (entry.stamp.clone(), version.number),
            partitions: version.partitions.iter().map(partition).collect(),
        })
    }

    /// Returns the number of rows.
    pub fn rows(&self) -> u64 {
        self.partitions.iter().map(|partition| partition.rows).fold(0, u64::saturating_add)
    }
}

/// A backup location.
pub struct Archive {
    store: Box<dyn ObjectStore>,
    /// The directory or URL.
    location: String,
}

impl Archive {
    /// Opens a backup, and creates its directory if necessary.
    pub fn create(location: &str) -> Result<Archive, ExportError> {
        if location.contains("://") && !is_s3(location) {
            let error = ExportError::usage(format!("invalid backup location {location:?}"));
            return Err(error.hint("give a directory or s3://BUCKET/PREFIX"));
        }
        Ok(Archive { store: open_store(location)?, location: location.to_owned() })
    }

    /// Opens an existing backup.
    pub fn open(location: &str) -> Result<Archive, ExportError> {
        if is_s3(location) || Path::new(location).is_dir() {
            Archive::create(location)
        } else {
            Err(no_backup(location))
        }
    }

    /// Returns the numbers of the snapshots.
    pub async fn snapshot_numbers(&self) -> Result<BTreeSet<u32>, ExportError> {
        let files = self.list("snapshots").await?;
        Ok(files.iter().filter_map(|file| file.location.filename()?.strip_suffix(".json")?.parse().ok()).collect())
    }

    /// Adds a snapshot whose partitions have all been written, and returns its number.
    pub async fn write_snapshot(&self, snapshot: &Snapshot) -> Result<u32, ExportError> {
        let snapshot = serde_json::value::to_raw_value(snapshot).map_err(ExportError::other)?;
        let file = SnapshotFile { format: FORMAT, checksum: checksum(&snapshot), snapshot };
        let number = self.snapshot_numbers().await?.last().map_or(1, |last| last.saturating_add(1));
        self.write(&snapshot_name(number), serde_json::to_vec(&file).map_err(ExportError::other)?, PutMode::Create)
            .await?;
        Ok(number)
    }

    /// Deletes all but the latest `count` snapshots, and then the partitions that none of those has. Older snapshots are
    /// kept back to the latest without omissions, which may be the only one that has some table.
    ///
    /// No other backup may be writing to the location: its partitions are in no snapshot yet.
    ///
    /// # Errors
    /// Deletes nothing if a snapshot that is kept cannot be read.
    pub async fn prune(&self, count: NonZeroUsize) -> Result<Pruned, ExportError> {
        let mut numbers = Vec::from_iter(self.snapshot_numbers().await?);
        let mut needed = BTreeSet::new();
        let mut kept = 0;
        let mut has_complete = false;
        while let Some(number) = numbers.pop_if(|_| kept < count.get() || !has_complete) {
            let (_, snapshot) = self.read_snapshot(Some(number)).await?;
            needed.extend(snapshot.partition_ids());
            has_complete |= snapshot.omissions.is_empty();
            kept += 1;
        }
        for number in &numbers {
            self.delete(&snapshot_name(*number)).await?;
        }
        if !is_s3(&self.location) {
            let path = self.path("snapshots");
            sync_dir(Path::new(&path)).map_err(|error| access_error("sync", &path, &error))?;
        }
        let mut pruned = Pruned { snapshots: numbers.len(), bytes: 0 };
        for file in self.list("partitions").await? {
            let id = file.location.filename().and_then(|name| name.split_once('.')?.0.parse::<PartitionId>().ok());
            if id.is_some_and(|id| !needed.contains(&id)) {
                self.delete(file.location.as_ref()).await?;
                pruned.bytes += file.size;
            }
        }
        Ok(pruned)
    }

    /// Reads and verifies a snapshot, by default the latest, and returns it with its number.
    pub async fn read_snapshot(&self, number: Option<u32>) -> Result<(u32, Snapshot), ExportError> {
        let numbers = self.snapshot_numbers().await?;
        let latest = *numbers.last().ok_or_else(|| no_backup(&self.location))?;
        let number = number.unwrap_or(latest);
        if !numbers.contains(&number) {
            let message = format!("{} has no snapshot {number}; the latest is {latest}", self.location);
            return Err(ExportError::usage(message));
        }
        let name = snapshot_name(number);
        let malformed = |error: serde_json::Error| self.corrupt(&name, error);
        let content = self.read(&name).await?;
        let header: SnapshotHeader = serde_json::from_slice(&content).map_err(malformed)?;
        if !(1..=FORMAT).contains(&header.format) {
            return Err(self.unsupported(&name, &format!("backup format {}", header.format)));
        }
        let file: SnapshotFile = serde_json::from_slice(&content).map_err(malformed)?;
        if file.checksum != checksum(&file.snapshot) {
            return Err(self.corrupt(&name, "its checksum does not match"));
        }
        // The checksum rules out damage. Builds before 0.2.0 wrote other fields under the same number.
        match serde_json::from_str::<Snapshot>(file.snapshot.get()) {
            Ok(snapshot) => Ok((number, snapshot)),
            Err(error) => Err(self.unsupported(&name, &format!("a format from before release 0.2.0 ({error})"))),
        }
    }

    /// Fails if the location is inaccessible, or if its latest snapshot has an unsupported format. The partitions of
    /// such a backup could be mistaken for damaged ones, and be replaced or pruned.
    pub async fn check_format(&self) -> Result<(), ExportError> {
        let Some(latest) = self.snapshot_numbers().await?.pop_last() else { return Ok(()) };
        match self.read_snapshot(Some(latest)).await {
            Err(error) if error.is_unsupported => Err(error),
            // A corrupt snapshot must not prevent the next backup.
            _ => Ok(()),
        }
    }

    /// Returns whether a partition has a valid manifest and a file of the right size. The file is not read.
    pub async fn has_partition(&self, id: PartitionId) -> bool {
        let Ok(manifest) = self.read_manifest(id).await else { return false };
        self.store.head(&file_name(id).into()).await.is_ok_and(|file| file.size == manifest.entry().file_bytes)
    }

    /// Writes a partition, replacing any damaged copy.
    pub async fn write_partition(&self, replica: PartitionReplica) -> Result<(), ExportError> {
        let id = replica.id();
        let manifest = replica.header().to_bytes();
        self.write(&file_name(id), replica.into_file(), PutMode::Overwrite).await?;
        self.write(&manifest_name(id), manifest, PutMode::Overwrite).await
    }

    /// Reads and verifies a partition.
    pub async fn read_partition(&self, id: PartitionId) -> Result<PartitionReplica, ExportError> {
        let manifest = self.read_manifest(id).await?;
        let name = file_name(id);
        manifest.with_file(self.read(&name).await?.into()).map_err(|error| self.corrupt(&name, cause(error)))
    }

    async fn read_manifest(&self, id: PartitionId) -> Result<ReplicaManifest, ExportError> {
        let name = manifest_name(id);
        match ReplicaManifest::read(&self.read(&name).await?) {
            Ok(manifest) if manifest.entry().id == id => Ok(manifest),
            Ok(manifest) => Err(self.corrupt(&name, format!("it describes partition {}", manifest.entry().id))),
            Err(error) => Err(self.corrupt(&name, cause(error))),
        }
    }

    async fn list(&self, directory: &str) -> Result<Vec<ObjectMeta>, ExportError> {
        let files = self.store.list(Some(&directory.into())).try_collect().await;
        files.map_err(|error| access_error("list", &self.location, &error))
    }

    async fn delete(&self, name: &str) -> Result<(), ExportError> {
        self.store.delete(&name.into()).await.map_err(|error| access_error("delete", &self.path(name), &error))
    }

    async fn read(&self, name: &str) -> Result<Bytes, ExportError> {
        let content = async { self.store.get(&name.into()).await?.bytes().await };
        content.await.map_err(|error| match error {
            object_store::Error::NotFound { .. } => self.corrupt(name, "it is missing"),
            error => access_error("read", &self.path(name), &error),
        })
    }

    async fn write(&self, name: &str, content: Vec<u8>, mode: PutMode) -> Result<(), ExportError> {
        let path = self.path(name);
        let stored = self.store.put_opts(&name.into(), content.into(), mode.into()).await;
        stored.map_err(|error| access_error("write", &path, &error))?;
        if is_s3(&self.location) {
            return Ok(());
        }
        // The local store syncs neither the file nor the two directories above it.
        let sync = |path: &Path| {
            WritableFile::open(path)?.sync()?;
            path.ancestors().skip(1).take(2).try_for_each(sync_dir)
        };
        sync(Path::new(&path)).map_err(|error| access_error("sync", &path, &error))
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.location.trim_end_matches('/'))
    }

    fn unsupported(&self, name: &str, found: &str) -> ExportError {
        let path = self.path(name);
        let message = format!("{path} has {found}, but this program reads formats 1 (release 0.2.0) to {FORMAT}");
        let error = ExportError { is_unsupported: true, ..ExportError::new(message) };
        error.hint("restore it with the release that wrote it, and write new backups to another location")
    }

    fn corrupt(&self, name: &str, cause: impl Display) -> ExportError {
        ExportError::new(format!("the backup is corrupt: {}: {cause}", self.path(name))).hint(
            "replace the file from another copy, run `overlay backup --verify` on the original cluster, or restore an \
             earlier --snapshot",
        )
    }
}

fn is_s3(location: &str) -> bool {
    location.starts_with("s3://")
}

fn snapshot_name(number: u32) -> String {
    format!("snapshots/{number:08}.json")
}

fn manifest_name(id: PartitionId) -> String {
    format!("partitions/{id}.json")
}

fn file_name(id: PartitionId) -> String {
    format!("partitions/{id}.parquet")
}

fn checksum(snapshot: &RawValue) -> String {
    format!("{:032x}", xxh3_128(snapshot.get().as_bytes()))
}

/// Describes an error without its path, which is not that of the file in the backup.
fn cause(error: Error) -> String {
    match error {
        Error::BadManifest { reason, .. } | Error::CorruptPartition { reason, .. } => reason,
        error => error.to_string(),
    }
}

fn no_backup(location: &str) -> ExportError {
    ExportError::usage(format!("{location} has no snapshots"))
        .hint("give the directory or s3:// URL to which `overlay backup` wrote")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selected_table_keeps_only_the_omissions_that_may_concern_it() {
        let column = json!({ "name": "id", "type": "Int64", "nullable": false, "role": "field" });
        let schema = json!({ "columns": [column], "series_key": [0], "has_unique_key": true });
        let table = json!({ "name": "t", "schema": schema, "tags": [], "sources": [], "partitions": [],
            "last_change": [{ "counter": 1, "writer": "A" }, 1] });
        let omissions = json!([
            { "table": "t", "description": "table t" },
            { "table": "t: u", "description": "a part of table t: u" },
            "any recent writes",
        ]);
        let text = json!({ "tables": [table], "omissions": omissions }).to_string();
        let mut snapshot: Snapshot = serde_json::from_str(&text).unwrap();
        snapshot.select("t", "copy", "copy").unwrap();
        let kept = Vec::from_iter(snapshot.omissions.iter().map(Omission::to_string));
        assert_eq!(kept, ["table t", "any recent writes"]);
    }
}
