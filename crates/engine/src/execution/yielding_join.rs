//! Joins that pause, and end when nobody waits for them any more.
//!
//! A join that compares many pairs and keeps few gives no rows between which it could pause: it computes for as long as
//! there are pairs. But it asks its condition about some thousand pairs at a time. So the condition is a place to
//! pause, and fails once the flag of its plan is raised.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{FieldRef, Schema};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::utils::JoinFilter;
use datafusion::physical_plan::joins::{HashJoinExec, NestedLoopJoinExec};

use super::scheduled_plan::PlanScheduling;

/// The same operator; if it is a join with a condition, it computes in turns, and ends soon after their `stop` was
/// raised.
pub fn yielding(plan: Arc<dyn ExecutionPlan>, taking: &PlanScheduling) -> Result<Arc<dyn ExecutionPlan>> {
    let with_pauses = |filter: &JoinFilter| {
        let condition = Condition { inner: Arc::clone(filter.expression()), taking: taking.clone() };
        JoinFilter::new(Arc::new(condition), filter.column_indices().to_vec(), Arc::clone(filter.schema()))
    };
    if let Some(join) = plan.downcast_ref::<HashJoinExec>()
        && let Some(filter) = join.filter()
    {
        return join.builder().with_filter(Some(with_pauses(filter))).build_exec();
    }
    if let Some(join) = plan.downcast_ref::<NestedLoopJoinExec>()
        && let Some(filter) = join.filter()
    {
        let (left, right) = (Arc::clone(join.left()), Arc::clone(join.right()));
        let projection = join.projection().as_ref().map(|columns| columns.to_vec());
        let join = NestedLoopJoinExec::try_new(left, right, Some(with_pauses(filter)), join.join_type(), projection)?;
        return Ok(Arc::new(join));
    }
    Ok(plan)
}

/// A condition that pauses, and fails once the flag is raised.
#[derive(Debug)]
struct Condition {
    inner: Arc<dyn PhysicalExpr>,
    taking: PlanScheduling,
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

impl PartialEq for Condition {
    fn eq(&self, other: &Condition) -> bool {
        self.inner.eq(&other.inner)
    }
}

impl Eq for Condition {}

impl Hash for Condition {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.inner.hash(state);
    }
}

impl PhysicalExpr for Condition {
    fn return_field(&self, schema: &Schema) -> Result<FieldRef> {
        self.inner.return_field(schema)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        self.taking.pause();
        match self.taking.stop.reason() {
            Some(reason) => Err(DataFusionError::Execution(reason.to_string())),
            None => self.inner.evaluate(batch),
        }
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.inner]
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        match <[Arc<dyn PhysicalExpr>; 1]>::try_from(children) {
            Ok([inner]) => Ok(Arc::new(Condition { inner, taking: self.taking.clone() })),
            Err(children) => Err(DataFusionError::Internal(format!("a condition is one, not {}", children.len()))),
        }
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt_sql(f)
    }
}
