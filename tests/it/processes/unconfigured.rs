//! Tests nodes without a configuration file: one creates a cluster in an empty directory, others join it, and all keep
//! their identity and data across restarts.

use std::path::Path;
use std::process::{Command, Stdio};
use std::{fs, io};

use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::program::{Process, ProcessOutput, Signal, eventually, free_port, with_slashes};

/// An empty directory that simulates a machine with only the binary installed.
struct Host(TempDir);

impl Host {
    fn new() -> Host {
        Host(TempDir::new().unwrap())
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_overlay"));
        command.args(arguments).current_dir(self.0.path()).env_remove("OVERLAY_CONFIG").stdin(Stdio::null());
        command
    }

    /// Starts a node, waits until it is serving, and returns its process and address.
    #[track_caller]
    fn start_node(&self, arguments: &[&str], variables: &[(&str, &str)]) -> (Process, String) {
        let mut command = self.command(&[&["node"], arguments].concat());
        let node = Process::start(command.envs(variables.iter().copied()), format!("node {arguments:?}"));
        let logged_address =
            || node.stderr_text().lines().find_map(|line| Some(line.split_once(" serves at ")?.1.to_owned()));
        let address =
            eventually(
                "the node is serving",
                || if node.has_exited() { Some(None) } else { logged_address().map(Some) },
            );
        let Some(address) = address else { panic!("{}", node.wait()) };
        (node, address)
    }

    fn run(&self, arguments: &[&str]) -> ProcessOutput {
        Process::start(&mut self.command(arguments), arguments.join(" ")).wait()
    }

    #[track_caller]
    fn run_expecting(&self, arguments: &[&str], code: i32, patterns: &[&str]) -> String {
        let output = self.run(arguments);
        output.assert_exit(code, patterns);
        output.stdout_text()
    }

    /// Starts a node that has the cluster key, at a new address.
    #[track_caller]
    fn start_member(&self, arguments: &[&str]) -> (Process, String) {
        let address = format!("127.0.0.1:{}", free_port());
        let variables = [("OVERLAY_KEY", CLUSTER_KEY), ("HEARTBEAT_TIMEOUT", "2s")];
        self.start_node(&[arguments, &["--advertise", &address]].concat(), &variables)
    }

    /// Adds generated days to the table `fire`; returns the output of [`SUM_SQL`] for them.
    #[track_caller]
    fn add_days(&self, days: u32, seed: u64) -> String {
        let name = format!("files-{seed}");
        let options = GenerateOptions { days, sites: 4, seed, ..GenerateOptions::default() };
        generate(&self.0.path().join(&name), &options).unwrap();
        self.run_expecting(&["import", "--table", "fire", &name, "--replace"], 0, &[]);
        self.run_expecting(&["sql", SUM_SQL], 0, &[])
    }

    /// Checks that no command starts a node in the directory of a removed one, and then permits that again.
    #[track_caller]
    fn forget_removal(&self, address: &str) {
        for arguments in [&["node", "--join", address][..], &["node"], &["up", "--detach"]] {
            self.run_expecting(arguments, 2, &["was removed from its cluster", "left"]);
        }
        fs::remove_dir_all(self.0.path().join(".overlay/left")).unwrap();
    }

    /// Copies the directory, as cloning a machine does.
    fn clone_dir(&self) -> Host {
        let clone = Host::new();
        copy_dir(&self.0.path().join(".overlay"), &clone.0.path().join(".overlay")).unwrap();
        clone
    }

    /// Waits until `status` lists exactly these ids, each at its address.
    #[track_caller]
    fn wait_until_listed(&self, expected: &[(&str, &str)]) {
        eventually(&format!("the members are {expected:?}"), || {
            let status: Value = serde_json::from_str(&self.run(&["status", "--format", "json"]).stdout_text()).ok()?;
            let members = status["members"].as_array()?;
            let is_listed = |(id, address): &(&str, &str)| {
                members.iter().any(|member| member["process_id"] == *id && member["address"] == *address)
            };
            (members.len() == expected.len() && expected.iter().all(is_listed)).then_some(())
        });
    }

