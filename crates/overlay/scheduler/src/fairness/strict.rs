//! The `strict` strategy: each flow has a fixed limit, whether or not the other flows use theirs.
//!
//! Some capacity may stay idle. In return, a flow never competes with more than `team_concurrent_max` queries of
//! another flow.

use super::{Account, Fairness, FairnessLimits, Flow};

pub(super) struct Strict;

impl Fairness for Strict {
    fn name(&self) -> &'static str {
        "strict"
    }

    fn may_start(&self, flow: &Flow, _: u64, account: &Account, limits: &FairnessLimits) -> bool {
        account.total_running() < limits.concurrent_max && account.running_in(flow) < limits.team_concurrent_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fairness::tests::{check_starts, limits, share};

    #[test]
    fn enforces_team_and_global_limits() {
        check_starts(
            &Strict,
            limits(100, 60),
            &[(59, 0, true), (60, 0, false), (59, 40, true), (59, 41, false), (0, 60, true), (40, 60, false)],
        );
    }

    #[test]
    fn queries_without_a_team_share_one_team_limit() {
        let mut account = Account::default();
        let teamless_share = crate::fairness::Share { flow: Flow(None), ..share("x", 1) };
        for _ in 0..60 {
            account.on_arrival(&teamless_share);
            account.on_start(&teamless_share);
        }
        assert!(!Strict.may_start(&Flow(None), 1, &account, &limits(100, 60)));
    }
}
