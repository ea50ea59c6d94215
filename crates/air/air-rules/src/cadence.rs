//! Infers the interval of a series from the times of its readings.

use overlay_core::second_set;

use crate::HOUR_S;
use crate::gap_tally::{ShortGaps, Tally};
use crate::reading::{Reading, times};

/// The longest gap between readings that can be a sampling interval. A longer one is an outage.
pub const GAP_MAX_S: i64 = 6 * HOUR_S;
/// Shorter gaps belong to a burst of readings, unless they add up to [`BURSTS_MAX_S`] in an hour.
const BURST_GAP_S: i16 = 10;
const BURSTS_MAX_S: i64 = HOUR_S / 4;
/// The number of hours with even gaps after which a new interval applies.
const STEADY_HOURS: usize = 3;
/// The resolution to which exports round their times.
const ROUNDING_S: i16 = 60;
/// The number of regular runs of gaps from which an hour's times are taken to be rounded.
const ROUNDED_RUNS_MIN: usize = 4;

/// The gaps between some readings, in seconds.
#[derive(Debug, Clone, Copy)]
pub struct Gaps {
    pub typical: f64,
    min: i16,
    max: i16,
}

/// Follows the interval of a series from hour to hour.
#[derive(Default)]
pub struct Cadence {
    /// The time of the last reading.
    previous: Option<i64>,
    /// The start and the gaps of each hour that has gaps, and its readings per hour.
    hours: Vec<(i64, Gaps)>,
    rates: Vec<i16>,
    /// The first of `hours` that still counts.
    oldest: usize,
    /// The number of equal ones at the end of `rates`, and their last median.
    equal_rates: usize,
    median: i16,
    gaps: Vec<i16>,
}

/// The number of different times in an hour, and a lower bound of the seconds between them.
#[derive(Clone, Copy)]
pub struct Spacing {
    pub times: u32,
    pub gap_min_s: i16,
}

