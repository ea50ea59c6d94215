//! The rows of an answer, as every front end reads them: out of the messages of our own protocol, and whole only with
//! the footer.

use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, ready};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use overlay_columnar::encoding::row_block::message::PackedRows;
use overlay_columnar::encoding::schema;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::response::Footer;
use overlay_transport::chunk_message::ChunkMessage;
use tokio::sync::oneshot;

use super::Service;

/// An answer of no more is read by the thread that sends it: that takes less than to hand it to another.
const READ_HERE_ROWS: u64 = 32;
const READ_HERE_BYTES: usize = 4 << 10;

/// Rows that are unpacked and written in one turn, at the least. Spelled out they take 600 kB, which stay in the processor's
/// cache until they are sent, and whose memory the next ones get. Fewer: more turns, and more batches for the client.
const PART_ROWS: usize = 4096;

/// Reads the answer to a query, which must have been asked for as packed rows. Dropped before the end it gives the
/// query up, if that is what the query says.
pub struct AnswerRows {
    service: Service,
    id: QueryId,
    messages: BoxStream<'static, Result<ChunkMessage, Failure>>,
    /// Until the first message says which columns there are.
    schema: Option<SchemaRef>,
    /// Of a part, how many chunks are still to come.
    chunks_left: Option<u64>,
    /// What is left of the last message.
    unread: Option<OpenMessage>,
    /// Bytes that were billed as sent when they were handed over here.
    prepaid: usize,
}

struct OpenMessage {
    schema: SchemaRef,
    rows: PackedRows,
    footer: Option<Footer>,
    is_last: bool,
    /// The one behind its last.
    next_chunk: Option<u64>,
}

/// Some rows of an answer.
#[cfg_attr(not(feature = "flight-sql"), expect(dead_code, reason = "HTTP reads no parts"))]
pub struct AnswerPart {
    /// They may be none. The columns are the same in every part.
    pub rows: RecordBatch,
    /// With the last rows, and with them alone: the answer is whole, or says what is missing.
    pub footer: Option<Footer>,
    /// Nothing follows that was asked for.
    pub is_last: bool,
    /// Where the rows end with a chunk: the one that follows.
    pub next_chunk: Option<u64>,
}

impl OpenMessage {
    /// The next rows, and what is left then.
    fn split(mut self) -> Result<(AnswerPart, Option<OpenMessage>), Failure> {
        let rows = self.rows.next_batch(&self.schema, PART_ROWS).map_err(|error| broken(&error))?;
        Ok(match self.rows.is_empty() {
            true => {
                (AnswerPart { rows, footer: self.footer, is_last: self.is_last, next_chunk: self.next_chunk }, None)
            }
            false => (AnswerPart { rows, footer: None, is_last: false, next_chunk: None }, Some(self)),
        })
    }
}

impl AnswerRows {
    /// From the first row on, or of these chunks alone.
    pub fn open(service: &Service, id: QueryId, chunks: Option<Range<u64>>) -> AnswerRows {
        let (from, until) = chunks.as_ref().map_or((0, None), |chunks| (chunks.start, Some(chunks.end)));
        let messages = service.stream(id, from, until, None);
        let chunks_left = chunks.map(|chunks| chunks.end - chunks.start);
        AnswerRows { service: Arc::clone(service), id, messages, schema: None, chunks_left, unread: None, prepaid: 0 }
    }

    /// The next rows as they are.
    #[cfg(feature = "http")]
    pub async fn next(&mut self) -> Result<AnswerPart, Failure> {
        self.next_as(Ok).await
    }

    /// What this makes of the next rows, computed in one go with reading them. To be called until they are the last, and
    /// not after an error.
    pub async fn next_as<T: Send + 'static>(
        &mut self,
        make: impl FnOnce(AnswerPart) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let (message, is_little) = match self.unread.take() {
            Some(unread) => (unread, false),
            None => self.next_message().await?,
        };
        let read = move || message.split().and_then(|(part, unread)| Ok((make(part)?, unread)));
        let (made, unread) = if is_little { read()? } else { self.in_turn(read).await?? };
        self.unread = unread;
        Ok(made)
    }

    /// With whether it is all of an answer that is not worth a turn.
    async fn next_message(&mut self) -> Result<(OpenMessage, bool), Failure> {
        let message = match self.messages.next().await {
            Some(message) => message?,
            None => return Err(Failure::new(Reason::NoFooter, "the answer broke off: it ended without its footer")),
        };
        let schema = match &self.schema {
            Some(schema) => Arc::clone(schema),
            None => schema::decode_schema(&message.schema).map_err(|error| broken(&error))?,
        };
        let is_first = self.schema.replace(Arc::clone(&schema)).is_none();
        let ChunkMessage { data, chunks, footer, .. } = message;
        self.prepaid += data.len();
        if let Some(left) = &mut self.chunks_left {
            *left = left.saturating_sub(chunks.len() as u64);
        }
        let is_last = footer.is_some() || self.chunks_left == Some(0);
        let rows: u64 = chunks.iter().map(|chunk| chunk.rows).sum();
        let is_little = is_first && is_last && rows <= READ_HERE_ROWS && data.len() <= READ_HERE_BYTES;
        let next_chunk = chunks.last().map(|chunk| chunk.index.saturating_add(1));
        Ok((OpenMessage { schema, rows: PackedRows::new(data, &chunks), footer, is_last, next_chunk }, is_little))
    }

    /// So many bytes were made of the rows, and are sent now.
    pub fn bill_sent(&mut self, bytes: usize) {
        let paid = bytes.min(self.prepaid);
        self.prepaid -= paid;
        self.service.bill_sent(self.id, (bytes - paid) as u64);
    }

    /// Computes it on the node's CPU pool, in turn with its other work, and bills it to the query.
    pub async fn in_turn<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let (tell, told) = oneshot::channel();
        let work = Box::new(move || {
            // Nobody reads any more.
            let _ = tell.send(work());
        });
        self.service.compute(self.id, work).await?;
        told.await.map_err(|_| Failure::new(Reason::Panic, "rows could not be written: their encoder panicked"))
    }
}

/// Begins with the next item when one is taken, so that it is made while that one is on its way.
pub fn one_ahead<S: Stream + Unpin>(mut stream: S) -> impl Stream<Item = S::Item> {
    let mut ahead: Option<Option<S::Item>> = None;
    stream::poll_fn(move |cx| {
        let item = match ahead.take() {
            Some(item) => item,
            None => ready!(stream.poll_next_unpin(cx)),
        };
        if item.is_some()
            && let Poll::Ready(next) = stream.poll_next_unpin(cx)
        {
            ahead = Some(next);
        }
        Poll::Ready(item)
    })
}

/// For rows, or what is said of them, that cannot be brought into another form.
pub fn broken(error: &dyn std::error::Error) -> Failure {
    Failure::new(Reason::Encoding, error.to_string())
}
