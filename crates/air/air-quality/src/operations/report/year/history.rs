//! Selects the monthly means of the sites, and combines them into one series for the area.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use overlay_air_rules::health::CLEAN_AIR;
use overlay_air_rules::month::Month;
use overlay_air_rules::neighbours::NEIGHBOURS_MIN;

use super::rows::{Rows, factor};

/// The complete days that a month needs. A sampler that runs every sixth day has five.
const DAYS_MIN: usize = 4;
/// The months that a site must share with the area's series to join it, so that its offset covers all seasons.
const SHARED_MONTHS_MIN: usize = 12;
/// The shortest time that has the ten pairs of equal months that a trend needs.
const TREND_MONTHS_MIN: usize = 22;
/// The ratio to the median site from which a monthly mean is unusual. It is below that of `TABLE_health`.
const UNUSUAL_RATIO: f64 = 1.5;
/// The months of a year in which health is examined. Each takes about half as long as reading the year.
const EXAMINED_MONTHS_MAX: usize = 4;

/// Monthly means.
pub type Series = BTreeMap<Month, f64>;

/// The months of one parameter, at the sites that measured it in the year of the report.
#[derive(Debug, Default)]
pub struct History {
    pub parameter: String,
    pub year: u16,
    pub unit: String,
    /// The statistic of the days, unless it is their mean.
    pub peak: Option<String>,
    /// By the ID of the site.
    pub sites: BTreeMap<String, SiteHistory>,
}

/// The months of one site.
#[derive(Debug, Default)]
pub struct SiteHistory {
    pub months: Series,
    /// The highest complete day of the year.
    pub highest: Option<f64>,
}

impl History {
    /// Converts the months to the unit of the annual mean, at `celsius`. Returns `None` if the year has none.
    pub fn new(rows: &Rows, parameter: &str, year: u16, celsius: f64) -> Option<History> {
        let months = Vec::from_iter(rows.months.iter().filter(|row| row.parameter == parameter));
        let mut days_by_kind = BTreeMap::<_, usize>::new();
        let mut sites = BTreeMap::<String, SiteHistory>::new();
        for row in months.iter().filter(|row| row.year() == year) {
            *days_by_kind.entry((&row.unit, &row.peak)).or_default() += row.days;
            sites.entry(row.key.site_id.clone()).or_default();
        }
        // Means are preferred, unless far more days have only their maximum.
        let ((mut unit, peak), _) =
            days_by_kind.into_iter().max_by_key(|((_, peak), days)| if peak.is_none() { 2 * *days } else { *days })?;
        let annual = rows.statistics.iter().find(|row| row.parameter == parameter && row.statistic == "annual mean");
        if let Some(row) = annual
            && factor(parameter, unit, &row.unit, celsius).is_some()
        {
            unit = &row.unit;
        }

        let mut totals = BTreeMap::<&str, BTreeMap<Month, (f64, usize)>>::new();
        for row in months.iter().filter(|row| row.peak == *peak) {
            let Some(site) = sites.get_mut(&row.key.site_id) else { continue };
            let Some((mean, factor)) = row.mean.zip(factor(parameter, &row.unit, unit, celsius)) else { continue };
            let of_site = totals.entry(row.key.site_id.as_str()).or_default();
            let (sum, days) = of_site.entry(Month::of(row.key.first_day)).or_default();
            *sum += mean * factor * row.days as f64;
            *days += row.days;
            let highest = row.highest.map(|value| value * factor);
            if row.year() == year && highest > site.highest {
                site.highest = highest;
            }
        }
        for (id, site) in &mut sites {
            site.months = full_months(&totals.remove(id.as_str()).unwrap_or_default());
        }
        Some(History { parameter: parameter.to_owned(), year, unit: unit.clone(), peak: peak.clone(), sites })
    }

    /// Returns the IDs of the sites that lack a month of the year which most sites have. It may have been that of the smoke.
    pub fn sites_with_gaps(&self) -> BTreeSet<&str> {
        let mut counts = BTreeMap::<Month, usize>::new();
        for month in self.sites.values().flat_map(|site| site.months.keys()) {
            *counts.entry(*month).or_default() += 1;
        }
        counts.retain(|month, count| month.first().ymd().0 == self.year && 2 * *count > self.sites.len());
        let mut ids = BTreeSet::new();
        for (id, site) in &self.sites {
            if counts.keys().any(|month| !site.months.contains_key(month)) {
                ids.insert(id.as_str());
            }
        }
        ids
    }

    /// Returns the months of the year in which single sites differed most from the others.
    ///
    /// A selection of a few sites has no meaningful median, but may have neighbours. Every third month is then returned.
    pub fn months_to_examine(&self, is_selection: bool) -> Vec<Month> {
        let mut by_month = BTreeMap::<Month, Vec<(f64, &str)>>::new();
        for (id, site) in &self.sites {
            for (month, mean) in site.months.iter().filter(|(month, _)| month.first().ymd().0 == self.year) {
                by_month.entry(*month).or_default().push((*mean, id.as_str()));
            }
        }
        if self.sites.len() <= NEIGHBOURS_MIN {
            let spaced = by_month.into_keys().rev().step_by(12 / EXAMINED_MONTHS_MAX);
            return if is_selection { spaced.collect() } else { Vec::new() };
        }
        // In clean air, small differences are large ratios.
        let floor = if self.unit == "UG/M3" { CLEAN_AIR / 2.0 } else { f64::MIN_POSITIVE };
        let mut unusual = Vec::new();
        for (month, mut means) in by_month {
            means.sort_by(|a, b| a.0.total_cmp(&b.0));
            let (median, _) = means[means.len() / 2];
            for (mean, id) in means {
                let ratio = mean.max(median) / mean.min(median).max(floor);
                if ratio >= UNUSUAL_RATIO {
                    unusual.push((ratio, month, id));
                }
            }
        }
        unusual.sort_by(|a, b| b.0.total_cmp(&a.0));
        let mut months = Vec::new();
        while let Some(&(_, chosen, _)) = unusual.first()
            && months.len() < EXAMINED_MONTHS_MAX
        {
            // One examination covers all sites that are unusual in its month.
            let covered = Vec::from_iter(unusual.iter().filter(|(_, month, _)| *month == chosen).map(|(_, _, id)| *id));
            unusual.retain(|(_, _, id)| !covered.contains(id));
            months.push(chosen);
        }
        months
    }
}

