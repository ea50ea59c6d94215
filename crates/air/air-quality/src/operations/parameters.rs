//! Lists the parameters of a network, with the SQL by which the console aggregates their stored readings.
//!
//! The nodes compute such aggregates in parallel, and a [`History`] from summaries. Checked values come from the views.

use std::collections::BTreeSet;

use overlay_air_rules::DAY_S;
use overlay_air_rules::kind::Kind;
use overlay_air_rules::source::is_validated;
use overlay_air_rules::units::{KnownUnit, convert_unit};
use overlay_core::quote::{identifier, literal};
use overlay_core::supporting::CALIBRATIONS;
use serde::{Deserialize, Serialize};

use super::cluster::Cluster;
use super::error::Result;
use super::tables::{Member, SupportingTable, Tables, constant, view};
use crate::model::layout::{Duration, Layout, Source, common_unit};
use crate::model::sql_layout::{SqlLayout, ValueSql};
use crate::sql_text::as_instant;
use crate::views::site_readings::CORRECTED_VARIANTS;
use crate::views::sites::CLOCK_LEAD_MAX_S;

/// The maximum number of [`Labels`] that are read of one value.
const LABELS_MAX: usize = 2000;
/// The maximum number of variants of a scan. Each adds an aggregate to its statements.
const VARIANTS_MAX: usize = 32;

/// A quantity in one unit.
#[derive(Debug, Serialize)]
pub struct Parameter {
    pub name: String,
    /// Empty if it is unknown.
    pub unit: String,
    /// Whether all its readings last a day or longer.
    pub is_daily: bool,
    /// Whether the checked hours are the means of the stored readings, apart from flags.
    pub is_final: bool,
    /// Whether the value of a period is the sum of its parts.
    pub is_additive: bool,
    /// The SQL for a mean, in which `$value` stands for its argument and `$filter` for a FILTER clause.
    pub mean: &'static str,
    /// Selects its rows in the views.
    pub view_condition: String,
    /// One for each table that has it, in order of precedence.
    pub scans: Vec<Scan>,
    /// The publisher's own means and indices, if the network has nothing else.
    pub published: Option<Scan>,
}

/// The stored readings of a parameter in one table, as SQL.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Scan {
    pub table: String,
    pub condition: String,
    pub site_id: String,
    /// The name, latitude and longitude, if the rows have valid ones.
    pub place: Option<[String; 3]>,
    /// The time or the date by which readings are grouped, and the instant at which they start.
    pub time: String,
    pub start: String,
    pub value: String,
    /// The US AQI that the publisher has computed.
    pub index: Option<String>,
    /// The conditions for alternative readings, the preferred ones first. They must not be averaged.
    pub variants: Vec<String>,
    /// Only a declared table with timestamps has one.
    pub history: Option<History>,
}

/// The queries over all time that summaries answer. Their values are a rough guide: each channel counts as a reading of
/// its own, and all means are arithmetic.
#[derive(Debug, Clone, Serialize)]
pub struct History {
    /// Has `site_id`, `low`, `high`, `row_count`, `first_start` and `last_start`, which ignores readings in the future.
    pub sites: String,
    /// Has `start`, `mean` and `weight`. An hour of UTC may span two local hours, so half of its readings count at the
    /// start of its first row, and half at that of its last.
    pub hours: String,
}

/// The properties that some readings of a value share. NULL is an empty string.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Labels {
    name: String,
    unit: String,
    variant: String,
    source: String,
    duration_s: i64,
    /// The position of the value in the layout.
    value: usize,
}

/// Returns the parameters of a table's network.
///
/// # Errors
/// Fails if it has no views.
pub async fn list(cluster: &dyn Cluster, table: &str) -> Result<Vec<Parameter>> {
    let tables = Tables::find(cluster, table)?;
    let mut parts = Vec::new();
    if tables.has_hidden_members {
        parts = of_view(cluster, &tables.name, false).await?;
    } else {
        for member in &tables.members {
            parts.extend(of_member(cluster, member).await?);
        }
    }
    let calibrations = SupportingTable::find(cluster, table, CALIBRATIONS)?;
    let is_calibrated = calibrations.exists() && cluster.count(&identifier(&calibrations.name)).await? > 0;

    let mut parameters: Vec<Parameter> = Vec::new();
    for mut part in parts {
        if is_calibrated || tables.only_member().is_none() {
            part.is_final = false;
            part.published = None;
        }
        if let Some(unit) = common_unit(tables.members.iter().map(|member| &member.layout), &part.name) {
            part.convert_to(unit);
        }
        match parameters.iter_mut().find(|other| other.name == part.name && other.unit == part.unit) {
            Some(parameter) => {
                parameter.is_daily &= part.is_daily;
                parameter.scans.extend(part.scans);
            }
            None => parameters.push(part),
        }
    }
    let names = Vec::from_iter(parameters.iter().map(|parameter| parameter.name.clone()));
    for Parameter { name, unit, view_condition, .. } in &mut parameters {
        if !unit.is_empty() && names.iter().filter(|other| *other == name).count() > 1 {
            *view_condition += &format!(" AND unit = {}", literal(unit));
        }
    }
    Ok(parameters)
}

