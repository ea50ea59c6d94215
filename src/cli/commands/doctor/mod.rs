//! `overlay doctor`: diagnoses problems with the cluster, as seen from this host.
//!
//! The command starts nothing, repairs nothing and leaves no files behind.
//!
//! - [`local_host`], [`host_sharing`] and [`data`] check this host's configuration, ports, disks, sockets and data.
//! - [`probe`] requests the status of all nodes concurrently, with a timeout of two seconds.
//! - [`nodes`], [`links`], [`clocks`], [`shared_disks`] and [`missing_partitions`] evaluate the responses.
//! - [`unassigned_days`] uses both sources to find days that no node serves.
//! - [`finding`] renders the report.

mod clocks;
mod data;
mod finding;
mod host_sharing;
mod links;
mod local_host;
mod missing_partitions;
mod nodes;
mod probe;
mod shared_disks;
mod unassigned_days;

use std::sync::Arc;

use super::lessons;
use crate::cli::arguments::{DoctorArgs, GlobalArgs, OverrideArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::spawn;
use crate::cli::target::{self, Target};
use crate::config::{Config, ConfigError};
use finding::{DoctorReport, Finding};

/// Runs all checks and prints the report.
pub fn run(common: &GlobalArgs, arguments: &DoctorArgs) -> Result<Exit, CliError> {
    let mut report = DoctorReport::default();
    match Config::load(&common.config) {
        // Without a file, the checks use the configuration that a node generated, or report that there is none.
        Err(error) if common.has_config_file() => report.add("configuration", config_error_findings(&error)),
        _ => run_checks(common, &mut report)?,
    }
    if arguments.json {
        println!("{}", report.json()?);
    } else {
        report.print();
    }
    Ok(report.exit())
}

/// Converts a configuration error into findings. No other check can run without a configuration.
fn config_error_findings(error: &ConfigError) -> Vec<Finding> {
    if error.problems().is_empty() {
        let message = CliError::from_error(Exit::USAGE, error).to_single_line();
        return vec![Finding::problem(message, target::NO_CONFIGURATION_HINT)];
    }
    let findings = error.problems().iter().map(|problem| {
        let hint = problem.fault.hint.as_deref().unwrap_or("see docs/reference/configuration.md");
        Finding::problem(format!("{}: {}", problem.path, problem.fault.message), hint)
    });
    findings.collect()
}

fn run_checks(common: &GlobalArgs, report: &mut DoctorReport) -> Result<(), CliError> {
    let target = Arc::new(Target::read(common, &OverrideArgs::default())?);
    let flag = target::config_flag(common);
    let local = spawn::local_ids(&target);
    report.add("configuration", local_host::configuration(common, &target, &local));
    let runtime = target::runtime()?;
    let (probes, data) = runtime.block_on(async {
        let data = tokio::task::spawn_blocking({
            let (target, local, flag) = (Arc::clone(&target), local.clone(), flag.clone());
            move || {
                let unassigned = unassigned_days::find_local(&target.config);
                (data::data(&target.config, &local, &unassigned, &flag), unassigned)
            }
        });
        let probes = probe::probe_all(&target, &local).await;
        (probes, data.await)
    });
    report.add("ports", local_host::ports(&target, &local, &probes));
    let mut found = nodes::nodes(&target, &probes, &flag);
    found.extend(nodes::joined(&target, &probes, &flag));
    found.extend(links::blocked_probes(&target.config, &probes));
    report.add("nodes", found);
    let injected = lessons::active_faults(&target.config).map(|faults| {
        Finding::warning(format!("injected faults: {faults}"), format!("remove them with `overlay{flag} heal`"))
    });
    report.add("links", injected.into_iter().chain(links::links(&target.config, &probes)).collect());
    report.add("this host", host_sharing::sharing(&target.config, &local, &probes));
    report.add("clocks", clocks::clocks(&probes));
    let data = match data {
        Ok((findings, unassigned)) => [findings, unassigned_days::check(&target.config, &unassigned, &probes)].concat(),
        Err(error) => vec![Finding::problem(format!("cannot check the data: {error}"), "try again")],
    };
    report.add("data", data);
    report.add("overlay", missing_partitions::check(&target.config, &probes, &flag));
    let mut disks = local_host::disks(&target.config);
    disks.extend(shared_disks::shared(&target.config, &probes));
    report.add("disk", disks);
    Ok(())
}
