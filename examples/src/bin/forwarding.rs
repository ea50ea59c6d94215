//! A forwarding strategy that scans each partition on the replica with the fewest jobs.
//!
//! Copy this file to `mine.rs` in the same directory, edit it, and run
//! `cargo run -p overlay-examples --bin mine -- --seed 1`.
//!
//! The strategy ignores how long a job takes (`load.service_ms`), and uses distance (`hops`) only to break ties. Can
//! you match the best built-in strategy both with a slow node and with slow links?

use std::process::ExitCode;

use overlay_cluster::routing::forwarding::{Forwarding, HopCandidate};

struct FewestJobs;

impl Forwarding for FewestJobs {
    fn name(&self) -> &'static str {
        "fewest_jobs"
    }

    fn choose_replica<'a>(&self, _query_number: u64, candidates: &'a [HopCandidate]) -> &'a HopCandidate {
        candidates.iter().min_by_key(|candidate| (jobs(candidate), candidate.hops)).expect("there is a candidate")
    }

    fn order(&self, _query_number: u64, next_hops: &mut Vec<HopCandidate>) {
        next_hops.sort_by_key(jobs);
    }
}

fn jobs(candidate: &HopCandidate) -> u32 {
    candidate.load.active.saturating_add(candidate.load.queued)
}

fn main() -> ExitCode {
    overlay_examples::run(overlay_examples::forwarding::score, || Box::new(FewestJobs))
}
