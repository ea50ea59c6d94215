//! Computes the fairness metrics from request records. The functions are pure, so a `--raw` file reproduces the
//! metrics.
//!
//! A run is named `STRATEGY/SCENARIO`. In a p99 over all requests of a kind, a rejected, failed or expired request
//! counts as taking at least [`DEADLINE`], and an unfinished one counts with its age at the end of the run. A strategy
//! therefore cannot appear fast by rejecting slow requests.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_bench::latency::Latencies;
use overlay_bench::record::{Record, Status};
use serde::Serialize;

use super::shares::{PerWindow, fair_service, fairness_indices, received_service};

/// The deadline of requests in every scenario except `overload`.
pub const DEADLINE: Duration = Duration::from_secs(5);

/// The query kind of range scans. [`SMALL`] is that of point queries.
pub const SCAN: &str = "scan";
pub const SMALL: &str = "small";
/// The team that stays within its share. [`GREEDY_TEAM`] is the one that exceeds it.
pub const MODEST_TEAM: &str = "modest";
pub const GREEDY_TEAM: &str = "greedy";
/// The teams of the `weights` scenario, with their weights.
pub const WEIGHTED_TEAMS: [(&str, f64); 3] = [("light", 1.0), ("middle", 2.0), ("heavy", 4.0)];
/// The query kinds that label the scans of the `overload` scenario: before the overload, after it, and at five times
/// the peak load.
pub const SCAN_BEFORE_OVERLOAD: &str = "scan_before";
pub const SCAN_AFTER_OVERLOAD: &str = "scan_after";
pub const SCAN_AT_5X: &str = "scan_5x";
/// The name of the closed-loop run that measures peak throughput. The measurement is repeated during the benchmark, for
/// example before and after the overload, because the speed of a shared machine varies by 20% or more.
pub const PEAK_SCAN: &str = "peak_scan";
pub const OVERLOAD_PEAKS: [&str; 2] = ["peak_before_overload", "peak_after_overload"];
/// The scenario in which two teams use different protocols; see [`Protocol`].
pub const PROTOCOLS: &str = "protocols";
/// Number of rounds of the [`PROTOCOLS`] scenario. A single run is too noisy to compare shares, so each protocol is
/// also measured alone before and after every round.
pub const PROTOCOL_ROUNDS: usize = 3;
/// The scenario in which one team runs `GROUP BY` queries over all rows and the other runs point queries. The run
/// [`PEAK_GROUPING`] measures the peak rate of the former, and [`GROUPING_BASELINE`] measures the point queries alone.
pub const GROUPING: &str = "grouping";
pub const PEAK_GROUPING: &str = "peak_grouping";
pub const GROUPING_BASELINE: &str = "grouping_without";
/// The baseline run without hostile clients. [`HOSTILE_RUNS`] are the runs with idle connections, unread responses and
/// malformed requests.
pub const HOSTILE_BASELINE: &str = "strangers_without";
pub const HOSTILE_RUNS: [&str; 3] = ["strangers_idle", "strangers_unread", "strangers_rubbish"];
/// The runs that compare goodput with FIFO on the same nodes, in execution order.
pub const CONSERVATION_RUNS: [(&str, ComparedStrategy); 4] = [
    ("conservation_1", ComparedStrategy::UnderTest),
    ("conservation_fifo_1", ComparedStrategy::Fifo),
    ("conservation_fifo_2", ComparedStrategy::Fifo),
    ("conservation_2", ComparedStrategy::UnderTest),
];

/// The strategy that is active in a conservation run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ComparedStrategy {
    UnderTest,
    Fifo,
}

/// Number of consecutive fast requests that marks recovery from an overload.
const RECOVERY_STREAK: usize = 5;

/// The cost of one query of each kind, in seconds of the whole machine: the reciprocal of its peak throughput.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Costs {
    pub scan: f64,
    pub small: f64,
}

impl Costs {
    fn cost_of(&self, record: &Record) -> f64 {
        if &*record.kind == SMALL { self.small } else { self.scan }
    }
}

