//! Defines each scenario as a run of the load generator: its teams, queries, rates and duration.
//!
//! Loads are multiples of the measured peak throughput. Most scenarios have two teams, and the *share* of each is half
//! of the peak scan rate. The *greedy* team sends far more than its share. The *modest* team sends evenly spaced scans
//! at half of its share, plus small queries with Poisson arrivals.
//!
//! The scans are evenly spaced because random arrivals would sometimes queue behind each other, especially when the
//! team has only half of the machine. That could more than double their latency through no fault of the scheduler.
//! Spaced four scan durations apart, they queue only if the team gets less than its share.
//!
//! The modest team stays well below its share because the greedy team's excess requests use CPU even when they are
//! rejected. The capacity that is really available to each team is therefore less than its nominal share.

use std::sync::Arc;
use std::time::Duration;

use overlay::cli::support::generator::{LoadRun, RequestSource};
use overlay::cli::support::request::{MixQuery, SendOptions};
use overlay_bench::schedule::{Pace, Timing, WeightedChoice};
use overlay_core::Team;

use super::measures::{
    Costs, DEADLINE, GREEDY_TEAM, MODEST_TEAM, SCAN_AFTER_OVERLOAD, SCAN_AT_5X, SCAN_BEFORE_OVERLOAD, WEIGHTED_TEAMS,
};

/// Small queries per second sent by the modest team.
const SMALL_RATE: f64 = 60.0;
/// Maximum outstanding requests per source. It exceeds the Leader's queue capacity plus its running queries.
const OUTSTANDING_MAX: usize = 600;
/// Concurrency of the closed-loop runs: enough to saturate the machine while keeping latency low.
const SCAN_CONCURRENCY: usize = 8;
const SMALL_CONCURRENCY: usize = 4;
/// The deadline of requests in the overload scenario. A later result is considered worthless.
const OVERLOAD_DEADLINE: Duration = Duration::from_secs(2);
/// How long to wait for results after the last request was due. A request that is still running at the end of the
/// measurement counts only if it finishes, so even the team with the smallest weight needs time to finish its requests.
const GRACE: Duration = Duration::from_secs(1);
/// The grace period for the goodput comparison with FIFO, which runs all of its queries concurrently. Cutting off a
/// random subset of them would distort the measured goodput in either direction.
const CONSERVATION_GRACE: Duration = DEADLINE;
/// Concurrency of a saturating team. It is many times what keeps the machine busy, but low enough that nothing is
/// rejected, so the comparison reflects only scheduling.
const SATURATING_CONCURRENCY: usize = 40;
/// The measurement period of each of the alternating conservation runs.
const CONSERVATION_PERIOD: Duration = Duration::from_secs(2);
/// The modest team's scan rate as a fraction of its share.
const MODEST_FRACTION: f64 = 0.5;

/// The durations of the benchmark's phases.
#[derive(Debug, Clone, Copy)]
pub struct PhaseDurations {
    pub warm_up: Duration,
    /// The duration of a run that measures peak throughput.
    pub peak: Duration,
    /// The measurement period of an ordinary run.
    pub run: Duration,
    /// The duration of each overload stage below the fivefold load.
    pub stage: Duration,
    /// The duration of the overload stage at five times the peak load.
    pub peak_overload: Duration,
    /// The duration of the low-load stage that follows the overload.
    pub recovery: Duration,
    /// The number of queries that the `cancel` scenario cancels.
    pub cancel_count: usize,
}

impl PhaseDurations {
    /// Durations for reliable results.
    pub const FULL: PhaseDurations = PhaseDurations {
        warm_up: Duration::from_millis(700),
        peak: Duration::from_millis(2000),
        run: Duration::from_secs(4),
        stage: Duration::from_millis(500),
        peak_overload: Duration::from_millis(3000),
        recovery: Duration::from_millis(4000),
        cancel_count: 40,
    };
    /// About half of [`PhaseDurations::FULL`], for a rough estimate.
    pub const QUICK: PhaseDurations = PhaseDurations {
        warm_up: Duration::from_millis(500),
        peak: Duration::from_millis(1000),
        run: Duration::from_secs(2),
        stage: Duration::from_millis(400),
        peak_overload: Duration::from_millis(1500),
        recovery: Duration::from_millis(3000),
        cancel_count: 30,
    };
}

