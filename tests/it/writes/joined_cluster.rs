//! A simulated cluster of machines that join it, each under a supervisor, while a sensor writes and reads.
//!
//! Some machines are in *sites*: behind a router that lets them only dial out, and with the same private addresses as in
//! every other site. A node that fails, or a result that lacks an acknowledged reading without a mark, fails the test.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use overlay_client::Client;
use overlay_config::{Config, JoiningProcess, ProcessConfig};
use overlay_core::api::status::NodeStatus;
use overlay_core::{NodeId, Role};
use overlay_node::Node;
use overlay_runtime::environment::Environment;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connection_limiter::ConnectionLimiter;
use overlay_transport::connector::{Connection, Connector, Incoming};
use overlay_transport::listener::{Listener, admit_connections};
use overlay_transport::services::JoinApplication;
use parking_lot::Mutex;
use serde_json::json;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use turmoil::Sim;
use turmoil::net::TcpListener;

use super::client_hosts::ClientHosts;
use super::live_cluster::{START_S, post, request};
use super::simulation::run_for;
use crate::membership::simulation::{PORT, SimulatedNetwork, environment, simulated_config, simulator, state_dir};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The time within which the cluster recovers from a fault without an operator.
const RECOVERY_MAX: Duration = Duration::from_secs(120);

/// A machine's place in the network.
#[derive(Clone, Copy)]
struct Place {
    /// The address in the simulation.
    ip: IpAddr,
    site: Option<u8>,
    /// The address that the machine regards as its own.
    own_ip: IpAddr,
}

/// The network as one machine sees it.
struct Network {
    site: Option<u8>,
    places: Arc<[Place]>,
}

impl Connector for Network {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        let wanted = address.parse::<SocketAddr>().unwrap().ip();
        let is_wanted = |place: &&Place| place.own_ip == wanted && (place.site.is_none() || place.site == self.site);
        match self.places.iter().find(is_wanted) {
            Some(place) => SimulatedNetwork.connect(format!("{}:{PORT}", place.ip)),
            None => Box::pin(std::future::pending()),
        }
    }
}

impl Listener for Network {
    fn listen(
        &self,
        _: String,
        limiter: Arc<ConnectionLimiter>,
    ) -> BoxFuture<'static, io::Result<(SocketAddr, Incoming)>> {
        let own_site = self.site;
        let places = Arc::clone(&self.places);
        let translate = move |caller: SocketAddr| match places.iter().find(|place| place.ip == caller.ip()) {
            Some(Place { site: Some(site), .. }) if Some(*site) != own_site => {
                ([203, 0, 113, *site], caller.port()).into()
            }
            Some(place) => (place.own_ip, caller.port()).into(),
            None => caller,
        };
        Box::pin(async move {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
            let address = listener.local_addr()?;
            let accepted = stream::unfold(listener, async |listener| Some((listener.accept().await, listener)));
            let translated = accepted.map(move |accepted| accepted.map(|(stream, caller)| (stream, translate(caller))));
            Ok((address, admit_connections(translated.boxed(), limiter)))
        })
    }
}

/// The action of a machine that starts with an empty disk.
#[derive(Debug, Clone)]
pub enum FirstStart {
    Found,
    /// Joins, under this id if there is one.
    Join(Option<NodeId>),
}

struct Machine {
    first_start: FirstStart,
    disk: PathBuf,
    /// The id and the configuration on the disk.
    node: Option<(NodeId, Arc<Config>)>,
    /// Whether the machine should be a running member of the cluster.
    is_in_service: bool,
}

/// The state that the test shares with the simulated hosts.
struct World {
    places: Arc<[Place]>,
    machines: Mutex<Vec<Machine>>,
    acknowledged: Mutex<BTreeSet<u64>>,
    /// The number of unmarked results that had every acknowledged reading.
    checked_results: Mutex<u64>,
}

pub struct JoinedCluster {
    pub sim: Sim<'static>,
    world: Arc<World>,
    clients: ClientHosts,
    disk_count: usize,
    state: TempDir,
}

