//! Relates a pollutant to the wind: a pollution rose, the means by direction and speed, and the direction that stands out.
//!
//! A direction is the one from which the wind blows, in degrees clockwise from north. The first sector is centred on
//! north. As in openair, every sector, ring and class includes its upper end, and a calm has a speed of 0.

use std::collections::BTreeMap;

use crate::DAY_S;

/// The hours that a rose needs: a week.
pub const HOURS_MIN: usize = 168;
/// The hours that a cell of the polar plot needs for a mean.
pub const CELL_HOURS_MIN: usize = 3;
/// The hours that a sector needs to be compared with others.
pub const SECTOR_HOURS_MIN: usize = 48;
/// The number of different weeks in which those hours must lie.
pub const SECTOR_WEEKS_MIN: usize = 8;
/// The factor by which a sector must exceed all other wind to stand out.
pub const RATIO_MIN: f64 = 1.2;
/// The standard errors by which it must do so. Two would not allow for having chosen the highest of up to 16 sectors.
const STANDARD_ERRORS_MIN: f64 = 3.0;
/// The number of sectors that a comparison needs. A jammed vane on a boundary fills two.
const SECTORS_MIN: usize = 3;
/// The number of classes of concentration that can be told apart by lightness.
const CLASSES_MAX: usize = 7;
/// The number of rings of speed that keeps cells readable.
const RINGS_MAX: usize = 15;
/// Greater speeds are codes for errors, such as 99.9 and 999. No hourly mean in m/s comes near.
const SPEED_MAX: f64 = 99.0;

/// The points of the compass, clockwise from north.
const COMPASS_POINTS: [&str; 16] =
    ["N", "NNE", "NE", "ENE", "E", "ESE", "SE", "SSE", "S", "SSW", "SW", "WSW", "W", "WNW", "NW", "NNW"];

/// Converts one of the 16 points of the compass, such as `NNW`, to degrees from 0 to 337.5. Case is ignored.
pub fn compass_degrees(point: &str) -> Option<f64> {
    let index = COMPASS_POINTS.iter().position(|name| name.eq_ignore_ascii_case(point.trim()))?;
    Some(index as f64 * 22.5)
}

/// An hour that has a concentration and a wind speed. All numbers are finite.
#[derive(Debug, Clone, Copy)]
pub struct Hour {
    /// The start, in seconds since 1970.
    pub utc: i64,
    pub value: f64,
    pub speed: f64,
    /// A calm needs none.
    pub direction: Option<f64>,
}

/// The number and the sum of some hourly concentrations.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Total {
    pub hours: usize,
    sum: f64,
}

/// The hours with wind from one range of directions.
#[derive(Debug, Clone)]
pub struct Sector {
    pub total: Total,
    /// The hours in each class of concentration.
    pub classes: Vec<usize>,
}

/// Equal intervals from 0. The first includes all lower values, and the last all higher ones.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Scale {
    pub step: f64,
    pub count: usize,
}

/// The conclusion that a rose allows.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Finding {
    /// Too few sectors have enough hours.
    Sparse,
    /// The highest sector differs too little from the rest, or only in a few weeks.
    NoDirection,
    /// This sector stands out. `others` is the mean of all other hours with wind.
    Highest { sector: usize, mean: f64, others: f64 },
}

/// The concentrations of one site by wind.
#[derive(Debug)]
pub struct Rose {
    /// The hours that were used, including calms.
    pub hours: usize,
    pub calms: Total,
    /// The arithmetic mean, including calms.
    pub mean_speed: f64,
    /// All 8, 12 or 16 sectors, including empty ones.
    pub sectors: Vec<Sector>,
    pub classes: Scale,
    pub rings: Scale,
    /// The polar plot: for each ring of speed, 8, 16 or 36 directions.
    pub cells: Vec<Vec<Total>>,
    pub finding: Finding,
}

impl Rose {
    /// Bins the hours whose wind is possible, or returns `None` if there are fewer than [`HOURS_MIN`].
    pub fn new(hours: &[Hour]) -> Option<Rose> {
        let mut calms = Total::default();
        let mut windy = Vec::new();
        for hour in hours.iter().filter(|hour| (0.0..=SPEED_MAX).contains(&hour.speed)) {
            if hour.speed == 0.0 {
                calms.add(hour.value);
            } else if let Some(direction @ 0.0..=360.0) = hour.direction {
                windy.push((direction, *hour));
            }
        }
        let used = calms.hours + windy.len();
        if used < HOURS_MIN {
            return None;
        }
        // Each sector must hold equally many of the vane's steps. 12 and 36 do so for steps of 10°.
        let points = compass_points(&windy);
        let sector_count = points.unwrap_or(12);
        let cell_count = points.unwrap_or(36);
        let classes = Scale::covering(windy.iter().map(|(_, hour)| hour.value).collect(), 95, CLASSES_MAX);
        let rings = Scale::covering(windy.iter().map(|(_, hour)| hour.speed).collect(), 99, RINGS_MAX);

        let mut sectors = vec![Sector { total: Total::default(), classes: vec![0; classes.count] }; sector_count];
        let mut cells = vec![vec![Total::default(); cell_count]; rings.count];
        let mut weeks = BTreeMap::new();
        for (direction, hour) in &windy {
            let sector = sector_of(*direction, sector_count);
            sectors[sector].total.add(hour.value);
            sectors[sector].classes[classes.index(hour.value)] += 1;
            cells[rings.index(hour.speed)][sector_of(*direction, cell_count)].add(hour.value);
            let week = hour.utc.div_euclid(7 * DAY_S);
            weeks.entry(week).or_insert_with(|| vec![Total::default(); sector_count])[sector].add(hour.value);
        }
        let weeks: Vec<Vec<Total>> = weeks.into_values().collect();
        let finding = compare(&sectors, &weeks);
        let mean_speed = windy.iter().map(|(_, hour)| hour.speed).sum::<f64>() / used as f64;
        Some(Rose { hours: used, calms, mean_speed, sectors, classes, rings, cells, finding })
    }
}

