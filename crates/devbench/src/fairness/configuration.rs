//! Cluster configurations for the fairness benchmark: the shipped ones, with the strategy under test and the scenarios'
//! teams.

use std::path::Path;

use overlay::cli::{CliError, Exit};
use overlay_scheduler::fairness;
use serde_json::{Value, json};

use super::data::GeneratedData;
use super::measures::{GREEDY, MODEST, WEIGHTED};
use crate::nodes;

/// The shape of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FairnessNodes {
    /// The single node of `configs/embedded.json`.
    Embedded,
    /// The six nodes of `configs/one_host.json`.
    Six,
}

/// Validates the name of a fairness strategy.
pub fn strategy(name: &str) -> Result<&'static str, CliError> {
    let mut known = fairness::STRATEGIES.iter().map(|line| line.name);
    known.clone().find(|known| *known == name).ok_or_else(|| {
        let names = known.by_ref().collect::<Vec<_>>().join(", ");
        CliError::new(Exit::USAGE, format!("unknown fairness strategy {name:?}"))
            .hint(format!("available strategies: {names}"))
    })
}

/// Builds the configuration for `shape`. The scenarios' teams are used only for accounting and own no dates.
pub fn configuration(data: &GeneratedData, shape: FairnessNodes, strategy: &str, directory: &Path) -> Value {
    let team = |from: &str, to: &str| json!({ "from": from, "to": to });
    let (mut teams, processes) = match shape {
        FairnessNodes::Embedded => (json!({ "all": team("20200810", "20200924") }), nodes::embedded()),
        FairnessNodes::Six => {
            (json!({ "green": team("20200810", "20200820"), "pink": team("20200821", "20200924") }), nodes::one_host())
        }
    };
    for (name, weight) in [(MODEST, 1.0), (GREEDY, 1.0)].into_iter().chain(WEIGHTED) {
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
