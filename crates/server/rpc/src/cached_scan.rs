//! The key and byte layout of a scan result in the host cache. Keys and entries reuse the protobuf messages that nodes
//! exchange.

use bytes::Bytes;
use overlay_core::PartitionId;
use overlay_engine::message::{ScanMessage, ZoneResult, ZoneScan};
use overlay_host::{CacheKey, EntryKind};
use overlay_transport::convert::Wire;
use overlay_transport::wire;
use prost::Message;

use crate::convert_scan::{scan_message_from_wire, scan_message_to_wire, zone_scan_to_wire};

/// Returns the cache key of a scan, or `None` if the scan cannot be serialized. Partition ids are content hashes, so an
/// entry cannot become stale.
pub fn key(partitions: &[PartitionId], scan: &ZoneScan) -> Option<CacheKey> {
    let mut partitions = partitions.to_vec();
    partitions.sort_unstable();
    let order = wire::ScanOrder { path: Vec::new(), partitions: partitions.into_wire() };
    // The result does not depend on which plan leaf requested it.
    let request = wire::ScanRequest { leaf: 0, orders: vec![order], ..zone_scan_to_wire(scan).ok()? };
    Some(CacheKey::new(EntryKind::Scan, &[&request.encode_to_vec()]))
}

/// Serializes the zone results of each scan message.
pub fn encode(messages: Vec<Vec<ZoneResult>>) -> Vec<Bytes> {
    let encode_message =
        |zones| scan_message_to_wire(ScanMessage::Zones(zones)).encode_length_delimited_to_vec().into();
    messages.into_iter().map(encode_message).collect()
}

/// Deserializes an entry written by [`encode`] without copying its rows.
pub fn decode(mut entry: Bytes) -> Option<Vec<Vec<ZoneResult>>> {
    let mut messages = Vec::new();
    while !entry.is_empty() {
        let reply = wire::ScanReply::decode_length_delimited(&mut entry).ok()?;
        let ScanMessage::Zones(zones) = scan_message_from_wire(reply).ok()? else { return None };
        messages.push(zones);
    }
    Some(messages)
}
