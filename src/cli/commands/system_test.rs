//! `overlay cluster self-test HOST:PORT`: end-to-end consistency checks against a running Leader.
//!
//! The checks compare results with each other: row counts with the reported total, individually fetched chunks with the
//! stream, and concurrent queries with a single one. Each check prints one line. The exit code is 0 if all pass, and 1
//! otherwise.
//!
//! The checks do not know the expected data. To verify the rows themselves, compare with `overlay query --local`.

use std::fmt::Display;
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use clap::Args;
use futures::StreamExt;
use futures::future::join_all;
use overlay_client::Client;
use overlay_columnar::encoding;
use overlay_columnar::encoding::schema::decode_schema;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::{QueryKind, QuerySpec, RangeFilter};
use overlay_core::api::sql_state::SqlState;
use overlay_core::plural::plural;
use overlay_transport::chunk_message::ChunkMessage;

use crate::cli::arguments::GlobalArgs;
use crate::cli::arguments::parse_seconds;
use crate::cli::error::{CliError, Exit};
use crate::cli::target;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of requests that the concurrency check sends at once. All of them must succeed.
const CONCURRENT_REQUESTS: usize = 10;
/// Maximum number of chunks fetched individually. A longer result is sampled, including its first and last chunk.
const FETCHED_CHUNKS_MAX: u64 = 50;
/// Default row limit, large enough to produce several chunks with every chunking strategy.
const DEFAULT_ROWS: u64 = 5000;

#[derive(Debug, Args)]
pub struct TestArgs {
    /// The Leader's address
    #[arg(value_name = "HOST:PORT")]
    pub address: String,
    /// Maximum number of rows in each compared result
    #[arg(long, value_name = "N", default_value_t = DEFAULT_ROWS, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub rows: u64,
    /// Table to read [default: the default table of the cluster]
    #[arg(long, value_name = "NAME")]
    pub table: Option<String>,
    /// Team to charge the queries to
    #[arg(long = "as", value_name = "TEAM")]
    pub team: Option<String>,
    /// Timeout for each query
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = parse_seconds)]
    pub timeout: f64,
}

/// Runs all checks in order. A failed check does not stop the others, but an unreachable Leader does.
pub fn run(global_args: &GlobalArgs, arguments: &TestArgs) -> Result<Exit, CliError> {
    let runtime = target::io_runtime()?;
    let tester = {
        let _runtime_guard = runtime.enter();
        Tester {
            client: target::client_at(global_args, std::slice::from_ref(&arguments.address))?,
            arguments,
            failure_count: 0,
        }
    };
    let failed = runtime.block_on(tester.run_checks())?;
    runtime.shutdown_timeout(Duration::from_millis(100));
    if failed == 0 {
        println!("all tests passed");
        return Ok(Exit::OK);
    }
    println!("{} failed", plural(failed, "test"));
    Ok(Exit::FAILED)
}

struct Tester<'a> {
    client: Client,
    arguments: &'a TestArgs,
    failure_count: u32,
}

