//! A direct read has the rows of the ordinary query, and is served by the replica nodes.

use arrow::array::RecordBatch;
use arrow_flight::FlightEndpoint;
use arrow_flight::flight_service_client::FlightServiceClient;
use futures::TryStreamExt;
use serde_json::json;

use super::flight_sql::{Driver, connect};
use super::http::send_request;
use crate::malformed::raw::small_window_channel;
use crate::support::client::sql;
use crate::support::cluster::{Cluster, Setup, TestTopology, wait_until};
use crate::support::rows::{assert_same, row_strings};

async fn driver(cluster: &Cluster, id: &str) -> Driver {
    let mut driver = connect(cluster.node(id).address()).await;
    driver.set_header("overlay-direct-rows", "1");
    driver.set_header("overlay-team", "pink");
    driver
}

/// Reads every endpoint from one of its locations, and returns the sorted rows.
async fn read(endpoints: &[FlightEndpoint], location: usize) -> Vec<String> {
    let mut rows = Vec::new();
    for endpoint in endpoints {
        let mut node = connect(endpoint.location[location].uri.strip_prefix("grpc+tcp://").unwrap()).await;
        let batches = node.do_get(endpoint.ticket.clone().unwrap()).await.unwrap();
        rows.extend(batches.try_collect::<Vec<RecordBatch>>().await.unwrap().iter().flat_map(row_strings));
    }
    rows.sort();
    rows
}

#[tokio::test]
#[ignore = "long"]
async fn every_replica_serves_its_tickets_without_the_leader() {
    let mut cluster = Cluster::start(Setup { replicas: json!(2), ..Setup::default() }).await;
    // B forwards to the Leader.
    let mut driver = driver(&cluster, "B").await;
    let mut endpoints = Vec::new();
    let mut expected = Vec::new();
    for (statement, count) in [
        ("SELECT aqi FROM observations WHERE false", 1),
        ("SELECT aqi FROM observations WHERE aqi > 30000", 1),
        ("SELECT upper(site_name), 2 * aqi FROM observations WHERE utc < '2020-08-18' AND aqi % 2 = 0", 3),
        ("SELECT * FROM observations", 12),
    ] {
        endpoints = driver.execute(statement.to_owned(), None).await.expect(statement).endpoint;
        expected = cluster.query(sql(statement)).await.unwrap().rows;
        assert_eq!(endpoints.len(), count, "{statement}");
        assert_same(&read(&endpoints, 0).await, &expected, statement);
    }
    let charged =
        async || cluster.metrics().await.flows.into_iter().find(|flow| flow.flow == "pink").unwrap().charged_us;
    let before = charged().await;
    read(&endpoints, 0).await;
    wait_until("the team is charged", async || (charged().await > before + 1000).then_some(()).ok_or(String::new()))
        .await;
    cluster.kill("A");
    assert_same(&read(&endpoints, 1).await, &expected, "the second replicas");
}

#[tokio::test]
async fn rejects_other_statements_changed_tickets_and_missing_rows() {
    let mut cluster = Cluster::start(Setup::default()).await;
    let mut driver = driver(&cluster, "A").await;
    for statement in [
        "SELECT count(*) FROM observations",
        "SELECT DISTINCT aqi FROM observations",
        "SELECT aqi FROM observations LIMIT 5",
        "SELECT aqi FROM observations ORDER BY 1",
        "SELECT aqi FROM observations WHERE random() < 0.5",
        "SELECT now() FROM observations",
        "SELECT aqi FROM observations WHERE aqi > (SELECT avg(aqi) FROM observations)",
        "SELECT 1",
    ] {
        let error = driver.execute(statement.to_owned(), None).await.expect_err(statement).to_string();
        assert!(error.contains("only filter and project"), "{statement}: {error}");
    }
    let info = driver.execute("SELECT aqi FROM observations".to_owned(), None).await.unwrap();
    let ticket = info.endpoint[0].ticket.clone().unwrap();
    let mut changed = ticket.ticket.to_vec();
    let team = changed.windows(4).position(|text| text == b"pink").unwrap();
    changed[team] = b'l';
    assert!(driver.do_get(arrow_flight::Ticket::new(changed)).await.unwrap_err().to_string().contains("TICKET"));

    ["B", "C"].into_iter().for_each(|id| cluster.kill(id));
    let error = driver.do_get(ticket).await.unwrap().try_collect::<Vec<_>>().await.unwrap_err().to_string();
    assert!(error.contains("MISSING_PARTITIONS"), "{error}");
}

#[tokio::test]
async fn limits_concurrent_reads_and_frees_the_slots_of_abandoned_ones() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Embedded, sites: 100, ..Setup::default() }).await;
    let mut driver = connect(cluster.node("A").address()).await;
    driver.set_header("overlay-direct-rows", "1000000");
    let info = driver.execute("SELECT * FROM observations".to_owned(), None).await.unwrap();
    let ticket = || info.endpoint[0].ticket.clone().unwrap();
    let mut slow_client = FlightServiceClient::new(small_window_channel(cluster.node("A").address()));
    let mut unread = Vec::new();
    for _ in 0..32 {
        unread.push(slow_client.do_get(ticket()).await.unwrap());
    }
    assert!(driver.do_get(ticket()).await.unwrap_err().to_string().contains("32 direct reads"));
    driver.set_header("overlay-team", "all");
    let other_team = driver.execute("SELECT aqi FROM observations".to_owned(), None).await.unwrap();
    assert_eq!(read(&other_team.endpoint, 0).await.len(), cluster.oracle.rows.len());
    unread.pop();
    wait_until("a slot is free", async || driver.do_get(ticket()).await.map(drop).map_err(|error| error.to_string()))
        .await;
}

/// The tail exists only on the Leader, which stores no partitions here.
#[tokio::test]
#[ignore = "long"]
async fn mesh_and_direct_reads_include_the_tail() {
    let cluster =
        Cluster::start_with_overrides(Setup::default(), |config| config["strategies"]["exchange"] = json!("mesh"))
            .await;
    let key = std::fs::read_to_string(cluster.dir().join("state/cluster.key")).unwrap();
    let write = async |value: u64| {
        let line = format!("t,s=x v={value}i {}", 1_597_500_000 + value);
        let headers = format!("Host: localhost\r\nConnection: close\r\nAuthorization: Token {}", key.trim());
        let request =
            format!("POST /write?precision=s HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{line}", line.len());
        // D is several links away from the Leader.
        assert_eq!(send_request(cluster.node("D").address(), &request).await.status, 204);
    };
    write(1).await;
    let endpoints = driver(&cluster, "B").await.execute("SELECT v FROM t".to_owned(), None).await.unwrap().endpoint;
    write(2).await;
    assert_eq!(read(&endpoints, 0).await, ["1"]);
    let joined = cluster.query(sql("SELECT a.v, b.v FROM t a JOIN t b USING (s)")).await.unwrap();
    assert_eq!(joined.rows, ["1|1", "1|2", "2|1", "2|2"]);
    assert_eq!((joined.footer.coverage.answered, joined.footer.work.len() >= 6), (2, true));
}
