//! The definition of a view. A view is a table without partitions whose schema holds a query.

use arrow_schema::DataType;
use serde::{Deserialize, Serialize};

use crate::table::{ColumnDef, ColumnRole, SchemaError, TableDefinition, TableSchema};

/// The query of a view. The default stands for a built-in view, and occurs only in listings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewQuery {
    /// The text as it was written. It is planned again for each statement that reads the view.
    pub sql: String,
    /// For each column of the view, its name in the result of `sql`. Columns that `*` gains later are thus left out.
    pub columns: Vec<String>,
    /// The content of a catalog entry that is an alert or a publication, and has no query.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub document: Option<serde_json::Value>,
}

impl TableSchema {
    /// Creates the schema of a catalog entry that holds a document instead of rows.
    ///
    /// # Errors
    /// Fails if the document exceeds the size limit of a schema.
    pub fn of_document(document: serde_json::Value) -> Result<TableSchema, SchemaError> {
        let columns = vec![ColumnDef::new("document", DataType::Utf8, ColumnRole::Field)];
        let view = Some(ViewQuery { document: Some(document), ..ViewQuery::default() });
        TableSchema::new(TableDefinition { columns, view, ..TableDefinition::default() })
    }
}

/// Returns the message for a request that needs a table but names a view.
pub fn not_a_table_message(name: &str) -> String {
    format!(
        "{name:?} is a view, which stores no rows; use the table that it reads, or query the view with SELECT instead"
    )
}
