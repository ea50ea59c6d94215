//! The trend of a pollutant, in a few words and as a chart.

use std::collections::BTreeMap;

use maud::Html;
use overlay_air_rules::month::Month;
use overlay_air_rules::trend::{Direction, Trend};
use overlay_core::plural::plural;
use overlay_output::html::chart::{Axis, Chart, Mark, Series};

use super::labels::unit_label;
use super::outline::Remark;
use crate::operations::report::year::Pollutant;

/// The note that explains the trends of a page.
pub const METHOD: &str = "A trend compares the same months of up to ten years (seasonal Theil-Sen slope), and is clear if \
    its 95% interval excludes zero. Sites that join or leave make none, but unusual weather can.";

/// The months below which a trend gets a caution. No test can tell it there from a year of smoke or of mild weather.
const MONTHS_LASTING: usize = 48;

/// Returns the trend of a pollutant, and the chart of its monthly means if it has any.
pub fn describe(pollutant: &Pollutant) -> (Remark, Html) {
    let unit = unit_label(&pollutant.unit);
    let means = Vec::from_iter(pollutant.area.means());
    let mut remark = Remark::new("Unknown", "needs more years");
    let mut series = vec![monthly_line(&means)];
    let mut description = format!("{} at {}.", plural(means.len(), "month"), plural(pollutant.area_sites, "site"));
    if let Ok(trend @ Trend { interval: Some([low, high]), .. }) = pollutant.area.trend() {
        let rate = format!("{} {unit} a year", rounded(trend.slope.abs()));
        remark = match trend.direction() {
            Direction::Rising => Remark::new("↗ Rising", &rate),
            Direction::Falling => Remark::new("↘ Falling", &rate),
            Direction::Unclear => Remark::new("No clear trend", ""),
        };
        description += &format!(" 95% interval: {} to {} a year.", rounded(low), rounded(high));
        if trend.direction() != Direction::Unclear && means.len() < MONTHS_LASTING {
            description += " One unusual year can cause that.";
        }
        for (mark, slope) in [(Mark::Bold, trend.slope), (Mark::Dashed, low), (Mark::Dashed, high)] {
            let points = means.iter().map(|(month, _)| (seconds(*month), Some(trend.line(slope, *month))));
            series.push(Series::new("Trend", mark, points));
        }
    }
    if means.is_empty() {
        return (remark, Html::default());
    }
    let quantity = pollutant.peak.as_ref().map(|statistic| format!(" (daily {statistic})"));
    let chart = Chart {
        title: format!("{}{} by month", pollutant.parameter, quantity.unwrap_or_default()),
        x_axis: Axis::Months,
        x_label: String::new(),
        y_label: unit.to_owned(),
        series,
        limits: Vec::new(),
    };
    (remark, chart.figure(&description))
}

/// Returns the slope of each site whose trend is known, by its label, if there are several sites.
pub fn by_site(pollutant: &Pollutant) -> BTreeMap<&str, String> {
    let mut slopes = BTreeMap::new();
    for site in &pollutant.sites {
        if pollutant.sites.len() > 1
            && let Ok(trend @ Trend { interval: Some(_), .. }) = site.months.trend()
        {
            let is_clear = trend.direction() != Direction::Unclear;
            slopes.insert(site.label.as_str(), if is_clear { rounded(trend.slope) } else { "unclear".to_owned() });
        }
    }
    slopes
}

/// Returns a line that is interrupted where a month is missing.
fn monthly_line(means: &[(Month, f64)]) -> Series {
    let mut points = Vec::new();
    for run in means.chunk_by(|a, b| a.0 == b.0.previous()) {
        if !points.is_empty() {
            points.push((seconds(run[0].0.previous()), None));
        }
        points.extend(run.iter().map(|(month, mean)| (seconds(*month), Some(*mean))));
    }
    Series::new("Mean", Mark::Solid, points.into_iter())
}

fn seconds(month: Month) -> f64 {
    month.first().unix_seconds() as f64
}

/// Formats a slope with at least two significant digits, so that a small one does not read as zero.
fn rounded(slope: f64) -> String {
    let decimals = if slope == 0.0 { 0 } else { (1.0 - slope.abs().log10().floor()) as usize };
    format!("{slope:.decimals$}")
}

#[cfg(test)]
mod tests {
    use overlay_core::Date;

    use super::*;

    fn describe_line(months: impl Iterator<Item = u8>, slope: f64) -> (Remark, String) {
        let mut pollutant = Pollutant { unit: "PPB".to_owned(), ..Pollutant::default() };
        for month in months {
            let day = Date::new(2020 + u16::from(month / 12), month % 12 + 1, 1).unwrap();
            pollutant.area.add(day, 50.0 + slope * f64::from(month) / 12.0, 1.0);
        }
        let (remark, chart) = describe(&pollutant);
        (remark, chart.into_string())
    }

    #[test]
    fn states_the_trend_or_the_reason_for_none() {
        for (months, slope, expected) in [
            (36, -2.5, ["↘ Falling", "2.5 ppb a year"]),
            (36, 0.004, ["↗ Rising", "0.0040 ppb a year"]),
            (36, 0.0, ["No clear trend", ""]),
            (12, -9.0, ["Unknown", "needs more years"]),
            (0, 0.0, ["Unknown", "needs more years"]),
        ] {
            let (Remark(text, qualification), _) = describe_line(0..months, slope);
            assert_eq!([text, qualification], expected);
        }
    }

    #[test]
    fn warns_of_a_short_series() {
        let warns = [47, 48].map(|months| describe_line(0..months, -1.0).1.contains("unusual year"));
        assert_eq!(warns, [true, false]);
    }

    #[test]
    fn interrupts_the_means_at_a_gap() {
        let (_, chart) = describe_line((0..20).chain(25..48), 1.0);
        assert_eq!(chart.matches(",null]").count(), 1);
    }
}
