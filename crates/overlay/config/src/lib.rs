//! Reads and validates the JSON file that describes a cluster.
//!
//! Unknown keys and inconsistent settings are rejected. Datasets, the network and the machine are not inspected; a node
//! checks those when it starts.
//!
//! - `json`, `section`, `value` and `read` parse the file.
//! - `validate` checks the settings against each other, and `error` reports the problems.
//! - `earlier_form` proposes the keys that a file of the earlier systems lacks.
//! - `environment` and `overrides` apply environment variables and command-line flags.
//! - `memory` derives the omitted memory limits, once a node knows its machine.
//! - [`fingerprint`] and `shared` cover the settings that all members must share.
//!
//! Invariant: every `Config` is valid. Every id that it mentions exists, links are listed at both ends and connect all
//! processes, there is one Leader, each day belongs to at most one team, and each team with a date range has a process
//! that stores data.
//!
//! # Example
//!
//! ```
//! let config = overlay_config::Config::parse(include_str!("../../../../configs/one_host.json"), "one_host.json")?;
//! assert_eq!(config.processes.len(), 6);
//! # Ok::<(), overlay_config::ConfigError>(())
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod earlier_form;
mod environment;
mod error;
pub mod fingerprint;
mod json;
mod memory;
mod overrides;
mod read;
mod section;
mod shared;
mod validate;
mod value;

use std::collections::BTreeMap;
use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use overlay_config_file::PathBase;
use overlay_core::{Date, DateRange};

pub use error::{ConfigError, ConfigFault, Problem};
pub use fingerprint::Fingerprint;
pub use memory::{ExplicitLimits, MEMORY_VARIABLE, parse_stated_memory};
pub use overrides::Overrides;
pub use shared::JoiningProcess;
pub use value::{is_name, is_table_name, tile_origin};

use overlay_cluster::consensus::WriteMode;
use overlay_cluster::identity::ClusterId;
use overlay_cluster::liveness::ProbeSettings;
use overlay_cluster::routing::{Graph, JoinedNodes, MemberRole, Replicas, Topology, forwarding};
use overlay_core::suggestion::suggestion;
use overlay_core::{Link, NodeId, Role, Team};
use overlay_scheduler::{chunking, fairness};
use serde::Serialize;

use error::Problems;

/// The default of [`Limits::memory_bytes_max`] on a large machine.
pub const MEMORY_BYTES_DEFAULT: u64 = 2 << 30;
/// The default of [`Limits::deadline_s`].
pub const DEADLINE_S_DEFAULT: u64 = 60;

/// The table name of a configured dataset that specifies none.
pub const DEFAULT_TABLE: &str = "observations";
/// The size limit for a configuration file. It is ample for a thousand processes.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The default location of the Parquet cache, relative to the dataset's root.
const CACHE_DIR: &str = ".overlay";
/// The team of a single node that specifies none.
pub const DEFAULT_TEAM: &str = "all";
/// The name of the flow for queries without a team. It is reserved and cannot name a team.
const NO_TEAM: &str = "none";
const DEFAULT_CHUNK_SIZE: u32 = 200;
const DEFAULT_CHUNK_ROWS_MAX: u32 = 65_536;

/// Returns the names of the forwarding strategies, with the default first.
fn forwarding_names() -> Vec<&'static str> {
    forwarding::STRATEGIES.iter().map(|entry| entry.name).collect()
}

/// Returns the names of the chunking strategies, with the default first.
fn chunking_names() -> Vec<&'static str> {
    chunking::STRATEGIES.iter().map(|entry| entry.name).collect()
}

/// Returns the names of the fairness strategies, with the default first.
fn fairness_names() -> Vec<&'static str> {
    fairness::STRATEGIES.iter().map(|entry| entry.name).collect()
}

