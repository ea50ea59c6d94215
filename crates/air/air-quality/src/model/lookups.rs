//! Makes the flags of a network available to the expressions of its views.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, BooleanBufferBuilder, Int32Array, RecordBatch};
use arrow::datatypes::{DataType, Int32Type, TimestampSecondType};
use datafusion::common::{Result, ScalarValue, internal_datafusion_err};
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarUDF, Volatility, cast, create_udf, ident, lit};
use overlay_air_rules::names::parameter_name;
use overlay_core::flags;
use overlay_core::table::dictionary_type;
use overlay_engine::series::LookupTarget;
use overlay_functions::column_or_scalar;
use overlay_planner::tables::query_tables::QueryTable;
use overlay_planner::tables::series_view::Lookup;

use crate::functions::scalar::{Strings, instant_type};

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
    /// Whether the rule overrules the neighbours instead of excluding readings.
    is_confirmation: bool,
}

impl Scope {
    fn applies_to(&self, parameter: Option<&str>, channels: [Option<&str>; 2]) -> bool {
        (self.parameter.is_none() || self.parameter.as_deref() == parameter)
            && self.channel.as_deref().is_none_or(|channel| covers_channel(channel, channels))
    }
}

/// Returns whether a rule for `channel` covers a series. A device stores channel A without its suffix until it has sent B.
pub fn covers_channel(channel: &str, [monitor, variant]: [Option<&str>; 2]) -> bool {
    let is_lone_a = variant.is_some() && channel.strip_suffix("_a") == variant;
    monitor == Some(channel) || variant == Some(channel) || is_lone_a
}

impl FlagRules {
    /// Returns the lookup of `table`, its rules, and the function
    /// `is_flagged(site_id, parameter, utc, monitor_id, variant)`.
    pub fn lookup(table: &QueryTable) -> (Lookup, Arc<FlagRules>, ScalarUDF) {
        let rules = Arc::new(FlagRules::default());
        let texts = ["site_id", "parameter"].map(|name| cast(ident(name), DataType::Utf8));
        let times = ["from_utc", "to_utc"].map(|name| cast(ident(name), instant_type()));
        let optional = [flags::CHANNEL, flags::ACTION].map(|name| optional_text(table, name));
        let columns = texts.into_iter().chain(times).chain(optional).collect();
        let target = Arc::clone(&rules) as Arc<dyn LookupTarget>;
        let lookup = Lookup { table: Arc::clone(&table.table), columns, target };
        let arguments =
            vec![dictionary_type(), dictionary_type(), instant_type(), dictionary_type(), dictionary_type()];
        (
            lookup,
            Arc::clone(&rules),
            create_udf(
                "is_flagged",
                arguments,
                DataType::Boolean,
                Volatility::Volatile,
                Arc::new(move |args| rules.cover(args)),
            ),
        )
    }

    fn cover(&self, args: &[ColumnarValue]) -> Result<ColumnarValue> {
        // A constant label keeps one value.
        let args = args.iter().map(|argument| argument.to_array(1)).collect::<Result<Vec<_>>>()?;
        let rules = loaded(&self.0)?;
        let mut sites = Strings::<Arc<str>>::new(&args[0], |site| Ok(site.into()))?;
        let mut parameters = Strings::<Arc<str>>::new(&args[1], |name| Ok(parameter_name(name).into()))?;
        let mut monitors = Strings::<Arc<str>>::new(&args[3], |monitor| Ok(monitor.into()))?;
        let mut variants = Strings::<Arc<str>>::new(&args[4], |variant| Ok(variant.into()))?;
        let times = args[2].as_primitive::<TimestampSecondType>().values();
        let mut is_flagged = BooleanBufferBuilder::new(times.len());
        let mut of_series = Vec::<&Times>::new();
        let labels = [0, 1, 3, 4].map(|index| args[index].as_dictionary::<Int32Type>().keys());
        let mut run_ends = [0; 4];
        let mut start = 0;
        // The series of a site may alternate from row to row, so a change must not cost a step for each rule.
        while start < times.len() {
            for (end, keys) in run_ends.iter_mut().zip(labels).filter(|(end, _)| **end == start) {
                *end = next_change(keys, start).unwrap_or(times.len());
            }
            let rows = start..run_ends.into_iter().fold(times.len(), usize::min);
            let [site, parameter, monitor, variant] = labels.map(|keys| start.min(keys.len() - 1));
            start = rows.end;
            of_series.clear();
            let parameter = parameters.get(parameter)?;
            let monitor = monitors.get(monitor)?;
            let variant = variants.get(variant)?;
            for (scope, ranges) in sites.get(site)?.and_then(|site| rules.get(&*site)).into_iter().flatten() {
                if !scope.is_confirmation
                    && scope.applies_to(parameter.as_deref(), [monitor.as_deref(), variant.as_deref()])
                {
                    of_series.push(ranges);
                }
            }
            let mut rest = &times[rows];
            while let Some((&first, later)) = rest.split_first() {
                let (is_covered, end) = coverage_from(&of_series, first);
                let count = 1 + later.iter().take_while(|time| (first..end).contains(time)).count();
                is_flagged.append_n(count, is_covered);
                rest = &rest[count..];
            }
        }
        Ok(ColumnarValue::Array(Arc::new(BooleanArray::new(is_flagged.finish(), None))))
    }

