//! Compares the figures of `status`, `up`, the metrics and the snapshot with counts that the tests keep themselves.

use std::fs;
use std::time::Instant;

use serde_json::{Value, json};

use crate::frontend::http::{get, send_request};
use crate::support::cluster::wait_until;
use crate::support::oracle::Oracle;
use crate::support::program::{TestSandbox, eventually};

fn run_json(sandbox: &TestSandbox, arguments: &[&str]) -> Value {
    let output = sandbox.run(&[arguments, &["--format", "json"]].concat());
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output}"))
}

fn all_metrics(sandbox: &TestSandbox) -> Value {
    run_json(sandbox, &["inspect", "metrics", "--all"])
}

fn sum(list: &Value, field: &str) -> u64 {
    list.as_array().unwrap().iter().map(|item| item[field].as_u64().unwrap()).sum()
}

/// Waits until every report has `rows` in the tables and `held` on the nodes. Returns the output of `status`.
async fn expect_rows(sandbox: &TestSandbox, rows: u64, held: u64) -> String {
    let address = sandbox.address("A");
    wait_until(&format!("the tables have {rows} rows, and the nodes {held}"), async || {
        let status = run_json(sandbox, &["status"]);
        let metrics = all_metrics(sandbox);
        let snapshot = send_request(&address, &get("/api/v1/snapshot")).await.json();
        let scrape = send_request(&address, &get("/metrics")).await;
        let samples = scrape.text().lines().filter(|line| line.starts_with("overlay_table_rows{"));
        let scraped: u64 = samples.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum();
        let in_tables = [sum(&snapshot["tables"], "rows"), sum(&metrics[0]["tables"], "rows"), scraped];
        let on_nodes = [sum(&status["members"], "rows"), sum(&snapshot["nodes"], "rows"), sum(&metrics, "rows_held")];
        let is_correct = in_tables == [rows; 3] && on_nodes == [held; 3];
        if is_correct { Ok(()) } else { Err(format!("{in_tables:?} in tables, {on_nodes:?} on nodes")) }
    })
    .await;
    let status = sandbox.run(&["status"]).stdout_text().replace(',', "");
    assert!(status.contains(&format!("\n{rows} rows in ")), "{status}");
    status
}

/// Imports 100 rows into one partition.
fn import(sandbox: &TestSandbox, table: &str) {
    let rows = Vec::from_iter((1..=100).map(|number| format!("2020-08-11T00:00:00Z,s{number},{number}\n")));
    fs::write(sandbox.path("air.csv"), format!("time,sensor,pm25\n{}", rows.concat())).unwrap();
    sandbox.run_expecting(&["import", "air.csv", "--table", table], 0, &[]);
}

async fn write_lines(sandbox: &TestSandbox, lines: &str) {
    let key = fs::read_to_string(sandbox.path("state/cluster.key")).unwrap();
    let request = format!(
        "POST /write?precision=s HTTP/1.1\r\nHost: localhost\r\nAuthorization: Token {}\r\nContent-Length: {}\r\n\
         Connection: close\r\n\r\n{lines}",
        key.trim(),
        lines.len()
    );
    let response = send_request(&sandbox.address("A"), &request).await;
    assert_eq!(response.status, 204, "{}", response.text());
}

#[tokio::test]
#[ignore = "long"]
async fn rows_on_six_nodes_exclude_history() {
    let sandbox = TestSandbox::with_data_and_config("one_host.json", |config| config["replicas"] = json!(2));
    let base = Oracle::read(&sandbox.dataset_dir()).rows.len() as u64;
    let _up = sandbox.up(&[]);
    import(&sandbox, "air");
    let status = expect_rows(&sandbox, base + 100, 2 * (base + 100)).await;
    assert!(!status.contains("history"), "{status}");
    for (statement, rows, history) in [
        ("DELETE FROM air WHERE pm25 > 90", 90, "100 rows in 1 partition"),
        ("UPDATE air SET pm25 = 0 WHERE sensor = 's1'", 90, "190 rows in 2 partitions"),
        ("DROP TABLE air", 0, "280 rows in 3 partitions"),
    ] {
        sandbox.run_expecting(&["sql", statement], 0, &[]);
        let status = expect_rows(&sandbox, base + rows, 2 * (base + rows)).await;
        assert!(status.contains(&format!("history: {history}")), "{status}");
    }
}

