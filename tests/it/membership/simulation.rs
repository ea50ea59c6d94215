//! Deterministic simulation of a whole cluster in one thread, on a simulated network and clock. While a client runs
//! queries, a seed decides when nodes crash, links are cut (in one or both directions) or delayed, and disks fill up.
//! Every result is checked against the CSV rows, and every seed can be replayed.
//!
//! In some seeds, one node is behind a firewall or far away. Odd seeds use two replicas and add storage faults: once every node has its own replicas, the dataset and its cache
//! are deleted, and one node's replicas are corrupted repeatedly.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use async_trait::async_trait;
use fastrand::Rng;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use overlay_client::Client;
use overlay_config::Config;
use overlay_core::NodeId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::QueryState;
use overlay_core::api::status::{MemberStatus, NodeStatus};
use overlay_host::files::disk_space;
use overlay_node::Node;
use overlay_runtime::environment::{Entropy, Environment, Threads};
use overlay_runtime::key_file;
use overlay_storage::Disk;
use overlay_storage::disk::FileChange;
use overlay_transport::connection_limiter::ConnectionLimiter;
use overlay_transport::connector::{Connection, Connector, Incoming, SharedConnector};
use overlay_transport::datagrams::{DatagramNetwork, DatagramSocket};
use overlay_transport::listener::{Listener, admit_connections};
use tempfile::TempDir;
use turmoil::Sim;
use turmoil::net::{TcpListener, TcpStream, UdpSocket};

use crate::support::client::{CollectedResult, collect_result, range, sql};
use crate::support::cluster::{Cluster, Setup, TestTopology, parse_config};
use crate::support::oracle::{Oracle, OracleQuery};

pub const PORT: u16 = 60051;
/// The hosts of the nodes, in the order of succession.
const HOSTS: [&str; 6] = ["a", "b", "e", "c", "d", "f"];
/// The directory of the dataset copy that a simulation may delete.
const DATASET_DIR: &str = "data-set";
/// How long faults are injected.
const FAULT_PERIOD: Duration = Duration::from_secs(30);
/// How long recovery may take after the last fault.
const RECOVERY_MAX: Duration = Duration::from_secs(30);
/// The timeout of most queries.
const QUERY_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout of the other queries; long enough to resume on another Leader.
const LONG_QUERY_TIMEOUT: Duration = Duration::from_secs(25);
/// How far a query may overrun its timeout: one second, plus a clock tick.
const OVERRUN_MAX: Duration = Duration::from_millis(1_100);
/// How long the client waits for a Leader that was still sending rows at the deadline and then went silent.
const SILENCE_MAX: Duration = Duration::from_secs(8);

/// Prepares a dataset and its cache, which any number of simulations can share.
fn prepare_fixture() -> Arc<Cluster> {
    Arc::new(Cluster::prepare(&Setup { topology: TestTopology::SixNodes, days: 8, sites: 4, ..Setup::default() }))
}

pub struct SimulatedNetwork;

impl Connector for SimulatedNetwork {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        Box::pin(async move { Ok(Connection::new(TcpStream::connect(address).await?)) })
    }
}

/// The simulated network, on which some hosts cannot be dialled.
pub struct Firewall {
    pub blocked: Vec<&'static str>,
    /// Whether a dial gets no response, instead of being refused.
    pub is_silent: bool,
}

impl Connector for Firewall {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        let (host, _) = address.split_once(':').expect("HOST:PORT");
        match (self.blocked.contains(&host), self.is_silent) {
            (false, _) => SimulatedNetwork.connect(address),
            (true, true) => Box::pin(std::future::pending()),
            (true, false) => Box::pin(std::future::ready(Err(io::ErrorKind::ConnectionRefused.into()))),
        }
    }
}

