//! Tests `overlay import` on real processes: merging by key, watching a directory, and a Leader that is paused or has
//! lost its state.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::json;

use crate::support::program::{Signal, TestSandbox, eventually};

fn new_sandbox(config_name: &str) -> TestSandbox {
    TestSandbox::with_data_and_config(config_name, |config| config["replicas"] = json!(2))
}

/// Writes an hourly file of 1 September 2020 with one row for each (site, AQI).
fn write_hour(sandbox: &TestSandbox, directory: &str, hour: u8, rows: &[(u8, u8)]) {
    let day_dir = sandbox.path(directory).join("data/20200901");
    fs::create_dir_all(&day_dir).unwrap();
    let row = |(site, aqi): &(u8, u8)| {
        format!("41.5,-124.2,2020-09-01T{hour:02}:00,PM2.5,17.3,UG/M3,18,{aqi},2,Site,Agency,6,84{site}\n")
    };
    fs::write(day_dir.join(format!("20200901-{hour:02}.csv")), rows.iter().map(row).collect::<String>()).unwrap();
}

/// Returns the AQI values of a table, ordered by time and site.
fn aqi_values(sandbox: &TestSandbox, table: &str) -> String {
    let statement = format!("SELECT aqi FROM \"{table}\" ORDER BY utc, full_aqs_id, parameter");
    sandbox.run(&["sql", &statement, "--format", "csv"]).stdout_text().lines().skip(1).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn check_add(sandbox: &TestSandbox, arguments: &[&str], code: i32, expected_counts: &str) {
    let output = sandbox.run_expecting(&[&["import", "--table", "live"], arguments].concat(), code, &[]);
    assert_eq!(output.lines().next(), Some(format!("rows: {expected_counts}").as_str()));
}

#[test]
#[ignore = "long"]
fn add_merges_by_key_and_removes_rows_only_with_replace() {
    let sandbox = new_sandbox("one_host.json");
    let _up = sandbox.up(&[]);
    write_hour(&sandbox, "first", 1, &[(1, 10), (2, 20)]);
    check_add(&sandbox, &["first"], 0, "2 inserted, 0 updated, 0 unchanged");
    write_hour(&sandbox, "second", 2, &[(1, 30)]);
    check_add(&sandbox, &["second"], 0, "1 inserted, 0 updated, 0 unchanged");
    check_add(&sandbox, &["first"], 0, "0 inserted, 0 updated, 2 unchanged");
    assert_eq!([aqi_values(&sandbox, "live"), aqi_values(&sandbox, "live@1")], ["10 20 30", "10 20"]);

    write_hour(&sandbox, "third", 1, &[(2, 21), (3, 25)]);
    write_hour(&sandbox, "third", 2, &[]);
    check_add(&sandbox, &["third"], 3, "1 inserted, 1 updated, 0 unchanged");
    sandbox.run_expecting(&["import", "--table", "live", "third", "--replace"], 1, &["20200901-02.csv: empty"]);
    assert_eq!(aqi_values(&sandbox, "live"), "10 21 25 30");
    check_add(&sandbox, &["first", "--replace"], 0, "0 inserted, 1 updated, 1 unchanged, 2 removed");
    assert_eq!(aqi_values(&sandbox, "live"), "10 20");

    // Keep rewriting the file of hour 4, so that the watcher treats it as unfinished and adds only hour 3.
    write_hour(&sandbox, "watched", 3, &[(1, 40)]);
    let watcher = sandbox.start(&["import", "--table", "live", "watched", "--watch", "--replace"]);
    eventually("the finished file is added", || {
        write_hour(&sandbox, "watched", 4, &[(1, 50)]);
        (aqi_values(&sandbox, "live") == "10 20 40").then_some(())
    });
    eventually("the directory replaces the table", || (aqi_values(&sandbox, "live") == "40 50").then_some(()));
    drop(watcher);
}

#[test]
#[ignore = "long"]
fn paused_or_wiped_leader_serves_the_current_data() {
    let sandbox = new_sandbox("one_host.json");
    sandbox.run_expecting(&["up", "--detach"], 0, &[]);
    write_hour(&sandbox, "in", 1, &[(1, 10)]);
    check_add(&sandbox, &["in"], 0, "1 inserted, 0 updated, 0 unchanged");
    let observations = aqi_values(&sandbox, "observations");

    sandbox.signal("A", Signal::Pause);
    write_hour(&sandbox, "in", 2, &[(1, 20)]);
    check_add(&sandbox, &["in"], 0, "1 inserted, 0 updated, 1 unchanged");
    // This request is the first thing that A sees when it resumes. It must include both rows: (10 + 20) * 1001 = 30030.
    // The factor makes the value easy to find in the raw response.
    let mut connection = TcpStream::connect(sandbox.address("A")).unwrap();
    let path = "/api/v1/query.csv?sql=SELECT+sum(aqi)*1001+FROM+live";
    write!(connection, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    sandbox.signal("A", Signal::Resume);
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    assert!(response.lines().any(|line| line == "30030"), "{response}");

    // Only the other nodes still have F's partition list.
    sandbox.run_expecting(&["down", "--only", "F", "--only", "A"], 0, &[]);
    fs::remove_dir_all(sandbox.path("state/nodes/A")).unwrap();
    sandbox.run(&["up", "--only", "A", "--detach"]);
    write_hour(&sandbox, "later", 3, &[(1, 30)]);
    check_add(&sandbox, &["later"], 0, "1 inserted, 0 updated, 0 unchanged");
    assert_eq!([aqi_values(&sandbox, "live"), aqi_values(&sandbox, "observations")], ["10 20 30", &observations]);
}
