//! A discrete-event simulation of one node, using the real admission controller and CPU scheduler with simulated cores
//! and teams. It checks over thousands of seeds the properties that a benchmark measures once.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use overlay_core::api::query_id::QueryId;

use super::tests::team;
use super::*;
use crate::admission::{Admission, AdmissionLimits};
use crate::cpu_scheduler::{CpuScheduler, Ticket};

const ZONE: Duration = Duration::from_millis(1);
const NEVER: Moment = Moment::after(Duration::MAX);

/// The workload of one team.
#[derive(Debug, Clone)]
struct SimWorkload {
    name: &'static str,
    weight: u32,
    clients: u64,
    /// The requested CPU time, as a fraction of the node's capacity.
    load: f64,
    /// The range of the number of zones per query.
    zones: std::ops::RangeInclusive<u32>,
    /// The number of queries that arrive together.
    burst: u32,
}

#[derive(Debug, Clone)]
struct SimRequest {
    at: Moment,
    share: Share,
    zones: u32,
}

/// Generates the queries of all teams in arrival order. Bursts arrive as a Poisson process.
fn arrivals(workloads: &[SimWorkload], cores: usize, until: Duration, random: &mut Rng) -> Vec<SimRequest> {
    let mut arrivals = Vec::new();
    for workload in workloads {
        let mean_zones = f64::from(workload.zones.start() + workload.zones.end()) / 2.0;
        let per_second = workload.load * cores as f64 / (mean_zones * ZONE.as_secs_f64());
        let mean_gap = f64::from(workload.burst) / per_second.max(1e-9);
        let mut at = 0.0;
        loop {
            at -= (1.0 - random.f64()).ln() * mean_gap;
            if at >= until.as_secs_f64() {
                break;
            }
            for _ in 0..workload.burst {
                let share = Share {
                    flow: team(workload.name),
                    client: random.u64(0..workload.clients),
                    query: QueryId(0),
                    weight: workload.weight,
                };
                arrivals.push(SimRequest {
                    at: Moment::after(Duration::from_secs_f64(at)),
                    share,
                    zones: random.u32(workload.zones.clone()),
                });
            }
        }
    }
    arrivals.sort_by_key(|request| request.at);
    for (id, request) in arrivals.iter_mut().enumerate() {
        request.share.query = QueryId(id as u128);
    }
    arrivals
}

/// The results of a simulation.
struct SimOutcome {
    /// The CPU time received by each flow, per time window.
    received: Vec<BTreeMap<Flow, Duration>>,
    /// The latency of each query, or `None` if it was rejected.
    latencies: Vec<Option<Duration>>,
    rejected: usize,
    /// The time at which the last query finished.
    end: Moment,
}

struct SimZone {
    query: usize,
    end: Moment,
    ticket: Ticket,
}

