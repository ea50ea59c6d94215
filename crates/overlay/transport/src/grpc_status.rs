//! Converts between failures and gRPC statuses with `google.rpc` error details.

use std::collections::HashMap;
use std::error::Error;
use std::iter::successors;
use std::time::Duration;

use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::api::request::TIME_LEFT_MAX;
use overlay_core::api::sql_state::SqlState;
use tonic::{Code, Response, Status, TimeoutExpired};
use tonic_types::{ErrorDetails, StatusExt};

const ERROR_DOMAIN: &str = "overlay";

fn kind_to_code(kind: FailureKind) -> Code {
    match kind {
        FailureKind::InvalidArgument => Code::InvalidArgument,
        FailureKind::NotFound => Code::NotFound,
        FailureKind::OutOfRange => Code::OutOfRange,
        FailureKind::ResourceExhausted => Code::ResourceExhausted,
        FailureKind::DeadlineExceeded => Code::DeadlineExceeded,
        FailureKind::Unavailable => Code::Unavailable,
        FailureKind::FailedPrecondition => Code::FailedPrecondition,
        FailureKind::Unauthenticated => Code::Unauthenticated,
        FailureKind::PermissionDenied => Code::PermissionDenied,
        FailureKind::AlreadyExists => Code::AlreadyExists,
        FailureKind::Cancelled => Code::Cancelled,
        FailureKind::DataLoss => Code::DataLoss,
        FailureKind::Internal => Code::Internal,
        FailureKind::Unknown => Code::Unknown,
    }
}

fn code_to_kind(code: Code) -> FailureKind {
    match code {
        Code::InvalidArgument => FailureKind::InvalidArgument,
        Code::NotFound => FailureKind::NotFound,
        Code::OutOfRange => FailureKind::OutOfRange,
        Code::ResourceExhausted => FailureKind::ResourceExhausted,
        Code::DeadlineExceeded => FailureKind::DeadlineExceeded,
        // A connection that breaks under a call is reported as Unknown by the HTTP/2 layer.
        Code::Unavailable | Code::Unknown => FailureKind::Unavailable,
        Code::FailedPrecondition => FailureKind::FailedPrecondition,
        Code::Unauthenticated => FailureKind::Unauthenticated,
        Code::PermissionDenied => FailureKind::PermissionDenied,
        Code::AlreadyExists => FailureKind::AlreadyExists,
        Code::Cancelled | Code::Aborted => FailureKind::Cancelled,
        Code::DataLoss => FailureKind::DataLoss,
        _ => FailureKind::Internal,
    }
}

/// The number of dates in a status. They take 3.6 KB of its headers.
const DATES_MAX: usize = 325;

/// Converts a failure to a status. Long messages are truncated to keep the headers within their size limit.
pub fn to_status(failure: Failure) -> Status {
    let mut metadata = HashMap::new();
    if let Some(state) = failure.state {
        metadata.insert("sqlstate".to_owned(), state.code().to_owned());
    }
    if let Some(node) = &failure.node {
        metadata.insert("node".to_owned(), node.to_string());
    }
    if !failure.route.is_empty() {
        metadata.insert("route".to_owned(), overlay_core::ids::join_ids(&failure.route, " "));
    }
    if !failure.dates.is_empty() {
        metadata
            .insert("dates".to_owned(), failure.dates.iter().take(DATES_MAX).cloned().collect::<Vec<_>>().join(" "));
    }
    if let Some(address) = &failure.leader_address {
        metadata.insert("leader_address".to_owned(), address.clone());
    }
    let mut details = ErrorDetails::with_error_info(failure.reason_code(), ERROR_DOMAIN, metadata);
    if let Some(delay) = failure.retry_after {
        details.set_retry_info(Some(delay));
    }
    let message: String = failure.message.chars().take(2000).collect();
    Status::with_error_details(kind_to_code(failure.kind), message, details)
}

