//! Requests the status of every configured node and measures its clock offset.

use std::io;
use std::time::{Duration, Instant};

use overlay_config::Config;
use overlay_core::NodeId;
use overlay_core::api::status::NodeStatus;
use overlay_host::os;
use overlay_output::table::NODES_LISTED_MAX;
use overlay_runtime::state_dir;
use overlay_transport::connector::dial;
use overlay_transport::grpc_status::micros;

use crate::cli::target::Target;

/// Timeout for probing one node.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of clock samples per node. The sample with the shortest round trip is the most accurate.
const CLOCK_SAMPLES: usize = 4;
/// Delay before a second round of probes, which lets the links of newly started nodes come up.
const SETTLE_DELAY: Duration = Duration::from_millis(1500);

/// The result of probing one configured node from this host.
#[derive(Debug, Clone)]
pub struct Probe {
    pub id: NodeId,
    pub host: String,
    /// For port 0, the last address that the node published on this host, if any.
    pub address: Option<String>,
    /// Whether the node's address belongs to this host.
    pub is_local: bool,
    pub outcome: ProbeOutcome,
}

/// The outcome of a probe.
#[derive(Debug, Clone)]
pub enum ProbeOutcome {
    Responded {
        status: Box<NodeStatus>,
        clock: ClockOffset,
    },
    /// The host is reachable, but nothing listens on the port.
    ConnectionRefused,
    /// The probe timed out, or the host is unreachable.
    Unreachable(String),
    /// The port is open, but the program behind it is not an Overlay node.
    NotANode(String),
    /// The node is configured with port 0 and is not running on this host.
    NoAddress,
}

/// The offset of another host's clock from the local clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockOffset {
    pub round_trip: Duration,
    /// Microseconds by which the remote clock is ahead, accurate to half the round trip. `None` if the node did not
    /// report its time.
    pub ahead_us: Option<i64>,
}

impl Probe {
    /// Returns whether the node is certainly not running, as opposed to merely unreachable.
    fn is_stopped(&self) -> bool {
        matches!(self.outcome, ProbeOutcome::ConnectionRefused)
            || (self.is_local && matches!(self.outcome, ProbeOutcome::NoAddress))
    }

    /// Returns the node's status, if the expected node responded.
    pub fn status(&self) -> Option<&NodeStatus> {
        match &self.outcome {
            ProbeOutcome::Responded { status, .. } if status.process_id == self.id => Some(status),
            _ => None,
        }
    }
}

/// Returns the status of node `id`, if it responded.
pub fn status_of<'a>(probes: &'a [Probe], id: &NodeId) -> Option<&'a NodeStatus> {
    probes.iter().find(|probe| probe.id == *id).and_then(Probe::status)
}

/// Returns the status of the current Leader. Prefers the `configured` Leader if several nodes claim to lead, as in a
/// network split, or if none does.
pub fn leader_status<'a>(probes: &'a [Probe], configured: &NodeId) -> Option<&'a NodeStatus> {
    let configured = status_of(probes, configured);
    let mut statuses = configured.into_iter().chain(probes.iter().filter_map(Probe::status));
    statuses.find(|status| status.leader == status.process_id).or(configured)
}

/// Returns the address that an unresponsive node has announced to other nodes, if it differs from the probed address.
pub fn conflicting_address<'a>(probes: &'a [Probe], probe: &Probe) -> Option<&'a str> {
    let members = probes.iter().filter_map(Probe::status).flat_map(|status| &status.members);
    let announced = members.filter(|member| member.process_id == probe.id && !member.announced_address.is_empty());
    let mut addresses = announced.map(|member| member.announced_address.as_str());
    addresses.find(|address| probe.status().is_none() && Some(*address) != probe.address.as_deref())
}

/// Returns whether node `id` is certainly not running, at its configured address or any other.
pub fn is_gone(probes: &[Probe], id: &NodeId) -> bool {
    probes.iter().any(|probe| probe.id == *id && probe.is_stopped() && conflicting_address(probes, probe).is_none())
}

