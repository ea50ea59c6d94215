//! Renders a [`Layout`] as expressions, for the views that reduce readings to hours and days.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, StringArray, TimestampSecondArray};
use arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Case, Expr, ScalarUDF, cast, ident, lit, try_cast};
use overlay_core::TableSchema;
use overlay_core::api::sql_state::SqlError;
use overlay_core::declaration::Term;
use overlay_core::table::dictionary_type;
use overlay_engine::aggregation::encode_as_integers;

use super::declared_value::value_expr;
use super::layout::{Duration, Layout, Source, Value};
use super::lookups::{local_function, text};
use super::site_columns::{SiteColumns, own_columns};
use crate::functions::call;
use crate::functions::scalar::{WALL_CLOCK_TYPE, instant_type};

/// The parts of the readings of a row. The expressions need no coercion, and strings are dictionaries.
pub struct ExprLayout {
    pub source: Expr,
    pub site_id: Expr,
    /// The site's ID if the table has no monitors.
    pub monitor_id: Expr,
    /// The start, in whole seconds.
    pub utc: Expr,
    pub duration_s: Expr,
    /// A `UInt16`.
    pub hold_s: Option<Expr>,
    pub statistic: Expr,
    pub flag: Expr,
    pub site: SiteColumns,
    /// The time zone of a row if no other table describes its site.
    pub own_time_zone: Expr,
    /// One for each of [`Layout::values`].
    pub values: Vec<ValueExprs>,
}

/// The parts in which the readings of a row differ.
pub struct ValueExprs {
    pub value: Expr,
    pub parameter: Expr,
    pub unit: Expr,
    pub variant: Expr,
    pub is_flagged: Expr,
}

impl ExprLayout {
    /// Renders `layout`. `sites` and `is_flagged` are the functions of the network's lookups, if it has those.
    ///
    /// # Errors
    /// Fails if a declared expression or time zone is invalid.
    pub fn new(
        layout: &Layout<'_>,
        sites: Option<&SiteColumns<ScalarUDF>>,
        is_flagged: Option<&ScalarUDF>,
    ) -> Result<ExprLayout, SqlError> {
        let site_id = term(layout.schema, &layout.site);
        let own = own_columns(layout)?;
        let (utc, site) = start_and_site(layout, &site_id, &own, sites);
        let mut exprs = ExprLayout {
            source: source(&layout.source),
            monitor_id: match layout.monitor {
                Some(name) => term(layout.schema, &Term::Column(name.to_owned())),
                None => site_id.clone(),
            },
            site_id,
            utc,
            duration_s: match layout.duration {
                Duration::Column(name) => ident(name),
                Duration::Fixed(seconds) => lit(seconds),
            },
            hold_s: layout.hold.map(|name| try_cast(ident(name), DataType::UInt16)),
            statistic: layout.statistic.map_or(text(None), ident),
            flag: layout.flag.map_or(text(None), ident),
            site,
            own_time_zone: own.time_zone,
            values: Vec::new(),
        };
        for value in &layout.values {
            exprs.values.push(exprs.value(layout, value, is_flagged)?);
        }
        Ok(exprs)
    }

    fn value(&self, layout: &Layout<'_>, of: &Value, is_flagged: Option<&ScalarUDF>) -> Result<ValueExprs, SqlError> {
        let mut value = value_expr(&of.definition, layout.schema)?;
        if let Some(validity) = layout.validity {
            value = Expr::Case(Case::new(None, vec![(Box::new(ident(validity)), Box::new(value))], None));
        }
        let parameter = usual_name(layout, "parameter_name", &of.definition.parameter);
        let unit = of.definition.unit.as_ref().map_or(text(None), |unit| usual_name(layout, "unit_name", unit));
        let variant = of.variant.as_ref().map_or(text(None), |variant| term(layout.schema, variant));
        let reading = [&self.site_id, &parameter, &self.utc, &self.monitor_id, &variant];
        let is_flagged = is_flagged.map_or(lit(false), |function| function.call(reading.map(Expr::clone).into()));
        Ok(ValueExprs { value, parameter, unit, variant, is_flagged })
    }

