//! Conversion between instants and wall-clock times, as in PostgreSQL's `AT TIME ZONE`.
//!
//! All times are microseconds since 1970-01-01 00:00.

use std::str::FromStr;

use chrono::{DateTime, Offset, TimeZone as _};
use chrono_tz::{OffsetComponents, Tz};
use overlay_core::time_zone::{TimeZone, UnknownTimeZone};

use super::calendar::{DAY, HOUR, MINUTE, SECOND};

/// Time zone abbreviations and their offsets in hours ahead of UTC. As in PostgreSQL, the offsets are fixed even if the
/// IANA database has a time zone of the same name with daylight saving time.
const ABBREVIATIONS: &str = "UTC 0 GMT 0 Z 0 WET 0 BST 1 CET 1 MET 1 CEST 2 EET 2 EEST 3 JST 9 KST 9 AEST 10 AEDT 11 \
    NZST 12 NZDT 13 ADT -3 AST -4 EDT -4 EST -5 CDT -5 CST -6 MDT -6 MST -7 PDT -7 PST -8 AKDT -8 AKST -9 HST -10 \
    SAST 2 AWST 8 HKT 8";

/// A time zone in a SQL expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeZoneRules {
    Named(Tz),
    /// Microseconds ahead of UTC; less than a day.
    Fixed(i64),
}

impl TimeZoneRules {
    pub const UTC: TimeZoneRules = TimeZoneRules::Fixed(0);

    /// Returns the offset of local time ahead of UTC at an instant.
    pub fn offset_at(self, instant: i64) -> i64 {
        match self {
            TimeZoneRules::Fixed(offset) => offset,
            TimeZoneRules::Named(time_zone) => {
                let utc = DateTime::from_timestamp_micros(instant).unwrap_or_default().naive_utc();
                i64::from(time_zone.offset_from_utc_datetime(&utc).fix().local_minus_utc()) * SECOND
            }
        }
    }

    /// Like [`TimeZoneRules::offset_at`], but without daylight saving time.
    pub fn standard_offset_at(self, instant: i64) -> i64 {
        match self {
            TimeZoneRules::Fixed(offset) => offset,
            // Irish law calls summer time the standard, and the IANA database gives winter a negative saving.
            TimeZoneRules::Named(Tz::Europe__Dublin | Tz::Eire) => 0,
            TimeZoneRules::Named(time_zone) => {
                let utc = DateTime::from_timestamp_micros(instant).unwrap_or_default().naive_utc();
                time_zone.offset_from_utc_datetime(&utc).base_utc_offset().num_seconds() * SECOND
            }
        }
    }

    /// Returns the wall-clock time at an instant.
    pub fn to_local(self, instant: i64) -> i64 {
        instant + self.offset_at(instant)
    }

    /// Returns the instant of a wall-clock time. A repeated time is its second occurrence, and a skipped time has the
    /// offset from before the transition (PostgreSQL manual, B.2).
    pub fn to_instant(self, local: i64) -> i64 {
        let (before, after) = self.candidates(local);
        if self.to_local(after) == local { after } else { before }
    }

    /// Returns the first occurrence of a wall-clock time; otherwise like [`TimeZoneRules::to_instant`].
    pub fn to_first_instant(self, local: i64) -> i64 {
        let (before, _) = self.candidates(local);
        if self.to_local(before) == local { before } else { self.to_instant(local) }
    }

    /// Returns the instant `t` for which `to_local(x) >= local` is equivalent to `x >= t`. This converts a filter on
    /// local time into a filter on instants.
    ///
    /// Returns `None` if `local` lies within an hour that daylight saving time repeats or skips.
    pub fn threshold(self, local: i64) -> Option<i64> {
        let first = self.to_first_instant(local);
        let last = self.to_instant(local);
        let is_fall_back_target = self.to_local(last - 1) >= local;
        (self.to_local(first - 1) < local && (first == last || is_fall_back_target)).then_some(first)
    }

