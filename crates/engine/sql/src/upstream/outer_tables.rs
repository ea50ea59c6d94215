//! Lets a subquery refer to an outer table that has the name of one of its own columns.
//!
//! DataFusion 55 reads `site.name` as a field of the column `site` before it searches the enclosing queries for a table
//! `site`. A reference to an outer table is therefore given a catalog and a schema, which no column can hide. DataFusion
//! compares only those parts that the table has in `FROM`.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, Ident, Query, Select, SetExpr, Statement, TableFactor, TableWithJoins, VisitorMut,
};
use overlay_core::api::request::SCHEMA;

use crate::ast_walk;
use crate::syntax::column_scope::{normalize_ident, table_name, tables_of};

/// The catalog of a table that is written without one. U+2063 is invisible, so no column has this name.
const ANY_CATALOG: &str = "\u{2063}catalog";

/// Qualifies the references to outer tables. Must be the last rewrite, because others expect names of two parts.
pub fn qualify(statement: &mut Statement) {
    let _ = ast_walk::visit_mut(statement, &mut Qualifier { scopes: Vec::new() });
}

struct Table {
    name: String,
    /// The catalog and the schema, as far as they are written.
    prefix: Vec<Ident>,
}

struct Qualifier {
    /// The tables of the enclosing queries, with the innermost last.
    scopes: Vec<Vec<Table>>,
}

impl VisitorMut for Qualifier {
    type Break = ();

    /// Makes the tables of a SELECT visible to its ORDER BY.
    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        self.scopes.push(match query.body.as_ref() {
            SetExpr::Select(select) => visible_tables(&select.from),
            _ => Vec::new(),
        });
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.scopes.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        self.scopes.push(visible_tables(&select.from));
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, _: &mut Select) -> ControlFlow<()> {
        self.scopes.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::CompoundIdentifier(names) = expr
            && names.len() == 2
            && let Some(table) = self.outer_table(&normalize_ident(&names[0]))
        {
            let mut qualified = vec![Ident::with_quote('"', ANY_CATALOG), Ident::new(SCHEMA)];
            qualified.truncate(2_usize.saturating_sub(table.prefix.len()));
            qualified.extend_from_slice(&table.prefix);
            qualified.append(names);
            *names = qualified;
        }
        ControlFlow::Continue(())
    }
}

impl Qualifier {
    /// Returns the nearest table of this name, unless it belongs to the innermost query.
    fn outer_table(&self, name: &str) -> Option<&Table> {
        let (innermost, enclosing) = self.scopes.split_last()?;
        if innermost.iter().any(|table| table.name == name) {
            return None;
        }
        enclosing.iter().rev().flatten().find(|table| table.name == name)
    }
}

fn visible_tables(from: &[TableWithJoins]) -> Vec<Table> {
    let mut tables = Vec::new();
    for table in from.iter().flat_map(tables_of) {
        let mut parts: Vec<Ident> = match table {
            TableFactor::Table { name, alias: None, .. } => {
                name.0.iter().filter_map(|part| part.as_ident()).cloned().collect()
            }
            // The alias may be only the marker of a join with USING, which does not hide its tables.
            TableFactor::NestedJoin { table_with_joins, alias } => {
                tables.extend(visible_tables(std::slice::from_ref(&**table_with_joins)));
                alias.iter().map(|alias| alias.name.clone()).collect()
            }
            other => table_name(other).into_iter().collect(),
        };
        if let Some(name) = parts.pop() {
            tables.push(Table { name: normalize_ident(&name), prefix: parts });
        }
    }
    tables
}
