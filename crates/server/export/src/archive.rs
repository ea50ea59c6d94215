//! The files of a backup, in a directory or on S3.
//!
//! ```text
//! partitions/ID.parquet      a partition's file, unchanged
//! partitions/ID.json         its manifest, with the file's digest and a checksum of its own
//! snapshots/00000001.json    the tables and their partitions, with a checksum
//! lock                       empty; locked while a backup writes to a directory
//! ```
//!
//! Invariant: each file is durable before the file that refers to it is written, and is deleted after it.
//! Snapshots are never overwritten.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::ErrorKind;
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use overlay_core::PartitionId;
use overlay_host::files::{FileLock, sync_dir};
use overlay_storage::{Error, PartitionReplica, ReplicaManifest};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_128;

use crate::ExportError;
use crate::snapshot::{Omission, Snapshot};
use crate::store::{access_error, check_mounted, is_s3, is_same_disk, open_store, put, store_error};

/// The version of the snapshots that this build writes; see `docs/reference/disk_formats.md#changing-a-format`.
const FORMAT: u32 = 3;
/// With [`LOCK_PAUSE`], a backup waits a minute for another.
const LOCK_ATTEMPTS_MAX: u32 = 600;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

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

/// A backup location.
pub struct Archive {
    store: Box<dyn ObjectStore>,
    /// The directory or URL.
    location: String,
}

impl Archive {
    /// Opens a backup, and creates its directory if necessary. Fails if that should be on a disk that is not mounted.
    pub fn create(location: &str) -> Result<Archive, ExportError> {
        if location.contains("://") && !is_s3(location) {
            let error = ExportError::usage(format!("invalid backup location {location:?}"));
            return Err(error.hint("give a directory or s3://BUCKET/PREFIX"));
        }
        if !exists(location) {
            check_mounted(location)?;
            let directory = Path::new(location);
            let created = std::fs::create_dir_all(directory.join("snapshots")).and_then(|()| sync_dir(directory));
            created.map_err(|error| store_error(location, &error))?;
        }
        Archive::open(location)
    }

    /// Opens a location that [`Archive::create`] has prepared. The mount point of a missing disk is not one.
    pub fn reopen(location: &str) -> Result<Archive, ExportError> {
        if !exists(location) {
            let error = ExportError::new(format!("the backups in {location} are not there"));
            return Err(error.hint("connect and mount their disk, or save the schedule again to use a new one"));
        }
        Archive::open(location)
    }

    /// Opens an existing backup.
    pub fn open(location: &str) -> Result<Archive, ExportError> {
        if is_s3(location) || Path::new(location).is_dir() {
            Ok(Archive { store: open_store(location)?, location: location.to_owned() })
        } else {
            Err(no_backup(location))
        }
    }

    /// Returns the directory or URL.
    pub fn location(&self) -> &str {
        &self.location
    }

    /// Returns whether the backup is on the same file system as `path`.
    pub fn shares_disk_with(&self, path: &Path) -> bool {
        !is_s3(&self.location) && is_same_disk(Path::new(&self.location), path)
    }

    /// Waits until no other backup writes to the directory. Returns `None` where there are no locks, as on S3.
    pub async fn lock(&self) -> Result<Option<FileLock>, ExportError> {
        if is_s3(&self.location) {
            return Ok(None);
        }
        for _ in 0..LOCK_ATTEMPTS_MAX {
            let path = self.path("lock");
            let locked = tokio::task::spawn_blocking(move || FileLock::try_acquire(Path::new(&path))).await;
            match locked.map_err(ExportError::other)? {
                Ok(None) => tokio::time::sleep(LOCK_PAUSE).await,
                Err(error) if error.kind() == ErrorKind::Unsupported => return Ok(None),
                outcome => return outcome.map_err(|error| store_error(&self.location, &error)),
            }
        }
        Err(ExportError::new(format!("another backup is writing to {}", self.location)).hint("try again later"))
    }

    /// Returns the size of the files of all partitions.
    pub async fn partition_bytes(&self) -> Result<u64, ExportError> {
        Ok(self.list("partitions").await?.iter().map(|file| file.size).sum())
    }

    /// Returns the latest intact snapshot that has any rows, with its number.
    pub async fn latest_with_rows(&self) -> Result<Option<(u32, Snapshot)>, ExportError> {
        for number in self.snapshot_numbers().await?.into_iter().rev() {
            if let Some(snapshot) = self.read_unless_corrupt(number).await?
                && snapshot.rows() > 0
            {
                return Ok(Some((number, snapshot)));
            }
        }
        Ok(None)
    }

