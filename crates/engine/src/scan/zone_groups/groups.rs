//! The groups of a zone: which row is of which, and what their rows come to.

use std::hint::select_unpredictable;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int64Array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::{Float64Type, Int16Type, Int64Type};
use datafusion::error::Result;
use overlay_columnar::zone_rows::ZoneRows;

use super::{Places, RunOfRow, Values, joint_codes, refine};
use crate::aggregation::exact_float_sum::{ExactFloatSum, all_tenths};
use crate::aggregation::merge::halves;
use crate::aggregation::{OpenState, StateKind, to_numbers};
use crate::scan::predicate::Matches;

/// Up to so many codes, totals are kept by code, and not by group: then rows are added up as they stand. The tables are
/// made for each total of each zone, and have to stay small beside its rows.
const DENSE_MAX: usize = 1 << 11;

/// Of a zone one row in so many has to match for that: all rows are gone through.
const DENSE_ROWS: usize = 4;

/// Below it are numbers of which those of a zone, with their count beside them, fit into 64 bits. Measurements in tenths
/// are ([`all_tenths`]).
const SMALL: u64 = 1 << 34;
/// The count takes so many of them; a zone has half as many rows as fit, and one from a file may have more.
const COUNT_BITS: u32 = 14;

/// Of each group the count of its values, their sum, and what is beyond it.
type Sums = (Vec<i64>, Vec<i128>, Vec<f64>);

/// The groups of a zone.
pub(super) struct Groups {
    members: Members,
    /// Of each group a row that has its keys.
    pub rows: Vec<u32>,
    /// The rows of all groups together.
    matching: usize,
}

/// Which row belongs to which group.
enum Members {
    /// Rows that follow each other, as all of a run do; `kept` has a bit for each row that matches, unless all do.
    Spans { spans: Vec<RowSpan>, kept: Vec<u64> },
    /// One by one.
    Rows { rows: Vec<u32>, groups: Vec<u32> },
    /// All rows of the zone, by code. Those that do not match have the last of so many; `groups` are the codes of the
    /// groups.
    Codes { codes: Vec<u32>, count: usize, groups: Vec<u32> },
}

struct RowSpan {
    group: u32,
    rows: Range<usize>,
    /// How many of them match.
    matching: usize,
}

