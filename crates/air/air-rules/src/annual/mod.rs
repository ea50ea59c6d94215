//! The statistics of a year, and the verdicts of the [limits](crate::limits) on them.
//!
//! A complete year that is over is judged by its value. Any other has a verdict only if no missing value could change it,
//! and meets no limit before it is over.

mod bounds;
mod coverage;
mod figure;
mod record;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use overlay_core::jurisdiction::Jurisdiction;

use self::figure::{Figure, Method};
pub use self::record::{DailyValue, Record};
use crate::limits::{Basis, Conversion, Limit, Limits, Rounding, Statistic};
use crate::units::{Unit, convert_unit, units_of};

/// The AQS parameter codes of particles that the US standards do not accept, as they appear in a monitor's ID.
const NON_REFERENCE_CODES: [&str; 2] = ["-88502-", "-85101-"];

/// The mean completeness that the years of the US ozone standard need (40 CFR 50, appendix U, section 4).
const US_OZONE_PERCENT_MIN: f64 = 90.0;

/// The µg/m³ of particles above which a rejected hour may have been smoke. It is the US standard for a day of PM2.5.
const SMOKE_MICROGRAMS: f64 = 35.0;
/// The number of such hours from which a monitor meets no limit.
const SMOKE_HOURS_MIN: usize = 24;

/// A monitor of one parameter.
pub struct Monitor<'a> {
    pub id: &'a str,
    /// The usual names of the parameter and of the unit of `record`.
    pub parameter: &'a str,
    pub unit: &'a str,
    pub record: Record,
}

/// A statistic and its verdict.
#[derive(Debug)]
pub struct Assessment<'a> {
    pub statistic: String,
    /// The length of the period, which ends with the assessed year.
    pub years: u8,
    /// The statistic as the rules round it, in `unit`.
    pub value: Option<f64>,
    pub unrounded: Option<f64>,
    /// The least value that the missing ones allow, if it exceeds the limit and `value` does not.
    pub at_least: Option<f64>,
    pub unit: &'a str,
    /// The number of valid hours or days, and their percentage of those that the rules expect.
    pub samples: usize,
    pub completeness: f64,
    pub is_complete: bool,
    pub limit: Option<&'a Limit>,
    pub verdict: Verdict,
}

/// The result of comparing a statistic with its limit, or the reason why there is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Met,
    Exceeded,
    NoLimit,
    Incomplete,
    YearNotOver,
    TooFewYears,
    /// The limit applies to the mean of several years, which has an assessment of its own.
    SeveralYears,
    UnknownUnit,
    OnlyDailyData,
    NotReferenceMethod,
    HighReadingsRejected,
}

impl Verdict {
    /// Returns whether this says if the limit is met.
    pub fn is_decided(self) -> bool {
        matches!(self, Verdict::Met | Verdict::Exceeded)
    }

    /// Returns the words in the column `verdict` or `reason`.
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Met => "met",
            Verdict::Exceeded => "exceeded",
            Verdict::NoLimit => "no limit",
            Verdict::Incomplete => "incomplete",
            Verdict::YearNotOver => "year not over",
            Verdict::TooFewYears => "too few years",
            Verdict::SeveralYears => "judged over several years",
            Verdict::UnknownUnit => "unknown unit",
            Verdict::OnlyDailyData => "only daily data",
            Verdict::NotReferenceMethod => "not a reference method",
            Verdict::HighReadingsRejected => "high readings rejected",
        }
    }
}

/// Returns whether a parameter has annual statistics, because it is a pollutant or has a limit.
pub fn is_assessed(limits: &Limits, parameter: &str, unit: &str) -> bool {
    limits.all().iter().any(|limit| limit.parameter == parameter)
        || units_of(parameter).contains(&"UG/M3")
        || unit.parse::<Unit>().is_ok()
}

