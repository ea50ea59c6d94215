//! Evaluates a predicate on a zone one condition at a time, each in the cheapest way that its columns' encoding allows.
//!
//! | Condition | Evaluated |
//! |---|---|
//! | On run-end encoded columns, such as `site_name LIKE '%,%'` | Once per run, also for partitions that share the runs |
//! | On one such column of integers, such as `sensor_id % 8 = 0` | Once per integer, if their range is small |
//! | A range of one field, a set of integers, or `IS NULL` | On the stored codes; see [`super::key_condition`] |
//! | `= ''` or `<> ''` on plain strings | On their offsets |
//! | Any other on one dictionary-encoded column | Once per dictionary entry that occurs |
//! | Any other | By DataFusion, on the rows that earlier conditions have not decided |
//!
//! This gives the same result as evaluating each row, because a pushed-down condition depends only on the values in its
//! row. If a condition raises an error, the caller falls back to [`super::short_circuit`], because another condition may
//! exclude the rows that cause the error.

use std::ops::Range;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, ArrayRef, AsArray, DictionaryArray, Int32Array, Int64Array, RecordBatch, StringArray};
use arrow::buffer::{BooleanBuffer, Buffer};
use arrow::compute::take;
use arrow::datatypes::{ArrowNativeType, DataType, Field, Int32Type, Schema, SchemaRef};
use arrow::error::ArrowError;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, InListExpr, IsNullExpr, LikeExpr, Literal};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};
use overlay_columnar::key_set::KeySet;
use overlay_columnar::ordered::{self, collect_mask};
use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::TableSchema;
use overlay_core::table::dictionary_type;
use overlay_sql::walk::Walk;
use parking_lot::RwLock;

use super::key_condition::KeyCondition;
use super::memo::Memo;
use super::predicate::project_expr;
use crate::aggregation::is_cheap_row_expression;
use crate::batches::new_batch;
use crate::lookup::Lookup;
use crate::range_predicate::{RangePredicate, Term};

/// The most entries per row of a dictionary that is evaluated as a whole. Other zones will need them too.
const ENTRIES_PER_ROW_MAX: usize = 16;

/// Decoding a row and evaluating a cheap condition costs at most as much as looking up this many codes.
const CODES_PER_EVALUATION: usize = 32;

/// The runs of later zones that are evaluated in advance. They cost about as much as starting another evaluation.
const RUNS_AHEAD: usize = 512;

/// The most runs of a partition whose zones are excluded by their series. This happens before the scan is divided into
/// jobs, so it is not interrupted.
const SELECTION_RUNS_MAX: usize = 1 << 16;

/// The most chosen runs of a zone for which the rows before and after them are cut off. More leave little to cut.
const CHOSEN_RUNS_MAX: usize = 8;

/// The number of consecutive integers that are evaluated in advance even if a partition has few runs.
const SMALL_INTEGER_RANGE: usize = 1 << 12;

/// The states of a dictionary entry.
const UNKNOWN: u8 = 0;
const IS_MATCH: u8 = 1;
const IS_NO_MATCH: u8 = 2;

/// A predicate, or a part of one. A row matches if it is true, so NULL need not be told from false.
pub(super) enum Condition {
    /// The cheapest come first.
    All(Vec<Condition>),
    Any(Box<[Condition; 2]>),
    /// Each of some fields has one of certain keys.
    Keys(Vec<KeyCondition>),
    /// An [`ordered`] field is NULL.
    Null {
        column: usize,
    },
    /// A plain string is, or is not, empty.
    Empty {
        column: usize,
        is_wanted: bool,
    },
    Other(Box<Expression>),
}

