//! Tests the HTTP frontend: every format has the same rows, errors have the right status, and a truncated response
//! never appears complete.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::ipc::reader::StreamReader;
use bytes::Bytes;
use overlay_client::Client;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::FailureKind;
use overlay_transport::connector::Tcp;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::client::range;
use crate::support::cluster::{Cluster, Setup, TestTopology};
use crate::support::oracle::OracleQuery;
use crate::support::rows::{assert_same, row_strings};

/// A received HTTP response.
pub struct HttpResponse {
    pub status: u16,
    headers: String,
    pub body: Vec<u8>,
    /// False if a chunked body ended without its final chunk.
    pub is_complete: bool,
}

impl HttpResponse {
    /// Parses what a connection has yielded. Returns `None` if the header section is incomplete.
    pub fn parse(received: &[u8]) -> Option<HttpResponse> {
        let header_end = received.windows(4).position(|window| window == b"\r\n\r\n")?;
        let headers = String::from_utf8(received[..header_end].to_vec()).expect("valid UTF-8").to_lowercase();
        let status =
            headers.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("the response has a status code");
        let mut rest = &received[header_end + 4..];
        if !headers.contains("transfer-encoding: chunked") {
            return Some(HttpResponse { status, headers, body: rest.to_vec(), is_complete: true });
        }
        let mut body = Vec::new();
        while let Some(line_end) = rest.windows(2).position(|window| window == b"\r\n") {
            let chunk_len =
                usize::from_str_radix(std::str::from_utf8(&rest[..line_end]).expect("the chunk length is valid"), 16)
                    .expect("the chunk length is valid");
            if chunk_len == 0 {
                return Some(HttpResponse { status, headers, body, is_complete: true });
            }
            let chunk = &rest[line_end + 2..];
            if chunk.len() < chunk_len + 2 {
                break;
            }
            body.extend_from_slice(&chunk[..chunk_len]);
            rest = &chunk[chunk_len + 2..];
        }
        Some(HttpResponse { status, headers, body, is_complete: false })
    }

    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("valid UTF-8")
    }

    /// Returns the value of a header; name and value are in lower case.
    #[track_caller]
    pub fn header(&self, name: &str) -> String {
        let value = self.headers.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        value.unwrap_or_else(|| panic!("no {name}: {}", self.headers)).to_owned()
    }

    #[track_caller]
    pub fn assert_rejected(&self, status: u16, reason: &str) {
        assert_eq!(self.status, status, "{}", String::from_utf8_lossy(&self.body));
        let body = self.json();
        // On the line protocol routes, `error` is a string.
        assert_eq!(body.get("reason").unwrap_or(&body["error"]["reason"]), reason, "{}", self.text());
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }
}

pub async fn connect(address: &str, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.expect("a connection");
    stream.write_all(request.as_bytes()).await.expect("the request can be sent");
    stream
}

/// Sends a raw request and reads the response.
pub async fn send_request(address: &str, request: &str) -> HttpResponse {
    read_response(connect(address, request).await, Vec::new()).await
}

/// Sends a request to a node that may be down; returns `None` unless a status and the announced body length arrive.
pub async fn try_send_request(address: &str, request: &str) -> Option<HttpResponse> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    let mut received = Vec::new();
    stream.write_all(request.as_bytes()).await.ok()?;
    let _ = stream.read_to_end(&mut received).await;
    received.windows(4).position(|window| window == b"\r\n\r\n")?;
    let reply = read_response(stream, received).await;
    let has_length = reply.headers.contains("content-length") && !request.starts_with("HEAD");
    (!has_length || reply.header("content-length") == reply.body.len().to_string()).then_some(reply)
}

/// Reads the rest of a response; `received` contains the bytes read so far.
pub async fn read_response(mut stream: TcpStream, mut received: Vec<u8>) -> HttpResponse {
    // An aborted connection also ends the read, possibly with an error.
    let _ = stream.read_to_end(&mut received).await;
    HttpResponse::parse(&received).expect("the response has a complete header section")
}

pub fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
}

/// Adds header lines to a request made by [`get`].
pub fn with_headers(request: &str, headers: &str) -> String {
    request.replacen("Connection", &format!("{headers}\r\nConnection"), 1)
}

