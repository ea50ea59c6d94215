//! An index that counts a zone's rows by a tag and a range of a field, without scanning them. The table's schema
//! names the two columns; for observations, they are `parameter` and `concentration`.
//!
//! For each value of the tag, the index stores the ascending codes of the field's distinct values
//! ([`overlay_columnar::dictionary_column`]) with cumulative row counts, so a count takes two binary searches.
//! Measurements have few decimal places, so a zone of thousands of rows has only a few hundred distinct values.
//!
//! A zone's index has at most [`VALUES_MAX`] values, or 1.5 KB. The tag values that do not fit, or that have more than one
//! distinct value per [`ROWS_PER_VALUE_MIN`] rows, must be scanned. A column that is not dictionary-encoded is not
//! indexed at all.

use std::ops::Range;

use arrow::array::{Array, ArrayRef, downcast_dictionary_array};
use arrow::datatypes::ArrowNativeType;
use overlay_columnar::zone_rows::{ZoneColumnView, ZoneRows};

/// The minimum number of rows per distinct value for which an index is worthwhile.
const ROWS_PER_VALUE_MIN: usize = 2;

/// The most distinct values in the index of a zone. Counting a zone's codes takes only a few microseconds, which does not
/// justify more memory.
const VALUES_MAX: usize = 256;

/// The count index of one zone.
#[derive(Debug, Clone)]
pub struct CountIndex {
    /// Sorted by key.
    groups: Box<[Group]>,
}

/// The counts for one dictionary key of the string column.
#[derive(Debug, Clone)]
struct Group {
    key: i64,
    /// The number of rows, including those whose measurement is null.
    rows: u32,
    /// `None` if there are too many distinct values.
    counts: Option<Counts>,
}

#[derive(Debug, Clone)]
struct Counts {
    /// The codes of the distinct values, ascending.
    codes: Box<[u16]>,
    /// For each code, the number of rows with that code or a smaller one.
    cumulative_rows: Box<[u32]>,
}

impl Counts {
    fn is_worthwhile(&self, rows: u32) -> bool {
        self.codes.len() * ROWS_PER_VALUE_MIN <= rows as usize
    }
}

impl CountIndex {
    /// Builds the index from a string column and a numeric column. Returns `None` if their encodings are unsuitable.
    pub fn build(zone: &ZoneRows, string_column: usize, number_column: usize) -> Option<CountIndex> {
        let ZoneColumnView::Coded(numbers, range) = zone.column(number_column) else { return None };
        let null_code = numbers.value_count();
        let mut rows_per_code = vec![0u32; null_code + 1];
        let mut distinct_values = 0;
        let mut groups: Vec<Group> = Vec::new();
        let mut spans = key_spans(zone, string_column)?;
        spans.sort_unstable_by_key(|(key, span)| (*key, span.start));
        for same_key in spans.chunk_by(|a, b| a.0 == b.0) {
            for (_, span) in same_key {
                let codes = numbers.codes(range.start + span.start..range.start + span.end);
                codes.into_iter().for_each(|code| rows_per_code[usize::from(code)] += 1);
            }
            let mut rows = 0;
            let mut codes = Vec::new();
            let mut cumulative_rows = Vec::new();
            for (code, count) in
                rows_per_code.iter().enumerate().filter(|(code, count)| *code < null_code && **count > 0)
            {
                rows += count;
                // Dictionary codes always fit in 16 bits.
                codes.push(code as u16);
                cumulative_rows.push(rows);
            }
            let rows = rows + rows_per_code[null_code];
            rows_per_code.fill(0);
            distinct_values += codes.len();
            let counts = Some(Counts { codes: codes.into(), cumulative_rows: cumulative_rows.into() });
            groups.push(Group { key: same_key[0].0, rows, counts });
        }
        let mut free_values = VALUES_MAX;
        let are_all_worthwhile = distinct_values * ROWS_PER_VALUE_MIN <= zone.len();
        for group in &mut groups {
            let counts = group.counts.take().filter(|counts| counts.codes.len() <= free_values);
            group.counts = counts.filter(|counts| are_all_worthwhile || counts.is_worthwhile(group.rows));
            free_values -= group.counts.as_ref().map_or(0, |counts| counts.codes.len());
        }
        Some(CountIndex { groups: groups.into_boxed_slice() })
    }

