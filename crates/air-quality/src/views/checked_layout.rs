//! Plans the checked views. `series_layout` has one scan for each declared value, divided by series. The checks compare
//! series, so here there is one scan for each parameter, divided by site.

use std::sync::Arc;

use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Expr, ident};
use overlay_air_rules::DAY_S;
use overlay_air_rules::checks::HUMIDITY;
use overlay_core::api::sql_state::SqlError;
use overlay_core::declaration::{Checks, DeclaredValue, Term};
use overlay_core::{TableSchema, readings};
use overlay_engine::series::reduction::Reducer;
use overlay_planner::tables::query_tables::{QueryTable, QueryTables};
use overlay_planner::tables::series_view::{InnerKey, SeriesView};

use super::averaging::{ARGUMENTS, Hourly};
use super::series_layout::{series_views, text};
use super::site_readings::{Input, Label, Layout, is_agency};
use crate::model::calibrations::Calibrations;
use crate::model::layout::shift_s;
use crate::model::lookups::SupportingTables;

/// Defines a view that reduces the rows of each site. The margins are those of [`SeriesView`].
pub fn site_views(
    table: &QueryTable,
    tables: &QueryTables,
    reducer: &dyn Fn(Layout) -> Arc<dyn Reducer>,
    margin_s: i64,
    look_back_s: i64,
) -> Result<Vec<SeriesView>, SqlError> {
    let schema = table.schema();
    let declaration = schema.declaration.as_deref();
    let values = declaration.map_or(&[][..], |declaration| &declaration.values[..]);
    let is_readings = declaration.is_none() && readings::is_table(schema);
    let (lookup, calibrations) = SupportingTables::of(table, tables)?.calibrations.map(Calibrations::lookup).unzip();
    // Only the expressions of these views are used.
    let by_value = series_views(table, tables, Arc::new(Hourly), margin_s)?;
    let site_key = match declaration {
        Some(declaration) => declaration.site.column(),
        None if is_readings => Some("site_id"),
        None => Some("full_aqs_id"),
    };
    let has_monitors = is_readings || declaration.is_some_and(|declaration| declaration.monitor.is_some());
    let may_calibrate = calibrations.is_some() || (is_readings && !is_from_agencies(table));

    let mut parts = Vec::new();
    for members in group_values(values) {
        let first = &by_value[members[0]];
        let is_corrected =
            members.iter().filter_map(|index| values.get(*index)).any(|it| it.checks.correction.is_some());
        let needs_humidity = may_calibrate || is_corrected;
        let mut read = members.clone();
        if needs_humidity {
            read.extend((0..values.len()).filter(|index| is_humidity(&values[*index]) && !members.contains(index)));
        }

        let mut arguments = Arguments::default();
        let mut inputs = Vec::new();
        for index in &read {
            let view = &by_value[*index];
            inputs.push(Input {
                value: arguments.add(expression(view, "value")),
                is_flagged: arguments.add(expression(view, "is_flagged")),
                parameter: arguments.label(expression(view, "parameter")),
                unit: arguments.label(expression(view, "unit")),
                variant: arguments.label(expression(view, "variant")),
                checks: values.get(*index).map_or_else(Checks::default, |value| value.checks.clone()),
                pair: first_channel(values, &read, *index),
                is_auxiliary: !members.contains(index),
            });
        }
        let layout = Layout {
            utc: arguments.add(expression(first, "utc")),
            duration: arguments.add(expression(first, "duration")),
            time_zone: arguments.add(expression(first, "time_zone")),
            source: arguments.label(expression(first, "source")),
            site: arguments.label(if calibrations.is_some() { expression(first, "site_id") } else { text(None) }),
            site_status: arguments.label(expression(first, "site_status")),
            monitor: arguments.label(if has_monitors { expression(first, "monitor_id") } else { text(None) }),
            statistic: arguments.label(expression(first, "statistic")),
            flag: arguments.label(expression(first, "flag")),
            inputs,
            interval_s: declaration.and_then(|declaration| declaration.interval_s),
            is_checked: declaration.is_some_and(|declaration| declaration.is_checked),
            calibrations: calibrations.clone(),
        };

        let parameter = expression(first, "parameter");
        let has_one_parameter = members.iter().all(|index| expression(&by_value[*index], "parameter") == parameter);
        let mut copied = first.copied.clone();
        copied.retain(|(name, _)| match *name {
            "parameter" => has_one_parameter,
            "monitor_id" => !is_readings,
            "unit" | "variant" => false,
            _ => true,
        });
        let mut conditions = first.conditions.clone();
        conditions.retain(|condition| members.iter().all(|index| by_value[*index].conditions.contains(condition)));
        let companion = needs_humidity.then(|| ident("parameter").eq(text(Some(HUMIDITY))));
        // A constant parameter has its humidity in other columns of the same rows.
        let inner_key = parameter.as_literal().is_none().then_some(InnerKey { column: "parameter", companion });
        parts.push(SeriesView {
            keys: site_key.iter().map(|key| ((*key).to_owned(), None)).collect(),
            inner_key,
            conditions,
            copied,
            arguments: arguments.0,
            reducer: reducer(layout),
            margin_s: first.margin_s,
            look_back_s,
            lookups: first.lookups.iter().chain(&lookup).cloned().collect(),
        });
    }
    Ok(parts)
}

