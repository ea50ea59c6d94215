//! Conditions on what stays the same over a run, such as `site_name LIKE '%,%'`, are evaluated once a run.
//!
//! The argument for equal answers: a condition that travels depends on its row alone, and a row matches if each of those
//! between `AND` is true of it. Where one fails nothing is said here: another may guard it ([`super::short_circuit`]).

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanBufferBuilder, DictionaryArray, Int32Array, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use arrow::datatypes::{Int32Type, SchemaRef};
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use datafusion::physical_expr::{PhysicalExpr, conjunction_opt, split_conjunction};
use overlay_columnar::zone_rows::{ColumnOfZone, ZoneRows, is_by_run};

/// A predicate in two parts, which both have to hold.
pub(super) struct RunPredicate {
    of_runs: Conditions,
    of_rows: Option<Conditions>,
}

/// Some conditions, over only the columns that they ask about.
struct Conditions {
    expr: Arc<dyn PhysicalExpr>,
    columns: Vec<usize>,
    schema: SchemaRef,
}

impl RunPredicate {
    /// `None` if none of its conditions is about runs alone.
    pub fn of(predicate: &Arc<dyn PhysicalExpr>, table: &SchemaRef) -> Option<RunPredicate> {
        let is_of_runs = |condition: &Arc<dyn PhysicalExpr>| {
            collect_columns(condition)
                .iter()
                .all(|column| table.fields().get(column.index()).is_some_and(|field| is_by_run(field)))
        };
        let (of_runs, of_rows): (Vec<_>, Vec<_>) =
            split_conjunction(predicate).into_iter().cloned().partition(is_of_runs);
        let of_rows = match conjunction_opt(of_rows) {
            Some(expr) => Some(Conditions::of(expr, table)?),
            None => None,
        };
        Some(RunPredicate { of_runs: Conditions::of(conjunction_opt(of_runs)?, table)?, of_rows })
    }

    /// Which rows match; `None` if the zone has no runs, or a condition fails.
    pub fn mask(&self, zone: &ZoneRows) -> Option<BooleanBuffer> {
        let columns = self.of_runs.columns.iter().map(|column| match zone.column(*column) {
            ColumnOfZone::Runs(values) => with_own_texts(values),
            _ => None,
        });
        let runs = RecordBatch::try_new(Arc::clone(&self.of_runs.schema), columns.collect::<Option<_>>()?).ok()?;
        let met = self.of_runs.hold_for(&runs)?;
        let mut mask = BooleanBufferBuilder::new(zone.len());
        for (is_met, rows) in met.iter().zip(zone.rows_of_runs()) {
            mask.append_n(rows.len(), is_met);
        }
        let mask = mask.finish();
        match self.of_rows.as_ref().filter(|_| met.count_set_bits() > 0) {
            Some(of_rows) => Some(&mask & &of_rows.hold_for(&zone.select(&of_rows.columns, None).ok()?)?),
            None => Some(mask),
        }
    }
}

impl Conditions {
    fn of(expr: Arc<dyn PhysicalExpr>, table: &SchemaRef) -> Option<Conditions> {
        let columns: Vec<usize> = collect_columns(&expr).iter().map(|column| column.index()).collect();
        let schema = Arc::new(table.project(&columns).ok()?);
        Some(Conditions { expr: reassign_expr_columns(expr, &schema).ok()?, columns, schema })
    }

    fn hold_for(&self, rows: &RecordBatch) -> Option<BooleanBuffer> {
        let truths = self.expr.evaluate(rows).ok()?.into_array(rows.num_rows()).ok()?;
        let truths = truths.as_boolean_opt()?;
        Some(truths.nulls().map_or_else(|| truths.values().clone(), |nulls| truths.values() & nulls.inner()))
    }
}

/// The same values. What looks at texts looks at all of their dictionary, which is that of a whole day.
fn with_own_texts(values: ArrayRef) -> Option<ArrayRef> {
    match values.as_dictionary_opt::<Int32Type>() {
        Some(texts) if texts.values().len() > texts.len() => {
            let own = take(texts.values(), texts.keys(), None).ok()?;
            let keys = Int32Array::from_iter_values(0..i32::try_from(own.len()).ok()?);
            Some(Arc::new(DictionaryArray::try_new(keys, own).ok()?))
        }
        _ => Some(values),
    }
}
