//! Updates or inserts the rows of an incoming partition in the existing partitions of its time range.
//!
//! Existing partitions are visited one at a time, so memory does not grow with the table. The result depends only on
//! the rows, so every node computes the same partitions.
//!
//! Invariant: if the table has a unique key and all partitions that may share a key with the incoming one are visited,
//! no key occurs twice in the time range.

use std::collections::HashSet;

use arrow::array::{Array, AsArray, BooleanArray, RecordBatch, UInt32Array, make_comparator};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{filter_record_batch, take_record_batch};
use arrow::datatypes::Int32Type;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};
use overlay_columnar::float_order::canonical_floats;
use overlay_columnar::ordered;
use overlay_core::TableSchema;
use overlay_core::lengths::to_u32;
use overlay_core::row_counts::RowCounts;
use overlay_core::stats::unix_seconds;
use overlay_core::upsert::UnstatedColumns;

use crate::rows::{SortOrder, combine_rows, concat_rows, sort_rows};
use crate::{Error, PartitionReplica};

/// An upsert in progress.
pub struct Upsert {
    schema: TableSchema,
    incoming: PartitionReplica,
    /// The columns by which an incoming row is matched with an existing one. If empty, no row matches.
    match_columns: Vec<usize>,
    unstated: UnstatedColumns,
    /// The columns that an update leaves as they are, whatever the incoming row has.
    fixed_columns: Vec<usize>,
    /// The incoming rows that have not matched an existing row.
    unmatched: RecordBatch,
    /// The rows of the absorbed partitions, with their updates.
    absorbed: Vec<RecordBatch>,
    has_updated_absorbed_rows: bool,
    /// Whether the result has exactly the incoming rows.
    equals_incoming: bool,
    counts: RowCounts,
}

/// The partition that holds the new rows and those of the absorbed partitions.
#[derive(Debug, Clone, PartialEq)]
pub enum Upserted {
    /// There are no new rows, and the absorbed partitions are unchanged and should be kept.
    Existing,
    /// The incoming partition has exactly these rows.
    Incoming,
    /// A new partition.
    New(Box<PartitionReplica>),
}

/// Pairs of matching rows, as positions in `both`: the existing rows followed by the incoming ones.
struct Matches {
    both: RecordBatch,
    old_rows: Vec<u32>,
    new_rows: Vec<u32>,
}

impl Upsert {
    /// Starts writing `incoming` to a table whose schema extends that of every partition involved. Rows are matched
    /// by `match_columns`, and each row matches at most once.
    ///
    /// # Errors
    /// Like the other methods, fails with [`Error::CorruptPartition`] if a file cannot be decoded.
    pub fn new(schema: &TableSchema, incoming: PartitionReplica, match_columns: Vec<usize>) -> Result<Upsert, Error> {
        Ok(Upsert {
            schema: schema.clone(),
            unmatched: incoming.rows()?,
            incoming,
            match_columns,
            unstated: UnstatedColumns::default(),
            fixed_columns: Vec::new(),
            absorbed: Vec::new(),
            has_updated_absorbed_rows: false,
            equals_incoming: true,
            counts: RowCounts::default(),
        })
    }

    /// Makes updates keep the stored values that the incoming rows do not state.
    pub fn keeping(self, unstated: UnstatedColumns) -> Upsert {
        Upsert { unstated, ..self }
    }

    /// Makes the incoming values of some columns of the schema apply only to new rows.
    pub fn with_fixed_columns(self, fixed_columns: Vec<usize>) -> Upsert {
        Upsert { fixed_columns, ..self }
    }

    /// Updates the matching rows of a partition that stays separate. Returns its replacement if a row has changed.
    pub fn update(&mut self, existing: &PartitionReplica) -> Result<Option<PartitionReplica>, Error> {
        let (rows, counts) = self.apply_matches(existing.rows()?).map_err(self.encode_error())?;
        self.equals_incoming &= counts.updated + counts.unchanged == 0;
        (counts.updated > 0).then(|| self.to_partition(&[rows])).transpose()
    }

