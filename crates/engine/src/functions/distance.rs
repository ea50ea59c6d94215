//! `distance_km(lat, lon, lat, lon)`: how far two places are from each other, along the surface.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;

use super::strict::{self, Notation};

/// The mean radius of the Earth as the International Union of Geodesy and Geophysics gives it. The Earth is no ball: a
/// distance may be off by half a percent.
const EARTH_RADIUS_KM: f64 = 6371.0088;

static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    strict::function(
        "distance_km",
        Notation::Call,
        Some([const { DataType::Float64 }; 4]),
        |_| DataType::Float64,
        distances,
    )
});

/// For the registry of a session.
pub fn function() -> Arc<ScalarUDF> {
    Arc::clone(&FUNCTION)
}

/// Between two places in degrees, by the haversine formula (R. W. Sinnott, 1984), which is exact for small distances
/// too.
fn distance_km([lat, lon, other_lat, other_lon]: [f64; 4]) -> f64 {
    let half_sine = |from: f64, to: f64| ((to - from).to_radians() / 2.0).sin();
    let across = half_sine(lat, other_lat).powi(2)
        + lat.to_radians().cos() * other_lat.to_radians().cos() * half_sine(lon, other_lon).powi(2);
    // Rounding may carry places on opposite sides beyond 1.
    2.0 * EARTH_RADIUS_KM * across.min(1.0).sqrt().asin()
}

fn distances(args: [&ArrayRef; 4]) -> Result<ArrayRef> {
    let places = args.map(|values| values.as_primitive::<Float64Type>());
    let distances = (0..places[0].len()).map(|row| {
        places.iter().all(|values| values.is_valid(row)).then(|| distance_km(places.map(|values| values.value(row))))
    });
    Ok(Arc::new(distances.collect::<Float64Array>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_degree_of_the_equator_and_of_a_meridian() {
        let check = |places: [f64; 4], expected: f64| {
            let distance = distance_km(places);
            assert!((distance - expected).abs() < 0.001, "{places:?}: {distance}");
        };
        let degree = EARTH_RADIUS_KM * std::f64::consts::PI / 180.0;
        check([0.0, 10.0, 0.0, 11.0], degree);
        check([45.0, 10.0, 46.0, 10.0], degree);
        // Across the line where the days change.
        check([0.0, 179.5, 0.0, -179.5], degree);
        check([60.0, 0.0, 60.0, 0.0], 0.0);
        check([90.0, 0.0, -90.0, 0.0], degree * 180.0);
    }
}
