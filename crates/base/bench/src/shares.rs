//! Computes the service that each team received in each second, and the service that would have been fair.
//!
//! *Received service.* A successful request counts as the cost of its query kind. The cost is spread evenly over the
//! time in which the request executed on the Leader, excluding queueing. Rejected and aborted requests count as zero,
//! even if they used resources.
//!
//! *Fair service.* An ideal fluid server provides the same total service per second as the real one. In steps of one
//! millisecond, it divides that service among the backlogged teams by weighted max-min fairness. A request joins its
//! team's backlog when it is due.
//!
//! A team with low demand is thus measured against its demand, and a greedy team against the remaining capacity. Window
//! boundaries and long requests do not show up as unfairness. Whether the total is high enough is checked separately,
//! by the `conservation` scenario of `benches/fairness.py`.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;

use crate::record::{Record, Status};
use crate::workload::SECONDS_MAX;

const STEPS_PER_WINDOW: usize = 1000;
const WINDOW_US: f64 = 1e6;

/// One value per team and one-second window.
type PerWindow = BTreeMap<Arc<str>, Vec<f64>>;

/// How the service of a run was divided between its teams.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Shares {
    /// Each team's mean service per second, in seconds of the whole machine.
    pub received: BTreeMap<Arc<str>, f64>,
    /// Received service compared with that of the fluid server.
    pub by_demand: FairnessIndices,
    /// Received service compared with the teams' weights. Use this if all teams are always backlogged.
    pub by_weight: FairnessIndices,
}

impl Shares {
    /// Computes the shares. `costs` has the seconds of the whole machine that each kind of query takes, and `weights`
    /// the weight of each team. Both default to 1.
    ///
    /// # Errors
    ///
    /// Fails if the measurement period is longer than a day.
    pub fn from_records(
        records: &[Record],
        costs: &BTreeMap<&str, f64>,
        weights: &BTreeMap<&str, f64>,
    ) -> Result<Shares, String> {
        let last_due_us = records.iter().map(|record| record.due_us).max().unwrap_or(0).max(0);
        let seconds = (last_due_us as f64 / WINDOW_US).ceil();
        if seconds > SECONDS_MAX {
            return Err(format!("the requests span {seconds} s, but the limit is {SECONDS_MAX} s"));
        }
        let windows = seconds as usize;
        let records: Vec<&Record> = records.iter().collect();
        let cost = |record: &Record| costs.get(&*record.kind).copied().unwrap_or(1.0);
        let received = received_service(&records, cost, windows);
        let weight = |team: &str| weights.get(team).copied().unwrap_or(1.0);
        let weighted = received.keys().map(|team| (Arc::clone(team), vec![weight(team); windows])).collect();
        let mean = |service: &[f64]| service.iter().sum::<f64>() / seconds.max(1.0);
        Ok(Shares {
            received: received.iter().map(|(team, service)| (Arc::clone(team), mean(service))).collect(),
            by_demand: fairness_indices(&received, &fair_service(&records, cost, weights, &received)),
            by_weight: fairness_indices(&received, &weighted),
        })
    }
}

/// Returns the service that each team received. `cost` returns the cost of a request in seconds of the whole machine.
fn received_service(records: &[&Record], cost: impl Fn(&Record) -> f64, windows: usize) -> PerWindow {
    let mut received = PerWindow::new();
    for record in records {
        let shares = received.entry(Arc::clone(&record.team)).or_insert_with(|| vec![0.0; windows]);
        if record.status != Status::Ok {
            continue;
        }
        // A request with no measurable duration counts in the window in which it finished.
        let duration_us = (record.run_us as f64).max(1.0);
        let end = record.end_us as f64;
        for (window, share) in shares.iter_mut().enumerate() {
            let from = window as f64 * WINDOW_US;
            let overlap = (end.min(from + WINDOW_US) - (end - duration_us).max(from)).max(0.0);
            *share += cost(record) * overlap / duration_us;
        }
    }
    received
}

