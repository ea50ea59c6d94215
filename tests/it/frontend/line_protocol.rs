//! Tests writing line protocol over HTTP, with the requests that the clients of InfluxDB send.

use std::io::Write;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use overlay_cluster::tokens::{AccessRole, AccessToken};
use overlay_columnar::line_protocol::LISTED_LINES_MAX;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::table_scope::TableScope;
use overlay_core::api::write_report::WriteReport;
use overlay_frontend::lines::{BODY_BYTES_MAX, TEXT_BYTES_MAX};
use overlay_host::os;
use overlay_scheduler::share::{Flow, Share};
use overlay_transport::credential::{TOKEN_PREFIX, token_hash};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::http::{HttpResponse, get, read_response, send_request, with_headers};
use crate::support::client::sql;
use crate::support::cluster::{Cluster, Setup, TestTopology, wait_until};

/// A cluster whose node B, which is not the Leader, receives the lines.
struct Fixture {
    cluster: Cluster,
    address: String,
    device_address: String,
    key: String,
}

impl Fixture {
    async fn start() -> Fixture {
        Fixture::start_with(Setup::default()).await
    }

    async fn start_with(setup: Setup) -> Fixture {
        let setup = Setup { topology: TestTopology::Pair, days: 1, sites: 2, ..setup };
        let configure = |config: &mut serde_json::Value| {
            config["processes"]["B"]["device_address"] = json!("127.0.0.1:0");
            // By default, one of two members may write alone.
            config["write_mode"] = json!("majority");
        };
        let cluster = Cluster::start_with_overrides(setup, configure).await;
        let read = |path: &str| std::fs::read_to_string(cluster.dir().join("state").join(path)).expect(path);
        Fixture {
            address: cluster.node("B").address().to_owned(),
            device_address: read("nodes/B/device_address"),
            key: read("cluster.key").trim().to_owned(),
            cluster,
        }
    }

    /// Posts with the cluster key. Each of `headers` ends with a line break.
    async fn post(&self, target: &str, headers: &str, body: impl AsRef<[u8]>) -> HttpResponse {
        post(&self.address, target, &format!("Authorization: Token {}\r\n{headers}", self.key), body).await
    }

    async fn rows(&self, statement: &str) -> Vec<String> {
        self.cluster.query(sql(statement)).await.expect(statement).rows
    }

    /// Creates a token whose secret repeats `digit`, and returns the secret.
    async fn create_token(&self, digit: &str, role: AccessRole, tables: &[&str]) -> Result<String, Option<Reason>> {
        let secret = format!("{TOKEN_PREFIX}{}", digit.repeat(64));
        let token = AccessToken {
            is_revoked: false,
            hash: token_hash(&secret),
            name: digit.to_owned(),
            team: "all".into(),
            role,
            created_s: 0,
            expires_s: None,
            tables: TableScope::new(tables.iter().map(|table| (*table).to_owned()).collect()).unwrap(),
            device: None,
            person: None,
            is_for_sensors: false,
        };
        let created = self.cluster.client().node().members().create_access_token(token).await;
        created.map(|_| secret).map_err(|failure| failure.reason)
    }
}

