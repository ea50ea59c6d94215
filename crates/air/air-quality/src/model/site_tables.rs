//! Defines how the declared table of sites and `TABLE_site_edits` describe a site, and states that in SQL for the present.
//! `site_columns` applies the same rule to the time of each reading.
//!
//! A row has a start, and may have a name, a position and a status. The first rows of a site in the declared table have no
//! start, so that they cover its earlier readings. At any time, each property is that of the last row that has started and
//! has the property. Rows are ordered by:
//!
//! 1. their start;
//! 2. the declared table before the edits, and the edits by their version;
//! 3. status, position and name, so that contradictory rows give a stable result, and never publish a private site.
//!
//! Where no row has a property, a reading keeps its own.

use arrow::datatypes::DataType;
use overlay_air_rules::site_status::SiteStatus;
use overlay_core::TableSchema;
use overlay_core::quote::{identifier, literal};
use overlay_core::table::ColumnDef;

use super::layout::{LayoutError, Properties, default_time_zone};
use crate::sql_text::unix_seconds;

/// The status of a site that has none.
pub const OUTDOOR: &str = SiteStatus::Outdoor.name();
/// The status that only an edit can end.
pub const PRIVATE: &str = SiteStatus::Private.name();
/// The statuses, in the order in which they prevail among contradictory rows. Any other word counts as the last.
pub const STATUSES: [&str; 4] = [OUTDOOR, SiteStatus::Indoor.name(), SiteStatus::Retired.name(), PRIVATE];

/// The declared table of sites, or the table of edits.
#[derive(Debug, Clone)]
pub struct SiteTable {
    pub name: String,
    /// The column of site IDs.
    pub id: String,
    pub start: Option<ColumnDef>,
    pub properties: Properties,
    /// The column with the version of an edit. Only the table of edits has it.
    pub edited: Option<String>,
    /// The time zone of a date in a row without a position.
    pub time_zone: String,
}

impl Properties {
    /// Returns the name, latitude, longitude and status as SQL. As in an import, an impossible coordinate is NULL, and so
    /// is the position 0, 0, which a sensor reports before it has a fix.
    pub fn sql(&self) -> [String; 4] {
        let (latitude, longitude) = self.position.clone().unzip();
        let [north, east] = [latitude, longitude].map(|name| format!("try_cast({} AS float8)", column_or_null(&name)));
        let within = |degrees, max| {
            format!("CASE WHEN ({north} <> 0 OR {east} <> 0) AND abs({degrees}) <= {max} THEN {degrees} END")
        };
        let word = self.status_word();
        let status = match self.status {
            Some(_) => {
                format!("CASE WHEN {word} IN ({}) THEN {word} WHEN {word} <> '' THEN '{PRIVATE}' END", statuses())
            }
            None => "NULL::text".to_owned(),
        };
        [format!("{}::text", column_or_null(&self.name)), within(&north, 90), within(&east, 180), status]
    }

    fn status_word(&self) -> String {
        format!("lower(trim({}::text))", column_or_null(&self.status))
    }
}

impl SiteTable {
    /// Describes the table `name`, which is the declared table of sites of `readings`, or else has its edits.
    ///
    /// # Errors
    /// Fails if the declared time zone is unknown.
    pub fn new(name: &str, schema: &TableSchema, readings: &TableSchema) -> Result<SiteTable, LayoutError> {
        let declaration = readings.declaration.as_deref();
        let time_zone = declaration.map_or(Ok("UTC".to_owned()), default_time_zone)?;
        if let Some(declaration) = declaration
            && let Some(sites) = declaration.sites.as_ref().filter(|sites| sites.table == name)
        {
            return Ok(SiteTable {
                name: name.to_owned(),
                id: sites.site.clone(),
                start: start_column(schema).cloned(),
                properties: Properties::declared(declaration),
                edited: None,
                time_zone,
            });
        }
        Ok(SiteTable {
            name: name.to_owned(),
            id: "site_id".to_owned(),
            start: schema.columns.iter().find(|column| column.name == "from_utc").cloned(),
            properties: Properties { status: Some("site_status".to_owned()), ..Properties::standard() },
            edited: Some("edited_utc".to_owned()),
            time_zone,
        })
    }

    /// Selects the IDs of the sites that have different rows with the same start.
    pub fn contradictions(&self) -> String {
        format!(
            "SELECT DISTINCT id FROM ({}) AS stated
            GROUP BY id, start_s HAVING min(name) <> max(name)
                OR min(north) <> max(north) OR min(east) <> max(east) OR min(status) <> max(status) ORDER BY id",
            self.rows()
        )
    }

    /// Selects the words that count as private because they are not one of the [`STATUSES`].
    pub fn unknown_statuses(&self) -> String {
        let word = self.properties.status_word();
        format!(
            "SELECT DISTINCT {word} FROM {} WHERE {word} NOT IN ('', {}) ORDER BY 1",
            identifier(&self.name),
            statuses()
        )
    }