impl Parameter {
    fn new(Labels { name, unit, .. }: &Labels, scan: Scan, is_daily: bool) -> Parameter {
        let kind = Kind::of(name, unit);
        Parameter {
            name: name.clone(),
            unit: unit.clone(),
            is_daily,
            is_final: false,
            is_additive: kind.is_additive(),
            mean: mean_sql(kind),
            view_condition: format!("parameter = {}", literal(name)),
            scans: vec![scan],
            published: None,
        }
    }

    /// Converts the scans as the checked views convert the readings, if that is possible.
    fn convert_to(&mut self, unit: KnownUnit) {
        let [Some(zero), Some(one)] = [0.0, 1.0].map(|value| convert_unit(value, &self.unit, unit.name)) else {
            return;
        };
        if self.unit != unit.name {
            let convert = format!("* '{}'::float8 + '{zero}'::float8", one - zero);
            for scan in &mut self.scans {
                scan.value = format!("({} {convert})", scan.value);
                if let Some(History { sites, hours }) = &mut scan.history {
                    *sites = format!(
                        "SELECT site_id, low {convert} AS low, high {convert} AS high, row_count, first_start, last_start
                        FROM ({sites}) AS stored"
                    );
                    *hours = format!("SELECT start, mean {convert} AS mean, weight FROM ({hours}) AS stored");
                }
            }
            unit.name.clone_into(&mut self.unit);
        }
    }
}

/// Renders [`Kind::average`] as [`Parameter::mean`].
fn mean_sql(kind: Kind) -> &'static str {
    match kind {
        Kind::Direction => {
            "(180 + degrees(atan2(-avg(sin(radians($value))) $filter, -avg(cos(radians($value))) $filter)))"
        }
        // An error value such as 65535 must not overflow.
        Kind::Level => {
            "(10 * log10(avg(power(10::float8, CASE WHEN abs($value) < 1000 THEN $value END / 10)) $filter))"
        }
        Kind::Concentration | Kind::Amount | Kind::Counter => "avg($value) $filter",
    }
}

/// Describes the hours or days of a view as if they were stored readings.
async fn of_view(cluster: &dyn Cluster, table: &str, is_daily: bool) -> Result<Vec<Parameter>> {
    let [suffix, time, start] = if is_daily {
        ["daily", "day", "from_standard_time(day::timestamp, time_zone)"]
    } else {
        ["hourly", "utc", "utc"]
    };
    let view = view(table, suffix);
    let sql = format!("SELECT DISTINCT parameter AS name, unit FROM {view} ORDER BY 1, 2 LIMIT {LABELS_MAX}");
    let mut parameters = Vec::new();
    for labels in cluster.rows::<Labels>(sql).await? {
        let scan = Scan {
            table: view.clone(),
            condition: format!("{} AND value IS NOT NULL", has_labels("parameter", "unit::text", &labels)),
            site_id: "site_id".to_owned(),
            time: time.to_owned(),
            start: start.to_owned(),
            value: "value".to_owned(),
            ..Scan::default()
        };
        parameters.push(Parameter::new(&labels, scan, is_daily));
    }
    Ok(parameters)
}

async fn of_member(cluster: &dyn Cluster, member: &Member<'_>) -> Result<Vec<Parameter>> {
    // The start of a date depends on the time zone of its site, which the view has.
    if member.layout.schema.is_time_a_date() {
        return of_view(cluster, &member.name, true).await;
    }
    let sql = member.sql(&[])?;
    let mut remaining = Vec::new();
    for value in 0..sql.values.len() {
        remaining.extend(read_labels(cluster, &sql, value).await?);
    }
    let mut parameters = Vec::new();
    while let Some((name, unit)) = remaining.first().map(|first| (first.name.clone(), first.unit.clone())) {
        let group = Vec::from_iter(remaining.extract_if(.., |labels| labels.name == name && labels.unit == unit));
        parameters.push(describe(&sql, &group));
    }
    Ok(parameters)
}

