//! The queries of `NAME_sites`, which has a row for each source of a site, and of `NAME_site_states`, which has the one
//! present state of each site. Pages, alerts, commands and the console all read the latter, so they cannot disagree.
//!
//! A site has the properties that its edits and tables of sites give it, or else the latest that its readings state.
//! Its `listing` is `listed`, `waiting` or `withdrawn`, or NULL for an indoor site without a decision.

use overlay_air_rules::site_status::SiteStatus;
use overlay_air_rules::source::published_sources;
use overlay_core::api::sql_state::SqlError;
use overlay_core::public_list::PublicList;
use overlay_core::quote::{identifier, literal};
use overlay_planner::tables::provider::SKIP_LOST;
use overlay_planner::tables::query_tables::QueryTable;

use crate::model::layout::{AIRNOW, DECLARED_SOURCE, Source};
use crate::model::network::PinnedNetwork;
use crate::model::site_columns::SiteColumns;
use crate::model::site_tables::{OUTDOOR, PRIVATE, SiteTable, has_status, present, status_rank};
use crate::model::sql_layout::{SqlLayout, ValueSql, is_flagged};

/// The time by which a sensor's clock may be ahead before its readings are taken to be in the future.
pub const CLOCK_LEAD_MAX_S: i64 = 600;
/// An AQS site ID, with or without the country code and hyphens. The groups are the state and the county.
const AQS_ID: &str = "^(?:840-?)?(0[1-9]|[1-4][0-9]|5[0-6]|6[069]|7[28])-?([0-9]{3})-?[0-9]{4}$";

/// Writes the queries for one network.
pub struct Sites<'a> {
    tables: Vec<SqlLayout<'a>>,
    described: Vec<SiteTable>,
    flags: Option<&'a QueryTable>,
    list: Option<&'a PublicList>,
    is_partial: bool,
    /// Limits the readings to the last hours, apart from earlier ones that may still give a site its status.
    hours: Option<i64>,
    /// Whether damage has destroyed readings.
    has_lost_rows: bool,
    /// Whether the query omits those even without `hours`.
    skips_lost: bool,
}

