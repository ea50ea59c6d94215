//! What the planner is told of a leaf before it runs: how many rows it will give, and between which values they lie.
//!
//! Of a leaf without a predicate this is exact: the manifest has counted. With one it is a guess, and only decides what
//! costs how much: which side of a join is kept in memory, whether work is worth dividing. No answer is ever taken from
//! it, exact or not, because it would be an answer without coverage: [`super::session`] leaves out the rule that does.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{AsArray, Int64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type, Schema, SchemaRef};
use datafusion::common::stats::Precision;
use datafusion::common::{ColumnStatistics, ScalarValue, Statistics};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::CaseExpr;
use overlay_columnar::float_order::float_of_key;
use overlay_core::stats::{Bounds, ColumnStats, PartitionStats};

use crate::aggregation::{OpenAggregate, to_numbers};
use crate::exchange::leaf_reader::PinnedPartition;
use crate::range_predicate::{RangePredicate, Term};
use crate::scan::predicate::over_own_columns;

/// The share of rows that a condition of which nothing is known lets through; what DataFusion assumes.
const UNKNOWN_SHARE: f64 = 0.2;
/// Of a range of measurements. They crowd near the least of them, so where a range lies between their bounds says
/// little.
const RANGE_SHARE: f64 = 0.33;
/// Of one measurement.
const EQUAL_SHARE: f64 = 0.02;
/// Of one site's name or number: a day has some hundreds.
const SITE_SHARE: f64 = 0.002;

/// Values of a key that sorts measurements into classes: the index has six.
const CLASSES: f64 = 6.0;
/// Days whose groups a holder is taken to make one.
const DAYS_MERGED: usize = 8;

/// What a leaf asks.
pub enum LeafRequest<'a> {
    Everything,
    Rows(&'a RangePredicate),
    /// A predicate that only DataFusion can read.
    SomeRows,
}

/// The rows that these partitions will give; `None` if one was never counted.
pub fn rows_expected(partitions: &[PinnedPartition], asked: &LeafRequest<'_>, schema: &Schema) -> Option<f64> {
    let of = |partition: &PinnedPartition| {
        let stats = partition.stats.as_ref()?;
        let share = match asked {
            LeafRequest::Everything => 1.0,
            LeafRequest::SomeRows => UNKNOWN_SHARE,
            LeafRequest::Rows(conjunction) if !conjunction.may_match(stats) => 0.0,
            LeafRequest::Rows(conjunction) => conjunction.terms.iter().map(|term| share(term, stats, schema)).product(),
        };
        Some(stats.rows as f64 * share)
    };
    partitions.iter().map(of).sum()
}

/// Rows and bounds of a leaf over these partitions; `projection` are its columns of the table.
pub fn leaf_statistics(
    partitions: &[PinnedPartition],
    asked: &LeafRequest<'_>,
    schema: &Schema,
    projection: &[usize],
    limit: Option<u64>,
) -> Statistics {
    let unknown = || Statistics {
        num_rows: Precision::Absent,
        total_byte_size: Precision::Absent,
        column_statistics: vec![ColumnStatistics::new_unknown(); projection.len()],
    };
    let Some(rows) = rows_expected(partitions, asked, schema) else { return unknown() };
    let Some(stats) = partitions.iter().map(|partition| partition.stats.as_ref()).collect::<Option<Vec<_>>>() else {
        return unknown();
    };
    let rows = limit.map_or(rows, |limit| rows.min(limit as f64)).ceil() as usize;
    let is_exact = matches!(asked, LeafRequest::Everything);
    let width = projection.iter().map(|column| schema.field(*column).data_type().primitive_width().unwrap_or(4));
    let bytes = rows.saturating_mul(width.sum::<usize>().max(1));
    let told = |column: &usize| {
        let known = column_statistics(schema, *column, &stats);
        if is_exact && limit.is_none() { known } else { known.to_inexact() }
    };
    Statistics {
        num_rows: if is_exact { Precision::Exact(rows) } else { Precision::Inexact(rows) },
        total_byte_size: Precision::Inexact(bytes),
        column_statistics: projection.iter().map(told).collect(),
    }
}

