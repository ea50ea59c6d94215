//! Cluster configurations for the engine workloads: the shipped configurations, adapted to the dates of the dataset.

use overlay_core::Date;
use serde_json::{Value, json};

use super::ingest::BenchDataset;
use crate::nodes;
use crate::run_directory::RunDirectory;

/// The shape of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EngineTopology {
    /// The six nodes of `configs/one_host.json`. As in that file, the first team stores a quarter of the days.
    OneHost,
    /// A single node that stores either all of the data or none.
    Single { holds_data: bool },
}

/// Builds the JSON configuration for the dataset.
pub fn configuration(dataset: &BenchDataset, run_dir: &RunDirectory, topology: EngineTopology) -> Value {
    let first = dataset.dates[0];
    let last = dataset.dates[dataset.dates.len() - 1];
    // If there is only one day, the second team gets the following day, which has no files.
    let second_team_start = dataset.dates.get((dataset.dates.len() / 4).max(1)).copied().unwrap_or(last.next());
    let day_before = |date: Date| Date::from_unix_seconds(date.unix_seconds() - 86_400).unwrap_or(date);
    let team = |from: Date, to: Date| json!({ "from": from.to_string(), "to": to.to_string(), "weight": 1 });
    let (teams, processes) = match topology {
        EngineTopology::OneHost => (
            json!({ "green": team(first, day_before(second_team_start)), "pink": team(second_team_start, last.max(second_team_start)) }),
            nodes::one_host_nodes(),
        ),
        // To keep the node empty, give its team a day that has no files.
        EngineTopology::Single { holds_data: false } => {
            (json!({ "all": team(last.next(), last.next()) }), nodes::embedded_nodes())
        }
        EngineTopology::Single { holds_data: true } => (json!({ "all": team(first, last) }), nodes::embedded_nodes()),
    };
    let state_dir = match topology {
        EngineTopology::OneHost => "state",
        EngineTopology::Single { holds_data: true } => "state-loaded",
        EngineTopology::Single { holds_data: false } => "state-empty",
    };
    json!({
        "dataset": { "name": dataset.name, "root": dataset.root, "cache": run_dir.cache() },
        "teams": teams,
        "strategies": {
            "forwarding_strategy": "parallel",
            "async_forwarding": true,
            "chunking_strategy": "adaptive",
            "fairness_strategy": "strict",
        },
        "state_dir": run_dir.path().join(state_dir),
        "processes": processes,
    })
}
