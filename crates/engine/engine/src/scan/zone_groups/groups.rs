//! Assigns the rows of a zone to groups and aggregates each group.

use std::cell::OnceCell;
use std::hint::select_unpredictable;
use std::ops::{Add, Range};
use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array, Int64Array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use datafusion::error::Result;
use overlay_columnar::zone_rows::ZoneRows;
use overlay_functions::moments::{Moments, included_items, with_pairs};
use overlay_functions::sliding_window::WindowSummary;

use super::inputs::{Inputs, Numbers};
use super::{RunLookup, ValueIndexing, Values, joint_codes, refine};
use crate::aggregation::exact_float_sum::ExactFloatSum;
use crate::aggregation::merge::{split_halves, sum_overflow_error};
use crate::aggregation::{BoundState, StateKind};
use crate::scan::predicate::{EvaluationError, Matches};

/// If there are fewer key codes than this, or than half of the matching rows, totals are indexed directly by code, which
/// avoids assigning a group number to each row.
const DENSE_CODES_MAX: usize = 1 << 11;

/// With fewer codes than this, consecutive rows add to [`LANES`] separate totals. Otherwise, they would often have the
/// same group, and each addition would wait for the previous one.
const LANE_CODES_MAX: usize = 64;
const LANES: usize = 8;

/// Indexing by code visits every row, so it is used only if at least one in this many rows matches.
const DENSE_ROWS_PER_MATCH_MAX: usize = 4;

/// Consecutive rows with equal keys are aggregated as a span if there are this many on average. Adding to one total in
/// memory row after row would wait for each addition.
const SPAN_ROWS_MIN: usize = 16;

/// The number of leading rows from which the length of spans is estimated.
const SAMPLE_ROWS: usize = 512;

