//! Checks that links are up in both directions. One can fail alone, for example because one host's configuration has
//! the address of another node.

use overlay_config::Config;
use overlay_core::NodeId;

use super::finding::Finding;
use super::probe::{Probe, is_gone, status_of};

/// Returns a finding for each broken link, and summaries of the working and unchecked links.
pub fn check_links(config: &Config, probes: &[Probe]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut working_links = Vec::new();
    let mut unchecked_links = Vec::new();
    for link in config.links().links() {
        let (a, b) = link.ends();
        match (reaches(probes, a, b), reaches(probes, b, a)) {
            (Some(true), Some(true)) => working_links.push(format!("{a}–{b}")),
            (Some(true), Some(false)) => findings.push(one_way_finding(config, probes, a, b)),
            (Some(false), Some(true)) => findings.push(one_way_finding(config, probes, b, a)),
            (Some(false), Some(false)) => {
                let text = format!("{a} and {b} are both running, but neither can reach the other");
                findings.push(Finding::problem(
                    text,
                    format!("see `overlay inspect logs {a}` and `overlay inspect logs {b}`"),
                ));
            }
            _ => unchecked_links.push(format!("{a}–{b}")),
        }
    }
    if !working_links.is_empty() {
        findings.insert(0, Finding::ok(format!("up in both directions: {}", working_links.join(" "))));
    }
    if !unchecked_links.is_empty() && unchecked_links.len() < config.links().links().count() {
        // A stopped node has a finding of its own.
        findings
            .push(Finding::ok(format!("not checked, because one end is not running: {}", unchecked_links.join(" "))));
    }
    findings
}

fn one_way_finding(config: &Config, probes: &[Probe], from: &NodeId, to: &NodeId) -> Finding {
    // Each end uses its own configuration file, and the two may disagree.
    let dialled =
        status_of(probes, to).and_then(|status| status.members.iter().find(|member| member.process_id == *from));
    if let Some(dial_target) =
        dialled.filter(|member| !member.announced_address.is_empty() && member.announced_address != member.address)
    {
        let configured = &dial_target.address;
        let actual = &dial_target.announced_address;
        let text = format!("one-way link: {to} dials {from} at {configured}, but its address is {actual}");
        let hint = format!("copy the same configuration file to the host of {to}, then restart {to}");
        return Finding::problem(text, hint);
    }
    let text = format!("one-way link: {from} reaches {to}, but {to} cannot reach {from}");
    let endpoint = config.process(from).map(|process| format!("TCP port {} on {}", process.port, process.host));
    let endpoint = endpoint.unwrap_or_default();
    let hint = format!("allow connections from {to} to {endpoint}; for the error, see `overlay inspect logs {to}`");
    Finding::problem(text, hint)
}

/// Returns whether `from` has a link to `to`, according to its own status or else its last announcement. Returns `None`
/// if `from` is down.
fn reaches(probes: &[Probe], from: &NodeId, to: &NodeId) -> Option<bool> {
    if let Some(own) = status_of(probes, from) {
        return Some(own.links.contains(to));
    }
    // Other nodes keep a stopped node's last announcement for a few seconds, so it may be stale.
    if is_gone(probes, from) {
        return None;
    }
    let witnesses = probes.iter().filter_map(Probe::status).filter(|status| status.can_reach(from));
    let announced = witnesses.flat_map(|status| &status.members).find(|member| member.process_id == *from);
    announced.map(|member| member.links.contains(to))
}

#[cfg(test)]
mod tests {
    use super::super::probe::ProbeOutcome;
    use super::super::probe::tests::{probe, probe_of_a};
    use super::*;

    #[test]
    fn announcement_of_a_stopped_node_is_no_evidence_of_a_link() {
        let e_reaches_a = |outcome| reaches(&[probe_of_a(), probe("E", outcome)], &"E".into(), &"A".into());
        assert_eq!(e_reaches_a(ProbeOutcome::ConnectionRefused), None);
        assert_eq!(e_reaches_a(ProbeOutcome::Unreachable("a firewall".to_owned())), Some(true));
    }
}
