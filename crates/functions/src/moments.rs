//! Variance, covariance, correlation and linear regression from central moments.
//!
//! Moments are combined pairwise (Chan, Golub and LeVeque, "Algorithms for computing the sample variance", 1983), and
//! means are stored relative to the first value. Large offsets such as epoch seconds therefore lose no precision. The
//! variance of equal values is exactly 0, which determines whether a correlation or slope is NULL.
//!
//! DataFusion 55 computes grouped `corr` from raw sums of squares. Its other accumulators round the mean when they
//! merge partitions or when a row leaves a window, so that a constant input can have a nonzero slope.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int64Array};
use arrow::buffer::NullBuffer;
use arrow::compute::filter;
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type};
use datafusion::common::{Result, ScalarValue, plan_err};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature};

use crate::delegate;
use crate::sliding_window::{SlidingAccumulator, WindowSummary};

const REGR_COUNT: &str = "regr_count";

/// Returns the numerically stable replacement for `function`, or `function` itself if there is none.
pub fn stable_replacement(function: AggregateUDF) -> AggregateUDF {
    match formula(function.name()) {
        Some(_) => AggregateUDF::from(MomentsFunction(function)),
        None => function,
    }
}

/// Returns the formula of the named function, with PostgreSQL's rules for NULL. The formula requires at least one row.
fn formula(name: &str) -> Option<fn(Moments) -> Option<f64>> {
    Some(match name {
        "var" | "covar_samp" => |m| (m.count > 1.0).then(|| m.sum_of_products / (m.count - 1.0)),
        "var_pop" | "covar_pop" => |m| Some(m.sum_of_products / m.count),
        "stddev" => |m| (m.count > 1.0).then(|| (m.x.sum_of_squares / (m.count - 1.0)).sqrt()),
        "stddev_pop" => |m| Some((m.x.sum_of_squares / m.count).sqrt()),
        "corr" => |m| (m.x.sum_of_squares != 0.0 && m.y.sum_of_squares != 0.0).then(|| m.correlation()),
        "regr_r2" => |m| {
            (m.x.sum_of_squares != 0.0).then(|| if m.y.sum_of_squares == 0.0 { 1.0 } else { m.correlation().powi(2) })
        },
        "regr_slope" => Moments::slope,
        "regr_intercept" => |m| m.slope().map(|slope| m.y.mean() - slope * m.x.mean()),
        "regr_avgx" => |m| Some(m.x.mean()),
        "regr_avgy" => |m| Some(m.y.mean()),
        "regr_sxx" => |m| Some(m.x.sum_of_squares),
        "regr_syy" => |m| Some(m.y.sum_of_squares),
        "regr_sxy" => |m| Some(m.sum_of_products),
        REGR_COUNT => |m| Some(m.count),
        _ => return None,
    })
}

/// The moments of one variable.
#[derive(Debug, Clone, Copy, Default)]
struct Variable {
    /// The first value.
    origin: f64,
    /// The mean minus the origin.
    offset: f64,
    /// The sum of squared differences from the mean.
    sum_of_squares: f64,
}

impl Variable {
    fn new(value: f64) -> Variable {
        Variable { origin: value, offset: 0.0, sum_of_squares: if value.is_finite() { 0.0 } else { f64::NAN } }
    }

    fn mean(self) -> f64 {
        self.origin + self.offset
    }

    /// Returns the mean of `other` minus the mean of `self`.
    fn mean_difference(self, other: Variable) -> f64 {
        (other.origin - self.origin) + (other.offset - self.offset)
    }
}

/// The moments of pairs `(y, x)`. A function with one argument, such as `var`, uses that argument as both `y` and `x`.
#[derive(Debug, Clone, Copy, Default)]
struct Moments {
    /// The number of rows, exact up to 2^53.
    count: f64,
    y: Variable,
    x: Variable,
    /// The sum of products of the differences from the means.
    sum_of_products: f64,
}

