//! Writes line protocol through the route for sensors, so that it gets the same tables, keys and types.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{Int64Type, UInt64Type};
use arrow::temporal_conversions::timestamp_ns_to_datetime;
use bytes::Bytes;
use futures::{StreamExt, stream};
use overlay_client::Client;
use overlay_columnar::line_protocol::{EARLY_TIME_END_NS, table_name};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::FailureKind;
use overlay_core::plural::plural;
use overlay_import::{Batch, Points};
use overlay_node::write::check_table_name;
use overlay_transport::lines::Rejections;
use tokio::sync::RwLock;
use tokio::task::JoinError;

use super::parser_stopped;
use super::progress::ImportProgress;
use crate::cli::arguments::{ImportOptions, SpecArgs};
use crate::cli::error::{CliError, Exit, to_cli_error};
use crate::cli::interrupt::Interrupt;

/// The number of attempts to write a batch, one per second. Together they outlast a failover.
const ATTEMPTS_MAX: u32 = 30;
/// The number of batches that are written at once, if their order does not matter.
const CONCURRENT_REQUESTS: usize = 2;

/// Writes the points to the tables of their measurements, or those of a single one to `table`. A dry run has no client.
pub(super) async fn write(
    mut points: Points,
    table: Option<String>,
    options: &ImportOptions,
    client: Option<&Client>,
    interrupt: &Interrupt,
) -> Result<Exit, CliError> {
    check(&points, options)?;
    let table_of = |name: &str| table_name(name, |name| check_table_name(name).is_ok());
    match (table, &mut points.measurements[..]) {
        (Some(table), [only]) if table != table_of(&only.1) => *only = (table.clone().into_bytes(), table),
        (Some(_), [_, _, ..]) => {
            return Err(CliError::new(Exit::USAGE, "each measurement gets its own table; omit --table"));
        }
        _ => {}
    }
    let tables: Vec<String> = points.measurements.iter().map(|(_, name)| table_of(name)).collect();
    let exact: BTreeSet<&String> = points.exact_measurements.iter().map(|index| &tables[*index]).collect();
    let mut accepted = BTreeMap::<&String, u64>::new();
    for batch in &points.batches {
        *accepted.entry(&tables[batch.measurement]).or_default() += batch.columns.rows as u64;
    }
    if let Some(client) = client {
        let precisions: Vec<_> =
            tables.iter().map(|table| if exact.contains(table) { "exact" } else { "ns" }).collect();
        let progress = ImportProgress::new();
        let outcome = interrupt.guard(send_all(&mut points, &precisions, options, client, &progress)).await;
        progress.clear();
        let rejected = outcome.flatten().inspect_err(|_| {
            eprintln!("note: some lines may have been written; run the same command again, which adds none twice");
        })?;
        for (table, count) in tables.iter().zip(rejected) {
            accepted.entry(table).and_modify(|lines| *lines = lines.saturating_sub(count));
        }
    }
    for (table, count) in &accepted {
        let note = if exact.contains(table) { ", with times in nanoseconds" } else { "" };
        println!("{table}: {} {}{note}", plural(count, "line"), if client.is_some() { "written" } else { "read" });
    }
    points.rejected.sort();
    points.rejected.iter().for_each(|(file, line, reason)| eprintln!("{file}:{line}: {reason}"));
    if accepted.values().all(|count| *count == 0) {
        return Err(CliError::new(Exit::FAILED, "nothing was added: the input has no valid line"));
    }
    if points.rejected_count == 0 {
        return Ok(Exit::OK);
    }
    eprintln!("rejected {}", plural(points.rejected_count, "line"));
    Ok(Exit::PARTIAL)
}

/// Prints the range of the times, and fails if the options do not suit the points.
fn check(points: &Points, options: &ImportOptions) -> Result<(), CliError> {
    let has_table_options = options.replace || options.team.is_some() || !options.tags.is_empty();
    if has_table_options || options.rejects.is_some() || options.spec != SpecArgs::default() {
        let error =
            CliError::new(Exit::USAGE, "line protocol takes only --table, --database, --precision and --dry-run");
        return Err(error.hint("to read the input as delimited text, add --format csv"));
    }
    if options.database.is_some() && points.batches.windows(2).any(|pair| pair[0].source != pair[1].source) {
        let message = "the input has several databases or policies, whose rows --database would write over each other";
        return Err(CliError::new(Exit::USAGE, message).hint("omit it, or export one at a time"));
    }
    let Some((first_ns, last_ns)) = points.times_ns else { return Ok(()) };
    let [first, last] = [first_ns, last_ns].map(|time| timestamp_ns_to_datetime(time).unwrap_or_default());
    eprintln!("times from {first} to {last} UTC");
    if first_ns >= 0 && last_ns < EARLY_TIME_END_NS && options.precision.is_none() {
        let error = CliError::new(Exit::USAGE, "nothing was added: all times would be in January 1970");
        return Err(error.hint("state the unit of the timestamps, such as --precision s"));
    }
    if (0..EARLY_TIME_END_NS).contains(&first_ns) {
        eprintln!("warning: some times are in January 1970; their sensor had no clock, or --precision is wrong");
    }
    Ok(())
}

