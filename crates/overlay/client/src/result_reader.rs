//! Reads a result: verifies and decodes its messages in order, and recovers from broken connections and Leader
//! failures.

use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use futures::StreamExt;
use futures::stream::BoxStream;
use overlay_columnar::encoding::Encoding;
use overlay_columnar::encoding::schema::decode_schema;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::response::Footer;
use overlay_transport::chunk_message::ChunkMessage;
use overlay_transport::node_connection::NodeConnection;
use tokio::time::Instant;

use crate::delivered_rows::DeliveredRows;
use crate::lost_leaders::LostLeaders;
use crate::{Client, RetryState, is_leader_lost};

/// The maximum number of consecutive reconnection attempts.
const RECONNECTS_MAX: u32 = 3;
/// The pause before the first reconnection attempt. It doubles with each attempt.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// The maximum number of times that a query is resubmitted, also because a Leader has stepped down or a connection has
/// broken.
const RESUBMISSIONS_MAX: u32 = 2;
/// The timeout for cancelling a query or draining its finished stream.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The size of one result message, for callers that count rows without decoding them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageCounts {
    pub chunks: u64,
    pub rows: u64,
    /// The size of the encoded rows.
    pub bytes: u64,
}

/// The query behind a result, retained so that it can be resubmitted.
pub(super) struct OriginalQuery {
    pub(super) spec: QuerySpec,
    pub(super) started: Instant,
    /// The number of times that the query was resubmitted after losing its Leader.
    pub(super) resubmissions: u32,
    pub(super) lost: LostLeaders,
}

/// Reads the result of a query, chunk by chunk.
pub struct ResultReader {
    pub(super) client: Client,
    /// The node that stores the result.
    pub(super) node: NodeConnection,
    /// The index of `node` among the candidates.
    pub(super) candidate_index: usize,
    pub(super) id: QueryId,
    pub(super) encoding: Box<dyn Encoding>,
    pub(super) schema: Option<SchemaRef>,
    pub(super) messages: Option<BoxStream<'static, Result<ChunkMessage, Failure>>>,
    pub(super) next_chunk_index: u64,
    /// Decoded chunks that have not been returned yet, in reverse order.
    pub(super) decoded: Vec<RecordBatch>,
    pub(super) footer: Option<Footer>,
    pub(super) stale: Option<String>,
    /// Whether the query survives a broken connection, so that the reader can reconnect to it.
    pub(super) can_reconnect: bool,
    /// The query's deadline.
    pub(super) deadline: Option<Instant>,
    /// The number of reconnection attempts since the last message.
    pub(super) reconnects: u32,
    pub(super) retry: Option<RetryState>,
    pub(super) query: OriginalQuery,
    /// The rows delivered so far. If `None`, the query cannot resume on a new Leader once any chunk has been read.
    pub(super) delivered: Option<DeliveredRows>,
}

impl ResultReader {
    /// Returns the query's id.
    pub fn id(&self) -> QueryId {
        self.id
    }

    /// Returns the result's schema, once the first chunk has been read.
    pub fn schema(&self) -> Option<&SchemaRef> {
        self.schema.as_ref()
    }

    /// Returns the result's footer, once the last chunk has arrived.
    pub fn footer(&self) -> Option<&Footer> {
        self.footer.as_ref()
    }

    /// Returns [`Footer::stale`], which is known once the first chunk has been read.
    pub fn stale(&self) -> Option<&str> {
        self.stale.as_deref()
    }

    /// Returns the number of times that the query resumed on a new Leader.
    pub fn times_resumed(&self) -> u32 {
        self.query.resubmissions
    }

    /// Returns the next chunk as a batch, or `None` after the last. Chunk boundaries may differ after a failover.
    pub async fn next(&mut self) -> Option<Result<RecordBatch, Failure>> {
        loop {
            if let Some(batch) = self.decoded.pop() {
                return Some(Ok(batch));
            }
            let decoded = match self.next_message().await? {
                Ok(message) => self.decode(&message),
                Err(failure) => Err(failure),
            };
            if let Err(failure) = decoded {
                // Further reads must return neither the rejected rows nor their footer.
                (self.messages, self.footer) = (None, None);
                self.decoded.clear();
                return Some(Err(failure));
            }
        }
    }

    /// Verifies the next message and returns its size without decoding it, so that benchmarks measure the cluster and
    /// not the client. Do not mix with [`ResultReader::next`].
    pub async fn count_next(&mut self) -> Option<Result<MessageCounts, Failure>> {
        // Rows that are not decoded cannot be deduplicated after a failover.
        self.delivered = None;
        let counts = self.next_message().await?.map(|message| MessageCounts {
            chunks: message.chunks.len() as u64,
            rows: message.chunks.iter().map(|chunk| chunk.rows).sum(),
            bytes: message.data.len() as u64,
        });
        if counts.is_err() {
            self.messages = None;
        }
        Some(counts)
    }

