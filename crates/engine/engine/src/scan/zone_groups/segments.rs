//! Decides whether summaries can answer an aggregate, and groups their segments.
//!
//! Each key and condition must be constant within nearly all segments. It may therefore read tags and the properties of
//! a site, or round the time to an hour or more. A condition may also be any range of time.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::{take, take_arrays};
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::error::Result;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, IsNotNullExpr};
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};
use overlay_core::TableSchema;
use overlay_core::lengths::to_u32;
use overlay_core::stats::PartitionStats;

use super::ZoneGroups;
use super::periods::{Periods, TimeFunctions};
use super::segment_states::{SegmentState, Spans};
use crate::aggregation::merge::GroupMerger;
use crate::aggregation::{encode_as_integers, is_cheap_row_expression};
use crate::range_predicate::{RangePredicate, key_bounds};
use crate::scan::predicate::{EvaluationError, project_expr};
use crate::scan::summary_scan::PartitionPlan;
use crate::segment::{Boundaries, HOUR_S, Measure, Resolution, SegmentStage, describes_site, is_series_column};
use crate::summary::{ROWS_MIN, SegmentRequest, Segments, changes, may_have_frequent_rows, ticks_per_second};

type Expr = Arc<dyn PhysicalExpr>;

/// The shortest range of time that is read from summaries. The rows of its first and last hour are read in any case.
const RANGE_MIN_S: i64 = 6 * HOUR_S;

/// The shortest partition of hourly data whose series are summarized. The summary then takes about a byte per row.
const HOURLY_SPAN_MIN_S: i64 = 96 * HOUR_S;

/// A partial aggregate and its predicate, ready to be applied to segments.
pub(crate) struct SegmentAggregate {
    table: TableSchema,
    time: usize,
    /// The schema of the states.
    schema: SchemaRef,
    keys: Vec<Key>,
    /// The columns that the keys read, other than the time.
    key_columns: BTreeSet<usize>,
    states: Vec<SegmentState>,
    time_functions: TimeFunctions,
    of_hours: Arc<SegmentRequest>,
    of_zones: Arc<SegmentRequest>,
    /// Whether the whole table is grouped by its series. Nothing else repays summarizing hourly data, which has no files.
    lists_series: bool,
}

enum Key {
    /// The index of one of the [`TimeFunctions`].
    Time(usize),
    /// An expression over only these columns of the table.
    Other { expr: Expr, columns: Vec<usize>, schema: SchemaRef },
}

/// Returns `false` if no aggregate gains from summarizing a partition.
pub(in crate::scan) fn may_have_long_segments(stats: &PartitionStats, table: &TableSchema) -> bool {
    if stats.rows < ROWS_MIN || table.is_time_a_date() {
        return false;
    }
    may_have_frequent_rows(stats, table)
        || stats.time_bounds(table).is_some_and(|times| times.max.saturating_sub(times.min) >= HOURLY_SPAN_MIN_S)
}