fn host(machine: usize) -> String {
    format!("m{machine}")
}

fn key() -> ClusterKey {
    ClusterKey::parse(&"5a".repeat(32)).unwrap()
}

impl JoinedCluster {
    /// Starts one machine for each entry of `sites`, in this order. The first founds the cluster, and is in no site.
    pub fn start(sites: &[Option<u8>], seed: u64) -> JoinedCluster {
        let sim = simulator(seed, Duration::from_secs(7200));
        let place = |(machine, site): (usize, &Option<u8>)| {
            let ip = sim.lookup(host(machine));
            let number = sites[..machine].iter().filter(|other| *other == site).count();
            let own_ip = if site.is_some() { IpAddr::from([10, 0, 0, 10 + number as u8]) } else { ip };
            Place { ip, site: *site, own_ip }
        };
        let world = Arc::new(World {
            places: sites.iter().enumerate().map(place).collect(),
            machines: Mutex::default(),
            acknowledged: Mutex::default(),
            checked_results: Mutex::default(),
        });
        let mut cluster =
            JoinedCluster { sim, world, clients: ClientHosts::default(), disk_count: 0, state: state_dir() };
        let shared = environment(seed);
        for (machine, site) in sites.iter().enumerate() {
            let first_start = if machine == 0 { FirstStart::Found } else { FirstStart::Join(None) };
            let disk = cluster.new_disk();
            cluster.world.machines.lock().push(Machine { first_start, disk, node: None, is_in_service: true });
            let network = Arc::new(Network { site: *site, places: Arc::clone(&cluster.world.places) });
            let environment = Environment { connector: Arc::clone(&network) as _, listener: network, ..shared.clone() };
            let world = Arc::clone(&cluster.world);
            cluster.sim.host(host(machine), move || Arc::clone(&world).supervise(machine, environment.clone()));
            cluster.advance(2);
        }
        let world = Arc::clone(&cluster.world);
        cluster.sim.host("sensor", move || Arc::clone(&world).write_and_read(seed));
        cluster.settle();
        cluster
    }

    fn new_disk(&mut self) -> PathBuf {
        self.disk_count += 1;
        self.state.path().join(self.disk_count.to_string())
    }

    pub fn advance(&mut self, seconds: u64) {
        run_for(&mut self.sim, seconds * 1000);
    }

    pub fn id(&self, machine: usize) -> NodeId {
        self.world.machines.lock()[machine].node.as_ref().unwrap().0.clone()
    }

    pub fn acknowledged_count(&self) -> usize {
        self.world.acknowledged.lock().len()
    }

    pub fn stop(&mut self, machine: usize) {
        self.sim.crash(host(machine));
        self.world.machines.lock()[machine].is_in_service = false;
    }

    pub fn restart(&mut self, machine: usize) {
        self.world.machines.lock()[machine].is_in_service = true;
        self.sim.bounce(host(machine));
    }

    /// Starts a machine with an empty disk. One that founds a cluster is out of service, so the sensor avoids it.
    pub fn replace(&mut self, machine: usize, first_start: FirstStart) {
        self.stop(machine);
        let is_in_service = matches!(first_start, FirstStart::Join(_));
        let disk = self.new_disk();
        self.world.machines.lock()[machine] = Machine { first_start, disk, node: None, is_in_service };
        self.sim.bounce(host(machine));
    }

    /// Removes a member, and waits until its node has stopped.
    pub fn remove(&mut self, machine: usize) {
        let id = self.id(machine);
        let world = Arc::clone(&self.world);
        self.clients.run(&mut self.sim, async move {
            let client = world.client(Arc::new(SimulatedNetwork));
            client.call_leader(|node| node.members().leave(&id)).await.unwrap();
            while world.machines.lock()[machine].is_in_service {
                sleep(Duration::from_secs(1)).await;
            }
        });
    }

    /// Cuts or repairs the links between `side` and the other machines.
    pub fn set_split(&self, side: &[usize], is_cut: bool) {
        for other in (0..self.world.places.len()).filter(|other| !side.contains(other)) {
            for machine in side {
                match is_cut {
                    true => self.sim.partition(host(*machine), host(other)),
                    false => self.sim.repair(host(*machine), host(other)),
                }
            }
        }
    }

