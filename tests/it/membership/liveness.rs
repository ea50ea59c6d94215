//! Tests the liveness that the Leader reports for members that die, leave, restart or are merely busy.

use serde_json::json;

use crate::support::cluster::{Cluster, Setup, wait_until};

/// Waits until a member has been in a state for `for_ms` milliseconds. Returns the states observed meanwhile.
async fn wait_for_liveness(cluster: &Cluster, id: &str, expected: &str, for_ms: u64) -> Vec<String> {
    let mut observed_states = Vec::new();
    wait_until(&format!("{id} is {expected}"), async || {
        let member = cluster.member(id).await;
        observed_states.push(member.liveness.clone());
        if member.liveness == expected && member.liveness_ms >= for_ms { Ok(()) } else { Err(format!("{member:?}")) }
    })
    .await;
    observed_states.dedup();
    observed_states
}

#[tokio::test]
async fn killed_node_is_suspected_and_drained_node_has_left() {
    let mut cluster = Cluster::start(Setup::default()).await;
    wait_for_liveness(&cluster, "F", "alive", 0).await;
    cluster.kill("F");
    let observed_states = wait_for_liveness(&cluster, "F", "down", 0).await;
    assert!(observed_states.ends_with(&["suspect".to_owned(), "down".to_owned()]), "{observed_states:?}");
    cluster.start_node(&"F".into()).await;
    wait_for_liveness(&cluster, "F", "alive", 0).await;
    cluster.drain("C").await;
    wait_for_liveness(&cluster, "C", "left", 0).await;
}

/// F's gossip port is chosen by the operating system, so the other nodes must learn it from F's announcement to probe
/// it.
#[tokio::test]
#[ignore = "long"]
async fn busy_node_stays_alive_and_keeps_its_partitions() {
    let cluster = Cluster::start_with_overrides(Setup::default(), |config| {
        config["repair_after_s"] = json!(0);
        config["processes"]["F"]["gossip_port"] = json!(0);
    })
    .await;
    let current_placement = async || {
        cluster.status("A").await.partitions.into_iter().map(|partition| partition.target_nodes).collect::<Vec<_>>()
    };
    let before = current_placement().await;
    let frozen = cluster.freeze("F");
    wait_until("F's announcement expires", async || {
        let member = cluster.member("F").await;
        assert_ne!(member.liveness, "down");
        if member.partitions == 0 { Ok(()) } else { Err(format!("{member:?}")) }
    })
    .await;
    assert_eq!(current_placement().await, before);
    drop(frozen);
    cluster.wait_until_complete().await;
}

#[tokio::test]
#[ignore = "long"]
async fn idle_cluster_sends_no_announcements() {
    let cluster = Cluster::start(Setup::default()).await;
    let announcement_count =
        async || cluster.status("A").await.members.iter().map(|member| member.announcements).sum::<u64>();
    wait_until("three seconds pass without an announcement", async || {
        let before = announcement_count().await;
        let age = cluster.member("A").await.liveness_ms;
        wait_for_liveness(&cluster, "A", "alive", age + 3_000).await;
        let new_announcements = announcement_count().await - before;
        if new_announcements == 0 { Ok(()) } else { Err(format!("{new_announcements} more")) }
    })
    .await;
}
