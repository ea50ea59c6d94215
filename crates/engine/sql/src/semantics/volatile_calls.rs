//! Each call of `random()` or `uuid()` is evaluated once per row of its plan node.
//!
//! Many rewrites, DataFusion's and ours, copy, merge or move expressions: `coalesce` and `BETWEEN` repeat an operand,
//! equal conditions are merged, and `HAVING random() < 0.5` is pushed below its aggregate. So before any of them runs,
//! each call becomes a column of a projection below its node. A column may be copied freely, and DataFusion pushes no
//! condition through the projection that computes it. Neither function has arguments or can fail, so evaluating it for
//! rows that a `CASE` would skip is harmless.
//!
//! [`super::volatile_copies`] handles the copies that the SQL planner makes before this rule runs.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Column, JoinType, Result};
use datafusion::config::ConfigOptions;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, Filter, LogicalPlan, LogicalPlanBuilder, lit};
use datafusion::optimizer::AnalyzerRule;
use overlay_functions::opaque::opaque;
use overlay_functions::sql_err;

use crate::walk::{PlanWalk, Walk, any_expr, any_node};

/// An analyzer rule that extracts volatile calls into columns. It must be the first analyzer rule.
#[derive(Debug)]
pub struct VolatileCalls;

impl AnalyzerRule for VolatileCalls {
    fn name(&self) -> &str {
        "volatile_calls"
    }

    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        if !any_node(&plan, is_volatile_node)? {
            return Ok(plan);
        }
        let mut calls = ExtractedCalls::default();
        plan.transform_up_deep(|node| calls.rewrite(node)).data()
    }
}

fn is_volatile_node(node: &LogicalPlan) -> Result<bool> {
    any_expr(node, Expr::is_volatile_node)
}

fn unsupported<T>(context: &str) -> Result<T> {
    sql_err!(
        FeatureNotSupported,
        "random() and uuid() are not supported in {context}; compute them as a column of a subquery in FROM"
    )
}

#[derive(Default)]
struct ExtractedCalls {
    /// The number of calls in the whole plan so far.
    count: u64,
    /// The columns to compute below the current node.
    columns: Vec<Expr>,
    /// The keys of the current node, before and after the extraction.
    keys: Vec<(Expr, Expr)>,
}

impl ExtractedCalls {
    fn rewrite(&mut self, node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        // A correlated subquery becomes a join, which would evaluate the call once instead of once per outer row.
        if let LogicalPlan::Subquery(subquery) = &node
            && !subquery.outer_ref_columns.is_empty()
            && any_node(&subquery.subquery, is_volatile_node)?
        {
            return unsupported("a subquery that refers to the outer query");
        }
        if !is_volatile_node(&node)? {
            return Ok(Transformed::no(node));
        }
        let node = match node {
            LogicalPlan::Join(mut join) if join.join_type == JoinType::Inner && join.on.is_empty() => {
                let condition = join.filter.take().unwrap_or_else(|| lit(true));
                LogicalPlan::Filter(Filter::try_new(condition, Arc::new(LogicalPlan::Join(join)))?)
            }
            LogicalPlan::Join(_) => return unsupported("the condition of an outer join"),
            LogicalPlan::Values(_) | LogicalPlan::Limit(_) => return Ok(Transformed::no(node)),
            other => other,
        };
        let output = node.schema().columns().into_iter().map(Expr::Column);
        let names = NamePreserver::new(&node);
        let is_distinct_on = matches!(node, LogicalPlan::Distinct(_));
        let node = node.map_exprs(|expr| {
            let name = names.save(&expr);
            let expr = if is_distinct_on { self.extract_key(expr) } else { self.extract(expr) }?;
            Ok(Transformed::yes(name.restore(expr)))
        })?;
        self.keys.clear();
        let node = node.data.map_children(|input| {
            let columns = input.schema().columns().into_iter().map(Expr::Column).chain(self.columns.drain(..));
            Ok(Transformed::yes(LogicalPlanBuilder::from(input).project(columns)?.build()?))
        })?;
        Ok(Transformed::yes(match node.data.recompute_schema()? {
            // These nodes would expose the new columns in their output.
            node @ (LogicalPlan::Filter(_) | LogicalPlan::Sort(_) | LogicalPlan::Window(_)) => {
                LogicalPlanBuilder::from(node).project(output)?.build()?
            }
            node => node,
        }))
    }

    /// Replaces each call by a new column.
    fn extract(&mut self, expr: Expr) -> Result<Expr> {
        let replaced = expr.transform_down(|expr| match expr {
            Expr::GroupingSet(_) if expr.is_volatile() => unsupported("ROLLUP, CUBE or GROUPING SETS"),
            Expr::WindowFunction(mut call) => {
                let params = &mut call.params;
                for key in params.partition_by.iter_mut().chain(params.order_by.iter_mut().map(|key| &mut key.expr)) {
                    *key = self.extract_key(std::mem::take(key))?;
                }
                Ok(Transformed::yes(Expr::WindowFunction(call)))
            }
            call if call.is_volatile_node() => {
                self.count += 1;
                let name = format!("__volatile_{}", self.count);
                // The unique counter value prevents the optimizer from merging two calls.
                self.columns.push(opaque(call, [lit(self.count)]).alias(&name));
                // The optimizer would inline the call again if the column were referenced only once.
                let column = Expr::Column(Column::new_unqualified(name));
                Ok(Transformed::yes(opaque(column.clone(), [column])))
            }
            other => Ok(Transformed::no(other)),
        });
        replaced.data()
    }

    /// Like `extract`, but maps equal keys to the same columns, so that functions over one window see the same order.
    fn extract_key(&mut self, key: Expr) -> Result<Expr> {
        if let Some((_, extracted)) = self.keys.iter().find(|(original, _)| *original == key) {
            return Ok(extracted.clone());
        }
        let extracted = self.extract(key.clone())?;
        self.keys.push((key, extracted.clone()));
        Ok(extracted)
    }
}
