//! Wire representation of queries and their results.

use overlay_columnar::encoding::{ChunkMeta, ENCODINGS};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{BoundingBox, Circle, Dialect, QueryKind, QuerySpec, RangeFilter};
use overlay_core::api::response::{
    CoverageSummary, Footer, MissingPartition, NodeWork, QueryHandle, QueryState, QueryStatus, UnassignedDays,
};
use overlay_core::api::write::WriteRequest;
use overlay_core::time_zone::TimeZone;
use overlay_core::{DateRange, Link};

use super::{Wire, message, representation, required};
use crate::chunk_batch::ChunkBatch;
use crate::chunk_message::ChunkMessage;
use crate::grpc_status::{malformed, millis, time_left_from_millis};
use crate::wire;

pub fn parse_query_id(uid: &str) -> Result<QueryId, Failure> {
    uid.parse().map_err(|_| {
        let excerpt: String = uid.chars().take(40).collect();
        Failure::new(Reason::InvalidQueryId, format!("invalid query id {excerpt:?}"))
    })
}

pub(crate) fn parse_query_state(name: &str) -> Result<QueryState, Failure> {
    QueryState::from_name(name).ok_or_else(|| malformed(format!("unknown query state {name:?}")))
}

fn encoding_to_wire(name: &str) -> wire::Encoding {
    match name {
        "json" => wire::Encoding::Json,
        "packed" => wire::Encoding::Packed,
        _ => wire::Encoding::ArrowIpc,
    }
}

fn encoding_from_wire(encoding: i32) -> Result<&'static str, Failure> {
    let name = match wire::Encoding::try_from(encoding) {
        Ok(wire::Encoding::ArrowIpc) => "arrow_ipc",
        Ok(wire::Encoding::Json) => "json",
        Ok(wire::Encoding::Packed) => "packed",
        Err(_) => return Err(malformed(format!("unknown encoding {encoding}"))),
    };
    let entry = ENCODINGS.iter().find(|entry| entry.name == name);
    entry.map(|entry| entry.name).ok_or_else(|| malformed(format!("the encoding {name} is not available")))
}

pub(crate) fn spec_to_wire(spec: QuerySpec, client_id: &str) -> wire::QueryRequest {
    let ask = match spec.kind {
        QueryKind::Sql(sql) => wire::query_request::Ask::Sql(sql),
        QueryKind::Range(filter) => wire::query_request::Ask::Range(wire::RangeQuery {
            table: filter.table.unwrap_or_default(),
            parameter: filter.parameter,
            min_value: filter.min,
            max_value: filter.max,
            date_start: filter.dates.map(|dates| dates.from.compact()),
            date_end: filter.dates.map(|dates| dates.to.compact()),
            lat_min: filter.bbox.map(|bbox| bbox.south),
            lat_max: filter.bbox.map(|bbox| bbox.north),
            lon_min: filter.bbox.map(|bbox| bbox.west),
            lon_max: filter.bbox.map(|bbox| bbox.east),
            near: filter.near.map(|Circle { latitude, longitude, radius_km }| wire::Circle {
                latitude,
                longitude,
                radius_km,
            }),
            agency: filter.agency,
            site_contains: filter.site_contains,
            hour: filter.hour.map(u32::from),
            aqi_min: filter.aqi_min.map(i32::from),
            columns: filter.columns,
        }),
    };
    wire::QueryRequest {
        ask: Some(ask),
        team: spec.team.into_wire(),
        tables: spec.tables.into_wire(),
        encoding: encoding_to_wire(spec.encoding).into(),
        time_left_ms: spec.time_left.map(millis).unwrap_or(0),
        allow_partial: spec.allow_partial,
        require_current: spec.require_current,
        limit: spec.limit,
        cancel_on_disconnect: spec.cancel_on_disconnect,
        wait: spec.wait_for_totals,
        client_id: client_id.to_owned(),
        fixed_order: spec.fixed_order,
        in_parts: spec.is_read_in_parts,
        parameters_only: spec.parameters_only,
        postgres_dialect: spec.dialect == Dialect::Postgres,
        ticket_rows: spec.ticket_rows,
        change_id: spec.write.as_ref().map_or(0, |write| write.change),
        token_hash: spec.write.and_then(|write| write.token_hash),
        time_zone: (spec.time_zone != TimeZone::UTC).then(|| spec.time_zone.to_string()),
    }
}

