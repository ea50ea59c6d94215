//! Reads and writes the packets of one connection, with bounded buffers.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::connector::Connection;
use rumqttc::mqttbytes::v4::{Packet, Publish};
use rumqttc::mqttbytes::{Error, FixedHeader, PacketType, check};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The maximum size of a packet after its fixed header. A larger message is cut to this size, which includes its
/// identifier after the longest topic. It is still too large for a mapping, which refuses it or ignores its topic.
pub const PACKET_BYTES_MAX: usize = overlay_devices::BODY_BYTES_MAX + (16 << 10);
/// The maximum size of the first packet, which anyone can send.
const FIRST_PACKET_BYTES_MAX: usize = 4 << 10;
const READ_BYTES_MAX: usize = 16 << 10;
/// The maximum size of the packets that the other end has left unread, beyond the system's buffers.
const UNSENT_BYTES_MAX: usize = 32 << 10;
/// How long the last packets may take to be sent.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// One end of an MQTT connection. It holds no buffer while it is idle.
pub struct Link {
    connection: Connection,
    incoming: BytesMut,
    /// The rest of an oversized message, which is discarded as it arrives.
    bytes_to_skip: usize,
    outgoing: BytesMut,
    /// The bytes that count towards the node's limit on partly received requests.
    reserved_bytes: u64,
}

impl Link {
    pub fn new(connection: Connection) -> Link {
        Link { connection, incoming: BytesMut::new(), bytes_to_skip: 0, outgoing: BytesMut::new(), reserved_bytes: 0 }
    }

    /// Waits for the first packet, and returns it undecoded. The caller must limit the time.
    pub async fn first_frame(&mut self) -> Result<BytesMut, Failure> {
        loop {
            match check(self.incoming.iter(), FIRST_PACKET_BYTES_MAX) {
                Ok(header) => return Ok(self.incoming.split_to(header.frame_length())),
                Err(Error::InsufficientBytes(_)) => {}
                Err(error) => return Err(malformed(error)),
            }
            let transferred = self.transfer(true).await;
            transferred.map_err(|_| Failure::new(Reason::Malformed, "the connection ended in the MQTT handshake"))?;
        }
    }

    /// Returns the next packet, if it has arrived.
    ///
    /// # Errors
    /// Fails if the packet is malformed, or if the other end does not read the responses.
    pub fn next_packet(&mut self) -> Result<Option<Packet>, Failure> {
        if self.outgoing.len() > UNSENT_BYTES_MAX {
            return Err(Failure::new(Reason::RequestBufferFull, "the MQTT responses are not being read"));
        }
        let skipped_bytes = self.bytes_to_skip.min(self.incoming.len());
        self.incoming.advance(skipped_bytes);
        self.bytes_to_skip -= skipped_bytes;
        if self.incoming.is_empty() {
            self.incoming = BytesMut::new();
        }
        match Packet::read(&mut self.incoming, PACKET_BYTES_MAX) {
            Ok(packet) => Ok(Some(packet)),
            Err(Error::InsufficientBytes(_)) => Ok(None),
            Err(Error::PayloadSizeLimitExceeded(bytes)) if self.incoming[0] >> 4 == PacketType::Publish as u8 => {
                self.cut_message(bytes)
            }
            Err(error) => Err(malformed(error)),
        }
    }

    fn cut_message(&mut self, remaining_bytes: usize) -> Result<Option<Packet>, Failure> {
        if self.incoming.len() < PACKET_BYTES_MAX {
            return Ok(None);
        }
        let start = self.incoming.split_to(PACKET_BYTES_MAX).freeze();
        let header = FixedHeader::new(start[0], length_bytes(&start), remaining_bytes);
        self.bytes_to_skip = header.frame_length() - PACKET_BYTES_MAX;
        Ok(Some(Packet::Publish(Publish::read(header, start).map_err(malformed)?)))
    }

    /// Returns whether a packet has arrived in part.
    pub fn has_partial_packet(&self) -> bool {
        !self.incoming.is_empty()
    }

    /// Counts the buffers and `message_bytes` towards the node's limit. Returns whether they are within it.
    pub fn reserve(&mut self, message_bytes: usize) -> bool {
        let Some(lease) = &self.connection.caller().lease else { return true };
        lease.release_request_bytes(self.reserved_bytes);
        self.reserved_bytes = (message_bytes + self.incoming.len() + self.outgoing.len()) as u64;
        lease.reserve_request_bytes(self.reserved_bytes)
    }

    /// Queues a packet other than PUBLISH. CONNECT must be the first, because the codec requires an empty buffer for it.
    pub fn queue(&mut self, packet: &Packet) {
        packet.write(&mut self.outgoing, usize::MAX).expect("only PUBLISH and packets above 256 MiB can be invalid");
    }

    /// Sends the queued packets, and waits until bytes arrive; for ever unless `may_read`. Cancelling it loses nothing.
    ///
    /// # Errors
    /// Fails at the end of the stream. Failures to send are ignored, because the messages of a device that has hung up
    /// can still be read.
    pub async fn transfer(&mut self, may_read: bool) -> io::Result<()> {
        poll_fn(|context| self.poll_transfer(context, may_read)).await
    }

    /// Tries to send the queued packets, and closes the connection.
    pub async fn close(mut self) {
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, poll_fn(|context| self.poll_send(context))).await;
    }

    fn poll_transfer(&mut self, context: &mut Context<'_>, may_read: bool) -> Poll<io::Result<()>> {
        if self.poll_send(context).is_ready() {
            self.outgoing = BytesMut::new();
        }
        if !may_read {
            return Poll::Pending;
        }
        let mut space = [MaybeUninit::<u8>::uninit(); READ_BYTES_MAX];
        let mut buffer = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut self.connection).poll_read(context, &mut buffer))?;
        self.incoming.extend_from_slice(buffer.filled());
        Poll::Ready(if buffer.filled().is_empty() { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(()) })
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.outgoing.is_empty() {
            match ready!(Pin::new(&mut self.connection).poll_write(context, &self.outgoing))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                bytes => self.outgoing.advance(bytes),
            }
        }
        Pin::new(&mut self.connection).poll_flush(context)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        if let Some(lease) = &self.connection.caller().lease {
            lease.release_request_bytes(self.reserved_bytes);
        }
    }
}

/// Returns the size of the field with the length, in a packet whose fixed header is valid (MQTT 3.1.1, 2.2.3).
pub fn length_bytes(frame: &[u8]) -> usize {
    1 + frame[1..].iter().take_while(|byte| **byte >= 0x80).count()
}

/// Describes an error of the codec. None of them quotes the packet, which may contain a password.
pub fn malformed(error: Error) -> Failure {
    Failure::new(Reason::Malformed, format!("the MQTT packet is malformed: {error}"))
}
