//! `table UNPIVOT [INCLUDE NULLS] (value FOR name IN (columns))`, with DuckDB's columns.
//!
//! The table is read once. It is joined with one row for each entry of the list, and `CASE` selects the entry's column.

use datafusion::sql::sqlparser::ast::{Expr, NullInclusion, TableFactor, TableWithJoins};
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::parser::Parser;
use overlay_core::quote::{identifier, literal};

use super::column_scope::normalize_ident;
use super::subqueries;
use crate::rejection::SqlRejection;

/// The names of the list of entries and its columns. The invisible U+2063 keeps them distinct from those of users.
const ENTRIES: &str = "\"\u{2063}unpivot\"";
const NUMBER: &str = "\"\u{2063}entry\"";
const LABEL: &str = "\"\u{2063}label\"";

/// Rewrites `unpivot` if it is an UNPIVOT. Returns the length of the generated SQL, which is linear in the clause's.
pub fn expand(unpivot: &mut TableFactor) -> Result<usize, SqlRejection> {
    let TableFactor::Unpivot { table, value, name, columns, null_inclusion, alias } = unpivot else { return Ok(0) };
    let values = column_names(value)?;
    let mut excluded = std::collections::BTreeSet::from([NUMBER.to_owned(), LABEL.to_owned()]);
    let mut rows = Vec::new();
    let mut cases = vec![format!("CASE {NUMBER}"); values.len()];
    for (number, entry) in columns.iter().enumerate() {
        let names = column_names(&entry.expr)?;
        if names.len() != values.len() {
            let message = "each entry in the IN list of UNPIVOT needs one column per name before FOR";
            return Err(SqlRejection::Syntax(message.to_owned()));
        }
        let label = entry.alias.as_ref().map_or_else(|| names.join("_"), |alias| alias.value.clone());
        rows.push(format!("({number}, {})", literal(&label)));
        for (case, column) in cases.iter_mut().zip(&names) {
            *case += &format!(" WHEN {number} THEN {}", identifier(column));
            excluded.insert(identifier(column));
        }
    }
    let excluded = Vec::from_iter(excluded).join(", ");
    let mut sql = format!("SELECT * EXCLUDE ({excluded}), {LABEL} AS {}", identifier(&normalize_ident(name)));
    for (case, value) in cases.iter().zip(&values) {
        sql += &format!(", {case} END AS {}", identifier(value));
    }
    sql += &format!(" FROM (VALUES {}) AS {ENTRIES} ({NUMBER}, {LABEL})", rows.join(", "));
    if !matches!(null_inclusion, Some(NullInclusion::IncludeNulls)) {
        sql += &format!(" WHERE {} END IS NOT NULL", cases.join(" END IS NOT NULL AND "));
    }
    let parsed = Parser::new(&GenericDialect {}).try_with_sql(&sql).and_then(|mut parser| parser.parse_select());
    let mut select = parsed.map_err(|error| SqlRejection::Syntax(error.to_string()))?;
    let placeholder = subqueries::derived_table(subqueries::select(Vec::new(), None), None);
    select.from.push(TableWithJoins { relation: std::mem::replace(table.as_mut(), placeholder), joins: Vec::new() });
    *unpivot = subqueries::derived_table(select, alias.take());
    Ok(sql.len())
}

/// Returns the names in `a` or `(a, b)`.
fn column_names(expr: &Expr) -> Result<Vec<String>, SqlRejection> {
    let items = match expr {
        Expr::Tuple(items) => items.as_slice(),
        Expr::Nested(item) => std::slice::from_ref(&**item),
        item => std::slice::from_ref(item),
    };
    // The conditions on the values form a chain, into which the planner recurses.
    if items.len() > crate::rejection::SQL_NESTING_MAX {
        return Err(SqlRejection::unsupported("UNPIVOT into more than 32 value columns", "use UNION ALL"));
    }
    let mut names = Vec::new();
    for item in items {
        let Expr::Identifier(name) = item else {
            return Err(SqlRejection::unsupported("an expression in UNPIVOT", "compute it in a subquery"));
        };
        names.push(normalize_ident(name));
    }
    Ok(names)
}
