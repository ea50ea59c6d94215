//! Leader failover: the next node in the succession takes over without moving any partition, and steps down when the
//! original Leader returns.

use std::sync::Arc;

use overlay_client::{Client, ResultReader};
use overlay_core::PartitionId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::QueryState;
use overlay_engine::storage::store::MemoryPartition;
use overlay_transport::connector::Tcp;
use serde_json::json;

use crate::support::client::{collect_result, range, sql};
use crate::support::cluster::{Cluster, Setup, WAIT_TIMEOUT, wait_until};
use crate::support::oracle::OracleQuery;
use crate::support::rows::{assert_same, row_strings};

/// Returns a client with the current addresses of the given nodes.
pub fn client(cluster: &Cluster, node_ids: &str) -> Client {
    // Callers list the Leader first, then team leaders, then workers, to avoid useless attempts.
    Client::with_candidates(
        Arc::new(Tcp),
        node_ids.chars().map(|id| cluster.node(&id.to_string()).address().to_owned()).collect(),
    )
    .with_key(cluster.key())
}

async fn check_complete(cluster: &Cluster, client: &Client, label: &str) {
    let result = collect_result(client, range(&OracleQuery::default()))
        .await
        .unwrap_or_else(|error| panic!("{label}: {error:?}"));
    assert_same(&result.rows, &cluster.oracle.expected_rows(&OracleQuery::default()), label);
    assert_eq!(result.footer.state, QueryState::Ready, "{label}");
    let count = collect_result(client, sql("SELECT count(*) FROM observations")).await.expect(label);
    assert_eq!(count.rows, [cluster.oracle.rows.len().to_string()], "{label}");
}

fn loaded_partitions(cluster: &Cluster, ids: &str) -> Vec<(PartitionId, Arc<MemoryPartition>)> {
    let stores = ids.chars().map(|id| cluster.node(&id.to_string()).store());
    stores
        .flat_map(|store| {
            store
                .ids()
                .into_iter()
                .map(|id| (id, store.get_in_memory(&id).expect("the partition is stored")))
                .collect::<Vec<_>>()
        })
        .collect()
}

pub async fn wait_until_led_by(cluster: &Cluster, leader: &str, nodes: &str) {
    wait_until(&format!("{leader} leads"), async || {
        for node in nodes.chars() {
            let reported_leader = cluster.status(&node.to_string()).await.leader;
            if reported_leader != leader.into() {
                return Err(format!("{node} sees {reported_leader}"));
            }
        }
        Ok(())
    })
    .await;
}

#[tokio::test]
#[ignore = "long"]
async fn successor_takes_over_without_moving_partitions() {
    let mut cluster = Cluster::start(Setup::default()).await;
    let failover_client = client(&cluster, "ABECDF");
    check_complete(&cluster, &failover_client, "at first").await;
    let before = loaded_partitions(&cluster, "BCDEF");
    cluster.kill("A");
    // A query sent immediately waits for a new Leader.
    check_complete(&cluster, &failover_client, "the Leader is gone").await;
    wait_until_led_by(&cluster, "B", "BCDEF").await;
    let after = loaded_partitions(&cluster, "BCDEF");
    assert!(
        before.len() == after.len() && before.iter().zip(&after).all(|(a, b)| a.0 == b.0 && Arc::ptr_eq(&a.1, &b.1))
    );

    cluster.start_node(&"A".into()).await;
    wait_until_led_by(&cluster, "A", "ABCDEF").await;
    cluster.wait_until_complete().await;
    let failure = cluster.client_of("B").open(range(&OracleQuery::default())).await.err().expect("B has stepped down");
    assert_eq!(failure.reason_code(), "NOT_THE_LEADER");
    check_complete(&cluster, &client(&cluster, "BECDFA"), "the original Leader is back").await;
}

#[tokio::test]
#[ignore = "long"]
async fn two_replicas_survive_loss_of_leader_and_worker() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    let failover_client = client(&cluster, "ABECDF");
    cluster.kill("A");
    cluster.kill("F");
    check_complete(&cluster, &failover_client, "A and F are gone").await;
    cluster.kill("B");
    // C stores the other replicas of B's partitions. It was behind B and must find another route.
    wait_until("a query succeeds without B", async || {
        let query_failure = collect_result(&failover_client, range(&OracleQuery::default())).await.err();
        query_failure.map_or(Ok(()), |failure| Err(format!("{failure:?}")))
    })
    .await;
    check_complete(&cluster, &failover_client, "the second Leader is gone too").await;
}

/// No rows have been delivered yet, so the retry is invisible to the caller.
#[tokio::test]
async fn query_is_retried_if_leader_dies_before_first_rows() {
    let mut cluster = Cluster::start(Setup::default()).await;
    let failover_client = client(&cluster, "ABECDF");
    // With all other nodes frozen, the Leader cannot produce any rows.
    let frozen: Vec<_> = ["B", "C", "D", "E", "F"].map(|id| cluster.freeze(id)).into();
    let spec = QuerySpec { time_left: Some(WAIT_TIMEOUT), ..sql("SELECT count(*) FROM observations") };
    let mut reader = failover_client.open(spec).await.expect("the query opens");
    cluster.kill("A");
    drop(frozen);
    let batch = reader.next().await.expect("the result has a chunk").expect("another Leader serves the query");
    assert_eq!(row_strings(&batch), [cluster.oracle.rows.len().to_string()]);
    assert!(reader.next().await.is_none() && reader.footer().is_some());
}

