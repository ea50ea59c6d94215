//! Copies of partitions: each in a folder of its own, which is a cache of one day. So each stands and falls alone, and
//! is written, committed, checked and read like any other cache.
//!
//! ```text
//! COPIES/PARTITION/            _manifest.json, the Parquet file
//!        PARTITION.damaged/    a copy that is not what it was when it was written
//!        PARTITION.removed/    a copy that was given up, for as long as it takes to remove it
//! ```
//!
//! A copy is made from a cache, from the CSV files, or from another host's copy; its file has the same bytes in each
//! case, as long as both were encoded by one release. Invariant: a copy that is listed was committed, and what is read
//! of it is what was committed, or an error.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::RecordBatch;
use overlay_core::{Date, PartitionId};
use parking_lot::RwLock;

use crate::batch_stats::batch_stats;
use crate::cache::{Cache, check_file};
use crate::cache_writer::{CacheWriter, create_folder, encoded, partition_file_name, sync_folder};
use crate::dataset::Dataset;
use crate::disk::{Disk, FileChange};
use crate::error::Error;
use crate::manifest::{Manifest, PartitionEntry};
use crate::parquet_file::{decode, encode};
use crate::partition::parse_date;
use crate::schema::{LAYOUT_VERSION, Layout};

/// What the name of a damaged copy ends with.
const DAMAGED: &str = ".damaged";
/// What the name of one ends with that was given up. Removed file by file under its own name, it would look whole
/// after a kill.
const REMOVED: &str = ".removed";

/// What copies of data sets are called that were added to a running overlay: two of them may have a day in common, and
/// then one copy serves both. No data set of a configuration can have this name.
pub const ADDED: &str = "@added";

/// A partition on its way from one host or folder to another, in memory: its file, and the manifest that goes with it.
#[derive(Debug, Clone, PartialEq)]
pub struct PartitionCopy {
    manifest: Manifest,
    file: Vec<u8>,
}

impl PartitionCopy {
    /// Of a partition of a cache, whose file is checked.
    pub fn of_cache(cache: &Cache, entry: &PartitionEntry) -> Result<PartitionCopy, Error> {
        let (file, of) = (cache.read(entry)?, cache.manifest());
        Ok(PartitionCopy::new(&of.dataset, Layout { zone_rows: of.zone_rows }, entry.clone(), file))
    }

    /// Of a day that is read from its CSV files.
    pub fn of_csv(dataset: &Dataset, date: Date) -> Result<PartitionCopy, Error> {
        let layout = Layout::default();
        let parsed = parse_date(dataset, date, layout)?;
        let (entry, file) = encoded(&parsed.partition, parsed.sources)?;
        Ok(PartitionCopy::new(&dataset.name, layout, entry, file))
    }

    fn new(dataset: &str, layout: Layout, entry: PartitionEntry, file: Vec<u8>) -> PartitionCopy {
        let mut manifest = Manifest::new(dataset, layout);
        // Rejected rows stay with the data set.
        manifest.partitions = vec![PartitionEntry { rejects: None, ..entry }];
        PartitionCopy { manifest, file }
    }

    /// What it is of.
    pub fn id(&self) -> PartitionId {
        self.manifest.partitions[0].id
    }

    /// Returns the partition's size, digest and statistics.
    pub fn entry(&self) -> &PartitionEntry {
        &self.manifest.partitions[0]
    }

