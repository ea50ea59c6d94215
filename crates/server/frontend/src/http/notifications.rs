//! Serves the problems of this node, and the settings for messages.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::Method;
use axum::http::request::Parts;
use axum::response::Response;
use axum::routing::{MethodRouter, get, post};
use overlay_transport::objects::{NotificationRequest, ObjectRequest};

use super::cluster::{Frontend, Outcome};
use super::{HttpFrontend, json_response, read_json};

pub(super) fn routes() -> [(&'static str, MethodRouter<Arc<HttpFrontend>>); 3] {
    [
        ("/api/v1/problems", get(problems)),
        ("/api/v1/notifications", get(manage).patch(manage)),
        ("/api/v1/notifications/test", post(manage)),
    ]
}

async fn problems(State(frontend): Frontend) -> Response {
    json_response(&frontend.service.metrics().problems)
}

async fn manage(State(frontend): Frontend, head: Parts, body: Body) -> Outcome {
    let request = if head.method == Method::PATCH {
        let change = read_json(body, "the settings are not valid").await?;
        NotificationRequest::Set(change)
    } else if head.method == Method::POST {
        NotificationRequest::Test
    } else {
        NotificationRequest::Show
    };
    Ok(json_response(&frontend.forward(&head, ObjectRequest::Notifications(request)).await?.notifications))
}