    /// Returns whether the file of any snapshot is damaged.
    pub async fn has_corrupt_snapshot(&self) -> Result<bool, ExportError> {
        for number in self.snapshot_numbers().await? {
            if self.read_unless_corrupt(number).await?.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn read_unless_corrupt(&self, number: u32) -> Result<Option<Snapshot>, ExportError> {
        match self.read_snapshot(Some(number)).await {
            Ok((_, snapshot)) => Ok(Some(snapshot)),
            Err(error) if error.is_corrupt => Ok(None),
            Err(error) => Err(error),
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

    /// Deletes all but the latest `count` snapshots, and then the partitions that no remaining one has.
    ///
    /// Snapshots that may lack recent writes are counted separately, and corrupt ones not at all. Back to the latest
    /// complete one, the last snapshot before each omission is kept too, because it may be the only one with those rows.
    ///
    /// The caller must hold the [lock](Self::lock), because the partitions of another backup are in no snapshot yet.
    ///
    /// # Errors
    /// Deletes nothing if a snapshot that may be needed is inaccessible.
    pub async fn prune(&self, count: NonZeroUsize) -> Result<Pruned, ExportError> {
        let mut numbers = Vec::new();
        let mut needed = BTreeSet::new();
        let mut kept_current = 0;
        let mut kept_stale = 0;
        let mut has_complete = false;
        // The omitted parts of tables in the oldest snapshot that is kept so far.
        let mut lacking = Vec::new();
        for number in self.snapshot_numbers().await?.into_iter().rev() {
            let has_enough = kept_current >= count.get();
            if has_enough && has_complete {
                numbers.push(number);
                continue;
            }
            let Some(snapshot) = self.read_unless_corrupt(number).await? else { continue };
            let is_stale = snapshot.omissions.iter().any(|omission| matches!(omission, Omission::General(_)));
            let is_surplus = has_enough || (is_stale && kept_stale >= count.get());
            if is_surplus && snapshot.has_omissions(&lacking) {
                numbers.push(number);
                continue;
            }
            if is_stale {
                kept_stale += 1;
            } else {
                kept_current += 1;
            }
            needed.extend(snapshot.partition_ids());
            has_complete |= snapshot.omissions.is_empty();
            lacking = snapshot.omissions;
            lacking.retain(|omission| matches!(omission, Omission::Table { .. }));
        }
        for number in &numbers {
            self.delete(&snapshot_name(*number)).await?;
        }
        if !is_s3(&self.location) {
            let path = self.path("snapshots");
            let synced = tokio::task::spawn_blocking(move || sync_dir(Path::new(&path))).await;
            synced.map_err(ExportError::other)?.map_err(|error| access_error("sync", &self.location, &error))?;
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

    /// Reads a partition, and returns whether it is intact. [`Archive::has_partition`] no longer finds a corrupt one.
    pub async fn verify_partition(&self, id: PartitionId) -> Result<bool, ExportError> {
        let Err(error) = self.read_partition(id).await else { return Ok(true) };
        if error.is_corrupt && self.has_partition(id).await {
            self.delete(&manifest_name(id)).await?;
        }
        Ok(false)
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
        put(&*self.store, &self.location, name, content, mode).await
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
        let error = ExportError::new(format!("the backup is corrupt: {}: {cause}", self.path(name)));
        ExportError { is_corrupt: true, ..error }.hint(
            "replace the file from another copy, run `overlay backup --verify` on the original cluster, or restore an \
             earlier --snapshot",
        )
    }
}

fn exists(location: &str) -> bool {
    is_s3(location) || Path::new(location).join("snapshots").is_dir()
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
    use super::*;

    /// Each character stands for a snapshot: complete (`.`), corrupt (`!`), stale (`?`), or without the table of that name.
    #[tokio::test]
    async fn pruning_keeps_the_last_snapshot_before_each_omission() {
        for (history, expected) in [
            ("....", vec![3, 4]),
            ("a..aaabbb", vec![3, 6, 8, 9]),
            ("...???", vec![2, 3, 5, 6]),
            ("!.!.", vec![2, 3, 4]),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let archive = Archive::create(&directory.path().to_string_lossy()).unwrap();
            for kind in history.chars() {
                let omissions = match kind {
                    '.' | '!' => Vec::new(),
                    '?' => vec![Omission::General(String::new())],
                    table => vec![Omission::Table { table: table.to_string(), description: String::new() }],
                };
                let number = archive.write_snapshot(&Snapshot { omissions, ..Snapshot::default() }).await.unwrap();
                if kind == '!' {
                    std::fs::write(archive.path(&snapshot_name(number)), "").unwrap();
                }
            }
            archive.prune(NonZeroUsize::new(2).unwrap()).await.unwrap();
            assert_eq!(Vec::from_iter(archive.snapshot_numbers().await.unwrap()), expected, "{history}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_second_writer_gives_up() {
        let directory = tempfile::tempdir().unwrap();
        let archive = Archive::create(&directory.path().to_string_lossy()).unwrap();
        let _lock = archive.lock().await.unwrap();
        assert!(archive.lock().await.is_err());
    }
}