pub fn spec_from_wire(request: wire::QueryRequest) -> Result<QuerySpec, Failure> {
    let kind = match request.ask.ok_or_else(|| malformed("the query is empty; set either range or sql"))? {
        wire::query_request::Ask::Sql(sql) => QueryKind::Sql(sql),
        wire::query_request::Ask::Range(range) => QueryKind::Range(filter_from_wire(range)?),
    };
    let time_zone = request.time_zone.as_deref().map(str::parse::<TimeZone>).transpose();
    Ok(QuerySpec {
        kind,
        time_zone: time_zone
            .map_err(|error| Failure::new(Reason::InvalidQuery, error.to_string()))?
            .unwrap_or_default(),
        team: Wire::from_wire(request.team)?,
        tables: Wire::from_wire(request.tables)?,
        encoding: encoding_from_wire(request.encoding)?,
        time_left: (request.time_left_ms > 0).then(|| time_left_from_millis(request.time_left_ms)),
        allow_partial: request.allow_partial,
        require_current: request.require_current,
        limit: request.limit,
        fixed_order: request.fixed_order,
        is_read_in_parts: request.in_parts,
        parameters_only: request.parameters_only,
        dialect: if request.postgres_dialect { Dialect::Postgres } else { Dialect::Overlay },
        ticket_rows: request.ticket_rows,
        write: (request.change_id != 0)
            .then_some(WriteRequest { change: request.change_id, token_hash: request.token_hash }),
        cancel_on_disconnect: request.cancel_on_disconnect,
        wait_for_totals: request.wait,
    })
}

fn filter_from_wire(range: wire::RangeQuery) -> Result<RangeFilter, Failure> {
    let dates = DateRange::from_bounds(Wire::from_wire(range.date_start)?, Wire::from_wire(range.date_end)?);
    let bbox = match (range.lat_min, range.lon_min, range.lat_max, range.lon_max) {
        (None, None, None, None) => None,
        (south, west, north, east) => Some(BoundingBox {
            south: south.unwrap_or(-90.0),
            west: west.unwrap_or(-180.0),
            north: north.unwrap_or(90.0),
            east: east.unwrap_or(180.0),
        }),
    };
    if let Some(BoundingBox { south, west, north, east }) = bbox {
        if south > north {
            return Err(malformed(format!("lat_min {south} is greater than lat_max {north}")));
        }
        // A longitude beyond ±180 would match only part of the intended area. A box that spans the whole map is
        // allowed.
        let is_out_of_range = west.abs() > 180.0 || east.abs() > 180.0;
        if is_out_of_range && !(west <= -180.0 && east >= 180.0) {
            let problem = format!("lon_min {west} and lon_max {east} must be between -180 and 180 degrees");
            return Err(malformed(format!(
                "{problem}; for a box that crosses 180 degrees, make lon_min greater than lon_max"
            )));
        }
    }
    let hour = range.hour.map(|hour| u8::try_from(hour).ok().filter(|hour| *hour < 24).ok_or(hour)).transpose();
    let aqi_min = range.aqi_min.map(|min| i16::try_from(min).map_err(|_| min)).transpose();
    Ok(RangeFilter {
        agency: range.agency,
        site_contains: range.site_contains,
        hour: hour.map_err(|hour| malformed(format!("hour {hour} is out of range; it must be between 0 and 23")))?,
        aqi_min: aqi_min.map_err(|min| malformed(format!("aqi_min {min} is out of range for an air quality index")))?,
        table: Wire::from_wire(range.table)?,
        parameter: range.parameter,
        min: range.min_value,
        max: range.max_value,
        dates,
        bbox,
        near: range
            .near
            .map(|near| Circle::new(near.latitude, near.longitude, near.radius_km).map_err(malformed))
            .transpose()?,
        columns: range.columns,
    })
}