/// The configuration of a cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// The configured datasets, each queried as one table. Never empty; the first is the default.
    pub datasets: Vec<DatasetConfig>,
    pub teams: BTreeMap<Team, TeamConfig>,
    pub strategies: StrategyConfig,
    pub limits: Limits,
    /// The number of team members that store each partition; default 1. Each replica costs another copy of the data in
    /// memory and tolerates one more failed node. A value above the team's size is equivalent to `"all"`.
    pub replicas: Replicas,
    /// Whether the file omits `replicas`; see [`Config::effective_replicas`].
    pub is_replicas_default: bool,
    /// The number of replicas that each partition of an imported table must have before the write is acknowledged; at
    /// most `replicas`.
    ///
    /// The default, `None`, waits for all live nodes that should store it. A lower value acknowledges sooner and
    /// creates the other replicas afterwards. An explicit value is enforced even while members are down, so writes can
    /// then fail.
    pub replicas_min: Option<u32>,
    /// The sides of a network split that accept changes. By default, it depends on the number of members.
    pub write_mode: Option<WriteMode>,
    /// Hours for which a change of a table can be undone; default 168. With 0, no earlier version is retained. The
    /// partitions that only earlier versions have use disk space, but no memory.
    pub history_hours: u64,
    /// Seconds that a data node may be down before its partitions are re-replicated; default 15. The time counts from
    /// when the node is marked down; see [`MembershipConfig`]. A lower value repairs sooner but copies needlessly when
    /// a node merely restarts.
    pub repair_after_s: u64,
    /// Seconds before a failed repair is retried; default 10. Otherwise repair runs when the cluster changes.
    pub repair_interval_s: u64,
    pub membership: MembershipConfig,
    pub host_cache: HostCacheConfig,
    /// Whether processes that share a `state_dir` connect over Unix sockets; default true. If false, all traffic uses
    /// TCP, where it can be captured.
    pub unix_sockets: bool,
    /// Whether the node writes a line of JSON for each query that it leads; default false.
    pub query_log: bool,
    /// Whether a node without a route to the Leader may open a link that is not configured; default true. If false,
    /// losing a cut vertex makes the nodes behind it unreachable.
    pub adopt_links: bool,
    /// The order in which nodes take over while the Leader is down; empty by default. Unlisted nodes follow, team
    /// leaders first.
    pub succession: Vec<NodeId>,
    /// Whether even a cluster on loopback uses TLS and authentication; default false. See [`Config::uses_tls`].
    pub tls: bool,
    /// Whether a cluster beyond loopback runs without TLS and authentication; default false.
    pub plaintext: bool,
    /// Whether nodes accept unauthenticated queries from any host. The default, false, accepts them only from the
    /// cluster's own hosts.
    pub clients_insecure: bool,
    /// Further host names that HTTP requests may use, such as that of a proxy; empty by default.
    pub http_hosts: Vec<String>,
    /// The origins of other sites whose pages may run queries; empty by default.
    pub http_origins: Vec<String>,
    /// The background of the maps in the console and on public pages; by default only outlines and place names.
    pub map: Option<MapConfig>,
    /// Whether commands may inject faults, such as cutting a link; default false. Allowed only if all processes are on
    /// this machine.
    pub faults: bool,
    /// The directory for state that must survive a restart; default `.overlay`.
    pub state_dir: PathBuf,
    /// Whether the paths were resolved against the working directory instead of the file. Not a key of the file.
    pub has_legacy_paths: bool,
    pub processes: BTreeMap<NodeId, ProcessConfig>,
    /// The process that owns this configuration, if it joined a running cluster. Other nodes' configurations do not
    /// list it. Not a key of the file.
    pub joined: Option<NodeId>,
    /// The member table that the joined process received when it was admitted. Not a key of the file.
    pub members: JoinedNodes,
    /// The id of the cluster that admitted the joined process, if it had one. Not a key of the file.
    pub cluster_id: Option<ClusterId>,
}

/// The background of a map. Each node serves its own, so hosts may differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MapConfig {
    pub tiles: MapTiles,
    /// The credit that the provider of the tiles requires, as plain text.
    pub attribution: String,
}

/// The source of a map's tiles.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MapTiles {
    /// Images that browsers request from `origin`. `template` contains `{z}`, `{x}` and `{y}`.
    Url { template: String, origin: String },
    /// A PMTiles file, which the node serves.
    File(PathBuf),
}

