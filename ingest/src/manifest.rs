//! What a cache holds, and the one point of commit.
//!
//! `_manifest.json` names every file of the cache with its digest; a file that it does not name does not exist. It is
//! written last, by rename, after everything it names has reached the disk: a reader sees the old cache or the new one.
//!
//! It has an underscore before its name, like everything in the folder but the partitions: pyarrow, Spark and others
//! pass over such files when they are given a folder of Parquet.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};

use overlay_core::stats::PartitionStats;
use overlay_core::{Date, DateRange, PartitionId};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::dataset::{Dataset, Refusal, SourceFile};
use crate::error::Error;
use crate::rejects::Reason;
use crate::schema::{LAYOUT_VERSION, Layout};

/// Version of the cache's own form.
pub const FORMAT_VERSION: u32 = 2;

/// The form before: other names, and times in seconds. It is read, and written no more.
const OLDER_VERSION: u32 = 1;

/// The manifest's name in the folder of a cache.
pub const FILE_NAME: &str = "_manifest.json";

/// The same in a cache of [`OLDER_VERSION`].
const OLDER_NAME: &str = "manifest.json";

/// What stands in the place of the manifest's digest until that is known, and in memory.
const NO_DIGEST: &str = "0000000000000000";

/// Everything a cache holds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    /// In the file: xxh3 of all the rest of the file, in hexadecimal. What the manifest says of rows is what answers
    /// are held against, so no bit of it may be another. Absent in caches that were made before it was kept.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    digest: String,
    pub format_version: u32,
    /// Name of the data set: its folder's, or that of the configuration.
    pub dataset: String,
    pub layout_version: u32,
    pub zone_rows: usize,
    /// One per day, sorted by date.
    pub partitions: Vec<PartitionEntry>,
    /// Refused files that belong to no day.
    pub refused: Vec<SourceEntry>,
    /// The rejected rows of all partitions, if there are any.
    pub rejects: Option<RejectsFile>,
}

/// One partition and what it was made from.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PartitionEntry {
    pub id: PartitionId,
    /// Name of the Parquet file in the cache's folder; its content decides it.
    pub file: String,
    pub file_bytes: u64,
    /// blake3 of the file, in hexadecimal.
    pub file_digest: String,
    pub rows: u64,
    pub csv_bytes: u64,
    /// Sorted by path.
    pub sources: Vec<SourceEntry>,
    pub rejects: Option<RejectsSpan>,
    pub stats: PartitionStats,
}

/// A CSV file as it was when it was read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SourceEntry {
    /// Path below the data set's folder.
    pub path: String,
    pub bytes: u64,
    pub modified_ns: i64,
    /// blake3 in hexadecimal; of a refused link, of the text of its target.
    pub digest: String,
    /// Records, blank lines apart: `ok + rejected`.
    pub rows_in: u64,
    pub ok: u64,
    /// Of these, rows of another hour than the one that the file is named after.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub other_hour: u64,
    pub rejected: u64,
    /// Rejected rows by reason.
    pub reasons: BTreeMap<Reason, u64>,
    pub refused: Option<Refusal>,
    /// Of a file that was refused for its text: what it says or has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused_for: Option<String>,
}

/// The rejects file of the cache.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RejectsFile {
    /// Its name in the cache's folder.
    pub file: String,
    pub rows: u64,
    pub bytes: u64,
    /// blake3 of the file, in hexadecimal.
    pub digest: String,
}

/// Where the rejects of one partition are in the rejects file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectsSpan {
    pub offset: u64,
    pub bytes: u64,
    pub rows: u64,
}

/// A manifest of another version of this program.
pub(crate) fn other_layout_version(path: PathBuf, found: u32) -> Error {
    let (found, wanted) = (format!("layout version {found}"), format!("layout version {LAYOUT_VERSION}"));
    Error::OtherLayout { path, found, wanted }
}

/// What manifests of all versions say of themselves.
#[derive(Deserialize)]
struct Head {
    format_version: u32,
    #[serde(default)]
    layout_version: u32,
    dataset: Option<String>,
}