fn sorted(mut rows: Vec<String>) -> Vec<String> {
    rows.sort();
    rows
}

#[tokio::test]
async fn every_format_has_the_same_rows() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Pair, ..Setup::default() }).await;
    let address = cluster.node("A").address().to_owned();
    let columns = &["parameter", "concentration", "aqi"];
    let query =
        OracleQuery { parameter: Some("PM2.5"), min: Some(5.0), max: Some(35.0), columns, ..OracleQuery::default() };
    let expected = cluster.query(range(&query)).await.expect("the query succeeds").rows;
    assert!(expected.len() > 100, "{} rows", expected.len());
    let path = "/api/v1/query?parameter=pm2.5&min=5&max=35&columns=parameter,concentration,aqi&format=";
    for format in ["csv", "json", "jsonl", "arrow", "parquet"] {
        let reply = send_request(&address, &get(&format!("{path}{format}"))).await;
        assert!(reply.status == 200 && reply.is_complete, "{format}: {}", reply.headers);
        let batch_rows = |batches: Vec<RecordBatch>| batches.iter().flat_map(row_strings).collect::<Vec<_>>();
        let row = |cells: [&Value; 3]| cells.map(|cell| cell.to_string().trim_matches('"').to_owned()).join("|");
        let object_row = |object: &Value| row([&object["parameter"], &object["concentration"], &object["aqi"]]);
        let rows = match format {
            "csv" => {
                let cell = |cell: &str| match (cell, cell.parse::<f64>()) {
                    ("", _) => "null".to_owned(),
                    (_, Ok(number)) => number.to_string(),
                    (text, Err(_)) => text.to_owned(),
                };
                let lines = reply.text().lines().skip(1);
                lines.map(|line| line.split(',').map(cell).collect::<Vec<_>>().join("|")).collect()
            }
            "json" => reply.json().as_array().expect("the body is a JSON array").iter().map(object_row).collect(),
            "jsonl" => {
                let mut lines: Vec<Value> =
                    reply.text().lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
                let trailer = lines.pop().expect("the body ends with a status line");
                assert_eq!(
                    (&trailer["status"], &trailer["rows"]),
                    (&"ready".into(), &expected.len().into()),
                    "{trailer}"
                );
                assert!(trailer["coverage"]["answered"].as_u64() > Some(0), "{trailer}");
                lines.iter().map(object_row).collect()
            }
            "arrow" => {
                // The length is absent if a busy machine has delayed the last rows.
                if !reply.headers.contains("transfer-encoding: chunked") {
                    assert_eq!(reply.header("content-length"), reply.body.len().to_string());
                }
                let reader = StreamReader::try_new(reply.body.as_slice(), None).expect("the body is an Arrow stream");
                batch_rows(reader.collect::<Result<_, _>>().expect("the batches decode"))
            }
            _ => {
                let reader =
                    ParquetRecordBatchReaderBuilder::try_new(Bytes::from(reply.body)).expect("the file can be read");
                batch_rows(
                    reader
                        .build()
                        .expect("the reader can be created")
                        .collect::<Result<_, _>>()
                        .expect("the batches decode"),
                )
            }
        };
        // JSON and CSV write 5.0 where the oracle writes 5.
        let rows = rows.into_iter().map(|row: String| row.replace(".0|", "|")).collect();
        assert_same(&sorted(rows), &expected, format);
    }
    // The request that `read.csv` of R 4.2 sends.
    let r_request =
        format!("GET {path}csv HTTP/1.1\r\nHost: {address}\r\nUser-Agent: libcurl/7.88.1\r\nAccept: */*\r\n\r\n");
    // The connection stays open, so a second request closes it.
    let reply = send_request(&address, &format!("{r_request}{}", get("/api/v1/query?sql=SELECT+1"))).await;
    assert!(!reply.headers.contains("connection: close"), "{}", reply.headers);
    assert!(reply.is_complete && reply.text().lines().count() == expected.len() + 1, "{}", reply.headers);
    let sql = "SELECT count(*) AS n FROM observations";
    let post_request = format!(
        "POST /api/v1/query HTTP/1.1\r\nHost: {address}\r\nAccept: application/json\r\nConnection: close\r\n\
         Content-Length: {}\r\n\r\n{sql}",
        sql.len()
    );
    assert_eq!(send_request(&address, &post_request).await.json()[0]["n"], cluster.oracle.rows.len());
}

