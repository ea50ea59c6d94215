//! The interface through which the HTTP frontend writes InfluxDB line protocol.

use async_trait::async_trait;
use bytes::Bytes;
use overlay_columnar::line_protocol::{Precision, RejectedLines, Source};
use overlay_core::api::failure::Failure;
use overlay_transport::principal::Principal;
use overlay_transport::refusals::WriteDetails;

/// The maximum size of a body as it is sent. It must fit in the request buffer of a connection.
pub const BODY_BYTES_MAX: usize = 16 << 20;
/// The maximum size of a body after decompression.
pub const TEXT_BYTES_MAX: usize = 32 << 20;

/// Writes lines to the tables of their measurements.
#[async_trait]
pub trait LineService: Send + Sync + 'static {
    /// Stores the valid lines, and returns the others. Fills in `details`, also after an error.
    ///
    /// # Errors
    /// After `REQUEST_BYTES` or `MALFORMED`, nothing was stored. After any other error, some lines may have been. The
    /// kind of a temporary error is `Unavailable`.
    async fn write(
        &self,
        request: LineRequest,
        caller: &Principal,
        details: &mut WriteDetails,
    ) -> Result<RejectedLines, Failure>;
}

/// A completely received write request.
#[derive(Debug)]
pub struct LineRequest {
    pub body: Bytes,
    pub is_gzip: bool,
    pub precision: Precision,
    pub source: Source,
}
