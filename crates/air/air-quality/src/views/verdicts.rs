//! Compares the hours of all sites by the rule of [`neighbours`], and holds the verdicts for the checked views.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock, PoisonError, RwLock};

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{DataType, TimestampSecondType};
use datafusion::common::Result;
use overlay_air_rules::checks::{Status, Window};
use overlay_air_rules::neighbours::{self, Hour, Level, Role, Scale, Verdict};
use overlay_air_rules::site_status::SiteStatus;
use overlay_air_rules::{DAY_S, HOUR_S};
use overlay_core::TableSchema;
use overlay_core::pinned_table::PinnedTable;
use overlay_core::quote::identifier;
use overlay_core::table::{ColumnDef, ColumnRole, Granularity, TableDefinition, dictionary_type};
use overlay_engine::summary::{ComparedDay, push_part, take_part};
use overlay_planner::tables::comparison::Comparer;

use super::averaging::text;
use crate::functions::scalar::{finite, instant_type};
use crate::model::layout::Layout;
use crate::model::lookups::FlagRules;

/// The hours without a value for which a site keeps its verdict. A rolling hour may be complete although the clock hour
/// in which it starts is not.
const CARRIED_HOURS: i64 = 2;

/// The time before an hour whose hours its verdict depends on.
pub const LOOK_BACK_S: i64 = neighbours::LOOK_BACK_S + CARRIED_HOURS * HOUR_S;

/// A sensor that was too low is shown at once when it has risen by this factor, and above this level. For PM2.5, that is
/// unhealthy air in µg/m³.
const RISE_FACTOR: f32 = 8.0;
const RISEN_LEVEL: f32 = 55.5;

/// The rows from which a table is compared in advance. A statement that compares a smaller one is short enough.
const ADVANCE_ROWS_MIN: u64 = 1 << 19;

/// The length of an encoded [`Finding`].
const FINDING_BYTES: usize = 18;

/// The verdicts, in the order of their codes.
const VERDICTS: [Verdict; 4] = [Verdict::TooHigh, Verdict::TooLow, Verdict::ChannelA, Verdict::ChannelB];

/// The columns of the checked hours that are compared.
pub static COMPARED: LazyLock<TableSchema> = LazyLock::new(|| {
    let mut columns = Vec::new();
    for name in ["site_id", "parameter", "unit", "site_status", "status"] {
        columns.push(ColumnDef::new(name, dictionary_type(), ColumnRole::Field));
    }
    for name in ["latitude", "longitude", "uncalibrated", "channel_a", "channel_b"] {
        columns.push(ColumnDef::new(name, DataType::Float64, ColumnRole::Field));
    }
    columns.push(ColumnDef::new("is_agency", DataType::Boolean, ColumnRole::Field));
    columns.push(ColumnDef::new("start", instant_type(), ColumnRole::Time));
    let definition = TableDefinition { columns, granularity: Some(Granularity::Day), ..TableDefinition::default() };
    TableSchema::new(definition).expect("the definition is valid")
});

/// The verdicts that one part of a view needs.
#[derive(Debug)]
pub struct Verdicts {
    /// The days of UTC that have any. Each has two [parts](push_part) for a site and parameter: their [`key`], and their
    /// ascending findings.
    days: RwLock<BTreeMap<i64, ComparedDay>>,
    /// The rules with which an operator overrules them.
    flags: Option<Arc<FlagRules>>,
}

/// The verdict on a clock hour of a site.
#[derive(Debug, Clone, Copy)]
pub struct Finding {
    start_s: i64,
    verdict: Verdict,
    /// The level that was judged.
    level: Level,
    /// Whether that is the level of an earlier hour.
    is_carried: bool,
}

