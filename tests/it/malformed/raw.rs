//! Sends arbitrary bytes as gRPC messages or over raw TCP connections.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use futures::StreamExt;
use overlay_transport::cluster_key::ClusterKey;
use prost::bytes::{Buf, BufMut};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status, Streaming};

/// A call that takes this long is considered hung.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of replies read per call.
const REPLIES_MAX: usize = 64;

/// A codec that passes bytes through unchanged.
#[derive(Default)]
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = RawCodec;
    type Decoder = RawCodec;

    fn encoder(&mut self) -> RawCodec {
        RawCodec
    }

    fn decoder(&mut self) -> RawCodec {
        RawCodec
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        let mut message = vec![0; buffer.remaining()];
        buffer.copy_to_slice(&mut message);
        Ok(Some(message))
    }
}

/// A connection whose calls carry a key, if it has one.
pub type Channel = InterceptedService<tonic::transport::Channel, ClusterKey>;

/// Connects to a node without a key.
pub fn channel(address: &str) -> Channel {
    keyed_channel(address, ClusterKey::default())
}

/// Connects to a node with a key.
pub fn keyed_channel(address: &str, key: ClusterKey) -> Channel {
    Channel::new(Endpoint::from_shared(format!("http://{address}")).expect("the address is valid").connect_lazy(), key)
}

/// Connects with a 64 KiB flow-control window, which limits the unread response data.
pub fn small_window_channel(address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("the address is valid");
    let endpoint = endpoint.initial_connection_window_size(65_535).initial_stream_window_size(65_535);
    Channel::new(endpoint.connect_lazy(), ClusterKey::default())
}

/// Calls a method with `message` as its only message and returns the unread reply stream.
pub async fn open(channel: &Channel, method: &str, message: Vec<u8>) -> Result<Streaming<Vec<u8>>, Status> {
    open_path(channel, format!("/overlay.v1.{method}"), message).await
}

/// Like [`open`], but takes the full gRPC path.
pub async fn open_path(channel: &Channel, path: String, message: Vec<u8>) -> Result<Streaming<Vec<u8>>, Status> {
    let path = PathAndQuery::from_maybe_shared(path).expect("the path is valid");
    let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(64 << 20);
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(grpc.server_streaming(Request::new(message), path, RawCodec).await?.into_inner())
}

/// Calls a method such as `Peer/Scan` and returns its final status. Reads at most `REPLIES_MAX` replies.
pub async fn call(channel: &Channel, method: &str, message: Vec<u8>) -> Result<(), Status> {
    let call_future = async {
        let mut replies = open(channel, method, message).await?.take(REPLIES_MAX);
        while let Some(reply) = replies.next().await {
            reply?;
        }
        Ok(())
    };
    tokio::time::timeout(CALL_TIMEOUT, call_future).await.unwrap_or_else(|_| panic!("{method} hangs"))
}

/// Sends `message` but never finishes the request. Returns the status with which the node ends the call.
pub async fn unfinished_call(channel: &Channel, method: &str, message: Vec<u8>) -> Status {
    let path = PathAndQuery::from_maybe_shared(format!("/overlay.v1.{method}")).expect("the path is valid");
    let mut grpc = Grpc::new(channel.clone());
    let request = futures::stream::iter([message]).chain(futures::stream::pending());
    match grpc.ready().await {
        Ok(()) => match grpc.client_streaming(Request::new(request), path, RawCodec).await {
            Ok(_) => panic!("{method} responded before the request was complete"),
            Err(status) => status,
        },
        Err(error) => Status::unavailable(error.to_string()),
    }
}

/// Calls a method and returns its status code. Asserts that an error has a message and is not `Unknown`, which
/// indicates a broken connection.
pub async fn check_status(channel: &Channel, method: &str, message: Vec<u8>, label: &str) -> Code {
    match call(channel, method, message).await {
        Ok(()) => Code::Ok,
        Err(status) => {
            assert!(!status.message().is_empty(), "{method}, {label}: no reason in {status:?}");
            let is_connection_error =
                matches!(status.code(), Code::Unknown) || status.message().contains("h2 protocol error");
            assert!(!is_connection_error, "{method}, {label}: {status:?}");
            status.code()
        }
    }
}

/// Sends bytes over a new connection and waits briefly for a response.
pub fn send_bytes(address: &str, bytes: &[u8]) {
    let mut stream = TcpStream::connect(address).expect("the node is listening");
    stream.set_read_timeout(Some(Duration::from_millis(20))).expect("the read timeout can be set");
    // The node may close before it has read everything.
    if stream.write_all(bytes).is_ok() {
        let _ = stream.read(&mut [0; 1024]);
    }
}

/// Returns an HTTP/2 connection preface followed by the headers of a call to `method`.
/// Frame type 4 is SETTINGS, and type 1 is HEADERS.
pub fn call_preamble(method: &str) -> Vec<u8> {
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(4, 0, 0, &[]));
    let path = format!("/overlay.v1.{method}");
    let mut headers = Vec::new();
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path.as_str()),
        (":authority", "overlay"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ] {
        // A literal field that is not indexed, with a new name.
        headers.push(0);
        for text in [name, value] {
            headers.push(u8::try_from(text.len()).expect("the header length fits in one byte"));
            headers.extend(text.as_bytes());
        }
    }
    const END_HEADERS: u8 = 4;
    bytes.extend(frame(1, END_HEADERS, 1, &headers));
    bytes
}

/// Encodes one HTTP/2 frame.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    bytes.extend([kind, flags]);
    bytes.extend(stream.to_be_bytes());
    bytes.extend(payload);
    bytes
}