    /// Lets a machine lose packets for a while. TCP repeats them, so its links stall for a timeout or several.
    pub fn lose_packets(&mut self, machine: usize, seconds: u64, rng: &mut Rng) {
        let others = Vec::from_iter((0..self.world.places.len()).filter(|other| *other != machine).map(host));
        let end = self.sim.elapsed() + Duration::from_secs(seconds);
        while self.sim.elapsed() < end {
            others.iter().for_each(|other| self.sim.hold(host(machine), other.as_str()));
            run_for(&mut self.sim, 200 << rng.u8(..4));
            others.iter().for_each(|other| self.sim.release(host(machine), other.as_str()));
            run_for(&mut self.sim, rng.u64(50..300));
        }
    }

    /// Returns a machine's view of the cluster.
    pub fn status(&mut self, machine: usize) -> Option<NodeStatus> {
        let address = format!("{}:{PORT}", self.world.places[machine].ip);
        self.clients.run(&mut self.sim, async move {
            let client = Client::with_connector(Arc::new(SimulatedNetwork), &address).named("client").with_key(key());
            client.status(CALL_TIMEOUT).await.ok()
        })
    }

    /// Returns the readings as a machine reports them, or `None` for an error or a marked result.
    pub fn readings_at(&mut self, machine: usize) -> Option<BTreeSet<u64>> {
        let host = self.world.places[machine].ip.to_string();
        self.clients.run(&mut self.sim, async move { readings(&host).await })
    }

    /// Waits until the machines in service are one cluster that has repaired its replicas, and takes and returns readings.
    /// It then survives the loss of any disk.
    pub fn settle(&mut self) {
        let deadline = self.sim.elapsed() + RECOVERY_MAX;
        let progress = |world: &World| (world.acknowledged.lock().len(), *world.checked_results.lock());
        loop {
            let before = progress(&self.world);
            let outcome = self.check_settled();
            self.advance(2);
            let after = progress(&self.world);
            if outcome.is_ok() && after.0 > before.0 + 1 && after.1 > before.1 && self.check_settled().is_ok() {
                return;
            }
            assert!(self.sim.elapsed() < deadline, "not settled: {outcome:?}; progress from {before:?} to {after:?}");
        }
    }

    fn check_settled(&mut self) -> Result<(), String> {
        let machines = self.world.in_service();
        let mut clusters = BTreeSet::new();
        for machine in &machines {
            let status = self.status(*machine).ok_or(format!("machine {machine} does not respond"))?;
            let members = || status.members.iter();
            let ready = BTreeSet::from_iter(
                members().filter(|member| member.state == "ready").map(|member| &member.process_id),
            );
            let live_voters = members().filter(|member| member.is_voter && ready.contains(&member.process_id)).count();
            let voters = members().filter(|member| member.is_voter).count();
            let is_repaired =
                status.partitions.iter().all(|partition| partition.replica_nodes.len() >= machines.len().min(2));
            if ready.len() != machines.len() || live_voters < voters.min(machines.len()) || !is_repaired {
                return Err(format!("machine {machine}: {status:#?}"));
            }
            clusters.insert((status.cluster_id.clone(), status.leader.clone()));
        }
        let is_one = clusters.len() == 1 && clusters.iter().all(|(id, _)| !id.is_empty());
        is_one.then_some(()).ok_or(format!("the clusters and their Leaders are {clusters:?}"))
    }
}

impl World {
    fn in_service(&self) -> Vec<usize> {
        let machines = self.machines.lock();
        (0..machines.len()).filter(|machine| machines[*machine].is_in_service).collect()
    }

    /// Returns a client of the machines that can be dialled.
    fn client(&self, connector: Arc<dyn Connector>) -> Client {
        let public =
            self.in_service().into_iter().map(|machine| self.places[machine]).filter(|place| place.site.is_none());
        let addresses = public.map(|place| format!("{}:{PORT}", place.ip)).collect();
        Client::with_candidates(connector, addresses).named("client").with_key(key())
    }

