//! Tests clusters in which few members vote, on the simulated network.

use std::time::Duration;

use overlay_client::Client;
use overlay_cluster::publications::Publication;
use overlay_cluster::tables::{ChangeId, TableCatalog};
use overlay_cluster::tokens::AccessToken;
use overlay_core::api::reason::Reason;
use overlay_core::declaration::Declaration;
use overlay_core::site_edits;
use overlay_membership::stored_catalog;
use overlay_transport::objects::ObjectRequest;
use overlay_transport::services::TableEdit;
use serde_json::json;

use crate::support::client::{collect_result, sql};
use crate::writes::live_cluster::{LiveCluster, START_S};

const HOSTS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(600);

/// Starts six fully linked nodes with the table `air`.
fn start(voters: usize) -> LiveCluster {
    let mut cluster = LiveCluster::start_with(&HOSTS, 0, |config| config["membership"] = json!({ "voters": voters }));
    cluster.write("a", &[("air,sensor=a v=1i", 0)]);
    cluster.flush();
    cluster
}

/// Moves `host` away from all others, and waits until the costs of its links are measured.
fn move_away(cluster: &mut LiveCluster, host: &str) {
    for other in HOSTS.iter().filter(|other| **other != host) {
        cluster.sim.set_link_latency(host, *other, DISTANT_ROUND_TRIP / 2);
    }
    cluster.advance(70);
}

/// Runs a request at the Leader, and returns the time that it has taken.
fn time(cluster: &mut LiveCluster, request: impl AsyncFnOnce(Client) + 'static) -> Duration {
    let started = cluster.sim.elapsed();
    cluster.call("a", request);
    cluster.sim.elapsed() - started
}

fn execute(cluster: &mut LiveCluster, host: &str, statement: &'static str) -> Result<(), Option<Reason>> {
    cluster.call(host, async |client| client.execute(sql(statement)).await.map(drop).map_err(|failure| failure.reason))
}

fn catalog_of(cluster: &LiveCluster, id: &str) -> TableCatalog {
    stored_catalog(&cluster.config, &id.into()).unwrap()
}

#[test]
fn distant_member_delays_no_change_whether_or_not_it_votes() {
    for voters in [3, 7] {
        let mut cluster = start(voters);
        move_away(&mut cluster, "f");
        // A small table without a time column is stored on every node.
        for statement in ["ALTER TABLE air ADD x TEXT", "CREATE TABLE notes (v INT)", "INSERT INTO notes VALUES (1)"] {
            let elapsed = time(&mut cluster, async |client| client.execute(sql(statement)).await.map(drop).unwrap());
            assert!(elapsed < DISTANT_ROUND_TRIP, "{voters} voters, {statement}: {elapsed:?}");
        }
        cluster.advance(2);
        assert_eq!(catalog_of(&cluster, "F").digest(), catalog_of(&cluster, "A").digest());
    }
}

#[test]
fn tokens_pages_and_private_sites_wait_for_a_distant_member() {
    let mut cluster = start(3);
    cluster.call("a", async |client| {
        let declaration = json!({ "site": { "column": "sensor" }, "is_end_stamped": false,
            "values": [{ "column": "v", "parameter": { "constant": "PM2.5" }, "unit": { "constant": "UG/M3" } }] });
        let declaration = Declaration::from_json(&declaration.to_string()).unwrap();
        client.edit_table("air", &TableEdit::Declare(Some(Box::new(declaration))), ChangeId(1)).await.unwrap();
        client.edit_table("air_site_edits", &TableEdit::Create(site_edits::table()), ChangeId(2)).await.unwrap();
        client.manage_objects(&ObjectRequest::Publish(Publication::current_or_default(Vec::new(), "air"))).await.unwrap();
        let token = json!({ "is_revoked": false, "hash": "0".repeat(64), "name": "t", "team": "all", "role": "append", "created_s": START_S });
        let token: AccessToken = serde_json::from_value(token).unwrap();
        client.node().members().create_access_token(token).await.unwrap();
    });
    move_away(&mut cluster, "f");

    let edit = "INSERT INTO air_site_edits (site_id, site_status, edited_utc) VALUES ('a', 'private', now())";
    execute(&mut cluster, "a", edit).unwrap();
    assert_eq!(catalog_of(&cluster, "F").current_version("air_site_edits").unwrap().rows(), 1);
    let unpublish = ObjectRequest::Unpublish { table: "air".to_owned() };
    cluster.call("a", async move |client| client.manage_objects(&unpublish).await.map(drop).unwrap());
    assert_eq!(catalog_of(&cluster, "F").objects::<Publication>(), []);
    let elapsed = time(&mut cluster, async |client| client.node().members().revoke_access_token("t").await.unwrap());
    assert!(elapsed >= DISTANT_ROUND_TRIP, "{elapsed:?}");
}

#[test]
fn dead_voters_are_replaced_and_only_voters_form_a_majority() {
    let mut cluster = start(3);
    // Without replacement, the second failure would end the majority of A, B and C.
    for (host, leader, statement) in
        [("b", "a", "ALTER TABLE air ADD x TEXT"), ("a", "c", "ALTER TABLE air ADD y TEXT")]
    {
        cluster.sim.crash(host);
        cluster.advance(30);
        assert_eq!(execute(&mut cluster, leader, statement), Ok(()), "without {host}");
    }
    // The voters are C, D and E now. F is a member too, but does not help C.
    cluster.set_isolated("d", true);
    cluster.set_isolated("e", true);
    cluster.sim.repair("d", "e");
    cluster.advance(20);
    assert_eq!(execute(&mut cluster, "c", "CREATE TABLE lost (v INT)"), Err(Some(Reason::NoMajority)));
    assert_eq!(execute(&mut cluster, "d", "CREATE TABLE kept (v INT)"), Ok(()));
}

#[test]
fn poll_finds_the_voters_while_their_links_to_the_leader_fail_unnoticed() {
    let mut cluster = start(3);
    cluster.advance(3);
    cluster.sim.hold("a", "b");
    cluster.sim.hold("a", "c");
    let elapsed = time(&mut cluster, async |client| {
        assert_eq!(collect_result(&client, sql("SELECT 1")).await.unwrap().footer.stale, None);
    });
    assert!((1..3).contains(&elapsed.as_secs()), "{elapsed:?}");
}
