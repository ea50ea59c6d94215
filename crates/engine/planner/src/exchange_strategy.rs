//! The interface of the strategies that distribute a plan across the nodes; see [`crate::distribution`].
//!
//! A strategy may insert operators into a physical plan and push parts of the plan into its leaves. It does not choose
//! replicas or paths. It cannot lose rows silently, because it reads through leaves, whose coverage is checked.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use overlay_sql::limits::allow_list::PhysicalRule;

type Optimize = fn(Arc<dyn ExecutionPlan>, &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>>;

/// Creates a rule from a function that preserves the schema of the plan.
pub(crate) fn physical_rule(name: &'static str, optimize: Optimize) -> PhysicalRule {
    Arc::new(FunctionRule { name, optimize })
}

#[derive(Debug)]
struct FunctionRule {
    name: &'static str,
    optimize: Optimize,
}

impl PhysicalOptimizerRule for FunctionRule {
    fn name(&self) -> &str {
        self.name
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, options: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        (self.optimize)(plan, options)
    }
}

/// A distribution strategy, selected by the configuration key `strategies.exchange`.
pub trait ExchangeStrategy {
    /// Returns all physical optimizer rules in order, given the rules for single-node execution.
    fn rules(&self, single_node_rules: Vec<PhysicalRule>) -> Vec<PhysicalRule>;
}
