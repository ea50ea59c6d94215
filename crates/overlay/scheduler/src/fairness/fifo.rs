//! The `fifo` strategy: first come, first served, up to the global limit.
//!
//! It is deliberately unfair, since the team that submits the most queries receives the most service. It serves as the
//! baseline in benchmarks.

use super::{Account, Fairness, FairnessLimits, Flow};

pub(super) struct Fifo;

impl Fairness for Fifo {
    fn name(&self) -> &'static str {
        "fifo"
    }

    fn may_start(&self, _: &Flow, _: u64, account: &Account, limits: &FairnessLimits) -> bool {
        account.total_running() < limits.concurrent_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fairness::tests::{check_starts, limits};

    #[test]
    fn one_flow_can_take_all_permits() {
        check_starts(&Fifo, limits(100, 60), &[(60, 0, true), (99, 0, true), (60, 39, true), (60, 40, false)]);
    }
}
