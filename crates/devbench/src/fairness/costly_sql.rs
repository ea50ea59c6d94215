//! The `costly_sql` scenario: one team repeatedly runs SQL that computes until its deadline, while other teams are
//! measured.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::try_join_all;
use overlay::cli::support::request::{SendOptions, send};
use overlay_bench::record::Status;
use overlay_client::Client;
use overlay_core::Team;

use super::data::costly_queries;
use super::measures::GREEDY_TEAM;
use crate::nodes::Nodes;

/// Number of concurrent statements, which exceeds a node's SQL threads.
const CONCURRENCY: usize = 8;
/// The deadline of each statement, short enough that several expire and restart during a measurement.
const STATEMENT_DEADLINE: Duration = Duration::from_secs(1);
/// Pause after a rejection.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Runs costly statements until `workload` completes, and returns the workload's output.
///
/// # Errors
/// Fails if a statement ends other than by timeout or rejection, which invalidates the measurement.
pub async fn run_during<T>(nodes: &Nodes, workload: impl Future<Output = T>) -> Result<T, String> {
    let client = Client::new(&nodes.leader);
    let options = SendOptions {
        deadline: STATEMENT_DEADLINE,
        retry: false,
        encoding: overlay_core::api::request::DEFAULT_ENCODING,
    };
    let sending = async |offset: usize| -> Result<Infallible, String> {
        for query in costly_queries().iter().cycle().skip(offset) {
            let outcome = send(&client, query, Some(Team::from(GREEDY_TEAM)), options).await;
            match outcome.status {
                Status::Expired => {}
                Status::Rejected => tokio::time::sleep(RETRY_PAUSE).await,
                status => {
                    let reason = outcome.error.unwrap_or_default();
                    return Err(format!("{} ended with status {}: {reason}", query.name, status.name()));
                }
            }
        }
        Err("no costly statements are defined".to_owned())
    };
    tokio::select! {
        output = workload => Ok(output),
        result = try_join_all((0..CONCURRENCY).map(sending)) => Err(result.err().unwrap_or_default()),
    }
}
