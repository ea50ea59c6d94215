//! Builds the logical plans of statements and tables, for queries and for the views that they read.

use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::common::{Column, TableReference};
use datafusion::datasource::{ViewTable, provider_as_source};
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::execution::context::SQLOptions;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, cast};
use datafusion::sql::parser::Statement;
use overlay_columnar::decode_dictionaries::plain_schema;
use overlay_columnar::plain_strings::with_plain_strings;
use overlay_sql::error::translate_with_names;
use overlay_sql::extension::SqlExtension;
use overlay_sql::out_of_line::statement_to_plan;
use overlay_sql::output_types::with_integer_fields;
use overlay_sql::policy;
use overlay_sql::semantics::subquery_order;
use overlay_sql::syntax::lowering;
use overlay_sql::syntax::with_queries::WithQueries;
use overlay_sql::upstream::outer_tables;

use crate::error::PlanError;

/// Builds and validates the logical plan of a parsed statement. `sql` is used only in error messages.
pub(crate) async fn plan_sql(
    session: &SessionState,
    extension: &SqlExtension,
    table_names: &[String],
    sql: &str,
    statement: Statement,
) -> Result<LogicalPlan, PlanError> {
    let logical = lowering::lower(plan_unchecked(session, extension, table_names, sql, statement).await?)?;
    let read_only = SQLOptions::new().with_allow_ddl(false).with_allow_dml(false).with_allow_statements(false);
    read_only.verify_plan(&logical)?;
    policy::check_plan(&logical, extension)?;
    Ok(with_integer_fields(subquery_order::rewrite(logical)?)?)
}

/// The first step of [`plan_sql`], whose result is neither lowered nor validated.
pub(crate) async fn plan_unchecked(
    session: &SessionState,
    extension: &SqlExtension,
    table_names: &[String],
    sql: &str,
    mut statement: Statement,
) -> Result<LogicalPlan, PlanError> {
    let mut with_queries = WithQueries::default();
    if let Some(query) = policy::query_of(&mut statement) {
        outer_tables::qualify(query);
        with_queries = WithQueries::of(query);
    }
    let planned = statement_to_plan(session, statement).await.and_then(|plan| with_queries.share(plan));
    planned.map_err(|error| match translate_with_names(&error, sql, table_names, extension) {
        Some(translated) => PlanError::Invalid(translated),
        None => PlanError::in_statement(&error, sql),
    })
}

/// The representation in which the planner sees string columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StringRepresentation {
    /// Dictionaries, as stored.
    Dictionary,
    /// String views. These are slower, but some functions accept no dictionaries.
    View,
    /// `Utf8`, for a plan that spills.
    Contiguous,
}

/// Returns the table with its string columns cast to `representation`.
pub(crate) fn with_strings(
    name: &str,
    table: Arc<dyn TableProvider>,
    representation: StringRepresentation,
) -> Result<Arc<dyn TableProvider>> {
    let stored = table.schema();
    let plain = match representation {
        StringRepresentation::Dictionary => return Ok(table),
        StringRepresentation::View => plain_schema(&stored),
        StringRepresentation::Contiguous => Arc::new(with_plain_strings(&stored)),
    };
    let columns = stored.fields().iter().zip(plain.fields()).map(|(stored, plain)| {
        let column = Expr::Column(Column::from_name(stored.name()));
        match stored.data_type() == plain.data_type() {
            true => column,
            false => cast(column, plain.data_type().clone()).alias(plain.name()),
        }
    });
    let scan = LogicalPlanBuilder::scan(TableReference::bare(name), provider_as_source(table), None)?;
    Ok(Arc::new(ViewTable::new(scan.project(columns)?.build()?, None)))
}
