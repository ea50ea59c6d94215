//! `overlay query` and `overlay sql`: run a query, write its rows and print the footer.

use std::io::{IsTerminal, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use futures::FutureExt;
use overlay_air_quality::WideTable;
use overlay_client::cached_result::CachedResult;
use overlay_client::{Client, is_leader_lost};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{BoundingBox, Circle, QueryKind, QuerySpec, RangeFilter};
use overlay_core::api::response::{Footer, QueryState};
use overlay_core::plural::plural;
use overlay_core::{DateRange, Team};
use overlay_engine::message::ScanPath;
use overlay_node::query::host_cache;
use overlay_output::chunk_sizes::ChunkSizes;
use overlay_output::footer::{self, ClientTiming};
use overlay_output::{OutputFileFormat, OutputFormat, RowOutput, WriteError, destination};
use overlay_planner::plan_cache::RowSelection;
use overlay_sql::rejection::SQL_BYTES_MAX;

use super::get::KeySearch;
use super::local::{self, LocalTables};
use crate::cli::arguments::{GlobalArgs, RangeArgs, ResultArgs, SqlArgs};
use crate::cli::empty_result::{self, QueryExecutor};
use crate::cli::error::{CliError, Exit};
use crate::cli::interrupt::{Interrupt, interrupted_error};
use crate::cli::target::{self, Target};

/// Time allowed after Ctrl-C to cancel the query on the Leader and flush the output.
pub const CLEANUP_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the client waits for an unresponsive Leader after the query's own deadline.
const DEADLINE_GRACE: Duration = Duration::from_secs(3);

/// Runs `overlay query`.
pub fn run_range(global_args: &GlobalArgs, mut arguments: RangeArgs) -> Result<Exit, CliError> {
    let options = std::mem::take(&mut arguments.options);
    run(global_args, range_query(arguments)?, None, options)
}

/// Validates the arguments and builds a range query from them.
pub fn range_query(arguments: RangeArgs) -> Result<QueryKind, CliError> {
    if let (Some(min), Some(max)) = (arguments.min, arguments.max)
        && min > max
    {
        let message = format!("the range is empty: the minimum {min} is greater than the maximum {max}");
        let hint = format!("overlay query {} {max} {min}", arguments.parameter.as_deref().unwrap_or_default());
        return Err(CliError::new(Exit::USAGE, message).hint(hint));
    }
    let dates = DateRange::from_bounds(arguments.from, arguments.to);
    if let Some(dates) = dates
        && dates.from > dates.to
    {
        return Err(CliError::new(Exit::USAGE, format!("--from {} is after --to {}", dates.from, dates.to)));
    }
    let near = arguments.near.zip(arguments.within).map(|(near, within)| Circle::parse(&near, &within));
    let filter = RangeFilter {
        table: arguments.table.map(|name| arguments.version.map_or(name.clone(), |number| format!("{name}@{number}"))),
        parameter: arguments.parameter,
        min: arguments.min,
        max: arguments.max,
        dates,
        bbox: arguments.bbox,
        near: near.transpose().map_err(|message| CliError::new(Exit::USAGE, message))?,
        agency: arguments.agency,
        site_contains: arguments.site_contains,
        hour: arguments.hour,
        aqi_min: arguments.aqi_min,
        columns: arguments.columns,
    };
    Ok(QueryKind::Range(filter))
}

/// Runs `overlay sql`.
pub fn run_sql(global_args: &GlobalArgs, arguments: SqlArgs) -> Result<Exit, CliError> {
    let sql = match (&arguments.file, arguments.sql.as_deref()) {
        (Some(path), _) => std::fs::File::open(path)
            .and_then(read_statement)
            .map_err(|error| CliError::with_cause(Exit::USAGE, format!("cannot read {}", path.display()), &error))?,
        (None, Some("-")) => read_statement(std::io::stdin())
            .map_err(|error| CliError::with_cause(Exit::USAGE, "cannot read the SQL statement from stdin", &error))?,
        (None, sql) => sql.unwrap_or_default().to_owned(),
    };
    run(global_args, QueryKind::Sql(sql), None, arguments.options)
}

/// Reads a statement. Reads one byte beyond the limit, so that an oversized statement is rejected instead of truncated.
fn read_statement(reader: impl Read) -> std::io::Result<String> {
    let mut text = String::new();
    reader.take(SQL_BYTES_MAX as u64 + 1).read_to_string(&mut text)?;
    // Some editors start a file with a byte order mark.
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Runs a query and writes its result. If `keys` is set, also reports the keys that matched no rows.
pub fn run(
    global_args: &GlobalArgs,
    query: QueryKind,
    keys: Option<KeySearch>,
    options: ResultArgs,
) -> Result<Exit, CliError> {
    run_until(&Interrupt::listen(CLEANUP_TIMEOUT)?, global_args, query, keys, options)
}

/// Like [`run`], with the caller's Ctrl-C listener.
pub fn run_until(
    interrupt: &Interrupt,
    global_args: &GlobalArgs,
    query: QueryKind,
    keys: Option<KeySearch>,
    mut options: ResultArgs,
) -> Result<Exit, CliError> {
    // By convention, `-` means stdout.
    options.output.take_if(|output| output.as_os_str() == "-");
    let options = &options;
    if let Some(output) = &options.output {
        let validation =
            destination::check(output).and_then(|()| OutputFileFormat::resolve(options.format, Some(output)).map(drop));
        validation.map_err(|message| CliError::new(Exit::USAGE, message))?;
    } else if options.format.is_some_and(OutputFormat::is_binary) && std::io::stdout().is_terminal() {
        let message = "cannot write binary output (Arrow, Parquet or Excel) to a terminal";
        return Err(CliError::new(Exit::USAGE, message).hint("use -o FILE"));
    }

    if query.as_write().is_some() && !options.local {
        return run_write(interrupt, global_args, query, options);
    }
    let runtime = if options.local { target::compute_runtime() } else { target::io_runtime() }?;
    let mut timing = ClientTiming::default();
    let mut chunks = ChunkSizes::default();
    // Finding the Leader may block on the runtime, so it cannot run inside it.
    let client = (!options.local).then(|| target::leader_client(global_args, &runtime));
    // Ctrl-C skips the explanatory note, because the result is complete without it.
    let annotate = async |executor: QueryExecutor<'_>, footer: Option<Footer>| {
        let note = tokio::select! {
            note = build_note(executor, global_args, &query, keys.as_ref(), footer.as_ref(), options) => note,
            () = interrupt.wait() => None,
        };
        (note, footer)
    };
    let mut has_rejects = false;
    let outcome = runtime.block_on(async {
        if let Some(client) = client.transpose()? {
            let client = if options.no_resume { client.without_resuming() } else { client };
            let spec = build_spec(query.clone(), options);
            let started = Instant::now();
            let footer = match look_up_cached(global_args, &client, &spec, options).await {
                Some(cached) => print_cached(cached, started, options, interrupt, &mut timing)?,
                None => query_leader(&client, spec, options, interrupt, &mut timing, &mut chunks).await?,
            };
            Ok(annotate(QueryExecutor::Leader(&client, options.time_zone), footer).await)
        } else {
            let local = local::open(global_args, &query, interrupt).await?;
            local.rejects.iter().for_each(|warning| eprintln!("warning: {warning}"));
            has_rejects = !local.rejects.is_empty();
            let footer = query_local(&local, &query, options, interrupt).await?;
            Ok(annotate(QueryExecutor::Local(&local.engine, options.time_zone), footer).await)
        }
    });
    // The tasks that remain on the runtime are no longer needed.
    runtime.shutdown_timeout(Duration::from_millis(100));
    let (note, footer) = outcome?;
    let Some(footer) = footer else { return Ok(Exit::OK) };
    if !options.quiet {
        // A closed stderr is no reason to fail.
        let mut stderr = std::io::stderr();
        let _ = stderr.write_all(footer::render(&footer).as_bytes());
        if options.verbose {
            let _ = stderr.write_all(chunks.render().as_bytes());
            let client_timing = (!options.local).then_some(timing);
            let _ = stderr.write_all(footer::render_work(&footer, client_timing.as_ref()).as_bytes());
        }
        if let Some(note) = note {
            let _ = writeln!(stderr, "note: {note}");
        }
    }
    footer::warn_if_stale(footer.stale.as_deref());
    Ok(if footer.state == QueryState::Partial || has_rejects { Exit::PARTIAL } else { Exit::OK })
}

/// Executes a statement that writes, and prints its row count and the table's version.
fn run_write(
    interrupt: &Interrupt,
    global_args: &GlobalArgs,
    statement: QueryKind,
    options: &ResultArgs,
) -> Result<Exit, CliError> {
    if options.limit.is_some() || options.allow_partial || options.wide {
        let message = "--limit, --allow-partial and --wide do not apply to a statement that writes";
        return Err(CliError::new(Exit::USAGE, message).hint("omit them, and select the rows in the statement"));
    }
    let runtime = target::io_runtime()?;
    let client = target::leader_client(global_args, &runtime)?;
    let (outcome, footer) = runtime.block_on(async {
        tokio::select! {
            executed = client.execute(build_spec(statement, options)) => {
                executed.map_err(|failure| CliError::from_failure(&failure, client.address()))
            }
            () = interrupt.wait() => Err(interrupted_error().hint("the statement may have been applied; check the table")),
        }
    })?;
    let mut printer = Printer { options, interrupt, writer: None, wide: None };
    let batch = outcome.to_batch();
    let printed = match printer.write(&batch.schema(), &batch) {
        Err(WriteError::Failed(reason)) => Err(write_error(&reason)),
        _ => finish_output(printer, Some(footer)),
    };
    printed.map(|_| Exit::OK).map_err(|error| error.hint("the statement was applied; do not repeat it"))
}

/// Returns a note that explains an empty result, lists missing keys, or warns that west and east may be swapped in the
/// bounding box.
async fn build_note(
    executor: QueryExecutor<'_>,
    global_args: &GlobalArgs,
    query: &QueryKind,
    keys: Option<&KeySearch>,
    footer: Option<&Footer>,
    options: &ResultArgs,
) -> Option<String> {
    let footer = footer?;
    if let Some(keys) = keys.filter(|_| !options.quiet && footer.coverage.is_complete()) {
        return empty_result::missing_keys(executor, keys).await;
    }
    if let QueryKind::Range(RangeFilter { bbox: Some(BoundingBox { south, west, north, east }), .. }) = query
        && west > east
        && west - east < 180.0
        && !options.quiet
    {
        return Some(format!(
            "the box wraps around the globe from {west} to {east}; if west and east are swapped, use \
                 --bbox={south},{east},{north},{west}"
        ));
    }
    let coverage = &footer.coverage;
    // Unassigned days may explain the empty result, and the footer already lists them.
    let is_explained = !coverage.is_complete() || !coverage.unassigned_days.is_empty() || options.limit == Some(0);
    if options.quiet || footer.rows > 0 || is_explained {
        return None;
    }
    // If the Leader's default table differs from the configured one, the note may be missing but is never wrong.
    let default_table = async || match target::configured_table(global_args) {
        Some(table) => table,
        None => executor.default_table().await,
    };
    match query {
        QueryKind::Range(filter) => {
            let table = match &filter.table {
                Some(table) => table.clone(),
                None => default_table().await,
            };
            Some(empty_result::explain(executor, &table, filter).await)
        }
        QueryKind::Sql(sql) => {
            empty_result::check_parameter_names(executor, sql).await.or_else(|| empty_result::check_complete_days(sql))
        }
    }
}

/// Writes rows as they arrive. The writer is created with the first batch, when the schema is known.
struct Printer<'a> {
    options: &'a ResultArgs,
    interrupt: &'a Interrupt,
    writer: Option<RowOutput>,
    /// With `--wide`, the rows so far. They are written at the end.
    wide: Option<WideTable>,
}

