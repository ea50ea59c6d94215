//! Makes the flags of a network available to the expressions of its views.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{DataType, TimestampSecondType};
use datafusion::common::{Result, ScalarValue, internal_datafusion_err};
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarUDF, Volatility, cast, create_udf, ident, lit};
use overlay_air_rules::names::parameter_name;
use overlay_core::flags;
use overlay_core::table::dictionary_type;
use overlay_engine::series::reduction::LookupTarget;
use overlay_planner::tables::query_tables::QueryTable;
use overlay_planner::tables::series_view::Lookup;

use crate::functions::scalar::{Strings, column_or_scalar, instant_type};

/// Creates a function that is not registered, and therefore is never sent to another node.
pub fn local_function(
    name: &str,
    arguments: Vec<DataType>,
    returns: DataType,
    kernel: impl Fn(&[ArrayRef]) -> Result<ArrayRef> + Send + Sync + 'static,
) -> ScalarUDF {
    let invoke = move |args: &[ColumnarValue]| column_or_scalar(kernel(&ColumnarValue::values_to_arrays(args)?)?, args);
    create_udf(name, arguments, returns, Volatility::Volatile, Arc::new(invoke))
}

/// Returns a constant of the type that the views use for strings.
pub fn text(text: Option<&str>) -> Expr {
    lit(ScalarValue::Dictionary(Box::new(DataType::Int32), Box::new(text.into())))
}

/// Returns the content of a lookup, which the operator loads before it evaluates any expression.
pub fn loaded<T>(lookup: &OnceLock<T>) -> Result<&T> {
    lookup.get().ok_or_else(|| internal_datafusion_err!("a lookup was used before it was loaded"))
}

/// The rules of a table by site.
#[derive(Debug, Default)]
pub struct FlagRules(OnceLock<HashMap<String, HashMap<Scope, Times>>>);

/// Disjoint ranges of Unix seconds, in ascending order.
type Times = Vec<Range<i64>>;

/// The series of a site that a rule covers.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Scope {
    /// `None` covers all parameters.
    parameter: Option<String>,
    /// The `monitor_id` or `variant`. `None` covers all.
    channel: Option<String>,
}

impl Scope {
    fn applies_to(&self, parameter: Option<&str>, channels: [Option<&str>; 2]) -> bool {
        (self.parameter.is_none() || self.parameter.as_deref() == parameter)
            && (self.channel.is_none() || channels.contains(&self.channel.as_deref()))
    }
}

impl FlagRules {
    /// Returns the lookup of `table`, and the function `is_flagged(site_id, parameter, utc, monitor_id, variant)`.
    pub fn lookup(table: &QueryTable) -> (Lookup, ScalarUDF) {
        let rules = Arc::new(FlagRules::default());
        let texts = ["site_id", "parameter"].map(|name| cast(ident(name), DataType::Utf8));
        let times = ["from_utc", "to_utc"].map(|name| cast(ident(name), instant_type()));
        let has_channel = table.schema().columns.iter().any(|column| column.name == flags::CHANNEL);
        let channel =
            if has_channel { cast(ident(flags::CHANNEL), DataType::Utf8) } else { lit(ScalarValue::Utf8(None)) };
        let columns = texts.into_iter().chain(times).chain([channel]).collect();
        let target = Arc::clone(&rules) as Arc<dyn LookupTarget>;
        let lookup = Lookup { table: Arc::clone(&table.table), columns, target };
        let arguments =
            vec![dictionary_type(), dictionary_type(), instant_type(), dictionary_type(), dictionary_type()];
        (lookup, local_function("is_flagged", arguments, DataType::Boolean, move |args| rules.cover(args)))
    }

    fn cover(&self, args: &[ArrayRef]) -> Result<ArrayRef> {
        let rules = loaded(&self.0)?;
        let mut sites = Strings::<Arc<str>>::new(&args[0], |site| Ok(site.into()))?;
        let mut parameters = Strings::<Arc<str>>::new(&args[1], |name| Ok(parameter_name(name).into()))?;
        let mut monitors = Strings::<Arc<str>>::new(&args[3], |monitor| Ok(monitor.into()))?;
        let mut variants = Strings::<Arc<str>>::new(&args[4], |variant| Ok(variant.into()))?;
        let times = args[2].as_primitive::<TimestampSecondType>().values();
        let mut is_flagged = Vec::with_capacity(times.len());
        let mut series = None;
        let mut of_series = Vec::<&Times>::new();
        for (row, time) in times.iter().enumerate() {
            // The series of a site may alternate from row to row, so a change must not cost a step for each rule.
            if series.replace((sites.key(row), parameters.key(row), monitors.key(row), variants.key(row))) != series {
                of_series.clear();
                let parameter = parameters.get(row)?;
                let monitor = monitors.get(row)?;
                let variant = variants.get(row)?;
                for (scope, ranges) in sites.get(row)?.and_then(|site| rules.get(&*site)).into_iter().flatten() {
                    if scope.applies_to(parameter.as_deref(), [monitor.as_deref(), variant.as_deref()]) {
                        of_series.push(ranges);
                    }
                }
            }
            is_flagged.push(of_series.iter().any(|ranges| contains(ranges, *time)));
        }
        Ok(Arc::new(BooleanArray::new(BooleanBuffer::from(is_flagged), None)))
    }
}

/// Returns whether one of the ascending, disjoint `ranges` has `time`.
fn contains(ranges: &[Range<i64>], time: i64) -> bool {
    let next = ranges.get(ranges.partition_point(|range| range.end <= time));
    next.is_some_and(|range| range.start <= time)
}

/// Sorts ranges, and merges those that overlap.
fn disjoint(mut ranges: Vec<Range<i64>>) -> Times {
    ranges.sort_by_key(|range| range.start);
    let mut merged = Times::new();
    for range in ranges.into_iter().filter(|range| !range.is_empty()) {
        match merged.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => merged.push(range),
        }
    }
    merged
}

impl LookupTarget for FlagRules {
    fn load(&self, rows: &RecordBatch) -> Result<()> {
        let [sites, parameters, channels] = [0, 1, 4].map(|column| rows.column(column).as_string::<i32>());
        let [starts, ends] = [2, 3].map(|column| rows.column(column).as_primitive::<TimestampSecondType>());
        self.0.get_or_init(|| {
            let mut by_site = HashMap::<String, HashMap<Scope, Times>>::new();
            let texts = sites.iter().zip(parameters).zip(channels);
            for (((site, parameter), channel), (start, end)) in texts.zip(starts.iter().zip(ends)) {
                let Some(site) = site else { continue };
                let times = start.unwrap_or(i64::MIN)..end.unwrap_or(i64::MAX);
                let scope = Scope { parameter: parameter.map(parameter_name), channel: channel.map(str::to_owned) };
                by_site.entry(site.to_owned()).or_default().entry(scope).or_default().push(times);
            }
            for ranges in by_site.values_mut().flat_map(HashMap::values_mut) {
                *ranges = disjoint(std::mem::take(ranges));
            }
            by_site
        });
        Ok(())
    }
}
