//! Writes the line protocol that clients send over HTTP. Every node does this itself.
//!
//! A small request is parsed on the thread that received it, because switching threads would take longer. A larger one
//! is parsed and written one part at a time, so that its rows need bounded memory however sparse they are.
//!
//! Small requests that wait for the same tables are parsed and written together, in a [round](super::rounds). A request
//! that its round has not stored completely continues by itself, and so gets its own errors and line numbers.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use overlay_cluster::devices::HOME_ASSISTANT;
use overlay_columnar::line_protocol::{
    Confinement, LineParser, PART_BYTES_MAX, Part, RejectedLines, RequestLines, RequestText, TableRows,
};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::lengths::to_u32;
use overlay_core::memory;
use overlay_core::moment::Moment;
use overlay_devices::{ARRIVAL_COLUMN, DEVICE_TIME_COLUMN, NUMBER_COLUMNS, SITE_TAG, TEXT_COLUMNS, UNDATED_COLUMN};
use overlay_frontend::lines::{LineRequest, LineService, TEXT_BYTES_MAX, next_arrival_ns};
use overlay_transport::principal::Principal;
use overlay_transport::refusals::WriteDetails;
use overlay_transport::services::{RejectedRows, RowOutcome};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::rounds::{LaneKey, Lanes, Progress, RoundOutcome, Signal, Turn, during_turn};
use crate::air::write::device_filter::{Charges, DeviceFilter};
use crate::write::live::{Arrival, LiveTables, may_take_effect};
use crate::write::writer::{TableWriter, check_table_name};

/// The memory for the decompressed text and the rows of all requests. Further requests wait.
const MEMORY_BYTES_MAX: usize = 192 << 20;
/// The lower bound of that limit on a small machine. A request that needs more than the limit would never start.
const MEMORY_BYTES_MIN: usize = 64 << 20;
const _: () = assert!(MEMORY_BYTES_MIN >= TEXT_BYTES_MAX + PART_MEMORY_BYTES);
/// The memory that a part may need, including spare capacity.
const PART_MEMORY_BYTES: usize = 2 * PART_BYTES_MAX;
/// The maximum sizes of the text and of the rows of a small request.
const SMALL_TEXT_BYTES_MAX: usize = 8 << 10;
const SMALL_PART_BYTES_MAX: usize = 64 << 10;
/// The maximum size of the rows of a round.
const ROUND_PART_BYTES_MAX: usize = 512 << 10;
/// The maximum number of tables that one request writes concurrently.
const CONCURRENT_TABLES_MAX: usize = 32;
/// The minimum time between two warnings about timestamps.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Serves the line protocol routes.
pub(crate) struct LineWriter {
    writer: Arc<TableWriter>,
    live: Arc<LiveTables>,
    /// The number of lines that were rejected since the node started.
    lines_rejected: Arc<AtomicU64>,
    /// One permit for each byte of [`MEMORY_BYTES_MAX`], as scaled to the machine.
    memory: Arc<Semaphore>,
    lanes: Arc<Lanes<Arc<SmallRequest>>>,
    last_arrival_ns: Mutex<i64>,
    last_warning: Mutex<Option<Moment>>,
}

/// The parts of a small request that differ within its lane.
struct SmallRequest {
    content: RequestText,
    arrival: Arrival,
    token_hash: Option<String>,
    /// Either all requests of a lane have one, or none.
    filter: Option<Arc<DeviceFilter>>,
}

/// The requests of a round, once they are parsed.
struct Round<'a> {
    /// One of the callers, which have the same permissions.
    caller: &'a Principal,
    token_hashes: Vec<String>,
    oldest: &'a Arrival,
    devices: Vec<(&'a DeviceFilter, &'a RequestLines)>,
}

/// The circumstances of a request that is written by itself.
#[derive(Clone, Copy)]
struct Context<'a> {
    /// Only a small request has one.
    arrival: Option<&'a Arrival>,
    progress: &'a Progress,
    filter: Option<&'a DeviceFilter>,
}

/// A request with the rows that are to be written next.
struct Parsed {
    parser: LineParser,
    part: Part,
    /// Covers the text and any of its parts.
    _memory: OwnedSemaphorePermit,
}

