//! Computes percentiles and distinct counts of many rows.
//!
//! - DataFusion collects the values again for each percentile. Here all percentiles of one expression share the
//!   [`ordered`] keys of its values, and repeated keys are only counted.
//! - DataFusion counts distinct values by grouping twice, and exchanges nearly every row between threads. Here each
//!   thread fills a set for each group.
//!
//! The functions exist only in plans of the Leader that do not spill.

use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int64Array, LargeListArray, StructArray, new_null_array,
};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Float64Type, Int64Type, Schema};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{HashMap, Result, ScalarValue};
use datafusion::functions::core::get_field;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature, Volatility,
};
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use datafusion::physical_expr::expressions::{Column, Literal};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode, PhysicalGroupBy};
use datafusion::physical_plan::projection::ProjectionExec;
use overlay_columnar::ordered;
use overlay_sql::walk::Walk;

use crate::aggregation::encode_as_integers;
use crate::execution::aggregate_stages::first_stage;
use crate::execution::distinct_counts::{DistinctCounts, is_string, selected_rows};
use crate::execution::leaf::reads_many_rows;

type Plan = Arc<dyn ExecutionPlan>;
type Expr = Arc<dyn PhysicalExpr>;

/// Rewrites the eligible groupings. Must run before exchanges are inserted.
pub fn optimize(plan: Plan, options: &ConfigOptions) -> Result<Plan> {
    plan.transform_down(|plan| Ok(rewrite(&plan, options).map_or(Transformed::no(plan), Transformed::yes))).data()
}

/// Returns the grouping below `plan`, if `plan` counts the values of its last key for each value of the others.
/// DataFusion plans a lone `count(DISTINCT x)` in this way.
pub fn counted_grouping(plan: &Plan) -> Option<&AggregateExec> {
    let outer = first_stage(plan)?;
    let inner = first_stage(outer.input())?;
    let ([call], [None]) = (outer.aggr_expr(), outer.filter_expr()) else { return None };
    let mut columns = outer.group_expr().input_exprs();
    columns.extend(call.expressions());
    let is_in_place = |(index, column): (usize, &Expr)| column.downcast_ref().map(Column::index) == Some(index);
    let is_count = call.fun().name() == "count"
        && call.expressions().len() == 1
        && !outer.group_expr().has_grouping_set()
        && !inner.group_expr().has_grouping_set()
        && inner.aggr_expr().is_empty()
        && columns.len() == inner.group_expr().expr().len()
        && columns.iter().enumerate().all(is_in_place);
    is_count.then_some(inner)
}

/// A call in a rewritten grouping.
enum Call {
    Unchanged(Arc<AggregateFunctionExpr>, Option<Expr>),
    DistinctCount(Expr),
    Percentiles(Expr, Vec<Percentile>),
}

fn rewrite(plan: &Plan, options: &ConfigOptions) -> Option<Plan> {
    let stage = first_stage(plan)?;
    let is_ordered = stage.aggr_expr().iter().any(|call| !call.order_bys().is_empty());
    if stage.group_expr().has_grouping_set() || is_ordered || !reads_many_rows(stage.input()) {
        return None;
    }
    if let Some(inner) = counted_grouping(plan) {
        let ((value, _), keys) = inner.group_expr().expr().split_last()?;
        if !is_supported(value, &inner.input().schema()) {
            return None;
        }
        let grouping = new_grouping(plan, inner.input(), keys, vec![Call::DistinctCount(Arc::clone(value))])?;
        return with_schema_of(plan, grouping, &[(0, None)], options);
    }
    let rows = stage.input().schema();
    let mut calls = Vec::new();
    let mut results = Vec::new();
    for (call, filter) in stage.aggr_expr().iter().zip(stage.filter_expr()) {
        let arguments = call.expressions();
        let value = arguments.first().filter(|value| filter.is_none() && is_supported(value, &rows));
        if let Some(value) = value
            && let Some(percentile) = Percentile::of(call, &value.data_type(&rows).ok()?)
        {
            results.push(add_percentile(&mut calls, value, percentile));
            continue;
        }
        results.push((calls.len(), None));
        let is_distinct_count = call.fun().name() == "count" && call.is_distinct() && arguments.len() == 1;
        calls.push(match value {
            Some(value) if is_distinct_count => Call::DistinctCount(Arc::clone(value)),
            _ => Call::Unchanged(Arc::clone(call), filter.clone()),
        });
    }
    if calls.iter().all(|call| matches!(call, Call::Unchanged(..))) {
        return None;
    }
    let grouping = new_grouping(plan, stage.input(), stage.group_expr().expr(), calls)?;
    with_schema_of(plan, grouping, &results, options)
}