/// Returns the service that the fluid server would have provided. Teams missing from `weights` have weight 1.
fn fair_service(
    records: &[&Record],
    cost: impl Fn(&Record) -> f64,
    weights: &BTreeMap<&str, f64>,
    received: &PerWindow,
) -> PerWindow {
    let teams: Vec<&Arc<str>> = received.keys().collect();
    let weight: Vec<f64> = teams.iter().map(|team| weights.get(&***team).copied().unwrap_or(1.0)).collect();
    let windows = received.values().map(Vec::len).max().unwrap_or(0);
    let mut due: Vec<(i64, usize, f64)> = records
        .iter()
        .filter_map(|record| {
            let team = teams.iter().position(|team| **team == record.team)?;
            Some((record.due_us, team, cost(record)))
        })
        .collect();
    due.sort_by_key(|(due_us, ..)| *due_us);
    let mut due = due.into_iter().peekable();

    let mut backlog = vec![0.0; teams.len()];
    let mut served = vec![vec![0.0; windows]; teams.len()];
    // Warm-up requests were served during the warm-up or are too old to count.
    while due.next_if(|(due_us, ..)| *due_us < 0).is_some() {}
    for window in 0..windows {
        let capacity: f64 = received.values().map(|shares| shares[window]).sum();
        for step in 0..STEPS_PER_WINDOW {
            let now = ((window * STEPS_PER_WINDOW + step) as f64 * WINDOW_US / STEPS_PER_WINDOW as f64) as i64;
            while let Some((_, team, work)) = due.next_if(|(due_us, ..)| *due_us <= now) {
                backlog[team] += work;
            }
            let shares = max_min_shares(capacity / STEPS_PER_WINDOW as f64, &backlog, &weight);
            for (team, share) in shares.into_iter().enumerate() {
                backlog[team] -= share;
                served[team][window] += share;
            }
        }
    }
    teams.into_iter().cloned().zip(served).collect()
}

/// Divides `amount` by weighted max-min fairness (progressive filling). No share exceeds its demand.
fn max_min_shares(amount: f64, demands: &[f64], weights: &[f64]) -> Vec<f64> {
    let mut shares = vec![0.0; demands.len()];
    let mut remaining = amount;
    let mut unmet: Vec<usize> = (0..demands.len()).filter(|index| demands[*index] > 0.0).collect();
    // Each round either satisfies at least one demand or distributes the remainder.
    while !unmet.is_empty() && remaining > 0.0 {
        let per_weight = remaining / unmet.iter().map(|index| weights[*index]).sum::<f64>();
        let (satisfied, unsatisfied): (Vec<usize>, Vec<usize>) =
            unmet.iter().partition(|index| demands[**index] <= per_weight * weights[**index]);
        if satisfied.is_empty() {
            unsatisfied.iter().for_each(|index| shares[*index] = per_weight * weights[*index]);
            break;
        }
        for index in satisfied {
            shares[index] = demands[index];
            remaining -= demands[index];
        }
        unmet = unsatisfied;
    }
    shares
}

/// Fairness indices over all windows: the mean and the worst value of each.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct FairnessIndices {
    pub jain: f64,
    pub jain_worst: f64,
    pub min_max: f64,
    pub min_max_worst: f64,
}

/// Computes fairness indices from each team's ratio of received to fair service per window. Windows without any fair
/// service are skipped; if all are, the indices are 0.
fn fairness_indices(received: &PerWindow, ideal: &PerWindow) -> FairnessIndices {
    let windows = ideal.values().map(Vec::len).max().unwrap_or(0);
    let ratios = (0..windows).filter_map(|window| {
        let ratio_for = |team: &Arc<str>| {
            let fair = ideal[team][window];
            (fair > 1e-9).then(|| received.get(team).map_or(0.0, |shares| shares[window]) / fair)
        };
        let ratios: Vec<f64> = ideal.keys().filter_map(ratio_for).collect();
        (!ratios.is_empty()).then_some(ratios)
    });
    let (jain_values, min_max_values): (Vec<f64>, Vec<f64>) =
        ratios.map(|ratios| (jain_index(&ratios), min_max_ratio(&ratios))).unzip();
    if jain_values.is_empty() {
        return FairnessIndices { jain: 0.0, jain_worst: 0.0, min_max: 0.0, min_max_worst: 0.0 };
    }
    let mean = |numbers: &[f64]| numbers.iter().sum::<f64>() / numbers.len() as f64;
    let worst = |numbers: &[f64]| numbers.iter().copied().fold(f64::INFINITY, f64::min);
    FairnessIndices {
        jain: mean(&jain_values),
        jain_worst: worst(&jain_values),
        min_max: mean(&min_max_values),
        min_max_worst: worst(&min_max_values),
    }
}

