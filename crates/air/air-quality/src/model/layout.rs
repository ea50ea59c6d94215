//! Describes where the rows of a table have the parts of a reading.
//!
//! Only [`Layout::of`] knows the three kinds of tables: AirNow's observations, the readings of presets, and declared tables.
//! `expr_layout` renders a layout as expressions, and `sql_layout` as SQL.

use overlay_air_rules::units::KnownUnit;
use overlay_air_rules::{DAY_S, HOUR_S};
use overlay_columnar::line_protocol::{DATABASE_TAG, RETENTION_POLICY_TAG};
use overlay_core::api::sql_state::SqlError;
use overlay_core::declaration::{Checks, ColumnKind, Declaration, DeclaredValue, HOLD_COLUMN, STATUS_COLUMN, Term};
use overlay_core::table::ColumnDef;
use overlay_core::{TableSchema, observations, readings};
use overlay_import::SourceTimeZone;

use crate::functions::time_zones;

/// The `source` of observations.
pub const AIRNOW: &str = "airnow";
/// The `source` of a declared table, which is also that of a spec without a preset.
pub const DECLARED_SOURCE: &str = "import";

/// The parts of the readings of one table. A string is the name of a column.
#[derive(Debug, Clone)]
pub struct Layout<'a> {
    pub schema: &'a TableSchema,
    pub source: Source,
    pub site: Term,
    /// Tells the instruments of a site apart.
    pub monitor: Option<&'a str>,
    pub time: &'a ColumnDef,
    /// The seconds from the start of a reading to its stored time.
    pub shift_s: i64,
    pub duration: Duration,
    /// The declared seconds from one reading of a series to the next.
    pub interval_s: Option<u32>,
    /// The [`HOLD_COLUMN`], if the table has it.
    pub hold: Option<&'a str>,
    /// Says whether the values of a row may be used.
    pub validity: Option<&'a str>,
    /// The publisher's name for the statistic of a daily reading, and its qualifier.
    pub statistic: Option<&'a str>,
    pub flag: Option<&'a str>,
    /// The readings that each row has, in order of preference. There is at least one.
    pub values: Vec<Value>,
    /// The publisher's own mean of several hours, and the US AQI of that. The views use neither.
    pub published: Option<(&'a str, &'a str)>,
    /// The properties that a row states of its site.
    pub properties: Properties,
    pub time_zone: SiteTimeZone<'a>,
    /// Whether all instruments are references. Otherwise the source of a row decides.
    pub is_reference: bool,
    /// Whether an import has normalized the names, and removed impossible numbers and rows without a site.
    pub is_normalized: bool,
}

