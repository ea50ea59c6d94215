//! Converts JSON to settings, and defines every key with its range and default.
//!
//! `validate` checks the settings against each other. An invalid setting is recorded as a problem and becomes `None`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use overlay_cluster::consensus::VOTERS_DEFAULT;
use overlay_core::DateRange;

use super::earlier_form::{directed_processes, missing_teams};
use super::error::{ConfigFault, Problems};
use super::json::ConfigValue;
use super::memory::{DATA_BYTES_DEFAULT, RESULT_BYTES_DEFAULT};
use super::section::ConfigSection;
use super::value::*;
use super::*;

/// A partly parsed configuration. `None` means that a problem was recorded for the setting.
pub(super) struct Draft {
    pub datasets: Option<Vec<DatasetConfig>>,
    pub teams: Option<BTreeMap<Team, Option<TeamConfig>>>,
    pub strategies: Option<StrategyConfig>,
    pub limits: Option<Limits>,
    pub replicas: Option<Replicas>,
    pub is_replicas_default: bool,
    pub replicas_min: Option<Option<u32>>,
    pub write_mode: Option<Option<WriteMode>>,
    pub history_hours: Option<u64>,
    pub repair_after_s: Option<u64>,
    pub repair_interval_s: Option<u64>,
    pub membership: Option<MembershipConfig>,
    pub host_cache: Option<HostCacheConfig>,
    pub unix_sockets: Option<bool>,
    pub query_log: Option<bool>,
    pub adopt_links: Option<bool>,
    pub succession: Option<Vec<NodeId>>,
    pub tls: Option<bool>,
    pub plaintext: Option<bool>,
    pub clients_insecure: Option<bool>,
    pub http_hosts: Option<Vec<String>>,
    pub http_origins: Option<Vec<String>>,
    pub map: Option<Option<MapConfig>>,
    pub faults: Option<bool>,
    pub state_dir: Option<PathBuf>,
    pub processes: Option<BTreeMap<NodeId, DraftProcess>>,
}

/// A partly parsed process.
#[derive(Default)]
pub(super) struct DraftProcess {
    pub role: Option<Role>,
    pub team: Option<Team>,
    pub host: Option<String>,
    pub port: Option<u16>,
    pub listen_address: Option<(String, u16)>,
    pub http_port: Option<HttpPort>,
    pub postgres_port: Option<Option<u16>>,
    pub device_address: Option<Option<SocketAddr>>,
    pub acme: Option<Option<AcmeConfig>>,
    pub gossip_port: Option<Option<u16>>,
    pub neighbors: Option<Vec<NodeId>>,
    /// The configured value, or the default for the role.
    pub holds_data: Option<bool>,
}

impl Draft {
    /// Returns the configuration, or `None` if any setting is invalid.
    pub(super) fn finish(self) -> Option<Config> {
        let team = |(name, team): (Team, Option<TeamConfig>)| Some((name, team?));
        let process = |(id, draft): (NodeId, DraftProcess)| {
            let process = ProcessConfig {
                id: id.clone(),
                role: draft.role?,
                team: draft.team?,
                host: draft.host?,
                port: draft.port?,
                listen_address: draft.listen_address,
                http_port: draft.http_port?,
                postgres_port: draft.postgres_port?,
                device_address: draft.device_address?,
                acme: draft.acme?,
                gossip_port: draft.gossip_port?,
                neighbors: draft.neighbors?,
                holds_data: draft.holds_data?,
            };
            Some((id, process))
        };
        Some(Config {
            datasets: self.datasets?,
            teams: self.teams?.into_iter().map(team).collect::<Option<_>>()?,
            strategies: self.strategies?,
            limits: self.limits?,
            replicas: self.replicas?,
            is_replicas_default: self.is_replicas_default,
            replicas_min: self.replicas_min?,
            write_mode: self.write_mode?,
            history_hours: self.history_hours?,
            repair_after_s: self.repair_after_s?,
            repair_interval_s: self.repair_interval_s?,
            membership: self.membership?,
            host_cache: self.host_cache?,
            unix_sockets: self.unix_sockets?,
            query_log: self.query_log?,
            adopt_links: self.adopt_links?,
            succession: self.succession?,
            tls: self.tls?,
            plaintext: self.plaintext?,
            clients_insecure: self.clients_insecure?,
            http_hosts: self.http_hosts?,
            http_origins: self.http_origins?,
            map: self.map?,
            faults: self.faults?,
            state_dir: self.state_dir?,
            processes: self.processes?.into_iter().map(process).collect::<Option<_>>()?,
            has_legacy_paths: false,
            joined: None,
            members: Default::default(),
            cluster_id: None,
        })
    }
}

