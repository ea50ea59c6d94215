//! The rows of an answer as messages of Flight.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::ipc::writer::StreamEncoder;
use arrow_flight::sql::{Command, ProstMessageExt, TicketStatementQuery};
use bytes::Bytes;
use futures::{StreamExt, stream};
use overlay_columnar::encoding::arrow_ipc::ArrowIpc;
use overlay_columnar::encoding::size;
use overlay_columnar::growing_dictionaries::GrowingDictionaries;
use overlay_columnar::plain_strings::{in_schema, plain_parts, with_plain_texts};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::response::Footer;
use overlay_transport::CLIENT_MESSAGE_BYTES_MAX;
use prost::Message;
use serde_json::json;
use tonic::Status;

use super::metadata::with_type_names;
use super::row_message::RowMessage;
use super::status::to_status;
use super::{FlightStream, malformed, read_command};
use crate::frontend::Service;
use crate::frontend::result_rows::{AnswerPart, AnswerRows, one_ahead};

/// A message has no more rows than take about this. Some clients take 4 MiB and no more; smaller ones cost each a turn.
const BATCH_BYTES: usize = 2 << 20;

/// What a byte is billed as, of one that goes over HTTP. Drivers take no frames of more than 16 KiB, and the thread that sends
/// needs a third more for those (`overlay-devbench fairness --only protocols` shows what teams get by it).
const BILLED_PERCENT: usize = 133;

/// By which a client reads the rows of a query, or a part of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryTicket {
    pub id: QueryId,
    /// Of an answer that is read in parts: which chunks are meant.
    pub chunks: Option<Range<u64>>,
    /// Whether texts are sent as dictionaries.
    pub dictionaries: bool,
}

const WITH_DICTIONARIES: &str = " with dictionaries";
const CHUNKS: &str = " chunks ";

impl fmt::Display for QueryTicket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.id)?;
        if let Some(Range { start, end }) = self.chunks {
            write!(f, "{CHUNKS}{start}..{end}")?;
        }
        f.write_str(if self.dictionaries { WITH_DICTIONARIES } else { "" })
    }
}

impl FromStr for QueryTicket {
    type Err = String;

    fn from_str(text: &str) -> Result<QueryTicket, String> {
        let without = text.strip_suffix(WITH_DICTIONARIES);
        let (id, chunks) = match without.unwrap_or(text).split_once(CHUNKS) {
            Some((id, chunks)) => (id, Some(range(chunks).ok_or_else(|| format!("{chunks:?} are no chunks"))?)),
            None => (without.unwrap_or(text), None),
        };
        let id = id.parse().map_err(|error: overlay_core::api::query_id::BadQueryId| error.to_string())?;
        Ok(QueryTicket { id, chunks, dictionaries: without.is_some() })
    }
}

fn range(text: &str) -> Option<Range<u64>> {
    let (start, end) = text.split_once("..")?;
    let range = start.parse().ok()?..end.parse().ok()?;
    (!range.is_empty()).then_some(range)
}

impl QueryTicket {
    /// As the client gets it.
    pub fn encoded(&self) -> Bytes {
        TicketStatementQuery { statement_handle: self.to_string().into() }.as_any().encode_to_vec().into()
    }

    /// Returns its chunks from this one on.
    fn chunks_from(&self, from: u64) -> Result<Range<u64>, Failure> {
        let Range { start, end } = self.chunks.clone().unwrap_or(0..u64::MAX);
        let past = || Failure::new(Reason::PastTheEnd, format!("the ticket's chunks end before chunk {from}"));
        (from < end).then_some(from.max(start)..end).ok_or_else(past)
    }

    pub fn read(ticket: &[u8]) -> Result<QueryTicket, Status> {
        let Command::TicketStatementQuery(ticket) = read_command(ticket)? else {
            return Err(malformed(&"this is no ticket of a query"));
        };
        let text = String::from_utf8_lossy(&ticket.statement_handle);
        text.parse().map_err(|error: String| to_status(Failure::new(Reason::BadUid, error)))
    }

