//! Tests starting, inspecting and stopping nodes.

use std::collections::BTreeMap;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::support::csv_text;
use crate::support::program::{Process, Signal, TestSandbox, eventually};

const NODE_IDS: [&str; 6] = ["A", "B", "C", "D", "E", "F"];

#[test]
fn up_exits_after_down() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let up = sandbox.up(&[]);
    sandbox.run_expecting(&["down"], 0, &[]);
    up.wait().assert_exit(0, &["A stopped"]);
}

/// Only Linux has systemd.
#[cfg(target_os = "linux")]
#[test]
fn notifies_service_manager() {
    use std::os::unix::net::UnixDatagram;
    use std::time::Duration;
    let sandbox = TestSandbox::with_data("embedded.json");
    let socket = UnixDatagram::bind(sandbox.path("notify")).expect("the socket can be bound");
    socket.set_read_timeout(Some(Duration::from_secs(60))).expect("the read timeout can be set");
    let mut command = sandbox.command(&["node", "--id", "A"]);
    command.env("NOTIFY_SOCKET", sandbox.path("notify")).stdout(Stdio::null()).stderr(Stdio::null());
    let mut node = command.spawn().expect("the node starts");
    let receive = || {
        let mut buffer = [0; 256];
        let length = socket.recv(&mut buffer).expect("a notification arrives in time");
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    };
    let ready = receive();
    assert!(ready.starts_with("READY=1\nSTATUS=serves at "), "{ready}");
    sandbox.signal("A", Signal::Terminate);
    assert_eq!(receive(), "STOPPING=1");
    assert!(node.wait().expect("the node exits").success());
}

