//! Assigns the rows of a zone to groups and aggregates each group.

use std::hint::select_unpredictable;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int64Array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::{Float64Type, Int16Type, UInt64Type};
use datafusion::error::Result;
use overlay_columnar::zone_rows::ZoneRows;

use super::{RunLookup, ValueIndexing, Values, joint_codes, refine};
use crate::aggregation::exact_float_sum::{ExactFloatSum, all_tenths};
use crate::aggregation::merge::split_halves;
use crate::aggregation::{BoundState, StateKind, encode_as_integers};
use crate::scan::predicate::Matches;

/// If there are fewer key codes than this, totals are indexed directly by code, which avoids assigning a group number
/// to each row. Each aggregate of each zone allocates such a table, so it must stay small relative to the zone.
const DENSE_CODES_MAX: usize = 1 << 11;

/// Indexing by code visits every row, so it is used only if at least one in this many rows matches.
const DENSE_ROWS_PER_MATCH_MAX: usize = 4;

/// The magnitude below which a zone's sum and count fit together in 64 bits. Measurements in tenths ([`all_tenths`])
/// are below it.
const SMALL_VALUE_LIMIT: u64 = 1 << 34;
/// The number of bits for the count. It covers twice the usual zone size; a zone read from a file may be larger.
const COUNT_BITS: u32 = 14;

/// Per group: the number of values, their fixed-point sum, and the floating-point remainder.
type Sums = (Vec<i64>, Vec<i128>, Vec<f64>);

/// The groups of a zone.
pub(super) struct Groups {
    members: GroupMembership,
    /// One representative row per group, from which its keys are read.
    pub representative_rows: Vec<u32>,
    /// The number of rows in all groups.
    matching_rows: usize,
}

/// The mapping from rows to groups.
enum GroupMembership {
    /// Ranges of consecutive rows, such as runs. `mask` has a bit set for each matching row, and is empty if all rows
    /// match.
    Spans { spans: Vec<RowSpan>, mask: Vec<u64> },
    /// The matching rows, and the group of each.
    Rows { rows: Vec<u32>, groups: Vec<u32> },
    /// A code below `count` for every row of the zone. Non-matching rows have the last code. `groups` lists the code of
    /// each group.
    Codes { codes: Vec<u32>, count: usize, groups: Vec<u32> },
}

struct RowSpan {
    group: u32,
    rows: Range<usize>,
    /// The number of matching rows in the range.
    matching_rows: usize,
}