    async fn supervise(self: Arc<Self>, machine: usize, environment: Environment) -> turmoil::Result {
        let stored = self.machines.lock()[machine].node.clone();
        let (id, config) = match stored {
            Some(stored) => stored,
            None => self.create_node(machine, &environment).await?,
        };
        self.machines.lock()[machine].node = Some((id.clone(), Arc::clone(&config)));
        let mut node = Node::start(config, &id, environment).await?;
        node.run().await?;
        assert!(node.retired_directory().is_some(), "{id} has stopped without being removed");
        node.drain(Duration::from_secs(1)).await;
        self.machines.lock()[machine].is_in_service = false;
        Ok(())
    }

    async fn create_node(&self, machine: usize, environment: &Environment) -> turmoil::Result<(NodeId, Arc<Config>)> {
        let host = self.places[machine].own_ip.to_string();
        let disk = self.machines.lock()[machine].disk.clone();
        let first_start = self.machines.lock()[machine].first_start.clone();
        let founded = founding_config(&disk, &host);
        let FirstStart::Join(name) = first_start else { return Ok((founded.leader().id.clone(), Arc::new(founded))) };
        let application = JoinApplication {
            id: None,
            admitted_ms: 0,
            name,
            team: None,
            host,
            port: PORT,
            token: None,
            contact: None,
            cluster: None,
        };
        let acceptance = loop {
            let client = self.client(Arc::clone(&environment.connector));
            match client.call_leader(|node| node.members().join(application.clone())).await {
                Ok(acceptance) => break acceptance,
                Err(_) => sleep(Duration::from_secs(1)).await,
            }
        };
        let process = ProcessConfig { id: acceptance.id.clone(), role: Role::Worker, ..founded.leader().clone() };
        let joining = JoiningProcess { process: &process, state_dir: &disk, dataset_root: None };
        let mut config = Config::from_shared_json(&acceptance.shared_config, joining)?;
        config.limits.threads = 1;
        Ok((acceptance.id, Arc::new(config)))
    }

    async fn write_and_read(self: Arc<Self>, seed: u64) -> turmoil::Result {
        let mut rng = Rng::with_seed(seed);
        for value in 0.. {
            sleep(Duration::from_millis(rng.u64(200..600))).await;
            let Some(machine) = rng.choice(self.in_service()) else { continue };
            let host = self.places[machine].ip.to_string();
            // The readings cover several partitions.
            let line = format!("air,sensor=s{value} v={value}i {}\n", START_S - value % 4 * 40 * 86_400);
            if let Ok(Some((204, _))) = timeout(CALL_TIMEOUT, post(&host, &line)).await {
                self.acknowledged.lock().insert(value);
            }
            let expected = self.acknowledged.lock().clone();
            if value % 3 == 0
                && let Some(found) = readings(&host).await
            {
                let missing = Vec::from_iter(expected.difference(&found));
                assert!(missing.is_empty(), "{:?}: machine {machine} omits {missing:?}", turmoil::sim_elapsed());
                *self.checked_results.lock() += 1;
            }
        }
        Ok(())
    }
}

fn founding_config(disk: &Path, host: &str) -> Config {
    let json = json!({
        "teams": { "all": { "from": "20000101", "to": "20991231" } },
        "replicas": 2,
        "repair_after_s": 2,
        "limits": { "threads": 1 },
        "processes": { "N1": { "id": "N1", "role": "leader", "team": "all", "holds_data": true, "neighbors": [] } },
    });
    let mut config = Config::clone(&simulated_config(json, disk));
    config.processes.values_mut().for_each(|process| process.host = host.to_owned());
    config
}

async fn readings(host: &str) -> Option<BTreeSet<u64>> {
    let query = request(host, "/api/v1/query?format=csv&require_current=true", "SELECT v FROM air");
    let (status, body) = timeout(CALL_TIMEOUT, query).await.ok()??;
    (status == 200).then(|| body.lines().skip(1).map(|line| line.parse().unwrap()).collect())
}
