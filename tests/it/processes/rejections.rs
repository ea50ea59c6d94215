//! Tests which inputs the CLI and the Leader reject, and the resulting exit codes.

use serde_json::json;

use crate::support::program::{TestSandbox, project_dir};

#[test]
fn shipped_configurations_are_valid() {
    let sandbox = TestSandbox::new("one_host.json");
    for name in ["one_host.json", "two_hosts.json", "five_process.json", "embedded.json"] {
        let path = project_dir().join("configs").join(name);
        let stdout = sandbox.run_expecting(&["config", "check", "--config", path.to_str().unwrap()], 0, &[]);
        assert!(stdout.lines().last().unwrap().ends_with(&format!("{name}: ok")), "{stdout}");
        assert!(!stdout.contains("warning"), "{stdout}");
    }
}

#[test]
fn invalid_configuration_is_rejected_with_key_path() {
    let check = |change: fn(&mut serde_json::Value), patterns: &[&str]| {
        let sandbox = TestSandbox::with_config("one_host.json", change);
        for arguments in [&["config", "check"][..], &["up"], &["node", "--id", "A"], &["query"]] {
            sandbox.run_expecting(arguments, 2, patterns);
        }
    };
    check(
        |config| config["strategies"]["forwarding_strateggy"] = json!("parallel"),
        &["strategies.forwarding_strateggy", "did you mean", "forwarding_strategy"],
    );
    check(
        |config| config["strategies"]["chunking_strategy"] = json!("adaptiv"),
        &["strategies.chunking_strategy", "did you mean", "adaptive"],
    );
    check(|config| config["processes"]["C"]["team"] = json!("gren"), &["processes.C.team", "did you mean", "green"]);
    check(
        |config| config["processes"]["F"]["neighbors"] = json!(["A"]),
        &["processes.F.neighbors[0]", "A does not list F"],
    );
    check(|config| config["limits"]["queue_capacity"] = json!("many"), &["limits.queue_capacity"]);
    let sandbox = TestSandbox::new("one_host.json");
    std::fs::write(sandbox.path("overlay.json"), "{\n  \"dataset\": }").unwrap();
    sandbox.run_expecting(&["config", "check"], 2, &["overlay.json:2:"]);
    sandbox.run_expecting(&["--config", "none.json", "query"], 2, &["none.json", "--config"]);
    sandbox.configure(&json!({}));
    sandbox.run_expecting(&["config", "check"], 2, &["processes"]);
}

#[test]
fn usage_errors_exit_with_2_before_connecting() {
    let sandbox = TestSandbox::new("one_host.json");
    let cases: &[(&[&str], &[&str])] = &[
        (&["quarry"], &["quarry"]),
        (&[], &["Usage"]),
        (&["query", "PM2.5", "five", "35"], &["five"]),
        (&["query", "PM2.5", "35", "5"], &["the range is empty", "overlay query PM2.5 5 35"]),
        (&["query", "--from", "2020/08/10"], &["2020/08/10", "YYYY-MM-DD"]),
        (&["query", "--from", "20200811", "--to", "20200810"], &["--from 2020-08-11 is after --to 2020-08-10"]),
        (&["query", "--bbox", "1,2,3"], &["south,west,north,east"]),
        (&["query", "--bbox", "40,-120,30,-90"], &["south"]),
        (&["query", "--timeout", "0"], &["seconds"]),
        (&["query", "--format", "xml"], &["xml"]),
        (&["query", "--encoding", "bson"], &["bson", "arrow_ipc"]),
        (&["sql"], &["Usage"]),
        (&["sql", "-f", "none.sql"], &["cannot read none.sql"]),
        (&["node", "--id", "Z"], &["the configuration has no node \"Z\"", "A, B, C, D, E, F"]),
        (&["metrics", "Z"], &["the configuration has no node \"Z\""]),
        (&["up", "--chunk-size", "0"], &["chunk"]),
        (&["up", "--forwarding-strategy", "paralel"], &["paralel", "did you mean", "parallel"]),
    ];
    for (arguments, patterns) in cases {
        assert_eq!(sandbox.run_expecting(arguments, 2, patterns), "", "stdout is data only");
    }
    sandbox.run_expecting(&["--help"], 0, &[]);
    assert!(sandbox.run_expecting(&["--version"], 0, &[]).starts_with("overlay "));
}

#[test]
fn leader_rejects_invalid_queries() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let _up = sandbox.up(&[]);
    let cases: &[(&[&str], &[&str])] = &[
        (&["sql", "SELEC 1"], &["error: "]),
        (&["sql", ""], &["error: "]),
        (&["sql", "SELECT nothing FROM observations"], &["nothing"]),
        (&["sql", "SELECT 1; SELECT 2"], &["2 statements; send one"]),
        (&["sql", "DROP TABLE nothing"], &["error: "]),
        (&["sql", "INSERT INTO observations SELECT 1, 2 RETURNING *"], &["error: "]),
        (&["sql", "COPY observations TO 'x.csv'"], &["error: "]),
        (&["sql", "SET datafusion.execution.batch_size = 1"], &["error: "]),
        (&["sql", "SELECT * FROM '/etc/passwd'"], &["error: "]),
        (&["sql", "CREATE EXTERNAL TABLE x STORED AS CSV LOCATION '/etc/passwd'"], &["error: "]),
        (&["query", "--columns", "utc,sitename"], &["sitename"]),
        (&["query", "--as", "blue"], &["unknown team \"blue\"", "all"]),
    ];
    for (arguments, patterns) in cases {
        assert_eq!(sandbox.run_expecting(arguments, 2, patterns), "", "stdout is data only");
        assert_eq!(sandbox.run_expecting(arguments, 2, patterns), "");
    }
    assert_eq!(
        sandbox.run_expecting(&["sql", "SELECT 1 AS one"], 0, &["1 row in"]),
        "one\n1\n",
        "the node still serves queries"
    );
}

#[test]
fn unreachable_cluster_exits_with_4() {
    let sandbox = TestSandbox::new("one_host.json");
    for arguments in [&["query"][..], &["sql", "SELECT 1"], &["status"], &["metrics"], &["partitions"]] {
        sandbox.run_expecting(arguments, 4, &["overlay up"]);
        // Find a free port by binding and releasing it.
        let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let with_leader = [&["--leader", &address], arguments].concat();
        sandbox.run_expecting(&with_leader, 4, &[&format!("cannot reach a node at {address}"), "overlay up"]);
    }
    sandbox.run_expecting(&["status", "--wait", "0.2"], 4, &[]);
    let running_cluster = TestSandbox::with_data("five_process.json");
    let _up = running_cluster.up(&[]);
    let status: serde_json::Value =
        serde_json::from_str(&running_cluster.run_expecting(&["status", "--format", "json"], 0, &[])).unwrap();
    let members = status["members"].as_array().unwrap();
    let address = members.iter().find(|member| member["process_id"] == "C").unwrap()["address"].as_str().unwrap();
    // C refers the command to the Leader.
    let count = ["sql", "SELECT count(*) FROM observations"];
    let referred = running_cluster.run_expecting(&[&["--leader", address], &count[..]].concat(), 0, &[]);
    assert_eq!(referred, running_cluster.run_expecting(&count, 0, &[]));
}