fn is_supported(value: &Expr, rows: &Schema) -> bool {
    !is_volatile(value) && value.data_type(rows).is_ok_and(|it| ordered::always_has_keys(&it) || is_string(&it))
}

/// Adds a percentile to the call for `value`. Returns the index of that call, and of the field of its result.
fn add_percentile(calls: &mut Vec<Call>, value: &Expr, percentile: Percentile) -> (usize, Option<usize>) {
    for (index, call) in calls.iter_mut().enumerate() {
        if let Call::Percentiles(other, percentiles) = call
            && Expr::eq(other, value)
        {
            percentiles.push(percentile);
            return (index, Some(percentiles.len() - 1));
        }
    }
    calls.push(Call::Percentiles(Arc::clone(value), vec![percentile]));
    (calls.len() - 1, Some(0))
}

/// Returns a grouping of `input` that has the same stages as `original`.
fn new_grouping(original: &Plan, input: &Plan, keys: &[(Expr, String)], calls: Vec<Call>) -> Option<Plan> {
    let rows = input.schema();
    let mut functions = Vec::new();
    let mut filters = Vec::new();
    for call in calls {
        let (value, percentiles) = match call {
            Call::Unchanged(function, filter) => {
                functions.push(function);
                filters.push(filter);
                continue;
            }
            Call::DistinctCount(value) => (value, Vec::new()),
            Call::Percentiles(value, percentiles) => (value, percentiles),
        };
        let value_type = value.data_type(&rows).ok()?;
        let function = ValueSet { percentiles, value_type, signature: Signature::any(1, Volatility::Immutable) };
        let name = format!("{}({value})", function.name());
        let builder = AggregateExprBuilder::new(Arc::new(AggregateUDF::from(function)), vec![value]);
        functions.push(Arc::new(builder.schema(Arc::clone(&rows)).alias(name).build().ok()?));
        filters.push(None);
    }
    let stage = |mode: AggregateMode, keys: PhysicalGroupBy, input: Plan| -> Option<Plan> {
        let stage = AggregateExec::try_new(mode, keys, functions.clone(), filters.clone(), input, Arc::clone(&rows));
        Some(Arc::new(stage.ok()?))
    };
    // Without keys, `new_single` would describe one empty grouping set instead of no grouping.
    let keys = match keys {
        [] => first_stage(original)?.group_expr().clone(),
        keys => PhysicalGroupBy::new_single(keys.to_vec()),
    };
    let mode = *original.downcast_ref::<AggregateExec>()?.mode();
    if matches!(mode, AggregateMode::Single | AggregateMode::SinglePartitioned) {
        return stage(mode, keys, Arc::clone(input));
    }
    stage(mode, keys.as_final(), stage(AggregateMode::Partial, keys, Arc::clone(input))?)
}

/// Projects `grouping` to the columns of `original`. Each of the `results` names a call, and perhaps one of its fields.
fn with_schema_of(
    original: &Plan,
    grouping: Plan,
    results: &[(usize, Option<usize>)],
    options: &ConfigOptions,
) -> Option<Plan> {
    let output = original.schema();
    let groups = grouping.schema();
    let key_count = output.fields().len().checked_sub(results.len())?;
    let column = |index: usize| Arc::new(Column::new(groups.field(index).name(), index)) as Expr;
    let mut columns: Vec<Expr> = (0..key_count).map(column).collect();
    for (call, field) in results {
        let mut value = column(key_count + call);
        if let Some(field) = field {
            let name: Expr = Arc::new(Literal::new(ScalarValue::Utf8(Some(field_name(*field)))));
            let options = Arc::new(options.clone());
            value = Arc::new(ScalarFunctionExpr::try_new(get_field(), vec![value, name], &groups, options).ok()?);
        }
        columns.push(value);
    }
    let names = output.fields().iter().map(|field| field.name().clone());
    let columns: Vec<(Expr, String)> = columns.into_iter().zip(names).collect();
    let projection: Plan = Arc::new(ProjectionExec::try_new(columns, grouping).ok()?);
    (projection.schema() == output).then_some(projection)
}

fn field_name(index: usize) -> String {
    format!("p{index}")
}

/// A percentile. A fraction is given by its bits, so that it can be hashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Percentile {
    Median,
    Continuous { ascending_fraction: u64 },
    Discrete { fraction: u64, is_descending: bool },
}

