//! Tests `overlay bench`, `overlay cluster self-test`, and the CLI's retries of rejected queries.

use overlay_cluster::routing::forwarding;
use overlay_columnar::encoding::ENCODINGS;
use overlay_scheduler::{chunking, fairness};
use serde_json::{Value, json};

use crate::support::program::{Process, Signal, TEMP_DIR_VARIABLE, TestSandbox, eventually};

/// Creates a sandbox for one node that stores all partitions.
fn embedded_sandbox() -> TestSandbox {
    TestSandbox::with_data("embedded.json")
}

/// Returns the Leader's address.
fn leader_address(sandbox: &TestSandbox) -> String {
    let status: Value = serde_json::from_str(&sandbox.run_expecting(&["status", "--format", "json"], 0, &[])).unwrap();
    status["members"][0]["address"].as_str().unwrap().to_owned()
}

#[test]
fn bench_counts_and_verifies_every_request() {
    let sandbox = embedded_sandbox();
    let _up = sandbox.up(&[]);
    let bench = |arguments: &[&str], code| {
        let full_arguments = [&["bench", "--json", "--warm-up", "0.1"], arguments].concat();
        let report: Value =
            serde_json::from_str(&sandbox.run_expecting(&full_arguments, code, &["report: logs/bench-"])).unwrap();
        report
    };
    let rows =
        sandbox.run_expecting(&["query", "PM2.5", "5", "35", "--format", "csv"], 0, &[]).lines().count() as u64 - 1;

    let closed_loop_report =
        bench(&["--requests", "20", "--concurrency", "4", "--query", "PM2.5 5 35", "--raw", "requests.csv"], 0);
    let stats = &closed_loop_report["figures"]["all"];
    assert_eq!((&stats["total"], &stats["ok"], &stats["records"]), (&json!(20), &json!(20), &json!(20 * rows)));
    assert_eq!(closed_loop_report["settings"]["queries and their rows"]["PM2.5 5 35"], rows);
    assert_eq!(closed_loop_report["nodes"]["A"]["fairness_strategy"], "fair_queue");
    assert_eq!(closed_loop_report["settings"]["fairness"], "fair_queue");
    let raw_csv = std::fs::read_to_string(sandbox.path("requests.csv")).unwrap();
    assert_eq!(raw_csv.lines().filter(|line| line.ends_with(",ok")).count(), 20, "{raw_csv}");

    let mismatch_report = bench(&["--requests", "5", "--expect", &(rows + 1).to_string(), "--query", "PM2.5 5 35"], 1);
    assert_eq!(
        (&mismatch_report["figures"]["all"]["wrong"], &mismatch_report["figures"]["all"]["ok"]),
        (&json!(5), &json!(0))
    );

    let open_loop_report = bench(
        &[
            "--rate",
            "60",
            "--duration",
            "1",
            "--as",
            "all=3",
            "--query",
            "no2 --limit 7",
            "--sql",
            "SELECT 1",
            "--seed",
            "4",
        ],
        0,
    );
    let stats = &open_loop_report["figures"]["all"];
    assert!(stats["total"].as_u64().unwrap() > 20, "{stats}");
    assert_eq!((&stats["ok"], &stats["wrong"]), (&stats["total"], &json!(0)));
    let queries = open_loop_report["figures"]["queries"].as_object().unwrap();
    let per_query_total: u64 = queries.values().map(|query| query["total"].as_u64().unwrap()).sum();
    assert_eq!((queries.len(), json!(per_query_total)), (2, stats["total"].clone()));
    assert_eq!(queries["no2 --limit 7"]["records"], json!(7 * queries["no2 --limit 7"]["ok"].as_u64().unwrap()));

    let mut reports: Vec<_> = std::fs::read_dir(sandbox.path("logs"))
        .unwrap()
        .map(|entry| entry.unwrap().path().display().to_string())
        .filter(|path| path.ends_with(".json"))
        .collect();
    reports.sort();
    assert_eq!(reports.len(), 3);
    let comparison = sandbox.run_expecting(&["bench", "compare", &reports[0], &reports[2]], 0, &[]);
    assert!(comparison.contains("figures.all.p99_ms"), "{comparison}");
    sandbox.run_expecting(
        &["bench", "compare", &reports[0], "requests.csv"],
        2,
        &["cannot read requests.csv as a benchmark report"],
    );
}

/// Each run starts sooner after the last than a cached snapshot of the cluster expires.
#[test]
fn bench_names_the_strategy_that_was_just_selected() {
    let sandbox = embedded_sandbox();
    let _up = sandbox.up(&[]);
    for name in forwarding::STRATEGIES.iter().map(|strategy| strategy.name) {
        sandbox.run_expecting(&["cluster", "control", "forwarding", name], 0, &[]);
        let arguments = ["bench", "--json", "--requests", "1", "--warm-up", "0", "--sql", "SELECT 1"];
        let report: Value = serde_json::from_str(&sandbox.run_expecting(&arguments, 0, &[])).unwrap();
        assert_eq!(report["settings"]["forwarding"], name);
    }
}

