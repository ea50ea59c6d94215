//! The groups of a zone: which row is of which, and what their rows come to.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int64Array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::{Float64Type, Int16Type, Int64Type};
use datafusion::error::Result;

use super::{KeyCodes, Places, RunOfRow, Values, joint_codes};
use crate::columnar::zone_rows::ZoneRows;
use crate::engine::aggregation::exact_float_sum::{ExactFloatSum, tenths};
use crate::engine::aggregation::merge::halves;
use crate::engine::aggregation::{OpenState, StateKind, to_numbers};
use crate::engine::scan::predicate::Matches;

/// Up to so many codes, totals are kept by code, and not by group: then rows are added up as they stand. The tables are
/// made for each total of each zone, and have to stay small beside its rows.
const DENSE_MAX: usize = 1 << 11;

/// Of a zone one row in so many has to match for that: all rows are gone through.
const DENSE_ROWS: usize = 4;

/// Below it are numbers of which those of a zone, with their count beside them, fit into 64 bits. Measurements in tenths
/// are ([`tenths`]).
const SMALL: u64 = 1 << 34;
/// The count takes so many of them; a zone has half as many rows as fit, and one from a file may have more.
const COUNT_BITS: u32 = 14;

/// Of each group the count of its values, their sum, and what is beyond it.
type Sums = (Vec<i64>, Vec<i128>, Vec<f64>);

/// No group yet.
const NONE: u32 = u32::MAX;

/// The groups of a zone.
pub(super) struct Groups {
    members: Members,
    /// Of each group a row.
    pub rows: Vec<u32>,
    /// Of each group how many rows it has.
    sizes: Vec<i64>,
}

/// Which row belongs to which group.
enum Members {
    /// Rows that follow each other, as all of a run do.
    Spans(Vec<RowSpan>),
    /// One by one.
    Rows { rows: Vec<u32>, groups: Vec<u32> },
    /// All rows of the zone, by code. Those that do not match have the last of so many; `groups` are the codes of the
    /// groups.
    Codes { codes: Vec<u32>, count: usize, groups: Vec<u32> },
}

struct RowSpan {
    group: u32,
    rows: Range<u32>,
}

