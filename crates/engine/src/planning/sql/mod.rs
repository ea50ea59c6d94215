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
//! - [`ignored_clauses`] refuses what would be passed over;
//! - [`precedence`] binds operators anew;
//! - [`decimal_literals`] adds numbers of the statement, [`row_values`] compares rows of values;
//! - [`named_windows`] are written out where they are used;
//! - [`similar_to`], [`like_escape`] and [`join_using`], which asks [`column_scope`], write out what they mean;
//! - [`time_syntax`] turns `AT TIME ZONE` into a call, and [`table_functions`] turns series into subqueries;
//! - [`cast_labels`] tells casts apart.
//!
//! On the plan:
//! - [`integers`] computes exactly, with [`checked_arithmetic`] and [`exact_sum`];
//! - [`times`] and [`common_types`] choose PostgreSQL's types, [`session_time`] applies the session time zone,
//!   [`range_frames`] reads distances between times, and [`interval_multiply`] multiplies intervals;
//! - [`string_arguments`] spells out what must not be a dictionary;
//! - [`in_lists`], [`negative_zero`] and [`intervals`] make equal what is equal, with [`canonical`];
//! - [`in_subqueries`] and [`boolean_tests`] see to NULL, [`aggregate_subqueries`] to subqueries that always have a row;
//! - [`cast_equalities`], [`limits`] and [`running_extrema`] keep conclusions back that do not hold, with [`opaque`];
//! - [`correlated_keys`] lets a subquery be correlated by an expression;
//! - [`outer_types`] tells subqueries of types that changed;
//! - [`windows`] puts together those that are sorted alike;
//! - [`nowcasts`] tells a window function what its window names;
//! - [`multiset_operations`] counts rows in `INTERSECT ALL` and `EXCEPT ALL`;
//! - [`percentile`] interpolates with all digits, [`sliding_windows`] add without a rest, [`rounded_casts`] round.
//!
//! Aggregates, decimals and volatile functions:
//! - [`aggregates`] lists the aggregate functions, with those of [`aggregate_macros`] and [`ordered_sets`];
//! - [`aggregate_order`] honours `ORDER BY` in a call, [`aggregate_filters`] makes `FILTER` guard the arguments;
//! - [`signed_results`] makes ranks signed, [`decimals`] keeps the digits of quotients and averages;
//! - [`volatile_calls`] and [`volatile_copies`] evaluate `random()` once per row.
//!
//! What would take a machine for itself is refused, or given up: [`expanded_size`] counts what a statement is when written out,
//! [`bounded_rules`] what planning makes of it, [`string_limits`] what functions make of texts.
//!
//! On how the plan is carried out: [`plan_properties`] holds joins and totals to what their rows have,
//! [`semi_joins`] compares less.

pub mod aggregate_filters;
pub mod aggregate_macros;
pub mod aggregate_order;
pub mod aggregate_subqueries;
pub mod aggregates;
pub mod analysis;
pub mod asof_join;
pub mod boolean_tests;
pub mod bounded_rules;
pub mod cast_equalities;
pub mod cast_labels;
pub mod column_scope;
pub mod common_types;
pub mod correlated_keys;
pub mod decimal_literals;
pub mod decimals;
pub mod distinct_on;
pub mod expanded_size;
pub mod fetch;
pub mod function_call;
pub mod ignored_clauses;
pub mod in_lists;
pub mod in_subqueries;
pub mod integers;
pub mod intervals;
pub mod join_using;
pub mod like_escape;
pub mod limits;
pub mod lowering;
pub mod multiset_operations;
pub mod named_windows;
pub mod negative_zero;
pub mod nowcasts;
pub mod ordered_sets;
pub mod outer_types;
pub mod output_names;
pub mod percentile;
pub mod pivot;
pub mod pivot_tokens;
pub mod plan_properties;
pub mod precedence;
pub mod quantified;
pub mod range_frames;
pub mod rounded_casts;
pub mod row_values;
pub mod running_extrema;
pub mod semi_joins;
pub mod session_time;
pub mod signed_results;
pub mod similar_to;
pub mod sliding_windows;
pub mod statement;
pub mod string_arguments;
pub mod subqueries;
pub mod table_functions;
pub mod time_syntax;
pub mod times;
pub mod unsupported;
pub mod volatile_calls;
pub mod volatile_copies;
pub mod windows;

use std::sync::Arc;

use datafusion::logical_expr::ScalarUDF;

use crate::functions::{canonical, checked_arithmetic, datetime, interval_multiply, opaque, string_limits};

/// Functions that plans name, here and at the nodes that hold the rows.
pub fn functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    let times = datetime::functions().filter(|function| datetime::INTERNAL.contains(&function.name()));
    checked_arithmetic::functions().chain(canonical::functions()).chain(times).chain([
        cast_labels::function(),
        string_limits::function(),
        opaque::function(),
        interval_multiply::function(),
    ])
}