impl Percentile {
    /// Recognizes a call. DataFusion does not expose the direction of `WITHIN GROUP`, so it is tried on two values.
    fn of(call: &AggregateFunctionExpr, value_type: &DataType) -> Option<Percentile> {
        if call.is_distinct() || is_string(value_type) {
            return None;
        }
        let result_for = |values: ArrayRef| {
            let mut accumulator = call.create_accumulator().ok()?;
            accumulator.update_batch(&[values]).ok()?;
            accumulator.evaluate().ok()
        };
        match (call.fun().name(), value_type) {
            ("median", DataType::Float64) => Some(Percentile::Median),
            ("percentile_cont", DataType::Float64) => match result_for(Arc::new(Float64Array::from(vec![0.0, 1.0])))? {
                ScalarValue::Float64(Some(fraction)) => {
                    Some(Percentile::Continuous { ascending_fraction: fraction.to_bits() })
                }
                _ => None,
            },
            ("percentile_disc", _) => {
                let arguments = call.expressions();
                let literal = arguments.get(1)?.downcast_ref::<Literal>()?;
                let ScalarValue::Float64(Some(fraction)) = literal.value() else { return None };
                let keys = Int64Array::from(vec![0, 1]);
                let values = ordered::from_keys(&keys, value_type).ok()?;
                if ordered::keys(values.as_ref())? != keys {
                    return None;
                }
                let ascending = ScalarValue::try_from_array(&values, discrete_index(*fraction, 2)).ok()?;
                let is_descending = result_for(values)? != ascending;
                Some(Percentile::Discrete { fraction: fraction.to_bits(), is_descending })
            }
            _ => None,
        }
    }

    /// Returns the position among `count` values in ascending order, which may lie between two. `count` is at least 1.
    fn position(self, count: usize) -> f64 {
        let last = count - 1;
        match self {
            Percentile::Median => 0.5 * last as f64,
            Percentile::Continuous { ascending_fraction } => f64::from_bits(ascending_fraction) * last as f64,
            Percentile::Discrete { fraction, is_descending } => {
                let index = discrete_index(f64::from_bits(fraction), count);
                (if is_descending { last - index } else { index }) as f64
            }
        }
    }
}

/// Returns the first index that covers at least `fraction` of `count` values.
fn discrete_index(fraction: f64, count: usize) -> usize {
    ((fraction * count as f64).ceil() as usize).clamp(1, count) - 1
}

/// Returns a struct of the `percentiles` of its argument, or the number of distinct values if there are none.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ValueSet {
    percentiles: Vec<Percentile>,
    value_type: DataType,
    signature: Signature,
}

impl ValueSet {
    fn fields(&self) -> Fields {
        (0..self.percentiles.len()).map(|index| Field::new(field_name(index), self.value_type.clone(), true)).collect()
    }

    fn groups(&self) -> Box<dyn GroupsAccumulator> {
        if self.percentiles.is_empty() {
            Box::new(DistinctCounts::new(&self.value_type))
        } else {
            Box::new(Percentiles { function: self.clone(), groups: Vec::new(), bytes: 0 })
        }
    }
}

impl AggregateUDFImpl for ValueSet {
    fn name(&self) -> &str {
        if self.percentiles.is_empty() { "distinct_count" } else { "percentiles" }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(if self.percentiles.is_empty() { DataType::Int64 } else { DataType::Struct(self.fields()) })
    }

    fn is_nullable(&self) -> bool {
        !self.percentiles.is_empty()
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let field =
            |name: &str, data_type: DataType| Arc::new(Field::new(format_state_name(args.name, name), data_type, true));
        if self.percentiles.is_empty() {
            return Ok(vec![field("values", DataType::LargeBinary)]);
        }
        let list = DataType::LargeList(key_field());
        Ok(vec![field("listed", list.clone()), field("counted", list)])
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let mut group = OneGroup(parking_lot::Mutex::new(self.groups()));
        // This creates the group, which has a result even without rows.
        group.update_batch(&[new_null_array(&self.value_type, 0)])?;
        Ok(Box::new(group))
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(self.groups())
    }
}

fn key_field() -> FieldRef {
    Arc::new(Field::new_list_field(DataType::Int64, true))
}

/// The lengths at which a list is tested for repeated keys. The tests cost at most a third more than the last one.
const TRIAL_LENGTHS: [usize; 3] = [1 << 12, 1 << 14, 1 << 16];

