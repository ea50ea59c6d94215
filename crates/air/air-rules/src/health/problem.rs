//! A problem of a sensor, and what the rules that find one have in common.

use serde::Serialize;

/// Below this many µg/m³, the offsets of optical sensors make ratios meaningless.
pub const CLEAN_AIR: f64 = 4.0;

/// A reason to distrust a sensor.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Problem {
    /// The affected pollutant, or `None` if the problem is the whole site's.
    pub parameter: Option<String>,
    pub fault: Fault,
    /// The evidence, as a sentence with figures.
    pub reason: String,
    /// The estimated start, in Unix seconds.
    pub since_s: i64,
    /// Whether hours have no value because of the problem.
    pub removes_values: bool,
}

/// The kind of a problem. It is serialized as its name in the view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Fault {
    Silent,
    Stuck,
    #[serde(rename = "out of range")]
    OutOfRange,
    #[serde(rename = "channels disagree")]
    ChannelsDisagree,
    Unconfirmed,
    Incomplete,
    #[serde(rename = "channels drift")]
    ChannelsDrift,
    #[serde(rename = "probably indoors")]
    ProbablyIndoors,
    #[serde(rename = "unlike neighbours")]
    UnlikeNeighbours,
}

/// Writes a figure of a reason, with at most one decimal.
pub(super) fn figure(value: impl Into<Option<f64>>) -> String {
    match value.into() {
        Some(value) => rounded(value, 1).to_string(),
        None => "nothing".to_owned(),
    }
}

pub(super) fn rounded(value: f64, decimals: i32) -> f64 {
    let scale = 10_f64.powi(decimals);
    // Adding 0 removes the sign of -0.
    (value * scale).round() / scale + 0.0
}

/// Returns the mean, or `None` if there are no values.
pub(super) fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    let (count, sum) = values.fold((0_u32, 0.0), |(count, sum), value| (count + 1, sum + value));
    (count > 0).then(|| sum / f64::from(count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_has_no_needless_digit_or_sign() {
        assert_eq!([Some(12.04), Some(0.25), Some(-0.01), None].map(figure), ["12", "0.3", "0", "nothing"]);
    }
}
