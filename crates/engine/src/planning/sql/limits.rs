//! Inserts an unreachable LIMIT to block two incorrect optimizations in DataFusion 55.
//!
//! - DataFusion pushes a condition that references no column below an aggregate, even if the aggregate returns a row
//!   for empty input. `source = 'b'` over `'a' AS source, max(aqi)` then returns one row instead of none. A LIMIT above
//!   the aggregate prevents this, because conditions are never pushed below a LIMIT. A correlated subquery cannot
//!   contain a LIMIT, so there the condition is made to depend on the aggregate's columns.
//! - DataFusion drops the sort below an OFFSET that has no LIMIT (datafusion#23534).

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, Result};
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{Expr, Limit, LogicalPlan, lit};

use crate::functions::opaque::opaque;

/// A row limit that is never reached, and to which an offset can be added without overflow.
pub const UNREACHABLE_LIMIT: i64 = 1 << 62;

/// Keeps a filter above any grand-total aggregate, and adds a LIMIT to an OFFSET that has none.
pub fn rewrite(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Limit(mut limit) if limit.skip.is_some() && limit.fetch.is_none() => {
            limit.fetch = Some(Box::new(lit(UNREACHABLE_LIMIT)));
            Ok(Transformed::yes(LogicalPlan::Limit(limit)))
        }
        LogicalPlan::Filter(mut filter) => {
            let total_columns = columns_over_totals(&filter.input);
            if total_columns.is_empty() {
                return Ok(Transformed::no(LogicalPlan::Filter(filter)));
            }
            if filter.input.all_out_ref_exprs().is_empty() && !filter.predicate.contains_outer() {
                filter.input = Arc::new(with_limits(Arc::unwrap_or_clone(filter.input))?);
                return Ok(Transformed::yes(LogicalPlan::Filter(filter)));
            }
            let keep_above_aggregate = |condition: Expr| {
                let uses_only_totals = condition.column_refs().into_iter().all(|column| total_columns.contains(column));
                match uses_only_totals {
                    true => opaque(condition, total_columns.iter().cloned().map(Expr::Column)),
                    false => condition,
                }
            };
            let conditions = split_conjunction_owned(filter.predicate).into_iter().map(keep_above_aggregate);
            filter.predicate = conjunction(conditions).unwrap_or_else(|| lit(true));
            Ok(Transformed::yes(LogicalPlan::Filter(filter)))
        }
        other => Ok(Transformed::no(other)),
    }
}

/// Inserts an unreachable LIMIT above each aggregate that produces a grand-total row.
fn with_limits(plan: LogicalPlan) -> Result<LogicalPlan> {
    match plan {
        LogicalPlan::Limit(_) => Ok(plan),
        LogicalPlan::Aggregate(aggregate) if produces_grand_total(&aggregate.group_expr) => {
            let input = Arc::new(LogicalPlan::Aggregate(aggregate));
            Ok(LogicalPlan::Limit(Limit { skip: None, fetch: Some(Box::new(lit(UNREACHABLE_LIMIT))), input }))
        }
        other => Ok(other.map_children(|child| with_limits(child).map(Transformed::yes))?.data),
    }
}

/// Returns the output columns that derive from an aggregate with a grand-total row. For a join, only the sides that
/// contain such an aggregate contribute.
fn columns_over_totals(plan: &LogicalPlan) -> Vec<Column> {
    match plan {
        LogicalPlan::Join(join) => {
            let mut columns = columns_over_totals(&join.left);
            columns.extend(columns_over_totals(&join.right));
            columns.retain(|column| join.schema.has_column(column));
            columns
        }
        other if has_grand_total(other) => other.schema().columns(),
        _ => Vec::new(),
    }
}

/// Returns whether the plan contains an aggregate with a grand-total row.
fn has_grand_total(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(aggregate) if produces_grand_total(&aggregate.group_expr) => true,
        other => other.inputs().into_iter().any(has_grand_total),
    }
}

/// Returns whether grouping by `keys` may produce a grand-total row, which exists even for empty input.
fn produces_grand_total(keys: &[Expr]) -> bool {
    keys.is_empty() || keys.iter().any(|key| matches!(key, Expr::GroupingSet(_)))
}