/// Polars and DuckDB read a URL with HEAD and Range requests.
#[tokio::test]
async fn byte_ranges_come_from_one_result() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Pair, ..Setup::default() }).await;
    let address = cluster.node("A").address().to_owned();
    let request = get("/api/v1/query.parquet?sql=SELECT+aqi+FROM+observations");
    let head = send_request(&address, &request.replace("GET", "HEAD")).await;
    let head_header = |name: &str| head.header(name);
    let length: usize = head_header("content-length").parse().expect("a number");
    assert!(head.status == 200 && head.body.is_empty() && head_header("accept-ranges") == "bytes");
    let fetch_range = async |headers: &str| {
        send_request(&address, &request.replace("Connection", &format!("{headers}\r\nConnection"))).await
    };
    let tail = fetch_range("Range: bytes=-8").await;
    assert_eq!((tail.status, &tail.body[4..]), (206, &b"PAR1"[..]), "{}", tail.headers);
    let middle = length / 2;
    let first = fetch_range(&format!("Range: bytes=0-{}", middle - 1)).await;
    let second = fetch_range(&format!("Range: bytes={middle}-\r\nIf-Range: {}", head_header("etag"))).await;
    assert!(second.headers.contains(&format!("content-range: bytes {middle}-{}/{length}", length - 1)));
    let file = Bytes::from([first.body, second.body].concat());
    let reader = ParquetRecordBatchReaderBuilder::try_new(file)
        .expect("the file can be read")
        .build()
        .expect("the reader can be created");
    let rows: usize = reader.map(|batch| batch.expect("the batch decodes").num_rows()).sum();
    assert_eq!(rows, cluster.oracle.rows.len());
    assert_eq!(fetch_range(&format!("Range: bytes={length}-{}", length + 5)).await.status, 416);
    // A recomputed result has the same ETag, so ranges of both can be combined. An open-ended range without a validator
    // might continue a different result, so it is rejected.
    let repeat_request = request.replace("?sql", "?client=another&sql").replace("GET", "HEAD");
    let repeat_headers = send_request(&address, &repeat_request).await.headers;
    assert!(repeat_headers.contains(&head_header("etag")), "{repeat_headers}");
    fetch_range("Range: bytes=100-").await.assert_rejected(412, "BYTE_RANGE");
    let whole = send_request(&address, &request).await;
    assert_eq!((whole.header("etag"), whole.body.len()), (head_header("etag"), length), "a GET after a HEAD");
    let mismatched_etag = fetch_range("Range: bytes=0-3\r\nIf-Range: \"another\"").await;
    assert_eq!((mismatched_etag.status, mismatched_etag.body.len()), (200, length));
}

