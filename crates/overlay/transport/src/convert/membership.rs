//! Wire representation of link handshakes, announcements, placements, membership changes, partition IDs and partition
//! statistics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use overlay_cluster::routing::announcements::{
    Announcement, LeaderStrategies, Load, NodeState, Poll, SyncReport, incarnation_max,
};
use overlay_cluster::routing::inventory::{KnownPartition, TableId};
use overlay_cluster::routing::placement::Placement;
use overlay_cluster::routing::succession::Candidacy;
use overlay_cluster::routing::{LinkCost, ScanOrder};
use overlay_core::api::failure::Failure;
use overlay_core::lengths::to_u32;
use overlay_core::stats::{Bounds, ColumnStats, PartitionStats};
use overlay_core::table::COLUMNS_MAX;
use overlay_core::{Date, NodeId, PartitionId};

use super::bounds::{check_cores, check_partition_size};
use super::{Wire, list_to_wire, message, representation, required};
use crate::grpc_status::malformed;
use crate::services::{
    AnnounceResponse, AnnouncementBatch, ForceOutcome, Hello, HelloResponse, Identity, JoinAcceptance, KeyRotation,
    LeaveOutcome, LinkKind, Offer,
};
use crate::wire;
use crate::wire::column_stats::Kind;

message! { Hello as wire::HelloRequest { process_id, incarnation, nonce, fingerprint, kind, cluster } }
message! { Identity as wire::Identity { process_id, cluster, nonce, caller_host } }
message! {
    HelloResponse as wire::HelloReply {
        process_id, incarnation, newest_incarnation, nonce, is_over_unix_socket: over_unix_socket,
    }
    checked by check_newest_incarnation
}
message! {
    AnnouncementBatch as wire::AnnounceRequest {
        from, incarnation, announcements, bases, entries, proposal, members, offers, cluster,
    }
}
message! { Candidacy as wire::Candidacy { is_slow, is_undialable, tenure } }
message! { Offer as wire::Offer { origin, incarnation, sequence } }
message! { AnnounceResponse as wire::AnnounceReply { resend, nonce, load, digest, state_digest } }
message! { Load as wire::Load { active, queued, capacity, service_ms } checked by check_load }
message! {
    Placement as wire::Placement {
        leader, incarnation, version, replica_nodes: partitions, unplaceable_partitions, added, basis,
    }
}
message! { LeaderStrategies as wire::LeaderStrategies { forwarding, async_forwarding, chunking, fairness } }
message! { ScanOrder as wire::ScanOrder { path, partitions } }
message! { JoinAcceptance as wire::JoinReply { id, team, neighbors, shared_config, key } }
message! { LeaveOutcome as wire::LeaveReply { partitions, abandoned } }
message! { ForceOutcome as wire::ForceReply { remaining, excluded, last_change_ms, unavailable_rows } }
message! { KeyRotation as wire::RotateKeyReply { updated, unreachable } }

representation!(Announcement as wire::Announcement, |sent| announcement_to_wire(sent), |received| {
    announcement_from_wire(received)
});
representation!(KnownPartition as wire::KnownPartition, |known| known_partition_to_wire(&known), |known| {
    known_partition_from_wire(known)
});
representation!(PartitionId as wire::PartitionRef, |id| partition_ref(id), |partition| partition_id(partition));
required!(PartitionId as wire::PartitionRef, "a partition reference is missing");
representation!(
    BTreeMap<NodeId, u64> as BTreeMap<String, u64>,
    |map| map.into_iter().map(|(node, number)| (node.to_string(), number)).collect(),
    |map| Ok(map.into_iter().map(|(name, number)| (name.as_str().into(), number)).collect())
);
representation!(
    (PartitionId, Vec<NodeId>) as wire::PlacedPartition,
    |(id, replica_nodes)| wire::PlacedPartition { partition: id.into_wire(), replica_nodes: replica_nodes.into_wire() },
    |placed| match placed.replica_nodes.is_empty() {
        true => Err(malformed("a partition in the placement has no replica node")),
        false => Ok((Wire::from_wire(placed.partition)?, Wire::from_wire(placed.replica_nodes)?)),
    }
);
representation!(
    (NodeId, LinkCost) as wire::LinkCost,
    |(id, cost)| wire::LinkCost {
        neighbor: id.into_wire(),
        round_trip_ms: cost.round_trip_ms,
        ms_per_mb: cost.ms_per_mb
    },
    |link| Ok((
        Wire::from_wire(link.neighbor)?,
        LinkCost { round_trip_ms: link.round_trip_ms, ms_per_mb: link.ms_per_mb }
    ))
);