impl Printer<'_> {
    fn write(&mut self, schema: &SchemaRef, batch: &RecordBatch) -> Result<(), WriteError> {
        match self.options.wide {
            true => self.wide.get_or_insert_default().add(schema, batch).map_err(WriteError::other),
            false => self.open(schema)?.write(batch),
        }
    }

    fn finish(mut self, footer: Option<&Footer>) -> Result<(), WriteError> {
        if let Some(wide) = self.wide.take() {
            let (batch, note) = wide.finish().map_err(WriteError::other)?;
            self.open(&batch.schema())?.write(&batch)?;
            if !self.options.quiet {
                eprintln!("note: {note}");
            }
        }
        let Some(mut writer) = self.writer else { return Ok(()) };
        if let Some(footer) = footer {
            writer.note_omissions(footer);
        }
        if let Some(note) = writer.warning() {
            eprintln!("note: {note}");
        }
        writer.finish()
    }

    fn open(&mut self, schema: &SchemaRef) -> Result<&mut RowOutput, WriteError> {
        if let Some(ref mut writer) = self.writer {
            return Ok(writer);
        }
        let output = self.options.output.as_deref();
        let format = OutputFileFormat::resolve(self.options.format, output).map_err(WriteError::Failed)?;
        let writer = RowOutput::new(schema, format, output)?;
        self.interrupt.remove_on_exit(writer.temporary_path());
        Ok(self.writer.insert(writer))
    }

    /// Discards the unfinished output, and adds the number of rows already printed to `error`.
    fn discard_output(&mut self, error: CliError) -> CliError {
        match self.writer.take().map(RowOutput::abandon) {
            Some(rows) if rows > 0 => error.with_printed_rows(rows),
            _ => error,
        }
    }
}

