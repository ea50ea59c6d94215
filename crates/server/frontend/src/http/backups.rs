//! Serves the routes of the scheduled backup. Each responds with its job, or with null if there is none.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::Method;
use axum::http::request::Parts;
use axum::routing::{MethodRouter, get, post};
use overlay_cluster::jobs::{BACKUP_JOB, BackupTask};
use overlay_transport::objects::ObjectRequest;
use serde::Deserialize;

use super::cluster::{Frontend, Outcome};
use super::{HttpFrontend, json_response, read_json};

#[derive(Deserialize)]
struct Schedule {
    interval_s: u32,
    #[serde(flatten)]
    task: BackupTask,
}

pub(super) fn routes() -> [(&'static str, MethodRouter<Arc<HttpFrontend>>); 2] {
    [("/api/v1/backups", get(manage).post(manage).delete(manage)), ("/api/v1/back-up", post(back_up))]
}

async fn manage(State(frontend): Frontend, head: Parts, body: Body) -> Outcome {
    let request = if head.method == Method::POST {
        let schedule: Schedule = read_json(body, "the body is not a valid schedule").await?;
        ObjectRequest::AddJob(schedule.task.every(schedule.interval_s))
    } else if head.method == Method::DELETE {
        ObjectRequest::RemoveJob { name: BACKUP_JOB.to_owned() }
    } else {
        ObjectRequest::ListJobs
    };
    forward(&frontend, head, request).await
}

async fn back_up(State(frontend): Frontend, head: Parts) -> Outcome {
    forward(&frontend, head, ObjectRequest::BackUpNow).await
}

async fn forward(frontend: &HttpFrontend, head: Parts, request: ObjectRequest) -> Outcome {
    let objects = frontend.forward(&head, request).await?;
    Ok(json_response(&objects.jobs.iter().find(|job| job.backup.is_some())))
}
