//! Finds the hours that the neighbours of a sensor contradict, and chooses between two channels that disagree. The rules
//! are specified in `docs/analyse/checks.md`, and justified in `docs/design/accuracy.md`.
//!
//! Invariant: a verdict depends only on its hour and the [`LOOK_BACK_S`] before it, at all sites. It does not depend on
//! the order of the sites.

mod hour;
#[cfg(test)]
mod tests;
mod witnesses;

pub use self::hour::{Hour, Level, Role};
pub use self::witnesses::{NEIGHBOUR_KM, NEIGHBOURS_MAX, NEIGHBOURS_MIN};
use self::witnesses::{Witness, Witnesses};
use crate::HOUR_S;
use crate::checks::DEAD_CHANNEL_MAX;
pub use crate::health::POLLUTANTS as PARAMETERS;
use crate::units::size_in_micrograms;

/// The successive comparable hours that must be contradicted. A barbecue or a bonfire is over sooner.
pub const RUN_HOURS: usize = 6;
/// The time before an hour in which its run must start. It suffices for a reading every two hours.
const RUN_SPAN_S: i64 = 12 * HOUR_S;
/// The time for which a verdict outlasts the readings of the neighbours, which may arrive late.
const HOLD_S: i64 = 3 * HOUR_S;
/// The time before an hour on which its verdict depends.
pub const LOOK_BACK_S: i64 = RUN_SPAN_S + HOLD_S;

/// The factors by which a value must exceed the second-highest neighbour, or fall below the second-lowest.
const HIGH_FACTOR: f32 = 4.0;
const LOW_FACTOR: f32 = 8.0;

/// The µg/m³ that are added before a channel is compared, because ratios mean nothing in clean air.
const CHANNEL_OFFSET: f32 = 5.0;
/// A channel is chosen within the first factor of the neighbours' median, if the other is beyond the second.
const CHANNEL_NEAR_FACTOR: f32 = 1.5;
const CHANNEL_FAR_FACTOR: f32 = 2.0;

/// The finding of the neighbours about an hour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    TooHigh,
    TooLow,
    /// Only this channel is right.
    ChannelA,
    ChannelB,
}

/// Converts the values of one unit to µg/m³.
#[derive(Debug, Clone, Copy)]
pub struct Scale(f64);

/// Returns the verdicts of each site, with the ascending starts of their hours. Most hours have none.
///
/// `sites` has the hours of `parameter` at each site, in time order. The search needs about 24 bytes for each hour.
pub fn judge(parameter: &str, sites: &[Vec<Hour>]) -> Vec<Vec<(i64, Verdict)>> {
    let Some(tolerance) = Tolerance::of(parameter) else { return vec![Vec::new(); sites.len()] };
    let comparison = Comparison { tolerance, witnesses: Witnesses::new(sites) };
    (0..).zip(sites).map(|(site, hours)| comparison.verdicts(site, hours)).collect()
}

impl Scale {
    /// Returns `None` unless `parameter` is one of the [`PARAMETERS`], and `unit` is a concentration of it.
    pub fn of(parameter: &str, unit: &str) -> Option<Scale> {
        Tolerance::of(parameter)?;
        size_in_micrograms(parameter, unit).map(Scale)
    }

    /// Returns a value in µg/m³.
    #[inline]
    pub fn apply(self, value: f64) -> f32 {
        (value * self.0) as f32
    }
}

/// The differences that real air can have for hours, in µg/m³.
struct Tolerance {
    /// The amount that a local source may add.
    margin: f32,
    /// The level of the neighbours up to which no value is too low.
    floor: f32,
}

impl Tolerance {
    fn of(parameter: &str) -> Option<Tolerance> {
        let (margin, floor) = match parameter {
            "PM1" | "PM2.5" => (25.0, 10.0),
            // Dust settles near its source.
            "PM10" => (100.0, 20.0),
            // A busy street turns ozone into NO2.
            "OZONE" | "NO2" => (150.0, 80.0),
            // The plume of a stack can stay on one site.
            "SO2" => (500.0, 200.0),
            "CO" => (5000.0, 4000.0),
            _ => return None,
        };
        Some(Tolerance { margin, floor })
    }
}

/// The result of comparing one hour.
#[derive(Clone, Copy)]
enum Finding {
    Alike,
    High,
    /// In clean air, a low hour keeps its value but counts for a run. A blocked sensor is thus known when smoke arrives.
    Low {
        is_air_clean: bool,
    },
}

impl Finding {
    fn supports(self, verdict: Verdict) -> bool {
        matches!((self, verdict), (Finding::High, Verdict::TooHigh) | (Finding::Low { .. }, Verdict::TooLow))
    }
}

/// The comparison of one parameter.
struct Comparison {
    tolerance: Tolerance,
    witnesses: Witnesses,
}

