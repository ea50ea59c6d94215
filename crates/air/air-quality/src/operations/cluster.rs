//! The interface through which the operations read and change a cluster.

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use overlay_columnar::row_writer::{RowFormat, RowWriter};
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::network::Network;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::error::{OperationError, Result};

/// A cluster, with the permissions and the session time zone of one caller. The command line and the node implement it.
///
/// The tables are those at the start of the operation. One that the caller may not use does not exist.
pub trait Cluster: Sync {
    /// Returns the names of the tables.
    fn table_names(&self) -> Vec<&str>;

    /// Returns the schema of a table, if it exists.
    fn schema(&self, table: &str) -> Result<Option<&TableSchema>>;

    /// Returns the network of a table, unless the table is alone and has no rules.
    fn network(&self, table: &str) -> Option<Network>;

    /// Runs a query, and returns its complete result.
    fn query(&self, sql: String) -> BoxFuture<'_, Result<Vec<RecordBatch>, Failure>>;

    /// Runs a statement that writes.
    fn execute(&self, sql: String) -> BoxFuture<'_, Result<(), Failure>>;

    /// Creates an empty table.
    fn create(&self, table: String, schema: TableSchema) -> BoxFuture<'_, Result<(), Failure>>;

    /// Puts sites on the public list of a table's network, without any check of the sites.
    fn accept(&self, table: String, site_ids: Vec<String>) -> BoxFuture<'_, Result<(), Failure>>;
}

impl dyn Cluster + '_ {
    /// Runs a query, and converts each row to a struct whose fields have the names of the columns.
    ///
    /// NULL, NaN and infinity are absent fields. A time is a string in RFC 3339.
    pub(super) async fn rows<T: DeserializeOwned>(&self, sql: String) -> Result<Vec<T>> {
        let mut rows = Vec::new();
        for batch in self.query(sql).await? {
            for fields in to_objects(&batch)? {
                rows.push(serde_json::from_value(Value::Object(fields))?);
            }
        }
        Ok(rows)
    }

    /// Runs the query `complete`, or else `surviving`, which skips lost rows. In that case, also returns the failure that
    /// says what is missing.
    pub(super) async fn surviving_rows<T: DeserializeOwned>(
        &self,
        [complete, surviving]: [String; 2],
    ) -> Result<(Vec<T>, Option<Failure>)> {
        let loss = match self.rows::<T>(complete).await {
            Err(OperationError::Cluster(failure)) if failure.reason == Some(Reason::MissingPartitions) => failure,
            outcome => return Ok((outcome?, None)),
        };
        Ok((self.rows(surviving).await?, Some(loss)))
    }

    /// Runs a query of one column, and returns its values other than NULL.
    pub(super) async fn values<T: DeserializeOwned>(&self, sql: String) -> Result<Vec<T>> {
        let rows: Vec<Map<String, Value>> = self.rows(sql).await?;
        let values = rows.into_iter().flat_map(Map::into_values).collect();
        Ok(serde_json::from_value(Value::Array(values))?)
    }

    /// Runs a query of one column and at most one row.
    pub(super) async fn value<T: DeserializeOwned>(&self, sql: String) -> Result<Option<T>> {
        Ok(self.values(sql).await?.pop())
    }

    /// Counts the rows of a FROM clause, which may be followed by a WHERE clause.
    pub(super) async fn count(&self, rows: &str) -> Result<u64> {
        Ok(self.value(format!("SELECT count(*) FROM {rows}")).await?.unwrap_or(0))
    }
}

fn to_objects(batch: &RecordBatch) -> Result<Vec<Map<String, Value>>> {
    let mut writer = RowWriter::new(RowFormat::Json, Vec::new(), batch.schema_ref())?;
    writer.write(batch)?;
    let mut objects: Vec<Map<String, Value>> = serde_json::from_slice(&writer.finish()?)?;
    for fields in &mut objects {
        fields.retain(|_, value| !value.is_null());
    }
    Ok(objects)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::Float64Array;
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_are_exact_and_absent_unless_they_are_finite() {
        let values = Float64Array::from(vec![Some(0.1 + 0.2), None, Some(f64::NAN), Some(f64::INFINITY)]);
        let batch = RecordBatch::try_from_iter([("value", Arc::new(values) as _)]).unwrap();
        assert_eq!(json!(to_objects(&batch).unwrap()), json!([{ "value": 0.1 + 0.2 }, {}, {}, {}]));
    }
}
