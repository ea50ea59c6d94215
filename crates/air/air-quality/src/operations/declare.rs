//! Translates between a [`Declaration`] and the options of `overlay table declare`, and suggests one for a table.

use std::collections::BTreeMap;

use overlay_air_rules::names::{fold, is_known_parameter, parameter_name};
use overlay_air_rules::units::units_of;
use overlay_columnar::line_protocol::{FIELD_SUFFIX, TAG_SUFFIX};
use overlay_core::declaration::{Checks, Declaration, DeclaredValue, SitesTable, Term};
use overlay_core::table::ColumnDef;
use overlay_core::{TableSchema, value_expression};
use overlay_devices::declare::with_compass_points;
use overlay_devices::vocabulary::{self, Quantity, Role};
use overlay_host::shell::Shell;
use overlay_import::ImportSpec;
use overlay_sql::syntax::guards::guard_expression;
use serde::Serialize;

pub use super::declare_error::DeclareError;
use super::declared_checks;
pub use super::declared_checks::{CheckOptions, twin_notes, unpaired_channels};
pub use super::declared_units::Measure;
use super::declared_units::{PLACEHOLDER, constant, default_unit, is_pollutant, validate_unit};
use super::site::parse_position;
pub use super::site_column::Sample;
use super::site_column::{Sites, names_of};
use crate::model::declared_value::check_expression;
pub use crate::model::declared_value::{value_expr, value_sql};
use crate::model::layout::{default_time_zone, has_views};

/// The usual name of the column of statuses, without case and punctuation.
const SITE_STATUS_NAMES: &str = "sitestatus";

/// The options of `overlay table declare`. Unless stated otherwise, they name columns, ignoring case.
#[derive(Debug, Default)]
pub struct Options {
    pub site: Option<String>,
    /// Each is `COLUMN[=PARAMETER[:UNIT]]` or `EXPRESSION [AS NAME]=PARAMETER[:UNIT]`.
    pub values: Vec<String>,
    pub parameter: Option<String>,
    pub unit: Option<String>,
    pub monitor: Option<String>,
    pub site_name: Option<String>,
    pub site_status: Option<String>,
    pub latitude: Option<String>,
    pub longitude: Option<String>,
    /// `TABLE[.COLUMN]`.
    pub sites: Option<String>,
    /// An IANA name or an offset.
    pub time_zone: Option<String>,
    pub duration_s: Option<u32>,
    pub is_end_stamped: bool,
    pub interval_s: Option<u32>,
    pub is_checked: bool,
    pub checks: CheckOptions,
}

impl Options {
    /// Returns the name of the table of sites, if there is one.
    pub fn sites_table(&self) -> Option<&str> {
        self.sites.as_deref().map(|sites| sites.split_once('.').map_or(sites, |(table, _)| table))
    }

    /// Removes the coordinates if they are numbers instead of columns, and returns them in degrees north and east. They
    /// are the position of the only site of the table `name`.
    ///
    /// # Errors
    /// Fails if the numbers are not a position, or if the table has a column of sites.
    pub fn take_position(&mut self, name: &str, schema: &TableSchema) -> Result<Option<[f64; 2]>, DeclareError> {
        let (Some(north), Some(east)) = (&self.latitude, &self.longitude) else { return Ok(None) };
        let is_number =
            |text: &str| text.trim().parse::<f64>().is_ok() && schema.columns.iter().all(|column| column.name != text);
        if !is_number(north) && !is_number(east) {
            return Ok(None);
        }
        let text = format!("{north},{east}");
        let position =
            parse_position(&text).map_err(|reason| DeclareError::InvalidPosition { position: text.clone(), reason })?;
        if self.site.is_some() {
            return Err(DeclareError::SharedPosition { table: name.to_owned(), position: text });
        }
        self.latitude = None;
        self.longitude = None;
        Ok(Some(position))
    }

