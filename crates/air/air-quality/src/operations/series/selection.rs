//! Aggregates the stored readings of one parameter.

use std::collections::BTreeMap;

use arrow::array::{Array, AsArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, TimeUnit, TimestampMillisecondType};
use futures::future::try_join;
use overlay_air_rules::indices::regulated_unit;
use overlay_air_rules::kind::Kind;
use overlay_air_rules::names::{parameter_name, unit_name};
use overlay_air_rules::units::Unit;
use overlay_core::air_index::AirIndex;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::aqi;
use overlay_core::quote::literal;
use serde::Deserialize;
use serde_json::{Value, json};

use super::parameters::{Columns, Parameter, substitute};
use super::scan::Scan;
use crate::operations::cluster::Cluster;
use crate::operations::error::Result;
use crate::operations::tables::{Tables, view};
use crate::views::sites::CLOCK_LEAD_MAX_S;

/// The maximum number of steps, days or hours of a result, which has the latest ones.
pub const STEPS_MAX: usize = 20_000;
/// The limits of a parameter that a client passes back. A statement repeats its labels and the site for each value.
const VALUES_MAX: usize = 256;
pub const LABEL_BYTES_MAX: usize = 1024;

/// The length of a frame or of a point, in the session time zone.
#[derive(Debug, Clone, Copy, Default, PartialEq, PartialOrd, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    Minute,
    #[default]
    Hour,
    Day,
    Month,
}

impl Step {
    /// Returns the SQL for the start of the step that contains `time`.
    pub fn of(self, time: &str) -> String {
        format!("date_trunc('{}', {time}::timestamptz)", format!("{self:?}").to_lowercase())
    }
}

/// A range of Unix times, whose end is excluded.
#[derive(Debug, Clone, Copy)]
pub struct Period {
    pub from_ms: Option<f64>,
    pub to_ms: Option<f64>,
}

impl Period {
    /// Returns further conditions that limit `time`. A `cast` such as `::date` applies to the limits.
    pub fn on(self, time: &str, cast: &str) -> String {
        let mut conditions = String::new();
        for (operator, limit_ms) in [(">=", self.from_ms), ("<", self.to_ms)] {
            if let Some(limit_ms) = limit_ms {
                conditions += &format!(" AND {time} {operator} to_timestamp({}){cast}", (limit_ms / 1000.0).floor());
            }
        }
        conditions
    }
}

/// Everything that determines which readings a request reads.
pub struct Selection<'a> {
    pub cluster: &'a dyn Cluster,
    /// Absent for a plain table.
    pub network: Option<Tables<'a>>,
    pub parameter: Parameter,
    pub step: Step,
    /// In order of precedence.
    pub scans: Vec<Scan>,
    /// Whether the scan has the publisher's own means of several hours, and their indices.
    pub is_published: bool,
    pub now_ms: f64,
}