/// The origin of the readings of a row.
#[derive(Debug, Clone)]
pub enum Source {
    /// The column that names a preset.
    Column(&'static str),
    /// A name, followed by the values of some tags. Each tag comes with the text that precedes its value.
    Named { name: String, tags: Vec<(&'static str, &'static str)> },
}

/// The length of a reading in seconds, which is 0 for an instant.
#[derive(Debug, Clone, Copy)]
pub enum Duration {
    Column(&'static str),
    Fixed(i64),
}

/// The way to find the time zone of a row.
#[derive(Debug, Clone, Copy)]
pub enum SiteTimeZone<'a> {
    Column(&'static str),
    AtPosition,
    /// That at the position, or else the [`default_time_zone`].
    Declared(&'a Declaration),
}

/// One of the readings that each row has.
#[derive(Debug, Clone)]
pub struct Value {
    pub definition: DeclaredValue,
    /// Tells apart the values of an instrument that have the same parameter and unit.
    pub variant: Option<Term>,
    /// For a channel, the index of channel A of its pair.
    pub first_channel: Option<usize>,
}

/// The columns of a table that describe a site.
#[derive(Debug, Clone, Default)]
pub struct Properties {
    pub name: Option<String>,
    /// The latitude and the longitude.
    pub position: Option<(String, String)>,
    pub status: Option<String>,
}

/// A part of a declaration that the catalog cannot check is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    #[error("the declared expression {sql} is invalid: {reason}")]
    Expression { sql: String, reason: String },
    #[error("{0}")]
    TimeZone(String),
}

impl From<LayoutError> for SqlError {
    fn from(error: LayoutError) -> SqlError {
        error.to_string().into()
    }
}

impl<'a> Layout<'a> {
    /// Returns the layout of a table, or `None` if it has no air-quality views.
    pub fn of(schema: &'a TableSchema) -> Option<Layout<'a>> {
        if !has_views(schema) {
            return None;
        }
        let time = &schema.columns[schema.time_column()?];
        Some(match schema.declaration.as_deref() {
            Some(declaration) => Layout::declared(schema, time, declaration),
            None if readings::is_table(schema) => Layout::presets(schema, time),
            None => Layout::observations(schema, time),
        })
    }

    fn observations(schema: &'a TableSchema, time: &'a ColumnDef) -> Layout<'a> {
        Layout {
            schema,
            source: Source::Named { name: AIRNOW.to_owned(), tags: Vec::new() },
            site: column("full_aqs_id"),
            monitor: None,
            time,
            shift_s: 0,
            duration: Duration::Fixed(HOUR_S),
            interval_s: None,
            hold: None,
            validity: None,
            statistic: None,
            flag: None,
            // `concentration` is already an average over several hours.
            values: vec![Value::labelled("raw_concentration", None)],
            published: Some(("concentration", "aqi")),
            properties: Properties::standard(),
            time_zone: SiteTimeZone::AtPosition,
            is_reference: true,
            is_normalized: true,
        }
    }

    fn presets(schema: &'a TableSchema, time: &'a ColumnDef) -> Layout<'a> {
        Layout {
            source: Source::Column("source"),
            site: column("site_id"),
            monitor: Some("monitor_id"),
            duration: Duration::Column("duration"),
            validity: Some("valid"),
            statistic: Some("statistic"),
            flag: Some("flag"),
            values: vec![Value::labelled("value", Some(column("variant")))],
            published: None,
            time_zone: SiteTimeZone::Column("time_zone"),
            is_reference: false,
            ..Layout::observations(schema, time)
        }
    }

    fn declared(schema: &'a TableSchema, time: &'a ColumnDef, declaration: &'a Declaration) -> Layout<'a> {
        let duration_s = declaration.duration_s.map_or(if schema.is_time_a_date() { DAY_S } else { 0 }, i64::from);
        let mut tags = vec![(DATABASE_TAG, ":"), (RETENTION_POLICY_TAG, "/")];
        tags.retain(|(tag, _)| is_key(schema, tag));
        let mut values = Vec::new();
        for (index, value) in declaration.values.iter().enumerate() {
            let variant = declaration.variant(value).map(|name| Term::Constant(name.to_owned()));
            values.push(Value { definition: value.clone(), variant, first_channel: declaration.first_channel(index) });
        }
        Layout {
            schema,
            source: Source::Named { name: DECLARED_SOURCE.to_owned(), tags },
            site: declaration.site.clone(),
            monitor: declaration.monitor.as_deref(),
            time,
            shift_s: if declaration.is_end_stamped { duration_s } else { 0 },
            duration: Duration::Fixed(duration_s),
            interval_s: declaration.interval_s,
            hold: ColumnKind::Number.check(schema, HOLD_COLUMN).is_ok().then_some(HOLD_COLUMN),
            validity: None,
            statistic: None,
            flag: None,
            values,
            published: None,
            properties: Properties::of_readings(declaration, schema),
            time_zone: SiteTimeZone::Declared(declaration),
            is_reference: declaration.is_checked,
            is_normalized: false,
        }
    }

    /// Names the source after `table` if it has no name of its own, so that the tables of a network differ.
    pub fn name_source(&mut self, table: &str) {
        if let Source::Named { name, .. } = &mut self.source
            && name == DECLARED_SOURCE
        {
            table.clone_into(name);
        }
    }

    /// Returns the seconds by which the start of a reading may differ from its stored time.
    pub fn time_margin_s(&self) -> i64 {
        // The time zone is not part of a date.
        self.shift_s + if self.schema.is_time_a_date() { DAY_S } else { 0 }
    }
}

impl Source {
    /// Returns the columns on which the source depends.
    pub fn columns(&self) -> Vec<&'static str> {
        match self {
            Source::Column(name) => vec![name],
            Source::Named { tags, .. } => tags.iter().map(|(tag, _)| *tag).collect(),
        }
    }
}

impl Value {
    /// Describes a column whose parameter and unit are in the columns of those names.
    fn labelled(name: &str, variant: Option<Term>) -> Value {
        let definition = DeclaredValue {
            column: name.to_owned(),
            parameter: column("parameter"),
            unit: Some(column("unit")),
            expression: None,
            checks: Checks::default(),
        };
        Value { definition, variant, first_channel: None }
    }

