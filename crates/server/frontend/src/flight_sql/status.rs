//! Converts failures to Flight SQL statuses.
//!
//! Drivers display only the status message, so it includes the reason, node, route and a hint. The status details carry
//! the structured fields, as in Overlay's own protocol.

use std::fmt::Write as _;

use bytes::Bytes;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use tonic::Status;

/// Converts a failure to a gRPC status.
pub fn to_status(failure: Failure) -> Status {
    let mut message: String = failure.message.chars().take(2000).collect();
    if let Some(reason) = failure.reason {
        let _ = write!(message, "\n{}", reason.row().code);
    }
    if let Some(node) = &failure.node {
        let _ = write!(message, " at {node}");
    }
    if !failure.route.is_empty() {
        let _ = write!(message, " (route {})", overlay_core::ids::join_ids(&failure.route, " → "));
    }
    if let Some(hint) = hint(&failure) {
        let _ = write!(message, "\nhint: {hint}");
    }
    let status = overlay_transport::grpc_status::to_status(failure);
    Status::with_details(status.code(), message, Bytes::copy_from_slice(status.details()))
}

/// Returns a remedy that does not require Overlay's command line.
fn hint(failure: &Failure) -> Option<String> {
    let reason = failure.reason?;
    Some(match (reason, failure.retry_after) {
        (Reason::Deadline | Reason::Timeout, _) => "increase the timeout with the header overlay-timeout".to_owned(),
        (Reason::MissingPartitions | Reason::NeverAnnounced, _) => {
            "start or reconnect the missing nodes, or accept a partial result with the header \
             overlay-allow-partial: true"
                .to_owned()
        }
        (_, Some(delay)) => format!("try again in about {:.1} s", delay.as_secs_f64()),
        (_, None) => reason.row().hint.filter(|hint| !hint.contains("{after}"))?.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tonic_types::StatusExt;

    use super::*;

    #[test]
    fn message_includes_reason_route_and_hint() {
        let route = ["A", "E", "F"].map(Into::into);
        let missing =
            Failure::new(Reason::MissingPartitions, "2020-09-01 is missing").with_node(&"F".into()).with_route(&route);
        let status = to_status(missing);
        let expected = "2020-09-01 is missing\nMISSING_PARTITIONS at F (route A → E → F)\n\
                        hint: start or reconnect the missing nodes";
        assert!(status.message().starts_with(expected), "{}", status.message());
        let info = status.get_details_error_info().expect("the status has error details");
        assert_eq!((info.reason.as_str(), info.metadata["route"].as_str()), ("MISSING_PARTITIONS", "A E F"));
        let full = Failure { retry_after: Some(Duration::from_millis(400)), ..Failure::new(Reason::QueueFull, "full") };
        assert_eq!(to_status(full).message(), "full\nQUEUE_FULL\nhint: try again in about 0.4 s");
    }
}
