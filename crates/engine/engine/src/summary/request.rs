//! Selects the segments of a scan, and finds the places at which it needs them split.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, UInt32Array};
use arrow::compute::{cast, take};
use arrow::datatypes::DataType;
use datafusion::error::Result;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, Column, IsNotNullExpr};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};
use overlay_columnar::float_order::float_from_key;
use overlay_columnar::ordered;
use overlay_core::TableSchema;
use overlay_core::lengths::to_u32;
use overlay_core::stats::Bounds;

use super::layout::{Layout, add_period_starts, changes, period_end, ticks_per_second, time_column};
use super::measures::{Columns, Number, counts, integers};
use super::rows::Rows;
use crate::aggregation::encode_as_integers;
use crate::range_predicate::{RangePredicate, Term};
use crate::segment::{Boundaries, HOUR_S, Measure, SegmentStage, SeriesBoundaries, Statistic, is_series_column};

/// A [`SegmentStage`] and a predicate, prepared for the partitions of a table.
#[derive(Debug, Clone)]
pub struct SegmentRequest {
    pub(super) table: TableSchema,
    pub(super) statistics: BTreeSet<Statistic>,
    pub(super) boundaries: Boundaries,
    /// The conditions on tags and on the time, which all returned segments meet.
    pub(super) terms: RangePredicate,
    /// The tags that are not NULL in any returned segment.
    required_tags: BTreeSet<usize>,
    has_other_conditions: bool,
    /// The instants of all series, including those of the predicate, in the unit of the time column.
    instants: BTreeSet<i64>,
    /// The ascending thresholds of each of [`Boundaries::values`], as keys of its column.
    thresholds: Vec<Vec<i64>>,
}

/// A run of rows or segments, and the boundaries that only its series has.
pub(super) type Run<'a> = (Range<usize>, Option<&'a SeriesBoundaries>);

impl SegmentRequest {
    /// Prepares a stage, and adds the boundaries within which `predicate` has one result.
    ///
    /// # Errors
    /// Fails if the stage does not suit the table.
    pub fn new(
        stage: &SegmentStage,
        predicate: Option<&Arc<dyn PhysicalExpr>>,
        table: &TableSchema,
    ) -> Result<SegmentRequest> {
        stage.schema(table)?;
        let ticks = ticks_per_second(table);
        let mut request = SegmentRequest {
            table: table.clone(),
            statistics: stage.statistics.clone(),
            boundaries: stage.boundaries.clone(),
            terms: RangePredicate::default(),
            required_tags: BTreeSet::new(),
            has_other_conditions: false,
            instants: stage.boundaries.common.instants.iter().map(|second| second.saturating_mul(ticks)).collect(),
            thresholds: Vec::new(),
        };
        for (column, boundaries) in &stage.boundaries.values {
            let number = Number::of(&table.columns[*column].data_type);
            request.thresholds.push(boundaries.thresholds.iter().map(|float| first_key_from(*float, number)).collect());
        }
        if let Some(predicate) = predicate {
            request.add_boundaries_of(predicate);
            split_conjunction(predicate).into_iter().for_each(|condition| request.add_condition(condition));
            if request.has_other_conditions {
                request.statistics.extend(collect_columns(predicate).iter().map(|it| Measure::First.of(it.index())));
            }
        }
        request.boundaries.constants.retain(|column| !is_series_column(table, *column));
        Ok(request)
    }

    /// Returns whether the caller must still apply the predicate, to the first values of the segments.
    pub fn has_other_conditions(&self) -> bool {
        self.has_other_conditions
    }

    /// Adds `instants`, in the unit of the time column. The caller asserts that the predicate's functions of the time
    /// change nowhere else within a segment.
    pub(crate) fn with_time_changes(mut self, instants: &[i64]) -> SegmentRequest {
        self.boundaries.constants.remove(&time_column(&self.table));
        self.instants.extend(instants);
        self
    }

    /// Returns the first and the last time that may be selected, in the unit of the time column.
    pub(crate) fn time_range(&self) -> Bounds<i64> {
        match self.terms.terms.iter().find(|term| term.column() == time_column(&self.table)) {
            Some(Term::Number { low, high, .. }) => Bounds { min: *low, max: *high },
            _ => Bounds { min: i64::MIN, max: i64::MAX },
        }
    }

    /// Returns whether an instant of all series separates some of `times` from the others.
    pub(crate) fn divides(&self, times: Bounds<i64>) -> bool {
        self.instants.range(..=times.max).next_back().is_some_and(|instant| *instant > times.min)
    }

