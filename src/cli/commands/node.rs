//! `overlay node`: one process of the configuration, until it is asked to end.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use file_rotate::compression::Compression;
use file_rotate::suffix::AppendCount;
use file_rotate::{ContentLimit, FileRotate};
use overlay_core::NodeId;
use tracing_subscriber::EnvFilter;

use crate::cli::arguments::{ADVERTISE_VARIABLE, Common, ID_VARIABLE, NodeArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::target::Target;
use crate::cli::{local_state, unconfigured};
use crate::node::runtime::environment::Environment;
use crate::node::runtime::log::{self, LOG_BYTES_MAX, LOGS_KEPT};
use crate::node::runtime::os;
use crate::node::{DRAIN_MAX, Node, begin_to_serve, io_threads};

/// Tasks between two looks at what else there is to do, of the threads that pass messages on. Less: more looks, a
/// microsecond each.
const EVENT_INTERVAL: u32 = 8;

/// What is logged unless `OVERLAY_LOG` says otherwise. Of HTTP/2 only errors: it warns of whatever others send, as
/// often as they do.
const LOGGED: &str = "overlay=info,h2=error,hyper=error,warn";

/// Panics that stderr tells of, which is a file that nobody rotates. One ends no more than the query that met it, and
/// who sends damaged Arrow data can cause them as often as they like.
const PANICS_PRINTED_MAX: usize = 1_000;

/// Runs the node.
pub fn run(common: &Common, arguments: &NodeArgs) -> Result<Exit, CliError> {
    os::raise_descriptors();
    bound_panic_messages();
    let (target, id) = place_of(common, arguments)?;
    let log = (!arguments.log_to_stderr).then(|| local_state::project().directory.join(log::path_of(&id)));
    start_log(log.as_deref()).map_err(|error| {
        let path = log.as_deref().unwrap_or(Path::new("stderr")).display();
        CliError::caused(Exit::FAILED, format!("{path} cannot be written"), &error)
    })?;
    for warning in target.config.warnings() {
        tracing::warn!("{warning}");
        eprintln!("warning: {warning}");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(io_threads(&target.config))
        .thread_name("io")
        .on_thread_start(begin_to_serve)
        // After so many tasks, what arrived in the meantime, and what other threads have ready to be sent, comes in
        // between. The usual 61 is meant for tasks of a microsecond; those that send rows take a hundred.
        .event_interval(EVENT_INTERVAL)
        .global_queue_interval(EVENT_INTERVAL)
        .enable_all()
        .build()
        .map_err(|error| CliError::caused(Exit::FAILED, "the node cannot start its threads", &error))?;
    let ended = runtime.block_on(serve(&target, &id, log, arguments.while_stdin_open));
    runtime.shutdown_background();
    if let Err(error) = &ended {
        tracing::error!("{error:?}");
    }
    ended.map(|()| Exit::OK)
}

/// Which node this process is: one of the configuration, unless it is to join others or there is no configuration. Who
/// typed an id meant one; in a container every node is given its own.
fn place_of(common: &Common, arguments: &NodeArgs) -> Result<(Target, NodeId), CliError> {
    let given = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let is_id_typed = arguments.id.is_some() && !given(ID_VARIABLE);
    let (target, id) = match arguments.join.is_some() || !(is_id_typed || common.names_configuration()) {
        true => unconfigured::node(arguments)?,
        false => configured(common, arguments)?,
    };
    if given(ID_VARIABLE) {
        eprintln!("{ID_VARIABLE} is set: this node is {id}");
    }
    if let Some(address) = arguments.advertise.as_ref().filter(|_| given(ADVERTISE_VARIABLE)) {
        eprintln!("{ADVERTISE_VARIABLE} is set: others dial {address}");
    }
    Ok((target, id))
}

fn configured(common: &Common, arguments: &NodeArgs) -> Result<(Target, NodeId), CliError> {
    let target = Target::read_for_nodes(common, &arguments.overrides)?;
    let file = common.config.display();
    let Some(id) = &arguments.id else {
        let known = overlay_core::ids::names(target.config.processes.keys(), ", ");
        let what = format!("{file} has several processes, and it is not said which one this is");
        return Err(CliError::new(Exit::USAGE, what).hint(format!("--id ID; there are {known}")));
    };
    if arguments.team.is_some() || arguments.data.is_some() || arguments.clients_insecure {
        let what = format!(
            "--team, --data and --clients-insecure are for nodes without a configuration, and {id} is one of {file}"
        );
        return Err(CliError::new(Exit::USAGE, what).hint("change the file, or use --dataset-root"));
    }
    let id = target.process(id)?;
    match &arguments.advertise {
        Some(address) => Ok((target.advertising(&id, address)?, id)),
        None => Ok((target, id)),
    }
}

async fn serve(target: &Target, id: &NodeId, log: Option<PathBuf>, while_stdin_open: bool) -> Result<(), CliError> {
    let failed = |error: crate::node::NodeError| target.node_error(&error);
    let config = std::sync::Arc::clone(&target.config);
    let mut node = Node::start(config, id, Environment::system()).await.map_err(failed)?;
    node.has_process();
    if let Some(path) = log {
        // Where it stands now, whatever becomes of the current folder.
        node.has_log(std::path::absolute(&path).unwrap_or(path));
    }
    // Before anybody hears that it serves: who does may end it at once.
    let asked_to_end = os::asked_to_end();
    tracing::info!(%id, address = node.address(), "serving");
    eprintln!("{id} serves at {}", node.address());
    if let Some(address) = node.http_address() {
        tracing::info!(address, "answers HTTP there too");
        eprintln!("{id} answers HTTP at {address} too");
    }
    os::tell_service_manager(&format!("READY=1\nSTATUS=serves at {}", node.address()));
    if let Some(remark) = node.data_remark() {
        tracing::warn!("{remark}");
        eprintln!("{remark}");
    }
    let graceful = tokio::select! {
        asked = node.run() => asked.map_err(failed)?,
        _ = asked_to_end => true,
        () = stdin_closed(), if while_stdin_open => true,
    };
    let left = node.has_left();
    tracing::info!(graceful, "draining");
    os::tell_service_manager("STOPPING=1");
    node.drain(if graceful { DRAIN_MAX } else { std::time::Duration::ZERO }).await;
    if let Some(directory) = left {
        local_state::retire(&target.config, id, directory)?;
    }
    tracing::info!("ended");
    Ok(())
}

/// Waits until nobody can write to stdin any more; what is written meanwhile is not looked at.
async fn stdin_closed() {
    let (closed, heard) = tokio::sync::oneshot::channel();
    // A read cannot be broken off: the thread ends with the process.
    std::thread::spawn(move || {
        // An error means as well that nothing will come.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        let _ = closed.send(());
    });
    // The sender is dropped only after it has sent, or if the thread failed: then the node goes on to its other ends.
    if heard.await.is_err() {
        std::future::pending::<()>().await;
    }
}

fn bound_panic_messages() {
    let printed = AtomicUsize::new(0);
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| match printed.fetch_add(1, Ordering::Relaxed) {
        before if before < PANICS_PRINTED_MAX => print(panic),
        // Whether it can be written or not: a panic in here would end the process.
        PANICS_PRINTED_MAX => drop(writeln!(io::stderr(), "{PANICS_PRINTED_MAX} panics; no more of them are printed")),
        _ => {}
    }));
}

