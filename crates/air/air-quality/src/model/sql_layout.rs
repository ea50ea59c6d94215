//! Renders a [`Layout`] as SQL, for the views of sites, for `overlay flag` and for the console. SQL lets the nodes aggregate
//! their own rows, so these statements work on a table of any size.

use arrow::datatypes::DataType;
use overlay_core::declaration::Term;
use overlay_core::quote::{identifier, literal};
use overlay_core::{TableSchema, flags};

use super::declared_value::{check_expression, value_sql};
use super::layout::{Layout, LayoutError, SiteTimeZone, Source, Value, default_time_zone};
use super::site_columns::SiteColumns;
use super::site_tables::{SiteTable, present};
use crate::sql_text::{as_instant, unix_seconds};

/// The parts of the readings of a row, as SQL.
pub struct SqlLayout<'a> {
    pub layout: Layout<'a>,
    /// The quoted names of the table and of its time column.
    pub table: String,
    pub time: String,
    /// Selects the rows that are readings.
    pub condition: String,
    pub source: String,
    pub site_id: String,
    /// The properties that a row states of its site. The status is NULL if it is blank.
    pub site: SiteColumns<String>,
    /// The join that [`Self::start`] needs. It is empty unless the times are dates, whose start depends on the site.
    pub join: String,
    /// One for each of [`Layout::values`].
    pub values: Vec<ValueSql>,
}

/// The parts in which the readings of a row differ.
pub struct ValueSql {
    pub value: String,
    /// The condition that excludes NaN and infinity, if the value can be those.
    pub is_finite: Option<String>,
    pub parameter: String,
    pub unit: String,
    pub variant: String,
}

impl<'a> SqlLayout<'a> {
    /// Renders the `layout` of the table `name`. `sites` are the tables that describe its sites.
    ///
    /// # Errors
    /// Fails if a declared expression or time zone is invalid.
    pub fn render(name: &str, layout: Layout<'a>, sites: &[SiteTable]) -> Result<SqlLayout<'a>, LayoutError> {
        let site_id = match layout.site.column() {
            Some(column) if layout.is_normalized => identifier(column),
            _ => term(&layout.site),
        };
        let condition = match layout.site.column() {
            Some(column) if !layout.is_normalized => format!("{} IS NOT NULL", identifier(column)),
            _ => "true".to_owned(),
        };
        let mut join = String::new();
        if layout.schema.is_time_a_date() && !sites.is_empty() {
            // The names have spaces so that they do not hide the columns of the reading.
            join = format!(
                r#"LEFT JOIN (
                    SELECT site_id AS "site id", time_zone_at(latitude, longitude) AS "site time zone" FROM ({}) AS present
                ) AS "all sites" ON "site id" = {site_id}"#,
                present(sites)
            );
        }
        Ok(SqlLayout {
            table: identifier(name),
            time: identifier(&layout.time.name),
            condition,
            source: source(&layout.source),
            site_id,
            site: own_site(&layout)?,
            join,
            values: layout.values.iter().map(|value| ValueSql::new(&layout, value)).collect::<Result<_, _>>()?,
            layout,
        })
    }

    /// Returns the stored columns that describe a series and its site, separated by commas and each followed by one. Nodes
    /// can group by them.
    pub fn series_columns(&self) -> String {
        let Layout { source, site, validity, values, properties, time_zone, .. } = &self.layout;
        let mut names: Vec<&str> = source.columns();
        names.extend(site.column().into_iter().chain(*validity));
        names.extend(values.iter().filter_map(|value| value.definition.parameter.column()));
        names.extend(properties.name.as_deref().into_iter().chain(properties.status.as_deref()));
        if let Some((north, east)) = &properties.position {
            names.extend([north.as_str(), east.as_str()]);
        }
        if let SiteTimeZone::Column(name) = time_zone {
            names.push(name);
        }
        names.sort_unstable();
        names.dedup();
        names.into_iter().map(|name| identifier(name) + ", ").collect()
    }

    /// Returns the query of the [readings](Self::readings) of one site.
    pub fn readings_of(&self, site: &str, skips_lost: bool) -> String {
        let SqlLayout { table, site_id, time, .. } = self;
        let mut selected = format!("{site_id} = {}", literal(site));
        if skips_lost {
            selected += &format!(" AND skip_lost(to_unixtime({time}))");
        }
        self.readings(table, &selected)
    }

