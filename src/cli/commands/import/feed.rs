//! `--preset airnow`: imports AirNow's public hourly files, one hour per write.
//!
//! HourlyData supplies the readings, because it has all parameters and is revised for longer. HourlyAQObs supplies the
//! coordinates and full names of the sites, and the readings only of an hour without HourlyData. AirNow withdraws a
//! reading by omitting it from a revised file, so a stored reading that the file lacks becomes invalid.
//!
//! Hours are counted from 1970, in UTC. No state is kept outside the table, so an import can be repeated at any time.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::Cursor;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{Array, AsArray, RecordBatch, RecordBatchIterator, StringArray, UInt64Array};
use arrow::compute::{concat_batches, filter_record_batch, take};
use arrow::datatypes::TimestampSecondType;
use arrow::error::ArrowError;
use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use object_store::HeaderValue;
use overlay_air_quality::EnginePlanner;
use overlay_client::tables::UploadCount;
use overlay_columnar::plain_strings::{cast_to_schema, with_plain_strings};
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::plural::plural;
use overlay_core::row_counts::RowCounts;
use overlay_core::table::Granularity;
use overlay_core::{Date, TableSchema, readings};
use overlay_host::os;
use overlay_import::{ExistingTable, Input, Options, Prepared, PresetChoice};
use overlay_output::table::format_count;

use super::download::{Download, Downloader};
use super::write::Rows;
use super::{Import, parser_stopped, spawn_parser};
use crate::cli::arguments::{AIRNOW_FEED, FeedArgs};
use crate::cli::commands::table::to_cli_error;
use crate::cli::error::{CliError, Exit};

/// The files of an hour, with their presets.
const FILES: [(&str, &str); 2] = [("HourlyData", "airnow-hourlydata"), ("HourlyAQObs", "airnow-hourlyaqobs")];
/// The hours before the newest one that are checked for revisions. AirNow last writes a file 48.6 hours after its hour.
const REVISED_HOURS: i64 = 49;
/// The latest hours, which need not have been published yet.
const UNPUBLISHED_HOURS: i64 = 3;
/// The number of consecutive failed hours after which the server or the cluster is taken to be down.
const FAILURES_MAX: i64 = 3;
/// The number of ranges of missing hours that are printed.
const LISTED_MAX: usize = 8;

struct Feed<'a> {
    import: &'a Import<'a>,
    downloader: Downloader,
    schema: TableSchema,
    table_exists: bool,
    /// The entity tags of the files of the latest imported hours.
    etags: BTreeMap<i64, [Option<HeaderValue>; 2]>,
}

/// The outcome of importing a range of hours.
#[derive(Default)]
struct Pass {
    hours: usize,
    rows: RowCounts,
    missing: Vec<RangeInclusive<i64>>,
    /// The hour at which to continue, if the pass was abandoned.
    resume_at: Option<i64>,
}

/// Imports the hours since `from`. With `--follow`, runs until it is interrupted.
pub(super) async fn run(import: &Import<'_>, mut from: i64, arguments: &FeedArgs) -> Result<Exit, CliError> {
    let last = || arguments.to.unwrap_or(i64::MAX).min(current_hour());
    if from > last() {
        return Err(CliError::new(Exit::USAGE, format!("--from {} is after {}", hour_name(from), hour_name(last()))));
    }
    if import.options.spec.stamp.is_some() {
        return Err(CliError::new(Exit::USAGE, "--stamp does not apply: AirNow's times are the start of the hour"));
    }
    let new_table = readings::table(import.given.spec.granularity.unwrap_or(Granularity::Day));
    let import = match &import.readings_companion {
        Some(companion) => &import.redirect(companion, &new_table).await?,
        None => import,
    };
    let existing = import.appended_schema(false);
    let schema = existing.cloned().unwrap_or(new_table);
    if !readings::is_table(&schema) {
        let message = format!("table {} exists, and does not have the columns of readings", import.table);
        return Err(CliError::new(Exit::USAGE, message).hint("choose another --table"));
    }
    let downloader = Downloader::new(&arguments.base_url)?;
    let mut feed = Feed { import, downloader, schema, table_exists: existing.is_some(), etags: BTreeMap::new() };
    eprintln!("importing AirNow's preliminary readings into {}; times are in UTC and start their hour", import.table);
    loop {
        let pass = import.interrupt.guard(feed.import_range(from..=last())).await?;
        pass.print();
        if !arguments.follow {
            return match pass.hours {
                0 => Err(CliError::new(Exit::FAILED, "nothing was added")
                    .hint("check the dates, the network and --base-url")),
                _ if pass.missing.is_empty() => Ok(Exit::OK),
                _ => Ok(Exit::PARTIAL),
            };
        }
        let newest = feed.etags.last_key_value().map_or_else(current_hour, |(hour, _)| *hour);
        from = from.max(newest - REVISED_HOURS).min(pass.resume_at.unwrap_or(i64::MAX));
        import.interrupt.guard(tokio::time::sleep(Duration::from_secs_f64(arguments.poll))).await?;
    }
}

