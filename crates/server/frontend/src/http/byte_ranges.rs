//! Ensures that all byte ranges of one download come from the same result, even if the data changes in between.
//!
//! A client can guarantee this with a validator (`If-Range`, `If-Match`). Polars, DuckDB and wget send none, so
//! [`RangeReaders`] records which result each client *opened*. A client opens a result with HEAD, or with a range at
//! its start or end. Any other range continues that read, and is served only while the current result has the same
//! bytes as the opened one.
//!
//! Two concurrent reads by one client (same host, `User-Agent` and request) share a record. If the data changes between
//! them, the record points to the new result. Ranges of the older read are then recognised by their offsets, and
//! rejected; see [`FileLayout::is_aligned`].

use std::collections::VecDeque;
use std::mem::{Discriminant, discriminant};
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, header};
use bytes::Bytes;
use overlay_columnar::row_writer::RowFormat;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use parking_lot::Mutex;
use parquet::file::metadata::ParquetMetaDataReader;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128;

/// The maximum number of clients tracked. An evicted client has to open the result again.
const READERS_MAX: usize = 1024;
/// The maximum number of earlier results tracked for each client.
const SUPERSEDED_MAX: usize = 4;
/// The maximum number of column chunks tracked for a Parquet result. This covers 2.5 million rows of all columns and
/// takes 4 KiB.
const COLUMN_CHUNKS_MAX: usize = 256;
/// How long after its last request a read counts as in progress.
const ACTIVE_TIME: Duration = Duration::from_secs(60);

/// The bytes of a result that a request selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ByteSelection {
    All,
    /// A HEAD request.
    Length,
    /// `end` is exclusive; `None` is the end of the result.
    Part {
        first: usize,
        end: Option<usize>,
    },
    /// The given number of bytes at the end.
    Last(usize),
}

impl ByteSelection {
    /// Reads the method and the `Range` header. POST is treated like GET, because `wget -c --post-data` sends a range.
    ///
    /// # Errors
    /// `BYTE_RANGE` for anything but one valid range, and for `bytes=N-` without a validator.
    pub fn from_request(request: &Parts) -> Result<ByteSelection, Failure> {
        if request.method == Method::HEAD {
            return Ok(ByteSelection::Length);
        }
        let mut ranges = request.headers.get_all(header::RANGE).iter();
        let Some(range) = ranges.next() else { return Ok(ByteSelection::All) };
        let selection = range.to_str().ok().filter(|_| ranges.next().is_none()).and_then(ByteSelection::parse_range);
        match selection {
            Some(selection) if has_validator(&request.headers) => Ok(selection),
            Some(ByteSelection::Part { first: 0, end: None }) => Ok(ByteSelection::All),
            // The client is resuming a streamed download. Its rows were in no fixed order, so the remaining bytes
            // cannot be reproduced. The status must be neither 200 nor 416, because wget treats both as success.
            Some(ByteSelection::Part { first, end: None }) => Err(range_failure(&format!(
                "a download cannot be resumed at byte {first} without If-Range; delete the partial file and start again"
            ))),
            Some(selection) => Ok(selection),
            None => {
                let range_text: String = String::from_utf8_lossy(range.as_bytes()).chars().take(64).collect();
                Err(range_failure(&format!(
                    "Range {range_text:?} is not supported; send one range, such as bytes=0-1023"
                )))
            }
        }
    }

    fn parse_range(range: &str) -> Option<ByteSelection> {
        let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
        Some(match (first.trim(), last.trim()) {
            ("", last) => ByteSelection::Last(last.parse().ok()?),
            (first, "") => ByteSelection::Part { first: first.parse().ok()?, end: None },
            (first, last) => {
                let first = first.parse().ok()?;
                let last = last.parse::<usize>().ok()?;
                (first <= last).then_some(ByteSelection::Part { first, end: Some(last.saturating_add(1)) })?
            }
        })
    }

