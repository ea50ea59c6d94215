//! Finds the periods in which functions of the time, such as its local day, are constant.
//!
//! The form of a function proves that it is constant within each *step*: an hour of UTC, or a quarter of one. It is then
//! evaluated once per step.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, Literal};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use overlay_columnar::ordered;
use overlay_core::TableSchema;
use overlay_core::lengths::to_u32;
use overlay_functions::datetime::calendar::{DAY, HOUR, SECOND, TimeField};
use overlay_functions::datetime::time_zone_rules::TimeZoneRules;

use crate::aggregation::merge::GroupMerger;
use crate::segment::HOUR_S;
use crate::summary::{changes, ticks_per_second};

type Expr = Arc<dyn PhysicalExpr>;

/// The Unix seconds from 1971 to 2106. Casts round earlier times up, and a float does not resolve the microseconds of
/// later ones.
const SECONDS: Range<i64> = 365 * 24 * HOUR_S..1 << 32;

/// Expressions whose only column is the time.
#[derive(Default)]
pub(super) struct TimeFunctions {
    functions: Vec<Expr>,
    /// The widths, origins and offsets in them, in microseconds. A step must divide all of them.
    lengths: Vec<i64>,
    time_zones: Vec<TimeZoneRules>,
}

/// Consecutive periods, of which the first and the last are unbounded.
#[derive(Default)]
pub(in crate::scan) struct Periods {
    /// The start of each period but the first, in the unit of the time column.
    pub starts: Vec<i64>,
    /// For each function, its value in each period, encoded as a key.
    pub values: Vec<ArrayRef>,
}

impl TimeFunctions {
    /// Adds a function and returns its index, or `None` unless it rounds the time to an hour or more.
    pub fn add(&mut self, function: &Expr) -> Option<usize> {
        self.check(function)?;
        self.functions.push(Arc::clone(function));
        Some(self.functions.len() - 1)
    }

    pub fn is_empty(&self) -> bool {
        self.functions.is_empty()
    }

    /// Divides the times from `first` to `last`, which are within a partition and so within a year. Returns `None` if a
    /// function fails, or may change within a quarter of an hour.
    pub fn periods(&self, first: i64, last: i64, table: &TableSchema) -> Option<Periods> {
        if self.is_empty() {
            return Some(Periods::default());
        }
        let ticks = ticks_per_second(table);
        if first > last || !SECONDS.contains(&(first / ticks)) || !SECONDS.contains(&(last / ticks)) {
            return None;
        }
        let days = first / ticks * SECOND / DAY..last / ticks * SECOND / DAY + 1;
        let step = [HOUR, HOUR / 4].into_iter().find(|step| self.fits(*step, &days))? / SECOND * ticks;
        let times = Int64Array::from_iter_values((first / step..=last / step).map(|index| index * step));
        let schema = table.arrow().project(&[table.time_column()?]).ok()?;
        let column = ordered::from_keys(&times, schema.field(0).data_type()).ok()?;
        let steps = RecordBatch::try_new(Arc::new(schema), vec![column]).ok()?;
        let mut values = Vec::new();
        let mut ends_period = BooleanBuffer::new_unset(times.len() - 1);
        for function in &self.functions {
            let keys = GroupMerger::encode_key(&function.evaluate(&steps).ok()?.into_array(times.len()).ok()?).ok()?;
            ends_period = &ends_period | &changes(&keys).ok()?;
            values.push(keys);
        }
        let mut first_steps = vec![0];
        first_steps.extend(ends_period.set_indices().map(|step| to_u32(step + 1)));
        let first_steps = UInt32Array::from(first_steps);
        Some(Periods {
            starts: ends_period.set_indices().map(|step| times.value(step + 1)).collect(),
            values: values.iter().map(|keys| take(keys, &first_steps, None).ok()).collect::<Option<_>>()?,
        })
    }

    /// Returns whether steps of this many microseconds suit the functions on `days` since 1970.
    fn fits(&self, step: i64, days: &Range<i64>) -> bool {
        // Each offset and time zone moves the time by at most a day.
        let margin = (self.lengths.len() + self.time_zones.len()) as i64;
        let mut days = days.start - margin..days.end + margin;
        self.lengths.iter().all(|length| length % step == 0)
            && days.all(|day| self.time_zones.iter().all(|time_zone| is_aligned(*time_zone, day * DAY, step)))
    }

    /// Checks that `expr` reads the time only through functions that round it.
    fn check(&mut self, expr: &Expr) -> Option<()> {
        if expr.is::<Column>() {
            return None;
        }
        if self.check_rounding(expr).is_some() {
            return Some(());
        }
        expr.children().into_iter().try_for_each(|child| self.check(child))
    }