    /// Waits until a member is dead, so that another node may take its id.
    #[track_caller]
    fn wait_until_dead(&self, id: &str) {
        eventually(&format!("{id} is dead"), || {
            let status: Value = serde_json::from_str(&self.run(&["status", "--format", "json"]).stdout_text()).ok()?;
            let is_dead = |member: &Value| member["process_id"] == id && member["state"] == "dead";
            status["members"].as_array()?.iter().any(is_dead).then_some(())
        });
    }

    /// Waits until `members` nodes are ready and each partition has two replicas. Of three, all must vote.
    #[track_caller]
    fn wait_until_replicated(&self, members: usize) {
        eventually("all nodes are ready and all partitions are replicated", || {
            let status = self.run(&["status", "--format", "json"]);
            let status: Value = serde_json::from_str(&status.stdout_text()).ok()?;
            let nodes = status["members"].as_array()?;
            let days = status["partitions"].as_array()?;
            let ready = Vec::from_iter(nodes.iter().filter(|node| node["state"] == "ready"));
            let is_ready =
                ready.len() == members && (members != 3 || ready.iter().all(|node| node["is_voter"] == true));
            let is_replicated = days
                .iter()
                .all(|day| day["replica_nodes"].as_array().is_some_and(|replica_nodes| replica_nodes.len() == 2));
            (is_ready && is_replicated).then_some(())
        });
    }
}

const COUNT_SQL: &str = "SELECT count(*) AS rows FROM fire";
/// A query that has to read every partition, unlike [`COUNT_SQL`].
const SUM_SQL: &str = "SELECT sum(aqi) AS total FROM fire";
const CLUSTER_KEY: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";

/// Copies a directory with its permissions. Omits the sockets, locked files and vanished files of a running node.
fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)?.flatten() {
        let source = entry.path();
        let target = to.join(entry.file_name());
        let _ = if source.is_dir() { copy_dir(&source, &target) } else { fs::copy(&source, &target).map(drop) };
    }
    fs::set_permissions(to, fs::metadata(from)?.permissions())
}

fn kill(node: Process) {
    node.signal(Signal::Kill);
    node.wait();
}

#[test]
#[ignore = "long"]
fn the_first_node_can_die_and_nodes_restart_in_any_order_at_new_addresses() {
    let hosts = [(); 4].map(|()| Host::new());
    let (first, address) = hosts[0].start_member(&[]);
    let mut nodes: Vec<Process> = hosts[1..].iter().map(|host| host.start_member(&["--join", &address]).0).collect();
    let sum = hosts[0].add_days(6, 1);
    hosts[0].wait_until_replicated(4);
    kill(first);
    for host in &hosts {
        assert_eq!(host.run_expecting(&["sql", SUM_SQL], 0, &[]), sum);
    }

    nodes.drain(..).for_each(kill);
    let stale_clone = hosts[3].clone_dir();
    let (_fourth, fourth_address) = hosts[3].start_node(&[], &[]);
    let (_third, third_address) = hosts[2].start_member(&[]);
    let (_second, second_address) = hosts[1].start_node(&[], &[]);
    let (first, new_address) = hosts[0].start_member(&[]);
    for host in &hosts {
        host.wait_until_listed(&[
            ("N1", &new_address),
            ("N2", &second_address),
            ("N3", &third_address),
            ("N4", &fourth_address),
        ]);
    }
    hosts[3].wait_until_replicated(4);
    // This directory has only the Leader's previous address.
    assert_eq!(stale_clone.run_expecting(&["sql", SUM_SQL], 0, &[]), sum);

    // The Leader can leave too, although it created the cluster.
    hosts[3].run_expecting(&["leave", "N1"], 0, &[]);
    first.wait().assert_exit(0, &["N1 has left"]);
    hosts[3].wait_until_listed(&[("N2", &second_address), ("N3", &third_address), ("N4", &fourth_address)]);
    let newcomer = Host::new();
    let (_fifth, _) = newcomer.start_member(&["--join", &third_address]);
    newcomer.wait_until_replicated(4);
    assert_eq!(newcomer.run_expecting(&["sql", SUM_SQL], 0, &[]), sum);
}

