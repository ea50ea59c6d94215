//! Computes the value of an instrument for each hour: checks its series, chooses one of them or a pair of channels, and
//! calibrates the result. All checked views get their values here.

use std::ops::Range;

use datafusion::common::Result;
use overlay_air_rules::calibration::model::{Curve, Instrument, Model};
use overlay_air_rules::calibration::uncertainty::Errors;
use overlay_air_rules::checks::{HUMIDITY, HUMIDITY_RANGE, Hours, Period, Status, Window, remove_absent_channel};
use overlay_air_rules::kind::WeightedMean;
use overlay_air_rules::neighbours::{Level, Scale, Verdict};
use overlay_air_rules::reading::Reading;
use overlay_air_rules::site_status::SiteStatus;
use overlay_air_rules::{DAY_S, HOUR_S};
use overlay_engine::series::reduction::Arguments;

use super::averaging::{Hour, day_of_daily_reading, is_hidden};
use super::site_readings::{Channel, Series, SiteReader};
use super::verdicts::Finding;
use crate::functions::time_zones::StandardTime;
use crate::model::calibrations::{Applicable, Calibration, EPA_NAME};

/// The memory for one hour of one series: its period, and its outcome for the instrument, the parameter and the view.
pub const HOUR_BYTES: usize = size_of::<Period>() + 3 * size_of::<Outcome<'static>>();

/// The way in which readings are divided into hours.
#[derive(Debug, Clone, Copy)]
pub enum Grid {
    /// The hours of local standard time.
    Clock,
    /// Hours of which one ends with a reading at this Unix time, and includes it.
    EndingAt(i64),
}

/// Checks the instruments of one site.
pub struct Site<'a> {
    reader: &'a SiteReader,
    pub inputs: &'a [Arguments],
    series: &'a [Series<'a>],
}

/// A period of one series.
#[derive(Clone, Copy)]
pub struct SeriesPeriod<'a, 'b> {
    pub series: &'a Series<'a>,
    pub period: &'b Period,
}

/// A series and its periods.
pub type CheckedSeries<'a> = (&'a Series<'a>, Vec<Period>);

/// The result for an instrument in an hour, or in a day for which it has daily readings.
#[derive(Clone, Copy)]
pub struct Outcome<'a> {
    /// The chosen series, or the first of two channels.
    pub series: &'a Series<'a>,
    /// Whether the mean is that of two channels.
    pub is_pair: bool,
    /// See [`Period::is_calm`].
    pub is_calm: bool,
    /// See [`is_hidden`].
    pub is_hidden: bool,
    pub window: Window,
    pub status: Status,
    pub raw: Option<f64>,
    pub uncalibrated: Option<f64>,
    pub value: Option<f64>,
    pub calibration: Option<&'a str>,
    /// The stored calibration, and its errors if they describe this hour.
    pub stored: Option<&'a Calibration>,
    pub errors: Option<&'a Errors>,
    /// Set only where the calibration or the default correction needs it.
    pub humidity: Option<f64>,
    pub readings: usize,
    pub expected: Option<usize>,
    pub flagged: usize,
    pub channels: [Option<f64>; 2],
}

