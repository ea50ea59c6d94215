//! What a node does when its process is near to the end of its memory ([`super::memory_account`]).

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{Ask, QuerySpec};
use overlay_engine::storage::store::Store;
use overlay_scheduler::guarded_state::GuardedState;
use overlay_scheduler::share::Flow;

use super::context::NodeContext;
use super::memory_account::MemoryAccount;
use super::{host_cache, os};
use crate::leader::query_registry::QueryRegistry;

/// When those that are sent away may come back: the account is looked at ten times a second, and statements end within
/// one.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Rejects and ends SQL statements when the process is short of memory.
///
/// Invariant: it does nothing before [`MemoryMonitor::enable`], since the process may be shared with other nodes.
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
        self.account.get_or_init(|| MemoryAccount::new(&config.limits).beside(host_cache::bytes_max(config)));
    }

    /// Compares what the process takes with what it may; to be called a few times a second.
    pub(crate) fn look_at_memory(&self) {
        let Some((account, taken)) = self.account.get().zip(os::own_memory()) else { return };
        let (now, data_bytes) = (self.node.now(), self.store.memory_bytes());
        let over = account.compare(taken, data_bytes, now);
        let mut registry = self.registry.lock();
        if account.is_to_give_back(taken, data_bytes, registry.load() == (0, 0), now) {
            // It may take some ten milliseconds, and nobody waits for it.
            drop(tokio::task::spawn_blocking(os::give_back_memory));
        }
        let Some(budget) = over else { return };
        let Some((id, held)) = registry.holds_most() else { return };
        account.note_ended(now);
        tracing::warn!(query = %id, held, taken, budget, "ended for its memory");
        let message = format!(
            "{} ran short of memory, and this statement held most: {} MiB in groups, joins and sorts; ask for less at once",
            self.node.me(),
            held >> 20
        );
        registry.end(id, Err(self.node.fail(Reason::Memory, message)), now);
    }

    /// Refuses SQL while the process is short of memory, unless plans of another team hold more: then it has what is
    /// left, and that team loses a statement if it does not do.
    pub(crate) fn check_memory(&self, spec: &QuerySpec) -> Result<(), Failure> {
        let is_short = self.account.get().is_some_and(MemoryAccount::is_short);
        if !is_short
            || matches!(spec.ask, Ask::Range(_))
            || !self.registry.lock().is_flow_with_most(&Flow(spec.team.clone()))
        {
            return Ok(());
        }
        let message = format!("{} is short of memory and begins no more SQL for a moment", self.node.me());
        let failure = self.node.fail(Reason::ShortOfMemory, message);
        Err(Failure { retry_after: Some(RETRY_AFTER), ..failure })
    }
}