#[test]
fn nodes_that_join_the_same_name_form_one_cluster_and_resume_it() {
    let listed = Host::new();
    let unlisted = Host::new();
    let port = free_port();
    let name = format!("localhost:{port}");
    let address = format!("127.0.0.1:{port}");
    let variables = [("OVERLAY_KEY", CLUSTER_KEY)];
    // This node starts first, but may not found the cluster.
    let mut command = unlisted.command(&["node", "--join", &name]);
    let member = Process::start(command.envs(variables), "the unlisted node".to_owned());
    let arguments = ["--join", &name, "--advertise", &address];
    let (founder, _) = listed.start_node(&arguments, &variables);
    listed.wait_until_replicated(2);
    assert!(member.stderr_text().contains("N2 joins"), "{}", member.stderr_text());

    kill(founder);
    let (founder, _) = listed.start_node(&arguments, &variables);
    assert!(founder.stderr_text().contains("N1 serves at"), "{}", founder.stderr_text());
    listed.wait_until_replicated(2);
}

#[test]
#[ignore = "long"]
fn a_new_disk_takes_over_the_first_nodes_id_and_the_old_disk_joins_with_its_replicas() {
    let hosts = [(); 3].map(|()| Host::new());
    let (first, address) = hosts[0].start_member(&[]);
    let (_second, second_address) = hosts[1].start_member(&["--join", &address]);
    let (_third, third_address) = hosts[2].start_member(&["--join", &address]);
    let sum = hosts[0].add_days(3, 1);
    hosts[0].wait_until_replicated(3);
    kill(first);
    hosts[1].wait_until_replicated(2);
    hosts[1].wait_until_dead("N1");

    let new_disk = Host::new();
    let (_replacement, new_address) = new_disk.start_member(&["--join", &second_address, "--id", "N1"]);
    new_disk.wait_until_replicated(3);
    // N2 remains the Leader, and a command that names another member finds it.
    let token = new_disk.run_expecting(&["--leader", &new_address, "join-token"], 0, &[]);
    assert!(token.starts_with(&second_address), "{token}");

    hosts[0].run_expecting(&["node"], 1, &["ID_IN_USE", "keep this directory"]);
    let (old_disk, _) = hosts[0].start_member(&["--join", &third_address]);
    assert!(old_disk.stderr_text().contains("another node has replaced N1"), "{}", old_disk.stderr_text());
    hosts[0].wait_until_replicated(4);
    assert_eq!(hosts[0].run_expecting(&["sql", SUM_SQL], 0, &[]), sum);
}

#[test]
#[ignore = "long"]
fn a_member_that_booted_once_without_its_disk_keeps_its_directory_of_logs() {
    let hosts = [(); 3].map(|()| Host::new());
    let (_first, address) = hosts[0].start_member(&[]);
    let arguments = ["--join", &address, "--id", "N2"];
    let (second, _) = hosts[1].start_member(&arguments);
    let _third = hosts[2].start_member(&["--join", &address]);
    hosts[0].wait_until_replicated(3);
    kill(second);
    hosts[0].wait_until_dead("N2");
    let wal_dir =
        || fs::read_dir(hosts[1].0.path().join(".overlay/nodes")).unwrap().next().unwrap().unwrap().path().join("wal");
    fs::create_dir_all(wal_dir()).unwrap();
    fs::write(wal_dir().join("evidence"), "rows").unwrap();

    let no_disk = Host::new();
    let (replacement, _) = no_disk.start_member(&arguments);
    hosts[0].wait_until_replicated(3);
    kill(replacement);
    hosts[0].wait_until_dead("N2");
    let _second = hosts[1].start_member(&arguments);
    assert_eq!(fs::read_to_string(wal_dir().join("evidence")).unwrap(), "rows");
}

