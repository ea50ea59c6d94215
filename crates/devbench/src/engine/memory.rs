//! Resident bytes per row: what the operating system counts for a node that holds the data set, less what it counts
//! for the same node without data, by the rows held. `None` where the system does not tell.

use std::time::Duration;

use overlay::cli::{CliError, support};
use overlay::node::runtime::os;
use overlay_client::Client;
use overlay_core::api::status::NodeStatus;

use super::configuration::{EngineNodes, configuration};
use super::ingest::Days;
use crate::nodes::Nodes;
use crate::run_directory::Folder;

/// Starts both nodes, one after the other, and compares.
pub fn bytes_per_row(days: &Days, folder: &Folder) -> Result<Option<f64>, CliError> {
    let Some((empty, _)) = look(days, folder, false)? else { return Ok(None) };
    let Some((loaded, rows)) = look(days, folder, true)? else { return Ok(None) };
    Ok((rows > 0).then(|| loaded.saturating_sub(empty) as f64 / rows as f64))
}

/// Resident bytes and rows of a node that is ready.
fn look(days: &Days, folder: &Folder, holds_data: bool) -> Result<Option<(u64, u64)>, CliError> {
    let runtime = support::runtime()?;
    runtime.block_on(async {
        let nodes =
            Nodes::start(&configuration(days, folder, EngineNodes::Alone { holds_data }), folder.path()).await?;
        let status: NodeStatus = Client::new(&nodes.leader)
            .status(Duration::from_secs(5))
            .await
            .map_err(|failure| CliError::from_failure(&failure, &nodes.leader))?;
        Ok(os::resident_bytes(status.pid).map(|bytes| (bytes, status.rows)))
    })
}
