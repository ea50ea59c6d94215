//! Injects faults into the message stream of a scan between two nodes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use fastrand::Rng;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use overlay_columnar::encoding::checksum;
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_core::api::reason::FailureKind;
use overlay_engine::exchange::scan_relay::{RemoteError, ScanStream};
use overlay_engine::message::{ScanMessage, ZonePayload, ZoneResult};

/// The fault injected into one call. Numbers are message indexes or counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    None,
    /// The call fails before the stream starts.
    RefuseConnection,
    /// The stream fails after this many messages.
    CutAfter(usize),
    /// The stream ends early, without an error, after this many messages.
    EndAfter(usize),
    /// This message is delivered twice.
    Duplicate(usize),
    /// The message at the first index is delayed by the second number of messages.
    Delay(usize, usize),
    /// One byte of this message is corrupted.
    Corrupt(usize),
    /// One byte of every message is corrupted.
    CorruptAll,
    /// This message is dropped.
    DropMessage(usize),
}

impl Fault {
    pub fn random(rng: &mut Rng) -> Fault {
        let index = rng.usize(0..8);
        match rng.u8(0..9) {
            0 => Fault::RefuseConnection,
            1..=3 => Fault::CutAfter(index),
            4 => Fault::EndAfter(index),
            5 => Fault::Duplicate(index),
            6 => Fault::Delay(index, rng.usize(1..4)),
            7 => Fault::Corrupt(index),
            _ => Fault::DropMessage(index),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Fault::None => "none",
            Fault::RefuseConnection => "refuse",
            Fault::CutAfter(_) => "cut",
            Fault::EndAfter(_) => "end",
            Fault::Duplicate(_) => "duplicate",
            Fault::Delay(..) => "delay",
            Fault::Corrupt(_) | Fault::CorruptAll => "damage",
            Fault::DropMessage(_) => "lose",
        }
    }

    pub fn breaks_the_link(self) -> bool {
        matches!(self, Fault::RefuseConnection | Fault::CutAfter(_))
    }
}

pub fn unavailable(message: &str) -> RemoteError {
    RemoteError::new(FailureKind::Unavailable, message)
}

/// Applies a fault to a stream. Some zones are also split into parts, as large zones are in production.
pub fn inject_fault(
    messages: ScanStream,
    fault: Fault,
    schema: SchemaRef,
    mut rng: Rng,
) -> BoxStream<'static, Result<ScanMessage, RemoteError>> {
    let mut state = FaultState { fault, count: 0, delayed: None };
    let split = messages.flat_map(move |message| stream::iter(split_randomly(message, &schema, &mut rng)));
    let terminated = split.map(Some).chain(stream::iter([None]));
    terminated
        .scan((), move |(), message| std::future::ready(state.step(message)))
        .flat_map(stream::iter)
        .then(|message| async {
            // Let the streams of other links interleave with this one.
            tokio::task::yield_now().await;
            message
        })
        .boxed()
}

/// A link that is cut after a number of messages, counted over all streams in both directions.
pub struct LinkCut {
    /// The number of messages that may still pass; negative once the link is cut.
    pub remaining: AtomicIsize,
}

impl LinkCut {
    pub fn is_down(&self) -> bool {
        self.remaining.load(Ordering::Relaxed) < 0
    }

    /// Counts one message. Returns false if the link is cut.
    fn try_pass(&self) -> bool {
        self.remaining.fetch_sub(1, Ordering::Relaxed) > 0
    }
}

/// Passes messages through until the link is cut, then fails the stream.
pub fn fail_when_cut(
    messages: BoxStream<'static, Result<ScanMessage, RemoteError>>,
    cut: Arc<LinkCut>,
) -> BoxStream<'static, Result<ScanMessage, RemoteError>> {
    messages
        .scan(false, move |has_failed, message| {
            let next = match (*has_failed, cut.try_pass()) {
                (true, _) => None,
                (false, true) => Some(message),
                (false, false) => Some(Err(unavailable("the link was cut"))),
            };
            *has_failed = matches!(next, Some(Err(_)));
            std::future::ready(next)
        })
        .boxed()
}

struct FaultState {
    fault: Fault,
    count: usize,
    /// The remaining delay in messages, and the delayed message.
    delayed: Option<(usize, ScanMessage)>,
}

