//! The seasonal Kendall score, which is the number of rising pairs less that of falling ones, and its variance.
//!
//! All functions take points in order of time, with at most one in a month.

/// The relative difference up to which two means are tied. Their last digits depend on the order of summation.
const TIE_TOLERANCE: f64 = 1e-10;
/// The highest correlation of successive months. Near 1, the noise would be a constant, which has no effect on a slope.
const CORRELATION_MAX: f64 = 0.95;

/// The value of a month. Successive months have successive positive numbers.
#[derive(Debug, Clone, Copy)]
pub struct Point {
    pub month: i32,
    pub value: f64,
}

/// A month without trend and season.
struct Residual {
    month: i32,
    value: f64,
    /// The month's influence on the score: the number of earlier years that it is compared with, less the later ones.
    weight: f64,
}

/// Returns the change per year for each pair of the same calendar month, in ascending order.
pub fn sorted_slopes(points: &[Point]) -> Vec<f64> {
    let mut slopes = Vec::new();
    for season in seasons(points) {
        for (index, point) in season.iter().enumerate() {
            for earlier in &season[..index] {
                slopes.push(difference(point.value, earlier.value) / f64::from((point.month - earlier.month) / 12));
            }
        }
    }
    slopes.sort_by(f64::total_cmp);
    slopes
}

/// Returns the variance of the score for independent months. A season of n years adds n (n − 1) (2 n + 5) / 18, less
/// the same for each group of ties; this form of that sum does not need the groups.
pub fn variance(points: &[Point]) -> f64 {
    let mut sum = 0.0;
    for season in seasons(points) {
        for point in &season {
            let signs = season.iter().map(|other| sign(difference(point.value, other.value)));
            let untied: f64 = signs.clone().map(f64::abs).sum();
            sum += untied / 2.0 + signs.sum::<f64>().powi(2);
        }
    }
    sum / 3.0
}

/// Returns the factor, at least 1, by which autocorrelation raises the variance. `level` is a typical value.
///
/// The correlations are those of ranks (Hamed and Rao, 1998, Journal of Hydrology 204, 182). Estimates at long lags are
/// too low, so the first two are extended as an ARMA(1, 1) process (Foster and Rahmstorf, 2011, Environmental Research
/// Letters 6, 044022).
///
/// # Panics
///
/// Panics if no calendar month occurs twice.
pub fn inflation(detrended: &[Point], level: f64) -> f64 {
    let seasons = seasons(detrended);
    let ranks = ranked_residuals(&seasons, level);
    // Quarterly and annual values have no adjacent months.
    let mut steps = Vec::from_iter(ranks.windows(2).map(|pair| pair[1].month - pair[0].month));
    steps.sort_unstable();
    let step = steps[steps.len() / 4];

    // Removing a mean and a slope lowers a correlation (Hamed, 2009, Journal of Hydrology 368, 143). Each further
    // season's mean costs one value.
    let count = (ranks.len() + 1 - seasons.len()) as f64;
    let [first, second] = [step, 2 * step].map(|lag| (count * correlation(&ranks, lag) + 2.0) / (count - 4.0).max(1.0));
    if first <= 0.0 {
        return 1.0;
    }
    let first = first.min(CORRELATION_MAX);
    let decay = (second / first).clamp(first, CORRELATION_MAX);

    let mut squares = 0.0;
    let mut products = 0.0;
    for (index, rank) in ranks.iter().enumerate() {
        squares += rank.weight.powi(2);
        for earlier in &ranks[..index] {
            let further_steps = (rank.month - earlier.month - 1) / step;
            products += rank.weight * earlier.weight * first * decay.powi(further_steps);
        }
    }
    f64::max(1.0 + 2.0 * products / squares, 1.0)
}

/// Returns −1, 0 or 1.
pub fn sign(value: f64) -> f64 {
    f64::from(i8::from(value > 0.0) - i8::from(value < 0.0))
}

fn difference(a: f64, b: f64) -> f64 {
    if (a - b).abs() <= TIE_TOLERANCE * a.abs() { 0.0 } else { a - b }
}

/// Returns the points of each calendar month that has several.
fn seasons(points: &[Point]) -> Vec<Vec<Point>> {
    let mut seasons = vec![Vec::new(); 12];
    for point in points {
        seasons[point.month as usize % 12].push(*point);
    }
    seasons.retain(|season| season.len() > 1);
    seasons
}

/// Ranks the differences from each season's mean. The ranks are centred on zero, and in order of time.
fn ranked_residuals(seasons: &[Vec<Point>], level: f64) -> Vec<Residual> {
    let mut residuals = Vec::new();
    for season in seasons {
        let count = season.len() as f64;
        let mean = season.iter().map(|point| point.value).sum::<f64>() / count;
        for (index, point) in season.iter().enumerate() {
            // The level gives the tolerance for ties its scale.
            let value = point.value - mean + level;
            residuals.push(Residual { month: point.month, value, weight: 2.0 * index as f64 + 1.0 - count });
        }
    }
    let values = Vec::from_iter(residuals.iter().map(|residual| residual.value));
    for residual in &mut residuals {
        residual.value = values.iter().map(|other| sign(difference(residual.value, *other))).sum();
    }
    residuals.sort_by_key(|residual| residual.month);
    residuals
}

/// Returns the correlation of the months that are `lag` apart, or 0 if there are none or all are tied.
fn correlation(ranks: &[Residual], lag: i32) -> f64 {
    let mut products = 0.0;
    let mut squares = 0.0;
    for rank in ranks {
        if let Ok(later) = ranks.binary_search_by_key(&(rank.month + lag), |other| other.month) {
            products += rank.value * ranks[later].value;
            squares += f64::midpoint(rank.value.powi(2), ranks[later].value.powi(2));
        }
    }
    if squares == 0.0 {
        return 0.0;
    }
    // Pearson's relation gives the correlation of normal values from that of their ranks.
    2.0 * f64::sin(std::f64::consts::FRAC_PI_6 * products / squares)
}