impl Wire<i32> for LinkKind {
    fn into_wire(self) -> i32 {
        match self {
            LinkKind::Configured => wire::LinkKind::Configured.into(),
            LinkKind::Adopted => wire::LinkKind::Adopted.into(),
            LinkKind::AdoptedBack => wire::LinkKind::AdoptedBack.into(),
        }
    }

    fn from_wire(code: i32) -> Result<LinkKind, Failure> {
        Ok(match wire::LinkKind::try_from(code).unwrap_or_default() {
            wire::LinkKind::Configured => LinkKind::Configured,
            wire::LinkKind::Adopted => LinkKind::Adopted,
            wire::LinkKind::AdoptedBack => LinkKind::AdoptedBack,
        })
    }
}

fn partition_ref(id: PartitionId) -> wire::PartitionRef {
    wire::PartitionRef { day: id.date.days(), digest: id.digest.to_be_bytes().to_vec() }
}

fn partition_id(partition: wire::PartitionRef) -> Result<PartitionId, Failure> {
    let date = Date::from_unix_seconds(i64::from(partition.day) * 86_400).ok_or_else(|| {
        malformed(format!("partition day number {} is outside the supported date range", partition.day))
    })?;
    let wrong_length =
        |digest: Vec<u8>| malformed(format!("a partition digest has {} bytes; expected 16", digest.len()));
    let digest: [u8; 16] = partition.digest.try_into().map_err(wrong_length)?;
    Ok(PartitionId { date, digest: u128::from_be_bytes(digest) })
}

/// Returns the wire code of `value`: its index in `table`.
pub fn wire_code<T: PartialEq>(table: &[T], value: &T) -> u32 {
    table.iter().position(|entry| entry == value).map_or(u32::MAX, to_u32)
}

const NODE_STATES: [NodeState; 4] = [NodeState::Waiting, NodeState::Loading, NodeState::Ready, NodeState::Draining];

/// Converts an announcement for sending. In the protobuf message, `known` is the partition list, `holds` lists the
/// loaded partitions and `stored_replicas` the stored replicas.
fn announcement_to_wire(announcement: Announcement) -> wire::Announcement {
    wire::Announcement {
        origin: announcement.origin.to_string(),
        incarnation: announcement.incarnation,
        sequence: announcement.sequence,
        nonce: announcement.nonce,
        state: wire_code(&NODE_STATES, &announcement.state),
        address: announcement.address.to_string(),
        gossip_port: announcement.gossip_port.map_or(0, u32::from),
        links: list_to_wire(&announcement.links),
        socket_links: list_to_wire(&announcement.socket_links),
        link_costs: announcement.link_costs.into_wire(),
        known_digest: announcement.partition_list_digest,
        known: (announcement.partition_list.as_ref())
            .map(|known| wire::KnownPartitions { partitions: known.iter().map(known_partition_to_wire).collect() }),
        holds: list_to_wire(&announcement.loaded_partitions),
        on_disk: list_to_wire(&announcement.on_disk),
        quarantined: list_to_wire(&announcement.quarantined),
        stored_replicas: list_to_wire(&announcement.stored_replicas),
        shared_digest: announcement.shared_digest,
        disk_bytes_free: announcement.disk_bytes_free,
        disk_full: announcement.is_disk_full,
        refuses_readings: announcement.refuses_readings,
        pinned: list_to_wire(&announcement.pinned_partitions),
        load: Some(announcement.load.into_wire()),
        placement: announcement.placement.map(Arc::unwrap_or_clone).into_wire(),
        strategies: announcement.strategies.map(Arc::unwrap_or_clone).into_wire(),
        candidacy: Some(announcement.candidacy).filter(|candidacy| *candidacy != Candidacy::default()).into_wire(),
        term: announcement.sync.term,
        leader_term: announcement.sync.leader_term,
        lists_digest: announcement.sync.lists_digest,
        down: list_to_wire(&announcement.sync.down),
        vote: Some(announcement.sync.vote.into_wire()),
        poll: announcement.sync.poll.number,
        poll_unix_ms: announcement.sync.poll.unix_ms,
        is_poll_flooded: announcement.sync.poll.is_flooded,
        revision: announcement.sync.revision,
        earlier_lease_ms: announcement.sync.earlier_lease_ms,
    }
}

