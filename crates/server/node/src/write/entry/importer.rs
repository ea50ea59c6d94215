//! Imports the files that clients send over HTTP and Flight SQL. Every node does this itself.
//!
//! 1. Receive the file completely, into a temporary file. A slow client therefore occupies no thread, an incomplete
//!    upload is never parsed, and the file can be read twice.
//! 2. Convert it to partitions that fit the table ([`overlay_import::prepare`]).
//! 3. Write them through the Leader as `overlay import` does (`super::tables`), with the same retries.
//!
//! A small upload to an existing table is first offered to the table's log (`crate::write::live`), which takes new keys.
//!
//! If another write changes the table's schema between steps 2 and 3, both steps are repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use overlay_air_quality::operations::{declare, site};
use overlay_client::Client;
use overlay_client::tables::UploadCount;
use overlay_cluster::tables::{History, IdempotencyKey, TableVersion};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::sql_state::SqlState;
use overlay_core::plural::{agree, plural};
use overlay_core::row_counts::RowCounts;
use overlay_core::supporting::is_supporting;
use overlay_core::view::not_a_table_message;
use overlay_frontend::upload::{
    IfExists, ImportOutcome, ImportService, UPLOAD_BYTES_MAX, Upload, UploadBody, too_large,
};
use overlay_host::files;
use overlay_import::{
    ErrorKind, ExistingTable, Identity, Input, Note, Options, Prepared, PresetChoice, Report, UNNAMED,
};
use overlay_membership::context::NodeContext;
use overlay_storage::rows::concat_rows;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::credential::Credential;
use overlay_transport::services::{TableEdit, TableWrite};
use tokio::io::{AsyncWriteExt, BufWriter};
use tokio::sync::Semaphore;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::air::write::companion::Companion;
use crate::import_select::EnginePlanner;
use crate::write::expiry_clock::period_to_resume;
use crate::write::live::{CELLS_MAX, LiveTables, uncertain};
use crate::write::queues::RowWrite;
use crate::write::writer::TableWriter;

/// The maximum number of large uploads in progress. Each holds a temporary file of up to [`UPLOAD_BYTES_MAX`]. As many
/// small ones are processed at a time, and further ones wait.
pub const UPLOADS_MAX: usize = 32;
/// The size up to which an upload is small.
pub const SMALL_UPLOAD_BYTES: usize = 64 << 10;
/// The maximum number of uploads of any size, including those that wait.
pub const REQUESTS_MAX: usize = 1024;
/// The maximum size of a small upload's rows in memory, with which it can enter a log.
const LOGGED_BYTES_MAX: usize = 4 << 20;
/// The maximum number of uploads that are converted concurrently. With two, a large one does not block small ones.
const CONVERSIONS_MAX: usize = 2;
/// The size of the rows that a conversion holds in memory, which the node's memory limits do not account for.
const BUFFER_BYTES_MAX: usize = 32 << 20;
/// The maximum number of conversions of one upload.
const ATTEMPTS_MAX: usize = 3;
/// The maximum number of rejected rows that an error lists.
const REJECTS_SHOWN: usize = 5;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Serves the uploads of the frontends.
pub(crate) struct Importer {
    writer: Arc<TableWriter>,
    live: Arc<LiveTables>,
    connector: SharedConnector,
    key: ClusterKey,
    temp_dir: PathBuf,
    request_slots: Semaphore,
    small_upload_slots: Semaphore,
    upload_slots: Semaphore,
    conversion_slots: Arc<Semaphore>,
}

/// Cancels a conversion when its request is dropped.
#[derive(Default)]
struct CancelGuard(Arc<AtomicBool>);

