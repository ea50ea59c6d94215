//! Plans queries.
//!
//! Each query has its own session. All sessions of a process share one runtime environment, which has a memory pool and
//! an empty object-store registry, so that no file can be read. Only [`Planner::plan_spilling`] uses the disk.

use std::borrow::Cow;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

use arrow::datatypes::SchemaRef;
use datafusion::catalog::{
    CatalogProvider, CatalogProviderList, MemoryCatalogProvider, MemoryCatalogProviderList, MemorySchemaProvider,
    SchemaProvider,
};
use datafusion::error::Result;
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::memory_pool::GreedyMemoryPool;
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::execution::spill_file::TempFileFactory;
use datafusion::execution::{SessionState, SessionStateBuilder, TaskContext};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::analyze::AnalyzeExec;
use datafusion::sql::parser::Statement;
use futures::FutureExt;
use futures::future::BoxFuture;
use overlay_core::api::request::Dialect;
use overlay_core::api::request::QueryKind;
use overlay_core::pinned_table::PinnedTable;
use overlay_core::time_zone::TimeZone;
use overlay_engine::exchange::leaf_reader::QueryContext;
use overlay_engine::execution::memory_grant::MemoryGrant;
use overlay_engine::execution::metered_memory::with_metered_pool;
use overlay_engine::execution::window_memory::with_window_reservation;
use overlay_engine::message::ScanPath;
use overlay_engine::storage::cache_metrics::CacheMetrics;
use overlay_functions::string_reservations::FunctionMemory;
use overlay_scheduler::cancellation::CancelReason;
use overlay_sql::deterministic_order::with_deterministic_order;
use overlay_sql::limits::interruption::interruptible;
use overlay_sql::out_of_line::clone_statement;
use overlay_sql::output_types::in_time_zone;
use overlay_sql::semantics::output_names;
use overlay_sql::upstream::cast_labels;
use overlay_sql::walk::{Walk, any_node};
use overlay_sql::{NamedSchema, information_schema, parameter_types, policy};
use parking_lot::Mutex;

use crate::configuration::{EmptyStoreRegistry, allowed_functions_context, session_state};
use crate::distribution::tree::TreeExchange;
use crate::distribution::{mesh, spilling};
use crate::extension::Extension;
use crate::fast_path::{FastPathPlanner, FastPathQuery};
use crate::logical_plan::{StringRepresentation, plan_sql, with_strings};
use crate::optimizer::{optimize, optimize_without_time};
use crate::plan_cache::{
    BoundPlan, CACHED_SQL_BYTES_MAX, PlanCache, PlanKey, RowSelection, is_cacheable, is_repeatable,
};
use crate::pushdown::aggregates::has_partial_state;
use crate::pushdown::{early_grouping, join_order};
use crate::query_plan::{EarlyStopCauses, QueryPlan, plan_context, register_leaves, unwrap_lone_leaf};
use crate::range_query::{self, Resolved};
use crate::statement_time;
use crate::string_views::{with_dictionaries, with_views};
use crate::tables::query_tables::{QueryTables, has_lookup_tables};
use crate::tables::series_view::has_series_view;
use crate::tables::table_query::TableQuery;
use crate::templates::{self, SplitStatement, Templates};
use crate::views::grants;
use crate::views::stored::{ReadViews, ViewPlanner, with_built_in};

pub use crate::error::PlanError;

/// The minimum total row count of the leaves for parallel execution. Below it, repartitioning and merging cost as much
/// as the computation.
const PARALLEL_ROWS_MIN: f64 = 500_000.0;

/// The minimum row count for parallel execution of a plan with a join.
const PARALLEL_JOIN_ROWS_MIN: f64 = 300_000.0;

/// The minimum row count for parallel execution of a plan with a window or with an aggregate such as a median, which
/// take several times as long per row.
const PARALLEL_WINDOW_ROWS_MIN: f64 = 100_000.0;

/// The minimum row count for parallel execution of a series view, whose threads exchange no rows.
const PARALLEL_VIEW_ROWS_MIN: f64 = 15_000.0;

/// The largest input of a join from which one thread builds the hash table for all. That takes about 20 ms.
const SHARED_BUILD_BYTES_MAX: usize = 16 << 20;

/// A query to plan.
#[derive(Debug, Clone)]
pub enum Query<'a> {
    Sql(Cow<'a, str>),
    Table(Box<TableQuery>),
}

