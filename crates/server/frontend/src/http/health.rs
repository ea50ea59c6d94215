//! The health check of the whole cluster, as this node sees it.

use std::collections::BTreeSet;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use overlay_core::api::problem::Health;
use serde_json::json;

use super::cluster::Frontend;
use super::json_response;

/// Returns 503 if data is unavailable, or this node cannot store or back it up. The route is public, so the body
/// contains no names.
pub(super) async fn cluster_health(State(frontend): Frontend) -> Response {
    let metrics = frontend.service.metrics();
    let missing: u64 = metrics.tables.iter().map(|table| table.partitions_missing).sum();
    let under_replicated: u64 = metrics.tables.iter().map(|table| table.partitions_under_replicated).sum();
    let problems = BTreeSet::from_iter(metrics.problems.iter().map(|problem| problem.kind));
    let status = Health::of(&metrics.problems);
    let code = if status.passes() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = json!({
        "status": status,
        "problems": problems,
        "has_leader": metrics.has_leader,
        "has_majority": metrics.has_majority,
        "members_dead": metrics.members_dead,
        "members_disk_full": metrics.members_disk_full,
        "members_unreported": metrics.members_unreported,
        "partitions_missing": missing,
        "partitions_under_replicated": under_replicated,
        "tables_in_conflict": metrics.tables_in_conflict,
        "tables_retention_paused": metrics.tables_retention_paused,
    });
    (code, json_response(&body)).into_response()
}
