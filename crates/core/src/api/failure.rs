//! How a request fails: why, in words, and where it happened. The same value is made by the node that fails, carried as
//! a gRPC status with details, and shown by the client.

use std::fmt;
use std::time::Duration;

use super::reason::{FailureKind, Reason};
use crate::NodeId;

/// A request that failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct Failure {
    /// That of the reason, where there is one.
    pub kind: FailureKind,
    /// `None` where nobody of ours gave one: a connection that was refused or broke.
    pub reason: Option<Reason>,
    pub message: String,
    /// Where it happened, as far as known.
    pub node: Option<NodeId>,
    /// The way there.
    pub route: Vec<NodeId>,
    /// The dates concerned, `YYYYMMDD`.
    pub dates: Vec<String>,
    /// When asking again may help.
    pub retry_after: Option<Duration>,
}

/// The longest message, in bytes. Some repeat what they are about, and are kept with their query, logged, and sent in a
/// header.
const MESSAGE_BYTES_MAX: usize = 4 << 10;

impl Failure {
    /// A failure without a place. Of a message that is too long the end is left out, which it says.
    pub fn new(reason: Reason, message: impl Into<String>) -> Failure {
        Failure { reason: Some(reason), ..Failure::unexplained(reason.row().kind, message) }
    }

    /// The same without a reason of ours.
    pub fn unexplained(kind: FailureKind, message: impl Into<String>) -> Failure {
        let mut message = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            let left_out = message.len() - message.floor_char_boundary(MESSAGE_BYTES_MAX);
            message.truncate(message.len() - left_out);
            message.push_str(&format!("… ({left_out} bytes more)"));
        }
        Failure { kind, reason: None, message, node: None, route: Vec::new(), dates: Vec::new(), retry_after: None }
    }

    /// The word for programs, such as `MISSING_PARTITIONS`; empty without a reason.
    pub fn word(&self) -> &'static str {
        self.reason.map_or("", |reason| reason.row().word)
    }

    /// The same, at this node.
    pub fn at(mut self, node: &NodeId) -> Failure {
        self.node = Some(node.clone());
        self
    }

    /// The same, with the way to the node.
    pub fn by(mut self, route: &[NodeId]) -> Failure {
        self.route = route.to_vec();
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_message_says_what_it_leaves_out() {
        let of = |message: String| Failure::new(Reason::Engine, message).message;
        assert_eq!(of("é".repeat(2048)), "é".repeat(2048));
        assert_eq!(of("é".repeat(2049)), format!("{}… (2 bytes more)", "é".repeat(2048)));
        assert_eq!(of(format!("a{}", "é".repeat(2048))), format!("a{}… (2 bytes more)", "é".repeat(2047)));
    }
}