impl LineService for LineWriter {
    fn write<'a>(
        &'a self,
        request: LineRequest,
        caller: &'a Principal,
        details: &'a mut WriteDetails,
    ) -> BoxFuture<'a, Result<RejectedLines, Failure>> {
        Box::pin(self.write_request(request, self.arrival_ns(), caller, details, None))
    }
}

impl LineWriter {
    pub fn new(writer: Arc<TableWriter>, live: Arc<LiveTables>, lines_rejected: Arc<AtomicU64>) -> LineWriter {
        LineWriter {
            writer,
            live,
            lines_rejected,
            memory: Arc::new(Semaphore::new(memory::scaled(MEMORY_BYTES_MAX).max(MEMORY_BYTES_MIN))),
            lanes: Arc::default(),
            last_arrival_ns: Mutex::new(0),
            last_warning: Mutex::new(None),
        }
    }

    /// Writes a request. It must have a `filter` exactly if its token belongs to sensors.
    pub(crate) async fn write_request(
        &self,
        request: LineRequest,
        arrival_ns: i64,
        caller: &Principal,
        details: &mut WriteDetails,
        filter: Option<&Arc<DeviceFilter>>,
    ) -> Result<RejectedLines, Failure> {
        let request = decompress_if_small(request);
        let arrival = is_small(&request).then(|| self.live.arrival());
        let (progress, turn) = match &arrival {
            Some(arrival) => self.join_round(&request, arrival_ns, arrival, caller, filter).await,
            None => (Progress::default(), None),
        };
        if progress.is_complete {
            details.has_stored_rows = true;
            return Ok(RejectedLines::default());
        }
        let _device_turn = match filter {
            Some(filter) if arrival.is_none() => Some(filter.account.turn.lock().await),
            _ => None,
        };
        let context = Context { arrival: arrival.as_ref(), progress: &progress, filter: filter.map(Arc::as_ref) };
        let write = self.write_alone(request, arrival_ns, context, caller, details);
        during_turn(turn, Box::pin(write)).await
    }

    /// Writes a small request together with the others of its lane. Returns the turn instead if there are none.
    async fn join_round(
        &self,
        request: &LineRequest,
        arrival_ns: i64,
        arrival: &Arrival,
        caller: &Principal,
        filter: Option<&Arc<DeviceFilter>>,
    ) -> (Progress, Option<Turn<Arc<SmallRequest>>>) {
        let own = Arc::new(SmallRequest {
            content: RequestText { text: request.body.clone(), arrival_ns, confinement: confinement(caller) },
            arrival: arrival.clone(),
            token_hash: caller.token().map(|token| token.hash.clone()),
            filter: filter.cloned(),
        });
        let turn = match self.lanes.join(LaneKey::new(request, caller), Arc::clone(&own), request.body.len()).await {
            Some(Signal::Turn(turn)) => turn,
            Some(Signal::Done(progress)) => return (progress, None),
            None => {
                // The attempt of the cancelled round may still be on its way to the Leader.
                self.writer.node.membership.abandon_attempt(&arrival.attempt);
                return (Progress { is_uncertain: true, ..Progress::default() }, None);
            }
        };
        let (others, turn) = turn.start_round();
        if others.is_empty() {
            return (Progress::default(), turn);
        }
        let mut members = vec![&*own];
        members.extend(others.iter().map(|other| &*other.request));
        let mut progress = during_turn(turn, Box::pin(self.write_round(members, request, caller))).await;
        let own_progress = progress.remove(0);
        for (other, progress) in others.into_iter().zip(progress) {
            other.reply(progress);
        }
        (own_progress, None)
    }

