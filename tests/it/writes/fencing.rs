//! Tests that a write which its sender has abandoned does not take effect after later ones.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use overlay_client::Client;
use overlay_cluster::tables::ChangeId;
use overlay_core::api::reason::Reason;
use overlay_transport::services::TableEdit;
use tokio::time::{sleep, timeout};

use super::live_cluster::{LiveCluster, START_S, post};
use crate::support::client::sql;

const HOSTS: [&str; 3] = ["a", "b", "c"];
/// The simulated time within which a request reaches a queue.
const DELIVERY_TIME: Duration = Duration::from_millis(400);
const COUNT: &str = "SELECT count(*) FROM t WHERE v = 999";

/// Makes the next requests wait in A's queue for at least 18 s, provided that A also loses its link to C.
async fn stall_queue(client: &Client) {
    // The append waits for the copy on B, and each flush behind it then waits 3 s for a majority.
    turmoil::partition("a", "b");
    assert!(timeout(DELIVERY_TIME, post("a", &format!("t,s=b v=1i {START_S}"))).await.is_err());
    assert!(timeout(DELIVERY_TIME, join_all((0..6).map(|_| client.list_tables()))).await.is_err());
}

async fn cut_last_link() {
    sleep(DELIVERY_TIME).await;
    turmoil::partition("a", "c");
}

fn execute(cluster: &mut LiveCluster, host: &str, statement: &str) -> i64 {
    let spec = sql(statement);
    cluster.call(host, async move |client| client.execute(spec).await.unwrap().0.rows)
}

#[test]
fn deleted_row_does_not_return_with_the_old_leader() {
    let mut cluster = LiveCluster::start(&HOSTS, 0);
    cluster.write("a", &[("t,s=a v=1i", 0)]);
    cluster.call("a", async |client| {
        stall_queue(&client).await;
        let line = format!("t,s=c v=999i {START_S}");
        let (response, ()) = tokio::join!(post("c", &line), cut_last_link());
        assert_eq!(response, Some((204, String::new())));
    });
    assert_eq!(execute(&mut cluster, "b", "DELETE FROM t WHERE v = 999"), 1);
    cluster.set_isolated("a", false);
    cluster.advance(15);
    // This row follows the abandoned one in the queue.
    cluster.write("a", &[("t,s=a v=1i", 1)]);
    assert_eq!(cluster.query("a", COUNT).unwrap(), "0");
}

#[test]
fn edit_is_rejected_if_another_leader_has_committed_since_it_arrived() {
    let mut cluster = LiveCluster::start(&HOSTS, 0);
    cluster.write("a", &[("t,s=a v=999i", 0)]);
    let outcome = cluster.call("a", async |client| {
        stall_queue(&client).await;
        // Unlike `edit_table`, this does not repeat the request.
        let remove = client.node().tables().edit("t", TableEdit::Remove, ChangeId(1));
        let replace_leader = async {
            cut_last_link().await;
            assert_eq!(post("c", &format!("t,s=c v=999i {START_S}")).await, Some((204, String::new())));
            turmoil::repair("a", "b");
            turmoil::repair("a", "c");
        };
        tokio::join!(remove, replace_leader).0
    });
    let failure = outcome.unwrap_err();
    assert_eq!(failure.reason, Some(Reason::NotSynchronized), "{failure}");
    cluster.advance(15);
    assert_eq!(cluster.query("a", COUNT).unwrap(), "2");
}

#[test]
fn write_on_a_broken_link_is_repeated_over_another_path() {
    let mut cluster = LiveCluster::start(&HOSTS, 0);
    cluster.write("c", &[("t,s=a v=1i", 0)]);
    cluster.sim.hold("a", "c");
    cluster.write("c", &[("t,s=c v=999i", 0)]);
    assert_eq!(execute(&mut cluster, "a", "UPDATE t SET v = 2 WHERE v = 999"), 1);
    cluster.sim.release("a", "c");
    cluster.advance(5);
    assert_eq!(cluster.query("a", "SELECT s, v FROM t").unwrap(), "a|1 c|2");
}

#[test]
fn write_outlasts_a_pause_of_its_node_unless_the_table_has_changed() {
    let mut cluster = LiveCluster::start(&HOSTS, 0);
    cluster.write("c", &[("t,s=a v=1i", 0)]);
    cluster.sim.hold("a", "c");
    let clock_offset = Arc::clone(&cluster.clock_offsets["c"]);
    let statuses = cluster.call("a", async move |_| {
        let lines = ["t,s=c", "u,s=c", "u,s=a"].map(|series| format!("{series} v=999i {START_S}"));
        let pause_and_create = async {
            sleep(DELIVERY_TIME).await;
            // A node cannot tell a step of its clock from a pause.
            clock_offset.store(5, Ordering::Relaxed);
            post("a", &lines[2]).await
        };
        let responses = tokio::join!(post("c", &lines[0]), post("c", &lines[1]), pause_and_create);
        [responses.0, responses.1, responses.2].map(|response| response.unwrap().0)
    });
    assert_eq!(statuses, [204, 503, 204]);
    assert_eq!(cluster.query("a", COUNT).unwrap(), "1");
    assert_eq!(cluster.query("a", "SELECT s FROM u").unwrap(), "a");
}
