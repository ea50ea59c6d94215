//! Imports the two kinds of directory whose schema is known: hourly AirNow files, and the output of `table export`.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use overlay_core::plural::plural;
use overlay_core::{DateRange, PartitionId, observations};
use overlay_ingest::Dataset;
use overlay_ingest::progress::TerminalProgress;
use overlay_ingest::run::{RunOptions, run as ingest};
use overlay_output::table::format_count;
use overlay_storage::replicas::IMPORTED_DATASET_NAME;
use overlay_storage::{Error, Layout, PartitionDir};
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64;

use super::write::Rows;
use super::{Import, parser_stopped};
use crate::cli::arguments::ImportOptions;
use crate::cli::error::{CliError, Exit};
use crate::cli::interrupt::Interrupt;
use crate::cli::target::ingest_command;

/// Maximum number of skipped files that are listed by name.
const SKIPPED_FILES_SHOWN: usize = 10;
/// Name of the Parquet cache inside the imported directory. Nodes that serve the same files keep a separate cache,
/// because their partition ids depend on the dataset name. The ids in this cache depend only on content, so identical
/// files produce identical partitions in any location.
const CACHE_DIR: &str = ".overlay-added";

/// A directory that needs no inference.
pub enum Directory {
    AirNow(Dataset),
    Export(Box<PartitionDir>),
}

/// Returns the directory that `locations` name, or `None` if they are ordinary files. Warns if they are only a part of
/// a directory of AirNow files.
///
/// # Errors
/// Fails if such a directory is combined with other paths, or with options for ordinary files.
pub fn recognize(locations: &[String], options: &ImportOptions) -> Result<Option<Directory>, CliError> {
    for location in locations.iter().filter(|location| Path::new(location).is_dir()) {
        let opened = match PartitionDir::open(location) {
            Err(error) if error.is_not_found() => Dataset::open(location).map(Directory::AirNow),
            partition_dir => partition_dir.map(Box::new).map(Directory::Export),
        };
        let (directory, kind) = match opened {
            Ok(Directory::AirNow(dataset)) if dataset.dates(DateRange::ALL).next().is_none() => continue,
            Ok(directory @ Directory::AirNow(_)) => (directory, "a directory of AirNow files"),
            Ok(directory) => (directory, "an export"),
            Err(error) if error.is_not_found() => continue,
            Err(error) => return Err(ingest_error(&error)),
        };
        let problem = match (locations.len(), options.has_file_options()) {
            (1, false) => return Ok(Some(directory)),
            (1, true) => "its schema is fixed and the only options are --table, --replace, --watch, --tag and --team",
            _ => "it must be the only path",
        };
        return Err(CliError::new(Exit::USAGE, format!("{location} is {kind}, so {problem}"))
            .hint("to read its files as ordinary ones, name them with a pattern"));
    }
    if let Some(root) = locations.first().and_then(|location| enclosing_airnow_directory(location)) {
        eprintln!(
            "warning: these files are read as ordinary CSV, without the air-quality views. If they are AirNow's, \
             import {} instead, or copy some days to DIR/data/ and import DIR",
            root.display()
        );
    }
    Ok(None)
}

/// Returns the directory of AirNow files of which `location` is `data` or one day.
fn enclosing_airnow_directory(location: &str) -> Option<PathBuf> {
    let path = std::path::absolute(location).ok()?;
    let name = path.file_name()?.to_str()?;
    let is_day = name.len() == "YYYYMMDD".len() && name.bytes().all(|byte| byte.is_ascii_digit());
    let data_dir = if is_day { path.parent()? } else { path.as_path() };
    if !data_dir.ends_with("data") {
        return None;
    }
    let dataset = Dataset::open(data_dir.parent()?).ok()?;
    let has_days = dataset.dates(DateRange::ALL).next().is_some();
    has_days.then_some(dataset.root)
}

