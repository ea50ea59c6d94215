//! A discrete-event simulation of one node, using the real admission controller and CPU scheduler with simulated cores
//! and teams. The tests and the programs in `examples/` share it.
//!
//! Scanning a zone takes [`ZONE_SCAN_TIME`] on one core, and nothing else costs time. Queries have no deadline, and
//! rejected queries are not retried. The node has the default limits.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use overlay_core::api::query_id::QueryId;
use overlay_core::moment::Moment;

use super::{Cost, CpuOrder, Fairness, Flow, Share};
use crate::admission::{Admission, AdmissionLimits};
use crate::cpu_scheduler::{CpuScheduler, Ticket};

/// The CPU time that one zone costs.
pub const ZONE_SCAN_TIME: Duration = Duration::from_millis(1);
const NEVER: Moment = Moment::after(Duration::MAX);

/// The workload of one team.
#[derive(Debug, Clone)]
pub struct SimWorkload {
    pub name: &'static str,
    pub weight: u32,
    pub clients: u64,
    /// The requested CPU time, as a fraction of the node's capacity.
    pub load: f64,
    /// The range of the number of zones per query.
    pub zones: std::ops::RangeInclusive<u32>,
    /// The number of queries that arrive together.
    pub burst: u32,
}

impl SimWorkload {
    /// Returns the flow to which the team's queries are charged.
    pub fn flow(&self) -> Flow {
        Flow(Some(self.name.into()))
    }
}

/// One query.
#[derive(Debug, Clone)]
pub struct SimRequest {
    pub arrived_at: Moment,
    pub share: Share,
    pub zones: u32,
}

/// Generates the queries of all teams in arrival order. Bursts arrive as a Poisson process.
pub fn generate_arrivals(
    workloads: &[SimWorkload],
    cores: usize,
    duration: Duration,
    random: &mut Rng,
) -> Vec<SimRequest> {
    let mut arrivals = Vec::new();
    for workload in workloads {
        let mean_zones = f64::from(workload.zones.start() + workload.zones.end()) / 2.0;
        let queries_per_second = workload.load * cores as f64 / (mean_zones * ZONE_SCAN_TIME.as_secs_f64());
        let mean_gap = f64::from(workload.burst) / queries_per_second.max(1e-9);
        let mut arrival_seconds = 0.0;
        loop {
            arrival_seconds -= (1.0 - random.f64()).ln() * mean_gap;
            if arrival_seconds >= duration.as_secs_f64() {
                break;
            }
            for _ in 0..workload.burst {
                let share = Share {
                    flow: workload.flow(),
                    client: random.u64(0..workload.clients),
                    query: QueryId(0),
                    weight: workload.weight,
                };
                arrivals.push(SimRequest {
                    arrived_at: Moment::after(Duration::from_secs_f64(arrival_seconds)),
                    share,
                    zones: random.u32(workload.zones.clone()),
                });
            }
        }
    }
    arrivals.sort_by_key(|request| request.arrived_at);
    for (id, request) in arrivals.iter_mut().enumerate() {
        request.share.query = QueryId(id as u128);
    }
    arrivals
}

/// The results of a simulation.
pub struct SimOutcome {
    /// The CPU time received by each flow, per time window.
    pub service_by_window: Vec<BTreeMap<Flow, Duration>>,
    /// The latency of each query, or `None` if it was rejected.
    pub latencies: Vec<Option<Duration>>,
    pub rejected_count: usize,
    /// The time at which the last query finished.
    pub end: Moment,
    /// Whether a core was ever idle while a query was queued.
    pub has_idled_with_queue: bool,
}

struct SimZone {
    query: usize,
    end: Moment,
    ticket: Ticket,
}

