//! What a node says of itself, in our words and back.

use super::convert_answer::{left_out_from_wire, left_out_to_wire};
use super::convert_peer::{names, nodes};
use super::status::malformed;
use super::wire;
use crate::api::failure::Failure;
use crate::api::metrics::{FlowMetrics, Metrics, PeerMetrics, flow_metrics, node_metrics, peer_metrics};
use crate::api::status::{MemberStatus, NodeStatus, PartitionStatus};
use crate::routing::{NodeId, Role, Team};

pub(super) fn role(name: &str) -> Result<Role, Failure> {
    [Role::Leader, Role::TeamLeader, Role::Worker]
        .into_iter()
        .find(|role| role.to_string() == name)
        .ok_or_else(|| malformed(format!("{name:?} is no role")))
}

pub(super) fn node_status_to_wire(status: NodeStatus) -> wire::NodeStatus {
    wire::NodeStatus {
        process_id: status.process_id.to_string(),
        role: status.role.to_string(),
        team: status.team.to_string(),
        state: status.state,
        waiting_for: status.waiting_for,
        rows: status.rows,
        pid: status.pid,
        incarnation: status.incarnation,
        fingerprint: status.fingerprint,
        members: status
            .members
            .into_iter()
            .map(|member| wire::MemberStatus {
                process_id: member.process_id.to_string(),
                role: member.role.to_string(),
                team: member.team.to_string(),
                address: member.address,
                announced_address: member.announced_address,
                state: member.state,
                rows: member.rows,
                partitions: member.partitions,
                links: names(&member.links),
                socket_links: names(&member.socket_links),
                neighbors: names(&member.neighbors),
                liveness: member.liveness,
                liveness_reason: member.liveness_reason,
                liveness_ms: member.liveness_ms,
                incarnation: member.incarnation,
                announcements: member.announcements,
                cores: member.cores,
                disk_bytes_free: member.disk_bytes_free,
            })
            .collect(),
        partitions: status
            .partitions
            .into_iter()
            .map(|partition| wire::PartitionStatus {
                table: partition.table,
                date: partition.date,
                partition: partition.partition,
                team: partition.team.to_string(),
                rows: partition.rows,
                csv_bytes: partition.csv_bytes,
                holders: names(&partition.holders),
                last_holders: names(&partition.last_holders),
                on_disk: names(&partition.on_disk),
                quarantined: names(&partition.quarantined),
                placed: names(&partition.placed),
            })
            .collect(),
        links: names(&status.links),
        leader: status.leader.to_string(),
        unheard: names(&status.unheard),
        left_out: status.left_out.into_iter().map(left_out_to_wire).collect(),
        version: status.version,
        fingerprint_keys: status.fingerprint_keys.into_iter().collect(),
        unix_us: status.unix_us,
        data_source: status.data_source,
        disk: status.disk,
    }
}

pub(super) fn node_status_from_wire(status: wire::NodeStatus) -> Result<NodeStatus, Failure> {
    let members = status
        .members
        .into_iter()
        .map(|member| {
            Ok(MemberStatus {
                process_id: NodeId::from(member.process_id.as_str()),
                role: role(&member.role)?,
                team: Team::from(member.team.as_str()),
                address: member.address,
                announced_address: member.announced_address,
                state: member.state,
                rows: member.rows,
                partitions: member.partitions,
                links: nodes(member.links),
                socket_links: nodes(member.socket_links),
                neighbors: nodes(member.neighbors),
                liveness: member.liveness,
                liveness_reason: member.liveness_reason,
                liveness_ms: member.liveness_ms,
                incarnation: member.incarnation,
                announcements: member.announcements,
                cores: member.cores,
                disk_bytes_free: member.disk_bytes_free,
            })
        })
        .collect::<Result<_, Failure>>()?;
    Ok(NodeStatus {
        process_id: NodeId::from(status.process_id.as_str()),
        role: role(&status.role)?,
        team: Team::from(status.team.as_str()),
        state: status.state,
        waiting_for: status.waiting_for,
        rows: status.rows,
        pid: status.pid,
        incarnation: status.incarnation,
        fingerprint: status.fingerprint,
        version: status.version,
        fingerprint_keys: status.fingerprint_keys.into_iter().collect(),
        unix_us: status.unix_us,
        data_source: status.data_source,
        disk: status.disk,
        links: nodes(status.links),
        leader: NodeId::from(status.leader.as_str()),
        unheard: nodes(status.unheard),
        left_out: status.left_out.into_iter().map(left_out_from_wire).collect::<Result<_, _>>()?,
        members,
        partitions: status
            .partitions
            .into_iter()
            .map(|partition| PartitionStatus {
                table: partition.table,
                date: partition.date,
                partition: partition.partition,
                team: Team::from(partition.team.as_str()),
                rows: partition.rows,
                csv_bytes: partition.csv_bytes,
                holders: nodes(partition.holders),
                last_holders: nodes(partition.last_holders),
                on_disk: nodes(partition.on_disk),
                quarantined: nodes(partition.quarantined),
                placed: nodes(partition.placed),
            })
            .collect(),
    })
}

/// One struct into the other, field by field: their names are the same, and the compiler misses none.
macro_rules! converted {
    ({ $from:ident => $($to:ident)::+ { $($more:tt)* } }
     $(#[$help:meta] $field:ident: $type:ty = $kind:ident $unit:ident;)*) => {
        $($to)::+ { $($field: $from.$field,)* $($more)* }
    };
}

fn flow_to_wire(flow: FlowMetrics) -> wire::FlowMetrics {
    flow_metrics!(converted { flow => wire::FlowMetrics {} })
}

fn flow_from_wire(flow: wire::FlowMetrics) -> FlowMetrics {
    flow_metrics!(converted { flow => FlowMetrics {} })
}

fn peer_to_wire(peer: PeerMetrics) -> wire::PeerMetrics {
    peer_metrics!(converted { peer => wire::PeerMetrics {} })
}

fn peer_from_wire(peer: wire::PeerMetrics) -> PeerMetrics {
    peer_metrics!(converted { peer => PeerMetrics {} })
}

pub(super) fn metrics_to_wire(metrics: Metrics) -> wire::MetricsReply {
    node_metrics!(converted {
        metrics => wire::MetricsReply {
            flows: metrics.flows.into_iter().map(flow_to_wire).collect(),
            peers: metrics.peers.into_iter().map(peer_to_wire).collect(),
        }
    })
}

pub(super) fn metrics_from_wire(metrics: wire::MetricsReply) -> Metrics {
    node_metrics!(converted {
        metrics => Metrics {
            flows: metrics.flows.into_iter().map(flow_from_wire).collect(),
            peers: metrics.peers.into_iter().map(peer_from_wire).collect(),
        }
    })
}
