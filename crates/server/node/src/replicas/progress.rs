//! Tells replication that is slow from replication that has stopped.
//!
//! A replica passes through [`Stage`]s, and only a stage that it has never reached before counts as progress. A node
//! that fetches the same file again and again therefore makes none, and every wait is finite.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use overlay_cluster::routing::Announcement;
use overlay_core::{NodeId, PartitionId};
use overlay_transport::services::ReplicaStream;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A partition on one node.
pub type Replica = (NodeId, PartitionId);

/// How far a replica has come. Later stages are greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// This node has sent so many bytes of the file.
    Sent(u64),
    /// The replica's node has the file.
    Stored,
    /// Queries can read it.
    Served,
}

/// Measures the time since any of the replicas that a write waits for has advanced.
pub struct StallTimer {
    /// The furthest stage of each replica.
    stages: BTreeMap<Replica, Stage>,
    last_progress_at: Instant,
}

impl StallTimer {
    /// Starts the timer, without any replicas.
    pub fn start(now: Instant) -> StallTimer {
        StallTimer { stages: BTreeMap::new(), last_progress_at: now }
    }

    /// Includes a replica in the following updates.
    pub fn watch(&mut self, replica: Replica) {
        self.stages.entry(replica).or_insert(Stage::Sent(0));
    }

    /// Restarts the timer if `stage_of` reports that a replica has advanced.
    pub fn update(&mut self, stage_of: impl Fn(&Replica) -> Stage, now: Instant) {
        for (replica, furthest) in &mut self.stages {
            let stage = stage_of(replica);
            if stage > *furthest {
                *furthest = stage;
                self.last_progress_at = now;
            }
        }
    }

    /// Returns the time without progress.
    pub fn elapsed(&self, now: Instant) -> Duration {
        now - self.last_progress_at
    }
}

/// The positions of the transfers that this node is sending to other nodes. Cheap to clone.
#[derive(Clone, Default)]
pub struct OutgoingTransfers(Arc<Mutex<BTreeMap<Replica, u64>>>);

impl OutgoingTransfers {
    /// Records the position of `fragments`, which start at `offset`, until the stream is dropped.
    pub fn track(&self, replica: Replica, offset: u64, fragments: ReplicaStream) -> ReplicaStream {
        let mut transfer = Transfer { transfers: self.clone(), replica, offset };
        fragments
            .inspect(move |fragment| transfer.advance(fragment.as_ref().map_or(0, |it| it.data.len() as u64)))
            .boxed()
    }

    /// Returns the stage of a replica, given the announcement of its node if that is alive.
    pub fn stage(&self, replica: &Replica, announcement: Option<&Announcement>) -> Stage {
        let (_, id) = replica;
        match announcement {
            Some(node) if node.loaded_partitions.binary_search(id).is_ok() => Stage::Served,
            Some(node) if node.stored_replicas.binary_search(id).is_ok() => Stage::Stored,
            _ => Stage::Sent(self.0.lock().get(replica).copied().unwrap_or(0)),
        }
    }
}

/// An entry of [`OutgoingTransfers`], which is removed on drop.
struct Transfer {
    transfers: OutgoingTransfers,
    replica: Replica,
    offset: u64,
}

impl Transfer {
    fn advance(&mut self, bytes: u64) {
        self.offset = self.offset.saturating_add(bytes);
        self.transfers.0.lock().insert(self.replica.clone(), self.offset);
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.transfers.0.lock().remove(&self.replica);
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use overlay_transport::services::ReplicaFragment;

    use super::*;

    fn replica(node: &str) -> Replica {
        (node.into(), PartitionId { date: "20200901".parse().unwrap(), digest: 1 })
    }

    /// Returns the seconds without progress after each stage, if one is observed every 10 s.
    fn stalls(stages: &[Stage]) -> Vec<u64> {
        let mut now = Instant::now();
        let mut timer = StallTimer::start(now);
        let observe = |stage: &Stage| {
            now += Duration::from_secs(10);
            timer.watch(replica("B"));
            timer.watch(replica("C"));
            timer.update(|observed| if *observed == replica("B") { *stage } else { Stage::Sent(0) }, now);
            timer.elapsed(now).as_secs()
        };
        stages.iter().map(observe).collect()
    }

    #[test]
    fn each_stage_of_one_replica_is_progress() {
        let stages = [Stage::Sent(0), Stage::Sent(1), Stage::Sent(2), Stage::Stored, Stage::Stored, Stage::Served];
        assert_eq!(stalls(&stages), [10, 0, 0, 0, 10, 0]);
    }

    #[test]
    fn repeated_attempts_are_no_progress() {
        assert_eq!(stalls(&[Stage::Sent(9), Stage::Sent(0), Stage::Sent(5), Stage::Sent(9)]), [0, 10, 20, 30]);
        assert_eq!(stalls(&[Stage::Served, Stage::Sent(0), Stage::Stored, Stage::Served]), [0, 10, 20, 30]);
    }

    #[tokio::test]
    async fn position_of_a_transfer_is_known_until_it_ends() {
        let transfers = OutgoingTransfers::default();
        let fragment = || Ok(ReplicaFragment { manifest: None, data: vec![0; 10].into() });
        let mut fragments = transfers.track(replica("B"), 100, stream::repeat_with(fragment).boxed());
        for position in [110, 120] {
            fragments.next().await.unwrap().unwrap();
            assert_eq!(transfers.stage(&replica("B"), None), Stage::Sent(position));
            assert_eq!(transfers.stage(&replica("C"), None), Stage::Sent(0));
        }
        drop(fragments);
        assert!(transfers.0.lock().is_empty());
    }
}
