//! Tests `overlay inspect logs` for nodes that are running, have stopped or do not exist.

use std::fs;

use rustix::process::Signal;

use crate::support::program::{TestSandbox, eventually};

#[test]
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
    c_follower.signal(Signal::INT);
    c_follower.wait().assert_exit(130, &[]);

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