impl SegmentAggregate {
    /// Returns `None` if the aggregate or the predicate needs the rows.
    pub fn new(groups: &ZoneGroups, predicate: Option<&Expr>) -> Option<SegmentAggregate> {
        let table = &groups.table;
        let time = table.time_column()?;
        let states: Vec<_> =
            groups.states.iter().map(|it| SegmentState::new(&it.bound, table)).collect::<Option<_>>()?;
        let mut time_functions = TimeFunctions::default();
        let mut key_columns: BTreeSet<usize> = BTreeSet::new();
        let mut keys = Vec::new();
        for key in &groups.keys {
            if key.columns == [time] {
                keys.push(Key::Time(time_functions.add(&key.expr)?));
                continue;
            }
            key_columns.extend(&key.columns);
            let schema = Arc::clone(&key.schema);
            keys.push(Key::Other { expr: Arc::clone(&key.expr), columns: key.columns.clone(), schema });
        }
        // A Boolean field usually marks the few rows that are invalid.
        if !key_columns.iter().all(|it| is_steady(table, *it) || table.columns[*it].data_type == DataType::Boolean) {
            return None;
        }
        if let Some(predicate) = predicate {
            check_condition(predicate, table, &mut time_functions)?;
        }
        let mut stage = SegmentStage {
            resolution: Resolution::Hour,
            statistics: key_columns.iter().chain([&time]).map(|column| Measure::First.of(*column)).collect(),
            boundaries: Boundaries { constants: key_columns.clone(), ..Boundaries::default() },
        };
        states.iter().for_each(|state| state.add_to(&mut stage));
        let of_hours = Arc::new(SegmentRequest::new(&stage, predicate, table).ok()?.with_time_changes(&[]));
        let range = of_hours.time_range();
        if range.max.saturating_sub(range.min) < RANGE_MIN_S * ticks_per_second(table) {
            return None;
        }
        stage.resolution = Resolution::Zone;
        stage.boundaries.are_recurring = true;
        let reads_all = predicate.into_iter().flat_map(split_conjunction).all(|it| it.is::<IsNotNullExpr>());
        Some(SegmentAggregate {
            table: table.clone(),
            time,
            schema: Arc::clone(&groups.schema),
            lists_series: reads_all && time_functions.is_empty() && !keys.is_empty(),
            keys,
            key_columns,
            states,
            time_functions,
            of_hours,
            of_zones: Arc::new(SegmentRequest::new(&stage, predicate, table).ok()?.with_time_changes(&[])),
        })
    }

    /// Returns whether a scan looks for the summary of a partition.
    pub fn applies_to(&self, stats: &PartitionStats) -> bool {
        self.plan(stats).is_some()
    }

    /// Chooses the coarsest summary of a partition that suffices, if any.
    pub(in crate::scan) fn plan(&self, stats: &PartitionStats) -> Option<PartitionPlan> {
        let is_suitable = may_have_long_segments(stats, &self.table)
            && (self.lists_series || may_have_frequent_rows(stats, &self.table))
            && self.states.iter().all(|state| state.is_exact_in(stats));
        if !is_suitable {
            return None;
        }
        let times = key_bounds(stats.column(self.time)?)?;
        let range = self.of_hours.time_range();
        let periods = self.time_functions.periods(times.min.max(range.min), times.max.min(range.max), &self.table)?;
        if periods.starts.is_empty() && !self.of_zones.divides(times) {
            return Some(PartitionPlan { resolution: Resolution::Zone, request: Arc::clone(&self.of_zones), periods });
        }
        let hour = HOUR_S * ticks_per_second(&self.table);
        let within_hours = Vec::from_iter(periods.starts.iter().copied().filter(|start| start % hour != 0));
        let mut request = Arc::clone(&self.of_hours);
        if !within_hours.is_empty() {
            request = Arc::new(SegmentRequest::clone(&request).with_time_changes(&within_hours));
        }
        Some(PartitionPlan { resolution: Resolution::Hour, request, periods })
    }

