//! Resolves unqualified references to the merged columns of `JOIN … USING (c)`.
//!
//! In SQL, the merged column has the value of whichever side has a row. DataFusion 55 returns the left value, which is
//! NULL for right-only rows (datafusion#22881). It also reports the name as ambiguous inside expressions and in the
//! USING clause of a fourth table. This module therefore expands `c` throughout the SELECT and its ORDER BY: to `a.c`,
//! to `b.c` after a RIGHT JOIN, and to `COALESCE(a.c, b.c)` after a FULL JOIN. If a later join uses the column, its
//! USING becomes ON.
//!
//! DataFusion also fails if the two columns have different types, because the required cast is not a column. Once all
//! names are resolved, every USING therefore becomes ON.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, JoinConstraint as Planned, Result as PlanResult};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{ExprSchemable, Join, LogicalPlan, cast};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, ExcludeSelectItem, Expr, Ident, JoinConstraint, JoinOperator, ObjectName, OrderByKind, Query,
    ReplaceSelectElement, ReplaceSelectItem, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, TableFactor,
    TableWithJoins, VisitorMut, WildcardAdditionalOptions,
};
use overlay_functions::datetime::signatures::common_type;

use crate::ast_walk;
use crate::rejection::SqlRejection;
use crate::semantics::join_columns;
use crate::syntax::column_scope::{ASOF_MARKER, NamedQueries, normalize_ident, table_name, tables_of};
use crate::syntax::function_call::{arguments, call};
use crate::syntax::subqueries::{binary, combine_balanced};

/// A merged column and the expression that it expands to.
struct UsingColumn {
    name: Ident,
    value: Expr,
    /// Whether a RIGHT or FULL JOIN makes the value differ from the left side's column.
    differs_from_left: bool,
}

/// Expands the merged columns in the query's own SELECTs and in subqueries that refer to them. `ctes` lists the WITH
/// queries.
pub fn rewrite(query: &mut Query, ctes: &NamedQueries<'_>) -> Result<(), SqlRejection> {
    let SetExpr::Select(select) = query.body.as_mut() else { return rewrite_selects(&mut query.body, ctes) };
    let merged = rewrite_select(select, ctes)?;
    let outputs: Vec<&Ident> = select.projection.iter().filter_map(output_name).collect();
    if let Some(OrderByKind::Expressions(keys)) = query.order_by.as_mut().map(|order_by| &mut order_by.kind) {
        for key in keys {
            // A bare name refers to the output column of that name, if there is one.
            if !matches!(&key.expr, Expr::Identifier(name) if outputs.iter().any(|output| is_same_name(output, name))) {
                let _ = ast_walk::visit_mut(&mut key.expr, &mut UsingColumnExpander::new(&merged, ctes));
            }
        }
    }
    Ok(())
}

/// Converts a USING join to an ON join. Must run after `*` has been expanded.
pub fn using_to_on(plan: LogicalPlan) -> PlanResult<Transformed<LogicalPlan>> {
    Ok(match plan {
        LogicalPlan::Join(join) if join.join_constraint == Planned::Using => {
            Transformed::yes(LogicalPlan::Join(Join { join_constraint: Planned::On, ..join }))
        }
        other => Transformed::no(other),
    })
}

/// Rewrites the SELECTs of a set operation, whose ORDER BY can refer only to output columns.
fn rewrite_selects(body: &mut SetExpr, ctes: &NamedQueries<'_>) -> Result<(), SqlRejection> {
    match body {
        SetExpr::Select(select) => rewrite_select(select, ctes).map(drop),
        SetExpr::SetOperation { left, right, .. } => {
            rewrite_selects(left, ctes).and_then(|()| rewrite_selects(right, ctes))
        }
        _ => Ok(()),
    }
}