/// The number of columns of a partial state.
const STATE_COLUMNS: usize = 8;

impl Moments {
    fn slope(self) -> Option<f64> {
        (self.x.sum_of_squares != 0.0).then(|| self.sum_of_products / self.x.sum_of_squares)
    }

    fn correlation(self) -> f64 {
        let x = self.x.sum_of_squares;
        let y = self.y.sum_of_squares;
        // A single square root has less rounding error, unless the product overflows or underflows.
        let scale = if (x * y).is_normal() { (x * y).sqrt() } else { x.sqrt() * y.sqrt() };
        (self.sum_of_products / scale).clamp(-1.0, 1.0)
    }

    /// Returns the moments of each row; they are empty if an argument is NULL or the filter excludes the row.
    fn per_row(values: &[ArrayRef], filter: Option<&BooleanArray>) -> impl Iterator<Item = Moments> {
        let [y, x] = [0, values.len() - 1].map(|index| values[index].as_primitive::<Float64Type>());
        y.iter().zip(x).enumerate().map(move |(row, pair)| match pair {
            (Some(y), Some(x)) if filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row)) => {
                let y = Variable::new(y);
                let x = Variable::new(x);
                Moments { count: 1.0, y, x, sum_of_products: y.sum_of_squares + x.sum_of_squares }
            }
            _ => Moments::default(),
        })
    }

    /// Returns the moments of a single argument by the two-pass algorithm, which needs no division per row. Returns
    /// `None` if there are two arguments, no values, or values whose moments are not finite.
    fn of_column(values: &[ArrayRef]) -> Option<Moments> {
        let [values] = values else { return None };
        let present = values.nulls().map(|nulls| filter(values, &BooleanArray::new(nulls.inner().clone(), None)));
        let present = present.transpose().ok()?;
        let values = present.as_ref().unwrap_or(values).as_primitive::<Float64Type>().values();
        let origin = *values.first()?;
        let count = values.len() as f64;
        let offset = sum_of(values, |value| value - origin) / count;
        let sum_of_squares = sum_of(values, |value| (value - origin - offset).powi(2));
        let x = Variable { origin, offset, sum_of_squares };
        sum_of_squares.is_finite().then_some(Moments { count, y: x, x, sum_of_products: sum_of_squares })
    }

    /// Returns the moments of `count` groups from sums of differences from each group's first row, which needs no division
    /// per row. For `n` rows, this loses at most `log2(n)` bits. Returns `None` if a moment is not finite.
    fn of_groups(values: &[ArrayRef], groups: &[usize], count: usize) -> Option<Vec<Moments>> {
        let [y, x] = [0, values.len() - 1].map(|index| values[index].as_primitive::<Float64Type>());
        let nulls = NullBuffer::union(y.nulls(), x.nulls());
        let mut sums = vec![Moments::default(); count];
        let rows = groups.iter().zip(y.values().iter().zip(x.values())).enumerate();
        for (_, (group, (y, x))) in rows.filter(|(row, _)| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(*row))) {
            let sums = &mut sums[*group];
            if sums.count == 0.0 {
                (sums.y.origin, sums.x.origin) = (*y, *x);
            }
            let dy = y - sums.y.origin;
            let dx = x - sums.x.origin;
            sums.count += 1.0;
            sums.sum_of_products += dy * dx;
            for (variable, difference) in [(&mut sums.y, dy), (&mut sums.x, dx)] {
                variable.offset += difference;
                variable.sum_of_squares += difference * difference;
            }
        }
        for sums in sums.iter_mut().filter(|sums| sums.count > 0.0) {
            sums.sum_of_products -= sums.y.offset * (sums.x.offset / sums.count);
            for variable in [&mut sums.y, &mut sums.x] {
                variable.sum_of_squares -= variable.offset * (variable.offset / sums.count);
                variable.offset /= sums.count;
            }
        }
        sums.iter().all(|sums| (sums.y.sum_of_squares + sums.x.sum_of_squares).is_finite()).then_some(sums)
    }

    fn to_state(self) -> [f64; STATE_COLUMNS] {
        let Moments { count, y, x, sum_of_products } = self;
        [count, y.origin, y.offset, y.sum_of_squares, x.origin, x.offset, x.sum_of_squares, sum_of_products]
    }

    fn to_states(moments: &[Moments]) -> Vec<ArrayRef> {
        let column = |index: usize| Float64Array::from_iter_values(moments.iter().map(|row| row.to_state()[index]));
        (0..STATE_COLUMNS).map(|index| Arc::new(column(index)) as ArrayRef).collect()
    }

    fn from_states(states: &[ArrayRef]) -> impl Iterator<Item = Moments> {
        let columns: [_; STATE_COLUMNS] = std::array::from_fn(|index| states[index].as_primitive::<Float64Type>());
        (0..states[0].len()).map(move |row| {
            let value = |index: usize| columns[index].value(row);
            let variable =
                |index| Variable { origin: value(index), offset: value(index + 1), sum_of_squares: value(index + 2) };
            Moments { count: value(0), y: variable(1), x: variable(4), sum_of_products: value(7) }
        })
    }
}