impl<'a> Site<'a> {
    /// Describes the site that has `series`, which `reader` has found in `inputs`.
    pub fn new(reader: &'a SiteReader, inputs: &'a [Arguments], series: &'a [Series<'a>]) -> Site<'a> {
        Site { reader, inputs, series }
    }

    /// Returns the ID of the site, given one of its series. It is read only for calibrations and verdicts.
    fn id(&self, series: &Series<'_>) -> &'a str {
        self.reader.site_id(self.inputs, series)
    }

    /// Returns the series of each parameter that the view shows.
    pub fn parameters(&self) -> impl Iterator<Item = &'a [Series<'a>]> + use<'a> {
        let parameters = self.series.chunk_by(|a, b| a.labels.parameter == b.labels.parameter);
        let shown = &self.reader.parameters;
        parameters.filter(|series| shown.contains(series[0].labels.parameter))
    }

    /// Returns one outcome for each window of `checked`, which is the result of [`check_series`].
    ///
    /// # Errors
    /// Fails if the calibrations have not been loaded.
    pub fn outcomes(&self, checked: &[CheckedSeries<'a>]) -> Result<Vec<Outcome<'a>>> {
        let Some((series, _)) = checked.iter().find(|(_, periods)| !periods.is_empty()) else { return Ok(Vec::new()) };
        let calibrations = match &self.reader.calibrations {
            Some(all) => all.of(self.id(series), series.labels.parameter, series.limits.is_agency)?,
            None => Applicable::default(),
        };
        let mut hygrometers = self.hygrometers(series);
        let mut outcomes = choose(checked);
        self.apply_verdicts(&mut outcomes, checked)?;
        for outcome in &mut outcomes {
            Self::calibrate(outcome, &calibrations, &mut hygrometers);
            outcome.is_hidden = is_hidden(&series.limits.rules, || self.status(outcome));
        }
        Ok(outcomes)
    }

    /// Returns the status of the site in the window of `outcome`.
    pub fn site_status(&self, outcome: &Outcome<'a>) -> SiteStatus {
        self.status(outcome).and_then(SiteStatus::from_stored).unwrap_or_default()
    }

    /// Returns the stored word for that status.
    fn status(&self, outcome: &Outcome<'a>) -> Option<&'a str> {
        let table = outcome.series.table;
        let input = &self.inputs[table];
        self.reader.tables[table].site_status.get(&input.columns, outcome.window.row as usize - input.first_row)
    }

    fn calibrate(outcome: &mut Outcome<'a>, calibrations: &Applicable<'a>, hygrometers: &mut [Hygrometer<'a>]) {
        // An unconfirmed hour has an uncalibrated mean, but must stay without a value.
        let Some(mean) = outcome.value else { return };
        let instrument = outcome.instrument();
        outcome.stored = calibrations.at(outcome.window.utc, &outcome.series.make);
        let (model, name) = match outcome.stored {
            Some(row) => (&row.model, row.name.as_deref()),
            None if instrument.is_corrected => (&Model::Epa, Some(EPA_NAME)),
            None => return,
        };
        if model.needs_humidity() || instrument.is_corrected {
            outcome.humidity = humidity(hygrometers, outcome.window);
        }
        if model.is_tested_at(mean, outcome.humidity) {
            outcome.errors = outcome.stored.and_then(|row| row.errors.as_ref());
        }
        let (status, value) = model.apply(instrument, mean, outcome.humidity);
        outcome.status = outcome.status.min(status);
        outcome.value = value;
        outcome.calibration = name;
    }

    /// Withholds the ascending `outcomes` that the neighbours contradict, and uses the channels that they confirm.
    fn apply_verdicts(&self, outcomes: &mut [Outcome<'a>], checked: &[CheckedSeries<'a>]) -> Result<()> {
        let Some(verdicts) = &self.reader.verdicts else { return Ok(()) };
        let Some((first, last)) = outcomes.first().zip(outcomes.last()) else { return Ok(()) };
        let series = first.series;
        if series.limits.is_agency || series.labels.daily.is_some() {
            return Ok(());
        }
        let findings = verdicts.of(self.id(series), series.labels.parameter, first.window.start, last.window.start)?;
        for outcome in outcomes {
            let Some(finding) = Finding::at(&findings, outcome.window) else { continue };
            match outcome.level().and_then(|level| finding.verdict_on(level)) {
                Some(Verdict::TooHigh | Verdict::TooLow) => {
                    outcome.status = Status::Unconfirmed;
                    outcome.value = None;
                }
                Some(Verdict::ChannelA) => outcome.use_channel(Channel::A, checked),
                Some(Verdict::ChannelB) => outcome.use_channel(Channel::B, checked),
                None => {}
            }
        }
        Ok(())
    }

    /// Returns the series of humidity that can correct `measured`.
    fn hygrometers(&self, measured: &Series<'a>) -> Vec<Hygrometer<'a>> {
        let mut hygrometers = Vec::new();
        for series in self.series {
            let is_too_long = series.labels.daily.is_some() && measured.labels.daily.is_none();
            if series.labels.parameter == HUMIDITY && series.has_same_source(measured) && !is_too_long {
                hygrometers.push(Hygrometer { series, remaining: &series.readings });
            }
        }
        hygrometers
    }
}

/// A series of humidity, and its readings from the last window that was asked for.
struct Hygrometer<'a> {
    series: &'a Series<'a>,
    remaining: &'a [Reading<'a>],
}

/// Returns the mean of the possible humidities in a window, which must not start before that of the last call. Each
/// instrument contributes its first alternative that has one.
fn humidity(hygrometers: &mut [Hygrometer<'_>], window: Window) -> Option<f64> {
    let mut total = WeightedMean::default();
    let mut last_used = None;
    for Hygrometer { series, remaining } in hygrometers {
        if last_used == Some(series.instrument) {
            continue;
        }
        *remaining = &remaining[remaining.iter().take_while(|reading| reading.utc < window.start).count()..];
        for reading in remaining.iter().take_while(|reading| reading.utc < window.end) {
            if series.limits.accepts(reading) && HUMIDITY_RANGE.contains(&reading.value) {
                total.add(reading.value, reading.count);
                last_used = Some(series.instrument);
            }
        }
    }
    total.mean()
}

impl<'a> Outcome<'a> {
    /// Orders outcomes so that those with a reading come first, and then those with a flagged one.
    pub fn absence(&self) -> (bool, bool) {
        (self.readings == 0, self.readings + self.flagged == 0)
    }

    /// Describes the instrument for a correction.
    pub fn instrument(&self) -> Instrument {
        let Series { labels, limits, is_corrected, .. } = self.series;
        let curve = if limits.is_agency { None } else { Curve::of(labels.parameter, labels.variant) };
        Instrument { micrograms: limits.micrograms, curve, is_corrected: *is_corrected }
    }

    /// Returns the value that the hour would have without a stored calibration.
    pub fn baseline(&self) -> Option<f64> {
        if self.stored.is_none() {
            return self.value;
        }
        Some(self.instrument().baseline(self.uncalibrated?, self.humidity))
    }

    /// Returns the ends of the 90% interval of the value, if its error is known.
    pub fn interval(&self) -> Option<[f64; 2]> {
        let [low, high] = self.errors?.around(self.value?);
        Some([if self.series.limits.micrograms.is_some() { low.max(0.0) } else { low }, high])
    }

    /// Returns the hour as the daily rules take it. Flagged readings are counted by series instead.
    pub fn hour(&self) -> Hour {
        let Outcome { window: Window { row, utc, local, .. }, readings, value, is_calm, .. } = *self;
        let value = if is_calm { None } else { value };
        Hour { row: row as usize, utc, local, readings, flagged: 0, value, is_calm, is_hidden: self.is_hidden }
    }

    /// Returns the level that is compared with the neighbours, unless the hour has failed another check.
    fn level(&self) -> Option<Level> {
        let scale = Scale::of(self.series.labels.parameter, self.series.labels.unit.unwrap_or_default())?;
        if self.status == Status::ChannelsDisagree {
            return Some(Level::Channels([scale.apply(self.channels[0]?), scale.apply(self.channels[1]?)]));
        }
        Some(Level::One(scale.apply(self.uncalibrated?)))
    }

    /// Takes the value of a pair from one of its channels, which are among `checked`.
    fn use_channel(&mut self, channel: Channel, checked: &[CheckedSeries<'a>]) {
        let chosen = checked.iter().find(|(series, _)| match channel {
            Channel::A => std::ptr::eq(*series, self.series),
            Channel::B => series.channel == Some(channel) && series.alternative == self.series.alternative,
        });
        let Some((series, periods)) = chosen else { return };
        let Ok(index) = periods.binary_search_by_key(&self.window.start, |period| period.window.start) else { return };
        self.series = series;
        self.status = Status::OneChannel;
        self.uncalibrated = periods[index].mean;
        self.value = self.uncalibrated;
    }

    #[inline(always)]
    fn alone(only: &SeriesPeriod<'a, '_>) -> Outcome<'a> {
        let Period { window, status, raw, mean, readings, expected, flagged, .. } = *only.period;
        let value = if status == Status::Ok { mean } else { None };
        let mut channels = [None; 2];
        if let Some(channel) = only.series.channel {
            channels[channel as usize] = raw;
        }
        Outcome {
            series: only.series,
            is_pair: false,
            is_calm: only.period.is_calm,
            is_hidden: false,
            window,
            status,
            raw,
            uncalibrated: value,
            value,
            calibration: None,
            stored: None,
            errors: None,
            humidity: None,
            readings,
            expected,
            flagged,
            channels,
        }
    }

    #[inline(always)]
    fn of_channels(first: &SeriesPeriod<'a, '_>, second: &SeriesPeriod<'a, '_>) -> Outcome<'a> {
        let [a, b] = [first.period, second.period];
        let channels = [a.raw, b.raw];
        let flagged = a.flagged + b.flagged;
        if a.status == Status::Flagged || b.status == Status::Flagged {
            let other = if b.status == Status::Flagged { first } else { second };
            let has_reading = other.period.readings > 0;
            let status = if has_reading { other.period.status } else { Status::Flagged };
            return Outcome { status, channels, flagged, ..Outcome::alone(other) };
        }
        let limits = &first.series.limits;
        for (channel, other) in [(first, b), (second, a)] {
            if limits.outlives(channel.period, other) {
                return Outcome {
                    is_pair: true,
                    status: Status::OneChannel,
                    channels,
                    flagged,
                    ..Outcome::alone(channel)
                };
            }
        }
        let status = limits.check_channels(a, b);
        let mean = limits.rules.kind.average_of_pair([a.mean, b.mean]);
        let value = if status == Status::Ok { mean } else { None };
        Outcome {
            is_pair: true,
            status,
            raw: limits.rules.kind.average_of_pair(channels),
            uncalibrated: value,
            value,
            readings: a.readings.max(b.readings),
            expected: a.expected.max(b.expected),
            flagged,
            channels,
            ..Outcome::alone(first)
        }
    }
}

/// Returns the outcome of the preferred alternative in each window.
fn choose<'a>(checked: &[CheckedSeries<'a>]) -> Vec<Outcome<'a>> {
    match checked {
        [(series, periods)] => periods.iter().map(|period| Outcome::alone(&SeriesPeriod { series, period })).collect(),
        // Two channels usually have the same hours, which then need no sorting.
        [(a, of_a), (b, of_b)]
            if (a.channel, b.channel, a.alternative) == (Some(Channel::A), Some(Channel::B), b.alternative)
                && of_a.iter().map(|it| it.window.start).eq(of_b.iter().map(|it| it.window.start)) =>
        {
            let first = of_a.iter().map(|period| SeriesPeriod { series: a, period });
            first
                .zip(of_b)
                .map(|(first, period)| Outcome::of_channels(&first, &SeriesPeriod { series: b, period }))
                .collect()
        }
        _ => {
            let mut outcomes = Vec::new();
            for same_window in by_time(checked).chunk_by(|a, b| a.period.window.start == b.period.window.start) {
                let alternatives = same_window.chunk_by(|a, b| a.series.alternative == b.series.alternative);
                outcomes.extend(alternatives.map(combine).min_by_key(Outcome::absence));
            }
            outcomes
        }
    }
}

