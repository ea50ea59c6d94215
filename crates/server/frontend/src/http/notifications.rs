//! Serves the problems of this node, and the settings for messages.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::Method;
use axum::response::Response;
use axum::routing::{MethodRouter, get, post};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::objects::{NotificationRequest, ObjectRequest};

use super::cluster::{Frontend, Outcome};
use super::{HttpFrontend, json_response, read_body};

pub(super) fn routes() -> [(&'static str, MethodRouter<Arc<HttpFrontend>>); 3] {
    [
        ("/api/v1/problems", get(problems)),
        ("/api/v1/notifications", get(manage).patch(manage)),
        ("/api/v1/notifications/test", post(manage)),
    ]
}

async fn problems(State(frontend): Frontend) -> Response {
    json_response(&frontend.operator.problems())
}

async fn manage(State(frontend): Frontend, request: Request) -> Outcome {
    let (head, body) = request.into_parts();
    let request = if head.method == Method::PATCH {
        let change = serde_json::from_slice(&read_body(body).await?)
            .map_err(|error| Failure::new(Reason::InvalidQuery, format!("the settings are not valid: {error}")))?;
        NotificationRequest::Set(change)
    } else if head.method == Method::POST {
        NotificationRequest::Test
    } else {
        NotificationRequest::Show
    };
    let token = head.extensions.get().cloned();
    let objects = frontend.objects.forward(ObjectRequest::Notifications(request), token).await?;
    Ok(json_response(&objects.notifications))
}