/// Probes all nodes concurrently. Repeats once if links between running nodes are missing, since they may be about to
/// come up.
pub async fn probe_all(target: &Target, local_ids: &[NodeId]) -> Vec<Probe> {
    // The first node of a cluster may have been removed from it.
    let members =
        crate::cli::local_state::members(&target.config).extend_topology(&target.config.topology(), 0).members;
    let ids = || target.config.processes.keys().filter(|id| members.contains_key(*id));
    let probe_round = async || futures::future::join_all(ids().map(|id| probe_node(target, id, local_ids))).await;
    let probes = probe_round().await;
    if has_all_links(&target.config, &probes) {
        return probes;
    }
    tokio::time::sleep(SETTLE_DELAY).await;
    probe_round().await
}

fn has_all_links(config: &Config, probes: &[Probe]) -> bool {
    config.links().links().all(|link| {
        let (a, b) = link.ends();
        match (status_of(probes, a), status_of(probes, b)) {
            (Some(status_a), Some(status_b)) => status_a.links.contains(b) && status_b.links.contains(a),
            _ => true,
        }
    })
}

async fn probe_node(target: &Target, id: &NodeId, local_ids: &[NodeId]) -> Probe {
    let process = target.config.process(id);
    let host = process.map(|process| process.host.clone()).unwrap_or_default();
    // A node that was killed leaves its address behind, and any program may have been given that port since.
    let is_stale = process.is_some_and(|process| process.port == 0) && !state_dir::is_locked(&target.config, id);
    let address = target.address(id).ok();
    let outcome = match &address {
        Some(address) if !is_stale => {
            let reason = format!("no response within {} s", PROBE_TIMEOUT.as_secs());
            let outcome = tokio::time::timeout(PROBE_TIMEOUT, probe_address(target, address)).await;
            outcome.unwrap_or(ProbeOutcome::Unreachable(reason))
        }
        _ => ProbeOutcome::NoAddress,
    };
    Probe { id: id.clone(), host, address, is_local: local_ids.contains(id), outcome }
}

async fn probe_address(target: &Target, address: &str) -> ProbeOutcome {
    let outcome = request_status(target, address).await;
    if matches!(outcome, ProbeOutcome::Responded { .. }) {
        return outcome;
    }
    // The error of a plain connection is more specific than the gRPC status.
    match dial(address).await {
        Ok(_) => outcome,
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => ProbeOutcome::ConnectionRefused,
        Err(error) => ProbeOutcome::Unreachable(error.to_string()),
    }
}

async fn request_status(target: &Target, address: &str) -> ProbeOutcome {
    let client = match target.client_for(address) {
        Ok(client) => client,
        Err(error) => return ProbeOutcome::Unreachable(error.to_single_line()),
    };
    let mut best_sample: Option<(NodeStatus, ClockOffset)> = None;
    // In a large cluster, repeated requests to all nodes could exceed the timeout.
    let samples = if target.config.processes.len() > NODES_LISTED_MAX { 1 } else { CLOCK_SAMPLES };
    for _ in 0..samples {
        let sent_at_us = micros(os::unix_time());
        let start = Instant::now();
        let status = match client.status(PROBE_TIMEOUT).await {
            Ok(status) => status,
            Err(_) if best_sample.is_some() => break,
            Err(failure) => return ProbeOutcome::NotANode(failure.message),
        };
        let clock = clock_offset(sent_at_us, start.elapsed(), status.unix_us);
        if best_sample.as_ref().is_none_or(|(_, best)| clock.round_trip < best.round_trip) {
            best_sample = Some((status, clock));
        }
    }
    match best_sample {
        Some((status, clock)) => ProbeOutcome::Responded { status: Box::new(status), clock },
        None => ProbeOutcome::NotANode("it sent no response".to_owned()),
    }
}

/// Estimates the clock offset, assuming that the remote clock was read half a round trip after the request was sent.
fn clock_offset(sent_at_us: u64, round_trip: Duration, remote_us: u64) -> ClockOffset {
    let half_round_trip_us = micros(round_trip / 2);
    let local_us = i128::from(sent_at_us) + i128::from(half_round_trip_us);
    let ahead = i64::try_from(i128::from(remote_us) - local_us).ok();
    ClockOffset { round_trip, ahead_us: ahead.filter(|_| remote_us != 0) }
}

