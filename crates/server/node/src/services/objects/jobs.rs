//! Stores scheduled jobs, and runs them while this node leads. [`overlay_cluster::jobs`] decides when each is due.
//!
//! Each job has a task of its own, so that a slow server delays no other, and the runs of one job never overlap.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use overlay_air_quality::operations::calibration::network;
use overlay_client::Client;
use overlay_cluster::jobs::{BACKUP_JOB, Endpoint, Job, JobSpec, Progress, Task};
use overlay_cluster::tables::ChangeId;
use overlay_cluster::tokens::AccessRole;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::duration::format_duration;
use overlay_runtime::periodic;
use overlay_runtime::problems::{ProblemKind, Problems};
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::devices::DeviceRequest;
use overlay_transport::objects::{JobState, JobStatus, ObjectRequest};
use overlay_transport::principal::Principal;
use overlay_transport::services::ClientService;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::backups::{self, Backups};
use super::checks::{check_length, check_name, invalid, require};
use crate::air::service::feed_writer::{FeedWriter, Run};
use crate::air::service::feeds::FeedError;
use crate::air::service::feeds::airnow::KnownHours;
use crate::air::service::feeds::download::{Downloader, redact};
use crate::air::service::operations::{Leader, NodeCluster};
use crate::notify::channels::web_origin;
use crate::write::entry::importer::leader_client;
use crate::write::entry::objects::update_object;
use crate::write::writer::TableWriter;

const JOBS_MAX: usize = 50;
/// The maximum size of a definition as JSON.
const SPEC_BYTES_MAX: usize = 8 << 10;
const INTERVAL_S: RangeInclusive<u32> = 1..=7 * 86_400;
/// With the default of 30 snapshots, the owner has over a day to notice a mistake.
const BACKUP_INTERVAL_S_MIN: u32 = 3600;
/// The interval at which a node looks for changed and due jobs, and checks whether it leads.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time limit of a run. OpenAQ's rate limit stretches the largest area to nine minutes.
const RUN_TIMEOUT: Duration = Duration::from_secs(1800);
/// The pause after the outcome of a run could not be stored.
const STORE_PAUSE: Duration = Duration::from_secs(10);
/// The number of consecutive failures that make a job a problem. An hourly job reaches it in about an hour.
const REPORTED_FAILURES: u32 = 9;

/// Manages and runs the jobs, which have the permissions of the cluster key.
pub struct Jobs {
    pub writer: Arc<TableWriter>,
    pub queries: Arc<dyn ClientService>,
    pub feeds: FeedWriter,
    pub backups: Backups,
    pub connector: SharedConnector,
    pub key: ClusterKey,
}

impl Jobs {
    /// Runs a task for each job whenever this node leads a majority, until it stops.
    pub async fn run(self: Arc<Self>) -> Infallible {
        let membership = &self.writer.node.membership;
        let mut tasks = JoinSet::new();
        let mut running: BTreeMap<String, (JobSpec, AbortHandle)> = BTreeMap::new();
        let mut checks = periodic(CHECK_INTERVAL);
        loop {
            checks.tick().await;
            let mut jobs: Vec<Job> =
                if membership.is_leader() { membership.catalog().current().objects() } else { Vec::new() };
            let backup = jobs.iter().find(|job| job.is_backup()).cloned();
            self.backups.monitor(backup, self.writer.node.problems(), membership.unix_ms(), Instant::now());
            report_failures(&jobs, self.writer.node.problems());
            jobs.retain(|job| self.may_run(job));
            while tasks.try_join_next().is_some() {}
            running.retain(|_, (spec, task)| {
                if !jobs.iter().any(|job| job.spec == *spec) {
                    task.abort();
                }
                !task.is_finished()
            });
            for Job { spec, .. } in jobs {
                let entry = running.entry(spec.name.clone());
                entry.or_insert_with(|| (spec.clone(), tasks.spawn(Arc::clone(&self).repeat(spec))));
            }
        }
    }

    /// Adds or replaces a job, which is due at once.
    pub(super) async fn add(&self, spec: JobSpec, change: ChangeId, caller: &Principal) -> Result<(), Failure> {
        check_name(&spec.name)?;
        require(caller, AccessRole::Admin, &format!("add the job {}", spec.name))?;
        self.check(&spec)?;
        if let Task::Backup(task) = &spec.task {
            backups::prepare(task).await?;
        }
        let update = update_object(&self.writer, &spec.name, change, caller, |existing: Option<Job>, catalog| {
            if existing.is_none() && catalog.objects::<Job>().len() >= JOBS_MAX {
                return Err(invalid(format!("there are {JOBS_MAX} jobs, which is the limit; remove one first")));
            }
            // An import whose key is replaced must still catch up.
            let succeeded_at = existing.and_then(|job| job.progress.succeeded_at);
            Ok(Some(Job { spec: spec.clone(), progress: Progress { succeeded_at, ..Progress::default() } }))
        });
        update.await
    }