fn request(target: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    // Devices address a node by a name that its configuration does not list.
    let head = format!("POST {target} HTTP/1.1\r\nHost: pi.local\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
    [head.as_bytes(), body].concat()
}

async fn post(address: &str, target: &str, headers: &str, body: impl AsRef<[u8]>) -> HttpResponse {
    let mut stream = TcpStream::connect(address).await.expect("a connection");
    let request = request(target, &format!("{headers}Connection: close\r\n"), body.as_ref());
    stream.write_all(&request).await.expect("the request can be sent");
    read_response(stream, Vec::new()).await
}

#[track_caller]
fn assert_stored(response: HttpResponse) {
    assert_eq!(response.status, 204, "{}", response.text());
}

#[track_caller]
fn rejected_lines(response: &HttpResponse) -> Vec<u64> {
    response.assert_rejected(400, "INVALID_ROWS");
    let body = response.json();
    assert!(body["error"].as_str().unwrap().starts_with("partial write") && body["message"] == body["error"], "{body}");
    body["data"].as_array().unwrap().iter().map(|entry| entry["line_number"].as_u64().unwrap()).collect()
}

const GZIP: &str = "Content-Encoding: gzip\r\n";

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_writes_and_merges_fields() {
    let fixture = Fixture::start().await;
    assert_stored(fixture.post("/write?db=x&rp=&precision=", "", "air,site=a v=1.5 1597453200000000000").await);
    assert_stored(fixture.post("/api/v2/write?org=&precision=ms", GZIP, gzip("air,site=a n=2i 1597453200000")).await);
    assert_stored(fixture.post("/api/v3/write_lp?db=x", "", "air,site=b,room=r s=\"x\",ok=t 1597453200\n").await);
    let select = "SELECT site, room, v, n, s, ok FROM air WHERE time = TIMESTAMPTZ '2020-08-15T01:00:00Z'";
    assert_eq!(fixture.rows(select).await, ["a|null|1.5|2|null|null", "b|r|null|null|x|true"]);
    fixture.post("/write?precision=days", "", "air v=1 1").await.assert_rejected(400, "QUERY");
    fixture.post("/write", GZIP, "air v=1").await.assert_rejected(400, "MALFORMED");
    fixture.post("/write", "Content-Encoding: br\r\n", "air v=1").await.assert_rejected(400, "MALFORMED");
}

#[tokio::test(flavor = "multi_thread")]
async fn measurements_that_share_a_table_keep_their_rows_and_get_the_arrival_time() {
    let fixture = Fixture::start().await;
    let before_s = os::unix_time().as_secs();
    for _ in 0..2 {
        assert_stored(fixture.post("/write", "", "ug_m3 v=1i\n\u{3bc}g/m³ v=2i\nUG/M3 v=3i").await);
    }
    let range = format!("to_timestamp({before_s}) AND to_timestamp({})", os::unix_time().as_secs() + 1);
    let select = format!("SELECT v, _measurement, count(*) FROM ug_m3 WHERE time BETWEEN {range} GROUP BY 1, 2");
    assert_eq!(fixture.rows(&select).await, ["1|null|2", "2|\u{3bc}g/m³|2", "3|UG/M3|2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn databases_and_retention_policies_keep_their_rows() {
    let fixture = Fixture::start().await;
    for (target, value) in [
        ("/write?db=home&rp=autogen", 1),
        ("/write?db=home&rp=daily", 2),
        ("/write?db=office", 3),
        // These two correct the first and the second row.
        ("/write", 4),
        ("/api/v2/write?bucket=home%2Fdaily", 5),
    ] {
        assert_stored(fixture.post(target, "", format!("air,site=a v={value}i 1597453200000000000")).await);
    }
    let rows = fixture.rows("SELECT v, _database, _retention_policy FROM air").await;
    assert_eq!(rows, ["3|office|null", "4|null|null", "5|null|daily"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn device_widens_an_imported_table_and_merges_no_keys() {
    let fixture = Fixture::start().await;
    // With this many rows, the import makes the constant columns tags, although they are not in the key.
    let rows: String = (0..40).map(|minute| format!("2020-08-15T01:{minute:02}:00Z,7,hall,38.5,60,\n")).collect();
    let history = format!("time,sensor,room,lat,humidity,pm10\n{rows}");
    let headers = format!("Host: localhost\r\nConnection: close\r\noverlay-key: {}", fixture.key);
    let head = format!("POST /api/v1/tables/air?key=sensor HTTP/1.1\r\n{headers}\r\nContent-Length: {}", history.len());
    let upload = format!("{head}\r\n\r\n{history}");
    assert_eq!(send_request(&fixture.address, &upload).await.status, 200);

    let target = format!("/write?p={}", fixture.create_token("1", AccessRole::Append, &["air"]).await.unwrap());
    let lines = "air,sensor=7,room=hall,lat=38.50 humidity=61 1597453200000000001\n\
                 air,sensor=7,room=hall humidity=61.5,pm10=4.5 1597453200000000002\n\
                 air,sensor=007,room=hall humidity=1 1597453200000000002\n\
                 air,sensor=7,room=attic humidity=2 1597453200000000002";
    assert_eq!(rejected_lines(&post(&fixture.device_address, &target, "", lines).await), [3, 4]);
    let other_room = "air,sensor=7,room=attic humidity=3 1597453200000000000";
    assert_eq!(rejected_lines(&fixture.post("/write", "", other_room).await), [1]);
    let select = "SELECT sensor, room, lat, humidity, pm10, count(*) FROM air GROUP BY 1, 2, 3, 4, 5";
    let expected = ["7|hall|38.5|60|null|40", "7|hall|38.5|61|null|1", "7|hall|null|61.5|4.5|1"];
    assert_eq!(fixture.rows(select).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_are_rounded_for_a_table_with_a_declared_key() {
    let fixture = Fixture::start().await;
    let history = "site,time,v\na,2020-08-15T01:00:00Z,1\n";
    let headers = format!("Host: localhost\r\nConnection: close\r\noverlay-key: {}", fixture.key);
    let head = format!("POST /api/v1/tables/air?key=site HTTP/1.1\r\n{headers}\r\nContent-Length: {}", history.len());
    assert_eq!(send_request(&fixture.address, &format!("{head}\r\n\r\n{history}")).await.status, 200);

    assert_stored(fixture.post("/write", "", "air,site=a v=2i 1597453200123456789").await);
    assert_stored(fixture.post("/write", "", "air,site=a v=3i 1597453200123456000").await);
    assert_eq!(fixture.rows("SELECT v FROM air").await, ["1", "3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_write_stores_the_valid_lines() {
    let fixture = Fixture::start().await;
    assert_stored(fixture.post("/write", "", "air,site=a v=1i").await);
    // The second line is malformed, the third has another type, and the fourth names a configured table.
    let body = "air,site=b v=2i\nair v=nan\nair,site=c v=\"x\"\nobservations v=1\nother v=5i";
    assert_eq!(rejected_lines(&fixture.post("/write", "", body).await), [2, 3, 4]);
    assert_eq!(fixture.rows("SELECT v FROM air UNION ALL SELECT v FROM other").await, ["1", "2", "5"]);

    let response = fixture.post("/write", "", "air\n".repeat(LISTED_LINES_MAX + 1)).await;
    assert_eq!(rejected_lines(&response).len(), LISTED_LINES_MAX);
    assert_eq!(response.json()["lines_rejected"], LISTED_LINES_MAX + 1);
    let metrics = send_request(&fixture.address, &get("/metrics")).await;
    let sample = format!("overlay_lines_rejected_total{{node=\"B\"}} {}\n", LISTED_LINES_MAX + 4);
    assert!(metrics.text().contains(&sample), "{}", metrics.text());
    let leader = fixture.cluster.metrics().await;
    assert!(leader.tail_rows > 0 && leader.tail_bytes > 0, "{leader:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_are_accepted_up_to_their_limits() {
    let fixture = Fixture::start().await;
    // The comment puts the two lines in different parts.
    let text = |table: &str, bytes: usize| {
        let start = format!("{table} v=1i 1597453200000000000\n#");
        let end = format!("\n{table} v=2i 1597453201000000000");
        format!("{start}{}{end}", "x".repeat(bytes - start.len() - end.len()))
    };
    assert_stored(fixture.post("/write", "", text("plain", BODY_BYTES_MAX)).await);
    assert_stored(fixture.post("/write", GZIP, gzip(&text("packed", TEXT_BYTES_MAX))).await);
    fixture.post("/write", "", text("large", BODY_BYTES_MAX + 1)).await.assert_rejected(413, "REQUEST_BYTES");
    fixture.post("/write", GZIP, gzip(&text("large", TEXT_BYTES_MAX + 1))).await.assert_rejected(413, "REQUEST_BYTES");
    assert_eq!(fixture.rows("SELECT v FROM plain UNION ALL SELECT v FROM packed").await, ["1", "1", "2", "2"]);
    assert!(fixture.cluster.query(sql("SELECT v FROM large")).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn body_of_several_parts_is_written_in_order() {
    let fixture = Fixture::start().await;
    let padding = "x".repeat(1000);
    let line = |number: u64| format!("air v={number}i,s=\"{padding}\" {}\n", 1_597_453_200 + number % 5000);
    let body = (0..10_000).map(line).collect::<String>() + "air v=t";
    assert_eq!(rejected_lines(&fixture.post("/write?precision=s", "", body).await), [10_001]);
    assert_eq!(fixture.rows("SELECT count(*), min(v) FROM air").await, ["5000|5000"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_beyond_the_memory_limit_wait() {
    let fixture = Fixture::start().await;
    // Each reserves memory for the largest text, and four reservations fit.
    let body = |site: usize| gzip(&format!("#{}\nair,site={site} v=1", "x".repeat(1 << 20)));
    let writes = (0..20).map(|site| fixture.post("/write", GZIP, body(site)));
    futures::future::join_all(writes).await.into_iter().for_each(assert_stored);
    assert_eq!(fixture.rows("SELECT count(*) FROM air").await, ["20"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writers_keep_their_connections() {
    let fixture = Fixture::start().await;
    let write = async |site: usize| {
        let mut stream = BufReader::new(TcpStream::connect(&fixture.address).await.unwrap());
        for _ in 0..2 {
            let body = format!("air,site={site} v=1");
            stream.write_all(&request(&format!("/write?p={}", fixture.key), "", body.as_bytes())).await.unwrap();
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                assert!(stream.read_line(&mut head).await.unwrap() > 0, "the connection was closed");
            }
            assert!(head.starts_with("HTTP/1.1 204"), "{head}");
        }
    };
    // Both ends of all connections must fit in the 1,024 descriptors that a test process may have.
    futures::future::join_all((0..200).map(write)).await;
    assert_eq!(fixture.rows("SELECT count(*) FROM air").await, ["400"]);
}

/// Returns the target and the headers for each way to present a secret.
fn presentations(secret: &str) -> [(String, String); 6] {
    let in_header = |value: String| ("/write?u=&p=".to_owned(), format!("Authorization: {value}\r\n"));
    let basic = |password: &str| format!("Basic {}", BASE64_STANDARD.encode(format!("user:{password}")));
    [
        in_header(format!("Token {secret}")),
        in_header(format!("Token user:{secret}")),
        in_header(format!("Bearer {secret}")),
        in_header(basic(secret)),
        (format!("/write?u=user&p={secret}"), String::new()),
        (format!("/write?p={secret}"), format!("Authorization: {}\r\n", basic("root"))),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_are_accepted_in_every_place_and_devices_need_a_token() {
    let fixture = Fixture::start().await;
    assert_eq!(fixture.create_token("0", AccessRole::Write, &[]).await, Err(Some(Reason::TokenRequest)));
    let token = fixture.create_token("1", AccessRole::Append, &[]).await.unwrap();
    let unknown = token.replace('1', "2");
    let wrong_key = "a".repeat(64);
    for (secret, statuses) in
        [(&token, [204, 204]), (&fixture.key, [204, 401]), (&unknown, [401; 2]), (&wrong_key, [401; 2])]
    {
        for (target, headers) in presentations(secret) {
            for (address, status) in [&fixture.address, &fixture.device_address].into_iter().zip(statuses) {
                let response = post(address, &target, &headers, "air v=1").await;
                assert_eq!(response.status, status, "{target} {headers}: {}", response.text());
                assert!(!response.text().contains(secret));
            }
        }
    }
    assert_eq!(fixture.rows("SELECT count(*) FROM air").await, ["18"]);

    let key_header = format!("overlay-key: {}\r\n", fixture.key);
    post(&fixture.device_address, "/write", &key_header, "").await.assert_rejected(401, "ACCESS_TOKEN");
    let token_header = format!("Authorization: Bearer {token}\r\n");
    for path in ["/api/v1/query?sql=SELECT+1", "/api/v1/tables/air", "/metrics", "/"] {
        assert_eq!(post(&fixture.device_address, path, &token_header, "").await.status, 404, "{path}");
    }
    fixture.cluster.client().node().members().revoke_access_token("1").await.unwrap();
    post(&fixture.device_address, "/write", &token_header, "air v=1").await.assert_rejected(401, "ACCESS_TOKEN");
}

#[tokio::test(flavor = "multi_thread")]
async fn append_token_writes_only_its_tables_and_changes_no_value() {
    let fixture = Fixture::start().await;
    let target =
        format!("/write?precision=s&p={}", fixture.create_token("1", AccessRole::Append, &["air"]).await.unwrap());
    let write = async |body: &str| post(&fixture.device_address, &target, "", body).await;
    write("other v=1i\nair v=1i 1597453200").await.assert_rejected(403, "FORBIDDEN");
    assert_stored(write("air v=1i 1597453200").await);
    assert_eq!(rejected_lines(&write("air v=2i 1597453200\nair v=3i 1597453201").await), [1]);
    assert_eq!(fixture.rows("SELECT v FROM air").await, ["1", "3"]);
}

async fn post_twenty(address: &str, target: &str, body: fn(usize) -> String) -> Vec<HttpResponse> {
    futures::future::join_all((0..20).map(|number| post(address, target, "", body(number)))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_keep_their_own_outcomes() {
    let fixture = Fixture::start().await;
    let target = format!("/write?p={}", fixture.create_token("1", AccessRole::Append, &["air"]).await.unwrap());
    post_twenty(&fixture.address, &target, |site| format!("air,site={site} v=1i 1"))
        .await
        .into_iter()
        .for_each(assert_stored);

    let corrections = post_twenty(&fixture.address, &target, |site| {
        format!("air,site={site} v=1i 2\nair,site={site} v={}i 1", site % 2)
    })
    .await;
    let typos = post_twenty(&fixture.address, &target, |site| {
        format!("air,site={site} v=1i 3\nair,site={site} v={} 4", ["x", "1i"][site % 2])
    })
    .await;
    for (site, response) in corrections.into_iter().chain(typos).enumerate() {
        if site % 2 == 0 { assert_eq!(rejected_lines(&response), [2]) } else { assert_stored(response) }
    }

    let rivals = post_twenty(&fixture.address, &target, |value| format!("air,site=x v={value}i 1")).await;
    let stored =
        Vec::from_iter((0..20).filter(|value: &usize| rivals[*value].status == 204).map(|value| value.to_string()));
    assert_eq!(fixture.rows("SELECT v FROM air WHERE site = 'x'").await, stored);

    post_twenty(&fixture.address, &target, |_| "air,site=y v=1i".to_owned()).await.into_iter().for_each(assert_stored);
    assert_eq!(fixture.rows("SELECT count(*), sum(v) FROM air WHERE site <> 'x'").await, ["90|90"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn complete_requests_are_written_although_the_client_hangs_up() {
    let fixture = Fixture::start().await;
    let target = format!("/write?precision=s&p={}", fixture.create_token("1", AccessRole::Append, &[]).await.unwrap());
    let line = |case: &str, time: u32| format!("air,kind={case} v=1 {}\n", 1_597_453_200 + time);
    let write = |case: &str, time: u32| request(&target, "", line(case, time).as_bytes());
    let chunked = |case: &str, end: &str| {
        let head = format!("POST {target} HTTP/1.1\r\nHost: pi.local\r\nTransfer-Encoding: chunked\r\n\r\n");
        format!("{head}{:x}\r\n{}\r\n{end}", line(case, 0).len(), line(case, 0)).into_bytes()
    };
    let send = async |address: &str, bytes: &[u8]| {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        stream.shutdown().await.unwrap();
        stream
    };
    let mut short = write("truncated", 0);
    short.pop();
    let half_closed = [(write("half_closed", 0), "204"), (short, "400"), (chunked("truncated", ""), "400")];
    for (bytes, status) in half_closed {
        let mut status_line = String::new();
        BufReader::new(send(&fixture.device_address, &bytes).await).read_line(&mut status_line).await.unwrap();
        assert!(status_line.contains(status), "{status_line}");
    }

    let large: String = (0..5000).map(|time| line("large", time)).collect();
    let pipelined: Vec<u8> = (0..5).flat_map(|time| write("pipelined", time)).collect();
    for bytes in [write("small", 0), chunked("chunked", "0\r\n\r\n"), request(&target, "", large.as_bytes()), pipelined]
    {
        drop(send(&fixture.device_address, &bytes).await);
    }
    let csv = "time,level\n2020-08-15T00:00:00Z,1\n";
    let headers = format!("Host: localhost\r\noverlay-key: {}\r\nContent-Length: {}", fixture.key, csv.len());
    drop(
        send(&fixture.address, format!("POST /api/v1/tables/levels HTTP/1.1\r\n{headers}\r\n\r\n{csv}").as_bytes())
            .await,
    );
    for (statement, count) in [("SELECT count(*) FROM air", "5008"), ("SELECT count(*) FROM levels", "1")] {
        wait_until("the rows are stored", async || match fixture.cluster.query(sql(statement)).await {
            Ok(result) if result.rows == [count] => Ok(()),
            outcome => Err(format!("{statement}: {:?}", outcome.map(|result| result.rows))),
        })
        .await;
    }
    assert_eq!(fixture.rows("SELECT count(*) FROM air WHERE kind = 'truncated'").await, ["0"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_reports_refusals_and_last_writes_without_secrets() {
    let mut fixture = Fixture::start().await;
    let token = fixture.create_token("1", AccessRole::Append, &["air"]).await.unwrap();
    let revoked = fixture.create_token("2", AccessRole::Append, &[]).await.unwrap();
    fixture.cluster.client().node().members().revoke_access_token("2").await.unwrap();
    let invalid = format!("air v=1\nair,key={token} v=\x1b");
    for (secret, body, status) in [
        (token.as_str(), invalid.as_str(), 400),
        (token.as_str(), "air v=2\nother v=3", 403),
        (revoked.as_str(), "private v=1", 401),
        ("mistyped", "private v=1", 401),
        ("mistyped", "private v=1", 401),
    ] {
        assert_eq!(post(&fixture.device_address, &format!("/write?p={secret}"), "", body).await.status, status);
    }
    for name in ["precision", "db"] {
        let target = format!("/write?p={token}&{name}=s?u=x;p=private");
        post(&fixture.device_address, &target, "", "air v=4").await.assert_rejected(400, "QUERY");
    }
    let metrics = send_request(&fixture.address, &get("/metrics")).await;
    for sample in ["writes_refused_total{node=\"B\"} 7\n", "writes_unauthenticated_total{node=\"B\"} 3\n"] {
        assert!(metrics.text().contains(sample), "{sample}");
    }

    let leader = fixture.cluster.node("A").address().to_owned();
    let report_request = with_headers(&get("/api/v1/writes"), &format!("overlay-key: {}", fixture.key));
    let response = send_request(&leader, &report_request).await;
    for hidden in [&token[4..30], &revoked[4..30], "mistyped", "private"] {
        assert!(!response.text().contains(hidden), "{}", response.text());
    }
    let report: WriteReport = serde_json::from_slice(&response.body).unwrap();
    let mut refusals: Vec<_> = report
        .refusals
        .iter()
        .map(|refusal| (refusal.token.as_deref(), &*refusal.reason, refusal.count, &*refusal.table, &*refusal.line))
        .collect();
    refusals.sort_unstable();
    let expected = [
        (None, "ACCESS_TOKEN", 2, "", ""),
        (Some("1"), "FORBIDDEN", 1, "other", "other v=3"),
        (Some("1"), "INVALID_ROWS", 1, "air", r"air,key=ovl_[hidden] v=\u{1b}"),
        (Some("1"), "QUERY", 1, "", ""),
        (Some("1"), "QUERY", 1, "", ""),
        (Some("2"), "ACCESS_TOKEN", 1, "", ""),
    ];
    assert_eq!(refusals, expected);
    assert_eq!((report.refusals[0].node.as_str(), report.refusals[0].address), ("B", Some([127, 0, 0, 1].into())));
    let tokens: Vec<_> = report.tokens.iter().map(|token| (&*token.state, token.last_write.is_some())).collect();
    assert_eq!(tokens, [("valid", true), ("revoked", false)]);
    let over_grpc = fixture.cluster.client().node().write_report(false, Duration::from_secs(10)).await.unwrap();
    assert_eq!(over_grpc.refusals.len(), expected.len());

    fixture.cluster.kill("B");
    assert_eq!(send_request(&leader, &report_request).await.json()["unreachable"], json!(["B"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_the_checks_of_clients() {
    let fixture = Fixture::start().await;
    for address in [&fixture.address, &fixture.device_address] {
        for (path, status) in [("/ping", 204), ("/ping?verbose=true", 200), ("/health", 200), ("/settings", 404)] {
            assert_eq!(send_request(address, &get(path)).await.status, status, "{path}");
        }
        assert!(send_request(address, &get("/ping")).await.header("x-influxdb-version").starts_with("1."));
    }
    assert_stored(fixture.post("/write", "", "\n").await);
    assert_stored(fixture.post("/api/v2/write?bucket=Home+Assistant", "", "").await);
    let created = fixture.post("/query", "", "q=CREATE+DATABASE+%22telegraf%22").await;
    assert_eq!(created.json(), json!({ "results": [{ "statement_id": 0 }] }));
    let listed = fixture.post("/query?q=show+databases&db=home", "", "").await;
    assert_eq!(listed.json()["results"][0]["series"][0]["values"], json!([["home"]]));
    for statement in ["SELECT+*+FROM+air", "CREATE+DATABASE+a;DROP+DATABASE+b"] {
        fixture.post(&format!("/query?q={statement}"), "", "").await.assert_rejected(400, "SQL_REFUSED");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_majority_is_a_temporary_failure() {
    let mut fixture = Fixture::start().await;
    assert_stored(fixture.post("/write", "", "air v=1").await);
    fixture.cluster.kill("A");
    let response = fixture.post("/write", "", "air v=2").await;
    assert_eq!(response.status, 503, "{}", response.text());
    assert!(response.header("retry-after").parse::<u64>().unwrap() > 0);
}

/// Twenty writes of one team wait for the Leader's only time slice when a query of another flow arrives.
#[tokio::test(flavor = "multi_thread")]
async fn query_overtakes_a_flood_of_writes() {
    const WRITES: usize = 20;
    let strategies = json!({ "fairness_strategy": "fair_queue" });
    let fixture = Fixture::start_with(Setup { strategies, limits: json!({ "threads": 1 }), ..Setup::default() }).await;
    let token = fixture.create_token("1", AccessRole::Append, &[]).await.unwrap();
    let leader = fixture.cluster.node("A");
    let held = Share { flow: Flow(Some("held".into())), client: 1, query: QueryId(0), weight: 1 };
    let time_slice = leader.pool().time_slice(&held).await;
    let write = |number: usize| {
        let address = leader.address().to_owned();
        let headers = format!("Authorization: Token {token}\r\n");
        let lines: String = (0..10_000).map(|time| format!("air,s={number} v=1 {time}\n")).collect();
        tokio::spawn(async move { assert_stored(post(&address, "/write?precision=s", &headers, lines).await) })
    };
    let writes: Vec<_> = (0..WRITES).map(write).collect();
    wait_until("every write waits for the CPU", async || match leader.pool().load() {
        (1, WRITES) => Ok(()),
        load => Err(format!("granted and waiting time slices: {load:?}")),
    })
    .await;
    let query = fixture.cluster.spawn_query(sql("SELECT 1"));
    wait_until("the query is admitted", async || match fixture.cluster.metrics().await.active_requests {
        0 => Err("no query runs".to_owned()),
        _ => Ok(()),
    })
    .await;
    drop(time_slice);
    assert_eq!(query.await.unwrap().unwrap().rows, ["1"]);
    let (_, waiting) = leader.pool().load();
    assert!(waiting > 0, "the query finished after all writes");
    for write in writes {
        write.await.unwrap();
    }
    let flows = leader.admission().flows;
    assert!(flows[&Flow(Some("all".into()))].cpu_charged > flows[&Flow(None)].cpu_charged, "{flows:?}");
}