/// Simulates the node until all queries have finished or were rejected.
///
/// # Errors
/// Returns a description if the strategy leaves queries in the queue of an idle node.
pub fn simulate(
    strategy: Box<dyn Fairness>,
    cores: usize,
    arrivals: &[SimRequest],
    window: Duration,
) -> Result<SimOutcome, String> {
    let limits = AdmissionLimits { queue_capacity: 200, concurrent_max: 100, team_concurrent_max: 60, cores };
    let mut admission = Admission::new(limits, strategy);
    let (strategy, order) = admission.strategy();
    let mut scheduler: CpuScheduler<usize> = CpuScheduler::default();
    let mut running_zones: Vec<SimZone> = Vec::new();
    // Per query: the number of zones not yet queued, and the number not yet scanned.
    let mut remaining: Vec<(u32, u32)> = arrivals.iter().map(|request| (request.zones, request.zones)).collect();
    let mut outcome = SimOutcome {
        service_by_window: Vec::new(),
        latencies: vec![None; arrivals.len()],
        rejected_count: 0,
        end: Moment::START,
        has_idled_with_queue: false,
    };
    let mut now = Moment::START;
    let mut next_request = 0;
    let cpu_share = |query: usize| match order {
        CpuOrder::ByShare => arrivals[query].share.clone(),
        CpuOrder::Arrival => Share { weight: 0, ..arrivals[query].share.clone() },
    };
    loop {
        while let Some(request) = arrivals.get(next_request).filter(|request| request.arrived_at <= now) {
            admission.update_cores(cores, running_zones.len() < cores);
            match admission.offer(QueryId(next_request as u128), request.share.clone(), NEVER, now) {
                Ok(displaced) => outcome.rejected_count += usize::from(displaced.is_some()),
                Err(_) => outcome.rejected_count += 1,
            }
            next_request += 1;
        }
        loop {
            while running_zones.len() < cores
                && let Some((ticket, query)) = scheduler.dispatch()
            {
                running_zones.push(SimZone { query, end: now + ZONE_SCAN_TIME, ticket });
            }
            admission.update_cores(cores, running_zones.len() < cores);
            let Some(id) = admission.start_next(now) else { break };
            let query = id.0 as usize;
            let zones_to_queue = remaining[query].0.min(2 * cores as u32);
            remaining[query].0 -= zones_to_queue;
            (0..zones_to_queue).for_each(|_| scheduler.push(&cpu_share(query), query));
        }
        let (_, waiting) = admission.load();
        outcome.has_idled_with_queue |= running_zones.len() < cores && waiting > 0;
        let next_completion = running_zones.iter().map(|zone| zone.end).min();
        let next_arrival = arrivals.get(next_request).map(|request| request.arrived_at);
        let Some(next_event) = next_completion.into_iter().chain(next_arrival).min() else { break };
        now = next_event;
        while let Some(index) = running_zones.iter().position(|zone| zone.end <= now) {
            let SimZone { query, ticket, .. } = running_zones.swap_remove(index);
            scheduler.complete(ticket, ZONE_SCAN_TIME);
            let share = &arrivals[query].share;
            let id = QueryId(query as u128);
            admission.charge(id, share, Cost::cpu(ZONE_SCAN_TIME), 8192);
            let window_index = (now.since_start().as_nanos() / window.as_nanos()) as usize;
            outcome.service_by_window.resize_with(outcome.service_by_window.len().max(window_index + 1), BTreeMap::new);
            *outcome.service_by_window[window_index].entry(share.flow.clone()).or_default() += ZONE_SCAN_TIME;
            let (unqueued_zones, unscanned_zones) = &mut remaining[query];
            *unscanned_zones -= 1;
            if *unqueued_zones > 0 {
                *unqueued_zones -= 1;
                scheduler.push(&cpu_share(query), query);
            } else if *unscanned_zones == 0 {
                assert!(admission.finish(id, now));
                outcome.latencies[query] = Some(now.since(arrivals[query].arrived_at));
            }
        }
    }
    let counters = admission.counters();
    if counters.queued > 0 {
        return Err(format!("an idle node must start a query, but {} stay in the queue", counters.queued));
    }
    assert_eq!((counters.active, scheduler.lane_count()), (0, 0), "{strategy}: no work may remain");
    assert_eq!(
        outcome.latencies.iter().flatten().count() + outcome.rejected_count,
        arrivals.len(),
        "{strategy}: every query must finish or be rejected"
    );
    outcome.end = now;
    Ok(outcome)
}

