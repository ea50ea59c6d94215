//! Describes the input of a grouping in terms of the table that its leaf reads, so that a scan can compute it.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch};
use arrow::datatypes::Schema;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{JoinSide, JoinType, NullEquality};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{CastExpr, Column, cast, is_null};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::statistics::{StatisticsArgs, StatisticsContext};
use overlay_core::table::dictionary_type;
use overlay_engine::aggregation::{has_few_nodes, is_cheap_row_expression};
use overlay_engine::execution::leaf::OverlayScanExec;
use overlay_engine::lookup::{Lookup, is_integer_key};
use overlay_sql::walk::Walk;

/// The most operators between a grouping and its leaf. A join comes with up to two projections.
const DEPTH_MAX: usize = 24;

/// The largest estimated row count of a join's small side. It is generous, because that of a grouping can be far too
/// high.
const SIDE_ESTIMATE_MAX: u64 = 1 << 22;

/// The most rows of a side of a join on a field. With 64-bit keys, a lookup then fills most of a scan request.
pub(super) const FIELD_SIDE_ROWS_MAX: usize = 1 << 18;

/// The least ratio of the stored rows of a leaf to those of the tables of a side that is joined on a field. The side is
/// read first, so that the keys of other joins cannot filter it.
const FIELD_SIZE_RATIO_MIN: u64 = 8;

/// The most stored rows of a side that is joined on a string field. Each zone hashes the field's dictionary, which
/// probably has about as many entries.
const STRING_SIDE_ROWS_MAX: u64 = 1 << 10;

type Plan = Arc<dyn ExecutionPlan>;
type Expr = Arc<dyn PhysicalExpr>;

/// Returns all rows of a join's input, or `None` if the join should stay.
pub(crate) type SideRows<'a> = &'a dyn Fn(&Plan) -> Option<RecordBatch>;

/// The rows of a leaf after any projections, filters and joins with small tables.
pub(crate) struct ScanSource<'a> {
    pub leaf: &'a OverlayScanExec,
    /// The conditions that the rows must also meet, over the table's columns.
    pub conditions: Vec<Expr>,
    /// The inputs of joins that have become [`Lookup`]s.
    pub sides: Vec<&'a Plan>,
    /// Whether a join with an empty side drops all rows.
    pub is_empty: bool,
    /// Whether the key of a join is not a tag, and so is looked up for each row.
    pub joins_on_field: bool,
    /// The output columns, over the table's columns.
    columns: Vec<Expr>,
}

