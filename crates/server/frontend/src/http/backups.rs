//! Serves the routes of the scheduled backup. Each responds with its job, or with null if there is none.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::Method;
use axum::http::request::Parts;
use axum::routing::{MethodRouter, get, post};
use overlay_cluster::jobs::{BACKUP_JOB, BackupTask};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::objects::ObjectRequest;
use serde::Deserialize;

use super::cluster::{Frontend, Outcome};
use super::{HttpFrontend, json_response, read_body};

#[derive(Deserialize)]
struct Schedule {
    interval_s: u32,
    #[serde(flatten)]
    task: BackupTask,
}

pub(super) fn routes() -> [(&'static str, MethodRouter<Arc<HttpFrontend>>); 2] {
    [("/api/v1/backups", get(manage).post(manage).delete(manage)), ("/api/v1/back-up", post(back_up))]
}

async fn manage(State(frontend): Frontend, request: Request) -> Outcome {
    let (head, body) = request.into_parts();
    let request = if head.method == Method::POST {
        let schedule: Schedule = serde_json::from_slice(&read_body(body).await?).map_err(|error| {
            Failure::new(Reason::InvalidQuery, format!("the body is not a valid schedule: {error}"))
        })?;
        ObjectRequest::AddJob(schedule.task.every(schedule.interval_s))
    } else if head.method == Method::DELETE {
        ObjectRequest::RemoveJob { name: BACKUP_JOB.to_owned() }
    } else {
        ObjectRequest::ListJobs
    };
    forward(&frontend, head, request).await
}

async fn back_up(State(frontend): Frontend, request: Request) -> Outcome {
    forward(&frontend, request.into_parts().0, ObjectRequest::BackUpNow).await
}

async fn forward(frontend: &HttpFrontend, head: Parts, request: ObjectRequest) -> Outcome {
    let objects = frontend.objects.forward(request, head.extensions.get().cloned()).await?;
    Ok(json_response(&objects.jobs.iter().find(|job| job.backup.is_some())))
}