/// The groups that holders give for each row, from 0 to 1. A site has a row an hour, so that is 1 by site and hour, and a
/// 24th by site and day.
pub fn groups_per_row(aggregate: &OpenAggregate, partitions: &[PinnedPartition], table: &SchemaRef) -> f64 {
    let Some(stats) = partitions.iter().find_map(|partition| partition.stats.as_ref()) else { return 0.0 };
    let hours = 24 * partitions.len().min(DAYS_MERGED);
    let spreads: Vec<_> = aggregate.keys.iter().map(|key| KeySpread::of(key, stats, hours, table)).collect();
    let (keys, further) = spreads.split_at(spreads.len() - aggregate.further_keys);
    let with = |one: &Option<KeySpread>| {
        let keys = keys.iter().chain([one]).flatten();
        let sites = if keys.clone().any(|key| key.is_of_site) { 1.0 } else { SITE_SHARE };
        sites * keys.map(|key| key.values).product::<f64>() / hours as f64
    };
    further.iter().map(with).sum::<f64>().max(with(&None)).min(1.0)
}

/// How finely a key divides rows.
struct KeySpread {
    /// Whether it tells sites apart.
    is_of_site: bool,
    /// That it has in the rows of one site and parameter.
    values: f64,
}

impl KeySpread {
    /// Over so many hours; `None` if it cannot be told.
    fn of(key: &Arc<dyn PhysicalExpr>, stats: &PartitionStats, hours: usize, table: &SchemaRef) -> Option<KeySpread> {
        let is_class = key.is::<CaseExpr>() || matches!(key.data_type(table).ok()?, DataType::Boolean | DataType::Int8);
        let (key, columns) = over_own_columns(key, table).ok()?;
        let is_time = |column: &usize| table.field(*column).data_type().is_temporal();
        let values = match columns.as_slice() {
            _ if is_class => CLASSES,
            [time] if is_time(time) => {
                let seconds = Int64Array::from_iter_values((0..hours as i64).map(|hour| hour * 3600));
                let times = vec![cast(&seconds, table.field(*time).data_type()).ok()?];
                let times = RecordBatch::try_new(Arc::new(table.project(&columns).ok()?), times).ok()?;
                let values = to_numbers(&key.evaluate(&times).ok()?.into_array(hours).ok()?).ok()?;
                values.as_primitive::<Int64Type>().iter().collect::<BTreeSet<_>>().len() as f64
            }
            _ if columns.iter().any(|column| is_time(column) || table.field(*column).is_nullable()) => {
                1.0 / EQUAL_SHARE
            }
            _ => {
                let is_listed = |column: &usize| matches!(stats.column(*column), Some(ColumnStats::Texts(_)));
                return Some(KeySpread { is_of_site: !columns.iter().all(is_listed), values: 1.0 });
            }
        };
        Some(KeySpread { is_of_site: false, values })
    }
}

/// The share of a partition's rows that meet a condition.
///
/// What may be missing was measured, and crowds near the least of its values; what never is says where and when, and is
/// spread between its bounds.
fn share(term: &Term, stats: &PartitionStats, schema: &Schema) -> f64 {
    let (field, known) = (schema.field(term.column()), stats.column(term.column()));
    match (term, known) {
        (Term::Text { any_of, .. }, Some(ColumnStats::Texts(texts))) => {
            any_of.iter().filter(|text| texts.contains(text)).count() as f64 / texts.len().max(1) as f64
        }
        (Term::Text { any_of, .. }, _) => (any_of.len() as f64 * SITE_SHARE).min(1.0),
        (Term::Number { low: i64::MIN, high: i64::MAX, .. }, _) => 1.0,
        (Term::Number { low, high, .. }, _) if field.is_nullable() => {
            if low == high {
                EQUAL_SHARE
            } else {
                RANGE_SHARE
            }
        }
        (Term::Number { low, high, .. }, Some(ColumnStats::Floats(span))) => of_span(*span, *low, *high),
        // The hours of a day have about as many rows each.
        (Term::Number { low, high, .. }, Some(ColumnStats::Integers(hours))) => {
            let rows_of = |seconds: i64| seconds as f64 / 3600.0 + 1.0;
            let (low, high) = (hours.min.max(*low), hours.max.min(*high));
            (rows_of(high.saturating_sub(low).max(0)) / rows_of(hours.max - hours.min)).min(1.0)
        }
        (Term::Number { .. }, _) => UNKNOWN_SHARE,
    }
}

