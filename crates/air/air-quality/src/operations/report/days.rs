//! Combines the days of instruments into those of sites and of the area, and compares them with limits.

use std::collections::BTreeMap;

use overlay_air_rules::DAY_S;
use overlay_air_rules::area::median;
use overlay_air_rules::daily::{Rules, Statistic};
use overlay_air_rules::limits::DailyLimit;
use overlay_core::Date;
use overlay_core::air_index::Category;

use super::rows::DayRow;

/// One day of the whole area.
#[derive(Debug)]
pub struct Day {
    pub date: Date,
    /// The median of the sites whose day is complete.
    pub value: Option<f64>,
    /// The highest value of those sites.
    pub highest: Option<f64>,
    /// The categories of the area and of its worst site, in the jurisdiction's index.
    pub category: Option<&'static Category>,
    pub highest_category: Option<&'static Category>,
    pub complete_sites: usize,
    /// The sites that have a value from too few hours.
    pub incomplete_sites: usize,
}

/// The days above a limit.
#[derive(Debug)]
pub struct Exceedance {
    pub limit: DailyLimit,
    /// Whether the network's rules or the request set the limit. Otherwise it is WHO's, for comparison.
    pub is_chosen: bool,
    /// The area's highest day, in the statistic that the limit names.
    pub highest: Option<f64>,
    /// The number of sites that are complete on that day.
    pub highest_sites: usize,
    /// The days on which a complete site has the statistic that the limit names.
    pub compared_days: usize,
    /// The days on which the median of those sites is above it.
    pub area_days: usize,
    /// The days on which any of them is above it.
    pub any_site_days: usize,
    /// The incomplete days of single sites that are above it, which count nowhere else.
    pub incomplete_site_days: usize,
}

/// One day of one site.
pub struct SiteDay {
    pub date: Date,
    /// The `statistic`, with the jurisdiction's precision.
    pub value: f64,
    statistic: Statistic,
    mean: Option<f64>,
    max_hour: Option<f64>,
    pub is_complete: bool,
}

/// The days of each site, by its ID.
pub type SiteDays = BTreeMap<String, Vec<SiteDay>>;

/// Averages the rows of each site and day, of which an agency can have several: the complete ones if there are any, or else the others. All `days`
/// must have `statistic`.
pub fn site_days(days: &[DayRow], statistic: Statistic, rules: &Rules) -> SiteDays {
    let mut instruments = BTreeMap::<(&str, Date), Vec<&DayRow>>::new();
    for row in days.iter().filter(|row| row.value.is_some()) {
        instruments.entry((row.origin.site_id.as_str(), row.date)).or_default().push(row);
    }
    let mut by_site = SiteDays::new();
    for ((site_id, date), mut rows) in instruments {
        let is_complete = rows.iter().any(|row| row.is_complete);
        rows.retain(|row| row.is_complete == is_complete);
        let (_, Some(value)) = rules.kind.average(rows.iter().filter_map(|row| row.value)) else { continue };
        let (_, mean) = rules.kind.average(rows.iter().filter_map(|row| row.mean));
        let (_, max_hour) = rules.kind.average(rows.iter().filter_map(|row| row.max_hour));
        let day = SiteDay { date, value, statistic, mean, max_hour, is_complete };
        by_site.entry(site_id.to_owned()).or_default().push(day);
    }
    by_site
}

/// Returns a `statistic` of the sites that are complete on each day that has any.
pub fn by_date(by_site: &SiteDays, statistic: Statistic) -> BTreeMap<Date, Vec<f64>> {
    let mut values = BTreeMap::<Date, Vec<f64>>::new();
    for day in by_site.values().flatten().filter(|day| day.is_complete) {
        if let Some(value) = day.exact(statistic) {
            values.entry(day.date).or_default().push(value);
        }
    }
    values
}

/// Returns the median and the maximum of a `figure` of the sites that are complete on `date`.
fn across_sites(by_site: &SiteDays, date: Date, figure: impl Fn(&SiteDay) -> Option<f64>) -> Option<(f64, f64)> {
    let complete = by_site.values().flatten().filter(|day| day.date == date && day.is_complete);
    let values: Vec<f64> = complete.filter_map(figure).collect();
    let highest = values.iter().copied().reduce(f64::max)?;
    Some((median(values), highest))
}

