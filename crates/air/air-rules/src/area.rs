//! Decides whether one median can describe the air of several sites.

/// An area is wide if more than a tenth of its sites are further than this from its centre.
const RADIUS_KM_MAX: f64 = 50.0;
/// The length of a degree of latitude on a sphere with the Earth's mean radius.
pub(crate) const DEGREE_KM: f64 = 111.195;

/// Returns whether sites at these degrees north and east are too far apart to share their air.
pub fn is_wide(positions: &[(f64, f64)]) -> bool {
    if positions.is_empty() {
        return false;
    }
    let latitude = median(positions.iter().map(|position| position.0).collect());
    let longitude = median(positions.iter().map(|position| position.1).collect());
    let remote = positions.iter().filter(|position| distance_km((latitude, longitude), **position) > RADIUS_KM_MAX);
    remote.count() * 10 > positions.len()
}

/// Returns the distance between two positions in degrees north and east. It treats the Earth as flat, which suits a town.
#[inline]
pub fn distance_km(from: (f64, f64), to: (f64, f64)) -> f64 {
    let east_degrees = (to.1 - from.1 + 180.0).rem_euclid(360.0) - 180.0;
    DEGREE_KM * (to.0 - from.0).hypot(east_degrees * from.0.to_radians().cos())
}

/// Returns the median of at least one value.
pub fn median(mut values: Vec<f64>) -> f64 {
    let middle = [(values.len() - 1) / 2, values.len() / 2];
    let [low, high] = middle.map(|index| *values.select_nth_unstable_by(index, f64::total_cmp).1);
    f64::midpoint(low, high)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_area_is_wide_if_more_than_a_tenth_of_its_sites_are_remote() {
        // At 60° north, a degree of longitude is 55.6 km.
        for (central, other, expected) in [
            (8, (60.0, 178.5), true),
            (9, (60.0, 178.5), false),
            (8, (60.0, -179.7), false),
            (8, (60.46, 179.5), true),
            (8, (60.44, 179.5), false),
        ] {
            let mut positions = vec![(60.0, 179.5); central];
            positions.push(other);
            assert_eq!(is_wide(&positions), expected, "{central} {other:?}");
        }
        assert!(!is_wide(&[]));
    }

    #[test]
    fn the_median_of_an_even_number_is_between_the_middle_values() {
        assert_eq!(median(vec![9.0, 1.0, 4.0, 2.0, 0.0, 20.0]), 3.0);
    }
}
