//! Reduces the bytes that reach the disk when sensors send one reading at a time.
//!
//! Such a record consists mostly of its schema, so it is compressed. Syncing a file that has grown also commits the file
//! system's journal, which takes several blocks, so the segment is extended with zeros in advance.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use arrow::array::RecordBatch;

/// The sizes of the payloads that are compressed. A smaller one gains little, and a larger one would take too long.
const COMPRESSED_BYTES: RangeInclusive<usize> = 1024..=32 * 1024;
/// The most rows of a compressed record. Larger groups show that writers are waiting.
const COMPRESSED_ROWS_MAX: usize = 2;
/// The first bytes of a Zstandard frame (RFC 8878). An Arrow IPC stream begins with `FF FF FF FF`.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// The step in which a segment is extended. A shorter segment is not, because it may get no further record.
const EXTENSION_BYTES: u64 = 32 * 1024;
/// The size of the largest record after which a segment is extended. Beyond it, the zeros cost more than they save.
const EXTENDING_RECORD_BYTES_MAX: u64 = 4096;

/// Compresses `stream`, the encoding of `rows`, if that is worthwhile.
pub fn compress(rows: &RecordBatch, stream: &[u8]) -> Option<Vec<u8>> {
    if rows.num_rows() > COMPRESSED_ROWS_MAX || !COMPRESSED_BYTES.contains(&stream.len()) {
        return None;
    }
    let mut value_bytes = 0;
    for column in rows.columns() {
        value_bytes += column.to_data().get_slice_memory_size().ok()?;
    }
    let compressed = zstd::bulk::compress(stream, 1).ok()?;
    // The size of a segment must remain a bound on the memory of its rows.
    (value_bytes..stream.len()).contains(&compressed.len()).then_some(compressed)
}

/// Returns the Arrow IPC stream in a payload, or `None` if that is malformed.
pub fn decompress(payload: &[u8]) -> Option<Cow<'_, [u8]>> {
    if !payload.starts_with(&ZSTD_MAGIC) {
        return Some(Cow::Borrowed(payload));
    }
    zstd::bulk::decompress(payload, *COMPRESSED_BYTES.end()).ok().map(Cow::Owned)
}

/// Returns the number of zeros to write after a record of `record_bytes` that starts at `offset` in its segment.
pub fn padding_bytes(offset: u64, record_bytes: u64) -> usize {
    let end = offset + record_bytes;
    if record_bytes > EXTENDING_RECORD_BYTES_MAX || offset / EXTENSION_BYTES == end / EXTENSION_BYTES {
        return 0;
    }
    (EXTENSION_BYTES - end % EXTENSION_BYTES) as usize
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, StringArray};

    use super::*;

    fn row(text: &str) -> RecordBatch {
        RecordBatch::try_from_iter([("text", Arc::new(StringArray::from(vec![text])) as ArrayRef)]).unwrap()
    }

    #[test]
    fn compression_is_bounded_by_the_stream_and_by_its_values() {
        let largest = vec![0xff; *COMPRESSED_BYTES.end()];
        let compressed = compress(&row(""), &largest).unwrap();
        assert_eq!(decompress(&compressed).unwrap().into_owned(), largest);
        assert!(compress(&row(&"a".repeat(1000)), &largest).is_none());

        let too_large = vec![0xff; largest.len() + 1];
        assert!(compress(&row(""), &too_large).is_none());
        assert!(decompress(&zstd::bulk::compress(&too_large, 1).unwrap()).is_none());
    }

    #[test]
    fn only_a_small_record_that_reaches_a_step_extends_its_segment() {
        let step = EXTENSION_BYTES;
        assert_eq!(padding_bytes(0, 100), 0);
        assert_eq!(padding_bytes(step - 100, 100) as u64, step);
        assert_eq!(padding_bytes(step - 1, 100) as u64, step - 99);
        assert_eq!(padding_bytes(step, 100), 0);
        assert_eq!(padding_bytes(step - 1, EXTENDING_RECORD_BYTES_MAX + 1), 0);
    }
}
