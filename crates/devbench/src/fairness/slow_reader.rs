//! The `slow_reader` scenario: one client requests all rows and reads them very slowly, while other clients and the
//! nodes' memory are measured.

use std::time::Duration;

use overlay::cli::support::request::SendOptions;
use overlay_client::Client;
use overlay_core::Team;

use super::data::full_scan;
use super::goals::MemoryUsage;
use super::measures::GREEDY_TEAM;
use crate::nodes::Nodes;

/// Pause after each message of the result.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between memory samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// Runs a slow reader until `workload` completes. Returns the workload's output, and the memory usage if the platform
/// reports it.
///
/// # Errors
/// Fails if the reader is rejected or its result fails, which invalidates the measurement.
pub async fn run_during<T>(
    nodes: &Nodes,
    workload: impl Future<Output = T>,
) -> Result<(T, Option<MemoryUsage>), String> {
    let initial_bytes = nodes.resident_bytes();
    let mut peak_bytes = initial_bytes;
    let options = SendOptions {
        deadline: Duration::from_secs(60),
        retry: false,
        encoding: overlay_core::api::request::DEFAULT_ENCODING,
    };
    let reading = async {
        let client = Client::new(&nodes.leader);
        // Repeat the query if the result is ever read completely.
        loop {
            let mut reader = match client.open(full_scan().spec(Some(Team::from(GREEDY_TEAM)), options)).await {
                Ok(reader) => reader,
                Err(failure) => return failure.to_string(),
            };
            while let Some(read) = reader.count_next().await {
                match read {
                    Ok(_) => tokio::time::sleep(READ_INTERVAL).await,
                    Err(failure) => return failure.to_string(),
                }
            }
        }
    };
    let sampling = async {
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            peak_bytes = peak_bytes.max(nodes.resident_bytes());
        }
    };
    let output = tokio::select! {
        output = workload => output,
        reason = reading => return Err(reason),
        () = sampling => unreachable!("the sampling loop never returns"),
    };
    let memory = initial_bytes.zip(peak_bytes).map(|(before, rss_bytes_max)| MemoryUsage {
        rss_bytes_max,
        budget_bytes: before + nodes.config.limits.result_bytes_max,
    });
    Ok((output, memory))
}
