//! Chooses the dates of a node's certificate with a clock that may be wrong. Times are since the Unix epoch.

use std::time::Duration;

use overlay_transport::x509::Validity;

pub const DAY: Duration = days(1);
/// 9999-12-31 23:59:59, which means that a certificate does not expire (RFC 5280, 4.1.2.5).
pub const NO_EXPIRY: Duration = Duration::from_secs(253_402_300_799);
/// 2025-01-01, before the first release. A clock that shows an earlier time has not been set.
const CLOCK_MIN: Duration = Duration::from_secs(1_735_689_600);
const LIFETIME: Duration = days(730);
/// Apple's systems reject server certificates that are valid for longer.
const LIFETIME_MAX: Duration = days(825);
/// Long enough to replace a failed disk. Each renewal makes browsers that do not trust the authority warn again.
const RENEWAL_MARGIN: Duration = days(90);
/// The time for which the clock is not trusted after it was outside the certificate's validity period.
const DOUBT_MAX: Duration = Duration::from_secs(12 * 3600);

pub const fn days(count: u64) -> Duration {
    Duration::from_secs(count * 86_400)
}

/// Returns the period of a new certificate. It starts a day early, because other clocks may be behind.
pub fn starting_at(now: Duration) -> Validity {
    let now = now.min(NO_EXPIRY - LIFETIME);
    Validity { not_before: now.saturating_sub(DAY), not_after: now + LIFETIME }
}

/// Returns the period of a certificate that replaces a lost one. If the clock is not set, it covers any likely date,
/// until [`next_period`] shortens it.
pub fn after_loss(now: Duration) -> Validity {
    if now >= CLOCK_MIN {
        return starting_at(now);
    }
    Validity { not_before: Duration::ZERO, not_after: CLOCK_MIN + days(20 * 365) }
}

/// Returns the period of the next certificate, if one is due. This process has presented `current` for `age`.
///
/// If the clock is outside `current`, either of them may be wrong. The next period then covers both, so that clients
/// with the right time are not locked out. It is shortened once the clock has had time to be corrected.
pub fn next_period(current: Validity, now: Duration, age: Duration) -> Option<Validity> {
    if !(CLOCK_MIN..NO_EXPIRY - LIFETIME).contains(&now) {
        return None;
    }
    let usual = starting_at(now);
    if !current.contains(now) {
        let not_before = usual.not_before.min(current.not_before);
        return Some(Validity { not_before, not_after: usual.not_after.max(current.not_after) });
    }
    let is_too_long = current.not_after.saturating_sub(current.not_before) > LIFETIME_MAX;
    let is_due = now + RENEWAL_MARGIN > current.not_after;
    (is_due || (is_too_long && age >= DOUBT_MAX)).then_some(usual)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn period(from: u64, to: u64) -> Validity {
        Validity { not_before: days(from), not_after: days(to) }
    }

    #[test]
    fn renews_in_time_and_covers_both_sides_of_a_jump() {
        for (day, expected) in [
            (0, None),
            (20_900, Some(period(20_899, 21_730))),
            (21_640, None),
            (21_641, Some(period(21_640, 22_371))),
            (40_000, Some(period(20_999, 40_730))),
            (9_000_000, None),
        ] {
            assert_eq!(next_period(period(20_999, 21_730), days(day), DAY), expected, "on day {day}");
        }
    }

    #[test]
    fn shortens_a_long_period_after_twelve_hours() {
        let long = after_loss(Duration::ZERO);
        assert_eq!(next_period(long, days(21_001), DOUBT_MAX / 2), None);
        assert_eq!(next_period(long, days(21_001), DOUBT_MAX), Some(period(21_000, 21_731)));
    }
}
