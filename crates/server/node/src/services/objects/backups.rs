//! Performs the task of the scheduled backup, and reports it as a problem while it fails or is overdue.
//!
//! Its state is in memory, because a backup matters most when the node cannot write to its own disk.

use std::path::Path;
use std::time::Duration;

use futures::future::BoxFuture;
use overlay_client::Client;
use overlay_cluster::jobs::{BackupTask, Job, Progress};
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_export::ExportError;
use overlay_export::archive::Archive;
use overlay_export::backup::{Backup, BackupError, Verification};
use overlay_export::repair;
use overlay_runtime::problems::{ProblemKind, Problems};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::write::writer::TableWriter;

/// A backup is overdue when it has been due for this long. That is twice the time limit of a run.
const OVERDUE_AFTER: Duration = Duration::from_secs(3600);
/// The minimum time between the backups that failures of the node's disk start.
const RESCUE_PAUSE: Duration = Duration::from_secs(3600);
/// The cause can name a path or quote a server, so only administrators see it.
const REMEDY: &str = "The console's Settings show the owner why. Remove the cause, and choose Back up now there.";

/// The Leader's in-memory state of the backup job.
#[derive(Default)]
pub struct Backups(Mutex<State>);

#[derive(Default)]
struct State {
    is_requested: bool,
    is_running: bool,
    /// The job in the catalog, and the outcome of its later runs, until that is stored.
    unstored: Option<(Job, Progress)>,
    due_since: Option<Instant>,
    was_disk_failing: bool,
    rescued_at: Option<Instant>,
}

impl Backups {
    /// Makes the job run once more, whether or not it is due.
    pub fn request(&self) {
        self.0.lock().is_requested = true;
    }

    /// Returns whether a run should begin. If so, the caller must call [`Backups::end`] after it.
    pub fn begin(&self, is_due: bool) -> bool {
        let mut state = self.0.lock();
        state.is_running = std::mem::take(&mut state.is_requested) || is_due;
        state.is_running
    }

    /// Records the outcome of a run of the job that the catalog has as `stored`.
    pub fn end(&self, stored: &Job, outcome: &Progress) {
        let mut state = self.0.lock();
        state.is_running = false;
        state.due_since = None;
        state.unstored = Some((stored.clone(), outcome.clone()));
    }

    /// Drops the outcome of the last run, after it was stored.
    pub fn forget_outcome(&self) {
        self.0.lock().unstored = None;
    }

    /// Returns whether a run is in progress or about to begin.
    pub fn is_busy(&self) -> bool {
        let state = self.0.lock();
        state.is_requested || state.is_running
    }

    /// Returns a job of the catalog with its latest outcome.
    pub fn current(&self, job: Job) -> Job {
        match &self.0.lock().unstored {
            Some((stored, progress)) if *stored == job => Job { progress: progress.clone(), ..job },
            _ => job,
        }
    }

    /// Raises or clears the problem, and requests a run when the node's disk begins to fail. `job` is `None` unless a
    /// backup is scheduled and this node leads.
    pub fn monitor(&self, job: Option<Job>, problems: &Problems, unix_ms: u64, now: Instant) {
        let Some(job) = job else {
            *self.0.lock() = State::default();
            return problems.clear(ProblemKind::Backup, "");
        };
        let job = self.current(job);
        let is_disk_failing = problems.has(ProblemKind::Storage);
        let mut state = self.0.lock();
        if is_disk_failing && !state.was_disk_failing && state.rescued_at.is_none_or(|at| now - at >= RESCUE_PAUSE) {
            state.is_requested = true;
            state.rescued_at = Some(now);
        }
        state.was_disk_failing = is_disk_failing;
        // By the wall clock, a backup would be overdue after each outage, seconds before it runs.
        state.due_since = if job.is_due(unix_ms) { state.due_since.or(Some(now)) } else { None };
        if job.progress.failures > 0 {
            let message = if job.progress.is_partial {
                "The last backup was made, but may lack some readings."
            } else {
                "The last backup has failed. Its disk may be unplugged or full."
            };
            problems.raise(ProblemKind::Backup, "", message, REMEDY);
        } else if state.due_since.is_some_and(|since| now - since >= OVERDUE_AFTER) {
            let remedy = "Start the nodes that are down, or restart this one.";
            problems.raise(ProblemKind::Backup, "", "The backup is more than an hour overdue.", remedy);
        } else if job.progress.ran_at.is_some() {
            problems.clear(ProblemKind::Backup, "");
        }
    }
}

/// Creates the directory of a new schedule. Runs never do, so that they notice a disk that is not mounted.
pub async fn prepare(task: &BackupTask) -> Result<(), Failure> {
    let location = task.location.clone();
    if !location.contains("://") && !Path::new(&location).is_absolute() {
        let message = format!("{location:?} is not a full path; give one such as /media/usb/overlay");
        return Err(Failure::new(Reason::InvalidQuery, message));
    }
    let created = blocking(move || Archive::create(&location)).await?;
    created.map(drop).map_err(|error| to_failure(Reason::InvalidQuery, &error))
}

