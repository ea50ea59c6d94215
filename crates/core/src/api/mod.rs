//! The words of requests, answers and failures, for whoever asks and whoever answers. Plain values: nothing here plans,
//! runs or sends.
//!
//! - [`request`] is what a client asks, [`response`] what it gets to see besides rows, [`query_id`] what it asks for
//!   again by.
//! - [`failure`] says what went wrong and where; [`reason`] has a row for each thing that can, with what every protocol
//!   makes of it.
//! - [`status`] is what a node tells of itself and of the overlay, [`metrics`] what it counts, [`prometheus`] the same
//!   for scrapers.

pub mod failure;
pub mod metrics;
pub mod prometheus;
pub mod query_id;
pub mod reason;
pub mod request;
pub mod response;
pub mod status;
