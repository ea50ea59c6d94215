//! Tests the API of the console: snapshots, the query log, system tables, strategies, sessions and allowed sites. The
//! pages, faults and loads are tested in `web/tests`.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use overlay_core::api::request::QuerySpec;
use overlay_core::api::snapshot::{ClusterSnapshot, LinkState, QueryDetail};
use overlay_frontend::http::EVENT_STREAMS_MAX;
use overlay_transport::access_policy::{HTTP_ROUTES, Permission};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::http::{HttpResponse, connect, get, send_request, with_headers};
use crate::support::client::{range, sql};
use crate::support::cluster::{Cluster, Setup, TestTopology, wait_until};
use crate::support::oracle::OracleQuery;

fn small(topology: TestTopology) -> Setup {
    Setup { topology, sites: 2, ..Setup::default() }
}

async fn get_json<T: serde::de::DeserializeOwned>(address: &str, path: &str) -> T {
    let response = send_request(address, &get(path)).await;
    serde_json::from_slice(&response.body).unwrap_or_else(|error| panic!("{error}: {}", response.text()))
}

/// Returns the header of a session that ends `seconds` from now.
fn session(cluster: &Cluster, seconds: u64) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("the clock is set");
    format!("overlay-session: {}", cluster.key().session_token(now + Duration::from_secs(seconds)))
}

async fn post(address: &str, path: &str, headers: &str, body: &str) -> HttpResponse {
    let request = with_headers(&get(path), &format!("{headers}\r\nContent-Length: {}", body.len()));
    send_request(address, &(request.replacen("GET", "POST", 1) + body)).await
}

/// Returns the rows of a statement as CSV lines, without the header.
async fn csv(address: &str, statement: &str) -> Vec<String> {
    let response = post(address, "/api/v1/query", "Accept: text/csv", statement).await;
    assert_eq!(response.status, 200, "{}", response.text());
    response.text().lines().skip(1).map(str::to_owned).collect()
}

/// Runs a query through node F, and returns its number of rows and its record.
async fn run_and_describe(cluster: &Cluster, parameters: &str) -> (usize, QueryDetail) {
    let address = cluster.node("F").address();
    let response = send_request(address, &get(&format!("/api/v1/query?{parameters}"))).await;
    let id = response.header("overlay-query-id");
    (response.text().lines().count() - 1, get_json(address, &format!("/api/v1/queries/{}", &id[..12])).await)
}

