//! Checks the fairness, latency and throughput of the built-in strategies over many random seeds.

use super::*;
use crate::fairness::tests::team;
use crate::fairness::{STRATEGIES, by_name};

/// Simulates a built-in strategy, and checks that it keeps the cores busy.
fn simulate(strategy: &str, cores: usize, arrivals: &[SimRequest], window: Duration) -> SimOutcome {
    let outcome = super::simulate(by_name(strategy).expect("the strategy is registered"), cores, arrivals, window);
    let outcome = outcome.unwrap_or_else(|error| panic!("{strategy}: {error}"));
    assert!(!outcome.has_idled_with_queue, "{strategy}: a core is idle while queries are queued");
    outcome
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
                let zones_max = random.u32(1..30);
                let workload = team_workload(name, random.u32(1..=4), random.f64() * 2.0, 1..=zones_max);
                SimWorkload { clients: random.u64(1..6), burst: random.u32(1..20), ..workload }
            })
            .collect();
        let arrivals = generate_arrivals(&teams, cores, Duration::from_millis(20), &mut random);
        let entry = &STRATEGIES[seed as usize % STRATEGIES.len()];
        simulate(entry.name, cores, &arrivals, Duration::from_secs(1));
    }
}

/// Teams that saturate the node receive CPU time in proportion to their weights, regardless of query size.
#[test]
fn saturating_teams_share_by_weight() {
    let duration = Duration::from_millis(1500);
    for seed in 0..5 {
        let mut random = Rng::with_seed(seed);
        let teams = [
            team_workload("a", 1, 2.0, 1..=4),
            team_workload("b", 2, 2.0, 1..=60),
            team_workload("c", 4, 2.0, 10..=20),
        ];
        let arrivals = generate_arrivals(&teams, 2, duration, &mut random);
        let max_deviation = |strategy: &str| {
            // Measure after the ramp-up, while every team still has a backlog.
            let outcome = simulate(strategy, 2, &arrivals, Duration::from_millis(100));
            let service = |workload: &SimWorkload| {
                let windows = &outcome.service_by_window[3..15];
                windows.iter().filter_map(|window| window.get(&team(workload.name))).sum::<Duration>().as_secs_f64()
            };
            let sum: f64 = teams.iter().map(service).sum();
            teams
                .iter()
                .map(|workload| (service(workload) / sum * 7.0 / f64::from(workload.weight) - 1.0).abs())
                .fold(0.0, f64::max)
        };
        let fair_deviation = max_deviation("fair_queue");
        let fifo_deviation = max_deviation("fifo");
        assert!(fair_deviation <= 0.05, "fair_queue deviates from the weights by {fair_deviation}, seed {seed}");
        assert!(fifo_deviation > 0.2, "fifo deviates by only {fifo_deviation}, seed {seed}");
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
                let zones_min = random.u32(1..8);
                SimWorkload {
                    clients: random.u64(1..6),
                    ..team_workload(name, random.u32(1..=4), 0.0, zones_min..=zones_min * 2)
                }
            })
            .collect();
        // All queries arrive at the start.
        let mut arrivals = Vec::new();
        for workload in &teams {
            arrivals.extend((0..QUERIES).map(|_| {
                let flow = team(workload.name);
                let client = random.u64(0..workload.clients);
                let share = Share { flow, client, query: QueryId(0), weight: workload.weight };
                SimRequest { arrived_at: Moment::START, share, zones: random.u32(workload.zones.clone()) }
            }));
        }
        random.shuffle(&mut arrivals);
        (0..).zip(&mut arrivals).for_each(|(id, request)| request.share.query = QueryId(id));
        let outcome = simulate("fair_queue", cores, &arrivals, ZONE_SCAN_TIME);

        let total_weight: f64 = teams.iter().map(|workload| f64::from(workload.weight)).sum();
        let fraction = |workload: &SimWorkload| f64::from(workload.weight) / total_weight;
        let work = |workload: &SimWorkload| -> u32 {
            arrivals
                .iter()
                .filter(|request| request.share.flow == team(workload.name))
                .map(|request| request.zones)
                .sum()
        };
        // Check only the first 70% of the shortest backlog, while every team still has queued queries.
        let backlog_duration =
            |workload: &SimWorkload| f64::from(work(workload)) / (fraction(workload) * cores as f64) * 0.7;
        let checked_windows = teams.iter().map(backlog_duration).fold(f64::INFINITY, f64::min) as usize;
        let mut served = vec![0.0; teams.len()];
        for (window_index, received) in outcome.service_by_window.iter().enumerate().take(checked_windows) {
            for (workload, served) in teams.iter().zip(&mut served) {
                *served += received
                    .get(&team(workload.name))
                    .map_or(0.0, |time| time.as_secs_f64() / ZONE_SCAN_TIME.as_secs_f64());
                let lag = fraction(workload) * (window_index * cores) as f64 - *served;
                let zones_max = (teams.len() + 2 * cores) as f64;
                assert!(
                    lag <= zones_max,
                    "{} of {teams:?} lags {lag} zones at {window_index}, {cores} cores, seed {seed}",
                    workload.name
                );
            }
        }
        assert!(checked_windows > 10, "{checked_windows} ms is too short for a meaningful check, seed {seed}");
    }
}

