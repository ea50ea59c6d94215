//! Syntax that DataFusion 55 lacks or plans differently. A module belongs here if it adds a feature by expressing it in
//! what DataFusion has.
//!
//! Handled in the parsed statement and then in the plan ([`lowering`]):
//! - [`asof_join`], [`distinct_on`], and [`quantified`] for `ANY` and `ALL`;
//! - [`gap_fill`], [`summarize`], and [`lateral`] for the nearest row and for a series per row;
//! - [`dependent_join`] for other correlated subqueries, with [`outer_references`] and [`materialize`];
//! - [`with_queries`] for a `WITH` query that is used twice, and [`whole_rows`] for `count(t.*)`.
//!
//! Expanded to simpler syntax:
//! - [`pivot`] with [`pivot_tokens`], [`unpivot`], [`fetch`], [`like_escape`], and [`row_values`] for row comparisons;
//! - [`time_syntax`] turns `AT TIME ZONE` into a call, and [`table_functions`] turns series into subqueries;
//! - [`time_travel`] turns `AS OF TIMESTAMP` into the name of a version, and [`time_patterns`] `YYYY` into `%Y`;
//! - [`grouping_keys`] resolves positions in grouping sets, and adds the columns that depend on a primary key;
//! - [`aggregate_macros`] defines aggregates in terms of others, and [`call_forms`] expands calls;
//! - [`named_arguments`] puts arguments in their positions, and [`values`] completes the types and names of `VALUES`;
//! - [`unnest`] turns an array in `FROM` into `VALUES`.
//!
//! [`keywords`] lets the keywords of other dialects be names. [`guards`] keeps a stored expression from failing for a row.
//! [`unsupported`] rejects other syntax by name. [`column_scope`], [`function_call`] and [`subqueries`] read and build
//! syntax trees for the rewrites of all groups.

pub mod aggregate_macros;
pub mod asof_join;
pub mod call_forms;
pub mod column_scope;
pub mod dependent_join;
pub mod distinct_on;
pub mod fetch;
pub mod function_call;
pub mod gap_fill;
pub mod grouping_keys;
pub mod guards;
pub mod keywords;
pub mod lateral;
pub mod like_escape;
pub mod lowering;
pub mod materialize;
pub mod named_arguments;
pub mod outer_references;
pub mod pivot;
pub mod pivot_tokens;
pub mod quantified;
pub mod row_values;
pub mod subqueries;
pub mod summarize;
pub mod table_functions;
pub mod time_patterns;
pub mod time_syntax;
pub mod time_travel;
pub mod unnest;
pub mod unpivot;
pub mod unsupported;
pub mod values;
pub mod whole_rows;
pub mod with_queries;
