//! Moves work towards the leaves, so that fewer rows travel and fewer are computed on the Leader.
//!
//! - [`aggregates`] and [`top_k`] move a grouping or a top-k selection to the scanning nodes.
//! - `joins` also moves the joins below them there.
//! - `join_order` joins small tables with each other first.
//! - `shared_rows` passes down what all uses of a `WITH` query have in common.
//! - `early_grouping` splits a grouping so that a part can be pushed down.
//! - `conditions` passes the results of subqueries and the keys of joins to leaves.
//! - `top_k_filter` discards rows before a window or a sort of which only the first rows are wanted.
//! - `many_groups` keeps on the Leader the groupings that would hardly reduce the rows of a zone.
//! - `scan_source` expresses an operator's input over the table that its leaf reads.

pub mod aggregates;
pub(crate) mod conditions;
pub(crate) mod early_grouping;
pub(crate) mod join_order;
pub(crate) mod joins;
pub(crate) mod many_groups;
mod scan_source;
pub(crate) mod shared_rows;
pub mod top_k;
pub(crate) mod top_k_filter;
