//! A fast planner for the most common queries: a column list or a row count, filtered by a [`RangePredicate`].
//!
//! For such queries, DataFusion's planner takes longer than execution on all nodes, and always produces the same leaf.
//! The fast path recognizes the query's shape, uses DataFusion only to parse and type the condition, and builds the
//! leaf directly. It returns `None` for a query that is not recognized or does not match the table. The full planner
//! then handles the query and reports any error. `EXPLAIN` always uses the full planner and shows the same leaf. A test
//! checks that both planners return equal results.

use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use datafusion::common::{DFSchemaRef, ScalarValue, ToDFSchema};
use datafusion::execution::SessionState;
use datafusion::execution::context::ExecutionProps;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator, lit};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::projection::ProjectionExpr;
use datafusion::physical_expr::{PhysicalExpr, conjunction_opt, create_physical_expr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast;
use overlay_cluster::routing::TableId;
use overlay_core::pinned_table::{PinnedPartition, PinnedTable};
use overlay_core::time_zone::TimeZone;
use overlay_engine::exchange::leaf_reader::{LeafSpec, QueryContext};
use overlay_engine::execution::leaf::OverlayScanExec;
use overlay_engine::message::ZoneScan;
use overlay_engine::range_predicate::RangePredicate;
use overlay_engine::wire_predicate::WirePredicate;
use overlay_sql::out_of_line::{clone_statement, is_same_statement};
use overlay_sql::syntax::column_scope::normalize_ident;
use overlay_sql::time_ranges::to_time_ranges;
use overlay_sql::upstream::in_lists;
use overlay_sql::walk::Walk;
use overlay_sql::{analysis, policy};

use crate::operators::row_count::RowCountExec;
use crate::statement_time::may_vary;
use crate::tables::table_query::TableQuery;

/// A query that the fast path has recognized.
#[derive(Debug)]
pub struct FastPathQuery {
    table_id: TableId,
    columns: DFSchemaRef,
    selection: FastPathSelection,
    condition: Option<Expr>,
}

impl FastPathQuery {
    /// Converts a query on one of `tables`.
    pub fn from_table_query(query: &TableQuery, tables: &[PinnedTable]) -> Option<FastPathQuery> {
        let TableQuery { table_id, condition, columns } = query.clone();
        let selection = FastPathSelection::Columns(columns);
        let columns = Arc::clone(table_id.get_in(tables)?.schema.arrow()).to_dfschema_ref().ok()?;
        Some(FastPathQuery { table_id, columns, selection, condition })
    }

    /// Returns whether the result depends only on the data.
    pub(crate) fn is_repeatable(&self) -> bool {
        !self.condition.as_ref().is_some_and(reads_clock)
    }
}

#[derive(Debug)]
enum FastPathSelection {
    /// Table columns, in the requested order.
    Columns(Vec<usize>),
    /// The number of rows, as a single column `count(*)`.
    Count,
}

/// Recognizes and plans simple single-table queries.
pub struct FastPathPlanner {
    /// The parsed statement `SELECT * FROM t`, without the table's name.
    select_all: Option<Statement>,
    /// The parsed statements for each spelling of `SELECT count(*) FROM t`.
    select_counts: Vec<Statement>,
}

impl Default for FastPathPlanner {
    fn default() -> FastPathPlanner {
        let template = |columns: &str| {
            let mut statement = policy::parse(&format!("SELECT {columns} FROM t"), &[]).ok()?;
            take_table_name(as_select_mut(&mut statement)?).map(|_| statement)
        };
        FastPathPlanner {
            select_all: template("*"),
            select_counts: ["count(*)", "COUNT(*)"].into_iter().filter_map(template).collect(),
        }
    }
}

impl FastPathPlanner {
    /// Recognizes a statement of the form `SELECT columns FROM table [WHERE condition]`.
    ///
    /// The recognized parts are removed, and the remainder must equal a template. This ensures that no clause is
    /// overlooked.
    pub fn recognize_sql(
        &self,
        statement: &Statement,
        tables: &[PinnedTable],
        state: &SessionState,
    ) -> Option<FastPathQuery> {
        // This only saves copying the statement, which would match no template.
        if as_query(statement)?.order_by.is_some() {
            return None;
        }
        let mut remainder = clone_statement(statement);
        let select = as_select_mut(&mut remainder)?;
        let condition = select.selection.take();
        let name = take_table_name(select)?;
        let (table_id, table) = TableId::enumerate(tables).find(|(_, table)| *table.name == name)?;
        let selection = self.match_template(table.schema.arrow(), &remainder)?;
        let columns = Arc::clone(table.schema.arrow()).to_dfschema_ref().ok()?;
        let to_logical =
            |expr| state.create_logical_expr_from_sql_expr(ast::ExprWithAlias { expr, alias: None }, &columns);
        let condition = condition.map(to_logical).transpose().ok()?;
        Some(FastPathQuery { table_id, columns, selection, condition })
    }

    /// Returns the selection if `statement`, whose table and condition have been removed, matches a template.
    fn match_template(&self, schema: &Schema, statement: &Statement) -> Option<FastPathSelection> {
        if self.select_counts.iter().any(|count| is_same_statement(count, statement)) {
            return Some(FastPathSelection::Count);
        }
        let select_all = self.select_all.as_ref()?;
        if is_same_statement(select_all, statement) {
            return Some(FastPathSelection::Columns((0..schema.fields().len()).collect()));
        }
        let mut template = clone_statement(select_all);
        let mut remainder = clone_statement(statement);
        let names = std::mem::take(&mut as_select_mut(&mut remainder)?.projection);
        as_select_mut(&mut template)?.projection.clear();
        if !is_same_statement(&template, &remainder) {
            return None;
        }
        Some(FastPathSelection::Columns(
            names.iter().map(|name| column_index(name, schema)).collect::<Option<Vec<_>>>()?,
        ))
    }

    /// Builds the physical plan. No request is sent yet.
    pub fn plan(
        &self,
        query: &FastPathQuery,
        context: &Arc<QueryContext>,
        state: &SessionState,
        limit: Option<u64>,
        time_zone: TimeZone,
    ) -> Option<Arc<dyn ExecutionPlan>> {
        let table =
            query.table_id.get_in(&context.tables).filter(|table| !table.is_hidden() && !table.schema.is_view())?;
        let table_schema = table.schema.arrow();
        let predicate = match &query.condition {
            None => None,
            Some(condition) => Some(to_physical(condition, &query.columns, state, time_zone)?),
        };
        let (columns, is_count) = match &query.selection {
            FastPathSelection::Columns(columns) => (columns.clone(), false),
            FastPathSelection::Count => (Vec::new(), true),
        };
        if is_count && limit.is_some() {
            return None;
        }
        let mut projection = columns.clone();
        projection.sort_unstable();
        projection.dedup();
        if projection.len() < columns.len() {
            return None;
        }
        let schema = Arc::new(table_schema.project(&projection).ok()?);
        let scan = Arc::new(ZoneScan::new(table.schema.clone(), projection.clone()));
        let spec = LeafSpec { scan, table_id: query.table_id, partitions: Vec::new(), schema, limit };
        let mut plan: Arc<dyn ExecutionPlan> = Arc::new(filtered_leaf(context, spec, predicate)?);
        if is_count {
            return Some(Arc::new(RowCountExec::new(plan)));
        }
        if projection != columns {
            let output_exprs = columns.iter().map(|column| {
                let name = table_schema.field(*column).name();
                let index = projection.iter().position(|other| other == column)?;
                Some(ProjectionExpr { expr: Arc::new(Column::new(name, index)), alias: name.clone() })
            });
            plan = Arc::new(ProjectionExec::try_new(output_exprs.collect::<Option<Vec<_>>>()?, plan).ok()?);
        }
        if let Some(limit) = limit {
            plan = Arc::new(GlobalLimitExec::new(plan, 0, Some(usize::try_from(limit).ok()?)));
        }
        Some(plan)
    }
}

/// Returns the only leaf of a plan, with the output of `spec`. It reads the table's partitions that may match
/// `predicate`, whichever `spec` lists. Returns `None` unless the predicate is a [`RangePredicate`].
pub(crate) fn filtered_leaf(
    context: &Arc<QueryContext>,
    spec: LeafSpec,
    predicate: Option<Arc<dyn PhysicalExpr>>,
) -> Option<OverlayScanExec> {
    let table = spec.table_id.get_in(&context.tables)?;
    let table_schema = table.schema.arrow();
    let conjunction = match &predicate {
        None => RangePredicate::default(),
        Some(predicate) => RangePredicate::from_expr(predicate, table_schema)?,
    };
    let may_match = |partition: &&PinnedPartition| conjunction.may_match_partition(partition);
    let (remaining, pruned): (Vec<&PinnedPartition>, Vec<&PinnedPartition>) =
        table.partitions.iter().partition(may_match);
    let scan = ZoneScan {
        predicate: WirePredicate::from_expression(predicate.as_ref(), table_schema).ok()?,
        scan_path: context.scan_path,
        ..ZoneScan::clone(&spec.scan)
    };
    let unassigned_days = table.unassigned_days.iter().filter(may_match).map(|day| day.id.date).collect();
    context.coverage.record_unassigned_days(scan.leaf, unassigned_days);
    let partitions = remaining.into_iter().cloned().collect();
    let spec = LeafSpec { scan: Arc::new(scan), partitions, ..spec };
    let pruned = pruned.into_iter().map(|partition| partition.id).collect();
    Some(OverlayScanExec::new(Arc::clone(context), spec, predicate, pruned))
}

/// Returns whether a condition calls a function such as `now()`.
pub(crate) fn reads_clock(condition: &Expr) -> bool {
    condition.exists(|expr| Ok(may_vary(expr))).unwrap_or(true)
}

/// Returns whether `expr` itself is cheap to evaluate. Simplification folds constants, and [`policy::check_plan`] has not
/// seen the condition.
fn is_plain(expr: &Expr) -> bool {
    match expr {
        Expr::Column(_) | Expr::Literal(..) | Expr::Between(_) | Expr::InList(_) | Expr::IsNotNull(_) => true,
        Expr::BinaryExpr(binary) => binary.op != Operator::BitwiseXor,
        Expr::Cast(cast) => cast.field.data_type().is_primitive() || cast.field.data_type().is_string(),
        Expr::ScalarFunction(call) => match call.name() {
            "now" | "current_date" | "date_trunc" | "in_microseconds" | "timezone" => true,
            "to_timestamp" => call.args.len() == 1,
            _ => false,
        },
        _ => false,
    }
}

/// Converts the condition to a physical expression over the table's columns, with constants cast to the column
/// types.
pub(crate) fn to_physical(
    condition: &Expr,
    columns: &DFSchemaRef,
    state: &SessionState,
    time_zone: TimeZone,
) -> Option<Arc<dyn PhysicalExpr>> {
    if condition.exists(|expr| Ok(!is_plain(expr))).ok()? {
        return None;
    }
    let context = SimplifyContext::builder()
        .with_schema(Arc::clone(columns))
        .with_config_options(Arc::clone(state.config_options()))
        .with_current_time()
        .build();
    let simplifier = ExprSimplifier::new(context);
    let coerce = |expr| simplifier.coerce(expr, columns);
    let properties = ExecutionProps::new();
    let planning = PhysicalPlanningContext::default();
    let mut conjuncts = Vec::new();
    // Every pass would derive the types of all operands again at each AND.
    for conjunct in split_conjunction(condition) {
        let mut typed = analysis::rewrite_expression(conjunct.clone(), columns, time_zone, coerce).ok()?;
        fold_dictionary_cast(&mut typed);
        if !compares_column_with_literal(&typed) {
            let simplified = simplifier.simplify(in_lists::hide(typed, true).ok()?.data).and_then(in_lists::reveal);
            typed = to_time_ranges(simplified.ok()?.data, columns).ok()?;
        }
        if !matches!(typed, Expr::Literal(ScalarValue::Boolean(Some(true)), _)) {
            conjuncts.push(create_physical_expr(&typed, columns, &properties, &planning).ok()?);
        }
    }
    conjunction_opt(conjuncts)
}

/// Evaluates the cast of a string that is compared with a tag. The simplifier would build a dictionary array for it.
fn fold_dictionary_cast(expr: &mut Expr) {
    if let Expr::BinaryExpr(BinaryExpr { right, .. }) = expr
        && let Expr::Cast(cast) = &**right
        && let Expr::Literal(text @ ScalarValue::Utf8(Some(_)), _) = &*cast.expr
        && let DataType::Dictionary(keys, values) = cast.field.data_type()
        && **values == DataType::Utf8
    {
        let folded = lit(ScalarValue::Dictionary(keys.clone(), Box::new(text.clone())));
        **right = folded;
    }
}

/// Returns whether `expr` already has the form that simplification aims for.
fn compares_column_with_literal(expr: &Expr) -> bool {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = expr else { return false };
    matches!(op, Operator::Eq | Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq)
        && matches!((&**left, &**right), (Expr::Column(_), Expr::Literal(..)))
}

fn column_index(item: &ast::SelectItem, schema: &Schema) -> Option<usize> {
    match item {
        ast::SelectItem::UnnamedExpr(ast::Expr::Identifier(name)) => schema.index_of(&normalize_ident(name)).ok(),
        _ => None,
    }
}

/// Removes and returns the name of the first table, if it is unqualified.
pub(crate) fn take_table_name(select: &mut ast::Select) -> Option<String> {
    let ast::TableFactor::Table { name, .. } = &mut select.from.first_mut()?.relation else { return None };
    match std::mem::take(&mut name.0).as_slice() {
        [name] => name.as_ident().map(normalize_ident),
        _ => None,
    }
}

/// Returns the statement as a query, unless it is an `EXPLAIN`.
pub(crate) fn as_query(statement: &Statement) -> Option<&ast::Query> {
    let Statement::Statement(statement) = statement else { return None };
    let ast::Statement::Query(query) = statement.as_ref() else { return None };
    Some(query)
}

/// Returns the statement's `SELECT`, or `None` if the statement is not a single `SELECT`.
pub(crate) fn as_select_mut(statement: &mut Statement) -> Option<&mut ast::Select> {
    let Statement::Statement(statement) = statement else { return None };
    let ast::Statement::Query(query) = statement.as_mut() else { return None };
    match query.body.as_mut() {
        ast::SetExpr::Select(select) => Some(select),
        _ => None,
    }
}
