//! Evaluates a key or an argument on a zone, for as few values as the encoding of its columns allows.
//!
//! | Expression | Evaluated |
//! |---|---|
//! | On tags | Once per run |
//! | On one dictionary-encoded column | Once per dictionary |
//! | On the hour, day or month of a time | Once per period |
//! | A `CASE` with constant results | As conditions; see [`super::branches`] |
//! | On several columns | Per row, but its parts that read one column as above |

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, UInt16Array, UInt32Array};
use arrow::buffer::Buffer;
use arrow::compute::take;
use arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::physical_expr::expressions::{CastExpr, Column, Literal};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::TableSchema;
use overlay_functions::datetime::distinct_times::Resolution;
use overlay_sql::walk::Walk;

use super::branches::Branches;
use super::{Derived, RunLookup, SMALL_DICTIONARY_MAX, ValueIndexing, Values};
use crate::batches::schema_of;
use crate::scan::memo::Memo;
use crate::scan::predicate::{EvaluationError, project_expr};

type Expr = Arc<dyn PhysicalExpr>;

/// An expression rewritten over only the columns it references, with their indices in the table.
pub(super) struct Operand {
    pub expr: Expr,
    pub columns: Vec<usize>,
    pub schema: SchemaRef,
    /// The expression's values on recent dictionaries, each of which may have thousands of entries.
    on_dictionaries: Memo<Buffer, (ArrayRef, Arc<Derived>)>,
    /// The periods in which the expression is constant, if it reads only a time.
    resolution: Option<Resolution>,
    /// The expression as a choice among constants, and what has been derived from them.
    branches: Option<(Branches, Arc<Derived>)>,
    parts: Option<Parts>,
}

/// An expression on several columns, over its largest parts that read one.
struct Parts {
    expr: Expr,
    operands: Vec<Operand>,
    schema: SchemaRef,
}

impl Operand {
    pub fn new(expr: &Expr, table: &TableSchema) -> Result<Operand> {
        let branches = Branches::new(expr, table).map(|branches| (branches, Arc::default()));
        let parts = Parts::new(expr, table)?;
        let (expr, columns) = project_expr(expr, table.arrow())?;
        let schema = Arc::new(table.arrow().project(&columns)?);
        let resolution = resolution(&expr, &schema);
        Ok(Operand { expr, schema, columns, on_dictionaries: Memo::default(), resolution, branches, parts })
    }

    /// Returns the index in the table if the expression is a plain column.
    pub fn column(&self) -> Option<usize> {
        self.columns.first().copied().filter(|_| self.expr.is::<Column>())
    }

    pub fn values(&self, zone: &ZoneRows) -> Result<Values> {
        if let Some(runs) = self.columns.iter().map(|column| zone.run_values(*column)).collect() {
            return Ok(Values::new(ValueIndexing::Runs, self.apply(runs)?));
        }
        // Converting a larger dictionary would cost more than the rows, and looking it up would miss the CPU's cache.
        if let [column] = self.columns[..]
            && let Some((coded, rows)) = zone.coded(column)
            && coded.value_count() <= rows.len().max(SMALL_DICTIONARY_MAX)
        {
            let evaluate = || self.apply(vec![coded.dictionary_with_null()]).map(|values| (values, Arc::default()));
            let (values, derived) = self.on_dictionaries.get(coded.dictionary_buffer(), Buffer::ptr_eq, evaluate)?;
            return Ok(Values { indexing: ValueIndexing::Codes(coded.codes(rows)), values, derived });
        }
        if let Some((branches, derived)) = &self.branches
            && let Some(codes) = branches.codes(zone)
        {
            let values = Arc::clone(&branches.results);
            return Ok(Values { indexing: ValueIndexing::Codes(codes), values, derived: Arc::clone(derived) });
        }
        // A part may fail on rows that the whole expression would not evaluate it for.
        if let Some(values) = self.parts.as_ref().and_then(|parts| parts.evaluate(zone).ok()) {
            return Ok(Values::new(ValueIndexing::Rows, values));
        }
        let columns = zone.select(&self.columns, None)?.into_parts().1;
        if let Some((starts, periods)) = self.resolution.and_then(|resolution| resolution.periods(&columns[0]))
            && let Ok(values) = self.apply(vec![starts])
        {
            return Ok(Values::new(ValueIndexing::Codes(periods), values));
        }
        Ok(Values::new(ValueIndexing::Rows, self.apply(columns)?))
    }