    /// Returns the selected range of a result of this length, which may be empty; `None` if no range was requested.
    pub fn byte_range(self, length: usize) -> Option<Range<usize>> {
        match self {
            ByteSelection::All | ByteSelection::Length => None,
            ByteSelection::Part { first, end } => Some(first..end.unwrap_or(length).min(length)),
            ByteSelection::Last(bytes) => Some(length.saturating_sub(bytes)..length),
        }
    }

    /// Returns whether a range was requested.
    pub fn is_range(self) -> bool {
        matches!(self, ByteSelection::Part { .. } | ByteSelection::Last(_))
    }
}

/// Returns whether `If-Match` names a particular result.
pub fn has_if_match(headers: &HeaderMap) -> bool {
    headers.get(header::IF_MATCH).is_some_and(|tags| tags != "*")
}

fn has_validator(headers: &HeaderMap) -> bool {
    headers.contains_key(header::IF_RANGE) || has_if_match(headers)
}

/// Builds the error for a range that cannot be served exactly.
pub fn range_failure(message: &str) -> Failure {
    Failure::new(Reason::ByteRange, message)
}

/// Identifies an encoded result after its bytes have been evicted.
pub struct FileLayout {
    /// The digest of the bytes.
    pub tag: u64,
    length: usize,
    /// Empty unless the format is Parquet.
    column_chunks: Vec<Range<u64>>,
}

impl FileLayout {
    pub fn new(tag: u64, format: RowFormat, body: &Bytes) -> FileLayout {
        let footer = (format == RowFormat::Parquet).then(|| ParquetMetaDataReader::new().parse_and_finish(body));
        let footer = footer.and_then(Result::ok);
        let chunks = footer.iter().flat_map(|footer| footer.row_groups()).flat_map(|group| group.columns());
        let chunks = chunks.map(|chunk| chunk.byte_range()).map(|(start, length)| start..start + length);
        FileLayout { tag, length: body.len(), column_chunks: chunks.take(COLUMN_CHUNKS_MAX).collect() }
    }

    /// Returns whether the range fits this result's layout: it ends at the end of the result, or consists of whole
    /// column chunks. A range meant for another result fits only by coincidence.
    fn is_aligned(&self, selection: ByteSelection) -> bool {
        let ByteSelection::Part { first, end: Some(end) } = selection else { return false };
        let chunks = || self.column_chunks.iter();
        end == self.length
            || (chunks().any(|chunk| chunk.start == first as u64) && chunks().any(|chunk| chunk.end == end as u64))
    }
}

/// Identifies one client's reads of one request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ReaderKey(u128);

impl ReaderKey {
    pub fn new(host: Option<IpAddr>, headers: &HeaderMap, request: &str) -> ReaderKey {
        ReaderKey(xxh3_128(format!("{host:?} {:?} {request}", headers.get(header::USER_AGENT)).as_bytes()))
    }
}

/// The result that each client opened last, least recently used first.
#[derive(Default)]
pub struct RangeReaders(Mutex<VecDeque<RangeReader>>);

struct RangeReader {
    key: ReaderKey,
    /// The kind of request with which this client starts a read.
    opening_request: Discriminant<ByteSelection>,
    active_at: Instant,
    /// `None` after the client was sent a stream, whose bytes cannot be reproduced.
    opened_result: Option<Arc<FileLayout>>,
    /// Results that the client opened earlier, newest first.
    superseded: Vec<Arc<FileLayout>>,
}

impl RangeReaders {
    /// Returns whether the client has a read in progress.
    pub fn is_active(&self, key: ReaderKey) -> bool {
        self.active_opening_request(key).is_some()
    }

    fn active_opening_request(&self, key: ReaderKey) -> Option<Discriminant<ByteSelection>> {
        let readers = self.0.lock();
        let reader = readers.iter().find(|reader| reader.key == key)?;
        (reader.opened_result.is_some() && reader.active_at.elapsed() < ACTIVE_TIME).then_some(reader.opening_request)
    }

