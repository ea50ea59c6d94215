//! Metadata tables: `information_schema`, and the statements `DESCRIBE`, `SHOW TABLES`, `SHOW VIEWS` and
//! `SHOW COLUMNS`, which are rewritten as queries on them.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int32Array, RecordBatch, StringArray};
use datafusion::catalog::{MemorySchemaProvider, SchemaProvider};
use datafusion::datasource::MemTable;
use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::{
    ObjectName, ShowStatementFilter, ShowStatementFilterPosition as Position, ShowStatementOptions, Statement,
};
use overlay_columnar::sql_type::type_name;
use overlay_core::TableSchema;
use overlay_core::api::request::{CATALOG, SCHEMA};
use overlay_core::pinned_table::is_listed;
use overlay_core::quote::literal;

use crate::NamedSchema;
use crate::postgres::catalog::{self, Catalog};

/// The schema name that the SQL standard specifies.
pub const INFORMATION_SCHEMA: &str = "information_schema";
/// The schema that contains, for each table, a table of the same name that describes its columns. Describing an unknown
/// table therefore produces the usual error.
pub const DESCRIPTIONS_SCHEMA: &str = "descriptions";

/// Returns the names and providers of the metadata schemas. `tables` include the views.
pub fn schemas(tables: &[NamedSchema]) -> Result<[(&'static str, Arc<dyn SchemaProvider>); 3]> {
    let listed: Vec<_> = tables.iter().filter(|(name, schema)| is_listed(name, schema)).cloned().collect();
    let information = MemorySchemaProvider::new();
    let descriptions = MemorySchemaProvider::new();
    for (name, rows) in
        [("tables", tables_batch(&listed)?), ("views", views_batch(&listed)?), ("columns", columns_batch(&listed)?)]
    {
        information.register_table(name.to_owned(), mem_table(rows)?)?;
    }
    for (name, table) in tables {
        descriptions.register_table(name.to_string(), mem_table(description_batch(table)?)?)?;
    }
    Ok([
        (INFORMATION_SCHEMA, Arc::new(information)),
        (DESCRIPTIONS_SCHEMA, Arc::new(descriptions)),
        (catalog::NAME, Arc::new(Catalog { tables: listed })),
    ])
}

/// Returns the query that is equivalent to a `SHOW` or `DESCRIBE` statement, or `None` for any other statement.
pub fn as_query(statement: &Statement) -> Option<String> {
    match statement {
        Statement::ShowTables { show_options, .. } => list_query(show_options, "tables"),
        Statement::ShowViews { show_options, materialized: false, .. } => list_query(show_options, "views"),
        Statement::ShowColumns { show_options, .. } => {
            let query = describe_query(show_options.show_in.as_ref()?.parent_name.as_ref()?)?;
            Some(query + &where_clause(show_options, "column_name"))
        }
        Statement::ExplainTable { table_name, .. } => describe_query(table_name),
        _ => None,
    }
}

fn list_query(options: &ShowStatementOptions, list: &str) -> Option<String> {
    let filter = where_clause(options, "table_name");
    options
        .show_in
        .is_none()
        .then(|| format!("SELECT table_name FROM {INFORMATION_SCHEMA}.{list}{filter} ORDER BY table_name"))
}

/// Returns the WHERE clause for a statement's filter, such as `LIKE 'obs%'`.
fn where_clause(options: &ShowStatementOptions, column: &str) -> String {
    let Some(Position::Infix(filter) | Position::Suffix(filter)) = &options.filter_position else {
        return String::new();
    };
    let (like, pattern) = match filter {
        ShowStatementFilter::Where(condition) => return format!(" WHERE {condition}"),
        ShowStatementFilter::ILike(pattern) => ("ILIKE", pattern),
        ShowStatementFilter::Like(pattern) | ShowStatementFilter::NoKeyword(pattern) => ("LIKE", pattern),
    };
    format!(" WHERE {column} {like} {}", literal(pattern))
}

fn describe_query(table: &ObjectName) -> Option<String> {
    let (name, schemas) = table.0.split_last()?;
    let is_default_schema =
        schemas.iter().rev().zip([SCHEMA, CATALOG]).all(|(schema, expected)| schema.to_string() == expected);
    // Tables in other schemas have no description. Quote the full name so that the error shows it as written.
    let name = if is_default_schema { name.to_string() } else { format!("\"{}\"", table.to_string().replace('"', "")) };
    Some(format!("SELECT * FROM {DESCRIPTIONS_SCHEMA}.{name}"))
}

fn mem_table(rows: RecordBatch) -> Result<Arc<MemTable>> {
    Ok(Arc::new(MemTable::try_new(rows.schema(), vec![vec![rows]])?))
}

fn strings<'a>(strings: impl Iterator<Item = &'a str>) -> ArrayRef {
    Arc::new(StringArray::from(strings.collect::<Vec<_>>()))
}