impl<'a> Sites<'a> {
    /// Prepares the queries over the last `hours`, or over all readings.
    pub fn new(network: PinnedNetwork<'a>, hours: Option<i64>) -> Result<Sites<'a>, SqlError> {
        let described = network.site_tables();
        let list = network.public_list();
        let has_lost_rows = network.members.iter().any(|member| !member.table.table.pinned().lost.is_empty());
        let mut tables = Vec::new();
        for member in network.members {
            tables.push(SqlLayout::render(&member.table.name, member.layout, &described)?);
        }
        Ok(Sites {
            tables,
            described,
            flags: network.flags,
            list,
            is_partial: network.is_partial,
            hours,
            has_lost_rows,
            skips_lost: false,
        })
    }

    /// Returns the query of `NAME_sites`.
    pub fn by_source(&self) -> String {
        // Other publishers have numeric IDs of their own.
        let is_aqs = format!("id::text ~ '{AQS_ID}' AND source::text ~ '^({AIRNOW}|aqs|{DECLARED_SOURCE})'");
        let [state, county] = [1, 2]
            .map(|group| format!(r"CASE WHEN {is_aqs} THEN regexp_replace(id::text, '{AQS_ID}', '\{group}') END"));
        let (properties, join) = self.properties("LEFT");
        format!(
            "SELECT source, id AS site_id, {properties}, parameters, first_utc, last_utc, readings, flagged, last_seen,
                {state} AS state_code, {county} AS county_code
            FROM ({}) AS measured {join}",
            self.measured("source, ")
        )
    }

    /// Returns the query of `NAME_site_states`. It includes the sites that have no readings, except with `hours`, where
    /// the status that their earlier readings state would be unknown.
    pub fn states(mut self, skips_lost: bool) -> String {
        self.skips_lost = skips_lost;
        let (properties, join) = self.properties(if self.is_partial || self.hours.is_some() { "LEFT" } else { "FULL" });
        let [id, since_utc, stays_private] = match self.described.is_empty() {
            true => ["id::text", "to_timestamp_seconds(NULL::bigint)", "false"],
            false => ["coalesce(id::text, site_id)", "since_utc", "stays_private"],
        };
        let properties = format!(
            "SELECT {id} AS site_id, {properties}, parameters, first_utc, last_utc, last_seen, {since_utc} AS since_utc,
                (to_unixtime(last_utc) - to_unixtime(first_utc)) * (regexp_count(parameters::text, ',') + 1)
                    / nullif(readings + flagged, 0) AS interval_s,
                {stays_private} IS TRUE AS stays_private, is_published_by_source
            FROM ({}) AS measured {join}",
            self.measured("")
        );
        let is_private = format!("site_status = '{PRIVATE}' OR stays_private");
        let unlisted = PublicList::default();
        let list = self.list.unwrap_or(&unlisted);
        // Beside a `*`, an alias has a temporary name until the end of its subquery.
        format!(
            "SELECT * FROM (
                SELECT *, ({is_outdoor} AND listing = 'listed') IS TRUE AS is_public, {is_ambient} AS is_ambient,
                    {is_in_service} AS is_in_service, {is_private} AS is_private, {has_list} AS has_list
                FROM (SELECT * FROM (
                    SELECT *, CASE WHEN {is_private} OR {is_withdrawn} THEN 'withdrawn'
                        WHEN is_published_by_source OR {is_accepted} THEN 'listed'
                        WHEN site_status <> 'indoor' THEN 'waiting' END AS listing
                    FROM ({properties}) AS properties
                ) AS decided) AS listings
            ) AS states",
            is_outdoor = has_status("site_status", SiteStatus::is_public),
            is_ambient = has_status("site_status", SiteStatus::is_ambient),
            is_in_service = has_status("site_status", SiteStatus::is_in_service),
            has_list = list.is_started,
            is_withdrawn = is_one_of("site_id", list.withdrawn()),
            is_accepted = is_one_of("site_id", list.accepted.iter().map(String::as_str)),
        )
    }

    /// Returns the condition that a `source` shows all its sites to the public itself.
    fn is_published_by_source(&self) -> String {
        // A declared table that was added to the network gives its readings its own name.
        let mut names = Vec::new();
        for SqlLayout { layout, .. } in &self.tables {
            if let Source::Named { name, .. } = &layout.source
                && layout.schema.declaration.is_some()
            {
                names.push(name.as_str());
            }
        }
        let is_declared = is_one_of("source::text", names.into_iter());
        format!("source::text ~ {} AND NOT {is_declared}", literal(&published_sources()))
    }

    /// Returns the query of `NAME_site_details`, which has only what edits and tables of sites state.
    pub fn details(&self) -> String {
        let all = present(&self.described);
        if !self.is_partial {
            return all;
        }
        let SqlLayout { site_id, table, .. } = &self.tables[0];
        format!("SELECT * FROM ({all}) AS described WHERE site_id IN (SELECT DISTINCT {site_id}::text FROM {table})")
    }

    /// Returns the present properties of a row of [`Self::measured`], and the join of the given `kind` that they need.
    fn properties(&self, kind: &str) -> (String, String) {
        if self.described.is_empty() {
            let columns = format!(
                "name AS site_name, north AS latitude, east AS longitude, time_zone,
                coalesce(status, '{OUTDOOR}') AS site_status"
            );
            return (columns, String::new());
        }
        let columns = format!(
            "coalesce(site_name, name) AS site_name, coalesce(latitude, north) AS latitude,
            coalesce(longitude, east) AS longitude, coalesce(time_zone_at(latitude, longitude)::text, time_zone) AS time_zone,
            coalesce(site_status, status, '{OUTDOOR}') AS site_status"
        );
        (columns, format!("{kind} JOIN ({}) AS described ON site_id = id::text", present(&self.described)))
    }

