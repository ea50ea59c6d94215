//! Runs the `select` of an import spec.

use arrow::array::{BooleanArray, RecordBatch};
use arrow::datatypes::SchemaRef;
use overlay_import::{Select, SelectPlanner};
use overlay_planner::extension::Extension;
use overlay_planner::row_select::RowSelect;
use overlay_planner::session::Planner;
use overlay_sql::error::translate;

/// Plans the `select` of a spec with the SQL engine and the functions of an extension.
pub struct EnginePlanner(pub Extension);

struct PlannedSelect(RowSelect);

impl SelectPlanner for EnginePlanner {
    fn plan(&self, sql: &str, input: SchemaRef) -> Result<Box<dyn Select>, String> {
        // Expressions are evaluated outside a plan, so they use neither the planner's memory pool nor its threads.
        let planner = Planner::new(0, 1, self.0.clone()).map_err(|error| error.to_string())?;
        Ok(Box::new(PlannedSelect(RowSelect::plan(&planner, sql, &input).map_err(|error| error.to_string())?)))
    }
}

impl Select for PlannedSelect {
    fn schema(&self) -> SchemaRef {
        self.0.schema()
    }

    fn apply(&self, rows: &RecordBatch) -> Result<(RecordBatch, Option<BooleanArray>), String> {
        self.0.apply(rows).map_err(|error| translate(&error, "").message)
    }
}