/// Builds the runs of one strategy.
#[derive(Clone)]
pub struct Scenarios {
    /// The prefix of the run names.
    pub label: String,
    pub scan: Arc<MixQuery>,
    pub small_queries: Vec<Arc<MixQuery>>,
    pub durations: PhaseDurations,
    pub seed: u64,
}

impl Scenarios {
    /// Returns the closed-loop run that measures peak scan throughput.
    pub fn peak_scan(&self, name: &str) -> LoadRun {
        self.peak_run(name, SCAN_CONCURRENCY, WeightedChoice::single(Arc::clone(&self.scan)))
    }

    /// Returns the closed-loop run that measures peak throughput of small queries.
    pub fn peak_small(&self) -> LoadRun {
        self.peak_run("peak_small", SMALL_CONCURRENCY, self.small_query_mix())
    }

    /// Returns the run of the modest team alone.
    pub fn modest_team_alone(&self, costs: Costs) -> LoadRun {
        self.build_run("alone", self.modest_sources(costs, MODEST_FRACTION))
    }

    /// Returns the run of the modest team and a greedy team that offers `factor` times its share.
    pub fn equal_teams(&self, name: &str, factor: f64, costs: Costs) -> LoadRun {
        let mut sources = self.modest_sources(costs, MODEST_FRACTION);
        let rate = factor * 0.5 / costs.scan;
        sources.push(self.source(GREEDY_TEAM, Pace::Poisson { rate }, WeightedChoice::single(Arc::clone(&self.scan))));
        self.build_run(name, sources)
    }

    /// Returns the run of the modest team's small queries, optionally with a greedy team that offers `greedy_rate`
    /// scans per second.
    pub fn point_queries(&self, name: &str, greedy_rate: Option<f64>) -> LoadRun {
        let points = self.source(MODEST_TEAM, Pace::Poisson { rate: 2.0 * SMALL_RATE }, self.small_query_mix());
        let greedy =
            |rate| self.source(GREEDY_TEAM, Pace::Poisson { rate }, WeightedChoice::single(Arc::clone(&self.scan)));
        self.build_run(name, std::iter::once(points).chain(greedy_rate.map(greedy)).collect())
    }

    /// Returns the run of three teams with different weights, each of which could saturate the machine alone.
    pub fn weights(&self, costs: Costs) -> LoadRun {
        let pace = Pace::Poisson { rate: 1.5 / costs.scan };
        let scans = || WeightedChoice::single(Arc::clone(&self.scan));
        self.build_run("weights", WEIGHTED_TEAMS.iter().map(|(team, _)| self.source(team, pace, scans())).collect())
    }

    /// Returns the number of scans that a backlogged team keeps in flight.
    pub fn concurrency(&self) -> usize {
        SCAN_CONCURRENCY
    }

    /// Returns a run in which each of `teams` is always backlogged.
    pub fn backlogged(&self, name: &str, teams: &[&str]) -> LoadRun {
        let pace = Pace::Closed { concurrency: self.concurrency(), requests: None };
        let scans = || WeightedChoice::single(Arc::clone(&self.scan));
        self.build_run(name, teams.iter().map(|team| self.source(team, pace, scans())).collect())
    }

    /// Returns the run of the modest team and a saturating team, which measures total goodput.
    pub fn saturated(&self, name: &str, costs: Costs) -> LoadRun {
        let mut sources = self.modest_sources(costs, MODEST_FRACTION);
        let greedy = Pace::Closed { concurrency: SATURATING_CONCURRENCY, requests: None };
        sources.push(self.source(GREEDY_TEAM, greedy, WeightedChoice::single(Arc::clone(&self.scan))));
        for source in &mut sources {
            source.timing.until = self.durations.warm_up + CONSERVATION_PERIOD.min(self.durations.run);
        }
        LoadRun { grace: CONSERVATION_GRACE, ..self.build_run(name, sources) }
    }

