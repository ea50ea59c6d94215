//! The 90% interval of a calibrated hour, from the errors of hours that the fit has not seen.
//!
//! Errors are measured in ln(value + 5), so they are nearly constant in clean air, and proportional in polluted air.

use serde::Serialize;

/// The value, in the site's unit, at which errors change from constant to proportional.
const OFFSET: f64 = 5.0;
/// One in this many hours lies beyond each end of the interval. Fewer tested hours cannot show that end.
const TAIL_HOURS: usize = 20;

/// The ends of the interval, as offsets from ln(value + 5). `low` is at most 0, and `high` at least 0.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd, Serialize)]
pub struct Errors {
    pub low: f64,
    pub high: f64,
}

impl Errors {
    /// Finds the 5% and 95% quantiles, given tested values and their references. Returns `None` for fewer than 20.
    pub fn new(tested: impl IntoIterator<Item = (f64, f64)>) -> Option<Errors> {
        let mut errors = Vec::from_iter(tested.into_iter().map(|(value, reference)| to_log(reference) - to_log(value)));
        errors.sort_by(f64::total_cmp);
        let beyond = (errors.len() / TAIL_HOURS).checked_sub(1)?;
        Some(Errors::between(errors[beyond], errors[errors.len() - 1 - beyond]))
    }

    /// Returns the interval with these ends, extended to include the value.
    pub fn between(low: f64, high: f64) -> Errors {
        Errors { low: low.min(0.0), high: high.max(0.0) }
    }

    /// Gives both sides the width of the wider one, because the bias of some weeks does not persist.
    pub fn widened(self) -> Errors {
        let high = self.high.max(-self.low);
        Errors { low: -high, high }
    }

    /// Returns the lower and the upper end for a value.
    pub fn around(self, value: f64) -> [f64; 2] {
        let centre = to_log(value);
        [from_log(centre + self.low).min(value), from_log(centre + self.high).max(value)]
    }
}

/// Returns ln(value + 5) − ln(5), mirrored for negative values such as temperatures.
fn to_log(value: f64) -> f64 {
    (value.abs() / OFFSET).ln_1p().copysign(value)
}

fn from_log(logarithm: f64) -> f64 {
    (OFFSET * logarithm.abs().exp_m1()).copysign(logarithm)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calibration::statistics::tests::assert_near;

    #[test]
    fn spans_nine_in_ten_tested_hours_and_grows_with_the_value() {
        let errors = Errors::new((1..=100).map(|reference| (45.0, f64::from(reference)))).unwrap();
        for (errors, value, expected) in
            [(errors, 45.0, [5.0, 96.0]), (errors, 95.0, [15.0, 197.0]), (errors.widened(), -45.0, [-245.0, -5.0])]
        {
            let [low, high] = errors.around(value);
            assert_near(low, expected[0]);
            assert_near(high, expected[1]);
        }
    }

    #[test]
    fn needs_twenty_hours_and_includes_the_value() {
        assert_eq!(Errors::new([(5.0, 15.0); 19]), None);
        assert_eq!(Errors::new([(5.0, 15.0); 20]).unwrap().low, 0.0);
    }
}
