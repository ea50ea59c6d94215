//! The plan node that adds a row for each missing bucket. The engine executes it.

use std::cmp::Ordering;
use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use arrow::datatypes::Field;
use datafusion::common::{DFSchema, DFSchemaRef, Result, internal_err};
use datafusion::logical_expr::{Expr, Extension, LogicalPlan, Operator, UserDefinedLogicalNodeCore};

/// The value of a column in an added row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Fill {
    /// That of the other rows of the series. These columns identify a series.
    Key,
    /// The start of the missing bucket. Exactly one column has this role.
    Bucket,
    Null,
    /// That of the nearest earlier input row of the series.
    Previous,
    /// The nearest earlier value of the series that is not NULL. It also replaces a NULL in an input row.
    PreviousNotNull,
    /// That of the nearest later input row of the series.
    Next,
}

/// Returns its input rows, and a row for each bucket within the bounds that a series lacks. Without keys, there is one
/// series even if there are no rows.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct GapFill {
    pub input: LogicalPlan,
    /// One per column.
    pub fills: Vec<Fill>,
    /// The width, the time zone and the bounds.
    pub constants: Vec<Expr>,
    /// For each bound, how a time must compare with it.
    pub operators: Vec<Operator>,
    schema: DFSchemaRef,
}

impl GapFill {
    pub(super) fn new(
        input: LogicalPlan,
        fills: Vec<Fill>,
        constants: Vec<Expr>,
        operators: Vec<Operator>,
    ) -> Result<GapFill> {
        if input.schema().fields().len() != fills.len() {
            return internal_err!("the columns below time_bucket_gapfill have changed");
        }
        let nullable = |field: &Field| Arc::new(field.clone().with_nullable(true));
        let fields = input.schema().iter().map(|(table, field)| (table.cloned(), nullable(field)));
        let schema = Arc::new(DFSchema::new_with_metadata(fields.collect(), input.schema().metadata().clone())?);
        Ok(GapFill { input, fills, constants, operators, schema })
    }

    /// Returns the node that `plan` is, if it fills gaps.
    pub fn from_plan(plan: &LogicalPlan) -> Option<&GapFill> {
        let LogicalPlan::Extension(extension) = plan else { return None };
        extension.node.as_any().downcast_ref()
    }

    pub(super) fn into_plan(self) -> LogicalPlan {
        LogicalPlan::Extension(Extension { node: Arc::new(self) })
    }

    /// Returns the column of the buckets.
    pub(super) fn bucket(&self) -> Expr {
        let index = self.fills.iter().position(|fill| *fill == Fill::Bucket).expect("one column is the bucket");
        Expr::from(self.schema.qualified_field(index))
    }
}

impl PartialOrd for GapFill {
    fn partial_cmp(&self, other: &GapFill) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

impl UserDefinedLogicalNodeCore for GapFill {
    fn name(&self) -> &str {
        "GapFill"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        self.constants.clone()
    }

    /// Lets only conditions on the keys pass, which keep or remove whole series. See also
    /// [`crate::upstream::filter_pushdown`].
    fn prevent_predicate_push_down_columns(&self) -> HashSet<String> {
        let filled = self.schema.fields().iter().zip(&self.fills).filter(|(_, fill)| **fill != Fill::Key);
        filled.map(|(field, _)| field.name().clone()).collect()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "GapFill: {:?}", self.fills)?;
        let mut bounds = self.operators.iter().zip(&self.constants[2..]);
        bounds.try_for_each(|(op, bound)| write!(f, ", time {op} {}", bound.clone().unalias()))
    }

    fn with_exprs_and_inputs(&self, constants: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<GapFill> {
        GapFill::new(inputs.swap_remove(0), self.fills.clone(), constants, self.operators.clone())
    }
}