    /// Returns a run whose load steps through 0.5, 1, 2, 3, 5 and again 0.5 times the peak, without pauses.
    pub fn overload(&self, costs: Costs) -> LoadRun {
        let PhaseDurations { warm_up, stage, peak_overload, recovery, .. } = self.durations;
        let stages = [
            (SCAN_BEFORE_OVERLOAD, 0.5, stage * 2),
            ("scan_1x", 1.0, stage),
            ("scan_2x", 2.0, stage),
            ("scan_3x", 3.0, stage),
            (SCAN_AT_5X, 5.0, peak_overload),
            (SCAN_AFTER_OVERLOAD, 0.5, recovery),
        ];
        let mut from = Duration::ZERO;
        let mut sources = Vec::new();
        for (index, (kind, factor, duration)) in stages.into_iter().enumerate() {
            let until = if index == 0 { warm_up + duration } else { from + duration };
            let query = MixQuery { name: kind.into(), ..(*self.scan).clone() };
            let pace = Pace::Poisson { rate: factor / costs.scan };
            let mut source = self.source(MODEST_TEAM, pace, WeightedChoice::single(Arc::new(query)));
            source.timing = Timing { pace, from, until };
            source.options.deadline = OVERLOAD_DEADLINE;
            sources.push(source);
            from = until;
        }
        let mut run = self.build_run("overload", sources);
        // Use one client for all stages. Fair queueing would give a new client half of the capacity, doubling the wait
        // of the queued requests.
        run.sources.iter_mut().for_each(|source| source.client = 0);
        run
    }

    /// Returns the run of the clients that a noisy neighbor affects: few scans and many small queries.
    pub fn bystanders(&self, name: &str, costs: Costs) -> LoadRun {
        let mut sources = self.modest_sources(costs, MODEST_FRACTION / 2.0);
        for source in &mut sources {
            if let Pace::Poisson { rate } = &mut source.timing.pace {
                *rate = 2.0 * SMALL_RATE;
            }
        }
        self.build_run(name, sources)
    }

    fn modest_sources(&self, costs: Costs, fraction: f64) -> Vec<RequestSource> {
        let scans = Pace::Steady { rate: fraction * 0.5 / costs.scan };
        vec![
            self.source(MODEST_TEAM, scans, WeightedChoice::single(Arc::clone(&self.scan))),
            self.source(MODEST_TEAM, Pace::Poisson { rate: SMALL_RATE }, self.small_query_mix()),
        ]
    }

    fn small_query_mix(&self) -> WeightedChoice<Arc<MixQuery>> {
        WeightedChoice::new(self.small_queries.iter().map(|small| (Arc::clone(small), 1.0)).collect())
    }

    fn peak_run(&self, name: &str, concurrency: usize, queries: WeightedChoice<Arc<MixQuery>>) -> LoadRun {
        let pace = Pace::Closed { concurrency, requests: None };
        let mut source = self.source(MODEST_TEAM, pace, queries);
        source.timing.until = self.durations.warm_up / 2 + self.durations.peak;
        let mut run = self.build_run(name, vec![source]);
        run.warm_up = self.durations.warm_up / 2;
        run
    }

    fn source(&self, team: &str, pace: Pace, queries: WeightedChoice<Arc<MixQuery>>) -> RequestSource {
        let until = self.durations.warm_up + self.durations.run;
        RequestSource {
            client: 0,
            timing: Timing { pace, from: Duration::ZERO, until },
            teams: WeightedChoice::single(Some(Team::from(team))),
            queries,
            options: SendOptions {
                deadline: DEADLINE,
                retry: false,
                encoding: overlay_core::api::request::DEFAULT_ENCODING,
            },
            outstanding_max: OUTSTANDING_MAX,
        }
    }

    fn build_run(&self, name: &str, mut sources: Vec<RequestSource>) -> LoadRun {
        sources.iter_mut().enumerate().for_each(|(index, source)| source.client = index);
        LoadRun {
            name: format!("{}/{name}", self.label).into(),
            sources,
            warm_up: self.durations.warm_up,
            grace: GRACE,
            seed: self.seed,
        }
    }
}