impl Total {
    /// Returns the mean, if it is of at least `hours_min` hours, which must be positive.
    pub fn mean(self, hours_min: usize) -> Option<f64> {
        (self.hours >= hours_min).then(|| self.sum / self.hours as f64)
    }

    fn add(&mut self, value: f64) {
        self.hours += 1;
        self.sum += value;
    }
}

impl Scale {
    /// Returns the finest scale of at most `count_max` round steps that reaches a percentile, below 100, of `values`.
    fn covering(mut values: Vec<f64>, percent: usize, count_max: usize) -> Scale {
        values.sort_by(f64::total_cmp);
        let top = values.get(values.len() * percent / 100).copied().unwrap_or(0.0);
        if top <= 0.0 {
            return Scale { step: 1.0, count: 2 };
        }
        let least = top / count_max as f64;
        let power = 10_f64.powf(least.log10().floor());
        let step = power * [1.0, 2.0, 5.0].into_iter().find(|factor| factor * power >= least).unwrap_or(10.0);
        Scale { step, count: ((top / step).ceil() as usize).clamp(2, count_max) }
    }

    fn index(self, value: f64) -> usize {
        // 0.07 / 0.01 is slightly more than 7.
        ((value / self.step - 1e-9) as usize).min(self.count - 1)
    }
}

/// Returns the index of the sector, among `count`, of a direction from 0 to 360.
fn sector_of(direction: f64, count: usize) -> usize {
    (direction * count as f64 / 360.0 - 0.5).ceil() as usize % count
}

/// Returns 8 or 16 if nine in ten directions are such points of the compass, which may be rounded to whole degrees.
fn compass_points(windy: &[(f64, Hour)]) -> Option<usize> {
    for count in [8_usize, 16] {
        let step = 360.0 / count as f64;
        let on_points = windy.iter().filter(|(direction, _)| (direction + 0.5) % step <= 1.0).count();
        if 10 * on_points >= 9 * windy.len() {
            return Some(count);
        }
    }
    None
}

/// Compares the highest sector that has enough hours with all other wind. `weeks` has the totals of each week by sector.
///
/// The hours of one episode are not independent, so the standard error is clustered by week (Liang and Zeger, 1986).
fn compare(sectors: &[Sector], weeks: &[Vec<Total>]) -> Finding {
    let mut means = Vec::new();
    for (index, sector) in sectors.iter().enumerate() {
        if weeks.iter().filter(|week| week[index].hours > 0).count() >= SECTOR_WEEKS_MIN
            && let Some(mean) = sector.total.mean(SECTOR_HOURS_MIN)
        {
            means.push((index, mean));
        }
    }
    if means.len() < SECTORS_MIN {
        return Finding::Sparse;
    }
    means.sort_by(|a, b| b.1.total_cmp(&a.1));
    let (sector, mean) = means[0];
    let rest = total_without(sector, sectors.iter().map(|other| other.total));
    let others = rest.sum / rest.hours as f64;
    let mut variance = 0.0;
    for week in weeks {
        let inside = influence(week[sector], sectors[sector].total);
        let outside = influence(total_without(sector, week.iter().copied()), rest);
        variance += (inside - outside).powi(2);
    }
    if mean >= RATIO_MIN * others.abs() && mean - others > STANDARD_ERRORS_MIN * f64::sqrt(variance) {
        return Finding::Highest { sector, mean, others };
    }
    Finding::NoDirection
}

fn total_without(sector: usize, totals: impl Iterator<Item = Total>) -> Total {
    let mut rest = Total::default();
    for (_, total) in totals.enumerate().filter(|(index, _)| *index != sector) {
        rest.hours += total.hours;
        rest.sum += total.sum;
    }
    rest
}

