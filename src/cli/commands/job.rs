//! `overlay job`: adds repeated imports, and lists and removes all scheduled jobs.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use overlay_client::Client;
use overlay_cluster::jobs::{ApiKey, Area, Endpoint, Feed, JobSpec, Task};
use overlay_core::duration::{format_duration, parse_duration};
use overlay_node::air::service::feeds::{AIRNOW, KEY_HEADER, OPENAQ, SENSOR_COMMUNITY, Service};
use overlay_output::table::TextTable;
use overlay_transport::objects::{JobState, JobStatus, ObjectRequest};

use super::call_leader;
use super::writes::format_time;
use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::json::to_json;

/// How long `status` and `doctor` wait for the list of jobs.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
const FILE_INTERVAL_S: u32 = 3600;
const DEVICE_INTERVAL_S: u32 = 60;

#[derive(Debug, Subcommand)]
pub enum JobCommand {
    /// Repeat an import from a service or a URL, or replace the job of this name
    ///
    /// The Leader runs it at once, and then at its interval. It needs the role admin.
    #[command(after_help = "Examples:
  overlay job add monitors airnow --area 42.1,-123,42.5,-122.5 --table air
  overlay job add monitors openaq --area 48.6,9,48.9,9.4 --key-file openaq.key --table air
  overlay job add citizens sensor-community --area 48.6,9,48.9,9.4 --table air
  overlay job add agency https://example.org/latest.csv --preset uk-air --table air
  overlay job add porch http://192.0.2.7/json --device porch")]
    Add(Box<AddArgs>),
    /// List the imports, calibrations and backups that the Leader repeats, each with its last result
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove a job; the rows that it has written stay
    Remove { name: String },
}

#[derive(Debug, Args)]
pub struct AddArgs {
    name: String,
    /// airnow, openaq, sensor-community, or a URL
    source: String,
    /// The table or network for the readings [default: the name of the job]
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// The south, west, north and east edges of a service's area, in degrees
    #[arg(long, value_name = "S,W,N,E", allow_hyphen_values = true)]
    area: Option<Area>,
    /// Import OpenAQ's low-cost sensors besides its monitors; it does not say which are indoors
    #[arg(long, requires = "area")]
    sensors: bool,
    /// Read the URL with this preset, or with none into a table that has a key
    #[arg(long, value_name = "NAME", conflicts_with_all = ["area", "sensors", "base_url"])]
    preset: Option<String>,
    /// Read the URL with the mapping of this device, into its table
    #[arg(long, value_name = "NAME", conflicts_with_all = ["area", "sensors", "base_url", "preset", "table"])]
    device: Option<String>,
    /// The time between runs [default: from 1m to 1h, by source]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    every: Option<u32>,
    /// A file with the API key, which the cluster stores
    #[arg(long, value_name = "FILE", required_if_eq("source", "openaq"))]
    key_file: Option<PathBuf>,
    /// The HTTP header for the key
    #[arg(long, value_name = "NAME", default_value = KEY_HEADER, requires = "key_file")]
    key_header: String,
    /// Another address of the service, such as a mirror
    #[arg(long, value_name = "URL", requires = "area")]
    base_url: Option<String>,
}

/// Runs an `overlay job` subcommand.
pub fn run(global: &GlobalArgs, command: JobCommand) -> Result<Exit, CliError> {
    match command {
        JobCommand::Add(arguments) => {
            let spec = arguments.to_spec()?;
            manage(global, ObjectRequest::AddJob(spec.clone()))?;
            let JobSpec { name, interval_s, task } = spec;
            println!(
                "{name} will {task} now and every {}; see `overlay job list`",
                format_duration(u64::from(interval_s))
            );
        }
        JobCommand::List { json: true } => println!("{}", to_json(&manage(global, ObjectRequest::ListJobs)?)?),
        JobCommand::List { json: false } => print_list(&manage(global, ObjectRequest::ListJobs)?),
        JobCommand::Remove { name } => {
            manage(global, ObjectRequest::RemoveJob { name: name.clone() })?;
            println!("removed {name}");
        }
    }
    Ok(Exit::OK)
}

