//! Nodes that join a running overlay are given their share and answer for it, may die or leave, and answers are right
//! throughout.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use overlay::config::{Config, HttpPort, Newcomer, ProcessConfig};
use overlay::node::NodeError;
use overlay::node::membership::key_file;
use overlay_core::api::reason::Reason;
use overlay_core::api::status::NodeStatus;
use overlay_core::{NodeId, Role};
use overlay_transport::services::JoinOffer;
use serde_json::json;

use crate::membership::succession::until_led_by;
use crate::support::client::{range, read};
use crate::support::cluster::{Cluster, Graph, Setup, until};
use crate::support::oracle::Question;
use crate::support::rows::assert_same;

/// Joins as a host that has no data, and runs in this process.
async fn join(cluster: &mut Cluster, team: Option<&str>) -> NodeId {
    join_at(cluster, "A", team, None).await.0
}

/// Joins through the given Leader; returns the id and the configuration of the new node.
async fn join_at(cluster: &mut Cluster, leader: &str, team: Option<&str>, name: Option<&str>) -> (NodeId, Arc<Config>) {
    let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a port");
    let offer = JoinOffer {
        id: None,
        admitted_ms: 0,
        name: name.map(Into::into),
        team: team.map(Into::into),
        host: "127.0.0.1".into(),
        port: free.port(),
        token: None,
    };
    let welcome = cluster.client_of(leader).node().members().join(offer).await.expect("it is let in");
    let process = ProcessConfig {
        id: welcome.id.clone(),
        role: Role::Worker,
        team: welcome.team,
        host: "127.0.0.1".into(),
        port: free.port(),
        listens_at: None,
        http_port: HttpPort::Default,
        gossip_port: None,
        neighbors: welcome.neighbors,
        holds_data: true,
    };
    let state_dir: PathBuf = cluster.folder().join(format!("state of {} at {}", welcome.id, free.port()));
    key_file::keep(&state_dir, welcome.key.as_deref().expect("the key")).expect("the key is stored");
    let newcomer = Newcomer { process: &process, state_dir: &state_dir, data: None };
    let mut config = Config::of_newcomer(&welcome.agreed, newcomer).expect("what was agreed");
    config.limits.threads = 1;
    let config = Arc::new(config);
    cluster.start_with(&welcome.id, Arc::clone(&config)).await.expect("it starts");
    (welcome.id, config)
}

async fn check_answers(cluster: &Cluster, what: &str) {
    let answer = read(&cluster.client(), range(&Question::default())).await;
    let answer = answer.unwrap_or_else(|failure| panic!("{what}: {failure:?}"));
    assert_same(&answer.rows, &cluster.oracle.answer(&Question::default()), what);
}

/// Who holds how many partitions, once everybody holds what it should and nothing else.
async fn settled(cluster: &Cluster, members: usize) -> BTreeMap<NodeId, u64> {
    let is_settled = |status: &NodeStatus| {
        let held = status.partitions.iter().all(|partition| {
            let (mut holders, mut placed) = (partition.holders.clone(), partition.placed.clone());
            holders.sort();
            placed.sort();
            !placed.is_empty() && holders == placed
        });
        held && status.members.iter().filter(|member| member.state == "ready").count() == members
    };
    until("all hold what they should", async || {
        let status = cluster.status("A").await;
        if is_settled(&status) { Ok(()) } else { Err(format!("{status:#?}")) }
    })
    .await;
    let members = cluster.status("A").await.members;
    members.into_iter().map(|member| (member.process_id, member.partitions)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_join_hold_their_share_and_leave() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), days: 24, sites: 8, ..Setup::default() }).await;
    let first = join(&mut cluster, Some("green")).await;
    check_answers(&cluster, "one has joined").await;
    let second = join(&mut cluster, None).await;
    assert_eq!((first.as_str(), second.as_str()), ("N1", "N2"));
    let held = settled(&cluster, 8).await;
    assert!(held[&first] > 0 && held[&second] > 0, "{held:?}");
    check_answers(&cluster, "both hold their share").await;
    let hears_all = cluster.status(first.as_str()).await;
    assert_eq!(hears_all.members.len(), 8, "a newcomer knows the others, also who came after it");

    let members = cluster.client().node().members().clone();
    let refused = members.leave(&"B".into()).await.expect_err("it is of the configuration");
    assert!(refused.message.contains("configuration"), "{refused:?}");
    let taken_over = members.leave(&first).await.expect("others take over");
    assert_eq!(u64::from(taken_over), held[&first]);
    check_answers(&cluster, "one has left").await;
    let mut left = cluster.take(first.as_str());
    assert!(left.ended_by_itself().await, "it ends by itself");
    cluster.kill(second.as_str());
    check_answers(&cluster, "the other is gone, and has copies elsewhere").await;
    assert_eq!(cluster.status("A").await.members.len(), 7);
    members.leave(&second).await.expect("who is gone may leave");
    settled(&cluster, 6).await;
    check_answers(&cluster, "the configuration's nodes are left").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_without_a_replicas_setting_keeps_two_once_a_node_joins() {
    let setup = Setup { graph: Graph::Embedded, days: 4, sites: 4, ..Setup::default() };
    let mut cluster =
        Cluster::start_changed(setup, |text| drop(text.as_object_mut().unwrap().remove("replicas"))).await;
    join(&mut cluster, None).await;
    assert_eq!(settled(&cluster, 2).await.into_values().collect::<Vec<_>>(), [4, 4]);
}