/// The name of the data set that the cache in this folder was made for, in whatever version.
pub(crate) fn dataset_of(folder: &Path) -> Option<String> {
    let text = [FILE_NAME, OLDER_NAME].iter().find_map(|name| fs::read(folder.join(name)).ok())?;
    serde_json::from_slice::<Head>(&text).ok()?.dataset
}

/// Whether there is a manifest under its older name: a file of that name may also be anybody's.
pub(crate) fn has_older(folder: &Path) -> bool {
    let head = |text: Vec<u8>| serde_json::from_slice::<Head>(&text).ok();
    let head = fs::read(folder.join(OLDER_NAME)).ok().and_then(head);
    head.is_some_and(|head| head.format_version == OLDER_VERSION && head.dataset.is_some())
}

/// Where the manifest of a cache is, under whichever name.
pub(crate) fn path_in(folder: &Path) -> PathBuf {
    let newer = folder.join(FILE_NAME);
    if newer.exists() || !has_older(folder) { newer } else { folder.join(OLDER_NAME) }
}

/// The digest of a manifest's text but for the place where it names `named` as its digest, and that place; `None` if it
/// has none.
fn digest_of(text: &[u8], named: &str) -> Option<(String, Range<usize>)> {
    // It is the first field, so it is found at once.
    let start = text.windows(named.len().max(1)).position(|found| found == named.as_bytes())?;
    let place = start..start + named.len();
    let mut hash = Xxh3::new();
    hash.update(&text[..place.start]);
    hash.update(&text[place.end..]);
    Some((format!("{:016x}", hash.digest()), place))
}

pub(crate) fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl SourceEntry {
    /// A file that has not been read yet.
    pub(crate) fn of(file: &SourceFile) -> SourceEntry {
        SourceEntry {
            path: file.path.clone(),
            bytes: file.bytes,
            modified_ns: file.modified_ns,
            digest: String::new(),
            rows_in: 0,
            ok: 0,
            other_hour: 0,
            rejected: 0,
            reasons: BTreeMap::new(),
            refused: file.refused,
            refused_for: None,
        }
    }
}

impl Manifest {
    pub(crate) fn new(dataset: &str, layout: Layout) -> Manifest {
        Manifest {
            digest: NO_DIGEST.to_owned(),
            format_version: FORMAT_VERSION,
            dataset: dataset.to_owned(),
            layout_version: LAYOUT_VERSION,
            zone_rows: layout.zone_rows,
            partitions: Vec::new(),
            refused: Vec::new(),
            rejects: None,
        }
    }

    /// Reads a cache's manifest. [`Error::NoCache`] if there is none.
    pub fn read(cache: &Path) -> Result<Manifest, Error> {
        for name in [FILE_NAME, OLDER_NAME] {
            let path = cache.join(name);
            match fs::read(&path) {
                Ok(text) => return Manifest::parse(&text, path),
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
                Err(source) => return Err(Error::Io { action: "read", path, source }),
            }
        }
        Err(Error::NoCache(cache.to_owned()))
    }

    /// The manifest that a text is; `path` is named where it cannot be used.
    pub(crate) fn parse(text: &[u8], path: PathBuf) -> Result<Manifest, Error> {
        let bad = |reason: String| Error::BadManifest { path: path.clone(), reason };
        let mut manifest = match serde_json::from_slice::<Manifest>(text) {
            Ok(manifest) if (OLDER_VERSION..=FORMAT_VERSION).contains(&manifest.format_version) => manifest,
            // Another version may have another form, and then that is what is wrong.
            other => {
                let version: Head = serde_json::from_slice(text).map_err(|error| bad(error.to_string()))?;
                if !(OLDER_VERSION..=FORMAT_VERSION).contains(&version.format_version) {
                    let found = version.format_version;
                    return Err(bad(format!("it has format version {found}, known is {FORMAT_VERSION}")));
                }
                if version.layout_version != LAYOUT_VERSION {
                    return Err(other_layout_version(path, version.layout_version));
                }
                other.map_err(|error| bad(error.to_string()))?
            }
        };
        // Another version's is refused by its number, and may be sealed in another way.
        let is_sealed = manifest.layout_version == LAYOUT_VERSION && !manifest.digest.is_empty();
        if is_sealed && digest_of(text, &manifest.digest).is_none_or(|(digest, _)| digest != manifest.digest) {
            return Err(bad("it is damaged: its digest is not the one that it names".into()));
        }
        manifest.digest = NO_DIGEST.to_owned();
        manifest.check().map_err(bad)?;
        Ok(manifest)
    }