/// Writes the batches, with the precision of each measurement. Returns the number of lines rejected for each.
async fn send_all(
    points: &mut Points,
    precisions: &[&str],
    options: &ImportOptions,
    client: &Client,
    progress: &ImportProgress,
) -> Result<Vec<u64>, CliError> {
    let measurements = std::mem::take(&mut points.measurements);
    let batches = std::mem::take(&mut points.batches);
    let bytes_total: u64 = batches.iter().map(|batch| batch.columns.bytes as u64).sum();
    let mut begun = BTreeSet::new();
    let prepare = |batch: Batch| {
        let is_first = begun.insert((batch.source.clone(), batch.measurement));
        let [database, policy] = options.database.clone().map_or(batch.source.clone(), |name| [name, String::new()]);
        let pairs = [("db", database.as_str()), ("rp", policy.as_str()), ("precision", precisions[batch.measurement])];
        let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
        let measurement = measurements[batch.measurement].0.clone();
        tokio::task::spawn_blocking(move || Request::new(batch, measurement, query, is_first))
    };
    // The next request is prepared while the node writes this one.
    let requests = stream::iter(batches).map(prepare).buffered(2);
    // The node parses one request while it commits another, but the last line of a point must win.
    let concurrent = if points.has_divided_points { 1 } else { CONCURRENT_REQUESTS };
    let turns = RwLock::new(());
    let mut written = requests.map(|request| send_one(request, &turns, client)).buffered(concurrent);
    let mut rejected = vec![0; measurements.len()];
    let mut bytes_done = 0;
    let mut lines = 0;
    while let Some(outcome) = written.next().await {
        progress.show_step("writing", bytes_done, Some(bytes_total), lines);
        let (request, (count, listed)) = outcome?;
        listed.iter().for_each(|(line, reason)| points.reject(&request.batch.file, *line, reason));
        points.rejected_count += count.saturating_sub(listed.len() as u64);
        rejected[request.batch.measurement] += count;
        bytes_done += request.batch.columns.bytes as u64;
        lines += request.batch.columns.rows as u64;
    }
    Ok(rejected)
}

/// Writes a request. The first of a source and measurement runs alone, so that the columns get the order of the file.
async fn send_one(
    prepared: Result<Result<Request, overlay_import::Error>, JoinError>,
    turns: &RwLock<()>,
    client: &Client,
) -> Result<(Request, Rejections), CliError> {
    let request = prepared.map_err(|error| parser_stopped(&error))?.map_err(CliError::from_import)?;
    let _alone = if request.is_first { Some(turns.write().await) } else { None };
    let _shared = if request.is_first { None } else { Some(turns.read().await) };
    let rejections = request.write(client).await.map_err(to_cli_error(client))?;
    Ok((request, rejections))
}

struct Request {
    batch: Batch,
    measurement: Vec<u8>,
    query: String,
    /// Whether no earlier batch has this source and measurement.
    is_first: bool,
    /// See [`Batch::columns`].
    columns: Vec<ArrayRef>,
    /// One line for each point.
    joined: Bytes,
}

impl Request {
    fn new(
        batch: Batch,
        measurement: Vec<u8>,
        query: String,
        is_first: bool,
    ) -> Result<Request, overlay_import::Error> {
        let columns = batch.columns.load()?;
        let joined = join(&measurement, &columns, columns[4].as_primitive::<UInt64Type>().values());
        Ok(Request { batch, measurement, query, is_first, columns, joined })
    }

    /// Writes the joined lines. If any is rejected, writes the original ones, so that only the bad ones are lost.
    async fn write(&self, client: &Client) -> Result<Rejections, Failure> {
        if self.send(client, &self.joined).await?.0 == 0 {
            return Ok(Rejections::default());
        }
        let numbers = self.columns[3].as_primitive::<UInt64Type>().values();
        let (count, listed) = self.send(client, &join(&self.measurement, &self.columns, numbers)).await?;
        // The number in the file of each line of the request. A string may span several.
        let mut origins = Vec::new();
        for (fields, number) in self.columns[1].as_binary::<i32>().iter().flatten().zip(numbers.iter()) {
            origins.extend(fields.split(|byte| *byte == b'\n').map(|_| *number));
        }
        let origin = |line: u64| origins.get((line as usize).checked_sub(1)?).copied();
        Ok((count, listed.into_iter().filter_map(|(line, reason)| Some((origin(line)?, reason))).collect()))
    }

    async fn send(&self, client: &Client, text: &Bytes) -> Result<Rejections, Failure> {
        let mut attempts = 1;
        loop {
            match client.call_leader(|node| node.write_lines(&self.query, text.clone())).await {
                Err(failure) if failure.kind == FailureKind::Unavailable && attempts < ATTEMPTS_MAX => attempts += 1,
                outcome => return outcome,
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Returns a line for each run of rows that have the same one of `numbers`.
fn join(measurement: &[u8], columns: &[ArrayRef], numbers: &[u64]) -> Bytes {
    let tags = columns[0].as_binary::<i32>();
    let fields = columns[1].as_binary::<i32>();
    let times = columns[2].as_primitive::<Int64Type>();
    let mut text = Vec::new();
    for (row, number) in numbers.iter().enumerate() {
        if row > 0 && numbers[row - 1] == *number {
            text.push(b',');
        } else {
            text.extend_from_slice(measurement);
            text.extend_from_slice(tags.value(row));
            text.push(b' ');
        }
        text.extend_from_slice(fields.value(row));
        if numbers.get(row + 1) != Some(number) {
            writeln!(text, " {}", times.value(row)).expect("a vector accepts all bytes");
        }
    }
    text.into()
}
