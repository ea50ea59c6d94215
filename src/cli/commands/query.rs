//! `overlay query` and `overlay sql`: ask, print, tell how it ended.

use std::io::{IsTerminal, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use futures::FutureExt;
use overlay_client::cached_result::CachedAnswer;
use overlay_client::{Client, is_leader_lost};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{Ask, BoundingBox, QuerySpec, RangeFilter};
use overlay_core::api::response::{Footer, QueryState};
use overlay_core::plural::plural;
use overlay_core::{DateRange, Team};
use overlay_engine::message::ScanPath;
use overlay_engine::planning::plan_cache::RowSelection;
use overlay_engine::planning::sql_rejection::SQL_BYTES_MAX;

use super::get::KeySearch;
use crate::cli::arguments::{AnswerArgs, Common, OverrideArgs, RangeArgs, RowFormat, SqlArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::interrupt::{Interrupt, interrupted};
use crate::cli::output::empty_result::{self, AnswerSource};
use crate::cli::output::footer::{self, Reading};
use crate::cli::output::{FileForm, RowWriter, WriteError, destination};
use crate::cli::target::{self, Target};
use crate::node::query::local::LocalOverlay;
use crate::node::runtime::host_cache;

/// How long an interrupted query may take to end in order: to tell the Leader, and to write what is there.
const END_MAX: Duration = Duration::from_secs(4);
/// What the client allows beyond the query's own time before it stops waiting for a Leader that says nothing.
const ANSWER_GRACE: Duration = Duration::from_secs(3);

/// `overlay query`.
pub fn run_range(common: &Common, mut arguments: RangeArgs) -> Result<Exit, CliError> {
    let answer = std::mem::take(&mut arguments.answer);
    run(common, range_ask(arguments)?, None, answer)
}

/// The query that these arguments mean.
pub fn range_ask(arguments: RangeArgs) -> Result<Ask, CliError> {
    if let (Some(min), Some(max)) = (arguments.min, arguments.max)
        && min > max
    {
        return Err(CliError::new(Exit::USAGE, format!("the range is empty: {min} is above {max}"))
            .hint(format!("overlay query {} {max} {min}", arguments.parameter.as_deref().unwrap_or_default())));
    }
    let dates = (arguments.from.is_some() || arguments.to.is_some()).then(|| DateRange {
        from: arguments.from.unwrap_or(DateRange::ALL.from),
        to: arguments.to.unwrap_or(DateRange::ALL.to),
    });
    if let Some(dates) = dates
        && dates.from > dates.to
    {
        return Err(CliError::new(Exit::USAGE, format!("--from {} is after --to {}", dates.from, dates.to)));
    }
    let filter = RangeFilter {
        table: arguments.table.map(|name| arguments.version.map_or(name.clone(), |number| format!("{name}@{number}"))),
        parameter: arguments.parameter,
        min: arguments.min,
        max: arguments.max,
        dates,
        bbox: arguments.bbox,
        agency: arguments.agency,
        site_contains: arguments.site_contains,
        hour: arguments.hour,
        aqi_min: arguments.aqi_min,
        columns: arguments.columns,
    };
    Ok(Ask::Range(filter))
}

/// `overlay sql`.
pub fn run_sql(common: &Common, arguments: SqlArgs) -> Result<Exit, CliError> {
    let sql = match (&arguments.file, arguments.sql.as_deref()) {
        (Some(path), _) => {
            let opened = std::fs::File::open(path);
            let what = || format!("{} cannot be read", path.display());
            let file = opened.map_err(|error| CliError::caused(Exit::USAGE, what(), &error))?;
            read_statement(file).map_err(|error| CliError::caused(Exit::USAGE, what(), &error))?
        }
        (None, Some("-")) => read_statement(std::io::stdin())
            .map_err(|error| CliError::caused(Exit::USAGE, "stdin cannot be read", &error))?,
        (None, sql) => sql.unwrap_or_default().to_owned(),
    };
    run(common, Ask::Sql(sql), None, arguments.answer)
}

/// One byte more than is taken, so that a longer text is refused by its length and not cut.
fn read_statement(from: impl Read) -> std::io::Result<String> {
    let mut text = String::new();
    from.take(SQL_BYTES_MAX as u64 + 1).read_to_string(&mut text)?;
    // Some editors begin a file with a mark of its encoding.
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Asks, prints, and says who of `keys` has no rows.
pub fn run(common: &Common, ask: Ask, keys: Option<KeySearch>, mut answer: AnswerArgs) -> Result<Exit, CliError> {
    // As elsewhere, a file of this name is stdout.
    answer.output.take_if(|output| output.as_os_str() == "-");
    let answer = &answer;
    if let Some(output) = &answer.output {
        let usable = destination::check(output).and_then(|()| FileForm::of(answer.format, Some(output)).map(drop));
        usable.map_err(|why| CliError::new(Exit::USAGE, why))?;
    } else if matches!(answer.format, Some(RowFormat::Arrow | RowFormat::Parquet)) && std::io::stdout().is_terminal() {
        let why = "Arrow and Parquet are bytes, which a terminal cannot show";
        return Err(CliError::new(Exit::USAGE, why).hint("use -o FILE"));
    }
    let interrupt = Interrupt::listen(END_MAX)?;
    let runtime = if answer.local { target::computing_runtime() } else { target::runtime() }?;
    let mut reading = Reading::default();
    // Finding the Leader may block on the runtime, so it cannot run inside it.
    let client = (!answer.local).then(|| target::leader(common, &runtime));
    let asked = runtime.block_on(async {
        if let Some(client) = client.transpose()? {
            let client = if answer.no_resume { client.without_resuming() } else { client };
            let (spec, asked) = (spec(ask.clone(), answer), Instant::now());
            let footer = match look_up(common, &client, &spec, answer).await {
                Some(cached) => print_cached(cached, asked, answer, &interrupt, &mut reading)?,
                None => ask_leader(&client, spec, answer, &interrupt, &mut reading).await?,
            };
            let note = note(
                AnswerSource::Leader(&client, answer.time_zone),
                common,
                (&ask, keys.as_ref()),
                footer.as_ref(),
                answer,
            );
            Ok((unless_interrupted(note, &interrupt).await, footer))
        } else {
            let target = Target::read(common, &OverrideArgs::default())?;
            let local = open_local(&target, &interrupt).await?;
            let footer = ask_local(&local, &target, &ask, answer, &interrupt).await?;
            let note = note(
                AnswerSource::Here(&local, answer.time_zone),
                common,
                (&ask, keys.as_ref()),
                footer.as_ref(),
                answer,
            );
            Ok((unless_interrupted(note, &interrupt).await, footer))
        }
    });
    // What is left on the runtime talks to nobody that matters any more.
    runtime.shutdown_timeout(Duration::from_millis(100));
    let (note, footer) = asked?;
    let Some(footer) = footer else { return Ok(Exit::OK) };
    if !answer.quiet {
        // A closed stderr is no reason to fail.
        let mut stderr = std::io::stderr();
        let _ = stderr.write_all(footer::render(&footer, answer.local).as_bytes());
        if answer.verbose {
            let read = (!answer.local).then_some(reading);
            let _ = stderr.write_all(footer::render_work(&footer, read.as_ref()).as_bytes());
        }
        if let Some(note) = note {
            let _ = writeln!(stderr, "note: {note}");
        }
    }
    Ok(if footer.state == QueryState::Partial { Exit::PARTIAL } else { Exit::OK })
}

/// A remark that nobody has to wait for: the answer is whole without it.
async fn unless_interrupted(note: impl Future<Output = Option<String>>, interrupt: &Interrupt) -> Option<String> {
    tokio::select! {
        note = note => note,
        () = interrupt.heard() => None,
    }
}

/// Why nothing matches; or that a box has more of the world in it than was probably meant.
async fn note(
    asked: AnswerSource<'_>,
    common: &Common,
    (ask, keys): (&Ask, Option<&KeySearch>),
    footer: Option<&Footer>,
    answer: &AnswerArgs,
) -> Option<String> {
    let footer = footer?;
    if let Some(keys) = keys.filter(|_| !answer.quiet && footer.coverage.is_complete()) {
        return empty_result::missing_keys(asked, keys).await;
    }
    if let Ask::Range(RangeFilter { bbox: Some(BoundingBox { south, west, north, east }), .. }) = ask
        && west > east
        && west - east < 180.0
        && !answer.quiet
    {
        return Some(format!(
            "the box goes around the world from {west} to {east}; if west and east changed places: \
             --bbox={south},{east},{north},{west}"
        ));
    }
    let coverage = &footer.coverage;
    // Days that no team owns are a reason of their own, and named already.
    let is_known_why = !coverage.is_complete() || !coverage.left_out.is_empty() || answer.limit == Some(0);
    if answer.quiet || footer.rows > 0 || is_known_why {
        return None;
    }
    // If the Leader has another table, there is no reason, but no wrong one.
    let default = async || match target::configured_table(common) {
        Some(table) => table,
        None => asked.default_table().await,
    };
    match ask {
        Ask::Range(filter) => {
            let table = match &filter.table {
                Some(table) => table.clone(),
                None => default().await,
            };
            Some(empty_result::reason(asked, &table, filter).await)
        }
        Ask::Sql(sql) => empty_result::unknown_parameter(asked, &default().await, sql).await,
    }
}

/// Writes rows as they come; opened with the first batch, when the schema is known.
struct Printer<'a> {
    answer: &'a AnswerArgs,
    interrupt: &'a Interrupt,
    writer: Option<RowWriter>,
}

impl Printer<'_> {
    fn open(&mut self, schema: &SchemaRef) -> Result<&mut RowWriter, WriteError> {
        if self.writer.is_none() {
            let output = self.answer.output.as_deref();
            let form = FileForm::of(self.answer.format, output).map_err(WriteError::Failed)?;
            let writer = RowWriter::new(schema, form, output)?;
            self.interrupt.leave_without(writer.unfinished());
            self.writer = Some(writer);
        }
        match &mut self.writer {
            Some(writer) => Ok(writer),
            None => Err(WriteError::Failed("nothing to write to".into())),
        }
    }

    /// The answer broke off.
    fn abandon(&mut self, error: CliError) -> CliError {
        match self.writer.take().map(RowWriter::abandon) {
            Some(rows) if rows > 0 => error.after_printing(rows),
            _ => error,
        }
    }
}

fn spec(ask: Ask, answer: &AnswerArgs) -> QuerySpec {
    QuerySpec {
        time_zone: answer.time_zone,
        team: answer.team.as_deref().map(Team::from),
        encoding: answer.encoding,
        time_left: answer.timeout.map(Duration::from_secs_f64),
        allow_partial: answer.allow_partial,
        limit: answer.limit,
        cancel_on_disconnect: true,
        ..QuerySpec::of(ask)
    }
}

/// The answer as it lies in the host's cache. A Leader that is named may be another overlay's, and a team that is named
/// is to be billed.
async fn look_up(common: &Common, client: &Client, spec: &QuerySpec, answer: &AnswerArgs) -> Option<CachedAnswer> {
    if !common.leader.is_empty() || spec.team.is_some() {
        return None;
    }
    let cache = host_cache::open(&Target::read(common, &OverrideArgs::default()).ok()?.config).ok()?;
    client.cached(&cache, spec, Duration::from_millis(answer.max_age_ms)).await
}

fn print_cached(
    CachedAnswer { schema, coverage, rows, .. }: CachedAnswer,
    asked: Instant,
    answer: &AnswerArgs,
    interrupt: &Interrupt,
    reading: &mut Reading,
) -> Result<Option<Footer>, CliError> {
    let (elapsed, count) = (asked.elapsed(), rows.iter().map(|slice| slice.rows() as u64).sum());
    let mut printer = Printer { answer, interrupt, writer: None };
    // As from a Leader: an answer without rows has its columns all the same.
    let none = rows.is_empty().then(|| RecordBatch::new_empty(Arc::clone(&schema)).into());
    for slice in rows.into_iter().chain(none) {
        if interrupt.heard().now_or_never().is_some() {
            return Err(printer.abandon(interrupted()));
        }
        let batch = slice.to_batch().map_err(|error| WriteError::Failed(error.to_string()));
        match batch.and_then(|batch| printer.open(&schema)?.write(&batch)) {
            Ok(()) => {}
            Err(WriteError::Closed) => return Ok(None),
            Err(WriteError::Failed(why)) => return Err(printer.abandon(not_written(&why))),
        }
    }
    *reading = Reading { first: Some(elapsed), all: asked.elapsed() };
    close(printer, Some(Footer { rows: count, elapsed, ..Footer::cached(QueryId(0), coverage) }))
}

fn not_written(why: &str) -> CliError {
    CliError::new(Exit::FAILED, format!("writing failed: {why}"))
}

async fn ask_leader(
    client: &Client,
    spec: QuerySpec,
    answer: &AnswerArgs,
    interrupt: &Interrupt,
    reading: &mut Reading,
) -> Result<Option<Footer>, CliError> {
    let asked = Instant::now();
    let timeout = spec.time_left;
    let shown = |failure: &Failure| CliError::from_failure(failure, client.address());
    let overdue = async {
        match timeout {
            Some(timeout) => tokio::time::sleep(timeout + ANSWER_GRACE).await,
            None => std::future::pending().await,
        }
    };
    tokio::pin!(overdue);
    let mut stream = tokio::select! {
        opened = client.open_patiently(spec.clone(), tell_retry) => opened.map_err(|failure| shown(&failure))?,
        () = interrupt.heard() => return Err(interrupted()),
        () = &mut overdue => return Err(no_answer(client)),
    };
    let mut printer = Printer { answer, interrupt, writer: None };
    // Nobody has seen a row of a file that is not whole.
    let mut may_begin_anew = answer.output.is_some() && !answer.no_resume;
    loop {
        let batch = tokio::select! {
            batch = stream.next() => batch,
            () = interrupt.heard() => {
                eprintln!("interrupted: cancelling query {} (Ctrl-C again to leave at once)", stream.id());
                stream.cancel().await;
                return Err(printer.abandon(interrupted()));
            }
            () = &mut overdue => {
                stream.cancel().await;
                return Err(printer.abandon(no_answer(client)));
            }
        };
        let written = match batch {
            Some(Ok(batch)) => {
                reading.first.get_or_insert(asked.elapsed());
                let schema = stream.schema().map(Arc::clone).unwrap_or_else(|| batch.schema());
                printer.open(&schema).and_then(|writer| writer.write(&batch))
            }
            Some(Err(failure)) if may_begin_anew && is_leader_lost(&failure) => {
                eprintln!("{failure}; asking whoever leads now, from the start");
                printer.writer.take().map(RowWriter::abandon);
                may_begin_anew = false;
                let time_left = timeout.map(|timeout| timeout.saturating_sub(asked.elapsed()));
                stream = tokio::select! {
                    opened = client.open_patiently(QuerySpec { time_left, ..spec.clone() }, tell_retry) => {
                        opened.map_err(|failure| shown(&failure))?
                    }
                    () = interrupt.heard() => return Err(interrupted()),
                    () = &mut overdue => return Err(no_answer(client)),
                };
                continue;
            }
            Some(Err(failure)) => return Err(printer.abandon(shown(&failure))),
            None => break,
        };
        match written {
            Ok(()) => {}
            Err(WriteError::Closed) => {
                stream.cancel().await;
                return Ok(None);
            }
            Err(WriteError::Failed(why)) => {
                stream.cancel().await;
                return Err(printer.abandon(not_written(&why)));
            }
        }
    }
    reading.all = asked.elapsed();
    let footer = stream.footer().cloned();
    // Everything is here: the Leader can forget it.
    stream.cancel().await;
    close(printer, footer)
}

fn tell_retry(failure: &Failure, pause: Duration) {
    if is_leader_lost(failure) {
        return eprintln!("{failure}; asking whoever leads now to go on");
    }
    eprintln!("refused: {failure}; trying again in {:.1} s", pause.as_secs_f64());
}

fn no_answer(client: &Client) -> CliError {
    CliError::new(Exit::TIMEOUT, format!("no answer from {} in time", client.address()))
        .hint("give it more time with --timeout SECONDS, or look with `overlay status`")
}

/// The answer is whole if its rows are those that its footer counts; then what was written is closed and named.
fn close(mut printer: Printer<'_>, footer: Option<Footer>) -> Result<Option<Footer>, CliError> {
    let rows = printer.writer.as_ref().map_or(0, RowWriter::rows);
    if let Some(counted) = footer.as_ref().map(|footer| footer.rows).filter(|counted| *counted != rows) {
        let error = CliError::new(Exit::FAILED, format!("{} came, the footer counts {counted}", plural(rows, "row")));
        return Err(printer.abandon(error.hint("do not use this answer, and report it")));
    }
    let Some(writer) = printer.writer else { return Ok(footer) };
    if let Some(remark) = writer.remark() {
        eprintln!("note: {remark}");
    }
    match writer.finish() {
        Ok(()) => Ok(footer),
        Err(WriteError::Closed) => Ok(None),
        Err(WriteError::Failed(why)) => Err(not_written(&why)),
    }
}

/// Loads the data of this host.
async fn open_local(target: &Target, interrupt: &Interrupt) -> Result<LocalOverlay, CliError> {
    let config = Arc::clone(&target.config);
    let opened = tokio::select! {
        opened = tokio::task::spawn_blocking(move || LocalOverlay::open(&config)) => opened,
        () = interrupt.heard() => return Err(interrupted()),
    };
    let loaded = opened.map_err(|error| CliError::caused(Exit::FAILED, "loading was interrupted", &error))?;
    loaded.map_err(|error| target.node_error(&error))
}

async fn ask_local(
    local: &LocalOverlay,
    target: &Target,
    ask: &Ask,
    answer: &AnswerArgs,
    interrupt: &Interrupt,
) -> Result<Option<Footer>, CliError> {
    if let Some(remark) = local.data_remark() {
        eprintln!("{remark}");
    }
    let deadline = answer.timeout.map_or(Duration::from_secs(target.config.limits.deadline_s), Duration::from_secs_f64);
    let mut printer = Printer { answer, interrupt, writer: None };
    let mut closed = false;
    let wanted = RowSelection { limit: answer.limit, time_zone: answer.time_zone, ..RowSelection::default() };
    let answering = local.answer_by(ScanPath::Any, ask, wanted, deadline, |schema, batch| {
        let written = printer.open(schema).and_then(|writer| match &batch {
            Some(batch) => writer.write(batch),
            None => Ok(()),
        });
        written.map_err(|error| {
            closed = matches!(error, WriteError::Closed);
            Failure::new(Reason::Output, format!("writing failed: {error}"))
        })
    });
    let answered = tokio::select! {
        answered = answering => answered.map_err(|failure| CliError::from_failure(&failure, "this process")),
        () = interrupt.heard() => Err(interrupted()),
    };
    match answered {
        Ok(footer) => close(printer, Some(footer)),
        Err(_) if closed => Ok(None),
        Err(error) => Err(printer.abandon(error)),
    }
}