impl Comparison {
    fn verdicts(&self, site: u32, hours: &[Hour]) -> Vec<(i64, Verdict)> {
        let mut verdicts = Vec::new();
        let mut next_possible = 0;
        let mut held = None;
        for (index, hour) in hours.iter().enumerate().filter(|(_, hour)| hour.role != Role::Agency) {
            if let Level::Channels(channels) = hour.level {
                let choice = choose_channel(channels, &self.witnesses.nearest(site, hour));
                verdicts.extend(choice.map(|verdict| (hour.start_s, verdict)));
                continue;
            }
            if let Some((judged_s, verdict)) = held
                && self.still_holds(site, hour, judged_s, verdict)
            {
                verdicts.push((hour.start_s, verdict));
                continue;
            }
            held = None;
            if (index < next_possible && !hour.has_failed_channel) || !self.may_be_contradicted(hour) {
                continue;
            }
            let verdict = match self.compare(site, hour) {
                Some(Finding::High) => Verdict::TooHigh,
                Some(Finding::Low { is_air_clean: false }) => Verdict::TooLow,
                Some(Finding::Alike) => {
                    // No run can end sooner, so most hours of a sound sensor need no search.
                    next_possible = index + RUN_HOURS;
                    continue;
                }
                Some(Finding::Low { is_air_clean: true }) | None => continue,
            };
            // The other channel may only be saturated by the smoke that this one misses.
            let is_blocked = hour.has_failed_channel && verdict == Verdict::TooLow;
            if is_blocked || self.completes_run(site, &hours[..index], hour.start_s, verdict) {
                held = Some((hour.start_s, verdict));
                verdicts.push((hour.start_s, verdict));
            }
        }
        verdicts
    }

    /// Returns whether an hour lacks neighbours, and deserves the `verdict` of the hour from `judged_s` by those of then.
    fn still_holds(&self, site: u32, hour: &Hour, judged_s: i64, verdict: Verdict) -> bool {
        hour.start_s - judged_s <= HOLD_S
            && self.compare(site, hour).is_none()
            && self.compare(site, &Hour { start_s: judged_s, ..*hour }).is_some_and(|finding| finding.supports(verdict))
    }

    /// Returns `false` if the extremes of the whole network rule out a verdict.
    fn may_be_contradicted(&self, hour: &Hour) -> bool {
        let (Level::One(value), Some([low, high])) = (hour.level, self.witnesses.extremes(hour)) else { return false };
        self.is_far_above(value, low) || (is_far_below(value, high) && high > self.tolerance.floor)
    }

    /// Returns whether the `earlier` hours support the `verdict` on the hour from `start_s`.
    fn completes_run(&self, site: u32, earlier: &[Hour], start_s: i64, verdict: Verdict) -> bool {
        let mut run = 1;
        for hour in earlier.iter().rev().take_while(|hour| start_s - hour.start_s <= RUN_SPAN_S) {
            let Some(finding) = self.compare(site, hour) else { continue };
            if !finding.supports(verdict) {
                return false;
            }
            run += 1;
            if run == RUN_HOURS {
                return true;
            }
        }
        false
    }

    /// Returns `None` if the hour has no single value, or too few neighbours.
    fn compare(&self, site: u32, hour: &Hour) -> Option<Finding> {
        let Level::One(value) = hour.level else { return None };
        let neighbours = self.witnesses.nearest(site, hour);
        if neighbours.len() < NEIGHBOURS_MIN {
            return None;
        }
        let second_lowest = neighbours[1].value;
        let second_highest = neighbours[neighbours.len() - 2].value;
        // Two sensors can fail alike, but one monitor is enough to confirm smoke.
        let monitors = neighbours.iter().filter(|neighbour| neighbour.is_agency);
        let highest_trusted = monitors.map(|monitor| monitor.value).fold(second_highest, f32::max);
        Some(if self.is_far_above(value, highest_trusted) {
            Finding::High
        } else if is_far_below(value, second_lowest) {
            Finding::Low { is_air_clean: second_lowest <= self.tolerance.floor }
        } else {
            Finding::Alike
        })
    }

    fn is_far_above(&self, value: f32, other: f32) -> bool {
        value > HIGH_FACTOR * other + self.tolerance.margin
    }
}

fn is_far_below(value: f32, other: f32) -> bool {
    value < other / LOW_FACTOR
}

/// Returns the channel that the `neighbours` confirm. They are in ascending order of value.
fn choose_channel([a, b]: [f32; 2], neighbours: &[&Witness]) -> Option<Verdict> {
    let count = neighbours.len();
    if count < NEIGHBOURS_MIN {
        return None;
    }
    let median = neighbours[(count - 1) / 2].value.midpoint(neighbours[count / 2].value);
    for (chosen, other, verdict) in [(a, b, Verdict::ChannelA), (b, a, Verdict::ChannelB)] {
        if chosen > DEAD_CHANNEL_MAX
            && factor_between(chosen, median) <= CHANNEL_NEAR_FACTOR
            && factor_between(other, median) > CHANNEL_FAR_FACTOR
        {
            return Some(verdict);
        }
    }
    None
}

fn factor_between(channel: f32, median: f32) -> f32 {
    let ratio = (channel.max(0.0) + CHANNEL_OFFSET) / (median + CHANNEL_OFFSET);
    ratio.max(ratio.recip())
}
