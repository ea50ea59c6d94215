//! Scans a dataset's directory tree and groups its files by day.
//!
//! Only `ROOT/data/YYYYMMDD/YYYYMMDD-HH.csv` is read. Other files under `data/` fall into two groups:
//! - *Rejected* files look like data but cannot be used: CSV files in a directory whose name is not a valid date, and
//!   symbolic links that lead outside the root. The manifest and the JSON report list them under `refused`.
//! - *Ignored* files are all others, including those in directories that other programs create. They are listed and
//!   counted.
//!
//! File contents are not examined here.
//!
//! Invariant: the scan terminates, reads nothing outside the root, and reports every file under `data/` exactly once.

use std::collections::BTreeMap;
use std::fs::{self, DirEntry, Metadata};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use overlay_core::{Date, DateRange};
use overlay_storage::sources::{FileRejection, SourceEntry};
use overlay_storage::{Error, Manifest};

/// A CSV file or a rejected entry, as found by the directory scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceFile {
    /// The path relative to the dataset's directory, with `/` on every platform: `data/20200810/20200810-01.csv`.
    pub path: String,
    pub bytes: u64,
    /// The modification time in nanoseconds since the Unix epoch, or 0 if the file system does not record one.
    pub modified_ns: i64,
    /// The reason why the scan rejected the file, if it did.
    pub rejection: Option<FileRejection>,
}

impl SourceFile {
    /// Returns the manifest's entry for this file before it is read.
    pub(crate) fn to_entry(&self) -> SourceEntry {
        let SourceFile { path, bytes, modified_ns, rejection } = self.clone();
        SourceEntry { path, bytes, modified_ns, rejection, ..SourceEntry::default() }
    }

    /// Returns the hour of the day in the file's name, or `None` for a rejected directory.
    pub(crate) fn hour(&self) -> Option<u16> {
        self.path.strip_suffix(".csv")?.rsplit_once('-')?.1.parse().ok()
    }
}

/// A snapshot of a dataset's directory tree.
#[derive(Debug, Clone)]
pub struct Dataset {
    /// The dataset's name, which is part of every partition ID. It is the directory name unless set with
    /// [`Dataset::with_name`].
    pub name: String,
    /// The directory as passed to [`Dataset::open`].
    pub root: PathBuf,
    days: BTreeMap<Date, Vec<SourceFile>>,
    rejected: Vec<SourceFile>,
    ignored: Vec<String>,
}

impl Dataset {
    /// Scans the tree at `root`. Fails if the directory does not exist, has no `data/` or contains no CSV files.
    pub fn open(root: impl Into<PathBuf>) -> Result<Dataset, Error> {
        let root = root.into();
        let real_root = match root.canonicalize() {
            Ok(path) if path.is_dir() => path,
            Ok(_) => return Err(Error::NotADirectory(root)),
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(Error::NoSuchDirectory(root)),
            Err(source) => return Err(Error::Io { action: "open", path: root, source }),
        };
        let data_dir = root.join("data");
        if !data_dir.is_dir() {
            return Err(Error::NoDataDirectory(root));
        }
        let mut scanner =
            DirScanner { real_root: &real_root, days: BTreeMap::new(), rejected: Vec::new(), ignored: Vec::new() };
        if scanner.leads_outside(&data_dir) {
            scanner.rejected.push(rejected_link("data".into(), &data_dir)?);
        } else {
            scanner.scan_data_dir(&data_dir)?;
        }
        let DirScanner { days, rejected, ignored, .. } = scanner;
        let has_csv = days.values().any(|files| !files.is_empty()) || !rejected.is_empty();
        if !has_csv {
            return Err(Error::NoCsv { root, ignored: ignored.len() });
        }
        Ok(Dataset { name: dir_name(&root, &real_root), root, days, rejected, ignored })
    }

    /// Overrides the dataset's name. Partition IDs depend on it, so it must be the same on every host even if the
    /// directory names differ.
    pub fn with_name(mut self, name: &str) -> Dataset {
        self.name = name.to_owned();
        self
    }

    /// Keeps only the dated files for which `keep` returns true.
    pub fn retain_files(&mut self, keep: impl Fn(&SourceFile) -> bool) {
        self.days.retain(|_, files| {
            files.retain(&keep);
            !files.is_empty()
        });
    }

