//! User-facing errors and their exit codes.

use overlay_client::Client;
use overlay_core::api::failure::Failure;
pub use overlay_core::api::reason::Exit;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::api::status::LOG_GAP_DATE;
use overlay_core::plural::{agree, plural};
use overlay_export::ExportError;

/// An error with its exit code, causes and hint.
#[derive(Debug)]
pub struct CliError {
    pub exit: Exit,
    message: String,
    causes: Vec<String>,
    pub hint: Option<String>,
    /// A final line that reports how many rows were printed before the error.
    trailer: Option<String>,
}

impl CliError {
    /// Creates an error without a cause or hint.
    pub fn new(exit: Exit, message: impl Into<String>) -> CliError {
        CliError { exit, message: message.into(), causes: Vec::new(), hint: None, trailer: None }
    }

    /// Creates an error whose causes are `error` and its chain of sources.
    pub fn with_cause(exit: Exit, message: impl Into<String>, error: &dyn std::error::Error) -> CliError {
        let causes = std::iter::successors(Some(error), |error| error.source()).map(ToString::to_string).collect();
        CliError { causes, ..CliError::new(exit, message) }
    }

    /// Creates an error whose message is that of `error`, with its sources as the causes.
    pub fn from_error(exit: Exit, error: &dyn std::error::Error) -> CliError {
        let mut cli_error = CliError::with_cause(exit, "", error);
        cli_error.message = cli_error.causes.remove(0);
        cli_error
    }

    /// Converts an error that describes itself into a general failure.
    pub fn failed(error: impl std::error::Error) -> CliError {
        CliError::from_error(Exit::FAILED, &error)
    }

    /// Returns a function for `map_err` that makes an error the cause of a general failure with `message`.
    pub fn context<E: std::error::Error>(message: impl Into<String>) -> impl FnOnce(E) -> CliError {
        move |error| CliError::with_cause(Exit::FAILED, message, &error)
    }

    /// Converts the failure of a call to `address`, including the node and route where it occurred.
    pub fn from_failure(failure: &Failure, address: &str) -> CliError {
        // Connection failures have no Overlay reason code.
        if failure.kind == FailureKind::Unavailable && failure.reason.is_none() {
            let error = CliError::new(Exit::UNREACHABLE, format!("cannot reach a node at {address}"))
                .hint(connection_hint(&failure.message));
            return CliError { causes: vec![failure.message.clone()], ..error };
        }
        let exit = reason_of(failure).map_or(Exit::FAILED, |reason| reason.row().exit);
        let mut causes = Vec::new();
        let node = failure.node.as_ref().map(|node| format!("node {node}"));
        let route =
            (failure.route.len() > 1).then(|| format!("route {}", overlay_core::ids::join_ids(&failure.route, " → ")));
        let location = node.into_iter().chain(route).collect::<Vec<_>>().join(", ");
        if !location.is_empty() {
            causes.push(format!("{} at {location} (request sent to {address})", failure.kind.name()));
        }
        let message_lists_dates =
            matches!(failure.reason, Some(Reason::MissingPartitions | Reason::Deadline | Reason::ReplicaUnavailable));
        if !failure.dates.is_empty() && !message_lists_dates {
            causes.push(format!("dates: {}", failure.dates.join(" ")));
        }
        CliError { causes, hint: hint_for(failure), ..CliError::new(exit, failure.message.clone()) }
    }

    /// Converts the error of an import.
    pub fn from_import(error: overlay_import::Error) -> CliError {
        let exit = if error.is_usage() { Exit::USAGE } else { Exit::FAILED };
        CliError { hint: error.hint, ..CliError::new(exit, error.message) }
    }

    /// Converts the error of a backup or a Delta table.
    pub fn from_export(ExportError { message, causes, hint, is_usage, .. }: ExportError) -> CliError {
        let exit = if is_usage { Exit::USAGE } else { Exit::FAILED };
        CliError { causes, hint: hint.map(str::to_owned), ..CliError::new(exit, message) }
    }

    /// Adds a hint, usually a command to run.
    pub fn hint(mut self, hint: impl Into<String>) -> CliError {
        self.hint = Some(hint.into());
        self
    }

