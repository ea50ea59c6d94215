//! Decodes the chunk messages of a result into Arrow batches for the frontends. A result is complete only once its
//! footer has arrived.

use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use overlay_columnar::encoding::pending_rows::PendingRows;
use overlay_columnar::encoding::{row_block, schema};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::response::Footer;
use overlay_core::memory;
use overlay_transport::chunk_message::ChunkMessage;
use tokio::sync::oneshot;
use tokio::time::Sleep;

use super::Service;

/// The most values of a result that is converted on the sending thread. That is cheaper than passing it to the CPU pool.
const INLINE_VALUES_MAX: u64 = 1024;
/// The limit on the rows times the bytes of such a result. It bounds the output, in which every row may repeat one long
/// string of a dictionary.
const INLINE_OUTPUT_BYTES_MAX: u64 = 2 << 20;
/// The most bytes of such a result, however few rows it has.
const INLINE_BYTES_MAX: u64 = 16 << 10;

/// How long [`ResultRowReader::read_ahead`] may delay the first rows.
const READ_AHEAD_TIME_MAX: Duration = Duration::from_millis(100);
/// The stored size of the rows at which it stops. A stalled client keeps them in memory.
const READ_AHEAD_BYTES_MAX: usize = 8 << 20;

/// Reads a result, which must have been requested in the row block encoding. Dropping the reader early cancels the
/// query if its `cancel_on_disconnect` is set.
pub struct ResultRowReader {
    service: Service,
    id: QueryId,
    messages: BoxStream<'static, Result<ChunkMessage, Failure>>,
    /// `None` until the first message provides the schema.
    schema: Option<SchemaRef>,
    /// The number of chunks still expected, when reading a range of chunks.
    chunks_left: Option<u64>,
    /// The unread remainder of the last message.
    unread: Option<OpenMessage>,
    /// Bytes already billed as sent when the frontend received them.
    billed_bytes: usize,
    /// Whether the result has arrived in one message, and [`fits_inline`].
    is_small: bool,
    stale: Option<String>,
}

/// Rows that have been received, and the position in the result after the last of them.
pub struct OpenMessage {
    pub rows: PendingRows,
    pub footer: Option<Footer>,
    /// Whether the rows end the requested chunks.
    pub is_last: bool,
    /// The index of the chunk that follows the rows.
    pub next_chunk: Option<u64>,
}

/// A batch of result rows and its position in the result.
pub struct FrontendBatch {
    /// The rows, possibly none. All batches of a result have the same schema.
    pub rows: RecordBatch,
    /// The footer, which reports any missing data. Present only with the last rows of the result.
    pub footer: Option<Footer>,
    /// Whether this is the last batch of the requested chunks.
    pub is_last: bool,
}

impl OpenMessage {
    /// Decodes the next batch.
    fn next_batch(&mut self) -> Result<FrontendBatch, Failure> {
        let rows = self.rows.next_batch().map_err(|error| conversion_failure(&error))?;
        if !self.rows.is_empty() {
            return Ok(FrontendBatch { rows, footer: None, is_last: false });
        }
        Ok(FrontendBatch { rows, footer: self.footer.take(), is_last: self.is_last })
    }
}

impl ResultRowReader {
    /// Opens the given range of chunks, or the whole result.
    pub fn open(service: &Service, id: QueryId, chunks: Option<Range<u64>>) -> ResultRowReader {
        let (from, until) = chunks.as_ref().map_or((0, None), |chunks| (chunks.start, Some(chunks.end)));
        let messages = service.stream_unencoded(id, from, until);
        let chunks_left = chunks.map(|chunks| chunks.end - chunks.start);
        ResultRowReader {
            service: Arc::clone(service),
            id,
            messages,
            schema: None,
            chunks_left,
            unread: None,
            billed_bytes: 0,
            is_small: false,
            stale: None,
        }
    }

    /// Returns [`Footer::stale`], which is known once the first batch has been read.
    pub fn stale(&self) -> Option<&str> {
        self.stale.as_deref()
    }

    /// Returns the next batch.
    pub async fn next(&mut self) -> Result<FrontendBatch, Failure> {
        self.next_as(Ok).await
    }

