//! Builds the components that admit, plan and execute queries, and spawns their tasks.

use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::routing::forwarding;
use overlay_config::{Config, Exchange};
use overlay_delivery::spill::SpillBudget;
use overlay_delivery::store::{ResultStore, StoreLimits};
use overlay_engine::exchange::scan_relay::ScanRelay;
use overlay_engine::storage::store::Store;
use overlay_planner::session::Planner;
use overlay_results::billing::Billing;
use overlay_results::query_registry::QueryRegistry;
use overlay_results::spill::ResultWriter;
use overlay_results::spill_files::{OPERATORS_DIR, RESULTS_DIR, SpillDirectory};
use overlay_runtime::environment::Threads;
use overlay_runtime::periodic;
use overlay_runtime::sql_threads::SqlThreads;
use overlay_runtime::threads::{BackgroundRuntime, colocated_nodes, thread_budget};
use overlay_scheduler::admission::{Admission, AdmissionLimits};
use overlay_scheduler::guarded_state::GuardedState;
use overlay_scheduler::{chunking, fairness};
use overlay_transport::connection_limiter::ConnectionLimiter;

use super::foundation::Foundation;
use super::links::Links;
use super::{Tasks, startup_error};
use crate::NodeError;
use crate::query::compared_file::ComparedFile;
use crate::query::core_monitor::CoreMonitor;
use crate::query::host_cache::HostCache;
use crate::query::log_file;
use crate::query::memory_pressure::MemoryMonitor;
use crate::query::mesh::Mesh;
use crate::query::planner::QueryPlanner;
use crate::query::runner::QueryRunner;
use crate::query::runtimes::QueryRuntimes;
use crate::write::queues::Queues;

/// The interval between checks for overdue queries.
const EXPIRE_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between those checks on an idle node. It is longer to save the CPU time of wakeups.
const IDLE_EXPIRE_INTERVAL: Duration = Duration::from_secs(1);

/// Builds the query runner, with its threads and spill directories.
pub fn runner(
    foundation: &Foundation,
    links: &Links,
    queues: &Arc<Queues>,
    plan_runtime: &BackgroundRuntime,
) -> Result<QueryRunner, NodeError> {
    let Foundation { environment, key, node, .. } = foundation;
    let config = node.membership.config();
    let clock = &node.clock;
    let threads = thread_budget(config);
    let pool = environment.threads.scan_pool(threads, clock).map_err(|error| startup_error(&error))?;
    let sql = SqlThreads::start(environment.threads, threads, Arc::clone(clock));
    let memory = usize::try_from(config.limits.memory_bytes_max).unwrap_or(usize::MAX);
    // Use at least two DataFusion partitions: with one, parallel plans would have a different shape for no gain.
    let planner = Planner::new(memory, threads.max(2), overlay_air_quality::extension())
        .map_err(|error| startup_error(&error))?;
    let cache = environment.shares_host_resources.then(|| HostCache::join(config)).flatten();
    let relay = Arc::new(ScanRelay {
        node_id: node.me().clone(),
        store: Arc::new(Store::default()),
        summaries: Arc::default(),
        remote: Arc::clone(&links.peers) as Arc<_>,
        pool: Arc::new(pool.clone()),
        clock: Arc::clone(clock),
        work_clock: environment.threads.work_clock(clock),
        functions: planner.functions(),
        cache: cache.clone().map(|cache| cache as Arc<_>),
    });
    if let Some(data) = &foundation.data {
        relay.summaries.read_files_of(data.replicas());
    }
    let open_spill_dir = |name: &str, bytes_max: u64| {
        let dir = node.membership.state_dir().path().join(name);
        SpillDirectory::open(dir, bytes_max, plan_runtime.handle().clone(), &environment.disk)
    };
    let spill_dir = open_spill_dir(RESULTS_DIR, config.limits.result_disk_bytes_max)?;
    let unknown_strategy = |kind: &str| NodeError::Engine(format!("unknown {kind} strategy"));
    let registry = Arc::new(GuardedState::new(query_registry(config, Arc::clone(spill_dir.budget()))?));
    if config.query_log {
        let path = node.membership.state_dir().path().join(log_file::FILE_NAME);
        let file = log_file::start(node, &path).map_err(|source| NodeError::QueryLog { path, source })?;
        registry.lock().log.subscribe(file);
    }
    let forwarding =
        forwarding::by_name(&config.strategies.forwarding_strategy).ok_or_else(|| unknown_strategy("forwarding"))?;
    let chunking =
        chunking::by_name(&config.strategies.chunking_strategy).ok_or_else(|| unknown_strategy("chunking"))?;
    let sql = sql.map_err(|error| startup_error(&error))?;
    let holds_data = node.membership.own_role().holds_data;
    let colocated = if environment.shares_host_resources { colocated_nodes(config, node.me()) } else { [].into() };
    let cores = CoreMonitor::new(Arc::clone(node), pool.clone(), holds_data, !colocated.is_empty());
    let work_clock = Arc::clone(&relay.work_clock);
    let runtimes = Arc::new(QueryRuntimes::new(plan_runtime.handle().clone(), sql, holds_data));
    let mesh =
        Mesh::new(Arc::clone(node), Arc::clone(&relay), pool.clone(), Arc::clone(&runtimes), links.dialer.clone());
    let billing = Arc::new(Billing::new(Arc::clone(node), Arc::clone(&registry), pool, colocated, work_clock));
    let planner = QueryPlanner::new(
        Arc::clone(node),
        Arc::clone(&relay),
        Arc::clone(&billing),
        Arc::clone(queues),
        planner,
        forwarding.into(),
    );
    let runner = QueryRunner {
        node: Arc::clone(node),
        planner,
        // The mesh reads the real clock and draws its own random numbers, so a simulation could not repeat it.
        exchange: if environment.threads == Threads::Shared { Exchange::Tree } else { config.strategies.exchange },
        mesh: Arc::new(mesh),
        key: key.clone(),
        runtimes,
        results: ResultWriter::new(Arc::clone(node), Arc::clone(&registry), spill_dir, chunking.into()),
        operator_spill: Arc::new(open_spill_dir(OPERATORS_DIR, config.limits.spill_bytes_max)?),
        memory: MemoryMonitor::new(Arc::clone(node), Arc::clone(&registry), Arc::clone(&relay.store)),
        compared: ComparedFile::load(node.membership.state_dir().path(), Arc::clone(&relay.summaries)),
        relay,
        registry,
        cores,
        billing,
        cache,
        tables: Default::default(),
    };
    node.membership.set_strategies(runner.own_strategies());
    Ok(runner)
}

