//! Wraps the optimizer rules to apply their guards and to limit plan growth.
//!
//! When DataFusion pushes a condition below a projection, it inlines the definition of each column. If each subquery in
//! a chain references a column of the previous one twice, a condition of a few bytes grows to gigabytes, without memory
//! accounting or a way to stop it. The output of each rule is therefore measured before the next rule runs. One step can
//! multiply two large expressions, which [`is_too_large_to_inline`] foresees.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};
use overlay_functions::sql_err;

use super::interruption::checkpoint;
use crate::walk::{PlanWalk, Walk};

/// The maximum number of column references in the expressions of one plan node, not counting bare columns. An accepted
/// statement has a few hundred in total.
const COLUMN_REFERENCES_MAX: usize = 2000;
/// The number of column references up to which inlining is always allowed.
const FEW_REFERENCES: usize = 4;
/// The most expression nodes that inlining may create in one step: about 30 MB.
const INLINED_NODES_MAX: usize = 250_000;

/// A logical optimizer rule.
pub type LogicalRule = Arc<dyn OptimizerRule + Send + Sync>;

/// Runs in place of a rule, and applies it only to plans on which it is correct.
pub type Guard = fn(LogicalPlan, Rule) -> Result<Transformed<LogicalPlan>>;

/// The guard of a rule without known defects.
pub const UNGUARDED: Guard = |plan, rule| rule.apply(plan);

/// A rule with the configuration of the current query.
#[derive(Clone, Copy)]
pub struct Rule<'a> {
    inner: &'a dyn OptimizerRule,
    pub config: &'a dyn OptimizerConfig,
}

impl Rule<'_> {
    /// Applies the rule without its guard.
    pub fn apply(self, plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        self.inner.rewrite(plan, self.config)
    }
}

/// Wraps a rule with its guard and the size check.
pub fn bounded(rule: LogicalRule, guard: Guard) -> LogicalRule {
    Arc::new(BoundedRule { rule, guard })
}

/// Returns whether replacing the columns in `users` by some of the `definitions` could create too many nodes.
pub(crate) fn is_too_large_to_inline<'a>(users: impl IntoIterator<Item = &'a Expr>, definitions: &[Expr]) -> bool {
    let is_column = |part: &Expr| usize::from(matches!(part, Expr::Column(_)));
    let references: usize = users.into_iter().map(|user| sum_over_nodes(user, is_column)).sum();
    let nodes = |part: &Expr| match part {
        Expr::Literal(value, _) => 1 + value.size() / size_of::<Expr>(),
        _ => 1,
    };
    references > FEW_REFERENCES
        && definitions.iter().any(|definition| sum_over_nodes(definition, nodes) > INLINED_NODES_MAX / references)
}

fn sum_over_nodes(expr: &Expr, weight: impl Fn(&Expr) -> usize) -> usize {
    let mut sum = 0;
    let walked = expr.apply(|part| {
        sum += weight(part);
        Ok(TreeNodeRecursion::Continue)
    });
    walked.map_or(INLINED_NODES_MAX, |_| sum)
}

#[derive(Debug)]
struct BoundedRule {
    rule: LogicalRule,
    guard: Guard,
}

impl OptimizerRule for BoundedRule {
    fn name(&self) -> &str {
        self.rule.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.rule.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        checkpoint();
        let rewritten = (self.guard)(plan, Rule { inner: self.rule.as_ref(), config })?;
        // A pushed-down expression ends up in a new child node, so check the inputs too.
        let mut nodes = std::iter::once(&rewritten.data).chain(rewritten.data.inputs());
        if rewritten.transformed && nodes.any(is_too_large) {
            return sql_err!(
                ProgramLimitExceeded,
                "statement is too complex after its subqueries are inlined; use fewer column references in each \
                     subquery"
            );
        }
        Ok(rewritten)
    }
}

/// Returns whether the expressions of this node contain too many column references.
fn is_too_large(plan: &LogicalPlan) -> bool {
    let mut references = 0;
    let walked = plan.apply_exprs(|expr| {
        if matches!(expr, Expr::Column(_)) {
            return Ok(TreeNodeRecursion::Continue);
        }
        expr.apply(|part| {
            references += usize::from(matches!(part, Expr::Column(_)));
            Ok(if references > COLUMN_REFERENCES_MAX { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })
    });
    references > COLUMN_REFERENCES_MAX || walked.is_err()
}