impl Query<'_> {
    fn parse(&self, context: &QueryContext, dialect: Dialect) -> Result<Option<Statement>, PlanError> {
        match self {
            Query::Table(_) => Ok(None),
            Query::Sql(sql) => Ok(Some(policy::parse_as(dialect, sql, &context.tables)?)),
        }
    }
}

/// The way in which a plan will be executed.
#[derive(Clone, Copy)]
enum Purpose<'a> {
    Tree,
    Mesh,
    /// With the session template that provides memory and files.
    Spilling(&'a SessionState),
}

/// A physical plan and its execution context.
struct PhysicalPlan {
    plan: Arc<dyn ExecutionPlan>,
    /// The plan that an EXPLAIN describes.
    explained: Option<Arc<dyn ExecutionPlan>>,
    task_context: Arc<TaskContext>,
    /// See [`QueryPlan::is_repeatable`].
    is_repeatable: bool,
    /// The number of rows below which the plan may serve as a template, if it is eligible.
    template_rows_max: Option<f64>,
}

/// The metadata schemas for one list of tables.
struct MetadataSchemas {
    tables: Vec<NamedSchema>,
    schemas: [(&'static str, Arc<dyn SchemaProvider>); 3],
}

/// The planner state that all sessions of a process share.
pub struct Planner {
    /// The template for per-query sessions. It has the functions and rules but no tables.
    pub(crate) state: SessionState,
    mesh_state: OnceLock<SessionState>,
    task_context: Arc<TaskContext>,
    memory_bytes_max: usize,
    pub(crate) extension: Extension,
    fast_path: FastPathPlanner,
    plan_cache: PlanCache,
    templates: Templates,
    /// The metadata schemas for the most recently used list of tables.
    metadata_cache: Mutex<Option<Arc<MetadataSchemas>>>,
    system_schema: OnceLock<Arc<dyn SchemaProvider>>,
}

impl Planner {
    /// Creates a planner. `memory_bytes_max` limits the total memory of all plans in the process.
    pub fn new(memory_bytes_max: usize, target_partitions: usize, extension: Extension) -> Result<Planner> {
        // `FairSpillPool` would limit each sort and repartition to an equal share, although they cannot spill without a disk.
        let runtime = RuntimeEnvBuilder::new()
            .with_memory_pool(Arc::new(GreedyMemoryPool::new(memory_bytes_max)))
            .with_disk_manager_builder(DiskManagerBuilder::default().with_mode(DiskManagerMode::Disabled))
            .with_object_store_registry(Arc::new(EmptyStoreRegistry))
            .build_arc()?;
        let state = session_state(runtime, target_partitions, &TreeExchange, &extension);
        let task_context = Arc::new(allowed_functions_context(&state, &extension));
        let fast_path = FastPathPlanner::default();
        Ok(Planner {
            state,
            mesh_state: OnceLock::new(),
            task_context,
            memory_bytes_max,
            extension,
            fast_path,
            plan_cache: PlanCache::default(),
            templates: Templates::default(),
            metadata_cache: Mutex::default(),
            system_schema: OnceLock::new(),
        })
    }

    /// Returns the functions and views that the planner adds.
    pub fn extension(&self) -> &Extension {
        &self.extension
    }

    /// Converts a client's query for [`Self::plan`]. The dates and the hour of a range query are in `time_zone`.
    ///
    /// # Errors
    /// [`PlanError::Invalid`] if a range query does not fit `tables`.
    pub fn resolve<'a>(
        &self,
        kind: &'a QueryKind,
        tables: &[PinnedTable],
        time_zone: TimeZone,
    ) -> Result<Query<'a>, PlanError> {
        Ok(match kind {
            QueryKind::Sql(sql) => Query::Sql(sql.into()),
            QueryKind::Range(filter) => match range_query::resolve(filter, tables, time_zone, &self.extension)? {
                Resolved::Table(query) => Query::Table(query),
                Resolved::Sql(sql) => Query::Sql(sql.into()),
            },
        })
    }

    /// Provides the tables of the schema `system`. Only the first call has an effect.
    pub fn set_system_schema(&self, schema: Arc<dyn SchemaProvider>) {
        let _ = self.system_schema.set(schema);
    }

    /// Returns the metrics of the plan cache.
    pub fn plan_cache_metrics(&self) -> CacheMetrics {
        self.plan_cache.metrics()
    }