impl Feed<'_> {
    async fn import_range(&mut self, hours: RangeInclusive<i64>) -> Pass {
        let style = ProgressStyle::with_template("{msg} {bar:24} {pos}/{len} hours  {eta} left");
        let bar = ProgressBar::new(hours.clone().count() as u64).with_style(style.expect("the template is valid"));
        let mut pass = Pass::default();
        let mut failures = 0;
        for hour in hours.clone() {
            bar.set_message(hour_name(hour));
            let outcome = self.import_hour(hour, &bar).await;
            failures = if outcome.is_err() { failures + 1 } else { 0 };
            match outcome {
                Ok(Some(rows)) => {
                    pass.hours += 1;
                    pass.rows += rows;
                }
                Ok(None) if hour > current_hour() - UNPUBLISHED_HOURS => {}
                Ok(None) => pass.add_missing(hour..=hour),
                Err(error) => {
                    bar.suspend(|| error.print());
                    if failures == FAILURES_MAX {
                        pass.add_missing(hour..=*hours.end());
                        pass.resume_at = Some(hour + 1 - FAILURES_MAX);
                        break;
                    }
                    pass.add_missing(hour..=hour);
                }
            }
            bar.inc(1);
        }
        bar.finish_and_clear();
        pass
    }

    /// Returns `None` if the server has no file of this hour, or a damaged one, which must not hold up later hours.
    async fn import_hour(&mut self, hour: i64, bar: &ProgressBar) -> Result<Option<RowCounts>, CliError> {
        let day = date_of(hour);
        let mut etags = self.etags.get(&hour).cloned().unwrap_or_default();
        let digits = day.compact();
        let paths =
            FILES.map(|(name, _)| format!("{}/{digits}/{name}_{digits}{:02}.dat", day.ymd().0, hour.rem_euclid(24)));
        let get = |file: usize| self.downloader.get(&paths[file], etags[file].as_ref());
        let downloads: [Download; 2] = tokio::try_join!(get(0), get(1))?.into();
        if !downloads.iter().any(|download| matches!(download, Download::File { .. })) {
            return Ok(self.etags.contains_key(&hour).then(RowCounts::default));
        }
        let mut files = [None, None];
        for (file, mut download) in downloads.into_iter().enumerate() {
            if matches!(download, Download::Unchanged) {
                download = self.downloader.get(&paths[file], None).await?;
            }
            if let Download::File { content, etag } = download {
                match self.parse(&paths[file], content, FILES[file].1, hour).await {
                    Ok(rows) => (files[file], etags[file]) = (Some(rows), etag),
                    Err(error) => {
                        bar.suspend(|| error.print());
                        // The readings are of use even without coordinates.
                        if files[0].is_none() {
                            return Ok(None);
                        }
                    }
                }
            }
        }
        let withdrawn = self.stored_as_withdrawn(hour).await?;
        if let Err(error) = check_revision(&withdrawn, &files, &paths[0]) {
            bar.suspend(|| error.print());
            return Ok(None);
        }
        let rows = self.write(merge(withdrawn, files).map_err(failed)?).await?;
        self.table_exists |= rows != RowCounts::default();
        self.etags.insert(hour, etags);
        self.etags.retain(|earlier, _| *earlier >= hour - REVISED_HOURS);
        Ok(Some(rows))
    }

    async fn parse(
        &self,
        path: &str,
        content: Bytes,
        preset: &'static str,
        hour: i64,
    ) -> Result<RecordBatch, CliError> {
        let input = Input::Reader { name: path.to_owned(), reader: Box::new(Cursor::new(content)) };
        let spec = self.import.given.spec.clone();
        let prepared = prepare(
            input,
            Options {
                spec,
                preset: PresetChoice::Named(preset),
                planner: Some(Arc::new(EnginePlanner)),
                ..Options::default()
            },
        )
        .await?;
        let partitions = prepared
            .partition_dir
            .manifest()
            .partitions
            .iter()
            .map(|entry| Ok(prepared.partition_dir.load(entry)?.batch));
        let batches = partitions.collect::<Result<Vec<_>, overlay_storage::Error>>().map_err(failed)?;
        let rows = concat_readings(&batches).map_err(failed)?;
        // Such a file would withdraw every reading of this hour.
        if !rows["utc"].as_primitive::<TimestampSecondType>().values().iter().any(|utc| utc.div_euclid(3600) == hour) {
            return Err(CliError::new(Exit::FAILED, format!("{path} is empty, or has the readings of another hour")));
        }
        Ok(rows)
    }

    /// Returns the valid stored readings of an hour, as they would be if AirNow had withdrawn them.
    async fn stored_as_withdrawn(&self, hour: i64) -> Result<RecordBatch, CliError> {
        let Import { client, table, .. } = self.import;
        let mut batches = Vec::new();
        if self.table_exists {
            let columns = readings::columns().iter().map(|column| match column.name.as_str() {
                "value" => "NULL::float8 AS value",
                "valid" => "false AS valid",
                "flag" => "'withdrawn' AS flag",
                name => name,
            });
            let columns = columns.collect::<Vec<_>>().join(", ");
            let start = hour_name(hour);
            let covered = format!("utc BETWEEN '{start}:00:00Z' AND '{start}:59:59Z'");
            let sql = format!("SELECT {columns} FROM {table} WHERE source = '{AIRNOW_FEED}' AND valid AND {covered}");
            let spec = QuerySpec { cancel_on_disconnect: true, ..QuerySpec::new(QueryKind::Sql(sql)) };
            let mut stream = client.open_with_retry(spec, |_, _| ()).await.map_err(to_cli_error(client))?;
            while let Some(batch) = stream.next().await {
                batches.push(batch.map_err(to_cli_error(client))?);
            }
            stream.cancel().await;
        }
        concat_readings(&batches).map_err(failed)
    }

    async fn write(&self, rows: RecordBatch) -> Result<RowCounts, CliError> {
        if rows.num_rows() == 0 {
            return Ok(RowCounts::default());
        }
        let input = Input::Batches(Box::new(RecordBatchIterator::new([Ok(rows.clone())], rows.schema())));
        let existing = Some(ExistingTable { schema: self.schema.clone(), sources: BTreeSet::new() });
        let prepared = prepare(input, Options { existing, ..Options::default() }).await?;
        let client = self.import.client;
        let partition_dir = &prepared.partition_dir;
        let partitions = partition_dir.manifest().partitions.iter().map(|entry| entry.id).collect();
        let table_write = self.import.table_write(Rows {
            partition_dir,
            partitions,
            sources: BTreeSet::new(),
            replace: false,
            unstated_columns: prepared.unstated_columns.clone(),
        })?;
        let outcome = client
            .write_table(partition_dir, table_write, &UploadCount::default())
            .await
            .map_err(to_cli_error(client))?;
        self.import.warn_if_expired(&outcome);
        Ok(outcome.summary.written)
    }
}

