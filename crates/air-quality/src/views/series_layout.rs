//! Presents the rows of a table as readings, for `TABLE_hourly` and `TABLE_daily`. `sql_layout` must agree with it.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, StringArray};
use arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Case, Expr, cast, ident, lit};
use overlay_air_rules::names::{parameter_name, unit_name};
use overlay_air_rules::{DAY_S, HOUR_S};
use overlay_core::api::sql_state::SqlError;
use overlay_core::declaration::{Declaration, DeclaredValue, Term};
use overlay_core::table::dictionary_type;
use overlay_core::{TableSchema, readings};
use overlay_engine::series::reduction::{Normalizer, Reducer};
use overlay_planner::tables::query_tables::{QueryTable, QueryTables};
use overlay_planner::tables::series_view::SeriesView;

use super::averaging::ARGUMENTS;
use super::{AIRNOW, SERIES, SITE};
use crate::functions::call;
use crate::functions::scalar::{WALL_CLOCK_TYPE, instant_type};
use crate::model::layout::{DECLARED_SOURCE, duration_s, shift_s, source_tags};
use crate::model::lookups::{FlagRules, SupportingTables, local_function};
use crate::model::site_columns::SiteColumns;
use crate::operations::declare::value_expr;

/// Defines a view that applies `reducer` to the readings of `table`. See [`SeriesView::margin_s`] for `margin_s`.
pub fn series_views(
    table: &QueryTable,
    tables: &QueryTables,
    reducer: Arc<dyn Reducer>,
    margin_s: i64,
) -> Result<Vec<SeriesView>, SqlError> {
    let SupportingTables { rules, sites, .. } = SupportingTables::of(table, tables)?;
    let (rules, is_flagged) = rules.map(FlagRules::lookup).unzip();
    let sites = SiteColumns::new(table.schema(), &sites)?;
    let view = |keys: &[&str], of_reading: &dyn Fn(&str) -> Expr| {
        let column = |name: &str| sites.column(name, of_reading);
        let argument = |name| match (name, &is_flagged) {
            ("is_flagged", Some(is_flagged)) => {
                is_flagged.call(["site_id", "parameter", "utc", "monitor_id", "variant"].map(column).into())
            }
            ("is_flagged", None) => lit(false),
            _ => column(name),
        };
        SeriesView {
            keys: keys.iter().map(|key| ((*key).to_owned(), None)).collect(),
            inner_key: None,
            conditions: Vec::new(),
            copied: SERIES.into_iter().chain(SITE).map(|name| (name, column(name))).collect(),
            arguments: ARGUMENTS.map(argument).into(),
            reducer: Arc::clone(&reducer),
            margin_s,
            look_back_s: 0,
            lookups: rules.iter().chain(&sites.lookups).cloned().collect(),
        }
    };
    let schema = table.schema();
    let Some(declaration) = schema.declaration.as_deref() else {
        return Ok(vec![match readings::is_table(schema) {
            true => view(&SERIES, &readings_column),
            false => view(&["full_aqs_id", "parameter", "unit"], &observations_column),
        }]);
    };

    let declared = Declared { schema, declaration, sites: &sites };
    let part = |value: &DeclaredValue| -> Result<SeriesView, SqlError> {
        let computed = value_expr(value, schema)?;
        let mut part = view(&[], &|name| if name == "value" { computed.clone() } else { declared.column(value, name) });
        let keys = [
            (declaration.site.column(), None),
            (declaration.monitor.as_deref(), None),
            (value.parameter.column(), Some(parameter_name as Normalizer)),
            (value.unit.as_ref().and_then(Term::column), Some(unit_name as Normalizer)),
        ];
        part.keys = keys.into_iter().filter_map(|(key, normalizer)| Some((key?.to_owned(), normalizer))).collect();
        for (tag, _) in source_tags(schema) {
            if part.keys.iter().all(|(key, _)| key.as_str() != tag) {
                part.keys.push((tag.to_owned(), None));
            }
        }
        let required = [&declaration.site, &value.parameter].into_iter().filter_map(Term::column);
        part.conditions = required.map(|name| ident(name).is_not_null()).collect();
        // The time zone is not part of a date.
        part.margin_s += shift_s(declaration, schema) + if schema.is_time_a_date() { DAY_S } else { 0 };
        Ok(part)
    };
    declaration.values.iter().map(part).collect()
}

/// Returns a column of a reading as the views use it. A reading that was marked as invalid may still have its value.
fn readings_column(name: &str) -> Expr {
    match name {
        "value" => only_if(ident("valid"), ident(name)),
        _ => ident(name),
    }
}

