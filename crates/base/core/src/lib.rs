//! Identifiers, requests, responses and errors shared by the Overlay crates.
//!
//! This crate contains plain values only. It performs no I/O and deliberately does not depend on Tokio, gRPC or
//! DataFusion.
//!
//! - [`api`]: requests, responses, errors, status and metrics.
//! - [`ids`], [`partition_id`]: identifiers of nodes, teams, links and partitions.
//! - [`date`], [`moment`], [`time_zone`]: calendar dates, monotonic time and session time zones.
//! - [`table`]: the schema of a table. [`observations`] is the schema of the AirNow data.
//! - [`declaration`]: which columns of a table are air-quality readings. [`flags`] exclude some, and [`calibrations`]
//!   correct them; both are [`supporting`] tables. [`value_expression`] checks the text of a computed value.
//! - [`pinned_table`]: the snapshot of a table that a query reads.
//! - [`site_edits`]: the changes of the names, positions and statuses of air-quality sites. [`public_list`] has the
//!   sites that may be published.
//! - [`aqi`]: the breakpoints of the Air Quality Index, for SQL functions and generated data.
//! - [`jurisdiction`], [`air_index`]: the authorities whose rules a network can follow, and their indices.
//! - [`stats`], [`row_counts`]: partition statistics and the row counts of writes.
//! - [`date_summary`], [`plural`], [`suggestion`]: helpers for formatting messages.
//! - [`duration`]: parses and formats durations.
//! - [`quote`]: quotes names and strings for SQL statements.
//! - [`second_set`]: the times of the readings in a summary.
//! - [`lengths`]: checked integer narrowing.
//! - [`memory`]: scales buffers to the memory of the process. It is the only state in this crate.
//!
//! # Example
//!
//! ```
//! use overlay_core::{Date, DateRange};
//!
//! let from: Date = "2020-08-10".parse().unwrap();
//! let range = DateRange { from, to: from.next() };
//! assert_eq!(range.to.to_string(), "2020-08-11");
//! assert!(!range.contains(range.to.next()));
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod air_index;
pub mod api;
pub mod aqi;
pub mod calibrations;
pub mod date;
pub mod date_summary;
pub mod declaration;
pub mod duration;
pub mod flags;
pub mod ids;
pub mod jurisdiction;
pub mod lengths;
pub mod memory;
pub mod moment;
pub mod network;
pub mod observations;
pub mod partition_id;
pub mod pinned_table;
pub mod plural;
pub mod public_list;
pub mod quote;
pub mod readings;
pub mod row_counts;
pub mod second_set;
pub mod site_edits;
pub mod stats;
pub mod suggestion;
pub mod supporting;
pub mod table;
pub mod time_zone;
pub mod upsert;
pub mod value_expression;
pub mod view;
pub mod widening;

pub use date::{Date, DateRange};
pub use ids::{Link, NodeId, NodeInstance, Role, Team};
pub use partition_id::PartitionId;
pub use table::TableSchema;