/// Returns whether it is known without reading `table` that an agency has checked all of it.
pub fn is_from_agencies(table: &QueryTable) -> bool {
    let schema = table.schema();
    if let Some(declaration) = &schema.declaration {
        return declaration.is_checked;
    }
    if !readings::is_table(schema) {
        return true;
    }
    let Ok(source) = schema.arrow().index_of("source") else { return false };
    table.table.pinned().partitions.iter().all(|partition| {
        let sources = partition.stats.as_ref().and_then(|stats| stats.strings(source));
        sources.is_some_and(|sources| sources.iter().all(|source| is_agency(source)))
    })
}

/// Returns the condition that a reading starts from `first` to `last`, in Unix seconds, or `None` if the time column
/// cannot hold them.
pub fn starts_between(schema: &TableSchema, first: i64, last: i64) -> Option<Expr> {
    let column = &schema.columns[schema.time_column()?];
    let shift_s = schema.declaration.as_ref().map_or(0, |declaration| shift_s(declaration, schema));
    // The time zone is not part of a date.
    let margin_s = if schema.is_time_a_date() { DAY_S } else { 0 };
    let [first, end] = [first - margin_s, last + 1 + margin_s].map(|seconds| {
        let time = ScalarValue::TimestampSecond(Some(seconds + shift_s), Some("UTC".into()));
        time.cast_to(&column.data_type).ok().map(|time| Expr::Literal(time, None))
    });
    Some(ident(&column.name).gt_eq(first?).and(ident(&column.name).lt(end?)))
}

/// Returns the indices of the values that each scan computes. A table without a declaration has one value.
fn group_values(values: &[DeclaredValue]) -> Vec<Vec<usize>> {
    if values.is_empty() || values.iter().any(|value| value.parameter.column().is_some()) {
        return vec![(0..values.len().max(1)).collect()];
    }
    let mut groups = Vec::<Vec<usize>>::new();
    for (index, value) in values.iter().enumerate() {
        match groups.iter_mut().find(|group| values[group[0]].parameter == value.parameter) {
            Some(group) => group.push(index),
            None => groups.push(vec![index]),
        }
    }
    groups
}

fn is_humidity(value: &DeclaredValue) -> bool {
    matches!(&value.parameter, Term::Constant(name) if name == HUMIDITY)
}

/// Returns the position in `read` of the first channel of the pair to which the value `index` belongs, if any.
fn first_channel(values: &[DeclaredValue], read: &[usize], index: usize) -> Option<usize> {
    let value = values.get(index).filter(|value| value.checks.is_channel)?;
    let mut others = read.iter().map(|other| &values[*other]);
    others.position(|other| other.checks.is_channel && other.parameter == value.parameter && other.unit == value.unit)
}

/// Returns the expression for a column of a reading.
fn expression(view: &SeriesView, name: &str) -> Expr {
    let copied = view.copied.iter().map(|(name, expr)| (*name, expr));
    let mut columns = ARGUMENTS.into_iter().zip(&view.arguments).chain(copied);
    columns.find(|(other, _)| *other == name).map_or_else(|| text(None), |(_, expr)| expr.clone())
}

/// The arguments of a reducer. Each is evaluated for every row, so equal ones are shared and constant strings omitted.
#[derive(Default)]
struct Arguments(Vec<Expr>);

impl Arguments {
    fn add(&mut self, expr: Expr) -> usize {
        if let Some(index) = self.0.iter().position(|other| *other == expr) {
            return index;
        }
        self.0.push(expr);
        self.0.len() - 1
    }

    fn label(&mut self, expr: Expr) -> Label {
        if let Some(constant) = expr.as_literal().and_then(ScalarValue::try_as_str) {
            return Label::Constant(constant.map(str::to_owned));
        }
        Label::Argument(self.add(expr))
    }
}