    /// Returns the query of the readings of the `selected` rows of `table`: `source`, `site_id`, `start_s` in Unix seconds,
    /// `parameter`, `is_valid`, `monitor_id` and `variant`.
    pub fn readings(&self, table: &str, selected: &str) -> String {
        let SqlLayout { layout, time, condition, source, site_id, join, .. } = self;
        format!(
            "SELECT {source} AS source, {site_id} AS site_id, to_unixtime({start}) AS start_s, {parameter} AS parameter,
                {is_valid} AND {has_value} AS is_valid, {monitor_id}::text AS monitor_id, {variant} AS variant
            FROM {positions} {table} {join} WHERE {condition} AND {selected}",
            start = self.start(time),
            parameter = self.for_each_value(|_, value| value.parameter.clone()),
            is_valid = self.is_valid(),
            has_value = self.for_each_value(|_, value| value.has_value()),
            monitor_id = layout.monitor.map_or_else(|| site_id.clone(), identifier),
            variant = self.for_each_value(|_, value| value.variant.clone()),
            positions = self.positions(),
        )
    }

    /// Returns a subquery with at least the rows that a rule in the table `rules` covers. It compares stored columns, so
    /// that the scan skips the other sites and times.
    pub(crate) fn rows_within_flags(&self, rules: &str, schema: &TableSchema) -> String {
        let SqlLayout { layout, table, time, .. } = self;
        let site_field = layout.site.column().and_then(|name| layout.schema.arrow().field_with_name(name).ok());
        let (rule_site, site) = match site_field {
            Some(field) if field.data_type().is_signed_integer() => {
                ("TRY_CAST(site_id::text AS bigint)", identifier(field.name()))
            }
            _ => ("site_id::text", self.site_id.clone()),
        };
        let mut columns = format!(r#"{rule_site} AS "rule site""#);
        let mut condition = format!(r#""rule site" = {site}"#);
        if let DataType::Timestamp(_, time_zone) = &layout.time.data_type {
            let clock = if time_zone.is_some() { "" } else { " AT TIME ZONE 'UTC'" };
            for (name, alias, unlimited_s) in [("from_utc", "rule from", "-1e12"), ("to_utc", "rule to", "1e12")] {
                let seconds = format!("{} + {}", rule_bound(schema, name), layout.shift_s);
                columns += &format!(r#", to_timestamp(coalesce({seconds}, {unlimited_s})){clock} AS "{alias}""#);
            }
            // The planner passes on the keys of many rules only if these have a condition of their own.
            condition += &format!(r#" AND "rule from" < "rule to" AND "rule from" <= {time} AND {time} < "rule to""#);
        }
        format!(
            r#"(SELECT * FROM {table} WHERE EXISTS (
                SELECT 1 FROM (SELECT {columns} FROM {}) AS "all rules" WHERE {condition}
            )) AS {table}"#,
            identifier(rules)
        )
    }

    /// Returns the condition that the values of a row may be used.
    pub fn is_valid(&self) -> String {
        self.layout.validity.map_or("true".to_owned(), identifier)
    }

    /// Returns the start of a join that repeats a row for each of its values. The rows must be on the right, because the
    /// join holds its left side in memory and emits a batch for each row of it.
    pub fn positions(&self) -> String {
        match self.values.len() {
            1 => String::new(),
            count => format!(r#"generate_series(1, {count}) AS "all values"("value position") CROSS JOIN"#),
        }
    }

    /// Returns the `part` of the value that belongs to a row of [`Self::positions`]. `part` also gets the value's index.
    pub fn for_each_value(&self, part: impl Fn(usize, &ValueSql) -> String) -> String {
        if let [only] = &self.values[..] {
            return part(0, only);
        }
        let mut branches = String::new();
        for (index, value) in self.values.iter().enumerate() {
            branches += &format!("WHEN {} THEN {} ", index + 1, part(index, value));
        }
        format!(r#"CASE "value position" {branches}END"#)
    }

    /// Converts a value of the time column to the start of its reading. It needs [`Self::join`].
    pub fn start(&self, time: &str) -> String {
        if self.layout.is_normalized {
            return time.to_owned();
        }
        let own = &self.site.time_zone;
        let instant = if !self.layout.schema.is_time_a_date() {
            as_instant(time, &self.layout.time.data_type)
        } else if self.join.is_empty() {
            format!("from_standard_time({time}, {own})")
        } else {
            format!(r#"from_standard_time({time}, coalesce("site time zone", {own}::text))"#)
        };
        format!("to_timestamp_seconds(to_unixtime({instant}) - {})", self.layout.shift_s)
    }
}

impl ValueSql {
    fn new(layout: &Layout<'_>, Value { definition, variant, .. }: &Value) -> Result<ValueSql, LayoutError> {
        check_expression(definition, layout.schema)?;
        let value = value_sql(definition);
        let field = layout.schema.arrow().field_with_name(&definition.column);
        let is_float = definition.expression.is_some() || field.is_ok_and(|field| field.data_type().is_floating());
        Ok(ValueSql {
            is_finite: (is_float && !layout.is_normalized).then(|| format!("{value} BETWEEN -1e308 AND 1e308")),
            value,
            parameter: usual_name(layout, "parameter_name", &definition.parameter),
            unit: definition
                .unit
                .as_ref()
                .map_or("NULL::text".to_owned(), |unit| usual_name(layout, "unit_name", unit)),
            variant: variant.as_ref().map_or("NULL::text".to_owned(), term),
        })
    }

    /// Returns the condition that the value is a finite number.
    pub fn has_value(&self) -> String {
        self.is_finite.clone().unwrap_or_else(|| format!("{} IS NOT NULL", self.value))
    }
}

fn own_site(layout: &Layout<'_>) -> Result<SiteColumns<String>, LayoutError> {
    let [name, mut latitude, mut longitude, status] = layout.properties.sql();
    if layout.is_normalized
        && let Some((north, east)) = &layout.properties.position
    {
        latitude = identifier(north);
        longitude = identifier(east);
    }
    let at_position = format!("time_zone_at({latitude}, {longitude})");
    let time_zone = match layout.time_zone {
        SiteTimeZone::Column(name) => identifier(name),
        SiteTimeZone::AtPosition => at_position,
        SiteTimeZone::Declared(declaration) => {
            format!("coalesce({at_position}, {})", literal(&default_time_zone(declaration)?))
        }
    };
    Ok(SiteColumns { name, latitude, longitude, time_zone, status })
}

fn source(source: &Source) -> String {
    match source {
        Source::Column(name) => identifier(name),
        Source::Named { name, tags } => {
            let mut sql = literal(name);
            for (tag, separator) in tags {
                sql = format!("({sql} || coalesce({} || {}::text, ''))", literal(separator), identifier(tag));
            }
            sql
        }
    }
}

fn term(term: &Term) -> String {
    match term {
        Term::Column(name) => format!("({}::text)", identifier(name)),
        Term::Constant(constant) => literal(constant),
    }
}

/// Applies the SQL `function` that normalizes a name, unless that has been done.
fn usual_name(layout: &Layout<'_>, function: &str, name: &Term) -> String {
    if layout.is_normalized || name.column().is_none() { term(name) } else { format!("{function}({})", term(name)) }
}

/// Returns the condition that a rule in the table `rules` covers a row of [`SqlLayout::readings`] that is named `reading`.
pub(crate) fn is_flagged(rules: &str, schema: &TableSchema) -> String {
    let mut channel = String::new();
    let mut is_channel = "";
    if schema.columns.iter().any(|column| column.name == flags::CHANNEL) {
        channel = format!(r#", {}::text AS "flag channel""#, flags::CHANNEL);
        is_channel = r#"AND ("flag channel" IS NULL OR "flag channel" = reading.monitor_id OR "flag channel" = reading.variant
            OR "flag channel" = reading.variant::text || '_a')"#;
    }
    let mut only_exclusions = String::new();
    if schema.columns.iter().any(|column| column.name == flags::ACTION) {
        only_exclusions = format!(" WHERE coalesce({}::text, '') <> '{}'", flags::ACTION, flags::CONFIRM);
    }
    // The names have spaces so that they do not hide the columns of the reading.
    format!(
        r#"EXISTS (
            SELECT 1 FROM (
                SELECT site_id::text AS "flag site", parameter_name(parameter::text) AS "flag parameter",
                    {} AS "flag from", {} AS "flag to"{channel}
                FROM {}{only_exclusions}
            ) AS "all flags"
            WHERE "flag site" = reading.site_id::text {is_channel}
                AND ("flag parameter" IS NULL OR "flag parameter" = parameter_name(reading.parameter)) AND {}
        )"#,
        rule_bound(schema, "from_utc"),
        rule_bound(schema, "to_utc"),
        identifier(rules),
        is_in_range("reading.start_s", r#""flag from""#, r#""flag to""#),
    )
}

/// Returns the column `name` of a table of rules in Unix seconds.
fn rule_bound(schema: &TableSchema, name: &str) -> String {
    schema.columns.iter().find(|column| column.name == name).map_or(String::new(), unix_seconds)
}

/// Returns the condition that a reading starts in the range of a rule. The arguments are SQL for Unix seconds.
pub fn is_in_range(start_s: &str, from_s: &str, to_s: &str) -> String {
    format!("({from_s} IS NULL OR {from_s} <= {start_s}) AND ({to_s} IS NULL OR {start_s} < {to_s})")
}
