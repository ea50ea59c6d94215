//! Completes DataFusion's `VALUES`, which infers the types of its columns only once, and without regard to literals.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{self, ExprSchemable, LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::sqlparser::ast::{
    CastKind, DataType, Expr, Ident, OrderBy, OrderByExpr, OrderByKind, OrderByOptions, Query, SelectItem, SetExpr,
    SetOperator, SetQuantifier, TableAliasColumnDef, TableFactor, Value, ValueWithSpan, Values,
};

use super::subqueries;
use crate::ast_walk;
use crate::rejection::TABLES_MAX;

/// Casts the strings of a column to the date or timestamp type that its other values are written with.
pub fn cast_strings(query: &mut Query) {
    let SetExpr::Values(values) = query.body.as_mut() else { return };
    for column in 0..column_count(values) {
        let Some(data_type) = written_time_type(values, column) else { continue };
        for value in values.rows.iter_mut().filter_map(|row| row.content.get_mut(column)) {
            if matches!(value, Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(_), .. })) {
                let expr = Box::new(value.clone());
                *value =
                    Expr::Cast { kind: CastKind::Cast, expr, data_type: data_type.clone(), array: false, format: None };
            }
        }
    }
}

/// Replaces a list that has subqueries with a union of its rows, because DataFusion evaluates `VALUES` while planning.
pub fn expand_subqueries(query: &mut Query) {
    let SetExpr::Values(values) = query.body.as_ref() else { return };
    let is_subquery = |expr: &Expr| matches!(expr, Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. });
    if values.rows.len() as u64 > TABLES_MAX || !ast_walk::any_expr(values, is_subquery) {
        return;
    }
    let position = Ident::new("row_number");
    let names: Vec<Ident> = (1..=column_count(values)).map(|number| Ident::new(format!("column{number}"))).collect();
    if values.rows.iter().any(|row| row.content.len() != names.len()) {
        return;
    }
    let mut selects = Vec::new();
    for (index, row) in values.rows.iter().enumerate() {
        let number = Expr::value(Value::Number(index.to_string(), false));
        let items = row.content.iter().zip(&names).chain([(&number, &position)]);
        let items = items.map(|(expr, alias)| SelectItem::ExprWithAlias { expr: expr.clone(), alias: alias.clone() });
        selects.push(SetExpr::Select(Box::new(subqueries::select(items.collect(), None))));
    }
    let Some(rows) = selects.into_iter().reduce(union_all) else { return };
    let key = OrderByExpr { expr: Expr::Identifier(position), options: OrderByOptions::default(), with_fill: None };
    let order_by = Some(OrderBy { kind: OrderByKind::Expressions(vec![key]), interpolate: None });
    let subquery = Box::new(Query { order_by, ..subqueries::query(rows) });
    let alias = Some(subqueries::table_alias("value_list"));
    let table = TableFactor::Derived { lateral: false, subquery, alias, sample: None };
    let columns = names.into_iter().map(|name| SelectItem::UnnamedExpr(Expr::Identifier(name)));
    *query.body = SetExpr::Select(Box::new(subqueries::select(columns.collect(), Some(table))));
}

fn union_all(left: SetExpr, right: SetExpr) -> SetExpr {
    let set_quantifier = SetQuantifier::All;
    SetExpr::SetOperation { op: SetOperator::Union, set_quantifier, left: Box::new(left), right: Box::new(right) }
}

fn column_count(values: &Values) -> usize {
    values.rows.first().map_or(0, |row| row.content.len())
}

/// Returns the type of a column if all values but bare literals name it, and it is a date or a timestamp.
fn written_time_type(values: &Values, column: usize) -> Option<DataType> {
    let mut common: Option<&DataType> = None;
    for row in &values.rows {
        let written = match row.content.get(column)? {
            Expr::Value(_) => continue,
            Expr::Cast { data_type, .. } => data_type,
            Expr::TypedString(literal) => &literal.data_type,
            _ => return None,
        };
        if !matches!(written, DataType::Date | DataType::Timestamp(None, _))
            || common.is_some_and(|other| other != written)
        {
            return None;
        }
        common = Some(written);
    }
    common.cloned()
}

/// Gives their default names to the columns that an alias such as `v(a, b)` leaves out.
pub fn complete_alias(table: &mut TableFactor) {
    if let TableFactor::Derived { subquery, alias: Some(alias), .. } = table
        && let SetExpr::Values(values) = subquery.body.as_ref()
        && !alias.columns.is_empty()
    {
        let unnamed = alias.columns.len()..column_count(values);
        alias.columns.extend(unnamed.map(|index| TableAliasColumnDef::from_name(format!("column{}", index + 1))));
    }
}

/// Replaces `x IN (VALUES (a), (b))`, which DataFusion cannot turn into a join, with `x IN (a, b)`.
pub fn rewrite_membership(expr: &mut Expr) {
    let Expr::InSubquery { expr: tested, subquery, negated } = &*expr else { return };
    let SetExpr::Values(values) = subquery.body.as_ref() else { return };
    let has_clauses = **subquery != subqueries::query(SetExpr::Values(values.clone()));
    if has_clauses || values.rows.iter().any(|row| row.content.len() != 1) {
        return;
    }
    let list = values.rows.iter().map(|row| row.content[0].clone()).collect();
    *expr = Expr::InList { expr: tested.clone(), list, negated: *negated };
}

/// Infers the types of the columns again if a rewrite has widened a value, such as `-3::smallint`.
pub fn refresh_types(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Values(rows) if has_stale_type(&rows) => {
            LogicalPlanBuilder::values(rows.values)?.build().map(Transformed::yes)
        }
        other => Ok(Transformed::no(other)),
    }
}

fn has_stale_type(rows: &logical_expr::Values) -> bool {
    let no_columns = DFSchema::empty();
    let mut values = rows.values.iter().flat_map(|row| row.iter().zip(rows.schema.fields()));
    values.any(|(value, field)| value.get_type(&no_columns).is_ok_and(|data_type| data_type != *field.data_type()))
}
