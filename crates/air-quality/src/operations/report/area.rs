//! Decides which sites form the area of a report, and whether one median can describe them.

use std::collections::{BTreeMap, BTreeSet};

use super::rows::DayRow;

/// An area is wide if more than a tenth of its sites are further than this from its centre. The public page has the
/// same rule (web/src/public/sensors.ts).
const RADIUS_KM_MAX: f64 = 50.0;
/// The length of a degree of latitude on a sphere with the Earth's mean radius.
const DEGREE_KM: f64 = 111.195;

/// Keeps the sites that are within a radius on every day that has a position.
///
/// A site is kept or removed as a whole, because a day on which it moved has readings from both places.
pub fn keep_within(days: &mut Vec<DayRow>, radius_km: f64) {
    let mut inside = BTreeSet::new();
    let mut outside = BTreeSet::new();
    for row in days.iter() {
        let Some(km) = row.distance_km else { continue };
        let sites = if km <= radius_km { &mut inside } else { &mut outside };
        sites.insert(row.origin.site_id.clone());
    }
    days.retain(|row| inside.contains(&row.origin.site_id) && !outside.contains(&row.origin.site_id));
}

/// Returns whether the sites that have a complete day and a position are too far apart to share their air.
pub fn is_wide(days: &[DayRow]) -> bool {
    let mut positions = BTreeMap::new();
    for row in days.iter().filter(|row| row.is_complete) {
        if let Some(position) = row.position {
            positions.insert(row.origin.site_id.as_str(), position);
        }
    }
    if positions.is_empty() {
        return false;
    }
    let latitude = median(positions.values().map(|position| position.0).collect());
    let longitude = median(positions.values().map(|position| position.1).collect());
    let mut remote = 0;
    for &(north, east) in positions.values() {
        // The Earth is flat enough at the distance that decides.
        let east_degrees = (east - longitude + 180.0).rem_euclid(360.0) - 180.0;
        let km = DEGREE_KM * (north - latitude).hypot(east_degrees * latitude.to_radians().cos());
        remote += usize::from(km > RADIUS_KM_MAX);
    }
    remote * 10 > positions.len()
}

/// Returns the median of at least one value.
fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    f64::midpoint(values[(values.len() - 1) / 2], values[values.len() / 2])
}

#[cfg(test)]
mod tests {
    use overlay_core::Date;

    use super::*;
    use crate::operations::report::rows::Origin;

    fn day(site_id: &str, position: Option<(f64, f64)>, distance_km: Option<f64>) -> DayRow {
        let origin = Origin { site_id: site_id.to_owned(), ..Origin::default() };
        let statistic = String::new();
        DayRow { origin, date: Date::NONE, is_complete: true, value: Some(1.0), statistic, position, distance_km }
    }

    #[test]
    fn keeps_a_site_that_is_never_known_to_be_outside() {
        let rows = [("edge", Some(5.0)), ("edge", None), ("moved", Some(1.0)), ("moved", Some(6.0)), ("lost", None)];
        let mut days = Vec::from(rows.map(|(site_id, km)| day(site_id, None, km)));
        keep_within(&mut days, 5.0);
        assert_eq!(days.iter().map(|row| row.origin.site_id.as_str()).collect::<Vec<_>>(), ["edge", "edge"]);
    }

    #[test]
    fn an_area_is_wide_if_more_than_a_tenth_of_its_sites_are_remote() {
        // At 60° north, a degree of longitude is 55.6 km.
        for (central, east, expected) in [(8, 1.0, true), (9, 1.0, false), (8, 0.8, false)] {
            let mut days = vec![day("remote", Some((60.0, east)), None), day("lost", None, None)];
            days.extend((0..central).map(|site: u8| day(&site.to_string(), Some((60.0, 0.0)), None)));
            assert_eq!(is_wide(&days), expected, "{central} {east}");
        }
        assert!(!is_wide(&[day("lost", None, None)]));
    }
}
