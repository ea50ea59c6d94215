//! An answer that is being read: its messages in order, each checked and decoded, over connections that may break and
//! from Leaders that may die.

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
use overlay_core::api::request::{Ask, QuerySpec};
use overlay_core::api::response::Footer;
use overlay_transport::chunk_message::ChunkMessage;
use overlay_transport::node_connection::NodeConnection;
use tokio::time::Instant;

use crate::delivered_rows::HandedOut;
use crate::{Client, Patience, is_leader_lost};

/// How often a broken connection is mended in a row before the client gives up.
const RECONNECTS_MAX: u32 = 3;
/// The pause before the first attempt; it doubles.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// How often a query is asked anew whose Leader is gone. Not for ever: it may be what ends them.
const ASKED_AGAIN_MAX: u32 = 2;
/// How long the last words to a Leader may take.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a message of an answer brought, to one who only counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageCounts {
    pub chunks: u64,
    pub rows: u64,
    /// Of encoded rows.
    pub bytes: u64,
}

/// What an answer is to: it may have to be asked again.
pub(super) struct AskedQuery {
    pub(super) spec: QuerySpec,
    pub(super) begun: Instant,
    /// How often, because a Leader was gone.
    pub(super) again: u32,
}

/// An answer that is being read.
pub struct Answer {
    pub(super) client: Client,
    /// Who has it.
    pub(super) node: NodeConnection,
    /// Its place among the candidates.
    pub(super) index: usize,
    pub(super) id: QueryId,
    pub(super) encoding: Box<dyn Encoding>,
    pub(super) schema: Option<SchemaRef>,
    pub(super) messages: Option<BoxStream<'static, Result<ChunkMessage, Failure>>>,
    pub(super) next_index: u64,
    /// Decoded chunks that were not handed out yet, last first.
    pub(super) decoded: Vec<RecordBatch>,
    pub(super) footer: Option<Footer>,
    pub(super) resumable: bool,
    /// When the query's time is over.
    pub(super) over: Option<Instant>,
    pub(super) reconnects: u32,
    pub(super) patience: Option<Patience>,
    pub(super) asked: AskedQuery,
    /// What its reader has of it; `None`: once that is something, no other Leader goes on.
    pub(super) handed_out: Option<HandedOut>,
}

impl Answer {
    /// The query's id.
    pub fn id(&self) -> QueryId {
        self.id
    }

    /// The answer's schema, known with its first chunk.
    pub fn schema(&self) -> Option<&SchemaRef> {
        self.schema.as_ref()
    }

    /// The end of the answer, once every chunk was read.
    pub fn footer(&self) -> Option<&Footer> {
        self.footer.as_ref()
    }

    /// How often another Leader went on with it, because one was gone.
    pub fn times_resumed(&self) -> u32 {
        self.asked.again
    }

    /// The next chunk, one batch each; `None` after the last. What another Leader goes on with comes in other pieces.
    pub async fn next(&mut self) -> Option<Result<RecordBatch, Failure>> {
        loop {
            if let Some(batch) = self.decoded.pop() {
                return Some(Ok(batch));
            }
            let taken = match self.next_message().await? {
                Ok(message) => self.decode(&message),
                Err(failure) => Err(failure),
            };
            if let Err(failure) = taken {
                // A caller that reads on must get neither the rejected rows nor their footer.
                (self.messages, self.footer) = (None, None);
                self.decoded.clear();
                return Some(Err(failure));
            }
        }
    }

    /// The next message, checked like any other but not decoded: for who measures the overlay and not the client. Not
    /// to be mixed with [`Answer::next`].
    pub async fn count_next(&mut self) -> Option<Result<MessageCounts, Failure>> {
        // Rows that nobody looks at cannot be told from others.
        self.handed_out = None;
        let counted = self.next_message().await?.map(|message| MessageCounts {
            chunks: message.chunks.len() as u64,
            rows: message.chunks.iter().map(|chunk| chunk.rows).sum(),
            bytes: message.data.len() as u64,
        });
        if counted.is_err() {
            self.messages = None;
        }
        Some(counted)
    }

    /// The next message that is whole and in its place; mends the connection as often as it may.
    async fn next_message(&mut self) -> Option<Result<ChunkMessage, Failure>> {
        loop {
            if self.footer.is_some() {
                // The stream's end is right behind its last message. Left unread it would be reset, and a Leader takes
                // many resets on a connection for an attack and closes it.
                if let Some(mut messages) = self.messages.take() {
                    let _ = tokio::time::timeout(GOODBYE_TIMEOUT, messages.next()).await;
                }
                return None;
            }
            let failure = match self.arrived().await? {
                Ok(Some(Ok(message))) => return Some(self.take(&message).map(|()| message)),
                // Whoever answers there now never heard of it.
                Ok(Some(Err(failure))) if self.reconnects > 0 && failure.reason == Some(Reason::UnknownQuery) => {
                    let message = format!("the Leader was started again, and has lost the query: {}", failure.message);
                    Failure::new(Reason::LeaderRestarted, message)
                }
                Ok(Some(Err(failure))) | Err(failure) => failure,
                Ok(None) => Failure::new(Reason::NoFooter, "the answer broke off: it ended without its footer"),
            };
            let mended = match failure.kind {
                FailureKind::Unavailable => self.reconnect(failure).await,
                FailureKind::ResourceExhausted => self.come_back(failure).await,
                _ => Err(failure),
            };
            if let Err(failure) = mended
                && let Err(failure) = self.ask_again(failure).await
            {
                return Some(Err(failure));
            }
        }
    }