    /// Returns the declaration of the table `name`. `sites` is the schema of [`Options::sites_table`]. The Leader checks
    /// that the columns exist.
    ///
    /// # Errors
    /// Fails if an option is malformed, or if one that cannot be inferred is missing.
    pub fn declare(
        self,
        name: &str,
        schema: &TableSchema,
        sites: Option<&TableSchema>,
    ) -> Result<Declaration, DeclareError> {
        if self.is_end_stamped && self.duration_s.is_none() {
            return Err(DeclareError::MissingDuration);
        }
        let site_columns = sites.map(names_of).unwrap_or_default();
        let position = vocabulary::position(&site_columns);
        let mut declaration = Declaration {
            values: self.values.iter().map(|value| self.value(value, schema)).collect::<Result<_, _>>()?,
            sites: sites.map(|sites| self.sites_of(sites)).transpose()?,
            site: self.site.map_or(Term::Constant(name.to_owned()), Term::Column),
            monitor: self.monitor,
            site_name: self.site_name.or_else(|| find_role(sites?, Role::SiteName)),
            latitude: self.latitude.or_else(|| Some(position?[0].to_owned())),
            longitude: self.longitude.or_else(|| Some(position?[1].to_owned())),
            time_zone: self.time_zone.or_else(|| imported_time_zone(schema)),
            duration_s: self.duration_s,
            is_end_stamped: self.is_end_stamped,
            interval_s: self.interval_s,
            is_checked: self.is_checked,
            site_status: self.site_status.or_else(|| find(sites?, "sitestatus status")),
            removed: Default::default(),
        };
        if sites.is_some() && declaration.latitude.is_none() && declaration.site_name.is_none() {
            return Err(DeclareError::MissingCoordinates);
        }
        for (table, of_sites) in [(Some(schema), false), (sites, true)] {
            let names = || table.iter().flat_map(|table| &table.columns).map(|column| &column.name);
            for (given, _) in declaration.columns_mut(of_sites) {
                let exact = names().find(|name| *name == given);
                if let Some(name) = exact.or_else(|| names().find(|name| name.eq_ignore_ascii_case(given))) {
                    given.clone_from(name);
                }
            }
        }
        let values = &declaration.values;
        if let Some(repeated) = values.iter().find(|a| values.iter().filter(|b| a.column == b.column).count() > 1) {
            return Err(DeclareError::RepeatedValue(repeated.column.clone()));
        }
        if let Some(before) = &schema.declaration {
            let names = before.values.iter().map(|value| &value.column).chain(&before.removed);
            declaration.removed =
                names.filter(|name| values.iter().all(|value| value.column != **name)).cloned().collect();
            if declaration.latitude.is_none() {
                declaration.removed.extend(before.latitude.clone());
            }
        }
        self.checks.apply(&mut declaration.values, declaration.is_checked)?;
        for value in &declaration.values {
            check_expression(value, schema)?;
        }
        default_time_zone(&declaration)?;
        Ok(declaration)
    }

    fn value(&self, text: &str, schema: &TableSchema) -> Result<DeclaredValue, DeclareError> {
        let (column, meaning) = text.rsplit_once('=').unwrap_or((text, ""));
        let (name, expression) = name_and_expression(column, schema)?;
        let (parameter, unit) = meaning.split_once(':').unwrap_or((meaning, ""));
        // The text of an expression such as `pm10 - pm25` does not state its parameter.
        let named = if expression.is_none() || is_word(&name) { meaning_of(&name, schema) } else { None };
        let (named_parameter, named_unit) = named.unzip();
        let parameter = match (parameter.trim(), &self.parameter) {
            ("", Some(column)) => Term::Column(column.clone()),
            ("", None) => {
                Term::Constant(named_parameter.ok_or_else(|| DeclareError::MissingParameter(column.to_owned()))?)
            }
            (name, _) => Term::Constant(parameter_name(name)),
        };
        let stated = constant(Some(&parameter));
        let unit = match (unit.trim(), &self.unit, &parameter) {
            ("", Some(column), _) => Some(Term::Column(column.clone())),
            ("", None, Term::Column(_)) => return Err(DeclareError::MissingUnitColumn(column.to_owned())),
            ("", None, Term::Constant(_)) => match named_unit.flatten().or(default_unit(stated)) {
                Some(PLACEHOLDER) if !is_known_parameter(stated) => None,
                Some(PLACEHOLDER) => {
                    return Err(DeclareError::MissingUnit { column: column.to_owned(), parameter: stated.to_owned() });
                }
                Some(unit) => Some(Term::Constant(validate_unit(column, stated, unit)?)),
                None => None,
            },
            (unit, ..) => Some(Term::Constant(validate_unit(column, stated, unit)?)),
        };
        let value = DeclaredValue { column: name, parameter, unit, expression, checks: Checks::default() };
        Ok(with_compass_points(value, schema))
    }