/// The part of a span of degrees that lies in a range.
fn of_span(span: Bounds<f64>, low: i64, high: i64) -> f64 {
    let (low, high) = (span.min.max(float_of_key(low)), span.max.min(float_of_key(high)));
    match span.max - span.min {
        width if width > 0.0 => ((high - low) / width).clamp(SITE_SHARE, 1.0),
        _ => 1.0,
    }
}

fn column_statistics(schema: &Schema, column: usize, stats: &[&PartitionStats]) -> ColumnStatistics {
    let unknown = ColumnStatistics::new_unknown();
    // A day without a value has no bounds either, and then nothing is said of the column.
    let Some(known) = stats.iter().map(|stats| stats.column(column)).collect::<Option<Vec<_>>>() else {
        return unknown;
    };
    let texts: Option<Vec<&Arc<[String]>>> = known
        .iter()
        .map(|known| match known {
            ColumnStats::Texts(texts) => Some(texts),
            _ => None,
        })
        .collect();
    if let Some(texts) = texts.filter(|texts| !texts.is_empty()) {
        let distinct: BTreeSet<&String> = texts.iter().flat_map(|texts| texts.iter()).collect();
        return ColumnStatistics { distinct_count: Precision::Inexact(distinct.len()), ..unknown };
    }
    match bounds_of_all(schema.field(column).data_type(), &known) {
        Some((least, greatest)) => {
            ColumnStatistics { min_value: Precision::Exact(least), max_value: Precision::Exact(greatest), ..unknown }
        }
        None => unknown,
    }
}

/// The least and the greatest value of all partitions, in the column's type.
fn bounds_of_all(data_type: &DataType, known: &[&ColumnStats]) -> Option<(ScalarValue, ScalarValue)> {
    let floats = known.iter().map(|known| match known {
        ColumnStats::Floats(bounds) => Some(*bounds),
        _ => None,
    });
    if let Some(all) = widest(floats, f64::min, f64::max) {
        return Some((ScalarValue::Float64(Some(all.min)), ScalarValue::Float64(Some(all.max))));
    }
    let integers = known.iter().map(|known| match known {
        ColumnStats::Integers(bounds) => Some(*bounds),
        _ => None,
    });
    let all = widest(integers, i64::min, i64::max)?;
    let value = |value: i64| -> Option<ScalarValue> {
        Some(match data_type {
            DataType::Int8 => ScalarValue::Int8(Some(i8::try_from(value).ok()?)),
            DataType::Int16 => ScalarValue::Int16(Some(i16::try_from(value).ok()?)),
            DataType::Timestamp(_, zone) => ScalarValue::TimestampSecond(Some(value), zone.clone()),
            _ => return None,
        })
    };
    value(all.min).zip(value(all.max))
}

/// Bounds around all of these; `None` if there are none, or one is missing.
fn widest<T: Copy>(
    bounds: impl Iterator<Item = Option<Bounds<T>>>,
    min: fn(T, T) -> T,
    max: fn(T, T) -> T,
) -> Option<Bounds<T>> {
    let around = |all: Bounds<T>, more: Bounds<T>| Bounds { min: min(all.min, more.min), max: max(all.max, more.max) };
    bounds.reduce(|all, more| Some(around(all?, more?)))?
}