/// Sums a term for each value. The independent partial sums vectorize.
fn sum_of(values: &[f64], term: impl Fn(f64) -> f64) -> f64 {
    let (chunks, rest) = values.as_chunks::<8>();
    let sums = chunks.iter().fold([0.0; 8], |sums, chunk| std::array::from_fn(|lane| sums[lane] + term(chunk[lane])));
    sums.into_iter().chain(rest.iter().map(|value| term(*value))).sum()
}

impl WindowSummary for Moments {
    fn from_rows(values: &[ArrayRef]) -> impl Iterator<Item = Moments> {
        Moments::per_row(values, None).filter(|row| row.count > 0.0)
    }

    fn combine(self, other: Moments) -> Moments {
        if self.count == 0.0 || other.count == 0.0 {
            return if self.count == 0.0 { other } else { self };
        }
        let count = self.count + other.count;
        let other_fraction = other.count / count;
        let weight = self.count * other_fraction;
        let combine_variable = |own: Variable, other: Variable, distance: f64| Variable {
            origin: own.origin,
            offset: own.offset + distance * other_fraction,
            sum_of_squares: own.sum_of_squares + other.sum_of_squares + distance * distance * weight,
        };
        let dy = self.y.mean_difference(other.y);
        let dx = self.x.mean_difference(other.x);
        let sum_of_products = self.sum_of_products + other.sum_of_products + dy * dx * weight;
        Moments {
            count,
            y: combine_variable(self.y, other.y, dy),
            x: combine_variable(self.x, other.x, dx),
            sum_of_products,
        }
    }
}

/// Computes the result of one function.
#[derive(Debug, Clone, Copy)]
struct Formula {
    apply: fn(Moments) -> Option<f64>,
    is_count: bool,
}

impl Formula {
    fn new(function: &MomentsFunction) -> Formula {
        Formula { apply: formula(function.name()).unwrap_or(|_| None), is_count: function.name() == REGR_COUNT }
    }

    fn evaluate_float(self, moments: Moments) -> Option<f64> {
        if moments.count > 0.0 { (self.apply)(moments) } else { None }
    }

    fn evaluate_scalar(self, moments: Moments) -> ScalarValue {
        match self.is_count {
            true => ScalarValue::Int64(Some(moments.count as i64)),
            false => ScalarValue::Float64(self.evaluate_float(moments)),
        }
    }
}

/// A replacement with the name and signature of DataFusion's function. The variance of `DISTINCT` values is delegated
/// to the original.
#[derive(Debug, PartialEq, Eq, Hash)]
struct MomentsFunction(AggregateUDF);

