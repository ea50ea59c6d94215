//! A simulated cluster that takes line protocol, for the tests of the log.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use overlay_client::Client;
use overlay_config::Config;
use overlay_core::api::failure::Failure;
use overlay_node::Node;
use overlay_runtime::environment::Environment;
use overlay_runtime::key_file;
use overlay_transport::connector::SharedConnector;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::Sim;

use super::client_hosts::ClientHosts;
use super::simulation::run_for;
use crate::frontend::http::HttpResponse;
use crate::membership::simulation::{
    PORT, SimulatedNetwork, environment, fillable_disk, simulated_config, simulator, state_dir,
};
use crate::support::client::{collect_result, sql};

/// The Unix time at which a simulation starts.
pub const START_S: u64 = 1_598_918_400;

pub struct LiveCluster {
    pub sim: Sim<'static>,
    pub config: Arc<Config>,
    /// The seconds by which the wall clock of each host is ahead.
    pub clock_offsets: BTreeMap<&'static str, Arc<AtomicU64>>,
    full_disks: BTreeMap<&'static str, Arc<AtomicBool>>,
    /// The hosts whose disk has ever been full.
    pub filled_disks: BTreeSet<String>,
    clients: ClientHosts,
    _state: TempDir,
}

impl LiveCluster {
    /// Starts fully linked nodes with two replicas. The first is the Leader.
    pub fn start(hosts: &[&'static str], seed: u64) -> LiveCluster {
        LiveCluster::start_with(hosts, seed, |_| {})
    }

    pub fn start_with(hosts: &[&'static str], seed: u64, change: impl FnOnce(&mut Value)) -> LiveCluster {
        LiveCluster::start_on(hosts, seed, change, |_| Arc::new(SimulatedNetwork))
    }

    /// Like [`LiveCluster::start_with`], with the network that `network_of` returns for each host.
    pub fn start_on(
        hosts: &[&'static str],
        seed: u64,
        change: impl FnOnce(&mut Value),
        network_of: impl Fn(&'static str) -> SharedConnector,
    ) -> LiveCluster {
        let mut json = json!({ "teams": { "all": { "from": "20000101", "to": "20991231" } },
            "replicas": hosts.len().min(2), "limits": { "threads": 1 } });
        let ids: Vec<String> = hosts.iter().map(|host| host.to_uppercase()).collect();
        for id in &ids {
            let role = if *id == ids[0] { "leader" } else { "worker" };
            let neighbors: Vec<_> = ids.iter().filter(|other| *other != id).collect();
            json["processes"][id] =
                json!({ "id": id, "role": role, "team": "all", "holds_data": true, "neighbors": neighbors });
        }
        change(&mut json);
        let state = state_dir();
        let config = simulated_config(json, state.path());
        let mut sim = simulator(seed, Duration::from_secs(7200));
        let shared = environment(seed);
        let mut full_disks = BTreeMap::new();
        let mut clock_offsets = BTreeMap::new();
        for &host in hosts {
            let disk = fillable_disk(Arc::clone(full_disks.entry(host).or_default()));
            let offset = Arc::new(AtomicU64::new(0));
            clock_offsets.insert(host, Arc::clone(&offset));
            let true_clock = Arc::clone(&shared.wall_clock);
            let wall_clock = Arc::new(move || true_clock() + Duration::from_secs(offset.load(Ordering::Relaxed)));
            let environment = Environment { connector: network_of(host), wall_clock, disk, ..shared.clone() };
            let config = Arc::clone(&config);
            sim.host(host, move || serve(host, Arc::clone(&config), environment.clone()));
        }
        run_for(&mut sim, 3_000);
        LiveCluster {
            sim,
            config,
            clock_offsets,
            full_disks,
            filled_disks: BTreeSet::new(),
            clients: ClientHosts::default(),
            _state: state,
        }
    }

    pub fn advance(&mut self, seconds: u64) {
        run_for(&mut self.sim, seconds * 1000);
    }

    pub fn set_disk_full(&mut self, host: &str, is_full: bool) {
        self.filled_disks.extend(is_full.then(|| host.to_owned()));
        self.full_disks[host].store(is_full, Ordering::Relaxed);
    }

    /// Cuts or repairs all links of `host`.
    pub fn set_isolated(&self, host: &str, is_isolated: bool) {
        for other in self.full_disks.keys().filter(|other| **other != host) {
            if is_isolated { self.sim.partition(host, *other) } else { self.sim.repair(host, *other) }
        }
    }

    pub fn wal_dir(&self, host: &str) -> PathBuf {
        self.config.state_dir.join(format!("nodes/{}@{PORT}/wal", host.to_uppercase()))
    }

    /// Returns the segment files of a host, with the last of each log at its end.
    pub fn segments(&self, host: &str) -> Vec<PathBuf> {
        let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
        let files = list(self.wal_dir(host)).flat_map(list);
        let mut segments: Vec<PathBuf> =
            files.filter(|path| path.extension().is_some_and(|end| end == "log")).collect();
        segments.sort_by_key(|path| (path.parent().map(PathBuf::from), path.as_os_str().len(), path.clone()));
        segments
    }

    /// Runs `request` with a client of `host`.
    pub fn call<T: 'static>(&mut self, host: &str, request: impl AsyncFnOnce(Client) -> T + 'static) -> T {
        let client = client(&self.config, &[host]);
        self.clients.run(&mut self.sim, async move { request(client()).await })
    }

    /// Writes lines whose times count seconds from the start, and returns the status and the body.
    pub fn post(&mut self, host: &'static str, lines: &[(&str, i64)]) -> (u16, String) {
        let body: String = lines.iter().map(|(line, s)| format!("{line} {}\n", START_S.cast_signed() + s)).collect();
        self.call(host, async move |_| post(host, &body).await.expect("a response"))
    }

    #[track_caller]
    pub fn write(&mut self, host: &'static str, lines: &[(&str, i64)]) {
        assert_eq!(self.post(host, lines), (204, String::new()));
    }

    /// Moves the logged rows of all tables into partitions.
    pub fn flush(&mut self) {
        self.call("a", async |client| client.list_tables().await.map(drop).unwrap());
    }

    /// Returns the sorted rows of a statement, separated by spaces.
    pub fn query(&mut self, host: &str, statement: &str) -> Result<String, Failure> {
        let query = sql(statement);
        self.call(host, async move |client| Ok(collect_result(&client, query).await?.rows.join(" ")))
    }
}

/// Returns a function that creates a client, which must happen inside the simulation.
pub fn client(config: &Config, hosts: &[&str]) -> impl Fn() -> Client + use<> {
    let key = key_file::read(config).unwrap().unwrap();
    let addresses: Vec<String> = hosts.iter().map(|host| format!("{host}:{PORT}")).collect();
    move || Client::with_candidates(Arc::new(SimulatedNetwork), addresses.clone()).named("client").with_key(key.clone())
}

/// Posts lines with times in seconds. Returns the status and the body, or `None` if the connection failed.
pub async fn post(host: &str, body: &str) -> Option<(u16, String)> {
    request(host, "/write?precision=s", body).await
}

/// Posts `body` with the cluster key.
pub async fn request(host: &str, path: &str, body: &str) -> Option<(u16, String)> {
    let mut stream = turmoil::net::TcpStream::connect((host, PORT)).await.ok()?;
    let headers = format!("Host: {host}\r\noverlay-key: {}\r\nConnection: close", "5a".repeat(32));
    let request = format!("POST {path} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut received = Vec::new();
    stream.read_to_end(&mut received).await.ok()?;
    let response = HttpResponse::parse(&received)?;
    Some((response.status, response.text().to_owned()))
}

async fn serve(host: &str, config: Arc<Config>, environment: Environment) -> turmoil::Result {
    let id = host.to_uppercase().as_str().into();
    loop {
        // A node cannot start while its disk is full.
        if let Ok(mut node) = Node::start(Arc::clone(&config), &id, environment.clone()).await {
            return Ok(node.run().await.map(drop)?);
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
