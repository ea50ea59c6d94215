//! Converts scan requests and responses to and from their protobuf messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use overlay_cluster::routing::assignment::ScanOrder;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::response::NodeWork;
use overlay_core::api::sql_state::SqlState;
use overlay_core::lengths::to_u32;
use overlay_core::{NodeInstance, PartitionId};
use overlay_engine::aggregation::{PartialAggregate, PartialState, StateKind, WireExpression};
use overlay_engine::message::{
    BranchFailure, ColumnOrder, PartialStage, ScanMessage, ScanPath, ScanRequest, TopRows, ZoneAccess, ZonePayload,
    ZoneResult, ZoneScan,
};
use overlay_engine::segment::{
    Boundaries, HOUR_S, Measure, Resolution, SegmentStage, SeriesBoundaries, Statistic, ValueBoundaries,
};
use overlay_engine::wire_predicate::WirePredicate;
use overlay_scheduler::meter::Usage;
use overlay_scheduler::share::{Flow, Share};
use overlay_transport::convert::Wire;
use overlay_transport::convert::bounds::{
    check_column_count, check_cpu_time, check_partition_size, check_scan_size, check_unique, check_zone_size,
};
use overlay_transport::convert::membership::wire_code;
use overlay_transport::convert::query::parse_query_id;
use overlay_transport::grpc_status::{malformed, micros, millis, time_left_from_millis};
use overlay_transport::wire;
use overlay_transport::wire::scan_request::Stage;

pub(crate) fn scan_request_to_wire(request: ScanRequest) -> datafusion::error::Result<wire::ScanRequest> {
    let zone_list = |(id, zones): (PartitionId, _)| wire::ZoneList { partition: id.into_wire(), zones };
    Ok(wire::ScanRequest {
        query_id: request.query.0.to_be_bytes().to_vec(),
        attempt: request.attempt,
        team: request.team.into_wire(),
        weight: request.weight,
        client: request.client,
        time_left_ms: millis(request.time_left),
        hops: request.hops.into_wire(),
        leader: request.leader.id.to_string(),
        leader_incarnation: request.leader.incarnation,
        orders: request.orders.into_wire(),
        zones: request.zones.into_iter().map(zone_list).collect(),
        in_flight: u32::try_from(request.branch_concurrency).unwrap_or(u32::MAX),
        limit: request.limit,
        ..zone_scan_to_wire(&request.scan)?
    })
}

/// Converts the part of a request that describes the work per zone, leaving the query and routing fields empty.
pub fn zone_scan_to_wire(scan: &ZoneScan) -> datafusion::error::Result<wire::ScanRequest> {
    Ok(wire::ScanRequest {
        leaf: scan.leaf,
        schema: scan.table.clone().into_wire(),
        projection: scan.projection.iter().map(|column| to_u32(*column)).collect(),
        predicate: scan.predicate.encoded()?.to_vec(),
        scan_path: wire_code(&SCAN_PATHS, &scan.scan_path),
        stage: scan.stage.as_deref().map(stage_to_wire),
        ..Default::default()
    })
}

fn stage_to_wire(stage: &PartialStage) -> Stage {
    match stage {
        PartialStage::Aggregate(aggregate) => Stage::Aggregate(aggregate_to_wire(aggregate)),
        PartialStage::Segments(stage) => Stage::Segments(segments_to_wire(stage)),
        PartialStage::Top(TopRows { count, order }) => {
            let order = order.iter().map(|ColumnOrder { column, descending, nulls_first }| wire::ColumnOrder {
                column: to_u32(*column),
                descending: *descending,
                nulls_first: *nulls_first,
            });
            Stage::Top(wire::TopRows { count: to_u32(*count), order: order.collect() })
        }
    }
}