/// Returns the network of the node on `host`. In one of seven seeds, the other nodes cannot dial one of `hosts`.
pub fn network_for_seed(seed: u64, hosts: &[&'static str], host: &str) -> SharedConnector {
    let mut rng = Rng::with_seed(seed);
    let firewalled = hosts[rng.usize(..hosts.len())];
    let blocked = if seed % 7 == 4 && host != firewalled { vec![firewalled] } else { Vec::new() };
    Arc::new(Firewall { blocked, is_silent: rng.bool() })
}

/// In one of seven seeds, moves one of `hosts` a round trip of 100 ms away from the others.
pub fn move_host_for_seed(sim: &Sim<'_>, seed: u64, hosts: &[&str]) {
    if seed % 7 != 1 {
        return;
    }
    let distant = hosts[Rng::with_seed(seed).usize(..hosts.len())];
    for other in hosts.iter().filter(|other| **other != distant) {
        sim.set_link_latency(distant, *other, Duration::from_millis(50));
    }
}

impl Listener for SimulatedNetwork {
    fn listen(
        &self,
        _: String,
        limiter: Arc<ConnectionLimiter>,
    ) -> BoxFuture<'static, io::Result<(SocketAddr, Incoming)>> {
        Box::pin(async move {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
            let address = listener.local_addr()?;
            let accepted = stream::unfold(listener, async |listener| Some((listener.accept().await, listener)));
            Ok((address, admit_connections(accepted.boxed(), limiter)))
        })
    }
}

/// A UDP network that delivers each datagram the given number of times. Zero simulates a firewall.
struct SimulatedDatagrams(u64);
struct SimulatedSocket(UdpSocket, u64);

impl SimulatedDatagrams {
    fn for_seed(seed: u64) -> SimulatedDatagrams {
        SimulatedDatagrams([1, 1, 1, 2, 0][seed as usize % 5])
    }
}

#[async_trait]
impl DatagramNetwork for SimulatedDatagrams {
    async fn bind(&self, _: &str) -> io::Result<Arc<dyn DatagramSocket>> {
        Ok(Arc::new(SimulatedSocket(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?, self.0)))
    }
}

#[async_trait]
impl DatagramSocket for SimulatedSocket {
    fn port(&self) -> io::Result<u16> {
        Ok(PORT)
    }

    async fn resolve(&self, address: &str) -> io::Result<SocketAddr> {
        let (host, _) = address.split_once(':').expect("HOST:PORT");
        Ok((turmoil::lookup(host), PORT).into())
    }

    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        for _ in 0..self.1 {
            self.0.send_to(datagram, to).await?;
        }
        Ok(())
    }

    async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(self.0.recv_from(buffer).await?.0)
    }
}

/// Returns a disk on which writes fail while `is_full` is set.
pub fn fillable_disk(is_full: Arc<AtomicBool>) -> Disk {
    Disk::gated(move |change, _| match change {
        FileChange::CreateDir | FileChange::Write if is_full.load(Ordering::Relaxed) => {
            Err(io::ErrorKind::StorageFull.into())
        }
        _ => Ok(()),
    })
}

/// Returns a deterministic entropy source.
fn entropy(seed: u64) -> Entropy {
    let rng = Mutex::new(Rng::with_seed(seed));
    Arc::new(move |bytes| {
        rng.lock().expect("the lock is not poisoned").fill(bytes);
        Ok(())
    })
}

fn host(id: &NodeId) -> String {
    id.as_str().to_lowercase()
}

/// Returns whether the seed deletes the dataset, leaving only the replicas.
fn has_replicas_only(seed: u64) -> bool {
    seed % 2 == 1
}

/// Builds the configuration, with its state below `state`. Seeds that delete the dataset get their own copy of it
/// there.
fn config(fixture: &Cluster, state: &Path, seed: u64) -> Arc<Config> {
    let mut json = fixture.config_json.clone();
    if has_replicas_only(seed) {
        let cache = fixture.dataset_dir().join(".overlay");
        let cache_copy = state.join(DATASET_DIR).join(".overlay");
        fs::create_dir_all(&cache_copy).expect("the directory can be created");
        for file in fs::read_dir(cache).expect("the cache directory exists").flatten() {
            fs::copy(file.path(), cache_copy.join(file.file_name())).expect("the cache file can be copied");
        }
        json["dataset"]["root"] = state.join(DATASET_DIR).to_str().expect("the path is valid UTF-8").into();
        json["replicas"] = 2.into();
        json["repair_after_s"] = 2.into();
    }
    simulated_config(json, state)
}

