//! Counts the columns of queries from the syntax tree. A chain of `SELECT *, *` doubles them at each level.
//!
//! The count ignores `EXCLUDE` and `USING`, so it can be too high. It is too low for `UNION BY NAME`, whose further
//! columns each need their own text.

use std::collections::BTreeMap;

use datafusion::sql::sqlparser::ast::{
    ObjectName, Query, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, TableFactor,
};

use crate::rejection::{LIST_ITEMS_MAX, SqlRejection};
use crate::syntax::column_scope::{normalize_ident, table_name, tables_of};

/// Returns the number of columns of a table or a WITH query.
type NamedColumns<'a> = &'a dyn Fn(&ObjectName) -> u64;

/// The column counts of the queries of one statement, by their addresses.
#[derive(Default)]
pub(super) struct ColumnCounter(BTreeMap<*const Query, u64>);

impl ColumnCounter {
    /// Returns the number of columns of `query`. Its subqueries must have been counted.
    pub(super) fn count(&mut self, query: &Query, named: NamedColumns<'_>) -> Result<u64, SqlRejection> {
        let columns = self.of_body(&query.body, named)?;
        self.0.insert(std::ptr::from_ref(query), columns);
        Ok(columns)
    }

    fn of_subquery(&self, query: &Query) -> u64 {
        self.0.get(&std::ptr::from_ref(query)).copied().unwrap_or(1)
    }

    fn of_body(&self, body: &SetExpr, named: NamedColumns<'_>) -> Result<u64, SqlRejection> {
        let columns = match body {
            SetExpr::Select(select) => self.of_select(select, named),
            SetExpr::Query(query) => self.of_subquery(query),
            SetExpr::Values(values) => values.rows.first().map_or(0, |row| row.len() as u64),
            SetExpr::SetOperation { left, right, .. } => self.of_body(left, named)?.max(self.of_body(right, named)?),
            _ => 1,
        };
        if columns > LIST_ITEMS_MAX as u64 { Err(SqlRejection::TooManyColumns(columns)) } else { Ok(columns) }
    }

    fn of_select(&self, select: &Select, named: NamedColumns<'_>) -> u64 {
        let tables = || select.from.iter().flat_map(tables_of);
        let all = || tables().map(|table| self.of_table(table, named)).sum();
        let of_item = |item: &SelectItem| match item {
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) => {
                let name = name.0.last().and_then(|part| part.as_ident()).map(normalize_ident);
                let table = tables().find(|table| table_name(table).as_ref().map(normalize_ident) == name);
                table.map_or_else(all, |table| self.of_table(table, named))
            }
            SelectItem::QualifiedWildcard(..) | SelectItem::Wildcard(_) => all(),
            _ => 1,
        };
        select.projection.iter().map(of_item).sum()
    }

    fn of_table(&self, table: &TableFactor, named: NamedColumns<'_>) -> u64 {
        match table {
            TableFactor::Table { name, args: None, .. } => named(name),
            TableFactor::Derived { subquery, .. } => self.of_subquery(subquery),
            TableFactor::NestedJoin { table_with_joins, .. } => {
                tables_of(table_with_joins).map(|table| self.of_table(table, named)).sum()
            }
            TableFactor::UNNEST { array_exprs, .. } => array_exprs.len() as u64,
            _ => 1,
        }
    }
}
