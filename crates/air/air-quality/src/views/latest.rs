//! Computes the column `latest` of `TABLE_recent`: the calibrated level of particles in the last minutes.

use datafusion::common::Result;
use overlay_air_rules::checks::Status;
use overlay_air_rules::kind::WeightedMean;
use overlay_air_rules::warning::{LATEST_S, latest_level, level_of_channels};

use super::instruments::{CheckedSeries, Grid, Outcome, Site};
use super::site_readings::{Channel, Series};

/// The latest level of an instrument.
pub struct Latest<'a> {
    /// Its newest hour.
    hour: Outcome<'a>,
    level: f64,
}

impl<'a> Latest<'a> {
    /// Returns the level of the instrument that has the `checked` series and their `hours`, unless it has failed a check.
    ///
    /// # Errors
    /// Fails if [`Site::outcomes`] does.
    pub fn of_instrument(
        site: &Site<'a>,
        checked: &[CheckedSeries<'a>],
        hours: &[Outcome<'a>],
        grid: Grid,
    ) -> Result<Option<Latest<'a>>> {
        let Some(&hour) = hours.iter().rfind(|hour| hour.readings + hour.flagged > 0) else { return Ok(None) };
        // An hour that lacks readings cannot show a fault, so an earlier one decides.
        let judged = hours.iter().rfind(|hour| !matches!(hour.status, Status::Incomplete | Status::ChannelMissing));
        let is_first_reading = hour.expected.is_none() && !hour.series.limits.is_agency;
        if is_first_reading || judged.is_none_or(|hour| hour.value.is_none()) {
            return Ok(None);
        }
        let level = match grid {
            Grid::Clock => hour.value,
            Grid::EndingAt(last) => level_of_minutes(site, checked, &hour, last)?,
        };
        Ok(level.map(|level| Latest { hour, level }))
    }

    /// Returns the mean level of those `instruments` from which the `newest` hour of their site is made.
    pub fn of_site(instruments: &[Latest<'_>], newest: &Outcome<'_>) -> Option<f64> {
        let mut total = WeightedMean::default();
        for Latest { hour, level } in instruments {
            if hour.window.start == newest.window.start
                && hour.series.has_same_source(newest.series)
                && hour.series.labels.unit == newest.series.labels.unit
            {
                total.add(*level, 1);
            }
        }
        total.mean()
    }
}

/// Returns the level of the minutes until the Unix time `last`, calibrated as if it were the mean of `hour`.
fn level_of_minutes<'a>(
    site: &Site<'a>,
    checked: &[CheckedSeries<'a>],
    hour: &Outcome<'a>,
    last: i64,
) -> Result<Option<f64>> {
    let used = checked.iter().filter(|(series, _)| is_used_by(hour, series));
    let mut newest = used.clone().filter_map(|(series, _)| series.readings.iter().rfind(|it| it.has_value()));
    if newest.all(|reading| reading.utc < last - LATEST_S) {
        // The last reading is from another source, so this one has not failed.
        return Ok(hour.value);
    }
    let levels = used.clone().filter_map(|(series, _)| latest_level(&series.limits, &series.readings, last));
    let Some(level) = levels.reduce(level_of_channels) else { return Ok(None) };
    let mut periods = used.flat_map(|(_, periods)| periods).copied();
    let Some(mut period) = periods.find(|period| period.window.start == hour.window.start) else { return Ok(None) };
    period.status = Status::Ok;
    period.mean = Some(level);
    let outcomes = site.outcomes(&[(hour.series, vec![period])])?;
    Ok(outcomes.first().and_then(|outcome| outcome.value))
}

fn is_used_by<'a>(hour: &Outcome<'a>, series: &Series<'a>) -> bool {
    let is_second_channel = series.channel == Some(Channel::B) && series.alternative == hour.series.alternative;
    std::ptr::eq(series, hour.series) || (hour.is_pair && hour.status != Status::OneChannel && is_second_channel)
}