    /// Decodes the next batch and applies `convert` to it in the same time slice. Must not be called after the last
    /// batch or an error.
    pub async fn next_as<T: Send + 'static>(
        &mut self,
        convert: impl FnOnce(FrontendBatch) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        self.convert_next(move |message| convert(message.next_batch()?)).await
    }

    /// Lets `convert` take some of the next rows in one time slice. Must not be called after the last rows or an error.
    pub async fn convert_next<T: Send + 'static>(
        &mut self,
        convert: impl FnOnce(&mut OpenMessage) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let mut message = self.next_message().await?;
        let (converted, message) = self.compute(move || (convert(&mut message), message)).await?;
        if !message.rows.is_empty() {
            self.unread = Some(message);
        }
        converted
    }

    /// Waits for the next rows, and returns their schema.
    pub async fn peek_schema(&mut self) -> Result<SchemaRef, Failure> {
        let message = self.next_message().await?;
        Ok(Arc::clone(self.unread.insert(message).rows.schema()))
    }

    /// Receives the whole result as one message, or as much as the limits on time and size allow. Must precede any
    /// conversion.
    pub async fn read_ahead(&mut self) -> Result<(), Failure> {
        let mut message = self.next_message().await?;
        let mut timer = pin!(tokio::time::sleep(READ_AHEAD_TIME_MAX));
        while !message.is_last {
            let received = receive_ahead(&mut self.messages, self.billed_bytes, timer.as_mut()).await;
            let Some(received) = received else { break };
            message = self.open_message(received, Some(message.rows)).await?;
        }
        self.unread = Some(message);
        Ok(())
    }

    /// Takes the unread rows, or else receives the next message.
    async fn next_message(&mut self) -> Result<OpenMessage, Failure> {
        if let Some(unread) = self.unread.take() {
            return Ok(unread);
        }
        let received = self.messages.next().await;
        self.open_message(received, None).await
    }

    /// Opens an item of the stream, and appends its rows to `earlier_rows`.
    async fn open_message(
        &mut self,
        received: Option<Result<ChunkMessage, Failure>>,
        earlier_rows: Option<PendingRows>,
    ) -> Result<OpenMessage, Failure> {
        let no_footer = || {
            Failure::new(
                Reason::NoFooter,
                "incomplete result: the stream ended before the footer that marks its end; run the query again",
            )
        };
        let message = received.ok_or_else(no_footer)??;
        let schema = match &self.schema {
            Some(schema) => Arc::clone(schema),
            None => schema::decode_schema(&message.schema).map_err(|error| conversion_failure(&error))?,
        };
        let is_first = self.schema.replace(Arc::clone(&schema)).is_none();
        let ChunkMessage { data, slices, chunks, footer, stale, .. } = message;
        self.stale = stale;
        self.billed_bytes += chunks.iter().map(|chunk| chunk.bytes as usize).sum::<usize>();
        if let Some(remaining) = &mut self.chunks_left {
            *remaining = remaining.saturating_sub(chunks.len() as u64);
        }
        let is_last = footer.is_some() || self.chunks_left == Some(0);
        let rows: u64 = chunks.iter().map(|chunk| chunk.rows).sum();
        let next_chunk = chunks.last().map(|chunk| chunk.index.saturating_add(1));
        let mut pending = earlier_rows.unwrap_or_else(|| PendingRows::new(Arc::clone(&schema)));
        pending.append(slices);
        self.is_small = is_first
            && is_last
            && rows <= INLINE_VALUES_MAX
            && fits_inline(rows, schema.fields().len() as u64, (data.len() + pending.source_bytes()) as u64);
        // Only the rows from another node are encoded.
        if !data.is_empty() {
            let slices =
                self.compute(move || row_block::message::open(&data.to_contiguous(), &chunks, &schema)).await?;
            pending.append(slices.map_err(|error| conversion_failure(&error))?);
        }
        Ok(OpenMessage { rows: pending, footer, is_last, next_chunk })
    }

    /// Bills the query for `bytes` of encoded output, less the bytes already billed.
    pub fn bill_sent(&mut self, bytes: usize) {
        let already_billed = bytes.min(self.billed_bytes);
        self.billed_bytes -= already_billed;
        self.service.bill_bytes_sent(self.id, (bytes - already_billed) as u64);
    }

    /// Converts rows of the result with `work`, and bills that to the query. A small result needs no other thread.
    pub async fn compute<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        if !self.is_small {
            return self.run_on_cpu_pool(work).await;
        }
        let mut output = None;
        self.service.compute_inline(self.id, Box::new(|| output = Some(work())));
        Ok(output.expect("the service has run the work"))
    }

    /// Runs `work` on the node's CPU pool under fair scheduling and bills it to the query.
    pub async fn run_on_cpu_pool<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let (sender, receiver) = oneshot::channel();
        let work = Box::new(move || {
            // Sending fails only if the reader has been dropped.
            let _ = sender.send(work());
        });
        self.service.compute(self.id, work).await?;
        receiver.await.map_err(|_| Failure::new(Reason::Panic, "cannot encode the result: the encoder panicked"))
    }
}