/// Metrics for two teams of equal weight, one of which offers many times its share.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct EqualTeamsMetrics {
    /// Jain's index of the ratios of received to fair service: the mean over one-second windows, and the worst window.
    pub jain_1s: f64,
    pub jain_1s_worst: f64,
    /// The minimum of those ratios divided by the maximum: the mean, and the worst window.
    pub min_max_share: f64,
    pub min_max_share_worst: f64,
    /// Latencies of the modest team (the "victim"), both while the greedy team is active and alone.
    pub victim_small_p99_ms: f64,
    pub victim_small_alone_p99_ms: f64,
    pub victim_scan_p99_ms: f64,
    pub victim_scan_alone_p99_ms: f64,
    pub victim_scan_p99_ratio: f64,
}

/// The protocol of the greedy team. The modest team always uses the native protocol, and both saturate the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    /// The native protocol, which is the baseline.
    Own,
    Http,
    FlightSql,
}

impl Protocol {
    pub const ALL: [Protocol; 3] = [Protocol::Own, Protocol::Http, Protocol::FlightSql];

    /// Returns the query kind of this protocol's scans. Each kind has its own cost.
    pub fn scan_kind(self) -> &'static str {
        match self {
            Protocol::Own => SCAN,
            Protocol::Http => "scan_http",
            Protocol::FlightSql => "scan_flight_sql",
        }
    }

    /// Returns the name of the run with only this protocol. Rounds range from 0 to [`PROTOCOL_ROUNDS`].
    pub fn solo_run_name(self, round: usize) -> String {
        format!("peak_{}_{round}", self.scan_kind())
    }

    /// Returns the name of the run with both teams. Rounds range from 1 to [`PROTOCOL_ROUNDS`].
    pub fn shared_run_name(self, round: usize) -> String {
        format!("{PROTOCOLS}_{}_{round}", self.scan_kind())
    }
}

/// Metrics for two equal, saturating teams, one of which uses a given [`Protocol`].
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ProtocolShares {
    /// As in [`EqualTeamsMetrics`].
    pub jain_1s: f64,
    pub jain_1s_worst: f64,
    pub min_max_share: f64,
    pub min_max_share_worst: f64,
    /// The total service of the team that uses the protocol, divided by that of the team that uses the native protocol.
    pub received_ratio: f64,
}

/// Metrics for a team that runs point queries while another team sends `GROUP BY` queries at ten times its share.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct GroupingMetrics {
    /// As in [`EqualTeamsMetrics`].
    pub jain_1s: f64,
    pub min_max_share: f64,
    pub victim_small_p99_ms: f64,
    pub victim_small_alone_p99_ms: f64,
}

/// Metrics for saturating teams with different weights.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct WeightMetrics {
    /// The maximum relative deviation of a team's share from its weighted fair share.
    pub max_share_error: f64,
    /// Each team's fraction of the total service.
    #[serde(rename = "parts")]
    pub shares: BTreeMap<String, f64>,
}

/// Metrics for a load that exceeds capacity.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct OverloadMetrics {
    /// Successful requests per second at five times the peak load, divided by the peak throughput.
    pub goodput_ratio_5x: f64,
    /// The p99 time from when a request was due until it was rejected, over all stages, or 0 if nothing was rejected.
    #[serde(rename = "refuse_p99_ms")]
    pub reject_p99_ms: f64,
    #[serde(rename = "refused")]
    pub rejected: u64,
    /// Seconds from the end of the overload until latency returns to its earlier level, or `None` if it never does.
    pub recovery_s: Option<f64>,
}

/// Metrics for other clients running next to a noisy neighbor: a slow reader, or SQL that never finishes.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct NoisyNeighborMetrics {
    /// The p99 of small queries with the neighbor, divided by the p99 without it.
    pub others_p99_ratio: f64,
    pub others_p99_ms: f64,
    #[serde(rename = "others_without_p99_ms")]
    pub others_baseline_p99_ms: f64,
    pub others_scan_p50_ratio: f64,
    pub others_scan_p99_ms: f64,
    #[serde(rename = "others_scan_without_p99_ms")]
    pub others_scan_baseline_p99_ms: f64,
    /// Requests of other clients that were rejected, expired or failed.
    pub others_lost: u64,
}

