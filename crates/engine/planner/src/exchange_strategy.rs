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

/// A physical optimizer rule, and what takes its place in the second plan of a statement, which spills.
pub struct Rule {
    pub(crate) first_plan: PhysicalRule,
    pub(crate) second_plan: Option<PhysicalRule>,
}

impl Rule {
    /// Creates a rule from a function that preserves the schema of the plan. The second plan omits it.
    pub(crate) fn new(name: &'static str, optimize: Optimize) -> Rule {
        Rule { first_plan: physical_rule(name, optimize), second_plan: None }
    }

    /// Wraps a rule of DataFusion, which every plan needs.
    pub(crate) fn of_datafusion(rule: PhysicalRule) -> Rule {
        Rule { first_plan: rule, second_plan: None }.can_spill()
    }

    /// Declares that the rule's operators spill, or need no more memory than those that they replace.
    pub(crate) fn can_spill(self) -> Rule {
        Rule { second_plan: Some(Arc::clone(&self.first_plan)), ..self }
    }

    /// Gives the second plan a variant of the rule.
    pub(crate) fn spilling_as(self, name: &'static str, optimize: Optimize) -> Rule {
        Rule { second_plan: Some(physical_rule(name, optimize)), ..self }
    }

    pub(crate) fn name(&self) -> &str {
        self.first_plan.name()
    }
}

/// Wraps a function that preserves the schema of the plan.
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
    fn rules(&self, single_node_rules: Vec<Rule>) -> Vec<Rule>;
}
