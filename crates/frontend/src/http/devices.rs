//! Serves the route to which devices post JSON or forms, and the routes that add, list and remove devices.
//!
//! Success is 200, the only status that all devices accept. `Content-Type` and unknown parameters are ignored.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{Method, Uri};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::access_policy::DEVICE_PATH;
use overlay_transport::credential::TOKEN_PREFIX;
use overlay_transport::devices::DeviceRequest;
use overlay_transport::objects::ObjectRequest;
use overlay_transport::principal::Principal;
use overlay_transport::refusals::{NoReadings, Refused, WriteDetails};

use super::cluster::{Frontend, Outcome};
use super::line_protocol::error_response;
use super::{HttpFrontend, json_response, last_segment, read_body, read_body_up_to, with_security_headers};
use crate::Devices;
use crate::devices::DeviceMessage;

pub(super) const PATHS: [&str; 3] = [DEVICE_PATH, "/device/", "/device/{*rest}"];
/// The maximum size of a message. It is converted without switching threads.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// Builds a router that has only the route for messages.
pub fn routes(devices: Devices) -> Router {
    let router = PATHS.into_iter().fold(Router::new(), |router, path| router.route(path, post(write)));
    router.layer(middleware::map_response(with_security_headers)).with_state(devices)
}

pub(super) fn management_routes() -> [(&'static str, MethodRouter<Arc<HttpFrontend>>); 2] {
    [("/api/v1/devices", get(list)), ("/api/v1/devices/{name}", post(change).delete(change))]
}

async fn write(State(devices): State<Devices>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    // The body counts towards the node's request buffers until this stream is dropped.
    let mut fragments = body.into_data_stream();
    let mut details = WriteDetails::default();
    let outcome = match read_body_up_to(&mut fragments, MESSAGE_BYTES_MAX).await {
        Ok(body) => {
            let messages = [DeviceMessage { topic: topic(&head.uri), body: body.into(), received_ns: None }];
            devices.write(&messages, Principal::of(&head.extensions), &mut details).await
        }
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

/// Returns the path after the route and the query, without the parts that hold a token.
fn topic(uri: &Uri) -> String {
    let is_kept = |part: &&str| !part.is_empty() && !part.contains(TOKEN_PREFIX);
    let levels: Vec<&str> = uri.path().split('/').skip(2).filter(is_kept).collect();
    // ChirpStack appends `?event=up` even to a URL that has a query.
    let parameters: Vec<&str> = uri.query().unwrap_or_default().split(['&', '?']).filter(is_kept).collect();
    if parameters.is_empty() { levels.join("/") } else { format!("{}?{}", levels.join("/"), parameters.join("&")) }
}

async fn list(State(frontend): Frontend, request: Request) -> Outcome {
    forward(&frontend, request.into_parts().0, DeviceRequest::List).await
}

async fn change(State(frontend): Frontend, request: Request) -> Outcome {
    let (head, body) = request.into_parts();
    let name = last_segment(&head.uri).to_owned();
    if head.method == Method::DELETE {
        return forward(&frontend, head, DeviceRequest::Remove { name }).await;
    }
    let device = serde_json::from_slice(&read_body(body).await?)
        .map_err(|error| Failure::new(Reason::InvalidQuery, format!("the body is not a valid device: {error}")))?;
    forward(&frontend, head, DeviceRequest::Add { name, device, random_digits: String::new() }).await
}

async fn forward(frontend: &HttpFrontend, head: Parts, request: DeviceRequest) -> Outcome {
    let objects = frontend.objects.forward(ObjectRequest::Devices(request), head.extensions.get().cloned()).await?;
    Ok(json_response(&objects.devices))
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
            ("/device/roof?p=ovl_1a&event=join", "roof?event=join"),
        ] {
            assert_eq!(topic(&Uri::from_static(target)), expected);
        }
    }
}
