//! Completes `GROUP BY` as PostgreSQL does.
//!
//! - A number in `ROLLUP`, `CUBE` or `GROUPING SETS` is a position in the select list. DataFusion 55 reads a constant.
//! - If the keys include the primary key of a table, its other columns may be selected too. They become further keys,
//!   which does not change the groups.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, GroupByExpr, Ident, Join, JoinConstraint, JoinOperator, OrderBy, Query, Select, SelectItem, SetExpr,
    TableFactor, Value, ValueWithSpan, Visitor,
};

use super::column_scope::{NamedQueries, normalize_ident, table_name, tables_of};
use super::function_call;
use crate::ast_walk;
use crate::limits::allow_list;
use crate::rejection::SqlRejection;

/// Rewrites the `GROUP BY` clauses of a query, but not those of its subqueries.
pub fn rewrite(query: &mut Query, tables: &NamedQueries<'_>) -> Result<(), SqlRejection> {
    rewrite_body(&mut query.body, query.order_by.as_ref(), tables)
}

fn rewrite_body(body: &mut SetExpr, order_by: Option<&OrderBy>, tables: &NamedQueries<'_>) -> Result<(), SqlRejection> {
    match body {
        SetExpr::Select(select) => {
            let dependent = dependent_columns(select, order_by, tables);
            let Select { projection, group_by, .. } = select.as_mut();
            let GroupByExpr::Expressions(keys, _) = group_by else { return Ok(()) };
            keys.extend(dependent);
            for key in keys {
                if let Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) = key {
                    sets.iter_mut().flatten().try_for_each(|member| resolve_position(member, projection))?;
                }
            }
            Ok(())
        }
        SetExpr::SetOperation { left, right, .. } => {
            rewrite_body(left, None, tables)?;
            rewrite_body(right, None, tables)
        }
        _ => Ok(()),
    }
}

fn resolve_position(key: &mut Expr, projection: &[SelectItem]) -> Result<(), SqlRejection> {
    let Some(position) = position_of(key) else { return Ok(()) };
    let is_subquery = |part: &Expr| matches!(part, Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. });
    match selected_at(projection, position) {
        // Copies of subqueries that make copies themselves would grow exponentially.
        Some(selected) if !ast_walk::any_expr(selected, is_subquery) => {
            *key = selected.clone();
            Ok(())
        }
        _ => Err(SqlRejection::unsupported(
            format!("position {position} in a grouping set"),
            "refer to an item of the select list that has no subquery and does not follow *, or use an alias",
        )),
    }
}

fn position_of(key: &Expr) -> Option<usize> {
    let Expr::Value(ValueWithSpan { value: Value::Number(digits, _), .. }) = key else { return None };
    digits.parse().ok()
}

/// Returns the item at a position that counts from 1, unless a wildcard makes it unknown.
fn selected_at(projection: &[SelectItem], position: usize) -> Option<&Expr> {
    let mut selected = None;
    for item in projection.get(..position)? {
        let (SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) = item else { return None };
        selected = Some(expr);
    }
    selected
}