    /// Encodes `batch`, sorted by row key, as a partition with this one's date and layout. It has no source files, so
    /// its id is a digest of its Parquet file.
    pub(crate) fn with_rows(&self, batch: RecordBatch, csv_bytes: u64) -> Result<PartitionCopy, Error> {
        let (date, zone_rows) = (self.id().date, self.manifest.zone_rows);
        let file = encode(&batch, zone_rows).map_err(|source| Error::Encode { date, source })?;
        let file_hash = blake3::hash(&file);
        let mut digest = [0; 16];
        let mut hasher = blake3::Hasher::new();
        hasher.update(file_hash.as_bytes()).update(&(zone_rows as u64).to_le_bytes()).finalize_xof().fill(&mut digest);
        let (id, file_digest) = (PartitionId { date, digest: u128::from_be_bytes(digest) }, file_hash.to_hex());
        let stats = batch_stats(&batch);
        let entry = PartitionEntry {
            id,
            file: partition_file_name(id, &file_digest),
            file_bytes: file.len() as u64,
            file_digest: file_digest.to_string(),
            rows: stats.rows,
            csv_bytes,
            sources: Vec::new(),
            rejects: None,
            stats,
        };
        Ok(PartitionCopy::new(ADDED, Layout { zone_rows }, entry, file))
    }

    /// Its rows.
    pub fn rows(&self) -> Result<RecordBatch, Error> {
        let corrupt =
            |reason| Error::CorruptPartition { path: PathBuf::from(&self.manifest.partitions[0].file), reason };
        decode(self.file.clone()).map_err(corrupt)
    }

    /// The same with statistics of its rows, whatever the manifest says that came with it: answers rely on them.
    pub fn recounted(mut self) -> Result<PartitionCopy, Error> {
        let (batch, entry) = (self.rows()?, &mut self.manifest.partitions[0]);
        (entry.rows, entry.stats) = (batch.num_rows() as u64, batch_stats(&batch));
        Ok(self)
    }

    /// The same for data sets that are added to a running overlay.
    pub fn of_added(mut self) -> PartitionCopy {
        self.manifest.dataset = ADDED.to_owned();
        self
    }

    /// What to send before the file.
    pub fn head(&self) -> CopyHead {
        CopyHead(self.manifest.clone())
    }

    /// The Parquet file.
    pub fn file(&self) -> &[u8] {
        &self.file
    }

    /// The same, for whoever needs nothing else any more.
    pub fn into_file(self) -> Vec<u8> {
        self.file
    }
}

/// What is known of a copy whose file is still to come.
#[derive(Debug, Clone, PartialEq)]
pub struct CopyHead(Manifest);

impl CopyHead {
    /// Takes what another host wrote. [`Error::BadManifest`] if it is not the manifest of one partition.
    pub fn read(text: &[u8]) -> Result<CopyHead, Error> {
        let sent = || PathBuf::from("sent by another node");
        let manifest = Manifest::parse(text, sent())?;
        if manifest.layout_version != LAYOUT_VERSION || manifest.partitions.len() != 1 {
            let (partitions, version) = (manifest.partitions.len(), manifest.layout_version);
            let reason =
                format!("{partitions} partitions of layout version {version}; one of {LAYOUT_VERSION} is wanted");
            return Err(Error::BadManifest { path: sent(), reason });
        }
        Ok(CopyHead(manifest))
    }

    /// As it is sent.
    pub fn text(&self) -> Vec<u8> {
        self.0.text()
    }

    /// What the copy is of, with the length and the digest of its file.
    pub fn entry(&self) -> &PartitionEntry {
        &self.0.partitions[0]
    }

    /// The copy, if this is its file; else [`Error::CorruptPartition`].
    pub fn with_file(self, file: Vec<u8>) -> Result<PartitionCopy, Error> {
        check_file(self.entry(), Path::new(&self.entry().file), &file)?;
        Ok(PartitionCopy { manifest: self.0, file })
    }
}

/// A cache that is put together from copies, in a folder of its own. Nothing is there before it is committed.
pub struct CopiedCache {
    writer: CacheWriter,
    manifest: Manifest,
}

impl CopiedCache {
    /// Of a data set of this name.
    pub fn create(folder: &Path, dataset: &str) -> Result<CopiedCache, Error> {
        if fs::read_dir(folder).is_ok_and(|mut files| files.next().is_some()) {
            return Err(Error::NotEmpty(folder.to_owned()));
        }
        let writer = CacheWriter::open(folder, &Disk::default())?;
        Ok(CopiedCache { writer, manifest: Manifest::new(dataset, Layout::default()) })
    }

