//! Counts the round trips of a write whose Leader is far from the other nodes.

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use crate::writes::live_cluster::{LiveCluster, request};

const ROUND_TRIP: Duration = Duration::from_millis(400);

/// Replication takes two, the proposal one, and the commit one. C is behind B, so its announcements follow those of B.
#[test]
fn insert_takes_four_round_trips() {
    let mut cluster = LiveCluster::start_with(&["a", "b", "c"], 0, |config| {
        config["replicas"] = json!(3);
        config["processes"]["A"]["neighbors"] = json!(["B"]);
        config["processes"]["C"]["neighbors"] = json!(["B"]);
    });
    cluster.write("a", &[("air,sensor=a v=1i", 0)]);
    cluster.flush();
    cluster.sim.set_link_latency("a", "b", ROUND_TRIP / 2);
    cluster.sim.set_link_latency("b", "c", Duration::ZERO);
    let times = cluster.call("a", async |_| {
        let mut times = Vec::new();
        for day in 1..5 {
            let insert = format!("INSERT INTO air (time, sensor, v) VALUES ('2020-08-0{day}', 'b', 1)");
            let started = Instant::now();
            assert_eq!(request("a", "/api/v1/query", &insert).await.unwrap().0, 200);
            times.push(started.elapsed());
        }
        times
    });
    // The first also renews the lease. The rest of a fifth round trip covers the ticks of the simulation and the client.
    assert!(times[1..].iter().all(|time| *time < 5 * ROUND_TRIP), "{times:?}");
    assert_eq!(cluster.query("a", "SELECT sum(v) FROM air").unwrap(), "5");
}
