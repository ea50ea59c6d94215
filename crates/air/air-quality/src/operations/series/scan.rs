//! Renders the stored readings of a parameter as SQL.

use overlay_air_rules::units::convert_unit;
use overlay_core::quote::{identifier, literal};

use super::parameters::{Columns, Parameter, StoredPart, text_or};
use crate::model::layout::Layout;
use crate::model::sql_layout::{SqlLayout, ValueSql};
use crate::sql_text::as_instant;
use crate::views::site_readings::CORRECTED_VARIANTS;
use crate::views::sites::CLOCK_LEAD_MAX_S;

/// The maximum number of variants of a scan. Each adds an aggregate to its statements.
const VARIANTS_MAX: usize = 32;

/// The stored readings of a parameter in one table, as SQL.
#[derive(Debug, Default)]
pub struct Scan {
    /// The FROM and WHERE clauses.
    pub rows: String,
    /// The ID of a site. Without it, a site is a position.
    pub site_id: Option<String>,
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
#[derive(Debug)]
pub struct History {
    /// Has `key`, `low`, `high`, `row_count`, `first_ms` and `last_ms`, which ignores readings in the future.
    pub sites: String,
    /// Has `start`, `mean` and `weight`. An hour of UTC may span two local hours, so half of its readings count at the
    /// start of its first row, and half at that of its last.
    pub hours: String,
}

impl Scan {
    /// Reads a plain table. Without coordinates, a site is a name.
    pub fn of_columns(table: &str, columns: &Columns, parameter: &Parameter) -> Scan {
        let float = |column: &str| format!("try_cast({} AS float8)", identifier(column));
        let time = if columns.time.is_empty() { "to_timestamp(0)".to_owned() } else { identifier(&columns.time) };
        let value = format!("{}::float8", identifier(&columns.value));
        let [name, unit] = columns.labels();
        let mut rows = format!(
            "FROM {} WHERE {} AND {value} IS NOT NULL AND {time} IS NOT NULL",
            identifier(table),
            has_labels(&name, &unit, &parameter.name, &parameter.unit)
        );
        if !columns.valid.is_empty() {
            rows += &format!(" AND {} IS NOT FALSE", identifier(&columns.valid));
        }
        let index = (!columns.aqi.is_empty()).then(|| float(&columns.aqi));
        let mut scan = Scan { rows, start: time.clone(), time, value, index, ..Scan::default() };
        if columns.latitude.is_empty() || columns.longitude.is_empty() {
            scan.site_id = Some(format!("coalesce({}, 'Unnamed')", text_or(&columns.name, table)));
        } else {
            let north = float(&columns.latitude);
            let east = float(&columns.longitude);
            scan.rows += &format!(" AND {north} BETWEEN -90 AND 90 AND {east} BETWEEN -180 AND 180");
            scan.place = Some([text_or(&columns.name, ""), north, east]);
        }
        scan
    }

    /// Reads the hours or days of a quoted view as if they were stored readings.
    pub fn of_view(view: &str, is_daily: bool, parameter: &Parameter, part: &StoredPart) -> Scan {
        let [time, start] =
            if is_daily { ["day", "from_standard_time(day::timestamp, time_zone)"] } else { ["utc"; 2] };
        let is_selected = has_labels("parameter", "unit::text", &parameter.name, &part.unit);
        Scan {
            rows: format!("FROM {view} WHERE {is_selected} AND value IS NOT NULL"),
            site_id: Some("site_id".to_owned()),
            time: time.to_owned(),
            start: start.to_owned(),
            value: format!("(value{})", conversion(parameter, part)),
            ..Scan::default()
        }
    }

