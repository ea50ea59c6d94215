//! Translates a range query of a declared table to SQL. The result has the stored rows, as for any other table.

use arrow::datatypes::DataType;
use overlay_air_rules::names::parameter_name;
use overlay_core::Date;
use overlay_core::api::request::{BoundingBox, Circle, RangeFilter};
use overlay_core::api::sql_state::SqlError;
use overlay_core::pinned_table::PinnedTable;
use overlay_core::quote::{identifier, literal};
use overlay_core::suggestion::suggestion;
use overlay_core::time_zone::TimeZone;
use overlay_functions::datetime::calendar::SECOND;
use overlay_functions::datetime::time_zone_rules::TimeZoneRules;
use overlay_planner::range_query::missing_column;

use super::layout::{Layout, Value, missing_views_message};
use super::sql_layout::SqlLayout;

/// Returns the statement of a range query. Dates and the hour are in `time_zone`, and apply to the start of a reading.
///
/// # Errors
/// Fails if the table lacks the parameter or the column of a filter.
pub fn range_statement(filter: &RangeFilter, table: &PinnedTable, time_zone: TimeZone) -> Result<String, SqlError> {
    let layout = Layout::of(&table.schema).ok_or_else(|| missing_views_message(&table.name))?;
    let sql = SqlLayout::render(&table.name, layout, &[])?;
    let mut conditions = site_conditions(filter, &sql);
    let mut source = sql.table.clone();
    if !conditions.is_empty() {
        let current = table.name.split_once('@').map_or(&*table.name, |(name, _)| name);
        // The names have spaces so that they do not hide the columns of the reading.
        source += &format!(
            r#" LEFT JOIN (
                SELECT site_id AS "site id", site_name AS "site name", latitude AS "site north", longitude AS "site east"
                FROM {}
            ) AS "all sites" ON "site id" = {}"#,
            identifier(&format!("{current}_site_details")),
            sql.site_id
        );
    }
    conditions.extend(value_condition(filter, &sql)?);
    conditions.extend(time_conditions(filter, &sql, time_zone));
    let agency = filter.agency.as_ref().map(|name| literal(&name.trim().to_lowercase()));
    let agency = agency.map(|name| format!("lower(btrim(agency)) = {name}"));
    for (column, condition) in [("agency", agency), ("aqi", filter.aqi_min.map(|min| format!("aqi >= {min}")))] {
        if condition.is_some() && table.schema.arrow().index_of(column).is_err() {
            return Err(missing_column(column, &table.name));
        }
        conditions.extend(condition);
    }

    let mut columns = Vec::from_iter(filter.columns.iter().map(|name| identifier(name)));
    if columns.is_empty() {
        columns.extend(table.schema.columns.iter().map(|column| identifier(&column.name)));
    }
    let clause = if conditions.is_empty() { "" } else { " WHERE " };
    Ok(format!("SELECT {} FROM {source}{clause}{}", columns.join(", "), conditions.join(" AND ")))
}

/// Returns the condition that some value of a row has the parameter and is within the bounds, if the filter has either.
fn value_condition(filter: &RangeFilter, sql: &SqlLayout<'_>) -> Result<Option<String>, SqlError> {
    if filter.parameter.is_none() && filter.min.or(filter.max).is_none() {
        return Ok(None);
    }
    let wanted = filter.parameter.as_deref().map(parameter_name);
    let mut alternatives = Vec::new();
    for (value, parts) in sql.layout.values.iter().zip(&sql.values) {
        let mut conditions = vec![parts.has_value()];
        match (&wanted, value.parameter()) {
            (Some(wanted), Some(own)) if wanted != own => continue,
            (Some(wanted), None) => conditions.push(format!("{} = {}", parts.parameter, literal(wanted))),
            _ => {}
        }
        conditions.extend(filter.min.map(|min| format!("{} >= {}", parts.value, number(min))));
        conditions.extend(filter.max.map(|max| format!("{} <= {}", parts.value, number(max))));
        alternatives.push(conditions.join(" AND "));
    }
    if alternatives.is_empty() {
        let wanted = wanted.unwrap_or_default();
        let mut known = Vec::from_iter(sql.layout.values.iter().filter_map(Value::parameter));
        known.dedup();
        return Err(format!("table {} declares no {wanted}; {}", sql.table, suggestion(&wanted, &known)).into());
    }
    Ok(Some(format!("({})", alternatives.join(" OR "))))
}

/// Compares the stored times with constants, so that statistics can prune partitions.
fn time_conditions(filter: &RangeFilter, sql: &SqlLayout<'_>, time_zone: TimeZone) -> Vec<String> {
    let SqlLayout { layout, time, .. } = sql;
    let mut conditions = Vec::new();
    if let Some(dates) = filter.dates {
        let start_of = |date: Date| {
            // A date is a day at the site, whatever the time zone of the session.
            let time_zone = if layout.schema.is_time_a_date() { TimeZone::UTC } else { time_zone };
            let seconds = TimeZoneRules::from(time_zone).to_first_instant(date.unix_seconds() * SECOND) / SECOND;
            let instant = format!("to_timestamp({})", seconds + layout.shift_s);
            match layout.time.data_type {
                DataType::Timestamp(_, Some(_)) => instant,
                _ => format!("({instant} AT TIME ZONE 'UTC')"),
            }
        };
        conditions.push(format!("{time} >= {} AND {time} < {}", start_of(dates.from), start_of(dates.to.next())));
    }
    conditions.extend(filter.hour.map(|hour| format!("date_part('hour', {}) = {hour}", sql.start(time))));
    conditions
}

/// Returns the conditions on the name and the position. As in the views, those of the row count where a site has none.
fn site_conditions(filter: &RangeFilter, sql: &SqlLayout<'_>) -> Vec<String> {
    let north = format!(r#"coalesce("site north", {})"#, sql.site.latitude);
    let east = format!(r#"coalesce("site east", {})"#, sql.site.longitude);
    let mut conditions = Vec::new();
    if let Some(BoundingBox { south, west, north: top, east: right }) = filter.bbox {
        let operator = if west > right { "OR" } else { "AND" };
        let [south, west, top, right] = [south, west, top, right].map(number);
        conditions
            .push(format!("{north} BETWEEN {south} AND {top} AND ({east} >= {west} {operator} {east} <= {right})"));
    }
    if let Some(Circle { latitude, longitude, radius_km }) = filter.near {
        conditions.push(format!("distance_km({north}, {east}, {latitude:?}, {longitude:?}) <= {}", number(radius_km)));
    }
    if let Some(substring) = &filter.site_contains {
        let name = format!(r#"coalesce("site name", {}, {})"#, sql.site.name, sql.site_id);
        conditions.push(format!("contains(lower({name}), {})", literal(&substring.to_lowercase())));
    }
    conditions
}

/// Writes a number, which may be infinite.
fn number(value: f64) -> String {
    format!("'{value:?}'::float8")
}