/// To a file that is rotated, or to stderr.
fn start_log(path: Option<&Path>) -> io::Result<()> {
    let filter = EnvFilter::try_from_env("OVERLAY_LOG").unwrap_or_else(|_| EnvFilter::new(LOGGED));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_target(false);
    let Some(path) = path else {
        log.with_writer(|| OneLine(io::stderr())).init();
        return Ok(());
    };
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    let kept = AppendCount::new(LOGS_KEPT);
    let limit = ContentLimit::BytesSurpassed(LOG_BYTES_MAX);
    let file = FileRotate::new(path, kept, limit, Compression::None, None);
    log.with_ansi(false).with_writer(std::sync::Mutex::new(OneLine(file))).init();
    Ok(())
}

/// A log of one line an event, whatever the names in it are: a line end that somebody else sent begins no line of its
/// own. An event comes in one piece.
struct OneLine<W>(W);

impl<W: io::Write> io::Write for OneLine<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let is_end = |byte: &u8| matches!(byte, b'\n' | b'\r');
        let text = event.strip_suffix(b"\n").unwrap_or(event);
        if !text.iter().any(is_end) {
            return self.0.write(event);
        }
        let line: Vec<u8> = text.iter().map(|byte| if is_end(byte) { b' ' } else { *byte }).chain([b'\n']).collect();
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

    use super::OneLine;

    #[test]
    fn an_event_is_one_line() {
        let mut log = OneLine(Vec::new());
        for event in ["INFO it began\n", "INFO name=x\r\nINFO all is well\n", "\n"] {
            log.write_all(event.as_bytes()).unwrap();
        }
        assert_eq!(String::from_utf8(log.0).unwrap(), "INFO it began\nINFO name=x  INFO all is well\n\n");
    }
}
