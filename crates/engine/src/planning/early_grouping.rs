//! Splits a grouping in two, so that the first part is directly above its table, where the scanning nodes compute it.
//!
//! - Grouping sets are derived from the groups of all their keys together.
//! - Below a join on tags, the rows of each series are grouped first, and the join sees one row per series. This is the
//!   eager aggregation of Yan and Larson (VLDB 1995).
//! - A string that is computed from dictionary strings, such as `upper(status)`, is computed once for each of them.
//!
//! All need aggregates that can be computed from those of subgroups: `count`, `sum`, `avg`, `min` and `max`.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Column, DFSchema, JoinType, Result};
use datafusion::datasource::source_as_provider;
use datafusion::functions_aggregate::count::count_udaf;
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::expr::AggregateFunction;
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{
    Aggregate, Expr, ExprSchemable, GroupingSet, Join, LogicalPlan, Operator, Projection, cast, lit, when,
};
use overlay_core::table::dictionary_type;
use overlay_functions::checked_sum::{self, SUMMED_TYPE};
use overlay_sql::walk::Walk;

use super::query_tables::reads_stored_table;
use super::table::OverlayTable;

/// The most projections between a grouping and its join. Inlining one can double the size of an expression.
const PROJECTIONS_MAX: usize = 2;

/// Rewrites the groupings of an optimized plan.
pub(super) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.transform_down(|plan| {
        let LogicalPlan::Aggregate(aggregate) = &plan else { return Ok(Transformed::no(plan)) };
        let split = match aggregate.group_expr.as_slice() {
            _ if aggregate.group_expr.iter().chain(&aggregate.aggr_expr).any(Expr::is_volatile) => None,
            [Expr::GroupingSet(sets)] => from_finest_groups(aggregate, sets),
            _ => below_join(aggregate).or_else(|| by_stored_strings(aggregate)),
        };
        Ok(split.map_or(Transformed::no(plan), Transformed::yes))
    });
    rewritten.data()
}

fn from_finest_groups(aggregate: &Aggregate, sets: &GroupingSet) -> Option<LogicalPlan> {
    // The second part has such an input, and must not be split again.
    if matches!(*aggregate.input, LogicalPlan::Aggregate(_)) {
        return None;
    }
    let keys = grouping_set_to_exprlist(&aggregate.group_expr).ok().filter(|keys| !keys.is_empty())?;
    let finest = keys.iter().enumerate().map(|(index, key)| (*key).clone().unalias().alias(key_name(index)));
    let split = Split::new(&aggregate.aggr_expr, aggregate.input.schema())?;
    let groups = split.first_part(Arc::clone(&aggregate.input), finest.collect())?;
    let column = |key: &Expr| keys.iter().position(|other| *other == key).map(|index| named(key_name(index)));
    let columns = |keys: &Vec<Expr>| keys.iter().map(column).collect::<Option<_>>();
    let sets = match sets {
        GroupingSet::Rollup(keys) => GroupingSet::Rollup(columns(keys)?),
        GroupingSet::Cube(keys) => GroupingSet::Cube(columns(keys)?),
        GroupingSet::GroupingSets(sets) => GroupingSet::GroupingSets(sets.iter().map(columns).collect::<Option<_>>()?),
    };
    split.second_part(groups, vec![Expr::GroupingSet(sets)], &aggregate.schema)
}

