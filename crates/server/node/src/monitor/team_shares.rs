//! Compares the CPU time that each team has recently received with its weighted max-min fair share.
//!
//! A team is *backlogged* if its queue was never empty during the window, or if one of its queries was rejected. Any
//! other team got what it requested, and is due no more than that.
//!
//! See Bertsekas and Gallager, *Data Networks*, section 6.5.2.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use overlay_bench::latency::Latencies;
use overlay_core::Team;
use overlay_core::api::snapshot::TeamSnapshot;
use overlay_core::moment::Moment;
use overlay_results::query_log::millis;
use overlay_scheduler::admission::FlowCounters;
use overlay_scheduler::share::Flow;

/// The period that shares and latencies cover.
pub const WINDOW: Duration = Duration::from_secs(3);

type Counters = BTreeMap<Flow, FlowCounters>;

/// The counters at each snapshot within the window, oldest first.
#[derive(Default)]
pub struct TeamShares(VecDeque<(Moment, Counters)>);

/// One team's entitlement and demand.
struct Claim {
    weight: f64,
    /// The fraction of the CPU time; infinite for a backlogged team.
    demand: f64,
}

impl TeamShares {
    /// Adds the current counters, and describes the configured teams and all other flows.
    pub fn update(
        &mut self,
        weights: impl Iterator<Item = (Team, u32)>,
        counters: &Counters,
        latencies: &[(Flow, Duration)],
        now: Moment,
    ) -> Vec<TeamSnapshot> {
        self.0.retain(|(sampled_at, _)| now.since(*sampled_at) <= WINDOW);
        self.0.push_back((now, counters.clone()));
        let mut flows: BTreeMap<Flow, u32> = counters.keys().map(|flow| (flow.clone(), 1)).collect();
        flows.extend(weights.map(|(team, weight)| (Flow(Some(team)), weight)));

        let of = |counters: &Counters, flow| counters.get(flow).copied().unwrap_or_default();
        let oldest = &self.0[0].1;
        let cpu = |flow| of(counters, flow).cpu_charged.saturating_sub(of(oldest, flow).cpu_charged).as_secs_f64();
        let total_cpu: f64 = flows.keys().map(cpu).sum();
        let claims = flows.iter().map(|(flow, weight)| {
            let is_backlogged = self.0.iter().all(|(_, sample)| of(sample, flow).queued > 0)
                || rejections(&of(counters, flow)) > rejections(&of(oldest, flow));
            Claim {
                weight: f64::from(*weight),
                demand: if is_backlogged { f64::INFINITY } else { cpu(flow) / total_cpu },
            }
        });
        let due = (total_cpu > 0.0).then(|| max_min_shares(&claims.collect::<Vec<_>>()));

        let describe = |(index, (flow, weight)): (usize, (_, &u32))| {
            let current = of(counters, flow);
            let own: Vec<f64> =
                latencies.iter().filter(|(other, _)| other == flow).map(|(_, time)| millis(*time)).collect();
            let own = (!own.is_empty()).then(|| Latencies::from_iter(own));
            TeamSnapshot {
                team: flow.to_string(),
                weight: *weight,
                running: current.active as u64,
                queued: current.queued as u64,
                admitted: current.admitted,
                rejected: rejections(&current),
                cpu_ms: millis(current.cpu_charged),
                share_received: due.as_ref().map(|_| cpu(flow) / total_cpu),
                share_due: due.as_ref().map(|due| due[index]),
                latency_p50_ms: own.as_ref().map(|own| own.percentile(50.0)),
                latency_p99_ms: own.as_ref().map(|own| own.percentile(99.0)),
            }
        };
        flows.iter().enumerate().map(describe).collect()
    }
}

fn rejections(counters: &FlowCounters) -> u64 {
    counters.rejected + counters.displaced
}

/// Divides a capacity of 1 by progressive filling: the smallest demands per weight are met first.
fn max_min_shares(claims: &[Claim]) -> Vec<f64> {
    let mut order: Vec<usize> = (0..claims.len()).collect();
    order.sort_by(|a, b| (claims[*a].demand / claims[*a].weight).total_cmp(&(claims[*b].demand / claims[*b].weight)));
    let mut capacity = 1.0;
    let mut weight = claims.iter().map(|claim| claim.weight).sum::<f64>();
    let mut shares = vec![0.0; claims.len()];
    for index in order {
        let claim = &claims[index];
        shares[index] = claim.demand.min(capacity * claim.weight / weight);
        (capacity, weight) = (capacity - shares[index], weight - claim.weight);
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the shares received and due of teams with the given weight, CPU seconds and queue length.
    fn shares(teams: &[(u32, u64, usize)], elapsed: Duration) -> Vec<Option<(f64, f64)>> {
        let name = |index: usize| Team::from(index.to_string().as_str());
        let weights = || teams.iter().enumerate().map(|(index, team)| (name(index), team.0));
        let counters = |progress: u64| {
            let flows = teams.iter().enumerate().map(|(index, &(_, seconds, queued))| {
                let cpu_charged = Duration::from_secs(seconds * progress);
                (Flow(Some(name(index))), FlowCounters { cpu_charged, queued, ..FlowCounters::default() })
            });
            flows.collect()
        };
        let mut shares = TeamShares::default();
        shares.update(weights(), &counters(0), &[], Moment::START);
        let snapshots = shares.update(weights(), &counters(1), &[], Moment::after(elapsed));
        snapshots.iter().map(|team| team.share_received.zip(team.share_due)).collect()
    }

    #[test]
    fn backlogged_teams_are_due_the_rest_by_weight() {
        let expected = [Some((0.75, 0.21875)), Some((0.125, 0.65625)), Some((0.125, 0.125)), Some((0.0, 0.0))];
        assert_eq!(shares(&[(1, 6, 5), (3, 1, 5), (1, 1, 0), (9, 0, 0)], WINDOW), expected);
    }

    #[test]
    fn a_team_without_a_queue_can_exceed_its_share() {
        assert_eq!(shares(&[(1, 3, 0), (1, 1, 5)], WINDOW), [Some((0.75, 0.5)), Some((0.25, 0.5))]);
    }

    #[test]
    fn shares_are_unknown_without_recent_work() {
        assert_eq!(shares(&[(1, 0, 0)], WINDOW), [None]);
        assert_eq!(shares(&[(1, 6, 0)], WINDOW * 2), [None]);
    }
}