impl Groups {
    pub fn of<'a>(zone: &ZoneRows, matches: &Matches, keys: impl Iterator<Item = &'a Values>) -> Result<Groups> {
        let (of_runs, of_rows): (Vec<_>, Vec<_>) = keys.partition(|key| matches!(key.places, Places::Runs));
        let mut keys = of_rows.into_iter().map(Values::codes).collect::<Result<Vec<_>>>()?;
        // A day has one date: what is the same in all rows tells no groups apart.
        keys.retain(|key| key.count > 1);
        if keys.is_empty() {
            return Groups::by_run(zone, matches, &of_runs);
        }
        for key in of_runs {
            keys.push(key.codes()?);
        }
        let (codes, count) = joint_codes(zone, &keys);
        if count < DENSE_MAX && matches.rows >= zone.len() / DENSE_ROWS {
            return Ok(Groups::by_code(codes, count, matches));
        }
        let mut rows = Vec::with_capacity(matches.rows);
        matches.each_span(zone, |span| rows.extend(span.start as u32..span.end as u32));
        let mut groups = vec![0; rows.len()];
        let count = refine(&mut groups, 1, rows.iter().map(|row| codes[*row as usize]), count);
        let mut some_rows = vec![0; count];
        for (row, group) in rows.iter().zip(&groups) {
            some_rows[*group as usize] = *row;
        }
        Ok(Groups { members: Members::Rows { rows, groups }, rows: some_rows, matching: matches.rows })
    }

    /// By keys that are the same over a run, or by none.
    fn by_run(zone: &ZoneRows, matches: &Matches, keys: &[&Values]) -> Result<Groups> {
        let kept: Option<Vec<u64>> = matches.kept().map(|kept| kept.bit_chunks().iter_padded().collect());
        let span = |rows: Range<usize>| RowSpan {
            group: 0,
            matching: kept.as_ref().map_or(rows.len(), |kept| count_set(kept, &rows)),
            rows,
        };
        let mut runs: Vec<(usize, RowSpan)> = match keys {
            [] => vec![(0, span(0..zone.len()))],
            _ => zone.rows_of_runs().map(span).enumerate().collect(),
        };
        runs.retain(|(_, span)| span.matching > 0);
        let (mut groups, mut count) = (vec![0; runs.len()], runs.len().min(1));
        for key in keys {
            // Beside the id of a site, its name and place tell no more groups apart.
            if count < runs.len() {
                let key = key.codes()?;
                count = refine(&mut groups, count, runs.iter().map(|(run, _)| key.codes[*run]), key.count);
            }
        }
        let mut rows = Vec::with_capacity(count);
        let mut spans: Vec<RowSpan> = Vec::with_capacity(runs.len());
        for ((_, span), group) in runs.into_iter().zip(groups) {
            if group as usize == rows.len() {
                rows.push(span.rows.start as u32);
            }
            match spans.last_mut() {
                Some(last) if last.group == group && last.rows.end == span.rows.start => {
                    last.rows.end = span.rows.end;
                    last.matching += span.matching;
                }
                _ => spans.push(RowSpan { group, ..span }),
            }
        }
        Ok(Groups { members: Members::Spans { spans, kept: kept.unwrap_or_default() }, rows, matching: matches.rows })
    }

    /// Of rows with so many codes.
    fn by_code(mut codes: Vec<u32>, count: usize, matches: &Matches) -> Groups {
        let others = count as u32;
        if let Some(kept) = matches.kept() {
            fill_unset(&mut codes, kept, others);
        }
        let (mut first_rows, mut unseen) = (vec![None; count], count);
        for (row, code) in codes.iter().enumerate() {
            if let Some(first @ None) = first_rows.get_mut(*code as usize) {
                *first = Some(row as u32);
                unseen -= 1;
                // The first sites have all hours of the day.
                if unseen == 0 {
                    break;
                }
            }
        }
        let (groups, rows) = (0..others).zip(first_rows).filter_map(|(code, row)| Some((code, row?))).unzip();
        Groups { members: Members::Codes { codes, count: count + 1, groups }, rows, matching: matches.rows }
    }

    /// Adds the columns of one state.
    pub fn add_up(
        &self,
        state: &OpenState,
        argument: Option<&Values>,
        runs: &RunOfRow,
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
        match &argument.places {
            Places::Rows => self.add_values(state, &argument.values, |row| row, columns),
            Places::Codes(codes) => self.add_values(state, &argument.values, |row| usize::from(codes[row]), columns),
            Places::Runs => {
                let runs = runs.of_each_row();
                self.add_values(state, &argument.values, |row| runs[row] as usize, columns)
            }
        }
    }

    /// The same, where `place` says for each row where its value stands.
    fn add_values(
        &self,
        state: &OpenState,
        values: &ArrayRef,
        place: impl Fn(usize) -> usize + Copy,
        columns: &mut Vec<ArrayRef>,
    ) -> Result<()> {
        let nulls = values.nulls().filter(|nulls| nulls.null_count() > 0);
        let whole = |numbers: Vec<i64>| Arc::new(Int64Array::from(numbers)) as ArrayRef;
        match state.kind {
            StateKind::Count => columns.push(whole(self.counts(nulls, place))),
            StateKind::Sum => {
                let (counts, sums, beyond) = match state.is_float {
                    true => self.float_sums(values, nulls, place)?,
                    false => self.whole_sums(values, nulls, place)?,
                };
                let (high, low) = sums.into_iter().map(halves).unzip();
                columns.extend([whole(counts), whole(high), whole(low)]);
                if state.is_float {
                    let beyond = if beyond.is_empty() { vec![0.0; self.rows.len()] } else { beyond };
                    columns.push(Arc::new(Float64Array::from(beyond)));
                }
            }
            StateKind::Min | StateKind::Max => {
                let is_min = state.kind == StateKind::Min;
                let worst = if is_min { i64::MAX } else { i64::MIN };
                let numbers = numbers(values, worst)?;
                let found = match is_min {
                    true => self.fold(worst, |best, row| numbers[place(row)].min(best)),
                    false => self.fold(worst, |best, row| numbers[place(row)].max(best)),
                };
                if !found.contains(&worst) {
                    // Every group has a value.
                    columns.push(whole(found));
                    return Ok(());
                }
                let counts = self.counts(nulls, place);
                let found = found.into_iter().zip(counts).map(|(found, count)| (count > 0).then_some(found));
                columns.push(Arc::new(found.collect::<Int64Array>()));
            }
        }
        Ok(())
    }

    /// Of each group how many rows it has.
    fn sizes(&self) -> Vec<i64> {
        let Members::Spans { spans, .. } = &self.members else { return self.fold(0, |size, _| size + 1) };
        let mut sizes = vec![0; self.rows.len()];
        spans.iter().for_each(|span| sizes[span.group as usize] += span.matching as i64);
        sizes
    }

    /// Of each group how many values it has.
    fn counts(&self, nulls: Option<&NullBuffer>, place: impl Fn(usize) -> usize + Copy) -> Vec<i64> {
        match nulls {
            None => self.sizes(),
            Some(nulls) => {
                let mut is_valid = vec![1_u8; nulls.len()];
                fill_nulls(&mut is_valid, Some(nulls), 0);
                self.fold(0, |count, row| count + i64::from(is_valid[place(row)]))
            }
        }
    }

    /// The same, many rows at a time, where all rows match and stand in spans.
    fn counts_of_whole_spans(&self, argument: &Values) -> Option<Vec<i64>> {
        let Members::Spans { spans, kept } = &self.members else { return None };
        let nulls = argument.values.nulls().filter(|_| kept.is_empty())?;
        let none = nulls.len().checked_sub(1).filter(|last| nulls.null_count() == 1 && nulls.is_null(*last));
        let mut counts = vec![0; self.rows.len()];
        for RowSpan { group, rows, .. } in spans {
            counts[*group as usize] += match (&argument.places, none) {
                (Places::Rows, _) => {
                    nulls.buffer().count_set_bits_offset(nulls.offset() + rows.start, rows.len()) as i64
                }
                (Places::Codes(codes), Some(none)) => {
                    i64::from(codes[rows.clone()].iter().map(|code| u32::from(*code != none as u16)).sum::<u32>())
                }
                _ => return None,
            };
        }
        Some(counts)
    }

    /// The number of the values of each group and their sum. Each value is below [`SMALL`], so that both are added up in
    /// one number: the count in its lowest bits.
    fn small_sums(
        &self,
        values: impl Iterator<Item = i64>,
        nulls: Option<&NullBuffer>,
        place: impl Fn(usize) -> usize + Copy,
    ) -> (Vec<i64>, Vec<i64>) {
        if self.matching >= 1 << COUNT_BITS {
            let mut values: Vec<i64> = values.collect();
            fill_nulls(&mut values, nulls, 0);
            return (self.counts(nulls, place), self.fold(0, |sum, row| sum + values[place(row)]));
        }
        let mut counted: Vec<i64> = values.map(|value| (value << COUNT_BITS) + 1).collect();
        fill_nulls(&mut counted, nulls, 0);
        let both = self.fold(0, |sum, row| sum + counted[place(row)]);
        both.into_iter().map(|both| (both & ((1 << COUNT_BITS) - 1), both >> COUNT_BITS)).unzip()
    }

    /// Counts, sums in units of [`ExactFloatSum`], and what is beyond such units, if anything is.
    fn float_sums(
        &self,
        values: &ArrayRef,
        nulls: Option<&NullBuffer>,
        place: impl Fn(usize) -> usize + Copy,
    ) -> Result<Sums> {
        if values.data_type().is_integer() {
            let (counts, sums, beyond) = self.whole_sums(values, nulls, place)?;
            let one = ExactFloatSum::of_tenths(10).units;
            return Ok((counts, sums.into_iter().map(|sum| sum * one).collect(), beyond));
        }
        let mut present = values.as_primitive::<Float64Type>().values().to_vec();
        fill_nulls(&mut present, nulls, 0.0);
        if let Some(tenths) = all_tenths(&present) {
            let (counts, sums) = self.small_sums(tenths, nulls, place);
            return Ok((
                counts,
                sums.into_iter().map(|tenths| ExactFloatSum::of_tenths(tenths).units).collect(),
                vec![],
            ));
        }
        let values = values.as_primitive::<Float64Type>().iter();
        let values: Vec<ExactFloatSum> =
            values.map(|value| value.map_or(ExactFloatSum::default(), ExactFloatSum::of)).collect();
        let sums = self.fold(ExactFloatSum::default(), |mut sum, row| {
            sum.add(values[place(row)]);
            sum
        });
        let (units, beyond) = sums.into_iter().map(|sum| (sum.units, sum.beyond)).unzip();
        Ok((self.counts(nulls, place), units, beyond))
    }

    /// The same of whole numbers, of which nothing is beyond.
    fn whole_sums(
        &self,
        values: &ArrayRef,
        nulls: Option<&NullBuffer>,
        place: impl Fn(usize) -> usize + Copy,
    ) -> Result<Sums> {
        let widened = |(counts, sums): (_, Vec<i64>)| (counts, sums.into_iter().map(i128::from).collect(), vec![]);
        if let Some(small) = values.as_primitive_opt::<Int16Type>() {
            return Ok(widened(self.small_sums(small.values().iter().map(|value| i64::from(*value)), nulls, place)));
        }
        let numbers = numbers(values, 0)?;
        if numbers.iter().fold(0, |bits, number| bits | number.unsigned_abs()) < SMALL {
            return Ok(widened(self.small_sums(numbers.into_iter(), nulls, place)));
        }
        let sums = self.fold(0_i128, |sum, row| sum + i128::from(numbers[place(row)]));
        Ok((self.counts(nulls, place), sums, vec![]))
    }

    /// For each group what its rows come to, one after the other.
    fn fold<T: Copy>(&self, start: T, add: impl Fn(T, usize) -> T) -> Vec<T> {
        let mut totals = vec![start; self.rows.len()];
        match &self.members {
            Members::Spans { spans, kept } => {
                // Which rows match is chance, and a branch that is guessed wrong takes longer than ten additions.
                let add_kept = |total, row: usize| {
                    select_unpredictable(kept[row / 64] >> (row % 64) & 1 == 1, add(total, row), total)
                };
                for RowSpan { group, rows, matching } in spans {
                    let total = &mut totals[*group as usize];
                    *total = match *matching == rows.len() {
                        true => rows.clone().fold(*total, &add),
                        false => rows.clone().fold(*total, add_kept),
                    };
                }
            }
            Members::Rows { rows, groups } => {
                for (row, group) in rows.iter().zip(groups) {
                    let total = &mut totals[*group as usize];
                    *total = add(*total, *row as usize);
                }
            }
            Members::Codes { codes, count, groups } => {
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

/// How many of these bits are set.
fn count_set(words: &[u64], bits: &Range<usize>) -> usize {
    let (mut at, mut count) = (bits.start, 0);
    while at < bits.end {
        let taken = (64 - at % 64).min(bits.end - at);
        count += (words[at / 64] >> (at % 64) << (64 - taken)).count_ones() as usize;
        at += taken;
    }
    count
}

/// The values as [`to_numbers`] has them, those that are missing as this one.
fn numbers(values: &ArrayRef, missing: i64) -> Result<Vec<i64>> {
    let mut numbers: Vec<i64> = match values.as_primitive_opt::<Int16Type>() {
        Some(small) => small.values().iter().map(|value| i64::from(*value)).collect(),
        None => to_numbers(values)?.as_primitive::<Int64Type>().values().to_vec(),
    };
    fill_nulls(&mut numbers, values.nulls(), missing);
    Ok(numbers)
}

fn fill_nulls<T: Copy>(values: &mut [T], nulls: Option<&NullBuffer>, with: T) {
    if let Some(nulls) = nulls {
        fill_unset(values, nulls.inner(), with);
    }
}

/// Replaces the values whose bit is not set. They are few as a rule, or all of a parameter.
fn fill_unset<T: Copy>(values: &mut [T], bits: &BooleanBuffer, with: T) {
    for (values, word) in values.chunks_mut(64).zip(bits.bit_chunks().iter_padded()) {
        if word == 0 {
            values.fill(with);
            continue;
        }
        let mut unset = !word;
        while let Some(value) = values.get_mut(unset.trailing_zeros() as usize) {
            *value = with;
            unset &= unset - 1;
        }
    }
}
