//! Tests writing through HTTP and Flight SQL: an upload is applied completely and once, or not at all.

use std::io::Write;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, NullArray, RecordBatch};
use arrow::ipc::writer::StreamWriter;
use arrow_flight::sql::TableExistsOption::{self, Append, Replace};
use arrow_flight::sql::TableNotExistOption::{self, Create};
use arrow_flight::sql::{CommandStatementIngest, DoPutUpdateResult, ProstMessageExt, TableDefinitionOptions};
use arrow_flight::utils::batches_to_flight_data;
use arrow_flight::{FlightData, FlightDescriptor};
use futures::{Stream, StreamExt, future, stream};
use overlay_client::tables::new_change_id;
use overlay_cluster::tables::TableEntry;
use overlay_frontend::upload::UPLOAD_BYTES_MAX;
use overlay_node::write::entry::importer::{REQUESTS_MAX, SMALL_UPLOAD_BYTES, UPLOADS_MAX};
use overlay_transport::MESSAGE_BYTES_MAX;
use overlay_transport::services::TableEdit;
use prost::Message;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Status;
use tonic_types::StatusExt;

use super::flight_sql;
use super::http::{HttpResponse, connect, read_response, send_request};
use crate::support::client::sql;
use crate::support::cluster::{Cluster, Setup, TestTopology};

const CSV: &str = "at,sensor,level\n2020-08-15T01:00:00Z,a,1.5\n2020-08-15T01:00:00Z,b,2.5\n";

/// A cluster whose node B, which is not the Leader, receives the uploads.
pub struct Fixture {
    pub cluster: Cluster,
    address: String,
    pub key: String,
}

impl Fixture {
    pub async fn start() -> Fixture {
        let cluster =
            Cluster::start(Setup { topology: TestTopology::Pair, days: 1, sites: 2, ..Setup::default() }).await;
        let key = std::fs::read_to_string(cluster.dir().join("state/cluster.key")).expect("the key file exists");
        Fixture { address: cluster.node("B").address().to_owned(), key: key.trim().to_owned(), cluster }
    }

    /// Returns the head of a request. Each of `headers` ends with a line break.
    fn head(&self, target: &str, headers: &str, length: usize) -> String {
        let fixed = format!("Host: localhost\r\noverlay-key: {}\r\nContent-Length: {length}", self.key);
        format!("POST /api/v1/tables/{target} HTTP/1.1\r\n{headers}{fixed}\r\n\r\n")
    }

    pub async fn post(&self, target: &str, headers: &str, body: impl AsRef<[u8]>) -> HttpResponse {
        let mut stream = TcpStream::connect(&self.address).await.expect("a connection");
        let request = [self.head(target, headers, body.as_ref().len()).as_bytes(), body.as_ref()].concat();
        stream.write_all(&request).await.expect("the request can be sent");
        read_response(stream, Vec::new()).await
    }

    /// Starts a request, and returns when the node waits for its body.
    async fn begin_post(&self, target: &str, length: usize) -> TcpStream {
        let mut stream = connect(&self.address, &self.head(target, "Expect: 100-continue\r\n", length)).await;
        let mut interim = [0; 25];
        stream.read_exact(&mut interim).await.expect("an interim response");
        assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
        stream
    }

    /// Calls `DoPut` and returns the reported number of rows.
    async fn put(&self, key: &str, messages: impl Stream<Item = FlightData> + Send + 'static) -> Result<i64, Status> {
        let mut request = tonic::Request::new(messages);
        request.metadata_mut().insert("overlay-key", key.parse().expect("the key is ASCII"));
        let mut driver = flight_sql::connect(&self.address).await;
        let result = driver.inner_mut().do_put(request).await?.into_inner().message().await?.expect("a result");
        Ok(DoPutUpdateResult::decode(result.app_metadata).expect("the result decodes").record_count)
    }

    pub async fn ingest(&self, command: CommandStatementIngest, batches: &[RecordBatch]) -> Result<i64, Status> {
        self.put(&self.key, stream::iter(messages(&command, batches))).await
    }

