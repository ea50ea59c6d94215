//! Determines how a written row updates the stored row with the same key.

use std::collections::BTreeSet;

use crate::TableSchema;

/// The indices of the columns whose values the source of some rows does not state.
///
/// - A column outside the key was omitted. A null in it does not replace a stored value, nor does the default of a
///   column that cannot be null.
/// - A key column was inferred. It does not identify a row, and a stored row keeps its value, so keys stay unique.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnstatedColumns(pub BTreeSet<usize>);

impl UnstatedColumns {
    /// Returns whether `column` is a part of the unique key that does not identify these rows.
    pub fn ignores_key(&self, schema: &TableSchema, column: usize) -> bool {
        // Without a time, no column might remain to match rows by.
        let is_time_series = schema.has_unique_key && schema.granularity.is_some();
        is_time_series && self.0.contains(&column) && schema.series_key.contains(&column)
    }
}