    /// What the rest of the code relies on, of a file that anybody could have edited.
    fn check(&self) -> Result<(), String> {
        if self.zone_rows == 0 {
            return Err("zone_rows is 0".into());
        }
        if !self.partitions.is_sorted_by(|a, b| a.id.date < b.id.date) {
            return Err("its partitions are not sorted by date, each once".into());
        }
        let files = self.partitions.iter().map(|entry| &entry.file).chain(self.rejects.iter().map(|file| &file.file));
        for file in files {
            let plain = file.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
            if !plain || file.starts_with('.') || file.is_empty() {
                return Err(format!("{file:?} is not the name of a file in the cache"));
            }
        }
        Ok(())
    }

    /// What stands in the file, its digest included.
    pub(crate) fn text(&self) -> Vec<u8> {
        let mut text = serde_json::to_vec_pretty(self).expect("a struct of plain values written to memory");
        text.push(b'\n');
        if let Some((digest, place)) = digest_of(&text, NO_DIGEST) {
            text[place].copy_from_slice(digest.as_bytes());
        }
        text
    }

    /// The entry of a day.
    pub fn partition(&self, date: Date) -> Option<&PartitionEntry> {
        let index = self.partitions.binary_search_by_key(&date, |entry| entry.id.date).ok()?;
        Some(&self.partitions[index])
    }

    /// The entries of the days in the range.
    pub fn partitions(&self, range: DateRange) -> impl Iterator<Item = &PartitionEntry> {
        self.partitions.iter().filter(move |entry| range.contains(entry.id.date))
    }

    /// Whether the cache was made from the files that are there now, by name, size and modification time.
    /// [`Error::StaleCache`] names the first file, by date and path, that differs.
    pub fn check_fresh(&self, dataset: &Dataset, range: DateRange) -> Result<(), Error> {
        let known = self.partitions(range).flat_map(|entry| &entry.sources);
        let known =
            known.map(|entry| (entry.path.as_str(), (entry.bytes, entry.modified_ns))).collect::<BTreeMap<_, _>>();
        let found = dataset.dates(range).flat_map(|date| dataset.files(date));
        let found = found.map(|file| (file.path.as_str(), (file.bytes, file.modified_ns))).collect::<BTreeMap<_, _>>();
        let difference = |path: &str| match (known.get(path), found.get(path)) {
            (Some(_), None) => Some("is gone"),
            (None, Some(_)) => Some("is new"),
            (Some(known), Some(found)) if known.0 != found.0 => Some("has another size"),
            (Some(known), Some(found)) if known.1 != found.1 => Some("was modified"),
            _ => None,
        };
        let mut paths: Vec<&str> = known.keys().chain(found.keys()).copied().collect();
        paths.sort_unstable();
        match paths.into_iter().find_map(|path| Some((path, difference(path)?))) {
            Some((path, difference)) => Err(Error::StaleCache { path: path.to_owned(), difference }),
            None => Ok(()),
        }
    }

    /// Returns the names of the cache's files.
    pub(crate) fn file_names(&self) -> BTreeSet<&str> {
        let partitions = self.partitions.iter().map(|entry| entry.file.as_str());
        let rejects = self.rejects.iter().map(|rejects| rejects.file.as_str());
        partitions.chain(rejects).collect()
    }

    /// Whether rows were rejected or files refused.
    pub fn holds_rejects(&self) -> bool {
        let sources = self.partitions.iter().flat_map(|entry| &entry.sources).chain(&self.refused);
        sources.into_iter().any(|source| source.rejected > 0 || source.refused.is_some())
    }
}
