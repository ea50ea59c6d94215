//! Checks table writes on the simulated cluster against a model of acknowledged writes.
//!
//! The seed selects one of two scenarios. In the first, the network stays connected, and one node at a time is killed,
//! restarted gracefully, wiped, or restored from a backup. One client appends, updates, replaces, renames and removes
//! tables, and abandons some of its writes. Every reported outcome and every query result must match the model, and
//! no conflict may occur.
//!
//! In the second, with `write_mode: available`, the network also splits, and sometimes the Leader on one side has been restored from a backup. The
//! client appends rows with new keys through any node. After the sides have merged, every acknowledged row must be
//! present.
//!
//! In both scenarios, a seventh node joins and leaves. The tables hold observations, or rows of a random schema that
//! gains columns.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fastrand::Rng;
use overlay_client::Client;
use overlay_client::tables::UploadCount;
use overlay_cluster::consensus::WriteMode;
use overlay_cluster::tables::ChangeId;
use overlay_config::{Config, HttpPort, JoiningProcess, ProcessConfig};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::api::request::QuerySpec;
use overlay_core::row_counts::RowCounts;
use overlay_core::{Role, Team};
use overlay_node::Node;
use overlay_runtime::environment::Environment;
use overlay_runtime::key_file;
use overlay_transport::services::{JoinApplication, TableEdit, TableWrite};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use turmoil::Sim;

use crate::membership::simulation::{
    PORT, SimulatedNetwork, environment, move_host_for_seed, network_for_seed, seeds, simulated_config, simulator,
    state_dir,
};
use crate::support::client::{collect_result, sql};
use crate::support::cluster::{Cluster, Setup};
use crate::writes::simulated_table::{DAYS, Key, Row, SimulatedTable, table_write};

/// The configured nodes, in the order of succession.
const HOSTS: [&str; 6] = ["a", "b", "e", "c", "d", "f"];
const TABLE_NAMES: [&str; 2] = ["fire", "smoke"];
pub const FAULT_PERIOD: Duration = Duration::from_secs(40);

/// The rows of a table, sorted.
type Rows = Vec<Row>;
type Tables = BTreeMap<&'static str, Rows>;

