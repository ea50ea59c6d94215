//! Presents the rows of a table as readings in SQL, for `TABLE_sites` and `overlay flag`.
//! `series_layout` must agree with it. SQL lets the nodes aggregate their own rows, so these statements work on a table of
//! any size.

use arrow::datatypes::DataType;
use overlay_core::declaration::{Declaration, DeclaredValue, Term};
use overlay_core::table::ColumnDef;
use overlay_core::{TableSchema, flags, readings};

use super::declared_value::check_expression;
use super::layout::{DECLARED_SOURCE, default_time_zone, shift_s, source_tags};
use super::site_tables::{OUTDOOR, Properties, SiteTable, present, status_rank};
use crate::operations::declare::value_sql;
use crate::sql_text::{as_instant, identifier, literal, unix_seconds};
use crate::views::{AIRNOW, CLOCK_LEAD_MAX_S};

/// An AQS site ID, with or without the country code and hyphens. The groups are the state and the county.
const AQS_ID: &str = "^(?:840-?)?(0[1-9]|[1-4][0-9]|5[0-6]|6[069]|7[28])-?([0-9]{3})-?[0-9]{4}$";

/// The parts of a reading as SQL expressions over a row of a table and its [`SqlLayout::join`].
pub struct SqlLayout<'a> {
    name: String,
    schema: &'a TableSchema,
    /// The columns that the expressions use, other than the time and the values.
    grouped: Vec<&'a str>,
    /// Selects the rows that are readings.
    condition: String,
    source: String,
    site_id: String,
    /// The name, latitude, longitude, time zone and status that the site has now. The status may be NULL.
    site: [String; 5],
    /// The column in which the readings state a status, and that status, which is NULL if the column is blank.
    own_status: Option<(String, String)>,
    /// Adds the columns of the tables that describe the sites, or is empty.
    join: String,
    /// The column and the parameter of each reading of a row.
    values: Vec<(&'a str, String)>,
    /// Whether the values of a row may be used.
    is_valid: Option<&'static str>,
}