    /// Removes a job, which interrupts its run.
    pub(super) async fn remove(&self, name: &str, change: ChangeId, caller: &Principal) -> Result<(), Failure> {
        check_name(name)?;
        require(caller, AccessRole::Admin, &format!("remove the job {name}"))?;
        let update = update_object(&self.writer, name, change, caller, |existing: Option<Job>, _| match existing {
            Some(_) => Ok(None),
            None => Err(invalid(format!("no job is named {name}; see `overlay job list`"))),
        });
        update.await
    }

    /// Starts the scheduled backup. That needs no change of the catalog, so it works on a failed disk.
    pub(super) fn back_up_now(&self, caller: &Principal) -> Result<(), Failure> {
        require(caller, AccessRole::Admin, "start a backup")?;
        let job: Option<Job> = self.writer.current_catalog().object(BACKUP_JOB);
        if !job.is_some_and(|job| job.is_backup()) {
            return Err(invalid("no backup is scheduled; schedule one first"));
        }
        self.backups.request();
        Ok(())
    }

    /// Describes a job without its secrets.
    pub(super) fn status(&self, job: Job) -> JobStatus {
        let is_busy = job.is_backup() && self.backups.is_busy();
        let Job { spec, progress } = self.backups.current(job);
        let state = if is_busy || progress.ran_at.is_none() {
            JobState::Pending
        } else if progress.failures > 0 {
            JobState::Failing
        } else {
            JobState::Ok
        };
        let server = spec.task.endpoint().and_then(|endpoint| web_origin(&endpoint.url));
        let task = spec.task.to_string();
        let backup = if let Task::Backup(backup) = spec.task { Some(backup) } else { None };
        JobStatus { name: spec.name, task, server, backup, interval_s: spec.interval_s, state, progress }
    }

    /// Returns whether this Leader may run a job. Only a backup can do without the node's disk.
    fn may_run(&self, job: &Job) -> bool {
        let membership = &self.writer.node.membership;
        match membership.check_majority() {
            Ok(()) => membership.is_synchronized(),
            Err(failure) => job.is_backup() && failure.reason == Some(Reason::Storage),
        }
    }

    fn check(&self, spec: &JobSpec) -> Result<(), Failure> {
        check_length("the job", &serde_json::json!(spec).to_string(), SPEC_BYTES_MAX)?;
        let interval = format_duration(u64::from(spec.interval_s));
        if matches!(spec.task, Task::Backup(_)) && spec.interval_s < BACKUP_INTERVAL_S_MIN {
            return Err(invalid(format!(
                "a backup every {interval} would soon replace all older snapshots; choose from 1 hour to 7 days"
            )));
        }
        if !INTERVAL_S.contains(&spec.interval_s) {
            return Err(invalid(format!("the interval is {interval}; choose one from 1 s to 7 days")));
        }
        if (spec.name == BACKUP_JOB) != matches!(spec.task, Task::Backup(_)) {
            return Err(invalid(format!("the name {BACKUP_JOB} is that of the scheduled backup, and of no other job")));
        }
        if let Some(endpoint) = spec.task.endpoint() {
            downloader(endpoint)?;
        }
        match &spec.task {
            Task::Import { feed, table, .. } => self.feeds.check(feed, table),
            Task::Poll { device, .. } => self.feeds.device_principal(device).map(drop),
            Task::Calibrate { .. } | Task::Backup(_) => Ok(()),
        }
    }

