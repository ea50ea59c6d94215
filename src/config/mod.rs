//! One JSON file describes one whole cluster. This part reads it, refuses what it does not understand, checks that
//! the settings fit each other, and hands each part its own. It does not look at the data set, the network or the
//! machine; whether they are as described shows when a node starts.
//!
//! Invariant: a `Config` that exists is sound. Every id it mentions exists, links are listed at both ends and connect
//! all processes, there is one Leader, each day belongs to at most one team, and each team with days has somebody who
//! holds data.

mod environment;
mod error;
pub mod fingerprint;
mod json;
mod overrides;
mod read;
mod section;
mod shared;
mod validate;
mod value;

use std::collections::BTreeMap;
use std::io::Read;
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use overlay_core::{Date, DateRange};
use overlay_ingest::config_file::PathBase;

pub use error::{ConfigError, ConfigFault, Problem};
pub use fingerprint::Fingerprint;
pub use overrides::Overrides;
pub use shared::Newcomer;
pub use value::{is_name, is_table_name};

use overlay_cluster::liveness::ProbeSettings;
use overlay_cluster::routing::{Graph, JoinedNodes, MemberRole, Replicas, Topology, forwarding};
use overlay_core::suggestion::suggestion;
use overlay_core::{Link, NodeId, Role, Team};
use overlay_scheduler::{chunking, fairness};

use error::Problems;

/// The table name of a configured dataset that specifies none.
pub const DEFAULT_TABLE: &str = "observations";
/// A larger file is refused before it is read: a cluster of a thousand processes fits well.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Where the Parquet cache is, below the data set, unless the file says otherwise.
const CACHE_DIR: &str = ".overlay";
/// The flow of queries that are billed to no team; so no team is called that.
const NO_TEAM: &str = "none";
const CHUNK_SIZE: u32 = 200;
const CHUNK_ROWS_MAX: u32 = 65_536;

/// The names a file may use, of each family; the first is the default.
fn forwarding_names() -> Vec<&'static str> {
    forwarding::STRATEGIES.iter().map(|entry| entry.name).collect()
}

fn chunking_names() -> Vec<&'static str> {
    chunking::STRATEGIES.iter().map(|entry| entry.name).collect()
}

fn fairness_names() -> Vec<&'static str> {
    fairness::STRATEGIES.iter().map(|entry| entry.name).collect()
}

/// A whole cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// What there is to be asked, a table each; never empty. The first is meant where none is named.
    pub datasets: Vec<DatasetConfig>,
    pub teams: BTreeMap<Team, TeamConfig>,
    pub strategies: StrategyConfig,
    pub limits: Limits,
    /// On how many members of its team each partition is kept; default 1. Each replica costs the memory of the data
    /// once more and lets queries survive one more dead node; above the number of members it is the same as `"all"`.
    pub replicas: Replicas,
    /// Whether the file has no `replicas`; see [`Config::replicas_with`].
    pub is_replicas_default: bool,
    /// On how many nodes each day of a data set that is added has to be before the addition is answered; at most
    /// `replicas`. `None`, the default: on all that should hold it and are there. Lower answers sooner, and the other
    /// copies follow; a number is held to also while members are away, and additions then fail.
    pub replicas_min: Option<u32>,
    /// Versions that are kept of a data set that was added, the current one among them; 1 to 100, default 2. Each that
    /// has days which the next one has not costs their memory and disk.
    pub versions_kept: usize,
    /// Seconds for which a member that holds data may be away before others make copies of its partitions; default 15.
    /// They begin when it is taken for dead, see [`MembershipConfig`]. Lower heals sooner, and copies in vain when a
    /// node is only started again.
    pub repair_after_s: u64,
    /// After how many seconds a copy that could not be made is tried again; default 10. Otherwise copies are made when
    /// something changes.
    pub repair_interval_s: u64,
    pub membership: MembershipConfig,
    pub host_cache: HostCacheConfig,
    /// Whether processes with one `state_dir` talk over Unix sockets; default true. False has everything go over TCP,
    /// where it can be captured.
    pub unix_sockets: bool,
    /// Whether a node cut off from the Leader may open a link that is not configured; default true. Without it the
    /// loss of a cut node hides what is behind it.
    pub adopt_links: bool,
    /// Who leads while the Leader is away, the first of them that is there; default: nobody in particular. Those that
    /// are not named come behind them, team leaders first.
    pub succession: Vec<NodeId>,
    /// Whether nodes answer queries from anywhere, with no authentication; default false: from the hosts of the overlay
    /// alone.
    pub clients_insecure: bool,
    /// Whether commands may break it on purpose, to see what it makes of that; default false, and only where all
    /// processes are on this machine.
    pub lessons: bool,
    /// Where nodes keep what must survive a restart; default `.overlay`.
    pub state_dir: PathBuf,
    /// Whether the paths were resolved against the working directory instead of the file. Not a key of the file.
    pub has_legacy_paths: bool,
    pub processes: BTreeMap<NodeId, ProcessConfig>,
    /// The process that this is the configuration of, if it joined a running overlay: the others do not have it in
    /// theirs. No key of the file.
    pub joined: Option<NodeId>,
    /// The member table that the joined process was given when it was admitted. No key of the file.
    pub members: JoinedNodes,
}

