//! Evaluates conditions on run-end encoded columns, such as `site_name LIKE '%,%'`, once per run. The result
//! for a string is remembered for the rest of the scan, because the same series occur in every partition.
//!
//! This gives the same result as evaluating each row, because a pushed-down condition depends only on the values in its
//! row. If a conjunct raises an error, the caller falls back to [`super::short_circuit`], because another conjunct may
//! exclude the rows that cause the error.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanBufferBuilder, DictionaryArray, Int32Array, RecordBatch, StringArray,
    TypedDictionaryArray,
};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use arrow::datatypes::{Int32Type, SchemaRef};
use datafusion::common::HashMap;
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use datafusion::physical_expr::{PhysicalExpr, conjunction_opt, split_conjunction};
use overlay_columnar::zone_rows::{ZoneColumnView, ZoneRows};
use overlay_core::TableSchema;
use parking_lot::RwLock;

/// The size at which a condition stops remembering results: about 15,000 site names.
const RESULT_BYTES_MAX: usize = 1 << 20;
/// The size of a remembered result, apart from its string, in a hash table that may be half empty.
const ENTRY_BYTES: usize = 48;

/// A predicate split into its per-run and per-row conjuncts.
pub(super) struct RunPredicate {
    /// At least one.
    per_run: Vec<TagCondition>,
    per_row: Option<Conditions>,
}

/// A conjunction, rewritten over only the columns it references.
struct Conditions {
    expr: Arc<dyn PhysicalExpr>,
    columns: Vec<usize>,
    schema: SchemaRef,
}

impl RunPredicate {
    /// Splits a predicate. Returns `None` if no conjunct references only tags.
    pub fn split(predicate: &Arc<dyn PhysicalExpr>, table: &TableSchema) -> Option<RunPredicate> {
        let is_per_run = |condition: &Arc<dyn PhysicalExpr>| {
            collect_columns(condition).iter().all(|column| table.is_tag(column.index()))
        };
        let (per_run, per_row): (Vec<_>, Vec<_>) =
            split_conjunction(predicate).into_iter().cloned().partition(is_per_run);
        let per_row = match conjunction_opt(per_row) {
            Some(expr) => Some(Conditions::new(expr, table.arrow())?),
            None => None,
        };
        let tag =
            |expr| Some(TagCondition { condition: Conditions::new(expr, table.arrow())?, results: RwLock::default() });
        let per_run: Vec<_> = per_run.into_iter().map(tag).collect::<Option<_>>()?;
        (!per_run.is_empty()).then_some(RunPredicate { per_run, per_row })
    }

    /// Returns the row mask, or `None` if the zone is not run-end encoded or a condition fails.
    pub fn mask(&self, zone: &ZoneRows) -> Option<BooleanBuffer> {
        let mask = self.tag_mask(zone, |tag, runs| tag.recall(&runs).or_else(|| tag.evaluate(runs)))?;
        match self.per_row.as_ref().filter(|_| mask.count_set_bits() > 0) {
            Some(per_row) => Some(&mask & &per_row.evaluate(&zone.select(&per_row.columns, None).ok()?)?),
            None => Some(mask),
        }
    }

    /// Like [`RunPredicate::mask`], but returns `None` instead of evaluating any expression.
    pub fn known_mask(&self, zone: &ZoneRows) -> Option<BooleanBuffer> {
        self.per_row.is_none().then(|| self.tag_mask(zone, |tag, runs| tag.recall(&runs)))?
    }

    /// Combines the conditions on tags. `run_mask` returns one bit per run, given the values of a condition's columns.
    fn tag_mask(
        &self,
        zone: &ZoneRows,
        run_mask: impl Fn(&TagCondition, Vec<ArrayRef>) -> Option<BooleanBuffer>,
    ) -> Option<BooleanBuffer> {
        let run_values = |column: &usize| match zone.column(*column) {
            ZoneColumnView::Runs(values) => Some(values),
            _ => None,
        };
        let mask_of =
            |tag: &TagCondition| run_mask(tag, tag.condition.columns.iter().map(run_values).collect::<Option<_>>()?);
        let runs = self.per_run.iter().map(mask_of).reduce(|all, next| Some(&all? & &next?))??;
        let mut mask = BooleanBufferBuilder::new(zone.len());
        for (is_match, rows) in runs.iter().zip(zone.run_ranges()) {
            mask.append_n(rows.len(), is_match);
        }
        Some(mask.finish())
    }
}

/// A conjunct that references only tags.
struct TagCondition {
    condition: Conditions,
    /// The result for each string seen so far, and the bytes of those entries. Used if there is one string column.
    results: RwLock<(HashMap<Box<str>, bool>, usize)>,
}

impl TagCondition {
    /// Returns the result for each run, if all of them are known.
    fn recall(&self, runs: &[ArrayRef]) -> Option<BooleanBuffer> {
        let (strings, results) = (only_strings(runs)?, self.results.read());
        strings.into_iter().map(|string| results.0.get(string?).copied()).collect()
    }

    fn evaluate(&self, runs: Vec<ArrayRef>) -> Option<BooleanBuffer> {
        let columns = runs.into_iter().map(compact_dictionary).collect::<Option<_>>()?;
        let runs = RecordBatch::try_new(Arc::clone(&self.condition.schema), columns).ok()?;
        let mask = self.condition.evaluate(&runs)?;
        if let Some(strings) = only_strings(runs.columns()) {
            let (results, bytes) = &mut *self.results.write();
            for (string, is_match) in strings.into_iter().zip(&mask) {
                if let Some(string) =
                    string.filter(|string| *bytes < RESULT_BYTES_MAX && !results.contains_key(*string))
                {
                    *bytes += string.len() + ENTRY_BYTES;
                    results.insert(string.into(), is_match);
                }
            }
        }
        Some(mask)
    }
}

fn only_strings(columns: &[ArrayRef]) -> Option<TypedDictionaryArray<'_, Int32Type, StringArray>> {
    let [column] = columns else { return None };
    column.as_dictionary_opt::<Int32Type>()?.downcast_dict()
}

impl Conditions {
    fn new(expr: Arc<dyn PhysicalExpr>, table: &SchemaRef) -> Option<Conditions> {
        let columns: Vec<usize> = collect_columns(&expr).iter().map(|column| column.index()).collect();
        let schema = Arc::new(table.project(&columns).ok()?);
        Some(Conditions { expr: reassign_expr_columns(expr, &schema).ok()?, columns, schema })
    }

    fn evaluate(&self, rows: &RecordBatch) -> Option<BooleanBuffer> {
        let values = self.expr.evaluate(rows).ok()?.into_array(rows.num_rows()).ok()?;
        let values = values.as_boolean_opt()?;
        Some(values.nulls().map_or_else(|| values.values().clone(), |nulls| values.values() & nulls.inner()))
    }
}

/// Reduces a dictionary to the entries that `values` uses. String functions process the entire dictionary, which
/// otherwise covers a whole partition.
fn compact_dictionary(values: ArrayRef) -> Option<ArrayRef> {
    match values.as_dictionary_opt::<Int32Type>() {
        Some(strings) if strings.values().len() > strings.len() => {
            let used_values = take(strings.values(), strings.keys(), None).ok()?;
            let keys = Int32Array::from_iter_values(0..i32::try_from(used_values.len()).ok()?);
            Some(Arc::new(DictionaryArray::try_new(keys, used_values).ok()?))
        }
        _ => Some(values),
    }
}
