//! Explains an empty result: which condition matches no row, and which values exist instead. For SQL, only parameter
//! names and the condition `complete` are checked.
//!
//! An empty result shows only that no row meets all conditions together, so this module runs one query per condition.
//! These queries are cheap: they stop at the first row, and partition pruning usually resolves them without a scan.

use std::collections::BTreeSet;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use overlay_air_quality::operations::declare::{Measure, Sample};
use overlay_client::Client;
use overlay_core::api::request::{BoundingBox, QueryKind, QuerySpec, RangeFilter, default_table};
use overlay_core::declaration::Declaration;
use overlay_core::quote::{identifier, literal};
use overlay_core::suggestion::suggestion;
use overlay_core::time_zone::TimeZone;
use overlay_core::{DateRange, TableSchema};
use overlay_engine::message::ScanPath;
use overlay_node::query::local::LocalQueryEngine;
use overlay_output::format_cells;
use overlay_planner::plan_cache::RowSelection;
use overlay_sql::compared_strings::strings_compared_with;
use overlay_sql::table_references::TableReferences;

use crate::cli::commands::get::KeySearch;

/// Time limit for computing a note.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(3);

/// Time limit for reading a sample of a table, which scans its time column.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum number of parameter names fetched for suggestions.
const PARAMETERS_MAX: u64 = 40;

/// Maximum number of pairs of a parameter and a unit that are checked for each declared value.
const MEASURES_MAX: u64 = 200;

/// Maximum number of table names fetched: enough for the sides of a conflict and a second table.
const TABLES_MAX: u64 = 128;

