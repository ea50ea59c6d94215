//! Checks the clock skew between this host and the others. Each measurement is accurate to half its round-trip time.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_core::NodeId;
use overlay_host::shell;

use super::finding::Finding;
use super::probe::{ClockOffset, Probe, ProbeOutcome};

/// Skew above this makes it hard to correlate the logs of two hosts. Query results do not depend on clocks.
const SKEW_MAX_US: u64 = 500_000;

/// Returns one finding per remote host, based on the probe with the shortest round trip.
pub fn check_clocks(probes: &[Probe]) -> Vec<Finding> {
    let mut hosts: BTreeMap<&str, (&NodeId, ClockOffset)> = BTreeMap::new();
    for probe in probes.iter().filter(|probe| !probe.is_local) {
        let ProbeOutcome::Responded { clock, .. } = probe.outcome else { continue };
        let best = hosts.entry(&probe.host).or_insert((&probe.id, clock));
        if clock.round_trip < best.1.round_trip {
            *best = (&probe.id, clock);
        }
    }
    hosts.into_iter().map(|(host, (id, clock))| check_skew(host, id, clock)).collect()
}

fn check_skew(host: &str, id: &NodeId, offset: ClockOffset) -> Finding {
    let Some(ahead_us) = offset.ahead_us else {
        let text = format!("{id} on {host} does not report its time");
        return Finding::warning(text, "install the same version of overlay on every host");
    };
    let uncertainty = format_millis(offset.round_trip / 2);
    let direction = if ahead_us < 0 { "behind" } else { "ahead of" };
    let text = format!(
        "{host} is {} {direction} this host (±{uncertainty}, measured at {id})",
        format_micros(ahead_us.unsigned_abs())
    );
    let uncertainty_us = u64::try_from(offset.round_trip.as_micros() / 2).unwrap_or(u64::MAX);
    if ahead_us.unsigned_abs().saturating_sub(uncertainty_us) <= SKEW_MAX_US {
        return Finding::ok(text);
    }
    Finding::warning(text, format!("synchronize both clocks with NTP, for example: {}", shell::synchronize_clock()))
}

fn format_micros(us: u64) -> String {
    if us < 1_000_000 { format!("{:.1} ms", us as f64 / 1e3) } else { format!("{:.1} s", us as f64 / 1e6) }
}

/// Formats a duration in milliseconds.
pub fn format_millis(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::commands::doctor::finding::Severity;

    #[test]
    fn warns_only_if_skew_exceeds_limit_plus_uncertainty() {
        let check = |ahead_ms: i64, trip_ms: u64| {
            let offset = ClockOffset { round_trip: Duration::from_millis(trip_ms), ahead_us: Some(ahead_ms * 1000) };
            check_skew("10.0.0.9", &"C".into(), offset)
        };
        for (ahead, trip, level) in [
            (0, 1, Severity::Ok),
            (499, 1, Severity::Ok),
            (-499, 1, Severity::Ok),
            (501, 0, Severity::Warning),
            (-1500, 100, Severity::Warning),
            (600, 400, Severity::Ok),
        ] {
            assert_eq!(check(ahead, trip).level, level, "{ahead} ms ahead, {trip} ms round trip");
        }
        assert!(check(-1500, 2).text.starts_with("10.0.0.9 is 1.5 s behind this host (±1.0 ms, measured at C)"));
        let unreported = ClockOffset { round_trip: Duration::ZERO, ahead_us: None };
        assert_eq!(check_skew("10.0.0.9", &"C".into(), unreported).level, Severity::Warning);
    }
}