#[test]
fn up_lists_its_nodes_and_stops_them_gracefully() {
    let sandbox = TestSandbox::with_data("one_host.json");
    let rows: BTreeMap<String, usize> = csv_text::days(&sandbox.dataset_dir())
        .into_iter()
        .map(|day| {
            let date = format!("{}-{}-{}", &day[..4], &day[4..6], &day[6..]);
            (date, csv_text::rows_of_day(&sandbox.dataset_dir(), &day).len())
        })
        .collect();
    let total: usize = rows.values().sum();

    let up = sandbox.up(&[]);
    let stdout = up.stdout_text();
    let mut lines = stdout.lines();
    let header: Vec<&str> = lines.next().unwrap().split_whitespace().collect();
    assert_eq!(header, ["id", "role", "team", "address", "state", "rows", "pid"]);
    for id in NODE_IDS {
        let cells: Vec<&str> = lines.next().unwrap().split_whitespace().collect();
        assert_eq!((cells[0], cells[4], cells[6]), (id, "ready", sandbox.pid(id).to_string().as_str()), "{stdout}");
    }
    for step in ["overlay --config overlay.json query", "overlay --config overlay.json status", "stop:  Ctrl-C"] {
        assert!(stdout.contains(step), "{step}: {stdout}");
    }
    assert_eq!(sandbox.running_nodes(), NODE_IDS);

    let status = sandbox.run_expecting(&["status"], 0, &[]);
    assert!(status.contains("rows in 16 partitions; complete"), "{status}");
    let json: Value = serde_json::from_str(&sandbox.run_expecting(&["status", "--format", "json"], 0, &[])).unwrap();
    let stored_rows: u64 =
        json["members"].as_array().unwrap().iter().map(|member| member["rows"].as_u64().unwrap()).sum();
    assert_eq!(stored_rows, total as u64);

    let partitions = sandbox.run_expecting(&["partitions", "--format", "csv"], 0, &[]);
    let listed_rows: BTreeMap<String, usize> = partitions
        .lines()
        .skip(1)
        .map(csv_text::cells)
        .inspect(|cells| {
            assert!(
                ["C", "B", "D", "E", "F"].contains(&cells[5].as_str()),
                "{cells:?} should be stored on a node other than the Leader"
            );
            assert_eq!(cells[2], if cells[0].as_str() <= "2020-08-20" { "green" } else { "pink" });
        })
        .map(|cells| (cells[0].clone(), cells[3].parse().unwrap()))
        .collect();
    assert_eq!(listed_rows, rows);

    let metrics = sandbox.run_expecting(&["metrics", "--all", "--format", "csv"], 0, &[]);
    let ids: Vec<String> = metrics.lines().map(|line| csv_text::cells(line)[0].clone()).collect();
    assert_eq!(ids, ["process_id", "A", "B", "C", "D", "E", "F"]);
    let control_output = sandbox.run_expecting(&["control", "fairness", "weighted"], 0, &[]);
    assert_eq!(control_output, "fairness_strategy weighted (was fair_queue), until the Leader restarts\n");
    sandbox.run(&["control", "fairness", "unfair"]).assert_exit(2, &["unknown fairness strategy", "fair_queue"]);
    sandbox.run_expecting(&["query", "PM2.5", "5", "35", "--as", "pink", "-o", "pink.csv"], 0, &[]);
    let check = sandbox.run_expecting(&["check"], 0, &[]);
    assert!(check.starts_with("A (leader) is ready; fairness_strategy weighted\n"), "{check}");
    let pink = check.lines().find(|line| line.starts_with("pink")).unwrap_or_else(|| panic!("{check}"));
    assert_eq!(pink.split_whitespace().nth(3), Some("1"), "one query was admitted: {check}");
    let table = sandbox.run_expecting(&["metrics", "--all"], 0, &[]);
    assert!(table.lines().all(|line| line.chars().count() <= 80), "{table}");
    for id in ["A", "B", "C", "D", "E", "F"] {
        let lines = table.lines().filter(|line| line.starts_with(&format!("{id}  "))).count();
        assert_eq!(lines, 4, "{id} should appear in four tables: {table}");
    }
    for text in ["rows/s", "on disk", "round trips", "A → B", "E → F"] {
        assert!(table.contains(text), "{text}: {table}");
    }
    let node_metrics = sandbox.run_expecting(&["metrics", "B"], 0, &[]);
    for name in ["active_requests", "forwarding_strategy", "uptime_ms", "cpu_ms", "memory_bytes", "rows_per_s"] {
        assert!(node_metrics.lines().any(|line| line.starts_with(name)), "{name}: {node_metrics}");
    }
    for _ in 0..3 {
        sandbox.run_expecting(&["sql", "SELECT parameter, max(aqi) FROM observations GROUP BY parameter"], 0, &[]);
    }
    let metrics_a: Value =
        serde_json::from_str(&sandbox.run_expecting(&["metrics", "A", "--format", "json"], 0, &[])).unwrap();
    for (name, expected_count) in [("plan_cache_entries", 1), ("plan_cache_hits", 2), ("plan_cache_misses", 1)] {
        assert_eq!(
            metrics_a[name],
            json!(expected_count),
            "{name}, after running a statement three times: {metrics_a}"
        );
    }
    assert!(metrics_a["bytes_per_s"].as_f64().unwrap() > 0.0, "A has just sent a result: {metrics_a}");
    assert_eq!(metrics_a["peers"].as_array().unwrap().len(), 2, "{metrics_a}");
    for name in ["cpu_ms", "memory_bytes"] {
        assert!(metrics_a[name].as_u64().unwrap() > 0, "{name}: {metrics_a}");
    }
    let node_metrics: Value =
        serde_json::from_str(&sandbox.run_expecting(&["metrics", "C", "--format", "json"], 0, &[])).unwrap();
    assert_eq!((&node_metrics["process_id"], &node_metrics["is_healthy"]), (&json!("C"), &json!(true)));

    sandbox.run_expecting(&["up"], 1, &["A is already running", "overlay down"]);
    sandbox.run_expecting(
        &["node", "--id", "C"],
        1,
        &["another node with id C is running on this host", &sandbox.pid("C").to_string()],
    );
    assert_eq!(sandbox.running_nodes(), NODE_IDS, "the rejected commands stopped no node");

    up.terminate().assert_exit(0, &["stopping; waiting"]);
    assert_eq!(sandbox.running_nodes(), [""; 0]);
    sandbox.run_expecting(&["status"], 4, &["the address of A is unknown", "overlay up"]);
}

#[test]
#[cfg_attr(windows, ignore = "sends SIGHUP")]
fn sighup_stops_up_and_its_nodes() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let up = sandbox.up(&[]);
    up.signal(Signal::Hangup);
    up.wait().assert_exit(0, &["stopping; waiting"]);
    assert_eq!(sandbox.running_nodes(), [""; 0]);
}

