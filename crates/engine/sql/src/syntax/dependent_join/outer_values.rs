//! Computes a `VALUES` list that refers to an outer query. Its rows are numbered, and `CASE` selects the values of each.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{JoinType, Result};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Case, Expr, Join, LogicalPlan, LogicalPlanBuilder, Values, ident, lit};

use crate::walk::Walk;

/// Returns `list` as a projection of row numbers. `number` is an unused column name.
pub(super) fn as_projection(list: &Values, number: &str) -> Result<LogicalPlan> {
    let fields = list.schema.fields().iter().enumerate();
    let selected = fields.map(|(index, field)| column_value(list, index, number).alias(field.name()));
    row_numbers(list, number)?.project(selected)?.build()
}

/// Lowers a join with `LATERAL (VALUES ...)`, which needs no domain and reads its left side once. Returns `None` for
/// another subquery, and for a join that may pad rows.
pub(super) fn join_directly(join: &Join, number: &str) -> Result<Option<LogicalPlan>> {
    let Some(list) = renamed_list(&join.right) else { return Ok(None) };
    let equalities = join.on.iter().map(|(left, right)| left.clone().eq(right.clone()));
    let condition = conjunction(equalities.chain(join.filter.clone())).unwrap_or_else(|| lit(true));
    if join.join_type != JoinType::Inner && condition != lit(true) {
        return Ok(None);
    }
    let left = join.left.schema();
    let mut selected: Vec<Expr> = left.columns().into_iter().map(Expr::Column).collect();
    for (index, output) in join.right.schema().columns().into_iter().enumerate() {
        let value = column_value(list, index, number).transform_up(|part| match part {
            Expr::OuterReferenceColumn(_, column) if left.has_column(&column) => {
                Ok(Transformed::yes(Expr::Column(column)))
            }
            other => Ok(Transformed::no(other)),
        })?;
        selected.push(value.data.alias_qualified(output.relation, output.name));
    }
    let repeated = row_numbers(list, number)?.cross_join(join.left.as_ref().clone())?;
    repeated.project(selected)?.filter(condition)?.build().map(Some)
}

/// Returns the list that `plan` is, apart from the names of its columns.
fn renamed_list(plan: &LogicalPlan) -> Option<&Values> {
    match plan {
        LogicalPlan::Values(list) => Some(list),
        LogicalPlan::Subquery(subquery) => renamed_list(&subquery.subquery),
        LogicalPlan::SubqueryAlias(alias) => renamed_list(&alias.input),
        LogicalPlan::Projection(select) => {
            let list = renamed_list(&select.input)?;
            let selected = select.expr.iter().cloned().map(Expr::unalias);
            selected.eq(select.input.schema().columns().into_iter().map(Expr::Column)).then_some(list)
        }
        _ => None,
    }
}

fn row_numbers(list: &Values, number: &str) -> Result<LogicalPlanBuilder> {
    let rows = (0..list.values.len()).map(|row| vec![lit(row as i64)]).collect();
    LogicalPlanBuilder::values(rows)?.project([ident("column1").alias(number)])
}

/// Returns the value of column `index` in the row whose number is in the column `number`.
fn column_value(list: &Values, index: usize, number: &str) -> Expr {
    let mut branches = Vec::new();
    for (row, values) in list.values.iter().enumerate() {
        branches.push((Box::new(ident(number).eq(lit(row as i64))), Box::new(values[index].clone().unalias())));
    }
    match branches.pop() {
        Some((_, only)) if branches.is_empty() => *only,
        last => Expr::Case(Case::new(None, branches, last.map(|(_, value)| value))),
    }
}
