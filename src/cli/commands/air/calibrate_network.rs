//! `overlay calibrate --network`: fits the history of a network, and starts or stops the job that continues it.

use clap::Args;
use overlay_air_quality::operations::calibration::network::{MakeReport, Request, job_name};
use overlay_core::plural::plural;
use overlay_transport::devices::DeviceRequest;
use overlay_transport::objects::{ObjectRequest, Objects};

use super::calibrate::{Format, formula};
use super::session::Session;
use crate::cli::error::{CliError, Exit, to_cli_error};
use crate::cli::json::to_json;

#[derive(Debug, Args)]
pub struct WholeNetworkArgs {
    /// Calibrate all sensors from those near monitors; with --apply, for the whole history and daily from now on
    #[arg(
        long,
        conflicts_with_all = ["sites", "reference", "from", "to", "test_from", "humidity", "apply_from", "output"]
    )]
    pub network: bool,
    /// Use only this monitor, by name or ID; repeatable [default: all]
    #[arg(long = "monitor", value_name = "SITE", requires = "network")]
    monitors: Vec<String>,
    /// Leave out this monitor; repeatable
    #[arg(long = "exclude-monitor", value_name = "SITE", requires = "network")]
    excluded_monitors: Vec<String>,
    /// Stop calibrating the network; past values keep their calibrations
    #[arg(long, requires = "network", conflicts_with_all = ["apply", "monitors", "excluded_monitors"])]
    stop: bool,
}

impl WholeNetworkArgs {
    pub(super) async fn run(
        self,
        cluster: &Session<'_>,
        table: String,
        parameter: Option<String>,
        is_applied: bool,
        format: Format,
    ) -> Result<Exit, CliError> {
        let request = Request {
            table,
            parameter: parameter.unwrap_or_else(|| "PM2.5".to_owned()),
            monitors: self.monitors,
            excluded_monitors: self.excluded_monitors,
            devices: send(cluster, ObjectRequest::Devices(DeviceRequest::List)).await?.devices.instruments(),
        };
        let request = cluster.run(request.resolve(cluster)).await?;
        let name = job_name("calibrate", &request.table, &request.parameter);
        if self.stop {
            send(cluster, ObjectRequest::RemoveJob { name }).await?;
            eprintln!("stopped; the last fits of {} expire within two days", request.table);
            return Ok(Exit::OK);
        }
        let reports = cluster.run(request.run(cluster, is_applied)).await?;
        if format == Format::Json {
            println!("{}", to_json(&reports)?);
        } else {
            for report in &reports {
                println!("{}", format.heading(&format!("{} of the make {}", request.parameter, report.make)));
                println!("{}", format.list(&describe(report)));
            }
        }
        let fits = plural(reports.iter().map(|report| report.fits.len()).sum::<usize>(), "fit");
        if !is_applied {
            eprintln!("add --apply to store {fits}, and to continue daily");
            return Ok(Exit::OK);
        }
        send(cluster, ObjectRequest::AddJob(request.into_job())).await?;
        eprintln!("stored {fits}; the job {name} continues daily, and `overlay job list` shows its state");
        Ok(Exit::OK)
    }
}

async fn send(cluster: &Session<'_>, request: ObjectRequest) -> Result<Objects, CliError> {
    cluster.client.manage_objects(&request).await.map_err(to_cli_error(cluster.client))
}

fn describe(report: &MakeReport) -> Vec<String> {
    let monitors = Vec::from_iter(report.monitors.iter().map(String::as_str)).join(", ");
    let mut lines = vec![format!("Compared: {} near {monitors}", plural(report.sensors.len(), "sensor"))];
    if let Some((first, last)) = report.fits.first().zip(report.fits.last()) {
        let [low, high] = last.tested.errors.around(20.0);
        lines.push(format!(
            "Fitted: {} from {} to {}",
            plural(report.fits.len(), "day"),
            first.from_utc,
            last.from_utc
        ));
        lines.push(format!("Last fit: {}", formula(&last.tested.fit)));
        lines.push(format!("Last test: {}", last.describe_test()));
        lines.push(format!("90% interval of 20 µg/m³: {:.0} to {high:.0}", low.max(0.0)));
        if last.tested.monitors == 1 {
            lines.push("Warning: one monitor cannot show how well the fit holds at other places.".to_owned());
        }
    }
    if let Some(refusal) = &report.last_refusal {
        lines.push(format!("Not fitted: {}, the last at {refusal}", plural(report.refused_days, "day")));
    }
    if report.is_silent {
        lines.push("Warning: the shared hours ended over a week ago, so there is no fit for today.".to_owned());
    }
    lines
}