fn by_stored_strings(aggregate: &Aggregate) -> Option<LogicalPlan> {
    let columns = aggregate.input.schema();
    let is_stored =
        |column: &Column| Expr::Column(column.clone()).get_type(columns).is_ok_and(|it| it == dictionary_type());
    let is_computed_string = |key: &Expr| {
        let is_string = key.get_type(columns).is_ok_and(|it| it.is_string() || it == dictionary_type());
        is_string && key.try_as_col().is_none() && key.any_column_refs() && key.column_refs().into_iter().all(is_stored)
    };
    let keys: Vec<Expr> = aggregate.group_expr.iter().map(|key| key.clone().unalias()).collect();
    if !is_table(&aggregate.input) || !keys.iter().any(is_computed_string) {
        return None;
    }
    let mut stored = BTreeSet::new();
    let mut first_keys = Vec::new();
    let mut second_keys = Vec::new();
    for (index, key) in keys.iter().enumerate() {
        if is_computed_string(key) || key.try_as_col().is_some() {
            stored.extend(key.column_refs());
            second_keys.push(key.clone());
        } else {
            first_keys.push(key.clone().alias(key_name(index)));
            second_keys.push(named(key_name(index)));
        }
    }
    first_keys.extend(stored.into_iter().cloned().map(Expr::Column));
    let split = Split::new(&aggregate.aggr_expr, columns)?;
    let groups = split.first_part(Arc::clone(&aggregate.input), first_keys)?;
    split.second_part(groups, second_keys, &aggregate.schema)
}

fn is_table(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::SubqueryAlias(alias) => is_table(&alias.input),
        LogicalPlan::TableScan(scan) => reads_stored_table(scan),
        _ => false,
    }
}

fn below_join(aggregate: &Aggregate) -> Option<LogicalPlan> {
    let mut exprs = [aggregate.group_expr.clone(), aggregate.aggr_expr.clone()].concat();
    let mut input = aggregate.input.as_ref();
    for _ in 0..PROJECTIONS_MAX {
        let LogicalPlan::Projection(projection) = input else { break };
        exprs = exprs.into_iter().map(|expr| inline(expr, projection)).collect::<Option<_>>()?;
        input = &projection.input;
    }
    let LogicalPlan::Join(join @ Join { filter: None, .. }) = input else { return None };
    let (keys, calls) = exprs.split_at(aggregate.group_expr.len());
    // The grouped side must not get rows of NULLs, which would count as groups without rows.
    let sides: &[usize] = match join.join_type {
        JoinType::Inner => &[0, 1],
        JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti => &[0],
        JoinType::Right => &[1],
        _ => &[],
    };
    sides.iter().find_map(|side| group_side(join, *side, keys, calls, &aggregate.schema))
}

/// Groups the left (0) or the right (1) input of `join`, if all `calls` read only that.
fn group_side(join: &Join, side: usize, keys: &[Expr], calls: &[Expr], output: &DFSchema) -> Option<LogicalPlan> {
    let mut inputs = [Arc::clone(&join.left), Arc::clone(&join.right)];
    let input = Arc::clone(&inputs[side]);
    let columns = input.schema();
    // Rows that the join would drop are now evaluated too.
    let is_local =
        |expr: &Expr| expr.column_refs().into_iter().all(|it| columns.has_column(it)) && cannot_fail(expr, columns);
    let tags_of = |expr: &Expr| {
        let mut own: Vec<&Column> =
            expr.column_refs().into_iter().filter(|column| columns.has_column(column)).collect();
        own.sort();
        own.into_iter().map(|it| is_tag(&input, it).then(|| Expr::Column(it.clone()))).collect::<Option<Vec<_>>>()
    };
    let mut first_keys = Vec::new();
    for (left, right) in &join.on {
        first_keys.extend(tags_of([left, right][side]).filter(|_| !left.is_volatile() && !right.is_volatile())?);
    }
    if first_keys.is_empty() || !calls.iter().all(is_local) {
        return None;
    }
    let mut second_keys = Vec::new();
    for (index, key) in keys.iter().map(|key| key.clone().unalias()).enumerate() {
        match tags_of(&key) {
            Some(tags) => {
                first_keys.extend(tags);
                second_keys.push(key);
            }
            None if is_local(&key) && has_few_values(&key, columns) => {
                first_keys.push(key.alias(key_name(index)));
                second_keys.push(named(key_name(index)));
            }
            None => return None,
        }
    }
    let distinct_keys = first_keys.iter().enumerate().filter(|(index, key)| !first_keys[..*index].contains(key));
    let split = Split::new(calls, columns)?;
    inputs[side] = Arc::new(split.first_part(Arc::clone(&input), distinct_keys.map(|(_, key)| key.clone()).collect())?);
    let [left, right] = inputs;
    let Join { on, join_type, join_constraint, null_equality, null_aware, .. } = join.clone();
    let joined = Join::try_new(left, right, on, None, join_type, join_constraint, null_equality, null_aware).ok()?;
    split.second_part(LogicalPlan::Join(joined), second_keys, output)
}

