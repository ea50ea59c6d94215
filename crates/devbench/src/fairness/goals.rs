//! The target value of each fairness metric.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::measures::{
    Costs, EqualTeamsMetrics, GroupingMetrics, HostileClientMetrics, NoisyNeighborMetrics, OverloadMetrics, Protocol,
    ProtocolShares, Runs, WeightMetrics,
};

/// Memory usage during the `slow_reader` scenario.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct MemoryUsage {
    /// Peak resident memory of all nodes together.
    pub rss_bytes_max: u64,
    /// Resident memory before the scenario, plus the memory limit for results.
    pub budget_bytes: u64,
}

/// All metrics of one strategy. Scenarios that did not run are absent.
#[derive(Debug, Clone, Default)]
pub struct StrategyMetrics {
    pub equal_10x: Option<EqualTeamsMetrics>,
    pub equal_100x: Option<EqualTeamsMetrics>,
    pub grouping: Option<GroupingMetrics>,
    pub weights: Option<WeightMetrics>,
    pub protocols: BTreeMap<Protocol, ProtocolShares>,
    pub overload: Option<OverloadMetrics>,
    pub slow_reader: Option<NoisyNeighborMetrics>,
    pub costly_sql: Option<NoisyNeighborMetrics>,
    pub hostile_clients: Option<HostileClientMetrics>,
    pub memory: Option<MemoryUsage>,
    pub goodput_ratio_fifo: Option<f64>,
    pub freed_p99_ms: Option<f64>,
}

impl StrategyMetrics {
    /// Computes the metrics. The caller supplies `costs`, so that different strategies are measured on the same scale.
    pub fn compute(runs: &Runs, costs: Costs, memory: Option<MemoryUsage>) -> StrategyMetrics {
        StrategyMetrics {
            equal_10x: runs.equal_10x(costs),
            equal_100x: runs.equal_100x(costs),
            grouping: runs.grouping(costs),
            weights: runs.weights(costs),
            protocols: runs.protocols(),
            overload: runs.overload(),
            slow_reader: runs.slow_reader(),
            costly_sql: runs.costly_sql(),
            hostile_clients: runs.hostile_clients(),
            memory,
            goodput_ratio_fifo: runs.goodput_ratio_fifo(costs),
            freed_p99_ms: runs.freed_p99_ms(),
        }
    }

    /// Returns the metrics as a JSON object keyed by scenario.
    pub fn to_json(&self) -> Map<String, Value> {
        let mut object = Map::new();
        let mut add = |key: &str, value: Value| {
            if !value.is_null() {
                object.insert(key.to_owned(), value);
            }
        };
        add("equal_10x", json!(self.equal_10x));
        add("equal_100x", json!(self.equal_100x));
        add("grouping", json!(self.grouping));
        add("weights", json!(self.weights));
        add("protocols", json!(Some(&self.protocols).filter(|protocols| !protocols.is_empty())));
        add("overload", json!(self.overload));
        let mut slow_reader = json!(self.slow_reader);
        if let (Some(memory), Some(fields)) = (self.memory, slow_reader.as_object_mut()) {
            fields.insert("rss_bytes_max".to_owned(), json!(memory.rss_bytes_max));
            fields.insert("rss_bytes_budget".to_owned(), json!(memory.budget_bytes));
        }
        add("slow_reader", slow_reader);
        add("strangers", json!(self.hostile_clients));
        add("costly_sql", json!(self.costly_sql));
        add(
            "conservation",
            self.goodput_ratio_fifo.map_or(Value::Null, |ratio| json!({ "goodput_ratio_fifo": ratio })),
        );
        add("cancel", self.freed_p99_ms.map_or(Value::Null, |ms| json!({ "freed_p99_ms": ms })));
        object
    }