    /// Makes one attempt to write `members`, which have the parameters of `request`. Returns the progress of each.
    async fn write_round(
        &self,
        members: Vec<&SmallRequest>,
        request: &LineRequest,
        caller: &Principal,
    ) -> Vec<Progress> {
        let unwritten = vec![Progress::default(); members.len()];
        let texts = Vec::from_iter(members.iter().map(|member| &member.content));
        let mut parser = LineParser::new(Bytes::new(), request.precision, 0, self.name_check());
        parser.source = request.source.clone();
        let Some((part, requests)) = parser.parse_together(&texts, ROUND_PART_BYTES_MAX) else { return unwritten };
        let text_bytes: usize = texts.iter().map(|content| content.text.len()).sum();
        let Ok(_memory) = self.memory.try_acquire_many(to_u32(text_bytes + 2 * part.bytes)) else { return unwritten };
        if let Some(table) = &parser.table_with_early_time {
            self.warn_about_early_time(table);
        }

        let mut round = Round { caller, token_hashes: Vec::new(), oldest: &members[0].arrival, devices: Vec::new() };
        for (member, lines) in members.iter().zip(&requests) {
            if member.token_hash.as_ref() != round.token_hashes.last() {
                round.token_hashes.extend(member.token_hash.clone());
            }
            if member.arrival.attempt.term < round.oldest.attempt.term {
                round.oldest = &member.arrival;
            }
            if let Some(filter) = member.filter.as_deref() {
                round.devices.push((filter, lines));
            }
        }
        let round = &round;
        let write = |mut rows: TableRows| async move {
            let outcome = self.write_table_in_round(&mut rows, round).await;
            (rows.table, rows.lines, outcome)
        };
        let writes: Vec<_> = part.tables.into_iter().map(write).collect();
        let mut pending = stream::iter(writes).buffer_unordered(CONCURRENT_TABLES_MAX);
        let mut total = RoundOutcome::default();
        while let Some((table, lines, outcome)) = pending.next().await {
            total.is_uncertain |= outcome.as_ref().is_err_and(may_take_effect);
            match outcome {
                Ok(outcome) if !outcome.is_declined => total.written.push((table, lines, outcome.rejected)),
                _ => total.is_partial = true,
            }
        }
        requests.iter().map(|lines| total.progress(lines)).collect()
    }

    /// Makes one attempt to write the rows that a round has for a table. Declines them if one exceeds a budget.
    async fn write_table_in_round(&self, part: &mut TableRows, round: &Round<'_>) -> Result<RowOutcome, Failure> {
        if !round.caller.may_use(&part.table) {
            return Ok(RowOutcome::DECLINED);
        }
        let charges = Charges::new(&self.writer.node, part, &round.devices)?;
        let outcome = if charges.are_within_budgets() {
            let rows = part.rows.clone();
            self.live.write_combined(&part.table, rows, round.caller, &round.token_hashes, round.oldest).await
        } else {
            Ok(RowOutcome::DECLINED)
        };
        match &outcome {
            Ok(RowOutcome { is_declined: false, rejected }) => charges.confirm(&part.rows, rejected),
            _ => charges.postpone(&part.table),
        }
        outcome
    }

    /// Writes what a round has left of a request.
    async fn write_alone(
        &self,
        request: LineRequest,
        arrival_ns: i64,
        context: Context<'_>,
        caller: &Principal,
        details: &mut WriteDetails,
    ) -> Result<RejectedLines, Failure> {
        let mut parsed = match self.parse_small(&request, arrival_ns, caller) {
            Some(parsed) => parsed,
            None => self.parse_large(request, arrival_ns, caller).await?,
        };
        let mut denial = None;
        loop {
            match self.write_part(&mut parsed, context, caller, details).await {
                // The caller may be allowed to write the tables of later lines.
                Err(failure) if failure.reason == Some(Reason::Forbidden) => denial = Some(failure),
                outcome => outcome?,
            }
            if parsed.parser.is_finished() {
                break;
            }
            let parse_next = move || {
                let mut parsed = parsed;
                parsed.part = parsed.parser.next_part(PART_BYTES_MAX);
                parsed
            };
            parsed = self.run_billed(caller, parse_next).await?;
        }
        if let Some(table) = &parsed.parser.table_with_early_time {
            self.warn_about_early_time(table);
        }
        self.lines_rejected.fetch_add(parsed.parser.rejected.count, Ordering::Relaxed);
        if denial.is_none()
            && let Some(first) = parsed.parser.rejected.listed.keys().next().copied()
        {
            (details.table, details.line) = parsed.parser.excerpt(first);
        }
        denial.map_or(Ok(parsed.parser.rejected), Err)
    }

    /// Returns the time for a reading that arrives now without one.
    pub(crate) fn arrival_ns(&self) -> i64 {
        let now_ns = i64::try_from(self.writer.node.membership.unix_time().as_nanos()).unwrap_or(i64::MAX);
        let mut last_ns = self.last_arrival_ns.lock();
        *last_ns = next_arrival_ns(*last_ns, now_ns);
        *last_ns
    }

    /// Returns a test for valid table names. Checking a new one parses SQL, which takes longer than a small write.
    fn name_check(&self) -> impl Fn(&str) -> bool + use<> {
        let catalog = self.writer.current_catalog();
        move |name| !catalog.entries(name).is_empty() || check_table_name(name).is_ok()
    }

