//! The logic of `overlay report`, which summarizes one parameter of a table in one month.
//!
//! `rows` reads the checked views, and `figures` computes the [`Report`] from them without I/O. `limits` has the
//! usual limits, `month` the calendar, and `area` the rules about positions.

mod area;
mod figures;
mod rows;

use overlay_air_rules::daily::Rules;
use overlay_air_rules::names::parameter_name;
use overlay_air_rules::{HOUR_S, month};
use overlay_core::Date;
use overlay_core::api::request::Circle;
use overlay_core::declaration::Term;
use overlay_core::plural::plural;
use overlay_core::suggestion::suggestion;

pub use self::figures::{Calibrated, Day, Exceedance, Report, Site};
use self::rows::Adjustments;
use super::cluster::{Cluster, schema_with_views};
use super::site;
pub use overlay_air_rules::limits::Limit;
pub use overlay_air_rules::month::{Month, weekday};

/// The largest offset of a time zone from UTC.
const OFFSET_S_MAX: i64 = 14 * HOUR_S;
/// The number of months with rows in which the default month is sought.
const CANDIDATES_MAX: usize = 3;

/// The subject of a report.
#[derive(Debug, Default)]
pub struct Request {
    pub table: String,
    pub parameter: String,
    /// The names or IDs of the only sites that count; by default all.
    pub sites: Vec<String>,
    /// The circle in which a site must also be.
    pub near: Option<Circle>,
    /// By default the last month that is over and has readings, or else the present one.
    pub month: Option<Month>,
    /// By default those of WHO and the US.
    pub limits: Vec<Limit>,
    /// Whether indoor, private and retired sites count too.
    pub has_all_sites: bool,
    /// Whether sites are numbered instead of named, and the reasons of flags are withheld.
    pub is_anonymous: bool,
}

impl Request {
    /// Reads the month and computes its figures.
    ///
    /// # Errors
    /// Fails if a site is unknown, if the month has no readings of a site that may be shown, if any statement fails
    /// or would be partial, or if flags, calibrations or statuses change meanwhile.
    pub async fn run<C: Cluster>(mut self, cluster: &C) -> Result<Report, C::Error> {
        let schema = schema_with_views(cluster, &self.table)?;
        self.parameter = parameter_name(&self.parameter);
        if Rules::new(&self.parameter, "").is_direction {
            return Err(C::invalid(format!("{} is a direction, which has no median or limit", self.parameter)));
        }
        for site in &mut self.sites {
            *site = site::resolve(cluster, &self.table, site).await?;
        }
        let clock = cluster.run("SELECT to_unixtime(now())".to_owned()).await?;
        let now_s = clock.iter().flatten().find_map(|cell| cell.parse::<i64>().ok()).unwrap_or(0);
        let adjustments = rows::adjustments(cluster, &self.table, &self.parameter).await?;
        let newest = Month::of(Date::from_unix_seconds(now_s + OFFSET_S_MAX).unwrap_or(Date::NONE));

        let wanted = self.month.unwrap_or(newest.previous());
        let mut found = self.read(cluster, wanted, &adjustments, now_s).await?;
        let mut stored = Vec::new();
        if found.as_ref().is_none_or(|report| self.month.is_none() && !report.is_over) {
            stored = rows::months(cluster, &self.table).await?;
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
            }
        }
        let Some(mut report) = found else {
            let month = self.month.or(stored.last().copied()).unwrap_or(wanted);
            return Err(C::invalid(self.explain_absence(cluster, month, stored).await?));
        };
        if report.sites.is_empty() {
            return Err(C::invalid(format!(
                "{} has {} with {} in {}{}, but none is outdoor; pass --all-sites to include them",
                self.table,
                plural(report.omitted_sites.values().sum::<usize>(), "site"),
                self.parameter,
                report.month,
                if self.sites.is_empty() && self.near.is_none() { "" } else { " among those chosen" }
            )));
        }
        if rows::adjustments(cluster, &self.table, &self.parameter).await? != adjustments {
            return Err(C::invalid("flags, calibrations or sites changed during the report; run it again".to_owned()));
        }
        if let Some(declaration) = schema.declaration.as_deref() {
            let parameter = Term::Constant(self.parameter);
            report.is_computed =
                declaration.values.iter().any(|value| value.parameter == parameter && value.expression.is_some());
        }
        Ok(report)
    }

    /// Returns the report of a month, unless it has no readings.
    async fn read<C: Cluster>(
        &self,
        cluster: &C,
        month: Month,
        adjustments: &Adjustments,
        now_s: i64,
    ) -> Result<Option<Report>, C::Error> {
        let mut days = rows::days(cluster, self, month).await?;
        if let Some(circle) = self.near {
            area::keep_within(&mut days, circle.radius_km);
        }
        if days.is_empty() {
            return Ok(None);
        }
        let hours = rows::hours(cluster, self, month).await?;
        Ok(Some(Report::new(self, month, days, hours, adjustments, now_s)))
    }

    /// Returns the message for a month without readings, which names the other parameters or months.
    async fn explain_absence<C: Cluster>(
        &self,
        cluster: &C,
        month: Month,
        mut stored: Vec<Month>,
    ) -> Result<String, C::Error> {
        let mut message = format!("{} has no readings of {} in {month}", self.table, self.parameter);
        let parameters = rows::parameters(cluster, &self.table, month).await?;
        if parameters.contains(&self.parameter) {
            message += &format!(" at the chosen sites; `overlay site {}` lists the sites and positions", self.table);
        } else if !parameters.is_empty() {
            let names: Vec<&str> = parameters.iter().map(String::as_str).collect();
            message += &format!("; choose a --parameter: {}", suggestion(&self.parameter, &names));
        }
        stored.retain(|other| *other != month);
        if !stored.is_empty() {
            message += &format!("; choose a --month with rows: {}", month::enumerate(&stored));
        }
        Ok(message)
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
