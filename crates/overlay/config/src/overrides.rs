//! Command-line overrides for one node. They are validated like the keys of the file, but errors name the flag.

use std::net::SocketAddr;
use std::path::PathBuf;

use overlay_core::NodeId;

use super::error::{ConfigFault, Problems};
use super::json::ConfigValue;
use super::value::{address, bytes_or_zero, integer, one_of, path};
use super::{Config, ConfigError, chunking_names, fairness_names, forwarding_names};

/// The flags of `overlay node` that override the file. `None` keeps the file's setting.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overrides {
    pub forwarding_strategy: Option<String>,
    pub async_forwarding: Option<bool>,
    pub chunking_strategy: Option<String>,
    pub fairness_strategy: Option<String>,
    /// Rows per chunk.
    pub chunk_size: Option<u32>,
    pub result_ttl_s: Option<u64>,
    /// The size of the host cache, in bytes or with a unit.
    pub host_cache: Option<String>,
    /// The root of the first dataset. A cache under the old root moves with it.
    pub dataset_root: Option<PathBuf>,
    pub postgres_port: Option<u16>,
    pub device_address: Option<SocketAddr>,
}

impl Config {
    /// Sets the `HOST:PORT` at which others connect to a process, without changing the address that it binds.
    pub fn advertise(&mut self, id: &NodeId, advertised: &str) -> Result<(), ConfigError> {
        let problems = Problems::default();
        let parsed = problems.record("--advertise", address(&ConfigValue::String(advertised.to_owned())));
        match (parsed, self.processes.get_mut(id)) {
            (Some(_), Some(process)) if process.port == 0 => {
                let fault = ConfigFault::new(format!(
                    "cannot advertise an address for {id} because its port is 0, so traffic cannot be forwarded to it"
                ));
                problems.add("--advertise", fault.hint(format!("set a fixed port in processes.{id}.port")));
            }
            (Some((host, port)), Some(process)) => {
                let previous = (std::mem::replace(&mut process.host, host), std::mem::replace(&mut process.port, port));
                process.listen_address.get_or_insert(previous);
            }
            _ => {}
        }
        problems.check("command line")
    }

    /// Applies all overrides. If any is invalid, applies none and reports every problem.
    pub fn apply(&mut self, overrides: &Overrides) -> Result<(), ConfigError> {
        let problems = Problems::default();
        let mut updated = self.clone();
        let strategies = &mut updated.strategies;
        let set_strategy = |flag: &str, value: &Option<String>, names: &[&str], setting: &mut String| {
            let Some(value) = value else { return };
            if let Some(name) = problems.record(flag, one_of(names)(&ConfigValue::String(value.clone()))) {
                *setting = name;
            }
        };
        let forwarding = forwarding_names();
        set_strategy(
            "--forwarding-strategy",
            &overrides.forwarding_strategy,
            &forwarding,
            &mut strategies.forwarding_strategy,
        );
        set_strategy(
            "--chunking-strategy",
            &overrides.chunking_strategy,
            &chunking_names(),
            &mut strategies.chunking_strategy,
        );
        set_strategy(
            "--fairness-strategy",
            &overrides.fairness_strategy,
            &fairness_names(),
            &mut strategies.fairness_strategy,
        );
        if let Some(asynchronous) = overrides.async_forwarding {
            strategies.async_forwarding = asynchronous;
        }
        if let Some(rows) = overrides.chunk_size {
            let parsed = integer(1, self.limits.chunk_rows_max)(&ConfigValue::Integer(i128::from(rows)));
            strategies.chunk_size = problems.record("--chunk-size", parsed).unwrap_or(strategies.chunk_size);
        }
        if let Some(seconds) = overrides.result_ttl_s {
            let parsed: Result<u64, ConfigFault> = integer(1, 86_400)(&ConfigValue::Integer(i128::from(seconds)));
            updated.limits.result_ttl_s =
                problems.record("--result-ttl", parsed).unwrap_or(updated.limits.result_ttl_s);
        }
        if let Some(size) = &overrides.host_cache {
            let parsed =
                bytes_or_zero(&size.parse().map_or_else(|_| ConfigValue::String(size.clone()), ConfigValue::Integer));
            updated.host_cache.bytes_max = problems.record("--host-cache", parsed).unwrap_or_default();
        }
        if let Some(port) = overrides.postgres_port {
            // A node reads only its own entry.
            updated.processes.values_mut().for_each(|process| process.postgres_port = Some(port));
        }
        if let Some(address) = overrides.device_address {
            updated.processes.values_mut().for_each(|process| process.device_address = Some(address));
        }
        if let Some(root) = &overrides.dataset_root {
            let parsed = path(&ConfigValue::String(root.to_string_lossy().into_owned()));
            if problems.record("--dataset-root", parsed).is_some() {
                let original = self.default_dataset();
                let dataset = &mut updated.datasets[0];
                if let Ok(relative_path) = original.cache.strip_prefix(&original.root) {
                    dataset.cache = root.join(relative_path);
                }
                dataset.root = root.clone();
            }
        }
        problems.check("command line")?;
        *self = updated;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::tests::load;
    use super::*;

    #[test]
    fn overrides_are_applied_atomically() {
        let mut config = load("one_host.json");
        let before = config.clone();
        let invalid = Overrides {
            forwarding_strategy: Some("round-robin".into()),
            chunk_size: Some(0),
            result_ttl_s: Some(0),
            async_forwarding: Some(false),
            ..Overrides::default()
        };
        let error = config.apply(&invalid).unwrap_err();
        let paths: Vec<&str> = error.problems().iter().map(|problem| problem.path.as_str()).collect();
        assert_eq!(paths, ["--forwarding-strategy", "--chunk-size", "--result-ttl"]);
        assert!(error.to_string().contains("did you mean round_robin?"), "{error}");
        assert_eq!(config, before);
        config.apply(&Overrides::default()).unwrap();
        assert_eq!(config, before);
        let valid = Overrides {
            forwarding_strategy: Some("round_robin".into()),
            async_forwarding: Some(false),
            chunking_strategy: Some("fixed".into()),
            fairness_strategy: Some("strict".into()),
            chunk_size: Some(7),
            result_ttl_s: Some(9),
            host_cache: Some("2MiB".into()),
            dataset_root: Some("/data".into()),
            postgres_port: None,
            device_address: None,
        };
        config.apply(&valid).unwrap();
        assert_eq!(config.strategies.forwarding_strategy, "round_robin");
        assert_eq!((config.strategies.chunk_size, config.limits.result_ttl_s), (7, 9));
        assert_eq!(config.host_cache.bytes_max, 2 << 20);
        assert_eq!(
            (config.default_dataset().root.as_path(), config.default_dataset().cache.as_path()),
            (Path::new("/data"), Path::new("/data/.overlay"))
        );
    }
}