/// Opens the queries while C is frozen, so that they start but cannot finish. Reads one chunk of each, then kills the
/// Leader.
async fn interrupt_queries(
    cluster: &mut Cluster,
    client: &Client,
    specs: Vec<QuerySpec>,
) -> Vec<(ResultReader, Vec<String>)> {
    let frozen = cluster.freeze("C");
    let mut open_results = Vec::new();
    for spec in specs {
        let mut reader = client.open(spec).await.expect("the query opens");
        let first_batch =
            reader.next().await.expect("the result has a first chunk").expect("the first chunk is not an error");
        assert!(first_batch.num_rows() > 0);
        open_results.push((reader, row_strings(&first_batch)));
    }
    cluster.kill("A");
    drop(frozen);
    open_results
}

#[tokio::test]
#[ignore = "long"]
async fn successor_resumes_result() {
    let mut cluster = Cluster::start(Setup::default()).await;
    let failover_client = client(&cluster, "ABECDF");
    let ozone = OracleQuery { parameter: Some("OZONE"), columns: &["parameter"], ..OracleQuery::default() };
    let union_sql =
        "SELECT parameter FROM observations WHERE parameter = 'OZONE' UNION ALL SELECT parameter FROM observations";
    let specs =
        ["arrow_ipc", "packed", "json"].map(|encoding| QuerySpec { encoding, ..range(&OracleQuery::default()) });
    // Add a result of identical rows, and one that reads the table twice.
    let specs = [specs.to_vec(), vec![range(&ozone), sql(union_sql)]].concat();
    let all_rows = cluster.oracle.expected_rows(&OracleQuery::default());
    let ozone_rows = cluster.oracle.expected_rows(&ozone);
    let union_rows = cluster.oracle.expected_rows(&OracleQuery { columns: &["parameter"], ..OracleQuery::default() });
    let mut union_rows = [union_rows, ozone_rows.clone()].concat();
    union_rows.sort();
    let expected = [&all_rows, &all_rows, &all_rows, &ozone_rows, &union_rows];

    for ((mut reader, mut rows), expected) in
        interrupt_queries(&mut cluster, &failover_client, specs).await.into_iter().zip(expected)
    {
        while let Some(batch) = reader.next().await {
            rows.extend(row_strings(&batch.expect("another Leader resumes the query")));
        }
        rows.sort();
        assert_same(&rows, expected, "resumed result");
        let footer = reader.footer().expect("the result is finished");
        assert_eq!((reader.times_resumed(), footer.rows), (1, rows.len() as u64));
    }
}

/// The connection to a frozen Leader stays open, and would time out only after 15 s.
#[tokio::test]
#[ignore = "long"]
async fn client_abandons_silent_leader_once_replaced() {
    let cluster = Cluster::start(Setup::default()).await;
    let failover_client = client(&cluster, "ABECDF");
    let frozen = cluster.freeze("C");
    let mut open_results = Vec::new();
    let full_scan = range(&OracleQuery::default());
    for client in [failover_client.clone().without_resuming(), failover_client] {
        let mut reader = client.open(full_scan.clone()).await.expect("the query opens");
        let first_batch =
            reader.next().await.expect("the result has a first chunk").expect("the first chunk is not an error");
        open_results.push((reader, row_strings(&first_batch)));
    }
    let [(mut reader, _), (mut resuming_reader, mut rows)] =
        open_results.try_into().ok().expect("two queries were opened");
    let _leader = cluster.freeze("A");
    let failure = loop {
        match reader.next().await.expect("the result cannot finish while C is frozen") {
            Ok(_) => {}
            Err(failure) => break failure,
        }
    };
    drop(frozen);
    assert!(failure.message.ends_with("stopped responding; B is the new Leader"), "{failure:?}");
    while let Some(batch) = resuming_reader.next().await {
        rows.extend(row_strings(&batch.expect("B resumes the query")));
    }
    rows.sort();
    assert_same(&rows, &cluster.oracle.expected_rows(&OracleQuery::default()), "resumed after a silent Leader");
    assert_eq!(resuming_reader.times_resumed(), 1);
}

#[tokio::test]
async fn interrupted_result_without_resuming_ends_with_error() {
    let mut cluster = Cluster::start(Setup::default()).await;
    let failover_client = client(&cluster, "ABECDF").without_resuming();
    let (mut reader, _) =
        interrupt_queries(&mut cluster, &failover_client, vec![range(&OracleQuery::default())]).await.remove(0);
    let mut last_error = None;
    while let Some(batch) = reader.next().await {
        last_error = batch.err();
    }
    let failure = last_error.expect("the result must end with an error");
    assert!(failure.kind == FailureKind::Unavailable && reader.footer().is_none(), "{failure:?}");
}