impl<'a> Monitor<'a> {
    /// Returns the annual mean and the statistics of all limits for a calendar year. `is_over` says whether it has ended.
    pub fn assess(&self, limits: &'a Limits, year: i32, is_over: bool) -> Vec<Assessment<'a>> {
        let jurisdiction = limits.jurisdiction;
        let is_excluded =
            jurisdiction == Jurisdiction::Us && NON_REFERENCE_CODES.iter().any(|code| self.id.contains(code));
        let obstacle = if is_excluded { Verdict::NotReferenceMethod } else { Verdict::UnknownUnit };
        let mut mean = self.mean(limits, year);
        let mut all = Vec::new();
        for limit in limits.of(self.parameter, year) {
            match limits.conversion(self.parameter, self.unit, &limit.unit) {
                Some(conversion) if !is_excluded => {
                    let method = Method { jurisdiction, limit, conversion, record: &self.record };
                    let (figure, value, verdict) = one_year(&method, year, is_over);
                    let unrounded = unrounded_count(&method, year).or(figure.value);
                    let at_least = if limit.years == 1 { deciding_bound(&method, value, &figure) } else { None };
                    all.push(Assessment { value, unrounded, at_least, ..Assessment::new(limit, figure, verdict) });
                    if limit.years > 1 && verdict != Verdict::OnlyDailyData {
                        let (figure, verdict) = several_years(&method, year, is_over);
                        all.push(Assessment {
                            statistic: format!("{}, {}-year mean", limit.statistic_name(), limit.years),
                            years: limit.years,
                            at_least: deciding_bound(&method, figure.value, &figure),
                            value: figure.value.map(|value| method.round(value)),
                            ..Assessment::new(limit, figure, verdict)
                        });
                    }
                }
                _ if limit.statistic_name() == mean.statistic => mean.verdict = obstacle,
                _ => all.push(Assessment::new(limit, Figure::default(), obstacle)),
            }
        }
        if all.iter().all(|other| other.statistic != mean.statistic) {
            all.insert(0, mean);
        }
        // A report can add a limit of its own, which must not be met either.
        let lacks_limits = all.iter().all(|assessment| assessment.verdict == Verdict::NoLimit);
        for assessment in &mut all {
            let may_be_met = matches!(assessment.verdict, Verdict::Met | Verdict::Incomplete | Verdict::TooFewYears);
            if (may_be_met || lacks_limits) && self.may_lack_smoke(year + 1 - i32::from(assessment.years)..=year) {
                assessment.verdict = Verdict::HighReadingsRejected;
            }
        }
        all
    }

    /// Returns whether the checks have rejected many high hours of particles. Very local smoke looks like a fault, as
    /// does a saturated sensor, and a year is complete without several weeks.
    fn may_lack_smoke(&self, years: RangeInclusive<i32>) -> bool {
        let Some(smoke) = convert_unit(SMOKE_MICROGRAMS, "UG/M3", self.unit) else { return false };
        let high = self.record.rejected.iter().filter(|(year, level)| years.contains(year) && *level > smoke);
        self.parameter.starts_with("PM") && high.count() >= SMOKE_HOURS_MIN
    }

    /// Returns the annual mean without a limit, if possible in the unit of the parameter's limits.
    fn mean(&self, limits: &'a Limits, year: i32) -> Assessment<'a> {
        let mut others = limits.all().iter().filter(|limit| limit.parameter == self.parameter);
        let converted = others
            .find_map(|limit| Some((limit.unit.as_str(), limits.conversion(self.parameter, self.unit, &limit.unit)?)));
        let (unit, conversion) = converted.unwrap_or((self.unit, Conversion::NONE));
        let limit = &Limit {
            parameter: self.parameter.to_owned(),
            statistic: Statistic::Mean,
            basis: Basis::Hour,
            level: f64::INFINITY,
            unit: unit.to_owned(),
            allowed: 0,
            rounding: None,
            years: 1,
            years_min: 1,
            in_force: year..=year,
            name: String::new(),
            source: None,
        };
        let figure = Method { jurisdiction: limits.jurisdiction, limit, conversion, record: &self.record }.figure(year);
        Assessment::without_limit(limit.statistic_name(), unit, figure)
    }
}

impl<'a> Assessment<'a> {
    fn new(limit: &'a Limit, figure: Figure, verdict: Verdict) -> Assessment<'a> {
        let plain = Assessment::without_limit(limit.statistic_name(), limit.value_unit(), figure);
        Assessment { limit: Some(limit), verdict, ..plain }
    }

    fn without_limit(statistic: String, unit: &'a str, figure: Figure) -> Assessment<'a> {
        Assessment {
            statistic,
            years: 1,
            value: figure.value,
            unrounded: figure.value,
            at_least: None,
            unit,
            samples: figure.samples,
            // Rounding could show an incomplete year with the required percentage.
            completeness: Rounding { decimals: 1, truncates: true }.apply(figure.percent),
            is_complete: figure.is_complete,
            limit: None,
            verdict: Verdict::NoLimit,
        }
    }
}

/// Returns the figure of a year with both its bounds, and whether the rules accept its value.
fn bounded_figure(method: &Method<'_>, year: i32, is_over: bool) -> (Figure, bool) {
    let mut figure = method.figure(year);
    let counts = figure.is_complete || method.counts_despite_gaps(&figure);
    let [low, high] = method.bounds(year);
    figure.at_most = Some(high);
    figure.at_least = if figure.is_complete && is_over {
        // The rules make such a year final, and ignore its incomplete days.
        figure.at_least.or(figure.value)
    } else {
        Some(figure.at_least.map_or(low, |at_least| at_least.max(low)))
    };
    (figure, counts)
}

/// Returns the figure of a year, the value that the jurisdiction would publish, and the verdict.
fn one_year(method: &Method<'_>, year: i32, is_over: bool) -> (Figure, Option<f64>, Verdict) {
    let Method { limit, record, .. } = method;
    let (figure, counts) = bounded_figure(method, year, is_over);
    let verdict = if figure.samples == 0 && record.has_only_days(year) && record.samples(year, limit.basis).is_empty() {
        Verdict::OnlyDailyData
    } else if limit.years > 1 {
        Verdict::SeveralYears
    } else {
        decide(method, &figure, counts, is_over).unwrap_or(Verdict::Incomplete)
    };
    let value = match method.jurisdiction {
        Jurisdiction::Canada if !counts => None,
        Jurisdiction::Canada if limit.years > 1 => term(method, figure.value),
        // EPA publishes tenths of a ppm, although it compares whole numbers.
        _ if method.is_us_co_rank() => figure.value.map(|value| in_tenths(limit, value)),
        _ => figure.value.map(|value| method.round(value)),
    };
    (figure, value, verdict)
}

/// Returns the mean of the limit's years that end with `last`, and the verdict.
fn several_years(method: &Method<'_>, last: i32, is_over: bool) -> (Figure, Verdict) {
    let Limit { years, years_min, parameter, .. } = method.limit;
    let years_min = usize::from(*years_min);
    let mut total = Figure::default();
    let mut terms = Vec::new();
    let mut measured_years = 0;
    let mut complete_years = 0;
    for year in last + 1 - i32::from(*years)..=last {
        let (figure, counts) = bounded_figure(method, year, is_over || year < last);
        total.samples += figure.samples;
        total.percent += figure.percent / f64::from(*years);
        *total.at_least.get_or_insert(0.0) += term(method, figure.at_least).unwrap_or(f64::MIN) / f64::from(*years);
        *total.at_most.get_or_insert(0.0) += term(method, figure.at_most).unwrap_or(f64::MAX) / f64::from(*years);
        // The last year decides this: earlier ones must not vouch for a year that was hardly measured.
        total.is_complete = figure.is_complete;
        complete_years += usize::from(figure.is_complete);
        measured_years += usize::from(figure.samples > 0);
        if counts {
            terms.extend(term(method, figure.value));
        }
    }
    let is_us_ozone = method.jurisdiction == Jurisdiction::Us && parameter == "OZONE";
    total.is_complete &= complete_years >= years_min && (!is_us_ozone || total.percent >= US_OZONE_PERCENT_MIN);
    let counts = terms.len() >= years_min;
    if counts {
        total.value = Some(terms.iter().sum::<f64>() / terms.len() as f64);
    }
    let reason = if measured_years < years_min { Verdict::TooFewYears } else { Verdict::Incomplete };
    (total, decide(method, &total, counts, is_over).unwrap_or(reason))
}

/// Returns [`Assessment::at_least`].
fn deciding_bound(method: &Method<'_>, value: Option<f64>, figure: &Figure) -> Option<f64> {
    if method.exceeds(value) || !method.exceeds(figure.at_least) {
        return None;
    }
    Some(method.round(figure.at_least?))
}

/// Returns the value with which a year enters a mean of years. Canada rounds it to 0.1 first.
fn term(method: &Method<'_>, value: Option<f64>) -> Option<f64> {
    if method.jurisdiction == Jurisdiction::Canada { Some(in_tenths(method.limit, value?)) } else { value }
}

/// Rounds a value to the places of its limit, but to at least one.
fn in_tenths(limit: &Limit, value: f64) -> f64 {
    limit.rounding.map_or(value, |rounding| Rounding::nearest(rounding.decimals.max(1)).apply(value))
}

/// Returns the number of values that are above the level before they are rounded, if the statistic is a plain count.
fn unrounded_count(method: &Method<'_>, year: i32) -> Option<f64> {
    if method.limit.statistic != Statistic::Count {
        return None;
    }
    let limit = &Limit { rounding: None, ..method.limit.clone() };
    Method { limit, ..*method }.figure(year).value
}

/// Returns `None` if there are too few values. `counts` says whether they suffice to exceed the limit.
fn decide(method: &Method<'_>, figure: &Figure, counts: bool, is_over: bool) -> Option<Verdict> {
    if method.exceeds(figure.at_least) {
        Some(Verdict::Exceeded)
    } else if !is_over {
        Some(Verdict::YearNotOver)
    } else if counts && method.exceeds(figure.value) {
        Some(Verdict::Exceeded)
    } else {
        let cannot_exceed = figure.at_most.is_some() && !method.exceeds(figure.at_most);
        (figure.is_complete || cannot_exceed).then_some(Verdict::Met)
    }
}