    /// Returns the names of the optimizer rules in application order: logical rules, then physical rules.
    pub fn rules(&self) -> Vec<&str> {
        let logical = self.state.optimizers().iter().map(|rule| rule.name());
        logical.chain(self.state.physical_optimizers().iter().map(|rule| rule.name())).collect()
    }

    /// Disables the named optimizer rules. Tests use this to find rules that change a result instead of only its speed.
    pub fn without_rules(self, names: &[String]) -> Planner {
        let is_enabled = |name: &str| !names.iter().any(|disabled| disabled == name);
        let logical = self.state.optimizers().iter().filter(|rule| is_enabled(rule.name())).cloned().collect();
        let physical =
            self.state.physical_optimizers().iter().filter(|rule| is_enabled(rule.name())).cloned().collect();
        let state = SessionStateBuilder::new_from_existing(self.state)
            .with_optimizer_rules(logical)
            .with_physical_optimizer_rules(physical)
            .build();
        Planner { state, ..self }
    }

    /// Returns a context with the allow-listed functions, which predicates and the stages of a mesh plan may call.
    pub fn functions(&self) -> Arc<TaskContext> {
        Arc::clone(&self.task_context)
    }

    /// Plans a query over the partitions that `context` is pinned to. No request is sent yet.
    ///
    /// The planning methods box their futures. As an `async fn`, each would be compiled again by every calling crate.
    pub fn plan<'a>(
        &'a self,
        context: &'a Arc<QueryContext>,
        query: &'a Query<'_>,
        selection: RowSelection,
    ) -> BoxFuture<'a, Result<QueryPlan, PlanError>> {
        until_stopped(context, async move {
            let statement = query.parse(context, selection.dialect)?;
            let selection = without_huge_limit(selection);
            let needs_full_planner =
                selection.fixed_order || selection.parameters_only || context.scan_path == ScanPath::Reference;
            let mut split: Option<SplitStatement> = None;
            if !needs_full_planner {
                if let Some(physical) =
                    unless_panic(|| self.plan_fast_path(context, query, statement.as_ref(), selection))
                {
                    let plan = Self::finish_plan(physical, context, query, selection)?;
                    return Ok(QueryPlan { is_fast_path: true, ..plan });
                }
                split = statement.as_ref().and_then(|parsed| SplitStatement::new(parsed, &context.tables, selection));
            }
            if let Some(physical) = unless_panic(|| self.plan_from_template(context, split.as_ref()?)) {
                return Ok(Self::finish_plan(physical, context, query, selection)?);
            }
            let physical = self.plan_full(Purpose::Tree, context, query, statement, selection).await?;
            if let (Some(split), Some(rows_max)) = (split, physical.template_rows_max) {
                self.templates.insert(split, &physical.plan, rows_max);
            }
            Ok(Self::finish_plan(physical, context, query, selection)?)
        })
    }

    /// Plans a query, or the query below EXPLAIN, for the mesh. `context` must have an empty coverage.
    ///
    /// The caller cuts the plan into stages, reserves the memory of its windows, and calls [`QueryPlan::with_root`].
    ///
    /// # Errors
    /// Also fails for a valid query that would have a wrong result on the mesh.
    pub fn plan_for_mesh<'a>(
        &'a self,
        context: &'a Arc<QueryContext>,
        query: &'a Query<'_>,
        selection: RowSelection,
    ) -> BoxFuture<'a, Result<QueryPlan, PlanError>> {
        until_stopped(context, async move {
            let statement = query.parse(context, selection.dialect)?;
            let selection = without_huge_limit(selection);
            let physical = self.plan_full(Purpose::Mesh, context, query, statement, selection).await?;
            Ok(Self::finish_plan(physical, context, query, selection)?)
        })
    }

    /// Waits until the memory for a spilling plan is free, and reserves it. The caller must limit the wait.
    pub async fn memory_grant(&self) -> MemoryGrant {
        MemoryGrant::acquire(&self.state.runtime_env().memory_pool, self.memory_bytes_max).await
    }

    /// Plans a query again after it ran out of memory, so that its sorts and groupings spill to `files`. `schema` is
    /// the result schema of its first plan. `context` must have an empty coverage.
    pub fn plan_spilling<'a>(
        &'a self,
        context: &'a Arc<QueryContext>,
        query: &'a Query<'_>,
        selection: RowSelection,
        schema: SchemaRef,
        grant: MemoryGrant,
        files: Arc<dyn TempFileFactory>,
    ) -> BoxFuture<'a, Result<QueryPlan, PlanError>> {
        until_stopped(context, async move {
            let mut statement = query.parse(context, selection.dialect)?;
            let selection = without_huge_limit(selection);
            if let Some(statement) = statement.as_mut().and_then(policy::query_of) {
                cast_labels::label(statement);
            }
            let template = spilling::session(&self.state, grant, files)?;
            let planning = self.plan_once(
                Purpose::Spilling(&template),
                context,
                query,
                statement,
                StringRepresentation::Contiguous,
                selection,
            );
            Ok(QueryPlan { schema, ..Self::finish_plan(catch_panic(planning).await?, context, query, selection)? })
        })
    }

    /// Registers the leaves of a plan with the query's coverage, and describes its result.
    fn finish_plan(
        PhysicalPlan { plan, explained, task_context, is_repeatable, .. }: PhysicalPlan,
        context: &QueryContext,
        query: &Query<'_>,
        RowSelection { limit, time_zone, dialect, .. }: RowSelection,
    ) -> Result<QueryPlan> {
        let plan = in_time_zone(plan, time_zone)?;
        let mut rows_estimate = None;
        let mut partitions = Vec::new();
        register_leaves(&plan, context, EarlyStopCauses::default(), &mut |leaf| {
            rows_estimate = leaf.rows_estimate();
            partitions.extend(leaf.partitions());
        })?;
        if matches!(query, Query::Sql(_)) {
            rows_estimate = None;
        }
        let rows_estimate = rows_estimate.map(|rows| limit.map_or(rows, |limit| rows.min(limit)));
        let is_explain_analyze = plan.is::<AnalyzeExec>();
        let schema = match dialect {
            Dialect::Overlay => output_names::with_unique_names(&plan.schema()),
            Dialect::Postgres => output_names::with_plain_names(&plan.schema()),
        };
        let meter = Arc::clone(&context.meter);
        Ok(QueryPlan {
            schema,
            plan,
            hidden_plan: explained,
            explain_rows: Vec::new(),
            task_context,
            meter,
            is_fast_path: false,
            is_explain_analyze,
            is_repeatable,
            rows_estimate,
            partitions,
        })
    }

    /// Tries to plan the query with the [`FastPathPlanner`].
    fn plan_fast_path(
        &self,
        context: &Arc<QueryContext>,
        query: &Query<'_>,
        statement: Option<&Statement>,
        RowSelection { limit, time_zone, .. }: RowSelection,
    ) -> Option<PhysicalPlan> {
        let recognized = match (query, statement) {
            (Query::Table(query), _) => FastPathQuery::from_table_query(query, &context.tables)?,
            (Query::Sql(_), statement) => self.fast_path.recognize_sql(statement?, &context.tables, &self.state)?,
        };
        Some(PhysicalPlan {
            plan: self.fast_path.plan(&recognized, context, &self.state, limit, time_zone)?,
            explained: None,
            task_context: Arc::clone(&self.task_context),
            is_repeatable: recognized.is_repeatable(),
            template_rows_max: None,
        })
    }

    /// Tries to plan the query with the operators of an earlier one that had another condition.
    fn plan_from_template(&self, context: &Arc<QueryContext>, statement: &SplitStatement) -> Option<PhysicalPlan> {
        let (plan, is_repeatable) = self.templates.plan(statement, context, &self.state)?;
        self.plan_cache.record_hit();
        let runtime = with_metered_pool(self.state.runtime_env(), &context.meter);
        let task_context = plan_context(self.state.session_id().to_owned(), self.state.config().clone(), runtime);
        Some(PhysicalPlan { plan, explained: None, task_context, is_repeatable, template_rows_max: None })
    }

    /// Plans the query with DataFusion's full planner. If SQL fails to plan, retries with plain strings and labelled
    /// casts.
    async fn plan_full(
        &self,
        purpose: Purpose<'_>,
        context: &Arc<QueryContext>,
        query: &Query<'_>,
        statement: Option<Statement>,
        selection: RowSelection,
    ) -> Result<PhysicalPlan, PlanError> {
        let attempt = |statement: Option<Statement>, representation: StringRepresentation| {
            catch_panic(self.plan_once(purpose, context, query, statement, representation, selection))
        };
        let Some(mut statement) = statement else { return attempt(None, StringRepresentation::Dictionary).await };
        if !policy::query_of(&mut statement).is_some_and(|query| cast_labels::groups_by_value_and_cast(query)) {
            let first = attempt(Some(clone_statement(&statement)), StringRepresentation::Dictionary).await;
            if first.is_ok() || matches!(first, Err(PlanError::Rejected(_))) {
                return first;
            }
        }
        if let Some(statement) = policy::query_of(&mut statement) {
            cast_labels::label(statement);
        }
        // An error from this attempt does not mention internal dictionary types.
        attempt(Some(statement), StringRepresentation::View).await
    }

    async fn plan_once(
        &self,
        purpose: Purpose<'_>,
        context: &Arc<QueryContext>,
        query: &Query<'_>,
        statement: Option<Statement>,
        representation: StringRepresentation,
        selection: RowSelection,
    ) -> Result<PhysicalPlan, PlanError> {
        let template = match purpose {
            Purpose::Tree => &self.state,
            Purpose::Mesh => self.mesh_state.get_or_init(|| mesh::session(&self.state, &self.extension)),
            Purpose::Spilling(template) => template,
        };
        let is_for_mesh = matches!(purpose, Purpose::Mesh);
        let tables = QueryTables::try_new(context)?;
        let mut state = self.session(template, &tables, context.has_system_tables, representation)?;
        state.config_mut().options_mut().execution.time_zone = Some(selection.time_zone.name().to_owned());
        let key = match query {
            // Other plans must neither use nor replace the cached one.
            Query::Sql(sql) if matches!(purpose, Purpose::Tree) => Some(PlanKey { sql: sql.to_string(), selection }),
            _ => None,
        };
        let text: &str = match query {
            Query::Sql(sql) => sql,
            Query::Table(_) => "",
        };
        let mut views = ReadViews::default();
        let mut new_entry = None;
        let cached = key.as_ref().and_then(|key| self.plan_cache.get(key, &tables, &state));
        let (BoundPlan { plan: optimized, is_repeatable }, unoptimized) = match cached {
            Some(cached) => (cached, None),
            None => {
                let logical = match (query, statement) {
                    (Query::Table(query), _) => plan_table_query(&tables, query)?,
                    (Query::Sql(sql), Some(mut statement)) => {
                        let planner = ViewPlanner {
                            session: &mut state,
                            pinned: &context.tables,
                            tables: &tables,
                            extension: &self.extension,
                            representation,
                        };
                        views = planner.register(sql, &mut statement).await?;
                        plan_sql(&state, &self.extension.sql, &tables.names(), sql, statement).await?
                    }
                    (Query::Sql(_), None) => {
                        return Err(PlanError::Failed("SQL query has no parsed statement".to_owned()));
                    }
                };
                let logical = match selection.parameters_only {
                    true => parameter_types::describe(logical, state.config_options())?,
                    false => with_limit(logical, selection.limit)?,
                };
                let logical = if selection.fixed_order { with_deterministic_order(logical)? } else { logical };
                let logical = if is_for_mesh { mesh::checked_query(logical)? } else { logical };
                let is_repeatable = is_repeatable(&logical);
                let optimized = match key.filter(|key| is_cacheable(key, &logical, &views)) {
                    Some(key) => optimize_without_time(&mut state, &logical).and_then(|plan| {
                        new_entry = Some((key, plan.clone()));
                        if is_repeatable { Ok(plan) } else { statement_time::bind(plan, &state) }
                    }),
                    None => optimize(&mut state, &logical),
                };
                let plan = optimized.map_err(|error| PlanError::in_statement(&error, text))?;
                (BoundPlan { plan, is_repeatable }, Some(logical))
            }
        };
        let threads = state.config().target_partitions();
        let has_window = has_window(&optimized);
        let runtime = with_metered_pool(state.runtime_env(), &context.meter);
        let rows_max = parallel_rows_min(&optimized);
        let is_small = tables.estimate_scanned_rows(&optimized).is_some_and(|rows| rows < rows_max);
        let has_lookups = has_lookup_tables(&optimized);
        let is_template = is_small
            && text.len() <= CACHED_SQL_BYTES_MAX
            && unoptimized.as_ref().is_some_and(|logical| templates::is_eligible(logical, &optimized));
        let options = state.config_mut().options_mut();
        // A template outlives this query and its reservations.
        if !is_template {
            options.extensions.insert(FunctionMemory::new(&runtime.memory_pool));
        }
        options.execution.target_partitions = if is_small && !is_for_mesh { 1 } else { threads };
        if matches!(purpose, Purpose::Tree) {
            // Sharing one hash table saves repartitioning the other side, which is the larger.
            options.optimizer.hash_join_single_partition_threshold = SHARED_BUILD_BYTES_MAX;
            options.optimizer.hash_join_single_partition_threshold_rows = SHARED_BUILD_BYTES_MAX / 16;
            // Lookup tables then stay on one thread. Between large tables, an estimate that is too low would cost more.
            options.execution.use_row_number_estimates_to_optimize_partitioning = has_lookups;
        }
        // This optimization pushes a LIMIT through a window, which then sees too few rows (datafusion#25350).
        options.optimizer.enable_distinct_aggregation_soft_limit = !has_window;
        // Merging the sorted inputs of a union can fail the planner's sanity check.
        options.optimizer.repartition_sorts = representation == StringRepresentation::Dictionary;
        // Otherwise, functions would receive the options as they were at the start of the query.
        state.execution_props_mut().config_options = Some(Arc::clone(state.config().options()));
        let executable = match context.scan_path {
            ScanPath::Reference => optimized.clone(),
            _ if matches!(purpose, Purpose::Tree) => {
                // With few rows, estimating the inputs of joins would cost more than their order does.
                let has_few_rows = is_small && !has_lookups;
                let ordered = if has_few_rows { optimized.clone() } else { join_order::rewrite(optimized.clone())? };
                with_views(early_grouping::rewrite(ordered)?)?
            }
            _ => with_views(optimized.clone())?,
        };
        // Call the query planner directly, because the session's method would optimize the plan again.
        let plan = state.query_planner().create_physical_plan(&executable, &state).await;
        let plan = plan.map_err(|error| PlanError::in_statement(&error, text))?;
        let explained = match &executable {
            LogicalPlan::Explain(explain) => {
                state.query_planner().create_physical_plan(&explain.plan, &state).await.ok()
            }
            _ => None,
        };
        let plan = if is_for_mesh { plan } else { plan.transform_up(|plan| Ok(with_window_reservation(plan)))?.data };
        let plan = unwrap_lone_leaf(with_dictionaries(plan, optimized.schema().as_arrow())?);
        if let (Some((key, optimized)), Some(logical)) = (new_entry, unoptimized) {
            self.plan_cache.insert(key, &logical, &optimized, &tables, views);
        }
        let task_context = plan_context(template.session_id().to_owned(), template.config().clone(), runtime);
        let template_rows_max = is_template.then_some(rows_max);
        Ok(PhysicalPlan { plan, explained, task_context, is_repeatable, template_rows_max })
    }

    /// Returns the metadata schemas for `tables`. They are rebuilt only when a name or a schema changes.
    fn metadata_schemas(&self, tables: &QueryTables) -> Result<Arc<MetadataSchemas>> {
        let mut granted = grants::built_in_views(tables, &self.extension);
        let mut tables = tables.schemas();
        granted.retain(|(view, _)| tables.iter().all(|(stored, _)| stored != view));
        tables.append(&mut granted);
        let mut cache = self.metadata_cache.lock();
        match cache.as_ref().filter(|cached| cached.tables == tables) {
            Some(cached) => Ok(Arc::clone(cached)),
            None => {
                let schemas = information_schema::schemas(&with_built_in(tables.clone(), &self.extension))?;
                Ok(Arc::clone(cache.insert(Arc::new(MetadataSchemas { tables, schemas }))))
            }
        }
    }

    /// Creates a query's session, which differs from the template only in its catalog.
    fn session(
        &self,
        template: &SessionState,
        tables: &QueryTables,
        has_system_tables: bool,
        representation: StringRepresentation,
    ) -> Result<SessionState> {
        let catalog_options = &self.state.config_options().catalog;
        let schema = Arc::new(MemorySchemaProvider::new());
        let catalog = Arc::new(MemoryCatalogProvider::new());
        for entry in tables.iter() {
            let table = with_strings(&entry.name, Arc::clone(&entry.table) as _, representation)?;
            schema.register_table(entry.name.to_string(), table)?;
        }
        catalog.register_schema(&catalog_options.default_schema, schema)?;
        for (name, schema) in &self.metadata_schemas(tables)?.schemas {
            catalog.register_schema(name, Arc::clone(schema))?;
        }
        if let Some(schema) = self.system_schema.get().filter(|_| has_system_tables) {
            catalog.register_schema("system", Arc::clone(schema))?;
        }
        let catalogs = Arc::new(MemoryCatalogProviderList::new());
        catalogs.register_catalog(catalog_options.default_catalog.clone(), catalog);
        let mut state = template.clone();
        state.register_catalog_list(catalogs);
        state.mark_start_execution();
        Ok(state)
    }
}

