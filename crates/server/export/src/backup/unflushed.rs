//! Reads the newest rows of a table with a query, for a node that cannot flush them into partitions.
//!
//! Only rows that are newer than all partitions are read, so no key occurs twice. Late rows and corrections are missed.

use std::error::Error;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::cast;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use overlay_client::Client;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::quote::identifier;
use overlay_storage::PartitionReplica;
use overlay_storage::rows::{sort_rows, time_ranges};

use crate::snapshot::Table;

/// The size of the rows in memory at which reading stops. Sorting and encoding them takes a few times as much.
const BYTES_MAX: usize = 16 << 20;

/// The rows that have been read so far.
#[derive(Default)]
struct Buffer {
    batches: Vec<RecordBatch>,
    bytes: usize,
}

impl Buffer {
    fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// Converts a batch to `schema`, and adds it.
    fn push(&mut self, batch: &RecordBatch, schema: &SchemaRef) -> Result<(), ArrowError> {
        let mut columns = Vec::new();
        for (values, field) in batch.columns().iter().zip(schema.fields()) {
            self.bytes += values.to_data().get_slice_memory_size()?;
            columns.push(cast(values, field.data_type())?);
        }
        self.batches.push(RecordBatch::try_new(Arc::clone(schema), columns)?);
        Ok(())
    }
}

/// Returns partitions with the rows that the cluster has after the newest one of `table`.
pub async fn read(client: &Client, table: &Table) -> Result<Vec<PartitionReplica>, Box<dyn Error + Send + Sync>> {
    let schema = &table.schema;
    let Some(time_column) = schema.time_column() else { return Ok(Vec::new()) };
    let names = Vec::from_iter(schema.arrow().fields().iter().map(|field| identifier(field.name())));
    let mut sql = format!("SELECT {} FROM {}", names.join(", "), identifier(&table.name));
    if let Some(newest_s) = table.partitions.iter().filter_map(|partition| partition.newest_unix_s).max() {
        sql += &format!(" WHERE {} >= to_timestamp({})", names[time_column], newest_s.saturating_add(1));
    }
    let mut reader = client.open(QuerySpec { allow_partial: true, ..QuerySpec::new(QueryKind::Sql(sql)) }).await?;
    let mut buffer = Buffer::default();
    while !buffer.is_full() {
        let Some(batch) = reader.next().await.transpose()? else { break };
        buffer.push(&batch, schema.arrow())?;
    }
    let batches = buffer.batches;
    let schema = schema.clone();
    let encode = move || -> Result<_, Box<dyn Error + Send + Sync>> {
        let mut replicas = Vec::new();
        for rows in time_ranges(&schema, &sort_rows(&schema, &batches)?)?.into_values() {
            if rows.num_rows() > 0 {
                replicas.push(PartitionReplica::from_rows(&schema, &sort_rows(&schema, &[rows])?, 0)?);
            }
        }
        Ok(replicas)
    };
    tokio::task::spawn_blocking(encode).await?
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, UInt8Array};

    use super::*;

    #[test]
    fn the_buffer_is_full_at_its_bound_and_keeps_the_last_batch() {
        let values: ArrayRef = Arc::new(UInt8Array::from(vec![0_u8; BYTES_MAX - 1]));
        let batch = RecordBatch::try_from_iter([("value", values)]).unwrap();
        let mut buffer = Buffer::default();
        buffer.push(&batch, batch.schema_ref()).unwrap();
        assert!(!buffer.is_full());
        buffer.push(&batch.slice(0, 1), batch.schema_ref()).unwrap();
        assert!(buffer.is_full());
        assert_eq!(buffer.batches.len(), 2);
    }
}
