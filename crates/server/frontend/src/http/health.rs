//! The health check of the whole cluster, as this node sees it.

use std::collections::BTreeSet;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;

use super::cluster::Frontend;
use super::json_response;

/// Returns 503 if data is unavailable, or this node cannot store or back it up. The route is public, so the body
/// contains no names.
pub(super) async fn cluster_health(State(frontend): Frontend) -> Response {
    let metrics = frontend.service.metrics();
    let missing: u64 = metrics.tables.iter().map(|table| table.partitions_missing).sum();
    let under_replicated: u64 = metrics.tables.iter().map(|table| table.partitions_under_replicated).sum();
    let problems = BTreeSet::from_iter(frontend.operator.problems().into_iter().map(|problem| problem.kind));
    // No member can return with the rows that a single node has lost. Failing for ever would hide its next fault.
    let awaits_partitions = missing > 0 && (metrics.members > 1 || !metrics.is_healthy);
    let has_unreadable_data = awaits_partitions || metrics.members_unreported > 0 || metrics.tables_in_conflict > 0;
    let (code, status) = if problems.iter().any(|kind| kind.fails_health_check()) {
        (StatusCode::SERVICE_UNAVAILABLE, "failing")
    } else if !metrics.has_leader || !metrics.has_majority || has_unreadable_data {
        (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
    } else if under_replicated > 0
        || missing > 0
        || !problems.is_empty()
        || metrics.members_dead > 0
        || metrics.members_disk_full > 0
        || metrics.tables_retention_paused > 0
    {
        (StatusCode::OK, "degraded")
    } else {
        (StatusCode::OK, "ok")
    };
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