/// Rewrites one SELECT and returns its merged columns.
fn rewrite_select(select: &mut Select, ctes: &NamedQueries<'_>) -> Result<Vec<UsingColumn>, SqlRejection> {
    // Reordering the columns for `*` would also reorder those of `t.*`.
    let has_table_wildcard = select.projection.iter().any(|item| matches!(item, SelectItem::QualifiedWildcard(..)));
    let needs_expansion = select.from.iter().any(prefers_right_side)
        || (has_table_wildcard && select.from.iter().any(join_columns::has_shared_columns));
    if needs_expansion && expand_wildcard(select, ctes).is_none() {
        let feature = "SELECT * with this JOIN ... USING or NATURAL JOIN";
        return Err(SqlRejection::unsupported(feature, "list the columns"));
    }
    let has_wildcard = select.projection.iter().any(|item| matches!(item, SelectItem::Wildcard(_)));
    let mut merged = Vec::new();
    for from in &mut select.from {
        merged.extend(merged_columns(from, has_wildcard)?);
    }
    if !merged.is_empty() {
        for item in &mut select.projection {
            prepare_select_item(item, &merged)?;
        }
        let _ = visit_clauses(select, &mut UsingColumnExpander::new(&merged, ctes));
    }
    if has_wildcard {
        select.from = std::mem::take(&mut select.from).into_iter().map(join_columns::mark).collect();
    }
    Ok(merged)
}

/// Returns whether `*` would show the right side's column of a LEFT JOIN with USING. Of the two columns, DataFusion
/// keeps the one whose table name sorts first.
fn prefers_right_side(from: &TableWithJoins) -> bool {
    use JoinConstraint::{Natural, Using};
    use JoinOperator::{Left, LeftOuter};

    let mut operators = from.joins.iter().map(|join| &join.join_operator);
    operators.any(|join| matches!(join, Left(Using(_) | Natural) | LeftOuter(Using(_) | Natural)))
        && !tables_of(from).filter_map(table_name).map(|name| normalize_ident(&name)).is_sorted()
}

/// Rewrites `*` to `a.c, a.* EXCLUDE (c), b.* EXCLUDE (c)` for `USING (c)`, which has the left side's column. Returns
/// `None` and changes nothing if `*` has options, a join is not an inner, left or cross join of named tables, or it is
/// unknown which of several tables has the column.
pub fn expand_wildcard(select: &mut Select, ctes: &NamedQueries<'_>) -> Option<()> {
    let Some(position) = select.projection.iter().position(|item| matches!(item, SelectItem::Wildcard(_))) else {
        return Some(());
    };
    if select.projection[position] != SelectItem::Wildcard(WildcardAdditionalOptions::default()) {
        return None;
    }
    let mut items = Vec::new();
    for from in &select.from {
        items.extend(wildcard_items(from, ctes)?);
    }
    select.projection.splice(position..=position, items);
    Some(())
}

