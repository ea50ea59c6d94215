//! Applies *points* to the stored rows with their keys. A point is a row in which a null keeps the stored value.
//!
//! All batches have the columns of a table with a unique key.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, DynComparator, RecordBatch, UInt32Array, make_comparator};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{SortOptions, take};
use arrow::error::ArrowError;
use overlay_columnar::float_order::canonical_floats;
use overlay_core::TableSchema;
use overlay_core::lengths::to_u32;

use crate::log::Changes;
use crate::rows::{SortOrder, concat_rows};

/// The points of one request.
pub struct Points {
    pub rows: RecordBatch,
    pub rule: ConflictRule,
}

/// Says which points of a request are rejected.
pub enum ConflictRule {
    /// A point is rejected if it would change a value in one of these columns, as opposed to adding one.
    Protect(Vec<usize>),
    /// Like `Protect`, but an existing row ignores the point's value in the column `ignored`.
    ProtectAndIgnore { protected: Vec<usize>, ignored: usize },
    /// All points are rejected if one of them has the key of an earlier row.
    NewKeysOnly,
}

/// Applies the points of `requests` in order. Returns their effect, and for each request the points that were rejected.
///
/// `stored` must have every existing row with the key of a point. Of several rows with one key, the last counts.
pub fn apply(
    schema: &TableSchema,
    stored: &[RecordBatch],
    requests: &[Points],
) -> Result<(Changes, Vec<BooleanBuffer>), ArrowError> {
    let batches = stored.iter().chain(requests.iter().map(|request| &request.rows));
    let cells = Cells::new(schema, &Vec::from_iter(batches.cloned()))?;
    let order = SortOrder::new(&cells.rows, &schema.sort_columns())?;
    let stored_count: usize = stored.iter().map(RecordBatch::num_rows).sum();
    let mut origins = vec![None; stored_count];
    for (index, request) in requests.iter().enumerate() {
        origins.extend(std::iter::repeat_n(Some(index), request.rows.num_rows()));
    }
    let origin = |row: u32| origins[row as usize];

    let mut is_declined = vec![false; requests.len()];
    for group in order.groups() {
        for request in group.iter().filter_map(|row| origin(*row)) {
            let is_first = origin(group[0]) == Some(request);
            is_declined[request] |= !is_first && matches!(requests[request].rule, ConflictRule::NewKeysOnly);
        }
    }
    let mut is_rejected: Vec<bool> = origins.iter().map(|it| it.is_some_and(|request| is_declined[request])).collect();

    let mut inserted: Vec<u32> = Vec::new();
    let mut updated: Vec<u32> = Vec::new();
    let mut overwritten: Vec<u32> = Vec::new();
    let mut current = Vec::new();
    let mut before_request: Vec<u32> = Vec::new();
    for group in order.groups() {
        let (old, points) = group.split_at(group.partition_point(|row| origin(*row).is_none()));
        current.clear();
        if let Some(old) = old.last() {
            cells.overlay(&mut current, *old);
        }
        for points in points.chunk_by(|a, b| origin(*a) == origin(*b)) {
            let (protected, ignored) = match origin(points[0]).map(|request| &requests[request].rule) {
                Some(ConflictRule::Protect(columns)) if !current.is_empty() => (&columns[..], None),
                Some(ConflictRule::ProtectAndIgnore { protected, ignored }) if !current.is_empty() => {
                    (&protected[..], Some(*ignored))
                }
                _ => (&[][..], None),
            };
            before_request.clone_from(&current);
            for point in points {
                let is_rejected = &mut is_rejected[*point as usize];
                *is_rejected |= protected.iter().any(|column| cells.differ(*column, before_request[*column], *point));
                if !*is_rejected {
                    cells.overlay(&mut current, *point);
                }
            }
            if let Some(column) = ignored {
                current[column] = before_request[column];
            }
        }
        let Some(old) = old.last() else {
            inserted.extend(&current);
            continue;
        };
        let mut columns = current.iter().enumerate();
        let overwrites = columns.clone().any(|(column, row)| cells.differ(column, *old, *row));
        if overwrites {
            overwritten.extend(std::iter::repeat_n(*old, current.len()));
        }
        if overwrites || columns.any(|(column, row)| cells.has_value(column, *row) && !cells.has_value(column, *old)) {
            updated.extend(&current);
        }
    }

    let changes = Changes {
        inserted: cells.gather(schema, &inserted)?,
        updated: cells.gather(schema, &updated)?,
        overwritten: cells.gather(schema, &overwritten)?,
    };
    let mut remaining = is_rejected[stored_count..].iter().copied();
    let rejected = requests.iter().map(|request| remaining.by_ref().take(request.rows.num_rows()).collect());
    Ok((changes, rejected.collect()))
}

