//! A scan in the host's cache: its key, and what it gave, in the form in which both cross a link.

use bytes::Bytes;
use overlay_core::PartitionId;
use overlay_engine::message::{ScanMessage, ZoneAnswer, ZoneScan};
use overlay_host::{CacheKey, EntryKind};
use overlay_transport::convert::membership::partition_ref;
use overlay_transport::wire;
use prost::Message;

use super::convert_scan::{scan_message_from_wire, scan_message_to_wire, zone_scan_to_wire};

/// Partitions are named by their content, so what is found under it cannot be stale. `None` if the scan cannot be sent.
pub fn key(partitions: &[PartitionId], scan: &ZoneScan) -> Option<CacheKey> {
    let mut partitions = partitions.to_vec();
    partitions.sort_unstable();
    let order = wire::ScanOrder { path: Vec::new(), partitions: partitions.iter().map(partition_ref).collect() };
    // Which leaf of which plan asks makes no difference.
    let asked = wire::ScanRequest { leaf: 0, orders: vec![order], ..zone_scan_to_wire(scan).ok()? };
    Some(CacheKey::of(EntryKind::Scan, &[&asked.encode_to_vec()]))
}

/// The zones of each message.
pub fn encode(messages: Vec<Vec<ZoneAnswer>>) -> Vec<Bytes> {
    let encode = |zones| scan_message_to_wire(ScanMessage::Zones(zones)).encode_length_delimited_to_vec().into();
    messages.into_iter().map(encode).collect()
}

/// The same back; their rows stay where they lie.
pub fn decode(mut entry: Bytes) -> Option<Vec<Vec<ZoneAnswer>>> {
    let mut messages = Vec::new();
    while !entry.is_empty() {
        let reply = wire::ScanReply::decode_length_delimited(&mut entry).ok()?;
        let ScanMessage::Zones(zones) = scan_message_from_wire(reply).ok()? else { return None };
        messages.push(zones);
    }
    Some(messages)
}