#[test]
#[cfg_attr(windows, ignore = "sends SIGHUP")]
fn up_survives_ignored_sighup() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let mut command = sandbox.command_with_prelude("trap '' HUP", &["up"]);
    let up = Process::start(command.stdin(Stdio::null()), "up without a terminal".to_owned());
    eventually("up is ready", || up.stdout_text().contains("\nstop: ").then_some(()));
    sandbox.wait_until_ready();
    up.signal(Signal::Hangup);
    sandbox.run_expecting(&["query", "PM2.5", "5", "35", "-o", "rows.csv"], 0, &[]);
    assert_eq!(up.stderr_text(), "", "up must not be stopping");
    up.terminate().assert_exit(0, &["stopping; waiting"]);
}

#[test]
fn down_stops_detached_nodes() {
    let sandbox = TestSandbox::with_data("five_process.json");
    let up_output = sandbox.run_expecting(&["up", "--detach"], 0, &[]);
    assert!(up_output.contains("overlay --config overlay.json down"), "{up_output}");
    assert_eq!(sandbox.running_nodes().len(), 5);
    sandbox.run_expecting(&["status", "--wait", "60"], 0, &[]);
    assert_eq!(sandbox.run_expecting(&["down", "--only", "E"], 0, &[]), "E stopped\n");
    assert_eq!(sandbox.running_nodes(), ["A", "B", "C", "D"]);
    eventually("the Leader detects the loss of E", || (sandbox.run(&["status"]).code == Some(1)).then_some(()));
    let stdout = sandbox.run_expecting(&["down"], 0, &[]);
    assert_eq!(stdout.lines().filter(|line| line.ends_with(" stopped")).count(), 4, "{stdout}");
    assert_eq!(sandbox.running_nodes(), [""; 0]);
    assert_eq!(sandbox.run_expecting(&["down"], 0, &[]), "no nodes were running\n");
}

#[test]
fn only_flag_starts_named_nodes_and_reports_missing_leader() {
    let sandbox = TestSandbox::with_data("one_host.json");
    for command in ["up", "down"] {
        sandbox.run_expecting(&[command, "--only", "A,G"], 2, &["no node \"G\"", "A, B, C, D, E, F"]);
        sandbox.run_expecting(&[command, "--only", "b"], 2, &["no node \"b\"", "did you mean B?"]);
    }
    assert_eq!(sandbox.run_expecting(&["down", "--only", "C,B"], 0, &[]), "B was not running\nC was not running\n");
    // Without the other nodes, C becomes the Leader and stores the partitions for which it has files.
    let up = sandbox.start(&["up", "--only", "C,C"]);
    let stdout = eventually("the table", || Some(up.stdout_text()).filter(|text| text.contains("\nstop: ")));
    assert!(stdout.contains("the Leader, A on 127.0.0.1, is not running yet"), "{stdout}");
    assert_eq!(sandbox.running_nodes(), ["C"]);
    up.terminate().assert_exit(0, &[]);
}

#[test]
fn does_not_manage_nodes_of_other_hosts() {
    // 192.0.2.0/24 is reserved for documentation, so no host has this address.
    let sandbox = TestSandbox::with_config("one_host.json", |config| {
        config["processes"]["F"]["host"] = json!("192.0.2.1");
        config["processes"]["F"]["port"] = json!(60056);
    });
    for command in ["up", "down"] {
        let remote_hint = format!("on 192.0.2.1, run `overlay {command} --only F`");
        sandbox.run_expecting(
            &[command, "--only", "C,F"],
            2,
            &["F is configured to run on 192.0.2.1, not on this host", &remote_hint],
        );
    }
    sandbox.run_expecting(&["logs", "F"], 4, &["cannot reach F on 192.0.2.1", "overlay doctor"]);
    assert_eq!(sandbox.running_nodes(), [""; 0]);
    assert_eq!(sandbox.run_expecting(&["down"], 0, &[]), "no nodes were running\n");
}

#[test]
#[cfg_attr(windows, ignore = "sends SIGINT")]
fn node_exits_cleanly_on_signal() {
    let sandbox = TestSandbox::with_data("embedded.json");
    for signal in [Signal::Terminate, Signal::Interrupt] {
        let node = sandbox.start(&["node", "--id", "A"]);
        sandbox.wait_until_ready();
        sandbox.run_expecting(&["query", "CO", "--quiet"], 0, &[]);
        node.signal(signal);
        node.wait().assert_exit(0, &["A serves at 127.0.0.1:"]);
        assert_eq!(sandbox.running_nodes(), [""; 0]);
    }
}