impl Tester<'_> {
    async fn run_checks(mut self) -> Result<u32, CliError> {
        let response = self.client.status(CALL_TIMEOUT).await;
        let status = response.map_err(|failure| CliError::from_failure(&failure, self.client.address()))?;
        let role = if status.is_single_node() { String::new() } else { format!(", {}", status.role) };
        println!("{} at {}{role}, overlay {}", status.process_id, self.client.address(), status.version);

        let single_result = self.check_single_request().await;
        let single_outcome = self.report("single request", single_result);
        let queue_result = self.check_queue().await;
        self.report("queue status", queue_result);
        let chunks_result = self.check_chunked_result().await;
        self.report("chunks", chunks_result);
        if let Some(single) = single_outcome {
            let concurrent_result = self.check_concurrent(single.rows).await;
            self.report("concurrent requests", concurrent_result);
        }
        let cancel_result = self.check_cancel().await;
        self.report("cancel", cancel_result);
        let rejected = self.check_rejection().await;
        self.report("rejection", rejected);
        Ok(self.failure_count)
    }

    fn report<T: Display>(&mut self, name: &str, outcome: Result<T, String>) -> Option<T> {
        match outcome {
            Ok(details) => {
                println!("✓ {name}: {details}");
                Some(details)
            }
            Err(reason) => {
                println!("✗ {name}: {reason}");
                self.failure_count += 1;
                None
            }
        }
    }

    fn filter(&self) -> RangeFilter {
        RangeFilter { table: self.arguments.table.clone(), ..RangeFilter::default() }
    }

    fn spec(&self) -> QuerySpec {
        QuerySpec {
            team: self.arguments.team.as_deref().map(Into::into),
            time_left: Some(Duration::from_secs_f64(self.arguments.timeout)),
            limit: Some(self.arguments.rows),
            ..QuerySpec::new(QueryKind::Range(self.filter()))
        }
    }

    /// Reads one result to its end, and checks its row count and coverage against the footer.
    async fn check_single_request(&self) -> Result<SingleRequestOutcome, String> {
        let started = Instant::now();
        let mut reader = self.client.open(self.spec()).await.map_err(describe_failure)?;
        let mut rows = 0;
        let mut chunks = 0;
        while let Some(batch) = reader.next().await {
            rows += batch.map_err(describe_failure)?.num_rows() as u64;
            chunks += 1;
        }
        let elapsed = started.elapsed();
        let footer = reader.footer().cloned().ok_or("the result ended before it was complete")?;
        reader.cancel().await;
        if footer.rows != rows {
            return Err(format!("received {}, but the Leader reports sending {}", plural(rows, "row"), footer.rows));
        }
        if rows > self.arguments.rows {
            return Err(format!("received {}, but the limit was {}", plural(rows, "row"), self.arguments.rows));
        }
        if !footer.coverage.is_complete() {
            return Err("the result is incomplete, but no error was reported".to_owned());
        }
        let hops = footer.work.iter().map(|work| overlay_core::ids::join_ids(&work.route, " → "));
        Ok(SingleRequestOutcome { rows, chunks, elapsed, routes: hops.collect() })
    }

    /// Checks that the admission metrics are plausible.
    async fn check_queue(&self) -> Result<String, String> {
        let metrics = self.client.metrics(CALL_TIMEOUT).await.map_err(describe_failure)?;
        if metrics.queue_size > metrics.queue_capacity || metrics.active_requests > metrics.max_capacity {
            return Err(format!(
                "limits exceeded: {} of {} queued, {} of {} running",
                metrics.queue_size, metrics.queue_capacity, metrics.active_requests, metrics.max_capacity
            ));
        }
        if metrics.queries_admitted == 0 {
            return Err("the metrics show no admitted query, although one has completed".to_owned());
        }
        Ok(format!(
            "role {}, queue {} of {}, active {} of {}, {} admitted, {} rejected, {}",
            metrics.role,
            metrics.queue_size,
            metrics.queue_capacity,
            metrics.active_requests,
            metrics.max_capacity,
            metrics.queries_admitted,
            metrics.queries_refused,
            metrics.fairness_strategy,
        ))
    }

    /// Checks the chunks of one result: indexes have no gaps, rows add up to the total, and individually fetched chunks
    /// equal the streamed ones.
    async fn check_chunked_result(&self) -> Result<String, String> {
        let submitted =
            self.client.node().submit(QuerySpec { wait_for_totals: true, ..self.spec() }, "overlay-test", None);
        let submitted = submitted.await.map_err(describe_failure)?;
        let result = self.check_chunks(submitted.id, submitted.total_chunks, submitted.total_records).await;
        // Release the result regardless of the outcome.
        let _ = self.client.node().cancel(submitted.id).await;
        result
    }

    async fn check_chunks(&self, id: QueryId, chunks: Option<u64>, records: Option<u64>) -> Result<String, String> {
        let (chunks, records) =
            chunks.zip(records).ok_or("the Leader reported no totals, although the request waited for them")?;
        let mut stream = self.client.node().stream(id, 0, None).await.map_err(describe_failure)?;
        let mut streamed_batches = Vec::new();
        let mut schema = None;
        let mut has_footer = false;
        while let Some(message) = stream.next().await {
            let message = message.map_err(describe_failure)?;
            let expected_indexes = streamed_batches.len() as u64..;
            if let Some((chunk, expected_index)) = message
                .chunks
                .iter()
                .zip(expected_indexes)
                .find(|(chunk, expected_index)| chunk.index != *expected_index)
            {
                return Err(format!("received chunk {}, expected chunk {expected_index}", chunk.index));
            }
            streamed_batches.extend(decode_batches(&message, &mut schema)?);
            has_footer |= message.footer.is_some();
        }
        let rows: u64 = streamed_batches.iter().map(|chunk| chunk.num_rows() as u64).sum();
        if !has_footer {
            return Err("the stream ended without its footer".to_owned());
        }
        if (streamed_batches.len() as u64, rows) != (chunks, records) {
            return Err(format!(
                "received {} with {}, but the Leader reported {chunks} with {records}",
                plural(streamed_batches.len(), "chunk"),
                plural(rows, "row")
            ));
        }
        let step = chunks.div_ceil(FETCHED_CHUNKS_MAX).max(1);
        let mut fetched_count = 0;
        // Fetch in reverse, to check that any order works.
        for index in (0..chunks).filter(|index| index % step == 0 || index + 1 == chunks).rev() {
            let message =
                self.client.node().chunk(id, index, None, Some(CALL_TIMEOUT)).await.map_err(describe_failure)?;
            let batches = decode_batches(&message, &mut None)?;
            let has_index = message.chunks.first().is_some_and(|chunk| chunk.index == index);
            let is_last = message.chunks.last().is_some_and(|chunk| chunk.is_last);
            if !has_index || batches != streamed_batches[index as usize..][..1] || is_last != (index + 1 == chunks) {
                return Err(format!("chunk {index} differs between the stream and an individual fetch"));
            }
            fetched_count += 1;
        }
        match self.client.node().chunk(id, chunks, None, Some(CALL_TIMEOUT)).await {
            Err(failure) if failure.kind == FailureKind::OutOfRange => {}
            Err(failure) => return Err(format!("unexpected error for a chunk past the end: {}", failure.message)),
            Ok(_) => {
                return Err(format!("chunk {chunks} exists, but the result has only {chunks} chunks, numbered from 0"));
            }
        }
        Ok(format!(
            "{} with {}, no gaps; {fetched_count} fetched individually match the stream",
            plural(chunks, "chunk"),
            plural(rows, "row")
        ))
    }

    /// Checks that concurrent requests each return as many rows as a single request.
    async fn check_concurrent(&self, rows: u64) -> Result<String, String> {
        let started = Instant::now();
        let outcomes = join_all((0..CONCURRENT_REQUESTS).map(|_| async {
            // A rejection with a retry delay is not a failure.
            let mut reader = self.client.open_with_retry(self.spec(), |_, _| ()).await.map_err(describe_failure)?;
            let mut received_rows = 0;
            while let Some(batch) = reader.next().await {
                received_rows += batch.map_err(describe_failure)?.num_rows() as u64;
            }
            reader.cancel().await;
            Ok::<u64, String>(received_rows)
        }))
        .await;
        let mut errors = outcomes.iter().filter_map(|outcome| match outcome {
            Ok(received_rows) if *received_rows == rows => None,
            Ok(received_rows) => {
                Some(format!("received {}, but a single request returned {rows}", plural(received_rows, "row")))
            }
            Err(reason) => Some(reason.clone()),
        });
        match errors.next() {
            None => Ok(format!(
                "{CONCURRENT_REQUESTS} of {CONCURRENT_REQUESTS} with {} each in {:.3} s",
                plural(rows, "row"),
                started.elapsed().as_secs_f64()
            )),
            Some(first_error) => {
                Err(format!("{} of {CONCURRENT_REQUESTS} failed; first error: {first_error}", errors.count() + 1))
            }
        }
    }

    /// Checks that cancellation is idempotent and releases the query's chunks.
    async fn check_cancel(&self) -> Result<String, String> {
        let submitted = self.client.node().submit(self.spec(), "overlay-test", None).await.map_err(describe_failure)?;
        self.client.node().cancel(submitted.id).await.map_err(describe_failure)?;
        let repeated = self.client.node().cancel(submitted.id).await;
        repeated.map_err(|failure| format!("the second cancellation failed: {}", failure.message))?;
        match self.client.node().chunk(submitted.id, 0, None, Some(CALL_TIMEOUT)).await {
            Err(failure) if matches!(failure.kind, FailureKind::Cancelled | FailureKind::NotFound) => {
                Ok("cancelling twice succeeds, and the chunks are released".to_owned())
            }
            Err(failure) => Err(format!("unexpected error for a chunk of a cancelled query: {}", failure.message)),
            Ok(_) => Err("the chunks of a cancelled query can still be fetched".to_owned()),
        }
    }

    /// Checks that an invalid query is rejected as an invalid argument.
    async fn check_rejection(&self) -> Result<String, String> {
        let column = "no_such_column";
        let filter = RangeFilter { columns: vec![column.to_owned()], ..self.filter() };
        let opened = self.client.open(QuerySpec { kind: QueryKind::Range(filter), ..self.spec() }).await;
        let failure = match opened {
            Err(failure) => Some(failure),
            Ok(mut reader) => reader.next().await.and_then(Result::err),
        };
        match failure {
            // An unknown table or team is also an invalid argument.
            Some(failure) if failure.state == Some(SqlState::UndefinedColumn) => Ok(failure.message),
            Some(failure) => {
                Err(format!("unexpected error for an unknown column: {} {}", failure.kind.name(), failure.message))
            }
            None => Err("a query on an unknown column was accepted".to_owned()),
        }
    }
}

