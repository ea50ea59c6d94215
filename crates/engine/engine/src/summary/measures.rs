//! Computes the statistics of segments from their rows, or from other statistics.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BinaryBuilder, BooleanArray, Float64Array, Int32Array, Int64Array, UInt32Array,
};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::compute::take;
use arrow::datatypes::{DataType, Float64Type, Int32Type, Int64Type};
use datafusion::common::{internal_datafusion_err, internal_err};
use datafusion::error::Result;
use overlay_columnar::float_order::float_from_key;
use overlay_core::lengths::to_u32;
use overlay_core::stats::unix_seconds;
use overlay_core::{TableSchema, second_set};
use overlay_storage::rows::concat_columns;

use super::layout::{changes, time_column};
use super::rows::Rows;
use crate::aggregation::encode_as_integers;
use crate::aggregation::exact_float_sum::ExactFloatSum;
use crate::segment::{Measure, Statistic};

/// The value of [`Measure::SumHigh`] in units of [`Measure::SumLow`].
const HIGH_UNIT: f64 = (1_u128 << 64) as f64;

/// Statistics of the same segments.
pub(crate) type Columns = BTreeMap<Statistic, ArrayRef>;

/// The meaning of the keys of a numeric column.
#[derive(Clone, Copy)]
pub(super) enum Number {
    Float,
    /// An integer or a decimal, with the divisor of its scale.
    Scaled(f64),
}

impl Number {
    pub fn of(data_type: &DataType) -> Number {
        match data_type {
            DataType::Decimal128(_, scale) => Number::Scaled(10_f64.powi((*scale).into())),
            _ if data_type.is_floating() => Number::Float,
            _ => Number::Scaled(1.0),
        }
    }

    /// Returns the value with this key, as a cast to `Float64` would.
    #[inline]
    pub fn value(self, key: i64) -> f64 {
        match self {
            Number::Float => float_from_key(key),
            Number::Scaled(divisor) => key as f64 / divisor,
        }
    }
}

/// Returns the statistics from which [`derive`] obtains `wanted`. Only these are computed from rows and stored.
pub(super) fn inputs_of(wanted: &BTreeSet<Statistic>) -> BTreeSet<Statistic> {
    use Measure::{Count, HasSpread, Max, Mean, Min, SumHigh, SumInexact, SumLow};
    let mut inputs = BTreeSet::new();
    for &Statistic { column, measure } in wanted {
        let measures: &[Measure] = match measure {
            Mean => &[Count, Min, Max, SumHigh, SumLow, SumInexact],
            HasSpread => &[Min, Max],
            other => &[other],
        };
        inputs.extend(measures.iter().map(|measure| measure.of(column)));
    }
    inputs
}

/// Returns a statistic, given its [inputs](inputs_of).
pub(super) fn derive(statistic: Statistic, inputs: &Columns, table: &TableSchema) -> ArrayRef {
    let Statistic { column, measure } = statistic;
    if !matches!(measure, Measure::Mean | Measure::HasSpread) {
        return Arc::clone(&inputs[&statistic]);
    }
    let [min, max] = [Measure::Min, Measure::Max].map(|measure| integers(inputs, measure.of(column)));
    let counted = inputs[&Measure::Min.of(column)].nulls();
    if measure == Measure::HasSpread {
        let differs = BooleanBuffer::collect_bool(min.len(), |index| min[index] != max[index]);
        return Arc::new(BooleanArray::new(counted.map_or(differs.clone(), |nulls| &differs & nulls.inner()), None));
    }
    let number = Number::of(&table.columns[column].data_type);
    let counts = counts(inputs, column);
    let [high, low] = [Measure::SumHigh, Measure::SumLow].map(|measure| integers(inputs, measure.of(column)));
    let inexact = inputs[&Measure::SumInexact.of(column)].as_primitive::<Float64Type>().values();
    let means = (0..min.len()).map(|index| {
        let count = f64::from(counts[index]);
        // Rounding the exact sum once would need a division in 128 bits, which takes longer than all else.
        let whole = high[index] as f64 + f64::from(low[index] < 0);
        let mean = match number {
            Number::Float => (whole + low[index] as f64 / HIGH_UNIT) / (10.0 * count) + inexact[index] / count,
            Number::Scaled(divisor) => (whole * HIGH_UNIT + low[index] as f64) / (divisor * count),
        };
        mean.max(number.value(min[index])).min(number.value(max[index]))
    });
    Arc::new(Float64Array::new(means.collect(), counted.cloned()))
}

