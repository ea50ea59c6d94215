//! A statement that has lost two Leaders is not sent to a third.

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;

use crate::membership::succession::client;
use crate::support::client::{collect_result, sql};
use crate::support::cluster::{Cluster, Setup, WAIT_TIMEOUT, wait_until};

const NODES: [&str; 6] = ["A", "B", "E", "C", "D", "F"];
/// Takes many minutes, and needs no replica.
const ENDLESS: &str = "SELECT now() AS time, count(*) AS n FROM generate_series(1, 100000) a(x), \
                       generate_series(1, 100000) b(y) WHERE levenshtein(x::text, y::text) > 99";

/// Kills the node that runs a statement, as soon as there is one.
async fn kill_busy_leader(cluster: &mut Cluster, alive: &mut Vec<&'static str>) {
    let mut busy = None;
    wait_until("a Leader runs the statement", async || {
        for (index, id) in alive.iter().enumerate() {
            if cluster.client_of(id).metrics(WAIT_TIMEOUT).await.is_ok_and(|metrics| metrics.active_requests > 0) {
                busy = Some(index);
                return Ok(());
            }
        }
        Err("all nodes are idle".to_owned())
    })
    .await;
    cluster.kill(alive.remove(busy.expect("the wait has found a node")));
}

/// Returns the failure of `statement` after two of its Leaders were killed.
async fn after_two_kills(statement: &str) -> Failure {
    let mut cluster = Cluster::start(Setup { days: 2, ..Setup::default() }).await;
    let client = client(&cluster, &NODES.concat());
    let spec = QuerySpec { time_left: Some(2 * WAIT_TIMEOUT), ..sql(statement) };
    let run = async {
        match spec.kind.as_write() {
            Some(_) => client.execute(spec.clone()).await.map(drop),
            None => collect_result(&client, spec.clone()).await.map(drop),
        }
    };
    let kill = async {
        let mut alive = NODES.to_vec();
        kill_busy_leader(&mut cluster, &mut alive).await;
        kill_busy_leader(&mut cluster, &mut alive).await;
    };
    let (outcome, ()) = tokio::join!(run, kill);
    // The two refuse the connections of the next statement, which does not count as losing them.
    let next = collect_result(&client.with_new_connection(), sql("SELECT 1")).await;
    assert_eq!(next.expect("a third node leads").rows, ["1"]);
    outcome.expect_err("the statement cannot finish")
}

#[tokio::test]
#[ignore = "long"]
async fn query_is_not_sent_to_a_third_leader() {
    let failure = after_two_kills(ENDLESS).await;
    assert_eq!(failure.reason, Some(Reason::LeadersLost), "{failure}");
}

#[tokio::test]
#[ignore = "long"]
async fn write_is_not_sent_to_a_third_leader() {
    let failure = after_two_kills(&format!("CREATE TABLE endless AS {ENDLESS}")).await;
    assert_eq!(failure.reason, Some(Reason::OutcomeUnknown), "{failure}");
    assert!(failure.message.ends_with("so it was not sent again"), "{failure}");
}
