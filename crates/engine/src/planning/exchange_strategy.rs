//! How a plan is spread over the nodes: the one place where another way than [`TreeExchange`] would come in.
//!
//! A strategy may put operators of its own into a physical plan, and give parts of the plan to its leaves. It does not
//! choose holders or paths, and cannot lose a row in silence: it reads through leaves, whose coverage is judged.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;

use super::leaf::OverlayScanExec;
use super::{aggregate_pushdown, top_k_pushdown};

/// A step from one physical plan to the next.
pub type PhysicalRule = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

type Optimize = fn(Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>>;

/// Creates a rule from a function that preserves the schema of the plan.
pub(super) fn physical_rule(name: &'static str, optimize: Optimize) -> PhysicalRule {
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

    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        (self.optimize)(plan)
    }
}

/// What `strategies.exchange` of the configuration names.
pub trait ExchangeStrategy {
    /// All rules that a plan goes through, in their order, out of those that make it fit for one node.
    fn rules(&self, for_one_node: Vec<PhysicalRule>) -> Vec<PhysicalRule>;
}

/// Holders group their zones and find their first rows, nodes on the way merge, and the Leader does the rest. Data cross
/// the links of the overlay, towards the Leader, and nothing else.
pub struct TreeExchange;

impl ExchangeStrategy for TreeExchange {
    /// Its own come first, before anything is put between an operator and its leaf.
    fn rules(&self, for_one_node: Vec<PhysicalRule>) -> Vec<PhysicalRule> {
        let own = [
            physical_rule("aggregate_pushdown", aggregate_pushdown::optimize),
            physical_rule("top_pushdown", top_k_pushdown::optimize),
            physical_rule("why_rows_travel", annotate_leaves),
        ];
        own.into_iter().chain(for_one_node).collect()
    }
}

/// Changes no plan: tells the leaves that were given no stage what is done with their rows, for EXPLAIN.
fn annotate_leaves(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    tell_leaves(&plan, None);
    Ok(plan)
}

/// The operator nearest to a leaf is the one that needs its rows.
fn tell_leaves(plan: &Arc<dyn ExecutionPlan>, above: Option<&str>) {
    let why = match plan.name() {
        name if name.contains("Join") => Some("joins are computed at the Leader"),
        name if name.contains("Window") => Some("windows are computed at the Leader"),
        "FilterExec" => Some("holders cannot evaluate all of the condition"),
        "AggregateExec" => Some("the aggregate does not stand directly above the table"),
        name if name.starts_with("SortExec") && plan.fetch().is_some() => {
            Some("holders find only the first 4,096 rows, in an order of columns")
        }
        _ => above,
    };
    // Of a mere count no row travels.
    let leaf = plan.downcast_ref::<OverlayScanExec>().filter(|leaf| !leaf.projection().is_empty());
    if let (Some(leaf), Some(why)) = (leaf, why) {
        leaf.sends_rows_because(why.to_owned());
    }
    plan.children().into_iter().for_each(|below| tell_leaves(below, why));
}