/// Runs `planning` until the query is cancelled or reaches its deadline. It reads the clock itself, because the timer
/// that cancels the query may be waiting for this thread.
fn until_stopped<'a>(
    context: &Arc<QueryContext>,
    planning: impl Future<Output = Result<QueryPlan, PlanError>> + Send + 'a,
) -> BoxFuture<'a, Result<QueryPlan, PlanError>> {
    let context = Arc::clone(context);
    let reason_to_stop = move || {
        let is_overdue = (context.relay.clock)() >= context.deadline;
        context.cancel_token.reason().or(is_overdue.then_some(CancelReason::Deadline))
    };
    let planning = interruptible(reason_to_stop, Box::pin(planning));
    Box::pin(planning.map(|outcome| outcome.unwrap_or_else(|reason| Err(PlanError::Interrupted(reason)))))
}

/// Runs a shortcut of the planner. If it panics, the query is left to the full planner, which reports the error.
fn unless_panic(shortcut: impl FnOnce() -> Option<PhysicalPlan>) -> Option<PhysicalPlan> {
    std::panic::catch_unwind(AssertUnwindSafe(shortcut)).ok().flatten()
}

fn plan_table_query(tables: &QueryTables, query: &TableQuery) -> Result<LogicalPlan, PlanError> {
    let entry = tables.by_id(query.table_id).ok_or_else(|| PlanError::Failed("the table does not exist".to_owned()))?;
    let mut builder = LogicalPlanBuilder::scan(&*entry.name, entry.source(), None)?;
    if let Some(condition) = &query.condition {
        builder = builder.filter(condition.clone())?;
    }
    Ok(builder.select(query.columns.iter().copied())?.build()?)
}