impl FaultState {
    /// Returns the messages to emit for one input message, or `None` to end the stream.
    fn step(&mut self, message: Option<ScanMessage>) -> Option<VecDeque<Result<ScanMessage, RemoteError>>> {
        let Some(mut message) = message else {
            return Some(self.delayed.take().into_iter().map(|(_, message)| Ok(message)).collect());
        };
        let index = self.count;
        self.count += 1;
        let mut out = VecDeque::new();
        match self.fault {
            Fault::CutAfter(end) if index > end => return None,
            Fault::CutAfter(end) if index == end => return Some([Err(unavailable("the link was cut"))].into()),
            Fault::EndAfter(end) if index >= end => return None,
            Fault::DropMessage(target) if index == target => return Some(out),
            Fault::Delay(target, delay) if index == target => {
                self.delayed = Some((delay, message));
                return Some(out);
            }
            Fault::Duplicate(target) if index == target => out.push_back(Ok(message.clone())),
            Fault::Corrupt(target) if index == target => corrupt(&mut message),
            Fault::CorruptAll => corrupt(&mut message),
            _ => {}
        }
        out.push_back(Ok(message));
        match self.delayed.take() {
            Some((1, message)) => out.push_back(Ok(message)),
            Some((delay, message)) => self.delayed = Some((delay - 1, message)),
            None => {}
        }
        Some(out)
    }
}

fn corrupt(message: &mut ScanMessage) {
    let ScanMessage::Zones(zone_results) = message else { return };
    for zone_result in zone_results {
        if let ZonePayload::Packed { bytes, .. } = &mut zone_result.payload {
            let mut corrupted = bytes.to_vec();
            let middle = corrupted.len() / 2;
            corrupted[middle] ^= 1;
            *bytes = corrupted.into();
        }
    }
}

/// Decodes the rows of a zone result without verifying the checksum.
pub fn decode_rows(zone_result: &ZoneResult, schema: &SchemaRef) -> Option<RecordBatch> {
    match &zone_result.payload {
        ZonePayload::None | ZonePayload::Stored(_) => None,
        ZonePayload::Batch(batch) => Some(batch.clone()),
        ZonePayload::Block { block, .. } => block.to_batch().ok(),
        ZonePayload::Packed { bytes, .. } => RowBlock::open(bytes.clone(), schema).ok()?.to_batch().ok(),
    }
}

/// Randomly splits a multi-zone message into one message per zone, and some zones into two parts.
fn split_randomly(message: ScanMessage, schema: &SchemaRef, rng: &mut Rng) -> Vec<ScanMessage> {
    let ScanMessage::Zones(zone_results) = &message else { return vec![message] };
    let Some(batch) =
        zone_results.first().filter(|first| is_intact(first, zone_results.len())).and_then(|a| decode_rows(a, schema))
    else {
        return vec![message];
    };
    if rng.bool() {
        return vec![message];
    }
    let mut messages = Vec::new();
    let mut offset = 0;
    for zone_result in zone_results {
        let rows = zone_result.rows as usize;
        let split_at = if rows > 1 && rng.bool() { rng.usize(1..rows) } else { rows };
        for (part, from, until) in [(0, offset, offset + split_at), (1, offset + split_at, offset + rows)] {
            if part == 0 || from < until {
                let payload =
                    if from < until { pack_rows(&batch.slice(from, until - from)) } else { ZonePayload::None };
                let is_last_part = until == offset + rows;
                let rows = (until - from) as u64;
                messages.push(ScanMessage::Zones(vec![ZoneResult {
                    part,
                    is_last_part,
                    rows,
                    payload,
                    ..zone_result.clone()
                }]));
            }
        }
        offset += rows;
    }
    messages
}

/// Returns whether the payload is intact and contains `zones` complete zones. A payload that was corrupted on an
/// earlier hop must not get a new checksum.
fn is_intact(zone_result: &ZoneResult, zones: usize) -> bool {
    let ZonePayload::Packed { bytes, xxh3, result_count } = &zone_result.payload else { return false };
    *xxh3 == checksum(bytes) && *result_count as usize == zones && zone_result.part == 0 && zone_result.is_last_part
}

fn pack_rows(rows: &RecordBatch) -> ZonePayload {
    let bytes = RowBlock::from_batch(rows).expect("rows that were decoded can be encoded again").bytes().clone();
    ZonePayload::Packed { xxh3: checksum(&bytes), bytes, result_count: 1 }
}