pub(super) fn read(document: &ConfigValue, problems: &Problems) -> Option<Draft> {
    let root = ConfigSection::root(document, problems)?;
    if let Some(fault) = directed_processes(document) {
        problems.add("processes", fault);
        return None;
    }
    let limits = root.section_or_empty("limits").and_then(read_limits);
    let chunk_rows_max = limits.as_ref().map_or(DEFAULT_CHUNK_ROWS_MAX, |limits| limits.chunk_rows_max);
    let state_dir = root.optional("state_dir", PathBuf::from(".overlay"), path);
    let optional_list = |key, parse: StringParser| match root.has(key) {
        true => read_strings(&root, key, problems, parse),
        false => Some(Vec::new()),
    };
    let processes = root.section("processes");
    // A node without teams and peers needs none of the keys that place it in a cluster.
    let is_alone = !root.has("teams") && processes.as_ref().is_some_and(|section| section.key_count() == 1);
    let default_team = || [(DEFAULT_TEAM.into(), Some(TeamConfig { range: Some(DateRange::ALL), weight: 1 }))].into();
    let draft = Draft {
        datasets: read_datasets(&root, state_dir.as_deref(), problems),
        teams: if is_alone {
            Some(default_team())
        } else if root.has("teams") {
            root.section("teams").map(|section| read_teams(section, problems))
        } else {
            problems.add("teams", missing_teams(document));
            None
        },
        strategies: root.section_or_empty("strategies").and_then(|section| read_strategies(section, chunk_rows_max)),
        limits,
        replicas: root.optional("replicas", Replicas::Count(1), replicas),
        is_replicas_default: !root.has("replicas"),
        replicas_min: root.optional("replicas_min", None, |value| replicas_min(value).map(Some)),
        write_mode: root.optional("write_mode", None, |value| write_mode(value).map(Some)),
        history_hours: read_history_hours(&root),
        repair_after_s: root.optional("repair_after_s", 15, integer(0, 86_400)),
        repair_interval_s: root.optional("repair_interval_s", 10, repair_interval_s),
        membership: root.section_or_empty("membership").and_then(read_membership),
        host_cache: root.section_or_empty("host_cache").and_then(read_host_cache),
        unix_sockets: root.optional("unix_sockets", true, boolean),
        query_log: root.optional("query_log", false, boolean),
        adopt_links: root.optional("adopt_links", true, boolean),
        succession: if root.has("succession") { read_ids(&root, "succession", problems) } else { Some(Vec::new()) },
        tls: root.optional("tls", false, boolean),
        plaintext: root.optional("plaintext", false, boolean),
        clients_insecure: root.optional("clients_insecure", false, boolean),
        http_hosts: optional_list("http_hosts", host_name),
        http_origins: optional_list("http_origins", origin),
        map: match root.has("map") {
            true => root.section("map").and_then(|section| read_map(section, problems)).map(Some),
            false => Some(None),
        },
        // `lessons` is the earlier name of the key.
        faults: root.optional("lessons", false, boolean).and_then(|default| root.optional("faults", default, boolean)),
        state_dir,
        processes: processes.map(|section| read_processes(section, is_alone, problems)),
    };
    root.report_unknown_keys();
    Some(draft)
}

/// Reads `history_hours`. It replaces `versions_kept`, of which only the value that retains nothing still has an effect.
fn read_history_hours(root: &ConfigSection<'_>) -> Option<u64> {
    let versions_kept: Option<u64> = root.optional("versions_kept", 2, integer(1, 100));
    let default = if versions_kept == Some(1) { 0 } else { 7 * 24 };
    root.optional("history_hours", default, integer(0, 87_600)).filter(|_| versions_kept.is_some())
}

fn read_map(section: ConfigSection, problems: &Problems) -> Option<MapConfig> {
    let tiles = match (section.has("tile_url"), section.has("pmtiles")) {
        (true, false) => section.required("tile_url", tile_url),
        (false, true) => section.required("pmtiles", pmtiles_file),
        _ => {
            problems.add("map", ConfigFault::new("must have exactly one of tile_url and pmtiles"));
            None
        }
    };
    let attribution = section.required("attribution", non_empty_string);
    section.report_unknown_keys();
    Some(MapConfig { tiles: tiles?, attribution: attribution? })
}

