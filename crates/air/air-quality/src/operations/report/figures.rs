//! Computes the figures of a report from the month's days and hours.

use std::collections::{BTreeMap, BTreeSet};

use overlay_air_rules::area::median;
use overlay_air_rules::daily::{Rules, Statistic};
use overlay_air_rules::limits::{DailyLimit, Limits, LimitsError};
use overlay_air_rules::month::{Month, weekday};
use overlay_air_rules::units::Unit;
use overlay_core::Date;
use overlay_core::jurisdiction::Jurisdiction;

use super::area::{Position, is_wide};
use super::days::{Day, Exceedance, SiteDays, by_date, count_above, site_days};
use super::doubts::{self, Doubt, DoubtfulDay};
use super::request::Request;
use super::rows::{Adjustments, DayRow, HourGroup};
use super::selection::{commonest_unit, descending, omit_by_status, scale_to, site_labels, site_names};
use crate::operations::calibration::{Calibration, format_utc};

/// The share of a period that a figure must cover to describe it, as for a quarter in 40 CFR 50, appendix N.
pub const COVERED_SHARE_MIN: f64 = 0.75;

/// The figures of one parameter in one month. Values are in `unit`, and dates and hours in local standard time.
///
/// Omitted sites are counted in `omitted_sites`, and contribute to no other field.
#[derive(Debug)]
pub struct Report {
    pub parameter: String,
    /// The unit of most daily values; empty if it is unknown.
    pub unit: String,
    /// The meaning of a daily value, as in the column `statistic` of `TABLE_daily`.
    pub statistic: Statistic,
    /// The daily statistic that all means average. It is the mean, except for amounts and published maxima.
    pub averaged: Statistic,
    pub rules: Rules,
    /// The mean of the days, each of which is the mean of its complete sites. A mean of medians could exceed every site's.
    pub mean: Option<f64>,
    /// An earlier month, and the rise of the mean since then at the sites that have most days of both.
    pub change: Option<(Month, f64)>,
    pub month: Month,
    /// Whether the month has ended at all sites.
    pub is_over: bool,
    pub time_zones: BTreeSet<String>,
    /// Whether the sites are too far apart for their median to describe them.
    pub is_wide: bool,
    /// The days of the month that have begun.
    pub days: Vec<Day>,
    pub limits: Vec<Exceedance>,
    /// From the highest `excess`. The sites without one follow, from the most complete.
    pub sites: Vec<Site>,
    /// The mean of the sites without a doubtful day, by the start of the hour.
    pub by_hour: [Option<f64>; 24],
    /// The mean of the daily medians of `averaged`, from Monday.
    pub by_weekday: [Option<f64>; 7],
    /// The number of hours with each status of `TABLE_checked`.
    pub statuses: BTreeMap<String, usize>,
    /// The use of each `calibration` of `TABLE_checked`.
    pub calibrated: BTreeMap<String, Calibrated>,
    /// The number of omitted sites by reason: `indoor`, `private`, `retired`, `not accepted` or `another unit`.
    pub omitted_sites: BTreeMap<&'static str, usize>,
    /// The number of daily values of the reported sites that have another unit or statistic.
    pub omitted_days: usize,
    /// The flags that touch the month, as the site's ID, channel, start, end and reason. Times are in UTC.
    pub flags: Vec<[String; 5]>,
    /// The rules that overrule the neighbours, in the form of `flags`.
    pub confirmations: Vec<[String; 5]>,
    /// The stored calibrations that touch the month, as the site's ID if any, start, end, model and reference.
    pub calibrations: Vec<[String; 5]>,
    /// Whether the declaration computes the parameter by an expression.
    pub is_computed: bool,
    /// The exact positions of the sites, which must not be shown.
    pub(super) visits: Vec<(String, Position)>,
}

