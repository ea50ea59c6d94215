//! Writes the downloads of scheduled jobs, as uploads or as the messages of a device.
//!
//! Every import goes to a table with a key, so runs can overlap in time without creating duplicates.

use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::error::ArrowError;
use arrow::ipc::writer::StreamWriter;
use bytes::Bytes;
use futures::{StreamExt, stream};
use overlay_air_quality::feeds::{airnow, rows, site_ids};
use overlay_air_quality::operations::cluster::Cluster;
use overlay_client::Client;
use overlay_cluster::jobs::{Area, Feed};
use overlay_cluster::tokens::AccessToken;
use overlay_core::api::failure::Failure;
use overlay_core::plural::plural;
use overlay_core::readings;
use overlay_core::row_counts::RowCounts;
use overlay_frontend::air::devices::DeviceMessage;
use overlay_frontend::upload::{ImportOutcome, Upload};
use overlay_frontend::{Devices, Imports};
use overlay_import::PresetChoice;
use overlay_transport::principal::Principal;
use overlay_transport::refusals::{Refusals, Sender, WriteDetails};
use overlay_transport::services::ClientService;

use super::feeds::airnow::{Hour, KnownHours, UNPUBLISHED_HOURS};
use super::feeds::download::{Downloader, Request};
use super::feeds::{FAILURES_MAX, FeedError, openaq, sensor_community};
use super::operations::{Leader, NodeCluster};
use crate::air::write::companion::Companion;
use crate::services::objects::checks::invalid;
use crate::write::writer::TableWriter;

/// The hours before the last success that are read again. AirNow last writes a file 48.6 hours after its hour.
const REVISED_HOURS: i64 = 49;
/// The hours that each run reads from OpenAQ, for agencies that deliver late. A series still takes one request.
const OPENAQ_LATE_HOURS: i64 = 7 * 24;
/// The age of the oldest hour that is read after an outage. AirNow's files of this period have about 700 MB.
const CATCH_UP_HOURS_MAX: i64 = 14 * 24;
const HOUR_MS: u64 = 3_600_000;

/// The services through which jobs write.
pub struct FeedWriter {
    pub writer: Arc<TableWriter>,
    pub queries: Arc<dyn ClientService>,
    pub importer: Imports,
    pub devices: Devices,
    pub refusals: Arc<Refusals>,
}

impl FeedWriter {
    /// Fails if the name of the table or of the preset is invalid, or if repeating the import would duplicate rows.
    pub(crate) fn check(&self, feed: &Feed, table: &str) -> Result<(), Failure> {
        self.writer.check_name(table)?;
        let Feed::File { preset } = feed else { return Ok(()) };
        let mut upload = Upload::new(table.to_owned());
        upload.set_option("preset", preset)?;
        let catalog = self.writer.current_catalog();
        let has_key = catalog.current_version(table).is_some_and(|version| version.schema.has_unique_key);
        if upload.preset == PresetChoice::Off && !has_key {
            return Err(invalid(format!(
                "without a preset, table {table} must exist and have a key; import the file once with --key"
            )));
        }
        Ok(())
    }

    /// Returns the principal as which a device writes.
    pub(crate) fn device_principal(&self, name: &str) -> Result<Principal, Failure> {
        match self.valid_tokens().into_iter().find(|token| token.name == name && token.device.is_some()) {
            Some(token) => Ok(Principal::Token(token)),
            None => Err(invalid(format!("no device is named {name:.64}; see `overlay device add --help`"))),
        }
    }

    /// Stores the content of a URL as a message of a device.
    pub(crate) async fn poll(&self, downloader: &Downloader, device: &str) -> Result<String, FeedError> {
        let caller = self.device_principal(device)?;
        let body = downloader.content(&Request::default()).await?;
        let messages = [DeviceMessage { topic: String::new(), body, received_ns: None, is_replayed: false }];
        let mut details = WriteDetails::default();
        if let Some((_, failure)) = self.devices.write(&messages, &caller, &mut details).await?.pop() {
            return Err(failure.into());
        }
        if !details.has_stored_rows {
            return Err(FeedError::Malformed("the device's mapping finds no reading in the response".to_owned()));
        }
        let sender = Sender { token: Some(device.to_owned()), address: None };
        self.refusals.record_write(sender, self.writer.node.membership.unix_time());
        Ok("stored the response".to_owned())
    }

