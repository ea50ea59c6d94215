//! Plans the views that a statement reads.
//!
//! - [`stored`] plans those of `CREATE VIEW`, and registers all views in the query's session.
//! - [`built_in`] creates those that an extension defines for every suitable table.
//! - `grants` confines a reader to the rows of a view whose tables are hidden from it.

pub mod built_in;
pub(crate) mod grants;
pub mod stored;
