//! Computes percentiles and distinct counts of many rows from the [`ordered`] keys of their values.
//!
//! - DataFusion collects the values again for each percentile. Here all percentiles of one expression share a list,
//!   and each continues the selection where the previous one ended.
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
use datafusion::common::{HashSet, Result, ScalarValue};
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
        if !has_keys(value, &inner.input().schema()) {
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
        let value = arguments.first().filter(|value| filter.is_none() && has_keys(value, &rows));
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

fn has_keys(value: &Expr, rows: &Schema) -> bool {
    !is_volatile(value) && value.data_type(rows).is_ok_and(|data_type| ordered::always_has_keys(&data_type))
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
        if call.is_distinct() {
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
            Box::new(Groups::<HashSet<i64>> { function: self.clone(), groups: Vec::new(), capacity: 0 })
        } else {
            Box::new(Groups::<Vec<i64>> { function: self.clone(), groups: Vec::new(), capacity: 0 })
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
        Ok(vec![Arc::new(Field::new(format_state_name(args.name, "keys"), DataType::LargeList(key_field()), true))])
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

/// The keys of one group.
trait Keys: Default + Extend<i64> + IntoIterator<Item = i64> + Send + Sync + 'static {
    /// The bytes for each key of the capacity.
    const SLOT_BYTES: usize;

    fn add(&mut self, key: i64);

    fn count(&self) -> usize;

    fn slots(&self) -> usize;

    /// Returns the result of `function` for each group.
    fn finish(groups: Vec<Self>, function: &ValueSet) -> Result<ArrayRef>;
}

impl Keys for HashSet<i64> {
    /// A key and its control byte, divided by the maximum load factor of 7/8.
    const SLOT_BYTES: usize = 11;

    fn add(&mut self, key: i64) {
        self.insert(key);
    }

    fn count(&self) -> usize {
        self.len()
    }

    fn slots(&self) -> usize {
        self.capacity()
    }

    fn finish(groups: Vec<Self>, _: &ValueSet) -> Result<ArrayRef> {
        Ok(Arc::new(Int64Array::from_iter_values(groups.iter().map(|keys| keys.len() as i64))))
    }
}

impl Keys for Vec<i64> {
    const SLOT_BYTES: usize = size_of::<i64>();

    fn add(&mut self, key: i64) {
        self.push(key);
    }

    fn count(&self) -> usize {
        self.len()
    }

    fn slots(&self) -> usize {
        self.capacity()
    }

    fn finish(mut groups: Vec<Self>, function: &ValueSet) -> Result<ArrayRef> {
        let mut indices = Vec::new();
        for keys in groups.iter_mut().filter(|keys| !keys.is_empty()) {
            indices.clear();
            for percentile in &function.percentiles {
                let position = percentile.position(keys.len());
                indices.extend([position.floor() as usize, position.ceil() as usize]);
            }
            indices.sort_unstable();
            indices.dedup();
            let mut start = 0;
            for index in &indices {
                keys[start..].select_nth_unstable(index - start);
                start = index + 1;
            }
        }
        let columns = function.percentiles.iter().map(|it| percentile_column(&groups, *it, &function.value_type));
        Ok(Arc::new(StructArray::try_new(function.fields(), columns.collect::<Result<_>>()?, None)?))
    }
}

/// Returns a percentile of each group. The keys next to its position must be where sorting would put them.
fn percentile_column(groups: &[Vec<i64>], percentile: Percentile, value_type: &DataType) -> Result<ArrayRef> {
    let values_at = |round: fn(f64) -> f64| {
        let key = |keys: &Vec<i64>| (!keys.is_empty()).then(|| keys[round(percentile.position(keys.len())) as usize]);
        ordered::from_keys(&groups.iter().map(key).collect::<Int64Array>(), value_type)
    };
    let lows = values_at(f64::floor)?;
    if matches!(percentile, Percentile::Discrete { .. }) {
        return Ok(lows);
    }
    let highs = values_at(f64::ceil)?;
    let pairs = lows.as_primitive::<Float64Type>().iter().zip(highs.as_primitive::<Float64Type>().iter());
    let values = pairs.zip(groups).map(|((low, high), keys)| {
        let (low, high) = low.zip(high)?;
        let weight = percentile.position(keys.len()).fract();
        Some(match percentile {
            _ if weight == 0.0 => low,
            Percentile::Median => low.midpoint(high),
            _ => low + (high - low) * weight,
        })
    });
    Ok(Arc::new(values.collect::<Float64Array>()))
}

struct Groups<K> {
    function: ValueSet,
    groups: Vec<K>,
    /// The total of the groups' slots.
    capacity: usize,
}

impl<K: Keys> Groups<K> {
    fn take(&mut self, emit_to: EmitTo) -> Vec<K> {
        let groups = emit_to.take_needed(&mut self.groups);
        self.capacity -= groups.iter().map(K::slots).sum::<usize>();
        groups
    }
}

fn is_selected(keys: &Int64Array, filter: Option<&BooleanArray>, row: usize) -> bool {
    keys.is_valid(row) && filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row))
}

