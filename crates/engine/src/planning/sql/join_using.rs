//! The columns that `JOIN … USING (c)` makes of two, named without a table.
//!
//! SQL gives the value of whichever side has the row. DataFusion 55 gives the left side's, which is NULL where only the
//! right has one (datafusion#22881), and calls the name ambiguous inside any expression and in the USING of a fourth
//! table. So `c` is written out everywhere in the SELECT and its ORDER BY: as `a.c`, as `b.c` after a RIGHT JOIN, as
//! `COALESCE(a.c, b.c)` after a FULL JOIN; and where a further join uses it, its USING becomes an ON.
//!
//! It also fails over two columns of different types, because the cast that one of them needs is no column. So once all
//! names are known, every USING becomes an ON.

use std::ops::ControlFlow;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, JoinConstraint as Planned, Result as PlanResult};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{ExprSchemable, Join, LogicalPlan, cast};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, ExcludeSelectItem, Expr, Ident, JoinConstraint, JoinOperator, ObjectName, OrderByKind, Query,
    ReplaceSelectElement, ReplaceSelectItem, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, TableFactor,
    TableWithJoins, VisitMut, VisitorMut, WildcardAdditionalOptions,
};

use super::column_scope::{ASOF_MARKER, NamedQueries, normalized, table_name};
use super::function_call::call;
use crate::functions::datetime::signatures::common_type;
use crate::planning::sql_rejection::SqlRefusal;

/// What a column that several tables share stands for.
struct UsingColumn {
    name: Ident,
    value: Expr,
    /// Some join gave it a value that is not simply the left side's.
    is_other: bool,
}

/// Writes out the shared columns of a query's own SELECTs, and in subqueries that mean them. `named` are the queries of
/// WITH.
pub fn rewrite(query: &mut Query, named: &NamedQueries<'_>) -> Result<(), SqlRefusal> {
    let SetExpr::Select(select) = query.body.as_mut() else { return rewrite_selects(&mut query.body, named) };
    let shared = rewrite_select(select, named)?;
    let outputs: Vec<&Ident> = select.projection.iter().filter_map(output).collect();
    if let Some(OrderByKind::Expressions(keys)) = query.order_by.as_mut().map(|order_by| &mut order_by.kind) {
        for key in keys {
            // A bare name means the output column of that name, if there is one.
            if !matches!(&key.expr, Expr::Identifier(name) if outputs.iter().any(|output| is_same(output, name))) {
                let _ = key.expr.visit(&mut Replacing::new(&shared, named));
            }
        }
    }
    Ok(())
}

/// A join by USING as one by ON. To run when the columns of `*` are known.
pub fn forget(plan: LogicalPlan) -> PlanResult<Transformed<LogicalPlan>> {
    Ok(match plan {
        LogicalPlan::Join(join) if join.join_constraint == Planned::Using => {
            Transformed::yes(LogicalPlan::Join(Join { join_constraint: Planned::On, ..join }))
        }
        other => Transformed::no(other),
    })
}

/// Those of a UNION and its like; its ORDER BY knows output columns only.
fn rewrite_selects(body: &mut SetExpr, named: &NamedQueries<'_>) -> Result<(), SqlRefusal> {
    match body {
        SetExpr::Select(select) => rewrite_select(select, named).map(drop),
        SetExpr::SetOperation { left, right, .. } => {
            rewrite_selects(left, named).and_then(|()| rewrite_selects(right, named))
        }
        _ => Ok(()),
    }
}

/// Gives the columns that were written out.
fn rewrite_select(select: &mut Select, named: &NamedQueries<'_>) -> Result<Vec<UsingColumn>, SqlRefusal> {
    if select.from.iter().any(prefers_right_side) && expand_wildcard(select).is_none() {
        return Err(SqlRefusal::unsupported("* over this LEFT JOIN with shared columns", "list the columns"));
    }
    let has_all = select.projection.iter().any(|item| matches!(item, SelectItem::Wildcard(_)));
    let mut shared = Vec::new();
    for from in &mut select.from {
        shared.extend(shared_columns(from, has_all)?);
    }
    if !shared.is_empty() {
        for item in &mut select.projection {
            name_or_replace(item, &shared)?;
        }
        let _ = visit_clauses(select, &mut Replacing::new(&shared, named));
    }
    Ok(shared)
}