impl Drop for CancelGuard {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl ImportService for Importer {
    fn import(
        &self,
        mut upload: Upload,
        body: UploadBody,
        token: Option<Credential>,
    ) -> BoxFuture<'_, Result<ImportOutcome, Failure>> {
        Box::pin(async move {
            let node = &self.writer.node;
            upload.arrived_at = node.membership.unix_time();
            self.writer.check_name(&upload.table)?;
            if node.is_shutting_down() {
                return Err(node.fail(Reason::Draining, "this node is shutting down; send the upload to another node"));
            }
            let too_many = |limit: usize, kind: &str| Failure {
                retry_after: Some(RETRY_AFTER),
                ..node.fail(Reason::TooManyUploads, format!("this node is already receiving {limit} {kind}"))
            };
            let _request_slot = self.request_slots.try_acquire().map_err(|_| too_many(REQUESTS_MAX, "uploads"))?;
            let (is_small, body) = buffer_start(body).await?;
            let _slot = match is_small {
                true => self.small_upload_slots.acquire().await.ok(),
                false => Some(self.upload_slots.try_acquire().map_err(|_| too_many(UPLOADS_MAX, "large uploads"))?),
            };
            let (file, body_digest) = receive(body, &self.spool_dir(), UPLOAD_BYTES_MAX).await?;
            // A body can appear to end normally when its HTTP/2 stream is reset. The server then drops this future as soon
            // as it yields.
            tokio::task::yield_now().await;
            let mut is_uncertain = false;
            if is_small
                && let Some((write, outcome)) = self.to_row_write(&upload, &file, token.as_ref()).await
                && !self.live.write(write, &self.live.arrival(), &mut is_uncertain).await?.is_declined
            {
                return Ok(outcome);
            }
            let outcome = self.write(self.client(token), &upload, &file, idempotency_key(&upload, body_digest)).await;
            outcome.map_err(|failure| if is_uncertain { uncertain(failure) } else { failure })
        })
    }

    fn histories(&self) -> Vec<(String, History)> {
        let catalog = self.writer.current_catalog();
        let mut histories = Vec::new();
        for (name, _) in catalog.iter() {
            let Some(entry) = catalog.latest(name) else { continue };
            if !entry.schemas().next().is_some_and(|schema| is_supporting(name, schema)) {
                histories.push((name.to_owned(), entry.history.clone()));
            }
        }
        histories
    }

    fn undo<'a>(
        &'a self,
        table: &'a str,
        version: u32,
        token: Option<Credential>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let change = self.writer.new_change_id()?;
            self.client(token).edit_table(table, &TableEdit::Undo(Some(version)), change).await.map(drop)
        })
    }

    fn resume_retention<'a>(
        &'a self,
        table: &'a str,
        caller_unix_ms: u64,
        token: Option<Credential>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let period = period_to_resume(&self.writer.node.membership, table, caller_unix_ms).await?;
            let change = self.writer.new_change_id()?;
            self.client(token).edit_table(table, &TableEdit::Retain(Some(period)), change).await.map(drop)
        })
    }

    fn declare<'a>(
        &'a self,
        table: &'a str,
        units: Option<BTreeMap<String, String>>,
        token: Option<Credential>,
    ) -> BoxFuture<'a, Result<serde_json::Value, Failure>> {
        Box::pin(async move {
            let invalid = |message: String| Failure::new(Reason::InvalidTableRequest, message);
            let catalog = self.writer.current_catalog();
            let version = catalog.current_version(table);
            let version = version.ok_or_else(|| invalid(format!("table \"{table:.64}\" does not exist")))?;
            let mut sample = declare::Sample::default();
            if let Some(sql) = declare::Sample::statement(table, &version.schema, version.rows()) {
                let mut reader = self.client(token.clone()).open(QuerySpec::new(QueryKind::Sql(sql))).await?;
                while let Some(batch) = reader.next().await {
                    sample.add(&batch?);
                }
            }
            let suggested = declare::accept_suggestion(table, &version.schema, &sample);
            let mut declaration = suggested.map_err(|error| invalid(error.to_string()))?;
            if let Some(units) = &units {
                declare::choose_units(&mut declaration, units).map_err(|error| invalid(error.to_string()))?;
                let change = self.writer.new_change_id()?;
                let edit = TableEdit::Declare(Some(Box::new(declaration.clone())));
                self.client(token).edit_table(table, &edit, change).await?;
            }
            let command = format!("overlay {}", declare::command(table, &declaration));
            Ok(serde_json::json!({ "command": command, "values": declare::unit_choices(&declaration) }))
        })
    }
}

