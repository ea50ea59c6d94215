//! Decides which queries a statement runs, and what becomes of their rows.

use std::collections::BTreeSet;

use arrow::datatypes::{DataType, Schema};
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::sql_state::{SqlError, SqlState};
use overlay_core::plural::plural;
use overlay_core::table::{ColumnDef, TableDefinition};
use overlay_sql::write::{
    self, Action, ColumnChange, NewTable, OnConflict, Selection, Source, ValuesRow, resolve_columns,
};

use super::Queries;
use super::sorter::Layout;

/// The steps of a statement.
pub struct Recipe {
    pub effect: Effect,
    /// The table's schema afterwards.
    pub schema: TableSchema,
    pub queries: Vec<String>,
    /// The place of the rows to remove in the results.
    pub removed: Option<Layout>,
    /// The place of the rows to add in the results.
    pub added: Option<Layout>,
    /// The columns in which an added row keeps the stored value.
    pub fixed_columns: Vec<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Insert,
    /// Skips the rows whose key is in the table, or in an earlier row.
    InsertNew,
    /// Like `Insert`, but no two rows may have the same key.
    InsertOrUpdate,
    /// Without rows to remove, the added ones update those with the same keys.
    Update,
    Delete,
    DeleteAll,
    Create,
    /// Changes only the schema.
    Extend,
    /// Replaces all rows by the added ones.
    Rewrite {
        converts_key: bool,
    },
}

impl Recipe {
    fn new(effect: Effect, schema: TableSchema, queries: Vec<String>) -> Recipe {
        Recipe { effect, schema, queries, removed: None, added: None, fixed_columns: Vec::new() }
    }

    /// Returns the steps of `CREATE TABLE`.
    pub async fn create(table: &NewTable, queries: &dyn Queries) -> Result<Recipe, Failure> {
        let types =
            resolve_types(table.columns.iter().filter_map(|column| column.type_name.as_deref()).collect(), queries);
        let types = types.await?.into_iter();
        let Some(query) = &table.query else {
            let schema = table.schema(types, &Schema::empty()).map_err(invalid)?;
            check_defaults(&schema, queries).await?;
            return Ok(Recipe::new(Effect::Create, schema, Vec::new()));
        };
        let result = queries.describe(query).await?;
        let schema = table.schema(types, &result).map_err(invalid)?;
        check_defaults(&schema, queries).await?;
        let query = write::cast_query(query, &result, &Vec::from_iter(&schema.columns)).map_err(invalid)?;
        Ok(Recipe { added: Some(in_order(&schema)), ..Recipe::new(Effect::Create, schema, vec![query]) })
    }

    /// Returns the steps of `ALTER TABLE`.
    pub async fn alter(
        table: &str,
        schema: &TableSchema,
        changes: &[ColumnChange],
        queries: &dyn Queries,
    ) -> Result<Recipe, Failure> {
        let types = resolve_types(changes.iter().filter_map(ColumnChange::type_name).collect(), queries).await?;
        let write::Altered { schema, query, converts_key } =
            write::alter(table, schema, changes, types.into_iter()).map_err(invalid)?;
        let Some(query) = query else { return Ok(Recipe::new(Effect::Extend, schema, Vec::new())) };
        check_defaults(&schema, queries).await?;
        let added = Some(in_order(&schema));
        Ok(Recipe { added, ..Recipe::new(Effect::Rewrite { converts_key }, schema, vec![query]) })
    }

