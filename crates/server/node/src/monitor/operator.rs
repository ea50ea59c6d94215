//! Serves an operator's requests for logs, faults and load.
//!
//! Faults and load are delegated to the command line, in a child process. The console and the terminal therefore behave
//! alike, and the load generator is a real client that shares no threads with the node.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::BoxFuture;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_frontend::operator::{Fault, Load, OperatorService};
use overlay_runtime::log_stream::LogStreams;
use overlay_transport::services::LogRequest;
use tokio::process::Command;
use tokio::sync::Semaphore;

use super::Monitor;

/// The number of log lines in a response.
const LOG_LINES: u32 = 200;
const LOG_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a command may run, in addition to the duration of its load. A restart waits for running queries to finish.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of concurrent fault commands.
const FAULT_COMMANDS_MAX: usize = 4;
/// The options of `overlay bench` that bound the time and the number of a load's outstanding requests.
const LOAD_OPTIONS: [&str; 4] = ["--warm-up=0", "--timeout=10", "--outstanding=500", "--json"];

/// The program and the global options with which a command addresses this node's cluster.
#[derive(Debug, Clone)]
pub struct CommandLine {
    pub program: PathBuf,
    pub options: Vec<OsString>,
}

/// The implementation of [`OperatorService`].
pub(crate) struct Operator {
    monitor: Arc<Monitor>,
    log: Arc<LogStreams>,
    /// Unset if the node is embedded in another program.
    pub command_line: OnceLock<CommandLine>,
    fault_slots: Semaphore,
    load_slot: Semaphore,
}

impl Operator {
    pub fn new(monitor: Arc<Monitor>, log: Arc<LogStreams>) -> Operator {
        let fault_slots = Semaphore::new(FAULT_COMMANDS_MAX);
        let load_slot = Semaphore::new(1);
        Operator { monitor, log, command_line: OnceLock::new(), fault_slots, load_slot }
    }

    /// Runs a command and returns its output. A command without output has failed. If `is_cancellable`, dropping the
    /// future kills it.
    async fn run(&self, arguments: &[String], timeout: Duration, is_cancellable: bool) -> Result<String, Failure> {
        let CommandLine { program, options } =
            self.command_line.get().ok_or_else(|| self.fail("this node was not started by `overlay node`"))?;
        tracing::info!(?arguments, "running a command for an operator");
        let mut command = Command::new(program);
        command.args(options).args(arguments).stdin(Stdio::null()).kill_on_drop(is_cancellable);
        let output = match tokio::time::timeout(timeout, command.output()).await {
            Ok(output) => output.map_err(|error| self.fail(format!("cannot run {}: {error}", program.display())))?,
            Err(_) => return Err(self.fail(format!("the command did not finish in {} s", timeout.as_secs()))),
        };
        let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
        match output.stdout.is_empty() {
            true => Err(self.fail(text(&output.stderr).trim_start_matches("error: "))),
            false => Ok(text(&output.stdout)),
        }
    }

    fn fail(&self, message: impl Into<String>) -> Failure {
        self.monitor.node().fail(Reason::Command, message)
    }
}

impl OperatorService for Operator {
    fn log<'a>(&'a self, id: &'a NodeId) -> BoxFuture<'a, Result<Vec<String>, Failure>> {
        Box::pin(async move {
            let node = self.monitor.node();
            let request = LogRequest { node: id.clone(), lines: LOG_LINES, follow: false };
            let read = async {
                let lines = match self.monitor.connection(id) {
                    Some(connection) => connection.logs(request, LOG_TIMEOUT).await?,
                    None => self.log.open(node.me(), &request)?,
                };
                lines.try_concat().await
            };
            let lines = tokio::time::timeout(LOG_TIMEOUT, read).await;
            lines.map_err(|_| node.fail(Reason::Timeout, format!("{id} did not send its log in {LOG_TIMEOUT:?}")))?
        })
    }

    fn inject(&self, fault: Fault) -> BoxFuture<'_, Result<String, Failure>> {
        Box::pin(async move {
            let _slot =
                self.fault_slots.try_acquire().map_err(|_| self.fail("too many faults are being injected; retry"))?;
            let (command, operands) = match fault {
                Fault::Kill(id) | Fault::Pause(id) | Fault::Restart(id) if id == *self.monitor.node().me() => {
                    return Err(self.fail(format!("{id} serves this request; use the console of another node")));
                }
                Fault::Kill(id) => ("kill", vec![id.to_string()]),
                Fault::Pause(id) => ("pause", vec![id.to_string()]),
                Fault::Resume(id) => ("resume", vec![id.to_string()]),
                Fault::Restart(id) => ("restart", vec![id.to_string()]),
                Fault::Slow { node, delay_ms } => ("slow", vec![node.to_string(), format!("{delay_ms}ms")]),
                Fault::Cut(link) => ("cut", vec![link]),
                Fault::Heal => ("heal", vec![]),
            };
            // After `--`, an operand cannot be taken for an option.
            let arguments = [vec![command.to_owned(), "--".to_owned()], operands].concat();
            // An interrupted restart would leave the node stopped.
            let output = self.run(&arguments, COMMAND_TIMEOUT, false).await?;
            // The other lines suggest commands.
            Ok(output.lines().next().unwrap_or_default().to_owned())
        })
    }

    fn generate_load(&self, Load { sql, rates, duration_s }: Load) -> BoxFuture<'_, Result<String, Failure>> {
        Box::pin(async move {
            let _slot = self
                .load_slot
                .try_acquire()
                .map_err(|_| self.fail("a load is already running; wait for it or stop it"))?;
            let reports =
                tempfile::tempdir().map_err(|error| self.fail(format!("cannot create a directory: {error}")))?;
            let mut arguments = vec![
                "bench".to_owned(),
                format!("--sql={sql}"),
                format!("--rate={}", rates.iter().map(|(_, rate)| rate).sum::<f64>()),
                format!("--duration={duration_s}"),
                format!("--output-dir={}", reports.path().display()),
            ];
            arguments.extend(rates.iter().map(|(team, rate)| format!("--as={team}={rate}")));
            arguments.extend(LOAD_OPTIONS.map(str::to_owned));
            self.run(&arguments, COMMAND_TIMEOUT + Duration::from_secs(duration_s), true).await
        })
    }
}
