//! Well-formed messages with invalid values: huge limits, NaN bounds, unknown partitions, and announcements with
//! impossible counters.
//!
//! The messages are built field by field. The first argument of each builder method is a field number from the schemas
//! in `proto/`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{IsNotNullExpr, NotExpr, col};
use overlay_cluster::routing::announcements::incarnation_max;
use overlay_config::Config;
use overlay_engine::wire_predicate;
use overlay_ingest::observations;
use overlay_transport::wire::AnnounceReply;
use prost::Message as _;
use tonic::Code;

use super::protobuf::Message;
use super::raw::{call, check_status, keyed_channel, open};
use super::{NODES, TargetCluster, seeded_rng};
use crate::support::client::range;
use crate::support::cluster::{Cluster, Setup, wait_until};
use crate::support::oracle::OracleQuery;
use crate::support::rows::assert_same;

const MAX: u64 = u64::MAX;
/// 2020-08-22, a day in the pink team's range.
const DAY: i64 = 18_496;

/// Builds a range query that waits for completion.
pub fn query() -> Message {
    range_query(Message::new().bytes(1, "PM2.5").double(2, 5.0).double(3, 35.0))
}

fn range_query(range: Message) -> Message {
    Message::new().message(1, range).number(9, 1)
}

fn sql_query(sql: impl AsRef<[u8]>) -> Message {
    Message::new().bytes(2, sql).number(9, 1)
}

fn partition(day: i64, digest: &[u8]) -> Message {
    Message::new().signed(1, day).bytes(2, digest)
}

fn scan_order(nodes: &[&str], partitions: usize) -> Message {
    let order = Message::new().repeated(nodes, |order, node| order.bytes(1, node));
    order.repeated(0..partitions, |order, n| order.message(2, partition(DAY, &(n as u128).to_be_bytes())))
}

/// Builds a scan request without orders.
fn scan_without_orders() -> Message {
    Message::new().bytes(1, [7; 16]).number(6, 2_000).bytes(8, "A").number(9, 1000)
}

/// Builds a scan request for a partition that the node does not store.
pub fn scan(id: &str) -> Message {
    scan_without_orders().bytes(7, "A").message(10, scan_order(&["A", id], 1)).number(12, 1).bytes(13, [0, 1])
}

/// Builds a message in which `from` relays an announcement of `origin` with the given counters.
fn announce(from: &str, origin: &str, incarnation: u64, sequence: u64, extra_fields: Message) -> Message {
    let mut body = Message::new().bytes(1, origin).number(2, incarnation).number(3, sequence).number(4, 2);
    body.0.extend(extra_fields.0);
    Message::new().bytes(1, from).number(2, 1).message(3, body)
}

/// Returns one neighbor of a node.
fn neighbor(id: &str) -> &'static str {
    match id {
        "A" | "C" | "D" => "B",
        "B" => "A",
        "E" => "F",
        _ => "E",
    }
}

/// Builds a plausible announcement from a neighbor.
pub fn announcement(id: &str) -> Message {
    let inventory = Message::new().message(1, inventory_entry(100, Some(stats(10))));
    announce(neighbor(id), neighbor(id), 1, 1_000_000, Message::new().fixed64(6, 77).message(7, inventory))
}

fn inventory_entry(csv_bytes: u64, stats: Option<Message>) -> Message {
    let entry = Message::new().message(1, partition(DAY, &[9; 16])).number(2, csv_bytes);
    stats.into_iter().fold(entry, |entry, stats| entry.message(3, stats))
}

fn stats(rows: u64) -> Message {
    Message::new().number(1, rows)
}

/// Encodes `NOT (NOT (… utc IS NOT NULL))`. The bytes are wrapped from the inside out, because the encoder would
/// recurse.
fn nested_not(depth: usize) -> Vec<u8> {
    let column = col("utc", &observations()).expect("the column exists");
    let innermost: Arc<dyn PhysicalExpr> = Arc::new(IsNotNullExpr::new(column));
    let single_not = wire_predicate::encode(&(Arc::new(NotExpr::new(Arc::clone(&innermost))) as _))
        .expect("the expression is serializable");
    let mut predicate = wire_predicate::encode(&innermost).expect("the expression is serializable");
    // Extract the field key of NOT: a varint of up to two bytes whose low three bits are the wire type.
    let key = if single_not[0] < 0x80 {
        u32::from(single_not[0])
    } else {
        u32::from(single_not[0] & 0x7f) | u32::from(single_not[1]) << 7
    };
    for _ in 0..depth {
        predicate = Message::new().message(key >> 3, Message::new().bytes(1, predicate)).0;
    }
    if depth == 1 {
        assert_eq!(predicate, single_not);
    }
    predicate
}

