//! The mesh exchange: runs the joins, windows, sorts and groupings of a statement on all members.
//!
//! datafusion-distributed cuts a plan into *stages* and moves rows between them. All use of it is in this module. Every
//! live member is a *worker*, and the Leader is worker 0. A stage has either one *task* per worker, or a single task on
//! the Leader. Task `n` always runs on worker `n`. `docs/design/mesh.md` explains the design.
//!
//! On the Leader:
//! - `stages` cuts the plan and assigns partitions to workers, and `guards` rejects plans that would be wrong.
//! - `attempt` runs the stages once, and `verification` checks that no row was lost or repeated.
//!
//! On every worker:
//! - `session` owns all that one attempt uses, and releases it when the attempt ends.
//! - `codec` serializes tasks and applies the allow-list, and `memory` bounds their buffers.
//! - `channel` connects tasks to their inputs, and `operator` presents a stream as an operator.
//! - `messages` and `rpc` define the calls between workers.

mod attempt;
mod channel;
mod codec;
mod guards;
mod memory;
mod messages;
mod operator;
mod rpc;
mod session;
mod stages;
mod verification;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use datafusion::execution::SessionStateBuilder;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::SessionConfig;
use datafusion_distributed::{DistributedConfig, Worker, WorkerQueryContext};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_engine::exchange::scan_relay::ScanRelay;
use overlay_rpc::dialer::Dialer;
use overlay_scheduler::cpu_pool::CpuPool;
use parking_lot::Mutex;

use super::runtimes::QueryRuntimes;
pub use attempt::Attempt;
use messages::SessionSpec;
use overlay_membership::context::NodeContext;
pub use rpc::routes;
use session::{OpenSession, Session};
pub use stages::StagedPlan;

/// The maximum number of concurrent sessions on a node. Each has its own connection to every other worker.
const SESSIONS_MAX: usize = 32;

type Plan = Arc<dyn ExecutionPlan>;

/// A node's part in the mesh.
pub struct Mesh {
    node: Arc<NodeContext>,
    relay: Arc<ScanRelay>,
    pool: CpuPool,
    runtimes: Arc<QueryRuntimes>,
    dialer: Dialer,
    /// Serves the outputs of tasks. It may cache a task for minutes after its end, so it gets only weak references.
    worker: Worker,
    sessions: Mutex<BTreeMap<QueryId, Weak<Session>>>,
}

impl Mesh {
    pub fn new(
        node: Arc<NodeContext>,
        relay: Arc<ScanRelay>,
        pool: CpuPool,
        runtimes: Arc<QueryRuntimes>,
        dialer: Dialer,
    ) -> Mesh {
        // The library reserves its encoded messages in this session's memory pool.
        let session = SessionStateBuilder::new().with_config(with_mesh_options(SessionConfig::new()));
        let session = session.with_runtime_env(relay.functions.runtime_env()).build();
        let worker = Worker::from_session_builder(move |_: WorkerQueryContext| std::future::ready(Ok(session.clone())));
        Mesh { node, relay, pool, runtimes, dialer, worker, sessions: Mutex::default() }
    }

    /// Opens a session, which lasts until the returned handle is dropped or its deadline passes.
    fn open_session(&self, spec: SessionSpec) -> Result<OpenSession, Failure> {
        let mut sessions = self.sessions.lock();
        sessions.retain(|_, session| session.strong_count() > 0);
        if sessions.len() >= SESSIONS_MAX {
            let message = format!("{} already takes part in {SESSIONS_MAX} mesh statements", self.node.me());
            return Err(self.node.fail(Reason::TooManyScans, message));
        }
        let session = Session::open(self, spec)?;
        sessions.insert(session.spec.id, Arc::downgrade(&session));
        Ok(session)
    }

    fn session(&self, id: QueryId) -> Result<Arc<Session>, Failure> {
        self.sessions.lock().get(&id).and_then(Weak::upgrade).ok_or_else(|| session::ended(self.node.me()))
    }
}

fn with_mesh_options(config: SessionConfig) -> SessionConfig {
    let mut options = DistributedConfig::default();
    // This would divide the tasks among the inputs of a union, whereas each leaf needs a task on every worker.
    options.children_isolator_unions = false;
    // Sessions report their own totals.
    options.collect_metrics = false;
    options.compression = "none".to_owned();
    // One message at a time. The flow-control window of the stream provides the read-ahead.
    options.worker_connection_buffer_budget_bytes = 1;
    config.with_option_extension(options)
}
