//! `--watch`: imports files as they are finished, until Ctrl-C. Errors are printed, and the import is retried.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use overlay_core::{DateRange, PartitionId};
use overlay_import::{ErrorKind, Options, Report, list_files};
use overlay_ingest::Dataset;
use xxhash_rust::xxh3::xxh3_64;

use super::Import;
use super::directory::{self, Directory, ParsedDirectory, ingest_error};
use super::files::{options_for, stage};
use super::finished_files::{FileState, FinishedFiles, POLL_INTERVAL};
use crate::cli::error::{CliError, Exit};

/// How long to wait after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

struct Watcher<'a, 'b> {
    import: &'a mut Import<'b>,
    locations: &'a [String],
    tracker: FinishedFiles,
    /// Whether the directory has had AirNow files. It is then not mistaken for ordinary files when it is emptied.
    is_airnow: bool,
    /// The AirNow partitions that were written.
    written: BTreeSet<PartitionId>,
    /// The ordinary files that were imported or skipped. Each is ignored until it changes.
    handled: BTreeMap<PathBuf, FileState>,
    /// The ordinary files whose rows are in the table.
    imported: BTreeSet<PathBuf>,
}

/// Runs until it is interrupted.
pub(super) async fn run(import: &mut Import<'_>, locations: &[String]) -> Result<Exit, CliError> {
    eprintln!("watching {}; press Ctrl-C to stop", locations.join(" "));
    let interrupt = import.interrupt;
    let mut last_listing_error = String::new();
    let mut watcher = Watcher {
        import,
        locations,
        tracker: Default::default(),
        is_airnow: false,
        written: Default::default(),
        handled: Default::default(),
        imported: Default::default(),
    };
    loop {
        let result = match watcher.list() {
            Ok((paths, dataset)) => match (watcher.tracker.poll(paths, Instant::now()), dataset) {
                (Some(finished), Some(dataset)) => watcher.add_airnow(dataset, &finished).await,
                (Some(finished), None) => watcher.add_files(finished).await,
                (None, _) => Ok(()),
            },
            Err(error) if error.to_single_line() == last_listing_error => Ok(()),
            Err(error) => {
                last_listing_error = error.to_single_line();
                Err(error)
            }
        };
        let pause = match result {
            Ok(()) => POLL_INTERVAL,
            Err(error) if error.exit == Exit::INTERRUPTED => return Err(error),
            Err(error) => {
                error.print();
                watcher.tracker.retry();
                RETRY_PAUSE
            }
        };
        interrupt.guard(tokio::time::sleep(pause)).await?;
    }
}

impl Watcher<'_, '_> {
    /// Lists the watched files, and returns their directory tree too if they are AirNow files.
    fn list(&mut self) -> Result<(Vec<PathBuf>, Option<Dataset>), CliError> {
        let dataset = match directory::recognize(self.locations, self.import.options)? {
            Some(Directory::AirNow(dataset)) => dataset,
            _ if self.is_airnow => Dataset::open(&self.locations[0]).map_err(|error| ingest_error(&error))?,
            _ => {
                let lists = self.locations.iter().map(|location| list_files(location));
                return Ok((lists.collect::<Result<Vec<_>, _>>().map_err(CliError::from_import)?.concat(), None));
            }
        };
        self.is_airnow = true;
        let files = dataset.dates(DateRange::ALL).flat_map(|date| dataset.files(date));
        Ok((files.map(|file| dataset.root.join(&file.path)).collect(), Some(dataset)))
    }

    /// Writes the days of the finished files that have changed since the last call.
    async fn add_airnow(&mut self, mut dataset: Dataset, finished: &[FileState]) -> Result<(), CliError> {
        let root = dataset.root.clone();
        let paths = finished.iter().map(|file| &file.path).collect::<BTreeSet<_>>();
        dataset.retain_files(|file| paths.contains(&root.join(&file.path)));
        let source = ParsedDirectory::parse(dataset.clone(), self.import.interrupt).await?;
        // A file that was reopened while it was parsed may end in the middle of a row.
        let current = Dataset::open(&root).map_err(|error| ingest_error(&error))?;
        let is_stable = |date| dataset.files(date).iter().all(|file| current.files(date).contains(file));
        // Replacing would remove the rows of every file that is not part of this write.
        let replace = self.import.options.replace
            && self.tracker.are_all_finished()
            && dataset.dates(DateRange::ALL).all(is_stable)
            && source.skipped_files().is_empty();
        let stable: BTreeSet<PartitionId> = source.partitions().filter(|id| is_stable(id.date)).collect();
        let partitions: Vec<_> = stable.iter().filter(|id| replace || !self.written.contains(id)).copied().collect();
        if partitions.is_empty() {
            source.report_problems();
        } else {
            self.import.redirect_airnow().await?;
            self.import.write_directory(&source, partitions, replace).await?;
        }
        self.written = stable;
        Ok(())
    }