/// Fails if the files would withdraw `stored` readings only because HourlyData, at `path`, is missing or truncated.
fn check_revision(stored: &RecordBatch, files: &[Option<RecordBatch>; 2], path: &str) -> Result<(), CliError> {
    fn parameters(rows: &RecordBatch) -> BTreeSet<Option<&str>> {
        rows["parameter"].as_string::<i32>().iter().collect()
    }
    let problem = match files {
        [Some(revised), _] if revised.num_rows() * 2 < stored.num_rows() => {
            "has less than half of its earlier readings"
        }
        [None, Some(others)] if parameters(stored).is_subset(&parameters(others)) => return Ok(()),
        [None, _] => "is no longer available",
        [Some(_), _] => return Ok(()),
    };
    Err(CliError::new(Exit::FAILED, format!("{path} {problem}; the stored readings are kept")))
}

/// Returns the rows to write. The readings follow `withdrawn`, so they replace its rows of the same key.
fn merge(
    withdrawn: RecordBatch,
    [hourly_data, observations]: [Option<RecordBatch>; 2],
) -> Result<RecordBatch, ArrowError> {
    let schema = withdrawn.schema();
    let observations = observations.unwrap_or_else(|| withdrawn.slice(0, 0));
    let readings = match hourly_data {
        Some(readings) => readings,
        None => filter_record_batch(&observations, observations["valid"].as_boolean())?,
    };
    let count = withdrawn.num_rows() + readings.num_rows();
    let all = concat_batches(&schema, [&withdrawn, &readings, &observations])?;
    let ids = all["site_id"].as_string::<i32>();
    let latitudes = &all["latitude"];
    let located: HashMap<_, _> =
        (0..ids.len()).filter(|row| latitudes.is_valid(*row)).map(|row| (ids.value(row), row)).collect();
    let sites: UInt64Array = (0..count).map(|row| *located.get(ids.value(row)).unwrap_or(&row) as u64).collect();
    let columns = schema.fields().iter().zip(all.columns()).map(|(field, column)| match field.name().as_str() {
        "source" => Ok(Arc::new(StringArray::new_repeated(AIRNOW_FEED, count)) as _),
        "site_name" | "latitude" | "longitude" | "time_zone" => take(column, &sites, None),
        _ => Ok(column.slice(0, count)),
    });
    RecordBatch::try_new(all.schema(), columns.collect::<Result<_, _>>()?)
}

