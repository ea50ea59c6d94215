//! Computes the figures of a year from its rows.

use std::collections::{BTreeMap, BTreeSet};

use overlay_air_rules::annual::Verdict;
use overlay_air_rules::names::unit_symbol;
use overlay_air_rules::trend::MonthlyMeans;
use overlay_core::jurisdiction::Jurisdiction;

use super::history::{History, Series, combine};
use super::rows::{Rows, StatisticRow};
use crate::operations::report::area::Cells;
use crate::operations::report::request::Request;
use crate::operations::report::rows::HiddenSite;
use crate::operations::report::selection::{descending, site_labels};
use crate::operations::report::wind::Wind;

/// The share of the most complete site's data that another needs, so that both describe nearly the same days.
const COMPARABLE_SHARE_MIN: f64 = 0.9;
/// The factor by which another statistic must be further from its limit than the mean, to be shown in its place.
const MEAN_PREFERENCE: f64 = 2.0;
/// The statistics that are the mean of a year.
const PLAIN_MEAN: &str = "annual mean";
const WEIGHTED_MEAN: &str = "weighted annual mean";

/// The figures of one year. Of the omitted sites, it holds only their number.
#[derive(Debug, Default)]
pub struct YearReport {
    pub table: String,
    pub year: u16,
    pub jurisdiction: Jurisdiction,
    /// Whether the jurisdiction applies only because nobody has chosen one.
    pub has_default_rules: bool,
    pub is_over: bool,
    /// The time of the report, in RFC 3339.
    pub created_utc: String,
    pub cells: Cells,
    /// The number of indoor, retired and unlisted sites that are left out.
    pub omitted_sites: usize,
    /// Whether the report may show sites that have not been accepted.
    pub is_internal: bool,
    pub has_sensors: bool,
    /// The parameters that have a limit of the network's own, but no readings.
    pub unmeasured: BTreeSet<String>,
    /// From the worst.
    pub pollutants: Vec<Pollutant>,
}

/// The figures of one parameter.
#[derive(Debug, Default)]
pub struct Pollutant {
    pub parameter: String,
    pub comparisons: Vec<Comparison>,
    /// The labels and problems of the sensors that were probably faulty. The fields below leave them out.
    pub doubts: Vec<[String; 2]>,
    /// The unit of the fields below.
    pub unit: String,
    /// The statistic of their days, unless it is the mean.
    pub peak: Option<String>,
    /// In the order of the comparison that [leads](Pollutant::lead).
    pub sites: Vec<Site>,
    /// The combined months, and the number of the sites that they include.
    pub area: MonthlyMeans,
    pub area_sites: usize,
    /// Present for the worst pollutant, and for any that exceeds a limit.
    pub wind: Option<Wind>,
}

/// One parameter at one site.
#[derive(Debug)]
pub struct Site {
    pub id: String,
    pub label: String,
    /// The highest complete day.
    pub highest: Option<f64>,
    pub months: MonthlyMeans,
}

/// One statistic and its limit, at all sites.
#[derive(Debug, Default)]
pub struct Comparison {
    pub statistic: String,
    pub unit: String,
    pub limit: Option<f64>,
    pub limit_name: String,
    /// Whether the limit is one of the request.
    pub is_requested: bool,
    /// The worst instrument of each site, from the highest value; those that are not comparable follow. It is never empty.
    pub sites: Vec<SiteValue>,
}

/// A statistic at one site.
#[derive(Debug, Default)]
pub struct SiteValue {
    pub id: String,
    pub label: String,
    pub value: Option<f64>,
    pub is_lower_bound: bool,
    /// In percent.
    pub completeness: f64,
    /// Whether the sensor is sound, and has as much data as the rules require.
    pub is_complete: bool,
    /// Whether the sensor is sound, and has the same months and nearly as much data as the others.
    pub is_comparable: bool,
    pub outcome: Outcome,
    /// The reason why there is no verdict; otherwise empty.
    pub reason: String,
}

/// The result of a comparison with a limit, in ascending order of importance.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The rules expect no verdict on this statistic.
    #[default]
    Informative,
    /// There is no verdict.
    Unknown,
    Met,
    /// The year is above a limit that applies to the mean of several years.
    HighYear,
    /// There is no verdict, and the value is above the limit.
    Above,
    Exceeded,
}

/// The sites of a report.
pub struct Selection {
    /// By the ID of the site.
    pub labels: BTreeMap<String, String>,
    /// The IDs of the sites that may not be shown.
    pub omitted: BTreeSet<String>,
}

