//! Messages between neighbours, in our words and back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use overlay_ingest::lengths::in_32_bits;
use overlay_ingest::stats::{Bounds, ColumnStats};
use overlay_ingest::{Date, PartitionId, PartitionStats};

use super::bounds::{columns, core_time, cores, each_once, of_a_scan, of_a_zone, within_a_day};
use super::status::{malformed, micros, millis, time_left};
use super::wire;
use crate::api::answer::NodeWork;
use crate::api::failure::Failure;
use crate::api::query_id::QueryId;
use crate::api::reason::FailureKind;
use crate::engine::aggregation::{PartialAggregate, PartialState, StateKind, WireExpression};
use crate::engine::message::{
    BranchFailure, ColumnOrder, How, NodeInstance, PartialStage, ScanMessage, ScanPath, ScanRequest, TopRows,
    ZoneAnswer, ZonePayload, ZoneScan,
};
use crate::engine::wire_predicate::WirePredicate;
use crate::routing::announcements::{Announcement, Load, NodeState, SyncReport, incarnation_max};
use crate::routing::assignment::Order;
use crate::routing::known::{DatasetId, KnownPartition};
use crate::routing::path::Path;
use crate::routing::placement::Placement;
use crate::routing::{NodeId, Team};

pub(super) fn names(nodes: &[NodeId]) -> Vec<String> {
    nodes.iter().map(NodeId::to_string).collect()
}

pub(super) fn nodes(names: Vec<String>) -> Vec<NodeId> {
    names.iter().map(|name| NodeId::from(name.as_str())).collect()
}

pub(super) fn partition_ref(id: &PartitionId) -> wire::PartitionRef {
    wire::PartitionRef { day: id.date.days(), digest: id.digest.to_be_bytes().to_vec() }
}

pub(super) fn partition_id(partition: Option<wire::PartitionRef>) -> Result<PartitionId, Failure> {
    let partition = partition.ok_or_else(|| malformed("a partition is not named"))?;
    let date = Date::of_unix_seconds(i64::from(partition.day) * 86_400)
        .ok_or_else(|| malformed(format!("day {} of a partition is beyond the calendar", partition.day)))?;
    let digest: [u8; 16] = partition
        .digest
        .try_into()
        .map_err(|digest: Vec<u8>| malformed(format!("a partition's digest has {} bytes, not 16", digest.len())))?;
    Ok(PartitionId { date, digest: u128::from_be_bytes(digest) })
}

pub(super) fn partition_ids(partitions: Vec<wire::PartitionRef>) -> Result<Vec<PartitionId>, Failure> {
    partitions.into_iter().map(|partition| partition_id(Some(partition))).collect()
}

// --- scans ---

/// Fails if its predicate cannot be written.
pub(super) fn scan_request_to_wire(request: ScanRequest) -> datafusion::error::Result<wire::ScanRequest> {
    Ok(wire::ScanRequest {
        query_id: request.query.0.to_be_bytes().to_vec(),
        attempt: request.attempt,
        team: request.team.map(|team| team.to_string()).unwrap_or_default(),
        weight: request.weight,
        client: request.client,
        time_left_ms: millis(request.time_left),
        hops: names(&request.hops),
        leader: request.leader.id.to_string(),
        leader_incarnation: request.leader.incarnation,
        orders: request
            .orders
            .iter()
            .map(|order| wire::ScanOrder {
                path: names(order.path.nodes()),
                partitions: order.partitions.iter().map(partition_ref).collect(),
            })
            .collect(),
        zones: request
            .zones
            .iter()
            .map(|(id, zones)| wire::ZoneList { partition: Some(partition_ref(id)), zones: zones.clone() })
            .collect(),
        in_flight: u32::try_from(request.in_flight).unwrap_or(u32::MAX),
        limit: request.limit,
        ..zone_scan_to_wire(&request.scan)?
    })
}

/// What is wanted of each zone, and nothing of who asks.
pub(super) fn zone_scan_to_wire(scan: &ZoneScan) -> datafusion::error::Result<wire::ScanRequest> {
    Ok(wire::ScanRequest {
        leaf: scan.leaf,
        projection: scan.projection.iter().map(|column| in_32_bits(*column)).collect(),
        predicate: scan.predicate.encoded()?.to_vec(),
        scan_path: position(&PATHS, &scan.scan_path),
        stage: scan.stage.as_deref().map(stage_to_wire),
        ..Default::default()
    })
}

fn stage_to_wire(stage: &PartialStage) -> wire::scan_request::Stage {
    match stage {
        PartialStage::Aggregate(aggregate) => wire::scan_request::Stage::Aggregate(aggregate_to_wire(aggregate)),
        PartialStage::Top(TopRows { count, order }) => {
            let order = order.iter().map(|ColumnOrder { column, descending, nulls_first }| wire::ColumnOrder {
                column: in_32_bits(*column),
                descending: *descending,
                nulls_first: *nulls_first,
            });
            wire::scan_request::Stage::Top(wire::TopRows { count: in_32_bits(*count), order: order.collect() })
        }
    }
}