/// Combines the series of one alternative in one window. There is at least one.
fn combine<'a>(periods: &[SeriesPeriod<'a, '_>]) -> Outcome<'a> {
    let [plain, a, b] = [None, Some(Channel::A), Some(Channel::B)]
        .map(|channel| periods.iter().find(|period| period.series.channel == channel));
    // PurpleAir's downloads may have the mean of the channels beside them. Its SD cards omit the suffix of channel A.
    let pair = a.or(plain).zip(b).map(|(a, b)| Outcome::of_channels(a, b));
    match pair {
        Some(pair) if pair.readings + pair.flagged > 0 => pair,
        _ => {
            let single = [plain, a].into_iter().flatten().map(Outcome::alone).min_by_key(Outcome::absence);
            single.unwrap_or_else(|| Outcome::alone(&periods[0]))
        }
    }
}

/// Combines the instruments of a site in one hour. There is at least one, and they are in order of precedence.
///
/// Only the [`leading`] source counts, because another may hold the same readings or their means. Its usable
/// instruments are averaged if they have the unit of the first.
pub fn of_site<'a>(instruments: &[Outcome<'a>]) -> Outcome<'a> {
    of_site_with(instruments, have_same_unit)
}

/// Returns whether two outcomes were measured in the same unit.
pub fn have_same_unit(a: &Outcome<'_>, b: &Outcome<'_>) -> bool {
    a.series.labels.unit == b.series.labels.unit
}