/// A condition for DataFusion, rewritten over only the columns that it references.
pub(super) struct Expression {
    expr: Arc<dyn PhysicalExpr>,
    /// If present, the condition is that the key of `expr` is within these bounds. DataFusion compares more slowly.
    bounds: Option<(i64, i64)>,
    columns: Vec<usize>,
    schema: SchemaRef,
    is_on_tags: bool,
    /// If present, a condition on one tag that is tested instead of `expr`.
    tag_keys: Option<KeyCondition>,
    /// Whether this tests tags against a list, or against the table of a join.
    selects_series: bool,
    /// Whether a whole zone can be evaluated without exceeding a time slice.
    is_cheap: bool,
    /// The result for each run, once it is known. Keyed by the values of one tag, because partitions share all or none.
    runs: Memo<ArrayRef, Arc<RwLock<Vec<Option<bool>>>>>,
    /// The smallest integer of a tag in the first partition, and the result for each from there to the largest.
    integers: OnceLock<Option<(i64, Vec<bool>)>>,
    /// For each dictionary, the state of every entry, followed by that of NULL.
    strings: Memo<ArrayRef, Arc<[AtomicU8]>>,
    numbers: Memo<Buffer, Arc<[AtomicU8]>>,
}

/// The expressions that a call may evaluate. Results that are remembered can always be used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effort {
    Cheap,
    Any,
}

impl Condition {
    /// Takes a predicate apart. Returns `None` if it is invalid for the table.
    pub fn new(predicate: &Arc<dyn PhysicalExpr>, table: &TableSchema) -> Option<Condition> {
        let mut ranges = RangePredicate::default();
        let mut keys = Vec::new();
        let mut parts = Vec::new();
        for part in split_conjunction(predicate) {
            let is_on_tags = collect_columns(part).iter().all(|column| table.is_tag(column.index()));
            let null_column = part.downcast_ref::<IsNullExpr>().and_then(|test| test.arg().downcast_ref::<Column>());
            if is_on_tags {
                parts.push(Condition::Other(Box::new(Expression::new(part, table, true)?)));
            } else if let Some(range) = RangePredicate::from_expr(part, table.arrow())
                && let [Term::Number { column, low, high }] = range.terms[..]
            {
                ranges.insert_number(column, low, high);
            } else if let Some(condition) = KeyCondition::implied_by(part, table.arrow()) {
                if condition.replaced.is_none() {
                    parts.push(Condition::Other(Box::new(Expression::new(part, table, false)?)));
                }
                keys.push(condition);
            } else if let Some(column) = null_column.map(Column::index)
                && ordered::is_ordered(&table.columns.get(column)?.data_type)
            {
                parts.push(Condition::Null { column });
            } else if let Some(condition) = as_test_for_empty(part, table) {
                parts.push(condition);
            } else if let Some(either) = part.downcast_ref::<BinaryExpr>().filter(|it| *it.op() == Operator::Or)
                && collect_columns(part).len() > 1
            {
                let operands = [Condition::new(either.left(), table)?, Condition::new(either.right(), table)?];
                parts.push(Condition::Any(Box::new(operands)));
            } else {
                parts.push(Condition::Other(Box::new(Expression::new(part, table, false)?)));
            }
        }
        for term in ranges.terms {
            if let Term::Number { column, low, high } = term {
                keys.push(KeyCondition::new(column, Arc::new(KeySet::between(low, high))));
            }
        }
        if !keys.is_empty() {
            parts.push(Condition::Keys(keys));
        }
        parts.sort_by_key(|part| match part {
            Condition::Other(expression) if expression.is_on_tags => 0,
            Condition::Keys(_) | Condition::Null { .. } | Condition::Empty { .. } => 1,
            Condition::All(_) | Condition::Any(_) => 2,
            Condition::Other(expression) => 2 + expression.columns.len() + 2 * usize::from(!expression.is_cheap),
        });
        Some(Condition::All(parts))
    }