/// Returns the rows that result if `changes` are made after all, although later writes have gone ahead without them.
///
/// A value in `stored` stays, unless it is one that the changes overwrote.
pub fn apply_delayed(
    schema: &TableSchema,
    stored: &[RecordBatch],
    changes: &[Changes],
) -> Result<RecordBatch, ArrowError> {
    let count = |batches: &[RecordBatch]| to_u32(batches.iter().map(RecordBatch::num_rows).sum());
    let mut batches = stored.to_vec();
    let stored_end = count(&batches);
    batches.extend(changes.iter().map(|changes| changes.overwritten.clone()));
    let overwritten_end = count(&batches);
    batches.extend(changes.iter().flat_map(Changes::results));
    let cells = Cells::new(schema, &batches)?;

    let mut results = Vec::new();
    let mut current = Vec::new();
    for group in SortOrder::new(&cells.rows, &schema.sort_columns())?.groups() {
        let (old, delayed) = group.split_at(group.partition_point(|row| *row < stored_end));
        let (overwritten, written) = delayed.split_at(delayed.partition_point(|row| *row < overwritten_end));
        current.clear();
        written.iter().for_each(|row| cells.overlay(&mut current, *row));
        if let Some(old) = old.last() {
            for (column, source) in current.iter_mut().enumerate() {
                let is_equal = |row: &u32| cells.has_value(column, *row) && !cells.differ(column, *old, *row);
                if cells.has_value(column, *old) && !overwritten.iter().any(is_equal) {
                    *source = *old;
                }
            }
        }
        results.extend(&current);
    }
    cells.gather(schema, &results)
}

/// The values of some rows. A combined row is described by the row that supplies each of its columns.
struct Cells {
    rows: RecordBatch,
    comparators: Vec<DynComparator>,
}

impl Cells {
    fn new(schema: &TableSchema, batches: &[RecordBatch]) -> Result<Cells, ArrowError> {
        let columns: Vec<ArrayRef> = concat_rows(schema, batches)?.columns().iter().map(canonical_floats).collect();
        let comparators = columns.iter().map(|column| make_comparator(column, column, SortOptions::default()));
        let comparators = comparators.collect::<Result<_, _>>()?;
        Ok(Cells { rows: RecordBatch::try_new(Arc::clone(schema.arrow()), columns)?, comparators })
    }

    fn has_value(&self, column: usize, row: u32) -> bool {
        self.rows.column(column).is_valid(row as usize)
    }

    /// Returns whether two rows both have a value in a column, and not the same.
    fn differ(&self, column: usize, a: u32, b: u32) -> bool {
        a != b
            && self.has_value(column, a)
            && self.has_value(column, b)
            && self.comparators[column](a as usize, b as usize).is_ne()
    }

    /// Writes the values of `row` over a combined row, which is empty if there is none yet.
    fn overlay(&self, combined: &mut Vec<u32>, row: u32) {
        if combined.is_empty() {
            return combined.resize(self.rows.num_columns(), row);
        }
        for (column, source) in combined.iter_mut().enumerate() {
            if self.has_value(column, row) {
                *source = row;
            }
        }
    }

    /// Builds the combined rows that follow one another in `sources`, with canonical dictionaries.
    fn gather(&self, schema: &TableSchema, sources: &[u32]) -> Result<RecordBatch, ArrowError> {
        if sources.is_empty() {
            return Ok(RecordBatch::new_empty(Arc::clone(schema.arrow())));
        }
        let mut columns = Vec::new();
        for (index, column) in self.rows.columns().iter().enumerate() {
            let rows = sources.chunks(self.rows.num_columns()).map(|combined| combined[index]);
            columns.push(take(column, &UInt32Array::from_iter_values(rows), None)?);
        }
        concat_rows(schema, &[RecordBatch::try_new(self.rows.schema(), columns)?])
    }
}