impl<'a> Selection<'a> {
    /// Selects a parameter that has at least one part.
    ///
    /// # Errors
    /// Fails if it names a table or a value that the caller's part of the network lacks, or if it is too large.
    pub fn new(
        cluster: &'a dyn Cluster,
        table: &str,
        columns: Option<&Columns>,
        parameter: Parameter,
        step: Step,
        now_ms: u64,
    ) -> Result<Selection<'a>> {
        let mut network = None;
        let mut scans = Vec::new();
        let mut is_published = false;
        if let Some(columns) = columns {
            scans.push(Scan::of_columns(table, columns, &parameter));
        } else {
            let tables = network.insert(Tables::find(cluster, table)?);
            let invalid = || {
                let message = format!("the parameter does not describe {table}; request the part parameters again");
                Failure::new(Reason::InvalidQuery, message)
            };
            let values: usize = parameter.parts.iter().map(|part| part.values.len()).sum();
            for part in &parameter.parts {
                let member = tables.members.iter().find(|member| member.name == part.table).ok_or_else(invalid)?;
                let has_values = part.values.last().is_some_and(|last| *last < member.layout.values.len());
                let label_bytes = parameter.name.len() + parameter.unit.len() + part.unit.len();
                if !has_values || values > VALUES_MAX || label_bytes > LABEL_BYTES_MAX {
                    return Err(invalid().into());
                }
                // The mean of those means, or of their indices, would not be that of a day.
                is_published = parameter.is_final
                    && step <= Step::Hour
                    && member.layout.published.is_some()
                    && tables.jurisdiction().index() == AirIndex::Us;
                scans.push(match substitute(tables, member) {
                    Some(suffix) => Scan::of_view(&view(&member.name, suffix), suffix == "daily", &parameter, part),
                    None => Scan::of_layout(&member.sql(&[])?, &parameter, part, is_published),
                });
            }
        }
        Ok(Selection { cluster, network, parameter, step, scans, is_published, now_ms: now_ms as f64 })
    }

    /// Returns whether frames are means of the stored readings, which is much faster than the views.
    pub fn shows_stored_means(&self) -> bool {
        self.network.is_none() || self.step == Step::Minute || (self.step == Step::Hour && self.parameter.is_final)
    }

    /// Returns the Unix time from which a reading comes from a wrong clock.
    pub fn future_ms(&self) -> f64 {
        self.now_ms + 1000.0 * CLOCK_LEAD_MAX_S as f64
    }

    /// Returns `site`, `time_ms`, `value` and `aqi` for each site and step.
    pub async fn frames(&self, period: Period) -> Result<Value> {
        let sql = self.merged("site, time_ms", "", |scan| {
            let [site, groups] = scan.site();
            let Scan { rows, time, .. } = scan;
            format!(
                "SELECT {site} AS site, {} AS time_ms, {} {rows} {} GROUP BY 2, {groups}",
                self.step.of(time),
                self.mean_reading(scan),
                period.on(time, "")
            )
        });
        self.select(sql).await
    }

    /// Returns the same columns for the last reading of each site that has one of at most this age.
    pub async fn latest(&self, age_ms: u32) -> Result<Value> {
        let period = Period { from_ms: Some(self.now_ms - f64::from(age_ms)), to_ms: Some(self.future_ms()) };
        let sql = self.merged("site", "time_ms DESC,", |scan| {
            let [site, groups] = scan.site();
            let Scan { rows, time, value, .. } = scan;
            let last = |sql: &str| {
                scan.of_first_variant(|filter| format!("last_value({sql} ORDER BY {time}, {value}) {filter}"))
            };
            format!(
                "SELECT {site} AS site, max({time})::timestamptz AS time_ms, {} {rows} {} GROUP BY {groups}",
                self.reading(scan, last),
                period.on(time, "")
            )
        });
        self.select(sql).await
    }

    /// Returns `time_ms` and `value` for each step of a site, latest first, with the starts of its first and last reading.
    pub async fn readings(&self, site: &str, period: Period) -> Result<Value> {
        let sql = self.merged("time_ms", "", |scan| {
            let Scan { rows, time, start, value, .. } = scan;
            format!(
                "SELECT {} AS time_ms, {} AS value, min({start})::timestamptz AS first_ms, max({start})::timestamptz AS last_ms
                {rows} AND {} {} GROUP BY 1",
                self.step.of(time),
                scan.of_first_variant(|filter| self.mean(value, filter)),
                scan.is_site(site),
                period.on(time, "")
            )
        });
        self.select(latest_steps(&sql)).await
    }

    /// Returns the means of a site of a plain table by date, latest first, and by `hour`.
    pub async fn patterns(&self, site: &str) -> Result<Value> {
        let scan = &self.scans[0];
        let means = format!("{} {} AND {} GROUP BY 1", self.mean_reading(scan), scan.rows, scan.is_site(site));
        let days = latest_steps(&format!("SELECT {}::date AS time_ms, {means}", scan.time));
        let hours = format!("SELECT extract(hour FROM {}::timestamptz) AS hour, {means}", scan.time);
        let (days, hours) = try_join(self.select(days), self.select(hours)).await?;
        Ok(json!({ "days": days, "hours": hours }))
    }

    /// Joins the `query` of each scan. Of rows with the same `keys`, it keeps the first by `order`, which is empty or ends
    /// with a comma, and then by precedence.
    pub fn merged(&self, keys: &str, order: &str, query: impl Fn(&Scan) -> String) -> String {
        if let [only] = &self.scans[..] {
            return query(only);
        }
        let ranked = |(rank, scan)| format!("SELECT *, {rank} AS precedence FROM ({}) AS part", query(scan));
        let parts = Vec::from_iter(self.scans.iter().enumerate().map(ranked)).join(" UNION ALL ");
        format!("SELECT DISTINCT ON ({keys}) * FROM ({parts}) AS parts ORDER BY {keys}, {order} precedence")
    }

    /// Returns the columns `value` and `aqi` of a group of rows.
    pub fn mean_reading(&self, scan: &Scan) -> String {
        self.reading(scan, |sql| scan.of_first_variant(|filter| self.mean(sql, filter)))
    }

    /// Returns the columns `value` and `aqi`, given the way to `aggregate` an expression.
    pub fn reading(&self, scan: &Scan, aggregate: impl Fn(&str) -> String) -> String {
        let value = aggregate(&scan.value);
        let index = match (&self.network, &scan.index) {
            // The views rate neither a single reading nor a month.
            (Some(_), _) if matches!(self.step, Step::Minute | Step::Month) => None,
            (Some(_), _) if self.step == Step::Day && self.parameter.rated_by.is_none() => None,
            (_, Some(index)) => Some(aggregate(index)),
            (Some(network), None) => Some(self.hourly_index(network, &value)),
            (None, None) => plain_index(&self.parameter, &value),
        };
        format!("{value} AS value, {} AS aqi", index.as_deref().unwrap_or("NULL::float8"))
    }

    /// Returns the SQL for the index of one hour's value.
    pub fn hourly_index(&self, network: &Tables<'_>, value: &str) -> String {
        let Parameter { name, unit, .. } = &self.parameter;
        let index = network.jurisdiction().index().scale().name;
        format!("hourly_index('{index}', {}, {value}, {})", literal(name), literal(unit))
    }

    /// Renders [`Kind::average`]. `filter` is empty, or a FILTER or OVER clause.
    pub fn mean(&self, value: &str, filter: &str) -> String {
        match Kind::of(&parameter_name(&self.parameter.name), &unit_name(&self.parameter.unit)) {
            Kind::Direction => {
                format!(
                    "(180 + degrees(atan2(-avg(sin(radians({value}))) {filter}, -avg(cos(radians({value}))) {filter})))"
                )
            }
            // An error value such as 65535 must not overflow.
            Kind::Level => {
                format!(
                    "(10 * log10(avg(power(10::float8, CASE WHEN abs({value}) < 1000 THEN {value} END / 10)) {filter}))"
                )
            }
            Kind::Concentration | Kind::Amount | Kind::Counter => format!("avg({value}) {filter}"),
        }
    }

    /// Runs a query, and returns an object with an array for each column. A date is its midnight in UTC.
    pub async fn select(&self, sql: String) -> Result<Value> {
        let mut columns: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        for batch in self.cluster.query(sql).await? {
            for (field, array) in batch.schema_ref().fields().iter().zip(batch.columns()) {
                append(columns.entry(field.name().clone()).or_default(), array.as_ref())?;
            }
        }
        Ok(Value::from_iter(columns))
    }
}

