//! The interface through which the HTTP frontend writes InfluxDB line protocol.

use bytes::Bytes;
use futures::future::BoxFuture;
use overlay_columnar::line_protocol::{Precision, RejectedLines, Source};
use overlay_core::api::failure::Failure;
use overlay_transport::principal::Principal;
use overlay_transport::refusals::WriteDetails;

/// The maximum size of a body as it is sent. It must fit in the request buffer of a connection.
pub const BODY_BYTES_MAX: usize = 16 << 20;
/// The maximum size of a body after decompression.
pub const TEXT_BYTES_MAX: usize = 32 << 20;
/// The largest step back of the wall clock that arrival times ignore. A clock that was far ahead must be able to return.
const CLOCK_STEP_NS_MAX: i64 = 60_000_000_000;

/// Writes lines to the tables of their measurements.
pub trait LineService: Send + Sync + 'static {
    /// Stores the valid lines, and returns the others. Fills in `details`, also after an error.
    ///
    /// # Errors
    /// After `REQUEST_BYTES` or `MALFORMED`, nothing was stored. After any other error, some lines may have been. The
    /// kind of a temporary error is `Unavailable`.
    fn write<'a>(
        &'a self,
        request: LineRequest,
        caller: &'a Principal,
        details: &'a mut WriteDetails,
    ) -> BoxFuture<'a, Result<RejectedLines, Failure>>;
}

/// A completely received write request.
#[derive(Debug)]
pub struct LineRequest {
    pub body: Bytes,
    pub is_gzip: bool,
    pub precision: Precision,
    pub source: Source,
}

/// Returns a whole microsecond that is later than the last one, so that two readings of a series do not merge.
pub fn next_arrival_ns(last_ns: i64, now_ns: i64) -> i64 {
    let now_ns = now_ns - now_ns % 1000;
    if last_ns - now_ns > CLOCK_STEP_NS_MAX { now_ns } else { now_ns.max(last_ns.saturating_add(1000)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrival_times_increase_unless_the_clock_is_corrected() {
        assert_eq!(next_arrival_ns(5000, 9999), 9000);
        assert_eq!(next_arrival_ns(9000, 9001), 10_000);
        assert_eq!(next_arrival_ns(9000 + CLOCK_STEP_NS_MAX, 9000), 10_000 + CLOCK_STEP_NS_MAX);
        assert_eq!(next_arrival_ns(10_000 + CLOCK_STEP_NS_MAX, 9000), 9000);
    }
}
