//! Divides the rows of a site into series, and decides which of them are instruments, alternatives and channels.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, ArrayRef, AsArray, DictionaryArray};
use arrow::compute::concat;
use arrow::datatypes::{Float64Type, Int32Type, Int64Type, TimestampSecondType, UInt16Type};
use datafusion::common::{HashMap, Result};
use overlay_air_rules::HOUR_S;
use overlay_air_rules::checks::{Limits, is_particles, mark_calm_directions};
use overlay_air_rules::kind::{Kind, WIND_SPEEDS};
use overlay_air_rules::reading::Reading;
use overlay_air_rules::source::{is_agency, is_validated};
use overlay_air_rules::units::KnownUnit;
use overlay_core::declaration::Checks;
use overlay_core::lengths::to_u32;
use overlay_engine::series::reduction::Arguments;

use super::arguments::{Label, SegmentArguments};
use super::averaging::{DAILY_DURATION_MIN_S, DailyKind, INCOMPLETE_FLAG};
use super::verdicts::Verdicts;
use crate::functions::scalar::values_or_nan;
use crate::functions::time_zones::StandardTime;
use crate::model::calibrations::Calibrations;
use crate::model::makes;

/// The `source` of EPA's files of daily summaries.
const AQS_DAILY: &str = "aqs-daily";
/// The `source` of PurpleAir's files, and the variants to which EPA's correction applies, from the preferred one.
const PURPLEAIR: &str = "purpleair";
pub const CORRECTED_VARIANTS: [&str; 2] = ["atm", CF_1];
const CF_1: &str = "cf_1";

/// Reads the arguments of a reducer that gets all rows of a site.
pub struct SiteReader {
    /// One for each input of the reducer, in order of precedence.
    pub tables: Vec<TableReader>,
    /// The parameters to compute. Others are read only to correct them.
    pub parameters: Parameters,
    /// The unit to which they are converted, where that is possible.
    pub unit: Option<KnownUnit>,
    pub calibrations: Option<Arc<Calibrations>>,
    /// `None` if the sites are not compared with their neighbours.
    pub verdicts: Option<Arc<Verdicts>>,
}

/// A set of parameters by their usual names.
#[derive(Clone)]
pub enum Parameters {
    Only(String),
    Except(BTreeSet<String>),
}

/// Describes the arguments from one table. Numbers are the indices of arguments.
pub struct TableReader {
    pub utc: usize,
    pub duration: usize,
    pub hold: Option<usize>,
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
    /// Whether an agency has validated all rows, whatever their source.
    pub is_reference: bool,
    /// Whether the source of a row is a preset, which implies the properties of its instruments.
    pub has_presets: bool,
}

/// A column of values.
pub struct Input {
    /// The position among the values of the table.
    pub index: usize,
    pub value: usize,
    /// `None` if each row is one reading.
    pub segments: Option<SegmentArguments>,
    pub is_flagged: usize,
    pub parameter: Label,
    pub unit: Label,
    pub variant: Label,
    pub checks: Checks,
    /// The limits, if all series have the same. Finding them takes as long as checking a day.
    pub limits: OnceLock<Limits>,
    /// For a channel, the `index` of channel A of its pair.
    pub first_channel: Option<usize>,
    /// The name of the column, or of that of channel A.
    pub column: String,
}

/// The readings of one input that have equal labels.
pub struct Series<'a> {
    /// The index in [`SiteReader::tables`].
    pub table: usize,
    pub labels: Labels<'a>,
    /// The monitor, which the two channels of a PurpleAir sensor share.
    pub instrument: Option<&'a str>,
    /// Orders the alternatives of an instrument from the preferred one. Two channels are one alternative.
    pub alternative: (usize, Option<&'a str>, Option<&'a str>),
    pub channel: Option<Channel>,
    pub limits: Limits,
    /// Whether EPA's correction applies where no calibration does.
    pub is_corrected: bool,
    /// See [`makes`]. It is empty for an agency's series.
    pub make: String,
    /// In time order.
    pub readings: Vec<Reading<'a>>,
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Channel {
    A,
    B,
}

