//! The first commands of a new user: `up` without a configuration, finding a configuration, and the help.

use std::fs;
use std::net::TcpListener;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::support::program::{Process, TestSandbox, project_dir};

/// Runs a command in a subdirectory of the sandbox, without `OVERLAY_CONFIG`, and returns its standard output.
#[track_caller]
fn run_in_dir(sandbox: &TestSandbox, directory: &str, arguments: &[&str], code: i32, patterns: &[&str]) -> String {
    fs::create_dir_all(sandbox.path(directory)).unwrap();
    let mut command = sandbox.command(arguments);
    command.current_dir(sandbox.path(directory)).env_remove("OVERLAY_CONFIG").stdin(Stdio::null());
    let output = Process::start(&mut command, arguments.join(" ")).wait();
    output.assert_exit(code, patterns);
    output.stdout_text()
}

/// Stops the detached nodes of a sandbox whose configuration is not at the usual path.
struct StopOnDrop<'a>(&'a TestSandbox);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        let _ = self.0.command(&["down"]).env_remove("OVERLAY_CONFIG").output();
    }
}

#[test]
#[ignore = "long"]
fn up_without_configuration_starts_a_node_that_keeps_its_data() {
    let sandbox = TestSandbox::new("embedded.json");
    fs::remove_file(sandbox.path("overlay.json")).unwrap();
    sandbox.generate();
    let _stop = StopOnDrop(&sandbox);
    let run_in_subdir =
        |arguments: &[&str], code, patterns: &[&str]| run_in_dir(&sandbox, "a/b", arguments, code, patterns);
    run_in_subdir(&["status"], 2, &["overlay up"]);
    run_in_subdir(&["doctor"], 2, &["overlay up"]);
    let stdout = run_in_dir(&sandbox, "", &["up", "--detach"], 0, &[]);
    assert!(stdout.contains("127.0.0.1:") && stdout.contains("overlay import"), "{stdout}");
    run_in_subdir(&["up"], 1, &["overlay down"]);

    let mut add = sandbox.command(&["import", "--table", "fire", "data-set"]);
    let added = Process::start(add.env_remove("OVERLAY_CONFIG"), "import".to_owned()).wait();
    added.assert_exit(0, &[]);
    assert!(!added.stderr.contains("other node"), "{}", added.stderr);
    assert!(!stdout.contains("team"), "{stdout}");
    for command in ["status", "inspect trace", "inspect partitions", "inspect metrics", "query --limit 1 -v"] {
        let mut process = sandbox.command(&command.split(' ').collect::<Vec<_>>());
        let output = Process::start(process.env_remove("OVERLAY_CONFIG"), command.to_owned()).wait();
        output.assert_exit(0, &[]);
        let text = output.stdout_text() + &output.stderr;
        assert!(!text.split_whitespace().any(|word| ["team", "route", "routes:"].contains(&word)), "{text}");
    }
    let count_rows = |arguments: &[&str]| run_in_subdir(arguments, 0, &[]).lines().count() - 1;
    let total_rows = count_rows(&["query", "--table", "fire"]);
    assert!(total_rows > 0);
    run_in_subdir(&["query", "--local"], 2, &["omit --local"]);
    assert_eq!((count_rows(&["query"]), count_rows(&["get", "--prefix", ""])), (total_rows, total_rows));
    assert_eq!(
        run_in_subdir(&["sql", "SHOW TABLES"], 0, &[]),
        "table_name\nfire\nfire_annual\nfire_checked\nfire_current\nfire_daily\nfire_health\nfire_hourly\nfire_sites\n"
    );
    run_in_subdir(&["sql", "SELECT count(*) FROM observations"], 2, &["fire"]);
    run_in_subdir(&["import", "--table", "smoke", "../../data-set"], 0, &[]);
    run_in_subdir(&["query"], 2, &["fire, smoke", "--table"]);
    run_in_subdir(&["import", "--table", "observations", "../../data-set"], 0, &[]);
    assert_eq!(
        (count_rows(&["query"]), count_rows(&["sql", "SELECT utc FROM observations"])),
        (total_rows, total_rows)
    );
    run_in_subdir(&["down"], 0, &[]);
    run_in_subdir(&["logs", "N1"], 0, &[]);

    let config: Value = serde_json::from_slice(&fs::read(sandbox.path(".overlay/overlay.json")).unwrap()).unwrap();
    // Occupies the node's port. If binding fails, another program already occupies it, which has the same effect.
    let _port_blocker = TcpListener::bind(format!("127.0.0.1:{}", config["processes"]["N1"]["port"]));
    run_in_subdir(&["query"], 4, &["overlay up"]);
    run_in_subdir(&["up", "--detach"], 0, &[]);
    run_in_subdir(&["status", "--wait", "60"], 0, &[]);
    assert_eq!(count_rows(&["query"]), total_rows);
    assert_eq!(fs::read_dir(sandbox.path("a/b")).unwrap().count(), 0);
}