    /// Returns the columns of a view that say where a reading is from.
    pub fn origin_columns(&self) -> Vec<(&'static str, Expr)> {
        let SiteColumns { name, latitude, longitude, time_zone, status } = self.site.clone();
        vec![
            ("source", self.source.clone()),
            ("site_id", self.site_id.clone()),
            ("site_name", name),
            ("latitude", latitude),
            ("longitude", longitude),
            ("time_zone", time_zone),
            ("site_status", status),
        ]
    }
}

/// Returns the condition that a reading may start from `first` to `last`, in Unix seconds, or `None` if the time column
/// cannot hold them.
pub fn starts_between(layout: &Layout<'_>, first: i64, last: i64) -> Option<Expr> {
    let margin_s = layout.time_margin_s() - layout.shift_s;
    let [first, end] = [first - margin_s, last + 1 + margin_s].map(|seconds| {
        let time = ScalarValue::TimestampSecond(Some(seconds + layout.shift_s), Some("UTC".into()));
        time.cast_to(&layout.time.data_type).ok().map(lit)
    });
    Some(ident(&layout.time.name).gt_eq(first?).and(ident(&layout.time.name).lt(end?)))
}

/// Returns the start of a reading, and its site at that time. A date is a day in the standard time of the site's last
/// position, because the position of a reading depends on its start.
fn start_and_site(
    layout: &Layout<'_>,
    site_id: &Expr,
    own: &SiteColumns,
    sites: Option<&SiteColumns<ScalarUDF>>,
) -> (Expr, SiteColumns) {
    let site_at = |time: &Expr| sites.map_or_else(|| own.clone(), |sites| sites.at(site_id, time, own.clone()));
    let time = ident(&layout.time.name);
    if !layout.schema.is_time_a_date() {
        let start = earlier_by(whole_seconds(time, &layout.time.data_type), layout.shift_s);
        return (start.clone(), site_at(&start));
    }
    let time_zone = site_at(&lit(ScalarValue::TimestampSecond(None, Some("UTC".into())))).time_zone;
    let midnight = call("from_standard_time", vec![cast(time, WALL_CLOCK_TYPE), time_zone.clone()]);
    let start = earlier_by(midnight, layout.shift_s);
    (start.clone(), SiteColumns { time_zone, ..site_at(&start) })
}

/// Casts a timestamp to seconds. Arrow divides by a variable, which takes ten times as long as dividing by a constant.
fn whole_seconds(time: Expr, data_type: &DataType) -> Expr {
    let kernel = match data_type {
        DataType::Timestamp(TimeUnit::Millisecond, _) => divide::<1_000>,
        DataType::Timestamp(TimeUnit::Microsecond, _) => divide::<1_000_000>,
        DataType::Timestamp(TimeUnit::Nanosecond, _) => divide::<1_000_000_000>,
        _ => return cast(time, instant_type()),
    };
    local_function("whole_seconds", vec![data_type.clone()], instant_type(), kernel).call(vec![time])
}

fn divide<const TICKS: i64>(args: &[ArrayRef]) -> Result<ArrayRef> {
    let seconds: TimestampSecondArray = encode_as_integers(&args[0])?.unary(|time| time / TICKS);
    Ok(Arc::new(seconds.with_timezone("UTC")))
}

fn earlier_by(instant: Expr, seconds: i64) -> Expr {
    if seconds == 0 { instant } else { cast(cast(instant, DataType::Int64) - lit(seconds), instant_type()) }
}

/// Applies the SQL `function` that normalizes a name, unless that has been done.
fn usual_name(layout: &Layout<'_>, function: &str, name: &Term) -> Expr {
    let stored = term(layout.schema, name);
    if layout.is_normalized || name.column().is_none() {
        return stored;
    }
    cast(call(function, vec![stored]), dictionary_type())
}

/// Returns the source of a row. A condition on one with tags is not translated to the table, because pruning by the stored
/// spellings would drop the rows without a tag.
fn source(source: &Source) -> Expr {
    let (prefix, tags) = match source.clone() {
        Source::Column(name) => return ident(name),
        Source::Named { name, tags } if tags.is_empty() => return text(Some(&name)),
        Source::Named { name, tags } => (name, tags),
    };
    let arguments: Vec<Expr> = tags.iter().map(|(tag, _)| cast(ident(*tag), DataType::Utf8)).collect();
    let kernel = move |args: &[ArrayRef]| -> Result<ArrayRef> {
        let mut sources = vec![prefix.clone(); args[0].len()];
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
