//! Builds gRPC channels with the timeouts and flow-control windows that nodes and clients share.

use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::connector::SharedConnector;
use crate::{CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, STREAM_WINDOW_BYTES};

/// The time after which a connection attempt fails and the neighbor counts as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval and timeout for probing an idle connection. Planning and scanning on a busy node delay the replies, so
/// a timeout below 10 s closes healthy connections.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates a lazy channel that resolves `address` on every connection attempt.
pub fn channel(connector: SharedConnector, address: AddressResolver) -> Channel {
    channel_with_window(connector, address, STREAM_WINDOW_BYTES)
}

/// Like [`channel`], with a lower limit on the unread bytes of each response.
pub fn channel_with_window(connector: SharedConnector, address: AddressResolver, window_bytes: u32) -> Channel {
    // The URI's host is never resolved, because the connector uses `address` instead.
    Endpoint::from_static("http://overlay")
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .initial_stream_window_size(window_bytes)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .tcp_nodelay(true)
        .connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
            let connector = Arc::clone(&connector);
            let address = address();
            async move {
                let address =
                    address.ok_or_else(|| std::io::Error::other("the address of the node is not known yet"))?;
                connector.connect(address).await.map(TokioIo::new)
            }
        }))
}

/// Returns the address to connect to. It may not be known yet, and it may change.
pub type AddressResolver = Arc<dyn Fn() -> Option<String> + Send + Sync>;
