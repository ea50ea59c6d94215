//! Five simulated nodes in a chain. Only neighbours can connect, and B and E accept no connections at all.

use std::sync::Arc;

use overlay_client::Client;
use overlay_cluster::tables::ChangeId;
use overlay_core::api::reason::Reason;
use overlay_rpc::relay::CLIENT_RELAYS_MAX;
use overlay_transport::access_policy::{RELAY_PATH, REVERSE_PATH};
use overlay_transport::connector::{Connector, SharedConnector};
use overlay_transport::credential::Credential;
use overlay_transport::detour::DirectFirst;
use overlay_transport::services::TableEdit;
use overlay_transport::upgrade::{RELAYS_MAX, Upgrade};
use serde_json::json;

use super::simulation::{Firewall, PORT, SimulatedNetwork};
use crate::frontend::http::{get, send_request};
use crate::support::client::{collect_result, sql};
use crate::support::cluster::{Cluster, Setup, TestTopology};
use crate::writes::live_cluster::{LiveCluster, request};

const HOSTS: [&str; 5] = ["a", "b", "c", "d", "e"];

fn neighbors(host: &str) -> Vec<&'static str> {
    let position = HOSTS.iter().position(|other| *other == host).unwrap();
    HOSTS.into_iter().enumerate().filter(|(index, _)| index.abs_diff(position) == 1).map(|(_, other)| other).collect()
}

/// Returns the network of the programs on `host`.
fn network_of(host: &'static str) -> SharedConnector {
    let is_open = |other: &&str| *other == host || (neighbors(host).contains(other) && !["b", "e"].contains(other));
    Arc::new(Firewall { blocked: HOSTS.into_iter().filter(|other| !is_open(other)).collect(), is_silent: true })
}

fn start_chain(exchange: &str) -> LiveCluster {
    let configure = |config: &mut serde_json::Value| {
        config["strategies"] = json!({ "exchange": exchange });
        for host in HOSTS {
            let ids = Vec::from_iter(neighbors(host).into_iter().map(str::to_uppercase));
            config["processes"][host.to_uppercase()]["neighbors"] = json!(ids);
        }
    };
    let mut cluster = LiveCluster::start_on(&HOSTS, 0, configure, network_of);
    cluster.advance(5);
    cluster
}

/// Sends a statement to a node over HTTP, and returns the last line of the result.
#[track_caller]
fn run_at(cluster: &mut LiveCluster, host: &'static str, statement: &str) -> String {
    let statement = statement.to_owned();
    let response = cluster.call(host, async move |_| request(host, "/api/v1/query?format=csv", &statement).await);
    let (status, body) = response.unwrap();
    assert_eq!(status, 200, "at {host}: {body}");
    body.lines().last().unwrap_or_default().to_owned()
}

#[test]
#[ignore = "long"]
fn every_member_of_a_chain_stores_reads_and_writes() {
    let mut cluster = start_chain("auto");
    let members =
        cluster.call("a", async |client| client.status(std::time::Duration::from_secs(1)).await.unwrap().members);
    assert!(members.iter().all(|member| member.state == "ready" && member.liveness == "alive"), "{members:#?}");
    for (day, host) in (0..).zip(HOSTS.repeat(2)) {
        cluster.write(host, &[(&format!("air,sensor={host} v=1i"), -86_400 * day)]);
    }
    cluster.flush();
    run_at(&mut cluster, "e", "INSERT INTO air (time, sensor, v) VALUES ('2020-08-01', 'sql', 100)");
    for host in HOSTS {
        assert_eq!(run_at(&mut cluster, host, "SELECT sum(v) FROM air"), "110");
    }

    // The command line on the last host uses the node there.
    let key = cluster.call("e", async |client| client.credential().clone());
    let rows = cluster.call("e", async |_| {
        let connector = DirectFirst::through(network_of("e"), format!("e:{PORT}"), key.clone());
        let client = Client::with_connector(Arc::new(connector), &format!("a:{PORT}")).with_credential(key);
        client.edit_table("air", &TableEdit::Rename("smoke".to_owned()), ChangeId(1)).await.unwrap();
        collect_result(&client, sql("SELECT count(*) FROM smoke")).await.unwrap().rows
    });
    assert_eq!(rows, ["11"]);

    for host in ["b", "d", "a"] {
        cluster.sim.crash(host);
        cluster.advance(10);
        cluster.sim.bounce(host);
        cluster.advance(10);
        cluster.write("e", &[(&format!("smoke,sensor=after_{host} v=1i"), 0)]);
    }
    cluster.set_isolated("b", true);
    cluster.advance(12);
    let status = cluster.call("a", async |client| client.status(std::time::Duration::from_secs(1)).await.unwrap());
    assert_eq!(status.members[1].liveness, "down");
    cluster.set_isolated("b", false);
    cluster.advance(12);
    for host in HOSTS {
        assert_eq!(run_at(&mut cluster, host, "SELECT sum(v) FROM smoke"), "113");
    }
}

