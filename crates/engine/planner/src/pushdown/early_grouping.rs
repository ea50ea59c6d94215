//! Splits a grouping in two, so that the first part is directly above its table, where the scanning nodes compute it.
//!
//! - Grouping sets are derived from the groups of all their keys together.
//! - A string that is computed from dictionary strings, such as `upper(status)`, is computed once for each of them.
//!   So is a regular expression on plain strings, which costs more than grouping them.
//!
//! Both need aggregates that can be computed from those of subgroups: `count`, `sum`, `avg`, `min`, `max`, and those
//! of [`moments`].

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Column, DFSchema, Result};
use datafusion::functions_aggregate::count::count_udaf;
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::expr::AggregateFunction;
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{Aggregate, Expr, ExprSchemable, GroupingSet, LogicalPlan, Projection, cast, lit, when};
use overlay_core::table::dictionary_type;
use overlay_functions::checked_sum::{self, SUMMED_TYPE};
use overlay_functions::moments;
use overlay_sql::walk::Walk;

use crate::tables::query_tables::reads_stored_table;

/// Rewrites the groupings of an optimized plan.
pub(crate) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.transform_down(|plan| {
        let LogicalPlan::Aggregate(aggregate) = &plan else { return Ok(Transformed::no(plan)) };
        let split = match aggregate.group_expr.as_slice() {
            _ if aggregate.group_expr.iter().chain(&aggregate.aggr_expr).any(Expr::is_volatile) => None,
            [Expr::GroupingSet(sets)] => from_finest_groups(aggregate, sets),
            _ => by_stored_strings(aggregate),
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
    let split = Split::new(&aggregate.aggr_expr, aggregate.input.schema(), &[])?;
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
    let has_type =
        |column: &Column, wanted| Expr::Column(column.clone()).get_type(columns).is_ok_and(|it| it == wanted);
    let is_computed_string = |key: &Expr| -> bool {
        let is_string = key.get_type(columns).is_ok_and(|it| it.is_string() || it == dictionary_type());
        let is_stored =
            |column| has_type(column, dictionary_type()) || has_type(column, DataType::Utf8) && has_regex(key);
        is_string && key.try_as_col().is_none() && key.any_column_refs() && key.column_refs().into_iter().all(is_stored)
    };
    let keys: Vec<Expr> = aggregate.group_expr.iter().map(|key| key.clone().unalias()).collect();
    if !is_scannable(&aggregate.input) || !keys.iter().any(is_computed_string) {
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
    let split = Split::new(&aggregate.aggr_expr, columns, &first_keys)?;
    let groups = split.first_part(Arc::clone(&aggregate.input), first_keys)?;
    split.second_part(groups, second_keys, &aggregate.schema)
}

fn has_regex(key: &Expr) -> bool {
    let is_regex = |part: &Expr| matches!(part, Expr::ScalarFunction(call) if call.name().starts_with("regexp_"));
    key.exists(|part| Ok(is_regex(part))).unwrap_or(false)
}

/// Returns whether a grouping above `plan` may be pushed down.
fn is_scannable(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Projection(_) | LogicalPlan::Join(_) => {
            plan.inputs().into_iter().any(is_scannable)
        }
        LogicalPlan::TableScan(scan) => reads_stored_table(scan),
        _ => false,
    }
}

/// The aggregates of a grouping, in three steps. Each step refers to the results of the previous one.
#[derive(Default)]
struct Split {
    first_calls: Vec<Expr>,
    second_calls: Vec<Expr>,
    results: Vec<Expr>,
}

impl Split {
    /// Returns `None` if one of the `calls` cannot be split. `columns` are those of their input, and `keys` are among
    /// those of the first part.
    fn new(calls: &[Expr], columns: &DFSchema, keys: &[Expr]) -> Option<Split> {
        let mut split = Split::default();
        for expr in calls {
            let Expr::AggregateFunction(call) = expr.clone().unalias() else { return None };
            if call.params.distinct || !call.params.order_by.is_empty() {
                return None;
            }
            let result_type = expr.get_type(columns).ok()?;
            let with_function = |func| AggregateFunction { func, ..call.clone() };
            let sum = |partial| sum_udaf().call(vec![partial]);
            if let Some([first, second]) = moments::split(&call.func) {
                let result = split.add(with_function(Arc::new(first)), |partial| second.call(vec![partial]));
                split.results.push(result);
                continue;
            }
            let [argument] = call.params.args.as_slice() else { return None };
            let result = match (call.func.name(), &result_type) {
                ("min" | "max", _) if call.params.filter.is_none() && keys.contains(argument) => {
                    split.add_second(Expr::AggregateFunction(call))
                }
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
        let first = format!("__partial_{}", self.first_calls.len());
        self.first_calls.push(Expr::AggregateFunction(call).alias(&first));
        self.add_second(combine(named(first)))
    }

    /// Adds a call to the second part, and returns its column.
    fn add_second(&mut self, call: Expr) -> Expr {
        let name = format!("__total_{}", self.second_calls.len());
        self.second_calls.push(call.alias(&name));
        named(name)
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
