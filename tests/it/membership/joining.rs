//! Nodes that join a running cluster receive and serve their share of the partitions, and may later die or leave.
//! Results stay correct throughout.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use overlay_cluster::routing::member_table::MEMBERS_MAX;
use overlay_cluster::routing::{JoinState, JoinedNode};
use overlay_config::{Config, HttpPort, JoiningProcess, ProcessConfig};
use overlay_core::api::reason::Reason;
use overlay_core::api::status::NodeStatus;
use overlay_core::{NodeId, Role};
use overlay_node::NodeError;
use overlay_rpc::peer_link::PeerLink;
use overlay_runtime::key_file;
use overlay_transport::connector::Tcp;
use overlay_transport::services::{JoinApplication, SharedStateUpdate};
use serde_json::json;

use crate::membership::succession::wait_until_led_by;
use crate::support::client::{collect_result, range};
use crate::support::cluster::{Cluster, Setup, TestTopology, wait_until};
use crate::support::oracle::OracleQuery;
use crate::support::rows::assert_same;

/// Joins a new in-process node that has no data files.
async fn join(cluster: &mut Cluster, team: Option<&str>) -> NodeId {
    join_at(cluster, "A", team, None).await.0
}

/// Returns the application of a new node on a free port.
fn application(team: Option<&str>, name: Option<&str>) -> JoinApplication {
    let free_address =
        TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a free port is available");
    JoinApplication {
        id: None,
        admitted_ms: 0,
        name: name.map(Into::into),
        team: team.map(Into::into),
        host: "127.0.0.1".into(),
        port: free_address.port(),
        token: None,
        contact: None,
        cluster: None,
    }
}

/// Joins through the given Leader; returns the id and the configuration of the new node.
async fn join_at(cluster: &mut Cluster, leader: &str, team: Option<&str>, name: Option<&str>) -> (NodeId, Arc<Config>) {
    let offer = application(team, name);
    let port = offer.port;
    let welcome = cluster.client_of(leader).node().members().join(offer).await.expect("the join is accepted");
    let process = ProcessConfig {
        id: welcome.id.clone(),
        role: Role::Worker,
        team: welcome.team,
        host: "127.0.0.1".into(),
        port,
        listen_address: None,
        http_port: HttpPort::Default,
        postgres_port: None,
        device_address: None,
        acme: None,
        gossip_port: None,
        neighbors: welcome.neighbors,
        holds_data: true,
    };
    let state_dir: PathBuf = cluster.dir().join(format!("state of {} at {port}", welcome.id));
    key_file::store_if_absent(&state_dir, welcome.key.as_deref().expect("the response contains the cluster key"))
        .expect("the key is stored");
    let joining_process = JoiningProcess { process: &process, state_dir: &state_dir, dataset_root: None };
    let mut config =
        Config::from_shared_json(&welcome.shared_config, joining_process).expect("the shared configuration is valid");
    config.limits.threads = 1;
    let config = Arc::new(config);
    cluster.start_node_with_config(&welcome.id, Arc::clone(&config)).await.expect("the node starts");
    (welcome.id, config)
}

async fn check_results(cluster: &Cluster, label: &str) {
    let result = collect_result(&cluster.client(), range(&OracleQuery::default())).await;
    let result = result.unwrap_or_else(|failure| panic!("{label}: {failure:?}"));
    assert_same(&result.rows, &cluster.oracle.expected_rows(&OracleQuery::default()), label);
}

