//! `upper(parameter) = 'PM2.5'` as `parameter IN ('PM2.5', 'pm2.5')`, which zone maps and plain comparisons decide.
//!
//! The argument for equal answers: the statistics of a partition list all texts of such a column, or none, and the
//! condition itself says of each whether it is meant.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::SchemaRef;
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::TreeNode;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, Literal, in_list, lit};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use overlay_core::stats::ColumnStats;

use crate::exchange::leaf_reader::PinnedPartition;
use crate::scan::predicate::over_own_columns;

/// A list that means the same in these partitions; `None` for another kind of condition, or if no text meets it.
pub fn as_list(
    condition: &Arc<dyn PhysicalExpr>,
    partitions: &[PinnedPartition],
    table: &SchemaRef,
) -> Option<Arc<dyn PhysicalExpr>> {
    if !ignores_case(condition) {
        return None;
    }
    let (condition, columns) = over_own_columns(condition, table).ok()?;
    let &[column] = columns.as_slice() else { return None };
    let mut texts = BTreeSet::new();
    for partition in partitions {
        let ColumnStats::Texts(listed) = partition.stats.as_ref()?.column(column)? else { return None };
        texts.extend(listed.iter());
    }
    let field = table.field(column);
    let values = cast(&StringArray::from_iter_values(&texts), field.data_type()).ok()?;
    let rows = RecordBatch::try_new(Arc::new(table.project(&columns).ok()?), vec![values]).ok()?;
    let met = condition.evaluate(&rows).ok()?.into_array(texts.len()).ok()?;
    let meant = texts.into_iter().zip(met.as_boolean_opt()?).filter(|(_, is_met)| *is_met == Some(true));
    let list = meant.map(|(text, _)| ScalarValue::from(text.as_str()).cast_to(field.data_type()).ok().map(lit));
    let list = list.collect::<Option<Vec<_>>>().filter(|list| !list.is_empty())?;
    in_list(Arc::new(Column::new(field.name(), column)), list, &false, table).ok()
}

/// Whether it compares a column in one letter case with a constant. Anything else might take long to compute.
fn ignores_case(condition: &Arc<dyn PhysicalExpr>) -> bool {
    let Some(compared) = condition.downcast_ref::<BinaryExpr>() else { return false };
    let folds = |part: &Arc<dyn PhysicalExpr>| {
        part.downcast_ref::<ScalarFunctionExpr>().is_some_and(|call| ["upper", "lower"].contains(&call.name()))
    };
    let has =
        |is_it: &dyn Fn(&Arc<dyn PhysicalExpr>) -> bool| compared.left().exists(|part| Ok(is_it(part))).unwrap_or(true);
    *compared.op() == Operator::Eq
        && compared.right().is::<Literal>()
        && has(&folds)
        && !has(&|part| !(folds(part) || part.is::<Column>() || part.is::<CastExpr>()))
}