/// Simulates the node until all queries have finished or were rejected.
fn simulate(strategy: &str, cores: usize, arrivals: &[SimRequest], window: Duration) -> SimOutcome {
    let limits = AdmissionLimits { queue_capacity: 200, concurrent_max: 100, team_concurrent_max: 60, cores };
    let mut admission = Admission::new(limits, by_name(strategy).expect("the strategy is registered"));
    let order = admission.strategy().1;
    let mut scheduler: CpuScheduler<usize> = CpuScheduler::default();
    let mut busy: Vec<SimZone> = Vec::new();
    // Per query: the number of zones not yet queued, and the number not yet scanned.
    let mut remaining: Vec<(u32, u32)> = arrivals.iter().map(|request| (request.zones, request.zones)).collect();
    let mut outcome =
        SimOutcome { received: Vec::new(), latencies: vec![None; arrivals.len()], rejected: 0, end: Moment::START };
    let (mut now, mut next) = (Moment::START, 0);
    let cpu_share = |query: usize| match order {
        CpuOrder::ByShare => arrivals[query].share.clone(),
        CpuOrder::Arrival => Share { weight: 0, ..arrivals[query].share.clone() },
    };
    loop {
        while let Some(request) = arrivals.get(next).filter(|request| request.at <= now) {
            admission.update_cores(cores, busy.len() < cores);
            match admission.offer(QueryId(next as u128), request.share.clone(), NEVER, now) {
                Ok(displaced) => outcome.rejected += usize::from(displaced.is_some()),
                Err(_) => outcome.rejected += 1,
            }
            next += 1;
        }
        loop {
            while busy.len() < cores
                && let Some((ticket, query)) = scheduler.dispatch()
            {
                busy.push(SimZone { query, end: now + ZONE, ticket });
            }
            admission.update_cores(cores, busy.len() < cores);
            let Some(id) = admission.start_next(now) else { break };
            let query = id.0 as usize;
            let pushed = remaining[query].0.min(2 * cores as u32);
            remaining[query].0 -= pushed;
            (0..pushed).for_each(|_| scheduler.push(&cpu_share(query), query));
        }
        let (_, waiting) = admission.load();
        assert!(busy.len() == cores || waiting == 0, "{strategy}: a core is idle while {waiting} queries are queued");
        let next_completion = busy.iter().map(|zone| zone.end).min();
        let next_arrival = arrivals.get(next).map(|request| request.at);
        let Some(next_event) = next_completion.into_iter().chain(next_arrival).min() else { break };
        now = next_event;
        while let Some(index) = busy.iter().position(|zone| zone.end <= now) {
            let SimZone { query, ticket, .. } = busy.swap_remove(index);
            scheduler.complete(ticket, ZONE);
            let share = &arrivals[query].share;
            let id = QueryId(query as u128);
            admission.charge(id, share, Cost::cpu(ZONE), 8192);
            let window_index = (now.since_start().as_nanos() / window.as_nanos()) as usize;
            outcome.received.resize_with(outcome.received.len().max(window_index + 1), BTreeMap::new);
            *outcome.received[window_index].entry(share.flow.clone()).or_default() += ZONE;
            let (unpushed, unfinished) = &mut remaining[query];
            *unfinished -= 1;
            if *unpushed > 0 {
                *unpushed -= 1;
                scheduler.push(&cpu_share(query), query);
            } else if *unfinished == 0 {
                assert!(admission.finish(id, now));
                outcome.latencies[query] = Some(now.since(arrivals[query].at));
            }
        }
    }
    let counters = admission.counters();
    assert_eq!((counters.active, counters.queued, scheduler.lane_count()), (0, 0, 0), "{strategy}: no work may remain");
    assert_eq!(
        outcome.latencies.iter().flatten().count() + outcome.rejected,
        arrivals.len(),
        "{strategy}: every query must finish or be rejected"
    );
    outcome.end = now;
    outcome
}

/// Computes each team's ideal CPU time per window by weighted max-min fairness. Unused capacity goes to the other
/// teams, and unmet demand carries over to the next window.
fn ideal(
    workloads: &[SimWorkload],
    cores: usize,
    arrivals: &[SimRequest],
    window: Duration,
    windows: usize,
) -> Vec<Vec<f64>> {
    let mut demand = vec![0.0; workloads.len()];
    (0..windows)
        .map(|index| {
            let (from, to) = (window * index as u32, window * (index as u32 + 1));
            for request in
                arrivals.iter().filter(|request| request.at >= Moment::after(from) && request.at < Moment::after(to))
            {
                let team = workloads
                    .iter()
                    .position(|workload| team(workload.name) == request.share.flow)
                    .expect("the team has a workload");
                demand[team] += f64::from(request.zones) * ZONE.as_secs_f64();
            }
            let mut allocated = vec![0.0; workloads.len()];
            let mut free = cores as f64 * window.as_secs_f64();
            loop {
                let unsatisfied: Vec<usize> =
                    (0..workloads.len()).filter(|team| demand[*team] - allocated[*team] > 1e-9).collect();
                let weights: f64 = unsatisfied.iter().map(|team| f64::from(workloads[*team].weight)).sum();
                if unsatisfied.is_empty() || free < 1e-9 {
                    break;
                }
                let unmet = unsatisfied
                    .iter()
                    .map(|team| (demand[*team] - allocated[*team]) / f64::from(workloads[*team].weight));
                let step = unmet.fold(free / weights, f64::min);
                unsatisfied.iter().for_each(|team| allocated[*team] += step * f64::from(workloads[*team].weight));
                free -= step * weights;
            }
            demand.iter_mut().zip(&allocated).for_each(|(demand, allocated)| *demand -= allocated);
            allocated
        })
        .collect()
}

/// Returns Jain's index of received / ideal service over the teams with nonzero demand.
fn jain(received: &BTreeMap<Flow, Duration>, ideal: &[f64], workloads: &[SimWorkload]) -> f64 {
    let ratios: Vec<f64> = workloads
        .iter()
        .zip(ideal)
        .filter(|(_, ideal)| **ideal > 0.0)
        .map(|(workload, ideal)| received.get(&team(workload.name)).map_or(0.0, Duration::as_secs_f64) / ideal)
        .collect();
    let (sum, squares) = ratios.iter().fold((0.0, 0.0), |(sum, squares), x| (sum + x, squares + x * x));
    if squares == 0.0 { 1.0 } else { sum * sum / (ratios.len() as f64 * squares) }
}