fn build_spec(query: QueryKind, options: &ResultArgs) -> QuerySpec {
    QuerySpec {
        time_zone: options.time_zone,
        team: options.team.as_deref().map(Team::from),
        encoding: options.encoding,
        time_left: options.timeout.map(Duration::from_secs_f64),
        allow_partial: options.allow_partial,
        require_current: options.require_current,
        limit: options.limit,
        cancel_on_disconnect: true,
        ..QuerySpec::new(query)
    }
}

/// Looks up the result in the host cache. The cache is bypassed with `--leader`, which may refer to another cluster,
/// and with `--as`, because that team must be charged for the query.
async fn look_up_cached(
    global_args: &GlobalArgs,
    client: &Client,
    spec: &QuerySpec,
    options: &ResultArgs,
) -> Option<CachedResult> {
    // With authentication, only a node can decide whether the caller may read a result.
    if !global_args.leader.is_empty() || spec.team.is_some() || client.uses_tls() {
        return None;
    }
    let cache = host_cache::open(&Target::read(global_args).ok()?.config).ok()?;
    client.cached_result(&cache, spec, Duration::from_millis(options.max_age_ms)).await
}

fn print_cached(
    CachedResult { schema, coverage, rows, .. }: CachedResult,
    started: Instant,
    options: &ResultArgs,
    interrupt: &Interrupt,
    timing: &mut ClientTiming,
) -> Result<Option<Footer>, CliError> {
    let elapsed = started.elapsed();
    let row_count = rows.iter().map(|slice| slice.rows() as u64).sum();
    let mut printer = Printer { options, interrupt, writer: None, wide: None };
    // Like the Leader, emit an empty batch so that an empty result still has its columns.
    let empty_batch = rows.is_empty().then(|| RecordBatch::new_empty(Arc::clone(&schema)).into());
    for slice in rows.into_iter().chain(empty_batch) {
        if interrupt.wait().now_or_never().is_some() {
            return Err(printer.discard_output(interrupted_error()));
        }
        let batch = slice.to_batch().map_err(WriteError::other);
        match batch.and_then(|batch| printer.write(&schema, &batch)) {
            Ok(()) => {}
            Err(WriteError::Closed) => return Ok(None),
            Err(WriteError::Failed(reason)) => return Err(printer.discard_output(write_error(&reason))),
        }
    }
    *timing = ClientTiming { first_rows: Some(elapsed), total: started.elapsed() };
    finish_output(printer, Some(Footer { rows: row_count, elapsed, ..Footer::cached(QueryId(0), coverage) }))
}

