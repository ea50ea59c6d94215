//! Serves the routes that invite, list and remove people, and the one that accepts an invitation.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::routing::{MethodRouter, get, post};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::credential::token_hash;
use overlay_transport::objects::ObjectRequest;
use overlay_transport::people::PeopleRequest;

use super::cluster::{Frontend, Outcome};
use super::{HttpFrontend, json_response, read_body};

pub(super) fn routes() -> [(&'static str, MethodRouter<Arc<HttpFrontend>>); 3] {
    [
        ("/api/v1/people", get(list).post(invite).delete(remove)),
        ("/api/v1/own-invitation", post(invite_caller)),
        ("/api/v1/accept-invitation", post(accept)),
    ]
}

async fn list(State(frontend): Frontend, request: Request) -> Outcome {
    forward(&frontend, request.into_parts().0, PeopleRequest::List).await
}

async fn invite(State(frontend): Frontend, request: Request) -> Outcome {
    let (head, body) = request.into_parts();
    let invitation = serde_json::from_slice(&read_body(body).await?)
        .map_err(|error| Failure::new(Reason::InvalidQuery, format!("the body is not a valid invitation: {error}")))?;
    forward(&frontend, head, PeopleRequest::Invite { invitation: Some(invitation), random_digits: String::new() }).await
}

async fn invite_caller(State(frontend): Frontend, request: Request) -> Outcome {
    let (head, _) = request.into_parts();
    forward(&frontend, head, PeopleRequest::Invite { invitation: None, random_digits: String::new() }).await
}

async fn accept(State(frontend): Frontend, request: Request) -> Outcome {
    let (head, body) = request.into_parts();
    let hash = token_hash(&read_text(body).await?);
    forward(&frontend, head, PeopleRequest::Accept { hash, random_digits: String::new() }).await
}

async fn remove(State(frontend): Frontend, request: Request) -> Outcome {
    let (head, body) = request.into_parts();
    let name = read_text(body).await?;
    forward(&frontend, head, PeopleRequest::Remove { name }).await
}

async fn read_text(body: Body) -> Result<String, Failure> {
    let bytes = read_body(body).await?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

async fn forward(frontend: &HttpFrontend, head: Parts, request: PeopleRequest) -> Outcome {
    let objects = frontend.objects.forward(ObjectRequest::People(request), head.extensions.get().cloned()).await?;
    Ok(json_response(&objects.people))
}
