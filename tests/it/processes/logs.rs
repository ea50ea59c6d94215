//! Tests `overlay inspect logs` for nodes that are running, have stopped or do not exist, and the lines about queries.

use std::collections::BTreeSet;
use std::fs;
use std::time::Instant;

use overlay_client::Client;
use serde_json::json;

use crate::support::client::{collect_result, sql};
use crate::support::program::{Signal, TestSandbox, eventually};

#[test]
#[ignore = "long"]
fn shows_and_follows_log_tail() {
    let sandbox = TestSandbox::with_data("five_process.json");
    let up = sandbox.up(&[]);
    let stdout = sandbox.run_expecting(&["logs", "C"], 0, &[]);
    assert!(stdout.contains("serving") && stdout.contains("ready"), "{stdout}");
    assert_eq!(sandbox.run_expecting(&["logs", "C", "--lines", "1"], 0, &[]).lines().count(), 1);
    assert_eq!(sandbox.run_expecting(&["logs", "C", "--lines", "0"], 0, &[]), "");
    for (id, hint) in [("c", "did you mean C?"), ("X", "A, B, C, D, E")] {
        sandbox.run_expecting(&["logs", id], 2, &["the configuration has no node", hint]);
    }
    sandbox.run_expecting(&["logs", "C", "--lines", "10001"], 2, &["10001"]);

    let c_follower = sandbox.start(&["logs", "C", "-f"]);
    eventually("earlier lines are shown", || c_follower.stdout_text().contains("serving").then_some(()));
    // Windows has no SIGINT.
    if cfg!(unix) {
        c_follower.signal(Signal::Interrupt);
        c_follower.wait().assert_exit(130, &[]);
    }

    let e_follower = sandbox.start(&["logs", "E", "--follow", "--lines", "1"]);
    let d_follower = sandbox.start(&["logs", "D", "--follow"]);
    eventually("both are shown", || {
        (!e_follower.stdout_text().is_empty() && !d_follower.stdout_text().is_empty()).then_some(())
    });
    sandbox.kill("D");
    d_follower.wait().assert_exit(4, &["lost the connection to D", "overlay inspect logs D"]);
    assert_eq!(sandbox.run_expecting(&["down", "--only", "E"], 0, &[]), "E stopped\n");
    let output = e_follower.wait();
    output.assert_exit(0, &["E has stopped"]);
    assert!(output.stdout_text().contains("draining"), "lines written while following are shown: {output}");
    up.terminate().assert_exit(1, &[]);
}

/// The terminal escape sequence and the right-to-left override (U+202E) in the log must be printed escaped.
#[test]
fn shows_log_file_of_stopped_node() {
    let sandbox = TestSandbox::new("one_host.json");
    sandbox.run_expecting(
        &["logs", "B"],
        4,
        &["B is not running, and its log logs/B.log cannot be opened", "overlay up --only B"],
    );
    fs::create_dir(sandbox.path("logs")).unwrap();
    fs::write(sandbox.path("logs/B.log"), "one\n\x1b[2Jtwo\n\u{202e}three\nfour").unwrap();
    let notice = "B is not running; these are the last lines of logs/B.log";
    let stdout = sandbox.run_expecting(&["logs", "B", "-n", "3"], 0, &[notice]);
    assert_eq!(stdout, "\\u{1b}[2Jtwo\n\\u{202e}three\nfour\n");
    sandbox.run_expecting(&["logs", "B", "-f"], 0, &[notice]);
}

#[test]
fn log_on_stderr_cannot_be_fetched() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let node = sandbox.start(&["node", "--id", "A", "--log-to-stderr"]);
    sandbox.wait_until_ready();
    sandbox.run_expecting(&["logs", "A"], 1, &["A has no log file because it logs to stderr"]);
    node.terminate().assert_exit(0, &["ready"]);
}

const SIX_NODES: [&str; 6] = ["A", "B", "C", "D", "E", "F"];
const SCAN: &str = "SELECT sum(aqi) FROM observations WHERE site_name <> 'confidential'";

fn read_log(sandbox: &TestSandbox, node: &str) -> String {
    fs::read_to_string(sandbox.path(&format!("logs/{node}.log"))).unwrap()
}

/// Returns the word after each occurrence of `label`.
fn values_after(text: &str, label: &str) -> Vec<String> {
    text.split(label).skip(1).filter_map(|rest| rest.split_whitespace().next()).map(str::to_owned).collect()
}

#[test]
#[ignore = "long"]
fn query_id_in_the_footer_is_in_every_log() {
    let join = "SELECT count(*) FROM observations a JOIN observations b ON a.utc = b.utc AND a.latitude = b.latitude";
    for (exchange, statement) in [("auto", SCAN), ("mesh", join)] {
        let sandbox = TestSandbox::with_data("one_host.json");
        sandbox.edit_config(|config| config["strategies"]["exchange"] = json!(exchange));
        let _up = sandbox.up(&[]);
        let output = sandbox.run(&["sql", statement]);
        output.assert_exit(0, &["; query "]);
        let id = values_after(&output.stderr, "; query ").remove(0);
        for node in SIX_NODES {
            eventually(&format!("{node} logs the query"), || read_log(&sandbox, node).contains(&id).then_some(()));
            assert!(!read_log(&sandbox, node).contains("confidential"), "{node}");
        }
    }
}

#[tokio::test]
#[ignore = "long"]
async fn query_above_the_rate_limit_is_counted_and_in_no_log() {
    const BURST: usize = 100;
    let sandbox = TestSandbox::with_data("one_host.json");
    let up = sandbox.up(&[]);
    for name in ["alerts", "public", "console"] {
        collect_result(&Client::new(&sandbox.address("A")).named(name), sql(SCAN)).await.unwrap();
    }
    let client = Client::new(&sandbox.address("A"));
    let start = Instant::now();
    let lines_max = || BURST + start.elapsed().as_secs() as usize;
    let mut ids = Vec::new();
    while ids.len() < lines_max() + 10 {
        assert!(ids.len() < 5 * BURST, "the queries are too slow to reach the limit");
        ids.push(collect_result(&client, sql(SCAN)).await.unwrap().footer.id.to_string());
    }
    drop(client);
    up.terminate().assert_exit(0, &[]);

    let logged_on = |node: &str| BTreeSet::from_iter(values_after(&read_log(&sandbox, node), "query="));
    let logged = logged_on("A");
    assert!(ids[..BURST].iter().all(|id| logged.contains(id)), "{logged:?}");
    assert!(logged.iter().all(|id| ids.contains(id)), "a background query was logged");
    let reports = values_after(&read_log(&sandbox, "A"), "omitted=");
    let omitted: usize = reports.iter().map(|count| count.parse::<usize>().unwrap()).sum();
    assert!(omitted >= 10, "{omitted}");
    assert_eq!(logged.len() + omitted, ids.len());
    for node in SIX_NODES {
        assert_eq!(logged_on(node), logged, "{node}");
    }
}