/// Returns the amount by which a `part` moves the mean of the `whole`, which must have hours.
fn influence(part: Total, whole: Total) -> f64 {
    let hours = whole.hours as f64;
    (part.sum - part.hours as f64 * whole.sum / hours) / hours
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns hours whose wind turns by `step` degrees each hour. `value` takes the week and the direction.
    fn turning(count: i64, step: f64, value: impl Fn(i64, f64) -> f64) -> Vec<Hour> {
        let mut hours = Vec::new();
        for hour in 0..count {
            let direction = (hour as f64 * step % 360.0).round();
            let value = value(hour / 168, direction);
            hours.push(Hour { utc: hour * 3600, value, speed: 3.0, direction: Some(direction) });
        }
        hours
    }

    fn finding(hours: &[Hour]) -> Finding {
        Rose::new(hours).unwrap().finding
    }

    #[test]
    fn sectors_are_centred_on_north() {
        let sectors = [0.0, 15.0, 15.1, 180.0, 345.0, 345.1, 360.0].map(|direction| sector_of(direction, 12));
        assert_eq!(sectors, [0, 0, 1, 6, 11, 0, 0]);
    }

    #[test]
    fn the_steps_of_a_vane_favour_no_sector() {
        for (step, sectors, cells) in [(1.0, 12, 36), (10.0, 12, 36), (22.5, 16, 16), (45.0, 8, 8)] {
            let rose = Rose::new(&turning(720, step, |_, _| 5.0)).unwrap();
            let hours: Vec<usize> = rose.sectors.iter().map(|sector| sector.total.hours).collect();
            assert_eq!(hours, vec![720 / sectors; sectors]);
            assert_eq!(
                rose.cells[RINGS_MAX - 1],
                vec![Total { hours: 720 / cells, sum: 3600.0 / cells as f64 }; cells]
            );
            assert_eq!(rose.sectors[1].classes, [0, 0, 0, 0, 720 / sectors]);
        }
    }

    #[test]
    fn counts_calms_apart_and_omits_impossible_wind() {
        let mut hours = turning(166, 0.0, |_, _| 5.0);
        let impossible = [(-1.0, Some(9.0)), (99.9, Some(9.0)), (1.0, Some(999.0)), (1.0, Some(-1.0)), (1.0, None)];
        for (speed, direction) in impossible.into_iter().chain([(0.0, Some(0.0)), (0.0, None)]) {
            assert!(Rose::new(&hours).is_none());
            hours.push(Hour { utc: 0, value: 8.0, speed, direction });
        }
        let rose = Rose::new(&hours).unwrap();
        assert_eq!((rose.hours, rose.sectors[0].total.hours, rose.sectors[1].total.hours), (HOURS_MIN, 166, 0));
        assert_eq!((rose.calms.mean(2), rose.calms.mean(3), rose.mean_speed), (Some(8.0), None, 498.0 / 168.0));
        assert_eq!(finding(&[hours[172]; HOURS_MIN]), Finding::Sparse);
    }

    #[test]
    fn scales_have_round_steps_and_open_ends() {
        for (top, step, count) in [(70.0, 10.0, 7), (71.0, 20.0, 4), (3.0, 0.5, 6), (400.0, 100.0, 4), (0.0, 1.0, 2)] {
            let values = vec![1e9, top, -1.0, -2.0, -3.0];
            assert_eq!(Scale::covering(values, 60, CLASSES_MAX), Scale { step, count });
        }
        let scale = Scale { step: 0.01, count: 9 };
        assert_eq!([-1.0, 0.01, 0.011, 0.07, 5.0].map(|value| scale.index(value)), [0, 0, 1, 6, 8]);
    }

    #[test]
    fn a_direction_must_be_much_higher() {
        let flat = Finding::NoDirection;
        let highest = Finding::Highest { sector: 3, mean: 12.0, others: 10.0 };
        for (east, rest, expected) in [(12.0, 10.0, highest), (11.9, 10.0, flat), (0.0, 0.0, flat), (-1.0, -2.0, flat)]
        {
            assert_eq!(finding(&turning(8 * 168, 30.0, |_, from| if from == 90.0 { east } else { rest })), expected);
        }
    }

    #[test]
    fn a_few_episodes_are_no_direction() {
        // The excess is sqrt(20 k / (20 - k)) standard errors for k of 20 weeks, whatever all directions share.
        for (weeks, stands_out) in [(1, false), (6, false), (7, true)] {
            let hours = turning(20 * 168, 30.0, |week, from| {
                10.0 * week as f64 + if from == 90.0 && week < weeks { 900.0 } else { 0.0 }
            });
            assert_eq!(finding(&hours) != Finding::NoDirection, stands_out, "{weeks}");
        }
    }

    #[test]
    fn sparse_sectors_are_not_compared() {
        let mut hours = turning(8 * 168, 120.0, |_, from| from);
        assert_eq!(finding(&hours[..7 * 168 + 2]), Finding::Sparse);
        hours.retain(|hour| hour.value < 240.0 || hour.utc / 3600 % 168 < 18);
        assert_eq!(finding(&hours), Finding::Highest { sector: 8, mean: 240.0, others: 60.0 });
        hours.remove(2);
        assert_eq!(finding(&hours), Finding::Sparse);
    }
}
