//! Computes the figures of a year from its rows.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use overlay_air_rules::annual::Verdict;
use overlay_air_rules::names::unit_symbol;
use overlay_air_rules::trend::MonthlyMeans;
use overlay_core::jurisdiction::Jurisdiction;

use super::history::{History, Series, combine};
use super::rows::{Rows, StatisticRow};
use crate::operations::report::request::Request;
use crate::operations::report::rows::HiddenSite;
use crate::operations::report::selection::site_labels;
use crate::operations::report::wind::Wind;

/// The figures of one year. It holds no position, and of the omitted sites only their number.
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
    pub site_count: usize,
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
    /// From the worst.
    pub comparisons: Vec<Comparison>,
    /// The labels and problems of the sensors that were probably faulty. The fields below leave them out.
    pub doubts: Vec<[String; 2]>,
    /// The unit of the fields below.
    pub unit: String,
    /// The statistic of their days, unless it is the mean.
    pub peak: Option<String>,
    /// From the highest mean. Those without a mean are last.
    pub sites: Vec<Site>,
    /// The combined months, and the labels of the sites that they include.
    pub area: MonthlyMeans,
    pub area_sites: Vec<String>,
    /// Present for the worst pollutant, and for any that exceeds a limit.
    pub wind: Option<Wind>,
}

/// One parameter at one site.
#[derive(Debug)]
pub struct Site {
    pub id: String,
    pub label: String,
    /// The mean of the year's months, if it has enough for a comparison.
    pub mean: Option<f64>,
    /// The highest complete day.
    pub highest: Option<f64>,
    pub months: MonthlyMeans,
}

/// The months that a site needs for a comparison with others.
const RANKED_MONTHS_MIN: usize = 9;

/// One statistic and its limit, at all sites.
#[derive(Debug, Default)]
pub struct Comparison {
    pub statistic: String,
    pub unit: String,
    pub limit: Option<f64>,
    pub limit_name: String,
    /// The worst instrument of each site, from the worst site. It is never empty.
    pub sites: Vec<SiteValue>,
}

/// A statistic at one site.
#[derive(Debug)]
pub struct SiteValue {
    pub label: String,
    pub value: Option<f64>,
    pub is_lower_bound: bool,
    /// In percent.
    pub completeness: f64,
    pub outcome: Outcome,
    /// The reason why there is no verdict; otherwise empty.
    pub reason: String,
}

/// The result of a comparison with a limit, in ascending order of importance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The rules expect no verdict on this statistic.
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
            let of_year = site.months.iter().filter(|(month, _)| month.first().ymd().0 == history.year);
            let means = Vec::from_iter(of_year.map(|(_, mean)| *mean));
            let mean = (means.len() >= RANKED_MONTHS_MIN).then(|| means.iter().sum::<f64>() / means.len() as f64);
            sites.push(Site { id: id.clone(), label, mean, highest: site.highest, months: to_means(&site.months) });
            series.push(&site.months);
        }
        let (area, members) = combine(&series);
        let area_sites = members.into_iter().map(|index| sites[index].label.clone()).collect();
        sites.sort_by(|a, b| descending(a.mean, b.mean).then(descending(a.highest, b.highest)));
        doubts.sort();
        Pollutant {
            comparisons: compare(&history.parameter, statistics, labels, problems),
            parameter: history.parameter,
            doubts,
            unit: history.unit,
            peak: history.peak,
            sites,
            area: to_means(&area),
            area_sites,
            wind: None,
        }
    }

    /// Returns the most important outcome, unless there is no statistic.
    pub fn worst(&self) -> Option<Outcome> {
        self.comparisons.first().map(|comparison| comparison.sites[0].outcome)
    }

    /// Returns the highest ratio of a value to its limit.
    pub(super) fn share_of_limit(&self) -> f64 {
        let mut highest = 0.0_f64;
        for comparison in &self.comparisons {
            if let Some((value, limit)) = comparison.sites[0].value.zip(comparison.limit) {
                highest = highest.max(value / limit);
            }
        }
        highest
    }
}

impl Comparison {
    /// Returns the first site if it is above the limit, or else the one with the highest value.
    pub fn worst(&self) -> &SiteValue {
        let first = &self.sites[0];
        if first.outcome > Outcome::Met {
            return first;
        }
        self.sites.iter().min_by(|a, b| descending(a.value, b.value)).unwrap_or(first)
    }

    /// Returns the sites that have an outcome, from the highest value.
    pub fn with(&self, outcome: Outcome) -> Vec<&SiteValue> {
        self.sites.iter().filter(|site| site.outcome == outcome).collect()
    }
}

fn compare(
    parameter: &str,
    statistics: &[StatisticRow],
    labels: &BTreeMap<String, String>,
    problems: &BTreeMap<String, String>,
) -> Vec<Comparison> {
    let mut groups = BTreeMap::<_, Vec<SiteValue>>::new();
    let rows = statistics.iter().filter(|row| row.parameter == parameter);
    let excluded = Verdict::NotReferenceMethod.name();
    let judged = rows.clone().filter(|row| !row.level_unit.is_empty() && row.reason != excluded);
    let judged_sites = BTreeSet::from_iter(judged.map(|row| &row.site_id));
    for row in rows {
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
        let key = (statistic, row.unit.clone(), row.limit_name.clone(), row.limit_value.map(f64::to_bits));
        groups.entry(key).or_default().push(site_value(row, label, problems.contains_key(&row.site_id)));
    }
    let mut comparisons = Vec::new();
    for ((statistic, unit, limit_name, limit), mut sites) in groups {
        sites.sort_by(|a, b| b.outcome.cmp(&a.outcome).then(descending(a.value, b.value)).then(a.label.cmp(&b.label)));
        let mut seen = BTreeSet::new();
        sites.retain(|site| seen.insert(site.label.clone()));
        comparisons.push(Comparison { statistic, unit, limit: limit.map(f64::from_bits), limit_name, sites });
    }
    comparisons.sort_by_key(|comparison| Reverse(comparison.sites[0].outcome));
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
    let label = label.to_owned();
    SiteValue {
        label,
        value: row.value,
        is_lower_bound: row.is_lower_bound,
        completeness: row.completeness,
        outcome,
        reason: reason.to_owned(),
    }
}

fn descending(a: Option<f64>, b: Option<f64>) -> std::cmp::Ordering {
    b.unwrap_or(f64::MIN).total_cmp(&a.unwrap_or(f64::MIN))
}

fn to_means(series: &Series) -> MonthlyMeans {
    let mut means = MonthlyMeans::default();
    for (month, mean) in series {
        means.add(month.first(), *mean, 1.0);
    }
    means
}
