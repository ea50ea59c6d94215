//! Determines the columns of a SELECT's tables from the syntax tree, before planning.

use std::collections::BTreeSet;

use datafusion::sql::sqlparser::ast::{Expr, Ident, Query, Select, SelectItem, SetExpr, TableFactor, TableWithJoins};
use overlay_core::api::request::SCHEMA;
use overlay_core::pinned_table::PinnedTable;

/// Separates the name of an output column from its position; see [`crate::semantics::output_names`]. U+2063 is
/// invisible, so it does not occur in aliases.
pub const POSITION_TAG: &str = "\u{2063}#";

/// The alias of the table that marks an ASOF JOIN; see [`super::asof_join`]. The table has one row and no columns. The
/// invisible U+2063 keeps the alias distinct from user aliases.
pub const ASOF_MARKER: &str = "\u{2063}asof";

/// Returns the name without its tag.
pub fn strip_position_tag(name: &str) -> &str {
    name.split_once(POSITION_TAG).map_or(name, |(name, _)| name)
}

/// Returns a name as the planner compares it: in lower case unless it is quoted.
pub fn normalize_ident(name: &Ident) -> String {
    match name.quote_style {
        Some(_) => name.value.clone(),
        None => name.value.to_ascii_lowercase(),
    }
}

/// Returns the name that qualifies the columns of a table, if it has one.
pub fn table_name(table: &TableFactor) -> Option<Ident> {
    let (alias, name) = match table {
        TableFactor::Table { alias, name, .. } => (alias, name.0.last().and_then(|part| part.as_ident())),
        TableFactor::Derived { alias, .. } => (alias, None),
        _ => return None,
    };
    alias.as_ref().map(|alias| &alias.name).or(name).cloned()
}

/// The names of the WITH queries in a statement.  Any other table is a stored table.
pub struct NamedQueries<'a> {
    names: BTreeSet<String>,
    tables: &'a [PinnedTable],
}

impl<'a> NamedQueries<'a> {
    /// Creates an empty set of names.
    pub fn new(tables: &'a [PinnedTable]) -> NamedQueries<'a> {
        NamedQueries { names: BTreeSet::new(), tables }
    }

    /// Records the names in the query's WITH clause. Call this before visiting the query's contents.
    pub fn register(&mut self, query: &Query) {
        let tables = query.with.iter().flat_map(|with| &with.cte_tables);
        self.names.extend(tables.map(|table| table.alias.name.value.to_lowercase()));
    }

    /// Returns the columns of all tables that `select` reads, or `None` if the syntax does not determine them.
    pub fn columns_of_tables(&self, select: &Select) -> Option<Vec<Ident>> {
        let columns: Option<Vec<_>> = select.from.iter().flat_map(tables_of).map(|table| self.columns(table)).collect();
        columns.map(|columns| columns.concat())
    }

    /// Returns the stored table or view that an item of FROM names.
    pub fn stored_table(&self, table: &TableFactor) -> Option<&'a PinnedTable> {
        let TableFactor::Table { name, args: None, .. } = table else { return None };
        let is_description = name.0.iter().rev().nth(1).is_some_and(|schema| schema.to_string() != SCHEMA);
        let name = name.0.last()?.as_ident()?;
        if self.names.contains(&name.value.to_lowercase()) || is_description {
            return None;
        }
        self.tables.iter().find(|table| !table.is_hidden() && *table.name == normalize_ident(name))
    }

    /// Returns the columns of one table, or `None` if the syntax does not determine them.
    pub fn columns(&self, table: &TableFactor) -> Option<Vec<Ident>> {
        let (alias, columns) = match table {
            TableFactor::Table { alias, .. } => {
                let stored = self.stored_table(table)?;
                (alias, stored.schema.columns.iter().map(|column| Ident::with_quote('"', &column.name)).collect())
            }
            TableFactor::Derived { alias: Some(alias), .. } if alias.name.value == super::summarize::MARKER => {
                return None;
            }
            TableFactor::Derived { subquery, alias, .. } => (alias, self.output_columns(&subquery.body)?),
            TableFactor::NestedJoin { table_with_joins, alias } => {
                let columns: Option<Vec<_>> = tables_of(table_with_joins).map(|table| self.columns(table)).collect();
                (alias, columns?.concat())
            }
            _ => return None,
        };
        // A renamed column is listed under both names. An extra column is harmless, because it only prevents a name
        // from being rewritten.
        let column_aliases = alias.iter().flat_map(|alias| &alias.columns).map(|column| column.name.clone());
        Some(columns.into_iter().chain(column_aliases).collect())
    }

    /// Returns the output columns of a query, omitting those that cannot be referenced by name.
    fn output_columns(&self, body: &SetExpr) -> Option<Vec<Ident>> {
        let select = match body {
            SetExpr::Select(select) => select,
            SetExpr::SetOperation { left, .. } => return self.output_columns(left),
            SetExpr::Query(query) => return self.output_columns(&query.body),
            SetExpr::Values(values) => {
                let width = values.rows.first().map_or(0, |row| row.len());
                return Some((1..=width).map(|number| Ident::new(format!("column{number}"))).collect());
            }
            _ => return None,
        };
        let columns = select.projection.iter().map(|item| match item {
            SelectItem::ExprWithAlias { alias, .. } => {
                Some(vec![Ident { value: strip_position_tag(&alias.value).to_owned(), ..alias.clone() }])
            }
            SelectItem::UnnamedExpr(Expr::Identifier(name)) => Some(vec![name.clone()]),
            SelectItem::UnnamedExpr(Expr::CompoundIdentifier(names)) => {
                Some(names.last().cloned().into_iter().collect())
            }
            SelectItem::UnnamedExpr(_) => Some(Vec::new()),
            SelectItem::Wildcard(options) if options.opt_rename.is_none() => self.columns_of_tables(select),
            _ => None,
        });
        Some(columns.collect::<Option<Vec<_>>>()?.concat())
    }
}

/// Returns the first table of a `FROM` item, followed by the tables joined to it.
pub fn tables_of(from: &TableWithJoins) -> impl Iterator<Item = &TableFactor> {
    std::iter::once(&from.relation).chain(from.joins.iter().map(|join| &join.relation))
}

/// Like [`tables_of`], for changing the tables.
pub fn tables_of_mut(from: &mut TableWithJoins) -> impl Iterator<Item = &mut TableFactor> {
    std::iter::once(&mut from.relation).chain(from.joins.iter_mut().map(|join| &mut join.relation))
}