impl Channel {
    /// Returns the end of the channel's `monitor_id` in PurpleAir's files.
    pub fn monitor_suffix(self) -> &'static str {
        match self {
            Channel::A => "-a",
            Channel::B => "-b",
        }
    }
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

impl fmt::Debug for SiteReader {
    /// Keeps the plans of `EXPLAIN` short.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SiteReader").field("tables", &self.tables.len()).finish_non_exhaustive()
    }
}

impl Parameters {
    pub fn contains(&self, parameter: &str) -> bool {
        match self {
            Parameters::Only(name) => name == parameter,
            Parameters::Except(names) => !names.contains(parameter),
        }
    }
}

impl SiteReader {
    /// Returns the series of each site. They are sorted by parameter, by the precedence of their source, by instrument and
    /// by alternative.
    pub fn sites<'a>(&'a self, inputs: &'a [Arguments]) -> Vec<Vec<Series<'a>>> {
        (0..inputs[0].series.len()).map(|site| self.series(inputs, site)).collect()
    }

    fn series<'a>(&'a self, inputs: &'a [Arguments], site: usize) -> Vec<Series<'a>> {
        let mut series = Vec::new();
        for (table, (reader, arguments)) in self.tables.iter().zip(inputs).enumerate() {
            for input in &reader.inputs {
                reader.read_input(table, input, arguments, arguments.series[site].clone(), &mut series);
            }
        }
        series.retain(|series| !series.readings.is_empty());
        series.sort_by_key(|series| {
            let Labels { source, parameter, monitor, daily, .. } = series.labels;
            // A retention policy other than the default may hold means of the same readings. The table's own database
            // has the shortest name.
            let precedence = (!series.limits.is_agency, series.table, source.contains('/'), source);
            (parameter, precedence, series.instrument, series.agency_alternative(), daily, series.alternative, monitor)
        });
        mark_calms(&mut series);
        self.add_kinds(inputs, &mut series);
        if let Some(unit) = self.unit {
            for series in series.iter_mut().filter(|series| self.parameters.contains(series.labels.parameter)) {
                series.convert(unit);
            }
        }
        series
    }

    /// Completes the makes of the sensors whose site has a kind.
    fn add_kinds(&self, inputs: &[Arguments], all: &mut [Series<'_>]) {
        let Some(calibrations) = &self.calibrations else { return };
        for series in all.iter_mut().filter(|series| !series.limits.is_agency) {
            if let Some(kind) = calibrations.kind_of(self.site_id(inputs, series), series.labels.parameter) {
                series.make = makes::with_kind(&series.make, kind);
            }
        }
    }

    /// Returns the ID of the site of a series in `inputs`, or an empty string if the view does not read it.
    pub fn site_id<'a>(&'a self, inputs: &'a [Arguments], series: &Series<'_>) -> &'a str {
        let input = &inputs[series.table];
        let row = series.readings[0].row as usize - input.first_row;
        self.tables[series.table].site.get(&input.columns, row).unwrap_or_default()
    }

    /// Returns the time zones of the rows of all `inputs`.
    pub fn time_zones(&self, inputs: &[Arguments]) -> Result<StandardTime> {
        let columns = self.tables.iter().zip(inputs).map(|(table, input)| input.columns[table.time_zone].as_ref());
        StandardTime::new(&concat(&Vec::from_iter(columns))?)
    }

    /// Counts the hours that have a row, separately for each site and input.
    pub fn count_distinct_hours(&self, inputs: &[Arguments]) -> usize {
        let mut hours = 0;
        for (table, input) in self.tables.iter().zip(inputs) {
            let times = input.columns[table.utc].as_primitive::<TimestampSecondType>().values();
            hours += times.chunk_by(|a, b| a.div_euclid(HOUR_S) == b.div_euclid(HOUR_S)).count();
        }
        hours
    }

    /// Estimates the number of hours in all series of `inputs`.
    pub fn estimate_hours(&self, inputs: &[Arguments]) -> usize {
        let mut hours = 0;
        for (table, input) in self.tables.iter().zip(inputs) {
            let times = input.columns[table.utc].as_primitive::<TimestampSecondType>().values();
            for site in &input.series {
                hours += count_series_hours(&times[site.clone()]) * table.inputs.len();
            }
        }
        hours
    }
}

