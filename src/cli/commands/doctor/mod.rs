//! `overlay doctor`: diagnoses problems with the cluster, as seen from this host.
//!
//! The command starts nothing, repairs nothing and leaves no files behind.
//!
//! - [`local_host`], [`host_sharing`] and [`data`] check this host's configuration, ports, disks, sockets and data.
//! - [`probe`] requests the status of all nodes concurrently, with a timeout of two seconds.
//! - [`nodes`], [`links`], [`clocks`], [`shared_disks`] and [`missing_partitions`] evaluate the responses.
//! - [`problems`] lists the problems that the nodes report, and [`node_storage`] the files that they have recovered.
//! - [`unassigned_days`] uses the local files and the Leader's status to find days that no node serves.
//! - [`tables`] asks the Leader for tables whose declaration misses readings.
//! - [`finding`] renders the report.

mod clocks;
mod data;
mod finding;
mod host_sharing;
mod links;
mod local_host;
mod missing_partitions;
mod node_storage;
mod nodes;
mod probe;
mod problems;
mod shared_disks;
mod tables;
mod unassigned_days;

use std::sync::Arc;

use finding::{DoctorReport, Finding};
use overlay_config::{Config, ConfigError};
#[cfg(test)]
pub(super) use probe::tests::status_of_many;

use super::{faults, job};
use crate::cli::arguments::{DoctorArgs, GlobalArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::memory::fit_local_limits;
use crate::cli::spawn;
use crate::cli::target::{self, Target};

/// Runs all checks and prints the report.
pub fn run(global_args: &GlobalArgs, arguments: &DoctorArgs) -> Result<Exit, CliError> {
    let mut report = DoctorReport::default();
    match Config::load(&global_args.config) {
        // Without a file, the checks use the configuration that a node generated, or report that there is none.
        Err(error) if global_args.has_config_file() => report.add("configuration", config_error_findings(&error)),
        _ => run_checks(global_args, &mut report)?,
    }
    if arguments.json {
        println!("{}", report.to_json()?);
    } else {
        report.print();
    }
    Ok(report.exit_code())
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

fn run_checks(global_args: &GlobalArgs, report: &mut DoctorReport) -> Result<(), CliError> {
    let mut target = Target::read(global_args)?;
    let limits = fit_local_limits(&mut target)?;
    let target = Arc::new(target);
    let flag = target::config_flag(global_args);
    let local_ids = spawn::local_ids(&target);
    let mut configuration = local_host::check_configuration(global_args, &target, &local_ids);
    configuration.extend(limits.map(Finding::ok));
    report.add("configuration", configuration);
    let runtime = target::io_runtime()?;
    let (probes, data) = runtime.block_on(async {
        let data = tokio::task::spawn_blocking({
            let target = Arc::clone(&target);
            let local = local_ids.clone();
            let flag = flag.clone();
            move || {
                let unassigned = unassigned_days::find_local(&target.config);
                (data::check_data(&target.config, &local, &unassigned, &flag), unassigned)
            }
        });
        let probes = probe::probe_all(&target, &local_ids).await;
        (probes, data.await)
    });
    report.summary = nodes::summarize(&target.config, &probes);
    report.add("ports", local_host::check_ports(&target, &local_ids, &probes));
    let mut node_findings = nodes::check_configured_nodes(&target, &probes, &flag);
    node_findings.extend(nodes::check_joined_nodes(&target, &probes, &flag));
    report.add("nodes", node_findings);
    report.add("health", runtime.block_on(problems::check(&target, &probes)));
    let fault_warning = faults::active_faults(&target.config).map(|faults| {
        Finding::warning(format!("injected faults: {faults}"), format!("remove them with `overlay{flag} fault heal`"))
    });
    report.add("links", fault_warning.into_iter().chain(links::check_links(&target.config, &probes)).collect());
    report.add("this host", host_sharing::check_host_sharing(&target.config, &local_ids, &probes));
    let mut entries = Vec::new();
    let mut table_findings = Vec::new();
    if probe::leader_status(&probes, &target.config.leader().id).is_some()
        && let Ok(client) = target::leader_client(global_args, &runtime)
    {
        entries = runtime.block_on(tables::list(&client));
        table_findings = runtime.block_on(tables::check_sites(&client, &entries));
        table_findings.extend(runtime.block_on(tables::check_units(&client, &entries)));
        for failure in runtime.block_on(job::failures(&client)) {
            table_findings.push(Finding::warning(failure, format!("see `overlay{flag} job list` for its next run")));
        }
    }
    report.add("clocks", clocks::check_clocks(&probes));
    let mut data = match data {
        Ok((findings, unassigned)) => [findings, unassigned_days::check(&target.config, &unassigned, &probes)].concat(),
        Err(error) => vec![Finding::problem(format!("cannot check the data: {error}"), "try again")],
    };
    data.extend(tables::check_declarations(&entries));
    data.extend(table_findings);
    report.add("data", data);
    report.add("overlay", missing_partitions::check(&target.config, &probes, &flag));
    let mut disk_findings = local_host::check_disks(&target.config);
    disk_findings.extend(shared_disks::check(&target.config, &probes));
    disk_findings.extend(node_storage::check(&probes));
    report.add("disk", disk_findings);
    Ok(())
}
