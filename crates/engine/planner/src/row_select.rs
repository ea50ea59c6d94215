//! Plans a `SELECT` that maps each row by itself, and applies it to batches. An import spec uses it to shape its rows.
//!
//! The statement has the dialect and the functions of a query, but only a select list and a `WHERE` clause, possibly
//! nested. The result for a row therefore does not depend on the batch that the row is in.

use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::{cast, filter_record_batch};
use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::catalog::{
    CatalogProvider, CatalogProviderList, MemoryCatalogProvider, MemoryCatalogProviderList, MemorySchemaProvider,
    SchemaProvider,
};
use datafusion::common::cast::as_boolean_array;
use datafusion::datasource::empty::EmptyTable;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan, Volatility};
use datafusion::physical_expr::{PhysicalExpr, create_physical_expr};
use futures::FutureExt;
use overlay_columnar::decode_dictionaries::plain_schema;
use overlay_core::api::request::{CATALOG, SCHEMA};
use overlay_engine::batches::new_batch;
use overlay_sql::policy;
use overlay_sql::semantics::output_names::with_unique_names;
use overlay_sql::walk::{Walk, any_node};

use crate::error::PlanError;
use crate::logical_plan::plan_sql;
use crate::session::Planner;

/// The name of the only table.
const INPUT: &str = "input";

/// A planned row-by-row `SELECT`.
pub struct RowSelect {
    /// The input columns that are read, and their schema without dictionaries, which some functions reject.
    columns: Vec<usize>,
    scanned: SchemaRef,
    steps: Vec<Step>,
    schema: SchemaRef,
}

enum Step {
    Filter(Arc<dyn PhysicalExpr>),
    Project(Vec<Arc<dyn PhysicalExpr>>, SchemaRef),
}

impl RowSelect {
    /// Plans `sql` over a table named `input`.
    ///
    /// # Errors
    /// Fails if the statement is invalid, or if it combines, orders or counts rows.
    pub fn plan(planner: &Planner, sql: &str, input: &SchemaRef) -> Result<RowSelect, PlanError> {
        RowSelect::plan_checked(planner, sql, input, |logical| {
            if any_node(logical, |node| Ok(!is_row_by_row(node)))? { Err(not_row_by_row()) } else { Ok(()) }
        })
    }

    /// Plans the expression `sql` over the columns of `input`.
    ///
    /// # Errors
    /// Fails if the expression is invalid, or if its result depends on anything but one row.
    pub fn plan_expression(planner: &Planner, sql: &str, input: &SchemaRef) -> Result<RowSelect, PlanError> {
        RowSelect::plan_checked(planner, &format!("SELECT ({sql}) AS result FROM {INPUT}"), input, |logical| {
            if any_node(logical, |node| Ok(!is_row_by_row(node) || !is_immutable(node)?))? {
                let message = "it must depend on one row only, and not on an aggregate, a window, a query or the clock";
                return Err(PlanError::Invalid(message.to_owned().into()));
            }
            Ok(())
        })
    }

    fn plan_checked(
        planner: &Planner,
        sql: &str,
        input: &SchemaRef,
        check: fn(&LogicalPlan) -> Result<(), PlanError>,
    ) -> Result<RowSelect, PlanError> {
        let input = plain_schema(input);
        let state = session(planner, &input)?;
        let names = [INPUT.to_owned()];
        let planned = plan_sql(&state, &planner.extension.sql, &names, sql, policy::parse(sql, &[])?).now_or_never();
        let logical = planned.ok_or_else(|| PlanError::Failed("the catalog did not respond at once".to_owned()))??;
        check(&logical)?;
        let optimized = state.optimize(&logical)?;
        let empty = Arc::new(Schema::empty());
        let mut select =
            RowSelect { columns: Vec::new(), scanned: Arc::clone(&empty), steps: Vec::new(), schema: empty };
        select.add_steps(&optimized, &input, &state)?;
        let names = optimized.schema().fields().iter().map(|field| field.name());
        let fields = select.schema.fields().iter().zip(names).map(|(field, name)| Field::clone(field).with_name(name));
        select.schema = with_unique_names(&Arc::new(Schema::new(fields.collect::<Vec<_>>())));
        Ok(select)
    }

    /// Returns the columns of the output.
    pub fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    /// Returns the output rows in input order. If the statement filters, also returns whether each input row was kept.
    ///
    /// # Errors
    /// Fails if an expression fails for some row.
    pub fn apply(&self, input: &RecordBatch) -> Result<(RecordBatch, Option<BooleanArray>)> {
        let scanned = input.project(&self.columns)?;
        let columns = scanned.columns().iter().zip(self.scanned.fields());
        let columns = columns.map(|(column, field)| cast(column, field.data_type())).collect::<Result<_, _>>()?;
        let mut rows = new_batch(&self.scanned, columns, input.num_rows())?;
        let mut kept = None;
        for step in &self.steps {
            let evaluate = |expr: &Arc<dyn PhysicalExpr>| expr.evaluate(&rows)?.into_array(rows.num_rows());
            rows = match step {
                Step::Project(exprs, schema) => {
                    new_batch(schema, exprs.iter().map(evaluate).collect::<Result<_>>()?, rows.num_rows())?
                }
                Step::Filter(condition) => {
                    let passed = evaluate(condition)?;
                    let passed = as_boolean_array(&passed)?;
                    // `passed` has one value for each row that the earlier filters kept.
                    let mut outcomes = passed.iter();
                    for is_kept in kept.get_or_insert_with(|| vec![true; input.num_rows()]) {
                        *is_kept = *is_kept && outcomes.next() == Some(Some(true));
                    }
                    filter_record_batch(&rows, passed)?
                }
            };
        }
        Ok((new_batch(&self.schema, rows.columns().to_vec(), rows.num_rows())?, kept.map(BooleanArray::from)))
    }