/// The month at one site.
#[derive(Debug, Default)]
pub struct Site {
    /// The names in the month, the ID, or a number in an anonymous report.
    pub label: String,
    /// The amount by which the site is above the area's median on its own days; see [`Report::is_relative`]. It is `None`
    /// if those are too few, or lack much of the month's pollution.
    pub excess: Option<f64>,
    pub is_agency: bool,
    /// The mean and the maximum of the complete days.
    pub mean: Option<f64>,
    pub highest: Option<f64>,
    /// The complete days above each of the report's limits; `None` if no day has its statistic.
    pub days_above: Vec<Option<usize>>,
    pub complete_days: usize,
    pub usable_hours: usize,
    /// The usable hours that have a 90% interval, and the sums of the distances from their values to its ends.
    pub interval_hours: usize,
    pub total_below: f64,
    pub total_above: f64,
    /// The daily values that no figure includes, because the sensor was probably faulty.
    pub doubtful_days: Vec<DoubtfulDay>,
    pub id: String,
}

/// The sites and the usable hours to which a calibration applied.
#[derive(Debug, Default)]
pub struct Calibrated {
    pub sites: usize,
    pub hours: usize,
}

impl Report {
    pub(super) fn new(
        request: &Request,
        month: Month,
        mut days: Vec<DayRow>,
        mut hours: Vec<HourGroup>,
        adjustments: &Adjustments,
        doubts: &[Doubt],
        now_s: i64,
    ) -> Result<Report, LimitsError> {
        days.sort_by_key(|row| row.date);
        let mut omitted = BTreeMap::new();
        if !request.has_all_sites {
            omitted = omit_by_status(&mut days, &mut hours, adjustments);
        }
        let unit = commonest_unit(&days);
        let rules = Rules::new(&request.parameter, &unit).under(request.jurisdiction());
        scale_to(&unit, &mut days, &mut hours);
        hours.retain(|group| group.origin.unit == unit);

        let names = site_names(&days, &unit);
        for row in days.iter().filter(|row| !names.contains_key(&row.origin.site_id)) {
            omitted.insert(row.origin.site_id.clone(), "another unit");
        }
        days.retain(|row| names.contains_key(&row.origin.site_id));
        hours.retain(|group| names.contains_key(&group.origin.site_id));
        let time_zones = days.iter().map(|row| row.origin.time_zone.clone()).filter(|zone| !zone.is_empty()).collect();
        days.retain(|row| row.value.is_some());
        let count = days.len();
        let statistic = statistic_of(&days, &rules);
        days.retain(|row| row.origin.unit == unit && row.statistic == statistic.name());
        let mut doubtful = doubts::withhold(&mut days, &hours, doubts, &adjustments.flags);

        let west_s = hours.iter().map(|group| group.offset_s).min().unwrap_or(0);
        let east_s = hours.iter().map(|group| group.offset_s).max().unwrap_or(0);
        let begun_s = days.last().map_or(now_s + east_s, |row| row.date.unix_seconds().max(now_s + east_s));
        let by_site = site_days(&days, statistic, &rules);
        let mut area = Vec::new();
        for date in month.days().filter(|date| date.unix_seconds() <= begun_s) {
            area.push(Day::new(date, &by_site, &rules));
        }
        let limits = limits_of(request, &unit, month)?;
        let mut complete = by_site.values().flatten().filter(|day| day.is_complete);
        let has_means = complete.all(|day| day.exact(Statistic::Mean).is_some());
        let averaged = if has_means && statistic != Statistic::Sum { Statistic::Mean } else { statistic };
        let values = by_date(&by_site, averaged);
        let means = Vec::from_iter(values.values().filter_map(|sites| rules.kind.average(sites.iter().copied()).1));
        let medians = BTreeMap::from_iter(values.into_iter().map(|(date, sites)| (date, median(sites))));
        let mut visits = Vec::new();
        for row in &days {
            visits.extend(row.latitude.zip(row.longitude).map(|position| (row.origin.site_id.clone(), position)));
        }
        let mut report = Report {
            parameter: request.parameter.clone(),
            unit,
            statistic,
            averaged,
            rules,
            mean: rules.kind.average(means.into_iter()).1,
            change: None,
            month,
            is_over: now_s + west_s >= month.end().unix_seconds(),
            time_zones,
            is_wide: is_wide(&days),
            limits: limits
                .into_iter()
                .map(|(limit, is_chosen)| Exceedance::new(limit, is_chosen, &area, &by_site))
                .collect(),
            sites: Vec::new(),
            by_hour: [None; 24],
            by_weekday: std::array::from_fn(|index| {
                let days = medians.iter().filter(|(date, _)| weekday(**date) == index);
                rules.kind.average(days.map(|(_, median)| *median)).1
            }),
            days: area,
            statuses: BTreeMap::new(),
            calibrated: BTreeMap::new(),
            omitted_sites: BTreeMap::new(),
            omitted_days: count - days.len(),
            flags: Vec::new(),
            confirmations: Vec::new(),
            calibrations: Vec::new(),
            visits,
            is_computed: false,
        };
        for reason in omitted.into_values() {
            *report.omitted_sites.entry(reason).or_default() += 1;
        }
        report.add_sites(&names, &by_site, &medians);
        for site in &mut report.sites {
            site.doubtful_days = doubtful.remove(&site.id).unwrap_or_default();
        }
        report.count_hours(&hours);
        let start = format_utc(month.first().unix_seconds() - east_s);
        let end = format_utc(month.end().unix_seconds() - west_s);
        report.add_adjustments(adjustments, &start, &end, request.is_anonymous);
        Ok(report)
    }