#[test]
#[ignore = "long"]
fn a_new_disk_cannot_take_the_id_of_the_node_with_the_source_files() {
    let hosts = [(); 3].map(|()| Host::new());
    let options = GenerateOptions { days: 2, sites: 4, ..GenerateOptions::default() };
    generate(&hosts[0].0.path().join("files"), &options).unwrap();
    let (first, address) = hosts[0].start_member(&["--data", "files"]);
    let (_second, second_address) = hosts[1].start_member(&["--join", &address]);
    let _third = hosts[2].start_member(&["--join", &address]);
    hosts[0].wait_until_replicated(3);
    kill(first);
    hosts[1].wait_until_replicated(2);
    hosts[1].wait_until_dead("N1");

    let new_disk = Host::new();
    let mut command = new_disk.command(&["node", "--join", &second_address, "--id", "N1"]);
    let refused = Process::start(command.env("OVERLAY_KEY", CLUSTER_KEY), "the new disk".to_owned());
    refused.wait().assert_exit(2, &["N1 may be the only node with the source files"]);
}

#[test]
fn a_cloned_state_directory_is_rejected() {
    let first = Host::new();
    let second = Host::new();
    let (_first, address) = first.start_member(&[]);
    let (second_node, _) = second.start_member(&["--join", &address]);
    first.wait_until_replicated(2);
    let other_address = format!("127.0.0.1:{}", free_port());
    for host in [&first, &second] {
        host.clone_dir().run_expecting(&["node"], 1, &["ID_IN_USE"]);
        host.clone_dir().run_expecting(&["node", "--advertise", &other_address], 1, &["ID_IN_USE"]);
    }
    // This clone does not know where the original runs now.
    let backup = second.clone_dir();
    kill(second_node);
    let (_joined, new_address) = second.start_member(&[]);
    backup.run_expecting(&["node"], 1, &["ID_IN_USE", &new_address]);
    first.wait_until_listed(&[("N1", &address), ("N2", &new_address)]);
}

#[test]
fn a_restarted_member_does_not_join_another_cluster_at_its_old_address() {
    let first = Host::new();
    let second = Host::new();
    let unrelated_host = Host::new();
    let (founder, address) = first.start_member(&[]);
    let (member, _) = second.start_member(&["--join", &address]);
    [member, founder].into_iter().for_each(kill);
    let _other_cluster = unrelated_host.start_node(&["--advertise", &address], &[]);
    second.run_expecting(&["node"], 2, &["key"]);
    assert_eq!(fs::read_to_string(second.0.path().join(".overlay/cluster.key")).unwrap().trim(), CLUSTER_KEY);
}

#[test]
fn leave_does_not_discard_a_write_that_one_of_two_members_acknowledged() {
    let first = Host::new();
    let second = Host::new();
    let (first_node, address) = first.start_member(&[]);
    let (second_node, _) = second.start_member(&["--join", &address]);
    first.add_days(2, 1);
    first.wait_until_replicated(2);
    kill(first_node);
    let sum = second.add_days(2, 2);
    kill(second_node);
    let (_first, address) = first.start_member(&[]);
    first.run_expecting(&["leave", "N2"], 1, &["may have acknowledged writes", "--force"]);
    let _second = second.start_member(&["--join", &address]);
    eventually("the first node has the write", || (first.run(&["sql", SUM_SQL]).stdout_text() == sum).then_some(()));
}

