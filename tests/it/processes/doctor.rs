//! Tests the problems that `overlay doctor` detects, and that it reports none for a healthy cluster.

use std::fs;
use std::net::TcpListener;

use overlay_host::shell::find_listener;
use serde_json::{Value, json};

use crate::support::program::{TestSandbox, eventually, free_port};

/// Runs `overlay doctor` and checks its exit code. For each finding, some line must start with the level and contain
/// every fragment; fragments are separated by ` … `.
#[track_caller]
fn check_doctor(sandbox: &TestSandbox, code: i32, findings: &[(&str, &str)]) -> String {
    let report = sandbox.run_expecting(&["doctor"], code, &[]);
    for (level, patterns) in findings {
        let found = report.lines().any(|line| {
            let line = line.trim_start();
            line.starts_with(level) && patterns.split(" … ").all(|fragment| line.contains(fragment))
        });
        assert!(found, "no line {level:?} {patterns:?} in\n{report}");
    }
    report
}

/// The sandbox's cache directory is named `cache`, so the report calls it "cache cache".
#[test]
#[ignore = "long"]
fn healthy_cluster_has_no_findings() {
    let sandbox = TestSandbox::with_data("one_host.json");
    let stopped_report = check_doctor(
        &sandbox,
        0,
        &[
            ("ok", "overlay.json: 6 processes, 6 links, teams green, pink"),
            ("ok", "all processes are on this host: A B C D E F (127.0.0.1)"),
            ("ok", "A is not running; it will use any free port"),
            ("ok", "green (B C): 11 of 11 days are on this host, 2020-08-10 to 2020-08-20 … cache cache is up to date"),
            ("ok", "pink: verified … of Parquet; all digests match"),
            ("ok", "state_dir state is writable … free"),
        ],
    );
    assert!(stopped_report.ends_with(" 0 warnings, 0 problems\n"), "{stopped_report}");
    assert!(!sandbox.path("state").exists(), "doctor must not create files");

    let up = sandbox.up(&[]);
    let report = check_doctor(
        &sandbox,
        0,
        &[
            ("ok", &format!("C is running at 127.0.0.1: … , pid {}", sandbox.pid("C"))),
            ("ok", "C on this host is ready: … rows from cache … same configuration"),
            ("ok", "A on this host is ready: no local data"),
            ("ok", "up in both directions: A–B A–E B–C B–D D–E E–F"),
            ("ok", "A lists 16 partitions … all are available"),
        ],
    );
    assert!(report.ends_with(" 0 warnings, 0 problems\n"), "{report}");
    let json: Value = serde_json::from_str(&sandbox.run_expecting(&["doctor", "--json"], 0, &[])).unwrap();
    let sections: Vec<&str> =
        json["sections"].as_array().unwrap().iter().map(|section| section["name"].as_str().unwrap()).collect();
    assert_eq!(sections, ["configuration", "ports", "nodes", "links", "this host", "data", "overlay", "disk"]);
    assert_eq!(json["problems"], 0);

    sandbox.kill("F");
    eventually("the loss of F is detected", || (sandbox.run(&["status"]).code == Some(1)).then_some(()));
    check_doctor(
        &sandbox,
        1,
        &[("problem", "no live replica for … last stored on F"), ("ok", "one end is not running: E–F")],
    );
    up.terminate().assert_exit(1, &[]);
}

#[test]
fn invalid_configuration_is_the_only_finding() {
    let sandbox = TestSandbox::with_config("one_host.json", |config| config["processes"]["C"]["team"] = json!("gren"));
    let report = check_doctor(&sandbox, 1, &[("problem", "processes.C.team"), ("hint:", "green")]);
    assert!(report.ends_with("0 ok, 0 warnings, 1 problem\n"), "{report}");
    fs::write(sandbox.path("overlay.json"), "{").unwrap();
    check_doctor(&sandbox, 1, &[("problem", "overlay.json:1:")]);
    fs::remove_file(sandbox.path("overlay.json")).unwrap();
    check_doctor(&sandbox, 1, &[("problem", "overlay.json"), ("hint:", "--config")]);
    // 192.0.2.0/24 is reserved for documentation, so no host has this address.
    let sandbox = TestSandbox::with_config("embedded.json", |config| {
        config["processes"]["A"]["host"] = json!("192.0.2.1");
        config["processes"]["A"]["port"] = json!(60051);
    });
    check_doctor(&sandbox, 1, &[("problem", "no node is configured with an address of this host: A (192.0.2.1)")]);
}