/// Creates a directory for the state of simulated nodes, in memory if 8 GiB are free there. A simulation cannot observe
/// a real sync, but would wait for each.
pub fn state_dir() -> TempDir {
    let memory = Path::new("/dev/shm");
    let has_room = cfg!(target_os = "linux") && disk_space(memory).is_ok_and(|space| space.free >= 8 << 30);
    let dir = if has_room { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    dir.expect("a temporary directory can be created")
}

/// Adapts a configuration to the simulated network, with its state below `state`.
pub fn simulated_config(mut json: serde_json::Value, state: &Path) -> Arc<Config> {
    json["state_dir"] = state.to_str().expect("the path is valid UTF-8").into();
    // The client runs on its own host, and host names exist only in the simulation.
    json["plaintext"] = true.into();
    json["clients_insecure"] = true.into();
    for (id, process) in json["processes"].as_object_mut().expect("the configuration lists processes") {
        process["host"] = id.to_lowercase().into();
        process["port"] = PORT.into();
    }
    let config = parse_config(&json);
    // The compressed length of a random key would vary, and message sizes affect the order of tasks.
    key_file::store_if_absent(state, &"5a".repeat(32)).unwrap_or_else(|error| panic!("{error}"));
    config
}

const QUERIES: [OracleQuery; 4] = [
    OracleQuery { parameter: None, min: None, max: None, dates: None, bbox: None, columns: &[] },
    OracleQuery { parameter: Some("PM2.5"), min: Some(5.0), max: Some(35.0), dates: None, bbox: None, columns: &[] },
    OracleQuery {
        parameter: None,
        min: Some(10.0),
        max: None,
        dates: Some(("2020-08-17", "2020-08-20")),
        bbox: None,
        columns: &["utc", "aqs_id", "concentration"],
    },
    OracleQuery {
        parameter: Some("OZONE"),
        min: None,
        max: None,
        dates: None,
        bbox: None,
        columns: &["concentration"],
    },
];

/// An aggregate query. A partition must contribute either all of its partial aggregates or none.
const GROUPING_SQL: &str =
    "SELECT utc::date, parameter, count(*), max(concentration) FROM observations GROUP BY utc::date, parameter";

/// Returns the expected rows of [`GROUPING_SQL`], each with its date.
fn expected_groups(oracle: &Oracle) -> Vec<(String, String)> {
    let mut groups: BTreeMap<(&str, &str), (usize, Option<f64>)> = BTreeMap::new();
    for row in oracle.matching(&OracleQuery::default()) {
        let (count, max) = groups.entry((&row.date, row.text("parameter"))).or_default();
        *count += 1;
        *max = (*max).into_iter().chain(row.number("concentration")).reduce(f64::max);
    }
    let format_group = |((day, parameter), (count, max)): ((&str, &str), (usize, Option<f64>))| {
        let max = max.map_or("null".to_owned(), |max| max.to_string());
        (day.to_owned(), format!("{day}|{parameter}|{count}|{max}"))
    };
    groups.into_iter().map(format_group).collect()
}

/// Returns the expected rows of a range query, each with its date.
fn expected_rows(oracle: &Oracle, query: &OracleQuery) -> Vec<(String, String)> {
    oracle.matching(query).map(|row| (row.date.clone(), row.canonical(query.columns()))).collect()
}

/// Panics if a result has wrong rows, or lacks rows of a partition that it does not report as missing.
fn assert_result_correct(result: &CollectedResult, expected: Vec<(String, String)>) {
    let coverage = &result.footer.coverage;
    let missing: BTreeSet<String> = coverage.gaps.iter().map(|gap| gap.date.clone()).collect();
    assert_eq!(result.footer.state == QueryState::Ready, coverage.is_complete(), "{:?}", result.footer);
    let mut row_counts: BTreeMap<&str, usize> = BTreeMap::new();
    for row in &result.rows {
        *row_counts.entry(row).or_default() += 1;
    }
    let mut consume_row = |row: &str| match row_counts.get_mut(row) {
        Some(count) if *count > 0 => {
            *count -= 1;
            true
        }
        _ => false,
    };
    let (optional, required): (Vec<_>, Vec<_>) =
        expected.into_iter().partition(|(date, _)| missing.contains(date) || !coverage.unannounced_nodes.is_empty());
    for (date, row) in required {
        assert!(consume_row(&row), "a row of {date} is missing but not reported: {row}; {:?}", result.footer);
    }
    for (_, row) in optional {
        consume_row(&row);
    }
    let extra: Vec<_> = row_counts.into_iter().filter(|(_, count)| *count > 0).collect();
    assert!(extra.is_empty(), "unexpected rows: {extra:?}");
}

/// The start time, duration and outcome of each client query.
type History = Arc<Mutex<Vec<String>>>;

/// Returns whether every node regards A as the Leader and sees all other nodes as alive. They must respond to probes,
/// unless the seed blocks datagrams.
async fn all_agree(nodes: &[String], seed: u64) -> bool {
    let is_blocked = SimulatedDatagrams::for_seed(seed).0 == 0;
    let is_well = |member: &MemberStatus| {
        member.liveness == "alive" && member.liveness_reason.contains("does not respond") == is_blocked
    };
    let sees_all_members = |status: &NodeStatus| {
        status.members.iter().all(|member| is_well(member) || member.process_id == status.process_id)
    };
    let clients = nodes.iter().map(|node| Client::with_connector(Arc::new(SimulatedNetwork), node).named("client"));
    for client in clients {
        let status = client.status(Duration::from_secs(1)).await;
        if !status.is_ok_and(|status| status.leader == "A".into() && sees_all_members(&status)) {
            return false;
        }
    }
    true
}

/// Runs queries until the faults have ended and the cluster has recovered.
async fn run_client(fixture: Arc<Cluster>, seed: u64, history: History) -> turmoil::Result {
    let mut rng = Rng::with_seed(seed);
    let nodes = HOSTS.map(|host| format!("{host}:{PORT}"));
    let client = Client::with_candidates(Arc::new(SimulatedNetwork), nodes.to_vec()).named("client");
    loop {
        let query = rng.choice(QUERIES).expect("not empty");
        let is_grouped = rng.u8(..4) == 0;
        let allow_partial = rng.bool();
        let base_spec = if is_grouped { sql(GROUPING_SQL) } else { range(&query) };
        let timeout = if rng.u8(..3) == 0 { LONG_QUERY_TIMEOUT } else { QUERY_TIMEOUT };
        let spec = QuerySpec { time_left: Some(timeout), allow_partial, ..base_spec };
        let start = turmoil::elapsed();
        let outcome = collect_result(&client, spec).await;
        let elapsed = turmoil::elapsed() - start;
        let leader_went_silent =
            outcome.as_ref().is_err_and(|failure| failure.message.contains("the Leader stopped responding"));
        let allowed_overrun = if leader_went_silent { OVERRUN_MAX + SILENCE_MAX } else { OVERRUN_MAX };
        assert!(elapsed <= timeout + allowed_overrun, "the query started at {start:?} took {elapsed:?}");
        let summary = match &outcome {
            Ok(result) => {
                let oracle = &fixture.oracle;
                assert_result_correct(
                    result,
                    if is_grouped { expected_groups(oracle) } else { expected_rows(oracle, &query) },
                );
                assert!(allow_partial || result.footer.state == QueryState::Ready, "{:?}", result.footer);
                let rows = result.rows.len();
                let state = result.footer.state;
                let gaps = result.footer.coverage.gaps.len();
                format!("{rows} rows, {state}, {gaps} missing, {} Leaders lost", result.failovers)
            }
            Err(failure) => {
                let is_expected = matches!(
                    failure.kind,
                    FailureKind::Unavailable | FailureKind::DeadlineExceeded | FailureKind::ResourceExhausted
                );
                assert!(is_expected, "{failure:?}");
                format!("{}: {}", failure.kind.name(), failure.reason_code())
            }
        };
        history.lock().expect("the lock is not poisoned").push(format!("{start:?} + {elapsed:?}: {summary}"));
        let is_complete = outcome.is_ok_and(|result| result.footer.coverage.is_complete());
        if start > FAULT_PERIOD && is_complete && all_agree(&nodes, seed).await {
            return Ok(());
        }
        assert!(start < FAULT_PERIOD + RECOVERY_MAX, "the cluster did not recover");
        tokio::time::sleep(Duration::from_millis(rng.u64(..2_000))).await;
    }
}

/// A fault that can be started and later repaired.
enum Fault {
    /// A power failure: peers are not notified that the connections closed. Notifications would arrive in random order,
    /// which would make a seed nondeterministic.
    Crash {
        host: String,
        other_hosts: Vec<String>,
    },
    Cut(String, String),
    CutOneWay(String, String),
    Delay(String, String),
    /// All writes on one host fail.
    FullDisk(Arc<AtomicBool>),
}

impl Fault {
    fn crash(host: &str, hosts: &[String]) -> Fault {
        let others = hosts.iter().filter(|other_host| *other_host != host).cloned().chain(["client".to_owned()]);
        Fault::Crash { other_hosts: others.collect(), host: host.to_owned() }
    }

    fn random(hosts: &[String], disks: &[Arc<AtomicBool>], rng: &mut Rng) -> Fault {
        let mut host_pair = rng.choose_multiple(hosts.iter().cloned(), 2).into_iter();
        let first = host_pair.next().expect("there are at least two hosts");
        let second = host_pair.next().expect("there are at least two hosts");
        match rng.u8(..5) {
            0 => Fault::crash(&first, hosts),
            1 => Fault::Cut(first, second),
            2 => Fault::CutOneWay(first, second),
            3 => Fault::FullDisk(rng.choice(disks).cloned().expect("there is at least one disk")),
            _ => Fault::Delay(first, second),
        }
    }

    fn begin(&self, sim: &mut Sim<'_>) {
        match self {
            Fault::Crash { host, other_hosts } => {
                other_hosts.iter().for_each(|other_host| sim.partition(host.as_str(), other_host.as_str()));
                sim.crash(host.as_str());
            }
            Fault::Cut(first, second) => sim.partition(first.as_str(), second.as_str()),
            Fault::CutOneWay(from, to) => sim.partition_oneway(from.as_str(), to.as_str()),
            Fault::Delay(first, second) => sim.hold(first.as_str(), second.as_str()),
            Fault::FullDisk(is_full) => is_full.store(true, Ordering::Relaxed),
        }
    }

    fn end(&self, sim: &mut Sim<'_>) {
        match self {
            Fault::Crash { host, other_hosts } => {
                // The end of an overlapping crash may have started the host, and `bounce` would notify its peers.
                self.begin(sim);
                sim.bounce(host.as_str());
                other_hosts.iter().for_each(|other_host| sim.repair(host.as_str(), other_host.as_str()));
            }
            Fault::Cut(first, second) => sim.repair(first.as_str(), second.as_str()),
            Fault::CutOneWay(from, to) => sim.repair_oneway(from.as_str(), to.as_str()),
            Fault::Delay(first, second) => sim.release(first.as_str(), second.as_str()),
            Fault::FullDisk(is_full) => is_full.store(false, Ordering::Relaxed),
        }
    }
}

/// Flips one bit in a random replica file.
fn corrupt_replica(replicas_dir: &Path, rng: &mut Rng) {
    let list_dir = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files: Vec<PathBuf> =
        list_dir(replicas_dir).flat_map(|replica_dir| list_dir(&replica_dir).collect::<Vec<_>>()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "parquet"));
    files.sort();
    let Some(file) = rng.choice(files) else { return };
    let mut bytes = fs::read(&file).expect("the replica file is readable");
    if !bytes.is_empty() {
        let offset = rng.usize(..bytes.len());
        bytes[offset] ^= 1 << rng.u8(..8);
        fs::write(&file, bytes).expect("the write succeeds");
    }
}

