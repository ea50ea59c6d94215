//! `distance_km(lat, lon, lat, lon)`: the great-circle distance between two points.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;

use crate::strict::{self, Notation};

/// The mean radius of the Earth according to the International Union of Geodesy and Geophysics. The Earth is not a
/// sphere, so distances can be off by 0.5%.
const EARTH_RADIUS_KM: f64 = 6371.0088;

static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let arg_types = Some([const { DataType::Float64 }; 4]);
    strict::function("distance_km", Notation::Call, arg_types, |_| DataType::Float64, distances)
});

/// Returns the function, for registration in a session.
pub fn function() -> Arc<ScalarUDF> {
    Arc::clone(&FUNCTION)
}

/// Computes the distance between two points given in degrees. Uses the haversine formula (R. W. Sinnott, 1984), which
/// is accurate even for small distances.
fn distance_km([lat, lon, other_lat, other_lon]: [f64; 4]) -> f64 {
    let half_sine = |from: f64, to: f64| ((to - from).to_radians() / 2.0).sin();
    let haversine = half_sine(lat, other_lat).powi(2)
        + lat.to_radians().cos() * other_lat.to_radians().cos() * half_sine(lon, other_lon).powi(2);
    // Rounding can push the value above 1 for antipodal points. Unlike `min`, `clamp` preserves NaN.
    2.0 * EARTH_RADIUS_KM * haversine.clamp(0.0, 1.0).sqrt().asin()
}

fn distances(args: [&ArrayRef; 4]) -> Result<ArrayRef> {
    let coordinates = args.map(|values| values.as_primitive::<Float64Type>());
    let distances = (0..coordinates[0].len()).map(|row| {
        let is_valid = coordinates.iter().all(|values| values.is_valid(row));
        is_valid.then(|| distance_km(coordinates.map(|values| values.value(row))))
    });
    Ok(Arc::new(distances.collect::<Float64Array>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_one_degree_along_equator_and_meridian() {
        let check = |coordinates: [f64; 4], expected: f64| {
            let distance = distance_km(coordinates);
            assert!((distance - expected).abs() < 0.001, "{coordinates:?}: {distance}");
        };
        let degree = EARTH_RADIUS_KM * std::f64::consts::PI / 180.0;
        check([0.0, 10.0, 0.0, 11.0], degree);
        check([45.0, 10.0, 46.0, 10.0], degree);
        // Across the antimeridian.
        check([0.0, 179.5, 0.0, -179.5], degree);
        check([60.0, 0.0, 60.0, 0.0], 0.0);
        check([90.0, 0.0, -90.0, 0.0], degree * 180.0);
    }

    #[test]
    fn distance_from_non_finite_coordinate_is_nan() {
        for value in [f64::NAN, f64::INFINITY] {
            assert!(distance_km([value, 0.0, 0.0, 0.0]).is_nan(), "{value}");
        }
    }
}
