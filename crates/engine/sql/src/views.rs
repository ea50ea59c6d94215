//! Finds and parses the stored views that a statement reads.
//!
//! A view is parsed and planned as a statement of its own. It therefore passes the same checks and rewrites as any
//! other, and cannot see the WITH queries of its reader. For the limits it counts like a WITH query: its text once, and
//! its tables at each reference.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;

use arrow::datatypes::Schema;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, ObjectName, Query, Visitor};
use overlay_core::TableSchema;
use overlay_core::api::request::SCHEMA;
use overlay_core::api::sql_state::{SqlError, SqlState};
use overlay_core::pinned_table::PinnedTable;
use overlay_core::plural::plural;
use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition};
use overlay_core::view::ViewQuery;

use crate::limits::expanded_size::{self, QuerySize};
use crate::limits::shape;
use crate::rejection::{SQL_BYTES_MAX, SQL_OPERATORS_MAX, SqlRejection, VIEWS_MAX};
use crate::syntax::column_scope::normalize_ident;
use crate::write::{checked_schema, stored_type};
use crate::{ast_walk, policy};

/// A stored view with its parsed query.
pub struct ParsedView {
    pub name: Arc<str>,
    pub schema: TableSchema,
    pub statement: Statement,
    /// The names of the tables and views in `statement`.
    pub inputs: Vec<String>,
}

/// Returns the views among `tables` that `statement` reads, each after those that it reads itself. `sql` is the text of
/// the statement. Only the queries of views can name a hidden view.
///
/// # Errors
/// Fails if a view reads itself or is rejected, or if the statement and its views together exceed a limit.
pub fn resolve(sql: &str, statement: &mut Statement, tables: &[PinnedTable]) -> Result<Vec<ParsedView>, SqlRejection> {
    if tables.iter().any(|table| table.schema.is_view())
        && let Some(query) = policy::query_of(statement)
        && !referenced_views(query, tables).is_empty()
    {
        let revealed: Vec<PinnedTable> = tables.iter().map(PinnedTable::revealed).collect();
        let mut expansion = Expansion { tables: &revealed, ..Expansion::default() };
        expansion.add_statement(sql, query, tables)?;
        return Ok(expansion.parsed);
    }
    Ok(Vec::new())
}

/// Returns the names of the tables and views that a query reads, including those that its stored views read.
///
/// # Errors
/// Fails if the query is rejected, and as [`resolve`] does.
pub fn names_read(sql: &str, tables: &[PinnedTable]) -> Result<Vec<String>, SqlRejection> {
    let mut statement = policy::parse(sql, tables)?;
    let views = resolve(sql, &mut statement, tables)?;
    Ok(views.into_iter().flat_map(|view| view.inputs).chain(names_in(&mut statement)).collect())
}

/// Returns the names of the tables and views that a statement itself reads.
fn names_in(statement: &mut Statement) -> Vec<String> {
    let mut finder = NameFinder::default();
    if let Some(query) = policy::query_of(statement) {
        let _ = ast_walk::visit(&*query, &mut finder);
    }
    finder.names
}

/// Checks that the view `name` could be read if `sql` were its query.
///
/// # Errors
/// As for [`resolve`].
pub fn check_definition(name: &str, sql: &str, tables: &[PinnedTable]) -> Result<(), SqlRejection> {
    let mut expansion = Expansion { tables, path: vec![name.into()], ..Expansion::default() };
    expansion.add_query(sql).map(drop)
}

/// Returns the schema of a view whose query `sql` has the columns `result`. The first columns get the `names`.
///
/// # Errors
/// Fails if there are too many names, or if a table could not have such columns.
pub fn schema(sql: &str, names: &[String], result: &Schema) -> Result<TableSchema, SqlError> {
    if names.len() > result.fields().len() {
        let columns = plural(result.fields().len(), "column");
        let message = format!("{} column names are listed, but the query has {columns}", names.len());
        return Err(SqlError::new(SqlState::SyntaxError, message));
    }
    let columns = result.fields().iter().enumerate().map(|(index, field)| {
        ColumnDef::new(names.get(index).unwrap_or(field.name()), stored_type(field.data_type()), ColumnRole::Field)
    });
    let sources = result.fields().iter().map(|field| field.name().clone());
    let view = Some(ViewQuery { sql: sql.to_owned(), columns: sources.collect(), document: None });
    checked_schema(TableDefinition { columns: columns.collect(), view, ..TableDefinition::default() })
}

