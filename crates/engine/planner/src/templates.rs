//! Shares physical plans between statements that differ only in their WHERE clause, as those of a dashboard do.
//!
//! If a statement reads one table, and its leaf evaluates the whole WHERE clause, the operators above the leaf are valid
//! for any other condition and any data: a filtered leaf declares no order, no constants and no exact statistics. A
//! *template* is such a plan without its leaf. A later statement needs only its condition planned, which the
//! [fast path](crate::fast_path) does, and gets a new leaf over its own snapshot. All other literals are a part of the
//! key, so one that changes a type or a rewrite gets its own plan.
//!
//! Templates run on one thread. A statement that selects enough rows for more is left to the full planner.
//!
//! There are at most [`PLANS_MAX`] templates. Invariant: they retain no state of any query.

use std::collections::VecDeque;
use std::sync::Arc;

use datafusion::common::{TableReference, ToDFSchema};
use datafusion::execution::SessionState;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::execution_plan::{ChildrenPropertiesMode, ReplaceChildrenOptions};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast;
use overlay_cluster::routing::TableId;
use overlay_core::pinned_table::PinnedTable;
use overlay_engine::exchange::leaf_reader::{LeafSpec, QueryContext};
use overlay_engine::execution::estimate::{LeafFilter, estimate_matching_rows};
use overlay_engine::execution::leaf::OverlayScanExec;
use overlay_engine::message::ZoneScan;
use overlay_engine::wire_predicate::WirePredicate;
use overlay_functions::string_limits::{self, GROWTH_BY_FUNCTION};
use overlay_sql::NamedSchema;
use overlay_sql::out_of_line::{clone_statement, is_same_statement};
use overlay_sql::syntax::column_scope::normalize_ident;
use overlay_sql::walk::{any_expr, any_node};
use parking_lot::Mutex;

use crate::fast_path::{as_query, as_select_mut, filtered_leaf, reads_clock, take_table_name, to_physical};
use crate::plan_cache::{PLANS_BYTES_MAX, PLANS_MAX, RowSelection, estimate_bytes};
use crate::statement_time::may_vary;
use crate::tables::query_tables::reads_stored_table;

/// The operators of which [`with_leaf`] makes independent copies.
const REUSABLE_OPERATORS: [&str; 13] = [
    "AggregateExec",
    "AggregateMergeExec",
    "CooperativeExec",
    "FilterExec",
    "GlobalLimitExec",
    "LocalLimitExec",
    "PackedSortExec",
    "ProjectionExec",
    "RowCountExec",
    "SeriesExec",
    "SortExec",
    "SortExec(TopK)",
    "TopKFilterExec",
];

type Plan = Arc<dyn ExecutionPlan>;

/// A statement on a stored table, divided into its WHERE clause and the rest.
pub(crate) struct SplitStatement {
    key: TemplateKey,
    table_id: TableId,
    /// The name by which the condition refers to the table.
    qualifier: TableReference,
    condition: ast::Expr,
}

impl SplitStatement {
    /// Returns `None` unless the statement is a `SELECT` with a WHERE clause, whose first table is one of `tables`.
    pub fn new(statement: &Statement, tables: &[PinnedTable], selection: RowSelection) -> Option<SplitStatement> {
        // A WITH query may have the name of a table.
        if as_query(statement)?.with.is_some() {
            return None;
        }
        let mut remainder = clone_statement(statement);
        let select = as_select_mut(&mut remainder)?;
        let condition = select.selection.take()?;
        let name = take_table_name(select)?;
        let (table_id, table) = TableId::enumerate(tables).find(|(_, table)| *table.name == name)?;
        if table.is_hidden() || table.schema.is_view() {
            return None;
        }
        let qualifier = match &select.from.first()?.relation {
            ast::TableFactor::Table { alias: Some(alias), .. } if !alias.columns.is_empty() => return None,
            ast::TableFactor::Table { alias: Some(alias), .. } => TableReference::bare(normalize_ident(&alias.name)),
            _ => TableReference::bare(Arc::clone(&table.name)),
        };
        let key = TemplateKey { remainder, table: (Arc::clone(&table.name), table.schema.clone()), selection };
        Some(SplitStatement { key, table_id, qualifier, condition })
    }
}

struct TemplateKey {
    /// The statement without its condition and the name of its table.
    remainder: Statement,
    table: NamedSchema,
    selection: RowSelection,
}

impl PartialEq for TemplateKey {
    fn eq(&self, other: &TemplateKey) -> bool {
        self.table == other.table
            && self.selection == other.selection
            && is_same_statement(&self.remainder, &other.remainder)
    }
}

struct Template {
    key: TemplateKey,
    /// The plan, with a placeholder for its leaf.
    operators: Plan,
    /// The leaf, without partitions and a predicate.
    leaf: LeafSpec,
    /// The number of rows from which the plan would use several threads.
    parallel_rows_min: f64,
}

/// The templates of one process, ordered from least to most recently used.
#[derive(Default)]
pub(crate) struct Templates(Mutex<VecDeque<Arc<Template>>>);