impl Import<'_> {
    pub(super) async fn add_airnow(&mut self, dataset: Dataset) -> Result<Exit, CliError> {
        let source = ParsedDirectory::parse(dataset, self.interrupt).await?;
        self.redirect_airnow().await?;
        self.add_directory(&source).await
    }

    /// Continues with the companion table, if AirNow's files need one.
    pub(super) async fn redirect_airnow(&mut self) -> Result<(), CliError> {
        if let Some(companion) = &self.observations_companion {
            *self = self.redirect(companion, &observations::table()).await?;
        }
        Ok(())
    }

    pub(super) async fn add_export(&mut self, root: &str, partition_dir: PartitionDir) -> Result<Exit, CliError> {
        self.add_directory(&ParsedDirectory {
            root: root.into(),
            partition_dir: Arc::new(partition_dir),
            _temp_dir: None,
        })
        .await
    }

    async fn add_directory(&mut self, source: &ParsedDirectory) -> Result<Exit, CliError> {
        let schema = &source.partition_dir.manifest().schema;
        let replace = self.options.replace;
        if let Some(Err(difference)) = self.appended_schema(replace).map(|table| table.merged_with(schema)) {
            let message = format!("nothing was added: the rows do not fit table {:?}: {difference}", self.table);
            return Err(CliError::new(Exit::USAGE, message).hint("choose another --table, or use --replace"));
        }
        self.write_directory(source, source.partitions().collect(), replace).await
    }

    /// Writes some partitions of a directory, and reports its skipped files and rejected rows.
    pub(super) async fn write_directory(
        &mut self,
        source: &ParsedDirectory,
        partitions: Vec<PartitionId>,
        replace: bool,
    ) -> Result<Exit, CliError> {
        let has_problems = source.report_problems();
        if partitions.is_empty() {
            return Err(CliError::new(Exit::FAILED, "nothing was added: no file has a valid row"));
        }
        if replace && !source.skipped_files().is_empty() {
            let error =
                CliError::new(Exit::FAILED, "nothing was added: --replace would remove the rows of the skipped files");
            return Err(error.hint("repair or delete those files, or omit --replace"));
        }
        let mut sources = BTreeSet::new();
        if !source.partition_dir.manifest().schema.has_unique_key {
            // The table may merge these partitions with others, after which only this digest identifies the export.
            sources.insert(xxh3_64(&partitions.iter().flat_map(|id| id.digest.to_le_bytes()).collect::<Vec<_>>()));
        }
        let has_expired_rows = self
            .write(Rows {
                partition_dir: &source.partition_dir,
                partitions,
                sources,
                replace,
                unstated_columns: Default::default(),
            })
            .await?;
        Ok(if has_problems || has_expired_rows { Exit::PARTIAL } else { Exit::OK })
    }
}

pub fn ingest_error(error: &Error) -> CliError {
    let cli_error = CliError::from_error(Exit::FAILED, error);
    match error.hint() {
        Some(hint) => cli_error.hint(hint),
        None => cli_error,
    }
}

/// The parsed contents of a directory.
pub struct ParsedDirectory {
    root: PathBuf,
    partition_dir: Arc<PartitionDir>,
    /// Holds the cache if the directory is read-only.
    _temp_dir: Option<TempDir>,
}

impl ParsedDirectory {
    /// Parses the files that have changed since the directory was last imported.
    pub async fn parse(dataset: Dataset, interrupt: &Interrupt) -> Result<ParsedDirectory, CliError> {
        let parsed =
            interrupt.guard(tokio::task::spawn_blocking(move || ParsedDirectory::parse_blocking(dataset))).await?;
        parsed.map_err(|error| parser_stopped(&error))?.map_err(|error| ingest_error(&error))
    }

    fn parse_blocking(dataset: Dataset) -> Result<ParsedDirectory, Error> {
        let dataset = dataset.with_name(IMPORTED_DATASET_NAME);
        let (partition_dir, temp_dir) = match build_cache(&dataset, &dataset.root.join(CACHE_DIR)) {
            Err(Error::Io { source, .. })
                if matches!(source.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) =>
            {
                let failed = |source| Error::Io { action: "create a directory in", path: std::env::temp_dir(), source };
                let temporary = tempfile::tempdir().map_err(failed)?;
                (build_cache(&dataset, temporary.path())?, Some(temporary))
            }
            partition_dir => (partition_dir?, None),
        };
        Ok(ParsedDirectory { root: dataset.root, partition_dir: Arc::new(partition_dir), _temp_dir: temp_dir })
    }

    /// Returns the partitions that have rows.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.partition_dir.manifest().partitions.iter().filter(|entry| entry.rows > 0).map(|entry| entry.id)
    }

    /// Returns the path of each file without a valid row, and the reason.
    pub fn skipped_files(&self) -> Vec<(&str, &'static str)> {
        let manifest = self.partition_dir.manifest();
        let files = manifest.partitions.iter().flat_map(|entry| &entry.sources).chain(&manifest.rejected_files);
        let skipped = files.filter(|file| file.accepted == 0);
        skipped
            .map(|file| (file.path.as_str(), file.rejection.map_or("no valid row", |reason| reason.name())))
            .collect()
    }

    /// Prints the skipped files and the number of rejected rows. Returns whether there were any.
    pub fn report_problems(&self) -> bool {
        let directory = &self.root;
        let skipped = self.skipped_files();
        for (path, reason) in skipped.iter().take(SKIPPED_FILES_SHOWN) {
            eprintln!("skipped {}: {reason}", directory.join(path).display());
        }
        let rejected = self.partition_dir.manifest().rejects.as_ref().map_or(0, |rejects| rejects.rows);
        let has_problems = !skipped.is_empty() || rejected > 0;
        if has_problems {
            let files = plural(skipped.len(), "file");
            let rows = plural(format_count(rejected), "row");
            eprintln!("{files} skipped, {rows} rejected; run `{}` for details", ingest_command(directory, ""));
        }
        has_problems
    }
}

/// Brings the Parquet cache in `directory` up to date and opens it.
fn build_cache(dataset: &Dataset, directory: &Path) -> Result<PartitionDir, Error> {
    let range = DateRange::ALL;
    let layout = Layout::default();
    ingest(
        dataset,
        &RunOptions { cache: directory.to_owned(), range, layout, force: false },
        &TerminalProgress::new(),
    )?;
    PartitionDir::open(directory)
}