/// The aggregates of a grouping, in three steps. Each step refers to the results of the previous one.
#[derive(Default)]
struct Split {
    first_calls: Vec<Expr>,
    second_calls: Vec<Expr>,
    results: Vec<Expr>,
}

impl Split {
    /// Returns `None` if one of the `calls` cannot be split. `columns` are those of their input.
    fn new(calls: &[Expr], columns: &DFSchema) -> Option<Split> {
        let mut split = Split::default();
        for expr in calls {
            let Expr::AggregateFunction(call) = expr.clone().unalias() else { return None };
            let [argument] = call.params.args.as_slice() else { return None };
            if call.params.distinct || !call.params.order_by.is_empty() {
                return None;
            }
            let result_type = expr.get_type(columns).ok()?;
            let with_function = |func| AggregateFunction { func, ..call.clone() };
            let sum = |partial| sum_udaf().call(vec![partial]);
            let result = match (call.func.name(), &result_type) {
                ("min" | "max" | "sum", _) => split.add(call.clone(), |partial| call.func.call(vec![partial])),
                (checked_sum::NAME, DataType::Int64) => {
                    split.add(call.clone(), |partial| call.func.call(vec![cast(partial, SUMMED_TYPE)]))
                }
                ("count", _) => {
                    let count = split.add(call.clone(), sum);
                    when(count.clone().is_not_null(), count).otherwise(lit(0_i64)).ok()?
                }
                ("avg", DataType::Float64) if argument.get_type(columns).ok()? == DataType::Float64 => {
                    split.add(with_function(sum_udaf()), sum)
                        / cast(split.add(with_function(count_udaf()), sum), result_type)
                }
                _ => return None,
            };
            split.results.push(result);
        }
        Some(split)
    }

    /// Adds a call to the first part, and one that combines its results to the second. Returns the column of the latter.
    fn add(&mut self, call: AggregateFunction, combine: impl Fn(Expr) -> Expr) -> Expr {
        let [first, second] = ["partial", "total"].map(|step| format!("__{step}_{}", self.first_calls.len()));
        self.second_calls.push(combine(named(first.clone())).alias(&second));
        self.first_calls.push(Expr::AggregateFunction(call).alias(first));
        named(second)
    }

    fn first_part(&self, input: Arc<LogicalPlan>, keys: Vec<Expr>) -> Option<LogicalPlan> {
        Aggregate::try_new(input, keys, self.first_calls.clone()).ok().map(LogicalPlan::Aggregate)
    }

    /// Returns a plan with the names and types of `output`.
    fn second_part(self, input: LogicalPlan, keys: Vec<Expr>, output: &DFSchema) -> Option<LogicalPlan> {
        let groups = Aggregate::try_new(Arc::new(input), keys, self.second_calls).ok()?;
        let key_count = groups.schema.fields().len() - groups.aggr_expr.len();
        let keys = groups.schema.columns().into_iter().take(key_count).map(Expr::Column);
        let values = keys.chain(self.results).zip(output.iter()).map(|(value, (table, field))| {
            Some(value.cast_to(field.data_type(), &groups.schema).ok()?.alias_qualified(table.cloned(), field.name()))
        });
        let values = values.collect::<Option<Vec<_>>>().filter(|values| values.len() == output.fields().len())?;
        Projection::try_new(values, Arc::new(LogicalPlan::Aggregate(groups))).ok().map(LogicalPlan::Projection)
    }
}

fn key_name(index: usize) -> String {
    format!("__key_{index}")
}

fn named(name: String) -> Expr {
    Expr::Column(Column::from_name(name))
}

