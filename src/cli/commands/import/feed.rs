//! `--preset airnow`: imports AirNow's public hourly files, one hour per write.
//!
//! Hours are counted from 1970, in UTC. No state is kept outside the table, so an import can be repeated at any time.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use arrow::array::{RecordBatch, RecordBatchIterator};
use indicatif::{ProgressBar, ProgressStyle};
use overlay_air_quality::feeds::airnow::{hour_name, withdrawal_query};
use overlay_client::tables::UploadCount;
use overlay_cluster::jobs::Endpoint;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::plural::plural;
use overlay_core::row_counts::RowCounts;
use overlay_core::table::Granularity;
use overlay_core::{TableSchema, readings};
use overlay_host::os;
use overlay_import::{ExistingTable, Input, Options, Prepared};
use overlay_node::air::service::feeds::airnow::{Revision, UNPUBLISHED_HOURS};
use overlay_node::air::service::feeds::download::Downloader;
use overlay_node::air::service::feeds::{FAILURES_MAX, FeedError};
use overlay_output::table::format_count;

use super::write::Rows;
use super::{Import, parser_stopped};
use crate::cli::arguments::FeedArgs;
use crate::cli::error::{CliError, Exit, to_cli_error};

/// The number of ranges of missing hours that are printed.
const LISTED_MAX: usize = 8;

struct Feed<'a> {
    import: &'a Import<'a>,
    downloader: Downloader,
    schema: TableSchema,
    table_exists: bool,
}

/// The outcome of importing a range of hours.
#[derive(Default)]
struct Pass {
    hours: usize,
    rows: RowCounts,
    missing: Vec<RangeInclusive<i64>>,
}

/// Imports the hours since `from`.
pub(super) async fn run(import: &Import<'_>, from: i64, arguments: &FeedArgs) -> Result<Exit, CliError> {
    let last = arguments.to.unwrap_or(i64::MAX).min(current_hour());
    if from > last {
        return Err(CliError::new(Exit::USAGE, format!("--from {} is after {}", hour_name(from), hour_name(last))));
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
    let downloader = Downloader::new(&Endpoint { url: arguments.base_url.clone(), key: None })
        .map_err(|error| CliError::with_cause(Exit::USAGE, "cannot use --base-url", &error))?;
    let mut feed = Feed { import, downloader, schema, table_exists: existing.is_some() };
    eprintln!("importing AirNow's preliminary readings into {}; times are in UTC and start their hour", import.table);
    let pass = import.interrupt.guard(feed.import_range(from..=last)).await?;
    pass.print();
    match pass.hours {
        0 => Err(CliError::new(Exit::FAILED, "nothing was added").hint("check the dates, the network and --base-url")),
        _ if pass.missing.is_empty() => Ok(Exit::OK),
        _ => Ok(Exit::PARTIAL),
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
        let revision = match Revision::fetch(&self.downloader, hour, &self.import.given.spec).await {
            Ok(revision) => revision,
            Err(error) => return skip_hour(error, bar),
        };
        if let Some(warning) = &revision.warning {
            bar.suspend(|| eprintln!("warning: {warning}"));
        }
        let rows = match revision.rows(&self.stored_as_withdrawn(hour).await?) {
            Ok(rows) => rows,
            Err(error) => return skip_hour(error, bar),
        };
        let written = self.write(rows).await?;
        self.table_exists |= written != RowCounts::default();
        Ok(Some(written))
    }

    /// Returns the valid stored readings of an hour, as they would be if AirNow had withdrawn them.
    async fn stored_as_withdrawn(&self, hour: i64) -> Result<Vec<RecordBatch>, CliError> {
        let Import { client, table, .. } = self.import;
        let mut batches = Vec::new();
        if self.table_exists {
            let sql = withdrawal_query(table, hour);
            let spec = QuerySpec { cancel_on_disconnect: true, ..QuerySpec::new(QueryKind::Sql(sql)) };
            let mut stream = client.open_with_retry(spec, |_, _| ()).await.map_err(to_cli_error(client))?;
            while let Some(batch) = stream.next().await {
                batches.push(batch.map_err(to_cli_error(client))?);
            }
            stream.cancel().await;
        }
        Ok(batches)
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

/// Returns `None` if the error concerns only one hour, and otherwise the error.
fn skip_hour(error: FeedError, bar: &ProgressBar) -> Result<Option<RowCounts>, CliError> {
    match error {
        FeedError::Missing(_) => {}
        FeedError::Malformed(_) => bar.suspend(|| CliError::failed(error).print()),
        _ => return Err(CliError::failed(error)),
    }
    Ok(None)
}

async fn prepare(input: Input, options: Options) -> Result<Prepared, CliError> {
    let prepared = tokio::task::spawn_blocking(move || overlay_import::prepare(vec![input], &options)).await;
    // The library's hints name flags that do not apply here.
    prepared.map_err(|error| parser_stopped(&error))?.map_err(CliError::failed)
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