    /// Returns the goals of all scenarios that ran.
    pub fn goals(&self) -> Vec<Goal> {
        let mut goals = Vec::new();
        for (scenario, equal) in [("equal_10x", &self.equal_10x), ("equal_100x", &self.equal_100x)] {
            let Some(equal) = equal else { continue };
            let baseline_ms = equal.victim_small_alone_p99_ms;
            goals.extend([
                Goal::at_least(scenario, "jain_1s", equal.jain_1s, 0.98),
                Goal::at_least(scenario, "min_max_share", equal.min_max_share, 0.95),
                Goal::at_most(
                    scenario,
                    "victim_small_p99_ms",
                    equal.victim_small_p99_ms,
                    (1.5 * baseline_ms).max(baseline_ms + 5.0),
                ),
                Goal::at_most(scenario, "victim_scan_p99_ratio", equal.victim_scan_p99_ratio, 2.2),
            ]);
        }
        if let Some(grouping) = &self.grouping {
            let bound = 1.5 * grouping.victim_small_alone_p99_ms + 5.0;
            goals.extend([
                Goal::at_least("grouping", "jain_1s", grouping.jain_1s, 0.98),
                Goal::at_least("grouping", "min_max_share", grouping.min_max_share, 0.95),
                Goal::at_most("grouping", "victim_small_p99_ms", grouping.victim_small_p99_ms, bound),
            ]);
        }
        if let Some(weights) = &self.weights {
            goals.push(Goal::at_most("weights", "max_share_error", weights.max_share_error, 0.05));
        }
        for (protocol, shares) in &self.protocols {
            let [jain, min_max] = match protocol {
                Protocol::Own => ["own.jain_1s", "own.min_max_share"],
                Protocol::Http => ["http.jain_1s", "http.min_max_share"],
                Protocol::FlightSql => ["flight_sql.jain_1s", "flight_sql.min_max_share"],
            };
            goals.push(Goal::at_least("protocols", jain, shares.jain_1s, 0.98));
            goals.push(Goal::at_least("protocols", min_max, shares.min_max_share, 0.95));
        }
        if let Some(overload) = &self.overload {
            let recovery = overload.recovery_s.unwrap_or(f64::INFINITY);
            goals.extend([
                Goal::at_least("overload", "goodput_ratio_5x", overload.goodput_ratio_5x, 0.95),
                Goal::at_most("overload", "refuse_p99_ms", overload.reject_p99_ms, 10.0),
                Goal::at_most("overload", "recovery_s", recovery, 5.0),
            ]);
        }
        if let Some(slow_reader) = &self.slow_reader {
            goals.push(Goal::at_most("slow_reader", "others_p99_ratio", slow_reader.others_p99_ratio, 1.2));
        }
        if let Some(memory) = self.memory {
            let peak = memory.rss_bytes_max as f64;
            let budget = memory.budget_bytes as f64;
            goals.push(Goal::at_most("slow_reader", "rss_bytes_max", peak, budget));
        }
        if let Some(hostile) = &self.hostile_clients {
            goals.extend([
                Goal::at_most("strangers", "idle_p99_ratio", hostile.idle_p99_ratio, 1.2),
                Goal::at_most("strangers", "unread_p99_ratio", hostile.unread_p99_ratio, 1.2),
                Goal::at_most("strangers", "rubbish_p99_ratio", hostile.malformed_p99_ratio, 1.2),
                Goal::at_most("strangers", "others_lost", hostile.others_lost as f64, 0.0),
            ]);
        }
        if let Some(costly) = &self.costly_sql {
            let bound = |baseline_ms: f64| 2.0 * baseline_ms + 20.0;
            goals.extend([
                Goal::at_most(
                    "costly_sql",
                    "others_scan_p99_ms",
                    costly.others_scan_p99_ms,
                    bound(costly.others_scan_baseline_p99_ms),
                ),
                Goal::at_most(
                    "costly_sql",
                    "others_p99_ms",
                    costly.others_p99_ms,
                    bound(costly.others_baseline_p99_ms),
                ),
                Goal::at_most("costly_sql", "others_lost", costly.others_lost as f64, 0.0),
            ]);
        }
        if let Some(ratio) = self.goodput_ratio_fifo {
            goals.push(Goal::at_least("conservation", "goodput_ratio_fifo", ratio, 0.97));
        }
        if let Some(ms) = self.freed_p99_ms {
            goals.push(Goal::at_most("cancel", "freed_p99_ms", ms, 100.0));
        }
        goals
    }
}

/// A measured value and the bound that it must meet.
#[derive(Debug, Clone, PartialEq)]
pub struct Goal {
    pub scenario: &'static str,
    pub key: &'static str,
    pub value: f64,
    pub bound: f64,
    /// Whether the bound is a minimum rather than a maximum.
    pub is_minimum: bool,
}

impl Goal {
    pub fn at_least(scenario: &'static str, key: &'static str, value: f64, bound: f64) -> Goal {
        Goal { scenario, key, value, bound, is_minimum: true }
    }

    pub fn at_most(scenario: &'static str, key: &'static str, value: f64, bound: f64) -> Goal {
        Goal { scenario, key, value, bound, is_minimum: false }
    }

    /// Returns whether the value meets the bound. NaN never does.
    pub fn is_met(&self) -> bool {
        if self.is_minimum { self.value >= self.bound } else { self.value <= self.bound }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_inclusive_and_nan_fails() {
        let check = |goal: Goal, met| assert_eq!(goal.is_met(), met, "{goal:?}");
        check(Goal::at_least("s", "k", 0.98, 0.98), true);
        check(Goal::at_least("s", "k", 0.97, 0.98), false);
        check(Goal::at_most("s", "k", 10.0, 10.0), true);
        check(Goal::at_most("s", "k", 10.1, 10.0), false);
        check(Goal::at_least("s", "k", f64::NAN, 0.98), false);
        check(Goal::at_most("s", "k", f64::NAN, 0.98), false);
        check(Goal::at_most("s", "k", f64::INFINITY, 5.0), false);
    }

    #[test]
    fn small_query_bound_scales_with_baseline_latency() {
        let equal = |baseline_ms: f64| EqualTeamsMetrics {
            jain_1s: 1.0,
            jain_1s_worst: 1.0,
            min_max_share: 1.0,
            min_max_share_worst: 1.0,
            victim_small_p99_ms: 15.0,
            victim_small_alone_p99_ms: baseline_ms,
            victim_scan_p99_ms: 2.0,
            victim_scan_alone_p99_ms: 1.0,
            victim_scan_p99_ratio: 2.0,
        };
        let bound = |baseline_ms| {
            let metrics = StrategyMetrics { equal_10x: Some(equal(baseline_ms)), ..StrategyMetrics::default() };
            metrics.goals().iter().find(|goal| goal.key == "victim_small_p99_ms").map(|goal| goal.bound)
        };
        assert_eq!((bound(2.0), bound(10.0), bound(20.0)), (Some(7.0), Some(15.0), Some(30.0)));
    }
}
