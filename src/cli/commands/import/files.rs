//! Imports files of any schema through `overlay_import`, which does all reading and inference.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use overlay_client::tables::new_change_id;
use overlay_cluster::tables::TableEntry;
use overlay_core::TableSchema;
use overlay_core::stats::{ColumnStats, PartitionStats};
use overlay_import::{ExistingTable, Input, Options, Prepared, Report};
use overlay_node::air::write::companion::Companion;
use overlay_node::import_select::EnginePlanner;
use overlay_transport::services::TableEdit;
use tempfile::TempDir;

use super::progress::ImportProgress;
use super::write::Rows;
use super::{Import, STDIN, parser_stopped};
use crate::cli::error::{CliError, Exit, to_cli_error};
use crate::cli::interrupt::Interrupt;

/// The directory for temporary files unless `TMPDIR` is set. They can be as large as the input, and `/tmp` is often in
/// memory.
const DISK_TEMP_DIR: &str = "/var/tmp";
/// How long to wait for a cancelled import to stop. It cannot while it is blocked on a pipe.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

/// The partitions of some files. Dropping it deletes all temporary files.
pub struct Staged {
    pub prepared: Prepared,
    _temp_dir: TempDir,
}

/// Reads the locations and builds their partitions, showing a progress bar.
///
/// The inner error is the library's, which depends on the input. The outer one is Ctrl-C or a fault of this process.
pub async fn stage(
    locations: &[String],
    options: Options,
    interrupt: &Interrupt,
) -> Result<Result<Staged, overlay_import::Error>, CliError> {
    let input = |location: &String| match location.as_str() {
        STDIN => Input::Reader { name: "stdin".to_owned(), reader: Box::new(std::io::stdin()) },
        _ => Input::Location(location.clone()),
    };
    let inputs = locations.iter().map(input).collect();
    let temp_dir = temp_dir()?;
    let progress = Arc::new(ImportProgress::new());
    let cancel = Arc::clone(&options.cancel);
    let shown = Arc::clone(&progress);
    let options = Options {
        planner: Some(Arc::new(EnginePlanner(overlay_air_quality::extension()))),
        progress: Some(Arc::new(move |update| shown.show(update))),
        temp_dir: Some(temp_dir.path().to_owned()),
        ..options
    };
    let mut task = tokio::task::spawn_blocking(move || overlay_import::prepare(inputs, &options));
    let outcome = interrupt.guard(&mut task).await;
    if outcome.is_err() {
        cancel.store(true, Ordering::Relaxed);
        let _ = tokio::time::timeout(CANCEL_TIMEOUT, task).await;
    }
    progress.clear();
    let prepared = outcome?.map_err(|error| parser_stopped(&error))?;
    Ok(prepared.map(|prepared| Staged { prepared, _temp_dir: temp_dir }))
}

fn temp_dir() -> Result<TempDir, CliError> {
    let create = |parent: PathBuf| TempDir::with_prefix_in("overlay-import-", parent);
    let on_disk = std::env::var_os("TMPDIR").is_none().then(|| create(DISK_TEMP_DIR.into()).ok()).flatten();
    on_disk.map_or_else(|| create(std::env::temp_dir()), Ok).map_err(|error| {
        CliError::with_cause(Exit::FAILED, "cannot create a temporary directory", &error)
            .hint("set TMPDIR (TMP on Windows) to a writable directory")
    })
}

/// Returns the options for importing into the table of `entry`, which is `None` for a new table.
pub(super) fn options_for(given: &Options, entry: Option<&TableEntry>, replace: bool) -> Options {
    let mut options = Options { cancel: Arc::default(), ..given.clone() };
    let Some((entry, version)) = entry.and_then(|entry| Some((entry, entry.current()?))) else { return options };
    let schema = version.schema.clone();
    if replace {
        options.replaced = Some(schema);
    } else {
        options.existing = Some(ExistingTable { schema, sources: entry.source_digests() });
    }
    options
}

/// Prints the spec on stdout and the report on stderr.
pub(super) async fn dry_run(
    locations: &[String],
    given: &Options,
    entry: Option<&TableEntry>,
    companion: Option<&Companion>,
    replace: bool,
    interrupt: &Interrupt,
) -> Result<Exit, CliError> {
    let mut options =
        Options { dry_run: true, companion: companion.map(Companion::state), ..options_for(given, entry, replace) };
    // A file that was imported before must still be read to describe it.
    options.existing.iter_mut().for_each(|table| table.sources.clear());
    let Prepared { spec, report, is_for_companion, .. } =
        stage(locations, options, interrupt).await?.map_err(CliError::from_import)?.prepared;
    eprintln!("{report}");
    if is_for_companion && let Some(companion) = companion {
        eprintln!("{}", companion.note());
    }
    print!("{}", spec.to_toml());
    exit_for(&report)
}

/// Returns the exit code for the rows of a report, or an error if there is nothing to import.
fn exit_for(report: &Report) -> Result<Exit, CliError> {
    let is_repeated = report.files == 0 && !report.skipped_files.is_empty();
    let reason = match (report.rows_accepted, report.rows_rejected) {
        (1.., 1..) => return Ok(Exit::PARTIAL),
        (1.., 0) => return Ok(Exit::OK),
        (0, 1..) => "no row is valid",
        (0, 0) if is_repeated => return Ok(Exit::OK),
        (0, 0) if report.rows_filtered > 0 => "the WHERE clause of the spec keeps no row",
        (0, 0) => "the input has no rows",
    };
    Err(CliError::new(Exit::FAILED, format!("nothing was added: {reason}")))
}