impl SiteDay {
    /// Returns a statistic as exactly as it is known. A published day may have only its own.
    pub fn exact(&self, statistic: Statistic) -> Option<f64> {
        let unrounded = match statistic {
            Statistic::Mean => self.mean,
            Statistic::Max1Hour => self.max_hour,
            Statistic::Sum | Statistic::Max8Hour => None,
        };
        unrounded.or((statistic == self.statistic).then_some(self.value))
    }

    /// Returns the value that `limit` applies to. Only a limit whose rule rounds gets a rounded one.
    pub fn compared_with(&self, limit: &DailyLimit) -> Option<f64> {
        let statistic = limit.statistic.unwrap_or(self.statistic);
        if limit.exceeded_from.is_some() { self.official(statistic) } else { self.exact(statistic) }
    }

    /// Returns a statistic with the jurisdiction's precision, if it has one.
    fn official(&self, statistic: Statistic) -> Option<f64> {
        if statistic == self.statistic { Some(self.value) } else { self.exact(statistic) }
    }
}

impl Day {
    pub(super) fn new(date: Date, by_site: &SiteDays, rules: &Rules) -> Day {
        let sites = by_site.values().flatten().filter(|day| day.date == date);
        let complete_sites = sites.clone().filter(|day| day.is_complete).count();
        let (value, highest) = across_sites(by_site, date, |day| Some(day.value)).unzip();
        let (rated, highest_rated) = across_sites(by_site, date, |day| day.official(rules.rated_statistic())).unzip();
        Day {
            date,
            value,
            highest,
            category: category(rated, date, rules),
            highest_category: category(highest_rated, date, rules),
            complete_sites,
            incomplete_sites: sites.count() - complete_sites,
        }
    }
}

fn category(value: Option<f64>, date: Date, rules: &Rules) -> Option<&'static Category> {
    let aqi = rules.aqi(value?, date.unix_seconds() / DAY_S, None)?;
    let scale = rules.jurisdiction.index().scale();
    scale.category(scale.category_number(aqi.into())?)
}

impl Exceedance {
    pub(super) fn new(limit: DailyLimit, is_chosen: bool, area: &[Day], by_site: &SiteDays) -> Exceedance {
        let mut compared = Vec::new();
        let mut highest = None;
        let mut highest_sites = 0;
        for Day { date, complete_sites, .. } in area {
            let Some((median, worst)) = across_sites(by_site, *date, |day| day.compared_with(&limit)) else { continue };
            compared.push((median, worst));
            if Some(median) > highest {
                highest = Some(median);
                highest_sites = *complete_sites;
            }
        }
        let area_days = compared.iter().filter(|(median, _)| limit.is_exceeded_by(*median)).count();
        let any_site_days = compared.iter().filter(|(_, highest)| limit.is_exceeded_by(*highest)).count();
        let incomplete = by_site.values().flatten().filter(|day| !day.is_complete);
        let incomplete_site_days = count_above(incomplete, &limit).unwrap_or(0);
        let compared_days = compared.len();
        Exceedance {
            limit,
            is_chosen,
            highest,
            highest_sites,
            compared_days,
            area_days,
            any_site_days,
            incomplete_site_days,
        }
    }

    /// Returns how far the area's highest day is from the limit, which is at 1.
    ///
    /// A limit for single hours is exceeded by the share of the days that have such an hour, so that one cannot decide.
    pub fn distance(&self) -> f64 {
        if self.area_days > 0 && self.limit.statistic == Some(Statistic::Max1Hour) {
            return 1.0 + self.area_days as f64 / self.compared_days as f64;
        }
        self.highest.map_or(0.0, |highest| highest / self.limit.value)
    }
}

/// Counts the `days` above a limit, or returns `None` if none has its statistic.
pub fn count_above<'a>(days: impl Iterator<Item = &'a SiteDay>, limit: &DailyLimit) -> Option<usize> {
    let values = days.filter_map(|day| day.compared_with(limit));
    values.map(|value| usize::from(limit.is_exceeded_by(value))).reduce(|count, next| count + next)
}