    /// Records that `rows` rows were printed before the error. The output is incomplete, so any exit code other than
    /// "interrupted" becomes a general failure.
    pub fn with_printed_rows(mut self, rows: u64) -> CliError {
        if self.exit != Exit::INTERRUPTED {
            self.exit = Exit::FAILED;
        }
        self.trailer = Some(format!("incomplete: {} {} printed", plural(rows, "row"), agree(rows, "was", "were")));
        self
    }

    /// Formats the message and its causes on one line, without the hint.
    pub fn to_single_line(&self) -> String {
        std::iter::once(&self.message).chain(&self.causes).map(String::as_str).collect::<Vec<_>>().join(": ")
    }

    /// Prints the error to stderr.
    pub fn print(&self) {
        eprintln!("error: {}", self.message);
        for cause in &self.causes {
            eprintln!("caused by: {cause}");
        }
        if let Some(hint) = &self.hint {
            eprintln!("hint: {hint}");
        }
        if let Some(trailer) = &self.trailer {
            eprintln!("{trailer}");
        }
    }
}

/// Returns a function for `map_err` that converts the failure of a call through `client`.
pub fn to_cli_error(client: &Client) -> impl Fn(Failure) -> CliError + '_ {
    |failure| CliError::from_failure(&failure, client.address())
}

/// Returns the failure's reason. If it has none that this release recognizes, infers one from the status code.
fn reason_of(failure: &Failure) -> Option<Reason> {
    match (failure.reason.filter(|reason| *reason != Reason::Unlisted), failure.kind) {
        (None, FailureKind::DeadlineExceeded) => Some(Reason::Timeout),
        (None, FailureKind::InvalidArgument) => Some(Reason::Malformed),
        (reason, _) => reason,
    }
}

/// Suggests a remedy for a failed connection. The gRPC library reports the operating system's error only as text.
fn connection_hint(cause: &str) -> &'static str {
    if cause.contains("refused") {
        "start the cluster with `overlay up --detach`, or diagnose it with `overlay doctor`"
    } else {
        "start the cluster with `overlay up --detach`, or diagnose it with `overlay doctor`; for TLS, use \
         tls://HOST:PORT, and check that OVERLAY_CA names its ca.crt and that the certificate covers this address"
    }
}

fn hint_for(failure: &Failure) -> Option<String> {
    // A backup cannot repair a log.
    if failure.dates == [LOG_GAP_DATE] {
        return Some("a query can read the other rows with --allow-partial".to_owned());
    }
    let hint = reason_of(failure)?.row().hint?;
    let after = failure.retry_after.map_or(1.0, |after| after.as_secs_f64());
    Some(hint.replace("{after}", &format!("{after:.1} s")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_dates_unless_the_reason_has_them_in_its_message() {
        let line = |reason| {
            let failure = Failure { dates: vec!["2020-08-15".to_owned()], ..Failure::new(reason, "t_2020-08-15") };
            CliError::from_failure(&failure, "").to_single_line()
        };
        assert_eq!(line(Reason::TableConflict), "t_2020-08-15: dates: 2020-08-15");
        assert_eq!(line(Reason::MissingPartitions), "t_2020-08-15");
    }

    #[test]
    fn exit_code_follows_status_code_if_reason_is_unknown() {
        let exit = |failure: Failure| CliError::from_failure(&failure, "").exit;
        for (kind, expected) in [
            (FailureKind::Unavailable, Exit::UNREACHABLE),
            (FailureKind::DeadlineExceeded, Exit::TIMEOUT),
            (FailureKind::InvalidArgument, Exit::USAGE),
            (FailureKind::Internal, Exit::FAILED),
        ] {
            assert_eq!(exit(Failure::without_reason(kind, "")), expected, "{kind:?}");
            // A reason from another release shows that a node responded, so this is not a connection failure.
            let expected = if kind == FailureKind::Unavailable { Exit::FAILED } else { expected };
            let unlisted = Failure { reason: Some(Reason::Unlisted), ..Failure::without_reason(kind, "") };
            assert_eq!(exit(unlisted), expected, "{kind:?}");
        }
        assert_eq!(exit(Failure::new(Reason::QueueFull, "")), Exit::REFUSED);
    }
}