/// Settings for the cache of query and scan results that the processes of a host share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostCacheConfig {
    /// The total size for all processes, capped at a quarter of the machine's memory. One entry may use an eighth of
    /// it. The default, 0, disables the cache, so that every query really runs and its routes, costs and failures can
    /// be observed.
    pub bytes_max: u64,
    /// The lifetime of an entry; default 300,000. Entries never become stale, so a lower value only frees memory
    /// sooner.
    pub ttl_ms: u64,
}

/// Settings for failure detection and gossip. Each node applies its own, so hosts may differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MembershipConfig {
    /// The interval between probes; default 500. A lower value detects failures sooner and sends more datagrams.
    pub probe_interval_ms: u64,
    /// The approximate time from a member's last message until it is marked down; default 5,000. It is suspected after
    /// about three probes and has the remaining time to refute that. A lower value risks marking slow members as down.
    pub down_after_ms: u64,
    /// The interval between gossip rounds; default 5,000.
    pub gossip_interval_ms: u64,
    /// The number of members contacted in each gossip round; default 2.
    pub gossip_fanout: usize,
    /// The interval between requests for another member's member list, and between attempts to reach members that are
    /// down; default 30,000.
    pub anti_entropy_interval_ms: u64,
    /// The number of members that vote while this node leads; default 7.
    pub voters: usize,
}

impl MembershipConfig {
    /// Converts these settings for the failure detector.
    pub fn probe_settings(&self) -> ProbeSettings {
        ProbeSettings {
            probe_interval: Duration::from_millis(self.probe_interval_ms),
            down_after: Duration::from_millis(self.down_after_ms),
            gossip_interval: Duration::from_millis(self.gossip_interval_ms),
            gossip_fanout: NonZeroUsize::new(self.gossip_fanout).unwrap_or(NonZeroUsize::MIN),
            anti_entropy_interval: Duration::from_millis(self.anti_entropy_interval_ms),
        }
    }
}

/// A configured dataset and the location of its files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatasetConfig {
    /// The dataset's name. It is part of each partition id, so it must be equal on all hosts.
    pub name: String,
    /// The directory that contains `data/` or the per-day directories. It may differ between hosts, as may `cache`.
    pub root: PathBuf,
    /// The Parquet cache; default `.overlay` under `root`.
    pub cache: PathBuf,
    /// The table name used in queries; default `observations`. Datasets cannot share a name, table or cache.
    pub table: String,
}

/// A team. It stores a date range, or has none and serves only as a billing account for queries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TeamConfig {
    /// An inclusive range, disjoint from those of other teams. `None` for a team without processes.
    pub range: Option<DateRange>,
    /// The team's relative share when teams compete for resources; 1 to 1000, default 1.
    pub weight: u32,
}

/// Strategies for forwarding, chunking and admitting queries. The acting Leader's settings apply, so hosts may differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StrategyConfig {
    /// A name from `routing::forwarding::STRATEGIES`; default `round_robin`.
    pub forwarding_strategy: String,
    /// Whether all next hops are queried concurrently; default false. If false, a query uses one hop at a time and
    /// takes the sum of their times.
    pub async_forwarding: bool,
    /// `fixed`, `adaptive` or `query_based`; default `fixed`.
    pub chunking_strategy: String,
    /// A name from [`fairness::STRATEGIES`]; default `strict`.
    pub fairness_strategy: String,
    /// Rows per chunk, 1 to `chunk_rows_max`; default 200. A lower value delivers the first rows sooner; a higher one
    /// needs fewer calls but more memory per call. The chunking strategy determines its exact meaning.
    pub chunk_size: u32,
    /// Default `auto`.
    pub exchange: Exchange,
}

/// Where the joins, windows, sorts and groupings of a statement run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Exchange {
    /// On the mesh if they are large, and otherwise on the tree.
    Auto,
    /// On the Leader. Rows travel only over the cluster's links.
    Tree,
    /// On all members wherever possible. Rows travel directly between them.
    Mesh,
}