/// Creates the network and the clock. The simulation fails if it is still running after `duration`.
pub fn simulator(seed: u64, duration: Duration) -> Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(seed)
        .simulation_duration(duration)
        .tick_duration(Duration::from_millis(10))
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(Duration::from_millis(20))
        .tcp_capacity(1 << 16)
        .build()
}

/// Returns the time of a correct clock. Every simulation starts on 1 September 2020.
pub fn simulated_unix_time() -> Duration {
    Duration::from_secs(1_598_918_400) + turmoil::sim_elapsed().unwrap_or_default()
}

/// Returns the environment of a simulated node.
pub fn environment(seed: u64) -> Environment {
    Environment {
        connector: Arc::new(SimulatedNetwork),
        listener: Arc::new(SimulatedNetwork),
        datagrams: Arc::new(SimulatedDatagrams::for_seed(seed)),
        entropy: entropy(seed),
        wall_clock: Arc::new(simulated_unix_time),
        threads: Threads::Shared,
        disk: Disk::default(),
        shares_host_resources: false,
        console: &[],
    }
}

/// Runs one seed and returns the client's history.
fn simulate(fixture: &Arc<Cluster>, seed: u64) -> Vec<String> {
    fastrand::seed(seed);

    let state = state_dir();
    let config = config(fixture, state.path(), seed);
    let mut rng = Rng::with_seed(seed);
    let mut sim = simulator(seed, FAULT_PERIOD + RECOVERY_MAX + LONG_QUERY_TIMEOUT * 2);
    let environment = environment(seed);
    let mut disks = Vec::new();
    let hosts: Vec<String> = config.processes.keys().map(host).collect();
    for id in config.processes.keys() {
        let is_full = Arc::new(AtomicBool::new(false));
        disks.push(Arc::clone(&is_full));
        let connector = network_for_seed(seed, &HOSTS, &host(id));
        let environment = Environment { connector, disk: fillable_disk(Arc::clone(&is_full)), ..environment.clone() };
        let id = id.clone();
        let config = Arc::clone(&config);
        sim.host(host(&id), move || {
            let id = id.clone();
            let config = Arc::clone(&config);
            let environment = environment.clone();
            let is_full = Arc::clone(&is_full);
            async move {
                let mut node = loop {
                    match Node::start(Arc::clone(&config), &id, environment.clone()).await {
                        Ok(node) => break node,
                        // Retry, as a service manager would.
                        Err(_) if is_full.load(Ordering::Relaxed) => tokio::time::sleep(Duration::from_secs(1)).await,
                        Err(error) => return Err(error.into()),
                    }
                };
                node.run().await?;
                Ok(())
            }
        });
    }
    move_host_for_seed(&sim, seed, &HOSTS);
    let history = History::default();
    sim.client("client", run_client(Arc::clone(fixture), seed, Arc::clone(&history)));

    let mut active_faults: Vec<(Duration, Fault)> = Vec::new();
    let mut scheduled_faults = Vec::new();
    let mut next_fault_at = Duration::from_secs(5);
    let mut dataset_exists = has_replicas_only(seed);
    let corrupt_node = rng.choice(["B", "C", "D", "E", "F"]).expect("not empty");
    while !sim.step().unwrap_or_else(|error| panic!("{error}; {:#?}", history.lock())) {
        let now = sim.elapsed();
        let is_due = |(until, _): &mut (Duration, Fault)| *until <= now;
        for (_, fault) in active_faults.extract_if(.., is_due) {
            fault.end(&mut sim);
        }
        for (_, fault) in scheduled_faults.extract_if(.., is_due) {
            fault.begin(&mut sim);
            active_faults.push((FAULT_PERIOD.min(now + Duration::from_millis(rng.u64(100..12_000))), fault));
        }
        if next_fault_at <= now && now < FAULT_PERIOD {
            if std::mem::take(&mut dataset_exists) {
                fs::remove_dir_all(state.path().join(DATASET_DIR)).expect("the dataset can be removed");
            }
            if has_replicas_only(seed) {
                corrupt_replica(
                    &state.path().join("nodes").join(format!("{corrupt_node}@{PORT}")).join("copies"),
                    &mut rng,
                );
            }
            let fault = match rng.u8(..5) {
                // Queries that need C's rows have started but cannot finish when the Leader crashes.
                0 => {
                    scheduled_faults
                        .push((now + Duration::from_millis(rng.u64(500..2_000)), Fault::crash("a", &hosts)));
                    Fault::Delay("b".to_owned(), "c".to_owned())
                }
                _ => Fault::random(&hosts, &disks, &mut rng),
            };
            fault.begin(&mut sim);
            active_faults.push((FAULT_PERIOD.min(now + Duration::from_millis(rng.u64(100..12_000))), fault));
            next_fault_at = now + Duration::from_millis(rng.u64(500..8_000));
        }
    }
    std::mem::take(&mut history.lock().expect("the lock is not poisoned"))
}

