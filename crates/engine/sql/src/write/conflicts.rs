//! `INSERT … ON CONFLICT`.
//!
//! Rows are merged by key in any case, so most clauses only choose the columns that an existing row takes from the
//! proposed one. A clause that computes values, or has a condition, joins the proposed rows with the table.

use std::collections::BTreeSet;

use arrow::datatypes::{DataType, TimeUnit};
use overlay_core::TableSchema;
use overlay_core::api::sql_state::{SqlError, SqlState};
use overlay_core::quote::identifier;

use super::selects::{convert_for, in_nanoseconds, select_list};
use super::tokens::Tokens;
use super::{OnConflict, resolve_assignments, resolve_columns};

/// The name of the proposed rows.
const EXCLUDED: &str = "excluded";
/// A column that is true in the table's rows, and so null where the join has found none.
const STORED: &str = "\"#stored\"";

impl OnConflict {
    /// Returns the positions of the columns that the clause assigns.
    ///
    /// # Errors
    /// Fails if the clause names another key than the table's, or would change the key of a row.
    pub fn assigned_columns(&self, schema: &TableSchema) -> Result<Vec<usize>, SqlError> {
        let key = schema.sort_columns();
        if let Some(names) = &self.key {
            let named = BTreeSet::from_iter(resolve_columns(schema, names)?);
            let table = &self.table;
            if !schema.has_unique_key {
                let message = format!("table {table:?} has no primary key, so no row can conflict; omit ON CONFLICT");
                return Err(SqlError::new(SqlState::InvalidColumnReference, message));
            }
            if !named.is_empty() && named != BTreeSet::from_iter(key.iter().copied()) {
                let names: Vec<&str> = key.iter().map(|column| schema.columns[*column].name.as_str()).collect();
                let message = format!("ON CONFLICT must name the key of table {table:?}: ({})", names.join(", "));
                return Err(SqlError::new(SqlState::InvalidColumnReference, message));
            }
        }
        let assigned = resolve_assignments(schema, &self.assignments)?;
        for (column, (name, value)) in assigned.iter().zip(&self.assignments) {
            if key.contains(column) && !is_proposed_value(name, value) {
                let message = format!("ON CONFLICT cannot change the key column {name:?}; use UPDATE");
                return Err(SqlError::new(SqlState::FeatureNotSupported, message));
            }
        }
        Ok(assigned)
    }

    /// Returns whether the new values depend on more than the same columns of the proposed row.
    pub fn needs_join(&self) -> bool {
        self.condition.is_some() || self.assignments.iter().any(|(name, value)| !is_proposed_value(name, value))
    }

    /// Returns the query of the rows to write, with all columns of the table. `source` yields the proposed rows, with
    /// the columns `targets`.
    pub fn join_query(&self, schema: &TableSchema, targets: &[usize], source: &str) -> String {
        let table = identifier(self.alias.as_ref().unwrap_or(&self.table));
        let mut proposed = Vec::new();
        let mut values = Vec::new();
        for (index, column) in schema.columns.iter().enumerate() {
            let name = identifier(&column.name);
            proposed.push(match &column.data_type {
                _ if !targets.contains(&index) => format!("NULL AS {name}"),
                // Times of different units are compared in microseconds, but the merge by key is exact.
                DataType::Timestamp(TimeUnit::Nanosecond, zone) => {
                    format!("{} AS {name}", in_nanoseconds(&name, zone.is_some()))
                }
                _ => name.clone(),
            });
            values.push(match self.assignments.iter().find(|(assigned, _)| *assigned == column.name) {
                Some((_, value)) if !is_proposed_value(&column.name, value) => {
                    let value = convert_for(value, column);
                    format!("CASE WHEN {table}.{STORED} THEN {value} ELSE {EXCLUDED}.{name} END")
                }
                _ => format!("{EXCLUDED}.{name}"),
            });
        }
        let mut equalities = Vec::new();
        for index in schema.sort_columns() {
            let name = identifier(&schema.columns[index].name);
            // A tag that a series lacks is null, and is a part of its key all the same.
            let equals = if schema.columns[index].nullable { "IS NOT DISTINCT FROM" } else { "=" };
            equalities.push(format!("({table}.{name} {equals} {EXCLUDED}.{name})"));
        }
        let names: Vec<String> = targets.iter().map(|target| identifier(&schema.columns[*target].name)).collect();
        let mut query = format!("SELECT {}", select_list(values));
        query += &format!("\nFROM (SELECT {} FROM (\n{source}\n)", proposed.join(", "));
        query += &format!(" AS source({})) AS {EXCLUDED}", names.join(", "));
        query += &format!("\nLEFT JOIN (SELECT *, true AS {STORED} FROM {}) AS {table}", identifier(&self.table));
        query += &format!(" ON {}", equalities.join(" AND "));
        if let Some(condition) = &self.condition {
            query += &format!("\nWHERE {table}.{STORED} IS NULL OR ({condition})");
        }
        query
    }
}

/// Returns whether `value` is `excluded.column`.
fn is_proposed_value(column: &str, value: &str) -> bool {
    let Ok(mut tokens) = Tokens::new(value) else { return false };
    tokens.name("a table").is_ok_and(|name| name == EXCLUDED)
        && tokens.accept(".")
        && tokens.name("a column").is_ok_and(|name| name == column)
        && tokens.is_at_end()
}
