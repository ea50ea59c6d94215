//! How members stand, as the Leader tells it: of those that die, leave, come back, or are only busy.

use serde_json::json;

use crate::support::cluster::{Cluster, Setup, until};

/// Waits until a member has had this state for so long; gives the states that it was seen in.
async fn until_it_is(cluster: &Cluster, id: &str, wanted: &str, for_ms: u64) -> Vec<String> {
    let mut seen = Vec::new();
    until(&format!("{id} is {wanted}"), async || {
        let member = cluster.member(id).await;
        seen.push(member.liveness.clone());
        if member.liveness == wanted && member.liveness_ms >= for_ms { Ok(()) } else { Err(format!("{member:?}")) }
    })
    .await;
    seen.dedup();
    seen
}

#[tokio::test]
async fn who_dies_is_suspected_first_and_who_ends_has_left() {
    let mut cluster = Cluster::start(Setup::default()).await;
    until_it_is(&cluster, "F", "alive", 0).await;
    cluster.kill("F");
    let seen = until_it_is(&cluster, "F", "down", 0).await;
    assert!(seen.ends_with(&["suspect".to_owned(), "down".to_owned()]), "{seen:?}");
    cluster.start_node(&"F".into()).await;
    until_it_is(&cluster, "F", "alive", 0).await;
    cluster.drain("C").await;
    until_it_is(&cluster, "C", "left", 0).await;
}

/// It is probed at a port that only its announcement names.
#[tokio::test]
async fn who_is_too_busy_to_serve_is_not_dead_and_keeps_its_partitions() {
    let cluster = Cluster::start_changed(Setup::default(), |text| {
        text["repair_after_s"] = json!(0);
        text["processes"]["F"]["gossip_port"] = json!(0);
    })
    .await;
    let placed = async || cluster.status("A").await.partitions.into_iter().map(|of| of.placed).collect::<Vec<_>>();
    let before = placed().await;
    let frozen = cluster.freeze("F");
    until("what F said counts no more", async || {
        let member = cluster.member("F").await;
        assert_ne!(member.liveness, "down");
        if member.partitions == 0 { Ok(()) } else { Err(format!("{member:?}")) }
    })
    .await;
    assert_eq!(placed().await, before);
    drop(frozen);
    cluster.until_complete().await;
}

#[tokio::test]
async fn while_nothing_changes_nothing_is_announced() {
    let cluster = Cluster::start(Setup::default()).await;
    let announced = async || cluster.status("A").await.members.iter().map(|member| member.announcements).sum::<u64>();
    until("three seconds pass without an announcement", async || {
        let (before, age) = (announced().await, cluster.member("A").await.liveness_ms);
        until_it_is(&cluster, "A", "alive", age + 3_000).await;
        let more = announced().await - before;
        if more == 0 { Ok(()) } else { Err(format!("{more} more")) }
    })
    .await;
}