    /// Writes one more day; they come in the order of their dates.
    pub fn add(&mut self, copy: &PartitionCopy) -> Result<(), Error> {
        let entry = &copy.manifest.partitions[0];
        self.writer.write(&entry.file, &copy.file)?.finish()?;
        self.manifest.zone_rows = copy.manifest.zone_rows;
        self.manifest.partitions.push(entry.clone());
        Ok(())
    }

    /// From now on it is a cache.
    pub fn commit(self) -> Result<(), Error> {
        self.writer.commit(&self.manifest)
    }
}

/// The copies of one node. Nobody else writes to their folder.
#[derive(Debug)]
pub struct Copies {
    folder: PathBuf,
    disk: Disk,
    whole: RwLock<BTreeMap<PartitionId, Arc<Cache>>>,
    /// The copies that are set aside. Nodes check every missing copy once a second, which must not touch the disk.
    damaged: RwLock<BTreeSet<PartitionId>>,
}

impl Copies {
    /// Finds those that were committed. What a kill left half written is removed; what another version of this program
    /// wrote stays where it is, and is given with the reason.
    pub fn open(folder: impl Into<PathBuf>, disk: &Disk) -> Result<(Copies, Vec<Error>), Error> {
        let folder = folder.into();
        create_folder(&folder, disk)?;
        let (mut whole, mut damaged, mut unusable) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
        for entry in fs::read_dir(&folder).map_err(Error::io("list", &folder))? {
            let path = entry.map_err(Error::io("list", &folder))?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if name.ends_with(REMOVED) {
                remove_folder(&path, disk)?;
            }
            damaged.extend(name.strip_suffix(DAMAGED).and_then(|id| id.parse::<PartitionId>().ok()));
            let Ok(id) = name.parse::<PartitionId>() else { continue };
            match Cache::open(&path) {
                Ok(cache) if cache.manifest().partition(id.date).is_some_and(|entry| entry.id == id) => {
                    whole.insert(id, Arc::new(cache));
                }
                Err(Error::NoCache(_)) => remove_folder(&path, disk)?,
                Ok(_) => unusable.push(Error::BadManifest { path, reason: "it is of another partition".into() }),
                Err(error) => unusable.push(error),
            }
        }
        Ok((Copies { folder, disk: disk.clone(), whole: RwLock::new(whole), damaged: RwLock::new(damaged) }, unusable))
    }

    /// What there are copies of, ascending.
    pub fn ids(&self) -> Vec<PartitionId> {
        self.whole.read().keys().copied().collect()
    }

    /// Those of data sets that were added, ascending.
    pub fn added(&self) -> Vec<PartitionId> {
        self.whole.read().iter().filter(|(_, cache)| cache.manifest().dataset == ADDED).map(|(id, _)| *id).collect()
    }

    /// Bytes of all files.
    pub fn bytes(&self) -> u64 {
        let whole = self.whole.read();
        whole.values().flat_map(|cache| &cache.manifest().partitions).map(|entry| entry.file_bytes).sum()
    }

    /// The copy, as a cache of one day. Its file is checked when it is read.
    pub fn get(&self, id: &PartitionId) -> Option<Arc<Cache>> {
        self.whole.read().get(id).cloned()
    }

    /// Writes a copy; when this returns it is on disk. One that is there already is replaced, and is no more damaged.
    pub fn keep(&self, copy: &PartitionCopy) -> Result<(), Error> {
        let entry = &copy.manifest.partitions[0];
        let folder = self.folder_of(&entry.id);
        let writer = CacheWriter::open(&folder, &self.disk)?;
        writer.write(&entry.file, &copy.file)?.finish()?;
        writer.commit(&copy.manifest)?;
        writer.sweep(&copy.manifest)?;
        sync_folder(&self.folder, &self.disk)?;
        let cache = Cache::open(&folder)?;
        self.whole.write().insert(entry.id, Arc::new(cache));
        self.damaged.write().remove(&entry.id);
        remove_folder(&self.damaged_folder_of(&entry.id), &self.disk)
    }

