//! Divides the rows of a site into series, and decides which of them are instruments, alternatives and channels.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, DictionaryArray};
use arrow::datatypes::{Float64Type, Int32Type, Int64Type, TimestampSecondType};
use datafusion::common::HashMap;
use overlay_air_rules::HOUR_S;
use overlay_air_rules::checks::{Limits, Reading, is_particles};
use overlay_core::declaration::Checks;
use overlay_core::lengths::to_u32;

use super::averaging::{DAILY_DURATION_MIN_S, INCOMPLETE_FLAG, text};
use super::instruments::{Outcome, SeriesPeriod};
use crate::functions::scalar::finite;
use crate::model::calibrations::Calibrations;

/// The memory for one hour of one series: its period, and its outcome for the instrument, the parameter and the view.
const HOUR_BYTES: usize = size_of::<SeriesPeriod<'static>>() + 3 * size_of::<Outcome<'static>>();

/// The `source` of PurpleAir's files, and the variants to which EPA's correction applies, from the preferred one.
const PURPLEAIR: &str = "purpleair";
const CORRECTED_VARIANTS: [&str; 2] = ["atm", CF_1];
pub const CF_1: &str = "cf_1";

/// The first words of the presets whose publishers check their data, or pass on that of agencies.
const AGENCIES: [&str; 6] = ["airnow", "aqs", "cpcb", "eea", "openaq", "uk-air"];

/// Describes the arguments of a reducer that gets all rows of a site. Numbers are the indices of arguments.
pub struct Layout {
    pub utc: usize,
    pub duration: usize,
    pub time_zone: usize,
    pub source: Label,
    pub site: Label,
    pub site_status: Label,
    pub monitor: Label,
    pub statistic: Label,
    pub flag: Label,
    /// The readings that each row has, in order of preference.
    pub inputs: Vec<Input>,
    pub interval_s: Option<u32>,
    /// Whether all rows are an agency's, whatever their source.
    pub is_checked: bool,
    pub calibrations: Option<Arc<Calibrations>>,
}

/// A column of values.
pub struct Input {
    pub value: usize,
    pub is_flagged: usize,
    pub parameter: Label,
    pub unit: Label,
    pub variant: Label,
    pub checks: Checks,
    /// For a channel, the index of the first input of its pair.
    pub pair: Option<usize>,
    /// Whether it only supplies the humidity for calibrating the others.
    pub is_auxiliary: bool,
}

/// A string that all rows share, or the index of an argument that is a dictionary.
pub enum Label {
    Constant(Option<String>),
    Argument(usize),
}

/// The readings of one input that have equal labels.
pub struct Series<'a> {
    pub labels: Labels<'a>,
    /// The monitor, which the two channels of a PurpleAir sensor share.
    pub instrument: Option<&'a str>,
    /// Orders the alternatives of an instrument from the preferred one. Two channels are one alternative.
    pub alternative: (usize, Option<&'a str>, Option<&'a str>),
    pub channel: Option<Channel>,
    pub limits: Limits,
    /// Whether EPA's correction applies where no calibration does.
    pub is_corrected: bool,
    pub is_auxiliary: bool,
    /// In time order.
    pub readings: Vec<Reading>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Labels<'a> {
    pub source: &'a str,
    pub monitor: Option<&'a str>,
    pub parameter: &'a str,
    pub unit: Option<&'a str>,
    pub variant: Option<&'a str>,
    /// `None` for readings that are shorter than a day.
    pub daily: Option<DailyKind<'a>>,
}

/// The properties that daily readings must share to be averaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DailyKind<'a> {
    pub duration_s: i64,
    pub statistic: Option<&'a str>,
    pub is_incomplete: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Channel {
    A,
    B,
}

/// Returns whether the readings of a `source` have been checked by an agency.
pub fn is_agency(source: &str) -> bool {
    let mut rests = AGENCIES.iter().filter_map(|agency| source.strip_prefix(agency));
    rests.any(|rest| rest.is_empty() || rest.starts_with('-'))
}

/// Estimates the hours of all series in ascending `times`. Rows with equal times are taken to be of different series.
fn count_series_hours(mut times: &[i64]) -> usize {
    let mut count = 0;
    while let Some(&first) = times.first() {
        count += times.iter().take_while(|time| **time == first).count();
        times = &times[times.partition_point(|time| time.abs_diff(first) < HOUR_S.unsigned_abs())..];
    }
    count
}

