//! The `hybrid` strategy: behaves like `weighted` below 80% of `concurrent_max`, and like `strict` from there on.

use super::strict::Strict;
use super::weighted::WeightedStrategy;
use super::{Account, Fairness, FairnessLimits, Flow};

/// The utilization, in tenths of `concurrent_max`, from which the per-flow limit is enforced.
const STRICT_THRESHOLD_TENTHS: usize = 8;

pub(super) struct Hybrid;

impl Fairness for Hybrid {
    fn name(&self) -> &'static str {
        "hybrid"
    }

    fn may_start(&self, flow: &Flow, client: u64, account: &Account, limits: &FairnessLimits) -> bool {
        if account.total_running() * 10 >= STRICT_THRESHOLD_TENTHS * limits.concurrent_max {
            Strict.may_start(flow, client, account, limits)
        } else {
            WeightedStrategy.may_start(flow, client, account, limits)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fairness::tests::{check_starts, limits};

    #[test]
    fn becomes_strict_at_80_percent() {
        check_starts(
            &Hybrid,
            limits(100, 60),
            &[
                (60, 0, true),
                (79, 0, true),
                (80, 0, false),
                (60, 19, true),
                (60, 20, false),
                (50, 32, true),
                (59, 40, true),
                (59, 41, false),
            ],
        );
    }

    #[test]
    fn threshold_scales_with_limits() {
        check_starts(&Hybrid, limits(10, 5), &[(7, 0, true), (8, 0, false), (5, 3, false), (4, 4, true)]);
    }
}
