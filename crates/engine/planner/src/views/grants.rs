//! Confines a reader to the rows of a view whose tables are hidden from it, as `security_barrier` does in PostgreSQL.

use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::datasource::ViewTable;
use datafusion::error::Result;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder};
use overlay_core::pinned_table::PinnedTable;
use overlay_sql::NamedSchema;
use overlay_sql::views::ParsedView;

use crate::error::PlanError;
use crate::extension::Extension;
use crate::logical_plan::{StringRepresentation, with_strings};
use crate::tables::query_tables::QueryTables;
use crate::views::stored::with_built_in;

/// A limit that no view reaches, and to which an offset can still be added.
const BARRIER_ROWS: usize = usize::MAX >> 2;

/// Returns whether the query of `view` names a hidden one of `tables`, or a built-in view of one.
pub fn reads_hidden(view: &ParsedView, tables: &[PinnedTable], extension: &Extension) -> bool {
    let is_suffix = |rest: &str| rest.is_empty() || extension.views.iter().any(|view| view.suffix == rest);
    let mut hidden = tables.iter().filter_map(|table| table.supporting_name.as_deref());
    hidden.any(|table| view.inputs.iter().any(|input| input.strip_prefix(table).is_some_and(is_suffix)))
}

/// Returns a view of `plan` whose reader can evaluate expressions only on the rows of its result.
///
/// No rule may move a condition below a limit. Below the view's own conditions, it would reveal other rows through its
/// errors, and through the partitions that it prunes. Strings are copied, because a dictionary also has the values of
/// other rows.
pub fn with_barrier(name: &str, plan: LogicalPlan) -> Result<Arc<dyn TableProvider>> {
    let limited = LogicalPlanBuilder::from(plan).limit(0, Some(BARRIER_ROWS))?.build()?;
    with_strings(name, Arc::new(ViewTable::new(limited, None)), StringRepresentation::Contiguous)
}

/// Returns the error for a plan that would show the columns and the statistics of hidden tables.
pub fn explain_denied() -> PlanError {
    PlanError::Invalid("EXPLAIN of a view needs a token for the tables that it reads".to_owned().into())
}

/// Lists the built-in views of hidden tables that a query may read.
pub fn built_in_views(tables: &QueryTables, extension: &Extension) -> Vec<NamedSchema> {
    let mut listed = Vec::new();
    for table in tables.hidden() {
        let granted = &table.table.pinned().granted_views;
        if granted.is_empty() {
            continue;
        }
        let views = with_built_in(vec![table.named_schema()], extension).into_iter();
        listed.extend(views.filter(|(name, _)| granted.iter().any(|view| **view == **name)));
    }
    listed
}