/// Waits for the next item of `messages`, or their end. Returns `None` if `held_bytes` or `timer` is at its limit.
async fn receive_ahead<T: 'static>(
    messages: &mut BoxStream<'static, T>,
    held_bytes: usize,
    timer: Pin<&mut Sleep>,
) -> Option<Option<T>> {
    if held_bytes >= memory::scaled(READ_AHEAD_BYTES_MAX) {
        return None;
    }
    tokio::select! {
        biased;
        () = timer => None,
        received = messages.next() => Some(received),
    }
}

/// Returns whether a result may be converted on the sending thread, if each row reads at most `bytes`.
fn fits_inline(rows: u64, columns: u64, bytes: u64) -> bool {
    bytes <= INLINE_BYTES_MAX
        && rows.saturating_mul(columns.max(1)) <= INLINE_VALUES_MAX
        && rows * bytes <= INLINE_OUTPUT_BYTES_MAX
}

/// Prefetches one item, so that the next item is computed while the current one is being sent.
pub fn prefetch_one<S: Stream + Unpin>(mut stream: S) -> impl Stream<Item = S::Item> {
    let mut prefetched: Option<Option<S::Item>> = None;
    stream::poll_fn(move |cx| {
        let item = match prefetched.take() {
            Some(item) => item,
            None => ready!(stream.poll_next_unpin(cx)),
        };
        if item.is_some()
            && let Poll::Ready(next) = stream.poll_next_unpin(cx)
        {
            prefetched = Some(next);
        }
        Poll::Ready(item)
    })
}

/// Builds the failure for rows that a frontend's writer cannot encode.
pub fn encoding_failure(error: impl std::fmt::Display) -> Failure {
    Failure::new(Reason::Execution, error.to_string())
}

/// Builds the failure for rows or metadata that cannot be converted to another format.
pub fn conversion_failure(error: &dyn std::error::Error) -> Failure {
    Failure::new(Reason::Encoding, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reading_ahead_stops_at_its_size_and_time() {
        let bytes_max = memory::scaled(READ_AHEAD_BYTES_MAX);
        let mut timer = pin!(tokio::time::sleep(READ_AHEAD_TIME_MAX));
        let mut messages = stream::iter([1_u8]).chain(stream::pending()).boxed();
        assert_eq!(receive_ahead(&mut messages, bytes_max, timer.as_mut()).await, None);
        assert_eq!(receive_ahead(&mut messages, bytes_max - 1, timer.as_mut()).await, Some(Some(1)));
        // No second message arrives.
        assert_eq!(receive_ahead(&mut messages, 0, timer.as_mut()).await, None);
    }

    #[test]
    fn only_results_with_little_output_are_converted_inline() {
        assert!(fits_inline(512, 2, 4096));
        assert!(!fits_inline(513, 2, 100));
        assert!(!fits_inline(512, 2, 4097));
        assert!(fits_inline(1, 1, INLINE_BYTES_MAX));
        assert!(!fits_inline(1, 1, INLINE_BYTES_MAX + 1));
        assert!(!fits_inline(u64::MAX, 0, 100));
    }
}