    /// Returns the size of the index in bytes.
    pub fn memory_bytes(&self) -> usize {
        let counts = self.groups.iter().filter_map(|group| group.counts.as_ref());
        let values = counts.map(|counts| size_of_val(&*counts.codes) + size_of_val(&*counts.cumulative_rows));
        size_of_val(&*self.groups) + values.sum::<usize>()
    }

    /// Counts the rows whose key is in `keys` (ascending) and whose value's code is in `codes`. `None` disables either
    /// condition; without `codes`, null values are counted too. Returns `None` if a required key is not indexed.
    pub fn count(&self, keys: Option<&[i64]>, codes: Option<&Range<usize>>) -> Option<u64> {
        let groups = self.groups.iter().filter(|group| keys.is_none_or(|keys| keys.binary_search(&group.key).is_ok()));
        groups
            .map(|group| match codes {
                None => Some(u64::from(group.rows)),
                Some(range) => {
                    let counts = group.counts.as_ref()?;
                    let rows_before = |code: usize| {
                        let count = counts.codes.partition_point(|indexed| usize::from(*indexed) < code);
                        count.checked_sub(1).map_or(0, |last| counts.cumulative_rows[last])
                    };
                    Some(u64::from(rows_before(range.end) - rows_before(range.start)))
                }
            })
            .sum()
    }
}

/// Returns the ranges of consecutive rows that share a key. Returns `None` if the column has nulls or is not a
/// dictionary.
fn key_spans(zone: &ZoneRows, column: usize) -> Option<Vec<(i64, Range<usize>)>> {
    let mut spans: Vec<(i64, Range<usize>)> = Vec::new();
    let mut add = |key: i64, rows: Range<usize>| match spans.last_mut() {
        Some((last, span)) if *last == key && span.end == rows.start => span.end = rows.end,
        _ => spans.push((key, rows)),
    };
    match zone.column(column) {
        ZoneColumnView::Runs(values) => {
            dictionary_keys(&values)?.into_iter().zip(zone.run_ranges()).for_each(|(key, rows)| add(key, rows))
        }
        ZoneColumnView::Rows(values) => {
            dictionary_keys(&values)?.into_iter().enumerate().for_each(|(row, key)| add(key, row..row + 1))
        }
        ZoneColumnView::Coded(..) | ZoneColumnView::NotRead => return None,
    }
    Some(spans)
}

/// Returns the dictionary key of each value, or `None` if the array has nulls or is not a dictionary.
fn dictionary_keys(texts: &ArrayRef) -> Option<Vec<i64>> {
    if texts.null_count() > 0 {
        return None;
    }
    downcast_dictionary_array!(
        texts => Some(texts.keys().values().iter().map(|key| key.as_usize() as i64).collect()),
        _ => None
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{DictionaryArray, Float64Array, RecordBatch};
    use arrow::datatypes::Int32Type;
    use overlay_core::TableSchema;
    use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition};

    use super::*;

    #[test]
    fn omits_tag_values_that_exceed_the_limit() {
        let tags: DictionaryArray<Int32Type> = (0..6000).map(|row| ["a", "b", "c"][row / 2000]).collect();
        let values = (0..6000).map(|row| (row % [VALUES_MAX - 1, 2, 1][row / 2000]) as f64);
        let values: ArrayRef = Arc::new(Float64Array::from_iter_values(values));
        let columns = vec![
            ColumnDef::new("tag", tags.data_type().clone(), ColumnRole::Tag),
            ColumnDef::new("value", values.data_type().clone(), ColumnRole::Field),
        ];
        let table = TableSchema::new(TableDefinition { columns, ..TableDefinition::default() }).unwrap();
        let batch = RecordBatch::try_new(Arc::clone(table.arrow()), vec![Arc::new(tags), values]).unwrap();
        let index = CountIndex::build(&ZoneRows::compact(&table, &batch), 0, 1).unwrap();
        assert_eq!([0, 1, 2].map(|key| index.count(Some(&[key]), Some(&(0..1)))), [Some(8), None, Some(2000)]);
    }
}
