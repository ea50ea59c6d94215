//! Cluster configurations for the fairness benchmark: the shipped ones, with the strategy under test and the scenarios'
//! teams.

use std::path::Path;

use overlay::cli::{CliError, Exit};
use overlay_scheduler::fairness;
use serde_json::{Value, json};

use super::data::GeneratedData;
use super::measures::{GREEDY_TEAM, MODEST_TEAM, WEIGHTED_TEAMS};
use crate::nodes;

/// The shape of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FairnessTopology {
    /// The single node of `configs/embedded.json`.
    Embedded,
    /// The six nodes of `configs/one_host.json`.
    SixNodes,
}

/// Validates the name of a fairness strategy.
pub fn parse_strategy(name: &str) -> Result<&'static str, CliError> {
    let mut strategies = fairness::STRATEGIES.iter().map(|entry| entry.name);
    strategies.clone().find(|candidate| *candidate == name).ok_or_else(|| {
        let names = strategies.by_ref().collect::<Vec<_>>().join(", ");
        CliError::new(Exit::USAGE, format!("unknown fairness strategy {name:?}"))
            .hint(format!("available strategies: {names}"))
    })
}

/// Builds the configuration for `topology`. The scenarios' teams are used only for accounting and own no dates.
pub fn configuration(data: &GeneratedData, topology: FairnessTopology, strategy: &str, directory: &Path) -> Value {
    let team = |from: &str, to: &str| json!({ "from": from, "to": to });
    let (mut teams, processes) = match topology {
        FairnessTopology::Embedded => (json!({ "all": team("20200810", "20200924") }), nodes::embedded_nodes()),
        FairnessTopology::SixNodes => (
            json!({ "green": team("20200810", "20200820"), "pink": team("20200821", "20200924") }),
            nodes::one_host_nodes(),
        ),
    };
    for (name, weight) in [(MODEST_TEAM, 1.0), (GREEDY_TEAM, 1.0)].into_iter().chain(WEIGHTED_TEAMS) {
        teams[name] = json!({ "weight": weight as u32 });
    }
    json!({
        "dataset": { "name": "generated", "root": data.root(), "cache": data.cache() },
        "teams": teams,
        "strategies": {
            "forwarding_strategy": "parallel",
            "async_forwarding": true,
            "chunking_strategy": "adaptive",
            "fairness_strategy": strategy,
        },
        "limits": { "queue_capacity": 200, "concurrent_max": 100, "team_concurrent_max": 60 },
        "state_dir": directory.join("state"),
        "processes": processes,
    })
}
