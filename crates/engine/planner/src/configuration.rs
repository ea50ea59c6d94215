//! Configures DataFusion: its options, optimizer rules and functions.

use std::sync::Arc;

use datafusion::catalog::Session;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::context::QueryPlanner;
use datafusion::execution::object_store::ObjectStoreRegistry;
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{SessionState, SessionStateBuilder, TaskContext};
use datafusion::logical_expr::LogicalPlan;
use datafusion::logical_expr::planner::ExprPlanner;
use datafusion::optimizer::extract_equijoin_predicate::ExtractEquijoinPredicate;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_planner::{DefaultPhysicalPlanner, PhysicalPlanner};
use datafusion::prelude::SessionConfig;
use futures::future::BoxFuture;
use object_store::ObjectStore;
use overlay_core::api::request::{CATALOG, SCHEMA};
use overlay_core::time_zone::TimeZone;
use overlay_engine::series;
use overlay_functions::checked_sum::exact_sum;
use overlay_functions::interval_multiply::IntervalMultiplyPlanner;
use overlay_functions::sliding_window::MovingAggregate;
use overlay_functions::{last_where, string_limits};
use overlay_sql::limits::allow_list;
use overlay_sql::limits::bounded_rules::{LogicalRule, UNGUARDED, bounded};
use overlay_sql::parameter_types::ParameterOperands;
use overlay_sql::semantics::decimals::DecimalOperators;
use overlay_sql::semantics::number_types::WideOperands;
use overlay_sql::semantics::signed_results::SignedResults;
use overlay_sql::semantics::times::TimePlanner;
use overlay_sql::semantics::{common_types, join_columns, output_names, range_frames};
use overlay_sql::syntax::summarize::SummaryPlanner;
use overlay_sql::upstream::join_using::MergedColumnPlanner;
use overlay_sql::upstream::semi_joins::DeduplicateSemiJoins;
use overlay_sql::upstream::{in_subqueries, unique_keys};
use overlay_sql::{aggregates, analysis};

use crate::exchange_strategy::{ExchangeStrategy, Rule};
use crate::extension::Extension;
use crate::operators::gap_fill::GapFillPlanner;
use crate::operators::materialize::MaterializePlanner;
use crate::operators::plan_properties;

/// Returns the template for sessions: the options, functions and rules, but no tables.
pub(crate) fn session_state(
    runtime: Arc<RuntimeEnv>,
    target_partitions: usize,
    exchange: &dyn ExchangeStrategy,
    extension: &Extension,
) -> SessionState {
    let mut config = SessionConfig::new()
        .with_target_partitions(target_partitions)
        .with_information_schema(false)
        .with_create_default_catalog_and_schema(true)
        .with_default_catalog_and_schema(CATALOG, SCHEMA);
    let options = config.options_mut();
    options.execution.enable_recursive_ctes = false;
    // `semantics::subquery_order` removes only the sorts that a statement cannot observe.
    options.sql_parser.enable_subquery_sort_elimination = false;
    // Functions that are registered with this setting return instants. Each query then sets its own time zone.
    options.execution.time_zone = Some(TimeZone::UTC.name().to_owned());
    // An expression such as CASE or coalesce can be non-nullable in the logical plan but nullable in the physical plan.
    // The check would then fail GROUP BY and DISTINCT.
    options.execution.skip_physical_aggregate_schema_check = true;
    // With work stealing, a partition that is polled alone would drain its siblings.
    options.execution.enable_file_stream_work_stealing = false;
    // The first of these extracts the keys that `upstream::join_keys` has held back.
    let last_rules: [LogicalRule; 2] = [Arc::new(ExtractEquijoinPredicate), Arc::new(DeduplicateSemiJoins)];
    let mut state = SessionStateBuilder::new()
        .with_config(config)
        .with_runtime_env(runtime)
        .with_default_features()
        .with_query_planner(Arc::new(ExtendedPlanner))
        .with_relation_planners(vec![
            Arc::new(SummaryPlanner),
            Arc::new(join_columns::SharedColumnsFirst),
            Arc::new(output_names::UniqueSubqueryColumns),
            Arc::new(unique_keys::TablesWithoutKeys),
        ])
        .with_physical_optimizer_rules(physical_rules(exchange).into_iter().map(|rule| rule.first_plan).collect());
    // DataFusion's table functions can generate unlimited rows. See `syntax::table_functions` for the bounded
    // replacements.
    *state.table_functions() = None;
    state.window_functions().get_or_insert_default().extend(extension.sql.window_functions.iter().cloned());
    let functions = string_limits::with_size_limits(state.scalar_functions().take().unwrap_or_default());
    let mut functions: Vec<_> = functions.into_iter().map(overlay_functions::rounding::with_vectors).collect();
    // The first planner that handles an expression wins.
    let planners: Vec<Arc<dyn ExprPlanner>> = vec![
        Arc::new(MergedColumnPlanner),
        Arc::new(ParameterOperands),
        Arc::new(IntervalMultiplyPlanner),
        Arc::new(TimePlanner),
        Arc::new(SignedResults),
        Arc::new(WideOperands),
        Arc::new(DecimalOperators),
    ];
    state.expr_planners().get_or_insert_default().splice(0..0, planners);
    functions.extend(allow_list::overlay_scalar_functions().chain([common_types::coalesce(), common_types::nullif()]));
    functions.extend(extension.sql.scalar_functions.iter().cloned());
    let mut aggregates = aggregates::functions(state.aggregate_functions().take().unwrap_or_default());
    aggregates.extend(extension.sql.aggregate_functions.iter().cloned());
    state
        .with_type_planner(Arc::new(TimePlanner))
        .with_scalar_functions(functions)
        .with_aggregate_functions(aggregates)
        .with_analyzer_rules(analysis::rules(extension.sql.rewrites))
        .with_optimizer_rules(
            allow_list::logical_rules().chain(last_rules.map(|rule| bounded(rule, UNGUARDED))).collect(),
        )
        .build()
}

