//! Resolves the names of catalog relations, and evaluates the parts of a statement that read one without rows.
//!
//! A SELECT that needs a row of such a relation has no rows, whatever else it contains. It becomes
//! `SELECT NULL AS a, NULL AS b WHERE false` without being planned, so the columns of these relations need no types.

use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, Function, FunctionArguments, GroupByExpr, Ident, JoinConstraint, JoinOperator, ObjectName, Query, Select,
    SelectItem, SelectItemQualifiedWildcardKind, SetExpr, Statement, TableFactor, TableWithJoins, Value, VisitorMut,
};
use overlay_core::pinned_table::PinnedTable;

use super::catalog;
use crate::ast_walk;
use crate::information_schema::INFORMATION_SCHEMA;
use crate::limits::allow_list;
use crate::semantics::output_names::default_name;
use crate::syntax::column_scope::{normalize_ident, strip_position_tag, table_name, tables_of};
use crate::syntax::function_call::name_of;
use crate::syntax::subqueries::{derived_table, select, table_alias};

/// The name and the columns of each empty relation, in one line.
const EMPTY: &str = include_str!("empty_relations.txt");
/// The number of columns from which a `*` is no longer expanded. Nested subqueries would otherwise multiply them.
const EXPANDED_COLUMNS_MAX: usize = 256;

/// Rewrites all queries of a statement. Each of `tables` hides a relation of the same name, as a WITH query does.
pub fn rewrite(statement: &mut Statement, tables: &[PinnedTable]) {
    let visible = tables.iter().map(|table| (table.name.to_string(), false)).collect();
    let _ =
        ast_walk::visit_mut(statement, &mut Pruner { scopes: vec![WithScope { pending: VecDeque::new(), visible }] });
}

struct Pruner {
    /// The enclosing queries, outermost first.
    scopes: Vec<WithScope>,
}

/// The WITH queries of one query. They are visited before its other subqueries, and each is visible after its end.
struct WithScope {
    pending: VecDeque<String>,
    /// Each name, and whether the query has no rows.
    visible: Vec<(String, bool)>,
}