/// The views of one statement, and the size of all of them together.
#[derive(Default)]
struct Expansion<'a> {
    tables: &'a [PinnedTable],
    /// The views whose queries are being added, outermost first.
    path: Vec<Arc<str>>,
    parsed: Vec<ParsedView>,
    /// The size that each parsed view expands to.
    sizes: BTreeMap<String, QuerySize>,
    bytes: usize,
    operators: usize,
    copies: u64,
}

impl Expansion<'_> {
    /// Adds a statement and the views among `visible` that it reads. Returns the size that it expands to.
    fn add_statement(
        &mut self,
        sql: &str,
        statement: &mut ast::Statement,
        visible: &[PinnedTable],
    ) -> Result<QuerySize, SqlRejection> {
        self.bytes += sql.len();
        self.operators += shape::check(sql)?.operators;
        if self.bytes > SQL_BYTES_MAX {
            return Err(SqlRejection::ViewsTooLarge(SQL_BYTES_MAX, "bytes"));
        }
        if self.operators > SQL_OPERATORS_MAX {
            return Err(SqlRejection::ViewsTooLarge(SQL_OPERATORS_MAX, "operators"));
        }
        for view in referenced_views(statement, visible) {
            self.add_view(view)?;
        }
        expanded_size::check_with_views(statement, self.tables, &self.sizes, &mut self.copies)
    }

    /// Parses the query of the last view of the path, and adds it.
    fn add_query(&mut self, sql: &str) -> Result<(Statement, QuerySize), SqlRejection> {
        match policy::parse(sql, self.tables) {
            Ok(Statement::Statement(mut query)) => {
                let size = self.add_statement(sql, &mut query, self.tables)?;
                Ok((Statement::Statement(query), size))
            }
            Ok(_) => Err(SqlRejection::Syntax("the query of a view cannot be EXPLAIN".to_owned())),
            Err(rejection) => Err(match self.path.last() {
                Some(name) => SqlRejection::InView(name.to_string(), Box::new(rejection)),
                None => rejection,
            }),
        }
    }

    fn add_view(&mut self, PinnedTable { name, schema, .. }: &PinnedTable) -> Result<(), SqlRejection> {
        if let Some(start) = self.path.iter().position(|outer| outer == name) {
            return Err(SqlRejection::ViewCycle(name.to_string(), self.path[start..].join(" -> ")));
        }
        let Some(view) = schema.view.as_ref().filter(|_| !self.sizes.contains_key(&**name)) else {
            return Ok(());
        };
        if self.path.len() + self.parsed.len() >= VIEWS_MAX {
            return Err(SqlRejection::ViewsTooLarge(VIEWS_MAX, "views"));
        }
        self.path.push(Arc::clone(name));
        let (mut statement, size) = self.add_query(&view.sql)?;
        self.path.pop();
        self.sizes.insert(name.to_string(), size);
        let inputs = names_in(&mut statement);
        self.parsed.push(ParsedView { name: Arc::clone(name), schema: schema.clone(), statement, inputs });
        Ok(())
    }
}

/// Returns the views among `tables` that a statement names, unless a WITH query hides them there.
fn referenced_views<'a>(statement: &ast::Statement, tables: &'a [PinnedTable]) -> Vec<&'a PinnedTable> {
    let mut finder = NameFinder::default();
    let _ = ast_walk::visit(statement, &mut finder);
    let find = |name: &String| tables.iter().find(|table| table.schema.is_view() && *table.name == **name);
    finder.names.iter().filter_map(find).filter(|view| !view.is_hidden()).collect()
}

/// Collects the names that refer to the default schema.
#[derive(Default)]
struct NameFinder {
    /// The enclosing queries, outermost first.
    scopes: Vec<WithScope>,
    names: Vec<String>,
}

/// The WITH queries of one query. They are visited before its other subqueries, and each is visible after its end.
struct WithScope {
    pending: VecDeque<String>,
    visible: Vec<String>,
}

impl Visitor for NameFinder {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        let with = query.with.iter().flat_map(|with| &with.cte_tables);
        let pending = with.map(|table| normalize_ident(&table.alias.name)).collect();
        self.scopes.push(WithScope { pending, visible: Vec::new() });
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        self.scopes.pop();
        if let Some(outer) = self.scopes.last_mut() {
            outer.visible.extend(outer.pending.pop_front());
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<()> {
        let parts: Vec<String> = name.0.iter().filter_map(|part| part.as_ident()).map(normalize_ident).collect();
        match parts.as_slice() {
            [name] if !self.scopes.iter().any(|scope| scope.visible.contains(name)) => self.names.push(name.clone()),
            [.., schema, name] if schema == SCHEMA => self.names.push(name.clone()),
            _ => {}
        }
        ControlFlow::Continue(())
    }
}
