//! `SELECT DISTINCT ON`, with PostgreSQL's rules.
//!
//! DataFusion 55 reads positions as constants, requires ORDER BY to start with all keys in their order, and panics on
//! some valid statements. Only its name resolution is used: [`encode`] appends the ORDER BY keys to the ON list, and
//! [`lower`] separates the two lists again once they are resolved, checks them and builds the plan.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, Result};
use datafusion::functions_aggregate::first_last::first_value;
use datafusion::logical_expr::{Distinct, DistinctOn, Expr, LogicalPlan, LogicalPlanBuilder, SortExpr};
use datafusion::sql::sqlparser::ast;
use overlay_functions::{sql_err, sql_error};

use crate::semantics::output_names::first_select;
use crate::semantics::session_time::literal_str;

/// The prefix of a string that encodes a position in the select list. A plain number would be ambiguous, because an
/// alias can resolve to a number. The invisible U+2063 keeps the prefix distinct from user strings.
const POSITION_PREFIX: &str = "\u{2063}position ";

/// Flags that encode the direction of a sort key. Their sum is written as one decimal digit.
const ASCENDING: u8 = 1;
const NULLS_FIRST: u8 = 2;

/// Appends the query's ORDER BY keys to its ON list, followed by a string that has one direction digit per ORDER BY
/// key. For example, `DISTINCT ON (a) ... ORDER BY a, b DESC` gets the list `(a, a, b, '12')`.
pub fn encode(query: &mut ast::Query) {
    encode_in(&mut query.body, &mut query.order_by);
    // DataFusion attaches the ORDER BY of `(SELECT DISTINCT ON ...) ORDER BY ...` to the inner query, unless a node
    // such as OFFSET 0 is in between.
    if let (ast::SetExpr::Query(inner), Some(_)) = (query.body.as_mut(), &query.order_by)
        && first_select(&inner.body).is_some_and(|select| matches!(select.distinct, Some(ast::Distinct::On(_))))
    {
        let value = ast::Expr::value(ast::Value::Number("0".to_owned(), false));
        let offset = Some(ast::Offset { value, rows: ast::OffsetRows::None });
        inner.limit_clause.get_or_insert(ast::LimitClause::LimitOffset { limit: None, offset, limit_by: Vec::new() });
    }
}

fn encode_in(body: &mut ast::SetExpr, order_by: &mut Option<ast::OrderBy>) {
    let keys = match body {
        ast::SetExpr::Select(select) => match &mut select.distinct {
            Some(ast::Distinct::On(keys)) => keys,
            _ => return,
        },
        ast::SetExpr::SetOperation { left, right, .. } => {
            encode_in(left, &mut None);
            return encode_in(right, &mut None);
        }
        _ => return,
    };
    let mut directions = String::new();
    if let Some(ast::OrderBy { kind: ast::OrderByKind::Expressions(order), interpolate: None }) = order_by
        && order.iter().all(|key| key.with_fill.is_none())
    {
        for ast::OrderByExpr { expr, options, .. } in order.drain(..) {
            let ascending = options.asc.unwrap_or(true);
            let nulls_first = options.nulls_first.unwrap_or(!ascending);
            directions.push(char::from(b'0' + u8::from(ascending) * ASCENDING + u8::from(nulls_first) * NULLS_FIRST));
            keys.push(expr);
        }
        *order_by = None;
    }
    let string_literal = |text| ast::Expr::value(ast::Value::SingleQuotedString(text));
    for key in keys.iter_mut() {
        if let ast::Expr::Value(ast::ValueWithSpan { value: ast::Value::Number(position, _), .. }) = key {
            *key = string_literal(format!("{POSITION_PREFIX}{position}"));
        }
    }
    keys.push(string_literal(directions));
}

/// Replaces an encoded DISTINCT ON with an aggregate that takes the first row of each group, and a sort.
pub fn lower(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Distinct(Distinct::On(distinct)) = plan else { return Ok(Transformed::no(plan)) };
    let DistinctOn { mut on_expr, select_expr, input, schema, .. } = distinct;
    let directions = on_expr.pop();
    let directions = directions.as_ref().and_then(literal_str);
    let Some((directions, key_count)) = directions.and_then(|all| Some((all, on_expr.len().checked_sub(all.len())?)))
    else {
        return sql_err!(
            FeatureNotSupported,
            "DISTINCT ON is not supported with unnest or generate_series; call them in a subquery"
        );
    };

    // Each distinct expression is computed once below the aggregate, and is referred to by its index from here on.
    let mut values: Vec<Expr> = select_expr.into_iter().map(|expr| expr.unalias_nested().data).collect();
    let selected_count = values.len();
    let mut indices = Vec::new();
    for expr in on_expr {
        let expr = match literal_str(&expr).and_then(|text| text.strip_prefix(POSITION_PREFIX)) {
            Some(position) => (position.parse::<usize>().ok())
                .and_then(|position| values[..selected_count].get(position.checked_sub(1)?).cloned())
                .ok_or_else(|| {
                    sql_error!(InvalidColumnReference, "DISTINCT ON position {position} is not in the select list")
                })?,
            None => expr.unalias_nested().data,
        };
        let index = values.iter().position(|value| *value == expr).unwrap_or(values.len());
        if index == values.len() {
            values.push(expr);
        }
        indices.push(index);
    }
    let name = |index: usize| format!("__distinct_{index}");
    let column = |index: usize| Expr::Column(Column::from_name(name(index)));

    let mut keys = indices[..key_count].to_vec();
    keys.sort_unstable();
    keys.dedup();
    let mut sorted_indices = Vec::new();
    let mut group_order = Vec::new();
    let mut within_group = Vec::<SortExpr>::new();
    for (&index, bits) in indices[key_count..].iter().zip(directions.bytes()) {
        if sorted_indices.contains(&index) {
            continue;
        }
        sorted_indices.push(index);
        let sort = column(index).sort(bits & ASCENDING != 0, bits & NULLS_FIRST != 0);
        if keys.contains(&index) {
            group_order.push(sort);
        } else if group_order.len() == keys.len() {
            within_group.push(sort);
        } else {
            return sql_err!(
                InvalidColumnReference,
                "SELECT DISTINCT ON expressions must match initial ORDER BY expressions"
            );
        }
    }

    let first_in_group =
        |index: usize| first_value(column(index), within_group.clone()).alias(format!("__first_{index}"));
    let mut plan = LogicalPlanBuilder::from(input)
        .project(values.into_iter().enumerate().map(|(index, value)| value.alias(name(index))))?
        .aggregate(
            keys.iter().copied().map(column),
            (0..selected_count).filter(|index| !keys.contains(index)).map(first_in_group),
        )?;
    if !group_order.is_empty() {
        plan = plan.sort(group_order)?;
    }
    let outputs = schema.iter().enumerate().map(|(index, (table, field))| {
        let name = if keys.contains(&index) { name(index) } else { format!("__first_{index}") };
        Expr::Column(Column::from_name(name)).alias_qualified(table.cloned(), field.name())
    });
    Ok(Transformed::yes(plan.project(outputs)?.build()?))
}
