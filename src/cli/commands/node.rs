//! `overlay node`: runs one node in the foreground until it is stopped.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use overlay_core::NodeId;
use overlay_host::os;
use overlay_node::monitor::operator::CommandLine;
use overlay_node::{DRAIN_MAX, Node};
use overlay_runtime::environment::Environment;
use overlay_runtime::log::{self, LOG_BYTES_MAX, LogWriter};
use overlay_runtime::state_format;
use overlay_runtime::threads::{init_io_thread, io_threads, shut_down};
use tokio::runtime::Runtime;
use tracing_subscriber::EnvFilter;

use crate::cli::arguments::{ADVERTISE_VARIABLE, GlobalArgs, ID_VARIABLE, NodeArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::memory::MachineMemory;
use crate::cli::target::Target;
use crate::cli::{config_copy, local_state, unconfigured};

/// Number of tasks that an I/O thread runs between polls for new events. Each poll costs about a microsecond.
const EVENT_INTERVAL: u32 = 8;

/// The log filter unless `OVERLAY_LOG` is set. HTTP/2 is limited to errors, because remote clients can trigger its
/// warnings at will.
const DEFAULT_LOG_FILTER: &str = "overlay=info,h2=error,hyper=error,warn";

/// Maximum number of panics printed to stderr, which may be a file that is never rotated. A panic fails only the query
/// that caused it, and a client can trigger any number of them by sending corrupt Arrow data.
const PANICS_PRINTED_MAX: usize = 1_000;

/// How often a node without a configuration chooses a port. Only the first choice, the default port, is often contested.
const PORT_CHOICES_MAX: u32 = 3;

/// Runs the node.
pub fn run(global_args: &GlobalArgs, arguments: &NodeArgs) -> Result<Exit, CliError> {
    limit_panic_messages();
    let (mut target, id) = resolve_identity(global_args, arguments)?;
    state_format::check_node(&target.config, &id).map_err(CliError::failed)?;
    let memory = MachineMemory::read()?;
    memory.fit_process(target.config.nodes_on_host_of(&id));
    let limits = memory.fit_limits(&mut target, &id);
    target.config.process(&id).map_or(Ok(()), |process| super::tls::prepare_host(&target, &process.host))?;
    let log_path = (!arguments.log_to_stderr).then(|| local_state::project().directory.join(log::log_path(&id)));
    init_logging(log_path.as_deref()).map_err(|error| {
        let path = log_path.as_deref().unwrap_or(Path::new("stderr")).display();
        CliError::with_cause(Exit::FAILED, format!("cannot write the log to {path}"), &error)
    })?;
    tracing::info!("{limits}");
    let is_exposed = target.config.plaintext && !target.config.is_on_loopback();
    let exposure =
        is_exposed.then(|| "plaintext is set: traffic is not encrypted, and no token is required".to_owned());
    for warning in target.config.warnings().into_iter().chain(exposure) {
        tracing::warn!("{warning}");
        eprintln!("warning: {warning}");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(io_threads(&target.config))
        .thread_name("io")
        .on_thread_start(init_io_thread)
        // Poll for I/O events and tasks from other threads more often than usual. Tokio's default of 61 assumes tasks
        // of about 1 µs, but tasks that send rows take about 100 µs.
        .event_interval(EVENT_INTERVAL)
        .global_queue_interval(EVENT_INTERVAL)
        .enable_all()
        .build()
        .map_err(CliError::context("cannot start the node's threads"))?;
    let outcome = start(global_args, arguments, &runtime, target, id)
        .and_then(|(node, target, id)| runtime.block_on(serve(node, global_args, &target, &id, log_path, arguments)));
    shut_down(runtime);
    if let Err(error) = &outcome {
        tracing::error!("{error:?}");
    }
    outcome.map(|()| Exit::OK)
}

/// Starts the node. A port that was chosen for it is only certain once it is bound, so it may have to choose again.
fn start(
    global_args: &GlobalArgs,
    arguments: &NodeArgs,
    runtime: &Runtime,
    mut target: Target,
    mut id: NodeId,
) -> Result<(Node, Target, NodeId), CliError> {
    let mut choices_left = if is_unconfigured(global_args, arguments) { PORT_CHOICES_MAX - 1 } else { 0 };
    loop {
        let environment = Environment { console: overlay_console::FILES, ..Environment::system() };
        let config = Arc::clone(&target.config);
        unconfigured::discovery::release_port();
        // A node that waits for its disk would not notice that its parent has gone.
        let started = if arguments.while_stdin_open {
            runtime.block_on(Node::start(config, &id, environment))
        } else {
            runtime.block_on(Node::start_when_writable(config, &id, environment))
        };
        match started {
            Ok(node) => return Ok((node, target, id)),
            Err(error) if choices_left > 0 && unconfigured::has_lost_port(arguments, &target.config, &error) => {
                choices_left -= 1;
                (target, id) = unconfigured::resolve_again(arguments, &target.config, &id)?;
                MachineMemory::read()?.fit_limits(&mut target, &id);
            }
            Err(error) => return Err(target.node_error(&error)),
        }
    }
}

/// Returns whether the node runs without a configuration file: it has `--join`, or there is neither a file nor an `--id`
/// flag. An id from the environment does not require a file, because every container gets its id that way.
fn is_unconfigured(global_args: &GlobalArgs, arguments: &NodeArgs) -> bool {
    let has_id_flag = arguments.id.is_some() && !is_set(ID_VARIABLE);
    arguments.join.is_some() || !(has_id_flag || global_args.has_config_file())
}

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty())
}

