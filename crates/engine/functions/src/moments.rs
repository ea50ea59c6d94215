//! Variance, covariance, correlation and linear regression from central moments.
//!
//! Moments are combined pairwise (Chan, Golub and LeVeque, "Algorithms for computing the sample variance", 1983), and
//! means are stored relative to the first value. Large offsets such as epoch seconds therefore lose no precision. The
//! variance of equal values is exactly 0, which determines whether a correlation or slope is NULL.
//!
//! DataFusion 55 computes grouped `corr` from raw sums of squares. Its other accumulators round the mean when they
//! merge partitions or when a row leaves a window, so that a constant input can have a nonzero slope.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int64Array, StructArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Float64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature, Volatility,
};

use crate::delegate;
use crate::sliding_window::{SlidingAccumulator, WindowSummary};
use crate::sql_err;

/// The names of the columns of a state. A single argument needs only the first four.
const STATE_COLUMNS: [&str; 8] = ["count", "y0", "dy", "syy", "x0", "dx", "sxx", "sxy"];

const REGR_COUNT: &str = "regr_count";

/// Computes a result from the moments of at least one row.
type Apply = fn(Moments) -> Option<f64>;

/// The formula of each function, with PostgreSQL's rules for NULL.
const FORMULAS: [(&str, Apply); 16] = [
    ("var", Moments::sample_covariance),
    ("covar_samp", Moments::sample_covariance),
    ("var_pop", |m| Some(m.sum_of_products / m.count)),
    ("covar_pop", |m| Some(m.sum_of_products / m.count)),
    ("stddev", |m| m.sample_covariance().map(f64::sqrt)),
    ("stddev_pop", |m| Some((m.x.sum_of_squares / m.count).sqrt())),
    ("corr", |m| (m.x.sum_of_squares != 0.0 && m.y.sum_of_squares != 0.0).then(|| m.correlation())),
    ("regr_r2", |m| {
        (m.x.sum_of_squares != 0.0).then(|| if m.y.sum_of_squares == 0.0 { 1.0 } else { m.correlation().powi(2) })
    }),
    ("regr_slope", Moments::slope),
    ("regr_intercept", |m| m.slope().map(|slope| m.y.mean() - slope * m.x.mean())),
    ("regr_avgx", |m| Some(m.x.mean())),
    ("regr_avgy", |m| Some(m.y.mean())),
    ("regr_sxx", |m| Some(m.x.sum_of_squares)),
    ("regr_syy", |m| Some(m.y.sum_of_squares)),
    ("regr_sxy", |m| Some(m.sum_of_products)),
    (REGR_COUNT, |m| Some(m.count)),
];

/// Returns the numerically stable replacement for `function`, or `function` itself if there is none.
pub fn stable_replacement(function: AggregateUDF) -> AggregateUDF {
    match FORMULAS.iter().position(|(name, _)| *name == function.name()) {
        Some(index) => {
            let original = Arc::new(function);
            AggregateUDF::from(MomentsFunction { original, formula: Formula::Function(index), reads_states: false })
        }
        None => function,
    }
}

