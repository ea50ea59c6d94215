//! Finds the nearest sites that have a value in an hour.
//!
//! Each hour has its own list, because sites move, start and fall silent. It is sorted by latitude, and a search proceeds
//! north and south until the latitude alone is too far (Friedman, Baskett and Shustek, "An algorithm for finding nearest
//! neighbors", 1975). Of n scattered sites, it visits a multiple of √n.

use std::collections::BTreeMap;

use super::hour::{Hour, Level, Role};
use crate::area::DEGREE_KM;
use crate::{DAY_S, HOUR_S};

/// The greatest distance of a neighbour. Air is similar across a town, but not across a region.
pub const NEIGHBOUR_KM: f32 = 15.0;
/// The neighbours that can outvote a faulty one.
pub const NEIGHBOURS_MIN: usize = 3;
/// The number of nearest neighbours that count. Their quartiles tolerate a faulty one at each end.
pub const NEIGHBOURS_MAX: usize = 8;

/// The hour of a site that can be a neighbour.
pub(super) struct Witness {
    /// The mean in µg/m³, and at least 0.
    pub value: f32,
    pub is_agency: bool,
    site: u32,
    latitude: f32,
    longitude: f32,
}

/// The witnesses by day since 1970, and by hour of the day.
pub(super) struct Witnesses(BTreeMap<i64, [OfHour; 24]>);

#[derive(Default)]
struct OfHour {
    from_south: Vec<Witness>,
    /// The lowest and the highest value.
    extremes: [f32; 2],
}

impl Witnesses {
    pub fn new(sites: &[Vec<Hour>]) -> Witnesses {
        // In this order, the lists are sorted already unless a site has moved.
        let mut from_south = Vec::from_iter((0..).zip(sites).filter(|(_, hours)| !hours.is_empty()));
        from_south.sort_by(|(_, a), (_, b)| {
            a[0].latitude.total_cmp(&b[0].latitude).then(a[0].longitude.total_cmp(&b[0].longitude))
        });
        let mut days = BTreeMap::<i64, [OfHour; 24]>::new();
        for (site, hours) in from_south {
            for same_day in hours.chunk_by(|a, b| day_of(a) == day_of(b)) {
                let day = days.entry(day_of(&same_day[0])).or_default();
                for hour in same_day {
                    day[hour_of_day(hour)].from_south.extend(Witness::of(site, hour));
                }
            }
        }
        days.values_mut().flatten().for_each(OfHour::finish);
        Witnesses(days)
    }

    /// Returns the lowest and the highest value of all witnesses at the time of `hour`.
    pub fn extremes(&self, hour: &Hour) -> Option<[f32; 2]> {
        Some(self.at(hour)?.extremes)
    }

    /// Returns the neighbours of `site` in one of its hours, in ascending order of value.
    pub fn nearest(&self, site: u32, hour: &Hour) -> Vec<&Witness> {
        let Some(OfHour { from_south, .. }) = self.at(hour) else { return Vec::new() };
        let (south, north) = from_south.split_at(from_south.partition_point(|other| other.latitude < hour.latitude));
        let east_scale = hour.latitude.to_radians().cos();
        // Distances are squares of degrees of latitude.
        let mut limit = (NEIGHBOUR_KM / DEGREE_KM as f32).powi(2);
        let mut found = Vec::<(f32, &Witness)>::with_capacity(NEIGHBOURS_MAX + 1);
        for step in 0..from_south.len() {
            let mut is_in_reach = false;
            for other in [north.get(step), south.iter().nth_back(step)].into_iter().flatten() {
                let northward = (other.latitude - hour.latitude).powi(2);
                is_in_reach |= northward < limit;
                let degrees = (other.longitude - hour.longitude).abs();
                let distance = northward + (degrees.min(360.0 - degrees) * east_scale).powi(2);
                if distance < limit && other.site != site {
                    found.insert(found.partition_point(|(nearer, _)| *nearer <= distance), (distance, other));
                    found.truncate(NEIGHBOURS_MAX);
                    limit = found.get(NEIGHBOURS_MAX - 1).map_or(limit, |(furthest, _)| *furthest);
                }
            }
            if !is_in_reach {
                break;
            }
        }
        found.sort_unstable_by(|(_, a), (_, b)| a.value.total_cmp(&b.value));
        found.into_iter().map(|(_, witness)| witness).collect()
    }

    fn at(&self, hour: &Hour) -> Option<&OfHour> {
        Some(&self.0.get(&day_of(hour))?[hour_of_day(hour)])
    }
}

impl OfHour {
    fn finish(&mut self) {
        self.from_south.sort_by(|a, b| {
            let by_position = a.latitude.total_cmp(&b.latitude).then(a.longitude.total_cmp(&b.longitude));
            by_position.then_with(|| a.tie_breaker().cmp(&b.tie_breaker()))
        });
        let values = self.from_south.iter().map(|witness| witness.value);
        self.extremes = [values.clone().fold(f32::MAX, f32::min), values.fold(0.0, f32::max)];
    }
}

impl Witness {
    fn of(site: u32, hour: &Hour) -> Option<Witness> {
        let Hour { latitude, longitude, role, level: Level::One(value), .. } = *hour else { return None };
        if role == Role::Private || ![latitude, longitude, value].into_iter().all(f32::is_finite) {
            return None;
        }
        Some(Witness { value: value.max(0.0), is_agency: role == Role::Agency, site, latitude, longitude })
    }

    /// Orders the witnesses at one position: monitors first, and then without favouring high or low values.
    fn tie_breaker(&self) -> (bool, u32) {
        (!self.is_agency, !self.value.to_bits().reverse_bits())
    }
}

fn day_of(hour: &Hour) -> i64 {
    hour.start_s.div_euclid(DAY_S)
}

fn hour_of_day(hour: &Hour) -> usize {
    (hour.start_s.rem_euclid(DAY_S) / HOUR_S) as usize
}
