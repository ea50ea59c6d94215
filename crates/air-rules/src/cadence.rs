//! Infers the interval of a series from the times of its readings.

use crate::HOUR_S;

/// The longest gap between readings that can be a sampling interval. A longer one is an outage.
pub const GAP_MAX_S: i64 = 6 * HOUR_S;
/// Shorter gaps belong to a burst of readings, unless they add up to [`BURSTS_MAX_S`] in an hour.
const BURST_GAP_S: i64 = 10;
const BURSTS_MAX_S: i64 = HOUR_S / 4;
/// The number of hours with even gaps after which a new interval applies.
const STEADY_HOURS: usize = 3;
/// The resolution to which exports round their times.
const ROUNDING_S: i64 = 60;
/// The number of regular runs of gaps from which an hour's times are taken to be rounded.
const ROUNDED_RUNS_MIN: usize = 4;

/// The gaps between some readings, in seconds.
#[derive(Debug, Clone, Copy)]
pub struct Gaps {
    pub typical: f64,
    min: i64,
    max: i64,
}

/// Returns the readings that every full hour has, and at least 1. A slightly slow clock does not lose one.
pub fn readings_per_hour(interval_s: f64) -> usize {
    ((HOUR_S as f64 / interval_s + 0.25) as usize).max(1)
}

/// Returns whether gaps differ by no more than a jittering clock explains.
fn is_even(min_s: i64, max_s: i64) -> bool {
    4 * max_s <= 5 * min_s
}

/// Summarizes the gaps before the ascending Unix `times`. `previous` is the time before them, and
/// is advanced. `gaps` is working memory.
pub fn find_gaps(times: impl Iterator<Item = i64>, previous: &mut Option<i64>, gaps: &mut Vec<i64>) -> Option<Gaps> {
    gaps.clear();
    let mut bursts_s = 0;
    for utc in times {
        let gap = previous.replace(utc).map_or(0, |before| utc - before);
        if (1..=GAP_MAX_S).contains(&gap) {
            gaps.push(gap);
            bursts_s += if gap < BURST_GAP_S { gap } else { 0 };
        }
    }
    if (1..BURSTS_MAX_S).contains(&bursts_s) {
        gaps.retain(|gap| *gap >= BURST_GAP_S);
    }
    let min = *gaps.iter().min()?;
    let max = *gaps.iter().max()?;
    // The median of jittering gaps is a little off, and the mean of those near it is not. Even gaps are all near it.
    if !is_even(min, max) {
        if let Some(typical) = rounded_interval_s(gaps, min) {
            return Some(Gaps { typical, min, max });
        }
        let middle = gaps.len() / 2;
        let median = *gaps.select_nth_unstable(middle).1;
        gaps.retain(|gap| 2 * (*gap - median).abs() < median);
    }
    Some(Gaps { typical: gaps.iter().sum::<i64>() as f64 / gaps.len() as f64, min, max })
}

/// Returns the interval if `gaps`, of which `short` is the shortest, are those of times that were rounded to the minute.
///
/// An interval of 80 s becomes the gaps 60, 60 and 120. In general, rounding yields runs of short gaps whose lengths differ
/// by at most one, each followed by a gap that is a minute longer. The runs between lost readings are not so regular.
fn rounded_interval_s(gaps: &[i64], short: i64) -> Option<f64> {
    if gaps.iter().any(|gap| gap % ROUNDING_S != 0) {
        return None;
    }
    let runs = gaps.split_inclusive(|gap| *gap != short);
    let longest = runs.clone().map(<[i64]>::len).max()?;
    let regular = runs.filter(|run| run.len() + 1 >= longest && run.last() == Some(&(short + ROUNDING_S)));
    let gap_count = regular.clone().flatten().count();
    if regular.clone().count() < ROUNDED_RUNS_MIN || 2 * gap_count < gaps.len() {
        return None;
    }
    Some(regular.flatten().sum::<i64>() as f64 / gap_count as f64)
}

/// Returns the median of the typical gaps of some hours, or that of the last one if the latest hours are even.
pub fn estimate_interval_s(hours: &[(i64, Gaps)]) -> Option<f64> {
    let (_, last) = hours.last()?;
    if let Some(latest) = hours.last_chunk::<STEADY_HOURS>() {
        let min = latest.iter().map(|(_, gaps)| gaps.min).min()?;
        let max = latest.iter().map(|(_, gaps)| gaps.max).max()?;
        if is_even(min, max) {
            return Some(last.typical);
        }
    }
    let mut typical: Vec<f64> = hours.iter().map(|(_, gaps)| gaps.typical).collect();
    Some(*typical.select_nth_unstable_by((hours.len() - 1) / 2, f64::total_cmp).1)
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
                find_gaps(times, &mut Some(1000), &mut Vec::new()).map(|found| found.typical),
                expected,
                "{gaps:?}"
            );
        }
    }

    #[test]
    fn three_even_hours_replace_the_median() {
        for (last, expected) in [(125, 125.0), (126, 30.0)] {
            let hours = [10, 20, 30, 100, 100, last].map(|gap| (0, Gaps { typical: gap as f64, min: gap, max: gap }));
            assert_eq!(estimate_interval_s(&hours), Some(expected));
        }
        assert_eq!([121.0, 122.0, 7200.0].map(readings_per_hour), [30, 29, 1]);
    }
}
