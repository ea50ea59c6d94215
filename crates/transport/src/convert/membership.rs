//! Wire representation of announcements, placements, partition IDs and partition statistics.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use overlay_cluster::routing::announcements::{Announcement, Load, NodeState, SyncReport, incarnation_max};
use overlay_cluster::routing::inventory::{DatasetId, KnownPartition};
use overlay_cluster::routing::placement::Placement;
use overlay_core::api::failure::Failure;
use overlay_core::lengths::to_u32;
use overlay_core::stats::{Bounds, ColumnStats, PartitionStats};
use overlay_core::{Date, NodeId, PartitionId};

use super::bounds::{check_cores, check_partition_size};
use crate::grpc_status::malformed;
use crate::wire;

pub fn names(nodes: &[NodeId]) -> Vec<String> {
    nodes.iter().map(NodeId::to_string).collect()
}

pub fn nodes(names: Vec<String>) -> Vec<NodeId> {
    names.iter().map(|name| NodeId::from(name.as_str())).collect()
}

pub fn partition_ref(id: &PartitionId) -> wire::PartitionRef {
    wire::PartitionRef { day: id.date.days(), digest: id.digest.to_be_bytes().to_vec() }
}

pub fn partition_id(partition: Option<wire::PartitionRef>) -> Result<PartitionId, Failure> {
    let partition = partition.ok_or_else(|| malformed("a partition reference is missing"))?;
    let date = Date::from_unix_seconds(i64::from(partition.day) * 86_400).ok_or_else(|| {
        malformed(format!("partition day number {} is outside the supported date range", partition.day))
    })?;
    let digest: [u8; 16] = partition
        .digest
        .try_into()
        .map_err(|digest: Vec<u8>| malformed(format!("a partition digest has {} bytes; expected 16", digest.len())))?;
    Ok(PartitionId { date, digest: u128::from_be_bytes(digest) })
}

pub fn partition_ids(partitions: Vec<wire::PartitionRef>) -> Result<Vec<PartitionId>, Failure> {
    partitions.into_iter().map(|partition| partition_id(Some(partition))).collect()
}

/// Returns the wire code of `value`: its index in `table`.
pub fn position<T: PartialEq>(table: &[T], value: &T) -> u32 {
    table.iter().position(|entry| entry == value).map_or(u32::MAX, to_u32)
}

const STATES: [NodeState; 4] = [NodeState::Waiting, NodeState::Loading, NodeState::Ready, NodeState::Draining];

pub fn announcement_to_wire(announcement: &Announcement) -> wire::Announcement {
    wire::Announcement {
        origin: announcement.origin.to_string(),
        incarnation: announcement.incarnation,
        sequence: announcement.sequence,
        nonce: announcement.nonce,
        state: position(&STATES, &announcement.state),
        address: announcement.address.to_string(),
        gossip_port: announcement.gossip_port.map_or(0, u32::from),
        links: names(&announcement.links),
        socket_links: names(&announcement.socket_links),
        known_digest: announcement.known_digest,
        known: (announcement.known.as_ref())
            .map(|known| wire::KnownPartitions { partitions: known.iter().map(known_to_wire).collect() }),
        holds: announcement.holds.iter().map(partition_ref).collect(),
        on_disk: announcement.on_disk.iter().map(partition_ref).collect(),
        quarantined: announcement.quarantined.iter().map(partition_ref).collect(),
        copies: announcement.copies.iter().map(partition_ref).collect(),
        shared_digest: announcement.shared_digest,
        disk_bytes_free: announcement.disk_bytes_free,
        load: Some(load_to_wire(announcement.load)),
        placement: announcement.placement.as_ref().map(|placement| placement_to_wire(placement)),
        term: announcement.sync.term,
        leader_term: announcement.sync.leader_term,
        lists_digest: announcement.sync.lists_digest,
        down: names(&announcement.sync.down),
        catalog_unstored: announcement.sync.is_catalog_unstored,
    }
}

