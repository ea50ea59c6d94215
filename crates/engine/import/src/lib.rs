//! Turns CSV, JSON, Excel, Parquet and Arrow data of any schema into a temporary directory of sorted partitions.
//!
//! This crate deliberately knows nothing of clusters, and has no SQL engine. [`prepare`] runs these phases:
//!
//! 1. `read` parses the inputs into staged blocks in which every text column is a dictionary, and profiles their values.
//! 2. `plan` decides the types, the time column and the key from the profiles of the whole input.
//! 3. `convert` parses the values to their types. If the spec has a select, it also runs that, and its output is planned
//!    and converted in turn.
//! 4. `sort` distributes the rows to buckets by time, then sorts and encodes each bucket by itself.
//! 5. `report` explains what was decided and what became of every row.
//!
//! The phases share the other modules:
//!
//! - `options` and `spec` are the caller's input, and `settings` is their parsed form. If the first file has the layout of
//!   a `preset`, that completes the spec, as do the table's `stored_options`.
//! - `values`, `strings`, `sql_types` and `names` handle single values, text columns, types and column names.
//! - `pipeline` runs jobs in parallel, and `spool` holds rows between phases. It overflows to a temporary file.
//! - `rejects` collects bad rows, `bad_files` the errors of single files, and `error` describes a failed import.
//!
//! [`open_in_place`] skips all phases for a Parquet file that is only queried.
//!
//! Invariants:
//!
//! - Each input is read once, and memory does not grow with its rows. Only a workbook or a single JSON object is held whole.
//! - Every row that is read is accepted, rejected with a reason, or removed by the select's `WHERE` clause.
//! - A value is never rounded to fit an integer, decimal or time column.
//! - The same inputs and options give the same partitions.
//!
//! # Example
//!
//! ```
//! use overlay_import::{Input, Options, prepare};
//!
//! let csv = "Time,Sensor,PM25\n2024-01-01 00:00,007,3.5\n2024-01-01 01:00,007,NA\nincomplete\n";
//! let input = Input::Reader { name: "sensors.csv".to_owned(), reader: Box::new(csv.as_bytes()) };
//! let prepared = prepare(vec![input], &Options::default())?;
//!
//! let types: Vec<_> = prepared.report.columns.iter().map(|column| column.sql_type.as_str()).collect();
//! assert_eq!(types, ["TIMESTAMP", "VARCHAR", "DOUBLE"]);
//! assert_eq!((prepared.report.rows_accepted, prepared.report.rows_rejected), (2, 1));
//! assert_eq!(prepared.partition_dir.manifest().partitions.len(), 1);
//! # Ok::<(), overlay_import::Error>(())
//! ```

mod bad_files;
mod convert;
mod error;
mod in_place;
mod names;
mod options;
mod pipeline;
mod plan;
mod preset;
mod read;
mod rejects;
mod report;
mod settings;
mod sort;
mod spec;
mod spool;
mod sql_types;
mod stored_options;
mod strings;
mod values;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use overlay_core::TableSchema;
use overlay_core::upsert::UnstatedColumns;
use overlay_storage::replicas::IMPORTED_DATASET_NAME;
use overlay_storage::{PartitionDir, PartitionDirWriter};
use xxhash_rust::xxh3::Xxh3;

use crate::bad_files::BadFiles;
use crate::convert::{repeated_hour, select};
use crate::plan::{Plan, layout, time_options};
use crate::preset::Recognizer;
use crate::preset::readings::Findings;
use crate::read::Inputs;
use crate::read::staged::Staged;
use crate::rejects::RejectLog;
use crate::report::summary::Summary;
use crate::settings::Settings;
use crate::sort::buckets::Buckets;
use crate::sort::ranges::Ranges;
use crate::spool::Spool;

pub use error::{Error, ErrorKind};
pub use in_place::{InPlaceTable, open_in_place};
pub use options::{
    ArrivalTime, CompanionTable, ExistingTable, Identity, Input, Options, Phase, PresetChoice, Progress, Select,
    SelectPlanner, UNNAMED,
};
pub use plan::existing::has_fixed_type;
pub use preset::{PRESETS, preset_text};
pub use read::points::{Batch, Points};
pub use read::source::files::{is_url, list_files};
pub use report::{ColumnReport, Note, Reject, Report};
pub use spec::{Format, ImportSpec, Labels, NO_TIME, Preset, Readings, Stamp, Unpivot};
pub use sql_types::common_type;
pub use values::time::SourceTimeZone;