    /// Updates the matching rows of a partition, and moves all its rows into the result.
    pub fn absorb(&mut self, existing: &PartitionReplica) -> Result<(), Error> {
        let (rows, counts) = self.apply_matches(existing.rows()?).map_err(self.encode_error())?;
        self.equals_incoming &= counts.updated + counts.unchanged == rows.num_rows() as u64;
        self.has_updated_absorbed_rows |= counts.updated > 0;
        self.absorbed.push(rows);
        Ok(())
    }

    /// Removes the matching rows from a partition. Returns the remaining rows, or `None` if there are none.
    pub fn subtract(&mut self, existing: PartitionReplica) -> Result<Option<PartitionReplica>, Error> {
        let rows = existing.rows()?;
        let candidates = self.candidates(&rows);
        let matches = take_record_batch(&rows, &candidates).and_then(|candidates| self.take_matches(&candidates));
        let Some(matches) = matches.map_err(self.encode_error())? else { return Ok(Some(existing)) };
        let mut is_kept = vec![true; rows.num_rows()];
        matches.old_rows.iter().for_each(|row| is_kept[candidates.value(*row as usize) as usize] = false);
        let rows = filter_record_batch(&rows, &BooleanArray::from(is_kept)).map_err(self.encode_error())?;
        let rows = concat_rows(&self.schema, &[rows]).map_err(self.encode_error())?;
        (rows.num_rows() > 0)
            .then(|| PartitionReplica::from_rows(&self.schema, &rows, existing.id().digest))
            .transpose()
    }

    /// Returns whether every incoming row has matched, so that further partitions need not be visited.
    pub fn is_exhausted(&self) -> bool {
        self.unmatched.num_rows() == 0
    }

    /// Returns the rows of `existing` whose series and time may be those of an incoming row. Matching sorts its rows,
    /// which would dominate the removal of a few rows from a large partition.
    fn candidates(&self, existing: &RecordBatch) -> UInt32Array {
        let mask = |column: usize| {
            let stored = existing.columns().get(column)?;
            let wanted = self.unmatched.columns().get(column).filter(|wanted| wanted.null_count() == 0)?;
            let Some(stored) = stored.as_dictionary_opt::<Int32Type>() else {
                let (low, high) = ordered::key_bounds(wanted)?;
                return ordered::mask_between(stored, low, high);
            };
            let wanted: HashSet<_> = wanted.as_any_dictionary_opt()?.values().as_string_opt::<i32>()?.iter().collect();
            let is_wanted: Vec<bool> =
                stored.values().as_string_opt::<i32>()?.iter().map(|text| wanted.contains(&text)).collect();
            Some(ordered::collect_mask(stored.keys().values(), |key| is_wanted.get(key as usize) == Some(&true)))
        };
        let columns = self.schema.sort_columns().into_iter().filter(|column| self.match_columns.contains(column));
        let all = BooleanBuffer::new_set(existing.num_rows());
        UInt32Array::from_iter_values(columns.filter_map(mask).fold(all, |all, mask| &all & &mask).set_indices_u32())
    }

    /// Returns the effect on the incoming rows, if no further partition matches any.
    pub fn counts(&self) -> RowCounts {
        RowCounts { inserted: self.unmatched.num_rows() as u64, ..self.counts }
    }

    /// Returns the partition that replaces the absorbed ones.
    pub fn finish(mut self) -> Result<Upserted, Error> {
        if self.unmatched.num_rows() == 0 && !self.has_updated_absorbed_rows {
            return Ok(Upserted::Existing);
        }
        if self.equals_incoming {
            return Ok(Upserted::Incoming);
        }
        self.absorbed.push(self.unmatched.clone());
        Ok(Upserted::New(Box::new(self.to_partition(&self.absorbed)?)))
    }