    /// Summarizes the readings by site, and by the `keys`, each of which is followed by a comma.
    fn measured(&self, keys: &str) -> String {
        let mut parts = Vec::from_iter(self.tables.iter().map(|table| self.series(table)));
        parts.extend(self.tables.iter().filter_map(|table| self.earlier_statuses(table)));
        let mut unflagged = "readings";
        if let Some(flags) = self.flags {
            parts.extend(self.tables.iter().map(|table| self.flagged(table, flags)));
            unflagged = "sum(readings) OVER (PARTITION BY source, site_id, parameter)";
        }
        let latest = "latitude IS NOT NULL, last_utc NULLS FIRST, latitude, longitude, site_name";
        format!(
            "SELECT {keys}site_id AS id, last_value(site_name ORDER BY {latest}) FILTER (WHERE site_name IS NOT NULL) AS name,
                last_value(latitude ORDER BY {latest}) AS north, last_value(longitude ORDER BY {latest}) AS east,
                last_value(time_zone ORDER BY {latest}) AS time_zone, max(status) AS status,
                string_agg(DISTINCT measured, ',' ORDER BY measured) AS parameters,
                min(first_utc) AS first_utc, max(last_utc) AS last_utc, sum(readings)::bigint AS readings,
                sum(flagged)::bigint AS flagged, max(last_seen) AS last_seen,
                bool_and(({is_published}) IS TRUE) AS is_published_by_source
            FROM (
                SELECT *, CASE WHEN {unflagged} > 0 THEN parameter END AS measured, {status} AS status FROM ({parts}) AS series
            ) AS series
            WHERE parameter IS NOT NULL GROUP BY {keys}site_id",
            is_published = self.is_published_by_source(),
            status = self.stated_status(),
            parts = parts.join(" UNION ALL "),
        )
    }