/// The mean number of adjacent rows of one group from which they are added together.
const RUN_ROWS_MIN: usize = 8;

/// The keys of one group in no order. Measurements repeat, so they are counted if that takes less memory than a list.
#[derive(Default)]
struct GroupKeys {
    list: Vec<i64>,
    histogram: Option<Box<Histogram>>,
}

#[derive(Default)]
struct Histogram {
    counts: HashMap<i64, usize>,
    total: usize,
}

impl Histogram {
    /// Counts `keys`, unless fewer than three quarters of them are repetitions.
    fn of_repeated(keys: &[i64]) -> Option<Box<Histogram>> {
        let mut histogram = Histogram::default();
        for chunk in keys.chunks(256) {
            histogram.add(chunk);
            if histogram.counts.len() > keys.len() / 4 {
                return None;
            }
        }
        Some(Box::new(histogram))
    }

    fn add(&mut self, keys: &[i64]) {
        self.total += keys.len();
        for key in keys {
            *self.counts.entry(*key).or_default() += 1;
        }
    }

    /// Returns the keys at `indices` in ascending order.
    fn select(&self, indices: &[usize]) -> Vec<i64> {
        let mut ends: Vec<(i64, usize)> = self.counts.iter().map(|(key, count)| (*key, *count)).collect();
        ends.sort_unstable();
        let mut total = 0;
        for (_, count) in &mut ends {
            total += *count;
            *count = total;
        }
        indices.iter().map(|index| ends[ends.partition_point(|(_, end)| end <= index)].0).collect()
    }
}

impl GroupKeys {
    fn count(&self) -> usize {
        self.list.len() + self.histogram.as_ref().map_or(0, |histogram| histogram.total)
    }

    fn bytes(&self) -> usize {
        // An entry and its control byte, divided by the maximum load factor of 7/8.
        let histogram = self.histogram.as_ref().map_or(0, |it| size_of::<Histogram>() + it.counts.capacity() * 20);
        self.list.capacity() * size_of::<i64>() + histogram
    }

    fn add(&mut self, keys: &[i64]) {
        if let Some(histogram) = &mut self.histogram {
            histogram.add(keys);
            if histogram.counts.len() > histogram.total / 2 {
                self.stop_counting();
            }
            return;
        }
        let earlier = self.list.len();
        self.list.extend_from_slice(keys);
        if TRIAL_LENGTHS.iter().any(|length| earlier < *length && *length <= self.list.len()) {
            self.histogram = Histogram::of_repeated(&self.list);
            if self.histogram.is_some() {
                self.list = Vec::new();
            }
        }
    }

    /// Lists a key, unless that would allocate memory or could reach one of the [`TRIAL_LENGTHS`].
    fn try_push(&mut self, key: i64) -> bool {
        let has_room = self.list.len() < self.list.capacity() && !(self.list.len() + 1).is_power_of_two();
        if has_room {
            self.list.push(key);
        }
        has_room
    }

    fn stop_counting(&mut self) {
        let Some(histogram) = self.histogram.take() else { return };
        self.list.reserve(histogram.total);
        for (key, count) in &histogram.counts {
            self.list.extend(std::iter::repeat_n(*key, *count));
        }
    }

    /// Adds a state: listed keys, and keys that are each followed by their count.
    fn merge(&mut self, listed: &[i64], counted: &[i64]) {
        self.list.extend_from_slice(listed);
        for [key, count] in counted.as_chunks::<2>().0 {
            let histogram = self.histogram.get_or_insert_default();
            *histogram.counts.entry(*key).or_default() += *count as usize;
            histogram.total += *count as usize;
        }
    }

    /// Returns the keys at `indices` in ascending order. The indices must strictly ascend.
    fn select(mut self, indices: &[usize]) -> Vec<i64> {
        if let Some(histogram) = &mut self.histogram
            && histogram.total >= self.list.len()
        {
            histogram.add(&self.list);
            return histogram.select(indices);
        }
        self.stop_counting();
        let mut start = 0;
        let mut keys = Vec::with_capacity(indices.len());
        for index in indices {
            keys.push(*self.list[start..].select_nth_unstable(index - start).1);
            start = index + 1;
        }
        keys
    }
}

/// The keys on either side of a percentile, and the weight of the higher one.
#[derive(Clone, Copy)]
struct Neighbors {
    low: i64,
    high: i64,
    weight: f64,
}