/// Returns the values of a statistic of type `Int64`. Those of NULLs are arbitrary.
pub(crate) fn integers(columns: &Columns, statistic: Statistic) -> &[i64] {
    columns[&statistic].as_primitive::<Int64Type>().values()
}

/// Returns the [`Measure::Count`] of a column.
pub(crate) fn counts(columns: &Columns, column: usize) -> &[i32] {
    columns[&Measure::Count.of(column)].as_primitive::<Int32Type>().values()
}

/// Collects statistics from the rows of consecutive zones.
pub(super) struct Measurer<'a> {
    table: &'a TableSchema,
    parts: BTreeMap<Statistic, Vec<ArrayRef>>,
}

impl<'a> Measurer<'a> {
    /// Prepares `statistics`, none of which may be derived.
    pub fn new(table: &'a TableSchema, statistics: &BTreeSet<Statistic>) -> Measurer<'a> {
        Measurer { table, parts: statistics.iter().map(|statistic| (*statistic, Vec::new())).collect() }
    }

    /// Returns the columns of the table that [`Measurer::add`] needs.
    pub fn columns(&self) -> BTreeSet<usize> {
        self.parts.keys().map(|statistic| statistic.column).chain([time_column(self.table)]).collect()
    }

    /// Adds the `segments` of `rows`.
    pub fn add(&mut self, rows: &Rows, segments: &[Range<usize>]) -> Result<()> {
        let time = time_column(self.table);
        let mut measured = BTreeMap::new();
        for (Statistic { column, measure }, parts) in &mut self.parts {
            let values = &rows.columns[column];
            let of_column = measured.entry(*column).or_insert_with(|| SegmentedColumn {
                values,
                nulls: values.logical_nulls().filter(|nulls| nulls.null_count() > 0),
                times: &rows.columns[&time],
                is_time: *column == time,
                segments,
                extremes: Vec::new(),
                sums: Vec::new(),
            });
            parts.push(of_column.measure(*measure)?);
        }
        Ok(())
    }

    pub fn finish(self) -> Result<Columns> {
        let mut columns = Columns::new();
        for (statistic, parts) in self.parts {
            let data_type = statistic.data_type(self.table);
            let data_type = data_type.ok_or_else(|| internal_datafusion_err!("{statistic} is not supported"))?;
            columns.insert(statistic, concat_columns(&data_type, &parts)?);
        }
        Ok(columns)
    }
}

/// One column of some segments.
struct SegmentedColumn<'a> {
    values: &'a ArrayRef,
    nulls: Option<NullBuffer>,
    times: &'a ArrayRef,
    is_time: bool,
    segments: &'a [Range<usize>],
    /// These are empty until they are needed. The sum of integers is in `units`.
    extremes: Vec<Option<(i64, i64)>>,
    sums: Vec<ExactFloatSum>,
}

