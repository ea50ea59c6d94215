//! Derives the memory limits that the file omits from the memory of a node.

use overlay_core::NodeId;

use super::environment::parse_integer;
use super::error::Problems;
use super::value::bytes_at_least;
use super::{Config, ConfigError, Limits, MEMORY_BYTES_DEFAULT};

/// The environment variable that states the machine's memory, instead of what is detected.
pub const MEMORY_VARIABLE: &str = "OVERLAY_MEMORY";

/// The default of [`Limits::data_bytes_max`] on a large machine.
pub(super) const DATA_BYTES_DEFAULT: u64 = 8 << 30;
/// The default of [`Limits::result_bytes_max`] on a large machine.
pub(super) const RESULT_BYTES_DEFAULT: u64 = 512 << 20;

/// The memory below which partitions get almost none: the program, a rewrite of a partition and the plans need it.
const BASE_BYTES: u64 = 448 << 20;
/// The least memory that may be stated. It catches a number whose unit was forgotten.
const STATED_BYTES_MIN: u64 = 128 << 20;

/// Whether the file sets each of the limits that are otherwise derived.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ExplicitLimits {
    pub data: bool,
    pub memory: bool,
    pub result: bool,
}

impl Limits {
    /// Derives the limits that the file omits for a node that has `node_bytes` of memory.
    pub fn fit_to(&mut self, node_bytes: u64) {
        if !self.explicit.data {
            self.data_bytes_max = (node_bytes.saturating_sub(BASE_BYTES) / 2).clamp(32 << 20, DATA_BYTES_DEFAULT);
        }
        if !self.explicit.memory {
            self.memory_bytes_max = (node_bytes / 4).clamp(128 << 20, MEMORY_BYTES_DEFAULT);
        }
        if !self.explicit.result {
            self.result_bytes_max = (node_bytes / 32).clamp(16 << 20, RESULT_BYTES_DEFAULT);
        }
    }
}

impl Config {
    /// Returns the number of nodes that share the machine of `id`, including it. It is at least 1.
    pub fn nodes_on_host_of(&self, id: &NodeId) -> usize {
        if self.is_on_loopback() {
            return self.processes.len().max(1);
        }
        let Some(own) = self.process(id) else { return 1 };
        self.processes.values().filter(|process| process.host == own.host).count()
    }
}

/// Parses the value of [`MEMORY_VARIABLE`], such as `512MiB`, and returns it in bytes.
///
/// # Errors
/// Fails unless it is a size of at least 128 MiB.
pub fn parse_stated_memory(text: &str) -> Result<u64, ConfigError> {
    let problems = Problems::default();
    let bytes = problems.record(MEMORY_VARIABLE, bytes_at_least(STATED_BYTES_MIN, &parse_integer(text)));
    problems.check("environment")?;
    Ok(bytes.unwrap_or(STATED_BYTES_MIN))
}

#[cfg(test)]
mod tests {
    use super::super::tests::load;
    use super::*;

    /// Returns the limits for data, plans and results in MiB.
    fn fitted(limits: &str, node_mebibytes: u64) -> [u64; 3] {
        let text = format!(r#"{{ "processes": {{ "A": {{ "host": "127.0.0.1", "port": 0 }} }}, "limits": {limits} }}"#);
        let mut limits = Config::parse(text, "test").unwrap().limits;
        limits.fit_to(node_mebibytes << 20);
        [limits.data_bytes_max, limits.memory_bytes_max, limits.result_bytes_max].map(|bytes| bytes >> 20)
    }

    #[test]
    fn omitted_limits_follow_the_memory() {
        assert_eq!(fitted("{}", 0), [32, 128, 16]);
        assert_eq!(fitted("{}", 512), [32, 128, 16]);
        assert_eq!(fitted("{}", 4096), [1824, 1024, 128]);
        assert_eq!(fitted("{}", 1 << 20), [8192, 2048, 512]);
    }

    #[test]
    fn explicit_limits_are_kept() {
        assert_eq!(fitted(r#"{ "data_bytes_max": "8GiB" }"#, 512), [8192, 128, 16]);
        assert_eq!(fitted(r#"{ "memory_bytes_max": "4MiB", "result_bytes_max": "1GiB" }"#, 512), [32, 4, 1024]);
    }

    #[test]
    fn counts_the_nodes_of_a_host() {
        let mut config = load("one_host.json");
        assert_eq!(config.nodes_on_host_of(&"A".into()), 6);
        config.processes.get_mut(&"A".into()).unwrap().host = "192.0.2.1".into();
        assert_eq!(config.nodes_on_host_of(&"A".into()), 1);
        assert_eq!(config.nodes_on_host_of(&"B".into()), 5);
    }

    #[test]
    fn stated_memory_must_be_a_plausible_size() {
        assert_eq!(parse_stated_memory("512MiB").unwrap(), 512 << 20);
        assert_eq!(parse_stated_memory("1073741824").unwrap(), 1 << 30);
        for text in ["512", "512MB", "-1", "much"] {
            assert_eq!(parse_stated_memory(text).unwrap_err().problems()[0].path, MEMORY_VARIABLE, "{text}");
        }
    }
}
