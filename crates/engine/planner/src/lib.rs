//! Turns SQL and range queries into physical plans over leaves. [`overlay_sql`] parses and rewrites the statements,
//! and [`overlay_engine`] executes the plans.
//!
//! Each module imports only those that precede it in this list, which `tests/it/architecture.rs` checks:
//!
//! - `error` describes why a query cannot be planned.
//! - `logical_plan` builds and validates the logical plan of a statement.
//! - [`operators`] has the planner's own operators.
//! - [`tables`] presents a query's tables to DataFusion.
//! - An [`extension`] adds the functions and views of a subject area.
//! - [`views`] plans stored and built-in views.
//! - [`range_query`] translates the filters of a range query into a query on a table.
//! - [`pushdown`] moves work to the scanning nodes.
//! - [`string_views`] decodes dictionaries for windows and aggregates on the Leader.
//! - An [`exchange_strategy`] chooses the physical rules of a plan.
//! - `configuration` selects the options, rules and functions of DataFusion.
//! - [`distribution`] has the strategies for the tree and the mesh, and the rules for spilling.
//! - `optimizer` decides how many passes a logical plan needs.
//! - `outline` describes a plan for the log of queries.
//! - [`query_plan`] executes a plan.
//! - `statement_time` lets a cached plan call `now()`.
//! - [`plan_cache`] caches plans, and [`fast_path`] plans the most common queries.
//! - `templates` shares physical plans between statements that differ only in their conditions.
//! - [`session`] plans queries. It is the entry point.
//! - [`row_select`] applies the `SELECT` of an import spec to batches.
//!
//! DataFusion's asynchronous traits are implemented without `#[async_trait]`. In a method with its lifetime bounds, the
//! compiler proves again that every type of a plan is `Send`, which takes seconds (datafusion#24325).

mod configuration;
pub mod distribution;
mod error;
pub mod exchange_strategy;
pub mod extension;
pub mod fast_path;
mod logical_plan;
pub mod operators;
mod optimizer;
mod outline;
pub mod plan_cache;
pub mod pushdown;
pub mod query_plan;
pub mod range_query;
pub mod row_select;
pub mod session;
mod statement_time;
pub mod string_views;
pub mod tables;
mod templates;
pub mod views;
