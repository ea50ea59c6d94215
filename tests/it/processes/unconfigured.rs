//! Nodes without a configuration file: one begins an overlay in an empty folder, others join it, and all are again what
//! they were when they are started again.

use std::process::{Command, Stdio};

use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::program::{Ended, Process, eventually, free_port};

/// A machine with nothing but the program.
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

    /// Starts a node, and waits until it serves; gives where.
    #[track_caller]
    fn node(&self, arguments: &[&str], variables: &[(&str, &str)]) -> (Process, String) {
        let mut command = self.command(&[&["node"], arguments].concat());
        let node = Process::start(command.envs(variables.iter().copied()), format!("node {arguments:?}"));
        let serves_at = || node.errors().lines().find_map(|line| Some(line.split_once(" serves at ")?.1.to_owned()));
        let address = eventually("it serves", || if node.has_ended() { Some(None) } else { serves_at().map(Some) });
        let Some(address) = address else { panic!("{}", node.end()) };
        (node, address)
    }

    fn run(&self, arguments: &[&str]) -> Ended {
        Process::start(&mut self.command(arguments), arguments.join(" ")).end()
    }

    #[track_caller]
    fn check(&self, arguments: &[&str], code: i32, words: &[&str]) -> String {
        let ended = self.run(arguments);
        ended.check(code, words);
        ended.text()
    }

    /// Starts a node that has the cluster key, at a new address.
    #[track_caller]
    fn member(&self, arguments: &[&str]) -> (Process, String) {
        let address = format!("127.0.0.1:{}", free_port());
        let variables = [("OVERLAY_KEY", KEY), ("HEARTBEAT_TIMEOUT", "2s")];
        self.node(&[arguments, &["--advertise", &address]].concat(), &variables)
    }

    /// Adds generated days to the dataset `fire`; returns the output of [`SUM`] for them.
    #[track_caller]
    fn add(&self, days: u32, seed: u64) -> String {
        let name = format!("files-{seed}");
        let options = GenerateOptions { days, sites: 4, seed, ..GenerateOptions::default() };
        generate(&self.0.path().join(&name), &options).unwrap();
        self.check(&["dataset", "add", "fire", &name, "--replace"], 0, &[]);
        self.check(&["sql", SUM], 0, &[])
    }

    /// Copies the directory, as cloning a machine does.
    fn cloned(&self) -> Host {
        let clone = Host::new();
        let mut copy = Command::new("cp");
        // Temporary files of the running node may vanish meanwhile, so the status is not checked.
        copy.arg("-a").arg(self.0.path().join(".overlay")).arg(clone.0.path()).status().unwrap();
        clone
    }

    /// Waits until `status` lists exactly these ids, each at its address.
    #[track_caller]
    fn until_listed(&self, expected: &[(&str, &str)]) {
        eventually(&format!("the members are {expected:?}"), || {
            let status: Value = serde_json::from_str(&self.run(&["status", "--format", "json"]).text()).ok()?;
            let members = status["members"].as_array()?;
            let is_listed = |(id, address): &(&str, &str)| {
                members.iter().any(|member| member["process_id"] == *id && member["address"] == *address)
            };
            (members.len() == expected.len() && expected.iter().all(is_listed)).then_some(())
        });
    }

    /// Waits until all of so many are ready, and each day is on two of them.
    #[track_caller]
    fn until_whole(&self, members: usize) {
        eventually("all are ready and hold what they should", || {
            let status = self.run(&["status", "--format", "json"]);
            let status: Value = serde_json::from_str(&status.text()).ok()?;
            let (nodes, days) = (status["members"].as_array()?, status["partitions"].as_array()?);
            let is_ready = nodes.iter().filter(|node| node["state"] == "ready").count() == members;
            let is_held = days.iter().all(|day| day["holders"].as_array().is_some_and(|holders| holders.len() == 2));
            (is_ready && is_held).then_some(())
        });
    }
}

const COUNT: &str = "SELECT count(*) AS rows FROM fire";
/// Reads every partition, which a count does not.
const SUM: &str = "SELECT sum(aqi) AS total FROM fire";
const KEY: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";

fn kill(node: Process) {
    node.signal(Signal::KILL);
    node.end();
}

