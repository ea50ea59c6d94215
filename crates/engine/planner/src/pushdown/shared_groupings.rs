//! Computes a grouping once if a statement uses it several times, as by joining a `WITH` query with itself.
//!
//! The optimizer has already moved conditions and projections into each use. Uses that still group the same rows by the
//! same keys are *fused* into one grouping with the aggregates of all; see Bruno et al., "Computation Reuse via Fusion in
//! Amazon Athena" (ICDE 2022). Plans for the mesh and for spilling are not rewritten, so they keep no groups in memory.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{DFSchemaRef, JoinType, Result, not_impl_err};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::{
    Aggregate, Expr, Filter, Join, LogicalPlan, Projection, SubqueryAlias, TableScan, TableScanBuilder,
};
use overlay_sql::syntax::materialize::Materialize;
use overlay_sql::walk::{PlanWalk, Walk, any_node};

use crate::pushdown::aggregates::has_partial_state;
use crate::pushdown::conditions::LISTED_ROWS_MAX;
use crate::tables::query_tables::stored_rows;

/// The most groupings of a statement that are compared with each other.
const GROUPINGS_MAX: usize = 16;

/// Shares the repeated groupings of an optimized plan, from the outermost inwards.
pub(crate) fn rewrite(mut plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut groupings = Vec::new();
    plan.apply_deep(|node| {
        if is_grouping(node) {
            groupings.push(node.clone());
        }
        Ok(recursion_at(node))
    })?;
    if groupings.len() > GROUPINGS_MAX {
        return Ok(plan);
    }
    while !groupings.is_empty() {
        let mut shared = groupings.remove(0);
        let others = groupings.len();
        groupings.retain(|other| {
            let Some(fused) = fuse(&shared, other) else { return true };
            shared = Arc::unwrap_or_clone(fused.plan);
            false
        });
        if groupings.len() < others && !may_choose_groups(&plan, &shared)? {
            plan = share(plan, &shared)?;
        }
    }
    Ok(plan)
}

fn is_grouping(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::Aggregate(grouping) if !grouping.group_expr.is_empty())
}

/// Skips what is shared already, and groupings that are computed together with the filling of their gaps.
fn recursion_at(node: &LogicalPlan) -> TreeNodeRecursion {
    if matches!(node, LogicalPlan::Extension(_)) { TreeNodeRecursion::Jump } else { TreeNodeRecursion::Continue }
}