    fn add_boundaries_of(&mut self, condition: &Arc<dyn PhysicalExpr>) {
        if condition.downcast_ref::<BinaryExpr>().is_some_and(|it| matches!(it.op(), Operator::And | Operator::Or)) {
            return condition.children().into_iter().for_each(|operand| self.add_boundaries_of(operand));
        }
        match RangePredicate::from_expr(condition, self.table.arrow()).unwrap_or_default().terms[..] {
            [Term::Number { column, low, high }] if column == time_column(&self.table) => {
                self.instants.extend([low, high.saturating_add(1)]);
            }
            _ => self.boundaries.constants.extend(collect_columns(condition).iter().map(|column| column.index())),
        }
    }

    fn add_condition(&mut self, condition: &Arc<dyn PhysicalExpr>) {
        if let Some(test) = condition.downcast_ref::<IsNotNullExpr>()
            && let Some(tag) = test.arg().downcast_ref::<Column>()
            && is_series_column(&self.table, tag.index())
        {
            self.required_tags.insert(tag.index());
            return;
        }
        let Some(RangePredicate { terms }) = RangePredicate::from_expr(condition, self.table.arrow()) else {
            self.has_other_conditions = true;
            return;
        };
        for term in terms {
            let selects = is_series_column(&self.table, term.column()) || term.column() == time_column(&self.table);
            let has_keys = Measure::Min.of(term.column()).data_type(&self.table).is_some();
            match term {
                Term::Number { column, low, high } if selects && has_keys => {
                    self.terms.insert_number(column, low, high)
                }
                Term::Text { column, any_of } if selects => self.terms.insert_text(column, any_of),
                _ => self.has_other_conditions = true,
            }
        }
    }

    /// Returns a request for all segments with only the boundaries that recur, and without statistics.
    pub(super) fn recurring(&self) -> SegmentRequest {
        let mut request =
            SegmentRequest { terms: RangePredicate::default(), instants: BTreeSet::new(), ..self.clone() };
        request.statistics.clear();
        request.required_tags.clear();
        request.boundaries.by_tag.values_mut().for_each(|series| series.instants.clear());
        request
    }

    /// Returns the tags that [`SegmentRequest::select_series`] needs.
    pub(super) fn tags(&self) -> BTreeSet<usize> {
        let columns = self.terms.terms.iter().map(Term::column).chain(self.boundaries.tag);
        columns
            .filter(|column| is_series_column(&self.table, *column))
            .chain(self.required_tags.iter().copied())
            .collect()
    }