    /// Returns whether the operator has overruled the neighbours in any part of `hour`, which is in Unix seconds.
    ///
    /// # Errors
    /// Fails if the lookup has not been loaded.
    pub fn is_confirmed(&self, site_id: &str, parameter: &str, hour: Range<i64>) -> Result<bool> {
        for (scope, ranges) in loaded(&self.0)?.get(site_id).into_iter().flatten() {
            if scope.is_confirmation && scope.applies_to(Some(parameter), [None; 2]) {
                let (is_covered, next_change) = coverage_from(&[ranges], hour.start);
                if is_covered || next_change < hour.end {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns the sites and the Unix times at which a rule starts or ends.
    ///
    /// # Errors
    /// Fails if the lookup has not been loaded.
    pub fn changes(&self) -> Result<Vec<(&str, i64)>> {
        let mut changes = Vec::new();
        for (site, scopes) in loaded(&self.0)? {
            changes.extend(scopes.values().flatten().flat_map(|it| [(&**site, it.start), (&**site, it.end)]));
        }
        Ok(changes)
    }
}

/// Returns a column as text, or NULL if the table lacks it.
fn optional_text(table: &QueryTable, name: &str) -> Expr {
    let exists = table.schema().columns.iter().any(|column| column.name == name);
    if exists { cast(ident(name), DataType::Utf8) } else { lit(ScalarValue::Utf8(None)) }
}

/// Returns the first row after `start` that may have another key.
fn next_change(keys: &Int32Array, start: usize) -> Option<usize> {
    let values = keys.values();
    if keys.null_count() == 0 {
        return Some(start + values[start..].iter().position(|key| *key != values[start])?);
    }
    (start..keys.len()).find(|row| values[*row] != values[start] || keys.is_valid(*row) != keys.is_valid(start))
}

/// Returns whether one of `rules` covers `time`, and a later time until which that does not change.
fn coverage_from(rules: &[&Times], time: i64) -> (bool, i64) {
    let mut end = i64::MAX;
    for next in rules.iter().filter_map(|ranges| ranges.get(ranges.partition_point(|range| range.end <= time))) {
        if next.start <= time {
            return (true, next.end);
        }
        end = end.min(next.start);
    }
    (false, end)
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
        let [sites, parameters, channels, actions] = [0, 1, 4, 5].map(|column| rows.column(column).as_string::<i32>());
        let [starts, ends] = [2, 3].map(|column| rows.column(column).as_primitive::<TimestampSecondType>());
        self.0.get_or_init(|| {
            let mut by_site = HashMap::<String, HashMap<Scope, Times>>::new();
            let texts = sites.iter().zip(parameters).zip(channels.iter().zip(actions));
            for (((site, parameter), (channel, action)), (start, end)) in texts.zip(starts.iter().zip(ends)) {
                let Some(site) = site else { continue };
                let times = start.unwrap_or(i64::MIN)..end.unwrap_or(i64::MAX);
                let scope = Scope {
                    parameter: parameter.map(parameter_name),
                    channel: channel.map(str::to_owned),
                    is_confirmation: action == Some(flags::CONFIRM),
                };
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
