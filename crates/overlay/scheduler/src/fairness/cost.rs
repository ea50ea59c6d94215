//! The cost of a query, expressed in a single unit: CPU time.
//!
//! Requests are not counted, because a thousand short queries may cost less than one long query. Memory and network use
//! are converted to CPU time at fixed rates, so a team cannot exceed its share by using those resources instead.

use std::ops::AddAssign;
use std::time::Duration;

/// The cost of sending one byte, in nanoseconds. This is about the combined cost of encoding, checksumming and loopback
/// transfer, and also the transfer time at 1 GB/s. A lower rate would make results too cheap relative to scans; a
/// higher rate would throttle a team that reads large results while cores are idle.
pub const NANOS_PER_BYTE_SENT: u64 = 1;

/// The amount of result memory that costs as much as one busy core. It equals the default `result_bytes_max`, so
/// filling the result memory is charged like using one core.
pub const BYTES_HELD_PER_CORE: u64 = 512 << 20;

/// The resources used by a query.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Cost {
    /// CPU time, summed over all nodes.
    pub cpu: Duration,
    /// Bytes sent over links and to the client.
    pub bytes_sent: u64,
    /// The size of retained results multiplied by their retention time, in byte-seconds. Not negative.
    pub byte_seconds_held: f64,
}

impl Cost {
    /// Creates a cost that consists only of CPU time.
    pub fn cpu(cpu: Duration) -> Cost {
        Cost { cpu, ..Cost::default() }
    }

    /// Creates a cost that consists only of sent bytes.
    pub fn network(bytes_sent: u64) -> Cost {
        Cost { bytes_sent, ..Cost::default() }
    }

    /// Returns the total cost, converted to CPU time.
    pub fn core_time(&self) -> Duration {
        let network_time = Duration::from_nanos(self.bytes_sent.saturating_mul(NANOS_PER_BYTE_SENT));
        let memory_nanos = self.byte_seconds_held.max(0.0) * 1e9 / BYTES_HELD_PER_CORE as f64;
        self.cpu.saturating_add(network_time).saturating_add(Duration::from_nanos(memory_nanos as u64))
    }
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Cost) {
        self.cpu += other.cpu;
        self.bytes_sent += other.bytes_sent;
        self.byte_seconds_held += other.byte_seconds_held;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_all_resources_to_cpu_time() {
        let second = Duration::from_secs(1);
        for (cost, expected) in [
            (Cost::default(), Duration::ZERO),
            (Cost::cpu(second), second),
            (Cost { bytes_sent: 1_000_000_000, ..Cost::default() }, second),
            (Cost { byte_seconds_held: (512 << 20) as f64, ..Cost::default() }, second),
            (Cost { byte_seconds_held: -1.0, ..Cost::default() }, Duration::ZERO),
            (Cost { byte_seconds_held: f64::NAN, ..Cost::default() }, Duration::ZERO),
            (Cost { bytes_sent: u64::MAX, ..Cost::cpu(second) }, second + Duration::from_nanos(u64::MAX)),
        ] {
            assert_eq!(cost.core_time(), expected, "{cost:?}");
        }
        let mut sum = Cost { bytes_sent: 1, ..Cost::cpu(second) };
        sum += Cost { bytes_sent: 2, byte_seconds_held: 3.0, ..Cost::cpu(second) };
        assert_eq!(sum, Cost { cpu: 2 * second, bytes_sent: 3, byte_seconds_held: 3.0 });
    }
}