impl Groups {
    pub fn build<'a>(zone: &ZoneRows, matches: &Matches, keys: impl Iterator<Item = &'a Values>) -> Result<Groups> {
        let (run_keys, row_keys): (Vec<_>, Vec<_>) = keys.partition(|key| matches!(key.indexing, ValueIndexing::Runs));
        let mut keys = row_keys.into_iter().map(Values::codes).collect::<Result<Vec<_>>>()?;
        // A key that is constant in the zone, such as the date, does not distinguish groups.
        keys.retain(|key| key.count > 1);
        if keys.is_empty() {
            return Groups::by_run(zone, matches, &run_keys);
        }
        for key in run_keys {
            keys.push(key.codes()?);
        }
        let (codes, count) = joint_codes(zone, &keys);
        if count < DENSE_CODES_MAX && matches.rows >= zone.len() / DENSE_ROWS_PER_MATCH_MAX {
            return Ok(Groups::by_code(codes, count, matches));
        }
        let mut rows = Vec::with_capacity(matches.rows);
        matches.for_each_span(zone, |span| rows.extend(span.start as u32..span.end as u32));
        let mut groups = vec![0; rows.len()];
        let count = refine(&mut groups, 1, rows.iter().map(|row| codes[*row as usize]), count);
        let mut representatives = vec![0; count];
        for (row, group) in rows.iter().zip(&groups) {
            representatives[*group as usize] = *row;
        }
        Ok(Groups {
            members: GroupMembership::Rows { rows, groups },
            representative_rows: representatives,
            matching_rows: matches.rows,
        })
    }

    /// Groups by keys that are constant within each run, or by no keys.
    fn by_run(zone: &ZoneRows, matches: &Matches, keys: &[&Values]) -> Result<Groups> {
        let mask: Option<Vec<u64>> = matches.mask().map(|mask| mask.bit_chunks().iter_padded().collect());
        let span = |rows: Range<usize>| RowSpan {
            group: 0,
            matching_rows: mask.as_ref().map_or(rows.len(), |mask| count_set_bits(mask, &rows)),
            rows,
        };
        let mut runs: Vec<(usize, RowSpan)> = match keys {
            [] => vec![(0, span(0..zone.len()))],
            _ => zone.run_ranges().map(span).enumerate().collect(),
        };
        runs.retain(|(_, span)| span.matching_rows > 0);
        let (mut groups, mut count) = (vec![0; runs.len()], runs.len().min(1));
        for key in keys {
            // Once every run is its own group, further keys (a site's name and location after its ID) add nothing.
            if count < runs.len() {
                let key = key.codes()?;
                count = refine(&mut groups, count, runs.iter().map(|(run, _)| key.codes[*run]), key.count);
            }
        }
        let mut representative_rows = Vec::with_capacity(count);
        let mut spans: Vec<RowSpan> = Vec::with_capacity(runs.len());
        for ((_, span), group) in runs.into_iter().zip(groups) {
            if group as usize == representative_rows.len() {
                representative_rows.push(span.rows.start as u32);
            }
            match spans.last_mut() {
                Some(last) if last.group == group && last.rows.end == span.rows.start => {
                    last.rows.end = span.rows.end;
                    last.matching_rows += span.matching_rows;
                }
                _ => spans.push(RowSpan { group, ..span }),
            }
        }
        Ok(Groups {
            members: GroupMembership::Spans { spans, mask: mask.unwrap_or_default() },
            representative_rows,
            matching_rows: matches.rows,
        })
    }

    /// Groups rows by `codes`, which are all below `count`.
    fn by_code(mut codes: Vec<u32>, count: usize, matches: &Matches) -> Groups {
        let excluded_code = count as u32;
        if let Some(mask) = matches.mask() {
            fill_unset(&mut codes, mask, excluded_code);
        }
        let (mut first_rows, mut unseen_codes) = (vec![None; count], count);
        for (row, code) in codes.iter().enumerate() {
            if let Some(first @ None) = first_rows.get_mut(*code as usize) {
                *first = Some(row as u32);
                unseen_codes -= 1;
                // Stop once every code has been seen. This usually happens early: if the key is the hour, the first few
                // sites already cover all its values.
                if unseen_codes == 0 {
                    break;
                }
            }
        }
        let (groups, representative_rows) =
            (0..excluded_code).zip(first_rows).filter_map(|(code, row)| Some((code, row?))).unzip();
        Groups {
            members: GroupMembership::Codes { codes, count: count + 1, groups },
            representative_rows,
            matching_rows: matches.rows,
        }
    }

    /// Computes one aggregate state for all groups and appends its columns to `columns`.
    pub fn aggregate(
        &self,
        state: &BoundState,
        argument: Option<&Values>,
        runs: &RunLookup,
        columns: &mut Vec<ArrayRef>,
    ) -> Result<()> {
        let Some(argument) = argument else {
            columns.push(Arc::new(Int64Array::from(self.sizes())));
            return Ok(());
        };
        if state.kind == StateKind::Count
            && let Some(counts) = self.counts_of_whole_spans(argument)
        {
            columns.push(Arc::new(Int64Array::from(counts)));
            return Ok(());
        }
        match &argument.indexing {
            ValueIndexing::Rows => self.aggregate_values(state, &argument.values, |row| row, columns),
            ValueIndexing::Codes(codes) => {
                self.aggregate_values(state, &argument.values, |row| usize::from(codes[row]), columns)
            }
            ValueIndexing::Runs => {
                let runs = runs.runs_of_all_rows();
                self.aggregate_values(state, &argument.values, |row| runs[row] as usize, columns)
            }
        }
    }

    /// Like `aggregate`, with `index_of` mapping each row to its index in `values`.
    fn aggregate_values(
        &self,
        state: &BoundState,
        values: &ArrayRef,
        index_of: impl Fn(usize) -> usize + Copy,
        columns: &mut Vec<ArrayRef>,
    ) -> Result<()> {
        let nulls = values.nulls().filter(|nulls| nulls.null_count() > 0);
        let int_array = |numbers: Vec<i64>| Arc::new(Int64Array::from(numbers)) as ArrayRef;
        match state.kind {
            StateKind::Count => columns.push(int_array(self.counts(nulls, index_of))),
            StateKind::Sum => {
                let (counts, sums, remainders) = match state.is_float {
                    true => self.float_sums(values, nulls, index_of)?,
                    false => self.integer_sums(values, nulls, index_of)?,
                };
                let (high, low) = sums.into_iter().map(split_halves).unzip();
                columns.extend([int_array(counts), int_array(high), int_array(low)]);
                if state.is_float {
                    let remainders =
                        if remainders.is_empty() { vec![0.0; self.representative_rows.len()] } else { remainders };
                    columns.push(Arc::new(Float64Array::from(remainders)));
                }
            }
            StateKind::Min | StateKind::Max => {
                let is_min = state.kind == StateKind::Min;
                let identity = if is_min { i64::MAX } else { i64::MIN };
                let numbers = to_i64_values(values, identity)?;
                let extremes = match is_min {
                    true => self.fold(identity, |best, row| numbers[index_of(row)].min(best)),
                    false => self.fold(identity, |best, row| numbers[index_of(row)].max(best)),
                };
                if !extremes.contains(&identity) {
                    // Every group has a value.
                    columns.push(int_array(extremes));
                    return Ok(());
                }
                let counts = self.counts(nulls, index_of);
                let extremes =
                    extremes.into_iter().zip(counts).map(|(extremes, count)| (count > 0).then_some(extremes));
                columns.push(Arc::new(extremes.collect::<Int64Array>()));
            }
        }
        Ok(())
    }

    /// Returns the number of rows in each group.
    fn sizes(&self) -> Vec<i64> {
        let GroupMembership::Spans { spans, .. } = &self.members else { return self.fold(0, |size, _| size + 1) };
        let mut sizes = vec![0; self.representative_rows.len()];
        spans.iter().for_each(|span| sizes[span.group as usize] += span.matching_rows as i64);
        sizes
    }

    /// Returns the number of non-null values in each group.
    fn counts(&self, nulls: Option<&NullBuffer>, index_of: impl Fn(usize) -> usize + Copy) -> Vec<i64> {
        match nulls {
            None => self.sizes(),
            Some(nulls) => {
                let mut is_valid = vec![1_u8; nulls.len()];
                fill_nulls(&mut is_valid, Some(nulls), 0);
                self.fold(0, |count, row| count + i64::from(is_valid[index_of(row)]))
            }
        }
    }

    /// Counts the non-null values one span at a time. Returns `None` unless all rows match and the groups are spans.
    fn counts_of_whole_spans(&self, argument: &Values) -> Option<Vec<i64>> {
        let GroupMembership::Spans { spans, mask } = &self.members else { return None };
        let nulls = argument.values.nulls().filter(|_| mask.is_empty())?;
        let null_code = nulls.len().checked_sub(1).filter(|last| nulls.null_count() == 1 && nulls.is_null(*last));
        let mut counts = vec![0; self.representative_rows.len()];
        for RowSpan { group, rows, .. } in spans {
            counts[*group as usize] += match (&argument.indexing, null_code) {
                (ValueIndexing::Rows, _) => {
                    nulls.buffer().count_set_bits_offset(nulls.offset() + rows.start, rows.len()) as i64
                }
                (ValueIndexing::Codes(codes), Some(null_code)) => {
                    i64::from(codes[rows.clone()].iter().map(|code| u32::from(*code != null_code as u16)).sum::<u32>())
                }
                _ => return None,
            };
        }
        Some(counts)
    }

    /// Returns each group's count and sum. All values are below [`SMALL_VALUE_LIMIT`], so the count and sum accumulate
    /// in one integer, with the count in the low bits.
    fn small_sums(
        &self,
        values: impl Iterator<Item = i64>,
        nulls: Option<&NullBuffer>,
        index_of: impl Fn(usize) -> usize + Copy,
    ) -> (Vec<i64>, Vec<i64>) {
        if self.matching_rows >= 1 << COUNT_BITS {
            let mut values: Vec<i64> = values.collect();
            fill_nulls(&mut values, nulls, 0);
            return (self.counts(nulls, index_of), self.fold(0, |sum, row| sum + values[index_of(row)]));
        }
        let mut packed_values: Vec<i64> = values.map(|value| (value << COUNT_BITS) + 1).collect();
        fill_nulls(&mut packed_values, nulls, 0);
        let packed_totals = self.fold(0, |sum, row| sum + packed_values[index_of(row)]);
        packed_totals.into_iter().map(|packed| (packed & ((1 << COUNT_BITS) - 1), packed >> COUNT_BITS)).unzip()
    }

    /// Returns the counts, the sums in units of [`ExactFloatSum`], and the remainders, if there are any.
    fn float_sums(
        &self,
        values: &ArrayRef,
        nulls: Option<&NullBuffer>,
        index_of: impl Fn(usize) -> usize + Copy,
    ) -> Result<Sums> {
        if values.data_type().is_integer() {
            let (counts, sums, remainders) = self.integer_sums(values, nulls, index_of)?;
            let units_per_one = ExactFloatSum::from_tenths(10).units;
            return Ok((counts, sums.into_iter().map(|sum| sum * units_per_one).collect(), remainders));
        }
        let mut floats = values.as_primitive::<Float64Type>().values().to_vec();
        fill_nulls(&mut floats, nulls, 0.0);
        if let Some(tenths) = all_tenths(&floats) {
            let (counts, sums) = self.small_sums(tenths, nulls, index_of);
            return Ok((
                counts,
                sums.into_iter().map(|tenths| ExactFloatSum::from_tenths(tenths).units).collect(),
                vec![],
            ));
        }
        let values = values.as_primitive::<Float64Type>().iter();
        let values: Vec<ExactFloatSum> =
            values.map(|value| value.map_or(ExactFloatSum::default(), ExactFloatSum::new)).collect();
        let sums = self.fold(ExactFloatSum::default(), |mut sum, row| {
            sum.add(values[index_of(row)]);
            sum
        });
        let (units, remainders) = sums.into_iter().map(|sum| (sum.units, sum.inexact)).unzip();
        Ok((self.counts(nulls, index_of), units, remainders))
    }

    /// Returns the counts and sums of integers, which have no remainders.
    fn integer_sums(
        &self,
        values: &ArrayRef,
        nulls: Option<&NullBuffer>,
        index_of: impl Fn(usize) -> usize + Copy,
    ) -> Result<Sums> {
        let widened = |(counts, sums): (_, Vec<i64>)| (counts, sums.into_iter().map(i128::from).collect(), vec![]);
        if let Some(small) = values.as_primitive_opt::<Int16Type>() {
            return Ok(widened(self.small_sums(small.values().iter().map(|value| i64::from(*value)), nulls, index_of)));
        }
        if let Some(unsigned) = values.as_primitive_opt::<UInt64Type>() {
            // The keys of this type are not its values.
            let numbers: Vec<u64> = unsigned.iter().map(Option::unwrap_or_default).collect();
            let sums = self.fold(0_i128, |sum, row| sum + i128::from(numbers[index_of(row)]));
            return Ok((self.counts(nulls, index_of), sums, vec![]));
        }
        let numbers = to_i64_values(values, 0)?;
        if numbers.iter().fold(0, |bits, number| bits | number.unsigned_abs()) < SMALL_VALUE_LIMIT {
            return Ok(widened(self.small_sums(numbers.into_iter(), nulls, index_of)));
        }
        let sums = self.fold(0_i128, |sum, row| sum + i128::from(numbers[index_of(row)]));
        Ok((self.counts(nulls, index_of), sums, vec![]))
    }

    /// Folds the rows of each group, in order.
    fn fold<T: Copy>(&self, start: T, add: impl Fn(T, usize) -> T) -> Vec<T> {
        let mut totals = vec![start; self.representative_rows.len()];
        match &self.members {
            GroupMembership::Spans { spans, mask } => {
                // Matches are unpredictable, and a mispredicted branch costs more than ten additions.
                let add_if_match = |total, row: usize| {
                    select_unpredictable(mask[row / 64] >> (row % 64) & 1 == 1, add(total, row), total)
                };
                for RowSpan { group, rows, matching_rows } in spans {
                    let total = &mut totals[*group as usize];
                    *total = match *matching_rows == rows.len() {
                        true => rows.clone().fold(*total, &add),
                        false => rows.clone().fold(*total, add_if_match),
                    };
                }
            }
            GroupMembership::Rows { rows, groups } => {
                for (row, group) in rows.iter().zip(groups) {
                    let total = &mut totals[*group as usize];
                    *total = add(*total, *row as usize);
                }
            }
            GroupMembership::Codes { codes, count, groups } => {
                totals.resize(*count, start);
                for (row, code) in codes.iter().enumerate() {
                    let total = &mut totals[*code as usize];
                    *total = add(*total, row);
                }
                return groups.iter().map(|code| totals[*code as usize]).collect();
            }
        }
        totals
    }
}

