//! Holds the encoded results that HEAD and Range requests are served from.
//!
//! Such a result is sorted, so the same query over the same data gives identical bytes. Its `ETag` is a digest of those
//! bytes. An entry records the data version that it was computed from; the caller must compare that with the current
//! version before each use.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use overlay_columnar::encoding::checksum;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::byte_ranges::{ByteSelection, FileLayout};
use super::formats::AnswerFormat;

/// The size of all entries together, and so of the largest one.
pub const KEPT_BYTES_MAX: usize = 64 << 20;

/// How long an entry stays after its last use.
const KEPT_TIME: Duration = Duration::from_secs(60);

/// The cached results, least recently used first.
#[derive(Default)]
pub struct KeptAnswers(Mutex<Vec<KeptAnswer>>);

struct KeptAnswer {
    question: String,
    answer: WholeAnswer,
    asked_at: Instant,
}

/// A complete encoded result.
#[derive(Clone)]
pub struct WholeAnswer {
    pub id: QueryId,
    /// The digest of the catalog that the query was pinned to. It covers the names and contents of all tables.
    pub data_version: String,
    pub layout: Arc<FileLayout>,
    body: Bytes,
}

impl KeptAnswers {
    /// Returns the entry for this request, whatever its data version.
    pub fn find(&self, question: &str) -> Option<WholeAnswer> {
        self.forget_old();
        let mut kept = self.0.lock();
        let place = kept.iter().position(|kept| kept.question == question)?;
        let mut found = kept.remove(place);
        found.asked_at = Instant::now();
        let answer = found.answer.clone();
        kept.push(found);
        Some(answer)
    }

    /// Inserts or replaces an entry, and evicts others to stay within [`KEPT_BYTES_MAX`].
    pub fn keep(&self, question: String, answer: WholeAnswer) {
        let mut kept = self.0.lock();
        kept.retain(|kept| kept.question != question);
        kept.push(KeptAnswer { question, answer, asked_at: Instant::now() });
        let mut left = KEPT_BYTES_MAX;
        let fitting = kept.iter().rev().take_while(|kept| {
            let fits = left.checked_sub(kept.answer.body.len() + kept.question.len());
            left = fits.unwrap_or_default();
            fits.is_some()
        });
        let too_many = kept.len() - fitting.count();
        kept.drain(..too_many);
    }

    /// Removes the entries that were not used for [`KEPT_TIME`].
    pub fn forget_old(&self) {
        let now = Instant::now();
        self.0.lock().retain(|kept| now.duration_since(kept.asked_at) < KEPT_TIME);
    }
}

impl WholeAnswer {
    pub fn new(id: QueryId, data_version: String, format: AnswerFormat, body: Bytes) -> WholeAnswer {
        WholeAnswer { id, data_version, layout: Arc::new(FileLayout::new(checksum(&body), format, &body)), body }
    }

    /// Builds the response for the selected bytes, subject to `If-Match` and `If-Range` (RFC 9110, section 13).
    ///
    /// # Errors
    /// `RESULT_CHANGED` if `If-Match` names only other results.
    pub fn part(&self, wanted: ByteSelection, headers: &HeaderMap) -> Result<Response, Failure> {
        let (length, tag) = (self.body.len(), format!("\"{:016x}\"", self.layout.tag));
        let lists = headers.get_all(header::IF_MATCH).iter().filter_map(|value| value.to_str().ok());
        let is_match =
            lists.flat_map(|list| list.split(',')).any(|listed| [tag.as_str(), "*"].contains(&listed.trim()));
        if headers.contains_key(header::IF_MATCH) && !is_match {
            let message = format!("If-Match does not name the current result, {tag}; read it again from the start");
            return Err(Failure::new(Reason::ResultChanged, message));
        }
        let is_same = headers.get_all(header::IF_RANGE).iter().all(|named| named.as_bytes() == tag.as_bytes());
        let described = [(header::ACCEPT_RANGES, "bytes".to_owned()), (header::ETAG, tag)];
        // A failed If-Range asks for the whole result. For HEAD the server drops the body and keeps its length.
        let Some(range) = wanted.within(length).filter(|_| is_same) else {
            return Ok((described, self.body.clone()).into_response());
        };
        if range.is_empty() {
            let place = [(header::CONTENT_RANGE, format!("bytes */{length}"))];
            return Ok((StatusCode::RANGE_NOT_SATISFIABLE, described, place).into_response());
        }
        let place = [(header::CONTENT_RANGE, format!("bytes {}-{}/{length}", range.start, range.end - 1))];
        Ok((StatusCode::PARTIAL_CONTENT, described, place, self.body.slice(range)).into_response())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn evicts_results_that_do_not_fit_or_are_not_used() {
        let half = Bytes::from(vec![b'x'; KEPT_BYTES_MAX / 2]);
        let answer = WholeAnswer::new(QueryId(1), String::new(), AnswerFormat::Csv, half);
        let kept = KeptAnswers::default();
        kept.keep("a".to_owned(), answer.clone());
        assert!(kept.find("a").is_some() && kept.find("b").is_none());
        kept.keep("b".to_owned(), answer);
        assert!(kept.find("a").is_none());
        for _ in 0..2 {
            tokio::time::advance(KEPT_TIME - Duration::from_secs(1)).await;
            assert!(kept.find("b").is_some());
        }
        tokio::time::advance(KEPT_TIME).await;
        assert!(kept.find("b").is_none());
    }
}
