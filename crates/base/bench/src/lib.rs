//! Building blocks for load tests, independent of the system under test.
//!
//! - [`workload`] defines the file format that describes several sources of requests.
//! - [`schedule`] computes when each request is due, before any is sent.
//! - [`record`] defines the measurement of one request and its file format.
//! - [`live_stats`] tracks statistics during a run.
//! - [`latency`] and [`summary`] compute percentiles and throughput; [`breakdown`] groups them by team and query.
//! - [`shares`] computes how fairly the teams were served.
//! - [`rounds`] combines the repeated runs of a comparison into medians with their spread.
//!
//! This crate depends on no other Overlay crate, and never sends requests, sleeps or reads a clock.
//! `overlay bench` does that, so every statistic can be recomputed from a file of records.
//!
//! # Example
//!
//! ```
//! use overlay_bench::latency::Latencies;
//!
//! let latencies: Latencies = [1.0, 2.0, 9.0].into_iter().collect();
//! assert_eq!(latencies.average(), 4.0);
//! assert_eq!(latencies.percentile(50.0), 2.0);
//! assert_eq!(latencies.max(), 9.0);
//! ```

pub mod breakdown;
pub mod latency;
pub mod live_stats;
pub mod record;
pub mod rounds;
pub mod schedule;
pub mod shares;
pub mod summary;
pub mod workload;