/// Computes each team's ideal CPU time per window by weighted max-min fairness. Unused capacity goes to the other
/// teams, and unmet demand carries over to the next window.
pub fn ideal_service(
    workloads: &[SimWorkload],
    cores: usize,
    arrivals: &[SimRequest],
    window: Duration,
    windows: usize,
) -> Vec<Vec<f64>> {
    let mut demand = vec![0.0; workloads.len()];
    (0..windows)
        .map(|index| {
            let from = window * index as u32;
            let to = window * (index as u32 + 1);
            for request in arrivals
                .iter()
                .filter(|request| request.arrived_at >= Moment::after(from) && request.arrived_at < Moment::after(to))
            {
                let team = workloads
                    .iter()
                    .position(|workload| workload.flow() == request.share.flow)
                    .expect("the team has a workload");
                demand[team] += f64::from(request.zones) * ZONE_SCAN_TIME.as_secs_f64();
            }
            let mut allocated = vec![0.0; workloads.len()];
            let mut free_capacity = cores as f64 * window.as_secs_f64();
            loop {
                let unsatisfied: Vec<usize> =
                    (0..workloads.len()).filter(|team| demand[*team] - allocated[*team] > 1e-9).collect();
                let total_weight: f64 = unsatisfied.iter().map(|team| f64::from(workloads[*team].weight)).sum();
                if unsatisfied.is_empty() || free_capacity < 1e-9 {
                    break;
                }
                let unmet = unsatisfied
                    .iter()
                    .map(|team| (demand[*team] - allocated[*team]) / f64::from(workloads[*team].weight));
                let step = unmet.fold(free_capacity / total_weight, f64::min);
                unsatisfied.iter().for_each(|team| allocated[*team] += step * f64::from(workloads[*team].weight));
                free_capacity -= step * total_weight;
            }
            demand.iter_mut().zip(&allocated).for_each(|(demand, allocated)| *demand -= allocated);
            allocated
        })
        .collect()
}

/// Returns Jain's index of received / ideal service over the teams with nonzero demand.
pub fn jain_index(received: &BTreeMap<Flow, Duration>, ideal: &[f64], workloads: &[SimWorkload]) -> f64 {
    let ratios: Vec<f64> = workloads
        .iter()
        .zip(ideal)
        .filter(|(_, ideal)| **ideal > 0.0)
        .map(|(workload, ideal)| received.get(&workload.flow()).map_or(0.0, Duration::as_secs_f64) / ideal)
        .collect();
    let (sum, sum_of_squares) =
        ratios.iter().fold((0.0, 0.0), |(sum, sum_of_squares), x| (sum + x, sum_of_squares + x * x));
    if sum_of_squares == 0.0 { 1.0 } else { sum * sum / (ratios.len() as f64 * sum_of_squares) }
}

/// Returns the nearest-rank percentile, or zero if there are no times.
pub fn percentile(mut times: Vec<Duration>, percent: usize) -> Duration {
    times.sort_unstable();
    times.get((times.len() * percent).div_ceil(100).saturating_sub(1)).copied().unwrap_or_default()
}

/// Returns the latencies of the named team's queries that were not rejected.
pub fn team_latencies(outcome: &SimOutcome, arrivals: &[SimRequest], name: &str) -> Vec<Duration> {
    let flow = Flow(Some(name.into()));
    let pairs = outcome.latencies.iter().zip(arrivals).filter(|(_, request)| request.share.flow == flow);
    pairs.filter_map(|(latency, _)| *latency).collect()
}

#[cfg(test)]
#[path = "simulator_tests.rs"]
mod tests;