impl VisitorMut for Pruner {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let with = query.with.iter().flat_map(|with| &with.cte_tables);
        let pending = with.map(|table| normalize_ident(&table.alias.name)).collect();
        self.scopes.push(WithScope { pending, visible: Vec::new() });
        ControlFlow::Continue(())
    }

    /// Npgsql recognizes array types by joining `pg_proc`, which is otherwise empty.
    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let is_receive_function = |expr: &Expr| {
            matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_)) && default_name(expr) == "typreceive"
        };
        for join in select.from.iter_mut().flat_map(|from| &mut from.joins) {
            if let TableFactor::Table { name, alias, .. } = &mut join.relation
                && parts(name) == ["pg_proc"]
                && self.with_query("pg_proc").is_none()
                && ast_walk::any_expr(&join.join_operator, is_receive_function)
            {
                *name = ObjectName::from(vec![Ident::new(catalog::RECEIVE_FUNCTIONS)]);
                *alias = alias.take().or_else(|| Some(table_alias("pg_proc")));
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, args, .. } = table
            && parts(name) == [catalog::KEYWORDS]
        {
            *args = None;
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, name: &mut ObjectName) -> ControlFlow<()> {
        let relation = match &parts(name)[..] {
            [name] if catalog::RELATIONS.contains(&&**name) && self.with_query(name).is_none() => name.clone(),
            [.., schema, name] if schema == INFORMATION_SCHEMA && catalog::INFORMATION_RELATIONS.contains(&&**name) => {
                name.clone()
            }
            _ => return ControlFlow::Continue(()),
        };
        *name = ObjectName::from(vec![Ident::new(catalog::NAME), Ident::new(relation)]);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let mut references = BTreeSet::new();
        ast_walk::for_each_expr(query, |expr| {
            if let Expr::CompoundIdentifier(names) = expr
                && let [.., table, column] = &names[..]
            {
                references.insert((normalize_ident(table), normalize_ident(column)));
            }
        });
        self.prune(&mut query.body, &references);
        let is_empty = is_empty(&query.body);
        if is_empty {
            query.order_by = None;
        }
        self.scopes.pop();
        if let Some(outer) = self.scopes.last_mut() {
            outer.visible.extend(outer.pending.pop_front().map(|name| (name, is_empty)));
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        *expr = match &*expr {
            Expr::Exists { subquery, negated } | Expr::InSubquery { subquery, negated, .. }
                if is_empty(&subquery.body) =>
            {
                Expr::value(Value::Boolean(*negated))
            }
            // The catalog has no arrays, so `ARRAY(SELECT …)` without rows is NULL too.
            Expr::Subquery(query) | Expr::Function(Function { args: FunctionArguments::Subquery(query), .. })
                if is_empty(&query.body) =>
            {
                null()
            }
            Expr::Case { conditions, else_result, .. }
                if conditions.iter().map(|branch| &branch.result).chain(else_result.as_deref()).all(is_null) =>
            {
                null()
            }
            _ => return ControlFlow::Continue(()),
        };
        ControlFlow::Continue(())
    }
}

impl Pruner {
    /// Returns whether the visible WITH query of this name has no rows, or `None` if there is none.
    fn with_query(&self, name: &str) -> Option<bool> {
        let visible = self.scopes.iter().flat_map(|scope| &scope.visible);
        visible.rev().find(|(visible, _)| visible == name).map(|(_, is_empty)| *is_empty)
    }

    /// Returns the columns of a table without rows, as far as they are known; `None` for any other table.
    fn empty_columns(&self, table: &TableFactor) -> Option<Vec<String>> {
        let (alias, columns) = match table {
            TableFactor::Table { name, alias, args: None, .. } => {
                let name = parts(name).join(".");
                match self.with_query(&name) {
                    Some(true) => (alias, Vec::new()),
                    Some(false) => return None,
                    None => (alias, listed_columns(&name)?),
                }
            }
            TableFactor::Derived { subquery, alias, .. } if is_empty(&subquery.body) => {
                (alias, column_aliases(&subquery.body))
            }
            _ => return None,
        };
        let renamed = alias.as_ref().map_or(&[][..], |alias| &alias.columns[..]);
        let names = renamed.iter().map(|column| normalize_ident(&column.name));
        Some(names.chain(columns.into_iter().skip(renamed.len())).collect())
    }

    fn is_empty_table(&self, table: &TableFactor) -> bool {
        self.empty_columns(table).is_some()
    }

    /// Returns the names of the columns of `select`. A `*` has only those of the tables without rows.
    fn output_names(&self, select: &Select) -> Vec<String> {
        let mut names = Vec::new();
        for item in &select.projection {
            let qualifier = match item {
                SelectItem::ExprWithAlias { alias, .. } => {
                    names.push(normalize_ident(alias));
                    continue;
                }
                SelectItem::UnnamedExpr(expr) => {
                    names.push(default_name(expr));
                    continue;
                }
                SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) => {
                    parts(name).pop()
                }
                _ => None,
            };
            let start = names.len();
            for table in select.from.iter().flat_map(tables_of) {
                let is_selected = qualifier.is_none() || qualifier == table_name(table).as_ref().map(normalize_ident);
                if is_selected && names.len() < EXPANDED_COLUMNS_MAX {
                    names.extend(self.empty_columns(table).unwrap_or_default());
                }
            }
            if names.len() == start {
                names.push("?column?".to_owned());
            }
        }
        names
    }

    fn is_empty_join(&self, from: &TableWithJoins) -> bool {
        from.joins.iter().fold(self.is_empty_table(&from.relation), |is_empty, join| match join.join_operator {
            JoinOperator::Join(_) | JoinOperator::Inner(_) | JoinOperator::CrossJoin(_) => {
                is_empty || self.is_empty_table(&join.relation)
            }
            JoinOperator::Left(_) | JoinOperator::LeftOuter(_) => is_empty,
            _ => false,
        })
    }

    /// Rewrites the SELECTs of one query. `references` are the table and the name of its qualified columns.
    fn prune(&self, body: &mut SetExpr, references: &BTreeSet<(String, String)>) {
        match body {
            SetExpr::SetOperation { left, right, .. } => {
                self.prune(left, references);
                self.prune(right, references);
            }
            SetExpr::Select(select) if select.from.iter().any(|from| self.is_empty_join(from)) => {
                let names = self.output_names(select);
                evaluate(select, names);
            }
            SetExpr::Select(select) => {
                for join in select.from.iter_mut().flat_map(|from| &mut from.joins) {
                    if let JoinOperator::Left(constraint) | JoinOperator::LeftOuter(constraint) =
                        &mut join.join_operator
                        && let Some(mut columns) = self.empty_columns(&join.relation)
                        && let Some(name) = table_name(&join.relation).as_ref().map(normalize_ident)
                    {
                        // The other table provides a column of USING.
                        if let JoinConstraint::Using(shared) = &*constraint {
                            columns.retain(|column| !shared.iter().any(|name| parts(name).contains(column)));
                        }
                        // A WITH query has no list here, and other versions of PostgreSQL have more columns.
                        for (table, column) in references {
                            if *table == name && !columns.contains(column) {
                                columns.push(column.clone());
                            }
                        }
                        if columns.is_empty() {
                            columns.push(format!("{name} row"));
                        }
                        join.relation = derived_table(without_rows(columns), Some(table_alias(&name)));
                        *constraint = JoinConstraint::On(Expr::value(Value::Boolean(false)));
                    }
                }
            }
            _ => {}
        }
    }
}