impl Label {
    pub fn get<'a>(&'a self, arguments: &'a [ArrayRef], row: usize) -> Option<&'a str> {
        match self {
            Label::Constant(constant) => constant.as_deref(),
            Label::Argument(index) => text(&arguments[*index], row),
        }
    }
}

impl fmt::Debug for Layout {
    /// Keeps the plans of `EXPLAIN` short.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Layout").field("inputs", &self.inputs.len()).finish_non_exhaustive()
    }
}

impl Layout {
    /// Returns the series in the `rows` of a site, which are in time order. They are sorted by parameter, by the
    /// precedence of their source, by instrument and by alternative.
    pub fn series<'a>(&'a self, arguments: &'a [ArrayRef], rows: Range<usize>) -> Vec<Series<'a>> {
        let mut series = Vec::new();
        for position in 0..self.inputs.len() {
            self.read_input(position, arguments, rows.clone(), &mut series);
        }
        series.retain(|series| !series.readings.is_empty());
        series.sort_by_key(|series| {
            let Labels { source, parameter, monitor, daily, .. } = series.labels;
            // A retention policy other than the default may hold means of the same readings. The table's own database
            // has the shortest name.
            let precedence = (!series.limits.is_agency, source.contains('/'), source);
            (parameter, precedence, series.instrument, series.agency_alternative(), daily, series.alternative, monitor)
        });
        series
    }

    /// Estimates the bytes that the checked hours of `sites` need while they are computed.
    pub fn hours_bytes(&self, arguments: &[ArrayRef], sites: &[Range<usize>]) -> usize {
        let times = arguments[self.utc].as_primitive::<TimestampSecondType>().values();
        let hours: usize = sites.iter().map(|site| count_series_hours(&times[site.clone()])).sum();
        hours * self.inputs.len() * HOUR_BYTES
    }

    fn read_input<'a>(
        &'a self,
        position: usize,
        arguments: &'a [ArrayRef],
        rows: Range<usize>,
        all: &mut Vec<Series<'a>>,
    ) {
        let input = &self.inputs[position];
        let times = arguments[self.utc].as_primitive::<TimestampSecondType>().values();
        let durations = arguments[self.duration].as_primitive::<Int64Type>().values();
        let values = arguments[input.value].as_primitive::<Float64Type>();
        let flags = arguments[input.is_flagged].as_boolean().values();
        let mut dictionaries = Vec::new();
        for label in [&self.source, &self.monitor, &input.parameter, &input.unit, &input.variant] {
            if let Label::Argument(index) = label {
                dictionaries.push(arguments[*index].as_dictionary::<Int32Type>());
            }
        }
        // Rows are matched by their dictionary keys. Strings are compared only for new keys, which may repeat a string.
        let mut by_keys = HashMap::<[u32; 5], usize>::default();
        let mut by_labels = HashMap::<Labels<'a>, usize>::default();
        let mut next = rows.start;
        while next < rows.end {
            let first = next;
            let mut keys = [0_u32; 5];
            for (key, dictionary) in keys.iter_mut().zip(&dictionaries) {
                *key = key_of(dictionary, first);
            }
            let duration_s = durations[first];
            // Daily readings have further labels, so they are taken one at a time.
            let is_daily = duration_s >= DAILY_DURATION_MIN_S;
            let ends_run = |row: &usize| {
                is_daily
                    || durations[*row] != duration_s
                    || dictionaries.iter().zip(&keys).any(|(dictionary, key)| key_of(dictionary, *row) != *key)
            };
            next = (first + 1..rows.end).find(ends_run).unwrap_or(rows.end);

            let index = match by_keys.get(&keys).copied() {
                Some(index) if !is_daily => index,
                _ => {
                    let Some(labels) = self.labels(input, arguments, first, duration_s) else { continue };
                    let index = *by_labels.entry(labels).or_insert(all.len());
                    if index == all.len() {
                        all.push(self.new_series(position, labels));
                    }
                    if !is_daily {
                        by_keys.insert(keys, index);
                    }
                    index
                }
            };
            let series = &mut all[index];
            let duration_s = u32::try_from(duration_s).unwrap_or(0);
            let run = (first..next).map(|row| Reading {
                utc: times[row],
                value: finite(values, row).unwrap_or(f64::NAN),
                row: to_u32(row),
                duration_s,
                is_flagged: flags.value(row),
            });
            if series.keeps_missing_values() {
                series.readings.extend(run);
            } else {
                series.readings.reserve(next - first);
                series.readings.extend(run.filter(Reading::has_value));
            }
        }
    }

    /// Returns `None` for a row without a parameter.
    fn labels<'a>(
        &'a self,
        input: &'a Input,
        arguments: &'a [ArrayRef],
        row: usize,
        duration_s: i64,
    ) -> Option<Labels<'a>> {
        let daily = (duration_s >= DAILY_DURATION_MIN_S).then(|| DailyKind {
            duration_s,
            statistic: self.statistic.get(arguments, row),
            is_incomplete: self.flag.get(arguments, row) == Some(INCOMPLETE_FLAG),
        });
        Some(Labels {
            source: self.source.get(arguments, row).unwrap_or_default(),
            monitor: self.monitor.get(arguments, row),
            parameter: input.parameter.get(arguments, row)?,
            unit: input.unit.get(arguments, row),
            variant: input.variant.get(arguments, row),
            daily,
        })
    }

    fn new_series<'a>(&self, position: usize, labels: Labels<'a>) -> Series<'a> {
        let input = &self.inputs[position];
        let Labels { source, monitor, parameter, unit, variant, .. } = labels;
        let is_checked = self.is_checked || is_agency(source);
        let mut series = Series {
            labels,
            instrument: monitor,
            alternative: (position, unit, variant),
            channel: None,
            limits: Limits::new(parameter, unit.unwrap_or_default(), &input.checks, self.interval_s, is_checked),
            is_corrected: false,
            is_auxiliary: input.is_auxiliary,
            readings: Vec::new(),
        };
        if is_checked {
            return series;
        }
        series.is_corrected = input.checks.correction.is_some() && parameter == "PM2.5";
        if let Some(first) = input.pair {
            series.alternative = (first, unit, None);
            series.channel = Some(if first == position { Channel::A } else { Channel::B });
        }
        if source == PURPLEAIR {
            series.describe_purpleair();
        }
        series
    }
}