#[tokio::test]
async fn rejects_byte_ranges_that_cannot_be_exact() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Embedded, ..Setup::default() }).await;
    let address = cluster.node("A").address().to_owned();
    let request = get("/api/v1/query.csv?parameter=PM2.5");
    assert_eq!(send_request(&address, &request).await.header("accept-ranges"), "none");
    // The first three ranges would resume the streamed response above, which cannot be reproduced exactly.
    for range in ["bytes=100-", "bytes=100-199", "bytes=100-\r\nIf-Match: *", "bytes=0-1,5-6", "bytes=9-1", "rows=0-1"]
    {
        for method in ["GET", "POST"] {
            let ranged = with_headers(&request, &format!("Range: {range}")).replacen("GET", method, 1);
            send_request(&address, &ranged).await.assert_rejected(412, "BYTE_RANGE");
        }
    }
    assert_eq!(send_request(&address, &with_headers(&request, "Range: bytes=0-")).await.status, 200);
    let partial = get("/api/v1/query.jsonl?allow_partial=true");
    send_request(&address, &with_headers(&partial, "Range: bytes=0-99")).await.assert_rejected(412, "BYTE_RANGE");
    // A non-deterministic result stays fixed for the range requests that follow one HEAD; the next HEAD recomputes it.
    let random_request = get("/api/v1/query.csv?sql=SELECT+random()");
    let fetch_etag = async || send_request(&address, &random_request.replacen("GET", "HEAD", 1)).await.header("etag");
    let tag = fetch_etag().await;
    assert_eq!(send_request(&address, &with_headers(&random_request, "Range: bytes=1-2")).await.header("etag"), tag);
    assert_ne!(fetch_etag().await, tag);
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs the host cache")]
async fn tz_selects_local_days_in_streamed_and_ranged_results() {
    let cluster = crate::queries::host_cache::start_with_host_cache().await;
    // B forwards to the Leader.
    let address = cluster.node("B").address().to_owned();
    let statement = "sql=SELECT+utc+FROM+observations+WHERE+utc::date+=+DATE+'2020-08-20'";
    let in_utc = cluster.oracle.rows.iter().filter(|row| row.date == "2020-08-20").count();
    let in_los_angeles = cluster.oracle.rows.iter().filter(|row| row.is_on_local_day()).count();
    for query in [statement, "from=2020-08-20&to=20200820&columns=utc"] {
        let mut tags = Vec::new();
        for (time_zone, offset, count) in [("UTC", "Z", in_utc), ("America/Los_Angeles", "-07:00", in_los_angeles)] {
            let streamed = get(&format!("/api/v1/query.csv?{query}&tz={time_zone}"));
            let form = format!("tz={time_zone}&{query}");
            let posted = get("/api/v1/query.csv").replacen("GET", "POST", 1);
            let posted = with_headers(&posted, &format!("Content-Length: {}", form.len())) + &form;
            let ranged = with_headers(&streamed, "Range: bytes=0-9999999");
            for (request, status) in [(&streamed, 200), (&posted, 200), (&ranged, 206)] {
                let reply = send_request(&address, request).await;
                assert_eq!(reply.status, status, "{request}: {}", reply.text());
                let times: Vec<&str> = reply.text().lines().skip(1).collect();
                assert_eq!(times.len(), count, "{request}");
                assert!(
                    times.iter().all(|time| time.starts_with("2020-08-20T") && time.ends_with(offset)),
                    "{times:?}"
                );
                tags.extend((status == 206).then(|| reply.header("etag")));
            }
        }
        assert_ne!(tags[0], tags[1]);
    }
    send_request(&address, &get("/api/v1/query?tz=Mars/Olympus")).await.assert_rejected(400, "QUERY");
}

#[tokio::test]
async fn never_drops_or_alters_a_parameter() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Embedded, ..Setup::default() }).await;
    let address = cluster.node("A").address().to_owned();
    let post = async |target: &str, body: &str| {
        let request = get(&format!("/api/v1/query{target}")).replacen("GET", "POST", 1);
        send_request(&address, &(with_headers(&request, &format!("Content-Length: {}", body.len())) + body)).await
    };
    for (target, body) in [
        ("?parameter=PM2.5&parameter=OZONE", ""),
        ("?parameter=PM2.5&p%61rameter=OZONE", ""),
        ("?limit=1", "limit=2"),
        ("?sql=SELECT+1", "SELECT 2"),
        ("?sql=SELECT+1", "sql=SELECT+2"),
        ("?site_contains=100%", ""),
        ("?site_contains=%zz", ""),
        ("?site_contains=%FF", ""),
        ("?parameter", ""),
        ("?as=", ""),
        (".csv?format=json", ""),
        ("", "sql=SELECT utc FROM observations WHERE site_name LIKE '%Dead%'"),
        ("", "sql=SELECT aqi + category FROM observations"),
    ] {
        println!("{target} {body}");
        post(target, body).await.assert_rejected(400, "QUERY");
    }
    let json = post("", r#"{"sql":"SELECT 1"}"#).await;
    json.assert_rejected(400, "QUERY");
    assert!(json.text().contains("JSON"), "{}", json.text());
    for body in ["SELECT '%De+é' AS t", "sql=SELECT+'%25De%2B%C3%A9'+AS+t", "sql=SELECT '%25De%2Bé' AS t"] {
        assert_eq!(post(".csv?format=csv&", body).await.text(), "t\n%De+é\n", "{body}");
    }
}

