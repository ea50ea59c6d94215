//! Who is alive.
//!
//! [`failure_detector`] probes members with datagrams, by SWIM; [`member_state`] says what a member is, from that and
//! from whether links lead to it. Which links there are, and what a member holds, is [`crate::routing`]'s.
//!
//! Plain code: datagrams, the time and a seed go in, datagrams and verdicts come out.

pub mod failure_detector;
pub mod member_state;
#[cfg(test)]
mod tests;

pub use failure_detector::{FailureDetector, ProbeSettings, ProbeVerdict};
pub use member_state::{Liveness, MemberState};