#[test]
#[ignore = "long"]
fn statement_uses_the_tree_if_the_mesh_cannot_connect() {
    let mut cluster = start_chain("mesh");
    for day in 0..10 {
        cluster.write("a", &[("air,sensor=a v=1i", -86_400 * day)]);
    }
    cluster.flush();
    let statement = "SELECT count(*) FROM air x JOIN air y USING (sensor)";
    assert_eq!(cluster.query("a", statement).unwrap(), "100");
    let plan = cluster.query("a", &format!("EXPLAIN {statement}")).unwrap();
    assert!(plan.contains("exchange|tree, because"), "{plan}");
}

#[test]
fn relays_only_to_members_and_accepts_spares_only_with_the_key() {
    let mut cluster = LiveCluster::start(&["a", "b", "c"], 0);
    cluster.call("a", async |client| {
        let outcome = async |upgrade: Upgrade, credential: &Credential| {
            let connection = SimulatedNetwork.connect(format!("a:{PORT}")).await.unwrap();
            let error = upgrade.request(connection, credential).await.err()?;
            Some(error.downcast::<overlay_core::api::failure::Failure>().unwrap().reason)
        };
        let relay = |host: &str, relays| Upgrade::Relay { address: format!("{host}:{PORT}"), relays };
        let key = client.credential();
        assert_eq!(outcome(relay("b", 1), key).await, None);
        assert_eq!(outcome(relay("elsewhere", 1), key).await, Some(Some(Reason::NoLink)));
        for relays in [0, RELAYS_MAX + 1] {
            assert_eq!(outcome(relay("b", relays), key).await, Some(Some(Reason::Malformed)));
        }
        let mut relayed = Vec::new();
        for _ in 0..CLIENT_RELAYS_MAX {
            let connection = SimulatedNetwork.connect(format!("a:{PORT}")).await.unwrap();
            relayed.push(relay("b", 1).request(connection, &Credential::default()).await.unwrap());
        }
        assert_eq!(outcome(relay("b", 1), &Credential::default()).await, Some(Some(Reason::NoLink)));
        assert_eq!(outcome(relay("b", 1), key).await, None);
        let reverse = Upgrade::Reverse { from: "B".into() };
        assert_eq!(outcome(reverse.clone(), key).await, None);
        assert_eq!(outcome(reverse, &Credential::default()).await, Some(Some(Reason::ClusterKey)));
    });
}

/// The destination would take the relayed connection for one of its own user, who may join without a token.
#[tokio::test]
async fn cluster_on_one_machine_relays_nothing() {
    let cluster =
        Cluster::start(Setup { topology: TestTopology::SixNodes, days: 1, sites: 1, ..Setup::default() }).await;
    let address = cluster.node("A").address();
    let connection = overlay_transport::connector::Tcp.connect(address.to_owned()).await.unwrap();
    let upgrade = Upgrade::Relay { address: cluster.node("B").address().to_owned(), relays: 1 };
    assert!(upgrade.request(connection, &Credential::default()).await.is_err());
    for path in [RELAY_PATH, REVERSE_PATH] {
        assert_ne!(send_request(address, &get(path)).await.status, 101);
    }
}
