//! Tests nodes that die, never start, restart or are misconfigured. Missing partitions are reported, and the available
//! ones can still be queried.

use std::sync::Arc;
use std::time::Duration;

use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::QueryState;
use overlay_node::NodeError;

use crate::support::client::{CollectedResult, range, sql};
use crate::support::cluster::{Cluster, Setup, TestTopology, parse_config, wait_until};
use crate::support::oracle::OracleQuery;
use crate::support::rows::assert_same;

/// Returns one node id per letter: `"AEF"` stands for A, E and F.
fn ids(names: &str) -> Vec<NodeId> {
    names.chars().map(|name| NodeId::from(name.to_string().as_str())).collect()
}

/// Returns the sorted dates that the given nodes store.
fn dates_of(cluster: &Cluster, names: &str) -> Vec<String> {
    let mut dates: Vec<String> = names.chars().flat_map(|name| cluster.stored_dates(&name.to_string())).collect();
    dates.sort();
    assert!(
        names.chars().all(|name| !cluster.stored_dates(&name.to_string()).is_empty()),
        "each of {names} stores a partition"
    );
    dates
}

async fn expect_failure(cluster: &Cluster, spec: QuerySpec) -> Failure {
    match cluster.query(spec).await {
        Ok(result) => panic!("the query succeeded with {} rows: {:?}", result.rows.len(), result.footer.coverage),
        Err(failure) => failure,
    }
}

/// Returns the expected rows of all dates except `dates`.
fn rows_without(cluster: &Cluster, dates: &[String]) -> Vec<String> {
    let available_rows = cluster.oracle.rows.iter().filter(|row| !dates.contains(&row.date));
    let mut rows: Vec<String> = available_rows.map(|row| row.canonical(&crate::support::oracle::COLUMNS)).collect();
    rows.sort();
    rows
}

/// Checks that the error names the node, route and lost dates, and that `allow_partial` returns all other rows.
async fn check_lost(cluster: &Cluster, lost_dates: &[String], node: &str, route: &str, label: &str) -> CollectedResult {
    let full_scan = range(&OracleQuery::default());
    let failure = expect_failure(cluster, full_scan.clone()).await;
    assert_eq!((failure.kind, failure.reason_code()), (FailureKind::Unavailable, "MISSING_PARTITIONS"), "{label}");
    let mut dates = failure.dates.clone();
    dates.sort();
    assert_eq!(dates, lost_dates, "{label}");
    assert_eq!(failure.node, Some(node.into()), "{label}: {failure:?}");
    assert_eq!(failure.route, ids(route), "{label}: {failure:?}");
    assert!(failure.message.contains(node) && failure.message.contains(&lost_dates[0]), "{label}: {failure}");

    let result = cluster.query(QuerySpec { allow_partial: true, ..full_scan }).await;
    let result = result.unwrap_or_else(|error| panic!("{label}: {error}"));
    assert_eq!(result.footer.state, QueryState::Partial, "{label}");
    let mut gaps: Vec<String> = result.footer.coverage.gaps.iter().map(|gap| gap.date.clone()).collect();
    gaps.sort();
    assert_eq!(gaps, lost_dates, "{label}");
    assert_same(&result.rows, &rows_without(cluster, lost_dates), label);

    let count = QuerySpec { allow_partial: true, ..sql("SELECT count(*) FROM observations") };
    let count = cluster.query(count).await.unwrap_or_else(|error| panic!("{label}: {error}"));
    assert_eq!((count.rows, count.footer.state), (vec![result.rows.len().to_string()], QueryState::Partial), "{label}");
    result
}

async fn check_complete(cluster: &Cluster, label: &str) -> CollectedResult {
    let result = cluster.query(range(&OracleQuery::default())).await.unwrap_or_else(|error| panic!("{label}: {error}"));
    assert_same(&result.rows, &cluster.oracle.expected_rows(&OracleQuery::default()), label);
    assert_eq!(result.footer.state, QueryState::Ready, "{label}");
    result
}

async fn wait_until_dead(cluster: &Cluster, id: &str) {
    wait_until(&format!("{id} is reported dead"), async || {
        let member = cluster.member(id).await;
        if member.state == "dead" { Ok(()) } else { Err(format!("{member:?}")) }
    })
    .await;
}