fn percentile(mut times: Vec<Duration>, percent: usize) -> Duration {
    times.sort_unstable();
    times.get((times.len() * percent).div_ceil(100).saturating_sub(1)).copied().unwrap_or_default()
}

fn team_latencies(outcome: &SimOutcome, arrivals: &[SimRequest], name: &str) -> Vec<Duration> {
    let pairs = outcome.latencies.iter().zip(arrivals).filter(|(_, request)| request.share.flow == team(name));
    pairs.filter_map(|(latency, _)| *latency).collect()
}

fn team_workload(name: &'static str, weight: u32, load: f64, zones: std::ops::RangeInclusive<u32>) -> SimWorkload {
    SimWorkload { name, weight, clients: 4, load, zones, burst: 1 }
}

/// Under every strategy and workload, each query terminates and no core is idle while a query is queued.
#[test]
fn no_query_starves_and_no_core_idles() {
    for seed in 0..800 {
        let mut random = Rng::with_seed(seed);
        let cores = random.usize(1..=4);
        let teams: Vec<SimWorkload> = ["a", "b", "c", "d", "e"][..random.usize(2..=5)]
            .iter()
            .map(|name| {
                let longest = random.u32(1..30);
                let workload = team_workload(name, random.u32(1..=4), random.f64() * 2.0, 1..=longest);
                SimWorkload { clients: random.u64(1..6), burst: random.u32(1..20), ..workload }
            })
            .collect();
        let arrivals = arrivals(&teams, cores, Duration::from_millis(20), &mut random);
        let entry = &STRATEGIES[seed as usize % STRATEGIES.len()];
        simulate(entry.name, cores, &arrivals, Duration::from_secs(1));
    }
}

/// Teams that saturate the node receive CPU time in proportion to their weights, regardless of query size.
#[test]
fn saturating_teams_share_by_weight() {
    let until = Duration::from_millis(1500);
    for seed in 0..5 {
        let mut random = Rng::with_seed(seed);
        let teams = [
            team_workload("a", 1, 2.0, 1..=4),
            team_workload("b", 2, 2.0, 1..=60),
            team_workload("c", 4, 2.0, 10..=20),
        ];
        let arrivals = arrivals(&teams, 2, until, &mut random);
        let worst = |strategy: &str| {
            // Measure after the ramp-up, while every team still has a backlog.
            let outcome = simulate(strategy, 2, &arrivals, Duration::from_millis(100));
            let service = |workload: &SimWorkload| {
                let windows = &outcome.received[3..15];
                windows.iter().filter_map(|window| window.get(&team(workload.name))).sum::<Duration>().as_secs_f64()
            };
            let sum: f64 = teams.iter().map(service).sum();
            teams
                .iter()
                .map(|workload| (service(workload) / sum * 7.0 / f64::from(workload.weight) - 1.0).abs())
                .fold(0.0, f64::max)
        };
        let (fair, fifo) = (worst("fair_queue"), worst("fifo"));
        assert!(fair <= 0.05, "fair_queue deviates from the weights by {fair}, seed {seed}");
        assert!(fifo > 0.2, "fifo deviates by only {fifo}, seed {seed}");
    }
}