/// Describes each failing job in one line. Returns none if the Leader does not respond, which the callers report.
pub(super) async fn failures(client: &Client) -> Vec<String> {
    let response = tokio::time::timeout(LIST_TIMEOUT, client.manage_objects(&ObjectRequest::ListJobs)).await;
    let Ok(Ok(objects)) = response else { return Vec::new() };
    let failing = objects.jobs.iter().filter(|job| job.state == JobState::Failing);
    failing.map(|job| format!("the job {} is failing: {}", job.name, job.progress.message)).collect()
}

impl AddArgs {
    fn to_spec(&self) -> Result<JobSpec, CliError> {
        let (task, interval_s) = match (&self.device, &self.preset) {
            (Some(device), _) => {
                (Task::Poll { endpoint: self.endpoint(&self.source)?, device: device.clone() }, DEVICE_INTERVAL_S)
            }
            (None, Some(preset)) => {
                (self.import(Feed::File { preset: preset.clone() }, &self.source)?, FILE_INTERVAL_S)
            }
            (None, None) => {
                let (feed, Service { url, interval_s, .. }) = self.service()?;
                (self.import(feed, self.base_url.as_deref().unwrap_or(url))?, interval_s)
            }
        };
        Ok(JobSpec { name: self.name.clone(), interval_s: self.every.unwrap_or(interval_s), task })
    }

    /// Returns the named service.
    fn service(&self) -> Result<(Feed, Service), CliError> {
        match (self.source.as_str(), self.area) {
            ("openaq", Some(area)) => Ok((Feed::OpenAq { area, includes_sensors: self.sensors }, OPENAQ)),
            _ if self.sensors => Err(CliError::new(Exit::USAGE, "--sensors applies only to openaq")),
            ("airnow", Some(area)) => Ok((Feed::AirNow { area }, AIRNOW)),
            ("sensor-community", Some(area)) => Ok((Feed::SensorCommunity { area }, SENSOR_COMMUNITY)),
            _ => Err(CliError::new(Exit::USAGE, "the source is unknown or incomplete")
                .hint("give airnow, openaq or sensor-community with --area, or a URL with --preset or --device")),
        }
    }

    fn import(&self, feed: Feed, url: &str) -> Result<Task, CliError> {
        let table = self.table.as_ref().unwrap_or(&self.name).clone();
        Ok(Task::Import { endpoint: self.endpoint(url)?, feed, table })
    }

    fn endpoint(&self, url: &str) -> Result<Endpoint, CliError> {
        let mut key = None;
        if let Some(path) = &self.key_file {
            // The message omits the path, which may be the key by mistake.
            let text = std::fs::read_to_string(path)
                .map_err(|error| CliError::with_cause(Exit::USAGE, "cannot read the file of --key-file", &error))?;
            key = Some(ApiKey { header: self.key_header.clone(), value: text.trim().to_owned() });
        }
        Ok(Endpoint { url: url.to_owned(), key })
    }
}

fn manage(global: &GlobalArgs, request: ObjectRequest) -> Result<Vec<JobStatus>, CliError> {
    call_leader(global, async |client| Ok(client.manage_objects(&request).await?.jobs))
}

fn print_list(jobs: &[JobStatus]) {
    if jobs.is_empty() {
        return eprintln!("no jobs; see `overlay job add --help`");
    }
    let mut table = TextTable::new(&["name", "state", "task", "server", ">every", "last success", "next run"]);
    for job in jobs {
        let (state, next_run) = match job.state {
            JobState::Pending => ("pending", "now".to_owned()),
            JobState::Ok if job.progress.is_partial => ("partial", format_time(job.progress.due_at)),
            JobState::Ok => ("ok", format_time(job.progress.due_at)),
            JobState::Failing => ("failing", format_time(job.progress.due_at)),
        };
        table.add_row(vec![
            job.name.clone(),
            state.to_owned(),
            job.task.clone(),
            job.server.clone().unwrap_or_default(),
            format_duration(u64::from(job.interval_s)),
            job.progress.succeeded_at.map(format_time).unwrap_or_default(),
            next_run,
        ]);
    }
    println!("{}", table.render());
    for job in jobs.iter().filter(|job| job.state != JobState::Pending) {
        println!("{}: {}", job.name, job.progress.message);
    }
}
