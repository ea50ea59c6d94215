//! Rewrites that give accepted SQL the meaning that it has in PostgreSQL. A module belongs here if DataFusion follows
//! another rule by design, so that an upgrade is unlikely to make the module unnecessary.
//!
//! Numbers:
//! - [`integers`] makes integer arithmetic exact, and [`number_types`] widens 32-bit floats and unsigned integers;
//! - [`decimal_literals`] folds arithmetic on numeric literals, and [`decimals`] preserves the precision of quotients
//!   and averages;
//! - [`rounded_casts`] rounds numeric casts, and [`signed_results`] makes ranks signed;
//! - [`sliding_windows`] avoids residual rounding errors in moving sums.
//!
//! Types, times and comparisons:
//! - [`times`] and [`common_types`] choose PostgreSQL's types, and [`session_time`] applies the session time zone;
//! - [`range_frames`] parses temporal frame offsets, and [`literals`] arrays and the lengths of strings;
//! - [`negative_zero`] and [`intervals`] make equal values compare equal.
//!
//! Names and evaluation:
//! - [`output_names`] names the output columns and makes the names unique;
//! - [`aggregate_filters`] makes `FILTER` guard the arguments;
//! - [`volatile_calls`] and [`volatile_copies`] evaluate `random()` once per row.
//!
//! Repairs after these rewrites:
//! - [`outer_types`] propagates changed column types into correlated subqueries;
//! - [`windows`] regroups window functions by sort key.
//!
//! [`subquery_order`] keeps the order of a subquery where the enclosing query observes it.
//! [`join_columns`] puts the shared columns of a join first.

pub mod aggregate_filters;
pub mod common_types;
pub mod decimal_literals;
pub mod decimals;
pub mod integers;
pub mod intervals;
pub mod join_columns;
pub mod literals;
pub mod negative_zero;
pub mod number_types;
pub mod outer_types;
pub mod output_names;
pub mod range_frames;
pub mod rounded_casts;
pub mod session_time;
pub mod signed_results;
pub mod sliding_windows;
pub mod subquery_order;
pub mod times;
pub mod volatile_calls;
pub mod volatile_copies;
pub mod windows;