    /// Returns the steps of `INSERT`. `default` replaces that of one column, for this statement.
    pub async fn insert(
        stored: &TableSchema,
        default: Option<(usize, String)>,
        names: &[String],
        source: &Source,
        on_conflict: Option<&OnConflict>,
        queries: &dyn Queries,
    ) -> Result<Recipe, Failure> {
        let schema = &with_default(stored, default)?;
        let (effect, assigned) = match on_conflict {
            Some(clause) => {
                let assigned = clause.assigned_columns(schema).map_err(invalid)?;
                (if assigned.is_empty() { Effect::InsertNew } else { Effect::InsertOrUpdate }, Some(assigned))
            }
            None => (Effect::Insert, None),
        };
        let join = on_conflict.filter(|clause| clause.needs_join());
        let (stated, queries) = match source {
            Source::Values(rows) => {
                let stated = insert_targets(schema, names, rows[0].values.len())?;
                let queries = values_queries(schema, &stated, rows, join);
                (stated, queries)
            }
            Source::Query(query) => {
                let result = queries.describe(query).await?;
                let stated = insert_targets(schema, names, result.fields().len())?;
                let targets = with_default_columns(schema, &stated);
                let query = write::cast_query(query, &result, &columns(schema, &targets)).map_err(invalid)?;
                (stated, vec![joined(schema, &targets, &query, join)])
            }
        };
        let targets = with_default_columns(schema, &stated);
        let updated = assigned.unwrap_or(stated);
        let key = schema.sort_columns();
        let position = |column: usize| targets.iter().position(|target| *target == column);
        let is_fixed = |column: &usize| !updated.contains(column) && !key.contains(column);
        let added = if join.is_some() { in_order(schema) } else { (0..schema.columns.len()).map(position).collect() };
        let typed = with_typed(&with_typed(stored, &targets)?, &updated)?;
        Ok(Recipe {
            added: Some(added),
            fixed_columns: (0..schema.columns.len()).filter(is_fixed).collect(),
            ..Recipe::new(effect, typed, queries)
        })
    }

    /// Returns the steps of `UPDATE`. Its query has the old row, followed by the assigned values.
    pub async fn update(
        schema: &TableSchema,
        rows: &Selection,
        assignments: &[(String, String)],
        queries: &dyn Queries,
    ) -> Result<Recipe, Failure> {
        let targets = write::resolve_assignments(schema, assignments).map_err(invalid)?;
        let assignments = write::with_defaults(assignments, &columns(schema, &targets));
        let values = assignments.iter().map(|(_, value)| format!("({value})")).collect();
        let result = queries.describe(&rows.query(values)).await?;
        let query = rows.typed_query(&assignments, &result, &columns(schema, &targets)).map_err(invalid)?;
        let mut added = in_order(schema);
        for (position, target) in targets.iter().enumerate() {
            added[*target] = Some(schema.columns.len() + position);
        }
        let keeps_keys = schema.has_unique_key && !schema.sort_columns().iter().any(|key| targets.contains(key));
        Ok(Recipe {
            removed: (!keeps_keys).then(|| in_order(schema)),
            added: Some(added),
            ..Recipe::new(Effect::Update, with_typed(schema, &targets)?, vec![query])
        })
    }

    /// Returns the steps of `DELETE`.
    pub fn delete(schema: &TableSchema, rows: &Selection) -> Recipe {
        if rows.is_all() {
            return Recipe::new(Effect::DeleteAll, schema.clone(), Vec::new());
        }
        let queries = vec![rows.query(Vec::new())];
        Recipe { removed: Some(in_order(schema)), ..Recipe::new(Effect::Delete, schema.clone(), queries) }
    }
}

/// Returns queries from which the types of a statement's parameters can be inferred. `schema` is that of its table.
pub fn parameter_queries(action: &Action, schema: Option<&TableSchema>) -> Result<Vec<String>, Failure> {
    Ok(match (action, schema) {
        (
            Action::Insert { source: Source::Query(query), .. } | Action::Create(NewTable { query: Some(query), .. }),
            _,
        ) => {
            vec![query.clone()]
        }
        (Action::Insert { columns: names, source: Source::Values(rows), on_conflict }, Some(schema)) => {
            let join = on_conflict.as_ref().filter(|clause| clause.needs_join());
            values_queries(schema, &insert_targets(schema, names, rows[0].values.len())?, rows, join)
        }
        (Action::Update { rows, assignments }, Some(schema)) => {
            let targets = write::resolve_assignments(schema, assignments).map_err(invalid)?;
            vec![rows.untyped_query(assignments, &columns(schema, &targets))]
        }
        (Action::Delete(rows), _) => vec![rows.query(Vec::new())],
        _ => Vec::new(),
    })
}