    /// Reads a table of a network, or else the means that its publisher rates. The layout must have the part's values.
    pub fn of_layout(sql: &SqlLayout<'_>, parameter: &Parameter, part: &StoredPart, is_published: bool) -> Scan {
        let SqlLayout { layout, site, table, time, condition, .. } = sql;
        let is_selected = |value: &ValueSql| has_labels(&value.parameter, &value.unit, &parameter.name, &part.unit);
        let conversion = conversion(parameter, part);
        let (value, has_value) = raw_value(sql, part, is_selected);
        let start = start(layout, time);
        let mut scan = Scan {
            rows: format!("FROM {table} WHERE {condition} AND {} AND ({has_value})", sql.is_valid()),
            site_id: Some(sql.site_id.clone()),
            place: layout.is_normalized.then(|| [&site.name, &site.latitude, &site.longitude].map(String::clone)),
            time: start.clone(),
            start,
            value: format!("({value}{conversion})"),
            index: None,
            variants: variants(layout, part),
            history: (!layout.is_normalized).then(|| history(sql, part, is_selected, &conversion)),
        };
        if is_published && let Some((mean, index)) = layout.published {
            scan.rows = format!("FROM {table} WHERE {} AND {mean} IS NOT NULL", is_selected(&sql.values[0]));
            scan.value = format!("{mean}::float8");
            scan.index = Some(format!("{index}::float8"));
        }
        scan
    }

    /// Returns the key of a row's site, and the GROUP BY clause for it if it is the first column.
    pub fn site(&self) -> [String; 2] {
        match (&self.site_id, &self.place) {
            (None, Some([_, north, east])) => {
                [format!("{north}::text || ',' || {east}::text"), format!("{north}, {east}")]
            }
            (id, _) => [id.clone().unwrap_or_default(), "1".to_owned()],
        }
    }

    /// Returns the condition that the site of a row has this key.
    pub fn is_site(&self, key: &str) -> String {
        match (&self.site_id, &self.place, key.split_once(',')) {
            (None, Some([_, north, east]), Some((latitude, longitude))) => {
                format!("{north} = {}::float8 AND {east} = {}::float8", literal(latitude), literal(longitude))
            }
            _ => format!("({})::text = {}", self.site()[0], literal(key)),
        }
    }

