//! Converts the rows of a partition for an undo.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, new_null_array};
use arrow::compute::cast;
use arrow::compute::kernels::cmp::distinct;
use arrow::error::ArrowError;
use arrow::util::display::array_value_to_string;
use overlay_core::TableSchema;
use overlay_core::table::ColumnDef;

use crate::rows::{concat_rows, sort_rows};
use crate::{Error, PartitionReplica};

/// The number of columns by which a row without a key is described.
const DESCRIBED_COLUMNS_MAX: usize = 6;

/// Maps the current columns of a table to those of an earlier version.
#[derive(Clone)]
pub struct ColumnMapping {
    pub current: TableSchema,
    pub earlier: TableSchema,
    /// For each column of `earlier`, the column of `current` that has its values.
    pub sources: Vec<Option<usize>>,
}

impl ColumnMapping {
    /// Returns the rows of a partition with the earlier columns, or the reason why they cannot have them. A value that
    /// does not fit becomes null.
    pub fn convert(&self, partition: PartitionReplica) -> Result<Result<PartitionReplica, String>, Error> {
        if self.earlier.extends(partition.schema()) {
            return Ok(Ok(partition));
        }
        let rows = partition.rows()?;
        let count = rows.num_rows();
        let converted = concat_rows(&self.current, &[rows]).and_then(|rows| {
            let column = |(column, source): (&ColumnDef, &Option<usize>)| match source {
                Some(source) => cast(rows.column(*source), &column.data_type),
                None => Ok(new_null_array(&column.data_type, count)),
            };
            let columns = self.earlier.columns.iter().zip(&self.sources).map(column).collect::<Result<_, _>>()?;
            sort_rows(&self.earlier, &[RecordBatch::try_new(Arc::clone(self.earlier.arrow()), columns)?])
        });
        match converted {
            Ok(rows) if rows.num_rows() < count => Ok(Err("some rows would have the same key".to_owned())),
            Ok(rows) => PartitionReplica::from_rows(&self.earlier, &rows, partition.id().digest).map(Ok),
            Err(error) => Ok(Err(format!("its rows do not fit the earlier columns: {error}"))),
        }
    }

    /// Describes the first value of a partition that [`ColumnMapping::convert`] would lose or change.
    pub fn first_loss(&self, partition: &PartitionReplica) -> Result<Option<String>, Error> {
        let rows = partition.rows()?;
        for (index, (values, column)) in rows.columns().iter().zip(&self.current.columns).enumerate() {
            let target = self.sources.iter().position(|source| *source == Some(index));
            let round_trip = |target: usize| -> Result<_, ArrowError> {
                let restored = cast(&cast(values, &self.earlier.columns[target].data_type)?, values.data_type())?;
                Ok(distinct(values, &restored)?.values().set_indices().next())
            };
            let first_value = || (0..values.len()).find(|row| values.is_valid(*row));
            let lost = match target {
                Some(target) if self.earlier.columns[target].data_type == column.data_type => None,
                Some(target) => round_trip(target).unwrap_or_else(|_| first_value()),
                None => first_value(),
            };
            if let Some(row) = lost {
                return Ok(Some(describe_value(column, values, row)));
            }
        }
        Ok(None)
    }
}

/// Returns the same rows under a new id. A table without a key can then hold them beside equal ones.
pub fn with_origin(partition: &PartitionReplica, origin: u128) -> Result<PartitionReplica, Error> {
    let schema = partition.schema();
    let rows = concat_rows(schema, &[partition.rows()?]);
    let rows = rows.map_err(|error| Error::Encode { date: partition.id().date, source: error.into() })?;
    PartitionReplica::from_rows(schema, &rows, origin ^ partition.id().digest)
}

/// Describes the first row of a partition by its key, or else by its first columns.
pub fn describe_first_row(partition: &PartitionReplica) -> Result<String, Error> {
    let schema = partition.schema();
    let rows = partition.rows()?;
    let columns = match schema.has_unique_key {
        true => schema.sort_columns(),
        false => (0..schema.columns.len().min(DESCRIBED_COLUMNS_MAX)).collect(),
    };
    let columns = columns.into_iter().filter(|_| rows.num_rows() > 0);
    Ok(Vec::from_iter(columns.map(|index| describe_value(&schema.columns[index], rows.column(index), 0))).join(", "))
}

fn describe_value(column: &ColumnDef, values: &ArrayRef, row: usize) -> String {
    let text = if values.is_null(row) { Ok("NULL".to_owned()) } else { array_value_to_string(values, row) };
    format!("{} = {:.64}", column.name, text.unwrap_or_default())
}