/// Repairs lost partitions, adds a snapshot and describes it. Records in `progress` whether it lacks rows.
///
/// # Errors
/// Also fails if the snapshot lacks rows, unless an earlier run has reported that the cluster has lost them.
pub async fn run(
    client: &Client,
    task: &BackupTask,
    writer: &TableWriter,
    progress: &mut Progress,
) -> Result<String, Failure> {
    progress.is_partial = false;
    let location = task.location.clone();
    let state_dir = writer.node.membership.state_dir().path().to_owned();
    let opened = blocking(move || Archive::reopen(&location).map(|it| (it.shares_disk_with(&state_dir), it))).await?;
    let (is_on_own_disk, archive) = opened.map_err(|error| to_failure(Reason::Storage, &error))?;
    // This comes first, because pruning may delete the only copy. The other rows need their backup even if it fails.
    if let Err(error) = repair_losses(client, &archive, writer).await {
        tracing::warn!(%error, "cannot repair a partition from the backup; the next run will try again");
    }
    let backup = Backup {
        client,
        archive: &archive,
        verification: Verification::Rotating,
        keep: Some(task.keep),
        concurrency: 1,
        on_retry: |problem| tracing::debug!("the backup is {problem}"),
    };
    let outcome = backup.run().await.map_err(|error| match error {
        BackupError::Cluster(failure) => failure,
        BackupError::Archive(error) => to_failure(Reason::Storage, &error),
    })?;
    progress.is_partial = !outcome.snapshot.omissions.is_empty();
    let mut message = format!("snapshot {} has {}", outcome.number, outcome.summary);
    for omission in &outcome.snapshot.omissions {
        message += &format!("; it lacks {omission}");
    }
    if is_on_own_disk {
        message += ". It is on the same disk as the node's data, and would be lost with it";
    }
    if outcome.needs_attention { Err(Failure::new(Reason::Storage, message)) } else { Ok(message) }
}

/// Uploads the partitions that this node has lost to damage, if `archive` has them. Stops at the first that the node
/// does not take, so that a failing disk delays its backup only once.
fn repair_losses<'a>(
    client: &'a Client,
    archive: &'a Archive,
    writer: &'a TableWriter,
) -> BoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        for Loss { id, is_gap } in losses(writer) {
            let Ok(replica) = archive.read_partition(id).await else { continue };
            let is_repaired = if is_gap {
                repair::fill_gap(client, &replica).await?
            } else {
                repair::replace(client, &replica).await?
            };
            if !is_repaired {
                return Err(Failure::new(Reason::Storage, format!("the node does not serve partition {id} yet")));
            }
            let message = format!("partition {id} was damaged; recovered it without loss from the backup");
            writer.node.membership.state_dir().disk().report_recovery(message);
        }
        Ok(())
    })
}

/// A partition whose only file is damaged.
struct Loss {
    id: PartitionId,
    /// Whether a gap has replaced it in its table.
    is_gap: bool,
}

fn losses(writer: &TableWriter) -> Vec<Loss> {
    let catalog = writer.current_catalog();
    let mut losses = Vec::new();
    for (_, entry) in catalog.existing_tables() {
        for partition in entry.current_partitions() {
            if writer.is_lost(&partition.metadata.id) {
                losses.push(Loss { id: partition.metadata.id, is_gap: false });
            }
        }
        for id in entry.closed_logs.iter().filter_map(|gap| gap.partition) {
            losses.push(Loss { id, is_gap: true });
        }
    }
    losses
}

async fn blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> Result<T, Failure> {
    tokio::task::spawn_blocking(call).await.map_err(|error| Failure::new(Reason::ShuttingDown, error.to_string()))
}

fn to_failure(reason: Reason, error: &ExportError) -> Failure {
    match error.hint {
        Some(hint) => Failure::new(reason, format!("{error}; {hint}")),
        None => Failure::new(reason, error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;

    use super::*;

    fn job() -> Job {
        let task = BackupTask { location: "/backups".into(), keep: NonZeroUsize::MIN };
        Job { spec: task.every(86_400), progress: Progress::default() }
    }

    #[test]
    fn is_a_problem_while_it_is_overdue_or_fails_even_if_that_cannot_be_stored() {
        let backups = Backups::default();
        let problems = Problems::default();
        let start = Instant::now();
        for (elapsed, count) in [(Duration::ZERO, 0), (OVERDUE_AFTER / 2, 0), (OVERDUE_AFTER, 1)] {
            backups.monitor(Some(job()), &problems, 0, start + elapsed);
            assert_eq!(problems.current().len(), count);
        }
        for failures in [0, 1, 0] {
            backups.end(&job(), &Progress { ran_at: Some(0), due_at: 1, failures, ..Progress::default() });
            backups.monitor(Some(job()), &problems, 0, start + OVERDUE_AFTER);
            assert_eq!(problems.current().len(), failures as usize);
        }
    }

    #[test]
    fn failures_of_the_disk_start_one_run_an_hour() {
        let backups = Backups::default();
        let failing = Problems::default();
        failing.raise(ProblemKind::Storage, "", "", "");
        let start = Instant::now();
        for (elapsed, runs) in [(Duration::ZERO, true), (RESCUE_PAUSE / 2, false), (RESCUE_PAUSE, true)] {
            backups.monitor(Some(job()), &Problems::default(), 0, start + elapsed);
            backups.monitor(Some(job()), &failing, 0, start + elapsed);
            assert_eq!(backups.begin(false), runs);
        }
    }
}