/// Splits a function of this module in two. The first takes its arguments and returns their moments. The second takes
/// the moments of subgroups and returns the function's result for all of them together.
pub fn split(function: &AggregateUDF) -> Option<[AggregateUDF; 2]> {
    let whole = function.inner().downcast_ref::<MomentsFunction>().filter(|function| !function.reads_states)?;
    let first = MomentsFunction { formula: Formula::State, ..whole.clone() };
    let second = MomentsFunction { reads_states: true, ..whole.clone() };
    Some([first, second].map(AggregateUDF::from))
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
pub struct Moments {
    /// The number of rows, exact up to 2^53.
    count: f64,
    y: Variable,
    x: Variable,
    /// The sum of products of the differences from the means.
    sum_of_products: f64,
}

impl Moments {
    fn sample_covariance(self) -> Option<f64> {
        (self.count > 1.0).then(|| self.sum_of_products / (self.count - 1.0))
    }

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

    fn of_row(y: f64, x: f64) -> Moments {
        let y = Variable::new(y);
        let x = Variable::new(x);
        Moments { count: 1.0, y, x, sum_of_products: y.sum_of_squares + x.sum_of_squares }
    }

    /// Returns the moments of each row; they are empty if an argument is NULL or the filter excludes the row.
    fn per_row(values: &[ArrayRef], filter: Option<&BooleanArray>) -> impl Iterator<Item = Moments> {
        let [y, x] = [0, values.len() - 1].map(|index| values[index].as_primitive::<Float64Type>());
        y.iter().zip(x).enumerate().map(move |(row, pair)| match pair {
            (Some(y), Some(x)) if filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row)) => {
                Moments::of_row(y, x)
            }
            _ => Moments::default(),
        })
    }

    fn is_finite(&self) -> bool {
        (self.y.sum_of_squares + self.x.sum_of_squares).is_finite()
    }

    /// Returns the moments of the pairs of `y` and `x`, by the two-pass algorithm, which needs no division per row.
    pub fn of_pairs(y: &[f64], x: &[f64]) -> Moments {
        if y.is_empty() {
            return Moments::default();
        }
        let count = y.len() as f64;
        let variable = |values: &[f64]| {
            let origin = values[0];
            let offset = sum_of(values, values, |value, _| value - origin) / count;
            let sum_of_squares = sum_of(values, values, |value, _| (value - origin - offset).powi(2));
            Variable { origin, offset, sum_of_squares }
        };
        let of_y = variable(y);
        let mut moments = Moments { count, y: of_y, x: of_y, sum_of_products: of_y.sum_of_squares };
        if !std::ptr::eq(y, x) {
            let of_x = variable(x);
            let product = |y, x| (y - of_y.origin - of_y.offset) * (x - of_x.origin - of_x.offset);
            moments = Moments { x: of_x, sum_of_products: sum_of(y, x, product), ..moments };
        }
        match moments.is_finite() {
            true => moments,
            false => y.iter().zip(x).map(|(y, x)| Moments::of_row(*y, *x)).fold(Moments::default(), Moments::combine),
        }
    }

    /// Returns the moments of `count` groups, given the group of each pair of `y` and `x`.
    ///
    /// It sums the differences from each group's first pair, which needs no division per row. For `n` rows, this loses
    /// at most `log2(n)` bits.
    pub fn of_groups(y: &[f64], x: &[f64], groups: &[u32], count: usize) -> Vec<Moments> {
        let rows = || groups.iter().map(|group| *group as usize).zip(y.iter().zip(x));
        let mut sums = vec![Moments::default(); count];
        for (group, (y, x)) in rows() {
            let sums = &mut sums[group];
            if sums.count == 0.0 {
                sums.y.origin = *y;
                sums.x.origin = *x;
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
        for sums in sums.iter_mut().filter(|sums| sums.count > 1.0) {
            sums.sum_of_products -= sums.y.offset * (sums.x.offset / sums.count);
            for variable in [&mut sums.y, &mut sums.x] {
                variable.sum_of_squares -= variable.offset * (variable.offset / sums.count);
                variable.offset /= sums.count;
            }
        }
        if !sums.iter().all(Moments::is_finite) {
            sums.fill(Moments::default());
            rows().for_each(|(group, (y, x))| sums[group] = sums[group].combine(Moments::of_row(*y, *x)));
        }
        sums
    }

    /// Returns the names of the float columns that hold the moments of one or two `arguments`.
    pub fn state_names(arguments: usize) -> &'static [&'static str] {
        &STATE_COLUMNS[..if arguments == 1 { 4 } else { 8 }]
    }

    /// Returns the columns of [`Moments::state_names`].
    pub fn to_states(moments: &[Moments], arguments: usize) -> Vec<ArrayRef> {
        let parts: [fn(&Moments) -> f64; 8] = [
            |m| m.count,
            |m| m.y.origin,
            |m| m.y.offset,
            |m| m.y.sum_of_squares,
            |m| m.x.origin,
            |m| m.x.offset,
            |m| m.x.sum_of_squares,
            |m| m.sum_of_products,
        ];
        let column = |part| Arc::new(Float64Array::from_iter_values(moments.iter().map(part))) as ArrayRef;
        parts[..Moments::state_names(arguments).len()].iter().map(column).collect()
    }

    /// Reads the columns that [`Moments::to_states`] returns.
    ///
    /// # Panics
    /// Panics unless there are four or eight columns of floats.
    pub fn from_states(states: &[ArrayRef]) -> impl Iterator<Item = Moments> {
        let indices = if states.len() == 4 { [0, 1, 2, 3, 1, 2, 3, 3] } else { [0, 1, 2, 3, 4, 5, 6, 7] };
        let columns: [&[f64]; 8] = indices.map(|index| &**states[index].as_primitive::<Float64Type>().values());
        (0..states[0].len()).map(move |row| {
            let value = |index: usize| columns[index][row];
            let variable =
                |index| Variable { origin: value(index), offset: value(index + 1), sum_of_squares: value(index + 2) };
            Moments { count: value(0), y: variable(1), x: variable(4), sum_of_products: value(7) }
        })
    }
}