/// The result of an import, ready to be uploaded. Dropping it deletes the partition files.
#[derive(Debug)]
pub struct Prepared {
    /// The schema of the table. It includes that of the existing table.
    pub schema: TableSchema,
    /// The partitions. There are none after a dry run, or if no row was accepted.
    pub partition_dir: Arc<PartitionDir>,
    /// The columns in which an update keeps the stored values.
    pub unstated_columns: UnstatedColumns,
    /// The digests by which later imports recognize these files. Empty for [`Identity::Unique`].
    pub sources: BTreeSet<u64>,
    /// The given spec, completed with what was inferred. Importing the same input with it gives the same table.
    pub spec: ImportSpec,
    pub report: Report,
    /// Whether the rows must be written to [`Options::companion`].
    pub is_for_companion: bool,
    _dir: tempfile::TempDir,
}

/// Reads the inputs and writes their rows as partitions. Blocks, and uses rayon's global pool. It must not be called
/// from an asynchronous task or from a thread of that pool.
///
/// # Errors
/// See [`ErrorKind`]. The error lists the files that are at fault. Bad rows are not errors; they are counted in the report.
pub fn prepare(inputs: Vec<Input>, options: &Options) -> Result<Prepared, Error> {
    let recognizer = Recognizer::new(options)?;
    let mut settings = Arc::new(Settings::new(recognizer.preset(), None, options)?);
    let bad_files = BadFiles::default();
    prepare_with(inputs, recognizer, options, &mut settings, &bad_files).map_err(|error| {
        // The import goes on without a bad file, which may cause further errors.
        let error = match bad_files.check() {
            Err(cause) if error.is_about_input() => cause,
            _ => error,
        };
        match settings.spec.preset.as_ref().map(Preset::to_string) {
            Some(layout) if error.is_about_input() && !error.names_preset => {
                Error { message: format!("{layout}: {error}"), ..error }
            }
            _ => error,
        }
    })
}

fn prepare_with(
    inputs: Vec<Input>,
    recognizer: Recognizer,
    options: &Options,
    settings: &mut Arc<Settings>,
    bad_files: &BadFiles,
) -> Result<Prepared, Error> {
    let spool = Spool::new(options);
    let dir = tempfile::Builder::new().prefix("overlay-import-").tempdir_in(options.temp_dir());
    let dir = dir.map_err(Error::storage)?;
    let companion = options.for_companion();
    let (mut staged, inputs) =
        read::read(inputs, recognizer, options, companion.as_ref(), settings, &spool, bad_files)?;
    let is_for_companion = inputs.is_for_companion;
    let options = match &companion {
        Some(companion) if is_for_companion => companion,
        _ => options,
    };
    check_rejects_path(&inputs, options)?;
    if options.spec.stamp.is_some() && settings.spec.readings.is_none() {
        return Err(Error::usage("--stamp needs a preset, and none applies")
            .with_hint("name one with --preset, or omit --stamp"));
    }
    let existing = options.existing.as_ref().map(|table| &table.schema);
    let target = preset::readings::target_schema(&settings.spec, existing)?;
    let inferred = if existing.is_none() { time_options::infer(&staged, settings)? } else { None };
    if let Some(inferred) = &inferred {
        if inputs.files.iter().any(|file| file.has_omitted_columns) {
            return Err(Error::usage("the time of these rows can only be inferred from all their columns"));
        }
        let spec = options.spec.clone().over(inferred.spec.clone());
        *settings = Arc::new(Settings::new(None, None, &Options { spec, ..options.clone() })?);
        staged.apply_time_options(&inferred.columns, settings, &spool)?;
    }
    let mut summary = Summary::new(&inputs, settings);
    summary.report.notes.extend(inferred.map(|inferred| {
        Note::new(format!("Inferred from the values: {}.", inferred.spec.to_toml().trim_end().replace('\n', ", ")))
    }));
    let mut import = Import { options, settings, inputs: &inputs, existing: target.as_ref(), summary };
    let is_strict = settings.spec.preset.is_some() && !options.allows_rejects;
    let mut log = RejectLog::new(options, is_strict.then_some(bad_files));
    let (schema, buckets) = match existing {
        Some(schema) if staged.rows + staged.rejected_rows() == 0 => (schema.clone(), None),
        _ => import.distribute(staged, spool, &mut log).map(|(schema, buckets)| (schema, Some(buckets)))?,
    };
    bad_files.check()?;

    let mut summary = import.summary;
    let unstated_columns = buckets.as_ref().map(|buckets| buckets.unstated.clone()).unwrap_or_default();
    let mut builder = PartitionDirWriter::create(dir.path(), IMPORTED_DATASET_NAME, &schema).map_err(Error::storage)?;
    if let Some(buckets) = buckets.filter(|_| !options.dry_run) {
        let written = buckets.write(&schema, origin(&inputs, options.identity), &mut builder, options)?;
        summary.report.partitions = written.partitions;
        summary.report.rows_duplicate = summary.report.rows_accepted - written.rows;
    }
    builder.commit().map_err(Error::storage)?;
    let partition_dir = Arc::new(PartitionDir::open(dir.path()).map_err(Error::storage)?);
    log.finish(&mut summary.report)?;
    summary.add_table(&schema, existing);
    summary.add_warnings();
    let Summary { report, spec, .. } = summary;
    // What was inferred from these files need not hold for others of the layout.
    let spec = if spec.preset.is_some() { settings.spec.clone() } else { spec };
    debug_assert_eq!(report.rows_read, report.rows_accepted + report.rows_rejected + report.rows_filtered);
    Ok(Prepared {
        schema,
        unstated_columns,
        partition_dir,
        sources: inputs.digests,
        spec,
        report,
        is_for_companion,
        _dir: dir,
    })
}