    /// Returns the status that the series of all sources give to their site: private if any says so, or else the latest.
    fn stated_status(&self) -> String {
        if self.tables.iter().all(|table| table.layout.properties.status.is_none()) {
            return "site_status".to_owned();
        }
        // A wrong clock must not publish a site, so `outdoor` with a reading from the future counts only from its first
        // reading. Without `hours`, the result does not depend on the clock, and can be cached.
        let stated_utc = match self.hours {
            Some(_) => format!(
                "CASE WHEN site_status <> '{OUTDOOR}' OR {} THEN last_utc WHEN {} THEN first_utc END",
                has_come("last_utc"),
                has_come("first_utc")
            ),
            None => "last_utc".to_owned(),
        };
        format!(
            "first_value(site_status) OVER (PARTITION BY site_id
                ORDER BY site_status <> '{PRIVATE}' NULLS LAST, {stated_utc} DESC NULLS LAST, {} DESC)",
            status_rank("site_status")
        )
    }

    fn period(&self, table: &SqlLayout<'_>) -> String {
        match self.hours {
            Some(hours) => format!("{} >= now() - INTERVAL '{hours} hours'", table.time),
            None if self.skips_lost => self.surviving(table),
            None => "true".to_owned(),
        }
    }

    /// Returns the condition that treats lost readings like expired ones.
    fn surviving(&self, table: &SqlLayout<'_>) -> String {
        if self.has_lost_rows { format!("{SKIP_LOST}(to_unixtime({}))", table.time) } else { "true".to_owned() }
    }

    /// Summarizes the rows of each site, position and parameter. The inner grouping has only stored columns, and each
    /// aggregate tests only one, so that the nodes compute it from summaries.
    fn series(&self, of: &SqlLayout<'_>) -> String {
        let SqlLayout { table, time, condition, source, site_id, join, .. } = of;
        let SiteColumns { name, latitude, longitude, time_zone, status } = &of.site;
        let mut columns = of.series_columns();
        for (index, ValueSql { value, is_finite, .. }) in of.values.iter().enumerate() {
            let filter = is_finite.as_ref().map(|is_finite| format!(" FILTER (WHERE {is_finite})")).unwrap_or_default();
            columns += &format!(r#"count({value}){filter} AS "count {index}", "#);
        }
        let last_times = of.values.iter().map(|value| format!("max({time}) FILTER (WHERE {})", value.has_value()));
        let [first, last, seen] = [r#""first time""#, r#""last time""#, r#""last seen""#].map(|time| of.start(time));
        format!(
            r#"SELECT {source} AS source, {site_id} AS site_id, {parameter} AS parameter,
                CASE WHEN {is_valid} THEN {count} ELSE 0 END AS readings, 0::bigint AS flagged,
                {name} AS site_name, {latitude} AS latitude, {longitude} AS longitude,
                {time_zone}::text AS time_zone, {status}::text AS site_status,
                {first} AS first_utc, {last} AS last_utc, {seen} AS last_seen
            FROM {positions} (
                SELECT {columns}min({time}) AS "first time", max({time}) AS "last time",
                    greatest({last_times}) AS "last seen"
                FROM {table} WHERE {condition} AND {period} GROUP BY ALL
            ) AS grouped {join}
            WHERE "last time" IS NOT NULL"#,
            parameter = of.for_each_value(|_, value| value.parameter.clone()),
            is_valid = of.is_valid(),
            count = of.for_each_value(|index, _| format!(r#""count {index}""#)),
            last_times = Vec::from_iter(last_times).join(", "),
            period = self.period(of),
            positions = of.positions(),
        )
    }

    /// Returns rows like those of [`Self::series`], but without a parameter, for the statuses before the period. They are read
    /// only for sites that have rows in the period and state no status there, except in the future.
    fn earlier_statuses(&self, of: &SqlLayout<'_>) -> Option<String> {
        self.hours?;
        let SqlLayout { table, time, source, site_id, join, .. } = of;
        let column = identifier(of.layout.properties.status.as_ref()?);
        let recent = Vec::from_iter(self.tables.iter().map(|table| self.recent_statuses(table))).join(" UNION ALL ");
        Some(format!(
            r#"SELECT {source}, {site_id}, NULL, 0, 0, NULL, NULL, NULL, NULL, {status}::text, NULL, {last}, NULL FROM (
                SELECT {columns}max({time}) AS "last time" FROM {table}
                WHERE NOT ({period}) AND {column} IS NOT NULL AND {surviving}
                    AND {site_id} IN (SELECT id FROM ({recent}) AS recent GROUP BY id HAVING count(status) = 0)
                GROUP BY ALL
            ) AS grouped {join}"#,
            surviving = self.surviving(of),
            status = of.site.status,
            last = of.start(r#""last time""#),
            columns = of.series_columns(),
            period = self.period(of),
        ))
    }

    fn recent_statuses(&self, of: &SqlLayout<'_>) -> String {
        let SqlLayout { table, time, site_id, .. } = of;
        format!(
            r#"SELECT {site_id}::text AS id, CASE WHEN {} THEN {} END AS status FROM (
                SELECT {}min({time}) AS "first time" FROM {table} WHERE {} GROUP BY ALL
            ) AS stated"#,
            has_come(r#""first time""#),
            of.site.status,
            of.series_columns(),
            self.period(of),
        )
    }

    /// Returns rows like those of [`Self::series`] that subtract the flagged readings.
    fn flagged(&self, of: &SqlLayout<'_>, flags: &QueryTable) -> String {
        format!(
            "SELECT source, site_id, parameter, 0 - count(*), count(*), NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
            FROM ({}) AS reading WHERE is_valid AND {} GROUP BY source, site_id, parameter",
            of.readings(&of.rows_within_flags(&flags.name, flags.schema()), &self.period(of)),
            is_flagged(&flags.name, flags.schema()),
        )
    }
}

/// Returns the condition that the SQL `text` is one of `values`.
fn is_one_of<'a>(text: &str, values: impl Iterator<Item = &'a str>) -> String {
    let literals = Vec::from_iter(values.map(literal));
    if literals.is_empty() { "false".to_owned() } else { format!("({text} IN ({}))", literals.join(", ")) }
}

/// Returns the condition that `time` is not in the future, except by the lead that a working clock may have.
fn has_come(time: &str) -> String {
    format!("{time} <= now() + INTERVAL '{CLOCK_LEAD_MAX_S} seconds'")
}