    /// Parses a request completely, unless it is large or unreadable, or must wait for memory.
    fn parse_small(&self, request: &LineRequest, arrival_ns: i64, caller: &Principal) -> Option<Parsed> {
        if !is_small(request) {
            return None;
        }
        let text = request.body.clone();
        let text_bytes = text.len();
        let mut parser = LineParser::new(text, request.precision, arrival_ns, self.name_check());
        parser.source = request.source.clone();
        parser.confinement = confinement(caller);
        let part = parser.next_part(SMALL_PART_BYTES_MAX);
        let memory = Arc::clone(&self.memory).try_acquire_many_owned(to_u32(text_bytes + 2 * part.bytes)).ok()?;
        parser.is_finished().then_some(Parsed { parser, part, _memory: memory })
    }

    /// Waits for the most memory that a request may need, and parses its first part. A request never asks for more
    /// memory while it holds some, which could deadlock.
    async fn parse_large(&self, request: LineRequest, arrival_ns: i64, caller: &Principal) -> Result<Parsed, Failure> {
        let text_bytes_max = if request.is_gzip { TEXT_BYTES_MAX } else { request.body.len() };
        let reservation = Arc::clone(&self.memory).acquire_many_owned(to_u32(text_bytes_max + PART_MEMORY_BYTES));
        let mut memory = reservation.await.expect("the semaphore is never closed");
        let is_table_name = self.name_check();
        let confinement = confinement(caller);
        // The thread owns the reservation, because it outlives a cancelled request.
        let parse = move || -> Result<Parsed, Failure> {
            let text = decompress(&request, TEXT_BYTES_MAX)?;
            let text_bytes = text.len();
            let mut parser = LineParser::new(text, request.precision, arrival_ns, is_table_name);
            parser.source = request.source;
            parser.confinement = confinement;
            let part = parser.next_part(PART_BYTES_MAX);
            let needed_bytes = text_bytes + if parser.is_finished() { 2 * part.bytes } else { PART_MEMORY_BYTES };
            drop(memory.split(memory.num_permits().saturating_sub(needed_bytes)));
            Ok(Parsed { parser, part, _memory: memory })
        };
        self.run_billed(caller, parse).await?
    }

    /// Runs `work` on another thread, when the caller's team has its turn.
    async fn run_billed<T: Send + 'static>(
        &self,
        caller: &Principal,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let TableWriter { node, transfers, billing, .. } = &*self.writer;
        let team = caller.billed_team(None);
        let work = transfers.threads.run_blocking(work);
        let output = billing.run_as_write(node.new_query_id()?, team.as_ref(), work).await;
        output.map_err(|error| node.fail(Reason::Panic, format!("cannot read the lines: {error}")))
    }

    /// Writes every table of the current part, even if some fail. A temporary failure takes precedence over a denial,
    /// so that the client repeats the request.
    async fn write_part(
        &self,
        parsed: &mut Parsed,
        context: Context<'_>,
        caller: &Principal,
        details: &mut WriteDetails,
    ) -> Result<(), Failure> {
        let mut writes = Vec::with_capacity(parsed.part.tables.len());
        for mut rows in std::mem::take(&mut parsed.part.tables) {
            let charges = match context.filter {
                Some(filter) if caller.may_use(&rows.table) && !context.progress.written.contains_key(&rows.table) => {
                    filter.prepare(&self.writer.node, &mut rows, &mut parsed.parser)?
                }
                _ => Charges::default(),
            };
            if !rows.lines.is_empty() {
                writes.push(self.write_table(rows, charges, context, caller));
            }
        }
        let mut outcomes = stream::iter(writes).buffer_unordered(CONCURRENT_TABLES_MAX);
        let rejected = &mut parsed.parser.rejected;
        let mut result = Ok(());
        let mut failed_line = None;
        while let Some((outcome, lines)) = outcomes.next().await {
            match outcome {
                Ok(groups) => {
                    details.has_stored_rows |= groups.iter().map(|group| group.rows.len()).sum::<usize>() < lines.len();
                    for group in groups {
                        let group_lines = group.rows.iter().filter_map(|row| lines.get(*row as usize));
                        group_lines.for_each(|line| rejected.add(*line, &group.reason));
                    }
                }
                Err(failure) if is_permanent(&failure) => {
                    lines.iter().for_each(|line| rejected.add(*line, &failure.message));
                }
                Err(failure) if matches!(failure.reason, Some(Reason::Forbidden | Reason::AccessToken)) => {
                    failed_line = failed_line.or(lines.first().copied());
                    result = result.and(Err(failure));
                }
                Err(failure) => {
                    failed_line = lines.first().copied();
                    result = Err(Failure { kind: FailureKind::Unavailable, ..failure });
                }
            }
        }
        if let Some(line) = failed_line {
            (details.table, details.line) = parsed.parser.excerpt(line);
        }
        result
    }

    /// Writes the rows of one table, unless a round has. Returns the outcome and the line of each row.
    async fn write_table(
        &self,
        TableRows { table, rows, lines }: TableRows,
        charges: Charges<'_>,
        Context { arrival, progress, .. }: Context<'_>,
        caller: &Principal,
    ) -> (Result<Vec<RejectedRows>, Failure>, Vec<u32>) {
        // A request that fits in a round has only one part.
        if let Some(rejected) = progress.written.get(&table) {
            return (Ok(rejected.clone()), lines);
        }
        let outcome = self.live.write_points(&table, rows.clone(), caller, arrival, progress.is_uncertain).await;
        match &outcome {
            Ok(rejected) => charges.confirm(&rows, rejected),
            Err(_) => charges.refund(),
        }
        (outcome, lines)
    }

    fn warn_about_early_time(&self, table: &str) {
        let now = self.writer.node.now();
        let mut last_warning = self.last_warning.lock();
        if last_warning.is_none_or(|last| now.since(last) >= WARNING_INTERVAL) {
            *last_warning = Some(now);
            tracing::warn!(table, "lines have times in January 1970; check the client's clock and its precision");
        }
    }
}