/// Returns the items of the `included` rows, or all items for `None`.
pub fn included_items<'a, T: Copy>(items: &'a [T], included: Option<&NullBuffer>) -> Cow<'a, [T]> {
    let Some(included) = included.filter(|included| included.null_count() > 0) else { return items.into() };
    let mut kept = Vec::with_capacity(items.len() - included.null_count());
    for (items, mut word) in items.chunks(64).zip(included.inner().bit_chunks().iter_padded()) {
        // With a known length, there is no check of the capacity for each row.
        kept.extend((0..word.count_ones()).map(|_| {
            let item = items[word.trailing_zeros() as usize];
            word &= word - 1;
            item
        }));
    }
    kept.into()
}

/// Calls `f` with `y` and `x` in the `included` rows that have both, and with those rows. `values` are one or two
/// columns of floats.
pub fn with_pairs<R>(
    values: &[ArrayRef],
    included: Option<&NullBuffer>,
    f: impl FnOnce(&[f64], &[f64], Option<&NullBuffer>) -> R,
) -> R {
    let included = values.iter().fold(included.cloned(), |rows, it| NullBuffer::union(rows.as_ref(), it.nulls()));
    let floats = values.iter().map(|it| included_items(it.as_primitive::<Float64Type>().values(), included.as_ref()));
    let floats: Vec<_> = floats.collect();
    f(&floats[0], &floats[floats.len() - 1], included.as_ref())
}

/// Sums a term for each pair. The independent partial sums vectorize.
fn sum_of(y: &[f64], x: &[f64], term: impl Fn(f64, f64) -> f64) -> f64 {
    let (y_chunks, y_rest) = y.as_chunks::<8>();
    let (x_chunks, x_rest) = x.as_chunks::<8>();
    let add = |sums: [f64; 8], (y, x): (&[f64; 8], &[f64; 8])| std::array::from_fn(|i| sums[i] + term(y[i], x[i]));
    let sums = y_chunks.iter().zip(x_chunks).fold([0.0; 8], add);
    sums.into_iter().chain(y_rest.iter().zip(x_rest).map(|(y, x)| term(*y, *x))).sum()
}

impl WindowSummary for Moments {
    fn from_rows(values: &[ArrayRef]) -> impl Iterator<Item = Moments> {
        Moments::per_row(values, None).filter(|row| row.count > 0.0)
    }

    #[inline]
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

/// What is computed from the moments of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Formula {
    /// The result of an SQL function, identified by its position in a private table.
    Function(usize),
    /// The moments themselves, as a struct.
    State,
}

impl Formula {
    /// Returns the formula of `function` if it is computed from the moments of its arguments.
    pub fn of(function: &AggregateUDF) -> Option<Formula> {
        let function = function.inner().downcast_ref::<MomentsFunction>()?;
        (!function.reads_states).then_some(function.formula)
    }

    /// Returns the result for each group.
    pub fn evaluate(self, groups: &[Moments]) -> ArrayRef {
        let Formula::Function(index) = self else {
            let fields = Fields::from_iter(STATE_COLUMNS.map(|name| Field::new(name, DataType::Float64, true)));
            return Arc::new(StructArray::new(fields, Moments::to_states(groups, 2), None));
        };
        match FORMULAS[index] {
            (REGR_COUNT, _) => Arc::new(Int64Array::from_iter_values(groups.iter().map(|group| group.count as i64))),
            (_, apply) => {
                Arc::new(Float64Array::from_iter(groups.iter().map(|it| (it.count > 0.0).then(|| apply(*it))?)))
            }
        }
    }

    fn evaluate_scalar(self, moments: Moments) -> ScalarValue {
        match self {
            // A window calls this for every row, and an array would cost more than the formula.
            Formula::Function(index) => match FORMULAS[index] {
                (REGR_COUNT, _) => ScalarValue::Int64(Some(moments.count as i64)),
                (_, apply) => ScalarValue::Float64((moments.count > 0.0).then(|| apply(moments)).flatten()),
            },
            Formula::State => ScalarValue::Struct(Arc::new(self.evaluate(&[moments]).as_struct().clone())),
        }
    }
}