fn queries() -> Vec<(&'static str, Message)> {
    let long_string = "x".repeat(1 << 20);
    let nested = |open: &str, close: &str, times| format!("SELECT {}1{}", open.repeat(times), close.repeat(times));
    let numbers = [f64::NAN, f64::INFINITY, f64::NEG_INFINITY, f64::MAX, -0.0];
    let mut queries = vec![
        ("an empty request", Message::new()),
        ("no rows", query().number(7, 0)),
        ("all rows", query().number(7, MAX)),
        ("all rows, with the maximum signed limit", query().number(7, i64::MAX as u64)),
        ("maximum timeout", query().number(5, MAX)),
        ("a millisecond", query().number(5, 1)),
        ("no encoding", query().number(4, 7)),
        ("a long team", query().bytes(3, &long_string)),
        ("a long client", query().bytes(10, &long_string)),
        ("a long parameter", range_query(Message::new().bytes(1, &long_string))),
        ("an empty parameter", range_query(Message::new().bytes(1, ""))),
        ("a parameter of zeros", range_query(Message::new().bytes(1, [0; 40]))),
        ("a long column", range_query(Message::new().bytes(10, &long_string))),
        ("an empty column", range_query(Message::new().bytes(10, ""))),
        ("a column twice", range_query(Message::new().bytes(10, "utc").bytes(10, "utc"))),
        ("many columns", range_query(Message::new().repeated(0..100_000, |range, _| range.bytes(10, "utc")))),
        ("an inverted range", range_query(Message::new().double(2, 5.0).double(3, -5.0))),
        ("an inverted box", range_query(Message::new().double(6, 90.0).double(7, -90.0))),
        ("both range and SQL", query().bytes(2, "SELECT 1")),
        ("a parameter that is not UTF-8", range_query(Message::new().bytes(1, [0xff, 0xfe]))),
        ("empty SQL", sql_query("")),
        ("SQL of zeros", sql_query([0; 100])),
        ("long SQL", sql_query(format!("SELECT '{long_string}'"))),
        ("a literal near the limit", sql_query(format!("SELECT '{}'", &long_string[..60_000]))),
        ("open brackets", sql_query("(".repeat(20_000))),
        ("deep brackets", sql_query(nested("(", ")", 8_000))),
        ("deep NOT", sql_query(nested("NOT ", "", 8_000))),
        ("deep minus", sql_query(nested("- ", "", 8_000))),
        ("a long sum", sql_query(nested("1+", "", 8_000))),
        ("deep CASE", sql_query(nested("CASE WHEN true THEN ", " END", 1_000))),
        ("deep subqueries", sql_query(nested("(SELECT ", ")", 2_000))),
        (
            "a huge limit",
            sql_query("SELECT utc FROM observations LIMIT 9223372036854775807 OFFSET 9223372036854775807"),
        ),
        ("a huge number", sql_query("SELECT 1e400, 99999999999999999999999999999999999999999999")),
    ];
    for number in numbers {
        for field in [2, 3, 6, 7, 8, 9] {
            queries.push(("an extreme bound", range_query(Message::new().double(field, number))));
        }
    }
    for date in ["", "00000000", "99999999", "20201301", "2020-0810", "２０２００８１０", &long_string[..9]] {
        queries.push(("an invalid date", range_query(Message::new().bytes(4, date))));
    }
    queries.push(("the widest date range", range_query(Message::new().bytes(4, "00010101").bytes(5, "99991231"))));
    queries
}

fn result_requests() -> Vec<(&'static str, &'static str, Message)> {
    let query_ids =
        ["".to_owned(), "x".repeat(1 << 20), "0".repeat(32), "f".repeat(32), "g".repeat(32), "０".repeat(32)];
    let mut calls = Vec::new();
    for query_id in &query_ids {
        let request = Message::new().bytes(1, query_id);
        calls.push(("Overlay/GetChunk", "an invalid query id", request.clone().number(2, MAX).number(3, MAX)));
        calls.push(("Overlay/StreamChunks", "an invalid query id", request.clone().number(2, MAX).number(3, MAX)));
        calls.push(("Overlay/Cancel", "an invalid query id", request.clone()));
        calls.push(("Overlay/GetStatus", "an invalid query id", request));
    }
    calls
}

