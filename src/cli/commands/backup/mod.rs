//! `overlay backup`: adds a snapshot of all tables to an [`Archive`], or has the Leader do so on a schedule. [`restore`]
//! loads one.

mod repair;
pub mod restore;
mod take_over;
mod tokens;

use std::num::NonZeroUsize;
use std::time::Duration;

use overlay_client::Client;
use overlay_cluster::jobs::BackupTask;
use overlay_core::duration::{format_duration, parse_duration};
use overlay_core::plural::plural;
use overlay_export::archive::Archive;
use overlay_export::backup::{Backup, BackupError, Verification};
use overlay_export::snapshot::Snapshot;
use overlay_output::table::format_bytes;
use overlay_transport::objects::{JobState, ObjectRequest};

pub use self::restore::RestoreArgs;
use super::with_leader;
use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit, to_cli_error};

/// The number of partitions in transit. Each is held in memory, and occupies one of a node's few transfer slots.
const CONCURRENT_COPIES: usize = 2;
const SCHEDULED_KEEP_DEFAULT: NonZeroUsize = NonZeroUsize::new(30).unwrap();
/// With [`POLL_PAUSE`], a little more than the time limit of a scheduled run.
const POLLS_MAX: u32 = 8000;
const POLL_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
pub struct BackupArgs {
    /// A directory, or s3://BUCKET/PREFIX
    location: String,
    /// Let the Leader make and verify a backup on its machine, now and at this interval, such as 1d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    every: Option<u32>,
    /// Also read the partitions that the backup already has, and replace corrupt ones
    #[arg(long, conflicts_with = "every")]
    verify: bool,
    /// Then delete all but the latest COUNT snapshots, and the files that only the others need [default with --every: 30]
    #[arg(long, value_name = "COUNT")]
    keep: Option<NonZeroUsize>,
}

/// Runs `overlay backup`.
pub fn run(global: &GlobalArgs, arguments: &BackupArgs) -> Result<Exit, CliError> {
    with_leader(global, async |client| match arguments.every {
        Some(interval_s) => schedule(client, arguments, interval_s).await,
        None => back_up(client, arguments).await,
    })
}

async fn back_up(client: &Client, arguments: &BackupArgs) -> Result<Exit, CliError> {
    let archive = Archive::create(&arguments.location).map_err(CliError::from_export)?;
    let backup = Backup {
        client,
        archive: &archive,
        verification: if arguments.verify { Verification::All } else { Verification::None },
        keep: arguments.keep,
        concurrency: CONCURRENT_COPIES,
        on_retry: |problem| eprintln!("{problem}"),
    };
    let outcome = backup.run().await.map_err(|error| match error {
        BackupError::Cluster(failure) => CliError::from_failure(&failure, client.address()),
        BackupError::Archive(error) => CliError::from_export(error),
    })?;
    println!("snapshot {} in {}: {}", outcome.number, arguments.location, outcome.summary);
    if outcome.snapshot.tokens.is_none() {
        eprintln!("note: {}", tokens::NOT_SAVED);
    }
    if let Some(pruned) = &outcome.pruned {
        println!("deleted {}, {}", plural(pruned.snapshots, "older snapshot"), format_bytes(pruned.bytes));
    }
    Ok(report_omissions(&outcome.snapshot))
}

/// Replaces the schedule, and waits for the result of its first run.
async fn schedule(client: &Client, arguments: &BackupArgs, interval_s: u32) -> Result<Exit, CliError> {
    let mut location = arguments.location.clone();
    if !location.contains("://") {
        let path = std::path::absolute(&location).map_err(|error| CliError::from_error(Exit::USAGE, &error))?;
        location = path.to_string_lossy().into_owned();
    }
    let keep = arguments.keep.unwrap_or(SCHEDULED_KEEP_DEFAULT);
    let spec = BackupTask { location: location.clone(), keep }.every(interval_s);
    client.manage_objects(&ObjectRequest::AddJob(spec)).await.map_err(to_cli_error(client))?;
    let interval = format_duration(u64::from(interval_s));
    println!("the node backs up to {location} now and every {interval}, and keeps {}", plural(keep, "snapshot"));
    for _ in 0..POLLS_MAX {
        let jobs = client.manage_objects(&ObjectRequest::ListJobs).await.map_err(to_cli_error(client))?.jobs;
        let Some(job) = jobs.into_iter().find(|job| job.backup.is_some()) else { break };
        if job.state == JobState::Failing && !job.progress.is_partial {
            let hint = "the node keeps trying; `overlay job remove backup` stops that";
            return Err(CliError::new(Exit::FAILED, job.progress.message).hint(hint));
        }
        if job.state != JobState::Pending {
            println!("{}", job.progress.message);
            return Ok(if job.progress.is_partial { Exit::PARTIAL } else { Exit::OK });
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
    Err(CliError::new(Exit::FAILED, "the first backup has not ended").hint("see `overlay job list`"))
}

/// Prints the omissions and returns the exit code that they imply.
fn report_omissions(snapshot: &Snapshot) -> Exit {
    for omission in &snapshot.omissions {
        eprintln!("not in the snapshot: {omission}");
    }
    if snapshot.omissions.is_empty() { Exit::OK } else { Exit::PARTIAL }
}