/// Returns whether a table without a key has a partition of the same period and source as a new one, judged by their
/// statistics.
fn mixes_with_stored_rows(Prepared { schema, partition_dir, .. }: &Prepared, entry: &TableEntry) -> bool {
    let Some(version) = entry.current().filter(|_| !schema.has_unique_key) else { return false };
    for old in version.partitions.iter().filter_map(|partition| partition.metadata.stats.as_ref()) {
        for new in partition_dir.manifest().partitions.iter().map(|partition| &partition.stats) {
            let Some((a, b)) = new.time_bounds(schema).zip(old.time_bounds(&version.schema)) else { continue };
            if a.min <= b.max && b.min <= a.max && !have_other_sources(new, old, schema) {
                return true;
            }
        }
    }
    false
}

/// Returns whether some column may tell the rows of two partitions apart.
fn have_other_sources(new: &PartitionStats, old: &PartitionStats, schema: &TableSchema) -> bool {
    use ColumnStats::{Floats, Integers, Texts};
    (0..schema.columns.len()).any(|column| match (new.column(column), old.column(column)) {
        (Some(Texts(a)), Some(Texts(b))) => a != b && !a.iter().any(|text| b.contains(text)),
        (Some(Integers(a)), Some(Integers(b))) => a.min == a.max && !(b.min..=b.max).contains(&a.min),
        (Some(Floats(a)), Some(Floats(b))) => a.min == a.max && !(b.min..=b.max).contains(&a.min),
        // Only the leading tag has statistics of its strings.
        _ => schema.series_key.contains(&column),
    })
}

impl Import<'_> {
    /// Imports the locations once.
    pub(super) async fn add_files(&mut self, locations: &[String]) -> Result<Exit, CliError> {
        let replace = self.options.replace;
        let options = Options {
            rejects_path: Some(self.rejects_path()),
            ..options_for(&self.given, self.entry.as_ref(), replace)
        };
        let staged = stage(locations, options, self.interrupt).await?.map_err(CliError::from_import)?;
        eprintln!("{}", staged.prepared.report);
        let exit = exit_for(&staged.prepared.report)?;
        if !replace && self.entry.as_ref().is_some_and(|entry| mixes_with_stored_rows(&staged.prepared, entry)) {
            eprintln!(
                "warning: {} has no key and already has rows of this period; if they are of another sensor and no \
                 column names it, import all files with --file-column NAME --replace",
                self.table
            );
        }
        let had_retention = self.entry.as_ref().is_some_and(|entry| entry.expiry.unix_ms > 0);
        if had_retention && !staged.prepared.report.skipped_files.is_empty() {
            eprintln!(
                "note: some rows of the skipped files may have expired; to reload them, import all files with --replace"
            );
        }
        if staged.prepared.report.rows_accepted > 0 {
            let has_expired_rows = self.write_staged(&staged, BTreeSet::new(), replace).await?;
            self.print_jurisdiction(&staged.prepared.schema).await;
            if has_expired_rows {
                return Ok(Exit::PARTIAL);
            }
        } else {
            println!("{} is already up to date: every file was imported before", self.table);
            self.add_tags().await?;
        }
        Ok(exit)
    }

    /// Writes the staged rows, and registers `more_sources` together with the digests of their files. Returns whether
    /// some rows have expired.
    pub(super) async fn write_staged(
        &mut self,
        Staged { prepared, .. }: &Staged,
        more_sources: BTreeSet<u64>,
        replace: bool,
    ) -> Result<bool, CliError> {
        if !replace && let Some(refusal) = &self.append_refusal {
            return Err(CliError::new(Exit::USAGE, refusal.clone()));
        }
        let partitions = prepared.partition_dir.manifest().partitions.iter().map(|entry| entry.id).collect();
        let rows = Rows {
            partition_dir: &prepared.partition_dir,
            partitions,
            sources: &prepared.sources | &more_sources,
            replace,
            unstated_columns: prepared.unstated_columns.clone(),
        };
        if prepared.is_for_companion
            && let Some(companion) = &self.readings_companion
        {
            let has_expired_rows = self.redirect(companion, &prepared.schema).await?.write(rows).await?;
            if let Some(note) = self.interrupt.guard(companion.adopt_time_zones(self.client, prepared)).await? {
                eprintln!("{note}");
            }
            return Ok(has_expired_rows);
        }
        self.write(rows).await
    }

    pub(super) fn rejects_path(&self) -> PathBuf {
        self.options.rejects.clone().unwrap_or_else(|| format!("{}.rejects.csv", self.table).into())
    }

    /// Applies `--tag` when there are no rows to write.
    async fn add_tags(&self) -> Result<(), CliError> {
        let added: BTreeSet<String> = self.options.tags.iter().cloned().collect();
        if self.entry.as_ref().is_some_and(|entry| !added.is_subset(&entry.tags)) {
            let edit = TableEdit::Tag { added, removed: BTreeSet::new() };
            let failed = to_cli_error(self.client);
            let change = new_change_id().map_err(&failed)?;
            self.interrupt.guard(self.client.edit_table(&self.table, &edit, change)).await?.map_err(failed)?;
        }
        Ok(())
    }
}