/// Returns whether `plan` combines `shared` with a selective input. The keys of that input could filter the scan of
/// each use, which saves more than sharing does.
fn may_choose_groups(plan: &LogicalPlan, shared: &LogicalPlan) -> Result<bool> {
    if positions_in(shared, plan).is_some() {
        return Ok(false);
    }
    if !any_node(plan, |node| Ok(positions_in(shared, node).is_some()))? {
        return plan.exists(|node| Ok(chooses_rows(node)));
    }
    for input in plan.inputs() {
        if may_choose_groups(input, shared)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn chooses_rows(node: &LogicalPlan) -> bool {
    match node {
        LogicalPlan::TableScan(scan) => {
            !scan.filters.is_empty() || stored_rows(scan).is_none_or(|rows| rows <= LISTED_ROWS_MAX)
        }
        LogicalPlan::Sort(sort) => sort.fetch.is_some(),
        _ => matches!(node, LogicalPlan::Filter(_) | LogicalPlan::Limit(_) | LogicalPlan::Values(_)),
    }
}

/// Replaces the groupings that `shared` includes, if there are several.
fn share(plan: LogicalPlan, shared: &LogicalPlan) -> Result<LogicalPlan> {
    let rows = Arc::new(Materialize::wrap(shared.clone()));
    let mut uses = 0;
    let rewritten = plan.clone().transform_down_up_deep(
        |node| {
            let Some(positions) = positions_in(shared, &node) else {
                let recursion = recursion_at(&node);
                return Ok(Transformed::new(node, false, recursion));
            };
            uses += 1;
            let columns = positions.into_iter().zip(node.schema().iter()).map(|(position, (table, field))| {
                Expr::from(rows.schema().qualified_field(position)).alias_qualified(table.cloned(), field.name())
            });
            Ok(Transformed::yes(LogicalPlan::Projection(Projection::try_new(columns.collect(), Arc::clone(&rows))?)))
        },
        |node| Ok(Transformed::no(node)),
    )?;
    Ok(if uses > 1 { rewritten.data } else { plan })
}

/// Returns the position in `shared` of each column of `node`, if that is a grouping that `shared` includes.
fn positions_in(shared: &LogicalPlan, node: &LogicalPlan) -> Option<Vec<usize>> {
    if !is_grouping(node) {
        return None;
    }
    let [_, positions] = fuse(shared, node)?.positions;
    positions.iter().all(|position| *position < shared.schema().fields().len()).then_some(positions)
}

/// A plan with the columns of two plans that have the same rows.
struct Fused {
    plan: Arc<LogicalPlan>,
    /// The columns of the two plans.
    schemas: [DFSchemaRef; 2],
    /// The positions of those columns in `plan`. The columns of the first of two groupings keep theirs.
    positions: [Vec<usize>; 2],
}

impl Fused {
    /// Rewrites an expression over the plan `which` for the fused plan. Returns `None` unless it depends only on the row.
    fn translate(&self, which: usize, expr: &Expr) -> Option<Expr> {
        let translated = expr.clone().transform_up(|part| match &part {
            Expr::Column(column) => {
                let position = self.positions[which][self.schemas[which].index_of_column(column)?];
                Ok(Transformed::yes(Expr::from(self.plan.schema().qualified_field(position))))
            }
            _ if is_row_wise(&part) => Ok(Transformed::no(part)),
            _ => not_impl_err!("the expression cannot be shared"),
        });
        translated.data().ok()
    }

    /// Translates an expression of each plan, if they are equal.
    fn common(&self, a: &Expr, b: &Expr) -> Option<Expr> {
        let a = self.translate(0, a)?;
        is_equal(&a, &self.translate(1, b)?).then_some(a)
    }

    /// Translates all of `a`, followed by those of `b` that it lacks. Also returns the positions of both in the result.
    fn union(&self, a: &[Expr], b: &[Expr]) -> Option<(Vec<Expr>, [Vec<usize>; 2])> {
        let mut all: Vec<Expr> = a.iter().map(|expr| self.translate(0, expr)).collect::<Option<_>>()?;
        let mut positions = Vec::new();
        for expr in b {
            let expr = self.translate(1, expr)?;
            let position = all.iter().position(|other| is_equal(other, &expr)).unwrap_or(all.len());
            if position == all.len() {
                all.push(expr);
            }
            positions.push(position);
        }
        Some((all, [(0..a.len()).collect(), positions]))
    }
}

fn is_row_wise(part: &Expr) -> bool {
    use Expr::{Exists, GroupingSet, InSubquery, OuterReferenceColumn, ScalarSubquery};
    !part.is_volatile_node()
        && !matches!(part, Exists(_) | GroupingSet(_) | InSubquery(_) | OuterReferenceColumn(..) | ScalarSubquery(_))
}

fn is_equal(a: &Expr, b: &Expr) -> bool {
    a.clone().unalias_nested().data == b.clone().unalias_nested().data
}

/// Returns `None` unless the plans are known to have the same rows, and the names of their columns do not conflict.
fn fuse(a: &LogicalPlan, b: &LogicalPlan) -> Option<Fused> {
    let (plan, positions) = match (a, b) {
        (LogicalPlan::TableScan(a), LogicalPlan::TableScan(b)) => fuse_scans(a, b)?,
        (LogicalPlan::Aggregate(a), LogicalPlan::Aggregate(b)) => fuse_groupings(a, b)?,
        (LogicalPlan::Join(a), LogicalPlan::Join(b)) => fuse_joins(a, b)?,
        (LogicalPlan::SubqueryAlias(a), LogicalPlan::SubqueryAlias(b)) => {
            let input = fuse(&a.input, &b.input)?;
            (LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(input.plan, a.alias.clone()).ok()?), input.positions)
        }
        (LogicalPlan::Filter(a), LogicalPlan::Filter(b)) => {
            let input = fuse(&a.input, &b.input)?;
            let condition = input.common(&a.predicate, &b.predicate)?;
            (LogicalPlan::Filter(Filter::try_new(condition, input.plan).ok()?), input.positions)
        }
        (LogicalPlan::Projection(_), _) | (_, LogicalPlan::Projection(_)) => {
            let (a_columns, a_input) = as_projection(a);
            let (b_columns, b_input) = as_projection(b);
            let input = fuse(a_input, b_input)?;
            let (columns, positions) = input.union(&a_columns, &b_columns)?;
            (LogicalPlan::Projection(Projection::try_new(columns, input.plan).ok()?), positions)
        }
        _ => return None,
    };
    plan.schema().check_names().ok()?;
    Some(Fused { plan: Arc::new(plan), schemas: [Arc::clone(a.schema()), Arc::clone(b.schema())], positions })
}

fn as_projection(plan: &LogicalPlan) -> (Vec<Expr>, &LogicalPlan) {
    match plan {
        LogicalPlan::Projection(projection) => (projection.expr.clone(), projection.input.as_ref()),
        _ => (plan.schema().iter().map(Expr::from).collect(), plan),
    }
}

fn fuse_scans(a: &TableScan, b: &TableScan) -> Option<(LogicalPlan, [Vec<usize>; 2])> {
    let is_same_table = Arc::ptr_eq(&source_as_provider(&a.source).ok()?, &source_as_provider(&b.source).ok()?);
    let may_vary = a.fetch.is_some() || b.fetch.is_some() || a.filters.iter().any(Expr::is_volatile);
    if !is_same_table || a.filters != b.filters || may_vary {
        return None;
    }
    let projections = [a.projection.as_deref()?, b.projection.as_deref()?];
    let mut all = projections.concat();
    all.sort_unstable();
    all.dedup();
    let positions: [Vec<usize>; 2] =
        projections.map(|columns| columns.iter().map(|column| all.partition_point(|other| other < column)).collect());
    let scan = TableScanBuilder::from(a.clone()).with_projection(Some(all)).build().ok()?;
    Some((LogicalPlan::TableScan(scan), positions))
}

fn fuse_groupings(a: &Aggregate, b: &Aggregate) -> Option<(LogicalPlan, [Vec<usize>; 2])> {
    if a.group_expr.len() != b.group_expr.len() {
        return None;
    }
    let input = fuse(&a.input, &b.input)?;
    let keys = a.group_expr.iter().zip(&b.group_expr).map(|(a, b)| input.common(a, b)).collect::<Option<Vec<_>>>()?;
    let (calls, positions) = input.union(&a.aggr_expr, &b.aggr_expr)?;
    // Other aggregates could keep the rest from being pushed down, or need their rows in different orders.
    if calls.len() > a.aggr_expr.len().max(b.aggr_expr.len()) && !calls.iter().all(is_plain_aggregate) {
        return None;
    }
    let positions: [Vec<usize>; 2] =
        positions.map(|calls| (0..keys.len()).chain(calls.into_iter().map(|call| keys.len() + call)).collect());
    Some((LogicalPlan::Aggregate(Aggregate::try_new(input.plan, keys, calls).ok()?), positions))
}

fn is_plain_aggregate(call: &Expr) -> bool {
    let Expr::AggregateFunction(call) = call.clone().unalias_nested().data else { return false };
    has_partial_state(&call.func) && !call.params.distinct && call.params.order_by.is_empty()
}

fn fuse_joins(a: &Join, b: &Join) -> Option<(LogicalPlan, [Vec<usize>; 2])> {
    let is_alike = a.join_type == b.join_type && a.null_equality == b.null_equality && a.on.len() == b.on.len();
    let is_plain = matches!(a.join_type, JoinType::Inner | JoinType::Left) && a.filter.is_none() && b.filter.is_none();
    if !is_alike || !is_plain {
        return None;
    }
    let left = fuse(&a.left, &b.left)?;
    let right = fuse(&a.right, &b.right)?;
    let mut on = Vec::new();
    for ((a_left, a_right), (b_left, b_right)) in a.on.iter().zip(&b.on) {
        on.push((left.common(a_left, b_left)?, right.common(a_right, b_right)?));
    }
    let left_count = left.plan.schema().fields().len();
    let mut positions = left.positions;
    for (all, of_right) in positions.iter_mut().zip(right.positions) {
        all.extend(of_right.into_iter().map(|position| left_count + position));
    }
    let join = Join::try_new(left.plan, right.plan, on, None, a.join_type, a.join_constraint, a.null_equality, false);
    Some((LogicalPlan::Join(join.ok()?), positions))
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, Int64Array, RecordBatch};
    use datafusion::physical_plan::collect;
    use datafusion::physical_planner::{DefaultPhysicalPlanner, PhysicalPlanner};
    use datafusion::prelude::{SessionConfig, SessionContext};

    use super::*;
    use crate::operators::materialize::MaterializePlanner;

    /// Returns the number of shared uses in a statement that has one row, and checks that sharing does not change it.
    async fn shared_uses(sql: &str) -> usize {
        let mut config = SessionConfig::new().with_target_partitions(2);
        config.options_mut().execution.skip_physical_aggregate_schema_check = true;
        let session = SessionContext::new_with_config(config);
        let column = |modulus: i64| Arc::new(Int64Array::from_iter_values((0..100).map(|i| i % modulus))) as ArrayRef;
        for (name, keys) in [("t", 7), ("u", 5)] {
            let rows = RecordBatch::try_from_iter([("x", column(31)), ("k", column(keys)), ("y", column(53))]);
            session.register_batch(name, rows.unwrap()).unwrap();
        }
        let plan = session.sql(sql).await.unwrap().into_optimized_plan().unwrap();
        let shared = rewrite(plan.clone()).unwrap();
        let mut results = Vec::new();
        for plan in [&plan, &shared] {
            let planner =
                DefaultPhysicalPlanner::with_extension_planners(vec![Arc::new(MaterializePlanner::default())]);
            let plan = planner.create_physical_plan(plan, &session.state()).await.unwrap();
            results.push(collect(plan, session.task_ctx()).await.unwrap()[0].columns().to_vec());
        }
        assert_eq!(results[0], results[1], "{sql}");
        shared.to_string().matches("Materialize").count()
    }

    #[tokio::test]
    async fn shares_only_groupings_of_the_same_rows() {
        let with = "WITH g AS (SELECT k, sum(x + 1) AS s, min(x + 1) AS l, max(y) AS m FROM t WHERE y > 2 GROUP BY k), \
            j AS (SELECT t.k, sum(t.y) AS s, max(u.y) AS m FROM t JOIN u USING (x) GROUP BY 1), \
            r AS (SELECT k, max(random()) AS m FROM t GROUP BY k), \
            h AS (SELECT k, max(y) AS m FROM u WHERE y > 2 GROUP BY k)";
        for (query, uses) in [
            ("sum(a.s * b.m) FROM g a JOIN g b ON a.k = b.k + 1 WHERE a.m > 48", 2),
            ("sum(a.s * a.l - b.s * b.l * b.m) FROM g a JOIN g b ON a.k = b.k + 1", 2),
            ("sum(k) FROM g WHERE s = (SELECT max(s) FROM g)", 2),
            ("sum(a.m * b.s) FROM j a JOIN j b ON a.k = b.k + 1", 2),
            ("sum(a.s * b.m) FROM g a, g b WHERE a.k = 1 AND b.k = 2", 0),
            ("sum(a.s * b.m) FROM u JOIN g a ON a.k = u.k JOIN g b ON b.k = u.k WHERE u.x = 3", 0),
            ("count(a.m + b.m) FROM r a JOIN r b USING (k)", 0),
            ("sum(g.m * h.m) FROM g JOIN h USING (k)", 0),
        ] {
            assert_eq!(shared_uses(&format!("{with} SELECT {query}")).await, uses, "{query}");
        }
    }

    #[tokio::test]
    async fn compares_a_bounded_number_of_groupings() {
        for (count, uses) in [(GROUPINGS_MAX, GROUPINGS_MAX), (GROUPINGS_MAX + 1, 0)] {
            let union = vec!["SELECT sum(x) AS s FROM t GROUP BY k"; count].join(" UNION ALL ");
            assert_eq!(shared_uses(&format!("SELECT sum(s) FROM ({union})")).await, uses);
        }
    }
}