    /// The columns of an answer as its client gets them.
    pub fn schema(&self, answer: &Schema) -> SchemaRef {
        let answer = &with_type_names(answer);
        match self.dictionaries {
            true => Arc::clone(GrowingDictionaries::new(answer).schema()),
            false => Arc::new(with_plain_texts(answer)),
        }
    }
}

/// Writes the rows of one answer.
struct FlightWriter {
    schema: SchemaRef,
    encoder: StreamEncoder,
    /// `None`: texts are spelled out.
    dictionaries: Option<Box<GrowingDictionaries>>,
    /// Of these the last one has rows.
    written: Vec<RowMessage>,
}

impl FlightWriter {
    /// For rows of this schema.
    fn new(answer: &Schema, dictionaries: bool) -> Result<FlightWriter, Failure> {
        let dictionaries = dictionaries.then(|| Box::new(GrowingDictionaries::new(answer)));
        let schema = match &dictionaries {
            Some(grown) => Arc::clone(grown.schema()),
            None => Arc::new(with_plain_texts(answer)),
        };
        let encoder = StreamEncoder::try_new(&schema).map_err(|error| unfit(&error))?;
        Ok(FlightWriter { schema, encoder, dictionaries, written: Vec::new() })
    }

    /// Writes rows in as many messages as clients need.
    fn write(&mut self, batch: &RecordBatch) -> Result<(), Failure> {
        match &mut self.dictionaries {
            Some(grown) => {
                let ready = grown.push(batch).map_err(|error| unfit(&error))?;
                self.write_coded(&ready)
            }
            None => plain_parts(batch, BATCH_BYTES).into_iter().try_for_each(|rows| {
                let rows = in_schema(&batch.slice(rows.start, rows.len()), &self.schema);
                self.encode(&rows.map_err(|error| unfit(&error))?)
            }),
        }
    }

    fn write_coded(&mut self, batches: &[RecordBatch]) -> Result<(), Failure> {
        for batch in batches {
            for rows in size::parts(batch, &ArrowIpc, BATCH_BYTES as u64).map_err(|error| unfit(&error))? {
                self.encode(&batch.slice(rows.start, rows.len()))?;
            }
        }
        Ok(())
    }

    fn encode(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        let encoded = self.encoder.encode(rows).map_err(|error| unfit(&error))?;
        for message in RowMessage::of_stream(encoded).map_err(|error| unfit(&error))? {
            let bytes = message.encoded_len();
            if bytes > CLIENT_MESSAGE_BYTES_MAX {
                let why = format!("a row takes {bytes} bytes, and clients take {CLIENT_MESSAGE_BYTES_MAX}");
                return Err(Failure::new(Reason::RowBytes, why));
            }
            self.written.push(message);
        }
        Ok(())
    }

    /// Writes the rows that wait for their dictionaries.
    fn flush(&mut self) -> Result<(), Failure> {
        let Some(grown) = &mut self.dictionaries else { return Ok(()) };
        let left = grown.finish().map_err(|error| unfit(&error))?;
        self.write_coded(&left)
    }

    /// Says with the last rows of a chunk where a reader who has them goes on.
    fn say_where_to_resume(&mut self, next_chunk: u64) -> Result<(), Failure> {
        self.flush()?;
        if let Some(last) = self.written.last_mut() {
            last.app_metadata = json!({ "next_chunk": next_chunk }).to_string().into();
        }
        Ok(())
    }

    /// Writes what still waits, and the columns if there was no row.
    fn finish(&mut self) -> Result<(), Failure> {
        self.flush()?;
        if self.written.is_empty() {
            self.encode(&RecordBatch::new_empty(Arc::clone(&self.schema)))?;
        }
        Ok(())
    }