    /// Aggregates the rows of only one variant, the first that has any. `aggregate` receives a FILTER clause.
    pub fn of_first_variant(&self, aggregate: impl Fn(&str) -> String) -> String {
        if self.variants.len() < 2 {
            return aggregate("");
        }
        let each = Vec::from_iter(self.variants.iter().map(|variant| aggregate(&format!("FILTER (WHERE {variant})"))));
        format!("coalesce({})", each.join(", "))
    }
}

/// Returns the SQL for a time in milliseconds since 1970.
pub fn unix_ms(time: &str) -> String {
    format!("extract(epoch FROM ({time})::timestamptz)::float8 * 1000")
}

/// Returns the operations that convert a stored value to the parameter's unit, as the checked views do.
fn conversion(parameter: &Parameter, part: &StoredPart) -> String {
    match [0.0, 1.0].map(|value| convert_unit(value, &part.unit, &parameter.unit)) {
        [Some(zero), Some(one)] if part.unit != parameter.unit => {
            format!(" * '{}'::float8 + '{zero}'::float8", one - zero)
        }
        _ => String::new(),
    }
}

/// Returns [`Scan::history`].
fn history(
    sql: &SqlLayout<'_>,
    part: &StoredPart,
    is_selected: impl Fn(&ValueSql) -> String,
    conversion: &str,
) -> History {
    let SqlLayout { layout, table, time, site_id, condition, .. } = sql;
    // Groups each value by `key`. Each aggregate tests only one column, and the WHERE clause tests no measurement, so that
    // the nodes compute it from summaries.
    let totals = |key: &str, period: &str| {
        let mut queries = Vec::new();
        for &position in &part.values {
            let stored = &sql.values[position];
            let value = &stored.value;
            let filter = format!("FILTER (WHERE {})", stored.has_value());
            queries.push(format!(
                r#"SELECT {key} AS "group key", count(*) AS row_count, count({value}) {filter} AS readings,
                    (min({value}) {filter})::float8 AS low, (max({value}) {filter})::float8 AS high,
                    (avg({value}) {filter})::float8 AS mean, min({time}) AS first_time, max({time}) AS last_time,
                    max({time}) {filter} AS last_seen
                FROM {table} WHERE {condition} AND {} AND {period} GROUP BY 1"#,
                is_selected(stored)
            ));
        }
        queries.join(" UNION ALL ")
    };
    let end = format!("(now() + INTERVAL '{} seconds')", CLOCK_LEAD_MAX_S + layout.shift_s);
    // Summaries need the bare column, and this conversion is its own inverse.
    let end = as_instant(&end, &layout.time.data_type);
    let past = totals(site_id, &format!("{time} < {end}"));
    let future = totals(site_id, &format!("{time} >= {end}"));
    let hourly = totals(&format!("floor(extract(epoch FROM {time}) / 3600)"), "true");
    let first = start(layout, "first_time");
    let last = start(layout, "last_time");
    History {
        sites: format!(
            r#"SELECT "group key" AS key, min(low){conversion} AS low, max(high){conversion} AS high,
                max(row_count) AS row_count, {} AS first_ms, {} AS last_ms
            FROM (
                SELECT *, true AS is_past FROM ({past}) AS past UNION ALL SELECT *, false FROM ({future}) AS future
            ) AS totals WHERE readings > 0 GROUP BY 1"#,
            unix_ms(&format!("min({first})")),
            unix_ms(&format!("max({}) FILTER (WHERE is_past)", start(layout, "last_seen"))),
        ),
        hours: format!(
            "SELECT CASE half WHEN 1 THEN {first} ELSE {last} END AS start, mean{conversion} AS mean,
                readings::float8 / 2 AS weight
            FROM generate_series(1, 2) AS halves(half) CROSS JOIN ({hourly}) AS totals WHERE readings > 0"
        ),
    }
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
fn raw_value(sql: &SqlLayout<'_>, part: &StoredPart, is_selected: impl Fn(&ValueSql) -> String) -> (String, String) {
    let one_value = |position: usize| {
        let value = &sql.values[position];
        (format!("{}::float8", value.value), format!("{} AND {}", is_selected(value), value.has_value()))
    };
    // The planner repeats the arguments of `coalesce`, and a longer expression is not aggregated in the scan.
    let mut pairs = String::new();
    let mut singles = String::new();
    let mut conditions = Vec::new();
    for &position in &part.values {
        let (value, has_value) = one_value(position);
        if part.values.len() == 1 {
            return (value, has_value);
        }
        if let Some(first) = sql.layout.values[position].first_channel.filter(|first| *first != position) {
            let (other, has_other) = one_value(first);
            pairs += &format!("WHEN {has_other} AND {has_value} THEN ({other} + {value}) / 2 ");
        }
        singles += &format!("WHEN {has_value} THEN {value} ");
        conditions.push(has_value);
    }
    (format!("CASE {pairs}{singles}END"), conditions.join(" OR "))
}

/// Returns [`Scan::variants`]. Only variants that are named in a column have rows of their own.
fn variants(layout: &Layout<'_>, part: &StoredPart) -> Vec<String> {
    let variant = part.values.first().and_then(|&position| layout.values[position].variant.as_ref());
    let Some(column) = variant.and_then(|term| term.column()) else { return Vec::new() };
    let mut names = Vec::from_iter(part.variants.iter().map(String::as_str));
    // EPA also publishes a day without its smoke, and the maximum of a gas beside its mean.
    names.sort_by_key(|name| {
        (name.contains("events excluded"), !CORRECTED_VARIANTS.contains(name), !name.ends_with("; mean"))
    });
    names.truncate(VARIANTS_MAX);
    names.into_iter().map(|name| is_text(&format!("{}::text", identifier(column)), name)).collect()
}

fn has_labels(parameter_sql: &str, unit_sql: &str, parameter: &str, unit: &str) -> String {
    format!("{} AND {}", is_text(parameter_sql, parameter), is_text(unit_sql, unit))
}

/// Returns the condition that `sql` is `text`. NULL counts as an empty string.
fn is_text(sql: &str, text: &str) -> String {
    if text.is_empty() { format!("coalesce({sql}, '') = ''") } else { format!("{sql} = {}", literal(text)) }
}