impl Selection {
    /// Removes the rows that are outside the request's circle, or may not be shown.
    ///
    /// A statistic covers the whole year, so a site must be outdoor and inside throughout. Of earlier years, only the
    /// affected months and statistics are removed.
    pub fn apply(request: &Request, year: u16, rows: &mut Rows, hidden_now: &[HiddenSite]) -> Selection {
        let mut inside = BTreeSet::new();
        let mut outside = BTreeSet::new();
        let mut omitted = BTreeSet::new();
        let hidden_now = BTreeSet::from_iter(hidden_now.iter().map(|site| &site.site_id));
        for row in std::mem::take(&mut rows.months) {
            let id = &row.key.site_id;
            let is_outside = request.near.is_some_and(|circle| row.distance_km > Some(circle.radius_km));
            let is_public = row.is_outdoor && !rows.hidden_months.contains(&row.key) && !hidden_now.contains(id);
            let is_shown = is_public || request.has_all_sites;
            if row.year() == year {
                if is_outside {
                    outside.insert(id.clone());
                } else if request.near.is_none() || row.distance_km.is_some() {
                    inside.insert(id.clone());
                }
                if !is_shown {
                    omitted.insert(id.clone());
                }
            }
            if is_shown && !is_outside {
                rows.months.push(row);
            }
        }
        inside.retain(|id| !outside.contains(id));
        omitted.retain(|id| inside.contains(id));
        inside.retain(|id| !omitted.contains(id));
        rows.months.retain(|row| inside.contains(&row.key.site_id));
        rows.statistics.retain(|row| inside.contains(&row.site_id));
        for row in &mut rows.statistics {
            if row.site_status != "outdoor" && !request.has_all_sites {
                row.value = None;
                row.is_lower_bound = false;
                row.completeness = 0.0;
                row.verdict.clear();
                row.reason = "too few years".to_owned();
            }
        }
        Selection { labels: labels(rows, year, request.is_anonymous), omitted }
    }
}

/// Returns the label of each site by its ID: all its names in the year, or a number.
fn labels(rows: &Rows, year: u16, is_anonymous: bool) -> BTreeMap<String, String> {
    let mut sites = BTreeMap::<String, (Vec<&str>, f64)>::new();
    for row in rows.months.iter().filter(|row| row.year() == year) {
        let (names, total) = sites.entry(row.key.site_id.clone()).or_default();
        *total += row.mean.unwrap_or(0.0);
        if let Some(name) = row.site_name.as_deref()
            && !names.contains(&name)
        {
            names.push(name);
        }
    }
    if !is_anonymous {
        return site_labels(&sites.into_iter().map(|(id, (names, _))| (id, names.join(" / "))).collect());
    }
    // The order of the IDs would identify the sites.
    let mut order = Vec::from_iter(sites.into_iter().map(|(id, (_, total))| (id, total)));
    order.sort_by(|a, b| b.1.total_cmp(&a.1));
    order.into_iter().enumerate().map(|(index, (id, _))| (id, format!("Site {}", index + 1))).collect()
}

impl Pollutant {
    /// Computes all figures but the wind. `labels` and `problems` are by the ID of the site.
    pub(super) fn new(
        history: History,
        statistics: &[StatisticRow],
        labels: &BTreeMap<String, String>,
        problems: &BTreeMap<String, String>,
    ) -> Pollutant {
        let mut doubts = Vec::new();
        let mut sites = Vec::new();
        let mut series = Vec::new();
        for (id, site) in &history.sites {
            let Some(label) = labels.get(id).cloned() else { continue };
            if let Some(problem) = problems.get(id) {
                doubts.push([label, problem.clone()]);
                continue;
            }
            sites.push(Site { id: id.clone(), label, highest: site.highest, months: to_means(&site.months) });
            series.push(&site.months);
        }
        let (area, members) = combine(&series);
        doubts.sort();
        let mut pollutant = Pollutant {
            comparisons: compare(&history, statistics, labels, problems),
            parameter: history.parameter,
            doubts,
            unit: history.unit,
            peak: history.peak,
            sites: Vec::new(),
            area: to_means(&area),
            area_sites: members.len(),
            wind: None,
        };
        if let Some((lead, _)) = pollutant.lead() {
            sites.sort_by_cached_key(|site| {
                lead.sites.iter().position(|other| other.id == site.id).unwrap_or(usize::MAX)
            });
        }
        pollutant.sites = sites;
        pollutant
    }

    /// Returns each statistic at each site.
    pub fn figures(&self) -> impl Iterator<Item = (&Comparison, &SiteValue)> {
        self.comparisons.iter().flat_map(|comparison| comparison.sites.iter().map(move |site| (comparison, site)))
    }

