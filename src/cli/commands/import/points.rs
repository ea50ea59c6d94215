//! Writes line protocol through the route for sensors, so that it gets the same tables, keys and types.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{Int64Type, UInt64Type};
use bytes::Bytes;
use overlay_client::Client;
use overlay_columnar::line_protocol::table_name;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::FailureKind;
use overlay_core::plural::plural;
use overlay_import::Points;
use overlay_node::write::check_table_name;
use overlay_transport::lines::Rejections;

use super::progress::ImportProgress;
use crate::cli::arguments::{ImportOptions, SpecArgs};
use crate::cli::commands::table::to_cli_error;
use crate::cli::error::{CliError, Exit};
use crate::cli::interrupt::Interrupt;

/// The number of attempts to write a batch, one per second. Together they outlast a failover.
const ATTEMPTS_MAX: u32 = 30;

/// Writes the points to the tables of their measurements, or those of a single one to `table`. A dry run has no client.
pub(super) async fn write(
    mut points: Points,
    table: Option<String>,
    options: &ImportOptions,
    client: Option<&Client>,
    interrupt: &Interrupt,
) -> Result<Exit, CliError> {
    let has_table_options = options.replace || options.team.is_some() || !options.tags.is_empty();
    if has_table_options || options.rejects.is_some() || options.spec != SpecArgs::default() {
        return Err(CliError::new(
            Exit::USAGE,
            "line protocol takes only --table, --database, --precision and --dry-run",
        ));
    }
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
    if points.has_early_time {
        eprintln!("warning: some times are in January 1970; if they are not in nanoseconds, pass --precision");
    }
    let batches = std::mem::take(&mut points.batches);
    let progress = ImportProgress::new();
    let mut accepted = BTreeMap::<&String, u64>::new();
    for (index, batch) in batches.iter().enumerate() {
        progress.show_step("writing", index as u64, Some(batches.len() as u64), accepted.values().sum());
        let table = &tables[batch.measurement];
        *accepted.entry(table).or_default() += batch.columns.rows as u64;
        let Some(client) = client else { continue };
        let source = options.database.clone().map_or_else(|| batch.source.clone(), |name| [name, String::new()]);
        let precision = if exact.contains(table) { "exact" } else { "ns" };
        let pairs = [("db", source[0].as_str()), ("rp", source[1].as_str()), ("precision", precision)];
        let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
        let columns = batch.columns.load().map_err(CliError::from_import)?;
        let request = Request { client, query, measurement: &points.measurements[batch.measurement].0, columns };
        let outcome = interrupt.guard(request.write()).await.and_then(|outcome| outcome.map_err(to_cli_error(client)));
        let (count, listed) = outcome.inspect_err(|_| {
            progress.clear();
            eprintln!("note: some lines may have been written; run the same command again, which adds none twice");
        })?;
        listed.iter().for_each(|(line, reason)| points.reject(&batch.file, *line, reason));
        points.rejected_count += count.saturating_sub(listed.len() as u64);
        accepted.entry(table).and_modify(|lines| *lines = lines.saturating_sub(count));
    }
    progress.clear();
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

/// The [columns of a batch](overlay_import::Batch::columns), and their destination.
struct Request<'a> {
    client: &'a Client,
    query: String,
    measurement: &'a [u8],
    columns: Vec<ArrayRef>,
}

impl Request<'_> {
    /// Writes one line for each point. If any is rejected, writes the original lines, so that only the bad ones are lost.
    async fn write(&self) -> Result<Rejections, Failure> {
        let numbers = self.columns[3].as_primitive::<UInt64Type>().values();
        let first_lines = self.columns[4].as_primitive::<UInt64Type>().values();
        match self.send(first_lines).await? {
            (0, _) => Ok(Rejections::default()),
            _ => self.send(numbers).await,
        }
    }

    /// Joins the adjacent rows that have the same one of `numbers`, by which it also lists the rejected lines.
    async fn send(&self, numbers: &[u64]) -> Result<Rejections, Failure> {
        let tags = self.columns[0].as_binary::<i32>();
        let fields = self.columns[1].as_binary::<i32>();
        let times = self.columns[2].as_primitive::<Int64Type>();
        let mut text = Vec::new();
        // The number for each line of the text. A string may span several.
        let mut origins = Vec::new();
        for (row, number) in numbers.iter().enumerate() {
            if row > 0 && numbers[row - 1] == *number {
                text.push(b',');
            } else {
                text.extend_from_slice(self.measurement);
                text.extend_from_slice(tags.value(row));
                text.push(b' ');
                origins.push(*number);
            }
            text.extend_from_slice(fields.value(row));
            origins.extend(fields.value(row).iter().filter(|byte| **byte == b'\n').map(|_| *number));
            if numbers.get(row + 1) != Some(number) {
                writeln!(text, " {}", times.value(row)).expect("a vector accepts all bytes");
            }
        }
        let text = Bytes::from(text);
        let mut attempts = 1;
        let (count, listed) = loop {
            match self.client.call_leader(|node| node.write_lines(&self.query, text.clone())).await {
                Err(failure) if failure.kind == FailureKind::Unavailable && attempts < ATTEMPTS_MAX => attempts += 1,
                outcome => break outcome?,
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        };
        let origin = |line: u64| origins.get((line as usize).checked_sub(1)?).copied();
        Ok((count, listed.into_iter().filter_map(|(line, reason)| Some((origin(line)?, reason))).collect()))
    }
}
