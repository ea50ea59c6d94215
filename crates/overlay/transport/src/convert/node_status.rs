//! Wire representation of node status, metrics and log requests.

use overlay_core::api::failure::Failure;
use overlay_core::api::histogram::Histogram;
use overlay_core::api::metrics::{FlowMetrics, Metrics, OutcomeMetrics, PeerMetrics, TableMetrics};
use overlay_core::api::problem::{Problem, ProblemKind};
use overlay_core::api::status::{MemberStatus, NodeStatus, PartitionStatus};
use overlay_core::{flow_metrics, node_metrics, outcome_metrics, peer_metrics, table_metrics};

use super::{Wire, message, representation};
use crate::grpc_status::malformed;
use crate::services::LogRequest;
use crate::wire;

message! {
    NodeStatus as wire::NodeStatus {
        process_id, role, team, state, waiting_for, rows, pid, incarnation, fingerprint, version, fingerprint_keys,
        unix_us, data_source, disk, links, leader, no_majority, unannounced_nodes, members, partitions,
        unassigned_days, storage_warnings, is_configuration_rejected, table_rows, cluster_id,
    }
}

message! {
    MemberStatus as wire::MemberStatus {
        process_id, role, team, address, announced_address, state, rows, partitions, links, socket_links, neighbors,
        liveness, liveness_reason, liveness_ms, incarnation, announcements, cores, disk_bytes_free, is_disk_full,
        is_voter,
    }
}

message! {
    PartitionStatus as wire::PartitionStatus {
        table, date, partition, team, rows, csv_bytes, replica_nodes, last_replica_nodes,
        target_nodes: placed, on_disk, quarantined,
    }
}

message! { Problem as wire::Problem { kind, subject, message, remedy } }
representation!(ProblemKind as String, |kind| kind.name(), |name| {
    Ok(serde_json::from_value(name.into()).unwrap_or(ProblemKind::Other))
});

message! { LogRequest as wire::LogsRequest { node: process_id, lines, follow } }

/// Passes the fields of a table of metrics to `message!`.
macro_rules! metrics_message {
    ({ $name:ident as wire::$wire:ident $(, $more:ident)* }
     $(#[$help:meta] $field:ident: $type:ty = $kind:ident $unit:ident;)*) => {
        message! { $name as wire::$wire { $($field,)* $($more,)* } }
    };
}

flow_metrics!(metrics_message { FlowMetrics as wire::FlowMetrics });
peer_metrics!(metrics_message { PeerMetrics as wire::PeerMetrics });
table_metrics!(metrics_message { TableMetrics as wire::TableMetrics });
outcome_metrics!(metrics_message { OutcomeMetrics as wire::OutcomeMetrics });
node_metrics!(metrics_message {
    Metrics as wire::MetricsReply, flows, peers, tables, outcomes, query_duration, query_wait, problems
});

impl Wire<Option<wire::Histogram>> for Histogram {
    fn into_wire(self) -> Option<wire::Histogram> {
        Some(wire::Histogram { buckets: self.buckets.to_vec(), count: self.count, sum_us: self.sum_us })
    }

    fn from_wire(received: Option<wire::Histogram>) -> Result<Histogram, Failure> {
        // An older release sends no histograms.
        let Some(wire::Histogram { buckets, count, sum_us }) = received else { return Ok(Histogram::default()) };
        let buckets = buckets.try_into().map_err(|_| malformed("a histogram has the wrong number of buckets"))?;
        Ok(Histogram { buckets, count, sum_us })
    }
}