#[test]
fn shipped_configuration_is_found_from_a_subdirectory() {
    let sandbox = TestSandbox::new("embedded.json");
    fs::remove_file(sandbox.path("overlay.json")).unwrap();
    sandbox.generate();
    for directory in ["configs", "datasets"] {
        fs::create_dir(sandbox.path(directory)).unwrap();
    }
    fs::rename(sandbox.dataset_dir(), sandbox.path("datasets/2020-fire")).unwrap();
    let shipped_config = fs::read_to_string(project_dir().join("configs/embedded.json")).unwrap();
    let mut config: Value = serde_json::from_str(&shipped_config).unwrap();
    config["processes"]["A"]["port"] = json!(0);
    fs::write(sandbox.path("configs/one_host.json"), config.to_string()).unwrap();
    let _stop = StopOnDrop(&sandbox);
    assert!(!run_in_dir(&sandbox, "a", &["up", "--detach"], 0, &[]).contains("--config"));
    run_in_dir(&sandbox, "", &["query", "--limit", "1"], 0, &["1 row"]);
    assert!(sandbox.path(".overlay/nodes/A").exists() && sandbox.path("logs/A.log").exists());
    assert_eq!(fs::read_dir(sandbox.path("a")).unwrap().count(), 0);
}

#[test]
fn paths_relative_to_the_working_directory_keep_their_state() {
    let sandbox = TestSandbox::with_data("embedded.json");
    sandbox.run_expecting(&["up", "--detach"], 0, &[]);
    fs::create_dir(sandbox.path("configs")).unwrap();
    for name in ["configs/old.json", "configs/one_host.json"] {
        fs::copy(sandbox.path("overlay.json"), sandbox.path(name)).unwrap();
    }
    sandbox.run_expecting(&["--config", "configs/old.json", "query", "--limit", "1"], 0, &["1 row"]);
    run_in_dir(&sandbox, "a", &["--config", "../configs/one_host.json", "query", "--limit", "1"], 0, &["1 row"]);
    let check_output = sandbox.run_expecting(&["config", "check", "configs/old.json"], 0, &[]);
    assert!(check_output.contains("warning: paths are resolved against the working directory"), "{check_output}");
}

#[test]
fn data_in_the_working_directory_does_not_move_existing_state() {
    let sandbox = TestSandbox::new("embedded.json");
    fs::create_dir(sandbox.path("configs")).unwrap();
    fs::copy(sandbox.path("overlay.json"), sandbox.path("configs/old.json")).unwrap();
    let up = ["--config", "configs/old.json", "up", "--detach"];
    sandbox.run_expecting(&up, 1, &["does not exist"]);
    sandbox.generate();
    sandbox.run_expecting(&up, 1, &["configs/data-set", "relative to the file"]);
    assert!(!sandbox.path("state").exists());
}

#[test]
#[ignore = "long"]
fn up_fails_when_running_nodes_have_another_configuration() {
    let sandbox = TestSandbox::with_data("one_host.json");
    sandbox.run_expecting(&["up", "--detach"], 0, &[]);
    sandbox.run_expecting(&["down", "--only", "F"], 0, &[]);
    sandbox.edit_config(|config| config["teams"]["pink"]["to"] = json!("20201231"));
    sandbox.run_expecting(&["up", "--only", "F", "--detach"], 1, &["teams.pink", "overlay down"]);
    assert!(!sandbox.running_nodes().contains(&"F".to_owned()));
}

#[test]
fn short_help_has_examples_and_omits_rare_options() {
    let sandbox = TestSandbox::new("embedded.json");
    let listing = sandbox.run_expecting(&["--help"], 0, &[]);
    assert!(listing.contains("\nQuery:\n  query ") && listing.contains("Examples:"), "{listing}");
    let [short_help, long_help] = ["-h", "--help"].map(|flag| sandbox.run_expecting(&["sql", flag], 0, &[]));
    assert!(short_help.contains("Examples:") && !short_help.contains("--encoding"), "{short_help}");
    assert!(long_help.contains("Examples:") && long_help.contains("--encoding"), "{long_help}");
}

#[test]
fn up_follows_a_node_whose_port_seems_free_but_cannot_be_bound() {
    let sandbox = TestSandbox::new("embedded.json");
    fs::remove_file(sandbox.path("overlay.json")).unwrap();
    let _stop = StopOnDrop(&sandbox);
    let run = |arguments: &[&str]| run_in_dir(&sandbox, "", arguments, 0, &[]);
    run(&["up", "--detach"]);
    run(&["down"]);
    // A socket that does not listen refuses connections, like the port of a node that is about to start.
    let rival = tokio::net::TcpSocket::new_v4().unwrap();
    rival.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let taken = rival.local_addr().unwrap();
    let path = sandbox.path(".overlay/overlay.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    config["processes"]["N1"]["port"] = json!(taken.port());
    fs::write(&path, config.to_string()).unwrap();

    let stdout = run(&["up", "--detach"]);
    assert!(!stdout.contains(&taken.to_string()), "{stdout}");
    assert_eq!(run(&["sql", "SELECT 1 AS n"]), "n\n1\n");
}
