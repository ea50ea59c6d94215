//! Serves the routes that invite, list and remove people, and the one that accepts an invitation.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::request::Parts;
use axum::routing::{MethodRouter, get, post};
use overlay_core::api::failure::Failure;
use overlay_transport::credential::token_hash;
use overlay_transport::objects::ObjectRequest;
use overlay_transport::people::PeopleRequest;

use super::cluster::{Frontend, Outcome};
use super::{HttpFrontend, json_response, read_body, read_json};

pub(super) fn routes() -> [(&'static str, MethodRouter<Arc<HttpFrontend>>); 3] {
    [
        ("/api/v1/people", get(list).post(invite).delete(remove)),
        ("/api/v1/own-invitation", post(invite_caller)),
        ("/api/v1/accept-invitation", post(accept)),
    ]
}

async fn list(State(frontend): Frontend, head: Parts) -> Outcome {
    forward(&frontend, head, PeopleRequest::List).await
}

async fn invite(State(frontend): Frontend, head: Parts, body: Body) -> Outcome {
    let invitation = read_json(body, "the body is not a valid invitation").await?;
    forward(&frontend, head, PeopleRequest::Invite { invitation: Some(invitation), random_digits: String::new() }).await
}

async fn invite_caller(State(frontend): Frontend, head: Parts) -> Outcome {
    forward(&frontend, head, PeopleRequest::Invite { invitation: None, random_digits: String::new() }).await
}

async fn accept(State(frontend): Frontend, head: Parts, body: Body) -> Outcome {
    let hash = token_hash(&read_text(body).await?);
    forward(&frontend, head, PeopleRequest::Accept { hash, random_digits: String::new() }).await
}

async fn remove(State(frontend): Frontend, head: Parts, body: Body) -> Outcome {
    let name = read_text(body).await?;
    forward(&frontend, head, PeopleRequest::Remove { name }).await
}

async fn read_text(body: Body) -> Result<String, Failure> {
    let bytes = read_body(body).await?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

async fn forward(frontend: &HttpFrontend, head: Parts, request: PeopleRequest) -> Outcome {
    Ok(json_response(&frontend.forward(&head, ObjectRequest::People(request)).await?.people))
}