    /// Returns the most important outcome, unless there is no statistic.
    pub fn worst(&self) -> Option<Outcome> {
        self.figures().map(|(_, site)| site.outcome).max()
    }

    /// Returns the figure that stands for the pollutant: the one that is furthest above its limit.
    ///
    /// A figure that breaks a limit comes before all others, and then that of a requested limit. One from a part of the
    /// year, or from a doubtful sensor, leads only if there is no better one.
    pub fn lead(&self) -> Option<(&Comparison, &SiteValue)> {
        let standing = |&(comparison, site): &(&Comparison, &SiteValue)| {
            let is_sound = site.is_complete || site.is_comparable;
            let is_judged = (site.value.is_some(), comparison.limit.is_some(), comparison.is_requested);
            let class = (site.outcome == Outcome::Exceeded, is_judged, is_sound, site.outcome > Outcome::Met);
            let weight = if comparison.statistic.contains(PLAIN_MEAN) { MEAN_PREFERENCE } else { 1.0 };
            (class, comparison.distance(site).map(|distance| weight * distance), site.value)
        };
        self.figures().reduce(|lead, next| if standing(&next) > standing(&lead) { next } else { lead })
    }

    /// Returns the [distance](Comparison::distance) of the figure that leads.
    pub fn distance(&self) -> Option<f64> {
        let (comparison, site) = self.lead()?;
        comparison.distance(site)
    }
}

impl Comparison {
    /// Returns how far a value is from the limit, which is at 1.
    ///
    /// A count of days or hours exceeds it by a share of the year. Its ratio to a limit that allows few or none would
    /// outweigh any concentration.
    pub fn distance(&self, site: &SiteValue) -> Option<f64> {
        let (value, limit) = site.value.zip(self.limit)?;
        Some(match self.unit.as_str() {
            "days" if value > limit => 1.0 + (value - limit) / 365.0,
            "hours" if value > limit => 1.0 + (value - limit) / 8760.0,
            _ if limit > 0.0 => value / limit,
            _ => 0.0,
        })
    }
}

fn compare(
    history: &History,
    statistics: &[StatisticRow],
    labels: &BTreeMap<String, String>,
    problems: &BTreeMap<String, String>,
) -> Vec<Comparison> {
    let mut groups = BTreeMap::<_, Vec<SiteValue>>::new();
    let rows = statistics.iter().filter(|row| row.parameter == history.parameter);
    let with_gaps = history.sites_with_gaps();
    let excluded = Verdict::NotReferenceMethod.name();
    let judged = rows.clone().filter(|row| !row.level_unit.is_empty() && row.reason != excluded);
    let judged_sites = BTreeSet::from_iter(judged.map(|row| &row.site_id));
    let weighted = rows.clone().filter(|row| row.statistic == WEIGHTED_MEAN && row.value.is_some());
    let weighted_sites = BTreeSet::from_iter(weighted.map(|row| &row.site_id));
    for row in rows {
        // A year has one mean: the one that the rules judge.
        if row.statistic == PLAIN_MEAN && row.limit_value.is_none() && weighted_sites.contains(&row.site_id) {
            continue;
        }
        // The site's other monitor gives the verdicts.
        if row.reason == excluded && judged_sites.contains(&row.site_id) {
            continue;
        }
        let Some(label) = labels.get(&row.site_id) else { continue };
        let mut statistic = row.statistic.clone();
        if matches!(row.unit.as_str(), "days" | "hours") && !row.level_unit.is_empty() {
            // The name of a count has its level without a unit, and then any number of years.
            let end = statistic.find(',').unwrap_or(statistic.len());
            statistic.insert_str(end, &format!(" {}", unit_symbol(&row.level_unit)));
        }
        let key =
            (statistic, row.unit.clone(), row.limit_name.clone(), row.limit_value.map(f64::to_bits), row.is_requested);
        groups.entry(key).or_default().push(site_value(row, label, problems.contains_key(&row.site_id)));
    }
    let mut comparisons = Vec::new();
    for ((statistic, unit, limit_name, limit, is_requested), mut sites) in groups {
        sites.sort_by(|a, b| b.outcome.cmp(&a.outcome).then(descending(a.value, b.value)).then(a.label.cmp(&b.label)));
        let mut seen = BTreeSet::new();
        sites.retain(|site| seen.insert(site.label.clone()));
        let fullest = sites.iter().map(|site| site.completeness).fold(0.0, f64::max);
        for site in &mut sites {
            let has_days = site.completeness >= COMPARABLE_SHARE_MIN * fullest && !with_gaps.contains(site.id.as_str());
            site.is_comparable = has_days && site.value.is_some() && !problems.contains_key(&site.id);
        }
        sites.sort_by(|a, b| b.is_comparable.cmp(&a.is_comparable).then(descending(a.value, b.value)));
        comparisons.push(Comparison {
            statistic,
            unit,
            limit: limit.map(f64::from_bits),
            limit_name,
            is_requested,
            sites,
        });
    }
    comparisons.sort_by_key(|comparison| !comparison.statistic.contains(PLAIN_MEAN));
    comparisons
}