impl SegmentedColumn<'_> {
    fn measure(&mut self, measure: Measure) -> Result<ArrayRef> {
        let segments = self.segments.iter();
        Ok(match measure {
            Measure::First => {
                take(self.values, &UInt32Array::from_iter(segments.map(|rows| to_u32(rows.start))), None)?
            }
            Measure::Varies => {
                let changes = changes(self.values)?;
                let varies = segments.map(|rows| changes.slice(rows.start, rows.len() - 1).count_set_bits() > 0);
                Arc::new(BooleanArray::new(varies.collect(), None))
            }
            Measure::Count => Arc::new(Int32Array::from_iter_values(segments.map(|rows| self.count(rows) as i32))),
            Measure::Min => Arc::new(Int64Array::from_iter(self.extremes()?.iter().map(|it| it.map(|(min, _)| min)))),
            Measure::Max => Arc::new(Int64Array::from_iter(self.extremes()?.iter().map(|it| it.map(|(_, max)| max)))),
            Measure::SumHigh => {
                Arc::new(Int64Array::from_iter_values(self.sums()?.iter().map(|sum| (sum.units >> 64) as i64)))
            }
            Measure::SumLow => Arc::new(Int64Array::from_iter_values(self.sums()?.iter().map(|sum| sum.units as i64))),
            Measure::SumInexact => Arc::new(Float64Array::from_iter_values(self.sums()?.iter().map(|sum| sum.inexact))),
            Measure::LastTime => {
                let times = encode_as_integers(self.times)?;
                let last_rows = segments.map(|rows| rows.clone().rfind(|row| self.has_value(*row)));
                Arc::new(Int64Array::from_iter(last_rows.map(|row| Some(times.value(row?)))))
            }
            Measure::Seconds => self.seconds()?,
            Measure::Mean | Measure::HasSpread => return internal_err!("{measure:?} is derived"),
        })
    }

    fn has_value(&self, row: usize) -> bool {
        self.nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row))
    }

    fn count(&self, rows: &Range<usize>) -> usize {
        let Some(nulls) = &self.nulls else { return rows.len() };
        nulls.buffer().count_set_bits_offset(nulls.offset() + rows.start, rows.len())
    }

    /// Returns the items of `all` in `rows` at which the column has a value. `copy` is working memory.
    fn present<'b, T: Copy>(&self, all: &'b [T], rows: &Range<usize>, copy: &'b mut Vec<T>) -> &'b [T] {
        match self.count(rows) {
            0 => &[],
            count if count == rows.len() => &all[rows.clone()],
            _ => {
                copy.clear();
                copy.extend(rows.clone().filter(|row| self.has_value(*row)).map(|row| all[row]));
                copy
            }
        }
    }

    fn extremes(&mut self) -> Result<&[Option<(i64, i64)>]> {
        if self.extremes.is_empty() {
            let keys = encode_as_integers(self.values)?;
            let mut copy = Vec::new();
            for rows in self.segments {
                let keys = self.present(keys.values(), rows, &mut copy);
                self.extremes.push(overlay_columnar::ordered::bounds(keys));
            }
        }
        Ok(&self.extremes)
    }

    fn sums(&mut self) -> Result<&[ExactFloatSum]> {
        if !self.sums.is_empty() {
            return Ok(&self.sums);
        }
        if self.values.data_type().is_floating() {
            let floats = arrow::compute::cast(self.values, &DataType::Float64)?;
            let mut copy = Vec::new();
            for rows in self.segments {
                let floats = self.present(floats.as_primitive::<Float64Type>().values(), rows, &mut copy);
                self.sums.push(ExactFloatSum::of_all(floats));
            }
        } else {
            let keys = encode_as_integers(self.values)?;
            let mut copy = Vec::new();
            for rows in self.segments {
                let units = self.present(keys.values(), rows, &mut copy).iter().map(|key| i128::from(*key)).sum();
                self.sums.push(ExactFloatSum { units, inexact: 0.0 });
            }
        }
        Ok(&self.sums)
    }

    fn seconds(&self) -> Result<ArrayRef> {
        let times = encode_as_integers(self.times)?;
        let time_type = self.times.data_type();
        let mut sets = BinaryBuilder::with_capacity(self.segments.len(), 0);
        let mut copy = Vec::new();
        let mut seconds = Vec::new();
        let mut bytes = Vec::new();
        for rows in self.segments {
            let present = self.present(times.values(), rows, &mut copy);
            if !self.is_time && (present.is_empty() || present.len() == rows.len()) {
                sets.append_null();
                continue;
            }
            seconds.clear();
            seconds.extend(present.iter().map(|time| unix_seconds(*time, time_type)));
            bytes.clear();
            second_set::encode(unix_seconds(times.value(rows.start), time_type), &seconds, &mut bytes);
            sets.append_value(&bytes);
        }
        Ok(Arc::new(sets.finish()))
    }
}