fn scans(id: &str) -> Vec<(&'static str, Message)> {
    let long_path: Vec<String> = (0..2_000).map(|n| format!("n{n}")).collect();
    let mut long_path: Vec<&str> = long_path.iter().map(String::as_str).collect();
    long_path.insert(0, id);
    // Every node has a neighbor, so this scan is forwarded, even with the maximum timeout.
    let forwarded_scan = scan_without_orders().message(10, scan_order(&["Z", id, neighbor(id)], 3));
    let scan_with_field = |field, bytes: Vec<u8>| scan(id).bytes(field, bytes);
    vec![
        ("nothing", Message::new()),
        ("no orders", scan_without_orders()),
        ("an id of 3 bytes", scan(id).bytes(1, [1, 2, 3])),
        ("an empty path", scan_without_orders().message(10, scan_order(&[], 1))),
        ("a cyclic path", scan_without_orders().message(10, scan_order(&["A", id, "A", id], 1))),
        ("a path without this node", scan_without_orders().message(10, scan_order(&["Y", "Z"], 1))),
        ("a path that is far too long", scan_without_orders().message(10, scan_order(&long_path, 1))),
        ("an unknown neighbour", scan_without_orders().message(10, scan_order(&["A", id, "Z"], 1))),
        ("empty names", scan_without_orders().message(10, scan_order(&["", id, ""], 1))),
        ("maximum timeout, forwarded", forwarded_scan.clone().number(6, MAX)),
        ("zero timeout", forwarded_scan.number(6, 0)),
        ("maximum timeout", scan(id).number(6, MAX)),
        ("many partitions", scan_without_orders().message(10, scan_order(&["A", id], 200_000))),
        (
            "a day beyond the calendar",
            scan_without_orders()
                .message(10, Message::new().bytes(1, id).message(2, partition(i32::MAX.into(), &[0; 16]))),
        ),
        (
            "a day before the calendar",
            scan_without_orders()
                .message(10, Message::new().bytes(1, id).message(2, partition(i32::MIN.into(), &[0; 16]))),
        ),
        (
            "a digest of 3 bytes",
            scan_without_orders().message(10, Message::new().bytes(1, id).message(2, partition(DAY, &[1, 2, 3]))),
        ),
        ("a partition without a name", scan_without_orders().message(10, Message::new().bytes(1, id).bytes(2, ""))),
        (
            "nonexistent zones",
            scan(id).message(
                11,
                Message::new()
                    .message(1, partition(DAY, &[0; 16]))
                    .repeated(0..50_000, |zones, n| zones.number(2, MAX - n)),
            ),
        ),
        ("maximum parallelism", scan(id).number(12, u32::MAX.into())),
        ("a repeated column", scan_with_field(13, vec![0; 50_000])),
        ("a repeated partition", {
            let order = Message::new().bytes(1, "A").bytes(1, id);
            scan_without_orders()
                .message(10, order.repeated(0..50_000, |order, _| order.message(2, partition(DAY, &[1; 16]))))
        }),
        ("nonexistent columns", scan_with_field(13, vec![99; 50_000])),
        ("a predicate of zeros", scan_with_field(14, vec![0; 1 << 20])),
        ("a predicate", scan_with_field(14, nested_not(1))),
        ("a deep predicate", scan_with_field(14, nested_not(40))),
        ("a predicate that is far too deep", scan_with_field(14, nested_not(10_000))),
        ("no rows", scan(id).number(15, 0)),
        ("all rows", scan(id).number(15, MAX)),
        ("a long list of visited nodes", scan(id).repeated(0..100_000, |scan, _| scan.bytes(7, "B"))),
        ("already visited", scan(id).bytes(7, id)),
        ("an empty Leader", scan(id).bytes(8, "")),
        ("a Leader from the past", scan(id).number(9, 0)),
        ("a Leader from the future", scan(id).number(9, MAX)),
    ]
}

