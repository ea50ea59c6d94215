//! The `resident_bytes_per_row` workload: the resident memory of a node with the dataset, minus that of an empty node,
//! divided by the number of rows.

use std::time::Duration;

use overlay::cli::{CliError, support};
use overlay_client::Client;
use overlay_core::api::status::NodeStatus;
use overlay_node::runtime::os;

use super::configuration::{EngineTopology, configuration};
use super::ingest::BenchDataset;
use crate::nodes::Nodes;
use crate::run_directory::RunDirectory;

/// Starts an empty and a loaded node in turn and compares them. Returns `None` if the platform does not report resident
/// memory.
pub fn bytes_per_row(dataset: &BenchDataset, run_dir: &RunDirectory) -> Result<Option<f64>, CliError> {
    let Some((empty_bytes, _)) = measure_node(dataset, run_dir, false)? else { return Ok(None) };
    let Some((loaded_bytes, rows)) = measure_node(dataset, run_dir, true)? else { return Ok(None) };
    Ok((rows > 0).then(|| loaded_bytes.saturating_sub(empty_bytes) as f64 / rows as f64))
}

/// Starts a node and returns its resident bytes and row count once it is ready.
fn measure_node(
    dataset: &BenchDataset,
    run_dir: &RunDirectory,
    holds_data: bool,
) -> Result<Option<(u64, u64)>, CliError> {
    let runtime = support::io_runtime()?;
    runtime.block_on(async {
        let nodes =
            Nodes::start(&configuration(dataset, run_dir, EngineTopology::Single { holds_data }), run_dir.path())
                .await?;
        let status: NodeStatus = Client::new(&nodes.leader)
            .status(Duration::from_secs(5))
            .await
            .map_err(|failure| CliError::from_failure(&failure, &nodes.leader))?;
        Ok(os::resident_bytes(status.pid).map(|bytes| (bytes, status.rows)))
    })
}