    fn check_rounding(&mut self, expr: &Expr) -> Option<()> {
        if let Some(cast) = expr.downcast_ref::<CastExpr>() {
            return if *cast.cast_type() == DataType::Date32 { self.check_time(cast.expr()) } else { None };
        }
        let (time, options) = match as_call(expr)? {
            ("date_trunc" | "date_part", [field, time, options @ ..]) => match as_field(field)? {
                TimeField::SubDay(..HOUR) | TimeField::Epoch | TimeField::Julian => return None,
                _ => (time, options),
            },
            ("date_bin" | "time_bucket", [width, time, options @ ..]) => {
                let ScalarValue::IntervalMonthDayNano(Some(length)) = as_constant(width)? else { return None };
                if length.months == 0 && length.days == 0 && length.nanoseconds / 1000 < HOUR {
                    return None;
                }
                self.add_constant(width)?;
                (time, options)
            }
            // Grafana writes `floor(extract(epoch FROM time) / 3600)`.
            ("floor", [quotient]) => {
                let quotient = without_positive_zero(quotient).downcast_ref::<BinaryExpr>()?;
                let ("date_part", [field, time, options @ ..]) = as_call(quotient.left())? else { return None };
                let ScalarValue::Float64(Some(width_s)) = as_constant(quotient.right())? else { return None };
                let is_wide = width_s.fract() == 0.0 && *width_s >= HOUR_S as f64;
                if *quotient.op() != Operator::Divide || as_field(field)? != TimeField::Epoch || !is_wide {
                    return None;
                }
                self.lengths.push((*width_s as i64).checked_mul(SECOND)?);
                (time, options)
            }
            _ => return None,
        };
        match options {
            [] => {}
            [option] => self.add_constant(option)?,
            _ => return None,
        }
        self.check_time(time)
    }

    /// Checks that `expr` is the time, possibly on another clock.
    fn check_time(&mut self, expr: &Expr) -> Option<()> {
        if expr.is::<Column>() {
            return Some(());
        }
        if let Some(cast) = expr.downcast_ref::<CastExpr>() {
            let DataType::Timestamp(_, time_zone) = cast.cast_type() else { return None };
            return if matches!(time_zone.as_deref(), None | Some("UTC")) {
                self.check_time(cast.expr())
            } else {
                None
            };
        }
        if let Some(sum) = expr.downcast_ref::<BinaryExpr>() {
            let ScalarValue::IntervalMonthDayNano(Some(offset)) = as_constant(sum.right())? else { return None };
            let is_short = offset.months == 0 && offset.days == 0 && (offset.nanoseconds / 1000).abs() <= DAY;
            if !is_short || !matches!(sum.op(), Operator::Plus | Operator::Minus) {
                return None;
            }
            self.add_constant(sum.right())?;
            return self.check_time(sum.left());
        }
        match as_call(expr)? {
            ("in_microseconds", [time]) => self.check_time(time),
            ("timezone", [time_zone, time]) => {
                self.add_constant(time_zone)?;
                self.check_time(time)
            }
            _ => None,
        }
    }

    /// Records a constant interval, origin or time zone.
    fn add_constant(&mut self, expr: &Expr) -> Option<()> {
        match as_constant(expr)? {
            ScalarValue::IntervalMonthDayNano(Some(length)) if length.nanoseconds % 1000 == 0 => {
                self.lengths.push(length.nanoseconds / 1000);
            }
            ScalarValue::TimestampMicrosecond(Some(origin), _) => self.lengths.push(*origin),
            name => self.time_zones.push(name.try_as_str()??.parse().ok()?),
        }
        Some(())
    }
}

impl Periods {
    /// Returns the period of `time`. It is fast if that is `previous` or the next one.
    #[inline]
    pub fn find(&self, time: i64, previous: usize) -> usize {
        if previous == 0 || self.starts[previous - 1] <= time {
            for period in [previous, previous + 1] {
                if self.starts.get(period).is_none_or(|end| time < *end) {
                    return period;
                }
            }
        }
        self.starts.partition_point(|start| *start <= time)
    }
}

/// Returns whether the UTC offsets in the day from `midnight`, and the time at which they change, are multiples of `step`.
fn is_aligned(time_zone: TimeZoneRules, midnight: i64, step: i64) -> bool {
    let [before, after] = [midnight, midnight + DAY].map(|time| time_zone.offset_at(time));
    if before % step != 0 || after % step != 0 {
        return false;
    }
    // No time zone has two transitions within a day.
    let mut starts = (0..DAY / step).map(|index| midnight + index * step);
    before == after || starts.all(|start| time_zone.offset_at(start) == time_zone.offset_at(start + step - 1))
}

fn without_positive_zero(expr: &Expr) -> &Expr {
    if let Some(("positive_zero", [inner])) = as_call(expr) { inner } else { expr }
}

fn as_call(expr: &Expr) -> Option<(&str, &[Expr])> {
    expr.downcast_ref::<ScalarFunctionExpr>().map(|call| (call.name(), call.args()))
}

pub(super) fn as_constant(expr: &Expr) -> Option<&ScalarValue> {
    expr.downcast_ref::<Literal>().map(Literal::value)
}

fn as_field(expr: &Expr) -> Option<TimeField> {
    as_constant(expr)?.try_as_str()??.parse().ok()
}