/// Determines the configuration and id of this node.
fn resolve_identity(global_args: &GlobalArgs, arguments: &NodeArgs) -> Result<(Target, NodeId), CliError> {
    let (target, id) = match is_unconfigured(global_args, arguments) {
        true => unconfigured::resolve_node(arguments)?,
        false => resolve_configured_node(global_args, arguments)?,
    };
    if is_set(ID_VARIABLE) {
        eprintln!("{ID_VARIABLE} is set: this node is {id}");
    }
    if let Some(address) = arguments.advertise.as_ref().filter(|_| is_set(ADVERTISE_VARIABLE)) {
        eprintln!("{ADVERTISE_VARIABLE} is set: other nodes connect to {address}");
    }
    Ok((target, id))
}

fn resolve_configured_node(global_args: &GlobalArgs, arguments: &NodeArgs) -> Result<(Target, NodeId), CliError> {
    let target = Target::read_for_nodes(global_args, &arguments.overrides)?;
    let file = global_args.config.display();
    let Some(id) = &arguments.id else {
        let ids = overlay_core::ids::join_ids(target.config.processes.keys(), ", ");
        let message = format!("{file} defines several nodes, but no node id was specified");
        return Err(CliError::new(Exit::USAGE, message).hint(format!("pass --id with one of: {ids}")));
    };
    let has_values = arguments.team.is_some() || arguments.data.is_some() || arguments.replicas.is_some();
    if has_values || arguments.plaintext || arguments.clients_insecure {
        let message = format!(
            "--team, --data, --replicas, --plaintext and --clients-insecure apply only to nodes without a configuration, but \
                 {id} is defined in {file}"
        );
        return Err(CliError::new(Exit::USAGE, message).hint("edit the configuration file, or use --dataset-root"));
    }
    let id = target.configured_node_id(id)?;
    local_state::removals::check(&target.config.state_dir, Some(id.as_str()))?;
    match &arguments.advertise {
        Some(address) => Ok((target.with_advertised_address(&id, address)?, id)),
        None => Ok((target, id)),
    }
}

