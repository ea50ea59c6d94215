//! Stores once what neighbouring partitions have in common.
//!
//! The same series occur in every partition, and in a partition with few rows per series their tags take as much memory
//! as the measurements. Partitions therefore share one sorted list of the runs that any of them has, and keep only the
//! row at which each run ends. Sharing also lets a scan reuse what it has computed for a dictionary or a run.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, DictionaryArray, Int32Array, StringArray, UInt32Array};
use arrow::compute::{SortOptions, partition};
use arrow::error::ArrowError;
use arrow::row::{Row, RowConverter, Rows, SortField};
use overlay_core::TableSchema;
use overlay_core::lengths::to_u32;
use overlay_core::table::dictionary_type;

use super::{SharedRows, StoredColumn};
use crate::dictionary_column::DictionaryColumn;
use crate::packed_column::PackedColumn;

/// The most shared runs for each run that a partition has itself. Scans also visit the empty ones.
const SHARED_RUNS_PER_RUN_MAX: usize = 2;

/// Shares the runs and dictionaries of partitions that have all columns of `table`.
pub(super) fn share(table: &TableSchema, partitions: &mut [&mut SharedRows]) {
    if partitions.len() < 2 {
        return;
    }
    for column in 0..table.columns.len() {
        let coded = partitions.iter_mut().filter_map(|rows| match &mut rows.columns[column] {
            StoredColumn::Coded(coded) => Some(coded),
            _ => None,
        });
        DictionaryColumn::share(coded.collect());
        let packed = partitions.iter_mut().filter_map(|rows| match &mut rows.columns[column] {
            StoredColumn::Packed(packed) => Some(packed),
            _ => None,
        });
        PackedColumn::share_strings(packed.collect());
    }
    // This fails only if a tag has a type that cannot be compared, and then leaves the partitions unchanged.
    let _ = share_runs(table, partitions);
}

fn share_runs(table: &TableSchema, partitions: &mut [&mut SharedRows]) -> Result<(), ArrowError> {
    let order = RunOrder::new(table)?;
    let mut candidates = Vec::new();
    for rows in partitions.iter_mut().filter(|rows| !rows.run_ends.is_empty()) {
        let runs = order.keys(rows)?;
        if runs.iter().is_sorted_by(|a, b| a < b) {
            candidates.push((&mut **rows, runs));
        }
    }
    let (mut partitions, keys): (Vec<_>, Vec<_>) = candidates.into_iter().unzip();
    let mut start = 0;
    while start < keys.len() {
        let (count, union) = similar_prefix(&keys[start..]);
        let group = start..start + count;
        start = group.end;
        if count == 1 {
            continue;
        }
        let values = order.values(&union)?;
        for (rows, runs) in partitions[group.clone()].iter_mut().zip(&keys[group]) {
            let mut own = runs.iter().zip(&rows.run_ends).peekable();
            let mut end = 0;
            let end_of = |key: &Row| {
                end = own.next_if(|(own_key, _)| own_key == key).map_or(end, |(_, end)| *end);
                end
            };
            (rows.run_ends, rows.run_sharers) = (union.iter().map(end_of).collect(), count);
            values.iter().for_each(|(column, values)| rows.columns[*column] = StoredColumn::ByRun(Arc::clone(values)));
        }
    }
    Ok(())
}

/// Returns the number of leading partitions whose runs are similar enough to be shared, and those runs in order.
fn similar_prefix(partitions: &[Rows]) -> (usize, Vec<Row<'_>>) {
    let mut union = HashSet::new();
    let mut fewest = usize::MAX;
    let mut count = 0;
    for runs in partitions {
        let new_runs: Vec<Row> = runs.iter().filter(|run| !union.contains(run)).collect();
        fewest = fewest.min(runs.num_rows());
        if union.len() + new_runs.len() > fewest * SHARED_RUNS_PER_RUN_MAX {
            break;
        }
        union.extend(new_runs);
        count += 1;
    }
    let mut union: Vec<Row> = union.into_iter().collect();
    union.sort_unstable();
    (count, union)
}

/// An order in which the runs of every sorted partition ascend: by series, then by the run's number within its series,
/// then by the other tags.
struct RunOrder<'a> {
    table: &'a TableSchema,
    /// The table's column for each sort key, or `None` for the run's number.
    columns: Vec<Option<usize>>,
    converter: RowConverter,
}

impl RunOrder<'_> {
    fn new(table: &TableSchema) -> Result<RunOrder<'_>, ArrowError> {
        let series = table.series_key.iter().copied().filter(|column| table.is_tag(*column));
        let others =
            (0..table.columns.len()).filter(|column| table.is_tag(*column) && !table.series_key.contains(column));
        let columns: Vec<_> = series.map(Some).chain([None]).chain(others.map(Some)).collect();
        let field = |column: &Option<usize>| {
            let data_type =
                column.map_or(&arrow::datatypes::DataType::UInt32, |column| &table.columns[column].data_type);
            SortField::new_with_options(data_type.clone(), SortOptions { descending: false, nulls_first: false })
        };
        Ok(RunOrder { table, converter: RowConverter::new(columns.iter().map(field).collect())?, columns })
    }

    /// Returns the sort key of each run.
    fn keys(&self, rows: &SharedRows) -> Result<Rows, ArrowError> {
        let values = |column: &usize| match &rows.columns[*column] {
            StoredColumn::ByRun(values) => Ok(Arc::clone(values)),
            _ => Err(ArrowError::ComputeError("a tag is not run-end encoded".to_owned())),
        };
        let series = self.columns.iter().map_while(Option::as_ref).map(values).collect::<Result<Vec<_>, _>>()?;
        let numbers: UInt32Array = match series.is_empty() {
            true => (0..to_u32(rows.run_ends.len())).collect(),
            false => partition(&series)?.ranges().iter().flat_map(|runs| 0..to_u32(runs.len())).collect(),
        };
        let columns =
            self.columns.iter().map(|column| column.as_ref().map_or(Ok(Arc::new(numbers.clone()) as _), values));
        self.converter.convert_columns(&columns.collect::<Result<Vec<_>, _>>()?)
    }

    /// Returns each tag's column index and its values in the runs with these sort keys.
    fn values(&self, keys: &[Row]) -> Result<Vec<(usize, ArrayRef)>, ArrowError> {
        let values = self.converter.convert_rows(keys.iter().copied())?;
        let tags = self.columns.iter().zip(values).filter_map(|(column, values)| Some(((*column)?, values)));
        let restore = |(column, values): (usize, ArrayRef)| match values.as_string_opt() {
            Some(strings) if self.table.columns[column].data_type == dictionary_type() => {
                Ok((column, sorted_dictionary(strings)?))
            }
            _ if *values.data_type() == self.table.columns[column].data_type => Ok((column, values)),
            _ => Err(ArrowError::SchemaError("the row format has changed the type of a tag".to_owned())),
        };
        tags.map(restore).collect()
    }
}

/// Encodes strings with a dictionary that ascends, as in a partition's file.
fn sorted_dictionary(strings: &StringArray) -> Result<ArrayRef, ArrowError> {
    let distinct = Vec::from_iter(strings.iter().flatten().collect::<BTreeSet<&str>>());
    let key = |string: &str| distinct.partition_point(|other| *other < string) as i32;
    let keys: Int32Array = strings.iter().map(|string| string.map(key)).collect();
    Ok(Arc::new(DictionaryArray::try_new(keys, Arc::new(StringArray::from_iter_values(&distinct)))?))
}
