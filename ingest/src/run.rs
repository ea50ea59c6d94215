//! An ingest run: decides which days must be parsed again, parses them in parallel, and commits the result once.
//!
//! A day is reused if its Parquet file exists and its source files match the manifest by name, size and modification
//! time. If only the time differs, the digests are compared. Days outside the run's range are not touched, and a run
//! that changes nothing writes nothing.
//!
//! Each day is parsed by one task, so that its files can share dictionaries. This provides enough parallelism, because
//! a dataset has many more days than a machine has cores. The largest days start first. The caller's rayon pool
//! determines the concurrency.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use overlay_core::{Date, DateRange};
use overlay_storage::locked_dir::{LockedDir, encode_partition};
use overlay_storage::manifest::{RejectsSpan, manifest_path, read_dataset_name};
use overlay_storage::sources::{FileRejection, SourceEntry};
use overlay_storage::{Disk, Error, LAYOUT_VERSION, Layout, Manifest, PartitionEntry};
use rayon::prelude::*;

use crate::airnow::day_files::digest_file;
use crate::background_sync::{SyncQueue, with_background_sync};
use crate::dataset::{Dataset, SourceFile};
use crate::partition::parse_date_with_progress;
use crate::progress::Progress;
use crate::rejects::write_lines;

/// The options of a run.
#[derive(Debug, Clone)]
pub struct RunOptions {
    /// The cache directory. It is created if it does not exist.
    pub cache: PathBuf,
    /// The days to ingest. Other days in the cache are not touched.
    pub range: DateRange,
    pub layout: Layout,
    /// Whether to parse every day in the range again. If the manifest is unusable, the cache is rebuilt, which also
    /// drops days outside the range. A cache with another layout is rebuilt even without this flag if the range is
    /// [`DateRange::ALL`].
    pub force: bool,
}

/// The result of a run.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The current manifest, committed by this run or an earlier one.
    pub manifest: Manifest,
    /// The days that were parsed again.
    pub rebuilt_dates: Vec<Date>,
    /// Whether a new manifest was committed.
    pub committed: bool,
    /// The reason why an existing cache was unusable and had to be rebuilt.
    pub rebuild_reason: Option<String>,
}

/// Brings the cache up to date with the dataset within the given range. On error, nothing is committed.
pub fn run(dataset: &Dataset, options: &RunOptions, progress: &dyn Progress) -> Result<Outcome, Error> {
    run_with_disk(&Disk::default(), dataset, options, progress)
}

/// Like [`run`], but makes all file changes through `disk`.
pub fn run_with_disk(
    disk: &Disk,
    dataset: &Dataset,
    options: &RunOptions,
    progress: &dyn Progress,
) -> Result<Outcome, Error> {
    let writer = LockedDir::open(&options.cache, disk)?;
    let (old, rebuild_reason) = old_cache(dataset, options)?;
    let mut reused = BTreeMap::new();
    let mut stale_dates = Vec::new();
    for entry in old.iter().flat_map(|old| &old.manifest.partitions) {
        if !options.range.contains(entry.id.date) {
            reused.insert(entry.id.date, entry.clone());
        }
    }
    for date in dataset.dates(options.range) {
        let entry = old.as_ref().filter(|_| !options.force).and_then(|old| old.manifest.partition(date));
        match entry.map(|entry| reusable_entry(dataset, entry, &options.cache)).transpose()?.flatten() {
            Some(entry) => drop(reused.insert(date, entry)),
            None => stale_dates.push(date),
        }
    }

    let files = stale_dates.iter().map(|&date| dataset.files(date).len() as u64).sum();
    progress.start(files, stale_dates.iter().flat_map(|&date| dataset.files(date)).map(|file| file.bytes).sum());
    let built = build_all(dataset, options, &writer, &stale_dates, progress);
    progress.finish();

    let mut manifest = Manifest::new(&dataset.name, options.layout);
    manifest.rejected_files =
        dataset.undated_rejected().iter().map(|file| undated_entry(dataset, file)).collect::<Result<_, _>>()?;
    let mut days = reused.into_iter().map(|(date, entry)| (date, (entry, None))).collect::<BTreeMap<_, _>>();
    days.extend(built?.into_iter().map(|built| (built.entry.id.date, (built.entry.clone(), Some(built)))));
    let mut rejects = Vec::new();
    for (mut entry, built_day) in days.into_values() {
        let lines = built_day.map(|built_day| built_day.rejects);
        entry.rejects = entry.rejects.map(|span| {
            let offset = rejects.len() as u64;
            match (&lines, &old) {
                (Some(lines), _) => rejects.extend_from_slice(lines),
                (None, old) => rejects.extend_from_slice(old.as_ref().map_or(&[], |old| old.rejects_in_span(span))),
            }
            RejectsSpan { offset, ..span }
        });
        manifest.partitions.push(entry);
    }
    let rows = manifest.partitions.iter().flat_map(|entry| entry.rejects).map(|span| span.rows).sum();
    let unchanged_rejects = old.as_ref().filter(|old| old.rejects == rejects);
    manifest.rejects = match unchanged_rejects {
        Some(old) => old.manifest.rejects.clone(),
        None => writer.write_rejects(rows, &rejects)?,
    };
    // Commit whenever files were rewritten, even under the same names, because the directory must be synced.
    let committed = !stale_dates.is_empty() || old.is_none_or(|old| old.manifest != manifest);
    if committed {
        writer.commit(&manifest)?;
    }
    writer.sweep(&manifest)?;
    Ok(Outcome { manifest, rebuilt_dates: stale_dates, committed, rebuild_reason })
}