    /// Returns the number of days on which the area has a value.
    pub fn rated_days(&self) -> usize {
        self.days.iter().filter(|day| day.value.is_some()).count()
    }

    /// Returns the sites that have a complete day. No other enters a daily figure.
    pub fn contributors(&self) -> impl Iterator<Item = &Site> {
        self.sites.iter().filter(|site| site.complete_days > 0)
    }

    /// Returns whether the `excess` of a site is a percentage. Otherwise it is a difference, as temperatures need.
    pub fn is_relative(&self) -> bool {
        self.unit.parse::<Unit>().is_ok()
    }

    /// Returns the limit that gives the verdict: the one that the month is furthest above, if possible of those chosen.
    pub fn lead(&self) -> Option<&Exceedance> {
        let standing = |row: &Exceedance| (row.compared_days > 0, row.is_chosen, row.any_site_days > 0);
        self.limits.iter().max_by(|a, b| standing(a).cmp(&standing(b)).then(a.distance().total_cmp(&b.distance())))
    }

    /// Returns whether a site was above the limit that leads, or a chosen one, even if only on an incomplete day.
    pub fn is_possibly_above(&self) -> bool {
        let mut rows = self.limits.iter().filter(|row| row.is_chosen).chain(self.lead());
        rows.any(|row| row.any_site_days + row.incomplete_site_days > 0)
    }

    /// Returns whether a site has most days of the whole month.
    pub(super) fn covers_month(&self, site: &Site) -> bool {
        site.complete_days as f64 >= COVERED_SHARE_MIN * self.month.days().count() as f64
    }

    /// Returns the rise of the mean since an `earlier` report, at the sites that cover both months.
    pub(super) fn rise_since(&self, earlier: &Report) -> Option<f64> {
        if earlier.unit != self.unit || earlier.averaged != self.averaged {
            return None;
        }
        let mut rises = Vec::new();
        for now in self.sites.iter().filter(|site| self.covers_month(site)) {
            if let Some(then) = earlier.sites.iter().find(|site| site.id == now.id && earlier.covers_month(site)) {
                rises.push(now.mean? - then.mean?);
            }
        }
        (!rises.is_empty()).then(|| rises.iter().sum::<f64>() / rises.len() as f64)
    }

    /// Returns whether hours were flagged or calibrated by rules that are not listed. A token for a single table reads
    /// its views, but not the tables of its rules.
    pub fn has_unlisted_rules(&self) -> bool {
        let is_flagged = self.statuses.contains_key("flagged");
        let is_calibrated = self.calibrated.keys().any(|name| name.starts_with("linear"));
        (is_flagged && self.flags.is_empty()) || (is_calibrated && self.calibrations.is_empty())
    }