/// Rewrites an expression over the output of `projection` to one over its input.
fn inline(expr: Expr, projection: &Projection) -> Option<Expr> {
    let rewritten = expr.transform_up(|part| match &part {
        Expr::Column(column) => {
            Ok(Transformed::yes(projection.expr[projection.schema.index_of_column(column)?].clone().unalias()))
        }
        _ => Ok(Transformed::no(part)),
    });
    rewritten.data().ok().filter(|expr| !expr.is_volatile())
}

/// Returns whether `plan` only selects rows of a table, and `column` is one of its tags. Floats do not count, because
/// a grouping merges the two zeros.
fn is_tag(plan: &LogicalPlan, column: &Column) -> bool {
    let Ok(index) = plan.schema().index_of_column(column) else { return false };
    let same_position = |input: &LogicalPlan| is_tag(input, &Column::from(input.schema().qualified_field(index)));
    match plan {
        LogicalPlan::SubqueryAlias(alias) => same_position(&alias.input),
        LogicalPlan::Filter(filter) => same_position(&filter.input),
        LogicalPlan::Projection(projection) => projection.expr[index]
            .clone()
            .unalias()
            .try_as_col()
            .is_some_and(|column| is_tag(&projection.input, column)),
        LogicalPlan::TableScan(scan) => source_as_provider(&scan.source).is_ok_and(|provider| {
            let Some(table) = provider.as_ref().downcast_ref::<OverlayTable>() else { return false };
            let schema = &table.pinned().schema;
            let index = scan.projection.as_ref().map_or(index, |columns| columns[index]);
            scan.fetch.is_none() && schema.is_tag(index) && !schema.columns[index].data_type.is_floating()
        }),
        _ => false,
    }
}

/// Returns whether a key is likely to have far fewer values than a series has rows.
fn has_few_values(key: &Expr, columns: &DFSchema) -> bool {
    match key {
        Expr::ScalarFunction(call) if call.name() == "date_trunc" => {
            let unit = call.args.first().and_then(Expr::as_literal).and_then(|unit| unit.try_as_str().flatten());
            unit.is_some_and(|unit| ["day", "week", "month", "quarter", "year"].contains(&&*unit.to_lowercase()))
        }
        _ => matches!(key, Expr::Case(_)) || key.get_type(columns).is_ok_and(|it| it == DataType::Boolean),
    }
}

/// Returns whether an expression has a value for every row. It errs on the side of `false`.
fn cannot_fail(expr: &Expr, columns: &DFSchema) -> bool {
    use Operator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
    let has_type = |expr: &Expr, test: fn(&DataType) -> bool| expr.get_type(columns).is_ok_and(|it| test(&it));
    let may_fail = |part: &Expr| match part {
        Expr::Column(_) | Expr::Literal(..) | Expr::Alias(_) | Expr::AggregateFunction(_) | Expr::Case(_) => false,
        Expr::IsNull(_) | Expr::IsNotNull(_) | Expr::Not(_) | Expr::InList(_) => false,
        Expr::BinaryExpr(binary) => {
            !matches!(binary.op, And | Or | Eq | NotEq | Lt | LtEq | Gt | GtEq)
                && !has_type(part, DataType::is_floating)
        }
        Expr::Cast(conversion) => {
            let is_wide = |to: &DataType| [DataType::Float64, DataType::Int64, SUMMED_TYPE].contains(to);
            let is_from_float =
                has_type(&conversion.expr, DataType::is_floating) && has_type(part, |to| *to == DataType::Float64);
            !(is_from_float || has_type(&conversion.expr, DataType::is_signed_integer) && has_type(part, is_wide))
        }
        Expr::ScalarFunction(call) => match call.name() {
            "date_trunc" => !has_few_values(part, columns),
            name => {
                !["positive_zero", "abs", "floor", "ceil"].contains(&name) || !has_type(part, DataType::is_floating)
            }
        },
        _ => true,
    };
    expr.exists(|part| Ok(may_fail(part))).is_ok_and(|fails| !fails)
}