    /// Returns the next verified message, reconnecting or resubmitting the query within the limits.
    async fn next_message(&mut self) -> Option<Result<ChunkMessage, Failure>> {
        loop {
            if self.footer.is_some() {
                // Drain the end of the stream. Dropping it unread would reset it, and the Leader closes a connection
                // with many resets as a suspected attack.
                if let Some(mut messages) = self.messages.take() {
                    let _ = tokio::time::timeout(CLOSE_TIMEOUT, messages.next()).await;
                }
                return None;
            }
            let failure = match self.receive().await? {
                Ok(Some(Ok(message))) => return Some(self.verify_and_advance(&message).map(|()| message)),
                // The process that accepted the reconnection does not have the query, so it has restarted.
                Ok(Some(Err(failure))) if self.reconnects > 0 && failure.reason == Some(Reason::UnknownQuery) => {
                    let message = format!("the Leader restarted and lost the query: {}", failure.message);
                    Failure::new(Reason::LeaderRestarted, message)
                }
                Ok(Some(Err(failure))) | Err(failure) => failure,
                Ok(None) => Failure::new(
                    Reason::NoFooter,
                    "incomplete result: the stream ended before the footer that marks its end; run the query again",
                ),
            };
            let recovery = match failure.kind {
                FailureKind::Unavailable => self.reconnect(failure).await,
                FailureKind::ResourceExhausted => self.retry_rejected(failure).await,
                _ => Err(failure),
            };
            if let Err(failure) = recovery
                && let Err(failure) = self.resubmit(failure).await
            {
                return Some(Err(failure));
            }
        }
    }

    /// Receives the Leader's next message.
    ///
    /// Returns `None` if no stream is open, `Some(Err(_))` if the Leader is silent for too long, and otherwise the
    /// stream's next item.
    async fn receive(&mut self) -> Option<Result<Option<Result<ChunkMessage, Failure>>, Failure>> {
        let next = self.messages.as_mut()?.next();
        let has_rows = self.next_chunk_index > 0;
        let next = self.client.candidates.monitor(self.candidate_index).while_responsive(
            &self.node,
            self.deadline,
            has_rows,
            next,
        );
        Some(self.client.unless_leader_replaced(self.candidate_index, next).await)
    }

    fn verify_and_advance(&mut self, message: &ChunkMessage) -> Result<(), Failure> {
        self.reconnects = 0;
        let corruption_error = |detail: String| Failure::new(Reason::Corrupt, detail);
        if message.data.checksum() != message.checksum {
            return Err(corruption_error("corrupt result message: checksum mismatch".into()));
        }
        if !message.schema.is_empty() {
            self.schema = Some(decode_schema(&message.schema).map_err(|error| corruption_error(error.to_string()))?);
        }
        for meta in &message.chunks {
            if meta.index != self.next_chunk_index {
                let detail = format!("received chunk {} but expected chunk {}", meta.index, self.next_chunk_index);
                return Err(corruption_error(detail));
            }
            self.next_chunk_index += 1;
        }
        self.footer.clone_from(&message.footer);
        self.stale.clone_from(&message.stale);
        Ok(())
    }

    /// Decodes a message and queues the rows that have not been delivered yet.
    fn decode(&mut self, message: &ChunkMessage) -> Result<(), Failure> {
        let corruption_error = |detail: String| Failure::new(Reason::Corrupt, detail);
        if !message.chunks.is_empty() {
            let schema =
                self.schema.as_ref().ok_or_else(|| corruption_error("received result rows without a schema".into()))?;
            let batches = self.encoding.decode(&message.data.to_contiguous(), &message.chunks, schema);
            self.decoded = batches.map_err(|error| corruption_error(error.to_string()))?;
            self.decoded.reverse();
        }
        let Some(delivered) = &mut self.delivered else { return Ok(()) };
        let validation = delivered.check_version(message).and_then(|()| delivered.remove_delivered(&mut self.decoded));
        let validation = validation.and_then(|()| match self.footer {
            Some(_) => delivered.check_all_reappeared(),
            None => Ok(()),
        });
        validation.map_err(|error| {
            Failure::new(
                Reason::ChangedDuringFailover,
                format!("cannot resume the result after losing the Leader: {error}"),
            )
        })?;
        if self.footer.is_none() {
            delivered.record(message);
        }
        Ok(())
    }

