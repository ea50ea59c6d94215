//! Assigns the names of output columns.
//!
//! A column without an alias is named after the column that it selects or casts, as in PostgreSQL, or else after its
//! SQL text. [`with_unique_names`] then numbers repeated names: the second `x` is `x_2`. This applies to the result and
//! to every subquery in FROM.
//!
//! DataFusion 55 rejects a select list with a repeated name, and confuses an output column with an input column of the
//! same name. A name that may collide therefore carries a tag during planning, which [`with_unique_names`] removes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::datatypes::{Field, Fields, Schema, SchemaRef};
use datafusion::common::Result;
use datafusion::logical_expr as logical;
use datafusion::logical_expr::LogicalPlanBuilder;
use datafusion::logical_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion::sql::sqlparser::ast::{
    Distinct, Expr, GroupByExpr, Ident, ObjectNamePart, OrderBy, OrderByKind, Query, Select, SelectItem, SetExpr,
    SetQuantifier, TableFactor, Visit,
};

use crate::ast_walk;
use crate::limits::{computed_types, shape};
use crate::rejection::SqlRejection;
use crate::syntax::column_scope::{POSITION_TAG, normalize_ident, strip_position_tag, tables_of_mut};
use crate::syntax::subqueries;
use crate::walk::Walk;

/// Returns the schema with unique, untagged names. A number is skipped if another column already has that name.
pub fn with_unique_names(schema: &SchemaRef) -> SchemaRef {
    let Some(names) = unique_names(schema.fields()) else { return Arc::clone(schema) };
    let fields = schema.fields().iter().zip(names).map(|(field, name)| Field::clone(field).with_name(name));
    Arc::new(Schema::new_with_metadata(fields.collect::<Fields>(), schema.metadata().clone()))
}

/// Returns the schema with untagged names, which may repeat as they do in PostgreSQL.
pub fn with_plain_names(schema: &SchemaRef) -> SchemaRef {
    let fields = schema.fields().iter().map(|field| Field::clone(field).with_name(strip_position_tag(field.name())));
    Arc::new(Schema::new_with_metadata(fields.collect::<Fields>(), schema.metadata().clone()))
}

/// Returns a unique name for each field, or `None` if no name changes.
fn unique_names(fields: &Fields) -> Option<Vec<String>> {
    let existing_names: HashSet<&str> = fields.iter().map(|field| strip_position_tag(field.name())).collect();
    let mut numbers: HashMap<&str, usize> = HashMap::new();
    let mut names = Vec::with_capacity(fields.len());
    for name in fields.iter().map(|field| strip_position_tag(field.name())) {
        let number = numbers.entry(name).or_default();
        *number += 1;
        while *number > 1 && existing_names.contains(format!("{name}_{number}").as_str()) {
            *number += 1;
        }
        names.push(if *number == 1 { name.to_owned() } else { format!("{name}_{number}") });
    }
    fields.iter().zip(&names).any(|(field, name)| field.name() != name).then_some(names)
}

/// Applies the rule of [`with_unique_names`] to subqueries in FROM.
#[derive(Debug)]
pub struct UniqueSubqueryColumns;

impl RelationPlanner for UniqueSubqueryColumns {
    fn plan_relation(&self, table: TableFactor, context: &mut dyn RelationPlannerContext) -> Result<RelationPlanning> {
        let (subquery, alias) = match table {
            TableFactor::Derived { lateral, subquery, alias, .. } if !lateral || alias.is_some() => (subquery, alias),
            other => return Ok(RelationPlanning::Original(Box::new(other))),
        };
        // DataFusion has already handled LATERAL. Setting it here only stops the recursion.
        let table = TableFactor::Derived { lateral: true, subquery, alias: None, sample: None };
        let mut plan = shape::with_subquery_stack(|| context.plan(table))?;
        computed_types::check_relation(&plan)?;
        if let Some(names) = unique_names(plan.schema().fields()) {
            let columns = plan.schema().columns().into_iter().zip(names).map(|(column, name)| {
                let is_same = column.name == name;
                if is_same { logical::Expr::Column(column) } else { logical::Expr::Column(column).alias(name) }
            });
            plan = LogicalPlanBuilder::from(plan).project(columns)?.build()?;
        }
        // Without an alias between them, two equal select lists would be applied only once (datafusion#24686).
        let needs_alias = alias.is_none() && plan.exists(|node| Ok(redefines_column(node)))?;
        let alias = if needs_alias { Some(subqueries::table_alias("unnamed_subquery")) } else { alias };
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(
            crate::upstream::unique_keys::forget(plan)?,
            alias,
        ))))
    }
}