#[test]
fn the_first_node_can_die_and_nodes_restart_in_any_order_at_new_addresses() {
    let hosts = [(); 4].map(|()| Host::new());
    let (first, address) = hosts[0].member(&[]);
    let mut nodes: Vec<Process> = hosts[1..].iter().map(|host| host.member(&["--join", &address]).0).collect();
    let sum = hosts[0].add(6, 1);
    hosts[0].until_whole(4);
    kill(first);
    for host in &hosts {
        assert_eq!(host.check(&["sql", SUM], 0, &[]), sum);
    }

    nodes.drain(..).for_each(kill);
    let stopped = hosts[3].cloned();
    let (_fourth, fourth) = hosts[3].node(&[], &[]);
    let (_third, third) = hosts[2].member(&[]);
    let (_second, second) = hosts[1].node(&[], &[]);
    let (first, moved) = hosts[0].member(&[]);
    for host in &hosts {
        host.until_listed(&[("N1", &moved), ("N2", &second), ("N3", &third), ("N4", &fourth)]);
    }
    hosts[3].until_whole(4);
    // This directory has only the Leader's previous address.
    assert_eq!(stopped.check(&["sql", SUM], 0, &[]), sum);

    // The Leader itself can leave, although it began the cluster.
    hosts[3].check(&["leave", "N1"], 0, &[]);
    first.end().check(0, &["N1 has left"]);
    hosts[3].until_listed(&[("N2", &second), ("N3", &third), ("N4", &fourth)]);
    let newcomer = Host::new();
    let (_fifth, _) = newcomer.member(&["--join", &third]);
    newcomer.until_whole(4);
    assert_eq!(newcomer.check(&["sql", SUM], 0, &[]), sum);
}

#[test]
fn a_cloned_state_directory_is_rejected() {
    let (first, second) = (Host::new(), Host::new());
    let (_first, address) = first.member(&[]);
    let (joined, _) = second.member(&["--join", &address]);
    first.until_whole(2);
    let elsewhere = format!("127.0.0.1:{}", free_port());
    for host in [&first, &second] {
        host.cloned().check(&["node"], 1, &["ID_IN_USE"]);
        host.cloned().check(&["node", "--advertise", &elsewhere], 1, &["ID_IN_USE"]);
    }
    // This clone does not know where the original runs now.
    let backup = second.cloned();
    kill(joined);
    let (_joined, moved) = second.member(&[]);
    backup.check(&["node"], 1, &["ID_IN_USE", &moved]);
    first.until_listed(&[("N1", &address), ("N2", &moved)]);
}

#[test]
fn a_restarted_member_does_not_join_another_cluster_at_its_old_address() {
    let (first, second, stranger) = (Host::new(), Host::new(), Host::new());
    let (founder, address) = first.member(&[]);
    let (member, _) = second.member(&["--join", &address]);
    [member, founder].into_iter().for_each(kill);
    let _other_cluster = stranger.node(&["--advertise", &address], &[]);
    second.check(&["node"], 2, &["key"]);
    assert_eq!(std::fs::read_to_string(second.0.path().join(".overlay/cluster.key")).unwrap().trim(), KEY);
}

#[test]
fn removing_a_member_never_destroys_a_last_replica() {
    let (first, second) = (Host::new(), Host::new());
    kill(first.member(&[]).0);
    let file = first.0.path().join(".overlay/overlay.json");
    let mut config: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    config["replicas"] = 1.into();
    std::fs::write(&file, config.to_string()).unwrap();
    let (_first, address) = first.member(&[]);
    let (joined, _) = second.member(&["--join", &address]);
    let (older, sum) = (first.add(12, 1), first.add(12, 2));
    let check_versions = || {
        assert_eq!(first.check(&["sql", SUM], 0, &[]), sum);
        assert_eq!(first.check(&["sql", &SUM.replace("fire", "\"fire@1\"")], 0, &[]), older);
    };
    // Until then the Leader still has the uploaded files.
    eventually("the first node has only its share", || {
        let node = std::fs::read_dir(first.0.path().join(".overlay/nodes")).ok()?.next()?.ok()?;
        std::fs::read_dir(node.path().join("uploads")).ok()?.next().is_none().then_some(())
    });

    kill(joined);
    first.check(&["leave", "N2"], 1, &["no live member has", "--force"]);
    first.check(&["leave", "N2", "--force"], 0, &["abandoned"]);
    first.until_listed(&[("N1", &address)]);

    // It learns of its removal, and joins as a new node with the replicas that it kept.
    let (joined, _) = second.member(&["--join", &address]);
    assert!(joined.errors().contains("are kept in .overlay/removed/N2"), "{}", joined.errors());
    first.check(&["status", "--wait", "60"], 0, &[]);
    check_versions();

    // Right after a restart it has announced none of its replicas.
    kill(joined);
    let (joined, _) = second.member(&[]);
    first.check(&["leave", "N3"], 0, &[]);
    joined.end().check(0, &["N3 has left"]);
    assert_eq!(std::fs::read_dir(second.0.path().join(".overlay/nodes")).unwrap().count(), 0);
    check_versions();
}

