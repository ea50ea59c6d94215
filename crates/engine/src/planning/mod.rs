//! From a question to a plan over leaves.
//!
//! - [`session`] plans range queries ([`range_filter`]) and SQL; [`query_plan`] runs. What is asked most takes the fast path
//!   of [`fast_path`]; [`plan_cache`] keeps plans for when they are asked for again.
//! - [`sql_policy`] says which SQL is let in, by its [`allow_list`]; [`sql_rejection`] why not, [`sql_error`] what is
//!   wrong with it. [`sql`] sees to it that it is answered as it is meant. [`sql_parameters`] puts values into
//!   statements before, and [`parameter_types`] infers their types.
//! - [`leaf`] is the only way to read observations, [`table`] what the planner sees of it, [`query_tables`] all that a
//!   query can name, [`estimate`] and [`row_count`] what the planner is told of the data.
//! - An [`exchange_strategy`] spreads a plan over the nodes: [`aggregate_pushdown`] lets holders compute aggregates,
//!   [`aggregate_merge`] brings them together; [`top_k_pushdown`] lets them find the first rows of an order.
//! - [`string_views`] spells texts out for the Leader's own windows and groupings; [`hash_window`] computes some windows.
//! - [`string_in_list`] finds the spellings of a text that is asked for in any letter case.
//! - [`deterministic_order`] gives answers that are read in parts one order.
//! - [`compared_strings`] is for saying why an answer is empty.
//! - [`information_schema`] describes the tables.
//! - [`time_ranges`] lets filters on local days prune partitions; [`output_types`] labels results with the time zone.

pub mod aggregate_merge;
pub mod aggregate_pushdown;
pub mod allow_list;
pub mod compared_strings;
pub mod deterministic_order;
pub mod estimate;
pub mod exchange_strategy;
pub mod fast_path;
pub mod hash_window;
pub mod information_schema;
pub mod leaf;
pub mod output_types;
pub mod parameter_types;
pub mod plan_cache;
pub mod query_plan;
pub mod query_tables;
pub mod range_filter;
pub mod row_count;
pub mod session;
pub mod sql;
pub mod sql_error;
pub mod sql_parameters;
pub mod sql_policy;
pub mod sql_rejection;
pub mod string_in_list;
pub mod string_views;
pub mod table;
pub mod time_ranges;
pub mod top_k_pushdown;
mod unary_operator;