    /// Returns the rows of `candidates` that match. Returns `None` if a condition fails or needs more `effort`.
    pub fn mask(&self, zone: &ZoneRows, candidates: BooleanBuffer, effort: Effort) -> Option<BooleanBuffer> {
        if !candidates.has_true() {
            return Some(candidates);
        }
        let mask = match self {
            Condition::All(parts) => return parts.iter().try_fold(candidates, |rows, it| it.mask(zone, rows, effort)),
            Condition::Any(operands) => {
                let first = operands[0].mask(zone, candidates.clone(), effort)?;
                &first | &operands[1].mask(zone, &candidates & &!&first, effort)?
            }
            Condition::Keys(conditions) => return KeyCondition::mask_of_all(conditions, zone, candidates),
            Condition::Null { column } => !&zone.rows_between(*column, i64::MIN, i64::MAX, &candidates)?,
            Condition::Empty { column, is_wanted } => {
                empty_strings(zone.select(&[*column], None).ok()?.column(0).as_string_opt()?, *is_wanted)
            }
            Condition::Other(expression) => expression.mask(zone, &candidates, effort)?,
        };
        Some(&mask & &candidates)
    }

    /// Returns conditions on keys that every matching row meets.
    pub fn required_keys(&self) -> Vec<&KeyCondition> {
        match self {
            Condition::All(parts) => parts.iter().flat_map(Condition::required_keys).collect(),
            Condition::Keys(conditions) => conditions.iter().collect(),
            Condition::Other(expression) => expression.tag_keys.iter().collect(),
            Condition::Any(_) | Condition::Null { .. } | Condition::Empty { .. } => Vec::new(),
        }
    }

    /// Returns a range of the zone's rows outside which a list or a lookup of tags is false, or `None` if one is false for
    /// all of them. No row is read.
    pub fn chosen_rows(&self, zone: &ZoneRows) -> Option<Range<usize>> {
        let Condition::All(parts) = self else { return Some(0..zone.len()) };
        let mut chosen: Option<BooleanBuffer> = None;
        for part in parts {
            if let Condition::Other(expression) = part
                && expression.selects_series
                && let Some(values) = expression.run_values(zone)
                && values.len() <= SELECTION_RUNS_MAX
                && let Some(mut runs) = expression.run_mask(zone, values, Effort::Cheap)
            {
                if let Some(earlier) = &chosen {
                    runs = &runs & earlier;
                }
                if !runs.has_true() {
                    return None;
                }
                chosen = Some(runs);
            }
        }
        match chosen {
            Some(runs) if runs.count_set_bits() <= CHOSEN_RUNS_MAX => {
                let ranges = zone.rows_of_runs(&runs);
                Some(ranges.first()?.start..ranges.last()?.end)
            }
            _ => Some(0..zone.len()),
        }
    }

    /// Like [`Condition::mask`] for all rows and little effort. Applies `narrow` after the conditions on tags.
    pub fn narrowed_mask(
        &self,
        zone: &ZoneRows,
        narrow: impl FnOnce(BooleanBuffer) -> BooleanBuffer,
    ) -> Option<BooleanBuffer> {
        let parts = if let Condition::All(parts) = self { parts } else { std::slice::from_ref(self) };
        let tag_count = parts.partition_point(|part| matches!(part, Condition::Other(it) if it.is_on_tags));
        let apply =
            |parts: &[Condition], rows| parts.iter().try_fold(rows, |rows, it| it.mask(zone, rows, Effort::Cheap));
        apply(&parts[tag_count..], narrow(apply(&parts[..tag_count], BooleanBuffer::new_set(zone.len()))?))
    }
}

fn as_test_for_empty(condition: &Arc<dyn PhysicalExpr>, table: &TableSchema) -> Option<Condition> {
    let comparison = condition.downcast_ref::<BinaryExpr>()?;
    let column = comparison.left().downcast_ref::<Column>()?.index();
    let constant = comparison.right().downcast_ref::<Literal>()?.value().try_as_str()??;
    let is_test = matches!(comparison.op(), Operator::Eq | Operator::NotEq)
        && constant.is_empty()
        && table.columns.get(column)?.data_type == DataType::Utf8;
    is_test.then_some(Condition::Empty { column, is_wanted: *comparison.op() == Operator::Eq })
}