/// Limits a query that has `time_ms` to its latest rows.
pub fn latest_steps(sql: &str) -> String {
    format!("SELECT * FROM ({sql}) AS steps ORDER BY time_ms DESC LIMIT {STEPS_MAX}")
}

fn append(values: &mut Vec<Value>, array: &dyn Array) -> Result<()> {
    let data_type = array.data_type();
    if data_type.is_temporal() {
        let times = cast(array, &DataType::Timestamp(TimeUnit::Millisecond, None))?;
        values.extend(times.as_primitive::<TimestampMillisecondType>().iter().map(Value::from));
    } else if data_type.is_numeric() {
        values.extend(cast(array, &DataType::Float64)?.as_primitive::<Float64Type>().iter().map(Value::from));
    } else if let Some(truths) = array.as_boolean_opt() {
        values.extend(truths.iter().map(Value::from));
    } else {
        let texts = cast(array, &DataType::Utf8)?;
        values.extend(texts.as_string::<i32>().iter().map(|text| Value::from(text.unwrap_or_default())));
    }
    Ok(())
}

/// Returns the SQL for the US AQI of a mean in a plain table, if it has the unit of the breakpoints. A missing unit is taken
/// for µg/m³.
fn plain_index(Parameter { name, unit, .. }: &Parameter, value: &str) -> Option<String> {
    let name = parameter_name(name);
    let aqi::Parameter::Pollutant(pollutant) = aqi::Parameter::from_name(&name)? else { return None };
    let unit: Unit = if unit.is_empty() { Unit::MICROGRAMS } else { unit_name(unit).parse().ok()? };
    (unit == regulated_unit(pollutant)).then(|| format!("aqi({}, {value}, '2024')", literal(&name)))
}