#[tokio::test]
async fn body_is_compressed_as_client_accepts() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Pair, ..Setup::default() }).await;
    let address = cluster.node("A").address().to_owned();
    let request = get("/api/v1/query?sql=SELECT+*+FROM+observations+ORDER+BY+full_aqs_id,parameter,utc");
    let plain = send_request(&address, &request).await;
    for encoding in ["gzip", "zstd"] {
        let encoded = send_request(
            &address,
            &request.replace("Connection", &format!("Accept-Encoding: {encoding}\r\nConnection")),
        )
        .await;
        assert!(
            encoded.is_complete && encoded.headers.contains(&format!("content-encoding: {encoding}")),
            "{}",
            encoded.headers
        );
        assert!(encoded.body.len() < plain.body.len() / 4, "{} bytes of {}", encoded.body.len(), plain.body.len());
        let mut text = Vec::new();
        match encoding {
            "gzip" => std::io::copy(&mut flate2::read::GzDecoder::new(encoded.body.as_slice()), &mut text),
            _ => std::io::copy(
                &mut zstd::Decoder::new(encoded.body.as_slice()).expect("the reader can be created"),
                &mut text,
            ),
        }
        .expect(encoding);
        assert_eq!(text, plain.body, "{encoding}");
    }
}

#[tokio::test]
async fn serves_error_statuses_health_and_metrics() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Pair, ..Setup::default() }).await;
    let [leader, worker] = ["A", "B"].map(|id| cluster.node(id).address().to_owned());
    for (address, path, status, reason) in [
        (&leader, "/api/v1/query?minimum=5", 400, "QUERY"),
        (&leader, "/api/v1/query?sql=SELECT+nothing+FROM+observations", 400, "QUERY"),
        (&leader, "/api/v1/query?sql=DROP+TABLE+observations", 400, "SQL_REFUSED"),
        (&leader, "/api/v1/query?allow_partial=true", 400, "QUERY"),
        // The Leader's error, forwarded by another node.
        (&worker, "/api/v1/query?sql=DROP+TABLE+observations", 400, "SQL_REFUSED"),
    ] {
        let reply = send_request(address, &get(path)).await;
        assert_eq!(
            (reply.status, &reply.json()["error"]["reason"]),
            (status, &reason.into()),
            "{path}: {}",
            reply.text()
        );
    }
    for path in ["/api/v1/query?sql=SELECT+1", "/api/v1/query?parameter=PM2.5&min=5&format=csv"] {
        let [direct, forwarded] = [send_request(&leader, &get(path)).await, send_request(&worker, &get(path)).await];
        let sorted = |text: &str| text.lines().map(str::to_owned).collect::<std::collections::BTreeSet<_>>();
        assert_eq!((forwarded.status, forwarded.is_complete), (200, true), "{}", forwarded.text());
        assert_eq!(sorted(forwarded.text()), sorted(direct.text()), "{path}");
    }
    // Byte ranges of one result may be fetched from different nodes.
    let range_request =
        get("/api/v1/query.parquet?parameter=PM2.5").replace("Connection", "Range: bytes=0-999\r\nConnection");
    let [direct, forwarded] =
        [send_request(&leader, &range_request).await, send_request(&worker, &range_request).await];
    assert_eq!((direct.status, forwarded.status), (206, 206));
    assert_eq!(forwarded.body, direct.body);
    let long_timeout_path = format!("/api/v1/query?sql=SELECT+1&timeout={}", "9".repeat(19));
    assert_eq!(
        send_request(&leader, &get(&long_timeout_path)).await.status,
        200,
        "an extremely long timeout is accepted"
    );
    let body = "x".repeat(300 << 10);
    let posted = format!("Content-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len());
    let posted = get("/api/v1/query").replace("GET", "POST").replace("Connection: close\r\n\r\n", &posted);
    assert_eq!(send_request(&leader, &posted).await.status, 413);
    assert_eq!(send_request(&leader, &get("/api/v1/query").replace("GET", "DELETE")).await.status, 405);
    let http_1_0_request = get("/api/v1/query?sql=SELECT+1").replace("HTTP/1.1", "HTTP/1.0");
    assert_eq!(
        send_request(&leader, &http_1_0_request).await.status,
        400,
        "HTTP/1.0 clients cannot detect a truncated response"
    );
    for path in ["/nothing", "/favicon.ico"] {
        assert_eq!(send_request(&leader, &get(path)).await.status, 404, "{path}");
    }
    assert_eq!(send_request(&worker, &get("/healthz")).await.text(), "ok\n");
    assert_eq!(send_request(&worker, &get("/readyz")).await.status, 200);
    assert_eq!(send_request(&worker, &get("/api/v1/status")).await.json()["process_id"], "B");
    let metrics = send_request(&worker, &get("/metrics")).await;
    let rows = cluster.oracle.rows.len();
    assert!(metrics.text().contains(&format!("overlay_rows_held{{node=\"B\"}} {rows}\n")), "{}", metrics.text());
}