/// Returns the strings that are empty, or those that are not.
///
/// Comparing them calls `memcmp` with a dangling pointer and a length of 0. With AVX-512, that has taken 100 ns a row.
fn empty_strings(strings: &StringArray, is_wanted: bool) -> BooleanBuffer {
    let offsets = strings.value_offsets();
    let mask = BooleanBuffer::collect_bool(strings.len(), |row| (offsets[row] == offsets[row + 1]) == is_wanted);
    match strings.nulls() {
        Some(nulls) => &mask & nulls.inner(),
        None => mask,
    }
}

/// Takes apart a comparison of a computed number with a constant. Returns the former, and the bounds of its key.
fn as_computed_range(
    condition: &Arc<dyn PhysicalExpr>,
    schema: &Schema,
) -> Option<(Arc<dyn PhysicalExpr>, (i64, i64))> {
    let comparison = condition.downcast_ref::<BinaryExpr>().filter(|it| it.right().is::<Literal>())?;
    let data_type = comparison.left().data_type(schema).ok().filter(ordered::always_has_keys)?;
    let on_column = BinaryExpr::new(Arc::new(Column::new("", 0)), *comparison.op(), Arc::clone(comparison.right()));
    let range = RangePredicate::from_expr(
        &(Arc::new(on_column) as _),
        &Schema::new([Field::new("", data_type, true)].to_vec()),
    )?;
    let [Term::Number { low, high, .. }] = range.terms[..] else { return None };
    Some((Arc::clone(comparison.left()), (low, high)))
}

impl Expression {
    fn new(condition: &Arc<dyn PhysicalExpr>, table: &TableSchema, is_on_tags: bool) -> Option<Expression> {
        let (expr, columns) = project_expr(condition, table.arrow()).ok()?;
        // Matching a constant pattern takes linear time.
        let is_plain_like = expr.downcast_ref::<LikeExpr>().is_some_and(|like| {
            let text = like.expr().downcast_ref::<CastExpr>().map_or(like.expr(), CastExpr::expr);
            let pattern = like.pattern().downcast_ref::<Literal>();
            text.is::<Column>() && pattern.is_some_and(|pattern| pattern.value().size() <= 256)
        });
        // A list of constants, such as the keys of a join, is a hash set.
        let is_list = expr
            .downcast_ref::<InListExpr>()
            .is_some_and(|list| list.expr().is::<Column>() && list.list().iter().all(|item| item.is::<Literal>()));
        let has_lookup = expr.exists(|part| Ok(part.is::<Lookup>())).ok()?;
        let schema = Arc::new(table.arrow().project(&columns).ok()?);
        // A short list has been rewritten as comparisons.
        let is_short_list =
            expr.downcast_ref::<BinaryExpr>().is_some_and(|it| matches!(it.op(), Operator::Eq | Operator::Or))
                && columns.len() == 1
                && schema.field(0).data_type().is_integer();
        let (expr, bounds) =
            as_computed_range(&expr, &schema).map_or((expr, None), |(expr, bounds)| (expr, Some(bounds)));
        let tag_keys = if is_on_tags { KeyCondition::implied_by(condition, table.arrow()) } else { None };
        Some(Expression {
            bounds,
            is_cheap: is_plain_like || is_list || is_cheap_row_expression(condition, table.arrow()),
            is_on_tags,
            tag_keys: tag_keys.filter(|keys| keys.replaced.is_some()),
            selects_series: is_on_tags && (is_list || has_lookup || is_short_list),
            schema,
            expr,
            columns,
            runs: Memo::default(),
            integers: OnceLock::new(),
            strings: Memo::default(),
            numbers: Memo::default(),
        })
    }