#[derive(Debug, Clone, Copy)]
pub enum Write {
    Add { name: &'static str, key: Key, value: u8, replace: bool },
    Rename { name: &'static str, to: &'static str },
    Remove { name: &'static str },
}

#[derive(Debug, PartialEq)]
pub enum Outcome {
    Added(RowCounts),
    Edited,
    /// The table does not exist, or the new name is already in use.
    Rejected,
}

impl Outcome {
    /// Whether a replacement compares its rows with the old ones depends on their schemas and partitions, which the model
    /// lacks. For random schemas, only its total is therefore checked.
    fn added(table: &SimulatedTable, replace: bool, counts: RowCounts) -> Outcome {
        let total = RowCounts { inserted: counts.inserted + counts.updated + counts.unchanged, ..RowCounts::default() };
        Outcome::Added(if replace && matches!(table, SimulatedTable::Random { .. }) { total } else { counts })
    }
}

impl Write {
    fn random(rng: &mut Rng) -> Write {
        let name_index = rng.usize(..4) / 3;
        let name = TABLE_NAMES[name_index];
        let to = TABLE_NAMES[1 - name_index];
        match rng.u8(..12) {
            0 => Write::Remove { name },
            1 => Write::Rename { name, to },
            kind => {
                let key = (DAYS[rng.usize(..4)], rng.u8(..4));
                Write::Add { name, key, value: rng.u8(..2), replace: kind == 2 }
            }
        }
    }

    /// Applies the write to the model.
    fn apply(self, table: &SimulatedTable, mut tables: Tables) -> (Tables, Outcome) {
        let outcome = match self {
            Write::Add { name, key, value, replace } => {
                let rows = tables.entry(name).or_default();
                let is_match = |other: &Key| table.has_unique_key() && *other == key;
                let before = rows.iter().find(|(other, _)| is_match(other)).map(|(_, value)| *value);
                rows.retain(|(other, _)| !replace && !is_match(other));
                rows.push((key, value));
                rows.sort_unstable();
                let inserted = before.is_none().into();
                let unchanged = (before == Some(value)).into();
                Outcome::added(table, replace, RowCounts { inserted, unchanged, updated: 1 - inserted - unchanged })
            }
            Write::Rename { to, .. } if tables.contains_key(to) => Outcome::Rejected,
            Write::Rename { name, to } => tables.remove(name).map_or(Outcome::Rejected, |rows| {
                tables.insert(to, rows);
                Outcome::Edited
            }),
            Write::Remove { name } => tables.remove(name).map_or(Outcome::Rejected, |_| Outcome::Edited),
        };
        (tables, outcome)
    }

    pub async fn send(self, client: &Client, world: &WriteSimulation, change: ChangeId) -> Result<Outcome, Failure> {
        let edit = async |name, edit| client.edit_table(name, &edit, change).await.map(|_| Outcome::Edited);
        let outcome = match self {
            Write::Add { name, key, value, replace } => {
                let cache = world.table.cache(&world.uploads, (key, value), change);
                let table_write = TableWrite { replace, ..table_write(name, &cache, change) };
                let added = client.write_table(&cache, table_write, &UploadCount::default()).await;
                added.map(|added| Outcome::added(&world.table, replace, added.summary.written))
            }
            Write::Rename { name, to } => edit(name, TableEdit::Rename(to.into())).await,
            Write::Remove { name } => edit(name, TableEdit::Remove).await,
        };
        outcome.or_else(|failure| {
            if failure.reason == Some(Reason::InvalidTableRequest) { Ok(Outcome::Rejected) } else { Err(failure) }
        })
    }
}

/// The states that a reader may see over time. Each element is a set, because the outcome of a write is uncertain while
/// it runs and if it was interrupted.
type Timeline = Arc<Mutex<Vec<BTreeSet<Tables>>>>;

#[derive(Debug, Default)]
pub struct SimulationCounters {
    pub acknowledged: u64,
    uncertain: u64,
    reads: u64,
    marked_stale: u64,
    pub overruling_merges: u64,
    wipes: u64,
    restores: u64,
    pub departures: u64,
}

/// One simulated cluster.
#[derive(Clone)]
pub struct WriteSimulation {
    seed: u64,
    /// The configured nodes, in the order of succession.
    pub hosts: &'static [&'static str],
    pub config: Arc<Config>,
    pub uploads: PathBuf,
    pub table: Arc<SimulatedTable>,
    pub totals: Arc<Mutex<SimulationCounters>>,
    /// Per host, a flag that makes the node drain and restart.
    restarts: Arc<BTreeMap<&'static str, AtomicBool>>,
}

impl WriteSimulation {
    pub fn new(
        template: &Cluster,
        state_dir: &Path,
        seed: u64,
        mode: WriteMode,
        totals: &Arc<Mutex<SimulationCounters>>,
    ) -> WriteSimulation {
        let mut json = template.config_json.clone();
        json["write_mode"] = mode.name().into();
        WriteSimulation::with_hosts(&HOSTS, json, &template.dir().join("uploads"), state_dir, seed, totals)
    }

    pub fn with_hosts(
        hosts: &'static [&'static str],
        mut json: serde_json::Value,
        uploads: &Path,
        state_dir: &Path,
        seed: u64,
        totals: &Arc<Mutex<SimulationCounters>>,
    ) -> WriteSimulation {
        json["replicas"] = 2.into();
        json["repair_after_s"] = [2, 20][seed as usize % 2].into();
        // With fewer voters than members, each lasting fault replaces one.
        json["membership"] = serde_json::json!({ "voters": if seed % 4 < 2 { 3 } else { 7 } });
        let restarts = Arc::new(hosts.iter().map(|host| (*host, AtomicBool::new(false))).collect());
        WriteSimulation {
            seed,
            hosts,
            config: simulated_config(json, state_dir),
            uploads: uploads.to_owned(),
            table: Arc::new(SimulatedTable::Observations),
            totals: Arc::clone(totals),
            restarts,
        }
    }