/// The cache of the previous run, with the content of its rejects file for reuse.
struct OldCache {
    manifest: Manifest,
    rejects: Vec<u8>,
}

impl OldCache {
    fn rejects_in_span(&self, span: RejectsSpan) -> &[u8] {
        &self.rejects[span.offset as usize..(span.offset + span.bytes) as usize]
    }
}

/// Returns the previous cache if it is usable, or else the reason to rebuild it. Both are `None` if there is no cache.
///
/// Fails if the cache is unusable and this run is not allowed to rebuild it.
fn old_cache(dataset: &Dataset, options: &RunOptions) -> Result<(Option<OldCache>, Option<String>), Error> {
    match check_owner(dataset, &options.cache).and_then(|()| read_old_cache(dataset, options)) {
        Ok(old) => Ok((Some(old), None)),
        Err(Error::NoCache(_)) => Ok((None, None)),
        // A full run rebuilds every day after a layout change anyway, whereas a partial run would drop the other days.
        Err(error @ Error::LayoutMismatch { .. }) if options.range == DateRange::ALL => {
            Ok((None, Some(error.to_string())))
        }
        Err(error) if options.force => Ok((None, Some(error.to_string()))),
        Err(error) => Err(error),
    }
}

/// Fails if the cache belongs to another dataset. A cache inside the dataset's directory belongs to it regardless of
/// the recorded name.
fn check_owner(dataset: &Dataset, cache: &Path) -> Result<(), Error> {
    let is_inside = || Some(cache.canonicalize().ok()?.starts_with(dataset.root.canonicalize().ok()?));
    match read_dataset_name(cache) {
        Some(found) if found != dataset.name && is_inside() != Some(true) => {
            Err(Error::DatasetMismatch { path: manifest_path(cache), found, required: dataset.name.clone() })
        }
        _ => Ok(()),
    }
}

