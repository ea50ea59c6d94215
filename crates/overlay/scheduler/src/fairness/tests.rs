pub(crate) use super::contract::share;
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

/// Returns an account with the given number of running queries per team.
pub(crate) fn account_with_running(counts: &[(&str, usize)]) -> Account {
    let mut account = Account::default();
    for (name, count) in counts {
        contract::start(&mut account, &share(name, 1), *count);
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
    for entry in STRATEGIES {
        assert_eq!(((entry.make)().name(), entry.help.is_empty()), (entry.name, false));
        assert_eq!(contract::check(entry.make), Ok(()), "{}", entry.name);
    }
}

#[test]
fn every_pair_of_strategies_differs() {
    let decisions: Vec<_> =
        STRATEGIES.iter().map(|entry| (entry.name, contract::decisions(&*(entry.make)()).expect(entry.name))).collect();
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