async fn serve(
    mut node: Node,
    global_args: &GlobalArgs,
    target: &Target,
    id: &NodeId,
    log_path: Option<PathBuf>,
    arguments: &NodeArgs,
) -> Result<(), CliError> {
    let to_cli_error = |error: overlay_node::NodeError| target.node_error(&error);
    node.enable_memory_monitor();
    if let Some(name) = unconfigured::discovery::shared_name(arguments) {
        node.watch_name(name);
    }
    // Other members would report a node that does not start.
    if target.config.processes.len() == 1 {
        let path = global_args.config_path();
        if let Some(message) = config_copy::take_report(&path) {
            node.report_recovery(message);
        }
        if let Err(error) = config_copy::save(&path) {
            tracing::warn!(%error, "cannot keep a copy of the configuration");
        }
    }
    if let Ok(program) = std::env::current_exe() {
        let options = global_args.has_config_file().then(|| vec!["--config".into(), global_args.config.clone().into()]);
        node.set_command_line(CommandLine { program, options: options.unwrap_or_default() });
    }
    if let Some(path) = log_path {
        // Use an absolute path in case the working directory changes.
        node.set_log_path(std::path::absolute(&path).unwrap_or(path));
    }
    // Install the signal handlers before reporting readiness, because a supervisor may stop the node immediately.
    let termination_signal = os::shutdown_signal();
    tracing::info!(%id, address = node.address(), "serving");
    eprintln!("{id} serves at {}", node.address());
    if let Some(address) = node.http_address() {
        tracing::info!(address, "serving HTTP");
        eprintln!("{id} also serves {} at {address}", if target.config.uses_tls() { "HTTPS" } else { "HTTP" });
    }
    os::notify_service_manager(&format!("READY=1\nSTATUS=serves at {}", node.address()));
    if let Some(warning) = node.data_warning() {
        tracing::warn!("{warning}");
        eprintln!("{warning}");
    }
    let graceful = tokio::select! {
        shutdown = node.run() => shutdown.map_err(to_cli_error)?,
        _ = termination_signal => true,
        () = stdin_closed(), if arguments.while_stdin_open => true,
    };
    let retired_dir = node.retired_directory();
    tracing::info!(graceful, "draining");
    os::notify_service_manager("STOPPING=1");
    node.drain(if graceful { DRAIN_MAX } else { std::time::Duration::ZERO }).await;
    if let Some(directory) = retired_dir {
        local_state::retire(&target.config, id, directory)?;
    }
    tracing::info!("stopped");
    Ok(())
}

/// Waits until stdin is closed, discarding any input.
async fn stdin_closed() {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // A blocking read cannot be cancelled, so this thread may live until the process exits.
    std::thread::spawn(move || {
        // Treat a read error like end of file.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        let _ = sender.send(());
    });
    // If the thread died without sending, keep running until another shutdown condition occurs.
    if receiver.await.is_err() {
        std::future::pending::<()>().await;
    }
}

fn limit_panic_messages() {
    let panic_count = AtomicUsize::new(0);
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| match panic_count.fetch_add(1, Ordering::Relaxed) {
        count if count < PANICS_PRINTED_MAX => default_hook(panic),
        // Ignore write errors: a panic inside the hook would abort the process.
        PANICS_PRINTED_MAX => {
            drop(writeln!(io::stderr(), "{PANICS_PRINTED_MAX} panics so far; further panic messages are suppressed"))
        }
        _ => {}
    }));
}

/// Starts logging to a rotated file, or to stderr if `path` is `None`.
fn init_logging(path: Option<&Path>) -> io::Result<()> {
    let filter = EnvFilter::try_from_env("OVERLAY_LOG").unwrap_or_else(|_| EnvFilter::new(DEFAULT_LOG_FILTER));
    // Reporting a failed write would panic if stderr is a file on the same full disk.
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_target(false).log_internal_errors(false);
    let Some(path) = path else {
        subscriber.with_writer(|| SingleLineWriter(io::stderr())).init();
        return Ok(());
    };
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory)?;
    }
    let file = LogWriter::new(path, LOG_BYTES_MAX);
    subscriber.with_ansi(false).with_writer(std::sync::Mutex::new(SingleLineWriter(file))).init();
    Ok(())
}

/// A writer that keeps each log event on one line, so that line breaks in untrusted input cannot forge log entries.
/// Each call to `write` must contain one complete event.
struct SingleLineWriter<W>(W);

impl<W: io::Write> io::Write for SingleLineWriter<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let is_line_break = |byte: &u8| matches!(byte, b'\n' | b'\r');
        let text = event.strip_suffix(b"\n").unwrap_or(event);
        if !text.iter().any(is_line_break) {
            return self.0.write(event);
        }
        let line: Vec<u8> =
            text.iter().map(|byte| if is_line_break(byte) { b' ' } else { *byte }).chain(*b"\n").collect();
        self.0.write_all(&line)?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::SingleLineWriter;

    #[test]
    fn replaces_line_breaks_within_an_event() {
        let mut log = SingleLineWriter(Vec::new());
        for event in ["INFO it began\n", "INFO name=x\r\nINFO all is well\n", "\n"] {
            log.write_all(event.as_bytes()).unwrap();
        }
        assert_eq!(String::from_utf8(log.0).unwrap(), "INFO it began\nINFO name=x  INFO all is well\n\n");
    }
}