    /// Fails if an import would create a table whose devices could then not write to it.
    fn check_not_reserved(&self, table: &str) -> Result<(), Failure> {
        let has_device = self.valid_tokens().iter().flat_map(|token| &token.device).any(|grant| grant.table == table);
        if has_device && self.writer.current_catalog().current_version(table).is_none() {
            return Err(invalid(format!("the import waits until the first reading of a device creates table {table}")));
        }
        Ok(())
    }

    fn valid_tokens(&self) -> Vec<AccessToken> {
        let membership = &self.writer.node.membership;
        let mut tokens = membership.tokens().table().read().to_vec();
        tokens.retain(|token| token.invalid_state(membership.unix_time().as_secs()).is_none());
        tokens
    }
}

/// One run of an import.
pub(crate) struct Run<'a> {
    pub feeds: &'a FeedWriter,
    pub client: Client,
    pub downloader: Downloader,
    pub table: &'a str,
}

impl Run<'_> {
    /// Imports the readings that may have changed since `succeeded_at`, in Unix milliseconds, and summarizes them.
    pub async fn import(
        &self,
        feed: &Feed,
        succeeded_at: Option<u64>,
        known: &mut KnownHours,
    ) -> Result<String, FeedError> {
        self.feeds.check(feed, self.table)?;
        self.feeds.check_not_reserved(self.table)?;
        let hours = hours_to_read(succeeded_at, self.feeds.writer.node.membership.unix_ms());
        match feed {
            Feed::AirNow { area } => self.import_airnow(*area, hours, known).await,
            Feed::OpenAq { area, includes_sensors } => {
                let first_hour = i64::min(*hours.start(), hours.end() - OPENAQ_LATE_HOURS);
                let fetched = openaq::fetch(&self.downloader, *area, *includes_sensors, first_hour).await?;
                let written = self.write_numbered(&fetched.readings, *hours.end()).await;
                match fetched.error {
                    Some(error) => Err(error),
                    None => Ok(summarize(written?) + &fetched.notes),
                }
            }
            Feed::SensorCommunity { area } => {
                let readings = sensor_community::fetch(&self.downloader, *area).await?;
                self.write_numbered(&readings, *hours.end()).await.map(summarize)
            }
            Feed::File { preset } => {
                let content = self.downloader.content(&Request::default()).await?;
                let outcome = self.upload(content, preset, self.downloader.file_name()).await?;
                Ok(format!("{}, {} rejected", summarize(outcome.written), outcome.report.rows_rejected))
            }
        }
    }

    /// Imports the newest hour first, so that catching up does not delay it. A damaged hour does not fail the run.
    async fn import_airnow(
        &self,
        area: Area,
        hours: RangeInclusive<i64>,
        known: &mut KnownHours,
    ) -> Result<String, FeedError> {
        known.forget_before(*hours.start());
        let newest_published = hours.end() - UNPUBLISHED_HOURS;
        let mut written = RowCounts::default();
        let mut is_current = false;
        let mut skipped = Vec::new();
        let mut last_error = None;
        let mut failures = 0;
        for hour in hours.rev() {
            let outcome = self.import_hour(area, hour, known).await;
            match outcome {
                Ok(counts) => {
                    written += counts;
                    is_current |= hour >= newest_published;
                    failures = 0;
                }
                Err(error @ (FeedError::Malformed(_) | FeedError::Missing(_) | FeedError::NoReadings)) => {
                    if hour <= newest_published {
                        skipped.push(error);
                    }
                }
                Err(error) => {
                    failures += 1;
                    if failures == FAILURES_MAX || error.retry_after().is_some() {
                        return Err(error);
                    }
                    last_error = Some(error);
                }
            }
        }
        if let Some(error) = last_error {
            return Err(error);
        }
        let count = plural(skipped.len(), "hour");
        match skipped.into_iter().next() {
            None => Ok(summarize(written)),
            Some(error) if is_current => Ok(format!("{}; skipped {count}: {error}", summarize(written))),
            Some(error) => Err(error),
        }
    }

    async fn import_hour(&self, area: Area, hour: i64, known: &mut KnownHours) -> Result<RowCounts, FeedError> {
        let revision = match known.fetch(&self.downloader, hour).await? {
            Hour::Changed(revision) => revision,
            Hour::Unchanged { has_readings: true } => return Ok(RowCounts::default()),
            Hour::Unchanged { has_readings: false } => return Err(FeedError::NoReadings),
        };
        let stored = self.query(airnow::withdrawal_query, hour).await?;
        let readings = rows::within(&revision.rows(&stored)?, area)?;
        let written = self.write(&readings).await;
        if matches!(written, Ok(_) | Err(FeedError::NoReadings)) {
            known.insert(&revision, written.is_ok());
        }
        written
    }

    /// Runs the `statement` for an hour on the table of the network that takes the readings, if that exists.
    async fn query(&self, statement: fn(&str, i64) -> String, hour: i64) -> Result<Vec<RecordBatch>, Failure> {
        let entries = self.client.call_leader(|node| node.tables().list()).await?;
        let table = match Companion::for_readings(&entries, self.table) {
            Some(companion) => companion.table,
            None => self.table.to_owned(),
        };
        let caller = Principal::Operator;
        let cluster = NodeCluster::new(&self.feeds.writer, &self.feeds.queries, &caller, Leader::Unused);
        if !cluster.schema(&table)?.is_some_and(readings::is_table) {
            return Ok(Vec::new());
        }
        cluster.query(statement(&table, hour)).await
    }

    /// Writes the readings of a publisher that numbers its sites.
    async fn write_numbered(&self, readings: &RecordBatch, current_hour: i64) -> Result<RowCounts, FeedError> {
        let stored = self.query(site_ids::stored_query, current_hour).await?;
        let readings = site_ids::separate(readings, &stored)?;
        self.write(&readings).await
    }

    async fn write(&self, readings: &RecordBatch) -> Result<RowCounts, FeedError> {
        if readings.num_rows() == 0 {
            return Err(FeedError::NoReadings);
        }
        let content = encode(readings)?;
        Ok(self.upload(content, "readings", "response").await?.written)
    }

    async fn upload(&self, content: Bytes, preset: &str, file_name: &str) -> Result<ImportOutcome, Failure> {
        let mut upload = Upload::new(self.table.to_owned());
        // One invalid or expired row would otherwise stop the job for as long as the server has it.
        upload.skips_invalid_rows = true;
        upload.set_option("preset", preset)?;
        upload.set_option("file_name", file_name)?;
        self.feeds.importer.import(upload, stream::iter([Ok(content)]).boxed(), None).await
    }
}

/// Returns the hours since 1970 that may be new or revised. The arguments are Unix times in milliseconds.
fn hours_to_read(succeeded_at: Option<u64>, now: u64) -> RangeInclusive<i64> {
    let current = (now / HOUR_MS) as i64;
    let last_read = (succeeded_at.unwrap_or(now).min(now) / HOUR_MS) as i64;
    (last_read - REVISED_HOURS).max(current - CATCH_UP_HOURS_MAX)..=current
}

fn encode(readings: &RecordBatch) -> Result<Bytes, ArrowError> {
    let mut writer = StreamWriter::try_new(Vec::new(), readings.schema_ref())?;
    writer.write(readings)?;
    Ok(writer.into_inner()?.into())
}

fn summarize(RowCounts { inserted, updated, unchanged }: RowCounts) -> String {
    format!("rows: {inserted} inserted, {updated} updated, {unchanged} unchanged")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_revised_hours_and_a_bounded_outage() {
        for (succeeded, first) in [(None, 951), (Some(900), 851), (Some(714), 665), (Some(712), 664), (Some(2000), 951)]
        {
            assert_eq!(hours_to_read(succeeded.map(|hour: u64| hour * HOUR_MS), 1000 * HOUR_MS), first..=1000);
        }
    }
}