/// The groups of a zone.
pub(super) struct Groups {
    members: GroupMembership,
    /// One representative row per group, from which its keys are read.
    pub representative_rows: Vec<u32>,
    /// The number of rows in all groups.
    matching_rows: usize,
    /// The number of rows in each group, once a state has needed it.
    sizes: OnceCell<Vec<i64>>,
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
            let runs = if run_keys.is_empty() { vec![0..zone.len(); 1] } else { zone.run_ranges().collect() };
            let keys = run_keys.iter().map(|key| key.codes().map(|key| (key.codes, key.count)));
            return Groups::by_span(matches, runs, keys);
        }
        for key in run_keys {
            keys.push(key.codes()?);
        }
        let (codes, count) = joint_codes(zone, &keys);
        let sample = &codes[..codes.len().min(SAMPLE_ROWS)];
        if sample.chunk_by(u32::eq).count() * SPAN_ROWS_MIN <= sample.len() {
            let mut end = 0;
            let span = |equal: &[u32]| {
                end += equal.len();
                (end - equal.len()..end, equal[0])
            };
            let (spans, codes): (_, Vec<u32>) = codes.chunk_by(u32::eq).map(span).unzip();
            return Groups::by_span(matches, spans, std::iter::once(Ok((&codes[..], count))));
        }
        if count < DENSE_CODES_MAX.max(matches.rows / 2) && matches.rows >= zone.len() / DENSE_ROWS_PER_MATCH_MAX {
            return Ok(Groups::by_code(codes, count, matches));
        }
        let rows = matching_rows(zone, matches);
        let mut groups = vec![0; rows.len()];
        let count = refine(&mut groups, 1, rows.iter().map(|row| codes[*row as usize]), count);
        let mut representatives = vec![0; count];
        for (row, group) in rows.iter().zip(&groups) {
            representatives[*group as usize] = *row;
        }
        Ok(Groups::new(GroupMembership::Rows { rows, groups }, representatives, matches))
    }

    /// Makes each matching row a group, whatever its keys.
    pub fn of_single_rows(zone: &ZoneRows, matches: &Matches) -> Groups {
        let rows = matching_rows(zone, matches);
        let groups = (0..rows.len() as u32).collect();
        Groups::new(GroupMembership::Rows { rows: rows.clone(), groups }, rows, matches)
    }

    fn new(members: GroupMembership, representative_rows: Vec<u32>, matches: &Matches) -> Groups {
        Groups { members, representative_rows, matching_rows: matches.rows, sizes: OnceCell::new() }
    }

    /// Groups by keys that are constant within each of `ranges`. A key has one code per range, and a bound of its codes.
    fn by_span<'a>(
        matches: &Matches,
        ranges: Vec<Range<usize>>,
        mut keys: impl Iterator<Item = Result<(&'a [u32], usize)>>,
    ) -> Result<Groups> {
        let mask: Option<Vec<u64>> = matches.mask().map(|mask| mask.bit_chunks().iter_padded().collect());
        let span = |rows: Range<usize>| RowSpan {
            group: 0,
            matching_rows: mask.as_ref().map_or(rows.len(), |mask| count_set_bits(mask, &rows)),
            rows,
        };
        let mut runs: Vec<(usize, RowSpan)> = ranges.into_iter().map(span).enumerate().collect();
        runs.retain(|(_, span)| span.matching_rows > 0);
        let mut groups = vec![0; runs.len()];
        let mut count = runs.len().min(1);
        // Once every run is its own group, further keys (a site's name and location after its ID) add nothing.
        while count < runs.len()
            && let Some((codes, code_count)) = keys.next().transpose()?
        {
            count = refine(&mut groups, count, runs.iter().map(|(run, _)| codes[*run]), code_count);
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
        Ok(Groups::new(GroupMembership::Spans { spans, mask: mask.unwrap_or_default() }, representative_rows, matches))
    }

    /// Groups rows by `codes`, which are all below `count`.
    fn by_code(mut codes: Vec<u32>, count: usize, matches: &Matches) -> Groups {
        let excluded_code = count as u32;
        if let Some(mask) = matches.mask() {
            fill_unset(&mut codes, mask, excluded_code);
        }
        const NO_ROW: u32 = u32::MAX;
        let mut rows = vec![NO_ROW; count + 1];
        // The first rows usually have all codes: if the key is the hour, the first few sites cover its values.
        let (head, tail) = codes.split_at(codes.len().min(SAMPLE_ROWS));
        (0..).zip(head).for_each(|(row, code)| rows[*code as usize] = row);
        if rows[..count].contains(&NO_ROW) {
            (head.len() as u32..).zip(tail).for_each(|(row, code)| rows[*code as usize] = row);
        }
        let (groups, representative_rows) = (0..excluded_code).zip(rows).filter(|(_, row)| *row != NO_ROW).unzip();
        Groups::new(GroupMembership::Codes { codes, count: count + 1, groups }, representative_rows, matches)
    }

    /// Returns the state columns of the moments of one or two `arguments`, which have a float for each row of the zone.
    pub fn moments(&self, arguments: &[ArrayRef], matches: &Matches) -> Vec<ArrayRef> {
        let count = self.representative_rows.len();
        let matching = matches.mask().cloned().map(NullBuffer::new);
        let moments = with_pairs(arguments, matching.as_ref(), |y, x, included| match &self.members {
            GroupMembership::Spans { spans, .. } => {
                let mut moments = vec![Moments::default(); count];
                for (group, rows) in included_spans(spans, included) {
                    moments[group] = moments[group].combine(Moments::of_pairs(&y[rows.clone()], &x[rows]));
                }
                moments
            }
            GroupMembership::Rows { rows, groups } => {
                let is_included = |row: &u32| included.is_none_or(|included| included.is_valid(*row as usize));
                let included = rows.iter().zip(groups).filter(|(row, _)| is_included(row));
                Moments::of_groups(y, x, &Vec::from_iter(included.map(|(_, group)| *group)), count)
            }
            GroupMembership::Codes { codes, count, groups } => {
                let moments = Moments::of_groups(y, x, &included_items(codes, included), *count);
                groups.iter().map(|code| moments[*code as usize]).collect()
            }
        });
        Moments::to_states(&moments, arguments.len())
    }

    /// Computes one aggregate state for all groups and appends its columns to `columns`.
    pub fn aggregate(
        &self,
        state: &BoundState,
        argument: Option<&Values>,
        matches: &Matches,
        runs: &RunLookup,
        columns: &mut Vec<ArrayRef>,
    ) -> Result<()> {
        let Some(argument) = argument else {
            columns.push(Arc::new(Int64Array::from(self.sizes())));
            return Ok(());
        };
        // Long spans of floats are summed as they are converted, without storing each addend.
        if let (GroupMembership::Spans { spans, .. }, ValueIndexing::Rows) = (&self.members, &argument.indexing)
            && state.kind == StateKind::Sum
            && argument.values.data_type().is_floating()
            && self.matching_rows >= spans.len() * SPAN_ROWS_MIN
        {
            let mut counts = vec![0; self.representative_rows.len()];
            let mut sums = vec![ExactFloatSum::default(); counts.len()];
            let matching = matches.mask().cloned().map(NullBuffer::new);
            with_pairs(std::slice::from_ref(&argument.values), matching.as_ref(), |floats, _, included| {
                for (group, rows) in included_spans(spans, included) {
                    counts[group] += rows.len() as i64;
                    sums[group].add(ExactFloatSum::of_all(&floats[rows]));
                }
            });
            let (units, remainders) = sums.into_iter().map(|sum| (sum.units, sum.inexact)).unzip();
            push_sums(columns, state, counts, units, Some(remainders));
            return Ok(());
        }
        let inputs = argument.inputs(state)?;
        match &argument.indexing {
            ValueIndexing::Rows => self.aggregate_values(state, inputs, |row| row, columns),
            ValueIndexing::Codes(codes) => {
                let codes = codes.as_slice();
                self.aggregate_values(state, inputs, move |row| usize::from(codes[row]), columns)
            }
            ValueIndexing::Runs => {
                let runs = runs.runs_of_all_rows();
                self.aggregate_values(state, inputs, |row| runs[row] as usize, columns)
            }
        }
    }

    /// Like `aggregate`, with `index_of` mapping each row to its index in `inputs`.
    fn aggregate_values(
        &self,
        state: &BoundState,
        inputs: &Inputs,
        index_of: impl Fn(usize) -> usize + Copy,
        columns: &mut Vec<ArrayRef>,
    ) -> Result<()> {
        let counts = || match &inputs.is_valid {
            None => self.sizes(),
            Some(is_valid) => self.fold(0, |row| i64::from(is_valid[index_of(row)]), i64::add),
        };
        let (counts, sums, remainders): (_, Vec<i128>, _) = match &inputs.numbers {
            Numbers::None => {
                columns.push(Arc::new(Int64Array::from(counts())));
                return Ok(());
            }
            Numbers::Keys { keys, identity } => {
                let extremes = match state.kind {
                    StateKind::Min => self.fold(*identity, by_row(keys, index_of), i64::min),
                    _ => self.fold(*identity, by_row(keys, index_of), i64::max),
                };
                let has_values = extremes.contains(identity).then(|| counts().iter().map(|count| *count > 0).collect());
                columns.push(Arc::new(Int64Array::new(extremes.into(), has_values)));
                return Ok(());
            }
            Numbers::Packed { packed, count_bits, unit } if self.matching_rows < 1 << count_bits => {
                let totals = self.fold(0, by_row(packed, index_of), i64::add);
                let sums = totals.iter().map(|total| i128::from(total >> count_bits) * unit).collect();
                (totals.iter().map(|total| total & ((1 << count_bits) - 1)).collect(), sums, None)
            }
            Numbers::Packed { packed, count_bits, unit } => {
                let sums = self.fold(0, |row| i128::from(packed[index_of(row)] >> count_bits), i128::add);
                (counts(), sums.into_iter().map(|sum| sum * unit).collect(), None)
            }
            Numbers::Wide { units, inexact } => {
                let remainders = inexact.as_ref().map(|inexact| self.fold(0.0, by_row(inexact, index_of), f64::add));
                (counts(), self.fold(0, by_row(units, index_of), i128::add), remainders)
            }
            Numbers::Huge(units) => {
                let sums = self.fold(Some(0), |row| Some(units[index_of(row)]), |a, b| a?.checked_add(b?));
                let overflow = || EvaluationError::of("sum".to_owned(), &sum_overflow_error().into());
                (counts(), sums.into_iter().collect::<Option<_>>().ok_or_else(overflow)?, None)
            }
        };
        push_sums(columns, state, counts, sums, remainders);
        Ok(())
    }

    /// Returns the number of rows in each group.
    fn sizes(&self) -> Vec<i64> {
        let count = || {
            let GroupMembership::Spans { spans, .. } = &self.members else { return self.fold(0, |_| 1, i64::add) };
            let mut sizes = vec![0; self.representative_rows.len()];
            spans.iter().for_each(|span| sizes[span.group as usize] += span.matching_rows as i64);
            sizes
        };
        self.sizes.get_or_init(count).clone()
    }

    /// Combines the `value` of each row of a group, in any order. Combining with `identity` must change nothing.
    fn fold<T: Copy>(&self, identity: T, value: impl Fn(usize) -> T, combine: impl Fn(T, T) -> T) -> Vec<T> {
        let mut totals = vec![identity; self.representative_rows.len()];
        let add = |total: &mut T, row: usize| *total = combine(*total, value(row));
        match &self.members {
            GroupMembership::Spans { spans, mask } => {
                // Matches are unpredictable, and a mispredicted branch costs more than ten additions.
                let if_match =
                    |row: usize| select_unpredictable(mask[row / 64] >> (row % 64) & 1 == 1, value(row), identity);
                for RowSpan { group, rows, matching_rows } in spans {
                    let total = &mut totals[*group as usize];
                    *total = match *matching_rows == rows.len() {
                        true => rows.clone().map(&value).fold(*total, &combine),
                        false => rows.clone().map(if_match).fold(*total, &combine),
                    };
                }
            }
            GroupMembership::Rows { rows, groups } => {
                rows.iter().zip(groups).for_each(|(row, group)| add(&mut totals[*group as usize], *row as usize));
            }
            GroupMembership::Codes { codes, count, groups } if *count < LANE_CODES_MAX => {
                let mut lanes = vec![[identity; LANES]; *count];
                codes.iter().enumerate().for_each(|(row, code)| add(&mut lanes[*code as usize][row % LANES], row));
                return groups.iter().map(|code| lanes[*code as usize].into_iter().fold(identity, &combine)).collect();
            }
            GroupMembership::Codes { codes, count, groups } => {
                totals.resize(*count, identity);
                fold_by_code(&mut totals, codes, value, combine);
                return groups.iter().map(|code| totals[*code as usize]).collect();
            }
        }
        totals
    }
}