    fn sites_of(&self, schema: &TableSchema) -> Result<SitesTable, DeclareError> {
        let table = self.sites_table().unwrap_or_default().to_owned();
        let stated = self.sites.as_deref().and_then(|sites| Some(sites.split_once('.')?.1.to_owned()));
        let site =
            stated.or_else(|| find(schema, &fold(self.site.as_ref()?))).or_else(|| find_role(schema, Role::Site));
        let site = site.ok_or_else(|| DeclareError::MissingSiteIds(table.clone()))?;
        Ok(SitesTable { table, site })
    }
}

/// Returns the parameter, and possibly the unit or [`PLACEHOLDER`], that `name` has beside the columns of a table.
fn meaning_of(name: &str, schema: &TableSchema) -> Option<(String, Option<&'static str>)> {
    let names = [names_of(schema), vec![name]].concat();
    match vocabulary::quantities(&names).iter().find(|quantity| quantity.name == name) {
        Some(quantity) => Some((quantity.parameter.to_owned(), unit_of(quantity))),
        // The operator has said that it is a measurement, so even `no` and `pm25_max` are.
        None => {
            let first_word = name.split('_').next().unwrap_or(name);
            let known = [name, first_word].into_iter().find(|word| is_known_parameter(word))?;
            Some((parameter_name(known), None))
        }
    }
}

