//! The six generated parameters: their value distributions, missing-value rates and AQI.
//!
//! Values are drawn by inverse transform sampling. A *rank* is a quantile in millionths, and the tables hold the values
//! of the 2020 fire season at selected ranks. Uniformly distributed ranks thus yield values as skewed as the real ones:
//! half of PM2.5 readings are below 9, and one in ten thousand is above 1,390. Concentrations are integers in tenths of
//! the unit.

use fastrand::Rng;
use overlay_core::aqi::{self, Standard};

/// The highest rank.
pub const RANK_MAX: i32 = 1_000_000;

/// The ranks for which the tables below list values.
const RANKS: [i32; 18] = [
    0, 100, 1_000, 10_000, 50_000, 100_000, 250_000, 500_000, 750_000, 900_000, 950_000, 980_000, 990_000, 995_000,
    999_000, 999_900, 999_990, RANK_MAX,
];

/// The distribution of one parameter.
pub struct Pollutant {
    pub name: &'static str,
    pub unit: &'static str,
    /// The concentration at each of [`RANKS`].
    concentration: [i32; RANKS.len()],
    /// The raw hourly value at each rank, if the concentration is a moving average. Otherwise the two are equal.
    raw: Option<[i32; RANKS.len()]>,
    /// Whether values are rounded to integers.
    is_integral: bool,
    /// Two rates per 10,000 rows: that of a missing concentration (and therefore a missing AQI), and that of a missing
    /// raw value.
    missing_rates: [u32; 2],
    /// The pollutant whose AQI breakpoints apply, if hourly files have an AQI for this parameter.
    aqi_pollutant: Option<aqi::Pollutant>,
    /// The amplitude of the daily cycle, in ranks.
    pub daily_amplitude: i32,
}

pub static POLLUTANTS: [Pollutant; 6] = [
    Pollutant {
        name: "OZONE",
        unit: "PPB",
        concentration: [0, 0, 0, 20, 70, 100, 180, 270, 380, 500, 560, 650, 710, 770, 930, 1170, 1420, 1520],
        raw: Some([-220, -30, 0, 0, 40, 80, 170, 280, 400, 530, 600, 700, 770, 850, 1050, 1420, 1680, 1730]),
        is_integral: true,
        missing_rates: [165, 188],
        aqi_pollutant: Some(aqi::Pollutant::Ozone),
        daily_amplitude: 220_000,
    },
    Pollutant {
        name: "PM2.5",
        unit: "UG/M3",
        concentration: [0, 0, 0, 0, 20, 32, 53, 86, 150, 365, 711, 1413, 2413, 3587, 5834, 13912, 54010, 56438],
        raw: Some([-249, -91, -42, -10, 18, 30, 50, 86, 150, 360, 710, 1420, 2426, 3646, 5993, 13250, 53740, 58630]),
        is_integral: false,
        missing_rates: [24, 64],
        aqi_pollutant: Some(aqi::Pollutant::Pm25),
        daily_amplitude: 30_000,
    },
    Pollutant {
        name: "PM10",
        unit: "UG/M3",
        concentration: [0, 0, 0, 30, 80, 110, 170, 270, 460, 800, 1190, 1930, 2640, 3810, 10010, 18690, 30840, 72940],
        raw: Some([
            -680, -120, -30, 20, 80, 100, 160, 270, 460, 800, 1220, 2000, 2750, 3980, 11140, 21690, 32160, 39400,
        ]),
        is_integral: true,
        missing_rates: [18, 40],
        aqi_pollutant: Some(aqi::Pollutant::Pm10),
        daily_amplitude: 40_000,
    },
    Pollutant {
        name: "NO2",
        unit: "PPB",
        concentration: [-48, -39, -8, 0, 6, 10, 21, 50, 110, 198, 264, 350, 404, 455, 574, 768, 1096, 1096],
        raw: None,
        is_integral: false,
        missing_rates: [0, 0],
        aqi_pollutant: Some(aqi::Pollutant::No2),
        daily_amplitude: 100_000,
    },
    Pollutant {
        name: "SO2",
        unit: "PPB",
        concentration: [-34, -21, -19, -3, 0, 0, 0, 3, 9, 16, 26, 46, 66, 110, 311, 940, 1520, 1520],
        raw: None,
        is_integral: false,
        missing_rates: [0, 0],
        aqi_pollutant: Some(aqi::Pollutant::So2),
        daily_amplitude: 0,
    },
    Pollutant {
        name: "CO",
        unit: "PPM",
        // The maximum is a single reading from a faulty instrument, as in the real data.
        concentration: [-2, -1, 0, 0, 1, 1, 2, 3, 4, 7, 9, 12, 14, 16, 25, 44, 60, 32982],
        raw: None,
        is_integral: false,
        missing_rates: [0, 0],
        aqi_pollutant: None,
        daily_amplitude: 60_000,
    },
];