#[cfg(test)]
mod tests {
    use overlay_columnar::float_order::order_key;
    use overlay_core::stats::PartitionStats;
    use overlay_core::{Date, PartitionId};
    use overlay_ingest::observations;

    use super::*;

    fn day(day: u8, rows: u64) -> PinnedPartition {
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
    fn everything_is_told_exactly() {
        let days = [day(10, 100), day(14, 20)];
        let (schema, all) = (observations(), LeafRequest::Everything);
        let projection = ["concentration", "aqi", "parameter", "utc", "full_aqs_id"].map(column);
        let told = leaf_statistics(&days, &all, &schema, &projection, None);
        assert_eq!(told.num_rows, Precision::Exact(120));
        let float = |value| Precision::Exact(ScalarValue::Float64(Some(value)));
        assert_eq!(told.column_statistics[0].min_value, float(-20.0));
        assert_eq!(told.column_statistics[0].max_value, float(7294.0));
        assert_eq!(told.column_statistics[1].max_value, Precision::Exact(ScalarValue::Int16(Some(500))));
        assert_eq!(told.column_statistics[2].distinct_count, Precision::Inexact(4));
        assert_eq!(told.column_statistics[4], ColumnStatistics::new_unknown());
        for (column, field) in told.column_statistics.iter().zip(projection.map(|column| schema.field(column).clone()))
        {
            for bound in [&column.min_value, &column.max_value].into_iter().filter_map(|bound| bound.get_value()) {
                assert_eq!(&bound.data_type(), field.data_type(), "{}", field.name());
            }
        }
        assert_eq!(leaf_statistics(&days, &all, &schema, &[4], Some(7)).num_rows, Precision::Exact(7));
        assert_eq!(leaf_statistics(&days, &all, &schema, &[4], Some(700)).num_rows, Precision::Exact(120));
        assert_eq!(leaf_statistics(&[], &all, &schema, &[4], None).num_rows, Precision::Exact(0));
        let uncounted = PinnedPartition { stats: None, ..day(15, 1) };
        assert_eq!(leaf_statistics(&[day(10, 1), uncounted], &all, &schema, &[4], None).num_rows, Precision::Absent);
    }

    #[test]
    fn a_predicate_makes_it_a_guess_that_says_which_is_less() {
        let (days, schema) = ([day(10, 1000), day(14, 1000)], observations());
        let expected = |conjunction: &RangePredicate| {
            let told = leaf_statistics(&days, &LeafRequest::Rows(conjunction), &schema, &[4], None);
            assert!(matches!(told.num_rows, Precision::Inexact(_)), "{told:?}");
            *told.num_rows.get_value().unwrap()
        };
        let mut conjunction = RangePredicate::default();
        conjunction.insert_text(column("parameter"), vec!["CO".into(), "PM2.5".into(), "XENON".into()]);
        assert_eq!(expected(&conjunction), 1000);
        let start = Date::new(2020, 8, 10).unwrap().unix_seconds();
        conjunction.insert_number(column("utc"), start, start + 86_399);
        assert_eq!(expected(&conjunction), 500, "the other day is not read");
        conjunction.insert_number(column("utc"), start + 7200, start + 7200 + 3600 * 10);
        assert!((200..260).contains(&expected(&conjunction)), "{}", expected(&conjunction));
        conjunction.insert_number(column("latitude"), order_key(35.0), order_key(40.0));
        assert!((50..65).contains(&expected(&conjunction)), "{}", expected(&conjunction));
        conjunction.insert_text(column("full_aqs_id"), vec!["840060670012".into()]);
        assert_eq!(expected(&conjunction), 1);
        let told = leaf_statistics(&days, &LeafRequest::SomeRows, &schema, &[4], None);
        assert_eq!(told.num_rows, Precision::Inexact(400));
        assert!(matches!(told.column_statistics[0].min_value, Precision::Inexact(_)));
    }
}
