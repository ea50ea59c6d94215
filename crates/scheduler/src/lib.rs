//! Who gets cores and memory, and when.
//!
//! - [`admission`] is the queue of a Leader: who may start, who waits, who is refused. [`fairness`] are its strategies,
//!   with an account of what each team got.
//! - [`cpu_scheduler`] is the CPU scheduler, start-time fair queueing by [`share`]; [`cpu_pool`] carries its order out
//!   on a thread pool, behind the trait of [`executor`]. [`overlay_engine::execution::scheduled_plan`] schedules the operators of plans,
//!   [`overlay_engine::execution::yielding_join`] those that would not yield.
//! - [`meter`] counts what a query takes, with [`overlay_engine::execution::metered_memory`] also what its plan holds.
//! - [`overlay_engine::execution::result_reservations`] are reservations of memory for results.
//! - [`cancellation`] cancels. [`guarded_state`] is a lock that stays shut once an invariant failed.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod admission;
pub mod cancellation;
pub mod chunking;
pub mod cpu_pool;
pub mod cpu_scheduler;
pub mod executor;
pub mod fairness;
pub mod guarded_state;
pub mod meter;
pub mod share;
