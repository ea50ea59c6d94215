//! Cardinality estimation: the row count and value bounds that a leaf reports to the planner.
//!
//! Without a predicate, the statistics come from the manifest and are exact. With one, they are estimates that affect
//! only cost decisions, such as the build side of a join and the degree of parallelism. Results are never computed from
//! statistics, even exact ones, because such a result would have no coverage. [`super::session`] removes the optimizer
//! rule that would do so.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{AsArray, Int64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type, Schema, SchemaRef};
use datafusion::common::stats::Precision;
use datafusion::common::{ColumnStatistics, ScalarValue, Statistics};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::CaseExpr;
use overlay_columnar::float_order::float_from_key;
use overlay_core::stats::{Bounds, ColumnStats, PartitionStats};

use crate::aggregation::{BoundAggregate, encode_as_integers};
use crate::exchange::leaf_reader::PinnedPartition;
use crate::range_predicate::{RangePredicate, Term};
use crate::scan::predicate::project_expr;

/// The selectivity of an unrecognized condition. This is DataFusion's default.
const DEFAULT_SELECTIVITY: f64 = 0.2;
/// The selectivity of a range on a measurement. Measurements cluster near their minimum, so interpolating between the
/// bounds would be misleading.
const RANGE_SELECTIVITY: f64 = 0.33;
/// The selectivity of an equality on a measurement.
const EQUALITY_SELECTIVITY: f64 = 0.02;
/// The selectivity of an equality on a site's name or id. A partition has a few hundred sites.
const SITE_SELECTIVITY: f64 = 0.002;

/// The assumed number of distinct values of a categorical key, such as a CASE expression. The AQI has six categories.
const CATEGORY_COUNT: f64 = 6.0;
/// The assumed number of partitions whose groups one scanning node merges.
const PARTITIONS_PER_NODE: usize = 8;

/// The kind of filter that a leaf applies.
pub enum LeafFilter<'a> {
    Unfiltered,
    Range(&'a RangePredicate),
    /// A predicate that only DataFusion can evaluate.
    Other,
}

/// Estimates the number of matching rows. Returns `None` if a partition has no statistics.
pub fn estimate_matching_rows(partitions: &[PinnedPartition], filter: &LeafFilter<'_>, schema: &Schema) -> Option<f64> {
    let partition_rows = |partition: &PinnedPartition| {
        let stats = partition.stats.as_ref()?;
        let fraction = match filter {
            LeafFilter::Unfiltered => 1.0,
            LeafFilter::Other => DEFAULT_SELECTIVITY,
            LeafFilter::Range(conjunction) if !conjunction.may_match(stats) => 0.0,
            LeafFilter::Range(conjunction) => {
                conjunction.terms.iter().map(|term| selectivity(term, stats, schema)).product()
            }
        };
        Some(stats.rows as f64 * fraction)
    };
    partitions.iter().map(partition_rows).sum()
}

/// Returns the row count and column bounds of a leaf over `partitions`. `projection` lists its table columns.
pub fn leaf_statistics(
    partitions: &[PinnedPartition],
    filter: &LeafFilter<'_>,
    schema: &Schema,
    projection: &[usize],
    limit: Option<u64>,
) -> Statistics {
    let stats = partitions.iter().map(|partition| partition.stats.as_ref()).collect::<Option<Vec<_>>>();
    let (Some(rows), Some(stats)) = (estimate_matching_rows(partitions, filter, schema), stats) else {
        let column_statistics = vec![ColumnStatistics::new_unknown(); projection.len()];
        return Statistics { num_rows: Precision::Absent, total_byte_size: Precision::Absent, column_statistics };
    };
    let rows = limit.map_or(rows, |limit| rows.min(limit as f64)).ceil() as usize;
    let is_exact = matches!(filter, LeafFilter::Unfiltered);
    let width = projection.iter().map(|column| schema.field(*column).data_type().primitive_width().unwrap_or(4));
    let bytes = rows.saturating_mul(width.sum::<usize>().max(1));
    let statistics_for = |column: &usize| {
        let exact = column_statistics(schema, *column, &stats);
        if is_exact && limit.is_none() { exact } else { exact.to_inexact() }
    };
    Statistics {
        num_rows: if is_exact { Precision::Exact(rows) } else { Precision::Inexact(rows) },
        total_byte_size: Precision::Inexact(bytes),
        column_statistics: projection.iter().map(statistics_for).collect(),
    }
}

