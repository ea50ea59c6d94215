//! Builds gRPC channels with the timeouts and flow-control windows that nodes and clients share.

use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::connector::SharedConnector;
use crate::{CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, STREAM_WINDOW_BYTES};

/// How long dialling may take before the neighbour counts as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often an idle connection is probed, and how long the answer may take. Plans and scans of a busy node starve
/// the answers, so less than 10 s kills healthy connections.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// A channel to an address that is looked up whenever it is dialled.
pub fn channel(connector: SharedConnector, address: AddressOf) -> Channel {
    // The name in the URI is not looked up: the connector asks for the address.
    Endpoint::from_static("http://overlay")
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .tcp_nodelay(true)
        .connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
            let (connector, address) = (Arc::clone(&connector), address());
            async move {
                let address = address.ok_or_else(|| std::io::Error::other("its address is not known yet"))?;
                connector.connect(address).await.map(TokioIo::new)
            }
        }))
}

/// Gives the address to dial, which may not be known yet or may change.
pub type AddressOf = Arc<dyn Fn() -> Option<String> + Send + Sync>;