impl Importer {
    /// Creates the service, and deletes the temporary files of earlier runs.
    pub fn new(
        writer: Arc<TableWriter>,
        live: Arc<LiveTables>,
        connector: SharedConnector,
        key: ClusterKey,
    ) -> Importer {
        let temp_dir = writer.node.membership.state_dir().imports_dir();
        if let Err(error) = fs::remove_dir_all(&temp_dir)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %temp_dir.display(), %error, "cannot delete the files of interrupted uploads");
        }
        Importer {
            writer,
            live,
            connector,
            key,
            temp_dir,
            request_slots: Semaphore::new(REQUESTS_MAX),
            small_upload_slots: Semaphore::new(UPLOADS_MAX),
            upload_slots: Semaphore::new(UPLOADS_MAX),
            conversion_slots: Arc::new(Semaphore::new(CONVERSIONS_MAX)),
        }
    }

    /// Converts an upload for the table's log, and returns it with its outcome if the log takes it. Returns `None` if it
    /// needs [`Importer::write`], which then also reports any error.
    async fn to_row_write(
        &self,
        upload: &Upload,
        file: &File,
        token: Option<&Credential>,
    ) -> Option<(RowWrite, ImportOutcome)> {
        let catalog = self.writer.current_catalog();
        let version = catalog.current_version(&upload.table)?;
        let schema = &version.schema;
        // Only the catalog remembers idempotency keys, and only a key makes it safe to repeat a write without them.
        let is_plain_append =
            upload.if_exists == IfExists::Append && !upload.is_dry_run && upload.idempotency_key.is_none();
        if !is_plain_append || !schema.has_unique_key || schema.granularity.is_none() {
            return None;
        }
        let prepared = self.convert(upload, file, Some(version), None).await.ok()?;
        check_rejects(&prepared.report, upload).ok()?;
        let cells = prepared.report.rows_accepted.saturating_mul(schema.columns.len() as u64);
        let infers_key = schema.series_key.iter().any(|column| prepared.unstated_columns.ignores_key(schema, *column));
        if prepared.schema != *schema || infers_key || !(1..=CELLS_MAX as u64).contains(&cells) {
            return None;
        }
        let report = prepared.report.clone();
        let read = move || {
            let dir = &prepared.partition_dir;
            let batches =
                dir.manifest().partitions.iter().map(|entry| dir.load(entry).ok().map(|partition| partition.batch));
            concat_rows(&prepared.schema, &batches.collect::<Option<Vec<_>>>()?).ok()
        };
        let rows = self.writer.transfers.threads.run_blocking(read).await.ok()??;
        let written = RowCounts { inserted: rows.num_rows() as u64, ..RowCounts::default() };
        let write = RowWrite {
            table: upload.table.clone(),
            rows: Some(rows).filter(|rows| rows.get_array_memory_size() <= LOGGED_BYTES_MAX)?,
            upload_schema: Some(schema.clone()),
            token_hashes: Vec::from_iter(token.and_then(Credential::token_hash)),
            billed_team: upload.billed_team.clone(),
            last_change: None,
        };
        Some((write, ImportOutcome { table: upload.table.clone(), version: Some(version.number), written, report }))
    }

    async fn write(
        &self,
        client: Client,
        upload: &Upload,
        file: &File,
        idempotency_key: Option<IdempotencyKey>,
    ) -> Result<ImportOutcome, Failure> {
        let change = self.writer.new_change_id()?;
        let mut base = find_base(&client, upload).await?;
        let mut attempts = 1;
        loop {
            let prepared = self.convert(upload, file, base.version.as_ref(), base.companion.as_ref()).await?;
            let mut report = prepared.report.clone();
            let companion = if prepared.is_for_companion { base.companion.as_ref() } else { None };
            let table = companion.map_or(&upload.table, |companion| &companion.table).clone();
            report.notes.extend(companion.map(|companion| Note::new(companion.note())));
            if upload.is_dry_run {
                return Ok(ImportOutcome { table, version: None, written: Default::default(), report });
            }
            check_rejects(&report, upload)?;
            if report.rows_accepted == 0 {
                // A write needs at least one partition.
                let no_rows = || Failure::new(Reason::InvalidRows, "nothing was changed: the upload has no rows");
                let version = base
                    .version_for(&prepared)
                    .filter(|_| upload.if_exists == IfExists::Append)
                    .ok_or_else(no_rows)?
                    .number;
                return Ok(ImportOutcome { table, version: Some(version), written: Default::default(), report });
            }
            if upload.if_exists == IfExists::Append {
                let catalog = self.writer.current_catalog();
                let checked = site::check_append(&table, &catalog.existing_tables());
                checked.map_err(|error| Failure::new(Reason::InvalidTableRequest, error.to_string()))?;
            }
            if let Some(companion) = companion {
                companion.join(&client, &prepared.schema).await?;
            }
            let write = TableWrite {
                name: table.clone(),
                schema: prepared.schema.clone(),
                partitions: prepared.partition_dir.manifest().partitions.iter().map(|entry| entry.id).collect(),
                sources: BTreeSet::new(),
                tags: BTreeSet::new(),
                team: None,
                billed_team: upload.billed_team.clone(),
                replace: upload.if_exists == IfExists::Replace,
                change,
                idempotency_key,
                skips_expired_rows: upload.skips_invalid_rows,
                unstated_columns: prepared.unstated_columns.clone(),
            };
            let failure = match client.write_table(&prepared.partition_dir, write, &UploadCount::default()).await {
                Ok(added) => {
                    if let Some(companion) = companion {
                        report.notes.extend(companion.adopt_time_zones(&client, &prepared).await);
                    }
                    let expired = added.summary.rows_expired;
                    if expired > 0 {
                        report.rows_accepted = report.rows_accepted.saturating_sub(expired);
                        report.rows_rejected += expired;
                        let rows = plural(expired, "expired row");
                        let text = format!("Rejected {rows}, older than the retention period of the table.");
                        report.notes.push(Note::new(text));
                    }
                    return Ok(ImportOutcome {
                        table,
                        version: Some(added.summary.version),
                        written: added.summary.written,
                        report,
                    });
                }
                Err(failure) if failure.reason == Some(Reason::InvalidTableRequest) => failure,
                Err(failure) => return Err(failure),
            };
            let current = find_base(&client, upload).await?;
            if current.version_for(&prepared).map(|version| &version.schema)
                == base.version_for(&prepared).map(|version| &version.schema)
            {
                return Err(failure);
            }
            if attempts == ATTEMPTS_MAX {
                let message = "nothing was changed: other writes keep changing the columns of the table";
                return Err(Failure {
                    retry_after: Some(RETRY_AFTER),
                    ..Failure::new(Reason::TooManyUploads, message)
                });
            }
            (base, attempts) = (current, attempts + 1);
        }
    }

    /// Returns the directory for temporary files. A node that is short of space uses the system's, so that it can still
    /// pass uploads on to other nodes.
    fn spool_dir(&self) -> PathBuf {
        let free_bytes = |dir: &Path| files::disk_space(dir).map_or(0, |space| space.free);
        let state_dir = self.writer.node.membership.state_dir();
        let own_bytes = if state_dir.disk().is_full() { 0 } else { free_bytes(state_dir.path()) };
        let system_dir = std::env::temp_dir();
        let is_short = own_bytes < UPLOAD_BYTES_MAX.min(free_bytes(&system_dir) / 2);
        if is_short || fs::create_dir_all(&self.temp_dir).is_err() { system_dir } else { self.temp_dir.clone() }
    }

    /// Returns a client that presents the caller's token, because only the Leader knows whether that is still valid,
    /// and what the write would change.
    fn client(&self, token: Option<Credential>) -> Client {
        leader_client(&self.writer.node, &self.connector, token.unwrap_or_else(|| self.key.clone().into()))
    }

    /// Converts the file to partitions that can be appended to `base` or its `companion`, or replace it.
    async fn convert(
        &self,
        upload: &Upload,
        file: &File,
        base: Option<&TableVersion>,
        companion: Option<&Companion>,
    ) -> Result<Prepared, Failure> {
        let job = self.writer.node.new_query_id()?;
        let cancel = CancelGuard::default();
        let replaces = upload.if_exists == IfExists::Replace;
        let options = Options {
            spec: upload.spec(),
            preset: upload.preset,
            is_verbatim: upload.is_verbatim,
            planner: Some(Arc::new(EnginePlanner(self.writer.extension.clone()))),
            allows_rejects: upload.skips_invalid_rows,
            replaced: base.filter(|_| replaces).map(|version| version.schema.clone()),
            existing: base
                .filter(|_| !replaces)
                .map(|version| ExistingTable { schema: version.schema.clone(), sources: BTreeSet::new() }),
            companion: companion.map(Companion::state),
            identity: Identity::Unique(job.0),
            arrival_time: upload.arrival_time(),
            cancel: Arc::clone(&cancel.0),
            temp_dir: Some(self.spool_dir()),
            dry_run: upload.is_dry_run,
            input_bytes_max: Some(UPLOAD_BYTES_MAX),
            buffer_bytes_max: BUFFER_BYTES_MAX,
            document_bytes_max: BUFFER_BYTES_MAX,
            ..Options::default()
        };
        let mut file = file.try_clone().map_err(storage_failure)?;
        file.rewind().map_err(storage_failure)?;
        let input = Input::Reader { name: upload.file_name.clone(), reader: Box::new(file) };
        let slot = Arc::clone(&self.conversion_slots).acquire_owned().await;
        // The thread owns the slot, because it outlives a cancelled request.
        let work = self.writer.transfers.threads.run_blocking(move || {
            let _slot = slot;
            overlay_import::prepare(vec![input], &options)
        });
        match self.writer.billing.run_as_write(job, upload.billed_team.as_ref(), work).await {
            Ok(prepared) => prepared.map_err(import_failure),
            Err(error) => Err(self.writer.node.fail(Reason::Panic, format!("cannot import the upload: {error}"))),
        }
    }
}