    /// Pairs rows of `existing` with incoming rows, and removes those from `self.unmatched`. Returns `None` if no row
    /// matches.
    fn take_matches(&mut self, existing: &RecordBatch) -> Result<Option<Matches>, ArrowError> {
        let existing_count = to_u32(existing.num_rows());
        let incoming_count = self.unmatched.num_rows();
        if self.match_columns.is_empty() || incoming_count == 0 {
            return Ok(None);
        }
        let both = concat_rows(&self.schema, &[existing.clone(), self.unmatched.clone()])?;
        let mut old_rows = Vec::new();
        let mut new_rows = Vec::new();
        for group in SortOrder::new(&both, &self.match_columns)?.groups() {
            let (old, new) = group.split_at(group.partition_point(|row| *row < existing_count));
            let pairs = old.len().min(new.len());
            old_rows.extend(&old[..pairs]);
            new_rows.extend(&new[..pairs]);
        }
        let mut is_unmatched = vec![true; incoming_count];
        new_rows.iter().for_each(|row| is_unmatched[(*row - existing_count) as usize] = false);
        self.unmatched = filter_record_batch(&self.unmatched, &BooleanArray::from(is_unmatched))?;
        Ok((!old_rows.is_empty()).then_some(Matches { both, old_rows, new_rows }))
    }

    /// Updates each matching row of `existing` with its incoming row.
    fn apply_matches(&mut self, existing: RecordBatch) -> Result<(RecordBatch, RowCounts), ArrowError> {
        let Some(Matches { both, old_rows, new_rows }) = self.take_matches(&existing)? else {
            return Ok((existing, RowCounts::default()));
        };
        let mut pairs: Vec<[u32; 2]> = (0..to_u32(existing.num_rows())).map(|row| [row; 2]).collect();
        old_rows.iter().zip(&new_rows).for_each(|(old, new)| pairs[*old as usize][1] = *new);
        let combined = combine_rows(&self.schema, &both, pairs.iter().map(|pair| &pair[..]), &self.unstated)?;
        let mut columns = combined.columns().to_vec();
        for column in &self.fixed_columns {
            columns[*column] = both.column(*column).slice(0, existing.num_rows());
        }
        let combined = RecordBatch::try_new(combined.schema(), columns)?;
        self.equals_incoming &= self.unstated.0.is_empty() && self.fixed_columns.is_empty();
        let matched = old_rows.len() as u64;
        let updated = count_differences(&both, &combined, &old_rows)?;
        let counts = RowCounts { inserted: 0, updated, unchanged: matched - updated };
        self.counts += counts;
        Ok((if updated > 0 { combined } else { existing }, counts))
    }

    fn to_partition(&self, batches: &[RecordBatch]) -> Result<PartitionReplica, Error> {
        let rows = sort_rows(&self.schema, batches).map_err(self.encode_error())?;
        PartitionReplica::from_rows(&self.schema, &rows, self.incoming.id().digest)
    }

    fn encode_error(&self) -> impl FnOnce(ArrowError) -> Error + use<> {
        let date = self.incoming.id().date;
        move |error| Error::Encode { date, source: error.into() }
    }
}

/// Removes the rows that are older than `limit_s`, in Unix seconds. A date counts as its last second. Returns `None` if
/// no row remains.
pub fn trim(partition: PartitionReplica, limit_s: i64) -> Result<Option<PartitionReplica>, Error> {
    let schema = partition.schema();
    let rows = partition.rows()?;
    let Some(column) = schema.time_column().map(|column| rows.column(column)) else { return Ok(Some(partition)) };
    let Some(times) = ordered::keys(column) else { return Ok(Some(partition)) };
    let is_recent = |time: i64| schema.last_second_of(unix_seconds(time, column.data_type())) >= limit_s;
    let is_kept: Vec<bool> = times.iter().map(|time| time.is_none_or(is_recent)).collect();
    let rows = filter_record_batch(&rows, &BooleanArray::from(is_kept))
        .and_then(|rows| concat_rows(schema, &[rows]))
        .map_err(|error| Error::Encode { date: partition.id().date, source: error.into() })?;
    (rows.num_rows() > 0).then(|| PartitionReplica::from_rows(schema, &rows, partition.id().digest)).transpose()
}