/// Returns the function from a row to its number. It owns the slice, which a loop can thus keep in registers.
fn by_row<T: Copy>(numbers: &[T], index_of: impl Fn(usize) -> usize) -> impl Fn(usize) -> T {
    move |row| numbers[index_of(row)]
}

/// Combines the `value` of each row with the total of its code. In a function of its own, the compiler knows that
/// storing a total changes no other argument.
#[inline(never)]
fn fold_by_code<T: Copy>(totals: &mut [T], codes: &[u32], value: impl Fn(usize) -> T, combine: impl Fn(T, T) -> T) {
    for (row, code) in codes.iter().enumerate() {
        let total = &mut totals[*code as usize];
        *total = combine(*total, value(row));
    }
}

fn matching_rows(zone: &ZoneRows, matches: &Matches) -> Vec<u32> {
    let mut rows = Vec::with_capacity(matches.rows);
    matches.for_each_span(zone, |span| rows.extend(span.start as u32..span.end as u32));
    rows
}

/// Returns the group of each span, and the positions of its rows among the `included` ones.
fn included_spans<'a>(
    spans: &'a [RowSpan],
    included: Option<&NullBuffer>,
) -> impl Iterator<Item = (usize, Range<usize>)> + use<'a> {
    let included: Option<Vec<u64>> = included.map(|rows| rows.inner().bit_chunks().iter_padded().collect());
    let mut end = 0;
    spans.iter().map(move |RowSpan { group, rows, .. }| {
        let start = end;
        end += included.as_ref().map_or(rows.len(), |included| count_set_bits(included, rows));
        (*group as usize, start..end)
    })
}

