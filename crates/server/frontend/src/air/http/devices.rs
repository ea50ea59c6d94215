//! Serves the route to which devices post JSON or forms, and the routes that manage devices.
//!
//! Success is 200, the only status that all devices accept. `Content-Type` and unknown parameters are ignored. A GET has
//! its form in the URL.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{Method, Uri};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use bytes::Bytes;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::access_policy::DEVICE_PATH;
use overlay_transport::credential::TOKEN_PREFIX;
use overlay_transport::devices::DeviceRequest;
use overlay_transport::objects::ObjectRequest;
use overlay_transport::principal::Principal;
use overlay_transport::refusals::{NoReadings, Refused, WriteDetails};

use crate::Devices;
use crate::air::devices::DeviceMessage;
use crate::http::cluster::{Frontend, Outcome};
use crate::http::line_protocol::error_response;
use crate::http::{HttpFrontend, json_response, last_segment, read_body_up_to, read_json, with_security_headers};

pub(crate) const PATHS: [&str; 3] = [DEVICE_PATH, "/device/", "/device/{*rest}"];
/// The maximum size of a message. It is converted without switching threads.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// Builds a router that has only the route for messages.
pub fn routes(devices: Devices) -> Router {
    let router = PATHS.into_iter().fold(Router::new(), |router, path| router.route(path, post(write).get(write)));
    router.layer(middleware::map_response(with_security_headers)).with_state(devices)
}

pub(crate) fn management_routes() -> [(&'static str, MethodRouter<Arc<HttpFrontend>>); 2] {
    [("/api/v1/devices", get(list)), ("/api/v1/devices/{name}", post(change).patch(assign).delete(change))]
}

async fn write(State(devices): State<Devices>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    // The body counts towards the node's request buffers until this stream is dropped.
    let mut fragments = body.into_data_stream();
    let mut details = WriteDetails::default();
    let body = read_body_up_to(&mut fragments, MESSAGE_BYTES_MAX).await;
    let outcome = match body.and_then(|body| message(&head, body.into())) {
        Ok(message) => devices.write(&[message], Principal::of(&head.extensions), &mut details).await,
        Err(failure) => Err(failure),
    };
    let failure = match outcome {
        Ok(mut refused) => refused.pop().map(|(_, failure)| failure),
        Err(failure) => Some(failure),
    };
    let mut response = failure.as_ref().map_or_else(|| "ok\n".into_response(), error_response);
    if let Some(failure) = failure {
        response.extensions_mut().insert(Refused { failure, details });
    } else if !details.has_stored_rows {
        response.extensions_mut().insert(NoReadings);
    }
    response
}

fn message(head: &Parts, mut body: Bytes) -> Result<DeviceMessage, Failure> {
    if head.method != Method::POST && body.is_empty() {
        body = parameters(&head.uri).into();
        if body.is_empty() || head.method != Method::GET {
            return Err(Failure::new(
                Reason::Malformed,
                "the request has no readings; use POST, or GET with a form in the URL",
            ));
        }
    }
    Ok(DeviceMessage { topic: topic(&head.uri), body, received_ns: None, is_replayed: false })
}

/// Returns the path after the route and the query, without the parts that hold a token.
fn topic(uri: &Uri) -> String {
    let path = uri.path().split('&').next().unwrap_or_default();
    let levels = join_without_tokens(path.split('/').skip(2), "/");
    let parameters = parameters(uri);
    if parameters.is_empty() { levels } else { format!("{levels}?{parameters}") }
}

/// Returns the parameters that hold no token. Ambient Weather appends `&PASSKEY=…` even to a URL that has no query, and
/// ChirpStack `?event=up` even to one that has.
fn parameters(uri: &Uri) -> String {
    let target = uri.path_and_query().map_or("", |target| target.as_str());
    join_without_tokens(target.split(['&', '?']).skip(1), "&")
}

fn join_without_tokens<'a>(parts: impl Iterator<Item = &'a str>, separator: &str) -> String {
    Vec::from_iter(parts.filter(|part| !part.is_empty() && !part.contains(TOKEN_PREFIX))).join(separator)
}

async fn list(State(frontend): Frontend, head: Parts) -> Outcome {
    forward(&frontend, head, DeviceRequest::List).await
}

async fn change(State(frontend): Frontend, head: Parts, body: Body) -> Outcome {
    let name = last_segment(&head.uri).to_owned();
    if head.method == Method::DELETE {
        return forward(&frontend, head, DeviceRequest::Remove { name }).await;
    }
    let device = read_json(body, "the body is not a valid device").await?;
    forward(&frontend, head, DeviceRequest::Add { name, device, random_digits: String::new() }).await
}

async fn assign(State(frontend): Frontend, head: Parts, body: Body) -> Outcome {
    let name = last_segment(&head.uri).to_owned();
    let assignment = read_json(body, "the body is not a valid assignment").await?;
    forward(&frontend, head, DeviceRequest::Assign { name, assignment }).await
}

async fn forward(frontend: &HttpFrontend, head: Parts, request: DeviceRequest) -> Outcome {
    Ok(json_response(&frontend.forward(&head, ObjectRequest::Devices(request)).await?.devices))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_has_no_token() {
        for (target, expected) in [
            ("/device", ""),
            ("/device/ovl_1a/", ""),
            ("/device/ovl_1a/data/report/?x=1", "data/report?x=1"),
            ("/device?token=ovl_1a?event=up", "?event=up"),
            ("/device/ovl_1a&PASSKEY=A&tempf=50", "?PASSKEY=A&tempf=50"),
            ("/device/roof?p=ovl_1a&event=join", "roof?event=join"),
        ] {
            assert_eq!(topic(&Uri::from_static(target)), expected);
        }
    }
}
