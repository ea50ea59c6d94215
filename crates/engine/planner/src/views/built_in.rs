//! Views that an extension defines for every suitable table, such as `TABLE_daily`.
//!
//! A view is not stored. It is created for each statement that names it, and reads the table version that the statement
//! has pinned. A stored table of the same name takes precedence, except within the definition of another view.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::common::TableReference;
use datafusion::datasource::ViewTable;
use datafusion::execution::SessionState;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, Ident, ObjectNamePart, TableFactor, VisitorMut,
};
use overlay_core::api::request::SCHEMA;
use overlay_sql::syntax::column_scope::normalize_ident;
use overlay_sql::syntax::subqueries::table_alias;
use overlay_sql::{NamedSchema, ast_walk, policy};

use crate::error::PlanError;
use crate::extension::{Extension, STATEMENT_TIME, View, ViewArguments, ViewDefinition};
use crate::logical_plan::plan_sql;
use crate::tables::query_tables::{QueryTable, QueryTables};
use crate::tables::series_view::SeriesViewProvider;
use crate::views::grants::explain_denied;

pub(crate) type NamedProvider = (String, Arc<dyn TableProvider>);

/// A use of a view by a statement or by another view.
#[derive(Debug)]
pub(crate) struct ViewCall {
    /// The name in the plan.
    name: String,
    view: &'static View,
    table: Arc<str>,
    arguments: ViewArguments,
    /// The query that was inlined into the plan, unless the view is a [`ViewDefinition::Series`].
    sql: Option<String>,
}

/// The origin of a statement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Author {
    /// The statement may read only the granted views of a hidden table.
    User,
    /// The statement defines a built-in view by others of the same table.
    Extension,
}

/// Lists the views of `tables`.
pub fn list(tables: &[NamedSchema], extension: &Extension) -> Vec<NamedSchema> {
    let views = tables.iter().flat_map(|(name, schema)| {
        let views = extension.views.iter().filter(|view| !name.contains('@') && (view.applies_to)(schema));
        views.filter_map(move |view| Some((Arc::from(format!("{name}{}", view.suffix)), view.listed_schema?())))
    });
    views.filter(|(name, _)| tables.iter().all(|(stored, _)| stored != name)).collect()
}

/// Creates the views that a statement reads, and returns them with the names under which they must be registered.
/// A call with arguments is replaced by a reference to such a name. All uses are appended to `calls`.
pub(crate) async fn create(
    statement: &mut Statement,
    author: Author,
    tables: &QueryTables,
    session: &SessionState,
    extension: &Extension,
    calls: &mut Vec<ViewCall>,
) -> Result<Vec<NamedProvider>, PlanError> {
    let is_explain = matches!(statement, Statement::Explain(_));
    let mut finder = Finder { tables, author, views: extension.views, found: BTreeMap::new() };
    if let Some(query) = policy::query_of(statement) {
        ast_walk::rewrite_statement(query, &mut finder).map_err(|message| PlanError::Invalid(message.into()))?;
    }
    let mut created = Vec::new();
    for (name, (view, table, arguments)) in finder.found {
        if is_explain && has_hidden_owner(table, tables) {
            return Err(explain_denied());
        }
        let definition = (view.define)(table, tables, &with_time(&arguments, session)).map_err(PlanError::Invalid)?;
        let sql = definition.sql().map(str::to_owned);
        calls.push(ViewCall { name: name.clone(), view, table: Arc::clone(&table.name), arguments, sql });
        let provider: Arc<dyn TableProvider> = match definition {
            ViewDefinition::Series { parts, schema } => Arc::new(SeriesViewProvider { parts, schema }),
            ViewDefinition::Sql(sql) => {
                let mut hidden = Vec::new();
                for QueryTable { name, table, .. } in tables.hidden() {
                    hidden.push((name.to_string(), Arc::clone(table) as Arc<dyn TableProvider>));
                }
                plan_view(&sql, policy::parse_built_in(&sql)?, &hidden, session, extension).await?
            }
            ViewDefinition::OfViews(sql) => {
                let mut query = policy::parse_built_in(&sql)?;
                let mut inputs =
                    Box::pin(create(&mut query, Author::Extension, tables, session, extension, calls)).await?;
                let schema = session.schema_for_ref(TableReference::bare(""))?;
                inputs.retain(|(input, _)| !schema.table_exist(input));
                plan_view(&sql, query, &inputs, session, extension).await?
            }
        };
        created.push((name, provider));
    }
    Ok(created)
}

/// Returns whether a table or the first table of its network is hidden. The plan of a view can list the sites of both.
fn has_hidden_owner(table: &QueryTable, tables: &QueryTables) -> bool {
    let pinned = table.table.pinned();
    let Some(network) = &pinned.network else { return pinned.is_hidden() };
    pinned.is_hidden() || tables.hidden().iter().any(|hidden| *hidden.name == *network.name)
}