/// Appends the columns of a sum's state.
pub(super) fn push_sums(
    columns: &mut Vec<ArrayRef>,
    state: &BoundState,
    counts: Vec<i64>,
    sums: Vec<i128>,
    remainders: Option<Vec<f64>>,
) {
    let groups = counts.len();
    let (high, low) = sums.into_iter().map(split_halves).unzip();
    columns.extend([counts, high, low].map(|numbers| Arc::new(Int64Array::from(numbers)) as ArrayRef));
    if state.is_float {
        columns.push(Arc::new(Float64Array::from(remainders.unwrap_or_else(|| vec![0.0; groups]))));
    }
}

/// Counts the set bits in the range `bits`.
fn count_set_bits(words: &[u64], bits: &Range<usize>) -> usize {
    let mut position = bits.start;
    let mut count = 0;
    while position < bits.end {
        let bit_count = (64 - position % 64).min(bits.end - position);
        count += (words[position / 64] >> (position % 64) << (64 - bit_count)).count_ones() as usize;
        position += bit_count;
    }
    count
}

/// Replaces the values whose bit is unset. Optimized for the common cases: a few scattered values, or all rows of one
/// parameter.
pub(super) fn fill_unset<T: Copy>(values: &mut [T], bits: &BooleanBuffer, fill_value: T) {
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
