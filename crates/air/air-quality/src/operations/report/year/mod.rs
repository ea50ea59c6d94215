//! The logic of `overlay report --year`.
//!
//! `rows` reads the views, `figures` computes the [`YearReport`] from them without I/O, and `history` has the rules
//! about monthly means.

mod figures;
mod history;
mod rows;

use std::collections::{BTreeMap, BTreeSet};

use overlay_air_rules::DAY_S;
use overlay_air_rules::health::POLLUTANTS;
use overlay_air_rules::limits::{self, reference_celsius};
use overlay_air_rules::month::Month;
use overlay_core::Date;

use self::figures::Selection;
pub use self::figures::{Comparison, Outcome, Pollutant, SiteValue, YearReport};
use self::history::History;
use self::rows::Scope;
use super::request::Request;
use super::rows::{adjustments, months};
use super::selection::descending;
use super::wind::WindRequest;
use super::{area, doubts};
use crate::operations::calibration::format_utc;
use crate::operations::cluster::Cluster;
use crate::operations::error::{OperationError, Result};
use crate::operations::flag::Rule;
use crate::operations::site;

/// The months with rows that a past year needs to be the default, whatever the year before it has.
const DEFAULT_MONTHS_MIN: usize = 9;

impl Request {
    /// Reads a year, by default the last full one, and computes its figures. `wind_site` is the name or ID of the site
    /// that measures the wind.
    ///
    /// # Errors
    /// Fails as [`Request::run`] does.
    pub async fn run_year(
        mut self,
        cluster: &dyn Cluster,
        year: Option<u16>,
        wind_site: Option<&str>,
    ) -> Result<YearReport> {
        if self.parameter.is_empty() && !self.limits.is_empty() {
            return Err(OperationError::LimitWithoutParameter);
        }
        let is_overridden = self.jurisdiction.is_some();
        let tables = self.resolve(cluster).await?;
        let neighbour = match wind_site {
            Some(name) => Some(site::resolve(cluster, &self.table, name).await?),
            None => None,
        };
        let now_s: i64 = cluster.value("SELECT to_unixtime(now())".to_owned()).await?.unwrap_or(0);
        let today = Date::from_unix_seconds(now_s).unwrap_or(Date::NONE);
        let before = adjustments(cluster, &tables, &self.parameter).await?;
        let (stored, loss) = months(cluster, &tables, None).await?;
        let is_default = year.is_none();
        let mut year = match (year, loss) {
            (Some(year), _) => year,
            (None, None) => default_year(&stored, today.ymd().0),
            // The latest year may be a lost one.
            (None, Some(failure)) => return Err(failure.into()),
        };
        let mut scope = Scope::new(&self, year, now_s)?;
        let mut found = scope.read(cluster).await?;
        // The stored months are in UTC. East of Greenwich, a January therefore seems to begin in the year before.
        if is_default && found.statistics.is_empty() && stored.contains(&Month::of(scope.days.end)) {
            year += 1;
            scope = Scope::new(&self, year, now_s)?;
            found = scope.read(cluster).await?;
        }
        let selection = Selection::apply(&self, year, &mut found, &before.hidden_sites);
        if selection.labels.is_empty() {
            let table = self.table.clone();
            if !selection.omitted.is_empty() {
                return Err(OperationError::NoOutdoorYear { table, year });
            }
            let parameter = if self.parameter.is_empty() { "a pollutant" } else { &self.parameter };
            let is_chosen = !self.sites.is_empty() || self.near.is_some();
            let subject = format!("{parameter}{}", if is_chosen { " at the chosen sites" } else { "" });
            return Err(OperationError::EmptyYear { table, subject, year, months: stored });
        }

        let celsius = reference_celsius(self.jurisdiction());
        let mut pollutants = Vec::new();
        for parameter in BTreeSet::from_iter(found.months.iter().map(|row| row.parameter.clone())) {
            let Some(history) = History::new(&found, &parameter, year, celsius) else { continue };
            let mut problems = BTreeMap::new();
            if POLLUTANTS.contains(&parameter.as_str()) && found.has_sensors() {
                problems = self.find_problems(cluster, &history, &before.flags, now_s).await?;
            }
            pollutants.push(Pollutant::new(history, &found.statistics, &selection.labels, &problems));
        }
        pollutants.sort_by(|a, b| {
            let [a_is_above, b_is_above] = [a, b].map(|pollutant| pollutant.worst() > Some(Outcome::Met));
            b_is_above.cmp(&a_is_above).then(descending(a.distance(), b.distance()))
        });
        for (index, pollutant) in pollutants.iter_mut().enumerate() {
            if index > 0 && pollutant.worst() != Some(Outcome::Exceeded) {
                break;
            }
            let sites = Vec::from_iter(pollutant.sites.iter().map(|site| (site.id.clone(), site.label.clone())));
            let request = WindRequest {
                parameter: &pollutant.parameter,
                unit: &pollutant.unit,
                celsius,
                days: scope.days.clone(),
                sites: &sites,
                neighbour: neighbour.as_deref(),
                has_all_sites: self.has_all_sites,
                is_anonymous: self.is_anonymous,
            };
            let wind = request.run(cluster, &tables).await?;
            pollutant.wind = Some(wind);
        }
        let mut visits = Vec::new();
        for row in found.months.iter().filter(|row| row.year() == year) {
            visits.extend(row.latitude.zip(row.longitude).map(|position| (row.key.site_id.clone(), position)));
        }
        let cells = area::cells(cluster, &self, &visits).await?;
        if adjustments(cluster, &tables, &self.parameter).await? != before {
            return Err(OperationError::ConcurrentChange);
        }
        Ok(YearReport {
            table: self.table.clone(),
            year,
            jurisdiction: self.jurisdiction(),
            has_default_rules: !is_overridden && tables.has_default_jurisdiction(),
            is_over: scope.is_over,
            created_utc: format_utc(now_s),
            cells,
            omitted_sites: selection.omitted.len(),
            is_internal: self.has_all_sites || before.has_waiting_sites,
            has_sensors: found.has_sensors(),
            unmeasured: self.unmeasured(&pollutants),
            pollutants,
        })
    }

