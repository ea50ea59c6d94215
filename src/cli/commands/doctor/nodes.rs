//! Checks the identity, version and configuration of the nodes that respond, and diagnoses those that do not.

use std::collections::BTreeMap;

use overlay_config::Config;
use overlay_config::fingerprint::is_program_key;
use overlay_core::NodeId;
use overlay_core::api::status::{MemberStatus, NodeStatus};
use overlay_core::plural::{agree, plural};
use overlay_node::fingerprint;
use overlay_output::table::{NODES_LISTED_MAX, format_count};

use super::clocks::format_millis;
use super::finding::Finding;
use super::probe::{ClockOffset, Probe, ProbeOutcome, conflicting_address, leader_status};
use crate::cli::commands::status::{is_large, summarize_members};
use crate::cli::target::Target;

/// Summarizes the members of a large cluster. Returns `None` for a small one.
pub fn summarize(config: &Config, probes: &[Probe]) -> Option<String> {
    let count = config.processes.len();
    match leader_status(probes, &config.leader().id).or_else(|| probes.iter().find_map(Probe::status)) {
        Some(status) => is_large(status).then(|| summarize_members(status)),
        None => (count > NODES_LISTED_MAX).then(|| format!("none of the {count} nodes responds\n")),
    }
}

/// Returns a finding for each responding node, followed by findings for the unreachable nodes, grouped by host.
pub fn check_configured_nodes(target: &Target, probes: &[Probe], config_flag: &str) -> Vec<Finding> {
    let check_address =
        |probe: &Probe| conflicting_address(probes, probe).map(|actual| address_mismatch(probe, actual));
    let mut findings: Vec<Finding> =
        probes.iter().filter_map(|probe| check_address(probe).or_else(|| check_node(target, probe))).collect();
    // Local nodes that do not respond are reported in the `ports` section.
    let mut unresponsive_by_host: BTreeMap<(&str, Option<&str>), Vec<&Probe>> = BTreeMap::new();
    for probe in probes.iter().filter(|probe| !probe.is_local && conflicting_address(probes, probe).is_none()) {
        match &probe.outcome {
            ProbeOutcome::ConnectionRefused => unresponsive_by_host.entry((&probe.host, None)).or_default().push(probe),
            ProbeOutcome::Unreachable(reason) => {
                unresponsive_by_host.entry((&probe.host, Some(reason))).or_default().push(probe)
            }
            _ => {}
        }
    }
    for ((host, reason), group) in unresponsive_by_host {
        let ids = overlay_core::ids::join_ids(group.iter().map(|probe| &probe.id), " ");
        let ports = group.iter().filter_map(|probe| probe.address.as_deref()?.rsplit(':').next());
        let ports = ports.collect::<Vec<_>>().join(" ");
        findings.push(match reason {
            None => {
                let verb = agree(group.len(), "is", "are");
                let message =
                    format!("{ids} {verb} not running: {host} is reachable, but nothing listens on TCP {ports}");
                Finding::warning(message, format!("on {host}, run `overlay{config_flag} up`"))
            }
            Some(reason) => {
                let reachable =
                    group.iter().filter(|probe| is_reachable_from_any(probes, &probe.id)).map(|probe| &probe.id);
                let suffix = match overlay_core::ids::join_ids(reachable, " ") {
                    empty if empty.is_empty() => empty,
                    names => format!("; other nodes can still reach {names}"),
                };
                let message = format!("{ids} on {host}: {reason}{suffix}");
                let hint =
                    format!("check that {host} is up (`ping {host}`) and that TCP {ports} is open from this host");
                Finding::problem(message, hint)
            }
        });
    }
    findings
}

/// Warns about unreachable nodes that joined at run time. They are not in the configuration file, so their state comes
/// from another node's status.
pub fn check_joined_nodes(target: &Target, probes: &[Probe], config_flag: &str) -> Vec<Finding> {
    let Some(status) = probes.iter().filter_map(Probe::status).next() else { return Vec::new() };
    let joined_members = status.members.iter().filter(|member| target.config.process(&member.process_id).is_none());
    let unreachable = joined_members.filter(|member| !status.can_reach(&member.process_id));
    let finding = |member: &MemberStatus| {
        let id = &member.process_id;
        // The report of a large cluster shortens a series of findings with the same hint.
        let name = if is_large(status) { "ID" } else { id.as_str() };
        let hint = format!(
            "restart it with its original command, or remove it with `overlay{config_flag} cluster leave {name}`"
        );
        Finding::warning(format!("{id} (joined at run time) is {} at {}", member.state, member.address), hint)
    };
    unreachable.map(finding).collect()
}