/// Replaces a SELECT whose input has no rows by its result. An unusual one is left for the planner to reject.
fn evaluate(query: &mut Select, names: Vec<String>) {
    let is_aggregate = |expr: &Expr| match expr {
        Expr::Function(call) => call.over.is_none() && allow_list::is_aggregate(&name_of(call)),
        _ => false,
    };
    let mut own_columns = query.projection.clone();
    ast_walk::rewrite_exprs(&mut own_columns, |expr| {
        if matches!(expr, Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. }) {
            *expr = null();
        }
    });
    let is_grouped = !matches!(&query.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty());
    if is_grouped || !ast_walk::any_expr(&own_columns, is_aggregate) {
        *query = without_rows(names);
    } else if own_columns == query.projection && query.having.is_none() {
        ast_walk::rewrite_exprs(&mut own_columns, |expr| match expr {
            Expr::Function(call) if name_of(call) == "count" => *expr = Expr::value(Value::Number("0".into(), false)),
            _ if is_aggregate(expr) => *expr = null(),
            _ => {}
        });
        *query = select(own_columns, None);
    }
}

/// Returns the columns of the empty relation `name`, or `None` if there is no such relation.
fn listed_columns(name: &str) -> Option<Vec<String>> {
    let mut lines = EMPTY.lines().filter(|line| !line.starts_with('#'));
    let columns = lines.find_map(|line| line.split_once(' ').filter(|(listed, _)| *listed == name))?.1;
    Some(columns.split(' ').map(str::to_owned).collect())
}

/// Returns the names of the columns of a query that [is empty](is_empty).
fn column_aliases(body: &SetExpr) -> Vec<String> {
    match body {
        SetExpr::SetOperation { left, .. } => column_aliases(left),
        SetExpr::Select(select) => {
            let names = select.projection.iter().filter_map(|item| match item {
                SelectItem::ExprWithAlias { alias, .. } => Some(strip_position_tag(&normalize_ident(alias)).to_owned()),
                _ => None,
            });
            names.collect()
        }
        _ => Vec::new(),
    }
}

fn without_rows(names: Vec<String>) -> Select {
    let columns =
        names.into_iter().map(|name| SelectItem::ExprWithAlias { expr: null(), alias: Ident::with_quote('"', name) });
    Select { selection: Some(Expr::value(Value::Boolean(false))), ..select(columns.collect(), None) }
}

/// Returns whether a query consists of results of [`without_rows`].
fn is_empty(body: &SetExpr) -> bool {
    match body {
        SetExpr::SetOperation { left, right, .. } => is_empty(left) && is_empty(right),
        SetExpr::Select(select) => {
            let is_null = |item: &SelectItem| matches!(item, SelectItem::ExprWithAlias { expr, .. } if is_null(expr));
            select.from.is_empty()
                && select.selection == Some(Expr::value(Value::Boolean(false)))
                && select.projection.iter().all(is_null)
        }
        _ => false,
    }
}

fn parts(name: &ObjectName) -> Vec<String> {
    name.0.iter().filter_map(|part| part.as_ident()).map(normalize_ident).collect()
}

pub(super) fn null() -> Expr {
    Expr::value(Value::Null)
}

pub(super) fn is_null(expr: &Expr) -> bool {
    *expr == null()
}
