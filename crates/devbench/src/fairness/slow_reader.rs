//! The `slow_reader` scenario: one client requests all rows and reads them very slowly, while other clients and the
//! nodes' memory are measured.

use std::time::Duration;

use overlay::cli::support::request::SendOptions;
use overlay_client::Client;
use overlay_core::Team;

use super::data::full_scan;
use super::goals::MemoryUsage;
use super::measures::GREEDY;
use crate::nodes::Nodes;

/// Pause after each message of the result.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between memory samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// Runs a slow reader until `measured` completes. Returns its output, and the memory usage if the platform reports it.
///
/// # Errors
/// Fails if the reader is rejected or its result fails, which invalidates the measurement.
pub async fn run_during<T>(
    nodes: &Nodes,
    measured: impl Future<Output = T>,
) -> Result<(T, Option<MemoryUsage>), String> {
    let before = nodes.resident_bytes();
    let mut peak = before;
    let options = SendOptions {
        deadline: Duration::from_secs(60),
        retry: false,
        encoding: overlay_core::api::request::DEFAULT_ENCODING,
    };
    let reading = async {
        let client = Client::new(&nodes.leader);
        // Repeat the query if the result is ever read completely.
        loop {
            let mut reader = match client.open(full_scan().spec(Some(Team::from(GREEDY)), options)).await {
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
            peak = peak.max(nodes.resident_bytes());
        }
    };
    let output = tokio::select! {
        output = measured => output,
        reason = reading => return Err(reason),
        () = sampling => unreachable!("the sampling loop never returns"),
    };
    let memory = before.zip(peak).map(|(before, rss_bytes_max)| MemoryUsage {
        rss_bytes_max,
        budget_bytes: before + nodes.config.limits.result_bytes_max,
    });
    Ok((output, memory))
}
