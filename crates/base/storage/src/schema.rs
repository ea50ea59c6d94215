//! The layout of rows in zones and files.
//!
//! The layout is part of every partition ID, so changing it invalidates all caches.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};

/// The version of the parser, sort order and layout. Increment it if the same CSV bytes would produce different rows or
/// zones.
pub const LAYOUT_VERSION: u32 = 3;

/// The number of rows in a zone, the unit of scanning, deduplication and retry. Smaller zones allow finer pruning and
/// faster cancellation but need more jobs and messages.
pub const ZONE_ROWS: usize = 8192;

/// The maximum number of rows in a partition that an import or a merge creates. A time range with more rows has several
/// partitions. Loading or rewriting this many rows takes about a second.
pub const PARTITION_ROWS_MAX: usize = 1 << 21;

/// The maximum uncompressed size of such a partition in bytes, which bounds the memory needed to sort it.
pub const PARTITION_BYTES_MAX: usize = 128 << 20;

/// The layout parameters that tests may override.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    /// The number of rows in every zone of a partition except the last. Must be at least 1.
    pub zone_rows: usize,
}

impl Default for Layout {
    fn default() -> Layout {
        Layout { zone_rows: ZONE_ROWS }
    }
}

/// Returns the schema used in Parquet files, with timestamps in milliseconds. Parquet has no unit for seconds, so a
/// reader that ignores the embedded Arrow schema would treat such timestamps as integers.
pub(crate) fn parquet_schema(table: &Schema) -> SchemaRef {
    let field = |field: &Arc<Field>| {
        let data_type = match field.data_type() {
            DataType::Timestamp(TimeUnit::Second, zone) => DataType::Timestamp(TimeUnit::Millisecond, zone.clone()),
            DataType::Time32(TimeUnit::Second) => DataType::Time32(TimeUnit::Millisecond),
            _ => return Arc::clone(field),
        };
        Arc::new(field.as_ref().clone().with_data_type(data_type))
    };
    Arc::new(Schema::new(table.fields().iter().map(field).collect::<Vec<_>>()))
}

/// Checks that a file has the columns of `table`.
pub(crate) fn check_file_schema(file: &Schema, table: &Schema) -> Result<(), String> {
    let matches = file.fields() == parquet_schema(table).fields();
    matches.then_some(()).ok_or_else(|| "its columns do not match the schema in the manifest".to_owned())
}