    /// Runs a job whenever it is due, until it is removed or changed.
    async fn repeat(self: Arc<Self>, spec: JobSpec) {
        let mut known = KnownHours::default();
        while let Some(job) = self.stored(&spec) {
            if self.begin_run(&job) {
                // A job that is added again reads everything again, because its table may have been removed.
                if job.progress.ran_at.is_none() {
                    known = KnownHours::default();
                }
                let mut finished = self.run_once(&job, job.clone(), &mut known).await;
                while let Err(error) = self.store(&job, &finished).await {
                    tracing::warn!(job = spec.name, %error, "cannot store the outcome of a job");
                    sleep(STORE_PAUSE).await;
                    if job.is_backup() && self.begin_run(&finished) {
                        finished = self.run_once(&job, finished, &mut known).await;
                    }
                }
                if job.is_backup() {
                    self.backups.forget_outcome();
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns whether a job must run now.
    fn begin_run(&self, job: &Job) -> bool {
        let is_due = job.is_due(self.writer.node.membership.unix_ms());
        if job.is_backup() { self.backups.begin(is_due) } else { is_due }
    }

    /// Runs a job, which the catalog has as `stored`, and returns it with the outcome.
    async fn run_once(&self, stored: &Job, mut job: Job, known: &mut KnownHours) -> Job {
        let outcome = timeout(RUN_TIMEOUT, Box::pin(self.execute(&mut job, known))).await;
        let unix_ms = self.writer.node.membership.unix_ms();
        let task = job.spec.task.clone();
        match outcome {
            Ok(Ok(summary)) => job.succeed(&without_secrets(summary, &task), unix_ms),
            Ok(Err(error)) => {
                job.fail(&without_secrets(error.to_string(), &task), error.retry_after().unwrap_or_default(), unix_ms)
            }
            Err(_) => job.fail(&format!("the run did not end in {} s", RUN_TIMEOUT.as_secs()), Duration::ZERO, unix_ms),
        }
        if job.progress.failures == 1 {
            tracing::warn!(job = job.spec.name, error = job.progress.message, "a job has failed, and will be retried");
        }
        if job.is_backup() {
            self.backups.end(stored, &job.progress);
        }
        job
    }

    /// Performs the task of a job, and summarizes the result.
    async fn execute(&self, job: &mut Job, known: &mut KnownHours) -> Result<String, FeedError> {
        let client = leader_client(&self.writer.node, &self.connector, self.key.clone().into());
        match &job.spec.task {
            Task::Import { endpoint, feed, table } => {
                let run = Run { feeds: &self.feeds, client, downloader: downloader(endpoint)?, table };
                run.import(feed, job.progress.succeeded_at, known).await
            }
            Task::Poll { endpoint, device } => self.feeds.poll(&downloader(endpoint)?, device).await,
            Task::Backup(task) => Ok(backups::run(&client, task, &self.writer, &mut job.progress).await?),
            Task::Calibrate { table, parameter, monitors, excluded_monitors } => {
                let objects = client.manage_objects(&ObjectRequest::Devices(DeviceRequest::List)).await?;
                let request = network::Request {
                    table: table.clone(),
                    parameter: parameter.clone(),
                    monitors: monitors.clone(),
                    excluded_monitors: excluded_monitors.clone(),
                    devices: objects.devices.instruments(),
                };
                Ok(self.calibrate(&client, &request).await?)
            }
        }
    }

    async fn calibrate(&self, client: &Client, request: &network::Request) -> Result<String, Failure> {
        let caller = Principal::Operator;
        let cluster = NodeCluster::new(&self.writer, &self.queries, &caller, Leader::Remote(client));
        let now_s = self.writer.node.membership.unix_time().as_secs() as i64;
        Ok(request.update(&cluster, now_s).await?)
    }

    /// Commits the outcome of a run, unless the job has been changed since it started.
    async fn store(&self, started: &Job, finished: &Job) -> Result<(), Failure> {
        let change = self.writer.new_change_id()?;
        let caller = Principal::Operator;
        let update = update_object(&self.writer, &started.spec.name, change, &caller, |stored: Option<Job>, _| {
            Ok(if stored.as_ref() == Some(started) { Some(finished.clone()) } else { stored })
        });
        update.await
    }

    fn stored(&self, spec: &JobSpec) -> Option<Job> {
        self.writer.current_catalog().object(&spec.name).filter(|job: &Job| job.spec == *spec)
    }
}

/// Raises a problem for each job that keeps failing, and clears the others. The backup reports for itself.
fn report_failures(jobs: &[Job], problems: &Problems) {
    let failing = jobs.iter().filter(|job| !job.is_backup() && job.progress.failures >= REPORTED_FAILURES);
    let names: Vec<&str> = failing.map(|job| job.spec.name.as_str()).collect();
    problems.retain(ProblemKind::Job, |subject| names.contains(&subject));
    // Only administrators may see the error, which can quote a response.
    let remedy = "Check its source, and that its key is still valid. `overlay job list` shows the error.";
    for name in names {
        problems.raise(ProblemKind::Job, name, format!("The scheduled job {name} keeps failing."), remedy);
    }
}

fn downloader(endpoint: &Endpoint) -> Result<Downloader, Failure> {
    Downloader::new(endpoint).map_err(|error| invalid(error.to_string()))
}

fn without_secrets(message: String, task: &Task) -> String {
    match task.endpoint() {
        Some(endpoint) => redact(message, endpoint),
        None => message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_a_problem_while_it_keeps_failing() {
        let task = Task::Poll { endpoint: Endpoint { url: String::new(), key: None }, device: "roof".into() };
        let spec = JobSpec { name: "roof".into(), interval_s: 60, task };
        let problems = Problems::default();
        for (failures, count) in [(REPORTED_FAILURES - 1, 0), (REPORTED_FAILURES, 1), (0, 0), (u32::MAX, 1)] {
            let job = Job { spec: spec.clone(), progress: Progress { failures, ..Progress::default() } };
            report_failures(&[job], &problems);
            assert_eq!(problems.current().len(), count);
        }
        report_failures(&[], &problems);
        assert!(problems.current().is_empty());
    }
}