/// The outcome of a single request.
struct SingleRequestOutcome {
    rows: u64,
    chunks: u64,
    elapsed: Duration,
    routes: Vec<String>,
}

impl Display for SingleRequestOutcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let SingleRequestOutcome { rows, chunks, elapsed, routes } = self;
        let rows = plural(rows, "row");
        let chunks = plural(chunks, "chunk");
        write!(f, "{rows} in {chunks} in {:.3} s; routes {}", elapsed.as_secs_f64(), routes.join(", "))
    }
}

fn describe_failure(failure: Failure) -> String {
    format!("{} {}", failure.kind.name(), failure.message)
}

/// Decodes a message into one batch per chunk. If the message carries a schema, stores it in `schema` for later
/// messages.
fn decode_batches(message: &ChunkMessage, schema: &mut Option<SchemaRef>) -> Result<Vec<RecordBatch>, String> {
    if message.data.checksum() != message.checksum {
        return Err("checksum mismatch in a chunk message".to_owned());
    }
    if !message.schema.is_empty() {
        *schema = Some(decode_schema(&message.schema).map_err(|error| error.to_string())?);
    }
    if message.chunks.is_empty() {
        return Ok(Vec::new());
    }
    let schema = schema.as_ref().ok_or("the first message has no schema")?;
    let encoding = encoding::by_name(overlay_core::api::request::DEFAULT_ENCODING)
        .ok_or("the default encoding is not registered")?;
    encoding.decode(&message.data.to_contiguous(), &message.chunks, schema).map_err(|error| error.to_string())
}