    pub fn start(&self) -> Sim<'static> {
        self.start_with(|_, environment| environment)
    }

    /// Starts the configured nodes, each in the environment that `adapt` returns for its host.
    pub fn start_with(&self, adapt: impl Fn(&'static str, Environment) -> Environment) -> Sim<'static> {
        let mut sim = simulator(self.seed, Duration::from_secs(400));
        let environment = environment(self.seed);
        for &host in self.hosts {
            let world = self.clone();
            let environment = adapt(host, environment.clone());
            sim.host(host, move || world.clone().serve(host, environment.clone()));
        }
        sim
    }

    /// Adds the host of node N, which joins and leaves if `joins`.
    pub fn start_joiner(&self, sim: &mut Sim<'static>, joins: bool) {
        let world = self.clone();
        sim.host("n", move || {
            let run = world.clone().join_and_leave(environment(!world.seed));
            async move { if joins { run.await } else { Ok(()) } }
        });
    }

    /// Adds a writer and a reader that check every outcome against the model.
    pub fn start_checked_clients(&self, sim: &mut Sim<'static>) {
        let timeline = Timeline::new(Mutex::new(vec![BTreeSet::from([Tables::new()])]));
        sim.client("writer", self.clone().write_and_check(Arc::clone(&timeline)));
        sim.client("reader", self.clone().read_and_check(timeline));
    }

    /// Cuts or repairs every link between `side` and the other nodes.
    pub fn set_split(&self, sim: &Sim<'_>, side: &[&str], is_cut: bool) {
        for other in self.hosts.iter().chain(&["n"]).filter(|other| !side.contains(other)) {
            for host in side {
                if is_cut { sim.partition(*host, *other) } else { sim.repair(*host, *other) }
            }
        }
    }

    /// Prints an event if this is the only seed to run.
    pub fn trace(&self, sim: &Sim<'_>, event: std::fmt::Arguments) {
        if seeds(0..0) == (self.seed..self.seed + 1) {
            println!("{:?}: {event}", sim.elapsed());
        }
    }

    async fn serve(self, host: &'static str, environment: Environment) -> turmoil::Result {
        let id = host.to_uppercase().as_str().into();
        loop {
            let mut node = match Node::start(Arc::clone(&self.config), &id, environment.clone()).await {
                Ok(node) => node,
                // The tasks of the previous run release the directory and the port slightly later.
                Err(_) => {
                    sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            while !self.restarts[host].swap(false, Ordering::Relaxed) {
                if let Ok(outcome) = timeout(Duration::from_millis(100), node.run()).await {
                    return Ok(outcome.map(drop)?);
                }
            }
            node.drain(Duration::from_secs(1)).await;
            sleep(Duration::from_secs(2)).await;
        }
    }

    /// Returns a client that tries the nodes in the order of succession, starting at `first`.
    pub fn client(&self, first: usize) -> Client {
        let mut addresses: Vec<String> = self.hosts.iter().chain(&["n"]).map(|host| format!("{host}:{PORT}")).collect();
        addresses.rotate_left(first);
        let key = key_file::read(&self.config).unwrap().unwrap();
        Client::with_candidates(Arc::new(SimulatedNetwork), addresses).named("client").with_key(key)
    }

    pub fn directory(&self, host: &str) -> PathBuf {
        self.config.state_dir.join(format!("nodes/{}@{PORT}", host.to_uppercase()))
    }

    fn backup_dir(&self, host: &str) -> PathBuf {
        self.config.state_dir.join(format!("backup-{host}"))
    }

    fn partition_files(&self, host: &str) -> BTreeSet<std::ffi::OsString> {
        let listings = ["copies", "uploads"].into_iter().flat_map(|name| fs::read_dir(self.directory(host).join(name)));
        listings.flatten().flatten().map(|entry| entry.file_name()).collect()
    }

    /// Empties a stopped node's directory, or restores its backup. Does nothing if that would destroy the only replica
    /// of a partition, which no protocol could survive.
    fn lose_disk(&self, host: &str, restore: bool) {
        let other_hosts = HOSTS.iter().chain(&["n"]).filter(|other| **other != host);
        let files_elsewhere: BTreeSet<_> = other_hosts.flat_map(|other| self.partition_files(other)).collect();
        if self.partition_files(host).is_subset(&files_elsewhere) {
            fs::remove_dir_all(self.directory(host)).unwrap();
            if restore {
                copy_tree(&self.backup_dir(host), &self.directory(host));
            }
            let totals = &mut *self.totals.lock();
            *(if restore { &mut totals.restores } else { &mut totals.wipes }) += 1;
        }
    }

    /// Joins as node N, serves for a while, and leaves. Its directory is deleted as soon as it has left.
    async fn join_and_leave(self, environment: Environment) -> turmoil::Result {
        let mut rng = Rng::with_seed(self.seed);
        let client = self.client(0);
        sleep(Duration::from_millis(rng.u64(1_000..15_000))).await;
        let team = rng.choice(self.config.team_ranges().into_keys());
        let mut node = join(&client, &self.config, team, environment).await?;
        let id = "N".into();
        let leaving = async {
            loop {
                sleep(Duration::from_millis(rng.u64(500..15_000))).await;
                let _ = client.call_leader(|node| node.members().leave(&id)).await;
            }
        };
        tokio::select! {
            result = node.run() => drop(result?),
            () = leaving => {}
        }
        node.drain(Duration::from_secs(1)).await;
        self.totals.lock().departures += 1;
        Ok(fs::remove_dir_all(self.directory("n"))?)
    }

    async fn write_and_check(self, timeline: Timeline) -> turmoil::Result {
        let mut rng = Rng::with_seed(self.seed + 1);
        let mut possible_states = BTreeSet::from([Tables::new()]);
        let mut is_settled = false;
        while turmoil::elapsed() < FAULT_PERIOD || !is_settled {
            let write = Write::random(&mut rng);
            let client = self.client(rng.usize(..3));
            let candidates: Vec<_> =
                possible_states.iter().map(|tables| write.apply(&self.table, tables.clone())).collect();
            let before_or_after: BTreeSet<_> =
                candidates.iter().map(|(after, _)| after).chain(&possible_states).cloned().collect();
            timeline.lock().push(before_or_after.clone());
            let write_timeout = Duration::from_millis(if rng.u8(..6) == 0 { rng.u64(..1_500) } else { 120_000 });
            let outcome = timeout(write_timeout, write.send(&client, &self, ChangeId(rng.u64(1..)))).await;
            let now = turmoil::elapsed();
            is_settled = matches!(outcome, Ok(Ok(_)));
            match outcome {
                Ok(Ok(outcome)) => {
                    let matching = candidates.iter().filter(|(_, expected)| *expected == outcome);
                    possible_states = matching.map(|(after, _)| after.clone()).collect();
                    assert!(
                        !possible_states.is_empty(),
                        "{now:?}: {write:?} reported {outcome:?}, expected {candidates:?}"
                    );
                    self.totals.lock().acknowledged += 1;
                }
                Ok(Err(failure)) if failure.reason != Some(Reason::OutcomeUnknown) => {
                    let is_expected = failure.kind == FailureKind::Unavailable
                        || matches!(failure.reason, Some(Reason::NotTheLeader | Reason::Storage));
                    assert!(is_expected, "{now:?}: {write:?} failed: {failure:?}");
                }
                _ => {
                    possible_states = before_or_after;
                    self.totals.lock().uncertain += 1;
                }
            }
            timeline.lock().push(possible_states.clone());
            sleep(Duration::from_millis(rng.u64(..1_000))).await;
        }
        for name in TABLE_NAMES {
            let rows = self.rows_eventually(name).await;
            assert!(
                possible_states.iter().any(|state| state.get(name) == rows.as_ref()),
                "{name}: {rows:?}, not {possible_states:?}"
            );
        }
        Ok(())
    }

    async fn read_and_check(self, timeline: Timeline) -> turmoil::Result {
        let mut rng = Rng::with_seed(self.seed + 2);
        while turmoil::elapsed() < FAULT_PERIOD {
            let name = TABLE_NAMES[rng.usize(..4) / 3];
            let first_state = timeline.lock().len() - 1;
            if let Ok(rows) = self.rows_of(name, rng.usize(..3)).await {
                let allowed = &timeline.lock()[first_state..];
                let now = turmoil::elapsed();
                let was_current = allowed.iter().flatten().any(|state| state.get(name) == rows.as_ref());
                assert!(was_current, "{now:?}: stale read of {name}: {rows:?}, expected one of {allowed:?}");
                self.totals.lock().reads += 1;
            }
            sleep(Duration::from_millis(rng.u64(..600))).await;
        }
        Ok(())
    }

    async fn append_on_all_sides(self, had_outage: Arc<AtomicBool>) -> turmoil::Result {
        let mut rng = Rng::with_seed(self.seed + 1);
        let mut keys: Vec<Key> = DAYS.iter().flat_map(|day| (0..24).map(|hour| (*day, hour))).collect();
        rng.shuffle(&mut keys);
        let mut acknowledged = BTreeSet::new();
        let mut attempted = BTreeSet::new();
        for key in keys.into_iter().take_while(|_| turmoil::elapsed() < FAULT_PERIOD) {
            // With a random schema, some writes add columns, possibly on only one side.
            let value = u8::from(key.1 >= 20);
            let write = Write::Add { name: "fire", key, value, replace: false };
            let client = self.client(rng.usize(..3));
            attempted.insert(key);
            if let Ok(Ok(_)) = timeout(Duration::from_secs(8), write.send(&client, &self, ChangeId(rng.u64(1..)))).await
            {
                acknowledged.insert(key);
            }
            sleep(Duration::from_millis(rng.u64(..1_000))).await;
        }
        self.totals.lock().acknowledged += acknowledged.len() as u64;
        sleep(Duration::from_secs(15)).await;
        // N records its removal first, and stops. If an outage hid that from the others, they ask the operator to force it.
        if had_outage.load(Ordering::Relaxed) && !self.directory("n").exists() {
            let id = "N".into();
            let remove = async |client: Client| client.call_leader(|node| node.members().remove(&id, true)).await;
            self.eventually("N", || remove(self.client(0))).await;
        }
        let rows = self.rows_eventually("fire").await.unwrap_or_default();
        let stored_keys: BTreeSet<Key> = rows.iter().map(|(key, _)| *key).collect();
        assert_eq!(stored_keys.len(), rows.len(), "a row occurs twice: {rows:?}");
        assert!(acknowledged.is_subset(&stored_keys), "lost: {:?}", acknowledged.difference(&stored_keys));
        assert!(stored_keys.is_subset(&attempted), "{stored_keys:?}");
        Ok(())
    }

    /// Reads a table once the cluster has recovered.
    pub async fn rows_eventually(&self, name: &str) -> Option<Rows> {
        let rows = self.eventually(name, || self.rows_of(name, 0)).await?;
        self.check_fast_paths(name, &rows).await;
        Some(rows)
    }

    pub async fn eventually<T, F: Future<Output = Result<T, Failure>>>(&self, name: &str, read: impl Fn() -> F) -> T {
        let deadline = turmoil::elapsed() + Duration::from_secs(45);
        loop {
            match read().await {
                Ok(result) => return result,
                Err(failure) => assert!(turmoil::elapsed() < deadline, "{name} is lost: {failure:?}"),
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Returns the rows of a table, or `None` if it does not exist. Fails if the result is marked as stale.
    pub async fn rows_of(&self, name: &str, first: usize) -> Result<Option<Rows>, Failure> {
        let text = format!("SELECT {} FROM {name}", self.table.select_list());
        let client = self.client(first);
        let mut rows = Rows::new();
        let read = async {
            let mut reader = client.open(QuerySpec { time_left: Some(Duration::from_secs(8)), ..sql(&text) }).await?;
            while let Some(batch) = reader.next().await {
                rows.extend(self.table.parse(&batch?));
            }
            match reader.footer().and_then(|footer| footer.stale.clone()) {
                Some(cause) => Err(Failure::new(Reason::NoMajority, format!("possibly stale: {cause}"))),
                None => Ok(()),
            }
        };
        match read.await {
            Err(failure) if failure.message.contains("possibly stale") => {
                self.totals.lock().marked_stale += 1;
                return Err(failure);
            }
            Err(failure) if failure.kind == FailureKind::InvalidArgument => {
                assert!(!failure.message.contains(&format!("{name}@A")), "{name} is in conflict: {failure:?}");
                return Ok(None);
            }
            outcome => outcome?,
        }
        rows.sort_unstable();
        let has_distinct_keys = rows.is_sorted_by(|a, b| a.0 < b.0);
        assert!(has_distinct_keys || !self.table.has_unique_key(), "a key occurs twice: {rows:?}");
        Ok(Some(rows))
    }

    /// Asserts that scanning nodes filter and aggregate a table, and that their totals match its rows.
    async fn check_fast_paths(&self, name: &str, rows: &Rows) {
        let text = format!("SELECT count(*), sum({0}) FROM {name} WHERE {0} >= 0", self.table.value_column());
        let mut results = Vec::new();
        for text in [format!("EXPLAIN {text}"), text] {
            let query = async |client: Client| collect_result(&client, sql(&text)).await;
            results.push(self.eventually(name, || query(self.client(0))).await.rows.join("\n"));
        }
        assert!(
            results[0].contains("stage=partial aggregate") && results[0].contains("path=comparisons"),
            "{results:?}"
        );
        assert_eq!(results[1], format!("{}|{}", rows.len(), rows.iter().filter(|(_, value)| *value == 1).count()));
    }
}

fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).into_iter().flatten().flatten() {
        match entry.path().is_dir() {
            true => copy_tree(&entry.path(), &to.join(entry.file_name())),
            false => drop(fs::copy(entry.path(), to.join(entry.file_name())).unwrap()),
        }
    }
}

/// Joins `cluster` as node N on the host `n`, and starts that node.
pub async fn join(
    client: &Client,
    cluster: &Config,
    team: Option<Team>,
    environment: Environment,
) -> turmoil::Result<Node> {
    let offer = JoinApplication {
        id: None,
        admitted_ms: 0,
        name: Some("N".into()),
        team,
        host: "n".into(),
        port: PORT,
        token: None,
        contact: None,
        cluster: None,
    };
    // A failed attempt may have been admitted. If N gave up, it would remain a member that never responds.
    let acceptance = loop {
        match client.call_leader(|node| node.members().join(offer.clone())).await {
            Ok(acceptance) => break acceptance,
            Err(_) => sleep(Duration::from_secs(1)).await,
        }
    };
    let process = ProcessConfig {
        id: acceptance.id.clone(),
        role: Role::Worker,
        team: acceptance.team,
        host: "n".into(),
        port: PORT,
        listen_address: None,
        http_port: HttpPort::Off,
        postgres_port: None,
        device_address: None,
        acme: None,
        gossip_port: None,
        neighbors: acceptance.neighbors,
        holds_data: true,
    };
    let joining = JoiningProcess { process: &process, state_dir: &cluster.state_dir, dataset_root: None };
    let mut config = Config::from_shared_json(&acceptance.shared_config, joining)?;
    (config.limits.threads, config.plaintext, config.clients_insecure) = (1, true, true);
    Ok(Node::start(Arc::new(config), &acceptance.id, environment).await?)
}

/// Advances the simulation by `millis`. Returns whether all clients have finished.
pub fn run_for(sim: &mut Sim<'_>, millis: u64) -> bool {
    let until = sim.elapsed() + Duration::from_millis(millis);
    let mut is_finished = false;
    while sim.elapsed() < until {
        is_finished = sim.step().unwrap_or_else(|error| panic!("{error}"));
    }
    is_finished
}

/// Runs one simulation, injecting random faults: 0 restarts a node gracefully, 1 crashes it, 2 also wipes its disk, and
/// 3 restores its backup instead. Faults 4 to 7 split the network, 6 and 7 after an outage of all nodes.
fn run_seed(template: &Cluster, table: SimulatedTable, seed: u64, totals: &Arc<Mutex<SimulationCounters>>) {
    let state = state_dir();
    let has_splits = seed % 3 == 2;
    let mode = if has_splits { WriteMode::Available } else { WriteMode::Majority };
    let world =
        WriteSimulation { table: Arc::new(table), ..WriteSimulation::new(template, state.path(), seed, mode, totals) };
    let mut sim = world
        .start_with(|host, environment| Environment { connector: network_for_seed(seed, &HOSTS, host), ..environment });
    move_host_for_seed(&sim, seed, &HOSTS);
    let mut rng = Rng::with_seed(seed + 3);
    world.start_joiner(&mut sim, true);
    let had_outage = Arc::new(AtomicBool::new(false));
    if has_splits {
        sim.client("writer", world.clone().append_on_all_sides(Arc::clone(&had_outage)));
    } else {
        world.start_checked_clients(&mut sim);
    }
    run_for(&mut sim, 3_000);
    HOSTS.iter().for_each(|host| copy_tree(&world.directory(host), &world.backup_dir(host)));
    while sim.elapsed() < FAULT_PERIOD - Duration::from_secs(8) {
        run_for(&mut sim, rng.u64(1_500..5_000));
        let host = if rng.bool() { "a" } else { HOSTS[rng.usize(..6)] };
        let fault = rng.u8(..if has_splits { 8 } else { 4 });
        world.trace(&sim, format_args!("fault {fault} at {host}"));
        match fault {
            0 => {
                world.restarts[host].store(true, Ordering::Relaxed);
                run_for(&mut sim, 4_000);
            }
            1..4 => {
                sim.crash(host);
                if fault > 1 {
                    world.lose_disk(host, fault == 3);
                }
                run_for(&mut sim, rng.u64(100..7_000));
                // Clients reach the node before its links are up.
                let other_hosts = || HOSTS.iter().filter(|other| **other != host);
                sim.bounce(host);
                other_hosts().for_each(|other| sim.hold(host, *other));
                run_for(&mut sim, rng.u64(..1_500));
                other_hosts().for_each(|other| sim.release(host, *other));
            }
            _ => {
                // Each side has a node of both teams, so that both can accept writes.
                let side = ["a", "b", "d"];
                world.set_split(&sim, &side, true);
                // After an outage of all nodes, this side returns first, from empty or restored disks.
                let is_outage = fault >= 6;
                let late_hosts = HOSTS.iter().filter(|host| is_outage && !side.contains(host));
                if is_outage {
                    had_outage.store(true, Ordering::Relaxed);
                    HOSTS.iter().for_each(|host| sim.crash(*host));
                    side.iter().for_each(|host| world.lose_disk(host, fault == 7));
                    side.iter().for_each(|host| sim.bounce(*host));
                }
                run_for(&mut sim, rng.u64(8_000..14_000));
                late_hosts.for_each(|host| sim.bounce(*host));
                world.set_split(&sim, &side, false);
            }
        }
    }
    while !run_for(&mut sim, 100) {}
}

/// Generates the dataset and configuration that all simulations share.
pub fn template_cluster() -> Cluster {
    Cluster::prepare(&Setup { days: 8, sites: 1, ..Setup::default() })
}

#[test]
#[ignore = "long"]
fn no_fault_loses_an_acknowledged_write() {
    let template = template_cluster();
    run_seeds(0..6, |seed, totals| run_seed(&template, SimulatedTable::Observations, seed, totals));
}

#[test]
#[ignore = "long"]
fn no_fault_loses_a_write_to_a_random_schema() {
    let template = template_cluster();
    run_seeds(2..6, |seed, totals| run_seed(&template, SimulatedTable::random(seed), seed, totals));
}

/// In this seed, the joined node writes alone during a split, and its catalog reaches the Leader during its handover.
#[test]
#[ignore = "long"]
fn leaving_node_hands_over_what_it_wrote_alone() {
    let template = template_cluster();
    run_seeds(41..42, |seed, totals| run_seed(&template, SimulatedTable::random(seed), seed, totals));
}

pub fn run_seeds(default_seeds: Range<u64>, run_seed: impl Fn(u64, &Arc<Mutex<SimulationCounters>>) + Sync) {
    if let Ok(filter) = std::env::var("OVERLAY_LOG") {
        tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).without_time().try_init().ok();
    }
    let totals = Arc::<Mutex<SimulationCounters>>::default();
    let seeds = Mutex::new(seeds(default_seeds));
    let failed = Mutex::new(Vec::new());
    let run = || {
        while let Some(seed) = { seeds.lock().next() } {
            fastrand::seed(seed);
            if std::panic::catch_unwind(AssertUnwindSafe(|| run_seed(seed, &totals))).is_err() {
                eprintln!("seed {seed} failed");
                failed.lock().push(seed);
            }
        }
    };
    std::thread::scope(|scope| [scope.spawn(run), scope.spawn(run)].map(|thread| thread.join().unwrap()));
    println!("{:?}", totals.lock());
    assert!(failed.lock().is_empty(), "replay one with OVERLAY_SEEDS=SEED: {:?}", failed.lock());
    assert!(totals.lock().acknowledged > 0);
}

/// One side of a long network split removes a table, while the other appends to it. The replicas must survive the
/// split, and may be deleted only after all members have acknowledged a removal.
#[test]
#[ignore = "long"]
fn replicas_are_deleted_only_after_every_member_acknowledged_the_removal() {
    let template = template_cluster();
    let state = state_dir();
    let world = WriteSimulation::new(&template, state.path(), 0, WriteMode::Available, &Arc::default());
    let mut sim = world.start();
    sim.host("n", || async { Ok(()) });
    let mut step = 0;
    let mut write = |sim: &mut Sim<'_>, first: usize, write: Write| {
        let world = world.clone();
        step += 1;
        sim.client(format!("client{step}"), async move {
            Ok(write.send(&world.client(first), &world, ChangeId(step)).await.map(drop)?)
        });
        sim.run().unwrap();
    };
    let add = |day| Write::Add { name: "fire", key: (day, 0), value: 0, replace: false };
    run_for(&mut sim, 2_000);
    let files = || HOSTS.iter().flat_map(|host| world.partition_files(host)).collect::<BTreeSet<_>>();
    write(&mut sim, 0, add(18));
    run_for(&mut sim, 2_000);
    // The first row is stored only on B and C.
    world.set_split(&sim, &["a", "b", "c"], true);
    run_for(&mut sim, 12_000);
    write(&mut sim, 0, Write::Remove { name: "fire" });
    write(&mut sim, 2, add(22));
    run_for(&mut sim, 90_000);
    world.set_split(&sim, &["a", "b", "c"], false);
    run_for(&mut sim, 12_000);
    let reader = world.clone();
    sim.client("reader", async move {
        assert_eq!(reader.rows_eventually("fire").await, Some([((18, 0), 0), ((22, 0), 0)].into()));
        Ok(())
    });
    sim.run().unwrap();
    let before = files().len();
    write(&mut sim, 0, Write::Remove { name: "fire" });
    run_for(&mut sim, 80_000);
    assert_eq!(files().len(), before, "the history has them");
    let purger = world.clone();
    sim.client("purger", async move {
        Ok(purger.client(0).edit_table("fire", &TableEdit::Purge, ChangeId(100)).await.map(drop)?)
    });
    sim.run().unwrap();
    assert_eq!(files().len(), before - 2);
}