/// The cache of answers and scans that the processes of a host share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostCacheConfig {
    /// Of all of them together, and at most a quarter of the machine's memory; an entry may have an eighth of it.
    /// Default 0: there is none, and every query shows routes, shares and failures.
    pub bytes_max: u64,
    /// How long an entry is kept; default 300,000. None is ever stale, so lower only frees memory sooner.
    pub ttl_ms: u64,
}

/// How members watch each other, and spread what they know. Counts at each node for itself, so hosts may differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MembershipConfig {
    /// Between two probes of a member; default 500. Lower notices a death sooner, and costs a datagram more a second.
    pub probe_interval_ms: u64,
    /// About how long from a member's last word until it counts as down; default 5,000. It is suspected after some three
    /// probes, and has the rest to refute that. Lower takes slow ones for dead.
    pub down_after_ms: u64,
    /// Between two rounds in which a member tells others what is new; default 5,000.
    pub gossip_interval_ms: u64,
    /// How many members it tells in a round; default 2.
    pub gossip_fanout: usize,
    /// Between two requests for another member's list of members, and two tries of those that are down; default 30,000.
    pub anti_entropy_interval_ms: u64,
}

impl MembershipConfig {
    /// The same for the failure detector.
    pub fn probes(&self) -> ProbeSettings {
        ProbeSettings {
            probe_interval: Duration::from_millis(self.probe_interval_ms),
            down_after: Duration::from_millis(self.down_after_ms),
            gossip_interval: Duration::from_millis(self.gossip_interval_ms),
            gossip_fanout: NonZeroUsize::new(self.gossip_fanout).unwrap_or(NonZeroUsize::MIN),
            anti_entropy_interval: Duration::from_millis(self.anti_entropy_interval_ms),
        }
    }
}

/// A data set that is served, and where its files are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatasetConfig {
    /// Part of each partition's id: the same on every host.
    pub name: String,
    /// The folder that holds `data/` or the day folders. May differ from host to host, as may `cache`.
    pub root: PathBuf,
    /// The Parquet cache; default `.overlay` below `root`.
    pub cache: PathBuf,
    /// What it is called where it is asked; default `observations`. No two data sets have one name, table or cache.
    pub table: String,
}

/// A team owns a range of days, or none: then queries are only billed to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TeamConfig {
    /// Both ends included; disjoint from every other team's. `None` for a team without processes.
    pub range: Option<DateRange>,
    /// Its share of the nodes where teams compete, 1 to 1000, relative to the other teams; default 1.
    pub weight: u32,
}

/// How queries are forwarded, cut into chunks and admitted. These count on the acting Leader, so hosts may differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StrategyConfig {
    /// A name of `routing::forwarding::STRATEGIES`; default `round_robin`.
    pub forwarding_strategy: String,
    /// Whether all next hops are in flight at once; default false. False keeps at most one hop per query busy and
    /// takes the sum of the times of all.
    pub async_forwarding: bool,
    /// `fixed`, `adaptive` or `query_based`; default `fixed`.
    pub chunking_strategy: String,
    /// A name of `scheduling::fairness::STRATEGIES`; default `strict`.
    pub fairness_strategy: String,
    /// Rows of a chunk, 1 to `chunk_rows_max`; default 200. Lower shows the first rows sooner; higher costs fewer calls
    /// and more memory per call. What it means in detail is the chunking strategy's.
    pub chunk_size: u32,
}

