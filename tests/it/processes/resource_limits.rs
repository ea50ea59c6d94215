//! One client that takes all it can get: connections, memory. Others are served, and the node lives.

use std::net::TcpStream;
use std::process::Stdio;
use std::time::{Duration, Instant};

use overlay_client::Client;
use overlay_core::api::reason::Reason;
use serde_json::json;

use crate::sql::rejected::rejected_statements;
use crate::support::client::{read, sql};
use crate::support::csv_text;
use crate::support::program::{MemoryGroup, Place, Process, eventually, memory};

/// Speaks HTTP/2 as far as a connection's first words.
fn idle(address: &str) -> TcpStream {
    use std::io::Write;
    let mut connection = TcpStream::connect(address).unwrap();
    connection.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    connection
}

#[test]
fn idle_connections_keep_nobody_away() {
    let place = Place::with_data("embedded.json");
    let mut limited = place.command_after("ulimit -n 64", &["node", "--id", "A"]);
    let node = Process::start(limited.stdin(Stdio::null()), "a node with 64 descriptors".to_owned());
    place.check_ready();
    let address = place.address("A");
    let held: Vec<TcpStream> = (0..200).map(|_| idle(&address)).collect();
    let all = csv_text::select(&place.data_set(), |_| true);
    let begun = Instant::now();
    csv_text::assert_same(&csv_text::answer(&place.check(&["query"], 0, &[])), &all, "beside 200 idle connections");
    // They are let go after 30 s in any case.
    assert!(begun.elapsed() < Duration::from_secs(15), "{:?}", begun.elapsed());
    drop(held);
    assert!(!node.has_ended());
}

/// Statements that keep as much as they can, several at once, on a node with little memory: its limits add up to 600
/// MiB and the rows, and where control groups can be made it has 500 MiB.
#[cfg(target_os = "linux")]
#[test]
fn statements_that_want_all_memory_end_and_the_node_does_not() {
    const MIB: u64 = 1 << 20;
    let group = MemoryGroup::new(500 * MIB);
    println!("in a control group: {}", group.is_some());
    let place = Place::with_data_and("embedded.json", |config| {
        config["limits"]["memory_bytes_max"] = json!("64MiB");
        config["limits"]["result_bytes_max"] = json!("32MiB");
        config["limits"]["result_disk_bytes_max"] = json!(0);
        config["teams"]["others"] = json!({ "weight": 1 });
    });
    let enter = group.as_ref().map_or("true".to_owned(), MemoryGroup::enter);
    let mut limited = place.command_after(&enter, &["node", "--id", "A"]);
    let node = Process::start(limited.stdin(Stdio::null()), "a node with little memory".to_owned());
    place.check_ready();
    let pairs = "observations a JOIN observations b ON a.parameter = b.parameter";
    let greedy = [
        format!(
            "SELECT a.full_aqs_id || b.site_name || a.utc::text || b.utc::text AS x, count(*) FROM {pairs} GROUP BY x"
        ),
        format!("SELECT a.*, b.site_name AS other FROM {pairs} ORDER BY a.raw_concentration, b.raw_concentration"),
        format!("SELECT a.utc, array_agg(a.site_name || b.site_name) FROM {pairs} GROUP BY a.utc"),
        format!("SELECT max(length(replace(a.site_name, 'a', b.agency) || b.site_name)) FROM {pairs}"),
        format!("SELECT count(DISTINCT a.site_name || b.agency || a.utc::text || b.utc::text) FROM {pairs}"),
    ];
    let asked: Vec<Process> = greedy
        .iter()
        .cycle()
        .take(10)
        .map(|sql| place.start(&["sql", "--as", "all", "--timeout", "20", sql]))
        .collect();
    let pid = place.pid("A");
    let pm = csv_text::select(&place.data_set(), |row| row[csv_text::PARAMETER] == "PM2.5");
    while asked.iter().any(|one| !one.has_ended()) {
        let answer = place.check(&["query", "PM2.5", "--as", "others"], 0, &[]);
        csv_text::assert_same(&csv_text::answer(&answer), &pm, "beside them");
    }
    for one in asked {
        let ended = one.end();
        assert!(matches!(ended.code, Some(0 | 1 | 2 | 5 | 124)), "{ended}");
    }
    assert!(!node.has_ended() && place.pid("A") == pid, "the same node");
    // What the limits add up to, with the head-room and the rows.
    let most = memory(pid, "VmHWM");
    assert!(most < (64 + 32 + 512 + 64) * MIB, "{} MiB", most / MIB);
    eventually("the memory is free again", || (memory(pid, "RssAnon") < 300 * MIB).then_some(()));
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_refused_is_told_why_and_leaves_nothing_in_memory() {
    let place = Place::with_data_and("embedded.json", |config| config["limits"]["memory_bytes_max"] = json!("16MiB"));
    let up = place.up(&[]);
    let (client, pid) = (Client::new(&place.address("A")), place.pid("A"));
    let refusal = async |text: &str| read(&client, sql(text)).await.err().expect(text);
    let pairs =
        "(SELECT a.utc, a.aqi, b.utc AS other, b.site_name FROM observations a JOIN observations b USING (parameter))";
    let too_large = [
        (format!("SELECT count(*) FROM {pairs} a JOIN {pairs} b USING (utc, other, aqi)"), "HashJoinInput wants "),
        (format!("SELECT max(n) FROM (SELECT rank() OVER (ORDER BY aqi, other) AS n FROM {pairs})"), "ExternalSorter"),
        (format!("SELECT lag(aqi) OVER (PARTITION BY site_name ORDER BY utc) FROM {pairs}"), "HashWindowExec wants "),
        // Whichever of its operators it is would spill, and by itself says only that it cannot.
        (format!("SELECT count(*) FROM (SELECT DISTINCT * FROM {pairs})"), ""),
    ];
    let (rejected, mut resident) = (rejected_statements(), Vec::new());
    for _ in 0..6 {
        for (text, operator) in &too_large {
            let failure = refusal(text).await;
            let is_named = failure.message.starts_with(operator) && failure.message.contains("of 16.0 MB (limits.");
            assert!(failure.reason == Some(Reason::Memory) && is_named, "{text}: {failure}");
        }
        for text in &rejected {
            refusal(text).await;
        }
        resident.push(memory(pid, "RssAnon") >> 20);
    }
    // What 20 statements had kept would be 320 MiB. Up to 128 that were freed stay with the allocator.
    eventually(&format!("no more than after the first of {resident:?} MiB"), || {
        (memory(pid, "RssAnon") >> 20 <= resident[0] + 128).then_some(())
    });
    assert_eq!(read(&client, sql("SELECT 1")).await.expect("the node is well").rows, ["1"]);
    up.terminate().check(0, &[]);
}
