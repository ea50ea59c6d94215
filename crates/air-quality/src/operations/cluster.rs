//! The interface through which the operations read and change a cluster.

use overlay_core::TableSchema;

use crate::model::layout::{has_views, missing_views_message};

/// The cluster on which the command works.
#[allow(async_fn_in_trait, reason = "the command runs on one thread")]
pub trait Cluster {
    type Error;

    /// Returns the schema of a table, if it exists.
    fn schema(&self, table: &str) -> Result<Option<&TableSchema>, Self::Error>;

    /// Runs a statement, and returns its rows as text. NULL is an empty string.
    async fn run(&self, sql: String) -> Result<Vec<Vec<String>>, Self::Error>;

    /// Creates an empty table, unless it exists.
    async fn create(&self, table: &str, schema: TableSchema) -> Result<(), Self::Error>;

    /// Returns the error for a mistake of the user.
    fn invalid(message: String) -> Self::Error;
}

/// Returns the schema of a table that has the air-quality views.
pub(crate) fn schema_with_views<'a, C: Cluster>(cluster: &'a C, table: &str) -> Result<&'a TableSchema, C::Error> {
    match cluster.schema(table)? {
        Some(schema) if has_views(schema) => Ok(schema),
        Some(_) => Err(C::invalid(missing_views_message(table))),
        None => Err(C::invalid(format!("table {table:?} does not exist; see `overlay table list`"))),
    }
}
