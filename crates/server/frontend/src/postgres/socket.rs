//! Reads and writes the messages of one connection, within limits on their size and time.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use overlay_transport::connection_limiter::ConnectionLease;
use overlay_transport::connector::Connection;
use pgwire::messages::{DecodeContext, Message, PgWireFrontendMessage, ProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::timeout;

use super::error::{Error, PROGRAM_LIMIT_EXCEEDED, PROTOCOL_VIOLATION, QUERY_CANCELED, Result};

/// The size of a message's type and length.
const HEADER_BYTES: usize = 5;
/// The size of one read, and the amount of output that is sent without waiting for the client's `Sync`.
const BUFFER_BYTES: usize = 8 << 10;
/// The time in which the rest of a message must follow its first byte.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for sending the error that ends a session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A buffered connection.
pub struct Socket {
    connection: Connection,
    lease: Option<ConnectionLease>,
    input: BytesMut,
    output: BytesMut,
    /// Changes when the client sends a cancel request over another connection.
    pub cancel_signal: watch::Sender<()>,
    cancelled: watch::Receiver<()>,
}

impl Socket {
    pub fn new(connection: Connection, lease: Option<ConnectionLease>) -> Socket {
        let (cancel_signal, cancelled) = watch::channel(());
        Socket { connection, lease, input: BytesMut::new(), output: BytesMut::new(), cancel_signal, cancelled }
    }

    /// Waits for the next message, which may have at most `bytes_max` bytes.
    pub async fn receive(&mut self, bytes_max: usize) -> Result<PgWireFrontendMessage> {
        self.flush_if_full().await?;
        if self.input.is_empty() {
            read_until(&mut self.connection, &mut self.input, 1).await?;
            // A cancel request has no effect on an idle session.
            self.cancelled.mark_unchanged();
        }
        let mut frame = timeout(MESSAGE_TIMEOUT, self.read_frame(bytes_max)).await.map_err(io::Error::from)??;
        // pgwire would replace invalid bytes, which changes the statement.
        let mut strings = frame[HEADER_BYTES..].split(|byte| *byte == 0).take(2);
        if matches!(frame[0], b'Q' | b'P') && strings.any(|string| str::from_utf8(string).is_err()) {
            return Err(Error::new(PROTOCOL_VIOLATION, "the statement is not valid UTF-8").fatal());
        }
        let mut context = DecodeContext::new(ProtocolVersion::PROTOCOL3_0);
        (context.awaiting_frontend_ssl, context.awaiting_frontend_startup) = (false, false);
        let message = PgWireFrontendMessage::decode(&mut frame, &context)?;
        message.ok_or_else(|| Error::new(PROTOCOL_VIOLATION, "incomplete message").fatal())
    }

    async fn read_frame(&mut self, bytes_max: usize) -> Result<BytesMut> {
        read_until(&mut self.connection, &mut self.input, HEADER_BYTES).await?;
        let length = (&self.input[1..]).get_u32() as usize;
        if !(4..=bytes_max).contains(&length) {
            let message = format!("invalid message length: {length} bytes, the limit is {bytes_max}");
            return Err(Error::new(PROGRAM_LIMIT_EXCEEDED, message).fatal());
        }
        read_until(&mut self.connection, &mut self.input, length + 1).await?;
        Ok(self.input.split_to(length + 1))
    }

    /// Runs `work`, unless the client cancels it or disconnects first.
    pub async fn interruptible<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            _ = self.cancelled.changed() => Err(Error::new(QUERY_CANCELED, "canceling statement due to user request")),
            result = work => result,
            Err(error) = read_until(&mut self.connection, &mut self.input, BUFFER_BYTES) => Err(error.into()),
        }
    }

    /// Buffers a message.
    pub fn send(&mut self, message: impl Message) -> Result<()> {
        let start = self.output.len();
        Ok(message.encode(&mut self.output).inspect_err(|_| self.output.truncate(start))?)
    }

    /// Sends messages that are already encoded, or buffers them if they are small.
    pub async fn send_encoded(&mut self, messages: Bytes) -> Result<()> {
        if self.output.len() + messages.len() < BUFFER_BYTES {
            self.output.extend_from_slice(&messages);
            return Ok(());
        }
        self.flush().await?;
        match self.lease.as_ref().and_then(|lease| lease.track_response(&messages)) {
            Some(fragments) => {
                for fragment in fragments {
                    self.connection.write_all(&fragment).await?;
                }
            }
            None => self.connection.write_all(&messages).await?,
        }
        Ok(())
    }

    /// Sends the buffered messages if there are many. Also lets other tasks run between pipelined statements.
    pub async fn flush_if_full(&mut self) -> Result<()> {
        tokio::task::coop::consume_budget().await;
        if self.output.len() >= BUFFER_BYTES { self.flush().await } else { Ok(()) }
    }

    /// Sends the buffered messages.
    pub async fn flush(&mut self) -> Result<()> {
        self.connection.write_all_buf(&mut self.output).await?;
        Ok(self.connection.flush().await?)
    }

    /// Reports the error that ended the session, if any, and closes the connection.
    pub async fn close(mut self, outcome: Result<()>) {
        let closing = async {
            outcome.or_else(|error| self.send(error.fatal().response()))?;
            self.flush().await?;
            Ok::<_, Error>(self.connection.shutdown().await?)
        };
        // The client may already be gone.
        let _ = timeout(CLOSE_TIMEOUT, closing).await;
    }
}

/// Reads until `input` has at least `bytes`. Dropping the future loses no data.
async fn read_until(connection: &mut Connection, input: &mut BytesMut, bytes: usize) -> io::Result<()> {
    while input.len() < bytes {
        input.reserve(BUFFER_BYTES);
        if connection.read_buf(&mut (&mut *input).limit(BUFFER_BYTES)).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}