#[test]
fn detects_port_in_use() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let sandbox =
        TestSandbox::with_data_and_config("embedded.json", |config| config["processes"]["A"]["port"] = json!(port));
    let port_in_use_finding = format!("A: 127.0.0.1:{port} is in use by another program");
    check_doctor(&sandbox, 1, &[("problem", &port_in_use_finding), ("hint:", &find_listener(&port.to_string()))]);
    drop(listener);
    check_doctor(&sandbox, 0, &[("ok", &format!("A: 127.0.0.1:{port} is free; A is not running"))]);
}

#[test]
fn killed_node_with_port_zero_does_not_need_its_last_port() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let _node = sandbox.start(&["node", "--id", "A"]);
    sandbox.wait_until_ready();
    let address = sandbox.address("A");
    sandbox.kill("A");
    // If this fails, another program has the port already, which serves as well.
    let _listener = TcpListener::bind(address);
    check_doctor(&sandbox, 0, &[("ok", "A is not running; it will use any free port")]);
}

#[test]
fn detects_configuration_mismatch_by_key() {
    let port = free_port();
    let sandbox =
        TestSandbox::with_data_and_config("embedded.json", |config| config["processes"]["A"]["port"] = json!(port));
    let node = sandbox.start(&["node", "--id", "A"]);
    sandbox.wait_until_ready();
    let mut config: Value = serde_json::from_slice(&fs::read(sandbox.path("overlay.json")).unwrap()).unwrap();
    config["replicas"] = json!("all");
    config["dataset"]["table"] = json!("readings");
    let original_config = fs::read(sandbox.path("overlay.json")).unwrap();
    sandbox.configure(&config);
    check_doctor(
        &sandbox,
        1,
        &[
            ("ok", "A is running at"),
            ("problem", "A on this host has a different configuration … : dataset.table, replicas"),
            ("hint:", "these keys must match"),
        ],
    );
    sandbox.run_expecting(
        &["up"],
        1,
        &["A is already running, with a different or older configuration", "overlay down"],
    );
    fs::write(sandbox.path("overlay.json"), original_config).unwrap();
    check_doctor(&sandbox, 0, &[("ok", "A is running at")]);
    // Running nodes can still be stopped after the file has changed.
    sandbox.configure(&config);
    assert!(sandbox.run_expecting(&["down"], 0, &[]).contains("A stopped"));
    node.wait().assert_exit(0, &[]);
}

#[test]
fn detects_one_way_link() {
    let ports = [free_port(), free_port()];
    let sandbox = TestSandbox::with_data_and_config("embedded.json", |config| {
        config["adopt_links"] = json!(false);
        let a = config["processes"]["A"].clone();
        for (id, role, neighbor, port) in [("A", "leader", "B", ports[0]), ("B", "worker", "A", ports[1])] {
            let mut process = a.clone();
            for (key, value) in [("id", json!(id)), ("role", json!(role)), ("neighbors", json!([neighbor]))] {
                process[key] = value;
            }
            process["port"] = json!(port);
            config["processes"][id] = process;
        }
    });
    // B's host has an older address of A.
    let stale_port = free_port();
    let mut config: Value = serde_json::from_slice(&fs::read(sandbox.path("overlay.json")).unwrap()).unwrap();
    let correct_config = config.clone();
    config["processes"]["A"]["port"] = json!(stale_port);
    fs::write(sandbox.path("of-b.json"), config.to_string()).unwrap();
    let a = sandbox.start(&["node", "--id", "A"]);
    let b = sandbox.start(&["node", "--id", "B", "--config", "of-b.json"]);
    for node in [&a, &b] {
        eventually("the node is serving", || node.stderr_text().contains("serves at").then_some(()));
    }
    let finding =
        format!("one-way link: B dials A at 127.0.0.1:{stale_port}, but its address is 127.0.0.1:{}", ports[0]);
    check_doctor(&sandbox, 1, &[("problem", &finding), ("hint:", "copy the same configuration file to the host of B")]);
    b.terminate().assert_exit(0, &[]);
    let b = sandbox.start(&["node", "--id", "B"]);
    sandbox.wait_until_ready();
    check_doctor(&sandbox, 0, &[("ok", "up in both directions: A–B")]);

    // The doctor's own configuration has an outdated address.
    config["processes"]["A"]["port"] = json!(ports[0]);
    config["processes"]["B"]["port"] = json!(stale_port);
    sandbox.configure(&config);
    let finding =
        format!("B is running at 127.0.0.1:{}, but this configuration expects it at 127.0.0.1:{stale_port}", ports[1]);
    check_doctor(&sandbox, 1, &[("problem", &finding), ("hint:", "the same host and port for processes.B")]);
    sandbox.configure(&correct_config);
    for node in [b, a] {
        node.terminate().assert_exit(0, &[]);
    }
}

