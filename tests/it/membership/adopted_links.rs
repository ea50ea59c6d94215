//! Tests the death of a cut vertex, a node whose loss disconnects the link graph. The disconnected nodes adopt a
//! temporary link to the Leader, serve queries over it, and drop it when the node returns.

use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::QueryState;
use overlay_core::api::status::NodeStatus;
use overlay_core::{Link, NodeId};

use crate::support::client::{CollectedResult, range};
use crate::support::cluster::{Cluster, Setup, TestTopology, wait_until};
use crate::support::oracle::{COLUMNS, OracleQuery};
use crate::support::rows::assert_same;

/// Returns one node id per letter: `"AB"` stands for A and B.
fn ids(names: &str) -> Vec<NodeId> {
    names.chars().map(|name| NodeId::from(name.to_string().as_str())).collect()
}

fn link(a: &str, b: &str) -> Link {
    Link::between(&a.into(), &b.into())
}

/// Returns the links that are up but not configured, as reported by the Leader.
fn adopted_links(status: &NodeStatus) -> Vec<Link> {
    let find_member = |id: &NodeId| status.members.iter().find(|member| member.process_id == *id);
    let mut links: Vec<Link> = Vec::new();
    for member in &status.members {
        let is_mutual = |peer: &&NodeId| find_member(peer).is_some_and(|other| other.has_adopted(&member.process_id));
        links.extend(
            member
                .links
                .iter()
                .filter(|peer| member.has_adopted(peer))
                .filter(is_mutual)
                .map(|peer| Link::between(&member.process_id, peer)),
        );
    }
    links.sort();
    links.dedup();
    links
}

async fn wait_until_adopted(cluster: &Cluster, expected: &[Link]) {
    wait_until(&format!("{expected:?} are adopted"), async || {
        let status = cluster.status("A").await;
        if adopted_links(&status) == expected { Ok(()) } else { Err(format!("{status:#?}")) }
    })
    .await;
}

fn route_to(result: &CollectedResult, node: &str) -> Option<Vec<NodeId>> {
    result.footer.work.iter().find(|work| work.node == node.into()).map(|work| work.route.clone())
}

/// Kills a cut vertex. Only its own partitions go missing, and the node behind it is reached over an adopted link.
async fn check_cut(cut_vertex: &str, isolated_node: &str) {
    let mut cluster = Cluster::start(Setup::default()).await;
    let mut lost_dates = cluster.stored_dates(cut_vertex);
    lost_dates.sort();
    assert!(!lost_dates.is_empty() && !cluster.stored_dates(isolated_node).is_empty());
    cluster.kill(cut_vertex);
    wait_until_adopted(&cluster, &[link("A", isolated_node)]).await;

    let full_scan = range(&OracleQuery::default());
    let failure = cluster.query(full_scan.clone()).await.err().expect("the query fails because partitions are missing");
    let mut dates = failure.dates.clone();
    dates.sort();
    assert_eq!((failure.kind, dates), (FailureKind::Unavailable, lost_dates.clone()), "{failure}");

    let result = cluster
        .query(QuerySpec { allow_partial: true, ..full_scan.clone() })
        .await
        .expect("a partial result is returned");
    let mut gaps: Vec<String> = result.footer.coverage.gaps.iter().map(|gap| gap.date.clone()).collect();
    gaps.sort();
    assert_eq!((result.footer.state, gaps), (QueryState::Partial, lost_dates.clone()));
    let available_rows = cluster.oracle.rows.iter().filter(|row| !lost_dates.contains(&row.date));
    let mut expected: Vec<String> = available_rows.map(|row| row.canonical(&COLUMNS)).collect();
    expected.sort();
    assert_same(&result.rows, &expected, cut_vertex);
    assert_eq!(route_to(&result, isolated_node), Some(ids(&format!("A{isolated_node}"))));
    assert_eq!(result.footer.adopted_links, [link("A", isolated_node)]);

    cluster.start_node(&cut_vertex.into()).await;
    // A complete cluster has exactly the configured links.
    cluster.wait_until_complete().await;
    let result = cluster.query(full_scan).await.expect("all partitions are available again");
    assert_same(&result.rows, &cluster.oracle.expected_rows(&OracleQuery::default()), "after the restart");
    assert_eq!(route_to(&result, isolated_node), Some(ids(&format!("A{cut_vertex}{isolated_node}"))));
    assert_eq!(result.footer.adopted_links, []);
}

#[tokio::test]
#[ignore = "long"]
async fn c_adopts_link_while_b_is_down() {
    check_cut("B", "C").await;
}

#[tokio::test]
#[ignore = "long"]
async fn f_adopts_link_while_e_is_down() {
    check_cut("E", "F").await;
}

#[tokio::test]
#[ignore = "long"]
async fn all_nodes_behind_cut_vertex_find_another_route() {
    let mut cluster = Cluster::start(Setup { topology: TestTopology::FiveNodes, ..Setup::default() }).await;
    let mut lost_dates = cluster.stored_dates("B");
    lost_dates.sort();
    cluster.kill("B");
    wait_until("C, D and E are reached", async || {
        let result = cluster.query(QuerySpec { allow_partial: true, ..range(&OracleQuery::default()) }).await;
        let result = result.map_err(|failure| failure.to_string())?;
        let mut gaps: Vec<String> = result.footer.coverage.gaps.iter().map(|gap| gap.date.clone()).collect();
        gaps.sort();
        if gaps == lost_dates { Ok(()) } else { Err(format!("{gaps:?} are missing")) }
    })
    .await;
    cluster.start_node(&"B".into()).await;
    cluster.wait_until_complete().await;
}

#[tokio::test]
#[ignore = "long"]
async fn restarted_leader_regains_adopted_link() {
    let mut cluster = Cluster::start(Setup::default()).await;
    cluster.kill("B");
    wait_until_adopted(&cluster, &[link("A", "C")]).await;
    let lost_dates = cluster.query(range(&OracleQuery::default())).await.err().expect("B is dead").dates;
    cluster.kill("A");
    cluster.start_node(&"A".into()).await;
    wait_until_adopted(&cluster, &[link("A", "C")]).await;
    wait_until("only B's dates are missing", async || match cluster.query(range(&OracleQuery::default())).await {
        Err(failure) if failure.dates == lost_dates => Ok(()),
        Err(failure) => Err(failure.to_string()),
        Ok(_) => Err("the result is complete".into()),
    })
    .await;
    cluster.start_node(&"B".into()).await;
    cluster.wait_until_complete().await;
}
