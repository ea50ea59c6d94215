//! Decodes a segment, and finds the times of the rows in its damaged records.
//!
//! A [`Label`] with its own checksum precedes each record, and is written together with it. Release 0.2.0 wrote none.

use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::ipc::reader::StreamReader;
use overlay_columnar::encoding::checksum;
use overlay_core::lengths::to_u32;
use overlay_core::stats::Bounds;

use super::small_records;

pub const HEADER_BYTES: usize = 16;
const LABEL_BYTES: usize = HEADER_BYTES + 40;
/// The smallest unit that a disk writes as a whole.
const SECTOR_BYTES: usize = 512;
/// The last eight bytes of an Arrow IPC stream, in little-endian order.
const END_OF_STREAM: u64 = 0xffff_ffff;

/// The intact records of a segment.
#[derive(Debug, Default, PartialEq)]
pub struct Records {
    pub batches: Vec<RecordBatch>,
    /// The offset at which the record of each batch ends.
    pub ends: Vec<u64>,
    /// Whether the segment ends with bytes that are not a record, as after a crash during an append.
    pub is_torn: bool,
    /// Whether a record is invalid or missing in a way that a crash does not explain.
    pub is_damaged: bool,
    /// The Unix times in seconds of the rows in all such records, if they are known.
    pub lost_s: Option<Bounds<i64>>,
}

/// States the Unix times in seconds of the rows in a record, so that its loss affects no others.
#[derive(Debug, Clone, Copy)]
pub struct Label {
    pub record_s: Bounds<i64>,
    /// The times of this record and of all earlier ones in its segment.
    pub segment_s: Bounds<i64>,
}

impl Label {
    /// Returns the label followed by `record`, to be written at `offset` in their segment.
    pub fn prepend_to(self, record: &[u8], offset: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(LABEL_BYTES + record.len());
        bytes.resize(HEADER_BYTES, 0);
        bytes.extend(to_u32(offset).to_le_bytes());
        bytes.extend(to_u32(record.len()).to_le_bytes());
        for time in [self.record_s.min, self.record_s.max, self.segment_s.min, self.segment_s.max] {
            bytes.extend(time.to_le_bytes());
        }
        write_header(&mut bytes);
        bytes.extend_from_slice(record);
        bytes
    }

    /// Returns the label at `offset` and the position of its record, if the label is intact.
    fn decode(segment: &[u8], offset: usize) -> Option<(Label, Range<usize>)> {
        let start = offset + LABEL_BYTES;
        let payload = first_payload(segment.get(offset..start)?)?;
        let (length, rest) = payload.strip_prefix(&to_u32(offset).to_le_bytes())?.split_first_chunk::<4>()?;
        let times: [[u8; 8]; 4] = rest.as_chunks::<8>().0.try_into().ok()?;
        let [min, max, first, last] = times.map(i64::from_le_bytes);
        let label = Label { record_s: Bounds { min, max }, segment_s: Bounds { min: first, max: last } };
        Some((label, start..start.checked_add(u32::from_le_bytes(*length) as usize)?))
    }
}

/// Decodes records, skipping invalid bytes.
pub fn decode_records(bytes: &[u8]) -> Records {
    decode_segment(bytes, 0)
}

/// Like [`decode_records`], for a segment of which at least `synced_bytes` are known to have been synced.
pub fn decode_segment(bytes: &[u8], synced_bytes: u64) -> Records {
    let mut records = Records::default();
    let mut lost = Vec::new();
    let mut has_unknown_loss = false;
    // The end of the last record that was found, whether or not it is intact.
    let mut end = 0;
    let mut offset = 0;
    while offset < bytes.len() {
        let batch = if let Some((label, record)) = Label::decode(bytes, offset) {
            let batch = bytes.get(record.clone()).and_then(decode_first).map(|(batch, _)| batch);
            if has_unknown_loss || offset > end {
                lost.push(label.segment_s);
                has_unknown_loss = false;
            }
            if batch.is_none() {
                if record.end as u64 > synced_bytes && may_be_torn(bytes, &record) {
                    end = offset;
                    break;
                }
                lost.push(label.record_s);
            }
            end = record.end;
            batch
        } else if let Some((batch, length)) = decode_first(&bytes[offset..]) {
            // No record is as short as a label.
            has_unknown_loss |= offset != end && offset != end + LABEL_BYTES;
            end = offset + length;
            Some(batch)
        } else {
            offset += 1;
            continue;
        };
        if let Some(batch) = batch {
            records.batches.push(batch);
            records.ends.push(end as u64);
        }
        offset = end;
    }
    let rest = bytes.get(end..).unwrap_or_default();
    // A segment is extended with zeros in advance.
    records.is_torn = !is_zero(rest);
    has_unknown_loss |= (end as u64) < synced_bytes || is_whole_record(rest);
    records.is_damaged = has_unknown_loss || !lost.is_empty();
    if !has_unknown_loss {
        records.lost_s = lost.into_iter().reduce(Bounds::hull);
    }
    records
}

/// Returns whether a crash explains an invalid record: it is the last one, and a part of it was never written.
fn may_be_torn(segment: &[u8], record: &Range<usize>) -> bool {
    let Some(bytes) = segment.get(record.clone()) else { return true };
    let (first, others) = bytes.split_at(bytes.len().min(SECTOR_BYTES - record.start % SECTOR_BYTES));
    // An intact record can end with a few zeros.
    let has_empty_sector = others.chunks(SECTOR_BYTES).chain([first]).any(|part| part.len() >= 8 && is_zero(part));
    is_zero(&segment[record.end..]) && (has_empty_sector || bytes.ends_with(&[0; 8]))
}

