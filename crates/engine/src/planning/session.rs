//! Plans range queries and SQL over the leaf.
//!
//! A session lives as long as its query. All sessions of a process share one runtime environment: a memory pool, no
//! spilling to disk, and an object-store registry with nothing in it, so that no path can be read.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::catalog::{
    CatalogProvider, CatalogProviderList, MemoryCatalogProvider, MemoryCatalogProviderList, MemorySchemaProvider,
    SchemaProvider, TableProvider,
};
use datafusion::common::Column;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::datasource::ViewTable;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::context::SQLOptions;
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::memory_pool::FairSpillPool;
use datafusion::execution::object_store::ObjectStoreRegistry;
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use datafusion::execution::{SessionState, SessionStateBuilder, TaskContext};
use datafusion::logical_expr::planner::ExprPlanner;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, cast, col};
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::analyze::AnalyzeExec;
use datafusion::prelude::SessionConfig;
use datafusion::sql::parser::Statement;
use futures::FutureExt;
use object_store::ObjectStore;
use overlay_cluster::routing::DatasetId;
use overlay_columnar::decode_dictionaries::plain_schema;
use overlay_core::api::request::{Ask, CATALOG, RangeFilter, SCHEMA, default_table};
use overlay_core::time_zone::TimeZone;
use parking_lot::Mutex;

use super::deterministic_order::in_fixed_order;
use super::exchange_strategy::{ExchangeStrategy, TreeExchange, physical_rule};
use super::fast_path::ShortPlanner;
use super::output_types::{in_time_zone, with_integer_fields};
use super::parameter_types::{self, ParameterOperands};
use super::plan_cache::{PlanCache, PlanKey, RowSelection, is_repeatable};
use super::query_plan::{MayStop, QueryPlan, bare_leaf, register_leaves};
use super::query_tables::{QueryTable, QueryTables};
use super::range_filter::filter_expr;
use super::sql_error::{StatementFault, no_table, planner_message};
use super::sql_rejection::SqlRefusal;
use super::string_views::{with_dictionaries, with_views};
use super::{allow_list, hash_window, information_schema, sql_policy};
use crate::exchange::leaf_reader::{PinnedTable, QueryContext};
use crate::execution::metered_memory::metered;
use crate::functions::interval_multiply::IntervalProducts;
use crate::functions::string_reservations::FunctionMemory;
use crate::functions::{nowcast, string_limits};
use crate::message::ScanPath;
use crate::planning::sql::bounded_rules::{bounded_rules, while_wanted};
use crate::planning::sql::decimals::DecimalOperators;
use crate::planning::sql::join_using::SharedColumns;
use crate::planning::sql::semi_joins::DistinctPartners;
use crate::planning::sql::signed_results::SignedResults;
use crate::planning::sql::times::TimePlanner;
use crate::planning::sql::{aggregates, analysis, cast_labels, common_types, lowering, output_names, plan_properties};
use crate::storage::cache_metrics::CacheFigures;

/// Fewer rows than this out of all leaves are not worth dividing among threads: handing them over and bringing the
/// parts together takes as long as what is done with them.
const ROWS_TO_DIVIDE_MIN: f64 = 500_000.0;

/// The same where they are joined.
const ROWS_TO_JOIN_DIVIDED_MIN: f64 = 300_000.0;

/// The same where a window makes them be sorted, which takes several times as long.
const ROWS_TO_SORT_DIVIDED_MIN: f64 = 100_000.0;

/// Why a query could not be planned.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// The client can mend it.
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Refused(#[from] SqlRefusal),
    /// It cannot.
    #[error("planning failed: {0}")]
    Failed(String),
}

impl From<DataFusionError> for PlanError {
    fn from(error: DataFusionError) -> PlanError {
        // What stands around it names rules of the optimizer, not the statement.
        let root = error.find_root();
        match root {
            DataFusionError::ResourcesExhausted(_) => PlanError::Failed(root.strip_backtrace()),
            DataFusionError::Internal(_) => PlanError::Failed(planner_message(root)),
            _ => PlanError::Invalid(planner_message(root)),
        }
    }
}

/// How the planner sees the table's texts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Spelling {
    /// As dictionaries, as they are held.
    Coded,
    /// In plain types: slower, but some functions know no others.
    Plain,
}

/// A physical plan, and what it runs with.
struct PhysicalPlan {
    plan: Arc<dyn ExecutionPlan>,
    task: Arc<TaskContext>,
    /// See [`QueryPlan::is_repeatable`].
    is_repeatable: bool,
}