fn unit_of(quantity: &Quantity<'_>) -> Option<&'static str> {
    quantity.unit.or(quantity.needs_unit.then_some(PLACEHOLDER))
}

/// Interprets `COLUMN` or `EXPRESSION [AS NAME]`. By default, an expression is named by its text without quotes.
fn name_and_expression(text: &str, schema: &TableSchema) -> Result<(String, Option<String>), DeclareError> {
    let columns: Vec<&str> = schema.columns.iter().map(|column| column.name.as_str()).collect();
    if is_word(text) || columns.iter().any(|name| name.eq_ignore_ascii_case(text)) {
        return Ok((text.to_owned(), None));
    }
    let text = text.trim();
    let (sql, name) = match text.to_ascii_lowercase().rfind(" as ") {
        Some(start) if is_word(&text[start + 4..]) => (&text[..start], Some(&text[start + 4..])),
        _ => (text, None),
    };
    let sql = value_expression::quote_columns(sql, &columns)
        .map_err(|reason| DeclareError::MalformedExpression { text: text.to_owned(), reason })?;
    // The guards are stored, because the views, `overlay flag` and the console each evaluate the text.
    let sql = guard_expression(&sql).unwrap_or(sql);
    Ok((name.map_or_else(|| value_expression::default_name(&sql), str::to_owned), Some(sql)))
}

fn is_word(text: &str) -> bool {
    text.chars().all(|character| character.is_alphanumeric() || character == '_' || character == '.')
}

/// Returns the argument of `--value` that declares `value`.
fn value_argument(value: &DeclaredValue) -> String {
    let source = match &value.expression {
        Some(sql) if value.column == value_expression::default_name(sql) => sql.clone(),
        Some(sql) => format!("{sql} AS {}", value.column),
        None => value.column.clone(),
    };
    let meaning = format!("{}:{}", constant(Some(&value.parameter)), constant(value.unit.as_ref()));
    match meaning.trim_end_matches(':') {
        "" if !source.contains('=') => source,
        meaning => format!("{source}={meaning}"),
    }
}

/// Like [`value_argument`], but for a suggested value, whose name implies all that is known about it.
fn suggested_argument(value: &DeclaredValue) -> String {
    // The reader should see that `pm10` is taken for PM1.
    let alone = vocabulary::quantities(&[&value.column]).pop();
    let is_obvious = alone.is_some_and(|alone| alone.parameter == constant(Some(&value.parameter)));
    let is_implied = (is_obvious || value.parameter.column().is_some()) && !lacks_unit(value);
    if is_implied && !value.column.contains('=') { value.column.clone() } else { value_argument(value) }
}

/// Returns the arguments of `overlay` that make this declaration, quoted for a shell.
pub fn command(table: &str, declaration: &Declaration) -> String {
    command_with(table, declaration, value_argument)
}

fn command_with(table: &str, declaration: &Declaration, argument_of: fn(&DeclaredValue) -> String) -> String {
    let Declaration { site, monitor, values, sites, site_name, latitude, longitude, time_zone, .. } = declaration;
    let mut options = vec![("site", site.column().map(str::to_owned)), ("monitor", monitor.clone())];
    options.extend(values.iter().map(|value| ("value", Some(argument_of(value)))));
    options.extend(declared_checks::options(values).into_iter().map(|(name, argument)| (name, Some(argument))));
    options.extend([
        ("parameter", values.iter().find_map(|value| value.parameter.column()).map(str::to_owned)),
        ("unit", values.iter().find_map(|value| value.unit.as_ref()?.column()).map(str::to_owned)),
        ("sites", sites.as_ref().map(|sites| format!("{}.{}", sites.table, sites.site))),
        ("site-name", site_name.clone()),
        ("site-status", declaration.site_status.clone()),
        ("latitude", latitude.clone()),
        ("longitude", longitude.clone()),
        ("time-zone", time_zone.clone()),
        ("duration", declaration.duration_s.map(|seconds| format!("{seconds}s"))),
        ("interval", declaration.interval_s.map(|seconds| format!("{seconds}s"))),
        ("stamp", declaration.is_end_stamped.then(|| "end".to_owned())),
    ]);
    let options =
        options.into_iter().filter_map(|(name, value)| Some(format!(" --{name} {}", Shell::current().quote(&value?))));
    let checked = if declaration.is_checked { " --checked" } else { "" };
    format!("table declare {table}{}{checked}", options.collect::<String>())
}

/// Returns the [`command`] that a table's columns and rows suggest, unless it has views or seems to hold other data.
pub fn suggest(table: &str, schema: &TableSchema, sample: &Sample) -> Option<Suggestion> {
    let declaration = suggested_declaration(table, schema, sample)?;
    let mut instruction = "";
    if has_placeholder(&declaration) {
        instruction = " (replace each UNIT with the column's unit, such as PPB, PPM, UG/M3 or MM/H)";
    }
    Some(Suggestion { command: command_with(table, &declaration, suggested_argument), instruction })
}

/// A suggested command.
#[derive(Debug)]
pub struct Suggestion {
    /// The arguments of `overlay`. A unit that the names do not tell is the word `UNIT`.
    pub command: String,
    /// A space and a remark in parentheses if the command must be edited, and otherwise empty.
    pub instruction: &'static str,
}

/// A suggested value, and the units from which a user may choose.
#[derive(Debug, Serialize)]
pub struct UnitChoice {
    pub column: String,
    /// Empty if a column has it.
    pub parameter: String,
    /// Empty if the name of the column does not tell it.
    pub unit: String,
    pub units: Vec<&'static str>,
    /// Whether the declaration fails without a unit.
    pub is_required: bool,
}

/// Returns the declaration that the command of [`suggest`] makes. Complete it with [`choose_units`].
///
/// # Errors
/// Fails if there is no suggestion, or as [`check_site`] does.
pub fn accept_suggestion(table: &str, schema: &TableSchema, sample: &Sample) -> Result<Declaration, DeclareError> {
    let Some(declaration) = suggested_declaration(table, schema, sample) else {
        return Err(DeclareError::NoSuggestion { table: table.to_owned(), advice: advice(table, schema, sample) });
    };
    check_site(&declaration, schema, sample)?;
    Ok(Declaration { time_zone: imported_time_zone(schema), ..declaration })
}

/// Returns the choices for the values of a suggestion, except those whose unit is in a column.
pub fn unit_choices(declaration: &Declaration) -> Vec<UnitChoice> {
    let mut choices = Vec::new();
    for value in declaration.values.iter().filter(|value| value.unit.as_ref().and_then(Term::column).is_none()) {
        let Measure { parameter, unit } = Measure::of(value);
        let is_required = lacks_unit(value);
        // A gas has the units of any pollutant.
        let units = units_of(if parameter.is_empty() { "NO2" } else { &parameter });
        let unit = if is_required { String::new() } else { unit };
        choices.push(UnitChoice { column: value.column.clone(), parameter, unit, units, is_required });
    }
    choices
}

/// Gives the values of a suggestion the `units`, whose keys are their columns.
///
/// # Errors
/// Fails if a key is not a value, if a unit does not fit its parameter, or if a value still lacks a required one.
pub fn choose_units(declaration: &mut Declaration, units: &BTreeMap<String, String>) -> Result<(), DeclareError> {
    for (column, unit) in units {
        let value = declaration.values.iter_mut().find(|value| value.column == *column);
        let value = value.ok_or_else(|| DeclareError::NotSuggested(column.clone()))?;
        value.unit = Some(Term::Constant(validate_unit(column, constant(Some(&value.parameter)), unit)?));
    }
    match declaration.values.iter().find(|value| lacks_unit(value)) {
        Some(value) => Err(DeclareError::UnchosenUnit(value.column.clone())),
        None => Ok(()),
    }
}

/// Checks that a declaration without a column of sites does not merge several.
///
/// # Errors
/// Fails if the rows seem to be of several sites.
pub fn check_site(declaration: &Declaration, schema: &TableSchema, sample: &Sample) -> Result<(), DeclareError> {
    if declaration.site.column().is_some() {
        return Ok(());
    }
    match sample.sites(declaration, schema) {
        Sites::One(_) => Ok(()),
        Sites::Several(column) => Err(DeclareError::MissingSite(Shell::current().quote(&column))),
        Sites::Unidentified => Err(DeclareError::UnidentifiedSites),
    }
}

fn has_placeholder(declaration: &Declaration) -> bool {
    declaration.values.iter().any(lacks_unit)
}

fn lacks_unit(value: &DeclaredValue) -> bool {
    constant(value.unit.as_ref()) == PLACEHOLDER
}

fn imported_time_zone(schema: &TableSchema) -> Option<String> {
    ImportSpec::from_toml(schema.reader_options.get("")?).ok()?.time_zone
}

fn suggested_declaration(table: &str, schema: &TableSchema, sample: &Sample) -> Option<Declaration> {
    if has_views(schema) {
        return None;
    }
    let names = names_of(schema);
    let mut candidates = Vec::new();
    let mut has_pollutant = false;
    for quantity in vocabulary::quantities(&names) {
        let unit = unit_of(&quantity).or(default_unit(quantity.parameter));
        let value = DeclaredValue {
            column: quantity.name.to_owned(),
            parameter: Term::Constant(quantity.parameter.to_owned()),
            unit: unit.map(|unit| Term::Constant(unit.to_owned())),
            expression: None,
            checks: Checks::default(),
        };
        let value = with_compass_points(value, schema);
        let is_numeric =
            schema.columns.iter().any(|column| column.name == value.column && column.data_type.is_numeric());
        if is_numeric || value.expression.is_some() {
            has_pollutant |= is_pollutant(quantity.parameter);
            candidates.push(value);
        }
    }
    // In a copy of AirNow observations, `concentration` is the NowCast, and the names of sites are not unique.
    let is_airnow = !has_pollutant && ["fullaqsid", "rawconcentration"].iter().all(|name| find(schema, name).is_some());
    let mut values = declared_checks::main_values(&candidates);
    values.sort_by_key(|value| names.iter().position(|name| *name == value.column));
    if !has_pollutant {
        let unit = Some(find_role(schema, Role::Unit).map_or(Term::Constant(PLACEHOLDER.to_owned()), Term::Column));
        let parameter = Term::Column(find_role(schema, Role::Parameter)?);
        let column = if is_airnow { find(schema, "rawconcentration") } else { find_role(schema, Role::Value) }?;
        values = vec![DeclaredValue { column, parameter, unit, expression: None, checks: Checks::default() }];
    }
    let position = vocabulary::position(&names);
    let (latitude, longitude) = position.map(|[north, east]| (north.to_owned(), east.to_owned())).unzip();
    let mut declaration = Declaration {
        site_name: None,
        site: Term::Constant(table.to_owned()),
        monitor: None,
        values,
        sites: None,
        latitude,
        longitude,
        time_zone: None,
        duration_s: is_airnow.then_some(3600),
        is_end_stamped: false,
        interval_s: None,
        is_checked: is_airnow,
        site_status: find(schema, SITE_STATUS_NAMES),
        removed: Default::default(),
    };
    let site = match sample.sites(&declaration, schema) {
        _ if is_airnow => find(schema, "fullaqsid"),
        Sites::One(column) => column,
        Sites::Several(column) => Some(column),
        Sites::Unidentified => None,
    };
    declaration.site_name = find_role(schema, Role::SiteName).filter(|name| Some(name) != site.as_ref());
    if let Some(site) = site {
        declaration.site = Term::Column(site);
    }
    declaration.check(schema).is_ok().then_some(declaration)
}

/// Returns what to do about a table that has no declaration.
pub fn advice(table: &str, schema: &TableSchema, sample: &Sample) -> String {
    match suggest(table, schema, sample) {
        Some(Suggestion { command, instruction }) => format!("its columns suggest{instruction}: overlay {command}"),
        None if has_views(schema) => "it has the air-quality views without one".to_owned(),
        None => format!("make one as in: overlay table declare {table} --site COLUMN --value COLUMN=PM2.5:UG/M3"),
    }
}

/// Describes how the views interpret the times of a declared table. `is_placed` says that an edit gives its site a
/// position.
pub fn assumptions(declaration: &Declaration, schema: &TableSchema, is_placed: bool) -> String {
    let time_zone = declaration.time_zone.as_deref().unwrap_or("UTC");
    let days = if is_placed || declaration.latitude.is_some() {
        format!("Days are in the standard time at a site's coordinates, or else in that of {time_zone}.")
    } else {
        format!("Days are in the standard time of {time_zone}; --time-zone or coordinates change that.")
    };
    let time = schema.time_column().map(|time| &schema.columns[time]);
    match time.filter(|time| matches!(time.data_type, arrow::datatypes::DataType::Timestamp(_, None))) {
        Some(ColumnDef { name, .. }) => {
            format!("{days} The column {name} is read as UTC; import local times with --time-zone.")
        }
        None => days,
    }
}

/// Returns a warning for each column in which readings escape the views of the table `name`. Line protocol adds one when
/// the site, a value or its parameter arrives as a tag after it was a field, or the reverse.
pub fn unread_columns(name: &str, schema: &TableSchema) -> Vec<String> {
    let Some(declaration) = schema.declaration.as_deref() else { return Vec::new() };
    let mut declared = Vec::from_iter(declaration.site.column());
    let expressions = declaration.values.iter().filter_map(|value| value.expression.as_deref());
    let operands: Vec<String> =
        expressions.flat_map(|sql| value_expression::columns(sql).unwrap_or_default()).collect();
    declared.extend(operands.iter().map(String::as_str));
    for value in &declaration.values {
        declared.extend(value.expression.is_none().then_some(value.column.as_str()));
        declared.extend(value.parameter.column());
    }
    let mut warnings = Vec::new();
    for column in &schema.columns {
        let unread = column.name.as_str();
        if declared.contains(&unread) {
            continue;
        }
        if let Some(read) = declared.iter().find(|read| name_in_line(read) == name_in_line(unread)) {
            warnings.push(format!("the views of {name} omit readings that have {unread:?} instead of {read:?}"));
        }
    }
    warnings
}

fn name_in_line(column: &str) -> &str {
    column.strip_suffix(TAG_SUFFIX).or(column.strip_suffix(FIELD_SUFFIX)).unwrap_or(column)
}

fn find_role(schema: &TableSchema, role: Role) -> Option<String> {
    role.find(&names_of(schema)).map(str::to_owned)
}

/// Returns the column that has the first of `names`.
fn find(schema: &TableSchema, names: &str) -> Option<String> {
    let found = names.split(' ').find_map(|name| schema.columns.iter().find(|column| fold(&column.name) == name));
    found.map(|column| column.name.clone())
}
