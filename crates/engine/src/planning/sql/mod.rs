//! Rewrites that give SQL PostgreSQL's semantics where DataFusion 55 or its parser differ; see
//! `docs/reference/sql_dialect.md`.
//!
//! A statement is validated ([`super::sql_policy`]), rewritten ([`statement`]) and planned by DataFusion. The plan is
//! rewritten again during type analysis ([`analysis`]). Each module works around one documented upstream defect and can
//! be removed once that defect is fixed. A test runs unmodified DataFusion and fails when that happens.
//!
//! Syntax that DataFusion lacks or plans differently, handled in the parsed statement and then in the plan
//! ([`lowering`]):
//! - [`asof_join`], [`pivot`] with [`pivot_tokens`], [`fetch`], [`distinct_on`], and [`quantified`] for `ANY` and
//!   `ALL`;
//! - [`output_names`] names the output columns and makes the names unique;
//! - [`unsupported`] rejects other syntax by name.
//!
//! Rewrites of the parsed statement:
//! - [`ignored_clauses`] rejects clauses that DataFusion would silently ignore;
//! - [`precedence`] corrects operator precedence;
//! - [`decimal_literals`] folds arithmetic on numeric literals, and [`row_values`] expands row comparisons;
//! - [`named_windows`] inlines window definitions;
//! - [`similar_to`], [`like_escape`] and [`join_using`] (with [`column_scope`]) expand to simpler syntax;
//! - [`time_syntax`] turns `AT TIME ZONE` into a call, and [`table_functions`] turns series into subqueries;
//! - [`cast_labels`] gives different casts different names.
//!
//! Rewrites of the logical plan:
//! - [`integers`] makes integer arithmetic exact, using [`checked_arithmetic`] and `exact_sum`;
//! - [`number_types`] widens 32-bit floats and unsigned integers;
//! - [`times`] and [`common_types`] choose PostgreSQL's types, and [`session_time`] applies the session time zone;
//! - [`range_frames`] parses temporal frame offsets, and [`interval_multiply`] multiplies intervals;
//! - [`string_arguments`] decodes dictionaries for functions that do not accept them;
//! - [`in_lists`], [`negative_zero`] and [`intervals`] make equal values compare equal, using [`canonical`];
//! - [`in_subqueries`] and [`boolean_tests`] correct the handling of NULL;
//! - [`aggregate_subqueries`] handles subqueries that always return a row;
//! - [`cast_equalities`], [`limits`] and [`running_extrema`] block invalid optimizer inferences, using [`opaque`];
//! - [`simplifications`] avoids expressions that would be simplified incorrectly;
//! - [`outer_types`] propagates changed column types into correlated subqueries;
//! - [`windows`] regroups window functions by sort key;
//! - [`multiset_operations`] counts duplicates in `INTERSECT ALL` and `EXCEPT ALL`;
//! - [`percentile`] interpolates at full precision, and [`rounded_casts`] rounds numeric casts;
//! - [`sliding_windows`] avoids residual rounding errors in moving sums.
//!
//! Guards of the optimizer rules in [`super::allow_list`]:
//! - [`correlation`] moves correlated conditions only past operators where that is valid;
//! - [`unique_keys`] hides incorrect functional dependencies, and [`join_keys`] keeps each key's rule for NULL;
//! - [`filter_pushdown`] keeps conditions above totals, and [`in_lists`] keeps lists from being merged.
//!
//! Aggregates, decimals and volatile functions:
//! - [`aggregates`] lists the aggregate functions, including those of [`aggregate_macros`] and [`ordered_sets`];
//! - [`aggregate_order`] honors `ORDER BY` in a call, and [`aggregate_filters`] makes `FILTER` guard the arguments;
//! - [`signed_results`] makes ranks signed, and [`decimals`] preserves the precision of quotients and averages;
//! - [`volatile_calls`] and [`volatile_copies`] evaluate `random()` once per row.
//!
//! Resource limits, which reject or abort statements that would monopolize a machine:
//! - [`expanded_size`] limits the size of a statement after expansion;
//! - [`bounded_rules`] limits the growth of the plan during planning;
//! - [`string_limits`] limits the size of the strings that functions produce.
//!
//! Rewrites that affect execution:
//! - [`plan_properties`] removes incorrect ordering and constant properties;
//! - [`semi_joins`] deduplicates the subquery side of a semi join.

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
pub mod correlation;
pub mod decimal_literals;
pub mod decimals;
pub mod distinct_on;
pub mod expanded_size;
pub mod fetch;
pub mod filter_pushdown;
pub mod function_call;
pub mod ignored_clauses;
pub mod in_lists;
pub mod in_subqueries;
pub mod integers;
pub mod intervals;
pub mod join_keys;
pub mod join_using;
pub mod like_escape;
pub mod limits;
pub mod lowering;
pub mod multiset_operations;
pub mod named_windows;
pub mod negative_zero;
pub mod number_types;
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
pub mod simplifications;
pub mod sliding_windows;
pub mod statement;
pub mod string_arguments;
pub mod subqueries;
pub mod table_functions;
pub mod time_syntax;
pub mod times;
pub mod unique_keys;
pub mod unsupported;
pub mod volatile_calls;
pub mod volatile_copies;
pub mod windows;

use std::sync::Arc;

use datafusion::logical_expr::ScalarUDF;

use crate::functions::{canonical, checked_arithmetic, datetime, interval_multiply, opaque, string_limits};

/// Returns the internal functions that rewritten plans call, on the Leader and on the scanning nodes.
pub fn functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    let times = datetime::functions().filter(|function| datetime::INTERNAL_FUNCTIONS.contains(&function.name()));
    checked_arithmetic::functions().chain(canonical::functions()).chain(times).chain([
        cast_labels::function(),
        string_limits::function(),
        opaque::function(),
        interval_multiply::function(),
    ])
}