/// Returns the rules for the lines of a device. The scope of its token confines it to its table.
fn confinement(caller: &Principal) -> Confinement {
    let mut rules = Confinement::default();
    let Some(token) = caller.token().filter(|token| token.belongs_to_sensors()) else { return rules };
    rules.reserved = &[ARRIVAL_COLUMN, DEVICE_TIME_COLUMN];
    rules.texts = &[UNDATED_COLUMN];
    // The shared token of 0.2.0 may already have written these columns as tags, or in other types.
    if token.is_for_sensors || token.device.is_some() {
        rules.numbers = NUMBER_COLUMNS.as_slice();
        rules.texts = &TEXT_COLUMNS;
    }
    if let Some(grant) = &token.device {
        rules.site = grant.site.clone().map(|site| (SITE_TAG, site));
        rules.home_assistant_table = (grant.kind() == HOME_ASSISTANT).then(|| grant.table.clone());
    }
    rules
}

/// Returns whether writing the same rows to the table would fail again.
fn is_permanent(failure: &Failure) -> bool {
    failure.kind == FailureKind::InvalidArgument || failure.reason == Some(Reason::CatalogLimit)
}

fn is_small(request: &LineRequest) -> bool {
    !request.is_gzip && request.body.len() <= SMALL_TEXT_BYTES_MAX
}

/// Replaces a compressed body by its text, unless that is large or unreadable.
fn decompress_if_small(mut request: LineRequest) -> LineRequest {
    if request.is_gzip
        && request.body.len() <= SMALL_TEXT_BYTES_MAX
        && let Ok(text) = decompress(&request, SMALL_TEXT_BYTES_MAX)
    {
        request.body = text;
        request.is_gzip = false;
    }
    request
}

/// Returns the text of a request. `bytes_max` applies only if it is compressed.
fn decompress(request: &LineRequest, bytes_max: usize) -> Result<Bytes, Failure> {
    if !request.is_gzip || request.body.is_empty() {
        return Ok(request.body.clone());
    }
    let mut text = Vec::new();
    MultiGzDecoder::new(&request.body[..])
        .take(bytes_max as u64 + 1)
        .read_to_end(&mut text)
        .map_err(|error| Failure::new(Reason::Malformed, format!("the body is not valid gzip: {error}")))?;
    if text.len() > bytes_max {
        let message = format!("the body exceeds {bytes_max} bytes after decompression; send fewer lines at a time");
        return Err(Failure::new(Reason::RequestBytes, message));
    }
    text.shrink_to_fit();
    Ok(text.into())
}