/// Parameter values that look like SQL are treated as plain values.
#[tokio::test]
async fn parameter_values_cannot_inject_sql() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Embedded, ..Setup::default() }).await;
    let address = cluster.node("A").address().to_owned();
    for (name, value, status) in [
        ("parameter", "' OR 1=1 --", 200),
        ("agency", "' OR '1'='1", 200),
        ("site_contains", "' OR 1=1 --", 200),
        ("site_contains", "%", 200),
        ("table", "observations WHERE 1=1 --", 400),
        ("table", "observations; DROP TABLE observations", 400),
        ("columns", "aqi FROM observations --", 400),
        ("min", "0 OR 1=1", 400),
        ("as", "all' --", 400),
    ] {
        let encoded: String = value.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let reply = send_request(&address, &get(&format!("/api/v1/query?{name}={encoded}"))).await;
        assert_eq!(reply.status, status, "{name}={value}: {}", reply.text());
        assert!(status == 400 || reply.text().lines().count() == 1, "{name}={value}: {}", reply.text());
    }
    let count = send_request(&address, &get("/api/v1/query?sql=SELECT+count(*)+AS+n+FROM+observations")).await;
    assert_eq!(count.text(), format!("n\n{}\n", cluster.oracle.rows.len()));
}

#[tokio::test]
async fn dashboard_uses_only_existing_metrics() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Pair, ..Setup::default() }).await;
    cluster.query(crate::support::client::sql("SELECT 1")).await.expect("the query succeeds");
    let metrics = send_request(cluster.node("A").address(), &get("/metrics")).await;
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/grafana/overlay.json");
    let dashboard: Value =
        serde_json::from_str(&std::fs::read_to_string(path).expect("the file can be read")).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("the dashboard has panels");
    let expressions = panels.iter().flat_map(|panel| panel["targets"].as_array().expect("every panel has targets"));
    let expressions: Vec<&str> =
        expressions.map(|target| target["expr"].as_str().expect("every target has an expression")).collect();
    assert!(expressions.len() >= panels.len() && panels.len() > 10);
    for expression in expressions {
        let tokens = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let names: Vec<&str> = tokens.filter(|token| token.starts_with("overlay_")).collect();
        assert!(!names.is_empty(), "{expression}");
        for name in names {
            assert!(metrics.text().contains(&format!("\n{name}{{")), "{name} is not a metric: {expression}");
        }
    }
}

#[tokio::test]
async fn http_port_can_be_separate_or_off() {
    let mut cluster = Cluster::prepare(&Setup { topology: TestTopology::Pair, ..Setup::default() });
    let mut config = cluster.config_json.clone();
    config["processes"]["A"]["http_port"] = 0.into();
    config["processes"]["B"]["http_port"] = "off".into();
    cluster.configure(config);
    for id in cluster.ids() {
        cluster.start_node(&id).await;
    }
    cluster.wait_until_complete().await;
    let http_address = cluster.node("A").http_address().expect("the node has an HTTP address").to_owned();
    let recorded = std::fs::read_to_string(cluster.dir().join("state/nodes/A/http_address"))
        .expect("the node records its HTTP address");
    assert_eq!(recorded, http_address);
    let count_request = get("/api/v1/query?sql=SELECT+count(*)+FROM+observations");
    let [dedicated, shared] = [&http_address, &cluster.node("A").address().to_owned()];
    let replies = [send_request(dedicated, &count_request).await, send_request(shared, &count_request).await];
    assert!(replies.iter().all(|reply| reply.status == 200), "{}", replies[0].text());
    assert_eq!(replies[0].body, replies[1].body);
    let rejected =
        Client::new(&http_address).status(Duration::from_secs(5)).await.expect_err("the port serves only HTTP");
    assert_eq!(rejected.kind, FailureKind::Unavailable, "{rejected}");
    let client = Client::with_candidates(Arc::new(Tcp), vec![dedicated.clone(), shared.clone()]);
    client.status(Duration::from_secs(5)).await.expect("the client skips the HTTP port");
    for path in ["/api/v1/query?sql=SELECT+1", "/metrics", "/healthz"] {
        assert_eq!(send_request(cluster.node("B").address(), &get(path)).await.status, 404, "{path}");
    }
    cluster.kill("A");
    cluster.start_node(&"A".into()).await;
    assert_eq!(cluster.node("A").http_address(), Some(http_address.as_str()), "the address survives a restart");
}

