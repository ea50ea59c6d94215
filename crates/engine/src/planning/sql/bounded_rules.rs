//! Optimizer rules that make no plan without end.
//!
//! DataFusion writes what a column stands for in its place when it moves a condition below a projection. Where each of
//! a chain of subqueries names a column of the one before twice, a condition of a few bytes becomes gigabytes, past
//! every account of memory, and nothing ends it. So what a rule has written is measured before the next one reads it,
//! and a plan that nobody waits for any more is given up between two steps.

use std::cell::RefCell;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::optimizer::Optimizer;
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};
use overlay_scheduler::cancellation::Stop;

/// The most columns that the expressions of one plan node name, those that are a column alone not counted. A statement
/// that the gate lets in has some hundred in all.
const NAMED_COLUMNS_MAX: usize = 2000;

thread_local! {
    /// Raised when nobody waits any more for the plan that this thread optimises.
    static UNWANTED: RefCell<Option<Stop>> = const { RefCell::new(None) };
}

/// All logical rules of DataFusion's, and these, held to the bound.
pub fn bounded_rules(
    own: impl IntoIterator<Item = Arc<dyn OptimizerRule + Send + Sync>>,
) -> Vec<Arc<dyn OptimizerRule + Send + Sync>> {
    let rules = Optimizer::new().rules.into_iter().chain(own);
    rules.map(|rule| Arc::new(BoundedRule(rule)) as Arc<dyn OptimizerRule + Send + Sync>).collect()
}

/// Optimises on this thread, until `stop` is raised.
pub fn while_wanted<T>(stop: &Stop, optimise: impl FnOnce() -> T) -> T {
    struct Forget;
    impl Drop for Forget {
        fn drop(&mut self) {
            UNWANTED.set(None);
        }
    }
    UNWANTED.set(Some(stop.clone()));
    let _when_done = Forget;
    optimise()
}

#[derive(Debug)]
struct BoundedRule(Arc<dyn OptimizerRule + Send + Sync>);

impl OptimizerRule for BoundedRule {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let reason = UNWANTED.with_borrow(|stop| stop.as_ref().and_then(Stop::reason));
        if let Some(reason) = reason {
            return plan_err!("planning was given up: {reason}");
        }
        let rewritten = self.0.rewrite(plan, config)?;
        // What is moved down stands in a new node below.
        let mut written = std::iter::once(&rewritten.data).chain(rewritten.data.inputs());
        if rewritten.transformed && written.any(is_too_long) {
            return plan_err!(
                "the statement is too long when written out; name fewer columns in each of its subqueries"
            );
        }
        Ok(rewritten)
    }
}

/// Whether the expressions of this node name too many columns.
fn is_too_long(plan: &LogicalPlan) -> bool {
    let mut named = 0;
    let walked = plan.apply_expressions(|expr| {
        if matches!(expr, Expr::Column(_)) {
            return Ok(TreeNodeRecursion::Continue);
        }
        expr.apply(|part| {
            named += usize::from(matches!(part, Expr::Column(_)));
            Ok(if named > NAMED_COLUMNS_MAX { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })
    });
    named > NAMED_COLUMNS_MAX || walked.is_err()
}