/// A light team competes with one that requests ten times the node's capacity. Under `fair_queue`, the light team's
/// latency is nearly the same as when it runs alone, and both teams receive their fair share in every window. Under
/// `fifo`, the light team is slowed down and the shares are unfair.
#[test]
fn greedy_team_does_not_slow_down_light_team() {
    let duration = Duration::from_secs(3);
    let window = Duration::from_secs(1);
    for seed in 0..8 {
        let mut random = Rng::with_seed(seed);
        let teams = [team_workload("modest", 1, 0.3, 1..=4), team_workload("greedy", 1, 10.0, 1..=40)];
        let all_arrivals = generate_arrivals(&teams, 2, duration, &mut random);
        let light_arrivals: Vec<SimRequest> =
            all_arrivals.iter().filter(|request| request.share.flow == team("modest")).cloned().collect();
        let ideal = ideal_service(&teams, 2, &all_arrivals, window, 3);
        let measure = |strategy: &str| {
            let outcome = simulate(strategy, 2, &all_arrivals, window);
            let jain_min = (0..3)
                .map(|index| jain_index(&outcome.service_by_window[index], &ideal[index], &teams))
                .fold(1.0, f64::min);
            (jain_min, percentile(team_latencies(&outcome, &all_arrivals, "modest"), 99), outcome)
        };
        let p99_alone = percentile(
            simulate("fair_queue", 2, &light_arrivals, window).latencies.into_iter().flatten().collect(),
            99,
        );
        let bound = p99_alone.mul_f64(1.5).max(p99_alone + Duration::from_millis(5));
        let (fair_index, p99, outcome) = measure("fair_queue");
        assert!(fair_index >= 0.98, "Jain's index {fair_index}, seed {seed}");
        assert!(p99 <= bound, "p99 {p99:?}, alone {p99_alone:?}, seed {seed}");
        assert_eq!(
            team_latencies(&outcome, &all_arrivals, "modest").len(),
            light_arrivals.len(),
            "no query of the light team may be rejected, seed {seed}"
        );
        let (fifo_index, p99, outcome) = measure("fifo");
        assert!(fifo_index < 0.9 && p99 > bound, "fifo: {fifo_index}, {p99:?}, seed {seed}");
        assert!(
            team_latencies(&outcome, &all_arrivals, "modest").len() < light_arrivals.len(),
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
        let arrivals = generate_arrivals(&teams, 2, Duration::from_millis(60), &mut random);
        let [fair, fifo] = ["fair_queue", "fifo"].map(|name| simulate(name, 2, &arrivals, Duration::from_secs(1)));
        assert_eq!((fair.rejected_count, fifo.rejected_count), (0, 0), "seed {seed}");
        // A long query that finishes last may run alone on one core.
        assert!(fair.end <= fifo.end + ZONE_SCAN_TIME * 4, "{:?} and {:?}, seed {seed}", fair.end, fifo.end);
    }
}