/// Returns a statement for each large network of sensors among `tables`. It compares the days whose verdicts are not cached.
pub fn comparing_statements(tables: &[PinnedTable]) -> BTreeSet<String> {
    let mut statements = BTreeSet::new();
    for table in tables.iter().filter(|table| table.is_current_table() && table.rows() >= ADVANCE_ROWS_MIN) {
        if Layout::of(&table.schema).is_some_and(|layout| !layout.is_reference) {
            let network = table.network.as_ref().map_or(&*table.name, |network| &network.name);
            let view = format!("{network}_checked");
            // All sites are compared, although none is selected. `now()` keeps the statement out of the cache of results.
            statements.insert(format!("SELECT now() FROM {} WHERE site_id = '' LIMIT 1", identifier(&view)));
        }
    }
    statements
}

impl Verdicts {
    pub fn new(flags: Option<Arc<FlagRules>>) -> Verdicts {
        Verdicts { days: RwLock::default(), flags }
    }

    /// Returns the ascending findings for the windows that start from `first_s` to `last_s`, unless they are overruled.
    ///
    /// # Errors
    /// Fails if the flags have not been loaded.
    pub fn of(&self, site: &str, parameter: &str, first_s: i64, last_s: i64) -> Result<Vec<Finding>> {
        let key = key(site, parameter);
        let days = self.days.read().unwrap_or_else(PoisonError::into_inner);
        let needed = days.range(first_s.div_euclid(DAY_S) - 1..=last_s.div_euclid(DAY_S));
        let mut findings = Vec::new();
        for finding in needed.filter_map(|(_, day)| find_encoded(day, &key)).flatten().filter_map(Finding::decode) {
            if let Some(flags) = &self.flags
                && matches!(finding.verdict, Verdict::TooHigh | Verdict::TooLow)
                && flags.is_confirmed(site, parameter, finding.start_s..finding.start_s + HOUR_S)?
            {
                continue;
            }
            findings.push(finding);
        }
        Ok(findings)
    }
}

impl Finding {
    /// Returns the one of the ascending `findings` in whose hour `window` starts. For a rolling hour, that is the last
    /// clock hour that has ended.
    pub fn at(findings: &[Finding], window: Window) -> Option<&Finding> {
        let finding = findings[..findings.partition_point(|it| it.start_s <= window.start)].last()?;
        let offset_s = window.start - finding.start_s;
        if offset_s >= HOUR_S || (finding.is_carried && offset_s == 0) {
            return None;
        }
        Some(finding)
    }

    /// Returns the verdict on an instrument of the site that has `level`. That differs from the judged level in a
    /// rolling hour, and if the site has several instruments.
    pub fn verdict_on(&self, level: Level) -> Option<Verdict> {
        let applies = match (self.level, level) {
            (Level::One(judged), Level::One(own)) => {
                self.verdict == Verdict::TooHigh || own < RISEN_LEVEL.max(RISE_FACTOR * judged)
            }
            (Level::Channels([judged_a, judged_b]), Level::Channels([a, b])) => (judged_a < judged_b) == (a < b),
            _ => false,
        };
        applies.then_some(self.verdict)
    }

    /// Appends [`FINDING_BYTES`] bytes. A single level has NaN in place of channel B.
    fn encode(&self, bytes: &mut Vec<u8>) {
        let levels = match self.level {
            Level::One(value) => [value, f32::NAN],
            Level::Channels(channels) => channels,
        };
        bytes.extend([self.verdict as u8, self.is_carried.into()]);
        bytes.extend(self.start_s.to_le_bytes());
        bytes.extend(levels.map(f32::to_le_bytes).as_flattened());
    }

    fn decode([verdict, is_carried, rest @ ..]: &[u8; FINDING_BYTES]) -> Option<Finding> {
        let (start, levels) = rest.split_first_chunk()?;
        let [a, b] = [levels.first_chunk()?, levels.last_chunk()?].map(|level| f32::from_le_bytes(*level));
        Some(Finding {
            start_s: i64::from_le_bytes(*start),
            verdict: *VERDICTS.get(usize::from(*verdict))?,
            level: if b.is_nan() { Level::One(a) } else { Level::Channels([a, b]) },
            is_carried: *is_carried != 0,
        })
    }
}