    /// Returns whether the request starts a read. After a HEAD, a range at the start or end continues that read.
    pub fn starts_read(&self, key: ReaderKey, selection: ByteSelection, headers: &HeaderMap) -> bool {
        match selection {
            ByteSelection::Length => true,
            ByteSelection::Part { first: 0, .. } | ByteSelection::Last(_) if !has_validator(headers) => {
                self.active_opening_request(key).is_none_or(|opener| opener == discriminant(&selection))
            }
            _ => false,
        }
    }

    /// Records that the client opened this result.
    pub fn open(&self, key: ReaderKey, selection: ByteSelection, result: &Arc<FileLayout>) {
        let mut readers = self.0.lock();
        let previous = readers.iter().position(|reader| reader.key == key).and_then(|index| readers.remove(index));
        let superseded =
            previous.into_iter().flat_map(|previous| previous.opened_result.into_iter().chain(previous.superseded));
        let superseded = superseded.filter(|earlier| earlier.tag != result.tag).take(SUPERSEDED_MAX).collect();
        if readers.len() == READERS_MAX {
            readers.pop_front();
        }
        let opening_request = discriminant(&selection);
        let opened_result = Some(Arc::clone(result));
        readers.push_back(RangeReader { key, opening_request, active_at: Instant::now(), opened_result, superseded });
    }

    /// Records that the client gets a stream, which no range can continue.
    pub fn close(&self, key: ReaderKey) {
        if let Some(reader) = self.0.lock().iter_mut().find(|reader| reader.key == key) {
            reader.opened_result = None;
        }
    }

    /// Checks that the selected bytes of the current result are consistent with those that the client already has.
    ///
    /// # Errors
    /// `BYTE_RANGE` if the client opened no result here, `RESULT_CHANGED` if it opened another one.
    pub fn check(
        &self,
        key: ReaderKey,
        selection: ByteSelection,
        headers: &HeaderMap,
        current: &FileLayout,
    ) -> Result<(), Failure> {
        if has_validator(headers)
            || selection.byte_range(current.length).is_none_or(|range| range == (0..current.length))
        {
            return Ok(());
        }
        let mut readers = self.0.lock();
        let Some(index) = readers.iter().position(|reader| reader.key == key && reader.opened_result.is_some()) else {
            return Err(range_failure(
                "the result that this range continues is unknown; send a HEAD request first, or add If-Range with \
                 the ETag",
            ));
        };
        let reader = &mut readers[index];
        let is_of_earlier_result =
            !current.is_aligned(selection) && reader.superseded.iter().any(|earlier| earlier.is_aligned(selection));
        if is_of_earlier_result || reader.opened_result.as_ref().is_some_and(|opened| opened.tag != current.tag) {
            let message = "the result has changed since this read began; read it again, starting with HEAD";
            return Err(Failure::new(Reason::ResultChanged, message));
        }
        reader.active_at = Instant::now();
        let most_recent = readers.remove(index);
        readers.extend(most_recent);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_exactly_one_valid_range() {
        let part = |first, end| Some(ByteSelection::Part { first, end });
        for (range, expected) in [
            ("bytes=0-0", part(0, Some(1))),
            ("bytes=2-", part(2, None)),
            ("bytes=-4", Some(ByteSelection::Last(4))),
            ("bytes=4-3", None),
            ("bytes=0-1,3-4", None),
            ("rows=0-1", None),
        ] {
            assert_eq!(ByteSelection::parse_range(range), expected, "{range}");
        }
    }

    #[tokio::test]
    async fn rejects_ranges_of_a_client_that_was_evicted() {
        let readers = RangeReaders::default();
        let headers = HeaderMap::new();
        let result = Arc::new(FileLayout::new(1, RowFormat::Csv, &Bytes::from_static(b"n\n1\n")));
        for client in 0..=READERS_MAX {
            readers.open(ReaderKey(client as u128), ByteSelection::Length, &result);
        }
        let check = |client| readers.check(ReaderKey(client), ByteSelection::Last(1), &headers, &result);
        assert_eq!(check(0).map_err(|failure| failure.reason), Err(Some(Reason::ByteRange)));
        assert!(check(1).is_ok());
    }
}
