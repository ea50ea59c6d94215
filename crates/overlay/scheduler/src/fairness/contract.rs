//! Checks a strategy against the contract of [`Fairness`]. The tests and the programs in `examples/` share the check.

use std::time::Duration;

use overlay_core::api::query_id::QueryId;
use overlay_core::moment::Moment;

use super::{Account, Fairness, FairnessLimits, Flow, QueueOccupancy, Share, WaitingQuery};

const LIMITS: FairnessLimits =
    FairnessLimits { concurrent_max: 100, team_concurrent_max: 60, cores: 2, is_core_idle: true };

/// Checks the strategy that `make` creates.
///
/// # Errors
/// Returns the first violated rule and the situation in which it was violated.
pub fn check(make: fn() -> Box<dyn Fairness>) -> Result<(), String> {
    for is_core_idle in [true, false] {
        for flow in [Flow(None), share("green", 1).flow, share("pink", 1).flow] {
            check_starts(make, &flow, &FairnessLimits { is_core_idle, ..LIMITS })?;
        }
    }
    decisions(&*make()).map(drop)
}

/// Checks `may_start` for `flow` while the teams green and pink fill the node.
fn check_starts(make: fn() -> Box<dyn Fairness>, flow: &Flow, limits: &FairnessLimits) -> Result<(), String> {
    let strategy = make();
    let pink_share = share("pink", 1);
    if !strategy.may_start(flow, 1, &Account::default(), limits) {
        return Err(format!("on an idle node every team may start a query, but {flow} may not"));
    }
    for green in (0..=limits.concurrent_max).step_by(4) {
        let mut account = Account::default();
        start(&mut account, &share("green", 1), green);
        let mut was_blocked = false;
        for pink in 0..=limits.concurrent_max - green {
            let may_start = strategy.may_start(flow, 1, &account, limits);
            let violation = |rule| Err(format!("{rule} (team {flow}, with {green} green and {pink} pink running)"));
            if may_start != make().may_start(flow, 1, &account, limits) {
                return violation("`may_start` must be deterministic");
            }
            if may_start && green + pink == limits.concurrent_max {
                return violation("no query may start while `concurrent_max` are running");
            }
            if may_start && was_blocked && *flow == pink_share.flow {
                return violation("a team that may start a query must also be allowed to with one fewer running");
            }
            was_blocked = !may_start;
            start(&mut account, &pink_share, 1);
        }
    }
    Ok(())
}

/// Whether an arriving query may start, the position that is picked from the queue, and the flow that is displaced.
type Decision = (bool, Option<usize>, Option<Flow>);

/// Returns a strategy's decisions in random situations, and checks each.
pub(super) fn decisions(strategy: &dyn Fairness) -> Result<Vec<Decision>, String> {
    (0..2_000).map(|seed| decide(strategy, seed).map_err(|rule| format!("{rule} (random situation {seed})"))).collect()
}

fn decide(strategy: &dyn Fairness, seed: u64) -> Result<Decision, String> {
    let mut random = fastrand::Rng::with_seed(seed);
    let names = ["green", "pink", "blue"];
    let mut account = Account::default();
    for (name, running_max) in names.into_iter().zip([70, 40, 12]) {
        start(&mut account, &share(name, 1), random.usize(0..running_max));
    }
    let limits = FairnessLimits { is_core_idle: random.bool(), ..LIMITS };
    let mut queue = Vec::new();
    for second in 0..random.u64(0..30) {
        let share = share(names[random.usize(..3)], random.u64(0..3));
        account.on_arrival(&share);
        let arrived_at = Moment::after(Duration::from_secs(second));
        queue.push((share, arrived_at, arrived_at + Duration::from_secs(random.u64(2..61))));
    }
    let mut waiting = queue.iter().enumerate().map(|(position, (share, arrived_at, deadline))| WaitingQuery {
        position,
        share,
        arrived_at: *arrived_at,
        deadline: *deadline,
    });
    let picked = strategy.pick(&mut waiting, &account, &limits);
    let may_start = |share: &Share| strategy.may_start(&share.flow, share.client, &account, &limits);
    match picked {
        Some(position) if !queue.get(position).is_some_and(|(share, ..)| may_start(share)) => {
            return Err(format!("`pick` must return a query that may start, but returned position {position}"));
        }
        None if queue.iter().any(|(share, ..)| may_start(share)) => {
            return Err("`pick` must return a query if any may start".to_owned());
        }
        _ => {}
    }
    let flows = names.map(|name| share(name, 1).flow);
    let slots: Vec<(&Flow, u32, usize)> = flows.iter().map(|flow| (flow, 1, random.usize(0..70))).collect();
    let arriving = share("pink", 1);
    let displaced = strategy.flow_to_displace(&arriving, &QueueOccupancy { capacity: 100, flows: &slots });
    if let Some(flow) = &displaced
        && (*flow == arriving.flow || !slots.iter().any(|(other, _, count)| *other == flow && *count > 0))
    {
        return Err(format!("`flow_to_displace` must return another team with a queued query, but returned {flow}"));
    }
    Ok((may_start(&arriving), picked, displaced))
}

/// Returns the share of a client in a team of weight 1.
pub(crate) fn share(name: &str, client: u64) -> Share {
    Share { flow: Flow(Some(name.into())), client, query: QueryId(0), weight: 1 }
}

/// Adds running queries to an account.
pub(super) fn start(account: &mut Account, share: &Share, count: usize) {
    for _ in 0..count {
        account.on_arrival(share);
        account.on_start(share);
    }
}