    /// Reads the copy's file and compares it with what was written; gives its bytes. Nothing, if there is no such copy.
    pub fn verify(&self, id: &PartitionId) -> Result<u64, Error> {
        let Some(cache) = self.get(id) else { return Ok(0) };
        let entry = &cache.manifest().partitions[0];
        cache.verify(entry).map(|()| entry.file_bytes)
    }

    /// Lists the copy no more, and keeps it aside for somebody to look at, until there is a whole one.
    pub fn set_aside(&self, id: &PartitionId) -> Result<(), Error> {
        self.whole.write().remove(id);
        let (from, to) = (self.folder_of(id), self.damaged_folder_of(id));
        remove_folder(&to, &self.disk)?;
        rename_folder(&from, &to, &self.disk)?;
        self.damaged.write().extend(to.exists().then_some(*id));
        Ok(())
    }

    /// Whether a damaged copy is kept aside, and no whole one was written since.
    pub fn is_damaged(&self, id: &PartitionId) -> bool {
        self.damaged.read().contains(id)
    }

    /// Gives the copy up. Scans that read from it fail by name.
    pub fn remove(&self, id: &PartitionId) -> Result<(), Error> {
        self.whole.write().remove(id);
        self.damaged.write().remove(id);
        remove_folder(&self.damaged_folder_of(id), &self.disk)?;
        let gone = self.folder.join(format!("{id}{REMOVED}"));
        remove_folder(&gone, &self.disk)?;
        rename_folder(&self.folder_of(id), &gone, &self.disk)?;
        remove_folder(&gone, &self.disk)
    }

    fn folder_of(&self, id: &PartitionId) -> PathBuf {
        self.folder.join(id.to_string())
    }

    fn damaged_folder_of(&self, id: &PartitionId) -> PathBuf {
        self.folder.join(format!("{id}{DAMAGED}"))
    }
}

/// Fine if there is none.
fn rename_folder(from: &Path, to: &Path, disk: &Disk) -> Result<(), Error> {
    match disk.allow(FileChange::Rename, from).and_then(|()| fs::rename(from, to)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::io("rename", from)(error)),
        _ => Ok(()),
    }
}