impl Groups {
    pub fn of<'a>(zone: &ZoneRows, matches: &Matches, keys: impl Iterator<Item = &'a Values>) -> Result<Groups> {
        let keys = keys.map(Values::codes).collect::<Result<Vec<_>>>()?;
        // A day has one date: what is the same in all rows tells no groups apart.
        let keys: Vec<KeyCodes<'_>> = keys.into_iter().filter(|key| key.count > 1).collect();
        // What is looked at one by one: all rows together, runs, or rows.
        let units: Option<Vec<Range<usize>>> = match keys.as_slice() {
            [] => Some(std::iter::once(0..zone.len()).collect()),
            keys if keys.iter().all(|key| matches!(key.places, Places::Runs)) => Some(zone.rows_of_runs().collect()),
            _ => None,
        };
        let (codes, codes_count) = joint_codes(zone, &keys, units.as_ref().map(Vec::len));
        if units.is_none() && codes_count < DENSE_MAX && matches.rows >= zone.len() / DENSE_ROWS {
            return Ok(Groups::by_code(codes, codes_count, matches));
        }
        let mut group_of_code = vec![NONE; codes_count];
        let mut first_rows = Vec::new();
        let mut group_of = |code: u32, row: usize| {
            let group = &mut group_of_code[code as usize];
            if *group == NONE {
                *group = first_rows.len() as u32;
                first_rows.push(row as u32);
            }
            *group
        };
        let members = match units {
            Some(units) => Members::Spans(spans(zone, matches, &units, |unit, row| group_of(codes[unit], row))),
            None => {
                let mut rows = Vec::with_capacity(matches.rows);
                matches.each_span(zone, |span| rows.extend(span.start as u32..span.end as u32));
                let groups = rows.iter().map(|row| group_of(codes[*row as usize], *row as usize)).collect();
                Members::Rows { rows, groups }
            }
        };
        let mut groups = Groups { members, rows: first_rows, sizes: Vec::new() };
        groups.sizes = groups.fold(0_i64, |size, _| size + 1);
        Ok(groups)
    }

    /// Of rows with so many codes.
    fn by_code(mut codes: Vec<u32>, count: usize, matches: &Matches) -> Groups {
        let others = count as u32;
        if let Some(kept) = matches.kept() {
            fill_unset(&mut codes, kept, others);
        }
        let mut of_codes = vec![(0_i64, 0_u32); count + 1];
        for (row, code) in codes.iter().enumerate() {
            let (size, last) = &mut of_codes[*code as usize];
            (*size, *last) = (*size + 1, row as u32);
        }
        let groups: Vec<u32> = (0..others).filter(|code| of_codes[*code as usize].0 > 0).collect();
        let (sizes, rows) = groups.iter().map(|code| of_codes[*code as usize]).unzip();
        Groups { members: Members::Codes { codes, count: count + 1, groups }, rows, sizes }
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
            columns.push(Arc::new(Int64Array::from(self.sizes.clone())));
            return Ok(());
        };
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

    /// Of each group how many values it has.
    fn counts(&self, nulls: Option<&NullBuffer>, place: impl Fn(usize) -> usize + Copy) -> Vec<i64> {
        match nulls {
            None => self.sizes.clone(),
            Some(nulls) => {
                let mut is_valid = vec![1_u8; nulls.len()];
                fill_nulls(&mut is_valid, Some(nulls), 0);
                self.fold(0, |count, row| count + i64::from(is_valid[place(row)]))
            }
        }
    }

    /// The number of the values of each group and their sum. Each value is below [`SMALL`], so that both are added up in
    /// one number: the count in its lowest bits.
    fn small_sums(
        &self,
        values: &[i64],
        nulls: Option<&NullBuffer>,
        place: impl Fn(usize) -> usize + Copy,
    ) -> (Vec<i64>, Vec<i64>) {
        let Some(nulls) = nulls else {
            return (self.sizes.clone(), self.fold(0, |sum, row| sum + values[place(row)]));
        };
        if self.sizes.iter().any(|size| *size >= 1 << COUNT_BITS) {
            return (self.counts(Some(nulls), place), self.fold(0, |sum, row| sum + values[place(row)]));
        }
        let mut counted: Vec<i64> = values.iter().map(|value| (value << COUNT_BITS) + 1).collect();
        fill_nulls(&mut counted, Some(nulls), 0);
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
        let tenths: Option<Vec<i64>> = match values.data_type().is_integer() {
            true => Some(numbers(values, 0)?.iter().map(|whole| whole * 10).collect()),
            false => {
                let mut values = values.as_primitive::<Float64Type>().values().to_vec();
                fill_nulls(&mut values, nulls, 0.0);
                let mut are_tenths = true;
                let all = values.into_iter().map(tenths).inspect(|tenths| are_tenths &= tenths.is_some());
                let all: Vec<i64> = all.map(Option::unwrap_or_default).collect();
                are_tenths.then_some(all)
            }
        };
        if let Some(tenths) = tenths {
            let (counts, sums) = self.small_sums(&tenths, nulls, place);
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
        let numbers = numbers(values, 0)?;
        if numbers.iter().all(|number| number.unsigned_abs() < SMALL) {
            let (counts, sums) = self.small_sums(&numbers, nulls, place);
            return Ok((counts, sums.into_iter().map(i128::from).collect(), vec![]));
        }
        let sums = self.fold(0_i128, |sum, row| sum + i128::from(numbers[place(row)]));
        Ok((self.counts(nulls, place), sums, vec![]))
    }

    /// For each group what its rows come to, one after the other.
    fn fold<T: Copy>(&self, start: T, add: impl Fn(T, usize) -> T) -> Vec<T> {
        let mut totals = vec![start; self.rows.len()];
        match &self.members {
            Members::Spans(spans) => {
                for RowSpan { group, rows } in spans {
                    let total = &mut totals[*group as usize];
                    *total = (rows.start as usize..rows.end as usize).fold(*total, &add);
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

/// The rows that match, those of one group that follow each other together. `group_of` knows the group of a unit, given
/// a row of it.
fn spans(
    zone: &ZoneRows,
    matches: &Matches,
    units: &[Range<usize>],
    mut group_of: impl FnMut(usize, usize) -> u32,
) -> Vec<RowSpan> {
    let mut spans: Vec<RowSpan> = Vec::with_capacity(units.len());
    let mut unit = 0;
    matches.each_span(zone, |span| {
        while let Some(of_unit) = units.get(unit).filter(|rows| rows.start < span.end) {
            let rows = of_unit.start.max(span.start)..of_unit.end.min(span.end);
            if !rows.is_empty() {
                let group = group_of(unit, rows.start);
                let rows = rows.start as u32..rows.end as u32;
                match spans.last_mut() {
                    Some(last) if last.group == group && last.rows.end == rows.start => last.rows.end = rows.end,
                    _ => spans.push(RowSpan { group, rows }),
                }
            }
            if of_unit.end > span.end {
                break;
            }
            unit += 1;
        }
    });
    spans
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

/// Replaces the values whose bit is not set. They are few as a rule: of a table of codes, one.
fn fill_unset<T: Copy>(values: &mut [T], bits: &BooleanBuffer, with: T) {
    (!bits).set_indices().for_each(|place| values[place] = with);
}
