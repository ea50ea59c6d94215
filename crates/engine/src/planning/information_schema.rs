//! What tables and columns there are, as tables: `information_schema`, and `DESCRIBE`, `SHOW TABLES` and `SHOW
//! COLUMNS`, which are written out as queries of it.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int32Array, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{MemorySchemaProvider, SchemaProvider};
use datafusion::datasource::MemTable;
use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::{
    ObjectName, ShowStatementFilter, ShowStatementFilterPosition as Position, ShowStatementOptions, Statement,
};
use overlay_columnar::sql_type::sql_type;
use overlay_core::api::request::{CATALOG, SCHEMA};
use overlay_ingest::schema::meaning;

/// As the standard calls it.
pub const INFORMATION_SCHEMA: &str = "information_schema";
/// Where each table has one of its name that describes its columns, so that an unknown name is found out like any
/// other.
pub const DESCRIPTIONS: &str = "descriptions";

/// The schemas that describe these tables, which all have these columns, and their names.
pub fn schemas(tables: &[String], columns: &SchemaRef) -> Result<[(&'static str, Arc<dyn SchemaProvider>); 2]> {
    let (information, descriptions) = (MemorySchemaProvider::new(), MemorySchemaProvider::new());
    for (name, rows) in [("tables", of_tables(tables)?), ("columns", of_columns(tables, columns)?)] {
        information.register_table(name.to_owned(), table(rows)?)?;
    }
    for name in tables {
        descriptions.register_table(name.clone(), table(description(columns)?)?)?;
    }
    Ok([(INFORMATION_SCHEMA, Arc::new(information)), (DESCRIPTIONS, Arc::new(descriptions))])
}

/// The query that such a statement stands for; `None` for any other statement.
pub fn as_query(statement: &Statement) -> Option<String> {
    match statement {
        Statement::ShowTables { show_options, .. } if show_options.show_in.is_none() => {
            let wanted = condition(show_options, "table_name");
            Some(format!("SELECT table_name FROM {INFORMATION_SCHEMA}.tables{wanted} ORDER BY table_name"))
        }
        Statement::ShowColumns { show_options, .. } => {
            let described = description_of(show_options.show_in.as_ref()?.parent_name.as_ref()?)?;
            Some(described + &condition(show_options, "column_name"))
        }
        Statement::ExplainTable { table_name, .. } => description_of(table_name),
        _ => None,
    }
}

/// Which rows are wanted, as `LIKE 'obs%'` behind the statement says.
fn condition(options: &ShowStatementOptions, column: &str) -> String {
    let Some(Position::Infix(filter) | Position::Suffix(filter)) = &options.filter_position else {
        return String::new();
    };
    let (like, pattern) = match filter {
        ShowStatementFilter::Where(condition) => return format!(" WHERE {condition}"),
        ShowStatementFilter::ILike(pattern) => ("ILIKE", pattern),
        ShowStatementFilter::Like(pattern) | ShowStatementFilter::NoKeyword(pattern) => ("LIKE", pattern),
    };
    format!(" WHERE {column} {like} '{}'", pattern.replace('\'', "''"))
}

fn description_of(table: &ObjectName) -> Option<String> {
    let (name, schemas) = table.0.split_last()?;
    let is_ours = schemas.iter().rev().zip([SCHEMA, CATALOG]).all(|(schema, ours)| schema.to_string() == ours);
    // Of another schema there is none, and the refusal has the name as it was written.
    let name = if is_ours { name.to_string() } else { format!("\"{}\"", table.to_string().replace('"', "")) };
    Some(format!("SELECT * FROM {DESCRIPTIONS}.{name}"))
}

/// Returns the SQL name of a type, or else Arrow's.
fn type_name(data_type: &DataType) -> String {
    sql_type(data_type).map_or_else(|| data_type.to_string(), str::to_owned)
}

fn table(rows: RecordBatch) -> Result<Arc<MemTable>> {
    Ok(Arc::new(MemTable::try_new(rows.schema(), vec![vec![rows]])?))
}

fn texts<'a>(texts: impl Iterator<Item = &'a str>) -> ArrayRef {
    Arc::new(StringArray::from(texts.collect::<Vec<_>>()))
}

fn batch(columns: Vec<(&str, ArrayRef)>) -> Result<RecordBatch> {
    let fields = columns.iter().map(|(name, column)| Field::new(*name, column.data_type().clone(), false));
    let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    Ok(RecordBatch::try_new(schema, columns.into_iter().map(|(_, column)| column).collect())?)
}

fn of_tables(tables: &[String]) -> Result<RecordBatch> {
    let same = |text: &'static str| texts(tables.iter().map(|_| text));
    batch(vec![
        ("table_catalog", same(CATALOG)),
        ("table_schema", same(SCHEMA)),
        ("table_name", texts(tables.iter().map(String::as_str))),
        ("table_type", same("BASE TABLE")),
    ])
}

fn of_columns(tables: &[String], columns: &SchemaRef) -> Result<RecordBatch> {
    let all = || tables.iter().flat_map(|table| columns.fields().iter().enumerate().map(move |field| (table, field)));
    let same = |text: &'static str| texts(all().map(|_| text));
    let types: Vec<String> = all().map(|(_, (_, field))| type_name(field.data_type())).collect();
    batch(vec![
        ("table_catalog", same(CATALOG)),
        ("table_schema", same(SCHEMA)),
        ("table_name", texts(all().map(|(table, _)| table.as_str()))),
        ("column_name", texts(all().map(|(_, (_, field))| field.name().as_str()))),
        ("ordinal_position", Arc::new(Int32Array::from_iter_values(all().map(|(_, (place, _))| place as i32 + 1)))),
        ("is_nullable", texts(all().map(|(_, (_, field))| yes_or_no(field.is_nullable())))),
        ("data_type", texts(types.iter().map(String::as_str))),
    ])
}

fn description(columns: &SchemaRef) -> Result<RecordBatch> {
    let types: Vec<String> = columns.fields().iter().map(|field| type_name(field.data_type())).collect();
    batch(vec![
        ("column_name", texts(columns.fields().iter().map(|field| field.name().as_str()))),
        ("data_type", texts(types.iter().map(String::as_str))),
        ("is_nullable", texts(columns.fields().iter().map(|field| yes_or_no(field.is_nullable())))),
        ("meaning", texts(columns.fields().iter().map(|field| meaning(field.name())))),
    ])
}

fn yes_or_no(is_so: bool) -> &'static str {
    if is_so { "YES" } else { "NO" }
}