impl Cadence {
    /// Adds the readings of the hour from the Unix time `start`. Returns their spacing, if it was found on the way.
    pub fn add_hour(&mut self, start: i64, readings: &[Reading<'_>]) -> Option<Spacing> {
        let [only] = readings else {
            let times = times(readings);
            let has_leading_gap = sampling_gap(self.previous, *times.first()?).is_some();
            let gaps = find_gaps(&times, &mut self.previous, &mut self.gaps);
            self.push(start, gaps);
            // The gaps omit duplicates and bursts, and their minimum is then no bound.
            if self.gaps.len() + 1 != times.len() + usize::from(has_leading_gap) {
                return None;
            }
            return Some(Spacing { times: times.len() as u32, gap_min_s: gaps?.min });
        };
        if !only.has_value() {
            return None;
        }
        if let Some(spacing) = self.add_jittered_hour(start, only) {
            return Some(spacing);
        }
        let first = second_set::decode(only.utc, only.seconds, &mut self.gaps);
        let mut all = Tally::of(&self.gaps, i16::MAX);
        let spacing = Spacing { times: all.count + 1, gap_min_s: all.min };
        if let Some(gap) = sampling_gap(self.previous.replace(first.saturating_add(all.sum.into())), first) {
            self.gaps.insert(0, gap);
            all.add(gap);
        }
        let gaps = summarize(&mut self.gaps, all);
        self.push(start, gaps);
        Some(spacing)
    }

    /// Adds an hour without decoding its times, if each gap is one byte and their order does not matter.
    #[inline]
    fn add_jittered_hour(&mut self, start: i64, only: &Reading<'_>) -> Option<Spacing> {
        let [1, bytes @ ..] = only.seconds else { return None };
        // A zero starts a run of equal gaps, which the tally would only reject.
        if matches!(bytes, [0, ..]) {
            return None;
        }
        let gaps = ShortGaps::new(bytes)?;
        let mut all = gaps.tally(i16::MAX);
        let spacing = Spacing { times: all.count + 1, gap_min_s: all.min };
        let last = only.utc.saturating_add(all.sum.into());
        let leading = sampling_gap(self.previous, only.utc)?;
        all.add(leading);
        if all.count as usize <= bytes.len() || all.min < BURST_GAP_S {
            return None;
        }
        let mut near = all;
        if !is_even(all.min, all.max) {
            near = gaps.tally(shortest_limit(all.min));
            near.add(leading);
            let may_be_rounded = all.min % ROUNDING_S == 0 && near.max % ROUNDING_S == 0;
            if may_be_rounded || !are_near_median(near, all) {
                return None;
            }
        }
        self.previous = Some(last);
        self.push(start, Some(Gaps { typical: mean(near), min: all.min, max: all.max }));
        Some(spacing)
    }

    #[inline]
    fn push(&mut self, start: i64, gaps: Option<Gaps>) {
        if let Some(gaps) = gaps {
            self.hours.push((start, gaps));
            let rate = readings_per_hour(gaps.typical) as i16;
            self.equal_rates = if self.rates.last() == Some(&rate) { self.equal_rates + 1 } else { 1 };
            self.rates.push(rate);
        }
    }

    /// Returns the readings of a full hour, judged by the hours from the Unix time `from`, which must not decrease. It is
    /// the median of those hours, or that of the last one if the latest are even.
    pub fn expected(&mut self, from: i64) -> Option<usize> {
        self.oldest += self.hours[self.oldest..].iter().take_while(|(start, _)| *start < from).count();
        let rates = &self.rates[self.oldest..];
        let last = *rates.last()?;
        if self.equal_rates > rates.len() / 2 {
            return Some(last as usize);
        }
        if let Some(latest) = self.hours[self.oldest..].last_chunk::<STEADY_HOURS>() {
            let min = latest.iter().map(|(_, gaps)| gaps.min).min()?;
            let max = latest.iter().map(|(_, gaps)| gaps.max).max()?;
            if is_even(min, max) {
                return Some(last as usize);
            }
        }
        // The median seldom changes, and confirming it is faster than finding it.
        let middle = rates.len() / 2;
        let equal: u16 = rates.iter().map(|rate| u16::from(*rate == self.median)).sum();
        if usize::from(equal) <= middle {
            self.median = *rates.to_vec().select_nth_unstable(middle).1;
        }
        Some(self.median as usize)
    }
}

/// Returns the readings that every full hour has, and at least 1. A slightly slow clock does not lose one.
pub fn readings_per_hour(interval_s: f64) -> usize {
    ((HOUR_S as f64 / interval_s + 0.25) as u16).max(1).into()
}

/// Returns whether gaps differ by no more than a jittering clock explains.
fn is_even(min_s: i16, max_s: i16) -> bool {
    4 * i32::from(max_s) <= 5 * i32::from(min_s)
}

/// Returns the seconds from `previous` to `time`, if they can be a sampling interval.
fn sampling_gap(previous: Option<i64>, time: i64) -> Option<i16> {
    let gap = time - previous?;
    (1..=GAP_MAX_S).contains(&gap).then_some(gap as i16)
}

/// Summarizes the gaps before the ascending Unix `times`. `previous` is the time before them, and
/// is advanced. `gaps` is working memory.
pub fn find_gaps(times: &[i64], previous: &mut Option<i64>, gaps: &mut Vec<i16>) -> Option<Gaps> {
    gaps.clear();
    gaps.extend(times.iter().filter_map(|time| sampling_gap(previous.replace(*time), *time)));
    let all = Tally::of(gaps, i16::MAX);
    summarize(gaps, all)
}

fn summarize(gaps: &mut Vec<i16>, mut all: Tally) -> Option<Gaps> {
    if all.min < BURST_GAP_S && i64::from(Tally::of(gaps, BURST_GAP_S).sum) < BURSTS_MAX_S {
        gaps.retain(|gap| *gap >= BURST_GAP_S);
        all = Tally::of(gaps, i16::MAX);
    }
    if gaps.is_empty() {
        return None;
    }
    // The median of jittering gaps is a little off, and the mean of those near it is not. Even gaps are all near it.
    let typical = if is_even(all.min, all.max) {
        mean(all)
    } else if let Some(rounded) = rounded_interval_s(gaps, all.min) {
        rounded
    } else {
        let shortest = Tally::of(gaps, shortest_limit(all.min));
        mean(if are_near_median(shortest, all) { shortest } else { near_median(gaps) })
    };
    Some(Gaps { typical, min: all.min, max: all.max })
}

fn mean(gaps: Tally) -> f64 {
    f64::from(gaps.sum) / f64::from(gaps.count)
}

/// Summarizes the gaps that differ from the median by less than half of it.
fn near_median(gaps: &mut Vec<i16>) -> Tally {
    let middle = gaps.len() / 2;
    let median = *gaps.select_nth_unstable(middle).1;
    gaps.retain(|gap| 2 * i32::from(*gap - median).abs() < median.into());
    Tally::of(gaps, i16::MAX)
}

fn shortest_limit(min: i16) -> i16 {
    min.saturating_add(min / 2)
}

/// Returns `true` if the gaps below [`shortest_limit`] are certainly those of [`near_median`]: they are the majority,
/// and the others are far from them. That is so if a few readings were lost.
fn are_near_median(shortest: Tally, all: Tally) -> bool {
    shortest.count > all.count / 2 && 2 * i32::from(shortest.long_min) >= 3 * i32::from(shortest.max)
}

/// Returns the interval if `gaps`, of which `short` is the shortest, are those of times that were rounded to the minute.
///
/// An interval of 80 s becomes the gaps 60, 60 and 120. In general, rounding yields runs of short gaps whose lengths differ
/// by at most one, each followed by a gap that is a minute longer. The runs between lost readings are not so regular.
fn rounded_interval_s(gaps: &[i16], short: i16) -> Option<f64> {
    if gaps.iter().any(|gap| gap % ROUNDING_S != 0) || !gaps.contains(&short.saturating_add(ROUNDING_S)) {
        return None;
    }
    let runs = gaps.split_inclusive(|gap| *gap != short);
    let longest = runs.clone().map(<[i16]>::len).max()?;
    let regular = runs.filter(|run| run.len() + 1 >= longest && run.last() == Some(&short.saturating_add(ROUNDING_S)));
    let gap_count = regular.clone().flatten().count();
    if regular.clone().count() < ROUNDED_RUNS_MIN || 2 * gap_count < gaps.len() {
        return None;
    }
    Some(regular.flatten().map(|gap| f64::from(*gap)).sum::<f64>() / gap_count as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_runs_of_whole_minutes_are_rounded() {
        let regular = [60, 60, 120].repeat(4);
        assert_eq!(rounded_interval_s(&regular, 60), Some(80.0));
        assert_eq!(rounded_interval_s(&[60, 120, 120].repeat(2), 60), Some(100.0));
        assert_eq!(rounded_interval_s(&regular[3..], 60), None);
        assert_eq!(rounded_interval_s(&[61, 61, 121].repeat(4), 61), None);
        assert_eq!(rounded_interval_s(&[120, 120, 240].repeat(4), 120), None);
        assert_eq!(rounded_interval_s(&[&regular[..], &[60; 5]].concat(), 60), None);
        assert_eq!(rounded_interval_s(&[&regular[..], &[180; 12]].concat(), 60), Some(80.0));
        assert_eq!(rounded_interval_s(&[&regular[..], &[180; 13]].concat(), 60), None);
    }

    #[test]
    fn the_typical_gap_omits_bursts_outages_and_outliers() {
        for (gaps, expected) in [
            (vec![10, 9, 10], Some(10.0)),
            (vec![5; 179], None),
            (vec![5; 180], Some(5.0)),
            (vec![21_600, 21_601], Some(21_600.0)),
            (vec![50, 100, 150, 100, 145], Some(115.0)),
        ] {
            let times = (1..=gaps.len()).map(|count| 1000 + gaps[..count].iter().sum::<i64>());
            assert_eq!(
                find_gaps(&Vec::from_iter(times), &mut Some(1000), &mut Vec::new()).map(|found| found.typical),
                expected,
                "{gaps:?}"
            );
        }
    }

    #[test]
    fn the_shortcut_agrees_with_the_median() {
        let lossy = [110, 240, 130, 195, 120];
        assert!(are_near_median(Tally::of(&lossy, shortest_limit(110)), Tally::of(&lossy, i16::MAX)));
        for digits in 0..12_i16.pow(4) {
            let mut gaps = Vec::from_iter((0..4).map(|place| 4 + digits / 12_i16.pow(place) % 12));
            let all = Tally::of(&gaps, i16::MAX);
            let shortest = Tally::of(&gaps, shortest_limit(all.min));
            if are_near_median(shortest, all) {
                assert_eq!(mean(shortest), mean(near_median(&mut gaps)), "{digits}");
            }
        }
    }

    #[test]
    fn an_hour_has_the_same_gaps_as_one_reading_and_as_many() {
        // Single readings have no spacing if the summary of their hour omits gaps, as in the last two patterns.
        for (pattern, has_spacing) in [
            (&[120][..], true),
            (&[118, 121, 123], true),
            (&[118, 121, 240, 123], true),
            (&[60, 60, 120], true),
            (&[60, 62, 120], true),
            (&[10, 11, 12], true),
            (&[3, 117, 2, 119], false),
            (&[50, 100, 150, 100, 145], false),
        ] {
            let mut seconds = vec![0];
            for gap in pattern.iter().cycle().take(1200) {
                seconds.push(seconds[seconds.len() - 1] + gap);
            }
            let mut of_one = Cadence::default();
            let mut of_many = Cadence::default();
            for hour in seconds.chunk_by(|a, b| a / HOUR_S == b / HOUR_S).take(3) {
                let start = hour[0] - hour[0] % HOUR_S;
                let mut encoded = Vec::new();
                second_set::encode(hour[0], hour, &mut encoded);
                let one = Reading { count: hour.len() as u32, seconds: &encoded, ..Reading::new(hour[0], 1.0) };
                let many = Vec::from_iter(hour.iter().map(|second| Reading::new(*second, 1.0)));
                let spacings = [of_one.add_hour(start, &[one]), of_many.add_hour(start, &many)];

                let gap_min_s = *pattern.iter().min().unwrap() as i16;
                let exact = Some((hour.len() as u32, gap_min_s));
                let expected = [exact, exact.filter(|_| has_spacing)];
                assert_eq!(spacings.map(|it| Some((it?.times, it?.gap_min_s))), expected, "{pattern:?}");
                assert_eq!(format!("{:?}", of_one.hours), format!("{:?}", of_many.hours), "{pattern:?}");
            }
        }
    }

    #[test]
    fn three_even_hours_replace_the_median() {
        for (last, expected) in [(125, 29), (126, 120)] {
            let mut cadence = Cadence::default();
            for gap in [10, 20, 30, 100, 100, last] {
                cadence.push(0, Some(Gaps { typical: gap.into(), min: gap, max: gap }));
            }
            assert_eq!(cadence.expected(0), Some(expected));
        }
        assert_eq!([121.0, 122.0, 7200.0].map(readings_per_hour), [30, 29, 1]);
    }
}