/// The resource limits of each process. [`Limits::fit_to`] lowers the defaults of the memory limits on a small machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Queries that may wait at the Leader; default 200. Further queries are rejected. With a higher value, more
    /// deadlines expire in the queue.
    pub queue_capacity: usize,
    /// Queries that may run concurrently; default 100. A higher value costs memory per query and gains nothing once all
    /// cores are busy.
    pub concurrent_max: usize,
    /// Queries of one team that may run concurrently; at most `concurrent_max`. The default is 60 or `concurrent_max`,
    /// whichever is lower. The difference always remains available to other teams.
    pub team_concurrent_max: usize,
    /// Seconds that a result is retained after its last read; default 300. A higher value gives slow clients more time
    /// and keeps `result_bytes_max` occupied for longer.
    pub result_ttl_s: u64,
    /// Bytes of results in the Leader's memory; default 512 MiB. Once a result is larger than the remaining free
    /// memory, its further rows are spilled to disk.
    pub result_bytes_max: u64,
    /// Bytes of results on the Leader's disk, under `state_dir`; default 4 GiB, and 0 disables spilling. When this is
    /// also exhausted, finished results are evicted, fully read ones first, and then queries fail. A higher value gives
    /// slow clients of large results more time and needs that much free disk space.
    pub result_disk_bytes_max: u64,
    /// Bytes of partitions that a node loads into memory; default 8 GiB. The remaining partitions are read from disk.
    pub data_bytes_max: u64,
    /// Bytes that a process may use for SQL joins, sorts and grouping; default 2 GiB.
    pub memory_bytes_max: u64,
    /// Bytes of disk under `state_dir` for sorts and groupings that exceed `memory_bytes_max`; default 32 GiB, and 0
    /// disables spilling.
    pub spill_bytes_max: u64,
    /// The maximum rows per chunk, 1 to 1048576; default 65536. It bounds `chunk_size` and adaptive chunks.
    pub chunk_rows_max: u32,
    /// The timeout in seconds for a query that specifies none; default 60. A query may request more or less.
    pub deadline_s: u64,
    /// Seconds without a reader after which a query is abandoned; default 30.
    pub idle_s: u64,
    /// Cores that a process uses. The default, 0, uses all cores, divided between the nodes that one command starts.
    pub threads: usize,
    /// Not a key of the file.
    pub explicit: ExplicitLimits,
}

/// One process of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessConfig {
    pub id: NodeId,
    pub role: Role,
    pub team: Team,
    /// The host that peers and clients connect to. With `port`, it comes from `advertise` if the file sets that.
    pub host: String,
    /// The gRPC port. With 0 the system chooses one and the address is published in `state_dir`, where only processes
    /// on the same machine can find it.
    pub port: u16,
    /// The address to bind if it differs from the advertised one, such as 0.0.0.0 in a container.
    pub listen_address: Option<(String, u16)>,
    pub http_port: HttpPort,
    /// The port for PostgreSQL clients, if they are served; 0 for any free port.
    pub postgres_port: Option<u16>,
    /// The address on which devices write line protocol without TLS, if any; port 0 for any free port.
    pub device_address: Option<SocketAddr>,
    /// The certificate that the HTTP-only port presents to browsers; by default that of the cluster's own authority.
    pub acme: Option<AcmeConfig>,
    /// The UDP port for failure detection; 0 for any free port. Defaults to the same number as the gRPC port. Other
    /// nodes learn it from the process's announcements.
    pub gossip_port: Option<u16>,
    /// The process's links in the overlay network. Each link is listed at both ends.
    pub neighbors: Vec<NodeId>,
    /// Whether partitions are placed on this process; by default true for all but the Leader.
    pub holds_data: bool,
}

impl ProcessConfig {
    /// Returns the address to bind.
    pub fn bind_address(&self) -> (&str, u16) {
        self.listen_address.as_ref().map_or((&self.host, self.port), |(host, port)| (host, *port))
    }

    /// Returns whether the process is reachable only from this machine.
    fn is_on_loopback(&self) -> bool {
        is_loopback(&self.host) && is_loopback(self.bind_address().0)
    }
}

