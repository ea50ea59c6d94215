//! Sums of floats that come out the same in any order, for values as they are measured.
//!
//! Floats that are added one by one are rounded each time, so that the sum depends on who answered first. Here each
//! value is turned into a whole number of very small units, and whole numbers do not mind their order. Measurements are
//! given to a tenth: a float that is the nearest one to a number of tenths is taken for exactly that, so that the mean
//! of 17.4 and 17.6 is 17.5.

/// The unit is a tenth divided by 2 to the power of this, so that the tenths are the upper half of a sum.
const UNIT_BITS: u32 = 64;

/// Values from here on are added as floats, because 2^29 of the largest others must fit into a sum.
const EXACT_BELOW: f64 = (1_u64 << 30) as f64;

/// So are smaller ones than this that are no tenths, because some of their digits may be finer than a unit.
const EXACT_FROM: f64 = 1.0 / (1_u64 << 11) as f64;

/// A sum.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct ExactFloatSum {
    /// In units.
    pub units: i128,
    /// What is too large or too small for units, or no number: this part may depend on the order in its last digits.
    pub beyond: f64,
}

/// The number of tenths of which the value is the nearest float.
pub fn tenths(value: f64) -> Option<i64> {
    all_tenths(&[value])?.next()
}

/// The same of each value, if all are such. Without a branch or a conversion, so that several are computed at a time.
pub fn all_tenths(values: &[f64]) -> Option<impl Iterator<Item = i64>> {
    // Around 1.5 * 2^52 floats are the whole numbers, and count up as their bits do: adding it rounds.
    const ROUNDS: f64 = (3_u64 << 51) as f64;
    let rounded = |value: &f64| value * 10.0 + ROUNDS;
    let is_tenths = |value: &f64| (value.abs() < EXACT_BELOW) & ((rounded(value) - ROUNDS) / 10.0 == *value);
    let tenths = values.iter().map(move |value| rounded(value).to_bits().wrapping_sub(ROUNDS.to_bits()) as i64);
    values.iter().fold(true, |all, value| all & is_tenths(value)).then_some(tenths)
}

impl ExactFloatSum {
    /// So many tenths.
    pub fn of_tenths(tenths: i64) -> ExactFloatSum {
        ExactFloatSum { units: i128::from(tenths) << UNIT_BITS, beyond: 0.0 }
    }

    /// Of one value.
    pub fn of(value: f64) -> ExactFloatSum {
        if let Some(tenths) = tenths(value) {
            return ExactFloatSum::of_tenths(tenths);
        }
        if !(EXACT_FROM..EXACT_BELOW).contains(&value.abs()) {
            return ExactFloatSum { units: 0, beyond: value };
        }
        // A power of two changes no digit, and makes a whole number. Ten times the value may have more digits than a
        // float holds, so that comes after. Below 2^98.
        let scaled = value * (1_u128 << UNIT_BITS) as f64;
        ExactFloatSum { units: scaled as i128 * 10, beyond: 0.0 }
    }

    pub fn add(&mut self, other: ExactFloatSum) {
        match self.units.checked_add(other.units) {
            Some(units) => self.units = units,
            // After 2^29 values of the largest: the rest is as exact as a float.
            None => self.beyond += other.in_tenths() / 10.0,
        }
        self.beyond += other.beyond;
    }

    /// Nearest to the sum.
    pub fn sum(&self) -> f64 {
        self.in_tenths() / 10.0 + self.beyond
    }

    /// Nearest to the mean of so many values.
    pub fn mean(&self, count: i64) -> f64 {
        self.in_tenths() / (10.0 * count as f64) + self.beyond / count as f64
    }

    fn in_tenths(&self) -> f64 {
        self.units as f64 / (1_u128 << UNIT_BITS) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(values: &[f64]) -> ExactFloatSum {
        values.iter().fold(ExactFloatSum::default(), |mut sum, value| {
            sum.add(ExactFloatSum::of(*value));
            sum
        })
    }

    #[test]
    fn tenths_add_up_as_on_paper() {
        assert_eq!(sum(&[0.1, 0.2]).sum(), 0.3);
        assert_eq!(sum(&[17.4, 17.6]).mean(2), 17.5);
        assert_eq!(sum(&[0.1; 1000]).sum(), 100.0);
        assert_eq!(sum(&[-0.1, 0.3, -0.2]).sum().to_bits(), 0.0_f64.to_bits());
    }

    #[test]
    fn the_order_changes_no_bit() {
        let mut random = fastrand::Rng::with_seed(11);
        for _ in 0..200 {
            let mut values: Vec<f64> = (0..100)
                .map(|_| {
                    let size = 10_f64.powi(random.i32(-30..9));
                    (random.f64() - 0.5) * size
                })
                .collect();
            let before = sum(&values);
            random.shuffle(&mut values);
            let (first, rest) = values.split_at(random.usize(0..100));
            let mut parts = sum(rest);
            parts.add(sum(first));
            assert_eq!(parts.units, before.units);
            assert!((parts.beyond - before.beyond).abs() <= 1e-17, "they are below {EXACT_FROM}");
            let plain: f64 = values.iter().sum();
            let largest = values.iter().fold(0.0_f64, |largest, value| largest.max(value.abs()));
            assert!((before.sum() - plain).abs() <= largest * 1e-13, "{} {plain}", before.sum());
        }
    }

    #[test]
    fn small_values_keep_their_digits() {
        for size in [1e-3, 1e-5, 1e-9, 1e-18, 1e-25, 1e-300] {
            let sum = sum(&[1.1 * size, 2.2 * size, -0.3 * size]).sum();
            assert!((sum / (3.0 * size) - 1.0).abs() < 1e-15, "{size}: {sum}");
        }
    }

    #[test]
    fn what_is_too_large_or_no_number_stays_a_float() {
        assert_eq!(sum(&[1e300, 2.5]).sum(), 1e300);
        assert_eq!(sum(&[f64::INFINITY, 1.0]).sum(), f64::INFINITY);
        assert!(sum(&[f64::NAN, 1.0]).mean(2).is_nan());
        assert_eq!(sum(&[3e9, 0.5]).sum(), 3_000_000_000.5);
    }
}
