//! Admission control, CPU scheduling, and the fairness and chunking strategies.
//!
//! This crate decides which query runs and when. It treats work as opaque jobs with a measured cost, and deliberately
//! does not depend on DataFusion or gRPC. Clocks are passed in, so the policies can be tested in simulated time.
//!
//! - [`admission`]: the Leader's bounded queue, which starts, queues or rejects each query.
//! - [`fairness`]: the admission strategies and the account of each team's usage.
//! - [`share`]: the flow, client and query to which work is charged.
//! - [`cpu_scheduler`]: start-time fair queueing of CPU work.
//! - [`cpu_pool`]: a thread pool that follows this order and implements the trait in [`executor`].
//! - [`chunking`]: the strategies that divide results into chunks.
//! - [`meter`]: measures the resource use of a query.
//! - [`cancellation`]: a cancellation token.
//! - [`guarded_state`]: a mutex that is poisoned when an invariant fails.
//!
//! # Example
//!
//! Two teams alternate, although one of them queued all its jobs first:
//!
//! ```
//! use std::time::Duration;
//!
//! use overlay_core::api::query_id::QueryId;
//! use overlay_scheduler::cpu_scheduler::CpuScheduler;
//! use overlay_scheduler::share::{Flow, Share};
//!
//! let mut scheduler = CpuScheduler::default();
//! for team in ["green", "green", "pink", "pink"] {
//!     let share = Share { flow: Flow(Some(team.into())), client: 1, query: QueryId(1), weight: 1 };
//!     scheduler.push(&share, team);
//! }
//!
//! let mut order = Vec::new();
//! while let Some((ticket, team)) = scheduler.dispatch() {
//!     scheduler.complete(ticket, Duration::from_millis(1));
//!     order.push(team);
//! }
//! assert_eq!(order, ["green", "pink", "green", "pink"]);
//! ```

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
