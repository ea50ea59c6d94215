//! The logic of `overlay report`, which summarizes a table in one month, or a [`year`].
//!
//! `rows` reads the checked views, and `days` and `figures` compute the [`Report`] of each pollutant from them without I/O. `area` has the
//! rules about positions, `selection` those about hidden sites and units, and `doubts` those about faulty sensors.

mod area;
mod days;
mod doubts;
mod figures;
mod request;
mod rows;
mod selection;
pub mod wind;
pub mod year;

use std::collections::BTreeMap;

use overlay_air_rules::HOUR_S;
use overlay_air_rules::limits::Limits;
use overlay_core::Date;
use overlay_core::api::reason::Reason;
use overlay_core::jurisdiction::Jurisdiction;

pub use self::area::{Cells, Position};
pub use self::days::{Day, Exceedance};
pub use self::doubts::DoubtfulDay;
pub use self::figures::{COVERED_SHARE_MIN, Calibrated, Report, Site};
pub use self::request::Request;
use self::rows::Adjustments;
use self::selection::descending;
use super::calibration::format_utc;
use super::cluster::Cluster;
use super::error::{OperationError, Result};
use super::tables::Tables;
pub use overlay_air_rules::limits::DailyLimit;
pub use overlay_air_rules::month::{Month, weekday};

/// The largest offset of a time zone from UTC.
const OFFSET_S_MAX: i64 = 14 * HOUR_S;
/// The number of months with rows in which the default month is sought.
const CANDIDATES_MAX: usize = 3;

/// The figures of one month.
#[derive(Debug)]
pub struct MonthReport {
    pub month: Month,
    /// From the worst. It is never empty.
    pub pollutants: Vec<Report>,
    pub cells: Cells,
    /// Whether the report may show sites that have not been accepted.
    pub is_internal: bool,
    /// The time of the report, in RFC 3339.
    pub created_utc: String,
}

/// Reads the months of one request, all with the same adjustments and the same present time.
struct Reader<'a> {
    cluster: &'a dyn Cluster,
    request: &'a Request,
    adjustments: Adjustments,
    /// The parameters that have a limit.
    pollutants: Vec<String>,
    now_s: i64,
}

impl Request {
    /// Reads the month and computes its figures.
    ///
    /// # Errors
    /// Fails if a site is unknown, if the month has no readings of a site that may be shown, if any statement fails
    /// or would be partial, or if flags, calibrations or statuses change meanwhile.
    pub async fn run(mut self, cluster: &dyn Cluster) -> Result<MonthReport> {
        if self.parameter.is_empty() && !self.limits.is_empty() {
            self.parameter = "PM2.5".to_owned();
        }
        let tables = self.resolve(cluster).await?;
        let now_s: i64 = cluster.value("SELECT to_unixtime(now())".to_owned()).await?.unwrap_or(0);
        let adjustments = rows::adjustments(cluster, &tables, &self.parameter).await?;
        let limits = [Limits::new(Jurisdiction::Who, "")?, Limits::new(self.jurisdiction(), &self.own_limits)?];
        let pollutants = limits.iter().flat_map(Limits::all).map(|limit| limit.parameter.clone()).collect();
        let reader = Reader { cluster, request: &self, adjustments, pollutants, now_s };

        let mut pollutants = reader.find(&tables).await?;
        if pollutants.iter().all(|report| report.sites.is_empty()) {
            let report = pollutants.remove(0);
            return Err(OperationError::NoOutdoorSites {
                table: self.table.clone(),
                parameter: report.parameter,
                month: report.month,
                count: report.omitted_sites.values().sum(),
                is_chosen: !self.sites.is_empty() || self.near.is_some(),
            });
        }
        pollutants.retain(|report| !report.sites.is_empty());
        let mut visits = Vec::new();
        for report in &mut pollutants {
            report.by_hour = reader.by_hour(report).await?;
            report.change = reader.change(report).await?;
            report.is_computed = tables.computes(&report.parameter);
            visits.append(&mut report.visits);
        }
        let cells = area::cells(cluster, &self, &visits).await?;
        if rows::adjustments(cluster, &tables, &self.parameter).await? != reader.adjustments {
            return Err(OperationError::ConcurrentChange);
        }
        pollutants.sort_by(|a, b| {
            let [a_distance, b_distance] = [a, b].map(|report| report.lead().map(Exceedance::distance));
            b.is_possibly_above().cmp(&a.is_possibly_above()).then(descending(a_distance, b_distance))
        });
        if self.is_anonymous {
            number_sites(&mut pollutants);
        }
        Ok(MonthReport {
            month: pollutants[0].month,
            pollutants,
            cells,
            is_internal: self.has_all_sites || reader.adjustments.has_waiting_sites,
            created_utc: format_utc(now_s),
        })
    }
}