/// The p99 of small queries during each kind of hostile load, divided by the p99 without it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct HostileClientMetrics {
    pub idle_p99_ratio: f64,
    pub unread_p99_ratio: f64,
    #[serde(rename = "rubbish_p99_ratio")]
    pub malformed_p99_ratio: f64,
    /// Requests of other clients that did not succeed.
    pub others_lost: u64,
}

/// The records of one strategy, grouped by scenario.
pub struct Runs<'a>(BTreeMap<&'a str, Vec<&'a Record>>);

impl<'a> Runs<'a> {
    /// Selects and groups the records of `strategy`.
    pub fn for_strategy(strategy: &str, records: &'a [Record]) -> Runs<'a> {
        let mut runs: BTreeMap<&str, Vec<&Record>> = BTreeMap::new();
        for record in records {
            if let Some((label, scenario)) = record.run.split_once('/')
                && label == strategy
            {
                runs.entry(scenario).or_default().push(record);
            }
        }
        Runs(runs)
    }

    fn run(&self, scenario: &str) -> Option<&[&'a Record]> {
        self.0.get(scenario).map(Vec::as_slice)
    }

    /// Returns the query costs measured by this strategy's closed-loop runs.
    pub fn costs(&self) -> Option<Costs> {
        Some(Costs { scan: 1.0 / self.peak_throughput(PEAK_SCAN)?, small: 1.0 / self.peak_throughput("peak_small")? })
    }

    /// Returns the successful requests per second of a closed-loop run.
    pub fn peak_throughput(&self, scenario: &str) -> Option<f64> {
        let run = self.run(scenario)?;
        let ok = run.iter().filter(|record| record.status == Status::Ok && record.end_us >= 0);
        let ends = || ok.clone().map(|record| record.end_us);
        let seconds = (ends().max()? - ends().min()?) as f64 / 1e6;
        (seconds > 0.0).then(|| (ends().count() - 1) as f64 / seconds)
    }

    /// Returns the mean throughput of the named closed-loop runs, ignoring any that did not take place.
    fn mean_peak(&self, scenarios: impl IntoIterator<Item: AsRef<str>>) -> Option<f64> {
        let peaks: Vec<f64> = scenarios.into_iter().filter_map(|name| self.peak_throughput(name.as_ref())).collect();
        (!peaks.is_empty()).then(|| peaks.iter().sum::<f64>() / peaks.len() as f64)
    }

    /// Compares received with fair service in each second of `scenario`. Also compares the modest team's latencies with
    /// those in the baseline run named `alone`.
    fn equal_teams(&self, scenario: &str, alone: &str, costs: Costs) -> Option<EqualTeamsMetrics> {
        let run = self.run(scenario)?;
        let alone = self.run(alone)?;
        let cost = |record: &Record| costs.cost_of(record);
        let received = received_service(run, cost, window_count(run));
        let indices = fairness_indices(&received, &fair_service(run, cost, &BTreeMap::new(), &received));
        let p99 = |run: &[&Record], kind| {
            p99_ms(run.iter().copied().filter(|record| is_measured_for(record, MODEST_TEAM, kind)))
        };
        let [scan, scan_alone] = [p99(run, SCAN), p99(alone, SCAN)];
        Some(EqualTeamsMetrics {
            jain_1s: indices.jain,
            jain_1s_worst: indices.jain_worst,
            min_max_share: indices.min_max,
            min_max_share_worst: indices.min_max_worst,
            victim_small_p99_ms: p99(run, SMALL),
            victim_small_alone_p99_ms: p99(alone, SMALL),
            victim_scan_p99_ms: scan,
            victim_scan_alone_p99_ms: scan_alone,
            victim_scan_p99_ratio: scan / scan_alone,
        })
    }

    /// Returns the metrics of the run in which the greedy team offers 10 times its share.
    pub fn equal_10x(&self, costs: Costs) -> Option<EqualTeamsMetrics> {
        self.equal_teams("equal_10x", "alone", costs)
    }

    /// Returns the metrics of the run in which the greedy team offers 100 times its share.
    pub fn equal_100x(&self, costs: Costs) -> Option<EqualTeamsMetrics> {
        self.equal_teams("equal_100x", "alone", costs)
    }

    /// Returns the metrics of the run in which the greedy team groups all rows.
    pub fn grouping(&self, costs: Costs) -> Option<GroupingMetrics> {
        let costs = Costs { scan: 1.0 / self.peak_throughput(PEAK_GROUPING)?, ..costs };
        let EqualTeamsMetrics { jain_1s, min_max_share, victim_small_p99_ms, victim_small_alone_p99_ms, .. } =
            self.equal_teams(GROUPING, GROUPING_BASELINE, costs)?;
        Some(GroupingMetrics { jain_1s, min_max_share, victim_small_p99_ms, victim_small_alone_p99_ms })
    }

    /// Returns the two teams' shares for each protocol that was measured.
    pub fn protocols(&self) -> BTreeMap<Protocol, ProtocolShares> {
        Protocol::ALL.into_iter().filter_map(|protocol| Some((protocol, self.protocol_shares(protocol)?))).collect()
    }

    fn protocol_shares(&self, protocol: Protocol) -> Option<ProtocolShares> {
        let peak =
            |protocol: Protocol| self.mean_peak((0..=PROTOCOL_ROUNDS).map(|round| protocol.solo_run_name(round)));
        let native_peak = peak(Protocol::Own)?;
        let protocol_peak = peak(protocol)?;
        let cost = |record: &Record| 1.0 / if &*record.team == GREEDY_TEAM { protocol_peak } else { native_peak };
        // Concatenate the one-second windows of all rounds.
        let mut modest = Vec::new();
        let mut greedy = Vec::new();
        for run in (1..=PROTOCOL_ROUNDS).filter_map(|round| self.run(&protocol.shared_run_name(round))) {
            let windows = window_count(run);
            let mut received = received_service(run, cost, windows);
            for (team, service) in [(MODEST_TEAM, &mut modest), (GREEDY_TEAM, &mut greedy)] {
                service.extend(received.remove(team).unwrap_or_else(|| vec![0.0; windows]));
            }
        }
        // Both teams are always backlogged, so the fair share of each is half.
        let fair: Vec<f64> = modest.iter().zip(&greedy).map(|(modest, greedy)| (modest + greedy) / 2.0).collect();
        let received_ratio = greedy.iter().sum::<f64>() / modest.iter().sum::<f64>();
        let per_team = |modest, greedy| PerWindow::from([(MODEST_TEAM.into(), modest), (GREEDY_TEAM.into(), greedy)]);
        let indices =
            (!fair.is_empty()).then(|| fairness_indices(&per_team(modest, greedy), &per_team(fair.clone(), fair)))?;
        Some(ProtocolShares {
            jain_1s: indices.jain,
            jain_1s_worst: indices.jain_worst,
            min_max_share: indices.min_max,
            min_max_share_worst: indices.min_max_worst,
            received_ratio,
        })
    }

    /// Returns the metrics of the run with weights 1:2:4.
    pub fn weights(&self, costs: Costs) -> Option<WeightMetrics> {
        let run = self.run("weights")?;
        let received = received_service(run, |record| costs.cost_of(record), window_count(run));
        let total_for = |team: &str| received.get(team).map_or(0.0, |shares| shares.iter().sum());
        let sum: f64 = WEIGHTED_TEAMS.iter().map(|(team, _)| total_for(team)).sum();
        let weights: f64 = WEIGHTED_TEAMS.iter().map(|(_, weight)| weight).sum();
        let team_shares = WEIGHTED_TEAMS.map(|(team, weight)| (team, total_for(team) / sum, weight / weights));
        let error = team_shares.iter().map(|(_, share, fair)| (share / fair - 1.0).abs()).fold(0.0, f64::max);
        Some(WeightMetrics {
            max_share_error: if sum > 0.0 { error } else { 1.0 },
            shares: team_shares.iter().map(|(team, share, _)| ((*team).to_owned(), *share)).collect(),
        })
    }

    /// Returns the goodput at five times the peak load, the rejection latency and the recovery time.
    pub fn overload(&self) -> Option<OverloadMetrics> {
        let run = self.run("overload")?;
        let peak = self.mean_peak(OVERLOAD_PEAKS).or_else(|| self.peak_throughput(PEAK_SCAN))?;
        let due_range = |kind: &str| {
            let of_kind = run.iter().filter(|record| &*record.kind == kind).map(|record| record.due_us);
            Some((of_kind.clone().min()?, of_kind.max()?))
        };
        let (from, to) = due_range(SCAN_AT_5X)?;
        let successes = run.iter().filter(|record| record.status == Status::Ok && (from..to).contains(&record.end_us));
        let rejected = run.iter().filter(|record| record.status == Status::Rejected);
        Some(OverloadMetrics {
            goodput_ratio_5x: successes.count() as f64 / ((to - from) as f64 / 1e6) / peak,
            rejected: rejected.clone().count() as u64,
            reject_p99_ms: rejected.map(|record| record.latency_ms()).collect::<Latencies>().percentile(99.0),
            recovery_s: recovery_s(run, to),
        })
    }

    /// Returns the effect of a slow reader on other clients.
    pub fn slow_reader(&self) -> Option<NoisyNeighborMetrics> {
        self.noisy_neighbor("slow_reader_without", "slow_reader")
    }

    /// Returns the effect of SQL that runs until its deadline on other clients.
    pub fn costly_sql(&self) -> Option<NoisyNeighborMetrics> {
        self.noisy_neighbor("costly_sql_without", "costly_sql")
    }

    /// Returns the effect of hostile clients on other clients.
    pub fn hostile_clients(&self) -> Option<HostileClientMetrics> {
        let [idle, unread, malformed] = HOSTILE_RUNS.map(|name| self.noisy_neighbor(HOSTILE_BASELINE, name));
        let idle = idle?;
        let unread = unread?;
        let malformed = malformed?;
        Some(HostileClientMetrics {
            idle_p99_ratio: idle.others_p99_ratio,
            unread_p99_ratio: unread.others_p99_ratio,
            malformed_p99_ratio: malformed.others_p99_ratio,
            others_lost: idle.others_lost + unread.others_lost + malformed.others_lost,
        })
    }

    fn noisy_neighbor(&self, baseline_run: &str, noisy_run: &str) -> Option<NoisyNeighborMetrics> {
        let baseline = self.run(baseline_run)?;
        let noisy = self.run(noisy_run)?;
        let percentile = |run: &[&Record], kind, percent| {
            let of_kind = run.iter().copied().filter(|record| is_measured_for(record, MODEST_TEAM, kind));
            of_kind.map(penalized_latency_ms).collect::<Latencies>().percentile(percent)
        };
        let is_lost = |record: &&&Record| {
            record.is_measured()
                && &*record.team == MODEST_TEAM
                && !matches!(record.status, Status::Ok | Status::Unfinished)
        };
        Some(NoisyNeighborMetrics {
            others_p99_ratio: percentile(noisy, SMALL, 99.0) / percentile(baseline, SMALL, 99.0),
            others_p99_ms: percentile(noisy, SMALL, 99.0),
            others_baseline_p99_ms: percentile(baseline, SMALL, 99.0),
            others_scan_p50_ratio: percentile(noisy, SCAN, 50.0) / percentile(baseline, SCAN, 50.0),
            others_scan_p99_ms: percentile(noisy, SCAN, 99.0),
            others_scan_baseline_p99_ms: percentile(baseline, SCAN, 99.0),
            others_lost: noisy.iter().filter(is_lost).count() as u64,
        })
    }

    /// Returns the total goodput under saturation divided by that of FIFO, which measures work conservation.
    pub fn goodput_ratio_fifo(&self, costs: Costs) -> Option<f64> {
        let mean = |compared: ComparedStrategy| {
            let runs = CONSERVATION_RUNS.iter().filter(|(_, active)| *active == compared);
            let goodputs = runs.map(|(name, _)| self.goodput(name, costs)).collect::<Option<Vec<f64>>>()?;
            Some(goodputs.iter().sum::<f64>() / goodputs.len() as f64)
        };
        Some(mean(ComparedStrategy::UnderTest)? / mean(ComparedStrategy::Fifo)?)
    }

    /// Returns the goodput of a run in machine-seconds per second.
    fn goodput(&self, scenario: &str, costs: Costs) -> Option<f64> {
        let run = self.run(scenario)?;
        let windows = window_count(run);
        let received = received_service(run, |record| costs.cost_of(record), windows);
        let sum: f64 = received.values().flatten().sum();
        (windows > 0).then(|| sum / windows as f64)
    }

    /// Returns the p99 time from a cancellation until all nodes have released the query.
    pub fn freed_p99_ms(&self) -> Option<f64> {
        Some(p99_ms(self.run("cancel")?.iter().copied()))
    }
}

fn is_measured_for(record: &Record, team: &str, kind: &str) -> bool {
    &*record.team == team && &*record.kind == kind && record.is_measured()
}

/// Returns the number of one-second windows in which requests were due, rounded up.
fn window_count(run: &[&Record]) -> usize {
    let last = run.iter().map(|record| record.due_us).max().unwrap_or(0).max(0);
    (last as f64 / 1e6).ceil() as usize
}

fn penalized_latency_ms(record: &Record) -> f64 {
    match record.status {
        Status::Ok | Status::Unfinished => record.latency_ms(),
        _ => record.latency_ms().max(DEADLINE.as_secs_f64() * 1e3),
    }
}

fn p99_ms<'a>(records: impl Iterator<Item = &'a Record>) -> f64 {
    records.map(penalized_latency_ms).collect::<Latencies>().percentile(99.0)
}