    pub async fn rows(&self, statement: &str) -> Vec<String> {
        self.cluster.query(sql(statement)).await.expect(statement).rows
    }

    async fn edit(&self, table: &str, edit: TableEdit) {
        self.cluster.client().edit_table(table, &edit, new_change_id().unwrap()).await.expect("the edit succeeds");
    }

    async fn has_table(&self, table: &str) -> bool {
        let tables = self.cluster.client().node().tables().list().await.expect("the tables can be listed");
        tables.iter().any(|(name, _)| name == table)
    }
}

/// Returns the numbers of inserted, updated, unchanged and rejected rows.
#[track_caller]
pub fn counts(response: &HttpResponse) -> [u64; 4] {
    assert_eq!(response.status, 200, "{}", response.text());
    let count = |name| response.json()[format!("rows_{name}")].as_u64().expect("a count");
    ["inserted", "updated", "unchanged", "rejected"].map(count)
}

pub fn command(table: &str, if_not_exist: TableNotExistOption, if_exists: TableExistsOption) -> CommandStatementIngest {
    let options = TableDefinitionOptions { if_not_exist: if_not_exist as i32, if_exists: if_exists as i32 };
    CommandStatementIngest { table_definition_options: Some(options), table: table.to_owned(), ..Default::default() }
}

fn messages(command: &CommandStatementIngest, batches: &[RecordBatch]) -> Vec<FlightData> {
    let mut messages = batches_to_flight_data(&batches[0].schema(), batches.to_vec()).expect("the batches encode");
    messages[0].flight_descriptor = Some(FlightDescriptor::new_cmd(command.as_any().encode_to_vec()));
    messages
}

fn numbers(values: impl IntoIterator<Item = i64>) -> RecordBatch {
    RecordBatch::try_from_iter([("n", Arc::new(Int64Array::from_iter_values(values)) as ArrayRef)]).expect("a batch")
}