/// Like [`of_site`], but averages the instruments that are comparable with the first.
pub fn of_site_with<'a>(
    instruments: &[Outcome<'a>],
    are_comparable: fn(&Outcome<'_>, &Outcome<'_>) -> bool,
) -> Outcome<'a> {
    if let [only] = instruments {
        return *only;
    }
    let first = leading(instruments);
    let of_source = instruments.iter().filter(|outcome| outcome.series.has_same_source(first.series));
    let flagged = of_source.clone().map(|outcome| outcome.flagged).sum();
    let Some(lead) = of_source.clone().find(|outcome| outcome.value.is_some()) else {
        return Outcome { flagged, ..*first };
    };
    let used = of_source.filter(|it| it.value.is_some() && are_comparable(it, lead));
    let rules = &lead.series.limits.rules;
    Outcome {
        status: used.clone().map(|outcome| outcome.status).min().unwrap_or(Status::Ok),
        raw: rules.kind.average(used.clone().filter_map(|outcome| outcome.raw)).1,
        uncalibrated: rules.kind.average(used.clone().filter_map(|outcome| outcome.uncalibrated)).1,
        value: rules.kind.average(used.clone().filter_map(|outcome| outcome.value)).1,
        errors: if used.clone().all(|outcome| outcome.errors == lead.errors) { lead.errors } else { None },
        is_hidden: used.clone().any(|outcome| outcome.is_hidden),
        readings: used.clone().map(|outcome| outcome.readings).sum(),
        expected: used.map(|outcome| outcome.expected).sum(),
        flagged,
        ..*lead
    }
}