impl Reader<'_> {
    /// Returns at least one pollutant of the requested month, or of the default one.
    async fn find(&self, tables: &Tables<'_>) -> Result<Vec<Report>> {
        let Reader { cluster, request, .. } = *self;
        let is_rated = |reports: &[Report]| reports.iter().any(|report| report.rated_days() > 0);
        let newest = Month::of(Date::from_unix_seconds(self.now_s + OFFSET_S_MAX).unwrap_or(Date::NONE));
        let wanted = request.month.unwrap_or(newest.previous());
        let mut found = self.read_all(wanted).await?;
        let is_suitable = request.month.is_some() || (is_rated(&found) && found.iter().all(|report| report.is_over));
        if is_suitable && !found.is_empty() {
            return Ok(found);
        }
        let (mut stored, loss) = rows::months(cluster, tables, None).await?;
        if request.month.is_none() {
            for month in fallbacks(&stored, newest) {
                if month == newest && is_rated(&found) {
                    break;
                }
                let other = self.read_all(month).await?;
                if is_rated(&other) {
                    found = other;
                    break;
                }
                // The history of a private site must not choose the month.
                if !other.is_empty() && found.iter().all(|report| report.sites.is_empty()) {
                    found = other;
                }
            }
            // The latest month with readings may be a lost one.
            let since = found.first().map(|report| report.month);
            if loss.is_some()
                && let (_, Some(failure)) = rows::months(cluster, tables, since).await?
            {
                return Err(failure.into());
            }
        }
        if !found.is_empty() {
            return Ok(found);
        }
        let month = request.month.or(stored.last().copied()).unwrap_or(wanted);
        let parameters = rows::parameters(cluster, &request.table, month, &[]).await?;
        let mut parameter = request.parameter.clone();
        if parameter.is_empty() {
            let measured = self.pollutants.iter().find(|name| parameters.contains(name));
            parameter = measured.map_or("PM2.5".to_owned(), String::clone);
        }
        stored.retain(|other| *other != month);
        Err(OperationError::EmptyMonth { table: request.table.clone(), parameter, month, parameters, months: stored })
    }

    /// Returns the parameter of the request, or else all pollutants, as far as they have readings in a month.
    async fn read_all(&self, month: Month) -> Result<Vec<Report>> {
        let mut parameters = vec![self.request.parameter.clone()];
        if self.request.parameter.is_empty() {
            parameters = rows::parameters(self.cluster, &self.request.table, month, &self.pollutants).await?;
        }
        let mut reports = Vec::new();
        for parameter in parameters {
            reports.extend(self.read(&parameter, month).await?);
        }
        Ok(reports)
    }

    /// Returns the report of a parameter in a month, unless it has no readings.
    async fn read(&self, parameter: &str, month: Month) -> Result<Option<Report>> {
        let Reader { cluster, now_s, .. } = *self;
        let request = &Request { parameter: parameter.to_owned(), ..self.request.clone() };
        let mut days = rows::days(cluster, request, month).await?;
        if let Some(circle) = request.near {
            area::keep_within(&mut days, circle.radius_km);
        }
        if days.is_empty() {
            return Ok(None);
        }
        let hours = rows::hours(cluster, request, month).await?;
        let doubts = doubts::read(cluster, request, month, &hours, now_s).await?;
        let adjustments = self.adjustments.narrowed(cluster, request).await?;
        Ok(Some(Report::new(request, month, days, hours, &adjustments, &doubts, now_s)?))
    }

    /// Returns [`Report::by_hour`].
    async fn by_hour(&self, report: &Report) -> Result<[Option<f64>; 24]> {
        let trusted = report.sites.iter().filter(|site| site.usable_hours > 0 && site.doubtful_days.is_empty());
        let sites = Vec::from_iter(trusted.map(|site| site.id.clone()));
        if sites.is_empty() {
            return Ok([None; 24]);
        }
        let request = Request { parameter: report.parameter.clone(), sites, ..self.request.clone() };
        rows::by_hour(self.cluster, &request, report.month, &report.unit).await
    }

    /// Returns [`Report::change`]. The same month of the year before has the same season, so it is tried first.
    async fn change(&self, report: &Report) -> Result<Option<(Month, f64)>> {
        if !report.sites.iter().any(|site| report.covers_month(site)) {
            return Ok(None);
        }
        let year_before = (0..12).fold(report.month, |month, _| month.previous());
        for month in [year_before, report.month.previous()] {
            let earlier = match self.read(&report.parameter, month).await {
                Err(OperationError::Cluster(failure)) if failure.reason == Some(Reason::MissingPartitions) => None,
                outcome => outcome?,
            };
            if let Some(rise) = earlier.and_then(|earlier| report.rise_since(&earlier)) {
                return Ok(Some((month, rise)));
            }
        }
        Ok(None)
    }
}

/// Labels the sites with numbers, in the order in which the report first lists them. That of the IDs would identify them.
fn number_sites(pollutants: &mut [Report]) {
    let mut numbers = BTreeMap::new();
    for site in pollutants.iter_mut().flat_map(|report| &mut report.sites) {
        let next = numbers.len() + 1;
        site.label = format!("Site {}", numbers.entry(site.id.clone()).or_insert(next));
    }
}

/// Returns the months to try, in order, if the one before `newest` has no complete day or is not over.
fn fallbacks(stored: &[Month], newest: Month) -> Vec<Month> {
    // Rows of 1970 come from devices whose clock is not set.
    let earlier = stored.iter().rev().filter(|month| **month < newest.previous() && month.first().ymd().0 != 1970);
    earlier.copied().take(CANDIDATES_MAX).chain([newest]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tries_three_earlier_months_and_then_the_present_one() {
        let tried = |stored: &str| {
            let stored: Vec<Month> = stored.split(' ').map(|text| text.parse().unwrap()).collect();
            fallbacks(&stored, "2024-06".parse().unwrap()).iter().map(Month::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(tried("2020-01 2020-02 2020-03 2024-04 2024-05 2030-01"), "2024-04 2020-03 2020-02 2024-06");
        assert_eq!(tried("1970-01 2024-06"), "2024-06");
    }
}