#[track_caller]
fn reason(result: Result<i64, Status>) -> String {
    let status = result.expect_err("the call fails");
    status.get_details_error_info().map_or_else(|| format!("{:?}", status.code()), |info| info.reason)
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_may_ask_for_the_arrival_time() {
    let fixture = Fixture::start().await;
    let before_s = overlay_host::os::unix_time().as_secs();
    let target = "levels?key=sensor&arrival_time=time";
    let first =
        fixture.post(target, "", r#"{"sensor": "a", "level": 1.5, "calibrated": "2020-08-15T01:00:00Z"}"#).await;
    assert_eq!((counts(&first), &first.json()["time"]), ([1, 0, 0, 0], &json!("time")));
    assert_eq!(counts(&fixture.post(target, "", "sensor,level\na,2.5\n").await), [1, 0, 0, 0]);
    for _ in 0..2 {
        assert_eq!(
            counts(&fixture.post(target, "Idempotency-Key: 1\r\n", "sensor,level\na,3.5\n").await),
            [1, 0, 0, 0]
        );
    }
    let after_s = overlay_host::os::unix_time().as_secs() + 1;
    let select =
        format!("SELECT level FROM levels WHERE time BETWEEN to_timestamp({before_s}) AND to_timestamp({after_s})");
    assert_eq!(fixture.rows(&select).await, ["1.5", "2.5", "3.5"]);
    fixture.post("levels?arrival_time=at", "", CSV).await.assert_rejected(400, "QUERY");
}

#[tokio::test(flavor = "multi_thread")]
async fn http_creates_upserts_and_replaces() {
    let fixture = Fixture::start().await;
    assert_eq!(counts(&fixture.post("levels?key=sensor", "Content-Type: text/csv\r\n", CSV).await), [2, 0, 0, 0]);

    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    for (sensor, level) in [("a", 1.5), ("b", 3.5), ("c", 4.5)] {
        writeln!(gzip, "{}", json!({ "at": "2020-08-15T01:00:00Z", "sensor": sensor, "level": level })).unwrap();
    }
    assert_eq!(
        counts(&fixture.post("levels", "Content-Encoding: gzip\r\n", gzip.finish().unwrap()).await),
        [1, 1, 1, 0]
    );
    let select = "SELECT sensor, level FROM levels WHERE \"at\" = TIMESTAMPTZ '2020-08-15T01:00:00Z'";
    assert_eq!(fixture.rows(select).await, ["a|1.5", "b|3.5", "c|4.5"]);

    let target =
        "levels?replace=true&time=at&time_format=%25d.%25m.%25Y+%25H:%25M&time_zone=Europe/Berlin&null=-1&null=-2";
    let local = "at,sensor,level\n15.08.2020 03:00,d,-1\n15.08.2020 03:00,e,-2\n15.08.2020 03:00,f,0.5\n";
    assert_eq!(counts(&fixture.post(target, "", local).await), [3, 0, 0, 0]);
    assert_eq!(fixture.rows(select).await, ["d|null", "e|null", "f|0.5"]);
    assert_eq!(
        counts(&fixture.post("levels", "", "at,sensor,level\n2020-08-15T01:00Z,f,1\n").await),
        [0, 1, 0, 0],
        "the key stays"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn http_applies_an_idempotency_key_once_per_table() {
    let fixture = Fixture::start().await;
    let first = "Idempotency-Key: 1\r\n";
    let second = "Idempotency-Key: 2\r\n";
    for (table, headers, total) in [
        ("one", first, "2"),
        ("one", first, "2"),
        ("one", second, "4"),
        ("one", "", "6"),
        ("one", first, "6"),
        ("two", first, "2"),
    ] {
        assert_eq!(counts(&fixture.post(table, headers, CSV).await), [2, 0, 0, 0]);
        assert_eq!(fixture.rows(&format!("SELECT count(*) FROM {table}")).await, [total], "{table} {headers}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn idempotency_key_ends_with_its_rows() {
    let fixture = Fixture::start().await;
    let key = "Idempotency-Key: 1\r\n";
    let load = async |table: &str, total: &str| {
        assert_eq!(counts(&fixture.post(table, key, CSV).await), [2, 0, 0, 0]);
        assert_eq!(fixture.rows(&format!("SELECT count(*) FROM {table}")).await, [total]);
    };
    load("t", "2").await;
    fixture.edit("t", TableEdit::Remove).await;
    load("t", "2").await;
    fixture.edit("t", TableEdit::Rename("renamed".into())).await;
    load("t", "2").await;
    load("renamed", "2").await;
    counts(&fixture.post("t?replace=true", "", CSV).await);
    load("t", "4").await;
    for (target, body) in [("t", &*CSV.replace("1.5", "7.5")), ("t?replace=true", CSV), ("t?null=1.5", CSV)] {
        let response = fixture.post(target, key, body).await;
        assert!(response.status == 400 && response.text().contains("use a new key"), "{}", response.text());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_rows_are_rejected() {
    let fixture = Fixture::start().await;
    counts(&fixture.post("t", "", CSV).await);
    fixture.edit("t", TableEdit::Retain("7d".parse().ok())).await;
    let mixed = format!("{CSV}2099-01-01T00:00:00Z,c,3.5\n");
    for (target, body) in [("t", &*mixed), ("t?replace=true&skip_invalid=true", CSV)] {
        let response = fixture.post(target, "", body).await;
        assert!(response.status == 400 && response.text().contains("INVALID_ROWS"), "{}", response.text());
    }
    let times: ArrayRef = Arc::new(arrow::array::TimestampSecondArray::from(vec![5]).with_timezone("UTC"));
    let batch = RecordBatch::try_from_iter([("at", times)]).unwrap();
    let status = fixture.ingest(command("t", Create, Append), &[batch]).await.unwrap_err();
    assert!(status.message().contains("1 of 1 row has expired"), "{status}");
    assert_eq!(counts(&fixture.post("t?skip_invalid=true", "", mixed).await), [1, 0, 0, 2]);
    assert_eq!(fixture.rows("SELECT sensor FROM t").await, ["c"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_http_uploads_change_nothing() {
    let fixture = Fixture::start().await;
    let unsigned = fixture.head("levels", "", CSV.len()).replace("overlay-key", "other") + CSV;
    send_request(&fixture.address, &unsigned).await.assert_rejected(401, "CLUSTER_KEY");
    fixture.post("levels", "Origin: http://example.org\r\n", CSV).await.assert_rejected(403, "CROSS_SITE_REQUEST");
    fixture.post("levels?select=SELECT+1", "", CSV).await.assert_rejected(400, "QUERY");
    fixture.post("Levels", "", CSV).await.assert_rejected(400, "INVALID_TABLE_REQUEST");
    assert_eq!(fixture.post("levels/more", "", CSV).await.status, 404);
    let mut arrow = StreamWriter::try_new(Vec::new(), &numbers([]).schema()).unwrap();
    arrow.write(&numbers(0..4)).unwrap();
    let arrow = arrow.into_inner().unwrap();
    // Add 2^56 to each field in turn. If that is a length, allocating it would end the process.
    for offset in (7..arrow.len()).step_by(8) {
        let mut inflated = arrow.clone();
        inflated[offset] ^= 1;
        let response = fixture.post("inflated?time=absent", "", inflated).await;
        assert_eq!(response.status, 400, "{offset}: {}", response.text());
    }
    let too_large = fixture.head("levels", "", UPLOAD_BYTES_MAX as usize + 1);
    send_request(&fixture.address, &too_large).await.assert_rejected(413, "REQUEST_BYTES");
    // The body ends after a complete row, but before its announced length.
    let mut aborted = fixture.begin_post("levels", UPLOAD_BYTES_MAX as usize).await;
    aborted.write_all(CSV.as_bytes()).await.unwrap();
    aborted.shutdown().await.unwrap();
    let _ = aborted.read_to_end(&mut Vec::new()).await;
    assert!(!fixture.has_table("levels").await);

    counts(&fixture.post("levels", "", CSV).await);
    let with_bad_row = format!("{CSV}2020-08-15T02:00:00Z,a,high\n");
    let rejected = fixture.post("levels", "", &with_bad_row).await;
    rejected.assert_rejected(400, "INVALID_ROWS");
    assert!(rejected.text().contains("upload:4: column level"), "{}", rejected.text());
    assert_eq!(fixture.rows("SELECT count(*) FROM levels").await, ["2"]);
    let accepted = fixture.post("levels?skip_invalid=true", "", &with_bad_row).await;
    assert_eq!((counts(&accepted), &accepted.json()["rejects"][0]["value"]), ([2, 0, 0, 1], &json!("high")));
    assert_eq!(fixture.rows("SELECT count(*) FROM levels").await, ["4"]);
}

async fn finish_post((mut stream, body): (TcpStream, &str)) -> [u64; 4] {
    stream.write_all(body.as_bytes()).await.unwrap();
    counts(&read_response(stream, Vec::new()).await)
}

/// The uploads infer different columns, so all but the first to commit must be converted again.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn concurrent_first_uploads_succeed_up_to_the_limit() {
    let fixture = Fixture::start().await;
    overlay_host::os::raise_descriptor_limit();
    let bodies = ["a,b\n1,2\n", "b,a\n2,1\n"];
    let mut streams = future::join_all((0..REQUESTS_MAX).map(|_| fixture.begin_post("pairs", bodies[0].len()))).await;
    let refused = fixture.post("pairs", "", bodies[0]).await;
    refused.assert_rejected(429, "UPLOADS");
    assert_eq!(refused.header("retry-after"), "1");
    streams.truncate(4);
    assert_eq!(future::join_all(streams.into_iter().zip(bodies.repeat(2)).map(finish_post)).await, [[1, 0, 0, 0]; 4]);
    assert_eq!(fixture.rows("SELECT a, b FROM pairs").await, ["1|2"; 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_uploads_beyond_the_limit_are_rejected_and_small_ones_are_not() {
    let fixture = Fixture::start().await;
    let start = [b'\n'; SMALL_UPLOAD_BYTES + 1];
    let mut streams = Vec::new();
    for _ in 0..=UPLOADS_MAX {
        let mut stream = fixture.begin_post("levels", start.len() + 1).await;
        stream.write_all(&start).await.unwrap();
        streams.push(Box::pin(read_response(stream, Vec::new())));
    }
    let (refused, _, _still_open) = future::select_all(streams).await;
    refused.assert_rejected(429, "UPLOADS");
    let largest_small = CSV.to_owned() + &"\n".repeat(SMALL_UPLOAD_BYTES - CSV.len());
    assert_eq!(counts(&fixture.post("levels", "", largest_small).await), [2, 0, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn simultaneous_small_uploads_share_the_log() {
    let fixture = Fixture::start().await;
    assert_eq!(counts(&fixture.post("levels?key=sensor", "", CSV).await), [2, 0, 0, 0]);
    let bodies: Vec<String> = (0..50).map(|n| format!("at,sensor,level\n2020-08-15T01:00:00Z,s{n},0.5\n")).collect();
    let streams = future::join_all(bodies.iter().map(|body| fixture.begin_post("levels", body.len()))).await;
    let outcomes = future::join_all(streams.into_iter().zip(bodies.iter().map(String::as_str)).map(finish_post));
    assert_eq!(outcomes.await, [[1, 0, 0, 0]; 50]);
    assert_eq!(fixture.rows("SELECT count(*), sum(level) FROM levels").await, ["52|29"]);
    let stored_rows = |entries: Vec<(String, TableEntry)>| entries.last().unwrap().1.current().unwrap().rows();
    assert_eq!(stored_rows(fixture.cluster.client().list_for_write().await.unwrap()), 2);
    // Backups and exports list the tables in this way.
    assert_eq!(stored_rows(fixture.cluster.client().list_tables().await.unwrap().0), 52);

    let new = "at,sensor,level\n2020-08-15T02:00:00Z,a,1\n";
    assert_eq!(counts(&fixture.post("levels", "", new).await), [1, 0, 0, 0]);
    assert_eq!(counts(&fixture.post("levels", "", new.replace(",1", ",2")).await), [0, 1, 0, 0]);
    assert_eq!(counts(&fixture.post("levels", "", new).await), [0, 1, 0, 0]);
    assert_eq!(fixture.rows("SELECT count(*), sum(level) FROM levels").await, ["53|30"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_need_not_have_the_tags_that_lines_add() {
    let fixture = Fixture::start().await;
    assert_eq!(counts(&fixture.post("levels?key=sensor", "", CSV).await), [2, 0, 0, 0]);
    let lines = "levels,sensor=a,host=h level=7 1597453200\nlevels,sensor=b level=8 1597453200\nfresh,sensor=a level=1 1597453200";
    let headers = format!("Host: localhost\r\nConnection: close\r\nAuthorization: Token {}", fixture.key);
    let request =
        format!("POST /write?precision=s HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{lines}", lines.len());
    assert_eq!(send_request(&fixture.address, &request).await.status, 204);
    assert_eq!(counts(&fixture.post("levels", "", CSV).await), [0, 1, 1, 0]);
    assert_eq!(fixture.rows("SELECT sensor, host, level FROM levels").await, ["a|h|7", "a|null|1.5", "b|null|2.5"]);
    assert_eq!(counts(&fixture.post("fresh", "", CSV.replacen("at", "time", 1)).await), [1, 1, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn flight_ingest_follows_the_table_options() {
    let fixture = Fixture::start().await;
    let must_exist = TableNotExistOption::Fail;
    let must_be_new = TableExistsOption::Fail;
    for if_exists in [must_be_new, Append, Replace] {
        assert_eq!(
            reason(fixture.ingest(command("t", must_exist, if_exists), &[numbers([0])]).await),
            "INVALID_TABLE_REQUEST"
        );
    }
    for (value, if_not_exist, if_exists, expected) in [
        (1, Create, must_be_new, "1"),
        (2, must_exist, Append, "1 2"),
        (2, Create, Append, "1 2 2"),
        (3, must_exist, Replace, "3"),
        (4, Create, Replace, "4"),
    ] {
        assert_eq!(fixture.ingest(command("t", if_not_exist, if_exists), &[numbers([value])]).await.unwrap(), 1);
        assert_eq!(fixture.rows("SELECT n FROM t").await.join(" "), expected);
    }
    let append = || command("t", Create, Append);
    for (command, expected) in [
        (command("t", Create, must_be_new), "INVALID_TABLE_REQUEST"),
        (command("t", Create, TableExistsOption::Unspecified), "MALFORMED"),
        (CommandStatementIngest { temporary: true, ..append() }, "Unimplemented"),
        (CommandStatementIngest { transaction_id: Some("1".into()), ..append() }, "Unimplemented"),
        (CommandStatementIngest { schema: Some("other".into()), ..append() }, "QUERY"),
        (CommandStatementIngest { options: [("select".into(), "SELECT 1".into())].into(), ..append() }, "QUERY"),
    ] {
        assert_eq!(reason(fixture.ingest(command, &[numbers([5])]).await), expected);
    }
    assert_eq!(fixture.rows("SELECT n FROM t").await, ["4"]);

    let keyed = CommandStatementIngest { options: [("key".into(), "n".into())].into(), ..command("k", Create, Append) };
    for values in [[1, 2], [2, 3]] {
        assert_eq!(fixture.ingest(keyed.clone(), &[numbers(values)]).await.unwrap(), 2);
    }
    assert_eq!(fixture.rows("SELECT n FROM k").await, ["1", "2", "3"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn flight_ingest_needs_the_key_and_a_complete_valid_stream() {
    let fixture = Fixture::start().await;
    let create = command("t", Create, Append);
    let other_key = "ab".repeat(32);
    let valid = messages(&create, &[numbers(0..100)]);
    assert_eq!(reason(fixture.put(&other_key, stream::iter(valid.clone())).await), "CLUSTER_KEY");
    let large_first = FlightData { data_body: vec![0; 1 << 20].into(), ..valid[0].clone() };
    assert_eq!(reason(fixture.put(&other_key, stream::iter([large_first])).await), "OutOfRange");

    let truncated = FlightData { data_body: valid[1].data_body.slice(..8), ..valid[1].clone() };
    let oversized = FlightData { data_body: vec![0; MESSAGE_BYTES_MAX].into(), ..valid[1].clone() };
    let abort = FlightData::new().with_app_metadata("abort");
    for (last, expected) in [(truncated, "MALFORMED"), (oversized, "REQUEST_BYTES"), (abort, "CANCELLED")] {
        assert_eq!(
            reason(fixture.put(&fixture.key, stream::iter([valid.clone(), vec![last]].concat())).await),
            expected
        );
    }
    let nulls = RecordBatch::try_from_iter([("n", Arc::new(NullArray::new(1 << 40)) as ArrayRef)]).expect("a batch");
    assert_eq!(reason(fixture.ingest(create.clone(), &[nulls]).await), "INVALID_ROWS");

    // More than the flow-control window has been sent when the client disappears, so the node has read some rows.
    let batches = vec![numbers(std::iter::repeat_n(1, 1 << 20)); 3];
    let (sent, all_sent) = tokio::sync::oneshot::channel();
    let stall = stream::once(async move {
        sent.send(()).expect("the test is waiting");
        future::pending().await
    });
    tokio::select! {
        result = fixture.put(&fixture.key, stream::iter(messages(&create, &batches)).chain(stall)) => panic!("{result:?}"),
        _ = all_sent => {}
    }
    // These 24 MiB exceed what a connection may buffer of any other request.
    assert_eq!(fixture.ingest(create, &batches).await.unwrap(), 3 << 20);
    assert_eq!(fixture.rows("SELECT count(*), min(n) FROM t").await, [format!("{}|1", 3 << 20)]);
}