fn stage_from_wire(stage: wire::scan_request::Stage) -> Result<PartialStage, Failure> {
    Ok(match stage {
        wire::scan_request::Stage::Aggregate(aggregate) => PartialStage::Aggregate(aggregate_from_wire(aggregate)?),
        wire::scan_request::Stage::Top(wire::TopRows { count, order }) => {
            let order = order.into_iter().map(|wire::ColumnOrder { column, descending, nulls_first }| ColumnOrder {
                column: column as usize,
                descending,
                nulls_first,
            });
            PartialStage::Top(TopRows { count: count as usize, order: order.collect() })
        }
    })
}

fn aggregate_to_wire(aggregate: &PartialAggregate) -> wire::PartialAggregate {
    let state = |state: &PartialState| wire::PartialState {
        kind: position(&PARTIAL_STATES, &state.kind),
        argument: state.argument.as_ref().map(|argument| argument.0.clone()).unwrap_or_default(),
    };
    wire::PartialAggregate {
        keys: aggregate.keys.iter().map(|key| key.0.clone()).collect(),
        further_keys: in_32_bits(aggregate.further_keys),
        states: aggregate.states.iter().map(state).collect(),
    }
}

fn aggregate_from_wire(aggregate: wire::PartialAggregate) -> Result<PartialAggregate, Failure> {
    let state = |state: wire::PartialState| {
        let kind = *PARTIAL_STATES.get(state.kind as usize).ok_or_else(|| malformed("an unknown partial state"))?;
        Ok(PartialState { kind, argument: (!state.argument.is_empty()).then_some(WireExpression(state.argument)) })
    };
    Ok(PartialAggregate {
        keys: aggregate.keys.into_iter().map(WireExpression).collect(),
        further_keys: aggregate.further_keys as usize,
        states: aggregate.states.into_iter().map(state).collect::<Result<_, Failure>>()?,
    })
}

pub(super) fn scan_request_from_wire(request: wire::ScanRequest) -> Result<ScanRequest, Failure> {
    let query: [u8; 16] = request
        .query_id
        .try_into()
        .map_err(|id: Vec<u8>| malformed(format!("a query id has {} bytes, not 16", id.len())))?;
    let orders = request
        .orders
        .into_iter()
        .map(|order| {
            let path = Path::try_from(nodes(order.path)).map_err(|error| malformed(error.to_string()))?;
            Ok(Order { path, partitions: partition_ids(order.partitions)? })
        })
        .collect::<Result<Vec<_>, Failure>>()?;
    let zones = request
        .zones
        .into_iter()
        .map(|list| Ok((partition_id(list.partition)?, list.zones)))
        .collect::<Result<BTreeMap<_, _>, Failure>>()?;
    // What is named twice would be scanned twice, and in an answer twice.
    each_once(orders.iter().flat_map(|order| &order.partitions), "partition")?;
    columns(request.projection.len())?;
    for zones in zones.values() {
        each_once(zones, "zone")?;
    }
    let scan = ZoneScan {
        leaf: request.leaf,
        projection: request.projection.iter().map(|column| *column as usize).collect(),
        predicate: WirePredicate::received(request.predicate),
        stage: request.stage.map(stage_from_wire).transpose()?.map(Arc::new),
        scan_path: *PATHS.get(request.scan_path as usize).ok_or_else(|| malformed("an unknown way to scan"))?,
    };
    Ok(ScanRequest {
        query: QueryId(u128::from_be_bytes(query)),
        attempt: request.attempt,
        team: (!request.team.is_empty()).then(|| Team::from(request.team.as_str())),
        weight: request.weight,
        client: request.client,
        time_left: time_left(request.time_left_ms),
        hops: nodes(request.hops),
        leader: NodeInstance { id: NodeId::from(request.leader.as_str()), incarnation: request.leader_incarnation },
        orders,
        zones,
        in_flight: request.in_flight as usize,
        scan: Arc::new(scan),
        limit: request.limit,
    })
}

const PATHS: [ScanPath; 3] = [ScanPath::Any, ScanPath::NoIndex, ScanPath::Reference];

const PARTIAL_STATES: [StateKind; 4] = [StateKind::Count, StateKind::Sum, StateKind::Min, StateKind::Max];

const HOW: [How; 4] = [How::Scanned, How::Index, How::ZoneMap, How::Cache];

const CODES: [FailureKind; 8] = [
    FailureKind::Unavailable,
    FailureKind::FailedPrecondition,
    FailureKind::DeadlineExceeded,
    FailureKind::DataLoss,
    FailureKind::ResourceExhausted,
    FailureKind::Internal,
    FailureKind::InvalidArgument,
    FailureKind::Unknown,
];

