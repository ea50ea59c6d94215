//! Joins small tables with each other before they are joined with a large one.
//!
//! DataFusion joins tables in the order in which they are written. In `readings JOIN sensors … JOIN sites …`, each reading
//! would pass through both joins. This rewrite moves a join with a small table down to the small input that has its keys,
//! which gives `readings JOIN (sensors JOIN sites)`. The readings are then probed once, and only by the chosen sensors.
//!
//! The moved join has no other condition than its keys, which do not match NULL. It therefore commutes with inner joins,
//! and with the left input of left, semi and anti joins. For the right input of a left join, the identities are those of
//! Galindo-Legaria and Rosenthal, "Outerjoin Simplification and Reordering for Query Optimization" (1997):
//!
//! - `(a LEFT JOIN b) LEFT JOIN c` is `a LEFT JOIN (b LEFT JOIN c)`.
//! - `(a LEFT JOIN b) JOIN c` is `a JOIN (b JOIN c)`, and likewise for a semi join.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Column, DFSchema, JoinType, NullEquality, Result};
use datafusion::logical_expr::{Expr, ExprSchemable, Join, LogicalPlan, Projection};
use overlay_core::pinned_table::PinnedPartition;
use overlay_core::stats::ColumnStats;
use overlay_core::table::dictionary_type;
use overlay_sql::walk::Walk;

use crate::pushdown::joins::SIDE_ROWS_MAX;
use crate::tables::provider::{OverlayTable, scanned_provider};

/// The least ratio of the rows of a large input to those of a small one. It allows for the errors of estimates.
const SIZE_RATIO_MIN: f64 = 16.0;

/// Reorders the joins of an optimized plan.
pub(crate) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.transform_up(|plan| {
        let replacement = match &plan {
            LogicalPlan::Join(join) => moved_down(join),
            // The projection that restores the columns of a moved join is not needed below another.
            LogicalPlan::Projection(outer) => selected_from(&outer.input).map(|input| {
                let mut merged = outer.clone();
                merged.input = Arc::clone(input);
                LogicalPlan::Projection(merged)
            }),
            _ => None,
        };
        Ok(replacement.map_or(Transformed::no(plan), Transformed::yes))
    });
    rewritten.data()
}

/// Returns a plan with the rows and columns of `join`, in which its right input is joined earlier.
fn moved_down(join: &Join) -> Option<LogicalPlan> {
    let is_movable = matches!(join.join_type, JoinType::Inner | JoinType::Left | JoinType::LeftSemi)
        && join.filter.is_none()
        && !join.on.is_empty()
        && join.null_equality == NullEquality::NullEqualsNothing;
    if !is_movable || !matches!(**selected_from(&join.left).unwrap_or(&join.left), LogicalPlan::Join(_)) {
        return None;
    }
    let mut keys = Vec::new();
    let mut multiplies_rows = join.join_type != JoinType::LeftSemi;
    for (left, right) in &join.on {
        keys.push(key_column(left, join.left.schema())?);
        let right = key_column(right, join.right.schema())?;
        multiplies_rows &= is_repetitive(&join.right, join.right.schema().maybe_index_of_column(right)?);
    }
    let rows_max = (scanned_rows(&join.left)? / SIZE_RATIO_MIN).min(SIDE_ROWS_MAX as f64);
    // Such a join could produce many rows that the large table would have excluded.
    if multiplies_rows || scanned_rows(&join.right)? >= rows_max {
        return None;
    }
    let moved = MovedJoin { join, keys, rows_max };
    select(join.schema.columns(), moved.apply_to(&join.left)?)
}

/// A join that is moved into its left input.
struct MovedJoin<'a> {
    join: &'a Join,
    /// The columns of the left input that the join compares.
    keys: Vec<&'a Column>,
    /// The row count below which an input is small.
    rows_max: f64,
}

impl MovedJoin<'_> {
    /// Returns the join of `plan` with the small table, with its columns in any order. Returns `None` unless a small
    /// part of `plan` has all keys.
    fn apply_to(&self, plan: &Arc<LogicalPlan>) -> Option<LogicalPlan> {
        let side = &self.join.right;
        if scanned_rows(plan)? < self.rows_max {
            return rebuild(self.join, Arc::clone(plan), Arc::clone(side), self.join.join_type);
        }
        // Columns are identified by name, and a projection may have hidden one that the small table also has.
        if plan.inputs().iter().any(|input| input.schema().join(side.schema()).is_err()) {
            return None;
        }
        if let Some(input) = selected_from(plan) {
            let mut columns = plan.schema().columns();
            if self.join.join_type != JoinType::LeftSemi {
                columns.extend(side.schema().columns());
            }
            return select(columns, self.apply_to(input)?);
        }
        let LogicalPlan::Join(lower) = plan.as_ref() else { return None };
        if lower.filter.as_ref().is_some_and(Expr::is_volatile) {
            return None;
        }
        let has_keys = |input: &LogicalPlan| self.keys.iter().all(|key| input.schema().has_column(key));
        match lower.join_type {
            JoinType::Inner | JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti if has_keys(&lower.left) => {
                rebuild(lower, Arc::new(self.apply_to(&lower.left)?), Arc::clone(&lower.right), lower.join_type)
            }
            JoinType::Inner | JoinType::Left if has_keys(&lower.right) => {
                let join_type = if self.join.join_type == JoinType::Left { lower.join_type } else { JoinType::Inner };
                rebuild(lower, Arc::clone(&lower.left), Arc::new(self.apply_to(&lower.right)?), join_type)
            }
            _ => None,
        }
    }
}

