//! A team whose SQL computes until its time is over, again and again, and what that costs the others.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::try_join_all;
use overlay::cli::support::request::{Manner, send};
use overlay_bench::record::Status;
use overlay_client::Client;
use overlay_core::Team;

use super::data::costly;
use super::measures::GREEDY;
use crate::nodes::Nodes;

/// Statements under way at any time: more than a node has threads for SQL.
const AT_ONCE: usize = 8;
/// The time of each. Several end, and begin anew, while others are measured.
const TIME: Duration = Duration::from_secs(1);
/// After a refusal.
const PAUSE: Duration = Duration::from_millis(50);

/// Such a team beside whatever is done until it has ended. Gives what that gives.
///
/// # Errors
/// Nothing was measured, because a statement ended otherwise than by its time or a refusal.
pub async fn beside<T>(nodes: &Nodes, measured: impl Future<Output = T>) -> Result<T, String> {
    let client = Client::new(&nodes.leader);
    let manner = Manner { deadline: TIME, retry: false, encoding: overlay_core::api::request::DEFAULT_ENCODING };
    let sending = async |first: usize| -> Result<Infallible, String> {
        for question in costly().iter().cycle().skip(first) {
            let sent = send(&client, question, Some(Team::from(GREEDY)), manner).await;
            match sent.status {
                Status::Expired => {}
                Status::Refused => tokio::time::sleep(PAUSE).await,
                status => {
                    let why = sent.why.unwrap_or_default();
                    return Err(format!("{} ended as {}: {why}", question.name, status.name()));
                }
            }
        }
        Err("there is no costly statement".to_owned())
    };
    tokio::select! {
        found = measured => Ok(found),
        ended = try_join_all((0..AT_ONCE).map(sending)) => Err(ended.err().unwrap_or_default()),
    }
}
