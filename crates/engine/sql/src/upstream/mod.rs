//! Workarounds for defects of DataFusion 55 and its parser. Each module works around one documented defect and can be
//! removed once that defect is fixed. A test runs unmodified DataFusion and fails when that happens.
//!
//! Rewrites of the parsed statement:
//! - [`ignored_clauses`] rejects clauses that DataFusion would silently ignore;
//! - [`precedence`] corrects operator precedence;
//! - [`named_windows`] inlines window definitions;
//! - [`similar_to`] and [`join_using`] expand to simpler syntax;
//! - [`outer_tables`] keeps the columns of a subquery from hiding outer tables;
//! - [`cast_labels`] gives different casts different names.
//!
//! Rewrites of the logical plan:
//! - [`string_arguments`] decodes dictionaries for functions that do not accept them;
//! - [`in_lists`], [`in_subqueries`] and [`boolean_tests`] correct the handling of NULL;
//! - [`aggregate_subqueries`] handles subqueries that always return a row;
//! - [`aggregate_order`] honors `ORDER BY` in a call;
//! - [`cast_equalities`], [`offsets`] and [`running_extrema`] block invalid optimizer inferences;
//! - [`simplifications`] avoids expressions that would be simplified incorrectly;
//! - [`multiset_operations`] counts duplicates in `INTERSECT ALL` and `EXCEPT ALL`;
//! - [`semi_joins`] deduplicates the subquery side of a semi join.
//!
//! Guards of the optimizer rules in [`crate::limits::allow_list`]:
//! - [`correlation`] moves correlated conditions only past operators where that is valid;
//! - [`unique_keys`] hides incorrect functional dependencies, and [`join_keys`] keeps each key's rule for NULL;
//! - [`filter_pushdown`] keeps conditions above totals, and [`in_lists`] keeps lists from being merged.

pub mod aggregate_order;
pub mod aggregate_subqueries;
pub mod boolean_tests;
pub mod cast_equalities;
pub mod cast_labels;
pub mod correlation;
pub mod filter_pushdown;
pub mod ignored_clauses;
pub mod in_lists;
pub mod in_subqueries;
pub mod join_keys;
pub mod join_using;
pub mod multiset_operations;
pub mod named_windows;
pub mod offsets;
pub mod outer_tables;
pub mod precedence;
pub mod running_extrema;
pub mod semi_joins;
pub mod similar_to;
pub mod simplifications;
pub mod string_arguments;
pub mod unique_keys;