/// Returns the time from the end of the overload to the first streak of [`RECOVERY_STREAK`] fast requests. A request is
/// fast if it takes at most twice the earlier p99 plus 5 ms.
fn recovery_s(run: &[&Record], overload_end_us: i64) -> Option<f64> {
    let before = run.iter().copied().filter(|record| &*record.kind == SCAN_BEFORE_OVERLOAD && record.is_measured());
    let threshold_ms = 2.0 * p99_ms(before) + 5.0;
    let mut after: Vec<&Record> = run.iter().copied().filter(|record| &*record.kind == SCAN_AFTER_OVERLOAD).collect();
    after.sort_by_key(|record| record.due_us);
    let is_fast = |record: &&Record| record.status == Status::Ok && record.latency_ms() <= threshold_ms;
    let mut streaks = after.windows(RECOVERY_STREAK).filter(|window| window.iter().all(is_fast));
    streaks.next().map(|window| (window[0].due_us - overload_end_us).max(0) as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fairness::test_records::ok_record;

    fn modest_record(run: &str, kind: &str, due_ms: i64, end_ms: i64) -> Record {
        Record { run: run.into(), ..ok_record(MODEST_TEAM, kind, due_ms, end_ms) }
    }

    #[test]
    fn costs_come_from_closed_loops() {
        let mut records: Vec<Record> =
            (0..=20).map(|n| modest_record("s/peak_scan", SCAN, n * 50, n * 50 + 50)).collect();
        records.extend((0..=100).map(|n| modest_record("s/peak_small", SMALL, n, n + 1)));
        records.push(modest_record("other/peak_small", SMALL, 0, 90_000));
        let costs = Runs::for_strategy("s", &records).costs().unwrap();
        assert!((costs.scan - 0.05).abs() < 1e-9 && (costs.small - 0.001).abs() < 1e-9, "{costs:?}");
        assert_eq!(Runs::for_strategy("nobody", &records).costs(), None);
    }

    #[test]
    fn rejected_requests_count_as_slow() {
        let rejected = Record { status: Status::Rejected, ..modest_record("r", SMALL, 0, 1) };
        let mut records: Vec<Record> = (0..197).map(|_| modest_record("r", SMALL, 0, 3)).collect();
        assert_eq!(p99_ms(records.iter()), 3.0);
        records.extend([rejected.clone(), rejected.clone(), rejected]);
        assert_eq!(p99_ms(records.iter()), 5000.0);
        let open = Record { status: Status::Unfinished, ..modest_record("r", SMALL, 0, 70) };
        assert_eq!(p99_ms([open].iter()), 70.0);
    }

    #[test]
    fn recovery_requires_a_streak_of_fast_requests() {
        let mut records: Vec<Record> =
            (0..10).map(|n| modest_record("r", SCAN_BEFORE_OVERLOAD, n * 100, n * 100 + 20)).collect();
        // The overload ends at 2 s. Until 3 s, all requests but one take 200 ms.
        records.extend((0..30).map(|n| {
            let due = 2000 + n * 100;
            let latency_ms = if n < 10 && n != 4 { 200 } else { 40 };
            modest_record("r", SCAN_AFTER_OVERLOAD, due, due + latency_ms)
        }));
        let all: Vec<&Record> = records.iter().collect();
        assert_eq!(recovery_s(&all, 2_000_000), Some(1.0));
        let without_streak: Vec<&Record> = all[..19].to_vec();
        assert_eq!(recovery_s(&without_streak, 2_000_000), None);
    }

    #[test]
    fn shares_are_compared_with_weights() {
        let mut records = Vec::new();
        for (team, request_count) in [("light", 100), ("middle", 190), ("heavy", 410)] {
            records.extend((0..request_count).map(|n| Record {
                run: "s/weights".into(),
                run_us: 1000,
                ..ok_record(team, SCAN, n * 2, n * 2 + 1)
            }));
        }
        let costs = Costs { scan: 0.01, small: 0.001 };
        let metrics = Runs::for_strategy("s", &records).weights(costs).unwrap();
        // The middle team received 190 of 700, where 200 would be fair.
        assert!((metrics.max_share_error - 0.05).abs() < 1e-6, "{metrics:?}");
        assert!((metrics.shares["heavy"] - 410.0 / 700.0).abs() < 1e-6);
    }

    #[test]
    fn protocol_shares_are_weighted_by_scan_cost() {
        // Alone, one team completes 100 scans per second and the other 50.
        let mut records: Vec<Record> =
            (0..=100).map(|n| modest_record("s/peak_scan_0", SCAN, n * 10, n * 10 + 10)).collect();
        records.extend(
            (0..=50).map(|n| modest_record("s/peak_scan_http_3", Protocol::Http.scan_kind(), n * 20, n * 20 + 20)),
        );
        // Each team has eight scans in flight, and one finishes every `each_ms`.
        let shares_with = |each_http_ms: i64| {
            let mut records = records.clone();
            for (team, kind, each_ms) in
                [(MODEST_TEAM, SCAN, 20), (GREEDY_TEAM, Protocol::Http.scan_kind(), each_http_ms)]
            {
                records.extend((0..3000 / each_ms).map(|n| Record {
                    run: "s/protocols_scan_http_2".into(),
                    run_us: each_ms as u64 * 1000,
                    ..ok_record(team, kind, (n - 8) * each_ms, (n + 1) * each_ms)
                }));
            }
            let shares = Runs::for_strategy("s", &records).protocols();
            assert_eq!(shares.len(), 1, "protocols that were not measured have no entry");
            shares[&Protocol::Http].clone()
        };
        let fair = shares_with(40);
        let unfair = shares_with(80);
        assert!(fair.jain_1s > 0.99 && fair.min_max_share > 0.95, "{fair:?}");
        assert!(unfair.min_max_share < 0.6 && unfair.received_ratio < 0.6, "{unfair:?}");
    }

    #[test]
    fn goodput_counts_requests_finished_during_fivefold_load() {
        let mut records: Vec<Record> =
            (0..=50).map(|n| modest_record("s/peak_scan", SCAN, n * 20, n * 20 + 20)).collect();
        records.extend((0..10).map(|n| modest_record("s/overload", SCAN_BEFORE_OVERLOAD, n * 40, n * 40 + 20)));
        for n in 0..500 {
            let due = 1000 + n * 4;
            let request = modest_record("s/overload", SCAN_AT_5X, due, due + 300);
            let rejected = Record { status: Status::Rejected, ..modest_record("s/overload", SCAN_AT_5X, due, due + 2) };
            records.push(if n % 5 == 0 { request } else { rejected });
        }
        records.extend((0..50).map(|n| modest_record("s/overload", SCAN_AFTER_OVERLOAD, 3000 + n * 40, 3020 + n * 40)));
        let metrics = Runs::for_strategy("s", &records).overload().unwrap();
        assert_eq!((metrics.reject_p99_ms, metrics.rejected), (2.0, 400));
        // 50 per second succeed, but the first finishes 300 ms into the stage.
        assert!((metrics.goodput_ratio_5x - 0.85).abs() < 0.01, "{metrics:?}");
        // The overload ends with its last request.
        assert!(metrics.recovery_s.unwrap() < 0.01, "{metrics:?}");
    }
}
