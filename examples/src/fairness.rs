//! Scores fairness strategies in the scheduler's [`simulator`], which states the cost model.
//!
//! Two teams with four clients each send queries to a node with two cores for two seconds. CPU shares cover that
//! period. Latencies cover the queries that were not rejected.

use std::time::Duration;

use fastrand::Rng;
use overlay_scheduler::fairness::simulator::{self, SimWorkload};
use overlay_scheduler::fairness::{Fairness, STRATEGIES, contract};

use crate::table::Column;
use crate::{Make, Scores, Table, millis};

const CORES: usize = 2;
const DURATION: Duration = Duration::from_secs(2);

const WORKLOADS: [(&str, [SimWorkload; 2]); 2] = [
    (
        "Noisy neighbour: green asks for 30% of the CPU and pink for 500%, with equal weights",
        [
            SimWorkload { name: "green", weight: 1, clients: 4, load: 0.3, zones: 1..=4, burst: 1 },
            SimWorkload { name: "pink", weight: 1, clients: 4, load: 5.0, zones: 1..=40, burst: 1 },
        ],
    ),
    (
        "Weights: both ask for 200% of the CPU; green has weight 3 and small queries, and is due 75%",
        [
            SimWorkload { name: "green", weight: 3, clients: 4, load: 2.0, zones: 1..=10, burst: 1 },
            SimWorkload { name: "pink", weight: 1, clients: 4, load: 2.0, zones: 20..=60, burst: 1 },
        ],
    ),
];

const COLUMNS: &[Column] =
    &[("green CPU (%)", 1), ("pink CPU (%)", 1), ("green p99 (ms)", 1), ("green rejected (%)", 1), ("Jain's index", 3)];

/// Checks the contract of a strategy and compares it with the built-in ones.
pub fn score(make: Make<dyn Fairness>, seed: u64) -> Scores {
    contract::check(make)?;
    let table = |(title, teams): &(&'static str, [SimWorkload; 2])| {
        let strategies = STRATEGIES.iter().map(|entry| entry.make).chain([make]);
        let rows = strategies.map(|make| Ok((make().name(), measure(make(), teams, seed)?)));
        Ok(Table { title, columns: COLUMNS, rows: rows.collect::<Result<_, String>>()? })
    };
    WORKLOADS.iter().map(table).collect()
}

fn measure(strategy: Box<dyn Fairness>, teams: &[SimWorkload; 2], seed: u64) -> Result<Vec<f64>, String> {
    let [green, pink] = teams;
    let arrivals = simulator::generate_arrivals(teams, CORES, DURATION, &mut Rng::with_seed(seed));
    let outcome = simulator::simulate(strategy, CORES, &arrivals, DURATION)?;
    let received = outcome.service_by_window.first().cloned().unwrap_or_default();
    let cpu_percent = |team: &SimWorkload| {
        received.get(&team.flow()).map_or(0.0, |time| 100.0 * time.div_duration_f64(DURATION) / CORES as f64)
    };
    let due = simulator::ideal_service(teams, CORES, &arrivals, DURATION, 1);
    let latencies = simulator::team_latencies(&outcome, &arrivals, green.name);
    let sent = arrivals.iter().filter(|request| request.share.flow == green.flow()).count();
    let rejected_percent = 100.0 * (sent - latencies.len()) as f64 / sent as f64;
    Ok(vec![
        cpu_percent(green),
        cpu_percent(pink),
        millis(simulator::percentile(latencies, 99)),
        rejected_percent,
        simulator::jain_index(&received, &due[0], teams),
    ])
}