#[tokio::test]
#[ignore = "long"]
async fn dead_worker_is_reported_until_it_restarts() {
    let mut cluster = Cluster::start(Setup::default()).await;
    check_complete(&cluster, "before").await;
    let lost_dates = dates_of(&cluster, "F");
    let mut incarnations = Vec::new();
    for id in ["A", "B", "C", "D", "E", "F"] {
        incarnations.push(cluster.status(id).await.incarnation);
    }
    cluster.kill("F");
    check_lost(&cluster, &lost_dates, "F", "AEF", "right after the kill").await;
    wait_until_dead(&cluster, "F").await;
    let result = check_lost(&cluster, &lost_dates, "F", "AEF", "after failure detection").await;
    assert!(result.footer.coverage.gaps.iter().all(|gap| gap.node == Some("F".into()) && gap.route == ids("AEF")));
    // A query that does not need F is complete.
    let green_query = OracleQuery { dates: Some(("2020-08-10", "2020-08-20")), ..OracleQuery::default() };
    let result = cluster.query(range(&green_query)).await.expect("green's partitions are available");
    assert_same(&result.rows, &cluster.oracle.expected_rows(&green_query), "green");
    assert_eq!(result.footer.state, QueryState::Ready);

    cluster.start_node(&"F".into()).await;
    cluster.wait_until_complete().await;
    check_complete(&cluster, "after the restart").await;
    for (id, before) in ["A", "B", "C", "D", "E", "F"].into_iter().zip(incarnations) {
        let after = cluster.status(id).await.incarnation;
        assert_eq!(after, before + u64::from(id == "F"), "only F should have restarted; checked {id}");
    }
}

#[tokio::test]
async fn dead_cut_vertex_loses_partitions_and_reroutes_others() {
    let mut cluster = Cluster::start(Setup { adopt_links: false, ..Setup::default() }).await;
    let d_dates = dates_of(&cluster, "D");
    let lost_dates = dates_of(&cluster, "EF");
    let complete = check_complete(&cluster, "before").await;
    let route_to_d = |result: &CollectedResult| {
        result.footer.work.iter().find(|work| work.node == "D".into()).map(|w| w.route.clone())
    };
    assert_eq!(route_to_d(&complete), Some(ids("AED")), "of two equal paths, the one through the team is preferred");
    cluster.kill("E");
    // The error names the nearest missing node.
    let failure = expect_failure(&cluster, range(&OracleQuery::default())).await;
    assert_eq!(failure.reason_code(), "MISSING_PARTITIONS");
    let mut dates = failure.dates.clone();
    dates.sort();
    assert_eq!(dates, lost_dates);
    let partial_query = QuerySpec { allow_partial: true, ..range(&OracleQuery::default()) };
    let result = cluster.query(partial_query.clone()).await.expect("a partial result is returned");
    assert_same(&result.rows, &rows_without(&cluster, &lost_dates), "right after the kill");
    assert_eq!(route_to_d(&result), Some(ids("ABD")));
    wait_until_dead(&cluster, "E").await;
    let result = cluster.query(partial_query).await.expect("a partial result is returned");
    assert_same(&result.rows, &rows_without(&cluster, &lost_dates), "after failure detection");
    assert_eq!(route_to_d(&result), Some(ids("ABD")));
    for date in &d_dates {
        let statement = format!("SELECT count(*) FROM observations WHERE date_trunc('day', utc) = '{date}'");
        let expected = cluster.oracle.rows.iter().filter(|row| row.date == *date).count();
        let result = cluster
            .query(QuerySpec { allow_partial: true, ..sql(&statement) })
            .await
            .expect("D's partitions are available");
        assert_eq!(result.rows, [expected.to_string()], "{date}");
    }
    cluster.start_node(&"E".into()).await;
    cluster.wait_until_complete().await;
    check_complete(&cluster, "after the restart").await;
}