#[test]
fn detects_corrupt_stale_and_missing_data() {
    let sandbox = TestSandbox::with_data("one_host.json");
    let parquet = fs::read_dir(sandbox.path("cache")).unwrap().map(|entry| entry.unwrap().path());
    let mut parquet: Vec<_> =
        parquet.filter(|path| path.extension().is_some_and(|extension| extension == "parquet")).collect();
    parquet.sort();
    let intact = fs::read(&parquet[0]).unwrap();
    let mut corrupt = intact.clone();
    corrupt[intact.len() / 2] ^= 1;
    fs::write(&parquet[0], &corrupt).unwrap();
    check_doctor(
        &sandbox,
        1,
        &[
            ("problem", "green: the cache is corrupt for 2020-08-10: … digest"),
            ("hint:", "overlay-ingest data-set --config overlay.json --force"),
        ],
    );
    fs::remove_file(&parquet[0]).unwrap();
    check_doctor(&sandbox, 1, &[("problem", "green: the cache is corrupt for 2020-08-10")]);
    fs::write(&parquet[0], intact).unwrap();
    check_doctor(&sandbox, 0, &[]);

    let csv = sandbox.dataset_dir().join("data/20200822/20200822-05.csv");
    let text = fs::read(&csv).unwrap();
    fs::write(&csv, &text[..text.len() / 2]).unwrap();
    check_doctor(
        &sandbox,
        1,
        &[
            ("problem", "pink: D E F will not start: the cache is not up to date: data/20200822/20200822-05.csv"),
            ("ok", "green (B C)"),
        ],
    );
    fs::remove_dir_all(sandbox.path("cache")).unwrap();
    check_doctor(
        &sandbox,
        0,
        &[
            ("warning", "pink (D E F) … no cache, so every start parses"),
            ("hint:", "overlay-ingest data-set --config overlay.json"),
        ],
    );
    for day in fs::read_dir(sandbox.dataset_dir().join("data")).unwrap() {
        let day = day.unwrap();
        if day.file_name().to_str().unwrap() > "20200820" {
            fs::remove_dir_all(day.path()).unwrap();
        }
    }
    check_doctor(&sandbox, 0, &[("warning", "pink: this host has no data for its dates, so D E F will have no data")]);
    fs::remove_dir_all(sandbox.dataset_dir()).unwrap();
    check_doctor(
        &sandbox,
        1,
        &[("problem", "green: B C will not start: the dataset directory data-set does not exist")],
    );
}

#[test]
fn detects_insufficient_memory_and_unwritable_state() {
    let sandbox = TestSandbox::with_data_and_config("one_host.json", |config| {
        config["limits"]["data_bytes_max"] = json!(1000);
        config["state_dir"] = json!("overlay.json/state");
    });
    check_doctor(
        &sandbox,
        1,
        &[
            (
                "warning",
                "green: … of memory (data nodes: 2); data_bytes_max is 1000 B per node: every scan reads the remainder",
            ),
            ("problem", "state_dir overlay.json/state is not writable"),
        ],
    );
    // Without a cache there is nothing to read the rest from.
    fs::remove_dir_all(sandbox.path("cache")).unwrap();
    let finding = "green: … of memory (data nodes: 2); data_bytes_max is 1000 B per node: not enough";
    check_doctor(&sandbox, 1, &[("problem", finding)]);
}