fn write_error(reason: &str) -> CliError {
    CliError::new(Exit::FAILED, format!("cannot write the result: {reason}"))
}

async fn query_leader(
    client: &Client,
    spec: QuerySpec,
    options: &ResultArgs,
    interrupt: &Interrupt,
    timing: &mut ClientTiming,
    chunks: &mut ChunkSizes,
) -> Result<Option<Footer>, CliError> {
    let started = Instant::now();
    let timeout = spec.time_left;
    let to_cli_error = |failure: &Failure| CliError::from_failure(failure, client.address());
    let overdue = async {
        match timeout {
            Some(timeout) => tokio::time::sleep(timeout + DEADLINE_GRACE).await,
            None => std::future::pending().await,
        }
    };
    tokio::pin!(overdue);
    let mut stream = tokio::select! {
        opened = client.open_with_retry(spec.clone(), report_retry) => opened.map_err(|failure| to_cli_error(&failure))?,
        () = interrupt.wait() => return Err(interrupted_error()),
        () = &mut overdue => return Err(timeout_error(client)),
    };
    let mut printer = Printer { options, interrupt, writer: None, wide: None };
    // An output file is not visible until it is complete, so the query can safely start over once.
    let mut may_restart = options.output.is_some() && !options.no_resume;
    loop {
        let batch = tokio::select! {
            batch = stream.next() => batch,
            () = interrupt.wait() => {
                eprintln!("interrupted: cancelling query {} (press Ctrl-C again to exit immediately)", stream.id());
                stream.cancel().await;
                return Err(printer.discard_output(interrupted_error()));
            }
            () = &mut overdue => {
                stream.cancel().await;
                return Err(printer.discard_output(timeout_error(client)));
            }
        };
        let write_result = match batch {
            Some(Ok(batch)) => {
                timing.first_rows.get_or_insert(started.elapsed());
                chunks.record(batch.num_rows() as u64);
                let schema = stream.schema().map(Arc::clone).unwrap_or_else(|| batch.schema());
                printer.write(&schema, &batch)
            }
            Some(Err(failure)) if may_restart && is_leader_lost(&failure) => {
                eprintln!("{failure}; restarting the query on the current Leader");
                printer.writer.take().map(RowOutput::abandon);
                printer.wide = None;
                *chunks = ChunkSizes::default();
                may_restart = false;
                stream = tokio::select! {
                    opened = stream.restart() => opened.map_err(|failure| to_cli_error(&failure))?,
                    () = interrupt.wait() => return Err(interrupted_error()),
                    () = &mut overdue => return Err(timeout_error(client)),
                };
                continue;
            }
            Some(Err(failure)) => return Err(printer.discard_output(to_cli_error(&failure))),
            None => break,
        };
        match write_result {
            Ok(()) => {}
            Err(WriteError::Closed) => {
                footer::warn_if_stale(stream.stale());
                stream.cancel().await;
                return Ok(None);
            }
            Err(WriteError::Failed(reason)) => {
                stream.cancel().await;
                return Err(printer.discard_output(write_error(&reason)));
            }
        }
    }
    timing.total = started.elapsed();
    finish_output(printer, stream.footer().cloned())
}

