//! Runs the demo's queries, either through the client library or as a child process with an exit code.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use overlay_client::{Client, ResultReader};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::response::Footer;
use overlay_output::format_cells;

use crate::cli::error::{CliError, Exit};
use crate::cli::sandbox::Sandbox;

/// A command that runs longer is assumed to hang.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A complete query result.
pub struct QueryResult {
    pub schema: SchemaRef,
    /// One batch per chunk.
    pub batches: Vec<RecordBatch>,
    pub footer: Footer,
    /// The number of times the query resumed on another Leader.
    pub failovers: u32,
}

impl QueryResult {
    /// Returns the rows as sorted strings, so that results can be compared regardless of row order.
    pub fn sorted_rows(&self) -> Result<Vec<String>, CliError> {
        let format_error =
            |error| CliError::with_cause(Exit::FAILED, "cannot format the rows of the demo query", &error);
        let mut rows = Vec::new();
        for batch in &self.batches {
            rows.extend(format_cells(batch).map_err(format_error)?.into_iter().map(|row| row.join("\t")));
        }
        rows.sort_unstable();
        Ok(rows)
    }
}

/// A query whose first chunk has arrived.
pub struct RunningQuery {
    stream: ResultReader,
    batches: Vec<RecordBatch>,
}

impl RunningQuery {
    /// Submits a query and waits for its first chunk.
    pub async fn start(client: &Client, query: QueryKind) -> Result<RunningQuery, CliError> {
        let to_cli_error = |failure: Failure| CliError::from_failure(&failure, client.address());
        let spec = QuerySpec { cancel_on_disconnect: true, ..QuerySpec::new(query) };
        let mut stream = client.open(spec).await.map_err(to_cli_error)?;
        let first = stream.next().await.transpose().map_err(to_cli_error)?;
        Ok(RunningQuery { stream, batches: first.into_iter().collect() })
    }

    /// Returns the number of rows received so far.
    pub fn rows(&self) -> u64 {
        self.batches.iter().map(|batch| batch.num_rows() as u64).sum()
    }

    /// Reads the remaining chunks.
    pub async fn finish(self, client: &Client) -> Result<QueryResult, CliError> {
        let to_cli_error = |failure: Failure| CliError::from_failure(&failure, client.address());
        let RunningQuery { mut stream, mut batches } = self;
        while let Some(batch) = stream.next().await {
            batches.push(batch.map_err(to_cli_error)?);
        }
        let schema = stream.schema().cloned().unwrap_or_else(|| Arc::new(Schema::empty()));
        let footer = stream.footer().cloned();
        let failovers = stream.times_resumed();
        stream.cancel().await;
        let footer = footer.ok_or_else(|| {
            to_cli_error(Failure::new(
                Reason::NoFooter,
                "the demo query's result ended before it was complete; run the demo again",
            ))
        })?;
        Ok(QueryResult { schema, batches, footer, failovers })
    }
}

/// The outcome of a child process.
pub struct CommandResult {
    pub exit_code: i32,
    pub stderr: String,
    /// The number of rows in the output file, or `None` if the file does not exist.
    pub rows: Option<u64>,
}

/// Kills the child process if the demo is interrupted.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs this program in the demo's directory. The arguments must make it write CSV to `file`.
pub async fn run_command(sandbox: &Sandbox, arguments: &[String], file: &str) -> Result<CommandResult, CliError> {
    let to_cli_error = |error: std::io::Error| {
        CliError::with_cause(Exit::FAILED, "cannot run `overlay` as a subprocess for the demo query", &error)
    };
    let stderr_path = sandbox.directory().join("stderr");
    let mut command = Command::new(std::env::current_exe().map_err(to_cli_error)?);
    command.args(arguments).arg("--config").arg(sandbox.config()).current_dir(sandbox.directory());
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&stderr_path).map_err(to_cli_error)?);
    let mut child = ChildGuard(command.spawn().map_err(to_cli_error)?);
    let start = Instant::now();
    let exit_code = loop {
        match child.0.try_wait().map_err(to_cli_error)? {
            // A process killed by a signal has no exit code. Shells report 128 or more.
            Some(status) => break status.code().unwrap_or(128),
            None if start.elapsed() > COMMAND_TIMEOUT => {
                let message =
                    format!("`overlay {}` did not finish within {} s", arguments.join(" "), COMMAND_TIMEOUT.as_secs());
                return Err(CliError::new(Exit::FAILED, message));
            }
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    let rows = match fs::read_to_string(sandbox.directory().join(file)) {
        // Generated fields contain no line breaks, so each line after the header is a row.
        Ok(csv) => Some(csv.lines().count().saturating_sub(1) as u64),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(to_cli_error(error)),
    };
    Ok(CommandResult { exit_code, stderr: fs::read_to_string(stderr_path).map_err(to_cli_error)?, rows })
}