/// Interprets a row. A doubtful sensor gets no verdict, but keeps its value, because it may be in very local air.
fn site_value(row: &StatisticRow, label: &str, is_doubtful: bool) -> SiteValue {
    let is_above = row.verdict == "exceeded" || (row.limit_value.is_some() && row.value > row.limit_value);
    let reason = if is_doubtful && row.limit_value.is_some() { "doubtful sensor" } else { row.reason.as_str() };
    let outcome = match reason {
        "" if row.verdict == "met" => Outcome::Met,
        "" => Outcome::Exceeded,
        "judged over several years" if is_above => Outcome::HighYear,
        "judged over several years" | "no limit" => Outcome::Informative,
        _ if is_above => Outcome::Above,
        _ => Outcome::Unknown,
    };
    SiteValue {
        id: row.site_id.clone(),
        label: label.to_owned(),
        is_complete: row.complete && !is_doubtful,
        is_comparable: false,
        value: row.value,
        is_lower_bound: row.is_lower_bound,
        completeness: row.completeness,
        outcome,
        reason: reason.to_owned(),
    }
}

fn to_means(series: &Series) -> MonthlyMeans {
    let mut means = MonthlyMeans::default();
    for (month, mean) in series {
        means.add(month.first(), *mean, 1.0);
    }
    means
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a pollutant with rows of a site, statistic, value, limit and completeness.
    fn pollutant(rows: &[(&str, &str, f64, f64, f64)]) -> Pollutant {
        let mut statistics = Vec::new();
        let mut labels = BTreeMap::new();
        for &(site, statistic, value, limit, completeness) in rows {
            labels.insert(site.to_owned(), site.to_owned());
            let complete = completeness >= 75.0;
            statistics.push(StatisticRow {
                site_id: site.to_owned(),
                statistic: statistic.to_owned(),
                unit: if matches!(statistic, "days" | "hours") { statistic } else { "UG/M3" }.to_owned(),
                value: Some(value),
                limit_value: Some(limit),
                verdict: if value > limit { "exceeded" } else { "met" }.to_owned(),
                reason: if complete { "" } else { "incomplete" }.to_owned(),
                completeness,
                complete,
                ..StatisticRow::default()
            });
        }
        Pollutant::new(History::default(), &statistics, &labels, &BTreeMap::new())
    }

    #[test]
    fn a_count_does_not_outweigh_a_concentration() {
        let distance = |statistic, value, limit| pollutant(&[("a", statistic, value, limit, 100.0)]).distance();
        assert!(distance("hours", 1.0, 0.0) > Some(1.0));
        assert!(distance("hours", 1.0, 0.0) < distance(PLAIN_MEAN, 5.1, 5.0));
        assert!(distance("days", 80.0, 1.0) < distance(PLAIN_MEAN, 10.0, 5.0));
    }

    #[test]
    fn the_mean_of_a_full_year_leads_unless_another_figure_says_more() {
        for (mean, other, expected) in [
            (8.0, ("b", PLAIN_MEAN, 95.0, 5.0, 1.0), 8.0),
            (8.0, ("b", PLAIN_MEAN, 9.0, 5.0, 80.0), 9.0),
            (8.0, ("a", "percentile", 45.0, 15.0, 100.0), 8.0),
            (8.0, ("a", "percentile", 95.0, 15.0, 100.0), 95.0),
            (4.9, ("a", "hours", 1.0, 0.0, 100.0), 1.0),
        ] {
            let pollutant = pollutant(&[("a", PLAIN_MEAN, mean, 5.0, 100.0), other]);
            assert_eq!(pollutant.lead().unwrap().1.value, Some(expected), "{other:?}");
        }
    }

    #[test]
    fn compares_only_sites_with_nearly_the_same_days() {
        let rows = [("a", 8.0, 100.0), ("b", 9.0, 90.0), ("c", 20.0, 89.0)];
        let pollutant = pollutant(&rows.map(|(site, mean, completeness)| (site, PLAIN_MEAN, mean, 5.0, completeness)));
        let order = Vec::from_iter(pollutant.figures().map(|(_, site)| (site.id.as_str(), site.is_comparable)));
        assert_eq!(order, [("b", true), ("a", true), ("c", false)]);
    }
}
