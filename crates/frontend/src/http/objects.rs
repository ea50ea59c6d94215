//! Serves the routes of alerts and of public pages.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::objects::ObjectRequest;
use overlay_transport::principal::Principal;

use super::cluster::{Frontend, Outcome};
use super::compression::accepts_gzip;
use super::{HttpFrontend, console, json_response, last_segment, read_body};
use crate::objects::not_published;

/// The sources of the directive `frame-ancestors`, on a response that other sites may embed.
#[derive(Clone)]
pub(super) struct FrameAncestors(pub String);

pub(super) fn routes() -> [(&'static str, MethodRouter<Arc<HttpFrontend>>); 4] {
    [
        ("/api/v1/alerts", get(list_alerts)),
        ("/api/v1/alerts/{name}", post(change_alert).delete(change_alert)),
        ("/public/{name}", get(page)),
        ("/api/v1/public/{name}", get(data)),
    ]
}

async fn list_alerts(State(frontend): Frontend, request: Request) -> Outcome {
    forward(&frontend, request.into_parts().0, ObjectRequest::List).await
}

async fn change_alert(State(frontend): Frontend, request: Request) -> Outcome {
    let (head, body) = request.into_parts();
    let name = last_segment(&head.uri).to_owned();
    if head.method == Method::DELETE {
        return forward(&frontend, head, ObjectRequest::RemoveAlert { name }).await;
    }
    let alert = serde_json::from_slice(&read_body(body).await?)
        .map_err(|error| Failure::new(Reason::InvalidQuery, format!("the body is not a valid alert: {error}")))?;
    forward(&frontend, head, ObjectRequest::AddAlert { name, alert }).await
}

/// Sends a request to the Leader, and responds with all alerts.
async fn forward(frontend: &HttpFrontend, head: Parts, request: ObjectRequest) -> Outcome {
    let objects = frontend.objects.forward(request, head.extensions.get().cloned()).await?;
    Ok(json_response(&objects.restricted_for(Principal::of(&head.extensions)).alerts))
}

async fn page(State(frontend): Frontend, mut request: Request) -> Response {
    let Some(publication) = frontend.public.publication(last_segment(request.uri())) else {
        return (StatusCode::NOT_FOUND, not_published().message + "\n").into_response();
    };
    *request.uri_mut() = Uri::from_static("/public");
    let mut response = console::file(request).await;
    if !publication.embedders.is_empty() {
        response.extensions_mut().insert(FrameAncestors(publication.embedders.join(" ")));
    }
    response
}

async fn data(State(frontend): Frontend, uri: Uri, headers: HeaderMap) -> Outcome {
    let site = uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("site="));
    let json = frontend.public.data(last_segment(&uri), site).await?;
    let request_header = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    // The tag is weak because it covers both codings.
    let etag = format!("W/\"{:016x}\"", json.digest);
    let common = [
        (header::CONTENT_TYPE, "application/json"),
        (header::CACHE_CONTROL, "public, max-age=1"),
        (header::VARY, "accept-encoding"),
        (header::ETAG, etag.as_str()),
    ];
    Ok(if request_header(header::IF_NONE_MATCH) == etag {
        (StatusCode::NOT_MODIFIED, common).into_response()
    } else if accepts_gzip(request_header(header::ACCEPT_ENCODING)) {
        (common, [(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"))], json.gzip).into_response()
    } else {
        (common, json.plain).into_response()
    })
}