/// Reports a node that runs at a different address than the configured one.
fn address_mismatch(probe: &Probe, actual: &str) -> Finding {
    let id = &probe.id;
    let configured = probe.address.as_deref().map_or("on another host".to_owned(), |address| format!("at {address}"));
    let message = format!("{id} is running at {actual}, but this configuration expects it {configured}");
    Finding::problem(message, format!("use the same host and port for processes.{id} on every host, then restart {id}"))
}

fn is_reachable_from_any(probes: &[Probe], id: &NodeId) -> bool {
    probes.iter().filter_map(Probe::status).any(|status| status.can_reach(id))
}

/// Checks a node that responded or has no usable address. Returns `None` for cases that are reported elsewhere.
fn check_node(target: &Target, probe: &Probe) -> Option<Finding> {
    let id = &probe.id;
    let host = &probe.host;
    let address = probe.address.as_deref().unwrap_or_default();
    match &probe.outcome {
        ProbeOutcome::Responded { status, .. } if status.process_id != *id => {
            let message = format!("{id}: the node at {address} identifies itself as {}", status.process_id);
            Some(Finding::problem(message, "use the same configuration file on every host, then restart the nodes"))
        }
        ProbeOutcome::Responded { status, clock } => {
            let location = if probe.is_local { "on this host".to_owned() } else { format!("on {host}") };
            Some(check_status(target, probe, status, clock, &location))
        }
        ProbeOutcome::NoAddress if !probe.is_local => {
            let hint =
                format!("set a fixed port for processes.{id}: a node with port 0 can only be found from its own host");
            Some(Finding::problem(format!("{id} on {host} has port 0"), hint))
        }
        ProbeOutcome::NotANode(reason) if !probe.is_local => {
            let hint = format!("check which program listens on that port of {host}, or change processes.{id}.port");
            Some(Finding::problem(format!("{id}: the program at {address} is not an Overlay node: {reason}"), hint))
        }
        _ => None,
    }
}

fn check_status(target: &Target, probe: &Probe, status: &NodeStatus, clock: &ClockOffset, location: &str) -> Finding {
    let id = &probe.id;
    let local_fingerprint = fingerprint(&target.config);
    let local_keys = local_fingerprint.keys();
    let all_keys = local_keys.keys().chain(status.fingerprint_keys.keys());
    let mut differing_keys: Vec<&str> =
        all_keys.filter(|key| local_keys.get(*key) != status.fingerprint_keys.get(*key)).map(String::as_str).collect();
    differing_keys.sort_unstable();
    differing_keys.dedup();
    if !differing_keys.is_empty() {
        let is_version_mismatch = differing_keys.iter().any(|key| is_program_key(key));
        let hint = match is_version_mismatch {
            true => "install the same version of overlay on every host".to_owned(),
            false => format!(
                "these keys must match on every host; copy the same configuration file to each, then restart {id}"
            ),
        };
        let version = &status.version;
        let keys = differing_keys.join(", ");
        let text = format!("{id} {location} has a different configuration (version {version}): {keys}");
        return Finding::problem(text, hint);
    }
    if status.state == "waiting" || !status.waiting_for.is_empty() {
        let message = format!("{id} {location} is {} (blocked by: {})", status.state, status.waiting_for);
        return Finding::warning(
            message,
            format!("start the nodes that it is waiting for; see `overlay inspect logs {id}`"),
        );
    }
    let own_version = env!("CARGO_PKG_VERSION");
    if status.version != own_version {
        let message =
            format!("{id} {location} runs version {}, but this program is version {own_version}", status.version);
        return Finding::warning(message, "install the same version of overlay on every host");
    }
    let source = match status.data_source.as_str() {
        "" => "no local data".to_owned(),
        source => format!("{} from {source}", plural(format_count(status.rows), "row")),
    };
    Finding::ok(format!(
        "{id} {location} is {}: {source}; responds in {}; version {own_version}, same configuration",
        status.state,
        format_millis(clock.round_trip)
    ))
}
