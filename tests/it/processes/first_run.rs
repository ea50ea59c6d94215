//! The first commands of a new user: `up` without a configuration, finding a configuration, and the help.

use std::fs;
use std::net::TcpListener;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::support::program::{Process, TestSandbox, project_dir};

/// Runs a command in a subdirectory of the sandbox, without `OVERLAY_CONFIG`, and returns its standard output.
#[track_caller]
fn check_in(sandbox: &TestSandbox, directory: &str, arguments: &[&str], code: i32, patterns: &[&str]) -> String {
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
fn up_without_configuration_starts_a_node_that_keeps_its_data() {
    let sandbox = TestSandbox::new("embedded.json");
    fs::remove_file(sandbox.path("overlay.json")).unwrap();
    sandbox.generate();
    let _stop = StopOnDrop(&sandbox);
    let check = |arguments: &[&str], code, patterns: &[&str]| check_in(&sandbox, "a/b", arguments, code, patterns);
    check(&["status"], 2, &["overlay up"]);
    check(&["doctor"], 2, &["overlay up"]);
    let stdout = check_in(&sandbox, "", &["up", "--detach"], 0, &[]);
    assert!(stdout.contains("127.0.0.1:") && stdout.contains("overlay dataset add"), "{stdout}");
    check(&["up"], 1, &["overlay down"]);

    let mut add = sandbox.command(&["dataset", "add", "fire", "data-set"]);
    let added = Process::start(add.env_remove("OVERLAY_CONFIG"), "dataset add".to_owned()).wait();
    added.assert_exit(0, &[]);
    assert!(!added.stderr.contains("other node"), "{}", added.stderr);
    let rows = |arguments: &[&str]| check(arguments, 0, &[]).lines().count() - 1;
    let all = rows(&["query", "--table", "fire"]);
    assert!(all > 0);
    check(&["query", "--local"], 2, &["omit --local"]);
    assert_eq!((rows(&["query"]), rows(&["get", "--prefix", ""])), (all, all));
    assert_eq!(check(&["sql", "SHOW TABLES"], 0, &[]), "table_name\nfire\n");
    check(&["sql", "SELECT count(*) FROM observations"], 2, &["fire"]);
    check(&["dataset", "add", "smoke", "../../data-set"], 0, &[]);
    check(&["query"], 2, &["fire, smoke", "--table"]);
    check(&["dataset", "add", "observations", "../../data-set"], 0, &[]);
    assert_eq!((rows(&["query"]), rows(&["sql", "SELECT utc FROM observations"])), (all, all));
    check(&["down"], 0, &[]);
    check(&["logs", "N1"], 0, &[]);

    let config: Value = serde_json::from_slice(&fs::read(sandbox.path(".overlay/overlay.json")).unwrap()).unwrap();
    // If this fails, another program has taken the port, which has the same effect.
    let _taken = TcpListener::bind(format!("127.0.0.1:{}", config["processes"]["N1"]["port"]));
    check(&["query"], 4, &["overlay up"]);
    check(&["up", "--detach"], 0, &[]);
    check(&["status", "--wait", "60"], 0, &[]);
    assert_eq!(rows(&["query"]), all);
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
    let shipped = fs::read_to_string(project_dir().join("configs/embedded.json")).unwrap();
    let mut config: Value = serde_json::from_str(&shipped).unwrap();
    config["processes"]["A"]["port"] = json!(0);
    fs::write(sandbox.path("configs/one_host.json"), config.to_string()).unwrap();
    let _stop = StopOnDrop(&sandbox);
    assert!(!check_in(&sandbox, "a", &["up", "--detach"], 0, &[]).contains("--config"));
    check_in(&sandbox, "", &["query", "--limit", "1"], 0, &["1 row"]);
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
    check_in(&sandbox, "a", &["--config", "../configs/one_host.json", "query", "--limit", "1"], 0, &["1 row"]);
    let checked = sandbox.run_expecting(&["config", "check", "configs/old.json"], 0, &[]);
    assert!(checked.contains("warning: paths are resolved against the working directory"), "{checked}");
}

#[test]
fn failed_start_does_not_hide_data_relative_to_the_working_directory() {
    let sandbox = TestSandbox::new("embedded.json");
    fs::create_dir(sandbox.path("configs")).unwrap();
    fs::copy(sandbox.path("overlay.json"), sandbox.path("configs/old.json")).unwrap();
    let up = ["--config", "configs/old.json", "up", "--detach"];
    sandbox.run_expecting(&up, 1, &["does not exist"]);
    sandbox.generate();
    sandbox.run_expecting(&up, 0, &[]);
}

#[test]
fn up_fails_when_running_nodes_have_another_configuration() {
    let sandbox = TestSandbox::with_data("one_host.json");
    sandbox.run_expecting(&["up", "--detach"], 0, &[]);
    sandbox.run_expecting(&["down", "--only", "F"], 0, &[]);
    sandbox.edit_config(|config| config["teams"]["pink"]["to"] = json!("20201231"));
    sandbox.run_expecting(&["up", "--only", "F", "--detach"], 1, &["teams.pink", "overlay down"]);
    assert!(!sandbox.running().contains(&"F".to_owned()));
}

#[test]
fn short_help_has_examples_and_omits_rare_options() {
    let sandbox = TestSandbox::new("embedded.json");
    let listing = sandbox.run_expecting(&["--help"], 0, &[]);
    assert!(listing.contains("\nQuery:\n  query ") && listing.contains("Examples:"), "{listing}");
    let [short, long] = ["-h", "--help"].map(|flag| sandbox.run_expecting(&["sql", flag], 0, &[]));
    assert!(short.contains("Examples:") && !short.contains("--encoding"), "{short}");
    assert!(long.contains("Examples:") && long.contains("--encoding"), "{long}");
}