    /// Returns the parameter, unless each row names its own.
    pub fn parameter(&self) -> Option<&str> {
        match &self.definition.parameter {
            Term::Constant(name) => Some(name),
            Term::Column(_) => None,
        }
    }
}

impl Properties {
    /// Returns the columns that describe a site in the readings themselves. The status that devices report counts in
    /// any declaration, because omitting it would publish indoor air.
    pub fn of_readings(declaration: &Declaration, schema: &TableSchema) -> Properties {
        let mut own =
            if declaration.sites.is_some() { Properties::default() } else { Properties::declared(declaration) };
        if own.status.is_none() && ColumnKind::Text.check(schema, STATUS_COLUMN).is_ok() {
            own.status = Some(STATUS_COLUMN.to_owned());
        }
        own
    }

    /// Returns the columns that a declaration names.
    pub(crate) fn declared(declaration: &Declaration) -> Properties {
        Properties {
            name: declaration.site_name.clone(),
            position: declaration.latitude.clone().zip(declaration.longitude.clone()),
            status: declaration.site_status.clone(),
        }
    }

    /// Returns the columns of the name and the position in the tables that Overlay defines.
    pub(crate) fn standard() -> Properties {
        let position = Some(("latitude".to_owned(), "longitude".to_owned()));
        Properties { name: Some("site_name".to_owned()), position, status: None }
    }
}

/// Returns the unit to which the checked views convert a parameter where they can: the first that one of `layouts`
/// declares for it. A table alone keeps its units.
pub fn common_unit<'a>(layouts: impl ExactSizeIterator<Item = &'a Layout<'a>>, parameter: &str) -> Option<KnownUnit> {
    if layouts.len() < 2 {
        return None;
    }
    let value = layouts.flat_map(|layout| &layout.values).find(|value| value.parameter() == Some(parameter))?;
    let Some(Term::Constant(unit)) = &value.definition.unit else { return None };
    KnownUnit::find(unit)
}

/// Returns whether a table has a layout, and therefore the air-quality views.
pub fn has_views(table: &TableSchema) -> bool {
    table.declaration.is_some() || readings::is_table(table) || table.starts_with(&observations::table().columns)
}

/// Returns the remedy for a table without a layout.
pub fn missing_views_message(table: &str) -> String {
    format!("\"{table}\" has no air-quality views until you name its columns with `overlay table declare {table}`")
}

/// Returns the name of the time zone of sites without coordinates.
pub(crate) fn default_time_zone(declaration: &Declaration) -> Result<String, LayoutError> {
    let declared = SourceTimeZone::new(declaration.time_zone.as_deref().unwrap_or("UTC"));
    match declared.map_err(|error| LayoutError::TimeZone(error.to_string()))? {
        SourceTimeZone::Offset(seconds) => {
            time_zones::of_offset(f64::from(seconds) / 3600.0).map_err(LayoutError::TimeZone)
        }
        SourceTimeZone::Named(time_zone) => Ok(time_zone.name().to_owned()),
    }
}

pub(crate) fn is_key(schema: &TableSchema, name: &str) -> bool {
    schema.series_key.iter().any(|key| schema.columns[*key].name == name)
}

fn column(name: &str) -> Term {
    Term::Column(name.to_owned())
}