    /// Adds the sites. `medians` are the area's days, in the statistic that is averaged.
    fn add_sites(&mut self, names: &BTreeMap<String, String>, by_site: &SiteDays, medians: &BTreeMap<Date, f64>) {
        for (id, label) in site_labels(names) {
            let days = by_site.get(&id).map(Vec::as_slice).unwrap_or_default();
            let complete = days.iter().filter(|day| day.is_complete);
            let values: Vec<f64> = complete.clone().map(|day| day.value).collect();
            let (_, mean) = self.rules.kind.average(complete.clone().filter_map(|day| day.exact(self.averaged)));
            let days_above = self.limits.iter().map(|row| count_above(complete.clone(), &row.limit)).collect();
            let same_days = Vec::from_iter(complete.filter_map(|day| medians.get(&day.date).copied()));
            self.sites.push(Site {
                id,
                label,
                excess: mean.and_then(|mean| self.excess(mean, &same_days, medians)),
                mean,
                highest: values.iter().copied().reduce(f64::max),
                days_above,
                complete_days: values.len(),
                ..Site::default()
            });
        }
        self.sites.sort_by(|a, b| {
            let by_days = b.complete_days.cmp(&a.complete_days);
            descending(a.excess, b.excess).then(by_days).then(descending(a.mean, b.mean))
        });
    }

    /// Returns the [`Site::excess`] of a site with a `mean`, on whose days the area had the values `same_days`.
    fn excess(&self, mean: f64, same_days: &[f64], medians: &BTreeMap<Date, f64>) -> Option<f64> {
        if (same_days.len() as f64) < COVERED_SHARE_MIN * medians.len() as f64 {
            return None;
        }
        let area = self.rules.kind.average(same_days.iter().copied()).1?;
        if !self.is_relative() {
            return Some(mean - area);
        }
        // Sites differ by other factors in smoke than in clean air, so one that missed the smoke cannot be compared.
        let has_pollution = same_days.iter().sum::<f64>() >= COVERED_SHARE_MIN * medians.values().sum::<f64>();
        (has_pollution && area > 0.0).then(|| 100.0 * (mean / area - 1.0))
    }

    fn count_hours(&mut self, hours: &[HourGroup]) {
        let mut sites: BTreeMap<String, &mut Site> =
            self.sites.iter_mut().map(|site| (site.id.clone(), site)).collect();
        let mut calibrated_sites = BTreeSet::new();
        for group in hours {
            let Some(site) = sites.get_mut(&group.origin.site_id) else { continue };
            site.is_agency |= group.is_agency;
            site.usable_hours += group.usable;
            site.interval_hours += group.with_interval;
            site.total_below += group.total_below;
            site.total_above += group.total_above;
            *self.statuses.entry(group.status.clone()).or_default() += group.hours;
            if group.usable > 0 && !group.calibration.is_empty() {
                let calibrated = self.calibrated.entry(group.calibration.clone()).or_default();
                calibrated.hours += group.usable;
                calibrated.sites += usize::from(calibrated_sites.insert((&group.calibration, &group.origin.site_id)));
            }
        }
    }

