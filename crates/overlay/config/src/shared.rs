//! The configuration sent to a joining node: the settings that all members share, without host-specific paths.

use std::path::{Path, PathBuf};

use overlay_cluster::identity::ClusterId;
use overlay_cluster::routing::{JoinState, JoinedNode, JoinedNodes, Replicas};
use overlay_core::NodeId;
use serde_json::{Map, Value, json};

use super::{Config, ConfigError, DEFAULT_TABLE, DatasetConfig, MapConfig, MapTiles, ProcessConfig, join_host_port};

/// The directory under `state_dir` that stands in for the root of a dataset without files on this host.
const NO_DATA_DIR: &str = "no-data";
/// The keys under which the member table and the cluster's id are sent with the configuration.
const MEMBERS_KEY: &str = "members";
const CLUSTER_KEY: &str = "cluster_id";

/// A joining node: its process settings and local directories.
#[derive(Debug, Clone, Copy)]
pub struct JoiningProcess<'a> {
    pub process: &'a ProcessConfig,
    pub state_dir: &'a Path,
    /// The root of the first dataset, if its files are on this host.
    pub dataset_root: Option<&'a Path>,
}

impl Config {
    /// Serializes the shared settings as a configuration file, with the processes' current addresses, the cluster's
    /// id and the member table.
    pub fn to_shared_json(
        &self,
        cluster_id: Option<ClusterId>,
        members: &JoinedNodes,
        address_of: impl Fn(&NodeId) -> Option<(String, u16)>,
    ) -> String {
        let process = |(id, process): (&NodeId, &ProcessConfig)| {
            let (host, port) = address_of(id).unwrap_or_else(|| (process.host.clone(), process.port));
            let neighbors: Vec<&str> = process.neighbors.iter().map(NodeId::as_str).collect();
            let id = id.as_str();
            let role = process.role.to_string();
            let team = process.team.as_str();
            let mut object = json!({ "id": id, "role": role, "team": team, "host": host, "port": port,
                "neighbors": neighbors, "holds_data": process.holds_data });
            if let Some((listens_at, listen_port)) = &process.listen_address {
                object["advertise"] = json!(join_host_port(&host, port));
                object["host"] = json!(listens_at);
                object["port"] = json!(listen_port);
            }
            (id.to_owned(), object)
        };
        let team = |(name, team): (&overlay_core::Team, &super::TeamConfig)| {
            let mut object = json!({ "weight": team.weight });
            if let Some(range) = team.range {
                object["from"] = json!(range.from.compact());
                object["to"] = json!(range.to.compact());
            }
            (name.to_string(), object)
        };
        let dataset =
            |dataset: &DatasetConfig| json!({ "name": dataset.name, "root": NO_DATA_DIR, "table": dataset.table });
        let succession: Vec<&str> = self.succession.iter().map(NodeId::as_str).collect();
        let mut object = json!({
            "datasets": self.datasets.iter().map(dataset).collect::<Vec<_>>(),
            "teams": self.teams.iter().map(team).collect::<Map<String, Value>>(),
            "strategies": self.strategies,
            "history_hours": self.history_hours,
            "repair_after_s": self.repair_after_s,
            "repair_interval_s": self.repair_interval_s,
            "membership": self.membership,
            "adopt_links": self.adopt_links,
            "succession": succession,
            "clients_insecure": self.clients_insecure,
            "http_hosts": self.http_hosts,
            "http_origins": self.http_origins,
            "processes": self.processes.iter().filter(|(id, _)| self.is_shared(id)).map(process).collect::<Map<String, Value>>(),
        });
        object[MEMBERS_KEY] = json!(members);
        object[CLUSTER_KEY] = json!(cluster_id);
        // Omitted if false, because nodes of an earlier release reject unknown keys.
        for (key, _) in [("tls", self.uses_tls()), ("plaintext", self.plaintext)].iter().filter(|(_, is_set)| *is_set) {
            object[*key] = json!(true);
        }
        if !self.is_replicas_default {
            object["replicas"] = match self.replicas {
                Replicas::Count(count) => json!(count),
                Replicas::All => json!("all"),
            };
        }
        // A file of tiles exists only on this host.
        if let Some(MapConfig { tiles: MapTiles::Url { template, .. }, attribution }) = &self.map {
            object["map"] = json!({ "tile_url": template, "attribution": attribution });
        }
        if self.query_log {
            object["query_log"] = json!(true);
        }
        if let Some(mode) = self.write_mode {
            object["write_mode"] = json!(mode.name());
        }
        if let Some(minimum) = self.replicas_min {
            object["replicas_min"] = json!(minimum);
        }
        object.to_string()
    }

