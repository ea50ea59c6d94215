//! Decides whether a scan of a view reads summaries instead of rows, and converts it.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::logical_expr::{Expr, ident};
use overlay_air_rules::HOUR_S;
use overlay_air_rules::kind::Kind;
use overlay_core::declaration::Term;
use overlay_engine::segment::{Boundaries, Measure, Resolution, SegmentStage, Statistic, is_series_column};
use overlay_engine::summary::ROWS_MIN;
use overlay_planner::tables::series_view::{SeriesScan, SummaryScan, Survey};
use overlay_sql::walk::Walk;

use super::arguments::{ArgumentList, SegmentArguments};
use super::boundaries::{LastReadings, ScanBoundaries, SurveyedValue};
use crate::model::expr_layout::ExprLayout;
use crate::model::layout::{Duration, Layout};
use crate::model::lookups::FlagRules;
use crate::model::network::Member;
use crate::model::site_columns::Sites;

/// Summaries are read if at least one in this many rows may be frequent. Hourly rows are faster without them.
const ROWS_PER_FREQUENT_ROW_MAX: u64 = 10;

/// The properties of a view that place its boundaries.
pub struct ViewBoundaries {
    pub flags: Option<Arc<FlagRules>>,
    pub sites: Arc<Sites>,
    /// The Unix times that the view reads.
    pub period: RangeInclusive<i64>,
    /// For `NAME_recent`, the Unix time of the oldest reading whose hour is shown.
    pub recent_from: Option<i64>,
}

/// Some values of a table, as statistics of its segments.
pub struct Summarized<'a> {
    member: &'a Member<'a>,
    exprs: &'a ExprLayout,
    time: usize,
    /// The index of each value in the layout, and that of its column in the table.
    values: Vec<(usize, usize)>,
}