/// Returns whether `node` gives a value the name of one of its unqualified input columns.
fn redefines_column(node: &logical::LogicalPlan) -> bool {
    let logical::LogicalPlan::Projection(projection) = node else { return false };
    let is_input =
        |name| projection.input.schema().iter().any(|(table, field)| table.is_none() && field.name() == name);
    projection.expr.iter().any(|value| matches!(value, logical::Expr::Alias(alias) if is_input(&alias.name)))
}

/// Names the columns of a query's own select lists. Must run before any expression in them is rewritten.
pub fn assign_names(query: &mut Query) {
    assign_in_body(&mut query.body, query.order_by.as_ref());
}

fn assign_in_body(body: &mut SetExpr, order_by: Option<&OrderBy>) {
    match body {
        SetExpr::Select(select) => {
            name_subqueries(select);
            assign_in_select(select, order_by);
        }
        SetExpr::SetOperation { left, right, .. } => {
            assign_in_body(left, order_by);
            assign_in_body(right, None);
        }
        _ => {}
    }
}

/// Adds an alias to each joined subquery that has none, so that two of them can have columns of the same name.
fn name_subqueries(select: &mut Select) {
    if !has_join(select) {
        return;
    }
    let tables = select.from.iter_mut().flat_map(tables_of_mut);
    for (index, table) in tables.enumerate() {
        if let TableFactor::Derived { alias: alias @ None, .. } = table {
            *alias = Some(subqueries::table_alias(&format!("unnamed_subquery_{}", index + 1)));
        }
    }
}

fn has_join(select: &Select) -> bool {
    select.from.len() > 1 || select.from.iter().any(|from| !from.joins.is_empty())
}

fn assign_in_select(select: &mut Select, order_by: Option<&OrderBy>) {
    let has_wildcard = select.projection.iter().any(is_wildcard);
    let references = NameReferences::collect(select, order_by);
    let is_distinct_on = matches!(select.distinct, Some(Distinct::On(_)));
    let inputs = if references.in_order_by.is_empty() { HashSet::new() } else { known_inputs(select) };
    let mut seen = HashSet::new();
    for (position, item) in select.projection.iter_mut().enumerate() {
        let (expr, name, may_collide) = match &*item {
            SelectItem::UnnamedExpr(expr) => {
                let hides_input = column_name(expr).is_none() && inherited_name(expr).is_some();
                (expr, default_name(expr), has_wildcard || hides_input)
            }
            SelectItem::ExprWithAlias { expr, alias } => {
                let name = normalize_ident(alias);
                // Do not tag an alias that other clauses refer to, because they could no longer find it. The exception
                // is a name in an ORDER BY expression that is also an input column: as in PostgreSQL, it refers to the
                // input column.
                let is_input = references.in_order_by.contains(&name) && (is_distinct_on || inputs.contains(&name));
                let is_used = references.in_order_by.contains(&name) || references.in_other_clauses.contains(&name);
                let may_collide = is_input || !is_used && (has_wildcard || references.qualified.contains(&name));
                (expr, name, may_collide)
            }
            _ => continue,
        };
        let is_repeated = !seen.insert(name.clone());
        let name = match item {
            _ if is_repeated || may_collide => format!("{name}{POSITION_TAG}{position}"),
            SelectItem::UnnamedExpr(_) if column_name(expr).is_none() => name,
            _ => continue,
        };
        *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias: Ident::with_quote('"', name) };
    }
}

/// Column names in the clauses that can see output columns, except for the keys that [`resolve_names`] handles.
#[derive(Default)]
struct NameReferences {
    /// Unqualified names in the expressions of ORDER BY and DISTINCT ON.
    in_order_by: HashSet<String>,
    /// Qualified names in those clauses.
    qualified: HashSet<String>,
    /// Unqualified names in GROUP BY, HAVING and QUALIFY.
    in_other_clauses: HashSet<String>,
}