impl<'a> ScanSource<'a> {
    /// Describes `plan`. Returns `None` if it has another operator, or a join that a [`Lookup`] cannot replace.
    pub fn new(plan: &'a Plan, side_rows: SideRows<'_>) -> Option<ScanSource<'a>> {
        ScanSource::at_depth(plan, side_rows, 0)
    }

    fn at_depth(plan: &'a Plan, side_rows: SideRows<'_>, depth: usize) -> Option<ScanSource<'a>> {
        if let Some(leaf) = plan.downcast_ref::<OverlayScanExec>().filter(|leaf| leaf.accepts_stage()) {
            let column = |index: &usize| Arc::new(Column::new(leaf.table_schema().field(*index).name(), *index)) as _;
            let columns = leaf.projection().iter().map(column).collect();
            return Some(ScanSource {
                leaf,
                conditions: Vec::new(),
                sides: Vec::new(),
                is_empty: false,
                joins_on_field: false,
                columns,
            });
        }
        if depth == DEPTH_MAX || plan.fetch().is_some() {
            return None;
        }
        let source_of = |input| ScanSource::at_depth(input, side_rows, depth + 1);
        if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
            let source = source_of(projection.input())?;
            let columns = projection.expr().iter().map(|column| source.over_table(&column.expr));
            return Some(ScanSource { columns: columns.collect::<Option<_>>()?, ..source });
        }
        if let Some(filter) = plan.downcast_ref::<FilterExec>() {
            // Any other filter has had its chance to enter the leaf.
            let mut source = source_of(filter.input()).filter(|source| !source.sides.is_empty())?;
            source.add_condition(source.over_table(filter.predicate())?)?;
            return Some(source.project(filter.projection().as_deref()));
        }
        let join = plan.downcast_ref::<HashJoinExec>()?;
        let joined = |input, side| source_of(input)?.join(join, side, side_rows);
        joined(join.left(), JoinSide::Left).or_else(|| joined(join.right(), JoinSide::Right))
    }

    /// Rewrites an expression over the output in terms of the table's columns. Returns `None` if it becomes too large.
    pub fn over_table(&self, expr: &Expr) -> Option<Expr> {
        substitute(expr, &self.columns)
    }

    fn add_condition(&mut self, condition: Expr) -> Option<()> {
        is_cheap_row_expression(&condition, self.leaf.table_schema()).then(|| self.conditions.push(condition))
    }

    fn project(self, projection: Option<&[usize]>) -> ScanSource<'a> {
        let Some(projection) = projection else { return self };
        ScanSource { columns: projection.iter().map(|column| Arc::clone(&self.columns[*column])).collect(), ..self }
    }

    /// Returns the output of `join`, of which these rows are the input `own_side`.
    fn join(mut self, join: &'a HashJoinExec, own_side: JoinSide, side_rows: SideRows<'_>) -> Option<ScanSource<'a>> {
        let is_left = own_side == JoinSide::Left;
        let side = if is_left { join.right() } else { join.left() };
        let join_type = if is_left { *join.join_type() } else { join.join_type().swap() };
        let is_supported = match join_type {
            JoinType::Inner => true,
            JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti => join.filter().is_none() && !join.null_aware,
            _ => false,
        };
        if !is_supported || join.null_equality() != NullEquality::NullEqualsNothing {
            return None;
        }
        let pairs = join.on().iter().map(|(left, right)| if is_left { (left, right) } else { (right, left) });
        let rows = side_rows(side)?;
        let table = self.leaf.table_schema();
        let mut keys: Vec<Expr> = pairs.clone().map(|(key, _)| self.join_key(key)).collect::<Option<_>>()?;
        let is_on_field = keys.iter().flat_map(collect_columns).any(|it| !self.leaf.table().is_tag(it.index()));
        if is_on_field {
            keys = vec![field_key(&keys, table, side)?];
            self.joins_on_field = true;
        }
        if estimated_rows(side)? > self.side_estimate_max(side, is_on_field)? {
            return None;
        }
        let evaluate =
            |key: &Expr| (!is_volatile(key)).then(|| key.evaluate(&rows).ok()?.into_array(rows.num_rows()).ok())?;
        let key_columns: Vec<ArrayRef> = pairs.map(|(_, key)| evaluate(key)).collect::<Option<_>>()?;
        let lookup = |values: &ArrayRef| Lookup::new(keys.clone(), &key_columns, values).ok();

        let has_match = lookup(&(Arc::new(BooleanArray::from(vec![true; rows.num_rows()])) as _))?;
        if matches!(join_type, JoinType::Inner | JoinType::Left) {
            (!has_match.has_duplicates().ok()?).then_some(())?;
            let column = |values: &ArrayRef| cast(Arc::new(lookup(values)?), table, values.data_type().clone()).ok();
            let columns: Vec<Expr> = rows.columns().iter().map(column).collect::<Option<_>>()?;
            let position = if is_left { self.columns.len() } else { 0 };
            self.columns.splice(position..position, columns);
        }
        match join_type {
            JoinType::Left => {}
            JoinType::LeftAnti => self.add_condition(is_null(Arc::new(has_match)).ok()?)?,
            _ => self.add_condition(Arc::new(has_match))?,
        }
        if let Some(filter) = join.filter() {
            let first = |side| if side == JoinSide::Right { join.left().schema().fields().len() } else { 0 };
            let columns = filter.column_indices().iter().map(|it| Arc::clone(&self.columns[first(it.side) + it.index]));
            self.add_condition(substitute(filter.expression(), &columns.collect::<Vec<_>>())?)?;
        }
        self.is_empty |= rows.num_rows() == 0 && matches!(join_type, JoinType::Inner | JoinType::LeftSemi);
        self.sides.push(side);
        Some(self.project(join.projection.as_deref()))
    }

    /// Returns a join key in terms of the table's columns, if a scan can compute it.
    fn join_key(&self, key: &Expr) -> Option<Expr> {
        let key = without_string_cast(self.over_table(key)?, self.leaf.table_schema());
        is_cheap_row_expression(&key, self.leaf.table_schema()).then_some(key)
    }

    /// Returns the largest estimated row count for which `side` is worth reading first, or `None` if it never is.
    fn side_estimate_max(&self, side: &Plan, is_on_field: bool) -> Option<u64> {
        let leaf_rows = self.leaf.rows_estimate()?;
        if !is_on_field {
            return Some(SIDE_ESTIMATE_MAX.min(leaf_rows / 2));
        }
        if table_rows(side)? > leaf_rows / FIELD_SIZE_RATIO_MIN {
            return None;
        }
        let matching_rows = *self.leaf.estimated_statistics().num_rows.get_value()?;
        Some(FIELD_SIDE_ROWS_MAX.min(matching_rows / 2) as u64)
    }
}