fn stage_from_wire(stage: Stage) -> Result<PartialStage, Failure> {
    Ok(match stage {
        Stage::Aggregate(aggregate) => PartialStage::Aggregate(aggregate_from_wire(aggregate)?),
        Stage::Segments(stage) => PartialStage::Segments(Box::new(segments_from_wire(stage)?)),
        Stage::Top(wire::TopRows { count, order }) => {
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
        kind: wire_code(&STATE_KINDS, &state.kind),
        arguments: state.arguments.iter().map(|argument| argument.0.clone()).collect(),
    };
    wire::PartialAggregate {
        keys: aggregate.keys.iter().map(|key| key.0.clone()).collect(),
        further_keys: to_u32(aggregate.extra_keys),
        states: aggregate.states.iter().map(state).collect(),
    }
}

fn aggregate_from_wire(aggregate: wire::PartialAggregate) -> Result<PartialAggregate, Failure> {
    let state = |state: wire::PartialState| {
        let kind = *STATE_KINDS.get(state.kind as usize).ok_or_else(|| malformed("unknown partial aggregate state"))?;
        Ok(PartialState { kind, arguments: state.arguments.into_iter().map(WireExpression).collect() })
    };
    Ok(PartialAggregate {
        keys: aggregate.keys.into_iter().map(WireExpression).collect(),
        extra_keys: aggregate.further_keys as usize,
        states: aggregate.states.into_iter().map(state).collect::<Result<_, Failure>>()?,
    })
}

fn segments_to_wire(SegmentStage { resolution, statistics, boundaries }: &SegmentStage) -> wire::SegmentStage {
    let Boundaries { constants, values, single_rows, common, tag, by_tag, are_recurring } = boundaries;
    let statistics = statistics.iter().map(|Statistic { column, measure }| wire::Statistic {
        column: to_u32(*column),
        measure: wire_code(&MEASURES, measure),
    });
    let values = values.iter().map(|(column, ValueBoundaries { thresholds, separates_nulls })| {
        let thresholds = thresholds.iter().copied().collect();
        (to_u32(*column), wire::ValueBoundaries { thresholds, separates_nulls: *separates_nulls })
    });
    wire::SegmentStage {
        resolution: wire_code(&RESOLUTIONS, resolution),
        statistics: statistics.collect(),
        constants: constants.iter().copied().map(to_u32).collect(),
        values: values.collect(),
        single_rows: single_rows.map(to_u32),
        common: Some(series_to_wire(common)),
        tag: tag.map(to_u32),
        by_tag: by_tag.iter().map(|(value, series)| (value.clone(), series_to_wire(series))).collect(),
        are_recurring: *are_recurring,
    }
}

/// Reads a segment stage. [`SegmentStage::schema`] checks its columns when the scan starts.
fn segments_from_wire(stage: wire::SegmentStage) -> Result<SegmentStage, Failure> {
    check_column_count(stage.constants.len())?;
    check_column_count(stage.values.len())?;
    check_column_count(stage.statistics.len().div_ceil(MEASURES.len()))?;
    let values = stage.values.into_iter().map(|(column, wire::ValueBoundaries { thresholds, separates_nulls })| {
        (column as usize, ValueBoundaries { thresholds: thresholds.into_iter().collect(), separates_nulls })
    });
    let by_tag = stage.by_tag.into_iter().map(|(value, series)| Ok((value, series_from_wire(series)?)));
    Ok(SegmentStage {
        resolution: *RESOLUTIONS.get(stage.resolution as usize).ok_or_else(|| malformed("unknown resolution"))?,
        statistics: stage.statistics.into_iter().map(statistic_from_wire).collect::<Result<_, _>>()?,
        boundaries: Boundaries {
            constants: stage.constants.into_iter().map(|column| column as usize).collect(),
            values: values.collect(),
            single_rows: stage.single_rows.map(|column| column as usize),
            common: series_from_wire(stage.common.unwrap_or_default())?,
            tag: stage.tag.map(|column| column as usize),
            by_tag: by_tag.collect::<Result<_, Failure>>()?,
            are_recurring: stage.are_recurring,
        },
    })
}

fn statistic_from_wire(wire::Statistic { column, measure }: wire::Statistic) -> Result<Statistic, Failure> {
    let measure = MEASURES.get(measure as usize).ok_or_else(|| malformed(format!("unknown measure {measure}")))?;
    Ok(measure.of(column as usize))
}

fn series_to_wire(series: &SeriesBoundaries) -> wire::SeriesBoundaries {
    wire::SeriesBoundaries {
        instants: series.instants.iter().copied().collect(),
        phases: series.phases.iter().copied().map(u32::from).collect(),
        has_constant_values: series.has_constant_values,
    }
}

fn series_from_wire(series: wire::SeriesBoundaries) -> Result<SeriesBoundaries, Failure> {
    if let Some(phase) = series.phases.iter().find(|phase| i64::from(**phase) >= HOUR_S) {
        return Err(malformed(format!("a segment starts {phase} s past the hour; expected less than {HOUR_S}")));
    }
    Ok(SeriesBoundaries {
        instants: series.instants.into_iter().collect(),
        phases: series.phases.into_iter().map(|phase| phase as u16).collect(),
        has_constant_values: series.has_constant_values,
    })
}

/// Takes the part of a request that describes the work per zone.
pub fn zone_scan_from_wire(request: &mut wire::ScanRequest) -> Result<ZoneScan, Failure> {
    check_column_count(request.projection.len())?;
    Ok(ZoneScan {
        table: Wire::from_wire(std::mem::take(&mut request.schema))?,
        leaf: request.leaf,
        projection: request.projection.iter().map(|column| *column as usize).collect(),
        predicate: WirePredicate::from_bytes(std::mem::take(&mut request.predicate)),
        stage: request.stage.take().map(stage_from_wire).transpose()?.map(Arc::new),
        scan_path: *SCAN_PATHS.get(request.scan_path as usize).ok_or_else(|| malformed("unknown scan path"))?,
        needs_only_latest: false,
    })
}

/// Converts the share under which a node schedules a request.
pub fn share_to_wire(Share { flow, client, query, weight }: &Share) -> wire::Share {
    wire::Share { query_id: query.to_string(), team: flow.0.clone().into_wire(), client: *client, weight: *weight }
}

/// Reads a share. Fails if its team or query id is malformed.
pub fn share_from_wire(share: Option<wire::Share>) -> Result<Share, Failure> {
    let wire::Share { query_id, team, client, weight } = share.unwrap_or_default();
    Ok(Share { flow: Flow(Wire::from_wire(team)?), client, query: parse_query_id(&query_id)?, weight })
}

/// Converts the resources that a node has used for a request.
pub fn usage_to_wire(Usage { cpu, bytes_sent, rows_scanned }: Usage) -> wire::Usage {
    wire::Usage { cpu_us: micros(cpu), bytes_sent, rows_scanned }
}

/// Reads a node's usage. Fails if a number is implausibly large.
pub fn usage_from_wire(usage: Option<wire::Usage>) -> Result<Usage, Failure> {
    let usage = usage.unwrap_or_default();
    Ok(Usage {
        cpu: check_cpu_time(Duration::from_micros(usage.cpu_us))?,
        bytes_sent: check_scan_size(usage.bytes_sent, "bytes sent")?,
        rows_scanned: check_scan_size(usage.rows_scanned, "rows scanned")?,
    })
}

pub(crate) fn scan_request_from_wire(mut request: wire::ScanRequest) -> Result<ScanRequest, Failure> {
    let scan = zone_scan_from_wire(&mut request)?;
    let wrong_length = |id: Vec<u8>| malformed(format!("query id has {} bytes; expected 16", id.len()));
    let query: [u8; 16] = request.query_id.try_into().map_err(wrong_length)?;
    let orders: Vec<ScanOrder> = Wire::from_wire(request.orders)?;
    let zone_list = |list: wire::ZoneList| Ok((PartitionId::from_wire(list.partition)?, list.zones));
    let zones = request.zones.into_iter().map(zone_list).collect::<Result<BTreeMap<_, _>, Failure>>()?;
    // A duplicate would be scanned twice and appear twice in the result.
    check_unique(orders.iter().flat_map(|order| &order.partitions), "partition")?;
    for zones in zones.values() {
        check_unique(zones, "zone")?;
    }
    Ok(ScanRequest {
        query: QueryId(u128::from_be_bytes(query)),
        attempt: request.attempt,
        team: Wire::from_wire(request.team)?,
        weight: request.weight,
        client: request.client,
        time_left: time_left_from_millis(request.time_left_ms),
        hops: Wire::from_wire(request.hops)?,
        leader: NodeInstance { id: Wire::from_wire(request.leader)?, incarnation: request.leader_incarnation },
        orders,
        zones,
        branch_concurrency: request.in_flight as usize,
        scan: Arc::new(scan),
        limit: request.limit,
    })
}

/// The wire code of a value is its index in this table. The same applies to the tables below.
const SCAN_PATHS: [ScanPath; 3] = [ScanPath::Any, ScanPath::NoIndex, ScanPath::Reference];

const STATE_KINDS: [StateKind; 5] =
    [StateKind::Count, StateKind::Sum, StateKind::Min, StateKind::Max, StateKind::Moments];

const RESOLUTIONS: [Resolution; 2] = [Resolution::Hour, Resolution::Zone];

const MEASURES: [Measure; 12] = [
    Measure::First,
    Measure::Varies,
    Measure::Count,
    Measure::Min,
    Measure::Max,
    Measure::SumHigh,
    Measure::SumLow,
    Measure::SumInexact,
    Measure::LastTime,
    Measure::Seconds,
    Measure::Mean,
    Measure::HasSpread,
];

const ZONE_ACCESSES: [ZoneAccess; 4] = [ZoneAccess::Scanned, ZoneAccess::Index, ZoneAccess::ZoneMap, ZoneAccess::Cache];

const FAILURE_KINDS: [FailureKind; 8] = [
    FailureKind::Unavailable,
    FailureKind::FailedPrecondition,
    FailureKind::DeadlineExceeded,
    FailureKind::DataLoss,
    FailureKind::ResourceExhausted,
    FailureKind::Internal,
    FailureKind::InvalidArgument,
    FailureKind::Unknown,
];

pub(crate) fn scan_message_to_wire(message: ScanMessage) -> wire::ScanReply {
    use wire::scan_reply::Message;
    let message = match message {
        ScanMessage::Zones(results) => {
            Message::Zones(wire::ZoneAnswers { answers: results.into_iter().map(zone_to_wire).collect() })
        }
        ScanMessage::Failed(failure) => Message::Failed(wire::BranchFailure {
            node: failure.node.to_string(),
            route: failure.route.into_wire(),
            code: wire_code(&FAILURE_KINDS, &failure.code),
            sqlstate: failure.state.map_or("", SqlState::code).to_owned(),
            message: failure.message,
            partitions: failure.partitions.into_wire(),
            load: failure.load.into_wire(),
            is_timeout: failure.is_timeout,
        }),
        ScanMessage::Done { work, skipped, load } => Message::Done(wire::ScanDone {
            node: work.node.to_string(),
            route: work.route.into_wire(),
            cpu_us: micros(work.cpu),
            rows_scanned: work.rows_scanned,
            bytes_scanned: work.bytes_scanned,
            bytes_sent: work.bytes_sent,
            skipped: skipped.into_wire(),
            load: load.into_wire(),
        }),
    };
    wire::ScanReply { message: Some(message) }
}

pub(crate) fn scan_message_from_wire(reply: wire::ScanReply) -> Result<ScanMessage, Failure> {
    use wire::scan_reply::Message;
    Ok(match reply.message.ok_or_else(|| malformed("empty scan response"))? {
        Message::Zones(zones) => {
            ScanMessage::Zones(zones.answers.into_iter().map(zone_from_wire).collect::<Result<_, _>>()?)
        }
        Message::Failed(failure) => ScanMessage::Failed(BranchFailure {
            node: Wire::from_wire(failure.node)?,
            route: Wire::from_wire(failure.route)?,
            code: FAILURE_KINDS.get(failure.code as usize).copied().unwrap_or(FailureKind::Internal),
            state: SqlState::from_code(&failure.sqlstate),
            message: failure.message,
            partitions: Wire::from_wire(failure.partitions)?,
            load: Wire::from_wire(failure.load)?,
            is_timeout: failure.is_timeout,
        }),
        Message::Done(done) => ScanMessage::Done {
            work: NodeWork {
                node: Wire::from_wire(done.node)?,
                route: Wire::from_wire(done.route)?,
                cpu: check_cpu_time(Duration::from_micros(done.cpu_us))?,
                rows_scanned: check_scan_size(done.rows_scanned, "rows scanned")?,
                bytes_scanned: check_scan_size(done.bytes_scanned, "bytes scanned")?,
                bytes_sent: check_scan_size(done.bytes_sent, "bytes sent")?,
            },
            skipped: Wire::from_wire(done.skipped)?,
            load: Wire::from_wire(done.load)?,
        },
    })
}

/// Converts a zone result for sending. In the protobuf message, `asked` is the requested partition, `how` the access
/// method, `cut` marks a zone truncated by a limit, and `sharing` counts the following results that share this result's
/// block.
fn zone_to_wire(result: ZoneResult) -> wire::ZoneAnswer {
    let (checksum, block, result_count) = match result.payload {
        ZonePayload::Packed { bytes, xxh3, result_count } => (xxh3, bytes, result_count),
        // Unpacked payloads go only to consumers in this process, so they never reach the wire.
        ZonePayload::None | ZonePayload::Stored(_) | ZonePayload::Batch(_) | ZonePayload::Block { .. } => {
            (0, Bytes::new(), 1)
        }
    };
    wire::ZoneAnswer {
        asked: result.requested.into_wire(),
        partition: result.partition.into_wire(),
        zone: result.zone,
        zone_count: result.zone_count,
        part: result.part,
        last: result.is_last_part,
        rows: result.rows,
        rows_scanned: result.rows_scanned,
        bytes_scanned: result.bytes_scanned,
        cpu_ns: u64::try_from(result.cpu.as_nanos()).unwrap_or(u64::MAX),
        how: wire_code(&ZONE_ACCESSES, &result.access),
        cut: result.truncated,
        node: result.node.to_string(),
        checksum,
        block,
        sharing: result_count.saturating_sub(1),
    }
}

fn zone_from_wire(result: wire::ZoneAnswer) -> Result<ZoneResult, Failure> {
    let unknown_access = || malformed(format!("unknown zone access method {}", result.how));
    let result_count = result.sharing.saturating_add(1);
    Ok(ZoneResult {
        requested: Wire::from_wire(result.asked)?,
        partition: Wire::from_wire(result.partition)?,
        zone: result.zone,
        following_zones: 0,
        zone_count: result.zone_count,
        part: result.part,
        is_last_part: result.last,
        rows: check_partition_size(result.rows, "rows")?,
        rows_scanned: check_partition_size(result.rows_scanned, "rows scanned")?,
        bytes_scanned: check_zone_size(result.bytes_scanned, "bytes scanned")?,
        cpu: check_cpu_time(Duration::from_nanos(result.cpu_ns))?,
        access: *ZONE_ACCESSES.get(result.how as usize).ok_or_else(unknown_access)?,
        truncated: result.cut,
        node: Wire::from_wire(result.node)?,
        payload: match result.block.is_empty() {
            true => ZonePayload::None,
            false => ZonePayload::Packed { bytes: result.block, xxh3: result.checksum, result_count },
        },
    })
}