#[tokio::test]
async fn rows_on_one_node_include_live_writes_and_shared_partitions() {
    let sandbox = TestSandbox::with_config("embedded.json", |config| {
        config.as_object_mut().unwrap().remove("dataset");
    });
    let up = sandbox.up(&[]);
    import(&sandbox, "air");
    import(&sandbox, "twin");
    sandbox.run_expecting(&["sql", "CREATE VIEW high AS SELECT * FROM air WHERE pm25 > 50"], 0, &[]);
    expect_rows(&sandbox, 200, 100).await;
    sandbox.run_expecting(&["sql", "DROP TABLE twin"], 0, &[]);
    sandbox.run_expecting(&["sql", "DELETE FROM air WHERE pm25 > 90"], 0, &[]);
    up.terminate().assert_exit(0, &[]);

    let up = sandbox.up(&[]);
    let table = up.stdout_text();
    assert!(table.contains(" 90 "), "{table}");
    write_lines(&sandbox, "live,sensor=a pm25=1 1597104000\nlive,sensor=b pm25=2 1597104000").await;
    // The first line replaces a row.
    write_lines(&sandbox, "live,sensor=b pm25=3 1597104000\nlive,sensor=c pm25=4 1597104000").await;
    expect_rows(&sandbox, 93, 93).await;
    let metrics = all_metrics(&sandbox);
    let live = metrics[0]["tables"].as_array().unwrap().iter().find(|table| table["table"] == "live").unwrap();
    assert_eq!(live["newest_timestamp_ms"].as_f64(), Some(1_597_104_000_000.0), "{live}");
}

#[test]
fn every_node_reports_its_work_and_the_strategies_in_effect() {
    for (config, members, links) in [("one_host.json", 6_u64, 6_usize), ("embedded.json", 1, 0)] {
        let sandbox = TestSandbox::with_data(config);
        let days = Vec::from_iter(fs::read_dir(sandbox.dataset_dir().join("data")).unwrap());
        let files: usize = days.iter().map(|day| fs::read_dir(day.as_ref().unwrap().path()).unwrap().count()).sum();
        let _up = sandbox.up(&[]);
        let strategies = [("forwarding", "round_robin"), ("chunking", "fixed"), ("fairness", "hybrid")];
        for (kind, name) in strategies {
            sandbox.run_expecting(&["cluster", "control", kind, name], 0, &[]);
        }
        let start = Instant::now();
        for _ in 0..3 {
            sandbox.run_expecting(&["query", "PM2.5", "1", "35"], 0, &[]);
        }
        sandbox.run_expecting(&["sql", "SELECT nothing FROM observations"], 2, &[]);

        let metrics = eventually("all nodes are idle and linked, and name the new strategies", || {
            let metrics = all_metrics(&sandbox);
            let nodes = metrics.as_array()?;
            let has_switched =
                |node: &Value| strategies.iter().all(|(kind, name)| node[format!("{kind}_strategy")] == *name);
            let link_ends: usize = nodes.iter().map(|node| node["peers"].as_array().unwrap().len()).sum();
            let is_settled = nodes.iter().all(has_switched) && link_ends == 2 * links;
            (is_settled && sum(&metrics, "active_requests") == 0).then_some(metrics)
        });
        let elapsed_ms = start.elapsed().as_secs_f64() * 1e3;
        for node in metrics.as_array().unwrap() {
            let average_ms = node["avg_processing_time_ms"].as_f64().unwrap();
            assert!(average_ms > 0.0 && 3.0 * average_ms < elapsed_ms, "{node}");
            assert_eq!(node["members"], members, "{node}");
            assert_eq!(node["is_leader"], node["process_id"] == "A", "{node}");
        }
        for (field, expected) in [
            ("partitions_held", days.len()),
            ("data_files_loaded", files),
            ("queries_admitted", 4),
            ("queries_refused", 0),
            ("queue_size", 0),
            ("members_dead", 0),
        ] {
            assert_eq!(sum(&metrics, field), expected as u64, "{field} with {config}");
        }
        let leader = &metrics[0];
        assert_eq!(sum(&leader["flows"], "admitted"), 4, "{leader}");
        assert_eq!(sum(&leader["outcomes"], "queries"), 4, "{leader}");
        assert_eq!(leader["query_duration"]["count"], 3, "{leader}");
    }
}