/// Returns the columns that `select` uses without grouping by them, of the tables whose primary key it groups by.
fn dependent_columns(select: &Select, order_by: Option<&OrderBy>, tables: &NamedQueries<'_>) -> Vec<Expr> {
    let mut dependent = Vec::new();
    let GroupByExpr::Expressions(keys, _) = &select.group_by else { return dependent };
    // A further key would be in all grouping sets, also in those that should omit it.
    let has_sets = keys.iter().any(|key| matches!(key, Expr::Rollup(_) | Expr::Cube(_) | Expr::GroupingSets(_)));
    if keys.is_empty() || has_sets {
        return dependent;
    }
    for from in &select.from {
        for (index, table) in tables_of(from).enumerate() {
            let (Some(stored), Some(name)) = (tables.stored_table(table), table_name(table)) else { continue };
            let schema = &stored.schema;
            let renames = matches!(table, TableFactor::Table { alias: Some(alias), .. } if !alias.columns.is_empty());
            if renames || !schema.has_unique_key || schema.is_view() {
                continue;
            }
            let has_own_names = from.joins.iter().all(|join| keeps_names(join, index == 0));
            let is_grouped =
                |column: &str| keys.iter().any(|key| is_column(key, &select.projection, &name, column, has_own_names));
            let primary_key = schema.sort_columns();
            let mut key_columns = primary_key.iter().map(|position| &schema.columns[*position]);
            if primary_key.is_empty() || !key_columns.all(|column| !column.nullable && is_grouped(&column.name)) {
                continue;
            }
            let used = UngroupedNames::collect(select, order_by);
            for column in &schema.columns {
                if (used.has_wildcard || used.names.contains(&column.name)) && !is_grouped(&column.name) {
                    dependent.push(Expr::CompoundIdentifier(vec![name.clone(), Ident::with_quote('"', &column.name)]));
                }
            }
        }
    }
    dependent
}

/// Returns whether an unqualified name still has the value of a table's column after `join`. With `USING`, the name may
/// refer to the other table's column instead.
fn keeps_names(join: &Join, is_first_table: bool) -> bool {
    use JoinOperator::{CrossJoin, FullOuter, Inner, Left, LeftOuter, Right, RightOuter};
    match &join.join_operator {
        JoinOperator::Join(_) | Inner(_) | CrossJoin(_) => is_first_table || !join.global,
        Left(on) | LeftOuter(on) => is_first_table || matches!(on, JoinConstraint::On(_)),
        Right(on) | RightOuter(on) | FullOuter(on) => matches!(on, JoinConstraint::On(_)),
        _ => false,
    }
}

/// Returns whether a key of `GROUP BY` is `table.column`.
fn is_column(key: &Expr, projection: &[SelectItem], table: &Ident, column: &str, has_own_names: bool) -> bool {
    let selected = position_of(key).and_then(|position| selected_at(projection, position));
    match selected.unwrap_or(key) {
        Expr::Identifier(name) => has_own_names && normalize_ident(name) == column,
        Expr::CompoundIdentifier(names) => match names.as_slice() {
            [qualifier, name] => {
                normalize_ident(qualifier) == normalize_ident(table) && normalize_ident(name) == column
            }
            _ => false,
        },
        _ => false,
    }
}

/// The column names that occur outside of aggregates in the clauses after `GROUP BY`.
#[derive(Default)]
struct UngroupedNames {
    names: BTreeSet<String>,
    has_wildcard: bool,
    /// The number of aggregates around the visited expression.
    depth: usize,
}

impl UngroupedNames {
    fn collect(select: &Select, order_by: Option<&OrderBy>) -> UngroupedNames {
        let is_wildcard =
            |item: &SelectItem| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..));
        let mut used = UngroupedNames { has_wildcard: select.projection.iter().any(is_wildcard), ..Default::default() };
        let _ = ast_walk::visit(&select.projection, &mut used);
        let _ = ast_walk::visit(&select.having, &mut used);
        if let Some(order_by) = order_by {
            let _ = ast_walk::visit(order_by, &mut used);
        }
        // In ORDER BY and HAVING, the alias of an aggregate means that aggregate.
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { expr, alias } = item
                && is_aggregate(expr)
            {
                used.names.remove(&normalize_ident(alias));
            }
        }
        used
    }
}

fn is_aggregate(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(call) if call.over.is_none() && allow_list::is_aggregate(&function_call::name_of(call)))
}

impl Visitor for UngroupedNames {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        self.depth += usize::from(is_aggregate(expr));
        match expr {
            Expr::Identifier(name) if self.depth == 0 => self.names.extend([normalize_ident(name)]),
            Expr::CompoundIdentifier(names) if self.depth == 0 => self.names.extend(names.last().map(normalize_ident)),
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        self.depth -= usize::from(is_aggregate(expr));
        ControlFlow::Continue(())
    }
}
