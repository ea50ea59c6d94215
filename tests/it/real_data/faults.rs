//! Kills or pauses a worker while queries run.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{REFERENCE_QUERY, assert_reference_result, lock_real_data, reference_rows};
use crate::support::csv_text::{UTC, assert_same, cells, parse_result};
use crate::support::program::{ProcessOutput, Signal, TestSandbox, eventually};

/// Returns the dates that F stores, according to `overlay inspect partitions`.
fn dates_of_f(sandbox: &TestSandbox) -> Vec<String> {
    let listing = sandbox.run_expecting(&["partitions", "--format", "csv"], 0, &[]);
    let rows_on_f = listing.lines().skip(1).map(cells).filter(|row| row[5] == "F");
    let dates: Vec<String> = rows_on_f.map(|row| row[0].clone()).collect();
    assert!(!dates.is_empty(), "F stores at least one date: {listing}");
    dates
}

/// Returns the rows of the reference query, except those of `dates`. The cells of a row are separated by U+001F.
fn reference_rows_except(dates: &[String]) -> Vec<String> {
    let date = |row: &str| row.split('\u{1f}').nth(UTC).unwrap()[..10].to_owned();
    reference_rows().iter().filter(|row| !dates.contains(&date(row))).cloned().collect()
}

/// Asserts that the error names F, its route and at least one of its dates. Returns how many dates it names.
#[track_caller]
fn check_error_names_f(output: &ProcessOutput, dates: &[String]) -> usize {
    output.assert_exit(1, &["error: ", "F (route A → E → F)", "hint: start or reconnect the missing nodes"]);
    let named_dates = dates.iter().filter(|date| output.stderr.contains(*date)).count();
    assert!(named_dates > 0, "no date of F is named by {output}");
    named_dates
}

#[test]
#[ignore = "needs the real dataset in datasets/2020-fire"]
fn worker_killed_during_queries_is_reported_and_rejoins() {
    let real_data = lock_real_data();
    let sandbox = real_data.sandbox("one_host.json");
    let up = sandbox.up(&[]);
    let dates = dates_of_f(&sandbox);
    let available_rows = reference_rows_except(&dates);
    let pids = ["A", "B", "C", "D", "E"].map(|id| sandbox.pid(id));
    assert!(available_rows.len() < reference_rows().len());

    // Two clients query in a loop. Each result is either complete or an error that names F.
    let should_stop = AtomicBool::new(false);
    let (complete, failed) = std::thread::scope(|scope| {
        let run_client = || {
            let mut complete = 0;
            let mut failed = 0;
            let start = Instant::now();
            let mut is_last = false;
            // The time limit stops the clients if the test fails elsewhere.
            while !is_last && start.elapsed() < Duration::from_secs(120) {
                // Run one more query after the kill, which may happen entirely while a result is being compared.
                is_last = should_stop.load(Ordering::Relaxed);
                let output = sandbox.run(&REFERENCE_QUERY);
                match output.code {
                    Some(0) => {
                        assert_reference_result(&output.stdout_text(), "a result reported as complete");
                        complete += 1;
                    }
                    _ => {
                        // F may have finished some partitions before the kill.
                        check_error_names_f(&output, &dates);
                        failed += 1;
                    }
                }
            }
            (complete, failed)
        };
        let clients = [scope.spawn(run_client), scope.spawn(run_client)];
        eventually("some queries ended and others run", || {
            let metrics: Value =
                serde_json::from_str(&sandbox.run(&["metrics", "--format", "json"]).stdout_text()).ok()?;
            (metrics["queries_admitted"].as_u64()? >= 6 && metrics["active_requests"].as_u64()? > 0).then_some(())
        });
        sandbox.kill("F");
        eventually("F is seen as dead", || sandbox.run(&["status"]).stdout_text().contains("missing: ").then_some(()));
        should_stop.store(true, Ordering::Relaxed);
        let counts = clients.map(|client| client.join().unwrap());
        (counts[0].0 + counts[1].0, counts[0].1 + counts[1].1)
    });
    println!("{complete} complete results, {failed} errors around the kill");
    assert!(complete > 0 && failed > 0, "there were queries before and after the kill");

    let failed_query = sandbox.run(&REFERENCE_QUERY);
    assert_eq!(check_error_names_f(&failed_query, &dates), dates.len(), "all dates of F");
    let partial = sandbox.run(&[&REFERENCE_QUERY[..], &["--allow-partial"]].concat());
    partial.assert_exit(3, &["PARTIAL", "A → E → F"]);
    partial.assert_exit(3, &dates.iter().map(String::as_str).collect::<Vec<_>>());
    assert_same(&parse_result(&partial.stdout_text()), &available_rows, "exactly the other rows");

    let node = sandbox.start(&["node", "--id", "F"]);
    sandbox.wait_until_ready();
    assert_reference_result(&sandbox.run_expecting(&REFERENCE_QUERY, 0, &[]), "F is back");
    assert_eq!(["A", "B", "C", "D", "E"].map(|id| sandbox.pid(id)), pids, "no other node was restarted");
    up.terminate().assert_exit(1, &["F exited unexpectedly"]);
    node.wait().assert_exit(0, &[]);
}

#[test]
#[ignore = "needs the real dataset in datasets/2020-fire"]
fn paused_worker_delays_neither_first_rows_nor_failure() {
    let real_data = lock_real_data();
    let sandbox = real_data.sandbox("one_host.json");
    let up = sandbox.up(&[]);
    let dates = dates_of_f(&sandbox);
    let timeout = Duration::from_secs(60);
    sandbox.signal("F", Signal::Pause);
    let query = sandbox.start(&[&REFERENCE_QUERY[..], &["--timeout", "60"]].concat());
    let start = Instant::now();
    // The header alone would be a few hundred bytes.
    eventually("the first rows", || (query.stdout_text().lines().count() > 10).then_some(()));
    assert!(!query.has_exited(), "the first rows come before the end");
    println!("first rows after {:?}", start.elapsed());
    assert!(start.elapsed() < timeout, "{:?}", start.elapsed());
    let output = query.wait();
    println!("{}", output.stderr);
    output.assert_exit(1, &["F (route A → E → F): the neighbour stopped responding", "incomplete: "]);
    assert!(output.elapsed < timeout, "the query should fail before its deadline: {:?}", output.elapsed);

    let partial = sandbox.run(&[&REFERENCE_QUERY[..], &["--timeout", "60", "--allow-partial"]].concat());
    partial.assert_exit(3, &["PARTIAL", "F"]);
    assert_same(
        &parse_result(&partial.stdout_text()),
        &reference_rows_except(&dates),
        "the rows that do not depend on F",
    );
    sandbox.signal("F", Signal::Resume);
    sandbox.wait_until_ready();
    assert_reference_result(&sandbox.run_expecting(&REFERENCE_QUERY, 0, &[]), "after F resumed");
    up.terminate().assert_exit(0, &[]);
}