    /// Retries a query that was evicted from the queue before any chunk was read.
    async fn retry_rejected(&mut self, failure: Failure) -> Result<(), Failure> {
        let Some(retry) = self.retry.as_mut().filter(|_| self.next_chunk_index == 0) else { return Err(failure) };
        let reader = self.client.retry_open(retry, Some(failure), &self.query.lost).await?;
        self.switch_to(reader);
        Ok(())
    }

    /// Resubmits the query to the new Leader if `failure` means that the old one was lost.
    async fn resubmit(&mut self, failure: Failure) -> Result<(), Failure> {
        self.query.lost.record(&self.client, self.candidate_index, &failure).await;
        self.query.lost.check()?;
        if !is_leader_lost(&failure) || self.query.resubmissions == RESUBMISSIONS_MAX {
            return Err(failure);
        }
        let OriginalQuery { spec, started, .. } = &self.query;
        let time_left = spec.time_left.map(|left| left.saturating_sub(started.elapsed()));
        if time_left.is_some_and(|left| left.is_zero()) {
            return Err(failure);
        }
        let has_unordered_limit = spec.limit.is_some() && matches!(spec.kind, QueryKind::Range(_));
        match &mut self.delivered {
            Some(delivered) => {
                if let Err(error) = delivered.restart(&*self.encoding, self.schema.as_ref(), has_unordered_limit) {
                    let message = format!("{}; cannot resume on another Leader: {error}", failure.message);
                    return Err(Failure { message, ..failure });
                }
            }
            None if self.next_chunk_index > 0 => return Err(failure),
            None => {}
        }
        let reader = match &mut self.retry {
            Some(retry) => {
                (retry.on_retry)(&failure, Duration::ZERO);
                self.client.retry_open(retry, None, &self.query.lost).await?
            }
            None => self.client.open_again(QuerySpec { time_left, ..spec.clone() }, &self.query.lost).await?,
        };
        self.query.resubmissions += 1;
        self.switch_to(reader);
        Ok(())
    }

    /// Runs the query again from its first row, within its deadline, after it could not resume on a new Leader. The
    /// caller must discard the rows that it has read.
    pub async fn restart(self) -> Result<ResultReader, Failure> {
        let OriginalQuery { spec, started, lost, .. } = self.query;
        lost.check()?;
        let Some(mut retry) = self.retry else {
            let time_left = spec.time_left.map(|left| left.saturating_sub(started.elapsed()));
            return self.client.open_again(QuerySpec { time_left, ..spec }, &lost).await;
        };
        let reader = self.client.retry_open(&mut retry, None, &lost).await?;
        Ok(ResultReader { retry: Some(retry), ..reader })
    }

    /// Continues with a new result of the same query.
    fn switch_to(&mut self, reader: ResultReader) {
        let ResultReader { client, node, candidate_index, id, encoding, messages, can_reconnect, deadline, .. } =
            reader;
        (self.client, self.node, self.candidate_index) = (client, node, candidate_index);
        (self.id, self.encoding) = (id, encoding);
        (self.messages, self.can_reconnect, self.deadline) = (messages, can_reconnect, deadline);
        (self.next_chunk_index, self.reconnects) = (0, 0);
    }

    async fn reconnect(&mut self, failure: Failure) -> Result<(), Failure> {
        // A failure with a reason code came from the Leader, so the connection works.
        if !self.can_reconnect || self.reconnects >= RECONNECTS_MAX || failure.reason.is_some() {
            return Err(failure);
        }
        tokio::time::sleep(RECONNECT_PAUSE * 2u32.pow(self.reconnects)).await;
        self.reconnects += 1;
        let streaming = self.node.stream(self.id, self.next_chunk_index, None);
        let has_rows = self.next_chunk_index > 0;
        let streaming = self.client.candidates.monitor(self.candidate_index).while_responsive(
            &self.node,
            self.deadline,
            has_rows,
            streaming,
        );
        match self.client.unless_leader_replaced(self.candidate_index, streaming).await? {
            Ok(messages) => self.messages = Some(messages),
            // The attempt has been counted; the next read retries or gives up.
            Err(error) if error.kind == FailureKind::Unavailable => {
                self.messages = Some(futures::stream::iter([Err(error)]).boxed());
            }
            Err(other) => return Err(other),
        }
        Ok(())
    }

    /// Cancels the query or frees its result. Waits briefly for the Leader and ignores failures to reach it.
    pub async fn cancel(&mut self) {
        self.messages = None;
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.node.cancel(self.id)).await;
    }
}