/// Returns what `*` stands for in one item of FROM.
fn wildcard_items(from: &TableWithJoins, ctes: &NamedQueries<'_>) -> Option<Vec<SelectItem>> {
    use JoinOperator::{CrossJoin, Inner, Join, Left, LeftOuter};
    // Each table with its shared columns, and each shared column with the index of the table that provides its value.
    let mut tables: Vec<(&TableFactor, Vec<Ident>)> = vec![(&from.relation, Vec::new())];
    let mut shared: Vec<(Ident, usize)> = Vec::new();
    // The table that marks an ASOF JOIN has no columns.
    for join in from.joins.iter().filter(|join| table_name(&join.relation).is_none_or(|name| name.value != ASOF_MARKER))
    {
        let (Join(on) | Inner(on) | Left(on) | LeftOuter(on) | CrossJoin(on)) = &join.join_operator else {
            return None;
        };
        let names: Vec<Ident> = match on {
            JoinConstraint::Using(names) => {
                names.iter().filter_map(|name| name.0.last()?.as_ident().cloned()).collect()
            }
            JoinConstraint::On(_) | JoinConstraint::None => Vec::new(),
            JoinConstraint::Natural => return None,
        };
        for name in names.iter().rev() {
            if let Some(index) = shared.iter().position(|(other, _)| is_same_name(other, name)) {
                shared[..=index].rotate_right(1);
                continue;
            }
            let has_column = |table: &TableFactor| {
                ctes.columns(table).is_some_and(|columns| columns.iter().any(|column| is_same_name(column, name)))
            };
            let owner = if tables.len() == 1 { 0 } else { tables.iter().position(|(table, _)| has_column(table))? };
            tables[owner].1.push(name.clone());
            shared.insert(0, (name.clone(), owner));
        }
        tables.push((&join.relation, names));
    }
    let mut items = Vec::new();
    for (name, owner) in &shared {
        items.push(SelectItem::UnnamedExpr(qualified_column(tables[*owner].0, name)?));
    }
    for (table, names) in tables {
        let table = SelectItemQualifiedWildcardKind::ObjectName(table_name(table)?.into());
        let excluded = names.iter().map(|name| ObjectName::from(vec![Ident::new(normalize_ident(name))]));
        let opt_exclude = Some(ExcludeSelectItem::Multiple(excluded.collect()));
        items.push(SelectItem::QualifiedWildcard(
            table,
            WildcardAdditionalOptions { opt_exclude, ..Default::default() },
        ));
    }
    Some(items)
}

/// Visits every clause of a SELECT that can refer to the columns of its FROM.
fn visit_clauses(select: &mut Select, visitor: &mut UsingColumnExpander<'_>) -> ControlFlow<()> {
    ast_walk::visit_mut(&mut select.projection, visitor)?;
    ast_walk::visit_mut(&mut select.distinct, visitor)?;
    ast_walk::visit_mut(&mut select.selection, visitor)?;
    ast_walk::visit_mut(&mut select.group_by, visitor)?;
    ast_walk::visit_mut(&mut select.having, visitor)?;
    ast_walk::visit_mut(&mut select.named_window, visitor)?;
    ast_walk::visit_mut(&mut select.qualify, visitor)
}

/// Prepares a select item for expansion: aliases a merged column to preserve its name, and adds REPLACE to `*`.
fn prepare_select_item(item: &mut SelectItem, merged: &[UsingColumn]) -> Result<(), SqlRejection> {
    match item {
        SelectItem::UnnamedExpr(Expr::Identifier(name)) if find_merged_column(merged, name).is_some() => {
            let alias = name.clone();
            *item = SelectItem::ExprWithAlias { expr: Expr::Identifier(alias.clone()), alias };
        }
        SelectItem::Wildcard(options) => replace_in_wildcard(options, merged)?,
        _ => {}
    }
    Ok(())
}

/// Adds a REPLACE option to `*` for each merged column whose value differs from the left side's.
fn replace_in_wildcard(options: &mut WildcardAdditionalOptions, merged: &[UsingColumn]) -> Result<(), SqlRejection> {
    let replaced = merged.iter().filter(|column| column.differs_from_left);
    let items: Vec<_> = replaced
        .map(|column| {
            let expr = column.value.clone();
            let column_name = column.name.clone();
            Box::new(ReplaceSelectElement { expr, column_name, as_keyword: true })
        })
        .collect();
    let Some(first) = items.first() else { return Ok(()) };
    if options.opt_replace.is_some() || options.opt_exclude.is_some() || options.opt_except.is_some() {
        return Err(SqlRejection::AmbiguousUsingColumn(first.column_name.value.clone()));
    }
    options.opt_replace = Some(ReplaceSelectItem { items });
    Ok(())
}

fn output_name(item: &SelectItem) -> Option<&Ident> {
    match item {
        SelectItem::ExprWithAlias { alias, .. } | SelectItem::UnnamedExpr(Expr::Identifier(alias)) => Some(alias),
        _ => None,
    }
}