    /// Imports the finished files that are new or have changed, in one write unless one of them is unusable.
    async fn add_files(&mut self, mut files: Vec<FileState>) -> Result<(), CliError> {
        if self.import.options.replace && self.tracker.are_all_finished() && self.try_add(&files, true).await? {
            return Ok(());
        }
        // Forget deleted files, so that memory is bounded by the size of the directory.
        self.handled.retain(|path, _| path.exists());
        self.imported.retain(|path| path.exists());
        files.retain(|file| self.handled.get(&file.path) != Some(file));
        if files.len() > 1 && self.try_add(&files, false).await? {
            return Ok(());
        }
        for file in files {
            if self.handled.get(&file.path) != Some(&file) && !self.try_add(std::slice::from_ref(&file), false).await? {
                self.handled.insert(file.path.clone(), file);
            }
        }
        Ok(())
    }

    /// Imports files in one write. Returns `false` if their content is at fault, so that a retry would not help.
    async fn try_add(&mut self, files: &[FileState], replace: bool) -> Result<bool, CliError> {
        self.import.fetch_entry().await?;
        let mut new_files = Vec::new();
        for file in files {
            if replace || !self.would_duplicate(&file.path).await? {
                new_files.push(file);
            } else {
                self.handled.insert(file.path.clone(), file.clone());
            }
        }
        if !new_files.is_empty() {
            let import = &*self.import;
            let locations: Vec<String> = new_files.iter().map(|file| file.path.display().to_string()).collect();
            let rejects_path = Some(unused_path(&import.rejects_path()));
            let options = Options { rejects_path, ..options_for(&import.given, import.entry.as_ref(), replace) };
            let staged = match stage(&locations, options, import.interrupt).await? {
                Ok(staged) => staged,
                Err(error) if error.kind == ErrorKind::Storage => return Err(CliError::from_import(error)),
                Err(error) => {
                    // The error of several files is printed when they are tried one by one.
                    if replace || files.len() == 1 {
                        CliError::from_import(error).print();
                    }
                    return Ok(false);
                }
            };
            // A file that was reopened while it was read may end in the middle of a row.
            if !new_files.iter().all(|file| file.is_current()) {
                self.tracker.retry();
                return Ok(true);
            }
            let report = &staged.prepared.report;
            let is_layout_new = import.appended_schema(false) != Some(&staged.prepared.schema);
            let columns = if is_layout_new { report.columns.clone() } else { Vec::new() };
            eprintln!("{}", Report { columns, ..report.clone() });
            // A logger may write the header long before the first row.
            new_files.retain(|file| !report.empty_files.contains(&file.path.display().to_string()));
            if report.rows_accepted > 0 {
                let keyless_files = new_files.iter().filter(|_| !staged.prepared.schema.has_unique_key);
                let paths = keyless_files.map(|file| path_digest(&file.path)).collect();
                self.import.write_staged(&staged, paths, replace).await?;
            }
            if report.rows_accepted > 0 || report.files == 0 {
                self.imported.extend(new_files.iter().map(|file| file.path.clone()));
            }
        }
        self.handled.extend(files.iter().map(|file| (file.path.clone(), file.clone())));
        Ok(true)
    }

    /// Returns whether rows of this path are in a table without a key. Warns if the file has changed since.
    async fn would_duplicate(&self, path: &Path) -> Result<bool, CliError> {
        let Import { entry, given, table, interrupt, .. } = &*self.import;
        let is_keyless = self.import.appended_schema(false).is_some_and(|schema| !schema.has_unique_key);
        let digest = path_digest(path);
        let is_registered =
            entry.as_ref().is_some_and(|entry| entry.sources.iter().any(|source| source.digest == digest));
        if !is_keyless || !(is_registered || self.imported.contains(path)) {
            return Ok(false);
        }
        let options = Options { dry_run: true, ..options_for(given, entry.as_ref(), false) };
        let staged = stage(&[path.display().to_string()], options, interrupt).await?;
        if !staged.is_ok_and(|staged| staged.prepared.report.files == 0) {
            eprintln!(
                "skipped {}: it has changed since it was imported, and {table} has no key to recognize its earlier \
                 rows by; to follow files that grow, create the table with --key",
                path.display()
            );
        }
        Ok(true)
    }
}

/// Returns the digest by which a table's sources record that a path was imported, whatever its content.
fn path_digest(path: &Path) -> u64 {
    xxh3_64(path.canonicalize().as_deref().unwrap_or(path).as_os_str().as_encoded_bytes())
}

/// Returns `path`, or else the first of `NAME.2.EXT`, `NAME.3.EXT` and so on that is not an existing file.
fn unused_path(path: &Path) -> PathBuf {
    let extension = path.extension().unwrap_or("csv".as_ref()).to_string_lossy();
    let numbered = (2u64..).map(|number| path.with_extension(format!("{number}.{extension}")));
    let mut candidates = std::iter::once(path.to_owned()).chain(numbered);
    candidates.find(|candidate| !candidate.is_file()).expect("there are more numbers than files")
}
