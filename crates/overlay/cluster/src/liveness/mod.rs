//! Determines which members are alive.
//!
//! - [`failure_detector`]: probes members with datagrams, using the SWIM protocol.
//! - [`member_state`]: combines the probe results with reachability over links.
//!
//! Links and stored partitions are tracked by [`crate::routing`]. This module performs no I/O: it takes datagrams, the
//! time and a seed, and returns datagrams and verdicts.

pub mod failure_detector;
pub mod member_state;
#[cfg(test)]
mod tests;

pub use failure_detector::{FailureDetector, ProbeSettings, ProbeVerdict};
pub use member_state::{Liveness, MemberState};