    /// Returns those of `runs` whose tags match. `tag` returns the values of a column.
    pub(super) fn select_series<'a>(
        &self,
        mut runs: Vec<Range<usize>>,
        tag: &dyn Fn(usize) -> &'a ArrayRef,
    ) -> Result<Vec<Run<'_>>> {
        for nulls in self.required_tags.iter().filter_map(|column| tag(*column).logical_nulls()) {
            runs.retain(|run| nulls.is_valid(run.start));
        }
        for term in self.terms.terms.iter().filter(|term| is_series_column(&self.table, term.column())) {
            let values = first_values(tag(term.column()), &runs)?;
            let matches: Vec<bool> = match term {
                Term::Number { low, high, .. } => {
                    let keys = encode_as_integers(&values)?;
                    keys.iter().map(|key| key.is_some_and(|key| (*low..=*high).contains(&key))).collect()
                }
                Term::Text { any_of, .. } => {
                    let texts = cast(&values, &DataType::Utf8)?;
                    texts.as_string::<i32>().iter().map(|text| is_listed(text, any_of)).collect()
                }
            };
            runs = runs.into_iter().zip(matches).filter_map(|(run, matches)| matches.then_some(run)).collect();
        }
        let Some(column) = self.boundaries.tag else { return Ok(runs.into_iter().map(|run| (run, None)).collect()) };
        let names = cast(&first_values(tag(column), &runs)?, &DataType::Utf8)?;
        let own = names.as_string::<i32>().iter().map(|name| self.boundaries.by_tag.get(name?));
        Ok(runs.into_iter().zip(own).collect())
    }

    /// Narrows `runs` to the items that overlap the range of time, given the `first` and `last` time of each.
    pub(super) fn select_times(&self, runs: &mut Vec<Run<'_>>, first: &[i64], last: &[i64]) {
        let Bounds { min, max } = self.time_range();
        runs.retain_mut(|(run, _)| {
            run.start += last[run.clone()].partition_point(|time| *time < min);
            run.end = run.start + first[run.clone()].partition_point(|time| *time <= max);
            run.start < run.end
        });
    }

    /// Returns the statistics that [`SegmentRequest::crossing`] needs.
    pub(super) fn deciding_statistics(&self) -> BTreeSet<Statistic> {
        let time = time_column(&self.table);
        let mut statistics = BTreeSet::from([Measure::First.of(time), Measure::Max.of(time)]);
        statistics.extend(self.boundaries.constants.iter().map(|column| Measure::Varies.of(*column)));
        statistics.extend(self.boundaries.single_rows.map(|column| Measure::Count.of(column)));
        for column in self.boundaries.values.keys() {
            statistics.extend([Measure::Count, Measure::Min, Measure::Max].map(|measure| measure.of(*column)));
        }
        statistics
    }

    /// Returns the segments of `runs` that cross a boundary, in ascending order, and how many do so other than at an instant.
    pub(super) fn crossing(&self, runs: &[Run<'_>], layout: &Layout, columns: &Columns) -> Result<(Vec<usize>, usize)> {
        let time = time_column(&self.table);
        let ticks = ticks_per_second(&self.table);
        let first = encode_as_integers(&columns[&Measure::First.of(time)])?;
        let first = first.values();
        let last = integers(columns, Measure::Max.of(time));
        let mut crossing = Vec::new();
        let mut at_instants = Vec::new();
        for (run, own) in runs {
            for instant in self.instants_within(*own, first[run.start], last[run.end - 1]) {
                let segment = run.start + last[run.clone()].partition_point(|time| *time < instant);
                if segment < run.end && first[segment] < instant {
                    at_instants.push(segment);
                }
            }
            for phase in self.phases(*own) {
                crossing.extend(run.clone().filter(|at| period_end(first[*at], phase, HOUR_S * ticks) <= last[*at]));
            }
            self.add_crossing_values(&(run.clone(), *own), layout, columns, &mut crossing);
        }
        let recurring = crossing.len();
        crossing.extend(at_instants);
        crossing.sort_unstable();
        crossing.dedup();
        Ok((crossing, recurring))
    }

    fn add_crossing_values(&self, (run, own): &Run<'_>, layout: &Layout, columns: &Columns, crossing: &mut Vec<usize>) {
        for column in &self.boundaries.constants {
            let varies = columns[&Measure::Varies.of(*column)].as_boolean().values().slice(run.start, run.len());
            crossing.extend(varies.set_indices().map(|index| run.start + index));
        }
        if let Some(column) = self.boundaries.single_rows {
            let counts = counts(columns, column);
            crossing.extend(run.clone().filter(|at| counts[*at] > 0 && layout.rows(*at).len() > 1));
        }
        for ((column, boundaries), thresholds) in self.boundaries.values.iter().zip(&self.thresholds) {
            let counts = counts(columns, *column);
            let [min, max] = [Measure::Min, Measure::Max].map(|measure| integers(columns, measure.of(*column)));
            let mut class = Class::new(thresholds, self.has_constant_values(*own));
            // Most runs are within one class.
            class.enter(min[run.start]);
            let (low, _) = ordered::bounds(&min[run.clone()]).unwrap_or_default();
            let (_, high) = ordered::bounds(&max[run.clone()]).unwrap_or_default();
            if class.low <= low && high <= class.high && !boundaries.separates_nulls {
                continue;
            }
            for at in run.clone().filter(|at| counts[*at] > 0) {
                class.enter(min[at]);
                if max[at] > class.high || (boundaries.separates_nulls && counts[at] as usize != layout.rows(at).len())
                {
                    crossing.push(at);
                }
            }
        }
    }

    /// Appends the rows at which the boundaries of `runs` start a segment. It may add rows outside of them.
    pub(super) fn add_starts(&self, rows: &Rows, runs: &[Run<'_>], starts: &mut Vec<usize>) -> Result<()> {
        let times = encode_as_integers(&rows.columns[&time_column(&self.table)])?;
        let times = times.values();
        for (run, own) in runs {
            for instant in self.instants_within(*own, times[run.start], times[run.end - 1]) {
                starts.push(run.start + times[run.clone()].partition_point(|time| *time < instant));
            }
            for phase in self.phases(*own) {
                add_period_starts(times, run, phase, HOUR_S * ticks_per_second(&self.table), starts);
            }
        }
        for column in &self.boundaries.constants {
            starts.extend(changes(&rows.columns[column])?.set_indices().map(|row| row + 1));
        }
        if let Some(column) = self.boundaries.single_rows {
            let values = &rows.columns[&column];
            starts.extend((0..rows.len()).filter(|row| values.is_valid(*row)).flat_map(|row| [row, row + 1]));
        }
        for ((column, boundaries), thresholds) in self.boundaries.values.iter().zip(&self.thresholds) {
            let keys = encode_as_integers(&rows.columns[column])?;
            for (run, own) in runs {
                let mut class = Class::new(thresholds, self.has_constant_values(*own));
                // Most runs have all their values, or none, and those are within one class.
                let null_count = keys.nulls().map_or(0, |nulls| nulls.slice(run.start, run.len()).null_count());
                if null_count == run.len() || (null_count == 0 && class.is_shared(&keys.values()[run.clone()])) {
                    continue;
                }
                let entering = run.clone().filter(|row| keys.is_valid(*row) && class.enter(keys.value(*row)));
                starts.extend(entering.skip(1));
                if boundaries.separates_nulls {
                    starts.extend(run.clone().skip(1).filter(|row| keys.is_valid(*row) != keys.is_valid(row - 1)));
                }
            }
        }
        Ok(())
    }

    /// Returns the instants of a series from `first` to `last`, and possibly some in the second before.
    fn instants_within(&self, own: Option<&SeriesBoundaries>, first: i64, last: i64) -> Vec<i64> {
        let last = last.max(first);
        let mut instants = Vec::from_iter(self.instants.range(first..=last).copied());
        if let Some(own) = own {
            let ticks = ticks_per_second(&self.table);
            let seconds = own.instants.range(first.div_euclid(ticks)..=last.div_euclid(ticks));
            instants.extend(seconds.map(|second| second.saturating_mul(ticks)));
        }
        instants
    }

    /// Returns the phases of a series in the unit of the time column.
    fn phases(&self, own: Option<&SeriesBoundaries>) -> Vec<i64> {
        let all = own.into_iter().chain([&self.boundaries.common]).flat_map(|series| &series.phases);
        all.map(|second| i64::from(*second) * ticks_per_second(&self.table)).collect()
    }

    fn has_constant_values(&self, own: Option<&SeriesBoundaries>) -> bool {
        self.boundaries.common.has_constant_values || own.is_some_and(|own| own.has_constant_values)
    }
}

/// The keys between two adjacent thresholds. Successive values are nearly always in the same class.
struct Class<'a> {
    thresholds: &'a [i64],
    /// Whether every key is a class by itself.
    is_single: bool,
    low: i64,
    high: i64,
}