/// Tests whether `*` would show the right side's column of a LEFT JOIN with USING. Of two such columns, DataFusion
/// keeps the one whose table comes first in the alphabet.
fn prefers_right_side(from: &TableWithJoins) -> bool {
    use JoinConstraint::{Natural, Using};
    use JoinOperator::{Left, LeftOuter};
    let tables = std::iter::once(&from.relation).chain(from.joins.iter().map(|join| &join.relation));
    let mut operators = from.joins.iter().map(|join| &join.join_operator);
    operators.any(|join| matches!(join, Left(Using(_) | Natural) | LeftOuter(Using(_) | Natural)))
        && !tables.filter_map(table_name).map(|name| normalized(&name)).is_sorted()
}

/// Rewrites `*` to `a.*, b.* EXCLUDE (columns of USING)`, which has the left side's columns. Returns `None` and changes
/// nothing if `*` has options or a join is not an inner, left or cross join of named tables.
pub fn expand_wildcard(select: &mut Select) -> Option<()> {
    use JoinOperator::{CrossJoin, Inner, Join, Left, LeftOuter};
    let Some(position) = select.projection.iter().position(|item| matches!(item, SelectItem::Wildcard(_))) else {
        return Some(());
    };
    if select.projection[position] != SelectItem::Wildcard(WildcardAdditionalOptions::default()) {
        return None;
    }
    let wildcard = |table: &TableFactor, shared: &[ObjectName]| {
        let table = SelectItemQualifiedWildcardKind::ObjectName(table_name(table)?.into());
        let shared = shared.iter().filter_map(|name| Some(Ident::new(normalized(name.0.last()?.as_ident()?)).into()));
        let opt_exclude = Some(ExcludeSelectItem::Multiple(shared.collect()));
        Some(SelectItem::QualifiedWildcard(table, WildcardAdditionalOptions { opt_exclude, ..Default::default() }))
    };
    let mut wildcards = Vec::new();
    for from in &select.from {
        wildcards.push(wildcard(&from.relation, &[])?);
        // The table that marks an ASOF JOIN has no columns.
        for join in
            from.joins.iter().filter(|join| table_name(&join.relation).is_none_or(|name| name.value != ASOF_MARKER))
        {
            let (Join(constraint)
            | Inner(constraint)
            | Left(constraint)
            | LeftOuter(constraint)
            | CrossJoin(constraint)) = &join.join_operator
            else {
                return None;
            };
            wildcards.push(match constraint {
                JoinConstraint::Using(shared) => wildcard(&join.relation, shared)?,
                JoinConstraint::On(_) | JoinConstraint::None => wildcard(&join.relation, &[])?,
                JoinConstraint::Natural => return None,
            });
        }
    }
    select.projection.splice(position..=position, wildcards);
    Some(())
}

/// Everything of a SELECT that names columns of its FROM.
fn visit_clauses(select: &mut Select, visitor: &mut Replacing<'_>) -> ControlFlow<()> {
    select.projection.visit(visitor)?;
    select.distinct.visit(visitor)?;
    select.selection.visit(visitor)?;
    select.group_by.visit(visitor)?;
    select.having.visit(visitor)?;
    select.named_window.visit(visitor)?;
    select.qualify.visit(visitor)
}

/// Keeps the name of an output column whose expression is about to change.
fn name_or_replace(item: &mut SelectItem, shared: &[UsingColumn]) -> Result<(), SqlRefusal> {
    match item {
        SelectItem::UnnamedExpr(Expr::Identifier(name)) if find(shared, name).is_some() => {
            let alias = name.clone();
            *item = SelectItem::ExprWithAlias { expr: Expr::Identifier(alias.clone()), alias };
        }
        SelectItem::Wildcard(options) => replace_in_wildcard(options, shared)?,
        _ => {}
    }
    Ok(())
}