/// A replacement with the name and signature of DataFusion's function. The variance of `DISTINCT` values is delegated
/// to the original.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct MomentsFunction {
    original: Arc<AggregateUDF>,
    formula: Formula,
    /// Whether the argument is a result of [`Formula::State`].
    reads_states: bool,
}

impl AggregateUDFImpl for MomentsFunction {
    delegate! {
        to self.original;
        fn name(&self) -> &str;
        fn aliases(&self) -> &[String];
        fn is_nullable(&self) -> bool;
    }

    fn signature(&self) -> &Signature {
        static OF_STATES: LazyLock<Signature> = LazyLock::new(|| Signature::any(1, Volatility::Immutable));
        if self.reads_states { &OF_STATES } else { self.original.signature() }
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.formula.evaluate_scalar(Moments::default()).data_type())
    }

    fn default_value(&self, _: &DataType) -> Result<ScalarValue> {
        Ok(self.formula.evaluate_scalar(Moments::default()))
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        if args.is_distinct {
            return self.original.state_fields(args);
        }
        let field = |name| Arc::new(Field::new(format_state_name(args.name, name), DataType::Float64, true));
        Ok(STATE_COLUMNS.map(field).into())
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        match (args.is_distinct, args.exprs.len()) {
            (false, _) => Ok(Box::new(MomentsAccumulator { function: self.clone(), moments: Moments::default() })),
            (true, 1) => self.original.accumulator(args),
            // DataFusion would ignore DISTINCT.
            (true, _) => sql_err!(
                FeatureNotSupported,
                "{}(DISTINCT …) is not supported; use SELECT DISTINCT in a subquery",
                self.name()
            ),
        }
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if args.is_distinct {
            return self.accumulator(args);
        }
        let formula = self.formula;
        Ok(Box::new(SlidingAccumulator::new(move |moments| formula.evaluate_scalar(moments))))
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        !args.is_distinct
    }

    fn create_groups_accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(GroupedMoments { formula: self.formula, reads_states: self.reads_states, groups: Vec::new() }))
    }
}

#[derive(Debug)]
struct MomentsAccumulator {
    function: MomentsFunction,
    moments: Moments,
}

impl Accumulator for MomentsAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        if self.function.reads_states {
            return self.merge_batch(values[0].as_struct().columns());
        }
        self.moments = self.moments.combine(with_pairs(values, None, |y, x, _| Moments::of_pairs(y, x)));
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.moments = Moments::from_states(states).fold(self.moments, Moments::combine);
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Moments::to_states(&[self.moments], 2).iter().map(|column| ScalarValue::try_from_array(column, 0)).collect()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(self.function.formula.evaluate_scalar(self.moments))
    }

    fn size(&self) -> usize {
        size_of_val(self)
    }
}

struct GroupedMoments {
    formula: Formula,
    reads_states: bool,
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
        if self.reads_states {
            return self.merge_batch(values[0].as_struct().columns(), group_indices, total_num_groups);
        }
        if filter.is_some() || total_num_groups * 4 > group_indices.len() {
            self.add(Moments::per_row(values, filter), group_indices, total_num_groups);
            return Ok(());
        }
        let groups = Vec::from_iter(group_indices.iter().map(|group| *group as u32));
        let groups = with_pairs(values, None, |y, x, rows| {
            Moments::of_groups(y, x, &included_items(&groups, rows), total_num_groups)
        });
        self.add(groups.into_iter(), &Vec::from_iter(0..total_num_groups), total_num_groups);
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], group_indices: &[usize], total_num_groups: usize) -> Result<()> {
        self.add(Moments::from_states(states), group_indices, total_num_groups);
        Ok(())
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(Moments::to_states(&emit_to.take_needed(&mut self.groups), 2))
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        if self.reads_states {
            return Ok(values[0].as_struct().columns().to_vec());
        }
        Ok(Moments::to_states(&Moments::per_row(values, filter).collect::<Vec<_>>(), 2))
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        Ok(self.formula.evaluate(&emit_to.take_needed(&mut self.groups)))
    }

    fn size(&self) -> usize {
        self.groups.capacity() * size_of::<Moments>()
    }
}
