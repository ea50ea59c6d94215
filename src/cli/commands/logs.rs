//! `overlay inspect logs ID`: streams a node's log from that node, or reads the log file if a local node is not
//! running.

use std::io::{self, Write};
use std::time::Duration;

use futures::StreamExt;
use overlay_client::Client;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_runtime::log::{self, LogReader};
use overlay_transport::services::LogRequest;

use crate::cli::arguments::{GlobalArgs, LogsArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::interrupt::Interrupt;
use crate::cli::target::{self, Target};
use crate::cli::{local_state, spawn};

/// Timeout for the first response.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Time allowed for cleanup after Ctrl-C, which only has to close a connection.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Prints the last lines of the log and, with `-f`, new lines as they are written.
pub fn run(global_args: &GlobalArgs, arguments: &LogsArgs) -> Result<Exit, CliError> {
    let interrupt = Interrupt::listen(CLEANUP_TIMEOUT)?;
    let runtime = target::io_runtime()?;
    let id = NodeId::from(arguments.id.as_str());
    let _runtime_guard = runtime.enter();
    let target = global_args.leader.is_empty().then(|| Target::read(global_args)).transpose()?;
    let client = match &target {
        None => target::member_clients(global_args, Some(&arguments.id), &runtime)?.remove(0).1,
        // A node without an address is not running here, and is not known to run elsewhere.
        Some(target) if target.config.process(&id).is_some() && target.address(&id).is_err() => {
            return print_log_file(target, &id, arguments);
        }
        Some(target) => target.client_for(&target.node(&arguments.id, &runtime)?.1)?,
    };
    runtime.block_on(async {
        tokio::select! {
            result = stream_log(target.as_ref(), &id, &client, arguments) => result,
            () = interrupt.wait() => Ok(Exit::INTERRUPTED),
        }
    })
}

async fn stream_log(
    target: Option<&Target>,
    id: &NodeId,
    client: &Client,
    arguments: &LogsArgs,
) -> Result<Exit, CliError> {
    let address = client.address();
    let request = LogRequest { node: id.clone(), lines: arguments.lines, follow: arguments.follow };
    let mut lines = match client.node().logs(request, CALL_TIMEOUT).await {
        Ok(lines) => lines,
        Err(failure) if let Some(target) = target.filter(|_| is_unreachable(&failure)) => {
            return print_log_file(target, id, arguments);
        }
        Err(failure) => return Err(CliError::from_failure(&failure, address)),
    };
    while let Some(response) = lines.next().await {
        match response {
            Ok(batch) if print_lines(&batch) => {}
            // The reader closed the pipe.
            Ok(_) => return Ok(Exit::OK),
            Err(failure) if is_unreachable(&failure) => {
                let message = format!("lost the connection to {id} at {address}");
                let hint = format!("run `overlay inspect logs {id}` on its host to see the end of its log");
                return Err(CliError::with_cause(Exit::UNREACHABLE, message, &failure).hint(hint));
            }
            Err(failure) => return Err(CliError::from_failure(&failure, address)),
        }
    }
    if arguments.follow {
        eprintln!("{id} has stopped");
    }
    Ok(Exit::OK)
}

/// Prints the log file of an unreachable node. Fails if the node belongs on another host.
fn print_log_file(target: &Target, id: &NodeId, arguments: &LogsArgs) -> Result<Exit, CliError> {
    let host = target.config.process(id).map(|process| process.host.clone()).unwrap_or_default();
    if !spawn::local_ids(target).contains(id) {
        return Err(CliError::new(Exit::UNREACHABLE, format!("cannot reach {id} on {host}"))
            .hint(format!("run `overlay inspect logs {id}` on {host}, or `overlay doctor` on this host")));
    }
    let path = local_state::project().directory.join(log::log_path(id));
    let mut reader = LogReader::open(&path, arguments.lines).map_err(|error| {
        let message = format!("{id} is not running, and its log {} cannot be opened", path.display());
        CliError::with_cause(Exit::UNREACHABLE, message, &error).hint(format!(
            "start it with `overlay up --only {id}`; with --config, logs are in the directory where the node \
                     was started"
        ))
    })?;
    let unreadable =
        |error: io::Error| CliError::with_cause(Exit::FAILED, format!("cannot read {}", path.display()), &error);
    loop {
        let lines = reader.next_lines().map_err(unreadable)?;
        if lines.is_empty() || !print_lines(&lines) {
            break;
        }
    }
    print_lines(&Vec::from_iter(reader.take_partial_line()));
    eprintln!("{id} is not running; these are the last lines of {}", path.display());
    Ok(Exit::OK)
}

fn is_unreachable(failure: &Failure) -> bool {
    matches!(failure.kind, FailureKind::Unavailable | FailureKind::DeadlineExceeded)
        && matches!(failure.reason, None | Some(Reason::Timeout))
}

/// Writes the lines to stdout. Returns `false` if the write fails, for example because the pipe is closed.
fn print_lines(lines: &[String]) -> bool {
    let mut out = io::stdout().lock();
    lines.iter().try_for_each(|line| writeln!(out, "{}", escape_control_chars(line))).and_then(|()| out.flush()).is_ok()
}

/// Escapes characters that a terminal would interpret, because a log may quote untrusted input.
fn escape_control_chars(line: &str) -> String {
    let mut escaped = String::with_capacity(line.len());
    for character in line.chars() {
        // Besides control characters, escape the Unicode line separators and the characters that change text direction.
        let needs_escape = (character.is_control() && character != '\t')
            || matches!(character, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if needs_escape { escaped.extend(character.escape_default()) } else { escaped.push(character) }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_terminal_control_characters() {
        for (line, expected) in [
            ("plain é … 日\tx", "plain é … 日\tx"),
            ("\x1b[2Jgone\x07", "\\u{1b}[2Jgone\\u{7}"),
            ("a\rb\u{9b}31m", "a\\rb\\u{9b}31m"),
            ("\u{202e}txt.exe", "\\u{202e}txt.exe"),
        ] {
            assert_eq!(escape_control_chars(line), expected);
        }
    }
}