/// The state that the steps after reading share.
struct Import<'a> {
    options: &'a Options,
    settings: &'a Arc<Settings>,
    inputs: &'a Inputs,
    existing: Option<&'a TableSchema>,
    summary: Summary<'a>,
}

impl Import<'_> {
    /// Decides the schema, and converts the rows into buckets.
    fn distribute(
        &mut self,
        staged: Staged,
        spool: Spool,
        log: &mut RejectLog<'_>,
    ) -> Result<(TableSchema, Buckets), Error> {
        let Import { options, settings, inputs, existing, .. } = *self;
        self.summary.report.rows_read = staged.rows + staged.rejected_rows();
        let next_spool = spool.for_next_phase();
        let spec = &settings.spec;
        drop(spool);
        let (staged, plan) = self.plan(staged, &next_spool.for_next_phase())?;
        let plan = Arc::new(plan);
        let stated = existing.map_or(spec.granularity, |table| table.granularity);
        let ranges = Ranges::survey(&staged, &plan, stated, settings, options)?;
        let granularity = ranges.granularity;
        let buckets = Buckets::fill(staged, &plan, ranges, inputs, (settings, options), next_spool, log)?;
        self.summary.report.rows_accepted = buckets.rows;
        self.summary.report.first_rows.clone_from(&buckets.first_rows);
        let schema = match existing {
            Some(table) => layout::extended_table(&plan, table)?,
            None => layout::new_table(&plan, spec, granularity, buckets.sample(&plan)?.as_deref())?,
        };
        self.summary.add_missing_marks(&plan, &buckets.extremes, &schema);
        self.summary.report.notes.extend(buckets.time_sample.notes(&schema, inputs)?);
        if options.dry_run {
            self.summary.add_preview(inputs, &plan.targets, &buckets.ends);
        }
        self.summary.report.notes.extend(stored_options::notes(settings, options));
        Ok((stored_options::store(schema, &plan, settings, options)?, buckets))
    }

    /// Runs the select if there is one, and returns the rows of the table and its columns.
    fn plan(&mut self, mut staged: Staged, spool: &Spool) -> Result<(Staged, Plan), Error> {
        let Import { options, settings, inputs, existing, .. } = *self;
        check_columns(&staged, settings)?;
        let mut targets = plan::input_columns(&staged, inputs, settings)?;
        let statements = report::stated_time_zone::find(inputs, &staged.profiles);
        if settings.spec.select.is_some() {
            self.summary.add_input_columns(&targets, &staged.profiles, |_| false);
            self.summary.add_times(&targets, &staged.profiles);
            self.summary.report.notes.extend(repeated_hour::resolve(&mut targets, None, &staged, settings, options)?);
            let selected = select::run(staged, &targets, inputs, settings, options, spool)?;
            self.summary.add_intervals(&selected.intervals_s);
            staged = selected.staged;
            if settings.spec.unpivot.as_ref().is_some_and(|unpivot| unpivot.alternatives) {
                self.summary.report.rows_read -= selected.filtered;
            } else {
                self.summary.report.rows_filtered = selected.filtered;
            }
            targets = plan::output_columns(&staged, settings);
        }
        let findings = settings
            .spec
            .readings
            .map(|rules| Findings::take(&mut targets, &staged.profiles, rules, settings))
            .unwrap_or_default();
        let mut plan = Plan::new(targets, &staged, settings, existing)?;
        plan.unstated.0.extend(findings.unstated);
        if let Some(wanted) = &options.wanted_columns {
            plan.retain(wanted);
        }
        let repeated = repeated_hour::resolve(&mut plan.targets, plan.key.as_deref(), &staged, settings, options)?;
        self.summary.report.notes.extend(findings.warning.into_iter().chain(repeated));
        if settings.spec.select.is_none() {
            let is_new =
                |column: usize| existing.and_then(|table| table.columns.get(column)).is_none_or(|old| old.is_untyped);
            self.summary.add_input_columns(&plan.targets, &staged.profiles, is_new);
            self.summary.add_unparsed(&plan.targets, &staged, options, is_new)?;
        }
        self.summary.add_times(&plan.targets, &staged.profiles);
        if self.summary.report.assumed_time_zone.is_some() {
            let column = plan.time.map_or("", |time| plan.targets[time].name.as_str());
            // A select may have renamed the time, so its name then says nothing about the file.
            let time =
                if settings.spec.select.is_some() { "" } else { settings.spec.time.as_deref().unwrap_or(column) };
            let warning = report::stated_time_zone::warning(&statements, settings.spec.time_zone.as_deref(), time);
            self.summary.report.notes.extend(warning);
        }
        if existing.is_none() {
            self.summary.add_time_advice(&plan, &staged)?;
        }
        Ok((staged, plan))
    }
}