/// Returns the means of the months that have 75% of the days of the median month, given their sums and days.
fn full_months(totals: &BTreeMap<Month, (f64, usize)>) -> Series {
    let mut counts = Vec::from_iter(totals.values().map(|(_, days)| *days));
    counts.sort_unstable();
    let usual = counts.get(counts.len() / 2).copied().unwrap_or(0);
    let mut series = Series::new();
    for (month, &(sum, days)) in totals {
        if days >= DAYS_MIN && 4 * days >= 3 * usual {
            series.insert(*month, sum / days as f64);
        }
    }
    series
}

/// Returns the mean of several sites, which does not change when a cleaner or dirtier one joins or leaves, and the
/// indices of the sites in it.
///
/// This is the reference station method (Hansen and Lebedeff, J. Geophys. Res. 92, 1987). From the longest series, each
/// is shifted by its mean difference from the earlier ones in their shared months.
pub fn combine(sites: &[&Series]) -> (Series, Vec<usize>) {
    let mut order = Vec::from_iter(0..sites.len());
    order.sort_by_key(|index| Reverse(sites[*index].len()));
    // A shorter time has no trend that an offset could distort, and its chart should have all sites.
    let months = sites.iter().flat_map(|site| site.keys().copied());
    let start = months.clone().max().map(|last| (1..TREND_MONTHS_MIN).fold(last, |month, _| month.previous()));
    let is_long = months.min() <= start;
    let shared_min = if is_long { SHARED_MONTHS_MIN } else { 1 };
    let mut totals = BTreeMap::<Month, (f64, f64)>::new();
    let mut members = Vec::new();
    let mut total_offset = 0.0;
    for index in order {
        let mut differences = Vec::new();
        for (month, mean) in sites[index] {
            differences.extend(totals.get(month).map(|(sum, count)| mean - sum / count));
        }
        if !members.is_empty() && differences.len() < shared_min {
            continue;
        }
        let offset = differences.iter().sum::<f64>() / differences.len().max(1) as f64;
        for (month, mean) in sites[index] {
            let (sum, count) = totals.entry(*month).or_default();
            *sum += mean - offset;
            *count += 1.0;
        }
        total_offset += offset;
        members.push(index);
    }
    let level = total_offset / members.len() as f64;
    (totals.into_iter().map(|(month, (sum, count))| (month, sum / count + level)).collect(), members)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use overlay_core::Date;

    use super::*;

    fn month(index: u8) -> Month {
        Month::of(Date::new(2020 + u16::from(index / 12), index % 12 + 1, 1).unwrap())
    }

    fn seasons(indices: Range<u8>, level: f64) -> Series {
        indices.map(|index| (month(index), level + f64::from(index % 12))).collect()
    }

    #[test]
    fn sites_that_join_or_leave_do_not_move_the_area() {
        let sites = [&seasons(36..48, 5.0), &seasons(0..48, 15.0), &seasons(0..20, 40.0), &seasons(37..48, 99.0)];
        assert_eq!(combine(&sites), (seasons(0..48, 20.0), vec![1, 2, 0]));
        assert_eq!(combine(&[&seasons(0..5, 5.0), &seasons(3..5, 15.0)]), (seasons(0..5, 10.0), vec![0, 1]));
    }

    #[test]
    fn a_month_needs_three_quarters_of_the_usual_days() {
        for (days, expected) in [([28, 28, 28, 21, 20], 4), ([5, 5, 5, 4, 3], 4), ([3; 5], 0)] {
            let totals = (0..).zip(days).map(|(index, days)| (month(index), (1.0, days))).collect();
            assert_eq!(full_months(&totals).len(), expected, "{days:?}");
        }
    }

    #[test]
    fn only_a_month_of_the_year_that_most_sites_have_is_a_gap() {
        let mut history = History { year: 2021, ..History::default() };
        for (id, indices) in [("a", 0..24), ("b", 0..23), ("c", 12..23), ("d", 13..23)] {
            history.sites.insert(id.to_owned(), SiteHistory { months: seasons(indices, 10.0), highest: None });
        }
        assert_eq!(history.sites_with_gaps(), BTreeSet::from(["d"]));
    }

    #[test]
    fn examines_the_four_most_unusual_months() {
        let mut history = History { year: 2020, ..History::default() };
        for index in 0..6 {
            let mut months = seasons(0..12, 10.0);
            *months.get_mut(&month(index)).unwrap() *= f64::from(index + 1);
            history.sites.insert(index.to_string(), SiteHistory { months, highest: None });
        }
        assert_eq!(history.months_to_examine(false), [5, 4, 3, 2].map(month));
    }
}