pub(crate) fn known_to_wire(known: &KnownPartition) -> wire::KnownPartition {
    wire::KnownPartition {
        partition: Some(partition_ref(&known.id)),
        dataset: known.dataset.0,
        csv_bytes: known.csv_bytes,
        stats: known.stats.as_ref().map(stats_to_wire),
    }
}

pub fn load_to_wire(load: Load) -> wire::Load {
    let Load { active, queued, capacity, service_ms } = load;
    wire::Load { active, queued, capacity, service_ms }
}

pub fn load_from_wire(load: wire::Load) -> Result<Load, Failure> {
    let wire::Load { active, queued, capacity, service_ms } = load;
    if !(service_ms.is_finite() && service_ms >= 0.0) {
        return Err(malformed(format!("invalid service time of {service_ms} ms; it must be finite and not negative")));
    }
    let capacity = check_cores(capacity)?;
    Ok(Load { active, queued, capacity, service_ms })
}

/// Validates an incarnation number, so that the node can always restart with a higher one.
#[expect(clippy::disallowed_methods, reason = "the limit depends on wall-clock time, not on the node's injected clock")]
pub fn incarnation(number: u64, node: &str) -> Result<u64, Failure> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    if number > incarnation_max(now) {
        let node: String = node.chars().take(64).collect();
        return Err(malformed(format!("incarnation {number} of node {node:?} is implausibly large")));
    }
    Ok(number)
}

pub fn announcement_from_wire(announcement: wire::Announcement) -> Result<Announcement, Failure> {
    let incarnation = incarnation(announcement.incarnation, &announcement.origin)?;
    let state = STATES.get(announcement.state as usize);
    let load = load_from_wire(announcement.load.unwrap_or_default())?;
    let known = match announcement.known {
        None => None,
        Some(known) => {
            Some(Arc::new(known.partitions.into_iter().map(known_from_wire).collect::<Result<Vec<_>, Failure>>()?))
        }
    };
    Ok(Announcement {
        origin: NodeId::from(announcement.origin.as_str()),
        incarnation,
        sequence: announcement.sequence,
        nonce: announcement.nonce,
        state: *state.ok_or_else(|| malformed(format!("unknown node state {}", announcement.state)))?,
        // The address is never used to connect, so an invalid one is dropped instead of rejected.
        address: Some(announcement.address).filter(|address| is_address(address)).unwrap_or_default().into(),
        gossip_port: u16::try_from(announcement.gossip_port).ok().filter(|port| *port != 0),
        links: nodes(announcement.links),
        socket_links: nodes(announcement.socket_links),
        known_digest: announcement.known_digest,
        known,
        holds: Arc::new(ascending(partition_ids(announcement.holds)?)),
        on_disk: Arc::new(ascending(partition_ids(announcement.on_disk)?)),
        quarantined: Arc::new(ascending(partition_ids(announcement.quarantined)?)),
        copies: Arc::new(ascending(partition_ids(announcement.copies)?)),
        shared_digest: announcement.shared_digest,
        disk_bytes_free: announcement.disk_bytes_free,
        load,
        placement: announcement.placement.map(placement_from_wire).transpose()?.map(Arc::new),
        sync: SyncReport {
            term: announcement.term,
            leader_term: announcement.leader_term,
            lists_digest: announcement.lists_digest,
            down: nodes(announcement.down),
            is_catalog_unstored: announcement.catalog_unstored,
        },
    })
}

/// Sorts the IDs, because lookups rely on the order.
pub(crate) fn ascending(mut ids: Vec<PartitionId>) -> Vec<PartitionId> {
    ids.sort_unstable();
    ids
}

/// Returns whether the string is plausible as a host and port.
pub(crate) fn is_address(text: &str) -> bool {
    text.len() <= 300 && text.bytes().all(|byte| byte.is_ascii_graphic())
}

pub(crate) fn known_from_wire(known: wire::KnownPartition) -> Result<KnownPartition, Failure> {
    let id = partition_id(known.partition)?;
    let csv_bytes = check_partition_size(known.csv_bytes, "bytes of CSV")?;
    let stats = known.stats.map(stats_from_wire).transpose()?;
    // Scan results are checked against this row count. Each row occupies at least one CSV line.
    if let Some(stats) = stats.as_ref().filter(|stats| stats.rows > csv_bytes) {
        return Err(malformed(format!("partition {id} cannot have {} rows in {csv_bytes} bytes of CSV", stats.rows)));
    }
    Ok(KnownPartition { id, dataset: DatasetId(known.dataset), csv_bytes, stats })
}