/// Returns the labels of the value at a position. It reads the table only if they are in columns.
async fn read_labels(cluster: &dyn Cluster, sql: &SqlLayout<'_>, value: usize) -> Result<Vec<Labels>> {
    let SqlLayout { layout, table, .. } = sql;
    let definition = &layout.values[value].definition;
    if let Some(name) = constant(&definition.parameter)
        && let Some(unit) = definition.unit.as_ref().map_or(Some(String::new()), constant)
        && let Duration::Fixed(duration_s) = layout.duration
    {
        return Ok(vec![Labels { name, unit, duration_s, value, ..Labels::default() }]);
    }
    let ValueSql { parameter, unit, variant, .. } = &sql.values[value];
    let duration = match layout.duration {
        Duration::Column(name) => identifier(name),
        Duration::Fixed(seconds) => seconds.to_string(),
    };
    let source = if matches!(layout.source, Source::Column(_)) { &sql.source } else { "''" };
    let mut rows = table.clone();
    if !layout.is_normalized {
        // The nodes group by stored columns, but not by their usual names.
        let terms = definition.unit.iter().chain([&definition.parameter]);
        let columns = BTreeSet::from_iter(terms.filter_map(|term| term.column()).map(identifier));
        rows = format!("(SELECT DISTINCT {} FROM {table}) AS stored", Vec::from_iter(columns).join(", "));
    }
    let query = format!(
        "SELECT DISTINCT {parameter} AS name, {unit} AS unit, {variant} AS variant, {source} AS source,
            {duration} AS duration_s, {value} AS value
        FROM {rows} WHERE {parameter} IS NOT NULL ORDER BY 1, 2 LIMIT {LABELS_MAX}"
    );
    cluster.rows(query).await
}

/// Describes the readings that have one parameter and unit. `group` is not empty.
fn describe(sql: &SqlLayout<'_>, group: &[Labels]) -> Parameter {
    let SqlLayout { layout, site, .. } = sql;
    let labels = &group[0];
    let first = &sql.values[labels.value];
    let (value, has_value) = raw_value(sql, group);
    let start = start(layout, &sql.time);
    let scan = Scan {
        table: sql.table.clone(),
        condition: format!("{} AND {} AND ({has_value})", sql.condition, sql.is_valid()),
        site_id: sql.site_id.clone(),
        place: layout.is_normalized.then(|| [&site.name, &site.latitude, &site.longitude].map(String::clone)),
        time: start.clone(),
        start,
        value,
        index: None,
        variants: variants(sql, group),
        history: (!layout.is_normalized).then(|| history(sql, group)),
    };
    let published = layout.published.map(|(mean, index)| Scan {
        condition: format!("{} AND {mean} IS NOT NULL", has_labels(&first.parameter, &first.unit, labels)),
        value: format!("{mean}::float8"),
        index: Some(format!("{index}::float8")),
        ..scan.clone()
    });
    let is_unchecked = layout.is_reference || group.iter().all(|labels| is_validated(&labels.source, None));
    Parameter {
        is_final: is_unchecked && Kind::of(&labels.name, &labels.unit) == Kind::Concentration,
        published,
        ..Parameter::new(labels, scan, group.iter().all(|labels| labels.duration_s >= DAY_S))
    }
}

/// Returns [`Scan::history`].
fn history(sql: &SqlLayout<'_>, group: &[Labels]) -> History {
    let SqlLayout { layout, time, site_id, .. } = sql;
    let end = format!("(now() + INTERVAL '{} seconds')", CLOCK_LEAD_MAX_S + layout.shift_s);
    // Summaries need the bare column, and this conversion is its own inverse.
    let end = as_instant(&end, &layout.time.data_type);
    let past = totals(sql, group, site_id, &format!("{time} < {end}"));
    let future = totals(sql, group, site_id, &format!("{time} >= {end}"));
    let hourly = totals(sql, group, &format!("floor(extract(epoch FROM {time}) / 3600)"), "true");
    let first = start(layout, "first_time");
    let last = start(layout, "last_time");
    let seen = start(layout, "last_seen");
    History {
        sites: format!(
            r#"SELECT "group key" AS site_id, min(low) AS low, max(high) AS high, max(row_count) AS row_count,
                min({first}) AS first_start, max({seen}) FILTER (WHERE is_past) AS last_start
            FROM (
                SELECT *, true AS is_past FROM ({past}) AS past UNION ALL SELECT *, false FROM ({future}) AS future
            ) AS totals WHERE readings > 0 GROUP BY 1"#
        ),
        hours: format!(
            "SELECT CASE half WHEN 1 THEN {first} ELSE {last} END AS start, mean, readings::float8 / 2 AS weight
            FROM generate_series(1, 2) AS halves(half) CROSS JOIN ({hourly}) AS totals WHERE readings > 0"
        ),
    }
}