/// Returns which of the `incoming` rows have the key of a `stored` row, and another value in one of `columns`
/// where both have one.
pub fn overwriting_rows(
    schema: &TableSchema,
    stored: &RecordBatch,
    incoming: &RecordBatch,
    columns: &[usize],
) -> Result<BooleanBuffer, ArrowError> {
    let both = concat_rows(schema, &[stored.clone(), incoming.clone()])?;
    let both = RecordBatch::try_new(both.schema(), both.columns().iter().map(canonical_floats).collect())?;
    let compared: Vec<_> = columns.iter().map(|column| both.column(*column)).collect();
    let comparators = compared.iter().map(|column| make_comparator(column, column, Default::default()));
    let comparators = comparators.collect::<Result<Vec<_>, _>>()?;
    let mut overwrites = vec![false; incoming.num_rows()];
    for group in SortOrder::new(&both, &schema.sort_columns())?.groups() {
        let old = group[0] as usize;
        for new in group[1..].iter().map(|row| *row as usize).filter(|_| old < stored.num_rows()) {
            let mut columns = compared.iter().zip(&comparators);
            let differs = columns
                .any(|(column, compare)| column.is_valid(old) && column.is_valid(new) && compare(old, new).is_ne());
            if let Some(position) = new.checked_sub(stored.num_rows()) {
                overwrites[position] = differs;
            }
        }
    }
    Ok(overwrites.into())
}

/// Counts those of `rows` in which two batches differ in any column.
fn count_differences(left: &RecordBatch, right: &RecordBatch, rows: &[u32]) -> Result<u64, ArrowError> {
    let fields = left.columns().iter().map(|column| SortField::new(column.data_type().clone()));
    let converter = RowConverter::new(fields.collect())?;
    let convert = |batch: &RecordBatch, rows: &[u32]| {
        converter.convert_columns(take_record_batch(batch, &UInt32Array::from(rows.to_vec()))?.columns())
    };
    // The row format repeats every string, so convert a few rows at a time.
    let mut differences = 0;
    for rows in rows.chunks(crate::ZONE_ROWS) {
        differences +=
            convert(left, rows)?.iter().zip(&convert(right, rows)?).filter(|(left, right)| left != right).count()
                as u64;
    }
    Ok(differences)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::Int64Array;
    use arrow::datatypes::DataType;
    use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition};

    use super::*;

    #[test]
    fn each_row_is_subtracted_once() {
        let columns = vec![ColumnDef::new("n", DataType::Int64, ColumnRole::Field)];
        let schema = TableSchema::new(TableDefinition { columns, ..Default::default() }).unwrap();
        let partition = |values: &[i64]| {
            let rows =
                RecordBatch::try_new(Arc::clone(schema.arrow()), vec![Arc::new(Int64Array::from(values.to_vec()))]);
            PartitionReplica::from_rows(&schema, &rows.unwrap(), 0).unwrap()
        };
        let mut merge = Upsert::new(&schema, partition(&[1, 1, 2, 3]), vec![0]).unwrap();
        for (existing, remaining) in [(&[1, 2, 2][..], &[2][..]), (&[3], &[]), (&[1, 1, 2], &[1, 2]), (&[1], &[1])] {
            let rows = merge.subtract(partition(existing)).unwrap().map(|replica| replica.rows().unwrap());
            assert_eq!(rows, (!remaining.is_empty()).then(|| partition(remaining).rows().unwrap()), "{existing:?}");
        }
    }
}
