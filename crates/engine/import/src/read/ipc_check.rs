//! Checks the sizes that an Arrow file or stream declares, before it is decoded.
//!
//! Arrow's readers allocate what a header declares. A failed allocation ends the process instead of unwinding, so one
//! corrupt upload could stop a node. The formats are described in <https://arrow.apache.org/docs/format/Columnar.html>.

use std::io::{Read, Seek, SeekFrom};

use arrow::error::ArrowError;
use arrow::ipc::reader::read_footer_length;
use arrow::ipc::{root_as_footer, root_as_message};

use super::typed::ARROW_FILE_MAGIC;

/// The maximum size of a record batch after decompression, unless the import has a lower limit.
const BATCH_BYTES_MAX: i64 = 8 << 30;

/// The number of values in a batch that take no space, such as those of a column of type Null.
const UNSTORED_VALUES_MAX: i64 = 1 << 24;

/// Fails if `input` declares more than it contains, or a batch of more than `bytes_max` bytes. Rewinds it otherwise.
pub fn check(input: &mut (impl Read + Seek), head: &[u8], bytes_max: Option<u64>) -> Result<(), ArrowError> {
    let length = input.seek(SeekFrom::End(0))?.cast_signed();
    let bytes_max = bytes_max.and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(i64::MAX).min(BATCH_BYTES_MAX);
    let mut checker = Checker { input, length, bytes_max };
    if head.starts_with(ARROW_FILE_MAGIC) {
        checker.file()?;
    } else {
        let mut next = Some(0);
        while let Some(offset) = next.filter(|offset| *offset < length) {
            next = checker.message(offset, None)?;
        }
    }
    Ok(input.rewind()?)
}

struct Checker<'a, R> {
    input: &'a mut R,
    length: i64,
    bytes_max: i64,
}

impl<R: Read + Seek> Checker<'_, R> {
    fn file(&mut self) -> Result<(), ArrowError> {
        let footer_bytes = read_footer_length(self.array(self.length - 10)?)? as i64;
        let footer = self.bytes(self.length - 10 - footer_bytes, footer_bytes)?;
        let footer = root_as_footer(&footer).map_err(|_| corrupt())?;
        for block in footer.dictionaries().into_iter().chain(footer.recordBatches()).flatten() {
            let header_bytes = i64::from(block.metaDataLength());
            require(is_within(block.offset(), header_bytes, self.length))?;
            require(is_within(block.offset() + header_bytes, block.bodyLength(), self.length))?;
            self.message(block.offset(), Some(block.offset() + header_bytes))?.ok_or_else(corrupt)?;
        }
        Ok(())
    }

    /// Checks the message at `offset`, whose body follows its header unless `body_start` is given. Returns the end of
    /// the message, or `None` for the end-of-stream marker.
    fn message(&mut self, offset: i64, body_start: Option<i64>) -> Result<Option<i64>, ArrowError> {
        // Streams from before Arrow 0.15 have no continuation marker.
        let offset = if self.array(offset)? == [0xff; 4] { offset + 4 } else { offset };
        let header_bytes = i64::from(i32::from_le_bytes(self.array(offset)?));
        if header_bytes == 0 {
            return Ok(None);
        }
        let header = self.bytes(offset + 4, header_bytes)?;
        let header = root_as_message(&header).map_err(|_| corrupt())?;
        let body_start = body_start.unwrap_or(offset + 4 + header_bytes);
        let body_bytes = header.bodyLength();
        require(is_within(body_start, body_bytes, self.length))?;
        let dictionary = header.header_as_dictionary_batch().and_then(|dictionary| dictionary.data());
        if let Some(batch) = header.header_as_record_batch().or(dictionary) {
            let mut decoded_bytes: i64 = 0;
            for buffer in batch.buffers().into_iter().flatten() {
                require(is_within(buffer.offset(), buffer.length(), body_bytes))?;
                // A compressed buffer starts with its decompressed length, or with -1 if it is stored as it is.
                let declared = match batch.compression().is_some() && buffer.length() >= 8 {
                    true => i64::from_le_bytes(self.array(body_start + buffer.offset())?),
                    false => 0,
                };
                decoded_bytes = decoded_bytes.saturating_add(declared.max(buffer.length()));
            }
            if decoded_bytes > self.bytes_max {
                return Err(ArrowError::IpcError(format!("a record batch exceeds {} bytes", self.bytes_max)));
            }
            let values_max = 8 * decoded_bytes + UNSTORED_VALUES_MAX;
            let mut values = 0;
            for node in batch.nodes().into_iter().flatten() {
                require(is_within(values, node.length(), values_max))?;
                values += node.length();
            }
            require(is_within(0, batch.length(), values_max))?;
        }
        Ok(Some(body_start + body_bytes))
    }

    fn bytes(&mut self, offset: i64, count: i64) -> Result<Vec<u8>, ArrowError> {
        require(is_within(offset, count, self.length))?;
        let mut bytes = vec![0; usize::try_from(count).map_err(|_| corrupt())?];
        self.input.seek(SeekFrom::Start(offset.cast_unsigned()))?;
        self.input.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn array<const N: usize>(&mut self, offset: i64) -> Result<[u8; N], ArrowError> {
        self.bytes(offset, N as i64)?.try_into().map_err(|_| corrupt())
    }
}