pub fn batch_to_wire(message: ChunkMessage) -> ChunkBatch {
    ChunkBatch {
        chunks: message.chunks.into_wire(),
        data: message.data,
        checksum: message.checksum,
        partial: message.partial,
        stale: message.stale.into_wire(),
        footer: message.footer.into_wire(),
        schema: message.schema,
        uid: String::new(),
        tables_version: message.tables_version.map(|version| version.to_be_bytes().to_vec()).unwrap_or_default(),
    }
}

pub(crate) fn batch_from_wire(batch: ChunkBatch) -> Result<ChunkMessage, Failure> {
    Ok(ChunkMessage {
        chunks: Wire::from_wire(batch.chunks)?,
        data: batch.data,
        slices: Vec::new(),
        checksum: batch.checksum,
        partial: batch.partial,
        stale: Wire::from_wire(batch.stale)?,
        schema: batch.schema,
        tables_version: batch.tables_version.try_into().ok().map(u128::from_be_bytes),
        total_chunks: None,
        footer: Wire::from_wire(batch.footer)?,
    })
}

pub fn chunk_to_wire(id: QueryId, message: ChunkMessage, state: QueryState) -> wire::ChunkReply {
    let meta = message.chunks.first().copied();
    wire::ChunkReply {
        uid: id.to_string(),
        chunk_index: meta.map_or(0, |meta| meta.index),
        total_chunks: message.total_chunks,
        data: message.data.to_contiguous(),
        is_last: meta.is_some_and(|meta| meta.is_last),
        status: state.name().to_owned(),
        rows: meta.map_or(0, |meta| meta.rows),
        checksum: message.checksum,
        partial: message.partial,
        stale: message.stale.into_wire(),
        footer: message.footer.into_wire(),
        schema: message.schema,
    }
}

pub(crate) fn chunk_from_wire(reply: wire::ChunkReply) -> Result<ChunkMessage, Failure> {
    let bytes = reply.data.len() as u64;
    Ok(ChunkMessage {
        chunks: vec![ChunkMeta { index: reply.chunk_index, rows: reply.rows, is_last: reply.is_last, bytes }],
        data: reply.data.into(),
        slices: Vec::new(),
        checksum: reply.checksum,
        partial: reply.partial,
        stale: Wire::from_wire(reply.stale)?,
        schema: reply.schema,
        tables_version: None,
        total_chunks: reply.total_chunks,
        footer: Wire::from_wire(reply.footer)?,
    })
}

representation!(QueryId as String, |id| id.to_string(), |uid| parse_query_id(&uid));
representation!(QueryState as String, |state| state.name().to_owned(), |name| parse_query_state(&name));
representation!(
    Link as wire::LinkEnds,
    |link| wire::LinkEnds { a: link.ends().0.to_string(), b: link.ends().1.to_string() },
    |ends| Ok(Link::between(&ends.a.as_str().into(), &ends.b.as_str().into()))
);
required!(CoverageSummary as wire::Coverage, "the footer has no coverage");

message! {
    QueryHandle as wire::QueryReply { total_chunks, total_records, hops, partial_allowed, id: uid, state: status }
}
message! {
    QueryStatus as wire::QueryStatus {
        total_chunks, total_records, records_so_far, partial, footer, id: uid, state: status,
    }
}
message! {
    Footer as wire::Footer {
        rows, coverage, id: uid, state: status, elapsed: elapsed_us, queue_time: queued_us, planning_time: planned_us,
        is_cached: cached, work: nodes, adopted_links, retries, stale,
    }
    derived { rows_scanned, bytes_scanned }
}
message! {
    CoverageSummary as wire::Coverage {
        manifest_version, partitions, answered, pruned, not_needed, gaps, unannounced_nodes,
        unassigned_days,
    }
}

message! { ChunkMeta as wire::ChunkMeta { rows, is_last, bytes, index: chunk_index } }
message! { NodeWork as wire::NodeWork { node, route, rows_scanned, bytes_scanned, bytes_sent, cpu: cpu_us } }
message! { MissingPartition as wire::Gap { date, partition, node, route, code, message } }
message! { UnassignedDays as wire::UnassignedDays { table, from, to, rows, team } }
