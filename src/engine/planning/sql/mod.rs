//! Rewrites that give SQL PostgreSQL's semantics where DataFusion 55 or its parser differ; see `docs/sql_dialect.md`.
//!
//! A statement passes the gate ([`super::sql_policy`]), is written out ([`statement`]), planned by DataFusion, and its
//! plan is written out while it is typed ([`analysis`]). Every file here is about one fault, says which, and can go
//! when it is mended: a test asks DataFusion alone and fails on that day.
//!
//! Syntax that DataFusion lacks or plans differently, in the parsed statement and then in the plan ([`lowering`]):
//! - [`asof_join`], [`pivot`] with [`pivot_tokens`], [`fetch`], [`distinct_on`], and [`quantified`] for `ANY` and `ALL`;
//! - [`output_names`] names the output columns and makes the names unique;
//! - [`unsupported`] rejects other syntax by name.
//!
//! On the parsed statement:
//! - [`clauses`] refuses what would be passed over;
//! - [`precedence`] binds operators anew;
//! - [`decimal_literals`] adds numbers of the statement, [`row_values`] compares rows of values;
//! - [`named_windows`] are written out where they are used;
//! - [`similar_to`], [`like_escape`] and [`joined_using`], which asks [`names`], write out what they mean;
//! - [`time_syntax`] turns `AT TIME ZONE` into a call, and [`table_functions`] turns series into subqueries;
//! - [`labels`] tells casts apart.
//!
//! On the plan:
//! - [`integers`] computes exactly, with [`exact`] and [`exact_sum`];
//! - [`times`] and [`common_types`] choose PostgreSQL's types, [`session_time`] applies the session time zone,
//!   [`range_frames`] reads distances between times, and [`interval_times`] multiplies intervals;
//! - [`texts`] spells out what must not be a dictionary;
//! - [`in_lists`], [`zeros`] and [`intervals`] make equal what is equal, with [`canonical`];
//! - [`in_subqueries`] and [`truths`] see to NULL, [`totals`] to subqueries that always have a row;
//! - [`constants`], [`limits`] and [`running`] keep conclusions back that do not hold, with [`opaque`];
//! - [`correlated_keys`] lets a subquery be correlated by an expression;
//! - [`outer_types`] tells subqueries of types that changed;
//! - [`windows`] puts together those that are sorted alike;
//! - [`nowcasts`] tells a window function what its window names;
//! - [`copies`] counts rows in `INTERSECT ALL` and `EXCEPT ALL`;
//! - [`percentile`] interpolates with all digits, [`moving_windows`] add without a rest, [`rounded_casts`] round.
//!
//! Aggregates, decimals and volatile functions:
//! - [`aggregates`] lists the aggregate functions, with those of [`aggregate_macros`] and [`ordered_sets`];
//! - [`aggregate_order`] honours `ORDER BY` in a call, [`aggregate_filters`] makes `FILTER` guard the arguments;
//! - [`signed_results`] makes ranks signed, [`decimals`] keeps the digits of quotients and averages;
//! - [`volatile_calls`] and [`volatile_copies`] evaluate `random()` once per row.
//!
//! What would take a machine for itself is refused, or given up: [`extent`] counts what a statement is when written out,
//! [`bounded_rules`] what planning makes of it, [`text_sizes`] what functions make of texts.
//!
//! On how the plan is carried out: [`fewer_claims`] holds joins and totals to what their rows have,
//! [`semi_joins`] compares less.

pub mod aggregate_filters;
pub mod aggregate_macros;
pub mod aggregate_order;
pub mod aggregates;
pub mod analysis;
pub mod asof_join;
pub mod bounded_rules;
pub mod clauses;
pub mod common_types;
pub mod constants;
pub mod copies;
pub mod correlated_keys;
pub mod decimal_literals;
pub mod decimals;
pub mod distinct_on;
pub mod extent;
pub mod fetch;
pub mod fewer_claims;
pub mod function_call;
pub mod in_lists;
pub mod in_subqueries;
pub mod integers;
pub mod intervals;
pub mod joined_using;
pub mod labels;
pub mod like_escape;
pub mod limits;
pub mod lowering;
pub mod moving_windows;
pub mod named_windows;
pub mod names;
pub mod nowcasts;
pub mod ordered_sets;
pub mod outer_types;
pub mod output_names;
pub mod percentile;
pub mod pivot;
pub mod pivot_tokens;
pub mod precedence;
pub mod quantified;
pub mod range_frames;
pub mod rounded_casts;
pub mod row_values;
pub mod running;
pub mod semi_joins;
pub mod session_time;
pub mod signed_results;
pub mod similar_to;
pub mod statement;
pub mod subqueries;
pub mod table_functions;
pub mod texts;
pub mod time_syntax;
pub mod times;
pub mod totals;
pub mod truths;
pub mod unsupported;
pub mod volatile_calls;
pub mod volatile_copies;
pub mod windows;
pub mod zeros;

use std::sync::Arc;

use datafusion::logical_expr::ScalarUDF;

use crate::engine::functions::{canonical, datetime, exact, interval_times, opaque, text_sizes};

/// Functions that plans name, here and at the nodes that hold the rows.
pub fn functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    let times = datetime::functions().filter(|function| datetime::INTERNAL.contains(&function.name()));
    exact::functions().chain(canonical::functions()).chain(times).chain([
        labels::function(),
        text_sizes::function(),
        opaque::function(),
        interval_times::function(),
    ])
}