/// Returns a client that tries the Leader, and then its successors.
pub(crate) fn leader_client(node: &NodeContext, connector: &SharedConnector, credential: Credential) -> Client {
    let membership = &node.membership;
    let leader = membership.leader().id;
    let topology = membership.topology();
    let candidates = [&leader].into_iter().chain(topology.succession.iter().filter(|id| **id != leader));
    let mut addresses: Vec<String> = candidates.filter_map(|id| membership.member_address(id)).collect();
    if addresses.is_empty() {
        addresses.push(node.address.clone());
    }
    Client::with_candidates(Arc::clone(connector), addresses).with_credential(credential)
}

/// Returns the upload's idempotency key, bound to everything that determines its rows.
fn idempotency_key(upload: &Upload, body_digest: u64) -> Option<IdempotencyKey> {
    let digest = xxh3_64(upload.idempotency_key.as_ref()?);
    let mut content = format!("{body_digest} {} {}", upload.if_exists == IfExists::Replace, upload.spec().to_toml());
    // The defaults add nothing, so that keys which were stored before these options existed still match.
    if upload.preset != PresetChoice::Recognized || upload.file_name != UNNAMED {
        content += &format!("{:?} {}", upload.preset, upload.file_name);
    }
    content.extend(upload.arrival_column.as_deref());
    Some(IdempotencyKey { digest, content: xxh3_64(content.as_bytes()) })
}