/// Returns the seeds to run, from `OVERLAY_SEEDS` (such as `17` or `0..500`) or the default.
pub fn seeds(default: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let Ok(text) = std::env::var("OVERLAY_SEEDS") else { return default };
    let number = |text: &str| text.parse().unwrap_or_else(|_| panic!("OVERLAY_SEEDS: {text:?} is not a number"));
    match text.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(&text)..number(&text) + 1,
    }
}

/// Results are correct or report their gaps, queries meet their deadlines, and the cluster recovers.
#[test]
#[ignore = "long"]
fn faults_never_cause_wrong_results() {
    let fixture = prepare_fixture();
    let seeds = Mutex::new(seeds(0..50));
    let failed_seeds = Mutex::new(Vec::new());
    let results = AtomicUsize::new(0);
    let resumed = AtomicUsize::new(0);
    let run_seeds = || {
        while let Some(seed) = { seeds.lock().expect("the lock is not poisoned").next() } {
            match std::panic::catch_unwind(AssertUnwindSafe(|| simulate(&fixture, seed))) {
                Ok(history) => {
                    let count_lines = |summary: &str| history.iter().filter(|line| line.contains(summary)).count();
                    results.fetch_add(count_lines("Leaders lost"), Ordering::Relaxed);
                    resumed.fetch_add(count_lines("Leaders lost") - count_lines(" 0 Leaders lost"), Ordering::Relaxed);
                }
                Err(panic) => {
                    let summary = panic.downcast_ref::<String>().cloned().unwrap_or_default();
                    eprintln!("seed {seed}: {summary}");
                    failed_seeds.lock().expect("the lock is not poisoned").push(seed);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        let threads = [scope.spawn(run_seeds), scope.spawn(run_seeds)];
        threads.map(|thread| thread.join().expect("panics are caught"))
    });
    println!("{results:?} results, {resumed:?} of them resumed on another Leader");
    // A run of fifty seeds or more (at least 900 results) always includes a resumed query.
    assert!(results.into_inner() < 900 || resumed.into_inner() > 0, "no query resumed on another Leader");
    let failed = failed_seeds.into_inner().expect("the lock is not poisoned");
    assert!(failed.is_empty(), "replay a failed seed with OVERLAY_SEEDS=SEED: {failed:?}");
}

#[test]
#[ignore = "long"]
fn same_seed_gives_same_history() {
    let fixture = prepare_fixture();
    let is_reproducible = |seed| {
        let first = simulate(&fixture, seed);
        let second = simulate(&fixture, seed);
        if let Some(difference) = first.iter().zip(&second).find(|(first, second)| first != second) {
            println!("seed {seed} diverges at {difference:?}");
        }
        first == second
    };
    assert_eq!(seeds(0..9).filter(|seed| !is_reproducible(*seed)).count(), 0);
}