fn batch(columns: Vec<(&str, ArrayRef)>) -> Result<RecordBatch> {
    Ok(RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, column)| (name, column, false)))?)
}

fn tables_batch(tables: &[NamedSchema]) -> Result<RecordBatch> {
    let repeated = |text: &'static str| strings(tables.iter().map(|_| text));
    batch(vec![
        ("table_catalog", repeated(CATALOG)),
        ("table_schema", repeated(SCHEMA)),
        ("table_name", strings(tables.iter().map(|(name, _)| &**name))),
        ("table_type", strings(tables.iter().map(|(_, table)| if table.is_view() { "VIEW" } else { "BASE TABLE" }))),
    ])
}

/// Lists the views among `tables`. The definition of a built-in view is empty.
fn views_batch(tables: &[NamedSchema]) -> Result<RecordBatch> {
    let views = || tables.iter().filter(|(_, table)| table.is_view());
    batch(vec![
        ("table_catalog", strings(views().map(|_| CATALOG))),
        ("table_schema", strings(views().map(|_| SCHEMA))),
        ("table_name", strings(views().map(|(name, _)| &**name))),
        ("view_definition", strings(views().map(|(_, view)| view.view_sql().unwrap_or_default()))),
    ])
}

fn columns_batch(tables: &[NamedSchema]) -> Result<RecordBatch> {
    let table_columns = || {
        tables
            .iter()
            .flat_map(|(name, table)| table.arrow().fields().iter().enumerate().map(move |field| (name, field)))
    };
    let repeated = |text: &'static str| strings(table_columns().map(|_| text));
    let types: Vec<String> = table_columns().map(|(_, (_, field))| type_name(field.data_type())).collect();
    batch(vec![
        ("table_catalog", repeated(CATALOG)),
        ("table_schema", repeated(SCHEMA)),
        ("table_name", strings(table_columns().map(|(table, _)| &**table))),
        ("column_name", strings(table_columns().map(|(_, (_, field))| field.name().as_str()))),
        (
            "ordinal_position",
            Arc::new(Int32Array::from_iter_values(table_columns().map(|(_, (index, _))| index as i32 + 1))),
        ),
        ("is_nullable", strings(table_columns().map(|(_, (_, field))| yes_or_no(field.is_nullable())))),
        ("data_type", strings(types.iter().map(String::as_str))),
    ])
}

fn description_batch(table: &TableSchema) -> Result<RecordBatch> {
    let columns = table.arrow();
    let types: Vec<String> = columns.fields().iter().map(|field| type_name(field.data_type())).collect();
    batch(vec![
        ("column_name", strings(columns.fields().iter().map(|field| field.name().as_str()))),
        ("data_type", strings(types.iter().map(String::as_str))),
        ("is_nullable", strings(columns.fields().iter().map(|field| yes_or_no(field.is_nullable())))),
        ("meaning", strings(table.columns.iter().map(|column| column.description.as_str()))),
    ])
}

pub(crate) fn yes_or_no(value: bool) -> &'static str {
    if value { "YES" } else { "NO" }
}
