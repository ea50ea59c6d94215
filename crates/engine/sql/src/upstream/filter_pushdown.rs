//! Keeps a condition above the operators that DataFusion 55 would incorrectly push it through.
//!
//! - An aggregate with a grand total returns a row even for empty input, so `source = 'b'` over `'a' AS source,
//!   max(aqi)` would return one row instead of none.
//! - A cast has the name of its column, so a condition on `x` would pass a window that is partitioned by `x::int`.
//! - A condition without columns passes any custom node, but gap filling can return rows for empty input.
//! - A condition receives a copy of a column's definition for each reference, however large that is.

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan};

use crate::limits::bounded_rules::{Rule, is_too_large_to_inline};
use crate::syntax::asof_join::has_subquery;
use crate::walk::any_expr;

/// Guards the rule that pushes conditions down.
pub fn guard(plan: LogicalPlan, rule: Rule) -> Result<Transformed<LogicalPlan>> {
    let mut conditions = Vec::new();
    let mut input = &plan;
    // The rule merges adjacent filters and pushes them in one step.
    while let LogicalPlan::Filter(filter) = input {
        conditions.push(&filter.predicate);
        input = &filter.input;
    }
    let resembles_column = |key: &Expr| {
        let mut columns = conditions.iter().flat_map(|condition| condition.column_refs());
        !matches!(key, Expr::Column(_)) && columns.any(|column| column.flat_name() == key.schema_name().to_string())
    };
    let must_stay = match input {
        LogicalPlan::Projection(projection) => is_too_large_to_inline(conditions.iter().copied(), &projection.expr),
        LogicalPlan::Aggregate(aggregate) => {
            has_grand_total(aggregate) || is_too_large_to_inline(conditions.iter().copied(), &aggregate.group_expr)
        }
        LogicalPlan::Window(_) => any_expr(
            input,
            |expr| matches!(expr, Expr::WindowFunction(call) if call.params.partition_by.iter().any(resembles_column)),
        )?,
        LogicalPlan::Extension(_) => {
            let mut conditions = conditions.iter().flat_map(|condition| split_conjunction(condition));
            conditions.any(|condition| !condition.any_column_refs() || has_subquery(condition))
        }
        _ => false,
    };
    if must_stay { Ok(Transformed::no(plan)) } else { rule.apply(plan) }
}

/// Returns whether the aggregate may produce a row even for empty input.
pub fn has_grand_total(aggregate: &Aggregate) -> bool {
    aggregate.group_expr.is_empty() || aggregate.group_expr.iter().any(|key| matches!(key, Expr::GroupingSet(_)))
}
