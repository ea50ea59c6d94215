//! `overlay doctor`: looks for whatever could keep the overlay from working, from this host.
//!
//! It only looks: nothing is started, mended or left behind. [`local_host`] looks at the configuration, ports and disks of this
//! host, [`data`] at its data set and cache, [`probe`] at the nodes that run anywhere, each for two seconds at the most and
//! all at once; [`nodes`], [`links`], [`clocks`], [`shared_disks`] and [`missing_partitions`] judge what those say, and
//! [`unassigned_days`] what both say of days that are nobody's.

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
use crate::cli::arguments::{Common, DoctorArgs, OverrideArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::target::{self, Target};
use crate::cli::{local_state, spawn};
use crate::config::{Config, ConfigError};
use finding::{DoctorReport, Finding};

/// Looks and reports.
pub fn run(common: &Common, arguments: &DoctorArgs) -> Result<Exit, CliError> {
    let mut report = DoctorReport::default();
    // What runs here without a file was written by this program.
    let is_unconfigured = !common.names_configuration() && local_state::configuration().is_some();
    match Config::load(&common.config) {
        Err(error) if !is_unconfigured => report.add("configuration", unusable(&error)),
        _ => examine(common, &mut report)?,
    }
    if arguments.json {
        println!("{}", report.json()?);
    } else {
        report.print();
    }
    Ok(report.exit())
}

/// A file that cannot be used: nothing else can be looked at.
fn unusable(error: &ConfigError) -> Vec<Finding> {
    let hint = |hint: &Option<String>| hint.clone().unwrap_or_else(|| "see docs/configuration.md".into());
    match error.problems() {
        [] => {
            let shown = CliError::of(Exit::USAGE, error).on_one_line();
            vec![Finding::problem(shown, target::NO_CONFIGURATION_HINT)]
        }
        problems => {
            let each = problems.iter();
            each.map(|one| Finding::problem(format!("{}: {}", one.path, one.wrong.what), hint(&one.wrong.hint)))
                .collect()
        }
    }
}

fn examine(common: &Common, report: &mut DoctorReport) -> Result<(), CliError> {
    let target = Arc::new(Target::read(common, &OverrideArgs::default())?);
    let flag = target::config_flag(common);
    let local = spawn::local_ids(&target);
    report.add("configuration", local_host::configuration(common, &target, &local));
    let runtime = target::runtime()?;
    let examined = runtime.block_on(async {
        let data = tokio::task::spawn_blocking({
            let (target, local, flag) = (Arc::clone(&target), local.clone(), flag.clone());
            move || {
                let of_no_team = unassigned_days::of_no_team(&target.config);
                (data::data(&target.config, &local, &of_no_team, &flag), of_no_team)
            }
        });
        let probes = probe::all(&target, &local).await;
        (probes, data.await)
    });
    let (probes, data) = examined;
    report.add("ports", local_host::ports(&target, &local, &probes));
    let mut found = nodes::nodes(&target, &probes, &flag);
    found.extend(nodes::joined(&target, &probes, &flag));
    found.extend(links::unprobed(&target.config, &probes));
    report.add("nodes", found);
    let on_purpose = lessons::broken(&target.config)
        .map(|broken| Finding::warning(format!("on purpose: {broken}"), format!("mend it with `overlay{flag} heal`")));
    report.add("links", on_purpose.into_iter().chain(links::links(&target.config, &probes)).collect());
    report.add("this host", host_sharing::sharing(&target.config, &local, &probes));
    report.add("clocks", clocks::clocks(&probes));
    let interrupted = |error: tokio::task::JoinError| {
        vec![Finding::problem(format!("the data could not be looked at: {error}"), "try again")]
    };
    report.add(
        "data",
        match data {
            Ok((findings, of_no_team)) => {
                findings.into_iter().chain(unassigned_days::left_out(&target.config, &of_no_team, &probes)).collect()
            }
            Err(error) => interrupted(error),
        },
    );
    report.add("overlay", missing_partitions::holes(&target.config, &probes, &flag));
    let mut disks = local_host::disks(&target.config);
    disks.extend(shared_disks::shared(&target.config, &probes));
    report.add("disk", disks);
    Ok(())
}
