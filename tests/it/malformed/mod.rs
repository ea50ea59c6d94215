//! Tests with malformed input: corrupt configurations, invalid arguments, undecodable bytes and messages with invalid
//! values. Each input is rejected with a reason, no process exits or panics, and results are still correct afterwards.
//!
//! All randomness comes from a printed seed; `OVERLAY_SEED=n` replays it.

mod arguments;
mod bytes;
mod configs;
mod frontends;
mod invalid_values;
mod protobuf;
pub mod raw;
mod unfinished;

use std::fs;

use fastrand::Rng;

use crate::support::csv_text::{self, assert_same};
use crate::support::program::{Process, TestSandbox, eventually};

fn seeded_rng() -> Rng {
    let seed = std::env::var("OVERLAY_SEED").ok().map(|seed| seed.parse().expect("a number"));
    let seed = seed.unwrap_or_else(|| fastrand::u64(..));
    println!("replay with OVERLAY_SEED={seed}");
    Rng::with_seed(seed)
}

/// Applies one to three random mutations: deleting, duplicating, replacing or inserting bytes, or truncating.
fn mutated(rng: &mut Rng, bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..rng.usize(1..=3) {
        let start = rng.usize(0..=bytes.len());
        let end = (start + rng.usize(0..20)).min(bytes.len());
        match rng.u8(0..6) {
            0 => drop(bytes.drain(start..end)),
            1 => {
                let duplicate = bytes[start..end].to_vec();
                bytes.splice(start..start, duplicate);
            }
            2 => bytes[start..end].iter_mut().for_each(|byte| *byte = rng.u8(..)),
            3 => {
                let inserted_bytes: Vec<u8> = (0..rng.usize(1..20)).map(|_| rng.u8(..)).collect();
                bytes.splice(start..start, inserted_bytes);
            }
            4 => bytes[start..end]
                .iter_mut()
                .for_each(|byte| *byte = *rng.choice(b"\0\"{}[],:-9e.\xff").expect("not empty")),
            _ => bytes.truncate(start),
        }
    }
    bytes
}

/// A multi-process cluster that receives malformed input and must stay healthy.
struct TargetCluster {
    sandbox: TestSandbox,
    up_process: Process,
    pids: Vec<u32>,
}

const NODES: [&str; 6] = ["A", "B", "C", "D", "E", "F"];

impl TargetCluster {
    fn start() -> TargetCluster {
        let sandbox = TestSandbox::with_data("one_host.json");
        let up_process = sandbox.up(&[]);
        let pids = NODES.map(|id| sandbox.pid(id)).to_vec();
        TargetCluster { sandbox, up_process, pids }
    }

    /// Connects to a node with the cluster key, so that messages reach their handlers.
    fn channel(&self, id: &str) -> raw::Channel {
        let key = overlay_runtime::key_file::read(&self.sandbox.config())
            .expect("the key file is readable")
            .expect("the cluster has a key");
        raw::keyed_channel(&self.sandbox.address(id), key)
    }

    /// Asserts that the original processes are still running, none has panicked, and results are correct.
    #[track_caller]
    fn assert_healthy(&self) {
        self.sandbox.wait_until_ready();
        let expected = csv_text::select(&self.sandbox.dataset_dir(), |_| true);
        // Until every node has refuted the forged announcements, a query may fail, but it never returns a wrong result.
        let result = eventually("a query succeeds", || {
            let output = self.sandbox.run(&["query", "--format", "csv"]);
            if output.code != Some(0) {
                output.assert_exit(1, &[]);
                let reasons = ["A has restarted since it requested this scan", "no longer stores the partition"];
                assert!(reasons.iter().any(|reason| output.stderr.contains(reason)), "{output}");
            }
            (output.code == Some(0)).then_some(output)
        });
        assert_same(&csv_text::parse_result(&result.stdout_text()), &expected, "afterwards");
        assert_eq!(NODES.map(|id| self.sandbox.pid(id)).to_vec(), self.pids, "no node was restarted");
        assert_eq!(self.sandbox.running_nodes(), NODES);
        for log in fs::read_dir(self.sandbox.path("logs")).expect("the log directory exists") {
            let path = log.expect("the directory entry is readable").path();
            let text = String::from_utf8_lossy(&fs::read(&path).expect("the log file is readable")).into_owned();
            let panic = text.lines().find(|line| line.contains("panicked at"));
            assert!(panic.is_none(), "{}: {panic:?}\n{text}", path.display());
        }
    }

    fn shut_down(self) {
        self.up_process.terminate().assert_exit(0, &[]);
    }
}
