//! Errors as people see them, and exit codes.

use std::fmt::Write as _;

use overlay_core::api::failure::Failure;
pub use overlay_core::api::reason::Exit;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::plural::{agree, plural};

/// An error with everything that is shown of it.
#[derive(Debug)]
pub struct CliError {
    pub exit: Exit,
    what: String,
    causes: Vec<String>,
    hint: Option<String>,
    /// The last line, for an answer that broke off.
    last: Option<String>,
}

impl CliError {
    /// An error without cause or hint.
    pub fn new(exit: Exit, what: impl Into<String>) -> CliError {
        CliError { exit, what: what.into(), causes: Vec::new(), hint: None, last: None }
    }

    /// An error and what lies behind it.
    pub fn caused(exit: Exit, what: impl Into<String>, error: &dyn std::error::Error) -> CliError {
        let mut causes = vec![error.to_string()];
        let mut source = error.source();
        while let Some(error) = source {
            causes.push(error.to_string());
            source = error.source();
        }
        CliError { causes, ..CliError::new(exit, what) }
    }

    /// The error itself is what there is to say.
    pub fn of(exit: Exit, error: &dyn std::error::Error) -> CliError {
        let mut caused = CliError::caused(exit, "", error);
        caused.what = caused.causes.remove(0);
        caused
    }

    /// What a node said, with the place where it happened.
    pub fn from_failure(failure: &Failure, address: &str) -> CliError {
        // A connection that could not be made has no reason of ours.
        let is_unreachable = failure.kind == FailureKind::Unavailable && failure.reason.is_none();
        let exit = match reason_of(failure) {
            _ if is_unreachable => Exit::UNREACHABLE,
            Some(reason) => reason.row().exit,
            None => Exit::FAILED,
        };
        if is_unreachable {
            return CliError {
                causes: vec![failure.message.clone()],
                hint: Some("is it running? start it with `overlay up`, look with `overlay doctor`".to_owned()),
                ..CliError::new(exit, format!("no node can be reached at {address}"))
            };
        }
        let mut causes = Vec::new();
        let mut place = String::new();
        if let Some(node) = &failure.node {
            let _ = write!(place, "node {node}");
        }
        if !failure.route.is_empty() {
            let route = overlay_core::ids::names(&failure.route, " → ");
            let _ = write!(place, "{}route {route}", if place.is_empty() { "" } else { ", " });
        }
        if !place.is_empty() {
            causes.push(format!("{} at {place} (asked through {address})", failure.kind.name()));
        }
        // Where the message names them already, once is enough.
        if failure.dates.iter().any(|date| !failure.message.contains(date.as_str())) {
            causes.push(format!("dates: {}", failure.dates.join(" ")));
        }
        CliError { causes, hint: hint(failure), ..CliError::new(exit, failure.message.clone()) }
    }

    /// With something to type.
    pub fn hint(mut self, hint: impl Into<String>) -> CliError {
        self.hint = Some(hint.into());
        self
    }

    /// The error broke an answer off after so many rows: whatever it was, what stands on stdout is not the answer.
    pub fn after_printing(mut self, rows: u64) -> CliError {
        if self.exit != Exit::INTERRUPTED {
            self.exit = Exit::FAILED;
        }
        self.last = Some(format!("incomplete: {} {} printed", plural(rows, "row"), agree(rows, "was", "were")));
        self
    }

    /// What it is and what lies behind it, without the hint.
    pub fn on_one_line(&self) -> String {
        std::iter::once(&self.what).chain(&self.causes).map(String::as_str).collect::<Vec<_>>().join(": ")
    }

    /// Writes it to stderr.
    pub fn print(&self) {
        eprintln!("error: {}", self.what);
        for cause in &self.causes {
            eprintln!("caused by: {cause}");
        }
        if let Some(hint) = &self.hint {
            eprintln!("hint: {hint}");
        }
        if let Some(last) = &self.last {
            eprintln!("{last}");
        }
    }
}

/// Where nobody of this release gave a reason, what the code alone says.
fn reason_of(failure: &Failure) -> Option<Reason> {
    match (failure.reason.filter(|reason| *reason != Reason::Unlisted), failure.kind) {
        (None, FailureKind::DeadlineExceeded) => Some(Reason::Timeout),
        (None, FailureKind::InvalidArgument) => Some(Reason::Malformed),
        (reason, _) => reason,
    }
}

fn hint(failure: &Failure) -> Option<String> {
    let hint = reason_of(failure)?.row().hint?;
    let after = failure.retry_after.map_or(1.0, |after| after.as_secs_f64());
    Some(hint.replace("{after}", &format!("{after:.1} s")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_without_a_reason_of_ours_ends_as_its_code_says() {
        let exit = |failure: Failure| CliError::from_failure(&failure, "").exit;
        for (kind, expected) in [
            (FailureKind::Unavailable, Exit::UNREACHABLE),
            (FailureKind::DeadlineExceeded, Exit::TIMEOUT),
            (FailureKind::InvalidArgument, Exit::USAGE),
            (FailureKind::Internal, Exit::FAILED),
        ] {
            assert_eq!(exit(Failure::unexplained(kind, "")), expected, "{kind:?}");
            // What another release knows is no connection that could not be made.
            let expected = if kind == FailureKind::Unavailable { Exit::FAILED } else { expected };
            let unlisted = Failure { reason: Some(Reason::Unlisted), ..Failure::unexplained(kind, "") };
            assert_eq!(exit(unlisted), expected, "{kind:?}");
        }
        assert_eq!(exit(Failure::new(Reason::QueueFull, "")), Exit::REFUSED);
    }
}