/// `*` has the left side's column: another value goes in its place.
fn replace_in_wildcard(options: &mut WildcardAdditionalOptions, shared: &[UsingColumn]) -> Result<(), SqlRefusal> {
    let others = shared.iter().filter(|column| column.is_other);
    let items: Vec<_> = others
        .map(|column| {
            let (expr, column_name) = (column.value.clone(), column.name.clone());
            Box::new(ReplaceSelectElement { expr, column_name, as_keyword: true })
        })
        .collect();
    let Some(first) = items.first() else { return Ok(()) };
    if options.opt_replace.is_some() || options.opt_exclude.is_some() || options.opt_except.is_some() {
        return Err(SqlRefusal::SharedColumn(first.column_name.value.clone()));
    }
    options.opt_replace = Some(ReplaceSelectItem { items });
    Ok(())
}

fn output(item: &SelectItem) -> Option<&Ident> {
    match item {
        SelectItem::ExprWithAlias { alias, .. } | SelectItem::UnnamedExpr(Expr::Identifier(alias)) => Some(alias),
        _ => None,
    }
}

/// What the columns of USING stand for after all joins of one FROM item. With `has_all` somebody wants `*`, for which
/// an ON would have too many columns.
fn shared_columns(from: &mut TableWithJoins, has_all: bool) -> Result<Vec<UsingColumn>, SqlRefusal> {
    let mut shared: Vec<UsingColumn> = Vec::new();
    for (before, join) in from.joins.iter_mut().enumerate() {
        let is_right = matches!(join.join_operator, JoinOperator::Right(_) | JoinOperator::RightOuter(_));
        let is_full = matches!(join.join_operator, JoinOperator::FullOuter(_));
        let Some(constraint) = constraint(&mut join.join_operator) else { continue };
        let names: Vec<Ident> = match constraint {
            JoinConstraint::Using(names) => {
                names.iter().filter_map(|name| name.0.last()?.as_ident().cloned()).collect()
            }
            // Which columns a natural join shares is not written in the statement.
            JoinConstraint::Natural if is_right || is_full => return Err(SqlRefusal::NaturalJoin),
            _ => continue,
        };
        let is_known = |name: &Ident| find(&shared, name).is_some();
        let again = names.iter().find(|name| is_known(name)).cloned();
        let is_plain = !is_right && !is_full && shared.iter().all(|column| !column.is_other);
        // The planner itself can join a third table so.
        let stays = has_all && before == 1 && is_plain;
        if let Some(name) = again.as_ref().filter(|_| has_all && !stays) {
            return Err(SqlRefusal::SharedColumn(name.value.clone()));
        }
        let mut conditions = Vec::new();
        for name in names {
            let refused = || SqlRefusal::SharedColumn(name.value.clone());
            let known = shared.iter().position(|column| is_same(&column.name, &name)).map(|place| shared.remove(place));
            let was_other = known.as_ref().is_some_and(|column| column.is_other);
            // Of several tables before, the statement does not say which has the column.
            let left = known.map(|column| column.value).or_else(|| match before {
                0 => column_of(&from.relation, &name),
                _ => None,
            });
            let (left, right) = match (left, column_of(&join.relation, &name)) {
                (Some(left), Some(right)) => (left, right),
                _ if is_right || is_full || again.is_some() => return Err(refused()),
                _ => continue,
            };
            let (own, other) = (Box::new(left.clone()), Box::new(right.clone()));
            conditions.push(Expr::BinaryOp { left: own, op: BinaryOperator::Eq, right: other });
            let value = match (is_right, is_full) {
                (true, _) => in_common_type(right, left),
                (_, true) => call("coalesce", vec![left, right]),
                _ => in_common_type(left, right),
            };
            shared.push(UsingColumn { name, value, is_other: was_other || is_right || is_full });
        }
        // The last column of an ASOF JOIN is its time.
        if let (true, Some(Expr::BinaryOp { op, .. })) = (join.global, conditions.last_mut()) {
            *op = BinaryOperator::GtEq;
        }
        let both =
            |left, right| Expr::BinaryOp { left: Box::new(left), op: BinaryOperator::And, right: Box::new(right) };
        if let (Some(_), false, Some(condition)) = (again, stays, conditions.into_iter().reduce(both)) {
            *constraint = JoinConstraint::On(condition);
        }
    }
    Ok(shared)
}