    /// Builds a joining node's configuration from the output of [`Config::to_shared_json`].
    pub fn from_shared_json(shared: &str, joining: JoiningProcess) -> Result<Config, ConfigError> {
        let mut document: Value = serde_json::from_str(shared).unwrap_or_default();
        let [members, cluster_id] = [MEMBERS_KEY, CLUSTER_KEY].map(|key| document.as_object_mut()?.remove(key));
        let mut config = Config::parse(document.to_string(), "configuration received from the cluster")?;
        // A Leader with TLS always sends that key. One from before TLS sent neither.
        config.plaintext |= !config.tls && !config.is_on_loopback();
        let JoiningProcess { process, state_dir, dataset_root } = joining;
        for (index, dataset) in config.datasets.iter_mut().enumerate() {
            // The node receives the other datasets as replicas.
            dataset.root = match dataset_root {
                Some(data) if index == 0 => data.to_owned(),
                _ => Config::placeholder_root(state_dir, &dataset.name),
            };
            dataset.cache = dataset.root.join(super::CACHE_DIR);
        }
        config.state_dir = state_dir.to_owned();
        config.cluster_id = cluster_id.and_then(|id| serde_json::from_value(id).ok());
        // Version 0.1.0 sent no member table, so add an entry for this node. Its version is 0, so any entry that the
        // node has stored takes precedence.
        config.members = members.and_then(|members| serde_json::from_value(members).ok()).unwrap_or_default();
        let ProcessConfig { id, team, host, port, neighbors, .. } = process.clone();
        let own_entry = JoinedNode {
            admitted_ms: 0,
            version: 0,
            state: JoinState::Member,
            team,
            host,
            port,
            neighbors,
            router: None,
        };
        config.members.merge(id.clone(), own_entry);
        // The joining node's links come from the member table, which changes while the node runs.
        let mut own = ProcessConfig { neighbors: Vec::new(), ..process.clone() };
        // A node that takes over the first node's id also takes its place in the shared settings.
        own.role = config.process(&id).map_or(own.role, |replaced| replaced.role);
        config.processes.insert(id, own);
        config.joined = Some(process.id.clone());
        Ok(config)
    }

    /// Returns the placeholder root of a dataset that has no files on this host and needs none.
    pub fn placeholder_root(state_dir: &Path, dataset: &str) -> PathBuf {
        state_dir.join(NO_DATA_DIR).join(dataset)
    }

    /// Returns whether this host is expected to have the dataset's files.
    pub fn has_files(&self, dataset: &DatasetConfig) -> bool {
        dataset.root != Config::placeholder_root(&self.state_dir, &dataset.name)
    }

    /// Returns whether the only dataset is the empty one that stands in for a configuration without datasets.
    pub fn has_only_placeholder_dataset(&self) -> bool {
        matches!(self.datasets.as_slice(), [only] if only.name == DEFAULT_TABLE && !self.has_files(only))
    }

    /// Returns whether a process is in the configuration that all members share.
    pub(super) fn is_shared(&self, id: &NodeId) -> bool {
        self.joined.as_ref() != Some(id) || self.leader().id == *id
    }

    /// Returns whether the cluster began as one node, which all others have joined. That node is an ordinary member.
    pub fn has_grown_by_joins(&self) -> bool {
        self.processes.keys().filter(|id| self.is_shared(id)).nth(1).is_none()
    }

    /// Returns whether `leave` can remove a member, and a new node can take its id: any but one of several configured ones.
    pub fn is_removable(&self, id: &NodeId) -> bool {
        self.has_grown_by_joins() || !(self.processes.contains_key(id) && self.is_shared(id))
    }

    /// Returns the effective number of replicas. If `replicas` is not set, it is two while the cluster has joined
    /// members, so that the failure of any one node is tolerated.
    pub fn effective_replicas(&self, joined: &JoinedNodes) -> Replicas {
        if self.is_replicas_default && joined.members().next().is_some() { Replicas::Count(2) } else { self.replicas }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::load;
    use super::*;
    use crate::{Fingerprint, HttpPort};

    #[test]
    fn joined_node_has_same_fingerprint() {
        for file in ["one_host.json", "two_hosts.json", "five_process.json"] {
            let config = load(file);
            let process = ProcessConfig {
                id: "N1".into(),
                role: overlay_core::Role::Worker,
                team: config.leader().team.clone(),
                host: "127.0.0.1".into(),
                port: 7,
                listen_address: None,
                http_port: HttpPort::Default,
                postgres_port: None,
                device_address: None,
                acme: None,
                gossip_port: None,
                neighbors: vec!["B".into()],
                holds_data: true,
            };
            let state_dir = PathBuf::from("/state");
            let joining = JoiningProcess { process: &process, state_dir: &state_dir, dataset_root: None };
            let shared = config.to_shared_json(Some(ClusterId(u64::MAX)), &JoinedNodes::default(), |id| {
                (id.as_str() == "A").then(|| ("10.0.0.9".to_owned(), 99))
            });
            let joined = Config::from_shared_json(&shared, joining).unwrap_or_else(|error| panic!("{error}"));
            let fingerprint = |config: &Config| Fingerprint::new(config, 1, 1, "s");
            assert_eq!(fingerprint(&config).differences(&fingerprint(&joined)), Vec::<String>::new(), "{file}");
            assert_eq!((joined.leader().host.as_str(), joined.leader().port), ("10.0.0.9", 99));
            assert!(joined.members.extend_topology(&joined.topology(), 0).are_neighbors(&"N1".into(), &"B".into()));
            assert_eq!(joined.cluster_id, Some(ClusterId(u64::MAX)));
            assert!(joined.default_dataset().root.starts_with("/state"));
            // The joined node may become Leader and admit others.
            assert!(!joined.to_shared_json(None, &JoinedNodes::default(), |_| None).contains("N1"));
        }
    }
}