/// Waits until the stored replicas match the placement. Returns the partition count of each node.
async fn wait_until_settled(cluster: &Cluster, members: usize) -> BTreeMap<NodeId, u64> {
    let is_settled = |status: &NodeStatus| {
        let all_placed = status.partitions.iter().all(|partition| {
            let mut replica_nodes = partition.replica_nodes.clone();
            let mut assigned_nodes = partition.target_nodes.clone();
            replica_nodes.sort();
            assigned_nodes.sort();
            !assigned_nodes.is_empty() && replica_nodes == assigned_nodes
        });
        all_placed && status.members.iter().filter(|member| member.state == "ready").count() == members
    };
    wait_until("the replicas match the placement", async || {
        let status = cluster.status("A").await;
        if is_settled(&status) { Ok(()) } else { Err(format!("{status:#?}")) }
    })
    .await;
    let members = cluster.status("A").await.members;
    members.into_iter().map(|member| (member.process_id, member.partitions)).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn nodes_join_store_their_share_and_leave() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), days: 24, sites: 8, ..Setup::default() }).await;
    let first = join(&mut cluster, Some("green")).await;
    check_results(&cluster, "one node has joined").await;
    let second = join(&mut cluster, None).await;
    assert_eq!((first.as_str(), second.as_str()), ("N1", "N2"));
    let counts = wait_until_settled(&cluster, 8).await;
    assert!(counts[&first] > 0 && counts[&second] > 0, "{counts:?}");
    check_results(&cluster, "both store their share").await;
    let newcomer_status = cluster.status(first.as_str()).await;
    assert_eq!(newcomer_status.members.len(), 8, "a new node sees all members, including later ones");

    let members = cluster.client().node().members().clone();
    let rejected = members.leave(&"B".into()).await.expect_err("a configured node cannot leave");
    assert!(rejected.message.contains("configuration"), "{rejected:?}");
    // The node may still have files of the partitions that have passed to the second one, and those count too.
    let address = cluster.node(first.as_str()).address().to_owned();
    let link = PeerLink::new(Arc::new(Tcp), Arc::new(move || Some(address.clone())), cluster.key());
    let files = link.list_replicas(Duration::from_secs(30)).await.expect("the node lists its files").len() as u64;
    let late = link.confirm_removal(&first, 0, Duration::from_secs(30)).await.expect_err("it is not leaving");
    assert_eq!(late.reason, Some(Reason::NotSynchronized), "{late:?}");
    let moved_partitions = members.leave(&first).await.expect("the remaining nodes take over the partitions");
    assert!((counts[&first]..=files).contains(&moved_partitions.into()), "{moved_partitions} of {files}: {counts:?}");
    check_results(&cluster, "one node has left").await;
    let mut departed_node = cluster.take_node(first.as_str());
    assert!(departed_node.exits_on_its_own().await, "the node exits after leaving");
    cluster.kill(second.as_str());
    check_results(&cluster, "the other node is dead, but has replicas elsewhere").await;
    assert_eq!(cluster.status("A").await.members.len(), 7);
    members.leave(&second).await.expect("a dead member can be removed");
    wait_until_settled(&cluster, 6).await;
    check_results(&cluster, "only the configured nodes remain").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_default_to_two_once_a_node_joins() {
    let setup = Setup { topology: TestTopology::Embedded, days: 4, sites: 4, ..Setup::default() };
    let mut cluster =
        Cluster::start_with_overrides(setup, |config| drop(config.as_object_mut().unwrap().remove("replicas"))).await;
    join(&mut cluster, None).await;
    assert_eq!(wait_until_settled(&cluster, 2).await.into_values().collect::<Vec<_>>(), [4, 4]);
}

/// The kill has not been detected when `leave` begins, so the dead member's replicas are still listed.
#[tokio::test(flavor = "multi_thread")]
async fn leave_does_not_count_replicas_on_an_unreachable_member() {
    let setup =
        Setup { topology: TestTopology::Embedded, replicas: json!("all"), days: 4, sites: 4, ..Setup::default() };
    let mut cluster = Cluster::start_with_overrides(setup, |config| {
        config["membership"] = json!({ "down_after_ms": 2000 });
        config["repair_after_s"] = json!(0);
    })
    .await;
    let leaving = join(&mut cluster, None).await;
    let dead = join(&mut cluster, None).await;
    wait_until_settled(&cluster, 3).await;
    cluster.kill(dead.as_str());
    let members = cluster.client().node().members().clone();
    let rejected = members.leave(&leaving).await.expect_err("too few members are reachable");
    assert_eq!(rejected.reason, Some(Reason::NotReplicated), "{rejected:?}");
    assert_eq!(wait_until_settled(&cluster, 2).await[&leaving], 4);
    members.leave(&dead).await.expect("a dead member without a last replica is removed");
    members.leave(&leaving).await.expect("the dead member no longer counts");
    assert_eq!(cluster.status("A").await.members.len(), 1);
    check_results(&cluster, "both have left").await;
}

