//! Who answers, as whom, with which version and configuration; who does not, and what that may mean.

use std::collections::BTreeMap;

use overlay_core::NodeId;
use overlay_core::api::status::{MemberStatus, NodeStatus};
use overlay_core::plural::{agree, plural};

use super::clocks::shown;
use super::finding::Finding;
use super::probe::{ClockOffset, Probe, ProbeAnswer, elsewhere};
use crate::cli::output::table::grouped;
use crate::cli::target::Target;
use crate::config::fingerprint::is_of_program;
use crate::node::fingerprint;

/// Who answers, as whom, and with which configuration and version; then, host by host, who does not.
pub fn nodes(target: &Target, probes: &[Probe], flag: &str) -> Vec<Finding> {
    let moved = |probe: &Probe| elsewhere(probes, probe).map(|there| moved(probe, there));
    let mut findings: Vec<Finding> =
        probes.iter().filter_map(|probe| moved(probe).or_else(|| node(target, probe))).collect();
    // What is free or taken on this host stands under ports.
    let mut absent: BTreeMap<(&str, Option<&str>), Vec<&Probe>> = BTreeMap::new();
    for probe in probes.iter().filter(|probe| !probe.local && elsewhere(probes, probe).is_none()) {
        match &probe.seen {
            ProbeAnswer::Refused => absent.entry((&probe.host, None)).or_default().push(probe),
            ProbeAnswer::Silent(why) => absent.entry((&probe.host, Some(why))).or_default().push(probe),
            _ => {}
        }
    }
    for ((host, why), those) in absent {
        let ids = overlay_core::ids::names(those.iter().map(|probe| &probe.id), " ");
        let ports = those.iter().filter_map(|probe| probe.address.as_deref()?.rsplit(':').next());
        let ports = ports.collect::<Vec<_>>().join(" ");
        findings.push(match why {
            None => {
                let verb = agree(those.len(), "does", "do");
                let text = format!("{ids} {verb} not run: {host} is there, and nothing listens at TCP {ports}");
                Finding::warning(text, format!("type it on {host}: overlay{flag} up"))
            }
            Some(why) => {
                let heard = those.iter().filter(|probe| is_heard(probes, &probe.id)).map(|probe| &probe.id);
                let heard = match overlay_core::ids::names(heard, " ") {
                    none if none.is_empty() => none,
                    heard => format!("; yet nodes that answer hear {heard}"),
                };
                let text = format!("{ids} on {host}: {why}{heard}");
                Finding::problem(text, format!("is {host} up, and TCP {ports} open from here? try: ping {host}"))
            }
        });
    }
    findings
}

/// Nodes that joined later and are not heard: no file has them, so only others can say so.
pub fn joined(target: &Target, probes: &[Probe], flag: &str) -> Vec<Finding> {
    let Some(status) = probes.iter().filter_map(Probe::status).next() else { return Vec::new() };
    let joined = status.members.iter().filter(|member| target.config.process(&member.process_id).is_none());
    let silent = joined.filter(|member| !hears(status, &member.process_id));
    let finding = |member: &MemberStatus| {
        let id = &member.process_id;
        let hint = format!("start it again as it was started, or have the others forget it: overlay{flag} leave {id}");
        Finding::warning(format!("{id}, which joined later, is {} at {}", member.state, member.address), hint)
    };
    silent.map(finding).collect()
}

/// A node that runs, and not where this configuration has it.
fn moved(probe: &Probe, there: &str) -> Finding {
    let id = &probe.id;
    let here = probe.address.as_deref().map_or("nowhere".to_owned(), |address| format!("at {address}"));
    let text = format!("{id} runs at {there}, and this configuration looks for it {here}");
    Finding::problem(text, format!("give every host the same host and port of processes.{id}, then restart {id}"))
}

fn is_heard(probes: &[Probe], id: &NodeId) -> bool {
    probes.iter().filter_map(Probe::status).any(|status| hears(status, id))
}

/// A node that answers, or cannot be asked.
fn node(target: &Target, probe: &Probe) -> Option<Finding> {
    let (id, host) = (&probe.id, &probe.host);
    let address = probe.address.as_deref().unwrap_or_default();
    match &probe.seen {
        ProbeAnswer::Answers { status, .. } if status.process_id != *id => {
            let text = format!("{id}: at {address} it is {} that answers", status.process_id);
            Some(Finding::problem(text, "give every host the same configuration file, then restart its nodes"))
        }
        ProbeAnswer::Answers { status, clock } => {
            let place = if probe.local { "here".to_owned() } else { format!("on {host}") };
            Some(answers(target, probe, status, clock, &place))
        }
        ProbeAnswer::Nowhere if !probe.local => {
            let hint = format!("give processes.{id} a port in the configuration: port 0 is found by its own host only");
            Some(Finding::problem(format!("{id} on {host} has port 0"), hint))
        }
        ProbeAnswer::Strange(why) if !probe.local => {
            let hint = format!("what listens there? look on {host}, or change processes.{id}.port");
            Some(Finding::problem(format!("{id}: what answers at {address} is no node: {why}"), hint))
        }
        _ => None,
    }
}

/// Whether a node hears another one, directly or through others.
pub fn hears(status: &NodeStatus, id: &NodeId) -> bool {
    let is_heard = |state: &str| !matches!(state, "dead" | "unreachable");
    status.members.iter().any(|member| member.process_id == *id && is_heard(&member.state))
}

fn answers(target: &Target, probe: &Probe, status: &NodeStatus, clock: &ClockOffset, place: &str) -> Finding {
    let id = &probe.id;
    let ours = fingerprint(&target.config);
    let keys = ours.keys();
    let all = keys.keys().chain(status.fingerprint_keys.keys());
    let mut differs: Vec<&str> =
        all.filter(|key| keys.get(*key) != status.fingerprint_keys.get(*key)).map(String::as_str).collect();
    differs.sort_unstable();
    differs.dedup();
    if !differs.is_empty() {
        let is_program = differs.iter().any(|key| is_of_program(key));
        let hint = match is_program {
            true => "install the same version of overlay on every host".to_owned(),
            false => format!("end {id}, give every host the same file, start it again: these keys must agree"),
        };
        let text =
            format!("{id} {place} has another configuration (version {}): {}", status.version, differs.join(", "));
        return Finding::problem(text, hint);
    }
    if status.state == "waiting" || !status.waiting_for.is_empty() {
        let text = format!("{id} {place} is {}, for {}", status.state, status.waiting_for);
        return Finding::warning(text, format!("start what it waits for; see `overlay logs {id}`"));
    }
    let mine = env!("CARGO_PKG_VERSION");
    if status.version != mine {
        let text = format!("{id} {place} has version {}, this program {mine}", status.version);
        return Finding::warning(text, "install the same version of overlay on every host");
    }
    let source = match status.data_source.as_str() {
        "" => "no data of its own".to_owned(),
        source => format!("{} from {source}", plural(grouped(status.rows), "row")),
    };
    Finding::ok(format!(
        "{id} {place} is {}: {source}; answers in {}; version {mine}, same configuration",
        status.state,
        shown(clock.round_trip)
    ))
}