/// Fails only if something is left.
fn remove_folder(path: &Path, disk: &Disk) -> Result<(), Error> {
    match disk.allow(FileChange::Remove, path).and_then(|()| fs::remove_dir_all(path)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::io("remove", path)(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::DateRange;

    use super::*;
    use crate::airnow::generate::{GenerateOptions, generate};
    use crate::progress::Silent;
    use crate::run::{RunOptions, run};

    struct Made {
        folder: tempfile::TempDir,
        dataset: Dataset,
        cache: Cache,
    }

    fn made() -> Made {
        let folder = tempfile::tempdir().unwrap();
        let (root, cache) = (folder.path().join("set"), folder.path().join("cache"));
        generate(&root, &GenerateOptions { days: 2, sites: 10, ..GenerateOptions::default() }).unwrap();
        let dataset = Dataset::open(&root).unwrap();
        let options =
            RunOptions { cache: cache.clone(), range: DateRange::ALL, layout: Layout::default(), force: false };
        run(&dataset, &options, &Silent).unwrap();
        Made { cache: Cache::open(&cache).unwrap(), dataset, folder }
    }

    impl Made {
        fn copies(&self) -> Copies {
            let (copies, unusable) = Copies::open(self.folder.path().join("copies"), &Disk::default()).unwrap();
            assert!(unusable.is_empty(), "{unusable:?}");
            copies
        }

        fn entry(&self, day: usize) -> &PartitionEntry {
            &self.cache.manifest().partitions[day]
        }

        fn copy(&self, day: usize) -> PartitionCopy {
            PartitionCopy::of_cache(&self.cache, self.entry(day)).unwrap()
        }
    }

    #[test]
    fn a_copy_has_the_same_bytes_from_wherever_it_comes() {
        let made = made();
        for day in 0..2 {
            let of_csv = PartitionCopy::of_csv(&made.dataset, made.entry(day).id.date).unwrap();
            assert_eq!(of_csv, made.copy(day));
            let sent = CopyHead::read(&of_csv.head().text()).unwrap();
            assert_eq!(sent.with_file(of_csv.file().to_vec()).unwrap(), of_csv);
        }
        let copies = made.copies();
        copies.keep(&made.copy(1)).unwrap();
        let cache = copies.get(&made.entry(1).id).unwrap();
        let again = PartitionCopy::of_cache(&cache, &cache.manifest().partitions[0]).unwrap();
        assert_eq!(again, made.copy(1));
        assert_eq!(
            cache.load(&cache.manifest().partitions[0]).unwrap().batch,
            made.cache.load(made.entry(1)).unwrap().batch
        );
    }

    #[test]
    fn a_copy_is_there_once_it_was_committed_and_until_it_is_given_up() {
        let made = made();
        let (first, second) = (made.entry(0).id, made.entry(1).id);
        let copies = made.copies();
        copies.keep(&made.copy(0)).unwrap();
        copies.keep(&made.copy(0)).unwrap();
        copies.keep(&made.copy(1)).unwrap();
        // As a kill leaves it: the file is written, and nothing committed.
        fs::remove_file(copies.folder_of(&second).join(crate::manifest::FILE_NAME)).unwrap();
        let copies = made.copies();
        assert_eq!(copies.ids(), [first]);
        assert!(!copies.folder_of(&second).exists());
        assert_eq!((copies.verify(&first).unwrap(), copies.verify(&second).unwrap()), (made.entry(0).file_bytes, 0));
        copies.remove(&first).unwrap();
        copies.remove(&first).unwrap();
        assert!(copies.ids().is_empty() && made.copies().ids().is_empty());
    }

    #[test]
    fn a_bit_that_is_another_is_found_and_the_copy_is_set_aside_until_there_is_a_whole_one() {
        let made = made();
        let id = made.entry(0).id;
        let copies = made.copies();
        copies.keep(&made.copy(0)).unwrap();
        let path = copies.folder_of(&id).join(&made.entry(0).file);
        let healthy = fs::read(&path).unwrap();
        let mut random = fastrand::Rng::with_seed(3);
        for _ in 0..50 {
            let mut damaged = healthy.clone();
            damaged[random.usize(..healthy.len())] ^= 1 << random.u8(..8);
            fs::write(&path, &damaged).unwrap();
            assert!(matches!(copies.verify(&id), Err(Error::CorruptPartition { .. })));
            let head = made.copy(0).head();
            assert!(matches!(head.with_file(damaged), Err(Error::CorruptPartition { .. })));
        }
        copies.set_aside(&id).unwrap();
        assert!(copies.is_damaged(&id) && copies.ids().is_empty() && made.copies().is_damaged(&id));
        copies.keep(&made.copy(0)).unwrap();
        assert!(!copies.is_damaged(&id));
        assert_eq!(copies.verify(&id).unwrap(), made.entry(0).file_bytes);
    }

    #[test]
    fn what_is_no_head_is_refused() {
        let made = made();
        let text = made.copy(0).head().text();
        let mut damaged = text.clone();
        let place = text.len() / 2;
        damaged[place] ^= 1;
        let all = made.cache.manifest().text();
        for text in [&b""[..], b"{}", &text[..text.len() / 2], &damaged, &all] {
            assert!(matches!(CopyHead::read(text), Err(Error::BadManifest { .. })));
        }
    }
}
