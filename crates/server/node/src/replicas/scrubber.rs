//! Schedules the periodic verification of replicas. Corruption is rare and queries need the disk, so replicas are read
//! one at a time at a limited rate, with a pause between rounds.

use std::time::Duration;

use overlay_core::PartitionId;
use overlay_core::moment::Moment;

/// The maximum read rate.
const BYTES_PER_S_MAX: u64 = 20_000_000;
/// The pause between rounds. It also precedes the first round, because loading at startup reads the data anyway.
const ROUND_PAUSE: Duration = Duration::from_secs(3600);

/// Cycles through the replicas.
#[derive(Debug)]
pub struct Scrubber {
    last_verified: Option<PartitionId>,
    next_due_at: Moment,
}

impl Scrubber {
    /// Creates a scrubber whose first round starts after [`ROUND_PAUSE`].
    pub fn new(now: Moment) -> Scrubber {
        Scrubber { last_verified: None, next_due_at: now + ROUND_PAUSE }
    }

    /// Returns the replica to verify now, or `None` if none is due. `replicas` must be in ascending order.
    pub fn next(&mut self, replicas: &[PartitionId], now: Moment) -> Option<PartitionId> {
        if now < self.next_due_at {
            return None;
        }
        let next = replicas.iter().find(|id| self.last_verified.is_none_or(|last| **id > last)).copied();
        if next.is_none() {
            self.next_due_at = now + ROUND_PAUSE;
        }
        self.last_verified = next;
        next
    }

    /// Records that `bytes` were read, and delays the next replica to respect the rate limit.
    pub fn record_read(&mut self, bytes: u64, now: Moment) {
        self.next_due_at = now + Duration::from_millis(bytes.saturating_mul(1000) / BYTES_PER_S_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_each_replica_once_per_round_within_rate_limit() {
        let id = |digest| PartitionId { date: "20200815".parse().unwrap(), digest };
        let replicas: Vec<PartitionId> = (0..5).map(id).collect();
        let mut scrubber = Scrubber::new(Moment::START);
        let mut now = Moment::START;
        let mut reads = Vec::new();
        while now < Moment::START + 2 * ROUND_PAUSE + Duration::from_secs(60) {
            if let Some(id) = scrubber.next(&replicas, now) {
                reads.push((id, now));
                scrubber.record_read(60_000_000, now);
            }
            now += Duration::from_secs(1);
        }
        let ids: Vec<PartitionId> = reads.iter().map(|(id, _)| *id).collect();
        assert_eq!(ids, [&replicas[..], &replicas[..]].concat());
        assert!(reads.windows(2).all(|pair| pair[1].1.since(pair[0].1) >= Duration::from_secs(3)), "{reads:?}");
        assert!(reads[0].1 >= Moment::START + ROUND_PAUSE && reads[5].1.since(reads[4].1) >= ROUND_PAUSE);
    }
}
