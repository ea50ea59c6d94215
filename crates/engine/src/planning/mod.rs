//! Turns SQL and table queries into physical plans over leaves.
//!
//! - [`session`] plans queries, and [`query_plan`] executes the result. [`fast_path`] plans the most common queries,
//!   and [`plan_cache`] caches plans. An [`extension`] adds the functions and [`views`] of a subject area, which
//!   may be a [`series_view`].
//! - `configuration` selects the options, rules and functions of DataFusion.
//! - [`sql_policy`] decides which SQL is accepted, based on the [`allow_list`]. [`sql_rejection`] and [`sql_error`]
//!   produce the error messages.
//! - [`sql`] rewrites statements where DataFusion deviates from SQL semantics. [`sql_parameters`] binds parameter
//!   values, and [`parameter_types`] infers their types.
//! - [`leaf`] is the only operator that reads observations. [`table`] exposes it to the planner, and [`query_tables`]
//!   lists a query's tables. [`estimate`] provides statistics, and [`row_count`] implements `count(*)`.
//! - An [`exchange_strategy`] distributes a plan across the nodes. [`aggregate_pushdown`] and [`top_k_pushdown`] move
//!   work to the scanning nodes, and [`aggregate_merge`] merges partial aggregates.
//! - `mesh_plan` prepares a plan for execution in stages on all nodes, and `spilling` for spilling to disk.
//! - [`string_views`] decodes dictionaries for windows and aggregates on the Leader.
//! - [`string_in_list`] expands case-insensitive comparisons to the spellings that occur in the data.
//! - [`deterministic_order`] gives a total order to results that are read in parts.
//! - [`compared_strings`] helps explain why a result is empty.
//! - [`information_schema`] describes the tables, and [`table_references`] lists those of a statement.
//! - `outline` describes a plan for the log of queries.
//! - [`row_select`] applies the `SELECT` of an import spec to batches.
//! - [`time_ranges`] lets filters on local dates prune partitions, and [`output_types`] labels results with the time
//!   zone.

pub mod aggregate_merge;
pub mod aggregate_pushdown;
pub mod allow_list;
pub mod compared_strings;
mod configuration;
pub mod deterministic_order;
pub mod estimate;
pub mod exchange_strategy;
pub mod extension;
pub mod fast_path;

pub mod information_schema;
pub mod leaf;
mod mesh_plan;
mod outline;
pub mod output_types;
pub mod parameter_types;
pub mod plan_cache;
mod plan_search;
pub mod query_plan;
pub mod query_tables;
pub mod row_count;
pub mod row_select;
pub mod series_view;
pub mod session;
mod spilling;
pub mod sql;
pub mod sql_error;
pub mod sql_parameters;
pub mod sql_policy;
pub mod sql_rejection;
pub mod string_in_list;
pub mod string_views;
pub mod table;
pub mod table_references;
pub mod time_ranges;
pub mod top_k_pushdown;
pub(crate) mod unary_operator;
pub mod views;