fn position<T: PartialEq>(table: &[T], value: &T) -> u32 {
    table.iter().position(|entry| entry == value).map_or(u32::MAX, in_32_bits)
}

pub(super) fn scan_message_to_wire(message: ScanMessage) -> wire::ScanReply {
    use wire::scan_reply::Message;
    let message = match message {
        ScanMessage::Zones(answers) => {
            Message::Zones(wire::ZoneAnswers { answers: answers.into_iter().map(zone_to_wire).collect() })
        }
        ScanMessage::Failed(failure) => Message::Failed(wire::BranchFailure {
            node: failure.node.to_string(),
            route: names(&failure.route),
            code: position(&CODES, &failure.code),
            message: failure.message,
            partitions: failure.partitions.iter().map(partition_ref).collect(),
            load: failure.load.map(load_to_wire),
        }),
        ScanMessage::Done { work, skipped, load } => Message::Done(wire::ScanDone {
            node: work.node.to_string(),
            route: names(&work.route),
            cpu_us: micros(work.cpu),
            rows_scanned: work.rows_scanned,
            bytes_scanned: work.bytes_scanned,
            bytes_sent: work.bytes_sent,
            skipped: skipped.iter().map(partition_ref).collect(),
            load: load.map(load_to_wire),
        }),
    };
    wire::ScanReply { message: Some(message) }
}

pub(super) fn scan_message_from_wire(reply: wire::ScanReply) -> Result<ScanMessage, Failure> {
    use wire::scan_reply::Message;
    Ok(match reply.message.ok_or_else(|| malformed("a scan's reply is empty"))? {
        Message::Zones(zones) => {
            ScanMessage::Zones(zones.answers.into_iter().map(zone_from_wire).collect::<Result<_, _>>()?)
        }
        Message::Failed(failure) => ScanMessage::Failed(BranchFailure {
            node: NodeId::from(failure.node.as_str()),
            route: nodes(failure.route),
            code: CODES.get(failure.code as usize).copied().unwrap_or(FailureKind::Internal),
            message: failure.message,
            partitions: partition_ids(failure.partitions)?,
            load: failure.load.map(load_from_wire).transpose()?,
        }),
        Message::Done(done) => ScanMessage::Done {
            work: NodeWork {
                node: NodeId::from(done.node.as_str()),
                route: nodes(done.route),
                cpu: core_time(Duration::from_micros(done.cpu_us))?,
                rows_scanned: of_a_scan(done.rows_scanned, "rows scanned")?,
                bytes_scanned: of_a_scan(done.bytes_scanned, "bytes scanned")?,
                bytes_sent: of_a_scan(done.bytes_sent, "bytes sent")?,
            },
            skipped: partition_ids(done.skipped)?,
            load: done.load.map(load_from_wire).transpose()?,
        },
    })
}

fn zone_to_wire(answer: ZoneAnswer) -> wire::ZoneAnswer {
    let (checksum, block, answers) = match answer.payload {
        ZonePayload::Packed { bytes, xxh3, answers } => (xxh3, bytes, answers),
        // Only a reader in this process asks for these, and it does not come through here.
        ZonePayload::None | ZonePayload::Batch(_) | ZonePayload::Block { .. } => (0, Bytes::new(), 1),
    };
    wire::ZoneAnswer {
        asked: Some(partition_ref(&answer.asked)),
        partition: Some(partition_ref(&answer.partition)),
        zone: answer.zone,
        zone_count: answer.zone_count,
        part: answer.part,
        last: answer.last,
        rows: answer.rows,
        rows_scanned: answer.rows_scanned,
        bytes_scanned: answer.bytes_scanned,
        cpu_ns: u64::try_from(answer.cpu.as_nanos()).unwrap_or(u64::MAX),
        how: position(&HOW, &answer.how),
        cut: answer.cut,
        node: answer.node.to_string(),
        checksum,
        block,
        sharing: answers.saturating_sub(1),
    }
}

fn zone_from_wire(answer: wire::ZoneAnswer) -> Result<ZoneAnswer, Failure> {
    Ok(ZoneAnswer {
        asked: partition_id(answer.asked)?,
        partition: partition_id(answer.partition)?,
        zone: answer.zone,
        zone_count: answer.zone_count,
        part: answer.part,
        last: answer.last,
        rows: within_a_day(answer.rows, "rows")?,
        rows_scanned: within_a_day(answer.rows_scanned, "rows scanned")?,
        bytes_scanned: of_a_zone(answer.bytes_scanned, "bytes scanned")?,
        cpu: core_time(Duration::from_nanos(answer.cpu_ns))?,
        how: *HOW.get(answer.how as usize).ok_or_else(|| malformed(format!("{} is no way to scan", answer.how)))?,
        cut: answer.cut,
        node: NodeId::from(answer.node.as_str()),
        payload: match answer.block.is_empty() {
            true => ZonePayload::None,
            false => {
                let answers = answer.sharing.saturating_add(1);
                ZonePayload::Packed { bytes: answer.block, xxh3: answer.checksum, answers }
            }
        },
    })
}