/// Defines the views of an earlier plan for another query, and returns those that the plan scans. Returns `None` if the
/// query of any other has changed, which makes the plan invalid.
pub(crate) fn recreate(calls: &[ViewCall], tables: &QueryTables, session: &SessionState) -> Option<Vec<NamedProvider>> {
    let mut scanned: Vec<NamedProvider> = Vec::new();
    for call in calls {
        let table = tables.visible_or_hidden(&call.table)?;
        let definition = (call.view.define)(table, tables, &with_time(&call.arguments, session)).ok()?;
        if definition.sql() != call.sql.as_deref() {
            return None;
        }
        if let ViewDefinition::Series { parts, schema } = definition {
            scanned.push((call.name.clone(), Arc::new(SeriesViewProvider { parts, schema })));
        }
    }
    Some(scanned)
}

fn with_time(arguments: &ViewArguments, session: &SessionState) -> ViewArguments {
    let mut arguments = arguments.clone();
    if let Some(now) = session.execution_props().query_execution_start_time {
        arguments.insert(STATEMENT_TIME.to_owned(), now.timestamp().to_string());
    }
    arguments
}

/// Plans the query of a view. `inputs` have names only during that time, so that the statement cannot read them.
async fn plan_view(
    sql: &str,
    query: Statement,
    inputs: &[NamedProvider],
    session: &SessionState,
    extension: &Extension,
) -> Result<Arc<dyn TableProvider>, PlanError> {
    let schema = session.schema_for_ref(TableReference::bare(""))?;
    for (name, input) in inputs {
        schema.register_table(name.clone(), Arc::clone(input))?;
    }
    let plan = plan_sql(session, &extension.sql, &[], sql, query).await?;
    for (name, _) in inputs {
        schema.deregister_table(name)?;
    }
    Ok(Arc::new(ViewTable::new(plan, None)))
}

struct Finder<'a> {
    tables: &'a QueryTables,
    author: Author,
    views: &'static [View],
    found: BTreeMap<String, (&'static View, &'a QueryTable, ViewArguments)>,
}

impl<'a> Finder<'a> {
    fn resolve(&self, name: &str) -> Option<(&'static View, &'a QueryTable)> {
        let stored = |name: &str| self.tables.iter().find(|table| &*table.name == name);
        let is_granted = |table: &&QueryTable| {
            self.author == Author::Extension || table.table.pinned().granted_views.iter().any(|view| view == name)
        };
        let hidden = |name: &str| self.tables.hidden().iter().find(|table| &*table.name == name).filter(is_granted);
        let found = self.views.iter().find_map(|view| {
            let table = name.strip_suffix(view.suffix)?;
            Some((view, stored(table).or_else(|| hidden(table))?))
        });
        if self.author == Author::User && stored(name).is_some() {
            return None;
        }
        found.filter(|(view, table)| (view.applies_to)(&table.table.pinned().schema))
    }
}

impl VisitorMut for Finder<'_> {
    type Break = String;

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<String> {
        let is_public = |schema: &ObjectNamePart| schema.as_ident().is_some_and(|name| normalize_ident(name) == SCHEMA);
        if let TableFactor::Table { name, alias, args, .. } = factor
            && let Some((ObjectNamePart::Identifier(identifier), schemas)) = name.0.split_last_mut()
            && schemas.last().is_none_or(is_public)
            && let name = normalize_ident(identifier)
            && let Some((view, table)) = self.resolve(&name)
        {
            let given = args.take().map(|args| args.args).unwrap_or_default();
            let Some(arguments) = parse_arguments(&given, view.parameters) else {
                return ControlFlow::Break(match view.parameters {
                    [] => format!("view {name} takes no arguments"),
                    names => {
                        format!("invalid arguments; use {name}(NAME => constant), where NAME is {}", names.join(" or "))
                    }
                });
            };
            // The input of a view needs a name that no stored table has.
            if !arguments.is_empty() || self.author == Author::Extension {
                alias.get_or_insert_with(|| table_alias(&name));
                let list: Vec<_> = given.iter().map(ToString::to_string).collect();
                *identifier = Ident::with_quote('"', format!("{name}({})", list.join(", ")));
            }
            self.found.insert(normalize_ident(identifier), (view, table, arguments));
        }
        ControlFlow::Continue(())
    }
}

/// Returns `None` unless every argument is a literal for a different parameter.
fn parse_arguments(given: &[FunctionArg], parameters: &[&str]) -> Option<ViewArguments> {
    let parse = |argument: &FunctionArg| match argument {
        FunctionArg::Named { name, arg: FunctionArgExpr::Expr(Expr::Value(value)), .. } => {
            let text = value.value.clone().into_string().unwrap_or_else(|| value.to_string());
            Some((normalize_ident(name), text)).filter(|(name, _)| parameters.contains(&name.as_str()))
        }
        _ => None,
    };
    given.iter().map(parse).collect::<Option<ViewArguments>>().filter(|arguments| arguments.len() == given.len())
}
