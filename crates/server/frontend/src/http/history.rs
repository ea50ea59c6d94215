//! Serves `GET /api/v1/history`, which lists the changes of tables, and `POST /api/v1/undo/NAME`, which reverts one.
//! `POST /api/v1/resume-retention/NAME` ends a pause of retention.

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::IntoResponse;
use overlay_cluster::tables::History;
use overlay_transport::credential::Credential;
use overlay_transport::principal::Principal;
use serde_json::{Value, json};

use super::cluster::{Frontend, Outcome, QueryString};
use super::parameters::parse_value;
use super::{json_response, last_segment};

/// Lists the retained changes of the parameter `table`, or without it the latest change of every table.
pub(super) async fn list(State(frontend): Frontend, head: Parts) -> Outcome {
    let mut query = QueryString::parse(&head.uri)?;
    let table = query.take("table").ok();
    query.finish()?;
    let principal = Principal::of(&head.extensions);
    if let Some(table) = &table {
        principal.check_table(table)?;
    }
    let changes_max = if table.is_some() { usize::MAX } else { 1 };
    let mut changes = Vec::new();
    for (name, history) in frontend.imports.histories() {
        if principal.may_use(&name) && table.as_ref().is_none_or(|table| *table == name) {
            changes.extend(describe(&name, &history, changes_max));
        }
    }
    Ok(json_response(&changes))
}

/// Describes the latest changes of a table, newest first.
fn describe(table: &str, history: &History, changes_max: usize) -> Vec<Value> {
    let undone = history.undone();
    let changes = history.changes.iter().rev().take(changes_max).map(|change| {
        json!({
            "table": table,
            "version": change.version,
            "time_ms": change.ended_at,
            "user": change.user,
            "change": change.operation(),
            "inserted": change.inserted,
            "updated": change.updated,
            "deleted": change.deleted,
            "rows": change.rows,
            "undone_by": undone.get(&change.version),
        })
    });
    changes.collect()
}

pub(super) async fn undo(State(frontend): Frontend, head: Parts) -> Outcome {
    let mut query = QueryString::parse(&head.uri)?;
    let version = parse_value("version", &query.take("version")?)?;
    query.finish()?;
    // The Leader checks the token's tables, and records its name.
    let token = head.extensions.get::<Credential>().cloned();
    frontend.imports.undo(last_segment(&head.uri), version, token).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(super) async fn resume_retention(State(frontend): Frontend, head: Parts) -> Outcome {
    let mut query = QueryString::parse(&head.uri)?;
    let now_ms = parse_value("now_ms", &query.take("now_ms")?)?;
    query.finish()?;
    let token = head.extensions.get::<Credential>().cloned();
    frontend.imports.resume_retention(last_segment(&head.uri), now_ms, token).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