/// Returns the columns that receive the `count` values of each inserted row.
fn insert_targets(schema: &TableSchema, names: &[String], count: usize) -> Result<Vec<usize>, Failure> {
    let targets = match names {
        [] => (0..count.min(schema.columns.len())).collect(),
        _ => resolve_columns(schema, names).map_err(invalid)?,
    };
    if targets.len() != count {
        let expected = plural(targets.len(), "target column");
        let message = format!("INSERT has {} for {expected}", plural(count, "value"));
        return Err(invalid(SqlError::new(SqlState::SyntaxError, message)));
    }
    Ok(targets)
}

/// Returns the `stated` columns, followed by the others that have a default.
fn with_default_columns(schema: &TableSchema, stated: &[usize]) -> Vec<usize> {
    let gets_default = |column: &usize| schema.columns[*column].default.is_some() && !stated.contains(column);
    stated.iter().copied().chain((0..schema.columns.len()).filter(gets_default)).collect()
}

/// Returns the queries for `rows`, which have the `stated` columns.
fn values_queries(
    schema: &TableSchema,
    stated: &[usize],
    rows: &[ValuesRow],
    join: Option<&OnConflict>,
) -> Vec<String> {
    let targets = with_default_columns(schema, stated);
    write::values_queries(rows, &columns(schema, &targets), |values| joined(schema, &targets, values, join))
}

/// Joins the rows of `source` with the table, if there is a clause that needs it.
fn joined(schema: &TableSchema, targets: &[usize], source: &str, join: Option<&OnConflict>) -> String {
    match join {
        Some(clause) => clause.join_query(schema, targets, source),
        None => source.to_owned(),
    }
}

/// Fails if a default is not an expression for its column's type, or refers to a column.
async fn check_defaults(schema: &TableSchema, queries: &dyn Queries) -> Result<(), Failure> {
    if let Some(query) = write::defaults_query(&schema.columns) {
        queries.describe(&query).await?;
    }
    Ok(())
}

/// Returns the stored type for each name, as `CAST` understands it.
async fn resolve_types(names: Vec<&str>, queries: &dyn Queries) -> Result<Vec<DataType>, Failure> {
    let distinct = Vec::from_iter(BTreeSet::from_iter(names.iter().copied()));
    if distinct.is_empty() {
        return Ok(Vec::new());
    }
    let result = queries.describe(&write::null_casts(&distinct)).await?;
    let field = |name: &&str| result.fields().get(distinct.binary_search(name).ok()?);
    Ok(names.iter().filter_map(field).map(|field| write::stored_type(field.data_type())).collect())
}

/// Makes the types of the `assigned` columns final. An import would otherwise take their values for missing ones.
fn with_typed(schema: &TableSchema, assigned: &[usize]) -> Result<TableSchema, Failure> {
    let mut definition = TableDefinition::clone(schema);
    assigned.iter().for_each(|column| definition.columns[*column].is_untyped = false);
    TableSchema::new(definition).map_err(|error| invalid(error.to_string().into()))
}

fn with_default(schema: &TableSchema, default: Option<(usize, String)>) -> Result<TableSchema, Failure> {
    let Some((column, sql)) = default else { return Ok(schema.clone()) };
    let mut definition = TableDefinition::clone(schema);
    definition.columns[column].default = Some(sql.into());
    TableSchema::new(definition).map_err(|error| invalid(error.to_string().into()))
}

fn columns<'a>(schema: &'a TableSchema, positions: &[usize]) -> Vec<&'a ColumnDef> {
    positions.iter().map(|position| &schema.columns[*position]).collect()
}

fn in_order(schema: &TableSchema) -> Layout {
    (0..schema.columns.len()).map(Some).collect()
}

fn invalid(error: SqlError) -> Failure {
    error.into_failure(Reason::InvalidQuery)
}