fn known_partition_to_wire(known: &KnownPartition) -> wire::KnownPartition {
    wire::KnownPartition {
        partition: known.id.into_wire(),
        table_id: known.table_id.0,
        csv_bytes: known.csv_bytes,
        stats: known.stats.as_ref().map(stats_to_wire),
    }
}

fn check_load(&Load { capacity, service_ms, .. }: &Load) -> Result<(), Failure> {
    if !(service_ms.is_finite() && service_ms >= 0.0) {
        return Err(malformed(format!("invalid service time of {service_ms} ms; it must be finite and not negative")));
    }
    check_cores(capacity).map(drop)
}

fn check_newest_incarnation(response: &HelloResponse) -> Result<(), Failure> {
    check_incarnation(response.newest_incarnation, "this node").map(drop)
}

/// Validates an incarnation number, so that the node can always restart with a higher one.
#[expect(clippy::disallowed_methods, reason = "the limit depends on wall-clock time, not on the node's injected clock")]
pub(super) fn check_incarnation(number: u64, node: &str) -> Result<u64, Failure> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    if number > incarnation_max(now) {
        let node: String = node.chars().take(64).collect();
        return Err(malformed(format!("incarnation {number} of node {node:?} is implausibly large")));
    }
    Ok(number)
}

fn announcement_from_wire(announcement: wire::Announcement) -> Result<Announcement, Failure> {
    let incarnation = check_incarnation(announcement.incarnation, &announcement.origin)?;
    let state = NODE_STATES.get(announcement.state as usize);
    let load = Load::from_wire(announcement.load.unwrap_or_default())?;
    let partition_list = announcement.known.map(|known| Wire::from_wire(known.partitions)).transpose()?.map(Arc::new);
    Ok(Announcement {
        origin: NodeId::from(announcement.origin.as_str()),
        incarnation,
        sequence: announcement.sequence,
        nonce: announcement.nonce,
        state: *state.ok_or_else(|| malformed(format!("unknown node state {}", announcement.state)))?,
        // The address is never used to connect, so an invalid one is dropped instead of rejected.
        address: Some(announcement.address).filter(|address| is_plausible_address(address)).unwrap_or_default().into(),
        gossip_port: u16::try_from(announcement.gossip_port).ok().filter(|port| *port != 0),
        links: Wire::from_wire(announcement.links)?,
        socket_links: Wire::from_wire(announcement.socket_links)?,
        link_costs: Wire::from_wire(announcement.link_costs)?,
        partition_list_digest: announcement.known_digest,
        partition_list,
        loaded_partitions: Arc::new(sorted_partition_ids(announcement.holds)?),
        on_disk: Arc::new(sorted_partition_ids(announcement.on_disk)?),
        quarantined: Arc::new(sorted_partition_ids(announcement.quarantined)?),
        stored_replicas: Arc::new(sorted_partition_ids(announcement.stored_replicas)?),
        shared_digest: announcement.shared_digest,
        disk_bytes_free: announcement.disk_bytes_free,
        is_disk_full: announcement.disk_full,
        refuses_readings: announcement.refuses_readings,
        pinned_partitions: Arc::new(sorted_partition_ids(announcement.pinned)?),
        load,
        placement: announcement.placement.map(Placement::from_wire).transpose()?.map(Arc::new),
        strategies: announcement.strategies.map(LeaderStrategies::from_wire).transpose()?.map(Arc::new),
        candidacy: announcement.candidacy.map(Candidacy::from_wire).transpose()?.unwrap_or_default(),
        sync: SyncReport {
            revision: announcement.revision,
            term: announcement.term,
            leader_term: announcement.leader_term,
            lists_digest: announcement.lists_digest,
            down: Wire::from_wire(announcement.down)?,
            vote: announcement.vote.map(Wire::from_wire).transpose()?.unwrap_or_default(),
            poll: Poll {
                number: announcement.poll,
                unix_ms: announcement.poll_unix_ms,
                is_flooded: announcement.is_poll_flooded,
            },
            earlier_lease_ms: announcement.earlier_lease_ms,
        },
    })
}

