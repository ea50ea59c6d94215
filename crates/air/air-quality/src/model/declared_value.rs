//! Computes a declared value, which is a column or an expression, for `expr_layout` and `sql_layout`.

use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion::common::Result;
use datafusion::logical_expr::{Expr, cast, ident};
use overlay_core::api::sql_state::SqlError;
use overlay_core::declaration::{ColumnKind, DeclaredValue};
use overlay_core::quote::identifier;
use overlay_core::{TableSchema, value_expression};
use overlay_planner::extension::Extension;
use overlay_planner::row_select::RowSelect;
use overlay_planner::session::Planner;

use super::layout::LayoutError;
use super::lookups::local_function;

/// Plans expressions. They are evaluated outside a plan, so they use neither its memory pool nor its threads.
static PLANNER: LazyLock<Result<Planner, String>> = LazyLock::new(|| {
    let extension = Extension { sql: crate::functions::sql_extension(), ..Extension::default() };
    Planner::new(0, 1, extension).map_err(|error| error.to_string())
});

/// Returns a value as a `Float64` expression over a row of the table, which needs no coercion. If the value is computed,
/// the expression cannot be sent to another node.
///
/// # Errors
/// Fails if the value's expression does not fit the table, which can happen after a column has changed its type.
pub fn value_expr(value: &DeclaredValue, schema: &TableSchema) -> Result<Expr, SqlError> {
    let Some(sql) = &value.expression else { return Ok(cast(ident(&value.column), DataType::Float64)) };
    let (select, input) = plan(sql, schema)?;
    let arguments = input.fields().iter().map(|field| ident(field.name())).collect();
    let types = input.fields().iter().map(|field| field.data_type().clone()).collect();
    let kernel = move |args: &[ArrayRef]| -> Result<ArrayRef> {
        let (rows, _) = select.apply(&RecordBatch::try_new(Arc::clone(&input), args.to_vec())?)?;
        Ok(arrow::compute::cast(rows.column(0), &DataType::Float64)?)
    };
    Ok(local_function("declared_value", types, DataType::Float64, kernel).call(arguments))
}

/// Returns a value as SQL over a row of the table. Call [`check_expression`] first.
pub fn value_sql(value: &DeclaredValue) -> String {
    match &value.expression {
        Some(sql) => format!("CAST(({sql}) AS float8)"),
        None => identifier(&value.column),
    }
}

/// Checks that the expression of a value, if it has one, computes a number from nothing but one row of the table.
pub fn check_expression(value: &DeclaredValue, schema: &TableSchema) -> Result<(), LayoutError> {
    value.expression.as_ref().map_or(Ok(()), |sql| plan(sql, schema).map(drop))
}

/// Returns the plan of an expression, and the columns that it reads.
fn plan(sql: &str, schema: &TableSchema) -> Result<(RowSelect, SchemaRef), LayoutError> {
    let invalid = |reason: String| LayoutError::Expression { sql: sql.to_owned(), reason };
    let mut fields = Vec::new();
    for name in value_expression::columns(sql).map_err(invalid)? {
        ColumnKind::Operand.check(schema, &name).map_err(invalid)?;
        let field = schema.arrow().field_with_name(&name).map_err(|error| invalid(error.to_string()))?;
        fields.push(field.clone().with_nullable(true));
    }
    let input = Arc::new(Schema::new(fields));
    let planner = PLANNER.as_ref().map_err(|reason| invalid(reason.clone()))?;
    let select = RowSelect::plan_expression(planner, sql, &input).map_err(|error| invalid(error.to_string()))?;
    let output = select.schema();
    if output.fields().len() != 1 || !output.field(0).data_type().is_numeric() {
        return Err(invalid("its result must be a number".to_owned()));
    }
    Ok((select, input))
}
