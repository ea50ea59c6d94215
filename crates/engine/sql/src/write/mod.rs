//! Translates a statement that writes into queries, whose rows the Leader then removes from a table or adds to it.
//!
//! DataFusion never sees a write. Its expressions and queries keep their source text, and pass through
//! [`crate::policy`] like any other query. A clause that this module does not know is a syntax error.
//!
//! - `grammar` parses a statement, with the help of `tokens`.
//! - `selects` builds the queries, with PostgreSQL's assignment casts.
//! - `conflicts` checks `ON CONFLICT`, and builds the query of the rows that it updates.
//! - `schemas` computes the schema of a table that is created or altered.

mod conflicts;
mod grammar;
mod schemas;
mod selects;
mod tokens;

use overlay_core::api::sql_state::{SqlError, SqlState};
use overlay_core::table::Granularity;
use overlay_core::{TableSchema, suggestion};

pub use grammar::parse;
pub(crate) use schemas::checked_schema;
pub use schemas::{Altered, alter, stored_type};
pub use selects::{cast_query, defaults_query, null_casts, values_queries, with_defaults};

/// The text of a value that stands for its column's default. No expression has this text.
const DEFAULT: &str = "DEFAULT";

/// A statement that changes one table.
#[derive(Debug, Clone, PartialEq)]
pub struct WriteStatement {
    pub table: String,
    /// Whether the statement has `IF EXISTS` or `IF NOT EXISTS`.
    pub is_conditional: bool,
    pub action: Action,
}

/// The change that a statement makes.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Without `columns`, the source provides the table's first columns.
    Insert {
        columns: Vec<String>,
        source: Source,
        on_conflict: Option<OnConflict>,
    },
    /// Assigns each column an expression.
    Update {
        rows: Selection,
        assignments: Vec<(String, String)>,
    },
    Delete(Selection),
    Create(NewTable),
    Alter(Vec<ColumnChange>),
    Rename(String),
    Drop(Readers),
    CreateView(NewView),
    DropView(Readers),
}

/// The behaviour of `DROP` when views depend on the dropped table or view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readers {
    Keep,
    /// The statement has `RESTRICT`, and fails.
    Restrict,
}

/// The definition in `CREATE VIEW`.
#[derive(Debug, Clone, PartialEq)]
pub struct NewView {
    /// The names of the first columns.
    pub columns: Vec<String>,
    pub query: String,
    /// Whether the statement has `OR REPLACE`.
    pub replaces: bool,
}

/// The rows of an `INSERT`.
#[derive(Debug, Clone, PartialEq)]
pub enum Source {
    /// At least one row. All have the same length.
    Values(Vec<ValuesRow>),
    Query(String),
}

/// The `ON CONFLICT` clause of an `INSERT`.
#[derive(Debug, Clone, PartialEq)]
pub struct OnConflict {
    table: String,
    alias: Option<String>,
    /// The columns that the clause names as the key. A constraint is an empty list.
    key: Option<Vec<String>>,
    /// Empty for `DO NOTHING`.
    pub assignments: Vec<(String, String)>,
    condition: Option<String>,
}

/// One row of `VALUES`.
#[derive(Debug, Clone, PartialEq)]
pub struct ValuesRow {
    pub values: Vec<String>,
    /// An upper bound on the operators in the values.
    operators: usize,
}

/// The rows that an `UPDATE` or a `DELETE` applies to.
#[derive(Debug, Clone, PartialEq)]
pub struct Selection {
    table: String,
    alias: Option<String>,
    /// The tables after `FROM` or `USING`.
    joined: Option<String>,
    condition: Option<String>,
}

/// The definition in `CREATE TABLE`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NewTable {
    /// With a query, these describe its first columns.
    pub columns: Vec<NewColumn>,
    key: Vec<String>,
    granularity: Option<Granularity>,
    pub query: Option<String>,
}

/// The definition of a column.
#[derive(Debug, Clone, PartialEq)]
pub struct NewColumn {
    name: String,
    /// `None` takes the type from the query.
    pub type_name: Option<String>,
    is_required: bool,
    default: Option<Box<str>>,
}

/// One action of `ALTER TABLE`.
#[derive(Debug, Clone, PartialEq)]
pub enum ColumnChange {
    Add { name: String, type_name: String, is_required: bool, default: Option<Box<str>>, if_not_exists: bool },
    Drop { name: String, if_exists: bool },
    Rename { name: String, new_name: String },
    SetType { name: String, type_name: String, using: Option<String> },
}

impl ColumnChange {
    /// Returns the type that the action names.
    pub fn type_name(&self) -> Option<&str> {
        match self {
            ColumnChange::Add { type_name, .. } | ColumnChange::SetType { type_name, .. } => Some(type_name),
            ColumnChange::Drop { .. } | ColumnChange::Rename { .. } => None,
        }
    }
}

/// Returns the positions of the named columns.
///
/// # Errors
/// Fails if a name is unknown or repeated.
pub fn resolve_columns<'a>(
    schema: &TableSchema,
    names: impl IntoIterator<Item = &'a String>,
) -> Result<Vec<usize>, SqlError> {
    let mut positions = Vec::new();
    for name in names {
        let position = find_column(&schema.columns, name)?;
        if positions.contains(&position) {
            return Err(SqlError::new(
                SqlState::DuplicateColumn,
                format!("column {name:?} is specified more than once"),
            ));
        }
        positions.push(position);
    }
    Ok(positions)
}

/// Returns the positions of the columns that an `UPDATE` assigns.
///
/// # Errors
/// Fails if a name is unknown or repeated. As in PostgreSQL, the latter is a syntax error here.
pub fn resolve_assignments(schema: &TableSchema, assignments: &[(String, String)]) -> Result<Vec<usize>, SqlError> {
    resolve_columns(schema, assignments.iter().map(|(name, _)| name)).map_err(|error| match error.state {
        Some(SqlState::DuplicateColumn) => SqlError::new(SqlState::SyntaxError, error.message),
        _ => error,
    })
}

fn find_column(columns: &[overlay_core::table::ColumnDef], name: &str) -> Result<usize, SqlError> {
    columns.iter().position(|column| column.name == name).ok_or_else(|| {
        let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
        let message = format!("column {name:?} does not exist; {}", suggestion::column_suggestion(name, &names));
        SqlError::new(SqlState::UndefinedColumn, message)
    })
}
