//! Runs physical plans on the Leader within its CPU and memory limits.
//!
//! - [`scheduled_plan`] runs every operator in time slices of the fair CPU scheduler.
//! - [`yielding_join`] lets long-running joins yield and be cancelled.
//! - [`metered_memory`] attributes operator memory to the query that uses it.
//! - [`result_reservations`] delays queries until the result store has space for their estimated results.

pub mod metered_memory;
pub mod result_reservations;
pub mod scheduled_plan;
pub mod yielding_join;
