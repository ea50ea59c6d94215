//! Sends line protocol to a node's HTTP route, on the connection of its gRPC calls.

use std::collections::BTreeMap;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use bytes::Bytes;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use serde_json::Value;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tower::ServiceExt;

use crate::MESSAGE_BYTES_MAX;
use crate::credential::Credential;
use crate::grpc_status::malformed;

/// The number of rejected lines of a request, and the reasons for the first ones by line number.
pub type Rejections = (u64, BTreeMap<u64, String>);

pub(crate) async fn write(
    channel: Channel,
    credential: &Credential,
    query: &str,
    text: Bytes,
) -> Result<Rejections, Failure> {
    let request = Request::post(format!("/write?{query}")).body(tonic::body::Body::new(Body::from(text)));
    let mut request = request.map_err(|error| malformed(error.to_string()))?;
    let mut metadata = MetadataMap::new();
    credential.attach(&mut metadata);
    *request.headers_mut() = metadata.into_headers();
    let response = channel.oneshot(request).await.map_err(unavailable)?;
    let status = response.status();
    if status.is_success() {
        return Ok(Rejections::default());
    }
    let body = to_bytes(Body::new(response.into_body()), MESSAGE_BYTES_MAX).await.map_err(unavailable)?;
    let body: Value =
        serde_json::from_slice(&body).map_err(|_| malformed(format!("/write responded with {status}")))?;
    let Some(count) = body["lines_rejected"].as_u64() else {
        let reason = Reason::from_code(body["reason"].as_str().unwrap_or_default());
        let failure = Failure::new(reason, body["message"].as_str().unwrap_or_default());
        return Err(if status.is_server_error() {
            Failure { kind: FailureKind::Unavailable, ..failure }
        } else {
            failure
        });
    };
    let entry = |line: &Value| Some((line["line_number"].as_u64()?, line["error_message"].as_str()?.to_owned()));
    Ok((count, body["data"].as_array().into_iter().flatten().filter_map(entry).collect()))
}

fn unavailable(error: impl ToString) -> Failure {
    Failure::without_reason(FailureKind::Unavailable, error.to_string())
}