#[tokio::test]
#[ignore = "long"]
async fn every_node_reports_queries_and_failures_as_the_leader_sees_them() {
    let mut cluster = Cluster::start(Setup::default()).await;
    let address = cluster.node("F").address().to_owned();
    // This statement is the first request that makes the Leader connect to the members.
    assert_eq!(csv(&address, "SELECT count(uptime_ms) FROM system.nodes").await, ["6"]);
    let (rows, detail) = run_and_describe(&cluster, "parameter=OZONE&as=pink").await;
    assert_eq!((detail.summary.statement.as_str(), detail.summary.rows), ("range parameter=OZONE", rows as u64));
    assert_eq!(detail.chunks.iter().map(|chunk| chunk.rows).sum::<u64>(), rows as u64);
    assert_eq!(detail.coverage.map(|coverage| (coverage.answered, coverage.missing)), Some((12, 0)));
    assert_eq!(
        detail.scans.iter().map(|scan| scan.node.as_str()).collect::<BTreeSet<_>>(),
        ["B", "C", "D", "E", "F"].into()
    );
    for scan in &detail.scans {
        assert!(
            0.0 < scan.start_ms && scan.start_ms < scan.end_ms && scan.end_ms <= detail.summary.elapsed_ms,
            "{scan:?}"
        );
        assert!(scan.rows_scanned > 0 && scan.bytes_sent > 0, "{scan:?}");
    }
    assert!(detail.summary.routes.contains(&["A", "B", "C"].map(Into::into).into()), "{:?}", detail.summary);

    let values: Vec<String> = (0..200).map(|number| number.to_string()).collect();
    let statement = format!("sql=SELECT+*+FROM+observations+WHERE+aqi+IN+({})+ORDER+BY+aqi", values.join(","));
    let plan = run_and_describe(&cluster, &statement).await.1.plan;
    let leaf = plan.last().expect("the plan has operators");
    assert!(plan.iter().any(|operator| operator.operator == "SortExec") && leaf.depth > 0, "{plan:?}");
    assert!(leaf.operator == "OverlayScanExec" && leaf.details.len() < 300 && leaf.details.ends_with('…'), "{leaf:?}");

    wait_until("the cached snapshot has expired", async || {
        let snapshot: ClusterSnapshot = get_json(&address, "/api/v1/snapshot").await;
        (snapshot.queries.len() == 3).then_some(()).ok_or(format!("{snapshot:?}"))
    })
    .await;
    let snapshot: ClusterSnapshot = get_json(&address, "/api/v1/snapshot").await;
    assert_eq!((snapshot.served_by.as_str(), snapshot.reported_by.as_str()), ("F", "A"));
    assert_eq!((&snapshot.queries[1].id, snapshot.queries[1].team.as_str()), (&detail.summary.id, "pink"));
    assert_eq!(snapshot.links.iter().filter(|link| link.state == LinkState::Up && !link.adopted).count(), 6);
    let total_rows = csv(&address, "SELECT count(*) FROM observations").await;
    assert_eq!([snapshot.tables[0].rows.to_string()], total_rows[..]);
    assert_eq!(csv(&address, "SELECT sum(row_count) FROM system.partitions WHERE replicas = 1").await, total_rows);
    assert_eq!(csv(&address, "SELECT id FROM system.nodes WHERE is_leader").await, ["A"]);
    let statement =
        "SELECT state, row_count FROM system.queries WHERE team = 'pink' AND submitted > now() - interval '1 hour'";
    assert_eq!(csv(&address, statement).await, [format!("ready,{rows}")]);

    let lost = cluster.stored_dates("C").len() as u64;
    cluster.kill("C");
    wait_until("the snapshot shows the failure", async || {
        let snapshot: ClusterSnapshot = get_json(&address, "/api/v1/snapshot").await;
        let down: Vec<_> = snapshot.links.iter().filter(|link| link.state == LinkState::Down).collect();
        let silent: Vec<_> =
            snapshot.nodes.iter().filter(|node| node.metrics.is_none()).map(|node| node.id.as_str()).collect();
        let is_shown = matches!(down[..], [link] if link.b.as_str() == "C") && silent == ["C"];
        (is_shown && snapshot.tables[0].missing == lost).then_some(()).ok_or(format!("{snapshot:?}"))
    })
    .await;
}

#[tokio::test]
async fn system_tables_do_not_hide_tables_of_the_same_name() {
    let cluster = Cluster::start(small(TestTopology::Embedded)).await;
    let address = cluster.node("A").address();
    let operator = session(&cluster, 600);
    let preview = post(address, "/api/v1/tables/nodes?dry_run=true", &operator, "id,size\nx,1\ny,2\n").await.json();
    assert_eq!((&preview["version"], &preview["columns"][1]["type"]), (&Value::Null, &json!("BIGINT")), "{preview}");
    let path = "/api/v1/tables/nodes?dry_run=true&null=size%3D2&constant=n%3D7&file_column=f&file_name=rack.csv";
    let preview = post(address, path, &operator, "id,size\nx,1\ny,2\n").await.json();
    assert_eq!(preview["first_rows"][1], json!(["y", null, "7", "rack"]), "{preview}");
    assert_eq!(preview["preview"], json!(["Range of size: 1 to 1", "Range of n: 7 to 7"]));
    assert_eq!(preview["varying_columns"], json!(["id"]));
    assert_eq!(get_json::<Vec<Value>>(address, "/api/v1/tables").await.len(), 8, "only observations and its views");
    assert_eq!(post(address, "/api/v1/tables/nodes", &operator, "id,size\nx,1\ny,2\n").await.json()["version"], 1);
    assert_eq!(get_json::<Value>(address, "/api/v1/tables").await[1]["columns"][1]["name"], "size");
    for (statement, expected) in
        [("id FROM nodes WHERE size = 1", "x"), ("id FROM system.nodes", "A"), ("count(*) FROM system.nodes", "1")]
    {
        assert_eq!(csv(address, &format!("SELECT {statement}")).await, [expected]);
    }
    // No cache may return an earlier count.
    let count = async || csv(address, "SELECT count(*) FROM system.queries").await[0].parse::<u32>().expect("a count");
    assert_eq!(count().await + 1, count().await);
}