fn is_within(offset: i64, count: i64, length: i64) -> bool {
    offset >= 0 && count >= 0 && offset.saturating_add(count) <= length
}

fn require(condition: bool) -> Result<(), ArrowError> {
    if condition { Ok(()) } else { Err(corrupt()) }
}

fn corrupt() -> ArrowError {
    ArrowError::IpcError("the data is corrupt, or shorter than its headers specify".to_owned())
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Int64Array, NullArray, RecordBatch};
    use arrow::ipc::writer::{FileWriter, StreamWriter};

    use super::*;

    /// Returns the column as a file and as a stream.
    fn encoded(column: ArrayRef) -> [Vec<u8>; 2] {
        let batch = RecordBatch::try_from_iter([("n", column)]).unwrap();
        let mut file = FileWriter::try_new(Vec::new(), &batch.schema()).unwrap();
        let mut stream = StreamWriter::try_new(Vec::new(), &batch.schema()).unwrap();
        file.write(&batch).and(stream.write(&batch)).unwrap();
        [file.into_inner().unwrap(), stream.into_inner().unwrap()]
    }

    fn is_accepted(bytes: &[u8], bytes_max: Option<u64>) -> bool {
        check(&mut Cursor::new(bytes), bytes, bytes_max).is_ok()
    }

    #[test]
    fn rejects_every_inflated_length() {
        // The values take 8,000 bytes, and the validity bitmap 125.
        for bytes in encoded(Arc::new(Int64Array::from(vec![0; 1000]))) {
            assert!(is_accepted(&bytes, Some(8125)) && !is_accepted(&bytes, Some(7999)));
            let value_at = |offset: usize| i64::from_le_bytes(bytes[offset..offset + 8].try_into().unwrap());
            let is_length = |offset: &usize| value_at(*offset) == 1000 || (8000..8200).contains(&value_at(*offset));
            let offsets: Vec<usize> = (0..bytes.len() - 8).step_by(4).filter(is_length).collect();
            assert!(offsets.len() >= 4, "the batch, the array, the buffer and the body have a length");
            for offset in offsets {
                let mut inflated = bytes.clone();
                inflated[offset + 6] = 1;
                assert!(!is_accepted(&inflated, None), "{offset}");
            }
        }
    }

    #[test]
    fn limits_values_that_take_no_space() {
        for (rows, expected) in [(UNSTORED_VALUES_MAX, true), (UNSTORED_VALUES_MAX + 1, false)] {
            let formats = encoded(Arc::new(NullArray::new(rows as usize)));
            assert_eq!(formats.map(|bytes| is_accepted(&bytes, None)), [expected; 2]);
        }
    }
}