fn query_registry(config: &Config, disk: Arc<SpillBudget>) -> Result<QueryRegistry, NodeError> {
    let limits = &config.limits;
    let fairness = fairness::by_name(&config.strategies.fairness_strategy)
        .ok_or_else(|| NodeError::Engine("unknown fairness strategy".into()))?;
    let admission_limits = AdmissionLimits {
        queue_capacity: limits.queue_capacity,
        concurrent_max: limits.concurrent_max,
        team_concurrent_max: limits.team_concurrent_max,
        cores: thread_budget(config),
    };
    let store_limits = StoreLimits {
        bytes_max: limits.result_bytes_max,
        ttl: Duration::from_secs(limits.result_ttl_s),
        idle: Duration::from_secs(limits.idle_s),
    };
    Ok(QueryRegistry::new(Admission::new(admission_limits, fairness), ResultStore::with_disk(store_limits, disk)))
}

/// Spawns the tasks that start queued queries and perform periodic maintenance, such as expiring overdue queries.
pub fn spawn_tasks(tasks: &mut Tasks, runner: &Arc<QueryRunner>, limiter: Arc<ConnectionLimiter>) {
    let maintainer = Arc::clone(runner);
    tasks.spawn(async move {
        let mut ticks = periodic(EXPIRE_INTERVAL);
        let mut idle_ticks = periodic(IDLE_EXPIRE_INTERVAL);
        loop {
            ticks.tick().await;
            maintainer.pool().add_slots_for_long_jobs();
            maintainer.runtimes.sql().replace_blocked_threads();
            maintainer.memory.poll();
            limiter.close_stalled(maintainer.node.now());
            maintainer.expire();
            maintainer.maintain_cache();
            maintainer.node.report_omitted_lines(false);
            // The readers of the host cache rely on frequent confirmations of its version.
            let has_readers = maintainer.cache.is_some() && maintainer.node.membership.is_leader();
            if !has_readers && maintainer.has_no_work() {
                tokio::select! {
                    biased;
                    () = maintainer.node.has_started.notified() => {}
                    _ = idle_ticks.tick() => {}
                }
            }
        }
    });
    let starter = Arc::clone(runner);
    tasks.spawn(async move {
        loop {
            tokio::select! {
                biased;
                () = starter.pool().wait_idle() => {}
                () = starter.node.membership.wait_for_idle_cores() => {}
            }
            starter.start_queued();
        }
    });
}
