//! Tests the fault injection commands: results stay correct, and the injected faults are reported.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::csv_text::{self, assert_same};
use crate::support::program::{Signal, TestSandbox, eventually};

/// Returns a node's state as reported by the Leader.
fn state(sandbox: &TestSandbox, id: &str) -> String {
    let status: Value =
        serde_json::from_str(&sandbox.run(&["status", "--format", "json"]).stdout_text()).expect("JSON");
    let members = status["members"].as_array().expect("the status lists members");
    let member = members.iter().find(|member| member["process_id"] == id).expect("the node is a member");
    member["state"].as_str().expect("the member has a state").to_owned()
}

/// Returns the round-trip time of the link from the Leader to a node, or `None` if `overlay inspect trace` does not cross it.
fn round_trip(sandbox: &TestSandbox, id: &str) -> Option<Duration> {
    let output = sandbox.run(&["trace", "--format", "json", "--timeout", "10"]);
    let trace: Value = serde_json::from_str(&output.stdout_text()).ok()?;
    let branch = trace["root"]["branches"].as_array()?.iter().find(|branch| branch["next"] == id)?;
    let link_us = branch["link_us"].as_u64()?;
    branch["failure"].is_null().then_some(Duration::from_micros(link_us))
}

#[test]
#[ignore = "long"]
fn injected_faults_are_reported_and_healed() {
    let sandbox = TestSandbox::with_data_and_config("one_host.json", |config| {
        config["faults"] = json!(true);
        config["replicas"] = json!(2);
    });
    let up = sandbox.up(&[]);
    let expected = csv_text::select(&sandbox.dataset_dir(), |_| true);
    let check_complete = |label| {
        let result = sandbox.run_expecting(&["query", "--format", "csv"], 0, &[]);
        assert_same(&csv_text::parse_result(&result), &expected, label);
    };

    sandbox.run_expecting(&["cut", "B-A"], 0, &[]);
    eventually("the link is down", || {
        sandbox.run_expecting(&["peers", "--format", "csv"], 0, &[]).contains("A,B,configured,down").then_some(())
    });
    check_complete("A and B are cut off from each other");
    assert!(sandbox.run_expecting(&["peers"], 0, &[]).contains("injected faults: A-B cut; remove them with `overlay"));
    assert!(sandbox.run(&["doctor"]).stdout_text().contains("injected faults: A-B cut"));
    let watch = sandbox.start(&["status", "--watch"]);
    eventually("the live view is refreshed", || {
        (watch.stdout_text().matches("link A-B is cut").count() > 1).then_some(())
    });
    assert!(watch.stdout_text().contains("ready  none"), "the query is listed: {}", watch.stdout_text());
    // Windows has no SIGINT.
    if cfg!(unix) {
        watch.signal(Signal::Interrupt);
        watch.wait().assert_exit(130, &[]);
    }

    let delay = Duration::from_millis(400);
    eventually("the link to E is fast", || round_trip(&sandbox, "E").filter(|time| *time < delay));
    assert!(sandbox.run_expecting(&["slow", "E", "400ms"], 0, &[]).contains("delayed by 400 ms"));
    eventually("the link to E is slow", || round_trip(&sandbox, "E").filter(|time| *time >= delay));
    eventually("E is slow", || {
        // The pink team's partitions are now reached through E.
        let slow_output = sandbox.run(&["query", "PM2.5", "--from", "20200821", "--format", "csv"]);
        slow_output.assert_exit(0, &[]);
        (slow_output.elapsed >= delay).then_some(())
    });

    sandbox.run_expecting(&["pause", "C"], 0, &[]);
    eventually("C is no longer ready", || (state(&sandbox, "C") != "ready").then_some(()));
    check_complete("C is paused");
    let heal_output = sandbox.run_expecting(&["heal"], 0, &[]);
    assert!(heal_output.contains("removed faults: A-B cut, C paused, E delayed by 400 ms"), "{heal_output}");
    sandbox.wait_until_ready();
    assert!(!sandbox.run_expecting(&["peers"], 0, &[]).contains("injected faults"));

    // An isolated Leader adopts a link.
    sandbox.run_expecting(&["cut", "A-B"], 0, &[]);
    sandbox.run_expecting(&["cut", "A-E"], 0, &[]);
    eventually("A has adopted a link", || {
        sandbox.run(&["peers", "--format", "csv"]).stdout_text().contains(",adopted,up,A ").then_some(())
    });
    eventually("a query succeeds", || (sandbox.run(&["query", "--format", "csv"]).code == Some(0)).then_some(()));
    check_complete("A has no configured link");
    sandbox.run_expecting(&["heal"], 0, &[]);
    sandbox.wait_until_ready();

    // The successor leads while A is paused, and the client fails over to it.
    sandbox.run_expecting(&["pause", "A"], 0, &[]);
    let output = sandbox.run(&["query", "--format", "csv"]);
    output.assert_exit(0, &[]);
    assert_same(&csv_text::parse_result(&output.stdout_text()), &expected, "A is paused");
    sandbox.run_expecting(&["resume", "A"], 0, &[]);
    sandbox.wait_until_ready();

    let pid = sandbox.pid("F");
    sandbox.run_expecting(&["kill", "F"], 0, &[]);
    check_complete("F is dead");
    let switched = sandbox.run_expecting(&["control", "chunking", "fixed"], 0, &[]);
    assert!(switched.starts_with("chunking_strategy fixed (was adaptive)"), "{switched}");
    let link = sandbox.run_expecting(&["console"], 0, &["12 hours"]);
    assert!(link.starts_with(&format!("http://{}/#session=", sandbox.address("A"))), "{link}");
    sandbox.run_expecting(&["kill", "F"], 1, &["F is not running"]);
    assert!(sandbox.run_expecting(&["heal"], 0, &[]).contains("F is not running"));
    sandbox.run_expecting(&["restart", "F"], 0, &[]);
    sandbox.wait_until_ready();
    assert_ne!(sandbox.pid("F"), pid);
    sandbox.run_expecting(&["cut", "A-X"], 2, &["no node \"X\""]);
    sandbox.run_expecting(&["slow", "A", "soon"], 2, &["200ms"]);
    sandbox.run_expecting(&["slow", "A", "1s", "--rate", "1"], 2, &["such as A-B"]);
    sandbox.run_expecting(&["slow", "A-B", "1s", "--rate", "0"], 2, &["0.1 to 10000"]);
    sandbox.run_expecting(&["slow", "A-F", "1s"], 2, &["no configured link A-F"]);
    sandbox.run_expecting(&["down"], 0, &[]);
    up.wait();

    sandbox.edit_config(|config| {
        drop(config.as_object_mut().expect("the configuration is a JSON object").remove("faults"))
    });
    sandbox.run_expecting(&["kill", "A"], 2, &["fault injection is disabled"]);
}