#[tokio::test]
async fn default_http_port_is_grpc_port_plus_1000_if_free() {
    let mut cluster = Cluster::prepare(&Setup { topology: TestTopology::Embedded, ..Setup::default() });
    let listen = |port: u16| std::net::TcpListener::bind(("127.0.0.1", port));
    // Stay below the ephemeral port range.
    let port = (20_000..30_000).find(|port| listen(*port).and(listen(port + 1000)).is_ok()).expect("two free ports");
    let mut config = cluster.config_json.clone();
    config["processes"]["A"]["port"] = port.into();
    cluster.configure(config);
    for is_taken in [true, false] {
        let _taken = is_taken.then(|| listen(port + 1000).expect("the port is still free"));
        cluster.start_node(&"A".into()).await;
        let address = cluster.node("A").http_address().expect("the node has an HTTP address").to_owned();
        assert_eq!(address == format!("127.0.0.1:{}", port + 1000), !is_taken, "{address}");
        assert_eq!(send_request(&address, &get("/healthz")).await.status, 200);
        cluster.kill("A");
    }
}

/// Covers the requests that a page on another site can make a browser send.
#[tokio::test]
async fn rejects_cross_site_requests() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Pair, ..Setup::default() }).await;
    let address = cluster.node("A").address().to_owned();
    for path in ["/api/v1/query?sql=SELECT+1", "/api/v1/status", "/metrics"] {
        let request = get(path);
        assert_eq!(send_request(&address, &request).await.status, 200, "{path}");
        let foreign_host_request = request.replace("localhost", "example.org");
        assert_eq!(send_request(&address, &foreign_host_request).await.status, 421, "{path} with a foreign host name");
        for header in ["Origin: http://example.org", "Origin: null", "Sec-Fetch-Site: cross-site"] {
            let foreign = request.replace("Connection", &format!("{header}\r\nConnection"));
            assert_eq!(send_request(&address, &foreign).await.status, 403, "{path} with {header}");
        }
    }
    // An empty message is a valid shutdown request.
    let shutdown_request = "POST /overlay.v1.Overlay/Shutdown HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/grpc\r\n\
               Content-Length: 5\r\nConnection: close\r\n\r\n\0\0\0\0\0";
    assert_eq!(send_request(&address, shutdown_request).await.status, 505);
    assert_eq!(cluster.status("A").await.state, "ready");
}

#[tokio::test]
async fn interrupted_response_does_not_appear_complete() {
    let cluster = Cluster::start(Setup { topology: TestTopology::Embedded, ..Setup::default() }).await;
    let address = cluster.node("A").address().to_owned();
    // More data than can be buffered for a client that is not reading.
    let large_query = "SELECT+observations.*+FROM+observations+CROSS+JOIN+generate_series(1,100)+AS+times+(n)";
    let large_query =
        large_query.replace("generate_series(1,100)+AS", &format!("(VALUES+{})+AS", ["(1)"; 100].join(",")));
    let mut stream = connect(&address, &get(&format!("/api/v1/query?format=csv&sql={large_query}"))).await;
    let mut received = vec![0; 4096];
    let bytes = stream.read(&mut received).await.expect("the response starts");
    received.truncate(bytes);
    let head = String::from_utf8_lossy(&received).to_lowercase();
    let query_id = head
        .lines()
        .find_map(|line| line.strip_prefix("overlay-query-id: "))
        .expect("the response has a valid query id");
    cluster
        .client()
        .node()
        .cancel(query_id.parse::<QueryId>().expect("the response has a valid query id"))
        .await
        .expect("cancellation succeeds");
    let reply = read_response(stream, received).await;
    assert!(reply.status == 200 && !reply.is_complete, "{} bytes", reply.body.len());
}