impl Comparer for Verdicts {
    fn compare(&self, rows: &RecordBatch, days: &[i64]) -> Result<Vec<ComparedDay>> {
        let mut results = vec![Vec::new(); days.len()];
        for (parameter, sites) in read_hours(rows.columns()) {
            let (ids, mut hours): (Vec<&str>, Vec<Vec<Hour>>) = sites.into_iter().unzip();
            for of_site in &mut hours {
                of_site.sort_by_key(|hour| hour.start_s);
            }
            for (site, verdicts) in neighbours::judge(parameter, &hours).iter().enumerate() {
                let day_of = |finding: &Finding| finding.start_s.div_euclid(DAY_S);
                for findings in to_findings(&hours[site], verdicts).chunk_by(|a, b| day_of(a) == day_of(b)) {
                    let Ok(day) = days.binary_search(&day_of(&findings[0])) else { continue };
                    add_findings(&mut results[day], &key(ids[site], parameter), findings);
                }
            }
        }
        Ok(results.into_iter().map(ComparedDay::from).collect())
    }

    fn accept(&self, day: i64, findings: &ComparedDay) {
        if !findings.is_empty() {
            self.days.write().unwrap_or_else(PoisonError::into_inner).insert(day, Arc::clone(findings));
        }
    }
}

/// Returns the hours that can be compared, by parameter and site, given the columns of [`COMPARED`].
fn read_hours(columns: &[ArrayRef]) -> BTreeMap<&str, BTreeMap<&str, Vec<Hour>>> {
    let mut all = BTreeMap::<&str, BTreeMap<&str, Vec<Hour>>>::new();
    let count = columns[0].len();
    let mut next = 0;
    while next < count {
        let first = next;
        let labels = read_labels(columns, first);
        next = (first + 1..count).find(|row| read_labels(columns, *row) != labels).unwrap_or(count);
        let [Some(site), Some(parameter), unit, status] = labels else { continue };
        let Some(scale) = Scale::of(parameter, unit.unwrap_or_default()) else { continue };
        let status = status.and_then(SiteStatus::from_stored).unwrap_or_default();
        let hours = all.entry(parameter).or_default().entry(site).or_default();
        hours.extend((first..next).filter_map(|row| read_hour(columns, row, scale, status)));
    }
    all
}

/// Returns the site, the parameter, the unit and the status of the site.
fn read_labels(columns: &[ArrayRef], row: usize) -> [Option<&str>; 4] {
    std::array::from_fn(|column| text(&columns[column], row))
}

fn read_hour(columns: &[ArrayRef], row: usize, scale: Scale, site_status: SiteStatus) -> Option<Hour> {
    let [.., status, latitude, longitude, uncalibrated, a, b, is_agency, start] = columns else { return None };
    let [latitude, longitude, uncalibrated, a, b] =
        [latitude, longitude, uncalibrated, a, b].map(|column| finite(column.as_primitive(), row));
    let level = match uncalibrated {
        Some(mean) => Level::One(scale.apply(mean)),
        None if text(status, row)? == Status::ChannelsDisagree.name() => {
            Level::Channels([scale.apply(a?), scale.apply(b?)])
        }
        None => return None,
    };
    Some(Hour {
        start_s: start.as_primitive::<TimestampSecondType>().value(row),
        latitude: latitude? as f32,
        longitude: longitude? as f32,
        role: Role::of(site_status, is_agency.as_boolean().value(row))?,
        level,
        has_failed_channel: text(status, row) == Some(Status::OneChannel.name()),
    })
}

/// Joins the `verdicts` of a site with its `hours`, and carries each into the gap that follows it.
fn to_findings(hours: &[Hour], verdicts: &[(i64, Verdict)]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for &(judged_s, verdict) in verdicts {
        let Ok(index) = hours.binary_search_by_key(&judged_s, |hour| hour.start_s) else { continue };
        let next_s = hours.get(index + 1).map_or(i64::MAX, |hour| hour.start_s);
        for age in 0..=CARRIED_HOURS {
            let start_s = judged_s + age * HOUR_S;
            if start_s < next_s {
                findings.push(Finding { start_s, verdict, level: hours[index].level, is_carried: age > 0 });
            }
        }
    }
    findings
}