/// Simulates a network partition by running only one side at a time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn ids_assigned_on_two_sides_of_a_split_stay_unique() {
    let setup = Setup { topology: TestTopology::Pair, days: 2, sites: 4, ..Setup::default() };
    let mut cluster = Cluster::start_with_overrides(setup, |config| config["write_mode"] = json!("available")).await;
    cluster.kill("B");
    let (joined_via_a, joined_via_a_config) = join_at(&mut cluster, "A", None, None).await;
    let (duplicate_id, earlier_config) = join_at(&mut cluster, "A", None, Some("twin")).await;
    for id in ["A", joined_via_a.as_str(), duplicate_id.as_str()] {
        cluster.kill(id);
    }
    cluster.start_node(&"B".into()).await;
    wait_until_led_by(&cluster, "B", "B").await;
    let (joined_via_b, _) = join_at(&mut cluster, "B", None, None).await;
    assert_ne!(joined_via_a, joined_via_b);
    join_at(&mut cluster, "B", None, Some("twin")).await;
    let _later_duplicate = cluster.take_node("twin");

    cluster.start_node(&"A".into()).await;
    cluster.start_node_with_config(&joined_via_a, joined_via_a_config).await.expect("the node starts");
    wait_until_settled(&cluster, 5).await;
    cluster.start_node_with_config(&duplicate_id, earlier_config).await.expect("the node starts");
    let error = cluster.take_node("twin").wait_for_failure().await;
    std::assert_matches!(error, NodeError::IdInUse { .. }, "{error}");
    assert_eq!(wait_until_settled(&cluster, 5).await.len(), 5);
    check_results(&cluster, "the split has healed").await;
}

/// `OVERLAY_JOINING=20 cargo test --test it many_join -- --ignored --nocapture`
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark that takes a minute"]
async fn many_join_some_leave_and_some_die() {
    let count = std::env::var("OVERLAY_JOINING").ok().and_then(|count| count.parse().ok()).unwrap_or(20);
    let mut cluster = Cluster::start(Setup { replicas: json!(2), days: 41, sites: 8, ..Setup::default() }).await;
    let start = Instant::now();
    let mut joined_nodes = Vec::new();
    for _ in 0..count {
        joined_nodes.push(join(&mut cluster, None).await);
        check_results(&cluster, "while they join").await;
    }
    let counts = wait_until_settled(&cluster, 6 + count).await;
    println!("{count} nodes joined and stored their share after {:.1?}: {counts:?}", start.elapsed());
    let start = Instant::now();
    let members = cluster.client().node().members().clone();
    for id in joined_nodes.drain(..count / 2) {
        members.leave(&id).await.expect("the remaining nodes take over the partitions");
        check_results(&cluster, "while they leave").await;
    }
    println!("{} have left after {:.1?}", count / 2, start.elapsed());
    let start = Instant::now();
    for id in joined_nodes.drain(..count / 4) {
        cluster.kill(id.as_str());
        check_results(&cluster, "while they die").await;
        // Lose only one replica at a time.
        wait_until("every partition has two replicas again", async || {
            let status = cluster.status("A").await;
            let under_replicated =
                status.partitions.iter().filter(|partition| partition.replica_nodes.len() < 2).count();
            // Failure detection takes a few seconds.
            let is_detected = status.members.iter().any(|member| member.process_id == id && member.state == "dead");
            let is_repaired = is_detected && under_replicated == 0;
            if is_repaired {
                Ok(())
            } else {
                Err(format!("{under_replicated} partitions have one replica after killing {id}"))
            }
        })
        .await;
    }
    println!("{} nodes were killed in turn; all partitions were repaired after {:.1?}", count / 4, start.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn last_member_is_admitted_and_the_next_is_refused() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Embedded, ..Setup::default() }).await;
    let mut update = SharedStateUpdate::default();
    for number in 1..MEMBERS_MAX {
        let dead = JoinedNode {
            admitted_ms: 1,
            version: 1,
            state: JoinState::Member,
            team: "all".into(),
            host: "127.0.0.1".into(),
            port: 1,
            neighbors: Vec::new(),
            router: None,
        };
        update.joined_nodes.merge(format!("N{number}").as_str().into(), dead);
    }
    let address = cluster.node("A").address().to_owned();
    let link = PeerLink::new(Arc::new(Tcp), Arc::new(move || Some(address.clone())), cluster.key());
    link.reconcile(update, Duration::from_secs(30)).await.unwrap();

    let members = cluster.client().node().members().clone();
    members.join(application(None, Some("last"))).await.unwrap();
    let refusal = members.join(application(None, Some("next"))).await.unwrap_err();
    assert_eq!(refusal.reason, Some(Reason::CatalogLimit), "{refusal}");
}