/// Concatenates readings, and decodes their dictionaries.
fn concat_readings(batches: &[RecordBatch]) -> Result<RecordBatch, ArrowError> {
    let schema = Arc::new(with_plain_strings(readings::table(Granularity::Day).arrow()));
    concat_batches(&schema, &batches.iter().map(|batch| cast_to_schema(batch, &schema)).collect::<Result<Vec<_>, _>>()?)
}

async fn prepare(input: Input, options: Options) -> Result<Prepared, CliError> {
    let prepared = spawn_parser(move || overlay_import::prepare(vec![input], &options)).await;
    // The library's hints name flags that do not apply here.
    prepared.map_err(|error| parser_stopped(&error))?.map_err(failed)
}

fn failed(error: impl std::error::Error) -> CliError {
    CliError::from_error(Exit::FAILED, &error)
}

impl Pass {
    fn add_missing(&mut self, hours: RangeInclusive<i64>) {
        let adjacent = self.missing.pop_if(|last| last.end() + 1 == *hours.start());
        self.missing.push(*adjacent.as_ref().unwrap_or(&hours).start()..=*hours.end());
    }

    fn print(&self) {
        let [inserted, updated, unchanged] =
            [self.rows.inserted, self.rows.updated, self.rows.unchanged].map(format_count);
        println!("{}; rows: {inserted} inserted, {updated} updated, {unchanged} unchanged", plural(self.hours, "hour"));
        for hours in self.missing.iter().take(LISTED_MAX) {
            eprintln!("not imported: --from {} --to {}", hour_name(*hours.start()), hour_name(*hours.end()));
        }
        if self.missing.len() > LISTED_MAX {
            eprintln!("not imported: {} of hours", plural(self.missing.len() - LISTED_MAX, "more range"));
        }
    }
}

fn current_hour() -> i64 {
    (os::unix_time().as_secs() / 3600) as i64
}

fn date_of(hour: i64) -> Date {
    Date::from_unix_seconds(hour * 3600).unwrap_or(Date::NONE)
}

/// Formats an hour as `--from` accepts it.
fn hour_name(hour: i64) -> String {
    let (year, month, day) = date_of(hour).ymd();
    format!("{year:04}-{month:02}-{day:02}T{:02}", hour.rem_euclid(24))
}