/// Stopping a benchmark early keeps the measurements made so far.
#[test]
#[cfg_attr(windows, ignore = "sends SIGINT")]
fn interrupted_bench_writes_report() {
    let sandbox = embedded_sandbox();
    let _up = sandbox.up(&[]);
    let arguments = ["bench", "--json", "--rate", "50", "--duration", "600", "--warm-up", "0", "--raw", "requests.csv"];
    let bench = sandbox.start(&[&arguments[..], &["--update-interval", "0.1"]].concat());
    let reports_successes = |line: &str| line.contains(" ok, ") && !line.contains(" 0 ok, ");
    eventually("some requests have ended", || bench.stderr_text().lines().any(reports_successes).then_some(()));
    bench.signal(Signal::Interrupt);
    let output = bench.wait();
    output.assert_exit(130, &["report: logs/bench-", "interrupted: the report covers only the requests sent so far"]);
    let report: Value = serde_json::from_str(&output.stdout_text()).unwrap();
    assert_eq!(report["about"]["interrupted"], true);
    let stats = &report["figures"]["all"];
    assert!(stats["ok"].as_u64().unwrap() > 0, "{stats}");
    let raw_csv = std::fs::read_to_string(sandbox.path("requests.csv")).unwrap();
    assert_eq!(raw_csv.lines().count() as u64 - 1, stats["total"].as_u64().unwrap());
}

#[test]
fn invalid_bench_is_rejected_before_it_starts() {
    let sandbox = TestSandbox::new("embedded.json");
    sandbox.run_expecting(&["bench", "--rate", "2000000"], 2, &["limit of 1,000,000 requests"]);
    sandbox.run_expecting(&["bench", "--query", "PM2.5 35 5", "--leader", "127.0.0.1:1"], 2, &["the range is empty"]);
    sandbox.run_expecting(&["bench", "--leader", "127.0.0.1:1"], 4, &["cannot reach a node"]);
}

#[test]
fn workload_runs_each_source_and_shares_are_computed_from_its_records() {
    let teams = |config: &mut Value| config["teams"]["guest"] = json!({ "weight": 1 });
    let sandbox = TestSandbox::with_data_and_config("embedded.json", teams);
    let _up = sandbox.up(&[]);
    let workload = json!({ "sources": [
        { "team": "all", "kind": "rows", "query": ["no2 --limit 7"], "pace": { "steady": { "rate": 4 } }, "until_s": 0.9 },
        { "team": "guest", "sql": ["SELECT 1"], "pace": { "closed": { "concurrency": 2, "requests": 5 } }, "until_s": 60 },
    ] });
    std::fs::write(sandbox.path("load.json"), workload.to_string()).unwrap();
    let run =
        |arguments: &[&str]| -> Value { serde_json::from_str(&sandbox.run_expecting(arguments, 0, &[])).unwrap() };

    let report = run(&["bench", "--json", "--workload", "load.json", "--warm-up", "0", "--raw", "requests.csv"]);
    let figures = &report["figures"];
    assert_eq!(figures["teams"]["all"]["ok"], 3, "{figures}");
    assert_eq!(figures["teams"]["guest"]["ok"], 5, "{figures}");
    assert_eq!(figures["queries"]["rows"]["records"], 21, "{figures}");

    let shares = run(&["bench", "shares", "requests.csv", "--cost", "rows=0.5", "--weight", "guest=2"]);
    assert!(shares["received"]["guest"].is_number() && shares["by_demand"]["jain"].is_number(), "{shares}");
    sandbox.run_expecting(&["bench", "shares", "requests.csv", "--cost", "row=1"], 2, &["--cost", "use one of: "]);
    sandbox.run_expecting(&["bench", "shares", "requests.csv", "--weight", "gest=1"], 2, &["gest", "guest"]);
    let too_short =
        json!({ "sources": [{ "pace": { "closed": { "concurrency": 1, "requests": 2 } }, "until_s": 0.5 }] });
    std::fs::write(sandbox.path("short.json"), too_short.to_string()).unwrap();
    sandbox.run_expecting(&["bench", "--workload", "short.json"], 2, &["nothing was measured", "--warm-up 0"]);
    sandbox.run_expecting(&["bench", "shares", "load.json"], 2, &["load.json: line 1"]);
    sandbox.run_expecting(&["bench", "--workload", "requests.csv"], 2, &["cannot read requests.csv as a workload"]);
}