/// Fails if writing the rejects would overwrite an input.
fn check_rejects_path(inputs: &Inputs, options: &Options) -> Result<(), Error> {
    let Some(rejects) = options.rejects_path.as_ref().and_then(|path| path.canonicalize().ok()) else { return Ok(()) };
    let mut names = inputs.files.iter().map(|file| &file.name).chain(&inputs.skipped);
    match names.find(|name| std::fs::canonicalize(name).is_ok_and(|path| path == rejects)) {
        Some(name) => Err(Error::usage(format!("the rejects file would overwrite the input {name}"))
            .with_hint("choose another file with --rejects")),
        None => Ok(()),
    }
}

/// Fails if the input has no columns, or lacks one that the unpivot step lists.
fn check_columns(staged: &Staged, settings: &Settings) -> Result<(), Error> {
    let listed = settings.spec.unpivot.iter().flat_map(|unpivot| unpivot.columns.iter().chain(&unpivot.keep));
    if let Some((name, _)) = listed.zip(&settings.unpivot_found).find(|(_, found)| !found.load(Ordering::Relaxed)) {
        return Err(Error::usage(format!("unpivot names the column {name:?}, which the input does not have")));
    }
    // After further steps, the profiles no longer name the columns of the input.
    if !stored_options::has_steps(&settings.spec) && staged.rows > 0 {
        let is_given = |name: &&String| !settings.inherited.column_nulls.contains_key(*name);
        for name in settings.chosen.column_nulls.keys().filter(is_given) {
            names::resolve(staged.profiles.iter().map(|profile| profile.label.as_str()), name, "--null")?;
        }
    }
    match staged.first_reject()? {
        _ if !staged.profiles.is_empty() => Ok(()),
        Some(Reject { line, reason, .. }) => Err(Error::input(format!("no record can be read; line {line}: {reason}"))),
        None => Err(Error::input("the input is empty")),
    }
}

/// Returns a number that differs between any two imports into one table.
fn origin(inputs: &Inputs, identity: Identity) -> u128 {
    let mut hasher = Xxh3::new();
    inputs.digests.iter().for_each(|digest| hasher.update(&digest.to_le_bytes()));
    match identity {
        Identity::Digest => hasher.digest128(),
        Identity::Unique(number) => number,
    }
}