    /// Returns a mask that is right for the `candidates`.
    fn mask(&self, zone: &ZoneRows, candidates: &BooleanBuffer, effort: Effort) -> Option<BooleanBuffer> {
        if let Some(values) = self.run_values(zone) {
            return Some(zone.mask_of(&zone.rows_of_runs(&self.run_mask(zone, values, effort)?)));
        }
        if let Some(condition) = &self.tag_keys {
            return condition.mask(zone, candidates);
        }
        let is_sparse = self.is_cheap && candidates.count_set_bits() * CODES_PER_EVALUATION <= zone.len();
        let new_states = |entries: usize| Ok::<_, ()>((0..=entries).map(|_| AtomicU8::new(UNKNOWN)).collect());
        match self.columns[..] {
            [column] if !is_sparse && let Some((coded, rows)) = zone.coded(column) => {
                let states = || new_states(coded.value_count());
                let states = self.numbers.get(coded.dictionary_buffer(), Buffer::ptr_eq, states).ok()?;
                let entries = |codes: Int32Array| take(&coded.dictionary_with_null(), &codes, None).ok();
                self.entry_mask(&coded.codes(rows), &states, entries, effort)
            }
            [_] if self.schema.field(0).data_type() == &dictionary_type() => {
                zone.test_rows(&self.columns, candidates, |values, _| {
                    let strings = values[0].as_dictionary_opt::<Int32Type>()?;
                    let dictionary = strings.values();
                    let states = self.strings.get(dictionary, Arc::ptr_eq, || new_states(dictionary.len())).ok()?;
                    let null_key = i32::try_from(dictionary.len()).ok()?;
                    let keys = match strings.null_count() {
                        0 => strings.keys().values().clone(),
                        _ => strings.keys().iter().map(|key| key.unwrap_or(null_key)).collect(),
                    };
                    let entries = |keys: Int32Array| {
                        let keys = keys.unary_opt(|key| (key != null_key).then_some(key));
                        Some(Arc::new(DictionaryArray::<Int32Type>::try_new(keys, Arc::clone(dictionary)).ok()?) as _)
                    };
                    self.entry_mask(&keys, &states, entries, effort)
                })
            }
            _ if !self.is_allowed(effort) => None,
            _ => zone.test_rows(&self.columns, candidates, |values, rows| self.evaluate(values, rows)),
        }
    }