impl Templates {
    /// Plans a statement from its template. Returns the plan, and whether its result depends only on the data.
    pub fn plan(
        &self,
        statement: &SplitStatement,
        context: &Arc<QueryContext>,
        state: &SessionState,
    ) -> Option<(Plan, bool)> {
        let template = self.find(&statement.key)?;
        let table = statement.table_id.get_in(&context.tables)?;
        let columns = Arc::clone(table.schema.arrow()).to_dfschema().ok()?;
        let columns = Arc::new(columns.replace_qualifier(statement.qualifier.clone()));
        let parsed = ast::ExprWithAlias { expr: statement.condition.clone(), alias: None };
        let condition = state.create_logical_expr_from_sql_expr(parsed, &columns).ok()?;
        let predicate = to_physical(&condition, &columns, state, statement.key.selection.time_zone)?;
        let filter = LeafFilter::new([&predicate], table.schema.arrow());
        if estimate_matching_rows(&table.partitions, &filter, &table.schema)? >= template.parallel_rows_min {
            return None;
        }
        let spec = LeafSpec { table_id: statement.table_id, ..template.leaf.clone() };
        let leaf = filtered_leaf(context, spec, Some(predicate))?;
        Some((with_leaf(&template.operators, Arc::new(leaf))?, !reads_clock(&condition)))
    }

    fn find(&self, key: &TemplateKey) -> Option<Arc<Template>> {
        let mut templates = self.0.lock();
        let index = templates.iter().rposition(|template| template.key == *key)?;
        let template = templates.remove(index)?;
        templates.push_back(Arc::clone(&template));
        Some(template)
    }

    /// Keeps the `plan` of a statement as a template, if its operators are reusable. Its logical plans must have passed
    /// [`is_eligible`].
    pub fn insert(&self, statement: SplitStatement, plan: &Plan, parallel_rows_min: f64) {
        // A condition that is always true leaves exact statistics, on which the operators may rely.
        let Some(leaf) = reusable_leaf(plan).filter(|leaf| leaf.is_filtered()) else { return };
        let Some(operators) = with_leaf(plan, Arc::new(EmptyExec::new(leaf.schema()))) else { return };
        let scan = ZoneScan { predicate: WirePredicate::default(), ..ZoneScan::clone(&leaf.spec().scan) };
        let leaf = LeafSpec { scan: Arc::new(scan), partitions: Vec::new(), ..leaf.spec().clone() };
        let mut templates = self.0.lock();
        templates.retain(|template| template.key != statement.key);
        if templates.len() >= PLANS_MAX {
            templates.pop_front();
        }
        templates.push_back(Arc::new(Template { key: statement.key, operators, leaf, parallel_rows_min }));
    }
}

/// Returns whether a statement with these plans may become a template. It then calls no function that reserves memory,
/// so its operators need no [`FunctionMemory`](overlay_functions::string_reservations::FunctionMemory).
pub(crate) fn is_eligible(unoptimized: &LogicalPlan, optimized: &LogicalPlan) -> bool {
    use LogicalPlan::{Aggregate, Distinct, Filter, Limit, Projection, Sort, SubqueryAlias, TableScan};
    let is_unsupported = |node: &LogicalPlan| match node {
        TableScan(scan) => Ok(!reads_stored_table(scan)),
        SubqueryAlias(alias) => Ok(!matches!(*alias.input, TableScan(_))),
        Filter(filter) => match &*filter.input {
            TableScan(_) | SubqueryAlias(_) => Ok(false),
            Aggregate(aggregate) if tests_only_aggregates(&filter.predicate, aggregate) => any_expr(node, may_vary),
            // Another filter could be merged into the leaf's predicate, which a template replaces.
            _ => Ok(true),
        },
        Aggregate(_) | Distinct(_) | Limit(_) | Projection(_) | Sort(_) => any_expr(node, may_vary),
        _ => Ok(true),
    };
    let prevents_reuse = |node: &LogicalPlan| match node {
        Filter(filter) if !matches!(*filter.input, Aggregate(_)) => Ok(true),
        _ => any_expr(node, reserves_memory),
    };
    !any_node(unoptimized, is_unsupported).unwrap_or(true)
        && !any_node(optimized, prevents_reuse).unwrap_or(true)
        && estimate_bytes(optimized) <= PLANS_BYTES_MAX / PLANS_MAX
}

/// Returns whether each part of a HAVING clause reads the results of aggregate functions, and no key.
fn tests_only_aggregates(having: &Expr, aggregate: &Aggregate) -> bool {
    let key_count = aggregate.schema.fields().len() - aggregate.aggr_expr.len();
    split_conjunction(having).into_iter().all(|part| {
        let columns = part.column_refs();
        let mut indices = columns.iter().map(|column| aggregate.schema.maybe_index_of_column(column));
        !columns.is_empty() && indices.all(|index| index.is_some_and(|index| index >= key_count))
    })
}

fn reserves_memory(expr: &Expr) -> bool {
    let Expr::ScalarFunction(call) = expr else { return false };
    call.name() == string_limits::function().name() || GROWTH_BY_FUNCTION.iter().any(|(name, _)| *name == call.name())
}

/// Returns the leaf of a plan that is a chain of [`REUSABLE_OPERATORS`].
fn reusable_leaf(plan: &Plan) -> Option<&OverlayScanExec> {
    let children = plan.children();
    match children[..] {
        [] => plan.downcast_ref::<OverlayScanExec>(),
        [input] if REUSABLE_OPERATORS.contains(&plan.name()) => reusable_leaf(input),
        _ => None,
    }
}

/// Copies a chain of operators onto another leaf with the same schema.
fn with_leaf(plan: &Plan, leaf: Plan) -> Option<Plan> {
    let [input] = plan.children()[..] else { return Some(leaf) };
    let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep);
    let copy = Arc::clone(plan).replace_children(vec![with_leaf(input, leaf)?], options).ok()?;
    // The copy of a sort shares its metrics and the threshold of its top-k.
    copy.reset_state().ok()
}