/// Marks the directions at whose time a speed of the same source is 0.
fn mark_calms(series: &mut [Series<'_>]) {
    for index in 0..series.len() {
        if series[index].limits.rules.kind != Kind::Direction {
            continue;
        }
        let mut directions = std::mem::take(&mut series[index].readings);
        for other in series.iter().filter(|other| WIND_SPEEDS.contains(&other.labels.parameter)) {
            if other.has_same_source(&series[index]) {
                mark_calm_directions(&mut directions, &other.readings);
            }
        }
        series[index].readings = directions;
    }
}

impl TableReader {
    fn read_input<'a>(
        &'a self,
        table: usize,
        input: &'a Input,
        Arguments { columns: arguments, first_row, .. }: &'a Arguments,
        rows: Range<usize>,
        all: &mut Vec<Series<'a>>,
    ) {
        let holds = self.hold.map(|hold| arguments[hold].as_primitive::<UInt16Type>());
        let times = arguments[self.utc].as_primitive::<TimestampSecondType>().values();
        let durations = arguments[self.duration].as_primitive::<Int64Type>().values();
        let values = arguments[input.value].as_primitive::<Float64Type>().slice(rows.start, rows.len());
        let values = values_or_nan(&values);
        let flags = arguments[input.is_flagged].as_boolean().values();
        let has_flags = flags.slice(rows.start, rows.len()).count_set_bits() > 0;
        let is_complete = values.iter().fold(true, |all, value| all & value.is_finite());
        let segments = input.segments.as_ref().map(|segments| segments.bind(arguments));
        let mut dictionaries = Vec::new();
        for label in [&self.source, &self.monitor, &input.parameter, &input.unit, &input.variant, &self.flag] {
            if let Label::Argument(index) = label {
                dictionaries.push(arguments[*index].as_dictionary::<Int32Type>());
            }
        }
        // Rows are matched by their dictionary keys. Strings are compared only for new keys, which may repeat a string.
        let mut by_keys = HashMap::<[u32; 6], (usize, bool)>::default();
        let mut by_labels = HashMap::<Labels<'a>, usize>::default();
        let mut next = rows.start;
        while next < rows.end {
            let first = next;
            let mut keys = [0_u32; 6];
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

            let (index, is_validated) = match by_keys.get(&keys).copied() {
                Some(known) if !is_daily => known,
                _ => {
                    let Some(labels) = self.labels(input, arguments, first, duration_s) else { continue };
                    let index = *by_labels.entry(labels).or_insert(all.len());
                    if index == all.len() {
                        all.push(self.new_series(table, input, labels));
                    }
                    let flag = self.flag.get(arguments, first);
                    let found = (index, self.is_reference || (self.has_presets && is_validated(labels.source, flag)));
                    if !is_daily {
                        by_keys.insert(keys, found);
                    }
                    found
                }
            };
            let series = &mut all[index];
            let duration_s = u32::try_from(duration_s).unwrap_or(0);
            let run =
                (first..next).zip(&times[first..]).zip(&values[first - rows.start..]).map(|((row, utc), value)| {
                    let reading = Reading {
                        row: (first_row + row) as u32,
                        duration_s,
                        hold_s: holds.map_or(0, |holds| if holds.is_valid(row) { holds.value(row) } else { 0 }),
                        is_flagged: has_flags && flags.value(row),
                        is_validated,
                        ..Reading::new(*utc, if value.is_finite() { *value } else { f64::NAN })
                    };
                    match &segments {
                        Some(segments) => segments.complete(reading, row),
                        None => reading,
                    }
                });
            if is_complete || series.keeps_missing_values() {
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
        let source = self.source.get(arguments, row).unwrap_or_default();
        let variant = input.variant.get(arguments, row);
        Some(Labels {
            source,
            monitor: self.monitor.get(arguments, row),
            parameter: input.parameter.get(arguments, row)?,
            unit: input.unit.get(arguments, row),
            variant: if source == AQS_DAILY { variant.map(aqs_daily_variant) } else { variant },
            daily,
        })
    }

    fn new_series<'a>(&self, table: usize, input: &Input, labels: Labels<'a>) -> Series<'a> {
        let Labels { source, monitor, parameter, unit, variant, .. } = labels;
        let is_monitor = self.is_reference || (self.has_presets && is_agency(source));
        let limits = match input.limits.get() {
            Some(limits) => limits.clone(),
            None => Limits::new(parameter, unit.unwrap_or_default(), &input.checks, self.interval_s, is_monitor),
        };
        if !self.has_presets && matches!((&input.parameter, &input.unit), (Label::Constant(_), Label::Constant(_))) {
            input.limits.get_or_init(|| limits.clone());
        }
        let mut series = Series {
            table,
            labels,
            instrument: monitor,
            alternative: (input.index, unit, variant),
            channel: None,
            limits,
            is_corrected: false,
            make: String::new(),
            readings: Vec::new(),
        };
        if is_monitor {
            return series;
        }
        series.make = makes::name(source, if self.has_presets { variant } else { Some(input.column.as_str()) });
        series.is_corrected = input.checks.correction.is_some() && parameter == "PM2.5";
        if let Some(first) = input.first_channel {
            series.alternative = (first, unit, None);
            series.channel = Some(if first == input.index { Channel::A } else { Channel::B });
        }
        if self.has_presets && source == PURPLEAIR {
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
        self.has_same_source(other) && self.instrument == other.instrument
    }

    /// Returns whether both are channels or alternatives of one instrument, and have periods of one kind.
    pub fn is_checked_with(&self, other: &Series<'a>) -> bool {
        self.has_same_instrument(other)
            && self.agency_alternative() == other.agency_alternative()
            && self.labels.daily == other.labels.daily
    }

    /// Returns `true` if both are known to have their values at the same times.
    pub fn has_same_times(&self, other: &Series<'_>) -> bool {
        self.readings.len() == other.readings.len()
            && self.readings.iter().zip(&other.readings).all(|(a, b)| a.has_same_times(b))
    }

    pub fn has_same_source(&self, other: &Series<'_>) -> bool {
        self.table == other.table && self.labels.source == other.labels.source
    }

    /// Returns whether this is a channel that the instrument may lack. Every PurpleAir sensor has channel A.
    pub fn may_be_absent(&self) -> bool {
        self.channel == Some(Channel::B) || (self.channel.is_some() && self.labels.source != PURPLEAIR)
    }

    /// Converts the readings and their limits to the unit `to`, unless theirs is unknown or measures something else.
    fn convert(&mut self, to: KnownUnit) {
        if self.labels.unit == Some(to.name) {
            return;
        }
        let Some(from) = self.labels.unit.and_then(KnownUnit::find) else { return };
        let Some(limits) = self.limits.converted(self.labels.parameter, from, to) else { return };
        self.limits = limits;
        self.labels.unit = Some(to.name);
        for reading in &mut self.readings {
            reading.value = from.convert(reading.value, to).unwrap_or(f64::NAN);
        }
    }

    /// Returns whether a row without a value matters. It shows that a channel is missing, or that an agency has a day.
    fn keeps_missing_values(&self) -> bool {
        self.channel.is_some() || self.limits.is_agency || self.labels.source == PURPLEAIR
    }

    /// Interprets the monitors and variants of the preset `purpleair`.
    fn describe_purpleair(&mut self) {
        let Labels { monitor, parameter, unit, variant, .. } = self.labels;
        for channel in [Channel::A, Channel::B] {
            if let Some(sensor) = monitor.and_then(|monitor| monitor.strip_suffix(channel.monitor_suffix())) {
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

/// Returns the variant of the series to which a reading of the preset `aqs-daily` belongs. The mean of a gas belongs with
/// its maximum, and a day that includes an exceptional event, such as smoke, with the days that had none.
fn aqs_daily_variant(variant: &str) -> &str {
    variant.trim_end_matches("; mean").trim_end_matches("; events included")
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
}