/// Returns the query that groups each value of `group` by `key`, within a `period`. Each aggregate tests only one column,
/// and the WHERE clause tests no measurement, so that the nodes compute it from summaries.
fn totals(sql: &SqlLayout<'_>, group: &[Labels], key: &str, period: &str) -> String {
    let SqlLayout { table, time, condition, .. } = sql;
    let mut parts = Vec::new();
    for position in BTreeSet::from_iter(group.iter().map(|labels| labels.value)) {
        let ValueSql { value, parameter, unit, .. } = &sql.values[position];
        let filter = format!("FILTER (WHERE {})", sql.values[position].has_value());
        let is_selected = has_labels(parameter, unit, &group[0]);
        parts.push(format!(
            r#"SELECT {key} AS "group key", count(*) AS row_count, count({value}) {filter} AS readings,
                (min({value}) {filter})::float8 AS low, (max({value}) {filter})::float8 AS high,
                (avg({value}) {filter})::float8 AS mean, min({time}) AS first_time, max({time}) AS last_time,
                max({time}) {filter} AS last_seen
            FROM {table} WHERE {condition} AND {is_selected} AND {period} GROUP BY 1"#
        ));
    }
    parts.join(" UNION ALL ")
}

/// Converts a value of the time column to the start of its reading, in a form by which partitions can be pruned.
fn start(layout: &Layout<'_>, time: &str) -> String {
    let time = as_instant(time, &layout.time.data_type);
    match layout.shift_s {
        0 => format!("({time})"),
        seconds => format!("(({time}) - INTERVAL '{seconds} seconds')"),
    }
}

/// Returns the value of a row, and the condition that it has one. Of several, it is the mean of a pair of channels, or
/// else the first.
fn raw_value(sql: &SqlLayout<'_>, group: &[Labels]) -> (String, String) {
    let positions = BTreeSet::from_iter(group.iter().map(|labels| labels.value));
    if positions.len() == 1 {
        return one_value(&sql.values[group[0].value], &group[0]);
    }
    // The planner repeats the arguments of `coalesce`, and a longer expression is not aggregated in the scan.
    let mut pairs = String::new();
    let mut singles = String::new();
    let mut conditions = Vec::new();
    for position in positions {
        let (value, has_value) = one_value(&sql.values[position], &group[0]);
        if let Some(first) = sql.layout.values[position].first_channel.filter(|first| *first != position) {
            let (other, has_other) = one_value(&sql.values[first], &group[0]);
            pairs += &format!("WHEN {has_other} AND {has_value} THEN ({other} + {value}) / 2 ");
        }
        singles += &format!("WHEN {has_value} THEN {value} ");
        conditions.push(has_value);
    }
    (format!("CASE {pairs}{singles}END"), conditions.join(" OR "))
}

/// Returns a value, and the condition that it is a number with the parameter and unit of `labels`.
fn one_value(value: &ValueSql, labels: &Labels) -> (String, String) {
    let condition = format!("{} AND {}", has_labels(&value.parameter, &value.unit, labels), value.has_value());
    (format!("{}::float8", value.value), condition)
}

/// Returns [`Scan::variants`]. Only variants that are named in a column have rows of their own.
fn variants(sql: &SqlLayout<'_>, group: &[Labels]) -> Vec<String> {
    let variant = sql.layout.values[group[0].value].variant.as_ref();
    let Some(column) = variant.and_then(|term| term.column()) else { return Vec::new() };
    let mut names = Vec::from_iter(group.iter().map(|labels| labels.variant.as_str()));
    names.sort_by_key(|name| (!CORRECTED_VARIANTS.contains(name), *name));
    names.dedup();
    names.truncate(VARIANTS_MAX);
    names.into_iter().map(|name| is_text(&format!("{}::text", identifier(column)), name)).collect()
}

fn has_labels(parameter: &str, unit: &str, labels: &Labels) -> String {
    format!("{} AND {}", is_text(parameter, &labels.name), is_text(unit, &labels.unit))
}

/// Returns the condition that `sql` is `text`. NULL counts as an empty string.
fn is_text(sql: &str, text: &str) -> String {
    if text.is_empty() { format!("coalesce({sql}, '') = ''") } else { format!("{sql} = {}", literal(text)) }
}