/// Estimates the number of groups per input row, from 0 to 1. A site has one row per hour, so the ratio is 1 when
/// grouping by site and hour, and 1/24 when grouping by site and day.
pub fn groups_per_row(aggregate: &BoundAggregate, partitions: &[PinnedPartition], table: &SchemaRef) -> f64 {
    let Some(stats) = partitions.iter().find_map(|partition| partition.stats.as_ref()) else { return 0.0 };
    let hours = 24 * partitions.len().min(PARTITIONS_PER_NODE);
    let cardinalities: Vec<_> =
        aggregate.keys.iter().map(|key| KeyCardinality::estimate(key, stats, hours, table)).collect();
    let (keys, extra_keys) = cardinalities.split_at(cardinalities.len() - aggregate.extra_keys);
    let ratio_with = |extra_key: &Option<KeyCardinality>| {
        let keys = keys.iter().chain([extra_key]).flatten();
        let site_fraction = if keys.clone().any(|key| key.identifies_site) { 1.0 } else { SITE_SELECTIVITY };
        site_fraction * keys.map(|key| key.distinct_values).product::<f64>() / hours as f64
    };
    extra_keys.iter().map(ratio_with).sum::<f64>().max(ratio_with(&None)).min(1.0)
}

/// The estimated cardinality of a grouping key.
struct KeyCardinality {
    /// Whether the key distinguishes sites.
    identifies_site: bool,
    /// The number of distinct values among the rows of one site and parameter.
    distinct_values: f64,
}

impl KeyCardinality {
    /// Estimates the cardinality over `hours` hours. Returns `None` if it cannot be determined.
    fn estimate(
        key: &Arc<dyn PhysicalExpr>,
        stats: &PartitionStats,
        hours: usize,
        table: &SchemaRef,
    ) -> Option<KeyCardinality> {
        let is_category =
            key.is::<CaseExpr>() || matches!(key.data_type(table).ok()?, DataType::Boolean | DataType::Int8);
        let (key, columns) = project_expr(key, table).ok()?;
        let is_time = |column: &usize| table.field(*column).data_type().is_temporal();
        let distinct_values = match columns.as_slice() {
            _ if is_category => CATEGORY_COUNT,
            [time] if is_time(time) => {
                let seconds = Int64Array::from_iter_values((0..hours as i64).map(|hour| hour * 3600));
                let times = vec![cast(&seconds, table.field(*time).data_type()).ok()?];
                let times = RecordBatch::try_new(Arc::new(table.project(&columns).ok()?), times).ok()?;
                let values = encode_as_integers(&key.evaluate(&times).ok()?.into_array(hours).ok()?).ok()?;
                values.as_primitive::<Int64Type>().iter().collect::<BTreeSet<_>>().len() as f64
            }
            _ if columns.iter().any(|column| is_time(column) || table.field(*column).is_nullable()) => {
                1.0 / EQUALITY_SELECTIVITY
            }
            _ => {
                let has_value_list = |column: &usize| matches!(stats.column(*column), Some(ColumnStats::Texts(_)));
                return Some(KeyCardinality {
                    identifies_site: !columns.iter().all(has_value_list),
                    distinct_values: 1.0,
                });
            }
        };
        Some(KeyCardinality { identifies_site: false, distinct_values })
    }
}

/// Estimates the fraction of a partition's rows that satisfy `term`.
///
/// Nullable columns are measurements, which cluster near their minimum. Non-nullable columns are locations and times,
/// which are assumed to be uniform between their bounds.
fn selectivity(term: &Term, stats: &PartitionStats, schema: &Schema) -> f64 {
    let (field, column_stats) = (schema.field(term.column()), stats.column(term.column()));
    match (term, column_stats) {
        (Term::Text { any_of, .. }, Some(ColumnStats::Texts(texts))) => {
            any_of.iter().filter(|text| texts.contains(text)).count() as f64 / texts.len().max(1) as f64
        }
        (Term::Text { any_of, .. }, _) => (any_of.len() as f64 * SITE_SELECTIVITY).min(1.0),
        (Term::Number { low: i64::MIN, high: i64::MAX, .. }, _) => 1.0,
        (Term::Number { low, high, .. }, _) if field.is_nullable() && low == high => EQUALITY_SELECTIVITY,
        (Term::Number { .. }, _) if field.is_nullable() => RANGE_SELECTIVITY,
        (Term::Number { low, high, .. }, Some(ColumnStats::Floats(span))) => span_selectivity(*span, *low, *high),
        // Each hour of a day has about the same number of rows.
        (Term::Number { low, high, .. }, Some(ColumnStats::Integers(hours))) => {
            let hour_count = |seconds: i64| seconds as f64 / 3600.0 + 1.0;
            let (low, high) = (hours.min.max(*low), hours.max.min(*high));
            (hour_count(high.saturating_sub(low).max(0)) / hour_count(hours.max - hours.min)).min(1.0)
        }
        (Term::Number { .. }, _) => DEFAULT_SELECTIVITY,
    }
}