    /// Returns one value for each row.
    pub fn of_rows(&self, zone: &ZoneRows) -> Result<ArrayRef> {
        if self.column().is_some() {
            return self.apply(zone.select(&self.columns, None)?.into_parts().1);
        }
        let Values { indexing, values, .. } = self.values(zone)?;
        Ok(match indexing {
            ValueIndexing::Rows => values,
            ValueIndexing::Runs => take(&values, &UInt32Array::from(RunLookup::new(zone).runs_of_all_rows()), None)?,
            ValueIndexing::Codes(codes) => take(&values, &UInt16Array::from(codes), None)?,
        })
    }

    /// Evaluates the expression on values of its columns.
    fn apply(&self, mut columns: Vec<ArrayRef>) -> Result<ArrayRef> {
        if self.expr.is::<Column>() {
            return Ok(columns.swap_remove(0));
        }
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns)?;
        let computed = self.expr.evaluate(&batch).and_then(|values| values.into_array(batch.num_rows()));
        computed.map_err(|error| EvaluationError::wrap(&self.expr, &batch, error))
    }
}

impl Parts {
    /// Returns `None` unless `expr` reads several columns, and computes something from one of them alone.
    fn new(expr: &Expr, table: &TableSchema) -> Result<Option<Parts>> {
        if collect_columns(expr).len() < 2 {
            return Ok(None);
        }
        let mut parts = Vec::<Expr>::new();
        let outer = Arc::clone(expr).transform_down(|part| {
            if collect_columns(&part).len() != 1 {
                return Ok(Transformed::no(part));
            }
            parts.push(part);
            Ok(Transformed::new(Arc::new(Column::new("", parts.len() - 1)) as _, true, TreeNodeRecursion::Jump))
        })?;
        if parts.iter().all(|part| part.is::<Column>()) {
            return Ok(None);
        }
        let types = parts.iter().map(|part| part.data_type(table.arrow())).collect::<Result<Vec<_>>>()?;
        let operands = parts.iter().map(|part| Operand::new(part, table)).collect::<Result<_>>()?;
        Ok(Some(Parts { expr: outer.data, operands, schema: schema_of(types.into_iter()) }))
    }

    fn evaluate(&self, zone: &ZoneRows) -> Result<ArrayRef> {
        let parts = self.operands.iter().map(|operand| operand.of_rows(zone)).collect::<Result<_>>()?;
        self.expr.evaluate(&RecordBatch::try_new(Arc::clone(&self.schema), parts)?)?.into_array(zone.len())
    }
}

/// Returns the periods in which `expr` is constant, if it reads a time once and takes its date or one of its fields.
pub(crate) fn resolution(expr: &Expr, columns: &Schema) -> Option<Resolution> {
    let mut inputs = expr.children().into_iter().filter(|child| !child.is::<Literal>());
    let input = inputs.next().filter(|_| inputs.next().is_none())?;
    let text = |argument: &Expr| Some(argument.downcast_ref::<Literal>()?.value().try_as_str()??.to_owned());
    let (field, time_zone) = match expr.downcast_ref::<ScalarFunctionExpr>() {
        Some(call) if matches!(call.name(), "date_trunc" | "date_part") => {
            (text(call.args().first()?)?, call.args().get(2).map(text))
        }
        _ if expr.downcast_ref::<CastExpr>().is_some_and(|cast| *cast.cast_type() == DataType::Date32) => {
            ("day".to_owned(), None)
        }
        _ => return resolution(input, columns),
    };
    let time_zone = match (input.downcast_ref::<ScalarFunctionExpr>(), time_zone) {
        // For an instant, this is the wall-clock time.
        (Some(call), None) if call.name() == "timezone" => {
            let [name, time] = call.args() else { return None };
            let is_instant = matches!(time.data_type(columns), Ok(DataType::Timestamp(_, Some(_))));
            text(name).filter(|_| is_instant && time.is::<Column>())?
        }
        (_, time_zone) if input.is::<Column>() => match input.data_type(columns).ok()? {
            DataType::Timestamp(_, Some(name)) if &*name != "UTC" => return None,
            _ => time_zone.unwrap_or_else(|| Some("UTC".to_owned()))?,
        },
        _ => return None,
    };
    Resolution::new(&field, &time_zone)
}