/// The default of [`AcmeConfig::directory`]: Let's Encrypt.
pub const ACME_DIRECTORY_DEFAULT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// A certificate that a node obtains from a public authority. Configuring it accepts the authority's terms of service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcmeConfig {
    /// The DNS name in the certificate, in lower case.
    pub host: String,
    /// The contact of a new account; none by default.
    pub email: Option<String>,
    /// The URL of the authority's directory.
    pub directory: String,
    /// A PEM file of authorities to trust for `directory`, besides the system's.
    pub ca_file: Option<PathBuf>,
    /// The process's `http_port`, to which port 443 of `host` must lead. Not a key of the section.
    pub port: u16,
}

impl AcmeConfig {
    /// Returns the URL of the console, which ends with a slash.
    pub fn url(&self) -> String {
        format!("https://{}/", self.host)
    }
}

/// The subdirectory of the state directory that holds a host's certificates.
pub const TLS_DIR: &str = "tls";

/// The default distance between the gRPC and HTTP ports. A host's gRPC ports are consecutive, and no host runs 1,000
/// nodes.
const HTTP_PORT_OFFSET: u16 = 1000;

/// The dedicated HTTP port of a process. Unless HTTP is off, it is also served on the gRPC port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum HttpPort {
    /// [`Config::default_http_port`] if that is free, otherwise any port.
    #[default]
    Default,
    /// This port, used only for HTTP; 0 lets the system choose.
    Fixed(u16),
    /// HTTP is disabled.
    Off,
}

impl Config {
    /// Returns the default HTTP port of a process: its gRPC port plus 1,000.
    ///
    /// Returns `None` if the system chooses the gRPC port, if the sum is not a valid port, or if that port is
    /// configured for a process, which may start later.
    pub fn default_http_port(&self, process: &ProcessConfig) -> Option<u16> {
        let port = Some(process.bind_address().1).filter(|port| *port != 0)?.checked_add(HTTP_PORT_OFFSET)?;
        let uses_port =
            |other: &ProcessConfig| other.bind_address().1 == port || other.http_port == HttpPort::Fixed(port);
        (!self.processes.values().any(uses_port)).then_some(port)
    }
}

