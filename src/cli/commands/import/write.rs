//! Uploads partitions, writes them to the table, and prints the outcome.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use overlay_air_quality::operations::declare;
use overlay_client::tables::{UploadCount, new_change_id};
use overlay_cluster::tables::Origin;
use overlay_cluster::tables::networks::listed_network;
use overlay_core::network::Network;
use overlay_core::plural::{agree, plural};
use overlay_core::table::Granularity;
use overlay_core::upsert::UnstatedColumns;
use overlay_core::{PartitionId, TableSchema, Team, observations, readings};
use overlay_output::table::{format_bytes, format_count};
use overlay_storage::PartitionDir;
use overlay_transport::services::{TableWrite, WriteOutcome};

use super::Import;
use super::progress::ImportProgress;
use crate::cli::commands::air::network::describe_jurisdiction;
use crate::cli::commands::table::adoption_note;
use crate::cli::empty_result::sample;
use crate::cli::error::{CliError, Exit, to_cli_error};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long Ctrl-C waits for the outcome of a write that the Leader may already be committing.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The content of one write.
pub struct Rows<'a> {
    pub partition_dir: &'a Arc<PartitionDir>,
    /// The partitions of `partition_dir` to write.
    pub partitions: Vec<PartitionId>,
    /// See [`TableWrite::sources`].
    pub sources: BTreeSet<u64>,
    pub replace: bool,
    pub unstated_columns: UnstatedColumns,
}