impl NameReferences {
    fn collect(select: &Select, order_by: Option<&OrderBy>) -> NameReferences {
        let mut keys: Vec<&Expr> = Vec::new();
        if let Some(OrderByKind::Expressions(order)) = order_by.map(|order_by| &order_by.kind) {
            keys.extend(order.iter().map(|key| &key.expr));
        }
        if let Some(Distinct::On(on)) = &select.distinct {
            keys.extend(on);
        }
        let mut references = NameReferences::default();
        for key in keys.into_iter().filter(|key| !matches!(key, Expr::Identifier(_))) {
            collect_names(key, &mut references.in_order_by, &mut references.qualified);
        }
        let ignored = &mut HashSet::new();
        collect_names(&select.group_by, &mut references.in_other_clauses, ignored);
        collect_names(&select.having, &mut references.in_other_clauses, ignored);
        collect_names(&select.qualify, &mut references.in_other_clauses, ignored);
        references
    }
}

/// Returns the input columns that are known to be available to ORDER BY. These are the columns that the select list
/// reads. In a grouped query, only grouping keys qualify.
fn known_inputs(select: &Select) -> HashSet<String> {
    let mut names = HashSet::new();
    let mut qualified = HashSet::new();
    collect_names(&select.projection, &mut names, &mut qualified);
    names.extend(qualified);
    match &select.group_by {
        GroupByExpr::Expressions(keys, _) if keys.is_empty() => names,
        GroupByExpr::Expressions(keys, _) => {
            let input =
                |key| column_name(key).filter(|name| names.contains(name) || !matches!(key, Expr::Identifier(_)));
            keys.iter().filter_map(input).collect()
        }
        GroupByExpr::All(_) => HashSet::new(),
    }
}

fn collect_names(clause: &impl Visit, unqualified: &mut HashSet<String>, qualified: &mut HashSet<String>) {
    ast_walk::for_each_expr(clause, |expr| match expr {
        Expr::Identifier(name) => unqualified.extend([normalize_ident(name)]),
        Expr::CompoundIdentifier(names) => qualified.extend(names.last().map(normalize_ident)),
        _ => {}
    });
}

/// Returns the name of an expression without an alias.
pub fn default_name(expr: &Expr) -> String {
    inherited_name(expr).unwrap_or_else(|| {
        let fold = |name: &mut Ident| name.value = normalize_ident(name);
        let mut expr = expr.clone();
        ast_walk::rewrite_exprs(&mut expr, |expr| match expr {
            Expr::Identifier(name) => fold(name),
            Expr::CompoundIdentifier(names) => names.iter_mut().for_each(fold),
            Expr::Function(function) => {
                if let Some(ObjectNamePart::Identifier(name)) = function.name.0.last_mut() {
                    fold(name);
                }
            }
            _ => {}
        });
        expr.to_string()
    })
}

/// Returns the name of the column that an expression selects or casts.
pub(crate) fn inherited_name(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Nested(inner) | Expr::Cast { expr: inner, .. } => inherited_name(inner),
        Expr::Subquery(query) => match first_select(&query.body)?.projection.first()? {
            SelectItem::UnnamedExpr(expr) => Some(default_name(expr)),
            SelectItem::ExprWithAlias { alias, .. } => Some(normalize_ident(alias)),
            _ => None,
        },
        other => column_name(other),
    }
}

fn column_name(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Identifier(name) => Some(normalize_ident(name)),
        Expr::CompoundIdentifier(names) => names.last().map(normalize_ident),
        _ => None,
    }
}

/// Points the keys of ORDER BY and DISTINCT ON at tagged columns, and removes the tags where names are matched: in WITH
/// and in set operations. Must run after [`assign_names`] has seen the query and its subqueries.
///
/// # Errors
/// If a key is the name of several different output columns.
pub fn resolve_names(query: &mut Query) -> Result<(), SqlRejection> {
    resolve_in_body(&mut query.body)?;
    if let Some(OrderByKind::Expressions(keys)) = query.order_by.as_mut().map(|order_by| &mut order_by.kind)
        && let Some(select) = first_select(&query.body)
    {
        for key in keys {
            resolve_key(&mut key.expr, &select.projection)?;
            // With SELECT DISTINCT, DataFusion does not match a sort expression to the same expression in the select
            // list, so sort by its alias.
            let alias = select.projection.iter().find_map(|item| match item {
                SelectItem::ExprWithAlias { expr, alias } if *expr == key.expr => Some(alias),
                _ => None,
            });
            if let (Some(alias), Some(Distinct::Distinct)) = (alias, &select.distinct)
                && !matches!(key.expr, Expr::Identifier(_) | Expr::Value(_))
            {
                key.expr = Expr::Identifier(alias.clone());
            }
        }
    }
    for table in query.with.iter_mut().flat_map(|with| &mut with.cte_tables) {
        if may_repeat_names(&table.query.body) {
            let inner = std::mem::replace(table.query.as_mut(), subqueries::query(empty_select()));
            *table.query.body = select_all(inner);
        }
    }
    Ok(())
}

