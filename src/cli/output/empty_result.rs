//! Why a query found nothing: which of its conditions no row meets, and what there is instead. Of SQL only the names of
//! parameters are looked at.
//!
//! An empty answer says only that no row meets all conditions. So whoever answered is asked for one row for each
//! condition alone; these questions end with the first row, and mostly at once by the same bounds that left partitions
//! out.

use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use overlay_client::Client;
use overlay_core::DateRange;
use overlay_core::api::request::{Ask, BoundingBox, QuerySpec, RangeFilter, default_table};
use overlay_core::suggestion::suggestion;
use overlay_core::time_zone::TimeZone;
use overlay_engine::message::ScanPath;
use overlay_engine::planning::compared_strings::texts_compared_with;
use overlay_engine::planning::plan_cache::RowSelection;

use super::cells;
use crate::cli::commands::get::KeySearch;
use crate::node::query::local::LocalOverlay;

/// Nobody waits longer for a remark.
const LOOK_MAX: Duration = Duration::from_secs(3);

/// Names that one may be chosen from.
const PARAMETERS_MAX: u64 = 40;

/// Enough to list every version of one dataset (at most 100) and a second dataset.
const TABLES_MAX: u64 = 128;

/// Where the query ran, and in which session time zone.
#[derive(Clone, Copy)]
pub enum AnswerSource<'a> {
    Leader(&'a Client, TimeZone),
    Here(&'a LocalOverlay, TimeZone),
}

/// The reason in one line; no more than is known if there is no answer now. `table` is the name that SQL uses.
pub async fn reason(asked: AnswerSource<'_>, table: &str, filter: &RangeFilter) -> String {
    let found = tokio::time::timeout(LOOK_MAX, look(asked, table, filter)).await.ok().flatten();
    found.unwrap_or_else(|| "no row meets all conditions".to_owned())
}

/// A parameter that a statement wants and no row has; `None` if all are there.
pub async fn unknown_parameter(asked: AnswerSource<'_>, table: &str, sql: &str) -> Option<String> {
    let wanted = texts_compared_with("parameter", sql);
    if wanted.is_empty() {
        return None;
    }
    let known = tokio::time::timeout(LOOK_MAX, asked.parameters(table)).await.ok().flatten()?;
    let unknown = wanted.iter().find(|name| !known.contains(name))?;
    Some(in_question(unknown, &known))
}

/// The keys without rows; `None` if all have some, or nobody can tell now.
pub async fn missing_keys(asked: AnswerSource<'_>, search: &KeySearch) -> Option<String> {
    let found = asked.rows(search.found.clone(), search.keys.len() as u64);
    let found = tokio::time::timeout(LOOK_MAX, found).await.ok().flatten()?.concat();
    let missing: Vec<&str> = search.keys.iter().filter(|key| !found.contains(key)).map(String::as_str).collect();
    (!missing.is_empty()).then(|| format!("no rows of {}", missing.join(", ")))
}

fn in_question(name: &str, known: &[String]) -> String {
    let known: Vec<&str> = known.iter().map(String::as_str).collect();
    // What everybody else calls it.
    let meant = if name.eq_ignore_ascii_case("O3") { "OZONE" } else { name };
    format!("is there a parameter {name:?}? {}", suggestion(meant, &known))
}

async fn look(asked: AnswerSource<'_>, table: &str, filter: &RangeFilter) -> Option<String> {
    let all = RangeFilter { table: filter.table.clone(), columns: vec!["utc".to_owned()], ..RangeFilter::default() };
    let alone = RangeFilter { parameter: filter.parameter.clone(), ..all.clone() };
    if !asked.finds(alone.clone()).await? {
        return Some(match &filter.parameter {
            Some(name) if asked.finds(all).await? => in_question(name, &asked.parameters(table).await?),
            _ => format!("table {table} is empty; load data with `overlay dataset add NAME DIR`"),
        });
    }
    let there = There::look(asked, table, filter.parameter.as_deref()).await?;
    let mut unmet = Vec::new();
    if let Some(dates) = filter.dates
        && !asked.finds(RangeFilter { dates: Some(dates), ..alone.clone() }).await?
    {
        unmet.push(format!("no day {}; {}", days(dates), there.days));
    }
    if let Some(bbox) = filter.bbox
        && !asked.finds(RangeFilter { bbox: Some(bbox), ..alone.clone() }).await?
    {
        let BoundingBox { south, west, north, east } = bbox;
        unmet.push(format!(
            "nothing from south {south}, west {west} to north {north}, east {east}; there are latitudes {}, longitudes {}",
            there.latitudes, there.longitudes
        ));
        // Many services take a box in this order.
        let meant = BoundingBox { south: west, west: south, north: east, east: north };
        if meant.south <= meant.north && asked.finds(RangeFilter { bbox: Some(meant), ..alone.clone() }).await? {
            unmet.push(format!("if that was west,south,east,north: --bbox={west},{south},{east},{north}"));
        }
    }
    if (filter.min.is_some() || filter.max.is_some())
        && !asked.finds(RangeFilter { min: filter.min, max: filter.max, ..alone.clone() }).await?
    {
        let from = filter.min.map(|min| format!(" from {min}")).unwrap_or_default();
        let to = filter.max.map(|max| format!(" up to {max}")).unwrap_or_default();
        unmet.push(format!("no concentration{from}{to}; there are {}", there.concentrations));
    }
    for (one, what) in others(filter, &alone) {
        if !asked.finds(one).await? {
            unmet.push(what);
        }
    }
    let of = filter.parameter.as_ref().map(|name| format!("of {name} ")).unwrap_or_default();
    Some(match unmet.is_empty() {
        true => "there are rows for each condition alone, but none meets all of them".to_owned(),
        false => format!("{of}there is {}", unmet.join("; ")),
    })
}

/// The conditions that have no bounds to tell, each alone, and what there is not if it finds nothing.
fn others(filter: &RangeFilter, alone: &RangeFilter) -> Vec<(RangeFilter, String)> {
    let RangeFilter { agency, site_contains, hour, aqi_min, .. } = filter.clone();
    let mut others = Vec::new();
    if let Some(name) = &agency {
        let what = format!("no agency {name:?}; `SELECT DISTINCT agency` names those that there are");
        others.push((RangeFilter { agency: agency.clone(), ..alone.clone() }, what));
    }
    if let Some(part) = &site_contains {
        let what = format!("no site whose name has {part:?}");
        others.push((RangeFilter { site_contains: site_contains.clone(), ..alone.clone() }, what));
    }
    if let Some(number) = hour {
        others.push((RangeFilter { hour, ..alone.clone() }, format!("no row of hour {number}")));
    }
    if let Some(min) = aqi_min {
        others.push((RangeFilter { aqi_min, ..alone.clone() }, format!("no aqi from {min}")));
    }
    others
}

fn days(dates: DateRange) -> String {
    match (dates.from == DateRange::ALL.from, dates.to == DateRange::ALL.to) {
        (false, true) => format!("from {} on", dates.from),
        (true, false) => format!("up to {}", dates.to),
        _ => format!("from {} to {}", dates.from, dates.to),
    }
}

/// What there is of a parameter, or in all: least and greatest.
struct There {
    days: String,
    latitudes: String,
    longitudes: String,
    concentrations: String,
}

impl There {
    async fn look(asked: AnswerSource<'_>, table: &str, parameter: Option<&str>) -> Option<There> {
        let bounds = ["utc", "latitude", "longitude", "concentration"].map(|name| format!("min({name}), max({name})"));
        let name = parameter.map(|name| name.to_lowercase().replace('\'', "''"));
        let of = name.map(|name| format!(" WHERE lower(parameter) = '{name}'")).unwrap_or_default();
        let sql = format!("SELECT {} FROM {table}{of}", bounds.join(", "));
        let row: [String; 8] = asked.rows(Ask::Sql(sql), 1).await?.pop()?.try_into().ok()?;
        let [first, last, south, north, west, east, least, greatest] = row;
        let day = |time: String| time.chars().take(10).filter(|character| *character != '-').collect::<String>();
        let concentrations = if least.is_empty() { "none".to_owned() } else { format!("{least} to {greatest}") };
        Some(There {
            days: format!("the first is {}, the last {}", day(first), day(last)),
            latitudes: format!("{south} to {north}"),
            longitudes: format!("{west} to {east}"),
            concentrations,
        })
    }
}

impl AnswerSource<'_> {
    async fn finds(self, filter: RangeFilter) -> Option<bool> {
        Some(!self.rows(Ask::Range(filter), 1).await?.is_empty())
    }

    /// Returns the default table of a cluster that has no configured dataset.
    pub async fn default_table(self) -> String {
        let listed = self.rows(Ask::Sql("SHOW TABLES".to_owned()), TABLES_MAX);
        let names = tokio::time::timeout(LOOK_MAX, listed).await.ok().flatten().unwrap_or_default().concat();
        default_table(&names.iter().map(String::as_str).collect::<Vec<_>>()).to_owned()
    }

    /// The names of all there are.
    async fn parameters(self, table: &str) -> Option<Vec<String>> {
        let sql = format!("SELECT DISTINCT parameter FROM {table} ORDER BY parameter");
        Some(self.rows(Ask::Sql(sql), PARAMETERS_MAX).await?.concat())
    }

    /// The first rows of an answer as text; `None` without an answer.
    async fn rows(self, ask: Ask, limit: u64) -> Option<Vec<Vec<String>>> {
        let mut rows = Vec::new();
        match self {
            AnswerSource::Leader(client, time_zone) => {
                let spec =
                    QuerySpec { time_zone, limit: Some(limit), cancel_on_disconnect: true, ..QuerySpec::of(ask) };
                let mut answer = client.open(spec).await.ok()?;
                while let Some(batch) = answer.next().await {
                    rows.extend(cells(&batch.ok()?).ok()?);
                }
                answer.cancel().await;
            }
            AnswerSource::Here(local, time_zone) => {
                let each = |_: &SchemaRef, batch: Option<RecordBatch>| {
                    rows.extend(batch.and_then(|batch| cells(&batch).ok()).unwrap_or_default());
                    Ok(())
                };
                let wanted = RowSelection { limit: Some(limit), time_zone, ..RowSelection::default() };
                local.answer_by(ScanPath::Any, &ask, wanted, LOOK_MAX, each).await.ok()?;
            }
        }
        Some(rows)
    }
}
