//! Summarizes the gaps between readings without listing them.

/// The gaps that are compared at once. An hour at two minutes fits.
const LANES: usize = 32;

/// The number, the sum and the extremes of the gaps below a limit, and the shortest of the others. All are in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tally {
    pub count: u32,
    pub sum: u32,
    /// `i16::MAX` if there is none.
    pub min: i16,
    pub max: i16,
    pub long_min: i16,
    limit: i16,
}

impl Tally {
    /// Summarizes positive `gaps`.
    pub fn of(gaps: &[i16], limit: i16) -> Tally {
        let mut tally = Tally { count: 0, sum: 0, min: i16::MAX, max: 0, long_min: i16::MAX, limit };
        gaps.iter().for_each(|gap| tally.add(*gap));
        tally
    }

    #[inline]
    pub fn add(&mut self, gap: i16) {
        if gap < self.limit {
            self.count += 1;
            self.sum += u32::from(gap.unsigned_abs());
            self.min = self.min.min(gap);
            self.max = self.max.max(gap);
        } else {
            self.long_min = self.long_min.min(gap);
        }
    }
}

/// A few gaps of 1 to 255 seconds, followed by zeros. Loops of a fixed length become a few vector instructions.
pub struct ShortGaps([u8; LANES]);

impl ShortGaps {
    /// Returns `None` if there are too many `gaps`.
    #[inline]
    pub fn new(gaps: &[u8]) -> Option<ShortGaps> {
        let mut lanes = [0; LANES];
        lanes.get_mut(..gaps.len())?.copy_from_slice(gaps);
        Some(ShortGaps(lanes))
    }

    /// Returns the same as [`Tally::of`] for the gaps that are not zero.
    #[inline(never)]
    pub fn tally(&self, limit: i16) -> Tally {
        let highest = (limit - 1).clamp(0, 255) as u8;
        let mut short = [0; LANES];
        let mut long = [0; LANES];
        for ((short, long), gap) in short.iter_mut().zip(&mut long).zip(self.0) {
            *short = if gap <= highest { gap } else { 0 };
            *long = gap ^ *short;
        }
        Tally {
            count: short.iter().map(|gap| u8::from(*gap > 0)).sum::<u8>().into(),
            sum: short.iter().map(|gap| u16::from(*gap)).sum::<u16>().into(),
            min: positive_min(&short),
            max: short.iter().fold(0, |max, gap| u8::max(max, *gap)).into(),
            long_min: positive_min(&long),
            limit,
        }
    }
}

#[inline(always)]
fn positive_min(gaps: &[u8; LANES]) -> i16 {
    match gaps.iter().fold(u8::MAX, |min, gap| min.min(gap.wrapping_sub(1))) {
        u8::MAX => i16::MAX,
        below => i16::from(below) + 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_gaps_have_the_same_tally() {
        for gaps in [&[][..], &[1, 120, 121, 255], &[255; LANES]] {
            let wide = Vec::from_iter(gaps.iter().map(|gap| i16::from(*gap)));
            for limit in [1, 2, 121, 255, 256, i16::MAX] {
                assert_eq!(ShortGaps::new(gaps).unwrap().tally(limit), Tally::of(&wide, limit));
            }
        }
        assert!(ShortGaps::new(&[1; LANES + 1]).is_none());
    }
}
