//! A whole cluster in one thread, on a simulated network and clock: nodes are killed, links are cut, one way or both,
//! and held up, and disks are full, as a seed says, while clients ask. Every answer is held against the rows of the CSV text, and every
//! seed can be played again.
//!
//! Odd seeds lose more: once every node has copies of its own, the data set and its cache are gone, and one node's
//! copies are damaged time and again. Everything is on two nodes there.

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
use overlay::config::Config;
use overlay::node::Node;
use overlay::node::membership::key_file;
use overlay::node::runtime::environment::{Entropy, Environment, Threads};
use overlay_client::Client;
use overlay_core::NodeId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::QueryState;
use overlay_core::api::status::NodeStatus;
use overlay_ingest::Disk;
use overlay_ingest::disk::FileChange;
use overlay_transport::connection_limiter::ConnectionLimiter;
use overlay_transport::connector::{Connection, Connector, Incoming};
use overlay_transport::datagrams::{DatagramNetwork, DatagramSocket};
use overlay_transport::listener::{Listener, placed};
use turmoil::Sim;
use turmoil::net::{TcpListener, TcpStream, UdpSocket};

use crate::support::client::{Answer, range, read, sql};
use crate::support::cluster::{Cluster, Graph, Setup, parse};
use crate::support::oracle::{Oracle, Question};

pub const PORT: u16 = 60051;
/// Where the data set is that a simulation may remove.
const DATA_SET: &str = "data-set";
/// How long the network is disturbed.
const TROUBLE: Duration = Duration::from_secs(30);
/// How long everything may take to be well again after that.
const HEALED_AFTER: Duration = Duration::from_secs(30);
/// What queries are given.
const TIME: Duration = Duration::from_secs(8);
/// What others are given: enough to outlive a Leader, and to be gone on with by another one.
const LONG_TIME: Duration = Duration::from_secs(25);
/// By how much a query may be late: a second, and a step of the clock.
const LATE_MAX: Duration = Duration::from_millis(1_100);
/// For how long a Leader is waited for that gave rows when the time was over, and fell silent then.
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// A data set and its cache, for any number of simulations.
fn prepared() -> Arc<Cluster> {
    Arc::new(Cluster::prepare(&Setup { graph: Graph::Six, days: 8, sites: 4, ..Setup::default() }))
}

pub struct SimulatedNetwork;

impl Connector for SimulatedNetwork {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        Box::pin(async move { Ok(Connection::new(TcpStream::connect(address).await?)) })
    }
}

impl Listener for SimulatedNetwork {
    fn listen(
        &self,
        _: String,
        places: Arc<ConnectionLimiter>,
    ) -> BoxFuture<'static, io::Result<(SocketAddr, Incoming)>> {
        Box::pin(async move {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
            let address = listener.local_addr()?;
            let accepted = stream::unfold(listener, async |listener| Some((listener.accept().await, listener)));
            Ok((address, placed(accepted.boxed(), places)))
        })
    }
}

/// Each datagram arrives so many times: with 0, a firewall lets none through.
struct SimulatedDatagrams(u64);
struct SimulatedSocket(UdpSocket, u64);

