//! Serves the steps that follow an import: declaring a table, choosing its rules, and previewing and publishing its page.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use overlay_cluster::publications::Publication;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::credential::Credential;
use overlay_transport::objects::{ObjectRequest, RulesChange};
use serde_json::{Map, Value, json};

use super::objects::FrameAncestors;
use crate::http::basemap::TileOrigin;
use crate::http::cluster::{Frontend, Outcome, QueryString};
use crate::http::parameters::parse_value;
use crate::http::{HttpFrontend, console, json_response, last_segment, read_body, read_json};

/// Declares a table as the names of its columns suggest. The body may map columns to their units.
pub(crate) async fn declare(State(frontend): Frontend, head: Parts, body: Body) -> Outcome {
    let mut query = QueryString::parse(&head.uri)?;
    let is_dry_run: bool = match query.take("dry_run") {
        Ok(value) => parse_value("dry_run", &value)?,
        Err(_) => false,
    };
    query.finish()?;
    let token = head.extensions.get::<Credential>().cloned();
    let body = read_body(body).await?;
    let units = if body.is_empty() { Ok(BTreeMap::new()) } else { serde_json::from_slice(&body) };
    let units = units.map_err(|error| Failure::new(Reason::InvalidQuery, format!("invalid units: {error}")))?;
    let outcome = frontend.imports.declare(last_segment(&head.uri), (!is_dry_run).then_some(units), token).await?;
    Ok(json_response(&outcome))
}

/// Sets the jurisdiction or the own limits of a table's network.
pub(crate) async fn set_rules(State(frontend): Frontend, head: Parts, body: Body) -> Outcome {
    let choice = read_json(body, "the body has no valid rules").await?;
    let table = last_segment(&head.uri).to_owned();
    frontend.forward(&head, ObjectRequest::SetRules { table, rules: RulesChange::Choose(choice) }).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Publishes a table with the settings in the body, or stops that if the method is DELETE. Omitted settings are kept.
pub(crate) async fn publish(State(frontend): Frontend, head: Parts, body: Body) -> Outcome {
    let table = last_segment(&head.uri).to_owned();
    let request = if head.method == Method::DELETE {
        ObjectRequest::Unpublish { table }
    } else {
        ObjectRequest::Publish(draft(&frontend, &head, body).await?)
    };
    frontend.forward(&head, request).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Responds with the settings of a table's page, which are the defaults unless it is published.
pub(crate) async fn settings(State(frontend): Frontend, head: Parts) -> Outcome {
    let table = last_segment(&head.uri);
    let published = publications(&frontend, &head).await?;
    let is_published = published.iter().any(|page| page.table == table);
    let settings = Publication::current_or_default(published, table);
    Ok(json_response(&json!({ "is_published": is_published, "settings": settings })))
}

/// Responds with the data that a page would have with the settings in the body. It publishes nothing.
pub(crate) async fn preview(State(frontend): Frontend, head: Parts, body: Body) -> Outcome {
    let sites = frontend.public.preview(draft(&frontend, &head, body).await?).await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], sites.plain.unwrap_or_default()).into_response())
}

/// Responds with a public page without data. The console shows it in a frame, and gives it the data of a draft, whose
/// street map may come from any server.
pub(crate) async fn preview_page(State(frontend): Frontend) -> Response {
    let mut response = console::public_page(frontend.console, "Preview");
    response.extensions_mut().insert(FrameAncestors("'self'".to_owned()));
    response.extensions_mut().insert(TileOrigin("*".to_owned()));
    response
}

async fn publications(frontend: &HttpFrontend, head: &Parts) -> Result<Vec<Publication>, Failure> {
    Ok(frontend.forward(head, ObjectRequest::List).await?.publications)
}

/// Returns the settings of the table's page with the changes in `body`.
async fn draft(frontend: &HttpFrontend, head: &Parts, body: Body) -> Result<Publication, Failure> {
    let body = read_body(body).await?;
    let current = Publication::current_or_default(publications(frontend, head).await?, last_segment(&head.uri));
    change_publication(&current, &body)
        .map_err(|error| Failure::new(Reason::InvalidQuery, format!("the body is not a valid page: {error}")))
}

fn change_publication(page: &Publication, body: &[u8]) -> serde_json::Result<Publication> {
    let changes: Map<String, Value> = serde_json::from_slice(body)?;
    let mut fields = serde_json::to_value(page)?;
    for (name, value) in changes {
        // The path names the table, and the Leader chooses the salt.
        match fields.get_mut(&name) {
            Some(field) if name == "index" && *field != value => {
                return Err(serde::de::Error::custom("the jurisdiction decides the index; use /api/v1/set-rules/NAME"));
            }
            Some(field) if name != "table" && name != "salt" => *field = value,
            _ => return Err(serde::de::Error::custom(format!("{name:.64} is not a setting"))),
        }
    }
    serde_json::from_value(fields)
}