    /// Appends the steps of an optimized plan, and sets `schema` to their output.
    fn add_steps(&mut self, plan: &LogicalPlan, input: &SchemaRef, state: &SessionState) -> Result<(), PlanError> {
        let physical = |expr: &Expr, source: &LogicalPlan| {
            create_physical_expr(expr, source.schema(), state.execution_props(), &Default::default())
        };
        match plan {
            LogicalPlan::TableScan(scan) => {
                self.columns = scan.projection.clone().unwrap_or_else(|| (0..input.fields().len()).collect());
                self.scanned = Arc::new(input.project(&self.columns).map_err(DataFusionError::from)?);
                self.schema = Arc::clone(&self.scanned);
            }
            LogicalPlan::SubqueryAlias(alias) => self.add_steps(&alias.input, input, state)?,
            LogicalPlan::Filter(filter) => {
                self.add_steps(&filter.input, input, state)?;
                self.steps.push(Step::Filter(physical(&filter.predicate, &filter.input)?));
            }
            LogicalPlan::Projection(projection) => {
                self.add_steps(&projection.input, input, state)?;
                let exprs = projection.expr.iter().map(|expr| physical(expr, &projection.input));
                let exprs = exprs.collect::<Result<Vec<_>>>()?;
                let fields = exprs.iter().zip(projection.schema.fields());
                let fields =
                    fields.map(|(expr, field)| Ok(Field::new(field.name(), expr.data_type(&self.schema)?, true)));
                self.schema = Arc::new(Schema::new(fields.collect::<Result<Vec<_>>>()?));
                self.steps.push(Step::Project(exprs, Arc::clone(&self.schema)));
            }
            LogicalPlan::EmptyRelation(_) => {
                return Err(PlanError::Invalid("the WHERE clause is false for every row".to_owned().into()));
            }
            _ => return Err(not_row_by_row()),
        }
        Ok(())
    }
}

fn is_row_by_row(node: &LogicalPlan) -> bool {
    match node {
        LogicalPlan::TableScan(scan) => scan.table_name.table() == INPUT,
        _ => matches!(node, LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_)),
    }
}

/// Returns whether the expressions of `node` have no subquery, and no function whose result can change.
fn is_immutable(node: &LogicalPlan) -> Result<bool> {
    for expr in node.expressions() {
        let can_change = expr.exists(|part| match part {
            Expr::ScalarFunction(call) => Ok(call.func.signature().volatility != Volatility::Immutable),
            _ => Ok(matches!(part, Expr::ScalarSubquery(_) | Expr::InSubquery(_) | Expr::Exists(_))),
        })?;
        if can_change {
            return Ok(false);
        }
    }
    Ok(true)
}

fn not_row_by_row() -> PlanError {
    PlanError::Invalid(format!(
        "the statement must have the form SELECT ... FROM {INPUT} [WHERE ...]; join, group, sort and limit the rows \
         in a query after the import"
    ).into())
}

/// Returns a session whose only table is the input.
fn session(planner: &Planner, input: &SchemaRef) -> Result<SessionState> {
    let schema = Arc::new(MemorySchemaProvider::new());
    let catalog = Arc::new(MemoryCatalogProvider::new());
    schema.register_table(INPUT.to_owned(), Arc::new(EmptyTable::new(Arc::clone(input))))?;
    catalog.register_schema(SCHEMA, schema)?;
    let catalogs = Arc::new(MemoryCatalogProviderList::new());
    catalogs.register_catalog(CATALOG.to_owned(), catalog);
    let mut state = planner.state.clone();
    state.register_catalog_list(catalogs);
    state.mark_start_execution();
    Ok(state)
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, AsArray, DictionaryArray, Int64Array};
    use arrow::datatypes::{Int32Type, Int64Type};

    use super::*;

    fn run(sql: &str) -> Result<(RecordBatch, Option<BooleanArray>), String> {
        let site: ArrayRef = Arc::new(DictionaryArray::<Int32Type>::from_iter(["a", "b", "a", "a"]));
        let value: ArrayRef = Arc::new(Int64Array::from(vec![Some(1), Some(2), None, Some(4)]));
        let input = RecordBatch::try_from_iter([("site", site), ("value", value)]).unwrap();
        let select = RowSelect::plan(&Planner::new(1 << 20, 1, Default::default()).unwrap(), sql, &input.schema());
        select.map_err(|error| error.to_string())?.apply(&input).map_err(|error| error.to_string())
    }

    #[test]
    fn reports_the_rows_that_nested_filters_keep() {
        let inner = "SELECT site, coalesce(value, 0) * 2 AS twice FROM input WHERE value > 1";
        let (rows, kept) = run(&format!("SELECT twice FROM ({inner}) WHERE upper(site) = 'A'")).unwrap();
        assert_eq!(rows["twice"].as_primitive::<Int64Type>().values(), &[8]);
        assert_eq!(kept, Some(vec![false, false, false, true].into()));
        let (rows, kept) = run("SELECT 1 AS one FROM input").unwrap();
        assert_eq!((rows.num_rows(), kept), (4, None));
    }

    #[test]
    fn rejects_statements_that_combine_rows() {
        for sql in [
            "SELECT 1",
            "SELECT sum(value) FROM input",
            "SELECT DISTINCT site FROM input",
            "SELECT site FROM input LIMIT 1",
            "SELECT site FROM input ORDER BY value",
            "SELECT row_number() OVER () FROM input",
            "SELECT a.site FROM input a, input b",
            "SELECT site FROM input WHERE value IN (SELECT value FROM input)",
        ] {
            assert!(run(sql).unwrap_err().contains("must have the form"), "{sql}");
        }
    }
}