fn report_retry(failure: &Failure, delay: Duration) {
    // No Leader was lost. If no other node has a majority either, this failure is reported as the error.
    if failure.reason == Some(Reason::NoMajority) {
        return;
    }
    if is_leader_lost(failure) {
        return eprintln!("{failure}; resuming the query on the current Leader");
    }
    eprintln!("rejected: {failure}; retrying in {:.1} s", delay.as_secs_f64());
}

fn timeout_error(client: &Client) -> CliError {
    CliError::new(Exit::TIMEOUT, format!("timed out waiting for a response from {}", client.address()))
        .hint("allow more time with --timeout SECONDS, or check `overlay status`")
}

/// Verifies the row count against the footer, then finishes the output and moves the file into place.
fn finish_output(mut printer: Printer<'_>, footer: Option<Footer>) -> Result<Option<Footer>, CliError> {
    let rows = printer.writer.as_ref().map(RowOutput::rows).or(printer.wide.as_ref().map(WideTable::rows)).unwrap_or(0);
    if let Some(footer_rows) = footer.as_ref().map(|footer| footer.rows).filter(|footer_rows| *footer_rows != rows) {
        let error = CliError::new(
            Exit::FAILED,
            format!("received {}, but the Leader reports sending {footer_rows}", plural(rows, "row")),
        );
        return Err(printer.discard_output(error.hint("this is a bug; do not use the result, and please report it")));
    }
    match printer.finish(footer.as_ref()) {
        Ok(()) => Ok(footer),
        Err(WriteError::Closed) => Ok(None),
        Err(WriteError::Failed(reason)) => Err(write_error(&reason)),
    }
}

/// Describes a failure of `--local`, where a partition is missing only if its file cannot be read.
fn local_error(failure: &Failure) -> CliError {
    let error = CliError::from_failure(failure, "this process");
    if failure.reason == Some(Reason::MissingPartitions) {
        return error.hint("replace the file with an intact copy");
    }
    error
}

async fn query_local(
    LocalTables { engine: local, deadline, .. }: &LocalTables,
    query: &QueryKind,
    options: &ResultArgs,
    interrupt: &Interrupt,
) -> Result<Option<Footer>, CliError> {
    if let Some(warning) = local.data_warning() {
        eprintln!("{warning}");
    }
    let deadline = options.timeout.map_or(*deadline, Duration::from_secs_f64);
    let mut printer = Printer { options, interrupt, writer: None, wide: None };
    let mut is_output_closed = false;
    let selection = RowSelection { limit: options.limit, time_zone: options.time_zone, ..RowSelection::default() };
    let execution = local.query_with(ScanPath::Any, query, selection, deadline, |schema, batch| {
        printer.write(schema, &batch.unwrap_or_else(|| RecordBatch::new_empty(Arc::clone(schema)))).map_err(|error| {
            is_output_closed = matches!(error, WriteError::Closed);
            Failure::new(Reason::Output, format!("cannot write the result: {error}"))
        })
    });
    let outcome = tokio::select! {
        result = execution => result.map_err(|failure| local_error(&failure)),
        () = interrupt.wait() => Err(interrupted_error()),
    };
    match outcome {
        Ok(footer) => finish_output(printer, Some(footer)),
        Err(_) if is_output_closed => Ok(None),
        Err(error) => Err(printer.discard_output(error)),
    }
}