/// Returns an instrument of the first source that has a reading. If its table lacks some of the hour's readings, a later
/// table may have them. It does not replace an hour that has failed another check, because it may only hide the fault.
fn leading<'a, 'b>(instruments: &'b [Outcome<'a>]) -> &'b Outcome<'a> {
    let first = instruments.iter().min_by_key(|outcome| outcome.absence()).unwrap_or(&instruments[0]);
    if matches!(first.status, Status::Incomplete | Status::NoHumidity)
        && let Some(usable) = instruments.iter().find(|outcome| outcome.value.is_some())
        && usable.series.table != first.series.table
    {
        return usable;
    }
    first
}

/// Checks the series of an instrument, which must all be hourly or all of one kind of daily readings. The result
/// omits the hours that end by the Unix time `from`.
///
/// # Errors
/// Fails if a time zone is unknown.
pub fn check_series<'a>(
    instrument: &'a [Series<'a>],
    grid: Grid,
    from: i64,
    time_zone: &mut StandardTime,
) -> Result<Vec<CheckedSeries<'a>>> {
    let mut all = Vec::new();
    let mut previous = None::<(&Series<'_>, Hours)>;
    for series in instrument {
        let Series { readings, limits, .. } = series;
        let mut periods = match series.labels.daily {
            None => {
                let hours = match previous.take() {
                    Some((other, hours)) if series.has_same_times(other) => hours,
                    _ => limits.hours(readings, hours(readings, grid, time_zone)?),
                };
                let periods = limits.check_hours(readings, &hours, from);
                previous = Some((series, hours));
                periods
            }
            Some(_) => {
                let days = days(readings, time_zone)?;
                days.into_iter()
                    .map(|(window, part)| limits.check(window, &readings[..part.start], &readings[part], None))
                    .collect()
            }
        };
        if series.may_be_absent() {
            remove_absent_channel(&mut periods, readings);
        }
        all.push((series, periods));
    }
    Ok(all)
}

