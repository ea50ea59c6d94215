//! Checks that two schemas have the same column names and types in the same order. Nullability and metadata may differ,
//! because different plans infer them differently for the same rows.

use arrow::datatypes::{Fields, Schema};

/// The columns of a schema differ from the expected ones.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("columns are ({actual}), expected ({expected})")]
pub struct ColumnMismatch {
    /// The expected column names and types.
    pub expected: String,
    /// The actual column names and types.
    pub actual: String,
}

/// Compares the columns of two schemas.
pub fn check(expected: &Schema, actual: &Schema) -> Result<(), ColumnMismatch> {
    let expected = expected.fields();
    let actual = actual.fields();
    let is_equal = expected.len() == actual.len()
        && expected.iter().zip(actual).all(|(a, b)| a.name() == b.name() && a.data_type() == b.data_type());
    if is_equal {
        Ok(())
    } else {
        Err(ColumnMismatch { expected: format_columns(expected), actual: format_columns(actual) })
    }
}

fn format_columns(fields: &Fields) -> String {
    let columns: Vec<String> = fields.iter().map(|field| format!("{} {}", field.name(), field.data_type())).collect();
    columns.join(", ")
}