/// Returns the fraction of a coordinate span that lies within a range.
fn span_selectivity(span: Bounds<f64>, low: i64, high: i64) -> f64 {
    let (low, high) = (span.min.max(float_from_key(low)), span.max.min(float_from_key(high)));
    match span.max - span.min {
        width if width > 0.0 => ((high - low) / width).clamp(SITE_SELECTIVITY, 1.0),
        _ => 1.0,
    }
}

fn column_statistics(schema: &Schema, column: usize, stats: &[&PartitionStats]) -> ColumnStatistics {
    let unknown = ColumnStatistics::new_unknown();
    // A partition without values has no bounds, in which case the column's statistics are unknown.
    let Some(per_partition) = stats.iter().map(|stats| stats.column(column)).collect::<Option<Vec<_>>>() else {
        return unknown;
    };
    let texts = per_partition.iter().map(|column_stats| match column_stats {
        ColumnStats::Texts(texts) => Some(texts),
        _ => None,
    });
    if let Some(texts) = texts.collect::<Option<Vec<_>>>().filter(|texts| !texts.is_empty()) {
        let distinct: BTreeSet<&String> = texts.iter().flat_map(|texts| texts.iter()).collect();
        return ColumnStatistics { distinct_count: Precision::Inexact(distinct.len()), ..unknown };
    }
    match overall_bounds(schema.field(column).data_type(), &per_partition) {
        Some((min, max)) => {
            ColumnStatistics { min_value: Precision::Exact(min), max_value: Precision::Exact(max), ..unknown }
        }
        None => unknown,
    }
}

/// Returns the minimum and maximum over all partitions, in the column's type.
fn overall_bounds(data_type: &DataType, per_partition: &[&ColumnStats]) -> Option<(ScalarValue, ScalarValue)> {
    let floats = per_partition.iter().map(|stats| match stats {
        ColumnStats::Floats(bounds) => Some(*bounds),
        _ => None,
    });
    if let Some(bounds) = union_of_bounds(floats, f64::min, f64::max) {
        return Some((ScalarValue::Float64(Some(bounds.min)), ScalarValue::Float64(Some(bounds.max))));
    }
    let integers = per_partition.iter().map(|stats| match stats {
        ColumnStats::Integers(bounds) => Some(*bounds),
        _ => None,
    });
    let bounds = union_of_bounds(integers, i64::min, i64::max)?;
    let to_scalar = |value: i64| -> Option<ScalarValue> {
        Some(match data_type {
            DataType::Int8 => ScalarValue::Int8(Some(i8::try_from(value).ok()?)),
            DataType::Int16 => ScalarValue::Int16(Some(i16::try_from(value).ok()?)),
            DataType::Timestamp(_, zone) => ScalarValue::TimestampSecond(Some(value), zone.clone()),
            _ => return None,
        })
    };
    to_scalar(bounds.min).zip(to_scalar(bounds.max))
}

/// Returns the union of `bounds`, or `None` if there are none or one is missing.
fn union_of_bounds<T: Copy>(
    bounds: impl Iterator<Item = Option<Bounds<T>>>,
    min: fn(T, T) -> T,
    max: fn(T, T) -> T,
) -> Option<Bounds<T>> {
    let merge = |all: Bounds<T>, next: Bounds<T>| Bounds { min: min(all.min, next.min), max: max(all.max, next.max) };
    bounds.reduce(|all, next| Some(merge(all?, next?)))?
}

#[cfg(test)]
mod tests {
    use overlay_columnar::float_order::order_key;
    use overlay_core::stats::PartitionStats;
    use overlay_core::{Date, PartitionId};
    use overlay_ingest::observations;

    use super::*;

