//! The interface through which HTTP and MQTT write the messages of devices.

use bytes::Bytes;
use futures::future::BoxFuture;
use overlay_core::api::failure::Failure;
use overlay_transport::principal::Principal;
use overlay_transport::refusals::WriteDetails;

/// Converts the messages of devices to readings, and writes them.
pub trait DeviceService: Send + Sync + 'static {
    /// Converts the messages with the mapping of the caller's token, and writes them as one request. Returns after the
    /// commit, with the index and the reason of each message that was refused for good. `details` describes the first.
    /// Only the first 100 lines that the table rejects are reported.
    ///
    /// # Errors
    /// Fails like [`crate::lines::LineService::write`], or if the caller has no token with a mapping.
    fn write<'a>(
        &'a self,
        messages: &'a [DeviceMessage],
        caller: &'a Principal,
        details: &'a mut WriteDetails,
    ) -> BoxFuture<'a, Result<Vec<(usize, Failure)>, Failure>>;
}

/// A completely received message.
#[derive(Debug, Clone)]
pub struct DeviceMessage {
    /// The MQTT topic, or the HTTP path after the route and the token, with its query.
    pub topic: String,
    pub body: Bytes,
    /// The Unix time of its arrival in nanoseconds. `None` takes it from the service's clock.
    pub received_ns: Option<i64>,
    /// Whether a broker has retained or queued it, so that it may be much older than its arrival.
    pub is_replayed: bool,
}