    /// Returns the parameters of the network's own limits that have no readings, as after a misspelling.
    fn unmeasured(&self, pollutants: &[Pollutant]) -> BTreeSet<String> {
        let mut parameters = BTreeSet::new();
        // `TABLE_annual` has already failed if the limits are invalid.
        for limit in limits::parse(&self.own_limits).unwrap_or_default() {
            if self.parameter.is_empty() && pollutants.iter().all(|found| found.parameter != limit.parameter) {
                parameters.insert(limit.parameter);
            }
        }
        parameters
    }

    /// Returns the problems of the sensors that were probably faulty in an unusual month, by the ID of their site.
    async fn find_problems(
        &self,
        cluster: &dyn Cluster,
        history: &History,
        rules: &[Rule],
        now_s: i64,
    ) -> Result<BTreeMap<String, String>> {
        let mut problems = BTreeMap::new();
        let parameter = history.parameter.as_str();
        for month in history.months_to_examine(!self.sites.is_empty() || self.near.is_some()) {
            let at_s = month.end().unix_seconds().min(now_s);
            for doubt in doubts::examine(cluster, &self.table, parameter, at_s).await? {
                // A problem is listed for days after its end, so confirming its start is enough.
                let days_s = [doubt.from_s, at_s - DAY_S];
                let is_confirmed = rules.iter().any(|rule| {
                    rule.parameter.as_deref().is_none_or(|name| name == parameter)
                        && days_s.iter().any(|day_s| doubts::confirms_day(rule, &doubt.site_id, *day_s))
                });
                if !is_confirmed {
                    problems.entry(doubt.site_id).or_insert(format!("{} in {}", doubt.problem, month.name()));
                }
            }
        }
        Ok(problems)
    }
}

/// Returns the last year with rows if it is over and nearly full, or else the fuller of the last two.
fn default_year(stored: &[Month], present: u16) -> u16 {
    let mut counts = BTreeMap::<u16, usize>::new();
    for month in stored {
        let (year, _, _) = month.first().ymd();
        // Rows of 1970 and of the future come from wrong clocks.
        if year != 1970 && year <= present {
            *counts.entry(year).or_default() += 1;
        }
    }
    let Some((last, last_count)) = counts.pop_last() else { return present };
    let Some((previous, previous_count)) = counts.pop_last() else { return last };
    if last < present && last_count >= DEFAULT_MONTHS_MIN {
        return last;
    }
    if previous_count >= last_count.min(DEFAULT_MONTHS_MIN) { previous } else { last }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_the_last_full_year() {
        for (years, expected) in [
            ([(2004, 12), (2005, 8)], 2004),
            ([(2004, 12), (2005, 9)], 2005),
            ([(2023, 9), (2024, 12)], 2023),
            ([(2023, 2), (2024, 3)], 2024),
            ([(1970, 12), (2020, 1)], 2020),
            ([(2020, 1), (2030, 12)], 2020),
        ] {
            let mut stored: Vec<Month> = Vec::new();
            for (year, count) in years {
                stored.extend((1..=count).map(|month| Month::of(Date::new(year, month, 1).unwrap())));
            }
            assert_eq!(default_year(&stored, 2024), expected, "{years:?}");
        }
    }
}
