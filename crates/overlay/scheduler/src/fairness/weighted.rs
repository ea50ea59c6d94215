//! The `weighted` strategy: a flow may exceed its limit while the other flows are mostly idle.
//!
//! The decision depends only on the other flows' running queries. A flow's own extra queries therefore do not affect
//! whether it may start more.

use super::strict::Strict;
use super::{Account, Fairness, FairnessLimits, Flow};

/// A flow may exceed its limit while the other flows together use less than this many tenths of the permits reserved
/// for them (`concurrent_max` − `team_concurrent_max`). With limits of 100 and 60, the others must run fewer than 32
/// queries.
const BORROW_THRESHOLD_TENTHS: usize = 8;

pub(super) struct WeightedStrategy;

impl Fairness for WeightedStrategy {
    fn name(&self) -> &'static str {
        "weighted"
    }

    fn may_start(&self, flow: &Flow, client: u64, account: &Account, limits: &FairnessLimits) -> bool {
        if account.total_running() >= limits.concurrent_max {
            return false;
        }
        let running_in_other_flows = account.total_running() - account.running_in(flow);
        let reserved_for_others = limits.concurrent_max.saturating_sub(limits.team_concurrent_max);
        Strict.may_start(flow, client, account, limits)
            || running_in_other_flows * 10 < BORROW_THRESHOLD_TENTHS * reserved_for_others
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fairness::tests::{check_starts, limits};

    #[test]
    fn flow_exceeds_its_limit_while_others_are_below_threshold() {
        check_starts(
            &WeightedStrategy,
            limits(100, 60),
            &[
                (59, 0, true),
                (60, 0, true),
                (60, 31, true),
                (60, 32, false),
                (68, 31, true),
                (69, 31, false),
                (99, 0, true),
                (100, 0, false),
                (59, 40, true),
                (59, 41, false),
            ],
        );
    }

    #[test]
    fn threshold_scales_with_limits() {
        check_starts(&WeightedStrategy, limits(10, 5), &[(5, 3, true), (5, 4, false), (9, 0, true), (10, 0, false)]);
        // If no permits are reserved for other flows, only the global limit applies.
        check_starts(&WeightedStrategy, limits(5, 5), &[(4, 0, true), (4, 1, false)]);
    }
}