    /// Adds the flags and calibrations of the reported sites that apply between two times in RFC 3339.
    fn add_adjustments(&mut self, adjustments: &Adjustments, start: &str, end: &str, is_anonymous: bool) {
        let site_ids = BTreeSet::from_iter(self.sites.iter().map(|site| site.id.as_str()));
        // Times in UTC sort as their text does, and an empty one is no limit.
        let touches_month = |from: &str, to: &str| from < end && (to.is_empty() || to > start);
        for row in &adjustments.flags {
            let [site_id, from, to, reason, channel] =
                [&row.site_id, &row.from_utc, &row.to_utc, &row.reason, &row.channel].map(or_empty);
            if site_ids.contains(site_id) && touches_month(from, to) {
                // A channel may be the ID of a monitor.
                let [channel, reason] = if is_anonymous { ["", "withheld"] } else { [channel, reason] };
                let rules = if row.is_confirmation() { &mut self.confirmations } else { &mut self.flags };
                rules.push([site_id, channel, from, to, reason].map(str::to_owned));
            }
        }
        // The lines of a make change daily, and are only counted.
        for row in adjustments.calibrations.iter().filter(|row| row.make.is_none()) {
            let [site_id, from, to, table, site] =
                [&row.site_id, &row.from_utc, &row.to_utc, &row.reference_table, &row.reference_site].map(or_empty);
            if (site_id.is_empty() || site_ids.contains(site_id)) && touches_month(from, to) {
                let is_hidden = is_anonymous || adjustments.hidden_sites.iter().any(|hidden| hidden.site_id == site);
                let reference = if is_hidden || site.is_empty() { table } else { &format!("{table}:{site}") };
                self.calibrations.push([site_id, from, to, &describe_model(row), reference].map(str::to_owned));
            }
        }
    }
}

/// Returns the limits of the request, or else WHO's, the jurisdiction's and the user's own that are in force in `month`.
/// Each comes with [`Exceedance::is_chosen`].
fn limits_of(request: &Request, unit: &str, month: Month) -> Result<Vec<(DailyLimit, bool)>, LimitsError> {
    let (year, _, _) = month.first().ymd();
    let mut guidelines = Vec::new();
    let mut chosen = request.limits.clone();
    if chosen.is_empty() {
        chosen = Limits::new(request.jurisdiction(), &request.own_limits)?.daily(&request.parameter, unit, year.into());
        if request.jurisdiction() != Jurisdiction::Who {
            guidelines = Limits::new(Jurisdiction::Who, "")?.daily(&request.parameter, unit, year.into());
        }
    }
    let guidelines = guidelines.into_iter().map(|limit| (limit, false));
    Ok(guidelines.chain(chosen.into_iter().map(|limit| (limit, true))).collect())
}

/// Returns the jurisdiction's statistic, unless the days were published only with another.
fn statistic_of(days: &[DayRow], rules: &Rules) -> Statistic {
    let mut candidates = [rules.statistic, Statistic::Mean, Statistic::Max1Hour].into_iter();
    candidates.find(|statistic| days.iter().any(|row| row.statistic == statistic.name())).unwrap_or(rules.statistic)
}

fn or_empty(text: &Option<String>) -> &str {
    text.as_deref().unwrap_or_default()
}

