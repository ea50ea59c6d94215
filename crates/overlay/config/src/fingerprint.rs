//! A digest of each setting that all processes of a cluster must share.
//!
//! Peers exchange fingerprints in the link handshake. On a mismatch, the link is rejected with a list of the keys that
//! differ, which locates the problem without sending the file.
//!
//! The fingerprint covers the program's versions, the datasets, the configured members, the teams' date ranges and the
//! links. Stored partition lists depend on only some of these ([`Fingerprint::data_subset`]).
//!
//! It excludes nodes that joined later, because the member table is replicated separately. It also excludes settings
//! that may differ between hosts: paths, addresses, limits, strategies, weights and teams without a date range.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use overlay_cluster::routing::Replicas;
use overlay_core::Link;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::Config;

const RELEASE_KEY: &str = "release";

/// A digest for each key that must match. Displayed as 16 hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Fingerprint(BTreeMap<String, u64>);

impl Fingerprint {
    /// Computes the fingerprint of a configuration.
    ///
    /// `protocol` and `layout` are the versions of the wire protocol and the file format. `schema` describes the
    /// table's columns and types in any form that is identical on all hosts.
    pub fn new(config: &Config, protocol: u32, layout: u32, schema: &str) -> Fingerprint {
        let mut keys = BTreeMap::new();
        let mut add = |key: String, value: &str| keys.insert(key, xxh3_64(value.as_bytes()));
        add("protocol".into(), &protocol.to_string());
        add("layout".into(), &layout.to_string());
        add("schema".into(), schema);
        for (i, dataset) in config.datasets.iter().enumerate() {
            let path = if i == 0 { "dataset".to_owned() } else { format!("datasets[{i}]") };
            add(format!("{path}.name"), &dataset.name);
            add(format!("{path}.table"), &dataset.table);
        }
        for (name, range) in config.team_ranges() {
            add(format!("teams.{name}"), &format!("{}..{}", range.from.compact(), range.to.compact()));
        }
        let replicas = match config.replicas {
            Replicas::Count(count) => count.to_string(),
            Replicas::All => "all".to_string(),
        };
        add("replicas".into(), &replicas);
        add("adopt_links".into(), &config.adopt_links.to_string());
        // Omit an empty list, so that fingerprints from before this key existed still match.
        if !config.succession.is_empty() {
            add("succession".into(), &overlay_core::ids::join_ids(&config.succession, " "));
        }
        if let Some(mode) = config.write_mode {
            add("write_mode".into(), mode.name());
        }
        if config.uses_tls() {
            add("tls".into(), "");
        }
        for (id, process) in config.processes.iter().filter(|(id, _)| config.is_shared(id)) {
            add(format!("processes.{id}.role"), &process.role.to_string());
            add(format!("processes.{id}.team"), process.team.as_str());
            add(format!("processes.{id}.holds_data"), &process.holds_data.to_string());
        }
        let is_shared = |link: &Link| config.is_shared(link.ends().0) && config.is_shared(link.ends().1);
        for link in config.links().links().filter(is_shared) {
            add(format!("links.{link}"), "");
        }
        Fingerprint(keys)
    }

    /// Adds the series of compatible releases that the program belongs to.
    pub fn with_release(mut self, release: &str) -> Fingerprint {
        self.0.insert(RELEASE_KEY.into(), xxh3_64(release.as_bytes()));
        self
    }

    /// Returns the keys that determine which partitions exist and which nodes report them. Stored partition lists are
    /// tagged with this subset, because a dead node's list does not cover dates that were added later.
    pub fn data_subset(&self) -> Fingerprint {
        Fingerprint(
            self.0.iter().filter(|(key, _)| is_data_key(key)).map(|(key, digest)| (key.clone(), *digest)).collect(),
        )
    }

    /// Returns a single digest of all keys.
    pub fn digest(&self) -> u64 {
        let json = serde_json::to_vec(&self.0).expect("a map from strings to integers serializes");
        xxh3_64(&json)
    }

    /// Returns the sorted keys whose digests differ or that only one fingerprint has.
    pub fn differences(&self, other: &Fingerprint) -> Vec<String> {
        let keys: BTreeSet<&String> = self.0.keys().chain(other.0.keys()).collect();
        keys.into_iter().filter(|key| self.0.get(*key) != other.0.get(*key)).cloned().collect()
    }