impl AggregateUDFImpl for MomentsFunction {
    delegate! {
        to self.0;
        fn name(&self) -> &str;
        fn aliases(&self) -> &[String];
        fn signature(&self) -> &Signature;
        fn is_nullable(&self) -> bool;
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(Formula::new(self).evaluate_scalar(Moments::default()).data_type())
    }

    fn default_value(&self, _: &DataType) -> Result<ScalarValue> {
        Ok(Formula::new(self).evaluate_scalar(Moments::default()))
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        if args.is_distinct {
            return self.0.state_fields(args);
        }
        let field =
            |index: usize| Field::new(format_state_name(args.name, &index.to_string()), DataType::Float64, true);
        Ok((0..STATE_COLUMNS).map(field).map(Arc::new).collect())
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        match (args.is_distinct, args.exprs.len()) {
            (false, _) => Ok(Box::new(MomentsAccumulator { formula: Formula::new(self), moments: Moments::default() })),
            (true, 1) => self.0.accumulator(args),
            // DataFusion would ignore DISTINCT.
            (true, _) => plan_err!("{}(DISTINCT …) is not supported; use SELECT DISTINCT in a subquery", self.name()),
        }
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if args.is_distinct {
            return self.accumulator(args);
        }
        let formula = Formula::new(self);
        Ok(Box::new(SlidingAccumulator::new(move |moments| formula.evaluate_scalar(moments))))
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        !args.is_distinct
    }

    fn create_groups_accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(GroupedMoments { formula: Formula::new(self), groups: Vec::new() }))
    }
}

#[derive(Debug)]
struct MomentsAccumulator {
    formula: Formula,
    moments: Moments,
}

impl Accumulator for MomentsAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.moments = match Moments::of_column(values) {
            Some(moments) => self.moments.combine(moments),
            None => Moments::from_rows(values).fold(self.moments, Moments::combine),
        };
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.moments = Moments::from_states(states).fold(self.moments, Moments::combine);
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(self.moments.to_state().map(ScalarValue::from).to_vec())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(self.formula.evaluate_scalar(self.moments))
    }

    fn size(&self) -> usize {
        size_of_val(self)
    }
}

struct GroupedMoments {
    formula: Formula,
    groups: Vec<Moments>,
}

impl GroupedMoments {
    fn add(&mut self, rows: impl Iterator<Item = Moments>, group_indices: &[usize], total_num_groups: usize) {
        self.groups.resize(total_num_groups, Moments::default());
        for (row, &group) in rows.zip(group_indices) {
            self.groups[group] = self.groups[group].combine(row);
        }
    }
}

impl GroupsAccumulator for GroupedMoments {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        filter: Option<&BooleanArray>,
        total_num_groups: usize,
    ) -> Result<()> {
        let has_large_groups = filter.is_none() && total_num_groups * 4 <= group_indices.len();
        match has_large_groups.then(|| Moments::of_groups(values, group_indices, total_num_groups)).flatten() {
            Some(groups) => self.add(groups.into_iter(), &Vec::from_iter(0..total_num_groups), total_num_groups),
            None => self.add(Moments::per_row(values, filter), group_indices, total_num_groups),
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], group_indices: &[usize], total_num_groups: usize) -> Result<()> {
        self.add(Moments::from_states(states), group_indices, total_num_groups);
        Ok(())
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(Moments::to_states(&emit_to.take_needed(&mut self.groups)))
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        Ok(Moments::to_states(&Moments::per_row(values, filter).collect::<Vec<_>>()))
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let groups = emit_to.take_needed(&mut self.groups).into_iter();
        Ok(match self.formula.is_count {
            true => Arc::new(Int64Array::from_iter_values(groups.map(|group| group.count as i64))),
            false => Arc::new(groups.map(|group| self.formula.evaluate_float(group)).collect::<Float64Array>()),
        })
    }

    fn size(&self) -> usize {
        self.groups.capacity() * size_of::<Moments>()
    }
}
