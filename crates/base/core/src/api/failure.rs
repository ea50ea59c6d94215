//! The error type of failed requests.
//!
//! A [`Failure`] is created on the node where the error occurs, transmitted as a gRPC status with details, and
//! displayed by the client.

use std::time::Duration;

use super::reason::{FailureKind, Reason};
use super::sql_state::SqlState;
use crate::NodeId;

/// An error with its reason, its message and the location at which it occurred.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The error category. Derived from `reason` if that is set.
    pub kind: FailureKind,
    /// The reason, or `None` if the error did not originate in Overlay, such as a rejected or broken connection.
    pub reason: Option<Reason>,
    /// The SQLSTATE, if it is more specific than that of `reason`.
    pub state: Option<SqlState>,
    pub message: String,
    /// The node on which the error occurred, if known.
    pub node: Option<NodeId>,
    /// The route to that node.
    pub route: Vec<NodeId>,
    /// The dates of the affected partitions, as `YYYY-MM-DD`.
    pub dates: Vec<String>,
    /// The delay after which a retry may succeed.
    pub retry_after: Option<Duration>,
    /// The address of the Leader, if the request should have been sent there.
    pub leader_address: Option<String>,
}

/// The maximum length of a message, in bytes. Messages can quote their input, and they are stored with the query,
/// logged, and sent in a header.
const MESSAGE_BYTES_MAX: usize = 4 << 10;

impl Failure {
    /// Creates a failure without a location. An overlong message is truncated and ends with the number of omitted
    /// bytes.
    pub fn new(reason: Reason, message: impl Into<String>) -> Failure {
        Failure { reason: Some(reason), ..Failure::without_reason(reason.row().kind, message) }
    }

    /// Creates a failure that has a category but no reason code.
    pub fn without_reason(kind: FailureKind, message: impl Into<String>) -> Failure {
        let mut message = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            let omitted_bytes = message.len() - message.floor_char_boundary(MESSAGE_BYTES_MAX);
            message.truncate(message.len() - omitted_bytes);
            message.push_str(&format!("… ({omitted_bytes} bytes more)"));
        }
        // Truncating keeps the allocation, and the Leader retains the failures of thousands of queries.
        message.shrink_to_fit();
        Failure {
            kind,
            reason: None,
            state: None,
            message,
            node: None,
            route: Vec::new(),
            dates: Vec::new(),
            retry_after: None,
            leader_address: None,
        }
    }

    /// Returns the reason code, such as `MISSING_PARTITIONS`, or an empty string if there is no reason.
    pub fn reason_code(&self) -> &'static str {
        self.reason.map_or("", |reason| reason.row().code)
    }

    /// Returns the SQLSTATE, or `None` if the failure has neither a state nor a reason.
    pub fn sqlstate(&self) -> Option<&'static str> {
        self.state.map(SqlState::code).or(self.reason.map(|reason| reason.row().sqlstate))
    }

    /// Sets the SQLSTATE.
    pub fn with_state(mut self, state: impl Into<Option<SqlState>>) -> Failure {
        self.state = state.into();
        self
    }

    /// Sets the node on which the error occurred.
    pub fn with_node(mut self, node: &NodeId) -> Failure {
        self.node = Some(node.clone());
        self
    }

    /// Sets the route to the node on which the error occurred.
    pub fn with_route(mut self, route: &[NodeId]) -> Failure {
        self.route = route.to_vec();
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_message_frees_its_memory() {
        assert!(Failure::new(Reason::Engine, "q".repeat(60_000)).message.capacity() < MESSAGE_BYTES_MAX + 100);
    }

    #[test]
    fn truncates_long_message_and_reports_omitted_bytes() {
        let truncated = |message: String| Failure::new(Reason::Engine, message).message;
        assert_eq!(truncated("é".repeat(2048)), "é".repeat(2048));
        assert_eq!(truncated("é".repeat(2049)), format!("{}… (2 bytes more)", "é".repeat(2048)));
        assert_eq!(truncated(format!("a{}", "é".repeat(2048))), format!("a{}… (2 bytes more)", "é".repeat(2047)));
    }
}