#[cfg(test)]
pub(super) mod tests {
    use overlay_core::Role;
    use overlay_core::api::status::MemberStatus;

    use super::*;

    /// Returns the probe of node A, which has lost its link to E but still has E's last announcement.
    pub fn probe_of_a() -> Probe {
        let e = MemberStatus {
            process_id: "E".into(),
            role: Role::Worker,
            team: "pink".into(),
            address: String::new(),
            announced_address: String::new(),
            state: "ready".to_owned(),
            rows: 0,
            partitions: 0,
            links: vec!["A".into()],
            socket_links: Vec::new(),
            neighbors: Vec::new(),
            liveness: "alive".to_owned(),
            liveness_reason: String::new(),
            liveness_ms: 0,
            incarnation: 1,
            announcements: 1,
            cores: 1,
            disk_bytes_free: 0,
            is_disk_full: false,
            is_voter: true,
        };
        let status = NodeStatus {
            cluster_id: String::new(),
            process_id: "A".into(),
            role: Role::Leader,
            team: "green".into(),
            state: "ready".to_owned(),
            waiting_for: String::new(),
            is_configuration_rejected: false,
            rows: 0,
            table_rows: Default::default(),
            pid: 1,
            incarnation: 1,
            fingerprint: String::new(),
            version: String::new(),
            fingerprint_keys: Default::default(),
            unix_us: 0,
            data_source: String::new(),
            disk: String::new(),
            storage_warnings: Vec::new(),
            links: Vec::new(),
            leader: "A".into(),
            no_majority: None,
            unannounced_nodes: Vec::new(),
            members: vec![e],
            partitions: Vec::new(),
            unassigned_days: Vec::new(),
        };
        let clock = ClockOffset { round_trip: Duration::ZERO, ahead_us: None };
        probe("A", ProbeOutcome::Responded { status: Box::new(status), clock })
    }

    /// Returns the status of the Leader N1 of `count` healthy nodes on as many hosts. The first seven vote.
    pub fn status_of_many(count: usize) -> NodeStatus {
        let status = probe_of_a().status().unwrap().clone();
        let member = |number: usize| MemberStatus {
            process_id: format!("N{number}").as_str().into(),
            address: format!("10.0.0.{number}:60051"),
            is_voter: number <= 7,
            ..status.members[0].clone()
        };
        let members = (1..=count).map(member).collect();
        NodeStatus { process_id: "N1".into(), leader: "N1".into(), members, ..status }
    }

    pub fn probe(id: &str, outcome: ProbeOutcome) -> Probe {
        Probe { id: id.into(), host: String::new(), address: None, is_local: false, outcome }
    }

    #[test]
    fn uses_the_status_of_the_successor_after_a_failover() {
        let node = |id: &str, leader: &str| {
            let mut outcome = probe_of_a().outcome;
            if let ProbeOutcome::Responded { status, .. } = &mut outcome {
                (status.process_id, status.leader) = (id.into(), leader.into());
            }
            probe(id, outcome)
        };
        let leader = |probes: &[Probe]| leader_status(probes, &"B".into()).map(|status| status.process_id.clone());
        let stopped = || probe("B", ProbeOutcome::ConnectionRefused);
        assert_eq!(leader(&[node("A", "C"), stopped(), node("C", "C")]), Some("C".into()));
        assert_eq!(leader(&[node("A", "B"), stopped()]), None);
        // In a split, each side has a Leader.
        assert_eq!(leader(&[node("A", "A"), node("B", "B")]), Some("B".into()));
    }

    #[test]
    fn offset_is_relative_to_midpoint_of_round_trip() {
        let round_trip = Duration::from_millis(10);
        for (remote_us, ahead) in
            [(1_005_000, Some(0)), (1_605_000, Some(600_000)), (5_000, Some(-1_000_000)), (0, None)]
        {
            assert_eq!(clock_offset(1_000_000, round_trip, remote_us).ahead_us, ahead);
        }
    }
}
