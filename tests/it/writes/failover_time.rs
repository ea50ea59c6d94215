//! Tests how soon writes resume after the Leader has fallen silent, or has returned.

use std::time::Duration;

use overlay_core::api::reason::Reason;
use tokio::time::{sleep, timeout};

use super::live_cluster::{LiveCluster, START_S, post};
use super::simulation::run_for;
use crate::support::client::{collect_result, sql};

const FAILOVER_TIME_MAX: Duration = Duration::from_secs(6);

#[test]
#[ignore = "long"]
fn writes_resume_within_six_seconds() {
    const HOSTS: [&str; 5] = ["a", "b", "c", "d", "e"];
    // The seed, the number of members, and whether the Leader's messages are held as in a pause, instead of lost.
    for (seed, members, is_held) in [(0, 3, true), (1, 3, false), (2, 2, true), (3, 5, true)] {
        println!("seed {seed}");
        let hosts = &HOSTS[..members];
        let follower = hosts[members - 1];
        let mut cluster = LiveCluster::start(hosts, seed);
        // Leave the startup, and vary the time since the last heartbeat.
        run_for(&mut cluster.sim, 3_000);
        cluster.write(follower, &[("t,s=x v=1i", 0)]);
        run_for(&mut cluster.sim, 300 * seed);
        if is_held {
            hosts[1..].iter().for_each(|other| cluster.sim.hold("a", *other));
        } else {
            cluster.set_isolated("a", true);
        }
        let failed_at = cluster.sim.elapsed();
        cluster.write(follower, &[("t,s=y v=2i", 0)]);
        let elapsed = cluster.sim.elapsed() - failed_at;
        assert!(elapsed <= FAILOVER_TIME_MAX, "the write took {elapsed:?}");
        assert_eq!(cluster.query("b", "SELECT s, v FROM t").unwrap(), "x|1 y|2");
    }
}

#[test]
fn transfer_from_a_paused_leader_does_not_delay_writes() {
    // One of these pauses begins while a follower fetches the partition of the flush.
    for delay_ms in [25, 50, 75, 100] {
        let mut cluster = LiveCluster::start_with(&["a", "b", "c"], 0, |config| config["replicas"] = "all".into());
        cluster.write("c", &[("t,s=x v=1i", 0)]);
        cluster.call("a", async move |client| {
            let _interrupted = timeout(Duration::from_millis(delay_ms), client.list_tables()).await;
            turmoil::hold("a", "b");
            turmoil::hold("a", "c");
        });
        let failed_at = cluster.sim.elapsed();
        cluster.write("c", &[("t,s=y v=2i", 0)]);
        let elapsed = cluster.sim.elapsed() - failed_at;
        assert!(elapsed <= FAILOVER_TIME_MAX, "the write took {elapsed:?} with a delay of {delay_ms} ms");
    }
}

#[test]
fn write_does_not_wait_for_a_copy_behind_a_broken_link() {
    let mut cluster = LiveCluster::start(&["a", "b", "c"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    cluster.sim.hold("a", "b");
    let failed_at = cluster.sim.elapsed();
    cluster.write("a", &[("t,s=y v=2i", 0)]);
    let elapsed = cluster.sim.elapsed() - failed_at;
    assert!(elapsed <= FAILOVER_TIME_MAX, "the write took {elapsed:?}");
}

#[test]
fn statement_does_not_hold_up_the_recovery_of_a_log_that_it_needs() {
    let mut cluster = LiveCluster::start(&["a", "b", "c"], 0);
    cluster.write("a", &[("t,s=x v=1i", 0)]);
    cluster.call("a", async |client| client.list_tables().await.unwrap());
    cluster.sim.hold("a", "b");
    cluster.sim.hold("a", "c");
    cluster.write("b", &[("t,s=y v=2i", 0)]);
    let sent_at = cluster.sim.elapsed();
    cluster.call("a", async |client| {
        // The statement pauses the table on A, which then learns of the log that B has opened.
        let heal_and_write = async {
            sleep(Duration::from_millis(400)).await;
            turmoil::release("a", "b");
            turmoil::release("a", "c");
            post("a", &format!("t,s=z v=3i {START_S}")).await
        };
        // Unlike `execute`, this neither asks for a majority first nor repeats the statement.
        let mut update = sql("UPDATE t SET v = 9");
        update.write.get_or_insert_default().change = 1;
        let (updated, response) = tokio::join!(collect_result(&client, update), heal_and_write);
        assert_eq!(response, Some((204, String::new())));
        assert_eq!(updated.err().and_then(|failure| failure.reason), Some(Reason::NotSynchronized));
    });
    let elapsed = cluster.sim.elapsed() - sent_at;
    assert!(elapsed <= FAILOVER_TIME_MAX, "the writes took {elapsed:?}");
    assert_eq!(cluster.query("a", "SELECT s, v FROM t").unwrap(), "x|1 y|2 z|3");
}