/// Reads the `acme` section of a process.
fn read_acme(process: &ConfigSection, http_port: Option<HttpPort>, problems: &Problems) -> Option<AcmeConfig> {
    let section = process.section("acme")?;
    let host = section.required("host", dns_name);
    let email = section.optional("email", None, |value| email_address(value).map(Some));
    let directory = section.optional("directory", ACME_DIRECTORY_DEFAULT.to_owned(), https_url);
    let ca_file = section.optional("ca_file", None, |value| path(value).map(Some));
    section.report_unknown_keys();
    let HttpPort::Fixed(port @ 1..) = http_port? else {
        let fault = ConfigFault::new("needs a fixed http_port, to which port 443 is forwarded");
        problems.add(process.path_of("acme"), fault.hint("add \"http_port\": 8443 to the process"));
        return None;
    };
    Some(AcmeConfig { host: host?, email: email?, directory: directory?, ca_file: ca_file?, port })
}

fn read_host_cache(section: ConfigSection) -> Option<HostCacheConfig> {
    let bytes_max = section.optional("bytes_max", 0, bytes_or_zero);
    let ttl_ms = section.optional("ttl_ms", 300_000, integer(1, 86_400_000));
    section.report_unknown_keys();
    Some(HostCacheConfig { bytes_max: bytes_max?, ttl_ms: ttl_ms? })
}

fn read_membership(section: ConfigSection) -> Option<MembershipConfig> {
    let probe_interval_ms = section.optional("probe_interval_ms", 500, interval_ms);
    let down_after_ms = section.optional("down_after_ms", 5_000, interval_ms);
    let gossip_interval_ms = section.optional("gossip_interval_ms", 5_000, interval_ms);
    let gossip_fanout = section.optional("gossip_fanout", 2, gossip_fanout);
    let anti_entropy_interval_ms = section.optional("anti_entropy_interval_ms", 30_000, interval_ms);
    let voters = section.optional("voters", VOTERS_DEFAULT, integer(3, 99));
    section.report_unknown_keys();
    Some(MembershipConfig {
        probe_interval_ms: probe_interval_ms?,
        down_after_ms: down_after_ms?,
        gossip_interval_ms: gossip_interval_ms?,
        gossip_fanout: gossip_fanout?,
        anti_entropy_interval_ms: anti_entropy_interval_ms?,
        voters: voters?,
    })
}

/// Reads either a single `dataset` or a list of `datasets`. Without either, the cluster has only imported tables.
fn read_datasets(root: &ConfigSection, state_dir: Option<&Path>, problems: &Problems) -> Option<Vec<DatasetConfig>> {
    if !root.has("dataset") && !root.has("datasets") {
        let name = DEFAULT_TABLE.to_owned();
        let root = Config::placeholder_root(state_dir?, DEFAULT_TABLE);
        return Some(vec![DatasetConfig { table: name.clone(), name, cache: root.join(CACHE_DIR), root }]);
    }
    if !root.has("datasets") {
        return Some(vec![root.section("dataset").and_then(read_dataset)?]);
    }
    if root.has("dataset") {
        let fault =
            ConfigFault::new("cannot be combined with datasets").hint("move it to the start of the datasets list");
        problems.add("dataset", fault);
    }
    // Read all elements before failing, so that every problem is reported.
    let datasets: Vec<_> =
        root.sections("datasets")?.into_iter().map(|section| section.and_then(read_dataset)).collect();
    datasets.into_iter().collect()
}

fn read_dataset(section: ConfigSection) -> Option<DatasetConfig> {
    let name = section.required("name", dataset_name);
    let root = section.required("root", path);
    let default_cache = root.as_ref().map(|root| root.join(CACHE_DIR)).unwrap_or_default();
    let cache = section.optional("cache", default_cache, path);
    let table = section.optional("table", DEFAULT_TABLE.to_string(), table_name);
    section.report_unknown_keys();
    Some(DatasetConfig { name: name?, root: root?, cache: cache?, table: table? })
}