#[tokio::test]
async fn strategies_change_together_or_not_at_all() {
    let cluster = Cluster::start(Setup::default()).await;
    let address = cluster.node("F").address();
    let operator = session(&cluster, 600);
    let largest_chunk =
        async || run_and_describe(&cluster, "min=0").await.1.chunks.iter().map(|chunk| chunk.rows).max();
    post(address, "/api/v1/control?chunking=fixed&fairness=best", &operator, "").await.assert_rejected(400, "STRATEGY");
    post(address, "/api/v1/control?chunks=fixed", &operator, "").await.assert_rejected(400, "QUERY");
    assert!(largest_chunk().await > Some(200));
    let response = post(address, "/api/v1/control?chunking=fixed&forwarding=capacity", &operator, "").await;
    assert_eq!(response.json(), json!({ "forwarding": "capacity", "chunking": "fixed", "fairness": "strict" }));
    assert_eq!(largest_chunk().await, Some(200));
    assert_eq!(cluster.metrics().await.forwarding_strategy, "capacity");
}

#[tokio::test]
async fn an_operator_cancels_a_running_query_but_not_a_finished_result() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Pair, ..Setup::default() }).await;
    let address = cluster.node("B").address();
    let operator = session(&cluster, 600);
    let client = cluster.client();
    let slow =
        sql("SELECT count(*) FROM observations a, observations b, observations c WHERE a.aqi + b.aqi = c.aqi * c.aqi");
    let finished = QuerySpec { wait_for_totals: true, ..range(&OracleQuery::default()) };
    for (spec, expected) in [(finished, None), (slow, Some("cancelled by an operator"))] {
        let id = client.node().submit(spec, "test", None).await.expect("the query is admitted").id;
        assert_eq!(post(address, &format!("/api/v1/cancel/{}", id.prefix()), &operator, "").await.status, 204);
        let failure = client.node().chunk(id, 0, None, None).await.err();
        assert_eq!(failure.map(|failure| failure.message).as_deref(), expected);
        let snapshot = send_request(address, &get("/api/v1/snapshot")).await;
        assert!(!snapshot.text().contains(&id.to_string()), "the full id is secret");
    }
    post(address, "/api/v1/cancel/123456789abc", &operator, "").await.assert_rejected(404, "unknown");
}

