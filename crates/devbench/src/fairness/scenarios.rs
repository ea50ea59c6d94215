//! The scenarios of the table as runs of the generator: who sends what, how often, for how long.
//!
//! Loads are multiples of what the machine can do, which is measured first: a team's *share* is half of the scans that
//! a closed loop gets done. The modest team sends scans at equal distances, half of its share, and a few small queries
//! at random. At random its scans would queue behind each other, more so on half a machine than on a whole one, and a
//! slowdown of more than two would be nobody's fault; at equal distances of four times a scan's length they only do if
//! they get less than their share. Nearer to its share it would not be modest: a part of the machine goes into sending,
//! taking in and refusing what the greedy team asks for beyond its own, and half of the rest is less than the share.

use std::sync::Arc;
use std::time::Duration;

use overlay::cli::support::generator::{LoadRun, RequestSource};
use overlay::cli::support::request::{Manner, MixQuery};
use overlay_bench::schedule::{Pace, Timing, WeightedChoice};
use overlay_core::Team;

use super::measures::{AFTER, BEFORE, Costs, DEADLINE, FIVEFOLD, GREEDY, MODEST, WEIGHTED};

/// Small queries of the modest team, a second.
const SMALL_RATE: f64 = 60.0;
/// Requests of one source under way at the most: more than all places of the queue and of running queries.
const OUTSTANDING_MAX: usize = 600;
/// What a closed loop has under way: enough to keep the machine busy, few enough to keep it quick.
const SCANS_AT_ONCE: usize = 8;
const SMALLS_AT_ONCE: usize = 4;
/// The time of a request in the overload: what has to wait longer is worth nothing.
const OVERLOAD_DEADLINE: Duration = Duration::from_secs(2);
/// How long answers are waited for after the last request was due. What runs at the end of the measured time has
/// received a part of its cost by then, which counts only if it ends: so it must be able to, under the smallest weight
/// as well.
const GRACE: Duration = Duration::from_secs(1);
/// The same where goodput is compared with that of first come, first served, which runs all that it has at the same
/// time: if some of it were cut off, others not, by their luck, what they received in the measured time would come out
/// too high or too low.
const GRACE_FOR_ALL: Duration = DEADLINE;
/// What a team has under way that always wants more: many times what it takes to keep the machine busy, and so many
/// that nothing is refused, so that strategies are compared by nothing but how they work.
const SATURATING: usize = 40;
/// The measured time of a run of that comparison; there are several in turn.
const COMPARED: Duration = Duration::from_secs(2);
/// The modest team's scans, in parts of its share.
const MODEST_PART: f64 = 0.5;

/// How long things take.
#[derive(Debug, Clone, Copy)]
pub struct PhaseTimes {
    pub warm_up: Duration,
    pub peak: Duration,
    pub run: Duration,
    /// One stage of the overload below the last.
    pub stage: Duration,
    pub fivefold: Duration,
    pub after: Duration,
    pub cancels: usize,
}

impl PhaseTimes {
    /// For figures to go by.
    pub const FULL: PhaseTimes = PhaseTimes {
        warm_up: Duration::from_millis(700),
        peak: Duration::from_millis(2000),
        run: Duration::from_secs(4),
        stage: Duration::from_millis(500),
        fivefold: Duration::from_millis(3000),
        after: Duration::from_millis(4000),
        cancels: 40,
    };
    /// Half of it; for a first look.
    pub const QUICK: PhaseTimes = PhaseTimes {
        warm_up: Duration::from_millis(500),
        peak: Duration::from_millis(1000),
        run: Duration::from_secs(2),
        stage: Duration::from_millis(400),
        fivefold: Duration::from_millis(1500),
        after: Duration::from_millis(3000),
        cancels: 30,
    };
}

/// What the runs of one strategy are made from.
#[derive(Clone)]
pub struct Scenarios {
    /// Stands before the scenario in the names of runs.
    pub label: String,
    pub scan: Arc<MixQuery>,
    pub smalls: Vec<Arc<MixQuery>>,
    pub lengths: PhaseTimes,
    pub seed: u64,
}

impl Scenarios {
    /// As many scans as can be done.
    pub fn peak_scan(&self, name: &str) -> LoadRun {
        self.peak(name, SCANS_AT_ONCE, WeightedChoice::one(Arc::clone(&self.scan)))
    }

    /// As many small queries as can be done.
    pub fn peak_small(&self) -> LoadRun {
        self.peak("peak_small", SMALLS_AT_ONCE, self.small())
    }

    /// The modest team with the machine for itself.
    pub fn alone(&self, costs: Costs) -> LoadRun {
        self.run("alone", self.modest(costs, MODEST_PART))
    }

    /// The modest team beside one that offers so many times its share.
    pub fn equal(&self, name: &str, factor: f64, costs: Costs) -> LoadRun {
        let mut sources = self.modest(costs, MODEST_PART);
        let rate = factor * 0.5 / costs.scan;
        sources.push(self.source(GREEDY, Pace::Poisson { rate }, WeightedChoice::one(Arc::clone(&self.scan))));
        self.run(name, sources)
    }

    /// The modest team's small queries, beside a greedy one that offers so many scans a second, if any.
    pub fn points(&self, name: &str, greedy_rate: Option<f64>) -> LoadRun {
        let points = self.source(MODEST, Pace::Poisson { rate: 2.0 * SMALL_RATE }, self.small());
        let greedy = |rate| self.source(GREEDY, Pace::Poisson { rate }, WeightedChoice::one(Arc::clone(&self.scan)));
        self.run(name, std::iter::once(points).chain(greedy_rate.map(greedy)).collect())
    }