    /// Returns the digest of each key, for sending to a peer.
    pub fn keys(&self) -> &BTreeMap<String, u64> {
        &self.0
    }

    /// Wraps digests received from a peer. They are untrusted and used only for comparison.
    pub fn from_keys(keys: BTreeMap<String, u64>) -> Fingerprint {
        Fingerprint(keys)
    }
}

/// Returns whether a key describes the program, so that a mismatch means a different version of it.
pub fn is_program_key(key: &str) -> bool {
    matches!(key, RELEASE_KEY | "protocol" | "layout" | "schema")
}

fn is_data_key(key: &str) -> bool {
    (is_program_key(key) && key != RELEASE_KEY)
        || ["dataset", "teams.", "processes."].iter().any(|prefix| key.starts_with(prefix))
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.digest())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::load;
    use super::*;

    #[test]
    fn fingerprints_differ_in_the_keys_that_must_agree() {
        let base = load("one_host.json");
        let differences = |change: &dyn Fn(&mut Config)| {
            let mut other = base.clone();
            change(&mut other);
            let base = Fingerprint::new(&base, 1, 1, "s");
            let other = Fingerprint::new(&other, 1, 1, "s");
            assert_eq!(base.differences(&other), other.differences(&base));
            assert_eq!(base.digest() == other.digest(), base.differences(&other).is_empty());
            base.differences(&other).join(" ")
        };
        assert_eq!(differences(&|_| {}), "");
        let addresses_and_limits = |config: &mut Config| {
            config.datasets[0].root = "/elsewhere".into();
            config.plaintext = true;
            config.limits.threads = 3;
            config.strategies.chunk_size = 1;
            config.state_dir = "/state".into();
            for process in config.processes.values_mut() {
                process.host = "10.0.0.1".into();
                process.port += 1;
            }
            for team in config.teams.values_mut() {
                team.weight = 9;
            }
        };
        assert_eq!(differences(&addresses_and_limits), "");
        assert_eq!(differences(&|c| c.tls = true), "tls");
        assert_eq!(differences(&|c| c.datasets[0].name = "x".into()), "dataset.name");
        assert_eq!(differences(&|c| c.datasets[0].table = "x".into()), "dataset.table");
        assert_eq!(differences(&|c| c.replicas = Replicas::All), "replicas");
        assert_eq!(differences(&|c| c.adopt_links = false), "adopt_links");
        assert_eq!(differences(&|c| c.succession = vec!["E".into()]), "succession");
        assert_eq!(
            differences(&|c| c.processes.get_mut(&"A".into()).unwrap().holds_data = true),
            "processes.A.holds_data"
        );
        assert_eq!(
            differences(&|c| c.processes.get_mut(&"C".into()).unwrap().team = "pink".into()),
            "processes.C.team"
        );
        assert_eq!(
            differences(&|c| drop(c.processes.remove(&"F".into()))),
            "processes.F.holds_data processes.F.role processes.F.team"
        );
        assert_eq!(differences(&|c| c.teams.retain(|team, _| team.as_str() == "green")), "teams.pink");
        assert_eq!(differences(&|c| c.processes.get_mut(&"A".into()).unwrap().neighbors.push("F".into())), "links.A-F");
        let mut other_links = base.clone();
        other_links.processes.get_mut(&"A".into()).unwrap().neighbors.push("F".into());
        let data_subset = |config: &Config| Fingerprint::new(config, 1, 1, "s").data_subset();
        assert_eq!(data_subset(&base), data_subset(&other_links));
        other_links.datasets[0].name = "x".into();
        other_links.teams.retain(|team, _| team.as_str() == "green");
        assert_eq!(data_subset(&base).differences(&data_subset(&other_links)), ["dataset.name", "teams.pink"]);
        let a = Fingerprint::new(&base, 1, 1, "s");
        let b = Fingerprint::new(&base, 2, 3, "t");
        assert_eq!(a.differences(&b), ["layout", "protocol", "schema"]);
        let [older, newer] = ["0.1.0", "0.1.1"].map(|release| a.clone().with_release(release));
        assert_eq!(older.differences(&newer), ["release"]);
        assert_eq!(older.data_subset(), newer.data_subset(), "stored partition lists survive an upgrade");
        assert_eq!(Fingerprint::from_keys(b.keys().clone()), b);
        assert_eq!((a.to_string().len(), a.to_string() == b.to_string()), (16, false));
    }
}