impl<'a> SqlLayout<'a> {
    /// Describes a table that has the views. `sites` are the tables that describe its sites.
    pub fn new(name: &str, schema: &'a TableSchema, sites: &[SiteTable]) -> Result<SqlLayout<'a>, String> {
        let stored = SqlLayout {
            name: identifier(name),
            schema,
            grouped: vec!["source", "site_id", "time_zone", "valid", "site_name", "latitude", "longitude", "parameter"],
            condition: "true".to_owned(),
            source: "source".to_owned(),
            site_id: "site_id".to_owned(),
            site: ["site_name", "latitude", "longitude", "time_zone", "NULL"].map(str::to_owned),
            own_status: None,
            join: String::new(),
            values: vec![("value", "parameter::text".to_owned())],
            is_valid: Some("valid"),
        };
        let layout = match schema.declaration.as_deref() {
            Some(declaration) => stored.declared(declaration)?,
            None if readings::is_table(schema) => stored,
            None => SqlLayout {
                grouped: vec!["full_aqs_id", "site_name", "latitude", "longitude", "parameter"],
                source: literal(AIRNOW),
                site_id: "full_aqs_id".to_owned(),
                site: ["site_name", "latitude", "longitude", "time_zone_at(latitude, longitude)", "NULL"]
                    .map(str::to_owned),
                values: vec![("raw_concentration", "parameter::text".to_owned())],
                is_valid: None,
                ..stored
            },
        };
        Ok(if sites.is_empty() { layout } else { layout.described_by(sites) })
    }

    /// Gives the properties in `sites` precedence over those in the readings.
    fn described_by(self, sites: &[SiteTable]) -> SqlLayout<'a> {
        let join = format!(
            r#"LEFT JOIN ({}) AS "all sites"("site id", "site name", "site latitude", "site longitude", "site status", "site since")
                ON "site id" = {}::text"#,
            present(sites),
            self.site_id,
        );
        let [name, north, east, time_zone, status] = &self.site;
        let site = [
            format!(r#"coalesce("site name", {name}::text)"#),
            format!(r#"coalesce("site latitude", {north})"#),
            format!(r#"coalesce("site longitude", {east})"#),
            format!(r#"coalesce(time_zone_at("site latitude", "site longitude"), {time_zone}::text)"#),
            format!(r#"coalesce("site status", {status}::text)"#),
        ];
        SqlLayout { site, join, ..self }
    }

    fn declared(self, declaration: &'a Declaration) -> Result<SqlLayout<'a>, String> {
        let Declaration { site, values, .. } = declaration;
        let term = |function: &str, term: &Term| match term {
            Term::Column(name) => format!("{function}({}::text)", identifier(name)),
            Term::Constant(constant) => literal(constant),
        };
        values.iter().try_for_each(|value| check_expression(value, self.schema))?;
        let site_id = term("", site);
        let mut grouped: Vec<&str> =
            values.iter().map(|value| &value.parameter).chain([site]).filter_map(Term::column).collect();
        let condition = site.column().map_or("true".to_owned(), |site| format!("{} IS NOT NULL", identifier(site)));

        let own = Properties::of_readings(declaration, self.schema);
        let (latitude, longitude) = own.position.clone().unzip();
        let described = [own.name.clone(), latitude, longitude, own.status.clone()];
        let names = self.schema.columns.iter().map(|column| column.name.as_str());
        grouped.extend(names.filter(|name| described.iter().flatten().any(|other| other.as_str() == *name)));
        let mut source = literal(DECLARED_SOURCE);
        for (tag, separator) in source_tags(self.schema) {
            source = format!("({source} || coalesce({} || {}::text, ''))", literal(separator), identifier(tag));
            grouped.push(tag);
        }
        grouped.sort_unstable();
        grouped.dedup();
        let [name, north, east, status] = own.sql();
        let time_zone =
            format!("coalesce(time_zone_at({north}, {east}), {})", literal(&default_time_zone(declaration)?));
        Ok(SqlLayout {
            grouped,
            condition,
            source,
            site_id,
            own_status: own.status.as_deref().map(|column| (identifier(column), status.clone())),
            site: [name, north, east, time_zone, status],
            values: values
                .iter()
                .map(|value| (value.column.as_str(), term("parameter_name", &value.parameter)))
                .collect(),
            is_valid: None,
            ..self
        })
    }

    /// Returns the query of `TABLE_sites`. A site has its latest coordinates and name. `rules` is the table of flags.
    ///
    /// With `hours`, it reads only the readings since then, and earlier ones that may still give a site its status.
    pub fn sites(&self, rules: Option<(&str, &TableSchema)>, hours: Option<i64>) -> String {
        let time = identifier(time_column(self.schema).map_or("", |time| &time.name));
        let period = hours.map_or("true".to_owned(), |hours| format!("{time} >= now() - INTERVAL '{hours} hours'"));
        let mut series = self.series(&period);
        if hours.is_some()
            && let Some(earlier) = self.earlier_statuses(&period)
        {
            series = format!("{series} UNION ALL {}", self.series(&earlier));
        }
        let (series, unflagged) = match rules {
            None => (series, "readings"),
            Some((name, schema)) => (
                format!("{series} UNION ALL {}", self.flagged(name, schema, &period)),
                "sum(readings) OVER (PARTITION BY source, site_id, parameter)",
            ),
        };
        let latest = "ORDER BY latitude IS NOT NULL, last_utc NULLS FIRST, latitude, longitude, site_name";
        // A wrong clock must not publish a site, so `outdoor` with a reading from the future counts only from its first
        // reading. Without `hours`, the result does not depend on the clock, and can be cached.
        let stated_utc = match hours.is_some() && self.own_status.is_some() {
            true => format!(
                "CASE WHEN site_status <> '{OUTDOOR}' OR {} THEN last_utc WHEN {} THEN first_utc END",
                has_come("last_utc"),
                has_come("first_utc")
            ),
            false => "last_utc".to_owned(),
        };
        let latest_status =
            format!("ORDER BY site_status IS NOT NULL, {stated_utc} NULLS FIRST, {}", status_rank("site_status"));
        // Other publishers have numeric IDs of their own.
        let is_aqs = format!("site_id::text ~ '{AQS_ID}' AND source::text ~ '^({AIRNOW}|aqs|{DECLARED_SOURCE})'");
        let code =
            |group| format!(r"CASE WHEN {is_aqs} THEN regexp_replace(site_id::text, '{AQS_ID}', '\{group}') END");
        format!(
            "SELECT source, site_id, last_value(site_name {latest}) AS site_name,
                last_value(latitude {latest}) AS latitude, last_value(longitude {latest}) AS longitude,
                last_value(time_zone {latest}) AS time_zone,
                coalesce(last_value(site_status {latest_status}), '{OUTDOOR}') AS site_status,
                string_agg(DISTINCT measured, ',' ORDER BY measured) AS parameters,
                min(first_utc) AS first_utc, max(last_utc) AS last_utc, sum(readings)::bigint AS readings,
                sum(flagged)::bigint AS flagged, max(last_seen) AS last_seen, {} AS state_code, {} AS county_code
            FROM (
                SELECT *, CASE WHEN {unflagged} > 0 THEN parameter END AS measured
                FROM ({series}) AS series WHERE parameter IS NOT NULL
            ) AS series
            GROUP BY source, site_id",
            code(1),
            code(2),
        )
    }

    /// Returns the condition that a row precedes `period` and has a status, and that its site has rows in the period but
    /// states no status there, except in the future. A site that once said that it is private thereby stays so. Returns
    /// `None` if the readings have no status.
    fn earlier_statuses(&self, period: &str) -> Option<String> {
        let SqlLayout { name, site_id, .. } = self;
        let (column, status) = self.own_status.as_ref()?;
        let columns: Vec<String> = self.grouped.iter().copied().map(identifier).collect();
        let time = identifier(time_column(self.schema).map_or("", |time| &time.name));
        Some(format!(
            r#"NOT ({period}) AND {column} IS NOT NULL AND {site_id} IN (
                SELECT {site_id} FROM (
                    SELECT {}, min({time}) AS "first time" FROM {name} WHERE {period} GROUP BY ALL
                ) AS stated GROUP BY 1 HAVING count({status}) FILTER (WHERE {}) = 0
            )"#,
            columns.join(", "),
            has_come(r#""first time""#),
        ))
    }

    /// Summarizes the `selected` rows of each site, position and parameter. The inner grouping has only stored columns,
    /// so that the nodes compute it.
    fn series(&self, selected: &str) -> String {
        let SqlLayout { name, condition, source, site_id, join, .. } = self;
        let [site_name, latitude, longitude, time_zone, status] = &self.site;
        let time = identifier(time_column(self.schema).map_or("", |time| &time.name));
        let mut columns: Vec<String> = self.grouped.iter().copied().map(identifier).collect();
        let mut counts = Vec::new();
        for (index, (column, _)) in self.values.iter().enumerate() {
            let filter = self.finite(column).map(|finite| format!(" FILTER (WHERE {finite})")).unwrap_or_default();
            columns.push(format!(r#"count({}){filter} AS "count {index}""#, self.value(column)));
            counts.push(match self.is_valid {
                Some(is_valid) => format!(r#"CASE WHEN {is_valid} THEN "count {index}" ELSE 0 END"#),
                None => format!(r#""count {index}""#),
            });
        }
        let positions = self.positions();
        let has_value = self.values.iter().map(|(column, _)| self.has_value(column)).collect::<Vec<_>>().join(" OR ");
        let [first, last, seen] = [r#""first time""#, r#""last time""#, r#""last seen""#].map(|time| self.start(time));
        format!(
            r#"SELECT {source} AS source, {site_id} AS site_id, {} AS parameter, {} AS readings, 0::bigint AS flagged,
                {site_name}::text AS site_name, {latitude} AS latitude, {longitude} AS longitude,
                {time_zone}::text AS time_zone, {status}::text AS site_status,
                {first} AS first_utc, {last} AS last_utc, {seen} AS last_seen
            FROM (
                SELECT {}, min({time}) AS "first time", max({time}) AS "last time",
                    max({time}) FILTER (WHERE {has_value}) AS "last seen"
                FROM {name} WHERE {condition} AND {selected} GROUP BY ALL
            ) AS grouped {join} {positions}
            WHERE "last time" IS NOT NULL"#,
            self.parameters(),
            for_each_value(counts),
            columns.join(", "),
        )
    }

    /// Returns rows like those of [`Self::series`] that subtract the flagged readings.
    fn flagged(&self, rules: &str, schema: &TableSchema, period: &str) -> String {
        // Only the rows of flagged sites are worth turning into several readings.
        let is_flagged_site = match self.values.len() {
            1 => "true".to_owned(),
            _ => format!("{} IN (SELECT site_id::text FROM {})", self.site_id, identifier(rules)),
        };
        format!(
            "SELECT source, site_id, parameter, 0 - count(*), count(*), NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
            FROM ({}) AS reading WHERE is_valid AND {} GROUP BY source, site_id, parameter",
            self.readings(&format!("{is_flagged_site} AND {period}")),
            is_flagged(
                rules,
                schema,
                "reading.site_id",
                "reading.parameter",
                "reading.start_s",
                ["reading.monitor_id", "reading.variant"]
            ),
        )
    }

    /// Returns the query of the readings of one site: `parameter`, `start_s` in Unix seconds, `is_valid`, `monitor_id`
    /// and `variant`.
    pub fn readings_of(&self, site: &str) -> String {
        self.readings(&format!("{} = {}", self.site_id, literal(site)))
    }

    fn readings(&self, selected: &str) -> String {
        let SqlLayout { name, condition, source, site_id, .. } = self;
        let is_valid = |(column, _): &(&str, String)| match self.is_valid {
            Some(is_valid) => format!("{is_valid} AND {}", self.has_value(column)),
            None => self.has_value(column),
        };
        let positions = self.positions();
        let join = self.join_for_start();
        format!(
            "SELECT {source} AS source, {site_id} AS site_id, {} AS start_s, {} AS parameter, {} AS is_valid,
                {} AS monitor_id, {} AS variant
            FROM {name} {join} {positions} WHERE {condition} AND {selected}",
            self.start_s(),
            self.parameters(),
            for_each_value(self.values.iter().map(is_valid).collect()),
            self.monitor_id(),
            for_each_value(self.values.iter().map(|(column, _)| self.variant(column)).collect()),
        )
    }

    fn monitor_id(&self) -> String {
        let column = match self.schema.declaration.as_deref() {
            Some(declaration) => declaration.monitor.as_deref(),
            None => readings::is_table(self.schema).then_some("monitor_id"),
        };
        format!("{}::text", column.map_or_else(|| self.site_id.clone(), identifier))
    }

    /// Returns the `variant` of the readings of the value `name`.
    fn variant(&self, name: &str) -> String {
        let variant = match self.schema.declaration.as_deref() {
            Some(declaration) => self.declared_value(name).and_then(|value| declaration.variant(value)).map(literal),
            None => readings::is_table(self.schema).then(|| identifier("variant")),
        };
        format!("{}::text", variant.as_deref().unwrap_or("NULL"))
    }

    /// Returns the column or the expression of the value `name`.
    fn value(&self, name: &str) -> String {
        self.declared_value(name).map_or_else(|| identifier(name), value_sql)
    }

    fn declared_value(&self, name: &str) -> Option<&DeclaredValue> {
        self.schema.declaration.as_ref()?.values.iter().find(|value| value.column == name)
    }

    /// Returns the start of a row's readings in Unix seconds. It needs [`Self::join_for_start`].
    fn start_s(&self) -> String {
        let time = identifier(time_column(self.schema).map_or("", |time| &time.name));
        format!("to_unixtime({})", self.start(&time))
    }

    fn join_for_start(&self) -> &str {
        // Only the start of a date depends on the site.
        if self.schema.is_time_a_date() { &self.join } else { "" }
    }

    fn parameters(&self) -> String {
        for_each_value(self.values.iter().map(|(_, parameter)| parameter.clone()).collect())
    }

    /// Returns the join that repeats a row for each of its values.
    fn positions(&self) -> String {
        match self.values.len() {
            1 => String::new(),
            count => format!(r#"CROSS JOIN generate_series(1, {count}) AS "all values"("value position")"#),
        }
    }

    fn has_value(&self, column: &str) -> String {
        self.finite(column).unwrap_or_else(|| format!("{} IS NOT NULL", identifier(column)))
    }

    /// Returns the condition that excludes NaN and infinity, if the column can have them. An import has removed them.
    fn finite(&self, column: &str) -> Option<String> {
        let value = self.declared_value(column)?;
        let is_float =
            value.expression.is_some() || self.schema.arrow().field_with_name(column).ok()?.data_type().is_floating();
        is_float.then(|| format!("{} BETWEEN -1e308 AND 1e308", value_sql(value)))
    }

    /// Converts a value of the time column to the start of its reading.
    fn start(&self, time: &str) -> String {
        let Some((declaration, column)) = self.schema.declaration.as_ref().zip(time_column(self.schema)) else {
            return time.to_owned();
        };
        let instant = match column.data_type {
            DataType::Date32 => format!("from_standard_time({time}, {})", self.site[3]),
            _ => as_instant(time, &column.data_type),
        };
        format!("to_timestamp_seconds(to_unixtime({instant}) - {})", shift_s(declaration, self.schema))
    }
}

/// Returns the condition that a rule in the table `rules` covers a reading. The arguments after `schema` are SQL.
/// `channels` are the `monitor_id` and the `variant`.
fn is_flagged(
    rules: &str,
    schema: &TableSchema,
    site_id: &str,
    parameter: &str,
    start_s: &str,
    channels: [&str; 2],
) -> String {
    let bound = |name| schema.columns.iter().find(|column| column.name == name).map_or(String::new(), unix_seconds);
    let mut channel = String::new();
    let mut is_channel = String::new();
    if schema.columns.iter().any(|column| column.name == flags::CHANNEL) {
        let [monitor_id, variant] = channels;
        channel = format!(r#", {}::text AS "flag channel""#, flags::CHANNEL);
        is_channel =
            format!(r#"AND ("flag channel" IS NULL OR "flag channel" = {monitor_id} OR "flag channel" = {variant})"#);
    }
    // The names have spaces so that they do not hide the columns of the reading.
    format!(
        r#"EXISTS (
            SELECT 1 FROM (
                SELECT site_id::text AS "flag site", parameter_name(parameter::text) AS "flag parameter",
                    {} AS "flag from", {} AS "flag to"{channel}
                FROM {}
            ) AS "all flags"
            WHERE "flag site" = {site_id}::text {is_channel}
                AND ("flag parameter" IS NULL OR "flag parameter" = parameter_name({parameter})) AND {}
        )"#,
        bound("from_utc"),
        bound("to_utc"),
        identifier(rules),
        is_in_range(start_s, r#""flag from""#, r#""flag to""#),
    )
}

/// Returns the condition that a reading starts in the range of a rule. The arguments are SQL for Unix seconds.
pub fn is_in_range(start_s: &str, from_s: &str, to_s: &str) -> String {
    format!("({from_s} IS NULL OR {from_s} <= {start_s}) AND ({to_s} IS NULL OR {start_s} < {to_s})")
}

/// Selects the one of `expressions` that belongs to a row of [`SqlLayout::positions`].
fn for_each_value(expressions: Vec<String>) -> String {
    match expressions.as_slice() {
        [only] => only.clone(),
        _ => {
            let branches = expressions.iter().zip(1..).map(|(it, position)| format!("WHEN {position} THEN {it}"));
            format!(r#"CASE "value position" {} END"#, Vec::from_iter(branches).join(" "))
        }
    }
}

/// Returns the condition that `time` is not in the future, except by the lead that a working clock may have.
fn has_come(time: &str) -> String {
    format!("{time} <= now() + INTERVAL '{CLOCK_LEAD_MAX_S} seconds'")
}

fn time_column(schema: &TableSchema) -> Option<&ColumnDef> {
    Some(&schema.columns[schema.time_column()?])
}
