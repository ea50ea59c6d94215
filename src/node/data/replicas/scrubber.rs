//! Which copy is read again next, and when. Bits change rarely, and queries need the disk: so all are read one after
//! the other, slowly, and then nothing for a while.

use std::time::Duration;

use overlay_core::PartitionId;
use overlay_core::moment::Moment;

/// So much is read a second, at most.
const BYTES_PER_S: u64 = 20_000_000;
/// The pause after a round, and before the first: what is loaded at the start is read then.
const PAUSE: Duration = Duration::from_secs(3600);

/// Goes round over the copies.
#[derive(Debug)]
pub struct Scrubber {
    last: Option<PartitionId>,
    next_at: Moment,
}

impl Scrubber {
    /// Begins after a pause.
    pub fn new(now: Moment) -> Scrubber {
        Scrubber { last: None, next_at: now + PAUSE }
    }

    /// The copy to read now, of these, which are in ascending order; `None` if it is not time.
    pub fn next(&mut self, copies: &[PartitionId], now: Moment) -> Option<PartitionId> {
        if now < self.next_at {
            return None;
        }
        let next = copies.iter().find(|id| self.last.is_none_or(|last| **id > last)).copied();
        if next.is_none() {
            self.next_at = now + PAUSE;
        }
        self.last = next;
        next
    }

    /// So much was read for it.
    pub fn read(&mut self, bytes: u64, now: Moment) {
        self.next_at = now + Duration::from_millis(bytes.saturating_mul(1000) / BYTES_PER_S);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_copy_is_read_once_a_round_and_never_too_much_a_second() {
        let id = |digest| PartitionId { date: "20200815".parse().unwrap(), digest };
        let copies: Vec<PartitionId> = (0..5).map(id).collect();
        let (mut scrubber, mut now) = (Scrubber::new(Moment::START), Moment::START);
        let mut read = Vec::new();
        while now < Moment::START + 2 * PAUSE + Duration::from_secs(60) {
            if let Some(id) = scrubber.next(&copies, now) {
                read.push((id, now));
                scrubber.read(60_000_000, now);
            }
            now += Duration::from_secs(1);
        }
        let ids: Vec<PartitionId> = read.iter().map(|(id, _)| *id).collect();
        assert_eq!(ids, [&copies[..], &copies[..]].concat());
        assert!(read.windows(2).all(|two| two[1].1.since(two[0].1) >= Duration::from_secs(3)), "{read:?}");
        assert!(read[0].1 >= Moment::START + PAUSE && read[5].1.since(read[4].1) >= PAUSE);
    }
}
