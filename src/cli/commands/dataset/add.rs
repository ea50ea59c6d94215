//! `overlay dataset add`: parses a directory, uploads the partitions that the cluster lacks, and writes them to a
//! dataset.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use overlay_client::Client;
use overlay_client::datasets::{UploadCount, new_change_id};
use overlay_core::plural::{agree, plural};
use overlay_core::{DateRange, PartitionId, Team};
use overlay_ingest::progress::TerminalProgress;
use overlay_ingest::replicas::ADDED_DATASET_NAME;
use overlay_ingest::run::{RunOptions, run as ingest};
use overlay_ingest::{Cache, Dataset, Error, Layout, PartitionEntry};
use overlay_transport::services::{AddOutcome, DatasetAddition};
use tempfile::TempDir;

use super::to_cli_error;
use super::watch::{FinishedFiles, POLL_INTERVAL};
use crate::cli::arguments::{DatasetAddArgs, GlobalArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::table::{format_bytes, format_count};
use crate::cli::target;
use crate::node::runtime::os;

/// How long `--watch` waits after a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Maximum number of skipped files that are listed by name.
const SKIPPED_FILES_SHOWN: usize = 10;
/// Niceness added to the parsing threads. Scan threads use the same value.
const PARSE_NICENESS: i32 = 10;
/// Name of the Parquet cache inside the added directory. Nodes that serve the same files keep a separate cache, because
/// their partition ids depend on the dataset name. The ids in this cache depend only on content, so identical files
/// produce identical partitions in any location.
const CACHE_DIR: &str = ".overlay-added";

/// Adds the directory once, or with `--watch` whenever files in it are finished.
pub async fn run(global: &GlobalArgs, client: &Client, arguments: DatasetAddArgs) -> Result<Exit, CliError> {
    // An export is complete and does not change.
    if arguments.watch && Cache::open(&arguments.folder).is_err() {
        return watch(global, client, &arguments).await;
    }
    let directory = arguments.folder.clone();
    let source = parse_in_background(move || ParsedDirectory::open(&directory)).await?;
    let partitions = source.partitions().map(|entry| entry.id).collect();
    write(global, client, &arguments, &source, partitions, arguments.replace).await
}

/// Runs until it is interrupted. Errors are printed and the write is retried.
async fn watch(global: &GlobalArgs, client: &Client, arguments: &DatasetAddArgs) -> Result<Exit, CliError> {
    eprintln!("watching {}; press Ctrl-C to stop", arguments.folder.display());
    let (mut files, mut added_partitions, mut last_error) = (FinishedFiles::default(), BTreeSet::new(), String::new());
    loop {
        let result = match files.poll(&arguments.folder, Instant::now()) {
            Ok(Some(dataset)) => {
                write_finished(global, client, arguments, dataset, &mut files, &mut added_partitions).await
            }
            Ok(None) => Ok(()),
            Err(error) if error.to_string() == last_error => Ok(()),
            Err(error) => {
                last_error = error.to_string();
                Err(ingest_error(&error))
            }
        };
        if let Err(error) = &result {
            error.print();
            files.retry();
        }
        tokio::time::sleep(if result.is_ok() { POLL_INTERVAL } else { RETRY_PAUSE }).await;
    }
}

/// Writes the finished files in `dataset`. `added_partitions` contains the partitions that earlier calls wrote.
async fn write_finished(
    global: &GlobalArgs,
    client: &Client,
    arguments: &DatasetAddArgs,
    dataset: Dataset,
    files: &mut FinishedFiles,
    added_partitions: &mut BTreeSet<PartitionId>,
) -> Result<(), CliError> {
    let source = parse_in_background(move || ParsedDirectory::parse(dataset)).await?;
    // A file that was reopened while it was parsed may end in the middle of a row.
    let modified_dates = files.modified_dates(&arguments.folder).map_err(|error| ingest_error(&error))?;
    // Replacing would remove the rows of every file that is not part of this write.
    let replace =
        arguments.replace && files.are_all_finished() && modified_dates.is_empty() && source.skipped_files().is_empty();
    let stable = source.partitions().map(|entry| entry.id).filter(|id| !modified_dates.contains(&id.date));
    let stable_partitions: BTreeSet<PartitionId> = stable.collect();
    let partitions: Vec<PartitionId> =
        stable_partitions.iter().filter(|id| replace || !added_partitions.contains(id)).copied().collect();
    if partitions.is_empty() {
        source.report_problems(&arguments.folder);
    } else {
        write(global, client, arguments, &source, partitions, replace).await?;
    }
    *added_partitions = stable_partitions;
    Ok(())
}

/// Runs `parse` on a blocking thread at reduced priority.
async fn parse_in_background(
    parse: impl FnOnce() -> Result<ParsedDirectory, Error> + Send + 'static,
) -> Result<ParsedDirectory, CliError> {
    let task = move || {
        // Local nodes and their clients take priority. Threads spawned from here inherit the niceness.
        os::lower_thread_priority(PARSE_NICENESS);
        parse()
    };
    let joined = tokio::task::spawn_blocking(task).await;
    let parsed = joined.map_err(|error| {
        CliError::with_cause(
            Exit::FAILED,
            "nothing was added: the task that parses the CSV files stopped unexpectedly",
            &error,
        )
    })?;
    parsed.map_err(|error| ingest_error(&error))
}

fn ingest_error(error: &Error) -> CliError {
    let cli_error = CliError::from_error(Exit::FAILED, error);
    match error.hint() {
        Some(hint) => cli_error.hint(hint),
        None => cli_error,
    }
}

async fn write(
    global: &GlobalArgs,
    client: &Client,
    arguments: &DatasetAddArgs,
    source: &ParsedDirectory,
    partitions: Vec<PartitionId>,
    replace: bool,
) -> Result<Exit, CliError> {
    let has_problems = source.report_problems(&arguments.folder);
    if partitions.is_empty() {
        return Err(CliError::new(Exit::FAILED, "nothing was added: no file has a valid row"));
    }
    if replace && !source.skipped_files().is_empty() {
        let error =
            CliError::new(Exit::FAILED, "nothing was added: --replace would remove the rows of the skipped files");
        return Err(error.hint("repair or delete those files, or omit --replace"));
    }
    let addition = DatasetAddition {
        name: arguments.name.clone(),
        schema: source.cache.manifest().schema.clone(),
        partitions,
        sources: BTreeSet::new(),
        tags: arguments.tags.iter().cloned().collect(),
        team: arguments.team.as_deref().map(Team::from),
        replace,
        change: new_change_id().map_err(to_cli_error(client))?,
    };
    let (upload_count, started) = (UploadCount::default(), Instant::now());
    let outcome = client.add_dataset(&source.cache, addition, &upload_count).await.map_err(to_cli_error(client))?;
    let flag = target::config_flag(global);
    print_outcome(&arguments.name, &outcome, &upload_count, started.elapsed(), &flag);
    if outcome.nodes_notified == 1 && outcome.replicas > 0 && !outcome.summary.is_unchanged() {
        let status = client.status(Duration::from_secs(2)).await;
        if !status.is_ok_and(|status| status.members.len() == 1) {
            eprintln!("no other node has received this change yet; check `overlay{flag} status`");
        }
    }
    Ok(if has_problems { Exit::PARTIAL } else { Exit::OK })
}

/// The parsed contents of a directory.
struct ParsedDirectory {
    cache: Arc<Cache>,
    /// Holds the cache if the directory is read-only.
    _temp_dir: Option<TempDir>,
}

impl ParsedDirectory {
    /// Opens an export, or parses CSV files.
    fn open(directory: &Path) -> Result<ParsedDirectory, Error> {
        match Cache::open(directory) {
            Ok(cache) => Ok(ParsedDirectory { cache: Arc::new(cache), _temp_dir: None }),
            Err(error) if error.is_not_found() => ParsedDirectory::parse(Dataset::open(directory)?),
            Err(error) => Err(error),
        }
    }

    fn parse(dataset: Dataset) -> Result<ParsedDirectory, Error> {
        let dataset = dataset.with_name(ADDED_DATASET_NAME);
        match build_cache(&dataset, &dataset.root.join(CACHE_DIR)) {
            Err(Error::Io { source, .. })
                if matches!(source.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) =>
            {
                let failed = |source| Error::Io { action: "create a directory in", path: std::env::temp_dir(), source };
                let temporary = tempfile::tempdir().map_err(failed)?;
                let cache = Arc::new(build_cache(&dataset, temporary.path())?);
                Ok(ParsedDirectory { cache, _temp_dir: Some(temporary) })
            }
            cache => Ok(ParsedDirectory { cache: Arc::new(cache?), _temp_dir: None }),
        }
    }

    /// Returns the partitions that have rows.
    fn partitions(&self) -> impl Iterator<Item = &PartitionEntry> {
        self.cache.manifest().partitions.iter().filter(|entry| entry.rows > 0)
    }

    /// Returns the path of each file without a valid row, and the reason.
    fn skipped_files(&self) -> Vec<(&str, &'static str)> {
        let manifest = self.cache.manifest();
        let files = manifest.partitions.iter().flat_map(|entry| &entry.sources).chain(&manifest.rejected_files);
        let skipped = files.filter(|file| file.accepted == 0);
        skipped
            .map(|file| (file.path.as_str(), file.rejection.map_or("no valid row", |reason| reason.name())))
            .collect()
    }

    /// Prints the skipped files and the number of rejected rows. Returns whether there were any.
    fn report_problems(&self, directory: &Path) -> bool {
        let skipped = self.skipped_files();
        for (path, reason) in skipped.iter().take(SKIPPED_FILES_SHOWN) {
            eprintln!("skipped {}: {reason}", directory.join(path).display());
        }
        let rejected = self.cache.manifest().rejects.as_ref().map_or(0, |rejects| rejects.rows);
        let has_problems = !skipped.is_empty() || rejected > 0;
        if has_problems {
            let (files, rows) = (plural(skipped.len(), "file"), plural(format_count(rejected), "row"));
            eprintln!("{files} skipped, {rows} rejected; run `overlay-ingest {}` for details", directory.display());
        }
        has_problems
    }
}

/// Brings the Parquet cache in `directory` up to date and opens it.
fn build_cache(dataset: &Dataset, directory: &Path) -> Result<Cache, Error> {
    let (range, layout) = (DateRange::ALL, Layout::default());
    ingest(
        dataset,
        &RunOptions { cache: directory.to_owned(), range, layout, force: false },
        &TerminalProgress::new(),
    )?;
    Cache::open(directory)
}

fn print_outcome(name: &str, outcome: &AddOutcome, upload_count: &UploadCount, elapsed: Duration, config_flag: &str) {
    let summary = &outcome.summary;
    let size = format!("{}, {}", plural(summary.days, "day"), plural(format_count(summary.rows), "row"));
    let [inserted, updated, unchanged, removed] =
        [summary.written.inserted, summary.written.updated, summary.written.unchanged, summary.rows_removed()]
            .map(format_count);
    let removed = if summary.rows_removed() > 0 { format!(", {removed} removed") } else { String::new() };
    println!("rows: {inserted} inserted, {updated} updated, {unchanged} unchanged{removed}");
    if summary.is_unchanged() {
        println!("{name} is already up to date: {size}, version {}", summary.version);
        return;
    }
    println!("{name} is at version {}: {size}", summary.version);
    println!(
        "sent {}, {}, in {:.1} s; each day is on {}, {} {} of it",
        plural(upload_count.partitions.load(Ordering::Relaxed), "day"),
        format_bytes(upload_count.bytes.load(Ordering::Relaxed)),
        elapsed.as_secs_f64(),
        plural(outcome.replicas, "node"),
        plural(outcome.nodes_notified, "node"),
        agree(outcome.nodes_notified, "knows", "know")
    );
    if summary.rows_before == 0 {
        eprintln!(
            "query it with: overlay{config_flag} sql \"SELECT parameter, count(*) FROM {name} GROUP BY parameter\""
        );
    }
}