/// Counts the set bits in the range `bits`.
fn count_set_bits(words: &[u64], bits: &Range<usize>) -> usize {
    let (mut position, mut count) = (bits.start, 0);
    while position < bits.end {
        let bit_count = (64 - position % 64).min(bits.end - position);
        count += (words[position / 64] >> (position % 64) << (64 - bit_count)).count_ones() as usize;
        position += bit_count;
    }
    count
}

/// Returns the keys of the values, with `null_value` in place of nulls.
fn to_i64_values(values: &ArrayRef, null_value: i64) -> Result<Vec<i64>> {
    let mut numbers = Vec::from(encode_as_integers(values)?.into_parts().1);
    fill_nulls(&mut numbers, values.nulls(), null_value);
    Ok(numbers)
}

fn fill_nulls<T: Copy>(values: &mut [T], nulls: Option<&NullBuffer>, fill_value: T) {
    if let Some(nulls) = nulls {
        fill_unset(values, nulls.inner(), fill_value);
    }
}

/// Replaces the values whose bit is unset. Optimized for the common cases: a few scattered values, or all rows of one
/// parameter.
fn fill_unset<T: Copy>(values: &mut [T], bits: &BooleanBuffer, fill_value: T) {
    for (values, word) in values.chunks_mut(64).zip(bits.bit_chunks().iter_padded()) {
        if word == 0 {
            values.fill(fill_value);
            continue;
        }
        let mut unset = !word;
        while let Some(value) = values.get_mut(unset.trailing_zeros() as usize) {
            *value = fill_value;
            unset &= unset - 1;
        }
    }
}