impl Import<'_> {
    /// Returns the request that writes the rows.
    pub(super) fn table_write(
        &self,
        Rows { partition_dir, partitions, sources, replace, unstated_columns }: Rows<'_>,
    ) -> Result<TableWrite, CliError> {
        Ok(TableWrite {
            name: self.table.clone(),
            schema: partition_dir.manifest().schema.clone(),
            partitions,
            sources,
            tags: self.options.tags.iter().cloned().collect(),
            team: self.options.team.as_deref().map(Team::from),
            billed_team: None,
            idempotency_key: None,
            skips_expired_rows: true,
            unstated_columns,
            replace,
            change: new_change_id().map_err(to_cli_error(self.client))?,
        })
    }

    /// Writes the rows in one atomic change. Returns whether some were omitted because they have expired.
    pub(super) async fn write(&mut self, rows: Rows<'_>) -> Result<bool, CliError> {
        let partition_dir = rows.partition_dir;
        let table_write = self.table_write(rows)?;
        let schema = &partition_dir.manifest().schema;
        let flag = &self.config_flag;
        let uploaded = UploadCount::default();
        let started = Instant::now();
        let outcome = self.upload(partition_dir, table_write, &uploaded).await?;
        self.print_outcome(schema, &outcome, &uploaded, started.elapsed());
        self.advise_on_declaration(schema, &outcome).await;
        if outcome.nodes_notified == 1 && outcome.replicas > 0 && !outcome.summary.is_unchanged() {
            let status = self.interrupt.guard(self.client.status(Duration::from_secs(2))).await;
            if status.is_ok_and(|status| !status.is_ok_and(|status| status.is_single_node())) {
                eprintln!("no other node has received this change yet; check `overlay{flag} status`");
            }
        }
        if let Some(entry) = self.entry.as_mut().filter(|entry| entry.origin == Origin::Configured) {
            entry.origin = Origin::Adopted;
            eprintln!("{}", adoption_note(&self.table));
        }
        self.warn_if_expired(&outcome);
        Ok(outcome.summary.rows_expired > 0)
    }

    /// Says which rules apply to the rows of a preset. They are already stored, so a failure only omits the line.
    pub(super) async fn print_jurisdiction(&self, schema: &TableSchema) {
        if !readings::is_table(schema) {
            return;
        }
        let Ok(Ok(entries)) = self.interrupt.guard(self.client.list_for_write()).await else { return };
        let network = listed_network(&entries, &self.table).unwrap_or_else(|| Network::alone(&self.table));
        eprintln!(
            "the index, days and limits are those of {}; for others, run `overlay{} network {} --jurisdiction NAME`",
            describe_jurisdiction(&network.rules),
            self.config_flag,
            network.name
        );
    }

    /// Warns about the rows that the Leader has omitted.
    pub(super) fn warn_if_expired(&self, outcome: &WriteOutcome) {
        if outcome.summary.rows_expired > 0 {
            let rows = plural(format_count(outcome.summary.rows_expired), "expired row");
            eprintln!("warning: rejected {rows}, older than the retention period of {}", self.table);
        }
    }

    /// Sends the write and shows its progress. An error after Ctrl-C states whether the table may have changed.
    async fn upload(
        &self,
        partition_dir: &Arc<PartitionDir>,
        table_write: TableWrite,
        uploaded: &UploadCount,
    ) -> Result<WriteOutcome, CliError> {
        let entries = &partition_dir.manifest().partitions;
        let (rows, bytes) = entries.iter().fold((0, 0), |sum, entry| (sum.0 + entry.rows, sum.1 + entry.file_bytes));
        let progress = ImportProgress::new();
        let rows_per_byte = rows as f64 / bytes.max(1) as f64;
        let show_progress = async {
            loop {
                tokio::time::sleep(PROGRESS_INTERVAL).await;
                let [sent, total] = [&uploaded.bytes, &uploaded.bytes_total].map(|count| count.load(Ordering::Relaxed));
                progress.show_step("uploading", sent, Some(total), (sent as f64 * rows_per_byte) as u64);
            }
        };
        let mut write = std::pin::pin!(self.client.write_table(partition_dir, table_write, uploaded));
        let outcome = tokio::select! {
            outcome = self.interrupt.guard(&mut write) => outcome.ok(),
            () = show_progress => None,
        };
        progress.clear();
        let outcome = match outcome {
            Some(outcome) => outcome,
            None if !uploaded.is_complete.load(Ordering::Relaxed) => {
                return Err(CliError::new(Exit::INTERRUPTED, "interrupted; nothing was changed"));
            }
            None => {
                eprintln!(
                    "interrupted: the Leader has all rows, so waiting for its outcome (press Ctrl-C again to exit)"
                );
                tokio::time::timeout(COMMIT_TIMEOUT, write).await.map_err(|_| {
                    CliError::new(Exit::INTERRUPTED, "interrupted; the import may still take effect as a whole")
                        .hint("check `overlay table list`; repeating the import is safe")
                })?
            }
        };
        outcome.map_err(to_cli_error(self.client))
    }

    fn print_outcome(&self, schema: &TableSchema, outcome: &WriteOutcome, uploaded: &UploadCount, elapsed: Duration) {
        let name = &self.table;
        let summary = &outcome.summary;
        let is_air_quality = observations::is_table(schema);
        // The summary counts the hours of a day as one.
        let span = schema.granularity.map(|unit| plural(summary.days, &unit.max(Granularity::Day).to_string()));
        let size = span.into_iter().chain([plural(format_count(summary.rows), "row")]).collect::<Vec<_>>().join(", ");
        let [inserted, updated, unchanged, removed] =
            [summary.written.inserted, summary.written.updated, summary.written.unchanged, summary.rows_removed()]
                .map(format_count);
        let removed = if summary.rows_removed() > 0 { format!(", {removed} removed") } else { String::new() };
        println!("rows: {inserted} inserted, {updated} updated, {unchanged} unchanged{removed}");
        if summary.is_unchanged() {
            let state = if summary.rows_expired > 0 { "unchanged" } else { "already up to date" };
            println!("{name} is {state}: {size}, version {}", summary.version);
            return;
        }
        println!("{name} is at version {}: {size}", summary.version);
        let unit = if is_air_quality { "day" } else { "partition" };
        println!(
            "sent {}, {}, in {:.1} s; each {unit} is on {}, {} {} of it",
            plural(uploaded.partitions.load(Ordering::Relaxed), unit),
            format_bytes(uploaded.bytes.load(Ordering::Relaxed)),
            elapsed.as_secs_f64(),
            plural(outcome.replicas, "node"),
            plural(outcome.nodes_notified, "node"),
            agree(outcome.nodes_notified, "knows", "know")
        );
        if summary.rows_before == 0 {
            let sql = match is_air_quality {
                true => format!("SELECT parameter, count(*) FROM {name} GROUP BY parameter"),
                false if readings::is_table(schema) => format!("SELECT * FROM {name}_daily LIMIT 5"),
                false => format!("SELECT * FROM {name} LIMIT 5"),
            };
            eprintln!("query it with: overlay{} sql \"{sql}\"", self.config_flag);
        }
    }

    async fn advise_on_declaration(&self, schema: &TableSchema, outcome: &WriteOutcome) {
        let name = &self.table;
        let summary = &outcome.summary;
        if summary.is_unchanged() {
            return;
        }
        let previous = self.entry.as_ref().and_then(|entry| entry.current()).map(|version| &version.schema);
        match previous.and_then(|previous| previous.declaration.as_ref()).map(|kept| kept.check(schema)) {
            Some(Err(reason)) => eprintln!("warning: {name} has lost its declaration and its views: {reason}"),
            // Only a table of air quality is worth a sample.
            None if summary.rows_before == 0 && declare::suggest(name, schema, &Default::default()).is_some() => {
                let Ok(sample) = self.interrupt.guard(sample(self.client, name, schema, summary.rows)).await else {
                    return;
                };
                let Some(declare::Suggestion { command, instruction }) = declare::suggest(name, schema, &sample) else {
                    return;
                };
                eprintln!(
                    "for hourly and daily values with the AQI{instruction}: overlay{} {command}",
                    self.config_flag
                );
                eprintln!("a reference monitor needs --checked, and rules other than the US's need --jurisdiction");
            }
            _ => {}
        }
    }
}
