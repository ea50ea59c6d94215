//! Resolves the names of catalog relations, and evaluates the parts of a statement that read one without rows.
//!
//! A SELECT that needs a row of such a relation has no rows, whatever else it contains. It becomes
//! `SELECT NULL AS a, NULL AS b WHERE false` without being planned, so these relations need no list of columns.

use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, Function, FunctionArguments, GroupByExpr, Ident, JoinConstraint, JoinOperator, ObjectName, Query, Select,
    SelectItem, SetExpr, Statement, TableFactor, TableWithJoins, Value, VisitorMut,
};
use overlay_core::pinned_table::PinnedTable;

use super::catalog;
use crate::ast_walk;
use crate::information_schema::INFORMATION_SCHEMA;
use crate::limits::allow_list;
use crate::semantics::output_names::default_name;
use crate::syntax::column_scope::{normalize_ident, table_name};
use crate::syntax::function_call::name_of;
use crate::syntax::subqueries::{derived_table, select, table_alias};

/// The relations of `pg_catalog` that list objects which Overlay does not have.
const EMPTY: &str = "pg_am pg_attrdef pg_auth_members pg_collation pg_constraint pg_depend pg_enum pg_extension \
    pg_foreign_table pg_index pg_indexes pg_inherits pg_matviews pg_opclass pg_partitioned_table pg_policy pg_proc \
    pg_publication pg_publication_namespace pg_publication_rel pg_range pg_rewrite pg_roles pg_sequence \
    pg_shdescription pg_statistic_ext pg_tablespace pg_trigger";
/// The empty relations of `information_schema`.
const EMPTY_INFORMATION: &str = "key_column_usage referential_constraints routines table_constraints triggers";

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

    fn pre_visit_relation(&mut self, name: &mut ObjectName) -> ControlFlow<()> {
        let relation = match &parts(name)[..] {
            [name] if catalog::RELATIONS.contains(&&**name) && self.with_query(name).is_none() => name.clone(),
            [schema, name] if schema == INFORMATION_SCHEMA && catalog::INFORMATION_RELATIONS.contains(&&**name) => {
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

    fn is_empty_table(&self, table: &TableFactor) -> bool {
        let lists = |list: &str, name: &str| list.split(' ').any(|listed| listed == name);
        match table {
            TableFactor::Table { name, args: None, .. } => match &parts(name)[..] {
                [name] => self.with_query(name).unwrap_or_else(|| lists(EMPTY, name)),
                [schema, name] => schema == INFORMATION_SCHEMA && lists(EMPTY_INFORMATION, name),
                _ => false,
            },
            TableFactor::Derived { subquery, .. } => is_empty(&subquery.body),
            _ => false,
        }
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
            SetExpr::Select(select) if select.from.iter().any(|from| self.is_empty_join(from)) => evaluate(select),
            SetExpr::Select(select) => {
                for join in select.from.iter_mut().flat_map(|from| &mut from.joins) {
                    if let JoinOperator::Left(constraint) | JoinOperator::LeftOuter(constraint) =
                        &mut join.join_operator
                        && self.is_empty_table(&join.relation)
                        && let Some(name) = table_name(&join.relation).as_ref().map(normalize_ident)
                    {
                        let columns = references.iter().filter(|(table, _)| *table == name).map(|(_, column)| column);
                        let columns = columns.cloned().chain([format!("{name} row")]);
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
fn evaluate(query: &mut Select) {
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
        *query = without_rows(query.projection.iter().map(|item| match item {
            SelectItem::ExprWithAlias { alias, .. } => normalize_ident(alias),
            SelectItem::UnnamedExpr(expr) => default_name(expr),
            _ => "?column?".to_owned(),
        }));
    } else if own_columns == query.projection && query.having.is_none() {
        ast_walk::rewrite_exprs(&mut own_columns, |expr| match expr {
            Expr::Function(call) if name_of(call) == "count" => *expr = Expr::value(Value::Number("0".into(), false)),
            _ if is_aggregate(expr) => *expr = null(),
            _ => {}
        });
        *query = select(own_columns, None);
    }
}

fn without_rows(names: impl Iterator<Item = String>) -> Select {
    let columns = names.map(|name| SelectItem::ExprWithAlias { expr: null(), alias: Ident::with_quote('"', name) });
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