    /// Returns the values of the first column in all runs of the partition, if every column is run-end encoded.
    fn run_values<'a>(&self, zone: &'a ZoneRows) -> Option<&'a ArrayRef> {
        let has_runs = self.columns.iter().all(|column| zone.all_run_values(*column).is_some());
        if has_runs { zone.all_run_values(*self.columns.first()?) } else { None }
    }

    /// Returns the result for each run of the zone. `values` are those of the first column in all runs of the partition.
    fn run_mask(&self, zone: &ZoneRows, values: &ArrayRef, effort: Effort) -> Option<BooleanBuffer> {
        if let Some(condition) = &self.tag_keys {
            return condition.keys.mask(&zone.run_values(condition.column)?);
        }
        if values.null_count() == 0
            && let Some((low, results)) = self.integers.get_or_init(|| self.evaluate_integers(values))
            && let Some(mask) = ordered::look_up(values.as_ref(), zone.runs(), *low, results)
        {
            return Some(mask);
        }
        let new_results = || Ok::<_, ()>(Arc::new(RwLock::new(vec![None; values.len()])));
        let results = self.runs.get(values, Arc::ptr_eq, new_results).ok()?;
        {
            let known = &results.read()[zone.runs()];
            if known.iter().fold(true, |are_known, result| are_known & result.is_some()) {
                return Some(collect_mask(known, |result| result == Some(true)));
            }
        }
        let mut runs = zone.runs();
        if self.is_cheap {
            runs.end = values.len().min(runs.end + RUNS_AHEAD);
        }
        let values = |column: &usize| Some(zone.all_run_values(*column)?.slice(runs.start, runs.len()));
        let columns =
            self.columns.iter().map(values).collect::<Option<Vec<_>>>().filter(|_| self.is_allowed(effort))?;
        let mask = self.evaluate(&columns, runs.len())?;
        results.write()[runs.clone()].iter_mut().zip(&mask).for_each(|(result, is_match)| *result = Some(is_match));
        Some(mask.slice(0, zone.runs().len()))
    }

    /// Returns the smallest of the `values` of a partition's runs, and the result for each integer from there to the
    /// largest. Returns `None` if that would cost more than evaluating the runs, or if an integer raises an error.
    fn evaluate_integers(&self, values: &ArrayRef) -> Option<(i64, Vec<bool>)> {
        if !self.is_cheap || self.columns.len() != 1 || !values.data_type().is_integer() {
            return None;
        }
        let (low, high) = ordered::key_bounds(values.as_ref())?;
        let count_max = (values.len() / 2).clamp(SMALL_INTEGER_RANGE, SELECTION_RUNS_MAX);
        if high.abs_diff(low) >= count_max as u64 {
            return None;
        }
        let keys = Int64Array::from_iter_values(low..=high);
        let integers = ordered::from_keys(&keys, values.data_type()).ok()?;
        Some((low, self.evaluate(&[integers], keys.len())?.iter().collect()))
    }

    /// Returns the result for each row, given its index into `states`. `entries` returns the values at some indices.
    fn entry_mask<K: ArrowNativeType>(
        &self,
        keys: &[K],
        states: &[AtomicU8],
        entries: impl FnOnce(Int32Array) -> Option<ArrayRef>,
        effort: Effort,
    ) -> Option<BooleanBuffer> {
        let look_up = || Vec::from_iter(keys.iter().map(|key| states[key.as_usize()].load(Ordering::Relaxed)));
        let mut results = look_up();
        if results.contains(&UNKNOWN) {
            let unknown = keys.iter().zip(&results).filter(|(_, state)| **state == UNKNOWN);
            let mut unknown: Vec<i32> = unknown.map(|(key, _)| key.as_usize() as i32).collect();
            // Sorting takes longer than evaluating a cheap condition again, or on further entries.
            if !self.is_cheap {
                unknown.sort_unstable();
                unknown.dedup();
            } else if states.len() <= unknown.len() * ENTRIES_PER_ROW_MAX {
                let last = *unknown.iter().max()?;
                unknown = (0..=last).filter(|key| states[*key as usize].load(Ordering::Relaxed) == UNKNOWN).collect();
            }
            let values = entries(unknown.clone().into()).filter(|_| self.is_allowed(effort))?;
            for (key, is_match) in unknown.iter().zip(&self.evaluate(&[values], unknown.len())?) {
                states[*key as usize].store(if is_match { IS_MATCH } else { IS_NO_MATCH }, Ordering::Relaxed);
            }
            results = look_up();
        }
        Some(collect_mask(&results, |state| state == IS_MATCH))
    }

    fn is_allowed(&self, effort: Effort) -> bool {
        self.is_cheap || effort == Effort::Any
    }

    fn evaluate(&self, columns: &[ArrayRef], rows: usize) -> Option<BooleanBuffer> {
        let rows = with_used_entries(Arc::clone(&self.schema), columns, rows).ok()?;
        let values = self.expr.evaluate(&rows).ok()?.into_array(rows.num_rows()).ok()?;
        if let Some((low, high)) = self.bounds {
            return ordered::values_between(&values, low, high);
        }
        let values = values.as_boolean_opt()?;
        Some(values.nulls().map_or_else(|| values.values().clone(), |nulls| values.values() & nulls.inner()))
    }
}

/// Returns a batch whose dictionaries have no more entries than it has rows. String functions process the entire
/// dictionary, which otherwise covers a whole partition.
pub(super) fn with_used_entries(
    schema: SchemaRef,
    columns: &[ArrayRef],
    rows: usize,
) -> Result<RecordBatch, ArrowError> {
    let reduce = |column: &ArrayRef| match column.as_dictionary_opt::<Int32Type>() {
        Some(strings) if strings.values().len() > strings.len() => {
            let keys = Int32Array::new((0..).take(strings.len()).collect(), strings.keys().nulls().cloned());
            Ok(Arc::new(DictionaryArray::try_new(keys, take(strings.values(), strings.keys(), None)?)?) as ArrayRef)
        }
        _ => Ok(Arc::clone(column)),
    };
    let columns = columns.iter().map(reduce).collect::<Result<_, ArrowError>>()?;
    new_batch(&schema, columns, rows)
}