#[tokio::test]
async fn changes_need_a_valid_session_and_a_post_from_the_same_origin() {
    let allow_sites = |config: &mut Value| {
        config["http_hosts"] = json!(["air.example.org"]);
        config["http_origins"] = json!(["https://notebook.example.org"]);
    };
    let cluster = Cluster::start_with_overrides(small(TestTopology::Embedded), allow_sites).await;
    let address = cluster.node("A").address();
    let operator = session(&cluster, 600);
    let allowed = "Origin: https://notebook.example.org";
    let other = "Origin: https://other.example.org";
    for (path, _) in HTTP_ROUTES
        .iter()
        .filter(|(_, permission)| !matches!(permission, Permission::Public | Permission::Status | Permission::Read))
    {
        let path = path.replace("{name}", "x");
        for headers in ["Accept: */*", &session(&cluster, 0), &format!("{operator}0")] {
            post(address, &path, headers, "").await.assert_rejected(401, "CLUSTER_KEY");
        }
        for origin in [allowed, other, "Sec-Fetch-Site: same-site"] {
            post(address, &path, &format!("{operator}\r\n{origin}"), "")
                .await
                .assert_rejected(403, "CROSS_SITE_REQUEST");
        }
        if path.starts_with("/device") {
            // A GET can write here, but only with the token of a device.
            let response = send_request(address, &with_headers(&get(&format!("{path}?pm25=1")), &operator)).await;
            assert!(response.status >= 400 && response.text().contains("token"), "{path}: {}", response.text());
            continue;
        }
        let status = send_request(address, &with_headers(&get(&path), &operator)).await.status;
        assert_eq!(
            status == 405,
            ![
                "/api/v1/session",
                "/api/v1/logs/x",
                "/api/v1/publish/x",
                "/api/v1/writes",
                "/api/v1/devices",
                "/api/v1/people",
                "/api/v1/backups",
                "/api/v1/jobs/x",
                "/api/v1/notifications",
                "/query"
            ]
            .contains(&&*path),
            "{path}: {status}"
        );
    }

    let query = get("/api/v1/query?sql=SELECT+1");
    for (request, status) in [(query.clone(), 200), (query.replacen("GET", "OPTIONS", 1), 204)] {
        let response = send_request(address, &with_headers(&request, allowed)).await;
        assert_eq!((response.status, &*response.header("access-control-allow-origin")), (status, &allowed[8..]));
        let response = send_request(address, &with_headers(&request, other)).await;
        assert!(response.status == 403 && response.text().contains("http_origins"), "{}", response.text());
    }
    assert_eq!(send_request(address, &query.replace("localhost", "air.example.org")).await.status, 200);
    let response = send_request(address, &query.replace("localhost", "other.example.org")).await;
    assert!(response.status == 421 && response.text().contains("http_hosts"), "{}", response.text());
    // A browser sends no `Sec-Fetch-Site` to a remote node over plain HTTP.
    let own_script = "User-Agent: Mozilla/5.0\r\nAccept-Language: en\r\nX-Requested-With: overlay";
    assert_eq!(send_request(address, &with_headers(&query, own_script)).await.status, 200);

    let page = send_request(address, &get("/")).await;
    assert!(page.text().to_lowercase().starts_with("<!doctype html>"), "{}", page.text());
    let policy = "default-src 'self'; style-src 'self' 'unsafe-inline'; frame-ancestors 'none'";
    assert_eq!(page.header("content-security-policy"), policy);
}

#[tokio::test]
async fn loads_and_event_streams_are_bounded() {
    let mut cluster = Cluster::start(small(TestTopology::Embedded)).await;
    let address = cluster.node("A").address().to_owned();
    let operator = session(&cluster, 600);
    for parameters in
        ["rates=all:501&duration_s=1", "rates=all:1&duration_s=301", "rates=all:NaN&duration_s=1", "rates=all:1"]
    {
        post(&address, &format!("/api/v1/load?{parameters}"), &operator, "SELECT 1")
            .await
            .assert_rejected(400, "QUERY");
    }
    // The limits themselves are valid, but a node within the test process has no command line.
    post(&address, "/api/v1/load?rates=all:500&duration_s=300", &operator, "SELECT 1")
        .await
        .assert_rejected(409, "COMMAND");

    let mut streams = Vec::new();
    for _ in 0..EVENT_STREAMS_MAX {
        let mut lines = BufReader::new(connect(&address, &get("/api/v1/events")).await).lines();
        while !lines.next_line().await.expect("a line").expect("an event").starts_with("data: {\"time_ms\"") {}
        streams.push(lines);
    }
    send_request(&address, &get("/api/v1/events")).await.assert_rejected(429, "EVENT_STREAMS");
    // Open streams must not delay a shutdown.
    cluster.drain("A").await;
    let mut lines = streams.remove(0);
    let mut rest = Vec::new();
    while let Ok(Some(line)) = lines.next_line().await {
        rest.push(line);
    }
    assert!(rest.ends_with(&["0".to_owned(), String::new()]), "the stream was aborted: {rest:?}");
}

#[test]
fn openapi_describes_every_api_route() {
    let openapi: Value =
        serde_json::from_str(include_str!("../../../crates/server/frontend/src/http/openapi.json")).expect("JSON");
    let paths =
        HTTP_ROUTES.iter().map(|(path, _)| *path).filter(|path| path.starts_with("/api/") && !path.contains('.'));
    assert_eq!(paths.filter(|path| openapi["paths"][path].is_null()).collect::<Vec<_>>(), [""; 0]);
}