fn read_teams(section: ConfigSection, problems: &Problems) -> BTreeMap<Team, Option<TeamConfig>> {
    let mut teams = BTreeMap::new();
    for (key, team) in section.named_sections() {
        problems.record(&section.path_of(key), name(&ConfigValue::String(key.to_string())));
        if key == NO_TEAM {
            let fault = ConfigFault::new(format!("the team name {NO_TEAM} is reserved for queries without a team"))
                .hint("choose another name");
            problems.add(section.path_of(key), fault);
        }
        teams.insert(Team::from(key), team.and_then(|team| read_team(team, problems)));
    }
    teams
}

fn read_team(section: ConfigSection, problems: &Problems) -> Option<TeamConfig> {
    let weight = section.optional("weight", 1, integer(1, 1000));
    let range = if section.has("from") || section.has("to") { Some(read_date_range(&section, problems)) } else { None };
    section.report_unknown_keys();
    match range {
        Some(range) => Some(TeamConfig { range: Some(range?), weight: weight? }),
        None => Some(TeamConfig { range: None, weight: weight? }),
    }
}

/// Reads a team's date range. Both ends are required.
fn read_date_range(section: &ConfigSection, problems: &Problems) -> Option<DateRange> {
    let from = section.required("from", date);
    let to = section.required("to", date);
    let range = DateRange { from: from?, to: to? };
    if range.from > range.to {
        let fault =
            ConfigFault::new(format!("must not be earlier than `from` ({} is before {})", range.to, range.from));
        problems.add(section.path_of("to"), fault);
        return None;
    }
    Some(range)
}