/// Converts and sorts the IDs, because lookups rely on the order.
pub(super) fn sorted_partition_ids(partitions: Vec<wire::PartitionRef>) -> Result<Vec<PartitionId>, Failure> {
    let mut ids: Vec<PartitionId> = Wire::from_wire(partitions)?;
    ids.sort_unstable();
    Ok(ids)
}

/// Returns whether the string could be a host and port: printable ASCII, and not much longer than the longest DNS name.
pub(crate) fn is_plausible_address(text: &str) -> bool {
    text.len() <= 300 && text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn known_partition_from_wire(known: wire::KnownPartition) -> Result<KnownPartition, Failure> {
    let id = PartitionId::from_wire(known.partition)?;
    let csv_bytes = check_partition_size(known.csv_bytes, "bytes of CSV")?;
    let stats = known.stats.map(stats_from_wire).transpose()?;
    // Scan results are checked against this row count. Each row occupies at least one CSV line.
    if let Some(stats) = stats.as_ref().filter(|stats| stats.rows > csv_bytes) {
        return Err(malformed(format!("partition {id} cannot have {} rows in {csv_bytes} bytes of CSV", stats.rows)));
    }
    Ok(KnownPartition { id, table_id: TableId(known.table_id), csv_bytes, stats })
}

fn stats_to_wire(stats: &PartitionStats) -> wire::Stats {
    let column = |(column, stats): (usize, &ColumnStats)| {
        let kind = match *stats {
            ColumnStats::Integers(Bounds { min, max }) => Kind::Integers(wire::IntBounds { min, max }),
            ColumnStats::Floats(Bounds { min, max }) => Kind::Floats(wire::FloatBounds { min, max }),
            ColumnStats::Texts(ref strings) => Kind::Strings(wire::Names { names: strings.to_vec() }),
        };
        wire::ColumnStats { column: to_u32(column), kind: Some(kind) }
    };
    wire::Stats { rows: stats.rows, columns: stats.columns().map(column).collect() }
}

/// Rejects invalid bounds, because pruning trusts the statistics.
fn stats_from_wire(stats: wire::Stats) -> Result<PartitionStats, Failure> {
    let column = |wire::ColumnStats { column, kind }| {
        let stats = match kind.filter(|_| (column as usize) < COLUMNS_MAX) {
            Some(Kind::Integers(wire::IntBounds { min, max })) if min <= max => {
                ColumnStats::Integers(Bounds { min, max })
            }
            Some(Kind::Floats(wire::FloatBounds { min, max })) if min <= max && min.is_finite() && max.is_finite() => {
                ColumnStats::Floats(Bounds { min, max })
            }
            Some(Kind::Strings(strings)) => ColumnStats::Texts(strings.names.into()),
            invalid => return Err(malformed(format!("invalid partition statistics for column {column}: {invalid:?}"))),
        };
        Ok((column as usize, stats))
    };
    let columns = stats.columns.into_iter().map(column).collect::<Result<Vec<_>, _>>()?;
    Ok(PartitionStats::from_columns(check_partition_size(stats.rows, "rows")?, columns))
}