#[tokio::test]
async fn dead_team_leader_affects_only_nodes_behind_it() {
    let mut cluster = Cluster::start(Setup { adopt_links: false, ..Setup::default() }).await;
    let lost_dates = dates_of(&cluster, "BC");
    cluster.kill("B");
    let partial_query = QuerySpec { allow_partial: true, ..range(&OracleQuery::default()) };
    for label in ["right after the kill", "after failure detection"] {
        let failure = expect_failure(&cluster, range(&OracleQuery::default())).await;
        let mut dates = failure.dates.clone();
        dates.sort();
        assert_eq!((dates, failure.reason_code()), (lost_dates.clone(), "MISSING_PARTITIONS"), "{label}");
        let result = cluster.query(partial_query.clone()).await.expect("a partial result is returned");
        assert_same(&result.rows, &rows_without(&cluster, &lost_dates), label);
        assert_eq!(result.footer.state, QueryState::Partial);
        wait_until_dead(&cluster, "B").await;
        wait_until("C is unreachable but alive", async || match cluster.member("C").await {
            member if member.partitions == 0 && member.state == "unreachable" && member.liveness == "alive" => Ok(()),
            member => Err(format!("{member:?}")),
        })
        .await;
    }
}

#[tokio::test]
async fn second_replica_replaces_dead_worker() {
    let mut cluster = Cluster::start(Setup { replicas: serde_json::json!(2), ..Setup::default() }).await;
    cluster.kill("F");
    check_complete(&cluster, "right after the kill").await;
    wait_until_dead(&cluster, "F").await;
    check_complete(&cluster, "after failure detection").await;
}

#[tokio::test]
async fn restarted_leader_remembers_missing_nodes() {
    let mut cluster = Cluster::start(Setup::default()).await;
    let lost_dates = dates_of(&cluster, "F");
    cluster.kill("F");
    cluster.kill("A");
    cluster.start_node(&"A".into()).await;
    wait_until("the other nodes have announced", async || {
        let status = cluster.status("A").await;
        let ready_count =
            status.members.iter().filter(|member| member.state == "ready" && !member.links.is_empty()).count();
        if ready_count == 5 && status.unannounced_nodes.is_empty() { Ok(()) } else { Err(format!("{status:#?}")) }
    })
    .await;
    check_lost(&cluster, &lost_dates, "F", "AEF", "after a restart of the Leader").await;
}

#[tokio::test]
#[ignore = "long"]
async fn member_that_never_started_is_reported() {
    let mut cluster = Cluster::prepare(&Setup::default());
    for id in ids("ABCDE") {
        cluster.start_node(&id).await;
    }
    wait_until("the others are ready", async || {
        let status = cluster.status("A").await;
        let ready_count = status.members.iter().filter(|member| member.state == "ready").count();
        let is_placed = status.partitions.len() == 12
            && status.partitions.iter().all(|partition| {
                partition.target_nodes == ids("F")
                    || partition.replica_nodes == partition.target_nodes && !partition.target_nodes.is_empty()
            });
        if ready_count == 5 && is_placed { Ok(()) } else { Err(format!("{status:#?}")) }
    })
    .await;
    let failure = expect_failure(&cluster, range(&OracleQuery::default())).await;
    assert_eq!((failure.kind, failure.reason_code()), (FailureKind::Unavailable, "NEVER_ANNOUNCED"));
    assert!(failure.message.contains("F has never announced"), "{failure}");
    let result = cluster
        .query(QuerySpec { allow_partial: true, ..range(&OracleQuery::default()) })
        .await
        .expect("a partial result is returned");
    let coverage = &result.footer.coverage;
    assert_eq!((result.footer.state, &coverage.unannounced_nodes), (QueryState::Partial, &ids("F")));
    // F's teammates have listed the same files, so F's dates are reported as ordinary gaps.
    let status = cluster.status("A").await;
    let f_dates = status.partitions.iter().filter(|partition| partition.target_nodes == ids("F"));
    let mut f_dates: Vec<String> = f_dates.map(|partition| partition.date.clone()).collect();
    f_dates.sort();
    assert_eq!(coverage.gaps.iter().map(|gap| gap.date.clone()).collect::<Vec<_>>(), f_dates);
    assert_same(&result.rows, &rows_without(&cluster, &f_dates), "without F");
    cluster.start_node(&"F".into()).await;
    cluster.wait_until_complete().await;
    check_complete(&cluster, "after F started").await;
}

