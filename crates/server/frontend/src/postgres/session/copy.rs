//! The exchanges of messages for `COPY` ("COPY Operations" in the PostgreSQL manual).

use std::future::ready;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::{SinkExt, StreamExt, stream};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_import::{Format as FileFormat, PresetChoice};
use pgwire::messages::PgWireFrontendMessage as Request;
use pgwire::messages::copy::{CopyDone, CopyInResponse, CopyOutResponse};

use super::Session;
use crate::postgres::copy::{CopyFrom, Encoding, Format, SIGNATURE, TRAILER, put_message};
use crate::postgres::copy_in::Decoder;
use crate::postgres::error::{self, Error, Result};
use crate::postgres::rows::Formats;
use crate::postgres::socket::Socket;
use crate::upload::Upload;

/// The maximum size of a `CopyData` message from a client. ADBC sends the largest, of about 16 MiB.
const DATA_BYTES_MAX: usize = 32 << 20;
/// The amount of data that is parsed before other tasks may run.
const PIECE_BYTES: usize = 16 << 10;

impl Session<'_> {
    /// Sends the result of a query. Returns the number of rows.
    pub(super) async fn copy_to(&mut self, sql: &str, format: &Format) -> Result<usize> {
        let mut cursor = self.open_query(sql).await?;
        let schema = cursor.schema();
        let is_binary = format.encoding == Encoding::Binary;
        let codes = vec![i16::from(is_binary); schema.fields().len()];
        self.socket.send(CopyOutResponse::new(is_binary.into(), codes.len() as i16, codes.clone()))?;
        if format.has_header {
            let names: Vec<_> = schema.fields().iter().map(|field| Some(field.name().as_bytes())).collect();
            self.send_copy_data(|out| format.put_line(&names, out)).await?;
        }
        let mut prefix = if is_binary { SIGNATURE } else { &[] };
        let formats = Formats(codes.into());
        let mut sent = 0;
        loop {
            let format = format.clone();
            let convert = move |rows: Bytes| format.to_messages(&rows, prefix);
            let Some(count) = self.send_next(&mut cursor, &formats, usize::MAX, convert).await? else { break };
            prefix = &[];
            sent += count;
        }
        if is_binary {
            self.send_copy_data(|out| out.extend([prefix, TRAILER].concat())).await?;
        }
        self.socket.send(CopyDone::new())?;
        Ok(sent)
    }

    async fn send_copy_data(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Result<()> {
        let mut message = Vec::new();
        put_message(&mut message, write);
        self.socket.send_encoded(message.into()).await
    }

    /// Appends the rows that the client sends to a table, all or none. Returns their number.
    pub(super) async fn copy_from(&mut self, copy: &CopyFrom) -> Result<usize> {
        let principal = self.authorize_write().await?;
        let schema = self.plan_as(&principal, &copy.columns_query, false).await?;
        if !schema.fields().iter().enumerate().all(|(index, field)| schema.index_of(field.name()).ok() == Some(index)) {
            return Err(Error::new(error::SYNTAX_ERROR, "COPY lists a column more than once"));
        }
        let mut decoder = Decoder::new(copy.format.clone(), &schema)?;
        let mut upload = Upload::new(copy.table.clone());
        upload.format = Some(FileFormat::Arrow);
        upload.preset = PresetChoice::Off;
        upload.is_verbatim = true;
        upload.may_create = false;
        upload.billed_team = principal.billed_team(None);
        principal.audit(&format!("run COPY into {}", copy.table));

        let is_binary = copy.format.encoding == Encoding::Binary;
        let codes = vec![i16::from(is_binary); schema.fields().len()];
        self.socket.send(CopyInResponse::new(is_binary.into(), codes.len() as i16, codes))?;
        self.socket.flush().await?;
        // Only `None` ends the upload. If the sender is dropped before, the upload fails.
        let (sender, receiver) = mpsc::channel(1);
        let incomplete = Some(Err(Failure::new(Reason::Cancelled, "the COPY was abandoned")));
        let body = receiver.map(|part: Option<Bytes>| part.map(Ok)).chain(stream::once(ready(incomplete)));
        let body = body.scan((), |_, part| ready(part)).boxed();
        let import = self.login.server.imports.import(upload, body, self.login.token());
        let (received, imported) = tokio::join!(receive(self.socket, &mut decoder, sender), import);
        received?;
        self.record_write(imported.map_err(Error::from))?;
        Ok(decoder.rows)
    }
}

/// Reads the data to its end, even after an error, because the client sends it without waiting.
async fn receive(socket: &mut Socket, decoder: &mut Decoder, sender: mpsc::Sender<Option<Bytes>>) -> Result<()> {
    let mut upload = Ok(sender);
    // Sending fails only if the import has failed, and that error is reported.
    loop {
        match socket.receive(DATA_BYTES_MAX).await? {
            Request::CopyData(message) => {
                for piece in message.data.chunks(PIECE_BYTES) {
                    let Ok(sender) = &mut upload else { break };
                    match decoder.push(piece) {
                        Ok(part) if part.is_empty() => tokio::task::yield_now().await,
                        Ok(part) => drop(sender.send(Some(part)).await),
                        Err(error) => upload = Err(error),
                    }
                }
            }
            Request::CopyDone(_) => {
                let mut sender = upload?;
                let _ = sender.send_all(&mut stream::iter([Some(decoder.finish()?), None].map(Ok))).await;
                return Ok(());
            }
            Request::CopyFail(request) => {
                return Err(Error::new(
                    error::QUERY_CANCELED,
                    format!("COPY from stdin failed: {:.256}", request.message),
                ));
            }
            Request::Flush(_) | Request::Sync(_) => {}
            _ => return Err(Error::new(error::PROTOCOL_VIOLATION, "unexpected message during COPY").fatal()),
        }
    }
}
