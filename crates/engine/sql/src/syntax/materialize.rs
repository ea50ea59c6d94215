//! The plan node whose copies share one evaluation of their input. The planner's `materialize` operator executes it.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::common::{DFSchemaRef, Result};
use datafusion::logical_expr::{Expr, Extension, LogicalPlan, UserDefinedLogicalNodeCore};

/// Returns the rows of its input, in no particular order. All copies of a node return the same rows.
///
/// Any copy may compute the rows for the others. Their inputs must therefore stay equivalent: no condition, limit or
/// projection may move below only one of them, and the input may not refer to an outer query.
#[derive(Debug, Clone, Eq)]
pub struct Materialize {
    /// The allocation that all copies share. A counter would repeat in built-in views, which are lowered separately.
    identity: Arc<()>,
    pub input: Arc<LogicalPlan>,
    /// Whether the input returns the same rows each time, so that the node only saves time.
    pub is_optional: bool,
}

impl Materialize {
    /// Returns `input`, whose rows may differ each time, below a new node.
    pub fn wrap(input: LogicalPlan) -> LogicalPlan {
        Materialize { identity: Arc::new(()), input: Arc::new(input), is_optional: false }.into_plan()
    }

    /// Returns `input`, whose rows are the same each time, below a new node.
    pub fn for_speed(input: LogicalPlan) -> LogicalPlan {
        Materialize { identity: Arc::new(()), input: Arc::new(input), is_optional: true }.into_plan()
    }

    /// Returns the node that `plan` is, if it is of this kind.
    pub fn from_plan(plan: &LogicalPlan) -> Option<&Materialize> {
        let LogicalPlan::Extension(extension) = plan else { return None };
        extension.node.as_any().downcast_ref()
    }

    /// Returns a copy with another input. All other copies must get an equivalent one.
    pub fn with_input(&self, input: LogicalPlan) -> Materialize {
        Materialize { input: Arc::new(input), ..self.clone() }
    }

    /// Returns the node as a plan.
    pub fn into_plan(self) -> LogicalPlan {
        LogicalPlan::Extension(Extension { node: Arc::new(self) })
    }

    /// Returns a number that only the copies of this node have, for as long as one of them exists.
    pub fn id(&self) -> usize {
        Arc::as_ptr(&self.identity).addr()
    }
}

impl PartialEq for Materialize {
    fn eq(&self, other: &Materialize) -> bool {
        self.id() == other.id() && self.input == other.input
    }
}

impl PartialOrd for Materialize {
    fn partial_cmp(&self, other: &Materialize) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

impl Hash for Materialize {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.input.hash(state);
    }
}

/// Returns whether `plan` is a [`Materialize`].
pub fn is_materialized(plan: &LogicalPlan) -> bool {
    Materialize::from_plan(plan).is_some()
}

impl UserDefinedLogicalNodeCore for Materialize {
    fn name(&self) -> &str {
        "Materialize"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![self.input.as_ref()]
    }

    fn schema(&self) -> &DFSchemaRef {
        self.input.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("Materialize")
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<Materialize> {
        Ok(self.with_input(inputs.swap_remove(0)))
    }
}