impl<'a> Summarized<'a> {
    /// Describes the values with the indices `read`. Returns `None` unless they are stored numbers that are averaged.
    pub fn new(member: &'a Member<'a>, exprs: &'a ExprLayout, read: &[usize]) -> Option<Summarized<'a>> {
        let layout = &member.layout;
        if layout.schema.is_time_a_date() || !member.table.table.may_use_summaries() {
            return None;
        }
        let mut values = Vec::new();
        for &index in read {
            let value = &layout.values[index];
            let unit = if let Some(Term::Constant(unit)) = &value.definition.unit { unit } else { "" };
            let kind = Kind::of(value.parameter().unwrap_or_default(), unit);
            if value.definition.expression.is_some() || kind != Kind::Concentration {
                return None;
            }
            let column = index_of(layout, &value.definition.column)?;
            Measure::Mean.of(column).data_type(layout.schema)?;
            values.push((index, column));
        }
        Some(Summarized { member, exprs, time: layout.schema.time_column()?, values })
    }

    /// Returns whether the partitions in the view's period have enough frequent rows for summaries to pay.
    pub fn is_faster(&self, view: &ViewBoundaries) -> bool {
        if self.has_long_readings() {
            return false;
        }
        let table = &self.member.table.table;
        let mut all = 0;
        let mut frequent = 0;
        for partition in table.pinned().partitions.iter() {
            if let Some(stats) = &partition.stats
                && let Some(times) = stats.time_bounds(self.member.layout.schema)
                && times.min <= *view.period.end()
                && *view.period.start() <= times.max
            {
                all += stats.rows;
                frequent += table.frequent_rows(partition);
            }
        }
        frequent >= ROWS_MIN.max(all / ROWS_PER_FREQUENT_ROW_MAX)
    }

    /// Returns whether the readings last an hour or more. Those keep their own times, so they cannot be merged.
    fn has_long_readings(&self) -> bool {
        matches!(self.member.layout.duration, Duration::Fixed(HOUR_S..))
    }

    /// Returns the expression of the value at `position` among those that are read, with a mean for its column.
    pub fn mean(&self, position: usize) -> Expr {
        let (index, column) = self.values[position];
        let stored = self.column(Measure::First.of(column));
        let replaced = self.exprs.values[index].value.clone().transform_up(|expr| {
            Ok(if expr == stored {
                Transformed::yes(self.column(Measure::Mean.of(column)))
            } else {
                Transformed::no(expr)
            })
        });
        replaced.data().expect("the replacement cannot fail")
    }

    /// Returns the number of readings of that value.
    pub fn count(&self, position: usize) -> Expr {
        self.column(Measure::Count.of(self.values[position].1))
    }

    /// Adds the further arguments that describe the readings of that value. One that is not checked needs only the count.
    pub fn arguments(&self, position: usize, is_checked: bool, list: &mut ArgumentList) -> SegmentArguments {
        let (_, column) = self.values[position];
        let details = [Measure::HasSpread.of(column), Measure::Seconds.of(column), Measure::Seconds.of(self.time)];
        let details = is_checked.then(|| details.map(|statistic| list.add(&self.column(statistic))));
        SegmentArguments { count: list.add(&self.count(position)), details }
    }

    fn column(&self, statistic: Statistic) -> Expr {
        ident(statistic.name(self.member.layout.schema))
    }

    /// Makes `scan`, whose arguments are over segments, read those. `is_shown` tests the name of a parameter.
    pub fn convert(
        &self,
        scan: &mut SeriesScan,
        view: &ViewBoundaries,
        is_shown: &dyn Fn(&str) -> bool,
        last_readings: &Arc<LastReadings>,
    ) {
        let layout = &self.member.layout;
        let is_rolling = view.recent_from.is_some();
        let mut surveyed = ArgumentList::default();
        let mut values = Vec::new();
        for (position, &(index, column)) in self.values.iter().enumerate() {
            let mut readings = None;
            if is_rolling && layout.values[index].parameter().is_none_or(is_shown) {
                readings = Some((surveyed.add(&self.mean(position)), self.arguments(position, true, &mut surveyed)));
            }
            values.push(SurveyedValue {
                column,
                checks: layout.values[index].definition.checks.clone(),
                parameter: surveyed.label(&self.exprs.values[index].parameter),
                unit: surveyed.label(&self.exprs.values[index].unit),
                readings,
            });
        }
        let copied = scan.copied.iter().map(|(_, expr)| expr);
        let keys = scan.keys.iter().map(|(key, _)| key);
        let mut known = self.boundaries(&Vec::from_iter(scan.arguments.iter().chain(copied).chain(keys)), is_rolling);
        known.common.instants.extend(view.recent_from.map(|from| from + layout.shift_s));
        known.single_rows = layout.hold.and_then(|name| index_of(layout, name));
        if self.has_long_readings() {
            known.single_rows = Some(self.time);
        }
        let site = layout.site.column().and_then(|name| index_of(layout, name));
        known.tag = site.filter(|column| is_series_column(layout.schema, *column));
        let boundaries = Arc::new(ScanBoundaries {
            known,
            flags: view.flags.clone(),
            sites: Arc::clone(&view.sites),
            shift_s: layout.shift_s,
            times: self.times(),
            site: surveyed.label(&self.exprs.site_id),
            time_zone: surveyed.label(&self.exprs.own_time_zone),
            values,
            rolling: is_rolling.then(|| (surveyed.add(&self.exprs.utc), surveyed.add(&self.exprs.duration_s))),
            last_readings: Arc::clone(last_readings),
            found: Default::default(),
        });
        let survey = boundaries.needs_survey().then(|| self.survey(surveyed.0, &boundaries));
        scan.summaries = Some(SummaryScan { statistics: self.statistics_in(&scan.arguments), boundaries, survey });
    }

    fn survey(&self, columns: Vec<Expr>, target: &Arc<ScanBoundaries>) -> Survey {
        let exprs = Vec::from_iter(&columns);
        let statistics = self.statistics_in(&columns);
        let mut stage = SegmentStage { resolution: Resolution::Zone, statistics, boundaries: Boundaries::default() };
        if !self.fields_in(&exprs).is_empty() {
            stage.resolution = Resolution::Hour;
            stage.boundaries = self.boundaries(&exprs, target.rolling.is_some());
        }
        Survey { stage, columns, target: Arc::<ScanBoundaries>::clone(target) }
    }

    /// Returns the boundaries with which `exprs` have the same result for a segment as for its rows.
    fn boundaries(&self, exprs: &[&Expr], is_rolling: bool) -> Boundaries {
        let layout = &self.member.layout;
        let mut all = Boundaries { constants: self.fields_in(exprs), are_recurring: !is_rolling, ..Default::default() };
        all.constants.remove(&self.time);
        // A position from a satellite receiver differs in every row, and an hour takes that of its first value.
        let mut takes_first_position = false;
        if let Some((north, east)) = &layout.properties.position {
            for column in [north, east].into_iter().filter_map(|name| index_of(layout, name)) {
                takes_first_position |= all.constants.remove(&column);
            }
        }
        for (_, column) in &self.values {
            let of_column = all.values.entry(*column).or_default();
            of_column.separate(f64::MIN, f64::MAX);
            of_column.separates_nulls = takes_first_position;
        }
        all
    }

    /// Returns the columns of the table that `exprs` use, and that may vary within a series.
    fn fields_in(&self, exprs: &[&Expr]) -> BTreeSet<usize> {
        let layout = &self.member.layout;
        let used = exprs.iter().flat_map(|expr| expr.column_refs()).filter_map(|column| index_of(layout, &column.name));
        used.filter(|column| !is_series_column(layout.schema, *column)).collect()
    }

    fn statistics_in(&self, exprs: &[Expr]) -> BTreeSet<Statistic> {
        let names = BTreeSet::from_iter(exprs.iter().flat_map(Expr::column_refs).map(|column| &column.name));
        let mut statistics = BTreeSet::from([Measure::Seconds.of(self.time)]);
        for (_, column) in &self.values {
            statistics
                .extend([Measure::Mean, Measure::Count, Measure::HasSpread, Measure::Seconds].map(|it| it.of(*column)));
        }
        statistics.retain(|statistic| names.contains(&statistic.name(self.member.layout.schema)));
        statistics
    }

    fn times(&self) -> RangeInclusive<i64> {
        let mut first = i64::MAX;
        let mut last = i64::MIN;
        for partition in self.member.table.table.pinned().partitions.iter() {
            let times = partition.stats.as_ref().and_then(|stats| stats.time_bounds(self.member.layout.schema));
            first = first.min(times.map_or(i64::MIN, |times| times.min));
            last = last.max(times.map_or(i64::MAX, |times| times.max));
        }
        first..=last
    }
}

fn index_of(layout: &Layout<'_>, column: &str) -> Option<usize> {
    layout.schema.columns.iter().position(|stored| stored.name == column)
}
