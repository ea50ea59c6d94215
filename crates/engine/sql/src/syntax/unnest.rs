//! Rewrites `unnest` of an array literal in `FROM`, also `WITH ORDINALITY`, to rows of `VALUES`.

use datafusion::sql::sqlparser::ast::{
    Expr, Ident, Parens, Select, SelectItem, SetExpr, TableAliasColumnDef, TableFactor, TableWithJoins, Value, Values,
};

use super::function_call::{arguments, name_of};
use super::quantified::array_elements;
use super::subqueries::{query, table_alias};
use crate::ast_walk;

/// Rewrites one item of `FROM`. Any other array is left for the planner to reject.
pub fn rewrite(table: &mut TableFactor) {
    let TableFactor::UNNEST { alias, array_exprs, with_offset: false, with_ordinality, .. } = table else { return };
    let [array] = &array_exprs[..] else { return };
    let reads_column =
        ast_walk::any_expr(array, |expr| matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_)));
    if reads_column || !is_flat_literal(array) {
        return;
    }
    let Some(elements) = array_elements(array).filter(|elements| !elements.is_empty()) else { return };
    let mut rows = Vec::new();
    for (element, position) in elements.into_iter().zip(1_u64..) {
        let mut row = vec![element];
        if *with_ordinality {
            row.push(Expr::value(Value::Number(position.to_string(), false)));
        }
        rows.push(Parens::with_empty_span(row));
    }
    let mut alias = alias.take().unwrap_or_else(|| table_alias("unnest"));
    // As in PostgreSQL, the column of the elements is named after the table alias.
    if alias.columns.is_empty() {
        alias.columns.push(TableAliasColumnDef { name: alias.name.clone(), data_type: None });
    }
    if *with_ordinality && alias.columns.len() == 1 {
        alias.columns.push(TableAliasColumnDef::from_name("ordinality"));
    }
    let subquery = Box::new(query(SetExpr::Values(Values { explicit_row: false, value_keyword: false, rows })));
    *table = TableFactor::Derived { lateral: false, subquery, alias: Some(alias), sample: None };
}

/// Rewrites `SELECT unnest(ARRAY[…])` without `FROM` to a selection from the rows of the array.
pub fn move_to_from(select: &mut Select) {
    if !select.from.is_empty() {
        return;
    }
    let [SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }] = &mut select.projection[..] else {
        return;
    };
    let Expr::Function(function) = &*expr else { return };
    if name_of(function) != "unnest" || function.filter.is_some() || function.over.is_some() {
        return;
    }
    let array_exprs: Vec<Expr> = arguments(function).into_iter().cloned().collect();
    let mut relation = TableFactor::UNNEST {
        alias: None,
        array_exprs,
        with_offset: false,
        with_offset_alias: None,
        with_ordinality: false,
    };
    rewrite(&mut relation);
    if matches!(relation, TableFactor::Derived { .. }) {
        *expr = Expr::Identifier(Ident::new("unnest"));
        select.from.push(TableWithJoins { relation, joins: Vec::new() });
    }
}

/// Returns whether `array` lists its elements in one dimension. NULL and a parameter do not.
fn is_flat_literal(array: &Expr) -> bool {
    match array {
        Expr::Nested(inner) | Expr::Cast { expr: inner, .. } => is_flat_literal(inner),
        Expr::Array(array) => !array.elem.iter().any(|element| matches!(element, Expr::Array(_))),
        Expr::Value(value) => matches!(value.value, Value::SingleQuotedString(_)),
        _ => false,
    }
}