    /// Says with the last rows how the answer ended. Clients that know us read it; to others it is no part of the rows.
    fn say_how_it_ended(&mut self, footer: &Footer) {
        let end = json!({ "status": footer.state, "rows": footer.rows, "coverage": footer.coverage });
        if let Some(last) = self.written.last_mut() {
            last.app_metadata = end.to_string().into();
        }
    }

    /// What was written since the last time, framed.
    fn take(&mut self) -> Vec<Bytes> {
        self.written.drain(..).map(|message| message.framed()).collect()
    }
}

fn unfit(error: &ArrowError) -> Failure {
    Failure::new(Reason::Execution, error.to_string())
}

/// A batch that was made here.
pub fn of_batch(rows: &RecordBatch) -> Result<FlightStream<Bytes>, Failure> {
    let mut writer = FlightWriter::new(&rows.schema(), false)?;
    writer.write(rows)?;
    writer.finish()?;
    Ok(stream::iter(writer.take().into_iter().map(Ok)).boxed())
}

/// The answer to a query, or a part of it. What goes wrong after the first rows is the status that the stream ends with,
/// so no client takes them for all. With `from_chunk` it says on its way where it can be resumed.
pub fn of_query(
    service: &Service,
    ticket: QueryTicket,
    from_chunk: Option<u64>,
) -> Result<FlightStream<Bytes>, Failure> {
    let resumed = from_chunk.map(|from| ticket.chunks_from(from)).transpose()?;
    let is_resumable = resumed.is_some();
    let start = Some((AnswerRows::open(service, ticket.id, resumed.or(ticket.chunks)), None));
    let messages = stream::unfold(start, move |state| async move {
        let (mut rows, writer) = state?;
        Some(match next_messages(&mut rows, writer, ticket.dictionaries, is_resumable).await {
            Ok((messages, writer)) => {
                rows.bill_sent(messages.iter().map(Bytes::len).sum::<usize>() * BILLED_PERCENT / 100);
                let messages: VecDeque<_> = messages.into_iter().map(Ok).collect();
                (messages, writer.map(|writer| (rows, Some(writer))))
            }
            Err(failure) => ([Err(to_status(failure))].into(), None),
        })
    });
    Ok(one_ahead(messages.boxed()).flat_map(stream::iter).boxed())
}

/// Some messages, and their writer unless they are the last.
async fn next_messages(
    rows: &mut AnswerRows,
    writer: Option<FlightWriter>,
    dictionaries: bool,
    is_resumable: bool,
) -> Result<(Vec<Bytes>, Option<FlightWriter>), Failure> {
    let write = move |part: AnswerPart| {
        let mut writer =
            writer.map_or_else(|| FlightWriter::new(&with_type_names(part.rows.schema_ref()), dictionaries), Ok)?;
        if part.rows.num_rows() > 0 {
            writer.write(&part.rows)?;
        }
        if part.is_last {
            writer.finish()?;
        } else if let Some(next_chunk) = part.next_chunk.filter(|_| is_resumable) {
            writer.say_where_to_resume(next_chunk)?;
        }
        if let Some(footer) = &part.footer {
            writer.say_how_it_ended(footer);
        }
        Ok((writer.take(), Some(writer).filter(|_| !part.is_last)))
    };
    rows.next_as(write).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_is_read_as_it_was_written() {
        for dictionaries in [false, true] {
            for chunks in [None, Some(3..17)] {
                let ticket = QueryTicket { id: QueryId(7), chunks, dictionaries };
                assert_eq!(QueryTicket::read(&ticket.encoded()).expect("a ticket"), ticket);
            }
        }
        let id = QueryId(7);
        for made_up in ["", "SELECT 1", &format!("{id} with more"), &format!("{id} chunks 3..3"), " chunks 1..2"] {
            let ticket = TicketStatementQuery { statement_handle: made_up.to_owned().into() };
            assert!(QueryTicket::read(&ticket.as_any().encode_to_vec()).is_err(), "{made_up}");
        }
        assert!(QueryTicket::read(b"\xff\xff").is_err());
    }
}