/// Returns a column of a reading as an expression over an observation.
fn observations_column(name: &str) -> Expr {
    match name {
        "source" => text(Some(AIRNOW)),
        "site_id" | "monitor_id" => ident("full_aqs_id"),
        "variant" | "statistic" | "flag" => text(None),
        "duration" => lit(HOUR_S),
        // `concentration` is already an average over several hours.
        "value" => ident("raw_concentration"),
        _ => ident(name),
    }
}

/// A declared table, with the expressions that describe the site of a row.
struct Declared<'a> {
    schema: &'a TableSchema,
    declaration: &'a Declaration,
    sites: &'a SiteColumns,
}

impl Declared<'_> {
    /// Returns a column of the reading that a row has for `value`.
    fn column(&self, value: &DeclaredValue, name: &str) -> Expr {
        let Declared { schema, declaration, .. } = *self;
        let normalized = |function, given: &Term| match given {
            Term::Column(_) => cast(call(function, vec![term(schema, given)]), dictionary_type()),
            Term::Constant(constant) => text(Some(constant)),
        };
        match (name, &declaration.monitor) {
            ("source", _) => declared_source(schema),
            ("monitor_id", Some(monitor)) => term(schema, &Term::Column(monitor.clone())),
            ("site_id" | "monitor_id", _) => term(schema, &declaration.site),
            ("parameter", _) => normalized("parameter_name", &value.parameter),
            ("unit", _) => value.unit.as_ref().map_or(text(None), |unit| normalized("unit_name", unit)),
            ("variant", _) => text(declaration.variant(value)),
            ("utc", _) => self.start(),
            ("duration", _) => lit(duration_s(declaration, schema)),
            _ => text(None),
        }
    }

    /// Returns the start of a reading. A date is a day in the site's standard time.
    fn start(&self) -> Expr {
        let time = ident(self.schema.time_column().map_or("", |time| &self.schema.columns[time].name));
        let instant = match self.schema.is_time_a_date() {
            true => {
                let time_zone = self.sites.time_zone_of_dates(term(self.schema, &self.declaration.site));
                call("from_standard_time", vec![cast(time, WALL_CLOCK_TYPE), time_zone])
            }
            false => cast(time, instant_type()),
        };
        match shift_s(self.declaration, self.schema) {
            0 => instant,
            shift => cast(cast(instant, DataType::Int64) - lit(shift), instant_type()),
        }
    }
}

/// Returns the source of a row of a declared table. A condition on it is not translated to the table, because pruning by
/// the stored spellings would drop the rows without a tag.
fn declared_source(schema: &TableSchema) -> Expr {
    let tags = source_tags(schema);
    if tags.is_empty() {
        return text(Some(DECLARED_SOURCE));
    }
    let arguments: Vec<Expr> = tags.iter().map(|(tag, _)| cast(ident(*tag), DataType::Utf8)).collect();
    let kernel = move |args: &[ArrayRef]| -> Result<ArrayRef> {
        let mut sources = vec![DECLARED_SOURCE.to_owned(); args[0].len()];
        for (names, (_, separator)) in args.iter().zip(&tags) {
            for (source, name) in sources.iter_mut().zip(names.as_string::<i32>()) {
                if let Some(name) = name {
                    source.push_str(separator);
                    source.push_str(name);
                }
            }
        }
        Ok(Arc::new(StringArray::from(sources)))
    };
    let function = local_function("source", vec![DataType::Utf8; arguments.len()], DataType::Utf8, kernel);
    cast(function.call(arguments), dictionary_type())
}

/// Returns an ID as a dictionary of strings.
fn term(schema: &TableSchema, term: &Term) -> Expr {
    let is_dictionary =
        |name: &str| schema.arrow().field_with_name(name).is_ok_and(|field| *field.data_type() == dictionary_type());
    match term {
        Term::Column(name) if is_dictionary(name) => ident(name),
        Term::Column(name) => cast(cast(ident(name), DataType::Utf8), dictionary_type()),
        Term::Constant(constant) => text(Some(constant)),
    }
}

pub fn text(text: Option<&str>) -> Expr {
    lit(ScalarValue::Dictionary(Box::new(DataType::Int32), Box::new(text.into())))
}

fn only_if(condition: Expr, value: Expr) -> Expr {
    Expr::Case(Case::new(None, vec![(Box::new(condition), Box::new(value))], None))
}
