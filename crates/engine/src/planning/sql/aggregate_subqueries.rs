//! `EXISTS` and `IN` over a total, such as `EXISTS (SELECT max(x) FROM t WHERE t.y = outside.y)`.
//!
//! A total has one row, also of no rows, so that this EXISTS is true. DataFusion 55 makes a join of the subquery, in
//! which who has no partner finds nothing. Where the total is all that there is, the answer is known, or that of a
//! comparison, which it computes right. Where a HAVING or an OFFSET decides about the row, it is refused.

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Result, not_impl_err};
use datafusion::logical_expr::expr::{Exists, InSubquery};
use datafusion::logical_expr::{Expr, FetchType, LogicalPlan, SkipType, lit};

/// Writes out such conditions of a filter.
pub fn rewrite(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Filter(mut filter) = plan else { return Ok(Transformed::no(plan)) };
    let written = filter.predicate.transform_down(|expr| match expr {
        Expr::Exists(Exists { subquery, negated }) => Ok(match rows_of(&subquery.subquery)? {
            Cardinality::One => Transformed::yes(lit(!negated)),
            Cardinality::Any => Transformed::no(Expr::Exists(Exists { subquery, negated })),
        }),
        Expr::InSubquery(InSubquery { expr, subquery, negated }) => Ok(match (rows_of(&subquery.subquery)?, negated) {
            (Cardinality::One, false) => Transformed::yes((*expr).eq(Expr::ScalarSubquery(subquery))),
            (Cardinality::One, true) => Transformed::yes((*expr).not_eq(Expr::ScalarSubquery(subquery))),
            (Cardinality::Any, _) => Transformed::no(Expr::InSubquery(InSubquery { expr, subquery, negated })),
        }),
        other => Ok(Transformed::no(other)),
    })?;
    filter.predicate = written.data;
    Ok(Transformed::new_transformed(LogicalPlan::Filter(filter), written.transformed))
}

/// How many rows a subquery has, whatever the row outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cardinality {
    /// One, because it is a total of what is looked for.
    One,
    /// It depends on what is found.
    Any,
}

/// Fails where it looks outside and a row that is always there is taken away again.
fn rows_of(plan: &LogicalPlan) -> Result<Cardinality> {
    let looks_outside = !plan.all_out_ref_exprs().is_empty();
    let depends = || if looks_outside { refused() } else { Ok(Cardinality::Any) };
    match plan {
        LogicalPlan::Aggregate(aggregate) if aggregate.group_expr.is_empty() => Ok(Cardinality::One),
        LogicalPlan::Projection(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::Distinct(_)
        | LogicalPlan::Window(_) => plan.inputs().first().map_or(Ok(Cardinality::Any), |input| rows_of(input)),
        LogicalPlan::Limit(limit) if !matches!(limit.get_skip_type()?, SkipType::Literal(0)) => depends(),
        LogicalPlan::Limit(limit) => match rows_of(&limit.input)? {
            Cardinality::One if !matches!(limit.get_fetch_type()?, FetchType::Literal(Some(1..) | None)) => depends(),
            rows => Ok(rows),
        },
        other => {
            // One that does not look outside itself is a table like any other.
            let is_total = |input: &&LogicalPlan| {
                !input.all_out_ref_exprs().is_empty() && !matches!(rows_of(input), Ok(Cardinality::Any))
            };
            if other.inputs().iter().any(is_total) { refused() } else { Ok(Cardinality::Any) }
        }
    }
}

fn refused() -> Result<Cardinality> {
    not_impl_err!("Subquery that looks outside and has a total with a HAVING, or an OFFSET")
}