#[test]
#[ignore = "long"]
fn csv_files_give_same_results_without_cache() {
    let sandbox = TestSandbox::with_data("one_host.json");
    std::fs::remove_dir_all(sandbox.path("cache")).unwrap();
    let expected = csv_text::select(&sandbox.dataset_dir(), |_| true);
    let up = sandbox.up(&[]);
    let result = csv_text::parse_result(&sandbox.run_expecting(&["query"], 0, &[]));
    csv_text::assert_same(&result, &expected, "six nodes without a cache");
    let partitions = sandbox.run_expecting(&["partitions", "--format", "csv"], 0, &[]);
    let row_counts = partitions.lines().skip(1).map(|line| csv_text::cells(line)[3].parse::<usize>().unwrap());
    assert_eq!(row_counts.sum::<usize>(), expected.len(), "parsed rows are counted");
    let local = sandbox.run_expecting(&["query", "--local"], 0, &["no cache in cache: parsing the CSV files"]);
    csv_text::assert_same(&csv_text::parse_result(&local), &expected, "--local without a cache");
    up.terminate().assert_exit(0, &[]);
    let log = std::fs::read_to_string(sandbox.path("logs/F.err")).unwrap();
    assert!(log.contains("no cache in cache: parsing the CSV files"), "{log}");
}

#[test]
#[ignore = "long"]
fn stale_cache_is_rejected_with_file_name() {
    let sandbox = TestSandbox::with_data("one_host.json");
    let file = sandbox.dataset_dir().join("data/20200822/20200822-05.csv");
    let mut text = std::fs::read_to_string(&file).unwrap();
    let line = text.lines().next().unwrap().replace("2020-08-22T05:00\",\"", "2020-08-22T05:00\",\"X");
    text.push_str(&line);
    std::fs::write(&file, text).unwrap();
    let stale_error = "the cache is not up to date: data/20200822/20200822-05.csv";
    sandbox.run_expecting(&["node", "--id", "F"], 1, &[stale_error, "hint: run overlay-ingest"]);
    sandbox.run_expecting(&["query", "--local"], 1, &[stale_error, "hint: run overlay-ingest"]);
    sandbox.run_expecting(&["up"], 1, &["exited during startup", stale_error]);
    assert_eq!(sandbox.running_nodes(), [""; 0], "the other nodes are stopped too");
    // The other team's dates are up to date.
    let green_node = sandbox.start(&["node", "--id", "C"]);
    eventually("C serves", || green_node.stderr_text().contains("C serves at").then_some(()));
    green_node.terminate().assert_exit(0, &[]);
    sandbox.ingest();
    let up = sandbox.up(&[]);
    assert_eq!(
        sandbox.run_expecting(&["query", "--from", "20200822", "--to", "20200822"], 0, &[]).matches(",X").count(),
        1
    );
    up.terminate().assert_exit(0, &[]);
}

#[test]
fn flags_override_the_configuration() {
    let sandbox = TestSandbox::with_config("embedded.json", |config| config["dataset"]["root"] = "absent".into());
    sandbox.generate();
    let flags = "--dataset-root data-set --forwarding-strategy capacity --async-forwarding=false \
                 --fairness-strategy hybrid --chunking-strategy query_based --chunk-size 30 --result-ttl 7";
    let _up = sandbox.up(&Vec::from_iter(flags.split(' ')));
    let metrics: Value =
        serde_json::from_str(&sandbox.run_expecting(&["metrics", "--format", "json"], 0, &[])).unwrap();
    assert_eq!(metrics["forwarding_strategy"], "capacity");
    assert_eq!(metrics["async_forwarding"], false);
    assert_eq!(metrics["fairness_strategy"], "hybrid");
    // A chunk is a tenth of the limit, but no smaller than the base size.
    sandbox.run_expecting(&["query", "--limit", "1000", "-v"], 0, &["10 × 100 rows"]);
    sandbox.run_expecting(&["query", "--limit", "90", "-v"], 0, &["3 × 30 rows"]);
}