/// Returns a join with the conditions of `join`.
fn rebuild(join: &Join, left: Arc<LogicalPlan>, right: Arc<LogicalPlan>, join_type: JoinType) -> Option<LogicalPlan> {
    let Join { on, filter, join_constraint, null_equality, null_aware, .. } = join.clone();
    let rebuilt = Join::try_new(left, right, on, filter, join_type, join_constraint, null_equality, null_aware);
    rebuilt.ok().map(LogicalPlan::Join)
}

/// Returns the input of `plan` if that is a projection that neither computes nor renames columns.
fn selected_from(plan: &LogicalPlan) -> Option<&Arc<LogicalPlan>> {
    let LogicalPlan::Projection(projection) = plan else { return None };
    projection.expr.iter().all(|expr| matches!(expr, Expr::Column(_))).then_some(&projection.input)
}

fn select(columns: Vec<Column>, plan: LogicalPlan) -> Option<LogicalPlan> {
    let input = selected_from(&plan).cloned().unwrap_or_else(|| Arc::new(plan));
    Projection::try_new(columns.into_iter().map(Expr::Column).collect(), input).ok().map(LogicalPlan::Projection)
}

/// Returns the column of a key that preserves NULL and cannot fail, because it will be computed for other rows.
fn key_column<'a>(key: &'a Expr, columns: &DFSchema) -> Option<&'a Column> {
    let Expr::Cast(cast) = key else { return key.try_as_col() };
    let is_string = |data_type: &DataType| data_type.is_string() || *data_type == dictionary_type();
    let from = cast.expr.get_type(columns).ok()?;
    let to = key.get_type(columns).ok()?;
    let is_safe = (from.is_signed_integer() && to == DataType::Int64) || (is_string(&from) && is_string(&to));
    if is_safe { cast.expr.try_as_col() } else { None }
}

/// Estimates the rows that `plan` reads. Returns `None` if that is unknown, or says little about the rows that it returns.
fn scanned_rows(plan: &LogicalPlan) -> Option<f64> {
    match plan {
        LogicalPlan::TableScan(scan) => {
            let table = scanned_provider::<OverlayTable>(scan)?;
            table.estimate_scan_rows(&scan.filters, scan.fetch).ok()?
        }
        LogicalPlan::Values(values) => Some(values.values.len() as f64),
        LogicalPlan::Join(join) if join.on.is_empty() => None,
        LogicalPlan::Aggregate(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::Join(_)
        | LogicalPlan::Projection(_)
        | LogicalPlan::SubqueryAlias(_) => plan.inputs().into_iter().map(scanned_rows).sum(),
        _ => None,
    }
}

/// Returns whether statistics show that the output column `index` has more than two rows per value.
fn is_repetitive(plan: &LogicalPlan, index: usize) -> bool {
    match plan {
        LogicalPlan::SubqueryAlias(alias) => is_repetitive(&alias.input, index),
        LogicalPlan::Filter(filter) => is_repetitive(&filter.input, index),
        LogicalPlan::Projection(projection) => {
            let Expr::Column(column) = projection.expr[index].clone().unalias() else { return false };
            let input = &projection.input;
            input.schema().maybe_index_of_column(&column).is_some_and(|index| is_repetitive(input, index))
        }
        LogicalPlan::TableScan(scan) => {
            let Some(table) = scanned_provider::<OverlayTable>(scan) else { return false };
            let column = scan.projection.as_ref().map_or(index, |columns| columns[index]);
            table.pinned().partitions.iter().any(|partition| has_few_values(partition, column))
        }
        _ => false,
    }
}

fn has_few_values(partition: &PinnedPartition, column: usize) -> bool {
    let Some(stats) = partition.stats.as_ref() else { return false };
    let values_max = match stats.column(column) {
        Some(ColumnStats::Integers(bounds)) => bounds.max.abs_diff(bounds.min).saturating_add(1),
        Some(ColumnStats::Texts(texts)) => texts.len() as u64,
        _ => return false,
    };
    values_max.saturating_mul(2) < stats.rows
}