// --- announcements ---

const STATES: [NodeState; 4] = [NodeState::Waiting, NodeState::Loading, NodeState::Ready, NodeState::Draining];

pub(super) fn announcement_to_wire(announcement: &Announcement) -> wire::Announcement {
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

pub(super) fn known_to_wire(known: &KnownPartition) -> wire::KnownPartition {
    wire::KnownPartition {
        partition: Some(partition_ref(&known.id)),
        dataset: known.dataset.0,
        csv_bytes: known.csv_bytes,
        stats: known.stats.as_ref().map(stats_to_wire),
    }
}

pub(super) fn load_to_wire(load: Load) -> wire::Load {
    let Load { active, queued, capacity, service_ms } = load;
    wire::Load { active, queued, capacity, service_ms }
}

pub(super) fn load_from_wire(load: wire::Load) -> Result<Load, Failure> {
    let wire::Load { active, queued, capacity, service_ms } = load;
    if !(service_ms.is_finite() && service_ms >= 0.0) {
        return Err(malformed(format!("{service_ms} ms is no time that work takes")));
    }
    let capacity = cores(capacity)?;
    Ok(Load { active, queued, capacity, service_ms })
}

/// The number of a node's start, as far as anybody can count on from it.
#[expect(
    clippy::disallowed_methods,
    reason = "the bound moves with the time of day, whatever the node's own clock says"
)]
pub(super) fn incarnation(number: u64, node: &str) -> Result<u64, Failure> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    if number > incarnation_max(now) {
        let node: String = node.chars().take(64).collect();
        return Err(malformed(format!("{node:?} cannot have started {number} times")));
    }
    Ok(number)
}

pub(super) fn announcement_from_wire(announcement: wire::Announcement) -> Result<Announcement, Failure> {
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
        state: *state.ok_or_else(|| malformed(format!("{} is no state of a node", announcement.state)))?,
        // Nobody dials it, so what can be none is left out.
        address: Some(announcement.address).filter(|said| is_address(said)).unwrap_or_default().into(),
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

/// Others look things up in it.
pub(super) fn ascending(mut ids: Vec<PartitionId>) -> Vec<PartitionId> {
    ids.sort_unstable();
    ids
}

/// Whether it could be a host and a port.
pub(super) fn is_address(text: &str) -> bool {
    text.len() <= 300 && text.bytes().all(|byte| byte.is_ascii_graphic())
}

pub(super) fn known_from_wire(known: wire::KnownPartition) -> Result<KnownPartition, Failure> {
    let id = partition_id(known.partition)?;
    let csv_bytes = within_a_day(known.csv_bytes, "bytes of CSV")?;
    let stats = known.stats.map(stats_from_wire).transpose()?;
    // Answers are held against this number of rows, and a row has a line of its own.
    if let Some(stats) = stats.as_ref().filter(|stats| stats.rows > csv_bytes) {
        return Err(malformed(format!("partition {id} cannot have {} rows in {csv_bytes} bytes of CSV", stats.rows)));
    }
    Ok(KnownPartition { id, dataset: DatasetId(known.dataset), csv_bytes, stats })
}

fn placement_to_wire(placement: &Placement) -> wire::Placement {
    let placed = |(id, holders): (&PartitionId, &Vec<NodeId>)| wire::PlacedPartition {
        partition: Some(partition_ref(id)),
        holders: names(holders),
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
        true => Err(malformed("a placed partition has no holder")),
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

/// Pruning believes statistics: bounds that are none are refused.
fn stats_from_wire(stats: wire::Stats) -> Result<PartitionStats, Failure> {
    let no_bounds = |min: &dyn std::fmt::Display, max: &dyn std::fmt::Display| {
        malformed(format!("the statistics of a partition go from {min} to {max}"))
    };
    let floats = |bounds: Option<wire::FloatBounds>| match bounds {
        Some(wire::FloatBounds { min, max }) if min <= max => Ok(Some(ColumnStats::Floats(Bounds { min, max }))),
        Some(bounds) => Err(no_bounds(&bounds.min, &bounds.max)),
        None => Ok(None),
    };
    let integers = |bounds: Option<wire::IntBounds>| match bounds {
        Some(wire::IntBounds { min, max }) if min <= max => Ok(Some(ColumnStats::Integers(Bounds { min, max }))),
        Some(bounds) => Err(no_bounds(&bounds.min, &bounds.max)),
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
    Ok(PartitionStats::from_keys(within_a_day(stats.rows, "rows")?, columns))
}