    /// What the Leader sends next, unless it is silent for too long.
    async fn arrived(&mut self) -> Option<Result<Option<Result<ChunkMessage, Failure>>, Failure>> {
        let (next, has_rows) = (self.messages.as_mut()?.next(), self.next_index > 0);
        let next = self.client.candidates.monitor(self.index).while_heard(&self.node, self.over, has_rows, next);
        Some(self.client.while_leading(self.index, next).await)
    }

    fn take(&mut self, message: &ChunkMessage) -> Result<(), Failure> {
        self.reconnects = 0;
        let damaged = |what: String| Failure::new(Reason::Damaged, what);
        if message.data.checksum() != message.checksum {
            return Err(damaged("a message of the answer is damaged: its checksum does not fit".into()));
        }
        if !message.schema.is_empty() {
            self.schema = Some(decode_schema(&message.schema).map_err(|error| damaged(error.to_string()))?);
        }
        for meta in &message.chunks {
            if meta.index != self.next_index {
                let what = format!("chunk {} arrived where {} was due", meta.index, self.next_index);
                return Err(damaged(what));
            }
            self.next_index += 1;
        }
        self.footer.clone_from(&message.footer);
        Ok(())
    }

    /// Makes ready what the reader does not have yet.
    fn decode(&mut self, message: &ChunkMessage) -> Result<(), Failure> {
        let damaged = |what: String| Failure::new(Reason::Damaged, what);
        if !message.chunks.is_empty() {
            let schema = self.schema.as_ref().ok_or_else(|| damaged("the answer has no schema".into()))?;
            let batches = self.encoding.decode(&message.data.joined(), &message.chunks, schema);
            self.decoded = batches.map_err(|error| damaged(error.to_string()))?;
            self.decoded.reverse();
        }
        let Some(handed_out) = &mut self.handed_out else { return Ok(()) };
        let left = handed_out.check_version(message).and_then(|()| handed_out.leave_out_known(&mut self.decoded));
        let left = left.and_then(|()| match self.footer {
            Some(_) => handed_out.check_all_came_again(),
            None => Ok(()),
        });
        left.map_err(|why| {
            Failure::new(Reason::AnswerChanged, format!("the Leader was lost in mid-answer, and {why}"))
        })?;
        if self.footer.is_none() {
            handed_out.keep(message);
        }
        Ok(())
    }

    /// The query lost its place before anything of it was read.
    async fn come_back(&mut self, failure: Failure) -> Result<(), Failure> {
        let Some(patience) = self.patience.as_mut().filter(|_| self.next_index == 0) else { return Err(failure) };
        let answer = self.client.persist(patience, Some(failure)).await?;
        self.go_on_with(answer);
        Ok(())
    }

    /// The Leader is gone, and with it the query: whoever leads now is asked the same.
    async fn ask_again(&mut self, failure: Failure) -> Result<(), Failure> {
        if !is_leader_lost(&failure) || self.asked.again == ASKED_AGAIN_MAX {
            return Err(failure);
        }
        let AskedQuery { spec, begun, .. } = &self.asked;
        let time_left = spec.time_left.map(|left| left.saturating_sub(begun.elapsed()));
        if time_left.is_some_and(|left| left.is_zero()) {
            return Err(failure);
        }
        let is_any_row_right = spec.limit.is_some() && matches!(spec.ask, Ask::Range(_));
        match &mut self.handed_out {
            Some(handed_out) => {
                if let Err(why) = handed_out.begin_again(&*self.encoding, self.schema.as_ref(), is_any_row_right) {
                    let message = format!("{}; another Leader cannot go on, because {why}", failure.message);
                    return Err(Failure { message, ..failure });
                }
            }
            None if self.next_index > 0 => return Err(failure),
            None => {}
        }
        let answer = match &mut self.patience {
            Some(patience) => {
                (patience.told)(&failure, Duration::ZERO);
                self.client.persist(patience, None).await?
            }
            None => self.client.open(QuerySpec { time_left, ..spec.clone() }).await?,
        };
        self.asked.again += 1;
        self.go_on_with(answer);
        Ok(())
    }

    /// This answer to the same question takes the place of the one that there was.
    fn go_on_with(&mut self, answer: Answer) {
        let Answer { client, node, index, id, encoding, messages, resumable, over, .. } = answer;
        (self.client, self.node, self.index) = (client, node, index);
        (self.id, self.encoding) = (id, encoding);
        (self.messages, self.resumable, self.over) = (messages, resumable, over);
        (self.next_index, self.reconnects) = (0, 0);
    }

    async fn reconnect(&mut self, failure: Failure) -> Result<(), Failure> {
        // A failure that names its reason was said by the Leader; the connection is fine.
        if !self.resumable || self.reconnects >= RECONNECTS_MAX || failure.reason.is_some() {
            return Err(failure);
        }
        tokio::time::sleep(RECONNECT_PAUSE * 2u32.pow(self.reconnects)).await;
        self.reconnects += 1;
        let (streaming, has_rows) = (self.node.stream(self.id, self.next_index, None), self.next_index > 0);
        let streaming =
            self.client.candidates.monitor(self.index).while_heard(&self.node, self.over, has_rows, streaming);
        match self.client.while_leading(self.index, streaming).await? {
            Ok(messages) => self.messages = Some(messages),
            // Counted: the next turn tries again or gives up.
            Err(again) if again.kind == FailureKind::Unavailable => {
                self.messages = Some(futures::stream::iter([Err(again)]).boxed());
            }
            Err(other) => return Err(other),
        }
        Ok(())
    }

    /// Ends the query, or frees its result. Waits a moment for the Leader; that it cannot be reached is no error here.
    pub async fn cancel(&mut self) {
        self.messages = None;
        let _ = tokio::time::timeout(GOODBYE_TIMEOUT, self.node.cancel(self.id)).await;
    }
}
