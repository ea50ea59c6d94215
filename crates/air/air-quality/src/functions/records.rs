//! Converts rows to the structs that the rules take.

use arrow::array::RecordBatch;
use arrow::error::ArrowError;
use arrow::json::ArrayWriter;
use serde::de::DeserializeOwned;

/// Returns a struct for each row, matching fields and columns by name. NULL counts as an absent field.
///
/// A row takes microseconds, so this is for summaries, and not for readings.
///
/// # Errors
/// Fails if a required field is absent, or a value has another type.
pub fn read<T: DeserializeOwned>(rows: &RecordBatch) -> Result<Vec<T>, ArrowError> {
    let mut writer = ArrayWriter::new(Vec::new());
    writer.write(rows)?;
    writer.finish()?;
    serde_json::from_slice(&writer.into_inner()).map_err(|error| ArrowError::JsonError(error.to_string()))
}