impl<'a> Class<'a> {
    fn new(thresholds: &'a [i64], is_single: bool) -> Class<'a> {
        Class { thresholds, is_single, low: i64::MAX, high: i64::MIN }
    }

    /// Returns whether all `keys` are in one class, which need not be the present one.
    fn is_shared(&self, keys: &[i64]) -> bool {
        let (low, high) = ordered::bounds(keys).unwrap_or_default();
        let mut class = Class::new(self.thresholds, self.is_single);
        class.enter(low);
        high <= class.high
    }

    /// Becomes the class of `key`, and returns whether that is a change.
    #[inline]
    fn enter(&mut self, key: i64) -> bool {
        if (self.low..=self.high).contains(&key) {
            return false;
        }
        self.low = key;
        self.high = key;
        if !self.is_single {
            let (below, above) = self.thresholds.split_at(self.thresholds.partition_point(|it| *it <= key));
            self.low = below.last().copied().unwrap_or(i64::MIN);
            self.high = above.first().map_or(i64::MAX, |next| next - 1);
        }
        true
    }
}

/// Returns the smallest key of a column whose value is at least the float with the key `threshold`.
fn first_key_from(threshold: i64, number: Number) -> i64 {
    if matches!(number, Number::Float) {
        return threshold;
    }
    let mut low = i64::MIN;
    let mut high = i64::MAX;
    while low < high {
        let middle = low.saturating_add_unsigned(high.abs_diff(low) / 2);
        if number.value(middle) >= float_from_key(threshold) { high = middle } else { low = middle + 1 }
    }
    low
}

fn first_values(values: &ArrayRef, runs: &[Range<usize>]) -> Result<ArrayRef> {
    Ok(take(values, &UInt32Array::from_iter_values(runs.iter().map(|run| to_u32(run.start))), None)?)
}

fn is_listed(text: Option<&str>, sorted: &[String]) -> bool {
    text.is_some_and(|text| sorted.binary_search_by_key(&text, String::as_str).is_ok())
}