fn state_of(lengths: Vec<usize>, keys: Vec<i64>) -> Result<Vec<ArrayRef>> {
    let keys = Arc::new(Int64Array::from(keys));
    Ok(vec![Arc::new(LargeListArray::try_new(key_field(), OffsetBuffer::from_lengths(lengths), keys, None)?)])
}

impl<K: Keys> GroupsAccumulator for Groups<K> {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        filter: Option<&BooleanArray>,
        total_num_groups: usize,
    ) -> Result<()> {
        self.groups.resize_with(total_num_groups, K::default);
        let keys = encode_as_integers(values[0].as_ref())?;
        let takes_all = keys.null_count() == 0 && filter.is_none();
        for (row, (key, group)) in keys.values().iter().zip(group_indices).enumerate() {
            if takes_all || is_selected(&keys, filter, row) {
                let group = &mut self.groups[*group];
                let slots = group.slots();
                group.add(*key);
                self.capacity += group.slots() - slots;
            }
        }
        Ok(())
    }

    fn merge_batch(&mut self, values: &[ArrayRef], group_indices: &[usize], total_num_groups: usize) -> Result<()> {
        self.groups.resize_with(total_num_groups, K::default);
        let lists = values[0].as_list::<i64>();
        let keys: &[i64] = lists.values().as_primitive::<Int64Type>().values();
        for (offsets, group) in lists.value_offsets().windows(2).zip(group_indices) {
            let group = &mut self.groups[*group];
            let slots = group.slots();
            group.extend(keys[offsets[0] as usize..offsets[1] as usize].iter().copied());
            self.capacity += group.slots() - slots;
        }
        Ok(())
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let groups = self.take(emit_to);
        K::finish(groups, &self.function)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let groups = self.take(emit_to);
        let lengths: Vec<usize> = groups.iter().map(K::count).collect();
        let mut keys: Vec<i64> = Vec::with_capacity(lengths.iter().sum());
        for group in groups {
            keys.extend(group);
        }
        state_of(lengths, keys)
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let keys = encode_as_integers(values[0].as_ref())?;
        let lengths: Vec<usize> = (0..keys.len()).map(|row| usize::from(is_selected(&keys, filter, row))).collect();
        let selected = (0..keys.len()).filter(|row| lengths[*row] > 0).map(|row| keys.value(row)).collect();
        state_of(lengths, selected)
    }

    fn size(&self) -> usize {
        self.groups.capacity() * size_of::<K>() + self.capacity * K::SLOT_BYTES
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
        Ok(vec![ScalarValue::LargeList(Arc::new(states[0].as_list::<i64>().clone()))])
    }

    fn size(&self) -> usize {
        self.0.lock().size()
    }
}