/// Returns announcements about a configured node, each with its expected error code, or `None` if it is accepted.
fn announcement_cases() -> Vec<(&'static str, Message, Option<Code>)> {
    let invalid = Some(Code::InvalidArgument);
    let with_inventory = |entry: Message| Message::new().fixed64(6, 5).message(7, Message::new().message(1, entry));
    let bounds = |column: u64, min: f64, max: f64| {
        let column = Message::new().number(1, column).message(3, Message::new().double(1, min).double(2, max));
        with_inventory(inventory_entry(1, Some(stats(1).message(10, column))))
    };
    let placement_entry = Message::new().message(1, partition(DAY, &[1; 16])).bytes(2, "Z").bytes(2, "");
    let large_inventory = Message::new().repeated(0..5_000_u128, |list, n| {
        let partition_id = partition(DAY + (n % 40) as i64, &n.to_be_bytes());
        list.message(1, Message::new().message(1, partition_id).number(2, 1))
    });
    vec![
        ("nothing", Message::new(), None),
        ("no such state", Message::new().number(4, 9), invalid),
        ("draining", Message::new().number(4, 3), None),
        ("too many links", Message::new().repeated(0..10_000, |body, n| body.bytes(5, format!("n{n}"))), None),
        (
            "links to itself and to an empty id",
            Message::new().repeated([NODES[0], NODES[5], ""], |body, id| body.bytes(5, id)),
            None,
        ),
        ("a list that is never sent", Message::new().fixed64(6, 1234), None),
        ("an empty list", Message::new().fixed64(6, 3).bytes(7, ""), None),
        ("a list of unknown partitions", Message::new().fixed64(6, 4).message(7, large_inventory), None),
        (
            "too many stored partitions",
            Message::new().repeated(0..50_000_u128, |body, n| body.message(8, partition(DAY, &n.to_be_bytes()))),
            None,
        ),
        ("a digest of 3 bytes", Message::new().message(8, partition(DAY, &[1, 2, 3])), invalid),
        ("too many bytes", with_inventory(inventory_entry(MAX, None)), invalid),
        ("too many rows", with_inventory(inventory_entry(1, Some(stats(MAX)))), invalid),
        ("more rows than bytes", with_inventory(inventory_entry(9, Some(stats(10)))), invalid),
        ("NaN bounds", bounds(4, f64::NAN, f64::NAN), invalid),
        ("inverted bounds", bounds(6, 1.0, -1.0), invalid),
        ("infinite bounds", bounds(6, f64::NEG_INFINITY, f64::INFINITY), invalid),
        ("huge bounds", bounds(6, f64::MIN, f64::MAX), None),
        ("float bounds of a string column", bounds(3, 1.0, 2.0), None),
        ("bounds of a column beyond the limit", bounds(1024, 1.0, 2.0), invalid),
        ("a NaN load", Message::new().message(9, Message::new().float(4, f32::NAN)), invalid),
        ("too many cores", Message::new().message(9, Message::new().number(3, u32::MAX.into())), invalid),
        ("a negative load", Message::new().message(9, Message::new().float(4, -1.0)), invalid),
        ("a huge load", Message::new().message(9, Message::new().number(1, u32::MAX.into()).float(4, 1e30)), None),
        (
            "a placement on unknown nodes",
            Message::new()
                .message(10, Message::new().bytes(1, "A").number(2, MAX).fixed64(3, 1).message(4, placement_entry)),
            None,
        ),
        ("an empty placement", Message::new().message(10, Message::new()), None),
    ]
}

async fn send_invalid_messages(cluster: &TargetCluster) {
    let mut rng = seeded_rng();
    let leader = cluster.channel("A");
    for (label, message) in queries() {
        check_status(&leader, "Overlay/Query", message.0, label).await;
    }
    for (method, label, message) in result_requests() {
        check_status(&leader, method, message.0, label).await;
    }
    let config = Config::load(&cluster.sandbox.path("overlay.json")).expect("the configuration is valid");
    let fingerprint = overlay_node::fingerprint(&config);
    for id in NODES {
        let channel = cluster.channel(id);
        for (label, message) in scans(id) {
            check_status(&channel, "Peer/Scan", message.0, label).await;
        }
        let entry = |key: &str, digest| Message::new().bytes(1, key).fixed64(2, digest);
        let hello_from = |name: &str| Message::new().bytes(1, name).number(2, MAX).fixed64(5, 1);
        let mismatched_hello =
            hello_from(neighbor(id)).repeated(0..50_000, |hello, n| hello.message(3, entry(&format!("key{n}"), n)));
        let matching_hello = |name| {
            hello_from(name).repeated(fingerprint.keys(), |hello, (key, digest)| hello.message(3, entry(key, *digest)))
        };
        for (label, hello, code) in [
            ("an empty id", Message::new(), Code::FailedPrecondition),
            ("a long name", hello_from(&"x".repeat(1 << 20)), Code::FailedPrecondition),
            ("another configuration", mismatched_hello, Code::FailedPrecondition),
            ("a node that has no link", matching_hello("Z"), Code::FailedPrecondition),
            ("itself", matching_hello(id), Code::AlreadyExists),
            ("a neighbour that is alive", matching_hello(neighbor(id)), Code::AlreadyExists),
        ] {
            assert_eq!(check_status(&channel, "Peer/Hello", hello.0, label).await, code, "{id}: {label}");
        }
        for (label, body, code) in announcement_cases() {
            let origin = NODES[rng.usize(..NODES.len())];
            // Smaller than the current Unix time in seconds.
            let number = rng.u64(..) >> rng.u8(34..64);
            for (incarnation, sequence, code) in
                [(1, MAX, code), (number, rng.u64(..), code), (MAX, 1, Some(Code::InvalidArgument))]
            {
                let message = announce(neighbor(id), origin, incarnation, sequence, body.clone());
                let actual_code = check_status(&channel, "Peer/Announce", message.0, label).await;
                assert_eq!(
                    actual_code,
                    code.unwrap_or(Code::Ok),
                    "announcement to {id} about {origin} ({incarnation}, {sequence}): {label}"
                );
            }
        }
        let unknown_sender_code =
            check_status(&channel, "Peer/Announce", announce("Z", "A", 1, MAX, Message::new()).0, "Z").await;
        assert_eq!(unknown_sender_code, Code::FailedPrecondition);
    }
}