/// Returns the dictionary key of a row, or `u32::MAX` for NULL.
#[inline]
fn key_of(dictionary: &DictionaryArray<Int32Type>, row: usize) -> u32 {
    dictionary.key(row).map_or(u32::MAX, to_u32)
}

impl<'a> Series<'a> {
    /// Returns the alternative of an agency's series. The daily view shows each of those.
    pub fn agency_alternative(&self) -> Option<(usize, Option<&'a str>, Option<&'a str>)> {
        self.limits.is_agency.then_some(self.alternative)
    }

    pub fn has_same_instrument(&self, other: &Series<'a>) -> bool {
        self.labels.source == other.labels.source && self.instrument == other.instrument
    }

    /// Returns whether a row without a value matters. It shows that a channel is missing, or that an agency has a day.
    fn keeps_missing_values(&self) -> bool {
        self.channel.is_some() || self.limits.is_agency || self.labels.source == PURPLEAIR
    }

    /// Interprets the monitors and variants of the preset `purpleair`.
    fn describe_purpleair(&mut self) {
        let Labels { monitor, parameter, unit, variant, .. } = self.labels;
        for (suffix, channel) in [("-a", Channel::A), ("-b", Channel::B)] {
            if let Some(sensor) = monitor.and_then(|monitor| monitor.strip_suffix(suffix)) {
                self.instrument = Some(sensor);
                self.channel = is_particles(parameter).then_some(channel);
            }
        }
        let rank = CORRECTED_VARIANTS.into_iter().position(|corrected| variant == Some(corrected));
        self.is_corrected = parameter == "PM2.5" && rank.is_some();
        // Other parameters have no channels, so each monitor is an alternative.
        let name = if is_particles(parameter) { variant } else { monitor };
        self.alternative = (rank.unwrap_or(CORRECTED_VARIANTS.len()), unit, name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_are_counted_for_each_series_and_not_for_each_reading() {
        let minutes = Vec::from_iter((0..3 * HOUR_S).step_by(60));
        assert_eq!(count_series_hours(&minutes), 3);
        assert_eq!(count_series_hours(&[0, 0, 60, 60, HOUR_S, HOUR_S, i64::MAX]), 5);
    }

    #[test]
    fn only_the_presets_of_agencies_are_checked_already() {
        for source in ["airnow", "airnow-hourlydata", "aqs-daily", "cpcb", "eea", "openaq-archive", "uk-air-daily"] {
            assert!(is_agency(source), "{source}");
        }
        for source in ["purpleair", "sensor-community", "import", "import:aqs", "aqsensor"] {
            assert!(!is_agency(source), "{source}");
        }
    }
}
