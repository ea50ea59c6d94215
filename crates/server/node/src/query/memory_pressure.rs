//! Responds to the memory pressure that [`overlay_runtime::memory_account`] detects.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_engine::storage::store::Store;
use overlay_host::os;
use overlay_membership::context::NodeContext;
use overlay_results::query_registry::QueryRegistry;
use overlay_runtime::memory_account::{MemoryAccount, release_freed_memory};
use overlay_scheduler::guarded_state::GuardedState;
use overlay_scheduler::share::Flow;

use super::host_cache;

/// The retry delay for rejected clients. Memory is checked ten times per second, and aborted statements stop within a
/// second.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Rejects and aborts SQL statements when the process is low on memory.
pub struct MemoryMonitor {
    node: Arc<NodeContext>,
    registry: Arc<GuardedState<QueryRegistry>>,
    store: Arc<Store>,
    account: OnceLock<MemoryAccount>,
}

impl MemoryMonitor {
    pub fn new(node: Arc<NodeContext>, registry: Arc<GuardedState<QueryRegistry>>, store: Arc<Store>) -> MemoryMonitor {
        MemoryMonitor { node, registry, store, account: OnceLock::new() }
    }

    /// Starts counting all of the process's memory against this node's limits.
    pub(crate) fn enable(&self) {
        let config = self.node.membership.config();
        self.account.get_or_init(|| MemoryAccount::new(&config.limits).without_shared(host_cache::bytes_max(config)));
    }

    /// Compares the process's memory use with its budget and acts on the result. Must be called several times per
    /// second.
    pub(crate) fn poll(&self) {
        let Some((account, used)) = self.account.get().zip(os::anonymous_memory_bytes()) else { return };
        let now = self.node.now();
        let data_bytes = self.store.memory_bytes();
        let exceeded_budget = account.update(used, data_bytes, now);
        let mut registry = self.registry.lock();
        if account.should_release(used, data_bytes, registry.load() == (0, 0), now) {
            // This can take tens of milliseconds, so run it in the background.
            drop(tokio::task::spawn_blocking(release_freed_memory));
        }
        let Some(budget) = exceeded_budget else { return };
        let Some((id, held)) = registry.largest_memory_user() else { return };
        account.record_abort(now);
        tracing::warn!(query = %id, held, used, budget, "aborted the statement that held the most memory");
        let message = format!(
            "{} ran short of memory and aborted this statement, which held the most: {} MiB in groups, joins and \
                 sorts; query less data at a time",
            self.node.me(),
            held >> 20
        );
        registry.end(id, Err(self.node.fail(Reason::Memory, message)), now);
    }

    /// Rejects a SQL statement if memory is low and its team's plans use the most memory. Statements of other teams are
    /// admitted; if memory then runs out, the statement that holds the most is aborted.
    pub(crate) fn check_memory(&self, spec: &QuerySpec) -> Result<(), Failure> {
        let is_memory_low = self.account.get().is_some_and(MemoryAccount::is_low);
        if !is_memory_low
            || matches!(spec.kind, QueryKind::Range(_))
            || !self.registry.lock().uses_most_memory(&Flow(spec.team.clone()))
        {
            return Ok(());
        }
        let message =
            format!("{} is short of memory and is temporarily rejecting SQL statements; retry later", self.node.me());
        let failure = self.node.fail(Reason::MemoryPressure, message);
        Err(Failure { retry_after: Some(RETRY_AFTER), ..failure })
    }
}