/// Returns the neighbors of each percentile. The group must not be empty.
fn neighbors(group: GroupKeys, percentiles: &[Percentile]) -> Vec<Neighbors> {
    let positions: Vec<f64> = percentiles.iter().map(|percentile| percentile.position(group.count())).collect();
    let mut indices: Vec<usize> = positions.iter().flat_map(|it| [it.floor() as usize, it.ceil() as usize]).collect();
    indices.sort_unstable();
    indices.dedup();
    let keys = group.select(&indices);
    let key = |position: f64| keys[indices.partition_point(|index| *index < position as usize)];
    positions.iter().map(|it| Neighbors { low: key(it.floor()), high: key(it.ceil()), weight: it.fract() }).collect()
}

/// Returns a percentile of each group.
fn percentile_column(groups: &[Option<Neighbors>], percentile: Percentile, value_type: &DataType) -> Result<ArrayRef> {
    let lows: Int64Array = groups.iter().map(|group| group.map(|it| it.low)).collect();
    let lows = ordered::from_keys(&lows, value_type)?;
    if matches!(percentile, Percentile::Discrete { .. }) {
        return Ok(lows);
    }
    let highs: Int64Array = groups.iter().map(|group| group.map(|it| it.high)).collect();
    let highs = ordered::from_keys(&highs, value_type)?;
    let pairs = lows.as_primitive::<Float64Type>().iter().zip(highs.as_primitive::<Float64Type>().iter());
    let values = pairs.zip(groups).map(|((low, high), group)| {
        let (low, high) = low.zip(high)?;
        let weight = group.as_ref()?.weight;
        Some(match percentile {
            _ if weight == 0.0 => low,
            Percentile::Median => low.midpoint(high),
            _ => low + (high - low) * weight,
        })
    });
    Ok(Arc::new(values.collect::<Float64Array>()))
}

/// The accumulator of percentiles. Its state has the two lists that [`GroupKeys::merge`] takes.
struct Percentiles {
    function: ValueSet,
    groups: Vec<GroupKeys>,
    /// The total of the groups' bytes.
    bytes: usize,
}

impl Percentiles {
    fn add(&mut self, mut keys: &[i64], group_indices: &[usize]) {
        let changes = group_indices.windows(2).filter(|pair| pair[0] != pair[1]).count();
        if changes > keys.len() / RUN_ROWS_MIN {
            for (key, group) in keys.iter().zip(group_indices) {
                if !self.groups[*group].try_push(*key) {
                    self.add_run(&[*key], *group);
                }
            }
            return;
        }
        for run in group_indices.chunk_by(|left, right| left == right) {
            let (run_keys, rest) = keys.split_at(run.len());
            keys = rest;
            self.add_run(run_keys, run[0]);
        }
    }

    fn add_run(&mut self, keys: &[i64], group: usize) {
        let group = &mut self.groups[group];
        self.bytes -= group.bytes();
        group.add(keys);
        self.bytes += group.bytes();
    }

    fn take(&mut self, emit_to: EmitTo) -> Vec<GroupKeys> {
        let groups = emit_to.take_needed(&mut self.groups);
        self.bytes -= groups.iter().map(GroupKeys::bytes).sum::<usize>();
        groups
    }
}

fn lists_of(lengths: Vec<usize>, keys: Vec<i64>) -> Result<ArrayRef> {
    let keys = Arc::new(Int64Array::from(keys));
    Ok(Arc::new(LargeListArray::try_new(key_field(), OffsetBuffer::from_lengths(lengths), keys, None)?))
}

fn each_list(lists: &ArrayRef) -> impl Iterator<Item = &[i64]> {
    let lists = lists.as_list::<i64>();
    let keys: &[i64] = lists.values().as_primitive::<Int64Type>().values();
    lists.value_offsets().windows(2).map(move |offsets| &keys[offsets[0] as usize..offsets[1] as usize])
}