/// Returns the equation of a linear model, or the name of another.
fn describe_model(calibration: &Calibration) -> String {
    let model = or_empty(&calibration.model);
    if model != "linear" {
        return model.to_owned();
    }
    let mut text = format!("{:.4}", calibration.intercept.unwrap_or(0.0));
    for (factor, input) in [(calibration.slope, "raw"), (calibration.humidity_slope, "humidity")] {
        if let Some(factor) = factor {
            text += &format!(" {} {:.4} × {input}", if factor < 0.0 { '-' } else { '+' }, factor.abs());
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::report::rows::{HiddenSite, Origin};
    use overlay_air_rules::HOUR_S;

    fn day(site_id: &str, site_status: &str, day: u8, value: f64) -> DayRow {
        let origin = Origin {
            site_id: site_id.to_owned(),
            site_status: site_status.to_owned(),
            unit: "UG/M3".to_owned(),
            ..Origin::default()
        };
        let date = Date::new(2024, 6, day).unwrap();
        let statistic = "mean".to_owned();
        DayRow {
            origin,
            date,
            is_complete: true,
            value: Some(value),
            mean: None,
            max_hour: None,
            statistic,
            latitude: None,
            longitude: None,
            distance_km: None,
        }
    }

    fn june(days: Vec<DayRow>, hours: Vec<HourGroup>, adjustments: &Adjustments, now_s: i64) -> Report {
        let request = Request { parameter: "PM2.5".to_owned(), ..Request::default() };
        Report::new(&request, "2024-06".parse().unwrap(), days, hours, adjustments, &[], now_s).unwrap()
    }

    fn july_s() -> i64 {
        Date::new(2024, 7, 1).unwrap().unix_seconds()
    }

    #[test]
    fn omits_a_site_that_is_private_at_any_time_but_keeps_the_past_of_a_retired_one() {
        let days = vec![
            day("retires", "outdoor", 1, 10.0),
            day("retires", "retired", 2, 900.0),
            day("retired", "retired", 1, 900.0),
            day("private at noon", "outdoor", 1, 900.0),
            day("indoor now", "outdoor", 1, 900.0),
        ];
        let noon = HourGroup { origin: day("private at noon", "private", 1, 0.0).origin, ..HourGroup::default() };
        let hidden_sites =
            vec![HiddenSite { site_id: "indoor now".to_owned(), reason: "indoor".to_owned(), has_list: true }];
        let report = june(days, vec![noon], &Adjustments { hidden_sites, ..Adjustments::default() }, july_s());
        assert_eq!(report.omitted_sites, BTreeMap::from([("indoor", 1), ("private", 1), ("retired", 1)]));
        assert_eq!((report.sites.len(), report.mean, report.limits[0].any_site_days), (1, Some(10.0), 0));
    }

    #[test]
    fn averages_complete_instruments_and_counts_what_it_cannot_compare() {
        let mut other_unit = day("b", "outdoor", 1, 0.5);
        other_unit.origin.unit = "PPB".to_owned();
        let days = vec![
            day("a", "outdoor", 1, 10.0),
            day("a", "outdoor", 1, 20.0),
            DayRow { is_complete: false, ..day("a", "outdoor", 1, 900.0) },
            DayRow { statistic: String::new(), ..day("a", "outdoor", 2, 900.0) },
            other_unit,
        ];
        let report = june(days, Vec::new(), &Adjustments::default(), july_s());
        assert_eq!((report.mean, report.limits[0].area_days, report.omitted_days), (Some(15.0), 0, 1));
        assert_eq!(report.omitted_sites, BTreeMap::from([("another unit", 1)]));
    }

    #[test]
    fn the_area_never_averages_more_than_its_worst_site() {
        // The sites take turns in clean air, so every median is 90.
        let mut days = Vec::new();
        for (site, clean) in [("a", 1), ("b", 2), ("c", 3)] {
            days.extend((1..=3).map(|date| day(site, "outdoor", date, if date == clean { 0.0 } else { 90.0 })));
        }
        let report = june(days, Vec::new(), &Adjustments::default(), july_s());
        assert_eq!([report.mean, report.sites[0].mean], [Some(60.0); 2]);
    }

    #[test]
    fn omits_the_day_in_which_a_site_retires() {
        let days = vec![day("a", "outdoor", 1, 10.0), day("a", "outdoor", 2, 900.0)];
        let retired = day("a", "retired", 2, 0.0);
        let evening = HourGroup { origin: retired.origin, first_day: Some(retired.date), ..HourGroup::default() };
        assert_eq!(june(days, vec![evening], &Adjustments::default(), july_s()).mean, Some(10.0));
    }

    #[test]
    fn converts_multiples_of_the_commonest_unit() {
        let mut milligrams = day("b", "outdoor", 1, 0.5);
        milligrams.origin.unit = "MG/M3".to_owned();
        let hour =
            HourGroup { origin: milligrams.origin.clone(), usable: 2, total_above: 0.25, ..HourGroup::default() };
        let days = vec![day("a", "outdoor", 1, 10.0), day("a", "outdoor", 2, 10.0), milligrams];
        let report = june(days, vec![hour], &Adjustments::default(), july_s());
        assert_eq!((report.days[0].highest, report.sites[1].total_above), (Some(500.0), 250.0));
        assert!(report.omitted_sites.is_empty());
    }

    #[test]
    fn a_renamed_site_has_all_its_names() {
        let mut days = Vec::new();
        for (date, name) in [(4, "Freeway"), (1, ""), (2, "Park"), (3, "Park")] {
            let mut row = day("a", "outdoor", date, 10.0);
            row.origin.site_name = name.to_owned();
            days.push(row);
        }
        assert_eq!(june(days, Vec::new(), &Adjustments::default(), july_s()).sites[0].label, "Park / Freeway");
    }

    #[test]
    fn notices_rules_that_it_cannot_list() {
        for (status, calibration, expected) in [("ok", "epa", false), ("flagged", "", true), ("ok", "linear", true)] {
            let row = day("a", "outdoor", 1, 10.0);
            let hour = HourGroup {
                origin: row.origin.clone(),
                status: status.to_owned(),
                calibration: calibration.to_owned(),
                usable: 1,
                ..HourGroup::default()
            };
            let report = june(vec![row], vec![hour], &Adjustments::default(), july_s());
            assert_eq!(report.has_unlisted_rules(), expected, "{status} {calibration}");
        }
    }

    #[test]
    fn a_month_ends_in_the_time_of_its_sites() {
        for (offset_h, now_h, is_over, begun_days) in [(-8, 7, false, 30), (12, -12, true, 30), (12, -37, false, 29)] {
            let row = day("a", "outdoor", 1, 10.0);
            let hour = HourGroup { origin: row.origin.clone(), offset_s: offset_h * HOUR_S, ..HourGroup::default() };
            let report = june(vec![row], vec![hour], &Adjustments::default(), july_s() + now_h * HOUR_S);
            assert_eq!((report.is_over, report.days.len()), (is_over, begun_days), "{offset_h} {now_h}");
        }
    }

    fn ranking(days: Vec<DayRow>) -> Vec<(String, bool)> {
        let report = june(days, Vec::new(), &Adjustments::default(), july_s());
        report.sites.into_iter().map(|site| (site.label, site.excess.is_some())).collect()
    }

    #[test]
    fn ranks_a_site_with_three_quarters_of_the_rated_days() {
        let mut days: Vec<DayRow> = (6..=20).map(|date| day("a", "outdoor", date, 5.0)).collect();
        days.extend((1..=14).map(|date| day("b", "outdoor", date, 5.0)));
        assert_eq!(ranking(days), [("a".to_owned(), true), ("b".to_owned(), false)]);
    }

    #[test]
    fn ranks_sites_on_the_same_days_unless_they_missed_the_smoke() {
        let mut days = Vec::new();
        for (site, share, dates) in [("a", 1.05, 1..=30), ("b", 1.0, 1..=30), ("c", 0.92, 7..=30), ("d", 2.0, 1..=25)] {
            days.extend(dates.map(|date| day(site, "outdoor", date, share * if date > 25 { 100.0 } else { 4.0 })));
        }
        let expected = [("a", true), ("b", true), ("c", true), ("d", false)];
        assert_eq!(ranking(days), expected.map(|(site, is_ranked)| (site.to_owned(), is_ranked)));
    }

    #[test]
    fn a_day_counts_the_same_however_many_sites_it_had() {
        let mut days = vec![day("a", "outdoor", 1, 10.0), DayRow { is_complete: false, ..day("e", "outdoor", 1, 9.0) }];
        days.extend(["a", "b", "c", "d"].map(|site| day(site, "outdoor", 2, 90.0)));
        let report = june(days, Vec::new(), &Adjustments::default(), july_s());
        assert_eq!((report.mean, report.contributors().count()), (Some(50.0), 4));
    }

    #[test]
    fn a_site_that_joins_makes_no_change() {
        let month = |sites: &[(&str, f64, u8)]| {
            let mut days = Vec::new();
            for &(site, value, last) in sites {
                days.extend((1..=last).map(|date| day(site, "outdoor", date, value)));
            }
            june(days, Vec::new(), &Adjustments::default(), july_s())
        };
        let now = month(&[("a", 8.0, 30), ("b", 90.0, 30), ("c", 90.0, 30)]);
        assert_eq!(now.rise_since(&month(&[("a", 10.0, 23), ("b", 1.0, 22)])), Some(-2.0));
        assert_eq!(now.rise_since(&month(&[("a", 10.0, 22)])), None);
    }
}