    /// Returns the two instants that a wall-clock time may denote, using the UTC offsets of the previous and of the
    /// next day. No time zone has two transitions within two days.
    fn candidates(self, local: i64) -> (i64, i64) {
        (local - self.offset_at(local - DAY), local - self.offset_at(local + DAY))
    }
}

impl From<TimeZone> for TimeZoneRules {
    fn from(time_zone: TimeZone) -> TimeZoneRules {
        if time_zone == TimeZone::UTC { TimeZoneRules::UTC } else { TimeZoneRules::Named(time_zone.rules()) }
    }
}

impl FromStr for TimeZoneRules {
    type Err = UnknownTimeZone;

    /// Parses an abbreviation, an IANA name, or a POSIX offset such as `UTC+8`, `<-08>+8` or `+08:00`, all 8 hours
    /// *behind* UTC.
    fn from_str(name: &str) -> Result<TimeZoneRules, UnknownTimeZone> {
        let mut words = ABBREVIATIONS.split_whitespace().skip_while(|word| !word.eq_ignore_ascii_case(name));
        let abbreviation_offset = words.nth(1).and_then(|hours| hours.parse::<i64>().ok()).map(|hours| hours * HOUR);
        let posix = match name.strip_prefix('<').and_then(|rest| rest.split_once('>')) {
            Some((_, offset)) => offset,
            None => name.trim_start_matches(|c: char| c.is_ascii_alphabetic()),
        };
        match abbreviation_offset.or_else(|| parse_offset(posix).map(|behind| -behind)) {
            Some(offset) => Ok(TimeZoneRules::Fixed(offset)),
            None => name.parse::<TimeZone>().map(TimeZoneRules::from),
        }
    }
}

/// Parses `[+|-]H[H][:MM[:SS]]` into microseconds, less than a day.
pub fn parse_offset(text: &str) -> Option<i64> {
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let mut units = [(HOUR, 24), (MINUTE, 60), (SECOND, 60)].into_iter();
    let parts = digits.split(':').map(|part| {
        let (unit, limit) = units.next()?;
        let is_digits = part.len() <= 2 && part.bytes().all(|byte| byte.is_ascii_digit());
        part.parse::<i64>().ok().filter(|count| is_digits && *count < limit).map(|count| count * unit)
    });
    parts.sum::<Option<i64>>().map(|offset| sign * offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks every quarter hour around several daylight saving transitions, given in Unix seconds. They include
    /// transitions at 02:00, at midnight and across midnight, and one that shifts the clock by half an hour.
    #[test]
    fn threshold_separates_earlier_from_later_wall_clock_times() {
        let transitions = [
            ("America/Los_Angeles", 1_583_661_600),
            ("America/Los_Angeles", 1_604_221_200),
            ("America/Havana", 1_583_643_600),
            ("America/Havana", 1_604_206_800),
            ("America/St_Johns", 1_289_097_060),
            ("Australia/Lord_Howe", 1_586_012_400),
        ];
        for (name, transition) in transitions {
            let time_zone: TimeZoneRules = name.parse().unwrap();
            let transition: i64 = transition * SECOND;
            assert_ne!(time_zone.offset_at(transition - 1), time_zone.offset_at(transition), "{name}");
            let quarter_hours_around = |time: i64| (-16..16).map(move |quarter| time + quarter * 15 * MINUTE);
            let thresholds = quarter_hours_around(time_zone.to_local(transition))
                .filter_map(|local| Some((local, time_zone.threshold(local)?)));
            let thresholds: Vec<(i64, i64)> = thresholds.collect();
            assert!(thresholds.len() >= 29, "{name}: {}", thresholds.len());
            for (local, threshold) in thresholds {
                for instant in quarter_hours_around(transition).flat_map(|instant| [instant - 1, instant]) {
                    assert_eq!(time_zone.to_local(instant) >= local, instant >= threshold, "{name} {local} {instant}");
                }
            }
        }
    }
}