/// Returns the periods of all series, sorted by time and then in the order of the series.
pub fn by_time<'a, 'b>(checked: &'b [CheckedSeries<'a>]) -> Vec<SeriesPeriod<'a, 'b>> {
    let mut all = Vec::with_capacity(checked.iter().map(|(_, periods)| periods.len()).sum());
    for (series, periods) in checked {
        all.extend(periods.iter().map(|period| SeriesPeriod { series, period }));
    }
    all.sort_by_key(|it| it.period.window.start);
    all
}

/// Appends `more`, without copying it if it is all.
pub fn append<T>(all: &mut Vec<T>, more: Vec<T>) {
    if all.is_empty() { *all = more } else { all.extend(more) }
}

fn offset_s(reading: &Reading<'_>, time_zone: &mut StandardTime) -> Result<i64> {
    Ok(time_zone.local(reading.row as usize, reading.utc)?.map_or(0, |local| local - reading.utc))
}

/// Divides readings by the hour in which they start.
fn hours(readings: &[Reading<'_>], grid: Grid, time_zone: &mut StandardTime) -> Result<Vec<(Window, Range<usize>)>> {
    let span_s = readings.last().map_or(0, |last| last.utc - readings[0].utc);
    let mut windows = Vec::with_capacity(readings.len().min((span_s / HOUR_S) as usize + 2));
    let mut next = 0;
    while let Some(first) = readings.get(next) {
        let offset_s = offset_s(first, time_zone)?;
        let start = match grid {
            Grid::Clock => first.utc - (first.utc + offset_s).rem_euclid(HOUR_S),
            Grid::EndingAt(last) => first.utc - (first.utc - last - 1).rem_euclid(HOUR_S),
        };
        let end = start + HOUR_S;
        let count = readings[next..].iter().take_while(|reading| reading.utc < end).count();
        let (utc, row) = match grid {
            // As in `TABLE_hourly`, an hourly reading keeps its time, even where that is not a full local hour.
            Grid::Clock if count == 1 && first.count <= 1 && i64::from(first.duration_s) >= HOUR_S => {
                (first.utc, first.row)
            }
            Grid::Clock => (start, first.row),
            Grid::EndingAt(_) => {
                let last = readings[next..next + count].iter().max_by_key(|reading| reading.last_utc());
                (start - 1, last.unwrap_or(first).row)
            }
        };
        windows.push((Window { start, end, utc, local: utc + offset_s, row }, next..next + count));
        next += count;
    }
    Ok(windows)
}

/// Divides daily readings by their date.
fn days(readings: &[Reading<'_>], time_zone: &mut StandardTime) -> Result<Vec<(Window, Range<usize>)>> {
    let mut windows = Vec::<(Window, Range<usize>)>::new();
    for (index, reading) in readings.iter().enumerate() {
        let local = day_of_daily_reading(reading.utc + offset_s(reading, time_zone)?) * DAY_S;
        match windows.last_mut() {
            Some((window, part)) if window.local == local => part.end = index + 1,
            _ => {
                let Reading { utc, row, duration_s, .. } = *reading;
                let end = utc + i64::from(duration_s).min(DAY_S);
                windows.push((Window { start: utc, end, utc, local, row }, index..index + 1));
            }
        }
    }
    Ok(windows)
}