/// Returns the physical optimizer rules in order.
pub(crate) fn physical_rules(exchange: &dyn ExchangeStrategy) -> Vec<Rule> {
    let by_series =
        Rule::new("by_series", |plan, options| series::planner::optimize(plan, options.execution.target_partitions));
    let by_series = by_series.spilling_as("joins_by_series", |plan, _| series::planner::optimize_joins(plan));
    let rules = allow_list::physical_rules().map(Rule::of_datafusion).flat_map(|rule| match rule.name() {
        "join_selection" => vec![
            rule,
            Rule::new("fewer_claims", |plan, _| plan_properties::optimize(plan))
                .spilling_as("fewer_claims", |plan, _| plan_properties::optimize_for_spilling(plan)),
        ],
        "ProjectionPushdown" => vec![Rule::new("ProjectionPushdown", plan_properties::push_projections).can_spill()],
        "SanityCheckPlan" => vec![
            Rule::new("null_peers", |plan, _| range_frames::wait_for_null_peers(plan)).can_spill(),
            Rule::new("one_probe_stream", |plan, _| in_subqueries::probe_in_one_stream(plan)).can_spill(),
            rule,
        ],
        _ => vec![rule],
    });
    exchange.rules(std::iter::once(by_series).chain(rules).collect())
}

/// Returns the context for decoding expressions from other nodes, which contains only the allowed functions. Planning
/// sessions also register the denied ones, in order to report them as unavailable.
pub(crate) fn allowed_functions_context(state: &SessionState, extension: &Extension) -> TaskContext {
    let is_allowed = |name: &str| allow_list::is_function_allowed(name, &extension.sql);
    let mut scalars = state.scalar_functions().clone();
    scalars.retain(|_, function| is_allowed(function.name()));
    let mut windows = state.window_functions().clone();
    windows.retain(|_, function| is_allowed(function.name()));
    let mut aggregates = state.aggregate_functions().clone();
    aggregates.retain(|_, function| is_allowed(function.name()));
    // Rewrites insert these, so they occur in plans but not in statements.
    let internal =
        [exact_sum(), last_where::function(), MovingAggregate::Sum.function(), MovingAggregate::Average.function()];
    aggregates.extend(internal.map(|function| (function.name().to_owned(), function)));
    let id = state.session_id().to_owned();
    let config = state.config().clone();
    let runtime = Arc::clone(state.runtime_env());
    TaskContext::new(None, id, config, scalars, [].into(), aggregates, windows, runtime)
}

/// DataFusion's physical planner, extended to the nodes that Overlay adds.
#[derive(Debug)]
struct ExtendedPlanner;

impl QueryPlanner for ExtendedPlanner {
    // See the crate root for why this is not an `async fn`.
    fn create_physical_plan<'a: 'f, 'b: 'f, 'c: 'f, 'f>(
        &'a self,
        plan: &'b LogicalPlan,
        session: &'c dyn Session,
    ) -> BoxFuture<'f, Result<Arc<dyn ExecutionPlan>>> {
        physical_plan(plan, session)
    }
}

fn physical_plan<'a>(plan: &'a LogicalPlan, session: &'a dyn Session) -> BoxFuture<'a, Result<Arc<dyn ExecutionPlan>>> {
    Box::pin(async move {
        let planner = DefaultPhysicalPlanner::with_extension_planners(vec![
            Arc::new(GapFillPlanner),
            Arc::new(MaterializePlanner::default()),
        ]);
        planner.create_physical_plan(plan, session).await
    })
}

/// A registry without stores: `SELECT * FROM '/etc/passwd.csv'` finds nothing.
#[derive(Debug)]
pub(crate) struct EmptyStoreRegistry;

impl ObjectStoreRegistry for EmptyStoreRegistry {
    fn register_store(&self, _: &url::Url, _: Arc<dyn ObjectStore>) -> Option<Arc<dyn ObjectStore>> {
        None
    }

    fn get_store(&self, url: &url::Url) -> Result<Arc<dyn ObjectStore>> {
        Err(DataFusionError::Plan(format!("cannot read {url}: access to files and object stores is disabled")))
    }
}