    /// Selects the rows with the columns that [`present`] uses.
    fn rows(&self) -> String {
        let [name, north, east, status] = self.properties.sql();
        let stated_s = match &self.start {
            None => "NULL::bigint".to_owned(),
            Some(start) if start.data_type == DataType::Date32 => format!(
                "to_unixtime(from_standard_time({}, coalesce(time_zone_at({north}, {east}), {})))",
                identifier(&start.name),
                literal(&self.time_zone)
            ),
            Some(start) => unix_seconds(start),
        };
        let is_edit = self.edited.is_some();
        let start_s = match self.start.is_some() && !is_edit {
            true => format!("nullif(stated_s, min(coalesce(stated_s, {})) OVER (PARTITION BY id))", -i64::MAX),
            false => "stated_s".to_owned(),
        };
        format!(
            "SELECT id, {start_s} AS start_s, {is_edit} AS is_edit, edited, nullif(name, '') AS name, status,
                CASE WHEN east IS NOT NULL THEN north END AS north, CASE WHEN north IS NOT NULL THEN east END AS east
            FROM (
                SELECT {}::text AS id, {stated_s} AS stated_s, {}::timestamptz AS edited, {name} AS name, {north} AS north,
                    {east} AS east, {status} AS status
                FROM {}
            ) AS stated WHERE id IS NOT NULL",
            identifier(&self.id),
            column_or_null(&self.edited),
            identifier(&self.name),
        )
    }
}

/// Returns the query of `TABLE_site_details`: the properties that `tables` give to each site now, and the time of its last
/// dated change. If the last edit of a status says private, it prevails even over one with a later start.
///
/// `stays_private` ignores the statuses indoor and retired, because only outdoor ends the privacy of a site.
pub fn present(tables: &[SiteTable]) -> String {
    if tables.is_empty() {
        return "SELECT NULL::text AS site_id, NULL::text AS site_name, NULL::float8 AS latitude,
            NULL::float8 AS longitude, NULL::text AS site_status, to_timestamp_seconds(0) AS since_utc,
            false AS stays_private WHERE false"
            .to_owned();
    }
    let order = ["start_s", "is_edit", "edited", &status_rank("status"), "north", "east", "name"]
        .map(|key| format!("{key} NULLS FIRST"))
        .join(", ");
    let [name, north, east, status] = ["name", "north", "east", "status"]
        .map(|column| format!("last_value({column} ORDER BY {column} IS NOT NULL, {order})"));
    // A result that does not depend on the clock can be cached.
    let has_started = match tables.iter().any(|table| table.start.is_some()) {
        true => "start_s IS NULL OR start_s <= to_unixtime(now())",
        false => "true",
    };
    let decides_privacy = format!("status IN ('{OUTDOOR}', '{PRIVATE}')");
    let private_at = format!("max(edited) FILTER (WHERE status = '{PRIVATE}')");
    let has_private_edit = format!("{private_at} = max(edited) FILTER (WHERE {decides_privacy})");
    format!(
        "SELECT id AS site_id, {name} AS site_name, {north} AS latitude, {east} AS longitude,
            CASE WHEN {private_at} = max(edited) FILTER (WHERE status IS NOT NULL)
                    OR ({has_private_edit} AND {status} = '{OUTDOOR}')
                THEN '{PRIVATE}' ELSE {status} END AS site_status,
            to_timestamp_seconds(max(start_s)) AS since_utc,
            ({has_private_edit} OR last_value(status ORDER BY ({decides_privacy}) IS TRUE, {order}) = '{PRIVATE}')
                IS TRUE AS stays_private
        FROM ({}) AS stated WHERE {has_started} GROUP BY id",
        Vec::from_iter(tables.iter().map(SiteTable::rows)).join(" UNION ALL ")
    )
}

/// Returns SQL that orders a status as [`STATUSES`] does.
pub fn status_rank(status: &str) -> String {
    format!("strpos('{}', {status})", STATUSES.join(" "))
}

/// Returns the condition that the SQL `status` is one of those for which `predicate` holds.
pub fn has_status(status: &str, predicate: fn(SiteStatus) -> bool) -> String {
    let matching = SiteStatus::ALL.into_iter().filter(|status| predicate(*status));
    format!("{status} IN ({})", Vec::from_iter(matching.map(|status| literal(status.name()))).join(", "))
}

/// Returns the column that dates the rows of a declared table: its time column, or else its only column of times, which
/// cannot be the time column if it may be NULL.
fn start_column(schema: &TableSchema) -> Option<&ColumnDef> {
    if let Some(time) = schema.time_column() {
        return Some(&schema.columns[time]);
    }
    let mut times =
        schema.columns.iter().filter(|column| matches!(column.data_type, DataType::Timestamp(..) | DataType::Date32));
    let first = times.next();
    if times.next().is_none() { first } else { None }
}

fn statuses() -> String {
    STATUSES.map(literal).join(", ")
}

fn column_or_null(name: &Option<String>) -> String {
    name.as_deref().map_or("NULL".to_owned(), identifier)
}