/// What each process refuses to exceed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Queries that may wait at the Leader, default 200; the next one is refused. Higher refuses later and lets
    /// deadlines pass in the queue.
    pub queue_capacity: usize,
    /// Queries that may run at once, default 100. Higher costs memory per query and gains nothing once the cores are
    /// busy.
    pub concurrent_max: usize,
    /// Of these, queries of one team; at most and by default `concurrent_max`, at most 60 by default. The difference
    /// is what one team always leaves to the others.
    pub team_concurrent_max: usize,
    /// Seconds a result is kept after it was last read; default 300. Higher lets slow readers come back and keeps
    /// `result_bytes_max` full for longer.
    pub result_ttl_s: u64,
    /// Bytes of results kept in the Leader's memory, default 512 MiB; a result that holds more than is still free puts
    /// its further rows on disk.
    pub result_bytes_max: u64,
    /// Bytes of results kept on the Leader's disk, below `state_dir`, default 4 GiB; 0: none. When they are used up
    /// too, finished results are evicted, those first that were read, and then queries fail. Higher lets slow readers
    /// of large answers take their time, and needs as much free space there.
    pub result_disk_bytes_max: u64,
    /// Bytes of partitions a node loads, default 8 GiB. What does not fit stays on disk, and is read from there.
    pub data_bytes_max: u64,
    /// Bytes that SQL may use for joins, sorts and groups in a process, default 2 GiB; then the query fails.
    pub memory_bytes_max: u64,
    /// Rows of the largest chunk, 1 to 1048576; default 65536. Bounds `chunk_size` and what adaptive chunks grow to.
    pub chunk_rows_max: u32,
    /// Seconds a query has unless it asks for another time, longer or shorter; default 60.
    pub deadline_s: u64,
    /// Seconds without a reader after which a query is abandoned; default 30.
    pub idle_s: u64,
    /// Cores a process uses, 0 for all (shared by the nodes that one command starts); default 0.
    pub threads: usize,
}

/// One process of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessConfig {
    pub id: NodeId,
    pub role: Role,
    pub team: Team,
    /// The address that peers and clients dial: `advertise` where the file has that, else `host` and `port`.
    pub host: String,
    /// 0 lets the system choose; the address is then found in `state_dir`, by processes of the same machine only.
    pub port: u16,
    /// `host` and `port` of a process that is dialled elsewhere, such as 0.0.0.0 in a container.
    pub listens_at: Option<(String, u16)>,
    pub http_port: HttpPort,
    /// The UDP port at which it is probed, which it tells the others; 0: any. By default the number of its port for gRPC.
    pub gossip_port: Option<u16>,
    /// The links of the overlay; each is listed at both ends.
    pub neighbors: Vec<NodeId>,
    /// Whether it is given partitions; by default all but the Leader are.
    pub holds_data: bool,
}

impl ProcessConfig {
    /// The address that it binds.
    pub fn listening(&self) -> (&str, u16) {
        self.listens_at.as_ref().map_or((&self.host, self.port), |(host, port)| (host, *port))
    }

    /// Whether nobody but this machine can reach it.
    fn is_on_loopback(&self) -> bool {
        is_loopback(&self.host) && is_loopback(self.listening().0)
    }
}

/// Ports for gRPC follow each other on a host, and no host has so many nodes.
const HTTP_PORT_OFFSET: u16 = 1000;

/// Where a process answers HTTP. Unless that is nowhere, it does on the port that speaks gRPC too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum HttpPort {
    /// On [`Config::customary_http_port`] if that is free, else on any.
    #[default]
    Default,
    /// On this port, which speaks nothing else; 0 lets the system choose.
    Own(u16),
    /// Nowhere.
    Off,
}

impl Config {
    /// The port for HTTP of a process that names none: that for gRPC plus 1,000. `None` where the system chooses that one,
    /// where there is no such port, and where the configuration gives it to somebody, who may start later.
    pub fn customary_http_port(&self, process: &ProcessConfig) -> Option<u16> {
        let port = Some(process.listening().1).filter(|port| *port != 0)?.checked_add(HTTP_PORT_OFFSET)?;
        let wants_it = |other: &ProcessConfig| other.listening().1 == port || other.http_port == HttpPort::Own(port);
        (!self.processes.values().any(wants_it)).then_some(port)
    }
}

/// An address as it is dialled and shown; one of IPv6 is in brackets.
pub fn join_host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Whether nobody but this machine can reach the host.
fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

impl Config {
    /// Reads and checks a file, and resolves its relative paths; see [`PathBase`].
    pub fn load(path: &Path) -> Result<Config, ConfigError> {
        let unreadable = |source| ConfigError::Unreadable { path: path.to_path_buf(), source };
        let file = std::fs::File::open(path).map_err(unreadable)?;
        let mut bytes = Vec::new();
        file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
        let mut config = Config::parse(&bytes, &path.display().to_string())?;
        let base = PathBase::of(path, &bytes);
        let of_datasets = config.datasets.iter_mut().flat_map(|dataset| [&mut dataset.root, &mut dataset.cache]);
        for path in of_datasets.chain([&mut config.state_dir]) {
            *path = base.resolve(path);
        }
        Ok(Config { has_legacy_paths: base.is_legacy, ..config })
    }