/// While all teams are backlogged, no team lags its weighted share by more than a few zones at any time, for any
/// weights and query sizes. This also bounds each team's lead, since another team would lag.
#[test]
fn no_team_lags_its_share_by_more_than_a_few_zones() {
    // The queries of four teams must fit in the queue together.
    const QUERIES: u32 = 45;
    for seed in 0..800 {
        let mut random = Rng::with_seed(seed);
        let cores = random.usize(1..=4);
        let teams: Vec<SimWorkload> = ["a", "b", "c", "d"][..random.usize(2..=4)]
            .iter()
            .map(|name| {
                let shortest = random.u32(1..8);
                SimWorkload {
                    clients: random.u64(1..6),
                    ..team_workload(name, random.u32(1..=4), 0.0, shortest..=shortest * 2)
                }
            })
            .collect();
        // All queries arrive at the start.
        let mut arrivals = Vec::new();
        for workload in &teams {
            arrivals.extend((0..QUERIES).map(|_| {
                let (flow, client) = (team(workload.name), random.u64(0..workload.clients));
                let share = Share { flow, client, query: QueryId(0), weight: workload.weight };
                SimRequest { at: Moment::START, share, zones: random.u32(workload.zones.clone()) }
            }));
        }
        random.shuffle(&mut arrivals);
        (0..).zip(&mut arrivals).for_each(|(id, request)| request.share.query = QueryId(id));
        let outcome = simulate("fair_queue", cores, &arrivals, ZONE);

        let weights: f64 = teams.iter().map(|workload| f64::from(workload.weight)).sum();
        let fraction = |workload: &SimWorkload| f64::from(workload.weight) / weights;
        let work = |workload: &SimWorkload| -> u32 {
            arrivals
                .iter()
                .filter(|request| request.share.flow == team(workload.name))
                .map(|request| request.zones)
                .sum()
        };
        // Check only until the first team is down to its last few queries.
        let backlog_duration =
            |workload: &SimWorkload| f64::from(work(workload)) / (fraction(workload) * cores as f64) * 0.7;
        let until = teams.iter().map(backlog_duration).fold(f64::INFINITY, f64::min) as usize;
        let mut served = vec![0.0; teams.len()];
        for (at, received) in outcome.received.iter().enumerate().take(until) {
            for (workload, served) in teams.iter().zip(&mut served) {
                *served +=
                    received.get(&team(workload.name)).map_or(0.0, |time| time.as_secs_f64() / ZONE.as_secs_f64());
                let lag = fraction(workload) * (at * cores) as f64 - *served;
                let zones_max = (teams.len() + 2 * cores) as f64;
                assert!(
                    lag <= zones_max,
                    "{} of {teams:?} lags {lag} zones at {at}, {cores} cores, seed {seed}",
                    workload.name
                );
            }
        }
        assert!(until > 10, "{until} ms is too short for a meaningful check, seed {seed}");
    }
}

/// A light team competes with one that requests ten times the node's capacity. Its latency is nearly the same as when
/// it runs alone, and both teams receive their fair share in every window. `fifo` achieves neither.
#[test]
fn greedy_team_does_not_slow_down_light_team() {
    let (until, window) = (Duration::from_secs(3), Duration::from_secs(1));
    for seed in 0..8 {
        let mut random = Rng::with_seed(seed);
        let teams = [team_workload("modest", 1, 0.3, 1..=4), team_workload("greedy", 1, 10.0, 1..=40)];
        let both = arrivals(&teams, 2, until, &mut random);
        let alone: Vec<SimRequest> =
            both.iter().filter(|request| request.share.flow == team("modest")).cloned().collect();
        let ideal = ideal(&teams, 2, &both, window, 3);
        let measure = |strategy: &str| {
            let outcome = simulate(strategy, 2, &both, window);
            let jain = (0..3).map(|index| jain(&outcome.received[index], &ideal[index], &teams)).fold(1.0, f64::min);
            (jain, percentile(team_latencies(&outcome, &both, "modest"), 99), outcome)
        };
        let p99_alone =
            percentile(simulate("fair_queue", 2, &alone, window).latencies.into_iter().flatten().collect(), 99);
        let bound = p99_alone.mul_f64(1.5).max(p99_alone + Duration::from_millis(5));
        let (fair, p99, outcome) = measure("fair_queue");
        assert!(fair >= 0.98, "Jain's index {fair}, seed {seed}");
        assert!(p99 <= bound, "p99 {p99:?}, alone {p99_alone:?}, seed {seed}");
        assert_eq!(
            team_latencies(&outcome, &both, "modest").len(),
            alone.len(),
            "no query of the light team may be rejected, seed {seed}"
        );
        let (unfair, p99, outcome) = measure("fifo");
        assert!(unfair < 0.9 && p99 > bound, "fifo: {unfair}, {p99:?}, seed {seed}");
        assert!(
            team_latencies(&outcome, &both, "modest").len() < alone.len(),
            "fifo must reject queries of the light team, seed {seed}"
        );
    }
}

/// Fairness does not reduce throughput: the workload finishes at the same time as under `fifo`.
#[test]
fn total_goodput_matches_fifo() {
    for seed in 0..100 {
        let mut random = Rng::with_seed(seed);
        let teams = [team_workload("a", 1, 0.9, 1..=10), team_workload("b", 3, 0.9, 1..=30)];
        let arrivals = arrivals(&teams, 2, Duration::from_millis(60), &mut random);
        let [fair, fifo] = ["fair_queue", "fifo"].map(|name| simulate(name, 2, &arrivals, Duration::from_secs(1)));
        assert_eq!((fair.rejected, fifo.rejected), (0, 0), "seed {seed}");
        // A long query that finishes last may run alone on one core.
        assert!(fair.end <= fifo.end + ZONE * 4, "{:?} and {:?}, seed {seed}", fair.end, fifo.end);
    }
}