fn read_strategies(section: ConfigSection, chunk_rows_max: u32) -> Option<StrategyConfig> {
    let forwarding = forwarding_names();
    let read_strategy = |key, names: &[&'static str]| section.optional(key, names[0].to_string(), one_of(names));
    let forwarding_strategy = read_strategy("forwarding_strategy", &forwarding);
    let async_forwarding = section.optional("async_forwarding", false, boolean);
    let chunking_strategy = read_strategy("chunking_strategy", &super::chunking_names());
    let fairness_strategy = read_strategy("fairness_strategy", &super::fairness_names());
    let chunk_size = section.optional("chunk_size", DEFAULT_CHUNK_SIZE.min(chunk_rows_max), integer(1, chunk_rows_max));
    let exchange = read_strategy("exchange", &["auto", "tree", "mesh"]).map(|name| match name.as_str() {
        "tree" => Exchange::Tree,
        "mesh" => Exchange::Mesh,
        _ => Exchange::Auto,
    });
    section.report_unknown_keys();
    Some(StrategyConfig {
        forwarding_strategy: forwarding_strategy?,
        async_forwarding: async_forwarding?,
        chunking_strategy: chunking_strategy?,
        fairness_strategy: fairness_strategy?,
        chunk_size: chunk_size?,
        exchange: exchange?,
    })
}

fn read_limits(section: ConfigSection) -> Option<Limits> {
    const SECONDS_PER_DAY: u64 = 86_400;
    let queue_capacity = section.optional("queue_capacity", 200, integer(1, 1_000_000));
    let concurrent_max = section.optional("concurrent_max", 100, integer(1, 100_000));
    let team_limit: usize = concurrent_max.unwrap_or(100_000);
    let team_concurrent_max = section.optional("team_concurrent_max", 60.min(team_limit), integer(1, team_limit));
    let result_ttl_s = section.optional("result_ttl_s", 300, integer(1, SECONDS_PER_DAY));
    let result_bytes_max = section.optional("result_bytes_max", RESULT_BYTES_DEFAULT, bytes);
    let result_disk_bytes_max = section.optional("result_disk_bytes_max", 4 << 30, bytes_or_zero);
    let data_bytes_max = section.optional("data_bytes_max", DATA_BYTES_DEFAULT, bytes);
    let memory_bytes_max = section.optional("memory_bytes_max", super::MEMORY_BYTES_DEFAULT, bytes);
    let spill_bytes_max = section.optional("spill_bytes_max", 32 << 30, bytes_or_zero);
    let chunk_rows_max = section.optional("chunk_rows_max", DEFAULT_CHUNK_ROWS_MAX, integer(1, 1 << 20));
    let deadline_s = section.optional("deadline_s", super::DEADLINE_S_DEFAULT, integer(1, SECONDS_PER_DAY));
    let idle_s = section.optional("idle_s", 30, integer(1, SECONDS_PER_DAY));
    let threads = section.optional("threads", 0, integer(0, 1024));
    let explicit = ExplicitLimits {
        data: section.has("data_bytes_max"),
        memory: section.has("memory_bytes_max"),
        result: section.has("result_bytes_max"),
    };
    section.report_unknown_keys();
    Some(Limits {
        queue_capacity: queue_capacity?,
        concurrent_max: concurrent_max?,
        team_concurrent_max: team_concurrent_max?,
        result_ttl_s: result_ttl_s?,
        result_bytes_max: result_bytes_max?,
        result_disk_bytes_max: result_disk_bytes_max?,
        data_bytes_max: data_bytes_max?,
        memory_bytes_max: memory_bytes_max?,
        spill_bytes_max: spill_bytes_max?,
        chunk_rows_max: chunk_rows_max?,
        deadline_s: deadline_s?,
        idle_s: idle_s?,
        threads: threads?,
        explicit,
    })
}

fn read_processes(section: ConfigSection, is_alone: bool, problems: &Problems) -> BTreeMap<NodeId, DraftProcess> {
    let mut processes = BTreeMap::new();
    for (key, process) in section.named_sections() {
        problems.record(&section.path_of(key), name(&ConfigValue::String(key.to_string())));
        let draft = process.map(|process| read_process(key, process, is_alone, problems)).unwrap_or_default();
        processes.insert(NodeId::from(key), draft);
    }
    processes
}

fn read_ids(section: &ConfigSection, key: &'static str, problems: &Problems) -> Option<Vec<NodeId>> {
    Some(read_strings(section, key, problems, name)?.iter().map(|id| NodeId::from(id.as_str())).collect())
}

type StringParser = fn(&ConfigValue) -> Result<String, ConfigFault>;

fn read_strings(
    section: &ConfigSection,
    key: &'static str,
    problems: &Problems,
    parse: StringParser,
) -> Option<Vec<String>> {
    // Read all elements before failing, so that every problem is reported.
    let elements = section.elements(key)?;
    let strings: Vec<Option<String>> =
        elements.iter().map(|(path, value)| problems.record(path, parse(value))).collect();
    strings.into_iter().collect()
}

fn read_process(key: &str, section: ConfigSection, is_alone: bool, problems: &Problems) -> DraftProcess {
    let parse_matching_id = |value: &ConfigValue| match name(value)? {
        id if id == key => Ok(id),
        _ => Err(ConfigFault::new(format!("must equal the process's key, {key:?} (got {value})"))),
    };
    let is_default = |key| is_alone && !section.has(key);
    if !is_default("id") {
        section.required("id", parse_matching_id);
    }
    let role = if is_default("role") { Some(Role::Leader) } else { section.required("role", role) };
    let team = if is_default("team") { Some(DEFAULT_TEAM.to_owned()) } else { section.required("team", name) };
    let team = team.map(|team| Team::from(team.as_str()));
    // A process with an advertised address may bind all interfaces.
    let advertised = if section.has("advertise") { Some(section.required("advertise", address)) } else { None };
    let listens_at = section.required("host", if advertised.is_some() { listening_host } else { host });
    let port = section.required("port", integer(if advertised.is_some() { 1 } else { 0 }, u16::MAX));
    let (host, port, listen_address) = match advertised {
        None => (listens_at, port, None),
        Some(advertised) => {
            let (host, advertised_port) = advertised.unzip();
            (host, advertised_port, listens_at.zip(port))
        }
    };
    let http_port = section.optional("http_port", HttpPort::Default, http_port);
    let postgres_port = section.optional("postgres_port", None, |value| integer(0, u16::MAX)(value).map(Some));
    let device_address = section.optional("device_address", None, |value| socket_address(value).map(Some));
    let acme = match section.has("acme") {
        true => read_acme(&section, http_port, problems).map(Some),
        false => Some(None),
    };
    let gossip_port = section.optional("gossip_port", None, |value| integer(0, u16::MAX)(value).map(Some));
    let neighbors = if is_default("neighbors") { Some(Vec::new()) } else { read_ids(&section, "neighbors", problems) };
    let holds_data = section.optional("holds_data", is_alone || role != Some(Role::Leader), boolean);
    section.report_unknown_keys();
    DraftProcess {
        role,
        team,
        host,
        port,
        listen_address,
        http_port,
        postgres_port,
        device_address,
        acme,
        gossip_port,
        neighbors,
        holds_data,
    }
}