    /// Checks the content of a file; `name` names it in errors.
    pub fn parse(text: impl AsRef<[u8]>, name: &str) -> Result<Config, ConfigError> {
        let text = text.as_ref();
        if text.len() as u64 > FILE_BYTES_MAX {
            return Err(ConfigError::TooLarge { name: name.into(), max: FILE_BYTES_MAX });
        }
        let tree = json::parse(text, name)?;
        let problems = Problems::default();
        let draft = read::read(&tree, &problems);
        if let Some(draft) = &draft {
            validate::check(draft, &problems);
        }
        let problems = problems.into_vec();
        match draft.and_then(read::Draft::finish) {
            Some(config) if problems.is_empty() => Ok(config),
            _ => Err(ConfigError::Problems { name: name.into(), problems }),
        }
    }

    /// The data set that is meant where none is named.
    pub fn dataset(&self) -> &DatasetConfig {
        self.datasets.first().expect("a configuration without a data set was refused")
    }

    /// What the data sets are called where they are asked, in their order.
    pub fn tables(&self) -> Vec<String> {
        self.datasets.iter().map(|dataset| dataset.table.clone()).collect()
    }

    /// The one process that takes queries.
    pub fn leader(&self) -> &ProcessConfig {
        let leader = self.processes.values().find(|process| process.role == Role::Leader);
        leader.expect("a configuration without a leader was refused")
    }

    /// Whether nobody but this machine can reach any process.
    pub fn is_on_loopback(&self) -> bool {
        self.processes.values().all(ProcessConfig::is_on_loopback)
    }

    /// The process of that id.
    pub fn process(&self, id: &NodeId) -> Option<&ProcessConfig> {
        self.processes.get(id)
    }

    /// For an id that is not there: `did you mean X?`, or the ids there are.
    pub fn suggest_process(&self, written: &str) -> String {
        let known: Vec<&str> = self.processes.keys().map(NodeId::as_str).collect();
        suggestion(written, &known)
    }

    /// The overlay as it begins.
    pub fn topology(&self) -> Topology {
        let member = |process: &ProcessConfig| {
            let (team, role, holds_data) = (process.team.clone(), process.role, process.holds_data);
            (process.id.clone(), MemberRole { team, role, holds_data })
        };
        Topology {
            version: 0,
            members: self.processes.values().map(member).collect(),
            links: self.links(),
            succession: self.succession.clone(),
        }
    }

    /// The links, up or not.
    pub fn links(&self) -> Graph {
        let of = |process: &ProcessConfig| -> Vec<Link> {
            process.neighbors.iter().map(|neighbor| Link::between(&process.id, neighbor)).collect()
        };
        self.processes.values().flat_map(of).collect()
    }

    /// The team that owns the day; `None` if no team does.
    pub fn team_of_date(&self, date: Date) -> Option<&Team> {
        self.teams.iter().find(|(_, team)| team.range.is_some_and(|range| range.contains(date))).map(|(name, _)| name)
    }

    /// The processes of a team that hold data, by id.
    pub fn data_members(&self, team: &Team) -> Vec<NodeId> {
        let holds = |process: &&ProcessConfig| process.holds_data && process.team == *team;
        self.processes.values().filter(holds).map(|process| process.id.clone()).collect()
    }

    /// The days of each team that has some.
    pub fn team_ranges(&self) -> BTreeMap<Team, DateRange> {
        self.teams.iter().filter_map(|(name, team)| Some((name.clone(), team.range?))).collect()
    }

    /// What is allowed but probably not meant, one line each.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.has_legacy_paths {
            warnings.push(format!(
                "paths are resolved against the working directory because existing state or data was found there \
                 (state_dir is {}); make state_dir, root and cache absolute, or relative to the configuration file",
                self.state_dir.display()
            ));
        }
        let name = &self.strategies.forwarding_strategy;
        let strategy = forwarding::by_name(name).expect("a configuration with an unknown strategy was refused");
        if !self.strategies.async_forwarding && strategy.in_flight(false) == strategy.in_flight(true) {
            warnings.push(format!("strategies.async_forwarding: false has no effect with {name}"));
        }
        for team in self.team_ranges().keys() {
            let members = self.data_members(team).len();
            // An overlay of one node waits for others to join it.
            if let Replicas::Count(count) = self.replicas
                && count as usize > members
                && self.processes.len() > 1
            {
                warnings.push(format!("replicas: {count} asked for, but team {team} has {members} to hold them"));
            }
        }
        if self.clients_insecure && !self.is_on_loopback() {
            let what = "whoever reaches a node may ask it, and nobody is asked who he is";
            warnings.push(format!("clients_insecure: {what}"));
        }
        for process in self.processes.values().filter(|process| process.port == 0) {
            let elsewhere = |id: &&NodeId| self.processes.get(*id).is_some_and(|peer| peer.host != process.host);
            if let Some(peer) = process.neighbors.iter().find(elsewhere) {
                let path = format!("processes.{}.port", process.id);
                warnings.push(format!("{path}: {peer} is on another host and cannot find out which port 0 becomes"));
            }
        }
        warnings
    }
}

#[cfg(test)]
mod tests;