/// Returns the only key of a join with `side`, if it can be looked up for each row. A lookup compares signed integers of
/// any width, so a cast that widens them is removed.
fn field_key(keys: &[Expr], table: &Schema, side: &Plan) -> Option<Expr> {
    let [key] = keys else { return None };
    // A scan cannot test such a key on stored codes, whereas hash joins pass their keys from table to table.
    if key.exists(|part| Ok(part.is::<Lookup>())).ok()? {
        return None;
    }
    let to = key.data_type(table).ok()?;
    let has_few_strings = to == dictionary_type() && table_rows(side)? <= STRING_SIDE_ROWS_MAX;
    if !has_few_strings && !is_integer_key(&to) {
        return None;
    }
    if let Some(cast) = key.downcast_ref::<CastExpr>() {
        let from = cast.expr().data_type(table).ok()?;
        if from.is_signed_integer() && to.is_signed_integer() && from.primitive_width() <= to.primitive_width() {
            return Some(Arc::clone(cast.expr()));
        }
    }
    Some(Arc::clone(key))
}

fn estimated_rows(plan: &Plan) -> Option<u64> {
    let statistics = StatisticsContext::new().compute(plan.as_ref(), &StatisticsArgs::new()).ok()?;
    Some(*statistics.num_rows.get_value()? as u64)
}

/// Like [`stored_rows`], but includes the pruned partitions.
fn table_rows(plan: &Plan) -> Option<u64> {
    match plan.downcast_ref::<OverlayScanExec>() {
        Some(leaf) => leaf.table_rows(),
        None => plan.children().into_iter().map(table_rows).sum(),
    }
}

/// Returns the total row count of the partitions that `plan` reads, or `None` if one has no statistics.
pub(super) fn stored_rows(plan: &Plan) -> Option<u64> {
    match plan.downcast_ref::<OverlayScanExec>() {
        Some(leaf) => leaf.rows_estimate(),
        None => plan.children().into_iter().map(stored_rows).sum(),
    }
}

/// Replaces each column of `expr` by its definition. Returns `None` if the result is too large to be pushed down, so
/// that repeated substitution cannot grow exponentially.
pub(crate) fn substitute(expr: &Expr, columns: &[Expr]) -> Option<Expr> {
    let rewritten = Arc::clone(expr).transform_up(|part| {
        let definition = part.downcast_ref::<Column>().map(|column| Arc::clone(&columns[column.index()]));
        Ok(definition.map_or(Transformed::no(part), Transformed::yes))
    });
    rewritten.data().ok().filter(has_few_nodes)
}

/// Removes the casts between representations of strings, which the planner inserts for DataFusion's operators.
pub(crate) fn without_string_cast(expr: Expr, table: &Schema) -> Expr {
    let is_string = |expr: &Expr| expr.data_type(table).is_ok_and(|it| it.is_string() || it == dictionary_type());
    match expr.downcast_ref::<CastExpr>().map(CastExpr::expr).filter(|inner| is_string(inner) && is_string(&expr)) {
        Some(inner) => without_string_cast(Arc::clone(inner), table),
        None => expr,
    }
}
