//! Pushes top-k selection down to the scanning nodes.
//!
//! For `ORDER BY concentration DESC LIMIT 10`, each zone needs to return at most ten rows. The sort stays in the plan
//! and selects the overall ten from them. Ties are broken arbitrarily, as they are without this rewrite.

use std::sync::Arc;

use arrow::datatypes::FieldRef;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Result, internal_err};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr, conjunction_opt};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use overlay_columnar::ordered;
use overlay_engine::execution::late_conditions::LateCondition;
use overlay_engine::execution::leaf::OverlayScanExec;
use overlay_engine::message::{ColumnOrder, PartialStage, TopRows};
use overlay_sql::walk::Walk;

use crate::pushdown::scan_source::ScanSource;

/// The largest limit that is always pushed down. Selecting more than half of a zone's rows is not worth the cost.
pub(crate) const LIMIT_MAX: usize = 4096;

/// The largest limit, including its offset, that is pushed down to a large table. The best rows so far then still
/// exclude most zones and rows. A scan keeps two sort keys for each row, which take 8 MiB.
const PAGE_END_MAX: usize = 1 << 17;

/// Like [`PAGE_END_MAX`] if a sort key may be a string, of which a scan keeps up to 256 bytes.
const STRING_PAGE_END_MAX: usize = 1 << 14;

/// The fewest rows of a table for each row of a limit above [`LIMIT_MAX`]. Below it, too few rows would be excluded.
const ROWS_PER_PAGE_ROW_MIN: u64 = 64;

/// Pushes each sort's limit into its leaf. Must run before DataFusion's rules insert operators between the two.
pub fn optimize(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let rewritten = plan.transform_down(|plan| {
        let Some(sort) = plan.downcast_ref::<SortExec>() else { return Ok(Transformed::no(plan)) };
        let Some(count) = sort.fetch().filter(|count| *count <= PAGE_END_MAX) else {
            return Ok(Transformed::no(plan));
        };
        let order: Vec<&PhysicalSortExpr> = sort.expr().iter().collect();
        let columns = order.iter().map(|order| Arc::clone(&order.expr)).collect();
        Ok(match push_into_leaf(sort.input(), columns, &order, count)? {
            Some(input) => Transformed::yes(replace_children_if_necessary(plan, vec![input])?),
            None => Transformed::no(plan),
        })
    });
    rewritten.data()
}

/// Returns the replacement for the input of `sort`, which is `source`, if the sort keys are columns of its leaf. The
/// Leader computes the other columns, including those of joined tables, only for the rows that the scan has selected.
pub(crate) fn push_down(sort: &SortExec, source: &ScanSource<'_>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let leaf = source.leaf;
    let column = |(index, field): (usize, &FieldRef)| {
        let definition = source.over_table(&(Arc::new(Column::new(field.name(), index)) as _))?;
        Some((over_leaf(definition, leaf)?, field.name().clone()))
    };
    let columns: Option<Vec<_>> = sort.input().schema().fields().iter().enumerate().map(column).collect();
    let count = sort.fetch().filter(|count| *count <= PAGE_END_MAX);
    let (Some(columns), Some(count)) = (columns, count) else { return Ok(None) };
    let filtered = match conjunction_opt(source.conditions.iter().cloned()) {
        Some(condition) if leaf.can_send(&condition) => leaf.with_late_condition(LateCondition::Filter(condition)),
        Some(_) => return Ok(None),
        // A left join keeps all rows.
        None => leaf.with_spec(leaf.spec().clone()),
    };
    let input: Arc<dyn ExecutionPlan> = Arc::new(ProjectionExec::try_new(columns, Arc::new(filtered))?);
    let order: Vec<&PhysicalSortExpr> = sort.expr().iter().collect();
    push_into_leaf(&input, order.iter().map(|order| Arc::clone(&order.expr)).collect(), &order, count)
}

/// Rewrites an expression over the table's columns in terms of the output of `leaf`.
fn over_leaf(expr: Arc<dyn PhysicalExpr>, leaf: &OverlayScanExec) -> Option<Arc<dyn PhysicalExpr>> {
    // Several columns may contain what was one call.
    if is_volatile(&expr) {
        return None;
    }
    let rewritten = expr.transform_up(|part| {
        let Some(stored) = part.downcast_ref::<Column>() else { return Ok(Transformed::no(part)) };
        let Some(position) = leaf.projection().iter().position(|column| *column == stored.index()) else {
            return internal_err!("the scan does not read {stored}");
        };
        Ok(Transformed::yes(Arc::new(Column::new(stored.name(), position)) as Arc<dyn PhysicalExpr>))
    });
    rewritten.data().ok()
}

/// Returns `plan` with a leaf that emits only the first `count` rows of each zone in `order`. `columns` are the sort
/// keys in terms of `plan`. Returns `None` if they are not plain columns of a leaf.
fn push_into_leaf(
    plan: &Arc<dyn ExecutionPlan>,
    columns: Vec<Arc<dyn PhysicalExpr>>,
    order: &[&PhysicalSortExpr],
    count: usize,
) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let indices = columns.iter().map(|expr| expr.downcast_ref::<Column>().map(Column::index));
    let Some(indices) = indices.collect::<Option<Vec<usize>>>() else { return Ok(None) };
    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        let input_columns = indices.iter().map(|index| Arc::clone(&projection.expr()[*index].expr)).collect();
        let input = push_into_leaf(projection.input(), input_columns, order, count)?;
        return input.map(|input| replace_children_if_necessary(Arc::clone(plan), vec![input])).transpose();
    }
    let Some(leaf) = plan.downcast_ref::<OverlayScanExec>().filter(|leaf| leaf.accepts_stage()) else {
        return Ok(None);
    };
    if count > LIMIT_MAX && !is_worth_large_limit(leaf, &indices, count) {
        return Ok(None);
    }
    let order = indices.iter().zip(order).map(|(index, order)| ColumnOrder {
        column: leaf.projection()[*index],
        descending: order.options.descending,
        nulls_first: order.options.nulls_first,
    });
    // A repeated column cannot change the order.
    let mut seen = std::collections::BTreeSet::new();
    let order = order.filter(|key| seen.insert(key.column)).collect();
    Ok(Some(Arc::new(leaf.with_stage(PartialStage::Top(TopRows { count, order }))?)))
}

/// Returns whether `leaf` should select its first `count` rows by its output columns `keys`.
fn is_worth_large_limit(leaf: &OverlayScanExec, keys: &[usize], count: usize) -> bool {
    let schema = leaf.schema();
    let has_only_numbers = keys.iter().all(|key| ordered::is_ordered(schema.field(*key).data_type()));
    let is_large_table = leaf.rows_estimate().is_some_and(|rows| rows / ROWS_PER_PAGE_ROW_MIN >= count as u64);
    is_large_table && (has_only_numbers || count <= STRING_PAGE_END_MAX)
}