    /// Returns the states of one or more segments, and a row of the partition for each group. With `zone_rows`, the groups
    /// are in the order of their rows, and none spans zones of that size.
    pub(in crate::scan) fn states(
        &self,
        segments: &Segments,
        periods: &Periods,
        zone_rows: Option<usize>,
    ) -> Result<(RecordBatch, Vec<u32>)> {
        let (ranges, span_periods) = self.spans(segments, periods, zone_rows)?;
        let starts = UInt32Array::from_iter_values(ranges.iter().map(|range| to_u32(range.start)));
        let mut output: Vec<ArrayRef> = Vec::new();
        for key in &self.keys {
            output.push(match key {
                Key::Time(function) => take(&periods.values[*function], &span_periods, None)?,
                Key::Other { expr, columns, schema } => {
                    let first =
                        columns.iter().map(|it| take(&segments.columns[&Measure::First.of(*it)], &starts, None));
                    let rows = RecordBatch::try_new(Arc::clone(schema), first.collect::<Result<_, _>>()?)?;
                    let values = expr.evaluate(&rows).map_err(|error| EvaluationError::wrap(expr, &rows, error))?;
                    GroupMerger::encode_key(&values.into_array(rows.num_rows())?)?
                }
            });
        }
        let mut groups = Vec::from_iter(0..to_u32(ranges.len()));
        let mut representatives = groups.clone();
        if zone_rows.is_none() {
            let mut merger = GroupMerger::new(&self.schema, self.keys.len(), &[]);
            groups = merger.group_ids(&output, ranges.len())?;
            representatives.truncate(merger.len());
            (0..).zip(&groups).for_each(|(span, group)| representatives[*group as usize] = span);
            output = take_arrays(&output, &UInt32Array::from(representatives.clone()), None)?;
        }
        let rows = representatives.iter().map(|span| segments.first_rows[ranges[*span as usize].start]).collect();
        let spans = Spans { ranges, groups, group_count: representatives.len() };
        for state in &self.states {
            state.compute(&segments.columns, &spans, &mut output)?;
        }
        Ok((RecordBatch::try_new(Arc::clone(&self.schema), output)?, rows))
    }

    /// Returns the ranges of consecutive segments that have equal keys, and the period of each.
    fn spans(
        &self,
        segments: &Segments,
        periods: &Periods,
        zone_rows: Option<usize>,
    ) -> Result<(Vec<Range<usize>>, UInt32Array)> {
        let first_rows = &segments.first_rows;
        let mut starts_span = vec![false; first_rows.len()];
        for column in &self.key_columns {
            let differs = changes(&segments.columns[&Measure::First.of(*column)])?;
            differs.set_indices().for_each(|segment| starts_span[segment + 1] = true);
        }
        let zone_rows = zone_rows.unwrap_or(usize::MAX);
        let mut zone_start = 0;
        while let Some(row) = first_rows.get(zone_start) {
            starts_span[zone_start] = true;
            zone_start = first_rows.partition_point(|other| *other as usize / zone_rows <= *row as usize / zone_rows);
        }
        let times = encode_as_integers(&segments.columns[&Measure::First.of(self.time)])?;
        let mut ranges: Vec<Range<usize>> = Vec::with_capacity(first_rows.len());
        let mut span_periods = Vec::with_capacity(first_rows.len());
        let mut previous = 0;
        for (segment, time) in times.values().iter().enumerate() {
            let period = periods.find(*time, previous);
            match ranges.last_mut() {
                Some(last) if period == previous && !starts_span[segment] => last.end = segment + 1,
                _ => {
                    ranges.push(segment..segment + 1);
                    span_periods.push(period as u32);
                }
            }
            previous = period;
        }
        Ok((ranges, UInt32Array::from(span_periods)))
    }
}

/// Checks that a condition is constant within nearly all segments, and adds its functions of the time.
fn check_condition(condition: &Expr, table: &TableSchema, time_functions: &mut TimeFunctions) -> Option<()> {
    if condition.downcast_ref::<BinaryExpr>().is_some_and(|it| matches!(it.op(), Operator::And | Operator::Or)) {
        return condition.children().into_iter().try_for_each(|part| check_condition(part, table, time_functions));
    }
    let (projected, columns) = project_expr(condition, table.arrow()).ok()?;
    if columns != [table.time_column()?] {
        return columns.iter().all(|column| is_steady(table, *column)).then_some(());
    }
    if RangePredicate::from_expr(condition, table.arrow()).is_some() {
        return Some(());
    }
    time_functions.add(&projected)?;
    is_cheap_row_expression(condition, table.arrow()).then_some(())
}

/// Returns whether a column seldom changes within a series.
fn is_steady(table: &TableSchema, column: usize) -> bool {
    table.time_column() != Some(column) && (is_series_column(table, column) || describes_site(table, column))
}
