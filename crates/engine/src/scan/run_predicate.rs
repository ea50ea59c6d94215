//! Evaluates conditions on run-end encoded columns, such as `site_name LIKE '%,%'`, once per run. The results also
//! serve the other partitions that share those runs.
//!
//! This gives the same result as evaluating each row, because a pushed-down condition depends only on the values in its
//! row. If a conjunct raises an error, the caller falls back to [`super::short_circuit`], because another conjunct may
//! exclude the rows that cause the error.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, DictionaryArray, Int32Array, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use arrow::datatypes::{Int32Type, SchemaRef};
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use datafusion::physical_expr::{PhysicalExpr, conjunction_opt, split_conjunction};
use overlay_columnar::ordered::collect_mask;
use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::TableSchema;
use parking_lot::RwLock;

use super::memo::Memo;

/// The result for each run, or `None` if it has not been evaluated yet.
type RunResults = Arc<RwLock<Vec<Option<bool>>>>;

/// A predicate split into its per-run and per-row conjuncts.
pub(super) struct RunPredicate {
    per_run: Conditions,
    per_row: Option<Conditions>,
    /// Keyed by the values of one tag, because partitions share all tags or none.
    results: Memo<ArrayRef, RunResults>,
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
        let per_run = Conditions::new(conjunction_opt(per_run)?, table.arrow())?;
        Some(RunPredicate { per_run, per_row, results: Memo::default() })
    }

    /// Returns the row mask, or `None` if the zone is not run-end encoded or a condition fails.
    pub fn mask(&self, zone: &ZoneRows) -> Option<BooleanBuffer> {
        let rows = zone.rows_of_runs(&self.recall(zone).or_else(|| self.evaluate(zone))?);
        let mask = zone.mask_of(&rows);
        match self.per_row.as_ref().filter(|_| !rows.is_empty()) {
            Some(per_row) => Some(&mask & &per_row.evaluate(&zone.select(&per_row.columns, None).ok()?)?),
            None => Some(mask),
        }
    }

    /// Like [`RunPredicate::mask`], but returns `None` instead of evaluating any expression.
    pub fn known_mask(&self, zone: &ZoneRows) -> Option<BooleanBuffer> {
        let rows = zone.rows_of_runs(&self.recall(zone)?);
        (self.per_row.is_none() || rows.is_empty()).then(|| zone.mask_of(&rows))
    }

    fn results(&self, zone: &ZoneRows) -> Option<RunResults> {
        let values = zone.all_run_values(*self.per_run.columns.first()?)?;
        self.results.get(values, Arc::ptr_eq, || Ok::<_, ()>(Arc::new(RwLock::new(vec![None; values.len()])))).ok()
    }

    /// Returns the result for each run of the zone, if all of them are known.
    fn recall(&self, zone: &ZoneRows) -> Option<BooleanBuffer> {
        let results = self.results(zone)?;
        let results = &results.read()[zone.runs()];
        let are_known = results.iter().fold(true, |are_known, result| are_known & result.is_some());
        are_known.then(|| collect_mask(results, |result| result == Some(true)))
    }

    fn evaluate(&self, zone: &ZoneRows) -> Option<BooleanBuffer> {
        let runs = zone.runs();
        let values = |column: &usize| compact_dictionary(zone.all_run_values(*column)?.slice(runs.start, runs.len()));
        let columns = self.per_run.columns.iter().map(values).collect::<Option<_>>()?;
        let mask = self.per_run.evaluate(&RecordBatch::try_new(Arc::clone(&self.per_run.schema), columns).ok()?)?;
        let results = self.results(zone)?;
        results.write()[runs].iter_mut().zip(&mask).for_each(|(result, is_match)| *result = Some(is_match));
        Some(mask)
    }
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
