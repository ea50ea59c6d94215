//! Wraps the optimizer rules to apply their guards, to limit plan growth and to support cancellation.
//!
//! When DataFusion pushes a condition below a projection, it inlines the definition of each column. If each subquery in
//! a chain references a column of the previous one twice, a condition of a few bytes grows to gigabytes, without memory
//! accounting or a way to stop it. The output of each rule is therefore measured before the next rule runs, and a
//! cancelled query is abandoned between rules.

use std::cell::RefCell;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};
use overlay_functions::sql_err;
use overlay_scheduler::cancellation::CancelToken;

use crate::walk::{PlanWalk, Walk};

/// The maximum number of column references in the expressions of one plan node, not counting bare columns. An accepted
/// statement has a few hundred in total.
const COLUMN_REFERENCES_MAX: usize = 2000;

thread_local! {
    /// The cancellation token of the query that this thread is optimizing.
    static CANCEL_TOKEN: RefCell<Option<CancelToken>> = const { RefCell::new(None) };
}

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

/// Runs `optimize` on this thread. The bounded rules fail once `cancel_token` is cancelled.
pub fn with_cancellation<T>(cancel_token: &CancelToken, optimize: impl FnOnce() -> T) -> T {
    struct ClearTokenOnDrop;
    impl Drop for ClearTokenOnDrop {
        fn drop(&mut self) {
            CANCEL_TOKEN.set(None);
        }
    }
    CANCEL_TOKEN.set(Some(cancel_token.clone()));
    let _guard = ClearTokenOnDrop;
    optimize()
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
        let reason = CANCEL_TOKEN.with_borrow(|token| token.as_ref().and_then(CancelToken::reason));
        if let Some(reason) = reason {
            return plan_err!("planning was interrupted: {reason}");
        }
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
