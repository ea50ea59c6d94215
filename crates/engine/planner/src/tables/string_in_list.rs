//! Rewrites `upper(parameter) = 'PM2.5'` to `parameter IN ('PM2.5', 'pm2.5')`, which zone maps and plain comparisons
//! can evaluate.
//!
//! The result is unchanged because a partition's statistics list either all distinct strings of a column or none, and
//! the original condition is evaluated on each listed string.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::SchemaRef;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, Literal, in_list, lit};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use overlay_core::pinned_table::PinnedPartition;
use overlay_core::stats::ColumnStats;
use overlay_engine::scan::predicate::project_expr;
use overlay_sql::walk::Walk;

/// Returns an IN list that is equivalent to `condition` within `partitions`. Returns `None` for other kinds of
/// condition, or if no string matches.
pub fn to_in_list(
    condition: &Arc<dyn PhysicalExpr>,
    partitions: &[PinnedPartition],
    table: &SchemaRef,
) -> Option<Arc<dyn PhysicalExpr>> {
    if !is_case_insensitive_equality(condition) {
        return None;
    }
    let (column, list) = matching_strings(condition, partitions, table)?;
    let column = Arc::new(Column::new(table.field(column).name(), column));
    in_list(column, list.into_iter().map(lit).collect(), &false, table).ok()
}

/// Returns the index of the only column of `condition`, and those of its strings in `partitions` that meet it. Returns
/// `None` if the statistics do not list the strings, or if none matches.
pub(crate) fn matching_strings(
    condition: &Arc<dyn PhysicalExpr>,
    partitions: &[PinnedPartition],
    table: &SchemaRef,
) -> Option<(usize, Vec<ScalarValue>)> {
    let (condition, columns) = project_expr(condition, table).ok()?;
    let &[column] = columns.as_slice() else { return None };
    let mut strings = BTreeSet::new();
    for partition in partitions {
        let ColumnStats::Texts(partition_strings) = partition.stats.as_ref()?.column(column)? else { return None };
        strings.extend(partition_strings.iter());
    }
    let field = table.field(column);
    let values = cast(&StringArray::from_iter_values(&strings), field.data_type()).ok()?;
    let rows = RecordBatch::try_new(Arc::new(table.project(&columns).ok()?), vec![values]).ok()?;
    let mask = condition.evaluate(&rows).ok()?.into_array(strings.len()).ok()?;
    let matching = strings.into_iter().zip(mask.as_boolean_opt()?).filter(|(_, is_match)| *is_match == Some(true));
    let list = matching.map(|(text, _)| ScalarValue::from(text.as_str()).cast_to(field.data_type()).ok());
    Some((column, list.collect::<Option<Vec<_>>>().filter(|list| !list.is_empty())?))
}

/// Returns whether the condition compares a case-folded column with a constant. Other conditions may be too expensive
/// to evaluate during planning.
fn is_case_insensitive_equality(condition: &Arc<dyn PhysicalExpr>) -> bool {
    let Some(comparison) = condition.downcast_ref::<BinaryExpr>() else { return false };
    let is_case_fold = |part: &Arc<dyn PhysicalExpr>| {
        part.downcast_ref::<ScalarFunctionExpr>().is_some_and(|call| ["upper", "lower"].contains(&call.name()))
    };
    let contains =
        |test: &dyn Fn(&Arc<dyn PhysicalExpr>) -> bool| comparison.left().exists(|part| Ok(test(part))).unwrap_or(true);
    *comparison.op() == Operator::Eq
        && comparison.right().is::<Literal>()
        && contains(&is_case_fold)
        && !contains(&|part| !(is_case_fold(part) || part.is::<Column>() || part.is::<CastExpr>()))
}