/// The measured values of a row. `None` is written as -999.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reading {
    pub concentration: Option<i32>,
    pub raw: Option<i32>,
    pub aqi: Option<i32>,
}

impl Pollutant {
    /// Returns the parameter with the given name. Every name that the generator uses exists.
    pub fn by_name(name: &str) -> Option<&'static Pollutant> {
        POLLUTANTS.iter().find(|pollutant| pollutant.name == name)
    }

    /// Returns the reading at `rank`, with a slightly perturbed raw value and the AQI under `standard`.
    pub fn sample(&self, rank: i32, standard: Standard, random: &mut Rng) -> Reading {
        let value = self.value_at(&self.concentration, rank);
        let raw = match &self.raw {
            Some(table) => {
                self.value_at(table, reflect_rank(rank + random.i32(-RAW_DEVIATION_MAX..=RAW_DEVIATION_MAX)))
            }
            None => value,
        };
        let roll = random.u32(0..10_000);
        let [missing_value_rate, missing_raw_rate] = self.missing_rates;
        let has_value = roll >= missing_value_rate;
        let has_raw = !(missing_value_rate..missing_value_rate + missing_raw_rate).contains(&roll);
        let concentration = has_value.then_some(value);
        let aqi = concentration
            .zip(self.aqi_pollutant)
            .and_then(|(tenths, pollutant)| pollutant.aqi_from_tenths(standard, tenths.into()));
        Reading { concentration, raw: has_raw.then_some(raw), aqi }
    }

    fn value_at(&self, table: &[i32; RANKS.len()], rank: i32) -> i32 {
        let value = interpolate(&RANKS, table, rank);
        if self.is_integral { (value + 5).div_euclid(10) * 10 } else { value }
    }
}

/// The maximum deviation of the raw value from the moving average, in ranks.
const RAW_DEVIATION_MAX: i32 = 40_000;

/// Reflects a rank into `0..=RANK_MAX` at both ends. Uniform ranks remain uniform whatever offset is added, so the
/// values keep the distribution of the tables.
pub fn reflect_rank(rank: i32) -> i32 {
    let wrapped = rank.rem_euclid(2 * RANK_MAX);
    wrapped.min(2 * RANK_MAX - wrapped)
}

/// Interpolates linearly at `x`. `xs` must be ascending, and its range must include `x`.
pub fn interpolate<const N: usize>(xs: &[i32; N], ys: &[i32; N], x: i32) -> i32 {
    let upper = xs.partition_point(|&point| point <= x).clamp(1, N - 1);
    let x0 = xs[upper - 1];
    let x1 = xs[upper];
    let y0 = ys[upper - 1];
    let y1 = ys[upper];
    let rise = i64::from(y1 - y0) * i64::from(x - x0);
    y0 + (rise / i64::from(x1 - x0)) as i32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reflects_ranks_and_reproduces_table_values() {
        for (rank, reflected) in
            [(0, 0), (-3, 3), (RANK_MAX + 7, RANK_MAX - 7), (2 * RANK_MAX, 0), (-RANK_MAX, RANK_MAX)]
        {
            assert_eq!(reflect_rank(rank), reflected, "{rank}");
        }
        for pollutant in &POLLUTANTS {
            assert!(pollutant.concentration.is_sorted() && pollutant.raw.is_none_or(|raw| raw.is_sorted()));
            for (rank, value) in RANKS.into_iter().zip(pollutant.concentration) {
                assert_eq!(pollutant.value_at(&pollutant.concentration, rank), value, "{} {rank}", pollutant.name);
            }
        }
    }
}