/// Identifies the findings of a site in a day. No compared parameter has a space in its name.
fn key(site: &str, parameter: &str) -> String {
    format!("{parameter} {site}")
}

fn add_findings(day: &mut Vec<u8>, key: &str, findings: &[Finding]) {
    let mut encoded = Vec::new();
    findings.iter().for_each(|finding| finding.encode(&mut encoded));
    push_part(day, key.as_bytes());
    push_part(day, &encoded);
}

fn find_encoded<'a>(mut day: &'a [u8], key: &str) -> Option<&'a [[u8; FINDING_BYTES]]> {
    loop {
        let is_match = take_part(&mut day)? == key.as_bytes();
        let findings = take_part(&mut day)?;
        if is_match {
            return Some(findings.as_chunks().0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(hours: &[i64], level: Level, verdict: Verdict) -> Vec<Finding> {
        let first =
            Hour { start_s: 0, latitude: 45.0, longitude: 9.0, role: Role::Sensor, level, has_failed_channel: false };
        to_findings(&Vec::from_iter(hours.iter().map(|hour| Hour { start_s: hour * HOUR_S, ..first })), &[(0, verdict)])
    }

    fn is_judged(findings: &[Finding], start: i64) -> bool {
        Finding::at(findings, Window { start, end: start + HOUR_S, utc: start, local: start, row: 0 }).is_some()
    }

    #[test]
    fn rolling_hours_keep_a_verdict_until_the_next_clock_hour_has_a_value() {
        let starts = [-1, 0, HOUR_S - 1, HOUR_S, 3 * HOUR_S - 1, 3 * HOUR_S + 1];
        let recovered = findings(&[0, 1], Level::One(900.0), Verdict::TooHigh);
        assert_eq!(starts.map(|start| is_judged(&recovered, start)), [false, true, true, false, false, false]);
        let interrupted = findings(&[0, 5], Level::One(900.0), Verdict::TooHigh);
        assert_eq!(starts.map(|start| is_judged(&interrupted, start)), [false, true, true, false, true, false]);
    }

    #[test]
    fn findings_of_each_site_survive_their_encoding() {
        let levels = [Level::One(900.5), Level::One(-0.25), Level::Channels([1.5, 90.0]), Level::Channels([7.0, 0.0])];
        let all = Vec::from_iter(levels.into_iter().zip(VERDICTS).map(|(level, it)| findings(&[0], level, it)));
        let sites = ["a", "a b", "", "é"];
        let mut day = Vec::new();
        for (site, findings) in sites.iter().zip(&all) {
            add_findings(&mut day, &key(site, "PM2.5"), findings);
        }
        let verdicts = Verdicts::new(None);
        verdicts.accept(0, &day.into());
        for (site, expected) in sites.iter().zip(&all) {
            assert_eq!(format!("{:?}", verdicts.of(site, "PM2.5", 0, 0).unwrap()), format!("{expected:?}"));
            assert!(verdicts.of(site, "PM10", 0, 0).unwrap().is_empty());
        }
    }

    #[test]
    fn low_verdict_does_not_hide_smoke() {
        let low = findings(&[0], Level::One(0.5), Verdict::TooLow)[0];
        assert_eq!([55.0, 56.0].map(|level| low.verdict_on(Level::One(level))), [Some(Verdict::TooLow), None]);
    }

    #[test]
    fn channel_is_chosen_only_for_the_judged_disagreement() {
        let chosen = findings(&[0], Level::Channels([10.0, 90.0]), Verdict::ChannelA)[0];
        let levels = [Level::Channels([12.0, 80.0]), Level::Channels([80.0, 12.0]), Level::One(12.0)];
        assert_eq!(levels.map(|level| chosen.verdict_on(level)), [Some(Verdict::ChannelA), None, None]);
    }
}
