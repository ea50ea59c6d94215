//! A fairness strategy that runs two queries per core, and next starts a query of the team that runs the fewest.
//!
//! Copy this file to `mine.rs` in the same directory, edit it, and run
//! `cargo run -p overlay-examples --bin mine -- --seed 1`.
//!
//! The strategy has two flaws. A greedy team can fill the queue, so that other teams are rejected; implement
//! `flow_to_displace`. It also counts queries instead of their cost; see `Account::charged` and `Share::weight`.

use std::process::ExitCode;

use overlay_scheduler::fairness::{Account, Fairness, FairnessLimits, Flow, WaitingQuery};

struct FewestRunning;

impl Fairness for FewestRunning {
    fn name(&self) -> &'static str {
        "fewest_running"
    }

    fn may_start(&self, _flow: &Flow, _client: u64, account: &Account, limits: &FairnessLimits) -> bool {
        account.total_running() < limits.concurrent_max.min(2 * limits.cores)
    }

    fn pick(
        &self,
        waiting: &mut dyn Iterator<Item = WaitingQuery<'_>>,
        account: &Account,
        limits: &FairnessLimits,
    ) -> Option<usize> {
        let eligible = waiting.filter(|query| self.may_start(&query.share.flow, query.share.client, account, limits));
        // Among equal keys, the first wins, which is the query that has waited longest.
        eligible.min_by_key(|query| account.running_in(&query.share.flow)).map(|query| query.position)
    }
}

fn main() -> ExitCode {
    overlay_examples::run(overlay_examples::fairness::score, || Box::new(FewestRunning))
}
