//! A committed cache, opened to load partitions from it. Whether it is up to date is asked of its manifest.

use std::fs;
use std::path::{Path, PathBuf};

use overlay_core::plural::plural;

use crate::error::Error;
use crate::manifest::{Manifest, PartitionEntry, other_layout_version, path_in};
use crate::parquet_file::decode;
use crate::partition::Partition;
use crate::partition_file::PartitionFile;
use crate::schema::LAYOUT_VERSION;

/// The Parquet cache of a data set, as it was committed last.
#[derive(Debug, Clone)]
pub struct Cache {
    folder: PathBuf,
    manifest: Manifest,
}

impl Cache {
    /// Reads the manifest and nothing else. [`Error::NoCache`] if nothing was committed in this folder;
    /// [`Error::OtherLayout`] if another version of this program made it.
    pub fn open(folder: impl Into<PathBuf>) -> Result<Cache, Error> {
        let folder = folder.into();
        let manifest = Manifest::read(&folder)?;
        if manifest.layout_version != LAYOUT_VERSION {
            return Err(other_layout_version(path_in(&folder), manifest.layout_version));
        }
        Ok(Cache { folder, manifest })
    }

    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Reads a partition's file and checks that its bytes are those that were committed; nothing is decoded.
    /// [`Error::CorruptPartition`] names what differs.
    pub fn verify(&self, entry: &PartitionEntry) -> Result<(), Error> {
        self.read(entry).map(drop)
    }

    /// The file's bytes, of the length and digest in the manifest.
    pub(crate) fn read(&self, entry: &PartitionEntry) -> Result<Vec<u8>, Error> {
        let path = self.folder.join(&entry.file);
        let bytes = fs::metadata(&path).map_err(Error::io("open", &path))?.len();
        check_length(entry, &path, bytes)?;
        let file = fs::read(&path).map_err(Error::io("read", &path))?;
        check_file(entry, &path, &file)?;
        Ok(file)
    }

    /// Loads a partition. The file's length and digest are checked before a byte of it is decoded, its rows and
    /// columns after; [`Error::CorruptPartition`] names what differs.
    pub fn load(&self, entry: &PartitionEntry) -> Result<Partition, Error> {
        let file = self.read(entry)?;
        let corrupt = |reason: String| Error::CorruptPartition { path: self.folder.join(&entry.file), reason };
        let batch = decode(file).map_err(corrupt)?;
        if batch.num_rows() as u64 != entry.rows {
            return Err(corrupt(format!(
                "it has {}, the manifest says {}",
                plural(batch.num_rows(), "row"),
                entry.rows
            )));
        }
        Ok(Partition {
            id: entry.id,
            batch,
            zone_rows: self.manifest.zone_rows,
            csv_bytes: entry.csv_bytes,
            stats: entry.stats.clone(),
        })
    }

    /// Opens a partition to read it in pieces. Its file is read whole once and compared with the manifest, like
    /// [`Cache::load`] does; nothing is decoded but its footer.
    pub fn open_partition(&self, entry: &PartitionEntry) -> Result<PartitionFile, Error> {
        let file = self.read(entry)?;
        PartitionFile::new(self.folder.join(&entry.file), file, entry.rows, self.manifest.zone_rows)
    }
}

fn check_length(entry: &PartitionEntry, path: &Path, bytes: u64) -> Result<(), Error> {
    if bytes == entry.file_bytes {
        return Ok(());
    }
    let reason = format!("it has {bytes} bytes, the manifest says {}", entry.file_bytes);
    Err(Error::CorruptPartition { path: path.to_owned(), reason })
}

/// Whether this is the file that the manifest means; [`Error::CorruptPartition`] says what differs.
pub(crate) fn check_file(entry: &PartitionEntry, path: &Path, file: &[u8]) -> Result<(), Error> {
    check_length(entry, path, file.len() as u64)?;
    if blake3::hash(file).to_hex().as_str() == entry.file_digest {
        return Ok(());
    }
    let reason = "its digest is not the one in the manifest".to_owned();
    Err(Error::CorruptPartition { path: path.to_owned(), reason })
}
