//! Turns SQL and table queries into physical plans over leaves. [`overlay_sql`] parses and rewrites the statements,
//! and [`overlay_engine`] executes the plans.
//!
//! - [`session`] plans queries, and [`query_plan`] executes the result. [`fast_path`] plans the most common queries,
//!   and [`plan_cache`] caches plans. An [`extension`] adds the functions and [`views`] of a subject area, which
//!   may be a [`series_view`]. [`stored_views`] plans those of `CREATE VIEW`.
//! - `configuration` selects the options, rules and functions of DataFusion.
//! - [`table`] exposes the engine's leaf to DataFusion, and [`query_tables`] lists a query's tables. [`row_count`]
//!   implements `count(*)`.
//! - An [`exchange_strategy`] distributes a plan across the nodes. [`aggregate_pushdown`] and [`top_k_pushdown`] move
//!   work to the scanning nodes, and [`aggregate_merge`] merges partial aggregates.
//! - `join_pushdown` also moves the joins below a grouping or a top-k there. `scan_source` expresses a grouping's input over its table.
//! - `early_grouping` splits a grouping so that a part can be pushed down. `condition_pushdown` passes the results of
//!   subqueries and the keys of joins to leaves.
//! - `top_k_filter` discards rows before a window or a sort of which only the first rows are wanted.
//! - `shared_scan` lets several threads read one leaf.
//! - `mesh_plan` prepares a plan for execution in stages on all nodes, and `spilling` for spilling to disk.
//! - `gap_fill` plans `time_bucket_gapfill`.
//! - [`string_views`] decodes dictionaries for windows and aggregates on the Leader.
//! - [`string_in_list`] expands case-insensitive comparisons to the spellings that occur in the data.
//! - [`plan_properties`] removes incorrect ordering and constant properties.
//! - `outline` describes a plan for the log of queries.
//! - [`row_select`] applies the `SELECT` of an import spec to batches.

pub mod aggregate_merge;
pub mod aggregate_pushdown;
mod condition_pushdown;
mod configuration;
mod early_grouping;
pub mod exchange_strategy;
pub mod extension;
pub mod fast_path;
mod gap_fill;
mod join_pushdown;
mod mesh_plan;
mod outline;
pub mod plan_cache;
pub mod plan_properties;
pub mod query_plan;
pub mod query_tables;
pub mod row_count;
pub mod row_select;
mod scan_source;
pub mod series_view;
pub mod session;
mod shared_scan;
mod spilling;
pub mod stored_views;
pub mod string_in_list;
pub mod string_views;
pub mod table;
mod top_k_filter;
pub mod top_k_pushdown;
pub mod views;
