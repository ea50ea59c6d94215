//! Tests the route trace: the path to each node, and how a dead node appears.

use std::time::Duration;

use overlay_cluster::routing::trace::{Trace, TraceHop};

use crate::support::cluster::{Cluster, Setup, wait_until};

/// Returns every path of the tree as a string of node ids, sorted. A failed branch ends in `!`.
fn paths(trace: &Trace) -> Vec<String> {
    fn collect_paths(hop: &TraceHop, prefix: &str, paths: &mut Vec<String>) {
        let path = format!("{prefix}{}", hop.node);
        for branch in &hop.branches {
            match &branch.hop {
                Some(next) => collect_paths(next, &path, paths),
                None => paths.push(format!("{path}{}!", branch.next)),
            }
        }
        paths.push(path);
    }
    let mut all_paths = Vec::new();
    collect_paths(&trace.root, "", &mut all_paths);
    all_paths.sort();
    all_paths
}

async fn trace(cluster: &Cluster, from: &str) -> Trace {
    cluster.client_of(from).trace(Duration::from_secs(5)).await.expect("the trace succeeds")
}

#[tokio::test]
async fn every_node_is_visited_over_the_path_of_a_query() {
    let mut cluster = Cluster::start(Setup::default()).await;
    let full_trace = trace(&cluster, "A").await;
    assert_eq!(paths(&full_trace), ["A", "AB", "ABC", "AE", "AED", "AEF"]);
    assert_eq!(full_trace.unreachable_nodes, []);
    assert_eq!(paths(&trace(&cluster, "F").await), ["F", "FE", "FEA", "FEAB", "FEABC", "FED"]);
    let e_hop = &full_trace
        .root
        .branches
        .iter()
        .find(|branch| branch.next == "E".into())
        .expect("the root has a branch to E")
        .hop;
    let f_branch = e_hop
        .iter()
        .flat_map(|hop| &hop.branches)
        .find(|branch| branch.next == "F".into())
        .expect("E has a branch to F");
    let f_hop = f_branch.hop.as_ref().expect("F responds");
    assert_eq!(f_hop.partitions as usize, cluster.stored_dates("F").len());
    assert_eq!((f_hop.state.as_str(), f_hop.team.as_str()), ("ready", "pink"));

    cluster.kill("F");
    wait_until("F is not visited", async || {
        let trace = trace(&cluster, "A").await;
        // F first appears as a failed branch, then as unreachable once the other nodes have detected the failure.
        let observed = (paths(&trace), trace.unreachable_nodes);
        match observed.0.iter().any(|path| path == "AEF") {
            false if observed.1 == ["F".into()] => Ok(()),
            _ => Err(format!("{observed:?}")),
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "long"]
async fn an_adopted_link_is_marked() {
    let mut cluster = Cluster::start(Setup::default()).await;
    cluster.kill("B");
    wait_until("C is visited over an adopted link", async || {
        let trace = trace(&cluster, "A").await;
        let adopted: Vec<_> = trace.root.branches.iter().filter(|b| b.adopted).map(|b| b.next.clone()).collect();
        match adopted.as_slice() {
            [c] if *c == "C".into() && paths(&trace) == ["A", "AC", "AE", "AED", "AEF"] => Ok(()),
            _ => Err(format!("{trace:#?}")),
        }
    })
    .await;
}
