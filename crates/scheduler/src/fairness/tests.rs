use std::time::Duration;

use overlay_core::api::query_id::QueryId;

use super::*;

pub(crate) fn limits(concurrent_max: usize, team_concurrent_max: usize) -> FairnessLimits {
    FairnessLimits { concurrent_max, team_concurrent_max, cores: 2, is_core_idle: true }
}

/// Returns `limits` with no idle core.
pub(crate) fn with_busy_cores(limits: FairnessLimits) -> FairnessLimits {
    FairnessLimits { is_core_idle: false, ..limits }
}

pub(crate) fn team(name: &str) -> Flow {
    Flow(Some(name.into()))
}

/// Returns the share of a client in a team of weight 1.
pub(crate) fn share(name: &str, client: u64) -> Share {
    Share { flow: team(name), client, query: QueryId(0), weight: 1 }
}

/// Returns an account with the given number of running queries per team.
pub(crate) fn account_with_running(counts: &[(&str, usize)]) -> Account {
    let mut account = Account::default();
    for (name, count) in counts {
        for _ in 0..*count {
            account.on_arrival(&share(name, 1));
            account.on_start(&share(name, 1));
        }
    }
    account
}

/// Checks whether green may start a query. Each case is (running in green, running in pink, expected).
pub(crate) fn check_starts(strategy: &dyn Fairness, limits: FairnessLimits, cases: &[(usize, usize, bool)]) {
    for (green, pink, expected) in cases {
        let account = account_with_running(&[("green", *green), ("pink", *pink)]);
        let may_start = strategy.may_start(&team("green"), 1, &account, &limits);
        assert_eq!(may_start, *expected, "{} with {green} green and {pink} pink queries running", strategy.name());
    }
}

#[test]
fn every_strategy_satisfies_the_contract() {
    let idle_limits = limits(100, 60);
    for (entry, limits) in
        STRATEGIES.iter().flat_map(|entry| [(entry, idle_limits), (entry, with_busy_cores(idle_limits))])
    {
        let strategy = (entry.make)();
        assert_eq!((strategy.name(), entry.help.is_empty()), (entry.name, false));
        for flow in [Flow(None), team("green"), team("pink")] {
            assert!(strategy.may_start(&flow, 1, &Account::default(), &limits), "{} on an idle node", entry.name);
            for green in (0..=100).step_by(4) {
                let mut could_start_before = false;
                for pink in (0..=100 - green).rev() {
                    let account = account_with_running(&[("green", green), ("pink", pink)]);
                    let may_start = strategy.may_start(&flow, 1, &account, &limits);
                    assert_eq!(may_start, (entry.make)().may_start(&flow, 1, &account, &limits), "{}", entry.name);
                    assert!(!may_start || account.total_running() < 100, "{}: {green} + {pink}", entry.name);
                    if flow == team("pink") {
                        assert!(
                            may_start || !could_start_before,
                            "{}: {flow} must not be blocked by running fewer queries",
                            entry.name
                        );
                        could_start_before = may_start;
                    }
                }
            }
        }
    }
}

/// Returns a strategy's start, pick and displacement decisions in random situations.
fn decisions(strategy: &dyn Fairness) -> Vec<(bool, Option<usize>, Option<Flow>)> {
    let decide = |seed| {
        let mut random = fastrand::Rng::with_seed(seed);
        let names = ["green", "pink", "blue"];
        let counts = [random.usize(0..70), random.usize(0..40), random.usize(0..12)];
        let mut account = account_with_running(&[(names[0], counts[0]), (names[1], counts[1]), (names[2], counts[2])]);
        let (mut limits, mut queue) = (limits(100, 60), Vec::new());
        limits.is_core_idle = random.bool();
        for second in 0..random.u64(0..30) {
            let share = share(names[random.usize(..3)], random.u64(0..3));
            account.on_arrival(&share);
            let offered = Moment::after(Duration::from_secs(second));
            queue.push((share, offered, offered + Duration::from_secs(random.u64(1..60))));
        }
        let waiting = |(position, (share, offered, deadline)): (usize, &(Share, Moment, Moment))| WaitingQuery {
            position,
            share: &queue[position].0,
            arrived_at: *offered,
            deadline: *deadline + Duration::from_secs(u64::from(share.weight)),
        };
        let picked = strategy.pick(&mut queue.iter().enumerate().map(waiting), &account, &limits);
        let may_start = |share: &Share| strategy.may_start(&share.flow, share.client, &account, &limits);
        match picked {
            Some(position) => assert!(
                may_start(&queue[position].0),
                "{} picked a query that may not start, seed {seed}",
                strategy.name()
            ),
            None => assert!(!queue.iter().any(|(share, _, _)| may_start(share)), "{}, seed {seed}", strategy.name()),
        }
        let flows: Vec<Flow> = names.map(team).to_vec();
        let slots: Vec<(&Flow, u32, usize)> = flows.iter().map(|flow| (flow, 1, random.usize(0..70))).collect();
        let arriving = share(names[1], 1);
        let displaced = strategy.flow_to_displace(&arriving, &QueueOccupancy { capacity: 100, flows: &slots });
        if let Some(flow) = &displaced {
            let (_, _, count) =
                slots.iter().find(|(candidate, _, _)| *candidate == flow).expect("the displaced flow is in the queue");
            assert!(*count > 0 && *flow != arriving.flow, "{} displaces {flow}, seed {seed}", strategy.name());
        }
        (may_start(&arriving), picked, displaced)
    };
    (0..2_000).map(decide).collect()
}

#[test]
fn every_pair_of_strategies_differs() {
    let decisions: Vec<_> = STRATEGIES.iter().map(|entry| (entry.name, decisions(&*(entry.make)()))).collect();
    for (index, (a, decisions_a)) in decisions.iter().enumerate() {
        for (b, decisions_b) in &decisions[..index] {
            assert!(decisions_a != decisions_b, "{a} and {b} make identical decisions");
        }
    }
}

#[test]
fn strategies_are_found_by_name() {
    for entry in STRATEGIES {
        assert_eq!(by_name(entry.name).map(|strategy| strategy.name()), Some(entry.name));
    }
    assert!(by_name("Strict").is_none());
    assert_eq!(Flow(None).to_string(), "none");
}