/// Returns a modified configuration with E's actual port, so that F finds E even with a different state directory.
fn modified_config(cluster: &Cluster, change: impl FnOnce(&mut serde_json::Value)) -> Arc<overlay_config::Config> {
    let mut json = cluster.config_json.clone();
    let port = cluster.node("E").address().rsplit_once(':').expect("host:port").1.parse::<u16>().expect("a port");
    json["processes"]["E"]["port"] = port.into();
    change(&mut json);
    parse_config(&json)
}

async fn wait_until_link_rejected(cluster: &Cluster, pattern: &str) {
    wait_until("the link is rejected", async || {
        let status = cluster.status("F").await;
        if status.waiting_for.contains(pattern) { Ok(()) } else { Err(format!("waiting for {:?}", status.waiting_for)) }
    })
    .await;
}

#[tokio::test]
async fn configuration_mismatch_is_rejected_with_differing_key() {
    let mut cluster = Cluster::prepare(&Setup::default());
    cluster.start_node(&"E".into()).await;
    let config = modified_config(&cluster, |json| json["dataset"]["table"] = "other".into());
    cluster.start_node_with_config(&"F".into(), config).await.expect("the node starts");
    wait_until_link_rejected(&cluster, "E rejected the link: the configurations of E and F differ in dataset.table")
        .await;
    assert!(cluster.status("F").await.is_configuration_rejected);
}

#[tokio::test]
async fn rejects_second_process_with_same_id() {
    let mut cluster = Cluster::start(Setup::default()).await;
    // On the same host, the state directory lock rejects it.
    let same_config = parse_config(&cluster.config_json);
    match cluster.start_node_with_config(&"F".into(), same_config).await {
        Err(NodeError::State(error)) => assert!(error.to_string().contains("another node with id F"), "{error}"),
        other => panic!("{:?}", other.map(|()| "it started")),
    }
    // On another host there is no shared lock, so the neighbor E rejects the second process, because it sees that the
    // first is alive. Both processes have the same incarnation number.
    let other_state_dir = cluster.dir().join("elsewhere");
    let config = modified_config(&cluster, |json| json["state_dir"] = other_state_dir.to_string_lossy().into());
    let key = overlay_runtime::key_file::read_hex(&parse_config(&cluster.config_json))
        .expect("the key file is readable")
        .expect("the cluster has a key");
    overlay_runtime::key_file::store_if_absent(&other_state_dir, &key).expect("the key is copied");
    let original_node = cluster.take_node("F");
    cluster.start_node_with_config(&"F".into(), config).await.expect("the node starts");
    wait_until_link_rejected(&cluster, "E rejected the link: another node is already running as F").await;
    assert!(!cluster.status("F").await.is_configuration_rejected);
    cluster.kill("F");
    cluster.put_node("F", original_node);
    check_complete(&cluster, "the first process still serves").await;
}

#[tokio::test]
async fn only_leader_accepts_queries() {
    let cluster = Cluster::start(Setup { topology: TestTopology::FiveNodes, ..Setup::default() }).await;
    let failure =
        cluster.client_of("B").open(range(&OracleQuery::default())).await.err().expect("the query is rejected");
    assert_eq!((failure.kind, failure.reason_code()), (FailureKind::FailedPrecondition, "NOT_THE_LEADER"));
    assert!(failure.message.contains("send queries to A"), "{failure}");
}

/// A frozen node's connections stay open but silent, as if a cable was pulled. Connection keepalives would detect this
/// only after 15 s.
#[tokio::test]
async fn silent_link_is_abandoned_before_keepalive_timeout() {
    let cluster = Cluster::start(Setup::default()).await;
    let _frozen = cluster.freeze("F");
    let long_timeout_query = QuerySpec { time_left: Some(Duration::from_secs(60)), ..range(&OracleQuery::default()) };
    let failure = expect_failure(&cluster, long_timeout_query).await;
    assert_eq!((failure.reason_code(), failure.node), ("MISSING_PARTITIONS", Some("F".into())));
    assert!(failure.message.contains("the neighbour stopped responding"), "{}", failure.message);
}
