//! Simulates monitoring sites: their location, equipment, outages and hourly readings.
//!
//! Readings are correlated. The rank of each parameter at a site is the sum of a base, a slow random walk, a daily
//! cycle and a regional random walk, so consecutive hours and neighboring sites have similar values. Sites get their
//! properties from a low-discrepancy sequence rather than at random, so even a few sites have nearly the target
//! proportions. The first site measures every parameter.

use fastrand::Rng;
use overlay_core::aqi::{Standard, category};

use super::identity::{choose_agency, format_degrees, random_coordinates, region_of, site_ids, site_name};
use super::pollutant::{Pollutant, RANK_MAX, reflect_rank};

/// The limits of the random walks, in ranks: the maximum hourly step and the maximum total offset. `DRIFT_*` applies to
/// each series, and `REGION_*` to each region.
const DRIFT_STEP: i32 = 170_000;
const DRIFT_MAX: i32 = 300_000;
const REGION_STEP: i32 = 40_000;
const REGION_MAX: i32 = 250_000;
/// An outage starts with a probability of 1 in this number each hour, and lasts up to [`OUTAGE_HOURS_MAX`] hours.
const OUTAGE_ONE_IN: u32 = 300;
const OUTAGE_HOURS_MAX: u32 = 12;
/// The fractional part of the golden ratio, in millionths. Its multiples are spread evenly between 0 and 1.
const GOLDEN_RATIO_FRACTION: u64 = 618_034;
const MILLION: u64 = 1_000_000;

/// The parameter sets that sites measure, each with its number of sites out of 1,384. As in the real data, most sites
/// measure one parameter and few measure all.
const EQUIPMENT: [(u32, &[&str]); 16] = [
    (50, &["OZONE", "PM2.5", "PM10", "NO2", "SO2", "CO"]),
    (480, &["OZONE"]),
    (255, &["PM2.5"]),
    (205, &["OZONE", "PM2.5"]),
    (62, &["PM10"]),
    (60, &["OZONE", "PM2.5", "PM10"]),
    (32, &["PM2.5", "PM10"]),
    (40, &["SO2"]),
    (35, &["OZONE", "NO2"]),
    (35, &["OZONE", "PM2.5", "NO2"]),
    (30, &["OZONE", "PM10"]),
    (20, &["PM2.5", "NO2", "CO"]),
    (25, &["OZONE", "PM2.5", "NO2", "CO"]),
    (25, &["OZONE", "PM2.5", "SO2"]),
    (20, &["OZONE", "PM2.5", "NO2", "SO2", "CO"]),
    (10, &["NO2"]),
];

/// A region whose sites have correlated air quality.
#[derive(Clone, Copy, Default)]
pub struct Region {
    drift: i32,
}

impl Region {
    pub const COUNT: usize = 6;

    pub fn advance_hour(&mut self, random: &mut Rng) {
        self.drift = random_walk(self.drift, REGION_STEP, REGION_MAX, random);
    }
}

/// The hour being generated.
#[derive(Clone, Copy)]
pub struct Hour<'a> {
    /// The index among all generated hours, from 0.
    pub index: u32,
    /// The hour of the day, from 0 to 23.
    pub hour_of_day: u32,
    pub utc: &'a str,
    /// The AQI standard in effect.
    pub standard: Standard,
}

/// The state of a site after the last generated hour.
pub struct Site {
    /// The longitude in millionths of a degree.
    pub longitude: i32,
    region: usize,
    /// The site is active during the generated hours `from_hour..to_hour`.
    from_hour: u32,
    to_hour: u32,
    /// The hour at which the current outage ends.
    outage_until: u32,
    series: Vec<Series>,
    /// The constant prefix of each row; `tail` is the constant suffix.
    head: Vec<u8>,
    tail: Vec<u8>,
}

/// One parameter measured at a site.
struct Series {
    pollutant: &'static Pollutant,
    base: i32,
    drift: i32,
}

impl Site {
    /// Creates site number `number` for a dataset with `hours` generated hours.
    pub fn new(number: u32, hours: u32, random: &mut Rng) -> Site {
        // Mobile monitors follow the smoke, so they are temporary and record the worst values.
        let mobile = number % 40 == 7;
        let temporary = mobile || number % 13 == 12;
        let active_hours = if temporary { random.u32(1..=hours.div_ceil(2)) } else { hours };
        let from_hour = random.u32(0..=hours - active_hours);
        let (latitude, longitude) = random_coordinates(random);
        let equipment: &[&str] = if mobile { &["PM2.5"] } else { equipment(number) };
        let pollutants = equipment.iter().filter_map(|name| Pollutant::by_name(name));
        let series: Vec<Series> = pollutants
            .enumerate()
            .map(|(index, pollutant)| {
                let uniform_rank =
                    (u64::from(number) * GOLDEN_RATIO_FRACTION + index as u64 * 271_828 + random.u64(0..20_000))
                        % MILLION;
                let base = if mobile { RANK_MAX - uniform_rank as i32 / 8 } else { uniform_rank as i32 };
                Series { pollutant, base, drift: 0 }
            })
            .collect();
        let name = site_name(number, mobile);
        let agency = choose_agency(number, mobile, random);
        let (aqs_id, full_aqs_id) = site_ids(number, mobile, random);
        Site {
            longitude,
            region: (random.usize(0..2) + region_of(longitude)).min(Region::COUNT - 1),
            from_hour,
            to_hour: from_hour + active_hours,
            outage_until: 0,
            series,
            head: format!("\"{}\",\"{}\",\"", format_degrees(latitude), format_degrees(longitude)).into_bytes(),
            tail: format!("\",\"{name}\",\"{agency}\",\"{aqs_id}\",\"{full_aqs_id}\"\n").into_bytes(),
        }
    }