    /// Three teams of different weights, each of which alone would fill the machine.
    pub fn weights(&self, costs: Costs) -> LoadRun {
        let pace = Pace::Poisson { rate: 1.5 / costs.scan };
        let scans = || WeightedChoice::one(Arc::clone(&self.scan));
        self.run("weights", WEIGHTED.iter().map(|(team, _)| self.source(team, pace, scans())).collect())
    }

    /// Scans that a team has under way which always wants more.
    pub fn at_once(&self) -> usize {
        SCANS_AT_ONCE
    }

    /// Teams each of which wants more than there is.
    pub fn wanting_more(&self, name: &str, teams: &[&str]) -> LoadRun {
        let pace = Pace::Closed { at_once: self.at_once(), requests: None };
        let scans = || WeightedChoice::one(Arc::clone(&self.scan));
        self.run(name, teams.iter().map(|team| self.source(team, pace, scans())).collect())
    }

    /// The modest team beside one that always wants more, to see what is done in all.
    pub fn saturated(&self, name: &str, costs: Costs) -> LoadRun {
        let mut sources = self.modest(costs, MODEST_PART);
        let greedy = Pace::Closed { at_once: SATURATING, requests: None };
        sources.push(self.source(GREEDY, greedy, WeightedChoice::one(Arc::clone(&self.scan))));
        for source in &mut sources {
            source.timing.until = self.lengths.warm_up + COMPARED.min(self.lengths.run);
        }
        LoadRun { grace: GRACE_FOR_ALL, ..self.run(name, sources) }
    }

    /// Half of the peak, then 1, 2, 3, 5 times the peak without a pause, then half of it again.
    pub fn overload(&self, costs: Costs) -> LoadRun {
        let PhaseTimes { warm_up, stage, fivefold, after, .. } = self.lengths;
        let stages = [
            (BEFORE, 0.5, stage * 2),
            ("scan_1x", 1.0, stage),
            ("scan_2x", 2.0, stage),
            ("scan_3x", 3.0, stage),
            (FIVEFOLD, 5.0, fivefold),
            (AFTER, 0.5, after),
        ];
        let mut from = Duration::ZERO;
        let mut sources = Vec::new();
        for (index, (kind, factor, length)) in stages.into_iter().enumerate() {
            let until = if index == 0 { warm_up + length } else { from + length };
            let named = MixQuery { name: kind.into(), ..(*self.scan).clone() };
            let pace = Pace::Poisson { rate: factor / costs.scan };
            let mut source = self.source(MODEST, pace, WeightedChoice::one(Arc::new(named)));
            source.timing = Timing { pace, from, until };
            source.manner.deadline = OVERLOAD_DEADLINE;
            sources.push(source);
            from = until;
        }
        let mut run = self.run("overload", sources);
        // To fairness a client that comes newly is one more: it would get half, and those that wait would wait twice as
        // long.
        run.sources.iter_mut().for_each(|source| source.client = 0);
        run
    }

    /// Others, beside or without a slow reader: few scans, many small queries.
    pub fn others(&self, name: &str, costs: Costs) -> LoadRun {
        let mut sources = self.modest(costs, MODEST_PART / 2.0);
        for source in &mut sources {
            if let Pace::Poisson { rate } = &mut source.timing.pace {
                *rate = 2.0 * SMALL_RATE;
            }
        }
        self.run(name, sources)
    }

    fn modest(&self, costs: Costs, part: f64) -> Vec<RequestSource> {
        let scans = Pace::Steady { rate: part * 0.5 / costs.scan };
        vec![
            self.source(MODEST, scans, WeightedChoice::one(Arc::clone(&self.scan))),
            self.source(MODEST, Pace::Poisson { rate: SMALL_RATE }, self.small()),
        ]
    }

    fn small(&self) -> WeightedChoice<Arc<MixQuery>> {
        WeightedChoice::new(self.smalls.iter().map(|small| (Arc::clone(small), 1.0)).collect())
    }

    fn peak(&self, name: &str, at_once: usize, questions: WeightedChoice<Arc<MixQuery>>) -> LoadRun {
        let pace = Pace::Closed { at_once, requests: None };
        let mut source = self.source(MODEST, pace, questions);
        source.timing.until = self.lengths.warm_up / 2 + self.lengths.peak;
        let mut run = self.run(name, vec![source]);
        run.warm_up = self.lengths.warm_up / 2;
        run
    }

    fn source(&self, team: &str, pace: Pace, questions: WeightedChoice<Arc<MixQuery>>) -> RequestSource {
        let until = self.lengths.warm_up + self.lengths.run;
        RequestSource {
            client: 0,
            timing: Timing { pace, from: Duration::ZERO, until },
            teams: WeightedChoice::one(Some(Team::from(team))),
            questions,
            manner: Manner { deadline: DEADLINE, retry: false, encoding: overlay_core::api::request::DEFAULT_ENCODING },
            outstanding_max: OUTSTANDING_MAX,
        }
    }

    fn run(&self, name: &str, mut sources: Vec<RequestSource>) -> LoadRun {
        sources.iter_mut().enumerate().for_each(|(index, source)| source.client = index);
        LoadRun {
            name: format!("{}/{name}", self.label).into(),
            sources,
            warm_up: self.lengths.warm_up,
            grace: GRACE,
            seed: self.seed,
        }
    }
}