fn has_window(plan: &LogicalPlan) -> bool {
    any_node(plan, |node| Ok(matches!(node, LogicalPlan::Window(_)))).unwrap_or(true)
}

fn parallel_rows_min(plan: &LogicalPlan) -> f64 {
    let is_pushable =
        |call: &Expr| matches!(call.clone().unalias(), Expr::AggregateFunction(call) if has_partial_state(&call.func));
    let needs_rows = |node: &LogicalPlan| {
        Ok(matches!(node, LogicalPlan::Aggregate(aggregate) if !aggregate.aggr_expr.iter().all(is_pushable)))
    };
    if has_series_view(plan) {
        PARALLEL_VIEW_ROWS_MIN
    } else if has_window(plan) || plan.exists(needs_rows).unwrap_or(false) {
        PARALLEL_WINDOW_ROWS_MIN
    } else if plan.exists(|node| Ok(matches!(node, LogicalPlan::Join(_)))).unwrap_or(false) {
        PARALLEL_JOIN_ROWS_MIN
    } else {
        PARALLEL_ROWS_MIN
    }
}

/// Converts a panic of the planner into an error for this query.
pub async fn catch_panic<T>(planning: impl Future<Output = Result<T, PlanError>>) -> Result<T, PlanError> {
    let panicked = |_| Err(PlanError::Failed("internal error in the planner; try rewriting the statement".into()));
    AssertUnwindSafe(planning).catch_unwind().await.unwrap_or_else(panicked)
}

/// Removes a limit that exceeds the signed 64-bit integers in which DataFusion counts rows.
fn without_huge_limit(selection: RowSelection) -> RowSelection {
    RowSelection { limit: selection.limit.filter(|limit| i64::try_from(*limit).is_ok()), ..selection }
}

/// Applies `limit` to the plan.
fn with_limit(logical: LogicalPlan, limit: Option<u64>) -> Result<LogicalPlan> {
    match (limit, &logical) {
        // An EXPLAIN node must remain the root of the plan.
        (Some(limit), plan) if !matches!(plan, LogicalPlan::Explain(_)) => {
            let fetch = usize::try_from(limit).unwrap_or(usize::MAX);
            LogicalPlanBuilder::from(logical).limit(0, Some(fetch))?.build()
        }
        _ => Ok(logical),
    }
}
