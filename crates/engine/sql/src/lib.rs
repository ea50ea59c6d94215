//! Overlay's SQL dialect: PostgreSQL's semantics on top of DataFusion 55; see `docs/reference/sql_dialect.md`.
//!
//! A statement is parsed and validated ([`policy`]), rewritten ([`statement`]) and planned by DataFusion. The plan is
//! rewritten again during type analysis ([`analysis`]). These passes apply the modules of four groups:
//!
//! | Group | Contents |
//! |---|---|
//! | [`syntax`] | Features that DataFusion lacks. |
//! | [`semantics`] | Rules in which DataFusion differs from PostgreSQL. |
//! | [`limits`] | What a statement may use, and how large it may become. |
//! | [`upstream`] | Workarounds for defects that a release of DataFusion or sqlparser may fix. |
//!
//! To add a rewrite, put a file in its group, call it from one of those passes, and add a test to `tests/sql/`.
//!
//! The other modules serve the engine and the clients:
//! - [`rejection`] and [`error`] produce the error messages, with [`function_hints`], and [`display`] formats conditions for them.
//! - [`mod@write`] translates `INSERT`, `UPDATE` and the other writes into queries.
//! - [`parameters`] binds parameter values, and [`parameter_types`] infers their types.
//! - [`aggregates`] lists the aggregate functions, and an [`extension`] adds the functions of a subject area.
//! - [`information_schema`] describes the tables, and [`table_references`] lists those of a statement.
//! - [`postgres`] adds the catalog and the column names that clients of the PostgreSQL port expect.
//! - [`views`] finds and parses the stored views that a statement reads.
//! - [`deterministic_order`] gives a total order to results that are read in parts.
//! - [`compared_strings`] helps explain why a result is empty.
//! - [`time_ranges`] lets filters on local dates prune partitions, and [`output_types`] labels results with the time
//!   zone.
//! - [`walk`] traverses plans and expressions, and [`ast_walk`] syntax trees. Like [`out_of_line`], they compile
//!   large generic code only once. They also let planning stop at its deadline.
//!
//! Invariant: no code in this crate runs once per row of a table, so it needs little optimization. Functions and
//! accumulators belong in [`overlay_functions`]. This crate knows nothing about scans or nodes.
//!
//! # Example
//!
//! ```
//! use overlay_sql::policy::parse;
//!
//! let statement = parse("SELECT x FROM t FETCH FIRST 3 ROWS ONLY", &[]).unwrap();
//! assert!(statement.to_string().ends_with("LIMIT 3"));
//! assert!(parse("DROP TABLE t", &[]).is_err());
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod aggregates;
pub mod analysis;
pub mod ast_walk;
pub mod compared_strings;
pub mod deterministic_order;
pub mod display;
pub mod error;
pub mod extension;
pub mod function_hints;
pub mod information_schema;
pub mod limits;
pub mod out_of_line;
pub mod output_types;
pub mod parameter_types;
pub mod parameters;
pub mod policy;
pub mod postgres;
pub mod rejection;
pub mod semantics;
pub mod statement;
pub mod syntax;
pub mod table_references;
pub mod time_ranges;
pub mod upstream;
pub mod views;
pub mod walk;
pub mod write;

use std::sync::Arc;

use datafusion::logical_expr::ScalarUDF;
use overlay_core::TableSchema;
use overlay_functions::{canonical, checked_arithmetic, datetime, interval_multiply, list_of, opaque, string_limits};

use crate::upstream::cast_labels;

/// The name and schema of a table.
pub type NamedSchema = (Arc<str>, TableSchema);

/// Returns the internal functions that rewritten plans call, on the Leader and on the scanning nodes.
pub fn internal_functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    let times = datetime::functions().filter(|function| datetime::INTERNAL_FUNCTIONS.contains(&function.name()));
    checked_arithmetic::functions().chain(canonical::functions()).chain(times).chain([
        cast_labels::function(),
        string_limits::function(),
        opaque::function(),
        overlay_functions::single_row::function(),
        list_of::function(),
        interval_multiply::function(),
    ])
}