    /// Returns the days in `range` that have at least one file, in ascending order.
    pub fn dates(&self, range: DateRange) -> impl Iterator<Item = Date> {
        self.days.keys().copied().filter(move |&date| range.contains(date))
    }

    /// Returns the files of a day, sorted by path. Empty if the day does not exist.
    pub fn files(&self, date: Date) -> &[SourceFile] {
        self.days.get(&date).map_or(&[], Vec::as_slice)
    }

    /// Returns the total size of a day's files in bytes, excluding those that the scan rejected.
    pub fn csv_bytes(&self, date: Date) -> u64 {
        self.files(date).iter().filter(|file| file.rejection.is_none()).map(|file| file.bytes).sum()
    }

    /// Returns the rejected files that belong to no day, sorted by path.
    pub fn undated_rejected(&self) -> &[SourceFile] {
        &self.rejected
    }

    /// Returns the sorted paths of the ignored files, relative to the dataset's directory.
    pub fn ignored(&self) -> &[String] {
        &self.ignored
    }

    /// Checks that the files in `range` match those that `manifest` records, by name, size and modification time. Fails
    /// with [`Error::StaleCache`] for the first file, by date and path, that differs.
    pub fn check_fresh(&self, manifest: &Manifest, range: DateRange) -> Result<(), Error> {
        let recorded = manifest.partitions(range).flat_map(|entry| &entry.sources);
        let recorded =
            recorded.map(|entry| (entry.path.as_str(), (entry.bytes, entry.modified_ns))).collect::<BTreeMap<_, _>>();
        let current = self.dates(range).flat_map(|date| self.files(date));
        let current =
            current.map(|file| (file.path.as_str(), (file.bytes, file.modified_ns))).collect::<BTreeMap<_, _>>();
        let difference = |path: &str| match (recorded.get(path), current.get(path)) {
            (Some(_), None) => Some("was removed"),
            (None, Some(_)) => Some("is new"),
            (Some(old), Some(new)) if old.0 != new.0 => Some("has a different size"),
            (Some(old), Some(new)) if old.1 != new.1 => Some("was modified"),
            _ => None,
        };
        let mut paths: Vec<&str> = recorded.keys().chain(current.keys()).copied().collect();
        paths.sort_unstable();
        match paths.into_iter().find_map(|path| Some((path, difference(path)?))) {
            Some((path, difference)) => Err(Error::StaleCache { path: path.to_owned(), difference }),
            None => Ok(()),
        }
    }
}

/// Returns the last component of `root` without resolving links, so that a link `2020-fire -> /mnt/disk7` keeps its
/// name. If the path ends in `..`, uses the resolved directory's name.
fn dir_name(root: &Path, real_root: &Path) -> String {
    let absolute = std::path::absolute(root).unwrap_or_else(|_| real_root.to_owned());
    let name = absolute.file_name().or(real_root.file_name()).unwrap_or("dataset".as_ref());
    name.to_string_lossy().into_owned()
}

struct DirScanner<'a> {
    real_root: &'a Path,
    days: BTreeMap<Date, Vec<SourceFile>>,
    rejected: Vec<SourceFile>,
    ignored: Vec<String>,
}