fn placement_to_wire(placement: &Placement) -> wire::Placement {
    let placed = |(id, replica_nodes): (&PartitionId, &Vec<NodeId>)| wire::PlacedPartition {
        partition: Some(partition_ref(id)),
        holders: names(replica_nodes),
    };
    wire::Placement {
        leader: placement.leader.to_string(),
        incarnation: placement.incarnation,
        version: placement.version,
        partitions: placement.holders.iter().map(placed).collect(),
        homeless: placement.homeless.iter().map(partition_ref).collect(),
        added: placement.added.iter().map(partition_ref).collect(),
        basis: placement.basis,
    }
}

fn placement_from_wire(placement: wire::Placement) -> Result<Placement, Failure> {
    let placed = |placed: wire::PlacedPartition| match placed.holders.is_empty() {
        true => Err(malformed("a partition in the placement has no replica node")),
        false => Ok((partition_id(placed.partition)?, nodes(placed.holders))),
    };
    Ok(Placement {
        leader: NodeId::from(placement.leader.as_str()),
        incarnation: placement.incarnation,
        version: placement.version,
        holders: placement.partitions.into_iter().map(placed).collect::<Result<_, _>>()?,
        homeless: partition_ids(placement.homeless)?,
        added: partition_ids(placement.added)?.into_iter().collect(),
        basis: placement.basis,
    })
}

fn stats_to_wire(stats: &PartitionStats) -> wire::Stats {
    let floats = |key| match stats.get(key) {
        Some(&ColumnStats::Floats(Bounds { min, max })) => Some(wire::FloatBounds { min, max }),
        _ => None,
    };
    let integers = |key| match stats.get(key) {
        Some(&ColumnStats::Integers(Bounds { min, max })) => Some(wire::IntBounds { min, max }),
        _ => None,
    };
    wire::Stats {
        rows: stats.rows,
        parameters: stats.parameters().map(|names| wire::Names { names: names.to_vec() }),
        utc: integers("utc"),
        latitude: floats("latitude"),
        longitude: floats("longitude"),
        concentration: floats("concentration"),
        raw_concentration: floats("raw_concentration"),
        aqi: integers("aqi"),
        category: integers("category"),
    }
}

/// Rejects invalid bounds, because pruning trusts the statistics.
fn stats_from_wire(stats: wire::Stats) -> Result<PartitionStats, Failure> {
    let invalid_bounds = |min: &dyn std::fmt::Display, max: &dyn std::fmt::Display| {
        malformed(format!("invalid partition statistics: minimum {min}, maximum {max}"))
    };
    let floats = |bounds: Option<wire::FloatBounds>| match bounds {
        Some(wire::FloatBounds { min, max }) if min <= max => Ok(Some(ColumnStats::Floats(Bounds { min, max }))),
        Some(bounds) => Err(invalid_bounds(&bounds.min, &bounds.max)),
        None => Ok(None),
    };
    let integers = |bounds: Option<wire::IntBounds>| match bounds {
        Some(wire::IntBounds { min, max }) if min <= max => Ok(Some(ColumnStats::Integers(Bounds { min, max }))),
        Some(bounds) => Err(invalid_bounds(&bounds.min, &bounds.max)),
        None => Ok(None),
    };
    let columns = [
        ("parameters", stats.parameters.map(|names| ColumnStats::Texts(names.names.into()))),
        ("utc", integers(stats.utc)?),
        ("latitude", floats(stats.latitude)?),
        ("longitude", floats(stats.longitude)?),
        ("concentration", floats(stats.concentration)?),
        ("raw_concentration", floats(stats.raw_concentration)?),
        ("aqi", integers(stats.aqi)?),
        ("category", integers(stats.category)?),
    ];
    Ok(PartitionStats::from_keys(check_partition_size(stats.rows, "rows")?, columns))
}