#[test]
fn one_node_is_an_overlay_that_others_join() {
    let (first, second) = (Host::new(), Host::new());
    let files = first.0.path().join("files");
    let made = generate(&files, &GenerateOptions { days: 3, sites: 10, ..GenerateOptions::default() }).unwrap();
    let (founder, address) = first.node(&[], &[("GOSSIP_FANOUT", "3")]);
    assert!(founder.errors().contains("GOSSIP_FANOUT is set: membership.gossip_fanout is 3"), "{}", founder.errors());
    first.check(&["node"], 1, &["N1 runs here already", &format!("overlay node --join {address}")]);
    // Commands in its folder find it.
    first.check(&["dataset", "add", "fire", "files"], 0, &[]);
    let rows = format!("rows\n{}\n", made.rows);
    assert_eq!(first.check(&["sql", COUNT], 0, &[]), rows);

    let port = address.rsplit_once(':').unwrap().1;
    let (joined, _) = second.node(&["--join", &format!("localhost:{port}")], &[("NODE_ID", "west")]);
    assert!(joined.errors().contains("NODE_ID is set: this node is west"), "{}", joined.errors());
    first.until_whole(2);
    let taken = Host::new();
    taken.check(&["--leader", &address, "dataset", "remove", "fire"], 2, &["the call has no key"]);
    taken.check(&["node", "--join", &address, "--id", "west"], 2, &["west is here already"]);

    // The power is gone everywhere. Who is back first knows whom to wait for, and what there was.
    for node in [founder, joined] {
        node.signal(Signal::KILL);
        node.end();
    }
    let (joined, _) = second.node(&[], &[]);
    assert!(joined.errors().contains("nobody whom west knows can be reached"), "{}", joined.errors());
    let (_founder, again) = first.node(&[], &[]);
    assert_eq!(again, address);
    first.until_whole(2);
    assert_eq!(second.check(&["sql", COUNT], 0, &[]), rows);

    first.check(&["dataset", "export", "fire", "-o", "out", "--csv"], 0, &[]);
    first.check(&["dataset", "add", "copy", "out"], 0, &[]);
    let differing = "SELECT count(*) AS rows FROM (SELECT * FROM fire EXCEPT SELECT * FROM copy)";
    assert_eq!(first.check(&["sql", differing], 0, &[]), "rows\n0\n");
    drop(joined);
}

/// Where others than this machine can reach a node, tokens and the key decide who takes part.
#[test]
fn who_may_take_part_is_decided_by_tokens_and_the_key() {
    let (first, second) = (Host::new(), Host::new());
    let advertised = || format!("127.0.0.1:{}", free_port());
    let (address, other) = (advertised(), advertised());
    let (_founder, said) = first.node(&["--advertise", &address], &[]);
    assert_eq!(said, address);
    second.check(&["node", "--join", &address], 2, &["joining needs a token"]);
    let token = |revoked: bool| {
        let line = first.check(&["join-token"], 0, &["lets one node in"]).trim().to_owned();
        if revoked {
            assert!(first.check(&["join-token", "--revoke"], 0, &[]).starts_with("1 token"));
        }
        line
    };
    second.check(&["node", "--join", &token(true)], 2, &["expired or revoked"]);
    let (joined, _) = second.node(&["--join", &token(false), "--advertise", &other], &[]);
    first.until_whole(2);

    // A host that has the key lets itself in, until there is another one.
    let key_of = |host: &Host| host.0.path().join(".overlay/cluster.key");
    let before = std::fs::read_to_string(key_of(&first)).unwrap();
    let third = Host::new();
    let (left, _) = third.node(&["--join", &address], &[("OVERLAY_KEY", before.trim())]);
    third.check(&["join-token"], 0, &[]);
    first.check(&["leave", "N3"], 0, &[]);
    left.end().check(0, &["N3 has left the overlay"]);
    let rotated = second.check(&["key", "rotate"], 0, &[]);
    assert!(rotated.starts_with("2 nodes have another key"), "{rotated}");
    let now = std::fs::read_to_string(key_of(&first)).unwrap();
    assert!(now != before && now == std::fs::read_to_string(key_of(&second)).unwrap());
    assert_eq!(std::fs::read_to_string(key_of(&third)).unwrap(), before);
    let shut_out = ["--leader", &address, "join-token"];
    third.check(&shut_out, 2, &["the call has the key of another cluster"]);
    third.check(&["node", "--join", &address], 2, &["joining needs a token"]);
    // The others go on, and are members with it when they are started again.
    joined.terminate().check(0, &[]);
    let (_joined, _) = second.node(&[], &[]);
    first.until_whole(2);
    second.check(&["join-token"], 0, &[]);
}

#[test]
fn a_bad_variable_is_refused_before_anything_starts() {
    let host = Host::new();
    for (name, value, words) in [
        ("HEARTBEAT_TIMEOUT", "soon", "must be a time (is \"soon\")"),
        ("MIN_CHUNK_REPLICAS", "3", "at most replicas"),
        ("ADVERTISE_ADDR", "here", "write HOST:PORT"),
        ("NODE_ID", "a b", "no id of a node"),
        ("OVERLAY_KEY", "secret", "is no key"),
    ] {
        let mut command = host.command(&["node"]);
        Process::start(command.env(name, value), format!("{name}={value} node")).end().check(2, &[words]);
    }
}