impl GroupsAccumulator for Percentiles {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        filter: Option<&BooleanArray>,
        total_num_groups: usize,
    ) -> Result<()> {
        self.groups.resize_with(total_num_groups, GroupKeys::default);
        let keys = encode_as_integers(values[0].as_ref())?;
        if keys.null_count() == 0 && filter.is_none() {
            self.add(keys.values(), group_indices);
            return Ok(());
        }
        let rows = selected_rows(&keys, filter);
        let selected: Vec<i64> = rows.iter().map(|row| keys.value(*row)).collect();
        let groups: Vec<usize> = rows.iter().map(|row| group_indices[*row]).collect();
        self.add(&selected, &groups);
        Ok(())
    }

    fn merge_batch(&mut self, values: &[ArrayRef], group_indices: &[usize], total_num_groups: usize) -> Result<()> {
        self.groups.resize_with(total_num_groups, GroupKeys::default);
        for ((listed, counted), group) in each_list(&values[0]).zip(each_list(&values[1])).zip(group_indices) {
            let group = &mut self.groups[*group];
            self.bytes -= group.bytes();
            group.merge(listed, counted);
            self.bytes += group.bytes();
        }
        Ok(())
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let groups = self.take(emit_to);
        let ValueSet { percentiles, value_type, .. } = &self.function;
        let mut columns: Vec<Vec<Option<Neighbors>>> = vec![vec![None; groups.len()]; percentiles.len()];
        for (row, group) in groups.into_iter().enumerate() {
            if group.count() > 0 {
                for (column, found) in columns.iter_mut().zip(neighbors(group, percentiles)) {
                    column[row] = Some(found);
                }
            }
        }
        let columns = columns.iter().zip(percentiles).map(|(column, it)| percentile_column(column, *it, value_type));
        Ok(Arc::new(StructArray::try_new(self.function.fields(), columns.collect::<Result<_>>()?, None)?))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let groups = self.take(emit_to);
        let listed_lengths: Vec<usize> = groups.iter().map(|group| group.list.len()).collect();
        let counted_lengths: Vec<usize> =
            groups.iter().map(|group| group.histogram.as_ref().map_or(0, |it| 2 * it.counts.len())).collect();
        let mut listed: Vec<i64> = Vec::with_capacity(listed_lengths.iter().sum());
        let mut counted: Vec<i64> = Vec::with_capacity(counted_lengths.iter().sum());
        for group in groups {
            listed.extend_from_slice(&group.list);
            if let Some(histogram) = &group.histogram {
                counted.extend(histogram.counts.iter().flat_map(|(key, count)| [*key, *count as i64]));
            }
        }
        Ok(vec![lists_of(listed_lengths, listed)?, lists_of(counted_lengths, counted)?])
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let keys = encode_as_integers(values[0].as_ref())?;
        let mut lengths = vec![0; keys.len()];
        let mut selected = Vec::new();
        for row in selected_rows(&keys, filter) {
            lengths[row] = 1;
            selected.push(keys.value(row));
        }
        Ok(vec![lists_of(lengths, selected)?, lists_of(vec![0; keys.len()], Vec::new())?])
    }

    fn size(&self) -> usize {
        self.groups.capacity() * size_of::<GroupKeys>() + self.bytes
    }
}

/// The accumulator of an aggregate without keys. The lock only makes it `Sync`.
struct OneGroup(parking_lot::Mutex<Box<dyn GroupsAccumulator>>);

impl Debug for OneGroup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OneGroup").finish_non_exhaustive()
    }
}

impl Accumulator for OneGroup {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.get_mut().update_batch(values, &vec![0; values[0].len()], None, 1)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.0.get_mut().merge_batch(states, &vec![0; states[0].len()], 1)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        ScalarValue::try_from_array(&self.0.get_mut().evaluate(EmitTo::All)?, 0)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let states = self.0.get_mut().state(EmitTo::All)?;
        states.iter().map(|state| ScalarValue::try_from_array(state, 0)).collect()
    }

    fn size(&self) -> usize {
        self.0.lock().size()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_keys_in_every_representation() {
        let repeated: Vec<i64> = (0..10_000).map(|row| row % 100 - 50).collect();
        let distinct: Vec<i64> = (0..30_000).map(|row| row * 7919 % 30_011).collect();
        for (parts, is_counted) in [
            (vec![&repeated[..100]], false),
            (vec![&repeated[..]], true),
            (vec![&distinct[..]], false),
            (vec![&repeated[..], &distinct[..]], false),
        ] {
            // The merged list is shorter than the counted keys, or longer.
            for listed in [&distinct[..10], &distinct[..]] {
                let mut keys = parts.concat();
                let mut group = GroupKeys::default();
                keys.chunks(1000).for_each(|chunk| group.add(chunk));
                assert_eq!(group.histogram.is_some(), is_counted);
                group.merge(listed, &[-70, 2, 3, 1]);
                keys.extend_from_slice(listed);
                keys.extend([-70, -70, 3]);
                keys.sort_unstable();
                assert_eq!(group.count(), keys.len());
                let indices = [0, 1, 2, keys.len() / 2, keys.len() - 1];
                assert_eq!(group.select(&indices), indices.map(|index| keys[index]));
            }
        }
    }
}