#[test]
#[ignore = "long"]
fn removing_a_member_never_destroys_a_last_replica() {
    let first = Host::new();
    let second = Host::new();
    kill(first.start_member(&[]).0);
    let file = first.0.path().join(".overlay/overlay.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    config["replicas"] = 1.into();
    fs::write(&file, config.to_string()).unwrap();
    let (_first, address) = first.start_member(&[]);
    let (second_node, _) = second.start_member(&["--join", &address]);
    let first_version_sum = first.add_days(12, 1);
    let sum = first.add_days(12, 2);
    let check_versions = || {
        assert_eq!(first.run_expecting(&["sql", SUM_SQL], 0, &[]), sum);
        assert_eq!(first.run_expecting(&["sql", &SUM_SQL.replace("fire", "\"fire@1\"")], 0, &[]), first_version_sum);
    };
    // Wait for the Leader to delete the uploaded files, which would otherwise serve as extra replicas.
    eventually("the first node has only its share", || {
        let node = fs::read_dir(first.0.path().join(".overlay/nodes")).ok()?.next()?.ok()?;
        fs::read_dir(node.path().join("uploads")).ok()?.next().is_none().then_some(())
    });

    kill(second_node);
    first.run_expecting(&["leave", "N2"], 1, &["would lose the last replica", "--force"]);
    first.run_expecting(&["leave", "N2", "--force"], 0, &["abandoned"]);
    first.wait_until_listed(&[("N1", &address)]);

    // The node learns of its removal. Once it may, it joins as a new node, with the replicas that it kept.
    let refusal = second.run(&["node", "--join", &address]);
    refusal.assert_exit(2, &["N2 was removed from its cluster"]);
    assert!(with_slashes(&refusal.stderr).contains("are kept in .overlay/removed/N2"), "{refusal}");
    second.forget_removal(&address);
    let (second_node, _) = second.start_member(&["--join", &address]);
    first.run_expecting(&["status", "--wait", "60"], 0, &[]);
    check_versions();

    // Immediately after a restart, the node has not announced any of its replicas yet.
    kill(second_node);
    let (second_node, _) = second.start_member(&[]);
    first.run_expecting(&["leave", "N3"], 0, &[]);
    second_node.wait().assert_exit(0, &["N3 has left"]);
    assert_eq!(fs::read_dir(second.0.path().join(".overlay/nodes")).unwrap().count(), 0);
    check_versions();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux admits a local node without a token")]
fn single_node_forms_cluster_that_others_join() {
    let first = Host::new();
    let second = Host::new();
    let files = first.0.path().join("files");
    let generated = generate(&files, &GenerateOptions { days: 3, sites: 10, ..GenerateOptions::default() }).unwrap();
    let (founder, address) = first.start_node(&[], &[("GOSSIP_FANOUT", "3")]);
    assert!(
        founder.stderr_text().contains("GOSSIP_FANOUT is set: membership.gossip_fanout is 3"),
        "{}",
        founder.stderr_text()
    );
    first.run_expecting(
        &["node"],
        1,
        &["N1 is already running in this directory", &format!("overlay node --join {address}")],
    );
    // Commands run in the node's directory find it.
    first.run_expecting(&["import", "--table", "fire", "files"], 0, &[]);
    let rows = format!("rows\n{}\n", generated.rows);
    assert_eq!(first.run_expecting(&["sql", COUNT_SQL], 0, &[]), rows);

    let port = address.rsplit_once(':').unwrap().1;
    let (second_node, _) = second.start_node(&["--join", &format!("localhost:{port}")], &[("NODE_ID", "west")]);
    assert!(second_node.stderr_text().contains("NODE_ID is set: this node is west"), "{}", second_node.stderr_text());
    first.wait_until_replicated(2);
    let third_host = Host::new();
    third_host.run_expecting(&["--leader", &address, "table", "remove", "fire"], 2, &["the call has no key"]);
    third_host.run_expecting(&["node", "--join", &address, "--id", "west"], 2, &["west is already in use"]);

    // Simulate a power failure on all hosts. The first node to restart remembers the members and the tables.
    for node in [founder, second_node] {
        node.signal(Signal::Kill);
        node.wait();
    }
    let (second_node, _) = second.start_node(&[], &[]);
    assert!(second_node.stderr_text().contains("no known peer of west is reachable"), "{}", second_node.stderr_text());
    let (_founder, restarted_address) = first.start_node(&[], &[]);
    assert_eq!(restarted_address, address);
    first.wait_until_replicated(2);
    assert_eq!(second.run_expecting(&["sql", COUNT_SQL], 0, &[]), rows);

    first.run_expecting(&["table", "export", "fire", "-o", "out", "--csv"], 0, &[]);
    first.run_expecting(&["import", "--table", "copy", "out"], 0, &[]);
    let difference_sql = "SELECT count(*) AS rows FROM (SELECT * FROM fire EXCEPT SELECT * FROM copy)";
    assert_eq!(first.run_expecting(&["sql", difference_sql], 0, &[]), "rows\n0\n");
    drop(second_node);
}

/// If other machines can reach a node, joining requires a token or the cluster key.
#[test]
fn joining_requires_token_or_cluster_key() {
    let first = Host::new();
    let second = Host::new();
    let free_address = || format!("127.0.0.1:{}", free_port());
    let address = free_address();
    let second_address = free_address();
    let (_founder, bound_address) = first.start_node(&["--advertise", &address, "--plaintext"], &[]);
    assert_eq!(bound_address, address);
    second.run_expecting(&["node", "--join", &address], 2, &["the join token is missing"]);
    let issue_token = |revoked: bool| {
        let line = first.run_expecting(&["join-token"], 0, &["valid for one node"]).trim().to_owned();
        if revoked {
            assert!(first.run_expecting(&["join-token", "--revoke"], 0, &[]).starts_with("revoked 1 token"));
        }
        line
    };
    second.run_expecting(&["node", "--join", &issue_token(true)], 2, &["expired or revoked"]);
    let (second_node, _) = second.start_node(&["--join", &issue_token(false), "--advertise", &second_address], &[]);
    first.wait_until_replicated(2);

    // A host that has the key can join without a token, until the key is rotated.
    let key_path = |host: &Host| host.0.path().join(".overlay/cluster.key");
    let old_key = fs::read_to_string(key_path(&first)).unwrap();
    let third = Host::new();
    let (third_node, _) = third.start_node(&["--join", &address], &[("OVERLAY_KEY", old_key.trim())]);
    third.run_expecting(&["join-token"], 0, &[]);
    first.run_expecting(&["leave", "N3"], 0, &[]);
    third_node.wait().assert_exit(0, &["N3 has left the cluster"]);
    let rotate_output = second.run_expecting(&["key", "rotate"], 0, &[]);
    assert!(rotate_output.starts_with("2 nodes now have the new key"), "{rotate_output}");
    let new_key = fs::read_to_string(key_path(&first)).unwrap();
    assert!(new_key != old_key && new_key == fs::read_to_string(key_path(&second)).unwrap());
    assert_eq!(fs::read_to_string(key_path(&third)).unwrap(), old_key);
    let rejected_arguments = ["--leader", &address, "join-token"];
    third.run_expecting(&rejected_arguments, 2, &["the call has the key of another cluster"]);
    third.forget_removal(&address);
    third.run_expecting(&["node", "--join", &address], 2, &["the join token is missing"]);
    // The other nodes keep running, and rejoin with the new key after a restart.
    second_node.terminate().assert_exit(0, &[]);
    let (_joined, _) = second.start_node(&[], &[]);
    first.wait_until_replicated(2);
    second.run_expecting(&["join-token"], 0, &[]);
}

#[test]
fn invalid_environment_variable_is_rejected_before_start() {
    let host = Host::new();
    for (name, value, pattern) in [
        ("HEARTBEAT_TIMEOUT", "soon", "must be a duration (got \"soon\")"),
        ("MIN_CHUNK_REPLICAS", "3", "must not exceed `replicas`"),
        ("ADVERTISE_ADDR", "here", "expected HOST:PORT"),
        ("NODE_ID", "a b", "invalid node id"),
        ("OVERLAY_KEY", "secret", "is not a valid key"),
    ] {
        let mut command = host.command(&["node"]);
        Process::start(command.env(name, value), format!("{name}={value} node")).wait().assert_exit(2, &[pattern]);
    }
}