/// Returns the merged columns after all joins of one FROM item. `has_wildcard` means that the select list contains `*`,
/// which would have too many columns if USING became ON.
fn merged_columns(from: &mut TableWithJoins, has_wildcard: bool) -> Result<Vec<UsingColumn>, SqlRejection> {
    let mut merged: Vec<UsingColumn> = Vec::new();
    for (join_index, join) in from.joins.iter_mut().enumerate() {
        let is_right = matches!(join.join_operator, JoinOperator::Right(_) | JoinOperator::RightOuter(_));
        let is_full = matches!(join.join_operator, JoinOperator::FullOuter(_));
        let Some(constraint) = constraint(&mut join.join_operator) else { continue };
        let names: Vec<Ident> = match constraint {
            JoinConstraint::Using(names) => {
                names.iter().filter_map(|name| name.0.last()?.as_ident().cloned()).collect()
            }
            // The syntax tree does not show which columns a natural join shares.
            JoinConstraint::Natural if is_right || is_full => return Err(SqlRejection::NaturalJoin),
            _ => continue,
        };
        let mut listed = BTreeSet::new();
        if let Some(name) = names.iter().find(|name| !listed.insert(normalize_ident(name))) {
            return Err(SqlRejection::RepeatedUsingColumn(name.value.clone()));
        }
        let is_merged = |name: &Ident| find_merged_column(&merged, name).is_some();
        let reused_name = names.iter().find(|name| is_merged(name)).cloned();
        let is_plain = !is_right && !is_full && merged.iter().all(|column| !column.differs_from_left);
        // DataFusion itself supports reusing a merged column in the second join.
        let keeps_using = has_wildcard && join_index == 1 && is_plain;
        if let Some(name) = reused_name.as_ref().filter(|_| has_wildcard && !keeps_using) {
            return Err(SqlRejection::AmbiguousUsingColumn(name.value.clone()));
        }
        let mut conditions = Vec::new();
        for name in names {
            let rejection = || SqlRejection::AmbiguousUsingColumn(name.value.clone());
            let existing =
                merged.iter().position(|column| is_same_name(&column.name, &name)).map(|index| merged.remove(index));
            let already_differs = existing.as_ref().is_some_and(|column| column.differs_from_left);
            // With several preceding tables, the syntax tree does not show which one has the column.
            let left = existing.map(|column| column.value).or_else(|| match join_index {
                0 => qualified_column(&from.relation, &name),
                _ => None,
            });
            let (left, right) = match (left, qualified_column(&join.relation, &name)) {
                (Some(left), Some(right)) => (left, right),
                _ if is_right || is_full || reused_name.is_some() => return Err(rejection()),
                _ => continue,
            };
            conditions.push(binary(left.clone(), BinaryOperator::Eq, right.clone()));
            let value = match (is_right, is_full) {
                (true, _) => in_common_type(right, left),
                (_, true) => coalesce(left, right),
                _ => in_common_type(left, right),
            };
            merged.push(UsingColumn { name, value, differs_from_left: already_differs || is_right || is_full });
        }
        // `global` marks an ASOF JOIN. Its last USING column is the time, which is compared with `>=`.
        if let (true, Some(Expr::BinaryOp { op, .. })) = (join.global, conditions.last_mut()) {
            *op = BinaryOperator::GtEq;
        }
        let condition = combine_balanced(conditions, &BinaryOperator::And);
        if let (Some(_), false, Some(condition)) = (reused_name, keeps_using, condition) {
            *constraint = JoinConstraint::On(condition);
        }
    }
    Ok(merged)
}

/// Returns the merged column of a FULL JOIN. The call after an earlier one is extended, because the planner doubles the
/// first argument of each.
fn coalesce(left: Expr, right: Expr) -> Expr {
    let mut values = match &left {
        Expr::Function(earlier) => arguments(earlier).into_iter().cloned().collect(),
        _ => vec![left],
    };
    values.push(right);
    call("coalesce", values)
}

