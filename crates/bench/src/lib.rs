//! What load tests are made of, whatever they load.
//!
//! - [`schedule`] says when which request is due, before anything is sent.
//! - [`record`] is a request as it was measured, and a file of them; [`board`] what is known while a run goes on.
//! - [`latency`] and [`figures`] sum records up: percentiles and throughput; [`breakdown`] does so by team
//!   and query.
//!
//! Nothing here sends, waits or reads a clock: `overlay bench` does, and a file of its records gives every figure
//! again.

pub mod board;
pub mod breakdown;
pub mod figures;
pub mod latency;
pub mod record;
pub mod schedule;
