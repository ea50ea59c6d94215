//! The logic of `overlay report`, which summarizes one parameter of a table in one month, or a [`year`].
//!
//! `rows` reads the checked views, and `days` and `figures` compute the [`Report`] from them without I/O. `area` has the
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

use overlay_air_rules::HOUR_S;
use overlay_core::Date;

pub use self::days::{Day, Exceedance};
pub use self::doubts::DoubtfulDay;
pub use self::figures::{Calibrated, Report, Site};
pub use self::request::Request;
use self::rows::Adjustments;
use super::cluster::Cluster;
use super::error::{OperationError, Result};
pub use overlay_air_rules::limits::DailyLimit;
pub use overlay_air_rules::month::{Month, weekday};

/// The largest offset of a time zone from UTC.
const OFFSET_S_MAX: i64 = 14 * HOUR_S;
/// The number of months with rows in which the default month is sought.
const CANDIDATES_MAX: usize = 3;

impl Request {
    /// Reads the month and computes its figures.
    ///
    /// # Errors
    /// Fails if a site is unknown, if the month has no readings of a site that may be shown, if any statement fails
    /// or would be partial, or if flags, calibrations or statuses change meanwhile.
    pub async fn run(mut self, cluster: &dyn Cluster) -> Result<Report> {
        if self.parameter.is_empty() {
            self.parameter = "PM2.5".to_owned();
        }
        let tables = self.resolve(cluster).await?;
        let now_s: i64 = cluster.value("SELECT to_unixtime(now())".to_owned()).await?.unwrap_or(0);
        let adjustments = rows::adjustments(cluster, &tables, &self.parameter).await?;
        let newest = Month::of(Date::from_unix_seconds(now_s + OFFSET_S_MAX).unwrap_or(Date::NONE));

        let wanted = self.month.unwrap_or(newest.previous());
        let mut found = self.read(cluster, wanted, &adjustments, now_s).await?;
        let mut stored = Vec::new();
        if found.as_ref().is_none_or(|report| self.month.is_none() && !report.is_over) {
            let (months, loss) = rows::months(cluster, &tables, None).await?;
            stored = months;
            if self.month.is_none() {
                for month in fallbacks(&stored, newest) {
                    if month == newest && found.is_some() {
                        break;
                    }
                    if let Some(report) = self.read(cluster, month, &adjustments, now_s).await? {
                        found = Some(report);
                        break;
                    }
                }
                // The latest month with readings may be a lost one.
                let since = found.as_ref().map(|report| report.month);
                if loss.is_some()
                    && let (_, Some(failure)) = rows::months(cluster, &tables, since).await?
                {
                    return Err(failure.into());
                }
            }
        }
        let Some(mut report) = found else {
            let month = self.month.or(stored.last().copied()).unwrap_or(wanted);
            let parameters = rows::parameters(cluster, &self.table, month).await?;
            stored.retain(|other| *other != month);
            let Request { table, parameter, .. } = self;
            return Err(OperationError::EmptyMonth { table, parameter, month, parameters, months: stored });
        };
        if report.sites.is_empty() {
            return Err(OperationError::NoOutdoorSites {
                table: self.table,
                parameter: self.parameter,
                month: report.month,
                count: report.omitted_sites.values().sum(),
                is_chosen: !self.sites.is_empty() || self.near.is_some(),
            });
        }
        if rows::adjustments(cluster, &tables, &self.parameter).await? != adjustments {
            return Err(OperationError::ConcurrentChange);
        }
        report.is_computed = tables.computes(&self.parameter);
        Ok(report)
    }

    /// Returns the report of a month, unless it has no readings.
    async fn read(
        &self,
        cluster: &dyn Cluster,
        month: Month,
        adjustments: &Adjustments,
        now_s: i64,
    ) -> Result<Option<Report>> {
        let mut days = rows::days(cluster, self, month).await?;
        if let Some(circle) = self.near {
            area::keep_within(&mut days, circle.radius_km);
        }
        if days.is_empty() {
            return Ok(None);
        }
        let hours = rows::hours(cluster, self, month).await?;
        let doubts = doubts::read(cluster, self, month, &hours, now_s).await?;
        Ok(Some(Report::new(self, month, days, hours, adjustments, &doubts, now_s)?))
    }
}

/// Returns the months to try, in order, if the one before `newest` is empty or not over.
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