impl SimulatedDatagrams {
    fn of(seed: u64) -> SimulatedDatagrams {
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

/// One that may be full.
fn disk(is_full: Arc<AtomicBool>) -> Disk {
    Disk::gated(move |change, _| match change {
        FileChange::CreateFolder | FileChange::Write if is_full.load(Ordering::Relaxed) => {
            Err(io::ErrorKind::StorageFull.into())
        }
        _ => Ok(()),
    })
}

/// The same bytes for the same seed.
fn entropy(seed: u64) -> Entropy {
    let random = Mutex::new(Rng::with_seed(seed));
    Arc::new(move |bytes| {
        random.lock().expect("nothing panics there").fill(bytes);
        Ok(())
    })
}

fn host(id: &NodeId) -> String {
    id.as_str().to_lowercase()
}

/// Seeds with nothing but copies.
fn has_copies_only(seed: u64) -> bool {
    seed % 2 == 1
}

/// The cluster of the prepared data set with its state in this folder; there the data set is a copy that can be
/// removed.
fn config(prepared: &Cluster, state: &Path, seed: u64) -> Arc<Config> {
    let mut text = prepared.text.clone();
    if has_copies_only(seed) {
        let (cache, own) = (prepared.data_set().join(".overlay"), state.join(DATA_SET).join(".overlay"));
        fs::create_dir_all(&own).expect("a folder");
        for file in fs::read_dir(cache).expect("a cache").flatten() {
            fs::copy(file.path(), own.join(file.file_name())).expect("copied");
        }
        text["dataset"]["root"] = state.join(DATA_SET).to_str().expect("a name").into();
        text["replicas"] = 2.into();
        text["repair_after_s"] = 2.into();
    }
    config_of(text, state)
}

/// Adapts a configuration to the simulated network, with its state below `state`.
pub fn config_of(mut text: serde_json::Value, state: &Path) -> Arc<Config> {
    text["state_dir"] = state.to_str().expect("a name").into();
    // The client is on a machine of its own, and names are the simulation's.
    text["clients_insecure"] = true.into();
    for (id, process) in text["processes"].as_object_mut().expect("processes") {
        process["host"] = id.to_lowercase().into();
        process["port"] = PORT.into();
    }
    let config = parse(&text);
    key_file::of_host(&config, true).unwrap_or_else(|error| panic!("{error}"));
    config
}

const QUESTIONS: [Question; 4] = [
    Question { parameter: None, min: None, max: None, dates: None, bbox: None, columns: &[] },
    Question { parameter: Some("PM2.5"), min: Some(5.0), max: Some(35.0), dates: None, bbox: None, columns: &[] },
    Question {
        parameter: None,
        min: Some(10.0),
        max: None,
        dates: Some(("20200817", "20200820")),
        bbox: None,
        columns: &["utc", "aqs_id", "concentration"],
    },
    Question { parameter: Some("OZONE"), min: None, max: None, dates: None, bbox: None, columns: &["concentration"] },
];

/// Asked as well: it is answered with partial states, of which a day must have all or none.
const GROUPS: &str =
    "SELECT utc::date, parameter, count(*), max(concentration) FROM observations GROUP BY utc::date, parameter";

/// What the rows are that answer it, each with its day.
fn groups(oracle: &Oracle) -> Vec<(String, String)> {
    let mut groups: BTreeMap<(&str, &str), (usize, Option<f64>)> = BTreeMap::new();
    for row in oracle.matching(&Question::default()) {
        let (count, most) = groups.entry((&row.date, row.text("parameter"))).or_default();
        *count += 1;
        *most = (*most).into_iter().chain(row.number("concentration")).reduce(f64::max);
    }
    let text = |((day, parameter), (count, most)): ((&str, &str), (usize, Option<f64>))| {
        let most = most.map_or("null".to_owned(), |most| most.to_string());
        let date = format!("{}-{}-{}", &day[..4], &day[4..6], &day[6..]);
        (day.to_owned(), format!("{date}|{parameter}|{count}|{most}"))
    };
    groups.into_iter().map(text).collect()
}

/// The rows that answer a question, each with its day.
fn rows(oracle: &Oracle, question: &Question) -> Vec<(String, String)> {
    oracle.matching(question).map(|row| (row.date.clone(), row.canonical(question.columns()))).collect()
}

/// Panics if an answer is wrong, or lacks rows whose days it does not name.
fn check(answer: &Answer, expected: Vec<(String, String)>) {
    let coverage = &answer.footer.coverage;
    let missing: BTreeSet<String> = coverage.gaps.iter().map(|gap| gap.date.replace('-', "")).collect();
    assert_eq!(answer.footer.state == QueryState::Ready, coverage.is_complete(), "{:?}", answer.footer);
    let mut found: BTreeMap<&str, usize> = BTreeMap::new();
    for row in &answer.rows {
        *found.entry(row).or_default() += 1;
    }
    let mut take = |row: &str| match found.get_mut(row) {
        Some(count) if *count > 0 => {
            *count -= 1;
            true
        }
        _ => false,
    };
    let (may_lack, must_be): (Vec<_>, Vec<_>) =
        expected.into_iter().partition(|(date, _)| missing.contains(date) || !coverage.unheard.is_empty());
    for (date, text) in must_be {
        assert!(take(&text), "a row of {date} is missing, and it is not said: {text}; {:?}", answer.footer);
    }
    for (_, text) in may_lack {
        take(&text);
    }
    let more: Vec<_> = found.into_iter().filter(|(_, count)| *count > 0).collect();
    assert!(more.is_empty(), "rows that there are not: {more:?}");
}

/// What a client asked, when, and what became of it.
type History = Arc<Mutex<Vec<String>>>;

/// Whether everybody follows the first Leader, and has all others for alive; without datagrams, for suspect.
async fn all_agree(nodes: &[String], seed: u64) -> bool {
    let liveness = if SimulatedDatagrams::of(seed).0 == 0 { "suspect" } else { "alive" };
    let has_all = |status: &NodeStatus| {
        status.members.iter().all(|member| member.liveness == liveness || member.process_id == status.process_id)
    };
    let clients = nodes.iter().map(|node| Client::over(Arc::new(SimulatedNetwork), node).named("client"));
    for client in clients {
        let status = client.status(Duration::from_secs(1)).await;
        if !status.is_ok_and(|status| status.leader == "A".into() && has_all(&status)) {
            return false;
        }
    }
    true
}

/// Asks until the trouble is over, and then until everything is there again.
async fn ask(prepared: Arc<Cluster>, seed: u64, history: History) -> turmoil::Result {
    let mut random = Rng::with_seed(seed);
    let nodes = ["a", "b", "e", "c", "d", "f"].map(|host| format!("{host}:{PORT}"));
    let client = Client::among(Arc::new(SimulatedNetwork), nodes.to_vec()).named("client");
    loop {
        let question = random.choice(QUESTIONS).expect("there are some");
        let (is_grouped, allow_partial) = (random.u8(..4) == 0, random.bool());
        let asked = if is_grouped { sql(GROUPS) } else { range(&question) };
        let time = if random.u8(..3) == 0 { LONG_TIME } else { TIME };
        let spec = QuerySpec { time_left: Some(time), allow_partial, ..asked };
        let begun = turmoil::elapsed();
        let outcome = read(&client, spec).await;
        let took = turmoil::elapsed() - begun;
        let fell_silent = outcome.as_ref().is_err_and(|failure| failure.message.contains("fell silent after"));
        let late = if fell_silent { LATE_MAX + PAUSE_MAX } else { LATE_MAX };
        assert!(took <= time + late, "asked at {begun:?}, it took {took:?}");
        let words = match &outcome {
            Ok(answer) => {
                let oracle = &prepared.oracle;
                check(answer, if is_grouped { groups(oracle) } else { rows(oracle, &question) });
                assert!(allow_partial || answer.footer.state == QueryState::Ready, "{:?}", answer.footer);
                let (rows, state, gaps) = (answer.rows.len(), answer.footer.state, answer.footer.coverage.gaps.len());
                format!("{rows} rows, {state}, {gaps} missing, {} Leaders lost", answer.leaders_lost)
            }
            Err(failure) => {
                let is_expected = matches!(
                    failure.kind,
                    FailureKind::Unavailable | FailureKind::DeadlineExceeded | FailureKind::ResourceExhausted
                );
                assert!(is_expected, "{failure:?}");
                format!("{}: {}", failure.kind.name(), failure.word())
            }
        };
        history.lock().expect("no panic").push(format!("{begun:?} + {took:?}: {words}"));
        let is_whole = outcome.is_ok_and(|answer| answer.footer.coverage.is_complete());
        if begun > TROUBLE && is_whole && all_agree(&nodes, seed).await {
            return Ok(());
        }
        assert!(begun < TROUBLE + HEALED_AFTER, "it is not well again");
        tokio::time::sleep(Duration::from_millis(random.u64(..2_000))).await;
    }
}

/// Something that happens to the cluster, and what ends it.
enum Fault {
    /// A host without power: nobody hears that its connections have ended. (Told by them, others would hear in an order
    /// of chance, and a seed would have several histories.)
    Crash {
        host: String,
        others: Vec<String>,
    },
    Cut(String, String),
    CutOneWay(String, String),
    HoldUp(String, String),
    /// Nothing can be written on a host.
    FullDisk(Arc<AtomicBool>),
}

impl Fault {
    fn crash(host: &str, hosts: &[String]) -> Fault {
        let others = hosts.iter().filter(|other| *other != host).cloned().chain(["client".to_owned()]);
        Fault::Crash { others: others.collect(), host: host.to_owned() }
    }

    fn draw(hosts: &[String], disks: &[Arc<AtomicBool>], random: &mut Rng) -> Fault {
        let mut two = random.choose_multiple(hosts.iter().cloned(), 2).into_iter();
        let (one, other) = (two.next().expect("a host"), two.next().expect("another"));
        match random.u8(..5) {
            0 => Fault::crash(&one, hosts),
            1 => Fault::Cut(one, other),
            2 => Fault::CutOneWay(one, other),
            3 => Fault::FullDisk(random.choice(disks).cloned().expect("a disk")),
            _ => Fault::HoldUp(one, other),
        }
    }

    fn begin(&self, sim: &mut Sim<'_>) {
        match self {
            Fault::Crash { host, others } => {
                others.iter().for_each(|other| sim.partition(host.as_str(), other.as_str()));
                sim.crash(host.as_str());
            }
            Fault::Cut(one, other) => sim.partition(one.as_str(), other.as_str()),
            Fault::CutOneWay(from, to) => sim.partition_oneway(from.as_str(), to.as_str()),
            Fault::HoldUp(one, other) => sim.hold(one.as_str(), other.as_str()),
            Fault::FullDisk(is_full) => is_full.store(true, Ordering::Relaxed),
        }
    }

    fn end(&self, sim: &mut Sim<'_>) {
        match self {
            Fault::Crash { host, others } => {
                sim.bounce(host.as_str());
                others.iter().for_each(|other| sim.repair(host.as_str(), other.as_str()));
            }
            Fault::Cut(one, other) => sim.repair(one.as_str(), other.as_str()),
            Fault::CutOneWay(from, to) => sim.repair_oneway(from.as_str(), to.as_str()),
            Fault::HoldUp(one, other) => sim.release(one.as_str(), other.as_str()),
            Fault::FullDisk(is_full) => is_full.store(false, Ordering::Relaxed),
        }
    }
}

/// Changes a bit of some copy.
fn damage_a_copy(copies: &Path, random: &mut Rng) {
    let in_folder = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files: Vec<PathBuf> = in_folder(copies).flat_map(|copy| in_folder(&copy).collect::<Vec<_>>()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "parquet"));
    files.sort();
    let Some(file) = random.choice(files) else { return };
    let mut bytes = fs::read(&file).expect("a copy");
    if !bytes.is_empty() {
        let place = random.usize(..bytes.len());
        bytes[place] ^= 1 << random.u8(..8);
        fs::write(&file, bytes).expect("written");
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

/// Returns the environment of a simulated node.
pub fn environment(seed: u64) -> Environment {
    Environment {
        connector: Arc::new(SimulatedNetwork),
        listener: Arc::new(SimulatedNetwork),
        datagrams: Arc::new(SimulatedDatagrams::of(seed)),
        entropy: entropy(seed),
        threads: Threads::Callers,
        disk: Disk::default(),
        is_real_host: false,
    }
}

/// Plays one seed; gives what its client saw.
fn simulate(prepared: &Arc<Cluster>, seed: u64) -> Vec<String> {
    fastrand::seed(seed);
    let state = tempfile::tempdir().expect("a temporary folder");
    let config = config(prepared, state.path(), seed);
    let mut random = Rng::with_seed(seed);
    let mut sim = simulator(seed, TROUBLE + HEALED_AFTER + LONG_TIME * 2);
    let environment = environment(seed);
    let mut disks = Vec::new();
    let hosts: Vec<String> = config.processes.keys().map(host).collect();
    for id in config.processes.keys() {
        let is_full = Arc::new(AtomicBool::new(false));
        disks.push(Arc::clone(&is_full));
        let environment = Environment { disk: disk(Arc::clone(&is_full)), ..environment.clone() };
        let (id, config) = (id.clone(), Arc::clone(&config));
        sim.host(host(&id), move || {
            let (id, config, environment) = (id.clone(), Arc::clone(&config), environment.clone());
            let is_full = Arc::clone(&is_full);
            async move {
                let mut node = loop {
                    match Node::start(Arc::clone(&config), &id, environment.clone()).await {
                        Ok(node) => break node,
                        // Whoever looks after it starts it again.
                        Err(_) if is_full.load(Ordering::Relaxed) => tokio::time::sleep(Duration::from_secs(1)).await,
                        Err(error) => return Err(error.into()),
                    }
                };
                node.run().await?;
                Ok(())
            }
        });
    }
    let history = History::default();
    sim.client("client", ask(Arc::clone(prepared), seed, Arc::clone(&history)));

    let mut under_way: Vec<(Duration, Fault)> = Vec::new();
    let mut upcoming = Vec::new();
    let mut next = Duration::from_secs(5);
    let mut is_data_set_there = has_copies_only(seed);
    let damaged = random.choice(["B", "C", "D", "E", "F"]).expect("there are some");
    while !sim.step().unwrap_or_else(|error| panic!("{error}; {:#?}", history.lock())) {
        let now = sim.elapsed();
        let is_over = |(until, _): &mut (Duration, Fault)| *until <= now;
        for (_, fault) in under_way.extract_if(.., is_over) {
            fault.end(&mut sim);
        }
        for (_, fault) in upcoming.extract_if(.., is_over) {
            fault.begin(&mut sim);
            under_way.push((TROUBLE.min(now + Duration::from_millis(random.u64(100..12_000))), fault));
        }
        if next <= now && now < TROUBLE {
            if std::mem::take(&mut is_data_set_there) {
                fs::remove_dir_all(state.path().join(DATA_SET)).expect("it is removed");
            }
            if has_copies_only(seed) {
                damage_a_copy(
                    &state.path().join("nodes").join(format!("{damaged}@{PORT}")).join("copies"),
                    &mut random,
                );
            }
            let fault = match random.u8(..5) {
                // Answers that want rows of C have begun and cannot end when their Leader dies.
                0 => {
                    upcoming.push((now + Duration::from_millis(random.u64(500..2_000)), Fault::crash("a", &hosts)));
                    Fault::HoldUp("b".to_owned(), "c".to_owned())
                }
                _ => Fault::draw(&hosts, &disks, &mut random),
            };
            fault.begin(&mut sim);
            under_way.push((TROUBLE.min(now + Duration::from_millis(random.u64(100..12_000))), fault));
            next = now + Duration::from_millis(random.u64(500..8_000));
        }
    }
    std::mem::take(&mut history.lock().expect("no panic"))
}

/// Which seeds are played: `OVERLAY_SEEDS`, as `17` or `0..500`.
pub fn seeds(default: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let Ok(text) = std::env::var("OVERLAY_SEEDS") else { return default };
    let number = |text: &str| text.parse().unwrap_or_else(|_| panic!("OVERLAY_SEEDS: {text:?} is not a number"));
    match text.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(&text)..number(&text) + 1,
    }
}

/// Answers are right or say what is missing, nothing takes longer than it may, and afterwards everything is well again.
#[test]
fn no_trouble_gives_a_wrong_answer() {
    let prepared = prepared();
    let (seeds, failed) = (Mutex::new(seeds(0..50)), Mutex::new(Vec::new()));
    let (answers, resumed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let play = || {
        while let Some(seed) = { seeds.lock().expect("no panic").next() } {
            match std::panic::catch_unwind(AssertUnwindSafe(|| simulate(&prepared, seed))) {
                Ok(history) => {
                    let of = |words: &str| history.iter().filter(|line| line.contains(words)).count();
                    answers.fetch_add(of("Leaders lost"), Ordering::Relaxed);
                    resumed.fetch_add(of("Leaders lost") - of(" 0 Leaders lost"), Ordering::Relaxed);
                }
                Err(panic) => {
                    let words = panic.downcast_ref::<String>().cloned().unwrap_or_default();
                    eprintln!("seed {seed}: {words}");
                    failed.lock().expect("no panic").push(seed);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        let players = [scope.spawn(play), scope.spawn(play)];
        players.map(|player| player.join().expect("what panics is caught"))
    });
    println!("{answers:?} answers, {resumed:?} of them by more than one Leader");
    // Each round of fifty seeds has some.
    assert!(answers.into_inner() < 900 || resumed.into_inner() > 0, "no other Leader ever went on");
    let failed = failed.into_inner().expect("no panic");
    assert!(failed.is_empty(), "play one again with OVERLAY_SEEDS=SEED: {failed:?}");
}

/// Nearly always: headers have the time of day, whose length differs by some bytes when a second begins, and what
/// several tasks wait for in tokio wakes them in an order of chance. So one of three seeds is enough.
#[test]
fn a_seed_gives_one_history() {
    let prepared = prepared();
    assert!((0..3).any(|seed| simulate(&prepared, seed) == simulate(&prepared, seed)));
}