/// Where the query ran, and in which session time zone.
#[derive(Clone, Copy)]
pub enum QueryExecutor<'a> {
    Leader(&'a Client, TimeZone),
    Local(&'a LocalQueryEngine, TimeZone),
}

/// Explains in one line why `filter` matches no rows, or returns a generic message if the diagnosis fails. `table` is
/// the name that SQL uses.
pub async fn explain(executor: QueryExecutor<'_>, table: &str, filter: &RangeFilter) -> String {
    let explanation = tokio::time::timeout(DIAGNOSIS_TIMEOUT, diagnose(executor, table, filter)).await.ok().flatten();
    explanation.unwrap_or_else(|| "no row meets all conditions".to_owned())
}

/// Returns a note if a statement on one table compares `parameter` with a name that no row has.
pub async fn check_parameter_names(executor: QueryExecutor<'_>, sql: &str) -> Option<String> {
    let requested_names = strings_compared_with("parameter", sql);
    if requested_names.is_empty() {
        return None;
    }
    let TableReferences { files, names } = TableReferences::of(sql).ok()?;
    let table = format!("\"{}\"", names.first().filter(|_| names.len() + files.len() == 1)?);
    let existing_names = tokio::time::timeout(DIAGNOSIS_TIMEOUT, executor.parameters(&table)).await.ok().flatten();
    // A full list may be incomplete.
    let existing_names = existing_names.filter(|names| (names.len() as u64) < PARAMETERS_MAX)?;
    let unknown = requested_names.iter().find(|name| !existing_names.contains(name))?;
    Some(unknown_parameter_note(unknown, &existing_names))
}

/// Returns a warning if a column of `table` has numbers that are not known as AQS codes of parameters.
pub async fn check_codes(executor: QueryExecutor<'_>, table: &str, column: &str) -> Option<String> {
    let quoted = identifier(column);
    let sql = format!(
        r#"SELECT code FROM (SELECT DISTINCT {quoted} AS code FROM "{table}") AS codes
        WHERE parameter_name(code) ~ '^[0-9]+$' ORDER BY code"#
    );
    let lookup = executor.query_rows(QueryKind::Sql(sql), PARAMETERS_MAX);
    let codes = tokio::time::timeout(DIAGNOSIS_TIMEOUT, lookup).await.ok().flatten()?.concat().join(", ");
    (!codes.is_empty()).then(|| format!("Warning: {column} has unknown AQS codes, whose readings get no AQI: {codes}."))
}

/// Returns a sample of a table that has about `rows` rows. It is empty if it cannot be read in time.
pub async fn sample(client: &Client, table: &str, schema: &TableSchema, rows: u64) -> Sample {
    let Some(sql) = Sample::statement(table, schema, rows) else { return Sample::default() };
    let lookup = QueryExecutor::Leader(client, TimeZone::default()).query_rows(QueryKind::Sql(sql), u64::MAX);
    Sample(tokio::time::timeout(SAMPLE_TIMEOUT, lookup).await.ok().flatten().unwrap_or_default())
}

/// Returns the parameters and units of a declared table. Those in columns are omitted if they cannot be read in time.
pub async fn measures(executor: QueryExecutor<'_>, table: &str, declaration: &Declaration) -> BTreeSet<Measure> {
    let mut measures = BTreeSet::new();
    for value in &declaration.values {
        let Some(sql) = Measure::statement(table, value) else {
            measures.insert(Measure::of(value));
            continue;
        };
        let lookup = executor.query_rows(QueryKind::Sql(sql), MEASURES_MAX);
        let Ok(Some(rows)) = tokio::time::timeout(DIAGNOSIS_TIMEOUT, lookup).await else { continue };
        for [parameter, unit] in rows.into_iter().flat_map(<[String; 2]>::try_from) {
            measures.insert(Measure { parameter, unit });
        }
    }
    measures
}

/// Returns a note if a statement asks for the complete days of a daily view, and leaves their definition at its default.
pub fn check_complete_days(sql: &str) -> Option<String> {
    let mentions = |name: &str| {
        sql.split(|character: char| !character.is_alphanumeric() && character != '_')
            .any(|word| word.eq_ignore_ascii_case(name))
    };
    let view = TableReferences::of(sql).ok()?.names.into_iter().find(|name| name.ends_with("_daily"))?;
    (mentions("complete") && !mentions("hours_min")).then(|| {
        format!("a day is complete if it has 75% of its sampled hours; to accept fewer, use {view}(hours_min => 9)")
    })
}

/// Returns a note that lists the keys without rows, or `None` if there are none or the check fails.
pub async fn missing_keys(executor: QueryExecutor<'_>, search: &KeySearch) -> Option<String> {
    let lookup = executor.query_rows(search.found_keys_query.clone(), search.keys.len() as u64);
    let found_keys = tokio::time::timeout(DIAGNOSIS_TIMEOUT, lookup).await.ok().flatten()?.concat();
    let missing: Vec<&str> = search.keys.iter().filter(|key| !found_keys.contains(key)).map(String::as_str).collect();
    (!missing.is_empty()).then(|| format!("no rows found for {}", missing.join(", ")))
}

fn unknown_parameter_note(name: &str, existing_names: &[String]) -> String {
    let existing_names: Vec<&str> = existing_names.iter().map(String::as_str).collect();
    // O3 is the common name for the parameter OZONE.
    let canonical = if name.eq_ignore_ascii_case("O3") { "OZONE" } else { name };
    format!("no rows have parameter {name:?}; {}", suggestion(canonical, &existing_names))
}

async fn diagnose(executor: QueryExecutor<'_>, table: &str, filter: &RangeFilter) -> Option<String> {
    let unfiltered =
        RangeFilter { table: filter.table.clone(), columns: vec!["utc".to_owned()], ..RangeFilter::default() };
    let parameter_filter = RangeFilter { parameter: filter.parameter.clone(), ..unfiltered.clone() };
    if !executor.has_match(parameter_filter.clone()).await? {
        return Some(match &filter.parameter {
            Some(name) if executor.has_match(unfiltered).await? => {
                unknown_parameter_note(name, &executor.parameters(table).await?)
            }
            _ => format!("table {table} is empty; load data with `overlay import FILE`"),
        });
    }
    let bounds_with = |value| ValueBounds::fetch(executor, table, filter.parameter.as_deref(), value);
    let bounds = match bounds_with("concentration").await {
        Some(bounds) => bounds,
        None => bounds_with("value").await?,
    };
    let mut unmet_conditions = Vec::new();
    if let Some(dates) = filter.dates
        && !executor.has_match(RangeFilter { dates: Some(dates), ..parameter_filter.clone() }).await?
    {
        unmet_conditions.push(format!("no data {}; {}", describe_dates(dates), bounds.date_coverage));
    }
    if let Some(bbox) = filter.bbox
        && !executor.has_match(RangeFilter { bbox: Some(bbox), ..parameter_filter.clone() }).await?
    {
        let BoundingBox { south, west, north, east } = bbox;
        unmet_conditions.push(format!(
            "no data in the box from south {south}, west {west} to north {north}, east {east}; the data covers \
                 latitudes {} and longitudes {}",
            bounds.latitudes, bounds.longitudes
        ));
        // Many other services expect a box as west,south,east,north.
        let swapped = BoundingBox { south: west, west: south, north: east, east: north };
        if swapped.south <= swapped.north
            && executor.has_match(RangeFilter { bbox: Some(swapped), ..parameter_filter.clone() }).await?
        {
            unmet_conditions
                .push(format!("if you meant west,south,east,north, use --bbox={west},{south},{east},{north}"));
        }
    }
    if (filter.min.is_some() || filter.max.is_some())
        && !executor.has_match(RangeFilter { min: filter.min, max: filter.max, ..parameter_filter.clone() }).await?
    {
        let from = filter.min.map(|min| format!(" from {min}")).unwrap_or_default();
        let to = filter.max.map(|max| format!(" up to {max}")).unwrap_or_default();
        unmet_conditions.push(format!("no concentration{from}{to}; observed values: {}", bounds.concentrations));
    }
    for (single_condition, message) in other_conditions(filter, &parameter_filter) {
        if !executor.has_match(single_condition).await? {
            unmet_conditions.push(message);
        }
    }
    let prefix = filter.parameter.as_ref().map(|name| format!("for {name}, ")).unwrap_or_default();
    Some(match unmet_conditions.is_empty() {
        true => "each condition matches some rows, but no row meets all of them".to_owned(),
        false => format!("{prefix}there is {}", unmet_conditions.join("; ")),
    })
}

/// Returns one filter for each of the distance, agency, site, hour and AQI conditions, with the message to show if that
/// filter matches nothing.
fn other_conditions(filter: &RangeFilter, base: &RangeFilter) -> Vec<(RangeFilter, String)> {
    let RangeFilter { agency, site_contains, hour, aqi_min, .. } = filter.clone();
    let mut conditions = Vec::new();
    if let Some(near) = filter.near {
        let message =
            format!("no site within {} km of latitude {}, longitude {}", near.radius_km, near.latitude, near.longitude);
        conditions.push((RangeFilter { near: filter.near, ..base.clone() }, message));
    }
    if let Some(name) = &agency {
        let message = format!("no agency {name:?}; list the agencies with `SELECT DISTINCT agency`");
        conditions.push((RangeFilter { agency: agency.clone(), ..base.clone() }, message));
    }
    if let Some(substring) = &site_contains {
        let message = format!("no site name that contains {substring:?}");
        conditions.push((RangeFilter { site_contains: site_contains.clone(), ..base.clone() }, message));
    }
    if let Some(number) = hour {
        conditions.push((RangeFilter { hour, ..base.clone() }, format!("no row for hour {number}")));
    }
    if let Some(min) = aqi_min {
        conditions.push((RangeFilter { aqi_min, ..base.clone() }, format!("no AQI of {min} or above")));
    }
    conditions
}

fn describe_dates(dates: DateRange) -> String {
    match (dates.from == DateRange::ALL.from, dates.to == DateRange::ALL.to) {
        (false, true) => format!("from {} on", dates.from),
        (true, false) => format!("up to {}", dates.to),
        _ => format!("from {} to {}", dates.from, dates.to),
    }
}

/// The formatted minimum and maximum values of one parameter, or of the entire table.
struct ValueBounds {
    date_coverage: String,
    latitudes: String,
    longitudes: String,
    concentrations: String,
}

impl ValueBounds {
    async fn fetch(
        executor: QueryExecutor<'_>,
        table: &str,
        parameter: Option<&str>,
        value: &str,
    ) -> Option<ValueBounds> {
        let bounds = ["utc", "latitude", "longitude", value].map(|name| format!("min({name}), max({name})"));
        let name = parameter.map(|name| literal(&name.to_lowercase()));
        let where_clause = name.map(|name| format!(" WHERE lower(parameter) = {name}")).unwrap_or_default();
        let sql = format!("SELECT {} FROM {table}{where_clause}", bounds.join(", "));
        let row: [String; 8] = executor.query_rows(QueryKind::Sql(sql), 1).await?.pop()?.try_into().ok()?;
        let [first, last, south, north, west, east, min, max] = row;
        let format_day = |time: String| time.chars().take(10).collect::<String>();
        let concentrations = if min.is_empty() { "none".to_owned() } else { format!("{min} to {max}") };
        Some(ValueBounds {
            date_coverage: format!("the data covers {} to {}", format_day(first), format_day(last)),
            latitudes: format!("{south} to {north}"),
            longitudes: format!("{west} to {east}"),
            concentrations,
        })
    }
}

impl QueryExecutor<'_> {
    async fn has_match(self, filter: RangeFilter) -> Option<bool> {
        Some(!self.query_rows(QueryKind::Range(filter), 1).await?.is_empty())
    }

    /// Returns the default table of a cluster that has no configured table.
    pub async fn default_table(self) -> String {
        let sql = "SELECT table_name FROM information_schema.tables WHERE table_type <> 'VIEW'";
        let listing = self.query_rows(QueryKind::Sql(sql.to_owned()), TABLES_MAX);
        let names = tokio::time::timeout(DIAGNOSIS_TIMEOUT, listing).await.ok().flatten().unwrap_or_default().concat();
        default_table(&names.iter().map(String::as_str).collect::<Vec<_>>()).to_owned()
    }

    /// Returns the distinct parameter names of the table.
    async fn parameters(self, table: &str) -> Option<Vec<String>> {
        let sql = format!("SELECT DISTINCT parameter FROM {table} ORDER BY parameter");
        Some(self.query_rows(QueryKind::Sql(sql), PARAMETERS_MAX).await?.concat())
    }

    /// Runs a query and returns its first `limit` rows as strings, or `None` if it fails.
    pub async fn query_rows(self, query: QueryKind, limit: u64) -> Option<Vec<Vec<String>>> {
        let mut rows = Vec::new();
        match self {
            QueryExecutor::Leader(client, time_zone) => {
                let spec =
                    QuerySpec { time_zone, limit: Some(limit), cancel_on_disconnect: true, ..QuerySpec::new(query) };
                let mut reader = client.open(spec).await.ok()?;
                while let Some(batch) = reader.next().await {
                    rows.extend(format_cells(&batch.ok()?).ok()?);
                }
                reader.cancel().await;
            }
            QueryExecutor::Local(local, time_zone) => {
                let on_batch = |_: &SchemaRef, batch: Option<RecordBatch>| {
                    rows.extend(batch.and_then(|batch| format_cells(&batch).ok()).unwrap_or_default());
                    Ok(())
                };
                let selection = RowSelection { limit: Some(limit), time_zone, ..RowSelection::default() };
                local.query_with(ScanPath::Any, &query, selection, DIAGNOSIS_TIMEOUT, on_batch).await.ok()?;
            }
        }
        Some(rows)
    }
}