/// Returns Jain's index: 1 if all shares are equal, and 1/n if one has everything. Returns 1 for empty or all-zero
/// input.
fn jain_index(shares: &[f64]) -> f64 {
    let sum: f64 = shares.iter().sum();
    let squares: f64 = shares.iter().map(|share| share * share).sum();
    if squares == 0.0 { 1.0 } else { sum * sum / (shares.len() as f64 * squares) }
}

/// Returns the minimum share divided by the maximum. Returns 1 for empty or all-zero input.
fn min_max_ratio(shares: &[f64]) -> f64 {
    let max = shares.iter().copied().fold(0.0, f64::max);
    let min = shares.iter().copied().fold(f64::INFINITY, f64::min);
    if max == 0.0 { 1.0 } else { min / max }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::ok_record;

    fn assert_close(actual: &[f64], expected: &[f64]) {
        let is_close = actual.len() == expected.len() && actual.iter().zip(expected).all(|(a, b)| (a - b).abs() < 1e-6);
        assert!(is_close, "{actual:?} is not {expected:?}");
    }

    #[test]
    fn computes_jain_and_min_max_indices() {
        let close = |a: f64, b: f64| assert!((a - b).abs() < 1e-12, "{a} is not {b}");
        close(jain_index(&[3.0, 3.0, 3.0]), 1.0);
        close(jain_index(&[1.0, 0.0, 0.0, 0.0]), 0.25);
        close(jain_index(&[1.0, 2.0]), 0.9);
        close(jain_index(&[]), 1.0);
        close(jain_index(&[0.0, 0.0]), 1.0);
        close(min_max_ratio(&[0.5, 1.0, 2.0]), 0.25);
        close(min_max_ratio(&[0.0, 1.0]), 0.0);
        close(min_max_ratio(&[4.0]), 1.0);
        close(min_max_ratio(&[]), 1.0);
        close(min_max_ratio(&[0.0]), 1.0);
    }

    #[test]
    fn max_min_respects_demands_and_weights() {
        let check = |amount, demands: &[f64], weights: &[f64], expected: &[f64]| {
            assert_close(&max_min_shares(amount, demands, weights), expected);
        };
        check(10.0, &[2.0, 8.0], &[1.0, 1.0], &[2.0, 8.0]);
        check(10.0, &[2.0, 80.0], &[1.0, 1.0], &[2.0, 8.0]);
        check(10.0, &[50.0, 80.0], &[1.0, 1.0], &[5.0, 5.0]);
        check(7.0, &[50.0, 80.0, 50.0], &[1.0, 2.0, 4.0], &[1.0, 2.0, 4.0]);
        check(7.0, &[50.0, 80.0, 1.0], &[1.0, 2.0, 4.0], &[2.0, 4.0, 1.0]);
        check(7.0, &[50.0, 80.0, 3.0], &[1.0, 2.0, 4.0], &[4.0 / 3.0, 8.0 / 3.0, 3.0]);
        check(10.0, &[1.0, 2.0], &[1.0, 1.0], &[1.0, 2.0]);
        check(10.0, &[0.0, 0.0], &[1.0, 1.0], &[0.0, 0.0]);
        check(0.0, &[1.0, 1.0], &[1.0, 1.0], &[0.0, 0.0]);
        check(1.0, &[], &[], &[]);
    }

    #[test]
    fn request_cost_is_spread_over_its_windows() {
        let records = [
            ok_record("a", "q", 500, 1500),
            ok_record("a", "q", 2000, 2100),
            ok_record("b", "q", -100, 100),
            ok_record("b", "q", 0, 9),
        ];
        let rejected = Record { status: Status::Rejected, ..records[3].clone() };
        let all: Vec<&Record> = records[..3].iter().chain([&rejected]).collect();
        let service = received_service(&all, |_| 2.0, 3);
        assert_close(&service["a"], &[1.0, 1.0, 2.0]);
        assert_close(&service["b"], &[1.0, 0.0, 0.0]);
    }

    /// Simulates two teams: `a` offers 40 requests per second, and `b` saturates the server. `served` is how many of
    /// the 100 requests served per second belong to `a`.
    fn simulate(served: i64) -> FairnessIndices {
        let mut records = Vec::new();
        for second in 0..3 {
            for index in 0..40 {
                let due = second * 1000 + index * 25;
                let mut record = ok_record("a", "q", due, due + 10);
                if index >= served {
                    record.status = Status::Rejected;
                }
                records.push(record);
            }
            for index in 0..1000 {
                let due = second * 1000 + index;
                let mut record = ok_record("b", "q", due, due + 10);
                if index % 10 != 0 || index / 10 >= 100 - served {
                    record.status = Status::Rejected;
                }
                records.push(record);
            }
        }
        let all: Vec<&Record> = records.iter().collect();
        let received = received_service(&all, |_| 0.01, 3);
        let ideal = fair_service(&all, |_| 0.01, &BTreeMap::new(), &received);
        fairness_indices(&received, &ideal)
    }

    #[test]
    fn meeting_the_demand_of_a_modest_team_is_fair() {
        let fair = simulate(40);
        assert!(fair.jain > 0.999 && fair.min_max > 0.95, "{fair:?}");
        let unfair = simulate(4);
        assert!(unfair.jain < 0.75 && unfair.min_max < 0.1, "{unfair:?}");
        assert!(unfair.jain_worst <= unfair.jain && unfair.min_max_worst <= unfair.min_max);
    }

    #[test]
    fn fair_service_follows_weights() {
        let mut records = Vec::new();
        for index in 0..500 {
            records.push(ok_record("light", "q", index * 2, index * 2 + 1));
            records.push(ok_record("heavy", "q", index * 2, index * 2 + 1));
        }
        let all: Vec<&Record> = records.iter().collect();
        let mut received = PerWindow::new();
        received.insert("light".into(), vec![2.0]);
        received.insert("heavy".into(), vec![6.0]);
        let weights = BTreeMap::from([("light", 1.0), ("heavy", 3.0)]);
        let service = fair_service(&all, |_| 1.0, &weights, &received);
        assert_close(&service["light"], &[2.0]);
        assert_close(&service["heavy"], &[6.0]);
        assert!(fairness_indices(&received, &service).jain > 0.999_999);
    }

    #[test]
    fn shares_account_for_costs_and_weights() {
        // In each of two seconds, `a` completes 50 cheap queries and `b` completes 25 that cost twice as much.
        let cheap = (0..100).map(|n| ok_record("a", "cheap", n * 20, n * 20 + 20));
        let costly = (0..50).map(|n| ok_record("b", "costly", n * 40, n * 40 + 40));
        let records: Vec<Record> = cheap.chain(costly).collect();
        let costs = BTreeMap::from([("cheap", 0.01), ("costly", 0.02)]);
        let equal = Shares::from_records(&records, &costs, &BTreeMap::new()).unwrap();
        assert_close(&[equal.received["a"], equal.received["b"], equal.by_weight.min_max], &[0.5, 0.5, 1.0]);
        let weighted = Shares::from_records(&records, &costs, &BTreeMap::from([("b", 2.0)])).unwrap();
        assert_close(&[weighted.by_weight.min_max, weighted.by_weight.jain], &[0.5, 0.9]);
    }

    #[test]
    fn empty_input_scores_zero() {
        assert_eq!(fairness_indices(&PerWindow::new(), &PerWindow::new()).jain, 0.0);
    }
}