impl DirScanner<'_> {
    fn scan_data_dir(&mut self, data_dir: &Path) -> Result<(), Error> {
        for (name, entry) in sorted_entries(data_dir)? {
            let path = entry.path();
            let relative = format!("data/{name}");
            // A day has one directory name. With two spellings, its rows could be read twice.
            let date = name.parse::<Date>().ok().filter(|date| date.compact() == name);
            if is_link(&entry) && self.leads_outside(&path) {
                match date {
                    Some(date) => self.days.entry(date).or_default().push(rejected_link(relative, &path)?),
                    None => self.rejected.push(rejected_link(relative, &path)?),
                }
            } else if !path.is_dir() {
                self.ignored.push(relative);
            } else if let Some(date) = date {
                self.scan_day_dir(&path, &relative, date)?;
            } else if is_system_dir(&name) {
                self.scan_other_dir(&path, &relative, None)?;
            } else {
                self.scan_other_dir(&path, &relative, Some(FileRejection::BadDirectoryName))?;
            }
        }
        Ok(())
    }

    fn scan_day_dir(&mut self, dir: &Path, relative_dir: &str, date: Date) -> Result<(), Error> {
        for (name, entry) in sorted_entries(dir)? {
            let path = entry.path();
            let relative = format!("{relative_dir}/{name}");
            let has_hourly_name = is_hourly_name(&name, date);
            if has_hourly_name && is_link(&entry) && self.leads_outside(&path) {
                self.days.entry(date).or_default().push(rejected_link(relative, &path)?);
                continue;
            }
            // This follows links, which by now are known to stay inside the root. A directory or pipe with a valid name
            // is not a data file.
            match fs::metadata(&path) {
                Ok(metadata) if has_hourly_name && metadata.is_file() => {
                    self.days.entry(date).or_default().push(source_file(relative, &metadata, None));
                }
                Ok(metadata) if metadata.is_dir() && !is_link(&entry) => self.scan_other_dir(&path, &relative, None)?,
                Err(source) if has_hourly_name => {
                    return Err(Error::Io { action: "read the metadata of", path, source });
                }
                _ => self.ignored.push(relative),
            }
        }
        Ok(())
    }

    /// Recursively scans a directory that is not a day's. CSV files are rejected if `rejection` is set, and all other
    /// files are ignored. Links are not followed, so the scan terminates.
    fn scan_other_dir(
        &mut self,
        dir: &Path,
        relative_dir: &str,
        rejection: Option<FileRejection>,
    ) -> Result<(), Error> {
        let mut pending = vec![(dir.to_owned(), relative_dir.to_owned())];
        while let Some((dir, relative_dir)) = pending.pop() {
            for (name, entry) in sorted_entries(&dir)? {
                let path = entry.path();
                let relative = format!("{relative_dir}/{name}");
                let metadata = fs::symlink_metadata(&path).map_err(Error::io("read the metadata of", &path))?;
                let is_csv =
                    Path::new(&name).extension().is_some_and(|extension| extension.eq_ignore_ascii_case("csv"));
                if metadata.is_dir() {
                    pending.push((path, relative));
                } else if is_csv && rejection.is_some() {
                    self.rejected.push(source_file(relative, &metadata, rejection));
                } else {
                    self.ignored.push(relative);
                }
            }
        }
        Ok(())
    }

    fn leads_outside(&self, link: &Path) -> bool {
        !link.canonicalize().is_ok_and(|target| target.starts_with(self.real_root))
    }
}

/// Returns whether other programs create directories with this name for their own copies or metadata.
fn is_system_dir(name: &str) -> bool {
    const NAMES: [&str; 4] = ["__MACOSX", "__pycache__", "lost+found", "System Volume Information"];
    name.starts_with(['.', '@', '$']) || NAMES.contains(&name)
}

fn is_link(entry: &DirEntry) -> bool {
    entry.file_type().is_ok_and(|kind| kind.is_symlink())
}

fn rejected_link(relative: String, link: &Path) -> Result<SourceFile, Error> {
    let metadata = fs::symlink_metadata(link).map_err(Error::io("read the metadata of", link))?;
    Ok(source_file(relative, &metadata, Some(FileRejection::SymlinkOutside)))
}

fn source_file(path: String, metadata: &Metadata, rejection: Option<FileRejection>) -> SourceFile {
    let modified_ns = metadata.modified().ok().map_or(0, |time| match time.duration_since(UNIX_EPOCH) {
        Ok(after) => i64::try_from(after.as_nanos()).unwrap_or(i64::MAX),
        Err(before) => i64::try_from(before.duration().as_nanos()).map_or(i64::MIN, |nanos| -nanos),
    });
    SourceFile { path, bytes: metadata.len(), modified_ns, rejection }
}

fn is_hourly_name(name: &str, date: Date) -> bool {
    let hour = name.strip_prefix(&date.compact()).and_then(|rest| rest.strip_prefix('-')?.strip_suffix(".csv"));
    hour.is_some_and(|hour| hour.len() == 2 && hour.bytes().all(|b| b.is_ascii_digit()) && hour < "24")
}

/// Lists a directory, sorted by name. Names that are not UTF-8 get replacement characters, so they never match a day or
/// an hour.
fn sorted_entries(dir: &Path) -> Result<Vec<(String, DirEntry)>, Error> {
    let list_error = Error::io("list", dir);
    let entries: std::io::Result<Vec<DirEntry>> = fs::read_dir(dir).and_then(Iterator::collect);
    let mut named_entries: Vec<(String, DirEntry)> = entries
        .map_err(list_error)?
        .into_iter()
        .map(|entry| (entry.file_name().to_string_lossy().into(), entry))
        .collect();
    named_entries.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(named_entries)
}
