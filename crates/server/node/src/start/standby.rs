//! Reports that a node cannot start because of its disk, and waits until it can.

use std::error::Error;
use std::io::{self, Write};
use std::time::Duration;

use overlay_config::Config;
use overlay_core::NodeId;
use overlay_host::os;
use overlay_membership::stored_catalog;
use overlay_runtime::disk_watch::DiskFault;
use overlay_runtime::problems::Problems;
use overlay_runtime::state_dir::catalog_path;
use tokio::time::Instant;

use crate::NodeError;
use crate::notify::notifier::Notifier;

/// The pause between attempts to start. It is shorter than the absence after which a problem has ended.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Returns the fault that caused `error`, if the node should wait for its end. A first start and a wrong permission
/// fail instead, because an operator is present to read the error.
pub fn fault_to_await(error: &NodeError, config: &Config, id: &NodeId) -> Option<DiskFault> {
    if matches!(error, NodeError::Listen { .. }) || !catalog_path(config, id).exists() {
        return None;
    }
    let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
    let cause = causes.find_map(|cause| cause.downcast_ref::<io::Error>())?;
    DiskFault::of(cause).filter(|fault| *fault != DiskFault::Forbidden)
}

/// Reports the wait to the log, the terminal and the service manager.
pub fn announce(error: &NodeError) {
    tracing::error!(error = error as &dyn Error, "cannot start; waiting until the disk can be written");
    // Standard error may be a file on that disk, where `eprintln!` would panic.
    let _ = writeln!(io::stderr(), "{error}; waiting until the disk can be written");
    // systemd would restart a node that does not become ready, and each start would repeat the message.
    os::notify_service_manager("READY=1\nSTATUS=cannot write to its disk");
}

/// Reports `fault` to the destinations in the stored catalog, and pauses before the next attempt.
pub async fn report_and_pause(fault: DiskFault, notifier: &Notifier, config: &Config, id: &NodeId) {
    if let Some(catalog) = stored_catalog(config, id) {
        notifier.configure(&catalog);
    }
    let problems = Problems::default();
    fault.raise(&problems);
    let now = Instant::now();
    notifier.observe(&problems.current(), now);
    tokio::join!(notifier.send_due(now), tokio::time::sleep(RETRY_PAUSE));
}