/// An operator that no statement can spell. Its result is the left operand, in the common type of both.
const SHARED_WITH: &str = "shared with";

fn in_common_type(value: Expr, partner: Expr) -> Expr {
    let op = BinaryOperator::Custom(SHARED_WITH.to_owned());
    Expr::Nested(Box::new(Expr::BinaryOp { left: Box::new(value), op, right: Box::new(partner) }))
}

/// Plans a shared column. A date that is matched with a timestamp, or either with an instant, gets that type.
#[derive(Debug)]
pub struct SharedColumns;

impl ExprPlanner for SharedColumns {
    fn plan_binary_op(&self, expr: RawBinaryExpr, columns: &DFSchema) -> PlanResult<PlannerResult<RawBinaryExpr>> {
        if !matches!(&expr.op, BinaryOperator::Custom(name) if name == SHARED_WITH) {
            return Ok(PlannerResult::Original(expr));
        }
        let types = [&expr.left, &expr.right].map(|side| side.get_type(columns).unwrap_or(DataType::Null));
        Ok(PlannerResult::Planned(match (common_type(&types[..1]), common_type(&types)) {
            (Some(own), Some(common)) if own != common => cast(expr.left, common),
            _ => expr.left,
        }))
    }
}

fn constraint(join: &mut JoinOperator) -> Option<&mut JoinConstraint> {
    match join {
        JoinOperator::Join(constraint)
        | JoinOperator::Inner(constraint)
        | JoinOperator::Left(constraint)
        | JoinOperator::LeftOuter(constraint)
        | JoinOperator::Right(constraint)
        | JoinOperator::RightOuter(constraint)
        | JoinOperator::FullOuter(constraint) => Some(constraint),
        _ => None,
    }
}

/// The column with the name of its table; `None` if the table has none.
fn column_of(table: &TableFactor, column: &Ident) -> Option<Expr> {
    Some(Expr::CompoundIdentifier(vec![table_name(table)?, column.clone()]))
}

/// As the planner compares names: those without quotes by their lower case.
fn is_same(one: &Ident, other: &Ident) -> bool {
    normalized(one) == normalized(other)
}

fn find<'a>(shared: &'a [UsingColumn], name: &Ident) -> Option<&'a UsingColumn> {
    shared.iter().find(|column| is_same(&column.name, name))
}

struct Replacing<'a> {
    shared: &'a [UsingColumn],
    named: &'a NamedQueries<'a>,
    /// The columns that are there in each of the subqueries in which the visit is, where that is known: names mean
    /// those first.
    inner: Vec<Option<Vec<Ident>>>,
}

impl<'a> Replacing<'a> {
    fn new(shared: &'a [UsingColumn], named: &'a NamedQueries<'a>) -> Replacing<'a> {
        Replacing { shared, named, inner: Vec::new() }
    }

    /// Whether a name surely means nothing within the subqueries.
    fn is_from_outside(&self, name: &Ident) -> bool {
        let lacks = |columns: &Option<Vec<Ident>>| {
            columns.as_ref().is_some_and(|columns| columns.iter().all(|column| !is_same(column, name)))
        };
        self.inner.iter().all(lacks)
    }
}

impl VisitorMut for Replacing<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let columns = match query.body.as_ref() {
            SetExpr::Select(select) => self.named.columns_of_tables(select),
            _ => None,
        };
        self.inner.push(columns);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.inner.pop();
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::Identifier(name) = expr
            && let Some(column) = find(self.shared, name)
            && self.is_from_outside(name)
        {
            *expr = column.value.clone();
        }
        ControlFlow::Continue(())
    }
}
