//! Schedules the periodic verification of replicas. Corruption is rare and queries need the disk, so replicas are read
//! one at a time at a limited rate, with a pause between rounds.

use std::time::Duration;

use overlay_core::PartitionId;
use overlay_core::moment::Moment;

/// The maximum read rate.
const BYTES_PER_S: u64 = 20_000_000;
/// The pause between rounds. It also precedes the first round, because loading at startup reads the data anyway.
const PAUSE: Duration = Duration::from_secs(3600);

/// Cycles through the replicas.
#[derive(Debug)]
pub struct Scrubber {
    last: Option<PartitionId>,
    next_at: Moment,
}

impl Scrubber {
    /// Creates a scrubber whose first round starts after [`PAUSE`].
    pub fn new(now: Moment) -> Scrubber {
        Scrubber { last: None, next_at: now + PAUSE }
    }

    /// Returns the replica to verify now, or `None` if none is due. `copies` must be in ascending order.
    pub fn next(&mut self, replicas: &[PartitionId], now: Moment) -> Option<PartitionId> {
        if now < self.next_at {
            return None;
        }
        let next = replicas.iter().find(|id| self.last.is_none_or(|last| **id > last)).copied();
        if next.is_none() {
            self.next_at = now + PAUSE;
        }
        self.last = next;
        next
    }

    /// Records that `bytes` were read, and delays the next replica to respect the rate limit.
    pub fn record_read(&mut self, bytes: u64, now: Moment) {
        self.next_at = now + Duration::from_millis(bytes.saturating_mul(1000) / BYTES_PER_S);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_each_replica_once_per_round_within_rate_limit() {
        let id = |digest| PartitionId { date: "20200815".parse().unwrap(), digest };
        let replicas: Vec<PartitionId> = (0..5).map(id).collect();
        let (mut scrubber, mut now) = (Scrubber::new(Moment::START), Moment::START);
        let mut read = Vec::new();
        while now < Moment::START + 2 * PAUSE + Duration::from_secs(60) {
            if let Some(id) = scrubber.next(&replicas, now) {
                read.push((id, now));
                scrubber.record_read(60_000_000, now);
            }
            now += Duration::from_secs(1);
        }
        let ids: Vec<PartitionId> = read.iter().map(|(id, _)| *id).collect();
        assert_eq!(ids, [&replicas[..], &replicas[..]].concat());
        assert!(read.windows(2).all(|pair| pair[1].1.since(pair[0].1) >= Duration::from_secs(3)), "{read:?}");
        assert!(read[0].1 >= Moment::START + PAUSE && read[5].1.since(read[4].1) >= PAUSE);
    }
}