fn resolve_in_body(body: &mut SetExpr) -> Result<(), SqlRejection> {
    use SetQuantifier::{AllByName, ByName, DistinctByName};
    match body {
        SetExpr::Select(select) => {
            let Some(Distinct::On(keys)) = &mut select.distinct else { return Ok(()) };
            keys.iter_mut().try_for_each(|key| resolve_key(key, &select.projection))
        }
        SetExpr::SetOperation { left, right, set_quantifier, .. } => {
            for side in [left, right] {
                resolve_in_body(side)?;
                let selects_all_from_join =
                    |select: &Select| has_join(select) && select.projection.iter().any(is_wildcard);
                if matches!(set_quantifier, ByName | AllByName | DistinctByName)
                    || matches!(side.as_ref(), SetExpr::Select(select) if selects_all_from_join(select))
                {
                    **side = select_all(subqueries::query(std::mem::replace(side.as_mut(), empty_select())));
                }
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

fn resolve_key(key: &mut Expr, projection: &[SelectItem]) -> Result<(), SqlRejection> {
    let Expr::Identifier(name) = &*key else { return Ok(()) };
    let name = normalize_ident(name);
    let mut columns: Vec<(&Expr, Option<&Ident>)> = Vec::new();
    for item in projection {
        match item {
            SelectItem::UnnamedExpr(expr) if column_name(expr).as_ref() == Some(&name) => columns.push((expr, None)),
            SelectItem::ExprWithAlias { expr, alias } if strip_position_tag(&normalize_ident(alias)) == name => {
                columns.push((expr, Some(alias)));
            }
            _ => {}
        }
    }
    // In `SELECT utc::date, utc ... ORDER BY utc` the key is the column, not its cast.
    let is_cast = |expr: &Expr| matches!(expr, Expr::Cast { .. }) && inherited_name(expr).as_ref() == Some(&name);
    if projection.iter().any(is_wildcard) || columns.iter().any(|(expr, _)| !is_cast(expr)) {
        columns.retain(|(expr, _)| !is_cast(expr));
    }
    let Some(&(first, alias)) = columns.first() else { return Ok(()) };
    let is_same = |other: &Expr| match (first, other) {
        (Expr::Identifier(_), _) | (_, Expr::Identifier(_)) => column_name(first) == column_name(other),
        _ => first.to_string().eq_ignore_ascii_case(&other.to_string()),
    };
    if !columns.iter().all(|(expr, _)| is_same(expr)) {
        return Err(SqlRejection::AmbiguousKey(name));
    }
    if let Some(alias) = alias {
        *key = Expr::Identifier(alias.clone());
    }
    Ok(())
}

/// Returns the SELECT that names the columns of a query.
pub fn first_select(body: &SetExpr) -> Option<&Select> {
    match body {
        SetExpr::Select(select) => Some(select),
        SetExpr::SetOperation { left, .. } => first_select(left),
        SetExpr::Query(query) => first_select(&query.body),
        _ => None,
    }
}

fn may_repeat_names(body: &SetExpr) -> bool {
    let may_repeat = |item: &SelectItem| match item {
        SelectItem::ExprWithAlias { alias, .. } => alias.value.contains(POSITION_TAG),
        other => is_wildcard(other),
    };
    first_select(body).is_some_and(|select| select.projection.iter().any(may_repeat))
}

fn is_wildcard(item: &SelectItem) -> bool {
    matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..))
}

/// Returns `SELECT * FROM (query)`, which [`UniqueSubqueryColumns`] plans.
fn select_all(query: Query) -> SetExpr {
    let table = TableFactor::Derived { lateral: false, subquery: Box::new(query), alias: None, sample: None };
    SetExpr::Select(Box::new(subqueries::select(vec![SelectItem::Wildcard(Default::default())], Some(table))))
}

fn empty_select() -> SetExpr {
    SetExpr::Select(Box::new(subqueries::select(Vec::new(), None)))
}