fn read_old_cache(dataset: &Dataset, options: &RunOptions) -> Result<OldCache, Error> {
    let manifest = Manifest::read(&options.cache)?;
    let describe = |dataset: &str, layout: u32, zone_rows: usize| {
        [format!("dataset {dataset:?}"), format!("layout version {layout}"), format!("zones of {zone_rows} rows")]
    };
    let found = describe(&manifest.dataset, manifest.layout_version, manifest.zone_rows);
    let required = describe(&dataset.name, LAYOUT_VERSION, options.layout.zone_rows);
    let differing: Vec<usize> = (0..found.len()).filter(|&index| found[index] != required[index]).collect();
    if !differing.is_empty() {
        let list = |descriptions: &[String]| {
            differing.iter().map(|&index| descriptions[index].as_str()).collect::<Vec<_>>().join(", ")
        };
        let found = list(&found);
        let required = list(&required);
        return Err(Error::LayoutMismatch { path: manifest_path(&options.cache), found, required });
    }
    let mut rejects = Vec::new();
    if let Some(file) = &manifest.rejects {
        let path = options.cache.join(&file.file);
        let invalid_manifest = |reason: String| Error::BadManifest { path: manifest_path(&options.cache), reason };
        rejects = fs::read(&path)
            .map_err(|error| invalid_manifest(format!("cannot read its rejects file {}: {error}", file.file)))?;
        if blake3::hash(&rejects).to_hex().as_str() != file.digest {
            return Err(invalid_manifest(format!("its rejects file {} is corrupt", file.file)));
        }
    }
    let length = rejects.len() as u64;
    let is_in_bounds = |span: &RejectsSpan| span.offset.checked_add(span.bytes).is_some_and(|end| end <= length);
    if !manifest.partitions.iter().flat_map(|entry| &entry.rejects).all(is_in_bounds) {
        let reason = "it refers to data past the end of its rejects file".to_owned();
        return Err(Error::BadManifest { path: manifest_path(&options.cache), reason });
    }
    Ok(OldCache { manifest, rejects })
}

/// Returns the entry with current modification times if the day can be reused, or `None` if it must be parsed again.
fn reusable_entry(dataset: &Dataset, entry: &PartitionEntry, cache: &Path) -> Result<Option<PartitionEntry>, Error> {
    let files = dataset.files(entry.id.date);
    let has_file = fs::metadata(cache.join(&entry.file)).is_ok_and(|metadata| metadata.len() == entry.file_bytes);
    if !has_file || files.len() != entry.sources.len() {
        return Ok(None);
    }
    let mut entry = entry.clone();
    let mut buffer = Vec::new();
    for (file, source) in files.iter().zip(&mut entry.sources) {
        let is_outside = |rejection| rejection == Some(FileRejection::SymlinkOutside);
        let same_link_status = is_outside(file.rejection) == is_outside(source.rejection);
        if file.path != source.path || file.bytes != source.bytes || !same_link_status {
            return Ok(None);
        }
        if file.modified_ns != source.modified_ns {
            if digest_file(&dataset.root, file, &mut buffer)?.digest != source.digest {
                return Ok(None);
            }
            source.modified_ns = file.modified_ns;
        }
    }
    Ok(Some(entry))
}

/// A day that has been parsed and written.
struct BuiltDay {
    entry: PartitionEntry,
    /// Its rejected rows as JSON Lines.
    rejects: Vec<u8>,
}

fn build_all(
    dataset: &Dataset,
    options: &RunOptions,
    writer: &LockedDir,
    dates: &[Date],
    progress: &dyn Progress,
) -> Result<Vec<BuiltDay>, Error> {
    let mut largest_first = dates.to_vec();
    largest_first.sort_by_key(|&date| std::cmp::Reverse(dataset.csv_bytes(date)));
    // The bridge starts the days in order. Rayon would split a list in half, and could leave a large day to the end.
    let days = largest_first.into_iter().par_bridge();
    with_background_sync(|queue| days.map(|date| build_day(dataset, options, writer, date, progress, queue)).collect())
}

fn build_day(
    dataset: &Dataset,
    options: &RunOptions,
    writer: &LockedDir,
    date: Date,
    progress: &dyn Progress,
    sync_queue: &SyncQueue,
) -> Result<BuiltDay, Error> {
    let parsed =
        parse_date_with_progress(dataset, date, options.layout, &|bytes, rows| progress.file_done(bytes, rows))?;
    let partition = parsed.partition;
    let (entry, file) = encode_partition(&partition, parsed.sources)?;
    sync_queue.send(writer.write(&entry.file, &file)?);
    let mut rejects = Vec::new();
    write_lines(&parsed.rejects, &mut rejects);
    let rows = parsed.rejects.iter().map(|reject| reject.rows).sum();
    let span = RejectsSpan { offset: 0, bytes: rejects.len() as u64, rows };
    let entry = PartitionEntry { rejects: (span.rows > 0).then_some(span), ..entry };
    Ok(BuiltDay { entry, rejects })
}

fn undated_entry(dataset: &Dataset, file: &SourceFile) -> Result<SourceEntry, Error> {
    Ok(SourceEntry { digest: digest_file(&dataset.root, file, &mut Vec::new())?.digest, ..file.to_entry() })
}
