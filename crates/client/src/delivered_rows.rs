//! What a reader was given of an answer, so that another Leader can go on with it.
//!
//! Whoever leads next is asked the whole question anew. Its rows come in another order, so each of them is looked up
//! among those that the reader has, and left out if it is there; a row that was given twice is left out twice. At the
//! end every row that the reader has must have come again. Then it has exactly the rows of the second answer, which is
//! a whole one of its own; no more has to be known of the first. If one did not come again, the answers differ, by a
//! LIMIT without an order, and the reader is told.
//!
//! An ORDER BY holds only if the delivered rows are also the first rows of the second result. Comparing rows cannot
//! show that, so both results must come from the same table versions, and the first must have had no gaps.

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};
use overlay_columnar::encoding::{ChunkMeta, DecodeError, EncodedBytes, Encoding};
use overlay_core::lengths::in_32_bits;
use overlay_transport::chunk_message::ChunkMessage;
use xxhash_rust::xxh3::xxh3_128;

/// Bytes of messages that are kept for one answer. With more it cannot be gone on with.
const KEPT_BYTES_MAX: usize = 64 << 20;
/// The same for rows, which take up to 20 bytes each when a Leader is lost, and as much again while they are sorted.
const ROWS_MAX: u64 = 5_000_000;

/// Why an answer cannot be gone on with.
#[derive(Debug, thiserror::Error)]
pub(super) enum CannotResume {
    #[error("more was given of it than is remembered")]
    TooLarge,
    #[error("a limit without an order takes any rows")]
    AnyRows,
    #[error("the result is partial, or depends on more than its tables, as with now() or random()")]
    NotRepeatable,
    #[error("a table has changed since the first rows were delivered; run the query again")]
    OtherVersion,
    #[error("the next Leader's answer has other columns")]
    OtherColumns,
    #[error("the next Leader's answer lacks {0} of the rows that were given")]
    OtherRows(u64),
    #[error("its rows cannot be read again: {0}")]
    Unreadable(#[from] DecodeError),
    #[error("its rows cannot be compared: {0}")]
    Incomparable(#[from] ArrowError),
}

/// The rows that a reader has.
pub(super) struct HandedOut {
    /// Those of the answer that is being read, as they came; `None` once they are too many.
    messages: Option<Vec<(EncodedBytes, Vec<ChunkMeta>)>>,
    bytes: usize,
    rows: u64,
    /// Those of earlier answers that did not come again yet.
    due: DueRows,
    /// Of those before.
    schema: Option<SchemaRef>,
    /// The table version of the delivered rows; `None` if running the query again may not reproduce them.
    tables_version: Option<u128>,
    /// The version that the current result must have, because rows of an earlier one were delivered.
    required_version: Option<u128>,
}

impl Default for HandedOut {
    fn default() -> HandedOut {
        HandedOut {
            messages: Some(Vec::new()),
            bytes: 0,
            rows: 0,
            due: DueRows::default(),
            schema: None,
            tables_version: None,
            required_version: None,
        }
    }
}

impl HandedOut {
    /// Remembers these.
    pub(super) fn keep(&mut self, message: &ChunkMessage) {
        self.tables_version = message.tables_version.filter(|_| !message.partial);
        self.bytes += message.data.len();
        self.rows += message.chunks.iter().map(|chunk| chunk.rows).sum::<u64>();
        if self.bytes > KEPT_BYTES_MAX || self.rows + self.due.rows > ROWS_MAX {
            self.messages = None;
        }
        if let Some(messages) = &mut self.messages {
            messages.push((message.data.clone(), message.chunks.clone()));
        }
    }

    /// Another answer to the same question begins. `is_any_row_right`: it may well have other rows.
    pub(super) fn begin_again(
        &mut self,
        encoding: &dyn Encoding,
        schema: Option<&SchemaRef>,
        is_any_row_right: bool,
    ) -> Result<(), CannotResume> {
        let messages = self.messages.take().ok_or(CannotResume::TooLarge)?;
        if self.rows + self.due.rows > 0 {
            if is_any_row_right {
                return Err(CannotResume::AnyRows);
            }
            self.required_version = Some(self.tables_version.ok_or(CannotResume::NotRepeatable)?);
        }
        (self.messages, self.bytes, self.rows) = (Some(Vec::new()), 0, 0);
        let Some(schema) = schema else { return Ok(()) };
        let mut given = Vec::new();
        for (data, chunks) in messages {
            for batch in encoding.decode(&data.joined(), &chunks, schema)? {
                given.extend(digests(&batch)?);
            }
        }
        self.due = std::mem::take(&mut self.due).and(given);
        self.schema = Some(SchemaRef::clone(schema));
        Ok(())
    }

    /// Checks that the rows of a message come from the same table versions as those already delivered.
    pub(super) fn check_version(&self, message: &ChunkMessage) -> Result<(), CannotResume> {
        let is_other = self.required_version.is_some() && message.tables_version != self.required_version;
        if is_other && !message.chunks.is_empty() { Err(CannotResume::OtherVersion) } else { Ok(()) }
    }

    /// Takes the rows out that the reader has.
    pub(super) fn leave_out_known(&mut self, batches: &mut Vec<RecordBatch>) -> Result<(), CannotResume> {
        let Some(schema) = &self.schema else { return Ok(()) };
        if batches.iter().any(|batch| batch.schema() != *schema) {
            return Err(CannotResume::OtherColumns);
        }
        for batch in batches.iter_mut().rev() {
            if self.due.rows > 0 {
                *batch = self.unknown(batch)?;
            }
        }
        batches.retain(|batch| batch.num_rows() > 0);
        Ok(())
    }

    fn unknown(&mut self, batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        let wanted: BooleanArray = digests(batch)?.into_iter().map(|digest| Some(!self.due.take(digest))).collect();
        filter_record_batch(batch, &wanted)
    }

    /// At the end of an answer.
    pub(super) fn check_all_came_again(&self) -> Result<(), CannotResume> {
        if self.due.rows == 0 { Ok(()) } else { Err(CannotResume::OtherRows(self.due.rows)) }
    }
}

/// Rows that should come again, by their digests.
#[derive(Default)]
struct DueRows {
    /// In order, each once.
    digests: Vec<u128>,
    /// How often each.
    times: Vec<u32>,
    rows: u64,
}

impl DueRows {
    /// These and others.
    fn and(self, mut others: Vec<u128>) -> DueRows {
        let left = self.digests.into_iter().zip(self.times);
        others.extend(left.flat_map(|(digest, times)| std::iter::repeat_n(digest, times as usize)));
        others.sort_unstable();
        let rows = others.len() as u64;
        let times = others.chunk_by(|one, next| one == next).map(|same| in_32_bits(same.len())).collect();
        others.dedup();
        DueRows { digests: others, times, rows }
    }

    /// Whether the row is one of them. Then it is one time less.
    fn take(&mut self, digest: u128) -> bool {
        let Ok(place) = self.digests.binary_search(&digest) else { return false };
        let is_due = self.times[place] > 0;
        self.times[place] -= u32::from(is_due);
        self.rows -= u64::from(is_due);
        is_due
    }
}

/// One for each row. They do not depend on how the texts of a batch are coded.
fn digests(batch: &RecordBatch) -> Result<Vec<u128>, ArrowError> {
    if batch.num_columns() == 0 {
        return Ok(vec![0; batch.num_rows()]);
    }
    let fields = batch.schema().fields().iter().map(|field| SortField::new(field.data_type().clone())).collect();
    let rows = RowConverter::new(fields)?.convert_columns(batch.columns())?;
    Ok(rows.iter().map(|row| xxh3_128(row.as_ref())).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, AsArray, DictionaryArray, Float64Array, Int32Array, StringArray};
    use arrow::datatypes::{DataType, Field, Int32Type, Schema};
    use overlay_columnar::Chunk;
    use overlay_columnar::encoding::{self, checksum};

    use super::*;

    fn schema() -> SchemaRef {
        let texts = DataType::Dictionary(DataType::Int32.into(), DataType::Utf8.into());
        Arc::new(Schema::new(vec![Field::new("site", texts, false), Field::new("value", DataType::Float64, true)]))
    }

    /// A row for each letter. `coded` changes how its text is coded, and not what it is.
    fn batch(letters: &str, coded: &str) -> RecordBatch {
        let place = |letter| coded.find(letter).expect("coded") as i32;
        let keys = Int32Array::from_iter_values(letters.chars().map(place));
        let values: ArrayRef = Arc::new(StringArray::from_iter_values(coded.chars().map(String::from)));
        let texts: DictionaryArray<Int32Type> = DictionaryArray::new(keys, values);
        let numbers = letters.chars().map(|letter| (letter != 'n').then(|| f64::from(u32::from(letter)) / 10.0));
        RecordBatch::try_new(schema(), vec![Arc::new(texts), Arc::new(numbers.collect::<Float64Array>())])
            .expect("two columns")
    }

    fn letters(batches: &[RecordBatch]) -> String {
        let text = |batch: &RecordBatch| {
            let texts = arrow::compute::cast(batch.column(0), &DataType::Utf8).expect("texts");
            texts.as_string::<i32>().iter().flatten().collect::<String>()
        };
        batches.iter().map(text).collect()
    }

    /// Reads these messages of an answer; gives what its reader sees of them.
    fn read(handed_out: &mut HandedOut, messages: &[&str], coded: &str) -> Result<String, CannotResume> {
        let encoding = encoding::by_name("arrow_ipc").expect("an encoding");
        let mut seen = String::new();
        for message in messages {
            let mut decoded = vec![batch(message, coded)];
            handed_out.leave_out_known(&mut decoded)?;
            seen += &letters(&decoded);
            let chunk = Chunk { index: 0, pieces: vec![batch(message, coded).into()], is_last: true };
            let (data, chunks) = encoding.message(&[chunk], &schema()).expect("encoded");
            let checksum = checksum(&data.joined());
            let message = ChunkMessage {
                chunks,
                data,
                checksum,
                partial: false,
                schema: vec![],
                tables_version: Some(1),
                total_chunks: None,
                footer: None,
            };
            handed_out.keep(&message);
        }
        Ok(seen)
    }

    fn lose_leader(handed_out: &mut HandedOut) {
        handed_out
            .begin_again(&*encoding::by_name("arrow_ipc").expect("an encoding"), Some(&schema()), false)
            .expect("kept");
    }

    #[test]
    fn each_row_is_given_once_however_often_a_leader_dies() {
        let mut handed_out = HandedOut::default();
        assert_eq!(read(&mut handed_out, &["abba", "cn"], "abcn").expect("the first Leader"), "abbacn");
        lose_leader(&mut handed_out);
        // It gives them in another order, and dies before all came again.
        assert_eq!(read(&mut handed_out, &["xnb", "ybc"], "yxcban").expect("the second"), "xy");
        lose_leader(&mut handed_out);
        assert_eq!(read(&mut handed_out, &["aaabbb", "cnxyz"], "abcnxyz").expect("the third"), "abz");
        handed_out.check_all_came_again().expect("it has the rows of the third answer");
    }

    #[test]
    fn a_row_that_does_not_come_again_is_told() {
        let mut handed_out = HandedOut::default();
        read(&mut handed_out, &["aab"], "ab").expect("the first Leader");
        lose_leader(&mut handed_out);
        assert_eq!(read(&mut handed_out, &["abc"], "abc").expect("the second"), "c");
        let why = handed_out.check_all_came_again().expect_err("one a is missing").to_string();
        assert_eq!(why, "the next Leader's answer lacks 1 of the rows that were given");
    }

    #[test]
    fn a_limit_without_an_order_is_not_gone_on_with() {
        let encoding = encoding::by_name("arrow_ipc").expect("an encoding");
        let mut handed_out = HandedOut::default();
        handed_out.begin_again(&*encoding, None, true).expect("nothing was given yet");
        read(&mut handed_out, &["a"], "a").expect("a row");
        let refused = handed_out.begin_again(&*encoding, Some(&schema()), true);
        assert!(matches!(refused, Err(CannotResume::AnyRows)));
    }

    #[test]
    fn does_not_resume_a_partial_result() {
        let mut handed_out = HandedOut::default();
        read(&mut handed_out, &["a"], "a").expect("a row");
        handed_out.keep(&ChunkMessage {
            chunks: vec![],
            data: EncodedBytes::default(),
            checksum: 0,
            partial: true,
            schema: vec![],
            tables_version: Some(1),
            total_chunks: None,
            footer: None,
        });
        let refused = handed_out.begin_again(&*encoding::by_name("json").expect("an encoding"), None, false);
        assert!(matches!(refused, Err(CannotResume::NotRepeatable)));
    }

    #[test]
    fn what_is_remembered_has_a_bound() {
        let mut handed_out = HandedOut::default();
        let data = EncodedBytes::from(vec![0; KEPT_BYTES_MAX / 2]);
        let message = ChunkMessage {
            chunks: vec![],
            data,
            checksum: 0,
            partial: false,
            schema: vec![],
            tables_version: Some(1),
            total_chunks: None,
            footer: None,
        };
        handed_out.keep(&message);
        assert!(handed_out.messages.is_some());
        handed_out.keep(&message);
        assert!(handed_out.messages.is_some());
        handed_out.keep(&ChunkMessage { data: vec![0].into(), ..message });
        let refused = handed_out.begin_again(&*encoding::by_name("json").expect("an encoding"), Some(&schema()), false);
        assert!(matches!(refused, Err(CannotResume::TooLarge)) && handed_out.messages.is_none());
    }
}