/// An internal operator that cannot be written in SQL. It returns the left operand in the common type of both operands.
const COMMON_TYPE_OPERATOR: &str = "shared with";

fn in_common_type(value: Expr, other_operand: Expr) -> Expr {
    Expr::Nested(Box::new(binary(value, BinaryOperator::Custom(COMMON_TYPE_OPERATOR.to_owned()), other_operand)))
}

/// Plans [`COMMON_TYPE_OPERATOR`], which gives a merged column the wider of its two sides' temporal types: DATE widens
/// to TIMESTAMP, and both widen to TIMESTAMPTZ.
#[derive(Debug)]
pub struct MergedColumnPlanner;

impl ExprPlanner for MergedColumnPlanner {
    fn plan_binary_op(&self, expr: RawBinaryExpr, columns: &DFSchema) -> PlanResult<PlannerResult<RawBinaryExpr>> {
        if !matches!(&expr.op, BinaryOperator::Custom(name) if name == COMMON_TYPE_OPERATOR) {
            return Ok(PlannerResult::Original(expr));
        }
        let types = [&expr.left, &expr.right].map(|side| side.get_type(columns).unwrap_or(DataType::Null));
        Ok(PlannerResult::Planned(match (common_type(&types[..1]), common_type(&types)) {
            (Some(left_type), Some(common)) if left_type != common => cast(expr.left, common),
            _ => expr.left,
        }))
    }
}

fn constraint(join: &mut JoinOperator) -> Option<&mut JoinConstraint> {
    use JoinOperator::{FullOuter, Inner, Join, Left, LeftOuter, Right, RightOuter};
    match join {
        Join(on) | Inner(on) | Left(on) | LeftOuter(on) | Right(on) | RightOuter(on) | FullOuter(on) => Some(on),
        _ => None,
    }
}

/// Returns `column` qualified with the table's name, or `None` if the table has no name.
fn qualified_column(table: &TableFactor, column: &Ident) -> Option<Expr> {
    Some(Expr::CompoundIdentifier(vec![table_name(table)?, column.clone()]))
}

/// Compares names as the planner does, folding unquoted names to lower case.
fn is_same_name(left: &Ident, right: &Ident) -> bool {
    normalize_ident(left) == normalize_ident(right)
}

fn find_merged_column<'a>(merged: &'a [UsingColumn], name: &Ident) -> Option<&'a UsingColumn> {
    merged.iter().find(|column| is_same_name(&column.name, name))
}

struct UsingColumnExpander<'a> {
    merged: &'a [UsingColumn],
    ctes: &'a NamedQueries<'a>,
    /// The columns of each enclosing subquery, if known. They shadow the merged columns.
    scopes: Vec<Option<Vec<Ident>>>,
}

impl<'a> UsingColumnExpander<'a> {
    fn new(merged: &'a [UsingColumn], ctes: &'a NamedQueries<'a>) -> UsingColumnExpander<'a> {
        UsingColumnExpander { merged, ctes, scopes: Vec::new() }
    }

    /// Returns whether `name` certainly does not resolve within any enclosing subquery.
    fn is_outer_reference(&self, name: &Ident) -> bool {
        let lacks_name = |columns: &Option<Vec<Ident>>| {
            columns.as_ref().is_some_and(|columns| columns.iter().all(|column| !is_same_name(column, name)))
        };
        self.scopes.iter().all(lacks_name)
    }
}

impl VisitorMut for UsingColumnExpander<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let columns = match query.body.as_ref() {
            SetExpr::Select(select) => self.ctes.columns_of_tables(select),
            _ => None,
        };
        self.scopes.push(columns);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.scopes.pop();
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::Identifier(name) = expr
            && let Some(column) = find_merged_column(self.merged, name)
            && self.is_outer_reference(name)
        {
            *expr = column.value.clone();
        }
        ControlFlow::Continue(())
    }
}
