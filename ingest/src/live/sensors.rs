//! Simulates air-quality sensors around a town.
//!
//! A reading depends only on the seed, the sensor and the time, so a repeated run writes the same rows again.

use std::f64::consts::TAU;

use fastrand::Rng;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The latitude and longitude of Davis, California.
const TOWN: (f64, f64) = (38.545, -121.741);
const HOUR_S: f64 = 3600.0;
/// Silent and late sensors are offline for the last `OFFLINE_ROUNDS` of every `CYCLE_ROUNDS`.
const CYCLE_ROUNDS: u64 = 60;
const OFFLINE_ROUNDS: u64 = 20;

/// Sensors that report in rounds. Round `n` takes place `n * interval_s` seconds after the Unix epoch.
pub struct Network {
    pub seed: u64,
    pub interval_s: u64,
    pub first_round: u64,
}

impl Network {
    /// Returns the lines that a sensor sends in a round. Three of every 20 sensors are faulty.
    pub fn lines(&self, sensor: u32, round: u64) -> Vec<String> {
        let phase = round % CYCLE_ROUNDS;
        let is_silent = sensor % 20 == 3;
        let is_late = sensor % 20 == 9;
        if (is_silent || is_late) && phase >= CYCLE_ROUNDS - OFFLINE_ROUNDS {
            return Vec::new();
        }
        let backlog = if is_late && phase == 0 { OFFLINE_ROUNDS } else { 0 };
        let oldest = round.saturating_sub(backlog).max(self.first_round);
        (oldest..=round).map(|round| self.line(sensor, round * self.interval_s)).collect()
    }

    fn line(&self, sensor: u32, time_s: u64) -> String {
        let sensor_seed = xxh3_64_with_seed(&sensor.to_le_bytes(), self.seed);
        let mut site = Rng::with_seed(sensor_seed);
        let north = site.f64() - site.f64();
        let east = site.f64() - site.f64();
        let latitude = TOWN.0 + 0.04 * north;
        let longitude = TOWN.1 + 0.05 * east;

        let is_stuck = sensor % 20 == 6;
        let measured_s = if is_stuck { 0 } else { time_s };
        let mut noise = Rng::with_seed(xxh3_64_with_seed(&measured_s.to_le_bytes(), sensor_seed));
        let hours = measured_s as f64 / HOUR_S;
        // The town's afternoon is at midnight UTC.
        let warmth = (TAU * hours / 24.0).cos();
        // Pollution changes over days, and plumes cross the town from west to east.
        let pollution = 0.8 * (TAU * hours / 77.0).sin() + 0.5 * (TAU * hours / 1.3 - 2.0 * east).sin() - 0.3 * warmth;
        let pm25 = (7.0 + 6.0 * site.f64()) * pollution.exp() * (0.9 + 0.2 * noise.f64());
        let pm10 = pm25 * (1.4 + 0.4 * noise.f64());
        let temperature = 15.0 + 7.0 * warmth + 2.0 * site.f64() + 0.3 * noise.f64();
        let humidity = 55.0 - 20.0 * warmth + 8.0 * site.f64() + 2.0 * noise.f64();
        format!(
            "air,sensor=s{sensor:04} pm25={pm25:.1},pm10={pm10:.1},temperature={temperature:.1},\
             humidity={humidity:.1},latitude={latitude:.5},longitude={longitude:.5} {time_s}000000000\n"
        )
    }
}