/// Schemas whose tables describe those of these names.
struct DescribedTables {
    names: Vec<String>,
    schemas: [(&'static str, Arc<dyn SchemaProvider>); 2],
}

/// What all sessions of a process share.
pub struct Engine {
    /// A session without a table, from which those of queries are made: its functions and rules are the same for all.
    state: SessionState,
    task: Arc<TaskContext>,
    short: ShortPlanner,
    plans: PlanCache,
    /// As they were when somebody asked last.
    described: Mutex<Option<Arc<DescribedTables>>>,
}

impl Engine {
    /// `memory_bytes_max` bounds what all plans of the process hold together; `tables` are what the data sets are
    /// called that are always there, the first of a query's tables. All tables have this schema.
    pub fn new(
        memory_bytes_max: usize,
        tables: &[String],
        schema: &SchemaRef,
        target_partitions: usize,
    ) -> Result<Engine> {
        let runtime = RuntimeEnvBuilder::new()
            .with_memory_pool(Arc::new(FairSpillPool::new(memory_bytes_max)))
            .with_disk_manager_builder(DiskManagerBuilder::default().with_mode(DiskManagerMode::Disabled))
            .with_object_store_registry(Arc::new(NoStores))
            .build_arc()?;
        let state = session_state(runtime, target_partitions, &TreeExchange);
        let task = Arc::new(with_allowed_functions(&state));
        let short = ShortPlanner::new(tables, schema)?;
        Ok(Engine { state, task, short, plans: PlanCache::default(), described: Mutex::default() })
    }

    /// The columns that all tables have.
    pub fn schema(&self) -> &SchemaRef {
        self.short.schema()
    }

    /// How the plans of SQL that are kept for when they are asked for again are used.
    pub fn plan_figures(&self) -> CacheFigures {
        self.plans.figures()
    }

    /// The optimizer rules of the planner by name, in the order in which they are applied: logical ones, then physical.
    pub fn rules(&self) -> Vec<&str> {
        let logical = self.state.optimizers().iter().map(|rule| rule.name());
        logical.chain(self.state.physical_optimizers().iter().map(|rule| rule.name())).collect()
    }

    /// The same without the optimizer rules of these names. A rule may change how long an answer takes, never the
    /// answer: this is for finding those that do.
    pub fn without_rules(self, names: &[String]) -> Engine {
        let is_kept = |name: &str| !names.iter().any(|left_out| left_out == name);
        let logical = self.state.optimizers().iter().filter(|rule| is_kept(rule.name())).cloned().collect();
        let physical = self.state.physical_optimizers().iter().filter(|rule| is_kept(rule.name())).cloned().collect();
        let state = SessionStateBuilder::new_from_existing(self.state)
            .with_optimizer_rules(logical)
            .with_physical_optimizer_rules(physical)
            .build();
        Engine { state, ..self }
    }

    /// The functions that a predicate may name: those of every session that the allow-list has.
    pub fn functions(&self) -> Arc<TaskContext> {
        Arc::clone(&self.task)
    }

    /// Plans the question over the partitions that `context` is pinned to. Nothing is sent yet.
    pub async fn plan(
        &self,
        context: &Arc<QueryContext>,
        ask: &Ask,
        wanted: RowSelection,
    ) -> Result<QueryPlan, PlanError> {
        // DataFusion counts rows in 64 bits with a sign; more than that is no limit.
        let limit = wanted.limit.filter(|limit| i64::try_from(*limit).is_ok());
        let wanted = RowSelection { limit, ..wanted };
        let statement = match ask {
            Ask::Range(_) => None,
            Ask::Sql(sql) => Some(sql_policy::parse(sql, self.short.schema())?),
        };
        let is_direct = !wanted.fixed_order && !wanted.parameters_only;
        let short = self.plan_short(context, ask, statement.as_ref(), wanted).filter(|_| is_direct);
        let is_short = short.is_some();
        let PhysicalPlan { plan, task, is_repeatable } = match short {
            // The short way takes columns and literals, and no function.
            Some(plan) => PhysicalPlan { plan, task: Arc::clone(&self.task), is_repeatable: true },
            None => self.plan_long(context, ask, statement, wanted).await?,
        };
        let plan = in_time_zone(plan, wanted.time_zone)?;
        let (mut rows_estimate, mut partitions) = (None, Vec::new());
        register_leaves(&plan, context, MayStop::default(), &mut |leaf| {
            rows_estimate = leaf.rows_estimate();
            partitions.extend(leaf.partitions());
        })?;
        if matches!(ask, Ask::Sql(_)) {
            rows_estimate = None;
        }
        let rows_estimate = rows_estimate.map(|rows| limit.map_or(rows, |limit| rows.min(limit)));
        let is_analysis = plan.is::<AnalyzeExec>();
        let schema = output_names::unique(&plan.schema());
        let meter = Arc::clone(&context.meter);
        Ok(QueryPlan { schema, plan, task, meter, is_short, is_analysis, is_repeatable, rows_estimate, partitions })
    }

    /// See [`ShortPlanner`].
    fn plan_short(
        &self,
        context: &Arc<QueryContext>,
        ask: &Ask,
        statement: Option<&Statement>,
        RowSelection { limit, time_zone, .. }: RowSelection,
    ) -> Option<Arc<dyn ExecutionPlan>> {
        // The reference goes the long way, and so does a table with other columns, which only tests have.
        if context.scan_path == ScanPath::Reference || &context.relay.schema != self.short.schema() {
            return None;
        }
        let short = match (ask, statement) {
            (Ask::Range(filter), _) => {
                let dataset = dataset_of(filter, &context.tables).ok()?;
                self.short.read_range(dataset, filter, &dataset.of(&context.tables)?.partitions, time_zone)?
            }
            (Ask::Sql(_), statement) => self.short.read_sql(statement?, &self.state)?,
        };
        self.short.plan(&short, context, &self.state, limit, time_zone)
    }

    /// Through all of DataFusion's planner. SQL that it refuses is planned again, in another spelling.
    async fn plan_long(
        &self,
        context: &Arc<QueryContext>,
        ask: &Ask,
        statement: Option<Statement>,
        wanted: RowSelection,
    ) -> Result<PhysicalPlan, PlanError> {
        let Some(mut statement) = statement else {
            return self.plan_as(context, ask, None, Spelling::Coded, wanted).await;
        };
        if !sql_policy::query_of(&mut statement).is_some_and(|statement| cast_labels::has_twins(statement)) {
            let first = self.plan_as(context, ask, Some(statement.clone()), Spelling::Coded, wanted).await;
            if first.is_ok() || matches!(first, Err(PlanError::Refused(_))) {
                return first;
            }
        }
        if let Some(statement) = sql_policy::query_of(&mut statement) {
            cast_labels::label(statement);
        }
        // Its words are without the types that only we have.
        self.plan_as(context, ask, Some(statement), Spelling::Plain, wanted).await
    }

    /// A planner that panics fails this query, in words.
    async fn plan_as(
        &self,
        context: &Arc<QueryContext>,
        ask: &Ask,
        statement: Option<Statement>,
        spelling: Spelling,
        wanted: RowSelection,
    ) -> Result<PhysicalPlan, PlanError> {
        let planning = AssertUnwindSafe(self.plan_once(context, ask, statement, spelling, wanted));
        let panicked =
            |_| Err(PlanError::Failed("the planner cannot cope with this statement; write it otherwise".into()));
        planning.catch_unwind().await.unwrap_or_else(panicked)
    }

    async fn plan_once(
        &self,
        context: &Arc<QueryContext>,
        ask: &Ask,
        statement: Option<Statement>,
        spelling: Spelling,
        wanted: RowSelection,
    ) -> Result<PhysicalPlan, PlanError> {
        let tables = QueryTables::try_new(context)?;
        let mut state = self.session(&tables, spelling)?;
        state.config_mut().options_mut().execution.time_zone = Some(wanted.time_zone.name().to_owned());
        let asked = match ask {
            Ask::Sql(sql) => Some(PlanKey { sql: sql.clone(), wanted }),
            Ask::Range(_) => None,
        };
        let kept = asked.as_ref().and_then(|asked| self.plans.get(asked, &tables));
        let (optimised, planned_from) = match kept {
            Some(kept) => (kept, None),
            None => {
                let logical = match (ask, statement) {
                    (Ask::Range(filter), _) => {
                        plan_range(&tables, dataset_of(filter, &context.tables)?, filter, wanted.time_zone)?
                    }
                    (Ask::Sql(sql), Some(statement)) => plan_sql(&state, &tables, sql, statement).await?,
                    (Ask::Sql(_), None) => return Err(PlanError::Failed("a statement was not parsed".to_owned())),
                };
                let logical = match wanted.parameters_only {
                    true => parameter_types::describe(logical, state.config_options())?,
                    false => limited(logical, wanted.limit)?,
                };
                let logical = if wanted.fixed_order { in_fixed_order(logical)? } else { logical };
                (while_wanted(&context.stop, || state.optimize(&logical))?, Some(logical))
            }
        };
        let threads = state.config().target_partitions();
        let has_window = has_window(&optimised);
        let runtime = metered(state.runtime_env(), &context.meter);
        let options = state.config_mut().options_mut();
        options.extensions.insert(FunctionMemory::new(&runtime.memory_pool));
        options.execution.target_partitions = match tables.rows_expected(&optimised) {
            Some(rows) if rows < rows_to_divide_min(&optimised) => 1,
            _ => threads,
        };
        // It hands a LIMIT down through a window, which then sees too few rows (datafusion#25350).
        options.optimizer.enable_distinct_aggregation_soft_limit = !has_window;
        // Sorted parts of a union that are brought together may fail the planner's own check.
        options.optimizer.repartition_sorts = spelling == Spelling::Coded;
        // Functions are given the options as they were when the query began, unless told otherwise.
        state.execution_props_mut().config_options = Some(Arc::clone(state.config().options()));
        let carried_out = match context.scan_path {
            ScanPath::Reference => optimised.clone(),
            _ => with_views(optimised.clone())?,
        };
        // The session's own way would optimise it once more.
        let plan = state.query_planner().create_physical_plan(&carried_out, &state).await?;
        let plan = bare_leaf(with_dictionaries(plan, optimised.schema().as_arrow())?);
        // Only such plans are kept.
        let is_repeatable = planned_from.as_ref().is_none_or(is_repeatable);
        if let (Some(asked), Some(logical)) = (asked, planned_from) {
            self.plans.keep(asked, &logical, &optimised, &context.relay.schema);
        }
        // A plan has its functions in it, so none is looked up while it runs.
        let (session, config) = (state.session_id().to_owned(), self.state.config().clone());
        let task = TaskContext::new(None, session, config, [].into(), [].into(), [].into(), [].into(), runtime);
        Ok(PhysicalPlan { plan, task: Arc::new(task), is_repeatable })
    }

    /// What tells of the tables that a query can name. Made anew only when these are others.
    fn described(&self, tables: &QueryTables) -> Result<Arc<DescribedTables>> {
        let names = tables.names();
        let mut described = self.described.lock();
        match described.as_ref().filter(|described| described.names == names) {
            Some(described) => Ok(Arc::clone(described)),
            None => {
                let schemas = information_schema::schemas(&names, self.schema())?;
                Ok(Arc::clone(described.insert(Arc::new(DescribedTables { names, schemas }))))
            }
        }
    }

    /// A session of its own for a query, with these tables: only its catalog is new.
    fn session(&self, tables: &QueryTables, spelling: Spelling) -> Result<SessionState> {
        let names = &self.state.config_options().catalog;
        let (schema, catalog) = (Arc::new(MemorySchemaProvider::new()), Arc::new(MemoryCatalogProvider::new()));
        for named in tables.iter() {
            let table: Arc<dyn TableProvider> = match spelling {
                Spelling::Coded => Arc::clone(&named.table) as _,
                Spelling::Plain => Arc::new(ViewTable::new(spelled_out(named)?, None)),
            };
            schema.register_table(named.name.to_string(), table)?;
        }
        catalog.register_schema(&names.default_schema, schema)?;
        for (name, schema) in &self.described(tables)?.schemas {
            catalog.register_schema(name, Arc::clone(schema))?;
        }
        let catalogs = Arc::new(MemoryCatalogProviderList::new());
        catalogs.register_catalog(names.default_catalog.clone(), catalog);
        let mut state = self.state.clone();
        state.register_catalog_list(catalogs);
        state.mark_start_execution();
        Ok(state)
    }
}

/// The statement as it was parsed, and its text for what is wrong with it.
async fn plan_sql(
    session: &SessionState,
    tables: &QueryTables,
    sql: &str,
    statement: Statement,
) -> Result<LogicalPlan, PlanError> {
    let planned = session.statement_to_plan(statement).await;
    let logical = planned.map_err(|error| match StatementFault::of(error.find_root(), &tables.names()) {
        Some(fault) => PlanError::Invalid(fault.in_statement(sql)),
        None => error.into(),
    })?;
    let logical = lowering::lower(logical)?;
    let only_reads = SQLOptions::new().with_allow_ddl(false).with_allow_dml(false).with_allow_statements(false);
    only_reads.verify_plan(&logical)?;
    sql_policy::check_plan(&logical)?;
    Ok(with_integer_fields(logical)?)
}

/// Returns the dataset that a range query reads.
///
/// The default is the first configured dataset. Without one, it is the only added dataset, or else `observations`.
fn dataset_of(filter: &RangeFilter, tables: &[PinnedTable]) -> Result<DatasetId, PlanError> {
    if filter.table.is_none() && !tables.first().is_some_and(PinnedTable::is_hidden) {
        return Ok(DatasetId::default());
    }
    let visible = || DatasetId::each(tables).filter(|(_, table)| !table.is_hidden());
    let known = || visible().map(|(_, table)| &*table.name).collect::<Vec<_>>();
    let find = |name: &str| visible().find(|(_, table)| table.is_called(name)).map(|(dataset, _)| dataset);
    match &filter.table {
        Some(name) => find(name).ok_or_else(|| PlanError::Invalid(no_table(name, &known()))),
        None => find(default_table(&known())).ok_or_else(|| {
            let known = known().join(", ");
            PlanError::Invalid(format!("no default table; choose one of {known} with --table (HTTP: table=NAME)"))
        }),
    }
}

fn plan_range(
    tables: &QueryTables,
    dataset: DatasetId,
    filter: &RangeFilter,
    zone: TimeZone,
) -> Result<LogicalPlan, PlanError> {
    let missing = || PlanError::Failed("a data set has no table".to_owned());
    let asked = tables.of(dataset).ok_or_else(missing)?;
    let schema = asked.table.schema();
    let mut builder = LogicalPlanBuilder::scan(&*asked.name, asked.source(), None)?;
    if let Some(condition) = filter_expr(filter, asked.table.partitions(), zone)? {
        builder = builder.filter(condition)?;
    }
    if !filter.columns.is_empty() {
        for (index, name) in filter.columns.iter().enumerate() {
            if schema.index_of(name).is_err() {
                return Err(PlanError::Invalid(format!("no column {name:?}; there are {}", column_names(&schema))));
            }
            if filter.columns[..index].contains(name) {
                return Err(PlanError::Invalid(format!("column {name:?} is named twice")));
            }
        }
        builder = builder.project(filter.columns.iter().map(|name| col(name.as_str())))?;
    }
    Ok(builder.build()?)
}

/// The table's rows, their texts in plain types.
fn spelled_out(named: &QueryTable) -> Result<LogicalPlan> {
    let coded = named.table.schema();
    let plain = plain_schema(&coded);
    let columns = coded.fields().iter().zip(plain.fields()).map(|(coded, plain)| {
        let column = Expr::Column(Column::from_name(coded.name()));
        match coded.data_type() == plain.data_type() {
            true => column,
            false => cast(column, plain.data_type().clone()).alias(plain.name()),
        }
    });
    LogicalPlanBuilder::scan(&*named.name, named.source(), None)?.project(columns)?.build()
}

/// Whether plans go through this rule of DataFusion's for those that run.
fn is_wanted(rule: &str) -> bool {
    // An answer from statistics would be one without coverage; so they may be exact.
    let is_from_statistics = rule == "aggregate_statistics";
    // After an outer join it puts a condition on a column of one side to the other side, if that has one of the same
    // name. Our leaves have their conditions before.
    let mixes_sides = rule.starts_with("FilterPushdown");
    !is_from_statistics && !mixes_sides
}

fn session_state(runtime: Arc<RuntimeEnv>, target_partitions: usize, exchange: &dyn ExchangeStrategy) -> SessionState {
    let mut config = SessionConfig::new()
        .with_target_partitions(target_partitions)
        .with_information_schema(false)
        .with_create_default_catalog_and_schema(true)
        .with_default_catalog_and_schema(CATALOG, SCHEMA);
    let options = config.options_mut();
    options.execution.enable_recursive_ctes = false;
    // Functions that are registered with this setting return instants. Each query then sets its own zone.
    options.execution.time_zone = Some(TimeZone::UTC.name().to_owned());
    // What is never NULL to the logical plan may be NULL to the physical one, as CASE and coalesce are; GROUP BY and
    // DISTINCT would fail over the difference.
    options.execution.skip_physical_aggregate_schema_check = true;
    // See the notes on engines: a partition polled alone would drain its siblings.
    options.execution.enable_file_stream_work_stealing = false;
    // It hands a LIMIT down through windows (datafusion#25066), and takes a column for the key that has its name.
    options.optimizer.enable_topk_aggregation = false;
    let rules = PhysicalOptimizer::new().rules.into_iter().filter(|rule| is_wanted(rule.name()));
    let rules = rules.flat_map(|rule| {
        let own = (rule.name() == "join_selection").then(|| {
            [
                physical_rule("fewer_claims", plan_properties::optimize),
                physical_rule("hash_windows", hash_window::optimize),
            ]
        });
        std::iter::once(rule).chain(own.into_iter().flatten())
    });
    let mut state = SessionStateBuilder::new()
        .with_config(config)
        .with_runtime_env(runtime)
        .with_default_features()
        .with_relation_planners(vec![Arc::new(output_names::UniqueSubqueryColumns)])
        .with_physical_optimizer_rules(exchange.rules(rules.collect()));
    // Table functions make rows out of nothing without a bound; see `sql::table_functions` for ours.
    *state.table_functions() = None;
    state.window_functions().get_or_insert_default().push(nowcast::function());
    let mut functions = string_limits::bounded(state.scalar_functions().take().unwrap_or_default());
    // The first planner that knows what to do does it.
    let planners: Vec<Arc<dyn ExprPlanner>> = vec![
        Arc::new(SharedColumns),
        Arc::new(ParameterOperands),
        Arc::new(IntervalProducts),
        Arc::new(TimePlanner),
        Arc::new(SignedResults),
        Arc::new(DecimalOperators),
    ];
    state.expr_planners().get_or_insert_default().splice(0..0, planners);
    functions.extend(allow_list::own_scalars().chain([common_types::coalesce()]));
    let aggregates = aggregates::functions(state.aggregate_functions().take().unwrap_or_default());
    state
        .with_type_planner(Arc::new(TimePlanner))
        .with_scalar_functions(functions)
        .with_aggregate_functions(aggregates)
        .with_analyzer_rules(analysis::rules())
        .with_optimizer_rules(bounded_rules([Arc::new(DistinctPartners) as _]))
        .build()
}

/// What expressions from the wire are read with. A session knows the others too, to say that they are not available.
fn with_allowed_functions(state: &SessionState) -> TaskContext {
    let mut functions = state.scalar_functions().clone();
    functions.retain(|_, function| allow_list::has_function(function.name()));
    let (id, config, runtime) =
        (state.session_id().to_owned(), state.config().clone(), Arc::clone(state.runtime_env()));
    TaskContext::new(None, id, config, functions, [].into(), [].into(), [].into(), runtime)
}

fn has_window(plan: &LogicalPlan) -> bool {
    let mut has = false;
    let walked = plan.apply_with_subqueries(|node| {
        has |= matches!(node, LogicalPlan::Window(_));
        Ok(if has { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    has || walked.is_err()
}

fn rows_to_divide_min(plan: &LogicalPlan) -> f64 {
    if has_window(plan) {
        ROWS_TO_SORT_DIVIDED_MIN
    } else if plan.exists(|node| Ok(matches!(node, LogicalPlan::Join(_)))).unwrap_or(false) {
        ROWS_TO_JOIN_DIVIDED_MIN
    } else {
        ROWS_TO_DIVIDE_MIN
    }
}

/// The plan with no more rows than the limit.
fn limited(logical: LogicalPlan, limit: Option<u64>) -> Result<LogicalPlan> {
    match (limit, &logical) {
        // EXPLAIN has a plan of its own kind, which must stay the root.
        (Some(limit), plan) if !matches!(plan, LogicalPlan::Explain(_)) => {
            let fetch = usize::try_from(limit).unwrap_or(usize::MAX);
            LogicalPlanBuilder::from(logical).limit(0, Some(fetch))?.build()
        }
        _ => Ok(logical),
    }
}

fn column_names(schema: &SchemaRef) -> String {
    schema.fields().iter().map(|field| field.name().as_str()).collect::<Vec<_>>().join(", ")
}

/// A registry without stores: `SELECT * FROM '/etc/passwd.csv'` finds nothing.
#[derive(Debug)]
struct NoStores;

impl ObjectStoreRegistry for NoStores {
    fn register_store(&self, _: &url::Url, _: Arc<dyn ObjectStore>) -> Option<Arc<dyn ObjectStore>> {
        None
    }

    fn get_store(&self, url: &url::Url) -> Result<Arc<dyn ObjectStore>> {
        Err(DataFusionError::Plan(format!("no files or object stores can be read here, so not {url}")))
    }
}
