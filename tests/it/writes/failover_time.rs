//! Tests how soon writes resume after the Leader has fallen silent.

use std::time::Duration;

use super::live_cluster::LiveCluster;
use super::simulation::run_for;

const FAILOVER_TIME_MAX: Duration = Duration::from_secs(6);

#[test]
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