/// The kill is not noticed yet when `leave` begins, so the dead member still counts as a holder.
#[tokio::test(flavor = "multi_thread")]
async fn leave_does_not_count_replicas_on_an_unreachable_member() {
    let setup = Setup { graph: Graph::Embedded, replicas: json!("all"), days: 4, sites: 4, ..Setup::default() };
    let mut cluster = Cluster::start_changed(setup, |text| {
        text["membership"] = json!({ "down_after_ms": 2000 });
        text["repair_after_s"] = json!(0);
    })
    .await;
    let (leaving, dead) = (join(&mut cluster, None).await, join(&mut cluster, None).await);
    settled(&cluster, 3).await;
    cluster.kill(dead.as_str());
    let members = cluster.client().node().members().clone();
    let refused = members.leave(&leaving).await.expect_err("too few members are reachable");
    assert_eq!(refused.reason, Some(Reason::NotHeld), "{refused:?}");
    assert_eq!(settled(&cluster, 2).await[&leaving], 4);
    members.leave(&dead).await.expect("a dead member without a last replica is removed");
    members.leave(&leaving).await.expect("the dead member no longer counts");
    assert_eq!(cluster.status("A").await.members.len(), 1);
    check_answers(&cluster, "both have left").await;
}

/// Stopping one side while the other runs stands in for a split.
#[tokio::test(flavor = "multi_thread")]
async fn ids_assigned_on_two_sides_of_a_split_stay_unique() {
    let mut cluster = Cluster::start(Setup { graph: Graph::Pair, days: 2, sites: 4, ..Setup::default() }).await;
    cluster.kill("B");
    let (left, left_config) = join_at(&mut cluster, "A", None, None).await;
    let (twin, earlier_config) = join_at(&mut cluster, "A", None, Some("twin")).await;
    for id in ["A", left.as_str(), twin.as_str()] {
        cluster.kill(id);
    }
    cluster.start_node(&"B".into()).await;
    until_led_by(&cluster, "B", "B").await;
    let (right, _) = join_at(&mut cluster, "B", None, None).await;
    assert_ne!(left, right);
    join_at(&mut cluster, "B", None, Some("twin")).await;
    let _later = cluster.take("twin");

    cluster.start_node(&"A".into()).await;
    cluster.start_with(&left, left_config).await.expect("it starts");
    settled(&cluster, 5).await;
    cluster.start_with(&twin, earlier_config).await.expect("it starts");
    let error = cluster.take("twin").failure().await;
    assert!(matches!(error, NodeError::IdInUse { .. }), "{error}");
    assert_eq!(settled(&cluster, 5).await.len(), 5);
    check_answers(&cluster, "the split has healed").await;
}

/// `OVERLAY_JOINING=20 cargo test --test it many_join -- --ignored --nocapture`
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures, and takes a minute"]
async fn many_join_some_leave_and_some_die() {
    let count = std::env::var("OVERLAY_JOINING").ok().and_then(|count| count.parse().ok()).unwrap_or(20);
    let mut cluster = Cluster::start(Setup { replicas: json!(2), days: 41, sites: 8, ..Setup::default() }).await;
    let begun = Instant::now();
    let mut joined = Vec::new();
    for _ in 0..count {
        joined.push(join(&mut cluster, None).await);
        check_answers(&cluster, "while they join").await;
    }
    let held = settled(&cluster, 6 + count).await;
    println!("{count} joined and hold their share after {:.1?}: {held:?}", begun.elapsed());
    let begun = Instant::now();
    let members = cluster.client().node().members().clone();
    for id in joined.drain(..count / 2) {
        members.leave(&id).await.expect("others take over");
        check_answers(&cluster, "while they leave").await;
    }
    println!("{} have left after {:.1?}", count / 2, begun.elapsed());
    let begun = Instant::now();
    for id in joined.drain(..count / 4) {
        cluster.kill(id.as_str());
        check_answers(&cluster, "while they die").await;
        // Only one copy is lost at a time.
        until("its days have two holders again", async || {
            let status = cluster.status("A").await;
            let alone = status.partitions.iter().filter(|partition| partition.holders.len() < 2).count();
            // For some seconds nobody knows.
            let is_noticed = status.members.iter().any(|member| member.process_id == id && member.state == "dead");
            let is_whole = is_noticed && alone == 0;
            if is_whole { Ok(()) } else { Err(format!("{alone} days are on one node, {id} is gone")) }
        })
        .await;
    }
    println!("{} died, one after the other, and all is held twice after {:.1?}", count / 4, begun.elapsed());
}