/// Converts a status to a failure. A status that Overlay did not create has no node, route or reason.
pub fn from_status(status: &Status) -> Failure {
    // Another listener may have taken the port of a node that stopped. Clients must then try the next node.
    if status.code() == Code::Unimplemented && status.message().is_empty() {
        let message = "the address does not serve this gRPC method; it may be an HTTP port or another program";
        return Failure::without_reason(FailureKind::Unavailable, message);
    }
    let details = status.get_error_details();
    let mut message = status.message().to_owned();
    if message.is_empty() {
        message = status.code().description().to_owned();
    }
    let kind = if is_local_timeout(status) {
        FailureKind::DeadlineExceeded
    } else if is_connection_broken(status) {
        FailureKind::Unavailable
    } else {
        code_to_kind(status.code())
    };
    let mut failure = Failure::without_reason(kind, message);
    if let Some(info) = details.error_info() {
        failure.reason = Some(Reason::from_code(&info.reason));
        failure.state = info.metadata.get("sqlstate").and_then(|code| SqlState::from_code(code));
        failure.node = info.metadata.get("node").map(|node| NodeId::from(node.as_str()));
        failure.leader_address = info.metadata.get("leader_address").cloned();
        if let Some(route) = info.metadata.get("route") {
            failure.route = route.split(' ').map(NodeId::from).collect();
        }
        if let Some(dates) = info.metadata.get("dates") {
            failure.dates = dates.split(' ').map(str::to_owned).collect();
        }
    }
    failure.retry_after = details.retry_info().and_then(|info| info.retry_delay);
    failure
}

/// Like [`from_status`], for use with `map_err`.
pub(crate) fn to_failure(status: Status) -> Failure {
    from_status(&status)
}

/// Awaits a call's response. Fails with `TIMEOUT` if it does not arrive in time.
pub async fn call_with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Failure> {
    let response = tokio::time::timeout(timeout, call).await.map_err(|_| timeout_failure(timeout))?;
    response.map(Response::into_inner).map_err(to_failure)
}

/// Creates the failure for a response that did not arrive within `timeout`.
pub fn timeout_failure(timeout: Duration) -> Failure {
    Failure::new(Reason::Timeout, format!("no response within {} ms", millis(timeout)))
}

/// Returns the failure from the first gRPC status in an HTTP error's source chain, if there is one.
pub fn find_failure(error: &(dyn Error + 'static)) -> Option<Failure> {
    successors(Some(error), |&error| error.source()).find_map(|error| error.downcast_ref()).map(from_status)
}

/// Returns whether the call hit its local timeout, which tonic reports as a cancellation.
fn is_local_timeout(status: &Status) -> bool {
    successors(status.source(), |&error| error.source()).any(|error| error.is::<TimeoutExpired>())
}

/// Returns whether the connection broke during the call.
///
/// HTTP/2 reports this as a reset, cancellation or protocol error, as if the peer had sent it. A status that the peer
/// really sent has no source error.
fn is_connection_broken(status: &Status) -> bool {
    matches!(status.code(), Code::Internal | Code::Cancelled) && status.source().is_some()
}

/// Converts a duration to whole milliseconds. A non-zero duration yields at least 1.
pub fn millis(time: Duration) -> u64 {
    let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    if time.is_zero() { 0 } else { millis.max(1) }
}

/// Converts a received time limit in milliseconds, capping it at `TIME_LEFT_MAX`.
pub fn time_left_from_millis(millis: u64) -> Duration {
    Duration::from_millis(millis).min(TIME_LEFT_MAX)
}

/// Converts a duration to whole microseconds.
pub fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Creates the failure for a message that violates the protocol.
pub fn malformed(message: impl Into<String>) -> Failure {
    Failure::new(Reason::Malformed, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_keeps_the_details_of_a_failure() {
        let duplicate = Failure::new(Reason::InvalidTableRequest, "it exists").with_state(SqlState::DuplicateTable);
        assert_eq!(from_status(&to_status(duplicate.clone())), duplicate);
        let redirect =
            Failure { leader_address: Some("a:1".to_owned()), ..Failure::new(Reason::NotTheLeader, "ask A") };
        assert_eq!(from_status(&to_status(redirect.clone())), redirect);
    }
}
