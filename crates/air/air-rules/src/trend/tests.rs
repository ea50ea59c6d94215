use super::*;

fn day(month: u16) -> Date {
    Date::new(2001 + month / 12, (month % 12) as u8 + 1, 15).unwrap()
}

fn series(months: impl IntoIterator<Item = u16>, value: impl Fn(u16) -> f64) -> MonthlyMeans {
    let mut means = MonthlyMeans::default();
    for month in months {
        means.add(day(month), value(month), 1.0);
    }
    means
}

/// Returns a value with noise, a slow wave, a trend, seasons and ties.
fn irregular(month: u16) -> f64 {
    f64::from(month * month % 7 + (month % 29).abs_diff(14) + month / 10 + 3 * (month % 12))
}

/// The expected slope, interval, p and first value of the line are from the matrix form of the method, in NumPy.
#[test]
fn matches_a_reference_with_gaps_ties_and_coarser_steps() {
    let with_gaps = (0..120).filter(|month| month % 7 != 3 && (month % 12 != 5 || *month == 5));
    for (means, expected) in [
        (series(0..90, irregular), [1.4, -2.0, 4.5, 0.331153, 23.916667]),
        (series(with_gaps, irregular), [1.4, -0.5, 3.0, 0.114964, 24.858333]),
        (series((0..120).step_by(3), irregular), [1.2, -1.0, 3.666667, 0.254881, 22.0]),
        (series((0..120).step_by(12), irregular), [0.857143, -0.5, 2.0, 0.174452, 11.214286]),
    ] {
        let trend = means.trend().unwrap();
        let [low, high] = trend.interval.unwrap();
        let actual = [trend.slope, low, high, trend.p, trend.line(trend.slope, Month::of(day(0)))];
        assert!(actual.iter().zip(expected).all(|(a, b)| (a - b).abs() < 1e-6), "{actual:?} is not {expected:?}");
        assert_eq!(trend.direction(), Direction::Unclear);
    }
}

#[test]
fn two_dependent_years_have_no_interval() {
    let trend = series(0..24, irregular).trend().unwrap();
    assert_eq!((trend.slope, trend.interval, trend.direction()), (-3.5, None, Direction::Unclear));
}

#[test]
fn seasons_and_a_month_of_smoke_do_not_change_the_slope() {
    for (slope, name) in [(1.2, "rising"), (-1.2, "falling"), (0.0, "no clear trend")] {
        let mut means = series(3..57, |month| 20.0 + f64::from(month % 12) + slope * f64::from(month) / 12.0);
        means.add(day(55), 900.0, 1.0);
        let trend = means.trend().unwrap();
        assert!((trend.slope - slope).abs() < 1e-12);
        assert_eq!(trend.direction().name(), name);
    }
}

#[test]
fn rounding_errors_are_no_trend() {
    let trend = series(0..60, |month| 1e6 + 1e-9 * f64::from(month)).trend().unwrap();
    assert_eq!((trend.slope, trend.interval, trend.p), (0.0, Some([0.0; 2]), 1.0));
}

#[test]
fn the_plain_slope_uses_the_days_between_monthly_means() {
    let mut means = series([0], |_| 5.0);
    assert_eq!(means.plain_slope(), None);
    means.add(day(2), 100.0, 1.0);
    means.add(day(2).next(), 269.0, 2.0);
    means.add(day(3), f64::INFINITY, 1.0);
    // The mean rises by 118 in 59 days.
    assert_eq!(means.plain_slope(), Some(730.0));
}

#[test]
fn bounds_the_number_of_months() {
    assert_eq!(series(0..21, f64::from).trend(), Err(NoTrend::TooShort));
    for months in [22, MONTHS_MAX as u16] {
        let means = series(0..months, f64::from);
        assert_eq!(means.trend().unwrap().interval, Some([12.0; 2]));
        assert!(means.plain_slope().is_some());
    }
    let means = series(0..2000, f64::from);
    assert_eq!(
        (means.totals().len(), means.trend(), means.plain_slope()),
        (MONTHS_MAX + 1, Err(NoTrend::TooLong), None)
    );
}
