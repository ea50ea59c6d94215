//! Applies the retention periods of datasets on the Leader.
//!
//! Expiry is an ordinary write, and replica maintenance later deletes the files. It needs a majority of the members. An
//! isolated node also leads, and would otherwise apply an outdated period or cause a conflict that no user asked for.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::datasets::{ChangeId, DatasetCatalog, Retention};
use overlay_core::api::failure::Failure;

use super::writes::DatasetWriter;
use crate::node::runtime::periodic;

/// The interval between checks. A check reads only the catalog in memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Drops expired partitions whenever this node leads, until it stops.
pub async fn apply_retention(writer: Arc<DatasetWriter>) -> Infallible {
    let mut checks = periodic(CHECK_INTERVAL);
    loop {
        checks.tick().await;
        let catalog = writer.node.membership.datasets();
        for (name, _) in catalog.existing_datasets() {
            if writer.due_retention(&catalog, name, writer.node.membership.unix_ms()).is_some()
                && let Err(error) = writer.expire(name).await
            {
                tracing::warn!(dataset = name, %error, "cannot drop expired partitions; the Leader will try again");
            }
        }
    }
}

impl DatasetWriter {
    /// Returns the dataset's retention period if it has expired partitions and this node may drop them.
    fn due_retention(&self, catalog: &DatasetCatalog, name: &str, unix_ms: u64) -> Option<Retention> {
        let membership = &self.node.membership;
        let entry = catalog.get(name).ok().flatten()?;
        let has_majority = || membership.check_majority().is_ok();
        entry.retention.filter(|_| membership.is_leader() && entry.has_expired_partitions(unix_ms) && has_majority())
    }

    async fn expire(&self, name: &str) -> Result<(), Failure> {
        let change = ChangeId(self.node.new_query_id()?.0 as u64);
        let _guard = self.write_lock.lock().await;
        let Some((catalog, author)) = self.begin_write(change).await? else { return Ok(()) };
        // Another write may have changed the period in the meantime.
        let Some(retention) = self.due_retention(&catalog, name, author.unix_ms) else { return Ok(()) };
        let proposal =
            catalog.retain(name, Some(retention), &author).map_err(|error| self.rejection_failure(&error))?;
        self.commit(&catalog, (proposal, BTreeSet::new())).await?;
        self.acknowledge(change).await?;
        self.discard_uploads(&catalog, &[]);
        tracing::info!(dataset = name, %retention, "dropped expired partitions");
        Ok(())
    }
}