/// Formats an address as `HOST:PORT`, with an IPv6 host in brackets.
pub fn join_host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns whether `host` is reachable only from this machine.
pub fn is_loopback(host: &str) -> bool {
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
        let base = PathBase::for_file(path, &bytes);
        let dataset_paths = config.datasets.iter_mut().flat_map(|dataset| [&mut dataset.root, &mut dataset.cache]);
        for path in dataset_paths.chain([&mut config.state_dir]) {
            *path = base.resolve(path);
        }
        if let Some(MapConfig { tiles: MapTiles::File(path), .. }) = &mut config.map {
            *path = base.resolve(path);
        }
        for path in config.processes.values_mut().filter_map(|process| process.acme.as_mut()?.ca_file.as_mut()) {
            *path = base.resolve(path);
        }
        Ok(Config { has_legacy_paths: base.is_legacy, ..config })
    }

    /// Parses and validates the contents of a file. `name` identifies it in errors.
    pub fn parse(text: impl AsRef<[u8]>, name: &str) -> Result<Config, ConfigError> {
        let text = text.as_ref();
        if text.len() as u64 > FILE_BYTES_MAX {
            return Err(ConfigError::TooLarge { name: name.into(), max: FILE_BYTES_MAX });
        }
        let document = json::parse(text, name)?;
        let problems = Problems::default();
        let draft = read::read(&document, &problems);
        if let Some(draft) = &draft {
            validate::check(draft, &problems);
        }
        let problems = problems.into_vec();
        match draft.and_then(read::Draft::finish) {
            Some(config) if problems.is_empty() => Ok(config),
            _ => Err(ConfigError::Problems { name: name.into(), problems }),
        }
    }

    /// Returns the default dataset.
    pub fn default_dataset(&self) -> &DatasetConfig {
        self.datasets.first().expect("a valid configuration has at least one dataset")
    }

    /// Returns the table names of the datasets, in order.
    pub fn tables(&self) -> Vec<String> {
        self.datasets.iter().map(|dataset| dataset.table.clone()).collect()
    }

    /// Returns the configured Leader.
    pub fn leader(&self) -> &ProcessConfig {
        let leader = self.processes.values().find(|process| process.role == Role::Leader);
        leader.expect("a valid configuration has a Leader")
    }

    /// Returns whether all processes are reachable only from this machine.
    pub fn is_on_loopback(&self) -> bool {
        self.processes.values().all(ProcessConfig::is_on_loopback)
    }

    /// Returns whether every TCP port requires TLS, and every request a credential.
    pub fn uses_tls(&self) -> bool {
        self.tls || !(self.plaintext || self.is_on_loopback())
    }

    /// Returns the directory of this host's certificates.
    pub fn tls_dir(&self) -> PathBuf {
        self.state_dir.join(TLS_DIR)
    }

    /// Returns the process with this id.
    pub fn process(&self, id: &NodeId) -> Option<&ProcessConfig> {
        self.processes.get(id)
    }

    /// Returns a hint for an unknown process id: `did you mean X?`, or the list of valid ids.
    pub fn suggest_process(&self, id: &str) -> String {
        let ids: Vec<&str> = self.processes.keys().map(NodeId::as_str).collect();
        suggestion(id, &ids)
    }

    /// Returns the initial topology.
    pub fn topology(&self) -> Topology {
        let member = |process: &ProcessConfig| {
            let team = process.team.clone();
            let role = process.role;
            let holds_data = process.holds_data;
            (process.id.clone(), MemberRole { team, role, holds_data })
        };
        Topology::new(0, self.processes.values().map(member).collect(), self.links(), &self.succession)
    }

    /// Returns the configured links, whether or not they are up.
    pub fn links(&self) -> Graph {
        let links_of = |process: &ProcessConfig| -> Vec<Link> {
            process.neighbors.iter().map(|neighbor| Link::between(&process.id, neighbor)).collect()
        };
        self.processes.values().flat_map(links_of).collect()
    }

    /// Returns the team whose date range contains `date`.
    pub fn team_of_date(&self, date: Date) -> Option<&Team> {
        self.teams.iter().find(|(_, team)| team.range.is_some_and(|range| range.contains(date))).map(|(name, _)| name)
    }

    /// Returns the processes of a team that store data, ordered by id.
    pub fn data_members(&self, team: &Team) -> Vec<NodeId> {
        let is_data_member = |process: &&ProcessConfig| process.holds_data && process.team == *team;
        self.processes.values().filter(is_data_member).map(|process| process.id.clone()).collect()
    }

    /// Returns the date range of each team that has one.
    pub fn team_ranges(&self) -> BTreeMap<Team, DateRange> {
        self.teams.iter().filter_map(|(name, team)| Some((name.clone(), team.range?))).collect()
    }

    /// Returns a one-line warning for each setting that is valid but probably unintended.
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
        let strategy = forwarding::by_name(name).expect("a valid configuration names an existing strategy");
        if !self.strategies.async_forwarding && strategy.in_flight(false) == strategy.in_flight(true) {
            warnings.push(format!("strategies.async_forwarding: false has no effect with {name}"));
        }
        for team in self.team_ranges().keys() {
            let members = self.data_members(team).len();
            // A single-node cluster expects other nodes to join.
            if let Replicas::Count(count) = self.replicas
                && count as usize > members
                && self.processes.len() > 1
            {
                warnings.push(format!("replicas: {count} exceeds the number of data nodes in team {team} ({members})"));
            }
        }
        if self.clients_insecure && !self.is_on_loopback() {
            let message = "any host that can reach a node can run queries without authentication";
            warnings.push(format!("clients_insecure: {message}"));
        }
        for process in self.processes.values().filter(|process| process.port == 0) {
            let is_on_other_host = |id: &&NodeId| self.processes.get(*id).is_some_and(|peer| peer.host != process.host);
            if let Some(peer) = process.neighbors.iter().find(is_on_other_host) {
                let path = format!("processes.{}.port", process.id);
                warnings.push(format!(
                    "{path}: {peer} is on another host and cannot discover the port chosen for port 0; set a fixed \
                     port"
                ));
            }
        }
        warnings
    }
}

#[cfg(test)]
mod tests;
