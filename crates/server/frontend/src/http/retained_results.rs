//! Holds the encoded results that HEAD and Range requests are served from.
//!
//! Such a result is sorted, so the same query over the same data produces identical bytes. Its `ETag` is a digest of
//! those bytes. An entry records the data version that it was computed from; the caller must compare that with the
//! current version before each use.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use overlay_columnar::encoding::checksum;
use overlay_columnar::row_writer::RowFormat;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::byte_ranges::{ByteSelection, FileLayout};

/// The limit on the total size of all entries, and therefore on each one.
pub const RETAINED_BYTES_MAX: usize = 64 << 20;

/// How long an entry stays after its last use.
const RETENTION_TIME: Duration = Duration::from_secs(60);

/// The cached results, least recently used first.
#[derive(Default)]
pub struct RetainedResults(Mutex<Vec<RetainedEntry>>);

struct RetainedEntry {
    request_key: String,
    result: RetainedResult,
    last_used: Instant,
}

/// A complete encoded result.
#[derive(Clone)]
pub struct RetainedResult {
    pub id: QueryId,
    /// The digest of the catalog that the query was pinned to. It covers the names and contents of all tables.
    pub data_version: String,
    /// The reason why that version is possibly stale. The caller updates it when it compares the versions.
    pub stale: Option<String>,
    pub layout: Arc<FileLayout>,
    body: Bytes,
}

impl RetainedResults {
    /// Returns the entry for this request, whatever its data version.
    pub fn find(&self, request_key: &str) -> Option<RetainedResult> {
        self.remove_expired();
        let mut entries = self.0.lock();
        let index = entries.iter().position(|entry| entry.request_key == request_key)?;
        let mut found = entries.remove(index);
        found.last_used = Instant::now();
        let result = found.result.clone();
        entries.push(found);
        Some(result)
    }

    /// Inserts or replaces an entry, and evicts others to stay within [`RETAINED_BYTES_MAX`].
    pub fn insert(&self, request_key: String, result: RetainedResult) {
        let mut entries = self.0.lock();
        entries.retain(|entry| entry.request_key != request_key);
        entries.push(RetainedEntry { request_key, result, last_used: Instant::now() });
        let mut remaining_bytes = RETAINED_BYTES_MAX;
        let entries_that_fit = entries.iter().rev().take_while(|entry| {
            let bytes_after = remaining_bytes.checked_sub(entry.result.body.len() + entry.request_key.len());
            remaining_bytes = bytes_after.unwrap_or_default();
            bytes_after.is_some()
        });
        let excess = entries.len() - entries_that_fit.count();
        entries.drain(..excess);
    }

    /// Removes the entries that were not used for [`RETENTION_TIME`].
    pub fn remove_expired(&self) {
        let now = Instant::now();
        self.0.lock().retain(|entry| now.duration_since(entry.last_used) < RETENTION_TIME);
    }
}

impl RetainedResult {
    pub fn new(id: QueryId, data_version: String, format: RowFormat, body: Bytes) -> RetainedResult {
        RetainedResult {
            id,
            data_version,
            stale: None,
            layout: Arc::new(FileLayout::new(checksum(&body), format, &body)),
            body,
        }
    }

    /// Builds the response for the selected bytes, subject to `If-Match` and `If-Range` (RFC 9110, section 13).
    ///
    /// # Errors
    /// `RESULT_CHANGED` if `If-Match` names only other results.
    pub fn to_response(&self, selection: ByteSelection, headers: &HeaderMap) -> Result<Response, Failure> {
        let length = self.body.len();
        let tag = format!("\"{:016x}\"", self.layout.tag);
        let lists = headers.get_all(header::IF_MATCH).iter().filter_map(|value| value.to_str().ok());
        let is_match =
            lists.flat_map(|list| list.split(',')).any(|listed| [tag.as_str(), "*"].contains(&listed.trim()));
        if headers.contains_key(header::IF_MATCH) && !is_match {
            let message = format!("If-Match does not name the current result, {tag}; read it again from the start");
            return Err(Failure::new(Reason::ResultChanged, message));
        }
        let if_range_matches = headers.get_all(header::IF_RANGE).iter().all(|value| value.as_bytes() == tag.as_bytes());
        let common_headers = [(header::ACCEPT_RANGES, "bytes".to_owned()), (header::ETAG, tag)];
        // A failed If-Range selects the whole result. For HEAD the server drops the body and keeps its length.
        let Some(range) = selection.byte_range(length).filter(|_| if_range_matches) else {
            return Ok((common_headers, self.body.clone()).into_response());
        };
        if range.is_empty() {
            let content_range = [(header::CONTENT_RANGE, format!("bytes */{length}"))];
            return Ok((StatusCode::RANGE_NOT_SATISFIABLE, common_headers, content_range).into_response());
        }
        let content_range = [(header::CONTENT_RANGE, format!("bytes {}-{}/{length}", range.start, range.end - 1))];
        Ok((StatusCode::PARTIAL_CONTENT, common_headers, content_range, self.body.slice(range)).into_response())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn evicts_results_that_do_not_fit_or_are_not_used() {
        let half = Bytes::from(vec![b'x'; RETAINED_BYTES_MAX / 2]);
        let result = RetainedResult::new(QueryId(1), String::new(), RowFormat::Csv, half);
        let retained = RetainedResults::default();
        retained.insert("a".to_owned(), result.clone());
        assert!(retained.find("a").is_some() && retained.find("b").is_none());
        retained.insert("b".to_owned(), result);
        assert!(retained.find("a").is_none());
        for _ in 0..2 {
            tokio::time::advance(RETENTION_TIME - Duration::from_secs(1)).await;
            assert!(retained.find("b").is_some());
        }
        tokio::time::advance(RETENTION_TIME).await;
        assert!(retained.find("b").is_none());
    }
}
