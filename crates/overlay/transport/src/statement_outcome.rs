//! The result of a SQL statement that writes: one row with the columns `rows` and `version`.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};

/// The effect of a statement.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StatementOutcome {
    /// The number of rows that were inserted, updated or deleted.
    pub rows: i64,
    /// The table's version afterwards, or `None` if the statement removed or renamed the table, or skipped it.
    pub version: Option<i64>,
}

impl StatementOutcome {
    /// Returns the columns of the result.
    pub fn schema() -> SchemaRef {
        let fields = vec![Field::new("rows", DataType::Int64, false), Field::new("version", DataType::Int64, true)];
        Arc::new(Schema::new(fields))
    }

    /// Returns the result.
    pub fn to_batch(self) -> RecordBatch {
        let column = |value: Option<i64>| Arc::new(Int64Array::from(vec![value])) as ArrayRef;
        RecordBatch::try_new(StatementOutcome::schema(), vec![column(Some(self.rows)), column(self.version)])
            .expect("the columns match the schema")
    }

    /// Reads the result of [`StatementOutcome::to_batch`]. Returns `None` for other rows.
    pub fn from_batch(batch: &RecordBatch) -> Option<StatementOutcome> {
        let value = |column: usize| batch.columns().get(column)?.as_primitive_opt::<Int64Type>()?.iter().next();
        Some(StatementOutcome { rows: value(0)??, version: value(1)? })
    }
}
