//! Adds rows to the flags, calibrations or site edits of a network. These have no key, and are small enough to rewrite.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};
use overlay_cluster::tables::{PartitionWrite, TablePartition, TableVersion};
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::supporting::SupportingKind;
use overlay_core::table::{ColumnDef, ColumnRole, SchemaError, TableDefinition};
use overlay_storage::rows::{concat_rows, match_by_name};

use crate::write::workspace::Workspace;
use crate::write::writer::{JobSize, TableWriter};

/// Reads all rows of the supporting table `name`.
///
/// # Errors
/// Fails if the table is not a valid one of its kind, or if a partition is unavailable.
pub async fn read_rows(
    writer: &TableWriter,
    kind: SupportingKind,
    name: &str,
    version: &TableVersion,
) -> Result<RecordBatch, Failure> {
    if let Err(reason) = (kind.check)(&version.schema) {
        let contents = kind.contents();
        return Err(
            writer.invalid_request(format!("correct or rename table {name:?}, which must hold {contents}: {reason}"))
        );
    }
    check_rows(writer, kind, name, version.rows())?;
    let mut batches = Vec::new();
    for partition in &version.partitions {
        let replica = writer.read(partition.metadata.id).await?;
        batches.push(writer.run_job(None, JobSize::Large, move || replica.rows()).await?);
    }
    let schema = version.schema.clone();
    writer.run_job(None, JobSize::Large, move || Ok(concat_rows(&schema, &batches)?)).await
}

/// Returns the write that adds those `incoming` rows that the supporting table `name` lacks, or `None` if it has them all.
/// Columns are matched by name. The table gets the standard ones of its kind, followed by any others.
///
/// # Errors
/// Fails as [`read_rows`] does, or if the table would have too many rows.
pub async fn add_rows(
    workspace: &Workspace<'_>,
    kind: SupportingKind,
    name: &str,
    current: Option<&TableVersion>,
    incoming: Vec<RecordBatch>,
) -> Result<Option<PartitionWrite>, Failure> {
    let writer = workspace.writer;
    let existing = match current {
        Some(version) => read_rows(writer, kind, name, version).await?,
        None => RecordBatch::new_empty(Arc::clone((kind.table)().arrow())),
    };
    let rows_before = existing.num_rows();
    let batches = [vec![existing], incoming].concat();
    let schema = common_schema(kind, &batches).map_err(|error| writer.invalid_request(error.0))?;
    let target = schema.clone();
    let rows = writer.run_job(None, JobSize::Large, move || Ok(union(&target, &batches, rows_before)?)).await?;
    if rows.num_rows() == rows_before {
        return Ok(None);
    }
    check_rows(writer, kind, name, rows.num_rows() as u64)?;
    let mut write = PartitionWrite { is_complete: true, ..PartitionWrite::new(schema.clone()) };
    write.written.inserted = (rows.num_rows() - rows_before) as u64;
    let stored = workspace.store_rows(&schema, std::iter::once(vec![rows]), None).await?;
    write.partitions = stored.into_iter().map(TablePartition::new).collect();
    Ok(Some(write))
}

fn check_rows(writer: &TableWriter, kind: SupportingKind, name: &str, rows: u64) -> Result<(), Failure> {
    let limit = kind.rows_max;
    if rows > limit {
        return Err(writer.invalid_request(format!("{name} needs {rows} rows, and the limit is {limit}; delete some")));
    }
    Ok(())
}

fn common_schema(kind: SupportingKind, batches: &[RecordBatch]) -> Result<TableSchema, SchemaError> {
    let mut definition = TableDefinition::clone(&(kind.table)());
    for batch in batches {
        for (field, values) in batch.schema_ref().fields().iter().zip(batch.columns()) {
            match definition.columns.iter_mut().find(|column| column.name == *field.name()) {
                Some(column) => column.nullable |= values.null_count() > 0,
                None => {
                    definition.columns.push(ColumnDef::new(field.name(), field.data_type().clone(), ColumnRole::Field))
                }
            }
        }
    }
    TableSchema::new(definition)
}

/// Returns the first `kept` rows of `batches`, and the others that differ from all earlier rows.
fn union(schema: &TableSchema, batches: &[RecordBatch], kept: usize) -> Result<RecordBatch, ArrowError> {
    let converted = batches.iter().map(|batch| match_by_name(schema, batch)).collect::<Result<Vec<_>, _>>()?;
    let all = concat_rows(schema, &converted)?;
    let fields = schema.columns.iter().map(|column| SortField::new(column.data_type.clone())).collect();
    let rows = RowConverter::new(fields)?.convert_columns(all.columns())?;
    let mut seen = BTreeSet::new();
    let is_kept = rows.iter().enumerate().map(|(index, row)| seen.insert(row) || index < kept);
    filter_record_batch(&all, &BooleanArray::from(Vec::from_iter(is_kept)))
}