/// Waits until `body` has ended or exceeds [`SMALL_UPLOAD_BYTES`]. Returns whether it has ended, and the whole body.
async fn buffer_start(mut body: UploadBody) -> Result<(bool, UploadBody), Failure> {
    let mut start = Vec::new();
    while start.len() <= SMALL_UPLOAD_BYTES {
        let Some(fragment) = body.try_next().await? else {
            return Ok((true, stream::iter([Ok(start.into())]).boxed()));
        };
        start.extend_from_slice(&fragment);
    }
    Ok((false, stream::iter([Ok(start.into())]).chain(body).boxed()))
}

/// Copies `body` to an unnamed file in `dir`. Returns the file and its digest.
async fn receive(mut body: UploadBody, dir: &Path, bytes_max: u64) -> Result<(File, u64), Failure> {
    let file = tempfile::tempfile_in(dir).map_err(storage_failure)?;
    let mut writer = BufWriter::with_capacity(256 << 10, tokio::fs::File::from_std(file));
    let mut bytes = 0;
    let mut hash = Box::new(Xxh3::new());
    while let Some(fragment) = body.try_next().await? {
        bytes += fragment.len() as u64;
        if bytes > bytes_max {
            return Err(too_large());
        }
        hash.update(&fragment);
        writer.write_all(&fragment).await.map_err(storage_failure)?;
    }
    writer.flush().await.map_err(storage_failure)?;
    Ok((writer.into_inner().into_std().await, hash.digest()))
}

