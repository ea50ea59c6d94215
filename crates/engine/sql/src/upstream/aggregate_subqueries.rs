//! Rewrites `EXISTS` and `IN` over an ungrouped aggregate, such as `EXISTS (SELECT max(x) FROM t WHERE t.y =
//! outside.y)`.
//!
//! An ungrouped aggregate returns one row even for empty input, so this EXISTS is always true. DataFusion 55
//! decorrelates the subquery into a join, in which outer rows without a match find nothing. If the subquery always
//! returns one row, EXISTS becomes a constant and IN becomes a comparison with a scalar subquery, which DataFusion
//! computes correctly. A correlated subquery is rejected if HAVING or OFFSET may remove the row.

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::expr::{Exists, InSubquery};
use datafusion::logical_expr::{Expr, FetchType, LogicalPlan, SkipType, lit};
use overlay_functions::sql_err;

use crate::error::UNSUPPORTED_SUBQUERY;
use crate::walk::Walk;

/// Rewrites `EXISTS` and `IN` over an ungrouped aggregate in the predicate of a filter.
pub fn rewrite(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Filter(mut filter) = plan else { return Ok(Transformed::no(plan)) };
    let rewritten = filter.predicate.transform_down(|expr| match expr {
        Expr::Exists(Exists { subquery, negated }) => Ok(match cardinality(&subquery.subquery)? {
            Cardinality::One => Transformed::yes(lit(!negated)),
            Cardinality::Any => Transformed::no(Expr::Exists(Exists { subquery, negated })),
        }),
        Expr::InSubquery(InSubquery { expr, subquery, negated }) => {
            Ok(match (cardinality(&subquery.subquery)?, negated) {
                (Cardinality::One, false) => Transformed::yes((*expr).eq(Expr::ScalarSubquery(subquery))),
                (Cardinality::One, true) => Transformed::yes((*expr).not_eq(Expr::ScalarSubquery(subquery))),
                (Cardinality::Any, _) => Transformed::no(Expr::InSubquery(InSubquery { expr, subquery, negated })),
            })
        }
        other => Ok(Transformed::no(other)),
    })?;
    filter.predicate = rewritten.data;
    Ok(Transformed::new_transformed(LogicalPlan::Filter(filter), rewritten.transformed))
}

/// Returns whether a subquery always has exactly one row. Fails if [`rewrite`] would reject it.
pub(crate) fn has_one_row(plan: &LogicalPlan) -> Result<bool> {
    Ok(cardinality(plan)? == Cardinality::One)
}

/// The number of rows that a subquery returns, independent of the outer row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cardinality {
    /// Exactly one, because the subquery is an ungrouped aggregate.
    One,
    /// The number depends on the data.
    Any,
}

/// Returns the cardinality of a subquery. Fails for a correlated subquery in which a clause such as HAVING or OFFSET
/// may remove the single row of an ungrouped aggregate.
fn cardinality(plan: &LogicalPlan) -> Result<Cardinality> {
    let is_correlated = !plan.all_out_ref_exprs().is_empty();
    let data_dependent = || if is_correlated { unsupported() } else { Ok(Cardinality::Any) };
    match plan {
        LogicalPlan::Aggregate(aggregate) if aggregate.group_expr.is_empty() => Ok(Cardinality::One),
        LogicalPlan::Projection(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::Distinct(_)
        | LogicalPlan::Window(_) => plan.inputs().first().map_or(Ok(Cardinality::Any), |input| cardinality(input)),
        LogicalPlan::Limit(limit) if !matches!(limit.get_skip_type()?, SkipType::Literal(0)) => data_dependent(),
        LogicalPlan::Limit(limit) => match cardinality(&limit.input)? {
            Cardinality::One if !matches!(limit.get_fetch_type()?, FetchType::Literal(Some(1..) | None)) => {
                data_dependent()
            }
            rows => Ok(rows),
        },
        other => {
            // An uncorrelated input behaves like an ordinary table.
            let is_correlated_aggregate = |input: &&LogicalPlan| {
                !input.all_out_ref_exprs().is_empty() && !matches!(cardinality(input), Ok(Cardinality::Any))
            };
            if other.inputs().iter().any(is_correlated_aggregate) { unsupported() } else { Ok(Cardinality::Any) }
        }
    }
}

fn unsupported() -> Result<Cardinality> {
    sql_err!(FeatureNotSupported, "{UNSUPPORTED_SUBQUERY}")
}