/// Waits until all nodes have the same announcements, which then are those of their origins.
///
/// A forgery is not sent back to its supposed sender, so it may reach the Leader only after that has reported a healthy
/// cluster.
async fn wait_until_refuted(cluster: &TargetCluster) {
    wait_until("all nodes have the same announcements", async || {
        let mut digests = BTreeSet::new();
        for id in NODES {
            let heartbeat = Message::new().bytes(1, neighbor(id)).number(2, 1);
            let mut replies = open(&cluster.channel(id), "Peer/Announce", heartbeat.0).await.expect("it is valid");
            let reply = replies.message().await.expect("the call succeeds").expect("it has a reply");
            digests.insert(AnnounceReply::decode(reply.as_slice()).expect("the reply is valid").digest);
        }
        if digests.len() == 1 { Ok(()) } else { Err(format!("the digests are {digests:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn invalid_values_get_status_and_forged_announcements_are_refuted() {
    let cluster = tokio::task::spawn_blocking(TargetCluster::start).await.expect("the cluster starts");
    send_invalid_messages(&cluster).await;
    wait_until_refuted(&cluster).await;
    tokio::task::spawn_blocking(move || {
        cluster.assert_healthy();
        cluster.shut_down();
    })
    .await
    .expect("the cluster is healthy");
}

/// Sends `receiver` a forged announcement that `subject` is draining and stores nothing, and checks that `subject`
/// refutes it. The forgery has the maximum sequence number, and either the current incarnation or the highest
/// acceptable one.
async fn check_refuted(receiver: &str, subject: &str, use_max_incarnation: bool) {
    let cluster = Cluster::start(Setup::default()).await;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after the Unix epoch");
    let forged_incarnation =
        if use_max_incarnation { incarnation_max(now) } else { cluster.status(subject).await.incarnation };
    let draining = Message::new().number(4, 3);
    let forged = announce(neighbor(receiver), subject, forged_incarnation, MAX, draining);
    call(&keyed_channel(cluster.node(receiver).address(), cluster.key()), "Peer/Announce", forged.0)
        .await
        .expect("the forgery is undetectable");
    wait_until("the incarnation increases", async || {
        let current_incarnation = cluster.status(subject).await.incarnation;
        if current_incarnation > forged_incarnation {
            Ok(())
        } else {
            Err(format!("{subject} still has incarnation {current_incarnation}"))
        }
    })
    .await;
    cluster.wait_until_complete().await;
    let all_rows_query = OracleQuery::default();
    let result = cluster
        .query(range(&all_rows_query))
        .await
        .unwrap_or_else(|error| panic!("forgery about {subject} sent to {receiver}: {error:?}"));
    assert_same(&result.rows, &cluster.oracle.expected_rows(&all_rows_query), "afterwards");
}

#[tokio::test]
#[ignore = "long"]
async fn forged_announcement_raises_incarnation() {
    // Send the forgery to the subject's only neighbor, to a distant node and to the subject itself; then forge the
    // Leader.
    for (receiver, subject) in [("E", "F"), ("C", "F"), ("F", "F"), ("B", "A")] {
        check_refuted(receiver, subject, false).await;
    }
    check_refuted("E", "F", true).await;
}

#[tokio::test]
async fn node_with_exhausted_incarnation_fails_to_start() {
    let cluster = Cluster::prepare(&Setup::default());
    let config = crate::support::cluster::parse_config(&cluster.config_json);
    let state = overlay_runtime::state_dir::StateDir::open(
        &config,
        overlay_node::fingerprint(&config),
        &"A".into(),
        &overlay_storage::Disk::default(),
    );
    state.expect("the state directory opens").set_incarnation(MAX).expect("the write succeeds");
    let mut cluster = cluster;
    let error = cluster.start_node_with_config(&"A".into(), config).await.expect_err("the incarnation cannot increase");
    assert!(error.to_string().contains("valid range for incarnations"), "{error}");
}