    fn partition(day: u8, rows: u64) -> PinnedPartition {
        let date = Date::new(2020, 8, day).unwrap();
        let stats = PartitionStats::from_keys(
            rows,
            [
                (
                    "parameters",
                    Some(ColumnStats::Texts(
                        ["CO", "OZONE", "PM2.5", "SO2"].map(str::to_owned).into_iter().collect::<Arc<[String]>>(),
                    )),
                ),
                (
                    "utc",
                    Some(ColumnStats::Integers(Bounds {
                        min: date.unix_seconds() + 3600,
                        max: date.unix_seconds() + 82_800,
                    })),
                ),
                ("latitude", Some(ColumnStats::Floats(Bounds { min: 30.0, max: 50.0 }))),
                ("concentration", Some(ColumnStats::Floats(Bounds { min: f64::from(day) - 30.0, max: 7294.0 }))),
                ("aqi", Some(ColumnStats::Integers(Bounds { min: 0, max: 500 }))),
            ],
        );
        PinnedPartition { id: PartitionId { date, digest: 0 }, stats: Some(stats) }
    }

    fn column(name: &str) -> usize {
        observations().index_of(name).unwrap()
    }

    #[test]
    fn unfiltered_statistics_are_exact() {
        let partitions = [partition(10, 100), partition(14, 20)];
        let (schema, no_filter) = (observations(), LeafFilter::Unfiltered);
        let projection = ["concentration", "aqi", "parameter", "utc", "full_aqs_id"].map(column);
        let statistics = leaf_statistics(&partitions, &no_filter, &schema, &projection, None);
        assert_eq!(statistics.num_rows, Precision::Exact(120));
        let float = |value| Precision::Exact(ScalarValue::Float64(Some(value)));
        assert_eq!(statistics.column_statistics[0].min_value, float(-20.0));
        assert_eq!(statistics.column_statistics[0].max_value, float(7294.0));
        assert_eq!(statistics.column_statistics[1].max_value, Precision::Exact(ScalarValue::Int16(Some(500))));
        assert_eq!(statistics.column_statistics[2].distinct_count, Precision::Inexact(4));
        assert_eq!(statistics.column_statistics[4], ColumnStatistics::new_unknown());
        for (column, field) in
            statistics.column_statistics.iter().zip(projection.map(|column| schema.field(column).clone()))
        {
            for bound in [&column.min_value, &column.max_value].into_iter().filter_map(|bound| bound.get_value()) {
                assert_eq!(&bound.data_type(), field.data_type(), "{}", field.name());
            }
        }
        assert_eq!(leaf_statistics(&partitions, &no_filter, &schema, &[4], Some(7)).num_rows, Precision::Exact(7));
        assert_eq!(leaf_statistics(&partitions, &no_filter, &schema, &[4], Some(700)).num_rows, Precision::Exact(120));
        assert_eq!(leaf_statistics(&[], &no_filter, &schema, &[4], None).num_rows, Precision::Exact(0));
        let without_stats = PinnedPartition { stats: None, ..partition(15, 1) };
        assert_eq!(
            leaf_statistics(&[partition(10, 1), without_stats], &no_filter, &schema, &[4], None).num_rows,
            Precision::Absent
        );
    }

    #[test]
    fn each_condition_lowers_the_estimate() {
        let (partitions, schema) = ([partition(10, 1000), partition(14, 1000)], observations());
        let estimate = |conjunction: &RangePredicate| {
            let statistics = leaf_statistics(&partitions, &LeafFilter::Range(conjunction), &schema, &[4], None);
            assert!(matches!(statistics.num_rows, Precision::Inexact(_)), "{statistics:?}");
            *statistics.num_rows.get_value().unwrap()
        };
        let mut conjunction = RangePredicate::default();
        conjunction.insert_text(column("parameter"), vec!["CO".into(), "PM2.5".into(), "XENON".into()]);
        assert_eq!(estimate(&conjunction), 1000);
        let start = Date::new(2020, 8, 10).unwrap().unix_seconds();
        conjunction.insert_number(column("utc"), start, start + 86_399);
        assert_eq!(estimate(&conjunction), 500, "the other partition is pruned");
        conjunction.insert_number(column("utc"), start + 7200, start + 7200 + 3600 * 10);
        assert!((200..260).contains(&estimate(&conjunction)), "{}", estimate(&conjunction));
        conjunction.insert_number(column("latitude"), order_key(35.0), order_key(40.0));
        assert!((50..65).contains(&estimate(&conjunction)), "{}", estimate(&conjunction));
        conjunction.insert_text(column("full_aqs_id"), vec!["840060670012".into()]);
        assert_eq!(estimate(&conjunction), 1);
        let statistics = leaf_statistics(&partitions, &LeafFilter::Other, &schema, &[4], None);
        assert_eq!(statistics.num_rows, Precision::Inexact(400));
        assert!(matches!(statistics.column_statistics[0].min_value, Precision::Inexact(_)));
    }
}
