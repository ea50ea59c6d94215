//! Sorts the rows of a day and converts them to Arrow.
//!
//! The sort key is `(parameter, full_aqs_id, utc)`, with strings compared bytewise. It is unique, so the order depends
//! only on the rows. Each parameter is one run of rows, each site is one run within it, and hours ascend within a site.
//! Most columns therefore consist of runs, which keeps files small, and a predicate on parameter or site selects a
//! range of rows.
//!
//! The algorithm is an LSD radix sort with two stable counting-sort passes: first by time, then by parameter and site.
//! Both passes are linear, because there are few distinct keys and they are numbered in sorted order.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, DictionaryArray, Float64Array, Int8Array, Int16Array, Int32Array, RecordBatch, StringArray,
    TimestampSecondArray,
};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::Int32Type;

use crate::airnow::dictionary::Interner;
use crate::airnow::row::{DayRows, MISSING, Row};
use crate::airnow::series::Series;
use crate::schema::observations;

const MINUTES_PER_DAY: usize = 24 * 60;

pub(crate) fn sorted_batch(day: &DayRows) -> RecordBatch {
    let interners = &day.series_table.interners;
    let parameter = SortedStringColumn::new(day, &interners.parameter, |series| series.parameter);
    let full_aqs_id = SortedStringColumn::new(day, &interners.full_aqs_id, |series| series.full_aqs_id);

    let by_time = match day.rows.is_sorted_by_key(|row| row.minute) {
        true => Cow::Borrowed(&day.rows),
        false => Cow::Owned(counting_sort(&day.rows, MINUTES_PER_DAY, |row| row.minute.into())),
    };
    let (ranks, rank_count) = series_ranks(day, &parameter, &full_aqs_id);
    let rows = counting_sort(&by_time, rank_count, |row| ranks[row.series as usize] as usize);

    let coordinate_column = |coordinate: fn(&Series) -> f64| -> ArrayRef {
        let values: Vec<f64> = day.series_table.all_series().iter().map(coordinate).collect();
        Arc::new(Float64Array::from_iter_values(rows.iter().map(|row| values[row.series as usize])))
    };
    let midnight = day.date().unix_seconds();
    let utc = rows.iter().map(|row| midnight + i64::from(row.minute) * 60);
    let concentration_column = |value: fn(&Row) -> f64| -> ArrayRef {
        let (values, nulls) = measured_column(&rows, value, f64::from(MISSING));
        Arc::new(Float64Array::new(values.into(), nulls))
    };
    let (aqi, aqi_nulls) = measured_column(&rows, |row| row.aqi, MISSING);
    let (category, category_nulls) = measured_column(&rows, |row| row.category, MISSING);
    let narrow = |value| i8::try_from(value).expect("categories are validated to fit in an i8");
    let category = category.into_iter().map(narrow).collect();
    let columns: Vec<ArrayRef> = vec![
        coordinate_column(|series| series.latitude),
        coordinate_column(|series| series.longitude),
        Arc::new(TimestampSecondArray::from_iter_values(utc).with_timezone("UTC")),
        parameter.into_array(&rows),
        concentration_column(|row| row.concentration),
        SortedStringColumn::new(day, &interners.unit, |series| series.unit).into_array(&rows),
        concentration_column(|row| row.raw_concentration),
        Arc::new(Int16Array::new(aqi.into(), aqi_nulls)),
        Arc::new(Int8Array::new(category, category_nulls)),
        SortedStringColumn::new(day, &interners.site_name, |series| series.site_name).into_array(&rows),
        SortedStringColumn::new(day, &interners.agency, |series| series.agency).into_array(&rows),
        SortedStringColumn::new(day, &interners.aqs_id, |series| series.aqs_id).into_array(&rows),
        full_aqs_id.into_array(&rows),
    ];
    RecordBatch::try_new(observations(), columns).expect("the columns match the schema and have equal lengths")
}

/// Returns the rank of each series' `(parameter, full_aqs_id)`, and the number of distinct ranks.
fn series_ranks(day: &DayRows, parameter: &SortedStringColumn, full_aqs_id: &SortedStringColumn) -> (Vec<u32>, usize) {
    let all_series = day.series_table.all_series();
    let key = |series: usize| (parameter.keys[series], full_aqs_id.keys[series]);
    let mut sorted: Vec<usize> = (0..all_series.len()).collect();
    sorted.sort_unstable_by_key(|&series| key(series));
    let mut ranks = vec![0; all_series.len()];
    let mut count = 0;
    for group in sorted.chunk_by(|&a, &b| key(a) == key(b)) {
        group.iter().for_each(|&series| ranks[series] = count);
        count += 1;
    }
    (ranks, count as usize)
}

/// Sorts rows by `key` with a stable counting sort. Every key must be less than `key_count`.
fn counting_sort(rows: &[Row], key_count: usize, key: impl Fn(&Row) -> usize) -> Vec<Row> {
    let mut next = vec![0u32; key_count + 1];
    for row in rows {
        next[key(row) + 1] += 1;
    }
    // Convert the counts to prefix sums, so that `next[key]` is the output position of the next row with that key.
    let mut total = 0;
    for position in &mut next {
        total += *position;
        *position = total;
    }
    let mut sorted = vec![Row::default(); rows.len()];
    for row in rows {
        let position = &mut next[key(row)];
        sorted[*position as usize] = *row;
        *position += 1;
    }
    sorted
}

/// Returns the values of a measured column, with 0 for missing ones, and its null buffer.
fn measured_column<T: Copy + Default + PartialEq>(
    rows: &[Row],
    value: impl Fn(&Row) -> T,
    missing: T,
) -> (Vec<T>, Option<NullBuffer>) {
    let mut values: Vec<T> = rows.iter().map(value).collect();
    let valid = BooleanBuffer::collect_bool(values.len(), |row| values[row] != missing);
    for value in values.iter_mut().filter(|value| **value == missing) {
        *value = T::default();
    }
    (values, Some(NullBuffer::new(valid)).filter(|nulls| nulls.null_count() > 0))
}

/// A string column: its sorted distinct values, and the dictionary key of each series.
struct SortedStringColumn {
    values: StringArray,
    keys: Vec<i32>,
}

impl SortedStringColumn {
    fn new(day: &DayRows, interner: &Interner, id: impl Fn(&Series) -> u32) -> SortedStringColumn {
        let (values, ranks) = interner.sorted_with_ranks();
        let keys = day.series_table.all_series().iter().map(|series| ranks[id(series) as usize]).collect();
        SortedStringColumn { values, keys }
    }

    fn into_array(self, rows: &[Row]) -> ArrayRef {
        let keys = Int32Array::from_iter_values(rows.iter().map(|row| self.keys[row.series as usize]));
        let array = DictionaryArray::<Int32Type>::try_new(keys, Arc::new(self.values));
        Arc::new(array.expect("every key is an index into the values"))
    }
}