/// Compares the keys of stored rows with wanted ones. Both must be unique, and in the order of a partition.
pub struct KeySearch {
    comparators: Vec<DynComparator>,
    stored_count: usize,
}

impl KeySearch {
    /// Takes only the [sort columns](TableSchema::sort_columns) of each side.
    pub fn new(stored: &RecordBatch, wanted: &RecordBatch) -> Result<KeySearch, ArrowError> {
        let options = SortOptions { descending: false, nulls_first: false };
        let columns = stored.columns().iter().zip(wanted.columns());
        let comparators = columns.map(|(stored, wanted)| make_comparator(stored, wanted, options));
        Ok(KeySearch { comparators: comparators.collect::<Result<_, _>>()?, stored_count: stored.num_rows() })
    }

    /// Returns the order of a stored key relative to a wanted one.
    pub fn compare(&self, stored: usize, wanted: u32) -> Ordering {
        let mut orders = self.comparators.iter().map(|compare| compare(stored, wanted as usize));
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    }

    /// Returns the positions of the stored and the wanted row for each of the ascending `wanted` rows that is stored.
    pub fn matches(&self, wanted: &[u32]) -> Vec<(u32, u32)> {
        let mut matches = Vec::new();
        self.search(0..self.stored_count, wanted, &mut matches);
        matches
    }

    /// Searches for the middle key, whose position then narrows the search for all others.
    fn search(&self, stored: Range<usize>, wanted: &[u32], matches: &mut Vec<(u32, u32)>) {
        let (before, rest) = wanted.split_at(wanted.len() / 2);
        let Some((key, after)) = rest.split_first() else { return };
        if stored.is_empty() {
            return;
        }
        let mut low = stored.start;
        let mut high = stored.end;
        while low < high {
            let middle = low.midpoint(high);
            if self.compare(middle, *key).is_lt() { low = middle + 1 } else { high = middle }
        }
        self.search(stored.start..low, before, matches);
        if low < stored.end && self.compare(low, *key).is_eq() {
            matches.push((to_u32(low), *key));
        }
        self.search(low..stored.end, after, matches);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use arrow::array::{AsArray, Int64Array};
    use arrow::datatypes::{DataType, Int64Type};
    use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition};

    use super::*;

    /// A key and two fields.
    type Row = (i64, [Option<i64>; 2]);

    fn schema() -> TableSchema {
        let column = |name, role| ColumnDef::new(name, DataType::Int64, role);
        let columns =
            vec![column("k", ColumnRole::Tag), column("a", ColumnRole::Field), column("b", ColumnRole::Field)];
        let definition = TableDefinition { columns, series_key: vec![0], has_unique_key: true, ..Default::default() };
        TableSchema::new(definition).unwrap()
    }

    fn batch(rows: &[Row]) -> RecordBatch {
        let column =
            |value: fn(&Row) -> Option<i64>| Arc::new(Int64Array::from_iter(rows.iter().map(value))) as ArrayRef;
        let columns = vec![column(|row| Some(row.0)), column(|row| row.1[0]), column(|row| row.1[1])];
        RecordBatch::try_new(Arc::clone(schema().arrow()), columns).unwrap()
    }

    fn rows(batch: &RecordBatch) -> Vec<Row> {
        let value = |column: usize, row| batch.column(column).as_primitive::<Int64Type>().iter().nth(row).flatten();
        (0..batch.num_rows()).map(|row| (value(0, row).unwrap(), [value(1, row), value(2, row)])).collect()
    }

    fn random_rows(rng: &mut fastrand::Rng) -> Vec<Row> {
        let value = |rng: &mut fastrand::Rng| Some(rng.i64(0..3)).filter(|value| *value > 0);
        (0..rng.usize(..5)).map(|_| (rng.i64(0..6), [value(rng), value(rng)])).collect()
    }

