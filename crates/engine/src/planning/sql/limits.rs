//! Conditions and offsets that stay where the statement has them.
//!
//! - DataFusion 55 moves a condition that names no column below an aggregate, also where this has a row for no rows at
//!   all: `source = 'b'` over `'a' AS source, max(aqi)` gives one. So a LIMIT that nothing reaches stands
//!   between: no condition moves below one. In a subquery that looks outside there can be none; there the condition is
//!   tied to the columns of the aggregate.
//! - It drops the order below an OFFSET without a LIMIT (datafusion#23534), so a LIMIT that nothing reaches is added.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, Result};
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{Expr, Limit, LogicalPlan, lit};

use crate::functions::opaque::opaque;

/// More rows than there can be, with room for an offset above it.
pub const EVERY_ROW: i64 = 1 << 62;

/// Ties the conditions of a filter, and gives an offset its limit.
pub fn rewrite(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Limit(mut limit) if limit.skip.is_some() && limit.fetch.is_none() => {
            limit.fetch = Some(Box::new(lit(EVERY_ROW)));
            Ok(Transformed::yes(LogicalPlan::Limit(limit)))
        }
        LogicalPlan::Filter(mut filter) => {
            let totals = columns_over_totals(&filter.input);
            if totals.is_empty() {
                return Ok(Transformed::no(LogicalPlan::Filter(filter)));
            }
            if filter.input.all_out_ref_exprs().is_empty() && !filter.predicate.contains_outer() {
                filter.input = Arc::new(with_limits(Arc::unwrap_or_clone(filter.input))?);
                return Ok(Transformed::yes(LogicalPlan::Filter(filter)));
            }
            let tie = |condition: Expr| {
                let is_about_totals = condition.column_refs().into_iter().all(|column| totals.contains(column));
                match is_about_totals {
                    true => opaque(condition, totals.iter().cloned().map(Expr::Column)),
                    false => condition,
                }
            };
            let conditions = split_conjunction_owned(filter.predicate).into_iter().map(tie);
            filter.predicate = conjunction(conditions).unwrap_or_else(|| lit(true));
            Ok(Transformed::yes(LogicalPlan::Filter(filter)))
        }
        other => Ok(Transformed::no(other)),
    }
}

/// The plan with a limit that nothing reaches above each aggregate that has a total row.
fn with_limits(plan: LogicalPlan) -> Result<LogicalPlan> {
    match plan {
        LogicalPlan::Limit(_) => Ok(plan),
        LogicalPlan::Aggregate(aggregate) if is_total(&aggregate.group_expr) => {
            let input = Arc::new(LogicalPlan::Aggregate(aggregate));
            Ok(LogicalPlan::Limit(Limit { skip: None, fetch: Some(Box::new(lit(EVERY_ROW))), input }))
        }
        other => Ok(other.map_children(|child| with_limits(child).map(Transformed::yes))?.data),
    }
}

/// The columns that come out of an aggregate with a total row. Of a join only those of that side.
fn columns_over_totals(plan: &LogicalPlan) -> Vec<Column> {
    match plan {
        LogicalPlan::Join(join) => {
            let mut columns = columns_over_totals(&join.left);
            columns.extend(columns_over_totals(&join.right));
            columns.retain(|column| join.schema.has_column(column));
            columns
        }
        other if has_total(other) => other.schema().columns(),
        _ => Vec::new(),
    }
}

/// Whether there is such an aggregate below.
fn has_total(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(aggregate) if is_total(&aggregate.group_expr) => true,
        other => other.inputs().into_iter().any(has_total),
    }
}

/// Whether these keys leave a row that stands for all rows, even if there are none.
fn is_total(keys: &[Expr]) -> bool {
    keys.is_empty() || keys.iter().any(|key| matches!(key, Expr::GroupingSet(_)))
}