/// Returns whether invalid `bytes` are a record without a label that was written up to its end.
fn is_whole_record(bytes: &[u8]) -> bool {
    let Some(last) = bytes.last_chunk::<8>() else { return false };
    let has_end = (u64::from_le_bytes(*last) ^ END_OF_STREAM).count_ones() <= 1;
    match payload_length(bytes) {
        Some(length) => has_end && bytes.len().checked_sub(HEADER_BYTES) == Some(length),
        None => has_end && bytes.len() > LABEL_BYTES && !is_zero(&bytes[..HEADER_BYTES]),
    }
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Returns the rows and the length of the record with which `bytes` start.
fn decode_first(bytes: &[u8]) -> Option<(RecordBatch, usize)> {
    let payload = first_payload(bytes)?;
    let length = HEADER_BYTES + payload.len();
    if length == LABEL_BYTES {
        return None;
    }
    let stream = small_records::decompress(payload)?;
    let batch = StreamReader::try_new(&*stream, None).ok()?.next()?.ok()?;
    Some((batch, length))
}

/// Fills in the first [`HEADER_BYTES`] of a record.
pub fn write_header(record: &mut [u8]) {
    let length = to_u32(record.len() - HEADER_BYTES).to_le_bytes();
    let payload_checksum = checksum(&record[HEADER_BYTES..]);
    record[..4].copy_from_slice(&length);
    record[4..8].copy_from_slice(&checksum(&length).to_le_bytes()[..4]);
    record[8..HEADER_BYTES].copy_from_slice(&payload_checksum.to_le_bytes());
}

/// Returns the payload of the record with which `bytes` start, if that is intact.
pub fn first_payload(bytes: &[u8]) -> Option<&[u8]> {
    let length = payload_length(bytes)?;
    let (payload_checksum, rest) = bytes.get(8..)?.split_first_chunk::<8>()?;
    let payload = rest.get(..length)?;
    (checksum(payload) == u64::from_le_bytes(*payload_checksum)).then_some(payload)
}

fn payload_length(bytes: &[u8]) -> Option<usize> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    rest.starts_with(&checksum(length).to_le_bytes()[..4]).then_some(u32::from_le_bytes(*length) as usize)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Int64Array};

    use super::*;
    use crate::log::encode_record;

    fn batch(value: i64) -> RecordBatch {
        RecordBatch::try_from_iter([("n", Arc::new(Int64Array::from(vec![value])) as ArrayRef)]).unwrap()
    }

    fn record(value: i64) -> Vec<u8> {
        encode_record(&batch(value)).unwrap()
    }

    /// Returns a segment with the times 0, 1 and 2, and the length of each labelled record.
    fn labelled() -> (Vec<u8>, usize) {
        let mut bytes = Vec::new();
        for time in 0..3 {
            let label = Label { record_s: Bounds { min: time, max: time }, segment_s: Bounds { min: 0, max: time } };
            bytes.extend(label.prepend_to(&record(time), bytes.len()));
        }
        (bytes, LABEL_BYTES + record(0).len())
    }

    #[test]
    fn every_prefix_of_the_last_record_is_torn_but_not_damaged() {
        for (bytes, length) in [labelled(), ([0, 1, 2].map(record).concat(), record(0).len())] {
            for cut in length + 1..2 * length {
                let ends = vec![length as u64];
                let expected = Records { batches: vec![batch(0)], ends, is_torn: true, ..Records::default() };
                assert_eq!(decode_records(&bytes[..cut]), expected, "{cut} bytes");
            }
        }
    }

    #[test]
    fn every_changed_byte_without_labels_is_damage_of_unknown_times() {
        let length = record(0).len();
        for position in 0..2 * length {
            let mut bytes = [0, 1].map(record).concat();
            bytes[position] ^= 1;
            let records = decode_records(&bytes);
            assert_eq!(records.batches, [batch(i64::from(position < length))], "byte {position}");
            assert!(records.is_damaged && records.lost_s.is_none(), "byte {position}");
        }
    }

    #[test]
    fn changed_byte_loses_at_most_the_times_of_its_record() {
        let (intact, length) = labelled();
        for position in 0..intact.len() {
            let mut bytes = [intact.as_slice(), &[0; 100]].concat();
            bytes[position] ^= 1;
            let records = decode_records(&bytes);
            let time = (position / length) as i64;
            let is_lost = position % length >= LABEL_BYTES;
            assert_eq!(records.is_damaged, is_lost, "byte {position}");
            assert_eq!(records.lost_s, is_lost.then_some(Bounds { min: time, max: time }), "byte {position}");
            assert_eq!(records.batches.len(), 3 - usize::from(is_lost), "byte {position}");
        }
    }

    #[test]
    fn next_label_covers_an_erased_record() {
        let (mut bytes, length) = labelled();
        bytes[..length].fill(0);
        assert_eq!(decode_records(&bytes).lost_s, Some(Bounds { min: 0, max: 1 }));
    }

    #[test]
    fn unwritten_end_is_damage_only_if_it_was_synced() {
        let (mut bytes, length) = labelled();
        let synced = bytes.len() as u64;
        bytes[3 * length - 100..].fill(0);
        assert!(!decode_records(&bytes).is_damaged);
        assert_eq!(decode_segment(&bytes, synced).lost_s, Some(Bounds { min: 2, max: 2 }));
        let truncated = decode_segment(&bytes[..length], synced);
        assert!(truncated.is_damaged && truncated.lost_s.is_none());
    }
}