    #[test]
    fn group_has_the_effect_of_its_requests_one_by_one() {
        for seed in 0..2000 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let stored = random_rows(&mut rng);
            let before = BTreeMap::from_iter(stored.iter().copied());
            let mut table = before.clone();
            let mut requests = Vec::new();
            let mut rejected = Vec::new();
            for _ in 0..rng.usize(1..4) {
                let points = random_rows(&mut rng);
                let protected: Vec<usize> = (1..3).filter(|_| rng.bool()).collect();
                let conflicts = |(key, new): &Row| {
                    let old = table.get(key).copied().unwrap_or_default();
                    protected.iter().any(|column| old[column - 1].zip(new[column - 1]).is_some_and(|(a, b)| a != b))
                };
                let conflicts: Vec<bool> = points.iter().map(conflicts).collect();
                for ((key, new), _) in points.iter().zip(&conflicts).filter(|(_, is_rejected)| !**is_rejected) {
                    let old = table.entry(*key).or_default();
                    *old = [new[0].or(old[0]), new[1].or(old[1])];
                }
                rejected.push(BooleanBuffer::from(conflicts));
                requests.push(Points { rows: batch(&points), rule: ConflictRule::Protect(protected) });
            }
            let (changes, actual) = apply(&schema(), &[batch(&stored)], &requests).unwrap();
            assert_eq!(actual, rejected, "seed {seed}");
            table.retain(|key, values| before.get(key) != Some(&*values));
            let (updated, inserted): (Vec<Row>, Vec<Row>) =
                table.into_iter().partition(|row| before.contains_key(&row.0));
            let overwrites = |(key, new): &&Row| before[key].iter().zip(new).any(|(a, b)| a.is_some() && a != b);
            let overwritten = updated.iter().filter(overwrites).map(|(key, _)| (*key, before[key])).collect();
            let actual = [&changes.inserted, &changes.updated, &changes.overwritten].map(rows);
            assert_eq!(actual, [inserted, updated, overwritten], "seed {seed}");
        }
    }

    #[test]
    fn one_existing_key_rejects_a_request_for_new_keys() {
        let row = |key| (key, [Some(key), None]);
        let request = |keys: [i64; 2]| Points { rows: batch(&keys.map(row)), rule: ConflictRule::NewKeysOnly };
        let requests = [[2, 1], [3, 3], [3, 4]].map(request);
        let (changes, rejected) = apply(&schema(), &[batch(&[row(1)])], &requests).unwrap();
        assert_eq!(Vec::from_iter(rejected.iter().map(BooleanBuffer::count_set_bits)), [2, 0, 2]);
        assert_eq!(rows(&changes.inserted), [row(3)]);
    }

    #[test]
    fn delayed_change_replaces_only_the_values_that_it_overwrote() {
        let row = |key, a, b| (key, [Some(a), b]);
        let changes = Changes {
            inserted: batch(&[row(3, 30, Some(3)), row(4, 40, None)]),
            updated: batch(&[row(1, 11, Some(1)), row(2, 21, None)]),
            overwritten: batch(&[row(1, 10, None), row(2, 20, None)]),
        };
        // Later writes have corrected row 2 again, and have added row 3.
        let stored = batch(&[row(0, 0, None), row(1, 10, None), row(2, 22, None), row(3, 33, None)]);
        let result = apply_delayed(&schema(), &[stored], &[changes]).unwrap();
        assert_eq!(rows(&result), [row(1, 11, Some(1)), row(2, 22, None), row(3, 33, Some(3)), row(4, 40, None)]);
    }

    #[test]
    fn search_finds_exactly_the_stored_keys() {
        for seed in 0..500 {
            let mut rng = fastrand::Rng::with_seed(seed);
            // Nulls come last.
            let mut keys = || Vec::from_iter((0..20).map(Some).chain([None]).filter(|_| rng.u8(..4) <= seed as u8 % 4));
            let stored = keys();
            let wanted = keys();
            let batch = |keys: &[Option<i64>]| {
                RecordBatch::try_from_iter([("k", Arc::new(Int64Array::from(keys.to_vec())) as _)]).unwrap()
            };
            let position = |key| stored.iter().position(|other| other == key).map(to_u32);
            let expected = wanted.iter().zip(0..).filter_map(|(key, row)| Some((position(key)?, row)));
            let search = KeySearch::new(&batch(&stored), &batch(&wanted)).unwrap();
            assert_eq!(
                search.matches(&Vec::from_iter(0..to_u32(wanted.len()))),
                Vec::from_iter(expected),
                "seed {seed}"
            );
        }
    }
}