#[test]
fn system_test_reports_success_failure_and_unreachable_node() {
    let sandbox = embedded_sandbox();
    let _up = sandbox.up(&[]);
    let stdout = sandbox.run_expecting(&["test", &leader_address(&sandbox)], 0, &[]);
    assert_eq!(stdout.lines().filter(|line| line.starts_with("✓ ")).count(), 6, "{stdout}");
    assert!(
        stdout.contains("fetched individually match the stream") && stdout.ends_with("all tests passed\n"),
        "{stdout}"
    );
    let stdout = sandbox.run_expecting(&["test", &leader_address(&sandbox), "--as", "nobody"], 1, &[]);
    assert!(stdout.contains("✗ single request: INVALID_ARGUMENT") && stdout.contains("tests failed"), "{stdout}");
    assert!(stdout.contains("✗ rejection"), "{stdout}");
    sandbox.run_expecting(&["test", "127.0.0.1:1"], 4, &["cannot reach a node"]);
}

#[test]
#[ignore = "long"]
fn rejected_query_retries_until_timeout() {
    let limits = |config: &mut Value| {
        config["limits"]["concurrent_max"] = json!(1);
        config["limits"]["team_concurrent_max"] = json!(1);
        config["limits"]["queue_capacity"] = json!(1);
    };
    let sandbox = TestSandbox::with_data_and_config("embedded.json", limits);
    let _up = sandbox.up(&[]);
    let endless_query =
        "SELECT count(*) FROM observations a, observations b, observations c WHERE a.aqi + b.aqi + c.aqi < 0";
    let blocking_queries: Vec<Process> = (0..2).map(|_| sandbox.start(&["sql", endless_query])).collect();
    eventually("one query runs and one waits", || {
        let metrics: Value =
            serde_json::from_str(&sandbox.run_expecting(&["metrics", "--format", "json"], 0, &[])).unwrap();
        (metrics["active_requests"] == 1 && metrics["queue_size"] == 1).then_some(())
    });
    sandbox.run_expecting(&["query", "--limit", "1", "--timeout", "3"], 5, &["rejected: ", "retrying in ", "error: "]);
    let retrying = sandbox.start(&["query", "--limit", "1", "--timeout", "60", "--format", "csv"]);
    eventually("the query is rejected", || retrying.stderr_text().contains("retrying in ").then_some(()));
    drop(blocking_queries);
    let output = retrying.wait();
    output.assert_exit(0, &["1 row in"]);
    assert_eq!(output.stdout_text().lines().count(), 2, "{output}");
}

#[test]
#[ignore = "long"]
fn comparison_measures_every_strategy_and_leaves_only_its_page() {
    let sandbox = embedded_sandbox();
    let csv = sandbox.run_expecting(&["query", "PM2.5", "25", "35", "--local", "--format", "csv"], 0, &[]);
    let temporary = tempfile::tempdir().unwrap();
    let mut command = sandbox.command(&["bench", "strategies", "--rounds", "1", "--duration", "0.01", "--json"]);
    command.args(["-o", "page.html", "--data"]).arg(sandbox.dataset_dir()).env(TEMP_DIR_VARIABLE, temporary.path());
    let output = Process::start(&mut command, "bench strategies".to_owned()).wait();
    output.assert_exit(0, &["round 1 of 1: capacity, adaptive, fair_queue, packed"]);

    let report: Value = serde_json::from_str(&output.stdout_text()).unwrap();
    assert_eq!(report["queries"][0]["rows"], csv.lines().count() - 1);
    let mut names: Vec<&str> = forwarding::STRATEGIES.iter().map(|strategy| strategy.name).collect();
    names.extend(chunking::STRATEGIES.iter().map(|strategy| strategy.name));
    names.extend(fairness::STRATEGIES.iter().map(|strategy| strategy.name));
    names.extend(ENCODINGS.iter().map(|encoding| encoding.name));
    let rows = report["rows"].as_array().unwrap();
    assert_eq!(rows.len(), names.len());
    let page = std::fs::read_to_string(sandbox.path("page.html")).unwrap();
    for (row, name) in rows.iter().zip(names) {
        assert_eq!(row["strategy"], name);
        let median = |figure: &str| row[figure]["median"].as_f64().unwrap();
        assert!(0.0 < median("first_chunk_ms") && median("first_chunk_ms") <= median("latency_ms"), "{row}");
        assert!(median("queries_per_s") > 0.0, "{row}");
        assert!(page.contains(&format!("<td>{name}")), "{name}");
    }
    assert_eq!(page.matches("<div data-chart=").count(), 8);
    assert_eq!(std::fs::read_dir(temporary.path()).unwrap().count(), 0);
}

#[test]
#[ignore = "long"]
fn comparison_fails_if_the_values_of_a_result_differ() {
    let sandbox = TestSandbox::new("embedded.json");
    let arguments = ["bench", "strategies", "encoding", "--sql", "SELECT random()"];
    assert_eq!(sandbox.run_expecting(&arguments, 1, &["differs under"]), "");
    sandbox.run_expecting(&["bench", "strategies", "--data", "absent"], 2, &["absent"]);
}
