//! Lists the problems that the nodes report, which also decide their health checks.

use futures::future::join_all;
use overlay_core::api::problem::{Health, Problem, ProblemKind};

use super::finding::Finding;
use super::probe::{PROBE_TIMEOUT, Probe};
use crate::cli::target::Target;

/// Returns a finding for each problem of a responding node. One of the cluster is listed once, as its Leader sees it.
pub async fn check(target: &Target, probes: &[Probe]) -> Vec<Finding> {
    let lists = join_all(probes.iter().map(|probe| problems_of(target, probe))).await;
    let mut findings = Vec::new();
    for (probe, problems) in probes.iter().zip(lists) {
        let Some(status) = probe.status() else { continue };
        let Some(problems) = problems else {
            findings.push(Finding::warning(
                format!("{} did not list its problems", probe.id),
                "check its disk and its log",
            ));
            continue;
        };
        let has_leader_responded = probes.iter().any(|other| other.id == status.leader && other.status().is_some());
        for Problem { kind, message, remedy, .. } in problems {
            if kind.is_about_cluster() && status.leader != probe.id && has_leader_responded {
                continue;
            }
            // Devices choose some names, which must not control the terminal.
            let text = format!("{}: {message}", probe.id).replace(char::is_control, " ");
            // Other kinds can be intended, or are normal while the hosts are started one after another.
            if kind.health() == Health::Failing || kind == ProblemKind::Conflict {
                findings.push(Finding::problem(text, remedy));
            } else {
                findings.push(Finding::warning(text, remedy));
            }
        }
    }
    findings
}

async fn problems_of(target: &Target, probe: &Probe) -> Option<Vec<Problem>> {
    probe.status()?;
    let client = target.client_for(probe.address.as_deref()?).ok()?;
    client.problems(PROBE_TIMEOUT).await.ok()
}