    /// Estimates the number of bytes that the site writes per hour.
    pub fn bytes_per_hour(&self) -> u64 {
        /// The approximate number of bytes between `head` and `tail`.
        const VARIABLE_BYTES: usize = 60;
        ((self.head.len() + VARIABLE_BYTES + self.tail.len()) * self.series.len()) as u64
    }

    /// Returns the number of hours in which the site is active, including outages.
    pub fn active_hours(&self) -> u64 {
        (self.to_hour - self.from_hour).into()
    }

    /// Appends the site's rows for one hour and returns their number. The daily cycle is a triangle wave that peaks at
    /// 09:00 UTC.
    pub fn write_hour(
        &mut self,
        Hour { index: hour, hour_of_day, utc, standard }: Hour<'_>,
        regions: &[Region],
        random: &mut Rng,
        text: &mut Vec<u8>,
    ) -> u64 {
        if random.u32(0..OUTAGE_ONE_IN) == 0 {
            self.outage_until = hour + random.u32(1..=OUTAGE_HOURS_MAX);
        }
        if !(self.from_hour..self.to_hour).contains(&hour) || hour < self.outage_until {
            return 0;
        }
        let region_drift = regions[self.region].drift;
        for series in &mut self.series {
            let pollutant = series.pollutant;
            series.drift = random_walk(series.drift, DRIFT_STEP, DRIFT_MAX, random);
            let daily_offset =
                pollutant.daily_amplitude * (6 - (hour_of_day as i32 + 3).rem_euclid(24).abs_diff(12) as i32) / 6;
            let reading = pollutant.sample(
                reflect_rank(series.base + series.drift + region_drift + daily_offset),
                standard,
                random,
            );
            for fragment in [&self.head[..], utc.as_bytes(), b"\",\"", pollutant.name.as_bytes(), b"\",\""] {
                text.extend_from_slice(fragment);
            }
            push_tenths(reading.concentration, text);
            for fragment in [b"\",\"", pollutant.unit.as_bytes(), b"\",\""] {
                text.extend_from_slice(fragment);
            }
            push_tenths(reading.raw, text);
            text.extend_from_slice(b"\",\"");
            push_integer(reading.aqi.unwrap_or(MISSING), text);
            text.extend_from_slice(b"\",\"");
            let category = reading.aqi.and_then(|aqi| category(aqi.into()));
            push_integer(category.map_or(MISSING, i32::from), text);
            text.extend_from_slice(&self.tail);
        }
        self.series.len() as u64
    }
}

/// Takes one step of a random walk that is reflected at `±max`, so that its position is uniformly distributed.
fn random_walk(from: i32, step: i32, max: i32, random: &mut Rng) -> i32 {
    let to = from + random.i32(-step..=step);
    if to > max {
        2 * max - to
    } else if to < -max {
        -2 * max - to
    } else {
        to
    }
}

/// Returns a site's parameters. Consecutive numbers are spread evenly over [`EQUIPMENT`], and site 0 gets all
/// parameters.
fn equipment(number: u32) -> &'static [&'static str] {
    let total: u32 = EQUIPMENT.iter().map(|(count, _)| count).sum();
    let mut position = (u64::from(number) * GOLDEN_RATIO_FRACTION % MILLION * u64::from(total) / MILLION) as u32;
    for (count, equipment) in EQUIPMENT {
        if position < count {
            return equipment;
        }
        position -= count;
    }
    EQUIPMENT[0].1
}

const MISSING: i32 = -999;

fn push_tenths(number: Option<i32>, text: &mut Vec<u8>) {
    let number = number.unwrap_or(MISSING * 10);
    if number < 0 {
        text.push(b'-');
    }
    push_digits(number.unsigned_abs() / 10, text);
    text.extend_from_slice(&[b'.', b'0' + (number.unsigned_abs() % 10) as u8]);
}

fn push_integer(number: i32, text: &mut Vec<u8>) {
    if number < 0 {
        text.push(b'-');
    }
    push_digits(number.unsigned_abs(), text);
}

fn push_digits(mut number: u32, text: &mut Vec<u8>) {
    let start = text.len();
    loop {
        text.push(b'0' + (number % 10) as u8);
        number /= 10;
        if number == 0 {
            break;
        }
    }
    text[start..].reverse();
}