/// The state of the tables to which an upload may go.
struct Base {
    /// The version that the upload appends to or replaces, or `None` if it creates the table.
    version: Option<TableVersion>,
    companion: Option<Companion>,
}

impl Base {
    fn version_for(&self, prepared: &Prepared) -> Option<&TableVersion> {
        if prepared.is_for_companion {
            self.companion.as_ref()?.entry.as_ref()?.current()
        } else {
            self.version.as_ref()
        }
    }
}

async fn find_base(client: &Client, upload: &Upload) -> Result<Base, Failure> {
    let tables = client.call_leader(|node| node.tables().list()).await?;
    let current = tables.iter().find(|(name, _)| *name == upload.table).and_then(|(_, entry)| entry.current());
    let refuse = |state| Failure::new(Reason::InvalidTableRequest, format!("table {:?} {state}", upload.table));
    match (current, upload.if_exists) {
        (None, _) if !upload.may_create => {
            // Without a majority, the list may merely lack the table. This call then fails as the write would.
            client.list_for_write().await?;
            Err(refuse("does not exist").with_state(SqlState::UndefinedTable))
        }
        (Some(version), _) if version.schema.is_view() => {
            Err(Failure::new(Reason::InvalidTableRequest, not_a_table_message(&upload.table))
                .with_state(SqlState::WrongObjectType))
        }
        (Some(_), IfExists::Fail) => Err(refuse("already exists").with_state(SqlState::DuplicateTable)),
        (_, IfExists::Replace) => Ok(Base { version: current.cloned(), companion: None }),
        _ => Ok(Base { version: current.cloned(), companion: Companion::for_readings(&tables, &upload.table) }),
    }
}

/// Fails if rows were rejected, unless the client accepts that and some rows remain. A client has no rejects file from
/// which it could recover them.
fn check_rejects(report: &Report, upload: &Upload) -> Result<(), Failure> {
    if report.rows_rejected == 0 || (upload.skips_invalid_rows && report.rows_accepted > 0) {
        return Ok(());
    }
    let rejected = report.rows_rejected;
    let read = plural(report.rows_read, "row");
    let mut lines = vec![format!("nothing was changed: {rejected} of {read} {} invalid", agree(rejected, "is", "are"))];
    lines.extend(report.rejects.iter().take(REJECTS_SHOWN).map(ToString::to_string));
    Err(Failure::new(Reason::InvalidRows, lines.join("\n")))
}

fn import_failure(error: overlay_import::Error) -> Failure {
    let reason = match error.kind {
        ErrorKind::Usage => Reason::InvalidQuery,
        ErrorKind::Input => Reason::InvalidRows,
        ErrorKind::TooLarge => Reason::RequestBytes,
        // The importer's hint is about the system's temporary directory, which a node rarely uses.
        ErrorKind::Storage => return Failure::new(Reason::Storage, error.message),
        ErrorKind::Cancelled => Reason::Cancelled,
    };
    let hint = error.hint.map(|hint| format!("; {hint}")).unwrap_or_default();
    Failure::new(reason, format!("nothing was changed: {}{hint}", error.message))
}

fn storage_failure(error: io::Error) -> Failure {
    Failure::new(
        Reason::Storage,
        format!("cannot store the upload in a temporary file: {error}; free disk space on the node"),
    )
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[tokio::test]
    async fn receives_up_to_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let body = || stream::iter(["abc", "de"].map(|text| Ok(Bytes::from(text)))).boxed();
        assert_eq!(receive(body(), dir.path(), 5).await.unwrap().0.metadata().unwrap().len(), 5);
        assert_eq!(receive(body(), dir.path(), 4).await.unwrap_err().reason, Some(Reason::RequestBytes));
    }
}
